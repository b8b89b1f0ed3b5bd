//! Collects the findings of a coverage scan, and indexes the rules by the tables that they cover.
//!
//! Each object is reported as an omission only once, and the number of findings of each kind is
//! capped.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::seen::Listed;
use crate::legacy_text;
use crate::tenants::TenantSchemas;
use domicile_api::rights_targets::TableErasure;
use domicile_ledger::model::{Finding, Severity};

/// The maximum number of listed findings of one kind; the rest are only counted. Workers store the
/// findings in the ledger every minute.
const MAX_FINDINGS_PER_KIND: usize = 2_000;
/// The maximum number of names that one message lists.
const NAMES: usize = 5;

/// The tables that the rules cover, including partitions and inheritance children, with their
/// rules.
pub struct Reach<'a> {
    by_table: HashMap<u32, Vec<&'a TableErasure>>,
    names: HashSet<&'a str>,
    /// Partitions that are covered only through their parent's rule.
    parts: HashSet<u32>,
}

impl<'a> Reach<'a> {
    #[must_use]
    pub fn new(listed: &'a [Listed], rules: &'a [TableErasure]) -> Self {
        let mut by_table: HashMap<u32, Vec<&TableErasure>> = HashMap::new();
        for table in listed {
            by_table
                .entry(table.oid)
                .or_default()
                .extend(rules.get(table.rule));
        }
        let names = listed.iter().map(|l| l.name.as_str()).collect();
        let named: HashSet<u32> = listed.iter().filter(|l| l.root).map(|l| l.oid).collect();
        let parts = listed.iter().filter(|l| l.partition).map(|l| l.oid);
        Self {
            by_table,
            names,
            parts: parts.filter(|oid| !named.contains(oid)).collect(),
        }
    }

    /// Returns whether a table is a partition of a listed table. It has the parent's columns and
    /// triggers, so the parent's findings apply to it.
    #[must_use]
    pub fn is_part(&self, table: u32) -> bool {
        self.parts.contains(&table)
    }

    /// Returns whether a rule covers the table.
    #[must_use]
    pub fn has(&self, table: u32) -> bool {
        self.by_table.contains_key(&table)
    }

    /// Returns whether a rule covers a table with this name.
    #[must_use]
    pub fn has_name(&self, table: &str) -> bool {
        self.names.contains(table)
    }

    /// Returns whether a rule deletes rows from the table.
    #[must_use]
    pub fn deletes(&self, table: u32) -> bool {
        let mut rules = self.by_table.get(&table).into_iter().flatten();
        rules.any(|r| r.clear_columns.is_empty())
    }

    /// Returns the rules that cover the table.
    pub fn rules(&self, table: u32) -> impl Iterator<Item = &'a TableErasure> {
        self.by_table.get(&table).into_iter().flatten().copied()
    }

    /// Returns the rules that clear columns of the table.
    pub fn clearing(&self, table: u32) -> impl Iterator<Item = &'a TableErasure> {
        self.rules(table).filter(|r| !r.clear_columns.is_empty())
    }
}

/// Collects and deduplicates findings.
#[derive(Default)]
pub struct Said {
    /// The findings by severity and kind.
    all: BTreeMap<(Severity, &'static str), Vec<Finding>>,
    /// The objects that have already been reported as omissions.
    left_out: HashSet<String>,
    /// The objects for which any finding blocks erasures, including a finding that was dropped as a duplicate.
    blocking: HashSet<String>,
    tenants: TenantSchemas,
}

impl Said {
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
    pub fn say(&mut self, weight: Severity, kind: &'static str, detail: String) {
        self.add(kind, Finding::new(weight, detail));
    }

    /// Adds a finding, unless an equal one exists or, for an omission, one about the same object.
    pub fn add(&mut self, kind: &'static str, mut finding: Finding) {
        let object = finding.about.as_deref();
        if let Some(name) = object.and_then(|object| self.tenants.generalize(object)) {
            finding.detail = format!(
                "{}. This omission is reported once for all tenants. To accept it, list {name} in acceptedOmissions",
                finding.detail
            );
            finding.about = Some(name);
        }
        if finding.blocks_erasure {
            self.blocking.extend(finding.about.clone());
        }
        let of_kind = self.all.entry((finding.severity, kind)).or_default();
        let is_new = match &finding.about {
            Some(object) => self.left_out.insert(object.clone()),
            None => !of_kind.contains(&finding),
        };
        if is_new {
            of_kind.push(finding);
        }
    }

    /// Adds an omission, unless one about `object` exists. `object` is a stable name that does not
    /// depend on the message. For a table, it is the name as written in a workflow.
    ///
    /// `object`, `legacy` (see [`legacy_text`]) and `kind`, which names the summary of too many
    /// omissions, are frozen: `spec.acceptedOmissions` can refer to each of them.
    pub fn leave_out(&mut self, kind: &'static str, object: &str, detail: String, legacy: String) {
        let finding = Finding::new(Severity::Omission, detail).with_object(object);
        self.add(kind, finding.with_legacy_detail(legacy));
    }

    /// Builds the report, summarizing the findings of each kind that exceed the limit.
    #[must_use]
    pub fn into_findings(self, views: Vec<String>) -> SurveyFindings {
        let mut findings = Vec::new();
        let mut fails = BTreeMap::new();
        for ((weight, kind), mut of_kind) in self.all {
            for finding in &mut of_kind {
                finding.blocks_erasure = finding
                    .about
                    .as_ref()
                    .is_some_and(|object| self.blocking.contains(object));
            }
            if weight == Severity::Blocking {
                let details = of_kind.iter().map(|finding| finding.detail.clone());
                fails.insert(kind, details.collect());
            }
            if weight == Severity::Omission {
                // Earlier releases listed fewer omissions, and users accepted the rest under the name of their summary.
                for finding in of_kind.iter_mut().skip(legacy_text::MAX_LISTED_PER_KIND) {
                    finding.legacy_detail = Some(format!("more {kind}"));
                }
            }
            let total = of_kind.len();
            let more = total.saturating_sub(MAX_FINDINGS_PER_KIND);
            let skipped = || of_kind.iter().skip(MAX_FINDINGS_PER_KIND);
            let blocks_erasure = skipped().any(|finding| finding.blocks_erasure);
            let deferrable = skipped().all(|finding| finding.deferrable);
            findings.extend(of_kind.into_iter().take(MAX_FINDINGS_PER_KIND));
            if more > 0 {
                let detail = format!("{more} more findings are not listed (category: {kind})");
                let rest = Finding::new(weight, detail);
                findings.push(match weight {
                    Severity::Omission => Finding {
                        blocks_erasure,
                        deferrable,
                        ..rest
                            .with_object(format!("more {kind}"))
                            .with_legacy_detail(legacy_text::overflow(kind, total))
                    },
                    Severity::Blocking | Severity::Advice => rest,
                });
            }
        }
        SurveyFindings {
            findings,
            fails,
            views,
        }
    }
}

/// The result of a coverage scan.
pub struct SurveyFindings {
    /// All findings, most severe first.
    pub findings: Vec<Finding>,
    /// The messages of the findings that make erasures fail, by kind.
    pub fails: BTreeMap<&'static str, Vec<String>>,
    /// Materialized views that no rule lists.
    pub views: Vec<String>,
}

/// Formats a list of names for a message, abbreviating a long list.
#[must_use]
pub fn listing(names: &[&str]) -> String {
    let named = names.iter().take(NAMES).copied().collect::<Vec<_>>();
    match names.len().saturating_sub(NAMES) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
