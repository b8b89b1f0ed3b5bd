//! Formats a draft as a commented `RightsWorkflow`. A proposal takes one line, so that removing
//! its `# ` enables it. Names are escaped, so that none can end a comment or control a terminal.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};

use super::account_lookup::AccountLookup;
use super::sample::MAX_ROWS;
use super::{Draft, Proposal};
use domicile_api::rights_targets::{DataMapEntry, RulesFile, TableErasure};

const LINE_WIDTH: usize = 120;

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
    /// Returns a workflow. If the rules do not fit into it, a ConfigMap with a rules file precedes it.
    #[must_use]
    pub fn to_yaml(&self, settings: &WorkflowSettings) -> String {
        let name = Some(settings.name.clone()).filter(|name| !name.is_empty());
        let config_map = quote(&format!("{}-rules", name.as_deref().unwrap_or(PLACEHOLDER)));
        let values = [&name, &settings.store, &settings.policy, &settings.region];
        let [name, store, policy, region] =
            values.map(|value| quote(value.as_deref().unwrap_or(PLACEHOLDER)));
        let namespace = settings
            .namespace
            .as_ref()
            .map(|namespace| format!("\n  namespace: {}", quote(namespace)))
            .unwrap_or_default();
        let mut lines = vec![self.format_instructions()];
        lines.extend(
            values
                .iter()
                .any(|value| value.is_none())
                .then(|| format!("# - Replace every {PLACEHOLDER}.")),
        );
        let mut rules = Vec::from_iter(
            self.format_lists("")
                .into_iter()
                .flat_map(|(list, lines)| [vec![format!("{list}:")], lines].concat()),
        );
        if self.erase.len() > RulesFile::MAX_INLINE_RULES
            || self.data_map.len() > RulesFile::MAX_INLINE_ENTRIES
        {
            lines.push(format!("# - After each edit of rules.yaml, run it with --update, which sets the digest in rulesFrom.\n\
                 apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {config_map}{namespace}\ndata:\n  rules.yaml: |"));
            lines.extend(indent(4, &rules).chain(["---".to_owned()]));
            let digest = hex::encode(Sha256::digest(rules.join("\n") + "\n"));
            rules = vec![
                "rulesFrom:".to_owned(),
                format!("  configMapKeyRef: {{name: {config_map}, key: rules.yaml}}"),
                format!("  sha256: \"{digest}\""),
            ];
        }
        lines.push(format!(
            "apiVersion: domicile.dev/v1alpha1
kind: RightsWorkflow
metadata:
  name: {name}{namespace}
spec:
  ledgerRef: {{name: {store}}}
  residencyPolicyRef: {{name: {policy}}}
  # List the privacy laws that apply to you.
  regimes: [us-ca-ccpa]
  identifiers: {}",
            format_list(&self.identifiers)
        ));
        lines.extend(indent(2, &self.format_lookup(&name)));
        let (kind, field) = if self.is_mysql {
            ("MySQL", "mysql")
        } else {
            ("PostgreSQL", "postgresql")
        };
        lines.push(format!("  workers:\n    pools:\n    - {{region: {region}, min: 1, max: 4}}\n  targets:\n  - name: {name}\n    type: {kind}"));
        lines.push(match settings.store {
Some(_) => format!("    {field}:\n      storeRef: {{name: {store}}}"),
None => format!("    region: {region}\n    {field}:\n      urlFrom: {{secretKeyRef: {{name: {PLACEHOLDER}, key: url}}}}"),
});
        lines.push("      # Verifies the rules and the map against the data. It lets workers read every table.".into());
        lines.push("      # contentScan: {schedule: \"0 2 * * 0\"}".into());
        lines.extend(indent(6, &rules));
        lines.join("\n") + "\n"
    }

    fn format_instructions(&self) -> String {
        let rows = match self.sampled_tables {
0 => "No rows were read. With --sample and a database that has data, the draft is more complete".to_owned(),
count => format!("Up to {MAX_ROWS} rows each of {count} of the {} tables were read too", self.tables),
};
        let step = match self.accepts_all {
            true => {
                "The answer to each question under REVIEW is a guess, and is active. A wrong rule erases other people's data."
            }
            false => {
                "Each question under DECIDE has proposed answers. Uncomment the right ones, and correct the others."
            }
        };
        format!(
            "# Drafted from names, types and keys. {rows}.\n\
             #\n\
             # - A rule deletes the rows that it selects. With clearColumns, it keeps them and clears those columns.\n\
             # - dataMap accounts for the rest. The outcome of each request names every place that is not declared as None.\n\
             # - {step}\n\
             # - Then run `kubectl domicile discover` with --check to list the remaining omissions."
        )
    }

    /// Returns the lines of a question or a statement, and the prefix that the lines under it need.
    fn format_heading(
        text: &str,
        is_question: bool,
        is_accepted: bool,
    ) -> (Vec<String>, &'static str) {
        let (label, prefix) = match (is_question, is_accepted) {
            (false, _) => ("", ""),
            (true, true) => ("REVIEW: ", ""),
            (true, false) => ("DECIDE: ", "# "),
        };
        let (mut lines, mut line) = (Vec::new(), "#".to_owned());
        for word in escape(&format!("{label}{text}")).split(' ') {
            if line.len() + word.len() >= LINE_WIDTH {
                lines.push(std::mem::replace(&mut line, "#  ".to_owned()));
            }
            line.extend([" ", word]);
        }
        lines.push(line);
        (lines, prefix)
    }

    fn format_lookup(&self, target: &str) -> Vec<String> {
        let Some(AccountLookup {
            resolution,
            reason,
            is_certain,
        }) = &self.lookup
        else {
            return Vec::new();
        };
        let (mut lines, prefix) = Self::format_heading(reason, !is_certain, self.accepts_all);
        let (table, yields) = (
            quote(resolution.table.as_deref().unwrap_or_default()),
            format_map(&resolution.yields),
        );
        lines.extend(resolution.columns.keys().map(|name| quote(name)).map(|column| format!(
"{prefix}resolve: {{target: {target}, table: {table}, where: {{{column}: email}}, compare: [{{column: {column}, like: CaseInsensitive}}], yields: {yields}}}")));
        lines
    }

    /// Returns the lines of `erase` and `dataMap`, without the questions that `existing` already has as comments.
    #[must_use]
    pub fn format_lists(&self, existing: &str) -> [(&'static str, Vec<String>); 2] {
        [
            (
                "erase",
                self.format_proposals(&self.erase, format_rule, existing),
            ),
            (
                "dataMap",
                self.format_proposals(&self.data_map, format_entry, existing),
            ),
        ]
    }

    fn format_proposals<T>(
        &self,
        proposals: &[Proposal<T>],
        format_item: fn(&T) -> String,
        existing: &str,
    ) -> Vec<String> {
        let (mut lines, mut current) = (Vec::new(), None);
        for Proposal { topic, note, item } in proposals {
            let (heading, prefix) =
                Self::format_heading(topic.text(), topic.is_question(), self.is_active(*topic));
            let line = format!("{prefix}- {}", format_item(item));
            if !self.is_active(*topic) && existing.contains(&line) {
                continue;
            }
            if current.replace(topic) != Some(topic) {
                lines.extend(
                    (!lines.is_empty())
                        .then(String::new)
                        .into_iter()
                        .chain(heading),
                );
            }
            lines.push(if note.is_empty() {
                line
            } else {
                format!("{line}  # {}", escape(note.trim_end()))
            });
        }
        lines
    }
}

fn indent(width: usize, lines: &[String]) -> impl Iterator<Item = String> {
    lines
        .iter()
        .map(move |line| format!("{:width$}{line}", "").trim_end().to_owned())
}

fn format_entry(entry: &DataMapEntry) -> String {
    format_fields(&[
        ("table", quote(&entry.table)),
        ("columns", format_list(&entry.columns)),
        ("subjectData", format!("{:?}", entry.subject_data)),
    ])
}

fn format_rule(rule: &TableErasure) -> String {
    let comparisons = rule.compare.iter().map(|c| {
        format_fields(&[
            ("column", quote(&c.column)),
            ("like", c.like.to_string()),
            (
                "countryCode",
                c.country_code.as_deref().map(quote).unwrap_or_default(),
            ),
        ])
    });
    format_fields(&[
        ("table", quote(&rule.table)),
        ("where", format_map(&rule.columns)),
        (
            "compare",
            format!("[{}]", Vec::from_iter(comparisons).join(", ")),
        ),
        ("follow", format_map(&rule.follow)),
        ("referencedBy", format_map(&rule.referenced_by)),
        (
            "parentKey",
            rule.parent_key.as_deref().map(quote).unwrap_or_default(),
        ),
        ("keyScope", format_list(&rule.key_scope)),
        (
            "keyPattern",
            rule.key_pattern.as_deref().map(quote).unwrap_or_default(),
        ),
        (
            "jsonPath",
            rule.json_path.as_deref().map(quote).unwrap_or_default(),
        ),
        (
            "ignoreOtherReferences",
            if rule.ignore_other_references {
                "true"
            } else {
                ""
            }
            .to_owned(),
        ),
        ("only", format_map(&rule.only)),
        ("clearColumns", format_list(&rule.clear_columns)),
        ("clearWith", format_map(&rule.clear_with)),
    ])
}

/// Formats the fields that are set as one line.
fn format_fields(fields: &[(&str, String)]) -> String {
    let set = fields
        .iter()
        .filter(|(_, value)| !["", "{}", "[]"].contains(&value.as_str()));
    format!(
        "{{{}}}",
        Vec::from_iter(set.map(|(name, value)| format!("{name}: {value}"))).join(", ")
    )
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
