//! The instance manager's state for one run of the PostgreSQL server: the process, the SQL session
//! and the last polled status. It is dropped when the server exits, so it cannot be attributed to
//! the next run.

use std::time::Instant;

use crate::postgres::postmaster::Postmaster;
use crate::postgres::server_status::ServerStatus;
use crate::postgres::session::Session;

/// A running PostgreSQL server and its observed state.
pub(super) struct RunningPostgres {
    pub(super) process: Postmaster,
    /// When the manager requested a shutdown.
    pub(super) stopping_since: Option<Instant>,
    pub(super) session: Option<Session>,
    /// The status polled in this tick, if the server responded.
    pub(super) server_status: Option<ServerStatus>,
    /// When the last successful poll was sent.
    pub(super) polled_at: Option<Instant>,
    /// When the server first responded.
    pub(super) responding_since: Option<Instant>,
}

impl RunningPostgres {
    pub(super) fn new(process: Postmaster) -> Self {
        Self {
            process,
            stopping_since: None,
            session: None,
            server_status: None,
            polled_at: None,
            responding_since: None,
        }
    }

    /// Returns the postmaster, dropping the connection and the observed state.
    pub(super) fn into_process(self) -> Postmaster {
        self.process
    }

    /// Returns the manager's connection, if one is open.
    pub(super) fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }
}
