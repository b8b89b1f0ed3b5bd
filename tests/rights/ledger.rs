//! Tests the ledger on a real PostgreSQL server: accepted requests are durable, a claimed step
//! belongs to one worker, a closed request has evidence, and each role has only the privileges that
//! it needs.

mod actions;
pub mod audit_log;
mod claims;
mod clusters;
mod connections;
mod demand;
mod demand_errors;
mod desk_queries;
mod durability;
mod export_waits;
mod exports;
pub mod failover_pair;
mod final_states;
pub mod fixture;
pub mod ledger_fixture;
mod migration_under_load;
mod omissions;
mod operations;
mod previous_release;
mod register;
mod released_ledgers;
mod released_requests;
mod repetitions;
mod requests;
mod responses;
mod roles;
mod scale;
mod schema;
mod store_load;
mod suppression;
pub mod template;
mod uncertain_outcomes;
mod upgrades;

use std::time::Duration;

use domicile::ledger::{AttemptResult, ClaimedStep, FinishedStep, Ledger};
use domicile::requests::evidence::{Evidence, Fact};
use domicile::requests::model::FinalOutcome;

use crate::claiming::Claiming as _;

/// Longer than the test timeout, so that no lease expires by accident.
const LEASE_DURATION: Duration = Duration::from_secs(600);
/// The region of the test targets and workers.
pub const REGION: &str = "here";

fn sample_evidence() -> Evidence {
    let mut evidence = Evidence::default();
    evidence.record(Fact::Unknown("rows".to_owned(), 3.into()));
    evidence.record(Fact::Unknown("nothing".to_owned(), serde_json::Value::Null));
    evidence
}

fn step_result(claimed: &ClaimedStep, result: AttemptResult) -> FinishedStep {
    FinishedStep {
        step: claimed.step,
        lease: claimed.lease,
        result,
        unverified_evidence: None,
        rules_digest: Some(fixture::target("any", &[REGION]).rules_digest().into()),
    }
}

pub fn absent_result(claimed: &ClaimedStep) -> FinishedStep {
    step_result(
        claimed,
        AttemptResult::Done(FinalOutcome::Absent, sample_evidence()),
    )
}

async fn claim_steps(worker: &Ledger, target: &str, limit: u32) -> Vec<ClaimedStep> {
    worker
        .claim_erasures(target, REGION, "worker-1", limit, LEASE_DURATION)
        .await
        .unwrap()
}
