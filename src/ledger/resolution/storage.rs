//! Stores the results of a worker's account lookups in the ledger: the encrypted identifiers and
//! candidates, and the keyed hashes.

use std::collections::HashMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::CANDIDATES_PURPOSE;
use super::decision::Lookup;
use crate::encryption::{CryptoError, Keyring, WrappedKey};
use crate::identifier_variants::{fold, normalize};
use crate::model::{Evidence, Identifiers};
use crate::pool::Query;
use crate::workflow_file::{Resolution, Target};
use crate::{ClaimedStep, Ledger, LedgerError};

const IDENTIFIERS_PURPOSE: &str = "identifiers";

const HISTORY_QUERY: Query = Query {
    sql: "SELECT * FROM worker.resolution_history($1)",
    types: &[Type::UUID_ARRAY],
    timeout: Duration::from_secs(5),
};
const FINISH_QUERY: Query = Query {
    sql: "SELECT worker.finish_resolutions($1) WHERE shared.require_pinned_keys(ARRAY[$2])",
    types: &[Type::JSONB, Type::BYTEA],
    timeout: Duration::from_secs(10),
};

/// A row of `worker.resolution_history`.
struct History {
    submitted: Vec<u8>,
    candidates: Option<Vec<u8>>,
    selection: Option<Vec<i32>>,
    shared_hashes: Vec<Vec<u8>>,
    age_seconds: i64,
}

impl History {
    fn from_row(row: &Row) -> Result<(Uuid, Self), tokio_postgres::Error> {
        let history = Self {
            submitted: row.try_get("submitted")?,
            candidates: row.try_get("candidates")?,
            selection: row.try_get("selected_accounts")?,
            shared_hashes: row.try_get("shared_hashes")?,
            age_seconds: row.try_get("age_seconds")?,
        };
        Ok((row.try_get("id")?, history))
    }
}

impl Ledger {
    /// Completes resolve steps, each with the accounts that its lookup found, and returns their
    /// evidence. Has no effect on a step whose lease was lost, so it is safe to repeat.
    pub async fn finish_resolutions(
        &self,
        keyring: &Keyring,
        resolution: &Resolution,
        targets: &[Target],
        lookups: &[(&ClaimedStep, &[Identifiers])],
    ) -> Result<Vec<Result<Evidence, CryptoError>>, LedgerError> {
        // Read after the lookup: if that missed an account because another request had erased it,
        // the history already shows the address as shared.
        let ids: Vec<Uuid> = lookups.iter().map(|(step, _)| step.step.request).collect();
        let rows = self.pool.query(&HISTORY_QUERY, &[&ids]).await?;
        let histories: HashMap<Uuid, History> = rows
            .iter()
            .map(History::from_row)
            .collect::<Result<_, _>>()?;
        let mut records = Vec::with_capacity(lookups.len());
        let results = lookups.iter().map(|(step, matches)| {
            let Some(history) = histories.get(&step.step.request) else {
                // The request has closed meanwhile.
                return Ok(Evidence::default());
            };
            let record = build_record(keyring, resolution, targets, step, matches, history)?;
            let evidence = record.get("evidence").and_then(Value::as_object).cloned();
            records.push(record);
            Ok(Evidence(evidence.unwrap_or_default()))
        });
        let results = results.collect();
        let fingerprint = keyring.hash_key_fingerprint().to_vec();
        self.pool
            .query(&FINISH_QUERY, &[&Value::Array(records), &fingerprint])
            .await?;
        Ok(results)
    }
}

/// Returns one element of the argument of `worker.finish_resolutions`.
fn build_record(
    keyring: &Keyring,
    resolution: &Resolution,
    targets: &[Target],
    step: &ClaimedStep,
    matches: &[Identifiers],
    history: &History,
) -> Result<Value, CryptoError> {
    let key = WrappedKey {
        request: step.step.request,
        epoch: step.key_epoch,
        bytes: step.wrapped_key.clone(),
    };
    let submitted: Identifiers =
        keyring.decrypt_json(&key, IDENTIFIERS_PURPOSE, &history.submitted)?;
    let candidates = history
        .candidates
        .as_ref()
        .map(|c| keyring.decrypt_json(&key, CANDIDATES_PURPOSE, c));
    let search_hash = |name: &str, value: &str| {
        keyring
            .hash(name, &normalize(value))
            .split_at(16)
            .0
            .to_vec()
    };
    let hashes_of =
        |name: &String| Vec::from_iter(submitted.values(name).iter().map(|v| search_hash(name, v)));
    let lookup_hashes = Vec::from_iter(resolution.columns.values().map(hashes_of));
    let lookup = Lookup {
        resolution,
        targets,
        kind: step.kind,
        submitted: &submitted,
        matches,
        earlier_candidates: candidates.transpose()?,
        selection: history.selection.clone(),
        was_shared: lookup_hashes
            .iter()
            .all(|hashes| hashes.iter().any(|h| history.shared_hashes.contains(h))),
        age: Duration::from_secs(history.age_seconds.try_into().unwrap_or(0)),
    };
    let decision = lookup.decide();
    let bytea = |bytes: Vec<u8>| format!("\\x{}", hex::encode(bytes));
    let identifiers = || decision.identifiers.iter();
    Ok(json!({
        "request": key.request,
        "lane": step.step.queue,
        "lease": step.lease.0,
        "evidence": decision.summary,
        "identifiers": bytea(keyring.encrypt_json(&key, IDENTIFIERS_PURPOSE, &decision.identifiers)?),
        "names": Vec::from_iter(identifiers().map(|(name, _)| name)),
        "hashes": bytea(identifiers().flat_map(|(name, value)| keyring.hash(name, value)).collect()),
        "search_hashes": Vec::from_iter(identifiers().map(|(name, value)| bytea(search_hash(name, value)))),
        "folded_hashes": Vec::from_iter(identifiers().filter_map(|(name, value)| Some(bytea(search_hash(name, &fold(value)?))))),
        "shared_hashes": decision.is_shared.then(|| Vec::from_iter(lookup_hashes.into_iter().flatten().map(bytea))),
        "candidates": bytea(keyring.encrypt_json(&key, CANDIDATES_PURPOSE, &decision.candidates)?),
        "selected_accounts": decision.selection,
        "unresolved_targets": decision.unresolved_targets,
    }))
}
