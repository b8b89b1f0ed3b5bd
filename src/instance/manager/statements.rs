//! Enables `pg_stat_statements`, which provides the data for `kubectl domicile slow`.
//!
//! A failure here is logged and never keeps the store from serving. Where the query texts are
//! stored, and how they are purged, is handled in the `postgres` and `residue` modules.

use std::time::Instant;

use tracing::warn;

use super::Manager;
use super::running::RunningPostgres;
use crate::postgres::programs::Programs;
use crate::postgres::statements::{self, LIBRARY};

impl Manager {
    /// Prepares in-memory storage for query texts, and returns whether to preload
    /// `pg_stat_statements`. PostgreSQL would fail to start if the image lacked the library.
    pub(super) fn can_count_statements(&self, programs: &Programs) -> bool {
        if !programs.have_library(LIBRARY) {
            return false;
        }
        let data = self.ground.volume.data();
        let kept = statements::keep_in_memory(&data, &self.ground.config.run);
        if let Err(e) = &kept {
            warn!(error = %e, "pg_stat_statements is disabled: failed to move its query text file to in-memory storage");
        }
        kept.is_ok()
    }

    /// Periodically ensures that the administrator can query `pg_stat_statements`. Runs on the
    /// primary only.
    pub(super) async fn serve_statements(&mut self) {
        // Skip the first interval, so that this does not delay clients right after a failover.
        let seen = *self.upkeep.statements_seen.get_or_insert_with(Instant::now);
        if seen.elapsed() < self.ground.config.timing.files {
            return;
        }
        self.upkeep.statements_seen = Some(Instant::now());
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return;
        };
        let made = statements::make_askable(session).await;
        let trouble = made.err().map_or_else(String::new, |e| format!("{e:#}"));
        if trouble != self.upkeep.statements_trouble && !trouble.is_empty() {
            warn!(error = %trouble, "failed to set up pg_stat_statements for slow query reports");
        }
        self.upkeep.statements_trouble = trouble;
    }
}
