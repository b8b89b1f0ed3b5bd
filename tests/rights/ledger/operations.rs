//! Tests which steps a request gets for each operation, when they start, and how the request ends.

use domicile::api::rights_targets::OptOutPurpose;
use domicile::ledger::{ActionOutcome, AttemptResult, ClaimedStep, FinishedStep};
use domicile::requests::actions::RequestAction;
use domicile::requests::model::{FinalOutcome, PrivacyRequestKind, RequestState, Submission};
use domicile::requests::operations::{Operation, WaitingFor};
use domicile::requests::resolution::LookupScope;
use domicile::requests::view::StepState;
use domicile::requests::workflow_file::{System, Target};
use serde_json::{Value, json};
use uuid::Uuid;

use super::fixture::{manual_target, target};
use super::ledger_fixture::{LedgerFixture, found_evidence, two_targets, unique_deletion};
use super::{LEASE_DURATION, REGION, claim_steps, step_result};
use crate::claiming::Claiming as _;
use crate::with_timeout;

/// Returns the target `a` with an opt-out rule for the purpose `sale`.
fn opt_out_target() -> Target {
    let mut target = target("a", &[REGION]);
    if let System::PostgreSql { opt_out, .. } = &mut target.system {
        let rule = json!({"purposes": ["sale"], "table": "t", "where": {"email": "email"}, "set": {"sold": "false"}});
        opt_out.push(serde_json::from_value(rule).unwrap());
    }
    target
}

fn opt_out(purpose: OptOutPurpose) -> Submission {
    let mut submission = unique_deletion(true);
    submission.kind = PrivacyRequestKind::OptOut;
    submission.options.purposes = vec![purpose];
    submission
}

fn close_as(outcome: &str) -> RequestAction {
    RequestAction::Close {
        outcome: Some(outcome.to_owned()),
    }
}

async fn act(fixture: &LedgerFixture, id: Uuid, action: RequestAction) -> ActionOutcome {
    fixture
        .gateway
        .apply_action(id, "ada", &action)
        .await
        .unwrap()
}

async fn claim(fixture: &LedgerFixture, operation: Operation, target: &str) -> Vec<ClaimedStep> {
    let claim =
        fixture
            .worker
            .claim_operation(operation, target, REGION, "worker-1", 10, LEASE_DURATION);
    claim.await.unwrap()
}

async fn query_json(fixture: &LedgerFixture, sql: &str) -> Value {
    fixture.superuser.query_one(sql, &[]).await.unwrap().get(0)
}

/// Finishes the only pending lookup at `target` without a match, which skips both targets.
async fn resolve_without_match(fixture: &LedgerFixture, target: &str) {
    let result = json!({"evidence": {"found": false}, "unresolved_targets": ["a", "b"]});
    finish_lookup(fixture, target, result).await;
}

async fn finish_lookup(fixture: &LedgerFixture, target: &str, result: Value) {
    let sql = "SELECT worker.finish_resolutions(jsonb_build_array(to_jsonb(c) || $3::jsonb || jsonb_build_object( \
            'lane', c.queue, 'identifiers', c.ciphertext, 'names', ARRAY['email'], 'hashes', sha256('ada')))) \
        FROM worker.claim_steps($1, $2, 'resolve', 'w', 10, 60, NULL) c";
    let finished = fixture
        .superuser
        .execute(sql, &[&target, &REGION, &result])
        .await;
    assert_eq!(finished.unwrap(), 1);
}

async fn assert_finished_lookup_follows_workflow(fixture: &LedgerFixture) {
    let (worker, targets) = (&fixture.worker, two_targets());
    let mut submission = unique_deletion(true);
    submission.options.resolve_at = Some("a".to_owned());
    let id = fixture.submit(&submission, &targets).await;
    resolve_without_match(fixture, "a").await;

    // A retry uses the target that resolves identities now.
    let published = worker
        .publish_targets_with(5, &targets, Some(&LookupScope::new("b", vec![])))
        .await;
    published.unwrap();
    let retried = act(fixture, id, RequestAction::Retry).await;
    assert_eq!(retried, ActionOutcome::Applied);
    resolve_without_match(fixture, "b").await;

    // New rules of a skipped target may use the address.
    let changed = [opt_out_target(), target("b", &[REGION])];
    let published = worker
        .publish_targets_with(6, &changed, Some(&LookupScope::new("b", vec![])))
        .await;
    published.unwrap();
    let close = || act(fixture, id, RequestAction::Close { outcome: None });
    assert_eq!(close().await, ActionOutcome::TooLate);
    resolve_without_match(fixture, "b").await;
    assert_eq!(close().await, ActionOutcome::Applied);
}

async fn assert_erasure_evidence_survives(fixture: &LedgerFixture) {
    let execute = async |sql: String| fixture.superuser.batch_execute(&sql).await.unwrap();
    let attest = |id, result| {
        execute(format!(
            "SELECT staff.complete_tasks('{{{id}}}', 'ada', 'b', '{result}')"
        ))
    };

    // A worker may have erased the data before the target became manual.
    let id = fixture
        .submit(&unique_deletion(false), &two_targets())
        .await;
    assert_eq!(claim_steps(&fixture.worker, "b", 10).await.len(), 1);
    let targets = [target("a", &[REGION]), manual_target("b")];
    let published = fixture
        .worker
        .publish_targets_with(7, &targets, Some(&LookupScope::new("a", vec![])))
        .await;
    published.unwrap();
    attest(id, "nothing-held").await;
    fixture.finish_steps("a", Some(false)).await;
    assert_eq!(fixture.state(id).await, RequestState::Closed);

    // Staff have erased data when a repeated lookup finds a new account.
    let mut submission = unique_deletion(false);
    submission.options.resolve_at = Some("a".to_owned());
    let id = fixture.submit(&submission, &targets).await;
    finish_lookup(fixture, "a", json!({"evidence": {"found": false}})).await;
    attest(id, "done").await;
    execute(format!("SELECT ledger.repeat_lookup('{id}')")).await;
    finish_lookup(
        fixture,
        "a",
        json!({"evidence": {"awaitsSelection": true, "accounts": 1}}),
    )
    .await;
    execute(format!(
        "SELECT staff.select_accounts('{id}', 'ada', '{{}}')"
    ))
    .await;
    resolve_without_match(fixture, "a").await;
    assert_eq!(fixture.state(id).await, RequestState::Closed);
}

/// Returns the names of the queues for which the autoscaler would start workers.
async fn demanded_queues(fixture: &LedgerFixture) -> Value {
    query_json(
        fixture,
        "SELECT jsonb_path_query_array(observer.demand(), '$.lanes[*].target')",
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn opt_out_has_steps_only_at_targets_with_rule_for_its_purposes() {
    with_timeout(async {
        let targets = [opt_out_target(), target("b", &[REGION])];
        let fixture = LedgerFixture::new().await;
        let id = fixture
            .submit(&opt_out(OptOutPurpose::Sale), &targets)
            .await;
        // No worker has published the targets, as in a pool that is scaled to zero.
        assert_eq!(demanded_queues(&fixture).await, json!(["a/opt-out"]));
        fixture.worker.publish_targets(1, &targets).await.unwrap();
        assert!(claim_steps(&fixture.worker, "a", 10).await.is_empty());
        let export = fixture
            .worker
            .claim_export("a", REGION, "worker-1", LEASE_DURATION);
        assert_eq!(export.await, Ok(None));

        let step = claim(&fixture, Operation::OptOut, "a").await.remove(0);
        assert_eq!(step.purposes, [OptOutPurpose::Sale]);
        assert_eq!(
            act(&fixture, id, RequestAction::Withdraw).await,
            ActionOutcome::TooLate
        );
        let unmatched = AttemptResult::Done(FinalOutcome::Applied, found_evidence(Some(false)));
        let result = FinishedStep {
            rules_digest: Some(targets[0].rules_digest().into()),
            ..step_result(&step, unmatched)
        };
        fixture.report_result(result).await;
        let view = fixture.get_request(id).await;
        assert_eq!((view.state, view.steps.len()), (RequestState::Closed, 1));
        assert_eq!(view.steps[0].outcome, Some(FinalOutcome::Applied));

        let without_rule = fixture
            .submit(&opt_out(OptOutPurpose::Profiling), &targets)
            .await;
        assert_eq!(
            act(&fixture, without_rule, close_as("done")).await,
            ActionOutcome::Applied
        );

        // This gateway has not loaded the rule yet.
        let id = fixture
            .submit(&opt_out(OptOutPurpose::Sale), &two_targets())
            .await;
        assert_eq!(
            act(&fixture, id, close_as("done")).await,
            ActionOutcome::TooLate
        );
        assert_eq!(
            fixture.get_request(id).await.steps[0].state,
            StepState::Ready
        );

        // Removing the rule leaves the opt-out to staff, and retires no erasure.
        fixture.submit(&unique_deletion(true), &targets).await;
        let retire = || fixture.gateway.retire_target("a", "switched-off", "ada");
        assert_eq!(retire().await, Ok(None));
        fixture
            .worker
            .publish_targets(2, &two_targets())
            .await
            .unwrap();
        assert_eq!(retire().await, Ok(Some(1)));
        assert_eq!(retire().await, Ok(None), "an erasure is still pending");
        assert_eq!(fixture.state(id).await, RequestState::InReview);
        assert_eq!(claim_steps(&fixture.worker, "a", 10).await.len(), 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_steps_follow_resolving_target_and_target_type() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::new().await;
        let worker = &fixture.worker;
        worker
            .publish_targets_with(1, &targets, Some(&LookupScope::new("a", vec![])))
            .await
            .unwrap();
        let mut submission = unique_deletion(true);
        submission.needs_approval = true;
        submission.options.resolve_at = Some("a".to_owned());
        let id = fixture.submit(&submission, &targets).await;
        assert_eq!(
            act(&fixture, id, RequestAction::Approve).await,
            ActionOutcome::Applied
        );
        assert_eq!(
            fixture.get_request(id).await.waiting_for,
            Some(WaitingFor::Resolution)
        );
        assert!(claim_steps(worker, "a", 10).await.is_empty());
        assert_eq!(demanded_queues(&fixture).await, json!(["a/resolve"]));
        worker
            .publish_targets_with(2, &targets, Some(&LookupScope::new("b", vec![])))
            .await
            .unwrap();
        assert_eq!(claim(&fixture, Operation::Resolve, "b").await.len(), 1);
        assert_eq!(
            act(&fixture, id, RequestAction::Withdraw).await,
            ActionOutcome::Applied
        );

        let id = fixture.submit(&unique_deletion(true), &targets).await;
        assert_eq!(claim_steps(worker, "b", 10).await.len(), 1);
        let with_manual = [target("a", &[REGION]), manual_target("b")];
        worker.publish_targets(3, &with_manual).await.unwrap();
        assert_eq!(fixture.finish_steps("a", Some(true)).await, 1);
        assert!(claim_steps(worker, "b", 10).await.is_empty());
        assert_eq!(demanded_queues(&fixture).await, json!([]));
        let age_targets = "UPDATE ledger.target SET since = now() - interval '1 hour'";
        fixture.superuser.batch_execute(age_targets).await.unwrap();
        let step = fixture.get_request(id).await.steps.remove(1);
        assert_eq!(
            (step.manual, step.state, step.target_failure),
            (true, StepState::Ready, None)
        );

        // A correction that a target has not received can be refused, but is not done.
        let mut correction = unique_deletion(true);
        correction.kind = PrivacyRequestKind::Correction;
        let correction = fixture.submit(&correction, &with_manual).await;
        assert_eq!(
            act(&fixture, correction, close_as("done")).await,
            ActionOutcome::TooLate
        );
        assert_eq!(
            fixture.get_request(correction).await.steps[0].state,
            StepState::Parked
        );
        assert_eq!(
            act(&fixture, correction, close_as("refused")).await,
            ActionOutcome::Applied
        );

        worker.publish_targets(4, &targets).await.unwrap();
        assert_eq!(fixture.finish_steps("b", Some(true)).await, 1);
        assert_eq!(fixture.state(id).await, RequestState::Closed);

        Box::pin(assert_finished_lookup_follows_workflow(&fixture)).await;
        Box::pin(assert_erasure_evidence_survives(&fixture)).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_waits_for_another_lookup_after_an_hour() {
    with_timeout(async {
        let (fixture, targets) = (LedgerFixture::new().await, two_targets());
        let worker = &fixture.worker;
        worker
            .publish_targets_with(1, &targets, Some(&LookupScope::new("a", vec![])))
            .await
            .unwrap();
        let mut submission = unique_deletion(false);
        submission.options.resolve_at = Some("a".to_owned());
        fixture.submit(&submission, &targets).await;
        let found = json!({"evidence": {"found": true, "accounts": 1}});
        finish_lookup(&fixture, "a", found.clone()).await;
        let age = "UPDATE ledger.target SET rules_changed_at = rules_changed_at - interval '2 hours'; \
            UPDATE ledger.step SET finished_at = finished_at - interval '61 minutes'";
        fixture.superuser.batch_execute(age).await.unwrap();
        for target in ["a", "b"] {
            assert!(claim_steps(worker, target, 10).await.is_empty());
        }
        finish_lookup(&fixture, "a", found).await;
        for target in ["a", "b"] {
            assert_eq!(claim_steps(worker, target, 10).await.len(), 1);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purpose_that_no_target_applies_waits_for_staff() {
    with_timeout(async {
        let (fixture, id) = partly_applied_opt_out().await;
        let status = async || {
            let view = fixture.get_request(id).await;
            (view.state, view.manual_work.map(|work| work.purposes))
        };
        assert_eq!(
            status().await,
            (RequestState::InReview, Some(vec![OptOutPurpose::Marketing]))
        );
        // A refusal would lift the opt-out of sale, and the target has found the data subject.
        for outcome in ["refused", "nobody-found"] {
            assert_eq!(
                act(&fixture, id, close_as(outcome)).await,
                ActionOutcome::TooLate
            );
        }
        assert_eq!(
            act(&fixture, id, close_as("done")).await,
            ActionOutcome::Applied
        );
        assert_eq!(
            status().await,
            (RequestState::Closed, Some(vec![OptOutPurpose::Marketing]))
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_rule_continues_partly_applied_opt_out() {
    with_timeout(async {
        let (fixture, id) = partly_applied_opt_out().await;
        let mut targets = [opt_out_target()];
        if let System::PostgreSql { opt_out, .. } = &mut targets[0].system {
            opt_out[0].purposes.push(OptOutPurpose::Marketing);
        }
        fixture.worker.publish_targets(9, &targets).await.unwrap();
        apply_opt_out(&fixture, &targets[0]).await;
        let view = fixture.get_request(id).await;
        assert_eq!((view.state, view.manual_work), (RequestState::Closed, None));
    })
    .await;
}

/// Submits an opt-out of sale and marketing, and applies the only rule, which is for sale.
async fn partly_applied_opt_out() -> (LedgerFixture, Uuid) {
    let targets = [opt_out_target()];
    let fixture = LedgerFixture::with_targets(&targets).await;
    let mut submission = opt_out(OptOutPurpose::Sale);
    submission.options.purposes.push(OptOutPurpose::Marketing);
    let id = fixture.submit(&submission, &targets).await;
    apply_opt_out(&fixture, &targets[0]).await;
    (fixture, id)
}

async fn apply_opt_out(fixture: &LedgerFixture, target: &Target) {
    let step = claim(fixture, Operation::OptOut, &target.name)
        .await
        .remove(0);
    let applied = AttemptResult::Done(FinalOutcome::Applied, found_evidence(Some(true)));
    fixture
        .report_result(FinishedStep {
            rules_digest: Some(target.rules_digest().into()),
            ..step_result(&step, applied)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn opt_out_with_an_account_cannot_close_as_no_match() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        for (accounts, expected) in [(0, ActionOutcome::Applied), (1, ActionOutcome::TooLate)] {
            let mut submission = opt_out(OptOutPurpose::Sale);
            submission.options.resolve_at = Some("a".to_owned());
            let id = fixture.submit(&submission, &two_targets()).await;
            let evidence =
                json!({"found": accounts > 0, "accounts": accounts, "selectedAccounts": accounts});
            finish_lookup(&fixture, "a", json!({"evidence": evidence})).await;
            assert_eq!(act(&fixture, id, close_as("nobody-found")).await, expected);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_opt_outs_and_erasures_count_as_suppressions() {
    with_timeout(async {
        let targets = [target("a", &[REGION])];
        for submission in [opt_out(OptOutPurpose::Sale), unique_deletion(false)] {
            let fixture = LedgerFixture::with_targets(&targets).await;
            let withdrawn = fixture.submit(&unique_deletion(false), &targets).await;
            act(&fixture, withdrawn, RequestAction::Withdraw).await;
            let counts = fixture.counts().await;
            assert!(counts.suppresses_nobody && !counts.empty);

            fixture.submit(&submission, &targets).await;
            if submission.kind == PrivacyRequestKind::Deletion {
                assert_eq!(fixture.finish_steps("a", Some(true)).await, 1);
            }
            assert!(!fixture.counts().await.suppresses_nobody);
        }
    })
    .await;
}
