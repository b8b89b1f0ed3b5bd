//! Verifies erasure against the data. One pass over a SQL database finds the identifiers of data subjects who
//! were erased, and those of current data subjects in places that their erasure would not reach.
//!
//! The rules only excuse a match. They never decide what is read, and the scan changes nothing.
//!
//! - `reader`, `ranges`: read tables in short transactions
//! - `plan`, `owners`: the columns to read, and whose erasure reaches a row
//! - `tokens`, `matcher`, `hash_index`: find and compare identifiers

mod hash_index;
mod matcher;
mod owners;
mod plan;
mod ranges;
pub mod reader;
pub(crate) mod tokens;

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};

pub use self::hash_index::HashIndex;
pub use self::matcher::{KeyedHash, KeyedHasher, hash_prefix};
use self::matcher::{Matcher, RangeMatches};
pub(crate) use self::plan::find_sign_up_columns;
use self::plan::{Planner, TablePlan, classify_identifiers};
use self::ranges::TableRanges;
use self::reader::ContentReader;
use crate::bisection::ConnectorError;
use crate::connector::Connector;
use crate::data_map::declarations::Declarations;
use crate::reach::Reach;
use crate::schema::{Column, Table, TableKind};
use crate::target_check::TargetContext;
use domicile_api::names::rights::scanner;
use domicile_api::rights_targets::SubjectData;
use domicile_requests::content_scan::{
    Erasure, FindingKind, LocatedFinding, ScanCheckpoint, ScanFinding,
};
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_requests::model::Identifiers;
use domicile_requests::workflow_file::{Target, Workflow};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The identifiers of current data subjects that fit into 32 MB.
const MAX_CURRENT_IDENTIFIERS: usize = 4_000_000;
const MAX_FINDINGS: usize = 1_000;
const MAX_ROW_KEYS: usize = 100;
const MAX_REQUESTS: usize = 10;
const MAX_LIMITATIONS: usize = 10;
/// How long data that is erased separately may outlast a request: the longest legal deadline.
const SEPARATE_ERASURE_GRACE: SignedDuration = SignedDuration::from_hours(90 * 24);

/// The scan's calls to the ledger.
pub trait ScanLedger: Sync {
    /// Returns the erasures of those hashes whose data subjects were erased at this target.
    fn confirm(
        &self,
        hashes: BTreeSet<KeyedHash>,
    ) -> BoxFuture<'_, Result<BTreeMap<KeyedHash, Erasure>, TargetError>>;

    /// Returns the identifiers of the deletion requests that are still open.
    fn list_erasing(&self) -> BoxFuture<'_, Result<HashIndex, TargetError>>;

    /// Called after each range.
    fn record_checkpoint(&self, checkpoint: &ScanCheckpoint);
}

pub struct ScanInput<'a> {
    pub workflow: &'a Workflow,
    pub target: &'a Target,
    pub ledger: &'a dyn ScanLedger,
    pub keyed_hash: KeyedHasher<'a>,
    /// The [prefixes](hash_prefix) of the erased identifiers' hashes.
    pub erased: HashIndex,
    pub held: &'a [Identifiers],
    /// A later erasure may have run after its rows were read.
    pub started_at: Timestamp,
}

/// Continues the scan at `checkpoint`, and returns its result.
pub async fn scan(
    connector: &dyn Connector,
    input: ScanInput<'_>,
    checkpoint: ScanCheckpoint,
) -> Result<ScanCheckpoint, TargetError> {
    let ScanInput {
        workflow,
        target,
        ledger,
        started_at,
        ..
    } = input;
    let context = TargetContext {
        target,
        resolution: workflow.resolve.as_ref(),
        all_targets: &workflow.targets,
    };
    let (schema, scheme) = (
        connector.read_schema().await?,
        IdentifierScheme::new(workflow),
    );
    let mut rules = target.system.sql_rules().unwrap_or_default();
    rules.erase.extend(context.sibling_rules());
    let bound = context.bind(&schema, &rules);
    let reach = Reach::new(&schema, &bound);
    let names = classify_identifiers(&reach, &scheme, &workflow.identifiers);

    let mut matcher = Matcher::new(&scheme, &names, input.keyed_hash, input.erased);
    for (name, value) in input.held.iter().flat_map(Identifiers::iter) {
        matcher
            .held
            .extend(scheme.search_forms(name, value).map(|form| (name, form)));
    }
    matcher.placeholders.extend(
        rules
            .erase
            .iter()
            .flat_map(|rule| rule.clear_with.values())
            .map(String::as_str),
    );
    let mut scan = Scan {
        planner: Planner {
            reach: &reach,
            declarations: Declarations::new(&schema, target.system.data_map().unwrap_or_default()),
            accepted: workflow
                .accepted_omissions
                .iter()
                .filter(|a| a.target == target.name)
                .collect(),
            scheme: &scheme,
            names: &names,
        },
        reader: connector.open_reader(&scanner(&workflow.name)).await?,
        matcher,
        ledger,
        started_at,
        signed_up_again: BTreeSet::new(),
        state: checkpoint,
    };
    scan.state.progress.started_at = Some(started_at);
    if names.is_empty() {
        scan.limit("no text was searched, because no identifier is an email address, phone number or UUID that selects a data subject by itself".into());
    }
    if let Some(grant) = &schema.missing_grant {
        scan.limit(format!("the database user may not see all tables: {grant}"));
    }
    let sign_ups = find_sign_up_columns(&reach, target)
        .map_err(|detail| TargetError::new(FailureReason::Missing, detail))?;
    scan.read_all_accounts(&sign_ups).await?;
    // In this order, an account that is erased meanwhile is in at least one of the two.
    scan.matcher.set_erasing(ledger.list_erasing().await?);
    scan.read_tables().await?;
    Ok(scan.state)
}

struct Scan<'a> {
    planner: Planner<'a>,
    matcher: Matcher<'a>,
    reader: Box<dyn ContentReader>,
    ledger: &'a dyn ScanLedger,
    started_at: Timestamp,
    signed_up_again: BTreeSet<KeyedHash>,
    state: ScanCheckpoint,
}

#[derive(Default)]
struct AccountRange {
    /// Local hashes, with the tag of their account.
    identifiers: Vec<(u64, u64)>,
    /// Erased identifiers, with the time of their account's sign-up in seconds.
    sign_ups: Vec<(KeyedHash, f64)>,
    /// Like `identifiers`, for the accounts that have an erased one.
    returning: Vec<(KeyedHash, (u64, u64))>,
}

/// Returns an error that ends the scan, instead of skipping one table.
fn fatal(failure: TargetError) -> ConnectorError {
    ConnectorError {
        connection_broken: true,
        ..ConnectorError::for_batch(failure)
    }
}

impl<'a> Scan<'a> {
    fn limit(&mut self, reason: String) {
        let limitations = &mut self.state.progress.limitations;
        let reason = if limitations.len() < MAX_LIMITATIONS {
            reason
        } else {
            "and more".to_owned()
        };
        if !limitations.contains(&reason) {
            limitations.push(reason);
        }
    }

    /// Indexes the current data subjects, and finds those who have signed up again.
    async fn read_all_accounts(
        &mut self,
        times: &BTreeMap<u32, &Column>,
    ) -> Result<(), TargetError> {
        let reach = self.planner.reach;
        let subjects = reach.subject_table().map(|table| reach.name(table));
        if subjects.is_none() {
            self.limit(
                "the rules were not verified, because none selects from a table of data subjects"
                    .into(),
            );
        }
        for table in &reach.schema.tables {
            let (holds_subjects, time) = (
                subjects == Some(reach.name(table)),
                times.get(&table.oid).copied(),
            );
            if holds_subjects || time.is_some() {
                self.read_accounts(table, holds_subjects, time)
                    .await
                    .map_err(|error| error.failure)?;
            }
        }
        if self.matcher.current.len() >= MAX_CURRENT_IDENTIFIERS {
            self.limit(format!("the rules were verified with a sample of {MAX_CURRENT_IDENTIFIERS} current identifiers"));
        }
        Ok(())
    }

    async fn read_accounts(
        &mut self,
        table: &'a Table,
        holds_subjects: bool,
        signed_up_at: Option<&Column>,
    ) -> Result<(), ConnectorError> {
        let columns = self.planner.identifier_columns(table);
        let rule = self
            .planner
            .reach
            .graph
            .own_rules_of(table.oid)
            .find(|(_, rule)| !rule.columns.is_empty());
        let key = BTreeMap::from_iter(
            rule.into_iter()
                .flat_map(|(_, rule)| &rule.columns)
                .map(|(column, name)| (name, column)),
        );
        if holds_subjects {
            self.matcher.account_key = key.keys().copied().collect();
        }
        let select = |name: &str| format!("t0.{}", self.reader.quote_name(name));
        let mut expressions = vec![signed_up_at.map_or("NULL".to_owned(), |column| {
            self.reader.epoch_sql(&select(&column.name))
        })];
        expressions.extend(key.values().map(|column| select(column)));
        expressions.extend(columns.iter().map(|plan| self.reader.text_sql(plan.column)));

        let (mut ranges, mut next) = (TableRanges::new(table), Some(Vec::new()));
        while let Some(cursor) = next {
            let visit = |row: &[&str], range: &mut AccountRange| {
                let Some(([time, key @ ..], values)) = row.split_at_checked(1 + key.len()) else {
                    return;
                };
                let tag = self.matcher.account_tag(key);
                for (column, value) in columns.iter().zip(values) {
                    self.matcher.match_value(column, value);
                    let found = &self.matcher.found;
                    let sign_ups = found
                        .erased
                        .iter()
                        .filter_map(|hash| Some((*hash, time.parse().ok()?)));
                    range.sign_ups.extend(sign_ups);
                    for token in found.tokens.iter().filter(|_| holds_subjects) {
                        match found.erased.first() {
                            Some(hash) => range.returning.push((*hash, (*token, tag))),
                            None => range.identifiers.push((*token, tag)),
                        }
                    }
                }
            };
            let range;
            (range, next) = ranges
                .read(&mut *self.reader, &expressions, &cursor, visit)
                .await?;

            let erasures = self
                .ledger
                .confirm(range.sign_ups.iter().map(|(hash, _)| *hash).collect())
                .await
                .map_err(fatal)?;
            let later = range.sign_ups.iter().filter(|(hash, at)| {
                erasures
                    .get(hash)
                    .is_some_and(|e| *at > e.at.as_duration().as_secs_f64())
            });
            self.signed_up_again.extend(later.map(|(hash, _)| *hash));
            // An anonymized or imported account is not a current data subject.
            let returned = range
                .returning
                .iter()
                .filter(|(hash, _)| self.signed_up_again.contains(hash))
                .map(|(_, identifier)| identifier);
            let room = MAX_CURRENT_IDENTIFIERS.saturating_sub(self.matcher.current.len());
            for (token, tag) in range.identifiers.iter().chain(returned).take(room) {
                self.matcher.current.insert(*token, *tag);
            }
        }
        Ok(())
    }

    async fn read_tables(&mut self) -> Result<(), TargetError> {
        let reach = self.planner.reach;
        // The rows of a foreign table are on another server, which may be in any region.
        let (foreign, tables): (Vec<_>, Vec<_>) = reach
            .schema
            .tables
            .iter()
            .partition(|table| table.kind == TableKind::Foreign);
        for table in foreign {
            if !self.planner.is_declared(table) {
                self.mark_unread(table, format!("the foreign table {} was not read: scan its server as a target, and declare the table in dataMap", table.name));
            }
        }
        self.state.progress.tables = tables.len();
        for (index, table) in tables.iter().copied().enumerate() {
            let position = (table.schema.clone(), table.bare_name.clone());
            if position > self.state.table {
                (self.state.table, self.state.cursor) = (position, Vec::new());
            } else if position < self.state.table {
                continue;
            }
            self.state.progress.tables_done = index;
            match self.read_table(table).await {
                Ok(()) => {}
                Err(error) if error.connection_broken => return Err(error.failure),
                Err(error) => self.mark_unread(table, error.failure.detail),
            }
        }
        self.state.progress.tables_done = tables
            .iter()
            .filter(|table| !self.state.unread.contains(&table.name))
            .count();
        Ok(())
    }

    fn mark_unread(&mut self, table: &Table, reason: String) {
        if !self.state.unread.contains(&table.name) {
            self.state
                .unread
                .extend([table.name.clone(), self.planner.reach.name(table)]);
        }
        self.limit(reason);
    }

    async fn read_table(&mut self, table: &'a Table) -> Result<(), ConnectorError> {
        let plan = self.planner.plan_table(table, &*self.reader);
        let (mut ranges, mut expressions) = (
            TableRanges::new(table),
            plan.expressions.split_at(plan.without_owners).0,
        );
        while !plan.columns.is_empty() {
            self.ledger.record_checkpoint(&self.state);
            let visit = |row: &[&str], matches: &mut RangeMatches| {
                self.matcher.match_row(&plan, row, matches);
            };
            let (matches, next) = ranges
                .read(&mut *self.reader, expressions, &self.state.cursor, visit)
                .await?;
            if matches.needs_owners {
                expressions = &plan.expressions;
                continue;
            }
            self.record_matches(table, &plan, matches)
                .await
                .map_err(fatal)?;
            let Some(next) = next else { break };
            if next.is_empty() {
                self.state
                    .findings
                    .retain(|located| located.finding.table != table.name);
            }
            self.state.cursor = next;
        }
        Ok(())
    }

    async fn record_matches(
        &mut self,
        table: &Table,
        plan: &TablePlan<'_>,
        matches: RangeMatches,
    ) -> Result<(), TargetError> {
        self.state.progress.rows += matches.rows;
        self.state.progress.bytes += matches.bytes;
        if matches.is_truncated {
            self.limit(format!(
                "{} has very large values or too many matches, so it was searched in part",
                table.name
            ));
        }
        let hashes = matches.suspects.iter().flat_map(|suspect| &suspect.hashes);
        let erasures = self
            .ledger
            .confirm(
                hashes
                    .filter(|hash| !self.signed_up_again.contains(*hash))
                    .copied()
                    .collect(),
            )
            .await?;
        for (index, column) in plan.columns.iter().enumerate() {
            if let Some(rows) = matches.uncovered.get(&index)
                && let Some(located) =
                    self.find_or_add(FindingKind::UncoveredIdentifiers, table, column.column)
            {
                located.finding.rows += rows;
            }
            let grace = if column.declared == SubjectData::ErasedSeparately {
                SEPARATE_ERASURE_GRACE
            } else {
                SignedDuration::ZERO
            };
            for suspect in matches
                .suspects
                .iter()
                .filter(|suspect| suspect.column == index)
            {
                let confirmed = suspect.hashes.iter().filter_map(|hash| erasures.get(hash));
                let requests = BTreeSet::from_iter(
                    confirmed
                        .filter(|erasure| self.started_at.duration_since(erasure.at) >= grace)
                        .map(|erasure| erasure.request),
                );
                if requests.is_empty() {
                    continue;
                }
                let keyed_hash = self.matcher.keyed_hash;
                let Some(LocatedFinding { finding, row_keys }) =
                    self.find_or_add(FindingKind::ErasedSubjects, table, column.column)
                else {
                    break;
                };
                finding.rows += 1;
                for request in requests {
                    let hash = hash_prefix(&keyed_hash(&request.to_string(), &suspect.row_key));
                    finding.fingerprint = finding.fingerprint.wrapping_add_unsigned(hash);
                    if finding.requests.len() < MAX_REQUESTS && !finding.requests.contains(&request)
                    {
                        finding.requests.push(request);
                    }
                }
                if row_keys.len() < MAX_ROW_KEYS && !suspect.row_key.is_empty() {
                    row_keys.push(suspect.row_key.clone());
                }
            }
        }
        Ok(())
    }

    /// Returns `None` if there is no room for another finding.
    fn find_or_add(
        &mut self,
        kind: FindingKind,
        table: &Table,
        column: &Column,
    ) -> Option<&mut LocatedFinding> {
        // An omission is resolved once for all tenants, but rows are erased in each.
        let name = match kind {
            FindingKind::UncoveredIdentifiers => self.planner.reach.name(table),
            FindingKind::ErasedSubjects => table.name.clone(),
        };
        let is_same = |LocatedFinding { finding, .. }: &LocatedFinding| {
            (finding.kind, &finding.table, &finding.column) == (kind, &name, &column.name)
        };
        if let Some(index) = self.state.findings.iter().rposition(is_same) {
            return self.state.findings.get_mut(index);
        }
        if self.state.findings.len() == MAX_FINDINGS {
            self.mark_unread(
                table,
                format!("only the first {MAX_FINDINGS} findings are listed"),
            );
            return None;
        }
        let finding = ScanFinding {
            kind,
            table: name,
            column: column.name.clone(),
            rows: 0,
            requests: Vec::new(),
            fingerprint: 0,
            dismissed_by: None,
        };
        self.state.findings.push(LocatedFinding {
            finding,
            row_keys: Vec::new(),
        });
        self.state.findings.last_mut()
    }
}
