//! Tests the selection among the accounts that identity resolution found.

use std::time::Duration;

use domicile::api::names::rights::Role;
use domicile::api::rights_targets::{OptOutPurpose, Resolution};
use domicile::ledger::{ActionOutcome, AttemptResult};
use domicile::requests::actions::RequestAction;
use domicile::requests::model::{
    FinalOutcome, Identifiers, PrivacyRequestKind, RequestState, Submission,
};
use domicile::requests::operations::Operation;
use domicile::requests::resolution::FoundAccounts;
use domicile::requests::resolution::LookupScope;
use domicile::requests::resolution::details::AccountDetails;
use domicile::requests::workflow_file::Target;
use serde_json::{from_value, json};
use uuid::Uuid;

use super::bulk_import::{IMPORT_PATH, submit_multipart_form, upload};
use super::canary_submission;
use super::casework::{assert_contains, post};
use super::fixture::{CANARY, DeskFixture, desk_with_resolution, team_lead};
use super::submission::{form_fields, submitted_id};
use crate::claiming::Claiming as _;
use crate::ledger::fixture::target;
use crate::ledger::ledger_fixture::LedgerFixture;

fn targets() -> [Target; 1] {
    let rules = json!([{"table": "customer", "where": {"id": "customerId"}}, {"table": "guest", "where": {"email": "email"}}]);
    from_value(
        json!([{"name": "shop", "regions": ["here"], "system": {"type": "MySQL", "erase": rules}}]),
    )
    .unwrap()
}

fn resolution() -> Resolution {
    from_value(
        json!({"target": "shop", "where": {"email": "email"}, "yields": {"customerId": "id"}}),
    )
    .unwrap()
}

/// Completes the pending resolve step with the accounts of these numbers.
async fn find_accounts(ledger: &LedgerFixture, numbers: &[u8]) {
    let account = |n| Identifiers::from_iter([("customerId", format!("{CANARY}-{n}"))]);
    // The value differs in each lookup, like the time of the last login.
    let details = |n| {
        let value = format!("<q>nickname-{n} {}", Uuid::now_v7());
        (
            account(n),
            AccountDetails::new(&["name".to_owned()], [Some(value)]),
        )
    };
    let found = FoundAccounts {
        matches: numbers.iter().map(account).collect(),
        details: numbers.iter().map(details).collect(),
        ..FoundAccounts::default()
    };
    finish_lookup(ledger, &found).await;
}

async fn finish_lookup(ledger: &LedgerFixture, found: &FoundAccounts) {
    let claimed = ledger.worker.claim_operation(
        Operation::Resolve,
        "shop",
        "here",
        "worker",
        1,
        Duration::from_secs(60),
    );
    let claimed = claimed.await.unwrap();
    let lookups = [(&claimed[0], found)];
    // The second call repeats one whose response was lost.
    for _ in 0..2 {
        let results = ledger
            .worker
            .finish_resolutions(&ledger.keyring, &resolution(), &targets(), &lookups)
            .await;
        results.unwrap().remove(0).unwrap();
    }
}

pub async fn submit_with_shared_address(ledger: &LedgerFixture, kind: PrivacyRequestKind) -> Uuid {
    // The fixture completes steps with the rules digest of its default target.
    ledger
        .worker
        .publish_targets_with(
            2,
            &[target("shop", &["here"])],
            Some(&LookupScope::new("shop", vec![])),
        )
        .await
        .unwrap();
    submit_and_find(ledger, canary_submission(kind), &[1, 2]).await
}

async fn submit_and_find(
    ledger: &LedgerFixture,
    mut submission: Submission,
    numbers: &[u8],
) -> Uuid {
    submission.options.resolve_at = Some("shop".to_owned());
    let id = ledger.submit(&submission, &targets()).await;
    find_accounts(ledger, numbers).await;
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
    assert!(!page.text.contains("nickname"), "{}", page.text);
    let page = fixture.submit_form(&page, &path, "").await;
    let second = page
        .text
        .lines()
        .find(|line| line.contains("nickname-2"))
        .unwrap();
    assert!(
        second.contains("value=\"2\"") && !second.contains("<q>"),
        "{second}"
    );
    let sql = "SELECT length(candidates) FROM ledger.request WHERE id = $1";
    let with_details: i32 = ledger
        .superuser
        .query_one(sql, &[&id])
        .await
        .unwrap()
        .get(0);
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
    find_accounts(ledger, &[1, 2]).await;
    let page = fixture
        .submit_form(&fixture.get(&path).await, &path, "")
        .await;
    assert!(
        page.text.contains(&format!("{CANARY}-2")) && !page.text.contains(&format!("{CANARY}-1"))
    );
    assert!(!page.text.contains("nickname"), "{}", page.text);
    let stored = ledger.superuser.query_one(sql, &[&id]).await.unwrap();
    assert!(stored.get::<_, i32>(0) < with_details);
    assert_eq!(page.text.matches("selected the accounts").count(), 1);
    assert_eq!(ledger.finish_steps("shop", Some(true)).await, 1);
    let letters = fixture.get(&format!("{path}/letters")).await.text;
    assert!(letters.contains("another account also uses"), "{letters}");

    Box::pin(restriction_applies_only_to_selected_account(&fixture)).await;
    Box::pin(withdrawn_restriction_leaves_no_hashes(&fixture.ledger)).await;
    Box::pin(data_under_erased_account_needs_staff(&fixture)).await;
    Box::pin(staff_see_what_tells_contradictory_accounts_apart(&fixture)).await;
    Box::pin(form_and_import_need_only_address(&mut fixture)).await;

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

async fn staff_see_what_tells_contradictory_accounts_apart(fixture: &DeskFixture) {
    let (ledger, address) = (&fixture.ledger, |name| format!("{name}@{CANARY}.example"));
    let account =
        |id, name| Identifiers::from_iter([("customerId", id), ("email", &*address(name))]);
    let mut submission = canary_submission(PrivacyRequestKind::Access);
    submission.identifiers = account("21", "ada");
    submission.options.resolve_at = Some("shop".to_owned());
    let id = ledger.submit(&submission, &targets()).await;
    let found = FoundAccounts {
        matches: vec![account("12", "ada")],
        named: vec![account("21", "bo")],
        ..FoundAccounts::default()
    };
    finish_lookup(ledger, &found).await;
    let request = ledger.get_request(id).await;
    assert_eq!(request.state, RequestState::AwaitingApproval);
    assert!(request.resolution().contradictory);

    let path = format!("/requests/{id}");
    let page = fixture.get(&path).await;
    assert_contains(&page, "belong to different accounts");
    let page = fixture.submit_form(&page, &path, "").await;
    let candidates = page.text.lines().filter(|l| l.contains("name=\"account\""));
    let candidates = Vec::from_iter(candidates);
    for (id, name) in [(" 12,", "ada"), (" 21,", "bo")] {
        let shows_account = |line: &&str| line.contains(id) && line.contains(&address(name));
        assert!(candidates.iter().any(shows_account), "{candidates:?}");
    }
}

async fn restriction_applies_only_to_selected_account(fixture: &DeskFixture) {
    let ledger = &fixture.ledger;
    let mut submission = canary_submission(PrivacyRequestKind::OptOut);
    submission.options.purposes = vec![OptOutPurpose::Processing];
    let id = submit_and_find(ledger, submission, &[1, 2]).await;
    let selected = post(fixture, &format!("/requests/{id}/accounts"), "account=1").await;
    assert_eq!(selected.status, 303, "{selected:?}");
    let sql = "SELECT hash FROM ledger.suppression WHERE 'processing' = ANY (purposes)";
    assert_eq!(ledger.superuser.execute(sql, &[]).await.unwrap(), 0);
    // The restriction would take effect after this consent.
    let opt_in = "SELECT staff.record_consent(array_agg(search_hash), NULL, NULL, '{processing}', now(), 'website') FROM ledger.subject_index WHERE request = $1";
    let result = ledger.superuser.query_one(opt_in, &[&id]).await.unwrap();
    assert_eq!(result.get::<_, &str>(0), "pending");
    find_accounts(ledger, &[1, 2]).await;
    let rows = ledger.superuser.query(sql, &[]).await.unwrap();
    let is_listed = |name, suffix| {
        let hash = ledger.keyring.hash(name, &format!("{CANARY}{suffix}"));
        rows.iter().any(|row| hash.starts_with(row.get(0)))
    };
    assert!(is_listed("customerId", "-1"));
    assert!(!is_listed("customerId", "-2") && !is_listed("email", "@mail.example"));
}

async fn withdrawn_restriction_leaves_no_hashes(ledger: &LedgerFixture) {
    let mut submission = canary_submission(PrivacyRequestKind::OptOut);
    submission.options.purposes = vec![OptOutPurpose::Processing];
    submission.options.resolve_at = Some("shop".to_owned());
    let id = ledger.submit(&submission, &targets()).await;
    let sql = "SELECT FROM ledger.suppression WHERE request = $1";
    assert_ne!(ledger.superuser.execute(sql, &[&id]).await.unwrap(), 0);
    let withdrawal = ledger
        .gateway
        .apply_action(id, "ada", &RequestAction::Withdraw);
    withdrawal.await.unwrap();
    assert_eq!(ledger.superuser.execute(sql, &[&id]).await.unwrap(), 0);
}

async fn data_under_erased_account_needs_staff(fixture: &DeskFixture) {
    use PrivacyRequestKind::{Access, Deletion, OptOut};

    let ledger = &fixture.ledger;
    let submission = |kind, address| Submission {
        identifiers: Identifiers::from_iter([("email", address)]),
        ..canary_submission(kind)
    };
    let blocker = async |kind, address, numbers: &[u8]| {
        let id = submit_and_find(ledger, submission(kind, address), numbers).await;
        let view = ledger.get_request(id).await;
        let earlier = view.resolution().earlier_deletion;
        assert_eq!(
            view.state == RequestState::AwaitingApproval,
            earlier.is_some()
        );
        // The later deletions would wait for an access request.
        let withdrawal = ledger
            .gateway
            .apply_action(id, "ada", &RequestAction::Withdraw);
        assert_eq!(withdrawal.await, Ok(ActionOutcome::Applied));
        earlier
    };
    let address = "kim@mail.example";
    let first = submit_and_find(ledger, submission(Deletion, address), &[7]).await;
    assert_eq!(blocker(Access, address, &[]).await, Some(first), "open");
    let evidence = json!({"found": true, "retained": [{"table": "invoice", "basis": "AO 147"}]});
    let result = AttemptResult::Done(FinalOutcome::Absent, from_value(evidence).unwrap());
    ledger.finish_next_step("shop", result).await;
    let purge = "DELETE FROM ledger.contact; UPDATE ledger.closed SET closed_at = now() - interval '1 year'; SELECT worker.purge_closed_requests(1, 10)";
    ledger.superuser.batch_execute(purge).await.unwrap();
    assert_eq!(ledger.gateway.get_request(first).await, Ok(None));
    assert_eq!(blocker(Access, "Kim@mail.example", &[8]).await, Some(first));
    assert_eq!(blocker(Access, address, &[7]).await, None);
    assert_eq!(blocker(Access, "lee@mail.example", &[]).await, None);
    assert_eq!(blocker(OptOut, address, &[]).await, None);

    // The new owner of the address proceeds only once staff have confirmed it.
    let id = submit_and_find(ledger, submission(Deletion, address), &[]).await;
    let approved = ledger
        .gateway
        .apply_action(id, "bob", &RequestAction::Approve)
        .await;
    assert_eq!(approved, Ok(ActionOutcome::TooLate));
    let path = format!("/requests/{id}");
    let page = post(fixture, &path, "").await;
    assert_contains(&page, "submit it again with the ID");
    fixture
        .submit_form(&page, &format!("{path}/accounts"), "account=none")
        .await;
    find_accounts(ledger, &[]).await;
    assert_eq!(ledger.finish_steps("shop", Some(false)).await, 1);

    let mut by_id = submission(Deletion, address);
    by_id.identifiers = Identifiers::from_iter([("customerId", format!("{CANARY}-7"))]);
    ledger.submit(&by_id, &targets()).await;
    assert_eq!(ledger.finish_steps("shop", Some(true)).await, 1);
    assert_eq!(blocker(Access, address, &[]).await, None, "no data remains");
}

async fn form_and_import_need_only_address(fixture: &mut DeskFixture) {
    fixture.set_desk(desk_with_resolution(
        &fixture.ledger,
        &targets(),
        resolution(),
    ));
    let form = fixture.get("/file").await;
    submitted_id(
        &fixture
            .submit_form(&form, "/file", &form_fields("deletion"))
            .await,
    );
    find_accounts(&fixture.ledger, &[3]).await;

    let today = jiff::Timestamp::now().strftime("%F");
    let preview = upload(
        fixture,
        &format!("Email,Type,Received\nmax@mail.example,deletion,{today}\n"),
    )
    .await;
    let result = submit_multipart_form(fixture, &preview, IMPORT_PATH, &[("do", "file")]).await;
    assert_contains(&result, "1 submitted");
    find_accounts(&fixture.ledger, &[4]).await;
}
