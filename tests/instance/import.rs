//! Imports from a plain PostgreSQL server, and the manual's guides for moving in and out.

pub mod faults;
pub mod source;

use domicile::api::privacy_data_store::ImportPhase::{
    Blocked, Canceled, Checked, Completed, Mismatch, Releasing, Synchronized, Verifying,
};
use domicile::api::privacy_data_store::ImportStage;
use domicile::backup::base_backup::RecoveryTarget;
use domicile_test_support::postgres_server::{self, PostgresServer};
use serde_json::json;
use tokio::process::Command;

use self::source::{GUIDE, HBA, Source, code_block};
use crate::fixture::{Fixture, Node, PORT, captured_logs, postgres_bin_dir, psql, wait_until};
use crate::restore::current_time_target;
use crate::restore::fixture::BackupFixture;
use crate::workflow_access::{consumers_access, request_access};

const CUSTOMERS_SQL: &str = "CREATE TABLE customer (id serial PRIMARY KEY, name text); INSERT INTO customer (name) VALUES ('adams'), ('baker')";
const APP_VIEW_SQL: &str = "SELECT string_agg(name, ', ' ORDER BY name), current_setting('timezone'), current_setting('search_path'), \
    current_setting('shop.edition'), (TABLE day_count) FROM customer";

pub fn admin_conninfo(node: &Node) -> String {
    format!(
        "host={} port={PORT} user=postgres dbname=app",
        node.config.run_dir.display()
    )
}

/// Returns the sorted statements of a dump, which has the rows, sequences, owners and grants.
async fn dump(fixture: &Fixture, conninfo: &str) -> Vec<String> {
    let mut command = Command::new(fixture.bin_dir.join("pg_dump"));
    let output = command
        .args(["--exclude-schema=domicile*", conninfo])
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let lines = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with(['-', '\\']));
    // Later versions have another privilege, and qualify fewer names.
    let mut lines = Vec::from_iter(lines.map(|line| {
        line.replace(",MAINTAIN", "")
            .replace(
                "SELECT,INSERT,REFERENCES,DELETE,TRIGGER,TRUNCATE,UPDATE",
                "ALL",
            )
            .replace("\"Event Log\".", "")
    }));
    lines.sort();
    lines
}

async fn assert_online_import_is_intact(fixture: Fixture) {
    let source = Source::start(&fixture, "LOCALE_PROVIDER icu ICU_LOCALE 'en-US'").await;
    source.admin(include_str!("import/schema.sql")).await;
    source.import_into(&fixture, json!({}));
    fixture.update_store(|store| store.spec.database.extensions = vec!["citext".into()]);
    let (before, node) = (source.traces().await, fixture.start(1));
    let differences = fixture.wait_for_phase(Checked).await.differences;
    assert!(
        matches!(&differences[..], [a, b, c] if a.ends_with("watcher") && b.ends_with("none for app") && c.ends_with(": synchronous_commit")),
        "{differences:?}"
    );
    assert_eq!(source.traces().await, before);

    fixture.import_until(ImportStage::Synchronized);
    assert_eq!(
        fixture.wait_for_phase(Synchronized).await.lag_seconds,
        Some(0)
    );
    assert!(
        node.app_sql("SELECT")
            .await
            .unwrap_err()
            .contains("permission denied")
    );
    source
        .sql(
            "app",
            "INSERT INTO customer (tenant, name) VALUES (1, 'Miller')",
        )
        .await
        .unwrap();
    let expected = source.sql("app", APP_VIEW_SQL).await.unwrap();
    assert!(expected.starts_with("adams, Miller, Zeller|America/New_York|"));

    fixture.import_until(ImportStage::CutOver);
    fixture.wait_for_phase(Completed).await;
    assert_eq!(node.app_sql(APP_VIEW_SQL).await.unwrap(), expected);
    assert_eq!(node.app_sql("SHOW synchronous_commit").await.unwrap(), "on");
    assert!(
        source
            .sql("app", "SELECT")
            .await
            .unwrap_err()
            .contains("permission denied")
    );
    source.sql("eraser", "SELECT").await.unwrap();
    assert!(source.traces().await.starts_with("0|0|domicile_import|"));
    source.admin("DROP EVENT TRIGGER watcher").await;
    let [theirs, ours] = [
        dump(&fixture, &source.admin_conninfo("legacy")).await,
        dump(&fixture, &admin_conninfo(&node)).await,
    ];
    let different = Vec::from_iter(
        theirs
            .iter()
            .chain(&ours)
            .filter(|line| theirs.contains(line) != ours.contains(line)),
    );
    assert!(different.is_empty(), "{different:#?}");

    assert!(
        source
            .sql("importer", &code_block(GUIDE, "sql", 1))
            .await
            .unwrap_err()
            .contains("the store may accept writes")
    );
    source
        .sql("importer", &code_block(GUIDE, "sql", 2))
        .await
        .unwrap();
    assert_eq!(source.traces().await, before);
    let new_id_sql = "WITH new AS (INSERT INTO customer (tenant) VALUES (1) RETURNING id) SELECT id > 10000000 FROM new";
    assert_eq!(
        source.sql("app", new_id_sql).await.unwrap(),
        "t",
        "the source must not reuse the store's IDs"
    );
    if fixture.bin_dir == postgres_bin_dir() {
        // This constraint rejects a superuser.
        node.sql_in(
            "app",
            "ALTER TABLE public.customer DROP CONSTRAINT customer_check",
        )
        .await
        .unwrap();
        assert_eq!(move_out(&fixture, &node).await, expected);
    }
}

/// Runs the manual's commands, and returns what the application sees at the destination.
async fn move_out(fixture: &Fixture, node: &Node) -> String {
    let server = PostgresServer::start(&crate::TEST_PROCESS, &fixture.ca, "", HBA).await;
    let address = format!(
        "host={} port={}",
        server.dir.path().display(),
        postgres_server::PORT
    );
    // The destination's superuser need not be named postgres.
    for (user, sql) in [
        ("postgres", "CREATE ROLE helper SUPERUSER LOGIN"),
        ("helper", "ALTER ROLE postgres RENAME TO admin"),
    ] {
        psql(&format!("{address} user={user} dbname=postgres"), sql)
            .await
            .unwrap();
    }
    node.sql("CREATE ROLE readers ROLE app").await.unwrap();
    let commands = code_block(include_str!("../../docs/stores/moving-out.md"), "sh", 1);
    let script = format!(
        "PATH={}:$PATH; store() {{ \"$@\" -h {} -p {PORT} -U postgres; }}\n{commands}",
        fixture.bin_dir.display(),
        node.config.run_dir.display()
    );
    let output = Command::new("sh")
        .args(["-ec", &script])
        .env(
            "DESTINATION",
            format!("{address} user=admin dbname=postgres"),
        )
        .current_dir(server.dir.path())
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    psql(&format!("{address} user=app"), APP_VIEW_SQL)
        .await
        .unwrap()
}

#[tokio::test]
async fn online_import_keeps_owners_policies_settings_and_locale() {
    Box::pin(assert_online_import_is_intact(Fixture::new(1, "Preferred"))).await;
}

#[tokio::test]
#[ignore = "make soak: needs PostgreSQL 17"]
async fn import_into_a_later_major_version_keeps_owners() {
    Box::pin(assert_online_import_is_intact(
        Fixture::new(1, "Preferred").on_postgres_17(),
    ))
    .await;
}

#[tokio::test]
async fn preflight_lists_all_blockers_and_their_remedies_work() {
    let fixture = Fixture::new(1, "Preferred");
    let source = Source::start(&fixture, "").await;
    source.sql("app", "CREATE TABLE keyless AS SELECT 1 AS a; CREATE TABLE document (a json); ALTER TABLE document REPLICA IDENTITY FULL; \
         CREATE UNLOGGED TABLE cache AS SELECT 1 AS a; SELECT lo_from_bytea(77, 'blob'); CREATE EXTENSION citext; \
        CREATE MATERIALIZED VIEW zone AS SELECT current_setting('timezone')").await.unwrap();
    source.admin("ALTER ROLE importer NOREPLICATION; REVOKE pg_signal_backend FROM importer; CREATE FOREIGN DATA WRAPPER remote; \
        CREATE PUBLICATION everything FOR ALL TABLES; CREATE TYPE mood AS ENUM ('a'); CREATE TABLE hashed (a mood) PARTITION BY HASH (a); \
        ALTER TABLE hashed OWNER TO app; \
         CREATE FUNCTION definer() RETURNS name LANGUAGE sql SECURITY DEFINER RETURN current_user").await;
    source.admin("CREATE ROLE \"Data Team\" ROLE app").await;
    source
        .admin("ALTER SYSTEM SET timezone = 'Asia/Tokyo'")
        .await;
    source.admin("SELECT pg_reload_conf()").await;
    source.admin("GRANT INSERT ON keyless TO eraser").await;
    let mut config = source.server.superuser_config("legacy");
    let application = postgres_server::connect(config.user("eraser"))
        .await
        .unwrap();
    source.import_into(&fixture, json!({"until": "CutOver"}));
    let (before, node) = (source.traces().await, fixture.start(1));
    let blockers = fixture.wait_for_phase(Blocked).await.blockers;
    let expected = [
        "GRANT pg_signal_backend TO",
        "everything",
        "public.hashed",
        "REPLICATION, or",
        "1 large objects",
        "public.keyless",
        "public.document",
        "public.cache",
        "add citext",
        "give postgres another name",
        "connected to the source as eraser",
        "WRAPPER remote",
    ];
    assert!(
        blockers.len() == expected.len()
            && blockers
                .iter()
                .zip(expected)
                .all(|(blocker, text)| blocker.contains(text)),
        "{blockers:#?}"
    );
    assert_eq!(source.traces().await, before);

    drop(application);
    source
        .admin("GRANT pg_signal_backend TO importer; DROP FOREIGN DATA WRAPPER remote; DROP PUBLICATION everything; DROP TABLE hashed")
        .await;
    fixture.update_store(|store| store.spec.database.extensions = vec!["citext".into()]);
    source.import_into(
        &fixture,
        json!({"until": "CutOver", "mode": "Offline", "renameRoles": {"postgres": "former-admin", "Data Team": "data"}}),
    );
    let differences = fixture.wait_for_phase(Completed).await.differences;
    assert!(
        differences
            .concat()
            .contains("eraser, which can still insert")
    );
    let sql = "SELECT definer(), encode(lo_get(77), 'escape'), (TABLE keyless), (TABLE cache), current_setting('timezone'), (TABLE zone), \
        (SELECT rolbypassrls FROM pg_roles WHERE rolname = 'former-admin'), (SELECT rolname FROM pg_roles WHERE rolname ILIKE 'data%')";
    assert_eq!(
        node.app_sql(sql).await.unwrap(),
        "former-admin|blob|1|1|Asia/Tokyo|Asia/Tokyo|f|data"
    );
}

async fn start_following(verify: &str) -> (Fixture, Source, Node, String) {
    let fixture = Fixture::new(1, "Preferred");
    let source = Source::start(&fixture, "").await;
    source.sql("app", CUSTOMERS_SQL).await.unwrap();
    source.import_into(&fixture, json!({"until": "Synchronized", "verify": verify}));
    let (before, node) = (source.traces().await, fixture.start(1));
    fixture.wait_for_phase(Synchronized).await;
    (fixture, source, node, before)
}

#[tokio::test]
#[ignore = "make soak: copies several times"]
async fn failed_or_canceled_import_leaves_the_source_as_it_was() {
    let (fixture, source, node, before) = Box::pin(start_following("BeforeOpen")).await;
    let wait_for_blocker = async |text| {
        fixture
            .wait_for_import(|status| status.blockers.concat().contains(text))
            .await
    };
    node.sql_in("app", "UPDATE customer SET name = 'wrong' WHERE id = 1")
        .await
        .unwrap();
    let superuser = postgres_server::connect(&source.server.superuser_config("legacy"))
        .await
        .unwrap();
    source
        .sql("app", "BEGIN; PREPARE TRANSACTION 'open'")
        .await
        .unwrap();
    fixture.import_until(ImportStage::CutOver);
    assert_eq!(wait_for_blocker("superusers").await.blockers.len(), 2);
    source.sql("app", "ROLLBACK PREPARED 'open'").await.unwrap();
    drop(superuser);
    assert!(
        wait_for_blocker("did not complete")
            .await
            .message
            .contains("differed from the source in public.customer")
    );
    node.app_sql("SELECT").await.unwrap_err();

    source
        .sql(
            "app",
            "CREATE TABLE added (id int PRIMARY KEY); INSERT INTO added VALUES (5)",
        )
        .await
        .unwrap();
    wait_until("the copy has started over", async || {
        node.sql_in("app", "TABLE added").await.as_deref() == Ok("5")
    })
    .await;
    fixture.import_until(ImportStage::Checked);
    fixture.wait_for_phase(Checked).await;
    assert_eq!(source.traces().await, before);
    assert_eq!(
        node.sql_in("app", "SELECT count(*) FROM customer")
            .await
            .unwrap(),
        "0"
    );

    fixture.import_until(ImportStage::Synchronized);
    fixture.wait_for_phase(Synchronized).await;
    fixture.update_store(|store| {
        store.metadata.deletion_timestamp = Some(jiff::Timestamp::now().into());
    });
    fixture.wait_for_phase(Canceled).await;
    assert_eq!(source.traces().await, before);
}

#[tokio::test]
#[ignore = "make soak: starts four stores"]
async fn outdated_source_and_unfinished_copy_never_become_a_store() {
    let (fixture, source, node, _) = Box::pin(start_following("AfterOpen")).await;
    let backups = BackupFixture::new(&fixture, 1).await;
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let unfinished = current_time_target(&node).await;
    node.sql_in("app", "UPDATE customer SET name = 'wrong' WHERE id = 1")
        .await
        .unwrap();
    fixture.import_until(ImportStage::CutOver);
    assert!(
        fixture
            .wait_for_phase(Mismatch)
            .await
            .message
            .contains("public.customer")
    );
    crate::backup::wait_for_archive(&node, &lineage).await;
    let second = Fixture::new(1, "Preferred");
    assert!(
        backups
            .restore(&second, unfinished, &[])
            .await
            .unwrap_err()
            .contains("still importing")
    );
    backups
        .restore(&Fixture::new(1, "Preferred"), RecoveryTarget::Latest, &[])
        .await
        .unwrap();

    source.import_into(&second, json!({"until": "CutOver"}));
    let _node = second.start(1);
    assert!(second.wait_for_phase(Blocked).await.blockers[0].contains("already been cut over"));
    source.sql("app", "SELECT").await.unwrap_err();

    source
        .admin(
            "SET ROLE app; CREATE SEQUENCE roomy MAXVALUE 1001; CREATE SEQUENCE tight MAXVALUE 101",
        )
        .await;
    source
        .sql(
            "importer",
            "CALL domicile_import.cancel(force => true, skipped_ids => 500)",
        )
        .await
        .unwrap();
    assert_eq!(
        source
            .admin("SELECT nextval('roomy') || ' ' || nextval('tight')")
            .await,
        "502 12"
    );
}

#[tokio::test]
#[ignore = "make soak: starts a store and a source"]
async fn failed_offline_copy_reopens_the_source_and_quotes_no_row() {
    let fixture = Fixture::new(1, "Preferred");
    let source = Source::start(&fixture, "").await;
    source.sql("app", "CREATE TABLE t (a text CHECK (CASE current_user WHEN 'app' THEN true ELSE a::int > 0 END)); INSERT INTO t VALUES ('Imported' || 'Canary')").await.unwrap();
    source.import_into(&fixture, json!({"until": "CutOver", "mode": "Offline"}));
    let (before, _node) = (source.traces().await, fixture.start(1));
    let status = fixture
        .wait_for_import(|status| status.blockers.concat().contains("did not complete"))
        .await;
    assert!(
        status.message.contains("COPY failed for table \"t\""),
        "{status:?}"
    );
    assert!(!format!("{status:?}{}", captured_logs()).contains("ImportedCanary"));
    assert_eq!(source.traces().await, before);
    assert!(!fixture.path(1, "volume/import").exists());
}

#[tokio::test]
#[ignore = "make soak: starts a store and a source"]
async fn import_is_not_complete_until_the_source_is_released() {
    let (fixture, source, node, _) = Box::pin(start_following("BeforeOpen")).await;
    source.admin("CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END'; \
         ALTER FUNCTION refuse OWNER TO app; \
         CREATE EVENT TRIGGER refuse ON ddl_command_start WHEN TAG IN ('DROP PUBLICATION') EXECUTE FUNCTION refuse(); \
         ALTER EVENT TRIGGER refuse DISABLE").await;
    for (stage, phase) in [
        (ImportStage::Checked, Checked),
        (ImportStage::Synchronized, Synchronized),
    ] {
        fixture.import_until(stage);
        fixture.wait_for_phase(phase).await;
    }
    source.admin("ALTER EVENT TRIGGER refuse ENABLE").await;
    fixture.import_until(ImportStage::CutOver);
    fixture.wait_for_phase(Releasing).await;
    node.app_sql("DELETE FROM customer").await.unwrap();
    source.sql("app", "SELECT").await.unwrap_err();
    source.admin("DROP EVENT TRIGGER refuse").await;
    fixture.wait_for_phase(Completed).await;
    assert!(source.traces().await.starts_with("0|0|"));
}

#[tokio::test]
#[ignore = "make soak: starts a store and a source"]
async fn mismatch_is_reported_despite_migrations_and_a_failed_release() {
    let fixture = Fixture::new(1, "Preferred");
    let source = Source::start(&fixture, "").await;
    let tables = ["address", "zone"].map(|name| {
        format!("CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (1);")
    });
    source
        .sql("app", &(tables.concat() + CUSTOMERS_SQL))
        .await
        .unwrap();
    // The release, which precedes the comparison, waits while the role `gate` exists and then fails.
    source.admin("CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN \
           WHILE EXISTS (SELECT FROM pg_roles WHERE rolname = 'gate') LOOP PERFORM pg_sleep(0.05); END LOOP; RAISE division_by_zero; END $$; \
         ALTER FUNCTION refuse OWNER TO app; CREATE ROLE gate; \
         CREATE EVENT TRIGGER refuse ON ddl_command_start WHEN TAG IN ('DROP PUBLICATION') EXECUTE FUNCTION refuse()").await;
    source.import_into(
        &fixture,
        json!({"until": "Synchronized", "verify": "AfterOpen"}),
    );
    let node = fixture.start(1);
    fixture.wait_for_phase(Synchronized).await;
    node.sql_in("app", "UPDATE customer SET name = 'wrong'")
        .await
        .unwrap();
    fixture.import_until(ImportStage::CutOver);
    fixture.wait_for_phase(Verifying).await;
    node.app_sql("TRUNCATE address; DROP TABLE zone")
        .await
        .unwrap();
    source.admin("DROP ROLE gate").await;
    let status = fixture
        .wait_for_import(|status| !status.blockers.is_empty())
        .await;
    assert_eq!(status.phase, Mismatch);
    assert!(
        status
            .message
            .contains("in public.customer (and failed to compare public.address"),
        "{status:?}"
    );
    source.admin("DROP EVENT TRIGGER refuse").await;
    let released = fixture
        .wait_for_import(|status| status.blockers.is_empty())
        .await;
    assert_eq!(
        (released.phase, released.message),
        (Mismatch, status.message)
    );
}

#[tokio::test]
#[ignore = "make soak: starts two stores and a source"]
async fn store_lost_during_its_import_recovers_the_ledger_and_imports_again() {
    const LEDGER: &str = "rights-consumers";
    const MARKER_SQL: &str = "CREATE TABLE public.marker AS SELECT 'kept'";
    let (lost, source, node, _) = Box::pin(start_following("BeforeOpen")).await;
    let backups = BackupFixture::new(&lost, 1).await;
    request_access(&lost, consumers_access(Vec::new()));
    let lineage = backups.take_base_backup(&lost, "s-1").await;
    wait_until("the ledger exists", async || {
        node.sql_in(LEDGER, MARKER_SQL).await.is_ok()
    })
    .await;
    crate::backup::wait_for_archive(&node, &lineage).await;
    node.kill().await;
    source
        .sql("app", "DELETE FROM customer WHERE id = 1")
        .await
        .unwrap();

    let fixture = Fixture::new(1, "Preferred");
    let mut request = BackupFixture::restore_request(RecoveryTarget::Latest);
    request.checks.clear();
    backups.run_restore(&fixture, &request).await.unwrap();
    let node = fixture.start(1);
    assert!(
        fixture
            .wait_for_phase(Blocked)
            .await
            .message
            .contains("unfinished import")
    );
    assert_eq!(
        node.sql_in(LEDGER, "TABLE public.marker").await.unwrap(),
        "kept"
    );
    assert_eq!(
        node.sql_in("app", "SELECT to_regclass('public.customer') IS NULL")
            .await
            .unwrap(),
        "t"
    );
    node.app_sql("SELECT").await.unwrap_err();

    source.import_into(&fixture, json!({"until": "CutOver"}));
    fixture
        .wait_for_import(|status| {
            status
                .blockers
                .concat()
                .contains("another import uses the source")
        })
        .await;
    source
        .sql("importer", &code_block(GUIDE, "sql", 1))
        .await
        .unwrap();
    fixture.wait_for_phase(Completed).await;
    assert_eq!(
        node.app_sql("SELECT name FROM customer").await.unwrap(),
        "baker"
    );
}

#[tokio::test]
#[ignore = "make soak: starts two stores and two sources"]
async fn roles_from_the_provider_guides_can_import() {
    let cluster: serde_json::Value = serde_yaml::from_str(&code_block(
        include_str!("../../docs/stores/import-cloudnativepg.md"),
        "yaml",
        0,
    ))
    .unwrap();
    let role = cluster["spec"]["managed"]["roles"][0].as_object().unwrap();
    let attributes = Vec::from_iter(
        role.iter()
            .filter(|(_, value)| **value == true)
            .map(|(name, _)| name.as_str()),
    )
    .join(" ");
    let groups = Vec::from_iter(
        role["inRoles"]
            .as_array()
            .unwrap()
            .iter()
            .map(ToString::to_string),
    )
    .join(", ");
    let cloudnativepg = code_block(
        &format!("```sql\nCREATE ROLE importer {attributes} PASSWORD 'PASSWORD' IN ROLE {groups}"),
        "sql",
        0,
    );
    let cloudnativepg = format!("{cloudnativepg}; SET ROLE app; {CUSTOMERS_SQL}");
    // On RDS, membership in `rds_replication` takes the place of the attribute.
    let rds_guide = |index| {
        code_block(
            include_str!("../../docs/stores/import-rds.md"),
            "sql",
            index,
        )
    };
    let rds = format!(
        "CREATE ROLE rds_replication; CREATE ROLE master CREATEROLE CREATEDB; GRANT rds_replication, pg_signal_backend TO master WITH ADMIN OPTION; \
         REASSIGN OWNED BY app TO master; DROP ROLE app; \
         SET ROLE master; {CUSTOMERS_SQL}; {} {} RESET ROLE; ALTER ROLE importer REPLICATION",
        rds_guide(0),
        rds_guide(1)
    );
    for sql in [cloudnativepg, rds] {
        let fixture = Fixture::new(1, "Preferred");
        let source = Source::start(&fixture, "").await;
        source.admin(&format!("DROP ROLE importer; {sql}")).await;
        source.import_into(&fixture, json!({"until": "CutOver"}));
        let node = fixture.start(1);
        fixture.wait_for_phase(Completed).await;
        assert_eq!(
            node.app_sql("SELECT count(*), nextval('customer_id_seq') FROM customer")
                .await
                .unwrap(),
            "2|3"
        );
    }
}

#[tokio::test]
#[ignore = "make soak: needs PostgreSQL 13 and 18"]
async fn imports_from_the_oldest_and_newest_major_versions() {
    let bin_dir = |age: &str| {
        std::path::PathBuf::from(std::env::var(format!("DOMICILE_TEST_{age}_POSTGRES")).unwrap())
            .join("bin")
    };
    for age in ["OLDEST", "NEWEST"] {
        let mut fixture = Fixture::new(1, "Preferred");
        fixture.bin_dir = bin_dir("NEWEST");
        let mut server = PostgresServer::new(&crate::TEST_PROCESS, &fixture.ca);
        server.bin_dir = bin_dir(age);
        let output = Command::new(server.bin_dir.join("initdb"))
            .args(["-U", "postgres", "--locale=C.UTF-8"])
            .arg(server.data_dir())
            .current_dir("/")
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        server.configure(source::SETTINGS, HBA);
        server.start_process().await;
        let source = Source::in_server(server, "").await;
        source.admin(&format!("CREATE ROLE readers ROLE app; SET ROLE app; {CUSTOMERS_SQL}; GRANT SELECT ON customer TO readers")).await;
        source.import_into(&fixture, json!({"until": "Synchronized"}));
        let node = fixture.start(1);
        fixture.wait_for_phase(Synchronized).await;
        source
            .sql("app", "DELETE FROM customer WHERE id = 1")
            .await
            .unwrap();
        fixture.import_until(ImportStage::CutOver);
        fixture.wait_for_phase(Completed).await;
        assert_eq!(node.app_sql("SELECT name, nextval('customer_id_seq'), pg_has_role('readers', 'USAGE') FROM customer").await.unwrap(), "baker|3|t");
    }
}
