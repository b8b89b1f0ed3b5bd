//! Applies user actions, such as approving, refusing and extending, to the privacy requests in the
//! ledger database. The callers are the API gateway and the desk. SQLSTATEs that start with `DR`
//! are defined by the ledger.
//!
//! This module only encodes actions and decodes their outcomes. `functions/actions.sql` decides
//! whether an action is allowed, and writes the audit entry in the same transaction.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::json::{decode_error, decode_json, variant_name};
use super::pool::Query;
use super::types::ActionOutcome;
use domicile_requests::actions::{AuditEvent, RequestAction, SentLetter};
use domicile_requests::model::RequestState;

const ACTION_QUERY: Query = Query {
    sql: "SELECT to_jsonb(gateway.act($1, $2, $3))",
    types: &[Type::UUID, Type::TEXT, Type::JSONB],
    timeout: Duration::from_secs(5),
};
const TRACKED_ACTION_QUERY: Query = Query {
    sql: "SELECT to_jsonb(gateway.act_tracked($1, $2, $3))",
    ..ACTION_QUERY
};
/// Returns JSON in which `answer` is the outcome code. `moved` means that the request has changed,
/// and `deed` is then the audit entry of that change.
const CONDITIONAL_ACTION_QUERY: Query = Query {
    sql: "SELECT desk.act($1, $2, $3, $4, $5)",
    types: &[Type::UUID, Type::TEXT, Type::JSONB, Type::TEXT, Type::INT8],
    timeout: Duration::from_secs(5),
};

const BULK_ACTION_QUERY: Query = Query {
    sql: "SELECT desk.act_in_bulk($1, $2, $3, $4)",
    types: &[Type::UUID_ARRAY, Type::TEXT, Type::JSONB, Type::TEXT],
    timeout: Duration::from_secs(10),
};

/// The version of a request that a user saw, for optimistic concurrency control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVersion {
    pub state: RequestState,
    /// The ID of the last audit entry that changed the request, or 0 if there is none.
    pub last_entry_id: i64,
}

/// The outcome of an action that is conditional on a [`RequestVersion`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConditionalOutcome {
    /// The version matched, and the action was attempted with this outcome.
    Attempted(ActionOutcome),
    /// The request has changed, so nothing was done. Holds the latest user action, or `None` if the
    /// state changed without one.
    Conflict(Option<AuditEvent>),
}

/// The outcome of a bulk action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct BulkOutcome {
    /// The number of requests to which the action was applied.
    pub changed: u32,
    /// The number of requests that the acting user submitted, and that another user must therefore
    /// approve.
    #[serde(default)]
    #[serde(rename = "own")]
    pub needs_other_approver: u32,
    /// The number of remaining requests, which were left unchanged, for example because their state
    /// had changed.
    #[serde(rename = "others")]
    pub skipped: u32,
}

impl Ledger {
    /// Applies an action on behalf of `actor`, whom the caller has authorized. On return, the
    /// change and its audit entry are replicated to the quorum. See [`RequestAction`] for
    /// action-specific errors.
    pub async fn apply_action(
        &self,
        id: Uuid,
        actor: &str,
        action: &RequestAction,
    ) -> Result<ActionOutcome, LedgerError> {
        let response = self
            .query_json(&ACTION_QUERY, &[&id, &actor, &encode_action(action)?])
            .await?;
        parse_outcome(response.as_str())
    }

    /// Enables response tracking and then applies a user action as [`Self::apply_action`] does. For
    /// the gateway of a workflow with a desk. With response tracking, a closed request keeps its
    /// contact address until the final response to the data subject is recorded.
    pub async fn apply_action_tracked(
        &self,
        id: Uuid,
        actor: &str,
        action: &RequestAction,
    ) -> Result<ActionOutcome, LedgerError> {
        let response = self
            .query_json(
                &TRACKED_ACTION_QUERY,
                &[&id, &actor, &encode_action(action)?],
            )
            .await?;
        parse_outcome(response.as_str())
    }

    /// Applies an action from the desk, only if the request still has the `expected` version. A
    /// repeated call applies the action only once. `content` is the letter that the action marks as sent.
    pub async fn apply_action_if_unchanged(
        &self,
        id: Uuid,
        actor: &str,
        action: &RequestAction,
        expected: RequestVersion,
        content: Option<&SentLetter>,
    ) -> Result<ConditionalOutcome, LedgerError> {
        let mut action = encode_action(action)?;
        if let Some(content) = content {
            action["content"] = serde_json::json!(content);
        }
        let params: [&(dyn ToSql + Sync); 5] = [
            &id,
            &actor,
            &action,
            &variant_name(&expected.state),
            &expected.last_entry_id,
        ];
        let response = self.query_json(&CONDITIONAL_ACTION_QUERY, &params).await?;
        match response.get("answer").and_then(Value::as_str) {
            Some("moved") => {
                let event = response.get("deed").cloned();
                Ok(ConditionalOutcome::Conflict(
                    event.map(decode_json).transpose()?,
                ))
            }
            other => parse_outcome(other).map(ConditionalOutcome::Attempted),
        }
    }

    /// Applies an action from the desk to those requests that are still in `expected_state`, in one
    /// transaction.
    pub async fn apply_bulk_action(
        &self,
        ids: &[Uuid],
        actor: &str,
        action: &RequestAction,
        expected_state: RequestState,
    ) -> Result<BulkOutcome, LedgerError> {
        let params: [&(dyn ToSql + Sync); 4] = [
            &ids,
            &actor,
            &encode_action(action)?,
            &variant_name(&expected_state),
        ];
        decode_json(self.query_json(&BULK_ACTION_QUERY, &params).await?)
    }

    async fn query_json(
        &self,
        query: &Query,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<Value, LedgerError> {
        let rows = self.pool.query(query, params).await?;
        let row = rows.first().ok_or_else(decode_error)?;
        Ok(row.try_get(0)?)
    }
}

fn encode_action(action: &RequestAction) -> Result<Value, LedgerError> {
    serde_json::to_value(action).map_err(|_| decode_error())
}

/// Decodes the outcome code that the SQL functions return for an action.
pub(super) fn parse_outcome(code: Option<&str>) -> Result<ActionOutcome, LedgerError> {
    match code {
        Some("changed") => Ok(ActionOutcome::Applied),
        Some("already") => Ok(ActionOutcome::AlreadyApplied),
        Some("too-late") => Ok(ActionOutcome::TooLate),
        Some("unknown") => Ok(ActionOutcome::NotFound),
        Some("own") => Ok(ActionOutcome::SelfApprovalDenied),
        Some("no-replacement") => Ok(ActionOutcome::NoReplacement),
        _ => Err(decode_error()),
    }
}
