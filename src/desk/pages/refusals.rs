//! Separates refused (denied) privacy requests from other closed ones, for the status filter of the
//! list of closed requests.
//!
//! A refusal is not a state: a request that staff denied is stored as withdrawn or closed, one that
//! retained all data as closed, and one without a selected account as `nobody-found`. So the desk
//! reads batches in those states and filters them by outcome.

use domicile_ledger::desk::RequestRow;
use domicile_ledger::standby_reads::{LedgerReader, ReadResult};
use domicile_ledger::{Cursor, LedgerError};
use domicile_requests::model::{PrivacyRequestKind, RequestState};
use domicile_requests::outcome::Disposition;

use super::PAGE_SIZE;

/// The number of requests that are read per state for one page.
const BATCH_SIZE: u16 = 500;

/// One page of closed requests, newest first.
pub(super) struct ClosedPage {
    pub(super) entries: Vec<RequestRow>,
    /// Where the next page starts. A page may be short, or empty, and still have a successor.
    pub(super) next: Option<Cursor>,
}

/// Returns one page of closed requests. `state` selects them:
///
/// - `None`: the refused requests
/// - `Some`: the requests in that state, except the refused ones
pub(super) async fn list_by_outcome(
    ledger: &LedgerReader,
    state: Option<RequestState>,
    kind: Option<PrivacyRequestKind>,
    before: Option<Cursor>,
) -> Result<ReadResult<ClosedPage>, LedgerError> {
    let read = |state| async move { ledger.list_closed(&[state], kind, before, BATCH_SIZE).await };
    let first = read(state.unwrap_or(RequestState::Withdrawn)).await?;
    let (mut as_of, mut batches) = (first.as_of, vec![first.value]);
    if state.is_none() {
        for state in [RequestState::Closed, RequestState::NobodyFound] {
            let batch = read(state).await?;
            as_of = as_of.min(batch.as_of);
            batches.push(batch.value);
        }
    }
    let page = merge_batches(batches, state.is_none());
    Ok(ReadResult { value: page, as_of })
}

/// Merges batches into one page, newest first. Keeps only the refused requests if `refused` is
/// true, and only the others if it is false.
fn merge_batches(batches: Vec<Vec<RequestRow>>, refused: bool) -> ClosedPage {
    let order = |cursor: Cursor| (cursor.at, cursor.id);
    // Beyond the end of a full batch, entries of that batch's state are missing.
    let full = batches
        .iter()
        .filter_map(|batch| batch.get(usize::from(BATCH_SIZE) - 1));
    let mut next = full
        .map(RequestRow::cursor)
        .max_by_key(|cursor| order(*cursor));
    let mut entries: Vec<RequestRow> = batches.into_iter().flatten().collect();
    entries.retain(|entry| {
        (entry.disposition() == Disposition::Refused) == refused
            && Some(order(entry.cursor())) >= next.map(order)
    });
    entries.sort_by_key(|entry| std::cmp::Reverse(order(entry.cursor())));
    if entries.len() > usize::from(PAGE_SIZE) {
        entries.truncate(usize::from(PAGE_SIZE));
        next = entries.last().map(RequestRow::cursor);
    }
    ClosedPage { entries, next }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::json;
    use uuid::Uuid;

    use super::*;

    fn closed_at(second: u16, refused: bool) -> RequestRow {
        let at = Timestamp::from_second(second.into()).unwrap();
        let entry = json!({
            "id": Uuid::from_u128(second.into()), "kind": "deletion", "regimes": [], "channel": "api", "state": "withdrawn",
            "received_at": at, "deadline": at, "extended": false, "closed_at": at,
            "outcome_inputs": {"kind": "deletion", "regimes": [], "state": "withdrawn", "steps": [], "decision": {"outcome": refused.then_some("refused")}},
        });
        serde_json::from_value(entry).unwrap()
    }

    #[test]
    fn page_stops_at_end_of_full_batch() {
        let full: Vec<RequestRow> = (100..100 + BATCH_SIZE)
            .rev()
            .map(|s| closed_at(s, s == 200))
            .collect();
        let short = vec![closed_at(900, true), closed_at(50, true)];
        let page = merge_batches(vec![full.clone(), short], true);
        let seconds: Vec<i64> = page
            .entries
            .iter()
            .map(|e| e.cursor().at.as_second())
            .collect();
        assert_eq!(seconds, [900, 200]);
        assert_eq!(page.next, Some(closed_at(100, false).cursor()));

        let others = merge_batches(vec![full], false);
        assert_eq!(others.entries.len(), usize::from(PAGE_SIZE));
        assert_eq!(others.next, Some(closed_at(550, false).cursor()));
    }
}
