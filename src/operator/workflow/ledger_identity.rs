//! Detects that a `RightsWorkflow` was created again with another ledger or name, or that the ledger's
//! store was replaced by an empty one. The legal holds and opt-outs are then gone.
//!
//! The keys Secret outlives the workflow, so it records the ledger in which data was stored. A restored
//! store has the same system identifier. It counts as a replacement only if it lacks the latest hold, as
//! does a store that has lost commits in a failover. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::claims::Claim;
use super::claims::recorded::{MAX_DATASET_BYTES, RecordedClaims};
use super::ledger_summary::LedgerState;
use super::observe::ObservedState;
use super::overlap;
use super::plan::are_frontends_stopped;
use super::step::Step;
use crate::common::effective_policy::Problem;
use crate::common::work_queue::ObjectKey;
use domicile_api::conditions::reasons;
use domicile_api::labels;
use domicile_requests::workflow_file::{LedgerReplacement, Overlap};

/// The value of the annotation [`labels::LEDGER`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LedgerRecord {
    store: String,
    system_identifier: String,
    /// When this ledger replaced another, whose loss was accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaced_at: Option<Timestamp>,
    /// When the last duplicate stopped whose opt-outs this ledger may lack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    duplicate_until: Option<Timestamp>,
    /// When the latest active hold was placed. Released holds do not count, because they expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_hold_at: Option<Timestamp>,
    /// Whether the ledger has lost that hold. A later hold must not hide this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    lacks_hold: bool,
    /// The name and system identifier of a store whose ledger received data while it stood in for this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    interim: Option<(String, String)>,
    #[serde(default, alias = "erases")]
    claims: RecordedClaims,
    /// Whether `claims` include data that another workflow was already erasing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    adds_overlap: bool,
    /// The data that the workflow gave up while it had legal holds.
    #[serde(default, skip_serializing_if = "RecordedClaims::is_empty")]
    relinquished: RecordedClaims,
    /// The value of `last_hold_at` when `relinquished` last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    relinquished_hold_at: Option<Timestamp>,
    /// The oldest comes first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    handovers: Vec<Handover>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deleted_at: Option<Timestamp>,
    /// When the deletion completed. The workflow accepts opt-outs until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stopped_at: Option<Timestamp>,
    /// Whether the workflow has always been suspended for adding an overlap, so it never had a legal hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_duplicate: bool,
    /// Whether the deleted workflow is known to have left no request, opt-out or erasure behind.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    left_nothing: bool,
    /// The [`predecessors`] without whose holds and opt-outs this one may run.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    accepted_overlaps: BTreeSet<String>,
    /// The [`predecessors`] that suspend erasures until they are accepted, whatever becomes of them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pending_overlaps: BTreeSet<String>,
    /// Whether the ledger has never had data, and is recorded only for `pending_overlaps`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unused: bool,
}

impl LedgerRecord {
    #[must_use]
    pub fn claims(&self) -> Vec<Claim> {
        self.claims.as_slice().to_vec()
    }

    #[must_use]
    pub fn former_claims(&self) -> Vec<Claim> {
        let handovers = self.handovers.iter().flat_map(|h| h.claims.as_slice());
        let former = self.relinquished.as_slice().iter().chain(handovers);
        former.cloned().collect()
    }
}

/// Data that a workflow gave up while it had opt-outs or erasures, which its successor's lookups lack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Handover {
    claims: RecordedClaims,
    at: Timestamp,
}

/// A workflow that used to erase the same data.
#[derive(Default)]
struct Predecessor {
    is_duplicate: bool,
    /// When it stopped or gave up the data, if it had no holds. Only its opt-outs can then be missing.
    duplicate_until: Option<Timestamp>,
    /// The ID that a deleted workflow has if it returns with the same holds.
    id_after_return: Option<String>,
}

/// By the result of [`deletion_id`], [`hold_id`] or [`find_handover`].
type Predecessors = BTreeMap<String, Predecessor>;

fn join_ids(predecessors: &Predecessors, separator: &str) -> String {
    Vec::from_iter(predecessors.keys().map(String::as_str)).join(separator)
}

fn describe(predecessors: &Predecessors) -> String {
    join_ids(predecessors, " and ")
        .replace('@', ", deleted at ")
        .replace('#', ", with a hold placed at ")
        .replace('+', ", which gave up the data at ")
}

/// Returns when the workflow started to use its current ledger.
fn used_since(observed: &ObservedState) -> Timestamp {
    let store = observed.stores.get(&observed.workflow.spec.ledger_ref.name);
    let created_at = store
        .and_then(|store| store.creation_timestamp())
        .max(observed.workflow.creation_timestamp());
    created_at.map_or(Timestamp::UNIX_EPOCH, |at| at.0)
}

fn is_accepted(observed: &ObservedState, loss: &str) -> bool {
    observed
        .workflow
        .annotations()
        .get(labels::ACCEPT_LOST_LEDGER)
        .is_some_and(|value| value == loss)
}

/// Returns `[NAMESPACE/]NAME`.
fn relative_name(observed: &ObservedState, (namespace, name): &ObjectKey) -> String {
    match observed.is_in_namespace(namespace) {
        true => name.clone(),
        false => format!("{namespace}/{name}"),
    }
}

fn deletion_id(observed: &ObservedState, key: &ObjectKey, deleted_at: Timestamp) -> String {
    format!("{}@{deleted_at}", relative_name(observed, key))
}

/// The time keeps an acceptance from covering later holds. The record of an earlier release has none.
fn hold_id(observed: &ObservedState, key: &ObjectKey, placed_at: Option<Timestamp>) -> String {
    let time = placed_at.map(|at| format!("#{at}")).unwrap_or_default();
    format!("{}{time}", relative_name(observed, key))
}

fn find_handover(
    observed: &ObservedState,
    own: &RecordedClaims,
    key: &ObjectKey,
    other: &LedgerRecord,
) -> Option<(String, Predecessor)> {
    let is_local = observed.is_in_namespace(&key.0);
    let mut handovers = other.handovers.iter();
    let handover = handovers.rfind(|handover| handover.claims.overlaps(own, is_local))?;
    let predecessor = Predecessor {
        is_duplicate: true,
        duplicate_until: Some(handover.at),
        id_after_return: None,
    };
    let id = format!("{}+{}", relative_name(observed, key), handover.at);
    Some((id, predecessor))
}

/// Returns the workflows that used to erase the same data, unless `record` accepts them: those that were
/// deleted, those that have legal holds on the data or gave it up with holds or opt-outs, and those that
/// `record` has seen in such a state. A duplicate that left nothing behind does not count.
fn predecessors(observed: &ObservedState, record: &LedgerRecord) -> Predecessors {
    // A paused or invalid workflow keeps erasing by its deployed rules.
    let claims = observed.claims().all().cloned().collect();
    let own = RecordedClaims::new(claims, &observed.workflow.spec.targets);
    // Such a suspension protects the other's holds, and there may be more of them before it ends.
    let is_overlapping = overlap::problem(observed).is_some();
    let others = observed.other_ledgers.iter();
    let found = others
        .filter(|(_, other)| !(other.is_unused || other.is_duplicate && other.left_nothing))
        // A URL proves no access, so naming a server must not stop another namespace's workflow.
        .filter(|(key, other)| observed.is_in_namespace(&key.0) || !other.adds_overlap)
        .filter_map(|(key, other)| {
            let overlaps =
                |claims: &RecordedClaims| claims.overlaps(&own, observed.is_in_namespace(&key.0));
            // Until its deletion completes, a workflow can accept more holds and opt-outs.
            let deleted_at = other
                .deleted_at
                .filter(|_| !observed.neighbors.contains_key(key));
            let holder = other
                .last_hold_at
                .map(|at| hold_id(observed, key, Some(at)));
            let id = match deleted_at {
                Some(at) => (overlaps(&other.claims) || overlaps(&other.relinquished))
                    .then(|| deletion_id(observed, key, at)),
                // Unrelated workflows can have targets of the same name, so only addresses count.
                None if holder.is_some()
                    && !is_overlapping
                    && other.claims.overlaps(&own, false) =>
                {
                    holder.clone()
                }
                None => overlaps(&other.relinquished)
                    .then(|| hold_id(observed, key, other.relinquished_hold_at)),
            }?;
            let predecessor = Predecessor {
                is_duplicate: other.is_duplicate,
                duplicate_until: other.stopped_at.filter(|_| other.is_duplicate),
                id_after_return: deleted_at.and(holder),
            };
            Some((id, predecessor))
        });
    let others = observed.other_ledgers.iter();
    let handovers = others.filter_map(|(key, other)| find_handover(observed, &own, key, other));
    let pending = record.pending_overlaps.iter();
    pending
        .map(|id| (id.clone(), Predecessor::default()))
        .chain(found)
        .chain(handovers)
        .filter(|(id, _)| !record.accepted_overlaps.contains(id))
        .collect()
}

/// Returns whether the workflow has no legal hold and refuses new ones, both now and with its next
/// configuration. The gateways of another Kubernetes cluster might accept them.
fn is_duplicate(observed: &ObservedState) -> bool {
    let added = Some(Overlap::Added);
    let (running, summary) = (observed.running_config(), observed.ledger.summary());
    overlap::sharing(observed).overlap == added
        && running.is_none_or(|running| running.sharing.overlap == added)
        && summary.is_none_or(|summary| summary.last_hold_at.is_none())
        && observed.shared_view().is_none()
}

/// Returns the data that the spec selects, and the data that only the deployed rules still erase.
fn find_erased_data(observed: &ObservedState) -> (RecordedClaims, RecordedClaims) {
    let (claims, targets) = (observed.claims(), &observed.workflow.spec.targets);
    let established = RecordedClaims::by_address(claims.established().to_vec(), targets);
    let desired = RecordedClaims::new(claims.desired, targets);
    let outgoing = established.without(&desired);
    (desired, outgoing)
}

/// Returns the data of `record` that is no longer `kept`.
fn find_given_up(
    observed: &ObservedState,
    record: &LedgerRecord,
    kept: &RecordedClaims,
) -> RecordedClaims {
    let targets = RecordedClaims::by_name(&observed.workflow.spec.targets);
    record.claims.clone().without(kept).without(&targets)
}

/// Returns whether the record must account for every hold and opt-out that the ledger has acknowledged.
#[must_use]
pub fn gives_up_data(observed: &ObservedState) -> bool {
    let (desired, outgoing) = find_erased_data(observed);
    let drops_claims = |record| !find_given_up(observed, record, &desired).is_empty();
    !outgoing.is_empty() || recorded(observed).is_some_and(drops_claims)
}

fn record_handover(
    observed: &ObservedState,
    record: &mut LedgerRecord,
    given_up: RecordedClaims,
    at: Timestamp,
) {
    // A URL proves no access, so withdrawing an overlap must not affect another namespace's workflow.
    let neighbors = observed.neighbors.iter();
    let foreign =
        neighbors.filter(|(key, _)| record.adds_overlap && !observed.is_in_namespace(&key.0));
    let originals = Vec::from_iter(foreign.flat_map(|(_, other)| other.established()));
    let claims = given_up.apart_from(&originals);
    record.handovers.push(Handover { claims, at });
    while record.handovers.len() > 1
        && json!(record.handovers).to_string().len() > MAX_DATASET_BYTES
    {
        record.handovers.remove(0);
    }
}

fn record_erased_data(observed: &ObservedState, record: &mut LedgerRecord) {
    if !observed.rules_files.unusable.is_empty() {
        return;
    }
    let (desired, outgoing) = find_erased_data(observed);
    let own = desired.and(outgoing);
    let given_up = find_given_up(observed, record, &own);
    match &observed.ledger {
        _ if given_up.is_empty() => {}
        LedgerState::Known(summary) if summary.suppresses_nobody => {}
        LedgerState::Known(summary) => {
            record_handover(observed, record, given_up.clone(), summary.read_at);
        }
        _ => return,
    }
    let has_holds = record.last_hold_at.is_some();
    let adds_overlap = overlap::sharing(observed).overlap == Some(Overlap::Added);
    // No hold was placed for data that the workflow is not allowed to erase.
    if has_holds && adds_overlap {
        record.claims = record.claims.clone().without(&given_up);
    } else {
        (record.claims, record.adds_overlap) = (own.truncate(), adds_overlap);
    }
    record.handovers.retain_mut(|handover| {
        handover.claims = handover.claims.clone().without(&record.claims);
        !handover.claims.is_empty()
    });
    let earlier = std::mem::take(&mut record.relinquished);
    if has_holds {
        record.relinquished = earlier.clone().and(given_up).without(&record.claims);
    }
    if record.relinquished != earlier {
        record.relinquished_hold_at = record.last_hold_at;
    }
}

fn record_predecessors(observed: &ObservedState, record: &mut LedgerRecord) {
    let overlaps = predecessors(observed, record);
    let duplicate_until = overlaps.values().filter_map(|other| other.duplicate_until);
    record.duplicate_until = record.duplicate_until.max(duplicate_until.max());
    let accepts_all = is_accepted(observed, &join_ids(&overlaps, ","));
    record.pending_overlaps.clear();
    for (id, other) in overlaps {
        if accepts_all {
            record.accepted_overlaps.insert(id);
            record.accepted_overlaps.extend(other.id_after_return);
        } else if !other.is_duplicate {
            record.pending_overlaps.insert(id);
        }
    }
    for (key, other) in &observed.other_ledgers {
        let is_predecessor = other.deleted_at.is_some_and(|at| {
            let id = deletion_id(observed, key, at);
            record.accepted_overlaps.contains(&id) || record.pending_overlaps.contains(&id)
        });
        if is_predecessor && !other.is_duplicate {
            record.replaced_at = record
                .replaced_at
                .max(other.stopped_at.or(other.deleted_at));
        }
    }
}

/// Returns the record that the current ledger would have, once its store is initialized. A drill's
/// shadow workflow has none, because its data subjects are synthetic.
fn current(observed: &ObservedState) -> Option<LedgerRecord> {
    let store = observed
        .ledger_store()
        .filter(|_| !observed.workflow.is_shadow())?;
    let system_identifier = store.status.as_ref()?.system_identifier.clone()?;
    let mut record = match recorded(observed) {
        Some(recorded) if recorded.system_identifier == system_identifier => recorded.clone(),
        earlier => LedgerRecord {
            system_identifier,
            replaced_at: earlier.map(|_| used_since(observed)),
            is_duplicate: earlier.is_none(),
            accepted_overlaps: earlier
                .map(|e| e.accepted_overlaps.clone())
                .unwrap_or_default(),
            pending_overlaps: earlier
                .map(|e| e.pending_overlaps.clone())
                .unwrap_or_default(),
            ..LedgerRecord::default()
        },
    };
    record.store = store.name_any();
    record.is_duplicate = record.is_duplicate && is_duplicate(observed);
    if record.interim.is_some() {
        record.replaced_at = Some(used_since(observed));
        record.interim.take_if(|(_, id)| is_accepted(observed, id));
    }
    record.deleted_at = observed
        .workflow
        .metadata
        .deletion_timestamp
        .as_ref()
        .map(|at| at.0);
    record_predecessors(observed, &mut record);
    if let LedgerState::Known(summary) = &observed.ledger {
        record.lacks_hold = record.last_hold_at.is_some_and(|at| {
            (record.lacks_hold || summary.last_hold_at < Some(at))
                && !is_accepted(observed, &at.to_string())
        });
        if !record.lacks_hold {
            record.last_hold_at = summary.last_active_hold_at;
        }
    }
    record_erased_data(observed, &mut record);
    Some(record)
}

/// Returns when a hold was placed that the current ledger has lost, unless the loss was accepted.
fn lost_hold(observed: &ObservedState) -> Option<Timestamp> {
    current(observed)
        .filter(|record| record.lacks_hold)?
        .last_hold_at
}

fn recorded(observed: &ObservedState) -> Option<&LedgerRecord> {
    observed.keys.as_ref()?.ledger.as_ref()
}

/// Returns the earlier ledger, unless it is the current one or an administrator has accepted its loss.
fn lost(observed: &ObservedState) -> Option<&LedgerRecord> {
    let (earlier, current) = (recorded(observed)?, current(observed)?);
    let id = &earlier.system_identifier;
    (*id != current.system_identifier && !earlier.is_unused && !is_accepted(observed, id))
        .then_some(earlier)
}

/// Returns what gateways and workers must know.
#[must_use]
pub fn replacement(observed: &ObservedState) -> Option<LedgerReplacement> {
    let accepted = suspension(observed).is_none();
    let at = current(observed)?.replaced_at.max(lost_hold(observed));
    Some(LedgerReplacement {
        at: at.or_else(|| (!accepted).then(|| used_since(observed)))?,
        accepted,
    })
}

#[must_use]
pub fn duplicate_until(observed: &ObservedState) -> Option<Timestamp> {
    current(observed)?.duplicate_until
}

#[must_use]
pub fn problem(observed: &ObservedState) -> Option<Problem> {
    let message = suspension(observed).or_else(|| missing_opt_outs(observed))?;
    Some(Problem::new(reasons::LEDGER_REPLACED, message))
}

/// Describes the predecessors without holds, which are the only ones if there is no [`suspension`].
fn missing_opt_outs(observed: &ObservedState) -> Option<String> {
    let duplicates = predecessors(observed, &current(observed)?);
    (!duplicates.is_empty()).then(|| {
        format!(
            "lookups are incomplete, because another workflow for the same data may have accepted opt-outs that the ledger lacks: {}. \
             Erasures continue. Submit its opt-outs and open requests again, and then set the annotation {}={}",
            describe(&duplicates),
            labels::ACCEPT_LOST_LEDGER,
            join_ids(&duplicates, ",")
        )
    })
}

/// Describes why the ledger may lack legal holds.
fn suspension(observed: &ObservedState) -> Option<String> {
    const DATA: &str = "the requests, legal holds and opt-outs";
    let record = current(observed)?;
    let overlaps = predecessors(observed, &record);
    let in_store = |store: &str, remedy: &str| {
        format!(
            "{DATA} that the workflow stored in an earlier store {store}. {remedy}To continue without it"
        )
    };
    let (missing, confirmation) = if let Some(earlier) = lost(observed) {
        let remedy = "Use that store, or a restore of it. ";
        (
            in_store(&earlier.store, remedy),
            earlier.system_identifier.clone(),
        )
    } else if let Some((store, id)) = record.interim {
        (in_store(&store, ""), id)
    } else if overlaps
        .values()
        .any(|other| other.duplicate_until.is_none())
    {
        let names = describe(&overlaps);
        let remedy = "To undo a rename, delete this workflow, apply the earlier one, and submit this one's requests there. To keep this \
                      workflow";
        (
            format!("{DATA} of an earlier workflow for the same data: {names}. {remedy}"),
            join_ids(&overlaps, ","),
        )
    } else {
        let at = lost_hold(observed)?;
        let missing = format!(
            "the legal hold that was placed at {at:.0}, and possibly other changes of that time. To continue"
        );
        (missing, at.to_string())
    };
    Some(format!(
        "erasures are suspended, because the ledger lacks {missing}, place the holds and submit the requests again, and then set the \
         annotation {}={confirmation}",
        labels::ACCEPT_LOST_LEDGER
    ))
}

/// Returns the step that records a ledger that has data or predecessors, or that replaces a recorded one.
/// The last call for a deleted workflow sets `stopped_at`.
#[must_use]
pub fn plan_record(observed: &ObservedState, stopped_at: Option<Timestamp>) -> Option<Step> {
    let has_data = matches!(&observed.ledger, LedgerState::Known(summary) if !summary.empty || summary.last_hold_at.is_some());
    let (record, recorded) = (current(observed)?, recorded(observed));
    let mut record = match lost(observed) {
        Some(earlier) => LedgerRecord {
            interim: has_data
                .then_some((record.store, record.system_identifier))
                .or_else(|| earlier.interim.clone()),
            deleted_at: record.deleted_at,
            is_duplicate: false,
            accepted_overlaps: record.accepted_overlaps,
            pending_overlaps: record.pending_overlaps,
            ..earlier.clone()
        },
        None => record,
    };
    record.stopped_at = stopped_at.and(record.stopped_at.or(stopped_at));
    // While a frontend runs, the ledger can receive an opt-out after the last read.
    record.left_nothing = stopped_at.is_some()
        && are_frontends_stopped(observed)
        && matches!(&observed.ledger, LedgerState::Known(summary) if summary.open == 0 && summary.suppresses_nobody);
    record.is_unused = !has_data && recorded.is_none_or(|earlier| earlier.is_unused);
    let is_needed = has_data || recorded.is_some() || !record.pending_overlaps.is_empty();
    (is_needed && recorded != Some(&record)).then_some(Step::RecordLedger(record))
}
