//! Collects the findings of the PostgreSQL coverage scan (a periodic check of a database for
//! personal data that the configured erasure rules miss), and indexes the rules by the tables that
//! they cover.
//!
//! An omission is a finding that a table or other database object may hold personal data that no
//! rule covers. Each object is reported as an omission only once, and the number of findings of
//! each kind is capped.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::snapshot::ListedTable;
use crate::tenants::TenantSchemas;
use domicile_api::rights_targets::TableErasure;
use domicile_requests::model::{Finding, Severity};

/// The maximum number of findings of one kind in a report; the rest are only counted. Workers store
/// the findings in the ledger (the database of privacy requests) every minute.
const MAX_FINDINGS_PER_KIND: usize = 2_000;
/// The maximum number of names that one message lists.
const MAX_NAMES_PER_MESSAGE: usize = 5;

/// The tables that the rules cover, including partitions and inheritance children, with their
/// rules.
pub struct CoveredTables<'a> {
    by_table: HashMap<u32, Vec<&'a TableErasure>>,
    names: HashSet<&'a str>,
    /// Partitions that are covered only through their parent's rule.
    partitions: HashSet<u32>,
}

impl<'a> CoveredTables<'a> {
    #[must_use]
    pub fn new(listed: &'a [ListedTable], rules: &'a [TableErasure]) -> Self {
        let mut by_table: HashMap<u32, Vec<&TableErasure>> = HashMap::new();
        for table in listed {
            by_table
                .entry(table.oid)
                .or_default()
                .extend(rules.get(table.rule));
        }
        let names = listed.iter().map(|l| l.name.as_str()).collect();
        let roots: HashSet<u32> = listed.iter().filter(|l| l.root).map(|l| l.oid).collect();
        let partitions = listed.iter().filter(|l| l.partition).map(|l| l.oid);
        Self {
            by_table,
            names,
            partitions: partitions.filter(|oid| !roots.contains(oid)).collect(),
        }
    }

    /// Returns whether a table is a partition of a listed table. It has the parent's columns and
    /// triggers, so the parent's findings apply to it.
    #[must_use]
    pub fn is_partition(&self, table: u32) -> bool {
        self.partitions.contains(&table)
    }

    /// Returns whether a rule covers the table.
    #[must_use]
    pub fn contains(&self, table: u32) -> bool {
        self.by_table.contains_key(&table)
    }

    /// Returns whether a rule covers a table with this name.
    #[must_use]
    pub fn contains_name(&self, table: &str) -> bool {
        self.names.contains(table)
    }

    /// Returns whether a rule deletes rows from the table.
    #[must_use]
    pub fn deletes_from(&self, table: u32) -> bool {
        let mut rules = self.by_table.get(&table).into_iter().flatten();
        rules.any(|r| r.clear_columns.is_empty())
    }

    /// Returns the rules that cover the table.
    pub fn rules(&self, table: u32) -> impl Iterator<Item = &'a TableErasure> {
        self.by_table.get(&table).into_iter().flatten().copied()
    }

    /// Returns the rules that clear columns of the table.
    pub fn clearing_rules(&self, table: u32) -> impl Iterator<Item = &'a TableErasure> {
        self.rules(table).filter(|r| !r.clear_columns.is_empty())
    }
}

/// Collects and deduplicates findings.
#[derive(Default)]
pub struct ReportBuilder {
    /// The findings by severity and kind.
    findings: BTreeMap<(Severity, &'static str), Vec<Finding>>,
    /// The objects that have already been reported as omissions.
    reported_objects: HashSet<String>,
    /// The findings that were dropped because their object had been reported. What they block still counts.
    duplicates: HashMap<String, Vec<Finding>>,
    tenants: TenantSchemas,
}

impl ReportBuilder {
    /// Creates a builder that reports an omission once for all of these tenants, so that accepting
    /// it also covers tenants that are created later.
    #[must_use]
    pub fn for_tenants(tenants: TenantSchemas) -> Self {
        Self {
            tenants,
            ..Self::default()
        }
    }

    /// Adds a finding that is not about a named object.
    pub fn add_message(&mut self, severity: Severity, kind: &'static str, detail: String) {
        self.add(kind, Finding::new(severity, detail));
    }

    /// Adds a finding, unless it is a duplicate. Findings about a named object are compared by that
    /// name, and all others by their whole content.
    pub fn add(&mut self, kind: &'static str, mut finding: Finding) {
        let object = finding.about.as_deref();
        if let Some(name) = object.and_then(|object| self.tenants.generalize(object)) {
            finding.detail = format!(
                "{}. This omission is reported once for all tenants. To accept it, list {name} in acceptedOmissions",
                finding.detail
            );
            finding.about = Some(name);
        }
        let group = self.findings.entry((finding.severity, kind)).or_default();
        let is_new = match &finding.about {
            Some(object) => self.reported_objects.insert(object.clone()),
            None => !group.contains(&finding),
        };
        if is_new {
            group.push(finding);
        } else if let Some(object) = finding.about.clone() {
            self.duplicates.entry(object).or_default().push(finding);
        }
    }

    /// Adds an omission, unless one about `object` exists. `object` is a stable name that does not
    /// depend on the message. For a table, it is the name as written in a workflow.
    ///
    /// `spec.acceptedOmissions` can refer to `object` and `kind`, so their values must not change.
    /// `kind` names the summary that stands for the omissions beyond the limit.
    pub fn add_omission(&mut self, kind: &'static str, object: &str, detail: String) {
        let finding = Finding::new(Severity::Omission, detail).with_object(object);
        self.add(kind, finding);
    }

    /// Builds the report, summarizing the findings of each kind that exceed the limit.
    #[must_use]
    pub fn build(self, unlisted_views: Vec<String>) -> ScanReport {
        let mut findings = Vec::new();
        let mut blocking_messages = BTreeMap::new();
        for ((severity, kind), mut group) in self.findings {
            for finding in &mut group {
                let duplicates = finding.about.as_ref().and_then(|o| self.duplicates.get(o));
                for duplicate in duplicates.into_iter().flatten() {
                    finding.absorb(duplicate);
                }
            }
            if severity == Severity::Blocking {
                let details = group.iter().map(|finding| finding.detail.clone());
                blocking_messages.insert(kind, details.collect());
            }
            let skipped = group.split_off(group.len().min(MAX_FINDINGS_PER_KIND));
            findings.extend(group);
            if !skipped.is_empty() {
                let more = skipped.len();
                let detail = format!("{more} more findings are not listed (category: {kind})");
                let mut summary = Finding::new(severity, detail);
                for finding in &skipped {
                    summary.absorb(finding);
                }
                findings.push(match severity {
                    Severity::Omission => summary.with_object(format!("more {kind}")),
                    Severity::Blocking | Severity::Advice => summary,
                });
            }
        }
        ScanReport {
            findings,
            blocking_messages,
            unlisted_views,
        }
    }
}

/// The result of a coverage scan.
pub struct ScanReport {
    /// All findings, most severe first.
    pub findings: Vec<Finding>,
    /// The messages of the findings that make erasures fail, by kind.
    pub blocking_messages: BTreeMap<&'static str, Vec<String>>,
    /// Materialized views that no rule lists.
    pub unlisted_views: Vec<String>,
}

/// Formats a list of names for a message, abbreviating a long list.
#[must_use]
pub fn format_names(names: &[&str]) -> String {
    let listed = names
        .iter()
        .take(MAX_NAMES_PER_MESSAGE)
        .copied()
        .collect::<Vec<_>>();
    match names.len().saturating_sub(MAX_NAMES_PER_MESSAGE) {
        0 => listed.join(", "),
        more => format!("{} and {more} more", listed.join(", ")),
    }
}
