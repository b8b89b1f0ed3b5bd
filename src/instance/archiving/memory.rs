//! Limits the memory of the archiver (the process that uploads WAL and base backups), which shares
//! a container with PostgreSQL.
//!
//! Since Kubernetes 1.28, an OOM kill on cgroup v2 takes down all processes of a container
//! (`memory.oom.group`), so a spike in the archiver would also kill PostgreSQL. If
//! `memory.oom.group` is off, the archiver makes itself the preferred OOM victim.

use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

const CGROUP_DIR: &str = "/sys/fs/cgroup";
/// Maximum size of a base backup chunk. Seven chunks are in memory at a time.
const MAX_CHUNK_BYTES: u64 = 16 << 20;
/// Minimum chunk size, because each chunk becomes an object.
const MIN_CHUNK_BYTES: u64 = 2 << 20;
/// How much the process may allocate beyond its initial size, which is more than it ever needs.
/// Past this limit an allocation fails, only the archiver exits, and the manager restarts it.
const MAX_HEAP_GROWTH_BYTES: u64 = 256 << 20;

/// By default, glibc keeps freed chunks in an arena for each thread, and a few backups reach that limit.
pub const GLIBC_TUNABLES: &str = "glibc.malloc.arena_max=1:glibc.malloc.mmap_threshold=0x800000:glibc.malloc.trim_threshold=0x2000000";

/// Sets the OOM score and the data size limit of this process.
pub fn apply_limits() {
    prefer_as_oom_victim(Path::new(CGROUP_DIR), Path::new("/proc/self/oom_score_adj"));
    let Some(reserved) = data_segment_bytes() else {
        return;
    };
    let hard = getrlimit(Resource::Data).maximum;
    let soft = reserved + MAX_HEAP_GROWTH_BYTES;
    let limit = Rlimit {
        current: Some(hard.map_or(soft, |hard| hard.min(soft))),
        maximum: hard,
    };
    if let Err(e) = setrlimit(Resource::Data, limit) {
        warn!(error = %e, "failed to set the memory limit of the archiver process");
    }
}

/// Returns the process's current `VmData`. It consists mostly of thread stacks, one per CPU, which
/// are barely used.
fn data_segment_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mut lines = status.lines();
    let kilobytes = lines.find_map(|line| line.strip_prefix("VmData:"))?;
    let kilobytes: u64 = kilobytes.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kilobytes << 10)
}

/// Makes the OOM killer choose this process first, unless that would kill the whole container.
fn prefer_as_oom_victim(cgroup_dir: &Path, score_path: &Path) {
    let oom_group = std::fs::read_to_string(cgroup_dir.join("memory.oom.group"));
    if !oom_group.is_ok_and(|content| content.trim() == "1") {
        let _ = std::fs::write(score_path, "1000");
    }
}

/// Returns the size of a base backup chunk for this container, in bytes.
pub fn chunk_size() -> usize {
    chunk_size_for_limit(container_memory_limit(Path::new(CGROUP_DIR)))
}

/// Returns the number of zstd worker threads, each of which needs about 8 MiB. With 0, the calling
/// thread compresses.
pub fn compression_threads() -> u32 {
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let affordable =
        container_memory_limit(Path::new(CGROUP_DIR)).unwrap_or(u64::MAX) / (512 << 20);
    u32::try_from(cores.min(affordable).min(4))
        .ok()
        .filter(|threads| *threads > 1)
        .unwrap_or(0)
}

/// Returns 1/64 of the memory limit, clamped to the allowed chunk sizes.
fn chunk_size_for_limit(limit: Option<u64>) -> usize {
    let size = limit.map_or(MAX_CHUNK_BYTES, |limit| limit / 64);
    usize::try_from(size.clamp(MIN_CHUNK_BYTES, MAX_CHUNK_BYTES)).unwrap_or(usize::MAX)
}

/// Returns the container's memory limit in bytes, or `None` if it has none.
fn container_memory_limit(cgroup_dir: &Path) -> Option<u64> {
    let files = ["memory.max", "memory/memory.limit_in_bytes"];
    let mut contents = files
        .iter()
        .filter_map(|file| std::fs::read_to_string(cgroup_dir.join(file)).ok());
    contents.next()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raises_oom_score_only_without_group_kill() {
        for (content, score) in [(Some("1\n"), "0"), (Some("0\n"), "1000"), (None, "1000")] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("score");
            std::fs::write(&file, "0").unwrap();
            if let Some(content) = content {
                std::fs::write(dir.path().join("memory.oom.group"), content).unwrap();
            }
            prefer_as_oom_victim(dir.path(), &file);
            assert_eq!(
                std::fs::read_to_string(&file).unwrap(),
                score,
                "{content:?}"
            );
        }
    }

    #[test]
    fn reads_data_segment_size() {
        assert!(data_segment_bytes().is_some_and(|bytes| bytes > 0));
    }

    #[test]
    fn chunk_size_scales_with_memory_limit() {
        let dir = tempfile::tempdir().unwrap();
        let chunk_mib = |content: &str| {
            std::fs::write(dir.path().join("memory.max"), content).unwrap();
            chunk_size_for_limit(container_memory_limit(dir.path())) >> 20
        };
        assert_eq!(chunk_mib("max\n"), 16);
        assert_eq!(chunk_mib("4294967296\n"), 16);
        assert_eq!(chunk_mib("268435456\n"), 4);
        assert_eq!(chunk_mib("1048576\n"), 2);
        assert_eq!(container_memory_limit(Path::new("/nowhere")), None);
    }
}
