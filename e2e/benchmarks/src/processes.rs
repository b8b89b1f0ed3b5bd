//! Reads the memory and CPU usage of the `domicile` processes on the test bed's host.
//!
//! Memory is the resident set of the process, which excludes its cgroup's page cache.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use nix::unistd::{SysconfVar, sysconf};

/// The resource usage of one `domicile` process.
#[derive(Clone, Debug)]
pub struct ProcessUsage {
    /// The subcommand, such as `instance`, `watchdog`, `gateway` or `worker`.
    pub command: String,
    /// The PID in the host's PID namespace.
    pub pid: i32,
    /// Resident set size, in MiB.
    pub rss_mib: f64,
    /// Peak resident set size, in MiB.
    pub peak_rss_mib: f64,
    /// User and system CPU time of all threads.
    pub cpu_time: Duration,
}

/// Returns the usage of all running `domicile` processes.
pub fn domicile_processes() -> Result<Vec<ProcessUsage>> {
    let ticks_per_second = sysconf(SysconfVar::CLK_TCK)?.map_or(100.0, |t| t as f64);
    let mut processes = Vec::new();
    for entry in std::fs::read_dir("/proc")? {
        processes.extend(read_process(&entry?.path(), ticks_per_second));
    }
    Ok(processes)
}

/// Returns `None` if the process is not `domicile`, or exits while it is being read.
fn read_process(proc_dir: &Path, ticks_per_second: f64) -> Option<ProcessUsage> {
    // Do not use argv[0]: the watchdog is started as /proc/self/exe.
    let executable = std::fs::read_link(proc_dir.join("exe")).ok()?;
    if !executable.ends_with("domicile") {
        return None;
    }
    let text = |file: &str| std::fs::read_to_string(proc_dir.join(file)).ok();
    let command = text("cmdline")?.split('\0').nth(1)?.to_owned();
    let (pid, rss_mib, peak_rss_mib, cpu_time) =
        parse_usage(&text("status")?, &text("stat")?, ticks_per_second)?;
    Some(ProcessUsage {
        command,
        pid,
        rss_mib,
        peak_rss_mib,
        cpu_time,
    })
}

/// Parses `/proc/PID/status` and `/proc/PID/stat` into PID, RSS in MiB, peak RSS in MiB and CPU
/// time.
fn parse_usage(
    status: &str,
    stat: &str,
    ticks_per_second: f64,
) -> Option<(i32, f64, f64, Duration)> {
    let mebibytes = |key: &str| {
        let line = status.lines().find_map(|l| l.strip_prefix(key))?;
        let kibibytes: f64 = line.split_whitespace().next()?.parse().ok()?;
        Some(kibibytes / 1024.0)
    };
    // The process name can contain spaces and parentheses.
    let (pid, rest) = (stat.split(' ').next()?, stat.rsplit_once(") ")?.1);
    let mut times = rest.split(' ').skip(11).map(|t| t.parse::<f64>().ok());
    let cpu_ticks = times.next()?? + times.next()??;
    Some((
        pid.parse().ok()?,
        mebibytes("VmRSS:")?,
        mebibytes("VmHWM:")?,
        Duration::from_secs_f64(cpu_ticks / ticks_per_second),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_status_and_stat() {
        let status = "Name:\tdomicile\nVmHWM:\t   14336 kB\nVmRSS:\t   13312 kB\n";
        let stat = "42 (a (b) c) S 1 42 42 0 -1 4194560 900 0 3 0 250 150 7 7 20 0 2 0 1000 0 0";
        assert_eq!(
            parse_usage(status, stat, 100.0),
            Some((42, 13.0, 14.0, Duration::from_secs(4)))
        );
        // A process that has just exited has no memory fields.
        assert_eq!(parse_usage("Name:\tdomicile\n", stat, 100.0), None);
    }
}
