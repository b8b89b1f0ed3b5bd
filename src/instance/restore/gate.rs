//! Re-applies the erasures made since the backup, before a restored store accepts connections.
//!
//! This module determines the erasures from the erasure journal, and verifies that no rows of the
//! data subjects remain. The ordinary PostgreSQL connector executes them, as a role that may modify
//! all rows but nothing else, because the application's triggers run too.
//!
//! The restore fails if part of the journal or a key is missing, or if a table is unaccounted for.
//! Identifiers are never logged or reported.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;
use tracing::{info, warn};
use uuid::Uuid;

use super::choice::{CLOCKS, Choice};
use super::fetching::{fetch, look_for};
use super::recovery::RecoveredPostgres;
use super::schema::{
    Suspect, Tables, as_it_was, missing_references, named_columns, needed, quoted, split, suspects,
    tables, without_missing,
};
use super::tenants::{by_schema, expand_order};
use super::{STATEMENT, open};
use crate::postgres::session::{Link, without_words};
use crate::workflows::access;
use domicile_api::names::POSTGRES_PORT;
use domicile_api::rights_targets::TableErasure;
use domicile_backup::erased::{Erased, Row, Rows, UNWRITTEN, WRITTEN, WrittenUpTo, missing};
use domicile_backup::layout::erased_number;
use domicile_backup::order::Order;
use domicile_backup::place::Mounted;
use domicile_erasure::tenants::expand;
use domicile_erasure::{Connector, Limits, PostgreSql, Presence, Socket, Subject};
use domicile_ledger::failure::Failure;
use domicile_ledger::model::{Evidence, Identifiers};
use domicile_shared::files::read_bounded;
use domicile_shared::postgres::Address;
use domicile_shared::sealing::Keys;

/// The role that re-applies the erasures.
pub const ROLE: &str = "domicile_restore";
const OBJECT: usize = 256 << 20;
/// Size limit for the object that holds the journal's highest object number.
const SMALL: usize = 1 << 10;
const AT_ONCE: usize = 8;
/// Rows per `INSERT` into `domicile.erased`.
const ROWS: usize = 500;
/// How many missing tables an error names. Each tenant may lack the same one.
const MAX_NAMED_TABLES: usize = 20;

/// The inputs for replaying erasures on a restored server.
pub struct Gate<'a> {
    pub server: &'a RecoveredPostgres,
    /// The application's database.
    pub database: &'a str,
    /// The keys that decrypt the journal.
    pub keys: &'a Keys,
    /// The restore request, with the user's declarations of renamed, absent and unrelated tables.
    pub order: &'a Order,
    /// Whether this is a restore test. Its data is discarded, its recovery target is random, and
    /// the user has not declared which tables existed then.
    pub drill: bool,
}

/// The result of an erasure replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErasedAgain {
    /// Number of data subjects erased since the backup.
    pub listed: usize,
    /// Number of those who had rows in the restored database.
    pub erased: usize,
    /// The tables whose rules were not replayed, since they contradict the database's keys.
    pub skipped_rules: BTreeSet<String>,
}

/// The erasure journal of one backup lineage.
pub struct List {
    /// Whether this is the lineage that was restored.
    own: bool,
    numbers: BTreeSet<u64>,
    /// The number up to which all objects must exist, if known.
    last: Option<u64>,
    rows: Vec<Row>,
}

/// Reads the journal entries that the source store has not uploaded, for example because its
/// backups were disabled. The operator obtains them from the source store.
pub fn read_unwritten(folder: &Path) -> Result<Option<List>, String> {
    let found = read_bounded(&folder.join(UNWRITTEN), 1 << 20);
    let Some(rows) = found.map_err(|e| format!("failed to read {UNWRITTEN}: {e}"))? else {
        return Ok(None);
    };
    let rows: Rows =
        serde_json::from_slice(&rows).map_err(|_| format!("failed to parse {UNWRITTEN}"))?;
    Ok(Some(List {
        own: false,
        numbers: BTreeSet::new(),
        last: None,
        rows: rows.rows,
    }))
}

/// Reads the journals of all lineages of the restored database cluster.
pub async fn read_lists(mounted: &Mounted, choice: &Choice) -> Result<Vec<List>, String> {
    let own = std::iter::once((true, &choice.folder));
    let all = own.chain(choice.relatives.iter().map(|folder| (false, folder)));
    // The restored database already has the entries from before the backup started, or has expired
    // them. Allow for clock skew.
    let since = choice.done.begun_at.checked_sub(CLOCKS);
    let since = since.unwrap_or(choice.done.begun_at);
    let mut lists = Vec::new();
    for (own, folder) in all {
        let bucket = open(mounted, folder)?;
        // Read the watermark first, because a running store uploads an object before it updates the
        // watermark.
        let written = look_for(&bucket, WRITTEN, SMALL).await?;
        let written: Option<WrittenUpTo> = written
            .map(|written| serde_json::from_slice(&written))
            .transpose()
            .map_err(|e| format!("failed to parse {folder}{WRITTEN}: {e}"))?;
        // The objects up to an older watermark may have expired.
        let last = written.filter(|written| written.at >= since);
        let objects = bucket.list("erased/", "").await;
        let objects = objects
            .map_err(|e| format!("failed to list the erasure journal in the bucket: {e}"))?;
        let numbers = objects.iter().filter_map(|o| erased_number(&o.name));
        let numbers = numbers.collect();
        let names = objects
            .into_iter()
            .filter(|object| object.written >= since && erased_number(&object.name).is_some())
            .map(|object| object.name);
        let bucket = &bucket;
        let rows = futures::stream::iter(names).map(|name| async move {
            let bytes = fetch(bucket, &name, OBJECT).await?;
            let rows: Rows = serde_json::from_slice(&bytes)
                .map_err(|_| format!("failed to parse erasure journal object {name}"))?;
            Ok::<_, String>(rows.rows)
        });
        let rows: Vec<Vec<Row>> = rows.buffered(AT_ONCE).try_collect().await?;
        lists.push(List {
            own,
            numbers,
            last: last.map(|written| written.erased),
            rows: rows.into_iter().flatten().collect(),
        });
    }
    Ok(lists)
}

/// Data subjects, grouped by the rules with which they were erased. The key is the rules' JSON.
type People = BTreeMap<String, (Vec<TableErasure>, BTreeSet<Identifiers>)>;

impl Gate<'_> {
    /// Re-applies all erasures in `journals` that the restored database has not recorded.
    ///
    /// After an error, the store must not accept connections.
    pub async fn pass(&self, lists: Vec<List>) -> Result<ErasedAgain, String> {
        let shut = |why: String| {
            format!(
                "erasure replay failed, so the restored store does not accept connections: {why}"
            )
        };
        Box::pin(self.pass_all(lists)).await.map_err(shut)
    }

    async fn pass_all(&self, lists: Vec<List>) -> Result<ErasedAgain, String> {
        let link = self.link().await?;
        let client = &link.client;
        let (known, last) = known(client).await?;
        for list in &lists {
            let first = list.numbers.first().copied().or(list.last);
            let first = first.map_or(0, |first| first.saturating_sub(1));
            let known = if list.own { last } else { first };
            if let Some(number) = missing(&list.numbers, known, list.last) {
                return Err(format!(
                    "erasure journal object {number} is missing from the bucket, so the list of data subjects to erase is incomplete; \
                     restore it from an object version or a copy of the bucket"
                ));
            }
        }
        let rows = lists.into_iter().flat_map(|list| list.rows);
        let mut new: BTreeMap<Uuid, Vec<u8>> = rows.map(|row| (row.id, row.sealed)).collect();
        new.retain(|id, _| !known.contains(id));
        prepare(client, self.database).await?;
        if new.is_empty() {
            return Ok(ErasedAgain::default());
        }
        let mut people = self.open(new.values())?;
        let there = tables(client).await?;
        let schemas = by_schema(&there);
        for (rules, _) in people.values_mut() {
            *rules = expand(rules, &schemas).rules;
        }
        let order = &expand_order(self.order, &schemas);
        let gate = Gate { order, ..*self };
        gate.account_for(&people, &there)?;
        if !self.drill {
            gate.look_under_other_names(&people, &there).await?;
        }
        let mut outcome = ErasedAgain::default();
        for (rules, people) in people.into_values() {
            outcome.listed += people.len();
            let connector = self.connector(&without_missing(rules, &there));
            let replayable = connector.replayable_rules().await;
            let replayable =
                replayable.map_err(|e| format!("failed to check the stored erasure rules: {e}"))?;
            for (table, reason) in replayable.skipped {
                warn!(%table, %reason, "skipping a stored erasure rule: rows of erased data subjects may remain in this table");
                outcome.skipped_rules.insert(table);
            }
            let rules = replayable.rules;
            if rules.is_empty() {
                continue;
            }
            outcome.erased += self.erase(client, &rules, &people, &there).await?;
        }
        remember(client, new).await?;
        Ok(outcome)
    }

    async fn link(&self) -> Result<Link, String> {
        let run = &self.server.run;
        let link = Link::connect(run, POSTGRES_PORT, self.database, "", STATEMENT).await;
        link.map_err(|e| format!("failed to connect to database {}: {e:#}", self.database))
    }

    fn open<'r>(&self, sealed: impl Iterator<Item = &'r Vec<u8>>) -> Result<People, String> {
        let mut all = People::new();
        for sealed in sealed {
            let erased = Erased::open(self.keys, sealed)
                .map_err(|why| format!("an erasure journal entry {why}; restore with all keys of the source store's Secret \
                     STORE-backup-keys"))?;
            let rules = serde_json::to_string(&erased.rules).unwrap_or_default();
            let group = all.entry(rules).or_insert_with(|| {
                let rules = as_it_was(erased.rules, &self.order.renamed);
                (rules, BTreeSet::new())
            });
            group.1.extend(erased.people);
        }
        Ok(all)
    }

    /// Verifies that every table and column in the rules exists in the backup, or that the user has
    /// declared it absent.
    fn account_for(&self, people: &People, there: &Tables) -> Result<(), String> {
        let absent = &self.order.absent_tables;
        let absent_tables: BTreeSet<_> = absent.iter().map(|name| split(name)).collect();
        let rules = people.values().flat_map(|(rules, _)| rules);
        let lacking = rules.flat_map(|rule| {
            let name = split(&rule.table);
            let Some(table) = there.get(&name) else {
                return Vec::from_iter(
                    (!absent_tables.contains(&name)).then(|| rule.table.clone()),
                );
            };
            let columns = named_columns(rule).filter(|column| !table.columns.contains(*column));
            let columns = columns.map(|column| format!("{}.{column}", rule.table));
            let columns = columns.chain(missing_references(rule, there));
            columns.filter(|column| !absent.contains(column)).collect()
        });
        let lacking: BTreeSet<String> = lacking.collect();
        if self.drill {
            return Ok(());
        }
        let all = people.values().map(|(rules, _)| rules);
        let mut needed = all.flat_map(|rules| {
            rules
                .iter()
                .filter_map(|rule| Some((rule, needed(rule, rules, there)?)))
        });
        if let Some((rule, column)) = needed.next() {
            return Err(format!(
                "table {} in the backup has no column {column}, which is needed to identify the rows of erased data subjects; choose a \
                 recovery target after that column was added",
                rule.table
            ));
        }
        if lacking.is_empty() {
            return Ok(());
        }
        let more = lacking.len().saturating_sub(MAX_NAMED_TABLES);
        let mut lacking: Vec<String> = lacking.into_iter().take(MAX_NAMED_TABLES).collect();
        lacking.extend((more > 0).then(|| format!("and {more} more")));
        Err(format!(
            "the erasure journal refers to tables or columns that are not in the backup: {}. If a table or column had a different name \
             at the recovery target, map it in spec.restore.renamed ({}: OLD_NAME). If a table did not exist yet, list it in \
             spec.restore.absentTables",
            lacking.join(", "),
            lacking.first().map_or("", String::as_str)
        ))
    }

    /// Fails if rows of erased data subjects may exist under a former table or column name.
    /// Declaring a table absent does not prove that it was not renamed.
    async fn look_under_other_names(&self, people: &People, there: &Tables) -> Result<(), String> {
        let rules = people.values().flat_map(|(rules, _)| rules);
        let named = rules.map(|rule| split(&rule.table)).collect();
        for (rules, people) in people.values() {
            // Each tenant that lacks a table yields the same candidates.
            let mut searched = BTreeSet::new();
            for suspect in suspects(rules, &named, there, &self.order.unrelated) {
                if !searched.insert(serde_json::to_string(&suspect.rule).unwrap_or_default()) {
                    continue;
                }
                let found = match &suspect.rule {
                    Some(rule) => self.are_there(rule, people).await,
                    None => true,
                };
                if found {
                    let Suspect {
                        missing,
                        there,
                        place,
                        ..
                    } = suspect;
                    return Err(format!(
                        "data subjects were erased from table {missing}, which is not in the backup, but {place} in the backup has \
                         rows that may belong to them. If {there} is the former name of {missing}, set spec.restore.renamed to \
                         {{{missing}: {there}}}. If the two tables are unrelated and the rows must be kept, list {place} in \
                         spec.restore.unrelated"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns whether `rule` matches rows of these data subjects. A failed probe counts as a
    /// match.
    async fn are_there(&self, rule: &TableErasure, people: &BTreeSet<Identifiers>) -> bool {
        let connector = self.connector(std::slice::from_ref(rule));
        let subjects: Vec<Subject<'_>> = people
            .iter()
            .map(|identifiers| Subject { identifiers })
            .collect();
        let seen = connector.probe(&subjects, &[]).await;
        let there = |seen: &Result<Presence, Failure>| matches!(seen, Ok(Presence::StillThere));
        seen.map_or(true, |seen| seen.iter().any(there))
    }

    /// Erases the data subjects, verifies the erasure, and vacuums the tables. Returns the number
    /// of data subjects who had rows.
    async fn erase(
        &self,
        client: &Client,
        rules: &[TableErasure],
        people: &BTreeSet<Identifiers>,
        there: &Tables,
    ) -> Result<usize, String> {
        let connector = self.connector(rules);
        let subjects: Vec<Subject<'_>> = people
            .iter()
            .map(|identifiers| Subject { identifiers })
            .collect();
        let failed = |e| format!("failed to re-apply erasures: {e}");
        let erased = connector.erase(&subjects).await.map_err(failed)?;
        let erased: Vec<Evidence> = erased
            .into_iter()
            .collect::<Result<_, _>>()
            .map_err(failed)?;
        let run = async |sql: String| {
            let done = client.batch_execute(&sql).await;
            done.map_err(|e| {
                format!(
                    "failed to refresh or vacuum a relation after re-applying erasures: {}",
                    without_words(&e)
                )
            })
        };
        let named: BTreeSet<_> = rules.iter().map(|rule| split(&rule.table)).collect();
        for table in &named {
            // A materialized view holds its own copy of the rows.
            if there.get(table).is_some_and(|table| table.kind == "m") {
                run(format!("REFRESH MATERIALIZED VIEW {}", quoted(table))).await?;
            }
        }
        let seen = connector.probe(&subjects, &erased).await.map_err(failed)?;
        let left = seen.into_iter().map(|seen| match seen.map_err(failed)? {
            Presence::StillThere => Ok(1),
            Presence::Absent { .. } | Presence::Unsettled { .. } => Ok(0),
        });
        let left: usize = left.sum::<Result<_, String>>()?;
        if left > 0 {
            return Err(format!(
                "{left} data subjects still have rows after their erasures were re-applied; check whether a trigger recreates the rows"
            ));
        }
        let found = erased.iter().filter(|e| e.found() == Some(true)).count();
        if found > 0 {
            for table in &named {
                if there.get(table).is_some_and(|table| table.kind != "m") {
                    run(format!("VACUUM {}", quoted(table))).await?;
                }
            }
        }
        info!(
            people = people.len(),
            found, "re-applied erasures from the erasure journal"
        );
        Ok(found)
    }

    fn connector(&self, rules: &[TableErasure]) -> PostgreSql {
        let socket = Socket {
            folder: self.server.run.clone(),
            port: POSTGRES_PORT,
            database: self.database.to_owned(),
            role: ROLE.to_owned(),
        };
        // Use long timeouts: no client waits for locks here, and the restore cannot finish without
        // these erasures.
        let long = Duration::from_secs(6 * 3600);
        let limits = Limits {
            answer: long,
            halving: long,
            whole: long,
            ..Limits::default()
        };
        PostgreSql::over_socket(socket, rules, limits)
    }
}

/// Returns the IDs of the erasures that the restored database has recorded, and the highest journal
/// object number among them.
async fn known(client: &Client) -> Result<(BTreeSet<Uuid>, u64), String> {
    let unread = |e| {
        format!(
            "failed to read domicile.erased in the restored database: {}",
            without_words(&e)
        )
    };
    let there = "SELECT to_regclass('domicile.erased') IS NOT NULL";
    let there = client.query_one(there, &[]).await.map_err(unread)?;
    if !there.try_get::<_, bool>(0).map_err(unread)? {
        return Ok((BTreeSet::new(), 0));
    }
    let rows = client
        .query("SELECT id, object FROM domicile.erased", &[])
        .await;
    let (mut ids, mut last) = (BTreeSet::new(), 0);
    for row in rows.map_err(unread)? {
        ids.insert(row.try_get(0).map_err(unread)?);
        let object: Option<i64> = row.try_get(1).map_err(unread)?;
        last = last.max(object.and_then(|n| u64::try_from(n).ok()).unwrap_or(0));
    }
    Ok((ids, last))
}

/// Records the re-applied erasures, so that the next restore does not erase a data subject who has
/// since returned as a customer. Object number 0 means that the new lineage does not have to
/// archive them.
async fn remember(client: &Client, new: BTreeMap<Uuid, Vec<u8>>) -> Result<(), String> {
    let unwritten = |e| {
        format!(
            "failed to record the re-applied erasures in domicile.erased: {}",
            without_words(&e)
        )
    };
    let schema = "CREATE SCHEMA IF NOT EXISTS domicile; REVOKE ALL ON SCHEMA domicile FROM PUBLIC;";
    let make = format!("{schema} {}", access::LIST);
    client.batch_execute(&make).await.map_err(unwritten)?;
    let new: Vec<(Uuid, Vec<u8>)> = new.into_iter().collect();
    for some in new.chunks(ROWS) {
        let (ids, sealed): (Vec<Uuid>, Vec<&[u8]>) = some
            .iter()
            .map(|(id, sealed)| (*id, sealed.as_slice()))
            .unzip();
        let sql = "INSERT INTO domicile.erased (id, sealed, object) \
             SELECT u.id, u.sealed, 0 FROM unnest($1::uuid[], $2::bytea[]) AS u(id, sealed) ON CONFLICT DO NOTHING";
        client
            .execute(sql, &[&ids, &sealed])
            .await
            .map_err(unwritten)?;
    }
    Ok(())
}

/// Creates [`RESTORE_ROLE`].
async fn prepare(client: &Client, database: &str) -> Result<(), String> {
    let sql = format!(
        "DROP ROLE IF EXISTS {ROLE}; \
         CREATE ROLE {ROLE} LOGIN BYPASSRLS IN ROLE pg_read_all_data, pg_write_all_data; \
         GRANT CONNECT ON DATABASE {} TO {ROLE};",
        escape_identifier(database)
    );
    let made = client.batch_execute(&sql).await;
    made.map_err(|e| format!("failed to create role {ROLE}: {}", without_words(&e)))
}

/// Drops [`RESTORE_ROLE`].
pub async fn dismiss(server: &RecoveredPostgres, database: &str) -> Result<(), String> {
    let removed = async {
        let link = Link::connect(&server.run, POSTGRES_PORT, database, "", STATEMENT).await?;
        let sql = format!("DROP OWNED BY {ROLE}; DROP ROLE {ROLE};");
        let removed = link.client.batch_execute(&sql).await;
        removed.map_err(|e| without_words(&e))
    };
    let removed: anyhow::Result<()> = removed.await;
    removed.map_err(|e| format!("failed to drop role {ROLE}: {e:#}"))
}

/// Runs the user's restore checks. Fails unless each query returns a single row with the value
/// true.
pub async fn check(
    server: &RecoveredPostgres,
    database: &str,
    checks: &[String],
) -> Result<(), String> {
    if checks.is_empty() {
        return Ok(());
    }
    let address = Address::of_socket(&server.run, POSTGRES_PORT, database, ROLE, "domicile");
    for check in checks {
        // Use a new connection for each check, so that one check cannot affect the next.
        let session = address
            .primary(STATEMENT)
            .await
            .map_err(|e| e.to_string())?;
        let begun = session.client.batch_execute("BEGIN READ ONLY").await;
        begun.map_err(|e| {
            format!(
                "failed to begin the transaction for a restore check: {}",
                without_words(&e)
            )
        })?;
        let rows = session.client.query(check.as_str(), &[]).await;
        let rows = rows.map_err(|e| {
            format!(
                "failed to run restore check `{check}`: {}",
                without_words(&e)
            )
        })?;
        let holds = rows.first().and_then(|row| row.try_get::<_, bool>(0).ok());
        if rows.len() != 1 || holds != Some(true) {
            return Err(format!(
                "restore check `{check}` did not return a single row with the value true"
            ));
        }
    }
    Ok(())
}
