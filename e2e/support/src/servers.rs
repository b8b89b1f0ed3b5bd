//! Helpers shared by the tests that run real servers: polling, PostgreSQL binaries and
//! certificates.
//!
//! Tests should poll for a condition with a deadline instead of sleeping for a guessed duration.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair,
};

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
        if elapsed
            >= WAIT_TIMEOUT
                * if crate::bench_run::is_benchmark_run() {
                    10
                } else {
                    1
                }
        {
            return false;
        }
        tokio::time::sleep((elapsed / 20).clamp(POLL_INTERVAL_BOUNDS[0], POLL_INTERVAL_BOUNDS[1]))
            .await;
    }
    true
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

/// Returns the binary directory of one major version, from Debian or from `make setup`.
pub fn postgres_major_bin_dir(major: u32) -> PathBuf {
    let candidates = [
        format!("/usr/lib/postgresql/{major}/bin"),
        format!("/opt/domicile/postgresql-{major}/bin"),
    ];
    let mut dirs = candidates.into_iter().map(PathBuf::from);
    dirs.find(|dir| dir.join("postgres").exists())
        .unwrap_or_else(|| panic!("PostgreSQL {major} is not installed: run make setup"))
}

/// Returns the binary directory of PostgreSQL 17 or later, for features that older versions lack.
pub fn postgres_17_bin_dir() -> PathBuf {
    Some(postgres_bin_dir())
        .filter(|dir| dir.join("pg_createsubscriber").exists())
        .unwrap_or_else(|| postgres_major_bin_dir(17))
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

    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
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

/// Creates an executable file. Another process writes it, because each child that a concurrent test starts
/// briefly inherits this process's open files, and Linux does not run a file that is open for writing.
pub fn write_program(path: &Path, mut content: impl std::io::Read) {
    let mut shell = std::process::Command::new("sh");
    shell
        .args(["-c", r#"cat >"$0" && chmod 755 "$0""#])
        .arg(path);
    let mut child = shell.stdin(std::process::Stdio::piped()).spawn().unwrap();
    std::io::copy(&mut content, child.stdin.as_mut().unwrap()).unwrap();
    assert!(child.wait().unwrap().success());
}
