//! Tests erasure as the worker's role from tables with row-level security.

use domicile::api::names::rights::{Role, role};

use crate::fixture::{Fixture, psql, wait_until};
use crate::workflow_access::{WORKFLOW, conninfo, consumers_access, request_access, table_access};

#[tokio::test]
async fn worker_bypasses_rls_only_while_a_granted_table_has_it() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let schema = "CREATE TABLE plain (id int); CREATE TABLE later (id int); \
        CREATE TABLE doc (tenant int, email text); INSERT INTO doc VALUES (1, 'eva'), (2, 'eva'), (2, 'bob'); \
        ALTER TABLE doc ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
        CREATE POLICY own ON doc USING (tenant = current_setting('app.tenant', true)::int); \
        CREATE POLICY never ON doc AS RESTRICTIVE FOR DELETE USING (false); \
        CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int REFERENCES parent ON DELETE CASCADE); \
        INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1); ALTER TABLE child ENABLE ROW LEVEL SECURITY; \
        CREATE TABLE unlisted (id int); ALTER TABLE unlisted ENABLE ROW LEVEL SECURITY";
    node.app_sql(schema).await.unwrap();
    let worker = role(WORKFLOW, Role::Worker);
    let as_worker = conninfo(&fixture, &node, "app", &worker, Some(&worker));
    let run = async |sql: &str| psql(&as_worker, sql).await;
    // Waits until the last table is granted.
    let grant_tables = async |names: &[&str]| {
        let tables = names.iter().map(|name| table_access(name, true, &[]));
        request_access(&fixture, consumers_access(tables.collect()));
        let read = format!("SELECT FROM {}", names.last().unwrap());
        wait_until("the table is granted", async || run(&read).await.is_ok()).await;
    };
    let bypassrls_roles = async || {
        let roles =
            "SELECT string_agg(rolname, ',') FROM pg_authid WHERE rolbypassrls AND NOT rolsuper";
        node.sql(roles).await.unwrap()
    };

    grant_tables(&["doc"]).await;
    assert_eq!(bypassrls_roles().await, worker);
    run("DELETE FROM doc WHERE email = 'eva'").await.unwrap();
    let remaining = node.sql_in("app", "SELECT email FROM doc").await;
    assert_eq!(remaining.unwrap(), "bob");
    let denied = run("SELECT FROM unlisted").await.unwrap_err();
    assert!(denied.contains("permission denied"), "{denied}");

    // The next reconciliation keeps the attribute.
    grant_tables(&["doc", "later"]).await;
    assert_eq!(bypassrls_roles().await, worker);

    grant_tables(&["plain"]).await;
    assert_eq!(bypassrls_roles().await, "");

    // Exports also read the tables that a deletion cascades to.
    grant_tables(&["parent"]).await;
    assert_eq!(run("SELECT id FROM child").await.unwrap(), "1");
}
