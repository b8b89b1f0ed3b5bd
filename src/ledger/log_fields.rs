//! Defines the tracing spans with which the gateway (the HTTPS API) and the workers tag their logs.
//! The field `request` holds the IDs of privacy requests, and `target` names the system from which
//! data is being erased or exported.
//!
//! Users filter on these fields (see `docs/operations/monitoring.md`). The spans have level `ERROR`, so that
//! they are enabled at every log level. Spawned tasks must inherit the current span
//! (`in_current_span`).
//!
//! The fields never hold personal data. An ID from a client could be a personal identifier, so it
//! is logged only after the ledger has confirmed that it is a request ID.

use std::fmt;

use tracing::{Span, error_span, field};
use uuid::Uuid;

/// Displays request IDs separated by spaces, so that one log line can cover a whole batch.
#[derive(Clone, Debug)]
pub struct RequestIds<I>(pub I);

impl<I: Iterator<Item = Uuid> + Clone> RequestIds<I> {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.clone().next().is_none()
    }
}

impl<I: Iterator<Item = Uuid> + Clone> fmt::Display for RequestIds<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, id) in self.0.clone().enumerate() {
            write!(f, "{}{id}", if n == 0 { "" } else { " " })?;
        }
        Ok(())
    }
}

/// Creates the span for all work on one target.
#[must_use]
pub fn target_span(target: &str) -> Span {
    error_span!("target", target = target)
}

/// Creates the span for one batch of requests.
#[must_use]
pub fn batch_span(requests: impl Iterator<Item = Uuid> + Clone) -> Span {
    error_span!("batch", request = %RequestIds(requests))
}

/// Creates the span for one HTTP request to the gateway. `route` is the path template from the
/// OpenAPI document.
#[must_use]
pub fn http_request_span(method: &'static str, route: &str) -> Span {
    error_span!("call", method, route, request = field::Empty)
}

/// Records the request ID in the current span. Call this only for an ID that exists in the ledger.
pub fn record_request_id(request: Uuid) {
    Span::current().record("request", field::display(request));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separates_ids_with_spaces() {
        let ids = [1, 2].map(Uuid::from_u128);
        let formatted = RequestIds(ids.into_iter()).to_string();
        assert_eq!(
            formatted,
            "00000000-0000-0000-0000-000000000001 00000000-0000-0000-0000-000000000002"
        );
        assert_eq!(RequestIds(ids.into_iter().take(0)).to_string(), "");
    }
}
