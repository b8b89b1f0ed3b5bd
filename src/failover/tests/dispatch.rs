//! Dispatches simulation events to their handlers.

use super::events::SimEvent;
use super::postgres::{PostgresState, SimId};
use super::world::{WITNESS_SLOT, World};
use crate::mutations::Mutation;
use crate::{Event, Message, Millis, WitnessState};

impl World {
    pub fn handle(&mut self, sim_event: SimEvent) {
        if let Some(i) = sim_event.slot()
            && self.slots[i].frozen
        {
            // Input for a frozen instance waits in buffers.
            self.slots[i].postponed.push(sim_event);
            return;
        }
        match sim_event {
            SimEvent::Tick { slot, boot } => {
                if self.slots[slot].boot == boot && self.slots[slot].up {
                    let interval = self.rng.range(8, 25);
                    self.schedule(interval, SimEvent::Tick { slot, boot });
                    self.step(slot, Event::Tick);
                    self.step_down_if_barred(slot);
                    self.relink_if_requested(slot);
                    self.ensure_postgres_running(slot);
                }
            }
            SimEvent::Deliver {
                slot,
                from,
                to,
                message,
            } => {
                let is_lost = |i| self.lost.contains(&i);
                let is_cut = is_lost(slot) || self.slot_of(from).is_some_and(is_lost);
                if self.slots[slot].up && self.slots[slot].id == to && !is_cut {
                    self.step(slot, Event::Message { from, message });
                }
            }
            SimEvent::NodeEvent {
                slot,
                boot,
                run,
                event,
            } => self.deliver_event(slot, boot, run, event),
            SimEvent::StopWalReceiver {
                slot,
                boot,
                done_at,
            } => {
                self.stop_wal_receiver(slot, boot);
                let remaining = done_at.saturating_sub(self.now);
                self.schedule(remaining, SimEvent::DetachDone { slot, boot });
            }
            SimEvent::DetachDone { slot, boot } => self.finish_detach(slot, boot),
            SimEvent::PostgresStarted { slot, run } => self.on_postgres_started(slot, run),
            SimEvent::Connect {
                slot,
                follow_generation,
            } => self.connect(slot, follow_generation),
            SimEvent::PullWal { slot, connection } => self.pull_wal(slot, connection),
            SimEvent::WalArrived {
                slot,
                connection,
                records,
                partial_bytes,
                timelines,
                max_timeline,
            } => {
                let is_lost = |i| self.lost.contains(&i);
                let pg = &mut self.slots[slot].pg;
                if pg
                    .connection
                    .as_ref()
                    .is_some_and(|c| c.id == connection && is_lost(c.slot))
                {
                    self.pull_wal(slot, connection);
                } else if pg.connection.as_ref().is_some_and(|c| c.id == connection)
                    && pg.state == PostgresState::Standby
                {
                    pg.wal
                        .receive(&records, partial_bytes, &timelines, max_timeline);
                    self.report_progress(slot, connection);
                    let delay = self.rng.range(1, 6);
                    self.schedule(delay, SimEvent::PullWal { slot, connection });
                }
            }
            SimEvent::Ack {
                slot,
                run,
                from,
                connection,
                flushed,
            } => {
                let pg = &mut self.slots[slot].pg;
                if pg.run == run
                    && let Some(sender) = pg.senders.get_mut(&from)
                    && sender.connection == connection
                {
                    sender.last_ack = self.now;
                    sender.flushed = sender.flushed.max(flushed);
                    self.acknowledge_commits(slot);
                }
            }
            SimEvent::ConnectionClosed {
                slot,
                run,
                from,
                connection,
            } => {
                let pg = &mut self.slots[slot].pg;
                if pg.run == run
                    && pg
                        .senders
                        .get(&from)
                        .is_some_and(|s| s.connection == connection)
                {
                    pg.senders.remove(&from);
                }
            }
            SimEvent::QuorumEnforced {
                slot,
                boot,
                run,
                quorum,
            } => {
                let pg = &mut self.slots[slot].pg;
                if pg.run == run
                    && pg.is_running()
                    && let Some(at) = pg.quorums.iter().rposition(|r| *r == quorum)
                {
                    let is_latest = at + 1 == pg.quorums.len();
                    pg.quorums.drain(..at);
                    let position = pg.wal.end();
                    if is_latest {
                        self.deliver_event(
                            slot,
                            boot,
                            Some(run),
                            Event::QuorumEnforced { quorum, position },
                        );
                    }
                }
            }
            SimEvent::Promoted {
                slot,
                boot,
                run,
                configuration,
            } => self.finish_promotion(slot, boot, run, &configuration),
            SimEvent::Write { slot, run } => self.write(slot, run),
            SimEvent::Poll { slot, boot, run } => self.poll_standbys(slot, boot, run),
            SimEvent::LeaseExpiry { slot, run } => {
                // Models the watchdog of a stalled instance manager, which leaves no processes
                // behind.
                let pg = &self.slots[slot].pg;
                if pg.run == run
                    && pg.is_primary()
                    && pg.lease_expiry > 0
                    && self.now >= pg.lease_expiry
                {
                    self.crash_postgres(slot, false);
                }
            }
            SimEvent::RebuildDone {
                slot,
                boot,
                run,
                from,
                history,
            } => self.finish_rebuild(slot, boot, run, from, history),
            SimEvent::ShutdownProgress {
                slot,
                boot,
                run,
                since,
            } => self.continue_shutdown(slot, boot, run, since),
            SimEvent::WitnessRead {
                slot,
                boot,
                message,
                read_started_at,
            } => {
                if let Some((witness, version)) = self.witness.clone()
                    && self.is_connected(slot, WITNESS_SLOT)
                {
                    let delay = self.network_delay();
                    self.schedule(
                        delay,
                        SimEvent::WitnessReadDone {
                            slot,
                            boot,
                            message,
                            read_started_at,
                            version,
                            witness,
                        },
                    );
                }
            }
            SimEvent::WitnessReadDone {
                slot,
                boot,
                message,
                read_started_at,
                version,
                witness,
            } => {
                self.act_for_witness(slot, boot, message, read_started_at, version, witness);
            }
            SimEvent::WitnessWrite {
                slot,
                boot,
                version,
                witness,
                response,
            } => {
                if let Some((current, at)) = &mut self.witness
                    && *at == version
                {
                    *at += 1;
                    *current = witness;
                    let from = current.me;
                    if self.is_connected(slot, WITNESS_SLOT) {
                        let delay = self.network_delay();
                        let event = Event::Message {
                            from,
                            message: response,
                        };
                        self.schedule(
                            delay,
                            SimEvent::NodeEvent {
                                slot,
                                boot,
                                run: None,
                                event,
                            },
                        );
                    }
                }
            }
            SimEvent::PollWitness { slot, boot } => {
                if self.slots[slot].boot == boot && self.slots[slot].up {
                    self.send_to_witness(slot, boot, None);
                    let delay = self.timing.heartbeat_interval;
                    self.schedule(delay, SimEvent::PollWitness { slot, boot });
                }
            }
            SimEvent::PollClusters { slot, boot } => self.poll_clusters(slot, boot),
            SimEvent::Upgrade { slot, boot, step } => self.on_upgrade_step(slot, boot, &step),
            SimEvent::Restart { slot } => {
                if !self.slots[slot].up {
                    self.start(slot);
                }
            }
            SimEvent::Thaw { slot } => self.thaw(slot),
            SimEvent::InjectFault => self.inject_fault(),
            SimEvent::HealLink { a, b } => {
                self.blocked.remove(&(a, b));
            }
        }
    }

    pub fn thaw(&mut self, i: usize) {
        if !self.slots[i].frozen {
            return;
        }
        self.log(|| format!("{i} thaws"));
        self.slots[i].frozen = false;
        let mut delay = 0;
        for sim_event in std::mem::take(&mut self.slots[i].postponed) {
            delay += self.rng.range(0, 2);
            self.schedule(delay, sim_event);
        }
    }

    pub fn act_for_witness(
        &mut self,
        i: usize,
        boot: u64,
        message: Option<Message<SimId>>,
        read_started_at: Millis,
        version: u64,
        mut witness: WitnessState<SimId>,
    ) {
        if self.slots[i].boot != boot || !self.slots[i].up {
            return;
        }
        let now = self.now;
        self.slots[i]
            .witness_monitor
            .observe(now, witness.last_heartbeat);
        let Some(message) = message else { return };
        let slot = &self.slots[i];
        let term = witness.configuration.as_ref().map_or(0, |c| c.term);
        let primary_silent = slot
            .witness_monitor
            .is_silent(read_started_at, self.timing.detection_timeout)
            || slot.node.as_ref().is_some_and(|n| n.is_known_dead(term))
            || self.mutation == Some(Mutation::WitnessNotWatched);
        let previous = witness.clone();
        let from = slot.id;
        let Some(response) = witness.handle_message(primary_silent, &from, &message) else {
            return;
        };
        if witness == previous {
            let event = Event::Message {
                from: witness.me,
                message: response,
            };
            return self.deliver_event(i, boot, None, event);
        }
        if self.is_connected(i, WITNESS_SLOT) {
            let delay = self.network_delay();
            self.schedule(
                delay,
                SimEvent::WitnessWrite {
                    slot: i,
                    boot,
                    version,
                    witness,
                    response,
                },
            );
        }
    }
}
