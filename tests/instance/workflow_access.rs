//! Tests what the instance manager sets up for privacy workflows: the ledger, the roles,
//! certificate authentication, and exactly the requested privileges.

use std::path::PathBuf;

use domicile::api::names::rights::{Role, database, role};
use domicile::api::privacy_data_store::{DatabaseAccess, RightsAccess, TableAccess};

use crate::fixture::{
    CONNECT_TIMEOUT_SECONDS, Fixture, Node, PASSWORD, PORT, postgres_bin_dir, psql, wait_until,
};

pub const WORKFLOW: &str = "consumers";

pub fn table_access(name: &str, delete: bool, clear: &[&str]) -> TableAccess {
    TableAccess {
        table: name.into(),
        delete,
        clear_columns: clear.iter().map(|c| (*c).to_owned()).collect(),
        ..TableAccess::default()
    }
}

pub fn consumers_access(tables: Vec<TableAccess>) -> Vec<RightsAccess> {
    vec![RightsAccess {
        workflow: WORKFLOW.into(),
        ledger: true,
        tables,
        ledger_login: true,
        ..RightsAccess::default()
    }]
}

/// Sets `status.rights`, as the operator does.
pub fn request_access(fixture: &Fixture, access: Vec<RightsAccess>) {
    fixture.update_store(|o| o.status.as_mut().unwrap().rights = access);
}

/// Issues a client certificate for the common name and returns its directory.
fn issue_client_cert(fixture: &Fixture, name: &str) -> PathBuf {
    // To libpq, a key path with a colon names an OpenSSL engine.
    let dir = fixture
        .dir
        .path()
        .join(format!("client-{}", name.replace(':', "-")));
    fixture.ca.write_tls_secret(&dir, name);
    dir
}

/// Returns a connection string for `user`, with a client certificate for `common_name` if one is
/// given.
pub fn conninfo(
    fixture: &Fixture,
    node: &Node,
    database: &str,
    user: &str,
    common_name: Option<&str>,
) -> String {
    let mut conninfo = format!(
        "host={} hostaddr={} port={PORT} user={user} dbname={database} sslmode=verify-full sslrootcert={} \
         connect_timeout={CONNECT_TIMEOUT_SECONDS}",
        node.config.instance,
        node.config.address,
        node.config.tls.join("ca.crt").display(),
    );
    if let Some(common_name) = common_name {
        let dir = issue_client_cert(fixture, common_name);
        let (cert, key) = (dir.join("tls.crt"), dir.join("tls.key"));
        conninfo.push_str(&format!(
            " sslcert={} sslkey={}",
            cert.display(),
            key.display()
        ));
    }
    conninfo
}

async fn wait_for_ledger(node: &Node) {
    wait_until("the ledger exists", async || {
        let version = "SELECT max(version) > 0 FROM ledger.schema_version";
        node.sql_in(&database(WORKFLOW), version).await == Ok("t".into())
    })
    .await;
}

#[tokio::test]
async fn workflow_roles_have_only_requested_privileges() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let tables = "CREATE TABLE customer (id text PRIMARY KEY, name text); \
                  CREATE SCHEMA shop; CREATE TABLE shop.orders (id int, customer text, name text); \
                  CREATE TABLE payroll (id int); INSERT INTO payroll VALUES (1); \
                  INSERT INTO customer VALUES ('1', 'a'), ('2', 'b'); INSERT INTO shop.orders VALUES (1, '1', 'a')";
    node.app_sql(tables).await.unwrap();
    let requested = || {
        vec![
            table_access("customer", true, &[]),
            table_access("shop.orders", false, &["name"]),
            table_access("later", true, &[]),
        ]
    };
    request_access(&fixture, consumers_access(requested()));
    wait_for_ledger(&node).await;
    fixture
        .wait_for_message(1, "table later does not exist")
        .await;

    let worker = role(WORKFLOW, Role::Worker);
    let as_worker = conninfo(&fixture, &node, "app", &worker, Some(&worker));
    let run = async |sql: &str| psql(&as_worker, sql).await;
    let assert_denied = async |sql: &str| {
        let error = run(sql).await.expect_err(sql);
        assert!(error.contains("permission denied"), "{sql}: {error}");
    };
    assert_eq!(run("SELECT count(*) FROM customer").await.unwrap(), "2");
    run("DELETE FROM customer WHERE id = '1'").await.unwrap();
    run("UPDATE shop.orders SET name = NULL WHERE customer = '1'")
        .await
        .unwrap();
    let replayed = run("SELECT standbys, replayed FROM domicile.replayed(pg_current_wal_lsn())");
    assert_eq!(replayed.await.unwrap(), "0|0");
    for sql in [
        "SELECT * FROM payroll",
        "DELETE FROM shop.orders",
        "UPDATE shop.orders SET customer = 'x'",
        "UPDATE customer SET name = 'x'",
        "INSERT INTO customer VALUES ('3', 'c')",
        "TRUNCATE customer",
        "CREATE TABLE public.mine (id int)",
        "CREATE TABLE domicile.mine (id int)",
        "CREATE ROLE mine",
        "SELECT pg_read_file('postgresql.conf')",
    ] {
        assert_denied(sql).await;
    }
    let gateway = role(WORKFLOW, Role::Gateway);
    let as_gateway = conninfo(&fixture, &node, "app", &gateway, Some(&gateway));
    for sql in [
        "SELECT * FROM customer",
        "SELECT * FROM domicile.replayed('0/0')",
    ] {
        let error = psql(&as_gateway, sql).await.expect_err(sql);
        assert!(error.contains("permission denied"), "{sql}: {error}");
    }

    // The ledger is accessible only through each role's own functions.
    let ledger = database(WORKFLOW);
    let observer = role(WORKFLOW, Role::Observer);
    let as_observer = conninfo(&fixture, &node, &ledger, &observer, Some(&observer));
    let counts = psql(&as_observer, "SELECT observer.census()->>'empty'").await;
    assert_eq!(counts.unwrap(), "true");
    for (role_name, sql) in [
        (&observer, "SELECT * FROM ledger.request"),
        (&gateway, "SELECT worker.purge_closed_requests(1, 10)"),
        (&gateway, "SELECT * FROM ledger.request"),
    ] {
        let client = conninfo(&fixture, &node, &ledger, role_name, Some(role_name));
        let error = psql(&client, sql).await.expect_err(sql);
        assert!(
            error.contains("permission denied"),
            "{role_name}: {sql}: {error}"
        );
    }
    let error = psql(
        &node
            .app_conninfo("")
            .replace("dbname=app", &format!("dbname={ledger}")),
        "SELECT 1",
    )
    .await
    .expect_err("the application is no role of the workflow");
    assert!(error.contains("permission denied"), "{error}");

    // A login fails with another role's certificate, with an instance's certificate, or with none.
    for (user, name) in [
        (&worker, Some(gateway.as_str())),
        (&worker, Some("s-1")),
        (&worker, None),
        (&"app".to_owned(), Some(worker.as_str())),
        (&"postgres".to_owned(), Some("postgres")),
    ] {
        let client = conninfo(&fixture, &node, "app", user, name);
        let client = if user == "app" {
            client + " password=wrong"
        } else {
            client
        };
        assert!(
            psql(&client, "SELECT 1").await.is_err(),
            "{user} by {name:?}"
        );
    }

    // Privileges that are no longer requested are revoked. Privileges that a trigger needs are kept.
    let manual_grants = format!(
        "CREATE SCHEMA audit; CREATE TABLE audit.log (id text); GRANT USAGE ON SCHEMA audit TO \"{worker}\"; \
         GRANT INSERT ON audit.log TO \"{worker}\"; GRANT SELECT ON payroll TO \"{worker}\"; CREATE TABLE later (id text)"
    );
    node.app_sql(&manual_grants).await.unwrap();
    // A changed request is reconciled at once.
    let mut changed = requested();
    changed.push(table_access("missing", true, &[]));
    request_access(&fixture, consumers_access(changed));
    wait_until("the new table is granted", async || {
        run("SELECT count(*) FROM later").await.is_ok()
    })
    .await;
    request_access(
        &fixture,
        consumers_access(vec![table_access("customer", true, &[])]),
    );
    wait_until("the privileges are revoked", async || {
        run("SELECT count(*) FROM later").await.is_err()
            && run("SELECT count(*) FROM shop.orders").await.is_err()
            && run("SELECT count(*) FROM payroll").await.is_err()
    })
    .await;
    run("INSERT INTO audit.log VALUES ('1')").await.unwrap();
    assert_eq!(run("SELECT count(*) FROM customer").await.unwrap(), "1");
    request_access(&fixture, Vec::new());
    wait_until("the roles can't log in", async || {
        run("SELECT 1").await.is_err() && psql(&as_observer, "SELECT 1").await.is_err()
    })
    .await;
    let ledger_exists = node
        .sql_in(&ledger, "SELECT count(*) > 0 FROM ledger.schema_version")
        .await;
    assert_eq!(ledger_exists.as_deref(), Ok("t"), "the ledger stays");
    // The workflow is recreated.
    request_access(
        &fixture,
        consumers_access(vec![table_access("customer", true, &[])]),
    );
    wait_until("the roles can log in again", async || {
        run("SELECT count(*) FROM customer").await.is_ok()
    })
    .await;
}

#[tokio::test]
#[ignore = "make soak: a missing table is checked for every 30 seconds"]
async fn grants_table_that_is_created_later() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let access = consumers_access(vec![table_access("later", true, &[])]);
    request_access(&fixture, access);
    fixture
        .wait_for_message(1, "table later does not exist")
        .await;
    node.app_sql("CREATE TABLE later (id text)").await.unwrap();
    let worker = role(WORKFLOW, Role::Worker);
    let as_worker = conninfo(&fixture, &node, "app", &worker, Some(&worker));
    wait_until("the new table is granted", async || {
        psql(&as_worker, "SELECT count(*) FROM later").await.is_ok()
    })
    .await;
}

/// The manager's own commits must not wait for a standby, or a store whose standbys are down could
/// never become ready.
#[tokio::test]
async fn workflow_setup_does_not_wait_for_standby() {
    let fixture = Fixture::new(3, "Required").with_fixed_primary();
    let primary = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let blocked_commit = crate::fixture::spawn_app_sql(&primary, "CREATE TABLE customer (id text)");
    crate::fixture::wait_for_blocked_commit(&primary).await;
    request_access(&fixture, consumers_access(Vec::new()));
    wait_for_ledger(&primary).await;
    let observer = role(WORKFLOW, Role::Observer);
    let client = conninfo(
        &fixture,
        &primary,
        &database(WORKFLOW),
        &observer,
        Some(&observer),
    );
    wait_until("the observer can query the ledger", async || {
        psql(&client, "SELECT observer.census()->>'empty'")
            .await
            .as_deref()
            == Ok("true")
    })
    .await;
    assert!(!blocked_commit.is_finished());
    blocked_commit.abort();
}

/// Table and column names are data. They must not allow SQL injection.
#[tokio::test]
async fn quotes_table_and_column_names() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql("CREATE TABLE customer (id text); CREATE TABLE \"Or$ders\" (\"Na$me\" text)")
        .await
        .unwrap();
    request_access(
        &fixture,
        consumers_access(vec![
            table_access("Or$ders", false, &["Na$me"]),
            table_access("customer\"; DROP TABLE customer; --", true, &[]),
        ]),
    );
    fixture.wait_for_message(1, "does not exist").await;
    let worker = role(WORKFLOW, Role::Worker);
    let client = conninfo(&fixture, &node, "app", &worker, Some(&worker));
    let update = psql(&client, "UPDATE \"Or$ders\" SET \"Na$me\" = NULL").await;
    update.unwrap();
    assert_eq!(
        node.app_sql("SELECT count(*) FROM customer")
            .await
            .as_deref(),
        Ok("0")
    );
}

/// Runs `pg_dump` or `pg_restore` as the application.
async fn run_as_app(binary: &str, node: &Node, args: &[&str]) {
    let output = tokio::process::Command::new(postgres_bin_dir().join(binary))
        .args(["-d", &node.app_conninfo(""), "-w"])
        .args(args)
        .env_clear()
        .env("PGPASSWORD", PASSWORD)
        .env("HOME", "/nonexistent")
        .output()
        .await
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{binary}: {stderr}");
}

/// A dump includes the `domicile` schema with the workers' function. After `pg_restore`, the
/// application owns that schema.
#[tokio::test]
async fn reclaims_schema_after_pg_restore_without_losing_app_data() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let tables = "CREATE TABLE customer (id text); INSERT INTO customer VALUES ('1')";
    node.app_sql(tables).await.unwrap();
    let customer = || consumers_access(vec![table_access("customer", true, &[])]);
    request_access(&fixture, customer());
    let worker = role(WORKFLOW, Role::Worker);
    let client = conninfo(&fixture, &node, "app", &worker, Some(&worker));
    let replayed = "SELECT standbys FROM domicile.replayed(pg_current_wal_lsn())";
    let can_check_replay = async || psql(&client, replayed).await.as_deref() == Ok("0");
    wait_until("the worker can check replay", can_check_replay).await;

    // Simulate restoring into another store, which has none of Domicile's objects.
    let dump = fixture.path(1, "dump");
    let dump = dump.to_str().unwrap();
    run_as_app("pg_dump", &node, &["-Fc", "-f", dump]).await;
    request_access(&fixture, Vec::new());
    // Login is disabled first. A DROP fails if it overlaps the REVOKE that follows.
    let can_delete = format!("SELECT has_table_privilege('{worker}', 'customer', 'DELETE')");
    wait_until("the worker has lost access", async || {
        !can_check_replay().await && node.sql_in("app", &can_delete).await.as_deref() == Ok("f")
    })
    .await;
    let drop_sql = "DROP TABLE customer; DROP SCHEMA domicile CASCADE";
    node.sql_in("app", drop_sql).await.unwrap();
    run_as_app(
        "pg_restore",
        &node,
        &["--no-owner", "--no-privileges", dump],
    )
    .await;
    let owner = "SELECT nspowner::regrole FROM pg_namespace WHERE nspname = 'domicile'";
    assert_eq!(node.sql_in("app", owner).await.as_deref(), Ok("app"));
    request_access(&fixture, customer());
    wait_until("the worker can check replay again", can_check_replay).await;
    assert_eq!(
        psql(&client, "SELECT count(*) FROM customer")
            .await
            .as_deref(),
        Ok("1")
    );
    assert_eq!(fixture.instance_status(1).rights_troubles, []);

    // If the schema contains the application's own objects, it is left alone and the conflict is
    // reported for the workflow.
    // One transaction, because a reconcile would reclaim a schema without such objects.
    let take_over_schema = "ALTER SCHEMA domicile OWNER TO app; GRANT ALL ON SCHEMA domicile TO app; \
        SET ROLE app; CREATE TABLE domicile.mine (id int); INSERT INTO domicile.mine VALUES (7)";
    node.sql_in("app", take_over_schema).await.unwrap();
    let changed_access = vec![
        table_access("customer", true, &[]),
        table_access("customer", false, &["id"]),
    ];
    request_access(&fixture, consumers_access(changed_access));
    let message = fixture
        .wait_for_message(1, "ALTER SCHEMA domicile RENAME TO")
        .await;
    let [problem] = &fixture.instance_status(1).rights_troubles[..] else {
        panic!("{message}");
    };
    assert!(
        problem.blocks && problem.workflow == WORKFLOW,
        "{problem:?}"
    );
    assert_eq!(
        node.app_sql("SELECT id FROM domicile.mine")
            .await
            .as_deref(),
        Ok("7")
    );
    node.app_sql("ALTER SCHEMA domicile RENAME TO old")
        .await
        .unwrap();
    request_access(&fixture, customer());
    wait_until(
        "the worker can check replay after the rename",
        can_check_replay,
    )
    .await;
}

#[tokio::test]
async fn worker_can_read_cascading_tables_and_keys_to_shared_rows() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let schema = "CREATE TABLE address (id int PRIMARY KEY); \
         CREATE TABLE customer (id int PRIMARY KEY, home int REFERENCES address); \
         CREATE TABLE post (id int PRIMARY KEY, author int REFERENCES customer ON DELETE CASCADE); \
         CREATE TABLE attachment (post int REFERENCES post ON DELETE CASCADE); \
         CREATE TABLE dispute (customer int REFERENCES customer); \
         CREATE TABLE visit (customer int REFERENCES customer ON DELETE SET NULL); \
         CREATE TABLE trade (price int, buyer int REFERENCES customer ON DELETE SET NULL, seller int REFERENCES customer ON DELETE SET NULL); \
         CREATE TABLE staff (salary int, home int REFERENCES address)";
    node.app_sql(schema).await.unwrap();
    let address = TableAccess {
        referenced: true,
        ..table_access("address", true, &[])
    };
    request_access(
        &fixture,
        consumers_access(vec![address, table_access("customer", true, &[])]),
    );
    let readable = "SELECT string_agg(DISTINCT table_name || '.' || column_name, ' ') \
         FROM information_schema.column_privileges \
         WHERE grantee = 'rights-consumers-worker' AND privilege_type = 'SELECT' AND table_schema = 'public'";
    wait_until("the worker has privileges", async || {
        node.sql_in("app", readable)
            .await
            .is_ok_and(|columns| columns.contains("customer.id"))
    })
    .await;
    let columns = node.sql_in("app", readable).await;
    let expected = "address.id attachment.post customer.home customer.id post.author post.id staff.home trade.buyer trade.seller";
    assert_eq!(columns.as_deref(), Ok(expected));
}

#[tokio::test]
async fn only_the_owner_gets_to_add_entries_to_the_journal_of_an_additional_database() {
    Box::pin(crate::with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        for sql in ["CREATE ROLE eraser", "CREATE DATABASE billing OWNER app"] {
            node.sql(sql).await.unwrap();
        }
        let writers = "SELECT string_agg(rolname, ',') FROM pg_roles WHERE rolname IN ('app', 'eraser') \
            AND has_column_privilege(oid, 'domicile.erased', 'sealed', 'INSERT')";
        for (roles, expected) in [(&["app", "eraser"][..], "app"), (&["eraser"], "")] {
            let mut access = consumers_access(Vec::new());
            access[0].databases = Vec::from_iter(roles.iter().map(|role| DatabaseAccess { name: "billing".into(), role: (*role).into() }));
            request_access(&fixture, access);
            wait_until("the privileges are updated", async || node.sql_in("billing", writers).await.as_deref() == Ok(expected)).await;
        }

        node.sql_in("billing", "GRANT INSERT (id, sealed) ON domicile.erased TO eraser").await.unwrap();
        // A change starts a reconciliation at once.
        fixture.update_store(|store| store.status.as_mut().unwrap().rights[0].ledger = false);
        wait_until("the grant is reported", async || {
            let findings = fixture.instance_status(1).security_findings.unwrap_or_default();
            findings.iter().any(|finding| finding.contains("entries in database billing"))
        })
        .await;
    }))
    .await;
}

#[tokio::test]
async fn forced_promotion_marks_only_older_ledgers_as_incomplete() {
    Box::pin(crate::with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        let node = fixture.start(1);
        let (ledger, sql) = (database(WORKFLOW), "SELECT extract(year FROM complete_since) FROM ledger.suppression_state");
        for (year, expected) in [(2000, ""), (2100, "2100")] {
            let at = format!("{year}-06-01T00:00:00.000000Z");
            let failover = serde_json::json!({"term": 1, "primary": "s-1", "reason": "ByHand", "electedAt": at});
            fixture.update_store(|store| store.status.as_mut().unwrap().last_failover = serde_json::from_value(failover).ok());
            request_access(&fixture, consumers_access(Vec::new()));
            wait_until("the ledger is reconciled", async || {
                fixture.instance_status(1).security_findings.is_some() && node.sql_in(&ledger, sql).await.as_deref() == Ok(expected)
            })
            .await;
        }
    }))
    .await;
}
