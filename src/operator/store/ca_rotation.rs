//! Plans the rotation of the CA that signs the TLS certificates of a store, without locking out any
//! instance or client, and computes the `Certified` condition. In annotation and event names,
//! `authority` means this CA.
//!
//! A rotation has three stages:
//!
//! 1. The new CA is announced: it is added to the CA bundle next to the active one.
//! 2. Once every running instance reports that it trusts the new CA and the client grace period has
//!    passed, the new CA becomes active and signs new certificates. Both CAs remain trusted.
//! 3. Once every instance reports that it uses a new certificate, the old CA is retired.
//!
//! Each stage waits for the instances' reports instead of assuming how fast a Secret reaches a pod.
//! A CA is therefore never activated while a running instance does not trust it, and never retired
//! while a running instance uses one of its certificates.
//!
//! `shared` runs these stages for a CA that several Kubernetes clusters share, using the records of
//! [`agreement`].

pub mod agreement;
pub mod grace_period;
mod shared;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use self::grace_period::{
    DEFAULT_CLIENT_GRACE_PERIOD, MAX_CLIENT_GRACE_PERIOD, parse_grace_period,
};
use self::shared::SharedRotation;
use super::instances::Instance;
use super::observed_state::ObservedSecrets;
use super::pod::is_pod_finished;
use super::recorded_status::instance_status;
use super::step::Step;
use crate::common::certificates::{CaInfo, CaSet, CertificateInfo};
use domicile_api::conditions::{self, ConditionDraft, event_reasons, reasons};
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_coordination::ClusterView;

/// How long before its expiry a CA is rotated. This leaves enough time for all waits of a rotation.
const ROTATE_BEFORE_EXPIRY: SignedDuration = SignedDuration::from_hours(24 * 180);

#[derive(Clone, Copy)]
pub struct RotationInput<'a> {
    pub store: &'a PrivacyDataStore,
    pub pods: &'a [Pod],
    pub secrets: &'a ObservedSecrets,
    pub instances: &'a [Instance<'a>],
    /// The state of all of the store's Kubernetes clusters, if it is known.
    pub clusters: Option<&'a ClusterView>,
    pub now: Timestamp,
}

/// The progress of a CA rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RotationStage<'a> {
    /// No rotation is in progress.
    Idle,
    /// The new CA is in the bundle. The listed instances do not trust it yet.
    Announced(&'a CaInfo, BTreeSet<String>),
    /// The new CA is active. The listed instances still use a certificate from another CA.
    Signing(BTreeSet<String>),
    /// The old CA has been removed from the bundle. The listed instances still trust it.
    Retiring(BTreeSet<String>),
}

/// Returns whether every running instance trusts the active CA.
#[must_use]
pub fn is_active_ca_trusted(store: &PrivacyDataStore, pods: &[Pod], cas: &CaSet) -> bool {
    lagging_instances(store, pods, |e| e.trusts.contains(&cas.active.id)).is_empty()
}

/// Returns whether every instance that has reported its trusted CAs trusts `ca_id`. Needs only the
/// store status, so the store's clients can use it.
#[must_use]
pub fn is_trusted_by_all(store: &PrivacyDataStore, ca_id: &str) -> bool {
    let mut statuses = store.status.iter().flat_map(|s| &s.instances);
    statuses.all(|e| e.trusts.is_empty() || e.trusts.iter().any(|id| id == ca_id))
}

/// Plans the next step of the rotation. Returns the remaining client grace period if the rotation
/// waits for nothing else.
pub fn plan_rotation(input: RotationInput<'_>, steps: &mut Vec<Step>) -> Option<Duration> {
    let RotationInput {
        store,
        pods,
        secrets,
        instances,
        now,
        ..
    } = input;
    let cas = secrets.cas.as_ref()?;
    let stage = current_stage(store, pods, secrets, cas, instances);
    let request = store.annotations().get(labels::ROTATE_AUTHORITY);
    if let Some(shared) = SharedRotation::new(input, cas, &stage) {
        if let Some(value) = request {
            let message = shared_rotation_hint(store);
            steps.push(event_step(event_reasons::ROTATION_REFUSED, true, message));
            steps.push(Step::RemoveAnnotation {
                name: labels::ROTATE_AUTHORITY,
                value: value.clone(),
            });
        }
        return shared.plan(steps);
    }
    let requested = request.map(|value| parse_grace_period(value));
    if let (Some(value), Some(requested)) = (request, &requested) {
        if let Err(error) = requested {
            steps.push(event_step(
                event_reasons::ROTATION_REFUSED,
                true,
                error.to_string(),
            ));
        }
        // Remove the annotation once the rotation has started or the request is rejected.
        if requested.is_err()
            || matches!(
                stage,
                RotationStage::Announced(..) | RotationStage::Signing(_)
            )
        {
            steps.push(Step::RemoveAnnotation {
                name: labels::ROTATE_AUTHORITY,
                value: value.clone(),
            });
        }
    }
    match stage {
        RotationStage::Idle => {
            let automatic = expires_soon(&cas.active, now).then_some(DEFAULT_CLIENT_GRACE_PERIOD);
            let grace_period = requested.and_then(Result::ok).or(automatic)?;
            announce(now.saturating_add(grace_period).ok()?, steps);
        }
        RotationStage::Announced(next, pending) if pending.is_empty() => {
            if let Some(remaining) = remaining_wait(cas, now) {
                return Some(remaining);
            }
            activate(cas, next, None, steps);
        }
        RotationStage::Signing(pending) if pending.is_empty() => retire(cas, steps),
        RotationStage::Announced(..) | RotationStage::Signing(_) | RotationStage::Retiring(_) => {}
    }
    None
}

/// Returns the instructions for rotating a CA that no single operator may replace.
#[must_use]
pub fn shared_rotation_hint(store: &PrivacyDataStore) -> String {
    format!(
        "the store takes its CA from spec.sharedSecretRef: to rotate it, run `kubectl domicile shared-secret {} --next-ca` once, and \
         apply the output in every cluster",
        store.name_any()
    )
}

fn expires_soon(ca: &CaInfo, now: Timestamp) -> bool {
    now.saturating_add(ROTATE_BEFORE_EXPIRY)
        .is_ok_and(|soon| soon >= ca.not_after)
}

/// Returns how long the current stage must still wait for clients.
fn remaining_wait(cas: &CaSet, now: Timestamp) -> Option<Duration> {
    let remaining = now.duration_until(cas.switch_after?);
    // A wait longer than the maximum means that the clock was set back.
    (remaining.is_positive() && remaining <= MAX_CLIENT_GRACE_PERIOD)
        .then(|| remaining.unsigned_abs())
}

fn announce(switch_after: Timestamp, steps: &mut Vec<Step>) {
    let note = format!(
        "CA rotation started: the new CA is being added to the CA bundle. The new CA becomes active once every instance trusts it, but \
         not before {switch_after:.0}"
    );
    steps.push(Step::AddNextCa { switch_after });
    steps.push(event_step(event_reasons::AUTHORITY_ANNOUNCED, false, note));
}

fn activate(cas: &CaSet, next: &CaInfo, retire_after: Option<Timestamp>, steps: &mut Vec<Step>) {
    let next = next.id.clone();
    let note = format!(
        "CA {} is now active; the previous CA {} remains trusted until every instance uses a new certificate",
        short_id(&next),
        short_id(&cas.active.id)
    );
    steps.push(Step::ActivateNextCa { next, retire_after });
    steps.push(event_step(event_reasons::AUTHORITY_SWITCHED, false, note));
}

fn retire(cas: &CaSet, steps: &mut Vec<Step>) {
    let active = cas.active.id.clone();
    let old: Vec<&str> = cas.old.iter().map(|o| short_id(o)).collect();
    let note = format!(
        "removed the previous CA {} from the CA bundle, and clients should no longer trust it; CA {} is active",
        old.join(", "),
        short_id(&active)
    );
    steps.push(Step::RetireOldCas { active });
    steps.push(event_step(event_reasons::AUTHORITY_RETIRED, false, note));
}

/// Returns the `Certified` condition, which is false if a certificate is about to expire, and
/// otherwise describes the active CA or the progress of a rotation.
#[must_use]
pub fn certified_condition(input: RotationInput<'_>) -> ConditionDraft {
    let RotationInput {
        secrets,
        instances,
        now,
        ..
    } = input;
    let ca = ca_condition(input);
    let expiring: Vec<String> = instances
        .iter()
        .filter_map(|i| {
            let facts = secrets.certificates.get(&i.name)?;
            let day = facts.not_after.strftime("%Y-%m-%d");
            facts
                .is_about_to_expire(now)
                .then(|| format!("the certificate of {} expires on {day}", i.name))
        })
        .collect();
    if expiring.is_empty() || secrets.cas.is_none() {
        return ca;
    }
    let message = format!(
        "certificate renewal has been failing for weeks: {}; check the operator's logs for errors about the store's Secrets",
        expiring.join(", ")
    );
    // A rotation across clusters can wait for a user, who needs its message for the next step.
    if ca.reason == reasons::ROTATING && input.store.spec.is_multi_cluster() {
        let message = format!("{message}; {}", ca.message);
        return ConditionDraft::new(ca.kind, false, ca.reason, message);
    }
    ConditionDraft::new(ca.kind, false, reasons::ENDS_SOON, message)
}

/// Returns the `Certified` condition without regard to the expiry of instance certificates.
fn ca_condition(input: RotationInput<'_>) -> ConditionDraft {
    let RotationInput {
        store,
        pods,
        secrets,
        instances,
        now,
        ..
    } = input;
    let kind = conditions::CERTIFIED;
    let Some(cas) = &secrets.cas else {
        let message = "the CA of the store is being created";
        return ConditionDraft::unknown(kind, reasons::STARTING, message);
    };
    let active = short_id(&cas.active.id);
    let day = cas.active.not_after.strftime("%Y-%m-%d");
    let stage = current_stage(store, pods, secrets, cas, instances);
    if let Some(shared) = SharedRotation::new(input, cas, &stage) {
        let waiting = shared.waiting_message();
        // A rotation that waits for a user must not hide the expiry.
        if expires_soon(&cas.active, now) && (waiting.is_some() || stage == RotationStage::Idle) {
            // Failover drills recognize a rotation by its reason.
            let reason = if waiting.is_some() {
                reasons::ROTATING
            } else {
                reasons::ENDS_SOON
            };
            let remedy = waiting.unwrap_or_else(|| shared_rotation_hint(store));
            let message = format!("CA {active} expires on {day}; {remedy}");
            return ConditionDraft::new(kind, false, reason, message);
        }
        if let Some(waiting) = waiting {
            let message = format!("CA rotation in progress: CA {active} is active; {waiting}");
            return ConditionDraft::new(kind, true, reasons::ROTATING, message);
        }
    }
    match stage {
        RotationStage::Idle => {
            let message = format!("CA {active} is active and expires on {day}");
            ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, message)
        }
        RotationStage::Announced(next, pending) => {
            let next = short_id(&next.id);
            let message = if pending.is_empty() {
                let switch_time = cas.switch_after.unwrap_or(now);
                format!(
                    "CA rotation in progress: CA {next} becomes active at {switch_time:.0}; clients must load the new CA bundle before then"
                )
            } else {
                format!(
                    "CA rotation in progress: CA {next} replaces CA {active} once all instances trust it; waiting for {}",
                    join_names(&pending)
                )
            };
            ConditionDraft::new(kind, true, reasons::ROTATING, message)
        }
        RotationStage::Retiring(pending) => {
            let message = format!(
                "CA rotation in progress: CA {active} is active; waiting for {} to stop trusting the previous CA",
                join_names(&pending)
            );
            ConditionDraft::new(kind, true, reasons::ROTATING, message)
        }
        RotationStage::Signing(pending) => {
            let message = format!(
                "CA rotation in progress: CA {active} is active, and the previous CA remains trusted until all instances use new \
                 certificates; waiting for {}",
                join_names(&pending)
            );
            ConditionDraft::new(kind, true, reasons::ROTATING, message)
        }
    }
}

/// Derives the stage of the rotation from the Secrets and the instances' reports.
fn current_stage<'a>(
    store: &PrivacyDataStore,
    pods: &[Pod],
    secrets: &ObservedSecrets,
    cas: &'a CaSet,
    instances: &[Instance<'_>],
) -> RotationStage<'a> {
    let mut pending = BTreeSet::new();
    // Only running pods must report. A pod that is created later reads the current Secret, so
    // checking the Secret is enough.
    let mut check_secrets = |is_current: &dyn Fn(&CertificateInfo) -> bool| {
        for i in instances {
            if !secrets.certificates.get(&i.name).is_some_and(is_current) {
                pending.insert(i.name.clone());
            }
        }
    };
    if let Some(next) = &cas.next {
        check_secrets(&|f| f.bundle_fingerprint == cas.bundle_fingerprint);
        pending.extend(lagging_instances(store, pods, |e| {
            e.trusts.contains(&next.id)
        }));
        return RotationStage::Announced(next, pending);
    }
    let active = Some(cas.active.id.as_str());
    if cas.old.is_empty() {
        let trusts_only_active =
            |e: &InstanceStatus| e.trusts.iter().all(|id| Some(id.as_str()) == active);
        let mut lagging = lagging_instances(store, pods, trusts_only_active);
        // An instance without a status entry does not block the rotation.
        lagging.retain(|name| instance_status(store, name).is_some());
        return if lagging.is_empty() {
            RotationStage::Idle
        } else {
            RotationStage::Retiring(lagging)
        };
    }
    check_secrets(&|f| f.signer.as_deref() == active);
    pending.extend(lagging_instances(store, pods, |e| {
        e.signed_by.as_deref() == active
    }));
    RotationStage::Signing(pending)
}

/// Returns the running instances whose status entry is missing or does not satisfy `is_current`.
fn lagging_instances(
    store: &PrivacyDataStore,
    pods: &[Pod],
    is_current: impl Fn(&InstanceStatus) -> bool,
) -> BTreeSet<String> {
    pods.iter()
        // A pod that is not scheduled yet reads its Secret when it starts.
        .filter(|p| !is_pod_finished(p) && p.spec.as_ref().is_some_and(|s| s.node_name.is_some()))
        .map(ResourceExt::name_any)
        .filter(|name| names::slot(&store.name_any(), name).is_some())
        .filter(|name| !instance_status(store, name).is_some_and(&is_current))
        .collect()
}

fn join_names(names: &BTreeSet<String>) -> String {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    names.join(", ")
}

fn event_step(reason: &'static str, warning: bool, note: String) -> Step {
    Step::EmitEvent {
        reason,
        warning,
        note,
    }
}

/// Abbreviates a CA identifier for display.
fn short_id(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}
