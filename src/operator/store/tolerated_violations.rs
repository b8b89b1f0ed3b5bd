//! Decides how long instances of a store keep running after their region becomes forbidden. The
//! cause can be a change to the residency policy, a Region or the namespace's residency label. Such
//! instances are *tolerated*. An instance that itself moved to a forbidden region is never
//! tolerated.
//!
//! A primary switches over immediately if there is an eligible successor. Other instances keep
//! running for a grace period, in which an administrator can correct a mistake, and are then
//! evicted like any other violating instance. If the store could not accept writes without them,
//! they are stopped only after an administrator confirms it.
//!
//! This module does no I/O, and never cancels an eviction that has already started.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp, Unit};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::violation_mark::ViolationMark;

/// The instances that keep running although they violate the residency policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ToleratedViolations {
    /// The violation message of each instance, by instance name.
    instances: BTreeMap<String, String>,
    /// When the first grace period expires. `None` if the store needs these instances for writes,
    /// in which case they keep running until an administrator confirms the stop.
    deadline: Option<Timestamp>,
}

impl ToleratedViolations {
    /// Selects the instances to tolerate among `candidates`, which have not moved but now violate
    /// the policy. The others are added to `to_evict`. Both maps hold the violation message by
    /// instance name.
    ///
    /// A candidate is evicted in two cases:
    ///
    /// - Its eviction has already started.
    /// - Its grace period has expired, and the store can accept writes with only its compliant
    ///   instances (`writable_without_violators`).
    pub(super) fn select(
        pvcs: &[PersistentVolumeClaim],
        grace: SignedDuration,
        writable_without_violators: bool,
        to_evict: &mut BTreeMap<String, String>,
        candidates: BTreeMap<String, String>,
        now: Timestamp,
    ) -> Self {
        let mark_of = |name: &str| {
            let pvc = pvcs.iter().find(|c| c.name_any() == name);
            pvc.and_then(|pvc| ViolationMark::from_pvc(pvc, now))
        };
        let mut instances = BTreeMap::new();
        let mut deadline: Option<Timestamp> = None;
        for (name, message) in candidates {
            let expires_at = match mark_of(&name) {
                Some(ViolationMark::Evicting(_)) => {
                    to_evict.insert(name, message);
                    continue;
                }
                Some(ViolationMark::Tolerated(since)) => since + grace,
                None => now + grace,
            };
            if writable_without_violators && expires_at <= now {
                to_evict.insert(name, message);
                continue;
            }
            deadline = Some(deadline.map_or(expires_at, |u| u.min(expires_at)));
            instances.insert(name, message);
        }
        Self {
            instances,
            deadline: deadline.filter(|_| writable_without_violators),
        }
    }

    /// Stops tolerating all instances and returns them.
    pub(super) fn take(&mut self) -> BTreeMap<String, String> {
        std::mem::take(self).instances
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.instances.is_empty()
    }

    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.instances.contains_key(name)
    }

    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.instances.keys()
    }

    /// Returns the violation message of each instance.
    pub fn violations(&self) -> impl Iterator<Item = &String> {
        self.instances.values()
    }

    /// Returns the time until the first grace period expires.
    #[must_use]
    pub fn remaining(&self, now: Timestamp) -> Option<Duration> {
        self.deadline
            .map(|deadline| Duration::try_from(now.duration_until(deadline)).unwrap_or_default())
    }

    /// Returns status messages that explain where the instances are, why they keep running and for
    /// how long. `stop_command` is the command that stops them immediately.
    #[must_use]
    pub fn status_messages(&self, stop_command: &str) -> Vec<String> {
        let mut messages: Vec<String> = self.violations().cloned().collect();
        if messages.is_empty() {
            return messages;
        }
        let duration_note = match self.deadline {
            Some(deadline) => format!(
                "they keep running until {}",
                deadline.round(Unit::Second).unwrap_or(deadline)
            ),
            None => "they keep running because the store could not accept writes without them"
                .to_owned(),
        };
        messages.push(format!(
            "these instances have not moved, but violate the residency policy because the policy or a Region has changed; {duration_note}. \
             Correct that policy, its Regions or the store's placement. To stop the instances now, run: {stop_command}"
        ));
        messages
    }
}
