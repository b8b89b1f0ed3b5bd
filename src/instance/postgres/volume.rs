//! Manages the layout of the data volume: PGDATA, staging directories, the lock, and the instance
//! manager's state files.
//!
//! A database cluster appears as `data/` only when it is complete: `initdb` and base backups write
//! to `data.new/`, and a rename publishes the result. Only [`publish_staged`] and
//! [`discard_pgdata`] move an existing `data/` away. Callers define the meaning of their state
//! files.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, Flock, FlockArg, RenameFlags};
use rand::Rng as _;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::data_directory::{self, VolumeContent};
use domicile_shared::files;

pub(crate) const DATA: &str = "data";
pub(crate) const FRESH: &str = "data.new";
/// Holds the replaced PGDATA on file systems that cannot exchange two directories atomically.
pub(crate) const OLD: &str = "data.old";
const STATE: &str = "state";

/// The progress of `pg_rewind`, recorded on the volume until the rewound instance has rejoined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rewind {
    /// `pg_rewind` has started to modify PGDATA, which is a mix of two histories.
    Begun,
    /// `pg_rewind` has finished. PGDATA is consistent once PostgreSQL has replayed its WAL.
    Done,
}

/// The state file that holds the [`RewindState`].
pub(crate) const REWIND: &str = "rewind.json";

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
        let state = root.join(STATE);
        std::fs::create_dir_all(&state)
            .with_context(|| format!("failed to write to the volume at {}", root.display()))?;
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(state.join("lock"))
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
    pub fn data(&self) -> PathBuf {
        self.root.join(DATA)
    }

    /// Returns the directory in which a new database cluster is built.
    #[must_use]
    pub fn fresh(&self) -> PathBuf {
        self.root.join(FRESH)
    }

    /// Returns the volume's mount point.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns whether an unfinished or replaced data directory exists next to PGDATA.
    #[must_use]
    pub fn leftover(&self) -> bool {
        self.fresh().exists() || self.root.join(OLD).exists()
    }

    /// Inspects PGDATA.
    #[must_use]
    pub fn content(&self) -> VolumeContent {
        read_content(&self.root)
    }

    /// Returns the free and total size of the volume, in bytes.
    pub fn space(&self) -> io::Result<(u64, u64)> {
        let s = nix::sys::statvfs::statvfs(&self.root)?;
        let unit = s.fragment_size();
        Ok((s.blocks_available() * unit, s.blocks() * unit))
    }

    /// Like [`Volume::space`], but counts temporary files of queries and of logical decoding as
    /// free. Returns `None` if the volume cannot be read, or if so many of those files changed
    /// during the measurement that they would be mistaken for data.
    #[must_use]
    pub fn space_without_temp_files(&self) -> Option<(u64, u64)> {
        let directories = ["base/pgsql_tmp", "pg_replslot"].map(|name| self.data().join(name));
        let temp_bytes = || -> u64 {
            directories
                .iter()
                .map(|d| data_directory::bytes_of(d))
                .sum()
        };
        let before = temp_bytes();
        let (free, size) = self.space().ok()?;
        let stable = temp_bytes().abs_diff(before) <= size / 100;
        stable.then(|| (free.saturating_add(before).min(size), size))
    }

    /// Returns the volume's identity, and generates and stores one if there is none.
    pub fn identity(&self) -> anyhow::Result<VolumeIdentity> {
        if let Some(identity) = self.recall("identity.json")? {
            return Ok(identity);
        }
        // No vowels, so that an ID never spells a word, and no easily confused characters.
        const LETTERS: &[u8] = b"23456789bcdfghjkmnpqrstvwxz";
        let mut rng = rand::rng();
        let identity = VolumeIdentity {
            id: (0..5)
                .filter_map(|_| LETTERS.get(rng.random_range(0..LETTERS.len())))
                .map(|b| char::from(*b))
                .collect(),
        };
        self.remember("identity.json", &identity)?;
        Ok(identity)
    }

    /// Removes the identity, so that the volume's content counts as a different data copy from now
    /// on.
    pub fn forget_identity(&self) -> io::Result<()> {
        match std::fs::remove_file(self.root.join(STATE).join("identity.json")) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }

    /// Returns the stored identity, or `None` if it is missing or unreadable.
    #[must_use]
    pub fn known_identity(&self) -> Option<VolumeIdentity> {
        self.recall("identity.json").ok().flatten()
    }

    /// Durably writes `value` as JSON to `state/{name}`.
    pub fn remember<T: Serialize>(&self, name: &str, fact: &T) -> anyhow::Result<()> {
        remember(&self.root, name, fact)
    }

    /// Reads the JSON file `state/{name}`. Returns `None` if it does not exist.
    pub fn recall<T: DeserializeOwned>(&self, name: &str) -> anyhow::Result<Option<T>> {
        let path = self.root.join(STATE).join(name);
        let Some(bytes) = files::read_bounded(&path, 4 << 20)? else {
            return Ok(None);
        };
        let fact = serde_json::from_slice(&bytes)
            .with_context(|| format!("failed to parse {STATE}/{name} on the volume"))?;
        Ok(Some(fact))
    }
}

/// Returns the state of a rewind, if one was started. An unparsable file is conservatively treated
/// as [`RewindState::Started`].
pub fn rewind(root: &Path) -> io::Result<Option<Rewind>> {
    let mark = files::read_bounded(&root.join(STATE).join(REWIND), 64)?;
    Ok(mark.map(|mark| serde_json::from_slice(&mark).unwrap_or(Rewind::Begun)))
}

/// Durably removes the rewind marker, so that PGDATA counts as an ordinary data directory.
pub fn forget_rewind(root: &Path) -> io::Result<()> {
    let path = root.join(STATE).join(REWIND);
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e),
        Ok(()) => files::sync_parent(&path),
    }
}

/// Like [`Volume::write_state`], for use on a blocking thread.
pub fn remember<T: Serialize>(root: &Path, name: &str, fact: &T) -> anyhow::Result<()> {
    let bytes = serde_json::to_vec(fact)?;
    files::replace_durably(&root.join(STATE).join(name), &bytes, 0o600)
        .with_context(|| format!("failed to write {STATE}/{name} on the volume"))
}

/// Inspects the PGDATA of the volume at `root`. An interrupted rewind makes it incomplete.
#[must_use]
pub fn read_content(root: &Path) -> VolumeContent {
    let content = data_directory::inspect(&root.join(DATA));
    if !matches!(content, VolumeContent::Cluster(_)) {
        return content;
    }
    match rewind(root) {
        Ok(Some(Rewind::Begun)) => VolumeContent::Remains(
            "the data directory (data/ on the volume) is incomplete: a rewind did not finish"
                .to_owned(),
        ),
        Ok(_) => content,
        // Not `VolumeContent::Remains`: that state is reported to the other instances, and the data
        // can never be used again afterwards.
        Err(e) => VolumeContent::Unusable(format!("failed to read the volume: {e}")),
    }
}

/// Removes unfinished and replaced data directories. This can take long, so call it on a blocking
/// thread.
pub fn clear_leftover(root: &Path) -> io::Result<()> {
    for leftover in [FRESH, OLD] {
        match std::fs::remove_dir_all(root.join(leftover)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
    }
    files::sync_parent(&root.join(FRESH))
}

/// Makes the completed `data.new` the PGDATA. An existing PGDATA is atomically exchanged with it
/// and becomes a leftover.
pub fn finish(root: &Path) -> io::Result<()> {
    let (fresh, data) = (root.join(FRESH), root.join(DATA));
    // `initdb` and `pg_basebackup` have synced their files, but the directory entry of
    // `standby.signal` is not synced yet.
    File::open(&fresh)?.sync_all()?;
    if data.exists() {
        let exchanged = nix::fcntl::renameat2(
            AT_FDCWD,
            &fresh,
            AT_FDCWD,
            &data,
            RenameFlags::RENAME_EXCHANGE,
        );
        match exchanged {
            // The file system cannot exchange directories. Use two renames, each of which leaves
            // only complete directories.
            Err(Errno::EINVAL | Errno::ENOSYS | Errno::EOPNOTSUPP) => {
                std::fs::rename(&data, root.join(OLD))?;
                std::fs::rename(&fresh, &data)?;
            }
            other => other?,
        }
    } else {
        std::fs::rename(&fresh, &data)?;
    }
    files::sync_parent(&data)
}

/// Renames an existing PGDATA to a leftover, so that a crash during its removal cannot leave a
/// partial `data/`.
pub fn aside(root: &Path) -> io::Result<()> {
    let data = root.join(DATA);
    if data.exists() {
        std::fs::rename(&data, root.join(FRESH))?;
        files::sync_parent(&data)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(dir: &Path, id: u64) {
        std::fs::create_dir_all(dir.join("global")).unwrap();
        std::fs::write(dir.join("PG_VERSION"), "17\n").unwrap();
        std::fs::write(dir.join("global/pg_control"), id.to_ne_bytes()).unwrap();
    }

    #[test]
    fn what_a_volume_holds() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        assert_eq!(volume.content(), VolumeContent::Empty);
        std::fs::create_dir(volume.data()).unwrap();
        assert!(matches!(volume.content(), VolumeContent::Remains(_)));
        cluster(&volume.data(), 7);
        std::fs::remove_file(volume.data().join("PG_VERSION")).unwrap();
        assert!(matches!(volume.content(), VolumeContent::Unusable(_)));
        std::fs::write(volume.data().join("PG_VERSION"), "new").unwrap();
        assert!(matches!(volume.content(), VolumeContent::Unusable(_)));
        cluster(&volume.data(), 7);
        let VolumeContent::Cluster(c) = volume.content() else {
            panic!()
        };
        assert_eq!(
            (c.major, c.system_identifier.as_str(), c.standby),
            (17, "7", false)
        );
        std::fs::write(volume.data().join("standby.signal"), "").unwrap();
        assert!(matches!(volume.content(), VolumeContent::Cluster(c) if c.standby));
        std::fs::write(volume.data().join("global/pg_control"), "abc").unwrap();
        assert!(matches!(volume.content(), VolumeContent::Unusable(_)));
    }

    #[test]
    fn half_a_rewound_copy_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        cluster(&volume.data(), 7);
        let is_whole = || matches!(volume.content(), VolumeContent::Cluster(_));
        let before = data_directory::trace(&volume.data());
        volume.remember(REWIND, &Rewind::Begun).unwrap();
        assert!(matches!(volume.content(), VolumeContent::Remains(_)));
        assert_eq!(data_directory::trace(&volume.data()), before);
        std::fs::write(volume.data().join("global/pg_control"), "another").unwrap();
        assert_ne!(data_directory::trace(&volume.data()), before);
        cluster(&volume.data(), 7);
        volume.remember(REWIND, &Rewind::Done).unwrap();
        assert!(is_whole());
        let mark = dir.path().join(STATE).join(REWIND);
        std::fs::write(&mark, "{").unwrap();
        assert!(
            matches!(volume.content(), VolumeContent::Remains(_)),
            "torn"
        );
        forget_rewind(dir.path()).unwrap();
        assert!(is_whole());
        // A read error must not cause the data to be discarded.
        std::fs::create_dir(&mark).unwrap();
        assert!(matches!(volume.content(), VolumeContent::Unusable(_)));
    }

    #[test]
    fn a_copy_replaces_another_in_one_step() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        let id = |c: VolumeContent| match c {
            VolumeContent::Cluster(c) => c.system_identifier,
            other => panic!("{other:?}"),
        };
        cluster(&volume.fresh(), 1);
        finish(dir.path()).unwrap();
        assert_eq!(id(volume.content()), "1");
        assert!(!volume.leftover());
        cluster(&volume.fresh(), 2);
        finish(dir.path()).unwrap();
        assert_eq!(id(volume.content()), "2");
        assert_eq!(id(data_directory::inspect(&volume.fresh())), "1");
        clear_leftover(dir.path()).unwrap();
        assert!(!volume.leftover());
        aside(dir.path()).unwrap();
        assert_eq!(volume.content(), VolumeContent::Empty);
        assert!(volume.leftover());
    }

    #[test]
    fn facts_and_identity_stay() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        assert!(volume.known_identity().is_none());
        let id = volume.identity().unwrap();
        assert_eq!(id.id.len(), 5);
        assert_eq!(volume.identity().unwrap(), id);
        drop(volume);
        assert_eq!(Volume::open(dir.path()).unwrap().known_identity(), Some(id));
    }

    #[test]
    fn one_manager_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let first = Volume::open(dir.path()).unwrap();
        let refused = Volume::open(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("another instance manager"), "{refused}");
        drop(first);
        Volume::open(dir.path()).unwrap();
    }
}
