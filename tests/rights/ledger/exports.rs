//! Tests exports for access requests (claiming, completeness, delivery and expiry) and the request
//! kinds that staff complete manually.

use domicile::ledger::{ActionOutcome, ClaimedStep, Ledger, LedgerError, StepId, StoreChunkResult};
use domicile::requests::actions::RequestAction;
use domicile::requests::model::{Finding, PrivacyRequestKind, RequestState, Severity, Submission};
use domicile::requests::workflow_file::Target;
use uuid::Uuid;

use super::fixture::*;
use super::ledger_fixture::{LedgerFixture, found_evidence, two_targets, unique_deletion};
use super::{LEASE_DURATION, REGION, claim_steps};
use crate::claiming::Claiming as _;
use crate::with_timeout;

fn request_of_kind(kind: PrivacyRequestKind) -> Submission {
    Submission {
        kind,
        // The deletions of these tests are another data subject's.
        identifiers: [("email", "ada@example.org"), ("customerId", "4712")]
            .into_iter()
            .collect(),
        ..unique_deletion(true)
    }
}

async fn claim_export(worker: &Ledger, target: &str) -> Option<ClaimedStep> {
    let claimed = worker
        .claim_export(target, REGION, "worker-1", LEASE_DURATION)
        .await;
    claimed.unwrap()
}

impl LedgerFixture {
    /// Acts as a worker that claims the next export step of `target`, stores `chunks` and completes
    /// the step.
    pub async fn export(&self, target: &Target, chunks: &[&[u8]], found: bool) -> StepId {
        let step = claim_export(&self.worker, &target.name).await.unwrap();
        let key = self
            .keyring
            .chunk_key(step.step.request, step.key_epoch, &step.wrapped_key)
            .unwrap();
        for (chunk, n) in chunks.iter().zip(0..) {
            let ciphertext = key.encrypt(step.step.queue, n, chunk).unwrap();
            let stored = self
                .worker
                .store_chunk(step.step, step.lease, n, &ciphertext)
                .await;
            assert_eq!(stored, Ok(StoreChunkResult::Stored));
        }
        assert!(
            self.complete_export(&step, target, chunks.len(), found)
                .await
        );
        step.step
    }

    async fn complete_export(
        &self,
        step: &ClaimedStep,
        target: &Target,
        chunk_count: usize,
        found: bool,
    ) -> bool {
        let (chunk_count, evidence) = (
            i32::try_from(chunk_count).unwrap(),
            found_evidence(Some(found)),
        );
        let rules = target.rules_digest();
        let completed =
            self.worker
                .complete_export(step.step, step.lease, chunk_count, &evidence, &rules);
        completed.await.unwrap()
    }

    async fn chunk_count(&self) -> i64 {
        let sql = "SELECT count(*) FROM ledger.export_chunk";
        self.superuser.query_one(sql, &[]).await.unwrap().get(0)
    }

    async fn erased_count(&self) -> i64 {
        let sql = "SELECT count(*) FROM ledger.erased";
        self.superuser.query_one(sql, &[]).await.unwrap().get(0)
    }
}

/// Erasing a data subject who only asked for an export would be irreversible.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_claim_never_returns_an_access_request() {
    with_timeout(async {
        // Submit a request under the schema of a release without exports.
        let mut fixture = LedgerFixture::at_version(5).await;
        let targets = two_targets();
        let old_deletion = Uuid::now_v7();
        fixture.superuser
            .batch_execute(&format!(
                "SELECT gateway.file('{{{old_deletion}}}', '{{deletion}}', '{{eu-gdpr}}', '{{api}}', '{{f}}', ARRAY[now()], \
                 ARRAY[NULL]::timestamptz[], ARRAY[now() + interval '1 day'], ARRAY[sha256('a')], ARRAY[NULL]::bytea[], \
                 ARRAY[sha256('x')], ARRAY[current_date], ARRAY[repeat('k', 61)::bytea], ARRAY[repeat('s', 93)::bytea], \
                 '{{email}}', ARRAY[sha256('a')], '{{a,b}}', '{{{REGION},{REGION}}}')"
            ))
            .await
            .unwrap();
        fixture.postgres.upgrade(&mut fixture.superuser, "w", 5).await;
        let access = fixture.submit(&request_of_kind(PrivacyRequestKind::Access), &targets).await;
        let deletion = fixture.submit(&unique_deletion(true), &targets).await;

        for target in ["a", "b"] {
            let claimed = claim_steps(&fixture.worker, target, 100).await;
            let ids: Vec<Uuid> = claimed.iter().map(|c| c.step.request).collect();
            assert_eq!(ids, [old_deletion, deletion]);
            // This holds even if the export step is in the erasure queue by mistake.
            let misroute = "UPDATE ledger.step SET queue = (SELECT id FROM ledger.queue WHERE target = $2 AND operation = 'erase') WHERE request = $1 AND queue IN \
                         (SELECT id FROM ledger.queue WHERE target = $2)";
            assert_eq!(fixture.superuser.execute(misroute, &[&access, &target]).await.unwrap(), 1);
            assert_eq!(claim_steps(&fixture.worker, target, 100).await, []);
            assert_eq!(claim_export(&fixture.worker, target).await, None);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_is_kept_until_delivered_and_then_deleted() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let id = fixture
            .submit(&request_of_kind(PrivacyRequestKind::Access), &targets)
            .await;
        let large = vec![7; 250_000];
        let queue = fixture
            .export(&targets[0], &[b"one", &large, b""], true)
            .await
            .queue;
        assert_eq!(fixture.state(id).await, RequestState::Open);
        assert_eq!(fixture.gateway.get_archive(id).await, Ok(None));
        assert_eq!(fixture.gateway.read_chunks(id, queue, 0).await, Ok(vec![]));
        fixture.export(&targets[1], &[b""], false).await;

        let view = fixture.get_request(id).await;
        assert_eq!(view.state, RequestState::Ready);
        assert!(view.fetch_by.unwrap() > view.deadline());
        let archive = fixture.gateway.get_archive(id).await.unwrap().unwrap();
        let parts: Vec<_> = archive
            .parts
            .iter()
            .map(|p| (&*p.target, p.chunk_count))
            .collect();
        assert_eq!(parts, [("a", 3), ("b", 1)]);
        let key = fixture
            .keyring
            .chunk_key(id, archive.key_epoch, &archive.wrapped_key);
        let key = key.unwrap();
        let chunks = fixture.gateway.read_chunks(id, queue, 1).await.unwrap();
        assert_eq!(chunks.len(), 2);
        assert_eq!(*key.decrypt(queue, 1, &chunks[0].1).unwrap(), large);
        assert!(
            key.decrypt(queue, 2, &chunks[0].1).is_err(),
            "a chunk is bound to its position"
        );

        assert_eq!(
            fixture
                .gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                .await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            fixture
                .gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                .await,
            Ok(ActionOutcome::AlreadyApplied)
        );
        let view = fixture.get_request(id).await;
        assert_eq!(
            (view.state, view.decision.unwrap().by),
            (RequestState::Closed, "desk".to_owned())
        );
        assert_eq!(fixture.gateway.get_archive(id).await, Ok(None));
        assert_eq!(
            (fixture.chunk_count().await, fixture.erased_count().await),
            (0, 0)
        );

        // An access request without a match goes to review, like a deletion.
        let unmatched = fixture
            .submit(&request_of_kind(PrivacyRequestKind::Access), &targets)
            .await;
        for target in &targets {
            fixture.export(target, &[b""], false).await;
        }
        assert_eq!(fixture.state(unmatched).await, RequestState::InReview);
        assert_eq!(fixture.counts().await.nobody_found(), 1);
        assert_eq!(
            fixture
                .gateway
                .apply_action(unmatched, "ben", &RequestAction::Retry)
                .await,
            Ok(ActionOutcome::Applied)
        );
        fixture.export(&targets[0], &[b"there"], true).await;
        fixture.export(&targets[1], &[b""], false).await;
        assert_eq!(fixture.state(unmatched).await, RequestState::Ready);
        // A completed export can still be withdrawn, because nothing was erased.
        assert_eq!(
            fixture
                .gateway
                .apply_action(unmatched, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            (fixture.chunk_count().await, fixture.erased_count().await),
            (0, 0)
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_is_ready_only_when_all_chunks_are_stored() {
    with_timeout(async {
        let targets = [target("a", &[REGION])];
        let fixture = LedgerFixture::with_targets(&targets).await;
        let id = fixture.submit(&request_of_kind(PrivacyRequestKind::Access), &targets).await;
        let short_lease = std::time::Duration::from_millis(50);
        let store = async |step: &ClaimedStep, n: i32| {
            let chunk = vec![u8::try_from(n).unwrap(); 40];
            fixture.worker.store_chunk(step.step, step.lease, n, &chunk).await.unwrap()
        };
        let slow = fixture.worker.claim_export("a", REGION, "slow", short_lease).await;
        let slow = slow.unwrap().unwrap();
        for n in 0..3 {
            assert_eq!(store(&slow, n).await, StoreChunkResult::Stored);
        }
        assert_eq!(store(&slow, 2).await, StoreChunkResult::Stored, "a retry after a lost response is accepted");
        assert_eq!(store(&slow, 4).await, StoreChunkResult::LeaseLost, "chunk 3 is missing");
        assert_eq!(fixture.chunk_count().await, 3);

        // After another worker has claimed the step, calls from the first worker have no effect.
        tokio::time::sleep(short_lease * 2).await;
        let step = claim_export(&fixture.worker, "a").await.unwrap();
        assert_eq!(step.failures, 1, "the expired lease counts as a failure");
        assert_eq!(step.prior_evidence, None, "nothing was erased");
        assert_eq!(store(&slow, 3).await, StoreChunkResult::LeaseLost);
        assert!(!fixture.complete_export(&slow, &targets[0], 3, true).await);
        assert_eq!(store(&step, 0).await, StoreChunkResult::Stored);
        assert_eq!(fixture.chunk_count().await, 1, "the first chunk replaces those of the previous attempt");
        assert!(!fixture.complete_export(&step, &targets[0], 2, true).await, "chunk 1 is missing");
        assert_eq!(fixture.state(id).await, RequestState::Open);
        assert_eq!(store(&step, 1).await, StoreChunkResult::Stored);
        assert!(fixture.complete_export(&step, &targets[0], 2, true).await);
        assert_eq!(fixture.state(id).await, RequestState::Ready);

        // A chunk beyond the size limit is rejected.
        let id = fixture.submit(&request_of_kind(PrivacyRequestKind::Access), &targets).await;
        let step = claim_export(&fixture.worker, "a").await.unwrap();
        assert_eq!(store(&step, 0).await, StoreChunkResult::Stored);
        let fill_to_limit = "INSERT INTO ledger.export_chunk SELECT $1, $2, n, decode(repeat('00', 30), 'hex') FROM generate_series(1, 4095) n";
        fixture.superuser.execute(fill_to_limit, &[&id, &step.step.queue]).await.unwrap();
        let chunk = [0; 40];
        let over_limit = fixture.worker.store_chunk(step.step, step.lease, 4096, &chunk).await;
        assert_eq!(over_limit, Ok(StoreChunkResult::TooLarge));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfetched_export_expires() {
    with_timeout(async {
        let targets = [target("a", &[REGION])];
        let fixture = LedgerFixture::with_targets(&targets).await;
        let id = fixture.submit(&request_of_kind(PrivacyRequestKind::Access), &targets).await;
        fixture.export(&targets[0], &[b"x"], true).await;
        assert_eq!(fixture.worker.expire_exports().await, Ok(0));
        // The deadline passed eight days ago, but the export has only been ready for one day.
        let backdate_deadline = "UPDATE ledger.request SET answer_by = now() - interval '8 days', ready_at = now() - interval '1 day'";
        fixture.superuser.batch_execute(backdate_deadline).await.unwrap();
        assert_eq!(fixture.worker.expire_exports().await, Ok(0));
        let backdate_ready = "UPDATE ledger.request SET ready_at = now() - interval '8 days'";
        fixture.superuser.batch_execute(backdate_ready).await.unwrap();
        assert_eq!(fixture.worker.expire_exports().await, Ok(1));
        assert_eq!((fixture.state(id).await, fixture.chunk_count().await), (RequestState::Expired, 0));
        assert_eq!(super::ledger_fixture::closed_count(&fixture.counts().await, RequestState::Expired), 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manual_request_waits_until_staff_record_an_outcome() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let correction = fixture
            .submit(&request_of_kind(PrivacyRequestKind::Correction), &targets)
            .await;
        let opt_out = Submission {
            needs_approval: true,
            ..request_of_kind(PrivacyRequestKind::OptOut)
        };
        let opt_out = fixture.submit(&opt_out, &targets).await;
        assert_eq!(fixture.state(correction).await, RequestState::InReview);
        assert_eq!(fixture.state(opt_out).await, RequestState::AwaitingApproval);
        assert_eq!(
            fixture
                .gateway
                .apply_action(opt_out, "ben", &RequestAction::Approve)
                .await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            fixture
                .gateway
                .apply_action(opt_out, "ben", &RequestAction::Retry)
                .await,
            Ok(ActionOutcome::TooLate)
        );
        assert_eq!(claim_steps(&fixture.worker, "a", 9).await, []);
        assert_eq!(claim_export(&fixture.worker, "a").await, None);
        let counts = fixture.counts().await;
        assert_eq!((counts.open(), counts.nobody_found()), (2, 0));

        let close = async |id, outcome: Option<&str>| {
            let outcome = outcome.map(str::to_owned);
            fixture
                .gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome })
                .await
        };
        assert_eq!(close(correction, None).await, Ok(ActionOutcome::TooLate));
        let free_text = close(correction, Some("she moved to Bonn")).await;
        assert_eq!(free_text, Err(LedgerError::Rejected("DR006".to_owned())));
        assert_eq!(
            close(correction, Some("refused")).await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            close(correction, Some("done")).await,
            Ok(ActionOutcome::AlreadyApplied)
        );
        assert_eq!(
            close(opt_out, Some("nobody-found")).await,
            Ok(ActionOutcome::Applied)
        );
        let view = fixture.get_request(correction).await;
        let decision = view.decision.unwrap();
        assert_eq!((view.state, view.steps.len()), (RequestState::Closed, 0));
        assert_eq!(
            (&*decision.by, decision.outcome.as_deref()),
            ("desk", Some("refused"))
        );
        assert_eq!(fixture.state(opt_out).await, RequestState::NobodyFound);
        assert_eq!(fixture.erased_count().await, 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_are_counted_separately() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        fixture
            .submit(&request_of_kind(PrivacyRequestKind::Access), &targets)
            .await;
        for target in &targets {
            fixture.export(target, &[b"x"], true).await;
        }
        fixture
            .submit(&request_of_kind(PrivacyRequestKind::Correction), &targets)
            .await;
        fixture
            .submit(&request_of_kind(PrivacyRequestKind::Access), &targets)
            .await;
        fixture.submit(&unique_deletion(true), &targets).await;

        let counts = fixture.counts().await;
        let non_erasures: Vec<_> = counts
            .non_erasures
            .iter()
            .map(|o| (o.kind, o.state, o.count))
            .collect();
        let expected = [
            (PrivacyRequestKind::Access, RequestState::Open, 1),
            (PrivacyRequestKind::Access, RequestState::Ready, 1),
            (PrivacyRequestKind::Correction, RequestState::InReview, 1),
        ];
        assert_eq!(non_erasures, expected);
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
    })
    .await;
}

/// An incomplete export must not be delivered unnoticed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_is_held_while_rules_have_an_omission() {
    with_timeout(async {
        let targets = [target("a", &[REGION])];
        let fixture = LedgerFixture::with_targets(&targets).await;
        let findings = [Finding::new(Severity::Omission, "list history")];
        let rules = targets[0].rules_digest();
        let accepted = fixture
            .worker
            .report_findings("a", REGION, &rules, &findings)
            .await;
        assert_eq!(accepted, Ok(true));
        let id = fixture
            .submit(&request_of_kind(PrivacyRequestKind::Access), &targets)
            .await;
        fixture.export(&targets[0], &[b"one"], true).await;
        assert_eq!(fixture.state(id).await, RequestState::InReview);
        assert_eq!(fixture.gateway.get_archive(id).await, Ok(None));
        assert_eq!(
            fixture
                .gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                .await,
            Ok(ActionOutcome::TooLate)
        );

        // The table was dropped, so the worker no longer reports the omission.
        let accepted = fixture
            .worker
            .report_findings("a", REGION, &rules, &[])
            .await;
        assert_eq!(accepted, Ok(true));
        assert_eq!(fixture.worker.resume_held_requests().await, Ok(1));
        assert_eq!(fixture.state(id).await, RequestState::Ready);
        let archive = fixture.gateway.get_archive(id).await.unwrap().unwrap();
        assert_eq!(archive.parts[0].chunk_count, 1);
    })
    .await;
}
