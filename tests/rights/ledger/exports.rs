//! Tests exports for access requests (claiming, completeness, delivery and expiry) and the request
//! kinds that staff complete manually.

use domicile::ledger::model::{Submission, Finding, PrivacyRequestKind, RequestState, Severity};
use domicile::ledger::workflow_file::Target;
use domicile::ledger::{RequestAction, ActionOutcome, ClaimedStep, StoreChunkResult, Ledger, LedgerError, StepId};
use serde_json::{Value, json};
use uuid::Uuid;

use super::bed::*;
use super::desk::{Desk, both, reviewed, said};
use super::{HERE, LEASE, claim};
use crate::bounded;

fn asks(kind: PrivacyRequestKind) -> Submission {
    Submission {
        kind,
        ..reviewed(true)
    }
}

async fn claim_export(worker: &Ledger, target: &str) -> Option<ClaimedStep> {
    let claimed = worker.claim_export(target, HERE, "worker-1", LEASE).await;
    claimed.unwrap()
}

impl Desk {
    /// Acts as a worker that claims the next export step of `target`, stores `chunks` and completes
    /// the step.
    pub async fn export(&self, target: &Target, pieces: &[&[u8]], found: bool) -> StepId {
        let step = claim_export(&self.worker, &target.name).await.unwrap();
        let key = self
            .keyring
            .chunk_key(step.step.request, step.key_epoch, &step.wrapped_key)
            .unwrap();
        for (piece, n) in pieces.iter().zip(0..) {
            let sealed = key.encrypt(step.step.queue, n, piece).unwrap();
            let kept = self.worker.store_chunk(step.step, step.lease, n, &sealed).await;
            assert_eq!(kept, Ok(StoreChunkResult::Stored));
        }
        assert!(self.deliver(&step, target, pieces.len(), found).await);
        step.step
    }

    async fn deliver(&self, step: &ClaimedStep, target: &Target, pieces: usize, found: bool) -> bool {
        let (pieces, evidence) = (i32::try_from(pieces).unwrap(), said(Some(found)));
        let rules = target.rules_digest();
        let told = self
            .worker
            .complete_export(step.step, step.lease, pieces, &evidence, &rules);
        told.await.unwrap()
    }

    async fn pieces(&self) -> i64 {
        let count = "SELECT count(*) FROM ledger.piece";
        self.root.query_one(count, &[]).await.unwrap().get(0)
    }

    async fn erased(&self) -> i64 {
        let count = "SELECT count(*) FROM ledger.erased";
        self.root.query_one(count, &[]).await.unwrap().get(0)
    }
}

/// Erasing a data subject who only asked for an export would be irreversible.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_claims_erasures_never_gets_somebody_who_wants_a_copy() {
    bounded(async {
        // Submit a request under the schema of an earlier release, whose workers keep running after
        // the upgrade.
        let mut desk = Desk::of_schema(5).await;
        let targets = both();
        let before = Uuid::now_v7();
        desk.root
            .batch_execute(&format!(
                "SELECT gateway.file('{{{before}}}', '{{deletion}}', '{{eu-gdpr}}', '{{api}}', '{{f}}', ARRAY[now()], \
                 ARRAY[NULL]::timestamptz[], ARRAY[now() + interval '1 day'], ARRAY[sha256('a')], ARRAY[NULL]::bytea[], \
                 ARRAY[sha256('x')], ARRAY[current_date], ARRAY[repeat('k', 61)::bytea], ARRAY[repeat('s', 93)::bytea], \
                 '{{email}}', ARRAY[sha256('a')], '{{a,b}}', '{{{HERE},{HERE}}}')"
            ))
            .await
            .unwrap();
        desk.bed.upgrade(&mut desk.root, "w", 5).await;
        let copy = desk.file(&asks(PrivacyRequestKind::Access), &targets).await;
        let deletion = desk.file(&reviewed(true), &targets).await;

        for target in ["a", "b"] {
            let claimed = claim(&desk.worker, target, 100).await;
            let ids: Vec<Uuid> = claimed.iter().map(|c| c.step.request).collect();
            assert_eq!(ids, [before, deletion]);
            // This holds even if the export step is in the erasure queue by mistake.
            let wrong = "UPDATE ledger.step SET lane = -lane WHERE request = $1 AND lane IN \
                         (SELECT id FROM ledger.lane WHERE target = $2)";
            assert_eq!(desk.root.execute(wrong, &[&copy, &target]).await.unwrap(), 1);
            assert_eq!(claim(&desk.worker, target, 100).await, []);
            assert_eq!(claim_export(&desk.worker, target).await, None);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_waits_until_somebody_has_it_and_then_nothing_of_it_is_left() {
    bounded(async {
        let targets = both();
        let desk = Desk::with(&targets).await;
        let id = desk.file(&asks(PrivacyRequestKind::Access), &targets).await;
        let large = vec![7; 250_000];
        let lane = desk
            .export(&targets[0], &[b"one", &large, b""], true)
            .await
            .queue;
        assert_eq!(desk.state(id).await, RequestState::Open);
        assert_eq!(desk.gateway.get_archive(id).await, Ok(None));
        assert_eq!(desk.gateway.read_chunks(id, lane, 0).await, Ok(vec![]));
        desk.export(&targets[1], &[b""], false).await;

        let view = desk.read(id).await;
        assert_eq!(view.state, RequestState::Ready);
        assert!(view.fetch_by.unwrap() > view.deadline());
        let archive = desk.gateway.get_archive(id).await.unwrap().unwrap();
        let parts: Vec<_> = archive
            .parts
            .iter()
            .map(|p| (&*p.target, p.chunk_count))
            .collect();
        assert_eq!(parts, [("a", 3), ("b", 1)]);
        let key = desk
            .keyring
            .chunk_key(id, archive.key_epoch, &archive.wrapped_key);
        let key = key.unwrap();
        let pieces = desk.gateway.read_chunks(id, lane, 1).await.unwrap();
        assert_eq!(pieces.len(), 2);
        assert_eq!(*key.decrypt(lane, 1, &pieces[0].1).unwrap(), large);
        assert!(key.decrypt(lane, 2, &pieces[0].1).is_err(), "a chunk is bound to its position");

        assert_eq!(
            desk.gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                .await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            desk.gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                .await,
            Ok(ActionOutcome::AlreadyApplied)
        );
        let view = desk.read(id).await;
        assert_eq!(
            (view.state, view.decision.unwrap().by),
            (RequestState::Closed, "desk".to_owned())
        );
        assert_eq!(desk.gateway.get_archive(id).await, Ok(None));
        assert_eq!((desk.pieces().await, desk.erased().await), (0, 0));

        // An access request without a match goes to review, like a deletion.
        let stranger = desk.file(&asks(PrivacyRequestKind::Access), &targets).await;
        for target in &targets {
            desk.export(target, &[b""], false).await;
        }
        assert_eq!(desk.state(stranger).await, RequestState::InReview);
        assert_eq!(desk.counts().await.nobody_found(), 1);
        assert_eq!(
            desk.gateway.apply_action(stranger, "ben", &RequestAction::Retry).await,
            Ok(ActionOutcome::Applied)
        );
        desk.export(&targets[0], &[b"there"], true).await;
        desk.export(&targets[1], &[b""], false).await;
        assert_eq!(desk.state(stranger).await, RequestState::Ready);
        // A completed export can still be withdrawn, because nothing was erased.
        assert_eq!(
            desk.gateway.apply_action(stranger, "ben", &RequestAction::Withdraw).await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!((desk.pieces().await, desk.erased().await), (0, 0));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_ready_that_isnt_whole() {
    bounded(async {
        let targets = [target("a", &[HERE])];
        let desk = Desk::with(&targets).await;
        let id = desk.file(&asks(PrivacyRequestKind::Access), &targets).await;
        let brief = std::time::Duration::from_millis(50);
        let keep = async |step: &ClaimedStep, n: i32| {
            let piece = vec![u8::try_from(n).unwrap(); 40];
            desk.worker.store_chunk(step.step, step.lease, n, &piece).await.unwrap()
        };
        let slow = desk.worker.claim_export("a", HERE, "slow", brief).await;
        let slow = slow.unwrap().unwrap();
        for n in 0..3 {
            assert_eq!(keep(&slow, n).await, StoreChunkResult::Stored);
        }
        assert_eq!(keep(&slow, 2).await, StoreChunkResult::Stored, "a retry after a lost response is accepted");
        assert_eq!(keep(&slow, 4).await, StoreChunkResult::LeaseLost, "chunk 3 is missing");
        assert_eq!(desk.pieces().await, 3);

        // After another worker has claimed the step, calls from the first worker have no effect.
        tokio::time::sleep(brief * 2).await;
        let step = claim_export(&desk.worker, "a").await.unwrap();
        assert_eq!(step.failures, 1, "the expired lease counts as a failure");
        assert_eq!(step.prior_evidence, None, "nothing was erased");
        assert_eq!(keep(&slow, 3).await, StoreChunkResult::LeaseLost);
        assert!(!desk.deliver(&slow, &targets[0], 3, true).await);
        assert_eq!(keep(&step, 0).await, StoreChunkResult::Stored);
        assert_eq!(desk.pieces().await, 1, "the first chunk replaces those of the previous attempt");
        assert!(!desk.deliver(&step, &targets[0], 2, true).await, "chunk 1 is missing");
        assert_eq!(desk.state(id).await, RequestState::Open);
        assert_eq!(keep(&step, 1).await, StoreChunkResult::Stored);
        assert!(desk.deliver(&step, &targets[0], 2, true).await);
        assert_eq!(desk.state(id).await, RequestState::Ready);

        // A chunk beyond the size limit is rejected.
        let id = desk.file(&asks(PrivacyRequestKind::Access), &targets).await;
        let step = claim_export(&desk.worker, "a").await.unwrap();
        assert_eq!(keep(&step, 0).await, StoreChunkResult::Stored);
        let full = "INSERT INTO ledger.piece SELECT $1, -1, n, decode(repeat('00', 30), 'hex') FROM generate_series(1, 4095) n";
        desk.root.execute(full, &[&id]).await.unwrap();
        let piece = [0; 40];
        let more = desk.worker.store_chunk(step.step, step.lease, 4096, &piece).await;
        assert_eq!(more, Ok(StoreChunkResult::TooLarge));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_nobody_fetches_expires_and_says_so() {
    bounded(async {
        let targets = [target("a", &[HERE])];
        let desk = Desk::with(&targets).await;
        let late = desk.file(&asks(PrivacyRequestKind::Access), &targets).await;
        desk.export(&targets[0], &[b"x"], true).await;
        assert_eq!(desk.worker.expire_exports().await, Ok(0));
        // The deadline passed eight days ago, but the export has only been ready for one day.
        let due = "UPDATE ledger.request SET answer_by = now() - interval '8 days', ready_at = now() - interval '1 day'";
        desk.root.batch_execute(due).await.unwrap();
        assert_eq!(desk.worker.expire_exports().await, Ok(0));
        let ready = "UPDATE ledger.request SET ready_at = now() - interval '8 days'";
        desk.root.batch_execute(ready).await.unwrap();
        assert_eq!(desk.worker.expire_exports().await, Ok(1));
        assert_eq!((desk.state(late).await, desk.pieces().await), (RequestState::Expired, 0));
        assert_eq!(super::desk::ended(&desk.counts().await, RequestState::Expired), 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_no_worker_can_do_waits_for_a_person_who_says_what_came_of_it() {
    bounded(async {
        let targets = both();
        let desk = Desk::with(&targets).await;
        let correction = desk.file(&asks(PrivacyRequestKind::Correction), &targets).await;
        let opt_out = Submission {
            needs_approval: true,
            ..asks(PrivacyRequestKind::OptOut)
        };
        let opt_out = desk.file(&opt_out, &targets).await;
        assert_eq!(desk.state(correction).await, RequestState::InReview);
        assert_eq!(desk.state(opt_out).await, RequestState::AwaitingApproval);
        assert_eq!(
            desk.gateway.apply_action(opt_out, "ben", &RequestAction::Approve).await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            desk.gateway.apply_action(opt_out, "ben", &RequestAction::Retry).await,
            Ok(ActionOutcome::TooLate)
        );
        assert_eq!(claim(&desk.worker, "a", 9).await, []);
        assert_eq!(claim_export(&desk.worker, "a").await, None);
        let counts = desk.counts().await;
        assert_eq!((counts.open(), counts.nobody_found()), (2, 0));

        let close = async |id, outcome: Option<&str>| {
            let outcome = outcome.map(str::to_owned);
            desk.gateway.apply_action(id, "desk", &RequestAction::Close { outcome }).await
        };
        assert_eq!(close(correction, None).await, Ok(ActionOutcome::TooLate));
        let free = close(correction, Some("she moved to Bonn")).await;
        assert_eq!(free, Err(LedgerError::Rejected("DR006".to_owned())));
        assert_eq!(close(correction, Some("refused")).await, Ok(ActionOutcome::Applied));
        assert_eq!(close(correction, Some("done")).await, Ok(ActionOutcome::AlreadyApplied));
        assert_eq!(close(opt_out, Some("nobody-found")).await, Ok(ActionOutcome::Applied));
        let view = desk.read(correction).await;
        let decision = view.decision.unwrap();
        assert_eq!((view.state, view.steps.len()), (RequestState::Closed, 0));
        assert_eq!(
            (&*decision.by, decision.outcome.as_deref()),
            ("desk", Some("refused"))
        );
        assert_eq!(desk.state(opt_out).await, RequestState::NobodyFound);
        assert_eq!(desk.erased().await, 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_are_work_of_their_own_and_earlier_programs_hear_of_them_in_their_words() {
    bounded(async {
        let targets = both();
        let desk = Desk::with(&targets).await;
        let ready = desk.file(&asks(PrivacyRequestKind::Access), &targets).await;
        for target in &targets {
            desk.export(target, &[b"x"], true).await;
        }
        let by_hand = desk.file(&asks(PrivacyRequestKind::Correction), &targets).await;
        desk.file(&asks(PrivacyRequestKind::Access), &targets).await;
        desk.file(&reviewed(true), &targets).await;

        let counts = desk.counts().await;
        let others: Vec<_> = counts
            .non_erasures
            .iter()
            .map(|o| (o.kind, o.state, o.count))
            .collect();
        let wanted = [
            (PrivacyRequestKind::Access, RequestState::Open, 1),
            (PrivacyRequestKind::Access, RequestState::Ready, 1),
            (PrivacyRequestKind::Correction, RequestState::InReview, 1),
        ];
        assert_eq!(others, wanted);
        let steps: Vec<_> = counts
            .steps
            .iter()
            .map(|s| (&*s.target, s.exports, s.ready))
            .collect();
        assert_eq!(
            steps,
            [
                ("a", false, 1),
                ("a", true, 1),
                ("b", false, 1),
                ("b", true, 1)
            ]
        );

        let ask = async |sql: &str| -> Value {
            let row = desk.root.query_one(sql, &[]).await.unwrap();
            row.get::<_, Option<Value>>(0).unwrap_or_default()
        };
        let show =
            async |function: &str, id| ask(&format!("SELECT gateway.{function}('{id}')")).await;
        for function in ["show", "read"] {
            let view = show(function, ready).await;
            assert_eq!(view["state"], "open", "{function}");
            assert_eq!(view["steps"][0].get("outcome"), None, "{function}");
            assert_eq!(show(function, by_hand).await["steps"], json!([]));
        }
        assert_eq!(show("show", by_hand).await["state"], "in-review");
        let before = ask("SELECT observer.tally()").await;
        let states = before["requests"].as_array().unwrap().iter();
        let mut states: Vec<_> = states
            .map(|r| (r["state"].to_string(), r["count"].clone()))
            .collect();
        states.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(
            states,
            [
                ("\"in-review\"".to_owned(), json!(1)),
                ("\"open\"".to_owned(), json!(3))
            ]
        );
    })
    .await;
}

/// An incomplete export must not be delivered unnoticed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_is_held_as_long_as_the_rules_leave_something_out() {
    bounded(async {
        let targets = [target("a", &[HERE])];
        let desk = Desk::with(&targets).await;
        let left_out = [Finding::new(Severity::Omission, "list history")];
        let told = desk.worker.report_findings("a", HERE, None, &left_out).await;
        assert_eq!(told, Ok(true));
        let id = desk.file(&asks(PrivacyRequestKind::Access), &targets).await;
        desk.export(&targets[0], &[b"one"], true).await;
        assert_eq!(desk.state(id).await, RequestState::InReview);
        assert_eq!(desk.gateway.get_archive(id).await, Ok(None));
        assert_eq!(
            desk.gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                .await,
            Ok(ActionOutcome::TooLate)
        );

        // The table was dropped, so the worker no longer reports the omission.
        let told = desk.worker.report_findings("a", HERE, None, &[]).await;
        assert_eq!(told, Ok(true));
        assert_eq!(desk.worker.resume_held_requests().await, Ok(1));
        assert_eq!(desk.state(id).await, RequestState::Ready);
        let archive = desk.gateway.get_archive(id).await.unwrap().unwrap();
        assert_eq!(archive.parts[0].chunk_count, 1);
    })
    .await;
}
