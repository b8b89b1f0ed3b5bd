//! Tests the pages of the desk (the web console) against a real ledger.

mod accounts;
mod actions;
mod appeals;
mod audit_log;
pub mod browser;
mod bulk_import;
mod casework;
mod cli_proxy;
mod compliance_metrics;
mod emails;
pub mod fixture;
mod legal_holds;
mod letters;
mod list_filters;
mod opt_outs;
mod outcomes;
mod overview;
mod refusals;
mod residue;
mod responses;
mod search;
mod submission;

use std::time::Duration;

use domicile::ledger::AttemptResult;
use domicile::requests::actions::RequestAction;
use domicile::requests::model::{FinalOutcome, Identifiers, PrivacyRequestKind, Submission};
use jiff::Timestamp;
use nix::sys::signal::Signal;
use serde_json::json;

use self::fixture::{CANARY, DeskFixture, read_only_user};
use crate::ledger::fixture::new_deletion;
use crate::log::captured_logs;
use crate::servers::wait_until;
use crate::with_timeout;

/// Returns a submission whose email address contains [`CANARY`].
fn canary_submission(kind: PrivacyRequestKind) -> Submission {
    Submission {
        kind,
        identifiers: Identifiers::from_iter([("email", format!("{CANARY}@mail.example"))]),
        ..new_deletion("nobody@mail.example")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn task_list_links_to_requests_and_their_evidence() {
    with_timeout(async {
        let fixture = DeskFixture::new().await;
        let targets = fixture.targets();
        let unverified = Submission {
            needs_approval: true,
            ..canary_submission(PrivacyRequestKind::Deletion)
        };
        let unverified = fixture.ledger.submit(&unverified, &targets).await;
        let correction = fixture.ledger.submit(&canary_submission(PrivacyRequestKind::Correction), &targets).await;
        let blocked = fixture.ledger.submit(&canary_submission(PrivacyRequestKind::Deletion), &targets).await;
        let retry = AttemptResult::Retry {
            after: Duration::from_secs(100),
            reason: "identifier",
            detail: "the rule needs customerId".to_owned(),
        };
        fixture.ledger.finish_next_step("a", retry).await;
        let proof = json!({
            "found": true, "erased": [{"rows": {"customer": 2, "orders": 0}}], "probed": {"readAt": Timestamp::now()},
        });
        let proof = serde_json::from_value(proof).unwrap();
        fixture.ledger.finish_next_step("b", AttemptResult::Done(FinalOutcome::Absent, proof)).await;

        let page = fixture.get("/").await;
        assert_eq!(page.status, 200, "{page:?}");
        for id in [unverified, correction, blocked] {
            assert!(page.text.contains(&format!("href=\"/requests/{id}\"")));
        }
        assert!(page.text.contains("All tasks <b>3</b>"), "{}", page.text);
        assert!(page.text.contains("Another identifier is required for a"));
        assert!(page.text.contains("Updated <time"), "{}", page.text);
        let filtered = fixture.get("/?what=approve").await;
        assert!(filtered.text.contains(&unverified.to_string()));
        assert!(!filtered.text.contains(&correction.to_string()));

        let detail_page = fixture.get(&format!("/requests/{blocked}")).await;
        assert_eq!(detail_page.status, 200, "{detail_page:?}");
        for expected in [
            "Resubmit",
            "the rule needs customerId",
            "2 rows in customer",
            "Checked on",
        ] {
            assert!(detail_page.text.contains(expected), "{expected}: {}", detail_page.text);
        }
        let open_list = fixture.get("/open?kind=deletion&state=open").await;
        assert!(open_list.text.contains("1 of 2 systems completed, 1 failing"), "{}", open_list.text);
        assert!(!open_list.text.contains(&correction.to_string()));

        fixture.ledger.gateway.apply_action(correction, "ben", &RequestAction::Close { outcome: Some("refused".to_owned()) }).await.unwrap();
        let closed_page = fixture.get("/ended").await;
        assert!(closed_page.text.contains(&correction.to_string()) && closed_page.text.contains("badge danger\">Denied<"));
        let closed_page = fixture.get(&format!("/requests/{correction}")).await;
        assert!(closed_page.text.contains("The request was denied."), "{}", closed_page.text);

        // The subject's identifiers appear on no page and in no log.
        for page in [page, detail_page, open_list, closed_page] {
            assert!(!page.text.contains(CANARY) && !format!("{:?}", page.headers).contains(CANARY));
        }
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returns_not_modified_for_matching_etag() {
    with_timeout(async {
        let fixture = DeskFixture::new().await;
        let first = fixture.get("/").await;
        let etag = first.headers["etag"].to_str().unwrap().to_owned();
        assert!(
            first.text.contains(&etag.replace('"', "&quot;")),
            "{}",
            first.text
        );
        let unchanged = fixture
            .get_with_headers("/", &[("if-none-match", &etag)])
            .await;
        assert_eq!((unchanged.status, &*unchanged.text), (304, ""));
        // Compared as timestamps, because the number of fractional digits varies.
        let [first_at, unchanged_at] = [&first, &unchanged].map(|response| {
            let header = response.headers["desk-true-at"].to_str().unwrap();
            header.parse::<Timestamp>().unwrap()
        });
        assert!(unchanged_at > first_at);
        fixture
            .ledger
            .submit(
                &canary_submission(PrivacyRequestKind::Correction),
                &fixture.targets(),
            )
            .await;
        let changed = fixture
            .get_with_headers("/", &[("if-none-match", &etag)])
            .await;
        assert_eq!(changed.status, 200);
        // Static assets are revalidated by ETag too.
        for asset_path in ["/desk.css", "/desk.js", "/desk.svg"] {
            let asset = fixture.get(asset_path).await;
            let etag = asset.headers["etag"].to_str().unwrap();
            assert_eq!(asset.status, 200);
            assert_eq!(
                fixture
                    .get_with_headers(asset_path, &[("if-none-match", etag)])
                    .await
                    .status,
                304
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enforces_read_permissions_and_rejects_invalid_urls() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let id = fixture
            .ledger
            .submit(
                &canary_submission(PrivacyRequestKind::Deletion),
                &fixture.targets(),
            )
            .await;
        let request = format!("/requests/{id}");
        for (path, status) in [
            ("/?what=nothing", 400),
            ("/?after=x", 400),
            ("/open?state=closed", 400),
            ("/ended?state=open", 400),
            ("/requests/x", 404),
            ("/requests/019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", 404),
            ("/nowhere", 404),
            (&request, 200),
        ] {
            let page = fixture.get(path).await;
            assert_eq!(page.status, status, "{path}: {page:?}");
            assert!(page.text.contains("<h1"), "{path}");
        }
        fixture.set_user(read_only_user(true, false));
        assert_eq!(fixture.get("/").await.status, 200);
        let forbidden = fixture.get(&request).await;
        assert_eq!(forbidden.status, 403);
        assert!(
            forbidden.text.contains("RBAC verb get"),
            "{}",
            forbidden.text
        );
        fixture.set_user(read_only_user(false, true));
        for list in ["/", "/overview", "/open", "/ended"] {
            assert_eq!(fixture.get(list).await.status, 403, "{list}");
        }
        assert_eq!(fixture.get(&request).await.status, 200);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_cached_task_list_while_ledger_is_unavailable() {
    with_timeout(async {
        let fixture = DeskFixture::new().await;
        let id = fixture
            .ledger
            .submit(
                &canary_submission(PrivacyRequestKind::Correction),
                &fixture.targets(),
            )
            .await;
        let desk = fixture.desk.clone();
        assert!(!desk.is_ready());
        let refresh_task = tokio::spawn(async move { desk.run_background_tasks().await });
        wait_until("the list was read", async || fixture.desk.is_ready()).await;
        fixture.ledger.postgres.signal(Signal::SIGSTOP);
        let list = fixture.get("/").await;
        assert_eq!(list.status, 200);
        assert!(
            list.text
                .contains("(the database of requests) is unavailable."),
            "{}",
            list.text
        );
        assert!(list.text.contains(&id.to_string()));
        let filtered = fixture.get("/?what=approve").await;
        assert!(!filtered.text.contains(&id.to_string()));
        // Only the task list is cached.
        let unavailable = fixture.get(&format!("/requests/{id}")).await;
        assert_eq!(unavailable.status, 503);
        assert_eq!(unavailable.headers["retry-after"], "5");
        fixture.ledger.postgres.signal(Signal::SIGCONT);
        wait_until("the ledger is back", async || {
            let page = fixture.get("/").await;
            !page.text.contains("class=\"old\"")
        })
        .await;
        refresh_task.abort();
    })
    .await;
}
