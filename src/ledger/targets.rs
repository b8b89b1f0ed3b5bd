//! Publishes the workflow's targets, and records what workers observe about them. A finding is a
//! problem with a target's rules, such as an omission (data that no rule covers).

use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio_postgres::types::{Json, ToSql, Type};

use super::Ledger;
use super::error::LedgerError;
use super::json::decode_error;
use super::pool::Query;
use super::requests::target_params;
use super::step_results::sanitize_reason;
use domicile_api::rights_workflow::AcceptedOmission;
use domicile_requests::model::Finding;
use domicile_requests::operations::TargetCapabilities;
use domicile_requests::resolution::LookupScope;
use domicile_requests::workflow_file::Target;

/// The timeout allows for a change of the system, which updates the open requests.
const REPORT_SYSTEM_QUERY: Query = Query {
    sql: "SELECT worker.report_system($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::BOOL],
    timeout: Duration::from_secs(50),
};
const TARGET_HEALTH_QUERY: Query = Query {
    sql: "SELECT worker.report_target_health($1, $2, $3, $4, $5)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::TEXT, Type::FLOAT8],
    timeout: Duration::from_secs(3),
};
const BATCH_STATS_QUERY: Query = Query {
    sql: "SELECT worker.report_batch_stats($1, $2, $3, $4, $5, $6)",
    types: &[
        Type::TEXT,
        Type::TEXT,
        Type::FLOAT8,
        Type::FLOAT8,
        Type::FLOAT8,
        Type::FLOAT8,
    ],
    timeout: Duration::from_secs(3),
};
const PUBLISH_TARGETS_QUERY: Query = Query {
    sql: "SELECT worker.publish_operations($1, $5) FROM worker.publish_targets($1, $2, $3, $4)",
    types: &[
        Type::INT8,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::JSONB,
    ],
    timeout: Duration::from_secs(5),
};
const PUBLISH_ACCEPTANCES_QUERY: Query = Query {
    sql: "SELECT worker.publish_acceptances($1, $2)",
    types: &[Type::INT8, Type::JSONB],
    timeout: Duration::from_secs(5),
};
const REPORT_FINDINGS_QUERY: Query = Query {
    sql: "SELECT worker.report_findings($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::JSONB],
    timeout: Duration::from_secs(5),
};

/// Timing statistics for the autoscaler over a target's batches, where each batch processed `n`
/// steps in `t` seconds. `time / weight` is the least-squares estimate of the seconds per step.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct BatchStats {
    /// The sum of `t·n`.
    pub time: f64,
    /// The sum of `n·n`.
    pub weight: f64,
    /// The maximum of `t`.
    pub longest: f64,
    /// The number of steps that finished within a minute of their request's submission.
    pub fresh: f64,
}

impl Ledger {
    /// Records which system the workers with one `source` of credentials reach under a target's name, and whether it
    /// resolves identities. The ledger receives only a hash of `identity`.
    pub async fn report_system(
        &self,
        target: &str,
        source: &str,
        identity: &str,
        resolves: bool,
    ) -> Result<(), LedgerError> {
        let digest = hex::encode(Sha256::digest(identity));
        self.pool
            .query(
                &REPORT_SYSTEM_QUERY,
                &[&target, &source, &digest, &resolves],
            )
            .await?;
        Ok(())
    }

    /// Records the `id` of a SQL target's server, which proves the workers' access to other workflows. It has a
    /// name of its own, because it can change with a failover, after which no step needs to be repeated.
    pub async fn report_server(&self, target: &str, id: &str) -> Result<(), LedgerError> {
        self.report_system(&format!("{target}/server"), "", id, false)
            .await
    }

    /// Reports a failure (reason code and detail) of a whole target, as observed from `region`. The
    /// target's steps show the failure until `ttl` expires. `None` reports that the target is
    /// healthy.
    pub async fn report_target_health(
        &self,
        target: &str,
        region: &str,
        failure: Option<(&'static str, &str)>,
        ttl: Duration,
    ) -> Result<(), LedgerError> {
        let reason = failure.map(|(reason, _)| sanitize_reason(reason));
        let detail = failure.map(|(_, detail)| detail);
        let params: [&(dyn ToSql + Sync); 5] =
            [&target, &region, &reason, &detail, &ttl.as_secs_f64()];
        self.pool.query(&TARGET_HEALTH_QUERY, &params).await?;
        Ok(())
    }

    /// Reports the timing of a target's batches in `region` since the last report.
    pub async fn report_batch_stats(
        &self,
        target: &str,
        region: &str,
        stats: BatchStats,
    ) -> Result<(), LedgerError> {
        let params: [&(dyn ToSql + Sync); 6] = [
            &target,
            &region,
            &stats.time,
            &stats.weight,
            &stats.longest,
            &stats.fresh,
        ];
        self.pool.query(&BATCH_STATS_QUERY, &params).await?;
        Ok(())
    }

    /// Publishes the workflow's targets as of `revision`.
    ///
    /// The ledger ignores the call if it has stored a newer revision, and a worker has published
    /// that revision within the last five minutes. The time limit lets revisions go back after the
    /// Kubernetes API server is restored from a backup.
    ///
    /// Open requests get steps for new targets, and for targets with changed rules, when they are
    /// approved or are about to close.
    pub async fn publish_targets(
        &self,
        revision: i64,
        targets: &[Target],
    ) -> Result<(), LedgerError> {
        self.publish_targets_with(revision, targets, None).await
    }

    /// Like [`Self::publish_targets`], for a workflow that may resolve identities at a target.
    pub async fn publish_targets_with(
        &self,
        revision: i64,
        targets: &[Target],
        lookup: Option<&LookupScope>,
    ) -> Result<(), LedgerError> {
        let capabilities = Json(TargetCapabilities::by_name(targets, lookup));
        let (names, regions) = target_params(targets);
        let rules_digests: Vec<String> = targets.iter().map(Target::rules_digest).collect();
        self.pool
            .query(
                &PUBLISH_TARGETS_QUERY,
                &[&revision, &names, &regions, &rules_digests, &capabilities],
            )
            .await?;
        Ok(())
    }

    /// Publishes the workflow's accepted omissions as of `revision`. Ignored if the ledger has a
    /// different revision.
    pub async fn publish_accepted_omissions(
        &self,
        revision: i64,
        omissions: &[AcceptedOmission],
    ) -> Result<(), LedgerError> {
        self.pool
            .query(&PUBLISH_ACCEPTANCES_QUERY, &[&revision, &Json(omissions)])
            .await?;
        Ok(())
    }

    /// Replaces the findings that workers in `region` have reported for a target. `rules_digest` is
    /// the [digest](Target::rules_digest) of the inspected rules.
    ///
    /// Returns false, and stores nothing, if the ledger has a different digest for the target.
    pub async fn report_findings(
        &self,
        target: &str,
        region: &str,
        rules_digest: &str,
        findings: &[Finding],
    ) -> Result<bool, LedgerError> {
        let params: [&(dyn ToSql + Sync); 4] = [&target, &region, &rules_digest, &Json(findings)];
        let rows = self.pool.query(&REPORT_FINDINGS_QUERY, &params).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }
}
