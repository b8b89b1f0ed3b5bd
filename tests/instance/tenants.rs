//! Tests that grants and cleanup follow the rules' schema patterns in a store with one schema per
//! tenant.

use domicile::api::names::rights::{Role, role};

use crate::fixture::{Fixture, psql, wait_until};
use crate::workflow_access::{WORKFLOW, conninfo, consumers_access, request_access, table_access};

#[tokio::test]
#[ignore = "make soak: new tenants are checked for every 10 seconds"]
async fn new_tenant_schema_is_granted_and_cleaned() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let create = async |schema: &str| {
        let sql = format!(
            "CREATE SCHEMA {schema}; CREATE TABLE {schema}.payroll (id int); \
             CREATE TABLE {schema}.contact AS SELECT 'eva' AS email"
        );
        node.app_sql(&sql).await.unwrap();
    };
    create("t1").await;
    create("other").await;
    request_access(
        &fixture,
        consumers_access(vec![table_access("t*.contact", true, &[])]),
    );
    let worker = role(WORKFLOW, Role::Worker);
    let worker = conninfo(&fixture, &node, "app", &worker, Some(&worker));
    let granted = async |table: &str| psql(&worker, &format!("SELECT FROM {table}")).await.is_ok();
    wait_until("the first tenant is granted", async || {
        granted("t1.contact").await
    })
    .await;

    create("t2").await;
    wait_until("the new tenant is granted", async || {
        granted("t2.contact").await
    })
    .await;
    assert!(!granted("t2.payroll").await && !granted("other.contact").await);

    let filenode = async || {
        let sql = "SELECT pg_relation_filenode('t2.contact')";
        node.sql_in("app", sql).await.unwrap()
    };
    let before = filenode().await;
    psql(&worker, "DELETE FROM t2.contact").await.unwrap();
    // The read-back's query is what starts the cleanup.
    psql(&worker, "SELECT domicile.replayed('0/0')")
        .await
        .unwrap();
    wait_until("the tenant's table is rewritten", async || {
        filenode().await != before
    })
    .await;
}
