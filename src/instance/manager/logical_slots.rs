//! The instance manager's handling of logical replication slots: keeps them across a change of
//! primary, and counts those that are lost.
//!
//! PostgreSQL 17 and later copy logical slots with the failover option (*failover slots*) to
//! standbys. That needs `hot_standby_feedback`, so it is enabled only while such slots exist.
//! Standbys learn of them from the primary's entry in the status of the store (the
//! `PrivacyDataStore`), which holds only counts, because the slot names are user input.

use std::collections::BTreeSet;

use tracing::{info, warn};

use super::Manager;
use super::running_postgres::RunningPostgres;
use super::slots::drop_slot;
use crate::agent::AgentInput;
use crate::agent::voter_ids::instance_of;
use crate::apiserver::store_view;
use crate::postgres::server_status::{LogicalSlot, ServerStatus};
use crate::postgres::settings;
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile_failover::SyncQuorum;

/// The usable logical slots of one instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotCounts {
    logical: i32,
    /// How many of the `logical` slots have the failover option.
    failover: i32,
}

impl SlotCounts {
    fn count<'a>(slots: impl IntoIterator<Item = &'a LogicalSlot>) -> Self {
        let mut counts = Self::default();
        for slot in slots.into_iter().filter(|slot| slot.usable) {
            counts.logical += 1;
            counts.failover += i32::from(slot.failover);
        }
        counts
    }

    fn reported_in(entry: &InstanceStatus) -> Self {
        Self {
            logical: entry.logical_slots.unwrap_or(0),
            failover: entry.failover_slots.unwrap_or(0),
        }
    }

    pub(super) fn logical(self) -> Option<i32> {
        (self.logical > 0).then_some(self.logical)
    }

    pub(super) fn failover(self) -> Option<i32> {
        (self.failover > 0).then_some(self.failover)
    }
}

/// The state of slot synchronization. It outlives restarts of PostgreSQL.
#[derive(Debug, Default)]
pub(super) struct SlotSync {
    /// This instance's slots.
    pub(super) local: SlotCounts,
    /// The slots of the most recent primary, which may be this instance.
    primary: SlotCounts,
    /// This instance was the primary, and has not yet dropped its slots from that time.
    was_primary: bool,
    /// The term (number) of the last election that this instance won, and the number of slots lost
    /// in it.
    lost: Option<(u64, i32)>,
    /// The value of `synchronized_standby_slots`. `None` while the store has no failover slots.
    pub(super) standby_slots: Option<BTreeSet<String>>,
}

impl SlotSync {
    /// Restores the state from the store object that is cached on the volume.
    pub(super) fn restore(store: Option<&PrivacyDataStore>, instance: &str) -> Self {
        let Some(store) = store else {
            return Self::default();
        };
        let counts =
            |name: &str| store_view::instance_status(store, name).map(SlotCounts::reported_in);
        let primary = store_view::primary(store);
        let local = counts(instance).unwrap_or_default();
        Self {
            local,
            primary: primary.and_then(counts).unwrap_or_default(),
            was_primary: primary == Some(instance),
            lost: None,
            // Starting without hot standby feedback would let the primary vacuum catalog rows that
            // synchronized slots need.
            standby_slots: local.failover().map(|_| BTreeSet::new()),
        }
    }

    /// Returns the number of slots that were lost when this instance won `term`, if any were.
    pub(super) fn lost_in(&self, term: u64) -> Option<i32> {
        let (won_term, lost) = self.lost?;
        (won_term == term && lost > 0).then_some(lost)
    }

    /// Returns a status message if this standby lacks some of the primary's failover slots.
    pub(super) fn pending_message(&self) -> Option<String> {
        let (ready, total) = (self.local.failover, self.primary.failover);
        (ready < total).then(|| {
            format!("{ready} of {total} failover slots are synchronized; each remaining slot is synchronized once its consumer reads \
                more changes from the primary")
        })
    }
}

impl Manager {
    /// Counts the slots lost in the last election, and selects the standbys that logical consumers
    /// wait for.
    pub(super) fn track_primary_slots(&mut self, server_status: &ServerStatus) {
        let view = self.channels.agent.view.borrow().clone();
        let existing = self.existing_standby_slots(server_status);
        let sync = &mut self.slot_sync;
        sync.local = SlotCounts::count(&server_status.logical_slots);
        sync.was_primary = true;
        // Until the agent has recorded the election, keep the previous primary's counts and the
        // list that waits for every standby.
        let Some(configuration) = view.configuration.filter(|_| view.serving) else {
            return;
        };
        if let Some(term) = view.failover.map(|failover| failover.term)
            && sync.lost.is_none_or(|(counted, _)| counted != term)
        {
            let lost = sync.primary.logical - sync.local.logical;
            if lost > 0 {
                warn!(
                    term,
                    lost, "logical replication slots were lost in the failover or switchover"
                );
            }
            sync.lost = Some((term, lost));
        }
        sync.primary = sync.local;
        let select = |_| select_standby_slots(&configuration.sync, server_status, existing);
        sync.standby_slots = sync.local.failover().map(select);
    }

    /// Enables slot synchronization while it is needed, and drops the slots that this instance had
    /// as primary.
    pub(super) async fn track_standby_slots(&mut self, server_status: &ServerStatus) {
        let primary = self.channels.agent.view.borrow().primary.clone();
        // Until another primary serves, this instance may be elected again and need its slots.
        let is_following = server_status.is_streaming()
            && primary.is_some_and(|name| self.record_primary_slots(&name));
        // A standby ignores this list. It applies from the instant of a promotion, before the
        // manager can select standbys.
        let all_standbys = self.existing_standby_slots(server_status);
        let was_primary = self.slot_sync.was_primary;
        if was_primary && !is_following {
            let local = SlotCounts::count(&server_status.logical_slots);
            self.slot_sync.standby_slots = local.failover().map(|_| all_standbys);
            return;
        }
        // A slot with the failover option cannot be created on a standby. Any other slot can
        // (PostgreSQL 16 and later).
        let (stale, kept): (Vec<_>, Vec<_>) = (server_status.logical_slots.iter())
            .partition(|slot| !slot.synced && (was_primary || slot.failover));
        if is_following {
            match self.drop_stale_slots(&stale).await {
                Ok(()) => self.slot_sync.was_primary = false,
                Err(error) => warn!(%error, "failed to drop a stale logical replication slot"),
            }
        }
        // Only the slot sync worker can drop a synchronized slot, so it runs until the last one is
        // gone.
        let enabled = self.slot_sync.primary.failover > 0 || kept.iter().any(|slot| slot.synced);
        self.slot_sync.local = SlotCounts::count(kept);
        self.slot_sync.standby_slots = enabled.then_some(all_standbys);
    }

    /// Allows a requested switchover to begin once its target has all failover slots. Counts the
    /// local slots from the latest poll, not from the last status report.
    pub(super) fn allow_switchover_if_slots_ready(&self) {
        let Some(store) = self.store_cache.store.as_deref() else {
            return;
        };
        let Some(target) = store_view::switchover_target(store) else {
            return;
        };
        if !self.channels.agent.view.borrow().serving {
            return;
        }
        let local = SlotCounts::count(
            self.server_status()
                .into_iter()
                .flat_map(|v| &v.logical_slots),
        );
        let ready =
            store_view::instance_status(store, &target).and_then(|entry| entry.failover_slots);
        if ready.unwrap_or(0) >= local.failover {
            let _ = self
                .channels
                .agent
                .input
                .send(AgentInput::SlotsReadyOn(target));
        }
    }

    /// Records the slot counts of `primary`, once it has reported them. Returns true if `primary`
    /// is another instance.
    fn record_primary_slots(&mut self, primary: &str) -> bool {
        let store = self.store_cache.store.as_deref();
        let entry = store.and_then(|store| store_view::instance_status(store, primary));
        if let Some(entry) = entry.filter(|entry| entry.role == Some(InstanceRole::Primary)) {
            self.slot_sync.primary = SlotCounts::reported_in(entry);
        }
        primary != self.context.config.instance
    }

    /// Returns the existing physical slots of the other instances. Early releases of PostgreSQL 17
    /// reject a list that names a missing slot.
    fn existing_standby_slots(&self, server_status: &ServerStatus) -> BTreeSet<String> {
        let slots = self
            .other_instances()
            .into_iter()
            .map(|name| settings::slot_name(&name));
        slots
            .filter(|name| server_status.slots.iter().any(|slot| slot.name == *name))
            .collect()
    }

    /// Drops stale logical slots. A stale slot would retain WAL, block the synchronized slot of the
    /// same name, and reappear at an old position after a promotion.
    async fn drop_stale_slots(&self, stale: &[&LogicalSlot]) -> anyhow::Result<()> {
        let session = self.postgres.as_ref().and_then(RunningPostgres::session);
        let session = session.ok_or_else(|| anyhow::anyhow!("not connected to PostgreSQL"))?;
        for slot in stale {
            drop_slot(session, &slot.name).await?;
            info!(
                "dropped a logical replication slot that was created while this instance was the primary"
            );
        }
        Ok(())
    }
}

/// Selects `synchronized_standby_slots` on a primary, from the `existing` slots of the other
/// instances.
///
/// PostgreSQL waits for all listed slots, whereas a commit waits for any `acks` members of the
/// quorum. WAL that `acks` members have flushed is on every later primary, so the list is safe if
/// it has that many members.
///
/// The list names all streaming standbys, including those about to join the quorum. If fewer than
/// `acks` members stream, it also names the absent members. Consumers then wait, as commits do.
fn select_standby_slots(
    quorum: &SyncQuorum<String>,
    server_status: &ServerStatus,
    mut existing: BTreeSet<String>,
) -> BTreeSet<String> {
    let slot_of = |voter: &String| settings::slot_name(instance_of(voter));
    let is_active = |name: String| {
        server_status
            .slots
            .iter()
            .any(|s| s.active && s.name == name)
    };
    // pg_basebackup uses the slot of the instance that it clones, and confirms whole segments only.
    let streaming: Vec<&String> = (server_status.replicas.iter())
        .filter(|replica| replica.state == "streaming" && !replica.name.ends_with("/clone"))
        .map(|replica| &replica.name)
        .filter(|voter| is_active(slot_of(voter)))
        .collect();
    let streaming_members = streaming.iter().filter(|v| quorum.members.contains(**v));
    let mut selected: BTreeSet<String> = streaming.iter().copied().map(slot_of).collect();
    if streaming_members.count() < quorum.acks {
        selected.extend(quorum.members.iter().map(slot_of));
    }
    existing.retain(|slot| selected.contains(slot));
    existing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::server_status::ReplicationSlot;
    use domicile_api::instance_status::Replica;

    /// `active` names the slots in use, of `s_2` to `s_5`.
    fn select(members: &[&str], acks: usize, streaming: &[&str], active: &[&str]) -> String {
        let existing = ["s_2", "s_3", "s_4", "s_5"].map(str::to_owned);
        let replica = |name: &&str| Replica {
            name: (*name).to_owned(),
            state: "streaming".into(),
            ..Replica::default()
        };
        let slot = |name: &String| ReplicationSlot {
            name: name.clone(),
            active: active.contains(&name.as_str()),
            ..ReplicationSlot::default()
        };
        let server_status = ServerStatus {
            replicas: streaming.iter().map(replica).collect(),
            slots: existing.iter().map(slot).collect(),
            ..ServerStatus::default()
        };
        let members = members.iter().map(|name| (*name).to_owned()).collect();
        let selected = select_standby_slots(
            &SyncQuorum { members, acks },
            &server_status,
            existing.into(),
        );
        Vec::from_iter(selected).join(",")
    }

    #[test]
    fn selects_absent_standbys_only_when_quorum_needs_them() {
        let (two, both) = (["s-2/a", "s-3/b"], ["s_2", "s_3"]);
        assert_eq!(select(&two, 1, &two, &both), "s_2,s_3");
        assert_eq!(select(&two, 1, &["s-3/b"], &["s_3"]), "s_3");
        assert_eq!(select(&two, 1, &[], &[]), "s_2,s_3");
        let four = ["s-2/a", "s-3/b", "s-4/c", "s-5/d"];
        assert_eq!(select(&four, 2, &two, &both), "s_2,s_3");
        assert_eq!(select(&four, 2, &["s-2/a"], &["s_2"]), "s_2,s_3,s_4,s_5");
        assert_eq!(select(&[], 0, &[], &[]), "");
    }

    #[test]
    fn counts_only_members_that_stream_through_their_slots() {
        let (two, both) = (["s-2/a", "s-3/b"], ["s_2", "s_3"]);
        assert_eq!(select(&two, 1, &two, &["s_3"]), "s_3");
        assert_eq!(select(&two, 1, &["s-2/clone", "s-3/b"], &both), "s_3");
        assert_eq!(select(&two, 1, &["s-4/c"], &["s_4"]), "s_2,s_3,s_4");
    }
}
