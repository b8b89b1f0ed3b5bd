//! Sets the CPU priorities of PostgreSQL's processes, which share the container's CPU time with the
//! instance manager.
//!
//! The manager has the highest priority. Next come the processes that replication and the status
//! queries depend on. All others, in particular the clients' backends, have the lowest.
//!
//! An unprivileged process can only lower a priority, and every child inherits the postmaster's.
//! The manager therefore demotes each child once its title shows what it does.

use std::collections::BTreeSet;
use std::time::Duration;

use rustix::process::{Pid, setpriority_process};

use super::procfs;
use domicile_api::names::REPLICATION_ROLE;

/// The nice value of the postmaster, which gives a third of the manager's scheduling weight.
pub const SERVER_NICENESS: i32 = 5;
/// The highest nice value. About 20 such processes weigh as much as one with [`SERVER_NICENESS`].
pub const WORKLOAD_NICENESS: i32 = 19;

const SCAN_INTERVAL: Duration = Duration::from_millis(250);

/// How the titles of the children that keep the postmaster's priority begin. The last one matches
/// the manager's status sessions.
const SERVER_TITLES: [&str; 7] = [
    "startup ",
    "checkpointer ",
    "background writer ",
    "walwriter ",
    "walreceiver ",
    "io worker ",
    "postgres postgres [local] ",
];

/// Sets the nice value of `process`, or of the current thread if it is `None`. Errors are ignored,
/// because everything also works at the inherited priority.
pub fn set_niceness(process: Option<u32>, niceness: i32) {
    let id = process.and_then(|id| Pid::from_raw(id.try_into().ok()?));
    if process.is_none() || id.is_some() {
        let _ = setpriority_process(id, niceness);
    }
}

/// Keeps demoting the new children of `postmaster` that run the workload.
pub(super) async fn demote_workload(postmaster: u32) {
    // Each process is inspected only until it is classified, so a scan costs little.
    let mut classified = BTreeSet::new();
    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        if let Ok(mut pids) = procfs::list_pids() {
            pids.retain(|pid| classified.contains(pid) || set_priority(*pid, postmaster));
            classified = pids;
        }
    }
}

/// Demotes `pid` if it runs the workload of `postmaster`. Returns `false` if that is not known yet.
fn set_priority(pid: i32, postmaster: u32) -> bool {
    if procfs::read_stat(pid).is_none_or(|stat| u32::try_from(stat.parent) != Ok(postmaster)) {
        return true;
    }
    let title = procfs::title(pid).unwrap_or_default();
    let niceness = niceness_for(&String::from_utf8_lossy(&title));
    if let (Some(WORKLOAD_NICENESS), Ok(pid)) = (niceness, u32::try_from(pid)) {
        set_niceness(Some(pid), WORKLOAD_NICENESS);
    }
    niceness.is_some()
}

/// Returns the nice value for a child with the title `postgres: CLUSTER: ACTIVITY`, or `None` if
/// the title does not show the child's purpose yet.
fn niceness_for(title: &str) -> Option<i32> {
    let (_, activity) = title.strip_prefix("postgres: ")?.split_once(": ")?;
    if activity.starts_with(&format!("walsender {REPLICATION_ROLE} ")) {
        // Standbys use the same role to stream WAL and to clone the data directory.
        return match activity.contains("backup") {
            true => Some(WORKLOAD_NICENESS),
            false => activity.contains("streaming").then_some(SERVER_NICENESS),
        };
    }
    match SERVER_TITLES.iter().any(|t| activity.starts_with(t)) {
        true => Some(SERVER_NICENESS),
        false => Some(WORKLOAD_NICENESS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demotes_only_the_workload() {
        let (server, workload) = (Some(SERVER_NICENESS), Some(WORKLOAD_NICENESS));
        let sender = format!("walsender {REPLICATION_ROLE} 10.0.0.2(4711)");
        for (activity, expected) in [
            ("checkpointer ", server),
            ("walreceiver streaming 0/3000060", server),
            ("postgres postgres [local] idle", server),
            (&format!("{sender} streaming 0/3000060"), server),
            (&format!("{sender} idle"), None),
            (&format!("{sender} sending backup \"clone\""), workload),
            ("walsender app app 10.0.0.9(4711) streaming", workload),
            ("app app 10.0.0.9(4711) SELECT", workload),
            ("postgres app [local] VACUUM", workload),
            ("parallel worker for PID 42 ", workload),
            ("autovacuum worker app", workload),
        ] {
            let title = format!("postgres: s-1: {activity}\0\0");
            assert_eq!(niceness_for(&title), expected, "{activity}");
        }
        assert_eq!(niceness_for("/usr/bin/postgres\0-D\0/data\0"), None);
    }
}
