//! Parses the file in a SQL target's `rulesFrom`, as strictly as the API server and the operator check
//! inline rules. This module is pure, and the kubectl plugin uses it too.

use std::sync::LazyLock;

use anyhow::{anyhow, ensure};
use serde_json::{Value, json};
use serde_yaml::UserMessageFormatter;
use sha2::{Digest as _, Sha256};

use super::rule_checks::check_sql_rules;
use crate::common::schema_validation::{Violation, validate};
use crate::common::yaml_positions::DocumentPositions;
use domicile_api::RightsWorkflowSpec;
use domicile_api::rights_targets::empty_fields::{EMPTY_FIELD_MESSAGE, find_empty_field};
use domicile_api::rights_targets::{RulesFile, Target};

const MAX_LISTED_ERRORS: usize = 5;
const MAX_ERROR_CHARS: usize = 600;

/// Returns the OpenAPI schema of a `RightsWorkflow`, as it is installed.
#[must_use]
pub fn workflow_schema() -> Value {
    let mut crds = domicile_api::crds::all().into_iter().flatten();
    json!(crds.find(|crd| crd.spec.names.kind == "RightsWorkflow"))["spec"]["versions"][0]["schema"]
        ["openAPIV3Schema"]
        .take()
}

static FILE_SCHEMA: LazyLock<Value> = LazyLock::new(|| {
    let inline = &workflow_schema()["properties"]["spec"]["properties"]["targets"]["items"]["properties"]
        ["postgresql"]["properties"];
    let mut schema = json!({ "type": "object", "required": ["erase"] });
    for (list, limit) in RulesFile::LISTS {
        schema["properties"][list] = inline[list].clone();
        schema["properties"][list]["maxItems"] = json!(limit);
    }
    schema
});

/// Returns the value of `rulesFrom.sha256` for a file.
#[must_use]
pub fn digest(content: impl AsRef<[u8]>) -> String {
    hex::encode(Sha256::digest(content))
}

/// Parses the YAML of a file, and returns it with its text.
pub(super) fn parse(content: &[u8]) -> anyhow::Result<(&str, Value)> {
    let line_at = |offset| {
        1 + content
            .iter()
            .take(offset)
            .filter(|byte| **byte == b'\n')
            .count()
    };
    ensure!(
        content.len() <= RulesFile::MAX_BYTES,
        "line {}: the file exceeds 1 MiB: remove comments, or declare families of tables with wildcards",
        line_at(RulesFile::MAX_BYTES)
    );
    let text = std::str::from_utf8(content).map_err(|error| {
        anyhow!(
            "line {}: invalid character: save the file as UTF-8",
            line_at(error.valid_up_to())
        )
    })?;
    let text = text.trim_start_matches('\u{feff}');
    let value: Value = serde_yaml::from_str(text).map_err(|error| {
        let error = error.without_snippet();
        let remedy = match error {
            serde_yaml::Error::DuplicateMappingKey { .. } => {
                "Merge the two lists or values under one key"
            }
            serde_yaml::Error::MultipleDocuments { .. } => {
                "Merge the documents into one, and remove the --- between them"
            }
            _ => "Correct the syntax",
        };
        anyhow!(
            "invalid YAML: {}. {remedy}",
            error.render_with_formatter(&UserMessageFormatter)
        )
    })?;
    ensure!(
        value.is_object(),
        "line 1: the file has no rules: it must contain the field erase, and may contain optOut, retain and dataMap"
    );
    let rules = value["erase"].as_array().into_iter().flatten().enumerate();
    let empty_fields = rules.filter_map(|(index, rule)| {
        Some(Violation {
            path: format!("erase[{index}].{}", find_empty_field(rule)?),
            message: EMPTY_FIELD_MESSAGE.to_owned(),
        })
    });
    reject(text, &empty_fields.collect::<Vec<_>>())?;
    Ok((text, value))
}

/// Returns `target` with the rules in `content`. With `spec`, it also checks them against the rest of the
/// workflow.
pub fn load(
    content: &[u8],
    target: &Target,
    spec: Option<&RightsWorkflowSpec>,
) -> anyhow::Result<Target> {
    let (text, mut value) = parse(content)?;
    let excess = RulesFile::LISTS
        .iter()
        .filter(|(list, limit)| value[list].get(limit).is_some());
    reject(text, &Vec::from_iter(excess.map(|(list, limit)| Violation {
        path: format!("{list}[{limit}]"),
        message: format!("the list exceeds {limit} entries: use schema patterns or wildcards, or divide the tables among several targets"),
    })))?;
    reject(text, &validate(&FILE_SCHEMA, &mut value))?;
    let mut target = target.clone();
    target.set_rules(serde_json::from_value(value)?);
    reject(
        text,
        &spec
            .map(|spec| check_sql_rules(spec, &target))
            .unwrap_or_default(),
    )?;
    Ok(target)
}

/// Fails with the first violations, in the order of their lines.
fn reject(text: &str, violations: &[Violation]) -> anyhow::Result<()> {
    if violations.is_empty() {
        return Ok(());
    }
    let positions = DocumentPositions::parse(text).pop().unwrap_or_default();
    let mut located = Vec::from_iter(violations.iter().map(|v| {
        (
            positions.line(&v.path),
            format!("({}): {}", v.path, v.message),
        )
    }));
    located.sort_by_key(|(line, _)| *line);
    let mut messages = Vec::from_iter(
        located
            .iter()
            .take(MAX_LISTED_ERRORS)
            .map(|(line, message)| format!("line {line} {message:.MAX_ERROR_CHARS$}")),
    );
    messages.extend(
        (located.len() > MAX_LISTED_ERRORS)
            .then(|| format!("and {} more errors", located.len() - MAX_LISTED_ERRORS)),
    );
    Err(anyhow!(messages.join("; ")))
}
