//! The configuration check of the Redis connector: inspects the user's ACL permissions, and the
//! server's persistence and replication. It never touches an existing key.
//!
//! The check returns findings, each a blocking problem, an omission (personal data that may escape
//! erasure) or advice.

use redis::{ErrorKind, RedisResult, ServerErrorKind, Value};

use super::RedisConnector;
use super::connection::Connection;
use super::error::classify_error;
use super::residue_state::MAX_RECHECK_DELAY;
use super::server_info::ServerInfo;
use super::shards::Shard;
use domicile_requests::model::{Finding, Severity};
use domicile_shared::target_error::TargetError;

/// The commands that access requests need to read each value type, with the arguments that follow
/// the key.
const EXPORT_COMMANDS: [(&str, &[&str]); 7] = [
    ("TYPE", &[]),
    ("GETRANGE", &["0", "0"]),
    ("HSCAN", &["0"]),
    ("LRANGE", &["0", "0"]),
    ("SSCAN", &["0"]),
    ("ZSCAN", &["0"]),
    ("XRANGE", &["-", "+"]),
];

impl RedisConnector {
    /// Runs all checks on dedicated connections, because a long scan blocks the shared ones.
    pub(super) async fn check_target(&self) -> Result<Vec<Finding>, TargetError> {
        let mut findings = Vec::new();
        // Each node of a cluster has its own ACL and its own files.
        for mut shard in self.discover_shards().await? {
            let mut own = self.check_erase_permissions(&mut shard).await?;
            own.extend(self.check_export_permissions(&mut shard.connection).await?);
            own.extend(check_persistence(&shard.server, self.residue.is_some()));
            for mut finding in own {
                if let Some(node) = shard.cluster_node()
                    && finding.severity == Severity::Blocking
                {
                    finding.detail = format!("cluster node {}: {}", node.address, finding.detail);
                }
                if !findings.contains(&finding) {
                    findings.push(finding);
                }
            }
        }
        findings.extend(self.overmatches.findings());
        Ok(findings)
    }

    /// Tries each command that an erasure needs, on keys with a random identifier.
    async fn check_erase_permissions(
        &self,
        shard: &mut Shard,
    ) -> Result<Vec<Finding>, TargetError> {
        let in_cluster = shard.cluster_node().is_some();
        let Shard {
            connection, server, ..
        } = shard;
        let random_id = rand::random::<u128>().to_string();
        let mut pipeline = redis::pipe();
        pipeline.ignore_errors();
        let mut attempts = Vec::new();
        for template in &self.templates {
            let key = template.example_key(&random_id);
            for command in ["UNLINK", "EXISTS"] {
                pipeline.cmd(command).arg(&key);
                attempts.push((command, format!("on keys that match {}", template.text)));
            }
        }
        if let Some(wildcard_template) = self.templates.iter().find(|t| t.has_wildcard()) {
            pipeline.cmd("SCAN").arg(0).arg("COUNT").arg(1);
            attempts.push((
                "SCAN",
                format!(
                    "(needed to find keys that match {})",
                    wildcard_template.text
                ),
            ));
        }
        if !server.is_managed && !server.replica_offsets.is_empty() {
            pipeline.cmd("WAIT").arg(0).arg(1);
            attempts.push((
                "WAIT",
                "(needed to confirm erasures on replicas)".to_owned(),
            ));
        }
        let replies: RedisResult<Vec<RedisResult<Value>>> =
            pipeline.query_async(&mut connection.multiplexed).await;
        let operation = "check the user's ACL permissions";
        let replies = replies.map_err(|e| classify_error(&e, operation))?;
        let mut findings: Vec<Finding> = Vec::new();
        for ((command, context), reply) in attempts.iter().zip(replies) {
            let Err(error) = reply else { continue };
            // A node redirects a command only after the ACL has allowed it.
            if in_cluster && error.kind() == ErrorKind::Server(ServerErrorKind::Moved) {
                continue;
            }
            let denied = error.kind() == ErrorKind::Server(ServerErrorKind::NoPerm);
            let detail = if denied {
                format!(
                    "the Redis ACL does not allow user {} to run {command} {context}; grant the user this command and the target's key \
                     patterns",
                    connection.user
                )
            } else {
                classify_error(&error, operation).detail
            };
            findings.push(Finding::new(Severity::Blocking, detail));
        }
        Ok(findings)
    }

    /// Tries the commands that only access requests need, on a key with a random identifier.
    async fn check_export_permissions(
        &self,
        connection: &mut Connection,
    ) -> Result<Option<Finding>, TargetError> {
        let Some(template) = self.templates.first() else {
            return Ok(None);
        };
        let key = template.example_key(&rand::random::<u128>().to_string());
        let mut pipeline = redis::pipe();
        pipeline.ignore_errors();
        for (command, args) in EXPORT_COMMANDS {
            pipeline.cmd(command).arg(&key).arg(args);
        }
        let replies: RedisResult<Vec<RedisResult<Value>>> =
            pipeline.query_async(&mut connection.multiplexed).await;
        let replies =
            replies.map_err(|e| classify_error(&e, "check the user's ACL permissions"))?;
        let denied = EXPORT_COMMANDS.iter().zip(replies).filter(|(_, reply)| {
            let kind = reply.as_ref().err().map(redis::RedisError::kind);
            kind == Some(ErrorKind::Server(ServerErrorKind::NoPerm))
        });
        let denied: Vec<&str> = denied.map(|((command, _), _)| *command).collect();
        Ok((!denied.is_empty()).then(|| {
            Finding::new(
                Severity::Advice,
                format!(
                    "access requests will fail because the Redis ACL does not allow user {} to run {}; grant the user these commands",
                    connection.user,
                    denied.join(", ")
                ),
            )
        }))
    }
}

/// Reports persistence and replication states that retain erased keys.
///
/// `has_residue_days` is true if the target declares, in `residueDays`, how long erased data stays
/// in files and backups.
fn check_persistence(server: &ServerInfo, has_residue_days: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    let (snapshot, aof) = (&server.snapshot, &server.aof);
    let mut report_failure =
        |message: &str| findings.push(Finding::new(Severity::Blocking, message));
    if aof.enabled {
        if aof.last_write_failed {
            report_failure(
                "Redis cannot write its append-only file, so a restart would restore erased keys; check the Redis logs",
            );
        }
    } else if !server.is_managed && snapshot.may_exist && snapshot.outdated && !snapshot.assumed {
        let age = server
            .time
            .as_second()
            .saturating_sub(snapshot.last_save_time);
        if snapshot.last_save_failed {
            report_failure(
                "the last Redis RDB snapshot failed, so a restart would restore the keys erased since the previous one. Requests stay \
                 open until a snapshot succeeds; check the Redis logs",
            );
        } else if u64::try_from(age).is_ok_and(|age| age > 2 * MAX_RECHECK_DELAY.as_secs()) {
            report_failure(
                "the latest Redis RDB snapshot is more than two hours old, so a restart would restore the keys erased since then. \
                 Requests stay open until the next snapshot. Configure hourly snapshots (save 3600 1), allow the target's ACL user to \
                 run BGSAVE, or run BGSAVE manually. If a managed service controls the snapshots, set managed: true and residueDays",
            );
        }
    }
    if server.is_managed && !has_residue_days {
        findings.push(Finding::new(
            Severity::Advice,
            "this managed Redis service keeps its own replicas, persistence files and backups, which can retain erased keys. \
             Set residueDays to the number of days that the service keeps erased keys. Without residueDays, letters \
             give no date",
        ));
        return findings;
    }
    if !has_residue_days && aof.exists {
        findings.push(Finding::new(
            Severity::Advice,
            "the Redis append-only file retains erased keys until it is rewritten, which by default happens only when the file has \
             grown. Run BGREWRITEAOF on a schedule and set residueDays to that interval. Without residueDays, letters \
             give no date",
        ));
    }
    if !has_residue_days && (server.replica_disconnected || !server.replica_offsets.is_empty()) {
        findings.push(Finding::new(
            Severity::Advice,
            "Redis replicas may keep erased keys in their own persistence files. Set residueDays to the number of days that those \
             files are retained. Without residueDays, letters give no date",
        ));
    }
    findings
}

#[cfg(test)]
mod tests;
