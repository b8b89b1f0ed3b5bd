//! Verifies an erasure by reading back from the primary, and reports how many standbys have
//! replayed it.
//!
//! A probe never reads from a standby. It counts as proof only if the server has the same system
//! identifier as the one that ran the erasure, and a WAL position at or after the erasure's commit.
//! The wait for standbys has a timeout.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::json;
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::asking::{Ask, BATCH};
use super::connection::{Connection, Parameter};
use super::fault::Fault;
use super::queries::{self, Layout};
use super::{Person, PostgreSql, Source, finished, limit_within, noting, statements, within};
use crate::connector::{Answer, Presence, Residue, Subject};
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Evidence;

/// The days for which a store's files may still contain erased rows. Its instances vacuum the
/// tables and recycle the WAL well within this time.
const STORE_DAYS: u32 = 1;
/// The minimum residue period, in days, if a standby is offline or lagging or the store has
/// retained volumes. Such a standby serves no queries before it has replayed the erasure, but its
/// files still contain the data. Within this period, it must be brought back or its volume deleted.
const AWAY_DAYS: u32 = 30;
/// The residue period, in days, for an external PostgreSQL server whose target does not set
/// `residueDays`. Its vacuum schedule and its WAL and backup retention are unknown.
const ASSUMED_DAYS: u32 = 30;
/// The evidence text while backups are suspended, during which existing backups do not expire.
const RESTING: &str = "the data remains in the existing backups until the store resumes taking backups or the existing ones are deleted";
/// The evidence key for the WAL position after the erasure's commit.
pub(super) const POSITION: &str = "position";
/// The evidence key for the server's system identifier.
pub(super) const SYSTEM: &str = "system";

/// The result of probing a batch, and the state of the server at that time.
struct Reading {
    system: String,
    position: u64,
    written: String,
    at: Timestamp,
    /// Whether `synchronous_standby_names` is set.
    awaits_standbys: bool,
    /// The days after which no backup can restore data that is erased now. `None` if no backups are
    /// known.
    backups_gone_after: Option<u32>,
    /// Whether backups are suspended, so that none is taken and none expires.
    backups_rest: bool,
    /// Whether data remains, for each batch position.
    still_there: Vec<bool>,
}

impl PostgreSql {
    /// Returns the number of standbys that a store should have, or `None` if the target is not a
    /// store.
    fn standbys(&self) -> Option<usize> {
        match &self.source {
            Source::Store { database, .. } => Some(database.hosts.len().saturating_sub(1)),
            Source::Url(_) | Source::Socket(_) => None,
        }
    }

    /// Returns the retained volumes of instances that were removed from the store.
    fn kept_volumes(&self) -> &[String] {
        match &self.source {
            Source::Store { database, .. } => &database.kept_volumes,
            Source::Url(_) | Source::Socket(_) => &[],
        }
    }

    /// Checks on the primary whether any data of the batch's subjects remains.
    async fn read(&self, connection: &Connection, people: &[Person<'_>]) -> Result<Reading, Fault> {
        let client = &connection.session.client;
        let begin =
            statements::begin_reading(self.limits.lock.as_millis(), limit_within(self.patience()));
        let begun = self.begin(connection, &begin, statements::NO_MARK).await?;
        let rules = begun.rules;
        let layout = Layout::new(&rules);
        let ask = Ask::new(&layout, people);
        let parameters = ask.parameters();
        let doing = format!("read {}", self.tables());
        let mut left = Vec::new();
        for group in &begun.groups {
            let sql = queries::probe(&rules, &layout.for_group(group));
            let rows = client.query_typed(&sql, &parameters);
            let rows = within(self.patience(), rows, &doing).await?;
            left.extend(rows.map_err(|e| Fault::of(&e, &doing))?);
        }
        let mut still_there = vec![false; people.len()];
        for row in left {
            let number: i32 = row.try_get(0).map_err(|e| Fault::of(&e, &doing))?;
            let there = usize::try_from(number)
                .ok()
                .and_then(|n| still_there.get_mut(n));
            if let Some(there) = there {
                *there = true;
            }
        }
        let doing = "read the primary's WAL position";
        let facts = self.asked(connection.row(statements::WHERE, &[]), doing);
        let facts = facts.await?;
        self.asked(
            client.batch_execute("COMMIT"),
            "commit the read-back transaction",
        )
        .await?;
        let at = |e| Fault::of(&e, doing);
        let standby: bool = facts.try_get(0).map_err(at)?;
        let written: Option<String> = facts.try_get(1).map_err(at)?;
        let backups: Option<&str> = facts.try_get(5).map_err(at)?;
        let (Some(written), false) = (written, standby) else {
            return Err(Fault::whole(TargetError::new(
                FailureReason::Protocol,
                "failed to verify the erasure: the server is a standby, and only the primary can confirm an erasure",
            )));
        };
        Ok(Reading {
            system: facts.try_get(2).map_err(at)?,
            position: position(&written).unwrap_or(0),
            written,
            at: facts.try_get(3).map_err(at)?,
            awaits_standbys: facts.try_get(4).map_err(at)?,
            backups_gone_after: backups.and_then(|days| days.parse().ok()),
            backups_rest: facts.try_get(6).map_err(at)?,
            still_there,
        })
    }

    /// Returns how many standbys are streaming, and how many of them have replayed the WAL up to
    /// `lsn`. Waits briefly for them to catch up.
    async fn followers(
        &self,
        connection: &Connection,
        position: &str,
    ) -> Result<(usize, usize), Fault> {
        let doing = "check the standbys' replay progress with domicile.replayed, which must exist and be accessible to the worker's role";
        let begun = Instant::now();
        let mut pause = Duration::from_millis(2);
        loop {
            let of: [Parameter<'_>; 1] = [(&position, Type::TEXT)];
            let row = self.asked(connection.row(statements::REPLAYED, &of), doing);
            let row = row.await?;
            let at = |e| Fault::of(&e, doing);
            let (streaming, replayed): (i32, i32) =
                (row.try_get(0).map_err(at)?, row.try_get(1).map_err(at)?);
            if replayed >= streaming || begun.elapsed() >= self.limits.standbys {
                let count = |n| usize::try_from(n).unwrap_or(0);
                return Ok((count(streaming), count(replayed)));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_millis(50));
        }
    }

    /// Probes a batch. Also returns the standbys' replay progress, and the journal entries that are
    /// not yet archived.
    async fn read_with_standbys(
        &self,
        connection: &Connection,
        people: &[Person<'_>],
        erased: &[Evidence],
    ) -> Result<(Reading, Option<(usize, usize)>, BTreeSet<Uuid>), Fault> {
        let reading = self.read(connection, people).await?;
        let of_these = people.iter().filter_map(|person| erased.get(person.place));
        let unnoted = self.unnoted(connection, of_these, reading.at).await?;
        let mut followers = None;
        if self.standbys().is_some() {
            // Use the LSN of the latest erasure, or the LSN at the time of the probe if that of any
            // erasure is unknown.
            let furthest = people
                .iter()
                .map(|person| erased.get(person.place).and_then(|e| text(e, POSITION)))
                .collect::<Option<Vec<&str>>>()
                .and_then(|all| all.into_iter().max_by_key(|p| position(p)))
                .unwrap_or(&reading.written);
            followers = Some(self.followers(connection, furthest).await?);
        }
        Ok((reading, followers, unnoted))
    }

    pub(super) async fn probe_all(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<Answer<Presence>, TargetError> {
        let (people, mut answers) = self.people(subjects);
        for batch in people.chunks(BATCH) {
            let mut slot = self.prober.lock().await;
            let seen = loop {
                let taken = self
                    .take(&mut slot, "domicile-rights-prober")
                    .await
                    .map_err(|f| f.failure)?;
                let seen = self.read_with_standbys(&taken.0, batch, erased).await;
                if !self.put(&mut slot, taken, seen.as_ref().err()).await {
                    break seen;
                }
            };
            let (reading, followers, unnoted) = seen.map_err(|f| f.failure)?;
            for (person, still_there) in batch.iter().zip(&reading.still_there) {
                let presence = if *still_there {
                    Ok(Presence::StillThere)
                } else {
                    reading.proves(erased.get(person.place)).map(|()| {
                        let erased = erased.get(person.place);
                        let absent = || self.absent(&reading, followers);
                        noting::waits(erased, &unnoted, reading.at).unwrap_or_else(absent)
                    })
                };
                if let Some(answer) = answers.get_mut(person.place) {
                    *answer = Some(presence);
                }
            }
        }
        Ok(finished(answers))
    }

    /// Builds the result for a data subject that no query finds. Erased bytes remain in table files
    /// and in the WAL until PostgreSQL reuses the space, so the result always has a residue period.
    fn absent(&self, reading: &Reading, followers: Option<(usize, usize)>) -> Presence {
        let mut evidence = serde_json::Map::new();
        evidence.insert("readAt".into(), json!(reading.at));
        evidence.insert("readFrom".into(), json!("primary"));
        let said = self.residue.map(|residue| residue.days);
        let days = if let (Some(expected), Some((streaming, replayed))) =
            (self.standbys(), followers)
        {
            let behind = expected.max(streaming).saturating_sub(replayed);
            evidence.insert(
                "standbys".into(),
                json!({"showIt": replayed, "awayOrBehind": behind}),
            );
            let kept = self.kept_volumes();
            if !kept.is_empty() {
                // It is unknown when these volumes will be deleted.
                evidence.insert("staysInVolumes".into(), json!(kept));
            }
            let own = if behind > 0 || !kept.is_empty() {
                AWAY_DAYS
            } else {
                STORE_DAYS
            };
            said.map_or(own, |said| said.max(own))
        } else {
            let words = if reading.awaits_standbys {
                "the erasure waited for standbys according to the database's own synchronous replication settings"
            } else {
                "the erasure did not wait for standbys, because synchronous_standby_names is empty on the server"
            };
            evidence.insert("standbys".into(), json!(words));
            if said.is_none() {
                let words = "the default residue period is assumed, because the target does not set residueDays";
                evidence.insert("residue".into(), json!(words));
            }
            said.unwrap_or(ASSUMED_DAYS)
        };
        let days = match reading.backups_gone_after {
            Some(backups) => {
                if reading.backups_rest {
                    // It is unknown when these backups will expire.
                    evidence.insert("staysInBackups".into(), json!(RESTING));
                } else {
                    evidence.insert("unreadableInBackupsAfterDays".into(), json!(backups));
                }
                days.max(backups)
            }
            None => days,
        };
        Presence::Absent {
            evidence: Evidence(evidence),
            bounded: Some(Residue { days }.until(reading.at)),
        }
    }
}

impl Reading {
    /// Checks that the probe read from the database system that ran the erasure, at or after the
    /// erasure's commit.
    fn proves(&self, erased: Option<&Evidence>) -> Result<(), TargetError> {
        let system = erased.and_then(|e| text(e, SYSTEM));
        if system.is_some_and(|s| s != self.system) {
            return Err(TargetError::new(
                FailureReason::Protocol,
                "failed to verify the erasure: the server's system identifier differs from that of the server that ran the erasure. The \
                 erasure must be repeated",
            ));
        }
        let erased = erased.and_then(|e| text(e, POSITION)).and_then(position);
        if erased.is_some_and(|p| p > self.position) {
            return Err(TargetError::new(
                FailureReason::Protocol,
                "failed to verify the erasure: the server's WAL position is behind the commit of the erasure. The erasure must be repeated",
            ));
        }
        Ok(())
    }
}

fn text<'e>(evidence: &'e Evidence, name: &str) -> Option<&'e str> {
    evidence.0.get(name)?.as_str()
}

/// Parses an LSN from its text form, such as `1/A0`.
fn position(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    let (high, low) = (
        u32::from_str_radix(high, 16).ok()?,
        u32::from_str_radix(low, 16).ok()?,
    );
    Some(u64::from(high) << 32 | u64::from(low))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_numbers() {
        assert_eq!(position("0/0"), Some(0));
        assert_eq!(position("1/A0"), Some((1 << 32) + 160));
        assert!(position("A/0") > position("9/FFFFFFFF"));
        for bad in ["", "0", "/", "x/0", "1/100000000"] {
            assert_eq!(position(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_reading_proves_only_what_was_erased_there_before() {
        let reading = Reading {
            system: "1".into(),
            position: 0x10,
            written: "0/10".into(),
            at: Timestamp::UNIX_EPOCH,
            awaits_standbys: false,
            backups_gone_after: None,
            backups_rest: false,
            still_there: Vec::new(),
        };
        let erased = |system: &str, position: &str| {
            let map = json!({SYSTEM: system, POSITION: position});
            Evidence(map.as_object().unwrap().clone())
        };
        assert_eq!(reading.proves(None), Ok(()));
        assert_eq!(reading.proves(Some(&Evidence::default())), Ok(()));
        assert_eq!(reading.proves(Some(&erased("1", "0/10"))), Ok(()));
        for other in [erased("2", "0/10"), erased("1", "0/11")] {
            let failure = reading.proves(Some(&other)).unwrap_err();
            assert_eq!(failure.reason, FailureReason::Protocol);
        }
    }
}
