//! Computes the operator's part of a store's status: conditions, instance counts and instance
//! locations.
//!
//! - `ready`: the `Ready`, `Reconciling` and `Stalled` conditions
//! - `available`: the `Available` and `Durable` conditions
//! - `on_hold`: the status of a store whose reconciliation is on hold
//! - `instance_statuses`: the entries of `status.instances`
//!
//! All of this is pure, and messages contain no timestamps, so an unchanged cluster produces an
//! unchanged status. An instance's own report is trusted only while its pod is ready, because a
//! dead instance leaves a stale report.

pub mod available;
mod entries;
mod ready;
mod resting;

use jiff::Timestamp;

use super::declared;
use super::elsewhere;
use super::in_force::{Lack, lack};
use super::instances::Instance;
use super::kept_volumes::kept_volumes;
use super::lifecycle::entry;
use super::observe::Observed;
use super::outside_copies::Outside;
use super::pool_capacity;
use super::primary::Leader;
use super::retirement::Departures;
use super::storage;
use super::validate::Lawful;
use crate::common::pods::pod_ready;
use crate::common::settings::Settings;
use available::{available, durable};
use domicile_api::conditions::ConditionDraft;
use domicile_api::privacy_data_store::{InstanceStatus, RefusedImage};
use domicile_rules::placement::Placement;

pub use resting::{deleting, held, paused, stalled, succeeding, waiting};

/// The operator's part of the store status, without timestamps.
#[derive(Clone, Debug, PartialEq)]
pub struct Draft {
    /// The conditions, in the order in which they appear in the status.
    pub verdicts: Vec<ConditionDraft>,
    /// The instance count as `READY/DESIRED`.
    pub summary: Option<String>,
    /// The term of the primary.
    pub term: Option<i64>,
    pub primary: Option<String>,
    /// The size of the largest volume.
    pub volume_size: Option<String>,
    /// The retained PVCs of removed instances.
    pub kept_volumes: Vec<String>,
    /// The image in the spec, if it has the wrong PostgreSQL major version.
    pub refused_image: Option<RefusedImage>,
    /// The PostgreSQL system identifier, once known.
    pub system_identifier: Option<String>,
    /// The location of each instance, whether it may be primary, and whether it is being removed.
    pub instances: Vec<InstanceStatus>,
}

/// The inputs for assessing a store that has, or is about to have, a primary.
#[derive(Clone, Copy)]
pub struct Situation<'a> {
    pub observed: &'a Observed,
    pub lawful: &'a Lawful,
    pub placement: &'a Placement,
    pub instances: &'a [Instance<'a>],
    pub outside: &'a Outside,
    /// The instances that are being removed.
    pub departures: &'a Departures,
    /// The primary.
    pub leader: Leader<'a>,
    pub settings: &'a Settings,
    /// The time of the observation.
    pub now: Timestamp,
}

impl Situation<'_> {
    /// Returns whether both the pod and the instance's own report are ready.
    fn is_ready(&self, instance: &Instance<'_>) -> bool {
        pod_ready(instance.pod)
            && entry(self.observed, &instance.name).is_some_and(|e| e.ready == Some(true))
    }

    fn ready_count(&self) -> usize {
        self.instances.iter().filter(|i| self.is_ready(i)).count()
    }

    /// Returns the instance count as `READY/DESIRED`.
    fn summary(&self) -> String {
        format!("{}/{}", self.ready_count(), desired(self.observed))
    }

    /// Returns whether the primary has yet to pick up the image or parameters in the spec.
    fn leader_changes(&self) -> bool {
        let mut instances = self.instances.iter();
        let leader = instances.find(|i| i.name == self.leader.name);
        let lack = leader.and_then(|i| lack(self.observed, i, self.settings));
        lack.is_some_and(|lack| !matches!(lack, Lack::Refused(_)))
    }

    /// Returns the operator's fields of each entry in `status.instances`.
    #[must_use]
    pub fn entries(&self) -> Vec<InstanceStatus> {
        entries::entries(self)
    }
}

/// Computes the status of a store that has, or is about to have, a primary.
#[must_use]
pub fn assess(of: &Situation<'_>) -> Draft {
    let (observed, leader) = (of.observed, of.leader);
    let primary = Some(leader.name);
    let identifier = observed
        .store
        .status
        .as_ref()
        .and_then(|s| s.system_identifier.clone());
    let mut verdicts = ready::ready(of, &ready::troubles(of)).to_vec();
    verdicts.extend([
        available(observed, primary),
        of.outside.verdict(observed, of.lawful),
        durable(observed, primary),
    ]);
    verdicts.extend(declared::verdict(observed, leader, of.leader_changes()));
    verdicts.extend(pool_capacity::condition(&observed.store));
    Draft {
        verdicts,
        summary: Some(of.summary()),
        term: Some(leader.term),
        primary: Some(leader.name.to_owned()),
        volume_size: storage::largest(observed).map(str::to_owned),
        kept_volumes: kept_volumes(observed, of.lawful, of.instances, leader),
        refused_image: observed.refused_image.clone(),
        system_identifier: identifier
            .or_else(|| entry(observed, leader.name)?.system_identifier.clone())
            .or_else(|| {
                elsewhere::entry(&observed.store, leader.name)?
                    .system_identifier
                    .clone()
            })
            .or_else(|| elsewhere::database(&observed.store)),
        instances: of.entries(),
    }
}

/// Returns the desired number of instances in this cluster.
pub(super) fn desired(observed: &Observed) -> i32 {
    observed.store.spec.instances()
}
