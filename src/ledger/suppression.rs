//! Reads and updates the suppression list, which tells whether a data subject has opted out or was
//! erased. The ledger receives only keyed hashes. `functions/suppression.sql` maintains the list.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use domicile_api::names::rights::{Role, role};
use domicile_api::rights_targets::OptOutPurpose;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio_postgres::Client;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use crate::encryption::Keyring;
use crate::json::{decode_error, decode_json, encode_bytea};
use crate::pool::Query;
use crate::standby_reads::{LedgerReader, MAX_FRESH_AGE, OwnedParams, select_with_lsn};
use crate::{Ledger, LedgerError};
use domicile_requests::identifier_variants::normalize;
use domicile_requests::model::Identifiers;
use domicile_requests::workflow_file::Workflow;

const CONNECTIONS_PER_INSTANCE: usize = 4;

const LOOKUP_QUERY: Query = Query {
    sql: select_with_lsn!("gateway.look_up_keys($1, $2, $3, $4)"),
    types: &[
        Type::BYTEA_ARRAY,
        Type::TEXT_ARRAY,
        Type::BYTEA,
        Type::TEXT_ARRAY,
    ],
    timeout: Duration::from_secs(2),
};
const OPT_IN_QUERY: Query = Query {
    sql: "SELECT to_jsonb(staff.record_consent($1, $6, $7, $2, $3, $4)) WHERE shared.require_pinned_keys(ARRAY[$5])",
    types: &[
        Type::BYTEA_ARRAY,
        Type::TEXT_ARRAY,
        Type::TIMESTAMPTZ,
        Type::TEXT,
        Type::BYTEA,
        Type::TEXT_ARRAY,
        Type::JSONB,
    ],
    timeout: Duration::from_secs(5),
};
const REGISTER_KEY_QUERY: Query = Query {
    sql: "SELECT gateway.register_hash_key($1), gateway.register_identifiers($2, $3) WHERE shared.require_pinned_keys(ARRAY[$1])",
    types: &[Type::BYTEA, Type::TEXT_ARRAY, Type::JSONB],
    timeout: Duration::from_secs(2),
};

/// One value for each of the identifiers that select a data subject together, such as an email
/// address, or a tenant and an ID. A key matches the requests that have all of its values.
pub type LookupKey = Identifiers;

/// The entries for all identifiers of one data subject, combined.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubjectStatus {
    pub opted_out: BTreeSet<OptOutPurpose>,
    /// When the latest deletion request was completed.
    pub erased_at: Option<Timestamp>,
}

#[derive(Clone, Debug)]
pub struct SuppressionSnapshot {
    /// Every change from before this time, by the local clock, is included.
    pub as_of: Timestamp,
    /// If set, requests from before this time may be missing.
    pub complete_since: Option<Timestamp>,
    /// One status for each data subject, in order.
    pub statuses: Vec<SubjectStatus>,
}

/// The result of `gateway.look_up_keys`.
#[derive(Deserialize)]
struct StoredEntries {
    complete_since: Option<Timestamp>,
    added: Option<BTreeMap<String, Timestamp>>,
    entries: Vec<(usize, Vec<OptOutPurpose>, Option<Timestamp>)>,
}

impl StoredEntries {
    /// Returns since when requests can have each of these values. An earlier request may have had the same
    /// value under another name, which only the workflow's author knows.
    fn searchable_since(
        &self,
        keyring: &Keyring,
        subjects: &[Vec<LookupKey>],
    ) -> Option<Timestamp> {
        let (added, scheme) = (self.added.as_ref()?, keyring.scheme());
        let values = subjects.iter().flatten().flat_map(Identifiers::iter);
        let times = values.filter_map(|(name, value)| {
            let names = scheme.names_of_value(name, value).into_iter();
            // `None`, for a name that is as old as the list, is the minimum.
            names.map(|name| added.get(name).copied()).min()?
        });
        times.max()
    }
}

/// A gateway's client for lookups. It has its own connections, and falls back to standbys.
pub struct SuppressionReader {
    reader: LedgerReader,
    /// Starts with the first lookup, so that a workflow without lookups needs no connection.
    lsn_tracker: OnceLock<JoinSet<()>>,
}

impl SuppressionReader {
    pub fn new(workflow: &Workflow, tls_dir: &Path) -> anyhow::Result<Self> {
        let user = role(&workflow.name, Role::Gateway);
        Ok(Self {
            reader: LedgerReader::new(
                &workflow.ledger,
                &user,
                tls_dir,
                CONNECTIONS_PER_INSTANCE,
                "domicile lookups",
            )?,
            lsn_tracker: OnceLock::new(),
        })
    }

    /// Fails with [`LedgerError::Unavailable`] if the result may be older than [`MAX_FRESH_AGE`].
    pub async fn look_up(
        &self,
        keyring: &Keyring,
        subjects: &[Vec<LookupKey>],
    ) -> Result<SuppressionSnapshot, LedgerError> {
        self.lsn_tracker.get_or_init(|| {
            let reader = self.reader.clone();
            JoinSet::from_iter([async move { reader.track_primary_lsn().await }])
        });
        let fingerprint = keyring.hash_key_fingerprint().to_vec();
        let (mut hashed, mut owners) = (HashedKeys::default(), Vec::new());
        for (index, keys) in subjects.iter().enumerate() {
            hashed.add_subject(keyring, keys);
            owners.resize(hashed.hashes.len(), index);
        }
        let names = keyring.scheme().known_names.clone();
        let params: OwnedParams = vec![
            Box::new(hashed.hashes),
            Box::new(hashed.overridden_by),
            Box::new(fingerprint),
            Box::new(names),
        ];
        let result = self.reader.query(&LOOKUP_QUERY, params).await?;
        // Read the clock before the age, so that a delay in between can only make `as_of` earlier.
        let now = Timestamp::now();
        let age = result.age().filter(|age| *age <= MAX_FRESH_AGE);
        let as_of =
            age.and_then(|age| now.checked_sub(age).ok())
                .ok_or(LedgerError::Unavailable(
                    "no instance is known to be current",
                ))?;
        let stored: Option<StoredEntries> = decode_json(result.value)?;
        let stored = stored.ok_or(LedgerError::Unavailable(
            "this gateway's hash key is not registered",
        ))?;
        let searchable_since = stored.searchable_since(keyring, subjects);
        let mut statuses = vec![SubjectStatus::default(); subjects.len()];
        for (position, purposes, erased_at) in stored.entries {
            let status = owners
                .get(position)
                .and_then(|index| statuses.get_mut(*index));
            let status = status.ok_or_else(decode_error)?;
            status.opted_out.extend(purposes);
            status.erased_at = status.erased_at.max(erased_at);
        }
        Ok(SuppressionSnapshot {
            as_of,
            complete_since: stored.complete_since.max(searchable_since),
            statuses,
        })
    }
}

/// The hashes to search the list for. `functions/suppression.sql` describes both arrays.
#[derive(Default)]
struct HashedKeys {
    hashes: Vec<Vec<u8>>,
    overridden_by: Vec<Option<String>>,
}

impl HashedKeys {
    fn add_subject(&mut self, keyring: &Keyring, keys: &[LookupKey]) {
        let scheme = keyring.scheme();
        let names = keys
            .iter()
            .flat_map(Identifiers::iter)
            .map(|(name, _)| name);
        let unique = names.filter(|name| !scheme.is_auxiliary(name));
        let unique = Vec::from_iter(unique.flat_map(|name| scheme.names(name))).join(",");
        for key in keys {
            let is_auxiliary = key.iter().all(|(name, _)| scheme.is_auxiliary(name));
            let overridden_by = (is_auxiliary && !unique.is_empty()).then(|| unique.clone());
            self.hashes.extend(hash_spellings(keyring, key));
            self.overridden_by.resize(self.hashes.len(), overridden_by);
        }
    }
}

/// Hashes a key in its normalized form, in its canonical form, and as written, which earlier releases
/// stored. The hashes of a key's values are concatenated, for each combination of their names.
fn hash_spellings(keyring: &Keyring, key: &LookupKey) -> Vec<Vec<u8>> {
    let scheme = keyring.scheme();
    let mut spellings = [Vec::new(), Vec::new(), Vec::new()];
    for (name, value) in key.iter() {
        let normalized = normalize(value);
        let canonical = scheme
            .canonical(name, value)
            .unwrap_or_else(|| normalized.clone());
        for (spelling, form) in spellings
            .iter_mut()
            .zip([normalized, canonical, value.to_owned()])
        {
            spelling.push((name, form));
        }
    }
    let hash = |spelling: Vec<(&str, String)>| {
        spelling
            .iter()
            .fold(vec![Vec::new()], |prefixes: Vec<Vec<u8>>, (name, form)| {
                let names = scheme.names_of_value(name, form).into_iter();
                let hashes: Vec<_> = names.map(|name| keyring.hash(name, form)).collect();
                let extended = prefixes
                    .iter()
                    .flat_map(|p| hashes.iter().map(move |h| [&p[..], &h[..]].concat()));
                extended.collect()
            })
    };
    BTreeSet::from(spellings)
        .into_iter()
        .flat_map(hash)
        .collect()
}

/// Returns the parameter `given` of `staff.record_consent`.
fn describe_identifiers(keyring: &Keyring, keys: &[LookupKey]) -> Value {
    let (scheme, mut hashes) = (keyring.scheme(), BTreeMap::<&str, Vec<String>>::new());
    for (name, value) in keys.iter().flat_map(Identifiers::iter) {
        let spellings = hash_spellings(keyring, &LookupKey::from_iter([(name, value)]));
        let search_hashes = spellings
            .iter()
            .map(|hash| encode_bytea(hash.split_at(16).0));
        hashes.entry(name).or_default().extend(search_hashes);
    }
    Value::from_iter(hashes.into_iter().map(|(name, hashes)| {
        json!({"names": Vec::from_iter(scheme.names(name)), "hashes": hashes, "auxiliary": scheme.is_auxiliary(name)})
    }))
}

/// A data subject's consent to purposes that they had opted out of.
#[derive(Clone, Debug)]
pub struct Consent {
    pub keys: Vec<LookupKey>,
    pub purposes: Vec<OptOutPurpose>,
    pub given_at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OptInOutcome {
    /// None of the purposes is suppressed any more.
    Lifted,
    /// None of the purposes was suppressed.
    Unlisted,
    /// Nothing changed, because an opt-out was received after the consent.
    Newer,
    /// Nothing changed, because an opt-out is still open.
    Pending,
}

impl Ledger {
    /// Removes purposes from the suppression list on behalf of `actor`. Safe to repeat.
    pub async fn opt_in(
        &self,
        keyring: &Keyring,
        consent: &Consent,
        actor: &str,
    ) -> Result<OptInOutcome, LedgerError> {
        let mut hashed = HashedKeys::default();
        hashed.add_subject(keyring, &consent.keys);
        let given = describe_identifiers(keyring, &consent.keys);
        let purposes = Vec::from_iter(consent.purposes.iter().map(|purpose| purpose.as_str()));
        let fingerprint = keyring.hash_key_fingerprint().to_vec();
        let params: [&(dyn ToSql + Sync); 7] = [
            &hashed.hashes,
            &purposes,
            &consent.given_at,
            &actor,
            &fingerprint,
            &hashed.overridden_by,
            &given,
        ];
        let rows = self.pool.query(&OPT_IN_QUERY, &params).await?;
        decode_json(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    /// Records which hash key and identifier names are in use. Lookups fail until then. A new key sets
    /// [`SuppressionSnapshot::complete_since`].
    pub async fn register_hash_key(&self, keyring: &Keyring) -> Result<(), LedgerError> {
        let fingerprint = keyring.hash_key_fingerprint().to_vec();
        let scheme = keyring.scheme();
        let (names, renames) = (scheme.known_names.clone(), json!(scheme.renames));
        self.pool
            .query(&REGISTER_KEY_QUERY, &[&fingerprint, &names, &renames])
            .await?;
        Ok(())
    }
}

/// Records that opt-outs from before `at` may be missing, unless the ledger was created later. Requires a
/// superuser's connection to a ledger, which may predate the list.
pub async fn mark_incomplete(client: &Client, at: Timestamp) -> Result<(), LedgerError> {
    let sql = format!(
        "DO $$ DECLARE lost_at timestamptz := '{at:.6}'; BEGIN IF to_regclass('ledger.suppression_state') IS NOT NULL THEN \
         UPDATE ledger.suppression_state SET complete_since = lost_at \
         WHERE lost_at > coalesce(complete_since, (SELECT min(applied_at) FROM ledger.schema_version)); END IF; END $$"
    );
    Ok(client.batch_execute(&sql).await?)
}

/// Returns the purposes that are still listed for each of these requests that has closed. Requires the
/// same connection as [`mark_incomplete`].
pub async fn listed_purposes(
    client: &Client,
    requests: &[Uuid],
) -> Result<Vec<(Uuid, Vec<String>)>, LedgerError> {
    let has_list = client.query_one("SELECT to_regclass('ledger.suppression') IS NOT NULL", &[]);
    if !has_list.await?.try_get::<_, bool>(0)? {
        return Ok(Vec::new());
    }
    let sql = "SELECT c.id, ARRAY(SELECT unnest(s.purposes) FROM ledger.suppression s WHERE s.request = c.id) \
        FROM ledger.closed c WHERE c.id = ANY ($1)";
    let rows = client.query(sql, &[&requests]).await?;
    rows.iter()
        .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
        .collect()
}
