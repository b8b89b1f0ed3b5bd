//! Decides how long to tolerate instances that violate residency because the policy, a Region or
//! the namespace label changed, and not because the instance moved.
//!
//! A primary switches over immediately if there is an eligible successor. Other instances keep
//! running for a grace period, in which an administrator can correct a mistake, and are then
//! evicted like any other violating instance. If the store could not accept writes without them,
//! they are stopped only after an administrator confirms it.
//!
//! This module does no I/O, and never cancels an eviction that has already started.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp, Unit};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::observe::Observed;
use super::outside_copies::takes_writes;
use super::validate::Lawful;
use domicile_api::labels;

/// The state of a residency violation, stored as an annotation on the instance's PVC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The instance has violated the policy since this time, but keeps running.
    Tolerated(Timestamp),
    /// The eviction of the instance started at this time.
    Leaves(Timestamp),
}

impl Mark {
    /// Reads the mark from the annotations of a PVC.
    #[must_use]
    pub fn on(claim: &PersistentVolumeClaim) -> Option<Self> {
        let at = |annotation: &str| claim.annotations().get(annotation)?.parse().ok();
        at(labels::LEAVES_SINCE)
            .map(Self::Leaves)
            .or_else(|| at(labels::TOLERATED_SINCE).map(Self::Tolerated))
    }

    /// Returns the annotations that represent `mark`. A value of `None` means that the annotation
    /// must be removed.
    #[must_use]
    pub fn annotations(mark: Option<Self>) -> [(&'static str, Option<String>); 2] {
        let (leaves, tolerated) = match mark {
            Some(Self::Leaves(at)) => (Some(at), None),
            Some(Self::Tolerated(at)) => (None, Some(at)),
            None => (None, None),
        };
        let text = |at: Option<Timestamp>| at.map(|t| t.to_string());
        [
            (labels::LEAVES_SINCE, text(leaves)),
            (labels::TOLERATED_SINCE, text(tolerated)),
        ]
    }

    /// Returns whether the grace period has expired or the eviction has already started.
    #[must_use]
    pub fn is_over(self, grace: SignedDuration, now: Timestamp) -> bool {
        match self {
            Self::Leaves(_) => true,
            Self::Tolerated(since) => now.duration_since(since) >= grace,
        }
    }
}

/// The instances that keep running although they violate the residency policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tolerated {
    /// The violation message of each instance, by instance name.
    copies: BTreeMap<String, String>,
    /// When the first grace period expires. `None` if the store could not accept writes without
    /// these instances.
    until: Option<Timestamp>,
}

impl Tolerated {
    /// Selects the instances to tolerate among `candidates`, which have not moved but now violate
    /// the policy. Instances whose grace period has expired are added to `to_evict` instead.
    pub(super) fn of(
        observed: &Observed,
        lawful: &Lawful,
        primary: Option<&str>,
        outside: &mut BTreeMap<String, String>,
        stayed: BTreeMap<String, String>,
        now: Timestamp,
    ) -> Self {
        let grace = observed.forbearance.grace;
        let mark = |name: &str| {
            let claim = observed.claims.iter().find(|c| c.name_any() == name);
            claim.and_then(Mark::on)
        };
        let spared = primary.is_some_and(|primary| {
            let stays = |name: &str| !outside.contains_key(name) && !stayed.contains_key(name);
            takes_writes(observed, lawful, primary, stays)
        });
        let mut copies = BTreeMap::new();
        let mut until: Option<Timestamp> = None;
        for (name, words) in stayed {
            let end = match mark(&name) {
                Some(Mark::Leaves(_)) => {
                    outside.insert(name, words);
                    continue;
                }
                Some(Mark::Tolerated(since)) => since + grace,
                None => now + grace,
            };
            if spared && end <= now {
                outside.insert(name, words);
                continue;
            }
            until = Some(until.map_or(end, |u| u.min(end)));
            copies.insert(name, words);
        }
        Self {
            copies,
            until: until.filter(|_| spared),
        }
    }

    /// Stops tolerating all instances and returns them.
    pub(super) fn take(&mut self) -> BTreeMap<String, String> {
        std::mem::take(self).copies
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.copies.contains_key(name)
    }

    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.copies.keys()
    }

    /// Returns the violation message of each instance.
    pub fn said(&self) -> impl Iterator<Item = &String> {
        self.copies.values()
    }

    /// Returns when the first grace period expires.
    #[must_use]
    pub fn until(&self) -> Option<Timestamp> {
        self.until
    }

    /// Returns status messages that explain where the instances are, why they keep running and for
    /// how long. `stop_command` is the command that stops them immediately.
    #[must_use]
    pub fn words(&self, observed: &Observed, confirm: &str) -> Vec<String> {
        let mut words: Vec<String> = self.said().cloned().collect();
        if words.is_empty() {
            return words;
        }
        let policy = &observed.store.spec.residency_policy_ref.name;
        let how = match self.until {
            Some(until) => format!(
                "they keep running until {}",
                until.round(Unit::Second).unwrap_or(until)
            ),
            None => "they keep running because the store could not accept writes without them"
                .to_owned(),
        };
        words.push(format!(
            "these instances have not moved, but violate the residency policy because the policy or a Region has changed; {how}. \
             Correct ResidencyPolicy {policy}, its Regions or the store's placement. To stop the instances now, run: {confirm}"
        ));
        words
    }
}
