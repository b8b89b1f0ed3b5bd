//! Tests that a deletion does not erase what an access request of its data subject has yet to export.

use std::time::Duration;

use domicile::ledger::ActionOutcome;
use domicile::requests::actions::RequestAction;
use domicile::requests::model::PrivacyRequestKind::{Access, Deletion};
use domicile::requests::model::{Identifiers, PrivacyRequestKind, RequestState, Submission};
use domicile::requests::operations::{Operation, WaitingFor};
use domicile::requests::resolution::FoundAccounts;
use domicile::requests::resolution::LookupScope;
use domicile::requests::view::StepState;
use domicile::requests::workflow_file::Workflow;
use serde_json::{Value, from_value, json};
use uuid::Uuid;

use super::fixture::{encrypt_submission, manual_target, target};
use super::ledger_fixture::{LedgerFixture, two_targets, unique_deletion};
use super::{LEASE_DURATION, REGION, claim_steps};
use crate::claiming::Claiming as _;
use crate::with_timeout;

fn request(kind: PrivacyRequestKind, identifiers: &[(&str, &str)]) -> Submission {
    Submission {
        kind,
        identifiers: identifiers.iter().copied().collect(),
        received_at: jiff::Timestamp::now(),
        ..unique_deletion(true)
    }
}

fn unverified(kind: PrivacyRequestKind, identifiers: &[(&str, &str)]) -> Submission {
    Submission {
        needs_approval: true,
        ..request(kind, identifiers)
    }
}

/// Makes the fixture's keyring follow a workflow whose one rule has the condition `columns`.
fn configure(fixture: &LedgerFixture, columns: &Value, resolve: &Value) -> Workflow {
    let system = json!({"type": "PostgreSQL", "erase": [{"table": "customer", "where": columns}]});
    let workflow = from_value(json!({
        "name": "w", "namespace": "records", "ledger": fixture.postgres.database("w"), "regimes": [],
        "identifiers": ["customerId", "email", "shop"], "resolve": resolve, "promptnessSeconds": 10, "closedRequestsMonths": 24,
        "targets": [{"name": "a", "regions": [REGION], "system": system}],
    }));
    let workflow = workflow.unwrap();
    fixture.keyring.configure(&workflow);
    workflow
}

async fn act(fixture: &LedgerFixture, id: Uuid, action: RequestAction) {
    let outcome = fixture.gateway.apply_action(id, "ada", &action).await;
    assert_eq!(outcome, Ok(ActionOutcome::Applied));
}

/// Claims the erasures at the target `a`, and returns their requests.
async fn claim_erasures(fixture: &LedgerFixture) -> Vec<Uuid> {
    let claimed = claim_steps(&fixture.worker, "a", 100).await;
    claimed.iter().map(|step| step.step.request).collect()
}

async fn assert_waits(fixture: &LedgerFixture, deletion: Uuid, access: Uuid) {
    assert!(claim_erasures(fixture).await.is_empty());
    let view = fixture.get_request(deletion).await;
    assert_eq!(
        (view.cause_of_wait(), view.awaited_access),
        (Some(WaitingFor::Export), Some(access))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_follows_the_exports_of_its_data_subject() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let (ana, capitals) = ([("email", "ana@x.example")], [("email", "Ana@X.example")]);
        for kinds in [[Deletion, Access], [Access, Deletion]] {
            let batch = [request(kinds[0], &ana), request(kinds[1], &capitals)];
            let id_of = |kind| batch.iter().find(|s| s.kind == kind).unwrap().id;
            let encrypted = batch
                .each_ref()
                .map(|s| encrypt_submission(&fixture.keyring, s, 30));
            fixture.gateway.submit(&encrypted, &targets).await.unwrap();
            for target in &targets {
                assert_waits(&fixture, id_of(Deletion), id_of(Access)).await;
                fixture.export(target, &[b"row"], true).await;
            }
            assert_eq!(fixture.state(id_of(Access)).await, RequestState::Ready);
            assert_eq!(claim_erasures(&fixture).await, [id_of(Deletion)]);
        }

        // Staff approve the deletion first. It waits for each access request in turn.
        let bo = [("email", "bo@x.example")];
        let first = fixture.submit(&unverified(Access, &bo), &targets).await;
        let deletion = fixture.submit(&unverified(Deletion, &bo), &targets).await;
        let second = fixture.submit(&unverified(Access, &bo), &targets).await;
        act(&fixture, deletion, RequestAction::Approve).await;
        assert_waits(&fixture, deletion, first).await;
        let stranger = fixture
            .submit(&request(Deletion, &[("email", "cy@x.example")]), &targets)
            .await;
        assert_eq!(claim_erasures(&fixture).await, [stranger]);
        act(&fixture, first, RequestAction::Withdraw).await;
        assert_waits(&fixture, deletion, second).await;
        // Later requests cannot put it off again and again.
        fixture.submit(&unverified(Access, &bo), &targets).await;
        act(&fixture, second, RequestAction::Withdraw).await;
        assert_eq!(claim_erasures(&fixture).await, [deletion]);

        // An access request can be entered after a deletion that it preceded.
        let di = [("email", "di@x.example")];
        let access = request(Access, &di);
        let deletion = fixture.submit(&request(Deletion, &di), &targets).await;
        fixture.submit(&access, &targets).await;
        assert_waits(&fixture, deletion, access.id).await;
        for target in &targets {
            fixture.export(target, &[], false).await;
        }
        assert_eq!(claim_erasures(&fixture).await, [deletion]);

        let with_vendor = [target("a", &[REGION]), manual_target("vendor")];
        fixture
            .submit(&unverified(Access, &ana), &with_vendor)
            .await;
        let deletion = fixture.submit(&request(Deletion, &ana), &with_vendor).await;
        let steps = fixture.get_request(deletion).await.steps;
        assert!(
            steps.iter().all(|step| step.state == StepState::Parked),
            "{steps:?}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_follows_only_the_export_of_the_same_tenant_and_id() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        configure(
            &fixture,
            &json!({"shop": "shop", "id": "customerId"}),
            &Value::Null,
        );
        let customer = |shop, id| [("shop", shop), ("customerId", id)];
        let access = fixture
            .submit(&unverified(Access, &customer("A", "1")), &targets)
            .await;
        for other in [customer("A", "2"), customer("B", "1")] {
            let deletion = fixture.submit(&request(Deletion, &other), &targets).await;
            assert_eq!(claim_erasures(&fixture).await, [deletion]);
        }
        let deletion = fixture
            .submit(&request(Deletion, &customer("A", "01")), &targets)
            .await;
        assert_waits(&fixture, deletion, access).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_follows_an_export_that_the_account_lookup_connects() {
    with_timeout(async {
        let (fixture, targets) = (LedgerFixture::new().await, [target("a", &[REGION])]);
        fixture
            .worker
            .publish_targets_with(1, &targets, Some(&LookupScope::new("a", vec![])))
            .await
            .unwrap();
        let resolve =
            json!({"target": "a", "where": {"email": "email"}, "yields": {"customerId": "id"}});
        let workflow = configure(&fixture, &json!({"id": "customerId"}), &resolve);
        let by_address = |kind, address| {
            let mut submission = request(kind, &[("email", address)]);
            submission.options.resolve_at = Some("a".to_owned());
            submission
        };
        let find = async |ids: &[&str]| {
            let claim = fixture.worker.claim_operation(
                Operation::Resolve,
                "a",
                REGION,
                "w",
                1,
                LEASE_DURATION,
            );
            let claimed = claim.await.unwrap();
            let account =
                |id: &&str| -> Identifiers { [("customerId", *id)].into_iter().collect() };
            let found = FoundAccounts {
                matches: ids.iter().map(account).collect(),
                ..FoundAccounts::default()
            };
            let lookups = [(&claimed[0], &found)];
            let resolution = workflow.resolve.as_ref().unwrap();
            let results = fixture.worker.finish_resolutions(
                &fixture.keyring,
                resolution,
                &workflow.targets,
                &lookups,
            );
            results.await.unwrap().remove(0).unwrap();
        };
        let by_id = async |kind, id| {
            fixture
                .submit(&request(kind, &[("customerId", id)]), &targets)
                .await
        };

        // Until the lookup, the access request could be anybody's.
        let access = fixture
            .submit(&by_address(Access, "ana@x.example"), &targets)
            .await;
        let (own, other) = (by_id(Deletion, "1").await, by_id(Deletion, "2").await);
        assert_waits(&fixture, other, access).await;
        find(&["1"]).await;
        assert_eq!(claim_erasures(&fixture).await, [other]);
        assert_waits(&fixture, own, access).await;
        fixture.export(&targets[0], &[b"row"], true).await;
        assert_eq!(claim_erasures(&fixture).await, [own]);

        let access = by_id(Access, "3").await;
        let deletion = fixture
            .submit(&by_address(Deletion, "bo@x.example"), &targets)
            .await;
        find(&["3"]).await;
        assert_waits(&fixture, deletion, access).await;

        let access = fixture
            .submit(&by_address(Access, "family@x.example"), &targets)
            .await;
        find(&["4", "5"]).await;
        let deletion = by_id(Deletion, "5").await;
        assert_waits(&fixture, deletion, access).await;
        let select = "SELECT staff.select_accounts($1, 'ada', '{1}')";
        fixture.superuser.execute(select, &[&access]).await.unwrap();
        find(&["4", "5"]).await;
        assert_eq!(claim_erasures(&fixture).await, [deletion]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_lookup_goes_first_delays_only_later_deletions_and_is_reported() {
    with_timeout(async {
        let (fixture, targets) = (LedgerFixture::new().await, [target("a", &[REGION])]);
        let scope = LookupScope::new("a", vec![]);
        let published = fixture
            .worker
            .publish_targets_with(1, &targets, Some(&scope));
        published.await.unwrap();
        let submit = async |submission: Submission, days| {
            let encrypted = [encrypt_submission(&fixture.keyring, &submission, days)];
            fixture.gateway.submit(&encrypted, &targets).await.unwrap();
            submission.id
        };
        let by_id = |id| request(Deletion, &[("customerId", id)]);
        let by_address = |kind, address| {
            let mut submission = request(kind, &[("email", address)]);
            submission.options.resolve_at = Some("a".to_owned());
            submission
        };

        let earlier = submit(by_id("1"), 45).await;
        let first_lookup = submit(by_address(Deletion, "bo@x.example"), 30).await;
        submit(by_address(Deletion, "cy@x.example"), 30).await;
        let access = submit(by_address(Access, "ana@x.example"), 45).await;
        let later = submit(by_id("2"), 30).await;
        let claim =
            fixture
                .worker
                .claim_operation(Operation::Resolve, "a", REGION, "w", 2, LEASE_DURATION);
        let lookups = claim.await.unwrap();
        let lookups: Vec<Uuid> = lookups.iter().map(|step| step.step.request).collect();
        assert_eq!(lookups, [first_lookup, access]);
        // The waiting deletion is at the head of the queue.
        let claimed = claim_steps(&fixture.worker, "a", 1).await;
        assert_eq!(claimed[0].step.request, earlier);
        assert_waits(&fixture, later, access).await;

        let blocker = async || {
            let sql = "SELECT gateway.view($1) #>> '{steps,0,held_up,detail}'";
            let row = fixture.superuser.query_one(sql, &[&later]).await.unwrap();
            row.get::<_, Option<String>>(0)
        };
        assert_eq!(blocker().await, None);
        let age = "UPDATE ledger.request SET submitted_at = submitted_at - interval '2 minutes'";
        fixture.superuser.batch_execute(age).await.unwrap();
        let detail = blocker().await.unwrap();
        assert!(detail.contains(&access.to_string()), "{detail}");
        act(&fixture, access, RequestAction::Withdraw).await;
        assert_eq!(blocker().await, None);

        // Only the second of these lookups is of a request that was received before the deletion.
        submit(by_address(Access, "di@x.example"), 30).await;
        let mut letter = by_address(Access, "ed@x.example");
        letter.received_at -= Duration::from_secs(86_400);
        let letter = submit(letter, 30).await;
        assert_waits(&fixture, later, letter).await;
        // A failure is reported at once.
        assert_eq!(blocker().await, None);
        let fail = "UPDATE ledger.step SET attempts = 1, failures = 1, last_failure = 'refused' WHERE request = $1 AND state = 'ready'";
        fixture.superuser.execute(fail, &[&letter]).await.unwrap();
        assert!(blocker().await.unwrap().contains(&letter.to_string()));
        act(&fixture, letter, RequestAction::Withdraw).await;
        assert_eq!(claim_erasures(&fixture).await, [later]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_resumes_whichever_request_was_locked() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let other = fixture
            .postgres
            .superuser(&fixture.postgres.database("w").name)
            .await;
        let ana = [("email", "ana@x.example")];

        let access = fixture.submit(&unverified(Access, &ana), &targets).await;
        let deletion = fixture.submit(&request(Deletion, &ana), &targets).await;
        let lock = format!("BEGIN; SELECT FROM ledger.request WHERE id = '{deletion}' FOR UPDATE");
        other.batch_execute(&lock).await.unwrap();
        act(&fixture, access, RequestAction::Withdraw).await;
        other.batch_execute("COMMIT").await.unwrap();
        // A pool without workers must start one.
        let demand = "SELECT WHERE observer.demand() @? '$.lanes[*].due[*]'";
        assert_eq!(other.execute(demand, &[]).await.unwrap(), 1);
        assert_eq!(claim_erasures(&fixture).await, [deletion]);

        let access = fixture.submit(&unverified(Access, &ana), &targets).await;
        let withdraw = format!("BEGIN; SELECT ledger.withdraw('{access}', NULL)");
        other.batch_execute(&withdraw).await.unwrap();
        let deletion = fixture.submit(&request(Deletion, &ana), &targets).await;
        assert_waits(&fixture, deletion, access).await;
        other.batch_execute("COMMIT").await.unwrap();
        assert_eq!(claim_erasures(&fixture).await, [deletion]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_follows_the_replacement_of_a_superseded_access_request() {
    with_timeout(async {
        let targets = [target("a", &[REGION])];
        let fixture = LedgerFixture::with_targets(&targets).await;
        configure(
            &fixture,
            &json!({"id": "customerId", "shop": "shop"}),
            &Value::Null,
        );
        let ana = [("customerId", "1"), ("shop", "7")];
        let access = fixture.submit(&request(Access, &ana), &targets).await;
        let deletion = fixture.submit(&request(Deletion, &ana), &targets).await;
        let fail = "UPDATE ledger.step SET last_failure = 'identifier' WHERE request = $1";
        fixture.superuser.execute(fail, &[&access]).await.unwrap();
        assert_waits(&fixture, deletion, access).await;

        let supersede = RequestAction::Supersede { replacement: None };
        let neighbor = request(Access, &[("customerId", "2"), ("shop", "7")]);
        fixture.submit(&neighbor, &targets).await;
        let outcome = fixture
            .gateway
            .apply_action(access, "ada", &supersede)
            .await;
        assert_eq!(outcome, Ok(ActionOutcome::NoReplacement));

        let complete = request(Access, &[ana[0], ana[1], ("email", "ana@x.example")]);
        let replacement = fixture.submit(&complete, &targets).await;
        act(&fixture, access, supersede).await;
        assert_waits(&fixture, deletion, replacement).await;

        fixture
            .superuser
            .execute(fail, &[&replacement])
            .await
            .unwrap();
        let back = RequestAction::Supersede {
            replacement: Some(access),
        };
        let outcome = fixture
            .gateway
            .apply_action(replacement, "ada", &back)
            .await;
        assert_eq!(outcome, Ok(ActionOutcome::NoReplacement));
    })
    .await;
}
