//! Assigns open privacy requests to staff members, and lists the requests of one assignee. An
//! assignment organizes the work, and neither grants nor restricts access.

use std::time::Duration;

use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use crate::casework::{Casework, CaseworkError, is_single_line};
use crate::json::variant_name;
use crate::pool::Query;
use crate::requests::parse_summary;
use crate::{Cursor, Ledger, LedgerError, ListFilter, RequestSummary};

/// The length of the longest email address.
pub const MAX_ASSIGNEE_CHARS: usize = 254;

const ASSIGN_QUERY: Query = Query {
    sql: "SELECT staff.assign($1, $2, $3)",
    types: &[Type::UUID, Type::TEXT, Type::TEXT],
    timeout: Duration::from_secs(5),
};
const LIST_ASSIGNED_QUERY: Query = Query {
    sql: "SELECT * FROM staff.assigned_requests($1, NULL, $2, $3, $4, $5, $6)",
    types: &[
        Type::TEXT_ARRAY,
        Type::TIMESTAMPTZ,
        Type::TIMESTAMPTZ,
        Type::UUID,
        Type::INT4,
        Type::TEXT,
    ],
    timeout: Duration::from_secs(5),
};

/// Strips the prefixes that distinguish users from certificates (`user/`) and desk users from other
/// users (`desk:`). Assignees are stored in this form.
#[must_use]
pub fn display_name(actor: &str) -> &str {
    let actor = actor.strip_prefix("user/").unwrap_or(actor);
    actor.strip_prefix("desk:").unwrap_or(actor)
}

impl Casework {
    /// Sets or removes the assignee of an open request.
    pub async fn assign(&self, id: Uuid, assignee: Option<&str>) -> Result<(), CaseworkError> {
        let assignee = assignee.map(|name| display_name(name.trim()));
        if assignee.is_some_and(|name| !is_single_line(name, MAX_ASSIGNEE_CHARS)) {
            let remedy = format!("enter a user name of 1 to {MAX_ASSIGNEE_CHARS} characters");
            return Err(CaseworkError::invalid("assignee", remedy));
        }
        self.apply(&ASSIGN_QUERY, &[&id, &self.actor, &assignee])
            .await
    }
}

impl Ledger {
    /// Like [`Self::list_requests`], for the open requests that are assigned to `actor`.
    pub async fn list_assigned(
        &self,
        actor: &str,
        filter: &ListFilter,
        after: Option<Cursor>,
        limit: u32,
    ) -> Result<Vec<RequestSummary>, LedgerError> {
        let params: [&(dyn ToSql + Sync); 6] = [
            &filter.state.map(|state| vec![variant_name(&state)]),
            &filter.due_before,
            &after.map(|after| after.at),
            &after.map_or(Uuid::nil(), |after| after.id),
            &i32::try_from(limit).unwrap_or(i32::MAX),
            &display_name(actor),
        ];
        let rows = self.pool.query(&LIST_ASSIGNED_QUERY, &params).await?;
        rows.iter().map(|row| parse_summary(row, false)).collect()
    }
}
