//! Tests opening a request by the reference that a letter or a list shows.

use domicile::ledger::RequestAction;
use domicile::ledger::model::{Submission, PrivacyRequestKind};
use uuid::Uuid;

use super::bed::{Bed, CANARY, visitor};
use super::canary;
use crate::bounded;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_opened_by_its_reference() {
    bounded(async {
        let bed = Bed::new().await;
        let id = bed.ledger.file(&canary(PrivacyRequestKind::Access), &bed.targets()).await;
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

/// Searches from the header of the task list, and returns the redirect's target.
async fn search(bed: &Bed, text: &str) -> String {
    let (page, fields) = (bed.get("/").await, format!("reference={text}"));
    let response = bed.press(&page, "/find/reference", &fields).await;
    response.headers["location"].to_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_reference_finds_open_and_closed_requests() {
    bounded(async {
        let mut bed = Bed::new().await;
        let targets = bed.targets();
        let first = bed.ledger.file(&canary(PrivacyRequestKind::Access), &targets).await;
        let short = first.to_string()[24..].to_uppercase();
        assert_eq!(search(&bed, &short).await, format!("/requests/{first}"));
        let unknown = bed.get(&search(&bed, "000000000000").await).await;
        assert_eq!(unknown.status, 404);
        assert!(unknown.text.contains("action=\"/find/reference\""));

        // One millisecond later, with the same last 12 digits.
        let same_suffix = Submission {
            id: Uuid::from_u128(first.as_u128() + (1 << 80)),
            ..canary(PrivacyRequestKind::OptOut)
        };
        let second = bed.ledger.file(&same_suffix, &targets).await;
        let withdrawn = bed.ledger.gateway.apply_action(second, "ben", &RequestAction::Withdraw);
        withdrawn.await.unwrap();
        let other = bed.ledger.file(&canary(PrivacyRequestKind::Access), &targets).await;
        let results = search(&bed, &short).await;
        let page = bed.get(&results).await.text;
        let listed = [first, second, other].map(|id| page.contains(&format!("/requests/{id}")));
        assert_eq!(listed, [true, true, false], "{page}");

        // Without the verb `get`, a short reference does not reveal the full one.
        let tasks = bed.get("/").await;
        bed.visitor(visitor(true, false));
        let fields = format!("reference={short}");
        let denied = bed.press(&tasks, "/find/reference", &fields).await;
        assert_eq!(denied.headers["location"], "/requests/unknown");
        assert_eq!(bed.get(&results).await.status, 403);
    })
    .await;
}
