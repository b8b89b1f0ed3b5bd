//! Generates and destroys the keys that encrypt the backups of a store. There is one key pair per
//! day. The private keys are in the Secret `STORE-backup-keys`, and the instances encrypt with the
//! public keys, which are called *recipients*.
//!
//! The Secret has no owner reference, because it must outlive the store. Deleting it makes the
//! backups and all copies of them unreadable. If it is overwritten, for example with an old copy,
//! the old and new keys are merged. A key is never generated for a past day, and never destroyed
//! while a retained object needs it.
//!
//! In a multi-cluster store, the same rules apply to the keys of all clusters, and
//! [`coordination::keys`] writes the Secret. A missing key is then fetched from another cluster.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use domicile_api::{PrivacyDataStore, names};
use domicile_backup::layout::{day_from_key_name, key_name, key_suffix};
use domicile_backup::retention::{self, format_day};
use domicile_coordination::keys::{KeySetId, KeyStatus, SecretKind};
use domicile_shared::encryption::{KeyPair, derive_public_key};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::PostParams;

use super::inventory::AvailableKeys;
use crate::common::context::{Context, call_api};
use crate::common::owned_objects::OwnedObjects;
use crate::coordination::keys::{KeyChange, KeySet, replicate};
use crate::coordination::{self, CoordinationError};

/// For how many past days the instances receive public keys. An instance whose clock is behind may
/// need them.
const PAST_RECIPIENT_DAYS: i64 = 3;

/// Private keys by their name in the Secret.
pub type PrivateKeys = BTreeMap<String, ByteString>;

/// A store's backup keys, as persisted in their Secret.
pub struct BackupKeys {
    secret: Secret,
    /// `None` for a single-cluster store.
    replication: Option<Box<Replication>>,
}

struct Replication {
    store: PrivacyDataStore,
    status: KeyStatus,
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
        previous: &PrivateKeys,
        now: Timestamp,
    ) -> anyhow::Result<Self> {
        let set = KeySet::new(store, KeySetId::Backup, None);
        if store.spec.is_multi_cluster() {
            return Box::pin(Self::ensure_replicated(owned.ctx, store, &set, now)).await;
        }
        let (api, name) = (owned.secrets(), names::backup_keys(&store.name_any()));
        let existing = call_api("get the backup keys Secret", api.get_opt(&name)).await?;
        let is_new = existing.is_none();
        let mut secret = existing.map_or_else(|| set.new_secret(SecretKind::Mounted), Ok)?;
        set.check_ownership(SecretKind::Mounted, &secret)?;
        // A restore in another namespace finds only a labeled Secret, and a user's copy has no labels.
        let is_labeled = secret.labels().contains_key(domicile_api::labels::STORE);
        secret
            .labels_mut()
            .extend(set.new_secret(SecretKind::Mounted)?.labels().clone());
        let data = secret.data.get_or_insert_default();
        let merged = !is_new && merge(data, previous);
        let missing = missing_days(data.keys().map(String::as_str), now);
        if missing.is_empty() && !merged && is_labeled {
            return Ok(Self {
                secret,
                replication: None,
            });
        }
        data.extend(generate(&missing));
        let params = PostParams::default();
        // Return only persisted keys, so that nothing is encrypted with a key that could be lost.
        let secret = match is_new {
            true => call_api("save the backup keys Secret", api.create(&params, &secret)).await?,
            false => {
                let request = api.replace(&name, &params, &secret);
                call_api("save the backup keys Secret", request).await?
            }
        };
        Ok(Self {
            secret,
            replication: None,
        })
    }

    async fn ensure_replicated(
        ctx: &Context,
        store: &PrivacyDataStore,
        set: &KeySet<'_>,
        now: Timestamp,
    ) -> anyhow::Result<Self> {
        let known = KeyStatus::read(&coordination::view(ctx, store)?, &KeySetId::Backup)?;
        let create = generate(&missing_days(known.available_names().into_iter(), now));
        let (status, secret) = match replicate(
            ctx,
            set,
            KeyChange {
                create,
                ..KeyChange::default()
            },
        )
        .await
        {
            Ok(keys) => (keys.status, keys.secret),
            // A failover is no error. The local keys are withheld, as some may have been destroyed.
            Err(error)
                if matches!(
                    error.downcast_ref(),
                    Some(CoordinationError::Unavailable(_))
                ) =>
            {
                (known, None)
            }
            Err(error) => return Err(error),
        };
        Ok(Self {
            secret: secret.unwrap_or_default(),
            replication: Some(Box::new(Replication {
                store: store.clone(),
                status,
            })),
        })
    }

    /// Returns whether this cluster is known to hold every key that any cluster holds.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.replication
            .as_ref()
            .is_none_or(|r| r.status.is_complete() && self.secret.data.is_some())
    }

    #[must_use]
    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// Iterates over the names of the active keys in all clusters of a multi-cluster store.
    fn replicated_names(&self) -> impl Iterator<Item = &str> {
        self.replication.iter().flat_map(|r| r.status.held_names())
    }

    fn days(&self) -> BTreeSet<&str> {
        let local = self.private_keys_by_day().map(|(day, _)| day);
        local
            .chain(self.replicated_names().map(day_from_key_name))
            .collect()
    }

    /// Returns the identifiers of the keys, which determine what can be restored.
    #[must_use]
    pub fn available(&self) -> AvailableKeys {
        let suffixes = self.secret.data.iter().flatten();
        let suffixes = suffixes.filter_map(|(name, key)| match name.split_once('.') {
            Some((_, suffix)) => Some(suffix.to_owned()),
            None => Some(key_suffix(&public_key(key)?).to_owned()),
        });
        let replicated = self
            .replicated_names()
            .filter_map(|name| Some(name.split_once('.')?.1.to_owned()));
        AvailableKeys {
            days: self.days().into_iter().map(str::to_owned).collect(),
            suffixes: suffixes.chain(replicated).collect(),
            secret_created_at: self.created_at(),
        }
    }

    /// Returns the creation time of the Secret.
    #[must_use]
    pub fn created_at(&self) -> Timestamp {
        let timestamp = self.secret.metadata.creation_timestamp.as_ref();
        timestamp.map_or(Timestamp::MIN, |at| at.0)
    }

    /// Returns a copy of the private keys, to pass to `ensure` in the next reconcile. Replicated
    /// keys are not cached, because another cluster can destroy them in the meantime.
    #[must_use]
    pub fn private_keys(&self) -> PrivateKeys {
        let keys = self
            .secret
            .data
            .as_ref()
            .filter(|_| self.replication.is_none());
        keys.cloned().unwrap_or_default()
    }

    /// Returns the public keys that the instances need, by day (`YYYY-MM-DD`). The private key of
    /// each is in the Secret of at least one cluster.
    #[must_use]
    pub fn recipients(&self, now: Timestamp) -> BTreeMap<String, String> {
        if let Some(replication) = &self.replication {
            return replication.status.recipients();
        }
        let since = format_day(retention::days_before(now, PAST_RECIPIENT_DAYS));
        let entries = self.secret.data.iter().flatten();
        let recent = entries.filter(|(name, _)| day_from_key_name(name) >= since.as_str());
        recent
            .filter_map(|(name, key)| Some((day_from_key_name(name).to_owned(), public_key(key)?)))
            .collect()
    }

    /// Iterates over the private keys, each with its day.
    pub fn private_keys_by_day(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let entries = self.secret.data.iter().flatten();
        entries.map(|(name, key)| (day_from_key_name(name), key.0.as_slice()))
    }

    /// Destroys the keys that no object written since `oldest` needs. Returns their days.
    pub async fn expire(
        &mut self,
        owned: &OwnedObjects<'_>,
        oldest: Timestamp,
    ) -> anyhow::Result<Vec<String>> {
        let expired_days = retention::expired_key_days(self.days().into_iter(), oldest);
        let expired_days: Vec<String> = expired_days.into_iter().map(str::to_owned).collect();
        let Some(last_day) = expired_days.last() else {
            return Ok(expired_days);
        };
        if let Some(Replication { store, status }) = self.replication.as_deref_mut() {
            // This includes lost keys and corrupt entries.
            let local = self
                .secret
                .data
                .iter()
                .flatten()
                .map(|(name, _)| name.as_str());
            let names = status.registered_names().chain(local);
            let expired = names.filter(|name| day_from_key_name(name) <= last_day.as_str());
            let change = KeyChange {
                destroy: expired.map(str::to_owned).collect(),
                ..KeyChange::default()
            };
            let keys = replicate(
                owned.ctx,
                &KeySet::new(store, KeySetId::Backup, None),
                change,
            )
            .await?;
            (*status, self.secret) = (keys.status, keys.secret.unwrap_or_default());
            return Ok(expired_days);
        }
        let mut secret = self.secret.clone();
        let data = secret
            .data
            .as_mut()
            .context("the backup keys Secret is empty")?;
        data.retain(|name, _| {
            !expired_days
                .iter()
                .any(|day| day == day_from_key_name(name))
        });
        let (api, name) = (owned.secrets(), secret.name_any());
        let params = PostParams::default();
        let request = api.replace(&name, &params, &secret);
        self.secret = call_api("delete expired backup keys", request).await?;
        Ok(expired_days)
    }
}

fn generate(days: &[String]) -> PrivateKeys {
    let generate_key = |day: &String| {
        let pair = KeyPair::new();
        (
            key_name(day, &pair.public),
            ByteString(pair.private().into()),
        )
    };
    days.iter().map(generate_key).collect()
}

fn public_key(private: &ByteString) -> Option<String> {
    derive_public_key(std::str::from_utf8(&private.0).ok()?).ok()
}

/// Adds the keys of `previous` that `keys` does not hold under any name. Returns whether it added
/// any.
fn merge(keys: &mut PrivateKeys, previous: &PrivateKeys) -> bool {
    let mut merged = false;
    for (name, key) in previous {
        if keys.values().any(|existing| existing == key) {
            continue;
        }
        let unique_name = public_key(key).map(|public| key_name(day_from_key_name(name), &public));
        let name = match keys.contains_key(name) {
            true => unique_name,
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
fn missing_days<'a>(existing: impl Iterator<Item = &'a str>, now: Timestamp) -> Vec<String> {
    let existing: BTreeSet<&str> = existing.map(day_from_key_name).collect();
    let tomorrow = now
        .checked_add(SignedDuration::from_hours(24))
        .unwrap_or(now);
    let required = [now, tomorrow].map(format_day);
    required
        .into_iter()
        .filter(|day| !existing.contains(day.as_str()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generates_key_one_day_ahead() {
        let now = "2026-11-30T23:59:59Z".parse().unwrap();
        assert_eq!(
            missing_days([].into_iter(), now),
            ["2026-11-30", "2026-12-01"]
        );
        assert_eq!(
            missing_days(["2026-11-30"].into_iter(), now),
            ["2026-12-01"]
        );
    }

    fn key(pair: &KeyPair) -> ByteString {
        ByteString(pair.private().as_bytes().to_vec())
    }

    #[test]
    fn instances_receive_only_public_keys() {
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
            replication: None,
        };
        let recipients = keys.recipients("2026-11-30T12:00:00Z".parse().unwrap());
        assert_eq!(
            recipients.keys().collect::<Vec<_>>(),
            ["2026-11-27", "2026-12-01"]
        );
        assert!(recipients.values().all(|key| *key == pair.public));
        assert_eq!(keys.days().len(), 3);
    }

    #[test]
    fn overwriting_secret_with_old_copy_loses_no_key() {
        let (old, new) = (KeyPair::new(), KeyPair::new());
        let single_key =
            |name: &str, pair: &KeyPair| PrivateKeys::from([(name.to_owned(), key(pair))]);
        // The Secret is replaced by one in the old format, which names keys by day only.
        let mut keys = single_key("2026-11-22", &old);
        assert!(merge(&mut keys, &single_key("2026-11-22", &new)));
        assert!(
            !merge(&mut keys, &single_key("2026-11-22", &new)),
            "the key is already merged"
        );
        let name = key_name("2026-11-22", &new.public);
        assert_eq!(keys.get(&name), Some(&key(&new)));
        assert_eq!(keys.get("2026-11-22"), Some(&key(&old)));
    }
}
