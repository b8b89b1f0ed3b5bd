//! Reads the memory and CPU usage of the `domicile` processes on the test bed's host.
//!
//! Memory is the resident set of the process, which excludes its cgroup's page cache.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use nix::unistd::{SysconfVar, sysconf};

/// The resource usage of one `domicile` process.
#[derive(Clone, Debug)]
pub struct Process {
    /// The subcommand, such as `instance`, `watchdog`, `gateway` or `worker`.
    pub command: String,
    /// The PID in the host's PID namespace.
    pub pid: i32,
    /// Resident set size, in MiB.
    pub resident: f64,
    /// Peak resident set size, in MiB.
    pub most: f64,
    /// User and system CPU time of all threads.
    pub computed: Duration,
}

/// Returns the usage of all running `domicile` processes.
pub fn ours() -> Result<Vec<Process>> {
    let ticks = sysconf(SysconfVar::CLK_TCK)?.map_or(100.0, |t| t as f64);
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc")? {
        found.extend(read(&entry?.path(), ticks));
    }
    Ok(found)
}

/// Returns `None` if the process is not `domicile`, or exits while it is being read.
fn read(folder: &Path, ticks: f64) -> Option<Process> {
    // Do not use argv[0]: the watchdog is started as /proc/self/exe.
    let program = std::fs::read_link(folder.join("exe")).ok()?;
    if !program.ends_with("domicile") {
        return None;
    }
    let text = |file: &str| std::fs::read_to_string(folder.join(file)).ok();
    let command = text("cmdline")?.split('\0').nth(1)?.to_owned();
    let (pid, resident, most, computed) = parse(&text("status")?, &text("stat")?, ticks)?;
    Some(Process {
        command,
        pid,
        resident,
        most,
        computed,
    })
}

/// Parses `/proc/PID/status` and `/proc/PID/stat` into PID, RSS in MiB, peak RSS in MiB and CPU
/// time.
fn parse(status: &str, stat: &str, ticks: f64) -> Option<(i32, f64, f64, Duration)> {
    let mebibytes = |key: &str| {
        let line = status.lines().find_map(|l| l.strip_prefix(key))?;
        let kibibytes: f64 = line.split_whitespace().next()?.parse().ok()?;
        Some(kibibytes / 1024.0)
    };
    // The process name can contain spaces and parentheses.
    let (pid, rest) = (stat.split(' ').next()?, stat.rsplit_once(") ")?.1);
    let mut times = rest.split(' ').skip(11).map(|t| t.parse::<f64>().ok());
    let computed = times.next()?? + times.next()??;
    Some((
        pid.parse().ok()?,
        mebibytes("VmRSS:")?,
        mebibytes("VmHWM:")?,
        Duration::from_secs_f64(computed / ticks),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_the_kernel_writes_them() {
        let status = "Name:\tdomicile\nVmHWM:\t   14336 kB\nVmRSS:\t   13312 kB\n";
        let stat = "42 (a (b) c) S 1 42 42 0 -1 4194560 900 0 3 0 250 150 7 7 20 0 2 0 1000 0 0";
        assert_eq!(
            parse(status, stat, 100.0),
            Some((42, 13.0, 14.0, Duration::from_secs(4)))
        );
        // A process that has just exited has no memory fields.
        assert_eq!(parse("Name:\tdomicile\n", stat, 100.0), None);
    }
}
