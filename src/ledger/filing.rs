//! Gateway queries that read and list requests and retire removed targets, and the JSON helpers
//! that all queries share.
//!
//! This module only encodes parameters and decodes rows. The logic is in `functions/gateway.sql`,
//! where it runs in one transaction.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::pool::Call;
use super::types::{Cursor, ListFilter, Listed, RequestView};
use crate::model::State;
use crate::workflow_file::Target;

/// The maximum number of requests whose steps are retired in one transaction.
const RETIRED_AT_ONCE: i32 = 1_000;
/// The maximum number of requests in one page of a list.
pub const MOST_LISTED: u32 = 1_000;

const READ: Call = Call {
    sql: "SELECT gateway.view($1)",
    types: &[Type::UUID],
    limit: Duration::from_secs(3),
};
const RETIRE: Call = Call {
    sql: "SELECT gateway.retire($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::INT4],
    limit: Duration::from_secs(5),
};
const LIST_OPEN: Call = Call {
    sql: "SELECT * FROM gateway.list_open($1, coalesce($2, 'infinity'), coalesce($3, '-infinity'), $4, $5)",
    types: &[
        Type::TEXT_ARRAY,
        Type::TIMESTAMPTZ,
        Type::TIMESTAMPTZ,
        Type::UUID,
        Type::INT4,
    ],
    limit: Duration::from_secs(5),
};
const LIST_ENDED: Call = Call {
    sql: "SELECT * FROM gateway.list_ended($1, coalesce($2, '-infinity'), $3, $4)",
    types: &[Type::TEXT, Type::TIMESTAMPTZ, Type::UUID, Type::INT4],
    limit: Duration::from_secs(5),
};

impl Ledger {
    /// Returns a request, or `None` if it does not exist.
    pub async fn read(&self, id: Uuid) -> Result<Option<RequestView>, LedgerError> {
        let rows = self.pool.rows(&READ, &[&id]).await?;
        let found: Option<serde_json::Value> = match rows.first() {
            Some(row) => row.try_get(0)?,
            None => None,
        };
        found.map(view).transpose()
    }

    /// Retires one batch of the steps that wait for a target that was removed from the workflow.
    /// `actor` and the `reason` code are recorded.
    ///
    /// Returns the number of affected requests. Call it again until that is 0. Returns `None` if
    /// the workflow still has the target, or if no worker has published the target list yet.
    pub async fn retire(
        &self,
        target: &str,
        reason: &str,
        who: &str,
    ) -> Result<Option<u64>, LedgerError> {
        let of: [&(dyn ToSql + Sync); 4] = [&target, &reason, &who, &RETIRED_AT_ONCE];
        let rows = self.pool.rows(&RETIRE, &of).await?;
        let ended: i32 = match rows.first() {
            Some(row) => row.try_get(0)?,
            None => return Err(not_understood()),
        };
        Ok(u64::try_from(ended).ok())
    }

    /// Returns up to `limit` requests after the cursor. Open requests are ordered by deadline, and
    /// closed requests by closing time.
    pub async fn list(
        &self,
        filter: &ListFilter,
        after: Option<Cursor>,
        limit: u32,
    ) -> Result<Vec<Listed>, LedgerError> {
        let most = i32::try_from(limit.clamp(1, MOST_LISTED)).unwrap_or(1);
        let after_time = after.map(|a| a.at);
        let after_id = after.map_or(Uuid::nil(), |a| a.id);
        match filter.state {
            Some(state) if state.has_ended() => self
                .pool
                .rows(&LIST_ENDED, &[&word(&state), &after_time, &after_id, &most])
                .await?
                .iter()
                .map(|row| listed(row, true))
                .collect(),
            open => {
                let states = match open {
                    Some(state) => vec![word(&state)],
                    None => [
                        State::AwaitingApproval,
                        State::Open,
                        State::InReview,
                        State::Ready,
                    ]
                    .iter()
                    .map(word)
                    .collect(),
                };
                self.pool
                    .rows(
                        &LIST_OPEN,
                        &[&states, &filter.due_before, &after_time, &after_id, &most],
                    )
                    .await?
                    .iter()
                    .map(|row| listed(row, false))
                    .collect()
            }
        }
    }
}

/// Returns the target names and their comma-separated regions. The regions are sorted, because the
/// ledger treats a different order as a different set.
pub(super) fn steps(targets: &[Target]) -> (Vec<&str>, Vec<String>) {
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

fn listed(row: &Row, ended: bool) -> Result<Listed, LedgerError> {
    let number = |column: &str| -> Result<u32, LedgerError> {
        let n: i32 = row.try_get(column)?;
        u32::try_from(n).map_err(|_| not_understood())
    };
    let state: State = from_word(row.try_get("state")?)?;
    let steps = number("steps")?;
    Ok(Listed {
        id: row.try_get("id")?,
        kind: from_word(row.try_get("kind")?)?,
        regimes: row.try_get("regimes")?,
        channel: from_word(row.try_get("channel")?)?,
        state,
        received_at: row.try_get("received_at")?,
        acknowledge_by: row.try_get("acknowledge_by")?,
        deadline: row.try_get("deadline")?,
        extended: row.try_get("extended")?,
        closed_at: if ended {
            row.try_get("closed_at")?
        } else {
            None
        },
        steps,
        steps_done: match state {
            State::Closed | State::NobodyFound | State::Expired => steps,
            State::Withdrawn | State::Unreadable => 0,
            _ => number("steps_done")?,
        },
        steps_failing: if ended { 0 } else { number("steps_failing")? },
    })
}

/// Returns the serde name of a unit enum variant.
pub(crate) fn word<T: Serialize>(value: &T) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => word,
        // The ledger's constraints reject an empty string.
        _ => String::new(),
    }
}

fn from_word<T: DeserializeOwned>(word: String) -> Result<T, LedgerError> {
    view(serde_json::Value::String(word))
}

/// Deserializes a JSON value that the ledger returned.
pub(super) fn view<T: DeserializeOwned>(value: serde_json::Value) -> Result<T, LedgerError> {
    // Discard the parser's error, because it quotes the value.
    serde_json::from_value(value).map_err(|_| not_understood())
}

/// Returns the error for a result that cannot be decoded, for example a request kind that only a
/// newer gateway knows.
pub(super) fn not_understood() -> LedgerError {
    LedgerError::Refused("DR005".to_owned())
}
