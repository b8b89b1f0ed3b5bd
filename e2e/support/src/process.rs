//! Prepares a test process for running real servers: drops root and creates temporary directories.

use std::fs::File;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::unistd::User;
use tempfile::TempDir;

/// The open `domicile` binary. A rerun of a test receives it as stdin, because a rerun that starts
/// without root cannot open it.
pub(crate) static DOMICILE_BINARY: OnceLock<File> = OnceLock::new();

/// The process-wide state of a test binary. Each test crate declares one as a `static`.
pub struct TestProcess {
    binary_path: &'static str,
    init: fn(Option<&User>),
    temp_root: OnceLock<PathBuf>,
}

impl TestProcess {
    /// `binary_path` is `CARGO_BIN_EXE_domicile`, which Cargo defines only for test crates.
    ///
    /// `init` runs once, before the process drops root. It receives the user that the process will
    /// become, or `None` if the process does not run as root.
    pub const fn new(binary_path: &'static str, init: fn(Option<&User>)) -> Self {
        Self {
            binary_path,
            init,
            temp_root: OnceLock::new(),
        }
    }

    /// Returns a path to the `domicile` binary. The path refers to an open file descriptor, so it
    /// still works after the process has dropped root and lost access to the build directory.
    ///
    /// Benchmarks set `DOMICILE_BINARY` to run the binary that is shipped in the image.
    pub fn domicile_binary(&self) -> PathBuf {
        let file = DOMICILE_BINARY.get_or_init(|| {
            let path = std::env::var("DOMICILE_BINARY").unwrap_or_else(|_| self.binary_path.into());
            File::open(&path).unwrap_or_else(|error| {
                let stdin = File::from(std::io::stdin().as_fd().try_clone_to_owned().unwrap());
                assert!(
                    stdin.metadata().unwrap().is_file(),
                    "failed to open {path}: {error}"
                );
                stdin
            })
        });
        format!("/proc/self/fd/{}", file.as_raw_fd()).into()
    }

    /// Creates a world-readable directory that is removed when the returned value is dropped. The
    /// first call drops root.
    pub fn temp_dir(&self) -> TempDir {
        let root = self.temp_root.get_or_init(|| {
            self.drop_root();
            create_temp_root()
        });
        let dir = TempDir::with_prefix_in("t", root).unwrap();
        let world_readable = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(dir.path(), world_readable).unwrap();
        dir
    }

    /// Switches the whole process to the `postgres` user if it runs as root, because PostgreSQL
    /// refuses to run as root.
    fn drop_root(&self) {
        self.domicile_binary();
        let user = nix::unistd::geteuid().is_root().then(|| {
            User::from_name("postgres")
                .unwrap()
                .expect("a user to run PostgreSQL as: install the package postgresql")
        });
        (self.init)(user.as_ref());
        if let Some(user) = user {
            nix::unistd::setgroups(&[]).unwrap();
            nix::unistd::setgid(user.gid).unwrap();
            nix::unistd::setuid(user.uid).unwrap();
        }
        // The new user may be unable to read the current directory, which the PostgreSQL binaries
        // resolve at startup.
        std::env::set_current_dir("/").unwrap();
    }
}

/// Creates the parent of this process's temporary directories.
///
/// Uses `/dev/shm` if `TMPDIR` is unset and more than 6 GiB are free: tests do not need to survive
/// a power loss, so commits need not wait for a disk.
fn create_temp_root() -> PathBuf {
    let shm = Path::new("/dev/shm");
    let free_bytes =
        nix::sys::statvfs::statvfs(shm).map_or(0, |s| s.blocks_available() * s.fragment_size());
    let base = if std::env::var_os("TMPDIR").is_none() && free_bytes > 6 << 30 {
        shm.to_owned()
    } else {
        std::env::temp_dir()
    };
    // Remove the directories that killed test processes left behind.
    let prefix = "domicile-test-";
    for entry in std::fs::read_dir(&base).unwrap().flatten() {
        if let Some(pid) = entry.file_name().to_string_lossy().strip_prefix(prefix)
            && !Path::new("/proc").join(pid).exists()
        {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
    let root = base.join(format!("{prefix}{}", std::process::id()));
    std::fs::create_dir_all(&root).unwrap();
    root
}
