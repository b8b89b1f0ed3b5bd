//! Records erasures in the erasure journal of a store that has backups, so that a restore can
//! replay them.
//!
//! An entry is a row of `domicile.erased`, inserted by the transaction that erases. It contains
//! only the identifiers that the rules use. A step stays open until its entry is archived to the
//! backup bucket, because the entry could otherwise be lost with the store.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::json;
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::connection::{Connection, Parameter};
use super::fault::Fault;
use super::{Person, PostgreSql, statements};
use crate::connector::Presence;
use domicile_ledger::erased::ErasureJournalEntry;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Evidence, Identifiers};

/// The evidence key for the ID of the journal entry.
pub(super) const NOTE: &str = "notedForRestores";
/// A probe waits briefly for the entry of an erasure that is more recent than this, because its
/// upload is imminent.
const YOUNG: Duration = Duration::from_secs(5);
/// The minimum and maximum delay before the next probe while an entry is not archived. The delay
/// grows with the entry's age.
const AGAIN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The encrypted journal entry of one transaction.
pub struct Note {
    pub id: Uuid,
    sealed: Vec<u8>,
}

/// Inserts the journal entry, if one is given.
pub async fn write(connection: &Connection, note: Option<&Note>) -> Result<(), Fault> {
    let Some(note) = note else {
        return Ok(());
    };
    let of: [Parameter<'_>; 2] = [(&note.id, Type::UUID), (&note.sealed, Type::BYTEA)];
    let written = connection.rows(statements::NOTE, &of).await;
    written.map_err(|e| {
        let doing = "write to the erasure journal domicile.erased, which must exist and be writable by the worker's role";
        Fault::of(&e, doing)
    })?;
    Ok(())
}

/// Returns [`Presence::NotDurable`] if the journal entry of an erasure is not yet archived.
pub fn waits(
    erased: Option<&Evidence>,
    unnoted: &BTreeSet<Uuid>,
    read_at: Timestamp,
) -> Option<Presence> {
    let erased = erased?;
    if !unnoted.contains(&note_of(erased)?) {
        return None;
    }
    let words = "the erasure journal entry is not yet archived to the backup bucket, so a restore would bring the erased data back";
    let evidence = json!({"readAt": read_at, "readFrom": "primary", "backups": words});
    let age = age(erased, read_at).unwrap_or_default();
    Some(Presence::Unsettled {
        evidence: Evidence(evidence.as_object().cloned().unwrap_or_default()),
        again: (age / 4).clamp(AGAIN.0, AGAIN.1),
    })
}

fn note_of(evidence: &Evidence) -> Option<Uuid> {
    evidence.0.get(NOTE)?.as_str()?.parse().ok()
}

fn age(erased: &Evidence, at: Timestamp) -> Option<Duration> {
    let erased: Timestamp = erased.0.get("erasedAt")?.as_str()?.parse().ok()?;
    at.duration_since(erased).try_into().ok()
}

impl PostgreSql {
    /// Builds the journal entry for a batch. Returns `None` without a recipient key, because the
    /// store then has no backups from which the data could return.
    pub(super) fn note(
        &self,
        people: &[Person<'_>],
        sealed_for: Option<&str>,
    ) -> Result<Option<Note>, Fault> {
        let Some(key) = sealed_for.filter(|key| !key.is_empty()) else {
            return Ok(None);
        };
        let people = people.iter().map(|person| {
            let mut needed = Identifiers::default();
            for name in self.needs.iter().flatten() {
                for value in person.subject.identifiers.values(name) {
                    needed.add(name, value);
                }
            }
            needed
        });
        let erased = ErasureJournalEntry {
            subjects: people.collect(),
            rules: self.rules.clone(),
        };
        let sealed = erased.encrypt(key).map_err(|why| {
            let words =
                format!("failed to encrypt the erasure journal entry with the key in domicile.sealed_for: {why}");
            Fault::whole(TargetError::new(FailureReason::Refused, words))
        })?;
        let id = Uuid::now_v7();
        Ok(Some(Note { id, sealed }))
    }

    /// Returns the IDs of these erasures' journal entries that are not yet archived. Waits briefly
    /// if an erasure is recent.
    pub(super) async fn unnoted(
        &self,
        connection: &Connection,
        erased: impl Iterator<Item = &Evidence>,
        now: Timestamp,
    ) -> Result<BTreeSet<Uuid>, Fault> {
        let (mut notes, mut young) = (BTreeSet::new(), false);
        for evidence in erased {
            if let Some(note) = note_of(evidence) {
                notes.insert(note);
                young |= age(evidence, now).is_some_and(|age| age < YOUNG);
            }
        }
        if notes.is_empty() {
            return Ok(notes);
        }
        let notes: Vec<Uuid> = notes.into_iter().collect();
        let doing = "read the archiving status from the erasure journal domicile.erased, which must be readable by the worker's role";
        let (begun, mut pause) = (Instant::now(), Duration::from_millis(10));
        loop {
            let of: [Parameter<'_>; 1] = [(&notes, Type::UUID_ARRAY)];
            let rows = self.asked(connection.rows(statements::UNNOTED, &of), doing);
            let ids = rows.await?.into_iter().map(|row| row.try_get(0));
            let left: BTreeSet<Uuid> = ids
                .collect::<Result<_, _>>()
                .map_err(|e| Fault::of(&e, doing))?;
            if left.is_empty() || !young || begun.elapsed() >= self.limits.standbys {
                return Ok(left);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_millis(100));
        }
    }
}
