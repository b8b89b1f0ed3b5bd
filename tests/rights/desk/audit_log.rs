//! Tests how an auditor reads the audit log at the desk, downloads it, and verifies it offline.

use domicile::api::names::rights::Role;
use domicile::cli::attest::{VerifyArgs, verify};
use domicile::desk::user::{Permissions, User};
use domicile::requests::actions::{Refusal, RefusalReason, RequestAction};
use domicile::requests::model::{PrivacyRequestKind, Submission};

use super::canary_submission;
use super::fixture::{CANARY, DeskFixture, auditor, read_only_user, team_lead};
use crate::ledger::audit_log::AuditLogSigner;
use crate::servers::temp_dir;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downloaded_audit_log_verifies_offline() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let request = Submission {
            needs_approval: true,
            ..canary_submission(PrivacyRequestKind::Deletion)
        };
        let id = fixture.ledger.submit(&request, &fixture.targets()).await;
        let request_path = format!("/requests/{id}");
        let page = fixture.get(&request_path).await;
        fixture.submit_form(&page, &request_path, "").await;
        fixture
            .ledger
            .gateway
            .apply_action(id, "user/ben", &RequestAction::Approve)
            .await
            .unwrap();
        AuditLogSigner::new().sign(&fixture.ledger.postgres).await;
        for path in ["/record", "/record/file"] {
            let rejected = fixture.get(path).await;
            assert_eq!(rejected.status, 403, "{path}");
            assert!(
                rejected.text.contains("RBAC verb audit"),
                "{}",
                rejected.text
            );
        }

        let permissions = Permissions {
            audit: true,
            ..read_only_user(true, true).permissions
        };
        fixture.set_user(User {
            permissions,
            ..team_lead("eve")
        });
        let page = fixture.get("/record").await;
        assert!(page.text.contains("href=\"/record/file\""), "{}", page.text);
        let file = fixture.get("/record/file").await;
        let name = file.headers["content-disposition"].to_str().unwrap();
        assert_eq!(name, "attachment; filename=\"w-record.jsonl\"");
        assert!(file.text.contains("desk:ada@example.com") && !file.text.contains(CANARY));
        assert_eq!(file.text.lines().count(), 4, "{}", file.text);

        let dir = temp_dir();
        let log_path = dir.path().join("record");
        let verify_log = |text: &str| {
            std::fs::write(&log_path, text).unwrap();
            let file = log_path.clone();
            verify(&VerifyArgs {
                file,
                ..VerifyArgs::default()
            })
            .map_err(|e| format!("{e:#}"))
        };
        let output = verify_log(&file.text).unwrap();
        assert!(
            output.contains("verified the audit log of workflow records/w"),
            "{output}"
        );
        assert!(output.contains("signed    up to entry 2"), "{output}");
        let rejected = verify_log(&file.text.replace("approve", "refuse")).unwrap_err();
        assert!(
            rejected.contains("FAILED: entry 2 of the file"),
            "{rejected}"
        );
        assert!(file.text.contains("domicile.dev/record.v1") && !file.text.contains("cluster"));

        // The store gains a cluster.
        let gateway = fixture.ledger.postgres.ledger_in("east", Role::Gateway);
        let withdrawn = gateway.apply_action(id, "user/ben", &RequestAction::Withdraw);
        withdrawn.await.unwrap();
        let mut east = AuditLogSigner::new();
        east.cluster = Some("east");
        east.sign(&fixture.ledger.postgres).await;
        let file = fixture.get("/record/file").await.text;
        assert!(file.contains(r#"\"cluster\": \"east\""#), "{file}");
        let output = verify_log(&file).unwrap();
        assert!(output.contains("east: signed up to entry 3"), "{output}");
        assert!(fixture.get("/record").await.text.contains("Cluster"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_and_paginates_audit_log() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        // More entries than the desk reads from the ledger in one batch.
        let entries = "SELECT ledger.append_audit_entry(gen_random_uuid(), CASE WHEN n > 1000 THEN 'user/ben' ELSE 'user/cy' END, '{\"act\": \"approve\"}') \
             FROM generate_series(1, 1060) n";
        fixture.ledger.superuser.batch_execute(entries).await.unwrap();
        fixture.set_user(auditor());
        let count = |text: &str, user: &str| text.matches(&format!("<b>{user}</b> approved the request.")).count();
        let all = fixture.get("/record").await;
        assert_eq!(count(&all.text, "cy"), 50, "{}", all.text);
        let first = fixture.get("/record?text=BEN&since=2020-01-01").await;
        assert_eq!((count(&first.text, "ben"), count(&first.text, "cy")), (50, 0));
        let next = "/record?text=BEN&since=2020-01-01&after=1050";
        assert!(first.text.contains(&next.replace('&', "&amp;")), "{}", first.text);
        let last = fixture.get(next).await;
        assert_eq!(count(&last.text, "ben"), 10);
        assert!(!last.text.contains("rel=\"next\""));
        assert!(fixture.get("/record?since=9999-01-01").await.text.contains("No matching entries."));
        assert_eq!(fixture.get("/record?since=soon").await.status, 400);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_entries_are_sentences_with_labeled_details() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(auditor());
        let request = canary_submission(PrivacyRequestKind::Deletion);
        let id = fixture.ledger.submit(&request, &fixture.targets()).await;
        let deny = RequestAction::Refuse(Refusal {
            reason: RefusalReason::Exempt,
            section: Some("Art. 17(3)(b)".to_owned()),
            explanation: None,
        });
        fixture
            .ledger
            .gateway
            .apply_action(id, "user/ben", &deny)
            .await
            .unwrap();
        // The filter matches the words on the page as well as the stored entry.
        for query in ["", "denied", "legal+exemption", "refuse"] {
            let page = fixture.get(&format!("/record?text={query}")).await.text;
            for expected in [
                "<b>ben</b> denied the request.",
                "<dt>Reason</dt><dd>Legal exemption</dd>",
                "<dt>Legal provision</dt><dd>Art. 17(3)(b)</dd>",
            ] {
                assert!(page.contains(expected), "{query}: {expected}: {page}");
            }
            assert!(!page.contains("&quot;reason&quot;"), "{page}");
        }
        let none = fixture.get("/record?text=approved").await.text;
        assert!(none.contains("No matching entries."), "{none}");
    })
    .await;
}
