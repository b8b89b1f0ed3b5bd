//! Decides the controller's next action for a failover drill: idle, start a run, or clean up after
//! a run. The inputs are the drill's spec and status.
//!
//! Cleanup takes precedence over suspension, and suspension over starting a run. The state of the
//! store is not considered here. Performs no I/O.

use domicile_api::failover_drill::DrillPhase;
use domicile_api::{FailoverDrill, labels};
use domicile_rules::drill::next_due;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

/// The next action for a drill that has no active task in this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DrillAction {
    /// Do nothing until the next scheduled time, if there is one.
    Idle(Option<Timestamp>),
    /// The drill cannot start until a user acts. Holds the message for the user.
    Blocked(String),
    /// The drill has been due since this time, and waits for its preconditions.
    Due(Timestamp),
    /// A run was started, but no task is executing it.
    CleanUp,
}

/// Returns what the controller must do at `now` for a drill that has no active task.
#[must_use]
pub fn next_action(drill: &FailoverDrill, now: Timestamp) -> DrillAction {
    let status = drill.status.clone().unwrap_or_default();
    let spec = &drill.spec;
    let is_drill_finalizer = |f: &String| f == labels::FAILOVER_DRILL_FINALIZER;
    let has_finalizer = drill.finalizers().iter().any(is_drill_finalizer);
    if drill.metadata.deletion_timestamp.is_some() {
        return if has_finalizer {
            DrillAction::CleanUp
        } else {
            DrillAction::Idle(None)
        };
    }
    let ended = status.phase == Some(DrillPhase::Ended);
    let is_waiting = status.phase == Some(DrillPhase::Waiting);
    if status.phase.is_some() && !ended && !is_waiting || ended && has_finalizer {
        return DrillAction::CleanUp;
    }
    if ended && (spec.schedule.is_none() || spec.suspend) {
        return DrillAction::Idle(None);
    }
    if spec.suspend {
        return DrillAction::Blocked(
            "the drill is suspended: set spec.suspend to false to start it".to_owned(),
        );
    }
    let waiting_since = status.next.filter(|_| is_waiting).map(|at| at.0);
    let Some(schedule) = &spec.schedule else {
        // Keep the time at which the drill was first due, so that its start window can expire.
        return DrillAction::Due(waiting_since.unwrap_or(now));
    };
    let spec_observed = status.observed_generation == drill.metadata.generation;
    if let Some(since) = waiting_since.filter(|_| spec_observed) {
        return DrillAction::Due(since);
    }
    let created_at = drill.metadata.creation_timestamp.as_ref().map(|at| at.0);
    let edited = status.observed_generation.is_some() && !spec_observed;
    let last = match waiting_since {
        // The pending run stays due if the edited schedule still includes its time.
        Some(since) if edited => since.saturating_sub(SignedDuration::from_secs(1)).ok(),
        // Editing a drill does not start it: earlier missed runs are not caught up.
        None if edited => Some(now),
        _ => status.ended_at.map(|at| at.0).or(created_at),
    };
    let last = last.unwrap_or(now);
    match next_due(schedule, &spec.except, last, start_window(drill), now) {
        Err(error) => DrillAction::Blocked(error.to_string()),
        Ok(at) if at <= now => DrillAction::Due(at),
        Ok(at) => DrillAction::Idle(Some(at)),
    }
}

/// Returns how long a due drill waits for its preconditions (`spec.startWithinMinutes`).
#[must_use]
pub fn start_window(drill: &FailoverDrill) -> SignedDuration {
    SignedDuration::from_mins(i64::from(drill.spec.start_within_minutes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const NOW: &str = "2026-12-01T03:00:00Z";

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn action_for(metadata: &Value, spec: &Value, status: &Value) -> DrillAction {
        let mut drill = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
            "metadata": { "name": "d", "generation": 1, "creationTimestamp": "2026-11-30T00:00:00Z" },
            "spec": { "storeRef": { "name": "s" } }, "status": status,
        });
        for (into, from) in [("metadata", metadata), ("spec", spec)] {
            for (key, value) in from.as_object().into_iter().flatten() {
                drill[into][key] = value.clone();
            }
        }
        next_action(&serde_json::from_value(drill).unwrap(), at(NOW))
    }

    #[test]
    fn unscheduled_drill_runs_once_and_keeps_its_due_time() {
        let none = json!({});
        assert_eq!(action_for(&none, &none, &none), DrillAction::Due(at(NOW)));
        let since = "2026-12-01T02:50:00Z";
        let waiting = json!({ "phase": "Waiting", "next": since });
        assert_eq!(
            action_for(&none, &none, &waiting),
            DrillAction::Due(at(since))
        );
        let ended = json!({ "phase": "Ended", "verdict": "Passed" });
        assert_eq!(action_for(&none, &none, &ended), DrillAction::Idle(None));
    }

    #[test]
    fn cleanup_of_started_run_takes_precedence() {
        let none = json!({});
        let with_finalizer = json!({ "finalizers": [labels::FAILOVER_DRILL_FINALIZER] });
        for phase in ["Preparing", "Loading", "Broken", "Checking", "Removing"] {
            let status = json!({ "phase": phase });
            assert_eq!(
                action_for(&with_finalizer, &none, &status),
                DrillAction::CleanUp,
                "{phase}"
            );
            let suspended = json!({ "suspend": true });
            assert_eq!(
                action_for(&with_finalizer, &suspended, &status),
                DrillAction::CleanUp,
                "{phase}"
            );
        }
        let ended = json!({ "phase": "Ended" });
        assert_eq!(
            action_for(&with_finalizer, &none, &ended),
            DrillAction::CleanUp
        );
        let mut deleted = json!({ "deletionTimestamp": NOW });
        assert_eq!(action_for(&deleted, &none, &none), DrillAction::Idle(None));
        deleted["finalizers"] = json!([labels::FAILOVER_DRILL_FINALIZER]);
        assert_eq!(action_for(&deleted, &none, &none), DrillAction::CleanUp);
    }

    #[test]
    fn suspended_drill_keeps_its_verdict_and_does_not_start() {
        let none = json!({});
        let suspended = json!({ "suspend": true, "schedule": "0 3 1 * *" });
        assert!(matches!(
            action_for(&none, &suspended, &none),
            DrillAction::Blocked(_)
        ));
        let ended = json!({ "phase": "Ended", "verdict": "Passed" });
        assert_eq!(
            action_for(&none, &suspended, &ended),
            DrillAction::Idle(None)
        );
    }

    #[test]
    fn next_run_follows_last_run_and_schedule_edits() {
        let none = json!({});
        let monthly = json!({ "schedule": "0 3 1 * *" });
        assert_eq!(
            action_for(&none, &monthly, &none),
            DrillAction::Due(at(NOW))
        );
        let ended = json!({ "phase": "Ended", "endedAt": "2026-12-01T03:00:00Z" });
        let next = DrillAction::Idle(Some(at("2027-01-01T03:00:00Z")));
        assert_eq!(action_for(&none, &monthly, &ended), next);
        let waiting = json!({
            "phase": "Waiting", "next": NOW, "observedGeneration": 1, "endedAt": "2026-12-01T03:00:00Z",
        });
        assert_eq!(
            action_for(&none, &monthly, &waiting),
            DrillAction::Due(at(NOW))
        );
        let changed = json!({ "generation": 2 });
        let other = json!({ "schedule": "0 2 1 * *" });
        let later = DrillAction::Idle(Some(at("2027-01-01T02:00:00Z")));
        assert_eq!(
            action_for(&changed, &monthly, &waiting),
            DrillAction::Due(at(NOW))
        );
        assert_eq!(action_for(&changed, &other, &waiting), later);
        // Clearing `suspend` an hour after a run was due must not inject a fault.
        let suspended = json!({ "phase": "Waiting", "observedGeneration": 1 });
        assert_eq!(action_for(&changed, &other, &suspended), later);
        let invalid = json!({ "schedule": "tomorrow" });
        assert!(matches!(
            action_for(&none, &invalid, &none),
            DrillAction::Blocked(_)
        ));
    }
}
