//! Stores the failover agent's election state (its latest vote, accepted configuration and WAL
//! history) on the data volume, so that the instance keeps its votes across a restart.
//!
//! The state is written in place, alternating between two preallocated files. A full disk therefore
//! cannot prevent a vote, and a torn write cannot destroy the previous state. A write returns only
//! after an fsync, and a checksum detects torn files.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use domicile_failover::PersistentState;
use domicile_shared::files;

/// Size of each file, in bytes. A state with nine voters takes a few kilobytes, and a full history
/// of eras (the WAL ranges of past primaries) about ten more. The size also accommodates states
/// from earlier versions, which kept all eras.
const FILE_SIZE: usize = 256 << 10;
const FILE_NAMES: [&str; 2] = ["failover-a.json", "failover-b.json"];
const DIGEST_HEX_LEN: usize = 64;

/// The pair of files that hold the voter's state.
#[derive(Debug)]
pub struct StateFile {
    dir: PathBuf,
    seq: u64,
}

#[derive(Serialize, Deserialize)]
struct StateRecord {
    seq: u64,
    state: PersistentState<String>,
}

impl StateFile {
    /// Opens the files in `dir`, and returns the most recent state, if any.
    ///
    /// A corrupt file is ignored if the other one holds a valid state. Otherwise it is an error,
    /// because this instance could contradict a vote that it has already cast.
    pub fn open(dir: &Path) -> anyhow::Result<(Self, Option<PersistentState<String>>)> {
        let mut newest: Option<StateRecord> = None;
        let mut torn = 0;
        for name in FILE_NAMES {
            let path = dir.join(name);
            match read_state_file(&path)? {
                FileContent::Valid(record) => {
                    if newest.as_ref().is_none_or(|n| n.seq < record.seq) {
                        newest = Some(*record);
                    }
                }
                FileContent::Blank => {}
                FileContent::Torn => torn += 1,
            }
            preallocate(&path)?;
        }
        if newest.is_none() && torn > 0 {
            bail!(
                "the election state on the volume ({}, {}) is corrupt, so this instance cannot join the store; delete its PVC and pod \
                 to re-clone it from another instance",
                FILE_NAMES[0],
                FILE_NAMES[1]
            );
        }
        let seq = newest.as_ref().map_or(0, |n| n.seq);
        let file = Self {
            dir: dir.to_owned(),
            seq,
        };
        Ok((file, newest.map(|n| n.state)))
    }

    /// Deletes both files and recreates them with `state`.
    pub(super) fn recreate(dir: &Path, state: &PersistentState<String>) -> anyhow::Result<()> {
        for name in FILE_NAMES {
            match std::fs::remove_file(dir.join(name)) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e.into()),
                _ => {}
            }
        }
        Self::open(dir)?.0.write(state)
    }

    /// Writes the state durably. If the write fails, the previous state remains intact.
    pub fn write(&mut self, state: &PersistentState<String>) -> anyhow::Result<()> {
        let seq = self.seq + 1;
        let body = serde_json::to_vec(&StateRecord {
            seq,
            state: state.clone(),
        })?;
        if body.len() + DIGEST_HEX_LEN + 2 > FILE_SIZE {
            bail!("the election state exceeds the size of its file");
        }
        let mut bytes = hex::encode(Sha256::digest(&body)).into_bytes();
        bytes.push(b'\n');
        bytes.extend_from_slice(&body);
        bytes.push(b'\n');
        // Overwrite in place, so that no new blocks are needed.
        let name = FILE_NAMES[usize::from(seq.is_multiple_of(2))];
        let mut file = OpenOptions::new()
            .write(true)
            .open(self.dir.join(name))
            .with_context(|| format!("failed to open {name}"))?;
        file.seek(SeekFrom::Start(0))?;
        file.write_all(&bytes)?;
        file.sync_data()
            .with_context(|| format!("failed to write {name}"))?;
        self.seq = seq;
        Ok(())
    }
}

/// Extends the file to its full size, so that later writes need no free space.
fn preallocate(path: &Path) -> anyhow::Result<()> {
    let size = std::fs::metadata(path).map_or(0, |m| m.len());
    if size >= FILE_SIZE as u64 {
        return Ok(());
    }
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
        .with_context(|| format!("failed to create {}", path.display()))?;
    let missing = FILE_SIZE.saturating_sub(usize::try_from(size)?);
    file.write_all(&vec![b'\n'; missing])?;
    file.sync_all()?;
    files::sync_parent(path)?;
    Ok(())
}

enum FileContent {
    Valid(Box<StateRecord>),
    Blank,
    Torn,
}

fn read_state_file(path: &Path) -> anyhow::Result<FileContent> {
    let mut bytes = Vec::new();
    match File::open(path) {
        Ok(file) => file.take(2 * FILE_SIZE as u64).read_to_end(&mut bytes)?,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(FileContent::Blank),
        Err(e) => return Err(e).with_context(|| format!("failed to read {}", path.display())),
    };
    let mut lines = bytes.split(|b| *b == b'\n');
    let digest = lines.next().unwrap_or_default();
    if digest.is_empty() {
        return Ok(FileContent::Blank);
    }
    let body = lines.next().unwrap_or_default();
    if hex::encode(Sha256::digest(body)).as_bytes() != digest {
        return Ok(FileContent::Torn);
    }
    Ok(
        serde_json::from_slice(body).map_or(FileContent::Torn, |record| {
            FileContent::Valid(Box::new(record))
        }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(promised: u64) -> PersistentState<String> {
        PersistentState {
            promised,
            ..PersistentState::default()
        }
    }

    #[test]
    fn reopen_returns_last_written_state() {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, initial) = StateFile::open(dir.path()).unwrap();
        assert!(initial.is_none());
        for promised in 1..=5 {
            file.write(&state(promised)).unwrap();
            let (reopened, last) = StateFile::open(dir.path()).unwrap();
            assert_eq!((reopened.seq, last), (promised, Some(state(promised))));
        }
    }

    #[test]
    fn reads_full_history_written_by_earlier_version() {
        let dir = tempfile::tempdir().unwrap();
        let eras: Vec<_> = (0..3_000)
            .map(|n| {
                format!(
                    r#"{{"term":{},"timeline":{},"start":{}}}"#,
                    n + 1,
                    n + 1,
                    n * 16
                )
            })
            .collect();
        let body = format!(
            r#"{{"seq":7,"state":{{"promised":3001,"coordinator":"s-2/b","configuration":{{"term":3000,"version":2,"primary":"s-1/a","voters":["s-1/a","s-2/b"],"witness":null,"sync":{{"members":["s-2/b"],"acks":1}},"durability":"Required","may_be_primary":["s-1/a"]}},"rebuilding":true,"history":[{}]}}}}"#,
            eras.join(",")
        );
        let text = format!("{}\n{body}\n", hex::encode(Sha256::digest(body.as_bytes())));
        std::fs::write(dir.path().join(FILE_NAMES[0]), text).unwrap();
        let (file, last) = StateFile::open(dir.path()).unwrap();
        let last = last.unwrap();
        assert_eq!(
            (file.seq, last.promised, last.term_version()),
            (7, 3001, (3000, 2))
        );
        assert!(last.rebuilding);
        assert_eq!(last.history.len(), 3_000);
    }

    #[test]
    fn torn_write_falls_back_to_other_file() {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, _) = StateFile::open(dir.path()).unwrap();
        file.write(&state(1)).unwrap();
        file.write(&state(2)).unwrap();
        // Each file now holds one of the two states.
        for name in FILE_NAMES {
            let path = dir.path().join(name);
            let intact = std::fs::read(&path).unwrap();
            let mut torn = intact.clone();
            torn[80] ^= 1;
            std::fs::write(&path, torn).unwrap();
            let (_, last) = StateFile::open(dir.path()).unwrap();
            assert!(last.unwrap().promised >= 1);
            std::fs::write(&path, intact).unwrap();
        }
        for name in FILE_NAMES {
            std::fs::write(dir.path().join(name), "nonsense\n{}\n").unwrap();
        }
        let error = StateFile::open(dir.path()).unwrap_err().to_string();
        assert!(error.contains("is corrupt"), "{error}");
    }
}
