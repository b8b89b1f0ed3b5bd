//! Tests the overview page and the query behind it.

use domicile::ledger::desk::Overview;
use domicile::requests::actions::RequestAction;
use domicile::requests::model::{PrivacyRequestKind, Submission};
use jiff::SignedDuration;
use uuid::Uuid;

use super::canary_submission;
use super::fixture::{CANARY, DeskFixture};
use crate::ledger::fixture::now;
use crate::with_timeout;

/// Submits a request that was received `days` ago and is due 30 days after that.
async fn submit(
    fixture: &DeskFixture,
    kind: PrivacyRequestKind,
    days: i64,
    needs_approval: bool,
) -> Uuid {
    let submission = Submission {
        received_at: now() - SignedDuration::from_hours(24 * days),
        needs_approval,
        ..canary_submission(kind)
    };
    fixture.ledger.submit(&submission, &fixture.targets()).await
}

async fn query_overview(fixture: &DeskFixture, limit: i32) -> Overview {
    let sql = format!("SELECT desk.overview(8, {limit})");
    let row = fixture.ledger.superuser.query_one(&sql, &[]).await.unwrap();
    serde_json::from_value(row.get(0)).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_count_links_to_matching_requests() {
    with_timeout(async {
        let fixture = DeskFixture::new().await;
        let empty = fixture.get("/overview").await.text;
        assert!(empty.contains("No open requests."), "{empty}");
        for (kind, days, needs_approval) in [
            (PrivacyRequestKind::Deletion, 35, false),
            (PrivacyRequestKind::Deletion, 28, false),
            (PrivacyRequestKind::Access, 26, true),
            (PrivacyRequestKind::Correction, 1, false),
        ] {
            submit(&fixture, kind, days, needs_approval).await;
        }
        let page = fixture.get("/overview").await.text;
        for (link, label, count) in [
            ("/open", "Open requests", 4),
            ("/open?due=late", "Overdue", 1),
            ("/open?due=upcoming", "Due in the next 7 days", 2),
            ("/open?state=awaiting-approval", "Awaiting verification", 1),
            ("/open?kind=deletion", "Deletion", 2),
            ("/open?kind=access", "Access", 1),
            ("/open?kind=opt-out", "Opt-out", 0),
        ] {
            let expected = format!("href=\"{link}\">{label} <b>{count}</b>");
            assert!(page.contains(&expected), "{expected}: {page}");
            let list = fixture.get(link).await.text;
            assert_eq!(list.matches("<tr id=\"r-").count(), count, "{link}");
        }
        assert!(page.contains("· Domicile</title>"), "{page}");
        assert!(!page.contains(CANARY) && !page.contains("style="), "{page}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trend_counts_by_week_of_receipt_and_stops_at_limit() {
    with_timeout(async {
        let fixture = DeskFixture::new().await;
        for days in [0, 14, 14, 70] {
            submit(&fixture, PrivacyRequestKind::Deletion, days, false).await;
        }
        let withdrawn = submit(&fixture, PrivacyRequestKind::Access, 14, false).await;
        let closed =
            fixture
                .ledger
                .gateway
                .apply_action(withdrawn, "ben", &RequestAction::Withdraw);
        closed.await.unwrap();

        let exact = query_overview(&fixture, 100).await;
        let received: Vec<u32> = exact.weeks.iter().map(|week| week.received).collect();
        assert_eq!(received, [0, 0, 0, 0, 0, 3, 0, 1]);
        let closed: Vec<u32> = exact.weeks.iter().map(|week| week.closed).collect();
        assert_eq!(closed, [0, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!((exact.open, exact.truncated), (4, false));

        let capped = query_overview(&fixture, 2).await;
        assert_eq!((capped.open, capped.truncated), (2, true));
        assert_eq!(capped.open_by_kind[&PrivacyRequestKind::Deletion], 2);
    })
    .await;
}
