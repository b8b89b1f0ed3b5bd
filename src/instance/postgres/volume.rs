//! Manages the layout of an instance's data volume (its PVC): PGDATA, staging directories, the lock
//! file, and the state files of the instance manager.
//!
//! A database cluster appears as `data/` only when it is complete: `initdb` and base backups write
//! to `data.new/`, and a rename publishes the result. Only [`publish_staged`] and
//! [`discard_pgdata`] move an existing `data/` away. Callers define the meaning of their state
//! files.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, FallocateFlags, Flock, FlockArg, RenameFlags};
use rand::Rng as _;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::data_directory::{self, VolumeContent};
use domicile_shared::files;

pub(crate) const DATA_DIR: &str = "data";
pub(crate) const STAGING_DIR: &str = "data.new";
/// Holds the replaced PGDATA on file systems that cannot exchange two directories atomically.
pub(crate) const OLD_DATA_DIR: &str = "data.old";
const STATE_DIR: &str = "state";
/// See [`super::volume_space`].
const RESERVE_FILE: &str = "state/reserve";

/// The progress of `pg_rewind`, recorded on the volume until the rewound instance has rejoined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewindState {
    /// `pg_rewind` has started to modify PGDATA, which is a mix of two histories.
    #[serde(rename = "Begun")]
    Started,
    /// `pg_rewind` has finished. PGDATA is consistent once PostgreSQL has replayed its WAL.
    Done,
}

/// The state file that holds the [`RewindState`].
pub(crate) const REWIND_FILE: &str = "rewind.json";

/// The data volume, locked for exclusive use by this process.
#[derive(Debug)]
pub struct Volume {
    root: PathBuf,
    // Two pods can mount one ReadWriteOnce volume if they are on the same node.
    _lock: Flock<File>,
}

/// The identity of a volume's content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeIdentity {
    /// A random ID. A different ID under the same instance name means a different volume.
    pub id: String,
}

impl Volume {
    /// Opens and locks the volume.
    ///
    /// Fails if the volume is not writable, or if another instance manager holds the lock.
    pub fn open(root: &Path) -> anyhow::Result<Self> {
        let state_dir = root.join(STATE_DIR);
        std::fs::create_dir_all(&state_dir)
            .with_context(|| format!("failed to write to the volume at {}", root.display()))?;
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(state_dir.join("lock"))
            .context("failed to open the lock file of the volume")?;
        let lock = Flock::lock(lock, FlockArg::LockExclusiveNonblock)
            .map_err(|(_, e)| e)
            .context("another instance manager is using this volume")?;
        Ok(Self {
            root: root.to_owned(),
            _lock: lock,
        })
    }

    #[must_use]
    pub fn pgdata(&self) -> PathBuf {
        self.root.join(DATA_DIR)
    }

    /// Returns the directory in which a new database cluster is built.
    #[must_use]
    pub fn staging_dir(&self) -> PathBuf {
        self.root.join(STAGING_DIR)
    }

    /// Returns the volume's mount point.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns whether an unfinished or replaced data directory exists next to PGDATA.
    #[must_use]
    pub fn has_leftovers(&self) -> bool {
        self.staging_dir().exists() || self.root.join(OLD_DATA_DIR).exists()
    }

    /// Inspects PGDATA.
    #[must_use]
    pub fn content(&self) -> VolumeContent {
        read_content(&self.root)
    }

    /// Returns the volume's `(free, total)` size, in bytes.
    pub fn space(&self) -> io::Result<(u64, u64)> {
        let stats = nix::sys::statvfs::statvfs(&self.root)?;
        let block_size = stats.fragment_size();
        Ok((
            stats.blocks_available() * block_size,
            stats.blocks() * block_size,
        ))
    }

    /// Like [`Volume::space`], but counts temporary files of queries and of logical decoding as
    /// free. Returns `None` if the volume cannot be read, or if so many of those files changed
    /// during the measurement that they would be mistaken for data.
    #[must_use]
    pub fn space_without_temp_files(&self) -> Option<(u64, u64)> {
        let directories = ["base/pgsql_tmp", "pg_replslot"].map(|name| self.pgdata().join(name));
        let temp_bytes = || -> u64 {
            directories
                .iter()
                .map(|d| data_directory::total_size(d))
                .sum()
        };
        let before = temp_bytes();
        let (free, size) = self.space().ok()?;
        let stable = temp_bytes().abs_diff(before) <= size / 100;
        stable.then(|| (free.saturating_add(before).min(size), size))
    }

    /// Returns the space that the reserve file occupies, in bytes.
    #[must_use]
    pub fn reserved_bytes(&self) -> u64 {
        std::fs::metadata(self.root.join(RESERVE_FILE)).map_or(0, |file| file.blocks() * 512)
    }

    /// Grows the reserve file to `bytes`, or releases its space if that is zero.
    pub fn set_reserve(&self, bytes: u64) -> io::Result<()> {
        let file = File::options()
            .create(true)
            .write(true)
            .truncate(bytes == 0)
            .open(self.root.join(RESERVE_FILE))?;
        if bytes > 0 {
            let length = i64::try_from(bytes).map_err(io::Error::other)?;
            nix::fcntl::fallocate(&file, FallocateFlags::empty(), 0, length)?;
        }
        Ok(())
    }

    /// Returns the volume's identity, and generates and stores one if there is none.
    pub fn ensure_identity(&self) -> anyhow::Result<VolumeIdentity> {
        if let Some(identity) = self.read_state("identity.json")? {
            return Ok(identity);
        }
        // No vowels, so that an ID never spells a word, and no easily confused characters.
        const ALPHABET: &[u8] = b"23456789bcdfghjkmnpqrstvwxz";
        let mut rng = rand::rng();
        let identity = VolumeIdentity {
            id: (0..5)
                .filter_map(|_| ALPHABET.get(rng.random_range(0..ALPHABET.len())))
                .map(|b| char::from(*b))
                .collect(),
        };
        self.write_state("identity.json", &identity)?;
        Ok(identity)
    }

    /// Removes the identity, so that the volume's content counts as a different data copy from now
    /// on.
    pub fn remove_identity(&self) -> io::Result<()> {
        match std::fs::remove_file(self.root.join(STATE_DIR).join("identity.json")) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Returns the stored identity, or `None` if it is missing or unreadable.
    #[must_use]
    pub fn stored_identity(&self) -> Option<VolumeIdentity> {
        self.read_state("identity.json").ok().flatten()
    }

    /// Durably writes `value` as JSON to `state/{name}`.
    pub fn write_state<T: Serialize>(&self, name: &str, value: &T) -> anyhow::Result<()> {
        write_state(&self.root, name, value)
    }

    /// Reads the JSON file `state/{name}`. Returns `None` if it does not exist.
    pub fn read_state<T: DeserializeOwned>(&self, name: &str) -> anyhow::Result<Option<T>> {
        let path = self.root.join(STATE_DIR).join(name);
        let Some(bytes) = files::read_bounded(&path, 4 << 20)? else {
            return Ok(None);
        };
        let value = serde_json::from_slice(&bytes)
            .with_context(|| format!("failed to parse {STATE_DIR}/{name} on the volume"))?;
        Ok(Some(value))
    }
}

/// Returns the state of a rewind, if one was started. An unparsable file is conservatively treated
/// as [`RewindState::Started`].
pub fn read_rewind_state(root: &Path) -> io::Result<Option<RewindState>> {
    let bytes = files::read_bounded(&root.join(STATE_DIR).join(REWIND_FILE), 64)?;
    Ok(bytes.map(|bytes| serde_json::from_slice(&bytes).unwrap_or(RewindState::Started)))
}

/// Durably removes the rewind marker, so that PGDATA counts as an ordinary data directory.
pub fn clear_rewind_state(root: &Path) -> io::Result<()> {
    let path = root.join(STATE_DIR).join(REWIND_FILE);
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e),
        Ok(()) => files::sync_parent(&path),
    }
}

/// Like [`Volume::write_state`], for use on a blocking thread.
pub fn write_state<T: Serialize>(root: &Path, name: &str, value: &T) -> anyhow::Result<()> {
    let bytes = serde_json::to_vec(value)?;
    files::replace_durably(&root.join(STATE_DIR).join(name), &bytes, 0o600)
        .with_context(|| format!("failed to write {STATE_DIR}/{name} on the volume"))
}

/// Inspects the PGDATA of the volume at `root`. An interrupted rewind makes it incomplete.
#[must_use]
pub fn read_content(root: &Path) -> VolumeContent {
    let content = data_directory::inspect(&root.join(DATA_DIR));
    if !matches!(content, VolumeContent::Cluster(_)) {
        return content;
    }
    match read_rewind_state(root) {
        Ok(Some(RewindState::Started)) => VolumeContent::Incomplete(
            "the data directory (data/ on the volume) is incomplete: a rewind did not finish"
                .to_owned(),
        ),
        Ok(_) => content,
        // Not `VolumeContent::Incomplete`: that state is reported to the other instances, and the
        // data can never be used again afterwards.
        Err(e) => VolumeContent::Unusable(format!("failed to read the volume: {e}")),
    }
}

/// Removes unfinished and replaced data directories. This can take long, so call it on a blocking
/// thread.
pub fn remove_leftovers(root: &Path) -> io::Result<()> {
    for leftover in [STAGING_DIR, OLD_DATA_DIR] {
        match std::fs::remove_dir_all(root.join(leftover)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
    }
    files::sync_parent(&root.join(STAGING_DIR))
}

/// Makes the completed `data.new` the PGDATA. An existing PGDATA is atomically exchanged with it
/// and becomes a leftover.
pub fn publish_staged(root: &Path) -> io::Result<()> {
    let (staged, pgdata) = (root.join(STAGING_DIR), root.join(DATA_DIR));
    // `initdb` and `pg_basebackup` have synced their files, but the directory entry of
    // `standby.signal` is not synced yet.
    File::open(&staged)?.sync_all()?;
    if pgdata.exists() {
        let exchanged = nix::fcntl::renameat2(
            AT_FDCWD,
            &staged,
            AT_FDCWD,
            &pgdata,
            RenameFlags::RENAME_EXCHANGE,
        );
        match exchanged {
            // The file system cannot exchange directories. Use two renames, each of which leaves
            // only complete directories.
            Err(Errno::EINVAL | Errno::ENOSYS | Errno::EOPNOTSUPP) => {
                std::fs::rename(&pgdata, root.join(OLD_DATA_DIR))?;
                std::fs::rename(&staged, &pgdata)?;
            }
            other => other?,
        }
    } else {
        std::fs::rename(&staged, &pgdata)?;
    }
    files::sync_parent(&pgdata)
}

/// Renames an existing PGDATA to a leftover, so that a crash during its removal cannot leave a
/// partial `data/`.
pub fn discard_pgdata(root: &Path) -> io::Result<()> {
    let pgdata = root.join(DATA_DIR);
    if pgdata.exists() {
        std::fs::rename(&pgdata, root.join(STAGING_DIR))?;
        files::sync_parent(&pgdata)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_fake_cluster(dir: &Path, id: u64) {
        std::fs::create_dir_all(dir.join("global")).unwrap();
        std::fs::write(dir.join("PG_VERSION"), "17\n").unwrap();
        std::fs::write(dir.join("global/pg_control"), id.to_ne_bytes()).unwrap();
    }

    #[test]
    fn classifies_volume_content() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        assert_eq!(volume.content(), VolumeContent::Empty);
        std::fs::create_dir(volume.pgdata()).unwrap();
        assert!(matches!(volume.content(), VolumeContent::Incomplete(_)));
        write_fake_cluster(&volume.pgdata(), 7);
        std::fs::remove_file(volume.pgdata().join("PG_VERSION")).unwrap();
        assert!(matches!(volume.content(), VolumeContent::Unusable(_)));
        std::fs::write(volume.pgdata().join("PG_VERSION"), "new").unwrap();
        assert!(matches!(volume.content(), VolumeContent::Unusable(_)));
        write_fake_cluster(&volume.pgdata(), 7);
        let VolumeContent::Cluster(c) = volume.content() else {
            panic!()
        };
        assert_eq!(
            (c.major, c.system_identifier.as_str(), c.standby),
            (17, "7", false)
        );
        std::fs::write(volume.pgdata().join("standby.signal"), "").unwrap();
        assert!(matches!(volume.content(), VolumeContent::Cluster(c) if c.standby));
        std::fs::write(volume.pgdata().join("global/pg_control"), "abc").unwrap();
        assert!(matches!(volume.content(), VolumeContent::Unusable(_)));
    }

    #[test]
    fn treats_interrupted_rewind_as_incomplete_data() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        write_fake_cluster(&volume.pgdata(), 7);
        let is_complete = || matches!(volume.content(), VolumeContent::Cluster(_));
        let before = data_directory::fingerprint(&volume.pgdata());
        volume
            .write_state(REWIND_FILE, &RewindState::Started)
            .unwrap();
        assert!(matches!(volume.content(), VolumeContent::Incomplete(_)));
        assert_eq!(data_directory::fingerprint(&volume.pgdata()), before);
        std::fs::write(volume.pgdata().join("global/pg_control"), "another").unwrap();
        assert_ne!(data_directory::fingerprint(&volume.pgdata()), before);
        write_fake_cluster(&volume.pgdata(), 7);
        volume.write_state(REWIND_FILE, &RewindState::Done).unwrap();
        assert!(is_complete());
        let marker = dir.path().join(STATE_DIR).join(REWIND_FILE);
        std::fs::write(&marker, "{").unwrap();
        assert!(
            matches!(volume.content(), VolumeContent::Incomplete(_)),
            "torn"
        );
        clear_rewind_state(dir.path()).unwrap();
        assert!(is_complete());
        // A read error must not cause the data to be discarded.
        std::fs::create_dir(&marker).unwrap();
        assert!(matches!(volume.content(), VolumeContent::Unusable(_)));
    }

    #[test]
    fn replaces_pgdata_atomically() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        let id = |c: VolumeContent| match c {
            VolumeContent::Cluster(c) => c.system_identifier,
            other => panic!("{other:?}"),
        };
        write_fake_cluster(&volume.staging_dir(), 1);
        publish_staged(dir.path()).unwrap();
        assert_eq!(id(volume.content()), "1");
        assert!(!volume.has_leftovers());
        write_fake_cluster(&volume.staging_dir(), 2);
        publish_staged(dir.path()).unwrap();
        assert_eq!(id(volume.content()), "2");
        assert_eq!(id(data_directory::inspect(&volume.staging_dir())), "1");
        remove_leftovers(dir.path()).unwrap();
        assert!(!volume.has_leftovers());
        discard_pgdata(dir.path()).unwrap();
        assert_eq!(volume.content(), VolumeContent::Empty);
        assert!(volume.has_leftovers());
    }

    #[test]
    fn persists_identity_across_reopen() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        assert!(volume.stored_identity().is_none());
        let id = volume.ensure_identity().unwrap();
        assert_eq!(id.id.len(), 5);
        assert_eq!(volume.ensure_identity().unwrap(), id);
        drop(volume);
        assert_eq!(
            Volume::open(dir.path()).unwrap().stored_identity(),
            Some(id)
        );
    }

    #[test]
    fn rejects_second_instance_manager() {
        let dir = tempfile::tempdir().unwrap();
        let first = Volume::open(dir.path()).unwrap();
        let error = Volume::open(dir.path()).unwrap_err().to_string();
        assert!(error.contains("another instance manager"), "{error}");
        drop(first);
        Volume::open(dir.path()).unwrap();
    }
}
