//! Collects the issues that keep a store from matching its spec, and derives the `Ready`,
//! `Reconciling` and `Stalled` conditions from them.

use super::available::available;
use super::{Situation, desired};
use crate::common::pods::{container_trouble, unscheduled};
use crate::common::progress::Progress;
use crate::store::annotations::fenced;
use crate::store::declared;
use crate::store::elsewhere;
use crate::store::external;
use crate::store::in_force::{Lack, lack};
use crate::store::instances::{Instance, bound};
use crate::store::lifecycle::{ending, entry, may_be_made, volume_lost};
use crate::store::observe::Observed;
use crate::store::pooler;
use crate::store::primary::Leader;
use crate::store::storage;
use domicile_api::conditions::{ConditionDraft, reasons};
use domicile_api::labels;
use domicile_api::privacy_data_store::{Durability, InstanceRole};
use domicile_rules::placement::Placement;
use domicile_rules::residency::locate;

/// The severity of an issue, most severe first. The most severe issue supplies the condition
/// reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Weight {
    /// The spec is invalid or not permitted by the residency policy.
    Unlawful,
    /// The primary's PVC is missing.
    VolumeLost,
    Outside,
    /// An instance cannot recover without user action.
    Failed,
    /// A region has no usable node for an instance.
    NoNode,
    NotReady,
    /// An instance is serving, but rejected the parameters or declared objects in the spec.
    Refused,
    /// An instance is serving, but a spec change has not reached it yet.
    Updating,
    /// Any other deviation from the spec.
    Odd,
}

/// Something that keeps a store from matching its spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoreTrouble {
    weight: Weight,
    /// The condition reason, if the issue has a specific one.
    reason: Option<&'static str>,
    words: String,
    /// Whether the issue persists until a user acts, which makes the store `Stalled`.
    needs_a_person: bool,
}

impl StoreTrouble {
    fn new(weight: Weight, reason: impl Into<Option<&'static str>>, words: String) -> Self {
        Self {
            weight,
            reason: reason.into(),
            words,
            needs_a_person: weight == Weight::Unlawful,
        }
    }
}

/// Returns all issues, in the order in which they appear in the condition message.
pub(super) fn troubles(of: &Situation<'_>) -> Vec<StoreTrouble> {
    let problems = of.lawful.problems.iter();
    let mut all: Vec<StoreTrouble> = problems
        .map(|p| StoreTrouble::new(Weight::Unlawful, p.reason, p.message.clone()))
        .collect();
    all.extend(of.observed.refused_image.iter().map(|refused| {
        let words = format!(
            "spec.postgres.image {} contains PostgreSQL {}, but the store's data was created by a different major version, so the \
             instances keep running {}. Revert spec.postgres.image. To change the major version, create a second store, then dump and \
             restore the data",
            refused.image, refused.version, refused.instead
        );
        StoreTrouble::new(Weight::Unlawful, reasons::INVALID, words)
    }));
    let missing = no_node(of.observed, of.placement);
    if !missing.is_empty() {
        let reason = reasons::NO_LAWFUL_NODE;
        all.push(StoreTrouble::new(Weight::NoNode, reason, missing));
    }
    let residence = of.outside.verdict(of.observed, of.lawful);
    // An unknown location is reported by the `Resident` condition and does not make the store
    // unready.
    if residence.status == Some(false) {
        let (reason, words) = (residence.reason, residence.message);
        all.push(StoreTrouble::new(Weight::Outside, reason, words));
    }
    all.extend(lost_volume(of));
    let poolers = pooler::trouble(of.observed).into_iter();
    all.extend(poolers.map(|words| StoreTrouble::new(Weight::Odd, None, words)));
    let unreached = external::trouble(of.observed, of.instances).into_iter();
    all.extend(unreached.map(|unreached| StoreTrouble {
        needs_a_person: unreached.needs_a_person(of.now),
        ..StoreTrouble::new(Weight::Odd, None, unreached.words)
    }));
    all.extend(
        elsewhere::workflow_conflict(&of.observed.store).map(|message| StoreTrouble {
            needs_a_person: true,
            ..StoreTrouble::new(Weight::Odd, reasons::INVALID, message)
        }),
    );
    let odd = oddities(of).into_iter();
    all.extend(odd.map(|words| StoreTrouble::new(Weight::Odd, None, words)));
    let (ready, unready): (Vec<_>, Vec<_>) = of.instances.iter().partition(|i| of.is_ready(i));
    if unready.is_empty() {
        all.extend(not_durable(of).or_else(|| unavailable(of)));
    }
    let unready = unready.into_iter();
    all.extend(unready.map(|instance| unready_instance(of.observed, instance)));
    all.extend(ready.into_iter().filter_map(|i| unfinished(of, i)));
    all.extend(undeclared(of));
    all
}

/// Returns an issue if declared databases, roles or extensions are missing. Nothing is reported
/// while the primary is not ready.
fn undeclared(of: &Situation<'_>) -> Option<StoreTrouble> {
    let mut instances = of.instances.iter();
    instances.find(|i| i.name == of.leader.name && of.is_ready(i))?;
    let undone = declared::undone(of.observed, of.leader, of.leader_changes())?;
    let (weight, reason) = match undone.needs_a_person {
        true => (Weight::Refused, reasons::DECLARATION_REFUSED),
        false => (Weight::Updating, reasons::UPDATING),
    };
    Some(StoreTrouble {
        needs_a_person: undone.needs_a_person,
        ..StoreTrouble::new(weight, reason, undone.words)
    })
}

/// Returns an issue if durability is `Required` but too few standbys are streaming. Called only
/// when all instances are ready.
fn not_durable(of: &Situation<'_>) -> Option<StoreTrouble> {
    let (observed, primary) = (of.observed, of.leader.name);
    let durable = match entry(observed, primary) {
        Some(local) => local.durable,
        None => elsewhere::entry(&observed.store, primary)?.durable,
    };
    let missing = observed.store.spec.durability == Durability::Required && durable == Some(false);
    missing.then(|| {
        let words = format!(
            "too few standbys are streaming from {primary} to satisfy spec.durability: Required"
        );
        StoreTrouble::new(Weight::Odd, None, words)
    })
}

/// Returns an issue if the store does not accept writes although all local instances are ready, for
/// example because its primary is in another cluster.
fn unavailable(of: &Situation<'_>) -> Option<StoreTrouble> {
    let condition = available(of.observed, Some(of.leader.name));
    (condition.status != Some(true))
        .then(|| StoreTrouble::new(Weight::Odd, None, condition.message))
}

/// Returns an issue if a serving instance does not match the spec yet. Without it, a user who waits
/// for `Ready` after a change would proceed too early.
fn unfinished(of: &Situation<'_>, instance: &Instance<'_>) -> Option<StoreTrouble> {
    let lack = lack(of.observed, instance, of.settings)?;
    let words = format!("{}: {}", instance.name, lack.words());
    if !matches!(lack, Lack::Refused(_)) {
        return Some(StoreTrouble::new(
            Weight::Updating,
            reasons::UPDATING,
            words,
        ));
    }
    Some(StoreTrouble {
        needs_a_person: true,
        ..StoreTrouble::new(Weight::Refused, reasons::PARAMETERS_REFUSED, words)
    })
}

/// Returns an issue if the primary's PVC is missing.
fn lost_volume(of: &Situation<'_>) -> Option<StoreTrouble> {
    let (observed, primary) = (of.observed, of.leader.name);
    let mut instances = of.instances.iter();
    if !instances.any(|i| volume_lost(observed, i, primary)) {
        return None;
    }
    // The remaining instances elect a new primary, and the PVC is then recreated.
    let others: Vec<&str> = of
        .instances
        .iter()
        .filter(|i| i.name != primary && i.claim.is_some_and(|c| !ending(c)))
        .filter(|i| entry(observed, &i.name).is_some_and(|e| e.system_identifier.is_some()))
        .map(|i| i.name.as_str())
        .collect();
    let words = if others.is_empty() {
        format!(
            "the PVC of primary {primary} is missing. The operator does not recreate it, because an empty volume would be mistaken \
             for the store's data. Restore the PVC or, if the data is not needed, delete the store and its PVCs and create \
             the store again"
        )
    } else {
        format!(
            "the PVC of primary {primary} is missing; the operator recreates it after the remaining instances ({}) have elected \
             a new primary",
            others.join(", ")
        )
    };
    Some(StoreTrouble {
        needs_a_person: others.is_empty(),
        ..StoreTrouble::new(Weight::VolumeLost, reasons::VOLUME_LOST, words)
    })
}

fn unready_instance(observed: &Observed, instance: &Instance<'_>) -> StoreTrouble {
    let (reason, words) = why_not_ready(observed, instance);
    let words = format!("{}: {words}", instance.name);
    let role = entry(observed, &instance.name).and_then(|e| e.role);
    if role == Some(InstanceRole::Failed) {
        return StoreTrouble {
            needs_a_person: true,
            ..StoreTrouble::new(Weight::Failed, reasons::INSTANCE_FAILED, words)
        };
    }
    // Without a specific reason, rank the issue lowest so that another issue supplies the reason.
    let weight = reason.map_or(Weight::Odd, |_| Weight::NotReady);
    StoreTrouble::new(weight, reason, words)
}

/// Returns the `Ready`, `Reconciling` and `Stalled` conditions. The most severe issue supplies the
/// reason.
pub(super) fn ready(of: &Situation<'_>, troubles: &[StoreTrouble]) -> [ConditionDraft; 3] {
    let (summary, primary) = (of.summary(), of.leader.name);
    let complete = of.ready_count() == usize::try_from(desired(of.observed)).unwrap_or(0);
    if complete && troubles.is_empty() {
        let mut instances = of.instances.iter();
        let here = instances.find(|i| i.name == primary);
        let elsewhere = elsewhere::entry(&of.observed.store, primary);
        let region = here
            .map(|i| i.place.region.as_str())
            .or_else(|| elsewhere?.region.as_deref())
            .unwrap_or("unknown");
        let words =
            format!("{summary} instances ready; the primary is {primary} in region {region}");
        return Progress::Ready.conditions(reasons::AS_SPECIFIED, &words);
    }
    let heaviest = troubles.iter().min_by_key(|t| t.weight);
    let reason = heaviest
        .and_then(|t| t.reason)
        .unwrap_or_else(|| reason_without_trouble(of.observed, primary));
    let words: Vec<&str> = troubles.iter().map(|t| t.words.as_str()).collect();
    let words = format!("{summary} instances ready; {}", words.join("; "));
    let progress = if troubles.iter().any(|t| t.needs_a_person) {
        Progress::Stalled
    } else {
        Progress::Reconciling
    };
    progress.conditions(reason, &words)
}

/// Returns the reason to use if no issue supplies one: `Degraded` if the primary is serving,
/// otherwise `Starting`.
fn reason_without_trouble(observed: &Observed, primary: &str) -> &'static str {
    let serves = available(observed, Some(primary));
    if serves.status == Some(true) || serves.reason == reasons::STANDBYS_MISSING {
        reasons::DEGRADED
    } else {
        reasons::STARTING
    }
}

/// Describes the regions in which instances are waiting for a usable node. Returns an empty string
/// if there are none.
pub(super) fn no_node(observed: &Observed, placement: &Placement) -> String {
    let parts: Vec<String> = placement
        .waiting
        .iter()
        .map(|(region, count)| {
            let located = |n: &&domicile_rules::residency::NodeFacts| {
                locate(n, observed.regions.iter().map(AsRef::as_ref)).region() == Some(region.as_str())
            };
            let there: Vec<&str> = observed.nodes.iter().filter(located).map(|n| n.name.as_str()).collect();
            let why = if there.is_empty() {
                "no node is verified to be in that region".to_owned()
            } else {
                format!("its nodes ({}) are not ready, are cordoned or tainted, or do not have the verified \
                     region label yet", there.join(", "))
            };
            format!("{count} instance(s) waiting for a node in region {region}: {why}; the operator does not fall back to \
                 another region")
        })
        .collect();
    parts.join("; ")
}

/// Returns messages for deviations from the spec that are not failures.
fn oddities(of: &Situation<'_>) -> Vec<String> {
    let Situation {
        observed,
        lawful,
        instances,
        leader: Leader { name: primary, .. },
        ..
    } = *of;
    let unusable = observed.unusable_password.iter().filter(|u| u.goes_on);
    // A missing shared Secret is already reported separately.
    let unusable = unusable.filter(|_| !matches!(observed.shared, Some(Err(_))));
    let mut all: Vec<String> = unusable
        .map(|u| format!("{}; the store keeps its current password", u.words))
        .collect();
    all.extend(elsewhere::differing_secret(observed));
    all.extend(elsewhere::lacks_witness(&observed.store));
    for instance in instances {
        let (name, region) = (&instance.name, &instance.place.region);
        if instance.claim.is_some_and(ending) {
            all.push(format!(
                "PVC {name} is being deleted and will be removed, with its data, when pod {name} terminates"
            ));
        }
        if !may_be_made(observed, lawful, instance, primary) && instance.pod.is_none() {
            all.push(format!(
                "instance {name} cannot be created: ResidencyPolicy {} does not permit it in region {region}",
                lawful.permissions.policy()
            ));
        }
        if name == primary
            && observed
                .store
                .spec
                .placement()
                .iter()
                .all(|p| p.region != *region)
        {
            all.push(format!(
                "primary {name} is in region {region}, which is not in the store's placement"
            ));
        }
    }
    all
}

/// Returns the condition reason, if any, and the most specific explanation of why an instance is
/// not ready.
fn why_not_ready(observed: &Observed, instance: &Instance<'_>) -> (Option<&'static str>, String) {
    let Some(pod) = instance.pod else {
        return (None, "the pod is being created".to_owned());
    };
    if pod.metadata.deletion_timestamp.is_some() {
        return (None, "the pod is terminating".to_owned());
    }
    if fenced(&observed.store, &instance.name) {
        let words = format!("fenced by the annotation {}", labels::FENCE);
        return (None, words);
    }
    if let Some(why) = unscheduled(pod) {
        let there = observed.nodes.iter().any(|n| {
            n.usable
                && locate(n, observed.regions.iter().map(AsRef::as_ref)).region()
                    == Some(instance.place.region.as_str())
        });
        if !there {
            let words = format!(
                "waiting for a node in region {}: no usable node is verified to be in that region, and the operator does not fall \
                 back to another region",
                instance.place.region
            );
            return (Some(reasons::NO_LAWFUL_NODE), words);
        }
        let words = format!("the pod cannot be scheduled: {why}");
        return (Some(reasons::UNSCHEDULABLE), words);
    }
    if let Some(words) = pod.status.as_ref().and_then(container_trouble) {
        return (None, words);
    }
    if let Some(claim) = instance.claim.filter(|c| !bound(c)) {
        return (None, storage::awaited(claim));
    }
    let said = entry(observed, &instance.name)
        .and_then(|e| e.message.as_deref())
        .filter(|m| !m.is_empty());
    (None, said.unwrap_or("starting").to_owned())
}
