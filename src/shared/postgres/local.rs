//! Decides how the instance manager, a restore and the kubectl plugin log in to the PostgreSQL
//! server in a store's pod. Every such connection takes its role from [`Login`], and its settings
//! too, unless users' triggers or restore checks need the database's own search path.
//!
//! Users can put code into their databases: triggers, views, index expressions and more. So the
//! superuser only reads catalogs, changes privileges, and uses objects that a superuser owns. Any
//! statement that reads, writes or maintains another role's object needs one of the other logins.
//! `SET ROLE` is no substitute, because that code could undo it.

use super::pinned;

const SUPERUSER: &str = "postgres";
/// The role of [`Login::Cleanup`]. A store's spec accepts no name with this prefix.
pub const CLEANUP_ROLE: &str = "domicile-cleanup";
/// The role of [`Login::Replay`].
pub const REPLAY_ROLE: &str = "domicile-replay";
/// The role of [`Login::Import`].
pub const IMPORT_ROLE: &str = "domicile-import";

/// Settings that every role may change. Domicile's own commits do not wait for standbys.
const SESSION_OPTIONS: &str =
    "-c synchronous_commit=local -c lock_timeout=2s -c max_parallel_workers_per_gather=0";
/// Settings that only a superuser may change. The other logins get them as defaults of their roles.
pub const PRIVILEGED_SETTINGS: [(&str, &str); 11] = [
    ("auto_explain.log_min_duration", "-1"),
    ("pgaudit.log", "none"),
    ("log_duration", "off"),
    ("log_min_duration_sample", "-1"),
    ("log_transaction_sample_rate", "0"),
    ("log_statement", "none"),
    ("log_min_error_statement", "panic"),
    ("log_min_duration_statement", "-1"),
    ("pg_stat_statements.track", "none"),
    ("temp_file_limit", "-1"),
    ("session_replication_role", "origin"),
];

/// A login over the Unix socket, with peer authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    /// Also the login for archiving and diagnostics, because it is the only one that a database's
    /// owner cannot lock out, and that has connection slots left when the application has none.
    Superuser,
    /// Vacuums, analyzes and refreshes users' tables, as a member of their owners.
    Cleanup,
    /// Exists only during one job, with the privileges that the job needs on users' tables.
    Replay,
    /// Exists only during an import, as a member of the imported roles.
    Import,
}

impl Login {
    pub const ALL: [Self; 4] = [Self::Superuser, Self::Cleanup, Self::Replay, Self::Import];

    #[must_use]
    pub const fn role(self) -> &'static str {
        match self {
            Self::Superuser => SUPERUSER,
            Self::Cleanup => CLEANUP_ROLE,
            Self::Replay => REPLAY_ROLE,
            Self::Import => IMPORT_ROLE,
        }
    }

    /// Returns the startup options, followed by `overrides`. The search path is only `pg_catalog`.
    #[must_use]
    pub fn options(self, overrides: &str) -> String {
        let mut options = SESSION_OPTIONS.to_owned();
        if self == Self::Superuser {
            let privileged = PRIVILEGED_SETTINGS.iter();
            let privileged = privileged.chain(&[("session_preload_libraries", "")]);
            options.extend(privileged.map(|(name, value)| format!(" -c {name}={value}")));
        }
        pinned::options(&format!("{options} {overrides}"))
    }

    /// Returns the environment with which a PostgreSQL client program uses this login.
    #[must_use]
    pub fn client_env(self, overrides: &str) -> [(&'static str, String); 2] {
        [
            ("PGUSER", self.role().to_owned()),
            ("PGOPTIONS", self.options(overrides)),
        ]
    }
}

/// Returns the environment of an administrator's interactive superuser session. It overrides only
/// the defaults with which a database's owner could keep the administrator from working, or put its
/// own schemas before `pg_catalog`. The owner's overloads in `public` can still match a call better.
#[must_use]
pub fn administrator_env() -> [(&'static str, String); 2] {
    let options = "-c role=none -c search_path=public -c default_transaction_read_only=off \
        -c statement_timeout=0 -c idle_session_timeout=0";
    [
        ("PGUSER", SUPERUSER.to_owned()),
        ("PGOPTIONS", options.to_owned()),
    ]
}
