//! Determines the current primary of a store from the status that its instances report.
//!
//! The operator chooses only the first primary of a store. After that, it records what the
//! instances have elected. The term (election number, as in Raft) never decreases, and a missing
//! report never changes the primary.

use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::InstanceRole;
pub use domicile_rules::whatif::instance_name;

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
pub fn current(store: &PrivacyDataStore) -> Option<Leader<'_>> {
    let status = store.status.as_ref()?;
    let recorded = Leader {
        name: status.primary.as_deref()?,
        term: status.term.unwrap_or(1),
    };
    // An instance that has just stepped down may report the new term before it updates its role.
    // The configuration that the new primary reports breaks the tie.
    let matches_configuration = |name: &str, term: i64| {
        status.configuration.as_ref().is_some_and(|c| {
            c.term == term && c.primary.as_deref().map(instance_name) == Some(name)
        })
    };
    let local = status.instances.iter();
    let local = local.map(|e| (e.name.as_str(), e.role, e.term, e.ready));
    let remote = status.elsewhere.iter();
    let remote = remote.map(|e| (e.name.as_str(), e.role, e.term, e.ready));
    let reported = local
        .chain(remote)
        .filter(|(_, role, ..)| *role == Some(InstanceRole::Primary))
        .filter_map(|(name, _, term, ready)| Some((name, term?, ready)))
        .filter(|(_, term, _)| *term >= recorded.term)
        .max_by_key(|(name, term, ready)| {
            let is_recorded = *name == recorded.name && *term == recorded.term;
            (
                *term,
                matches_configuration(name, *term),
                is_recorded,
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
        current(&store(status)).map(|l| (l.name.to_owned(), l.term))
    }

    #[test]
    fn prefers_highest_reported_term_and_falls_back_to_recorded_primary() {
        assert_eq!(leader(&json!({})), None);
        let no_report = json!({ "primary": "s-1", "term": 4, "instances": [
            { "name": "s-1", "role": "Starting", "term": 4 }, { "name": "s-2", "role": "Standby", "term": 4 } ] });
        assert_eq!(leader(&no_report), Some(("s-1".into(), 4)));
        let failed_over = json!({ "primary": "s-1", "term": 4, "instances": [
            // A dead instance's last report remains in the status.
            { "name": "s-1", "role": "Primary", "term": 4 }, { "name": "s-2", "role": "Primary", "term": 5 } ] });
        assert_eq!(leader(&failed_over), Some(("s-2".into(), 5)));
        let stale_report = json!({ "primary": "s-2", "term": 5, "instances": [
            { "name": "s-1", "role": "Primary", "term": 4 }, { "name": "s-2", "role": "Starting", "term": 5 } ] });
        assert_eq!(leader(&stale_report), Some(("s-2".into(), 5)));
    }

    #[test]
    fn configuration_breaks_tie_between_primaries_of_same_term() {
        let both = json!({ "primary": "s-1", "term": 4, "instances": [
            { "name": "s-1", "role": "Primary", "term": 5 }, { "name": "s-2", "role": "Primary", "term": 5 } ],
            "configuration": { "term": 5, "primary": "s-2/x" } });
        assert_eq!(leader(&both), Some(("s-2".into(), 5)));
    }

    proptest! {
        #[test]
        fn term_never_decreases(
            recorded in 1i64..6,
            reports in proptest::collection::vec((0usize..4, proptest::option::of(0i64..8)), 0..5),
        ) {
            let roles = ["Primary", "Standby", "Starting", "Failed"];
            let instances: Vec<Value> = reports
                .iter()
                .enumerate()
                .map(|(i, (role, term))| json!({ "name": format!("s-{i}"), "role": roles[*role], "term": term }))
                .collect();
            let status = json!({ "primary": "s-9", "term": recorded, "instances": instances });
            let (name, term) = leader(&status).unwrap();
            prop_assert!(term >= recorded);
            // The result is either an instance that reports itself as primary, or the recorded
            // primary.
            let is_reported = reports.iter().enumerate().any(|(i, (role, t))| format!("s-{i}") == name && *role == 0 && *t == Some(term));
            prop_assert!(is_reported || (name == "s-9" && term == recorded));
        }
    }
}
