//! Tracks the progress of a streamed response, so that the server keeps its connection open for as
//! long as the client reads.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;

/// The time of a response's last progress. It is shared by the response's extensions and the body
/// stream.
#[derive(Clone, Debug)]
pub struct DeliveryTracker(Arc<Mutex<Instant>>);

impl Default for DeliveryTracker {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }
}

impl DeliveryTracker {
    /// Records that the connection accepted more of the body.
    pub fn record_progress(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Returns when the connection last accepted more of the body.
    #[must_use]
    pub fn last_progress(&self) -> Instant {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
