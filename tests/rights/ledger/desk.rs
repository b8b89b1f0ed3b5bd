//! A fixture for one workflow's ledger, with helpers that act as the gateway and as a worker.

use domicile::api::names::rights::Role;
use domicile::ledger::model::{Evidence, Submission, FinalOutcome, RequestState};
use domicile::ledger::sealing::Keyring;
use domicile::ledger::workflow_file::Target;
use domicile::ledger::{LedgerCounts, FinishedStep, AttemptResult, Ledger, RequestView};
use uuid::Uuid;

use super::bed::*;
use super::{HERE, claim, finished};

/// One workflow's ledger, with a superuser session and clients for the gateway, worker and observer
/// roles.
pub struct Desk {
    pub bed: Bed,
    pub root: Session,
    pub gateway: Ledger,
    pub worker: Ledger,
    pub observer: Ledger,
    pub keyring: Keyring,
    pub keys: tempfile::TempDir,
}

impl Desk {
    pub async fn new() -> Self {
        Self::named("w").await
    }

    /// Creates the ledger of the named workflow.
    pub async fn named(workflow: &str) -> Self {
        let bed = Bed::start(&[]).await;
        let root = bed.workflow(workflow).await;
        Self::at(bed, root, workflow)
    }

    /// Creates a ledger with the schema of an earlier release. The current clients cannot use it
    /// until it is upgraded.
    pub async fn of_schema(version: usize) -> Self {
        let bed = Bed::start(&[]).await;
        let root = bed.workflow_of_schema("w", version).await;
        Self::at(bed, root, "w")
    }

    fn at(bed: Bed, root: Session, workflow: &str) -> Self {
        let (keys, keyring) = keys();
        Self {
            gateway: bed.ledger(workflow, Role::Gateway),
            worker: bed.ledger(workflow, Role::Worker),
            observer: bed.ledger(workflow, Role::Observer),
            root,
            bed,
            keyring,
            keys,
        }
    }

    /// Creates a ledger whose workers have published `targets`.
    pub async fn with(targets: &[Target]) -> Self {
        let desk = Self::new().await;
        desk.worker.publish_targets(1, targets).await.unwrap();
        desk
    }

    pub async fn file(&self, filing: &Submission, targets: &[Target]) -> Uuid {
        let it = sealed(&self.keyring, filing, 30);
        let filed = self.gateway.submit(&[it], targets).await;
        filed.unwrap();
        filing.id
    }

    /// Finishes up to 100 claimable steps of `target`, with `found` in their evidence. Returns the
    /// number of steps.
    pub async fn finish(&self, target: &str, found: Option<bool>) -> usize {
        let claimed = claim(&self.worker, target, 100).await;
        let done = || AttemptResult::Done(FinalOutcome::Absent, said(found));
        let results: Vec<_> = claimed.iter().map(|c| finished(c, done())).collect();
        let taken = self.worker.finish_steps(&results).await.unwrap();
        assert!(taken.iter().all(|taken| *taken));
        results.len()
    }

    /// Claims the next step of `target` and reports `result` for it.
    pub async fn end_first(&self, target: &str, how: AttemptResult) {
        let claimed = claim(&self.worker, target, 1).await;
        self.end(finished(&claimed[0], how)).await;
    }

    /// Reports the result of a claimed step, and asserts that the ledger accepts it.
    pub async fn end(&self, step: FinishedStep) {
        assert_eq!(self.worker.finish_steps(&[step]).await, Ok(vec![true]));
    }

    pub async fn read(&self, id: Uuid) -> RequestView {
        self.gateway.get_request(id).await.unwrap().unwrap()
    }

    pub async fn state(&self, id: Uuid) -> RequestState {
        self.read(id).await.state
    }

    pub async fn counts(&self) -> LedgerCounts {
        self.observer.counts().await.unwrap()
    }
}

/// Returns evidence that records whether the target had data of the subject. `None` leaves that
/// unknown.
pub fn said(found: Option<bool>) -> Evidence {
    let mut evidence = Evidence::default();
    evidence.0.insert("rows".to_owned(), 0.into());
    if let Some(found) = found {
        evidence.0.insert(Evidence::FOUND.to_owned(), found.into());
    }
    evidence
}

/// Returns a deletion request for a new data subject.
pub fn reviewed(reviewed: bool) -> Submission {
    Submission {
        review_if_no_match: reviewed,
        ..filing(&format!("{}@example.org", Uuid::now_v7()))
    }
}

pub fn ended(counts: &LedgerCounts, state: RequestState) -> u64 {
    let of = counts.recently_closed.iter().find(|ended| ended.state == state);
    of.map_or(0, |ended| ended.count)
}

/// Returns the targets `a` and `b` in the test region.
pub fn both() -> [Target; 2] {
    [target("a", &[HERE]), target("b", &[HERE])]
}
