//! Tests that declared databases and extensions are created once, left unchanged afterwards, and
//! never dropped.

use domicile::api::PrivacyDataStore;
use domicile::api::privacy_data_store::{PrivacyDataStoreSpec, declared_fingerprint};
use serde_json::{Value, json};

use crate::fixture::{Fixture, Node, PASSWORD, poll_until, psql, wait_until};
use crate::workflow_access::conninfo;

/// Replaces the declared extensions and databases in the spec.
fn declare(fixture: &Fixture, extensions: &[&str], databases: &Value) {
    fixture.update_store(|store: &mut PrivacyDataStore| {
        store.spec.database.extensions = extensions.iter().map(|e| (*e).to_owned()).collect();
        store.spec.databases = serde_json::from_value(databases.clone()).unwrap();
    });
}

fn current_spec(fixture: &Fixture) -> PrivacyDataStoreSpec {
    let mut spec = None;
    fixture.update_store(|store| spec = Some(store.spec.clone()));
    spec.unwrap()
}

/// Waits until the primary has reconciled the current declarations and reports exactly these
/// problems.
pub async fn wait_for_declared(fixture: &Fixture, instance: u32, problems: &[&str]) {
    let fingerprint = declared_fingerprint(&current_spec(fixture));
    let entry = || fixture.instance_status(instance);
    let reconciled = poll_until(async || {
        let entry = entry();
        let reported = entry.declared_troubles.iter().zip(problems);
        entry.ready == Some(true)
            && entry.declared == fingerprint
            && entry.declared_troubles.len() == problems.len()
            && reported
                .into_iter()
                .all(|(reported, expected)| reported.contains(expected))
    })
    .await;
    assert!(reconciled, "expected {problems:?}, got {:?}", entry());
}

async fn installed_extensions(node: &Node, database: &str) -> String {
    let sql = "SELECT string_agg(extname || ' ' || nspname, ',' ORDER BY extname) \
               FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace WHERE extname <> 'plpgsql'";
    node.sql_in(database, sql).await.unwrap()
}

/// Returns the postmaster's start time and the `xmin` of every catalog row that declarations can
/// change.
pub async fn catalog_versions(node: &Node) -> String {
    let mut versions = String::new();
    for database in ["app", "billing"] {
        let sql = "SELECT concat_ws(' ', pg_postmaster_start_time(), \
            (SELECT string_agg(concat(oid, ':', xmin), ',' ORDER BY oid) FROM pg_database), \
            (SELECT string_agg(concat(oid, ':', xmin), ',' ORDER BY oid) FROM pg_extension), \
            (SELECT string_agg(concat(setdatabase, ':', xmin), ',' ORDER BY setdatabase) FROM pg_db_role_setting), \
            (SELECT string_agg(concat(oid, ':', xmin), ',' ORDER BY oid) FROM pg_authid), \
            (SELECT string_agg(concat(roleid, member, ':', xmin), ',' ORDER BY roleid, member) FROM pg_auth_members))";
        versions += &node.sql_in(database, sql).await.unwrap();
    }
    versions
}

#[tokio::test]
async fn creates_declared_objects_once_and_never_drops_them() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    assert_eq!(fixture.instance_status(1).declared, None);

    // A misspelled extension does not block the others, and dependencies are installed
    // automatically.
    let billing = json!({ "name": "billing", "extensions": ["pg_trgm", "hstore"] });
    declare(&fixture, &["pgtrgm", "earthdistance"], &json!([billing]));
    let typo =
        "extension pgtrgm of database app is not available in the image (did you mean pg_trgm?)";
    wait_for_declared(&fixture, 1, &[typo]).await;
    assert_eq!(
        installed_extensions(&node, "app").await,
        "cube public,earthdistance public"
    );
    assert_eq!(
        installed_extensions(&node, "billing").await,
        "hstore public,pg_trgm public"
    );
    declare(
        &fixture,
        &["earthdistance"],
        &json!([billing, { "name": "crm" }]),
    );
    wait_for_declared(&fixture, 1, &[]).await;

    // The application's role owns the new database, and other roles cannot connect to it.
    let create_role = format!(
        "CREATE ROLE other LOGIN PASSWORD '{}'",
        PASSWORD.replace('\'', "''")
    );
    node.sql(&create_role).await.unwrap();
    let query_as = async |database: &str, user: &str, sql: &str| {
        psql(&conninfo(&fixture, &node, database, user, None), sql).await
    };
    let create_table = "CREATE TABLE bill (id int); INSERT INTO bill VALUES (7)";
    query_as("billing", "app", create_table).await.unwrap();
    assert_eq!(
        query_as("app", "other", "SELECT 1").await.as_deref(),
        Ok("1")
    );
    let error = query_as("billing", "other", "SELECT 1").await.unwrap_err();
    assert!(error.contains("permission denied for database"), "{error}");

    let before = catalog_versions(&node).await;
    // Objects that are removed from the spec are kept, and the databases are reported.
    declare(&fixture, &[], &json!([{ "name": "crm" }]));
    wait_until("the removed database is reported", async || {
        fixture.instance_status(1).left_databases == ["billing"]
    })
    .await;
    declare(&fixture, &[], &json!([]));
    wait_until("both removed databases are reported", async || {
        fixture.instance_status(1).left_databases == ["billing", "crm"]
    })
    .await;
    let rows = query_as("billing", "app", "SELECT id FROM bill").await;
    assert_eq!(rows.as_deref(), Ok("7"));
    assert_eq!(catalog_versions(&node).await, before);
    declare(
        &fixture,
        &["earthdistance"],
        &json!([billing, { "name": "crm" }]),
    );
    wait_for_declared(&fixture, 1, &[]).await;
    assert_eq!(fixture.instance_status(1).left_databases, [""; 0]);
}

#[tokio::test]
async fn adopts_manually_created_database_unchanged() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.sql("CREATE ROLE accounts").await.unwrap();
    node.sql("CREATE DATABASE billing OWNER accounts")
        .await
        .unwrap();
    // Simulate a database whose creation was interrupted.
    let create_incomplete = "CREATE DATABASE half OWNER app ALLOW_CONNECTIONS false";
    node.sql(create_incomplete).await.unwrap();
    declare(
        &fixture,
        &[],
        &json!([{ "name": "billing" }, { "name": "half" }]),
    );
    wait_for_declared(&fixture, 1, &[]).await;
    let state = "SELECT string_agg(concat_ws(' ', datname, datdba::regrole, datallowconn, \
                 has_database_privilege('domicile_replication', oid, 'CONNECT')), ',' ORDER BY datname) \
                 FROM pg_database WHERE datname IN ('billing', 'half')";
    let state = node.sql(state).await;
    assert_eq!(state.as_deref(), Ok("billing accounts t t,half app t f"));
}

#[tokio::test]
async fn new_primary_creates_missing_declared_objects() {
    let fixture = Fixture::new(3, "Required");
    let mut nodes: Vec<Node> = (1..=3).map(|n| fixture.start(n)).collect();
    fixture.wait_for_sync_standbys(&nodes[0], &[2, 3]).await;
    declare(&fixture, &["hstore"], &json!([{ "name": "billing" }]));
    wait_for_declared(&fixture, 1, &[]).await;

    declare(
        &fixture,
        &["hstore"],
        &json!([{ "name": "billing" }, { "name": "crm", "extensions": ["citext"] }]),
    );
    nodes.remove(0).kill().await;
    let mut primary = 0;
    wait_until("another instance is primary", async || {
        let is_primary = |n: &u32| {
            fixture.instance_status(*n).ready == Some(true)
                && fixture.instance_status(*n).declared.is_some()
        };
        primary = [2, 3].into_iter().find(is_primary).unwrap_or(0);
        primary != 0
    })
    .await;
    wait_for_declared(&fixture, primary, &[]).await;
    let node = &nodes[usize::try_from(primary).unwrap() - 2];
    assert_eq!(installed_extensions(node, "app").await, "hstore public");
    assert_eq!(installed_extensions(node, "crm").await, "citext public");
}

#[tokio::test]
async fn restores_owner_of_application_database() {
    // Nothing is declared: the application's database must be repaired regardless.
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.sql("CREATE ROLE crm").await.unwrap();
    let owner = "SELECT datdba::regrole FROM pg_database WHERE datname = 'app'";
    for change in [
        "REASSIGN OWNED BY app TO crm",
        "ALTER DATABASE app OWNER TO postgres",
    ] {
        node.sql(change).await.unwrap();
        wait_until("the owner is restored", async || {
            node.sql(owner).await.as_deref() == Ok("app")
        })
        .await;
        let migration = "CREATE TABLE next_migration (id int); DROP TABLE next_migration";
        node.app_sql(migration).await.unwrap();
    }
}
