//! Builds the Kubernetes event that the operator publishes when the Ready condition of one of its
//! custom resources changes.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::runtime::events::{Event, EventType};

use super::owned_objects::{EVENT_ACTION, truncate_note};
use domicile_api::conditions::{self, reasons};

/// Returns an event if the status or the reason of the Ready condition changed. It is a warning if
/// the object is stalled, has data in a forbidden region (`Outside`), was stopped (`Fenced`), or
/// has an unauthorized replication client (`Stranger`).
#[must_use]
pub fn readiness_event(old: &[Condition], new: &[Condition]) -> Option<Event> {
    let ready = |list: &[Condition]| list.iter().find(|c| c.type_ == conditions::READY).cloned();
    let current = ready(new)?;
    if ready(old).is_some_and(|previous| {
        previous.status == current.status && previous.reason == current.reason
    }) {
        return None;
    }
    let is_violation =
        [reasons::OUTSIDE, reasons::FENCED, reasons::STRANGER].contains(&current.reason.as_str());
    let is_warning = is_violation || conditions::is_true(new, conditions::STALLED);
    Some(Event {
        type_: if is_warning {
            EventType::Warning
        } else {
            EventType::Normal
        },
        reason: current.reason,
        note: Some(truncate_note(&current.message)),
        action: EVENT_ACTION.to_owned(),
        secondary: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::conditions::ConditionDraft;
    use jiff::Timestamp;

    fn condition(status: bool, reason: &'static str) -> Vec<Condition> {
        conditions::merge(
            &[],
            &[ConditionDraft::new(conditions::READY, status, reason, "m")],
            Some(1),
            Timestamp::UNIX_EPOCH,
        )
    }

    #[test]
    fn emits_event_only_when_readiness_changes() {
        let starting = condition(false, reasons::STARTING);
        let ready = condition(true, reasons::AS_SPECIFIED);
        assert!(readiness_event(&[], &starting).is_some());
        assert!(readiness_event(&starting, &starting).is_none());
        assert!(readiness_event(&starting, &ready).is_some());
    }
}
