//! Dispatches simulation events to their handlers.

use super::events::WorldEvent;
use super::postgres::{PostgresState, V};
use super::world::{WITNESS, World};
use crate::planted::Mistake;
use crate::{Event, Message, Millis, Register};

impl World {
    pub fn handle(&mut self, ev: WorldEvent) {
        if let Some(i) = ev.slot()
            && self.slots[i].frozen
        {
            // Input for a frozen instance waits in buffers.
            self.slots[i].held.push(ev);
            return;
        }
        match ev {
            WorldEvent::Tick { slot, boot } => {
                if self.slots[slot].boot == boot && self.slots[slot].up {
                    let next = self.rng.range(8, 25);
                    self.at(next, WorldEvent::Tick { slot, boot });
                    self.step(slot, Event::Tick);
                    self.keep_running(slot);
                }
            }
            WorldEvent::Deliver {
                slot,
                from,
                to,
                message,
            } => {
                if self.slots[slot].up && self.slots[slot].id == to {
                    self.step(slot, Event::Message { from, message });
                }
            }
            WorldEvent::Tell {
                slot,
                boot,
                run,
                event,
            } => self.tell(slot, boot, run, event),
            WorldEvent::CutReceiver { slot, boot, done } => {
                self.cut_receiver(slot, boot);
                let rest = done.saturating_sub(self.now);
                self.at(rest, WorldEvent::CutDone { slot, boot });
            }
            WorldEvent::CutDone { slot, boot } => self.cut_done(slot, boot),
            WorldEvent::Started { slot, run } => self.started(slot, run),
            WorldEvent::Connect { slot, follow } => self.connect(slot, follow),
            WorldEvent::Pull { slot, connection } => self.pull(slot, connection),
            WorldEvent::Arrive {
                slot,
                connection,
                recs,
                torn,
                lines,
                newest,
            } => {
                let pg = &mut self.slots[slot].pg;
                if pg.connection.as_ref().is_some_and(|c| c.id == connection)
                    && pg.state == PostgresState::Standby
                {
                    pg.wal.receive(&recs, torn, &lines, newest);
                    self.report(slot, connection);
                    let delay = self.rng.range(1, 6);
                    self.at(delay, WorldEvent::Pull { slot, connection });
                }
            }
            WorldEvent::Ack {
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
                    sender.flushed = sender.flushed.max(flushed);
                    self.release(slot);
                }
            }
            WorldEvent::Closed {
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
            WorldEvent::Enforced {
                slot,
                boot,
                run,
                rule,
            } => {
                let pg = &mut self.slots[slot].pg;
                if pg.run == run
                    && pg.runs()
                    && let Some(at) = pg.rules.iter().rposition(|r| *r == rule)
                {
                    let last = at + 1 == pg.rules.len();
                    pg.rules.drain(..at);
                    let position = pg.wal.end();
                    if last {
                        self.tell(slot, boot, Some(run), Event::Enforced { rule, position });
                    }
                }
            }
            WorldEvent::Promoted {
                slot,
                boot,
                run,
                configuration,
            } => self.promoted(slot, boot, run, &configuration),
            WorldEvent::Write { slot, run } => self.write(slot, run),
            WorldEvent::Poll { slot, boot, run } => self.poll(slot, boot, run),
            WorldEvent::Expire { slot, run } => {
                // Models the watchdog of a stalled instance manager, which leaves no processes
                // behind.
                let pg = &self.slots[slot].pg;
                if pg.run == run && pg.leads() && pg.until > 0 && self.now >= pg.until {
                    self.postgres_crash(slot, false);
                }
            }
            WorldEvent::Copied {
                slot,
                boot,
                run,
                from,
                history,
            } => self.copied(slot, boot, run, from, history),
            WorldEvent::Closing {
                slot,
                boot,
                run,
                since,
            } => self.closing(slot, boot, run, since),
            WorldEvent::Read {
                slot,
                boot,
                message,
                asked,
            } => {
                if let Some((register, version)) = self.witness.clone()
                    && self.connected(slot, WITNESS)
                {
                    let delay = self.wire();
                    self.at(
                        delay,
                        WorldEvent::Decide {
                            slot,
                            boot,
                            message,
                            asked,
                            version,
                            register,
                        },
                    );
                }
            }
            WorldEvent::Decide {
                slot,
                boot,
                message,
                asked,
                version,
                register,
            } => {
                self.decide(slot, boot, message, asked, version, register);
            }
            WorldEvent::WriteBack {
                slot,
                boot,
                version,
                register,
                answer,
            } => {
                if let Some((current, at)) = &mut self.witness
                    && *at == version
                {
                    *at += 1;
                    *current = register;
                    let from = current.me;
                    if self.connected(slot, WITNESS) {
                        let delay = self.wire();
                        let event = Event::Message {
                            from,
                            message: answer,
                        };
                        self.at(
                            delay,
                            WorldEvent::Tell {
                                slot,
                                boot,
                                run: None,
                                event,
                            },
                        );
                    }
                }
            }
            WorldEvent::Watch { slot, boot } => {
                if self.slots[slot].boot == boot && self.slots[slot].up {
                    self.ask_witness(slot, boot, None);
                    let delay = self.timing.heartbeat;
                    self.at(delay, WorldEvent::Watch { slot, boot });
                }
            }
            WorldEvent::Hear { slot, boot } => self.hear(slot, boot),
            WorldEvent::Restart { slot } => {
                if !self.slots[slot].up {
                    self.start(slot);
                }
            }
            WorldEvent::Thaw { slot } => self.thaw(slot),
            WorldEvent::Chaos => self.chaos(),
            WorldEvent::Heal { a, b } => {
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
        for ev in std::mem::take(&mut self.slots[i].held) {
            delay += self.rng.range(0, 2);
            self.at(delay, ev);
        }
    }

    pub fn decide(
        &mut self,
        i: usize,
        boot: u64,
        message: Option<Message<V>>,
        asked: Millis,
        version: u64,
        mut register: Register<V>,
    ) {
        if self.slots[i].boot != boot || !self.slots[i].up {
            return;
        }
        let now = self.now;
        self.slots[i].watch.note_beat(now, register.beat);
        let Some(message) = message else { return };
        let slot = &self.slots[i];
        let term = register.configuration.as_ref().map_or(0, |c| c.term);
        let silent = slot.watch.silent(asked, self.timing.detection)
            || slot.node.as_ref().is_some_and(|n| n.knows_dead(term))
            || self.mistake == Some(Mistake::WitnessNotWatched);
        let old = register.clone();
        let from = slot.id;
        let Some(answer) = register.answer(silent, &from, &message) else {
            return;
        };
        if register == old {
            let event = Event::Message {
                from: register.me,
                message: answer,
            };
            return self.tell(i, boot, None, event);
        }
        if self.connected(i, WITNESS) {
            let delay = self.wire();
            self.at(
                delay,
                WorldEvent::WriteBack {
                    slot: i,
                    boot,
                    version,
                    register,
                    answer,
                },
            );
        }
    }
}
