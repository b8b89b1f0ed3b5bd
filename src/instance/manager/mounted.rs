//! Reads the Secrets that are mounted into the pod: the certificate, role passwords and the backup
//! destination.
//!
//! The files are reloaded periodically, and a new certificate is installed for PostgreSQL. The last
//! certificate and application credentials are kept if their mount is temporarily missing.

use std::time::Instant;

use tracing::warn;

use crate::config::Config;
use crate::postgres::settings::Backups;
use domicile_backup::place::{self, Resting};
use domicile_backup::retention;
use domicile_shared::authorities;
use domicile_shared::tls::{Certificate, Credentials, Passwords};
use jiff::Timestamp;

/// The last loaded contents of the mounted Secrets.
#[derive(Default)]
pub(super) struct Mounted {
    pub(super) certificate: Option<Certificate>,
    /// The CAs in the certificate's trust bundle.
    pub(super) trusted: Vec<String>,
    /// The CA that signed the certificate.
    pub(super) signed_by: Option<String>,
    /// The certificate's expiry time, in seconds since the Unix epoch.
    pub(super) ends: Option<i64>,
    /// The credentials of the application's role.
    pub(super) credentials: Option<Credentials>,
    /// The passwords of declared roles.
    pub(super) roles: Passwords,
    /// The backup destination. `None` if no backups are to be written.
    pub(super) backup: Option<place::Mounted>,
    /// The settings that apply while backups exist but writing to the bucket is suspended.
    resting: Option<Resting>,
    read_at: Option<Instant>,
}

impl Mounted {
    /// Returns the backup settings that workers need, or `None` if no backup could restore erased
    /// data.
    pub(super) fn backups(&self) -> Option<Backups> {
        let today = retention::day(Timestamp::now());
        let Some(known) = &self.backup else {
            return self.resting.clone().map(|resting| Backups {
                sealed_for: resting.recipient,
                gone_after_days: resting.gone_after_days,
                rest: true,
            });
        };
        Some(Backups {
            sealed_for: known.recipient(&today)?.to_owned(),
            gone_after_days: known.place.gone_after_days,
            rest: false,
        })
    }

    /// Returns whether WAL must be retained for a bucket to which archiving is currently suspended.
    pub(super) fn holds_log(&self) -> bool {
        let resting = self.resting.as_ref();
        resting.is_some_and(|resting| resting.holds_log(Timestamp::now()))
    }

    /// Reloads the Secrets if a reload is due or a required one is missing. Returns the certificate
    /// if it has changed. In that case the new certificate has been written for PostgreSQL, but
    /// PostgreSQL has not reloaded it.
    pub(super) fn read(&mut self, config: &Config) -> Option<Certificate> {
        let due = self
            .read_at
            .is_none_or(|at| at.elapsed() >= config.timing.files);
        let missing = self.certificate.is_none() || self.credentials.is_none();
        if !due && !missing {
            return None;
        }
        self.read_at = Some(Instant::now());
        match Credentials::read(&config.app) {
            Ok(Some(new)) => self.credentials = Some(new),
            Ok(None) => {}
            Err(e) => warn!(error = %e, "failed to read the application credentials Secret"),
        }
        match Passwords::read(&config.roles) {
            Ok(roles) => self.roles = roles,
            Err(e) => {
                warn!(error = %e, "failed to read the Secret with the passwords of declared roles");
            }
        }
        match place::Mounted::read(&config.backup) {
            Ok(backup) => self.backup = backup,
            Err(why) => warn!(error = %why, "failed to read the backup destination Secret"),
        }
        match Resting::read(&config.backup) {
            Ok(resting) => self.resting = resting,
            Err(why) => warn!(error = %why, "failed to read the backup destination Secret"),
        }
        let new = match Certificate::read(&config.tls) {
            Ok(new) => new.filter(|new| self.certificate.as_ref() != Some(new))?,
            Err(e) => {
                warn!(error = %e, "failed to read the certificate Secret");
                return None;
            }
        };
        if let Err(e) = new.install_server(&config.run) {
            warn!(error = %e, "failed to write the server certificate for PostgreSQL");
            return None;
        }
        self.trusted = authorities::authorities(new.ca());
        self.signed_by = authorities::signer(new.cert());
        self.ends = new.ends();
        self.certificate = Some(new.clone());
        Some(new)
    }
}
