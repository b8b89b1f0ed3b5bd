//! Tests that grants and cleanup follow the rules' schema patterns in a store with one schema per
//! tenant.

use domicile::api::names::rights::{Role, role};

use crate::bed::{Bed, psql, until};
use crate::rights::{WORKFLOW, ask, conninfo, table, wanted};

#[tokio::test]
async fn a_tenant_that_is_created_later_is_granted_and_cleaned() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    let create = async |schema: &str| {
        let sql = format!(
            "CREATE SCHEMA {schema}; CREATE TABLE {schema}.payroll (id int); \
             CREATE TABLE {schema}.contact AS SELECT 'eva' AS email"
        );
        node.app_sql(&sql).await.unwrap();
    };
    create("t1").await;
    create("other").await;
    ask(&bed, wanted(vec![table("t*.contact", true, &[])]));
    let worker = role(WORKFLOW, Role::Worker);
    let worker = conninfo(&bed, &node, "app", &worker, Some(&worker));
    let granted = async |table: &str| psql(&worker, &format!("SELECT FROM {table}")).await.is_ok();
    until("the first tenant is granted", async || {
        granted("t1.contact").await
    })
    .await;

    create("t2").await;
    until("the new tenant is granted", async || {
        granted("t2.contact").await
    })
    .await;
    assert!(!granted("t2.payroll").await && !granted("other.contact").await);

    let file = async || {
        let sql = "SELECT pg_relation_filenode('t2.contact')";
        node.sql_in("app", sql).await.unwrap()
    };
    let before = file().await;
    psql(&worker, "DELETE FROM t2.contact").await.unwrap();
    // The read-back's query is what starts the cleanup.
    psql(&worker, "SELECT domicile.replayed('0/0')")
        .await
        .unwrap();
    until("the tenant's table is rewritten", async || {
        file().await != before
    })
    .await;
}
