//! Helpers shared by the tests that run real servers: dropping root, temporary directories,
//! certificates and polling.
//!
//! Tests should poll for a condition with a deadline instead of sleeping for a guessed duration.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Once, OnceLock};
use std::time::{Duration, Instant};

use nix::unistd::User;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair,
};
use tempfile::TempDir;

/// The deadline for every polled condition. It is generous so that an overloaded machine does not
/// cause failures.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(240);
/// The minimum and maximum poll interval. The interval grows with the time already waited, because
/// polling takes CPU time from the awaited work.
const POLL_INTERVAL_BOUNDS: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(250)];

/// Polls until `condition` is true and returns the time that took. Panics after [`WAIT_TIMEOUT`].
pub async fn wait_until<F: AsyncFnMut() -> bool>(description: &str, condition: F) -> Duration {
    let start = Instant::now();
    assert!(
        poll_until(condition).await,
        "timed out waiting until {description}"
    );
    start.elapsed()
}

/// Polls until `condition` is true. Returns false if [`WAIT_TIMEOUT`] expires first.
pub async fn poll_until<F: AsyncFnMut() -> bool>(mut condition: F) -> bool {
    let start = Instant::now();
    while !condition().await {
        let elapsed = start.elapsed();
        if elapsed >= WAIT_TIMEOUT {
            return false;
        }
        tokio::time::sleep((elapsed / 20).clamp(POLL_INTERVAL_BOUNDS[0], POLL_INTERVAL_BOUNDS[1]))
            .await;
    }
    true
}

/// Switches the whole test process to the `postgres` user if it runs as root, because PostgreSQL
/// refuses to run as root.
///
/// Calls the test crate's `init_test_process` first, for setup that needs root.
pub fn drop_root() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        domicile_binary();
        let user = nix::unistd::geteuid().is_root().then(|| {
            let user = User::from_name("postgres").unwrap();
            user.expect("a user to run PostgreSQL as: install the package postgresql")
        });
        crate::init_test_process(user.as_ref());
        if let Some(user) = user {
            nix::unistd::setgroups(&[]).unwrap();
            nix::unistd::setgid(user.gid).unwrap();
            nix::unistd::setuid(user.uid).unwrap();
        }
        // The new user may be unable to read the current directory, which the PostgreSQL binaries
        // resolve at startup.
        std::env::set_current_dir("/").unwrap();
    });
}

/// Returns the directory in `DOMICILE_TEST_POSTGRES_BIN`, or else the binary directory of the
/// newest installed PostgreSQL.
pub fn postgres_bin_dir() -> PathBuf {
    if let Some(dir) = std::env::var_os("DOMICILE_TEST_POSTGRES_BIN") {
        return dir.into();
    }
    (15..=18)
        .rev()
        .map(|version| PathBuf::from(format!("/usr/lib/postgresql/{version}/bin")))
        .find(|d| d.join("postgres").exists())
        .expect("PostgreSQL 15 to 18: install the package postgresql")
}

/// Returns the binary directory of PostgreSQL 17 or later, for features that older versions lack.
#[allow(dead_code, reason = "only the instance tests use it")]
pub fn postgres_17_bin_dir() -> PathBuf {
    let candidates = [postgres_bin_dir(), "/opt/domicile/postgresql-17/bin".into()];
    let found = (candidates.into_iter()).find(|dir| dir.join("pg_createsubscriber").exists());
    found.expect("PostgreSQL 17 or later: run make setup")
}

/// Returns a path to the `domicile` binary. The path refers to an open file descriptor, so it still
/// works after the process has dropped root and lost access to the build directory.
pub fn domicile_binary() -> PathBuf {
    static BINARY: OnceLock<std::fs::File> = OnceLock::new();
    let file = BINARY.get_or_init(|| std::fs::File::open(env!("CARGO_BIN_EXE_domicile")).unwrap());
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Creates a world-readable directory that is removed when the returned value is dropped.
pub fn temp_dir() -> TempDir {
    static TEMP_ROOT: LazyLock<PathBuf> = LazyLock::new(create_temp_root);
    let dir = TempDir::with_prefix_in("t", &*TEMP_ROOT).unwrap();
    let world_readable = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(dir.path(), world_readable).unwrap();
    dir
}

/// Creates the parent of this process's temporary directories.
///
/// Uses `/dev/shm` if `TMPDIR` is unset and more than 6 GiB are free: tests do not need to survive
/// a power loss, so commits need not wait for a disk.
fn create_temp_root() -> PathBuf {
    drop_root();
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

/// A self-signed CA that issues certificates for test servers and clients.
pub struct TestCa {
    pub pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params
            .distinguished_name
            .push(DnType::CommonName, "test authority");
        let pem = params.self_signed(&key).unwrap().pem();
        Self {
            pem,
            issuer: Issuer::new(params, key),
        }
    }

    /// Issues a certificate for `names` and returns it with its key, both as PEM. The first name is
    /// the common name.
    pub fn issue_pem(&self, names: &[&str]) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let subject_alt_names: Vec<String> = names.iter().map(|n| (*n).to_owned()).collect();
        let mut params = CertificateParams::new(subject_alt_names).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, names[0]);
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        (cert.pem(), key.serialize_pem())
    }

    /// Writes `ca.crt`, `tls.crt` and `tls.key` to `dir`, like a mounted Secret. The certificate is
    /// valid for `name` and `s-rw`.
    pub fn write_tls_secret(&self, dir: &Path, name: &str) {
        self.write_tls_secret_for(dir, &[name, "s-rw"]);
    }

    /// Like [`Self::write_tls_secret`], but the certificate is valid for exactly `names`.
    pub fn write_tls_secret_for(&self, dir: &Path, names: &[&str]) {
        std::fs::create_dir_all(dir).unwrap();
        let (cert, key) = self.issue_pem(names);
        // The kubelet replaces all files atomically. Tests replace them one at a time, in this
        // order.
        std::fs::write(dir.join("ca.crt"), &self.pem).unwrap();
        std::fs::write(dir.join("tls.key"), key).unwrap();
        std::fs::write(dir.join("tls.crt"), cert).unwrap();
        let owner_only = std::fs::Permissions::from_mode(0o600);
        std::fs::set_permissions(dir.join("tls.key"), owner_only).unwrap();
    }
}
