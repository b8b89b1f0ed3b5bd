//! Tests the selection among the accounts that identity resolution found.

use std::time::Duration;

use domicile::api::names::rights::Role;
use domicile::ledger::model::{Identifiers, PrivacyRequestKind, RequestState};
use domicile::ledger::operations::Operation;
use domicile::ledger::workflow_file::Target;
use domicile::ledger::{ActionOutcome, RequestAction};
use serde_json::{from_value, json};
use uuid::Uuid;

use super::canary_submission;
use super::fixture::{CANARY, DeskFixture, team_lead};
use crate::ledger::fixture::target;
use crate::ledger::ledger_fixture::LedgerFixture;

fn targets() -> [Target; 1] {
    let rules = json!([{"table": "customer", "where": {"id": "customerId"}}, {"table": "guest", "where": {"email": "email"}}]);
    from_value(
        json!([{"name": "shop", "regions": ["here"], "system": {"type": "MySQL", "erase": rules}}]),
    )
    .unwrap()
}

/// Completes the pending resolve step with two accounts.
async fn find_two_accounts(ledger: &LedgerFixture) {
    let resolution = from_value(
        json!({"target": "shop", "where": {"email": "email"}, "yields": {"customerId": "id"}}),
    )
    .unwrap();
    let accounts =
        [1, 2].map(|n| Identifiers::from_iter([("customerId", format!("{CANARY}-{n}"))]));
    let claimed = ledger.worker.claim_operation(
        Operation::Resolve,
        "shop",
        "here",
        "worker",
        1,
        Duration::from_secs(60),
    );
    let claimed = claimed.await.unwrap();
    let lookups = [(&claimed[0].claim, &accounts[..])];
    // The second call repeats one whose response was lost.
    for _ in 0..2 {
        let results = ledger
            .worker
            .finish_resolutions(&ledger.keyring, &resolution, &targets(), &lookups)
            .await;
        results.unwrap().remove(0).unwrap();
    }
}

pub async fn submit_with_shared_address(ledger: &LedgerFixture, kind: PrivacyRequestKind) -> Uuid {
    // The fixture completes steps with the rules digest of its default target.
    ledger
        .worker
        .publish_targets_with(2, &[target("shop", &["here"])], Some("shop"))
        .await
        .unwrap();
    let mut submission = canary_submission(kind);
    submission.options.resolve_at = Some("shop".to_owned());
    let id = ledger.submit(&submission, &targets()).await;
    find_two_accounts(ledger).await;
    id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_address_needs_selection_except_for_opt_out() {
    let mut fixture = DeskFixture::new().await;
    fixture.set_user(team_lead("ada"));
    let ledger = &fixture.ledger;
    let opt_out = submit_with_shared_address(ledger, PrivacyRequestKind::OptOut).await;
    assert_eq!(
        ledger
            .get_request(opt_out)
            .await
            .resolution()
            .selected_accounts,
        2
    );

    let id = submit_with_shared_address(ledger, PrivacyRequestKind::Deletion).await;
    let approve = RequestAction::Approve;
    assert_eq!(
        ledger
            .gateway
            .apply_action(id, "bob", &approve)
            .await
            .unwrap(),
        ActionOutcome::TooLate
    );
    let desk = ledger.postgres.ledger("w", Role::Desk);
    let bulk = desk
        .apply_bulk_action(&[id], "bob", &approve, RequestState::AwaitingApproval)
        .await;
    assert_eq!(bulk.unwrap().skipped, 1);

    let (path, form) = (
        format!("/requests/{id}"),
        format!("/requests/{id}/accounts"),
    );
    let page = fixture.get(&path).await;
    assert!(
        !page.text.contains(CANARY) && !page.text.contains("/approve"),
        "{}",
        page.text
    );
    assert!(
        page.text.contains("/refuse") && page.text.contains("/withdraw"),
        "{}",
        page.text
    );
    let page = fixture.submit_form(&page, &path, "").await;
    assert!(page.text.contains(&format!("{CANARY}-2")), "{}", page.text);
    for (fields, status) in [
        ("", 400),
        ("account=3", 400),
        ("account=1&account=none", 400),
        ("account=2", 303),
        ("account=2", 303),
        ("account=1", 409),
    ] {
        assert_eq!(
            fixture.submit_form(&page, &form, fields).await.status,
            status,
            "{fields}"
        );
    }
    assert_eq!(ledger.finish_steps("shop", Some(true)).await, 0);
    find_two_accounts(ledger).await;
    let page = fixture
        .submit_form(&fixture.get(&path).await, &path, "")
        .await;
    assert!(
        page.text.contains(&format!("{CANARY}-2")) && !page.text.contains(&format!("{CANARY}-1"))
    );
    assert_eq!(page.text.matches("selected the accounts").count(), 1);
    assert_eq!(ledger.finish_steps("shop", Some(true)).await, 1);
    let letters = fixture.get(&format!("{path}/letters")).await.text;
    assert!(letters.contains("another account also uses"), "{letters}");

    let mut clerk = team_lead("eve");
    clerk.permissions.approve = false;
    fixture.set_user(clerk);
    let id = submit_with_shared_address(&fixture.ledger, PrivacyRequestKind::Access).await;
    let path = format!("/requests/{id}");
    let page = fixture
        .submit_form(&fixture.get(&path).await, &path, "")
        .await;
    assert_eq!(
        fixture
            .submit_form(&page, &format!("{path}/accounts"), "account=1")
            .await
            .status,
        403
    );
}
