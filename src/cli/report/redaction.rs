//! Removes sensitive data from the support report that `kubectl domicile report` collects on a
//! store (a replicated PostgreSQL cluster): from its spec and status, and from its logs.
//!
//! Anything that might be sensitive is omitted. The report marks the omission, and the store's
//! owner can still look up the original.

use std::collections::BTreeSet;

use domicile_api::PrivacyDataStore;
use domicile_api::conditions::UPGRADED;
use serde_json::{Value, json};

const REDACTED: &str = "(redacted)";

/// Prefixes of the PostgreSQL log fields that can quote a statement or a value.
const SENSITIVE_LOG_PREFIXES: [&str; 4] = ["STATEMENT:", "DETAIL:", "CONTEXT:", "QUERY:"];

/// Units of PostgreSQL parameters. The empty string matches a number without a unit.
const PARAMETER_UNITS: [&str; 12] = [
    "", "B", "kB", "MB", "GB", "TB", "us", "ms", "s", "min", "h", "d",
];

/// Minimum length at which a value is redacted wherever it occurs. Shorter values, and numbers,
/// would match unrelated text, so they are redacted only in quotes.
const MIN_UNQUOTED_MATCH_LEN: usize = 6;

/// Renders the spec and status as YAML, without labels, third-party annotations, text-valued
/// parameters and external addresses.
pub fn redacted_store_yaml(store: &PrivacyDataStore) -> anyhow::Result<String> {
    let meta = &store.metadata;
    let annotations = meta.annotations.iter().flatten();
    let domicile_annotations: serde_json::Map<String, Value> = annotations
        .filter(|(name, _)| name.starts_with("domicile.dev/"))
        .map(|(name, value)| (name.clone(), json!(value)))
        .collect();
    let mut spec = serde_json::to_value(&store.spec)?;
    if let Some(Value::Object(parameters)) = spec.pointer_mut("/postgres/parameters") {
        for (name, value) in parameters {
            if value
                .as_str()
                .is_none_or(|text| !is_safe_parameter(name, text))
            {
                *value = json!(REDACTED);
            }
        }
    }
    // The values name cloud accounts.
    if let Some(Value::Object(annotations)) = spec.pointer_mut("/serviceAccount/annotations") {
        for value in annotations.values_mut() {
            *value = json!(REDACTED);
        }
    }
    for field in ["/podMetadata", "/secretMetadata", "/postgres/hba"] {
        if let Some(value) = spec.pointer_mut(field) {
            *value = json!(REDACTED);
        }
    }
    let clusters = spec.get_mut("clusters").and_then(Value::as_array_mut);
    for cluster in clusters.into_iter().flatten() {
        redact_network(cluster);
    }
    let mut status = serde_json::to_value(&store.status)?;
    redact_upgrade(&mut status);
    let document = json!({
        "created": meta.creation_timestamp, "deleted": meta.deletion_timestamp, "generation": meta.generation,
        "annotations": domicile_annotations, "spec": spec, "status": status,
    });
    Ok(serde_yaml::to_string(&document)?)
}

/// Redacts the blockers and messages of an upgrade, which name database objects.
fn redact_upgrade(status: &mut Value) {
    for list in ["conditions", "instances", "elsewhere"] {
        let entries = status.get_mut(list).and_then(Value::as_array_mut);
        for entry in entries.into_iter().flatten() {
            let fields = match entry.get("type").is_some_and(|kind| kind == UPGRADED) {
                true => &["/message"][..],
                false => &["/upgrade/message", "/upgrade/blockers"],
            };
            for field in fields {
                if let Some(value) = entry.pointer_mut(field) {
                    *value = json!(REDACTED);
                }
            }
        }
    }
}

/// Redacts a cluster's external address, Service annotations and source ranges, which can reveal
/// host names, addresses and accounts.
fn redact_network(cluster: &mut Value) {
    for field in [
        "/address",
        "/service/annotations",
        "/service/loadBalancerSourceRanges",
    ] {
        if let Some(value) = cluster.pointer_mut(field) {
            *value = json!(REDACTED);
        }
    }
}

/// Returns whether a parameter value is safe to show: a number or a boolean. Parameters with a dot
/// in their name belong to an extension or the application, and even their numbers can be secrets.
fn is_safe_parameter(name: &str, value: &str) -> bool {
    let value = value.trim();
    let unit = value.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, '.' | '-'));
    let is_number = unit.len() < value.len() && PARAMETER_UNITS.contains(&unit.trim_start());
    let booleans = ["on", "off", "true", "false", "yes", "no"];
    !name.contains('.') && (is_number || booleans.contains(&value.to_lowercase().as_str()))
}

/// Returns the parameter values that must not appear anywhere in the report.
#[must_use]
pub fn sensitive_values(store: &PrivacyDataStore) -> Vec<String> {
    let parameters = store.spec.postgres.parameters.iter();
    let sensitive = parameters
        .filter(|(name, value)| !value.trim().is_empty() && !is_safe_parameter(name, value));
    let mut values: Vec<String> = sensitive.map(|(_, value)| value.clone()).collect();
    // Longest first, because one value can contain another.
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    values
}

/// Redacts `values` in `text`. PostgreSQL quotes a value that it rejects, so it can appear in
/// statuses and logs.
#[must_use]
pub fn redact_values(text: &str, values: &[String]) -> String {
    let mut text = text.to_owned();
    for value in values {
        // Match the raw value and its JSON and YAML escapes.
        let json = json!(value).to_string();
        let json = json
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        let yaml = value.replace('\'', "''");
        for form in [value.as_str(), json.unwrap_or_default(), &yaml] {
            if form.is_empty() {
                continue;
            }
            if form.len() >= MIN_UNQUOTED_MATCH_LEN && form.contains(|c: char| !c.is_ascii_digit())
            {
                text = text.replace(form, REDACTED);
            }
            text = text.replace(&format!("\"{form}\""), &format!("\"{REDACTED}\""));
            text = text.replace(&format!("\\\"{form}\\\""), &format!("\\\"{REDACTED}\\\""));
        }
    }
    text
}

/// Returns the names of the roles and databases that the store's spec declares, and of the
/// databases that remain after their removal from the spec. These can be names of people. The
/// application database and its owner are exempt, because they are nearly always generic.
#[must_use]
pub fn sensitive_names(store: &PrivacyDataStore) -> BTreeSet<&str> {
    let (spec, application) = (&store.spec, &store.spec.database);
    let databases = spec.databases.iter().map(|d| d.name.as_str());
    let roles = spec.roles.iter().map(|r| r.name.as_str());
    let application = [application.name.as_str(), application.owner.as_str()];
    let instances = store.status.iter().flat_map(|s| &s.instances);
    let orphaned = instances
        .flat_map(|i| &i.left_databases)
        .map(String::as_str);
    databases
        .chain(roles)
        .chain(orphaned)
        .filter(|name| !application.contains(name))
        .collect()
}

/// Redacts `names` where they occur as whole words, except as a YAML key. Also redacts them in the
/// names of role Secrets, where `_` becomes `-`.
#[must_use]
pub fn redact_names(text: &str, names: &BTreeSet<&str>) -> String {
    let mut text = text.to_owned();
    for name in names {
        let secret = format!("-role-{}", name.replace('_', "-"));
        text = text.replace(&secret, &format!("-role-{REDACTED}"));
        if name.contains('-') {
            text = text.replace(name, REDACTED);
        }
    }
    let lines = text.split_inclusive('\n');
    lines
        .map(|line| redact_names_in_line(line, names))
        .collect()
}

fn redact_names_in_line(line: &str, names: &BTreeSet<&str>) -> String {
    let is_word_char = |c: char| c.is_alphanumeric() || c == '_';
    let (mut out, mut rest) = (String::new(), line);
    while let Some(start) = rest.find(is_word_char) {
        let (before, from) = rest.split_at(start);
        let (word, after) = from.split_at(from.find(|c| !is_word_char(c)).unwrap_or(from.len()));
        out.push_str(before);
        let is_yaml_key = after.starts_with(':') && out.trim_start_matches([' ', '-']).is_empty();
        out.push_str(if names.contains(word) && !is_yaml_key {
            REDACTED
        } else {
            word
        });
        rest = after;
    }
    out + rest
}

/// Returns the log lines that are safe to share, followed by the number of omitted lines.
#[must_use]
pub fn redact_log(text: &str) -> String {
    let (safe, omitted): (Vec<&str>, Vec<&str>) =
        text.lines().partition(|line| is_safe_log_line(line));
    let note = (!omitted.is_empty()).then(|| format!("(lines omitted: {})", omitted.len()));
    let lines = safe.into_iter().chain(note.as_deref());
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns whether a line is a JSON log record of the instance manager, at level INFO or above,
/// that quotes no statement or value.
///
/// Debug records can contain more data. Records about a role are excluded because they can name a
/// role that is no longer declared, which [`redact_names`] would miss.
fn is_safe_log_line(line: &str) -> bool {
    let Ok(Value::Object(fields)) = serde_json::from_str(line) else {
        return false;
    };
    let level = fields.get("level").and_then(Value::as_str);
    let is_info_or_above = level.is_some_and(|level| ["INFO", "WARN", "ERROR"].contains(&level));
    let message = fields.get("message").and_then(Value::as_str);
    let names_role = fields.contains_key("role") || message.is_some_and(|m| m.starts_with("role "));
    is_info_or_above
        && !names_role
        && !SENSITIVE_LOG_PREFIXES
            .iter()
            .any(|prefix| line.contains(prefix))
}

/// Removes the comment lines (`# HELP`, `# TYPE`) from a metrics exposition.
#[must_use]
pub fn strip_metric_comments(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store() -> PrivacyDataStore {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": { "name": "books", "annotations": {
                "domicile.dev/pause": "true", "kubectl.kubernetes.io/last-applied-configuration": "Kanarkey", "contact": "Kanarkey",
            } },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
                      "clusters": [{ "name": "west", "placement": [], "address": "{instance}.kanarkey.example", "service": {
                          "type": "LoadBalancer", "annotations": { "account": "Kanarkey" },
                      } }],
                      "postgres": { "parameters": {
                          "work_mem": "8MB", "jit": "off", "random_page_cost": "1.1",
                          "app.token": "Kanarkey \"é", "app.pin": "4711", "search_path": "jo",
                      } } },
            "status": { "instances": [{ "name": "books-1", "message": "refuses \"Kanarkey \"é\"", "upgrade": {
                "phase": "Blocked", "toVersion": 18, "mode": "Check", "message": "Kanarkey", "blockers": ["view Kanarkey"],
            } }] },
        }))
        .unwrap()
    }

    #[test]
    fn redacts_parameters_that_may_be_secrets() {
        let store = store();
        let output = redacted_store_yaml(&store).unwrap();
        let output = redact_values(&output, &sensitive_values(&store));
        for visible in [
            "work_mem: 8MB",
            "jit: \"off\"",
            "random_page_cost: \"1.1\"",
            "domicile.dev/pause",
            "books-1",
        ] {
            assert!(output.contains(visible), "{visible} in\n{output}");
        }
        for redacted in ["Kanarkey", "4711", "jo\n", "contact"] {
            assert!(!output.contains(redacted), "{redacted} in\n{output}");
        }
    }

    #[test]
    fn redacts_cloud_accounts() {
        let mut store = store();
        let account = json!({ "annotations": { "role-arn": "arn:aws:iam::111122223333:role/r" } });
        store.spec.service_account = serde_json::from_value(account).unwrap();
        let output = redacted_store_yaml(&store).unwrap();
        assert!(output.contains("role-arn: (redacted)"), "{output}");
    }

    #[test]
    fn redacts_short_values_only_in_quotes() {
        let sensitive = sensitive_values(&store());
        let line = r#"{"message":"invalid value: \"4711\"","bytes":147110,"of":"job"} "jo" "Kanarkey \"é""#;
        assert_eq!(
            redact_values(line, &sensitive),
            r#"{"message":"invalid value: \"(redacted)\"","bytes":147110,"of":"job"} "(redacted)" "(redacted)""#
        );
    }

    #[test]
    fn redacts_role_and_database_names() {
        let mut store = store();
        store.spec.roles =
            serde_json::from_value(json!([{ "name": "jo_smith" }, { "name": "storage" }])).unwrap();
        store.spec.databases = serde_json::from_value(
            json!([{ "name": "app" }, { "name": "smiths", "owner": "jo_smith" }]),
        )
        .unwrap();
        let text = "  storage:\n    size: 1Gi\n- name: jo_smith\n  owner: 'storage'\nof app: books-role-jo-smith, \"smiths\", jo_smithson";
        assert_eq!(
            redact_names(text, &sensitive_names(&store)),
            "  storage:\n    size: 1Gi\n- name: (redacted)\n  owner: '(redacted)'\n\
             of app: books-role-(redacted), \"(redacted)\", jo_smithson"
        );
        // A database that was removed from the spec is still listed in the status.
        let status = json!({ "instances": [{ "name": "books-1", "leftDatabases": ["millers"] }] });
        store.status = serde_json::from_value(status).unwrap();
        assert!(sensitive_names(&store).contains("millers"));
    }

    #[test]
    fn omits_log_lines_that_may_quote_data() {
        let line = |level: &str, message: &str| {
            json!({ "timestamp": "t", "level": level, "message": message, "target": "postgres" })
                .to_string()
        };
        let safe_line = line("WARN", "a client statement or connection failed");
        let text = [
            safe_line.clone(),
            line("DEBUG", "Key (name)=(Kanarkey) already exists."),
            line("ERROR", "could not replay: CONTEXT:  Kanarkey"),
            "STATEMENT:  select 'Kanarkey'".to_owned(),
            line("WARN", "role kanarkey could not be created"),
            json!({ "level": "INFO", "message": "creating a declared role", "role": "kanarkey" })
                .to_string(),
        ];
        assert_eq!(
            redact_log(&text.join("\n")),
            format!("{safe_line}\n(lines omitted: 5)")
        );
    }

    #[test]
    fn strips_comments_from_metrics() {
        assert_eq!(
            strip_metric_comments("# HELP a b\n# TYPE a gauge\na{b=\"c\"} 1\n# EOF\n"),
            "a{b=\"c\"} 1"
        );
    }
}
