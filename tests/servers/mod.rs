//! What tests with real servers have in common: the user they run as, folders, certificates, patience.
//!
//! Never: sleeps for a guessed time; what a test waits for, it polls for, until a deadline.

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

pub const PATIENCE: Duration = Duration::from_secs(240);
/// Between two looks: the longer what is waited for has taken, the longer. Looking takes the processor away from it.
const PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(250)];

/// Polls until it holds. How long that took.
pub async fn until<F: AsyncFnMut() -> bool>(what: &str, holds: F) -> Duration {
    let began = Instant::now();
    assert!(in_time(holds).await, "waited in vain until {what}");
    began.elapsed()
}

pub async fn in_time<F: AsyncFnMut() -> bool>(mut holds: F) -> bool {
    let begun = Instant::now();
    while !holds().await {
        let so_far = begun.elapsed();
        if so_far >= PATIENCE {
            return false;
        }
        tokio::time::sleep((so_far / 20).clamp(PAUSES[0], PAUSES[1])).await;
    }
    true
}

/// PostgreSQL refuses to run as root, so the whole test process becomes its Debian user. What the program of tests has to do
/// before that, its `prepare` does.
pub fn drop_root() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        program();
        let user = nix::unistd::geteuid().is_root().then(|| {
            let user = User::from_name("postgres").unwrap();
            user.expect("a user to run PostgreSQL as: install the package postgresql")
        });
        crate::prepare(user.as_ref());
        if let Some(user) = user {
            nix::unistd::setgroups(&[]).unwrap();
            nix::unistd::setgid(user.gid).unwrap();
            nix::unistd::setuid(user.uid).unwrap();
        }
        // It may be one that this user can't read, and PostgreSQL's programs look for where they are.
        std::env::set_current_dir("/").unwrap();
    });
}

/// The programs of the PostgreSQL that DOMICILE_TEST_POSTGRES_BIN names, or of the newest there is.
pub fn bin() -> PathBuf {
    if let Some(dir) = std::env::var_os("DOMICILE_TEST_POSTGRES_BIN") {
        return dir.into();
    }
    (15..=18)
        .rev()
        .map(|n| PathBuf::from(format!("/usr/lib/postgresql/{n}/bin")))
        .find(|d| d.join("postgres").exists())
        .expect("PostgreSQL 15 to 18: install the package postgresql")
}

/// The programs of PostgreSQL 17 or later, for features that older versions lack.
#[allow(dead_code, reason = "only the instance tests use it")]
pub fn bin_17() -> PathBuf {
    let candidates = [bin(), "/opt/domicile/postgresql-17/bin".into()];
    let found = (candidates.into_iter()).find(|dir| dir.join("pg_createsubscriber").exists());
    found.expect("PostgreSQL 17 or later: run make setup")
}

/// The program, also for a test process that has become another user since and can't reach its path any more.
pub fn program() -> PathBuf {
    static PROGRAM: OnceLock<std::fs::File> = OnceLock::new();
    let file = PROGRAM.get_or_init(|| std::fs::File::open(env!("CARGO_BIN_EXE_domicile")).unwrap());
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// A folder that goes with what is returned.
pub fn folder() -> TempDir {
    static PLACE: LazyLock<PathBuf> = LazyLock::new(place);
    let dir = TempDir::with_prefix_in("t", &*PLACE).unwrap();
    let open = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(dir.path(), open).unwrap();
    dir
}

/// In memory if there is enough: nobody takes a test's power away, so it needn't wait for a disk at each commit.
fn place() -> PathBuf {
    drop_root();
    let memory = Path::new("/dev/shm");
    let free =
        nix::sys::statvfs::statvfs(memory).map_or(0, |s| s.blocks_available() * s.fragment_size());
    let base = if std::env::var_os("TMPDIR").is_none() && free > 6 << 30 {
        memory.to_owned()
    } else {
        std::env::temp_dir()
    };
    // What is left of processes that were killed.
    let name = "domicile-test-";
    for entry in std::fs::read_dir(&base).unwrap().flatten() {
        if let Some(pid) = entry.file_name().to_string_lossy().strip_prefix(name)
            && !Path::new("/proc").join(pid).exists()
        {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
    let own = base.join(format!("{name}{}", std::process::id()));
    std::fs::create_dir_all(&own).unwrap();
    own
}

pub struct Authority {
    pub pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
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

    /// A certificate and its key, PEM. The first name is whose it is.
    pub fn pair(&self, names: &[&str]) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let all: Vec<String> = names.iter().map(|n| (*n).to_owned()).collect();
        let mut params = CertificateParams::new(all).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, names[0]);
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        (cert.pem(), key.serialize_pem())
    }

    /// Writes ca.crt, tls.crt and tls.key as a mounted Secret has them.
    pub fn issue(&self, dir: &Path, name: &str) {
        self.issue_for(dir, &[name, "s-rw"]);
    }

    /// The same for these names.
    pub fn issue_for(&self, dir: &Path, names: &[&str]) {
        std::fs::create_dir_all(dir).unwrap();
        let (cert, key) = self.pair(names);
        // As the kubelet does it, all change together; a test replaces them one by one, in this order.
        std::fs::write(dir.join("ca.crt"), &self.pem).unwrap();
        std::fs::write(dir.join("tls.key"), key).unwrap();
        std::fs::write(dir.join("tls.crt"), cert).unwrap();
        let private = std::fs::Permissions::from_mode(0o600);
        std::fs::set_permissions(dir.join("tls.key"), private).unwrap();
    }
}
