//! Tests refusing a request at the desk and finding refused requests later.

use domicile::ledger::RequestAction;
use domicile::ledger::acts::{Refusal, RefusalReason};
use domicile::ledger::model::{Submission, PrivacyRequestKind};
use uuid::Uuid;

use super::bed::{Bed, lead};
use super::canary;
use crate::bounded;

async fn submit_for_approval(bed: &Bed, kind: PrivacyRequestKind) -> Uuid {
    let filing = Submission {
        needs_approval: true,
        ..canary(kind)
    };
    bed.ledger.file(&filing, &bed.targets()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_section_keeps_the_form_and_a_refusal_ends_the_steps() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let address = format!(
            "/requests/{}",
            submit_for_approval(&bed, PrivacyRequestKind::Deletion).await
        );
        let refuse = format!("{address}/refuse");
        let page = bed.get(&address).await;
        assert_eq!(
            page.text.matches("Waiting for approval").count(),
            2,
            "{}",
            page.text
        );
        let invalid = bed
            .press(&page, &refuse, "reason=exempt&section=tax+law")
            .await;
        assert_eq!(invalid.status, 400);
        for text in [
            "<details open",
            "Enter the legal provision",
            "value=\"exempt\" checked",
            "value=\"tax law\"",
        ] {
            assert!(invalid.text.contains(text), "{text}: {}", invalid.text);
        }
        let corrected = bed
            .press(&invalid, &refuse, "reason=exempt&section=17(3)")
            .await;
        assert_eq!(corrected.status, 303);
        let refused = bed.get(&address).await.text;
        assert_eq!(refused.matches(">Not processed<").count(), 2, "{refused}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_requests_can_be_filtered_by_refusal() {
    bounded(async {
        let bed = Bed::new().await;
        let refuse = RequestAction::Refuse(Refusal {
            reason: RefusalReason::Other,
            section: None,
        });
        let mut ids = Vec::new();
        for (kind, act) in [
            (PrivacyRequestKind::Deletion, &refuse),
            (PrivacyRequestKind::Correction, &refuse),
            (PrivacyRequestKind::Deletion, &RequestAction::Withdraw),
        ] {
            let id = submit_for_approval(&bed, kind).await;
            bed.ledger.gateway.apply_action(id, "user/ben", act).await.unwrap();
            ids.push(id);
        }
        for (query, expected) in [
            ("state=", [true, true, true]),
            ("state=refused", [true, true, false]),
            ("state=refused&kind=correction", [false, true, false]),
            ("state=withdrawn", [false, false, true]),
            ("state=closed", [false, false, false]),
        ] {
            let page = bed.get(&format!("/ended?{query}")).await.text;
            assert!(page.contains("<option value=\"refused\""), "{page}");
            let listed: Vec<bool> = ids
                .iter()
                .map(|id| page.contains(&id.to_string()))
                .collect();
            assert_eq!(listed, expected, "{query}");
        }
    })
    .await;
}
