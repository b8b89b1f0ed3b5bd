//! A growable bit set, in which a failover drill's load generator tracks the sequence numbers of
//! its commits. A million commits take 125 kB.

const WORD_BITS: u64 = u64::BITS as u64;

/// A set of small non-negative integers, stored as one bit each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BitSet {
    blocks: Vec<u64>,
}

impl BitSet {
    /// Inserts a number, and returns whether it was new.
    pub fn insert(&mut self, number: u64) -> bool {
        // Unreachable in practice: a run has at most about seven million commits.
        let Ok(index) = usize::try_from(number / WORD_BITS) else {
            return false;
        };
        if index >= self.blocks.len() {
            self.blocks.resize(index + 1, 0);
        }
        let bit = 1 << (number % WORD_BITS);
        self.blocks.get_mut(index).is_some_and(|block| {
            let inserted = *block & bit == 0;
            *block |= bit;
            inserted
        })
    }

    /// Returns the number of elements.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.blocks.iter().map(|w| u64::from(w.count_ones())).sum()
    }

    /// Returns the number of elements that are not in `others`.
    #[must_use]
    pub fn difference_count(&self, others: &Self) -> u64 {
        let others = others.blocks.iter().copied().chain(std::iter::repeat(0));
        let pairs = self.blocks.iter().zip(others);
        pairs
            .map(|(block, other)| u64::from((block & !other).count_ones()))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn behaves_like_btree_set(numbers in prop::collection::vec(0u64..500, 0..200), others in prop::collection::vec(0u64..300, 0..200)) {
            let (mut set, mut model) = (BitSet::default(), BTreeSet::new());
            for number in numbers {
                prop_assert_eq!(set.insert(number), model.insert(number));
            }
            let mut other_set = BitSet::default();
            let others: BTreeSet<_> = others.into_iter().collect();
            for number in &others {
                other_set.insert(*number);
            }
            prop_assert_eq!(set.count(), model.len() as u64);
            prop_assert_eq!(set.difference_count(&other_set), model.difference(&others).count() as u64);
        }
    }
}
