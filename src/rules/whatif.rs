//! Predicts what would happen to a store (a replicated PostgreSQL cluster) if some of its instances
//! failed now: whether it would have a primary, and whether commits would be acknowledged. Used by
//! the kubectl plugin, and before a failover drill (a chaos test).
//!
//! A primary needs a majority of the voters: the instances, plus an optional witness that holds no
//! data.
//!
//! The prediction uses the failover protocol's own quorum arithmetic. A [`Configuration`] names the
//! primary, the voters and the synchronous standbys. [`domicile_failover::SyncQuorum`] determines
//! which standbys a commit waits for.
//!
//! The prediction is conservative: only currently healthy instances count, and every possible
//! winner of the election is listed.

use std::collections::BTreeSet;

use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{self, InstanceRole, InstanceStatus};
use domicile_failover::{Configuration, Durability, SyncQuorum};

/// A voter ID, in the form `INSTANCE/VOLUME`.
pub type Voter = String;

/// Returns the instance name of a voter ID.
#[must_use]
pub fn instance_name(voter: &str) -> &str {
    voter.split_once('/').map_or(voter, |(name, _)| name)
}

/// The predicted state of a store after a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailureForecast {
    /// The primary stays, with this effect on commits.
    PrimarySurvives(CommitStatus),
    /// One of these voters is elected. The most likely one is first.
    Failover(Vec<Voter>, CommitStatus),
    /// The store has no primary until some voters return.
    Unavailable {
        reason: String,
        /// Whether the survivors may lack acknowledged commits.
        may_lose_commits: bool,
    },
}

impl FailureForecast {
    /// Returns why the store would accept no writes, or `None` if it would.
    #[must_use]
    pub fn outage_cause(self) -> Option<String> {
        match self {
            Self::Unavailable { reason, .. } => Some(reason),
            Self::PrimarySurvives(commits) | Self::Failover(_, commits) => (commits
                != CommitStatus::Acknowledged)
                .then(|| "too few synchronous standbys would remain".to_owned()),
        }
    }
}

/// Whether commits would be acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitStatus {
    Acknowledged,
    /// Commits wait for this many more standbys.
    Blocked(usize),
}

/// Converts the quorum configuration in a store's status to the failover protocol's type. Returns
/// `None` if the store has never had a primary.
#[must_use]
pub fn quorum_configuration(store: &PrivacyDataStore) -> Option<Configuration<Voter>> {
    let config = store.status.as_ref()?.newest_configuration()?;
    let set = |names: &[String]| names.iter().cloned().collect::<BTreeSet<_>>();
    Some(Configuration {
        term: config.term.unsigned_abs(),
        version: config.version.unsigned_abs(),
        primary: config.primary.clone()?,
        voters: set(&config.voters),
        witness: config.witness.clone(),
        sync: SyncQuorum {
            members: set(&config.sync_members),
            acks: usize::try_from(config.acks).unwrap_or(0),
        },
        durability: match store.spec.durability {
            privacy_data_store::Durability::Required => Durability::Required,
            privacy_data_store::Durability::Preferred => Durability::Preferred,
        },
        may_be_primary: set(&config.may_be_primary),
    })
}

/// Returns whether the voter's instance has a different volume, which makes it a different voter.
#[must_use]
pub fn has_lost_volume(voter: &Voter, entry: &InstanceStatus) -> bool {
    let id = entry.id.as_ref();
    id.is_some_and(|id| *voter != format!("{}/{id}", entry.name))
}

/// Returns the voters that are ready and not fenced by the `domicile.dev/fence` annotation. The
/// witness is assumed to be healthy.
///
/// `serving` is whether the store currently serves clients. If it is `false`, an instance need not
/// be ready: the role `Starting`, `Standby` or `Primary` is enough.
#[must_use]
pub fn healthy_voters(
    configuration: &Configuration<Voter>,
    instances: &[InstanceStatus],
    serving: bool,
) -> BTreeSet<Voter> {
    let is_healthy = |voter: &Voter| {
        let name = instance_name(voter);
        let Some(entry) = instances.iter().find(|i| i.name == name) else {
            return false;
        };
        let is_running = matches!(
            entry.role,
            Some(InstanceRole::Starting | InstanceRole::Standby | InstanceRole::Primary)
        );
        !has_lost_volume(voter, entry)
            && entry.fenced != Some(true)
            && entry.stale != Some(true)
            && (entry.ready == Some(true) || (!serving && is_running))
    };
    configuration
        .voters
        .iter()
        .filter(|v| configuration.witness.as_ref() == Some(*v) || is_healthy(v))
        .cloned()
        .collect()
}

/// Predicts the outcome if the voters in `dead` fail simultaneously and do not return.
#[must_use]
pub fn predict_failure(
    configuration: &Configuration<Voter>,
    healthy: &BTreeSet<Voter>,
    dead: &BTreeSet<Voter>,
) -> FailureForecast {
    let survivors: BTreeSet<Voter> = healthy.difference(dead).cloned().collect();
    let voters = configuration.voters.len();
    let count = configuration.voters.intersection(&survivors).count();
    let primary = &configuration.primary;
    let primary_survives = survivors.contains(primary);
    let sync_survivors = configuration.sync.members.intersection(&survivors).count();
    let may_lose_commits = !configuration.has_every_commit(&survivors);
    if !configuration.is_majority(&survivors) {
        let reason =
            format!("only {count} of {voters} voters would remain, which is not a majority");
        return FailureForecast::Unavailable {
            reason,
            may_lose_commits,
        };
    }
    let instances: Vec<&Voter> = configuration
        .data_voters()
        .filter(|v| survivors.contains(*v))
        .collect();
    let commits = |standbys: usize| {
        let acks = configuration.required_acks(standbys);
        if standbys >= acks {
            CommitStatus::Acknowledged
        } else {
            CommitStatus::Blocked(acks - standbys)
        }
    };
    if primary_survives {
        return FailureForecast::PrimarySurvives(commits(instances.len().saturating_sub(1)));
    }
    if may_lose_commits {
        let reason = match configuration.sync.read_quorum() {
            None => "only the primary is guaranteed to have every acknowledged commit".to_owned(),
            Some(needed) => format!(
                "too few synchronous standbys would remain to recover every acknowledged commit ({needed} required, {sync_survivors} remaining)"
            ),
        };
        return FailureForecast::Unavailable {
            reason,
            may_lose_commits,
        };
    }
    let mut candidates: Vec<Voter> = instances
        .iter()
        .filter(|v| configuration.may_be_primary.contains(**v))
        .map(|v| (*v).clone())
        .collect();
    if candidates.is_empty() {
        let reason = "no remaining instance is eligible for promotion".to_owned();
        return FailureForecast::Unavailable {
            reason,
            may_lose_commits,
        };
    }
    // Synchronous standbys come first, because the others would have to catch up from them.
    candidates.sort_by_key(|v| (!configuration.sync.members.contains(v), v.clone()));
    FailureForecast::Failover(candidates, commits(instances.len().saturating_sub(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn set(names: &[&str]) -> BTreeSet<Voter> {
        names.iter().map(|s| (*s).to_owned()).collect()
    }

    fn three_voters(durability: Durability) -> Configuration<Voter> {
        Configuration {
            term: 2,
            version: 1,
            primary: "a".into(),
            voters: set(&["a", "b", "c"]),
            witness: None,
            sync: SyncQuorum {
                members: set(&["b", "c"]),
                acks: 1,
            },
            durability,
            may_be_primary: set(&["a", "b"]),
        }
    }

    #[test]
    fn three_instances_survive_any_single_failure() {
        let c = three_voters(Durability::Required);
        let all = set(&["a", "b", "c"]);
        assert_eq!(
            predict_failure(&c, &all, &set(&["c"])),
            FailureForecast::PrimarySurvives(CommitStatus::Acknowledged)
        );
        assert_eq!(
            predict_failure(&c, &all, &set(&["a"])),
            FailureForecast::Failover(vec!["b".into()], CommitStatus::Acknowledged)
        );
        assert!(matches!(
            predict_failure(&c, &all, &set(&["a", "b"])),
            FailureForecast::Unavailable {
                may_lose_commits: true,
                ..
            }
        ));
        assert!(matches!(
            predict_failure(&c, &all, &set(&["b", "c"])),
            FailureForecast::Unavailable {
                may_lose_commits: false,
                ..
            }
        ));
    }

    #[test]
    fn no_failover_without_eligible_instance() {
        let mut c = three_voters(Durability::Required);
        c.may_be_primary = set(&["a"]);
        let outcome = predict_failure(&c, &set(&["a", "b", "c"]), &set(&["a"]));
        let FailureForecast::Unavailable {
            reason,
            may_lose_commits,
        } = outcome
        else {
            panic!("{outcome:?}")
        };
        assert_eq!(
            (reason.as_str(), may_lose_commits),
            ("no remaining instance is eligible for promotion", false)
        );
    }

    #[test]
    fn two_instances_with_witness_block_under_required() {
        let two = |durability| Configuration {
            voters: set(&["a", "b", "w"]),
            witness: Some("w".into()),
            sync: SyncQuorum {
                members: set(&["b"]),
                acks: 1,
            },
            ..three_voters(durability)
        };
        let (all, dead) = (set(&["a", "b", "w"]), set(&["a"]));
        let elects = |commits| FailureForecast::Failover(vec!["b".into()], commits);
        assert_eq!(
            predict_failure(&two(Durability::Required), &all, &dead),
            elects(CommitStatus::Blocked(1))
        );
        assert_eq!(
            predict_failure(&two(Durability::Preferred), &all, &dead),
            elects(CommitStatus::Acknowledged)
        );
        // Under `Preferred` with no synchronous standby, only the primary has every commit.
        let mut no_sync_standby = two(Durability::Preferred);
        no_sync_standby.sync = SyncQuorum::default();
        assert!(matches!(
            predict_failure(&no_sync_standby, &all, &dead),
            FailureForecast::Unavailable {
                may_lose_commits: true,
                ..
            }
        ));
    }

    const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

    fn any_voters() -> impl Strategy<Value = BTreeSet<Voter>> {
        proptest::sample::subsequence(&NAMES[..], 0..=6).prop_map(|v| set(&v))
    }

    fn any_configuration() -> impl Strategy<Value = Configuration<Voter>> {
        let voters = proptest::sample::subsequence(&NAMES[..], 1..=6);
        let rest = (
            any_voters(),
            any_voters(),
            0usize..4,
            any::<bool>(),
            any::<bool>(),
        );
        (voters, rest).prop_map(|(voters, (members, eligible, acks, required, witness))| {
            let voters = set(&voters);
            let primary = voters.first().cloned().unwrap();
            let witness = voters.last().cloned().filter(|w| witness && *w != primary);
            let without_witness = |s: &BTreeSet<Voter>| -> BTreeSet<Voter> {
                s.intersection(&voters)
                    .filter(|v| Some(*v) != witness.as_ref())
                    .cloned()
                    .collect()
            };
            let mut members = without_witness(&members);
            members.remove(&primary);
            let durability = if required {
                Durability::Required
            } else {
                Durability::Preferred
            };
            Configuration {
                term: 2,
                version: 1,
                sync: SyncQuorum { members, acks },
                may_be_primary: without_witness(&eligible),
                primary,
                voters,
                witness,
                durability,
            }
        })
    }

    proptest! {
        /// If a failover is predicted, every set of standbys that could have acknowledged a commit
        /// includes a survivor.
        #[test]
        fn failover_preserves_every_acknowledged_commit(c in any_configuration(), healthy in any_voters(), dead in any_voters(), acked in any_voters()) {
            if let FailureForecast::Failover(candidates, _) = predict_failure(&c, &healthy, &dead) {
                let survivors: BTreeSet<Voter> = healthy.difference(&dead).cloned().collect();
                let acked_by: BTreeSet<Voter> = acked.intersection(&c.sync.members).cloned().collect();
                if c.sync.acks > 0 && c.sync.is_satisfied_by(&acked_by) {
                    prop_assert!(acked_by.intersection(&survivors).next().is_some());
                }
                prop_assert!(c.is_majority(&survivors));
                for candidate in candidates {
                    prop_assert!(survivors.contains(&candidate) && c.may_be_primary.contains(&candidate));
                    prop_assert!(c.witness.as_ref() != Some(&candidate));
                }
            }
        }

        /// Also checks that a minority never serves.
        #[test]
        fn more_failures_never_restore_availability(c in any_configuration(), healthy in any_voters(), dead in any_voters(), more in any_voters()) {
            let before = predict_failure(&c, &healthy, &dead);
            let dead: BTreeSet<Voter> = dead.union(&more).cloned().collect();
            let after = predict_failure(&c, &healthy, &dead);
            if matches!(before, FailureForecast::Unavailable { .. }) {
                prop_assert!(matches!(after, FailureForecast::Unavailable { .. }), "{:?} then {:?}", before, after);
            }
            if !matches!(after, FailureForecast::Unavailable { .. }) {
                let survivors: BTreeSet<Voter> = healthy.difference(&dead).cloned().collect();
                prop_assert!(c.is_majority(&survivors));
            }
        }

        /// Under `Required`, commits continue only if enough standbys remain to flush them.
        #[test]
        fn required_never_acknowledges_with_too_few(c in any_configuration(), healthy in any_voters(), dead in any_voters()) {
            if c.durability == Durability::Required
                && let FailureForecast::PrimarySurvives(CommitStatus::Acknowledged) | FailureForecast::Failover(_, CommitStatus::Acknowledged) = predict_failure(&c, &healthy, &dead)
            {
                let instances = c.data_voters().filter(|v| healthy.contains(*v) && !dead.contains(*v)).count();
                prop_assert!(instances > (c.data_voters().count() / 2).max(1));
            }
        }
    }
}
