//! Detects that a `RightsWorkflow` was created again with another ledger or name, or that the ledger's
//! store was replaced by an empty one. The legal holds and opt-outs are then gone.
//!
//! The keys Secret outlives the workflow, so it records the ledger in which data was stored. A restored
//! store has the same system identifier. It counts as a replacement only if it lacks the latest hold, as
//! does a store that has lost commits in a failover. Does no I/O.

use std::collections::BTreeMap;

use jiff::Timestamp;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::ledger_summary::LedgerState;
use super::observe::{ObservedState, referenced_stores};
use super::step::Step;
use crate::common::effective_policy::Problem;
use domicile_api::conditions::reasons;
use domicile_api::labels;
use domicile_ledger::workflow_file::LedgerReplacement;

/// The value of the annotation [`labels::LEDGER`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LedgerRecord {
    store: String,
    system_identifier: String,
    /// When this ledger replaced another, whose loss was accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaced_at: Option<Timestamp>,
    /// When the latest active hold was placed. Released holds do not count, because they expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_hold_at: Option<Timestamp>,
    /// Whether the ledger has lost that hold. A later hold must not hide this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    lacks_hold: bool,
    /// The name and system identifier of a store whose ledger received data while it stood in for this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    interim: Option<(String, String)>,
    /// The deleted workflows whose place this one may have taken, and whether their loss was accepted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    predecessors: BTreeMap<String, bool>,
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

/// Returns the deleted workflows that kept their ledger in a store of this one, if it has no data yet.
/// Also returns those that stood in for this one.
fn predecessors(observed: &ObservedState) -> impl Iterator<Item = &String> {
    let (name, stores) = (
        observed.workflow.name_any(),
        referenced_stores(&observed.workflow),
    );
    let deleted = observed
        .deleted_workflows
        .iter()
        .filter(move |(_, ledger)| {
            recorded(observed).is_none() && stores.contains(&*ledger.store)
                || ledger.predecessors.contains_key(&name)
        });
    deleted.map(|(name, _)| name)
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
            predecessors: earlier.map(|e| e.predecessors.clone()).unwrap_or_default(),
            ..LedgerRecord::default()
        },
    };
    record.store = store.name_any();
    if record.interim.is_some() {
        record.replaced_at = Some(used_since(observed));
        record.interim.take_if(|(_, id)| is_accepted(observed, id));
    }
    for name in predecessors(observed) {
        record.predecessors.entry(name.clone()).or_default();
    }
    for (name, accepted) in record
        .predecessors
        .iter_mut()
        .filter(|(_, accepted)| !**accepted)
    {
        record.replaced_at = Some(used_since(observed));
        *accepted = is_accepted(observed, name);
    }
    if let LedgerState::Known(summary) = &observed.ledger {
        record.lacks_hold = record.last_hold_at.is_some_and(|at| {
            (record.lacks_hold || summary.last_hold_at < Some(at))
                && !is_accepted(observed, &at.to_string())
        });
        if !record.lacks_hold {
            record.last_hold_at = summary.last_active_hold_at;
        }
    }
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
    (*id != current.system_identifier && !is_accepted(observed, id)).then_some(earlier)
}

/// Returns what gateways and workers must know.
#[must_use]
pub fn replacement(observed: &ObservedState) -> Option<LedgerReplacement> {
    Some(LedgerReplacement {
        at: current(observed)?.replaced_at.max(lost_hold(observed))?,
        accepted: problem(observed).is_none(),
    })
}

#[must_use]
pub fn problem(observed: &ObservedState) -> Option<Problem> {
    const DATA: &str = "the requests, legal holds and opt-outs";
    let record = current(observed)?;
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
    } else if let Some((name, _)) = record
        .predecessors
        .into_iter()
        .find(|(_, accepted)| !accepted)
    {
        (
            format!(
                "{DATA} of the deleted workflow {name}. Only a workflow with that name has them. To continue without them"
            ),
            name,
        )
    } else {
        let at = lost_hold(observed)?;
        let missing = format!(
            "the legal hold that was placed at {at:.0}, and possibly other changes of that time. To continue"
        );
        (missing, at.to_string())
    };
    let message = format!(
        "erasures are suspended, because the ledger lacks {missing}, place the holds and submit the requests again, and then set the \
         annotation {}={confirmation}",
        labels::ACCEPT_LOST_LEDGER
    );
    Some(Problem {
        reason: reasons::LEDGER_REPLACED,
        message,
    })
}

/// Returns the step that records a ledger that has data, or that replaces a recorded one.
#[must_use]
pub fn plan_record(observed: &ObservedState) -> Option<Step> {
    let has_data = matches!(&observed.ledger, LedgerState::Known(summary) if !summary.empty);
    let (record, recorded) = (current(observed)?, recorded(observed));
    let record = match lost(observed) {
        Some(earlier) if has_data => LedgerRecord {
            interim: Some((record.store, record.system_identifier)),
            ..earlier.clone()
        },
        Some(_) => return None,
        None => record,
    };
    let is_confirmed = record.predecessors.values().any(|accepted| *accepted);
    ((has_data || is_confirmed || recorded.is_some()) && recorded != Some(&record))
        .then_some(Step::RecordLedger(record))
}
