//! Checks a Redis target's configuration: the user's ACL permissions, and the server's persistence
//! and replication.
//!
//! The checks never touch an existing key.

use redis::{ErrorKind, RedisResult, ServerErrorKind, Value};

use super::Redis;
use super::connection::Connection;
use super::copies::LONG;
use super::fault::failure;
use super::server::Server;
use domicile_erasure::connector::DEFAULT_RESIDUE_DAYS;
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::{Finding, Severity};

/// The commands that access requests need to read each value type, with the arguments that follow
/// the key.
const READING: [(&str, &[&str]); 7] = [
    ("TYPE", &[]),
    ("GETRANGE", &["0", "0"]),
    ("HSCAN", &["0"]),
    ("LRANGE", &["0", "0"]),
    ("SSCAN", &["0"]),
    ("ZSCAN", &["0"]),
    ("XRANGE", &["-", "+"]),
];

impl Redis {
    /// Runs all checks on a dedicated connection, because a long scan blocks the shared ones.
    pub(super) async fn look_at_rules(&self) -> Result<Vec<Finding>, TargetError> {
        let mut connection = self.connect().await?;
        let server = connection.about().await;
        let server = server.map_err(|e| failure(&e, "run INFO"))??;
        let mut findings = self.look_at_rights(&mut connection, &server).await?;
        findings.extend(self.look_at_reading(&mut connection).await?);
        findings.extend(look_at_copies(&server, self.residue.is_some()));
        let along = self
            .templates
            .iter()
            .flat_map(|t| t.takes_along("key", false));
        findings.extend(along.map(|words| Finding::new(Severity::Advice, words)));
        Ok(findings)
    }

    /// Tries each command that an erasure needs, on keys with a random identifier.
    async fn look_at_rights(
        &self,
        connection: &mut Connection,
        server: &Server,
    ) -> Result<Vec<Finding>, TargetError> {
        let nobody = rand::random::<u128>().to_string();
        let mut pipeline = redis::pipe();
        pipeline.ignore_errors();
        let mut asked = Vec::new();
        for template in &self.templates {
            let key = template.example(&nobody);
            for command in ["UNLINK", "EXISTS"] {
                pipeline.cmd(command).arg(&key);
                asked.push((command, format!("on keys that match {}", template.text)));
            }
        }
        if let Some(open) = self.templates.iter().find(|t| t.is_open()) {
            pipeline.cmd("SCAN").arg(0).arg("COUNT").arg(1);
            asked.push((
                "SCAN",
                format!("(needed to find keys that match {})", open.text),
            ));
        }
        if !server.replicas.is_empty() {
            pipeline.cmd("WAIT").arg(0).arg(1);
            asked.push((
                "WAIT",
                "(needed to confirm erasures on replicas)".to_owned(),
            ));
        }
        let answers: RedisResult<Vec<RedisResult<Value>>> =
            pipeline.query_async(&mut connection.multiplexed).await;
        let doing = "check the user's ACL permissions";
        let answers = answers.map_err(|e| failure(&e, doing))?;
        let mut findings: Vec<Finding> = Vec::new();
        for ((command, which), answer) in asked.iter().zip(answers) {
            let Err(error) = answer else { continue };
            let refused = error.kind() == ErrorKind::Server(ServerErrorKind::NoPerm);
            let detail = if refused {
                format!(
                    "the Redis ACL does not allow the user to run {command} {which}; grant the user this command and the target's key \
                     patterns"
                )
            } else {
                failure(&error, doing).detail
            };
            let found = Finding::new(Severity::Blocking, detail);
            if !findings.contains(&found) {
                findings.push(found);
            }
        }
        Ok(findings)
    }

    /// Tries the commands that only access requests need, on a key with a random identifier.
    async fn look_at_reading(
        &self,
        connection: &mut Connection,
    ) -> Result<Option<Finding>, TargetError> {
        let Some(template) = self.templates.first() else {
            return Ok(None);
        };
        let key = template.example(&rand::random::<u128>().to_string());
        let mut pipeline = redis::pipe();
        pipeline.ignore_errors();
        for (command, more) in READING {
            pipeline.cmd(command).arg(&key).arg(more);
        }
        let answers: RedisResult<Vec<RedisResult<Value>>> =
            pipeline.query_async(&mut connection.multiplexed).await;
        let answers = answers.map_err(|e| failure(&e, "check the user's ACL permissions"))?;
        let refused = READING.iter().zip(answers).filter(|(_, answer)| {
            let kind = answer.as_ref().err().map(redis::RedisError::kind);
            kind == Some(ErrorKind::Server(ServerErrorKind::NoPerm))
        });
        let refused: Vec<&str> = refused.map(|((command, _), _)| *command).collect();
        Ok((!refused.is_empty()).then(|| {
            Finding::new(
                Severity::Advice,
                format!(
                    "access requests will fail because the Redis ACL does not allow the user to run {}; grant the user these commands",
                    refused.join(", ")
                ),
            )
        }))
    }
}

/// Reports persistence and replication states that retain erased keys. `has_residue_days` is
/// whether the target sets `residueDays`.
fn look_at_copies(server: &Server, said: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    let (snapshot, log) = (&server.snapshot, &server.log);
    let mut fails = |words: &str| findings.push(Finding::new(Severity::Blocking, words));
    if log.on {
        if log.unwritten {
            fails(
                "Redis cannot write its append-only file, so a restart would restore erased keys; check the Redis logs",
            );
        }
    } else if snapshot.there && snapshot.outdated && !snapshot.guessed {
        let age = server.at.as_second().saturating_sub(snapshot.done);
        if snapshot.failed {
            fails(
                "the last Redis RDB snapshot failed, so a restart would restore the keys erased since the previous one. Requests stay \
                 open until a snapshot succeeds; check the Redis logs",
            );
        } else if u64::try_from(age).is_ok_and(|age| age > 2 * LONG.as_secs()) {
            fails(
                "the latest Redis RDB snapshot is more than two hours old, so a restart would restore the keys erased since then. \
                 Requests stay open until the next snapshot. Configure hourly snapshots (save 3600 1), allow the target's ACL user to \
                 run BGSAVE, or run BGSAVE manually",
            );
        }
    }
    if server.hides_copies && !said {
        findings.push(Finding::new(
            Severity::Advice,
            format!(
                "this managed Redis service does not report its replicas, persistence files or backups, which can retain erased keys. \
                 Set residueDays to the number of days that the service keeps erased keys. Without residueDays, Domicile assumes \
                 {DEFAULT_RESIDUE_DAYS} days"
            ),
        ));
        return findings;
    }
    if !said && log.there {
        findings.push(Finding::new(
            Severity::Advice,
            format!(
                "the Redis append-only file retains erased keys until it is rewritten, which by default happens only when the file has \
                 grown. Run BGREWRITEAOF on a schedule and set residueDays to that interval. Without residueDays, Domicile assumes \
                 {DEFAULT_RESIDUE_DAYS} days"
            ),
        ));
    }
    if !said && (server.replica_away || !server.replicas.is_empty()) {
        findings.push(Finding::new(
            Severity::Advice,
            format!(
                "Redis replicas may keep erased keys in their own persistence files. Set residueDays to the number of days that those \
                 files are retained. Without residueDays, Domicile assumes {DEFAULT_RESIDUE_DAYS} days"
            ),
        ));
    }
    findings
}

#[cfg(test)]
mod tests;
