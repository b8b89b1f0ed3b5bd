//! Tests omissions (data that no rule covers): an omission holds requests until it is accepted, and
//! each request's evidence names it.

use domicile::api::rights_workflow::{AcceptedBecause, AcceptedOmission};
use domicile::ledger::{ActionOutcome, AttemptResult, FinishedStep};
use domicile::requests::actions::RequestAction;
use domicile::requests::model::{
    Acceptance, FinalOutcome, Finding, Omission, RequestState, Severity,
};
use domicile::requests::workflow_file::{System, Target};
use uuid::Uuid;

use super::ledger_fixture::*;
use super::released_ledgers::{erase_sql, execute, publish_targets_sql, submit_sql};
use super::{REGION, claim_steps, step_result};
use crate::with_timeout;

fn history_omission() -> Finding {
    Finding::new(Severity::Omission, "trigger note fills it: list it").with_object("audit.history")
}

fn accepted_omission(target: &str, omission: &str) -> AcceptedOmission {
    AcceptedOmission {
        target: target.to_owned(),
        omission: omission.to_owned(),
        reason: AcceptedBecause::KeptKnowingly,
        because: Some("for the tax office".to_owned()),
    }
}

impl LedgerFixture {
    /// Acts as a worker that reports `findings` for the rules of `target`. Returns whether the
    /// ledger accepted the report.
    async fn report_findings(&self, target: &Target, findings: &[Finding]) -> bool {
        let rules = target.rules_digest();
        let accepted = self
            .worker
            .report_findings(&target.name, REGION, &rules, findings);
        accepted.await.unwrap()
    }

    /// Returns whether the request is held in review because of an omission.
    async fn is_held(&self, id: Uuid) -> bool {
        let view = self.get_request(id).await;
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
async fn omission_holds_requests_until_it_is_accepted() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let advice = Finding::new(Severity::Advice, "an index would help");
        assert!(
            fixture
                .report_findings(&targets[0], std::slice::from_ref(&advice))
                .await
        );
        let first = fixture.submit(&unique_deletion(true), &targets).await;
        for target in ["a", "b"] {
            fixture.finish_steps(target, Some(true)).await;
        }
        assert_eq!(
            fixture.state(first).await,
            RequestState::Closed,
            "advice does not hold a request"
        );
        assert_eq!(fixture.get_request(first).await.steps[0].omissions, []);

        assert!(
            fixture
                .report_findings(&targets[0], &[history_omission(), advice])
                .await
        );
        let erased = fixture.submit(&unique_deletion(true), &targets).await;
        fixture.finish_steps("a", Some(true)).await;
        let unmatched = [
            fixture.submit(&unique_deletion(true), &targets).await,
            fixture.submit(&unique_deletion(false), &targets).await,
        ];
        for target in ["a", "b"] {
            fixture.finish_steps(target, Some(false)).await;
        }
        let ids = [erased, unmatched[0], unmatched[1]];
        for id in ids {
            assert!(fixture.is_held(id).await);
            let view = fixture.get_request(id).await;
            let omission = Omission {
                about: "audit.history".to_owned(),
                detail: Some(history_omission().detail),
                accepted: None,
            };
            assert_eq!(view.steps[0].omissions, [omission]);
            assert_eq!(view.steps[1].omissions, []);
            // A user cannot close an individual held request either.
            let closed = fixture
                .gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                .await;
            assert_eq!(closed, Ok(ActionOutcome::TooLate));
        }
        assert_eq!(
            fixture
                .gateway
                .apply_action(erased, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::TooLate)
        );
        let counts = fixture.counts().await;
        assert_eq!((counts.held, counts.nobody_found()), (3, 0));
        assert_eq!(fixture.worker.resume_held_requests().await, Ok(0));

        // Accepting other omissions has no effect, nor has an acceptance from a worker with another
        // revision.
        let unrelated = [
            accepted_omission("b", "audit.history"),
            accepted_omission("a", "audit"),
        ];
        fixture
            .worker
            .publish_accepted_omissions(1, &unrelated)
            .await
            .unwrap();
        let matching = [accepted_omission("a", "audit.history")];
        fixture
            .worker
            .publish_accepted_omissions(2, &matching)
            .await
            .unwrap();
        assert_eq!(fixture.worker.resume_held_requests().await, Ok(0));
        fixture
            .worker
            .publish_accepted_omissions(1, &matching)
            .await
            .unwrap();
        assert_eq!(fixture.worker.resume_held_requests().await, Ok(3));
        assert_eq!(fixture.worker.resume_held_requests().await, Ok(0));
        assert_eq!(
            fixture.states(&ids).await,
            [
                RequestState::Closed,
                RequestState::InReview,
                RequestState::NobodyFound
            ]
        );
        let acceptance = Acceptance {
            exported: false,
            reason: "KeptKnowingly".to_owned(),
            because: Some("for the tax office".to_owned()),
        };
        for id in ids {
            let view = fixture.get_request(id).await;
            assert_eq!(
                view.steps[0].omissions[0].accepted,
                Some(acceptance.clone())
            );
            assert!(!view.held);
        }
        let counts = fixture.counts().await;
        assert_eq!((counts.held, counts.nobody_found()), (0, 1));
        let history_finding = counts
            .findings
            .iter()
            .find(|f| f.finding == history_omission());
        assert_eq!(history_finding.unwrap().accepted, Some(acceptance));
        // A request without a match still needs the usual manual review.
        let closed = fixture
            .gateway
            .apply_action(
                unmatched[0],
                "desk",
                &RequestAction::Close { outcome: None },
            )
            .await;
        assert_eq!(closed, Ok(ActionOutcome::Applied));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_that_covers_omission_runs_before_request_closes() {
    with_timeout(async {
        let [a, b] = two_targets();
        let fixture = LedgerFixture::with_targets(&[a.clone(), b.clone()]).await;
        assert!(fixture.report_findings(&a, &[history_omission()]).await);
        let id = fixture
            .submit(&unique_deletion(false), &[a.clone(), b.clone()])
            .await;
        fixture.finish_steps("a", Some(true)).await;
        fixture.finish_steps("b", Some(false)).await;
        assert!(fixture.is_held(id).await);

        let keys = vec!["history".to_owned()];
        let extended = Target {
            system: System::Redis {
                keys,
                managed: false,
            },
            ..a.clone()
        };
        fixture
            .worker
            .publish_targets(2, &[extended.clone(), b])
            .await
            .unwrap();
        assert!(
            !fixture.report_findings(&a, &[]).await,
            "a report for the old rules is ignored"
        );
        // A report with a blocking finding does not clear the omission either.
        let blocking = Finding::new(Severity::Blocking, "the target doesn't answer");
        assert!(fixture.report_findings(&extended, &[blocking]).await);
        assert_eq!(fixture.worker.resume_held_requests().await, Ok(0));
        assert!(fixture.report_findings(&extended, &[]).await);
        assert_eq!(fixture.worker.resume_held_requests().await, Ok(1));
        assert_eq!(fixture.state(id).await, RequestState::Open);
        assert_eq!(
            claim_steps(&fixture.worker, "b", 1).await,
            [],
            "the rules of target b are unchanged"
        );
        let reclaimed = claim_steps(&fixture.worker, "a", 1).await;
        let result = AttemptResult::Done(FinalOutcome::Absent, found_evidence(Some(true)));
        let rules = Some(extended.rules_digest().into());
        let done = FinishedStep {
            rules_digest: rules,
            ..step_result(&reclaimed[0], result)
        };
        fixture.report_result(done).await;
        assert_eq!(fixture.state(id).await, RequestState::Closed);
        assert_eq!(fixture.get_request(id).await.steps[0].omissions, []);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_that_would_orphan_rows_waits_for_rules_or_acceptance() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let address = Finding {
            blocks_erasure: true,
            ..Finding::new(Severity::Omission, "add a rule").with_object("address")
        };
        let age_rules =
            "UPDATE ledger.target SET rules_changed_at = rules_changed_at - interval '2 minutes'";
        fixture.superuser.batch_execute(age_rules).await.unwrap();
        let id = fixture.submit(&unique_deletion(true), &targets).await;
        for target in &targets {
            assert!(
                fixture
                    .report_findings(target, std::slice::from_ref(&address))
                    .await
            );
            assert_eq!(claim_steps(&fixture.worker, &target.name, 1).await, []);
        }
        let target_failure = fixture
            .get_request(id)
            .await
            .steps
            .remove(0)
            .target_failure
            .unwrap();
        assert_eq!(target_failure.reason, "rules-leave-out");
        assert_eq!(
            target_failure.detail,
            "erasures are on hold until the omission \"address\" is resolved; see the workflow's RulesComplete condition for the \
             cause and the remedy"
        );

        let acceptance = [accepted_omission("b", "address")];
        fixture
            .worker
            .publish_accepted_omissions(1, &acceptance)
            .await
            .unwrap();
        assert_eq!(claim_steps(&fixture.worker, "b", 1).await.len(), 1);

        let [a, b] = targets;
        let keys = vec!["address".to_owned()];
        let complete = Target {
            system: System::Redis {
                keys,
                managed: false,
            },
            ..a
        };
        fixture
            .worker
            .publish_targets(2, &[complete.clone(), b])
            .await
            .unwrap();
        assert!(fixture.report_findings(&complete, &[]).await);
        // Another worker may still have the old rules.
        assert_eq!(claim_steps(&fixture.worker, "a", 1).await, []);
        fixture.superuser.batch_execute(age_rules).await.unwrap();
        assert_eq!(claim_steps(&fixture.worker, "a", 1).await.len(), 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn omission_reported_before_upgrade_holds_requests() {
    with_timeout(async {
        let mut fixture = LedgerFixture::at_version(11).await;
        let targets = two_targets();
        let sql = "SELECT worker.report('a', 'here', '[{\"weight\": \"leaves-out\", \"detail\": \"list history\"}]')";
        fixture.superuser.batch_execute(sql).await.unwrap();
        fixture.postgres.upgrade(&mut fixture.superuser, "w", 11).await;
        fixture.worker.publish_targets(1, &targets).await.unwrap();
        let id = fixture.submit(&unique_deletion(true), &targets).await;
        for target in ["a", "b"] {
            fixture.finish_steps(target, Some(true)).await;
        }
        assert!(fixture.is_held(id).await);
        // The older release gave the omission no name, so the acceptance quotes its text.
        fixture.worker.publish_accepted_omissions(1, &[accepted_omission("a", "list history")]).await.unwrap();
        assert_eq!(fixture.worker.resume_held_requests().await, Ok(1));
        assert_eq!(fixture.state(id).await, RequestState::Closed);
        // The acceptance still matches after a current worker has named the omission.
        let named = Finding::new(Severity::Omission, "list history").with_object("history");
        assert!(fixture.report_findings(&targets[0], &[named]).await);
        let id = fixture.submit(&unique_deletion(true), &targets).await;
        for target in ["a", "b"] {
            fixture.finish_steps(target, Some(true)).await;
        }
        assert_eq!(fixture.state(id).await, RequestState::Closed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acceptance_that_quotes_a_former_text_holds_requests_until_it_names_the_omission() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let former_text = history_omission().detail;
        let reworded = Finding::new(Severity::Omission, "no rule covers the table")
            .with_object("audit.history");
        assert!(
            fixture
                .report_findings(&targets[0], std::slice::from_ref(&reworded))
                .await
        );
        let id = fixture.submit(&unique_deletion(true), &targets).await;
        for target in ["a", "b"] {
            fixture.finish_steps(target, Some(true)).await;
        }
        assert!(fixture.is_held(id).await);
        let view = fixture.get_request(id).await;
        assert_eq!(
            view.steps[0].omissions[0].detail.as_ref(),
            Some(&reworded.detail)
        );

        fixture
            .worker
            .publish_accepted_omissions(1, &[accepted_omission("a", &former_text)])
            .await
            .unwrap();
        assert_eq!(
            fixture.worker.resume_held_requests().await,
            Ok(0),
            "no finding has this text"
        );
        fixture
            .worker
            .publish_accepted_omissions(1, &[accepted_omission("a", "audit.history")])
            .await
            .unwrap();
        assert_eq!(fixture.worker.resume_held_requests().await, Ok(1));
        assert_eq!(fixture.state(id).await, RequestState::Closed);
        let omission = Omission {
            about: "audit.history".to_owned(),
            detail: None,
            accepted: Some(Acceptance {
                exported: false,
                reason: "KeptKnowingly".to_owned(),
                because: Some("for the tax office".to_owned()),
            }),
        };
        assert_eq!(fixture.get_request(id).await.steps[0].omissions, [omission]);
        let findings = fixture.counts().await.findings;
        assert_eq!(findings[0].finding, reworded);
        assert!(findings[0].accepted.is_some());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deferred_omission_blocks_after_upgrade_and_stays_in_evidence() {
    with_timeout(async {
        let mut fixture = LedgerFixture::at_version(56).await;
        let report = r#"SELECT worker.report_findings('a', 'here', 'r',
            '[{"weight": "leaves-out", "about": "comments", "detail": "its rows remain", "deferrable": true}]')"#;
        for (sql, number) in [
            (publish_targets_sql(56).as_str(), 0),
            ("UPDATE ledger.target SET rules_before_upgrade = rules", 0),
            (report, 0),
            (&submit_sql(56, 1), 1),
            (&erase_sql(56, "a", 1), 0),
            (&erase_sql(56, "b", 1), 0),
            (&submit_sql(56, 1), 2),
            (&erase_sql(56, "a", 1), 0),
        ] {
            execute(&fixture.superuser, sql, number).await;
        }
        let ids = "SELECT md5('1')::uuid, md5('2')::uuid";
        let ids = fixture.superuser.query_one(ids, &[]).await.unwrap();
        fixture.postgres.upgrade(&mut fixture.superuser, "w", 56).await;

        let closed = fixture.get_request(ids.get(0)).await;
        assert_eq!(closed.state, RequestState::Closed);
        let accepted = closed.steps[0].omissions[0].accepted.as_ref();
        assert_eq!(accepted.unwrap().reason, "PendingReview");
        execute(&fixture.superuser, &erase_sql(56, "b", 1), 0).await;
        assert!(fixture.is_held(ids.get(1)).await);
        // Workers of the previous release still mark the finding.
        execute(&fixture.superuser, &report.replace("its rows", "rows"), 0).await;
        assert_eq!(fixture.worker.resume_held_requests().await, Ok(0));
        assert_eq!(fixture.counts().await.findings[0].accepted, None);
    })
    .await;
}
