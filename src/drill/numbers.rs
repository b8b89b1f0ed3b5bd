//! A growable bit set of commit numbers. A million commits take 125 kB.

const BITS: u64 = u64::BITS as u64;

/// A set of small non-negative integers, stored as one bit each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NumberSet {
    words: Vec<u64>,
}

impl NumberSet {
    /// Inserts a number, and returns whether it was new.
    pub fn insert(&mut self, number: u64) -> bool {
        // Unreachable in practice: a run has at most about seven million commits.
        let Ok(at) = usize::try_from(number / BITS) else {
            return false;
        };
        if at >= self.words.len() {
            self.words.resize(at + 1, 0);
        }
        let bit = 1 << (number % BITS);
        self.words.get_mut(at).is_some_and(|word| {
            let new = *word & bit == 0;
            *word |= bit;
            new
        })
    }

    /// Returns the number of elements.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.words.iter().map(|w| u64::from(w.count_ones())).sum()
    }

    /// Returns the number of elements that are not in `others`.
    #[must_use]
    pub fn missing_in(&self, others: &Self) -> u64 {
        let others = others.words.iter().copied().chain(std::iter::repeat(0));
        let pairs = self.words.iter().zip(others);
        pairs
            .map(|(word, other)| u64::from((word & !other).count_ones()))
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
        fn it_is_a_set(ours in prop::collection::vec(0u64..500, 0..200), others in prop::collection::vec(0u64..300, 0..200)) {
            let (mut set, mut known) = (NumberSet::default(), BTreeSet::new());
            for number in ours {
                prop_assert_eq!(set.insert(number), known.insert(number));
            }
            let mut there = NumberSet::default();
            let others: BTreeSet<_> = others.into_iter().collect();
            for number in &others {
                there.insert(*number);
            }
            prop_assert_eq!(set.count(), known.len() as u64);
            prop_assert_eq!(set.missing_in(&there), known.difference(&others).count() as u64);
        }
    }
}
