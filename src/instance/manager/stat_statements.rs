//! The instance manager's setup of `pg_stat_statements`, which provides the data for the slow query
//! report `kubectl domicile slow`.
//!
//! A failure here is logged and never keeps PostgreSQL from serving. Query texts can contain
//! personal data, so the `postgres` module keeps them in memory, and `residue` purges them after an
//! erasure.

use std::time::Instant;

use tracing::warn;

use super::Manager;
use super::running_postgres::RunningPostgres;
use crate::postgres::binaries::PostgresBinaries;
use crate::postgres::stat_statements::{self, LIBRARY};

impl Manager {
    /// Prepares in-memory storage for query texts, and returns whether to preload
    /// `pg_stat_statements`. PostgreSQL would fail to start if the image lacked the library.
    pub(super) fn prepare_stat_statements(&self, binaries: &PostgresBinaries) -> bool {
        if !binaries.has_library(LIBRARY) {
            return false;
        }
        let data = self.context.volume.pgdata();
        let result = stat_statements::link_query_text_dir(&data, &self.context.config.run_dir);
        if let Err(e) = &result {
            warn!(error = %e, "pg_stat_statements is disabled: failed to move its query text file to in-memory storage");
        }
        result.is_ok()
    }

    /// Periodically ensures that the administrator can query `pg_stat_statements`. Runs on the
    /// primary only.
    pub(super) async fn reconcile_stat_statements(&mut self) {
        // Skip the first interval, so that this does not delay clients right after a failover.
        let checked_at = *self
            .maintenance
            .stat_statements_checked_at
            .get_or_insert_with(Instant::now);
        if checked_at.elapsed() < self.context.config.timing.file_poll_interval {
            return;
        }
        self.maintenance.stat_statements_checked_at = Some(Instant::now());
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return;
        };
        let result = stat_statements::ensure_extension(session).await;
        let error = result.err().map_or_else(String::new, |e| format!("{e:#}"));
        if error != self.maintenance.stat_statements_error && !error.is_empty() {
            warn!(error = %error, "failed to set up pg_stat_statements for slow query reports");
        }
        self.maintenance.stat_statements_error = error;
    }
}
