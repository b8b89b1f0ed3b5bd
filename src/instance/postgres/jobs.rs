//! Runs the instance manager's long jobs with PostgreSQL's tools: `initdb`, cloning an instance
//! with `pg_basebackup`, and parameter validation. See [`super::rewind`] for `pg_rewind`.
//!
//! A new data directory is built in `data.new/` and renamed into place, so a crash leaves only
//! removable leftovers and never a partial PGDATA. A job that makes no progress is aborted. An
//! existing PGDATA is modified only if `replace` is set. The manager's planner decides when a job
//! may run.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::BufReader;
use tokio::process::Command;
use tracing::info;

use super::binaries::{self, PostgresBinaries};
use super::conninfo::{self, Downstream, Upstream};
use super::data_directory::VolumeContent;
use super::reaper::ChildRegistry;
use super::{data_directory, logs, settings, volume};
use domicile_api::parameters::{LIBRARIES, SUPERUSER_CONNECTIONS};
use domicile_shared::progress::{ProgressMeter, Stage};
use domicile_shared::tls;

/// The WAL segment size in MiB.
///
/// PostgreSQL switches to a new segment at the start and end of each base backup, and standbys must
/// receive the zero-filled rest of the old segment before the next commit. If the only synchronous
/// standby is remote, as after a failover, the default of 16 MiB stalls all writers for two seconds
/// or more. Below 4 MiB, bulk loads would wait for the disk more often.
const WAL_SEGMENT_MIB: u32 = 4;

/// The binaries and directories that every job needs.
#[derive(Clone, Debug)]
pub struct JobContext {
    pub binaries: PostgresBinaries,
    /// The mount point of the data volume.
    pub volume_root: PathBuf,
    /// The directory for sockets, keys and configuration files.
    pub run_dir: PathBuf,
    pub children: ChildRegistry,
    pub progress: ProgressMeter,
}

/// Creates a new data directory with `initdb`.
pub async fn initdb(context: &JobContext) -> anyhow::Result<()> {
    let new_dir = context.volume_root.join(volume::STAGING_DIR);
    let options = [
        "--data-checksums".to_owned(),
        format!("--wal-segsize={WAL_SEGMENT_MIB}"),
    ];
    remove_leftovers(&context.volume_root).await?;
    run_initdb(context, &new_dir, &options).await?;
    if !matches!(data_directory::inspect(&new_dir), VolumeContent::Cluster(_)) {
        bail!("initdb did not create a valid data directory");
    }
    volume::publish_staged(&context.volume_root)
        .context("failed to move the new data directory into place")
}

/// Creates an empty cluster in `dir`, with the best locale that the image has.
pub(crate) async fn run_initdb(
    context: &JobContext,
    dir: &Path,
    options: &[String],
) -> anyhow::Result<()> {
    let mut result = Err(anyhow!("failed to run initdb: no locale is available"));
    let no_huge_pages = disable_huge_pages(context).await?;
    for locale in locale_candidates(context.binaries.major) {
        let _ = tokio::fs::remove_dir_all(dir).await;
        let mut command = binaries::command(&context.binaries.dir, "initdb");
        command
            .arg("-D")
            .arg(dir)
            .args(["--encoding=UTF8", "--username=postgres"])
            .args(["--auth-local=peer", "--auth-host=scram-sha-256"])
            .args(options)
            .args(&no_huge_pages)
            .args(locale.iter());
        // initdb writes only tens of megabytes, so ten minutes is enough on the slowest disk.
        result = run_tool(command, "initdb", context, None, Duration::from_secs(600)).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Returns the arguments that make the servers of `initdb` run with [`settings::NO_HUGE_PAGES`].
async fn disable_huge_pages(context: &JobContext) -> anyhow::Result<[OsString; 2]> {
    const SAMPLE_FILE: &str = "postgresql.conf.sample";
    let (name, value) = settings::NO_HUGE_PAGES;
    if context.binaries.major >= 16 {
        return Ok(["--set".into(), format!("{name}={value}").into()]);
    }
    // PostgreSQL 15 takes settings only from the sample among its input files, so mirror those.
    let mirror = context.run_dir.join("initdb");
    let share = &binaries::share_dir(&context.binaries, &context.children).await?;
    let write_mirror = || -> std::io::Result<()> {
        let _ = std::fs::remove_dir_all(&mirror);
        tls::create_private_dir(&mirror)?;
        for entry in std::fs::read_dir(share)? {
            let file = entry?.file_name();
            if file != SAMPLE_FILE {
                std::os::unix::fs::symlink(share.join(&file), mirror.join(&file))?;
            }
        }
        let sample = std::fs::read_to_string(share.join(SAMPLE_FILE))?;
        std::fs::write(
            mirror.join(SAMPLE_FILE),
            format!("{sample}\n{name} = {value}\n"),
        )
    };
    write_mirror().context("failed to prepare the input files of initdb")?;
    Ok(["-L".into(), mirror.into()])
}

/// Returns the locale arguments for `initdb`, in order of preference.
///
/// The builtin C.UTF-8 comes first where it exists, because it sorts identically in every image. A
/// different C library can sort differently and corrupt indexes. Some images have only the C
/// locale.
fn locale_candidates(major: u32) -> Vec<Vec<&'static str>> {
    let mut candidates = vec![vec!["--locale=C.UTF-8"], vec!["--locale=C"]];
    if major >= 17 {
        let builtin = vec![
            "--locale-provider=builtin",
            "--builtin-locale=C.UTF-8",
            "--locale=C",
        ];
        // pg_trgm and full-text search classify characters by LC_CTYPE whatever the provider. Under C only ASCII has letters.
        let unicode = [builtin.as_slice(), &["--lc-ctype=C.UTF-8"]].concat();
        candidates.splice(..0, [unicode, builtin]);
    }
    candidates
}

/// The source and the timeouts of a clone or rewind.
#[derive(Clone, Debug)]
pub struct CloneSource {
    pub upstream: Upstream,
    /// Whether the source is a standby, because there is no primary.
    pub is_standby: bool,
    /// The system identifier that the clone must have.
    pub system_identifier: String,
    /// The name of this instance.
    pub instance: String,
    /// Seconds without a response after which the source is considered dead.
    pub timeout_seconds: u32,
    /// How long the job may run without making progress.
    pub stall_timeout: Duration,
    /// Whether the source is in another region, so that compression saves time and transfer fees.
    pub is_remote: bool,
}

/// Installs the client certificate of the jobs, and returns its directory. They cannot share the WAL
/// receiver's, whose key is removed by every vote, because elections continue during a job.
fn install_certificate(run_dir: &Path, certificate: &tls::Certificate) -> anyhow::Result<PathBuf> {
    let job_dir = run_dir.join("job");
    certificate
        .install_client(&job_dir)
        .context("failed to write the replication client certificate")?;
    Ok(tls::client_dir(&job_dir))
}

/// Installs `certificate`, and returns the client-side connection settings for the job called `name`.
pub(crate) fn downstream(
    context: &JobContext,
    source: &CloneSource,
    name: &str,
    certificate: &tls::Certificate,
) -> anyhow::Result<Downstream> {
    let dir = install_certificate(&context.run_dir, certificate)?;
    Ok(Downstream {
        // Do not use the plain instance name. WAL that a job receives is not durable yet, and must
        // never count as this instance's acknowledgment of a commit.
        application_name: format!("{}/{name}", source.instance),
        ca: dir.join("ca.crt"),
        cert: dir.join("tls.crt"),
        key: dir.join("tls.key"),
        timeout_seconds: source.timeout_seconds,
        direct_tls: context.binaries.major >= conninfo::DIRECT_TLS_SINCE,
    })
}

/// Clones `source` with `pg_basebackup`. `replace` indicates that a data directory already
/// exists and is to be replaced.
pub async fn clone_instance(
    context: &JobContext,
    source: &CloneSource,
    replace: bool,
    certificate: &tls::Certificate,
) -> anyhow::Result<()> {
    remove_leftovers(&context.volume_root).await?;
    if replace {
        ensure_space_for_clone(&context.volume_root).await?;
    }
    let new_dir = context.volume_root.join("data.new");
    let downstream = downstream(context, source, "clone", certificate)?;
    let conninfo = conninfo::render(&source.upstream, &downstream);
    // A standby may lack the slot, and receives no WAL that would displace what the clone needs.
    let slot = match source.is_standby {
        true => "--no-slot".to_owned(),
        false => format!("--slot={}", settings::slot_name(&source.instance)),
    };
    let run = |compression: &str| {
        let mut command = binaries::command(&context.binaries.dir, "pg_basebackup");
        command
            .arg("-D")
            .arg(&new_dir)
            .arg("-d")
            .arg(&conninfo)
            .args(["--format=plain", "--wal-method=stream", "--checkpoint=fast"])
            .arg(&slot)
            .args([
                "--no-password",
                "--verbose",
                "--progress",
                "--compress",
                compression,
            ]);
        Box::pin(run_tool(
            command,
            "pg_basebackup",
            context,
            Some(source.stall_timeout),
            Duration::MAX,
        ))
    };
    let mut result = run(if source.is_remote {
        "server-zstd:1"
    } else {
        "none"
    })
    .await;
    if result
        .as_ref()
        .is_err_and(|error| error.to_string().contains("this build does not support"))
    {
        result = run("none").await;
    }
    result?;
    match data_directory::inspect(&new_dir) {
        VolumeContent::Cluster(c) if c.system_identifier == source.system_identifier => {}
        VolumeContent::Cluster(c) => {
            bail!(
                "the system identifier of the clone ({}) differs from the store's ({})",
                c.system_identifier,
                source.system_identifier
            );
        }
        _ => bail!("pg_basebackup did not create a valid data directory"),
    }
    domicile_shared::files::replace_durably(&new_dir.join("standby.signal"), b"", 0o600)
        .context("failed to write standby.signal")?;
    let root = context.volume_root.clone();
    let finish = move || {
        // The existing directory is either intact or was removed by `ensure_space_for_clone`.
        volume::clear_rewind_state(&root)?;
        volume::publish_staged(&root)?;
        // Remove the old data directory, if there was one.
        volume::remove_leftovers(&root)
    };
    run_blocking(finish)
        .await
        .context("failed to move the cloned data directory into place")
}

/// Removes the existing data directory before the clone if it is incomplete, or if the volume
/// cannot hold both. Otherwise it is kept until the clone has finished.
async fn ensure_space_for_clone(root: &Path) -> anyhow::Result<()> {
    let root = root.to_owned();
    run_blocking(move || {
        let data = root.join("data");
        let needed = data_directory::total_size(&data);
        let stats = nix::sys::statvfs::statvfs(&root)?;
        let free = stats.blocks_available() * stats.fragment_size();
        // An incomplete directory is unusable, and its size does not predict the size of the clone.
        let incomplete = matches!(volume::read_content(&root), VolumeContent::Incomplete(_));
        if incomplete || free < needed + needed / 5 {
            if incomplete {
                info!("removing the unusable data directory before cloning");
            } else {
                info!(
                    free,
                    needed, "removing the old data directory before cloning: the volume has no space for both the old directory and \
                        the clone"
                );
            }
            volume::discard_pgdata(&root)?;
            volume::remove_leftovers(&root)?;
        }
        Ok(())
    })
    .await
    .context("failed to free up space for the clone")
}

/// Removes the files that an interrupted job left next to PGDATA.
pub async fn remove_leftovers(root: &Path) -> anyhow::Result<()> {
    let root = root.to_owned();
    run_blocking(move || volume::remove_leftovers(&root))
        .await
        .context("failed to remove data.new from the volume")
}

/// Flushes all files on the volume to disk.
pub(crate) async fn sync_volume(root: &Path) -> std::io::Result<()> {
    let root = std::fs::File::open(root)?;
    run_blocking(move || Ok(nix::unistd::syncfs(root)?)).await
}

pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(std::io::Error::other)?
}

/// The result of validating the user's parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ValidatedParameters {
    /// The parameters as given in the spec.
    pub requested: BTreeMap<String, String>,
    /// The parameters that PostgreSQL accepts.
    pub accepted: BTreeMap<String, String>,
    /// The names of parameters that Domicile manages and therefore ignores.
    pub reserved: Vec<String>,
    /// The names of parameters that PostgreSQL rejects.
    pub rejected: Vec<String>,
    /// The parameters that PostgreSQL accepts but that would lock clients out, with the reason.
    pub lockouts: BTreeMap<&'static str, String>,
    /// The requested libraries that are not in the image.
    pub missing_libraries: Vec<String>,
}

/// Limits that are stricter than PostgreSQL's: the parameter, its lowest value other than zero, and
/// the effect of a lower one.
const LOWEST_VALUES: [(&str, u64, &str); 2] = [
    (
        "max_connections",
        // The instance manager's two sessions use up the unreserved connections first.
        SUPERUSER_CONNECTIONS + 3,
        "leaves no connection for applications",
    ),
    // The timeout already runs during authentication, before a session can override it.
    ("transaction_timeout", 100, "milliseconds interrupts logins"),
];

/// Returns the parameters that would lock clients out, with the reason. Numbers must have no unit.
fn find_lockouts(parameters: &BTreeMap<String, String>) -> BTreeMap<&'static str, String> {
    let mut lockouts = BTreeMap::new();
    for (name, lowest, effect) in LOWEST_VALUES {
        let value = parameters.get(name).and_then(|value| value.parse().ok());
        if value.is_some_and(|value: u64| (1..lowest).contains(&value)) {
            lockouts.insert(name, format!("a value below {lowest} {effect}"));
        }
    }
    // This encoding also breaks the parallel workers of sessions that choose another one.
    // PostgreSQL ignores case and punctuation in the name.
    let mut encoding = parameters
        .get("client_encoding")
        .cloned()
        .unwrap_or_default();
    encoding.retain(|c| c.is_ascii_alphanumeric());
    if encoding.eq_ignore_ascii_case("muleinternal") {
        let reason = "PostgreSQL cannot convert between MULE_INTERNAL and UTF8";
        lockouts.insert("client_encoding", reason.to_owned());
    }
    lockouts
}

/// Validates the user's parameters together and, if PostgreSQL rejects the set, one at a time. A
/// mistake thus disables one parameter instead of taking down the store.
pub async fn validate_parameters(
    context: &JobContext,
    requested: BTreeMap<String, String>,
) -> ValidatedParameters {
    let mut parameters = requested.clone();
    let libraries = parameters.remove(LIBRARIES).unwrap_or_default();
    let (mut candidates, reserved) = settings::filter_user_parameters(&parameters);
    let (available, missing): (Vec<&str>, Vec<&str>) =
        settings::parse_library_list(&libraries, &requested)
            .partition(|library| context.binaries.has_library(library));
    if !available.is_empty() {
        candidates.insert(LIBRARIES.to_owned(), available.join(", "));
    }
    if context.binaries.major >= 19 {
        // The default of that version. The manager assumes the earlier one where none is set.
        let locks = candidates.entry("max_locks_per_transaction".to_owned());
        locks.or_insert_with(|| "128".to_owned());
    }
    let mut result = ValidatedParameters {
        missing_libraries: missing.into_iter().map(str::to_owned).collect(),
        requested,
        reserved,
        ..ValidatedParameters::default()
    };
    // PostgreSQL also accepts units, octal and hexadecimal numbers, so let it convert the values
    // that the manager computes with.
    let minimums = settings::PRIMARY_MINIMUM_PARAMETERS.map(|(name, ..)| name);
    for name in minimums.into_iter().chain(["transaction_timeout"]) {
        if let Some(value) = candidates.get_mut(name) {
            let single = BTreeMap::from([(name.to_owned(), value.clone())]);
            if let Some(number) = show_parameter(context, &single, name).await {
                *value = number;
            }
        }
    }
    result.lockouts = find_lockouts(&candidates);
    // CloudNativePG loads these libraries by itself, so its users expect the logs.
    for (library, names) in [("pgaudit", "pgaudit.*"), ("auto_explain", "auto_explain.*")] {
        if !libraries.contains(library)
            && candidates
                .keys()
                .any(|name| name.split('.').next() == Some(library))
        {
            result.lockouts.insert(
                names,
                format!("{library} is not in spec.postgres.libraries"),
            );
        }
    }
    candidates.retain(|name, _| !result.lockouts.contains_key(name.as_str()));
    if candidates.is_empty() || postgres_accepts(context, &candidates).await {
        result.accepted = candidates;
        return result;
    }
    for (name, value) in candidates {
        let single = BTreeMap::from([(name.clone(), value.clone())]);
        if postgres_accepts(context, &single).await {
            result.accepted.insert(name, value);
        } else {
            result.rejected.push(name);
        }
    }
    // Reject all parameters if they are valid individually but not in combination.
    if result.rejected.is_empty() || !postgres_accepts(context, &result.accepted).await {
        result
            .rejected
            .extend(std::mem::take(&mut result.accepted).into_keys());
    }
    result
}

async fn postgres_accepts(context: &JobContext, parameters: &BTreeMap<String, String>) -> bool {
    show_parameter(context, parameters, "port").await.is_some()
}

/// Returns the value of `name` under `parameters`, or `None` if PostgreSQL rejects them. `postgres
/// -C` parses the configuration file as a real start would, and then exits. It needs a directory
/// that resembles PGDATA, but does not modify it.
async fn show_parameter(
    context: &JobContext,
    parameters: &BTreeMap<String, String>,
    name: &str,
) -> Option<String> {
    let build_command = || -> std::io::Result<Command> {
        let dir = context
            .run_dir
            .join(format!("trial-{}", context.binaries.major));
        tls::create_private_dir(&dir)?;
        let text: String = parameters
            .iter()
            .map(|(k, v)| format!("{k} = {}\n", settings::quote(v)))
            .collect();
        domicile_shared::files::replace(&dir.join("postgresql.conf"), text.as_bytes(), 0o600)?;
        domicile_shared::files::replace(
            &dir.join("PG_VERSION"),
            format!("{}\n", context.binaries.major).as_bytes(),
            0o600,
        )?;
        let mut command = binaries::command(&context.binaries.dir, "postgres");
        command.arg("-D").arg(&dir).args(["-C", name]);
        Ok(command)
    };
    let shown = binaries::run_checked(
        build_command().ok()?,
        Duration::from_secs(20),
        &context.children,
    );
    Some(shown.await.ok()?.trim().to_owned())
}

/// Kills a process group when dropped, because `initdb` and `pg_basebackup` have child processes.
pub(super) struct ProcessGroupGuard(pub Option<u32>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(pid) = self.0.take().and_then(|p| i32::try_from(p).ok()) {
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

/// Runs a tool to completion and forwards its stderr to the log. The tool is killed after
/// `timeout`, or after `stall_timeout` without a write to the volume.
pub(crate) async fn run_tool(
    command: Command,
    name: &'static str,
    context: &JobContext,
    stall_timeout: Option<Duration>,
    timeout: Duration,
) -> anyhow::Result<()> {
    let (mut error_line, progress) = (String::new(), &context.progress);
    let on_line = |line: &str| {
        if record_backup_progress(line, progress) {
            return;
        }
        info!(target: "postgres", tool = name, "{line}");
        // Keep the first error, or else the last line, for the failure message.
        if !error_line.contains("error:") {
            line.clone_into(&mut error_line);
        }
    };
    let succeeded = watch_tool(command, name, context, stall_timeout, timeout, on_line).await?;
    anyhow::ensure!(succeeded, "{name} failed: {error_line}");
    Ok(())
}

/// Records a line of `pg_basebackup --progress`. Returns false for any other line.
pub(crate) fn record_backup_progress(line: &str, progress: &ProgressMeter) -> bool {
    let parse = || {
        let (done, total) = line.trim_start().split_once(" kB (")?.0.split_once('/')?;
        done.parse::<u64>().ok().zip(total.parse::<u64>().ok())
    };
    parse()
        .inspect(|(done, total)| progress.record(Stage::Copy, done << 10, total << 10))
        .is_some()
}

/// Like [`run_tool`], but passes each line of the tool's stderr to `on_line` instead of logging it.
/// Returns whether the tool succeeded.
pub(crate) async fn watch_tool(
    command: Command,
    name: &'static str,
    context: &JobContext,
    stall_timeout: Option<Duration>,
    timeout: Duration,
    mut on_line: impl FnMut(&str),
) -> anyhow::Result<bool> {
    let mut child = context
        .children
        .spawn(command)
        .with_context(|| format!("failed to start {name}"))?;
    let _guard = context.children.guard(&child);
    let mut group = ProcessGroupGuard(child.id());
    let io_stats_path = child.id().map(|pid| format!("/proc/{pid}/io"));
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    if let Some(stdout) = stdout {
        // Drain and discard stdout, so that the tool cannot block on it.
        tokio::spawn(async move {
            let _ = tokio::io::copy(&mut BufReader::new(stdout), &mut tokio::io::sink()).await;
        });
    }
    let read_stderr = async {
        let (Some(mut reader), mut line) = (stderr.map(BufReader::new), Vec::new()) else {
            return;
        };
        while let Ok(true) = logs::read_line(&mut reader, &mut line).await {
            let line: String = String::from_utf8_lossy(&line)
                .trim()
                .chars()
                .take(300)
                .collect();
            if !line.is_empty() {
                on_line(&line);
            }
        }
    };
    let finished = async {
        let mut read_stderr = std::pin::pin!(read_stderr);
        tokio::select! {
                    () = &mut read_stderr => child.wait().await,
                    status = child.wait() => {
                        // A child process of the tool may keep the pipe open.
                        let _ = tokio::time::timeout(Duration::from_secs(2), read_stderr).await;
                        status
                    }
        }
    };
    let result = tokio::select! {
        status = finished => status.with_context(|| format!("failed to wait for {name}")),
        () = wait_for_stall(&context.volume_root, io_stats_path.as_deref(), stall_timeout) => {
            Err(anyhow!("{name} was killed after making no progress for {:?}", stall_timeout.unwrap_or_default()))
        }
        () = tokio::time::sleep(timeout.min(Duration::from_secs(86_400 * 365))) => {
            Err(anyhow!("{name} timed out after {timeout:?} and was killed"))
        }
    };
    let status = result?;
    group.0 = None;
    Ok(status.success())
}

/// Completes when neither the volume's free space nor the process's written bytes have changed for
/// `timeout`. Both are needed: the former covers writes by child processes, and the latter covers
/// overwrites.
async fn wait_for_stall(root: &Path, io_stats_path: Option<&str>, timeout: Option<Duration>) {
    let Some(timeout) = timeout else {
        return std::future::pending().await;
    };
    let read_progress = || {
        let free = nix::sys::statvfs::statvfs(root).map(|s| s.blocks_available());
        let io_stats = io_stats_path.and_then(|path| std::fs::read_to_string(path).ok());
        let written = io_stats.and_then(|io_stats| {
            let line = io_stats
                .lines()
                .find(|line| line.starts_with("write_bytes"));
            line.map(str::to_owned)
        });
        (free.ok(), written)
    };
    let mut previous = read_progress();
    let mut progressed_at = tokio::time::Instant::now();
    loop {
        tokio::time::sleep(timeout / 20).await;
        let current = read_progress();
        if current != previous {
            previous = current;
            progressed_at = tokio::time::Instant::now();
        } else if progressed_at.elapsed() >= timeout {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::wal_receiver;

    #[test]
    fn vote_during_a_job_leaves_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let run_dir = dir.path();
        std::fs::create_dir(run_dir.join("conf")).unwrap();
        for name in ["ca.crt", "tls.crt", "tls.key"] {
            std::fs::write(run_dir.join(name), name).unwrap();
        }
        let certificate = tls::Certificate::read(run_dir).unwrap().unwrap();
        let installed = install_certificate(run_dir, &certificate).unwrap();
        wal_receiver::clear_upstream(run_dir).unwrap();
        assert!(installed.join("tls.key").exists());
    }

    #[test]
    fn prefers_builtin_locale_from_postgres_17() {
        assert_eq!(locale_candidates(16)[0], ["--locale=C.UTF-8"]);
        assert_eq!(locale_candidates(17)[0][0], "--locale-provider=builtin");
        assert_eq!(locale_candidates(18).last().unwrap(), &["--locale=C"]);
    }
}
