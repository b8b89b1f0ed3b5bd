//! Defines the failover cases: each fault's name, variants, duration, expected election result and
//! downtime goal.
//!
//! The faults themselves are implemented by [`super::inject`] and the test bed.

use std::time::Duration;

use anyhow::{Context, Result, bail};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// The primary's postmaster receives SIGKILL.
    PostmasterKill,
    /// The primary's pod is deleted without a grace period, or all its processes are killed.
    PodKill,
    /// The primary's node is partitioned in both directions.
    NodeCut,
    /// All processes of the primary's pod are frozen, and thawed later.
    PodFreeze,
    /// A graceful deletion of the primary's pod, a switchover, or an eviction.
    Graceful,
    /// Packets to the primary's node are dropped.
    CutIn,
    /// Packets from the primary's node are dropped.
    CutOut,
    /// The primary's region is partitioned, and the policy permits a primary in the other regions.
    RegionCut,
    /// The primary's region is partitioned, and the policy permits a primary in no other region.
    RegionCutHome,
    /// The operator is scaled to zero, and then the primary's pod is killed.
    OperatorDown,
    /// The API server is stopped, and then all processes of the primary's pod are killed.
    ApiDown,
    /// The API server and the operator are stopped, with no other fault.
    QuietApiDown,
    /// For two minutes, the primary's node is repeatedly partitioned for three seconds and
    /// reconnected for three.
    Flapping,
    /// The primary's volume is filled completely.
    DiskFull,
    /// The data directory of a standby or of the primary is removed, and the instance's processes
    /// are killed.
    PgdataWiped,
    /// Both standbys are frozen or killed.
    StandbysLost,
    /// Like `NodePartition`, with a client in the primary's pod that cancels its blocked commits.
    Cancelled,
}

use Kind::{
    ApiDown, Cancelled, CutIn, CutOut, DiskFull, Flapping, Graceful, NodeCut, OperatorDown,
    PgdataWiped, PodFreeze, PodKill, PostmasterKill, QuietApiDown, RegionCut, RegionCutHome,
    StandbysLost,
};

const NAMES: [(Kind, &str); 17] = [
    (PostmasterKill, "postmaster-kill"),
    (PodKill, "pod-kill"),
    (NodeCut, "node-cut"),
    (PodFreeze, "pod-freeze"),
    (Graceful, "graceful"),
    (CutIn, "cut-in"),
    (CutOut, "cut-out"),
    (RegionCut, "region-cut"),
    (RegionCutHome, "region-cut-home"),
    (OperatorDown, "operator-down"),
    (ApiDown, "api-down"),
    (QuietApiDown, "quiet-api-down"),
    (Flapping, "flapping"),
    (DiskFull, "disk-full"),
    (PgdataWiped, "pgdata-wiped"),
    (StandbysLost, "standbys-lost"),
    (Cancelled, "cancelled"),
];

/// Suffix of a case name that also stops the API server during the fault.
const WITH_API_DOWN: &str = "+api-down";

/// Whether a case expects another instance to become primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failover {
    Must,
    May,
    /// No other instance may become primary, but the same one may be re-elected in a new term.
    Home,
    /// No promotion may happen at all.
    Never,
}

/// The placement and policy of the store that a case needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
    /// Two instances in the only region that permits a primary, and one in another region.
    Home,
    /// One instance in each of three regions, all of which permit a primary.
    Anywhere,
    /// One instance in the only region that permits a primary, and two in another region.
    Lonely,
    /// Like `OnePrimaryRegion`, with size-limited volumes in the primary's region.
    Bounded,
}

impl Shape {
    #[must_use]
    pub fn store(self) -> &'static str {
        match self {
            Shape::Home => "consumers",
            Shape::Anywhere => "anywhere",
            Shape::Lonely => "lonely",
            Shape::Bounded => "bounded",
        }
    }

    /// Returns the number of instances per region.
    #[must_use]
    pub fn placement(self) -> &'static [(&'static str, i32)] {
        match self {
            Shape::Home | Shape::Bounded => &[("us-west", 2), ("us-east", 1)],
            Shape::Anywhere => &[("us-west", 1), ("us-east", 1), ("eu-central", 1)],
            Shape::Lonely => &[("us-west", 1), ("us-east", 2)],
        }
    }
}

/// A benchmark case: a fault, optionally combined with an API server outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Case {
    pub kind: Kind,
    /// Whether the API server is stopped during the fault.
    pub api_down: bool,
}

impl std::fmt::Display for Case {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = NAMES.iter().find(|(kind, _)| *kind == self.kind);
        f.write_str(name.map_or("?", |(_, name)| name))?;
        f.write_str(if self.api_down { WITH_API_DOWN } else { "" })
    }
}

impl Case {
    /// Returns the case for a fault without an additional API server outage.
    #[must_use]
    pub fn of(kind: Kind) -> Self {
        Self {
            kind,
            api_down: false,
        }
    }

    /// Parses a case name. The error lists the valid names.
    pub fn parse(name: &str) -> Result<Self> {
        let known = || all().iter().map(ToString::to_string).collect::<Vec<_>>();
        let found = all().into_iter().find(|case| case.to_string() == name);
        found.with_context(|| {
            format!(
                "unknown case {name}; available cases: {}",
                known().join(", ")
            )
        })
    }

    #[must_use]
    pub fn shape(self) -> Shape {
        match self.kind {
            RegionCut => Shape::Anywhere,
            RegionCutHome => Shape::Lonely,
            DiskFull => Shape::Bounded,
            _ => Shape::Home,
        }
    }

    /// Returns the variant of the fault for a run, or an empty string if there is only one. Runs
    /// are numbered from 1.
    #[must_use]
    pub fn variant(self, run: usize) -> &'static str {
        match (self.kind, self.api_down) {
            // Deletions, evictions and annotations all need the API server.
            (PodKill, true) | (ApiDown, _) => "kill",
            (Graceful, true) => "terminate",
            (PodKill | OperatorDown, _) => ["delete", "kill"][(run + 1) % 2],
            (Graceful, _) => ["delete", "promote", "drain"][(run + 2) % 3],
            (PgdataWiped, _) => ["standby", "primary"][(run + 1) % 2],
            (StandbysLost, _) => ["freeze", "kill"][(run + 1) % 2],
            _ => "",
        }
    }

    /// Returns how long the fault lasts before the benchmark removes it.
    #[must_use]
    pub fn lasts(self) -> Duration {
        let seconds = match self.kind {
            PostmasterKill | PodKill | Graceful | PgdataWiped if !self.api_down => 0,
            Flapping => 120,
            QuietApiDown => 10,
            _ => 8,
        };
        Duration::from_secs(seconds)
    }

    /// Returns whether another instance is expected to become primary in this run.
    #[must_use]
    pub fn failover(self, run: usize) -> Failover {
        match self.kind {
            RegionCutHome => Failover::Home,
            QuietApiDown => Failover::Never,
            Flapping | StandbysLost => Failover::May,
            // Wiping a standby must not affect the primary.
            PgdataWiped if self.variant(run) == "standby" => Failover::Never,
            _ => Failover::Must,
        }
    }

    /// Returns the goal for the p95 write downtime, in seconds.
    #[must_use]
    pub fn goal(self) -> Option<f64> {
        Some(match self.kind {
            PostmasterKill | Graceful => 1.0,
            PodKill | OperatorDown | ApiDown => 2.0,
            NodeCut | PodFreeze => 4.0,
            CutIn | CutOut | RegionCut => 6.0,
            _ => return None,
        })
    }
}

/// Returns all cases, in execution order.
#[must_use]
pub fn all() -> Vec<Case> {
    let mut all: Vec<Case> = NAMES.iter().map(|(kind, _)| Case::of(*kind)).collect();
    let with_api_down = [
        PostmasterKill,
        PodKill,
        NodeCut,
        PodFreeze,
        Graceful,
        CutIn,
        CutOut,
    ];
    all.extend(with_api_down.map(|kind| Case {
        kind,
        api_down: true,
    }));
    // Cases that share a store run consecutively.
    all.sort_by_key(|case| case.shape());
    all
}

/// Parses case names separated by commas or spaces. An empty list selects all cases.
pub fn choose(list: &str) -> Result<Vec<Case>> {
    let chosen: Vec<Case> = words(list).map(Case::parse).collect::<Result<_>>()?;
    Ok(if chosen.is_empty() { all() } else { chosen })
}

/// Parses a non-empty list of latencies in milliseconds, separated by commas or spaces.
pub fn latencies(list: &str) -> Result<Vec<u64>> {
    let all: Vec<u64> = words(list)
        .map(|w| w.parse().with_context(|| format!("invalid latency {w}")))
        .collect::<Result<_>>()?;
    if all.is_empty() {
        bail!("no latency given; for example, set LATENCY=\"0 40\"");
    }
    Ok(all)
}

/// Splits a list at commas and spaces.
pub(crate) fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ' ']).filter(|w| !w.is_empty())
}

/// Selects the entries of `cases` that `list` names. An empty list selects all of them.
pub(crate) fn choose_among<C: Copy>(
    cases: &[C],
    name: impl Fn(C) -> &'static str,
    list: &str,
) -> Result<Vec<C>> {
    let mut chosen = Vec::new();
    for word in words(list) {
        let Some(case) = cases.iter().find(|c| name(**c) == word) else {
            let all: Vec<&str> = cases.iter().map(|c| name(*c)).collect();
            bail!("unknown case {word}; available cases: {}", all.join(", "));
        };
        chosen.push(*case);
    }
    Ok(if chosen.is_empty() {
        cases.to_vec()
    } else {
        chosen
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_case_is_found_by_its_name() {
        let names: BTreeSet<String> = all().iter().map(ToString::to_string).collect();
        assert_eq!(names.len(), all().len());
        for case in all() {
            assert_eq!(Case::parse(&case.to_string()).unwrap(), case);
        }
        let case = Case::parse("node-cut+api-down").unwrap();
        assert_eq!((case.kind, case.api_down), (NodeCut, true));
        assert!(Case::parse("flapping+api-down").is_err());
        assert_eq!(choose("pod-kill, graceful").unwrap().len(), 2);
        assert_eq!(choose("").unwrap(), all());
        assert_eq!(latencies("0 40").unwrap(), [0, 40]);
        assert!(latencies("").is_err() && latencies("much").is_err());
    }

    #[test]
    fn variants_take_turns() {
        let graceful = Case::of(Graceful);
        let turns: Vec<_> = (1..=4).map(|run| graceful.variant(run)).collect();
        assert_eq!(turns, ["delete", "promote", "drain", "delete"]);
        assert_eq!(Case::of(PodKill).variant(1), "delete");
        assert_eq!(Case::of(PodKill).variant(2), "kill");
        let wiped = Case::of(PgdataWiped);
        assert_eq!(
            (wiped.variant(1), wiped.failover(1)),
            ("standby", Failover::Never)
        );
        assert_eq!(
            (wiped.variant(2), wiped.failover(2)),
            ("primary", Failover::Must)
        );
    }
}
