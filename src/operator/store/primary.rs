//! Determines a store's current primary from the status that its instances report.
//!
//! The operator chooses only the first primary of a store. After that, it records what the
//! instances have elected. The term never decreases, and a missing report never changes the
//! primary.

use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::InstanceRole;
pub use domicile_rules::whatif::instance_of;

/// The primary instance and its term.
#[derive(Clone, Copy, Debug)]
pub struct Leader<'a> {
    pub name: &'a str,
    pub term: i64,
}

/// Returns the current primary, or `None` if the store has never had one.
///
/// An instance that reports itself as primary in at least the recorded term takes precedence.
/// Otherwise the recorded primary is returned.
#[must_use]
pub fn of(store: &PrivacyDataStore) -> Option<Leader<'_>> {
    let status = store.status.as_ref()?;
    let recorded = Leader {
        name: status.primary.as_deref()?,
        term: status.term.unwrap_or(1),
    };
    // An instance that has just stepped down may report the new term before it updates its role.
    // The configuration that the new primary reports breaks the tie.
    let agreed = |name: &str, term: i64| {
        status
            .configuration
            .as_ref()
            .is_some_and(|c| c.term == term && c.primary.as_deref().map(instance_of) == Some(name))
    };
    let here = status.instances.iter();
    let here = here.map(|e| (e.name.as_str(), e.role, e.term, e.ready));
    let elsewhere = status.elsewhere.iter();
    let elsewhere = elsewhere.map(|e| (e.name.as_str(), e.role, e.term, e.ready));
    let reported = here
        .chain(elsewhere)
        .filter(|(_, role, ..)| *role == Some(InstanceRole::Primary))
        .filter_map(|(name, _, term, ready)| Some((name, term?, ready)))
        .filter(|(_, term, _)| *term >= recorded.term)
        .max_by_key(|(name, term, ready)| {
            let kept = *name == recorded.name && *term == recorded.term;
            (
                *term,
                agreed(name, *term),
                kept,
                *ready == Some(true),
                *name,
            )
        });
    Some(reported.map_or(recorded, |(name, term, _)| Leader { name, term }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    fn store(status: &Value) -> PrivacyDataStore {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } },
            "status": status,
        }))
        .unwrap()
    }

    fn leader(status: &Value) -> Option<(String, i64)> {
        of(&store(status)).map(|l| (l.name.to_owned(), l.term))
    }

    #[test]
    fn the_highest_term_that_is_reported_wins_and_silence_changes_nothing() {
        assert_eq!(leader(&json!({})), None);
        let silent = json!({ "primary": "s-1", "term": 4, "instances": [
            { "name": "s-1", "role": "Starting", "term": 4 }, { "name": "s-2", "role": "Standby", "term": 4 } ] });
        assert_eq!(leader(&silent), Some(("s-1".into(), 4)));
        let moved = json!({ "primary": "s-1", "term": 4, "instances": [
            // A dead instance's last report remains in the status.
            { "name": "s-1", "role": "Primary", "term": 4 }, { "name": "s-2", "role": "Primary", "term": 5 } ] });
        assert_eq!(leader(&moved), Some(("s-2".into(), 5)));
        let late = json!({ "primary": "s-2", "term": 5, "instances": [
            { "name": "s-1", "role": "Primary", "term": 4 }, { "name": "s-2", "role": "Starting", "term": 5 } ] });
        assert_eq!(leader(&late), Some(("s-2".into(), 5)));
    }

    #[test]
    fn of_two_in_one_term_the_agreed_one_counts() {
        let both = json!({ "primary": "s-1", "term": 4, "instances": [
            { "name": "s-1", "role": "Primary", "term": 5 }, { "name": "s-2", "role": "Primary", "term": 5 } ],
            "configuration": { "term": 5, "primary": "s-2/x" } });
        assert_eq!(leader(&both), Some(("s-2".into(), 5)));
    }

    proptest! {
        #[test]
        fn the_term_never_falls(
            recorded in 1i64..6,
            said in proptest::collection::vec((0usize..4, proptest::option::of(0i64..8)), 0..5),
        ) {
            let roles = ["Primary", "Standby", "Starting", "Failed"];
            let instances: Vec<Value> = said
                .iter()
                .enumerate()
                .map(|(i, (role, term))| json!({ "name": format!("s-{i}"), "role": roles[*role], "term": term }))
                .collect();
            let status = json!({ "primary": "s-9", "term": recorded, "instances": instances });
            let (name, term) = leader(&status).unwrap();
            prop_assert!(term >= recorded);
            // The result is either an instance that reports itself as primary, or the recorded
            // primary.
            let says = said.iter().enumerate().any(|(i, (role, t))| format!("s-{i}") == name && *role == 0 && *t == Some(term));
            prop_assert!(says || (name == "s-9" && term == recorded));
        }
    }
}
