//! Limits the length of a test run.
//!
//! The default limits are fixed counts, so that the coverage and the result do not depend on the
//! speed of the machine. Environment variables select longer runs.

use std::time::{Duration, Instant};

pub fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// When a series of schedules, walks or model states ends.
#[derive(Clone, Copy, Debug)]
pub enum RunLimit {
    Count(u64),
    Time(Duration),
}

impl RunLimit {
    /// Returns the time limit in the environment variable `seconds_variable`, or else `default`.
    pub fn from_env(seconds_variable: &str, default: Self) -> Self {
        env_number(seconds_variable).map_or(default, |secs| Self::Time(Duration::from_secs(secs)))
    }

    pub fn is_reached(self, count: u64, started_at: Instant) -> bool {
        match self {
            Self::Count(limit) => count >= limit,
            Self::Time(limit) => started_at.elapsed() >= limit,
        }
    }
}
