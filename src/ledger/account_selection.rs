//! Records which of the accounts that match a privacy request belong to its data subject.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio_postgres::types::Type;
use uuid::Uuid;

use crate::casework::{Casework, CaseworkError};
use crate::pool::Query;

const SELECT_ACCOUNTS_QUERY: Query = Query {
    sql: "SELECT staff.select_accounts($1, $2, $3)",
    types: &[Type::UUID, Type::TEXT, Type::INT4_ARRAY],
    timeout: Duration::from_secs(5),
};

impl Casework {
    /// Selects accounts by their 1-based positions among the candidates, and approves the request.
    /// Without any position, the request proceeds without an account.
    pub async fn select_accounts(
        &self,
        id: Uuid,
        positions: &BTreeSet<i32>,
    ) -> Result<(), CaseworkError> {
        let positions = Vec::from_iter(positions.iter().copied());
        let code: String = self
            .query_value(&SELECT_ACCOUNTS_QUERY, &[&id, &self.actor, &positions])
            .await?;
        Err(match &*code {
            "changed" | "already" => return Ok(()),
            "unknown" => CaseworkError::NotFound,
            "out-of-range" => CaseworkError::invalid(
                "accounts",
                "use positions in the list of candidates, starting at 1",
            ),
            "only-one" => CaseworkError::invalid(
                "accounts",
                "these accounts cannot be processed together; select one, and submit a request with the identifiers of each other one",
            ),
            "own" => CaseworkError::Conflict(
                "the selection approves the request, which another user must do",
            ),
            _ => CaseworkError::Conflict("the request does not await a selection of accounts"),
        })
    }
}
