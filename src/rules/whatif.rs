//! Predicts what would happen to a store if some of its instances failed now.
//!
//! The prediction uses the failover protocol's own quorum arithmetic ([`Configuration`],
//! [`domicile_failover::SyncQuorum`]). It promises nothing that an election could deny: only
//! currently healthy instances count, and all possible winners are listed.

use std::collections::BTreeSet;

use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{Durability as Wished, InstanceRole, InstanceStatus};
use domicile_failover::{Configuration, Durability, SyncQuorum};

/// A voter ID, in the form `INSTANCE/VOLUME`.
pub type Voter = String;

/// Returns the instance name of a voter ID.
#[must_use]
pub fn instance_of(voter: &str) -> &str {
    voter.split_once('/').map_or(voter, |(name, _)| name)
}

/// The predicted state of a store after a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Forecast {
    Stays(Commits),
    /// One of these voters is elected. The most likely one is first.
    Elects(Vec<Voter>, Commits),
    /// The store has no primary until some voters return.
    Down {
        why: String,
        /// Whether the survivors may lack acknowledged commits.
        blind: bool,
    },
}

/// Whether commits would be acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Commits {
    GoOn,
    /// Commits wait for this many more standbys.
    Wait(usize),
}

/// Converts the quorum configuration in a store's status to the failover protocol's type. Returns
/// `None` if the store has no primary yet.
#[must_use]
pub fn configuration(store: &PrivacyDataStore) -> Option<Configuration<Voter>> {
    let agreed = store.status.as_ref()?.configuration.as_ref()?;
    let set = |names: &[String]| names.iter().cloned().collect::<BTreeSet<_>>();
    Some(Configuration {
        term: agreed.term.unsigned_abs(),
        version: agreed.version.unsigned_abs(),
        primary: agreed.primary.clone()?,
        voters: set(&agreed.voters),
        witness: agreed.witness.clone(),
        sync: SyncQuorum {
            members: set(&agreed.sync_members),
            acks: usize::try_from(agreed.acks).unwrap_or(0),
        },
        durability: match store.spec.durability {
            Wished::Required => Durability::Required,
            Wished::Preferred => Durability::Preferred,
        },
        may_be_primary: set(&agreed.may_be_primary),
    })
}

/// Returns the voters that are ready and not fenced. If the store is not `serving`, instances that
/// report a running role count too. The witness is assumed to be healthy.
#[must_use]
pub fn well(
    configuration: &Configuration<Voter>,
    instances: &[InstanceStatus],
    serving: bool,
) -> BTreeSet<Voter> {
    let is_well = |voter: &Voter| {
        let name = instance_of(voter);
        let Some(entry) = instances.iter().find(|i| i.name == name) else {
            return false;
        };
        // The same instance with a different volume is a different voter.
        let same = entry
            .id
            .as_ref()
            .is_none_or(|id| *voter == format!("{name}/{id}"));
        let there = matches!(
            entry.role,
            Some(InstanceRole::Starting | InstanceRole::Standby | InstanceRole::Primary)
        );
        same && entry.fenced != Some(true) && (entry.ready == Some(true) || (!serving && there))
    };
    configuration
        .voters
        .iter()
        .filter(|v| configuration.witness.as_ref() == Some(*v) || is_well(v))
        .cloned()
        .collect()
}

/// Predicts the outcome if the voters in `dead` fail simultaneously and do not return.
#[must_use]
pub fn what_if(
    configuration: &Configuration<Voter>,
    well: &BTreeSet<Voter>,
    dead: &BTreeSet<Voter>,
) -> Forecast {
    let left: BTreeSet<Voter> = well.difference(dead).cloned().collect();
    let voters = configuration.voters.len();
    let count = configuration.voters.intersection(&left).count();
    let primary = &configuration.primary;
    let knows = left.contains(primary);
    let heard = configuration.sync.members.intersection(&left).count();
    let enough = configuration.sync.read_quorum().is_some_and(|q| heard >= q);
    let blind = !knows && !enough;
    if !configuration.is_majority(&left) {
        let why = format!("only {count} of {voters} voters would remain, which is not a majority");
        return Forecast::Down { why, blind };
    }
    let copies: Vec<&Voter> = configuration
        .data_voters()
        .filter(|v| left.contains(*v))
        .collect();
    let commits = |standbys: usize| {
        let acks = configuration.required_acks(standbys);
        if standbys >= acks {
            Commits::GoOn
        } else {
            Commits::Wait(acks - standbys)
        }
    };
    if knows {
        return Forecast::Stays(commits(copies.len().saturating_sub(1)));
    }
    if !enough {
        let why = match configuration.sync.read_quorum() {
            None => "only the primary is guaranteed to have every acknowledged commit".to_owned(),
            Some(needed) => format!(
                "too few synchronous standbys would remain to recover every acknowledged commit ({needed} required, {heard} remaining)"
            ),
        };
        return Forecast::Down { why, blind };
    }
    let mut candidates: Vec<Voter> = copies
        .iter()
        .filter(|v| configuration.may_be_primary.contains(**v))
        .map(|v| (*v).clone())
        .collect();
    if candidates.is_empty() {
        let why = "no remaining instance is eligible for promotion".to_owned();
        return Forecast::Down { why, blind };
    }
    // Synchronous standbys come first, because the others would have to catch up from them.
    candidates.sort_by_key(|v| (!configuration.sync.members.contains(v), v.clone()));
    Forecast::Elects(candidates, commits(copies.len().saturating_sub(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn set(of: &[&str]) -> BTreeSet<Voter> {
        of.iter().map(|s| (*s).to_owned()).collect()
    }

    fn three(durability: Durability) -> Configuration<Voter> {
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
    fn three_copies_survive_any_one() {
        let c = three(Durability::Required);
        let all = set(&["a", "b", "c"]);
        assert_eq!(
            what_if(&c, &all, &set(&["c"])),
            Forecast::Stays(Commits::GoOn)
        );
        assert_eq!(
            what_if(&c, &all, &set(&["a"])),
            Forecast::Elects(vec!["b".into()], Commits::GoOn)
        );
        assert!(matches!(
            what_if(&c, &all, &set(&["a", "b"])),
            Forecast::Down { blind: true, .. }
        ));
        assert!(matches!(
            what_if(&c, &all, &set(&["b", "c"])),
            Forecast::Down { blind: false, .. }
        ));
    }

    #[test]
    fn nobody_is_elected_where_none_may_be() {
        let mut c = three(Durability::Required);
        c.may_be_primary = set(&["a"]);
        let outcome = what_if(&c, &set(&["a", "b", "c"]), &set(&["a"]));
        let Forecast::Down { why, blind } = outcome else {
            panic!("{outcome:?}")
        };
        assert_eq!(
            (why.as_str(), blind),
            ("no remaining instance is eligible for promotion", false)
        );
    }

    #[test]
    fn two_with_a_witness_elect_and_wait_under_required() {
        let two = |durability| Configuration {
            voters: set(&["a", "b", "w"]),
            witness: Some("w".into()),
            sync: SyncQuorum {
                members: set(&["b"]),
                acks: 1,
            },
            ..three(durability)
        };
        let (all, dead) = (set(&["a", "b", "w"]), set(&["a"]));
        let elects = |commits| Forecast::Elects(vec!["b".into()], commits);
        assert_eq!(
            what_if(&two(Durability::Required), &all, &dead),
            elects(Commits::Wait(1))
        );
        assert_eq!(
            what_if(&two(Durability::Preferred), &all, &dead),
            elects(Commits::GoOn)
        );
        // Under `Preferred` with no synchronous standby, only the primary has every commit.
        let mut alone = two(Durability::Preferred);
        alone.sync = SyncQuorum::default();
        assert!(matches!(
            what_if(&alone, &all, &dead),
            Forecast::Down { blind: true, .. }
        ));
    }

    const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

    fn some() -> impl Strategy<Value = BTreeSet<Voter>> {
        proptest::sample::subsequence(&NAMES[..], 0..=6).prop_map(|v| set(&v))
    }

    fn configurations() -> impl Strategy<Value = Configuration<Voter>> {
        let voters = proptest::sample::subsequence(&NAMES[..], 1..=6);
        let rest = (some(), some(), 0usize..4, any::<bool>(), any::<bool>());
        (voters, rest).prop_map(|(voters, (members, may, acks, required, witness))| {
            let voters = set(&voters);
            let primary = voters.first().cloned().unwrap();
            let witness = voters.last().cloned().filter(|w| witness && *w != primary);
            let data = |s: &BTreeSet<Voter>| -> BTreeSet<Voter> {
                s.intersection(&voters)
                    .filter(|v| Some(*v) != witness.as_ref())
                    .cloned()
                    .collect()
            };
            let mut members = data(&members);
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
                may_be_primary: data(&may),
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
        fn an_election_knows_every_acknowledged_commit(c in configurations(), well in some(), dead in some(), acked in some()) {
            if let Forecast::Elects(candidates, _) = what_if(&c, &well, &dead) {
                let left: BTreeSet<Voter> = well.difference(&dead).cloned().collect();
                let by: BTreeSet<Voter> = acked.intersection(&c.sync.members).cloned().collect();
                if c.sync.acks > 0 && c.sync.is_satisfied_by(&by) {
                    prop_assert!(by.intersection(&left).next().is_some());
                }
                prop_assert!(c.is_majority(&left));
                for candidate in candidates {
                    prop_assert!(left.contains(&candidate) && c.may_be_primary.contains(&candidate));
                    prop_assert!(c.witness.as_ref() != Some(&candidate));
                }
            }
        }

        /// Also checks that a minority never serves.
        #[test]
        fn it_only_gets_worse(c in configurations(), well in some(), dead in some(), more in some()) {
            let before = what_if(&c, &well, &dead);
            let dead: BTreeSet<Voter> = dead.union(&more).cloned().collect();
            let after = what_if(&c, &well, &dead);
            if matches!(before, Forecast::Down { .. }) {
                prop_assert!(matches!(after, Forecast::Down { .. }), "{:?} then {:?}", before, after);
            }
            if !matches!(after, Forecast::Down { .. }) {
                let left: BTreeSet<Voter> = well.difference(&dead).cloned().collect();
                prop_assert!(c.is_majority(&left));
            }
        }

        /// Under `Required`, commits continue only if enough standbys remain to flush them.
        #[test]
        fn required_never_acknowledges_with_too_few(c in configurations(), well in some(), dead in some()) {
            if c.durability == Durability::Required
                && let Forecast::Stays(Commits::GoOn) | Forecast::Elects(_, Commits::GoOn) = what_if(&c, &well, &dead)
            {
                let copies = c.data_voters().filter(|v| well.contains(*v) && !dead.contains(*v)).count();
                prop_assert!(copies > (c.data_voters().count() / 2).max(1));
            }
        }
    }
}
