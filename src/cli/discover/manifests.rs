//! Finds the PostgreSQL targets of the `RightsWorkflow`s in a YAML stream, and selects those of one
//! database. Other kinds and missing fields are ignored, so that a Kustomize base can be checked.

use std::fmt;

use anyhow::{Context as _, bail, ensure};
use kube::CustomResourceExt as _;
use serde::Deserialize as _;
use serde_json::Value;

use crate::yaml_stream::parse_manifests;
use domicile_api::RightsWorkflow;
use domicile_api::rights_targets::{PostgreSqlTarget, Resolution};
use domicile_api::rights_workflow::AcceptedOmission;

/// A PostgreSQL target in a manifest. Displays as `WORKFLOW/NAME`.
#[derive(Debug)]
pub struct DeclaredTarget {
    workflow: String,
    pub name: String,
    pub postgresql: PostgreSqlTarget,
    /// The workflow's `spec.resolve`, if it queries this target.
    pub resolution: Option<Resolution>,
    /// The accepted omissions of all targets of the workflow.
    pub accepted: Vec<AcceptedOmission>,
    pub withhold: Vec<String>,
    /// A message for each unknown field in the workflow. Deserializing drops such fields, and a
    /// misspelled `clearColumns` would mean deletion.
    pub unknown_fields: Vec<String>,
}

impl fmt::Display for DeclaredTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.workflow, self.name)
    }
}

/// Returns all PostgreSQL targets. Fails if there is none, so that a check of the wrong file does
/// not pass.
pub fn parse_targets(manifests: &str) -> anyhow::Result<Vec<DeclaredTarget>> {
    let documents = parse_manifests(manifests)?;
    let crd = serde_json::to_value(RightsWorkflow::crd())?;
    let schema = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
    let objects = documents
        .iter()
        .flat_map(|document| elements(&document["items"]).chain([document]));
    let mut targets = Vec::new();
    for object in objects.filter(|object| object["kind"] == "RightsWorkflow") {
        let workflow = object["metadata"]["name"]
            .as_str()
            .context("a RightsWorkflow has no metadata.name")?;
        let accepted: Vec<AcceptedOmission> =
            Option::deserialize(&object["spec"]["acceptedOmissions"])
                .with_context(|| format!("invalid spec.acceptedOmissions in workflow {workflow}"))?
                .unwrap_or_default();
        let resolution: Option<Resolution> = Option::deserialize(&object["spec"]["resolve"])
            .with_context(|| format!("invalid spec.resolve in workflow {workflow}"))?;
        let is_postgresql = |t: &&Value| t["type"] == "PostgreSQL" || !t["postgresql"].is_null();
        for target in elements(&object["spec"]["targets"]).filter(is_postgresql) {
            let name = target["name"]
                .as_str()
                .with_context(|| format!("a target of workflow {workflow} has no name"))?;
            targets.push(DeclaredTarget {
                workflow: workflow.to_owned(),
                name: name.to_owned(),
                postgresql: parse_settings(&target["postgresql"]).with_context(|| {
                    format!("invalid field postgresql in target {workflow}/{name}")
                })?,
                resolution: resolution.clone().filter(|r| r.target == name),
                accepted: accepted.clone(),
                withhold: Option::deserialize(&target["withhold"])
                    .with_context(|| format!("invalid field withhold in target {workflow}/{name}"))?
                    .unwrap_or_default(),
                unknown_fields: find_unknown_fields(&object["spec"], schema, "spec"),
            });
        }
    }
    ensure!(
        !targets.is_empty(),
        "found no RightsWorkflow with a PostgreSQL target; draft one with --subject"
    );
    Ok(targets)
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn parse_settings(value: &Value) -> anyhow::Result<PostgreSqlTarget> {
    ensure!(
        elements(&value["erase"]).next().is_some(),
        "erase must list at least one rule"
    );
    // A type error would quote the URL.
    ensure!(
        !value["urlFrom"].is_string(),
        "urlFrom must be a secretKeyRef"
    );
    Ok(PostgreSqlTarget::deserialize(value)?)
}

/// Returns a message for each field below `path` that the OpenAPI `schema` does not define.
fn find_unknown_fields(value: &Value, schema: &Value, path: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (index, item) in elements(value).enumerate() {
        found.extend(find_unknown_fields(
            item,
            &schema["items"],
            &format!("{path}[{index}]"),
        ));
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let field_schema = match schema.get("properties") {
            Some(properties) => properties.get(name),
            None => Some(&schema["additionalProperties"]),
        };
        match field_schema {
            Some(schema) => found.extend(find_unknown_fields(
                field,
                schema,
                &format!("{path}.{name}"),
            )),
            None => found.push(format!(
                "{path} has the unknown field {name}; correct or remove it"
            )),
        }
    }
    found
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
        (Some(name), _) => target.name == name || target.to_string() == name,
        (None, Some(store)) => target
            .postgresql
            .store_ref
            .as_ref()
            .is_some_and(|r| r.name == store),
        (None, None) => true,
    });
    let mut databases = targets
        .iter()
        .map(|t| (&t.postgresql.store_ref, &t.postgresql.url_from));
    let problem = match (databases.next(), name) {
        (Some(first), _) if databases.all(|other| other == first) => return Ok(targets),
        (Some(_), _) => "the targets are for different databases",
        (None, Some(_)) => "no PostgreSQL target has that name",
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
  - {name: a, postgresql: {storeRef: {name: books}, erase: &rules [{table: t, where: {id: id}, clearColumns: []}]}}
  - {name: b, postgresql: {storeRef: {name: books}, erase: *rules}}
  - {name: c, postgresql: {urlFrom: {secretKeyRef: {name: s, key: url}}, erase: *rules}}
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
        let find = |manifests: &str| parse_targets(manifests).unwrap()[0].unknown_fields.concat();
        assert_eq!(find(WORKFLOW), "");
        for (old, new, expected) in [
            (
                "clearColumns: []",
                "clear: [a]",
                "erase[0] has the unknown field clear;",
            ),
            (
                "erase: &",
                "optout: [], erase: &",
                "postgresql has the unknown field optout;",
            ),
            (
                "name: a,",
                "name: a, withold: [],",
                "targets[1] has the unknown field withold;",
            ),
            (
                "spec:",
                "spec:\n  resolv: {}",
                "spec has the unknown field resolv;",
            ),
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
            (WORKFLOW.replace("*rules", "[]"), "w/b: erase must list"),
            (
                WORKFLOW.replace("{secretKeyRef: {name: s, key: url}}", "hunter2"),
                "w/c: urlFrom",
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
