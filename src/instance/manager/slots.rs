//! Reconciles the physical replication slots that retain WAL for the other instances.
//!
//! Slots that do not belong to an instance of this store are never dropped.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::Manager;
use super::maintain::due;
use super::running::RunningPostgres;
use crate::agent;
use crate::postgres::session::Session;
use crate::postgres::{settings, vitals};
use domicile_api::names;

/// How long to keep the slot of an instance that is no longer listed, because the list can be
/// briefly incomplete.
const SLOT_GRACE: Duration = Duration::from_secs(60);
/// Advances an inactive slot to the redo LSN of the last checkpoint.
const ADVANCE: &str = "SELECT pg_replication_slot_advance(s.slot_name, c.redo_lsn) \
    FROM pg_replication_slots s, pg_control_checkpoint() c \
    WHERE s.slot_name = $1::text::name AND NOT s.active AND s.restart_lsn < c.redo_lsn";

impl Manager {
    /// Ensures that the primary has one slot for each other instance, and drops the slots of
    /// removed instances.
    pub(super) async fn keep_slots(&mut self, vitals: &vitals::Vitals) -> anyhow::Result<()> {
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return Ok(());
        };
        let wanted: BTreeSet<String> = self.others().iter().map(|o| settings::slot(o)).collect();
        let replicas = vitals.replicas.iter().filter(|r| r.state == "streaming");
        let streaming: BTreeSet<String> = replicas
            .map(|r| settings::slot(agent::voter_names::instance_of(&r.name)))
            .collect();
        let due = due(
            &mut self.upkeep.slots_advanced,
            self.ground.config.timing.residue,
        );
        for slot in &wanted {
            let present = vitals.slots.iter().find(|s| s.name == *slot);
            // Do not advance an awaited slot: logical consumers treat its position as the LSN that
            // its standby has flushed.
            let idle =
                present.is_some_and(|s| !s.active && s.reserves) && !self.slot_sync.awaits(slot);
            if due && streaming.contains(slot) && idle {
                // The standby started streaming without its slot during the election, and still
                // does not use it.
                session.any(ADVANCE, &[slot]).await?;
            }
            if let Some(lost) = present.filter(|s| s.lost && !s.active) {
                warn!(
                    slot = lost.name,
                    "PostgreSQL removed WAL that a replication slot still needed; the standby that uses the slot must be re-cloned"
                );
                drop_slot(session, slot).await?;
            }
            if present.is_none_or(|s| s.lost && !s.active) {
                info!(slot, "creating the replication slot");
                session
                    .any(
                        "SELECT pg_create_physical_replication_slot($1::text::name)",
                        &[slot],
                    )
                    .await?;
            }
        }
        let gone: BTreeSet<String> = vitals
            .slots
            .iter()
            .filter(|s| !s.active && !wanted.contains(&s.name))
            .filter(|s| is_instance_slot(&self.ground.config.store, &s.name))
            .map(|s| s.name.clone())
            .collect();
        self.upkeep.gone_since.retain(|name, _| gone.contains(name));
        for slot in gone {
            let since = *self
                .upkeep
                .gone_since
                .entry(slot.clone())
                .or_insert_with(Instant::now);
            if since.elapsed() >= SLOT_GRACE {
                info!(slot, "dropping the replication slot of a removed instance");
                drop_slot(session, &slot).await?;
            }
        }
        Ok(())
    }

    /// Keeps a slot on this standby for each other instance, so that a promotion is not delayed by
    /// creating them.
    ///
    /// The slots retain WAL from a recent restartpoint. A former primary may have to rewind to the
    /// point of divergence, and an instance that is down during the failover needs the earlier WAL.
    pub(super) async fn prepare_slots(&mut self, vitals: &vitals::Vitals) -> anyhow::Result<()> {
        // Without a stream there is no new WAL to retain, and a promotion may be imminent.
        if !vitals.streams() {
            return Ok(());
        }
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return Ok(());
        };
        let wanted: BTreeSet<String> = self.others().iter().map(|o| settings::slot(o)).collect();
        let due = due(
            &mut self.upkeep.slots_advanced,
            self.ground.config.timing.residue,
        );
        let unused = vitals.slots.iter().filter(|s| !s.active && due);
        for slot in unused.filter(|s| is_instance_slot(&self.ground.config.store, &s.name)) {
            // An xmin left from this instance's time as primary would reach the new primary as feedback, and block vacuum there.
            if slot.lost || slot.holds_xmin || !wanted.contains(&slot.name) {
                info!(slot = slot.name, "dropping a stale replication slot");
                drop_slot(session, &slot.name).await?;
                // Recreate it in the same tick, or it would be missing from `synchronized_standby_slots` in between.
                if wanted.contains(&slot.name) {
                    session.any(agent::postgres::SLOT, &[&slot.name]).await?;
                }
            } else {
                session.any(ADVANCE, &[&slot.name]).await?;
            }
        }
        let there = |slot: &&String| vitals.slots.iter().any(|s| s.name == **slot);
        for slot in wanted.iter().filter(|s| !there(s)) {
            session.any(agent::postgres::SLOT, &[slot]).await?;
        }
        Ok(())
    }
}

pub(super) async fn drop_slot(session: &Session, slot: &str) -> anyhow::Result<()> {
    session
        .any("SELECT pg_drop_replication_slot($1::text::name)", &[slot])
        .await
        .map(|_| ())
}

/// Returns whether the slot belongs to an instance of this store or to its archiver.
pub(super) fn is_own_slot(store: &str, slot: &str) -> bool {
    slot == names::ARCHIVE_SLOT || is_instance_slot(store, slot)
}

/// Returns whether the slot belongs to an instance of this store.
fn is_instance_slot(store: &str, slot: &str) -> bool {
    slot.strip_prefix(&settings::slot(store))
        .and_then(|rest| rest.strip_prefix('_'))
        .and_then(|digits| digits.parse().ok())
        .is_some_and(|n: u32| settings::slot(&names::instance(store, n)) == slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slots_of_this_stores_instances_are_ours() {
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
