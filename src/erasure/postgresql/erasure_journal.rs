//! Writes the erasure journal of a store (a PostgreSQL cluster that Domicile runs) that has
//! backups. The journal is an encrypted list of erasures, which a restore replays so that erased
//! data does not come back.
//!
//! An entry is a row of `domicile.erased`, inserted by the transaction that erases. It contains
//! only the identifiers that the erasure rules use, and the rows' keys. The probe (the read-back that verifies an
//! erasure) does not confirm the erasure until its entry is archived to the backup bucket, because
//! the entry could otherwise be lost with the store.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use super::{BatchItem, PostgreSqlConnector, statements};
use crate::connector::Presence;
use crate::guards::ErasureGuards;
use crate::row_keys::{KeyedRule, rule_by_key};
use domicile_requests::erasure_journal::{ErasureJournalEntry, INSERT_ENTRY_SQL, REQUEST_ID_NAME};
use domicile_requests::evidence::{Evidence, Fact};
use domicile_requests::model::Identifiers;
use domicile_shared::backoff::Backoff;
use domicile_shared::target_error::{FailureReason, TargetError};

/// A probe waits briefly for the entry of an erasure that is more recent than this, because its
/// upload is imminent.
const RECENT_ERASURE_AGE: Duration = Duration::from_secs(5);
/// The delay between polls during that wait.
const ARCHIVE_POLL_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(10), Duration::from_millis(100));
/// The minimum and maximum delay before the next probe while an entry is not archived. The delay
/// grows with the entry's age.
const RETRY_DELAY_RANGE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The encrypted journal entry of one transaction.
pub struct EncryptedJournalEntry {
    pub id: Uuid,
    ciphertext: Vec<u8>,
}

impl EncryptedJournalEntry {
    pub fn new(entry: &ErasureJournalEntry, recipient: &str) -> Result<Self, ConnectorError> {
        let ciphertext = entry.encrypt(recipient).map_err(|error| {
            let message = format!("failed to encrypt the erasure journal entry with the key in domicile.sealed_for: {error}");
            ConnectorError::for_batch(TargetError::new(FailureReason::Refused, message))
        })?;
        Ok(Self {
            id: Uuid::now_v7(),
            ciphertext,
        })
    }
}

/// Inserts the journal entry, if one is given.
pub async fn insert_entry(
    connection: &TargetConnection,
    entry: Option<&EncryptedJournalEntry>,
) -> Result<(), ConnectorError> {
    let Some(entry) = entry else {
        return Ok(());
    };
    let params: [Parameter<'_>; 2] = [(&entry.id, Type::UUID), (&entry.ciphertext, Type::BYTEA)];
    // Not prepared, because a trigger could replace a named statement with `PREPARE`.
    let client = &connection.session.client;
    let result = client.query_typed(INSERT_ENTRY_SQL, &params).await;
    result.map_err(|e| {
        let action = "write to the erasure journal domicile.erased, which must exist and be writable by the worker's role \
            (in a store, use storeRef instead of urlFrom)";
        ConnectorError::from_postgres(&e, action)
    })?;
    Ok(())
}

/// Returns [`Presence::NotDurable`] if the journal entry of an erasure is not yet archived.
/// `erased` is the erasure's evidence, and `unarchived` the result of `unarchived_entries`.
pub fn not_durable_if_unarchived(
    erased: Option<&Evidence>,
    unarchived: &BTreeSet<Uuid>,
    read_at: Timestamp,
) -> Option<Presence> {
    let erased = erased?;
    if !unarchived.contains(&erased.journal_entry()?) {
        return None;
    }
    let message = "the erasure journal entry is not yet archived to the backup bucket, so a restore would bring the erased data back";
    let evidence = Evidence::from([
        Fact::ReadAt(read_at),
        Fact::ReadFrom("primary".into()),
        Fact::JournalUnarchived(message.into()),
    ]);
    let age = erasure_age(erased, read_at).unwrap_or_default();
    Some(Presence::NotDurable {
        evidence,
        retry_after: (age / 4).clamp(RETRY_DELAY_RANGE.0, RETRY_DELAY_RANGE.1),
    })
}

fn erasure_age(erased: &Evidence, now: Timestamp) -> Option<Duration> {
    now.duration_since(erased.erased_at()?).try_into().ok()
}

impl PostgreSqlConnector {
    /// Builds the journal entry for a batch. `keys` has each subject's keys for `keyed_rules`.
    pub(super) fn journal_entry(
        &self,
        batch: &[BatchItem<'_>],
        keyed_rules: &[KeyedRule],
        keys: &[Identifiers],
        guards: ErasureGuards<'_>,
    ) -> ErasureJournalEntry {
        let mut names = BTreeSet::from_iter(self.rule_identifiers.iter().flatten());
        names.extend(self.rules.iter().flat_map(|rule| rule.columns.values()));
        let is_needed = |name: &str| name == REQUEST_ID_NAME || names.iter().any(|n| *n == name);
        let subjects = batch.iter().zip(keys).map(|(item, keys)| {
            let mut needed = item.subject.identifiers.only(is_needed);
            needed.merge(keys);
            needed
        });
        let key_rules = keyed_rules.iter().filter_map(|keyed| {
            Some((
                keyed.index,
                rule_by_key(self.rules.get(keyed.index)?, &keyed.name)?,
            ))
        });
        ErasureJournalEntry {
            subjects: subjects.collect(),
            rules: self.rules.clone(),
            key_rules: key_rules.collect(),
            resolution: guards.resolution.cloned(),
            opt_out: self.writes_opt_outs,
            purposes: self.opt_out_purposes.clone(),
        }
    }

    /// Returns the IDs of these erasures' journal entries that are not yet archived. Waits briefly
    /// if an erasure is recent.
    pub(super) async fn unarchived_entries(
        &self,
        connection: &TargetConnection,
        erased: impl Iterator<Item = &Evidence>,
        now: Timestamp,
    ) -> Result<BTreeSet<Uuid>, ConnectorError> {
        let (mut entry_ids, mut any_recent) = (BTreeSet::new(), false);
        for evidence in erased {
            if let Some(id) = evidence.journal_entry() {
                entry_ids.insert(id);
                any_recent |=
                    erasure_age(evidence, now).is_some_and(|age| age < RECENT_ERASURE_AGE);
            }
        }
        if entry_ids.is_empty() {
            return Ok(entry_ids);
        }
        let entry_ids: Vec<Uuid> = entry_ids.into_iter().collect();
        let action = "read the archiving status from the erasure journal domicile.erased, which must be readable by the worker's role";
        // The application's code may have changed the session's settings and named statements.
        let client = &connection.session.client;
        let reset = client.batch_execute("RESET domicile.sealed_for; RESET domicile.backups_rest");
        self.await_query(reset, action).await?;
        let started_at = Instant::now();
        let mut backoff = ARCHIVE_POLL_BACKOFF;
        loop {
            let params: [Parameter<'_>; 1] = [(&entry_ids, Type::UUID_ARRAY)];
            let rows = self.await_query(
                client.query_typed(statements::UNARCHIVED_ENTRIES_SQL, &params),
                action,
            );
            let ids = rows.await?.into_iter().map(|row| row.try_get(0));
            let unarchived: BTreeSet<Uuid> = ids
                .collect::<Result<_, _>>()
                .map_err(|e| ConnectorError::from_postgres(&e, action))?;
            if unarchived.is_empty()
                || !any_recent
                || started_at.elapsed() >= self.limits.replication
            {
                return Ok(unarchived);
            }
            backoff.wait().await;
        }
    }
}
