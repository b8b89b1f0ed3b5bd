//! Replaces files atomically, so that a crash leaves either the old or the new content, and reads
//! files with a size limit.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

/// Atomically replaces `path` with `bytes`. Once this returns, the new content survives a power
/// failure. An error never leaves a partially written file at `path`.
pub fn replace_durably(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let tmp = write_temp_file(path, bytes, mode)?;
    File::open(&tmp)?.sync_all()?;
    std::fs::rename(&tmp, path)?;
    sync_parent(path)
}

/// Atomically replaces `path` with `bytes`, without `fsync`. Intended for in-memory file systems.
/// After an error, the old content remains.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let tmp = write_temp_file(path, bytes, mode)?;
    std::fs::rename(&tmp, path)
}

/// Writes `bytes` to `PATH.tmp` with the Unix permissions `mode`, and returns that path.
fn write_temp_file(path: &Path, bytes: &[u8], mode: u32) -> io::Result<std::path::PathBuf> {
    let mut name = path
        .file_name()
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name"))?
        .to_owned();
    name.push(".tmp");
    let tmp = path.with_file_name(name);
    // A file left over from a crash may have a different mode, which opening it would not change.
    match std::fs::remove_file(&tmp) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&tmp)?;
    file.write_all(bytes)?;
    // The umask may have cleared some bits.
    file.set_permissions(std::fs::Permissions::from_mode(mode))?;
    Ok(tmp)
}

/// Makes a rename or removal in `path`'s directory durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

/// Returns a file's content, or `None` if the file does not exist. Fails if it is larger than
/// `limit` bytes.
pub fn read_bounded(path: &Path, limit: u64) -> io::Result<Option<Vec<u8>>> {
    use std::io::Read as _;
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e),
    };
    let mut bytes = Vec::new();
    file.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the file exceeds the size limit",
        ));
    }
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_sets_mode_and_ignores_stale_temp_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        std::fs::write(dir.path().join("key.tmp"), "half").unwrap();
        replace_durably(&path, b"whole", 0o600).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"whole");
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert_eq!(read_bounded(&path, 5).unwrap().unwrap(), b"whole");
        assert!(read_bounded(&path, 4).is_err());
        assert!(read_bounded(&dir.path().join("none"), 4).unwrap().is_none());
    }
}
