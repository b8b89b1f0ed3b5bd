//! The PostgreSQL connector, which erases, probes and exports rows according to a target's table
//! rules.
//!
//! This module manages the connections, one for erasures and one for probes, and starts their
//! transactions. [`erase`], [`probe`] and [`export`] implement the operations. For each of them,
//! [`catalog`] reads the table definitions, [`rules`] resolves the workflow's rules against those,
//! and [`queries`] generates the SQL.
//!
//! A table that the worker's role cannot fully read is never treated as empty. A connection in an
//! unknown state is never reused, and every wait has a timeout.

mod asking;
mod catalogue;
mod clearing;
mod comparing;
mod connection;
mod erasing;
mod exporting;
mod fault;
mod finding_kinds;
mod following;
mod indexing;
mod keys;
mod noting;
mod queries;
mod reading;
mod replay;
mod rules;
mod statement_groups;
mod statements;
mod survey;
mod table_columns;
mod tenants;
mod values;

use std::collections::BTreeSet;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, join};
use tokio::sync::Mutex;
use tokio_postgres::types::Type;

use self::catalogue::{Catalogue, split_tables};
use self::connection::{Connection, Parameter};
use self::fault::Fault;
pub use self::replay::ReplayableRules;
use self::rules::{Rule, understand};
use self::statement_groups::statement_groups;
use crate::connector::{Answer, Connector, Limits, Presence, Residue, Subject, residue_of};
use crate::credentials::url_and_authority;
use crate::export::{ExportWriter, TableColumns};
use crate::halving::{Answers, Person, finished, sort_out};
use crate::tenants::{Expansion, TenantSchemas};
use domicile_api::rights_targets::{IdentifierRequirements, TableErasure};
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Evidence, Finding};
use domicile_ledger::workflow_file::{System, Target};
use domicile_shared::postgres::{PgConnector, StoreDatabase};

/// The connector for one PostgreSQL database.
pub struct PostgreSql {
    source: Source,
    rules: Vec<TableErasure>,
    /// Empty, except in the result of [`Self::with_expanded_rules`].
    tenants: TenantSchemas,
    requirements: IdentifierRequirements,
    /// The identifier names of each rule.
    needs: Vec<Vec<String>>,
    residue: Option<Residue>,
    limits: Limits,
    eraser: Mutex<Option<Connection>>,
    prober: Mutex<Option<Connection>>,
    /// Whether erasures process the tables in reverse order. See [`queries::erase_sql`].
    backwards: AtomicBool,
    surveyed: Arc<survey::LastSurvey>,
    key_cache: keys::KeyCache,
}

/// Where the connector gets its address and credentials from.
#[derive(Clone)]
enum Source {
    Store {
        database: StoreDatabase,
        role: String,
        tls: PathBuf,
        /// For a store other than the ledger's, the directory with a client certificate from that
        /// store's CA. If the certificate exists, it replaces the one in `tls_dir`.
        own: PathBuf,
    },
    /// A directory that contains `url` and optionally `ca.crt`.
    Url(PathBuf),
    /// A local server that is being restored and does not accept other clients yet.
    Socket(Socket),
}

/// The address of a database that is reached through a Unix socket.
#[derive(Clone, Debug)]
pub struct Socket {
    /// The directory that contains the server's socket.
    pub folder: PathBuf,
    pub port: u16,
    pub database: String,
    /// The role to connect as.
    pub role: String,
}

/// An open transaction, and the rules as resolved within it.
struct Begun {
    rules: Vec<Rule>,
    /// What `rules` were resolved from, if a declared rule has a schema pattern.
    expansion: Option<Expansion>,
    /// The indexes of the rules of each statement.
    groups: Vec<Vec<usize>>,
    /// The first column of the result of the transaction's initial query.
    mark: String,
    /// The public key with which journal entries are encrypted. Only a store with backups sets it.
    sealed_for: Option<String>,
}

impl PostgreSql {
    /// Creates a connector, which connects on first use.
    #[must_use]
    pub fn new(
        target: &Target,
        store: Option<&StoreDatabase>,
        rules: &[TableErasure],
        tls: &Path,
        credentials: &Path,
        role: &str,
        limits: Limits,
    ) -> Self {
        let source = match store {
            Some(database) => Source::Store {
                database: database.clone(),
                role: role.to_owned(),
                tls: tls.to_owned(),
                own: credentials.join(&target.name),
            },
            None => Source::Url(credentials.join(&target.name)),
        };
        Self::on(source, target, rules, limits)
    }

    /// Creates a connector for a local database, with which a restore replays erasures.
    #[must_use]
    pub fn over_socket(socket: Socket, rules: &[TableErasure], limits: Limits) -> Self {
        let target = Target {
            name: "restored".into(),
            regions: Vec::new(),
            settle_seconds: 0,
            residue_days: None,
            withhold: Vec::new(),
            system: System::PostgreSql {
                store: None,
                erase: rules.to_vec(),
            },
        };
        Self::on(Source::Socket(socket), &target, rules, limits)
    }

    fn on(source: Source, target: &Target, rules: &[TableErasure], limits: Limits) -> Self {
        let requirements = match source {
            // A restore drops rules that do not fit the backup. The remaining ones must still be replayed for a data subject who
            // was erased by a dropped alternative.
            Source::Socket(_) => IdentifierRequirements::default(),
            Source::Store { .. } | Source::Url(_) => target.system.requirements(),
        };
        Self {
            source,
            rules: rules.to_vec(),
            tenants: TenantSchemas::default(),
            requirements,
            needs: target.system.needs(),
            residue: residue_of(target),
            limits,
            eraser: Mutex::new(None),
            prober: Mutex::new(None),
            backwards: AtomicBool::new(false),
            surveyed: Arc::default(),
            key_cache: keys::KeyCache::default(),
        }
    }

    async fn connect(&self, name: &str) -> Result<Connection, TargetError> {
        // Read the credentials on every connect, because certificates and passwords are rotated at
        // run time.
        let address = match &self.source {
            Source::Store {
                database,
                role,
                tls,
                own,
            } => {
                let own = Some(own).filter(|own| own.join("tls.crt").exists());
                PgConnector::for_store(database, role, own.unwrap_or(tls), name)
            }
            Source::Url(dir) => {
                let (url, ca) = url_and_authority(dir)?;
                PgConnector::from_url(&url, ca.as_deref(), name)
            }
            Source::Socket(at) => Ok(PgConnector::from_socket(
                &at.folder,
                at.port,
                &at.database,
                &at.role,
                name,
            )),
        };
        let address = address.map_err(|t| fault::of_trouble(&t))?;
        let connecting = address.connect_primary(self.limits.connect);
        let session = connecting.await.map_err(|t| fault::of_trouble(&t))?;
        // A generic plan of the catalog queries assumes a few tables, and is ten times slower for hundreds of tenants.
        let prepares = !matches!(self.source, Source::Url(_)) && !self.has_patterns();
        Ok(Connection::new(session, prepares))
    }

    /// Takes the connection out of `slot`, or opens a new one, and returns it with whether it was
    /// reused. The slot stays empty meanwhile, so that a canceled operation cannot leave a
    /// connection with an open transaction in it.
    async fn take(
        &self,
        slot: &mut Option<Connection>,
        name: &str,
    ) -> Result<(Connection, bool), Fault> {
        match slot.take().filter(|l| !l.session.client.is_closed()) {
            Some(connection) => Ok((connection, true)),
            None => Ok((self.connect(name).await.map_err(Fault::whole)?, false)),
        }
    }

    /// Returns the connection to `slot` if it is still usable, after a rollback if the operation
    /// failed.
    ///
    /// Returns whether to retry immediately, which is the case if a reused connection was stale,
    /// for example after a server restart. All operations are idempotent. An erasure that may have
    /// been applied is not retried, because the retry would find nothing and report that there
    /// never was any data.
    async fn put(
        &self,
        slot: &mut Option<Connection>,
        (connection, kept): (Connection, bool),
        fault: Option<&Fault>,
    ) -> bool {
        let Some(fault) = fault else {
            *slot = Some(connection);
            return false;
        };
        if fault.broken {
            return kept && fault.failure.reason != FailureReason::Timeout && !fault.failure.maybe_applied;
        }
        let undo = self.asked(
            connection.session.client.batch_execute("ROLLBACK"),
            "roll back the transaction",
        );
        if undo.await.is_ok() {
            *slot = Some(connection);
        }
        false
    }

    /// Awaits a query under the response timeout, and classifies its error.
    async fn asked<T>(
        &self,
        answer: impl Future<Output = Result<T, tokio_postgres::Error>>,
        doing: &str,
    ) -> Result<T, Fault> {
        let answer = within(self.limits.answer, answer, doing).await?;
        answer.map_err(|e| Fault::of(&e, doing))
    }

    /// Starts a transaction, runs the query `initial`, and resolves the rules against the catalog.
    /// The statements are pipelined in one round trip, except on a connection's first use.
    async fn begin(
        &self,
        connection: &Connection,
        begin: &str,
        mark: &'static str,
    ) -> Result<Begun, Fault> {
        let expansion = Box::pin(self.expand(connection)).await?;
        let listed = expansion.as_ref().map_or(&self.rules, |e| &e.rules);
        let (schemas, tables) = split_tables(listed);
        let columns: BTreeSet<&str> = listed
            .iter()
            .flat_map(|r| {
                let matched = r.columns.keys().chain(r.only.keys());
                matched.chain(r.follow.keys()).chain(&r.clear_columns)
            })
            .map(String::as_str)
            .collect();
        let columns = Vec::from_iter(columns);
        let of: [Parameter<'_>; 3] = [
            (&schemas, Type::TEXT_ARRAY),
            (&tables, Type::TEXT_ARRAY),
            (&columns, Type::TEXT_ARRAY),
        ];
        let constraints = async {
            match keys::are_needed(listed) {
                true => connection
                    .row(keys::CONSTRAINTS_VERSION, &[])
                    .await?
                    .try_get::<_, Option<String>>(0),
                false => Ok(None),
            }
        };
        let (begun, mark, tables, columns, constraints) = self
            .asked(
                // Boxed because the joined future is large.
                Box::pin(async {
                    // Pipelined in this order.
                    Ok(join!(
                        connection.session.client.batch_execute(begin),
                        connection.row(mark, &[]),
                        connection.rows(catalogue::TABLES, &of[..2]),
                        connection.rows(catalogue::COLUMNS, &of),
                        constraints,
                    ))
                }),
                "read the table definitions",
            )
            .await?;
        let doing = "read the table definitions";
        let at = |e| Fault::of(&e, doing);
        begun.map_err(at)?;
        let marked = mark.map_err(at)?;
        let mark = marked.try_get(0).map_err(at)?;
        let sealed_for = match marked.len() {
            1 => None,
            _ => marked.try_get(1).map_err(at)?,
        };
        let (tables, columns) = (tables.map_err(at)?, columns.map_err(at)?);
        let mut seen = Catalogue::from_rows(&tables, &columns).map_err(at)?;
        if let Some(version) = constraints.map_err(at)? {
            // Renaming a schema can add a tenant without changing any constraint.
            let oids: u64 = seen.tables.values().map(|t| u64::from(t.oid)).sum();
            let version = format!("{version} {oids}");
            seen.keys = self.join_keys(connection, listed, version).await?;
        }
        let rules = understand(listed, &seen).map_err(Fault::whole)?;
        Ok(Begun {
            groups: statement_groups(listed, &rules, &seen.keys),
            expansion,
            rules,
            mark,
            sealed_for,
        })
    }

    /// Returns the timeout for a statement that erases or reads all tables: one response timeout
    /// for each table, capped at the operation timeout. Beyond that the caller has given up, and
    /// the statement would only keep rows locked.
    fn patience(&self) -> Duration {
        if self.has_patterns() {
            return self.limits.whole;
        }
        let tables = u32::try_from(self.rules.len()).unwrap_or(1).max(1);
        patience(&self.limits, tables)
    }

    /// Returns an abbreviated list of the table names, for error messages.
    fn tables(&self) -> String {
        const NAMED: usize = 3;
        let mut names: Vec<&str> = self.rules.iter().map(|r| r.table.as_str()).collect();
        names.dedup();
        let more = names.len().saturating_sub(NAMED);
        names.truncate(NAMED);
        match more {
            0 => names.join(", "),
            more => format!("{} and {more} more", names.join(", ")),
        }
    }

    /// Separates the subjects to process from those whose identifiers are invalid for this target.
    fn people<'a, T>(&self, subjects: &'a [Subject<'a>]) -> (Vec<Person<'a>>, Answers<T>) {
        sort_out(subjects, &self.requirements, &self.needs)
    }
}

fn patience(limits: &Limits, tables: u32) -> Duration {
    (limits.answer * tables).min(limits.whole)
}

/// Returns the server-side timeout, in milliseconds, for a client-side timeout. The server times
/// out first, so that PostgreSQL reports the cause and the connection remains usable.
fn limit_within(patience: Duration) -> u128 {
    (patience * 4 / 5).as_millis()
}

/// Awaits a future under a timeout.
async fn within<T>(
    time: Duration,
    answer: impl Future<Output = T>,
    doing: &str,
) -> Result<T, Fault> {
    let answer = tokio::time::timeout(time, answer).await;
    answer.map_err(|_| Fault::late(doing, time))
}

impl Connector for PostgreSql {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<Answer<Evidence>, TargetError>> {
        async move { self.explain(self.erase_all(subjects).await).await }.boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<Answer<Presence>, TargetError>> {
        async move {
            self.tell_exceptions(self.probe_all(subjects, erased).await)
                .await
        }
        .boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        let export = self.export_all(subject, to);
        async move { Ok(self.without_empty_tenants(export.await?)) }.boxed()
    }

    fn table_columns<'a>(
        &'a self,
        tables: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<TableColumns>, TargetError>> {
        self.read_table_columns(tables).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.survey().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_tables_are_waited_for_no_longer_than_anything() {
        let limits = Limits::default();
        assert_eq!(patience(&limits, 2), Duration::from_secs(60));
        assert_eq!(patience(&limits, 64), Duration::from_secs(300));
    }
}
