//! Plans the rotation of a store's CA without locking out any instance or client.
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

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::instances::Instance;
use super::lifecycle::{entry, finished};
use super::observe::Observed;
use super::step::Step;
use crate::common::certificates::{Authorities, KnownAuthority};
use domicile_api::conditions::{self, ConditionDraft, event_reasons, reasons};
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::{PrivacyDataStore, labels, names};

/// How long before its expiry a CA is rotated. This leaves enough time for all waits of a rotation.
const ROTATE_BEFORE: SignedDuration = SignedDuration::from_hours(24 * 180);
/// The default time that clients have to load the new CA bundle. The kubelet takes up to two
/// minutes to update a mounted Secret, and libpq and JDBC drivers read the file for every
/// connection.
pub const CLIENTS_HAVE: SignedDuration = SignedDuration::from_mins(10);
/// The longest grace period that a user may request.
const CLIENTS_HAVE_MAX: SignedDuration = SignedDuration::from_hours(24 * 30);

/// The progress of a CA rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage<'a> {
    /// No rotation is in progress.
    Settled,
    /// The new CA is in the bundle. The listed instances do not trust it yet.
    Announced(&'a KnownAuthority, BTreeSet<String>),
    /// The new CA is active. The listed instances still use a certificate from another CA.
    Signing(BTreeSet<String>),
    /// The old CA has been removed from the bundle. The listed instances still trust it.
    Retiring(BTreeSet<String>),
}

/// Returns whether every running instance trusts the active CA.
#[must_use]
pub fn trusted(observed: &Observed, authorities: &Authorities) -> bool {
    running(observed, |e| e.trusts.contains(&authorities.active.id)).is_empty()
}

/// Returns whether every instance that has reported its trusted CAs trusts `ca_id`. Needs only the
/// store status, so the store's clients can use it.
#[must_use]
pub fn trusted_by_all(store: &PrivacyDataStore, authority: &str) -> bool {
    let mut said = store.status.iter().flat_map(|s| &s.instances);
    said.all(|e| e.trusts.is_empty() || e.trusts.iter().any(|id| id == authority))
}

/// Plans the next step of the rotation. Returns the remaining client grace period if the rotation
/// waits for nothing else.
pub fn rotate(
    observed: &Observed,
    instances: &[Instance<'_>],
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> Option<Duration> {
    let authorities = observed.authorities.as_ref()?;
    let active = &authorities.active.id;
    let stage = stage(observed, authorities, instances);
    let request = observed.store.annotations().get(labels::ROTATE_AUTHORITY);
    if observed.shared.is_some() {
        // The CA is shared between Kubernetes clusters, so no single operator may replace it.
        if let Some(value) = request {
            let why = "CA rotation is not supported yet for a store that shares its CA between Kubernetes clusters \
                 (spec.sharedSecretRef)";
            steps.push(tell(event_reasons::ROTATION_REFUSED, true, why.to_owned()));
            steps.push(Step::RemoveAnnotation {
                name: labels::ROTATE_AUTHORITY,
                value: value.clone(),
            });
        }
        return None;
    }
    let asked = request.map(|value| clients_have(value));
    if let (Some(value), Some(asked)) = (request, &asked) {
        if let Err(why) = asked {
            steps.push(tell(event_reasons::ROTATION_REFUSED, true, why.clone()));
        }
        // Remove the annotation once the rotation has started or the request is rejected.
        if asked.is_err() || matches!(stage, Stage::Announced(..) | Stage::Signing(_)) {
            steps.push(Step::RemoveAnnotation {
                name: labels::ROTATE_AUTHORITY,
                value: value.clone(),
            });
        }
    }
    match stage {
        Stage::Settled => {
            let ends = now
                .saturating_add(ROTATE_BEFORE)
                .is_ok_and(|soon| soon >= authorities.active.not_after);
            let due = ends.then_some(CLIENTS_HAVE);
            let time = asked.and_then(Result::ok).or(due)?;
            let switch_after = now.saturating_add(time).ok()?;
            steps.push(Step::AnnounceAuthority { switch_after });
            steps.push(tell(
                event_reasons::AUTHORITY_ANNOUNCED,
                false,
                format!(
                    "CA rotation started: the new CA is being added to the CA bundle. The new CA becomes active once every instance \
                     trusts it, but not before {switch_after:.0}"
                ),
            ));
            None
        }
        Stage::Announced(next, waits) if waits.is_empty() => {
            let left = authorities
                .switch_after
                .map(|at| now.duration_until(at))
                // A wait longer than the maximum means that the clock was set back.
                .filter(|left| *left <= CLIENTS_HAVE_MAX)
                .unwrap_or_default();
            if let Some(left) = Duration::try_from(left).ok().filter(|d| !d.is_zero()) {
                return Some(left);
            }
            let next = next.id.clone();
            let note = format!(
                "CA {} is now active; the previous CA {} remains trusted until every instance uses a new certificate",
                short(&next),
                short(active)
            );
            steps.push(Step::SwitchAuthority { next });
            steps.push(tell(event_reasons::AUTHORITY_SWITCHED, false, note));
            None
        }
        Stage::Signing(waits) if waits.is_empty() => {
            let old: Vec<&str> = authorities.old.iter().map(|o| short(o)).collect();
            let note = format!(
                "removed the previous CA {} from the CA bundle, and clients should no longer trust it; CA {} is active",
                old.join(", "),
                short(active)
            );
            steps.push(Step::RetireAuthorities {
                active: active.clone(),
            });
            steps.push(tell(event_reasons::AUTHORITY_RETIRED, false, note));
            None
        }
        Stage::Announced(..) | Stage::Signing(_) | Stage::Retiring(_) => None,
    }
}

/// Returns the `Certified` condition.
#[must_use]
pub fn verdict(observed: &Observed, instances: &[Instance<'_>], now: Timestamp) -> ConditionDraft {
    let kind = conditions::CERTIFIED;
    let Some(authorities) = &observed.authorities else {
        let words = "the CA of the store is being created";
        return ConditionDraft::unknown(kind, reasons::STARTING, words);
    };
    let ending: Vec<String> = instances
        .iter()
        .filter_map(|i| {
            let facts = observed.certificates.get(&i.name)?;
            let day = facts.not_after.strftime("%Y-%m-%d");
            facts
                .ending(now)
                .then(|| format!("the certificate of {} expires on {day}", i.name))
        })
        .collect();
    if !ending.is_empty() {
        let words = format!(
            "certificate renewal has been failing for weeks: {}; check the operator's logs for errors about the store's Secrets",
            ending.join(", ")
        );
        return ConditionDraft::new(kind, false, reasons::ENDS_SOON, words);
    }
    let active = short(&authorities.active.id);
    match stage(observed, authorities, instances) {
        Stage::Settled => {
            let day = authorities.active.not_after.strftime("%Y-%m-%d");
            let words = format!("CA {active} is active and expires on {day}");
            ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, words)
        }
        Stage::Announced(next, waits) => {
            let next = short(&next.id);
            let words = if waits.is_empty() {
                let at = authorities.switch_after.unwrap_or(now);
                format!(
                    "CA rotation in progress: CA {next} becomes active at {at:.0}; clients must load the new CA bundle before then"
                )
            } else {
                format!(
                    "CA rotation in progress: CA {next} replaces CA {active} once all instances trust it; waiting for {}",
                    listed(&waits)
                )
            };
            ConditionDraft::new(kind, true, reasons::ROTATING, words)
        }
        Stage::Retiring(waits) => {
            let words = format!(
                "CA rotation in progress: CA {active} is active; waiting for {} to stop trusting the previous CA",
                listed(&waits)
            );
            ConditionDraft::new(kind, true, reasons::ROTATING, words)
        }
        Stage::Signing(waits) => {
            let words = format!(
                "CA rotation in progress: CA {active} is active, and the previous CA remains trusted until all instances use new \
                 certificates; waiting for {}",
                listed(&waits)
            );
            ConditionDraft::new(kind, true, reasons::ROTATING, words)
        }
    }
}

fn stage<'a>(
    observed: &Observed,
    authorities: &'a Authorities,
    instances: &[Instance<'_>],
) -> Stage<'a> {
    let mut waits = BTreeSet::new();
    // Only running pods must report. A pod that is created later reads the current Secret, so
    // checking the Secret is enough.
    let mut secrets = |good: &dyn Fn(&crate::common::certificates::CertificateFacts) -> bool| {
        for i in instances {
            if !observed.certificates.get(&i.name).is_some_and(good) {
                waits.insert(i.name.clone());
            }
        }
    };
    if let Some(next) = &authorities.next {
        secrets(&|f| f.bundle == authorities.bundle);
        waits.extend(running(observed, |e| e.trusts.contains(&next.id)));
        return Stage::Announced(next, waits);
    }
    let active = Some(authorities.active.id.as_str());
    if authorities.old.is_empty() {
        let alone = |e: &InstanceStatus| e.trusts.iter().all(|id| Some(id.as_str()) == active);
        let mut late = running(observed, alone);
        // An instance without a status entry does not block the rotation.
        late.retain(|name| entry(observed, name).is_some());
        return if late.is_empty() {
            Stage::Settled
        } else {
            Stage::Retiring(late)
        };
    }
    secrets(&|f| f.signer.as_deref() == active);
    waits.extend(running(observed, |e| e.signed_by.as_deref() == active));
    Stage::Signing(waits)
}

/// Returns the running instances whose status entry is missing or does not satisfy `is_current`.
fn running(observed: &Observed, so: impl Fn(&InstanceStatus) -> bool) -> BTreeSet<String> {
    observed
        .pods
        .iter()
        // A pod that is not scheduled yet reads its Secret when it starts.
        .filter(|p| !finished(p) && p.spec.as_ref().is_some_and(|s| s.node_name.is_some()))
        .map(ResourceExt::name_any)
        .filter(|name| names::slot(&observed.store.name_any(), name).is_some())
        .filter(|name| !entry(observed, name).is_some_and(&so))
        .collect()
}

/// Parses the client grace period from the value of the rotation annotation. Returns a user-facing
/// message if it is not a duration or is out of range.
pub fn clients_have(value: &str) -> Result<SignedDuration, String> {
    let refuse = |why: &str| {
        Err(format!(
            "invalid value {value:?} for the annotation {}: {why}. Specify how long clients have to load the new CA bundle, for \
             example \"10m\"",
            labels::ROTATE_AUTHORITY
        ))
    };
    match value.trim().parse::<SignedDuration>() {
        Ok(time) if time.is_negative() => refuse("the duration must not be negative"),
        Ok(time) if time > CLIENTS_HAVE_MAX => {
            refuse("the duration must not exceed 30 days (720h)")
        }
        Ok(time) => Ok(time),
        Err(_) => refuse("the value is not a duration"),
    }
}

fn listed(names: &BTreeSet<String>) -> String {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    names.join(", ")
}

fn tell(reason: &'static str, warning: bool, note: String) -> Step {
    Step::Tell {
        reason,
        warning,
        note,
    }
}

/// Abbreviates a CA identifier for display.
fn short(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}
