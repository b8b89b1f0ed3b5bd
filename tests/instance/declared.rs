//! Tests that declared databases and extensions are created once, left unchanged afterwards, and
//! never dropped.

use domicile::api::PrivacyDataStore;
use domicile::api::privacy_data_store::{PrivacyDataStoreSpec, declared_fingerprint};
use serde_json::{Value, json};

use crate::bed::{Bed, Node, PASSWORD, bin, in_time, psql, until};
use crate::rights::conninfo;

/// Replaces the declared extensions and databases in the spec.
fn apply(bed: &Bed, extensions: &[&str], databases: &Value) {
    bed.change(|store: &mut PrivacyDataStore| {
        store.spec.database.extensions = extensions.iter().map(|e| (*e).to_owned()).collect();
        store.spec.databases = serde_json::from_value(databases.clone()).unwrap();
    });
}

fn spec(bed: &Bed) -> PrivacyDataStoreSpec {
    let mut spec = None;
    bed.change(|store| spec = Some(store.spec.clone()));
    spec.unwrap()
}

/// Waits until the primary has reconciled the current declarations and reports exactly these
/// problems.
pub async fn until_looked(bed: &Bed, instance: u32, troubles: &[&str]) {
    let wanted = declared_fingerprint(&spec(bed));
    let entry = || bed.entry(instance);
    let looked = in_time(async || {
        let entry = entry();
        let said = entry.declared_troubles.iter().zip(troubles);
        entry.ready == Some(true)
            && entry.declared == wanted
            && entry.declared_troubles.len() == troubles.len()
            && said.into_iter().all(|(said, part)| said.contains(part))
    })
    .await;
    assert!(looked, "expected {troubles:?}, got {:?}", entry());
}

async fn extensions(node: &Node, database: &str) -> String {
    let sql = "SELECT string_agg(extname || ' ' || nspname, ',' ORDER BY extname) \
               FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace WHERE extname <> 'plpgsql'";
    node.sql_in(database, sql).await.unwrap()
}

/// Returns the postmaster's start time and the `xmin` of every catalog row that declarations can
/// change.
pub async fn versions(node: &Node) -> String {
    let mut all = String::new();
    for database in ["app", "billing"] {
        let sql = "SELECT concat_ws(' ', pg_postmaster_start_time(), \
            (SELECT string_agg(concat(oid, ':', xmin), ',' ORDER BY oid) FROM pg_database), \
            (SELECT string_agg(concat(oid, ':', xmin), ',' ORDER BY oid) FROM pg_extension), \
            (SELECT string_agg(concat(setdatabase, ':', xmin), ',' ORDER BY setdatabase) FROM pg_db_role_setting), \
            (SELECT string_agg(concat(oid, ':', xmin), ',' ORDER BY oid) FROM pg_authid), \
            (SELECT string_agg(concat(roleid, member, ':', xmin), ',' ORDER BY roleid, member) FROM pg_auth_members))";
        all += &node.sql_in(database, sql).await.unwrap();
    }
    all
}

#[tokio::test]
async fn what_is_declared_is_made_once_and_never_dropped() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    assert_eq!(bed.entry(1).declared, None);

    // A misspelled extension does not block the others, and dependencies are installed
    // automatically.
    let billing = json!({ "name": "billing", "extensions": ["pg_trgm", "hstore"] });
    apply(&bed, &["pgtrgm", "earthdistance"], &json!([billing]));
    let typo =
        "extension pgtrgm of database app is not available in the image (did you mean pg_trgm?)";
    until_looked(&bed, 1, &[typo]).await;
    assert_eq!(
        extensions(&node, "app").await,
        "cube public,earthdistance public"
    );
    assert_eq!(
        extensions(&node, "billing").await,
        "hstore public,pg_trgm public"
    );
    apply(
        &bed,
        &["earthdistance"],
        &json!([billing, { "name": "crm" }]),
    );
    until_looked(&bed, 1, &[]).await;

    // The application's role owns the new database, and other roles cannot connect to it.
    let stranger = format!(
        "CREATE ROLE stranger LOGIN PASSWORD '{}'",
        PASSWORD.replace('\'', "''")
    );
    node.sql(&stranger).await.unwrap();
    let enter = async |database: &str, user: &str, sql: &str| {
        psql(&conninfo(&bed, &node, database, user, None), sql).await
    };
    let table = "CREATE TABLE bill (id int); INSERT INTO bill VALUES (7)";
    enter("billing", "app", table).await.unwrap();
    assert_eq!(
        enter("app", "stranger", "SELECT 1").await.as_deref(),
        Ok("1")
    );
    let refused = enter("billing", "stranger", "SELECT 1").await.unwrap_err();
    assert!(
        refused.contains("permission denied for database"),
        "{refused}"
    );

    let before = versions(&node).await;
    // Objects that are removed from the spec are kept, and the databases are reported.
    apply(&bed, &[], &json!([{ "name": "crm" }]));
    until("the removed database is reported", async || {
        bed.entry(1).left_databases == ["billing"]
    })
    .await;
    apply(&bed, &[], &json!([]));
    until("both removed databases are reported", async || {
        bed.entry(1).left_databases == ["billing", "crm"]
    })
    .await;
    let kept = enter("billing", "app", "SELECT id FROM bill").await;
    assert_eq!(kept.as_deref(), Ok("7"));
    assert_eq!(versions(&node).await, before);
    apply(
        &bed,
        &["earthdistance"],
        &json!([billing, { "name": "crm" }]),
    );
    until_looked(&bed, 1, &[]).await;
    assert_eq!(bed.entry(1).left_databases, [""; 0]);
}

#[tokio::test]
async fn a_database_that_somebody_made_by_hand_is_taken_over_as_it_is() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    node.sql("CREATE ROLE accounts").await.unwrap();
    node.sql("CREATE DATABASE billing OWNER accounts")
        .await
        .unwrap();
    // Simulate a database whose creation was interrupted.
    let half = "CREATE DATABASE half OWNER app ALLOW_CONNECTIONS false";
    node.sql(half).await.unwrap();
    apply(
        &bed,
        &[],
        &json!([{ "name": "billing" }, { "name": "half" }]),
    );
    until_looked(&bed, 1, &[]).await;
    let state = "SELECT string_agg(concat_ws(' ', datname, datdba::regrole, datallowconn, \
                 has_database_privilege('domicile_replication', oid, 'CONNECT')), ',' ORDER BY datname) \
                 FROM pg_database WHERE datname IN ('billing', 'half')";
    let state = node.sql(state).await;
    assert_eq!(state.as_deref(), Ok("billing accounts t t,half app t f"));
}

#[tokio::test]
async fn a_new_primary_makes_what_the_last_one_has_not() {
    let bed = Bed::new(3, "Required");
    let mut nodes: Vec<Node> = (1..=3).map(|n| bed.start(n)).collect();
    bed.until_members(&nodes[0], &[2, 3]).await;
    apply(&bed, &["hstore"], &json!([{ "name": "billing" }]));
    until_looked(&bed, 1, &[]).await;

    apply(
        &bed,
        &["hstore"],
        &json!([{ "name": "billing" }, { "name": "crm", "extensions": ["citext"] }]),
    );
    nodes.remove(0).kill().await;
    let mut primary = 0;
    until("another instance is primary", async || {
        let is = |n: &u32| bed.entry(*n).ready == Some(true) && bed.entry(*n).declared.is_some();
        primary = [2, 3].into_iter().find(is).unwrap_or(0);
        primary != 0
    })
    .await;
    until_looked(&bed, primary, &[]).await;
    let node = &nodes[usize::try_from(primary).unwrap() - 2];
    assert_eq!(extensions(node, "app").await, "hstore public");
    assert_eq!(extensions(node, "crm").await, "citext public");
}

#[tokio::test]
async fn the_application_database_returns_to_its_owner() {
    // Nothing is declared: the application's database must be repaired regardless.
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    node.sql("CREATE ROLE crm").await.unwrap();
    let owner = "SELECT datdba::regrole FROM pg_database WHERE datname = 'app'";
    for change in [
        "REASSIGN OWNED BY app TO crm",
        "ALTER DATABASE app OWNER TO postgres",
    ] {
        node.sql(change).await.unwrap();
        until("the owner is restored", async || {
            node.sql(owner).await.as_deref() == Ok("app")
        })
        .await;
        let migration = "CREATE TABLE next_migration (id int); DROP TABLE next_migration";
        node.app_sql(migration).await.unwrap();
    }
}

#[tokio::test]
async fn the_documented_dump_and_restore_works_with_declared_extensions() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    let extensions = ["citext", "pg_trgm"];
    let second = json!([{ "name": "second", "extensions": extensions }]);
    apply(&bed, &extensions, &second);
    until_looked(&bed, 1, &[]).await;
    let table = "CREATE TABLE customer AS SELECT 'Ann'::citext AS name; COMMENT ON TABLE customer IS 'kept'";
    node.app_sql(table).await.unwrap();

    let manual = include_str!("../../docs/upgrading.md");
    let (_, section) = manual.split_once("## Dump and restore").unwrap();
    let (_, commands) = section.split_once("```sh").unwrap();
    let (commands, _) = commands.split_once("```").unwrap();
    let target = conninfo(&bed, &node, "second", "app", None);
    let output = tokio::process::Command::new("/bin/sh")
        .args(["-ec", commands])
        .current_dir(bed.dir.path())
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", bin().display()))
        .env("PGPASSWORD", PASSWORD)
        .env("DATABASE_URL", node.app(""))
        .env("OTHER_DATABASE_URL", &target)
        .output();
    let output = output.await.unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let restored =
        "SELECT name, obj_description('customer'::regclass) FROM customer WHERE name = 'ANN'";
    assert_eq!(psql(&target, restored).await.as_deref(), Ok("Ann|kept"));
}
