//! Tests omissions (data that no rule covers): an omission holds requests until it is accepted, and
//! each request's evidence names it.

use domicile::api::rights_workflow::{AcceptedBecause, AcceptedOmission};
use domicile::ledger::model::{Acceptance, Finding, Omission, FinalOutcome, RequestState, Severity};
use domicile::ledger::workflow_file::{System, Target};
use domicile::ledger::{RequestAction, ActionOutcome, FinishedStep, AttemptResult};
use uuid::Uuid;

use super::desk::*;
use super::{HERE, claim, finished};
use crate::bounded;

fn history() -> Finding {
    Finding::new(Severity::Omission, "trigger note fills it: list it").with_object("audit.history")
}

fn accepted(target: &str, omission: &str) -> AcceptedOmission {
    AcceptedOmission {
        target: target.to_owned(),
        omission: omission.to_owned(),
        reason: AcceptedBecause::KeptKnowingly,
        because: Some("for the tax office".to_owned()),
    }
}

impl Desk {
    /// Acts as a worker that reports `findings` for the rules of `target`. Returns whether the
    /// ledger accepted the report.
    async fn look(&self, target: &Target, found: &[Finding]) -> bool {
        let rules = target.rules_digest();
        let told = self.worker.report_findings(&target.name, HERE, Some(&rules), found);
        told.await.unwrap()
    }

    /// Returns whether the request is held in review because of an omission.
    async fn is_held(&self, id: Uuid) -> bool {
        let view = self.read(id).await;
        assert!(!view.held || view.state == RequestState::InReview);
        view.held
    }

    async fn states(&self, ids: &[Uuid]) -> Vec<RequestState> {
        let mut states = Vec::new();
        for id in ids {
            states.push(self.state(*id).await);
        }
        states
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobodys_request_ends_over_what_the_rules_leave_out_before_somebody_has_accepted_it() {
    bounded(async {
        let targets = both();
        let desk = Desk::with(&targets).await;
        let advice = Finding::new(Severity::Advice, "an index would help");
        assert!(desk.look(&targets[0], std::slice::from_ref(&advice)).await);
        let first = desk.file(&reviewed(true), &targets).await;
        for target in ["a", "b"] {
            desk.finish(target, Some(true)).await;
        }
        assert_eq!(
            desk.state(first).await,
            RequestState::Closed,
            "advice does not hold a request"
        );
        assert_eq!(desk.read(first).await.steps[0].omissions, []);

        assert!(desk.look(&targets[0], &[history(), advice]).await);
        let erased = desk.file(&reviewed(true), &targets).await;
        desk.finish("a", Some(true)).await;
        let nobody = [
            desk.file(&reviewed(true), &targets).await,
            desk.file(&reviewed(false), &targets).await,
        ];
        for target in ["a", "b"] {
            desk.finish(target, Some(false)).await;
        }
        let all = [erased, nobody[0], nobody[1]];
        for id in all {
            assert!(desk.is_held(id).await);
            let view = desk.read(id).await;
            let left_out = Omission {
                about: "audit.history".to_owned(),
                detail: Some(history().detail),
                accepted: None,
            };
            assert_eq!(view.steps[0].omissions, [left_out]);
            assert_eq!(view.steps[1].omissions, []);
            // A user cannot close an individual held request either.
            let closed = desk
                .gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                .await;
            assert_eq!(closed, Ok(ActionOutcome::TooLate));
        }
        assert_eq!(
            desk.gateway.apply_action(erased, "ben", &RequestAction::Withdraw).await,
            Ok(ActionOutcome::TooLate)
        );
        let counts = desk.counts().await;
        assert_eq!((counts.held, counts.nobody_found()), (3, 0));
        assert_eq!(desk.worker.resume_held_requests().await, Ok(0));

        // Accepting other omissions has no effect, nor has an acceptance from a worker with another
        // revision.
        let other = [accepted("b", "audit.history"), accepted("a", "audit")];
        desk.worker.publish_accepted_omissions(1, &other).await.unwrap();
        let this = [accepted("a", "audit.history")];
        desk.worker.publish_accepted_omissions(2, &this).await.unwrap();
        assert_eq!(desk.worker.resume_held_requests().await, Ok(0));
        desk.worker.publish_accepted_omissions(1, &this).await.unwrap();
        assert_eq!(desk.worker.resume_held_requests().await, Ok(3));
        assert_eq!(desk.worker.resume_held_requests().await, Ok(0));
        assert_eq!(
            desk.states(&all).await,
            [RequestState::Closed, RequestState::InReview, RequestState::NobodyFound]
        );
        let why = Acceptance {
            reason: "KeptKnowingly".to_owned(),
            because: Some("for the tax office".to_owned()),
        };
        for id in all {
            let view = desk.read(id).await;
            assert_eq!(view.steps[0].omissions[0].accepted, Some(why.clone()));
            assert!(!view.held);
        }
        let counts = desk.counts().await;
        assert_eq!((counts.held, counts.nobody_found()), (0, 1));
        let of_history = counts.findings.iter().find(|f| f.finding == history());
        assert_eq!(of_history.unwrap().accepted, Some(why));
        // A request without a match still needs the usual manual review.
        let closed = desk
            .gateway
            .apply_action(nobody[0], "desk", &RequestAction::Close { outcome: None })
            .await;
        assert_eq!(closed, Ok(ActionOutcome::Applied));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_that_completes_them_is_carried_out_before_a_request_ends() {
    bounded(async {
        let [a, b] = both();
        let desk = Desk::with(&[a.clone(), b.clone()]).await;
        assert!(desk.look(&a, &[history()]).await);
        let id = desk.file(&reviewed(false), &[a.clone(), b.clone()]).await;
        desk.finish("a", Some(true)).await;
        desk.finish("b", Some(false)).await;
        assert!(desk.is_held(id).await);

        let keys = vec!["history".to_owned()];
        let more = Target {
            system: System::Redis { keys },
            ..a.clone()
        };
        desk.worker.publish_targets(2, &[more.clone(), b]).await.unwrap();
        assert!(
            !desk.look(&a, &[]).await,
            "a report for the old rules is ignored"
        );
        // A report with a blocking finding does not clear the omission either.
        let fails = Finding::new(Severity::Blocking, "the target doesn't answer");
        assert!(desk.look(&more, &[fails]).await);
        assert_eq!(desk.worker.resume_held_requests().await, Ok(0));
        assert!(desk.look(&more, &[]).await);
        assert_eq!(desk.worker.resume_held_requests().await, Ok(1));
        assert_eq!(desk.state(id).await, RequestState::Open);
        assert_eq!(
            claim(&desk.worker, "b", 1).await,
            [],
            "the rules of target b are unchanged"
        );
        let again = claim(&desk.worker, "a", 1).await;
        let how = AttemptResult::Done(FinalOutcome::Absent, said(Some(true)));
        let rules = Some(more.rules_digest().into());
        let done = FinishedStep {
            rules_digest: rules,
            ..finished(&again[0], how)
        };
        desk.end(done).await;
        assert_eq!(desk.state(id).await, RequestState::Closed);
        assert_eq!(desk.read(id).await.steps[0].omissions, []);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_erasure_that_would_orphan_omitted_rows_waits_for_new_rules_or_an_acceptance() {
    bounded(async {
        let targets = both();
        let desk = Desk::with(&targets).await;
        let address = Finding {
            blocks_erasure: true,
            ..Finding::new(Severity::Omission, "add a rule").with_object("address")
        };
        let age_rules = "UPDATE ledger.target SET ruled_at = ruled_at - interval '2 minutes'";
        desk.root.batch_execute(age_rules).await.unwrap();
        let id = desk.file(&reviewed(true), &targets).await;
        for target in &targets {
            assert!(desk.look(target, std::slice::from_ref(&address)).await);
            assert_eq!(claim(&desk.worker, &target.name, 1).await, []);
        }
        let held_up = desk.read(id).await.steps.remove(0).target_failure.unwrap();
        assert_eq!(held_up.reason, "rules-leave-out");
        assert!(held_up.detail.contains("address"), "{held_up:?}");

        let acceptance = [accepted("b", "address")];
        desk.worker.publish_accepted_omissions(1, &acceptance).await.unwrap();
        assert_eq!(claim(&desk.worker, "b", 1).await.len(), 1);

        let [a, b] = targets;
        let keys = vec!["address".to_owned()];
        let complete = Target {
            system: System::Redis { keys },
            ..a
        };
        desk.worker.publish_targets(2, &[complete.clone(), b]).await.unwrap();
        assert!(desk.look(&complete, &[]).await);
        // Another worker may still have the old rules.
        assert_eq!(claim(&desk.worker, "a", 1).await, []);
        desk.root.batch_execute(age_rules).await.unwrap();
        assert_eq!(claim(&desk.worker, "a", 1).await.len(), 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_holds_requests_over_what_was_known_to_be_left_out() {
    bounded(async {
        let mut desk = Desk::of_schema(11).await;
        let targets = both();
        let sql = "SELECT worker.report('a', 'here', '[{\"weight\": \"leaves-out\", \"detail\": \"list history\"}]')";
        desk.root.batch_execute(sql).await.unwrap();
        desk.bed.upgrade(&mut desk.root, "w", 11).await;
        desk.worker.publish_targets(1, &targets).await.unwrap();
        let id = desk.file(&reviewed(true), &targets).await;
        for target in ["a", "b"] {
            desk.finish(target, Some(true)).await;
        }
        assert!(desk.is_held(id).await);
        // The older release gave the omission no name, so the acceptance quotes its text.
        desk.worker.publish_accepted_omissions(1, &[accepted("a", "list history")]).await.unwrap();
        assert_eq!(desk.worker.resume_held_requests().await, Ok(1));
        assert_eq!(desk.state(id).await, RequestState::Closed);
        // The acceptance still matches after a current worker has named the omission.
        let named = Finding::new(Severity::Omission, "list history").with_object("history");
        assert!(desk.look(&targets[0], &[named]).await);
        let id = desk.file(&reviewed(true), &targets).await;
        for target in ["a", "b"] {
            desk.finish(target, Some(true)).await;
        }
        assert_eq!(desk.state(id).await, RequestState::Closed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acceptance_that_quotes_the_legacy_text_closes_a_held_request() {
    bounded(async {
        let targets = both();
        let desk = Desk::with(&targets).await;
        let legacy = history().detail;
        let reworded = Finding::new(Severity::Omission, "no rule covers the table")
            .with_object("audit.history")
            .with_legacy_detail(&legacy);
        assert!(
            desk.look(&targets[0], std::slice::from_ref(&reworded))
                .await
        );
        let id = desk.file(&reviewed(true), &targets).await;
        for target in ["a", "b"] {
            desk.finish(target, Some(true)).await;
        }
        assert!(desk.is_held(id).await);
        let view = desk.read(id).await;
        assert_eq!(
            view.steps[0].omissions[0].detail.as_ref(),
            Some(&reworded.detail)
        );

        desk.worker
            .publish_accepted_omissions(1, &[accepted("b", &legacy)])
            .await
            .unwrap();
        assert_eq!(
            desk.worker.resume_held_requests().await,
            Ok(0),
            "accepted for another target"
        );
        desk.worker
            .publish_accepted_omissions(1, &[accepted("a", &legacy)])
            .await
            .unwrap();
        assert_eq!(desk.worker.resume_held_requests().await, Ok(1));
        assert_eq!(desk.state(id).await, RequestState::Closed);
        let omission = Omission {
            about: "audit.history".to_owned(),
            detail: None,
            accepted: Some(Acceptance {
                reason: "KeptKnowingly".to_owned(),
                because: Some("for the tax office".to_owned()),
            }),
        };
        assert_eq!(desk.read(id).await.steps[0].omissions, [omission]);
        // The operator needs the legacy text to match the same acceptance.
        let findings = desk.counts().await.findings;
        assert_eq!(findings[0].finding, reworded);
        assert!(findings[0].accepted.is_some());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_kinds_of_findings_hold_no_request_until_the_rules_change_after_an_upgrade() {
    bounded(async {
        let mut targets = both();
        let mut desk = Desk::of_schema(11).await;
        for target in &targets {
            let adopt = "INSERT INTO ledger.target (name, regions, lane, rules, ruled_at) \
                         VALUES ($1, ARRAY[$2], (ledger.lanes(ARRAY[$1], ARRAY[$2]))[1], $3, now())";
            desk.root.execute(adopt, &[&target.name, &HERE, &target.rules_digest()]).await.unwrap();
        }
        desk.bed.upgrade(&mut desk.root, "w", 11).await;
        desk.worker.publish_targets(1, &targets).await.unwrap();
        let comments = Finding::new(Severity::Omission, "its rows remain").with_object("comments").deferrable();
        let erase = async |targets: &[Target], findings: &[Finding]| {
            assert!(desk.look(&targets[0], findings).await);
            let id = desk.file(&reviewed(true), targets).await;
            for target in ["a", "b"] {
                desk.finish(target, Some(true)).await;
            }
            id
        };

        let closed = erase(&targets, std::slice::from_ref(&comments)).await;
        assert_eq!(desk.state(closed).await, RequestState::Closed);
        let omission = desk.read(closed).await.steps[0].omissions[0].clone();
        assert_eq!(omission.about, "comments");
        assert_eq!(omission.accepted.unwrap().reason, Acceptance::PENDING_REVIEW);

        let held = erase(&targets, &[comments.clone(), history()]).await;
        assert!(desk.is_held(held).await, "the earlier kinds still hold requests");

        targets[0].system = System::Redis {
            keys: vec!["changed:{email}".into()],
        };
        desk.worker.publish_targets(2, &targets).await.unwrap();
        assert!(desk.look(&targets[0], &[comments]).await);
        let holding = "SELECT name FROM ledger.omission WHERE accepted IS NULL";
        let holding = desk.root.query_one(holding, &[]).await.unwrap();
        assert_eq!(holding.get::<_, &str>(0), "comments");
    })
    .await;
}
