//! Defines the timestamped events that the benchmark clients report, and the clock that they use.

use anyhow::{Context, Result};
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Returns the host's monotonic time in nanoseconds, which is the same in every process and network
/// namespace.
pub fn monotonic_nanos() -> Result<u64> {
    let time =
        clock_gettime(ClockId::CLOCK_MONOTONIC).context("failed to read the monotonic clock")?;
    let seconds = u64::try_from(time.tv_sec()).context("a time before the machine's start")?;
    let nanoseconds = u64::try_from(time.tv_nsec()).context("a time before the machine's start")?;
    Ok(seconds * 1_000_000_000 + nanoseconds)
}

/// Returns the seconds between two [`monotonic_nanos`] timestamps, or zero if `to` precedes `from`.
#[must_use]
pub fn seconds_between(from: u64, to: u64) -> f64 {
    // The conversion is exact for intervals of up to 100 days.
    to.saturating_sub(from) as f64 / 1e9
}

/// The kind of client that reported an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientKind {
    /// Models an application: one session that commits one row after another.
    Writer,
    /// Opens a new session to one host for each row.
    Probe,
    /// A session to one server from inside that server's pod.
    Inside,
    /// Like `Inside`, but cancels blocked commits.
    Cancelling,
}

/// A row that a client sent, with timestamps from [`monotonic_nanos`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentRow {
    pub client: ClientKind,
    /// The client's name, which forms the row's key together with `seq`.
    pub writer: String,
    pub seq: u64,
    /// When the row was sent.
    pub sent: u64,
    /// When the response arrived or the client gave up.
    pub at: u64,
    pub host: String,
    /// The timeline of the server that received the row.
    pub timeline: u32,
}

/// An observation by a client. Timestamps come from [`monotonic_nanos`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum ClientEvent {
    /// The server confirmed the commit.
    Acknowledged {
        #[serde(flatten)]
        row: SentRow,
        /// Whether the server also sent a warning, which means that the wait for standbys was
        /// interrupted.
        #[serde(default)]
        warned: bool,
    },
    /// The outcome of the commit is unknown.
    Unknown {
        #[serde(flatten)]
        row: SentRow,
        /// The error or timeout that the client got instead of a response.
        error: String,
    },
    /// The server responded to a read.
    Read {
        client: ClientKind,
        /// When the query was sent.
        sent: u64,
        /// When the response arrived.
        at: u64,
        host: String,
        /// The server's timeline, or `None` if it is a standby.
        timeline: Option<u32>,
    },
    /// An attempt to open a session.
    Session {
        client: ClientKind,
        at: u64,
        host: String,
        /// Set if the attempt failed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },
    /// The client process shut down normally.
    End { at: u64 },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_round_trip_as_single_json_lines() {
        let row = SentRow {
            client: ClientKind::Writer,
            writer: "r1/writer".into(),
            seq: 7,
            sent: 1,
            at: 2,
            host: "a".into(),
            timeline: 3,
        };
        for event in [
            ClientEvent::Acknowledged {
                row: row.clone(),
                warned: true,
            },
            ClientEvent::Unknown {
                row,
                error: "no answer".into(),
            },
            ClientEvent::Read {
                client: ClientKind::Inside,
                sent: 1,
                at: 2,
                host: "a".into(),
                timeline: None,
            },
            ClientEvent::End { at: 9 },
        ] {
            let line = serde_json::to_string(&event).unwrap();
            assert!(!line.contains('\n'));
            assert_eq!(serde_json::from_str::<ClientEvent>(&line).unwrap(), event);
        }
    }

    #[test]
    fn clock_is_monotonic_and_intervals_saturate() {
        let (a, b) = (monotonic_nanos().unwrap(), monotonic_nanos().unwrap());
        assert!(a <= b && a > 0);
        assert_eq!(seconds_between(2_000_000_000, 500_000_000), 0.0);
        assert_eq!(seconds_between(500_000_000, 2_000_000_000), 1.5);
    }
}
