//! Reads the counts of unfinished privacy requests from the ledger. For each target with failed
//! steps, it also estimates when the next retry is due.
//!
//! The API, the metrics and `kubectl domicile requests` all report these counts. They never
//! identify an individual request.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::api_types::RequestCounts;
use domicile_ledger::{Ledger, LedgerError, ListFilter};
use domicile_requests::model::RequestState;
use domicile_requests::view::StepState;

/// Number of open requests, earliest deadline first, that are scanned for failing steps.
const MAX_REQUESTS_SCANNED: u32 = 100;
/// Number of failing requests whose steps are read.
const MAX_REQUESTS_READ: usize = 8;

/// Returns the current request counts.
pub async fn read_counts(ledger: &Ledger) -> Result<RequestCounts, LedgerError> {
    let mut counts = RequestCounts::from(ledger.counts().await?);
    let has_failed_steps =
        |t: &super::api_types::TargetCounts| t.last_failure.is_some() && t.held_up.is_none();
    if counts.targets.iter().any(has_failed_steps) {
        let retry_times = next_retry_times(ledger).await?;
        for target in counts.targets.iter_mut().filter(|t| has_failed_steps(t)) {
            target.next_try = retry_times.get(&target.target).copied();
        }
    }
    Ok(counts)
}

/// Returns each target's earliest scheduled retry among the most urgent failing requests.
async fn next_retry_times(ledger: &Ledger) -> Result<BTreeMap<String, Timestamp>, LedgerError> {
    let open = ListFilter {
        state: Some(RequestState::Open),
        due_before: None,
    };
    let urgent = ledger
        .list_requests(&open, None, MAX_REQUESTS_SCANNED)
        .await?;
    let failing = urgent.iter().filter(|r| r.steps_failing > 0);
    let mut retry_times: BTreeMap<String, Timestamp> = BTreeMap::new();
    for request in failing.take(MAX_REQUESTS_READ) {
        // The request may have been removed since it was listed.
        let Some(view) = ledger.get_request(request.id).await? else {
            continue;
        };
        for step in view.steps {
            let awaits_retry = step.state == StepState::Waiting && !step.settling;
            if let Some(at) = step.due_at.filter(|_| awaits_retry) {
                let next = retry_times.entry(step.target).or_insert(at);
                *next = at.min(*next);
            }
        }
    }
    Ok(retry_times)
}
