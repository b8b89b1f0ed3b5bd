//! A plain PostgreSQL server to import from, and the operator's part of an import.

use std::collections::BTreeSet;

use domicile::api::privacy_data_store::{ImportPhase, ImportStage, ImportStatus, InstanceRole};
use domicile_test_support::postgres_server::{PORT, PostgresServer};
use serde_json::{Value, json};

use crate::fixture::{Fixture, PASSWORD, poll_until, psql};

pub const GUIDE: &str = include_str!("../../../docs/stores/import.md");
pub const HBA: &str =
    "local all all trust\nlocal replication all trust\nhostssl all all all scram-sha-256\n";
pub const SETTINGS: &str = "wal_level = logical\nmax_slot_wal_keep_size = 10GB\nmax_prepared_transactions = 2\npassword_encryption = 'scram-sha-256'\n";
/// What an import changes at its source.
const TRACES_SQL: &str = "SELECT (SELECT count(*) FROM pg_replication_slots), (SELECT count(*) FROM pg_publication), to_regnamespace('domicile_import'), \
    ARRAY(SELECT aclexplode(coalesce(datacl, acldefault('d', datdba)))::text FROM pg_database WHERE datname = 'legacy' ORDER BY 1)";

/// Returns a code block of a manual page.
pub fn code_block(page: &str, language: &str, index: usize) -> String {
    let block = page
        .split(&format!("```{language}\n"))
        .nth(index + 1)
        .unwrap();
    block
        .split("```")
        .next()
        .unwrap()
        .replace("'PASSWORD'", &password_literal())
}

fn password_literal() -> String {
    format!("'{}'", PASSWORD.replace('\'', "''"))
}

/// A server with the database `legacy`, its owner `app`, and the roles `importer` and `eraser`.
pub struct Source {
    pub server: PostgresServer,
}

impl Source {
    pub async fn start(fixture: &Fixture, database_options: &str) -> Self {
        Self::in_server(
            PostgresServer::start(&crate::TEST_PROCESS, &fixture.ca, SETTINGS, HBA).await,
            database_options,
        )
        .await
    }

    pub async fn in_server(server: PostgresServer, database_options: &str) -> Self {
        let source = Self { server };
        let roles = ["app", "eraser"]
            .map(|role| format!("CREATE ROLE {role} LOGIN PASSWORD {};", password_literal()));
        for sql in [
            roles.concat(),
            code_block(GUIDE, "sql", 0),
            format!("CREATE DATABASE legacy OWNER app TEMPLATE template0 {database_options}"),
        ] {
            psql(&source.admin_conninfo("postgres"), &sql)
                .await
                .unwrap();
        }
        source
    }

    pub fn admin_conninfo(&self, database: &str) -> String {
        format!(
            "host={} port={PORT} user=postgres dbname={database}",
            self.server.dir.path().display()
        )
    }

    pub async fn admin(&self, sql: &str) -> String {
        psql(&self.admin_conninfo("legacy"), sql).await.unwrap()
    }

    pub async fn traces(&self) -> String {
        self.admin(TRACES_SQL).await
    }

    pub fn uri(&self, role: &str) -> String {
        let password = Vec::from_iter(PASSWORD.bytes().map(|byte| format!("%{byte:02X}"))).concat();
        format!(
            "postgresql://{role}:{password}@{}:{PORT}/legacy",
            self.server.address
        )
    }

    pub async fn sql(&self, role: &str, sql: &str) -> Result<String, String> {
        psql(&self.uri(role), sql).await
    }

    /// Gives a store that has not started `spec.import` with these `fields`, and its Secret.
    pub fn import_into(&self, fixture: &Fixture, mut fields: Value) {
        let dir = fixture.dir.path().join("import");
        std::fs::create_dir_all(&dir).unwrap();
        for (name, content) in [
            ("uri", &*self.uri("importer")),
            (
                "ca.crt",
                &std::fs::read_to_string(self.server.path("tls/ca.crt")).unwrap(),
            ),
            ("clearance.json", r#"{"erasureRoles": ["eraser"]}"#),
        ] {
            std::fs::write(dir.join(name), content).unwrap();
        }
        fields["uriFrom"] = json!({"secretKeyRef": {"name": "source", "key": "uri"}});
        fixture.update_store(|store| store.spec.import = serde_json::from_value(fields).unwrap());
    }
}

impl Fixture {
    pub fn import_until(&self, stage: ImportStage) {
        self.update_store(|store| {
            store.spec.import.as_mut().unwrap().until = stage;
            *store.metadata.generation.get_or_insert(0) += 1;
        });
    }

    /// Returns the report of the latest primary.
    pub fn import_status(&self) -> Option<ImportStatus> {
        let instances = self.store().status?.instances.into_iter();
        instances
            .filter(|i| i.role == Some(InstanceRole::Primary))
            .max_by_key(|i| i.term)?
            .import
    }

    pub async fn wait_for_import(&self, condition: impl Fn(&ImportStatus) -> bool) -> ImportStatus {
        let (mut status, mut printed) = (None, BTreeSet::new());
        let is_met = poll_until(async || {
            status = self.import_status();
            if let Some(ImportStatus {
                phase,
                message,
                blockers,
                ..
            }) = &status
                && printed.insert((message.clone(), blockers.clone()))
            {
                println!("import: {phase:?}: {message} {blockers:?}");
            }
            status.as_ref().is_some_and(&condition)
        })
        .await;
        assert!(is_met, "{status:#?}");
        status.unwrap()
    }

    pub async fn wait_for_phase(&self, phase: ImportPhase) -> ImportStatus {
        self.wait_for_import(|status| status.phase == phase).await
    }
}
