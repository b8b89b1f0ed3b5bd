//! Tests how an auditor reads the audit log at the desk, downloads it, and verifies it offline.

use domicile::cli::attest::{VerifyArgs, verify};
use domicile::desk::visitor::{Permissions, User};
use domicile::ledger::RequestAction;
use domicile::ledger::acts::{Refusal, RefusalReason};
use domicile::ledger::model::{Submission, PrivacyRequestKind};

use super::bed::{Bed, CANARY, auditor, lead, visitor};
use super::canary;
use crate::bounded;
use crate::ledger::record::Operator;
use crate::servers::folder;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_auditor_takes_the_record_away_and_checks_it() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let request = Submission {
            needs_approval: true,
            ..canary(PrivacyRequestKind::Deletion)
        };
        let id = bed.ledger.file(&request, &bed.targets()).await;
        let address = format!("/requests/{id}");
        let page = bed.get(&address).await;
        bed.press(&page, &address, "").await;
        bed.ledger
            .gateway
            .apply_action(id, "user/ben", &RequestAction::Approve)
            .await
            .unwrap();
        Operator::new().sign(&bed.ledger.bed).await;
        for path in ["/record", "/record/file"] {
            let refused = bed.get(path).await;
            assert_eq!(refused.status, 403, "{path}");
            assert!(refused.text.contains("RBAC verb audit"), "{}", refused.text);
        }

        let may = Permissions {
            audit: true,
            ..visitor(true, true).permissions
        };
        bed.visitor(User { permissions: may, ..lead("eve") });
        let page = bed.get("/record").await;
        assert!(page.text.contains("href=\"/record/file\""), "{}", page.text);
        let file = bed.get("/record/file").await;
        let name = file.headers["content-disposition"].to_str().unwrap();
        assert_eq!(name, "attachment; filename=\"w-record.jsonl\"");
        assert!(file.text.contains("desk:ada@example.com") && !file.text.contains(CANARY));
        assert_eq!(file.text.lines().count(), 4, "{}", file.text);

        let folder = folder();
        let place = folder.path().join("record");
        let check = |text: &str| {
            std::fs::write(&place, text).unwrap();
            let file = place.clone();
            verify(&VerifyArgs {
                file,
                ..VerifyArgs::default()
            })
            .map_err(|e| format!("{e:#}"))
        };
        let said = check(&file.text).unwrap();
        assert!(
            said.contains("verified the audit log of workflow records/w"),
            "{said}"
        );
        assert!(said.contains("signed    up to entry 2"), "{said}");
        let refused = check(&file.text.replace("approve", "refuse")).unwrap_err();
        assert!(refused.contains("FAILED: entry 2 of the file"), "{refused}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_auditor_reads_and_filters_the_audit_log() {
    bounded(async {
        let mut bed = Bed::new().await;
        // More entries than the desk reads from the ledger in one batch.
        let entries = "SELECT ledger.write_down(gen_random_uuid(), CASE WHEN n > 1000 THEN 'user/ben' ELSE 'user/cy' END, '{\"act\": \"approve\"}') \
             FROM generate_series(1, 1060) n";
        bed.ledger.root.batch_execute(entries).await.unwrap();
        bed.visitor(auditor());
        let count = |text: &str, user: &str| text.matches(&format!("<b>{user}</b> approved the request.")).count();
        let all = bed.get("/record").await;
        assert_eq!(count(&all.text, "cy"), 50, "{}", all.text);
        let first = bed.get("/record?text=BEN&since=2020-01-01").await;
        assert_eq!((count(&first.text, "ben"), count(&first.text, "cy")), (50, 0));
        let next = "/record?text=BEN&since=2020-01-01&after=1050";
        assert!(first.text.contains(&next.replace('&', "&amp;")), "{}", first.text);
        let last = bed.get(next).await;
        assert_eq!(count(&last.text, "ben"), 10);
        assert!(!last.text.contains("rel=\"next\""));
        assert!(bed.get("/record?since=9999-01-01").await.text.contains("No matching entries."));
        assert_eq!(bed.get("/record?since=soon").await.status, 400);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_entries_are_sentences_with_labeled_details() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(auditor());
        let request = canary(PrivacyRequestKind::Deletion);
        let id = bed.ledger.file(&request, &bed.targets()).await;
        let deny = RequestAction::Refuse(Refusal {
            reason: RefusalReason::Exempt,
            section: Some("Art. 17(3)(b)".to_owned()),
        });
        bed.ledger.gateway.apply_action(id, "user/ben", &deny).await.unwrap();
        // The filter matches the words on the page as well as the stored entry.
        for query in ["", "denied", "legal+exemption", "refuse"] {
            let page = bed.get(&format!("/record?text={query}")).await.text;
            for expected in [
                "<b>ben</b> denied the request.",
                "<dt>Reason</dt><dd>Legal exemption</dd>",
                "<dt>Legal provision</dt><dd>Art. 17(3)(b)</dd>",
            ] {
                assert!(page.contains(expected), "{query}: {expected}: {page}");
            }
            assert!(!page.contains("&quot;reason&quot;"), "{page}");
        }
        let none = bed.get("/record?text=approved").await.text;
        assert!(none.contains("No matching entries."), "{none}");
    })
    .await;
}
