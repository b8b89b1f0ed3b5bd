//! Carries what one restored database shows about the addresses of erased data subjects over to the
//! store's other databases, which have no accounts. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use domicile_erasure::row_keys::is_key_name;
use domicile_requests::model::Identifiers;

/// Whether the entry is an opt-out, and an identifier's name and value.
type JournaledValue = (bool, String, String);

#[derive(Default)]
pub struct AddressChanges {
    /// The data subjects with each value, and what they had in its place in the backup.
    subjects: BTreeMap<JournaledValue, Vec<(Identifiers, Vec<String>)>>,
    changed: BTreeSet<JournaledValue>,
}

impl AddressChanges {
    pub fn record(&mut self, is_opt_out: bool, journaled: &Identifiers, in_backup: &Identifiers) {
        let journaled = journaled.only(|name| !is_key_name(name));
        for (name, value) in journaled.iter() {
            // The subject's other journaled values have their own entries.
            let is_same_or_former =
                |other: &&String| *other == value || !journaled.values(name).contains(other);
            let values = Vec::from_iter(
                in_backup
                    .values(name)
                    .iter()
                    .filter(is_same_or_former)
                    .cloned(),
            );
            let key = (is_opt_out, name.to_owned(), value.to_owned());
            self.changed
                .extend((values != [value]).then(|| key.clone()));
            self.subjects
                .entry(key)
                .or_default()
                .push((journaled.clone(), values));
        }
    }

    /// Returns a data subject's identifiers in the backup. Another tenant's customer may have the same address.
    #[must_use]
    pub fn apply(&self, is_opt_out: bool, journaled: &Identifiers) -> Identifiers {
        let is_same = |other: &Identifiers| {
            other.iter().all(|(name, _)| {
                !journaled.has(name)
                    || other
                        .values(name)
                        .iter()
                        .any(|v| journaled.values(name).contains(v))
            })
        };
        let mut in_backup = Identifiers::default();
        for (name, value) in journaled.iter() {
            let key = (is_opt_out, name.to_owned(), value.to_owned());
            let recorded = self
                .subjects
                .get(&key)
                .filter(|_| self.changed.contains(&key));
            let own = Vec::from_iter(
                recorded
                    .into_iter()
                    .flatten()
                    .filter(|(other, _)| is_same(other)),
            );
            if own.is_empty() {
                in_backup.add(name, value);
            }
            for value in own.into_iter().flat_map(|(_, values)| values) {
                in_backup.add(name, value);
            }
        }
        in_backup
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_applies_only_to_the_same_subject_and_kind_of_request() {
        let subject =
            |tenant, email| Identifiers::from_iter([("tenant", tenant), ("email", email)]);
        let mut changes = AddressChanges::default();
        changes.record(false, &subject("north", "new"), &subject("north", "old"));
        assert_eq!(
            changes.apply(false, &subject("north", "new")),
            subject("north", "old")
        );
        for (is_opt_out, other) in [
            (false, subject("south", "new")),
            (true, subject("north", "new")),
        ] {
            assert_eq!(changes.apply(is_opt_out, &other), other);
        }
    }
}
