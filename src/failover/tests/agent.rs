//! The simulated instance manager, which delivers events to its node and executes the resulting
//! effects.

use super::events::SimEvent;
use super::postgres::{PostgresState, SimId};
use super::world::World;
use crate::{DesiredMode, Effect, Era, Event, Lsn, Message, Term, held_eras};

impl World {
    /// Delivers an event unless the instance, or the given run of PostgreSQL, has restarted since.
    pub fn deliver_event(&mut self, i: usize, boot: u64, run: Option<u64>, event: Event<SimId>) {
        let slot = &mut self.slots[i];
        if slot.boot != boot || !slot.up || run.is_some_and(|r| r != slot.pg.run) {
            return;
        }
        if matches!(event, Event::PostgresLost { .. }) {
            slot.pg.exit_reported = true;
        }
        if self.clusters.is_some() && matches!(event, Event::Promoted { .. }) {
            // The desired voters that it computed as a standby are based on an older configuration,
            // and others may have joined since.
            let desired = self.desired_known_to(i);
            self.step(i, Event::SpecChanged(desired));
        }
        if self.faults_disabled && matches!(event, Event::SpecChanged(_)) {
            // An older update may have been delayed, but the latest one always follows it.
            let desired = self.desired_known_to(i);
            return self.step(i, Event::SpecChanged(desired));
        }
        self.step(i, event);
    }

    pub fn step(&mut self, i: usize, event: Event<SimId>) {
        let now = self.now;
        let Some(node) = self.slots[i].node.as_mut() else {
            return;
        };
        let is_routine = matches!(
            event,
            Event::Tick | Event::WalReceived { .. } | Event::ReplicationStatus { .. }
        ) || matches!(
            &event,
            Event::Message {
                message: Message::Heartbeat { .. } | Message::HeartbeatAck { .. },
                ..
            }
        );
        let event_text = (self.trace.is_some() && !is_routine).then(|| format!("{event:?}"));
        let effects = node.step(now, event);
        if let Some(event_text) = event_text {
            self.log(|| format!("{i} <- {event_text}"));
        }
        // The instance can crash between any two effects.
        let crash_before = (!self.faults_disabled
            && self.plan.step_crash_one_in > 0
            && self.rng.one_in(self.plan.step_crash_one_in)
            && !effects.is_empty())
        .then(|| self.rng.range(0, effects.len() as u64 + 1) as usize);
        for (n, effect) in effects.into_iter().enumerate() {
            if crash_before == Some(n) {
                self.crash(i);
                let delay = self.rng.range(20, 2_000);
                return self.schedule(delay, SimEvent::Restart { slot: i });
            }
            self.execute(i, effect);
        }
    }

    pub fn execute(&mut self, i: usize, effect: Effect<SimId>) {
        let is_routine = matches!(
            &effect,
            Effect::Send(_, Message::Heartbeat { .. } | Message::HeartbeatAck { .. })
                | Effect::ExtendLease { .. }
        );
        if self.trace.is_some() && !is_routine {
            let line = format!("{i} -> {effect:?}");
            self.log(|| line);
        }
        let boot = self.slots[i].boot;
        match effect {
            Effect::Persist(durable) => {
                if let Some(closed) = &durable.configuration {
                    self.oracle.check_configuration(closed);
                }
                self.slots[i].disk = durable;
            }
            Effect::Send(to, message) => {
                self.check_outgoing_message(i, &message);
                self.send(i, to, message);
            }
            Effect::Detach => {
                let stop_delay = self.rng.range(1, 15) + self.slots[i].pg.linger_time;
                let slow = if self.slots[i].pg.slow {
                    self.rng.range(0, 1_500)
                } else {
                    0
                };
                let mut total_delay = stop_delay + self.rng.range(0, 15) + slow;
                if self.extra_latency > 0 {
                    let begin = self.slots[i].detaching_until.max(self.now) - self.now;
                    total_delay = begin + total_delay + self.rng.range(50, 150);
                    self.slots[i].detaching_until = self.now + total_delay;
                }
                let done_at = self.now + total_delay;
                self.schedule(
                    stop_delay,
                    SimEvent::StopWalReceiver {
                        slot: i,
                        boot,
                        done_at,
                    },
                );
            }
            Effect::Follow(upstream) => {
                let pg = &mut self.slots[i].pg;
                if pg.state == PostgresState::Standby {
                    pg.upstream = Some(upstream);
                    pg.follow_generation += 1;
                    pg.rejected_since = None;
                    let follow = pg.follow_generation;
                    let (connection, id) = (pg.connection.take(), self.slots[i].id);
                    if let Some(closed) = connection {
                        self.close_connection(i, id, &closed);
                    }
                    let delay = self.rng.range(1, 30);
                    self.schedule(
                        delay,
                        SimEvent::Connect {
                            slot: i,
                            follow_generation: follow,
                        },
                    );
                }
            }
            Effect::Rebuild { from, history } => {
                self.stop_postgres(i, PostgresState::Down);
                // A clone deletes the old data directory, while a rewind that has not started
                // leaves it intact.
                let (kind, percent) = (self.rng.range(0, 3), self.rng.range(0, 100) as usize);
                let pg = &mut self.slots[i].pg;
                if kind == 0 {
                    pg.has_data = false;
                } else if kind == 1 {
                    // An interrupted rewind leaves a data directory that starts but lacks some of
                    // its WAL.
                    let retained = pg.wal.records.len() * percent / 100;
                    pg.wal.records.truncate(retained.max(1));
                    pg.wal
                        .timelines
                        .retain(|(_, start)| *start == 0 || *start < retained);
                }
                let delay = self.rng.range(50, 1_500);
                let run = self.slots[i].pg.run;
                self.schedule(
                    delay,
                    SimEvent::RebuildDone {
                        slot: i,
                        boot,
                        run,
                        from,
                        history,
                    },
                );
            }
            Effect::EnforceQuorum(quorum) => {
                let until = self.rng.range(1, 60);
                let pg = &mut self.slots[i].pg;
                if pg.is_running() {
                    pg.quorums.push(quorum.clone());
                    let at = (self.now + until).max(pg.enforced_at + 1);
                    pg.enforced_at = at;
                    let run = pg.run;
                    let delay = at - self.now;
                    self.schedule(
                        delay,
                        SimEvent::QuorumEnforced {
                            slot: i,
                            boot,
                            run,
                            quorum,
                        },
                    );
                }
            }
            Effect::ConfirmPermission(version) => {
                if self.desired.may_be_primary.contains(&self.slots[i].id) {
                    let confirmed = self.oracle.confirmed.entry(self.slots[i].id).or_default();
                    *confirmed = version.max(*confirmed);
                    let event = SimEvent::NodeEvent {
                        slot: i,
                        boot,
                        run: None,
                        event: Event::PermissionConfirmed(version),
                    };
                    let delay = self.network_delay();
                    self.schedule(delay, event);
                }
            }
            Effect::Promote => self.promote(i),
            Effect::ExtendLease { until } => {
                let now = self.now;
                let pg = &mut self.slots[i].pg;
                if pg.is_primary() {
                    pg.lease_expiry = until;
                    let run = pg.run;
                    self.schedule(
                        until.saturating_sub(now),
                        SimEvent::LeaseExpiry { slot: i, run },
                    );
                }
            }
            Effect::StopCleanly | Effect::Upgrade => {
                let pg = &mut self.slots[i].pg;
                if pg.state == PostgresState::Primary {
                    pg.state = PostgresState::Stopping;
                    let (id, term, run, now) = (self.last_id + 1, pg.term, pg.run, self.now);
                    self.last_id = id;
                    self.slots[i].pg.wal.append(id, term, false);
                    self.schedule(
                        20,
                        SimEvent::ShutdownProgress {
                            slot: i,
                            boot,
                            run,
                            since: now,
                        },
                    );
                }
            }
            Effect::Report(_) => {}
        }
    }

    /// Returns the term and start of each era that actually began. A member can record the era of a
    /// candidate that then followed another instance instead of being promoted, and can pass that
    /// era on. No WAL belongs to such an era.
    pub fn begun_eras(&self, history: &[Era]) -> Vec<(Term, Lsn)> {
        let has_begun = |e: &&Era| e.term == 1 || self.oracle.promoted.contains_key(&e.term);
        history
            .iter()
            .filter(has_begun)
            .map(|e| (e.term, e.start))
            .collect()
    }

    /// Returns whether `reported` is a valid history for a WAL that actually holds `eras`.
    ///
    /// An era may be missing if no commit was acknowledged in it. A standby that kept streaming
    /// from an upstream without learning of its promotion can be elected if the voters that count
    /// have less WAL (seed 19192). Refusing would leave the store without a primary if no other
    /// instance is eligible. The extra WAL precedes every later acknowledged commit. A standby that
    /// differs there is rejected by PostgreSQL's timeline check and re-cloned.
    pub fn history_matches(&self, reported: &[(Term, Lsn)], eras: &[(Term, Lsn)]) -> bool {
        let is_required = |era: &&(Term, Lsn)| {
            reported.contains(era) || self.oracle.first_commit_at.contains_key(&era.0)
        };
        eras.iter().filter(is_required).eq(reported)
    }

    /// Checks an outgoing message. In particular, the WAL state in a vote must match the voter's
    /// actual WAL.
    pub fn check_outgoing_message(&mut self, i: usize, message: &Message<SimId>) {
        if let Message::Accept { configuration, .. } = message {
            self.oracle.check_configuration(configuration);
        }
        if let Message::Heartbeat { configuration, .. } = message {
            self.oracle.committed = self.oracle.committed.max(configuration.term_version());
        }
        if let Message::Vote {
            wal: Some(reported_wal),
            configuration: Some(config),
            ..
        } = message
            && config.term_version() >= self.oracle.committed
            && (config.primary == self.slots[i].id
                || config.sync.members.contains(&self.slots[i].id))
        {
            let wal = &self.slots[i].pg.wal;
            let eras = wal.eras(reported_wal.history.first());
            let reported_eras = self.begun_eras(held_eras(&reported_wal.history, reported_wal.end));
            // A non-member may have kept streaming from an upstream that was promoted or followed
            // another instance. No later primary accepts it as a member, so only members are
            // checked.
            let eras_match =
                self.history_matches(&reported_eras, &eras) && !reported_eras.is_empty();
            if !self.slots[i].pg.has_data
                || !wal.is_contiguous()
                || wal.end() != reported_wal.end
                || !eras_match
            {
                let reason = format!(
                    "{i} votes {reported_wal:?} but holds {eras:?} up to {} (contiguous: {}, has data: {})",
                    wal.end(),
                    wal.is_contiguous(),
                    self.slots[i].pg.has_data
                );
                self.oracle.fail(reason);
            }
        }
    }

    /// Stops a primary that knows that it is barred, even if it has no successor.
    pub fn step_down_if_barred(&mut self, i: usize) {
        let node = self.slots[i].node.as_ref();
        if node.is_some_and(|n| n.serving_configuration().is_some() && n.is_barred(&n.me)) {
            self.step(i, Event::Switchover(None));
        }
    }

    /// Starts PostgreSQL if it is stopped and should run as a standby.
    pub fn ensure_postgres_running(&mut self, i: usize) {
        let slot = &mut self.slots[i];
        let Some(node) = &slot.node else { return };
        let idle = matches!(slot.pg.state, PostgresState::Down | PostgresState::Stopped)
            && slot.pg.exit_reported
            && slot.pg.has_data;
        if !idle || slot.starting || node.desired_mode() != DesiredMode::Standby {
            return;
        }
        slot.starting = true;
        slot.pg.stop(PostgresState::Starting);
        let run = slot.pg.run;
        let slow = if slot.pg.slow { 1_500 } else { 0 };
        let delay = self.rng.range(20, 250) + slow;
        self.schedule(delay, SimEvent::PostgresStarted { slot: i, run });
    }

    pub fn on_postgres_started(&mut self, i: usize, run: u64) {
        let slot = &mut self.slots[i];
        if slot.pg.run != run || slot.pg.state != PostgresState::Starting {
            return;
        }
        slot.pg.state = PostgresState::Standby;
        slot.starting = false;
        let (boot, end) = (slot.boot, slot.pg.wal.end());
        self.deliver_if_same_boot(i, boot, Event::StandbyStarted { end });
    }

    pub fn deliver_if_same_boot(&mut self, i: usize, boot: u64, event: Event<SimId>) {
        self.deliver_event(i, boot, None, event);
    }

    pub fn stop_wal_receiver(&mut self, i: usize, boot: u64) {
        if self.slots[i].boot != boot {
            return;
        }
        let pg = &mut self.slots[i].pg;
        match pg.state {
            PostgresState::Primary | PostgresState::Promoting | PostgresState::Stopping => {
                self.stop_postgres(i, PostgresState::Down);
            }
            _ => {
                pg.upstream = None;
                pg.follow_generation += 1;
                pg.wal.partial_bytes = 0;
                let (connection, id) = (pg.connection.take(), self.slots[i].id);
                if let Some(closed) = connection {
                    self.close_connection(i, id, &closed);
                }
            }
        }
    }

    pub fn finish_detach(&mut self, i: usize, boot: u64) {
        let pg = &self.slots[i].pg;
        let end = matches!(pg.state, PostgresState::Standby | PostgresState::Stopped)
            .then(|| pg.wal.end());
        self.deliver_if_same_boot(i, boot, Event::Detached { end });
    }
}
