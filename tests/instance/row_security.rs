//! Tests erasure as the worker's role from tables with row-level security.

use domicile::api::names::rights::{Role, role};

use crate::bed::{Bed, psql, until};
use crate::rights::{WORKFLOW, ask, conninfo, table, wanted};

#[tokio::test]
async fn a_worker_bypasses_row_security_only_while_a_granted_table_has_it() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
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
    let as_worker = conninfo(&bed, &node, "app", &worker, Some(&worker));
    let run = async |sql: &str| psql(&as_worker, sql).await;
    // Waits until the last table is granted.
    let list = async |names: &[&str]| {
        let tables = names.iter().map(|name| table(name, true, &[]));
        ask(&bed, wanted(tables.collect()));
        let read = format!("SELECT FROM {}", names.last().unwrap());
        until("the table is granted", async || run(&read).await.is_ok()).await;
    };
    let bypassing = async || {
        let roles =
            "SELECT string_agg(rolname, ',') FROM pg_authid WHERE rolbypassrls AND NOT rolsuper";
        node.sql(roles).await.unwrap()
    };

    list(&["doc"]).await;
    assert_eq!(bypassing().await, worker);
    run("DELETE FROM doc WHERE email = 'eva'").await.unwrap();
    let left = node.sql_in("app", "SELECT email FROM doc").await;
    assert_eq!(left.unwrap(), "bob");
    let denied = run("SELECT FROM unlisted").await.unwrap_err();
    assert!(denied.contains("permission denied"), "{denied}");

    // The next reconciliation keeps the attribute.
    list(&["doc", "later"]).await;
    assert_eq!(bypassing().await, worker);

    list(&["plain"]).await;
    assert_eq!(bypassing().await, "");

    // Exports also read the tables that a deletion cascades to.
    list(&["parent"]).await;
    assert_eq!(run("SELECT id FROM child").await.unwrap(), "1");
}
