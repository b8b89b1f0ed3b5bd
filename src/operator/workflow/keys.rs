//! Plans the lifecycle of a workflow's encryption keys: one hash key, and one key per day (an
//! *epoch*), which is destroyed when no open request needs it.
//!
//! A request's identifiers are readable only while the key of its submission day exists. Destroying
//! that key therefore erases them from every standby, WAL segment and backup of the ledger at once.
//!
//! This module does no I/O. It never replaces keys that the ledger's requests were encrypted with:
//! an administrator must learn of the loss, and a new hash key would not match the data subjects
//! that the ledger records as erased. [`super::lost_keys`] handles recovery from a loss.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use std::collections::{BTreeMap, BTreeSet};

use super::lost_keys::KeyLoss;
use super::step::Step;
use super::tally::TallyReading;
use domicile_api::labels;

/// The name of the key that hashes identifiers, so that a data subject can be recognized again.
pub const HASH: &str = "hash";
/// The name prefix of daily keys.
pub const EPOCH: &str = "epoch-";
/// The length of a key, in bytes.
pub const BYTES: usize = 32;
/// The minimum age of a daily key before it is destroyed. Clocks differ, and in-flight requests may
/// still be encrypted with it.
const KEPT_DAYS: i64 = 2;

/// Describes the content of a keys Secret, without the key material.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeysSeen {
    /// Whether the hash key is present and valid.
    pub hash: bool,
    /// The days that have a valid key.
    pub epochs: BTreeSet<Date>,
    /// The names of entries that have the wrong length or an unrecognized name.
    pub damaged: BTreeSet<String>,
    /// Requests submitted before this time are unreadable, and an administrator has accepted the
    /// loss.
    pub lost_at: Option<Timestamp>,
    /// Like `lost_at`, but for individual days whose keys were lost.
    pub lost_days: BTreeMap<Date, Timestamp>,
    /// The confirmation code with which the loss was accepted.
    pub accepted: Option<String>,
    /// The resource version of the Secret.
    pub version: String,
}

impl KeysSeen {
    #[must_use]
    pub fn of(secret: &Secret) -> Self {
        let said = |annotation: &str| secret.annotations().get(annotation);
        let mut seen = Self {
            lost_at: said(labels::KEYS_LOST_AT).and_then(|at| at.parse().ok()),
            lost_days: said(labels::LOST_DAYS)
                .and_then(|days| serde_json::from_str(days).ok())
                .unwrap_or_default(),
            accepted: said(labels::ACCEPT_LOST_KEYS).cloned(),
            version: secret.resource_version().unwrap_or_default(),
            ..Self::default()
        };
        for (name, bytes) in secret.data.iter().flatten() {
            let whole = bytes.0.len() == BYTES;
            match (name.as_str(), day(name)) {
                (HASH, _) if whole => seen.hash = true,
                (_, Some(day)) if whole => {
                    seen.epochs.insert(day);
                }
                _ => {
                    seen.damaged.insert(name.clone());
                }
            }
        }
        seen
    }
}

/// Returns the name of a daily key in the Secret.
#[must_use]
pub fn epoch(day: Date) -> String {
    format!("{EPOCH}{day}")
}

/// Returns the day that a daily key's name refers to.
#[must_use]
pub fn day(name: &str) -> Option<Date> {
    let day: Date = name.strip_prefix(EPOCH)?.parse().ok()?;
    // Accept only the canonical format.
    (epoch(day) == name).then_some(day)
}

/// Whether the keys that the workflow needs are available.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPresence {
    /// The keys exist, or the planned steps create them.
    There,
    /// Unknown until the ledger has been read.
    Waits,
    /// Required keys are lost, and an administrator must act.
    Lost(KeyLoss),
}

/// Returns the days that need a key: today and tomorrow (UTC). Tomorrow's key is created in advance
/// because a Secret update takes a minute or two to reach the pods.
#[must_use]
pub fn wanted(now: Timestamp) -> BTreeSet<Date> {
    let today = now.to_zoned(TimeZone::UTC).date();
    std::iter::once(today)
        .chain(today.checked_add(1.day()).ok())
        .collect()
}

/// Appends the steps that create, add or destroy keys, and returns whether the required keys are
/// available.
pub fn keep(
    seen: Option<&KeysSeen>,
    reading: &TallyReading,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> KeyPresence {
    let wanted = wanted(now);
    let Some(seen) = seen else {
        // Only a current read proves that the ledger is empty and that new keys are safe to create.
        let fresh = matches!(reading, TallyReading::Known(_));
        return match reading.tally() {
            Some(tally) if tally.empty && fresh => {
                steps.push(Step::CreateKeys {
                    epochs: wanted,
                    accepted: None,
                });
                KeyPresence::There
            }
            Some(tally) if !tally.empty => KeyPresence::Lost(KeyLoss::Whole),
            _ => KeyPresence::Waits,
        };
    };
    let loss = KeyLoss::of(seen, reading.tally());
    let outcome = loss.clone().map_or(KeyPresence::There, KeyPresence::Lost);
    // Never recreate a lost key under the same name: it would be impossible to tell which of the
    // two a request was encrypted with.
    let lost = |day: &Date| loss.as_ref().is_some_and(|l| l.names(*day));
    let missing: BTreeSet<Date> = wanted
        .difference(&seen.epochs)
        .filter(|day| !lost(day))
        .copied()
        .collect();
    let version = seen.version.clone();
    if !missing.is_empty() {
        if matches!(reading, TallyReading::Never) {
            // An older backup of the Secret may have been restored. Wait for the ledger to show
            // whether requests were encrypted with the missing keys.
            return outcome;
        }
        steps.push(Step::AddEpochs {
            epochs: missing,
            version,
        });
        // This changes the resource version, so further changes wait for the next reconciliation.
        return outcome;
    }
    // Destroy keys only on the basis of a current read of the ledger.
    if let TallyReading::Known(tally) = reading {
        let today = now.to_zoned(TimeZone::UTC).date();
        let old = |day: &Date| {
            day.checked_add(KEPT_DAYS.days())
                .is_ok_and(|until| until <= today)
        };
        let unused: BTreeSet<Date> = seen
            .epochs
            .iter()
            .filter(|day| old(day) && !tally.epochs.contains(*day))
            .copied()
            .collect();
        if !unused.is_empty() {
            steps.push(Step::DestroyEpochs {
                epochs: unused,
                version,
            });
        }
    }
    outcome
}
