//! Parses the files in `tests/corpus/residency/` and expands their cases into API requests.
//!
//! This module does not contact a cluster. The operator's unit tests use it too, so that both
//! test suites interpret a case in the same way.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde_json::Value;

use crate::objects::{collection_path, substitute_json, substitute_str};

/// A corpus file, with the cases of one channel.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CaseFile {
    /// The way in which these cases could cause a residency violation.
    pub channel: String,
    /// What the cases have in common.
    #[serde(rename = "about")]
    _about: String,
    /// Template objects for the cases, by name.
    #[serde(default)]
    pub bases: BTreeMap<String, Value>,
    pub cases: Vec<Case>,
}

/// A test case, which expands to one request per set of variables in `with`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Case {
    pub name: String,
    /// Creates an object from the base with this name.
    pub create: Option<String>,
    /// Binds a pod, using the Binding base with this name.
    pub bind: Option<String>,
    /// Like `bind`, but through the legacy `bindings` endpoint.
    #[serde(rename = "bindings")]
    pub bind_legacy: Option<String>,
    /// Patches the object at this path with the merge patch in `change`.
    pub patch: Option<String>,
    /// Deletes the object at this path.
    pub delete: Option<String>,
    /// A merge patch (RFC 7386) that is applied to the base, or sent by `patch`.
    #[serde(default)]
    pub change: Value,
    /// A JSON patch (RFC 6902) that is applied to the base after `change`.
    #[serde(default)]
    pub edit: Value,
    /// The user to impersonate. Defaults to the administrator.
    #[serde(rename = "as")]
    pub impersonate: Option<Impersonation>,
    /// Sets of values for the `$NAME` variables in this case. Each set produces one request.
    #[serde(default)]
    pub with: Vec<BTreeMap<String, String>>,
    /// Text that the rejection message must contain. If unset, the request must be admitted.
    pub refused: Option<String>,
    /// Text that a warning on the admitted request must contain.
    pub warned: Option<String>,
}

/// The user and groups to impersonate.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Impersonation {
    pub user: String,
    #[serde(default)]
    pub groups: Vec<String>,
}

/// An API request and its expected admission result.
#[derive(Clone, Debug)]
pub struct AdmissionCase {
    /// The channel and the case name.
    pub name: String,
    /// POST, PATCH or DELETE.
    pub method: &'static str,
    pub path: String,
    /// Null for a DELETE request.
    pub body: Value,
    /// The user to impersonate. If unset, the administrator sends the request.
    pub identity: Option<Impersonation>,
    /// Text that the rejection message must contain. If unset, the request must be admitted.
    pub expected_rejection: Option<String>,
    /// Text that a warning must contain.
    pub expected_warning: Option<String>,
    /// Whether this is the first of the requests that its case expands to.
    pub is_first_variant: bool,
}

/// Loads the requests of all YAML files in `dir`, in file name order. Files whose names start with
/// `_` hold fixtures and are skipped.
pub fn load_admission_cases(dir: &Path) -> Result<Vec<AdmissionCase>> {
    let mut files: Vec<_> = std::fs::read_dir(dir)
        .with_context(|| format!("failed to read {}", dir.display()))?
        .collect::<std::io::Result<_>>()?;
    files.sort_by_key(std::fs::DirEntry::file_name);
    let mut requests = Vec::new();
    for file in files {
        let name = file.file_name().to_string_lossy().into_owned();
        if name.starts_with('_') || !name.ends_with(".yaml") {
            continue;
        }
        let text = std::fs::read_to_string(file.path())?;
        let group: CaseFile = serde_yaml::from_str(&text).with_context(|| name.clone())?;
        for case in &group.cases {
            let expanded = expand_case(&group, case);
            requests.extend(expanded.with_context(|| format!("{name}: {}", case.name))?);
        }
    }
    Ok(requests)
}

pub(super) fn expand_case(group: &CaseFile, case: &Case) -> Result<Vec<AdmissionCase>> {
    let no_variables = [BTreeMap::new()];
    let values: &[BTreeMap<String, String>] = if case.with.is_empty() {
        &no_variables
    } else {
        &case.with
    };
    let mut requests: Vec<AdmissionCase> = values
        .iter()
        .map(|v| build_request(group, case, v))
        .collect::<Result<_>>()?;
    if let Some(first) = requests.first_mut() {
        first.is_first_variant = true;
    }
    Ok(requests)
}

fn build_request(
    group: &CaseFile,
    case: &Case,
    values: &BTreeMap<String, String>,
) -> Result<AdmissionCase> {
    let base = |name: &str| {
        let mut body = group
            .bases
            .get(name)
            .with_context(|| format!("no base {name}"))?
            .clone();
        // Merging a null patch would replace the whole object with null.
        if !case.change.is_null() {
            json_patch::merge(&mut body, &case.change);
        }
        if !case.edit.is_null() {
            let edit: json_patch::Patch =
                serde_json::from_value(case.edit.clone()).context("`edit` is not a JSON patch")?;
            json_patch::patch(&mut body, &edit).context("edit")?;
        }
        substitute_json(&mut body, values)?;
        anyhow::Ok(body)
    };
    let substitute = |text: &str| substitute_str(text, values);
    let (method, path, body) = match (
        &case.create,
        &case.bind,
        &case.bind_legacy,
        &case.patch,
        &case.delete,
    ) {
        (Some(name), None, None, None, None) => {
            let body = base(name)?;
            ("POST", collection_path(&body)?, body)
        }
        (None, Some(name), None, None, None) => {
            let body = base(name)?;
            let metadata = &body["metadata"];
            let (namespace, pod) = (metadata["namespace"].as_str(), metadata["name"].as_str());
            let (namespace, pod) = namespace
                .zip(pod)
                .context("the Binding lacks a name or a namespace")?;
            let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}/binding");
            ("POST", path, body)
        }
        (None, None, Some(name), None, None) => {
            let body = base(name)?;
            ("POST", collection_path(&body)?, body)
        }
        (None, None, None, Some(path), None) => {
            let mut body = case.change.clone();
            substitute_json(&mut body, values)?;
            ("PATCH", substitute(path)?, body)
        }
        (None, None, None, None, Some(path)) => ("DELETE", substitute(path)?, Value::Null),
        _ => bail!("give exactly one of create, bind, bindings, patch, delete"),
    };
    let substitute_optional = |text: &Option<String>| text.as_deref().map(substitute).transpose();
    ensure!(
        case.refused.is_none() || case.warned.is_none(),
        "a case cannot have both `refused` and `warned`"
    );
    Ok(AdmissionCase {
        name: format!("{}: {}", group.channel, substitute(&case.name)?),
        method,
        path,
        body,
        identity: match &case.impersonate {
            Some(identity) => Some(Impersonation {
                user: substitute(&identity.user)?,
                groups: identity.groups.clone(),
            }),
            None => None,
        },
        expected_rejection: substitute_optional(&case.refused)?,
        expected_warning: substitute_optional(&case.warned)?,
        is_first_variant: false,
    })
}
