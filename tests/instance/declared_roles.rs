//! Tests declared roles: their passwords and privileges, which existing roles are refused, and that
//! their tables outlive them.

use serde_json::{Value, json};

use crate::declared_databases::{catalog_versions, wait_for_declared};
use crate::fixture::{Fixture, Node, captured_logs, poll_until, wait_until};
use crate::psql::psql;
use crate::workflow_access::conninfo;

fn declare(fixture: &Fixture, databases: &Value, roles: &Value) {
    fixture.update_store(|store| {
        store.spec.databases = serde_json::from_value(databases.clone()).unwrap();
        store.spec.roles = serde_json::from_value(roles.clone()).unwrap();
    });
}

/// Writes the password files, as the kubelet does when it mounts the Secret.
fn mount_passwords(fixture: &Fixture, instance: u32, logins: &[Login<'_>]) {
    let dir = fixture.path(instance, "roles");
    std::fs::create_dir_all(&dir).unwrap();
    for login in logins {
        // Replace the file atomically, because the instance manager polls it.
        let staged = fixture.path(instance, "staged-password");
        std::fs::write(&staged, login.password).unwrap();
        std::fs::rename(&staged, dir.join(login.user)).unwrap();
    }
}

/// A role's name and password.
#[derive(Clone, Copy)]
struct Login<'a> {
    user: &'a str,
    password: &'a str,
}

impl<'a> Login<'a> {
    fn new(user: &'a str, password: &'a str) -> Self {
        Self { user, password }
    }
}

async fn query_as(
    fixture: &Fixture,
    node: &Node,
    database: &str,
    login: Login<'_>,
    sql: &str,
) -> Result<String, String> {
    let conninfo = conninfo(fixture, node, database, login.user, None);
    psql(&conninfo, sql, login.password).await
}

#[tokio::test]
async fn role_gets_only_declared_password_database_and_memberships() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    // Log every statement, to show that PostgreSQL never receives a password.
    let log_all_statements = "ALTER DATABASE postgres SET log_min_duration_statement = 0";
    node.sql(log_all_statements).await.unwrap();
    let roles = json!([
        { "name": "billing" },
        { "name": "reporting", "memberOf": ["pg_read_all_data", "billing"], "connectionLimit": 1 },
    ]);
    declare(
        &fixture,
        &json!([{ "name": "billing", "owner": "billing" }]),
        &roles,
    );
    wait_until("the roles exist without passwords", async || {
        let roles = "SELECT count(*) FROM pg_roles WHERE rolname IN ('billing', 'reporting') AND NOT rolcanlogin";
        node.sql(roles).await.as_deref() == Ok("2")
    })
    .await;
    assert_eq!(
        fixture.instance_status(1).declared,
        None,
        "the roles cannot log in yet"
    );
    let (billing, reporting) = (
        Login::new("billing", "it's 'quoted' \\ \u{e9}"),
        Login::new("reporting", "r-secret"),
    );
    mount_passwords(&fixture, 1, &[billing, reporting]);
    wait_for_declared(&fixture, 1, &[]).await;

    let create_table = "CREATE TABLE bill (id int); INSERT INTO bill VALUES (7)";
    query_as(&fixture, &node, "billing", billing, create_table)
        .await
        .unwrap();
    let read = "SELECT id FROM bill";
    assert_eq!(
        query_as(&fixture, &node, "billing", reporting, read)
            .await
            .as_deref(),
        Ok("7")
    );
    let limit = "SELECT rolconnlimit FROM pg_roles WHERE rolname = 'reporting'";
    assert_eq!(node.sql(limit).await.as_deref(), Ok("1"));
    let error = query_as(
        &fixture,
        &node,
        "billing",
        Login::new("billing", "other"),
        read,
    )
    .await;
    assert!(
        error
            .unwrap_err()
            .contains("password authentication failed")
    );

    // A membership that is removed from `memberOf` is revoked, unless a role other than the
    // superuser granted it.
    let roles = json!([{ "name": "billing" }, { "name": "reporting", "memberOf": ["pg_monitor"] }]);
    declare(
        &fixture,
        &json!([{ "name": "billing", "owner": "billing" }]),
        &roles,
    );
    wait_for_declared(&fixture, 1, &[]).await;
    let error = query_as(&fixture, &node, "billing", reporting, read)
        .await
        .unwrap_err();
    assert!(error.contains("permission denied for database"), "{error}");
    assert_eq!(node.sql(limit).await.as_deref(), Ok("-1"));

    // The password in the Secret always wins, also after it changes.
    let changed = Login::new("reporting", "another");
    mount_passwords(&fixture, 1, &[changed]);
    let can_log_in = poll_until(async || {
        query_as(&fixture, &node, "app", changed, "SELECT 1")
            .await
            .is_ok()
    })
    .await;
    assert!(can_log_in, "the changed password was not applied");

    let log = captured_logs();
    for secret in [
        billing.password,
        reporting.password,
        changed.password,
        "SCRAM-SHA-256",
    ] {
        assert!(!log.contains(secret), "{secret} is in the log");
    }
}

/// Two tools apply the spec alternately, each in its own order. One omits an extension, so the
/// primary reconciles every time and must find nothing to change.
#[tokio::test]
async fn repeated_applies_change_nothing() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    mount_passwords(
        &fixture,
        1,
        &[
            Login::new("billing", "b-secret"),
            Login::new("reporting", "r-secret"),
        ],
    );
    let spec = |extensions: &[&str], groups: &[&str]| {
        let billing = json!({ "name": "billing", "owner": "billing", "extensions": extensions });
        let reporting = json!({ "name": "reporting", "memberOf": groups, "connectionLimit": 5 });
        (billing, reporting)
    };
    let mut before = None;
    for round in 0..6 {
        let (databases, roles) = if round % 2 == 0 {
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
        declare(&fixture, &databases, &roles);
        wait_for_declared(&fixture, 1, &[]).await;
        let current = catalog_versions(&node).await;
        assert_eq!(
            *before.get_or_insert_with(|| current.clone()),
            current,
            "round {round}"
        );
    }
}

#[tokio::test]
async fn removed_role_is_locked_out_and_keeps_its_tables() {
    let fixture = Fixture::new(3, "Required");
    let mut nodes: Vec<Node> = (1..=3).map(|n| fixture.start(n)).collect();
    fixture.wait_for_sync_standbys(&nodes[0], &[2, 3]).await;
    let billing = Login::new("billing", "b-secret");
    (1..=3).for_each(|n| mount_passwords(&fixture, n, &[billing]));
    let (empty, billing_role) = (json!([]), json!([{ "name": "billing" }]));
    declare(
        &fixture,
        &json!([{ "name": "billing", "owner": "billing" }]),
        &billing_role,
    );
    wait_for_declared(&fixture, 1, &[]).await;
    let create_table = "CREATE TABLE bill (id int); INSERT INTO bill VALUES (7)";
    query_as(&fixture, &nodes[0], "billing", billing, create_table)
        .await
        .unwrap();

    // The role is removed just as the primary fails, so the new primary may have to lock it out.
    declare(&fixture, &empty, &empty);
    nodes.remove(0).kill().await;
    let mut primary = 0;
    wait_until("another instance is primary", async || {
        let is_primary = |n: &u32| {
            fixture.instance_status(*n).ready == Some(true)
                && !fixture.instance_status(*n).left_databases.is_empty()
        };
        primary = [2, 3].into_iter().find(is_primary).unwrap_or(0);
        primary != 0
    })
    .await;
    let node = &nodes[usize::try_from(primary).unwrap() - 2];
    let error = query_as(&fixture, node, "billing", billing, "SELECT 1")
        .await
        .unwrap_err();
    assert!(error.contains("not permitted to log in"), "{error}");
    let owner = "SELECT tableowner FROM pg_tables WHERE tablename = 'bill'";
    assert_eq!(
        node.sql_in("billing", owner).await.as_deref(),
        Ok("billing")
    );

    declare(
        &fixture,
        &json!([{ "name": "billing", "owner": "billing" }]),
        &billing_role,
    );
    wait_for_declared(&fixture, primary, &[]).await;
    let rows = query_as(&fixture, node, "billing", billing, "SELECT id FROM bill").await;
    assert_eq!(rows.as_deref(), Ok("7"));

    // Removing a role terminates its sessions. The application's role is untouched, even if it was
    // added to the marker group.
    let grant_marker = "GRANT domicile_declared TO app";
    node.sql(grant_marker).await.unwrap();
    let app_role_sql = "SELECT xmin FROM pg_authid WHERE rolname = 'app' AND rolcanlogin";
    let before = node.sql(app_role_sql).await.unwrap();
    let remove_role = async {
        let sessions_sql = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'billing' AND query ~ 'pg_sleep'";
        wait_until("the role has a session", async || {
            node.sql(sessions_sql).await.as_deref() == Ok("1")
        })
        .await;
        declare(&fixture, &empty, &empty);
    };
    let session = query_as(&fixture, node, "billing", billing, "SELECT pg_sleep(600)");
    let (result, ()) = tokio::join!(session, remove_role);
    let result = result.unwrap_err();
    assert!(result.contains("terminating connection"), "{result}");
    assert_eq!(node.sql(app_role_sql).await, Ok(before));
}

#[tokio::test]
async fn refuses_roles_with_dangerous_privileges() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    for sql in [
        "CREATE ROLE boss SUPERUSER",
        "CREATE ROLE files IN ROLE pg_read_server_files",
        "CREATE ROLE through IN ROLE files",
        "CREATE ROLE mine IN ROLE pg_read_all_data",
    ] {
        node.sql(sql).await.unwrap();
    }
    let names = ["boss", "through", "mine", "good"];
    mount_passwords(&fixture, 1, &names.map(|name| Login::new(name, "a-secret")));
    let roles = json!([
        { "name": "boss" }, { "name": "through" }, { "name": "mine", "memberOf": ["files", "nobody"] },
        { "name": "good", "memberOf": ["mine"] },
    ]);
    declare(&fixture, &json!([]), &roles);
    let problems = [
        "role boss already exists with privileges that a declared role must not have",
        "role through already exists with privileges",
        "role mine cannot be made a member of files, which has privileges that a declared role must not have",
        "role mine cannot be made a member of nobody, which does not exist",
    ];
    wait_for_declared(&fixture, 1, &problems).await;
    let can_log_in = async |name: &str| {
        let result = query_as(
            &fixture,
            &node,
            "app",
            Login::new(name, "a-secret"),
            "SELECT 1",
        )
        .await;
        result.is_ok()
    };
    assert!(!can_log_in("boss").await && !can_log_in("through").await);
    assert!(can_log_in("mine").await && can_log_in("good").await);
}
