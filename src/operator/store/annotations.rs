//! Removes the request annotations of a store once they are fulfilled or cannot be fulfilled. Users
//! make two such requests:
//!
//! - `domicile.dev/promote` requests a switchover.
//! - `domicile.dev/accept-data-loss` promotes an instance without a quorum.
//!
//! The instances act on the requests and decide which one becomes primary. This module only plans
//! the removal, and any event that reports the outcome.
//!
//! It also reads `domicile.dev/fence`, which stops PostgreSQL on the listed instances. That
//! annotation stays until a user removes it.

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::primary::Leader;
use super::recorded_status::instance_status;
use super::remote_clusters;
use super::step::Step;
use super::validate::ValidatedSpec;
use domicile_api::conditions::event_reasons;
use domicile_api::privacy_data_store::failover_reasons;
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, labels};

/// Pending requests expire after this time, so that they cannot take effect unexpectedly much
/// later.
const REQUEST_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);

/// Plans the removal of request annotations that are fulfilled or cannot be fulfilled.
pub fn resolve_requests(
    store: &PrivacyDataStore,
    validated: &ValidatedSpec,
    leader: Leader<'_>,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    if let Some(value) = store.annotations().get(labels::PROMOTE) {
        let outcome = switchover_outcome(store, validated, leader, value.trim(), now);
        finish_request(labels::PROMOTE, value, outcome, steps);
    }
    if let Some(value) = store.annotations().get(labels::ACCEPT_DATA_LOSS) {
        let outcome = data_loss_outcome(store, leader, value.trim(), now);
        finish_request(labels::ACCEPT_DATA_LOSS, value, outcome, steps);
    }
}

/// How a finished request is reported.
enum RequestOutcome {
    Silent,
    /// A warning event with this reason and message.
    WithEvent(&'static str, String),
}

/// Plans the event and the removal of a request's annotation. Does nothing while `outcome` is
/// `None`.
fn finish_request(
    annotation: &'static str,
    value: &str,
    outcome: Option<RequestOutcome>,
    steps: &mut Vec<Step>,
) {
    let Some(outcome) = outcome else { return };
    // Emit the event first: a duplicate event is better than a lost one.
    if let RequestOutcome::WithEvent(reason, note) = outcome {
        steps.push(Step::EmitEvent {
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

/// Returns the outcome of a switchover request, or `None` while it is pending.
fn switchover_outcome(
    store: &PrivacyDataStore,
    validated: &ValidatedSpec,
    leader: Leader<'_>,
    target: &str,
    now: Timestamp,
) -> Option<RequestOutcome> {
    if target == leader.name {
        return Some(RequestOutcome::Silent);
    }
    let refuse = |cause: String| {
        Some(RequestOutcome::WithEvent(
            event_reasons::PROMOTE_REFUSED,
            format!("switchover to {target} was not performed: {cause}"),
        ))
    };
    if remote_clusters::is_remote(store, leader.name) {
        return refuse(format!(
            "the primary {} is in another Kubernetes cluster; request the switchover in that cluster",
            leader.name
        ));
    }
    let all_clusters = &store.with_remote_instances();
    let target_status = instance_status(all_clusters, target).filter(|e| e.region.is_some());
    let Some(entry) = target_status else {
        let names: Vec<&str> = all_clusters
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
    if let Err(refusal) = validated.permissions.check(Data::Primary, region) {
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
    if is_fenced(store, target) {
        return refuse(format!(
            "the instance is fenced; remove it from the annotation {} first",
            labels::FENCE
        ));
    }
    if is_expired(store, labels::PROMOTE, now) {
        let message = entry.message.as_deref().filter(|m| !m.is_empty());
        return refuse(format!(
            "the request timed out after {} minutes{}",
            REQUEST_TIMEOUT.as_mins(),
            message.map_or_else(String::new, |m| format!("; the instance reports: {m}"))
        ));
    }
    None
}

/// Returns the outcome of a request to accept data loss, or `None` while it is pending. `value` is
/// `INSTANCE@TERM`: the instance to promote, and the term (election number, as in Raft) for which
/// the request is valid.
fn data_loss_outcome(
    store: &PrivacyDataStore,
    leader: Leader<'_>,
    value: &str,
    now: Timestamp,
) -> Option<RequestOutcome> {
    let refuse = |cause: String| {
        Some(RequestOutcome::WithEvent(
            event_reasons::DATA_LOSS_NOT_ACCEPTED,
            format!(
                "the annotation {}={value:?} was removed without effect: {cause}",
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
    let Some(entry) = instance_status(store, name) else {
        return refuse(format!("the store has no instance {name}"));
    };
    let forced_failover = store
        .status
        .as_ref()
        .and_then(|s| s.last_failover.as_ref())
        .filter(|f| f.primary == name && f.term > term && f.reason == failover_reasons::BY_HAND);
    if let Some(failover) = forced_failover {
        return Some(RequestOutcome::WithEvent(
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
    if let Some(current_term) = entry.term.filter(|current_term| *current_term > term) {
        return refuse(format!(
            "{name} has already reached term {current_term}, which is later than the term in the annotation"
        ));
    }
    if is_expired(store, labels::ACCEPT_DATA_LOSS, now) {
        return refuse(format!(
            "timed out after {} minutes waiting for {name} to act on the annotation{}",
            REQUEST_TIMEOUT.as_mins(),
            entry
                .message
                .as_deref()
                .map_or_else(String::new, |m| format!("; the instance reports: {m}"))
        ));
    }
    None
}

/// Returns whether a user has fenced (stopped) the instance by listing it in `domicile.dev/fence`.
#[must_use]
pub fn is_fenced(store: &PrivacyDataStore, instance: &str) -> bool {
    let value = store.annotations().get(labels::FENCE);
    value.is_some_and(|v| v.split(',').any(|n| n.trim() == instance))
}

/// Returns whether an annotation is older than [`REQUEST_TIMEOUT`], according to the timestamp of
/// its field manager in `managedFields`.
fn is_expired(store: &PrivacyDataStore, annotation: &str, now: Timestamp) -> bool {
    let field = format!("f:{annotation}");
    let set_at = store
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
    set_at.is_some_and(|set_at| now.duration_since(set_at) >= REQUEST_TIMEOUT)
}
