//! The cases of the drill benchmark and their default number of runs.

use anyhow::Result;

use crate::failover::cases::choose_among;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Case {
    /// A `Frozen` drill, compared with the failover benchmark's `pod-freeze`.
    Frozen,
    /// A `ZoneLost` drill, compared with the failover benchmark's `region-cut`.
    Zone,
    /// Drills of stores that cannot survive the fault.
    Hopeless,
    /// The operator, the drill's client or the client's node is killed at a random time.
    Killed,
    /// A zone is lost during a spike of erasure requests.
    Spike,
}

impl Case {
    /// All cases, in execution order.
    pub const ALL: [Self; 5] = [
        Self::Frozen,
        Self::Zone,
        Self::Hopeless,
        Self::Killed,
        Self::Spike,
    ];

    /// Returns the case's name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Frozen => "frozen",
            Self::Zone => "zone",
            Self::Hopeless => "hopeless",
            Self::Killed => "killed",
            Self::Spike => "spike",
        }
    }

    #[must_use]
    pub fn runs(self) -> usize {
        match self {
            Self::Frozen | Self::Zone => 5,
            // One drill for each kind of unsurvivable store.
            Self::Hopeless => 2,
            Self::Killed => 50,
            Self::Spike => 3,
        }
    }
}

/// Parses case names separated by commas or spaces. An empty list selects all cases.
pub fn choose(list: &str) -> Result<Vec<Case>> {
    choose_among(&Case::ALL, Case::name, list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_names_cases_and_nothing_means_all() {
        assert_eq!(choose("").unwrap(), Case::ALL);
        assert_eq!(choose("zone, frozen").unwrap(), [Case::Zone, Case::Frozen]);
        let refused = choose("freeze").unwrap_err();
        assert!(refused.to_string().contains("frozen, zone"));
    }
}
