//! Detects that a `RightsWorkflow` was created again with another ledger, or that the ledger's store was
//! replaced by an empty one. The legal holds and opt-outs are then gone.
//!
//! The keys Secret outlives the workflow, so it records the ledger in which data was stored. A restored
//! store has the same system identifier. It counts as a replacement only if it lacks the latest hold, as
//! does a store that has lost commits in a failover. Does no I/O.

use jiff::Timestamp;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::ledger_summary::LedgerState;
use super::observe::ObservedState;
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

/// Returns the record that the current ledger would have, once its store is initialized.
fn current(observed: &ObservedState) -> Option<LedgerRecord> {
    let store = observed
        .stores
        .get(&observed.workflow.spec.ledger_ref.name)?;
    let system_identifier = store.status.as_ref()?.system_identifier.clone()?;
    let mut record = match recorded(observed) {
        Some(recorded) if recorded.system_identifier == system_identifier => recorded.clone(),
        earlier => LedgerRecord {
            system_identifier,
            replaced_at: earlier.map(|_| used_since(observed)),
            ..LedgerRecord::default()
        },
    };
    record.store = store.name_any();
    if record.interim.is_some() {
        record.replaced_at = Some(used_since(observed));
        record.interim.take_if(|(_, id)| is_accepted(observed, id));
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
    let earlier = lost(observed).map(|earlier| {
        (
            earlier.store.clone(),
            earlier.system_identifier.clone(),
            "Use that store, or a restore of it. ",
        )
    });
    let interim = current(observed)?
        .interim
        .map(|(store, id)| (store, id, ""));
    let (missing, confirmation) = match earlier.or(interim) {
        Some((store, id, remedy)) => (
            format!(
                "the requests, legal holds and opt-outs that the workflow stored in an earlier store {store}. {remedy}To continue without it"
            ),
            id,
        ),
        None => {
            let at = lost_hold(observed)?;
            let missing = format!(
                "the legal hold that was placed at {at:.0}, and possibly other changes of that time. To continue"
            );
            (missing, at.to_string())
        }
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
    ((has_data || recorded.is_some()) && recorded != Some(&record))
        .then_some(Step::RecordLedger(record))
}
