//! Tests the review and release of exports, and what counts as the response.

use std::time::Duration;

use domicile::api::names::rights::Role;
use domicile::ledger::encryption::Keyring;
use serde_json::{Value, json};

use super::fixture::{PortalFixture, between, sample_frames, unzip, workflow};
use crate::claiming::Claiming as _;
use crate::gateway::fixture::GatewayFixture;
use crate::ledger::absent_result;
use crate::servers::wait_until;
use crate::with_timeout;

const EMAIL: &str = "customer@mail.test";

async fn query(portal: &PortalFixture<'_>, sql: &str) -> Value {
    let sql = format!("SELECT coalesce(to_jsonb(({sql})), 'null')");
    portal
        .ledger
        .superuser()
        .await
        .query_one(&sql, &[])
        .await
        .unwrap()
        .get(0)
}

/// Returns the numbers of delivery tasks, and of overdue requests in the census, the overview, its list and the register.
async fn pending(portal: &PortalFixture<'_>) -> Value {
    let sql = "ARRAY[desk.task_page('{hand-over}', '-infinity', gen_random_uuid(), 9, 9) #> '{counts,hand-over}', \
        observer.census() #> '{requests,0,overdue}', desk.overview(1, 9) -> 'overdue', \
        to_jsonb(jsonb_array_length(desk.open_page('{ready}', NULL, now(), '-infinity', gen_random_uuid(), 9)))]";
    query(portal, sql).await
}

/// Reviews an export, and leaves out the items that mention the neighbor. Returns the summary.
async fn leave_out_neighbor(portal: &PortalFixture<'_>, id: &str) -> String {
    let path = format!("/requests/{id}/review");
    let page = portal.desk_page(&path, Some("")).await;
    assert!(page.text.contains(EMAIL), "{page:?}");
    let mut form = format!(
        "go=summary&queue={}",
        between(&page.text, "name=\"queue\" value=\"", "\"")
    );
    for item in page
        .text
        .split("<li>")
        .filter(|item| item.contains("neighbor"))
    {
        form += &format!(
            "&excluded={}",
            between(item, "name=\"excluded\" value=\"", "\"")
        );
    }
    let file = between(
        page.text.split_once("neighbor.html").unwrap().1,
        "name=\"go\" value=\"",
        "\"",
    );
    let file = portal
        .desk_page(&format!("{path}/file"), Some(&format!("go={file}")))
        .await;
    assert_eq!(file.text, "<script>neighbor</script>");
    assert_eq!(file.headers["content-type"], "text/plain; charset=utf-8");
    portal.desk_page(&path, Some(&form)).await.text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_release_that_was_sent_counts_as_the_response() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let portal = PortalFixture::start(&ledger, workflow(&ledger), 1_000).await;
        let id = &portal.ready_request(EMAIL, sample_frames(EMAIL)).await;
        portal
            .sql("UPDATE ledger.request SET answer_by = now() - interval '1 hour'")
            .await;

        let summary = leave_out_neighbor(&portal, id).await;
        assert!(
            summary.contains("Items left out: 2") && summary.contains(&format!("<dd>{EMAIL}</dd>")),
            "{summary}"
        );
        assert_eq!(pending(&portal).await, json!([1, 1, 1, 1]));
        let seen = format!("seen={}", between(&summary, "name=\"seen\" value=\"", "\""));
        let unconfirmed = portal
            .desk_page(&format!("/requests/{id}/hand-over"), Some(&seen))
            .await;
        assert!(
            unconfirmed.text.contains("never downloaded"),
            "{unconfirmed:?}"
        );

        assert_eq!(
            portal
                .desk_page(&format!("/requests/{id}/release"), Some(&seen))
                .await
                .status,
            303
        );
        let letter = portal
            .inbox
            .wait_for(EMAIL, &format!("{}/exports/{id}", portal.url))
            .await;
        assert!(
            letter.contains("we left out records or files") && letter.contains("complain"),
            "{letter}"
        );
        wait_until("the link is sent", async || {
            pending(&portal).await == json!([0, 0, 0, 0])
        })
        .await;
        assert_eq!(
            query(
                &portal,
                "SELECT ledger.export_expiry(r) > now() + '13 days' FROM ledger.request r"
            )
            .await,
            true
        );
        assert!(
            leave_out_neighbor(&portal, id)
                .await
                .contains("was not saved")
        );

        let mut visitor = portal.verified_visitor(EMAIL, Some(id)).await;
        assert_eq!(visitor.post("/received", &[]).await.0, 409);
        let bounce = json!({"messageId": between(&letter, "Message-ID: ", "\n")});
        assert_eq!(
            portal.staff().post("/v1/bounces", &bounce).await.status,
            200
        );
        assert_eq!(
            (pending(&portal).await, visitor.download().await),
            (json!([1, 1, 1, 1]), Err(410))
        );
        portal.release(id).await;
        let again = portal.inbox.wait_for(EMAIL, "/exports/").await;
        assert_ne!(bounce["messageId"], between(&again, "Message-ID: ", "\n"));
        assert_eq!(portal.act(id, "revoke-release").await, 200);
        assert_eq!(
            (pending(&portal).await, visitor.download().await),
            (json!([1, 1, 1, 1]), Err(410))
        );

        portal.release(id).await;
        // A download that stalled must not resume under a later release, which may leave out more.
        let stalled = query(
            &portal,
            &format!(
                r#"ledger.append_audit_entry('{id}', 'The data subject', '{{"act": "download"}}')"#
            ),
        )
        .await;
        let chunks = format!(
            "SELECT count(*) FROM ledger.step s, gateway.released_chunks({stalled}, s.queue, 0, 1)"
        );
        assert_eq!(query(&portal, &chunks).await, 1);
        assert_eq!(
            visitor.post("/received", &[]).await.0,
            409,
            "a download that only started does not count"
        );
        assert_eq!(portal.act(id, "revoke-release").await, 200);
        portal.release(id).await;
        assert_eq!(query(&portal, &chunks).await, 0);
        let released_at = query(&portal, &format!("ledger.release_time('{id}')")).await;
        for _ in 0..2 {
            let archive = visitor.download().await.unwrap();
            assert!(
                archive.contains("one teapot")
                    && archive.contains("Teapot")
                    && archive.contains("rights of others"),
                "{archive}"
            );
            assert!(
                !archive.contains("neighbor") && !archive.contains("Scarf"),
                "{archive}"
            );
        }
        assert_eq!(portal.view(id).await["state"], "ready");
        for _ in 0..2 {
            assert_eq!(visitor.post("/received", &[]).await.0, 200);
        }
        assert_eq!(visitor.download().await, Err(410));
        assert_eq!(
            query(&portal, "SELECT responded_at FROM ledger.closed").await,
            released_at
        );
        assert_eq!(
            query(&portal, "SELECT count(*) FROM ledger.export_chunk").await,
            0
        );
        portal.inbox.wait_for(EMAIL, "available for download").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_exports_survive_upgrades_and_key_changes_and_expire() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let portal = PortalFixture::start(&ledger, workflow(&ledger), 1_000).await;
        let (worker, keyring) = (ledger.worker(), Keyring::load(&ledger.keys_dir()).unwrap());

        // An integration's download omits what staff left out.
        let delivered = portal.ready_request(EMAIL, sample_frames(EMAIL)).await;
        leave_out_neighbor(&portal, &delivered).await;
        let archive = unzip(&portal.staff().get(&format!("/v1/requests/{delivered}/archive")).await.bytes);
        assert!(archive.contains("Teapot") && !archive.contains("neighbor"), "{archive}");
        assert_eq!(portal.act(&delivered, "close").await, 200);

        let from_agent = json!({"kind": "access", "channel": "agent", "identifiers": {"email": EMAIL}});
        let from_agent = portal.staff().submit(None, &from_agent).await.id();
        portal.export(sample_frames(EMAIL)).await;
        assert_eq!(portal.act(&from_agent, "release").await, 409);
        assert_eq!(portal.act(&from_agent, "withdraw").await, 200);

        // Inside the transaction, no other worker sees the letter.
        let ignored = portal.ready_request(EMAIL, sample_frames(EMAIL)).await;
        let mut superuser = ledger.superuser().await;
        let transaction = superuser.transaction().await.unwrap();
        transaction.batch_execute(&format!("SELECT ledger.release_export('{ignored}')")).await.unwrap();
        let claim = "SELECT FROM worker.claim_letters(9) WHERE letter = 'release'";
        assert_eq!(transaction.query(claim, &[]).await.unwrap().len(), 1);
        let late_result = format!(
            "SELECT ledger.revoke_release('{ignored}'); \
             SELECT worker.finish_notices('[{{\"request\": \"{ignored}\", \"letter\": \"release\", \"state\": \"accepted\"}}]')"
        );
        transaction.batch_execute(&late_result).await.unwrap();
        let is_released = transaction.query_one(&format!("SELECT ledger.is_released('{ignored}')"), &[]).await;
        assert!(!is_released.unwrap().get::<_, bool>(0));
        transaction.rollback().await.unwrap();

        let downloaded = portal.ready_request(EMAIL, sample_frames(EMAIL)).await;
        for id in [&ignored, &downloaded] {
            portal.release(id).await;
        }
        let tomorrow = domicile::ledger::legal_holds::today().tomorrow().unwrap();
        worker.rotate_hold_keys(&keyring, tomorrow).await.unwrap();
        assert_eq!(query(&portal, "SELECT min(epoch) FROM ledger.request").await, json!(tomorrow));
        assert!(portal.verified_visitor(EMAIL, Some(&downloaded)).await.download().await.unwrap().contains("Teapot"));

        portal.sql("UPDATE ledger.request SET answer_by = now() - interval '20 days', ready_at = now() - interval '20 days'").await;
        assert_eq!(worker.expire_exports().await, Ok(0));
        portal.sql("UPDATE ledger.notice SET queued_at = now() - interval '21 days', accepted_at = accepted_at - interval '21 days'").await;
        worker.expire_exports().await.unwrap();
        for (id, state) in [(&ignored, "expired"), (&downloaded, "closed")] {
            assert_eq!(portal.view(id).await["state"], state);
            assert_eq!(query(&portal, &format!("SELECT late FROM ledger.report_attributes('{{{id}}}', NULL, NULL)")).await, false);
            assert!(!portal.desk_page(&format!("/requests/{id}"), None).await.text.contains("class=\"late\""));
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_whose_link_no_longer_works_becomes_a_task_again() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let mut portal = PortalFixture::start(&ledger, workflow(&ledger), 1_000).await;
        let downloaded = portal.ready_request(EMAIL, sample_frames(EMAIL)).await;
        portal.release(&downloaded).await;
        let mut visitor = portal.verified_visitor(EMAIL, Some(&downloaded)).await;
        visitor.download().await.unwrap();
        drop(visitor);
        let id = portal.ready_request(EMAIL, sample_frames(EMAIL)).await;
        portal.release(&id).await;

        // The last two come from gateways whose configuration is much older than the release.
        let (client, hour) = (ledger.ledger_as(Role::Gateway), Duration::from_secs(3_600));
        for (url, known_for) in [(Some(&*portal.url), Duration::ZERO), (Some("https://old.test"), hour), (None, hour)] {
            assert_eq!(client.revoke_dead_links(url, known_for).await, Ok(0));
        }

        let await_task = async |portal: &PortalFixture<'_>| {
            wait_until("the release is revoked", async || pending(portal).await[0] == 1).await;
            assert_eq!(portal.view(&id).await["releasedAt"], Value::Null);
            assert!(portal.view(&downloaded).await["releasedAt"].is_string());
        };
        let restricted = ledger.start_gateway(&["--no-exports"]).await;
        await_task(&portal).await;
        let path = format!("/v1/requests/{id}/release");
        let refused = restricted.client("lead-token").post(&path, &json!({})).await;
        assert_eq!(refused.problem_type(), "export-not-permitted");
        drop(restricted);

        let moved = json!({"url": "https://moved.test", "codesPerHour": 9});
        portal.release(&id).await;
        portal.mail.workflow.portal = serde_json::from_value(moved).unwrap();
        portal.mail.configure(&json!({}));
        await_task(&portal).await;

        portal.sql("UPDATE ledger.notice SET state = 'accepted', portal_url = 'https://moved.test' WHERE letter = 'release'").await;
        portal.mail.workflow.portal = None;
        portal.mail.configure(&json!({}));
        let _restarted = ledger.start_gateway(&[]).await;
        await_task(&portal).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_promises_no_date_while_the_subject_has_an_export() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let portal = PortalFixture::start(&ledger, workflow(&ledger), 1_000).await;
        let (worker, target) = (ledger.worker(), &portal.mail.workflow.targets[0]);
        let export = portal.ready_request(EMAIL, sample_frames(EMAIL)).await;
        for (email, places) in [
            ("other@mail.test", json!([])),
            (EMAIL, json!(["undelivered export"])),
        ] {
            let deletion = json!({"kind": "deletion", "identifiers": {"email": email}});
            let id = portal.staff().submit(None, &deletion).await.id();
            let claimed = worker
                .claim_erasures(&target.name, "here", "w", 1, Duration::from_secs(60))
                .await
                .unwrap();
            let mut result = absent_result(&claimed[0]);
            result.rules_digest = Some(target.rules_digest().into());
            worker.finish_steps(&[result]).await.unwrap();
            let view = portal.view(&id).await;
            assert_eq!(view["outcome"]["unboundedResidue"], places, "{view}");
        }
        portal
            .inbox
            .wait_for(EMAIL, "Residual copies may remain")
            .await;
        // The data subject is still owed the copy.
        assert_eq!(portal.view(&export).await["state"], "ready");
    })
    .await;
}
