//! Failover protocol: selects the PostgreSQL primary's next change to the voters, to the instances
//! eligible for promotion, or to the synchronous quorum. The quorum's *members* are the synchronous
//! standbys, of which `acks` must confirm a commit. The *witness* is a tie-breaking voter without
//! data.
//!
//! These are pure functions. The `reconfiguration` module applies the change.

use std::collections::BTreeSet;

use super::message::DesiredConfiguration;
use super::role::PrimaryState;
use super::timing::Timing;
use super::types::{Configuration, Durability, Millis, SyncQuorum, VoterId};

impl<I: VoterId> PrimaryState<I> {
    /// Returns the configuration to change to next, if a change is needed and possible.
    /// `skip_era_check` is true only in a mutation test. It admits standbys that have not recorded
    /// the current era (the WAL range that this primary writes).
    pub(super) fn next_configuration(
        &self,
        now: Millis,
        me: &I,
        desired: Option<&DesiredConfiguration<I>>,
        timing: &Timing,
        skip_era_check: bool,
    ) -> Option<Configuration<I>> {
        let old = &self.committed;
        let durability = desired.map_or(old.durability, |d| d.durability);
        let is_desired = |id: &I| desired.is_none_or(|d| d.voters.contains(id));
        let live: BTreeSet<I> = old
            .data_voters()
            // A standby that streams without having recorded this era cannot report the era in
            // which its WAL ends.
            .filter(|id| {
                *id != me && is_desired(id) && (self.era_acked_by.contains(*id) || skip_era_check)
            })
            .filter(|id| {
                self.streaming.get(id).is_some_and(|s| {
                    durability == Durability::Required
                        || s.streaming_for >= timing.min_streaming_time
                        || old.sync.members.contains(id)
                })
            })
            .cloned()
            .collect();
        let mut new = Configuration {
            version: old.version + 1,
            durability,
            ..old.clone()
        };
        // Change `may_be_primary` before anything that waits for PostgreSQL. Until a majority
        // accepts it, an instance that is no longer permitted could be elected.
        let eligible: Option<BTreeSet<I>> = desired.map(|d| {
            d.may_be_primary
                .intersection(&old.voters)
                .cloned()
                .collect()
        });
        // Never commit an empty list, because no primary could then be elected without the API
        // server. A barred instance is not elected in any case.
        if let Some(eligible) =
            eligible.filter(|eligible| !eligible.is_empty() && *eligible != old.may_be_primary)
        {
            return Some(Configuration {
                may_be_primary: eligible,
                durability: old.durability,
                ..new
            });
        }
        let has_obsolete_member = old.sync.members.iter().any(|m| !is_desired(m));
        let streaming = self.streaming.keys().cloned().collect();
        let sync = next_quorum(&new, &live, &streaming, has_obsolete_member);
        if durability != old.durability || sync != old.sync {
            new.sync = sync;
            return Some(new);
        }
        let desired = desired?;
        let joining = desired.voters.difference(&old.voters).filter(|id| {
            if desired.witness.as_ref() == Some(*id) {
                // There is at most one witness. It does not join while the primary is the only
                // instance, which would make the primary depend on it.
                old.witness.is_none() && old.data_voters().count().is_multiple_of(2)
            } else {
                self.streaming.contains_key(*id)
            }
        });
        let additions = joining.map(|id| {
            let mut new = new.clone();
            new.voters.insert(id.clone());
            if desired.witness.as_ref() == Some(id) {
                new.witness = Some(id.clone());
            }
            new
        });
        let leaving = old.voters.difference(&desired.voters).filter(|id| {
            *id != me && !old.sync.members.contains(*id) && !desired.voters.is_empty()
        });
        let removals = leaving.map(|id| {
            let mut new = new.clone();
            new.voters.remove(id);
            new.may_be_primary.remove(id);
            if new.witness.as_ref() == Some(id) {
                new.witness = None;
            }
            new
        });
        let removals = removals.filter(|new| !new.may_be_primary.is_empty());
        // A proposed change cannot be withdrawn, so one without a reachable majority would let the
        // lease expire.
        let mut reachable: BTreeSet<I> = self
            .last_acked
            .iter()
            .filter(|(_, acked_at)| now < **acked_at + timing.lease_duration / 2)
            .map(|(id, _)| id.clone())
            .collect();
        reachable.insert(me.clone());
        additions
            .chain(removals)
            .find(|new| new.is_majority(&reachable))
    }
}

/// Returns the quorum for the `live` standbys, which are desired voters and `streaming`.
/// `has_obsolete_member` means that a current member is no longer a desired voter.
///
/// A change waits for each of its members, and holds up all other changes. It therefore names only
/// standbys that are streaming.
fn next_quorum<I: VoterId>(
    new: &Configuration<I>,
    live: &BTreeSet<I>,
    streaming: &BTreeSet<I>,
    has_obsolete_member: bool,
) -> SyncQuorum<I> {
    let old = &new.sync;
    if new.durability == Durability::Preferred {
        return SyncQuorum {
            acks: new.required_acks(live.len()),
            members: live.clone(),
        };
    }
    let acks = new.required_acks(0);
    // A quorum that shrank to the live standbys would acknowledge commits that one more failure
    // could lose. With `Required` durability, the members therefore change only so that more live
    // standbys can confirm commits, to drop an obsolete member, or along with `acks`.
    let improves_availability =
        !live.is_subset(&old.members) || old.members.intersection(live).count() < acks;
    if live.len() >= acks && (improves_availability || has_obsolete_member || acks != old.acks) {
        return SyncQuorum {
            acks,
            members: live.clone(),
        };
    }
    let members = &old.members & streaming;
    if acks < old.acks && members.len() >= acks.min(old.members.len()) {
        return SyncQuorum { acks, members };
    }
    old.clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StandbyProgress;

    const WITNESS: u8 = 90;
    const OTHER_WITNESS: u8 = 91;

    fn set(ids: &[u8]) -> BTreeSet<u8> {
        ids.iter().copied().collect()
    }

    fn desired_with(voters: &[u8], witness: Option<u8>) -> DesiredConfiguration<u8> {
        DesiredConfiguration {
            voters: set(voters),
            witness,
            may_be_primary: set(&[1]),
            barred: BTreeSet::new(),
            durability: Durability::Required,
        }
    }

    /// Returns the voters after primary 1's next change. The `responsive` voters have just
    /// acknowledged it, and are streaming unless they are a witness.
    fn next_voters(
        voters: &[u8],
        responsive: &[u8],
        desired: &DesiredConfiguration<u8>,
    ) -> Option<BTreeSet<u8>> {
        let voters = set(voters);
        let witness = voters.iter().copied().find(|v| *v >= WITNESS);
        let mut committed = Configuration {
            term: 1,
            version: 1,
            primary: 1,
            voters,
            witness,
            sync: SyncQuorum::default(),
            durability: Durability::Required,
            may_be_primary: set(&[1]),
        };
        committed.sync.acks = committed.required_acks(0);
        let mut primary = PrimaryState::new(committed, &set(responsive), 10_000, 0);
        primary.streaming = responsive
            .iter()
            .filter(|id| **id < WITNESS)
            .map(|id| {
                let streaming = StandbyProgress {
                    flush_lsn: 0,
                    streaming_for: 0,
                };
                (*id, streaming)
            })
            .collect();
        let timing = Timing::new(3_000);
        let target = primary.next_configuration(10_100, &1, Some(desired), &timing, false)?;
        assert_eq!(
            target.witness,
            target.voters.iter().copied().find(|v| *v >= WITNESS),
            "{target:?}"
        );
        assert!(
            target.voters.iter().filter(|v| **v >= WITNESS).count() < 2,
            "{target:?}"
        );
        Some(target.voters)
    }

    /// Removing an out-of-policy instance from the quorum requires PostgreSQL to reload and the
    /// other standbys to flush. If that came first and the primary failed in the meantime, the
    /// instance could be elected.
    #[test]
    fn updates_may_be_primary_before_sync_quorum() {
        let mut committed = Configuration {
            term: 1,
            version: 1,
            primary: 1,
            voters: set(&[1, 2, 3]),
            witness: None,
            sync: SyncQuorum {
                members: set(&[2, 3]),
                acks: 1,
            },
            durability: Durability::Required,
            may_be_primary: set(&[1, 2, 3]),
        };
        let mut desired = desired_with(&[1, 3], None);
        desired.may_be_primary = set(&[1, 3]);
        let timing = Timing::new(3_000);
        let next_configuration =
            |committed: &Configuration<u8>, desired: &DesiredConfiguration<u8>| {
                let mut primary = PrimaryState::new(committed.clone(), &set(&[2, 3]), 10_000, 0);
                let streaming = StandbyProgress {
                    flush_lsn: 0,
                    streaming_for: 0,
                };
                primary.streaming = [(2, streaming), (3, streaming)].into();
                primary.next_configuration(10_100, &1, Some(desired), &timing, true)
            };
        let first = next_configuration(&committed, &desired).unwrap();
        assert_eq!(first.may_be_primary, set(&[1, 3]));
        assert_eq!(
            (&first.sync, &first.voters),
            (&committed.sync, &committed.voters)
        );
        committed = first;
        let second = next_configuration(&committed, &desired).unwrap();
        assert_eq!(second.sync.members, set(&[3]));
        assert_eq!(second.may_be_primary, set(&[1, 3]));

        // An empty list is not proposed.
        desired.may_be_primary = set(&[]);
        let third = next_configuration(&committed, &desired).unwrap();
        assert_eq!(third.may_be_primary, set(&[1, 3]));
    }

    /// With five instances reduced to three, the change would otherwise wait for member 3 forever.
    #[test]
    fn lowers_acks_without_a_member_that_is_down() {
        let new = Configuration {
            term: 1,
            version: 2,
            primary: 1,
            voters: set(&[1, 2, 3]),
            witness: None,
            sync: SyncQuorum {
                members: set(&[2, 3]),
                acks: 2,
            },
            durability: Durability::Required,
            may_be_primary: set(&[1]),
        };
        let quorum = next_quorum(&new, &set(&[2]), &set(&[2]), false);
        assert_eq!((quorum.members, quorum.acks), (set(&[2]), 1));
    }

    #[test]
    fn witness_joins_two_instances_but_not_one() {
        let two = desired_with(&[1, 2, WITNESS], Some(WITNESS));
        assert_eq!(next_voters(&[1], &[], &two), None);
        assert_eq!(next_voters(&[1], &[2], &two), Some(set(&[1, 2])));
        assert_eq!(
            next_voters(&[1, 2], &[2], &two),
            Some(set(&[1, 2, WITNESS]))
        );
        assert_eq!(next_voters(&[1, 2, WITNESS], &[2], &two), None);
    }

    #[test]
    fn replaces_witness_one_change_at_a_time() {
        let other = desired_with(&[1, 2, OTHER_WITNESS], Some(OTHER_WITNESS));
        assert_eq!(
            next_voters(&[1, 2, WITNESS], &[2], &other),
            Some(set(&[1, 2]))
        );
        assert_eq!(
            next_voters(&[1, 2], &[2], &other),
            Some(set(&[1, 2, OTHER_WITNESS]))
        );
    }

    #[test]
    fn third_instance_replaces_witness() {
        let three = desired_with(&[1, 2, 3], None);
        assert_eq!(
            next_voters(&[1, 2, WITNESS], &[2, 3], &three),
            Some(set(&[1, 2, 3, WITNESS]))
        );
        assert_eq!(
            next_voters(&[1, 2, 3, WITNESS], &[2, 3], &three),
            Some(set(&[1, 2, 3]))
        );
    }

    #[test]
    fn requires_reachable_majority_in_new_configuration() {
        let one = desired_with(&[1], None);
        // The witness has not responded recently, and the departing instance is still reachable.
        assert_eq!(
            next_voters(&[1, 2, WITNESS], &[2], &one),
            Some(set(&[1, 2]))
        );
        assert_eq!(next_voters(&[1, 2], &[2], &one), Some(set(&[1])));
        // The departing instance is gone, and the witness renews the lease.
        assert_eq!(
            next_voters(&[1, 2, WITNESS], &[WITNESS], &one),
            Some(set(&[1, WITNESS]))
        );
        assert_eq!(
            next_voters(&[1, WITNESS], &[WITNESS], &one),
            Some(set(&[1]))
        );
    }
}
