//! Plans the keys that protect the identifiers in requests, and decides whether pods can run with
//! them.

use jiff::Timestamp;
use kube::ResourceExt;

use crate::common::effective_policy::Problem;
use crate::workflow::keys::KeyPresence;
use crate::workflow::ledger_summary::LedgerState;
use crate::workflow::lost_keys::{self, LossDecision, keys_present_condition};
use crate::workflow::observe::ObservedState;
use crate::workflow::shared_keys;
use crate::workflow::step::Step;
use domicile_api::conditions::{ConditionDraft, KEYS_PRESENT};

#[derive(Default, PartialEq, Eq)]
pub(super) enum KeyReadiness {
    Ready,
    /// New pods cannot start, but running ones continue.
    #[default]
    Unavailable,
    /// Gateways and desks must also stop until the lost keys are replaced.
    StopFrontends,
}

impl KeyReadiness {
    fn ready_if(ready: bool) -> Self {
        if ready {
            Self::Ready
        } else {
            Self::Unavailable
        }
    }
}

#[derive(Default)]
pub(super) struct KeyPlan {
    pub readiness: KeyReadiness,
    pub condition: Option<ConditionDraft>,
    pub waiting_for: Option<String>,
    pub problem: Option<Problem>,
}

pub(super) fn plan_keys(
    observed: &ObservedState,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> KeyPlan {
    let mut plan = KeyPlan::default();
    let workflow = &observed.workflow;
    let (name, ledger) = (workflow.name_any(), &workflow.spec.ledger_ref.name);
    let waiting_message = || {
        let cause = match &observed.ledger {
            LedgerState::Failed { cause, .. } => format!(": {cause}"),
            _ => String::new(),
        };
        format!("waiting for the ledger in store {ledger}{cause}")
    };
    if observed.keys.is_none() && observed.keys_unlabeled {
        let problem = lost_keys::unlabeled_secret_problem(&name);
        let (reason, message) = (problem.reason, problem.message.clone());
        plan.condition = Some(ConditionDraft::new(KEYS_PRESENT, false, reason, message));
        plan.problem = Some(problem);
        return plan;
    }
    let is_mounted = !shared_keys::awaits_replication(observed, now);
    let (presence, inventory) = match shared_keys::plan_request_keys(observed, now, steps) {
        Ok(planned) => planned,
        Err(error) => {
            if !is_mounted {
                plan.waiting_for = Some(format!("waiting for the encryption keys: {error:#}"));
            }
            plan.readiness = KeyReadiness::ready_if(is_mounted);
            return plan;
        }
    };
    let inventory = inventory.as_ref();
    plan.readiness = match presence {
        KeyPresence::Present => {
            // Only the ledger knows which keys the open requests need.
            if observed.ledger.summary().is_some() {
                plan.condition = Some(keys_present_condition(&name, inventory, None));
                lost_keys::clear_stale_confirmation(observed, steps);
            }
            if !is_mounted {
                let message = "waiting for the clusters to exchange the encryption keys; see the KeysReplicated condition of the ledger's store";
                plan.waiting_for = Some(message.to_owned());
            }
            KeyReadiness::ready_if(is_mounted)
        }
        KeyPresence::AwaitingLedger => {
            plan.waiting_for = Some(waiting_message());
            KeyReadiness::Unavailable
        }
        KeyPresence::Lost(loss) => {
            plan.condition = Some(keys_present_condition(&name, inventory, Some(&loss)));
            match lost_keys::plan_recovery(observed, inventory, &loss, now, steps) {
                LossDecision::Undecided => {
                    if loss.blocks_startup() {
                        plan.problem = Some(loss.to_problem(&name));
                    }
                    // Running pods keep the keys of a deleted Secret, and an administrator can
                    // accept the loss in another cluster at any time.
                    let must_stop = observed.shared_view().is_some() && observed.keys.is_none();
                    match must_stop {
                        true => KeyReadiness::StopFrontends,
                        false => KeyReadiness::ready_if(!loss.blocks_startup()),
                    }
                }
                LossDecision::Accepted => {
                    plan.waiting_for = Some(if matches!(observed.ledger, LedgerState::Known(_)) {
                        "waiting for the gateways to stop before replacing the lost encryption keys"
                            .to_owned()
                    } else {
                        waiting_message()
                    });
                    KeyReadiness::StopFrontends
                }
            }
        }
    };
    plan
}
