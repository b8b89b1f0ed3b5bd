//! The connector for MySQL and MariaDB, which erases and exports a data subject's rows. Each rule
//! of the target selects the rows of one table. An erasure covers all tables in one transaction.
//!
//! MySQL compares leniently (`Ada` equals `ada`), so the connector itself decides whether two
//! values are equal. Erasures and probes (the reads that verify an erasure) use separate cached
//! connections. A connection in an uncertain state is never reused.
//!
//! - `erase`: locks the matching rows, and deletes or clears them
//! - `probe`: verifies an erasure
//! - `export`: streams the matching rows into an export
//! - `opt_out`: writes and verifies opt-outs
//! - `resolution`: looks up a data subject's accounts
//! - `retention`: counts the rows that `retain` rules keep
//! - `content_reader`: reads whole tables in ranges
//! - `checks`: tests the rules against the live server
//! - [`catalog`]: parses the table definitions
//! - `schema`: reads the definitions of all tables
//! - [`rules`]: resolves the rules against those definitions
//! - `related_tables`: reads the tables that foreign keys link to the rules' tables
//! - [`row_query`]: finds candidate rows
//! - [`columns`]: compares column values with identifiers, to decide which candidates match
//! - `cleared_column`: builds the SQL that erases one column of a row
//! - `shared_rows`: keeps the parent rows that other data subjects also reference
//! - `table_columns`: lists column names for the filter that withholds values from exports
//! - `binlog`: estimates how long binary logs retain deleted rows
//! - `connection`: runs statements with fixed session settings and timeouts
//! - `login`: authenticates with a password or an IAM token
//! - `url`: parses the connection URL
//! - `error`: classifies MySQL's errors

mod binlog;
mod catalog;
mod checks;
mod cleared_column;
mod columns;
mod connection;
mod content_reader;
mod erase;
mod error;
mod export;
mod guards;
mod login;
mod opt_out;
mod probe;
mod related_tables;
mod resolution;
mod retention;
mod row_query;
mod rules;
mod schema;
mod shared_rows;
mod table_columns;
mod url;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::Mutex;

use self::catalog::{Catalog, ForeignKeyRows, QualifiedName};
use self::connection::MySqlConnection;
pub use self::login::MySqlAddress;
use self::login::MySqlLogin;
use self::related_tables::FOREIGN_KEYS_MAX_AGE;
use self::rules::{ResolvedRule, qualified_name, resolve_rules};
use crate::bisection::{BatchItem, ConnectorError, PendingResults, validate_subjects};
use crate::connector::{
    Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults, declared_residue,
};
use crate::content_scan::reader::ContentReader;
use crate::credentials::CredentialsVersion;
use crate::export::{ExportWriter, TableColumns};
use crate::guards::{ErasureGuards, TargetVersion};
use crate::opt_out::{SqlOptOuts, apply_opt_outs, check_opt_outs};
use crate::schema::Schema;
use domicile_api::rights_targets::{IdentifierRequirements, OptOutPurpose, TableErasure};
use domicile_api::table_name;
use domicile_requests::evidence::Evidence;
use domicile_requests::model::{Finding, Identifiers};
use domicile_requests::residue::ResidueBound;
use domicile_requests::workflow_file::{Resolution, Target};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Maximum number of data subjects per transaction. It limits the length of conditions, and how
/// many others are affected when one data subject makes the transaction fail.
const MAX_BATCH_SIZE: usize = 256;

/// The connector for one MySQL or MariaDB server.
pub struct MySqlConnector {
    login: MySqlLogin,
    rules: Vec<TableErasure>,
    /// The identifiers that a request must carry for these rules.
    requirements: IdentifierRequirements,
    /// The names of the identifiers that each rule uses.
    rule_identifiers: Vec<Vec<String>>,
    /// The target's `residueDays`: how long erased data is declared to remain in files and backups.
    residue: Option<Residue>,
    limits: ConnectorLimits,
    erase_connection: Mutex<Option<MySqlConnection>>,
    probe_connection: Mutex<Option<MySqlConnection>>,
    /// The foreign keys of all tables of the listed databases, and when they were read.
    foreign_keys: Mutex<Option<(Instant, Arc<ForeignKeyRows>)>>,
    opt_outs: Option<Box<SqlOptOuts>>,
    /// Whether `rules` record opt-outs instead of erasing data.
    writes_opt_outs: bool,
    /// Resolves the target's `retain` rules. Its connections stay unused.
    retained: Option<Box<Self>>,
}

/// Quotes an SQL identifier.
fn quote_identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Quotes a table name from the workflow, which may be qualified with a database.
fn quote_table_name(name: &str) -> String {
    match table_name::split(name) {
        (Some(schema), table) => {
            format!("{}.{}", quote_identifier(&schema), quote_identifier(&table))
        }
        (None, table) => quote_identifier(&table),
    }
}

impl MySqlConnector {
    /// Creates the connector without connecting.
    #[must_use]
    pub fn new(
        target: &Target,
        rules: &[TableErasure],
        credentials_dir: &Path,
        limits: ConnectorLimits,
    ) -> Self {
        Self {
            login: MySqlLogin {
                credentials_dir: credentials_dir.join(&target.name),
                settings: target.login.clone(),
                address: None,
            },
            rules: rules.to_vec(),
            requirements: target.system.requirements(),
            rule_identifiers: target.system.needs(),
            residue: declared_residue(target),
            limits,
            erase_connection: Mutex::new(None),
            probe_connection: Mutex::new(None),
            foreign_keys: Mutex::new(None),
            opt_outs: None,
            writes_opt_outs: false,
            retained: None,
        }
    }

    /// Connects to `address` instead of the URL in the target's credentials.
    #[must_use]
    pub fn with_address(mut self, address: MySqlAddress) -> Self {
        self.login.address = Some(address);
        self
    }

    /// Returns the data subjects whose identifiers are usable, and a result slot for every input.
    /// The slot of an unusable one already holds its error.
    fn partition_subjects<'a, T>(
        &self,
        subjects: &'a [Subject<'a>],
    ) -> (Vec<BatchItem<'a>>, PendingResults<T>) {
        validate_subjects(subjects, &self.requirements, &self.rule_identifiers)
    }

    /// Takes the connection out of the cache `slot`, or opens a new one. Also returns whether the
    /// connection is reused.
    ///
    /// The cache stays empty during the operation, so that a canceled operation cannot leave an
    /// open transaction in it.
    async fn acquire_connection(
        &self,
        slot: &mut Option<MySqlConnection>,
        program_name: &str,
    ) -> Result<(MySqlConnection, bool), ConnectorError> {
        if let Some(mut connection) = slot.take() {
            if connection.credentials == CredentialsVersion::read(&self.login.credentials_dir) {
                let idle_since = connection.idle_since;
                let ping = connection.execute("DO 1", "check the connection");
                if self.limits.is_connection_alive(idle_since, ping).await {
                    return Ok((connection, true));
                }
            }
            // The URL may now point to another server.
            *self.foreign_keys.lock().await = None;
        }
        let result = MySqlConnection::open(&self.login, &self.limits, program_name).await;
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
        slot: &Mutex<Option<MySqlConnection>>,
        client_name: &str,
        operation: impl Fn(MySqlConnection) -> F,
    ) -> Result<T, ConnectorError>
    where
        F: Future<Output = (Result<T, ConnectorError>, MySqlConnection)>,
    {
        let mut slot = slot.lock().await;
        loop {
            let (connection, reused) = self.acquire_connection(&mut slot, client_name).await?;
            let (result, mut connection) = Box::pin(operation(connection)).await;
            let is_usable = match result.as_ref().err() {
                None => true,
                Some(error) if reused && error.allows_reconnect() => continue,
                Some(error) if error.connection_broken => false,
                Some(_) => connection
                    .execute("ROLLBACK", "roll back the transaction")
                    .await
                    .is_ok(),
            };
            connection.idle_since = tokio::time::Instant::now();
            *slot = is_usable.then_some(connection);
            return result;
        }
    }

    /// Reads the catalog and resolves the rules for an erasure or a probe.
    async fn load_rules(
        &self,
        connection: &mut MySqlConnection,
    ) -> Result<(Vec<ResolvedRule>, Catalog), ConnectorError> {
        if self.rules.iter().all(|rule| rule.referenced_by.is_empty()) {
            return self
                .resolve_with_catalog(connection, FOREIGN_KEYS_MAX_AGE, Vec::new())
                .await;
        }
        // An invisible foreign key, or one that is newer than the cache, would make a shared row
        // appear to belong to one data subject.
        if let Some(grant) = self.missing_catalog_grant(connection).await? {
            let detail = format!(
                "referencedBy requires that the database user can see all foreign keys, to check whether a row is shared: {grant}"
            );
            return Err(ConnectorError::for_batch(TargetError::new(
                FailureReason::Refused,
                detail,
            )));
        }
        self.resolve_with_catalog(connection, Duration::ZERO, Vec::new())
            .await
    }

    /// Reads the listed tables and those in `names` from the catalog, and resolves the rules
    /// against them. The foreign keys of other tables may be up to `max_age` old.
    async fn resolve_with_catalog(
        &self,
        connection: &mut MySqlConnection,
        max_age: Duration,
        mut names: Vec<QualifiedName>,
    ) -> Result<(Vec<ResolvedRule>, Catalog), ConnectorError> {
        let database = connection.database.clone();
        names.extend(
            self.rules
                .iter()
                .map(|r| qualified_name(&r.table, &database)),
        );
        names.sort_unstable();
        names.dedup();
        let foreign_keys = self.foreign_keys(connection, max_age).await?;
        let catalog = connection.read_catalog(&names, &foreign_keys).await?;
        let mut rules =
            resolve_rules(&self.rules, &catalog, &database).map_err(ConnectorError::for_batch)?;
        for column in rules.iter_mut().flat_map(|rule| &mut rule.cleared_columns) {
            column.overwrites_null = self.writes_opt_outs;
        }
        Ok((rules, catalog))
    }

    /// Returns the timeout for statements that may read many rows. It is long, because the server
    /// keeps running a statement that the client has abandoned.
    fn query_timeout(&self) -> Duration {
        self.limits.response
    }
}

impl Connector for MySqlConnector {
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
        self.erase_subjects(subjects, guards).boxed()
    }

    fn read_schema(&self) -> BoxFuture<'_, Result<Schema, TargetError>> {
        self.read_all_tables().boxed()
    }

    fn open_reader<'a>(
        &'a self,
        _role: &'a str,
    ) -> BoxFuture<'a, Result<Box<dyn ContentReader>, TargetError>> {
        self.connect_reader().boxed()
    }

    fn read_version(&self) -> BoxFuture<'_, Result<Option<TargetVersion>, TargetError>> {
        async move {
            let name = "domicile-rights-checker";
            let mut connection = MySqlConnection::open(&self.login, &self.limits, name).await?;
            let version = self.query_version(&mut connection).await;
            version.map(Some).map_err(|error| error.failure)
        }
        .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.probe_subjects(subjects, erased).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_subject(subject, writer).boxed()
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
        async { check_opt_outs(self.opt_outs.as_deref(), self.check_target().await?).await }.boxed()
    }

    fn read_residue_bounds(&self) -> BoxFuture<'_, Result<Vec<ResidueBound>, TargetError>> {
        self.read_binlog_bound().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
