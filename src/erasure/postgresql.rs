//! The PostgreSQL connector, which erases a data subject's rows from one database, probes (reads
//! back) to verify that they are gone, and exports them for access requests. The configured erasure
//! rules select the rows in each table. The database is either external or in a store, a PostgreSQL
//! cluster that Domicile runs.
//!
//! This module manages the connections, one for erasures and one for probes, and starts their
//! transactions. The child modules do the rest:
//!
//! - [`erase`], [`probe`], [`export`]: the three operations
//! - `opt_out`: writes and verifies opt-outs
//! - `resolution`: looks up a data subject's accounts
//! - `retention`: counts the rows that `retain` rules keep
//! - `guards`: the reads before and after the statements of an erasure
//! - `dry_run`: finds the rows that an erasure would change
//! - `erasure_journal`: records each erasure, so that a restore can repeat it
//! - `replayable_rules`: selects the rules that a restore can safely run again
//! - `coverage_scan`: checks periodically for personal data that the rules miss
//! - `discovery`: reads all table definitions, to draft rules and to check them for drift
//! - `content_reader`: reads whole tables in ranges
//! - `login`: opens a connection with the current credentials
//! - `finding_kinds`: the kinds of scan findings that can explain a failed erasure
//! - `missing_indexes`: reports large tables that an erasure would scan in full
//! - [`catalog`], `keys`: read table definitions, and primary and foreign keys
//! - `table_columns`: reads the column names of exported tables
//! - `tenants`: expands schema patterns such as `tenant_*.orders`
//! - [`rules`]: validates the rules against the table definitions
//! - [`queries`]: generates the SQL on the application's tables
//! - `comparison`, `table_joins`, `clear_columns`: the SQL that matches, joins and anonymizes rows
//! - `column_types`, `parameters`: convert identifiers into statement parameters
//! - `statement_groups`: splits an erasure with many rules into several statements
//! - `statements`: the fixed SQL for transactions and for the server's state
//! - `wal_functions`: detects a server that rejects the WAL functions
//! - `connection`: one session and its prepared statements
//! - `error`: classifies errors by SQLSTATE
//!
//! A table that the worker's role cannot fully read is never treated as empty. A connection in an
//! unknown state is never reused, and every wait has a timeout.

mod catalog;
mod clear_columns;
mod column_types;
mod comparison;
mod connection;
mod content_reader;
mod coverage_scan;
mod discovery;
mod dry_run;
mod erase;
mod erasure_journal;
mod error;
mod export;
mod finding_kinds;
mod guards;
mod keys;
mod login;
mod missing_indexes;
mod opt_out;
mod parameters;
mod probe;
mod queries;
mod replayable_rules;
mod resolution;
mod retention;
mod rules;
mod statement_groups;
mod statements;
mod table_columns;
mod table_joins;
mod tenants;
mod wal_functions;

use std::collections::BTreeSet;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, join};
use tokio::sync::Mutex;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSqlOwned, Type};

use self::catalog::{Catalog, split_tables};
use self::connection::{Parameter, TargetConnection};
use self::error::ConnectorError;
pub use self::replayable_rules::ReplayableRules;
use self::rules::{ResolvedRule, resolve_rules};
use self::statement_groups::statement_groups;
use crate::bisection::{BatchItem, PendingResults, finalize_results, validate_subjects};
use crate::connector::{
    Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults, declared_residue,
};
use crate::content_scan::reader::ContentReader;
use crate::credentials::CredentialsVersion;
use crate::export::{ExportWriter, TableColumns};
use crate::grantor::Grantor;
use crate::guards::{ErasureGuards, TargetVersion};
use crate::opt_out::{SqlOptOuts, apply_opt_outs, check_opt_outs};
use crate::schema::Schema;
use crate::tenants::{ExpandedRules, TenantSchemas};
use domicile_api::rights_targets::{
    IdentifierRequirements, OptOutPurpose, TableErasure, TargetLogin,
};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::{Finding, Identifiers};
use domicile_requests::workflow_file::{Resolution, System, Target};
use domicile_shared::postgres::{PgConnector, StoreDatabase};
use domicile_shared::target_error::TargetError;

/// The connector for one PostgreSQL database.
pub struct PostgreSqlConnector {
    source: ConnectionSource,
    rules: Vec<TableErasure>,
    /// The schemas that patterns such as `tenant_*.orders` matched. Empty, except in the result of
    /// [`Self::with_expanded_rules`].
    tenants: TenantSchemas,
    requirements: IdentifierRequirements,
    /// The identifier names of each rule.
    rule_identifiers: Vec<Vec<String>>,
    /// How long erased bytes may remain in files and backups, if the target sets `residueDays`.
    residue: Option<Residue>,
    limits: ConnectorLimits,
    erase_connection: Mutex<Option<TargetConnection>>,
    probe_connection: Mutex<Option<TargetConnection>>,
    /// Shared by both connections, so that a probe reads the kind of position that the erasure
    /// recorded.
    detected_wal_statements: Mutex<Option<&'static statements::WalStatements>>,
    /// Whether erasures process the tables in reverse order. See [`queries::erase_sql`].
    reverse_order: AtomicBool,
    scan_cache: Arc<coverage_scan::ScanCache>,
    key_cache: keys::KeyCache,
    descendant_key_cache: keys::KeyCache,
    is_read_only: bool,
    opt_outs: Option<Box<SqlOptOuts>>,
    /// Whether `rules` record opt-outs instead of erasing data.
    writes_opt_outs: bool,
    /// The purposes of each of `rules`, if they record opt-outs.
    opt_out_purposes: Vec<Vec<OptOutPurpose>>,
    /// Resolves the target's `retain` rules. Its connections stay unused.
    retained: Option<Box<Self>>,
}

/// Where the connector gets its address and credentials from.
#[derive(Clone)]
enum ConnectionSource {
    /// A database in a store, reached with a client certificate.
    Store {
        database: StoreDatabase,
        role: String,
        tls_dir: PathBuf,
        /// For a store other than the one that holds the ledger (the database of privacy requests),
        /// the directory with a client certificate from that store's CA. If the certificate exists,
        /// it replaces the one in `tls_dir`.
        target_tls_dir: PathBuf,
    },
    /// An external database.
    Url {
        /// The directory that contains `url` and the target's other credentials.
        dir: PathBuf,
        login: Box<TargetLogin>,
    },
    /// A local server that is being restored and does not accept other clients yet.
    Socket(SocketAddress),
    /// A database that a user only reads, with a role other than the worker's.
    Inspection(Arc<PgConnector>),
}

/// The address of a database that is reached through a Unix socket.
#[derive(Clone, Debug)]
pub struct SocketAddress {
    /// The directory that contains the server's socket.
    pub dir: PathBuf,
    pub port: u16,
    pub database: String,
    /// The role to connect as.
    pub role: String,
}

/// An open transaction, and the rules as resolved within it.
struct TransactionContext {
    rules: Vec<ResolvedRule>,
    /// What `rules` were resolved from, if a declared rule has a schema pattern.
    expansion: Option<ExpandedRules>,
    /// For each SQL statement to run, the indexes in `rules` of the rules that it applies.
    groups: Vec<Vec<usize>>,
    /// The result of the transaction's initial query.
    initial: Row,
}

impl TransactionContext {
    fn initial_column<T: FromSqlOwned>(&self, index: usize) -> Result<T, ConnectorError> {
        let value = self.initial.try_get(index);
        value.map_err(|e| ConnectorError::from_postgres(&e, "start a transaction"))
    }
}

impl PostgreSqlConnector {
    /// Creates a connector, which connects on first use.
    #[must_use]
    pub fn new(
        target: &Target,
        store: Option<&StoreDatabase>,
        rules: &[TableErasure],
        tls_dir: &Path,
        credentials_dir: &Path,
        role: &str,
        limits: ConnectorLimits,
    ) -> Self {
        let source = match store {
            Some(database) => ConnectionSource::Store {
                database: database.clone(),
                role: role.to_owned(),
                tls_dir: tls_dir.to_owned(),
                target_tls_dir: credentials_dir.join(&target.name),
            },
            None => ConnectionSource::Url {
                dir: credentials_dir.join(&target.name),
                login: Box::new(target.login.clone()),
            },
        };
        Self::from_source(source, target, rules, limits)
    }

    /// Creates a connector for a local database, with which a restore replays erasures.
    #[must_use]
    pub fn over_socket(
        socket: SocketAddress,
        rules: &[TableErasure],
        limits: ConnectorLimits,
    ) -> Self {
        Self::from_rules(ConnectionSource::Socket(socket), rules, limits)
    }

    /// Creates a connector for discovery and dry runs. Its role does not need the privileges to
    /// erase.
    #[must_use]
    pub fn for_inspection(
        address: Arc<PgConnector>,
        rules: &[TableErasure],
        limits: ConnectorLimits,
    ) -> Self {
        Self::from_rules(ConnectionSource::Inspection(address), rules, limits)
    }

    /// Declares that the caller only reads through this connector, so that its role does not need
    /// the `DELETE` privilege.
    #[must_use]
    pub fn for_reading(self) -> Self {
        Self {
            is_read_only: true,
            ..self
        }
    }

    fn is_inspection(&self) -> bool {
        matches!(self.source, ConnectionSource::Inspection(_))
    }

    fn grantor(&self) -> Grantor {
        match self.source {
            ConnectionSource::Store { .. } => Grantor::Store,
            ConnectionSource::Url { .. }
            | ConnectionSource::Socket(_)
            | ConnectionSource::Inspection(_) => Grantor::Administrator,
        }
    }

    fn from_rules(
        source: ConnectionSource,
        rules: &[TableErasure],
        limits: ConnectorLimits,
    ) -> Self {
        let target = Target {
            name: String::new(),
            regions: Vec::new(),
            settle_seconds: 0,
            residue_days: None,
            withhold: Vec::new(),
            disclose: Vec::new(),
            login: Default::default(),
            system: System::PostgreSql {
                store: None,
                erase: rules.to_vec(),
                opt_out: Vec::new(),
                retain: Vec::new(),
                data_map: None,
                content_scan: None,
            },
        };
        Self::from_source(source, &target, rules, limits)
    }

    fn from_source(
        source: ConnectionSource,
        target: &Target,
        rules: &[TableErasure],
        limits: ConnectorLimits,
    ) -> Self {
        let requirements = match source {
            // A restore drops rules that do not fit the backup. The remaining ones must still be
            // replayed for a data subject who was erased by a dropped alternative.
            ConnectionSource::Socket(_) => IdentifierRequirements::default(),
            ConnectionSource::Store { .. }
            | ConnectionSource::Url { .. }
            | ConnectionSource::Inspection(_) => target.system.requirements(),
        };
        Self {
            source,
            rules: rules.to_vec(),
            tenants: TenantSchemas::default(),
            requirements,
            rule_identifiers: target.system.needs(),
            residue: declared_residue(target),
            limits,
            erase_connection: Mutex::new(None),
            probe_connection: Mutex::new(None),
            detected_wal_statements: Mutex::new(None),
            reverse_order: AtomicBool::new(false),
            scan_cache: Arc::default(),
            key_cache: keys::KeyCache::default(),
            descendant_key_cache: keys::KeyCache::default(),
            is_read_only: false,
            opt_outs: None,
            writes_opt_outs: false,
            opt_out_purposes: Vec::new(),
            retained: None,
        }
    }

    fn read_credentials_version(&self) -> Option<CredentialsVersion> {
        match &self.source {
            ConnectionSource::Url { dir, .. } => Some(CredentialsVersion::read(dir)),
            ConnectionSource::Store { .. }
            | ConnectionSource::Socket(_)
            | ConnectionSource::Inspection(_) => None,
        }
    }

    /// Takes the connection out of the cache `slot`, or opens a new one, and returns it with
    /// whether it was reused. The cache stays empty meanwhile, so that a canceled operation cannot
    /// leave a connection with an open transaction in it.
    async fn acquire_connection(
        &self,
        slot: &mut Option<TargetConnection>,
        application_name: &str,
    ) -> Result<(TargetConnection, bool), ConnectorError> {
        // A changed URL may point to another server.
        let credentials = self.read_credentials_version();
        let idle = slot.take().filter(|idle| idle.credentials == credentials);
        if let Some(idle) = idle.filter(|idle| !idle.session.client.is_closed()) {
            let ping = idle.session.client.batch_execute("SELECT 1");
            if self.limits.is_connection_alive(idle.idle_since, ping).await {
                return Ok((idle, true));
            }
        }
        let result = self.connect(application_name).await;
        Ok((result.map_err(ConnectorError::for_batch)?, false))
    }

    /// Runs `operation` on the connection in the cache `slot`. The operation returns the connection,
    /// which is cached again if it is still usable, after a rollback if the operation failed.
    ///
    /// Repeats the operation if a reused connection was stale, for example after a server restart.
    /// An erasure that may have been applied is not repeated, because the retry would find nothing
    /// and report that there never was any data.
    async fn with_connection<T, F>(
        &self,
        slot: &Mutex<Option<TargetConnection>>,
        client_name: &str,
        operation: impl Fn(TargetConnection) -> F,
    ) -> Result<T, ConnectorError>
    where
        F: Future<Output = (Result<T, ConnectorError>, TargetConnection)>,
    {
        let mut slot = slot.lock().await;
        loop {
            let (connection, reused) = self.acquire_connection(&mut slot, client_name).await?;
            // A new connection may lead to another server, and so may an old one through a pooler.
            if !reused {
                *self.detected_wal_statements.lock().await = None;
            }
            let (result, mut connection) = Box::pin(operation(connection)).await;
            if result.is_err() {
                *self.detected_wal_statements.lock().await = None;
            }
            let is_usable = match result.as_ref().err() {
                None => true,
                Some(error) if reused && error.allows_reconnect() => continue,
                Some(error) if error.connection_broken => false,
                Some(_) => {
                    let rollback = connection.session.client.batch_execute("ROLLBACK");
                    self.await_query(rollback, "roll back the transaction")
                        .await
                        .is_ok()
                }
            };
            connection.idle_since = tokio::time::Instant::now();
            *slot = is_usable.then_some(connection);
            return result;
        }
    }

    /// Awaits a query under the response timeout, and classifies its error.
    async fn await_query<T>(
        &self,
        query: impl Future<Output = Result<T, tokio_postgres::Error>>,
        action: &str,
    ) -> Result<T, ConnectorError> {
        let query = with_timeout(self.limits.response, query, action).await?;
        query.map_err(|e| ConnectorError::from_postgres(&e, action))
    }

    /// Starts a transaction, runs the query `initial`, and resolves the rules against the catalog.
    /// The statements are pipelined in one round trip, except on a connection's first use.
    async fn begin(
        &self,
        connection: &TargetConnection,
        begin_sql: &str,
        initial: &'static str,
    ) -> Result<TransactionContext, ConnectorError> {
        let expansion = Box::pin(self.expand_patterns(connection)).await?;
        let listed = expansion.as_ref().map_or(&self.rules, |e| &e.rules);
        let constraints = async {
            match keys::needs_key_constraints(listed) {
                true => keys::read_constraints_version(connection).await.map(Some),
                false => Ok(None),
            }
        };
        // Boxed because the joined future is large.
        let queries = Box::pin(async {
            // Pipelined in this order.
            let (begun, constraints) = join!(
                begin_and_read_catalog(connection, begin_sql, initial, listed),
                constraints
            );
            Ok((begun?, constraints?))
        });
        let ((initial, mut catalog), constraints) = self
            .await_query(queries, "read the table definitions")
            .await?;
        if let Some(version) = constraints {
            let version = keys::cache_version(&version, &catalog);
            catalog.keys = self.join_keys(connection, listed, version).await?;
        }
        if self.is_inspection() {
            catalog.assume_privileges();
        }
        for table in catalog.tables.values_mut() {
            table.may_delete |= self.is_read_only || self.writes_opt_outs;
        }
        if matches!(self.source, ConnectionSource::Socket(_)) {
            Box::pin(self.mark_distinct_parent_keys(connection, listed, &mut catalog)).await?;
        }
        catalog.set_grantor(self.grantor());
        let mut rules = resolve_rules(listed, &catalog).map_err(ConnectorError::for_batch)?;
        for column in rules.iter_mut().flat_map(|rule| &mut rule.cleared_columns) {
            column.overwrites_null = self.writes_opt_outs;
        }
        Ok(TransactionContext {
            groups: statement_groups(listed, &rules, &catalog.keys),
            expansion,
            rules,
            initial,
        })
    }

    /// Returns the SQL that starts a read-only transaction with the lock and response timeouts.
    fn begin_read_only_sql(&self) -> String {
        statements::begin_read_only_sql(
            self.limits.lock.as_millis(),
            server_timeout_ms(self.limits.response),
        )
    }

    /// Returns the timeout for a statement that erases or reads all tables: one response timeout
    /// for each table, capped at the operation timeout. Beyond that the caller has given up, and
    /// the statement would only keep rows locked.
    fn statement_timeout(&self) -> Duration {
        if self.has_patterns() {
            return self.limits.operation;
        }
        let tables = u32::try_from(self.rules.len()).unwrap_or(1).max(1);
        timeout_for_tables(&self.limits, tables)
    }

    /// Returns an abbreviated list of the table names, for error messages.
    fn table_summary(&self) -> String {
        const MAX_NAMES: usize = 3;
        let mut names: Vec<&str> = self.rules.iter().map(|r| r.table.as_str()).collect();
        names.dedup();
        let more = names.len().saturating_sub(MAX_NAMES);
        names.truncate(MAX_NAMES);
        match more {
            0 => names.join(", "),
            more => format!("{} and {more} more", names.join(", ")),
        }
    }

    /// Separates the subjects to process from those whose identifiers are invalid for this target.
    fn validate_batch<'a, T>(
        &self,
        subjects: &'a [Subject<'a>],
    ) -> (Vec<BatchItem<'a>>, PendingResults<T>) {
        validate_subjects(subjects, &self.requirements, &self.rule_identifiers)
    }
}

/// Starts a transaction, and returns the result of the query `initial` and the definitions of the
/// tables that `listed` names, without their keys.
async fn begin_and_read_catalog(
    connection: &TargetConnection,
    begin_sql: &str,
    initial: &'static str,
    listed: &[TableErasure],
) -> Result<(Row, Catalog), tokio_postgres::Error> {
    let (schemas, tables) = split_tables(listed);
    let columns: BTreeSet<&str> = listed
        .iter()
        .flat_map(|r| {
            let matched = r.columns.keys().chain(r.only.keys());
            matched
                .chain(r.follow.keys())
                .chain(&r.clear_columns)
                .chain(&r.parent_key)
                .chain(&r.key_scope)
                .chain(r.referenced_by.keys())
        })
        .map(String::as_str)
        .collect();
    let columns = Vec::from_iter(columns);
    let params: [Parameter<'_>; 3] = [
        (&schemas, Type::TEXT_ARRAY),
        (&tables, Type::TEXT_ARRAY),
        (&columns, Type::TEXT_ARRAY),
    ];
    // Pipelined in this order.
    let (begun, initial, tables, columns) = join!(
        connection.session.client.batch_execute(begin_sql),
        // Not prepared, because it reads the journal's key, and a trigger can replace a named statement.
        connection.session.client.query_typed_one(initial, &[]),
        connection.query(catalog::TABLES_SQL, &params[..2]),
        connection.query(catalog::COLUMNS_SQL, &params),
    );
    begun?;
    Ok((initial?, Catalog::from_rows(&tables?, &columns?)?))
}

fn timeout_for_tables(limits: &ConnectorLimits, tables: u32) -> Duration {
    (limits.response * tables).min(limits.operation)
}

/// Returns the server-side timeout, in milliseconds, for a client-side timeout. The server times
/// out first, so that PostgreSQL reports the cause and the connection remains usable.
fn server_timeout_ms(client_timeout: Duration) -> u128 {
    (client_timeout * 4 / 5).as_millis()
}

/// Awaits a future under a timeout.
async fn with_timeout<T>(
    timeout: Duration,
    future: impl Future<Output = T>,
    action: &str,
) -> Result<T, ConnectorError> {
    let future = tokio::time::timeout(timeout, future).await;
    future.map_err(|_| ConnectorError::timed_out(action, timeout))
}

impl Connector for PostgreSqlConnector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_guarded(subjects, ErasureGuards::default())
    }

    fn erase_guarded<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        guards: ErasureGuards<'a>,
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        async move {
            self.explain_failures(self.erase_all(subjects, guards).await)
                .await
        }
        .boxed()
    }

    fn read_schema(&self) -> BoxFuture<'_, Result<Schema, TargetError>> {
        self.read_all_tables().boxed()
    }

    fn open_reader<'a>(
        &'a self,
        role: &'a str,
    ) -> BoxFuture<'a, Result<Box<dyn ContentReader>, TargetError>> {
        self.connect_reader(role).boxed()
    }

    fn read_version(&self) -> BoxFuture<'_, Result<Option<TargetVersion>, TargetError>> {
        async move {
            let connection = self.connect("domicile-rights-surveyor").await?;
            let version = self
                .query_version(&connection)
                .await
                .map_err(|error| error.failure)?;
            // After a change in DNS, open connections still lead to the previous server.
            if self.scan_cache.observed_system().as_ref() != Some(&version.system) {
                *self.erase_connection.lock().await = None;
                *self.probe_connection.lock().await = None;
            }
            self.scan_cache.observe(&version);
            Ok(Some(version))
        }
        .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        async move {
            self.add_residue_exceptions(self.probe_all(subjects, erased).await)
                .await
        }
        .boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        let export = self.export_all(subject, writer);
        async move { Ok(self.without_empty_tenants(export.await?)) }.boxed()
    }

    fn table_columns<'a>(
        &'a self,
        tables: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<TableColumns>, TargetError>> {
        self.read_table_columns(tables).boxed()
    }

    fn resolve<'a>(
        &'a self,
        resolution: &'a Resolution,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Vec<Identifiers>>, TargetError>> {
        self.find_accounts(resolution, subjects).boxed()
    }

    fn opt_out<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        purposes: &'a [OptOutPurpose],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        apply_opt_outs(self.opt_outs.as_deref(), subjects, purposes).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        async { check_opt_outs(self.opt_outs.as_deref(), self.run_coverage_scan().await?).await }
            .boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_timeout_is_capped_at_operation_timeout() {
        let limits = ConnectorLimits::default();
        assert_eq!(timeout_for_tables(&limits, 2), Duration::from_secs(60));
        assert_eq!(timeout_for_tables(&limits, 64), Duration::from_secs(300));
    }
}
