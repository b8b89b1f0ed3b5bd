//! The case `notices` of `make bench-rights`: counts the letters that are lost while the ledger
//! fails over and the relay rejects messages and disconnects.

use std::collections::BTreeSet;

use domicile::api::names::rights::database;
use domicile_test_support::bench_results::{BenchResult, format_table};
use serde_json::json;

use super::write_results;
use crate::gateway::fixture::{GatewayFixture, WORKFLOW};
use crate::ledger::failover_pair::FailoverPair;
use crate::mail::fixture::{MailFixture, advance_and_count};
use crate::postgres_server::connect;
use crate::servers::wait_until;
use crate::with_timeout;

/// Flags of `smtp-sink`: disconnect after the message, defer the recipient, reply 421 and
/// disconnect, reject the message.
const FAULTS: [[&str; 2]; 4] = [["-q", "."], ["-r", "rcpt"], ["-Q", "data"], ["-f", "."]];

/// Waits until the number of notices that match the SQL `condition` satisfies `is_done`.
async fn wait_for_count(pair: &FailoverPair<'_>, condition: &str, is_done: impl Fn(i64) -> bool) {
    let client = connect(&pair.primary().superuser_config(&database(WORKFLOW)))
        .await
        .unwrap();
    wait_until(condition, async || {
        is_done(advance_and_count(&client, condition).await)
    })
    .await;
}

/// Returns the numbers of lost and of duplicate letters.
async fn count_lost_and_duplicates(failovers: usize, batch_size: usize) -> [usize; 2] {
    let ledger = GatewayFixture::new().await;
    let quiet = "ALTER SYSTEM SET log_min_duration_statement = -1";
    ledger.superuser().await.batch_execute(quiet).await.unwrap();
    let mut pair = FailoverPair::start_synchronous(&ledger.postgres, &ledger.ca).await;
    let mut workflow = ledger.workflow();
    workflow.ledger.hosts = pair.hosts();
    let mut fixture = MailFixture::new(&ledger, workflow).await;
    let (gateway, _worker) = fixture.start().await;

    let mut expected = BTreeSet::new();
    for fault in FAULTS.into_iter().cycle().take(failovers) {
        fixture.relay.set_fault(Some(fault)).await;
        let items = (expected.len()..).take(batch_size).map(|n| {
            json!({"request": {"kind": "deletion", "identifiers": {"customerId": n, "email": format!("{n}@mail.test")}}})
        });
        let body = json!({"requests": Vec::from_iter(items)});
        let response = gateway
            .client("forms-token")
            .post("/v1/requests/bulk", &body)
            .await;
        assert_eq!(response.body["accepted"], batch_size, "{response:?}");
        for result in response.body["results"].as_array().unwrap() {
            expected.insert(format!(
                "{}.receipt@company.test",
                result["id"].as_str().unwrap()
            ));
        }
        wait_for_count(&pair, "failure IS NOT NULL", |count| count > 0).await;

        let stored = fixture.relay.messages().len();
        fixture.relay.set_fault(None).await;
        wait_for_count(&pair, "true", |_| fixture.relay.messages().len() > stored).await;
        pair.fail_over().await;
        fixture.relay.restart_postfix().await;
        wait_for_count(&pair, "state = 'queued'", |count| count == 0).await;
    }

    let message_id = |message: &String| {
        let (_, header) = message.split_once("Message-ID:").unwrap();
        header.split(['<', '>']).nth(1).unwrap().to_owned()
    };
    let messages = fixture.relay.messages();
    let received: BTreeSet<String> = messages.iter().map(message_id).collect();
    assert!(received.is_subset(&expected));
    [
        expected.len() - received.len(),
        messages.len() - received.len(),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn letters_survive_a_disconnect_and_a_failover() {
    with_timeout(async {
        let [lost, _] = count_lost_and_duplicates(1, 10).await;
        assert_eq!(lost, 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-rights"]
async fn lost_letters() {
    let [lost, duplicates] = count_lost_and_duplicates(10, 1_000).await;
    let results = [("notices/lost", lost), ("notices/duplicates", duplicates)]
        .map(|(name, count)| BenchResult::new(name, "letters", &[count as f64]).unwrap());
    print!("\n{}", format_table(&results));
    write_results(&results);
    assert_eq!(lost, 0);
}
