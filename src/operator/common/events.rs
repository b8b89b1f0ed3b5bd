//! Publishes Kubernetes events, and builds the one for a change of a custom resource's Ready
//! condition.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::Client;
use kube::runtime::events::{self, Event, EventType, Reporter};

use super::owned_objects::{EVENT_ACTION, truncate_note};
use domicile_api::conditions::{self, reasons};

/// How long after its last occurrence an event counts as repeated. kube's recorder uses the same.
const SERIES_TIMEOUT: Duration = Duration::from_secs(360);

/// Publishes events, and counts identical ones as a series. kube's recorder ignores the note when it
/// compares events, and would repeat an outdated one, so each note has its own.
#[derive(Clone)]
pub struct Recorder {
    client: Client,
    reporter: Reporter,
    by_note: Arc<Mutex<RecordersByNote>>,
}

type RecordersByNote = HashMap<Option<String>, (events::Recorder, Instant)>;

impl Recorder {
    #[must_use]
    pub fn new(client: Client, reporter: Reporter) -> Self {
        Self {
            client,
            reporter,
            by_note: Arc::default(),
        }
    }

    pub async fn publish(&self, event: &Event, object: &ObjectReference) -> kube::Result<()> {
        self.recorder_for(event).publish(event, object).await
    }

    fn recorder_for(&self, event: &Event) -> events::Recorder {
        let mut by_note = self.by_note.lock().unwrap_or_else(PoisonError::into_inner);
        by_note.retain(|_, (_, used_at)| used_at.elapsed() < SERIES_TIMEOUT);
        let recorder = match by_note.remove(&event.note) {
            Some((recorder, _)) => recorder,
            None => events::Recorder::new(self.client.clone(), self.reporter.clone()),
        };
        by_note.insert(event.note.clone(), (recorder.clone(), Instant::now()));
        recorder
    }
}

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
