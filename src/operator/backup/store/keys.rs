//! Manages a store's backup encryption keys: one per day, with the private keys in the Secret
//! `STORE-backup-keys`.
//!
//! The Secret has no owner reference, because it must outlive the store. Deleting it makes the
//! backups and all copies of them unreadable. If it is overwritten, for example with an old copy,
//! the old and new keys are merged. A key is never generated for a past day, and never destroyed
//! while a retained object needs it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use domicile_api::{PrivacyDataStore, names};
use domicile_backup::layout::{day_of_key, key_end, key_name};
use domicile_backup::retention::{self, day};
use domicile_shared::sealing::{KeyPair, public_half};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::PostParams;

use super::contents::BackupKeysSeen;
use crate::common::context::bounded;
use crate::common::owned_objects::OwnedObjects;
use crate::store::build;

/// For how many past days the instances receive public keys. An instance whose clock is behind may
/// need them.
const SHOWN: i64 = 3;

/// Private keys by their name in the Secret.
pub type Private = BTreeMap<String, ByteString>;

/// A store's backup keys, as persisted in their Secret.
pub struct BackupKeys {
    secret: Secret,
}

impl BackupKeys {
    /// Reads the keys, and generates those for today and tomorrow if they are missing.
    ///
    /// `previous` holds the keys of the last reconcile, which are merged back if the Secret was
    /// overwritten. They are not restored if the Secret was deleted, because that is how a user
    /// destroys them. Fails if another resource owns the Secret.
    pub async fn ensure(
        owned: &OwnedObjects<'_>,
        store: &PrivacyDataStore,
        before: &Private,
        now: Timestamp,
    ) -> anyhow::Result<Self> {
        let (api, name) = (owned.secrets(), names::backup_keys(&store.name_any()));
        let found = bounded("get the backup keys Secret", api.get_opt(&name)).await?;
        let mut metadata = build::metadata(store, &name, &[]);
        if let Some(fields) = metadata.as_object_mut() {
            fields.remove("ownerReferences");
        }
        let new = found.is_none();
        let mut secret = match found {
            Some(secret) if !secret.owner_references().is_empty() => {
                anyhow::bail!(
                    "Secret {name} is owned by another resource and cannot hold the backup keys; use a different store name, or delete \
                     the Secret if it is not needed"
                );
            }
            // A user may have copied the Secret from another cluster, without labels.
            Some(secret) => secret,
            None => Secret {
                metadata: serde_json::from_value(metadata)?,
                ..Secret::default()
            },
        };
        let data = secret.data.get_or_insert_default();
        let merged = !new && merge(data, before);
        let missing = missing(data.keys().map(String::as_str), now);
        if missing.is_empty() && !merged {
            return Ok(Self { secret });
        }
        for day in missing {
            let pair = KeyPair::new();
            let name = key_name(&day, &pair.public);
            data.insert(name, ByteString(pair.private().as_bytes().to_vec()));
        }
        let params = PostParams::default();
        // Return only persisted keys, so that nothing is encrypted with a key that could be lost.
        let secret = match new {
            true => bounded("save the backup keys Secret", api.create(&params, &secret)).await?,
            false => {
                let written = api.replace(&name, &params, &secret);
                bounded("save the backup keys Secret", written).await?
            }
        };
        Ok(Self { secret })
    }

    fn days(&self) -> BTreeSet<&str> {
        self.all().map(|(day, _)| day).collect()
    }

    /// Returns the identifiers of the keys, which determine what can be restored.
    #[must_use]
    pub fn seen(&self) -> BackupKeysSeen {
        let ends = self.secret.data.iter().flatten();
        let ends = ends.filter_map(|(name, key)| match name.split_once('.') {
            Some((_, end)) => Some(end.to_owned()),
            None => Some(key_end(&public(key)?).to_owned()),
        });
        BackupKeysSeen {
            days: self.days().into_iter().map(str::to_owned).collect(),
            ends: ends.collect(),
            made: self.made(),
        }
    }

    /// Returns the creation time of the Secret.
    #[must_use]
    pub fn made(&self) -> Timestamp {
        let made = self.secret.metadata.creation_timestamp.as_ref();
        made.map_or(Timestamp::MIN, |at| at.0)
    }

    /// Returns a copy of the private keys, to pass to `ensure` in the next reconcile.
    #[must_use]
    pub fn private(&self) -> Private {
        self.secret.data.clone().unwrap_or_default()
    }

    /// Returns the public keys that the instances need, one per day. The private key of each is in
    /// the Secret.
    #[must_use]
    pub fn recipients(&self, now: Timestamp) -> BTreeMap<String, String> {
        let since = day(retention::days_before(now, SHOWN));
        let all = self.secret.data.iter().flatten();
        let shown = all.filter(|(name, _)| day_of_key(name) >= since.as_str());
        shown
            .filter_map(|(name, key)| Some((day_of_key(name).to_owned(), public(key)?)))
            .collect()
    }

    /// Iterates over the private keys, each with its day.
    pub fn all(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let all = self.secret.data.iter().flatten();
        all.map(|(name, key)| (day_of_key(name), key.0.as_slice()))
    }

    /// Destroys the keys that no object written since `oldest` needs. Returns their days.
    pub async fn expire(
        &mut self,
        owned: &OwnedObjects<'_>,
        oldest: Timestamp,
    ) -> anyhow::Result<Vec<String>> {
        let gone = retention::expired(self.days().into_iter(), oldest);
        let gone: Vec<String> = gone.into_iter().map(str::to_owned).collect();
        if gone.is_empty() {
            return Ok(gone);
        }
        let mut secret = self.secret.clone();
        let data = secret
            .data
            .as_mut()
            .context("the backup keys Secret is empty")?;
        data.retain(|name, _| !gone.iter().any(|day| day == day_of_key(name)));
        let (api, name) = (owned.secrets(), secret.name_any());
        let params = PostParams::default();
        let written = api.replace(&name, &params, &secret);
        self.secret = bounded("delete expired backup keys", written).await?;
        Ok(gone)
    }
}

fn public(private: &ByteString) -> Option<String> {
    public_half(std::str::from_utf8(&private.0).ok()?).ok()
}

/// Adds the keys of `previous` that `keys` does not hold under any name. Returns whether it added
/// any.
fn merge(keys: &mut Private, before: &Private) -> bool {
    let mut merged = false;
    for (name, key) in before {
        if keys.values().any(|known| known == key) {
            continue;
        }
        let other = public(key).map(|public| key_name(day_of_key(name), &public));
        let name = match keys.contains_key(name) {
            true => other,
            false => Some(name.clone()),
        };
        if let Some(name) = name {
            keys.insert(name, key.clone());
            merged = true;
        }
    }
    merged
}

/// Returns which of today and tomorrow have no key.
fn missing<'a>(known: impl Iterator<Item = &'a str>, now: Timestamp) -> Vec<String> {
    let known: BTreeSet<&str> = known.map(day_of_key).collect();
    let tomorrow = now
        .checked_add(SignedDuration::from_hours(24))
        .unwrap_or(now);
    let wanted = [now, tomorrow].map(day);
    wanted
        .into_iter()
        .filter(|day| !known.contains(day.as_str()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_there_a_day_before_it_is_needed() {
        let now = "2026-11-30T23:59:59Z".parse().unwrap();
        assert_eq!(missing([].into_iter(), now), ["2026-11-30", "2026-12-01"]);
        assert_eq!(missing(["2026-11-30"].into_iter(), now), ["2026-12-01"]);
    }

    fn key(pair: &KeyPair) -> ByteString {
        ByteString(pair.private().as_bytes().to_vec())
    }

    #[test]
    fn instances_get_public_halves_only() {
        let pair = KeyPair::new();
        let days = [
            "2026-11-20",
            "2026-11-27",
            "2026-12-01",
            "2026-12-01.k3x9f0qe",
        ];
        let data = days.map(|day| (day.to_owned(), key(&pair))).into();
        let keys = BackupKeys {
            secret: Secret {
                data: Some(data),
                ..Secret::default()
            },
        };
        let shown = keys.recipients("2026-11-30T12:00:00Z".parse().unwrap());
        assert_eq!(
            shown.keys().collect::<Vec<_>>(),
            ["2026-11-27", "2026-12-01"]
        );
        assert!(shown.values().all(|key| *key == pair.public));
        assert_eq!(keys.days().len(), 3);
    }

    #[test]
    fn an_old_secret_over_a_new_one_takes_no_key_away() {
        let (old, new) = (KeyPair::new(), KeyPair::new());
        let of = |name: &str, pair: &KeyPair| Private::from([(name.to_owned(), key(pair))]);
        // The Secret is replaced by one in the old format, which names keys by day only.
        let mut keys = of("2026-11-22", &old);
        assert!(merge(&mut keys, &of("2026-11-22", &new)));
        assert!(!merge(&mut keys, &of("2026-11-22", &new)), "the key is already merged");
        let name = key_name("2026-11-22", &new.public);
        assert_eq!(keys.get(&name), Some(&key(&new)));
        assert_eq!(keys.get("2026-11-22"), Some(&key(&old)));
    }
}
