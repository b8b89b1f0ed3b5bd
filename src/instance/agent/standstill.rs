//! Freezes the instance for a failover drill, as if its machine had hung: PostgreSQL is suspended
//! and the agent is silent.
//!
//! PID 1 cannot be stopped from inside its container, so the agent simulates this by neither voting
//! nor responding. Its peers observe the same as in a real outage. The manager's loop keeps
//! running, leaves PostgreSQL alone, and reports the reason.
//!
//! The freeze ends when the request expires, when the annotation is removed, or when the manager
//! stops. If the agent hangs, the watchdog kills PostgreSQL. An expired request never starts a
//! freeze, and PostgreSQL never resumes after its lease has expired (see [`decision`]).

mod decision;

use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::operations::END_LIMIT;
use super::{Agent, AgentInput};
use crate::apiserver::store_view;
use crate::peers::PeerEvent;
use crate::postgres::halt::{self, Motion};
use crate::postgres::kill::{self, Family};
use decision::{StandstillSeen, StandstillStep, next_step};
use domicile_api::stand_still::StandStill;
use domicile_failover::Event;
use domicile_shared::clock::boottime_ms;

/// Interval between checks of PostgreSQL's processes. A process that is resumed manually can run
/// for this long. It may answer a read, but cannot acknowledge a commit, because no standby follows
/// it any more.
const LOOK: Duration = Duration::from_millis(20);
/// How much later than the agent the watchdog kills a frozen PostgreSQL.
const GRACE: u64 = 1_000;
/// Minimum lease time that must remain for PostgreSQL to be resumed.
const LEAST_LEASE: u64 = 200;

/// State of a freeze in progress.
pub(super) struct Standstill {
    order: StandStill,
    /// End of the freeze, in milliseconds on the boot-time clock, which cannot be set back.
    until: u64,
    /// Expiry of the primary's lease. A standby uses the lease that it would have as the primary,
    /// because a zone outage takes down both.
    lease: u64,
    /// The annotation was removed, or the instance is shutting down.
    taken_back: bool,
    guarded: bool,
    /// The agent has killed PostgreSQL.
    killed: bool,
    /// Inputs from the manager that arrived during the freeze.
    unheard: Vec<AgentInput>,
}

impl Standstill {
    fn hear(&mut self, input: AgentInput, instance: &str) {
        match &input {
            AgentInput::Store(store) => {
                self.taken_back |=
                    store_view::stand_still(store, instance).as_ref() != Some(&self.order);
                // Only the latest store update matters.
                self.unheard.retain(|i| !matches!(i, AgentInput::Store(_)));
            }
            AgentInput::Leave => self.taken_back = true,
            _ => {}
        }
        self.unheard.push(input);
    }
}

impl Agent {
    /// Returns the freeze that this instance must start now, if any. Each request is executed once.
    pub(super) fn ordered_standstill(&self) -> Option<Standstill> {
        let store = self.directory.store()?;
        let order = store_view::stand_still(&store, &self.config.instance)?;
        if self.stood_still.as_ref() == Some(&order) {
            return None;
        }
        let left = order.left(Timestamp::now())?;
        let now = boottime_ms();
        let lease = self.postgres.server.lease();
        Some(Standstill {
            order,
            until: now + u64::try_from(left.as_millis()).ok()?,
            lease: lease.unwrap_or(now + self.directory.timing().lease),
            taken_back: false,
            guarded: false,
            killed: false,
            unheard: Vec::new(),
        })
    }

    /// Freezes the instance until the freeze ends. Returns early if an input channel is closed.
    pub(super) async fn stand_still(
        &mut self,
        mut still: Standstill,
        inputs: &mut mpsc::UnboundedReceiver<AgentInput>,
        incoming: &mut mpsc::Receiver<PeerEvent>,
    ) {
        let until = still.order.until.0.strftime("%H:%M:%S");
        let words = format!(
            "suspended by failover drill {} until {until} UTC",
            still.order.drill
        );
        info!("{words}");
        self.view.send_modify(|view| {
            view.serving = false;
            view.stands_still = Some(words);
        });
        while !self.keep_still(&mut still).await {
            let look = tokio::time::sleep(LOOK);
            tokio::pin!(look);
            loop {
                tokio::select! {
                    biased;
                    () = &mut look => break,
                    input = inputs.recv() => match input {
                        Some(input) => still.hear(input, &self.config.instance),
                        None => return,
                    },
                    // Discard peer events, as a hung machine would.
                    event = incoming.recv() => if event.is_none() {
                        return;
                    },
                    event = self.lease_guard.event() => self.lease_guard.on_event(event),
                }
            }
        }
        info!("resuming after a failover drill suspended this instance");
        self.stood_still = Some(still.order);
        if still.killed {
            self.postgres.forget_session();
            self.step(Event::Lost { wiped: false }).await;
        }
        for input in still.unheard {
            let event = self.on_input(input).await;
            self.step(event.unwrap_or(Event::Tick)).await;
        }
    }

    /// Checks PostgreSQL's processes and suspends, resumes or kills them as needed. Returns whether
    /// the freeze has ended.
    async fn keep_still(&mut self, still: &mut Standstill) -> bool {
        let now = boottime_ms();
        let Some(mut family) = self.postgres.server.family() else {
            return still.taken_back || now >= still.until;
        };
        // If the processes cannot be inspected, assume that they are running.
        let processes = halt::look(&mut family).unwrap_or(Motion::Moves);
        let step = next_step(StandstillSeen {
            processes,
            over: still.taken_back || now >= still.until,
            lease_over: now + LEAST_LEASE >= still.lease,
            sessions_hang: still.order.sessions_hang,
        });
        let done = match step {
            StandstillStep::Stop => halt::stop(&mut family),
            StandstillStep::Hold => {
                self.guard_standing(still, processes, &family);
                Ok(())
            }
            StandstillStep::GoOn => return self.go_on(still, &mut family),
            StandstillStep::Kill => {
                self.kill_standing(still, &family).await;
                Ok(())
            }
            StandstillStep::End => return true,
        };
        if let Err(e) = done {
            warn!(error = %e, "failed to suspend PostgreSQL for a failover drill");
        }
        false
    }

    /// Arms the watchdog to kill PostgreSQL in case the agent fails to, but only once all processes
    /// are known to be suspended.
    fn guard_standing(&mut self, still: &mut Standstill, processes: Motion, family: &Family) {
        if processes == Motion::Stands && !still.guarded {
            let until = if still.order.sessions_hang {
                still.until + GRACE
            } else {
                still.lease
            };
            self.lease_guard.extend(family.postmaster(), until);
            still.guarded = true;
        }
    }

    /// Resumes PostgreSQL under its previous lease. Returns whether that succeeded.
    fn go_on(&mut self, still: &Standstill, family: &mut Family) -> bool {
        // Update the watchdog first: once a primary resumes, only the watchdog would stop it in
        // time.
        if self.postgres.server.lease().is_some() {
            self.lease_guard.extend(family.postmaster(), still.lease);
        } else {
            self.lease_guard.release();
        }
        match halt::go_on(family) {
            Ok(()) => true,
            Err(e) => {
                warn!(error = %e, "failed to resume PostgreSQL after a failover drill");
                false
            }
        }
    }

    async fn kill_standing(&mut self, still: &mut Standstill, family: &Family) {
        let Some(mut family) = self.postgres.server.stops(Some(family.postmaster())) else {
            return;
        };
        still.killed = true;
        match kill::finish(&mut family, END_LIMIT).await {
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
