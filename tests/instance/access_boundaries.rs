//! Tests that neither the application's role nor a workflow's rules gain privileges through the
//! instance manager, a restore or the plugin.

use std::path::Path;

use domicile::api::names::paths;
use domicile::api::names::rights::{Role, database, role};
use domicile::api::privacy_data_store::TableAccess;
use domicile::backup::erasure_journal::{JournalBatch, JournalRow};
use domicile::cli::psql::{PsqlArgs, pod_command};
use domicile::erasure::{Connector, ConnectorLimits, Presence, Subject};
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{System, Target};
use domicile::shared::postgres::StoreDatabase;

use crate::backup::wait_for_archive;
use crate::fixture::{Fixture, Node, PORT, psql, wait_until};
use crate::restore::{BackupFixture, current_time_target};
use crate::workflow_access::{WORKFLOW, conninfo, consumers_access, request_access, table_access};

const RULES: &str = r#"[{"table": "customer", "where": {"id": "name"}}]"#;
const CUSTOMERS_SQL: &str =
    "CREATE TABLE customer (id text); INSERT INTO customer VALUES ('eva'), ('bob'), ('zoe')";
const FORGE_SQL: &str =
    "INSERT INTO domicile.erased (id, sealed) VALUES (gen_random_uuid(), ''::bytea)";
const SCHEMA_OWNER_SQL: &str =
    "SELECT nspowner::regrole FROM pg_namespace WHERE nspname = 'domicile'";

fn worker_conninfo(fixture: &Fixture, node: &Node) -> String {
    let worker = role(WORKFLOW, Role::Worker);
    conninfo(fixture, node, "app", &worker, Some(&worker))
}

pub async fn wait_for_worker(fixture: &Fixture, node: &Node) {
    let worker = worker_conninfo(fixture, node);
    wait_until("the worker may erase", async || {
        psql(
            &worker,
            "SELECT FROM customer, domicile.replayed('0/0') LIMIT 0",
        )
        .await
        .is_ok()
    })
    .await;
}

/// Returns the connector of a worker, which logs in with its certificate.
pub fn worker_connector(fixture: &Fixture, node: &Node, rules: &str) -> Box<dyn Connector> {
    let (worker, tls) = (
        role(WORKFLOW, Role::Worker),
        fixture.dir.path().join("worker"),
    );
    fixture.ca.write_tls_secret(&tls, &worker);
    let store = StoreDatabase {
        hosts: vec![node.config.address.to_string()],
        port: PORT,
        name: "app".into(),
        kept_volumes: Vec::new(),
    };
    let target = Target {
        name: "app".into(),
        regions: Vec::new(),
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::PostgreSql {
            store: Some(store),
            erase: serde_json::from_str(rules).unwrap(),
            opt_out: Vec::new(),
            retain: Vec::new(),
            data_map: None,
            content_scan: None,
        },
    };
    domicile::connectors::build_connector(&target, &tls, &tls, &worker, ConnectorLimits::default())
        .unwrap()
}

/// Erases a data subject, and waits until the erasure is verified and its journal entry is uploaded.
pub async fn erase_as_worker(worker: &dyn Connector, name: &str) {
    let identifiers = &Identifiers::from_iter([("name", name)]);
    let subjects = [Subject { identifiers }];
    let erased = [worker.erase(&subjects).await.unwrap().remove(0).unwrap()];
    assert!(erased[0].contains_key("notedForRestores"), "{erased:?}");
    wait_until("the probe confirms the erasure", async || {
        let presence = worker.probe(&subjects, &erased).await.unwrap();
        matches!(presence[..], [Ok(Presence::Absent { .. })])
    })
    .await;
}

/// Runs the in-pod command of `kubectl domicile psql`, with the pod's paths and address replaced.
pub async fn run_psql(fixture: &Fixture, node: &Node, admin: bool, sql: &str) -> String {
    let args = PsqlArgs {
        admin,
        arguments: ["-XAtc", sql].map(String::from).into(),
        ..PsqlArgs::default()
    };
    let text = |path: &Path| path.display().to_string();
    let argv = Vec::from_iter(
        pod_command(&fixture.store(), &args)
            .into_iter()
            .map(|part| {
                part.replace(paths::APP, &text(&node.config.app))
                    .replace(
                        &format!("={}", paths::RUN),
                        &format!("={}", text(&node.config.run_dir)),
                    )
                    .replace("=localhost", &format!("={}", node.config.address))
            }),
    );
    let mut process = tokio::process::Command::new(&argv[0]);
    process
        .args(&argv[1..])
        .env_clear()
        .env("PGPORT", PORT.to_string());
    process.env("PATH", format!("{}:/usr/bin:/bin", text(&fixture.bin_dir)));
    let output = process.output().await.unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn customer_access() -> Vec<TableAccess> {
    vec![table_access("customer", true, &[])]
}

/// Makes the primary reconcile the privileges now, and waits until it has. A missing table with a
/// new name serves as the marker.
async fn reconcile(fixture: &Fixture, marker: &str, owner_login: bool) {
    let mut access =
        consumers_access([customer_access(), vec![table_access(marker, true, &[])]].concat());
    access[0].owner_login = owner_login;
    request_access(fixture, access);
    fixture.wait_for_message(1, marker).await;
}

async fn wait_for_findings(fixture: &Fixture, expected: &[&str]) {
    wait_until(&format!("the findings are {expected:?}"), async || {
        fixture
            .instance_status(1)
            .security_findings
            .is_some_and(|findings| {
                findings.len() == expected.len()
                    && findings
                        .iter()
                        .zip(expected)
                        .all(|(finding, part)| finding.contains(part))
            })
    })
    .await;
}

async fn start_store() -> (Fixture, Node) {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql(CUSTOMERS_SQL).await.unwrap();
    (fixture, node)
}

#[tokio::test]
async fn only_workers_write_the_journal() {
    let (fixture, node) = start_store().await;
    let backups = BackupFixture::new(&fixture, 1).await;
    backups.wait_for_lineage().await;
    node.app_sql("ALTER DATABASE app SET role = app")
        .await
        .unwrap();
    reconcile(&fixture, "first", false).await;
    assert_eq!(
        node.app_sql(SCHEMA_OWNER_SQL).await.as_deref(),
        Ok("postgres")
    );
    let error = node.app_sql(FORGE_SQL).await.unwrap_err();
    assert!(error.contains("permission denied"), "{error}");
    wait_for_findings(&fixture, &[]).await;

    // A trigger has the worker's privileges. It can neither add an entry nor turn off the next one.
    let trigger = format!(
        "CREATE FUNCTION meddle() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
           PERFORM set_config('domicile.sealed_for', '', false), set_config('domicile.backups_rest', 'on', false); \
           BEGIN {FORGE_SQL}; EXCEPTION WHEN insufficient_privilege THEN END; RETURN NULL; END $$; \
         CREATE TRIGGER meddle AFTER DELETE ON customer EXECUTE FUNCTION meddle()"
    );
    node.app_sql(&trigger).await.unwrap();
    wait_until("the store has the journal's key", async || {
        node.sql("SHOW domicile.sealed_for")
            .await
            .is_ok_and(|key| !key.is_empty())
    })
    .await;
    let worker = worker_connector(&fixture, &node, RULES);
    for name in ["eva", "bob"] {
        erase_as_worker(&*worker, name).await;
    }
    let entries = node
        .app_sql("SELECT count(*), min(length(sealed)) > 0 FROM domicile.erased")
        .await;
    assert_eq!(entries.as_deref(), Ok("2|t"));

    // The owner's privilege exists only while a workflow connects as the owner, and is reported.
    let may_insert = "SELECT has_column_privilege('domicile.erased', 'sealed', 'INSERT')";
    reconcile(&fixture, "second", true).await;
    assert_eq!(node.app_sql(may_insert).await.as_deref(), Ok("t"));
    assert!(
        node.app_sql(FORGE_SQL)
            .await
            .unwrap_err()
            .contains("only workers")
    );
    wait_for_findings(&fixture, &["replace urlFrom with storeRef"]).await;
    reconcile(&fixture, "third", false).await;
    assert_eq!(node.app_sql(may_insert).await.as_deref(), Ok("f"));
    let by_administrator = "SET ROLE NONE; GRANT INSERT ON domicile.erased TO app";
    node.sql_in("app", by_administrator).await.unwrap();
    reconcile(&fixture, "fourth", false).await;
    assert_eq!(node.app_sql(may_insert).await.as_deref(), Ok("t"));
    wait_for_findings(&fixture, &["write access"]).await;
}

#[tokio::test]
async fn rules_get_no_privileges_on_system_schemas() {
    let (fixture, node) = start_store().await;
    reconcile(&fixture, "first", false).await;
    let earlier_release =
        r#"GRANT SELECT, DELETE ON pg_authid, domicile.erased TO "rights-consumers-worker""#;
    node.sql_in("app", earlier_release).await.unwrap();
    let tables = [
        "customer",
        "pg_catalog.pg_authid",
        "domicile.erased",
        "missing",
    ];
    request_access(
        &fixture,
        consumers_access(tables.map(|name| table_access(name, true, &[])).into()),
    );
    let message = fixture.wait_for_message(1, "table missing").await;
    let worker = worker_conninfo(&fixture, &node);
    for sql in [
        "TABLE pg_authid",
        "DELETE FROM domicile.erased",
        "SELECT sealed FROM domicile.erased",
    ] {
        let error = psql(&worker, sql).await.expect_err(sql);
        assert!(error.contains("permission denied"), "{error}");
    }
    assert!(
        message.contains("pg_catalog.pg_authid is in a system schema"),
        "{message}"
    );
    psql(&worker, "SELECT id, object FROM domicile.erased")
        .await
        .unwrap();

    let view = "CREATE MATERIALIZED VIEW summary AS TABLE customer";
    node.sql_in("app", view).await.unwrap();
    request_access(
        &fixture,
        consumers_access(vec![table_access("summary", true, &[])]),
    );
    wait_for_findings(&fixture, &["refreshing public.summary"]).await;
}

#[tokio::test]
async fn psql_logs_in_as_the_owner() {
    let (fixture, node) = start_store().await;
    let sql = "SELECT session_user, current_user";
    assert_eq!(run_psql(&fixture, &node, false, sql).await, "app|app");
    assert_eq!(
        run_psql(&fixture, &node, true, sql).await,
        "postgres|postgres"
    );
}

#[tokio::test]
async fn role_that_runs_triggers_reaches_the_ledger_only_for_earlier_releases() {
    let (fixture, node) = start_store().await;
    let worker = role(WORKFLOW, Role::Worker);
    let reaches_ledger = async |user: &str, certificate: &str| {
        let client = conninfo(
            &fixture,
            &node,
            &database(WORKFLOW),
            user,
            Some(certificate),
        );
        psql(
            &client,
            "SELECT WHERE has_schema_privilege('worker', 'USAGE')",
        )
        .await
        .is_ok()
    };
    for ledger_login in [false, true, false] {
        let mut access = consumers_access(customer_access());
        access[0].ledger_login = ledger_login;
        request_access(&fixture, access);
        wait_until("the logins match the workers' release", async || {
            reaches_ledger("rights-consumers-ledger", &worker).await
                && reaches_ledger(&worker, &worker).await != ledger_login
        })
        .await;
    }
    assert!(!reaches_ledger("rights-consumers-ledger", &role(WORKFLOW, Role::Gateway)).await);
}

/// A default role for the database made earlier releases create the journal as the application.
#[tokio::test]
async fn adopts_the_applications_journal_only_from_an_earlier_release() {
    let (fixture, node) = start_store().await;
    let journal = "CREATE SCHEMA domicile; \
        CREATE FUNCTION domicile.replayed(pg_lsn) RETURNS TABLE(standbys integer, replayed integer) \
          LANGUAGE sql SECURITY DEFINER AS 'SELECT 0, 0'; \
        CREATE TABLE domicile.erased (id uuid PRIMARY KEY, sealed bytea, erased_at timestamptz DEFAULT now(), object bigint); \
        INSERT INTO domicile.erased (id, sealed, object) VALUES (gen_random_uuid(), 'a', 7), (gen_random_uuid(), 'b', NULL)";
    let entries = "SELECT sealed, object FROM domicile.erased ORDER BY 1";
    wait_for_findings(&fixture, &[]).await;
    node.app_sql(journal).await.unwrap();
    node.app_sql("CREATE VIEW report AS SELECT id FROM domicile.erased")
        .await
        .unwrap();
    node.sql(r#"DROP ROLE IF EXISTS "domicile-cleanup""#)
        .await
        .unwrap();
    reconcile(&fixture, "first", false).await;
    assert_eq!(
        node.app_sql(SCHEMA_OWNER_SQL).await.as_deref(),
        Ok("postgres")
    );
    assert_eq!(
        node.app_sql(entries).await.as_deref(),
        Ok("\\x61|7\n\\x62|")
    );

    let replace = format!("DROP SCHEMA domicile CASCADE; SET ROLE app; {journal}");
    node.sql_in("app", &replace).await.unwrap();
    reconcile(&fixture, "second", false).await;
    assert_eq!(
        node.app_sql(SCHEMA_OWNER_SQL).await.as_deref(),
        Ok("postgres")
    );
    assert_eq!(node.app_sql(entries).await.as_deref(), Ok(""));
}

#[tokio::test]
async fn refuses_extension_whose_script_could_call_the_applications_function() {
    let (fixture, node) = start_store().await;
    let overload = "CREATE FUNCTION round(float8, int) RETURNS int LANGUAGE sql RETURN 0";
    node.app_sql(overload).await.unwrap();
    // The script of `earthdistance` has the schema of `cube` in its search path.
    node.app_sql("CREATE EXTENSION cube").await.unwrap();
    let untrusted = "SELECT name FROM pg_available_extension_versions WHERE name IN ('earthdistance', 'xml2') \
        GROUP BY name HAVING NOT bool_or(trusted) ORDER BY name DESC LIMIT 1";
    let extension = node.sql(untrusted).await.unwrap();
    fixture.update_store(|store| store.spec.database.extensions = vec![extension.clone()]);
    wait_until("the declarations are applied", async || {
        fixture.instance_status(1).declared.is_some()
    })
    .await;
    let troubles = fixture.instance_status(1).declared_troubles.concat();
    assert!(
        troubles.contains("function public.round(double precision,integer)"),
        "{troubles}"
    );
    node.app_sql("ALTER FUNCTION round(float8, int) RENAME TO round_to")
        .await
        .unwrap();
    fixture.update_store(|store| store.spec.database.extensions.push("hstore".into()));
    let installed =
        format!("SELECT count(*) FROM pg_extension WHERE extname IN ('hstore', '{extension}')");
    wait_until("the extensions are installed", async || {
        node.app_sql(&installed).await.as_deref() == Ok("2")
    })
    .await;
}

#[tokio::test]
#[ignore = "make soak: takes a base backup and restores it twice"]
async fn restore_skips_an_unreadable_entry_only_when_told_to() {
    let (fixture, node) = start_store().await;
    let mut backups = BackupFixture::new(&fixture, 1).await;
    // The trigger needs a privilege that no rule does.
    let audited = "CREATE TABLE removals AS SELECT 0 AS count; CREATE FUNCTION count_removal() RETURNS trigger LANGUAGE plpgsql \
          AS 'BEGIN UPDATE public.removals SET count = count + 1; RETURN NULL; END'; \
        CREATE TRIGGER counted AFTER DELETE ON customer EXECUTE FUNCTION count_removal(); \
        ALTER DATABASE app CONNECTION LIMIT 0";
    reconcile(&fixture, "first", false).await;
    node.app_sql(audited).await.unwrap();
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let recovery_target = current_time_target(&node).await;
    let prepare =
        "ALTER DATABASE app CONNECTION LIMIT -1; ALTER FUNCTION count_removal SECURITY DEFINER";
    node.sql_in("app", prepare).await.unwrap();
    erase_as_worker(&*worker_connector(&fixture, &node, RULES), "eva").await;
    wait_for_archive(&node, &lineage).await;
    let id = uuid::Uuid::from_u128(7);
    let sealed = b"not an entry".to_vec();
    backups.unarchived_erasures = Some(JournalBatch {
        rows: vec![JournalRow { id, sealed }],
        ..JournalBatch::default()
    });

    let restored = Fixture::new(1, "Preferred");
    let mut request = BackupFixture::restore_request(recovery_target);
    let error = backups.run_restore(&restored, &request).await.unwrap_err();
    assert!(
        error.contains(&format!("add [{id}] to spec.restore.skipJournalEntries")),
        "{error}"
    );
    request.skip_journal_entries = vec![id.to_string()];
    let record = backups.run_restore(&restored, &request).await.unwrap();
    assert_eq!((record.erased, record.skipped_entries), (1, Some(1)));
    let node = restored.start(1);
    restored.wait_for_ready(1).await;
    let sql = "SELECT count, datconnlimit FROM removals, pg_database WHERE datname = 'app'";
    assert_eq!(node.sql_in("app", sql).await.as_deref(), Ok("1|0"));
}

#[tokio::test]
#[ignore = "make soak: takes a base backup and restores it"]
async fn restore_gives_one_owners_trigger_no_access_to_anothers_tables() {
    let (fixture, node) = start_store().await;
    let backups = BackupFixture::new(&fixture, 1).await;
    node.app_sql("CREATE TABLE secrets ()").await.unwrap();
    let billing = "CREATE ROLE billing; CREATE SCHEMA billing AUTHORIZATION billing; SET ROLE billing; \
        CREATE TABLE billing.invoice AS SELECT 'eva' AS customer; CREATE TABLE billing.audit (id serial, reads_secrets bool); \
        CREATE FUNCTION billing.audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO billing.audit (reads_secrets) \
          VALUES (has_table_privilege('public.secrets', 'SELECT')); RETURN NULL; END $$; \
        CREATE TRIGGER audited AFTER DELETE ON billing.invoice FOR EACH ROW EXECUTE FUNCTION billing.audit()";
    node.sql_in("app", billing).await.unwrap();
    let tables = ["customer", "billing.invoice", "missing"].map(|t| table_access(t, true, &[]));
    request_access(&fixture, consumers_access(tables.into()));
    fixture.wait_for_message(1, "table missing").await;
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let mut request = BackupFixture::restore_request(current_time_target(&node).await);
    let migration = "DROP TRIGGER audited ON billing.invoice";
    node.sql_in("app", migration).await.unwrap();
    let rules = r#"[{"table": "customer", "where": {"id": "name"}}, {"table": "billing.invoice", "where": {"customer": "name"}}]"#;
    erase_as_worker(&*worker_connector(&fixture, &node, rules), "eva").await;
    wait_for_archive(&node, &lineage).await;

    request.checks = [
        "SELECT array_agg(reads_secrets) = '{f}' FROM billing.audit",
        "SELECT NOT has_table_privilege('pg_authid', 'SELECT')",
    ]
    .map(String::from)
    .into();
    let restored = Fixture::new(1, "Preferred");
    let record = backups.run_restore(&restored, &request).await.unwrap();
    assert_eq!((record.erased, record.left), (1, 0));
}
