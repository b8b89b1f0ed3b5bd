//! Tests refusing a request at the desk and finding refused requests later.

use domicile::requests::actions::{Refusal, RefusalReason, RequestAction};
use domicile::requests::model::{PrivacyRequestKind, Submission};
use uuid::Uuid;

use super::canary_submission;
use super::fixture::{DeskFixture, team_lead};
use crate::with_timeout;

async fn submit_for_approval(fixture: &DeskFixture, kind: PrivacyRequestKind) -> Uuid {
    let submission = Submission {
        needs_approval: true,
        ..canary_submission(kind)
    };
    fixture.ledger.submit(&submission, &fixture.targets()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_validates_legal_provision_and_cancels_steps() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let path = format!(
            "/requests/{}",
            submit_for_approval(&fixture, PrivacyRequestKind::Deletion).await
        );
        let refuse = format!("{path}/refuse");
        let page = fixture.get(&path).await;
        assert_eq!(
            page.text.matches("Waiting for approval").count(),
            2,
            "{}",
            page.text
        );
        let invalid = fixture
            .submit_form(&page, &refuse, "reason=exempt&section=tax+law")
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
        let corrected = fixture
            .submit_form(&invalid, &refuse, "reason=exempt&section=17(3)")
            .await;
        assert_eq!(corrected.status, 303);
        let refused = fixture.get(&path).await.text;
        assert_eq!(refused.matches(">Not processed<").count(), 2, "{refused}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_requests_can_be_filtered_by_refusal() {
    with_timeout(async {
        let fixture = DeskFixture::new().await;
        let refuse = RequestAction::Refuse(Refusal {
            reason: RefusalReason::Other,
            section: None,
            explanation: None,
        });
        let mut ids = Vec::new();
        for (kind, action) in [
            (PrivacyRequestKind::Deletion, &refuse),
            (PrivacyRequestKind::Correction, &refuse),
            (PrivacyRequestKind::Deletion, &RequestAction::Withdraw),
        ] {
            let id = submit_for_approval(&fixture, kind).await;
            fixture
                .ledger
                .gateway
                .apply_action(id, "user/ben", action)
                .await
                .unwrap();
            ids.push(id);
        }
        // Many later requests with another outcome must not hide these.
        let completed = "INSERT INTO ledger.closed \
            (id, kind, regimes, channel, state, received_at, submitted_at, answer_by, subject, content, steps, outcome_key) \
            SELECT gen_random_uuid(), 'deletion', '{eu-gdpr}', 'api', 'closed', now(), now(), now(), '', '', steps, ledger.outcome_key(steps) \
            FROM generate_series(1, 3000), \
                CAST('[{\"state\": \"done\", \"outcome\": {\"outcome\": \"absent\"}, \"evidence\": {\"found\": true}}]' AS jsonb) steps";
        let unfiltered = fixture.get("/ended?state=").await.text;
        assert!(ids.iter().all(|id| unfiltered.contains(&id.to_string())));
        let fulfilled = fixture.get("/ended?state=closed").await.text;
        assert!(ids.iter().all(|id| !fulfilled.contains(&id.to_string())));
        for page in [unfiltered, fulfilled] {
            assert!(page.contains("<option value=\"refused\""), "{page}");
        }
        fixture.ledger.superuser.batch_execute(completed).await.unwrap();
        for (query, expected) in [
            ("state=refused", [true, true, false]),
            ("state=refused&kind=correction", [false, true, false]),
            ("state=withdrawn", [false, false, true]),
            ("state=closed&kind=correction", [false, false, false]),
        ] {
            let page = fixture.get(&format!("/ended?{query}")).await.text;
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
