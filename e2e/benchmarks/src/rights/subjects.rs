//! Synthetic data subjects: customers and their purchases in PostgreSQL, and their sessions in
//! Redis.
//!
//! Erasure is verified by reading the tables and keys directly, never by querying Domicile.

use anyhow::{Context, Result};
use domicile_test_support::harness::TestNamespace;
use serde_json::{Value, json};

use super::sessions;

/// Returns the manifest of a workflow that erases this data. Requests that match no data subject
/// close automatically.
#[must_use]
pub fn workflow_manifest(namespace: &str, store: &str, policy: &str, region: &str) -> Value {
    json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
        "metadata": { "name": store, "namespace": namespace },
        "spec": {
            "ledgerRef": { "name": store }, "residencyPolicyRef": { "name": policy },
            "regimes": ["us-ca-ccpa", "eu-gdpr", "kr-pipa"], "identifiers": ["customerId"],
            "nobodyFound": { "requests": "Close" },
            "targets": [store_target("accounts", store), sessions_target(region)],
            "gateway": { "replicas": { "min": 2, "max": 2 } },
            "workers": { "pools": [{ "region": region, "min": 1, "max": 2 }] },
        },
    })
}

/// Returns a workflow target that erases the customers and purchases in `store`.
#[must_use]
pub fn store_target(name: &str, store: &str) -> Value {
    // The tables that benchmarks and tests write to meanwhile.
    let data_map = [
        "beat",
        "bench_insert",
        "kept",
        "marker",
        "rate",
        "seen",
        "tick",
    ]
    .map(|table| json!({ "table": table, "subjectData": "None" }));
    json!({ "name": name, "type": "PostgreSQL", "postgresql": { "storeRef": { "name": store }, "dataMap": data_map, "erase": [
        { "table": "customer", "where": { "id": "customerId" } },
        { "table": "purchase", "where": { "customer_id": "customerId" } },
    ] } })
}

/// Returns a workflow target that erases the sessions in Redis.
#[must_use]
pub fn sessions_target(region: &str) -> Value {
    json!({ "name": sessions::NAME, "type": "Redis", "region": region, "redis": {
        "urlFrom": { "secretKeyRef": { "name": sessions::NAME, "key": "url" } },
        "keys": ["session:{customerId}:*"],
    } })
}

/// Creates the tables as the application's role, and inserts customers 1 to `count` with four
/// purchases each.
pub async fn populate_tables(scope: &TestNamespace, client: &str, count: usize) -> Result<()> {
    scope
        .client_sql(
            client,
            &format!(
                "CREATE TABLE IF NOT EXISTS customer (id bigint PRIMARY KEY, email text NOT NULL);
                 CREATE TABLE IF NOT EXISTS purchase (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
                     customer_id bigint NOT NULL REFERENCES customer, what text NOT NULL);
                 CREATE INDEX IF NOT EXISTS purchase_customer ON purchase (customer_id);
                 INSERT INTO customer SELECT n, 'person' || n || '@canary.example' FROM generate_series(1, {count}) n;
                 INSERT INTO purchase (customer_id, what) SELECT n, 'thing ' || k
                     FROM generate_series(1, {count}) n, generate_series(1, 4) k"
            ),
        )
        .await
        .map(drop)
}

/// Calls [`populate_tables`] and [`populate_sessions`].
pub async fn populate(scope: &TestNamespace, client: &str, count: usize) -> Result<()> {
    populate_tables(scope, client, count).await?;
    populate_sessions(scope, count).await
}

/// Adds two Redis sessions for each of the customers 1 to `count`.
pub async fn populate_sessions(scope: &TestNamespace, count: usize) -> Result<()> {
    let script = format!(
        "for i = 1, {count} do redis.call('SET', 'session:' .. i .. ':web', 'x'); redis.call('SET', 'session:' .. i .. ':app', 'x') end"
    );
    sessions::command(scope, &["EVAL", &script, "0"]).await?;
    Ok(())
}

/// Counts the remaining customers, purchases and sessions of the data subjects `from` to `to`,
/// inclusive.
pub async fn count_remaining(
    scope: &TestNamespace,
    client: &str,
    from: usize,
    to: usize,
) -> Result<[usize; 3]> {
    let sql = format!(
        "SELECT (SELECT count(*) FROM customer WHERE id BETWEEN {from} AND {to}) || ' ' ||
                (SELECT count(*) FROM purchase WHERE customer_id BETWEEN {from} AND {to})"
    );
    let rows = scope.client_sql(client, &sql).await?;
    let mut counts = rows.split_whitespace().map(str::parse::<usize>);
    let script = format!(
        "local n = 0; for i = {from}, {to} do n = n + redis.call('EXISTS', 'session:' .. i .. ':web', 'session:' .. i .. ':app') end; return n"
    );
    let keys = sessions::command(scope, &["EVAL", &script, "0"]).await?;
    Ok([
        counts.next().context("no count of customers")??,
        counts.next().context("no count of purchases")??,
        keys.parse()?,
    ])
}

/// Returns the body of an erasure request for one customer.
#[must_use]
pub fn erasure_request(customer: usize) -> Value {
    json!({ "kind": "deletion", "identifiers": { "customerId": customer.to_string() } })
}
