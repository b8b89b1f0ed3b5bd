//! Plans the lifecycle of the keys with which a `RightsWorkflow` protects data subjects'
//! identifiers in its ledger. There is one hash key, and one encryption key per day. The code calls
//! such a day an *epoch*. A daily key is destroyed when no open request needs it.
//!
//! A request's identifiers are readable only while the key of its submission day exists. Destroying
//! that key therefore erases them from every standby, WAL segment and backup of the ledger at once.
//!
//! This module does no I/O. It never replaces a lost key that the ledger depends on, because an
//! administrator must learn of the loss. A new hash key would also fail to recognize the data
//! subjects that the ledger records as erased. [`super::lost_keys`] handles recovery from a loss.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use std::collections::{BTreeMap, BTreeSet};

use super::ledger_identity::LedgerRecord;
use super::ledger_summary::{LedgerState, LedgerSummary};
use super::step::Step;
use crate::common::key_names::{
    DAILY_KEY_PREFIX, HASH_KEY, KEY_LEN, daily_key_name, parse_daily_key_name,
};
use domicile_api::labels;

/// The minimum age of a daily key before it is destroyed. Clocks differ, and in-flight requests may
/// still be encrypted with it.
const MIN_RETENTION_DAYS: i64 = 2;
/// The tolerated clock skew between a gateway and the ledger around midnight.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);

/// Describes the content of a keys Secret, without the key material.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyInventory {
    /// Whether the hash key is present and valid.
    pub has_hash_key: bool,
    /// The days that have a valid key.
    pub epochs: BTreeSet<Date>,
    /// The days whose replicated key no cluster holds. They still expire, which deletes their
    /// escrowed copies.
    pub lost_epochs: BTreeSet<Date>,
    /// The names of entries that have the wrong length or an unrecognized name.
    pub damaged: BTreeSet<String>,
    /// Requests submitted before this time are unreadable, and an administrator has accepted the
    /// loss.
    pub lost_at: Option<Timestamp>,
    /// Like `lost_at`, but for individual days whose keys were lost.
    pub lost_days: BTreeMap<Date, Timestamp>,
    /// The confirmation code with which the loss was accepted.
    pub accepted_code: Option<String>,
    /// The ledger in which the workflow has stored data.
    pub ledger: Option<LedgerRecord>,
    /// The resource version of the Secret.
    pub version: String,
}

impl KeyInventory {
    /// Returns an inventory without keys, with the accepted loss in a Secret's annotations.
    #[must_use]
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> Self {
        let get_annotation = |annotation: &str| annotations.get(annotation);
        Self {
            lost_at: get_annotation(labels::KEYS_LOST_AT).and_then(|at| at.parse().ok()),
            lost_days: get_annotation(labels::LOST_DAYS)
                .and_then(|days| serde_json::from_str(days).ok())
                .unwrap_or_default(),
            accepted_code: get_annotation(labels::ACCEPT_LOST_KEYS).cloned(),
            ledger: get_annotation(labels::LEDGER).and_then(|json| serde_json::from_str(json).ok()),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn from_secret(secret: &Secret) -> Self {
        let mut inventory = Self {
            version: secret.resource_version().unwrap_or_default(),
            ..Self::from_annotations(secret.annotations())
        };
        for (name, bytes) in secret.data.iter().flatten() {
            let is_valid = bytes.0.len() == KEY_LEN;
            match (name.as_str(), parse_daily_key_name(name)) {
                (HASH_KEY, _) if is_valid => inventory.has_hash_key = true,
                (_, Some(day)) if is_valid => {
                    inventory.epochs.insert(day);
                }
                _ => {
                    inventory.damaged.insert(name.clone());
                }
            }
        }
        inventory
    }
}

/// The extent of a key loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyLoss {
    /// The whole Secret is missing.
    Total,
    /// Some of the Secret's keys are missing or corrupt.
    Partial {
        /// Whether the hash key is lost.
        hash: bool,
        /// The days that have open requests but no key.
        days: BTreeSet<Date>,
        /// The names of corrupt daily keys. Gateways and workers refuse to start with a corrupt
        /// key.
        damaged: BTreeSet<String>,
    },
}

impl KeyLoss {
    /// Returns the loss in an existing keys Secret, if any.
    #[must_use]
    pub fn detect(inventory: &KeyInventory, summary: Option<&LedgerSummary>) -> Option<Self> {
        // An accepted loss is not reported again. The workers will close its requests shortly.
        let is_accepted = |day: &Date| {
            let accepted_at = inventory.lost_at.max(inventory.lost_days.get(day).copied());
            let accepted_at = accepted_at.and_then(|at| at.checked_add(MAX_CLOCK_SKEW).ok());
            // A day that had not ended by then received a new key, which can be lost again.
            accepted_at.is_some_and(|at| *day < at.to_zoned(TimeZone::UTC).date())
        };
        let needed = summary.into_iter().flat_map(|t| &t.epochs);
        let days: BTreeSet<Date> = needed
            .filter(|day| !inventory.epochs.contains(*day) && !is_accepted(day))
            .copied()
            .collect();
        let damaged = inventory
            .damaged
            .iter()
            .filter(|name| name.starts_with(DAILY_KEY_PREFIX));
        let damaged: BTreeSet<String> = damaged.cloned().collect();
        let hash = !inventory.has_hash_key;
        (hash || !days.is_empty() || !damaged.is_empty()).then_some(Self::Partial {
            hash,
            days,
            damaged,
        })
    }

    /// Returns whether the key of `day` is lost.
    #[must_use]
    pub fn includes_day(&self, day: Date) -> bool {
        match self {
            Self::Total => true,
            Self::Partial { days, damaged, .. } => {
                days.contains(&day) || damaged.contains(&daily_key_name(day))
            }
        }
    }

    /// Returns whether the loss keeps gateways and workers from starting. Otherwise it affects only
    /// the requests of some days.
    #[must_use]
    pub fn blocks_startup(&self) -> bool {
        match self {
            Self::Total => true,
            Self::Partial { hash, damaged, .. } => *hash || !damaged.is_empty(),
        }
    }
}

/// Whether the keys that the workflow needs are available.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPresence {
    /// The keys exist, or the planned steps create them.
    Present,
    /// Unknown until the ledger has been read.
    AwaitingLedger,
    /// Required keys are lost, and an administrator must act.
    Lost(KeyLoss),
}

/// Returns the days that need a key: today and tomorrow (UTC). Tomorrow's key is created in advance
/// because a Secret update takes a minute or two to reach the pods.
#[must_use]
pub fn required_days(now: Timestamp) -> BTreeSet<Date> {
    let today = now.to_zoned(TimeZone::UTC).date();
    std::iter::once(today)
        .chain(today.checked_add(1.day()).ok())
        .collect()
}

/// Appends the steps that create, add or destroy keys, and returns whether the required keys are
/// available.
pub fn plan_keys(
    inventory: Option<&KeyInventory>,
    ledger: &LedgerState,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> KeyPresence {
    let required = required_days(now);
    let Some(inventory) = inventory else {
        // Only a current read proves that the ledger is empty and that new keys are safe to create.
        let fresh = matches!(ledger, LedgerState::Known(_));
        return match ledger.summary() {
            Some(summary) if summary.empty && fresh => {
                steps.push(Step::CreateKeys {
                    epochs: required,
                    accepted: None,
                });
                KeyPresence::Present
            }
            Some(summary) if !summary.empty => KeyPresence::Lost(KeyLoss::Total),
            _ => KeyPresence::AwaitingLedger,
        };
    };
    let loss = KeyLoss::detect(inventory, ledger.summary());
    let outcome = loss.clone().map_or(KeyPresence::Present, KeyPresence::Lost);
    // Never recreate a lost key under the same name: it would be impossible to tell which of the
    // two a request was encrypted with.
    let is_lost = |day: &Date| loss.as_ref().is_some_and(|l| l.includes_day(*day));
    let missing: BTreeSet<Date> = required
        .difference(&inventory.epochs)
        .filter(|day| !is_lost(day))
        .copied()
        .collect();
    let version = inventory.version.clone();
    if !missing.is_empty() {
        if matches!(ledger, LedgerState::Unread) {
            // An older backup of the Secret may have been restored. Wait for the ledger to show
            // whether requests were encrypted with the missing keys.
            return outcome;
        }
        steps.push(Step::AddDailyKeys {
            epochs: missing,
            version,
        });
        // This changes the resource version, so further changes wait for the next reconciliation.
        return outcome;
    }
    // Destroy keys only on the basis of a current read of the ledger.
    if let LedgerState::Known(summary) = ledger {
        let today = now.to_zoned(TimeZone::UTC).date();
        let is_expired = |day: &Date| {
            day.checked_add(MIN_RETENTION_DAYS.days())
                .is_ok_and(|expires_on| expires_on <= today)
        };
        let unused: BTreeSet<Date> = inventory
            .epochs
            .union(&inventory.lost_epochs)
            .filter(|day| is_expired(day) && !summary.epochs.contains(*day))
            .copied()
            .collect();
        if !unused.is_empty() {
            steps.push(Step::DestroyDailyKeys {
                epochs: unused,
                version,
            });
        }
    }
    outcome
}
