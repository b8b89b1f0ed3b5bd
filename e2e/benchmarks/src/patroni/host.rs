//! Starts, kills, suspends and queries the processes of one Patroni host.
//!
//! A host is a network namespace. Only processes that run in it as `postgres` are signaled, because
//! clients can run in the same namespace as another user.

use anyhow::{Context, Result, bail, ensure};
use domicile_testbed::cgroups::is_stopped;
use domicile_testbed::daemon;
use domicile_testbed::topology::Node;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The OS user that runs Patroni and PostgreSQL.
const USER: &str = "postgres";
/// Time allowed for signaled processes to exit or stop.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(10);
const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

/// Wraps a command so that it runs as `postgres` with private shared memory. Hosts then cannot see
/// each other's segments, and a killed PostgreSQL leaks none.
pub fn isolated_command(argv: &[&str]) -> Vec<String> {
    let script = "mount -t tmpfs -o mode=1777 shm /dev/shm && \
        exec setpriv --reuid=postgres --regid=postgres --init-groups --reset-env -- \"$@\"";
    let wrapper = [
        "unshare", "--ipc", "--mount", "--", "sh", "-c", script, "host",
    ];
    wrapper
        .iter()
        .chain(argv)
        .map(|w| (*w).to_owned())
        .collect()
}

/// Returns the PIDs of a host's live processes.
fn processes(node: &Node) -> Result<Vec<i32>> {
    let path = format!("/run/netns/{}", node.netns());
    let netns_inode = fs::metadata(&path)
        .with_context(|| format!("failed to stat {path}"))?
        .ino();
    let user = nix::unistd::User::from_name(USER)
        .context("failed to read the users")?
        .with_context(|| format!("there is no user {USER}"))?;
    let entries = fs::read_dir("/proc").context("failed to read /proc")?;
    Ok(entries
        .flatten()
        .filter_map(|e| e.file_name().to_str()?.parse().ok())
        .filter(|pid| {
            // A process that exits during the scan is skipped.
            fs::metadata(format!("/proc/{pid}")).is_ok_and(|m| m.uid() == user.uid.as_raw())
                && fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|m| m.ino() == netns_inode)
                && daemon::process_start_time(*pid).is_some()
        })
        .collect())
}

/// Kills only the postmaster. Fails if it is not running.
pub fn kill_postmaster(node: &Node, data: &Path) -> Result<()> {
    let path = data.join("postmaster.pid");
    let text =
        fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
    let pid: i32 = text
        .lines()
        .next()
        .and_then(|l| l.trim().parse().ok())
        .with_context(|| format!("{} names no process", path.display()))?;
    ensure!(
        processes(node)?.contains(&pid),
        "the postmaster {pid} is not running on {}",
        node.name
    );
    kill(Pid::from_raw(pid), Signal::SIGKILL).context("failed to kill the postmaster")
}

/// Kills every process of a host, and returns once none is left.
pub async fn kill_all(node: &Node) -> Result<()> {
    let start = Instant::now();
    loop {
        // A process may have forked since the last scan.
        let pids = processes(node)?;
        if pids.is_empty() {
            return Ok(());
        }
        ensure!(
            start.elapsed() < SIGNAL_TIMEOUT,
            "{} still runs {pids:?}",
            node.name
        );
        for pid in pids {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Suspends every process of a host, and returns once all have stopped.
pub async fn freeze(node: &Node) -> Result<()> {
    let start = Instant::now();
    loop {
        let running: Vec<i32> = processes(node)?
            .into_iter()
            .filter(|p| !is_stopped(*p))
            .collect();
        if running.is_empty() {
            return Ok(());
        }
        ensure!(
            start.elapsed() < SIGNAL_TIMEOUT,
            "failed to suspend processes on {}: {running:?}",
            node.name
        );
        for pid in running {
            let _ = kill(Pid::from_raw(pid), Signal::SIGSTOP);
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Resumes a host's processes.
pub fn thaw(node: &Node) -> Result<()> {
    for pid in processes(node)? {
        let _ = kill(Pid::from_raw(pid), Signal::SIGCONT);
    }
    Ok(())
}

/// Sends a plain HTTP GET request and returns the body. Fails unless the status is 200.
pub async fn http_get(address: Ipv4Addr, port: u16, path: &str) -> Result<String> {
    let response = tokio::time::timeout(HTTP_TIMEOUT, async {
        let mut stream = TcpStream::connect((address, port)).await?;
        let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok::<_, std::io::Error>(response)
    })
    .await
    .with_context(|| format!("{address}:{port} did not respond"))?
    .with_context(|| format!("failed to query {address}:{port}"))?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => bail!(
            "{address}:{port}{path} returned {}",
            response.lines().next().unwrap_or("nothing")
        ),
    }
}
