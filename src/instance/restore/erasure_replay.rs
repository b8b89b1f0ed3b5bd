//! Re-applies the erasures of personal data made since a backup, before the restored store accepts
//! connections. A store is a replicated PostgreSQL cluster.
//!
//! Each entry of the erasure journal holds the identifiers of the data subjects, and the rules that
//! select their rows in each table.
//!
//! This module reads the erasures from the journal, and passes them to the PostgreSQL connector
//! (the driver that executes ordinary erasure requests). It then verifies that no rows of the data
//! subjects remain. The application's triggers run too, so the connector uses the role that
//! `replay_role` prepares.
//!
//! The restore fails if part of the journal or a key is missing. If the backup lacks a rule's
//! table, the user must declare that table absent or renamed, or the restore fails too. Identifiers
//! are never logged or reported.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use tokio_postgres::Client;
use tracing::{info, warn};

use super::address_changes::AddressChanges;
use super::journal_entries::decrypt_entries;
use super::journals::PendingEntries;
use super::opt_out_replay::{replay_opt_outs, without_lifted};
use super::recorded_keys::RecordedKeys;
use super::recovery::RecoveredPostgres;
use super::replay_role;
use super::schema::{
    RenameCandidate, RestoredTables, apply_renames, find_rename_candidates, missing_references,
    missing_required_column, prune_rules, quote_name, read_tables, rule_columns, split_name,
};
use super::tenants::{expand_request, group_by_schema};
use crate::journal_schema::{self, SchemaState, StoredEntry};
use crate::postgres::logins::{CleanupConnection, create_replay_role, drop_replay_role};
use crate::postgres::session::{execute, redact_error};
use domicile_api::names::POSTGRES_PORT;
use domicile_api::privacy_data_store::TableAccess;
use domicile_api::rights_targets::TableErasure;
use domicile_api::schema_pattern::is_system_schema;
use domicile_backup::erasure_journal::ErasureJournalEntry;
use domicile_backup::restore_request::RestoreRequest;
use domicile_erasure::row_keys::is_key_name;
use domicile_erasure::tenants::expand_rules;
use domicile_erasure::{
    Connector, ConnectorLimits, PostgreSqlConnector, Presence, SocketAddress, Subject,
};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::Identifiers;
use domicile_shared::encryption::Keyring;
use domicile_shared::postgres::local::REPLAY_ROLE;
use domicile_shared::target_error::TargetError;

/// How many missing tables an error names. Each tenant (a schema that matches a rule's pattern) may
/// lack the same one.
const MAX_NAMED_TABLES: usize = 20;

/// The inputs for replaying erasures on a restored server.
pub struct ErasureReplay<'a> {
    pub server: &'a RecoveredPostgres,
    /// The database to replay in.
    pub database: &'a str,
    /// The keys that decrypt the journal.
    pub keys: &'a Keyring,
    /// The restore request, with the user's declarations of renamed, absent and unrelated tables.
    pub request: &'a RestoreRequest,
    /// Whether this is a restore test. Its data is discarded, its recovery target is random, and
    /// the user has not declared which tables existed then.
    pub is_restore_test: bool,
}

/// The result of an erasure replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplaySummary {
    /// Number of data subjects erased since the backup.
    pub listed: usize,
    /// Number of those who had rows in the restored database.
    pub erased: usize,
    /// The tables whose rules were not replayed, since they contradict the database's keys.
    pub skipped_rules: BTreeSet<String>,
    /// Number of entries that the user has chosen to skip.
    pub skipped_entries: usize,
    /// See [`RecordedKeys::unkeyed_tables`].
    pub unkeyed_tables: BTreeSet<String>,
}

/// Data subjects, grouped by the rules with which they were erased. The key is the rules' JSON.
type SubjectsByRules = BTreeMap<String, (Vec<TableErasure>, BTreeSet<Identifiers>)>;

impl ErasureReplay<'_> {
    /// Re-applies the `pending` entries of each database. Leaves the replay role in the application's,
    /// for the user's checks.
    ///
    /// After an error, the store must not accept connections.
    pub async fn run(
        &self,
        mut pending: BTreeMap<String, PendingEntries>,
    ) -> anyhow::Result<ReplaySummary> {
        let own = pending.remove(self.database).unwrap_or_default();
        // The accounts are usually in the application's database, so it comes first.
        let (mut total, changes) = Box::pin(self.replay(own, &AddressChanges::default())).await?;
        let application = self.server.connect(self.database).await?;
        drop_replay_role(&application.client).await?;
        pending.retain(|_, entries| !entries.is_empty());
        for (database, entries) in pending {
            let connection_limit = replay_role::admit(self.server, &database).await?;
            let replay = ErasureReplay {
                database: &database,
                ..*self
            };
            let replayed = Box::pin(replay.replay(entries, &changes)).await;
            let (summary, _) = replayed.with_context(|| format!("in database {database}"))?;
            replay_role::remove(self.server, &database, connection_limit).await?;
            // The databases have the same data subjects.
            total.listed = total.listed.max(summary.listed);
            total.erased = total.erased.max(summary.erased);
            total.skipped_entries += summary.skipped_entries;
            total.skipped_rules.extend(summary.skipped_rules);
            total.unkeyed_tables.extend(summary.unkeyed_tables);
        }
        create_replay_role(&application.client, self.database).await?;
        for table in &total.unkeyed_tables {
            warn!(%table, "replayed erasures without keys: rows that had another address at the recovery target remain");
        }
        Ok(total)
    }

    /// Applies the `known` changes of address, and returns those that this database shows.
    async fn replay(
        &self,
        pending: PendingEntries,
        known: &AddressChanges,
    ) -> anyhow::Result<(ReplaySummary, AddressChanges)> {
        let mut connection = self.server.connect(self.database).await?;
        let client = &mut connection.client;
        create_replay_role(client, self.database).await?;
        if pending.is_empty() {
            return Ok(Default::default());
        }
        let entries = decrypt_entries(&pending, self.keys, &self.request.skip_journal_entries)?;
        let mut summary = ReplaySummary {
            skipped_entries: pending.len() - entries.len(),
            ..ReplaySummary::default()
        };
        let entries = without_lifted(self.server, entries).await?;
        let (mut subjects, mut opt_outs, recorded) = self.group_entries(entries);
        let tables = read_tables(client).await?;
        let schemas = group_by_schema(&tables);
        for (rules, _) in subjects.values_mut().chain(opt_outs.values_mut()) {
            *rules = expand_rules(rules, &schemas).rules;
            let in_system_schema =
                |rule: &mut TableErasure| is_system_schema(&split_name(&rule.table).0);
            summary.skipped_rules.extend(
                rules
                    .extract_if(.., in_system_schema)
                    .map(|rule| rule.table),
            );
        }
        let request = &expand_request(self.request, &schemas);
        let replay = ErasureReplay { request, ..*self };
        replay.check_schema(&subjects, &tables)?;
        replay.check_schema(&opt_outs, &tables)?;
        let rules = subjects
            .values()
            .chain(opt_outs.values())
            .flat_map(|(rules, _)| rules);
        let mut access = Vec::from_iter(rules.map(TableAccess::from));
        access.extend(recorded.values().filter_map(RecordedKeys::account_table));
        replay_role::grant_for_rules(client, &access)
            .await
            .context("failed to grant the privileges that the stored erasure rules need")?;
        if !self.is_restore_test {
            replay
                .check_rename_candidates(client, &subjects, &tables)
                .await?;
        }
        // Opt-outs come first, so that the erasures also cover any rows that their triggers copy.
        let reader = self.connector(&[]);
        let mut changes = AddressChanges::default();
        let mut adapt = async |is_opt_out,
                               group: &String,
                               rules: Vec<TableErasure>,
                               subjects: BTreeSet<Identifiers>| {
            let keys = recorded
                .get(group)
                .context("a journal entry has no group")?;
            let carried = Vec::from_iter(
                subjects
                    .iter()
                    .map(|subject| known.apply(is_opt_out, subject)),
            );
            let (rules, adapted) = Box::pin(keys.adapt(
                &reader,
                &tables,
                prune_rules(rules, &tables),
                carried.iter().cloned().collect(),
            ))
            .await?;
            let in_backup = carried
                .iter()
                .map(|subject| adapted.get(subject).cloned().unwrap_or_default());
            let subjects = BTreeMap::from_iter(subjects.into_iter().zip(in_backup));
            if !is_opt_out && !self.is_restore_test {
                summary
                    .unkeyed_tables
                    .extend(keys.unkeyed_tables(&rules, &subjects, &tables));
            }
            for (journaled, in_backup) in &subjects {
                changes.record(is_opt_out, journaled, in_backup);
            }
            anyhow::Ok((
                rules,
                BTreeSet::from_iter(subjects.into_values().filter(|subject| !subject.is_empty())),
            ))
        };
        for (group, (rules, subjects)) in opt_outs {
            let (rules, subjects) = adapt(true, &group, rules, subjects).await?;
            replay_opt_outs(
                &mut self.connector(&[]),
                rules,
                &subjects,
                &request.absent_tables,
            )
            .await?;
        }
        // Find everyone before erasing anyone: an erased account no longer shows whose an address was.
        let mut erasures = Vec::new();
        for (group, (rules, subjects)) in subjects {
            summary.listed +=
                BTreeSet::from_iter(subjects.iter().map(|s| s.only(|name| !is_key_name(name))))
                    .len();
            erasures.push(adapt(false, &group, rules, subjects).await?);
        }
        for (rules, subjects) in erasures {
            let connector = self.connector(&rules);
            let replayable = connector
                .replayable_rules()
                .await
                .context("failed to check the stored erasure rules")?;
            for (table, reason) in replayable.skipped {
                warn!(%table, %reason, "skipping a stored erasure rule: rows of erased data subjects may remain in this table");
                summary.skipped_rules.insert(table);
            }
            let rules = replayable.rules;
            if rules.is_empty() {
                continue;
            }
            summary.erased += self.erase(client, &rules, &subjects, &tables).await?;
        }
        record_applied_erasures(client, pending)
            .await
            .context("failed to record the re-applied erasures in domicile.erased")?;
        Ok((summary, changes))
    }

    /// Returns the erasures, the opt-outs, and the recorded keys of both.
    fn group_entries(
        &self,
        entries: Vec<ErasureJournalEntry>,
    ) -> (
        SubjectsByRules,
        SubjectsByRules,
        BTreeMap<String, RecordedKeys>,
    ) {
        let (mut erasures, mut opt_outs, mut recorded) = (
            SubjectsByRules::new(),
            SubjectsByRules::new(),
            BTreeMap::new(),
        );
        for entry in entries {
            let rules = serde_json::to_string(&(&entry.rules, &entry.key_rules, &entry.resolution))
                .unwrap_or_default();
            recorded
                .entry(rules.clone())
                .or_insert_with(|| RecordedKeys::new(&entry, &self.request.renamed));
            let groups = if entry.opt_out {
                &mut opt_outs
            } else {
                &mut erasures
            };
            let group = groups.entry(rules).or_insert_with(|| {
                let rules = apply_renames(entry.rules, &self.request.renamed);
                (rules, BTreeSet::new())
            });
            group.1.extend(entry.subjects);
        }
        (erasures, opt_outs, recorded)
    }

    /// Verifies that every table and column in the rules exists in the backup, or that the user has
    /// declared it absent.
    fn check_schema(
        &self,
        subjects: &SubjectsByRules,
        tables: &RestoredTables,
    ) -> anyhow::Result<()> {
        let absent = &self.request.absent_tables;
        let absent_tables: BTreeSet<_> = absent.iter().map(|name| split_name(name)).collect();
        let rules = subjects.values().flat_map(|(rules, _)| rules);
        let missing = rules.flat_map(|rule| {
            let name = split_name(&rule.table);
            let Some(table) = tables.get(&name) else {
                return Vec::from_iter(
                    (!absent_tables.contains(&name)).then(|| rule.table.clone()),
                );
            };
            let columns = rule_columns(rule).filter(|column| !table.columns.contains(*column));
            let columns = columns.map(|column| format!("{}.{column}", rule.table));
            let columns = columns.chain(missing_references(rule, tables));
            columns.filter(|column| !absent.contains(column)).collect()
        });
        let missing: BTreeSet<String> = missing.collect();
        if self.is_restore_test {
            return Ok(());
        }
        let rule_sets = subjects.values().map(|(rules, _)| rules);
        let mut required = rule_sets.flat_map(|rules| {
            rules
                .iter()
                .filter_map(|rule| Some((rule, missing_required_column(rule, rules, tables)?)))
        });
        if let Some((rule, column)) = required.next() {
            bail!(
                "table {} in the backup has no column {column}, which is needed to identify the rows of erased data subjects; choose a \
                 recovery target after that column was added",
                rule.table
            );
        }
        if missing.is_empty() {
            return Ok(());
        }
        let more = missing.len().saturating_sub(MAX_NAMED_TABLES);
        let mut missing: Vec<String> = missing.into_iter().take(MAX_NAMED_TABLES).collect();
        missing.extend((more > 0).then(|| format!("and {more} more")));
        Err(anyhow!(
            "the erasure journal refers to tables or columns that are not in the backup: {}. If a table or column had a different name \
             at the recovery target, map it in spec.restore.renamed ({}: OLD_NAME). If a table did not exist yet, list it in \
             spec.restore.absentTables",
            missing.join(", "),
            missing.first().map_or("", String::as_str)
        ))
    }

    /// Fails if rows of erased data subjects may exist under a former table or column name. A table
    /// that the user has declared absent may in fact have been renamed.
    async fn check_rename_candidates(
        &self,
        client: &mut Client,
        subjects: &SubjectsByRules,
        in_backup: &RestoredTables,
    ) -> anyhow::Result<()> {
        let rules = subjects.values().flat_map(|(rules, _)| rules);
        let rule_tables = rules.map(|rule| split_name(&rule.table)).collect();
        for (rules, subjects) in subjects.values() {
            // Each tenant that lacks a table yields the same candidates.
            let mut searched = BTreeSet::new();
            for candidate in
                find_rename_candidates(rules, &rule_tables, in_backup, &self.request.unrelated)
            {
                if !searched.insert(serde_json::to_string(&candidate.rule).unwrap_or_default()) {
                    continue;
                }
                let found = match &candidate.rule {
                    Some(rule) => {
                        replay_role::grant_for_search(client, rule).await?;
                        self.has_matching_rows(rule, subjects).await
                    }
                    None => true,
                };
                if found {
                    let RenameCandidate {
                        missing,
                        former_name,
                        qualified_name,
                        ..
                    } = candidate;
                    bail!(
                        "data subjects were erased from table {missing}, which is not in the backup, but {qualified_name} in the backup has \
                         rows that may belong to them. If {former_name} is the former name of {missing}, set spec.restore.renamed to \
                         {{{missing}: {former_name}}}. If the two tables are unrelated and the rows must be kept, list {qualified_name} in \
                         spec.restore.unrelated"
                    );
                }
            }
        }
        Ok(())
    }

    /// Returns whether `rule` matches rows of these data subjects. A failed query counts as a
    /// match.
    async fn has_matching_rows(
        &self,
        rule: &TableErasure,
        identifier_sets: &BTreeSet<Identifiers>,
    ) -> bool {
        let connector = self.connector(std::slice::from_ref(rule));
        let subjects: Vec<Subject<'_>> = identifier_sets
            .iter()
            .map(|identifiers| Subject { identifiers })
            .collect();
        let probed = connector.probe(&subjects, &[]).await;
        let is_present =
            |probed: &Result<Presence, TargetError>| matches!(probed, Ok(Presence::Present));
        probed.map_or(true, |probed| probed.iter().any(is_present))
    }

    /// Erases the data subjects, verifies the erasure, and vacuums the tables. Returns the number
    /// of data subjects who had rows.
    async fn erase(
        &self,
        client: &Client,
        rules: &[TableErasure],
        identifier_sets: &BTreeSet<Identifiers>,
        tables: &RestoredTables,
    ) -> anyhow::Result<usize> {
        let connector = self.connector(rules);
        let subjects: Vec<Subject<'_>> = identifier_sets
            .iter()
            .map(|identifiers| Subject { identifiers })
            .collect();
        let erase_error = |e: TargetError| anyhow!("failed to re-apply erasures: {e}");
        let evidence = connector.erase(&subjects).await.map_err(erase_error)?;
        let evidence: Vec<Evidence> = evidence
            .into_iter()
            .collect::<Result<_, _>>()
            .map_err(erase_error)?;
        let socket = self.server.socket();
        let maintain = async |command: &str, table: &(String, String)| {
            let name = quote_name(&table.0, &table.1);
            let maintained = async {
                let cleanup = CleanupConnection::open(client, &socket, &name, "").await?;
                execute(&cleanup.connection.client, &format!("{command} {name}")).await
            };
            Box::pin(maintained)
                .await
                .context("failed to refresh or vacuum a relation after re-applying erasures")
        };
        let rule_tables: BTreeSet<_> = rules.iter().map(|rule| split_name(&rule.table)).collect();
        for table in &rule_tables {
            // A materialized view holds its own copy of the rows.
            if tables.get(table).is_some_and(|table| table.kind == "m") {
                maintain("REFRESH MATERIALIZED VIEW", table).await?;
            }
        }
        let probed = connector
            .probe(&subjects, &evidence)
            .await
            .map_err(erase_error)?;
        let remaining = probed
            .into_iter()
            .map(|probed| match probed.map_err(erase_error)? {
                Presence::Present => Ok(1),
                Presence::Absent { .. } | Presence::NotDurable { .. } => Ok(0),
            });
        let remaining: usize = remaining.sum::<anyhow::Result<_>>()?;
        if remaining > 0 {
            bail!(
                "{remaining} data subjects still have rows after their erasures were re-applied; check whether a trigger recreates the rows"
            );
        }
        let found = evidence.iter().filter(|e| e.found() == Some(true)).count();
        if found > 0 {
            for table in &rule_tables {
                if tables.get(table).is_some_and(|table| table.kind != "m") {
                    maintain("VACUUM", table).await?;
                }
            }
        }
        info!(
            people = identifier_sets.len(),
            found, "re-applied erasures from the erasure journal"
        );
        Ok(found)
    }

    fn connector(&self, rules: &[TableErasure]) -> PostgreSqlConnector {
        let socket = SocketAddress {
            dir: self.server.run_dir.clone(),
            port: POSTGRES_PORT,
            database: self.database.to_owned(),
            role: REPLAY_ROLE.to_owned(),
        };
        // Use long timeouts: no client waits for locks here, and the restore cannot finish without
        // these erasures.
        let timeout = Duration::from_secs(6 * 3600);
        let limits = ConnectorLimits {
            response: timeout,
            bisection: timeout,
            operation: timeout,
            ..ConnectorLimits::default()
        };
        PostgreSqlConnector::over_socket(socket, rules, limits)
    }
}

/// Records the re-applied erasures, so that the next restore does not erase a data subject who has
/// since returned as a customer. Object number 0 means that the new lineage does not have to
/// archive them.
async fn record_applied_erasures(
    client: &mut Client,
    entries: PendingEntries,
) -> anyhow::Result<()> {
    let transaction = client.transaction().await.map_err(|e| redact_error(&e))?;
    if journal_schema::ensure(&transaction, true).await? != SchemaState::Current {
        warn!(
            "failed to record the re-applied erasures: {}",
            journal_schema::conflict_message()
        );
        return Ok(());
    }
    let entries = entries.into_iter().map(|(id, sealed)| StoredEntry {
        id,
        sealed,
        erased_at: None,
        object: Some(0),
    });
    journal_schema::insert(&transaction, &Vec::from_iter(entries)).await?;
    transaction.commit().await.map_err(|e| redact_error(&e))
}
