//! The cases of the drill benchmark and their default number of runs.

use anyhow::Result;

use crate::failover::cases::select_cases;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DrillCase {
    /// A `Frozen` drill, compared with the failover benchmark's `pod-freeze`.
    Frozen,
    /// A `ZoneLost` drill, compared with the failover benchmark's `region-cut`.
    Zone,
    /// Drills of stores that cannot survive the fault.
    Unsurvivable,
    /// The operator, the drill's client or the client's node is killed at a random time.
    Killed,
    /// A zone is lost during a spike of erasure requests.
    Spike,
}

impl DrillCase {
    /// All cases, in execution order.
    pub const ALL: [Self; 5] = [
        Self::Frozen,
        Self::Zone,
        Self::Unsurvivable,
        Self::Killed,
        Self::Spike,
    ];

    /// Returns the case's name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Frozen => "frozen",
            Self::Zone => "zone",
            Self::Unsurvivable => "hopeless",
            Self::Killed => "killed",
            Self::Spike => "spike",
        }
    }

    #[must_use]
    pub fn default_runs(self) -> usize {
        match self {
            Self::Frozen | Self::Zone => 5,
            // One drill for each kind of unsurvivable store.
            Self::Unsurvivable => 2,
            Self::Killed => 50,
            Self::Spike => 3,
        }
    }
}

/// Parses case names separated by commas or spaces. An empty list selects all cases.
pub fn parse_cases(list: &str) -> Result<Vec<DrillCase>> {
    select_cases(&DrillCase::ALL, DrillCase::name, list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_case_list_and_defaults_to_all() {
        assert_eq!(parse_cases("").unwrap(), DrillCase::ALL);
        assert_eq!(
            parse_cases("zone, frozen").unwrap(),
            [DrillCase::Zone, DrillCase::Frozen]
        );
        let error = parse_cases("freeze").unwrap_err();
        assert!(error.to_string().contains("frozen, zone"));
    }
}
