//! Long-running jobs that call PostgreSQL's tools: `initdb`, cloning with `pg_basebackup`, and
//! parameter validation. See [`super::rewind`] for `pg_rewind`.
//!
//! A new data directory is built in `data.new/` and renamed into place, so a crash leaves only
//! removable leftovers and never a partial PGDATA. A job that makes no progress is aborted. An
//! existing PGDATA is modified only if `replace` is set. The manager's planner decides when a job
//! may run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;
use tracing::info;

use super::conninfo::{self, Downstream, Upstream};
use super::data_directory::VolumeContent;
use super::programs::{self, Programs};
use super::reaper::Children;
use super::{data_directory, settings, volume};
use domicile_api::parameters::LIBRARIES;
use domicile_shared::tls;

/// The WAL segment size in MiB.
///
/// PostgreSQL switches to a new segment at the start and end of each base backup, and standbys must
/// receive the zero-filled rest of the old segment before the next commit. If the only synchronous
/// standby is remote, as after a failover, the default of 16 MiB stalls all writers for two seconds
/// or more. Below 4 MiB, bulk loads would wait for the disk more often.
const WAL_FILE: u32 = 4;

/// The binaries and directories that every job needs.
#[derive(Clone, Debug)]
pub struct Tools {
    pub programs: Programs,
    /// The mount point of the data volume.
    pub root: PathBuf,
    /// The directory for sockets, keys and configuration files.
    pub run: PathBuf,
    pub children: Children,
}

/// Creates a new data directory with `initdb`.
pub async fn initdb(tools: &Tools) -> Result<(), String> {
    let fresh = tools.root.join("data.new");
    let mut result = Err("failed to run initdb: no locale is available".to_owned());
    for locale in locales(tools.programs.major) {
        clear(&tools.root).await?;
        let mut command = programs::command(&tools.programs.dir, "initdb");
        command
            .arg("-D")
            .arg(&fresh)
            .args(["--data-checksums", "--encoding=UTF8", "--username=postgres"])
            .args(["--auth-local=peer", "--auth-host=scram-sha-256"])
            .arg(format!("--wal-segsize={WAL_FILE}"))
            .args(locale.iter());
        // initdb writes only tens of megabytes, so ten minutes is enough on the slowest disk.
        result = supervise(command, "initdb", tools, None, Duration::from_secs(600)).await;
        if result.is_ok() {
            break;
        }
    }
    result?;
    if !matches!(data_directory::inspect(&fresh), VolumeContent::Cluster(_)) {
        return Err("initdb did not create a valid data directory".to_owned());
    }
    volume::finish(&tools.root)
        .map_err(|e| format!("failed to move the new data directory into place: {e}"))
}

/// Returns the locale arguments for `initdb`, in order of preference.
///
/// The builtin C.UTF-8 comes first where it exists, because it sorts identically in every image. A
/// different C library can sort differently and corrupt indexes. Some images have only the C
/// locale.
fn locales(major: u32) -> Vec<Vec<&'static str>> {
    let mut all = vec![vec!["--locale=C.UTF-8"], vec!["--locale=C"]];
    if major >= 17 {
        let builtin = vec![
            "--locale-provider=builtin",
            "--builtin-locale=C.UTF-8",
            "--locale=C",
        ];
        // pg_trgm and full-text search classify characters by LC_CTYPE whatever the provider. Under C only ASCII has letters.
        let unicode = [builtin.as_slice(), &["--lc-ctype=C.UTF-8"]].concat();
        all.splice(..0, [unicode, builtin]);
    }
    all
}

/// The source and the timeouts of a clone or rewind.
#[derive(Clone, Debug)]
pub struct CopyFrom {
    /// The primary.
    pub upstream: Upstream,
    /// The system identifier that the clone must have.
    pub system_identifier: String,
    /// The name of this instance.
    pub instance: String,
    /// Seconds without a response after which the primary is considered dead.
    pub timeout_seconds: u32,
    /// How long the job may run without making progress.
    pub stall: Duration,
}

/// Returns the client-side connection settings for the job called `name`.
pub(crate) fn downstream(tools: &Tools, from: &CopyFrom, name: &str) -> Downstream {
    let dir = tls::client_dir(&tools.run);
    Downstream {
        // Do not use the plain instance name. WAL that a job receives is not durable yet, and must
        // never count as this instance's acknowledgment of a commit.
        application_name: format!("{}/{name}", from.instance),
        ca: dir.join("ca.crt"),
        cert: dir.join("tls.crt"),
        key: dir.join("tls.key"),
        timeout_seconds: from.timeout_seconds,
        direct_tls: tools.programs.major >= conninfo::DIRECT_TLS_SINCE,
    }
}

/// Clones the primary with `pg_basebackup`. `replace` indicates that a data directory already
/// exists and is to be replaced.
pub async fn clone(
    tools: &Tools,
    from: &CopyFrom,
    replace: bool,
    certificate: &tls::Certificate,
) -> Result<(), String> {
    clear(&tools.root).await?;
    if replace {
        make_room(&tools.root).await?;
    }
    let fresh = tools.root.join("data.new");
    certificate
        .install_client(&tools.run)
        .map_err(|e| format!("failed to write the replication client certificate: {e}"))?;
    let conninfo = conninfo::render(&from.upstream, &downstream(tools, from, "clone"));
    let mut command = programs::command(&tools.programs.dir, "pg_basebackup");
    command
        .arg("-D")
        .arg(&fresh)
        .arg("-d")
        .arg(&conninfo)
        .args(["--format=plain", "--wal-method=stream", "--checkpoint=fast"])
        .arg(format!("--slot={}", settings::slot(&from.instance)))
        .args(["--no-password", "--verbose"]);
    let result = supervise(
        command,
        "pg_basebackup",
        tools,
        Some(from.stall),
        Duration::MAX,
    )
    .await;
    // Remove the key, so that no later process can replicate unless the manager allows it.
    let _ = tls::remove_client_key(&tools.run);
    result?;
    match data_directory::inspect(&fresh) {
        VolumeContent::Cluster(c) if c.system_identifier == from.system_identifier => {}
        VolumeContent::Cluster(c) => {
            return Err(format!(
                "the system identifier of the clone ({}) differs from the store's ({})",
                c.system_identifier, from.system_identifier
            ));
        }
        _ => return Err("pg_basebackup did not create a valid data directory".to_owned()),
    }
    domicile_shared::files::replace_durably(&fresh.join("standby.signal"), b"", 0o600)
        .map_err(|e| format!("failed to write standby.signal: {e}"))?;
    let root = tools.root.clone();
    let finish = move || {
        // The existing directory is either intact or was removed by `ensure_space_for_clone`.
        volume::forget_rewind(&root)?;
        volume::finish(&root)?;
        // Remove the old data directory, if there was one.
        volume::clear_leftover(&root)
    };
    blocking(finish)
        .await
        .map_err(|e| format!("failed to move the cloned data directory into place: {e}"))
}

/// Removes the existing data directory before the clone if it is incomplete, or if the volume
/// cannot hold both. Otherwise it is kept until the clone has finished.
async fn make_room(root: &Path) -> Result<(), String> {
    let root = root.to_owned();
    blocking(move || {
        let data = root.join("data");
        let needed = data_directory::bytes_of(&data);
        let s = nix::sys::statvfs::statvfs(&root)?;
        let free = s.blocks_available() * s.fragment_size();
        // An incomplete directory is unusable, and its size does not predict the size of the clone.
        let remains = matches!(volume::read_content(&root), VolumeContent::Remains(_));
        if remains || free < needed + needed / 5 {
            if remains {
                info!("removing the unusable data directory before cloning");
            } else {
                info!(
                    free,
                    needed, "removing the old data directory before cloning: the volume has no space for both the old directory and \
                        the clone"
                );
            }
            volume::aside(&root)?;
            volume::clear_leftover(&root)?;
        }
        Ok(())
    })
    .await
    .map_err(|e| format!("failed to free up space for the clone: {e}"))
}

/// Removes the files that an interrupted job left next to PGDATA.
pub async fn clear(root: &Path) -> Result<(), String> {
    let root = root.to_owned();
    blocking(move || volume::clear_leftover(&root))
        .await
        .map_err(|e| format!("failed to remove data.new from the volume: {e}"))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(std::io::Error::other)?
}

/// The result of validating the user's parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tried {
    /// The parameters as given in the spec.
    pub asked: BTreeMap<String, String>,
    /// The parameters that PostgreSQL accepts.
    pub good: BTreeMap<String, String>,
    /// The names of parameters that Domicile manages and therefore ignores.
    pub reserved: Vec<String>,
    /// The names of parameters that PostgreSQL rejects.
    pub refused: Vec<String>,
    /// The requested libraries that are not in the image.
    pub missing: Vec<String>,
}

/// Validates the user's parameters together and, if PostgreSQL rejects the set, one at a time. A
/// mistake thus disables one parameter instead of taking down the store.
pub async fn try_parameters(tools: &Tools, asked: BTreeMap<String, String>) -> Tried {
    let mut others = asked.clone();
    let libraries = others.remove(LIBRARIES).unwrap_or_default();
    let (mut kept, reserved) = settings::split(&others);
    let (there, missing): (Vec<&str>, Vec<&str>) =
        settings::listed(&libraries).partition(|library| tools.programs.have_library(library));
    if !there.is_empty() {
        kept.insert(LIBRARIES.to_owned(), there.join(", "));
    }
    let mut tried = Tried {
        missing: missing.into_iter().map(str::to_owned).collect(),
        asked,
        reserved,
        ..Tried::default()
    };
    if kept.is_empty() || accepts(tools, &kept).await {
        tried.good = kept;
        return tried;
    }
    for (name, value) in kept {
        let one = BTreeMap::from([(name.clone(), value.clone())]);
        if accepts(tools, &one).await {
            tried.good.insert(name, value);
        } else {
            tried.refused.push(name);
        }
    }
    // Reject all parameters if they are valid individually but not in combination.
    if tried.refused.is_empty() || !accepts(tools, &tried.good).await {
        tried
            .refused
            .extend(std::mem::take(&mut tried.good).into_keys());
    }
    tried
}

/// Returns whether PostgreSQL accepts `parameters`. `postgres -C` parses the configuration file as
/// a real start would, and then exits. It needs a directory that resembles PGDATA, but does not
/// modify it.
async fn accepts(tools: &Tools, parameters: &BTreeMap<String, String>) -> bool {
    let run = || -> std::io::Result<Command> {
        let dir = tools.run.join("trial");
        tls::make_private(&dir)?;
        let text: String = parameters
            .iter()
            .map(|(k, v)| format!("{k} = {}\n", settings::quote(v)))
            .collect();
        domicile_shared::files::replace(&dir.join("postgresql.conf"), text.as_bytes(), 0o600)?;
        domicile_shared::files::replace(
            &dir.join("PG_VERSION"),
            format!("{}\n", tools.programs.major).as_bytes(),
            0o600,
        )?;
        let mut command = programs::command(&tools.programs.dir, "postgres");
        command.arg("-D").arg(&dir).args(["-C", "port"]);
        Ok(command)
    };
    match run() {
        Ok(command) => programs::output(command, Duration::from_secs(20), &tools.children)
            .await
            .is_ok(),
        Err(_) => false,
    }
}

/// Kills a process group when dropped, because `initdb` and `pg_basebackup` have child processes.
struct Group(Option<u32>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(pid) = self.0.take().and_then(|p| i32::try_from(p).ok()) {
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

/// Runs a tool to completion and forwards its stderr to the log. The tool is killed after
/// `timeout`, or after `stall_timeout` without a write to the volume.
pub(crate) async fn supervise(
    command: Command,
    name: &'static str,
    tools: &Tools,
    stall: Option<Duration>,
    limit: Duration,
) -> Result<(), String> {
    let mut child = tools
        .children
        .spawn(command)
        .map_err(|e| format!("failed to start {name}: {e}"))?;
    let _guard = tools.children.guard(&child);
    let mut group = Group(child.id());
    let io = child.id().map(|pid| format!("/proc/{pid}/io"));
    let (out, err) = (child.stdout.take(), child.stderr.take());
    if let Some(out) = out {
        // Drain and discard stdout, so that the tool cannot block on it.
        tokio::spawn(async move {
            let _ = tokio::io::copy(&mut BufReader::new(out), &mut tokio::io::sink()).await;
        });
    }
    let words = tokio::spawn(async move {
        let mut last = String::new();
        let Some(err) = err else { return last };
        // Tools print only a few lines. Stop reading after 1 MiB, which closes the pipe.
        let mut lines = BufReader::new(err.take(1 << 20)).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let line: String = line.trim().chars().take(300).collect();
            if line.is_empty() {
                continue;
            }
            info!(target: "postgres", tool = name, "{line}");
            // Keep the first error, or else the last line, for the failure message.
            if !last.contains("error:") {
                last = line;
            }
        }
        last
    });
    let ended = tokio::select! {
        status = child.wait() => status.map_err(|e| format!("failed to wait for {name}: {e}")),
        () = stalled(&tools.root, io.as_deref(), stall) => {
            Err(format!("{name} was killed after making no progress for {:?}", stall.unwrap_or_default()))
        }
        () = tokio::time::sleep(limit.min(Duration::from_secs(86_400 * 365))) => {
            Err(format!("{name} timed out after {limit:?} and was killed"))
        }
    };
    let status = ended?;
    group.0 = None;
    let last = tokio::time::timeout(Duration::from_secs(2), words)
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or_default();
    if status.success() {
        Ok(())
    } else {
        Err(format!("{name} failed: {last}"))
    }
}

/// Completes when neither the volume's free space nor the process's written bytes have changed for
/// `timeout`. Both are needed: the former covers writes by child processes, and the latter covers
/// overwrites.
async fn stalled(root: &Path, io: Option<&str>, limit: Option<Duration>) {
    let Some(limit) = limit else {
        return std::future::pending().await;
    };
    let done = || {
        let free = nix::sys::statvfs::statvfs(root).map(|s| s.blocks_available());
        let all = io.and_then(|path| std::fs::read_to_string(path).ok());
        let written = all.and_then(|all| {
            let line = all.lines().find(|line| line.starts_with("write_bytes"));
            line.map(str::to_owned)
        });
        (free.ok(), written)
    };
    let mut before = done();
    let mut since = tokio::time::Instant::now();
    loop {
        tokio::time::sleep(limit / 20).await;
        let now = done();
        if now != before {
            before = now;
            since = tokio::time::Instant::now();
        } else if since.elapsed() >= limit {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_builtin_locale_where_there_is_one() {
        assert_eq!(locales(16)[0], ["--locale=C.UTF-8"]);
        assert_eq!(locales(17)[0][0], "--locale-provider=builtin");
        assert_eq!(locales(18).last().unwrap(), &["--locale=C"]);
    }
}
