//! Estimates how long a MySQL server's binary logs retain deleted rows. The MySQL connector reports
//! this as residue: erased data that physically remains for a time.
//!
//! The configured expiry alone is not reliable. The server purges only whole files, and only when
//! it rotates the log, so an idle server can keep a row for months longer.

use mysql_async::prelude::Queryable as _;

use super::connection::{MySqlConnection, ServerVariables};
use super::error::{map_driver_error, timeout_error};
use crate::bisection::ConnectorError;
use domicile_requests::model::{Finding, Severity};

/// The rotation interval to assume if it cannot be observed. It is also the minimum while there is
/// only one file.
const ASSUMED_ROTATION_DAYS: u32 = 30;
/// A longer rotation interval is reported as a finding.
const MAX_ADVISED_ROTATION_DAYS: u32 = 7;
/// The longest binary log retention that Amazon RDS and Aurora allow.
const RDS_MAX_RETENTION_DAYS: u32 = 90;

const SERVER_STATUS_SQL: &str =
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('Uptime', 'Slaves_connected')";
const LIST_BINLOGS_SQL: &str = "SHOW BINARY LOGS";
/// Amazon RDS and Aurora keep the retention setting in a table.
const RDS_RETENTION_SQL: &str =
    "SELECT CAST(value AS CHAR) FROM mysql.rds_configuration WHERE name = 'binlog retention hours'";

/// How long the server keeps its binary logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BinlogRetention {
    /// Binary logging is off.
    Disabled,
    /// The logs are never purged automatically. Holds the remedy.
    Forever(&'static str),
    /// The logs are purged after they expire.
    Purged {
        /// The time from the closing of a file until it expires.
        expiry_days: u32,
        /// The interval between two log rotations.
        rotation_days: u32,
        /// Whether the estimate is based on observed values rather than on assumptions.
        observed: bool,
    },
}

/// The runtime state that affects the purging of binary logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BinlogStatus {
    pub uptime_days: u32,
    pub connected_replicas: u32,
    /// The number of binary log files, or `None` if the user may not list them.
    pub file_count: Option<u32>,
    /// The retention on Amazon RDS or Aurora, or `None` if it is unknown.
    pub rds_retention_hours: Option<u32>,
}

impl BinlogRetention {
    /// Derives the retention from the server's variables and status.
    #[must_use]
    pub fn new(variables: &ServerVariables, status: &BinlogStatus) -> Self {
        let Some(expiry_days) = variables.binlog_expiry_days() else {
            return Self::Disabled;
        };
        if variables.is_rds() {
            // RDS and Aurora rotate the log automatically.
            let hours = status.rds_retention_hours;
            return Self::Purged {
                expiry_days: hours.map_or(RDS_MAX_RETENTION_DAYS, |hours| hours.div_ceil(24)),
                rotation_days: 1,
                observed: hours.is_some(),
            };
        }
        if expiry_days == 0 {
            return Self::Forever("set binlog_expire_logs_seconds");
        }
        if variables.is_auto_purge_disabled() {
            return Self::Forever("set binlog_expire_logs_auto_purge to ON");
        }
        if variables.replicas_needed_for_purge() > status.connected_replicas {
            return Self::Forever(
                "set slave_connections_needed_for_purge to 0, since too few replicas are connected",
            );
        }
        let rotation_days = status.file_count.map(|files| match files {
            0 | 1 => status.uptime_days.max(ASSUMED_ROTATION_DAYS),
            files => expiry_days.div_ceil(files - 1),
        });
        Self::Purged {
            expiry_days,
            rotation_days: rotation_days.unwrap_or(ASSUMED_ROTATION_DAYS),
            observed: rotation_days.is_some(),
        }
    }

    /// Returns the number of days until a row that is deleted now has left all binary logs, or
    /// `None` if it never does.
    #[must_use]
    pub fn residue_days(&self) -> Option<u32> {
        match self {
            Self::Disabled => Some(0),
            Self::Forever(_) => None,
            // One interval until the file is closed, then the expiry, then one interval until the
            // next rotation purges it.
            Self::Purged {
                expiry_days,
                rotation_days,
                ..
            } => Some(expiry_days + 2 * rotation_days),
        }
    }

    /// Describes the retention for the evidence of an erasure.
    #[must_use]
    pub fn description(&self) -> Option<String> {
        match self {
            Self::Disabled => None,
            Self::Forever(_) => {
                Some("the server never purges binary logs automatically".to_owned())
            }
            Self::Purged {
                expiry_days,
                rotation_days,
                observed,
            } => {
                let certainty = if *observed {
                    "occurs about"
                } else {
                    "is assumed to occur"
                };
                Some(format!(
                    "a binary log is purged at the first log rotation that occurs at least {expiry_days} days after the log was closed; \
                     rotation {certainty} every {rotation_days} days"
                ))
            }
        }
    }

    /// Returns an omission (a warning that personal data escapes erasure) if the logs are never
    /// purged.
    #[must_use]
    pub fn omission(&self) -> Option<Finding> {
        let Self::Forever(remedy) = self else {
            return None;
        };
        let detail =
            format!("the server never purges its binary logs, which contain erased rows: {remedy}");
        Some(Finding::new(Severity::Omission, detail).with_object("binary logs"))
    }

    /// Returns advice on how to purge the logs sooner, if the server rotates them rarely.
    #[must_use]
    pub fn advice(&self) -> Option<String> {
        let Self::Purged {
            rotation_days,
            observed,
            ..
        } = self
        else {
            return None;
        };
        let days = self
            .residue_days()
            .filter(|_| *rotation_days > MAX_ADVISED_ROTATION_DAYS)?;
        let grant = if *observed {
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

impl MySqlConnection {
    /// Queries the server's status and derives the binary log retention.
    pub async fn binlog_retention(
        &mut self,
        variables: &ServerVariables,
    ) -> Result<BinlogRetention, ConnectorError> {
        if variables.binlog_expiry_days().is_none() {
            return Ok(BinlogRetention::Disabled);
        }
        let (timeout, action) = (self.response_timeout, "read the binary log status");
        let conn = self.raw_connection();
        let query = async {
            let status: Vec<(String, String)> = conn.query(SERVER_STATUS_SQL).await?;
            let number = |name: &str| {
                let entry = status.iter().find(|(n, _)| n == name);
                entry.and_then(|(_, n)| n.parse::<u32>().ok()).unwrap_or(0)
            };
            let mut binlog_status = BinlogStatus {
                uptime_days: number("Uptime") / 86_400,
                connected_replicas: number("Slaves_connected"),
                ..BinlogStatus::default()
            };
            if variables.is_rds() {
                let hours = conn
                    .query_first::<Option<String>, _>(RDS_RETENTION_SQL)
                    .await;
                // NULL means that the logs are purged as soon as no replica needs them.
                let hours =
                    none_if_denied(hours)?.map(|row| row.flatten().and_then(|h| h.parse().ok()));
                binlog_status.rds_retention_hours = hours.map(|hours| hours.unwrap_or(0));
            } else {
                let files = conn.query::<mysql_async::Row, _>(LIST_BINLOGS_SQL).await;
                binlog_status.file_count =
                    none_if_denied(files)?.and_then(|files| u32::try_from(files.len()).ok());
            }
            Ok(binlog_status)
        };
        let binlog_status = tokio::time::timeout(timeout, Box::pin(query)).await;
        let binlog_status = binlog_status.map_err(|_| timeout_error(action, timeout))?;
        let binlog_status =
            binlog_status.map_err(|e: mysql_async::Error| map_driver_error(&e, action))?;
        Ok(BinlogRetention::new(variables, &binlog_status))
    }
}

/// Maps an error from the server, such as a missing privilege, to `None`.
fn none_if_denied<T>(
    result: Result<T, mysql_async::Error>,
) -> Result<Option<T>, mysql_async::Error> {
    match result {
        Ok(result) => Ok(Some(result)),
        Err(mysql_async::Error::Server(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the retention of a server with a ten-day expiry and these additional settings.
    fn retention_with(settings: &[(&str, &str)], status: BinlogStatus) -> BinlogRetention {
        let mut variables = vec![("log_bin", "ON"), ("binlog_expire_logs_seconds", "864000")];
        variables.extend(settings);
        let variables = variables
            .into_iter()
            .map(|(n, v)| (n.to_owned(), v.to_owned()));
        BinlogRetention::new(&ServerVariables::new(variables.collect()), &status)
    }

    #[test]
    fn reports_why_binlogs_are_never_purged() {
        let cause = |settings, status| match retention_with(settings, status) {
            BinlogRetention::Forever(cause) => cause,
            other => panic!("{other:?}"),
        };
        let default_status = BinlogStatus::default();
        assert!(
            cause(&[("binlog_expire_logs_seconds", "0")], default_status)
                .contains("expire_logs_seconds")
        );
        assert!(
            cause(&[("binlog_expire_logs_auto_purge", "OFF")], default_status)
                .contains("auto_purge")
        );
        // MariaDB's default since 11.4.
        let needed = [("slave_connections_needed_for_purge", "1")];
        assert!(cause(&needed, default_status).contains("too few replicas"));
        let one_replica = BinlogStatus {
            connected_replicas: 1,
            ..BinlogStatus::default()
        };
        assert!(matches!(
            retention_with(&needed, one_replica),
            BinlogRetention::Purged { .. }
        ));
        assert_eq!(
            retention_with(&[("log_bin", "OFF")], default_status),
            BinlogRetention::Disabled
        );
    }

    #[test]
    fn logs_that_are_never_purged_are_an_omission() {
        for (setting, value) in [
            ("binlog_expire_logs_seconds", "0"),
            ("binlog_expire_logs_auto_purge", "OFF"),
            ("slave_connections_needed_for_purge", "1"),
        ] {
            let finding = retention_with(&[(setting, value)], BinlogStatus::default())
                .omission()
                .unwrap();
            assert_eq!(finding.name(), "binary logs");
            assert!(finding.detail.contains(setting), "{finding:?}");
        }
    }

    #[test]
    fn residue_is_expiry_plus_two_rotation_intervals() {
        let days = |uptime_days, file_count| {
            let status = BinlogStatus {
                uptime_days,
                file_count,
                ..BinlogStatus::default()
            };
            let retention = retention_with(&[], status);
            (retention.residue_days(), retention.advice().is_some())
        };
        assert_eq!(days(400, Some(11)), (Some(12), false));
        assert_eq!(days(400, Some(3)), (Some(20), false));
        // The server has written to the same file for its whole uptime.
        assert_eq!(days(400, Some(1)), (Some(810), true));
        assert_eq!(days(0, Some(1)), (Some(70), true));
        assert_eq!(days(400, None), (Some(70), true));
    }

    #[test]
    fn rds_uses_its_own_retention_setting() {
        let days = |rds_retention_hours| {
            let status = BinlogStatus {
                rds_retention_hours,
                ..BinlogStatus::default()
            };
            let aurora = [
                ("aurora_version", "3.08.0"),
                ("binlog_expire_logs_seconds", "0"),
            ];
            retention_with(&aurora, status).residue_days()
        };
        assert_eq!(days(Some(2160)), Some(92));
        assert_eq!(days(Some(0)), Some(2));
        assert_eq!(days(None), Some(92));
    }
}
