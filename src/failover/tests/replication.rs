//! Simulated streaming replication, promotion and commit acknowledgment.

use super::events::SimEvent;
use super::postgres::{Connection, PostgresState, RECORD_SIZE, SimId, Wal, WalSender};
use super::world::World;
use crate::{Configuration, EraHistory, Event, Millis, StandbyProgress, Term};

impl World {
    pub fn connect(&mut self, i: usize, follow_generation: u64) {
        let pg = &self.slots[i].pg;
        let Some(upstream) = pg.upstream else { return };
        if pg.follow_generation != follow_generation
            || pg.state != PostgresState::Standby
            || pg.connection.is_some()
        {
            return;
        }
        let retry_delay = self.rng.range(20, 150);
        let Some(j) = self.slot_of(upstream) else {
            return self.schedule(
                retry_delay,
                SimEvent::Connect {
                    slot: i,
                    follow_generation,
                },
            );
        };
        let reachable = self.slots[j].up
            && !self.slots[j].frozen
            && self.slots[j].pg.is_running()
            && self.is_connected(i, j);
        if !reachable {
            self.slots[i].pg.rejected_since = None;
            return self.schedule(
                retry_delay,
                SimEvent::Connect {
                    slot: i,
                    follow_generation,
                },
            );
        }
        let (wal, upstream_wal) = (&self.slots[i].pg.wal, &self.slots[j].pg.wal);
        let majors = wal.major().cmp(&upstream_wal.major());
        if majors.is_ne() || !wal.can_stream_from(upstream_wal) {
            if majors.is_lt() {
                self.deliver_if_same_boot(i, self.slots[i].boot, Event::PeerUpgraded(upstream));
            }
            let (now, boot, run) = (self.now, self.slots[i].boot, self.slots[i].pg.run);
            let since = *self.slots[i].pg.rejected_since.get_or_insert(now);
            if now >= since + 1_000 {
                self.slots[i].pg.rejected_since = None;
                self.deliver_event(i, boot, Some(run), Event::StreamingRejected);
            }
            return self.schedule(
                retry_delay,
                SimEvent::Connect {
                    slot: i,
                    follow_generation,
                },
            );
        }
        self.last_id += 1;
        let (id, run, now) = (self.last_id, self.slots[j].pg.run, self.now);
        let me = self.slots[i].id;
        self.slots[i].pg.connection = Some(Connection { id, slot: j, run });
        self.slots[i].pg.rejected_since = None;
        self.slots[j].pg.senders.insert(
            me,
            WalSender {
                connection: id,
                flushed: 0,
                since: now,
                last_ack: now,
            },
        );
        self.report_progress(i, id);
        self.schedule(
            1,
            SimEvent::PullWal {
                slot: i,
                connection: id,
            },
        );
    }

    pub fn pull_wal(&mut self, i: usize, connection: u64) {
        let Some(link) = self.slots[i]
            .pg
            .connection
            .clone()
            .filter(|link| link.id == connection)
        else {
            return;
        };
        let j = link.slot;
        let alive = self.slots[j].pg.run == link.run
            && self.slots[j].pg.is_running()
            && self.is_connected(i, j)
            && self.slots[j]
                .pg
                .senders
                .get(&self.slots[i].id)
                .is_some_and(|s| s.connection == connection);
        if !alive {
            let pg = &mut self.slots[i].pg;
            pg.connection = None;
            let follow_generation = pg.follow_generation;
            let me = self.slots[i].id;
            // The upstream notices the disconnect later, or never.
            self.close_connection(i, me, &link);
            let delay = self.rng.range(20, 150);
            return self.schedule(
                delay,
                SimEvent::Connect {
                    slot: i,
                    follow_generation,
                },
            );
        }
        let len = self.slots[i].pg.wal.records.len();
        let upstream_wal = &self.slots[j].pg.wal;
        if self.slots[j].frozen || upstream_wal.records.len() <= len {
            if self.rng.one_in(8) {
                self.report_progress(i, connection);
            }
            let delay = self.rng.range(8, 20);
            return self.schedule(
                delay,
                SimEvent::PullWal {
                    slot: i,
                    connection,
                },
            );
        }
        let batch_size = self.rng.range(1, 9) as usize;
        let batch_end = (len + batch_size).min(upstream_wal.records.len());
        let records = upstream_wal.records[len..batch_end].to_vec();
        let partial_bytes = if batch_end < upstream_wal.records.len() {
            self.rng.range(0, 8)
        } else {
            0
        };
        let (timelines, max_timeline) = (
            upstream_wal.timelines.clone(),
            upstream_wal.timelines.last().map_or(0, |(l, _)| *l),
        );
        let delay = self.network_delay();
        self.schedule(
            delay,
            SimEvent::WalArrived {
                slot: i,
                connection,
                records,
                partial_bytes,
                timelines,
                max_timeline,
            },
        );
    }

    /// Reports the flush position to the upstream, and the receive position to the local node.
    pub fn report_progress(&mut self, i: usize, connection: u64) {
        let slot = &self.slots[i];
        let Some(link) = slot
            .pg
            .connection
            .clone()
            .filter(|link| link.id == connection)
        else {
            return;
        };
        let (from, boot, run, flushed, upstream) = (
            slot.id,
            slot.boot,
            slot.pg.run,
            slot.pg.wal.receive_lsn(),
            slot.pg.upstream,
        );
        if self.can_reach(i, link.slot) {
            let delay = self.network_delay();
            self.schedule(
                delay,
                SimEvent::Ack {
                    slot: link.slot,
                    run: link.run,
                    from,
                    connection,
                    flushed,
                },
            );
        }
        if let Some(upstream) = upstream {
            // The instance manager queries the current run of PostgreSQL, so it never sees an
            // earlier connection.
            let event = Event::WalReceived {
                from: upstream,
                end: flushed,
            };
            if self.slots[i].up {
                self.deliver_event(i, boot, Some(run), event);
            }
        }
    }

    pub fn promote(&mut self, i: usize) {
        let slot = &mut self.slots[i];
        if slot.pg.state != PostgresState::Standby {
            return;
        }
        let Some(configuration) = slot.disk.configuration.clone() else {
            return;
        };
        slot.pg.state = PostgresState::Promoting;
        let (boot, run) = (slot.boot, slot.pg.run);
        // A slow promotion outlasts a lease, and sometimes the promotion timeout.
        let slow = if slot.pg.slow {
            self.rng.range(0, 8_000)
        } else {
            0
        };
        let delay = self.rng.range(10, 120) + slow;
        self.schedule(
            delay,
            SimEvent::Promoted {
                slot: i,
                boot,
                run,
                configuration,
            },
        );
    }

    pub fn finish_promotion(
        &mut self,
        i: usize,
        boot: u64,
        run: u64,
        configuration: &Configuration<SimId>,
    ) {
        if self.slots[i].pg.run != run || self.slots[i].pg.state != PostgresState::Promoting {
            return;
        }
        self.last_id += 1;
        let id = self.last_id;
        let slot = &mut self.slots[i];
        let (me, term) = (slot.id, configuration.term);
        let wal = slot.pg.wal.clone();
        let (timeline, start) = slot.pg.wal.fork(id, term);
        slot.pg.state = PostgresState::Primary;
        slot.pg.term = term;
        slot.pg.lease_expiry = 0;
        slot.pg.acknowledged = slot.pg.wal.records.len();
        if slot.pg.quorums.last() != Some(&configuration.sync) || slot.pg.quorums.len() != 1 {
            let reason = format!("{me} promoted before its quorum was enforced");
            self.oracle.fail(reason);
        }
        self.oracle.check_promotion(me, configuration, &wal);
        // The configuration is committed even if the primary stops before its first heartbeat.
        self.oracle.committed = self.oracle.committed.max(configuration.term_version());
        self.check_promotion(i, configuration, &wal);
        self.log(|| format!("{i} is primary of term {term} from {start}"));
        let delay = self.rng.range(1, 20);
        self.schedule(
            delay,
            SimEvent::NodeEvent {
                slot: i,
                boot,
                run: Some(run),
                event: Event::Promoted { timeline, start },
            },
        );
        self.schedule(1, SimEvent::Write { slot: i, run });
        self.schedule(5, SimEvent::Poll { slot: i, boot, run });
    }

    /// Checks that every read quorum of the new members includes one with all of the new primary's
    /// WAL, that no member has diverged, and that the primary's history matches its WAL.
    pub fn check_promotion(&mut self, i: usize, configuration: &Configuration<SimId>, wal: &Wal) {
        let (chain_hash, quorum) = (wal.chain_hash(), &configuration.sync);
        let mut lagging = 0;
        for member in &quorum.members {
            let Some(j) = self.slot_of(*member) else {
                continue;
            };
            let (slot, member_wal) = (&self.slots[j], &self.slots[j].pg.wal);
            if wal.records.is_empty() || member_wal.contains(wal.records.len() - 1, chain_hash) {
                continue;
            }
            lagging += 1;
            let has_usable_wal =
                slot.pg.has_data && !slot.disk.rebuilding && !member_wal.records.is_empty();
            let diverged = has_usable_wal
                && !wal.contains(member_wal.records.len() - 1, member_wal.chain_hash());
            if diverged || lagging > quorum.members.len().saturating_sub(quorum.acks) {
                let reason = format!(
                    "{i} is promoted in term {} with member {j}, which lacks WAL{}",
                    configuration.term,
                    if diverged { ", and has diverged" } else { "" }
                );
                self.oracle.fail(reason);
            }
        }
        let recorded = &self.slots[i].disk.history;
        let history = self.begun_eras(recorded);
        let mut eras = wal.eras(recorded.first());
        // The era that is about to begin.
        eras.push((configuration.term, wal.end()));
        if !self.history_matches(&history, &eras) || history.len() < 2 {
            let reason = format!("{i} is promoted with eras {history:?}, but holds {eras:?}");
            self.oracle.fail(reason);
        }
    }

    pub fn write(&mut self, i: usize, run: u64) {
        let now = self.now;
        let pg = &mut self.slots[i].pg;
        if pg.run != run || pg.state != PostgresState::Primary {
            return;
        }
        let has_lease = now < pg.lease_expiry;
        let commit = has_lease && !self.rng.one_in(5);
        if commit || self.rng.one_in(4) {
            self.last_id += 1;
            let id = self.last_id;
            let pg = &mut self.slots[i].pg;
            let term = pg.term;
            pg.wal.append(id, term, commit);
            self.acknowledge_commits(i);
        }
        let delay = self.rng.range(4, 60);
        self.schedule(delay, SimEvent::Write { slot: i, run });
    }

    /// Acknowledges the commits that the synchronous quorum has confirmed.
    pub fn acknowledge_commits(&mut self, i: usize) {
        let pg = &mut self.slots[i].pg;
        if !pg.is_primary() {
            return;
        }
        let confirmed = ((pg.confirmed_lsn() / RECORD_SIZE) as usize).min(pg.wal.records.len());
        let from = pg.acknowledged;
        if confirmed <= from {
            return;
        }
        pg.acknowledged = confirmed;
        let (term, id) = (pg.term, self.slots[i].id);
        let now = self.now;
        for index in from..confirmed {
            let record = self.slots[i].pg.wal.records[index];
            if record.commit {
                let is_first_commit = !self.oracle.first_commit_at.contains_key(&term);
                self.oracle
                    .acknowledge(now, id, term, index, record.chain_hash);
                if is_first_commit {
                    self.check_no_stale_primary(i, term);
                }
            }
        }
    }

    /// Checks that no earlier primary still serves reads when the first commit of `term` is
    /// acknowledged.
    pub fn check_no_stale_primary(&mut self, i: usize, term: Term) {
        if !self.oracle.timing_holds {
            return;
        }
        for (j, slot) in self.slots.iter().enumerate() {
            if j != i
                && slot.pg.is_primary()
                && slot.pg.term < term
                && self.now < slot.pg.lease_expiry
                && slot.up
            {
                let reason = format!(
                    "reads: {j} of term {} still serves when {i} acknowledges in term {term}",
                    slot.pg.term
                );
                return self.oracle.fail(reason);
            }
        }
    }

    pub fn poll_standbys(&mut self, i: usize, boot: u64, run: u64) {
        if self.slots[i].pg.run != run
            || !self.slots[i].pg.is_primary()
            || self.slots[i].boot != boot
        {
            return;
        }
        let now = self.now;
        let wal_sender_timeout = (2 * self.timing.detection_timeout).max(5_000);
        let pg = &mut self.slots[i].pg;
        pg.senders
            .retain(|_, s| now < s.last_ack + wal_sender_timeout);
        let streaming = pg
            .senders
            .iter()
            .map(|(id, s)| {
                (
                    *id,
                    StandbyProgress {
                        flush_lsn: s.flushed,
                        streaming_for: now - s.since,
                    },
                )
            })
            .collect();
        let position = pg.wal.end();
        self.deliver_event(
            i,
            boot,
            Some(run),
            Event::ReplicationStatus {
                position,
                streaming,
            },
        );
        let delay = self.rng.range(20, 60);
        self.schedule(delay, SimEvent::Poll { slot: i, boot, run });
    }

    pub fn continue_shutdown(&mut self, i: usize, boot: u64, run: u64, since: Millis) {
        let pg = &self.slots[i].pg;
        if pg.run != run || pg.state != PostgresState::Stopping {
            return;
        }
        let end = pg.wal.end();
        let node = self.slots[i].node.as_ref();
        let target = node.and_then(|n| pg.senders.get(n.switchover_target()?));
        let all_flushed = target.map_or_else(
            || pg.senders.values().all(|s| s.flushed >= end),
            |target| target.flushed >= end,
        );
        if !all_flushed && self.now < since + 4_000 {
            return self.schedule(
                20,
                SimEvent::ShutdownProgress {
                    slot: i,
                    boot,
                    run,
                    since,
                },
            );
        }
        if self.run_pg_upgrade(i) {
            return;
        }
        self.stop_postgres(i, PostgresState::Stopped);
        self.deliver_if_same_boot(i, boot, Event::StoppedCleanly { end: Some(end) });
    }

    pub fn finish_rebuild(
        &mut self,
        i: usize,
        boot: u64,
        run: u64,
        from: SimId,
        history: EraHistory,
    ) {
        if self.slots[i].boot != boot || !self.slots[i].up || self.slots[i].pg.run != run {
            return;
        }
        let source = self.slot_of(from).filter(|j| {
            self.slots[*j].up
                && !self.slots[*j].frozen
                && self.slots[*j].pg.is_running()
                && self.is_connected(i, *j)
        });
        let event = match source {
            Some(j) => {
                self.oracle.rebuilds_without_primary += u64::from(!self.slots[j].pg.is_primary());
                let wal = self.slots[j].pg.wal.clone();
                let slot = &mut self.slots[i];
                slot.pg.wal = wal;
                slot.pg.wal.partial_bytes = 0;
                slot.pg.has_data = true;
                Event::Rebuilt { history }
            }
            None => Event::PostgresLost {
                wiped: !self.slots[i].pg.has_data,
            },
        };
        self.deliver_if_same_boot(i, boot, event);
    }
}
