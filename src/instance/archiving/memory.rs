//! Limits the memory of the archiver, which shares a container with PostgreSQL.
//!
//! Since Kubernetes 1.28, an OOM kill on cgroup v2 takes down all processes of a container
//! (`memory.oom.group`), so a spike in the archiver would also kill PostgreSQL. The archiver makes
//! itself the preferred OOM victim only where it would be killed alone.

use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

const GROUP: &str = "/sys/fs/cgroup";
/// Maximum size of a base backup chunk. Five chunks are in memory at a time.
const PIECE: u64 = 16 << 20;
/// Minimum chunk size, because each chunk becomes an object.
const PIECE_MIN: u64 = 2 << 20;
/// How much the process may allocate beyond its initial size, which is more than it ever needs.
/// Past this limit an allocation fails, only the archiver exits, and the manager restarts it.
const MOST: u64 = 256 << 20;

/// Sets the OOM score and the data size limit of this process.
pub fn bound() {
    offer(Path::new(GROUP), Path::new("/proc/self/oom_score_adj"));
    let Some(reserved) = reserved() else {
        return;
    };
    let hard = getrlimit(Resource::Data).maximum;
    let most = reserved + MOST;
    let limit = Rlimit {
        current: Some(hard.map_or(most, |hard| hard.min(most))),
        maximum: hard,
    };
    if let Err(e) = setrlimit(Resource::Data, limit) {
        warn!(error = %e, "failed to set the memory limit of the archiver process");
    }
}

/// Returns the process's current `VmData`. It consists mostly of barely used stacks, one thread per
/// CPU.
fn reserved() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mut lines = status.lines();
    let kilobytes = lines.find_map(|line| line.strip_prefix("VmData:"))?;
    let kilobytes: u64 = kilobytes.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kilobytes << 10)
}

/// Makes the OOM killer choose this process first, unless that would kill the whole container.
fn offer(group: &Path, score: &Path) {
    let together = std::fs::read_to_string(group.join("memory.oom.group"));
    if !together.is_ok_and(|said| said.trim() == "1") {
        let _ = std::fs::write(score, "1000");
    }
}

/// Returns the size of a base backup chunk for this container, in bytes.
pub fn piece() -> usize {
    piece_within(limit(Path::new(GROUP)))
}

/// Returns 1/64 of the memory limit, clamped to the allowed chunk sizes.
fn piece_within(limit: Option<u64>) -> usize {
    let piece = limit.map_or(PIECE, |limit| limit / 64);
    usize::try_from(piece.clamp(PIECE_MIN, PIECE)).unwrap_or(usize::MAX)
}

/// Returns the container's memory limit in bytes, or `None` if it has none.
fn limit(group: &Path) -> Option<u64> {
    let files = ["memory.max", "memory/memory.limit_in_bytes"];
    let mut said = files
        .iter()
        .filter_map(|file| std::fs::read_to_string(group.join(file)).ok());
    said.next()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_is_pointed_here_only_where_it_ends_one_process_alone() {
        for (said, score) in [(Some("1\n"), "0"), (Some("0\n"), "1000"), (None, "1000")] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("score");
            std::fs::write(&file, "0").unwrap();
            if let Some(said) = said {
                std::fs::write(dir.path().join("memory.oom.group"), said).unwrap();
            }
            offer(dir.path(), &file);
            assert_eq!(std::fs::read_to_string(&file).unwrap(), score, "{said:?}");
        }
    }

    #[test]
    fn what_is_reserved_at_the_beginning_is_known() {
        assert!(reserved().is_some_and(|bytes| bytes > 0));
    }

    #[test]
    fn a_small_container_sends_small_pieces() {
        let dir = tempfile::tempdir().unwrap();
        let piece = |said: &str| {
            std::fs::write(dir.path().join("memory.max"), said).unwrap();
            piece_within(limit(dir.path())) >> 20
        };
        assert_eq!(piece("max\n"), 16);
        assert_eq!(piece("4294967296\n"), 16);
        assert_eq!(piece("268435456\n"), 4);
        assert_eq!(piece("1048576\n"), 2);
        assert_eq!(limit(Path::new("/nowhere")), None);
    }
}
