//! Derives the role, readiness and status message of this instance from its observed state.
//!
//! All functions are pure. The result never contains a timestamp, an LSN or a lag, because those
//! would cause status updates on an idle store.

use std::time::Duration;

use super::plan::NextStep;
use crate::postgres::postmaster::RunMode;
use crate::postgres::settings::RULE_OVERRIDDEN;
use crate::postgres::vitals::Vitals;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};

/// The maximum length of a status message in characters, as set in the CRD schema.
pub(super) const MESSAGE_MAX: usize = 512;

/// The inputs of [`evaluate`].
#[derive(Clone, Debug)]
pub struct Readiness<'a> {
    /// The step planned in this tick.
    pub step: &'a NextStep,
    /// PostgreSQL's status in this tick, if it responded.
    pub vitals: Option<&'a Vitals>,
    /// The name of the current or last known primary.
    pub primary: Option<&'a str>,
    /// Whether heartbeats from the primary are arriving.
    pub heard: bool,
    /// The `synchronous_standby_names` that should have been applied when PostgreSQL was polled.
    /// `None` if it was being changed.
    pub rule: Option<&'a str>,
    /// Whether a majority of voters confirms this instance as the primary.
    pub serving: bool,
    /// A WAL receiver that has received nothing for longer than this does not count as streaming.
    pub silence: Duration,
    /// The last error. It is reported only while the instance is not ready.
    pub trouble: Option<&'a str>,
    /// Messages for the user that do not affect readiness.
    pub notes: &'a [String],
}

/// The role and readiness that an instance reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceState {
    pub role: InstanceRole,
    /// `Ok` if the instance is ready, otherwise the reason why it is not.
    pub ready: Result<(), String>,
    /// The message for the instance's entry in the store's status.
    pub message: Option<String>,
}

/// Computes the role, readiness and status message.
#[must_use]
pub fn judge(facts: &Readiness<'_>) -> InstanceState {
    let (role, ready) = role_and_readiness(facts);
    let mut words: Vec<&str> = Vec::new();
    if let Err(why) = &ready {
        words.push(why);
    }
    if ready.is_err()
        && let Some(trouble) = facts.trouble
        && !words.contains(&trouble)
    {
        words.push(trouble);
    }
    words.extend(facts.notes.iter().map(String::as_str));
    let message: String = words.join("; ").chars().take(MESSAGE_MAX).collect();
    InstanceState {
        role,
        ready,
        message: (!message.is_empty()).then_some(message),
    }
}

fn role_and_readiness(facts: &Readiness<'_>) -> (InstanceRole, Result<(), String>) {
    let starting = |why: &str| (InstanceRole::Starting, Err(why.to_owned()));
    let mode = match facts.step {
        NextStep::Fail(why) => return (InstanceRole::Failed, Err(why.clone())),
        NextStep::Wait(why) => return starting(why),
        NextStep::Stop(why) => return starting(&format!("stopping PostgreSQL: {why}")),
        NextStep::ClearLeftover => return starting("removing files left by an interrupted clone"),
        NextStep::Found => {
            return starting("bootstrapping the store with this instance as its first voter");
        }
        NextStep::InitDb => return starting("initializing the data directory with initdb"),
        NextStep::Clone { .. } => return starting("cloning the data directory from the primary"),
        NextStep::Start(_) => return starting("starting PostgreSQL"),
        NextStep::Serve(mode) => *mode,
    };
    let Some(vitals) = facts.vitals else {
        return starting("waiting for PostgreSQL to respond");
    };
    match mode {
        RunMode::Founding => starting(
            "not accepting clients until the store status records PostgreSQL's system identifier",
        ),
        RunMode::Primary if !facts.serving => starting("being promoted to primary"),
        RunMode::Primary if vitals.in_recovery => starting("PostgreSQL is in recovery"),
        RunMode::Primary => (InstanceRole::Primary, primary_ready(facts, vitals)),
        RunMode::Standby if !vitals.in_recovery => {
            // The agent did not promote this standby, so it was promoted manually.
            (
                InstanceRole::Failed,
                Err(
                    "this standby was promoted manually; it will be stopped and its data directory rewound"
                        .to_owned(),
                ),
            )
        }
        RunMode::Standby => (InstanceRole::Standby, standby_ready(facts, vitals)),
    }
}

/// Returns whether the status update from `current` (as stored in the status) to `updated` can be
/// deferred. This holds for the transient changes that accompany every failover, most of which are
/// obsolete before they are read.
///
/// Other components wait for an instance to become ready and for changes to its address or data, so
/// those are never deferred. Neither is a primary's loss of durability, because another instance
/// may be about to be taken down.
#[must_use]
pub fn can_wait(seen: &InstanceStatus, now: &InstanceStatus) -> bool {
    let lasting = |entry: &InstanceStatus| InstanceStatus {
        role: None,
        ready: None,
        durable: None,
        commits_wait: None,
        term: None,
        no_primary: None,
        drills: Vec::new(),
        declared: None,
        declared_troubles: Vec::new(),
        left_databases: Vec::new(),
        message: None,
        ..entry.clone()
    };
    let good_news = now.ready == Some(true) && seen.ready != Some(true);
    let alone = now.durable == Some(false) && seen.durable == Some(true);
    // A new primary reports drill databases that already existed, which is not a real change.
    let drills = seen.role == now.role && seen.drills != now.drills;
    !good_news && !alone && !drills && lasting(seen) == lasting(now)
}

/// Returns whether PostgreSQL applies the expected `synchronous_standby_names`. During a change
/// (`None`), PostgreSQL applies either the old or the new value, and both protect acknowledged
/// commits.
#[must_use]
pub fn in_force(vitals: &Vitals, rule: Option<&str>) -> bool {
    rule.is_none_or(|rule| rule == vitals.sync_names)
}

fn primary_ready(facts: &Readiness<'_>, vitals: &Vitals) -> Result<(), String> {
    if in_force(vitals, facts.rule) {
        Ok(())
    } else {
        Err(format!(
            "the quorum configuration is not applied: {RULE_OVERRIDDEN}"
        ))
    }
}

fn standby_ready(facts: &Readiness<'_>, vitals: &Vitals) -> Result<(), String> {
    let primary = facts.primary.unwrap_or("the primary");
    if !facts.heard {
        // PostgreSQL's replication timeout is twice as long, and the status must explain the
        // blocked writes before then.
        return Err(format!("no heartbeat from {primary}"));
    }
    let Some(receiver) = &vitals.receiver else {
        return Err(format!("waiting to stream from {primary}"));
    };
    if receiver.host != primary {
        return Err(format!(
            "waiting to stream from {primary}: still streaming from another instance"
        ));
    }
    if receiver.state != "streaming" {
        return Err(format!(
            "waiting to stream from {primary}: the WAL receiver is {}",
            receiver.state
        ));
    }
    if receiver.silent > facts.silence {
        return Err(format!(
            "the WAL receiver has received nothing from {primary} for more than {:?}",
            facts.silence
        ));
    }
    if vitals.replay_paused {
        return Err(
            "WAL replay is paused because one of these parameters is higher on the primary than on this standby: max_connections, \
             max_prepared_transactions, max_worker_processes, max_locks_per_transaction. Delete this pod to restart the standby"
                .to_owned(),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::vitals::ReceiverSeen;

    fn judge_of(step: &NextStep, vitals: Option<&Vitals>, notes: &[String]) -> InstanceState {
        judge(&Readiness {
            step,
            vitals,
            primary: Some("s-1"),
            heard: true,
            rule: Some("ANY 1 (\"s-2\")"),
            serving: true,
            silence: Duration::from_secs(6),
            trouble: Some("it crashed"),
            notes,
        })
    }

    #[test]
    fn a_primary_needs_its_rule() {
        let step = NextStep::Serve(RunMode::Primary);
        let mut vitals = Vitals {
            sync_names: "ANY 1 (\"s-2\")".into(),
            ..Vitals::default()
        };
        let good = judge_of(&step, Some(&vitals), &[]);
        assert_eq!(
            (good.role, good.ready, good.message),
            (InstanceRole::Primary, Ok(()), None)
        );
        vitals.sync_names.clear();
        let why = judge_of(&step, Some(&vitals), &[]).ready.unwrap_err();
        assert!(why.contains("postgresql.auto.conf"), "{why}");
        assert!(!why.contains("ALTER SYSTEM"), "ALTER SYSTEM is disabled: {why}");
        // PostgreSQL was polled while a new quorum configuration was being applied.
        assert!(in_force(&vitals, None));
        vitals.in_recovery = true;
        assert_eq!(
            judge_of(&step, Some(&vitals), &[]).role,
            InstanceRole::Starting
        );
        let dead = judge_of(&step, None, &[]);
        assert_eq!(dead.role, InstanceRole::Starting);
        assert!(dead.message.unwrap().ends_with("it crashed"));
    }

    #[test]
    fn a_standby_needs_a_live_stream_from_the_primary() {
        let step = NextStep::Serve(RunMode::Standby);
        let streaming = Vitals {
            in_recovery: true,
            receiver: Some(ReceiverSeen {
                state: "streaming".into(),
                host: "s-1".into(),
                silent: Duration::from_secs(1),
                uses_slot: true,
            }),
            ..Vitals::default()
        };
        assert_eq!(judge_of(&step, Some(&streaming), &[]).ready, Ok(()));
        for spoil in [
            (|v: &mut Vitals| v.receiver = None) as fn(&mut Vitals),
            |v| v.receiver.as_mut().unwrap().state = "waiting".into(),
            |v| v.receiver.as_mut().unwrap().host = "s-3".into(),
            |v| v.receiver.as_mut().unwrap().silent = Duration::from_secs(7),
            |v| v.replay_paused = true,
        ] {
            let mut vitals = streaming.clone();
            spoil(&mut vitals);
            let verdict = judge_of(&step, Some(&vitals), &[]);
            assert_eq!(verdict.role, InstanceRole::Standby);
            assert!(verdict.ready.is_err());
        }
        let deaf = judge(&Readiness {
            step: &step,
            vitals: Some(&streaming),
            primary: Some("s-1"),
            heard: false,
            rule: None,
            serving: false,
            silence: Duration::from_secs(6),
            trouble: None,
            notes: &[],
        });
        assert_eq!(deaf.ready, Err("no heartbeat from s-1".to_owned()));
        let promoted = Vitals::default();
        assert_eq!(
            judge_of(&step, Some(&promoted), &[]).role,
            InstanceRole::Failed
        );
    }

    #[test]
    fn only_what_a_failover_brings_can_wait() {
        let standby = InstanceStatus {
            role: Some(InstanceRole::Standby),
            ready: Some(true),
            address: Some("10.0.0.1".into()),
            term: Some(1),
            ..InstanceStatus::default()
        };
        let alone = InstanceStatus {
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
            ..alone.clone()
        };
        let fenced = InstanceStatus {
            fenced: Some(true),
            ..alone.clone()
        };
        assert!(can_wait(&standby, &alone));
        assert!(can_wait(&standby, &primary));
        assert!(!can_wait(&alone, &standby), "becoming ready is urgent");
        assert!(!can_wait(&standby, &moved));
        assert!(!can_wait(&standby, &fenced));
        let drill = |entry: &InstanceStatus| InstanceStatus {
            drills: vec!["drill-0badf00d".into()],
            ..entry.clone()
        };
        assert!(can_wait(&standby, &drill(&primary)));
        assert!(
            !can_wait(&primary, &drill(&primary)),
            "a drill waits for its database"
        );
        let durable = |durable| InstanceStatus {
            durable: Some(durable),
            ..primary.clone()
        };
        assert!(!can_wait(&durable(true), &durable(false)));
    }

    #[test]
    fn notes_are_told_though_it_serves_and_messages_are_bounded() {
        let step = NextStep::Serve(RunMode::Primary);
        let vitals = Vitals {
            sync_names: "ANY 1 (\"s-2\")".into(),
            ..Vitals::default()
        };
        let notes = ["parameters pending restart: shared_buffers".to_owned()];
        let verdict = judge_of(&step, Some(&vitals), &notes);
        assert_eq!(verdict.ready, Ok(()));
        assert_eq!(verdict.message.as_deref(), Some(notes[0].as_str()));
        let long = judge_of(&NextStep::Fail("é".repeat(9999)), None, &[]);
        assert_eq!(long.message.unwrap().chars().count(), 512);
    }
}
