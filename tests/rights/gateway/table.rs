//! Tests the CLI's spreadsheet import against a gateway.

use std::sync::atomic::{AtomicBool, Ordering};

use domicile::cli::file::filing::{self, GatewayResponse, SubmitOptions};
use domicile::ledger::model::PrivacyRequestKind;
use domicile::table::settings::{WorkflowContext, ImportSettings};
use domicile::table::{ParsedSpreadsheet, results, parse_spreadsheet};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::*;

/// Submits a spreadsheet as the CLI does, but through the test client. With `drop_first_response`,
/// the first response is lost after the gateway has processed the call.
pub(super) async fn file(
    table: &ParsedSpreadsheet,
    client: client::Client,
    facts: &WorkflowContext,
    answers_get_lost: bool,
) -> filing::SubmissionReport {
    let client = Mutex::new(client);
    let lost = AtomicBool::new(!answers_get_lost);
    let send = async |body: &Value| {
        let answer = client.lock().await.post("/v1/requests/bulk", body).await;
        anyhow::ensure!(lost.swap(true, Ordering::Relaxed), "the connection broke");
        Ok(GatewayResponse {
            status: answer.status,
            retry_after: None,
            body: answer.body,
        })
    };
    let terms = SubmitOptions {
        channel: "operator",
        laws: &facts.regimes,
    };
    filing::submit_all(&table.requests(), &terms, send, &CancellationToken::new()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_is_filed_once_however_often_it_is_sent() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = bed.gateway(&[]).await;
        let workflow = bed.workflow();
        let now = Timestamp::now();
        let needs = workflow.targets.iter().map(|t| (t.name.clone(), t.system.requirements()));
        let facts = WorkflowContext {
            identifiers: workflow.identifiers.clone(),
            regimes: workflow.regimes.clone(),
            requirements: needs.collect(),
            max_age_days: 90,
            now,
        };
        let today = now.strftime("%d.%m.%Y");
        // More rows than one bulk call accepts, with one data subject listed twice.
        let people = (0..1200).map(|n| format!("{CANARY}-{n};{n}@{CANARY}.example;Löschung;{today}\n"));
        let text = format!("Liste\n\nKundennummer;E-Mail;Art;Eingang\n{}{CANARY}-0;0@{CANARY}.example;löschen;{today}\n;nobody;;\n", people.collect::<String>());
        let read = |text: &str| parse_spreadsheet(text.as_bytes(), &ImportSettings::default(), &facts).unwrap();
        let table = read(&text);
        assert!(table.ambiguities.is_empty(), "{:?}", table.ambiguities);

        let first = file(&table, gateway.client("forms-token"), &facts, true).await;
        assert_eq!(first.stopped, None);
        assert_eq!(count(&bed).await, 1200);
        let outcomes = results::outcomes_by_row(&table, &first.outcomes, "");
        assert_eq!(outcomes[&1204].result, "same as row 4");
        assert_eq!(outcomes[&1204].reference, outcomes[&4].reference);
        assert_eq!(outcomes[&1205].result, "not filed");

        // A second spreadsheet with the columns in another order, one known data subject and one
        // new one.
        let more = format!("E-Mail;Kundennummer;Art;Eingang\nx@{CANARY}.example;{CANARY}-x;Löschung;{today}\n5@{CANARY}.example;{CANARY}-5;Löschung;{today}\n");
        let table = read(&more);
        let again = file(&table, gateway.client("forms-token"), &facts, false).await;
        let results: Vec<&str> = again.outcomes.values().map(|o| o.result.as_str()).collect();
        assert_eq!(results, ["filed", "filed before"]);
        assert_eq!(again.outcomes[&(3, PrivacyRequestKind::Deletion)].reference, outcomes[&9].reference);
        assert_eq!(count(&bed).await, 1201);

        let id = &again.outcomes[&(2, PrivacyRequestKind::Deletion)].reference;
        let request = gateway.client("forms-token").get(&format!("/v1/requests/{id}")).await;
        assert_eq!((&request.body["kind"], &request.body["channel"]), (&json!("deletion"), &json!("operator")));
        assert_no_leak(&bed);
    })
    .await;
}
