//! Builds the Kubernetes event for a change of an object's Ready condition.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::runtime::events::{Event, EventType};

use super::owned_objects::{ACTION, short};
use domicile_api::conditions::{self, reasons};

/// Returns an event if the status or the reason of the Ready condition changed.
#[must_use]
pub fn readiness_changed(old: &[Condition], new: &[Condition]) -> Option<Event> {
    let ready = |all: &[Condition]| all.iter().find(|c| c.type_ == conditions::READY).cloned();
    let now = ready(new)?;
    if ready(old).is_some_and(|before| before.status == now.status && before.reason == now.reason) {
        return None;
    }
    let outside =
        [reasons::OUTSIDE, reasons::FENCED, reasons::STRANGER].contains(&now.reason.as_str());
    let warns = outside || conditions::is_true(new, conditions::STALLED);
    Some(Event {
        type_: if warns {
            EventType::Warning
        } else {
            EventType::Normal
        },
        reason: now.reason,
        note: Some(short(&now.message)),
        action: ACTION.to_owned(),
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
    fn an_event_tells_a_change_and_nothing_else() {
        let starting = condition(false, reasons::STARTING);
        let ready = condition(true, reasons::AS_SPECIFIED);
        assert!(readiness_changed(&[], &starting).is_some());
        assert!(readiness_changed(&starting, &starting).is_none());
        assert!(readiness_changed(&starting, &ready).is_some());
    }
}
