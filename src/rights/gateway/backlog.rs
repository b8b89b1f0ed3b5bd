//! Reads the request backlog from the ledger, and estimates the next retry time of each target with
//! failed steps.
//!
//! The API, the metrics and `kubectl domicile requests` all report these counts. They never
//! identify an individual request.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::answers::Tally;
use domicile_ledger::model::RequestState;
use domicile_ledger::{Ledger, LedgerError, ListFilter, StepState};

/// Number of open requests, earliest deadline first, that are scanned for failing steps.
const URGENT: u32 = 100;
/// Number of failing requests whose steps are read.
const READ: usize = 8;

/// Returns the current request counts.
pub async fn count(ledger: &Ledger) -> Result<Tally, LedgerError> {
    let mut tally = Tally::from(ledger.counts().await?);
    let fails = |t: &super::answers::TargetTally| t.last_failure.is_some() && t.held_up.is_none();
    if tally.targets.iter().any(fails) {
        let tries = next_tries(ledger).await?;
        for target in tally.targets.iter_mut().filter(|t| fails(t)) {
            target.next_try = tries.get(&target.target).copied();
        }
    }
    Ok(tally)
}

/// Returns each target's earliest scheduled retry among the most urgent failing requests.
async fn next_tries(ledger: &Ledger) -> Result<BTreeMap<String, Timestamp>, LedgerError> {
    let open = ListFilter {
        state: Some(RequestState::Open),
        due_before: None,
    };
    let urgent = ledger.list_requests(&open, None, URGENT).await?;
    let failing = urgent.iter().filter(|r| r.steps_failing > 0);
    let mut tries: BTreeMap<String, Timestamp> = BTreeMap::new();
    for request in failing.take(READ) {
        // The request may have been removed since it was listed.
        let Some(view) = ledger.get_request(request.id).await? else {
            continue;
        };
        for step in view.steps {
            let waits = step.state == StepState::Waiting && !step.settling;
            if let Some(at) = step.due_at.filter(|_| waits) {
                let next = tries.entry(step.target).or_insert(at);
                *next = at.min(*next);
            }
        }
    }
    Ok(tries)
}
