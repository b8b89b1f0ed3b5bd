//! Decrypts the identifiers of legal holds, for workers and for staff.

use std::time::Duration;

use tokio_postgres::Row;
use tokio_postgres::types::Type;
use uuid::Uuid;

use crate::Ledger;
use crate::casework::{Casework, CaseworkError};
use crate::encryption::Keyring;
use crate::identifier_variants::{fold, normalize};
use crate::model::Identifiers;
use crate::pool::Query;

const HELD_SUBJECTS_QUERY: Query = Query {
    sql: "SELECT * FROM worker.held_subjects($1)",
    types: &[Type::TEXT],
    timeout: Duration::from_secs(5),
};
const LOG_ACCESS_QUERY: Query = Query {
    sql: "SELECT staff.log_hold_access($1, $2)",
    types: &[Type::UUID, Type::TEXT],
    timeout: Duration::from_secs(5),
};
const IDENTIFIERS_QUERY: Query = Query {
    sql: "SELECT * FROM staff.hold_identifiers($1)",
    types: &[Type::INT8],
    timeout: Duration::from_secs(3),
};

fn decrypt_spellings(keyring: &Keyring, row: &Row) -> Result<Identifiers, CaseworkError> {
    Ok(keyring.decrypt_identifiers(
        row.try_get(0)?,
        row.try_get(1)?,
        row.try_get(2)?,
        row.try_get(3)?,
    )?)
}

impl Ledger {
    /// Returns the spellings of each data subject who is under a hold at a target.
    pub async fn held_subjects(
        &self,
        keyring: &Keyring,
        target: &str,
    ) -> Result<Vec<Identifiers>, CaseworkError> {
        let rows = self.pool.query(&HELD_SUBJECTS_QUERY, &[&target]).await?;
        rows.iter()
            .map(|row| decrypt_spellings(keyring, row))
            .collect()
    }
}

impl Casework {
    /// Logs the access, and then returns whose data a hold covers.
    pub async fn reveal_hold(&self, id: Uuid) -> Result<Identifiers, CaseworkError> {
        const GONE: CaseworkError = CaseworkError::Conflict(
            "the hold's identifiers no longer exist, because it was released or its key was lost",
        );
        self.get_hold(id).await?;
        let ticket: Option<i64> = self
            .query_value(&LOG_ACCESS_QUERY, &[&id, &self.actor])
            .await?;
        if ticket.ok_or(GONE)? < 0 {
            return Err(CaseworkError::RateLimited);
        }
        let rows = self.query(&IDENTIFIERS_QUERY, &[&ticket]).await?;
        let spellings = decrypt_spellings(&self.keyring, rows.first().ok_or(GONE)?)?;
        let is_derived = |(name, value): &(&str, &str)| {
            let mut others = spellings.values(name).iter().filter(|other| other != value);
            others.any(|other| normalize(other) == *value || fold(other).as_deref() == Some(value))
        };
        Ok(spellings.iter().filter(|pair| !is_derived(pair)).collect())
    }
}
