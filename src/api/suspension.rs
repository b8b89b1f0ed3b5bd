//! The request to suspend instances for a failover drill, stored as JSON in a store's
//! [`STAND_STILL`](crate::labels::STAND_STILL) annotation. A drill is a chaos test of a store: one
//! replicated PostgreSQL cluster. Suspending an instance freezes its PostgreSQL processes.
//!
//! A request that expires more than ten minutes in the future is invalid.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Maximum duration of a suspension.
pub const MAX_DURATION: Duration = Duration::from_secs(600);
/// Tolerated difference between the clocks of two machines.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(10);

/// A request to suspend instances. A suspended instance does no work in PostgreSQL and sends
/// nothing to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StandStill {
    /// Name of the `FailoverDrill` that requests the suspension.
    pub drill: String,
    /// Names of the instances to suspend.
    pub instances: Vec<String>,
    /// Time at which the suspension expires, at most [`MAX_DURATION`] ahead. It ends earlier if the
    /// annotation is removed.
    pub until: MicroTime,
    /// Whether open sessions hang until the suspension ends, as on a frozen machine. Otherwise,
    /// PostgreSQL stops after a few seconds, which terminates them.
    #[serde(default)]
    pub sessions_hang: bool,
}

impl StandStill {
    /// Parses an annotation value. Returns `None` if it is malformed.
    #[must_use]
    pub fn read(annotation: &str) -> Option<Self> {
        serde_json::from_str(annotation).ok()
    }

    /// Serializes the request as an annotation value.
    #[must_use]
    pub fn annotation(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Returns the time until the request expires, or `None` if it has expired or its expiry is too
    /// far in the future.
    #[must_use]
    pub fn remaining(&self, now: Timestamp) -> Option<Duration> {
        let remaining = Duration::try_from(self.until.0.duration_since(now)).ok()?;
        (!remaining.is_zero() && remaining <= MAX_DURATION + MAX_CLOCK_SKEW).then_some(remaining)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_valid_until_expiry_and_limited_to_max_duration() {
        let request = StandStill::read(
            r#"{"drill":"zone-lost","instances":["s-1"],"until":"2026-12-01T03:05:20.000000Z"}"#,
        );
        let request = request.unwrap();
        assert!(!request.sessions_hang);
        assert_eq!(
            StandStill::read(&request.annotation()).as_ref(),
            Some(&request)
        );
        let remaining = |now: &str| {
            request
                .remaining(now.parse().unwrap())
                .map(|remaining| remaining.as_secs())
        };
        assert_eq!(remaining("2026-12-01T03:05:00Z"), Some(20));
        assert_eq!(remaining("2026-12-01T03:05:20Z"), None);
        assert_eq!(remaining("2026-12-01T03:06:00Z"), None);
        assert_eq!(
            remaining("2026-12-01T02:55:19Z"),
            Some(601),
            "clock skew is tolerated"
        );
        assert_eq!(remaining("2026-12-01T02:54:00Z"), None);
        for malformed in [
            "",
            "s-1",
            "{}",
            r#"{"drill":"d","instances":["s-1"],"until":"soon"}"#,
        ] {
            assert_eq!(StandStill::read(malformed), None, "{malformed}");
        }
    }
}
