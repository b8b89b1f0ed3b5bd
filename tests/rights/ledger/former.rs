//! Tests the SQL functions that the previous release calls after a rollback. Its clients reject any
//! enum value that they do not know.

use domicile::ledger::model::RequestState;
use domicile::ledger::{RequestAction, ActionOutcome};
use serde_json::{Value, json};

use super::HERE;
use super::bed::*;
use super::desk::{Desk, reviewed};
use crate::bounded;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn they_hear_of_new_states_by_words_that_they_know() {
    bounded(async {
        let desk = Desk::new().await;
        let both = [target("a", &[HERE]), target("b", &[HERE])];
        let review = desk.file(&reviewed(true), &both[..1]).await;
        let nobody = desk.file(&reviewed(false), &both[..1]).await;
        desk.finish("a", Some(false)).await;
        let open = desk.file(&reviewed(true), &both).await;
        desk.worker.publish_targets(1, &both[..1]).await.unwrap();
        let retired = desk.gateway.retire_target("b", "switched-off", "desk").await;
        assert_eq!(retired, Ok(Some(1)));
        assert_eq!(desk.state(review).await, RequestState::InReview);
        assert_eq!(desk.state(nobody).await, RequestState::NobodyFound);

        let ask = async |sql: String| -> Value {
            let row = desk.root.query_one(&sql, &[]).await.unwrap();
            row.get::<_, Option<Value>>(0).unwrap_or_default()
        };
        let read = async |id| ask(format!("SELECT gateway.read('{id}')")).await;
        assert_eq!(read(review).await["state"], "open");
        assert_eq!(read(nobody).await["state"], "closed");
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

        let counts = ask("SELECT observer.counts()".to_owned()).await;
        let requests = counts["requests"].as_array().unwrap();
        assert_eq!(requests.len(), 1, "{counts}");
        assert_eq!(
            (&requests[0]["state"], &requests[0]["count"]),
            (&json!("open"), &json!(2))
        );
        assert!(requests[0]["nearest_deadline"].is_string());
        assert_eq!(counts["steps"][0]["target"], "a");
        assert_eq!(
            desk.gateway.apply_action(review, "ben", &RequestAction::Withdraw).await,
            Ok(ActionOutcome::Applied)
        );
    })
    .await;
}
