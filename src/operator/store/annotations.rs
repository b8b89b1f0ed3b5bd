//! Tracks the requests that users make by annotating a store: switchover and acceptance of data
//! loss.
//!
//! The instances act on these requests and decide which instance becomes primary. This module only
//! plans the removal of an annotation once its request is fulfilled or cannot be, with an event
//! that gives the reason. `domicile.dev/fence` stays until a user removes it.

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::elsewhere;
use super::observe::Observed;
use super::primary::Leader;
use super::step::Step;
use super::validate::Lawful;
use domicile_api::conditions::event_reasons;
use domicile_api::privacy_data_store::{InstanceStatus, failover_reasons};
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, labels};

/// Pending requests expire after this time, so that they cannot take effect unexpectedly much
/// later.
const PATIENCE: SignedDuration = SignedDuration::from_mins(10);

/// Plans the removal of request annotations that are fulfilled or cannot be fulfilled.
pub fn answer(
    observed: &Observed,
    lawful: &Lawful,
    leader: Leader<'_>,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    let store = &observed.store;
    if let Some(value) = store.annotations().get(labels::PROMOTE) {
        let over = promoted(observed, lawful, leader, value.trim(), now);
        close(labels::PROMOTE, value, over, steps);
    }
    if let Some(value) = store.annotations().get(labels::ACCEPT_DATA_LOSS) {
        let over = loss_accepted(store, leader, value.trim(), now);
        close(labels::ACCEPT_DATA_LOSS, value, over, steps);
    }
}

/// How a finished request is reported.
enum Over {
    Quietly,
    WithEvent(&'static str, String),
}

fn close(annotation: &'static str, value: &str, over: Option<Over>, steps: &mut Vec<Step>) {
    let Some(over) = over else { return };
    // Emit the event first: a duplicate event is better than a lost one.
    if let Over::WithEvent(reason, note) = over {
        steps.push(Step::Tell {
            reason,
            warning: true,
            note,
        });
    }
    steps.push(Step::RemoveAnnotation {
        name: annotation,
        value: value.to_owned(),
    });
}

fn entry<'a>(store: &'a PrivacyDataStore, name: &str) -> Option<&'a InstanceStatus> {
    let status = store.status.as_ref()?;
    status.instances.iter().find(|e| e.name == name)
}

/// Returns the outcome of a switchover request, or `None` while it is pending.
fn promoted(
    observed: &Observed,
    lawful: &Lawful,
    leader: Leader<'_>,
    wanted: &str,
    now: Timestamp,
) -> Option<Over> {
    let store = &observed.store;
    if wanted == leader.name {
        return Some(Over::Quietly);
    }
    let refuse = |why: String| {
        Some(Over::WithEvent(
            event_reasons::PROMOTE_REFUSED,
            format!("switchover to {wanted} was not performed: {why}"),
        ))
    };
    if elsewhere::is_elsewhere(store, leader.name) {
        return refuse(format!(
            "the primary {} is in another Kubernetes cluster; request the switchover in that cluster",
            leader.name
        ));
    }
    let everywhere = &store.seen_everywhere();
    let known = entry(everywhere, wanted).filter(|e| e.region.is_some());
    let Some(entry) = known else {
        let names: Vec<&str> = everywhere
            .status
            .iter()
            .flat_map(|s| &s.instances)
            .map(|e| e.name.as_str())
            .collect();
        return refuse(format!(
            "the store has no such instance; its instances are {}",
            names.join(", ")
        ));
    };
    let region = entry.region.as_deref().unwrap_or_default();
    if let Err(refusal) = lawful.permissions.check(Data::Primary, region) {
        return refuse(refusal.to_string());
    }
    if entry.may_be_primary == Some(false) {
        return refuse(format!(
            "the operator cannot verify that the instance is in region {region}; see the Resident condition"
        ));
    }
    if entry.leaving == Some(true) {
        return refuse("the instance is being removed from the store".to_owned());
    }
    if fenced(store, wanted) {
        return refuse(format!(
            "the instance is fenced; remove it from the annotation {} first",
            labels::FENCE
        ));
    }
    if expired(store, labels::PROMOTE, now) {
        let said = entry.message.as_deref().filter(|m| !m.is_empty());
        return refuse(format!(
            "the request timed out after {} minutes{}",
            PATIENCE.as_mins(),
            said.map_or_else(String::new, |m| format!("; the instance reports: {m}"))
        ));
    }
    None
}

/// Returns the outcome of a request to accept data loss, or `None` while it is pending.
fn loss_accepted(
    store: &PrivacyDataStore,
    leader: Leader<'_>,
    value: &str,
    now: Timestamp,
) -> Option<Over> {
    let refuse = |why: String| {
        Some(Over::WithEvent(
            event_reasons::DATA_LOSS_NOT_ACCEPTED,
            format!(
                "the annotation {}={value:?} was removed without effect: {why}",
                labels::ACCEPT_DATA_LOSS
            ),
        ))
    };
    let parsed = value
        .split_once('@')
        .and_then(|(name, term)| Some((name.trim(), term.trim().parse::<i64>().ok()?)));
    let Some((name, term)) = parsed else {
        return refuse("the value must have the form INSTANCE@TERM".to_owned());
    };
    let Some(entry) = entry(store, name) else {
        return refuse(format!("the store has no instance {name}"));
    };
    let by_hand = store
        .status
        .as_ref()
        .and_then(|s| s.last_failover.as_ref())
        .filter(|f| f.primary == name && f.term > term && f.reason == failover_reasons::BY_HAND);
    if let Some(failover) = by_hand {
        return Some(Over::WithEvent(
            event_reasons::DATA_LOSS_ACCEPTED,
            format!(
                "a user accepted data loss: {name} was promoted without a quorum after term {term} and is the primary in term {}; any \
                 commits that had not been replicated to {name} are lost",
                failover.term
            ),
        ));
    }
    if leader.term > term {
        let primary = leader.name;
        return refuse(format!(
            "{primary} is already the primary in term {}, which is later than the term in the annotation",
            leader.term
        ));
    }
    if let Some(known) = entry.term.filter(|known| *known > term) {
        return refuse(format!(
            "{name} has already reached term {known}, which is later than the term in the annotation"
        ));
    }
    if expired(store, labels::ACCEPT_DATA_LOSS, now) {
        return refuse(format!(
            "timed out after {} minutes waiting for {name} to act on the annotation{}",
            PATIENCE.as_mins(),
            entry
                .message
                .as_deref()
                .map_or_else(String::new, |m| format!("; the instance reports: {m}"))
        ));
    }
    None
}

/// Returns whether the fence annotation lists the instance.
#[must_use]
pub fn fenced(store: &PrivacyDataStore, instance: &str) -> bool {
    let value = store.annotations().get(labels::FENCE);
    value.is_some_and(|v| v.split(',').any(|n| n.trim() == instance))
}

/// Returns whether an annotation is older than [`REQUEST_TIMEOUT`], according to the timestamp of
/// its field manager in `managedFields`.
fn expired(store: &PrivacyDataStore, annotation: &str, now: Timestamp) -> bool {
    let field = format!("f:{annotation}");
    let set = store
        .metadata
        .managed_fields
        .iter()
        .flatten()
        .filter(|m| {
            m.fields_v1
                .as_ref()
                .is_some_and(|f| !f.0["f:metadata"]["f:annotations"][&field].is_null())
        })
        .filter_map(|m| m.time.as_ref())
        .map(|t| t.0)
        .max();
    set.is_some_and(|set| now.duration_since(set) >= PATIENCE)
}
