//! Detects a commit whose wait for synchronous replication was canceled. PostgreSQL reports such a
//! commit as successful, although a failover can lose it.
//!
//! PostgreSQL sends a warning first, unless `client_min_messages` is `error`. The pooler cannot see
//! that setting. After forwarding a cancel request, it therefore distrusts every response that may
//! report a commit, until the request is delivered and the session has been idle. An error is no
//! proof that the request is used up: `statement_timeout` or another request may have caused it.

use crate::login::encode_fatal_error;

/// How many bytes from the end of a message [`CommitTracker::is_unconfirmed`] needs.
pub const TAIL_BYTES: usize = 24;
/// The last field of a notice names the function that raised it. Unlike the text, it is
/// never translated, and SQL cannot set it.
const CANCELED_WAIT_TAIL: &[u8] = b"\0RSyncRepWaitForLSN\0\0";

/// Tracks the cancel requests for one PostgreSQL session.
#[derive(Debug, Default)]
pub struct CommitTracker {
    /// Cancel requests that PostgreSQL has not acknowledged yet.
    cancels_in_flight: usize,
    /// A cancel request may affect the current response.
    canceled: bool,
    /// The last statement failed or was a rollback.
    rolled_back: bool,
    /// Queries that have no `ReadyForQuery` yet. A client can pipeline several.
    pending_queries: usize,
    /// More messages of the last query will follow.
    is_query_open: bool,
}

impl CommitTracker {
    /// Must be called before the cancel request is sent.
    pub fn begin_cancel(&mut self) {
        self.cancels_in_flight += 1;
        self.canceled = true;
    }

    /// Records that PostgreSQL has signaled the session.
    pub fn finish_cancel(&mut self) {
        self.cancels_in_flight = self.cancels_in_flight.saturating_sub(1);
    }

    /// Returns whether a cancel request may still arrive.
    pub fn has_cancel_in_flight(&self) -> bool {
        self.cancels_in_flight > 0
    }

    /// Must be called before a message of type `kind` is sent to PostgreSQL.
    pub fn record_request(&mut self, kind: u8) {
        // CopyData, CopyDone, CopyFail and Flush neither start nor end a query.
        if matches!(kind, b'd' | b'c' | b'f' | b'H') {
            return;
        }
        if !self.is_query_open {
            // An idle session ignores the signals that it has received.
            self.canceled &= self.pending_queries > 0 || self.has_cancel_in_flight();
            self.pending_queries += 1;
        }
        // Query, Sync and FunctionCall
        self.is_query_open = !matches!(kind, b'Q' | b'S' | b'F');
    }

    /// Records a session reset, whose response is not tracked. This also corrects the count after a
    /// `COPY`, during which PostgreSQL ignores Sync.
    pub fn record_reset(&mut self) {
        self.pending_queries = 0;
    }

    /// Returns whether the response must be withheld because of its message of type `kind`, whose
    /// body ends with `tail`.
    pub fn is_unconfirmed(&mut self, kind: u8, tail: &[u8]) -> bool {
        match kind {
            // NoticeResponse
            b'N' => tail.ends_with(CANCELED_WAIT_TAIL),
            // ErrorResponse
            b'E' => {
                self.rolled_back = true;
                false
            }
            // CommandComplete
            b'C' => {
                self.rolled_back = tail == b"ROLLBACK\0";
                self.canceled && (tail.starts_with(b"COMMIT") || tail == b"PREPARE TRANSACTION\0")
            }
            // ReadyForQuery. Outside a transaction block, any statement may have committed.
            b'Z' => {
                self.pending_queries = self.pending_queries.saturating_sub(1);
                !std::mem::take(&mut self.rolled_back) && self.canceled && tail == b"I"
            }
            _ => false,
        }
    }
}

/// Encodes the error that replaces the response, with SQLSTATE 08007 (transaction resolution
/// unknown).
#[must_use]
pub fn encode_unconfirmed_error() -> Vec<u8> {
    encode_fatal_error(
        "08007",
        "failed to confirm the transaction: it was canceled too late to roll back, and a failover \
         may lose it; check whether it took effect before you repeat it",
    )
}
