//! Tests manual tasks, corrections, assignees and notes through the API. They share one server.

use domicile::requests::workflow_file::{LedgerReplacement, Target};
use std::io::{Cursor, Read as _};

use axum::body::Body;
use axum::http::Request;

use super::*;
use crate::gateway_client::GatewayClient;
use crate::ledger::fixture::{manual_target, targets_with_composite_key};

const TASKS: &str = "/v1/targets/vendor/tasks";

#[tokio::test(flavor = "multi_thread")]
async fn staff_complete_tasks_correct_assign_and_add_notes() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let verbs = ["list", "get", "create", "update", "identify", "approve", "fetch"];
        fixture.kube.grant("ada", &verbs);
        let mut workflow = fixture.workflow();
        workflow.targets = vec![manual_target("vendor"), manual_target("recipient")];
        std::fs::write(fixture.dir.path().join("workflow.json"), workflow.to_json().unwrap()).unwrap();
        fixture.worker().publish_targets(1, &workflow.targets).await.unwrap();
        let gateway = fixture.start_gateway(&[]).await;
        let (mut ada, mut forms) = (gateway.client("ada-token"), gateway.client("forms-token"));

        Box::pin(deletion_waits_for_every_task(&mut ada)).await;
        Box::pin(uploaded_file_is_in_archive(&mut ada)).await;
        Box::pin(new_values_reopen_correction_tasks(&mut ada, &mut forms)).await;
        let id = Box::pin(assignee_and_notes_are_kept(&mut ada, &mut forms)).await;

        let superuser = fixture.superuser().await;
        let actions = "SELECT string_agg(entry::jsonb ->> 'act', ' ' ORDER BY id) FROM ledger.audit_entry WHERE request::text = $1";
        let actions: String = superuser.query_one(actions, &[&id]).await.unwrap().get(0);
        assert_eq!(actions, "file assign assign note note look");
        superuser.batch_execute("SET bytea_output = escape").await.unwrap();
        for table in ["request", "closed", "step", "audit_entry"] {
            let dump = format!("SELECT string_agg(t::text, '') FROM ledger.{table} t");
            let dump: String = superuser.query_one(&dump, &[]).await.unwrap().get(0);
            assert!(!dump.contains(CANARY), "{table}");
        }
        assert!(!captured_logs().contains(CANARY));

        let refusal = json!({"reason": "other", "explanation": CANARY});
        assert_eq!(act(&mut ada, &id, "refuse", &refusal).await.status, 200);
        assert_eq!(act(&mut ada, &id, "reveal", &json!({})).await.body["notes"][2]["text"], CANARY);

        let id = submit(&mut ada, "deletion", false).await;
        drop(gateway);
        for accepted in [false, true] {
            workflow.ledger_replacement = Some(LedgerReplacement { at: Timestamp::UNIX_EPOCH, accepted });
            std::fs::write(fixture.dir.path().join("workflow.json"), workflow.to_json().unwrap()).unwrap();
            let gateway = fixture.start_gateway(&[]).await;
            Box::pin(assert_task_is_offered(&mut gateway.client("ada-token"), &id, accepted)).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn task_is_withheld_once_a_rule_shows_that_its_values_combine_into_other_keys() {
    let fixture = GatewayFixture::new().await;
    fixture
        .kube
        .grant("ada", &["get", "create", "approve", "identify"]);
    let start = async |targets: &[Target]| {
        let mut workflow = fixture.workflow();
        workflow.identifiers.push("shop".into());
        workflow.targets = targets.to_vec();
        std::fs::write(fixture.path("workflow.json"), workflow.to_json().unwrap()).unwrap();
        fixture.start_gateway(&[]).await
    };
    let targets = targets_with_composite_key();
    let gateway = start(&targets[..1]).await;
    let mut ids = Vec::new();
    for shops in [json!(["1", "2"]), json!("1")] {
        let body =
            json!({"kind": "deletion", "identifiers": {"shop": shops, "customerId": ["7", "9"]}});
        ids.push(gateway.client("ada-token").submit(None, &body).await.id());
    }
    drop(gateway);

    let gateway = start(&targets).await;
    let mut ada = gateway.client("ada-token");
    let unpaired = act(&mut ada, &ids[0], "reveal", &json!({})).await;
    assert_eq!(unpaired.status, 409, "{unpaired:?}");
    assert!(
        unpaired
            .text
            .contains("a separate request for each account")
    );
    let paired = act(&mut ada, &ids[1], "reveal", &json!({})).await;
    assert_eq!(paired.body["tasks"]["vendor"]["shop"], "1", "{paired:?}");
}

async fn submit(client: &mut GatewayClient, kind: &str, needs_approval: bool) -> String {
    let mut body = canary_request(1);
    body["kind"] = json!(kind);
    body["needsApproval"] = json!(needs_approval);
    let response = client.submit(None, &body).await;
    assert_eq!(response.status, 201, "{response:?}");
    response.id()
}

async fn act(client: &mut GatewayClient, id: &str, action: &str, body: &Value) -> GatewayResponse {
    client
        .post(&format!("/v1/requests/{id}/{action}"), body)
        .await
}

async fn complete(
    client: &mut GatewayClient,
    target: &str,
    ids: &[&str],
    result: &str,
) -> GatewayResponse {
    let body = json!({"requests": ids, "result": result});
    client
        .post(&format!("/v1/targets/{target}/tasks"), &body)
        .await
}

async fn read(client: &mut GatewayClient, id: &str) -> Value {
    client.get(&format!("/v1/requests/{id}")).await.body
}

async fn assert_task_is_offered(ada: &mut GatewayClient, id: &str, is_offered: bool) {
    let reason = read(ada, id).await["steps"][0]["heldUp"]["reason"].take();
    assert_eq!(reason.as_str(), (!is_offered).then_some("holds-missing"));
    assert_eq!(ada.get(TASKS).await.text.contains(id), is_offered);
    let revealed = act(ada, id, "reveal", &json!({})).await.body;
    assert_eq!(revealed["tasks"]["vendor"].is_object(), is_offered);
    complete(ada, "vendor", &[id], "done").await;
    assert_eq!(
        read(ada, id).await.to_string().contains("attested"),
        is_offered
    );
}

async fn deletion_waits_for_every_task(ada: &mut GatewayClient) {
    let first = submit(ada, "deletion", false).await;
    let second = submit(ada, "deletion", false).await;
    let unapproved = submit(ada, "deletion", true).await;
    let page = ada.get(&format!("{TASKS}?limit=1")).await.body;
    assert_eq!(page["items"][0]["request"], first, "{page}");
    let rest = ada
        .get(&format!("{TASKS}?after={}", page["next"].as_str().unwrap()))
        .await
        .body;
    assert_eq!(rest["items"][0]["request"], second);
    assert_eq!(rest["items"][1], Value::Null);

    let revealed = act(ada, &first, "reveal", &json!({})).await.body;
    assert_eq!(
        revealed["tasks"]["vendor"],
        json!({"email": format!("1@{CANARY}.example")})
    );
    assert_eq!(
        act(ada, &unapproved, "reveal", &json!({})).await.body["tasks"],
        json!({})
    );

    assert_eq!(
        validation_error(&complete(ada, "vendor", &[&first], "absent").await).1,
        "/result"
    );
    assert_eq!(
        validation_error(&complete(ada, "vendor", &[], "done").await).1,
        "/requests"
    );
    assert_eq!(complete(ada, "other", &[&first], "done").await.status, 404);
    for _ in 0..2 {
        let response = complete(ada, "vendor", &[&first, &second, &unapproved], "done").await;
        assert_eq!(response.body, json!({"skipped": [unapproved]}));
    }
    assert_eq!(
        complete(ada, "vendor", &[&first], "nothing-held")
            .await
            .status,
        409
    );
    assert_eq!(read(ada, &first).await["state"], "open");
    assert_eq!(act(ada, &first, "close", &json!({})).await.status, 409);
    assert_eq!(act(ada, &first, "withdraw", &json!({})).await.status, 409);

    assert_eq!(
        complete(ada, "recipient", &[&first], "notified")
            .await
            .status,
        200
    );
    let closed = read(ada, &first).await;
    assert_eq!(closed["state"], "closed");
    assert_eq!(closed["steps"][0]["outcome"], "attested");
    assert_eq!(closed["steps"][0]["evidence"]["attestedBy"], "user/ada");
    assert_eq!(
        act(ada, &first, "notes", &json!({"text": "late"}))
            .await
            .status,
        409
    );

    // A notification is no evidence that the identifiers are right.
    act(ada, &unapproved, "approve", &json!({})).await;
    complete(ada, "vendor", &[&unapproved], "nothing-held").await;
    complete(ada, "recipient", &[&unapproved], "notified").await;
    assert_eq!(read(ada, &unapproved).await["state"], "in-review");
}

async fn uploaded_file_is_in_archive(ada: &mut GatewayClient) {
    let id = submit(ada, "access", false).await;
    for result in ["done", "notified"] {
        assert_eq!(complete(ada, "vendor", &[&id], result).await.status, 409);
    }
    // Larger than one chunk.
    let content = CANARY.repeat(20_000);
    for (extension, body, status) in [
        ("txt", "", 422),
        ("txt", &*content, 200),
        ("txt", &"x".repeat(content.len()), 409),
        ("csv", &*content, 409),
        ("txt", "another file", 409),
        ("txt", &*content, 200),
    ] {
        let request = Request::post(format!("{TASKS}/{id}/file"))
            .header("File-Name", format!("../{CANARY}.{extension}"));
        let response = ada
            .send(request.body(Body::from(body.to_owned())).unwrap())
            .await;
        assert_eq!(response.status, status, "{response:?}");
    }
    let archive = format!("/v1/requests/{id}/archive");
    assert_eq!(ada.get(&archive).await.status, 409);
    complete(ada, "recipient", &[&id], "nothing-held").await;
    let mut zip = zip::ZipArchive::new(Cursor::new(ada.get(&archive).await.bytes)).unwrap();
    let mut read_file = |name: &str| {
        let mut text = String::new();
        zip.by_name(name)
            .unwrap()
            .read_to_string(&mut text)
            .unwrap();
        text
    };
    assert!(read_file(&format!("vendor/files/_{CANARY}.txt")) == content);
    assert!(read_file("index.html").contains("recipient: no data found"));
}

async fn new_values_reopen_correction_tasks(ada: &mut GatewayClient, forms: &mut GatewayClient) {
    let id = submit(ada, "correction", true).await;
    let mistyped = json!({"values": {"lastName": "Lovelce"}});
    assert_eq!(act(ada, &id, "correct", &mistyped).await.status, 409);
    act(ada, &id, "approve", &json!({})).await;
    assert_eq!(complete(ada, "vendor", &[&id], "done").await.status, 409);
    assert_eq!(
        act(ada, &id, "close", &json!({"outcome": "done"}))
            .await
            .status,
        409
    );
    for invalid in [
        json!({}),
        json!({CANARY: 1}),
        json!({"": "a"}),
        json!({"a": CANARY.repeat(50)}),
    ] {
        let response = act(ada, &id, "correct", &json!({"values": invalid})).await;
        assert_eq!(validation_error(&response).1, "/values");
        assert!(!response.text.contains(CANARY));
    }
    assert_eq!(
        act(ada, &id, "correct", &mistyped).await.body["state"],
        "open"
    );
    assert_eq!(complete(ada, "vendor", &[&id], "done").await.status, 200);
    assert_eq!(act(ada, &id, "correct", &mistyped).await.status, 200);
    assert!(!ada.get(TASKS).await.text.contains(&id));

    let values = json!({"lastName": CANARY});
    act(forms, &id, "correct", &json!({"values": values})).await;
    assert_eq!(
        complete(ada, "vendor", &[&id], "done").await.status,
        409,
        "she has not seen these values"
    );
    assert!(ada.get(TASKS).await.text.contains(&id));
    assert_eq!(
        act(ada, &id, "reveal", &json!({})).await.body["correction"],
        values
    );
    for target in ["vendor", "recipient"] {
        complete(ada, target, &[&id], "done").await;
    }
    assert_eq!(read(ada, &id).await["state"], "closed");
}

async fn assignee_and_notes_are_kept(ada: &mut GatewayClient, forms: &mut GatewayClient) -> String {
    let id = submit(ada, "deletion", false).await;
    for _ in 0..2 {
        assert_eq!(
            act(ada, &id, "assign", &json!({"assignee": "me"}))
                .await
                .body["assignee"],
            "ada"
        );
    }
    let own = "/v1/requests?assignee=me";
    assert_eq!(ada.get(own).await.body["items"][0]["id"], id);
    assert_eq!(
        ada.get(&format!("{own}&state=ready")).await.body["items"],
        json!([])
    );
    assert_eq!(forms.get(own).await.body["items"], json!([]));
    act(ada, &id, "assign", &json!({})).await;
    assert_eq!(ada.get(own).await.body["items"], json!([]));

    for (text, count) in [(CANARY, 1), (CANARY, 1), ("second", 2)] {
        assert_eq!(
            act(ada, &id, "notes", &json!({"text": text})).await.body["noteCount"],
            count
        );
    }
    let too_long = act(ada, &id, "notes", &json!({"text": "a".repeat(2_001)})).await;
    assert_eq!(validation_error(&too_long).1, "/text");
    assert_eq!(act(forms, &id, "reveal", &json!({})).await.status, 403);
    let revealed = act(ada, &id, "reveal", &json!({})).await.body;
    assert_eq!(revealed["notes"][0]["text"], CANARY);
    assert_eq!(revealed["notes"][1]["by"], "user/ada");
    id
}
