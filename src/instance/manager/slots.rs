//! The instance manager's reconciliation of the physical replication slots that retain WAL for the
//! other instances of the store (the replicated PostgreSQL cluster).
//!
//! Replication slots that do not belong to an instance of this store are never dropped.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::running_postgres::RunningPostgres;
use super::{Manager, take_if_due};
use crate::agent;
use crate::postgres::session::Session;
use crate::postgres::{server_status, settings};
use domicile_api::names;

/// How long to keep the replication slot of an instance that is no longer listed, because the list
/// can be briefly incomplete.
const ORPHANED_SLOT_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Advances an inactive slot to the redo LSN of the last checkpoint.
const ADVANCE_SLOT_SQL: &str = "SELECT pg_replication_slot_advance(s.slot_name, c.redo_lsn) \
    FROM pg_replication_slots s, pg_control_checkpoint() c \
    WHERE s.slot_name = $1::text::name AND NOT s.active AND s.restart_lsn < c.redo_lsn";

impl Manager {
    /// Ensures that the primary has one replication slot for each other instance, and drops the
    /// slots of removed instances.
    pub(super) async fn reconcile_primary_slots(
        &mut self,
        server_status: &server_status::ServerStatus,
    ) -> anyhow::Result<()> {
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return Ok(());
        };
        let desired: BTreeSet<String> = self
            .other_instances()
            .iter()
            .map(|o| settings::slot_name(o))
            .collect();
        for slot in &desired {
            let existing = server_status.slots.iter().find(|s| s.name == *slot);
            if let Some(lost) = existing.filter(|s| s.lost && !s.active) {
                warn!(
                    slot = lost.name,
                    "PostgreSQL removed WAL that a replication slot still needed; the standby that uses the slot must be re-cloned"
                );
                drop_slot(session, slot).await?;
            }
            if existing.is_none_or(|s| s.lost && !s.active) {
                info!(slot, "creating the replication slot");
                session
                    .query_exists(agent::postgres::ENSURE_SLOT_SQL, &[slot])
                    .await?;
            }
        }
        let orphaned: BTreeSet<String> = server_status
            .slots
            .iter()
            .filter(|s| !s.active && !desired.contains(&s.name))
            .filter(|s| is_instance_slot(&self.context.config.store, &s.name))
            .map(|s| s.name.clone())
            .collect();
        self.maintenance
            .slot_orphaned_since
            .retain(|name, _| orphaned.contains(name));
        for slot in orphaned {
            let since = *self
                .maintenance
                .slot_orphaned_since
                .entry(slot.clone())
                .or_insert_with(Instant::now);
            if since.elapsed() >= ORPHANED_SLOT_GRACE_PERIOD {
                info!(slot, "dropping the replication slot of a removed instance");
                drop_slot(session, &slot).await?;
            }
        }
        Ok(())
    }

    /// Keeps a replication slot on this standby for each other instance, so that a promotion is not
    /// delayed by creating them.
    ///
    /// The slots retain WAL from a recent restartpoint. A former primary may have to rewind to the
    /// point of divergence, and an instance that is down during the failover needs the earlier WAL.
    pub(super) async fn reconcile_standby_slots(
        &mut self,
        server_status: &server_status::ServerStatus,
    ) -> anyhow::Result<()> {
        // Without a stream there is no new WAL to retain, and a promotion may be imminent.
        if !server_status.is_streaming() {
            return Ok(());
        }
        // A standby that caught up during an election began to stream without its own slot.
        if (server_status.receiver.as_ref()).is_some_and(|receiver| !receiver.uses_slot) {
            let _ = self.channels.agent.input.send(agent::AgentInput::UseSlot);
        }
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return Ok(());
        };
        let desired: BTreeSet<String> = self
            .other_instances()
            .iter()
            .map(|o| settings::slot_name(o))
            .collect();
        let due = take_if_due(
            &mut self.maintenance.slots_advanced_at,
            self.context.config.timing.residue_check_interval,
        );
        let unused = server_status.slots.iter().filter(|s| !s.active && due);
        for slot in unused.filter(|s| is_instance_slot(&self.context.config.store, &s.name)) {
            // An xmin left from this instance's time as primary would reach the new primary as
            // feedback, and block vacuum there.
            if slot.lost || slot.holds_xmin || !desired.contains(&slot.name) {
                info!(slot = slot.name, "dropping a stale replication slot");
                drop_slot(session, &slot.name).await?;
                // Recreate it in the same tick, or it would be missing from
                // `synchronized_standby_slots` in between.
                if desired.contains(&slot.name) {
                    session
                        .query_exists(agent::postgres::ENSURE_SLOT_SQL, &[&slot.name])
                        .await?;
                }
            } else {
                session
                    .query_exists(ADVANCE_SLOT_SQL, &[&slot.name])
                    .await?;
            }
        }
        let exists = |slot: &&String| server_status.slots.iter().any(|s| s.name == **slot);
        for slot in desired.iter().filter(|s| !exists(s)) {
            session
                .query_exists(agent::postgres::ENSURE_SLOT_SQL, &[slot])
                .await?;
        }
        Ok(())
    }
}

pub(super) async fn drop_slot(session: &Session, slot: &str) -> anyhow::Result<()> {
    session
        .query_exists("SELECT pg_drop_replication_slot($1::text::name)", &[slot])
        .await
        .map(|_| ())
}

/// Returns whether the slot belongs to an instance of this store or to its archiver.
pub(super) fn is_managed_slot(store: &str, slot: &str) -> bool {
    slot == names::ARCHIVE_SLOT || is_instance_slot(store, slot)
}

/// Returns whether the slot belongs to an instance of this store.
fn is_instance_slot(store: &str, slot: &str) -> bool {
    slot.strip_prefix(&settings::slot_name(store))
        .and_then(|rest| rest.strip_prefix('_'))
        .and_then(|digits| digits.parse().ok())
        .is_some_and(|n: u32| settings::slot_name(&names::instance(store, n)) == slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_only_slots_of_this_stores_instances() {
        assert!(is_instance_slot("my-store", "my_store_2"));
        for foreign in [
            "my_store",
            "my_store_x",
            "my_store_02",
            "other_2",
            "my_store_2_x",
        ] {
            assert!(!is_instance_slot("my-store", foreign), "{foreign}");
        }
    }
}
