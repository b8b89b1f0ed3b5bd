//! Copies the source database into the closed application database.
//!
//! `pg_restore` runs the source's code, such as check constraints, so it logs in as the import role.
//! The superuser then sets owners and grants, which runs no such code.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::TryStreamExt as _;
use postgres_protocol::escape::{escape_identifier as ident, escape_literal};
use tokio::process::Command;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, SimpleQueryMessage};

use super::inventory::{Inventory, OBJECTS_SQL};
use super::roles::ImportPlan;
use super::source::Source;
use super::target::Target;
use super::{ImportContext, MONEY_OPTION, query_value};
use crate::postgres::jobs::watch_tool;
use crate::postgres::session::{execute, redact_error};
use crate::postgres::{binaries, locale};
use domicile_shared::postgres::local::{IMPORT_ROLE, Login};

const DUMP_DIR: &str = "import";
const MAX_TOOL_ERRORS: usize = 16;
/// Limits the locks that one transaction holds.
const BATCH_SIZE: usize = 200;
/// The only parts of a tool's error that are reported once it handles rows, which errors can quote.
const KNOWN_CAUSES: [&str; 7] = [
    "No space left on device",
    "violates check constraint",
    "violates foreign key constraint",
    "could not create unique index",
    "permission denied",
    "out of shared memory",
    "connection",
];

pub const SEARCH_PATH_HINT: &str = "a function in a constraint or index may use unqualified names: at the source, run ALTER FUNCTION … SET search_path";

/// Removes the dump, which holds personal data that no erasure reaches.
pub async fn remove_dump(volume_root: &Path) -> std::io::Result<()> {
    match tokio::fs::remove_dir_all(volume_root.join(DUMP_DIR)).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[derive(Clone, Copy)]
pub struct DatabaseCopy<'a> {
    pub context: &'a ImportContext,
    pub plan: ImportPlan<'a>,
    pub source: &'a Source,
    pub target: &'a Target,
}

impl DatabaseCopy<'_> {
    /// Imports everything but the rows, and returns the blockers that this reveals.
    pub async fn rehearse(self) -> Vec<String> {
        let rehearsal = async {
            let errors = self.load(None).await?;
            if errors.is_empty() {
                self.set_privileges(self.source.client(), false).await?;
                let opened = self
                    .target
                    .client()
                    .batch_execute(&format!(
                        "BEGIN; {} {}",
                        self.plan.memberships_sql().0,
                        self.plan.open_database_sql()
                    ))
                    .await;
                execute(self.target.client(), "ROLLBACK").await?;
                opened.map_err(|e| schema_error(&e)).context(
                    "the store rejects a setting or membership of the source: change it there",
                )?;
            }
            anyhow::Ok(errors.iter().map(|error| format!("an object cannot be created without a superuser or in this image: change or drop it at the source ({error})")).collect())
        };
        Box::pin(rehearsal)
            .await
            .unwrap_or_else(|error| vec![format!("{error:#}")])
    }

    /// Copies the database as the open transaction of `snapshot` sees it.
    pub async fn run(self, snapshot: &Client) -> anyhow::Result<()> {
        let name: String = query_value(snapshot, "SELECT pg_export_snapshot()").await?;
        let errors = Box::pin(self.load(Some(&name))).await?;
        if !errors.is_empty() {
            bail!("pg_restore failed: {}", errors.join("; "));
        }
        self.set_privileges(snapshot, true).await?;
        execute(
            &self.context.connect(Login::Import).await?.client,
            &(self.plan.session_settings_sql() + "ANALYZE"),
        )
        .await
        .context("failed to analyze the tables")
    }

    /// Dumps and restores the schema and, given a snapshot, the rows. Returns the errors of `pg_restore`.
    async fn load(self, snapshot: Option<&str>) -> anyhow::Result<Vec<String>> {
        let ImportContext {
            tools,
            socket,
            database,
            ..
        } = self.context;
        self.prepare_database().await?;
        remove_dump(&tools.volume_root).await?;
        let (dir, has_rows) = (tools.volume_root.join(DUMP_DIR), snapshot.is_some());
        let jobs = format!(
            "--jobs={}",
            std::thread::available_parallelism().map_or(2, |cores| cores.get().clamp(2, 8))
        );
        let mut dump = binaries::command(&tools.binaries.dir, "pg_dump");
        dump.args([
            "--format=directory",
            "--compress=1",
            "--no-sync",
            "--no-password",
            "--no-privileges",
            "--no-publications",
            "--no-subscriptions",
            "--lock-wait-timeout=60s",
            "--exclude-schema=domicile",
            "--exclude-schema=domicile_import",
        ])
        .args(
            self.plan
                .source
                .extensions
                .iter()
                .flat_map(|e| &e.tables)
                .map(|table| format!("--exclude-table-data={table}")),
        )
        .args(["--dbname", &self.source.conninfo, "--file"])
        .arg(&dir);
        match snapshot {
            Some(name) => dump.args(["--snapshot", name, &jobs]),
            None => dump.arg("--schema-only"),
        };
        let (mut list, list_file) = (
            binaries::command(&tools.binaries.dir, "pg_restore"),
            dir.join("list"),
        );
        list.args(["--list", "--file"]).args([&list_file, &dir]);
        for (command, name) in [(dump, "pg_dump"), (list, "pg_restore")] {
            let errors = self.run_tool(command, name, has_rows).await?;
            if !errors.is_empty() {
                bail!("{name} failed: {}", errors.join("; "));
            }
        }
        let entries = tokio::fs::read(&list_file).await?;
        tokio::fs::write(
            &list_file,
            String::from_iter(
                String::from_utf8_lossy(&entries)
                    .split_inclusive('\n')
                    .filter(|line| is_restored(line, self.plan.source)),
            ),
        )
        .await?;
        let mut restore = binaries::command(&tools.binaries.dir, "pg_restore");
        restore
            .args([
                "--no-owner",
                "--no-privileges",
                "--no-tablespaces",
                "--no-password",
                "--dbname",
                database,
            ])
            .args(["--port", &socket.port.to_string(), "--host"])
            .arg(&socket.run_dir)
            .arg("--use-list")
            .args([&list_file, &dir])
            .envs(Login::Import.client_env(MONEY_OPTION));
        if has_rows {
            restore.args(["--exit-on-error", &jobs]);
        }
        let errors = self.run_tool(restore, "pg_restore", has_rows).await?;
        remove_dump(&tools.volume_root).await?;
        Ok(errors)
    }

    /// Creates the roles, an empty database and the extensions, whose scripts thus meet no user's objects.
    async fn prepare_database(self) -> anyhow::Result<()> {
        let (source, own_locale) = (
            self.plan.source,
            self.plan.request.spec.database.locale.as_ref(),
        );
        let mut options = format!(
            "ENCODING {}{}",
            escape_literal(&source.encoding),
            locale::create_options(own_locale.unwrap_or(&source.locale))
        );
        options.extend(
            source
                .icu_rules
                .as_ref()
                .filter(|_| own_locale.is_none())
                .map(|rules| format!(" ICU_RULES {}", escape_literal(rules))),
        );
        self.target.reset_database(&options).await?;
        execute(self.target.client(), &self.plan.create_roles_sql())
            .await
            .context("failed to create the roles")?;
        let mut sql = String::new();
        for extension in &source.extensions {
            let (name, schema) = (ident(&extension.name), ident(&extension.schema));
            if extension.schema != "pg_catalog" {
                sql += &format!(
                    "CREATE SCHEMA IF NOT EXISTS {schema} AUTHORIZATION {};",
                    ident(IMPORT_ROLE)
                );
            }
            sql += &format!("CREATE EXTENSION IF NOT EXISTS {name} SCHEMA {schema} CASCADE;");
        }
        let created = self
            .context
            .connect(Login::Superuser)
            .await?
            .client
            .batch_execute(&sql)
            .await;
        created
            .map_err(|e| schema_error(&e))
            .context("failed to create the extensions")
    }

    /// Returns the tool's errors, of which there is at least one if it failed.
    async fn run_tool(
        self,
        command: Command,
        name: &'static str,
        has_rows: bool,
    ) -> anyhow::Result<Vec<String>> {
        let mut errors: Vec<String> = Vec::new();
        let on_line = |line: &str| {
            if errors.len() >= MAX_TOOL_ERRORS {
                return;
            }
            if let Some(error) = line
                .strip_prefix(name)
                .and_then(|rest| rest.strip_prefix(": error: "))
            {
                errors.push(if has_rows {
                    redact(error)
                } else {
                    error.to_owned()
                });
            } else if let Some((error, statement)) =
                errors.last_mut().zip(line.strip_prefix("Command was: "))
            {
                error.extend([" in ", statement]);
            }
        };
        if Box::pin(watch_tool(
            command,
            name,
            &self.context.tools,
            None,
            Duration::MAX,
            on_line,
        ))
        .await?
        {
            errors.clear();
        } else if errors.is_empty() {
            errors.push("the process was killed".to_owned());
        }
        Ok(errors)
    }

    async fn set_privileges(self, source: &Client, has_rows: bool) -> anyhow::Result<()> {
        let (plan, store) = (self.plan, self.context.connect(Login::Superuser).await?);
        let sql = format!(
            "{OBJECTS_SQL} SELECT pg_get_userbyid(creator)::text, prefix, pg_get_userbyid(nullif(role, 0))::text, is_grantable \
             FROM statements WHERE (step < 5 OR {}) AND ({has_rows} OR prefix !~ ' LARGE OBJECT [0-9]') ORDER BY step",
            plan.source.store.major >= 17
        );
        // A database can have millions of large objects.
        let rows = source
            .query_raw(&sql, Vec::<String>::new())
            .await
            .map_err(|e| redact_error(&e))?;
        let mut batches = std::pin::pin!(rows.try_chunks(BATCH_SIZE));
        while let Some(batch) = batches.try_next().await.map_err(|e| redact_error(&e.1))? {
            let mut sql = String::new();
            for row in batch {
                let scope = match row
                    .try_get::<_, Option<&str>>(0)?
                    .map(|creator| plan.map_role(creator))
                {
                    None => String::new(),
                    Some(None) => continue,
                    Some(Some(creator)) => {
                        format!("ALTER DEFAULT PRIVILEGES FOR ROLE {} ", ident(creator))
                    }
                };
                sql.extend(plan.with_role(
                    &(scope + row.try_get::<_, &str>(1)?),
                    row.try_get(2)?,
                    row.try_get(3)?,
                ));
            }
            store
                .client
                .batch_execute(&sql)
                .await
                .map_err(|e| schema_error(&e))
                .context("failed to set owners and grants")?;
        }
        // Owners may have revoked their own privileges. These grants disappear with the role.
        let tables = plan.source.tables.iter().map(|table| {
            format!(
                "GRANT SELECT, INSERT, UPDATE, DELETE, TRUNCATE ON {} TO {};",
                table.name,
                ident(IMPORT_ROLE)
            )
        });
        for batch in Vec::from_iter(tables).chunks(BATCH_SIZE) {
            execute(&store.client, &batch.concat()).await?;
        }
        execute(&store.client, &plan.rename_policy_roles_sql()).await
    }

    /// Copies the values of the sequences, which logical replication omits.
    pub async fn copy_sequences(self, store: &Client) -> anyhow::Result<()> {
        for names in self.plan.source.sequences.chunks(BATCH_SIZE) {
            let reads = names.iter().map(|name| format!("SELECT format('SELECT setval(%L, %s, %L);', {}, last_value, is_called) FROM {name};", escape_literal(name)));
            let rows = self
                .source
                .client()
                .simple_query(&String::from_iter(reads))
                .await
                .map_err(|e| redact_error(&e))?;
            let writes = String::from_iter(rows.iter().filter_map(|message| match message {
                SimpleQueryMessage::Row(row) => row.get(0),
                _ => None,
            }));
            execute(store, &writes).await?;
        }
        Ok(())
    }

    /// Populates the materialized views, as their owners.
    pub async fn refresh_views(self) -> anyhow::Result<()> {
        let connection = self.context.connect(Login::Import).await?;
        execute(&connection.client, &self.plan.session_settings_sql()).await?;
        let mut pending = Vec::from_iter(&self.plan.source.views);
        // An empty view makes those that read it fail, which reveals the order.
        for name in &pending {
            execute(
                &connection.client,
                &format!("REFRESH MATERIALIZED VIEW {name} WITH NO DATA"),
            )
            .await?;
        }
        while let count @ 1.. = pending.len() {
            for name in std::mem::take(&mut pending) {
                match connection
                    .client
                    .batch_execute(&format!("REFRESH MATERIALIZED VIEW {name}; ANALYZE {name}"))
                    .await
                {
                    Err(e)
                        if e.code() == Some(&SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE)
                            && pending.len() + 1 < count =>
                    {
                        pending.push(name);
                    }
                    result => result
                        .map_err(|e| redact_error(&e))
                        .with_context(|| format!("failed to refresh {name}"))?,
                }
            }
        }
        Ok(())
    }
}

/// Keeps PostgreSQL's message, for statements that read no rows.
fn schema_error(error: &tokio_postgres::Error) -> anyhow::Error {
    error.as_db_error().map_or_else(
        || redact_error(error),
        |error| anyhow::anyhow!("{}", error.message()),
    )
}

fn redact(error: &str) -> String {
    let step = error.split(':').next().unwrap_or_default();
    if error.contains("does not exist") {
        return format!("{step} ({SEARCH_PATH_HINT})");
    }
    KNOWN_CAUSES
        .iter()
        .find(|cause| error.contains(*cause))
        .map_or_else(|| step.to_owned(), |cause| format!("{step} ({cause})"))
}

/// Returns whether `pg_restore` handles a line of its table of contents.
fn is_restored(line: &str, source: &Inventory) -> bool {
    let entry = line.splitn(4, ' ').nth(3).unwrap_or_default();
    let skipped = [
        "EXTENSION ",
        "COMMENT - EXTENSION ",
        "EVENT TRIGGER ",
        "COMMENT - EVENT TRIGGER ",
        "MATERIALIZED VIEW DATA ",
    ];
    !skipped.iter().any(|kind| entry.starts_with(kind))
        && source
            .extensions
            .iter()
            .all(|e| !entry.starts_with(&format!("SCHEMA - {} ", e.schema)))
}
