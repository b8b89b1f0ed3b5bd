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
use crate::json::encode_bytea;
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
const PARTIAL_ERASURES_QUERY: Query = Query {
    sql: "SELECT request, worker.find_partial_erasure(request, address, $2, accounts) \
          FROM jsonb_to_recordset($1) AS g (request uuid, address jsonb, accounts bytea[])",
    types: &[Type::JSONB, Type::TEXT_ARRAY],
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
    restricts_processing: bool,
}

impl History {
    fn from_row(row: &Row) -> Result<(Uuid, Self), tokio_postgres::Error> {
        let history = Self {
            submitted: row.try_get("submitted")?,
            candidates: row.try_get("candidates")?,
            selection: row.try_get("selected_accounts")?,
            shared_hashes: row.try_get("shared_hashes")?,
            age_seconds: row.try_get("age_seconds")?,
            restricts_processing: row.try_get("restricts_processing")?,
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
        // `None` stands for a request that has closed meanwhile.
        let pending = Vec::from_iter(lookups.iter().map(|(step, matches)| {
            let history = histories.get(&step.step.request)?;
            Some(PendingResolution::decrypt(
                keyring, resolution, targets, step, matches, history,
            ))
        }));
        let searches = Value::from_iter(
            pending
                .iter()
                .flatten()
                .flatten()
                .map(|p| p.partial_erasure_search(keyring)),
        );
        let yielded_names = Vec::from_iter(resolution.yields.keys());
        let mut partial_erasures: HashMap<Uuid, Option<Uuid>> = HashMap::new();
        for row in self
            .pool
            .query(&PARTIAL_ERASURES_QUERY, &[&searches, &yielded_names])
            .await?
        {
            partial_erasures.insert(row.try_get(0)?, row.try_get(1)?);
        }
        let mut records = Vec::with_capacity(lookups.len());
        let results = Vec::from_iter(pending.into_iter().map(|pending| {
            let Some(mut pending) = pending.transpose()? else {
                return Ok(Evidence::default());
            };
            pending.lookup.earlier_deletion =
                partial_erasures.remove(&pending.key.request).flatten();
            let record = pending.build_record(keyring)?;
            let evidence = record.get("evidence").and_then(Value::as_object).cloned();
            records.push(record);
            Ok(Evidence(evidence.unwrap_or_default()))
        }));
        let fingerprint = keyring.hash_key_fingerprint().to_vec();
        self.pool
            .query(&FINISH_QUERY, &[&Value::Array(records), &fingerprint])
            .await?;
        Ok(results)
    }
}

/// A lookup whose result is not stored yet.
struct PendingResolution<'a> {
    step: &'a ClaimedStep,
    key: WrappedKey,
    lookup: Lookup<'a>,
    /// The search hashes of each identifier that the lookup uses.
    address: Vec<Vec<String>>,
}

impl<'a> PendingResolution<'a> {
    fn decrypt(
        keyring: &Keyring,
        resolution: &'a Resolution,
        targets: &'a [Target],
        step: &'a ClaimedStep,
        matches: &'a [Identifiers],
        history: &History,
    ) -> Result<Self, CryptoError> {
        let key = WrappedKey {
            request: step.step.request,
            epoch: step.key_epoch,
            bytes: step.wrapped_key.clone(),
        };
        let submitted: Identifiers =
            keyring.decrypt_json(&key, IDENTIFIERS_PURPOSE, &history.submitted)?;
        let candidates = history.candidates.as_ref();
        let candidates = candidates.map(|c| keyring.decrypt_json(&key, CANDIDATES_PURPOSE, c));
        let address = Vec::from_iter(resolution.columns.values().map(|name| {
            let values = submitted.values(name).iter();
            Vec::from_iter(values.map(|value| search_hash(keyring, name, value)))
        }));
        let shared = Vec::from_iter(history.shared_hashes.iter().map(encode_bytea));
        let lookup = Lookup {
            resolution,
            targets,
            kind: step.kind,
            restricts_processing: history.restricts_processing,
            submitted,
            matches,
            earlier_candidates: candidates.transpose()?,
            earlier_deletion: None,
            selection: history.selection.clone(),
            was_shared: address
                .iter()
                .all(|hashes| hashes.iter().any(|h| shared.contains(h))),
            age: Duration::from_secs(history.age_seconds.try_into().unwrap_or(0)),
        };
        Ok(Self {
            step,
            key,
            lookup,
            address,
        })
    }

    /// Returns the arguments of `worker.find_partial_erasure`.
    fn partial_erasure_search(&self, keyring: &Keyring) -> Value {
        let earlier = self.lookup.earlier_candidates.iter().flatten();
        let known = earlier
            .chain(self.lookup.matches)
            .flat_map(Identifiers::iter);
        json!({
            "request": self.key.request,
            "address": Vec::from_iter(self.address.iter().map(|hashes| json!({"hashes": hashes}))),
            "accounts": Vec::from_iter(known.map(|(name, value)| encode_bytea(keyring.hash(name, value)))),
        })
    }

    /// Returns one element of the argument of `worker.finish_resolutions`.
    fn build_record(&self, keyring: &Keyring) -> Result<Value, CryptoError> {
        let decision = self.lookup.decide();
        let identifiers = || decision.identifiers.iter();
        Ok(json!({
            "request": self.key.request,
            "lane": self.step.step.queue,
            "lease": self.step.lease.0,
            "evidence": decision.summary,
            "identifiers": encode_bytea(keyring.encrypt_json(&self.key, IDENTIFIERS_PURPOSE, &decision.identifiers)?),
            "names": Vec::from_iter(identifiers().map(|(name, _)| name)),
            "hashes": encode_bytea(Vec::from_iter(identifiers().flat_map(|(name, value)| keyring.hash(name, value)))),
            "search_hashes": Vec::from_iter(identifiers().map(|(name, value)| search_hash(keyring, name, value))),
            "folded_hashes": Vec::from_iter(identifiers().filter_map(|(name, value)| Some(search_hash(keyring, name, &fold(value)?)))),
            "shared_hashes": decision.is_shared.then(|| self.address.concat()),
            "candidates": encode_bytea(keyring.encrypt_json(&self.key, CANDIDATES_PURPOSE, &decision.candidates)?),
            "selected_accounts": decision.selection,
            "unresolved_targets": decision.unresolved_targets,
        }))
    }
}

fn search_hash(keyring: &Keyring, name: &str, value: &str) -> String {
    encode_bytea(keyring.hash(name, &normalize(value)).split_at(16).0)
}
