//! Finds the SQL targets of the `RightsWorkflow`s in a YAML stream, validates them as the API server and the
//! operator do, and selects those of one database.

use std::fmt;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::Deserialize as _;
use serde_json::Value;

use crate::yaml_stream::parse_manifests;
use domicile_api::RightsWorkflowSpec;
use domicile_api::rights_targets::{Resolution, RulesSource, Target};
use domicile_api::rights_workflow::AcceptedOmission;
use domicile_erasure::target_check::TargetContext;
use domicile_operator::common::schema_validation::{UNKNOWN_FIELD, Violation, validate};
use domicile_operator::workflow::rule_checks::check_rules;
use domicile_operator::workflow::rules_file;
use domicile_requests::workflow_file;
use domicile_shared::postgres::StoreDatabase;

/// A SQL target in a manifest. Displays as `WORKFLOW/NAME`.
#[derive(Debug)]
pub struct DeclaredTarget {
    pub workflow: String,
    /// The target as written, with the rules of its file once those are loaded.
    pub spec: Target,
    /// The target as workers see it.
    pub resolved: workflow_file::Target,
    all_targets: Vec<workflow_file::Target>,
    /// Unset if required fields are missing.
    workflow_spec: Option<RightsWorkflowSpec>,
    resolution: Option<Resolution>,
    pub accepted: Vec<AcceptedOmission>,
    pub identifiers: Vec<String>,
    pub source: Option<RulesSource>,
    /// The file that `rulesFrom` refers to, if it is available.
    pub rules_file: Option<Vec<u8>>,
    /// Why the API server or the operator would reject the workflow.
    pub errors: Vec<String>,
}

impl fmt::Display for DeclaredTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.workflow, self.spec.name)
    }
}

impl DeclaredTarget {
    pub fn context(&self) -> TargetContext<'_> {
        TargetContext {
            target: &self.resolved,
            resolution: self.resolution.as_ref(),
            all_targets: &self.all_targets,
        }
    }

    /// Fails if a rule is malformed or a field is unknown. Deserializing drops such a field, and a misspelled `clearColumns` means deletion.
    pub fn reject_unknown_fields(&self) -> anyhow::Result<()> {
        let unknown = self
            .errors
            .iter()
            .find(|error| error.ends_with(UNKNOWN_FIELD) || error.contains(".erase["));
        unknown.map_or(Ok(()), |error| Err(anyhow!("{error}")))
    }

    /// Loads the rules file, if the target has one. Fails if the target then has no rules.
    pub fn load_rules(&mut self) -> anyhow::Result<()> {
        if let Some(RulesSource {
            config_map_key_ref: file,
            sha256,
        }) = self.source.clone()
        {
            let content = self.rules_file.as_ref().with_context(|| {
                format!("the manifests have no ConfigMap {} with the key {}: include it, or pass the file with --rules-file", file.name, file.key)
            })?;
            let digest = rules_file::digest(content);
            self.errors.extend((digest != sha256).then(|| {
                format!(
                    "rulesFrom.sha256 is not the digest of {}: set it to {digest}",
                    file.key
                )
            }));
            self.spec = rules_file::load(content, &self.spec, self.workflow_spec.as_ref())
                .context(file.key)?;
            self.resolved = resolve(&self.spec)?;
        }
        ensure!(
            !self.resolved.table_rules().is_empty(),
            "erase must list at least one rule"
        );
        Ok(())
    }
}

/// A store stands in for its database, whose address only the operator knows.
fn resolve(target: &Target) -> anyhow::Result<workflow_file::Target> {
    let store = target
        .postgresql
        .as_ref()
        .and_then(|t| t.store_ref.as_ref());
    let store = store.map(|store| StoreDatabase {
        hosts: Vec::new(),
        port: 0,
        name: store.name.clone(),
        kept_volumes: Vec::new(),
    });
    Ok(workflow_file::Target {
        name: target.name.clone(),
        regions: Vec::new(),
        settle_seconds: 0,
        residue_days: target.residue_days,
        withhold: target.withhold.clone(),
        disclose: target.disclose.clone(),
        login: Default::default(),
        system: target
            .system(store, &[])
            .context("the field postgresql or mysql is missing")?,
    })
}

/// Returns all SQL targets. Fails if there is none, so that a check of the wrong file does not pass.
pub fn parse_targets(manifests: &str) -> anyhow::Result<Vec<DeclaredTarget>> {
    let (documents, schema) = (parse_manifests(manifests)?, rules_file::workflow_schema());
    let objects = Vec::from_iter(
        documents
            .iter()
            .flat_map(|document| elements(&document["items"]).chain([document])),
    );
    let mut targets = Vec::new();
    for object in objects
        .iter()
        .filter(|object| object["kind"] == "RightsWorkflow")
    {
        let name = object["metadata"]["name"]
            .as_str()
            .context("a RightsWorkflow has no metadata.name")?;
        targets.extend(
            parse_workflow(name, object, &objects, &schema)
                .with_context(|| format!("invalid workflow {name}"))?,
        );
    }
    ensure!(
        !targets.is_empty(),
        "found no RightsWorkflow with a PostgreSQL or MySQL target; draft one with --subject"
    );
    Ok(targets)
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn describe(Violation { path, message }: &Violation) -> String {
    let is_too_long = message.contains("at most")
        && [".erase", ".retain", ".optOut", ".dataMap"]
            .iter()
            .any(|list| path.ends_with(list));
    let remedy = if is_too_long {
        ": move the rules to a file (rulesFrom)"
    } else {
        ""
    };
    format!("{path}: {message}{remedy}")
        .trim_start_matches(": ")
        .to_owned()
}

fn parse_workflow(
    name: &str,
    object: &Value,
    objects: &[&Value],
    schema: &Value,
) -> anyhow::Result<Vec<DeclaredTarget>> {
    let (mut object, mut schema) = (object.clone(), schema.clone());
    for unchecked in ["apiVersion", "kind", "metadata", "status"] {
        schema["properties"][unchecked] = serde_json::json!({});
    }
    let mut errors = Vec::from_iter(validate(&schema, &mut object).iter().map(describe));
    let spec = &object["spec"];
    let workflow_spec = RightsWorkflowSpec::deserialize(spec).ok();
    errors.extend(
        workflow_spec
            .iter()
            .flat_map(check_rules)
            .map(|problem| problem.message),
    );
    // The parser's own error could quote a password in the wrong field.
    let invalid = |_| anyhow!(errors.join("; "));
    let accepted: Vec<AcceptedOmission> = Option::deserialize(&spec["acceptedOmissions"])
        .map_err(invalid)?
        .unwrap_or_default();

    let is_sql = |t: &&Value| {
        t["type"] == "PostgreSQL"
            || t["type"] == "MySQL"
            || t["postgresql"].is_object()
            || t["mysql"].is_object()
    };
    let (mut targets, mut all_targets) = (Vec::new(), Vec::new());
    for target in elements(&spec["targets"]).filter(is_sql) {
        let target = Target::deserialize(target).map_err(invalid)?;
        let file = target
            .rules_source()
            .and_then(|source| find_rules_file(source, &object["metadata"]["namespace"], objects));
        let loaded = file
            .as_ref()
            .and_then(|content| rules_file::load(content, &target, None).ok());
        all_targets.push(resolve(loaded.as_ref().unwrap_or(&target))?);
        targets.push((target, file));
    }
    let declared = targets.into_iter().map(|(target, rules_file)| {
        Ok(DeclaredTarget {
            workflow: name.to_owned(),
            resolved: resolve(&target)?,
            all_targets: all_targets.clone(),
            workflow_spec: workflow_spec.clone(),
            resolution: Option::deserialize(&spec["resolve"]).map_err(invalid)?,
            accepted: accepted
                .iter()
                .filter(|a| a.target == target.name)
                .cloned()
                .collect(),
            errors: errors.clone(),
            identifiers: Vec::deserialize(&spec["identifiers"]).unwrap_or_default(),
            source: target.rules_source().cloned(),
            spec: target,
            rules_file,
        })
    });
    declared.collect()
}

/// Returns whether `object` is the ConfigMap of `source`, for a workflow in `namespace`.
pub fn holds_rules_file(object: &Value, source: &RulesSource, namespace: &Value) -> bool {
    let own = &object["metadata"]["namespace"];
    object["kind"] == "ConfigMap"
        && object["metadata"]["name"] == *source.config_map_key_ref.name
        && (own == namespace || own.is_null() || namespace.is_null())
}

fn find_rules_file(source: &RulesSource, namespace: &Value, objects: &[&Value]) -> Option<Vec<u8>> {
    let config_map = objects
        .iter()
        .find(|object| holds_rules_file(object, source, namespace))?;
    Some(
        config_map["data"][&source.config_map_key_ref.key]
            .as_str()?
            .into(),
    )
}

/// Selects the targets with the given name, or else those of `store`, or else all. Fails unless
/// they are for one database.
pub fn select_targets(
    mut targets: Vec<DeclaredTarget>,
    name: Option<&str>,
    store: Option<&str>,
) -> anyhow::Result<Vec<DeclaredTarget>> {
    let choices = Vec::from_iter(targets.iter().map(ToString::to_string)).join(", ");
    targets.retain(|target| match (name, store) {
        (Some(name), _) => target.spec.name == name || target.to_string() == name,
        (None, Some(store)) => target
            .spec
            .postgresql
            .iter()
            .flat_map(|t| &t.store_ref)
            .any(|r| r.name == store),
        (None, None) => true,
    });
    let mut databases = targets.iter().map(|t| {
        (
            t.spec
                .postgresql
                .as_ref()
                .map(|t| (&t.store_ref, &t.url_from)),
            t.spec.mysql.as_ref().map(|t| &t.url_from),
        )
    });
    let problem = match (databases.next(), name) {
        (Some(first), _) if databases.all(|other| other == first) => return Ok(targets),
        (Some(_), _) => "the targets are for different databases",
        (None, Some(_)) => "no SQL target has that name",
        (None, None) => "no target refers to that store",
    };
    bail!("failed to select a target: {problem}; pass --target with one of {choices}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const WORKFLOW: &str = "kind: RightsWorkflow
metadata: {name: w}
spec:
  targets:
  - {name: cache, type: Redis}
  - {name: a, type: PostgreSQL, postgresql: {storeRef: {name: books}, erase: &rules [{table: t, where: {id: id}, clearColumns: []}]}}
  - {name: b, type: PostgreSQL, postgresql: {storeRef: {name: books}, erase: *rules}}
  - {name: c, type: PostgreSQL, postgresql: {urlFrom: {secretKeyRef: {name: s, key: url}}, erase: *rules}}
";

    fn select(manifests: &str, name: Option<&str>, store: Option<&str>) -> String {
        match parse_targets(manifests).and_then(|all| select_targets(all, name, store)) {
            Ok(targets) => Vec::from_iter(targets.iter().map(ToString::to_string)).join(" "),
            Err(error) => format!("{error:#}"),
        }
    }

    #[test]
    fn reads_concatenated_windows_files_and_lists() {
        let item: Value = serde_yaml::from_str(&WORKFLOW.replace("name: w", "name: v")).unwrap();
        let list = json!({ "kind": "List", "items": [item] });
        let stream = format!(
            "\u{feff}---\n# empty\n---\nkind: Secret\n---\n\u{feff}{WORKFLOW}---\n{list}\n---\n"
        )
        .replace('\n', "\r\n");
        assert_eq!(select(&stream, Some("a"), None), "w/a v/a");
        assert_eq!(select(&stream, Some("v/a"), None), "v/a");
    }

    #[test]
    fn reads_the_manifests_of_a_whole_cluster() {
        let other = format!("kind: Other\nspec: [{}]\n---\n", "a,".repeat(90));
        assert_eq!(
            select(&(other.repeat(3_000) + WORKFLOW), Some("a"), None),
            "w/a"
        );
    }

    #[test]
    fn finds_unknown_fields_at_every_level() {
        let find = |manifests: &str| {
            parse_targets(manifests).unwrap()[0]
                .reject_unknown_fields()
                .err()
                .map(|e| e.to_string())
                .unwrap_or_default()
        };
        assert_eq!(find(WORKFLOW), "");
        for (old, new, expected) in [
            (
                "clearColumns: []",
                "clear: [a]",
                "erase[0].clear: unknown field",
            ),
            (
                "erase: &",
                "optout: [], erase: &",
                "postgresql.optout: unknown field",
            ),
            (
                "name: a,",
                "name: a, withold: [],",
                "targets[1].withold: unknown field",
            ),
            ("spec:", "spec:\n  resolv: {}", "spec.resolv: unknown field"),
        ] {
            let found = find(&WORKFLOW.replace(old, new));
            assert!(found.contains(expected), "{found}");
        }
    }

    #[test]
    fn selects_targets_of_one_database() {
        assert_eq!(select(WORKFLOW, None, Some("books")), "w/a w/b");
        assert_eq!(select(WORKFLOW, Some("c"), Some("books")), "w/c");
        for (name, store) in [(None, None), (Some("cache"), None), (None, Some("fees"))] {
            assert!(select(WORKFLOW, name, store).ends_with("--target with one of w/a, w/b, w/c"));
        }
    }

    #[test]
    fn rejects_invalid_manifests_without_quoting_secrets() {
        for (manifests, expected) in [
            (String::new(), "found no RightsWorkflow"),
            ("password: hunter2\nkey: [}\n".to_owned(), "line 2"),
            (
                WORKFLOW.replace("{secretKeyRef: {name: s, key: url}}", "hunter2"),
                "postgresql.urlFrom: must be a map",
            ),
        ] {
            let error = select(&manifests, None, None);
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
