//! Tests declared roles: their passwords and privileges, which existing roles are refused, and that
//! their tables outlive them.

use serde_json::{Value, json};

use crate::bed::{Bed, Node, in_time, logged, until};
use crate::declared::{until_looked, versions};
use crate::psql::psql;
use crate::rights::conninfo;

fn apply(bed: &Bed, databases: &Value, roles: &Value) {
    bed.change(|store| {
        store.spec.databases = serde_json::from_value(databases.clone()).unwrap();
        store.spec.roles = serde_json::from_value(roles.clone()).unwrap();
    });
}

/// Writes the password files, as the kubelet does when it mounts the Secret.
fn hand_over(bed: &Bed, instance: u32, passwords: &[(&str, &str)]) {
    let folder = bed.path(instance, "roles");
    std::fs::create_dir_all(&folder).unwrap();
    for (role, password) in passwords {
        std::fs::write(folder.join(role), password).unwrap();
    }
}

async fn enter(
    (bed, node): (&Bed, &Node),
    database: &str,
    (user, password): (&str, &str),
    sql: &str,
) -> Result<String, String> {
    psql(&conninfo(bed, node, database, user, None), sql, password).await
}

#[tokio::test]
async fn a_role_has_its_password_its_database_and_no_more() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    // Log every statement, to show that PostgreSQL never receives a password.
    let logs_all = "ALTER DATABASE postgres SET log_min_duration_statement = 0";
    node.sql(logs_all).await.unwrap();
    let at = (&bed, &node);
    let roles = json!([
        { "name": "billing" },
        { "name": "reporting", "memberOf": ["pg_read_all_data", "billing"], "connectionLimit": 1 },
    ]);
    apply(
        &bed,
        &json!([{ "name": "billing", "owner": "billing" }]),
        &roles,
    );
    until("the roles exist without passwords", async || {
        let roles = "SELECT count(*) FROM pg_roles WHERE rolname IN ('billing', 'reporting') AND NOT rolcanlogin";
        node.sql(roles).await.as_deref() == Ok("2")
    })
    .await;
    assert_eq!(bed.entry(1).declared, None, "the roles cannot log in yet");
    let (billing, reporting) = (
        ("billing", "it's 'quoted' \\ \u{e9}"),
        ("reporting", "r-secret"),
    );
    hand_over(&bed, 1, &[billing, reporting]);
    until_looked(&bed, 1, &[]).await;

    let table = "CREATE TABLE bill (id int); INSERT INTO bill VALUES (7)";
    enter(at, "billing", billing, table).await.unwrap();
    let read = "SELECT id FROM bill";
    assert_eq!(
        enter(at, "billing", reporting, read).await.as_deref(),
        Ok("7")
    );
    let limit = "SELECT rolconnlimit FROM pg_roles WHERE rolname = 'reporting'";
    assert_eq!(node.sql(limit).await.as_deref(), Ok("1"));
    let refused = enter(at, "billing", ("billing", "other"), read).await;
    assert!(
        refused
            .unwrap_err()
            .contains("password authentication failed")
    );

    // A membership that is removed from `memberOf` is revoked, unless a role other than the
    // superuser granted it.
    let roles = json!([{ "name": "billing" }, { "name": "reporting", "memberOf": ["pg_monitor"] }]);
    apply(
        &bed,
        &json!([{ "name": "billing", "owner": "billing" }]),
        &roles,
    );
    until_looked(&bed, 1, &[]).await;
    let refused = enter(at, "billing", reporting, read).await.unwrap_err();
    assert!(
        refused.contains("permission denied for database"),
        "{refused}"
    );
    assert_eq!(node.sql(limit).await.as_deref(), Ok("-1"));

    // The password in the Secret always wins, also after it changes.
    let changed = ("reporting", "another");
    hand_over(&bed, 1, &[changed]);
    let enters = in_time(async || enter(at, "app", changed, "SELECT 1").await.is_ok()).await;
    assert!(enters, "the changed password was not applied");

    let log = logged();
    for secret in [billing.1, reporting.1, changed.1, "SCRAM-SHA-256"] {
        assert!(!log.contains(secret), "{secret} is in the log");
    }
}

/// Two tools apply the spec alternately, each in its own order. One omits an extension, so the
/// primary reconciles every time and must find nothing to change.
#[tokio::test]
async fn twenty_applies_change_nothing() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    hand_over(
        &bed,
        1,
        &[("billing", "b-secret"), ("reporting", "r-secret")],
    );
    let spec = |extensions: &[&str], groups: &[&str]| {
        let billing = json!({ "name": "billing", "owner": "billing", "extensions": extensions });
        let reporting = json!({ "name": "reporting", "memberOf": groups, "connectionLimit": 5 });
        (billing, reporting)
    };
    let mut before = None;
    for turn in 0..20 {
        let (databases, roles) = if turn % 2 == 0 {
            let (billing, reporting) = spec(&["pg_trgm", "hstore"], &["billing", "pg_monitor"]);
            (
                json!([billing, { "name": "crm" }]),
                json!([{ "name": "billing" }, reporting]),
            )
        } else {
            let (billing, reporting) = spec(&["hstore"], &["pg_monitor", "billing"]);
            (
                json!([{ "name": "crm" }, billing]),
                json!([reporting, { "name": "billing" }]),
            )
        };
        apply(&bed, &databases, &roles);
        until_looked(&bed, 1, &[]).await;
        let now = versions(&node).await;
        assert_eq!(
            *before.get_or_insert_with(|| now.clone()),
            now,
            "round {turn}"
        );
    }
}

#[tokio::test]
async fn a_role_that_leaves_is_locked_out_and_comes_back_to_its_tables() {
    let bed = Bed::new(3, "Required");
    let mut nodes: Vec<Node> = (1..=3).map(|n| bed.start(n)).collect();
    bed.until_members(&nodes[0], &[2, 3]).await;
    let billing = ("billing", "b-secret");
    (1..=3).for_each(|n| hand_over(&bed, n, &[billing]));
    let (none, one) = (json!([]), json!([{ "name": "billing" }]));
    apply(
        &bed,
        &json!([{ "name": "billing", "owner": "billing" }]),
        &one,
    );
    until_looked(&bed, 1, &[]).await;
    let table = "CREATE TABLE bill (id int); INSERT INTO bill VALUES (7)";
    enter((&bed, &nodes[0]), "billing", billing, table)
        .await
        .unwrap();

    // The role is removed just as the primary fails, so the new primary may have to lock it out.
    apply(&bed, &none, &none);
    nodes.remove(0).kill().await;
    let mut primary = 0;
    until("another instance is primary", async || {
        let is =
            |n: &u32| bed.entry(*n).ready == Some(true) && !bed.entry(*n).left_databases.is_empty();
        primary = [2, 3].into_iter().find(is).unwrap_or(0);
        primary != 0
    })
    .await;
    let at = (&bed, &nodes[usize::try_from(primary).unwrap() - 2]);
    let refused = enter(at, "billing", billing, "SELECT 1").await.unwrap_err();
    assert!(refused.contains("not permitted to log in"), "{refused}");
    let owner = "SELECT tableowner FROM pg_tables WHERE tablename = 'bill'";
    assert_eq!(
        at.1.sql_in("billing", owner).await.as_deref(),
        Ok("billing")
    );

    apply(
        &bed,
        &json!([{ "name": "billing", "owner": "billing" }]),
        &one,
    );
    until_looked(&bed, primary, &[]).await;
    let kept = enter(at, "billing", billing, "SELECT id FROM bill").await;
    assert_eq!(kept.as_deref(), Ok("7"));

    // Removing a role terminates its sessions. The application's role is untouched, even if it was
    // added to the marker group.
    let mark = "GRANT domicile_declared TO app";
    at.1.sql(mark).await.unwrap();
    let application = "SELECT xmin FROM pg_authid WHERE rolname = 'app' AND rolcanlogin";
    let before = at.1.sql(application).await.unwrap();
    let leaves = async {
        let there = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'billing' AND query ~ 'pg_sleep'";
        until("the role has a session", async || {
            at.1.sql(there).await.as_deref() == Ok("1")
        })
        .await;
        apply(&bed, &none, &none);
    };
    let stays = enter(at, "billing", billing, "SELECT pg_sleep(600)");
    let (ended, ()) = tokio::join!(stays, leaves);
    let ended = ended.unwrap_err();
    assert!(ended.contains("terminating connection"), "{ended}");
    assert_eq!(at.1.sql(application).await, Ok(before));
}

#[tokio::test]
async fn no_password_is_given_to_who_could_get_around_the_promises() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    for sql in [
        "CREATE ROLE boss SUPERUSER",
        "CREATE ROLE files IN ROLE pg_read_server_files",
        "CREATE ROLE through IN ROLE files",
        "CREATE ROLE mine IN ROLE pg_read_all_data",
    ] {
        node.sql(sql).await.unwrap();
    }
    let names = ["boss", "through", "mine", "good"];
    hand_over(&bed, 1, &names.map(|name| (name, "a-secret")));
    let roles = json!([
        { "name": "boss" }, { "name": "through" }, { "name": "mine", "memberOf": ["files", "nobody"] },
        { "name": "good", "memberOf": ["mine"] },
    ]);
    apply(&bed, &json!([]), &roles);
    let troubles = [
        "role boss already exists with privileges that a declared role must not have",
        "role through already exists with privileges",
        "role mine cannot be made a member of files, which has privileges that a declared role must not have",
        "role mine cannot be made a member of nobody, which does not exist",
    ];
    until_looked(&bed, 1, &troubles).await;
    let enters = async |name: &str| {
        let entered = enter((&bed, &node), "app", (name, "a-secret"), "SELECT 1").await;
        entered.is_ok()
    };
    assert!(!enters("boss").await && !enters("through").await);
    assert!(enters("mine").await && enters("good").await);
}
