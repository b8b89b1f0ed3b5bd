//! A fixture for one workflow's ledger, with helpers that act as the gateway and as a worker.

use domicile::api::names::rights::Role;
use domicile::ledger::encryption::Keyring;
use domicile::ledger::{AttemptResult, FinishedStep, Ledger, LedgerCounts};
use domicile::requests::evidence::{Evidence, Fact};
use domicile::requests::model::{FinalOutcome, RequestState, Submission};
use domicile::requests::view::RequestView;
use domicile::requests::workflow_file::Target;
use uuid::Uuid;

use super::fixture::*;
use super::{REGION, claim_steps, step_result};

/// One workflow's ledger, with a superuser session and clients for the gateway, worker and observer
/// roles.
pub struct LedgerFixture {
    pub postgres: PostgresFixture,
    pub superuser: Session,
    pub gateway: Ledger,
    pub worker: Ledger,
    pub observer: Ledger,
    pub keyring: Keyring,
    pub key_dir: tempfile::TempDir,
}

impl LedgerFixture {
    pub async fn new() -> Self {
        Self::named("w").await
    }

    /// Creates the ledger of the named workflow.
    pub async fn named(workflow: &str) -> Self {
        let postgres = PostgresFixture::with_ledger(workflow, &[]).await;
        let superuser = postgres.ledger_superuser(workflow).await;
        Self::from_parts(postgres, superuser, workflow)
    }

    /// Creates a ledger with the schema of an earlier release. The current clients cannot use it
    /// until it is upgraded.
    pub async fn at_version(version: usize) -> Self {
        let postgres = PostgresFixture::start(&[]).await;
        let superuser = postgres.create_ledger_at_version("w", version).await;
        Self::from_parts(postgres, superuser, "w")
    }

    fn from_parts(postgres: PostgresFixture, superuser: Session, workflow: &str) -> Self {
        let (key_dir, keyring) = test_keyring();
        Self {
            gateway: postgres.ledger(workflow, Role::Gateway),
            worker: postgres.ledger(workflow, Role::Worker),
            observer: postgres.ledger(workflow, Role::Observer),
            superuser,
            postgres,
            keyring,
            key_dir,
        }
    }

    /// Creates a ledger whose workers have published `targets`.
    pub async fn with_targets(targets: &[Target]) -> Self {
        let fixture = Self::new().await;
        fixture.worker.publish_targets(1, targets).await.unwrap();
        fixture
    }

    pub async fn submit(&self, submission: &Submission, targets: &[Target]) -> Uuid {
        let encrypted = encrypt_submission(&self.keyring, submission, 30);
        let result = self.gateway.submit(&[encrypted], targets).await;
        result.unwrap();
        submission.id
    }

    /// Finishes up to 100 claimable steps of `target`, with `found` in their evidence. Returns the
    /// number of steps.
    pub async fn finish_steps(&self, target: &str, found: Option<bool>) -> usize {
        let claimed = claim_steps(&self.worker, target, 100).await;
        let done = || AttemptResult::Done(FinalOutcome::Absent, found_evidence(found));
        let results: Vec<_> = claimed.iter().map(|c| step_result(c, done())).collect();
        let accepted = self.worker.finish_steps(&results).await.unwrap();
        assert!(accepted.iter().all(|accepted| *accepted));
        results.len()
    }

    /// Claims the next step of `target` and reports `result` for it.
    pub async fn finish_next_step(&self, target: &str, result: AttemptResult) {
        let claimed = claim_steps(&self.worker, target, 1).await;
        self.report_result(step_result(&claimed[0], result)).await;
    }

    /// Reports the result of a claimed step, and asserts that the ledger accepts it.
    pub async fn report_result(&self, step: FinishedStep) {
        assert_eq!(self.worker.finish_steps(&[step]).await, Ok(vec![true]));
    }

    pub async fn get_request(&self, id: Uuid) -> RequestView {
        self.gateway.get_request(id).await.unwrap().unwrap()
    }

    pub async fn state(&self, id: Uuid) -> RequestState {
        self.get_request(id).await.state
    }

    pub async fn counts(&self) -> LedgerCounts {
        self.observer.counts().await.unwrap()
    }
}

/// Returns evidence that records whether the target had data of the subject. `None` leaves that
/// unknown.
pub fn found_evidence(found: Option<bool>) -> Evidence {
    let mut evidence = Evidence::default();
    evidence.record(Fact::Unknown("rows".to_owned(), 0.into()));
    if let Some(found) = found {
        evidence.record(Fact::Found(found));
    }
    evidence
}

/// Returns a deletion request for a new data subject.
pub fn unique_deletion(review_if_no_match: bool) -> Submission {
    Submission {
        review_if_no_match,
        ..new_deletion(&format!("{}@example.org", Uuid::now_v7()))
    }
}

pub fn closed_count(counts: &LedgerCounts, state: RequestState) -> u64 {
    let entry = counts
        .recently_closed
        .iter()
        .find(|closed| closed.state == state);
    entry.map_or(0, |closed| closed.count)
}

/// Returns the targets `a` and `b` in the test region.
pub fn two_targets() -> [Target; 2] {
    [target("a", &[REGION]), target("b", &[REGION])]
}
