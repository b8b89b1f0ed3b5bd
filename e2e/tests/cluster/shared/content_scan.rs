//! Tests a rules file and the content scan of a store.

use anyhow::{Result, ensure};
use domicile::operator::workflow::rules_file::digest;
use domicile_benchmarks::rights::gateway_client::GatewayEndpoint;
use domicile_benchmarks::rights::subjects;
use domicile_benchmarks::rights::workflow::wait_for_workflow_condition;
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace};
use serde_json::json;

use super::rights::wait_for_closed;

const RULES: &str = "dataMap: []
erase:
- {table: customer, where: {id: customerId}}
- {table: purchase, follow: {customer_id: customer}}
";

/// Applies the workflow with a rules file, and optionally with a scan every minute.
async fn apply(scope: &TestNamespace, rules: &str, has_scan: bool) -> Result<()> {
    let metadata = json!({"name": "rules", "namespace": scope.namespace});
    scope.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"rules.yaml": rules}})).await?;
    let mut target = json!({"storeRef": {"name": "shop"}, "rulesFrom": {"configMapKeyRef": {"name": "rules", "key": "rules.yaml"}, "sha256": digest(rules)}});
    if has_scan {
        target["contentScan"] = json!({"schedule": "* * * * *"});
    }
    let mut workflow = subjects::workflow_manifest(&scope.namespace, "shop", POLICY, "us-west");
    // With a numeric ID alone, the scan has nothing to search text for, and is partial.
    workflow["spec"]["identifiers"] = json!(["customerId", "email"]);
    workflow["spec"]["targets"] =
        json!([{"name": "accounts", "type": "PostgreSQL", "postgresql": target}]);
    scope.apply(&workflow).await.map(drop)
}

#[tokio::test]
#[ignore = "make soak: waits for scheduled scans"]
async fn scan_finds_a_reimported_subject_under_the_last_valid_rules() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("content-scan").await?;
    scope
        .apply(&scope.store_manifest("shop", &[("us-west", 2), ("us-east", 1)], |_| {}))
        .await?;
    scope.wait_for_ready("shop").await?;
    scope.start_client("app", "us-west-2", "shop").await?;
    subjects::populate_tables(&scope, "app", 5).await?;
    apply(&scope, RULES, true).await?;
    wait_for_workflow_condition(&scope, "shop", "Ready", "True").await?;
    wait_for_workflow_condition(&scope, "shop", "ErasuresVerified", "True").await?;
    let privileges = "SELECT concat(has_table_privilege(oid, 'customer', 'SELECT'), has_table_privilege(oid, 'customer', 'UPDATE, DELETE'), \
        has_table_privilege(oid, 'pg_authid', 'SELECT')) FROM pg_roles WHERE rolname = 'rights-shop-scanner'";
    assert_eq!(scope.client_sql("app", privileges).await?.trim(), "tff");

    apply(&scope, "erase: [{table: customer}]", true).await?;
    wait_for_workflow_condition(&scope, "shop", "TargetsReady", "False").await?;
    let gateway = GatewayEndpoint::for_workflow(&scope, "shop").await?;
    let id = gateway
        .client()
        .submit("first", &subjects::erasure_request(1), DEFAULT_TIMEOUT)
        .await?;
    wait_for_closed(&gateway, &[id], "closed", DEFAULT_TIMEOUT).await?;
    scope
        .client_sql("app", "INSERT INTO customer VALUES (1, 'imported')")
        .await?;
    wait_for_workflow_condition(&scope, "shop", "ErasuresVerified", "False").await?;

    apply(&scope, RULES, false).await?;
    let started_at = std::time::Instant::now();
    while !scope.client_sql("app", privileges).await?.trim().is_empty() {
        ensure!(
            started_at.elapsed() < DEFAULT_TIMEOUT,
            "the scanner's role remains"
        );
        tokio::time::sleep(crate::POLL_INTERVAL).await;
    }
    scope.remove().await
}
