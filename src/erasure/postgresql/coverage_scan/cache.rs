//! Starts the PostgreSQL coverage scan and caches its last result. The scan is a periodic check of
//! a database for personal data that the configured erasure rules miss. The cache adds detail to
//! the errors of erasures, and to the evidence of probes (the read-backs that verify erasures).
//!
//! Only one scan runs at a time. An erasure rarely waits for one, because the worker scans every
//! minute. A failed scan never fails an erasure or a probe.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::ACTION;
use super::snapshot::SimilarTables;
use crate::connector::{Presence, SubjectResults};
use crate::guards::TargetVersion;
use crate::postgresql::error::{self, ConnectorError};
use crate::postgresql::{ConnectionSource, PostgreSqlConnector};
use domicile_requests::evidence::Fact;
use domicile_requests::model::Finding;
use domicile_shared::target_error::TargetError;

/// The maximum age of a scan that is used to explain an error.
const MAX_AGE_FOR_ERRORS: Duration = Duration::from_secs(90);
/// The maximum age of a scan that is used for a probe's evidence.
const MAX_AGE_FOR_EVIDENCE: Duration = Duration::from_secs(300);
/// The minimum time after a failed scan before an erasure or a probe starts another.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The last successful scan, and the lock that serializes scans.
#[derive(Debug, Default)]
pub struct ScanCache {
    last: Mutex<Option<Arc<CachedScan>>>,
    version: Mutex<Option<TargetVersion>>,
    /// Held during a scan, so that concurrent callers wait for its result. Contains the start time
    /// of the last scan if it failed.
    scan_lock: tokio::sync::Mutex<Option<Instant>>,
}

impl ScanCache {
    fn get_fresh(&self, max_age: Duration) -> Option<Arc<CachedScan>> {
        let last = self.last.lock().ok()?.clone();
        last.filter(|last| last.finished_at.elapsed() < max_age)
    }

    /// Returns the last search for similar tables, or `None` if a new one is due. A search is
    /// reused for 100 times its duration, so that searches take at most 1% of the time.
    pub fn reusable_search(&self) -> Option<SimilarTableSearch> {
        let search = self.last.lock().ok()?.as_ref()?.search.clone();
        (search.started_at.elapsed() < search.duration * 100).then_some(search)
    }

    pub fn observed_system(&self) -> Option<String> {
        Some(self.version.lock().ok()?.as_ref()?.system.clone())
    }

    /// Discards the cached scan if the database has changed, so that the next one reuses nothing.
    pub fn observe(&self, current: &TargetVersion) {
        if let (Ok(mut version), Ok(mut last)) = (self.version.lock(), self.last.lock())
            && version.replace(current.clone()).as_ref() != Some(current)
        {
            *last = None;
        }
    }

    /// Replaces the cached scan.
    pub fn set(&self, scan: CachedScan) {
        if let Ok(mut last) = self.last.lock() {
            *last = Some(Arc::new(scan));
        }
    }
}

/// The results of a successful scan that erasures and probes need.
#[derive(Debug)]
pub struct CachedScan {
    pub finished_at: Instant,
    /// The messages of the findings that make erasures fail, by kind of finding.
    pub blocking_messages: BTreeMap<&'static str, Vec<String>>,
    /// Materialized views that no rule lists.
    pub unlisted_views: Vec<String>,
    /// Listed tables that are too large for a store to rewrite, so that erased bytes may remain in
    /// the free space of their pages.
    pub large_tables: Vec<String>,
    pub search: SimilarTableSearch,
}

/// The result and timing of a search for possible copies of the listed tables.
#[derive(Clone, Debug)]
pub struct SimilarTableSearch {
    pub started_at: Instant,
    pub duration: Duration,
    pub similar: SimilarTables,
}

impl PostgreSqlConnector {
    /// Returns a scan that is at most `max_age` old, and runs one if necessary. Returns `None` if
    /// that scan fails or the retry delay has not elapsed.
    async fn recent_scan(&self, max_age: Duration) -> Option<Arc<CachedScan>> {
        if let Some(last) = self.scan_cache.get_fresh(max_age) {
            return Some(last);
        }
        let mut failed_at = self.scan_cache.scan_lock.lock().await;
        if let Some(last) = self.scan_cache.get_fresh(max_age) {
            return Some(last);
        }
        if failed_at.is_none_or(|started_at| started_at.elapsed() >= RETRY_DELAY) {
            self.scan_locked(&mut failed_at).await.ok()?;
        }
        self.scan_cache.get_fresh(max_age)
    }

    /// Replaces vague failure messages with the message of a related finding, which names the
    /// trigger, table or column at fault. PostgreSQL's own message names it too, but cannot be used
    /// because it may quote personal data.
    pub async fn explain_failures<T>(
        &self,
        mut result: Result<SubjectResults<T>, TargetError>,
    ) -> Result<SubjectResults<T>, TargetError> {
        let failures: Vec<&mut TargetError> = match &mut result {
            Ok(results) => results
                .iter_mut()
                .filter_map(|a| a.as_mut().err())
                .collect(),
            Err(failure) => vec![failure],
        };
        for failure in failures {
            if let Some(kind) = error::related_finding_kind(failure)
                && let Some(last) = self.recent_scan(MAX_AGE_FOR_ERRORS).await
                && let Some(message) = last
                    .blocking_messages
                    .get(kind)
                    .and_then(|messages| messages.first())
            {
                failure.detail.clone_from(message);
            }
        }
        result
    }

    /// Adds to the evidence of each verified erasure the places where data may outlast the residue
    /// period (the stated time for which erased bytes may remain): materialized views that no rule
    /// lists, and the free space of large tables in a store (a cluster that Domicile runs).
    pub async fn add_residue_exceptions(
        &self,
        results: Result<SubjectResults<Presence>, TargetError>,
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let mut results = results?;
        let mut exceptions = Vec::new();
        match self.recent_scan(MAX_AGE_FOR_EVIDENCE).await {
            Some(last) => {
                if !last.unlisted_views.is_empty() {
                    exceptions.push(Fact::StaleViews(last.unlisted_views.clone()));
                }
                if !last.large_tables.is_empty()
                    && matches!(self.source, ConnectionSource::Store { .. })
                {
                    exceptions.push(Fact::FreeSpaceResidue(last.large_tables.clone()));
                }
            }
            None => exceptions.push(Fact::StaleViewsUnknown(
                "unknown: failed to read the catalog to check for materialized views".into(),
            )),
        }
        for presence in results.iter_mut().flatten() {
            if let Presence::Absent { evidence, .. } = presence {
                let is_rewritten = evidence.rewrite_days().is_some();
                evidence.extend(
                    exceptions
                        .iter()
                        .filter(|fact| !(is_rewritten && matches!(fact, Fact::FreeSpaceResidue(_))))
                        .cloned(),
                );
            }
        }
        Ok(results)
    }

    /// Runs a coverage scan and returns its findings, most severe first.
    pub async fn run_coverage_scan(&self) -> Result<Vec<Finding>, TargetError> {
        let mut failed_at = self.scan_cache.scan_lock.lock().await;
        self.scan_locked(&mut failed_at).await
    }

    /// Runs a scan while the caller holds `scan_lock`, whose content is `failed_at`.
    async fn scan_locked(
        &self,
        failed_at: &mut Option<Instant>,
    ) -> Result<Vec<Finding>, TargetError> {
        // Set in advance, so that a canceled scan also counts as failed.
        *failed_at = Some(Instant::now());
        let connection = self.connect("domicile-rights-surveyor").await?;
        // Boxed because the future is large.
        let scan = Box::pin(async {
            let expanded = self.with_expanded_rules(&connection).await?;
            expanded
                .as_ref()
                .unwrap_or(self)
                .check_rules(&connection)
                .await
        });
        let result = tokio::time::timeout(self.limits.response, scan).await;
        let result =
            result.unwrap_or_else(|_| Err(ConnectorError::timed_out(ACTION, self.limits.response)));
        let findings = result.map_err(|error| error.failure)?;
        *failed_at = None;
        Ok(findings)
    }
}
