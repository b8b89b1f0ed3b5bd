//! Parses the files in `tests/corpus/drift/`, substitutes their `$NAME` variables, and defines the
//! nodes of a case's fixture.
//!
//! This module does not contact a cluster. The operator's unit tests use it too, so that both
//! test suites interpret a case in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::objects::{collection_path, substitute_json, substitute_str};

/// A corpus file, with the cases of one channel (one way in which a violation can arise).
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CaseFile {
    channel: String,
    #[serde(rename = "about")]
    _about: String,
    cases: Vec<Case>,
}

/// A case as written in a file. `tests/corpus/drift/README.md` documents the fields.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    name: String,
    #[serde(rename = "do")]
    changes: Vec<Change>,
    #[serde(default)]
    with: Vec<BTreeMap<String, String>>,
    #[serde(default)]
    outside: Vec<String>,
    #[serde(default)]
    may_stop: Vec<String>,
    after_grace: Option<Vec<String>>,
    #[serde(rename = "words")]
    violation_message: Option<String>,
    unknown: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Change {
    create: Option<Value>,
    patch: Option<String>,
    #[serde(default)]
    change: Value,
    delete: Option<String>,
}

/// A request to the API server.
#[derive(Clone, Debug)]
pub struct ApiRequest {
    /// POST, PATCH (with a merge patch) or DELETE.
    pub method: &'static str,
    /// The path of the object or, for POST, of its collection.
    pub path: String,
    pub body: Value,
}

impl ApiRequest {
    /// Returns a request that creates `object`. Fails if the object has no kind.
    pub fn create(object: Value) -> Result<Self> {
        Ok(Self {
            method: "POST",
            path: collection_path(&object)?,
            body: object,
        })
    }

    fn from_change(change: &Change, values: &BTreeMap<String, String>) -> Result<Self> {
        let substitute = |value: &Value| {
            let mut value = value.clone();
            substitute_json(&mut value, values).map(|()| value)
        };
        Ok(match (&change.create, &change.patch, &change.delete) {
            (Some(object), None, None) => Self::create(substitute(object)?)?,
            (None, Some(path), None) => Self {
                method: "PATCH",
                path: substitute_str(path, values)?,
                body: substitute(&change.change)?,
            },
            (None, None, Some(path)) => Self {
                method: "DELETE",
                path: substitute_str(path, values)?,
                body: Value::Null,
            },
            _ => bail!("give exactly one of create, patch, delete"),
        })
    }
}

/// A case combined with one set of values for its variables.
#[derive(Clone, Debug)]
pub struct DriftCase {
    /// The channel and the case name.
    pub name: String,
    pub channel: String,
    case: Case,
    values: BTreeMap<String, String>,
}

/// A case resolved for one fixture: the requests to send and the expected result.
#[derive(Clone, Debug)]
pub struct ResolvedCase {
    /// The requests to send, in order.
    pub requests: Vec<ApiRequest>,
    /// The instances that must be stopped.
    pub must_stop: BTreeSet<String>,
    /// The instances that may be stopped as well.
    pub may_stop: BTreeSet<String>,
    /// Set if a rule changed but no instance moved: the instances that must be stopped after the
    /// grace period. None may be stopped earlier.
    pub after_grace: Option<BTreeSet<String>>,
    /// Text that the Resident condition must contain while it is False.
    pub violation_message: Option<String>,
    /// Text that the Resident condition must contain while it is Unknown.
    pub unknown_message: Option<String>,
}

/// Loads the cases of all YAML files in `dir`, in file name order. Files whose names start with `_`
/// hold fixtures and are skipped.
pub fn load_drift_cases(dir: &Path) -> Result<Vec<DriftCase>> {
    let mut files: Vec<_> = std::fs::read_dir(dir)
        .with_context(|| format!("failed to read {}", dir.display()))?
        .collect::<std::io::Result<_>>()?;
    files.sort_by_key(std::fs::DirEntry::file_name);
    let mut drifts: Vec<DriftCase> = Vec::new();
    for file in files {
        let name = file.file_name().to_string_lossy().into_owned();
        if name.starts_with('_') || !name.ends_with(".yaml") {
            continue;
        }
        let text = std::fs::read_to_string(file.path())?;
        let group: CaseFile = serde_yaml::from_str(&text).with_context(|| name.clone())?;
        for case in group.cases {
            ensure!(
                case.violation_message.is_some()
                    || (case.outside.is_empty() && case.after_grace.is_none()),
                "{name}: {}: `outside` and `after_grace` require `words`",
                case.name
            );
            let no_variables = vec![BTreeMap::new()];
            let value_sets = if case.with.is_empty() {
                &no_variables
            } else {
                &case.with
            };
            for values in value_sets {
                let title = substitute_str(&case.name, values)?;
                let drift = DriftCase {
                    name: format!("{}: {title}", group.channel),
                    channel: group.channel.clone(),
                    case: case.clone(),
                    values: values.clone(),
                };
                ensure!(
                    drifts.iter().all(|d| d.name != drift.name),
                    "duplicate case name: {}",
                    drift.name
                );
                drifts.push(drift);
            }
        }
    }
    Ok(drifts)
}

/// Parses the objects of `_world.yaml`, substituting `prefix` for `$N`.
pub fn fixture_objects(world: &str, prefix: &str) -> Result<Vec<Value>> {
    let values = BTreeMap::from([("N".to_owned(), prefix.to_owned())]);
    let mut objects: Vec<Value> = serde_yaml::from_multiple(world).context("_world.yaml")?;
    for object in &mut objects {
        substitute_json(object, &values)?;
    }
    Ok(objects)
}

/// Returns the name, region and zone of each node of a fixture.
pub fn nodes(prefix: &str) -> [(String, &'static str, String); 5] {
    [
        ("w1", "west", "a"),
        ("w2", "west", "b"),
        ("w3", "west", "c"),
        ("e1", "east", "a"),
        ("x1", "abroad", "a"),
    ]
    .map(|(name, region, zone)| {
        (
            format!("{prefix}-{name}"),
            region,
            format!("{prefix}-{region}-{zone}"),
        )
    })
}

/// Returns the manifest of a fake node in one of a fixture's regions.
pub fn node_manifest(prefix: &str, name: &str, region: &str, zone: &str) -> Value {
    let labels = json!({
        "topology.kubernetes.io/region": format!("{prefix}-{region}-1"), "topology.kubernetes.io/zone": zone,
        "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64", "type": "kwok",
    });
    let resources = json!({ "cpu": "16", "memory": "64Gi", "pods": "110" });
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": { "name": name, "labels": labels, "annotations": { "kwok.x-k8s.io/node": "fake" } },
        "spec": { "providerID": format!("bed://{prefix}/{name}") },
        "status": { "allocatable": resources, "capacity": resources },
    })
}

/// The variables by which a case refers to instances. `FAR` is the standby in the other region.
const ROLES: [&str; 3] = ["PRIMARY", "STANDBY", "FAR"];

impl DriftCase {
    /// Returns whether the case causes a residency violation.
    #[must_use]
    pub fn is_violation(&self) -> bool {
        self.case.violation_message.is_some()
    }

    /// Resolves the case for the fixture with this prefix, given the status of its store. Fails if
    /// the status lacks an instance or the case uses an undefined variable.
    pub fn resolve(&self, prefix: &str, status: &Value) -> Result<ResolvedCase> {
        let case = &self.case;
        let values = self.variables(prefix, status)?;
        let message = |message: &Option<String>| {
            message
                .as_deref()
                .map(|w| substitute_str(w, &values))
                .transpose()
        };
        let names = |templates: &[String]| {
            templates
                .iter()
                .map(|o| substitute_str(o, &values))
                .collect::<Result<BTreeSet<_>>>()
        };
        let requests = case
            .changes
            .iter()
            .map(|c| ApiRequest::from_change(c, &values));
        Ok(ResolvedCase {
            requests: requests.collect::<Result<_>>()?,
            must_stop: names(&case.outside).context("outside")?,
            may_stop: names(&case.may_stop).context("may_stop")?,
            after_grace: case.after_grace.as_deref().map(names).transpose()?,
            violation_message: message(&case.violation_message)?,
            unknown_message: message(&case.unknown)?,
        })
    }

    /// Returns the value of each `$NAME` variable.
    fn variables(&self, prefix: &str, status: &Value) -> Result<BTreeMap<String, String>> {
        let primary = status["primary"].as_str().context("no primary")?;
        let instances: Vec<&Value> = status["instances"]
            .as_array()
            .into_iter()
            .flatten()
            .collect();
        let text = |v: &Value, key: &str| v[key].as_str().unwrap_or_default().to_owned();
        let east = format!("{prefix}-east");
        let find_instance = |predicate: &dyn Fn(&Value) -> bool| {
            let found = instances
                .iter()
                .find(|v| predicate(v))
                .context("an instance is missing")?;
            anyhow::Ok((text(found, "name"), text(found, "node")))
        };
        let found = [
            find_instance(&|v| v["name"] == primary)?,
            find_instance(&|v| v["name"] != primary && v["region"] != east.as_str())?,
            find_instance(&|v| v["region"] == east.as_str())?,
        ];
        let mut values = BTreeMap::from([("N".to_owned(), prefix.to_owned())]);
        let spare = nodes(prefix).into_iter().find(|(name, region, _)| {
            *region == "west" && found.iter().all(|(_, node)| node != name)
        });
        values.insert("SPARE".to_owned(), spare.context("no spare node")?.0);
        let mut roles: Vec<(&str, usize)> = ROLES.iter().copied().zip(0..).collect();
        for (key, value) in &self.values {
            match ROLES.iter().position(|r| r == value) {
                Some(index) => roles.push((key, index)),
                None => drop(values.insert(key.clone(), value.clone())),
            }
        }
        for (key, index) in roles {
            let (name, node) = &found[index];
            values.insert(key.to_owned(), name.clone());
            values.insert(format!("{key}_NODE"), node.clone());
        }
        Ok(values)
    }
}
