//! Freezes the instance for a failover drill, as if its machine had hung. PostgreSQL is suspended,
//! and the failover agent, which votes in elections, is silent. The drill requests this with the
//! `stand-still` annotation (`StandStill`) on the `PrivacyDataStore`.
//!
//! PID 1 cannot be stopped from inside its container, so the agent simulates the hang by neither
//! voting nor responding. Its peers observe the same as in a real outage. The manager's loop keeps
//! running, leaves PostgreSQL alone, and reports the reason.
//!
//! The freeze ends when the request expires, when the annotation is removed, or when the manager
//! stops. If the agent hangs, a separate watchdog process kills PostgreSQL. An expired request
//! never starts a freeze.
//!
//! [`decision`] chooses whether to suspend, resume or kill PostgreSQL. It never resumes PostgreSQL
//! after the lease has expired. The lease is a primary's time limit for serving.

mod decision;

use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::operations::TERMINATE_TIMEOUT;
use super::{Agent, AgentInput};
use crate::apiserver::store_view;
use crate::peers::PeerEvent;
use crate::postgres::freeze::{self, Liveness};
use crate::postgres::process_tree::{self, ProcessTree};
use decision::{FreezeObservation, FreezeStep, next_step};
use domicile_api::suspension::StandStill;
use domicile_failover::Event;
use domicile_shared::clock::boottime_ms;

/// Interval between checks of PostgreSQL's processes. A process that is resumed manually can run
/// for this long. It may answer a read, but cannot acknowledge a commit, because no standby follows
/// it any more.
const PROCESS_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How much later than the agent the watchdog kills a frozen PostgreSQL.
const WATCHDOG_GRACE_MS: u64 = 1_000;
/// Minimum lease time that must remain for PostgreSQL to be resumed.
const MIN_REMAINING_LEASE_MS: u64 = 200;

/// State of a freeze in progress.
pub(super) struct ActiveFreeze {
    request: StandStill,
    /// End of the freeze, in milliseconds on the boot-time clock, which cannot be set back.
    until: u64,
    /// Expiry of the primary's lease. A standby uses the lease that it would have as the primary,
    /// because a zone outage takes down both.
    lease_until: u64,
    /// The annotation was removed, or the instance is shutting down.
    canceled: bool,
    watchdog_armed: bool,
    /// The agent has killed PostgreSQL.
    killed: bool,
    /// Inputs from the manager that arrived during the freeze.
    deferred_inputs: Vec<AgentInput>,
}

impl ActiveFreeze {
    fn defer_input(&mut self, input: AgentInput, instance: &str) {
        match &input {
            AgentInput::Store(store) => {
                self.canceled |=
                    store_view::freeze_request(store, instance).as_ref() != Some(&self.request);
                // Only the latest store update matters.
                self.deferred_inputs
                    .retain(|i| !matches!(i, AgentInput::Store(_)));
            }
            AgentInput::Shutdown => self.canceled = true,
            _ => {}
        }
        self.deferred_inputs.push(input);
    }
}

impl Agent {
    /// Returns the freeze that this instance must start now, if any. Each request is executed once.
    pub(super) fn requested_freeze(&self) -> Option<ActiveFreeze> {
        let store = self.directory.store()?;
        let request = store_view::freeze_request(&store, &self.config.instance)?;
        if self.completed_freeze.as_ref() == Some(&request) {
            return None;
        }
        let remaining = request.remaining(Timestamp::now())?;
        let now = boottime_ms();
        let lease = self.postgres.server.lease_deadline();
        let longest_lease = now + self.directory.timing().lease_duration;
        // A sole voter survives a hang, but a simulated loss must end its sessions too.
        let lease = lease.filter(|until| request.sessions_hang || *until <= longest_lease);
        Some(ActiveFreeze {
            request,
            until: now + u64::try_from(remaining.as_millis()).ok()?,
            lease_until: lease.unwrap_or(longest_lease),
            canceled: false,
            watchdog_armed: false,
            killed: false,
            deferred_inputs: Vec::new(),
        })
    }

    /// Freezes the instance until the freeze ends. Returns early if an input channel is closed.
    pub(super) async fn run_freeze(
        &mut self,
        mut freeze: ActiveFreeze,
        inputs: &mut mpsc::UnboundedReceiver<AgentInput>,
        incoming: &mut mpsc::Receiver<PeerEvent>,
    ) {
        let until = freeze.request.until.0.strftime("%H:%M:%S");
        let message = format!(
            "suspended by failover drill {} until {until} UTC",
            freeze.request.drill
        );
        info!("{message}");
        self.view.send_modify(|view| {
            view.serving = false;
            view.freeze_message = Some(message);
        });
        while !self.enforce_freeze(&mut freeze).await {
            let next_poll = tokio::time::sleep(PROCESS_POLL_INTERVAL);
            tokio::pin!(next_poll);
            loop {
                tokio::select! {
                    biased;
                    () = &mut next_poll => break,
                    input = inputs.recv() => match input {
                        Some(input) => freeze.defer_input(input, &self.config.instance),
                        None => return,
                    },
                    // Discard peer events, as a hung machine would.
                    event = incoming.recv() => if event.is_none() {
                        return;
                    },
                    event = self.lease_guard.next_event() => self.lease_guard.on_event(event),
                }
            }
        }
        info!("resuming after a failover drill suspended this instance");
        self.completed_freeze = Some(freeze.request);
        if freeze.killed {
            self.postgres.reset_session();
            self.step(Event::PostgresLost { wiped: false }).await;
        }
        for input in freeze.deferred_inputs {
            let event = self.on_input(input).await;
            self.step(event.unwrap_or(Event::Tick)).await;
        }
    }

    /// Checks PostgreSQL's processes and suspends, resumes or kills them as needed. Returns whether
    /// the freeze has ended.
    async fn enforce_freeze(&mut self, freeze: &mut ActiveFreeze) -> bool {
        let now = boottime_ms();
        let Some(mut process_tree) = self.postgres.server.process_tree() else {
            return freeze.canceled || now >= freeze.until;
        };
        // If the processes cannot be inspected, assume that they are running.
        let processes = freeze::check_liveness(&mut process_tree).unwrap_or(Liveness::Running);
        let step = next_step(FreezeObservation {
            processes,
            freeze_ended: freeze.canceled || now >= freeze.until,
            lease_expired: now + MIN_REMAINING_LEASE_MS >= freeze.lease_until,
            sessions_hang: freeze.request.sessions_hang,
        });
        let result = match step {
            FreezeStep::Suspend => freeze::suspend(&mut process_tree),
            FreezeStep::Hold => {
                self.arm_watchdog_if_suspended(freeze, processes, &process_tree);
                Ok(())
            }
            FreezeStep::Resume => return self.resume_postgres(&mut process_tree),
            FreezeStep::Kill => {
                self.kill_frozen_postgres(freeze, &process_tree).await;
                Ok(())
            }
            FreezeStep::Finish => return true,
        };
        if let Err(e) = result {
            warn!(error = %e, "failed to suspend PostgreSQL for a failover drill");
        }
        false
    }

    /// Arms the watchdog to kill PostgreSQL in case the agent fails to, but only once all processes
    /// are known to be suspended.
    fn arm_watchdog_if_suspended(
        &mut self,
        freeze: &mut ActiveFreeze,
        processes: Liveness,
        process_tree: &ProcessTree,
    ) {
        if processes == Liveness::Frozen && !freeze.watchdog_armed {
            let until = if freeze.request.sessions_hang {
                freeze.until + WATCHDOG_GRACE_MS
            } else {
                freeze.lease_until
            };
            self.lease_guard.extend(process_tree.postmaster(), until);
            freeze.watchdog_armed = true;
        }
    }

    /// Resumes PostgreSQL under its previous lease. Returns whether that succeeded.
    fn resume_postgres(&mut self, process_tree: &mut ProcessTree) -> bool {
        // Update the watchdog first: once a primary resumes, only the watchdog would stop it in
        // time.
        if let Some(until) = self.postgres.server.lease_deadline() {
            self.lease_guard.extend(process_tree.postmaster(), until);
        } else {
            self.lease_guard.release();
        }
        match freeze::resume(process_tree) {
            Ok(()) => true,
            Err(e) => {
                warn!(error = %e, "failed to resume PostgreSQL after a failover drill");
                false
            }
        }
    }

    async fn kill_frozen_postgres(
        &mut self,
        freeze: &mut ActiveFreeze,
        process_tree: &ProcessTree,
    ) {
        let Some(mut process_tree) = self
            .postgres
            .server
            .begin_agent_stop(Some(process_tree.postmaster()))
        else {
            return;
        };
        freeze.killed = true;
        match process_tree::kill_all(&mut process_tree, TERMINATE_TIMEOUT).await {
            Ok(_) => {
                info!(
                    "killed PostgreSQL because the primary lease expired while a failover drill had suspended this instance"
                );
                self.lease_guard.release();
            }
            Err(e) => warn!(
                error = format!("{e:#}"),
                "failed to kill the PostgreSQL processes that a failover drill had suspended; retrying"
            ),
        }
    }
}
