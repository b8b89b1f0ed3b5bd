//! Generates, replaces and destroys the key material in a workflow's keys Secret and cookie keys
//! Secret.
//!
//! The `keys`, `lost_keys` and `desk` modules decide when to do so. A valid key is never
//! overwritten, and no key is ever logged.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::Date;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use rand::RngCore;

use super::keys::{BYTES, HASH, day, epoch};
use super::step::Accepted;
use domicile_api::labels;

/// Secret data: key material by key name.
pub type NamedKeys = BTreeMap<String, ByteString>;

/// Generates a hash key and a daily key for each of `epochs`.
#[must_use]
pub fn of(epochs: &BTreeSet<Date>) -> NamedKeys {
    let mut keys = NamedKeys::from([(HASH.to_owned(), random())]);
    fill(&mut keys, epochs);
    keys
}

/// Generates the daily keys for `epochs` that do not exist yet.
pub fn add(secret: &mut Secret, epochs: &BTreeSet<Date>) {
    fill(secret.data.get_or_insert_default(), epochs);
}

/// Returns a hash key and the daily keys for exactly `epochs`, reusing the valid ones in
/// `existing`.
#[must_use]
pub fn renewed(there: Option<NamedKeys>, epochs: &BTreeSet<Date>) -> NamedKeys {
    let mut keys = there.unwrap_or_default();
    keys.retain(|name, key| {
        let wanted = name == HASH || day(name).is_some_and(|day| epochs.contains(&day));
        wanted && key.0.len() == BYTES
    });
    keys.entry(HASH.to_owned()).or_insert_with(random);
    fill(&mut keys, epochs);
    keys
}

pub fn destroy(secret: &mut Secret, epochs: &BTreeSet<Date>) {
    let keys = secret.data.get_or_insert_default();
    keys.retain(|name, _| !day(name).is_some_and(|day| epochs.contains(&day)));
}

/// Replaces lost or corrupt keys with new ones, and records the administrator's acceptance of the
/// loss on the Secret.
pub fn mend(
    secret: &mut Secret,
    damaged: &BTreeSet<String>,
    epochs: &BTreeSet<Date>,
    accepted: &Accepted,
) {
    let whole = |key: &ByteString| key.0.len() == BYTES;
    let keys = secret.data.get_or_insert_default();
    keys.retain(|name, key| !damaged.contains(name) && (name != HASH || whole(key)));
    keys.entry(HASH.to_owned()).or_insert_with(random);
    fill(keys, epochs);
    secret.annotations_mut().extend(annotations(accepted));
}

/// Returns the annotations that record an accepted key loss on the Secret.
#[must_use]
pub fn annotations(accepted: &Accepted) -> BTreeMap<String, String> {
    let word = (labels::ACCEPT_LOST_KEYS.to_owned(), accepted.word.clone());
    let lost_at = accepted.lost_at.map(|at| at.to_string());
    let lost_at = lost_at.map(|at| (labels::KEYS_LOST_AT.to_owned(), at));
    let lost_days = (!accepted.lost_days.is_empty()).then(|| {
        let days = accepted.lost_days.iter();
        let days = days.map(|(day, at)| (day.to_string(), at.to_string().into()));
        let days = serde_json::Value::Object(days.collect());
        (labels::LOST_DAYS.to_owned(), days.to_string())
    });
    std::iter::once(word)
        .chain(lost_at)
        .chain(lost_days)
        .collect()
}

fn fill(keys: &mut NamedKeys, epochs: &BTreeSet<Date>) {
    for day in epochs {
        keys.entry(epoch(*day)).or_insert_with(random);
    }
}

fn random() -> ByteString {
    let mut bytes = vec![0u8; BYTES];
    rand::rng().fill_bytes(&mut bytes);
    ByteString(bytes)
}

#[cfg(test)]
mod tests {
    use super::super::keys::KeysSeen;
    use super::*;

    fn days(all: &[&str]) -> BTreeSet<Date> {
        all.iter().map(|d| d.parse().unwrap()).collect()
    }

    #[test]
    fn mending_leaves_whole_keys_and_keeps_the_decision_with_them() {
        let mut secret = Secret {
            data: Some(of(&days(&["2026-12-04", "2026-12-05"]))),
            ..Secret::default()
        };
        let before = secret.data.clone().unwrap();
        let damage = |secret: &mut Secret, name: &str| {
            let keys = secret.data.as_mut().unwrap();
            keys.insert(name.to_owned(), ByteString(vec![7; 31]));
        };
        damage(&mut secret, "epoch-2026-12-05");
        let accepted = Accepted {
            word: "KeysDamaged@2026-12-05T10:00:00Z".into(),
            lost_at: Some("2026-12-05T10:01:00.25Z".parse().unwrap()),
            lost_days: [(
                "2026-12-05".parse().unwrap(),
                "2026-12-06T10:01:00.25Z".parse().unwrap(),
            )]
            .into(),
        };
        let damaged = ["epoch-2026-12-05".to_owned()].into();
        let wanted = days(&["2026-12-05", "2026-12-06"]);
        mend(&mut secret, &damaged, &wanted, &accepted);
        let after = secret.data.clone().unwrap();
        assert_eq!(after["hash"], before["hash"]);
        assert_eq!(after["epoch-2026-12-04"], before["epoch-2026-12-04"]);
        assert_ne!(after["epoch-2026-12-05"], before["epoch-2026-12-05"]);
        let seen = KeysSeen::of(&secret);
        assert!(seen.hash && seen.damaged.is_empty() && seen.epochs.len() == 3);
        assert_eq!(seen.lost_at, accepted.lost_at);
        assert_eq!(seen.lost_days, accepted.lost_days);
        assert_eq!(seen.accepted, Some(accepted.word.clone()));

        damage(&mut secret, "hash");
        mend(&mut secret, &BTreeSet::new(), &wanted, &accepted);
        let mended = secret.data.clone().unwrap();
        assert_eq!(mended["hash"].0.len(), BYTES);
        assert_eq!(mended["epoch-2026-12-05"], after["epoch-2026-12-05"]);
    }

    #[test]
    fn renewing_leaves_the_keys_of_days_that_are_wanted_still() {
        let first = renewed(None, &days(&["2026-12-04", "2026-12-05"]));
        let mut damaged = first.clone();
        damaged.insert("note".into(), ByteString(vec![7]));
        let second = renewed(Some(damaged), &days(&["2026-12-05", "2026-12-06"]));
        let names: Vec<&str> = second.keys().map(String::as_str).collect();
        assert_eq!(names, ["epoch-2026-12-05", "epoch-2026-12-06", "hash"]);
        for name in ["epoch-2026-12-05", "hash"] {
            assert_eq!(second[name], first[name]);
        }
    }

    #[test]
    fn a_missing_hash_is_not_made_by_the_way() {
        let mut secret = Secret::default();
        add(&mut secret, &days(&["2026-12-04"]));
        assert!(!secret.data.as_ref().unwrap().contains_key(HASH));
        destroy(&mut secret, &days(&["2026-12-04"]));
        assert!(secret.data.unwrap().is_empty());
    }
}
