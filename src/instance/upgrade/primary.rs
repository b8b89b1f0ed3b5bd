//! Upgrades the data directory of a primary that has shut down cleanly.
//!
//! PGDATA is replaced only if every standby has replayed the shutdown checkpoint, and the bucket has
//! all WAL of the old version. After any failure, the old version can start again.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use tracing::info;

use super::bundle::{self, Checkpoint};
use super::pg_upgrade::ServerGuard;
use super::{UpgradeContext, publish, remove, roll_back};
use crate::archiving::FinalWalUpload;
use crate::postgres::conninfo::Upstream;
use crate::postgres::data_directory::{self, RESTORE_ID_FILE};
use crate::postgres::jobs::run_blocking;
use crate::postgres::peer_session::PeerSession;
use crate::postgres::{binaries, wal};
use crate::restore::provenance::PROVENANCE_FILE;
use domicile_failover::Lsn;
use domicile_shared::tls::Certificate;

/// How long the standbys and the bucket may take. Both work while `pg_upgrade` runs.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(40);

pub(crate) struct PrimaryUpgrade {
    pub context: UpgradeContext,
    pub instance: String,
    pub standbys: Vec<Upstream>,
    pub certificate: Certificate,
    /// Set if the store has backups.
    pub final_wal: Option<FinalWalUpload>,
    /// The limit for `pg_upgrade`.
    pub timeout: Duration,
}

impl PrimaryUpgrade {
    /// An instance that is no longer the primary keeps the old version, so that it needs no clone.
    pub async fn run(self, is_primary: impl Fn() -> bool) -> anyhow::Result<()> {
        let root = self.context.tools.volume_root.clone();
        let prepared = self.context.prepared_dir();
        let upgraded = Box::pin(self.upgrade()).await.and_then(|()| {
            ensure!(is_primary(), "this instance is no longer the primary");
            Ok(publish(&root, &prepared)?)
        });
        if upgraded.is_err() {
            roll_back(&root).context("failed to restore global/pg_control")?;
        }
        upgraded
    }

    async fn upgrade(&self) -> anyhow::Result<()> {
        let context = &self.context;
        let (old, new) = (context.pgdata(), context.prepared_dir());
        let _servers = ServerGuard(vec![old.clone()]);
        let end = wal::shutdown_end_lsn(&old).context("PostgreSQL did not shut down cleanly")?;
        let checkpoint = Checkpoint::from_control_data(&context.control_data(&old).await?)?;
        let started_at = Instant::now();
        // A postmaster that was killed after its shutdown checkpoint leaves this file.
        remove(&old.join("postmaster.pid")).await?;
        data_directory::record_descent(&old, &new)?;
        context.set_timeline(&new, checkpoint.timeline).await?;
        let command = context.pg_upgrade(&old, &new)?;
        let upgrade = async {
            let upgraded = context.run_pg_upgrade(command, &new, self.timeout).await;
            info!(elapsed = ?started_at.elapsed(), "pg_upgrade has exited");
            upgraded
        };
        let (upgraded, drained) = tokio::join!(upgrade, Box::pin(self.drain(end)));
        upgraded.and(drained)?;
        let timeline = binaries::current_timeline(&context.new, &new, &context.tools.children);
        ensure!(
            timeline.await? == checkpoint.timeline && wal::shutdown_end_lsn(&new) > Some(end),
            "the upgraded data does not continue the timeline and the WAL position"
        );
        let has_standbys = !self.standbys.is_empty();
        let finish = move || {
            carry_over(&old, &new)?;
            match has_standbys {
                true => bundle::write(&old, &new, checkpoint),
                false => Ok(()),
            }
        };
        run_blocking(finish)
            .await
            .context("failed to complete the upgraded data directory")
    }

    async fn drain(&self, end: Lsn) -> anyhow::Result<()> {
        let standbys = self.standbys.iter().map(|standby| async move {
            let replayed = async {
                PeerSession::connect(standby, &self.instance, "upgrade", &self.certificate)
                    .await?
                    .wait_for_replay(end)
                    .await
            };
            let replayed = tokio::time::timeout(DRAIN_TIMEOUT, replayed).await;
            replayed
                .context("timed out")
                .flatten()
                .with_context(|| format!("standby {} did not replay all WAL", standby.name))
        });
        try_join_all(standbys).await?;
        // Only now is the WAL certain to survive a failover.
        if let Some(upload) = &self.final_wal {
            let uploaded = tokio::time::timeout(DRAIN_TIMEOUT, Box::pin(upload.run(end))).await;
            let uploaded = uploaded.context("timed out").flatten();
            uploaded.context("failed to archive the last WAL of the old version")?;
        }
        Ok(())
    }
}

/// Copies the files that `pg_upgrade` leaves behind.
fn carry_over(old: &Path, new: &Path) -> std::io::Result<()> {
    let mut names = vec![PROVENANCE_FILE.to_owned(), RESTORE_ID_FILE.to_owned()];
    names.push("postgresql.auto.conf".to_owned());
    for file in std::fs::read_dir(old.join("pg_wal"))? {
        let name = file?.file_name().to_string_lossy().into_owned();
        names.extend(name.ends_with(".history").then(|| format!("pg_wal/{name}")));
    }
    for name in names.iter().filter(|name| old.join(name).exists()) {
        let content = std::fs::read(old.join(name))?;
        domicile_shared::files::replace_durably(&new.join(name), &content, 0o600)?;
    }
    Ok(())
}
