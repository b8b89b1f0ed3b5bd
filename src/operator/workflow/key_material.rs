//! Generates, replaces and destroys the random keys in two Secrets of a `RightsWorkflow`: the keys
//! for the identifiers in privacy requests, and the cookie keys of its desk. Each Secret holds one
//! hash key, and one encryption key per day. `epochs` is always a set of such days.
//!
//! The `keys`, `lost_keys` and `desk` modules decide when to do so. A valid key is never
//! overwritten, and no key is ever logged.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::Date;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use rand::RngCore;

use super::step::AcceptedKeyLoss;
use crate::common::key_names::{
    HASH_KEY, KEY_LEN, NamedKeys, daily_key_name, parse_daily_key_name,
};
use domicile_api::labels;

/// Generates a hash key and a daily key for each of `epochs`.
#[must_use]
pub fn generate(epochs: &BTreeSet<Date>) -> NamedKeys {
    let mut keys = NamedKeys::from([(HASH_KEY.to_owned(), random_key())]);
    insert_missing(&mut keys, epochs);
    keys
}

/// Generates the daily keys for `epochs` that do not exist yet.
pub fn add_daily_keys(secret: &mut Secret, epochs: &BTreeSet<Date>) {
    insert_missing(secret.data.get_or_insert_default(), epochs);
}

/// Returns a hash key and the daily keys for exactly `epochs`, reusing the valid ones in
/// `existing`.
#[must_use]
pub fn rotate(existing: Option<NamedKeys>, epochs: &BTreeSet<Date>) -> NamedKeys {
    let mut keys = existing.unwrap_or_default();
    keys.retain(|name, key| {
        let is_desired =
            name == HASH_KEY || parse_daily_key_name(name).is_some_and(|day| epochs.contains(&day));
        is_desired && key.0.len() == KEY_LEN
    });
    keys.entry(HASH_KEY.to_owned()).or_insert_with(random_key);
    insert_missing(&mut keys, epochs);
    keys
}

/// Removes the keys of the days in `epochs` from the Secret.
pub fn destroy_daily_keys(secret: &mut Secret, epochs: &BTreeSet<Date>) {
    let keys = secret.data.get_or_insert_default();
    keys.retain(|name, _| !parse_daily_key_name(name).is_some_and(|day| epochs.contains(&day)));
}

/// Replaces lost or corrupt keys with new ones, and records the administrator's acceptance of the
/// loss on the Secret.
pub fn replace_lost_keys(
    secret: &mut Secret,
    damaged: &BTreeSet<String>,
    epochs: &BTreeSet<Date>,
    accepted: &AcceptedKeyLoss,
) {
    let is_valid = |key: &ByteString| key.0.len() == KEY_LEN;
    let keys = secret.data.get_or_insert_default();
    keys.retain(|name, key| !damaged.contains(name) && (name != HASH_KEY || is_valid(key)));
    keys.entry(HASH_KEY.to_owned()).or_insert_with(random_key);
    insert_missing(keys, epochs);
    secret.annotations_mut().extend(loss_annotations(accepted));
}

/// Returns the annotations that record an accepted key loss on the Secret.
#[must_use]
pub fn loss_annotations(accepted: &AcceptedKeyLoss) -> BTreeMap<String, String> {
    let code = (
        labels::ACCEPT_LOST_KEYS.to_owned(),
        accepted.confirmation_code.clone(),
    );
    let lost_at = accepted.lost_at.map(|at| at.to_string());
    let lost_at = lost_at.map(|at| (labels::KEYS_LOST_AT.to_owned(), at));
    let lost_days = (!accepted.lost_days.is_empty()).then(|| {
        let days = accepted.lost_days.iter();
        let days = days.map(|(day, at)| (day.to_string(), at.to_string().into()));
        let days = serde_json::Value::Object(days.collect());
        (labels::LOST_DAYS.to_owned(), days.to_string())
    });
    std::iter::once(code)
        .chain(lost_at)
        .chain(lost_days)
        .collect()
}

fn insert_missing(keys: &mut NamedKeys, epochs: &BTreeSet<Date>) {
    for day in epochs {
        keys.entry(daily_key_name(*day)).or_insert_with(random_key);
    }
}

fn random_key() -> ByteString {
    let mut bytes = vec![0u8; KEY_LEN];
    rand::rng().fill_bytes(&mut bytes);
    ByteString(bytes)
}

#[cfg(test)]
mod tests {
    use super::super::keys::KeyInventory;
    use super::*;

    fn days(dates: &[&str]) -> BTreeSet<Date> {
        dates.iter().map(|d| d.parse().unwrap()).collect()
    }

    #[test]
    fn replacing_lost_keys_keeps_valid_keys_and_records_acceptance() {
        let mut secret = Secret {
            data: Some(generate(&days(&["2026-12-04", "2026-12-05"]))),
            ..Secret::default()
        };
        let before = secret.data.clone().unwrap();
        let damage = |secret: &mut Secret, name: &str| {
            let keys = secret.data.as_mut().unwrap();
            keys.insert(name.to_owned(), ByteString(vec![7; 31]));
        };
        damage(&mut secret, "epoch-2026-12-05");
        let accepted = AcceptedKeyLoss {
            confirmation_code: "KeysDamaged@2026-12-05T10:00:00Z".into(),
            lost_at: Some("2026-12-05T10:01:00.25Z".parse().unwrap()),
            lost_days: [(
                "2026-12-05".parse().unwrap(),
                "2026-12-06T10:01:00.25Z".parse().unwrap(),
            )]
            .into(),
        };
        let damaged = ["epoch-2026-12-05".to_owned()].into();
        let desired = days(&["2026-12-05", "2026-12-06"]);
        replace_lost_keys(&mut secret, &damaged, &desired, &accepted);
        let after = secret.data.clone().unwrap();
        assert_eq!(after["hash"], before["hash"]);
        assert_eq!(after["epoch-2026-12-04"], before["epoch-2026-12-04"]);
        assert_ne!(after["epoch-2026-12-05"], before["epoch-2026-12-05"]);
        let inventory = KeyInventory::from_secret(&secret);
        assert!(
            inventory.has_hash_key && inventory.damaged.is_empty() && inventory.epochs.len() == 3
        );
        assert_eq!(inventory.lost_at, accepted.lost_at);
        assert_eq!(inventory.lost_days, accepted.lost_days);
        assert_eq!(
            inventory.accepted_code,
            Some(accepted.confirmation_code.clone())
        );

        damage(&mut secret, "hash");
        replace_lost_keys(&mut secret, &BTreeSet::new(), &desired, &accepted);
        let repaired = secret.data.clone().unwrap();
        assert_eq!(repaired["hash"].0.len(), KEY_LEN);
        assert_eq!(repaired["epoch-2026-12-05"], after["epoch-2026-12-05"]);
    }

    #[test]
    fn rotation_keeps_keys_that_are_still_needed() {
        let first = rotate(None, &days(&["2026-12-04", "2026-12-05"]));
        let mut damaged = first.clone();
        damaged.insert("note".into(), ByteString(vec![7]));
        let second = rotate(Some(damaged), &days(&["2026-12-05", "2026-12-06"]));
        let names: Vec<&str> = second.keys().map(String::as_str).collect();
        assert_eq!(names, ["epoch-2026-12-05", "epoch-2026-12-06", "hash"]);
        for name in ["epoch-2026-12-05", "hash"] {
            assert_eq!(second[name], first[name]);
        }
    }

    #[test]
    fn adding_daily_keys_does_not_create_hash_key() {
        let mut secret = Secret::default();
        add_daily_keys(&mut secret, &days(&["2026-12-04"]));
        assert!(!secret.data.as_ref().unwrap().contains_key(HASH_KEY));
        destroy_daily_keys(&mut secret, &days(&["2026-12-04"]));
        assert!(secret.data.unwrap().is_empty());
    }
}
