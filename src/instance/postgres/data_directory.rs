//! Inspects a data directory (PGDATA) for its system identifier, major version and completeness.
//!
//! All functions only read files and do not need a running server.

use std::fs::Metadata;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use domicile_shared::files;

/// Holds the random identifier of the restore that created the data. Clones inherit the file.
pub const RESTORE_ID_FILE: &str = "domicile-restore-id";

/// Holds the system identifier from `initdb`, once a major version upgrade has assigned another.
/// Clones and backups inherit the file.
const ORIGIN_FILE: &str = "domicile-original-identifier";

/// The state of PGDATA on the volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeContent {
    /// PGDATA does not exist.
    Empty,
    /// A valid database cluster.
    Cluster(DatabaseCluster),
    /// The directory lacks both `PG_VERSION` and `pg_control`, so its origin cannot be determined.
    /// Holds the error message.
    Incomplete(String),
    /// The directory is unreadable or corrupt. Holds the error message.
    Unusable(String),
}

/// The identity of the database cluster in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseCluster {
    /// The major version from `PG_VERSION`.
    pub major: u32,
    /// See [`original_identifier`].
    pub system_identifier: String,
    /// Distinguishes the restores of one backup, which all keep its system identifier.
    pub restore_id: Option<String>,
    /// Whether `standby.signal` exists.
    pub standby: bool,
}

/// The remedy that is appended to errors about an unusable data directory.
pub const UNUSABLE_VOLUME_HINT: &str =
    "; the volume was not modified. Restore the volume, or delete the PVC and the pod";

/// Determines the state of the data directory `data`.
#[must_use]
pub fn inspect(data: &Path) -> VolumeContent {
    match std::fs::symlink_metadata(data) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return VolumeContent::Empty,
        Err(e) => return VolumeContent::Unusable(format!("failed to read the volume: {e}")),
        Ok(_) => {}
    }
    let read_error =
        |e: io::Error| VolumeContent::Unusable(format!("failed to read the volume: {e}"));
    let incomplete_message =
        |detail: &str| format!("the data directory (data/ on the volume) is incomplete: {detail}");
    let unusable = |detail: &str| {
        VolumeContent::Unusable(format!(
            "{}{UNUSABLE_VOLUME_HINT}",
            incomplete_message(detail)
        ))
    };
    let identifier = match original_identifier(data) {
        Ok(identifier) => identifier,
        Err(e) => return read_error(e),
    };
    let major = match files::read_bounded(&data.join("PG_VERSION"), 64) {
        Ok(Some(text)) => match String::from_utf8_lossy(&text).trim().parse() {
            Ok(major) => major,
            Err(_) => return unusable("PG_VERSION is invalid"),
        },
        Ok(None) if identifier.is_none() => {
            return VolumeContent::Incomplete(incomplete_message(
                "PG_VERSION and global/pg_control are missing",
            ));
        }
        Ok(None) => return unusable("PG_VERSION is missing"),
        Err(e) => return read_error(e),
    };
    let restore_id = match files::read_bounded(&data.join(RESTORE_ID_FILE), 64) {
        Ok(id) => id.map(|id| String::from_utf8_lossy(&id).into_owned()),
        Err(e) => return read_error(e),
    };
    match identifier {
        Some(system_identifier) => VolumeContent::Cluster(DatabaseCluster {
            major,
            system_identifier,
            restore_id,
            standby: data.join("standby.signal").exists(),
        }),
        None => unusable("global/pg_control is missing or truncated"),
    }
}

/// Reads the major version from `PG_VERSION`.
#[must_use]
pub fn major_version(data: &Path) -> Option<u32> {
    let text = files::read_bounded(&data.join("PG_VERSION"), 64).ok()??;
    String::from_utf8_lossy(&text).trim().parse().ok()
}

/// Reads the system identifier that the data had before any major version upgrade. It identifies the
/// store's data to its instances, workflows and restores.
pub fn original_identifier(data: &Path) -> io::Result<Option<String>> {
    let original = files::read_bounded(&data.join(ORIGIN_FILE), 64)?;
    let original = original.map(|id| String::from_utf8_lossy(&id).into_owned());
    Ok(system_identifier(data)?.map(|current| original.unwrap_or(current)))
}

/// Records that `new` was upgraded from `old`.
pub(crate) fn record_descent(old: &Path, new: &Path) -> io::Result<()> {
    let original = original_identifier(old)?.ok_or(io::ErrorKind::NotFound)?;
    files::replace_durably(&new.join(ORIGIN_FILE), original.as_bytes(), 0o600)
}

/// Reads the system identifier. In every PostgreSQL version it is the first eight bytes of
/// `pg_control`, in native byte order.
fn system_identifier(data: &Path) -> io::Result<Option<String>> {
    let bytes = files::read_bounded(&data.join("global/pg_control"), 64 << 10)?;
    let id = bytes
        .as_deref()
        .and_then(|b| b.first_chunk::<8>())
        .map(|b| u64::from_ne_bytes(*b))
        .filter(|id| *id != 0);
    Ok(id.map(|id| id.to_string()))
}

/// Returns the total size of the files under `dir`, in bytes. This can block for a long time on a
/// large directory.
#[must_use]
pub fn total_size(dir: &Path) -> u64 {
    let mut sum = 0;
    walk(dir, |_, meta| {
        if !meta.is_dir() {
            sum += meta.len();
        }
    });
    sum
}

/// Returns a hash of the file metadata under `dir`, which changes when any file does. This can
/// block for a long time on a large directory.
#[must_use]
pub fn fingerprint(dir: &Path) -> u64 {
    let mut sum = 0_u64;
    walk(dir, |path, meta| {
        let mut hasher = DefaultHasher::new();
        let ctime = (meta.ctime(), meta.ctime_nsec());
        (path, meta.ino(), meta.len(), ctime).hash(&mut hasher);
        // Addition makes the result independent of the traversal order.
        sum = sum.wrapping_add(hasher.finish());
    });
    sum
}

/// Calls `visitor` for every readable entry under `dir`, recursively.
fn walk(dir: &Path, mut visitor: impl FnMut(&Path, &Metadata)) {
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        let Ok(entries) = std::fs::read_dir(&dir) else {
            continue;
        };
        for entry in entries.flatten() {
            if let Ok(meta) = entry.metadata() {
                visitor(&entry.path(), &meta);
                if meta.is_dir() {
                    pending.push(entry.path());
                }
            }
        }
    }
}
