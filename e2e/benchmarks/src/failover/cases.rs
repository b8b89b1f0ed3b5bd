//! Defines the failover cases: each fault's name, variants, duration, expected election result and
//! downtime goal.
//!
//! The faults themselves are implemented by [`super::inject`] and the test bed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultKind {
    /// The primary's postmaster receives SIGKILL.
    PostmasterKill,
    /// The primary's pod is deleted without a grace period, or all its processes are killed.
    PodKill,
    /// The primary's node is partitioned in both directions.
    NodePartition,
    /// All processes of the primary's pod are frozen, and thawed later.
    PodFreeze,
    /// A graceful deletion of the primary's pod, a switchover, or an eviction.
    Graceful,
    /// A change of the store replaces every pod, with one switchover.
    RollingUpdate,
    /// Packets to the primary's node are dropped.
    InboundPartition,
    /// Packets from the primary's node are dropped.
    OutboundPartition,
    /// The primary's region is partitioned, and the policy permits a primary in the other regions.
    RegionPartition,
    /// The primary's region is partitioned, and the policy permits a primary in no other region.
    SolePrimaryRegionPartition,
    /// The operator is scaled to zero, and then the primary's pod is killed.
    OperatorDown,
    /// The API server is stopped, and then all processes of the primary's pod are killed.
    ApiDown,
    /// The API server and the operator are stopped, with no other fault.
    ApiDownOnly,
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
    CanceledCommits,
    /// Under full load, random instances are repeatedly frozen or partitioned for half a second.
    Pauses,
}

use FaultKind::{
    ApiDown, ApiDownOnly, CanceledCommits, DiskFull, Flapping, Graceful, InboundPartition,
    NodePartition, OperatorDown, OutboundPartition, Pauses, PgdataWiped, PodFreeze, PodKill,
    PostmasterKill, RegionPartition, RollingUpdate, SolePrimaryRegionPartition, StandbysLost,
};

const NAMES: [(FaultKind, &str); 19] = [
    (PostmasterKill, "postmaster-kill"),
    (PodKill, "pod-kill"),
    (NodePartition, "node-cut"),
    (PodFreeze, "pod-freeze"),
    (Graceful, "graceful"),
    (RollingUpdate, "rolling-update"),
    (InboundPartition, "cut-in"),
    (OutboundPartition, "cut-out"),
    (RegionPartition, "region-cut"),
    (SolePrimaryRegionPartition, "region-cut-home"),
    (OperatorDown, "operator-down"),
    (ApiDown, "api-down"),
    (ApiDownOnly, "quiet-api-down"),
    (Flapping, "flapping"),
    (DiskFull, "disk-full"),
    (PgdataWiped, "pgdata-wiped"),
    (StandbysLost, "standbys-lost"),
    (CanceledCommits, "cancelled"),
    (Pauses, "needless"),
];

/// Suffix of a case name that also stops the API server during the fault.
const API_DOWN_SUFFIX: &str = "+api-down";

/// Whether a case expects another instance to become primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverExpectation {
    Required,
    Allowed,
    /// No other instance may become primary, but the same one may be re-elected in a new term.
    SamePrimary,
    /// No promotion may happen at all.
    Forbidden,
}

/// The placement and policy of the store that a case needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreTopology {
    /// Two instances in the only region that permits a primary, and one in another region.
    OnePrimaryRegion,
    /// One instance in each of three regions, all of which permit a primary.
    AnyPrimaryRegion,
    /// One instance in the only region that permits a primary, and two in another region.
    SingleCandidate,
    /// Like `OnePrimaryRegion`, with size-limited volumes in the primary's region.
    LimitedVolumes,
}

impl StoreTopology {
    #[must_use]
    pub fn store_name(self) -> &'static str {
        match self {
            StoreTopology::OnePrimaryRegion => "consumers",
            StoreTopology::AnyPrimaryRegion => "anywhere",
            StoreTopology::SingleCandidate => "lonely",
            StoreTopology::LimitedVolumes => "bounded",
        }
    }

    /// Returns the number of instances per region.
    #[must_use]
    pub fn placement(self) -> &'static [(&'static str, i32)] {
        match self {
            StoreTopology::OnePrimaryRegion | StoreTopology::LimitedVolumes => {
                &[("us-west", 2), ("us-east", 1)]
            }
            StoreTopology::AnyPrimaryRegion => &[("us-west", 1), ("us-east", 1), ("eu-central", 1)],
            StoreTopology::SingleCandidate => &[("us-west", 1), ("us-east", 2)],
        }
    }
}

/// A benchmark case: a fault, optionally combined with an API server outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FailoverCase {
    pub kind: FaultKind,
    /// Whether the API server is stopped during the fault.
    pub api_down: bool,
    /// The variant of every run. If unset, the runs take turns.
    fixed_variant: Option<&'static str>,
}

impl std::fmt::Display for FailoverCase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = NAMES.iter().find(|(kind, _)| *kind == self.kind);
        f.write_str(name.map_or("?", |(_, name)| name))?;
        f.write_str(if self.api_down { API_DOWN_SUFFIX } else { "" })?;
        self.fixed_variant
            .map_or(Ok(()), |variant| write!(f, ":{variant}"))
    }
}

impl FailoverCase {
    /// Returns the case for a fault without an additional API server outage.
    #[must_use]
    pub fn new(kind: FaultKind) -> Self {
        Self {
            kind,
            api_down: false,
            fixed_variant: None,
        }
    }

    /// Parses a case name, which may end in a variant, as in `pod-kill:delete`. The error lists the valid names.
    pub fn parse(name: &str) -> Result<Self> {
        let names = || all().iter().map(ToString::to_string).collect::<Vec<_>>();
        let found = all_with_variants()
            .into_iter()
            .find(|case| case.to_string() == name);
        found.with_context(|| {
            format!(
                "unknown case {name}; available cases: {}",
                names().join(", ")
            )
        })
    }

    #[must_use]
    pub fn topology(self) -> StoreTopology {
        match self.kind {
            RegionPartition => StoreTopology::AnyPrimaryRegion,
            SolePrimaryRegionPartition => StoreTopology::SingleCandidate,
            DiskFull => StoreTopology::LimitedVolumes,
            _ => StoreTopology::OnePrimaryRegion,
        }
    }

    /// Returns the variant of the fault for a run, or an empty string if there is only one. Runs
    /// are numbered from 1.
    #[must_use]
    pub fn variant(self, run: usize) -> &'static str {
        if let Some(variant) = self.fixed_variant {
            return variant;
        }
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
    pub fn duration(self) -> Duration {
        let seconds = match self.kind {
            PostmasterKill | PodKill | Graceful | RollingUpdate | PgdataWiped if !self.api_down => {
                0
            }
            Flapping => 120,
            Pauses => 60,
            ApiDownOnly => 10,
            _ => 8,
        };
        Duration::from_secs(seconds)
    }

    /// Returns whether another instance is expected to become primary in this run.
    #[must_use]
    pub fn expected_failover(self, run: usize) -> FailoverExpectation {
        match self.kind {
            SolePrimaryRegionPartition => FailoverExpectation::SamePrimary,
            ApiDownOnly | Pauses => FailoverExpectation::Forbidden,
            Flapping | StandbysLost => FailoverExpectation::Allowed,
            // Wiping a standby must not affect the primary.
            PgdataWiped if self.variant(run) == "standby" => FailoverExpectation::Forbidden,
            _ => FailoverExpectation::Required,
        }
    }

    /// Returns the goal for the p95 write downtime, in seconds.
    #[must_use]
    pub fn downtime_goal(self, detection_seconds: u32) -> Option<f64> {
        let detection = f64::from(detection_seconds);
        Some(match self.kind {
            Graceful | RollingUpdate => 0.5,
            PostmasterKill => 1.0,
            PodKill | OperatorDown | ApiDown => 2.0,
            NodePartition | PodFreeze if detection_seconds == 1 => 1.8,
            NodePartition | PodFreeze => detection + 1.0,
            InboundPartition | OutboundPartition | RegionPartition => detection + 3.0,
            _ => return None,
        })
    }
}

/// Returns all cases, in execution order.
#[must_use]
pub fn all() -> Vec<FailoverCase> {
    let mut cases: Vec<FailoverCase> = NAMES
        .iter()
        .map(|(kind, _)| FailoverCase::new(*kind))
        .collect();
    let with_api_down = [
        PostmasterKill,
        PodKill,
        NodePartition,
        PodFreeze,
        Graceful,
        InboundPartition,
        OutboundPartition,
    ];
    cases.extend(with_api_down.map(|kind| FailoverCase {
        api_down: true,
        ..FailoverCase::new(kind)
    }));
    // Cases that share a store run consecutively.
    cases.sort_by_key(|case| case.topology());
    cases
}

/// Returns all cases, each followed by the cases that run only one of its variants.
#[must_use]
pub fn all_with_variants() -> Vec<FailoverCase> {
    let with_variants = |case: FailoverCase| {
        let variants = BTreeSet::from([1, 2, 3].map(|run| case.variant(run)));
        let variants = variants.into_iter().filter(|v| !v.is_empty()).map(Some);
        [None]
            .into_iter()
            .chain(variants)
            .map(move |fixed_variant| FailoverCase {
                fixed_variant,
                ..case
            })
    };
    all().into_iter().flat_map(with_variants).collect()
}

/// Parses case names separated by commas or spaces. An empty list selects all cases except
/// `needless`, which takes an hour.
pub fn parse_cases(list: &str) -> Result<Vec<FailoverCase>> {
    let selected: Vec<FailoverCase> = split_list(list)
        .map(FailoverCase::parse)
        .collect::<Result<_>>()?;
    if selected.is_empty() {
        return Ok(all().into_iter().filter(|c| c.kind != Pauses).collect());
    }
    Ok(selected)
}

/// Parses a non-empty list of latencies in milliseconds, separated by commas or spaces.
pub fn parse_latencies(list: &str) -> Result<Vec<u64>> {
    let values: Vec<u64> = split_list(list)
        .map(|w| w.parse().with_context(|| format!("invalid latency {w}")))
        .collect::<Result<_>>()?;
    if values.is_empty() {
        bail!("no latency given; for example, set LATENCY=\"0 40\"");
    }
    Ok(values)
}

/// Splits a list at commas and spaces.
pub(crate) fn split_list(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ' ']).filter(|w| !w.is_empty())
}

/// Selects the entries of `cases` that `list` names. An empty list selects all of them.
pub(crate) fn select_cases<C: Copy>(
    cases: &[C],
    name: impl Fn(C) -> &'static str,
    list: &str,
) -> Result<Vec<C>> {
    let mut selected = Vec::new();
    for item in split_list(list) {
        let Some(case) = cases.iter().find(|c| name(**c) == item) else {
            let names: Vec<&str> = cases.iter().map(|c| name(*c)).collect();
            bail!("unknown case {item}; available cases: {}", names.join(", "));
        };
        selected.push(*case);
    }
    Ok(if selected.is_empty() {
        cases.to_vec()
    } else {
        selected
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_case_names_and_latency_lists() {
        let names: BTreeSet<String> = all().iter().map(ToString::to_string).collect();
        assert_eq!(names.len(), all().len());
        for case in all() {
            assert_eq!(FailoverCase::parse(&case.to_string()).unwrap(), case);
        }
        let case = FailoverCase::parse("node-cut+api-down").unwrap();
        assert_eq!((case.kind, case.api_down), (NodePartition, true));
        assert!(FailoverCase::parse("flapping+api-down").is_err());
        assert_eq!(parse_cases("pod-kill, graceful").unwrap().len(), 2);
        let defaults = parse_cases("").unwrap();
        assert_eq!(defaults.len(), all().len() - 1);
        assert!(!defaults.contains(&FailoverCase::new(Pauses)));
        assert_eq!(parse_latencies("0 40").unwrap(), [0, 40]);
        assert!(parse_latencies("").is_err() && parse_latencies("much").is_err());
    }

    #[test]
    fn variants_rotate_across_runs() {
        let graceful = FailoverCase::new(Graceful);
        let variants: Vec<_> = (1..=4).map(|run| graceful.variant(run)).collect();
        assert_eq!(variants, ["delete", "promote", "drain", "delete"]);
        assert_eq!(FailoverCase::new(PodKill).variant(1), "delete");
        assert_eq!(FailoverCase::new(PodKill).variant(2), "kill");
        assert_eq!(
            FailoverCase::parse("pod-kill:kill").unwrap().variant(1),
            "kill"
        );
        assert!(FailoverCase::parse("pod-kill:drain").is_err());
        let wiped = FailoverCase::new(PgdataWiped);
        assert_eq!(
            (wiped.variant(1), wiped.expected_failover(1)),
            ("standby", FailoverExpectation::Forbidden)
        );
        assert_eq!(
            (wiped.variant(2), wiped.expected_failover(2)),
            ("primary", FailoverExpectation::Required)
        );
    }
}
