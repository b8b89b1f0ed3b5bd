//! Chooses the instance's next step as a pure function of its observed state.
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
//! - PostgreSQL is never started as a primary, except for the bootstrap, which uses only the Unix
//!   socket.
//! - No step is taken while the instance is frozen for a drill.

use std::time::Duration;

use crate::clusters::neighbours::Missing;
use crate::postgres::data_directory::{Cluster, UNTOUCHED, VolumeContent};
use crate::postgres::postmaster::RunMode;

/// How current the manager's copy of the store object is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Read from the API server since the manager started.
    Live,
    /// Loaded from the cache on the volume, after the API server failed to respond in time.
    Remembered,
    /// Loaded from the cache on the volume, while still waiting for the API server.
    Asking,
}

/// The parts of the store object that the planner needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreSeen {
    pub freshness: Freshness,
    /// The primary according to the store's status.
    pub primary: Option<String>,
    /// The store's system identifier: `status.systemIdentifier`, or else the one that the primary
    /// reports.
    pub system_identifier: Option<String>,
    /// Whether any instance, including this one, has ever reported a system identifier.
    pub any_identifier: bool,
    /// Whether the instances have ever agreed on a configuration. From then on they elect the
    /// primary themselves.
    pub governed: bool,
    /// The remote clusters that the bootstrap of a new store is still waiting for.
    pub missing: Missing,
}

/// The role that the failover protocol assigns to this instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Duty {
    /// No configuration is known, because the store or the volume is new.
    Unknown,
    /// Run as a standby. The agent chooses the upstream.
    Standby,
    /// The instance is the primary or is being promoted.
    Primary,
    /// The data directory is no longer valid and must be rewound or re-cloned.
    Copy {
        /// Whether a primary is available as the source.
        ready: bool,
    },
    /// A user has fenced the instance.
    Fenced,
    /// The instance and PostgreSQL are frozen for a drill. Holds the status message.
    StandStill(String),
}

/// The PostgreSQL version that the image provides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Programs {
    /// A supported major version.
    Major(u32),
    /// No supported version was found. Holds the error message.
    Missing(String),
}

/// Whether PostgreSQL is running, and in which mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Process {
    Stopped,
    Running(RunMode),
}

/// All inputs of [`next_step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceSeen {
    /// The name of this instance.
    pub me: String,
    /// The store, or `None` if it has never been read.
    pub store: Option<StoreSeen>,
    /// The state of PGDATA.
    pub content: VolumeContent,
    /// Whether an interrupted job has left files next to PGDATA.
    pub leftover: bool,
    pub programs: Programs,
    pub process: Process,
    /// The description of the background job that is in progress, if any.
    pub job: Option<String>,
    /// Whether the certificate, its key and the CA bundle are mounted.
    pub certificate: bool,
    /// Whether the application's credentials are mounted.
    pub credentials: bool,
    /// Whether the user's parameters have been validated.
    pub parameters_tried: bool,
    /// The last error and the remaining delay, while backing off after a failure.
    pub backing_off: Option<(String, Duration)>,
    pub duty: Duty,
    /// Whether this volume has ever held the store's data, according to the state stored next to
    /// PGDATA.
    pub held: bool,
}

/// The action for the current tick.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Wait, for the given reason.
    Wait(String),
    /// Report the given error, which needs user action.
    Fail(String),
    /// Remove the files that an interrupted job left next to PGDATA.
    ClearLeftover,
    /// Create a new data directory with `initdb`.
    InitDb,
    /// Clone the primary's data directory, or rewind to it.
    Clone {
        /// Whether an existing data directory is replaced.
        replace: bool,
    },
    /// Make this instance the first voter, now that the store's status records its system
    /// identifier.
    Found,
    /// Start PostgreSQL.
    Start(RunMode),
    /// Stop PostgreSQL, for the given reason.
    Stop(String),
    /// Run maintenance on a server that is already in the right mode.
    Serve(RunMode),
}

/// Chooses the next step.
#[must_use]
pub fn next(seen: &InstanceSeen) -> NextStep {
    if let Duty::StandStill(why) = &seen.duty {
        return NextStep::Wait(why.clone());
    }
    if let Some(job) = &seen.job {
        return NextStep::Wait(job.clone());
    }
    let wanted = wanted(seen);
    match (seen.process, wanted) {
        (Process::Running(_), _) if seen.duty == Duty::Fenced => {
            NextStep::Stop("the instance was fenced manually".to_owned())
        }
        (Process::Running(now), Ok(mode)) if now == mode => NextStep::Serve(now),
        (Process::Running(now), Ok(mode)) => NextStep::Stop(match (now, mode) {
            (RunMode::Founding, RunMode::Standby) => {
                "bootstrap is complete; restarting to accept clients".to_owned()
            }
            _ => "the instance's replication role has changed, which requires a restart".to_owned(),
        }),
        (Process::Running(RunMode::Founding) | Process::Stopped, Err(NextStep::Found)) => {
            NextStep::Found
        }
        // Stop a standby before its data directory is replaced.
        (Process::Running(_), Err(NextStep::Clone { .. } | NextStep::ClearLeftover))
            if seen.duty == (Duty::Copy { ready: true }) =>
        {
            NextStep::Stop("the data directory must be rewound or re-cloned".to_owned())
        }
        // Any other unmet condition, such as a missing certificate mount, a changed image or an
        // unreachable API server, only prevents a start. It is no reason to stop a running server.
        (Process::Running(now), Err(_)) => NextStep::Serve(now),
        (Process::Stopped, Ok(mode)) => startable(seen, mode),
        (Process::Stopped, Err(step)) => step,
    }
}

/// Returns the error that would prevent the running server from starting again if it were stopped
/// now.
#[must_use]
pub fn complaint(seen: &InstanceSeen) -> Option<String> {
    match wanted(seen) {
        Err(NextStep::Fail(why)) if seen.process != Process::Stopped => Some(why),
        _ => None,
    }
}

/// Returns the mode in which PostgreSQL should run, or the step that must come first.
fn wanted(seen: &InstanceSeen) -> Result<RunMode, NextStep> {
    let wait = |why: &str| Err(NextStep::Wait(why.to_owned()));
    let fail = |why: String| Err(NextStep::Fail(why));

    let Some(store) = &seen.store else {
        return wait(
            "waiting for the API server: this instance has not read its PrivacyDataStore yet",
        );
    };
    let unknown = seen.duty == Duty::Unknown;
    if unknown && store.primary.is_none() {
        return wait("waiting for the operator to choose the first primary");
    }
    if unknown && store.freshness == Freshness::Asking {
        return wait("reading the PrivacyDataStore from the API server");
    }
    let major = match &seen.programs {
        Programs::Missing(why) => return fail(why.clone()),
        Programs::Major(major) => *major,
    };
    // The operator's choice of primary applies only until the instances first agree on a
    // configuration.
    let first = unknown && !store.governed && store.primary.as_deref() == Some(&seen.me);

    match &seen.content {
        VolumeContent::Unusable(why) => fail(why.clone()),
        VolumeContent::Cluster(cluster) => {
            fits(seen, store, cluster, major)?;
            present(seen, store, cluster, first)
        }
        VolumeContent::Remains(why) => remains(seen, store, why),
        VolumeContent::Empty if first => {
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
            if !seen.credentials {
                return wait("waiting for the application credentials Secret");
            }
            if !store.missing.unheard.is_empty() {
                return wait(&format!(
                    "waiting for contact with {}: the store is initialized only after all of its clusters have responded, because one \
                     of them may already hold its data. Check that the PrivacyDataStore exists in every cluster, and that each \
                     cluster's instances are reachable at its address in spec.clusters",
                    store.missing.unheard.join(", ")
                ));
            }
            Err(clear_or(seen, NextStep::InitDb))
        }
        VolumeContent::Empty => {
            if seen.duty == Duty::Fenced {
                return wait("the instance was fenced manually");
            }
            // The standbys of a new store have that role before their first clone, so the role
            // alone does not imply lost data.
            if seen.held && (seen.duty == Duty::Primary || seen.duty == Duty::Standby) {
                return wait(
                    "the volume has lost its data and is empty; waiting for a running primary to clone from. If no other instance has \
                     the data, reattach the original volume",
                );
            }
            if seen.duty != (Duty::Copy { ready: true }) || store.system_identifier.is_none() {
                return wait("waiting for a running primary to clone from");
            }
            Err(copy(seen, false))
        }
    }
}

/// Checks that the data directory has the store's system identifier and the image's major version.
fn fits(
    seen: &InstanceSeen,
    store: &StoreSeen,
    cluster: &Cluster,
    major: u32,
) -> Result<(), NextStep> {
    if let Some(known) = &store.system_identifier
        && *known != cluster.system_identifier
    {
        return Err(NextStep::Fail(format!(
            "the system identifier on this volume ({}) differs from the store's ({known}); the volume was not modified. If its data is \
             not needed, delete the PVC and the pod of {}",
            cluster.system_identifier, seen.me
        )));
    }
    if cluster.major != major {
        return Err(NextStep::Fail(format!(
            "this volume was initialized by PostgreSQL {}, but the image has PostgreSQL {major}; the volume was not modified. Set \
             postgres.image back to a PostgreSQL {} image",
            cluster.major, cluster.major
        )));
    }
    Ok(())
}

/// Plans for an incomplete data directory. If this volume has held the store's data, the directory
/// is re-cloned as soon as a primary is available. Otherwise its origin is unknown, and it is left
/// untouched.
fn remains(seen: &InstanceSeen, store: &StoreSeen, why: &str) -> Result<RunMode, NextStep> {
    match seen.duty {
        Duty::Fenced => Err(NextStep::Wait(
            "the instance was fenced manually".to_owned(),
        )),
        Duty::Copy { ready: true } if seen.held && store.system_identifier.is_some() => {
            Err(copy(seen, true))
        }
        _ if seen.held => Err(NextStep::Fail(format!(
            "{why}; this instance will be re-cloned as soon as a primary is running. If no other instance has the data, restore this \
             volume"
        ))),
        _ => Err(NextStep::Fail(format!("{why}{UNTOUCHED}"))),
    }
}

/// Plans for a valid data directory.
fn present(
    seen: &InstanceSeen,
    store: &StoreSeen,
    cluster: &Cluster,
    first: bool,
) -> Result<RunMode, NextStep> {
    match seen.duty {
        Duty::Unknown if first && !cluster.standby => {
            // Every Kubernetes cluster of the store must know the system identifier first, so that
            // none of them accepts other data as the store's.
            if store.system_identifier.is_some() && store.missing.unnamed.is_empty() {
                Err(NextStep::Found)
            } else {
                Ok(RunMode::Founding)
            }
        }
        Duty::Unknown | Duty::Standby => Ok(RunMode::Standby),
        Duty::Primary => match seen.process {
            Process::Running(mode @ (RunMode::Standby | RunMode::Primary)) => Ok(mode),
            _ => Err(NextStep::Wait(
                "waiting for this instance to step down as primary".to_owned(),
            )),
        },
        Duty::Copy { ready: true } if store.system_identifier.is_some() => {
            Err(clear_or(seen, NextStep::Clone { replace: true }))
        }
        Duty::Copy { .. } => match seen.process {
            Process::Running(RunMode::Standby) => Ok(RunMode::Standby),
            _ => Err(NextStep::Wait(
                "waiting for a running primary to clone from".to_owned(),
            )),
        },
        Duty::Fenced => Err(NextStep::Wait(
            "the instance was fenced manually".to_owned(),
        )),
        Duty::StandStill(ref why) => Err(NextStep::Wait(why.clone())),
    }
}

/// Plans a clone of the primary onto a volume without valid data.
fn copy(seen: &InstanceSeen, replace: bool) -> NextStep {
    if !seen.certificate {
        return NextStep::Wait("waiting for the certificate Secret".to_owned());
    }
    clear_or(seen, NextStep::Clone { replace })
}

/// Returns `step`, which writes next to PGDATA, unless a backoff is pending or leftovers must be
/// removed first.
fn clear_or(seen: &InstanceSeen, step: NextStep) -> NextStep {
    if let Some((why, _)) = &seen.backing_off {
        return NextStep::Wait(why.clone());
    }
    if seen.leftover {
        NextStep::ClearLeftover
    } else {
        step
    }
}

/// Returns the start step, or the step for its first unmet precondition.
fn startable(seen: &InstanceSeen, mode: RunMode) -> NextStep {
    if let Some((why, _)) = &seen.backing_off {
        return NextStep::Wait(why.clone());
    }
    if seen.leftover {
        return NextStep::ClearLeftover;
    }
    if !seen.certificate {
        return NextStep::Wait("waiting for the certificate Secret".to_owned());
    }
    if mode == RunMode::Founding && !seen.credentials {
        return NextStep::Wait("waiting for the application credentials Secret".to_owned());
    }
    // Starting with cached parameters, which may be outdated or belong to an earlier store, could
    // soon require a restart.
    if seen
        .store
        .as_ref()
        .is_some_and(|s| s.freshness == Freshness::Asking)
    {
        return NextStep::Wait("reading the PrivacyDataStore from the API server".to_owned());
    }
    if !seen.parameters_tried {
        return NextStep::Wait("validating the PostgreSQL parameters".to_owned());
    }
    NextStep::Start(mode)
}

#[cfg(test)]
mod tests;
