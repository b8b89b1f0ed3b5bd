//! Tests lookups and opt-ins by a composite identifier: a shop and a customer ID.

use domicile::ledger::AttemptResult;
use domicile::requests::evidence::Evidence;
use domicile::requests::model::FinalOutcome;
use serde_json::{Value, from_value, json};

use super::{GatewayFixture, Website, finish_steps};

/// Returns which of the customers A1, A2, B1 and B2 have `field` in their lookup result.
async fn list_customers(site: &mut Website, field: &str) -> String {
    let customers = [("A", 1), ("A", 2), ("B", 1), ("B", 2)];
    let subjects =
        customers.map(|(shop, id)| json!({"shop": shop.to_lowercase(), "customerId": id}));
    let response = site
        .0
        .post("/v1/lookups", &json!({"subjects": subjects}))
        .await;
    let results = customers
        .iter()
        .zip(response.body["results"].as_array().unwrap());
    let listed = results.filter(|(_, result)| ![Value::Null, json!([])].contains(&result[field]));
    Vec::from_iter(listed.map(|((shop, id), _)| format!("{shop}{id}"))).join(" ")
}

pub(super) async fn check_composite_identifiers(fixture: &GatewayFixture) {
    let mut workflow = fixture.workflow();
    workflow.identifiers.push("shop".into());
    workflow.targets.truncate(1);
    // The ledger keeps the original rules, because `finish_steps` reports their digest.
    let (worker, superuser) = (fixture.worker(), fixture.superuser().await);
    worker.publish_targets(2, &workflow.targets).await.unwrap();
    let rule = json!({"table": "customer", "where": {"shop": "shop", "id": "customerId"}});
    workflow.targets[0].system =
        from_value(json!({"type": "PostgreSQL", "erase": [rule]})).unwrap();
    std::fs::write(fixture.path("workflow.json"), json!(workflow).to_string()).unwrap();
    let gateway = fixture.start_gateway(&[]).await;
    let site = &mut Website(gateway.client("website-token"));
    let partial = json!({"subjects": [{"shop": "A"}]});
    assert_eq!(site.0.post("/v1/lookups", &partial).await.status, 422);

    for kind in ["deletion", "access", "correction", "opt-out"] {
        let request =
            json!({"kind": kind, "identifiers": {"shop": ["A", "B"], "customerId": [1, 2]}});
        let single = site.0.submit(None, &request).await;
        assert_eq!(single.status, 422, "{kind}");
        let bulk = json!({"requests": [{"request": request}]});
        let bulk = site.0.post("/v1/requests/bulk", &bulk).await;
        for body in [single.body, bulk.body] {
            assert!(
                body.to_string()
                    .contains("a separate request for each account"),
                "{body}"
            );
        }
    }

    for (shop, ids) in [("A", &[1, 2][..]), ("B", &[2])] {
        let body = json!({"kind": "opt-out", "purposes": ["sale"], "identifiers": {"shop": shop, "customerId": ids}});
        let id = site.0.submit(None, &body).await.id();
        site.act(&id, "close", json!({"outcome": "done"})).await;
    }
    assert_eq!(list_customers(site, "optedOut").await, "A1 A2 B2");
    // As if identity resolution had found both accounts of shop A.
    superuser
        .batch_execute("UPDATE ledger.suppression SET shared = true")
        .await
        .unwrap();
    for (shop, id, remaining) in [("B", 1, "A1 A2 B2"), ("A", 2, "A1 B2"), ("A", 1, "B2")] {
        let body = json!({"identifiers": {"shop": shop, "customerId": id}, "purposes": ["sale"]});
        assert_eq!(site.0.post("/v1/opt-ins", &body).await.status, 204);
        assert_eq!(list_customers(site, "optedOut").await, remaining);
    }

    for (shop, id) in [("A", 2), ("B", 1)] {
        let body = json!({"kind": "deletion", "identifiers": {"shop": shop, "customerId": id}});
        assert_eq!(site.0.submit(None, &body).await.status, 201);
    }
    let evidence: Evidence = from_value(json!({"found": true})).unwrap();
    let erased = || AttemptResult::Done(FinalOutcome::Absent, evidence.clone());
    assert_eq!(finish_steps(&worker, "accounts", erased).await, 2);
    assert_eq!(list_customers(site, "erasedAt").await, "A2 B1");
    // Identity resolution marks the shop as shared together with an address. Only the shops differ
    // from their spellings in ledger.erased.
    let purge = "UPDATE ledger.subject_index SET shared = search_hash NOT IN (SELECT substring(hash FOR 16) FROM ledger.erased); \
        UPDATE ledger.closed SET closed_at = '2020-01-01Z'; SELECT worker.purge_closed_requests(1, 100)";
    superuser.batch_execute(purge).await.unwrap();
    assert_eq!(list_customers(site, "erasedAt").await, "A2 B1");
}
