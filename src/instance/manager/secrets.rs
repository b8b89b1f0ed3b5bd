//! Reads, for the instance manager, the Secrets that are mounted into the PostgreSQL pod: the TLS
//! certificate, role passwords and the backup destination.
//!
//! The files are reloaded periodically, and a new certificate is installed for PostgreSQL. The last
//! certificate and application credentials are kept if their mount is temporarily missing.

use std::time::Instant;

use tracing::warn;

use crate::archiving::configuration::BackupConfiguration;
use crate::config::InstanceConfig;
use domicile_backup::mounted_secret::{self, SuspendedBackups};
use domicile_shared::ca_ids;
use domicile_shared::tls::{Certificate, Credentials, RolePasswords};

/// The last loaded contents of the mounted Secrets.
#[derive(Default)]
pub(super) struct MountedSecrets {
    pub(super) certificate: Option<Certificate>,
    /// The CAs in the certificate's trust bundle.
    pub(super) trusted_cas: Vec<String>,
    /// The CA that signed the certificate.
    pub(super) signed_by: Option<String>,
    /// The certificate's expiry time, in seconds since the Unix epoch.
    pub(super) certificate_expiry: Option<i64>,
    /// The credentials of the application's role.
    pub(super) credentials: Option<Credentials>,
    /// The passwords of the roles that the spec declares.
    pub(super) role_passwords: RolePasswords,
    pub(super) backups: BackupConfiguration,
    loaded_at: Option<Instant>,
}

impl MountedSecrets {
    /// Reloads the Secrets if a reload is due or a required one is missing. Returns the certificate
    /// if it has changed. In that case the new certificate has been written for PostgreSQL, but
    /// PostgreSQL has not reloaded it.
    pub(super) fn reload_if_due(&mut self, config: &InstanceConfig) -> Option<Certificate> {
        let due = self
            .loaded_at
            .is_none_or(|at| at.elapsed() >= config.timing.file_poll_interval);
        let missing = self.certificate.is_none() || self.credentials.is_none();
        if !due && !missing {
            return None;
        }
        self.loaded_at = Some(Instant::now());
        match Credentials::read(&config.app) {
            Ok(Some(new)) => self.credentials = Some(new),
            Ok(None) => {}
            Err(e) => warn!(error = %e, "failed to read the application credentials Secret"),
        }
        match RolePasswords::read(&config.roles) {
            Ok(roles) => self.role_passwords = roles,
            Err(e) => {
                warn!(error = %e, "failed to read the Secret with the passwords of declared roles");
            }
        }
        match mounted_secret::BackupSecret::read(&config.backup) {
            Ok(backup) => self.backups.secret = backup,
            Err(error) => warn!(error = %error, "failed to read the backup destination Secret"),
        }
        match SuspendedBackups::read(&config.backup) {
            Ok(suspended) => self.backups.suspended = suspended,
            Err(error) => warn!(error = %error, "failed to read the backup destination Secret"),
        }
        let new = match Certificate::read(&config.tls) {
            Ok(new) => new.filter(|new| self.certificate.as_ref() != Some(new))?,
            Err(e) => {
                warn!(error = %e, "failed to read the certificate Secret");
                return None;
            }
        };
        if let Err(e) = new.install_server(&config.run_dir) {
            warn!(error = %e, "failed to write the server certificate for PostgreSQL");
            return None;
        }
        self.trusted_cas = ca_ids::bundle_key_ids(new.ca());
        self.signed_by = ca_ids::issuer_key_id(new.cert());
        self.certificate_expiry = new.not_after();
        self.certificate = Some(new.clone());
        Some(new)
    }
}
