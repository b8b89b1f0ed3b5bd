//! Tests the ledger on a real PostgreSQL server: accepted requests are durable, a claimed step
//! belongs to one worker, a closed request has evidence, and each role has only the privileges that
//! it needs.

mod acts;
pub mod bed;
mod claims;
mod demand;
pub mod desk;
mod doubts;
mod durability;
mod endings;
mod exports;
mod figures;
mod filing;
mod former;
mod omissions;
mod reach;
pub mod record;
mod responses;
mod roles;
mod scale;
mod schema;
mod to_do;
mod unknown;
mod upgrades;

use std::time::Duration;

use domicile::ledger::model::{Evidence, FinalOutcome};
use domicile::ledger::{ClaimedStep, FinishedStep, AttemptResult, Ledger};

const LEASE: Duration = Duration::from_secs(30);
/// The region of the test targets and workers.
pub const HERE: &str = "here";

fn evidence() -> Evidence {
    let mut evidence = Evidence::default();
    evidence.0.insert("rows".to_owned(), 3.into());
    evidence
        .0
        .insert("nothing".to_owned(), serde_json::Value::Null);
    evidence
}

fn finished(claimed: &ClaimedStep, how: AttemptResult) -> FinishedStep {
    FinishedStep {
        step: claimed.step,
        lease: claimed.lease,
        result: how,
        unverified_evidence: None,
        rules_digest: Some(bed::target("any", &[HERE]).rules_digest().into()),
    }
}

pub fn absent(claimed: &ClaimedStep) -> FinishedStep {
    finished(claimed, AttemptResult::Done(FinalOutcome::Absent, evidence()))
}

async fn claim(worker: &Ledger, target: &str, most: u32) -> Vec<ClaimedStep> {
    worker
        .claim_erasures(target, HERE, "worker-1", most, LEASE)
        .await
        .unwrap()
}
