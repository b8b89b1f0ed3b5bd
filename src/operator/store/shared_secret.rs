//! Reads the Secret that users apply in every Kubernetes cluster when a store spans several.
//! `spec.sharedSecretRef` names the Secret. It holds the CA and a seed for passwords, and the next
//! CA during a rotation.
//!
//! With it, each operator signs certificates with the same CA and derives the same role passwords,
//! without contacting the others. The contents of the Secret are never logged.

use std::collections::BTreeSet;

use base64::Engine as _;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use rand::RngCore as _;
use ring::hmac;

use super::app_secret::{self, PasswordError};
use super::ca_rotation::grace_period::{DEFAULT_CLIENT_GRACE_PERIOD, parse_grace_period};
use crate::common::certificates::{self, CaSet, CertKeyPair, keys};
use domicile_api::privacy_data_store::InstanceElsewhere;
use domicile_api::{PrivacyDataStore, names};

/// The key of the seed from which passwords are derived unless they are set explicitly.
pub const SEED_KEY: &str = "seed";
/// The optional key of the application's password.
pub const APP_PASSWORD_KEY: &str = "password";
/// The optional key of the time that clients have to load the next CA.
pub const GRACE_PERIOD_KEY: &str = "clients-have";
/// Marks the fingerprint of a Secret that has a next CA. It is comparable only with other such
/// fingerprints, because a cluster that has finished the rotation uses another key.
const ROTATING_PREFIX: &str = "rotating:";
/// The minimum length of the seed, in bytes.
const MIN_SEED_LEN: usize = 32;

/// The prefix of the keys that hold the passwords of declared roles.
const ROLE_KEY_PREFIX: &str = "role.";

/// Returns the optional key of a declared role's password.
#[must_use]
pub fn role_password_key(role: &str) -> String {
    format!("{ROLE_KEY_PREFIX}{role}")
}

/// Non-sensitive information about the shared Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedSecretInfo {
    /// The identifier of the CA.
    pub ca_id: String,
    pub next_ca_id: Option<String>,
    /// The time that clients have to load the next CA.
    pub grace_period: SignedDuration,
    /// A keyed hash for comparing the Secret between clusters. It reveals nothing without the
    /// Secret's contents.
    pub fingerprint: String,
}

impl SharedSecretInfo {
    #[must_use]
    pub fn has_ca(&self, id: &str) -> bool {
        self.ca_id == id || self.next_ca_id.as_deref() == Some(id)
    }

    /// Returns whether the Secret has the store's active CA, or completes its current rotation.
    #[must_use]
    pub fn matches(&self, cas: &CaSet) -> bool {
        self.has_ca(&cas.active.id) || cas.next.as_ref().is_some_and(|next| next.id == self.ca_id)
    }
}

/// Why the shared Secret is unusable. The message never contains the Secret's contents.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "Secret {name}, named in spec.sharedSecretRef, {problem}: generate it with `kubectl domicile \
     shared-secret STORE`, and apply the same Secret in every cluster"
)]
pub struct SharedSecretError {
    name: String,
    problem: &'static str,
}

/// Validates the shared Secret and returns its non-sensitive information.
pub fn inspect(
    name: &str,
    secret: Option<&Secret>,
    now: Timestamp,
) -> Result<SharedSecretInfo, SharedSecretError> {
    let error = |problem: &'static str| SharedSecretError {
        name: name.to_owned(),
        problem,
    };
    let secret = secret.ok_or_else(|| error("does not exist"))?;
    let cas = certificates::parse_ca_set(secret).ok_or_else(|| {
        error("has no valid CA certificate and matching private key in ca.crt and ca.key")
    })?;
    if seed(secret).is_none() {
        return Err(error(
            "has no value of at least 32 characters under the key \"seed\"",
        ));
    }
    // An empty value counts as absent, because `kubectl apply` removes no key of `stringData`.
    let text = |key| {
        certificates::read_secret_text(secret, key)
            .ok()
            .filter(|t| !t.is_empty())
    };
    let next = cas.next.filter(|next| next.not_after > now);
    if next.is_none() && text(keys::NEXT.0).is_some() {
        return Err(error(
            "has no unexpired CA certificate and matching private key in next.crt and next.key",
        ));
    }
    let next_ca_id = next.map(|next| next.id).filter(|id| *id != cas.active.id);
    let grace_period = text(GRACE_PERIOD_KEY)
        .map_or(Ok(DEFAULT_CLIENT_GRACE_PERIOD), |t| parse_grace_period(&t))
        .map_err(|_| error("has no duration between 0s and 720h under the key \"clients-have\""))?;
    Ok(SharedSecretInfo {
        ca_id: cas.active.id,
        fingerprint: fingerprint(secret, next_ca_id.is_some()),
        next_ca_id,
        grace_period,
    })
}

/// Returns an HMAC of the seed and the explicit passwords, keyed with the seed and the CA's private
/// key.
fn fingerprint(secret: &Secret, is_rotating: bool) -> String {
    let data = secret.data.iter().flatten();
    let key = |name: &str| data.clone().find(|(key, _)| *key == name);
    let key_material = [key(SEED_KEY), key(keys::ACTIVE.1)].into_iter().flatten();
    let key_material: Vec<u8> = key_material
        .flat_map(|(_, value)| value.0.clone())
        .collect();
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &key_material));
    let passwords = data.filter(|(key, _)| {
        *key == SEED_KEY || *key == APP_PASSWORD_KEY || key.starts_with(ROLE_KEY_PREFIX)
    });
    for (key, value) in passwords {
        let value = match key.as_str() {
            SEED_KEY => value.0.as_slice(),
            // A trailing newline added by an editor does not change a password.
            _ => value.0.trim_ascii_end(),
        };
        for part in [key.as_bytes(), value] {
            mac.update(&(part.len() as u64).to_be_bytes());
            mac.update(part);
        }
    }
    let tag = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(mac.sign());
    let prefix = if is_rotating { ROTATING_PREFIX } else { "" };
    format!("{prefix}{tag}")
}

/// Returns whether two fingerprints show that their Secrets differ by more than a CA rotation.
#[must_use]
pub fn fingerprints_conflict(a: &str, b: &str) -> bool {
    a != b && a.starts_with(ROTATING_PREFIX) == b.starts_with(ROTATING_PREFIX)
}

/// Returns the fingerprint that the clusters compare, if the store spans several.
#[must_use]
pub fn multi_cluster_fingerprint<'a>(
    store: &PrivacyDataStore,
    shared: Option<&'a SharedSecretInfo>,
) -> Option<&'a str> {
    let multi_cluster = store.spec.is_multi_cluster();
    shared
        .filter(|_| multi_cluster)
        .map(|s| s.fingerprint.as_str())
}

/// Returns a message if the shared Secret has different passwords in another cluster.
#[must_use]
pub fn mismatch_message(
    store: &PrivacyDataStore,
    shared: Option<&SharedSecretInfo>,
) -> Option<String> {
    let local_fingerprint = multi_cluster_fingerprint(store, shared)?;
    let remote = store.status.iter().flat_map(|s| &s.elsewhere);
    let differs = |e: &&InstanceElsewhere| {
        e.shared_secret
            .as_deref()
            .is_some_and(|s| fingerprints_conflict(s, local_fingerprint))
    };
    let cluster_numbers: BTreeSet<_> = remote
        .filter(differs)
        .map(|e| names::cluster_of(&store.name_any(), &e.name))
        .collect();
    let others: Vec<&str> = store
        .spec
        .other_clusters()
        .iter()
        .filter(|c| cluster_numbers.contains(&Some(c.first() / 100)))
        .map(|c| c.name.as_str())
        .collect();
    (!others.is_empty()).then(|| {
        format!(
            "the Secret named in spec.sharedSecretRef has different passwords in this cluster and in {}, so some clients will fail to \
             authenticate: apply the same Secret in every cluster",
            others.join(", ")
        )
    })
}

/// Generates a random 256-bit seed for a new shared Secret.
#[must_use]
pub fn new_seed() -> String {
    let mut bytes = [0u8; 32];
    rand::rng().fill_bytes(&mut bytes);
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes)
}

fn seed(secret: &Secret) -> Option<&[u8]> {
    let seed = secret.data.as_ref()?.get(SEED_KEY)?;
    Some(seed.0.as_slice()).filter(|seed| seed.len() >= MIN_SEED_LEN)
}

/// Returns the CA that replaces the current one, if the Secret has a valid one.
#[must_use]
pub fn next_ca(secret: &Secret) -> Option<CertKeyPair> {
    let cas = certificates::parse_ca_set(secret)?;
    cas.next.filter(|next| next.id != cas.active.id)?;
    certificates::read_cert_key_pair(secret, keys::NEXT).ok()
}

/// Returns the password stored under `key`, or derives one from the seed. One derived password
/// reveals nothing about another.
pub fn password(secret: &Secret, key: &str) -> Result<String, PasswordError> {
    if let Some(explicit) = app_secret::read_password(secret, key)? {
        return Ok(explicit);
    }
    let seed = seed(secret).ok_or_else(|| PasswordError::SeedMissing {
        secret: secret.name_any(),
    })?;
    let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, seed), key.as_bytes());
    let text = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(derived.as_ref());
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;

    fn secret(data: &[(&str, &str)]) -> Secret {
        let data = data.iter();
        let data = data.map(|(k, v)| ((*k).to_owned(), ByteString(v.as_bytes().to_vec())));
        Secret {
            data: Some(data.collect()),
            ..Secret::default()
        }
    }

    #[test]
    fn derives_deterministic_and_distinct_passwords() {
        let seed = "0123456789abcdef0123456789abcdef";
        let seeded = secret(&[(SEED_KEY, seed)]);
        let (app, role) = (
            password(&seeded, APP_PASSWORD_KEY).unwrap(),
            password(&seeded, &role_password_key("billing")).unwrap(),
        );
        assert_eq!(
            app,
            password(&secret(&[(SEED_KEY, seed)]), APP_PASSWORD_KEY).unwrap()
        );
        assert!(app != role && app.len() == 43);
        assert_eq!(
            password(
                &secret(&[(SEED_KEY, seed), (APP_PASSWORD_KEY, "own\n")]),
                APP_PASSWORD_KEY
            )
            .unwrap(),
            "own"
        );
        assert!(password(&secret(&[(SEED_KEY, "short")]), APP_PASSWORD_KEY).is_err());
    }

    #[test]
    fn validates_secret_and_fingerprints_passwords() {
        let inspect = |name, secret: Option<&Secret>| inspect(name, secret, Timestamp::now());
        let message = inspect("shared", None).unwrap_err().to_string();
        assert!(
            message.contains("Secret shared") && message.contains("kubectl domicile shared-secret")
        );
        let ca = certificates::generate_ca("s", "n", Timestamp::now()).unwrap();
        let ca_entries = [
            ("ca.crt", ca.certificate.as_str()),
            ("ca.key", ca.key.as_str()),
        ];
        assert!(
            inspect("shared", Some(&secret(&ca_entries)))
                .unwrap_err()
                .to_string()
                .contains("under the key \"seed\"")
        );
        let valid_entries = [
            ca_entries[0],
            ca_entries[1],
            (SEED_KEY, "0123456789abcdef0123456789abcdef"),
        ];
        let fingerprint = |extra: &[(&str, &str)]| {
            let entries = [&valid_entries[..], extra].concat();
            inspect("shared", Some(&secret(&entries)))
                .unwrap()
                .fingerprint
        };
        for (key, value) in [
            (keys::NEXT.0, ca.certificate.as_str()),
            (GRACE_PERIOD_KEY, "soon"),
        ] {
            let invalid = secret(&[&valid_entries[..], &[(key, value)]].concat());
            let message = inspect("shared", Some(&invalid)).unwrap_err().to_string();
            assert!(message.contains(key), "{message}");
        }
        let baseline = fingerprint(&[(APP_PASSWORD_KEY, "own")]);
        assert_eq!(
            baseline,
            fingerprint(&[(APP_PASSWORD_KEY, "own\n"), ("note", "x")])
        );
        assert_ne!(baseline, fingerprint(&[(APP_PASSWORD_KEY, "other")]));
        assert!(
            inspect("shared", Some(&secret(&[ca_entries[0], valid_entries[2]])))
                .unwrap_err()
                .to_string()
                .contains("no valid CA certificate")
        );
    }
}
