//! Loads and creates the operator's Ed25519 keys. They sign failover drill reports, audit log
//! checkpoints and attestations, which state where a database's data was stored.
//!
//! The private keys are in the Secret `domicile-attestation-key` and the public keys in the
//! ConfigMap `domicile-attestation-keys`, both in the operator's namespace. Keys are numbered, and
//! the highest one signs. An administrator rotates the key by adding a higher number.
//!
//! Signed documents form chains. If an older key signed the last document of a chain, that key is
//! used to vouch for the current key. Older keys have no other use.
//!
//! Private keys are never logged, cached, removed or replaced.

use anyhow::Context as _;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client};
use ring::rand::SystemRandom;
use ring::signature::Ed25519KeyPair;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

use super::context::call_api;
use domicile_api::{labels, names};
use domicile_rules::residency::attestation::signing::SigningKey;

/// The operator's signing keys. Does not implement `Debug`, so that it cannot be logged.
pub struct Keyring {
    current: SigningKey,
    /// The previous signing keys, oldest first.
    older: Vec<SigningKey>,
}

impl Keyring {
    /// Returns the key that signs new documents.
    #[must_use]
    pub fn current(&self) -> &SigningKey {
        &self.current
    }

    /// Returns the key with this ID.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&SigningKey> {
        self.all().find(|k| k.public_key().id() == id)
    }

    fn all(&self) -> impl Iterator<Item = &SigningKey> {
        self.older.iter().chain([&self.current])
    }

    /// Parses PEM keys, indexed by key number.
    ///
    /// Fails if there is no key or one is not an Ed25519 key. The error includes the key number but
    /// no key material.
    pub fn new(pems: BTreeMap<u32, String>) -> anyhow::Result<Self> {
        let mut keys = Vec::new();
        for (number, text) in pems {
            let key = SigningKey::from_pem(&text).with_context(|| {
                format!(
                    "failed to parse key {number}.pem of Secret {}",
                    names::ATTESTATION_KEY
                )
            })?;
            keys.push(key);
        }
        let current = keys.pop().with_context(|| {
            format!(
                "Secret {} contains no signing key: add one named 1.pem, or delete the Secret so that the operator generates a new \
                 key. If the key changes, everyone who verifies attestations needs the new public key",
                names::ATTESTATION_KEY
            )
        })?;
        Ok(Self {
            current,
            older: keys,
        })
    }
}

/// Loads the keyring, generating the first key if the Secret does not exist, and publishes the
/// public keys. Errors contain no key material.
pub async fn load_or_create(client: &Client, namespace: &str) -> anyhow::Result<Keyring> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let name = names::ATTESTATION_KEY;
    let secret = match call_api("read the attestation signing key", secrets.get_opt(name)).await? {
        Some(secret) => secret,
        None => create_key_secret(&secrets).await?,
    };
    let mut pems = BTreeMap::new();
    for (key, value) in secret.data.unwrap_or_default() {
        let number = key.strip_suffix(".pem").and_then(|n| n.parse().ok());
        if let Some(number) = number {
            let text = String::from_utf8(value.0)
                .map_err(|_| anyhow::anyhow!("key {key} of Secret {name} is not valid UTF-8"))?;
            pems.insert(number, text);
        }
    }
    let keyring = Keyring::new(pems)?;
    publish_public_keys(client, namespace, &keyring).await?;
    Ok(keyring)
}

async fn create_key_secret(secrets: &Api<Secret>) -> anyhow::Result<Secret> {
    let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).map_err(|_| {
        anyhow::anyhow!(
            "failed to generate the attestation signing key: the random number generator failed"
        )
    })?;
    let pem = pem::encode(&pem::Pem::new("PRIVATE KEY", document.as_ref()));
    let secret: Secret = serde_json::from_value(json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque",
        "metadata": { "name": names::ATTESTATION_KEY, "labels": { labels::MANAGED_BY: labels::MANAGED_BY_VALUE } },
        "stringData": { "1.pem": pem },
    }))?;
    let params = PostParams {
        field_manager: Some(names::OPERATOR_FIELD_MANAGER.to_owned()),
        ..PostParams::default()
    };
    match call_api(
        "create the attestation signing key",
        secrets.create(&params, &secret),
    )
    .await
    {
        Ok(created) => {
            tracing::info!(
                secret = names::ATTESTATION_KEY,
                "created the attestation signing key"
            );
            Ok(created)
        }
        // Another reconcile or operator replica may have created the Secret first. Use its key.
        Err(_) => call_api(
            "read the attestation signing key",
            secrets.get(names::ATTESTATION_KEY),
        )
        .await
        .context("failed to create the attestation signing key or to find an existing one"),
    }
}

/// Adds missing public keys to the ConfigMap. Keys are never removed, because their signatures must
/// remain verifiable.
async fn publish_public_keys(
    client: &Client,
    namespace: &str,
    keyring: &Keyring,
) -> anyhow::Result<()> {
    let api: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);
    let name = names::ATTESTATION_KEYS;
    let existing = call_api(
        "read the published attestation public keys",
        api.get_opt(name),
    )
    .await?;
    let published = existing
        .as_ref()
        .and_then(|f| f.data.clone())
        .unwrap_or_default();
    let missing: Map<String, Value> = keyring
        .all()
        .map(SigningKey::public_key)
        .map(|key| (format!("{}.pem", key.id()), key.to_pem()))
        .filter(|(id, pem)| published.get(id) != Some(pem))
        .map(|(id, pem)| (id, Value::String(pem)))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let object = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": { "name": name, "labels": { labels::MANAGED_BY: labels::MANAGED_BY_VALUE } },
        "data": missing,
    });
    let manager = Some(names::OPERATOR_FIELD_MANAGER.to_owned());
    if existing.is_none() {
        let params = PostParams {
            field_manager: manager,
            ..PostParams::default()
        };
        let object: ConfigMap = serde_json::from_value(object)?;
        call_api(
            "publish the attestation public key",
            api.create(&params, &object),
        )
        .await?;
    } else {
        let params = PatchParams {
            field_manager: manager,
            ..PatchParams::default()
        };
        let patch = Patch::Merge(object);
        call_api(
            "publish the attestation public key",
            api.patch(name, &params, &patch),
        )
        .await?;
    }
    Ok(())
}
