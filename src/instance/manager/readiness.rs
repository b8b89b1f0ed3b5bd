//! Derives the role, readiness and status message of this PostgreSQL instance from its observed
//! state. The instance manager uses them for the readiness probe and for the status of the store
//! (the `PrivacyDataStore` resource).
//!
//! All functions are pure. The result never contains a timestamp, an LSN or a lag, because those
//! would cause status updates on an idle store.

use std::time::Duration;

use super::plan::NextStep;
use crate::postgres::postmaster::RunMode;
use crate::postgres::server_status::ServerStatus;
use crate::postgres::settings::SYNC_NAMES_OVERRIDDEN_HINT;
use crate::probes::NotReadyError;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};

/// The maximum length of a status message in characters, as set in the CRD schema.
pub(super) const MAX_MESSAGE_CHARS: usize = 512;

/// The inputs of [`evaluate`].
#[derive(Clone, Debug)]
pub struct ReadinessInput<'a> {
    /// The step planned in this tick.
    pub step: &'a NextStep,
    /// PostgreSQL's status in this tick, if it responded.
    pub server_status: Option<&'a ServerStatus>,
    /// The name of the current or last known primary.
    pub primary: Option<&'a str>,
    /// Whether heartbeats from the primary are arriving.
    pub primary_reachable: bool,
    /// The `synchronous_standby_names` that should have been applied when PostgreSQL was polled.
    /// `None` if it was being changed.
    pub expected_sync_names: Option<&'a str>,
    /// Whether a majority of voters confirms this instance as the primary.
    pub serving: bool,
    /// A WAL receiver that has received nothing for longer than this does not count as streaming.
    pub receiver_timeout: Duration,
    /// The last error. It is reported only while the instance is not ready.
    pub last_error: Option<&'a str>,
    /// Messages for the user that do not affect readiness.
    pub warnings: &'a [String],
}

/// The role and readiness that an instance reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceState {
    pub role: InstanceRole,
    pub ready: Result<(), NotReadyError>,
    /// The message for the instance's entry in the store's status.
    pub message: Option<String>,
}

/// Computes the role, readiness and status message.
#[must_use]
pub fn evaluate(input: &ReadinessInput<'_>) -> InstanceState {
    let (role, ready) = role_and_readiness(input);
    let mut parts: Vec<&str> = Vec::new();
    if let Err(error) = &ready {
        parts.push(&error.reason);
    }
    if ready.is_err()
        && let Some(last_error) = input.last_error
        && !parts.contains(&last_error)
    {
        parts.push(last_error);
    }
    parts.extend(input.warnings.iter().map(String::as_str));
    let message: String = parts.join("; ").chars().take(MAX_MESSAGE_CHARS).collect();
    InstanceState {
        role,
        ready,
        message: (!message.is_empty()).then_some(message),
    }
}

fn role_and_readiness(input: &ReadinessInput<'_>) -> (InstanceRole, Result<(), NotReadyError>) {
    let starting = |reason: &str| (InstanceRole::Starting, Err(NotReadyError::new(reason)));
    let mode = match input.step {
        NextStep::Fail(reason) => return (InstanceRole::Failed, Err(NotReadyError::new(reason))),
        NextStep::Wait(reason) => return starting(reason),
        NextStep::Stop(reason) => return starting(&format!("stopping PostgreSQL: {reason}")),
        NextStep::RemoveLeftovers => {
            return starting("removing files left by an interrupted clone");
        }
        NextStep::BecomeFirstVoter => {
            return starting("bootstrapping the store with this instance as its first voter");
        }
        NextStep::InitDb => return starting("initializing the data directory with initdb"),
        NextStep::Clone { .. } => return starting("cloning the data directory"),
        NextStep::Upgrade | NextStep::Relink => return starting("upgrading the data directory"),
        NextStep::Start(_) => return starting("starting PostgreSQL"),
        NextStep::Serve(mode) => *mode,
    };
    let Some(server_status) = input.server_status else {
        return starting("waiting for PostgreSQL to respond");
    };
    match mode {
        RunMode::Bootstrap => starting(
            "not accepting clients until the store status records PostgreSQL's system identifier",
        ),
        RunMode::Primary if !input.serving => starting("being promoted to primary"),
        RunMode::Primary if server_status.in_recovery => starting("PostgreSQL is in recovery"),
        RunMode::Primary => (
            InstanceRole::Primary,
            check_primary_ready(input, server_status),
        ),
        RunMode::Standby if !server_status.in_recovery => {
            // The agent did not promote this standby, so it was promoted manually.
            (
                InstanceRole::Failed,
                Err(NotReadyError::new(
                    "this standby was promoted manually; it will be stopped and its data directory rewound",
                )),
            )
        }
        RunMode::Standby => (
            InstanceRole::Standby,
            check_standby_ready(input, server_status),
        ),
    }
}

/// Returns whether the status update from `current` (as stored in the status) to `updated` can be
/// deferred. This holds for the transient changes that accompany every failover, most of which are
/// obsolete before they are read.
///
/// Other components wait for an instance to become ready and for changes to its address or data, so
/// those are never deferred. Neither is a primary's loss of `durable` (enough synchronous standbys
/// are streaming), because another instance may be about to be taken down.
#[must_use]
pub fn can_defer_update(current: &InstanceStatus, updated: &InstanceStatus) -> bool {
    let stable_fields = |entry: &InstanceStatus| InstanceStatus {
        role: None,
        ready: None,
        durable: None,
        commits_wait: None,
        term: None,
        no_primary: None,
        configuration: None,
        rebuilding: None,
        recovering: None,
        drills: Vec::new(),
        declared: None,
        declared_troubles: Vec::new(),
        left_databases: Vec::new(),
        security_findings: None,
        message: None,
        ..entry.clone()
    };
    let became_ready = updated.ready == Some(true) && current.ready != Some(true);
    let lost_durability = updated.durable == Some(false) && current.durable == Some(true);
    // A new primary reports the databases of failover drills (chaos tests) that already existed,
    // which is not a real change.
    let drills_changed = current.role == updated.role && current.drills != updated.drills;
    !became_ready
        && !lost_durability
        && !drills_changed
        && stable_fields(current) == stable_fields(updated)
}

/// Returns whether PostgreSQL applies the expected `synchronous_standby_names`. During a change
/// (`None`), PostgreSQL applies either the old or the new value, and both protect acknowledged
/// commits.
#[must_use]
pub fn is_quorum_applied(server_status: &ServerStatus, expected: Option<&str>) -> bool {
    expected.is_none_or(|expected| expected == server_status.synchronous_standby_names)
}

fn check_primary_ready(
    input: &ReadinessInput<'_>,
    server_status: &ServerStatus,
) -> Result<(), NotReadyError> {
    if is_quorum_applied(server_status, input.expected_sync_names) {
        Ok(())
    } else {
        Err(NotReadyError::new(format!(
            "the quorum configuration is not applied: {SYNC_NAMES_OVERRIDDEN_HINT}"
        )))
    }
}

fn check_standby_ready(
    input: &ReadinessInput<'_>,
    server_status: &ServerStatus,
) -> Result<(), NotReadyError> {
    let primary = input.primary.unwrap_or("the primary");
    if !input.primary_reachable {
        // PostgreSQL's replication timeout is twice as long, and the status must explain the
        // blocked writes before then.
        return Err(NotReadyError::new(format!("no heartbeat from {primary}")));
    }
    let Some(receiver) = &server_status.receiver else {
        return Err(NotReadyError::new(format!(
            "waiting to stream from {primary}"
        )));
    };
    if receiver.host != primary {
        return Err(NotReadyError::new(format!(
            "waiting to stream from {primary}: still streaming from another instance"
        )));
    }
    if receiver.state != "streaming" {
        return Err(NotReadyError::new(format!(
            "waiting to stream from {primary}: the WAL receiver is {}",
            receiver.state
        )));
    }
    if receiver.since_last_message > input.receiver_timeout {
        return Err(NotReadyError::new(format!(
            "the WAL receiver has received nothing from {primary} for more than {:?}",
            input.receiver_timeout
        )));
    }
    if server_status.replay_paused {
        return Err(NotReadyError::new(
            "WAL replay is paused because one of these parameters is higher on the primary than on this standby: max_connections, \
             max_prepared_transactions, max_worker_processes, max_locks_per_transaction. The standby restarts with the higher value",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::server_status::WalReceiverStatus;

    fn evaluate_step(
        step: &NextStep,
        server_status: Option<&ServerStatus>,
        warnings: &[String],
    ) -> InstanceState {
        evaluate(&ReadinessInput {
            step,
            server_status,
            primary: Some("s-1"),
            primary_reachable: true,
            expected_sync_names: Some("ANY 1 (\"s-2\")"),
            serving: true,
            receiver_timeout: Duration::from_secs(6),
            last_error: Some("PostgreSQL crashed"),
            warnings,
        })
    }

    #[test]
    fn primary_is_ready_only_with_quorum_applied() {
        let step = NextStep::Serve(RunMode::Primary);
        let mut server_status = ServerStatus {
            synchronous_standby_names: "ANY 1 (\"s-2\")".into(),
            ..ServerStatus::default()
        };
        let healthy = evaluate_step(&step, Some(&server_status), &[]);
        assert_eq!(
            (healthy.role, healthy.ready, healthy.message),
            (InstanceRole::Primary, Ok(()), None)
        );
        server_status.synchronous_standby_names.clear();
        let reason = evaluate_step(&step, Some(&server_status), &[])
            .ready
            .unwrap_err()
            .reason;
        assert!(reason.contains("postgresql.auto.conf"), "{reason}");
        assert!(
            !reason.contains("ALTER SYSTEM"),
            "ALTER SYSTEM is disabled: {reason}"
        );
        // PostgreSQL was polled while a new quorum configuration was being applied.
        assert!(is_quorum_applied(&server_status, None));
        server_status.in_recovery = true;
        assert_eq!(
            evaluate_step(&step, Some(&server_status), &[]).role,
            InstanceRole::Starting
        );
        let unresponsive = evaluate_step(&step, None, &[]);
        assert_eq!(unresponsive.role, InstanceRole::Starting);
        assert!(
            unresponsive
                .message
                .unwrap()
                .ends_with("PostgreSQL crashed")
        );
    }

    #[test]
    fn standby_is_ready_only_while_streaming_from_primary() {
        let step = NextStep::Serve(RunMode::Standby);
        let streaming = ServerStatus {
            in_recovery: true,
            receiver: Some(WalReceiverStatus {
                state: "streaming".into(),
                host: "s-1".into(),
                since_last_message: Duration::from_secs(1),
                uses_slot: true,
            }),
            ..ServerStatus::default()
        };
        assert_eq!(evaluate_step(&step, Some(&streaming), &[]).ready, Ok(()));
        for break_stream in [
            (|v: &mut ServerStatus| v.receiver = None) as fn(&mut ServerStatus),
            |v| v.receiver.as_mut().unwrap().state = "waiting".into(),
            |v| v.receiver.as_mut().unwrap().host = "s-3".into(),
            |v| v.receiver.as_mut().unwrap().since_last_message = Duration::from_secs(7),
            |v| v.replay_paused = true,
        ] {
            let mut server_status = streaming.clone();
            break_stream(&mut server_status);
            let state = evaluate_step(&step, Some(&server_status), &[]);
            assert_eq!(state.role, InstanceRole::Standby);
            assert!(state.ready.is_err());
        }
        let no_heartbeat = evaluate(&ReadinessInput {
            step: &step,
            server_status: Some(&streaming),
            primary: Some("s-1"),
            primary_reachable: false,
            expected_sync_names: None,
            serving: false,
            receiver_timeout: Duration::from_secs(6),
            last_error: None,
            warnings: &[],
        });
        assert_eq!(
            no_heartbeat.ready,
            Err(NotReadyError::new("no heartbeat from s-1"))
        );
        let promoted = ServerStatus::default();
        assert_eq!(
            evaluate_step(&step, Some(&promoted), &[]).role,
            InstanceRole::Failed
        );
    }

    #[test]
    fn defers_only_transient_failover_updates() {
        let standby = InstanceStatus {
            role: Some(InstanceRole::Standby),
            ready: Some(true),
            address: Some("10.0.0.1".into()),
            term: Some(1),
            ..InstanceStatus::default()
        };
        let not_streaming = InstanceStatus {
            ready: Some(false),
            message: Some("waiting to stream from s-1".into()),
            ..standby.clone()
        };
        let primary = InstanceStatus {
            role: Some(InstanceRole::Primary),
            term: Some(2),
            // No standby follows the new primary yet.
            commits_wait: Some(true),
            ..standby.clone()
        };
        let moved = InstanceStatus {
            address: Some("10.0.0.2".into()),
            ..not_streaming.clone()
        };
        let fenced = InstanceStatus {
            fenced: Some(true),
            ..not_streaming.clone()
        };
        assert!(can_defer_update(&standby, &not_streaming));
        assert!(can_defer_update(&standby, &primary));
        assert!(
            !can_defer_update(&not_streaming, &standby),
            "becoming ready is urgent"
        );
        assert!(!can_defer_update(&standby, &moved));
        assert!(!can_defer_update(&standby, &fenced));
        let drill = |entry: &InstanceStatus| InstanceStatus {
            drills: vec!["drill-0badf00d".into()],
            ..entry.clone()
        };
        assert!(can_defer_update(&standby, &drill(&primary)));
        assert!(
            !can_defer_update(&primary, &drill(&primary)),
            "a drill waits for its database"
        );
        let durable = |durable| InstanceStatus {
            durable: Some(durable),
            ..primary.clone()
        };
        assert!(!can_defer_update(&durable(true), &durable(false)));
    }

    #[test]
    fn reports_warnings_while_ready_and_truncates_messages() {
        let step = NextStep::Serve(RunMode::Primary);
        let server_status = ServerStatus {
            synchronous_standby_names: "ANY 1 (\"s-2\")".into(),
            ..ServerStatus::default()
        };
        let warnings = ["parameters pending restart: shared_buffers".to_owned()];
        let state = evaluate_step(&step, Some(&server_status), &warnings);
        assert_eq!(state.ready, Ok(()));
        assert_eq!(state.message.as_deref(), Some(warnings[0].as_str()));
        let long = evaluate_step(&NextStep::Fail("é".repeat(9999)), None, &[]);
        assert_eq!(long.message.unwrap().chars().count(), 512);
    }
}
