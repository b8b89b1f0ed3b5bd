//! Tests the CLI's spreadsheet import against a gateway.

use std::sync::atomic::{AtomicBool, Ordering};

use domicile::api::rights_workflow::RightsWorkflow;
use domicile::cli::bulk_import::import_context;
use domicile::cli::bulk_import::submission::{self, GatewayResponse, SubmitOptions};
use domicile::requests::model::PrivacyRequestKind;
use domicile::spreadsheet::settings::{ImportSettings, WorkflowContext};
use domicile::spreadsheet::{ParsedSpreadsheet, parse_spreadsheet, results};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::gateway_client::GatewayClient;

/// Submits a spreadsheet as the CLI does, but through the test client. With `drop_first_response`,
/// the first response is lost after the gateway has processed the call.
pub(super) async fn submit_spreadsheet(
    sheet: &ParsedSpreadsheet,
    client: GatewayClient,
    facts: &WorkflowContext,
    drop_first_response: bool,
) -> submission::SubmissionReport {
    let client = Mutex::new(client);
    let deliver_response = AtomicBool::new(!drop_first_response);
    let send = async |body: &Value| {
        let response = client.lock().await.post(submission::BULK_PATH, body).await;
        anyhow::ensure!(
            deliver_response.swap(true, Ordering::Relaxed),
            "the connection broke"
        );
        Ok(GatewayResponse {
            status: response.status,
            retry_after: None,
            body: response.body,
        })
    };
    let options = SubmitOptions {
        channel: "operator",
        laws: &facts.regimes,
    };
    submission::submit_all(&sheet.requests(), &options, send, &CancellationToken::new()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_spreadsheet_import_creates_no_duplicates() {
    with_timeout(import_repeatedly(20)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: submits more rows than one bulk call accepts"]
async fn spreadsheet_import_spans_several_bulk_calls() {
    with_timeout(import_repeatedly(1_200)).await;
}

async fn import_repeatedly(subjects: u32) {
    let fixture = GatewayFixture::new().await;
    let resolve = json!({"target": "accounts", "table": "customer", "where": {"email": "email"}, "yields": {"customerId": "id"}});
    let mut workflow = fixture.workflow();
    workflow.resolve = serde_json::from_value(resolve.clone()).unwrap();
    std::fs::write(
        fixture.dir.path().join("workflow.json"),
        workflow.to_json().unwrap(),
    )
    .unwrap();
    let gateway = fixture.start_gateway(&[]).await;
    let spec = json!({
        "ledgerRef": {"name": "shop"}, "residencyPolicyRef": {"name": "policy"}, "regimes": workflow.regimes,
        "identifiers": workflow.identifiers, "resolve": resolve, "workers": {"pools": []},
        "targets": [{"name": "accounts", "type": "PostgreSQL", "postgresql": {"erase": [{"table": "customer", "where": {"id": "customerId"}}]}}],
    });
    let now = Timestamp::now();
    let facts = import_context(
        &RightsWorkflow::new("w", serde_json::from_value(spec).unwrap()),
        now,
    );
    assert_eq!(facts.requirements.len(), 1);
    let today = now.strftime("%d.%m.%Y");
    // The data starts in row 4. It ends with a duplicate of that row and an invalid row.
    let rows =
        (0..subjects).map(|n| format!("{CANARY}-{n};{n}@{CANARY}.example;Löschung;{today}\n"));
    let text = format!(
        "Liste\n\nKundennummer;E-Mail;Art;Eingang\n{}{CANARY}-0;0@{CANARY}.example;löschen;{today}\n;nobody;;\n",
        rows.collect::<String>()
    );
    let parse = |text: &str| {
        parse_spreadsheet(text.as_bytes(), &ImportSettings::default(), &facts).unwrap()
    };
    let sheet = parse(&text);
    assert!(sheet.ambiguities.is_empty(), "{:?}", sheet.ambiguities);

    let first = submit_spreadsheet(&sheet, gateway.client("forms-token"), &facts, true).await;
    assert_eq!(first.stopped, None);
    assert_eq!(count_open_requests(&fixture).await, i64::from(subjects));
    let outcomes = results::outcomes_by_row(&sheet, &first.outcomes, "");
    assert_eq!(outcomes[&(subjects + 4)].result, "same as row 4");
    assert_eq!(outcomes[&(subjects + 4)].reference, outcomes[&4].reference);
    assert_eq!(outcomes[&(subjects + 5)].result, "not filed");

    // A second spreadsheet with the columns in another order, one known data subject and one
    // new one, who has only an address.
    let second_text = format!(
        "E-Mail;Kundennummer;Art;Eingang\nx@{CANARY}.example;;Löschung;{today}\n5@{CANARY}.example;{CANARY}-5;Löschung;{today}\n"
    );
    let sheet = parse(&second_text);
    let second = submit_spreadsheet(&sheet, gateway.client("forms-token"), &facts, false).await;
    let results: Vec<&str> = second
        .outcomes
        .values()
        .map(|o| o.result.as_str())
        .collect();
    assert_eq!(results, ["filed", "filed before"]);
    assert_eq!(
        second.outcomes[&(3, PrivacyRequestKind::Deletion)].reference,
        outcomes[&9].reference
    );
    assert_eq!(count_open_requests(&fixture).await, i64::from(subjects) + 1);

    let id = &second.outcomes[&(2, PrivacyRequestKind::Deletion)].reference;
    let request = gateway
        .client("forms-token")
        .get(&format!("/v1/requests/{id}"))
        .await;
    assert_eq!(
        (&request.body["kind"], &request.body["channel"]),
        (&json!("deletion"), &json!("operator"))
    );
    assert_eq!(request.body["waitingFor"], "resolution");
    assert_no_leak(&fixture);
}
