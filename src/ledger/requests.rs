//! Reads and lists privacy requests in the ledger database, for the API gateway. Also retires
//! (cancels) the steps that wait for a target that was removed from the configuration.
//!
//! This module only encodes parameters and decodes rows. The logic is in `functions/views.sql`,
//! where it runs in one transaction.

use std::time::Duration;

use jiff::Timestamp;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::json::{decode_error, decode_json, parse_variant, variant_name};
use super::pool::Query;
use super::types::Cursor;
use domicile_requests::model::{Channel, PrivacyRequestKind, RequestState};
use domicile_requests::view::RequestView;
use domicile_requests::workflow_file::Target;

/// The maximum number of requests whose steps are retired in one transaction.
const RETIRE_BATCH_SIZE: i32 = 1_000;
/// The maximum number of requests in one page of a list.
pub const MAX_PAGE_SIZE: u32 = 1_000;

const GET_REQUEST_QUERY: Query = Query {
    sql: "SELECT gateway.view($1)",
    types: &[Type::UUID],
    timeout: Duration::from_secs(3),
};
const RETIRE_TARGET_QUERY: Query = Query {
    sql: "SELECT gateway.retire($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::INT4],
    timeout: Duration::from_secs(5),
};
const LIST_OPEN_QUERY: Query = Query {
    sql: "SELECT * FROM gateway.list_open($1, coalesce($2, 'infinity'), coalesce($3, '-infinity'), $4, $5)",
    types: &[
        Type::TEXT_ARRAY,
        Type::TIMESTAMPTZ,
        Type::TIMESTAMPTZ,
        Type::UUID,
        Type::INT4,
    ],
    timeout: Duration::from_secs(5),
};
const LIST_CLOSED_QUERY: Query = Query {
    sql: "SELECT * FROM gateway.list_closed($1, coalesce($2, '-infinity'), $3, $4)",
    types: &[Type::TEXT, Type::TIMESTAMPTZ, Type::UUID, Type::INT4],
    timeout: Duration::from_secs(5),
};

/// A filter for the gateway's request list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListFilter {
    /// The state to list. Defaults to all non-terminal states. Terminal states can be listed only
    /// one at a time.
    pub state: Option<RequestState>,
    /// If set, only requests whose deadline is before this time. Ignored for terminal states.
    pub due_before: Option<Timestamp>,
}

/// A request in the gateway's list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestSummary {
    pub id: Uuid,
    pub kind: PrivacyRequestKind,
    /// The applicable laws. Kept as strings, because a newer gateway may use a regime that this
    /// release does not know.
    pub regimes: Vec<String>,
    pub channel: Channel,
    pub state: RequestState,
    /// The time of receipt, from which the deadlines are computed.
    pub received_at: Timestamp,
    /// The deadline for acknowledging receipt, if a law sets one.
    pub acknowledge_by: Option<Timestamp>,
    /// The legal deadline, including any extension.
    pub deadline: Timestamp,
    /// Whether the deadline was extended.
    pub extended: bool,
    pub closed_at: Option<Timestamp>,
    /// The total number of steps.
    pub steps: u32,
    /// The number of finished steps. Always 0 for a withdrawn or unreadable request.
    pub steps_done: u32,
    /// The number of unfinished steps that have failed.
    pub steps_failing: u32,
}

impl RequestSummary {
    /// Returns the pagination cursor that continues after this row.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        Cursor {
            at: self.closed_at.unwrap_or(self.deadline),
            id: self.id,
        }
    }
}

impl Ledger {
    /// Returns a request, or `None` if it does not exist.
    pub async fn get_request(&self, id: Uuid) -> Result<Option<RequestView>, LedgerError> {
        let rows = self.pool.query(&GET_REQUEST_QUERY, &[&id]).await?;
        let json: Option<serde_json::Value> = match rows.first() {
            Some(row) => row.try_get(0)?,
            None => None,
        };
        json.map(decode_json).transpose()
    }

    /// Retires one batch of the steps that wait for a target that was removed from the workflow.
    /// `actor` and the `reason` code are recorded.
    ///
    /// Returns the number of affected requests. Call it again until that is 0. Returns `None` if
    /// the workflow still has the target, or if no worker has published the target list yet.
    pub async fn retire_target(
        &self,
        target: &str,
        reason: &str,
        actor: &str,
    ) -> Result<Option<u64>, LedgerError> {
        let params: [&(dyn ToSql + Sync); 4] = [&target, &reason, &actor, &RETIRE_BATCH_SIZE];
        let rows = self.pool.query(&RETIRE_TARGET_QUERY, &params).await?;
        let retired: i32 = match rows.first() {
            Some(row) => row.try_get(0)?,
            None => return Err(decode_error()),
        };
        Ok(u64::try_from(retired).ok())
    }

    /// Returns up to `limit` requests after the cursor. Open requests are ordered by deadline, and
    /// closed requests by closing time.
    pub async fn list_requests(
        &self,
        filter: &ListFilter,
        after: Option<Cursor>,
        limit: u32,
    ) -> Result<Vec<RequestSummary>, LedgerError> {
        let page_size = i32::try_from(limit.clamp(1, MAX_PAGE_SIZE)).unwrap_or(1);
        let after_time = after.map(|a| a.at);
        let after_id = after.map_or(Uuid::nil(), |a| a.id);
        match filter.state {
            Some(state) if state.is_terminal() => self
                .pool
                .query(
                    &LIST_CLOSED_QUERY,
                    &[&variant_name(&state), &after_time, &after_id, &page_size],
                )
                .await?
                .iter()
                .map(|row| parse_summary(row, true))
                .collect(),
            open_state => {
                let states = match open_state {
                    Some(state) => vec![variant_name(&state)],
                    None => [
                        RequestState::AwaitingApproval,
                        RequestState::Open,
                        RequestState::InReview,
                        RequestState::Ready,
                    ]
                    .iter()
                    .map(variant_name)
                    .collect(),
                };
                self.pool
                    .query(
                        &LIST_OPEN_QUERY,
                        &[
                            &states,
                            &filter.due_before,
                            &after_time,
                            &after_id,
                            &page_size,
                        ],
                    )
                    .await?
                    .iter()
                    .map(|row| parse_summary(row, false))
                    .collect()
            }
        }
    }
}

/// Returns the target names and their comma-separated regions. The regions are sorted, because the
/// ledger treats a different order as a different set.
pub(super) fn target_params(targets: &[Target]) -> (Vec<&str>, Vec<String>) {
    targets
        .iter()
        .map(|t| {
            let mut regions: Vec<&str> = t.regions.iter().map(String::as_str).collect();
            regions.sort_unstable();
            regions.dedup();
            (t.name.as_str(), regions.join(","))
        })
        .unzip()
}

/// Decodes a row of `gateway.list_closed` (closed requests) if `is_closed`, and otherwise of
/// `gateway.list_open`.
pub(super) fn parse_summary(row: &Row, is_closed: bool) -> Result<RequestSummary, LedgerError> {
    let count = |column: &str| -> Result<u32, LedgerError> {
        let n: i32 = row.try_get(column)?;
        u32::try_from(n).map_err(|_| decode_error())
    };
    let state: RequestState = parse_variant(row.try_get("state")?)?;
    let steps = count("steps")?;
    Ok(RequestSummary {
        id: row.try_get("id")?,
        kind: parse_variant(row.try_get("kind")?)?,
        regimes: row.try_get("regimes")?,
        channel: parse_variant(row.try_get("channel")?)?,
        state,
        received_at: row.try_get("received_at")?,
        acknowledge_by: row.try_get("acknowledge_by")?,
        deadline: row.try_get("deadline")?,
        extended: row.try_get("extended")?,
        closed_at: if is_closed {
            row.try_get("closed_at")?
        } else {
            None
        },
        steps,
        steps_done: match state {
            RequestState::Closed | RequestState::NobodyFound | RequestState::Expired => steps,
            RequestState::Withdrawn | RequestState::Unreadable => 0,
            _ => count("steps_done")?,
        },
        steps_failing: if is_closed {
            0
        } else {
            count("steps_failing")?
        },
    })
}
