//! Formats a draft as a commented `RightsWorkflow`. A guessed rule takes one line, so that removing
//! its `# ` enables it. Names are escaped, so that none can end a comment or control a terminal.

use std::collections::BTreeMap;

use super::{Draft, MAX_RULES};
use domicile_api::rights_targets::TableErasure;

const LINE_WIDTH: usize = 120;
const RULE_INDENT: &str = "      ";
/// Stands for a setting that the catalog does not reveal.
const PLACEHOLDER: &str = "change-me";
/// Words that a YAML parser may not read as strings.
const KEYWORDS: [&str; 12] = [
    "y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "infinity",
];

/// The parts of a workflow that do not come from the catalog.
#[derive(Clone, Debug, Default)]
pub struct WorkflowSettings {
    /// The name of the workflow and of its target.
    pub name: String,
    pub namespace: Option<String>,
    /// The store that holds the database. If unset, the target reads a URL from a Secret.
    pub store: Option<String>,
    pub policy: Option<String>,
    pub region: Option<String>,
}

impl Draft {
    #[must_use]
    pub fn to_yaml(&self, settings: &WorkflowSettings) -> String {
        let name = Some(settings.name.clone()).filter(|name| !name.is_empty());
        let values = [&name, &settings.store, &settings.policy, &settings.region];
        let [name, store, policy, region] =
            values.map(|value| quote(value.as_deref().unwrap_or(PLACEHOLDER)));
        let mut lines = vec![format!(
            "# Drafted from names, types and keys. No rows were read, so review every rule before you apply it.\n\
             # Active rules: {} (limit: {MAX_RULES}). Open decisions: {}.\n\
             #\n\
             # - A rule deletes the rows that it selects. With clearColumns, it keeps them and clears those columns.\n\
             # - For each decision, uncomment its rule, write your own, or leave the data in place.\n\
             # - Then run `kubectl domicile discover` with --check to list the remaining omissions.",
            self.rules().len(),
            self.decisions()
        )];
        if values.iter().any(|value| value.is_none()) {
            lines.push(format!("# - Replace every {PLACEHOLDER}."));
        }
        lines.push(format!(
            "apiVersion: domicile.dev/v1alpha1\nkind: RightsWorkflow\nmetadata:\n  name: {name}"
        ));
        lines.extend(
            settings
                .namespace
                .iter()
                .map(|namespace| format!("  namespace: {}", quote(namespace))),
        );
        lines.push(format!(
            "spec:
  ledgerRef: {{name: {store}}}
  residencyPolicyRef: {{name: {policy}}}
  # List the privacy laws that apply to you.
  regimes: [us-ca-ccpa]
  identifiers: {}",
            format_list(&self.identifiers)
        ));
        self.push_lookup(&mut lines, &name);
        lines.push(format!(
            "  workers:
    pools:
    - {{region: {region}, min: 1, max: 4}}
  targets:
  - name: {name}
    type: PostgreSQL"
        ));
        if !self.withhold.is_empty() {
            lines.push("    # These columns are named like secrets, so exports omit their values.\n    withhold:".into());
            lines.extend(
                self.withhold
                    .iter()
                    .map(|column| format!("    - {}", quote(column))),
            );
        }
        lines.push(match settings.store {
            Some(_) => format!("    postgresql:\n      storeRef: {{name: {store}}}"),
            None => format!("    region: {region}\n    postgresql:\n      urlFrom: {{secretKeyRef: {{name: {PLACEHOLDER}, key: url}}}}"),
        });
        lines.push(format!("{RULE_INDENT}erase:"));
        self.push_entries(&mut lines);
        lines.push(format!(
            "
  # Accept each omission that needs no rule. The reasons are NobodyInIt, ErasedOtherwise and KeptKnowingly.
  # acceptedOmissions:
  # - {{target: {name}, omission: NAME, reason: KeptKnowingly, because: LEGAL BASIS}}\n"
        ));
        lines.join("\n")
    }

    fn push_lookup(&self, lines: &mut Vec<String>, target: &str) {
        let Some(lookup) = &self.lookup else { return };
        let (label, marker) = match lookup.active {
            true => ("", ""),
            false => ("DECIDE resolve: ", "# "),
        };
        push_comment(lines, "  ", &format!("{label}{}", lookup.reason));
        let (table, column) = (quote(&lookup.table), quote(&lookup.email_column));
        lines.push(format!(
            "  {marker}resolve: {{target: {target}, table: {table}, where: {{{column}: email}}, \
             compare: [{{column: {column}, like: AnyCase}}], yields: {}}}",
            format_map(&lookup.yields)
        ));
    }

    fn push_entries(&self, lines: &mut Vec<String>) {
        for entry in &self.entries {
            if entry.active {
                push_comment(lines, RULE_INDENT, &entry.reason);
            } else {
                lines.push(String::new());
                push_comment(
                    lines,
                    RULE_INDENT,
                    &format!("DECIDE {}: {}", entry.table, entry.reason),
                );
            }
            let Some(fields) = entry.rule.as_ref().map(format_fields) else {
                continue;
            };
            let marker = if entry.active { "-" } else { "# -" };
            let line = format!("{RULE_INDENT}{marker} {{{}}}", fields.join(", "));
            lines.push(match entry.active && line.len() > LINE_WIDTH {
                true => format!(
                    "{RULE_INDENT}- {}",
                    fields.join(&format!("\n{RULE_INDENT}  "))
                ),
                false => line,
            });
        }
    }
}

fn push_comment(lines: &mut Vec<String>, indent: &str, text: &str) {
    let mut line = format!("{indent}#");
    for word in escape(text).split(' ') {
        if line.len() + word.len() >= LINE_WIDTH {
            lines.push(std::mem::replace(&mut line, format!("{indent}#  ")));
        }
        line.extend([" ", word]);
    }
    lines.push(line);
}

fn format_fields(rule: &TableErasure) -> Vec<String> {
    let comparisons = rule
        .compare
        .iter()
        .map(|c| format!("{{column: {}, like: {:?}}}", quote(&c.column), c.like));
    let fields = [
        ("table", quote(&rule.table)),
        ("where", format_map(&rule.columns)),
        (
            "compare",
            format!("[{}]", Vec::from_iter(comparisons).join(", ")),
        ),
        ("follow", format_map(&rule.follow)),
        ("referencedBy", format_map(&rule.referenced_by)),
        ("only", format_map(&rule.only)),
        ("clearColumns", format_list(&rule.clear_columns)),
        ("clearWith", format_map(&rule.clear_with)),
    ];
    let set = fields
        .iter()
        .filter(|(_, value)| value != "{}" && value != "[]");
    set.map(|(name, value)| format!("{name}: {value}"))
        .collect()
}

fn format_map(map: &BTreeMap<String, String>) -> String {
    let pairs = map
        .iter()
        .map(|(key, value)| format!("{}: {}", quote(key), quote(value)));
    format!("{{{}}}", Vec::from_iter(pairs).join(", "))
}

fn format_list(items: &[String]) -> String {
    format!(
        "[{}]",
        Vec::from_iter(items.iter().map(|item| quote(item))).join(", ")
    )
}

/// Formats a string as a YAML scalar, with quotes unless it is a simple name.
fn quote(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
        && !KEYWORDS.contains(&text.to_ascii_lowercase().as_str());
    match is_plain {
        true => text.to_owned(),
        false => format!(
            "\"{}\"",
            escape(&text.replace('\\', "\\\\").replace('"', "\\\""))
        ),
    }
}

/// Replaces line breaks and other unprintable characters with YAML escape sequences.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c.is_ascii_graphic() || c.escape_debug().len() == 1 {
            true => escaped.push(c),
            false => escaped.push_str(&format!("\\U{:08X}", u32::from(c))),
        }
    }
    escaped
}
