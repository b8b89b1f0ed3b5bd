//! The plan phase of the instance manager's reconcile loop: chooses the next step for one
//! PostgreSQL instance (such as initdb, clone, start or stop) as a pure function of its observed
//! state. The *store* is the replicated PostgreSQL cluster, and its `PrivacyDataStore` resource.
//!
//! The planner decides when the data directory may be initialized or replaced, and when PostgreSQL
//! is started or stopped. It performs no I/O and reads no clock. The failover protocol chooses the
//! primary and supplies the result as an [`AssignedRole`].
//!
//! Property tests check these invariants:
//! - `initdb` never runs while any system identifier is known, or on the basis of a cached store
//!   object.
//! - A data directory with a foreign system identifier is never started or replaced.
//! - A data directory is replaced only after the failover protocol has marked it as invalid.
//! - Clients are not accepted until the store's status records the system identifier.
//! - PostgreSQL is started as a primary only for the bootstrap, which uses only the Unix socket, and
//!   while the failover agent restarts the elected primary.
//! - No step is taken while a failover drill (a chaos test) has frozen the instance.

use std::time::Duration;

use crate::multi_cluster::remote_clusters::PendingClusters;
use crate::postgres::data_directory::{DatabaseCluster, UNUSABLE_VOLUME_HINT, VolumeContent};
use crate::postgres::postmaster::RunMode;

/// How current the manager's copy of the store object is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Read from the API server since the manager started.
    Live,
    /// Loaded from the cache on the volume, after the API server failed to respond in time.
    Cached,
    /// Loaded from the cache on the volume, while still waiting for the API server.
    AwaitingApiServer,
}

/// The parts of the store object that the planner needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedStore {
    pub freshness: Freshness,
    /// The primary according to the store's status.
    pub primary: Option<String>,
    /// The store's system identifier: `status.systemIdentifier`, or else the one that the primary
    /// reports.
    pub system_identifier: Option<String>,
    /// The restore that initialized the store.
    pub restore_id: Option<String>,
    /// Whether the store has `spec.restore`, so that it must not start with an empty database.
    pub requests_restore: bool,
    /// Whether any instance, including this one, has ever reported a system identifier.
    pub any_identifier: bool,
    /// Whether the instances have ever agreed on a primary and its voters. From then on they elect
    /// the primary themselves.
    pub has_configuration: bool,
    /// The remote Kubernetes clusters that the bootstrap of a new store is still waiting for.
    pub missing_clusters: PendingClusters,
}

/// The role that the failover protocol assigns to this instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssignedRole {
    /// No election result is known, because the store or the volume is new.
    Unknown,
    /// Run as a standby. The failover agent chooses the upstream.
    Standby,
    /// The instance is the primary or is being promoted.
    Primary,
    /// The instance is the primary, and the failover agent has stopped PostgreSQL to restart it.
    RestartingPrimary,
    /// Like `RestartingPrimary`, but the data directory must be upgraded first.
    UpgradingPrimary,
    /// The upstream runs a newer major version, to which this standby must be upgraded.
    Relink,
    /// The data directory is no longer valid and must be rewound or re-cloned.
    Rebuild {
        /// Whether a primary is available as the source.
        source_ready: bool,
    },
    /// A user has fenced the instance.
    Fenced,
    /// The instance and PostgreSQL are frozen for a drill. Holds the status message.
    Frozen(String),
}

/// The PostgreSQL version that the image provides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageVersion {
    /// A supported major version.
    Major(u32),
    /// No supported version was found. Holds the error message.
    Missing(String),
}

/// Whether PostgreSQL is running, and in which mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerState {
    Stopped,
    Running(RunMode),
}

/// All inputs of [`next_step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedInstance {
    /// The name of this instance.
    pub name: String,
    /// The store, or `None` if it has never been read.
    pub store: Option<ObservedStore>,
    /// The state of PGDATA.
    pub content: VolumeContent,
    /// Whether an interrupted job has left files next to PGDATA.
    pub has_leftovers: bool,
    pub image_version: ImageVersion,
    pub server: ServerState,
    /// The description of the background job that is in progress, if any.
    pub job: Option<String>,
    /// Whether the certificate, its key and the CA bundle are mounted.
    pub has_certificate: bool,
    /// Whether the application's credentials are mounted.
    pub has_credentials: bool,
    /// Whether the user's parameters have been validated.
    pub parameters_validated: bool,
    /// The last error and the remaining delay, while backing off after a failure.
    pub backoff: Option<(String, Duration)>,
    pub role: AssignedRole,
    /// Whether this volume has ever held the store's data, according to the state stored next to
    /// PGDATA.
    pub had_data: bool,
}

/// The action for the current tick.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Wait, for the given reason.
    Wait(String),
    /// Report the given error, which needs user action.
    Fail(String),
    /// Remove the files that an interrupted job left next to PGDATA.
    RemoveLeftovers,
    /// Create a new data directory with `initdb`.
    InitDb,
    /// Clone the primary's data directory, or rewind to it.
    Clone {
        /// Whether an existing data directory is replaced.
        replace: bool,
    },
    /// Upgrade the primary's data directory to the image's major version.
    Upgrade,
    /// Upgrade a standby's data directory to the major version of its upstream.
    Relink,
    /// Make this instance the first voter, now that the store's status records its system
    /// identifier.
    BecomeFirstVoter,
    /// Start PostgreSQL.
    Start(RunMode),
    /// Stop PostgreSQL, for the given reason.
    Stop(String),
    /// Run maintenance on a server that is already in the right mode.
    Serve(RunMode),
}

/// Chooses the next step.
#[must_use]
pub fn next_step(observed: &ObservedInstance) -> NextStep {
    if let AssignedRole::Frozen(reason) = &observed.role {
        return NextStep::Wait(reason.clone());
    }
    if let Some(job) = &observed.job {
        return NextStep::Wait(job.clone());
    }
    let desired = desired_mode(observed);
    match (observed.server, desired) {
        (ServerState::Running(_), _) if observed.role == AssignedRole::Fenced => {
            NextStep::Stop("the instance was fenced manually".to_owned())
        }
        (ServerState::Running(current), Ok(mode)) if current == mode => NextStep::Serve(current),
        (ServerState::Running(current), Ok(mode)) => NextStep::Stop(match (current, mode) {
            (RunMode::Bootstrap, RunMode::Standby) => {
                "bootstrap is complete; restarting to accept clients".to_owned()
            }
            _ => "the instance's replication role has changed, which requires a restart".to_owned(),
        }),
        (
            ServerState::Running(RunMode::Bootstrap) | ServerState::Stopped,
            Err(NextStep::BecomeFirstVoter),
        ) => NextStep::BecomeFirstVoter,
        // Stop a standby before its data directory is replaced.
        (ServerState::Running(_), Err(NextStep::Clone { .. } | NextStep::RemoveLeftovers))
            if observed.role == (AssignedRole::Rebuild { source_ready: true }) =>
        {
            NextStep::Stop("the data directory must be rewound or re-cloned".to_owned())
        }
        (ServerState::Running(_), _) if observed.role == AssignedRole::Relink => {
            NextStep::Stop("the upstream has been upgraded".to_owned())
        }
        // Any other unmet condition, such as a missing certificate mount, a changed image or an
        // unreachable API server, only prevents a start. It is no reason to stop a running server.
        (ServerState::Running(current), Err(_)) => NextStep::Serve(current),
        (ServerState::Stopped, Ok(mode)) => plan_start(observed, mode),
        (ServerState::Stopped, Err(step)) => step,
    }
}

/// Returns the error that would prevent the running server from starting again if it were stopped
/// now.
#[must_use]
pub fn restart_blocker(observed: &ObservedInstance) -> Option<String> {
    match desired_mode(observed) {
        Err(NextStep::Fail(reason)) if observed.server != ServerState::Stopped => Some(reason),
        _ => None,
    }
}

/// Returns the mode in which PostgreSQL should run, or the step that must come first.
fn desired_mode(observed: &ObservedInstance) -> Result<RunMode, NextStep> {
    let wait = |reason: &str| Err(NextStep::Wait(reason.to_owned()));
    let fail = |reason: String| Err(NextStep::Fail(reason));

    let Some(store) = &observed.store else {
        return wait(
            "waiting for the API server: this instance has not read its PrivacyDataStore yet",
        );
    };
    let role_unknown = observed.role == AssignedRole::Unknown;
    if role_unknown && store.primary.is_none() {
        return wait("waiting for the operator to choose the first primary");
    }
    if role_unknown && store.freshness == Freshness::AwaitingApiServer {
        return wait("reading the PrivacyDataStore from the API server");
    }
    let major = match &observed.image_version {
        ImageVersion::Missing(reason) => return fail(reason.clone()),
        ImageVersion::Major(major) => *major,
    };
    // The operator's choice of primary applies only until the instances first agree on a
    // configuration.
    let is_bootstrap_primary = role_unknown
        && !store.has_configuration
        && store.primary.as_deref() == Some(&observed.name);

    match &observed.content {
        VolumeContent::Unusable(reason) => fail(reason.clone()),
        VolumeContent::Cluster(cluster) => {
            check_compatible(observed, store, cluster, major)?;
            plan_existing_data(observed, store, cluster, is_bootstrap_primary)
        }
        VolumeContent::Incomplete(reason) => plan_incomplete_data(observed, store, reason),
        VolumeContent::Empty if is_bootstrap_primary => {
            if store.any_identifier || store.system_identifier.is_some() {
                return fail(
                    "the primary's volume has lost its data and is empty. The store was already initialized, so initdb will not run \
                     again; reattach the original volume, or restore the store from another copy of its data"
                        .to_owned(),
                );
            }
            if store.freshness != Freshness::Live {
                return wait(
                    "waiting for the API server: initdb runs only after the current store status has been read",
                );
            }
            if !observed.has_credentials {
                return wait("waiting for the application credentials Secret");
            }
            if !store.missing_clusters.unreported.is_empty() {
                return wait(&format!(
                    "waiting for contact with {}: the store is initialized only after all of its clusters have responded, because one \
                     of them may already hold its data. Check that the PrivacyDataStore exists in every cluster with the same shared \
                     Secret, and that each cluster's instances are reachable at its address in spec.clusters",
                    store.missing_clusters.unreported.join(", ")
                ));
            }
            if store.requests_restore {
                return wait("waiting for the operator to start the restore");
            }
            if !store.missing_clusters.requesting_restore.is_empty() {
                return wait(&format!(
                    "initdb will not run, because spec.restore is set in {} but not in this cluster: add the same spec.restore here, \
                     or remove it from every cluster to start with an empty database",
                    store.missing_clusters.requesting_restore.join(", ")
                ));
            }
            Err(prepare_job(observed, NextStep::InitDb))
        }
        VolumeContent::Empty => {
            if observed.role == AssignedRole::Fenced {
                return wait("the instance was fenced manually");
            }
            // The standbys of a new store have that role before their first clone, so the role
            // alone does not imply lost data.
            if observed.had_data
                && (observed.role == AssignedRole::Primary
                    || observed.role == AssignedRole::Standby)
            {
                return wait(
                    "the volume has lost its data and is empty; waiting for a running primary to clone from. If no other instance has \
                     the data, reattach the original volume",
                );
            }
            if observed.role != (AssignedRole::Rebuild { source_ready: true })
                || store.system_identifier.is_none()
            {
                return wait("waiting for a running primary to clone from");
            }
            Err(plan_clone(observed, false))
        }
    }
}

/// Checks that the data directory has the store's identifiers and the image's major version.
fn check_compatible(
    observed: &ObservedInstance,
    store: &ObservedStore,
    cluster: &DatabaseCluster,
    major: u32,
) -> Result<(), NextStep> {
    if let Some(expected) = &store.system_identifier
        && *expected != cluster.system_identifier
    {
        return Err(NextStep::Fail(format!(
            "the system identifier on this volume ({}) differs from the store's ({expected}); the volume was not modified. If its data is \
             not needed, delete the PVC and the pod of {}",
            cluster.system_identifier, observed.name
        )));
    }
    if store.restore_id.is_some() && store.restore_id != cluster.restore_id {
        return Err(NextStep::Fail(format!(
            "the data on this volume does not originate from the restore that initialized the store; the volume was not modified. If \
             its data is not needed, delete the PVC and the pod of {}",
            observed.name
        )));
    }
    // A clone has the primary's version, whichever the replaced data had.
    if cluster.major != major && observed.role != (AssignedRole::Rebuild { source_ready: true }) {
        return Err(NextStep::Fail(format!(
            "this volume was initialized by PostgreSQL {}, but the image has PostgreSQL {major}; the volume was not modified. Set \
             postgres.image back to a PostgreSQL {} image, or name one in postgres.upgrade.fromImage",
            cluster.major, cluster.major
        )));
    }
    Ok(())
}

/// Plans for an incomplete data directory. If this volume has held the store's data, the directory
/// is re-cloned as soon as a primary is available. Otherwise its origin is unknown, and it is left
/// untouched.
fn plan_incomplete_data(
    observed: &ObservedInstance,
    store: &ObservedStore,
    reason: &str,
) -> Result<RunMode, NextStep> {
    match observed.role {
        AssignedRole::Fenced => Err(NextStep::Wait(
            "the instance was fenced manually".to_owned(),
        )),
        AssignedRole::Rebuild { source_ready: true }
            if observed.had_data && store.system_identifier.is_some() =>
        {
            Err(plan_clone(observed, true))
        }
        _ if observed.had_data => Err(NextStep::Fail(format!(
            "{reason}; this instance will be re-cloned as soon as a primary is running. If no other instance has the data, restore this \
             volume"
        ))),
        _ => Err(NextStep::Fail(format!("{reason}{UNUSABLE_VOLUME_HINT}"))),
    }
}

/// Plans for a valid data directory.
fn plan_existing_data(
    observed: &ObservedInstance,
    store: &ObservedStore,
    cluster: &DatabaseCluster,
    is_bootstrap_primary: bool,
) -> Result<RunMode, NextStep> {
    match observed.role {
        AssignedRole::Unknown if is_bootstrap_primary && !cluster.standby => {
            // Every Kubernetes cluster of the store must know the system identifier first, so that
            // none of them accepts other data as the store's.
            if store.system_identifier.is_some()
                && store.missing_clusters.without_system_identifier.is_empty()
            {
                Err(NextStep::BecomeFirstVoter)
            } else {
                Ok(RunMode::Bootstrap)
            }
        }
        AssignedRole::Unknown | AssignedRole::Standby => Ok(RunMode::Standby),
        AssignedRole::RestartingPrimary => Ok(RunMode::Primary),
        AssignedRole::UpgradingPrimary => Err(prepare_job(observed, NextStep::Upgrade)),
        AssignedRole::Relink => Err(prepare_job(observed, NextStep::Relink)),
        AssignedRole::Primary => match observed.server {
            ServerState::Running(mode @ (RunMode::Standby | RunMode::Primary)) => Ok(mode),
            _ => Err(NextStep::Wait(
                "waiting for this instance to step down as primary".to_owned(),
            )),
        },
        AssignedRole::Rebuild { source_ready: true } if store.system_identifier.is_some() => {
            Err(prepare_job(observed, NextStep::Clone { replace: true }))
        }
        AssignedRole::Rebuild { .. } => match observed.server {
            ServerState::Running(RunMode::Standby) => Ok(RunMode::Standby),
            _ => Err(NextStep::Wait(
                "waiting for a running primary to clone from".to_owned(),
            )),
        },
        AssignedRole::Fenced => Err(NextStep::Wait(
            "the instance was fenced manually".to_owned(),
        )),
        AssignedRole::Frozen(ref reason) => Err(NextStep::Wait(reason.clone())),
    }
}

/// Plans a clone of the primary onto a volume without valid data.
fn plan_clone(observed: &ObservedInstance, replace: bool) -> NextStep {
    if !observed.has_certificate {
        return NextStep::Wait("waiting for the certificate Secret".to_owned());
    }
    prepare_job(observed, NextStep::Clone { replace })
}

/// Returns `step`, which writes next to PGDATA, unless a backoff is pending or leftovers must be
/// removed first.
fn prepare_job(observed: &ObservedInstance, step: NextStep) -> NextStep {
    if let Some((reason, _)) = &observed.backoff {
        return NextStep::Wait(reason.clone());
    }
    if observed.has_leftovers {
        NextStep::RemoveLeftovers
    } else {
        step
    }
}

/// Returns the start step, or the step for its first unmet precondition.
fn plan_start(observed: &ObservedInstance, mode: RunMode) -> NextStep {
    if let Some((reason, _)) = &observed.backoff {
        return NextStep::Wait(reason.clone());
    }
    if observed.has_leftovers {
        return NextStep::RemoveLeftovers;
    }
    if !observed.has_certificate {
        return NextStep::Wait("waiting for the certificate Secret".to_owned());
    }
    if mode == RunMode::Bootstrap && !observed.has_credentials {
        return NextStep::Wait("waiting for the application credentials Secret".to_owned());
    }
    // Starting with cached parameters, which may be outdated or belong to an earlier store, could
    // soon require a restart.
    if observed
        .store
        .as_ref()
        .is_some_and(|s| s.freshness == Freshness::AwaitingApiServer)
    {
        return NextStep::Wait("reading the PrivacyDataStore from the API server".to_owned());
    }
    if !observed.parameters_validated {
        return NextStep::Wait("validating the PostgreSQL parameters".to_owned());
    }
    NextStep::Start(mode)
}

#[cfg(test)]
mod tests;
