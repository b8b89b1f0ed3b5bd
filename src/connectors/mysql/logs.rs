//! Estimates how long the server's binary logs retain deleted rows.
//!
//! The configured expiry alone is not reliable. The server purges only whole files, and only when
//! it rotates the log, so an idle server can keep a row for months longer.

use mysql_async::prelude::Queryable as _;

use super::connection::{Connection, Server};
use super::fault::{fault, late};
use super::legacy_text;
use domicile_erasure::halving::ConnectorError;
use domicile_ledger::model::{Finding, Severity};

/// The rotation interval to assume if it cannot be observed. It is also the minimum while there is
/// only one file.
const ASSUMED_DAYS: u32 = 30;
/// A longer rotation interval is reported as a finding.
const OFTEN: u32 = 7;
/// The longest binary log retention that Amazon RDS and Aurora allow.
const AMAZONS_LONGEST: u32 = 90;

const STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Uptime', 'Slaves_connected')";
const FILES: &str = "SHOW BINARY LOGS";
/// Amazon RDS and Aurora keep the retention setting in a table.
const AMAZONS: &str =
    "SELECT CAST(value AS CHAR) FROM mysql.rds_configuration WHERE name = 'binlog retention hours'";

/// How long the server keeps its binary logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Logs {
    /// Binary logging is off.
    None,
    /// The logs are never purged automatically. Holds the remedy.
    Forever(&'static str),
    /// The logs are purged after they expire.
    Removed {
        /// The time from the closing of a file until it expires.
        after: u32,
        /// The interval between two log rotations.
        between: u32,
        /// Whether the estimate is based on observed values rather than on assumptions.
        seen: bool,
    },
}

/// The runtime state that affects the purging of binary logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    pub days_up: u32,
    pub replicas: u32,
    /// The number of binary log files, or `None` if the user may not list them.
    pub files: Option<u32>,
    /// The retention on Amazon RDS or Aurora, or `None` if it is unknown.
    pub amazons_hours: Option<u32>,
}

impl Logs {
    /// Derives the retention from the server's variables and status.
    #[must_use]
    pub fn new(server: &Server, facts: &Facts) -> Self {
        let Some(after) = server.log_days() else {
            return Self::None;
        };
        if server.is_amazons() {
            // RDS and Aurora rotate the log automatically.
            let hours = facts.amazons_hours;
            return Self::Removed {
                after: hours.map_or(AMAZONS_LONGEST, |hours| hours.div_ceil(24)),
                between: 1,
                seen: hours.is_some(),
            };
        }
        if after == 0 {
            return Self::Forever("set binlog_expire_logs_seconds");
        }
        if server.keeps_old_logs() {
            return Self::Forever("set binlog_expire_logs_auto_purge to ON");
        }
        if server.replicas_needed() > facts.replicas {
            return Self::Forever(
                "set slave_connections_needed_for_purge to 0, since too few replicas are connected",
            );
        }
        let between = facts.files.map(|files| match files {
            0 | 1 => facts.days_up.max(ASSUMED_DAYS),
            files => after.div_ceil(files - 1),
        });
        Self::Removed {
            after,
            between: between.unwrap_or(ASSUMED_DAYS),
            seen: between.is_some(),
        }
    }

    /// Returns the number of days until a row that is deleted now has left all binary logs, or
    /// `None` if it never does.
    #[must_use]
    pub fn days(&self) -> Option<u32> {
        match self {
            Self::None => Some(0),
            Self::Forever(_) => None,
            // One interval until the file is closed, then the expiry, then one interval until the
            // next rotation purges it.
            Self::Removed { after, between, .. } => Some(after + 2 * between),
        }
    }

    /// Describes the retention for the evidence of an erasure.
    #[must_use]
    pub fn words(&self) -> Option<String> {
        match self {
            Self::None => None,
            Self::Forever(_) => {
                Some("the server never purges binary logs automatically".to_owned())
            }
            Self::Removed {
                after,
                between,
                seen,
            } => {
                let how = if *seen {
                    "occurs about"
                } else {
                    "is assumed to occur"
                };
                Some(format!(
                    "a binary log is purged at the first log rotation that occurs at least {after} days after the log was closed; \
                     rotation {how} every {between} days"
                ))
            }
        }
    }

    /// Returns the omission to report if the logs are never purged.
    #[must_use]
    pub fn omission(&self) -> Option<Finding> {
        let Self::Forever(remedy) = self else {
            return None;
        };
        let detail =
            format!("the server never purges its binary logs, which contain erased rows: {remedy}");
        let finding = Finding::new(Severity::Omission, detail).with_object("binary logs");
        Some(finding.with_legacy_detail(legacy_text::binary_logs(remedy)))
    }

    /// Returns advice on how to purge the logs sooner, if the server rotates them rarely.
    #[must_use]
    pub fn advice(&self) -> Option<String> {
        let Self::Removed { between, seen, .. } = self else {
            return None;
        };
        let days = self.days().filter(|_| *between > OFTEN)?;
        let grant = if *seen {
            ""
        } else {
            ". Also GRANT REPLICATION CLIENT ON *.* to the database user, so that the worker can determine the rotation interval"
        };
        Some(format!(
            "the server purges old binary logs only when it rotates the log, so deleted rows may remain in them for {days} days: run \
             FLUSH BINARY LOGS daily{grant}"
        ))
    }
}

impl Connection {
    /// Queries the server's status and derives the binary log retention.
    pub async fn logs(&mut self, server: &Server) -> Result<Logs, ConnectorError> {
        if server.log_days().is_none() {
            return Ok(Logs::None);
        }
        let (answer, doing) = (self.answer, "read the binary log status");
        let conn = self.driver();
        let ask = async {
            let status: Vec<(String, String)> = conn.query(STATUS).await?;
            let number = |name: &str| {
                let said = status.iter().find(|(n, _)| n == name);
                said.and_then(|(_, n)| n.parse::<u32>().ok()).unwrap_or(0)
            };
            let mut facts = Facts {
                days_up: number("Uptime") / 86_400,
                replicas: number("Slaves_connected"),
                ..Facts::default()
            };
            if server.is_amazons() {
                let hours = conn.query_first::<Option<String>, _>(AMAZONS).await;
                // NULL means that the logs are purged as soon as no replica needs them.
                let hours = refused(hours)?.map(|row| row.flatten().and_then(|h| h.parse().ok()));
                facts.amazons_hours = hours.map(|hours| hours.unwrap_or(0));
            } else {
                let files = conn.query::<mysql_async::Row, _>(FILES).await;
                facts.files = refused(files)?.and_then(|files| u32::try_from(files.len()).ok());
            }
            Ok(facts)
        };
        let facts = tokio::time::timeout(answer, Box::pin(ask)).await;
        let facts = facts.map_err(|_| late(doing, answer))?;
        let facts = facts.map_err(|e: mysql_async::Error| fault(&e, doing))?;
        Ok(Logs::new(server, &facts))
    }
}

/// Maps an error from the server, such as a missing privilege, to `None`.
fn refused<T>(answer: Result<T, mysql_async::Error>) -> Result<Option<T>, mysql_async::Error> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(mysql_async::Error::Server(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the retention of a server with a ten-day expiry and these additional settings.
    fn logs(settings: &[(&str, &str)], facts: Facts) -> Logs {
        let mut all = vec![("log_bin", "ON"), ("binlog_expire_logs_seconds", "864000")];
        all.extend(settings);
        let all = all.into_iter().map(|(n, v)| (n.to_owned(), v.to_owned()));
        Logs::new(&Server::new(all.collect()), &facts)
    }

    #[test]
    fn what_is_never_removed_is_said_with_its_cause() {
        let cause = |settings, facts| match logs(settings, facts) {
            Logs::Forever(cause) => cause,
            other => panic!("{other:?}"),
        };
        let none = Facts::default();
        assert!(
            cause(&[("binlog_expire_logs_seconds", "0")], none).contains("expire_logs_seconds")
        );
        assert!(cause(&[("binlog_expire_logs_auto_purge", "OFF")], none).contains("auto_purge"));
        // MariaDB's default since 11.4.
        let needed = [("slave_connections_needed_for_purge", "1")];
        assert!(cause(&needed, none).contains("too few replicas"));
        let one = Facts {
            replicas: 1,
            ..Facts::default()
        };
        assert!(matches!(logs(&needed, one), Logs::Removed { .. }));
        assert_eq!(logs(&[("log_bin", "OFF")], none), Logs::None);
    }

    /// The literals are the output of commit 19dc5ed. Never update them.
    #[test]
    fn the_omission_matches_its_text_in_earlier_releases() {
        for (setting, text) in [
            (
                ("binlog_expire_logs_seconds", "0"),
                "the server's binary logs have what was deleted, and are never removed: set binlog_expire_logs_seconds",
            ),
            (
                ("binlog_expire_logs_auto_purge", "OFF"),
                "the server's binary logs have what was deleted, and are never removed: set binlog_expire_logs_auto_purge to ON",
            ),
            (
                ("slave_connections_needed_for_purge", "1"),
                "the server's binary logs have what was deleted, and are never removed: set slave_connections_needed_for_purge to 0, \
                 since too few replicas are connected",
            ),
        ] {
            let finding = logs(&[setting], Facts::default()).omission().unwrap();
            assert_eq!(finding.name(), "binary logs");
            assert!(finding.matches_acceptance(text), "{finding:?}");
        }
    }

    #[test]
    fn a_row_stays_until_its_file_has_ended_and_another_after_it() {
        let days = |days_up, files| {
            let facts = Facts {
                days_up,
                files,
                ..Facts::default()
            };
            let logs = logs(&[], facts);
            (logs.days(), logs.advice().is_some())
        };
        assert_eq!(days(400, Some(11)), (Some(12), false));
        assert_eq!(days(400, Some(3)), (Some(20), false));
        // The server has written to the same file for its whole uptime.
        assert_eq!(days(400, Some(1)), (Some(810), true));
        assert_eq!(days(0, Some(1)), (Some(70), true));
        assert_eq!(days(400, None), (Some(70), true));
    }

    #[test]
    fn amazons_services_have_a_time_of_their_own() {
        let days = |amazons_hours| {
            let facts = Facts {
                amazons_hours,
                ..Facts::default()
            };
            let aurora = [
                ("aurora_version", "3.08.0"),
                ("binlog_expire_logs_seconds", "0"),
            ];
            logs(&aurora, facts).days()
        };
        assert_eq!(days(Some(2160)), Some(92));
        assert_eq!(days(Some(0)), Some(2));
        assert_eq!(days(None), Some(92));
    }
}
