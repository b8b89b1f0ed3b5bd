//! Decides the next action for a drill from its spec and status.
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
pub enum Duty {
    /// Do nothing until the next scheduled time, if there is one.
    Rest(Option<Timestamp>),
    /// The drill cannot start until a user acts. Holds the message for the user.
    Held(String),
    /// The drill has been due since this time, and waits for its preconditions.
    Due(Timestamp),
    /// A run was started, but no task is executing it.
    CleanUp,
}

#[must_use]
pub fn duty(drill: &FailoverDrill, now: Timestamp) -> Duty {
    let status = drill.status.clone().unwrap_or_default();
    let spec = &drill.spec;
    let holds = |f: &String| f == labels::FAILOVER_DRILL_FINALIZER;
    let held = drill.finalizers().iter().any(holds);
    if drill.metadata.deletion_timestamp.is_some() {
        return if held {
            Duty::CleanUp
        } else {
            Duty::Rest(None)
        };
    }
    let ended = status.phase == Some(DrillPhase::Ended);
    let waits = status.phase == Some(DrillPhase::Waiting);
    if status.phase.is_some() && !ended && !waits || ended && held {
        return Duty::CleanUp;
    }
    if ended && (spec.schedule.is_none() || spec.suspend) {
        return Duty::Rest(None);
    }
    if spec.suspend {
        return Duty::Held(
            "the drill is suspended: set spec.suspend to false to start it".to_owned(),
        );
    }
    let waited = status.next.filter(|_| waits).map(|at| at.0);
    let Some(schedule) = &spec.schedule else {
        // Keep the time at which the drill was first due, so that its start window can expire.
        return Duty::Due(waited.unwrap_or(now));
    };
    let current = status.observed_generation == drill.metadata.generation;
    if let Some(since) = waited.filter(|_| current) {
        return Duty::Due(since);
    }
    let made = drill.metadata.creation_timestamp.as_ref().map(|at| at.0);
    let edited = status.observed_generation.is_some() && !current;
    let last = match waited {
        // The pending run stays due if the edited schedule still includes its time.
        Some(since) if edited => since.saturating_sub(SignedDuration::from_secs(1)).ok(),
        // Editing a drill does not start it: earlier missed runs are not caught up.
        None if edited => Some(now),
        _ => status.ended_at.map(|at| at.0).or(made),
    };
    let last = last.unwrap_or(now);
    match next_due(schedule, &spec.except, last, patience(drill), now) {
        Err(why) => Duty::Held(why),
        Ok(at) if at <= now => Duty::Due(at),
        Ok(at) => Duty::Rest(Some(at)),
    }
}

/// Returns how long a due drill waits for its preconditions (`spec.startWithinMinutes`).
#[must_use]
pub fn patience(drill: &FailoverDrill) -> SignedDuration {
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

    fn look(metadata: &Value, spec: &Value, status: &Value) -> Duty {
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
        duty(&serde_json::from_value(drill).unwrap(), at(NOW))
    }

    #[test]
    fn without_a_schedule_it_runs_once_and_its_patience_counts_from_the_first_look() {
        let none = json!({});
        assert_eq!(look(&none, &none, &none), Duty::Due(at(NOW)));
        let since = "2026-12-01T02:50:00Z";
        let waits = json!({ "phase": "Waiting", "next": since });
        assert_eq!(look(&none, &none, &waits), Duty::Due(at(since)));
        let ended = json!({ "phase": "Ended", "verdict": "Passed" });
        assert_eq!(look(&none, &none, &ended), Duty::Rest(None));
    }

    #[test]
    fn what_was_begun_is_cleaned_up_before_anything_else() {
        let none = json!({});
        let held = json!({ "finalizers": [labels::FAILOVER_DRILL_FINALIZER] });
        for phase in ["Preparing", "Loading", "Broken", "Checking", "Removing"] {
            let status = json!({ "phase": phase });
            assert_eq!(look(&held, &none, &status), Duty::CleanUp, "{phase}");
            let suspended = json!({ "suspend": true });
            assert_eq!(look(&held, &suspended, &status), Duty::CleanUp, "{phase}");
        }
        let ended = json!({ "phase": "Ended" });
        assert_eq!(look(&held, &none, &ended), Duty::CleanUp);
        let mut deleted = json!({ "deletionTimestamp": NOW });
        assert_eq!(look(&deleted, &none, &none), Duty::Rest(None));
        deleted["finalizers"] = json!([labels::FAILOVER_DRILL_FINALIZER]);
        assert_eq!(look(&deleted, &none, &none), Duty::CleanUp);
    }

    #[test]
    fn a_suspended_one_keeps_its_last_verdict_and_begins_nothing() {
        let none = json!({});
        let suspended = json!({ "suspend": true, "schedule": "0 3 1 * *" });
        assert!(matches!(look(&none, &suspended, &none), Duty::Held(_)));
        let ended = json!({ "phase": "Ended", "verdict": "Passed" });
        assert_eq!(look(&none, &suspended, &ended), Duty::Rest(None));
    }

    #[test]
    fn a_schedule_is_due_again_after_its_last_run_and_a_changed_one_is_asked_anew() {
        let none = json!({});
        let monthly = json!({ "schedule": "0 3 1 * *" });
        assert_eq!(look(&none, &monthly, &none), Duty::Due(at(NOW)));
        let ended = json!({ "phase": "Ended", "endedAt": "2026-12-01T03:00:00Z" });
        let next = Duty::Rest(Some(at("2027-01-01T03:00:00Z")));
        assert_eq!(look(&none, &monthly, &ended), next);
        let waits = json!({
            "phase": "Waiting", "next": NOW, "observedGeneration": 1, "endedAt": "2026-12-01T03:00:00Z",
        });
        assert_eq!(look(&none, &monthly, &waits), Duty::Due(at(NOW)));
        let changed = json!({ "generation": 2 });
        let other = json!({ "schedule": "0 2 1 * *" });
        let later = Duty::Rest(Some(at("2027-01-01T02:00:00Z")));
        assert_eq!(look(&changed, &monthly, &waits), Duty::Due(at(NOW)));
        assert_eq!(look(&changed, &other, &waits), later);
        // Clearing `suspend` an hour after a run was due must not inject a fault.
        let suspended = json!({ "phase": "Waiting", "observedGeneration": 1 });
        assert_eq!(look(&changed, &other, &suspended), later);
        let wrong = json!({ "schedule": "tomorrow" });
        assert!(matches!(look(&none, &wrong, &none), Duty::Held(_)));
    }
}
