//! Reads TLS certificates and database passwords from mounted Secrets. For a PostgreSQL instance,
//! also installs copies of the certificates with the file permissions that PostgreSQL requires.
//!
//! The copies live in the in-memory run directory: the server's in `tls/`, and the replication
//! client's in `upstream/`. They are separate so that the client key can be removed without
//! affecting the server. Keys are never written to the data volume or logged.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::files;

/// The contents of a TLS Secret: CA bundle, certificate and private key.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Vec<u8>,
}

/// The database login of the user's application.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The role name.
    pub username: String,
    pub password: String,
}

impl std::fmt::Debug for Credentials {
    // Implemented manually so that the password cannot reach a log.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credentials(..)")
    }
}

/// Size limit of one file. The API server limits a whole Secret to 1 MiB.
const MAX_SECRET_FILE_BYTES: u64 = 1 << 20;

impl Certificate {
    /// Reads a mounted Secret. Returns `None` if the Secret is incomplete or is being updated.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        let read_all = || -> io::Result<Option<Self>> {
            let read = |name| files::read_bounded(&dir.join(name), MAX_SECRET_FILE_BYTES);
            Ok(
                match (read("ca.crt")?, read("tls.crt")?, read("tls.key")?) {
                    (Some(ca), Some(cert), Some(key))
                        if !ca.is_empty() && !cert.is_empty() && !key.is_empty() =>
                    {
                        Some(Self { ca, cert, key })
                    }
                    _ => None,
                },
            )
        };
        // The kubelet swaps all files atomically, but they are read one by one. Read them twice,
        // because PostgreSQL would reject an old certificate with a new key.
        let first = read_all()?;
        Ok(if read_all()? == first { first } else { None })
    }

    /// Returns the CA bundle (PEM).
    #[must_use]
    pub fn ca(&self) -> &[u8] {
        &self.ca
    }

    /// Returns the certificate (PEM).
    #[must_use]
    pub fn cert(&self) -> &[u8] {
        &self.cert
    }

    /// Returns the expiry as a Unix timestamp in seconds, or `None` if the certificate cannot be
    /// parsed.
    #[must_use]
    pub fn not_after(&self) -> Option<i64> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(&self.cert).ok()?;
        Some(pem.parse_x509().ok()?.validity().not_after.timestamp())
    }

    /// Returns the private key (PEM), for use in TLS only. It must never be logged or persisted.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Installs the files for the PostgreSQL server.
    pub fn install_server(&self, run_dir: &Path) -> io::Result<()> {
        self.install(&run_dir.join("tls"))
    }

    /// Installs the files for the replication client, which lets this instance stream WAL.
    pub fn install_client(&self, run_dir: &Path) -> io::Result<()> {
        self.install(&client_dir(run_dir))
    }

    fn install(&self, dir: &Path) -> io::Result<()> {
        create_private_dir(dir)?;
        for (name, bytes) in [
            ("ca.crt", &self.ca),
            ("tls.crt", &self.cert),
            ("tls.key", &self.key),
        ] {
            let path = dir.join(name);
            if files::read_bounded(&path, MAX_SECRET_FILE_BYTES)?.as_ref() != Some(bytes) {
                files::replace(&path, bytes, 0o600)?;
            }
        }
        Ok(())
    }
}

/// Creates a directory, and any missing parents, with mode 0700.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
}

/// Returns the directory of the replication client's files.
#[must_use]
pub fn client_dir(run_dir: &Path) -> PathBuf {
    run_dir.join("upstream")
}

/// Removes the replication client's key, so that new connections cannot authenticate.
pub fn remove_client_key(run_dir: &Path) -> io::Result<()> {
    match std::fs::remove_file(client_dir(run_dir).join("tls.key")) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

impl Credentials {
    /// Reads a mounted Secret. Returns `None` if the username or the password is missing.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        let read = |name: &str| -> io::Result<Option<String>> {
            let bytes = files::read_bounded(&dir.join(name), 64 << 10)?;
            Ok(bytes
                .and_then(|b| String::from_utf8(b).ok())
                .map(|s| s.trim_end_matches(['\r', '\n']).to_owned())
                .filter(|s| !s.is_empty()))
        };
        Ok(match (read("username")?, read("password")?) {
            (Some(username), Some(password)) => Some(Self { username, password }),
            _ => None,
        })
    }
}

/// The passwords of the PostgreSQL roles that are declared in the cluster's spec, keyed by role
/// name. The `Debug` output omits them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RolePasswords(pub BTreeMap<String, String>);

impl RolePasswords {
    /// Reads a mounted Secret whose keys are role names. Returns an empty set if the directory does
    /// not exist.
    pub fn read(dir: &Path) -> io::Result<Self> {
        let entries = match std::fs::read_dir(dir) {
            Ok(entries) => entries,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(e) => return Err(e),
        };
        let mut passwords = BTreeMap::new();
        for entry in entries {
            let entry = entry?;
            // Skip the dot files that the kubelet uses to swap all files atomically.
            let name = entry.file_name().into_string().ok();
            let Some(name) = name.filter(|name| !name.starts_with('.')) else {
                continue;
            };
            let bytes = files::read_bounded(&entry.path(), MAX_SECRET_FILE_BYTES)?;
            let password = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
            passwords.extend(password.filter(|p| !p.is_empty()).map(|p| (name, p)));
        }
        Ok(Self(passwords))
    }
}

impl std::fmt::Debug for RolePasswords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Passwords(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn installs_private_copies_and_removes_only_client_key() {
        let dir = tempfile::tempdir().unwrap();
        let (secret, run_dir) = (dir.path().join("secret"), dir.path().join("run"));
        std::fs::create_dir(&secret).unwrap();
        assert!(Certificate::read(&secret).unwrap().is_none());
        for name in ["ca.crt", "tls.crt", "tls.key"] {
            std::fs::write(secret.join(name), name).unwrap();
        }
        let cert = Certificate::read(&secret).unwrap().unwrap();
        cert.install_server(&run_dir).unwrap();
        cert.install_client(&run_dir).unwrap();
        let mode = |p: &str| {
            std::fs::metadata(run_dir.join(p))
                .unwrap()
                .permissions()
                .mode()
                & 0o777
        };
        assert_eq!((mode("tls"), mode("tls/tls.key")), (0o700, 0o600));
        remove_client_key(&run_dir).unwrap();
        remove_client_key(&run_dir).unwrap();
        assert!(!run_dir.join("upstream/tls.key").exists());
        assert!(run_dir.join("tls/tls.key").exists());
    }

    #[test]
    fn credentials_require_both_files_and_are_redacted() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("username"), "app").unwrap();
        assert!(Credentials::read(dir.path()).unwrap().is_none());
        std::fs::write(dir.path().join("password"), "se cret\n").unwrap();
        let credentials = Credentials::read(dir.path()).unwrap().unwrap();
        assert_eq!(credentials.password, "se cret");
        assert!(!format!("{credentials:?}").contains("cret"));
    }
}
