//! What can be said of a store: conditions, counts, where its instances are.
//!
//! Owns the meaning of the store's conditions: `ready` has Ready, Reconciling and Stalled, `available` those that hold
//! whether or not a store is worked on, `resting` all of a store that isn't, `entries` the instances.
//! Pure; no times in its words, so that an unchanged world gives unchanged ones.
//! Never repeats what an instance says of itself without checking that its pod is ready: what a dead
//! instance said last is not how things are.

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

/// The operator's part of the status, without times.
#[derive(Clone, Debug, PartialEq)]
pub struct Draft {
    /// Conditions, in their order.
    pub verdicts: Vec<ConditionDraft>,
    /// Ready of desired instances.
    pub summary: Option<String>,
    /// Term of the primary.
    pub term: Option<i64>,
    /// The primary.
    pub primary: Option<String>,
    /// What the largest of its volumes has.
    pub volume_size: Option<String>,
    /// Volume claims of instances that it has no more.
    pub kept_volumes: Vec<String>,
    /// The image that can't be used.
    pub refused_image: Option<RefusedImage>,
    /// The database cluster's identifier, once known.
    pub system_identifier: Option<String>,
    /// Where each instance is (name, region, zone, node), whether it may be primary, whether it is to go.
    pub instances: Vec<InstanceStatus>,
}

/// What a store that has, or is about to have, a primary is judged by.
#[derive(Clone, Copy)]
pub struct Situation<'a> {
    /// What was read.
    pub observed: &'a Observed,
    /// What is permitted.
    pub lawful: &'a Lawful,
    /// Where instances belong.
    pub placement: &'a Placement,
    /// What there is of each.
    pub instances: &'a [Instance<'a>],
    /// What isn't where it may be.
    pub outside: &'a Outside,
    /// Who is to go.
    pub departures: &'a Departures,
    /// The primary.
    pub leader: Leader<'a>,
    /// What pods are made by.
    pub settings: &'a Settings,
    /// When it was read.
    pub now: Timestamp,
}

impl Situation<'_> {
    /// Whether an instance is ready: both Kubernetes and the instance itself say so.
    fn is_ready(&self, instance: &Instance<'_>) -> bool {
        pod_ready(instance.pod)
            && entry(self.observed, &instance.name).is_some_and(|e| e.ready == Some(true))
    }

    /// How many instances are ready.
    fn ready_count(&self) -> usize {
        self.instances.iter().filter(|i| self.is_ready(i)).count()
    }

    /// Ready of desired instances.
    fn summary(&self) -> String {
        format!("{}/{}", self.ready_count(), desired(self.observed))
    }

    /// Whether the primary is yet to run with the image and the parameters of the spec.
    fn leader_changes(&self) -> bool {
        let mut instances = self.instances.iter();
        let leader = instances.find(|i| i.name == self.leader.name);
        let lack = leader.and_then(|i| lack(self.observed, i, self.settings));
        lack.is_some_and(|lack| !matches!(lack, Lack::Refused(_)))
    }

    /// The instances' part of the status.
    #[must_use]
    pub fn entries(&self) -> Vec<InstanceStatus> {
        entries::entries(self)
    }
}

/// The whole picture of a store that has, or is about to have, a primary.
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

/// How many instances the store is to have.
pub(super) fn desired(observed: &Observed) -> i32 {
    observed.store.spec.instances()
}
