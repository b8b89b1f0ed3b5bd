//! The faults of the sweep, and the notation that aims a fault at one write of the operator.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The operator crashes, and the write never reaches the API server.
    CrashBefore,
    /// The write is stored, and the operator crashes before it receives the response.
    CrashAfter,
    /// The write is stored, and the operator receives a connection error.
    LostResponse,
    /// The write is not stored, and the operator receives this HTTP status.
    Rejected(u16),
    /// All watches fail just before the write.
    CutWatches,
    /// The watches of the written resource miss the write, stall, and then expire.
    StaleWatch,
}

impl Fault {
    pub(super) const ALL: [Self; 8] = [
        Self::CrashBefore,
        Self::CrashAfter,
        Self::LostResponse,
        Self::Rejected(409),
        Self::Rejected(429),
        Self::Rejected(500),
        Self::CutWatches,
        Self::StaleWatch,
    ];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CrashBefore => f.write_str("crash-before"),
            Self::CrashAfter => f.write_str("crash-after"),
            Self::LostResponse => f.write_str("lost-response"),
            Self::Rejected(code) => write!(f, "{code}"),
            Self::CutWatches => f.write_str("cut-watches"),
            Self::StaleWatch => f.write_str("stale-watch"),
        }
    }
}

/// One fault at one write, written as `scale-up crash-after create pods/db-4 #1`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Case {
    pub(super) scenario: String,
    pub(super) fault: Fault,
    /// The verb, the object and the occurrence within the scenario. Unlike a position, this does
    /// not depend on how the writes of concurrent controllers interleave.
    pub(super) write: String,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.scenario, self.fault, self.write)
    }
}

impl FromStr for Case {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = || {
            let (scenario, rest) = text.trim().split_once(' ')?;
            let (fault, write) = rest.split_once(' ')?;
            Some(Self {
                scenario: scenario.to_owned(),
                fault: Fault::ALL.into_iter().find(|f| f.to_string() == fault)?,
                write: write.to_owned(),
            })
        };
        parse().with_context(|| format!("failed to parse {text:?}: expected SCENARIO FAULT WRITE"))
    }
}
