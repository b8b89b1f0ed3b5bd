//! Upgrades a stopped standby from the bundle of its upstream, in a time that does not depend on the
//! amount of data. The standby keeps the bundle, because it may become the upstream of another.

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};

use super::bundle::{self, BUNDLE_FILE, Checkpoint};
use super::{WORK_DIR, publish, remove};
use crate::postgres::binaries;
use crate::postgres::conninfo::Upstream;
use crate::postgres::jobs::{self, JobContext};
use crate::postgres::peer_session::PeerSession;
use crate::postgres::volume::DATA_DIR;
use domicile_shared::{files, tls};

/// How long the upstream may take to accept connections. Until the job ends, this standby cannot
/// take part in replacing it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The standby can get the new version only by a clone.
#[derive(Debug, thiserror::Error)]
#[error("this standby cannot be upgraded in place: {0:#}")]
pub(crate) struct CloneNeeded(anyhow::Error);

pub(crate) async fn relink(
    tools: &JobContext,
    source: &Upstream,
    instance: &str,
    certificate: &tls::Certificate,
) -> anyhow::Result<()> {
    let root = tools.volume_root.clone();
    let (old, work_dir) = (root.join(DATA_DIR), root.join(WORK_DIR));
    let (bundle, new) = (work_dir.join(BUNDLE_FILE), work_dir.join("new"));
    remove(&work_dir).await?;
    tls::create_private_dir(&work_dir)?;
    let session = connect(source, instance, certificate).await?;
    if !session.download(BUNDLE_FILE, &bundle).await? {
        return Err(CloneNeeded(anyhow!("{} no longer has the files", source.name)).into());
    }
    let control = binaries::control_data(&tools.binaries, &old, &tools.children).await?;
    let checkpoint = Checkpoint::from_control_data(&control)?;
    let target = new.clone();
    let unpack = move || {
        bundle::unpack(&bundle, &old, &target, &checkpoint)?;
        std::fs::rename(bundle, target.join(BUNDLE_FILE))?;
        anyhow::Ok(files::replace(&target.join("standby.signal"), b"", 0o600)?)
    };
    let unpacked = tokio::task::spawn_blocking(unpack).await?;
    // After an I/O error, such as a full disk, the old data still counts in an election.
    unpacked.map_err(|error| match error.is::<std::io::Error>() {
        true => error,
        false => CloneNeeded(error).into(),
    })?;
    jobs::sync_volume(&root).await?;
    publish(&root, &new).context("failed to move the upgraded data directory into place")
}

async fn connect(
    source: &Upstream,
    instance: &str,
    certificate: &tls::Certificate,
) -> anyhow::Result<PeerSession> {
    let started_at = Instant::now();
    loop {
        let attempt = PeerSession::connect(source, instance, "upgrade", certificate);
        let attempt = tokio::time::timeout(CONNECT_TIMEOUT, attempt).await;
        let session = attempt.context("timed out connecting to the upstream")?;
        if session.is_ok() || started_at.elapsed() >= CONNECT_TIMEOUT {
            return session;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
