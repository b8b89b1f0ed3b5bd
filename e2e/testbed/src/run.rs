//! Helpers for running commands, polling for conditions and printing progress.
//!
//! An error names the command and includes its standard error. No process outlives the call that
//! started it; long-running processes are in `daemon`.

use anyhow::{Context, Result, bail};
use std::ffi::OsStr;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// Runs a command and returns its standard output. Fails if the exit status is not zero.
pub async fn run<S: AsRef<OsStr>>(argv: &[S]) -> Result<String> {
    run_with_input(argv, None).await
}

/// Like [`run`], with optional text for the command's standard input.
pub async fn run_with_input<S: AsRef<OsStr>>(argv: &[S], input: Option<&str>) -> Result<String> {
    let command_line = format_command(argv);
    let (program, args) = argv.split_first().context("the command is empty")?;
    let mut child = Command::new(program)
        .args(args)
        .stdin(if input.is_some() {
            Stdio::piped()
        } else {
            Stdio::null()
        })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("failed to start {command_line}"))?;
    if let (Some(text), Some(mut pipe)) = (input, child.stdin.take()) {
        // A command that fails early closes the pipe. Its exit status is the more useful error.
        let _ = pipe.write_all(text.as_bytes()).await;
    }
    let output = child
        .wait_with_output()
        .await
        .with_context(|| format!("failed to run {command_line}"))?;
    if !output.status.success() {
        bail!(
            "{command_line}: {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns whether a command succeeds, discarding its output.
pub async fn succeeds<S: AsRef<OsStr>>(argv: &[S]) -> bool {
    run(argv).await.is_ok()
}

/// Joins a command's arguments with spaces, for messages.
#[must_use]
pub fn format_command<S: AsRef<OsStr>>(argv: &[S]) -> String {
    argv.iter()
        .map(|w| w.as_ref().to_string_lossy().into_owned())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Splits a command line at whitespace. Quoting is not supported.
#[must_use]
pub fn split_args(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Splits a command line at whitespace and runs it, without a shell.
pub async fn run_line(line: &str) -> Result<String> {
    run(&split_args(line)).await
}

/// Runs a slow command with its output redirected to `log`. Every 15 seconds, prints the progress
/// that `progress` derives from the log. On failure, the error includes the log's path and last
/// lines.
pub async fn run_with_progress(
    description: &str,
    command: &mut Command,
    log: &Path,
    progress: impl Fn(&str) -> String,
) -> Result<()> {
    if let Some(dir) = log.parent() {
        std::fs::create_dir_all(dir)
            .with_context(|| format!("failed to create {}", dir.display()))?;
    }
    let out = std::fs::File::create(log)
        .with_context(|| format!("failed to create {}", log.display()))?;
    let err = out
        .try_clone()
        .context("failed to duplicate the log file handle")?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(out)
        .stderr(err)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("failed to start {:?}", command.as_std().get_program()))?;
    let start = Instant::now();
    let mut tick = tokio::time::interval(Duration::from_secs(15));
    // Other work on this task can delay ticks. Do not print the missed ones in a burst.
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    tick.tick().await;
    loop {
        tokio::select! {
            status = child.wait() => {
                let status = status.with_context(|| format!("{description}: failed to wait for the process"))?;
                anyhow::ensure!(status.success(), "{description}: {status}\n{}", last_lines(log, 15));
                return Ok(());
            }
            _ = tick.tick() => {
                let text = std::fs::read(log).unwrap_or_default();
                let progress = progress(&String::from_utf8_lossy(&text));
                print_status("...", &format!("{description}: {} s, {progress}", start.elapsed().as_secs()), None);
            }
        }
    }
}

/// Returns the last non-empty line of a log, truncated, as a progress message for
/// [`run_with_progress`].
#[must_use]
pub fn last_line(log: &str) -> String {
    let last = log.lines().rev().find(|l| !l.trim().is_empty());
    last.unwrap_or_default().trim().chars().take(70).collect()
}

/// Formats the last `count` lines of a file under a heading with its path.
#[must_use]
pub fn last_lines(path: &Path, count: usize) -> String {
    let text = std::fs::read(path)
        .map(|b| String::from_utf8_lossy(&b).into_owned())
        .unwrap_or_default();
    let lines: Vec<_> = text.lines().rev().take(count).collect();
    let quoted = lines
        .into_iter()
        .rev()
        .map(|l| format!("  | {l}\n"))
        .collect::<String>();
    format!("last lines of {}:\n{quoted}", path.display())
}

/// An error that retrying cannot fix. It makes [`wait_until`] fail at once.
#[derive(Debug)]
pub struct PermanentError(pub String);

impl std::fmt::Display for PermanentError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for PermanentError {}

/// Calls `check` every `interval` until it succeeds. Returns the last error after `timeout`, or at
/// once if it is a [`PermanentError`].
pub async fn wait_until<T, F, Fut>(
    description: &str,
    timeout: Duration,
    interval: Duration,
    mut check: F,
) -> Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T>>,
{
    let start = Instant::now();
    loop {
        match check().await {
            Ok(value) => return Ok(value),
            Err(e) if e.is::<PermanentError>() => return Err(e.context(description.to_owned())),
            Err(e) if start.elapsed() >= timeout => {
                return Err(e.context(format!(
                    "{description}: timed out after {} s",
                    timeout.as_secs()
                )));
            }
            Err(_) => tokio::time::sleep(interval).await,
        }
    }
}

/// Runs one step and prints its description, result and duration.
pub async fn step<T>(description: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    let start = Instant::now();
    let result = work.await;
    print_status(
        if result.is_ok() { "ok" } else { "FAIL" },
        description,
        Some(start.elapsed()),
    );
    result
}

/// Prints one line of the progress report.
#[allow(clippy::print_stdout, reason = "the report is this program's output")]
pub fn print_status(status: &str, description: &str, elapsed: Option<Duration>) {
    match elapsed {
        Some(t) => println!("{status:<5} {description:<64} {:>6.1} s", t.as_secs_f64()),
        None => println!("{status:<5} {description}"),
    }
}

/// Returns the path of a binary that Cargo built next to the current executable. Falls back to the
/// one on `PATH`.
pub fn workspace_binary(name: &str) -> Result<PathBuf> {
    let exe_dir = std::env::current_exe()?.with_file_name("");
    let found = [exe_dir.join("..").join(name), exe_dir.join(name)]
        .into_iter()
        .find(|path| path.is_file());
    Ok(found.unwrap_or_else(|| name.into()))
}

/// Returns the [`workspace_binary`] path of `domicile`.
pub fn domicile_binary() -> Result<PathBuf> {
    workspace_binary("domicile")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn error_includes_command_and_stderr() {
        let e = run(&["sh", "-c", "echo oh no >&2; exit 3"])
            .await
            .unwrap_err()
            .to_string();
        assert!(e.contains("sh -c") && e.contains("oh no"), "{e}");
        assert_eq!(
            run_with_input(&["cat"], Some("hello")).await.unwrap(),
            "hello"
        );
    }

    #[tokio::test]
    async fn timeout_returns_last_error() {
        let short = Duration::from_millis(5);
        let e = wait_until::<(), _, _>("the moon", short, short, || async { bail!("clouds") })
            .await
            .unwrap_err();
        assert!(format!("{e:#}").contains("clouds"));
    }
}
