//! Plans the steps of one reconciliation of a store.
//!
//! [`plan`] is a pure function of the observed state and the current time: it performs no I/O and
//! uses no randomness. Once all steps have been applied and the store is observed again, it returns
//! no further steps.
//!
//! The order of steps matters. The first primary is recorded before any pod exists, the objects
//! that pods depend on are created before the pods, and removals come last. Every region in a step
//! comes from placement over the validated spec, so no step violates the residency policy.

mod children;

use std::time::Duration;

use jiff::Timestamp;
use kube::ResourceExt;

use super::assess::{self, Situation};
use super::failover_events;
use super::first_primary::{Founding, choose_first_primary, initialised, last_primary};
use super::in_force::is_to_be_replaced;
use super::instances::{Instance, instances, place};
use super::lifecycle::{certify, populate, renew};
use super::observe::Observed;
use super::outside_copies::Outside;
use super::predecessor::Remains;
use super::primary::{self, Leader};
use super::retirement::{Departures, retire, steps_of_deletion};
use super::step::Step;
use super::validate::{Lawful, Problem, validate};
use super::{
    annotations, elsewhere, image, kept_volumes, lost_volumes, rotation, spare_copy, storage,
};
use crate::common::settings::Settings;
use crate::metrics::Residence;
use children::furnish;
use domicile_api::residency_policy::Data;
use domicile_api::{labels, names};
use domicile_rules::placement::{self, Placed};

/// The result of planning one reconciliation.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The writes to apply, in order. See `apply` for which failures abort the reconciliation.
    pub steps: Vec<Step>,
    /// The status to report.
    pub draft: assess::Draft,
    /// When to reconcile again even if no watched object changes.
    pub again: Option<Duration>,
    /// The residency summary for the metrics, or `None` if the store was not checked against a
    /// policy.
    pub residence: Option<Residence>,
    /// Set if these steps take a serving store down because of residency violations. Such a stop is
    /// rate-limited unless a user has confirmed it.
    pub stops_the_store: Option<StopOrder>,
}

/// Whether stopping a store is subject to the operator's rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopOrder {
    /// The stop waits until the rate limit allows it.
    InTurn,
    /// A user has confirmed the stop, which bypasses the rate limit.
    Now,
}

impl Plan {
    /// Splits the steps into regular steps and the final steps of a deleted store. The final steps
    /// must wait for the last attestation, because the store is not reconciled again once its
    /// finalizer is removed.
    #[must_use]
    pub fn steps_and_release(&self) -> (&[Step], &[Step]) {
        if matches!(self.steps.last(), Some(Step::RemoveFinalizer)) {
            (&[], &self.steps)
        } else {
            (&self.steps, &[])
        }
    }

    /// Returns a plan that only maintains existing certificates, which would otherwise expire while
    /// the store waits for user action.
    fn renewing(observed: &Observed, now: Timestamp, draft: assess::Draft) -> Self {
        let mut plan = Self::only(draft);
        for instance in observed.certificates.keys() {
            certify(observed, instance, now, &mut plan.steps);
        }
        plan
    }

    /// Returns a plan without steps.
    fn only(draft: assess::Draft) -> Self {
        Self {
            steps: Vec::new(),
            draft,
            again: None,
            residence: None,
            stops_the_store: None,
        }
    }
}

/// Plans one reconciliation of the observed store.
#[must_use]
pub fn plan(observed: &Observed, settings: &Settings, now: Timestamp) -> Plan {
    let store = &observed.store;
    let deleted = store.metadata.deletion_timestamp.is_some();
    // A deleted store is reconciled as usual while it holds a workflow's requests, which must be
    // closed first.
    if deleted && observed.keeps.is_empty() {
        return Plan {
            steps: steps_of_deletion(observed),
            draft: assess::deleting(observed),
            again: None,
            residence: None,
            stops_the_store: None,
        };
    }
    if observed.namespace_ending {
        return Plan::only(assess::deleting(observed));
    }
    if store
        .annotations()
        .get(labels::PAUSE)
        .is_some_and(|v| v == "true")
    {
        return Plan::renewing(observed, now, assess::paused(observed));
    }
    if let Some(remains) = Remains::of(observed) {
        return Plan {
            steps: remains.forget(),
            ..Plan::only(assess::succeeding(observed, &remains.words()))
        };
    }
    let going_on = image::without_refused(observed);
    let observed = going_on.as_ref().unwrap_or(observed);
    let with_spare = spare_copy::with_spare(observed);
    let observed = with_spare.as_ref().unwrap_or(observed);
    let store = &observed.store;
    let Decided {
        lawful,
        outside,
        placement,
        primary,
        term,
        first,
        mut instances,
    } = match decide(observed, now) {
        Ok(decided) => decided,
        Err(draft) => return Plan::renewing(observed, now, *draft),
    };
    let mut steps = Vec::new();
    if !store
        .finalizers()
        .iter()
        .any(|f| f == labels::STORE_FINALIZER)
        && !deleted
    {
        steps.push(Step::AddFinalizer);
    }
    steps.extend(first);
    let leader = Leader {
        name: &primary,
        term,
    };

    // Handle the primary first, so that a failure for a standby cannot block its recovery.
    instances.sort_by_key(|i| (i.name != primary, i.place.slot));
    // Fencing comes before the steps that create objects and can fail.
    let again = outside.stop(observed, leader, now, &mut steps);
    outside.mark(observed, now, &mut steps);
    outside.answer(observed, &mut steps);
    furnish(
        observed,
        &lawful,
        &placement.placed,
        settings,
        now,
        &mut steps,
    );
    for instance in &instances {
        certify(observed, &instance.name, now, &mut steps);
        populate(observed, &lawful, instance, leader, settings, &mut steps);
    }
    let rotating = rotation::rotate(observed, &instances, now, &mut steps);
    lost_volumes::replace(observed, &instances, leader, now, &mut steps);
    storage::tend(observed, &instances, &primary, &mut steps);
    let renewing = renew(
        observed,
        &instances,
        &primary,
        (&lawful, &outside),
        (settings, now),
        &mut steps,
    );
    let outdated = |i: &Instance<'_>| is_to_be_replaced(observed, &instances, i, settings);
    let turn = elsewhere::until_turn(observed, instances.iter().any(outdated));
    let departures = Departures::of(observed, &lawful, &placement, &instances, &outside, leader);
    if lawful.problems.is_empty() && !renewing {
        retire(observed, &placement, &departures, &primary, &mut steps);
    }
    spare_copy::keep(observed, &instances, &mut steps);
    outside.erase(observed, leader, now, &mut steps);
    annotations::answer(observed, &lawful, leader, now, &mut steps);
    if let Some(event) = failover_events::due(store, observed.announced_failover, now) {
        steps.push(Step::AnnounceFailover(event));
    }
    instances.sort_by_key(|i| i.place.slot);
    let ends = outside.tolerated.until().map(|until| {
        let left = now.duration_until(until);
        Duration::try_from(left).unwrap_or_default()
    });
    let mut draft = assess::assess(&Situation {
        observed,
        lawful: &lawful,
        placement: &placement,
        instances: &instances,
        outside: &outside,
        departures: &departures,
        leader,
        settings,
        now,
    });
    let certified = rotation::verdict(observed, &instances, now);
    draft.verdicts.push(certified);
    let mut provisioned = storage::verdict(observed, &instances);
    if let Some(words) = kept_volumes::words(observed, &draft.kept_volumes, leader) {
        provisioned.message = format!("{}; {words}", provisioned.message);
    }
    draft.verdicts.push(provisioned);
    if deleted {
        assess::held(&mut draft, &observed.keeps);
    }
    Plan {
        steps,
        draft,
        again: again
            .into_iter()
            .chain(rotating)
            .chain(ends)
            .chain(turn)
            .min(),
        residence: Some(outside.residence(observed, &lawful, now)),
        stops_the_store: outside.stops_the_store.then_some(if outside.confirmed {
            StopOrder::Now
        } else {
            StopOrder::InTurn
        }),
    }
}

/// The decisions that the rest of the plan depends on: permitted regions, violations, placement and
/// the primary.
pub(super) struct Decided<'a> {
    pub(super) lawful: Lawful,
    pub(super) outside: Outside,
    pub(super) placement: placement::Placement,
    /// The name of the primary instance.
    pub(super) primary: String,
    /// The primary's term.
    pub(super) term: i64,
    /// The step that records the first primary, if one has just been chosen.
    pub(super) first: Option<Step>,
    /// The observed objects of each placed instance.
    pub(super) instances: Vec<Instance<'a>>,
}

/// Validates the spec, places the instances and determines the primary.
///
/// Returns the status to report if the store cannot be reconciled. Its instances are then left
/// untouched, so that a policy that is briefly missing (renamed or re-applied) does not take the
/// store down.
pub(super) fn decide(
    observed: &Observed,
    now: Timestamp,
) -> Result<Decided<'_>, Box<assess::Draft>> {
    let stalled = |problems: &[_]| Box::new(assess::stalled(observed, problems));
    let store = &observed.store;
    let lawful = validate(observed).map_err(|problem| stalled(&[problem]))?;
    let known = primary::of(store);
    let primary = known.map(|l| l.name.to_owned());
    if primary.is_none() && !lawful.problems.is_empty() {
        return Err(stalled(&lawful.problems));
    }

    // The instance that holds the data is placed before slots are assigned to the others.
    let made = primary.clone().filter(|name| is_made(observed, name));
    let founder = made.or_else(|| Some(last_primary(observed)?.1.name_any()));
    let founder = founder.or_else(|| primary.clone());
    let outside = Outside::of(observed, &lawful, founder.as_deref(), now);
    let placement = place(observed, &lawful, founder.as_deref(), &outside);
    let on_record = primary.filter(|p| {
        elsewhere::is_elsewhere(store, p)
            || !unlawful_and_unmade(observed, &lawful, &placement.placed, p)
    });
    let (primary, term, first) = match on_record {
        Some(primary) => (primary, known.map_or(1, |l| l.term), None),
        None => match first_primary(observed, &lawful, &placement.placed) {
            Ok(Some(Founding { name, term })) => {
                let term = term.max(status_term(observed).map_or(0, |t| t.saturating_add(1)));
                let first = Step::RecordPrimary {
                    name: name.clone(),
                    term,
                    instead_of: store.status.as_ref().and_then(|s| s.primary.clone()),
                };
                (name, term, Some(first))
            }
            Ok(None) => return Err(Box::new(assess::waiting(observed, &lawful, &placement))),
            Err(problem) => return Err(stalled(&[problem])),
        },
    };
    let instances = instances(observed, &placement.placed);
    Ok(Decided {
        lawful,
        outside,
        placement,
        primary,
        term,
        first,
        instances,
    })
}

/// Chooses the first primary. If another Kubernetes cluster bootstraps the database, no local
/// instance is chosen, regardless of existing volumes.
fn first_primary(
    observed: &Observed,
    lawful: &Lawful,
    placed: &[Placed],
) -> Result<Option<Founding>, Problem> {
    match elsewhere::founder(&observed.store) {
        Some(name) => Ok(Some(Founding { name, term: 1 })),
        None => choose_first_primary(observed, lawful, placed),
    }
}

/// Returns whether the recorded primary was ever created.
fn is_made(observed: &Observed, primary: &str) -> bool {
    observed.claims.iter().any(|c| c.name_any() == primary) || initialised(observed)
}

fn status_term(observed: &Observed) -> Option<i64> {
    observed.store.status.as_ref().and_then(|s| s.term)
}

/// Returns whether the recorded primary was never created (no PVC and no system identifier) and no
/// longer has a placement that permits a primary.
///
/// This happens if the nodes or the spec changed after it was recorded. Another primary may then be
/// chosen.
fn unlawful_and_unmade(
    observed: &Observed,
    lawful: &Lawful,
    placed: &[Placed],
    primary: &str,
) -> bool {
    let store = observed.store.name_any();
    let lawfully_placed = placed.iter().any(|p| {
        names::instance(&store, p.slot) == primary
            && lawful.permissions.permits(Data::Primary, &p.region)
    });
    !is_made(observed, primary) && !lawfully_placed
}
