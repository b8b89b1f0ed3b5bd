//! Reads and updates the suppression list, which tells whether a data subject has opted out or was
//! erased. The ledger receives only keyed hashes. `functions/suppression.sql` maintains the list.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use domicile_api::names::rights::{Role, role};
use domicile_api::rights_targets::OptOutPurpose;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio_postgres::types::{ToSql, Type};

use crate::encryption::Keyring;
use crate::identifier_variants::normalize;
use crate::json::{decode_error, decode_json};
use crate::model::Identifiers;
use crate::pool::Query;
use crate::standby_reads::{LedgerReader, MAX_FRESH_AGE, OwnedParams, select_with_lsn};
use crate::workflow_file::Workflow;
use crate::{Ledger, LedgerError};

const CONNECTIONS_PER_INSTANCE: usize = 4;

const LOOKUP_QUERY: Query = Query {
    sql: select_with_lsn!("gateway.look_up($1, $2)"),
    types: &[Type::BYTEA_ARRAY, Type::BYTEA],
    timeout: Duration::from_secs(2),
};
const OPT_IN_QUERY: Query = Query {
    sql: "SELECT to_jsonb(gateway.opt_in($1, $2, $3, $4)) WHERE shared.require_pinned_keys(ARRAY[$5])",
    types: &[
        Type::BYTEA_ARRAY,
        Type::TEXT_ARRAY,
        Type::TIMESTAMPTZ,
        Type::TEXT,
        Type::BYTEA,
    ],
    timeout: Duration::from_secs(5),
};
const REGISTER_KEY_QUERY: Query = Query {
    sql: "SELECT gateway.register_hash_key($1) WHERE shared.require_pinned_keys(ARRAY[$1])",
    types: &[Type::BYTEA],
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

/// The result of `gateway.look_up`.
#[derive(Deserialize)]
struct StoredEntries {
    complete_since: Option<Timestamp>,
    entries: Vec<(usize, Vec<OptOutPurpose>, Option<Timestamp>)>,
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
        let (owners, hashes): (Vec<usize>, Vec<Vec<u8>>) = subjects
            .iter()
            .enumerate()
            .flat_map(|(index, subject)| {
                hash_spellings(keyring, subject)
                    .into_iter()
                    .map(move |hash| (index, hash))
            })
            .unzip();
        let params: OwnedParams = vec![Box::new(hashes), Box::new(fingerprint)];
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
            complete_since: stored.complete_since,
            statuses,
        })
    }
}

/// Hashes each key in its normalized form, and also as written, which earlier releases stored. The
/// hashes of a key's values are concatenated.
fn hash_spellings(keyring: &Keyring, keys: &[LookupKey]) -> Vec<Vec<u8>> {
    let mut hashes = Vec::new();
    for key in keys {
        let (mut normalized_hashes, mut differs) = (Vec::new(), false);
        for (name, value) in key.iter() {
            let normalized = normalize(value);
            normalized_hashes.extend(keyring.hash(name, &normalized));
            differs |= normalized != value;
        }
        hashes.push(normalized_hashes);
        if differs {
            hashes.push(
                key.iter()
                    .flat_map(|(name, value)| keyring.hash(name, value))
                    .collect(),
            );
        }
    }
    hashes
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
        let hashes = hash_spellings(keyring, &consent.keys);
        let purposes = Vec::from_iter(consent.purposes.iter().map(|purpose| purpose.as_str()));
        let fingerprint = keyring.hash_key_fingerprint().to_vec();
        let params: [&(dyn ToSql + Sync); 5] =
            [&hashes, &purposes, &consent.given_at, &actor, &fingerprint];
        let rows = self.pool.query(&OPT_IN_QUERY, &params).await?;
        decode_json(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    /// Records which hash key is in use. Lookups fail until then. A change of the key sets
    /// [`SuppressionSnapshot::complete_since`].
    pub async fn register_hash_key(&self, keyring: &Keyring) -> Result<(), LedgerError> {
        let fingerprint = keyring.hash_key_fingerprint().to_vec();
        self.pool
            .query(&REGISTER_KEY_QUERY, &[&fingerprint])
            .await?;
        Ok(())
    }
}
