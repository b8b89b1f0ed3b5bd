//! Points a standby's WAL receiver at its upstream (the instance to stream from), and detaches it:
//! stops the receiver so that it can acknowledge no more commits. A standby must detach before it
//! votes in the election of a new primary.
//!
//! The upstream is configured through `upstream.conf` and a reload. Clearing `primary_conninfo` is
//! not enough to detach, because PostgreSQL does not read the change during a recovery conflict.
//! Detaching also cannot rely on `pg_stat_wal_receiver`, which omits a receiver that is still
//! connecting.
//!
//! # Why replication is direct
//! Standbys stream from PostgreSQL to PostgreSQL over mutual TLS, not through a tunnel between the
//! instance managers. A tunnel would add two hops and the managers' liveness to the path of every
//! commit (6 to 17% of the commit rate in a rough measurement). It would not be safer: terminating
//! the receiver process stops acknowledgments as reliably as closing a tunnel. Only where the
//! network latency is much higher than those hops does a standby use a pre-opened session
//! ([`super::relay`]).
//!
//! # Why [`detach`] is reliable
//! 1. `primary_conninfo` is cleared, so PostgreSQL starts no new receiver once it has read the
//!    change.
//! 2. The client key is removed, and the caller has already closed the relay route. A receiver that
//!    starts later cannot authenticate or connect, even if step 1 takes effect late, because libpq
//!    reads the key when it connects.
//! 3. Every receiver process that is alive at that moment is terminated and awaited. Children of
//!    the postmaster that have not set their process title are awaited too, because they may be
//!    receivers that are just starting. Those with a client connection are exempt: a backend sets
//!    its title only after the startup packet, which takes a while over a slow link and up to a
//!    minute for a silent client.
//! 4. All of these children are checked a second time, because a process title is overwritten in
//!    place and the first read may have been torn.
//!
//! If the postmaster exits while its children are listed, the list may be incomplete, and detaching
//! fails.
//!
//! Afterwards the standby cannot acknowledge WAL to any upstream until [`set_upstream`] is called.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::postgres::conninfo::{self, Downstream, Upstream};
use crate::postgres::process_kind::{ProcessKind, children, classify_process, is_client_backend};
use crate::postgres::procfs::{self, ProcessId};
use crate::postgres::settings;
use domicile_shared::backoff::Backoff;
use domicile_shared::{files, tls};

const EXIT_POLL_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(1), Duration::from_millis(20));

/// Configures the standby to stream from `upstream`. Takes effect at the next reload. `voter` is
/// this instance's name with its volume ID, as in `synchronous_standby_names`. `major` is the
/// database cluster's major version.
pub fn set_upstream(
    run_dir: &Path,
    certificate: &tls::Certificate,
    upstream: &Upstream,
    voter: &str,
    instance: &str,
    timeout_seconds: u32,
    major: Option<u32>,
) -> io::Result<()> {
    certificate.install_client(run_dir)?;
    let dir = tls::client_dir(run_dir);
    let downstream = Downstream {
        // The voter name identifies the volume, not just the instance. A re-cloned standby must not
        // acknowledge under its predecessor's name.
        application_name: voter.to_owned(),
        ca: dir.join("ca.crt"),
        cert: dir.join("tls.crt"),
        key: dir.join("tls.key"),
        timeout_seconds,
        direct_tls: major.is_some_and(|major| major >= conninfo::DIRECT_TLS_SINCE),
    };
    write_upstream_conf(run_dir, &conninfo::render(upstream, &downstream), instance).map(drop)
}

/// Like [`set_upstream`], but through the socket of the relay (a local replication proxy) in
/// `socket_dir`, which needs no client key. Returns whether the configuration changed.
pub fn set_upstream_via_relay(
    run_dir: &Path,
    socket_dir: &Path,
    port: u16,
    voter: &str,
    instance: &str,
    timeout_seconds: u32,
) -> io::Result<bool> {
    let conninfo = conninfo::render_relay(socket_dir, port, voter, timeout_seconds);
    write_upstream_conf(run_dir, &conninfo, instance)
}

fn write_upstream_conf(run_dir: &Path, conninfo: &str, instance: &str) -> io::Result<bool> {
    let text = settings::render_upstream(Some(conninfo), &settings::slot_name(instance));
    if upstream_conf_equals(run_dir, &text)? {
        return Ok(false);
    }
    let path = run_dir.join("conf").join(settings::UPSTREAM_FILE);
    files::replace(&path, text.as_bytes(), 0o600)?;
    Ok(true)
}

fn upstream_conf_equals(run_dir: &Path, text: &str) -> io::Result<bool> {
    let path = run_dir.join("conf").join(settings::UPSTREAM_FILE);
    let current = files::read_bounded(&path, 64 << 10)?;
    Ok(current.as_deref() == Some(text.as_bytes()))
}

/// Clears `primary_conninfo` and removes the client key, so that PostgreSQL starts without an
/// upstream.
pub fn clear_upstream(run_dir: &Path) -> io::Result<()> {
    let text = settings::render_upstream(None, "");
    files::replace(
        &run_dir.join("conf").join(settings::UPSTREAM_FILE),
        text.as_bytes(),
        0o600,
    )?;
    tls::remove_client_key(run_dir)
}

/// Returns whether `upstream.conf` is as [`clear_upstream`] writes it.
pub fn is_upstream_cleared(run_dir: &Path) -> io::Result<bool> {
    upstream_conf_equals(run_dir, &settings::render_upstream(None, ""))
}

/// Detaches the standby from its upstream, as described in the module documentation. Returns the
/// elapsed time.
///
/// # Errors
/// Fails if a WAL receiver is still alive after `timeout`, or if the postmaster exited in the
/// meantime. The caller must then stop PostgreSQL immediately. Until it has, the standby does not
/// count as detached.
pub async fn detach(
    run_dir: &Path,
    postmaster: ProcessId,
    timeout: Duration,
) -> anyhow::Result<Duration> {
    let started = Instant::now();
    clear_upstream(run_dir).context("failed to clear primary_conninfo")?;
    procfs::reload_postmaster(postmaster.pid);

    let children = children(postmaster.pid).context("failed to list the PostgreSQL processes")?;
    // The children of a dead postmaster are reparented, and would be missing from the list.
    if !postmaster.is_alive() {
        bail!("PostgreSQL exited while it was being detached from its upstream");
    }
    let mut backoff = EXIT_POLL_BACKOFF;
    let mut candidates = children.clone();
    let mut needs_second_pass = true;
    loop {
        candidates = terminate_receivers(candidates, postmaster.pid);
        if candidates.is_empty() {
            if !std::mem::take(&mut needs_second_pass) {
                return Ok(started.elapsed());
            }
            candidates.clone_from(&children);
            continue;
        }
        if started.elapsed() >= timeout {
            bail!(
                "{} WAL receiver processes are still running after {} ms",
                candidates.len(),
                timeout.as_millis()
            );
        }
        // Poll, because the receivers are not children of this process and cannot be waited for.
        // They exit quickly.
        backoff.wait().await;
    }
}

/// Sends `SIGTERM` to the WAL receivers among `candidates`. Returns the processes that are, or may
/// turn out to be, receivers.
fn terminate_receivers(candidates: BTreeSet<ProcessId>, postmaster: i32) -> BTreeSet<ProcessId> {
    let postmaster_title = procfs::title(postmaster).unwrap_or_default();
    let listening = procfs::socket_inodes(postmaster).unwrap_or_default();
    let may_be_receiver = |process: &ProcessId| match classify_process(*process, &postmaster_title)
    {
        ProcessKind::WalReceiver => {
            let _ = kill(Pid::from_raw(process.pid), Signal::SIGTERM);
            true
        }
        // Promotion waits for this worker, which may be blocked on a query to an unresponsive primary. It acknowledges nothing.
        ProcessKind::SlotSync => {
            let _ = process.signal(Signal::SIGTERM);
            false
        }
        ProcessKind::Untitled => !is_client_backend(*process, &postmaster_title, &listening),
        ProcessKind::Other | ProcessKind::Exited => false,
    };
    candidates.into_iter().filter(may_be_receiver).collect()
}

/// Returns the PID of the WAL receiver, if one is running. For tests and diagnostics.
#[must_use]
pub fn find_pid(postmaster: u32) -> Option<i32> {
    let postmaster = i32::try_from(postmaster).ok()?;
    let postmaster_title = procfs::title(postmaster)?;
    children(postmaster)
        .ok()?
        .into_iter()
        .find(|p| classify_process(*p, &postmaster_title) == ProcessKind::WalReceiver)
        .map(|p| p.pid)
}
