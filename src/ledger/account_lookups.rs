//! Stores the results of a worker's account lookups in the ledger: the encrypted identifiers and
//! candidates, and the keyed hashes.

use std::collections::HashMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use uuid::Uuid;

use crate::encryption::{
    CANDIDATES_PURPOSE, CryptoError, IDENTIFIERS_PURPOSE, Keyring, WrappedKey, hold_forms,
};
use crate::json::encode_bytea;
use crate::pool::Query;
use crate::types::KeyedHash;
use crate::{ClaimedStep, Ledger, LedgerError};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::Identifiers;
use domicile_requests::resolution::decision::Lookup;
use domicile_requests::resolution::details::AccountDetails;
use domicile_requests::resolution::{AccountSearch, FoundAccounts, account_key};
use domicile_requests::workflow_file::{Resolution, Target};

const HISTORY_QUERY: Query = Query {
    sql: "SELECT * FROM worker.resolution_state($1)",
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

/// A row of `worker.resolution_state`.
struct History {
    submitted: Vec<u8>,
    candidates: Option<Vec<u8>>,
    selection: Option<Vec<i32>>,
    shared_hashes: Vec<Vec<u8>>,
    age_seconds: i64,
    restricts_processing: bool,
    contradicted: bool,
    resolver_changed: bool,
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
            contradicted: row.try_get("contradicted")?,
            resolver_changed: row.try_get("resolver_changed")?,
        };
        Ok((row.try_get("id")?, history))
    }

    /// Returns the submitted identifiers, and the candidates if a lookup has finished.
    fn decrypt(
        &self,
        keyring: &Keyring,
        key: &WrappedKey,
    ) -> Result<(Identifiers, Option<Vec<Identifiers>>), CryptoError> {
        let submitted =
            keyring.decrypt_identifiers(key.request, key.epoch, &key.bytes, &self.submitted)?;
        let candidates = self
            .candidates
            .as_ref()
            .map(|c| keyring.decrypt_candidates(key, c));
        Ok((
            submitted,
            candidates.transpose()?.map(|(accounts, _)| accounts),
        ))
    }
}

impl Ledger {
    async fn read_histories(&self, ids: Vec<Uuid>) -> Result<HashMap<Uuid, History>, LedgerError> {
        let rows = self.pool.query(&HISTORY_QUERY, &[&ids]).await?;
        Ok(rows
            .iter()
            .map(History::from_row)
            .collect::<Result<_, _>>()?)
    }

    /// Returns what to look up for each resolve step. The search is empty if the request has closed
    /// or is unreadable.
    pub async fn account_searches(
        &self,
        keyring: &Keyring,
        steps: &[&ClaimedStep],
    ) -> Result<Vec<AccountSearch>, LedgerError> {
        let histories = self
            .read_histories(steps.iter().map(|step| step.step.request).collect())
            .await?;
        let search = |step: &ClaimedStep| {
            let (submitted, known) = histories
                .get(&step.step.request)?
                .decrypt(keyring, &step.request_key())
                .ok()?;
            Some(AccountSearch {
                submitted,
                known: known.unwrap_or_default(),
            })
        };
        Ok(Vec::from_iter(
            steps.iter().map(|step| search(step).unwrap_or_default()),
        ))
    }

    /// Completes resolve steps, each with the accounts that its lookup found, and returns their
    /// evidence. Has no effect on a step whose lease was lost, so it is safe to repeat.
    pub async fn finish_resolutions(
        &self,
        keyring: &Keyring,
        resolution: &Resolution,
        targets: &[Target],
        lookups: &[(&ClaimedStep, &FoundAccounts)],
    ) -> Result<Vec<Result<Evidence, CryptoError>>, LedgerError> {
        // Read after the lookup: if that missed an account because another request had erased it,
        // the history already shows the address as shared.
        let ids: Vec<Uuid> = lookups.iter().map(|(step, _)| step.step.request).collect();
        let histories = self.read_histories(ids).await?;
        // `None` stands for a request that has closed meanwhile.
        let pending = Vec::from_iter(lookups.iter().map(|(step, found)| {
            let history = histories.get(&step.step.request)?;
            Some(PendingResolution::decrypt(
                keyring, resolution, targets, step, found, history,
            ))
        }));
        let searches = Value::from_iter(
            pending
                .iter()
                .flatten()
                .flatten()
                .map(|p| p.partial_erasure_search(keyring)),
        );
        let scheme = keyring.scheme();
        let yielded_names =
            Vec::from_iter(resolution.yields.keys().flat_map(|name| scheme.names(name)));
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
            let evidence = record.get("evidence").cloned().map(serde_json::from_value);
            records.push(record);
            Ok(evidence.and_then(Result::ok).unwrap_or_default())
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
        found: &'a FoundAccounts,
        history: &History,
    ) -> Result<Self, CryptoError> {
        let key = step.request_key();
        let (submitted, earlier_candidates) = history.decrypt(keyring, &key)?;
        let address = resolution
            .columns
            .values()
            .map(|name| all_search_hashes(keyring, &submitted.only(|n| n == name)));
        let address = Vec::from_iter(address);
        let shared = Vec::from_iter(history.shared_hashes.iter().map(encode_bytea));
        let lookup = Lookup {
            resolution,
            targets,
            kind: step.kind,
            restricts_processing: history.restricts_processing,
            submitted,
            found,
            earlier_candidates,
            was_contradictory: history.contradicted,
            resolver_changed: history.resolver_changed,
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
            .chain(&self.lookup.found.matches)
            .flat_map(Identifiers::iter);
        json!({
            "request": self.key.request,
            "address": Vec::from_iter(self.address.iter().map(|hashes| json!({"hashes": hashes}))),
            "accounts": Vec::from_iter(known.flat_map(|(name, value)| keyring.hash_under_all_names(name, value)).map(encode_bytea)),
        })
    }

    /// Returns one element of the argument of `worker.finish_resolutions`.
    fn build_record(&self, keyring: &Keyring) -> Result<Value, CryptoError> {
        let decision = self.lookup.decide();
        let (identifiers, scheme) = (|| decision.identifiers.iter(), keyring.scheme());
        let mut shared_hashes = if decision.is_shared {
            self.address.concat()
        } else {
            Vec::new()
        };
        let mut replaced_hashes = Vec::new();
        if decision.doubts_id && !decision.summary.awaits_selection {
            // A lookup must not report the owner of a mistyped ID as erased, and a hold on that person
            // must not delay the request.
            let own = all_hashes(keyring, &decision.identifiers);
            replaced_hashes = all_hashes(
                keyring,
                &account_key(self.lookup.resolution, &self.lookup.submitted),
            );
            replaced_hashes.retain(|hash| !own.contains(hash));
            shared_hashes.extend(replaced_hashes.iter().cloned());
        }
        let search_forms = identifiers().flat_map(|(name, value)| {
            scheme
                .search_forms(name, value)
                .map(move |form| (name, form))
        });
        let hold_forms = identifiers().flat_map(|(name, value)| hold_forms(&scheme, name, value));
        let search_hash = |(name, form): (&str, String)| truncate(&keyring.hash(name, &form));
        let (search_hashes, folded_hashes) = (
            Vec::from_iter(search_forms.map(search_hash)),
            Vec::from_iter(hold_forms.map(search_hash)),
        );
        let mut candidates = decision.candidates.clone();
        let mut possible_subjects = decision.identifiers.clone();
        if decision.summary.awaits_selection {
            for account in &mut candidates {
                possible_subjects.merge(account);
                let key = account_key(self.lookup.resolution, account);
                if decision.unknown_id.as_ref() == Some(&*account) {
                    AccountDetails::of_unknown_id().attach_to(account);
                } else if let Some(details) = self.lookup.found.details.get(&key) {
                    details.attach_to(account);
                }
            }
        }
        let subject_keys = keyring.subject_keys(&possible_subjects);
        Ok(json!({
            "request": self.key.request,
            "lane": self.step.step.queue,
            "lease": self.step.lease.0,
        "evidence": decision.summary.to_evidence(),
            "contradicted": decision.doubts_id,
            "resolver_changed": decision.has_unconfirmed_id,
            "identifiers": encode_bytea(keyring.encrypt_json(&self.key, IDENTIFIERS_PURPOSE, &decision.identifiers)?),
            "names": Vec::from_iter(identifiers().map(|(name, _)| name)),
            "hashes": encode_bytea(Vec::from_iter(identifiers().flat_map(|(name, value)| keyring.hash(name, value)))),
            "search_hashes": search_hashes,
            "subject_keys": subject_keys.iter().map(encode_bytea).collect::<Vec<_>>(),
            "folded_hashes": folded_hashes,
            "shared_hashes": shared_hashes,
            "replaced_hashes": replaced_hashes,
            "candidates": encode_bytea(keyring.encrypt_json(&self.key, CANDIDATES_PURPOSE, &candidates)?),
            "selected_accounts": decision.selection,
            "unresolved_targets": decision.unresolved_targets,
        }))
    }
}

/// Returns every search hash that a request with these identifiers can have.
fn all_search_hashes(keyring: &Keyring, identifiers: &Identifiers) -> Vec<String> {
    let (scheme, mut hashes) = (keyring.scheme(), Vec::new());
    for (name, value) in identifiers.iter() {
        for form in scheme.search_forms(name, value) {
            hashes.extend(
                keyring
                    .hash_under_all_names(name, &form)
                    .iter()
                    .map(truncate),
            );
        }
    }
    hashes
}

/// Like [`all_search_hashes`], with those by which a hold matches.
fn all_hashes(keyring: &Keyring, identifiers: &Identifiers) -> Vec<String> {
    let (scheme, mut hashes) = (keyring.scheme(), all_search_hashes(keyring, identifiers));
    for (name, form) in identifiers
        .iter()
        .flat_map(|(name, value)| hold_forms(&scheme, name, value))
    {
        hashes.extend(
            keyring
                .hash_under_all_names(name, &form)
                .iter()
                .map(truncate),
        );
    }
    hashes
}

fn truncate(hash: &KeyedHash) -> String {
    encode_bytea(hash.split_at(16).0)
}
