//! Decrypts the identifiers of legal holds, for workers and for staff, and adds those of their accounts.

use std::time::Duration;

use serde_json::{Value, json};
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::coverage::{hash_key_parts, list_names, list_spellings};
use crate::casework::{Casework, CaseworkError};
use crate::encryption::{IDENTIFIERS_PURPOSE, Keyring, WrappedKey};
use crate::json::encode_bytea;
use crate::pool::Query;
use crate::{Ledger, LedgerError};
use domicile_requests::identifier_variants::{fold, normalize};
use domicile_requests::model::Identifiers;
use domicile_requests::workflow_file::Workflow;

const HELD_SUBJECTS_QUERY: Query = Query {
    sql: "SELECT *, worker.waived_names(id) FROM worker.held_subjects($1)",
    types: &[Type::TEXT],
    timeout: Duration::from_secs(5),
};
const UNRESOLVED_QUERY: Query = Query {
    sql: "SELECT * FROM worker.unresolved_holds()",
    types: &[],
    timeout: Duration::from_secs(5),
};
const HELD_DELETIONS_QUERY: Query = Query {
    sql: "SELECT * FROM worker.held_deletions($1)",
    types: &[Type::UUID],
    timeout: Duration::from_secs(5),
};
const MISSING_HOLDS_QUERY: Query = Query {
    sql: "SELECT gateway.report_missing_holds($1)",
    types: &[Type::BOOL],
    timeout: Duration::from_secs(5),
};
const RESOLVE_QUERY: Query = Query {
    sql: "SELECT worker.resolve_holds($1)",
    types: &[Type::JSONB],
    timeout: Duration::from_secs(10),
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

/// A hold that a worker enforces.
pub struct ActiveHold {
    pub id: Uuid,
    pub spellings: Identifiers,
    /// The current names of the identifiers that staff have stated the data subject not to have.
    waived_names: Vec<String>,
}

impl ActiveHold {
    /// Returns whether the hold tells if a rule with these identifiers selects its data subject. If not,
    /// the rule is newer than the hold.
    #[must_use]
    pub fn can_evaluate(&self, names: &[String]) -> bool {
        names.iter().any(|name| self.spellings.has(name))
            || names.iter().all(|name| self.waived_names.contains(name))
    }
}

/// A hold whose accounts are due for a lookup.
pub struct UnresolvedHold {
    key: WrappedKey,
    ciphertext: Vec<u8>,
    pub spellings: Identifiers,
    /// Whether this is its first lookup.
    pub is_new: bool,
}

impl UnresolvedHold {
    #[must_use]
    pub fn id(&self) -> Uuid {
        self.key.request
    }
}

impl Ledger {
    /// Returns a page of the holds that await a lookup.
    pub async fn unresolved_holds(
        &self,
        keyring: &Keyring,
    ) -> Result<Vec<UnresolvedHold>, CaseworkError> {
        let rows = self.pool.query(&UNRESOLVED_QUERY, &[]).await?;
        let parse = |row: &Row| {
            let key = WrappedKey {
                request: row.try_get(0)?,
                epoch: row.try_get(1)?,
                bytes: row.try_get(2)?,
            };
            Ok(UnresolvedHold {
                key,
                ciphertext: row.try_get(3)?,
                is_new: row.try_get(4)?,
                spellings: decrypt_spellings(keyring, row)?,
            })
        };
        rows.iter().map(parse).collect()
    }

    /// Returns the identifiers of the open deletions that match a hold, and have found an account. Skips
    /// those whose key was lost.
    pub async fn held_deletions(
        &self,
        keyring: &Keyring,
        hold: &UnresolvedHold,
    ) -> Result<Vec<Identifiers>, CaseworkError> {
        let rows = self
            .pool
            .query(&HELD_DELETIONS_QUERY, &[&hold.key.request])
            .await?;
        Ok(rows
            .iter()
            .filter_map(|row| decrypt_spellings(keyring, row).ok())
            .collect())
    }

    /// Suspends or resumes erasures and manual deletion tasks in all clusters, according to [`Workflow::suspends_erasures`].
    pub async fn report_missing_holds(&self, workflow: &Workflow) -> Result<(), LedgerError> {
        self.pool
            .query(&MISSING_HOLDS_QUERY, &[&workflow.suspends_erasures()])
            .await?;
        Ok(())
    }

    /// Records the lookups of holds, each with the identifiers to add.
    pub async fn resolve_holds(
        &self,
        keyring: &Keyring,
        results: &[(UnresolvedHold, Identifiers)],
    ) -> Result<(), CaseworkError> {
        let mut records = Vec::new();
        for (hold, added) in results {
            let mut spellings = list_spellings(added, &[]);
            let (hashes, fingerprint) = keyring.hash_spellings(&spellings);
            spellings.merge(&hold.spellings);
            let ciphertext = keyring.encrypt_json(&hold.key, IDENTIFIERS_PURPOSE, &spellings)?;
            records.push(json!({
                "id": hold.key.request,
                "old_spellings": encode_bytea(&hold.ciphertext),
                "spellings": (!added.is_empty()).then(|| encode_bytea(ciphertext)),
                "hashes": Vec::from_iter(hashes.iter().map(encode_bytea)),
                "key_fingerprint": encode_bytea(fingerprint),
                "key_parts": hash_key_parts(keyring, &spellings),
                "names": list_names(&spellings),
            }));
        }
        self.pool
            .query(&RESOLVE_QUERY, &[&Value::Array(records)])
            .await?;
        Ok(())
    }

    /// Returns the spellings of each data subject who is under a hold at a target.
    pub async fn held_subjects(
        &self,
        keyring: &Keyring,
        target: &str,
    ) -> Result<Vec<Identifiers>, CaseworkError> {
        let holds = self.active_holds(keyring, target).await?;
        Ok(holds.into_iter().map(|hold| hold.spellings).collect())
    }

    /// Returns the holds that cover a target.
    pub async fn active_holds(
        &self,
        keyring: &Keyring,
        target: &str,
    ) -> Result<Vec<ActiveHold>, CaseworkError> {
        let rows = self.pool.query(&HELD_SUBJECTS_QUERY, &[&target]).await?;
        let scheme = keyring.scheme();
        let rename = |name: String| scheme.renames.get(&name).cloned().unwrap_or(name);
        let parse = |row: &Row| {
            let waived_names: Vec<String> = row.try_get("waived_names")?;
            Ok(ActiveHold {
                id: row.try_get("id")?,
                spellings: decrypt_spellings(keyring, row)?,
                waived_names: waived_names.into_iter().map(rename).collect(),
            })
        };
        rows.iter().map(parse).collect()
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
