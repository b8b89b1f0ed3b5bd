//! Opening a request by the reference in a letter.

use domicile::ledger::model::Kind;

use super::bed::{Bed, CANARY};
use super::canary;
use crate::bounded;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_opened_by_its_reference() {
    bounded(async {
        let bed = Bed::new().await;
        let id = bed.ledger.file(&canary(Kind::Access), &bed.targets()).await;
        let list = bed.get("/open").await;
        let search = async |text: &str| {
            let response = bed
                .press(&list, "/find/reference", &format!("reference={text}"))
                .await;
            response.headers["location"].to_str().unwrap().to_owned()
        };
        let dictated = id.to_string().to_uppercase().replace('-', "+") + ".";
        for text in [id.to_string(), dictated] {
            assert_eq!(search(&text).await, format!("/requests/{id}"));
        }
        let unknown = search(CANARY).await;
        assert!(!unknown.contains(CANARY));
        assert_eq!(bed.get(&unknown).await.status, 404);
    })
    .await;
}
