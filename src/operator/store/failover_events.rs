//! Builds the Kubernetes event for a failover or switchover of a store, with the new primary, the
//! reason and the time of each phase.
//!
//! Each failover is reported once: the event name contains the term (election number, as in Raft),
//! and a failover whose event may already have expired is not reported.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt;

use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{LastFailover, failover_reasons};

/// How long to wait for the last milestone (`routed_at`), which can be late or never arrive during
/// an API server outage.
const MILESTONE_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// Older failovers are not reported. API servers retain events for an hour, so within this time an
/// earlier event still exists and prevents a duplicate.
const MAX_FAILOVER_AGE: SignedDuration = SignedDuration::from_mins(30);

/// A failover event with a deterministic name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailoverEvent {
    /// The term of the new primary.
    pub term: i64,
    /// The name of the Event object.
    pub name: String,
    pub note: String,
    /// Whether the failover was unplanned or lost logical replication slots.
    pub warning: bool,
}

/// Returns the event to emit now, or `None` if none is due or this term was already reported. The
/// store's initial bootstrap (`FOUNDING`) gets no event, and a switchover (`HAND_OVER`) counts as
/// planned.
#[must_use]
pub fn pending_event(
    store: &PrivacyDataStore,
    reported_term: Option<i64>,
    now: Timestamp,
) -> Option<FailoverEvent> {
    let failover = store.status.as_ref()?.last_failover.as_ref()?;
    if failover.reason == failover_reasons::FOUNDING
        || reported_term.is_some_and(|t| t >= failover.term)
    {
        return None;
    }
    let at = |t: &Option<MicroTime>| t.as_ref().map(|t| t.0);
    let latest = [
        at(&failover.promoted_at),
        at(&failover.elected_at),
        at(&failover.fenced_at),
        at(&failover.detected_at),
    ]
    .into_iter()
    .flatten()
    .next();
    if let Some(latest) = latest {
        let age = now.duration_since(latest);
        if age > MAX_FAILOVER_AGE || (failover.routed_at.is_none() && age < MILESTONE_TIMEOUT) {
            return None;
        }
    }
    // Include the UID, because a recreated store of the same name starts its terms over.
    let uid = store.uid().unwrap_or_default();
    let uid: String = uid.chars().take(8).collect();
    Some(FailoverEvent {
        term: failover.term,
        name: format!("{}.failover-{}-{uid}", store.name_any(), failover.term),
        note: failover_note(failover) + &lost_slots_note(failover),
        warning: failover.reason != failover_reasons::HAND_OVER
            || failover.lost_logical_slots.is_some(),
    })
}

fn lost_slots_note(failover: &LastFailover) -> String {
    failover.lost_logical_slots.map_or_else(String::new, |lost| {
        format!(
            "; logical replication slots lost: {lost}. Recreate them and resynchronize their consumers; a slot survives a change of \
             primary only if it has the failover option, which requires PostgreSQL 17 or later (docs/stores/logical-replication.md)"
        )
    })
}

fn failover_note(failover: &LastFailover) -> String {
    let replaced = failover
        .previous_primary
        .as_deref()
        .map_or_else(String::new, |p| format!(", replacing {p}"));
    let mut note = format!(
        "{} became the primary in term {}{replaced} (reason: {})",
        failover.primary, failover.term, failover.reason
    );
    let Some(detected) = &failover.detected_at else {
        return note;
    };
    let parts: Vec<String> = [
        ("fenced", &failover.fenced_at),
        ("elected", &failover.elected_at),
        ("promoted", &failover.promoted_at),
        ("routed", &failover.routed_at),
    ]
    .into_iter()
    .filter_map(|(milestone, at)| {
        let elapsed_ms = at.as_ref()?.0.duration_since(detected.0).as_millis();
        Some(format!("{milestone} {elapsed_ms} ms"))
    })
    .collect();
    if !parts.is_empty() {
        note.push_str("; time since detection: ");
        note.push_str(&parts.join(", "));
    }
    note
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn store(failover: &Value) -> PrivacyDataStore {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": { "name": "s", "uid": "0123456789" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } },
            "status": { "lastFailover": failover },
        }))
        .unwrap()
    }

    fn at_second(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn reports_failover_once_with_milestones() {
        let completed = store(&json!({
            "term": 5, "primary": "s-2", "previousPrimary": "s-1", "reason": "PrimarySilent",
            "detectedAt": "1970-01-01T00:00:01.000Z", "fencedAt": "1970-01-01T00:00:01.014Z",
            "electedAt": "1970-01-01T00:00:01.030Z", "promotedAt": "1970-01-01T00:00:01.140Z",
            "routedAt": "1970-01-01T00:00:01.200Z",
        }));
        let event = pending_event(&completed, None, at_second(2)).unwrap();
        assert_eq!(
            event.note,
            "s-2 became the primary in term 5, replacing s-1 (reason: PrimarySilent); time since detection: fenced 14 ms, elected 30 \
             ms, promoted 140 ms, routed 200 ms"
        );
        assert_eq!(event.name, "s.failover-5-01234567");
        assert!(event.warning);
        assert_eq!(pending_event(&completed, Some(5), at_second(2)), None);
        assert!(pending_event(&completed, Some(4), at_second(2)).is_some());
        assert_eq!(
            pending_event(&completed, None, at_second(3600)),
            None,
            "the failover is too old"
        );
    }

    #[test]
    fn switchover_that_loses_logical_slots_is_a_warning() {
        let switchover = store(&json!({
            "term": 5, "primary": "s-2", "reason": "HandOver", "lostLogicalSlots": 2,
        }));
        let event = pending_event(&switchover, None, at_second(2)).unwrap();
        let expected = "s-2 became the primary in term 5 (reason: HandOver); logical replication slots lost: 2. Recreate";
        assert!(event.note.starts_with(expected), "{}", event.note);
        assert!(event.warning);
    }

    #[test]
    fn waits_for_last_milestone_until_timeout() {
        let incomplete = store(&json!({
            "term": 5, "primary": "s-2", "reason": "HandOver", "promotedAt": "1970-01-01T00:00:01Z",
        }));
        assert_eq!(pending_event(&incomplete, None, at_second(2)), None);
        let event = pending_event(&incomplete, None, at_second(40)).unwrap();
        assert_eq!(
            event.note,
            "s-2 became the primary in term 5 (reason: HandOver)"
        );
        assert!(!event.warning);
        let bootstrapped = store(&json!({ "term": 2, "primary": "s-1", "reason": "Founding" }));
        assert_eq!(pending_event(&bootstrapped, None, at_second(2)), None);
    }
}
