//! Decides what a store must do under the active faults. This restates the liveness conditions of
//! docs/dev/protocol.md, and uses only the product's data types.

use domicile::failover::Configuration;

use crate::plan::Fault;

/// An instance's lasting fault, and the election state on its volume.
#[derive(Clone, Debug)]
pub struct Voter {
    /// `INSTANCE/VOLUME`
    pub id: String,
    pub fault: Option<Fault>,
    /// Whether the policy permits a primary in the instance's true region.
    pub may_be_primary: bool,
    pub rebuilding: bool,
    pub configuration: Option<Configuration<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Expectation {
    /// A primary acknowledges commits.
    Writes,
    /// A primary serves, but too few standbys can confirm a commit.
    Reads,
    /// No primary is possible, and the `Stalled` condition names what is missing.
    Stalled,
}

/// `witnessed` is the configuration that the witness holds, which every connected instance reaches.
pub fn expect(voters: &[Voter], witnessed: Option<&Configuration<String>>) -> Expectation {
    // No volume is ever lost, so a store must not get into a state that excuses it for good.
    if voters.iter().all(|v| v.fault.is_none()) {
        return Expectation::Writes;
    }
    // The operator stops an instance on a mislabeled node.
    let connected = || {
        let is_connected = |v: &&Voter| matches!(v.fault, None | Some(Fault::FullVolume));
        voters.iter().filter(is_connected)
    };
    let known = connected().filter_map(|v| v.configuration.as_ref());
    let Some(newest) = known.chain(witnessed).max_by_key(|c| (c.term, c.version)) else {
        return Expectation::Stalled;
    };
    let present = || connected().filter(|v| newest.voters.contains(&v.id));
    let votes = present().count() + usize::from(newest.witness.is_some());
    let has_majority = 2 * votes > newest.voters.len();

    let with_wal = || present().filter(|v| !v.rebuilding);
    let members = with_wal().filter(|v| newest.sync.members.contains(&v.id));
    let missing_members = newest.sync.members.len() - members.count();
    let has_every_commit = with_wal().any(|v| v.id == newest.primary)
        || (!newest.sync.members.is_empty() && missing_members < newest.sync.acks);

    let with_space = || present().filter(|v| v.fault.is_none());
    if !(has_majority && has_every_commit && with_space().any(|v| v.may_be_primary)) {
        Expectation::Stalled
    } else if with_space().count() > newest.sync.acks {
        Expectation::Writes
    } else {
        Expectation::Reads
    }
}

#[cfg(test)]
mod tests {
    use domicile::failover::{Durability, SyncQuorum};

    use super::Expectation::{Reads, Stalled, Writes};
    use super::Fault::{Freeze, FullVolume, Mislabel, Partition};
    use super::*;

    /// `a` is the primary, and `c` is in a standby-only region.
    fn expect_of_three(faults: [Option<Fault>; 3], members: &str, rebuilding: &str) -> Expectation {
        let ids = |names: &str| names.chars().map(String::from).collect();
        let configuration = Configuration {
            term: 1,
            version: 1,
            primary: "a".to_owned(),
            voters: ids("abc"),
            witness: None,
            sync: SyncQuorum {
                members: ids(members),
                acks: 1,
            },
            durability: Durability::Required,
            may_be_primary: ids("a"),
        };
        let voters = "abc".chars().zip(faults).map(|(name, fault)| Voter {
            id: name.into(),
            fault,
            may_be_primary: name != 'c',
            rebuilding: rebuilding.contains(name),
            configuration: Some(configuration.clone()),
        });
        expect(&Vec::from_iter(voters), None)
    }

    #[test]
    fn expects_primary_given_majority_every_commit_and_candidate() {
        for (faults, members, rebuilding, expected) in [
            ([None, None, None], "bc", "abc", Writes),
            ([Some(Mislabel), None, None], "bc", "", Writes),
            ([Some(Freeze), None, None], "c", "b", Writes),
            ([Some(Freeze), None, None], "bc", "b", Stalled),
            ([None, Some(Partition), None], "b", "c", Writes),
            ([None, Some(Partition), Some(Freeze)], "bc", "", Stalled),
            ([None, Some(Partition), Some(FullVolume)], "bc", "", Reads),
            ([Some(FullVolume), Some(Freeze), None], "bc", "", Stalled),
        ] {
            let actual = expect_of_three(faults, members, rebuilding);
            assert_eq!(actual, expected, "{faults:?} {members} {rebuilding}");
        }
    }
}
