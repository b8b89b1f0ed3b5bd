//! Checks a target's rules against the target. Workers and `discover --check` both call it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use crate::accounts::ambiguity::AccountRules;
use crate::accounts::{check_partial_keys, qualified_ids};
use crate::connector::Connector;
use crate::content_scan::find_sign_up_columns;
use crate::coverage::merge_omissions;

use crate::guards::TargetVersion;
use crate::late_rules::RuleDependencies;
use crate::reach::{BoundRules, Reach};
use crate::rule_graph::TableRule;
use crate::schema::{Schema, TypeClass};
use crate::{data_map, mysql_triggers, neighbors};
use domicile_api::rights_targets::{Resolution, RulesFile, TableErasure};
use domicile_requests::data_map::{MappedTable, TableEffect};
use domicile_requests::model::{Finding, Severity};
use domicile_requests::workflow_file::{System, Target};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Workers store the findings in the ledger every minute, so the omissions beyond this number are counted.
const MAX_UNDECLARED: usize = 5_000;

/// A target, and the parts of its workflow that its findings depend on.
#[derive(Clone, Copy)]
pub struct TargetContext<'a> {
    pub target: &'a Target,
    /// The workflow's `spec.resolve`, at any target.
    pub resolution: Option<&'a Resolution>,
    pub all_targets: &'a [Target],
}

impl TargetContext<'_> {
    /// Returns the rules of the other targets on the same store.
    pub(crate) fn sibling_rules(&self) -> Vec<TableErasure> {
        let is_sibling = |other: &&Target| match (&self.target.system, &other.system) {
            (
                System::PostgreSql { store: Some(a), .. },
                System::PostgreSql { store: Some(b), .. },
            ) => a == b && other.name != self.target.name,
            _ => false,
        };
        self.all_targets
            .iter()
            .filter(is_sibling)
            .flat_map(Target::table_rules)
            .cloned()
            .collect()
    }

    pub(crate) fn bind(&self, schema: &Schema, rules: &RulesFile) -> BoundRules {
        let mut lookup = self.resolution.cloned();
        if let Some(elsewhere) = lookup.as_mut().filter(|r| r.target != self.target.name) {
            // A restored copy of the resolving target has the same table of accounts.
            elsewhere
                .table
                .take_if(|table| rules.erase.iter().all(|rule| rule.table != *table));
        }
        BoundRules::new(schema, &rules.erase, &rules.retain, lookup.as_ref())
    }
}

/// Runs the checks of one target, and keeps its schema between them.
#[derive(Default)]
pub struct TargetChecker {
    cached: Option<CachedSchema>,
    /// The tables that other workflows erase in the same database, for the next check.
    pub neighbor_tables: BTreeSet<String>,
    /// The tables of a SQL target, as of the last check.
    pub tables: Vec<MappedTable>,
    /// An identifier of a SQL target's server that only a login reveals, as of the last check.
    pub server_id: Option<String>,
    pub dependencies: Arc<RuleDependencies>,
    pub accounts: Arc<AccountRules>,
}

struct CachedSchema {
    schema: Schema,
    version: Option<TargetVersion>,
    /// The version misses a rename. A schema is reused for 100 times as long as it took to read.
    expires_at: Instant,
}

impl TargetChecker {
    /// Returns all findings, most severe first. `version` must have been read just before.
    pub async fn check(
        &mut self,
        connector: &dyn Connector,
        context: TargetContext<'_>,
        version: Option<&TargetVersion>,
    ) -> Result<Vec<Finding>, TargetError> {
        let mut findings = connector.check().await?;
        // A lookup without data subjects checks the table, its columns and the privileges.
        if let Some(resolution) = context
            .resolution
            .filter(|r| r.target == context.target.name)
            && let Err(error) = connector.resolve(resolution, &[]).await
            && !is_transient(error.reason)
        {
            let detail = format!("spec.resolve cannot be applied: {}", error.detail);
            findings.push(Finding::new(Severity::Blocking, detail));
        }
        if let Some(rules) = context.target.system.sql_rules() {
            let neighbor_tables = self.neighbor_tables.clone();
            let schema = self.read_schema(connector, version).await?;
            let bound = context.bind(schema, &rules);
            let reach = Reach::new(schema, &bound);
            let dependencies = RuleDependencies::new(&reach);
            let accounts = AccountRules::new(&reach);
            let tables = check_schema(&reach, context, &rules, &mut findings);
            findings.extend(neighbors::check_cascades(&reach, &neighbor_tables));
            let server_id = schema.server_id.clone();
            self.server_id = server_id.or_else(|| Some(version?.system.clone()));
            self.tables = tables;
            self.dependencies = Arc::new(dependencies);
            self.accounts = Arc::new(accounts);
        }
        findings.extend(qualified_ids::check(context.target, context.all_targets));
        findings.sort_by_key(|finding| finding.severity);
        Ok(findings)
    }

    async fn read_schema(
        &mut self,
        connector: &dyn Connector,
        version: Option<&TargetVersion>,
    ) -> Result<&Schema, TargetError> {
        let started_at = Instant::now();
        let cached = match self.cached.take() {
            Some(cached)
                if cached.version.as_ref() == version && started_at < cached.expires_at =>
            {
                cached
            }
            _ => CachedSchema {
                schema: connector.read_schema().await?,
                version: version.cloned(),
                expires_at: started_at + started_at.elapsed() * 100,
            },
        };
        Ok(&self.cached.insert(cached).schema)
    }
}

fn check_schema(
    reach: &Reach<'_>,
    context: TargetContext<'_>,
    rules: &RulesFile,
    findings: &mut Vec<Finding>,
) -> Vec<MappedTable> {
    let schema = reach.schema;
    findings.extend(check_join_types(reach));
    if schema.hides_triggers {
        findings.push(Finding::new(Severity::Advice, "the database user cannot see triggers, which may copy erased rows to other tables: \
             grant it TRIGGER on the database, or run discover --check as a user who has that privilege"));
    }

    if let Err(detail) = find_sign_up_columns(reach, context.target) {
        findings.push(Finding {
            suspected: true,
            ..Finding::new(Severity::Advice, detail)
        });
    }
    merge_omissions(findings, mysql_triggers::check_triggers(reach));
    let entries = rules.data_map.as_deref().unwrap_or_default();
    data_map::apply(reach, entries, findings);
    merge_omissions(findings, check_partial_keys(reach));

    // Targets are erased in any order, so another one cannot cover rows whose link this one removes.
    let siblings = BoundRules::new(schema, &context.sibling_rules(), &[], None);
    let siblings = Reach::new(schema, &siblings);
    let covered = schema
        .tables
        .iter()
        .filter(|table| siblings.is_covered(table.oid));
    let covered = BTreeSet::from_iter(covered.map(|table| reach.name(table)));
    findings.retain(|f| f.blocks_erasure || f.declared.is_some() || !covered.contains(f.name()));

    summarize_excess(findings);
    let mut tables = data_map::summary::summarize(reach, rules);
    tables.retain(|table| table.effect != TableEffect::Unmapped || !covered.contains(&table.name));
    tables
}

/// Reports the joins without a foreign key that PostgreSQL has no operator for. The MySQL connector checks its own.
fn check_join_types(reach: &Reach<'_>) -> Option<Finding> {
    let (schema, graph) = (reach.schema, &reach.graph);
    let check = |&TableRule { rule, table: oid }: &TableRule<'_>| {
        let (column, parent) = rule
            .follow
            .iter()
            .find(|(column, _)| !graph.is_foreign_key_column(oid, column))?;
        let table = schema.find_table(&rule.table).filter(|t| t.oid == oid)?;
        let parent = schema.find_table(parent)?;
        let pairs = std::iter::once(column)
            .zip(graph.parent_key(rule, parent.oid)?)
            .chain(rule.key_scope.iter().zip(&rule.key_scope));
        let (column, key) = pairs
            .filter_map(|(column, key)| table.column(column).zip(parent.column(key)))
            .find(|(column, key)| ![key.class(), TypeClass::Other].contains(&column.class()))?;
        let detail = format!(
            "{}.{} is of type {}, and cannot refer to {}.{} of type {}: \
             correct parentKey or keyScope, or use keyPattern, jsonPath or `where`",
            table.name, column.name, column.type_name, parent.name, key.name, key.type_name
        );
        Some(Finding::new(Severity::Blocking, detail))
    };
    graph
        .rules
        .iter()
        .filter(|listed| !schema.is_mysql && !listed.rule.has_embedded_key())
        .find_map(check)
}

fn summarize_excess(findings: &mut Vec<Finding>) {
    let (mut count, mut summary) = (0, Finding::new(Severity::Omission, ""));
    findings.retain(|finding| {
        let is_undeclared = finding.severity == Severity::Omission && finding.declared.is_none();
        count += usize::from(is_undeclared);
        if count > MAX_UNDECLARED {
            summary.absorb(finding);
        }
        !is_undeclared || count <= MAX_UNDECLARED
    });
    if count > MAX_UNDECLARED {
        summary.detail = format!(
            "{} more omissions are not listed: complete the data map with `kubectl domicile discover --update`",
            count - MAX_UNDECLARED
        );
        findings.push(summary);
    }
}

/// Returns whether a failure may resolve without intervention.
#[must_use]
pub fn is_transient(reason: FailureReason) -> bool {
    match reason {
        FailureReason::Unreachable
        | FailureReason::Timeout
        | FailureReason::Locked
        | FailureReason::StillThere
        | FailureReason::InProgress
        | FailureReason::Protocol => true,
        FailureReason::Credentials
        | FailureReason::Missing
        | FailureReason::Identifier
        | FailureReason::LegalHold
        | FailureReason::Refused => false,
    }
}
