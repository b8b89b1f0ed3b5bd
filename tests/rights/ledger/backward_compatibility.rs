//! Tests the SQL functions that the previous release calls after a rollback. Its clients reject any
//! enum value that they do not know.

use domicile::ledger::ActionOutcome;
use domicile::requests::actions::RequestAction;
use domicile::requests::model::RequestState;
use serde_json::{Value, json};

use super::REGION;
use super::fixture::*;
use super::ledger_fixture::{LedgerFixture, unique_deletion};
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maps_new_states_to_values_that_older_clients_know() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let targets = [target("a", &[REGION]), target("b", &[REGION])];
        let in_review = fixture.submit(&unique_deletion(true), &targets[..1]).await;
        let unmatched = fixture.submit(&unique_deletion(false), &targets[..1]).await;
        fixture.finish_steps("a", Some(false)).await;
        let open = fixture.submit(&unique_deletion(true), &targets).await;
        fixture
            .worker
            .publish_targets(1, &targets[..1])
            .await
            .unwrap();
        let retired = fixture
            .gateway
            .retire_target("b", "switched-off", "desk")
            .await;
        assert_eq!(retired, Ok(Some(1)));
        assert_eq!(fixture.state(in_review).await, RequestState::InReview);
        assert_eq!(fixture.state(unmatched).await, RequestState::NobodyFound);

        let query_json = async |sql: String| -> Value {
            let row = fixture.superuser.query_one(&sql, &[]).await.unwrap();
            row.get::<_, Option<Value>>(0).unwrap_or_default()
        };
        let read = async |id| query_json(format!("SELECT gateway.read('{id}')")).await;
        assert_eq!(read(in_review).await["state"], "open");
        assert_eq!(read(unmatched).await["state"], "closed");
        let view = read(open).await;
        assert_eq!(
            (&view["state"], &view["steps"][1]["state"]),
            (&json!("open"), &json!("done"))
        );
        assert_eq!(
            view["steps"][1].get("outcome"),
            None,
            "older clients do not know this outcome"
        );
        assert_eq!(read(uuid::Uuid::nil()).await, Value::Null);

        let counts = query_json("SELECT observer.counts()".to_owned()).await;
        let requests = counts["requests"].as_array().unwrap();
        assert_eq!(requests.len(), 1, "{counts}");
        assert_eq!(
            (&requests[0]["state"], &requests[0]["count"]),
            (&json!("open"), &json!(2))
        );
        assert!(requests[0]["nearest_deadline"].is_string());
        assert_eq!(counts["steps"][0]["target"], "a");
        assert_eq!(
            fixture
                .gateway
                .apply_action(in_review, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::Applied)
        );
    })
    .await;
}
