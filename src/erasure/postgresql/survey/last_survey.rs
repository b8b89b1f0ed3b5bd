//! Caches the last coverage scan, and uses it to add detail to the results of erasures and probes.
//!
//! Only one scan runs at a time. An erasure rarely waits for one, because the worker scans every
//! minute. A failed scan never fails an erasure or a probe.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::json;

use super::DOING;
use super::seen::Alike;
use crate::connector::{Answer, Presence};
use crate::postgresql::fault::{self, Fault};
use crate::postgresql::{PostgreSql, Source};
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::Finding;

/// The evidence key for tables that are too large to be rewritten after an erasure.
const FREE_SPACE: &str = "mayStayInFreeSpaceOf";
/// The evidence key for materialized views that may still contain the erased data.
const SHOWN_BY: &str = "mayStillBeShownBy";
/// The maximum age of a scan that is used to explain an error.
const EXPLAINS: Duration = Duration::from_secs(90);
/// The maximum age of a scan that is used for a probe's evidence.
const SHOWS: Duration = Duration::from_secs(300);
/// The minimum time after a failed scan before an erasure or a probe starts another.
const AGAIN: Duration = Duration::from_secs(60);

/// The last successful scan, and the lock that serializes scans.
#[derive(Debug, Default)]
pub struct LastSurvey {
    last: Mutex<Option<Arc<Surveyed>>>,
    /// Held during a scan, so that concurrent callers wait for its result. Contains the start time
    /// of the last scan if it failed.
    surveying: tokio::sync::Mutex<Option<Instant>>,
}

impl LastSurvey {
    fn younger_than(&self, age: Duration) -> Option<Arc<Surveyed>> {
        let last = self.last.lock().ok()?.clone();
        last.filter(|last| last.at.elapsed() < age)
    }

    /// Returns the last search for similar tables, as long as repeating it would spend more than 1%
    /// of the time on searches.
    pub fn search(&self) -> Option<Search> {
        let search = self.last.lock().ok()?.as_ref()?.search.clone();
        (search.at.elapsed() < search.took * 100).then_some(search)
    }

    /// Replaces the cached scan.
    pub fn keep(&self, surveyed: Surveyed) {
        if let Ok(mut last) = self.last.lock() {
            *last = Some(Arc::new(surveyed));
        }
    }
}

/// The results of a successful scan that erasures and probes need.
#[derive(Debug)]
pub struct Surveyed {
    pub at: Instant,
    /// The messages of the findings that make erasures fail, by kind.
    pub fails: BTreeMap<&'static str, Vec<String>>,
    /// Materialized views that no rule lists.
    pub views: Vec<String>,
    /// Listed tables that are too large for a store to rewrite, so that erased bytes may remain in
    /// the free space of their pages.
    pub large: Vec<String>,
    pub search: Search,
}

/// The result and timing of a search for possible copies of the listed tables.
#[derive(Clone, Debug)]
pub struct Search {
    pub at: Instant,
    pub took: Duration,
    pub alike: Alike,
}

impl PostgreSql {
    /// Returns a scan that is at most `max_age` old, and runs one if necessary. Returns `None` if
    /// that scan fails or the retry delay has not elapsed.
    async fn surveyed(&self, age: Duration) -> Option<Arc<Surveyed>> {
        if let Some(last) = self.surveyed.younger_than(age) {
            return Some(last);
        }
        let mut failed = self.surveyed.surveying.lock().await;
        if let Some(last) = self.surveyed.younger_than(age) {
            return Some(last);
        }
        if failed.is_none_or(|at| at.elapsed() >= AGAIN) {
            self.survey_alone(&mut failed).await.ok()?;
        }
        self.surveyed.younger_than(age)
    }

    /// Replaces the message of each failure that names no object with the matching finding, which
    /// does. PostgreSQL names the object only in its message text, which may quote personal data.
    pub async fn explain<T>(
        &self,
        mut answer: Result<Answer<T>, TargetError>,
    ) -> Result<Answer<T>, TargetError> {
        let failures: Vec<&mut TargetError> = match &mut answer {
            Ok(answers) => answers
                .iter_mut()
                .filter_map(|a| a.as_mut().err())
                .collect(),
            Err(failure) => vec![failure],
        };
        for failure in failures {
            if let Some(kind) = fault::kind_of(failure)
                && let Some(last) = self.surveyed(EXPLAINS).await
                && let Some(words) = last.fails.get(kind).and_then(|all| all.first())
            {
                failure.detail.clone_from(words);
            }
        }
        answer
    }

    /// Adds to each proof the places where data may outlast the residue period: materialized views
    /// that no rule lists, and the free space of a store's large tables.
    pub async fn tell_exceptions(
        &self,
        answer: Result<Answer<Presence>, TargetError>,
    ) -> Result<Answer<Presence>, TargetError> {
        let mut answer = answer?;
        let mut exceptions = Vec::new();
        match self.surveyed(SHOWS).await {
            Some(last) => {
                if !last.views.is_empty() {
                    exceptions.push((SHOWN_BY, json!(last.views)));
                }
                if !last.large.is_empty() && matches!(self.source, Source::Store { .. }) {
                    exceptions.push((FREE_SPACE, json!(last.large)));
                }
            }
            None => exceptions.push((
                SHOWN_BY,
                json!("unknown: failed to read the catalog to check for materialized views"),
            )),
        }
        for presence in answer.iter_mut().flatten() {
            if let Presence::Absent { evidence, .. } = presence {
                let named = exceptions
                    .iter()
                    .map(|(name, what)| ((*name).to_owned(), what.clone()));
                evidence.0.extend(named);
            }
        }
        Ok(answer)
    }

    /// Runs a coverage scan and returns its findings, most severe first.
    pub async fn survey(&self) -> Result<Vec<Finding>, TargetError> {
        let mut failed = self.surveyed.surveying.lock().await;
        self.survey_alone(&mut failed).await
    }

    async fn survey_alone(&self, failed: &mut Option<Instant>) -> Result<Vec<Finding>, TargetError> {
        // Set in advance, so that a canceled scan also counts as failed.
        *failed = Some(Instant::now());
        let connection = self.connect("domicile-rights-surveyor").await?;
        // Boxed because the future is large.
        let looking = Box::pin(async {
            let expanded = self.expanded(&connection).await?;
            expanded
                .as_ref()
                .unwrap_or(self)
                .check_rules(&connection)
                .await
        });
        let looked = tokio::time::timeout(self.limits.answer, looking).await;
        let looked = looked.unwrap_or_else(|_| Err(Fault::late(DOING, self.limits.answer)));
        let findings = looked.map_err(|fault| fault.failure)?;
        *failed = None;
        Ok(findings)
    }
}
