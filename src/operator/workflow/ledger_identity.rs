//! Detects that a `RightsWorkflow` was created again with another ledger, or that the ledger's store was
//! replaced by an empty one. The legal holds and opt-outs are then gone.
//!
//! The keys Secret outlives the workflow, so it records the ledger in which data was stored. A restored
//! store has the same system identifier, and does not count as a replacement. Does no I/O.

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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LedgerRecord {
    store: String,
    system_identifier: String,
    /// When this ledger replaced another, whose loss was accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaced_at: Option<Timestamp>,
}

/// Returns the record that the current ledger would have, once its store is initialized.
fn current(observed: &ObservedState) -> Option<LedgerRecord> {
    let store = observed
        .stores
        .get(&observed.workflow.spec.ledger_ref.name)?;
    let system_identifier = store.status.as_ref()?.system_identifier.clone()?;
    let created_at = store
        .creation_timestamp()
        .max(observed.workflow.creation_timestamp());
    let replaced_at = match recorded(observed) {
        Some(recorded) if recorded.system_identifier != system_identifier => {
            Some(created_at.map_or(Timestamp::UNIX_EPOCH, |at| at.0))
        }
        recorded => recorded.and_then(|recorded| recorded.replaced_at),
    };
    Some(LedgerRecord {
        store: store.name_any(),
        system_identifier,
        replaced_at,
    })
}

fn recorded(observed: &ObservedState) -> Option<&LedgerRecord> {
    observed.keys.as_ref()?.ledger.as_ref()
}

/// Returns the earlier ledger, unless it is the current one or an administrator has accepted its loss.
fn lost(observed: &ObservedState) -> Option<&LedgerRecord> {
    let (earlier, current) = (recorded(observed)?, current(observed)?);
    let accepted = observed
        .workflow
        .annotations()
        .get(labels::ACCEPT_LOST_LEDGER);
    let id = &earlier.system_identifier;
    (*id != current.system_identifier && accepted != Some(id)).then_some(earlier)
}

/// Returns what gateways and workers must know.
#[must_use]
pub fn replacement(observed: &ObservedState) -> Option<LedgerReplacement> {
    Some(LedgerReplacement {
        at: current(observed)?.replaced_at?,
        accepted: lost(observed).is_none(),
    })
}

#[must_use]
pub fn problem(observed: &ObservedState) -> Option<Problem> {
    let LedgerRecord {
        store,
        system_identifier,
        ..
    } = lost(observed)?;
    let message = format!(
        "erasures are suspended, because the ledger lacks the legal holds and opt-outs that the workflow stored in an earlier store \
         {store}. Use that store, or a restore of it. To continue without it, place the holds and submit the opt-outs again, and then \
         set the annotation {}={system_identifier}",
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
    let is_due =
        (has_data || recorded.is_some()) && recorded != Some(&record) && lost(observed).is_none();
    is_due.then_some(Step::RecordLedger(record))
}
