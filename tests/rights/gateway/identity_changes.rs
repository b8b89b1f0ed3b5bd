//! Tests that holds, opt-outs and finished steps keep their meaning when a name comes to stand for
//! something else.

use std::time::Duration;

use domicile::api::names::rights::Role;
use domicile::ledger::Ledger;
use domicile::ledger::encryption::Keyring;
use domicile::requests::model::{Identifiers, Submission};
use domicile::requests::workflow_file::{LedgerReplacement, LostKeys, Workflow};
use jiff::Timestamp;
use serde_json::{Value, from_value, json};

use super::fixture::{GatewayFixture, RunningGateway, targets};
use super::resolution::{done_result, finish_steps};
use crate::claiming::Claiming as _;
use crate::gateway_client::GatewayClient;
use crate::ledger::fixture::{encrypt_submission, manual_target, new_deletion};
use crate::with_timeout;

async fn start_gateway(
    fixture: &GatewayFixture,
    workflow: &Workflow,
) -> (RunningGateway, GatewayClient) {
    std::fs::write(fixture.path("workflow.json"), workflow.to_json().unwrap()).unwrap();
    let gateway = fixture.start_gateway(&[]).await;
    let client = gateway.client("ada-token");
    (gateway, client)
}

async fn post(client: &mut GatewayClient, path: &str, body: Value) -> Value {
    let response = client.post(path, &body).await;
    assert!(response.status < 300, "{response:?}");
    response.body
}

async fn submit_deletion(client: &mut GatewayClient, id: &str) -> String {
    let body = json!({"kind": "deletion", "identifiers": {"customerId": id}});
    format!("/v1/requests/{}", client.submit(None, &body).await.id())
}

async fn count_claimable(worker: &Ledger, target: &str) -> usize {
    let claim = worker.claim_erasures(target, "here", "w", 100, Duration::from_secs(600));
    claim.await.unwrap().len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_opt_outs_and_steps_keep_their_meaning() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        fixture.kube.grant(
            "ada",
            &[
                "get", "create", "update", "hold", "identify", "approve", "lookup",
            ],
        );
        fixture.kube.grant("ben", &["get", "hold"]);
        let (mut workflow, worker) = (fixture.workflow(), fixture.worker());
        workflow.identifiers.push("shop".into());
        worker.publish_targets(1, &workflow.targets).await.unwrap();
        let (gateway, mut client) = start_gateway(&fixture, &workflow).await;
        step_is_repeated_at_another_system(&worker, &mut client).await;
        opt_in_lifts_nothing_by_a_shared_identifier(&mut client).await;
        let hold = hold_covers_a_target_that_takes_an_excluded_name(&worker, &mut client).await;

        let reveal = format!("/v1/holds/{hold}/reveal");
        assert_eq!(
            gateway
                .client("ben-token")
                .post(&reveal, &json!({}))
                .await
                .status,
            403
        );
        assert_eq!(
            post(&mut client, &reveal, json!({})).await,
            json!({"identifiers": {"customerId": "held"}})
        );

        drop(gateway);
        let replaced_at = Timestamp::from_second(1_700_000_000).unwrap();
        workflow.ledger_replacement = Some(LedgerReplacement {
            at: replaced_at,
            accepted: true,
        });
        let (gateway, mut client) = start_gateway(&fixture, &workflow).await;
        let lookup = post(
            &mut client,
            "/v1/lookups",
            json!({"subjects": [{"customerId": "1"}]}),
        )
        .await;
        assert_eq!(lookup["completeSince"], json!(replaced_at));

        drop(gateway);
        workflow.sharing.has_duplicate = true;
        let (gateway, mut client) = start_gateway(&fixture, &workflow).await;
        let subjects = json!({"subjects": [{"customerId": "1"}]});
        let beside_duplicate = post(&mut client, "/v1/lookups", subjects).await;
        assert_eq!(beside_duplicate["completeSince"], beside_duplicate["asOf"]);

        drop(gateway);
        lookup_is_incomplete_without_a_former_identifier(&fixture).await;
        hold_stops_the_first_request_under_a_new_hash_key(&fixture, &worker).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_wait_and_lookups_are_incomplete_under_a_second_name() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        fixture.kube.grant("ada", &["list", "get", "create", "update", "hold", "lookup"]);
        let (mut workflow, worker) = (fixture.workflow(), fixture.worker());
        let vendor = |name: &str| {
            let mut target = manual_target("vendor");
            target.system = from_value(json!({"type": "Manual", "kinds": ["deletion"], "identifiers": [name]})).unwrap();
            target
        };
        let count_tasks = async |client: &mut GatewayClient| {
            client.get("/v1/targets/vendor/tasks").await.body["items"].as_array().unwrap().len()
        };
        let look_up = async |client: &mut GatewayClient, name: &str| {
            let lookup = post(client, "/v1/lookups", json!({"subjects": [{name: "7"}]})).await;
            (lookup["results"][0]["optedOut"] == json!(["sale"]), lookup["completeSince"].is_string())
        };
        workflow.targets = vec![vendor("customerId")];
        worker.publish_targets(1, &workflow.targets).await.unwrap();
        let (gateway, mut client) = start_gateway(&fixture, &workflow).await;
        let mut hold = json!({"identifiers": {"customerId": "1"}, "basis": "litigation", "reference": "Case 1", "incomplete": true});
        let original = post(&mut client, "/v1/holds", hold.clone()).await;
        let original = original["id"].as_str().unwrap();
        post(&mut client, "/v1/requests", json!({"kind": "opt-out", "purposes": ["sale"], "identifiers": {"customerId": "7"}})).await;

        // Nothing shows whether the new name stands for the same values.
        drop(gateway);
        workflow.identifiers.push("accountId".into());
        workflow.targets = vec![vendor("accountId")];
        worker.publish_targets(2, &workflow.targets).await.unwrap();
        let (gateway, mut client) = start_gateway(&fixture, &workflow).await;
        assert_eq!(look_up(&mut client, "customerId").await, (true, false));
        assert_eq!(look_up(&mut client, "accountId").await, (false, true));
        let deletion = json!({"kind": "deletion", "identifiers": {"accountId": "2"}});
        let request = format!("/v1/requests/{}", client.submit(None, &deletion).await.id());
        assert_eq!(count_tasks(&mut client).await, 0);
        let waiting = client.get(&request).await.body.to_string();
        assert!(waiting.contains(&format!("{original} lacks accountId")), "{waiting}");

        drop(gateway);
        workflow.identifiers.retain(|name| name != "customerId");
        workflow.former_identifiers = from_value(json!([{"name": "customerId", "renamedTo": "accountId"}])).unwrap();
        let (_gateway, mut client) = start_gateway(&fixture, &workflow).await;
        assert_eq!(look_up(&mut client, "accountId").await, (true, false));
        assert_eq!(count_tasks(&mut client).await, 1);

        // The workflow had this identifier all along, but nobody was asked for it.
        worker.publish_targets(3, &[vendor("email")]).await.unwrap();
        assert_eq!(count_tasks(&mut client).await, 0);
        hold["identifiers"] = json!({"email": "held@x.example"});
        post(&mut client, "/v1/holds", hold).await;
        post(&mut client, &format!("/v1/holds/{original}/release"), json!({})).await;
        assert_eq!(count_tasks(&mut client).await, 1);

        // Without its identifiers, a hold cannot protect shared rows.
        let lost = LostKeys { day: None, accepted_at: Timestamp::now() };
        post(&mut client, "/v1/requests", json!({"kind": "deletion", "identifiers": {"accountId": "3"}})).await;
        assert_eq!(count_tasks(&mut client).await, 2);
        worker.close_unreadable_requests(&lost).await.unwrap();
        assert_eq!(count_tasks(&mut client).await, 0);
    })
    .await;
}

async fn lookup_is_incomplete_without_a_former_identifier(fixture: &GatewayFixture) {
    let started = Timestamp::now();
    let (_gateway, mut client) = start_gateway(fixture, &fixture.workflow()).await;
    let subjects = json!({"subjects": [{"customerId": "2"}]});
    let mut lookup = post(&mut client, "/v1/lookups", subjects).await;
    let complete_since: Timestamp = from_value(lookup["completeSince"].take()).unwrap();
    assert!(complete_since >= started, "{complete_since}");
}

/// Submits without a gateway, which would register the key when it starts.
async fn hold_stops_the_first_request_under_a_new_hash_key(
    fixture: &GatewayFixture,
    worker: &Ledger,
) {
    std::fs::write(fixture.keys_dir().join("hash"), [8; 32]).unwrap();
    let keyring = Keyring::load(&fixture.keys_dir()).unwrap();
    let submission = Submission {
        identifiers: Identifiers::from_iter([("customerId", "held")]),
        ..new_deletion("")
    };
    let batch = [encrypt_submission(&keyring, &submission, 30)];
    let gateway = fixture.ledger_as(Role::Gateway);
    gateway.submit(&batch, &targets()).await.unwrap();
    assert_eq!(count_claimable(worker, "accounts").await, 0);
}

async fn step_is_repeated_at_another_system(worker: &Ledger, client: &mut GatewayClient) {
    let report = async |system| {
        worker
            .report_system("accounts", "here", system, false)
            .await
            .unwrap();
    };
    let finish = async |target| finish_steps(worker, target, || done_result(true)).await;
    report("old").await;
    let request = submit_deletion(client, "moved").await;
    assert_eq!(finish("accounts").await, 1);
    report("new").await;
    assert_eq!(finish("sessions").await, 1);
    assert_eq!(client.get(&request).await.body["state"], "open");
    assert_eq!(finish("accounts").await, 1);
    assert_eq!(client.get(&request).await.body["state"], "closed");
}

async fn opt_in_lifts_nothing_by_a_shared_identifier(client: &mut GatewayClient) {
    let customers = ["1", "2", "3"].map(|id| json!({"customerId": id, "shop": "north"}));
    for customer in &customers[..2] {
        let body = json!({"kind": "opt-out", "purposes": ["sale"], "identifiers": customer});
        let close = format!(
            "/v1/requests/{}/close",
            client.submit(None, &body).await.id()
        );
        post(client, &close, json!({"outcome": "done"})).await;
    }
    post(
        client,
        "/v1/opt-ins",
        json!({"purposes": ["sale"], "identifiers": customers[0]}),
    )
    .await;
    let lookup = post(client, "/v1/lookups", json!({"subjects": customers})).await;
    let purposes = lookup["results"]
        .as_array()
        .unwrap()
        .iter()
        .map(|result| result["optedOut"].clone());
    assert_eq!(Value::from_iter(purposes), json!([[], ["sale"], []]));
}

/// Returns the hold's ID.
async fn hold_covers_a_target_that_takes_an_excluded_name(
    worker: &Ledger,
    client: &mut GatewayClient,
) -> String {
    let body = json!({"identifiers": {"customerId": "held"}, "basis": "litigation", "reference": "Case 1", "targets": ["accounts"]});
    let hold = post(client, "/v1/holds", body).await;
    submit_deletion(client, "held").await;
    let mut changed = targets();
    changed[1].system =
        from_value(json!({"type": "Redis", "keys": ["evidence:{customerId}"]})).unwrap();
    worker.publish_targets(2, &changed).await.unwrap();
    assert_eq!(count_claimable(worker, "sessions").await, 0);
    hold["id"].as_str().unwrap().to_owned()
}
