//! Selects the next configuration change, including which standbys join the synchronous quorum and
//! when.
//!
//! These are pure functions. The `reconfiguration` module applies the change.

use std::collections::BTreeSet;

use super::message::WantedConfiguration;
use super::role::Primary;
use super::timing::Timing;
use super::types::{Configuration, Durability, Id, Millis, Rule};

impl<I: Id> Primary<I> {
    /// Returns the configuration to change to next, if a change is needed and possible.
    pub(super) fn due_change(
        &self,
        now: Millis,
        me: &I,
        wish: Option<&WantedConfiguration<I>>,
        timing: &Timing,
        hasty: bool,
    ) -> Option<Configuration<I>> {
        let old = &self.committed;
        let durability = wish.map_or(old.durability, |w| w.durability);
        let kept = |id: &I| wish.is_none_or(|w| w.voters.contains(id));
        let live: BTreeSet<I> = old
            .copies()
            // A standby that streams without having recorded this era cannot report the era in
            // which its WAL ends.
            .filter(|id| *id != me && kept(id) && (self.informed.contains(*id) || hasty))
            .filter(|id| {
                self.streaming.get(id).is_some_and(|s| {
                    durability == Durability::Required
                        || s.since >= timing.steady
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
        let may: Option<BTreeSet<I>> = wish.map(|w| {
            w.may_be_primary
                .intersection(&old.voters)
                .cloned()
                .collect()
        });
        // Never commit an empty list, because only a primary could fill it again. A barred instance
        // is not elected in any case.
        if let Some(may) = may.filter(|may| !may.is_empty() && *may != old.may_be_primary) {
            return Some(Configuration {
                may_be_primary: may,
                durability: old.durability,
                ..new
            });
        }
        let obsolete = old.sync.members.iter().any(|m| !kept(m));
        let sync = next_rule(&new, &live, obsolete);
        if durability != old.durability || sync != old.sync {
            new.sync = sync;
            return Some(new);
        }
        let wish = wish?;
        let joining = wish.voters.difference(&old.voters).filter(|id| {
            if wish.witness.as_ref() == Some(*id) {
                // There is at most one witness. It does not join while the primary is the only
                // instance, which would make the primary depend on it.
                old.witness.is_none() && old.copies().count().is_multiple_of(2)
            } else {
                self.streaming.contains_key(*id)
            }
        });
        let joined = joining.map(|id| {
            let mut new = new.clone();
            new.voters.insert(id.clone());
            if wish.witness.as_ref() == Some(id) {
                new.witness = Some(id.clone());
            }
            new
        });
        let leaving = old
            .voters
            .difference(&wish.voters)
            .filter(|id| *id != me && !old.sync.members.contains(*id) && !wish.voters.is_empty());
        let left = leaving.map(|id| {
            let mut new = new.clone();
            new.voters.remove(id);
            new.may_be_primary.remove(id);
            if new.witness.as_ref() == Some(id) {
                new.witness = None;
            }
            new
        });
        let left = left.filter(|new| !new.may_be_primary.is_empty());
        // A proposed change cannot be withdrawn, so one without a reachable majority would let the
        // lease expire.
        let mut at_hand: BTreeSet<I> = self
            .answered
            .iter()
            .filter(|(_, at)| now < **at + timing.lease / 2)
            .map(|(id, _)| id.clone())
            .collect();
        at_hand.insert(me.clone());
        joined.chain(left).find(|new| new.majority(&at_hand))
    }
}

/// Returns the quorum for the `live` standbys, which are currently streaming.
fn next_rule<I: Id>(new: &Configuration<I>, live: &BTreeSet<I>, obsolete: bool) -> Rule<I> {
    let old = &new.sync;
    if new.durability == Durability::Preferred {
        return Rule {
            acks: new.acks(live.len()),
            members: live.clone(),
        };
    }
    let acks = new.acks(0);
    // A quorum that shrank to the live standbys would acknowledge commits that one more failure
    // could lose. With `Required` durability, the members therefore change only so that more live
    // standbys can confirm commits, or to drop an obsolete member.
    let better = !live.is_subset(&old.members) || old.members.intersection(live).count() < acks;
    if live.len() >= acks && live != &old.members && (better || obsolete) {
        return Rule {
            acks,
            members: live.clone(),
        };
    }
    if acks < old.acks || live.len() >= acks {
        return Rule {
            acks,
            members: old.members.clone(),
        };
    }
    old.clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Streaming;

    const W: u8 = 90;
    const X: u8 = 91;

    fn set(of: &[u8]) -> BTreeSet<u8> {
        of.iter().copied().collect()
    }

    fn wish(voters: &[u8], witness: Option<u8>) -> WantedConfiguration<u8> {
        WantedConfiguration {
            voters: set(voters),
            witness,
            may_be_primary: set(&[1]),
            barred: BTreeSet::new(),
            durability: Durability::Required,
        }
    }

    /// Returns the voters after primary 1's next change. The `responsive` voters have just
    /// acknowledged it, and are streaming unless they are a witness.
    fn next(
        voters: &[u8],
        answering: &[u8],
        wish: &WantedConfiguration<u8>,
    ) -> Option<BTreeSet<u8>> {
        let voters = set(voters);
        let witness = voters.iter().copied().find(|v| *v >= W);
        let mut committed = Configuration {
            term: 1,
            version: 1,
            primary: 1,
            voters,
            witness,
            sync: Rule::default(),
            durability: Durability::Required,
            may_be_primary: set(&[1]),
        };
        committed.sync.acks = committed.acks(0);
        let mut primary = Primary::new(committed, &set(answering), 10_000, 0);
        primary.streaming = answering
            .iter()
            .filter(|id| **id < W)
            .map(|id| {
                let streaming = Streaming {
                    flushed: 0,
                    since: 0,
                };
                (*id, streaming)
            })
            .collect();
        let timing = Timing::new(3_000);
        let to = primary.due_change(10_100, &1, Some(wish), &timing, false)?;
        assert_eq!(
            to.witness,
            to.voters.iter().copied().find(|v| *v >= W),
            "{to:?}"
        );
        assert!(to.voters.iter().filter(|v| **v >= W).count() < 2, "{to:?}");
        Some(to.voters)
    }

    /// Removing an out-of-policy instance from the quorum requires PostgreSQL to reload and the
    /// other standbys to flush. If that came first and the primary failed in the meantime, the
    /// instance could be elected.
    #[test]
    fn who_may_be_primary_no_more_is_told_before_the_rule_changes() {
        let mut committed = Configuration {
            term: 1,
            version: 1,
            primary: 1,
            voters: set(&[1, 2, 3]),
            witness: None,
            sync: Rule {
                members: set(&[2, 3]),
                acks: 1,
            },
            durability: Durability::Required,
            may_be_primary: set(&[1, 2, 3]),
        };
        let mut wish = wish(&[1, 3], None);
        wish.may_be_primary = set(&[1, 3]);
        let timing = Timing::new(3_000);
        let due_by = |committed: &Configuration<u8>, wish: &WantedConfiguration<u8>| {
            let mut primary = Primary::new(committed.clone(), &set(&[2, 3]), 10_000, 0);
            let streaming = Streaming {
                flushed: 0,
                since: 0,
            };
            primary.streaming = [(2, streaming), (3, streaming)].into();
            primary.due_change(10_100, &1, Some(wish), &timing, true)
        };
        let first = due_by(&committed, &wish).unwrap();
        assert_eq!(first.may_be_primary, set(&[1, 3]));
        assert_eq!(
            (&first.sync, &first.voters),
            (&committed.sync, &committed.voters)
        );
        committed = first;
        let second = due_by(&committed, &wish).unwrap();
        assert_eq!(second.sync.members, set(&[3]));
        assert_eq!(second.may_be_primary, set(&[1, 3]));

        // An empty list is not proposed. Only a primary could fill it again, and none could be
        // elected.
        wish.may_be_primary = set(&[]);
        let third = due_by(&committed, &wish).unwrap();
        assert_eq!(third.may_be_primary, set(&[1, 3]));
    }

    #[test]
    fn a_witness_joins_two_and_not_one() {
        let two = wish(&[1, 2, W], Some(W));
        assert_eq!(next(&[1], &[], &two), None);
        assert_eq!(next(&[1], &[2], &two), Some(set(&[1, 2])));
        assert_eq!(next(&[1, 2], &[2], &two), Some(set(&[1, 2, W])));
        assert_eq!(next(&[1, 2, W], &[2], &two), None);
    }

    #[test]
    fn another_witness_takes_the_place_of_the_first_one_change_at_a_time() {
        let other = wish(&[1, 2, X], Some(X));
        assert_eq!(next(&[1, 2, W], &[2], &other), Some(set(&[1, 2])));
        assert_eq!(next(&[1, 2], &[2], &other), Some(set(&[1, 2, X])));
    }

    #[test]
    fn a_third_instance_takes_the_place_of_the_witness() {
        let three = wish(&[1, 2, 3], None);
        assert_eq!(next(&[1, 2, W], &[2, 3], &three), Some(set(&[1, 2, 3, W])));
        assert_eq!(next(&[1, 2, 3, W], &[2, 3], &three), Some(set(&[1, 2, 3])));
    }

    #[test]
    fn no_change_goes_where_the_majority_is_not_at_hand() {
        let one = wish(&[1], None);
        // The witness has not responded recently, and the departing instance is still reachable.
        assert_eq!(next(&[1, 2, W], &[2], &one), Some(set(&[1, 2])));
        assert_eq!(next(&[1, 2], &[2], &one), Some(set(&[1])));
        // The departing instance is gone, and the witness renews the lease.
        assert_eq!(next(&[1, 2, W], &[W], &one), Some(set(&[1, W])));
        assert_eq!(next(&[1, W], &[W], &one), Some(set(&[1])));
    }
}
