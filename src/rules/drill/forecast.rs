//! Predicts whether a store would survive the fault of a failover drill, before the fault is
//! injected. A drill is a chaos test of a store: one replicated PostgreSQL cluster.
//!
//! The quorum arithmetic is in [`crate::whatif`], which `kubectl domicile explain` also uses. This
//! module turns the result into messages.

use std::collections::BTreeSet;

use domicile_api::failover_drill::{DrillFault, FaultKind};
use domicile_api::privacy_data_store::Durability;
use domicile_api::{PrivacyDataStore, labels};
use domicile_failover::Configuration;
use kube::ResourceExt;

use super::store_status::current_primary;
use super::{FaultLocationError, RunEnd, affected_instances};
use crate::whatif::{
    CommitStatus, FailureForecast, Voter, healthy_voters, instance_name, predict_failure,
    quorum_configuration,
};

/// Why a store would not survive a fault. The messages are meant for users.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForecastError {
    #[error("store {store} has no primary yet")]
    NoPrimary { store: String },
    #[error(
        "failover is not possible because {primary} is the only instance: add an instance to spec.placement"
    )]
    SingleInstance { primary: String },
    #[error(transparent)]
    FaultLocation(#[from] FaultLocationError),
    #[error(
        "failover from {primary} would not be possible: {candidate} is eligible for promotion but is not ready"
    )]
    CandidateNotReady { primary: String, candidate: String },
    #[error(
        "residency policy {policy} does not permit promoting any standby outside {region}. {advice} a primary in a region that has a \
         standby"
    )]
    NoPermittedCandidate {
        policy: String,
        region: String,
        advice: String,
    },
    #[error(
        "writes would block until {primary} recovers, because too few synchronous standbys would remain{advice}"
    )]
    WritesBlocked {
        primary: String,
        advice: &'static str,
    },
    #[error("failover from {primary} would not be possible: {reason}")]
    NoFailover { primary: String, reason: String },
}

/// Returns a message that names the instances that could take over if the fault hit the primary
/// now.
///
/// Fails with the reason if no instance could take over or commits would block. The fault must not
/// be injected in that case.
pub fn forecast(store: &PrivacyDataStore, fault: &DrillFault) -> Result<String, ForecastError> {
    let Some(config) = quorum_configuration(store) else {
        return Err(ForecastError::NoPrimary {
            store: store.name_any(),
        });
    };
    let primary = instance_name(&config.primary);
    if config.data_voters().count() < 2 {
        return Err(ForecastError::SingleInstance {
            primary: primary.to_owned(),
        });
    }
    let affected = affected_instances(store, fault, primary)?;
    let candidates = failover_candidates(store, &config, &affected);
    if candidates.is_empty() {
        return Err(no_candidate_error(store, &config, fault, &affected));
    }
    let message = format!("{} takes over from {primary}", candidates.join(" or "));
    if fault.kind == FaultKind::HandOver {
        return Ok(message);
    }
    let dead: BTreeSet<Voter> = config
        .data_voters()
        .filter(|v| belongs_to_any(v, &affected))
        .cloned()
        .collect();
    match predict_failure(&config, &live_voters(store, &config), &dead) {
        FailureForecast::Failover(_, CommitStatus::Acknowledged)
        | FailureForecast::PrimarySurvives(CommitStatus::Acknowledged) => Ok(message),
        FailureForecast::Failover(_, CommitStatus::Blocked(_))
        | FailureForecast::PrimarySurvives(CommitStatus::Blocked(_)) => {
            let advice = match store.spec.durability {
                Durability::Required => ": add an instance, or set spec.durability to Preferred",
                Durability::Preferred => "",
            };
            Err(ForecastError::WritesBlocked {
                primary: primary.to_owned(),
                advice,
            })
        }
        FailureForecast::Unavailable { reason, .. } => Err(ForecastError::NoFailover {
            primary: primary.to_owned(),
            reason,
        }),
    }
}

/// Returns how a run ends when `blockers` kept it from starting within its start window.
///
/// The result is `NotSurvived` if the store would not survive the fault, for example because its
/// standby lags. Otherwise it is `NeverStarted`, and the run is skipped.
///
/// The run is always skipped if the store is paused or being deleted, or if the primary is outside
/// the zone or region of the fault.
#[must_use]
pub fn end_after_start_timeout(
    store: &PrivacyDataStore,
    fault: &DrillFault,
    blockers: Vec<String>,
) -> RunEnd {
    let targets_primary = current_primary(store)
        .is_none_or(|primary| affected_instances(store, fault, primary).is_ok());
    match forecast(store, fault) {
        Err(error) if targets_primary && !is_paused_or_deleting(store) => {
            let reasons: Vec<String> = std::iter::once(error.to_string()).chain(blockers).collect();
            RunEnd::NotSurvived(reasons.join("; "))
        }
        _ => RunEnd::NeverStarted(blockers),
    }
}

fn is_paused_or_deleting(store: &PrivacyDataStore) -> bool {
    let paused = store.annotations().get(labels::PAUSE_RECONCILIATION);
    store.metadata.deletion_timestamp.is_some() || paused.is_some_and(|value| value == "true")
}

/// Returns the instances that could replace the primary, most likely first. Excludes those that the
/// fault affects.
fn failover_candidates(
    store: &PrivacyDataStore,
    config: &Configuration<Voter>,
    affected: &[String],
) -> Vec<String> {
    let instances = store.status.iter().flat_map(|s| &s.instances);
    let status_of = |name: &str| instances.clone().find(|e| e.name == name);
    let region = |name: &str| status_of(name).and_then(|e| e.region.as_deref());
    let primary_region = region(instance_name(&config.primary));
    let alive = live_voters(store, config);
    let mut candidates: Vec<&Voter> = config
        .data_voters()
        .filter(|v| !belongs_to_any(v, affected) && alive.contains(*v))
        .filter(|v| config.may_be_primary.contains(*v))
        .filter(|v| status_of(instance_name(v)).is_none_or(|e| e.leaving != Some(true)))
        .collect();
    candidates.sort_by_key(|v| {
        let is_sync = config.sync.members.contains(*v);
        (region(instance_name(v)) != primary_region, !is_sync, *v)
    });
    let names = candidates.into_iter().map(|v| instance_name(v).to_owned());
    names.collect()
}

/// Returns whether the voter ID `voter` (`INSTANCE/VOLUME`) names one of `instances`.
fn belongs_to_any(voter: &str, instances: &[String]) -> bool {
    instances.iter().any(|name| name == instance_name(voter))
}

/// Returns the healthy voters in primary elections, including the witness (a voter without data).
fn live_voters(store: &PrivacyDataStore, config: &Configuration<Voter>) -> BTreeSet<Voter> {
    let status = store.status.as_ref();
    healthy_voters(config, status.map_or(&[], |s| &s.instances), true)
}

/// Explains why no other instance can become primary.
fn no_candidate_error(
    store: &PrivacyDataStore,
    config: &Configuration<Voter>,
    fault: &DrillFault,
    affected: &[String],
) -> ForecastError {
    let mut others = config.may_be_primary.iter();
    if let Some(other) = others.find(|v| !belongs_to_any(v, affected)) {
        return ForecastError::CandidateNotReady {
            primary: instance_name(&config.primary).to_owned(),
            candidate: instance_name(other).to_owned(),
        };
    }
    let status = store.status.iter();
    let mut instances = status.flat_map(|s| &s.instances);
    let primary = instances.find(|e| e.name == instance_name(&config.primary));
    let region = primary.and_then(|e| e.region.as_deref()).unwrap_or("?");
    let advice = match fault.kind {
        // Another instance in the same region would be lost too.
        FaultKind::RegionLost | FaultKind::ClusterLost => "Permit".to_owned(),
        _ => format!("Place another instance in {region}, or permit"),
    };
    ForecastError::NoPermittedCandidate {
        policy: store.spec.residency_policy_ref.name.clone(),
        region: region.to_owned(),
        advice,
    }
}
