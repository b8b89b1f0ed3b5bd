//! Encrypts keys for another operator. An envelope is a Base64-encoded age file, whose plaintext is
//! a JSON array of Base64-encoded keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::ByteString;

use domicile_coordination::keys::Cipher;
use domicile_ledger::key_fingerprint;
use domicile_shared::encryption::{KeyPair, Keyring, derive_public_key, encrypt};

pub(super) struct AgeCipher;

impl Cipher for AgeCipher {
    type OneTimeKey = Arc<KeyPair>;

    fn generate(&self) -> Arc<KeyPair> {
        Arc::new(KeyPair::new())
    }

    fn recipient<'a>(&self, key: &'a Arc<KeyPair>) -> &'a str {
        &key.public
    }

    fn encrypt(&self, recipient: &str, keys: &[&[u8]]) -> Option<String> {
        let keys: Vec<String> = keys.iter().map(|key| STANDARD.encode(key)).collect();
        let plaintext = serde_json::to_vec(&keys).ok()?;
        Some(STANDARD.encode(encrypt(recipient, &plaintext).ok()?))
    }

    fn decrypt(&self, key: &Arc<KeyPair>, envelope: &str) -> Option<BTreeMap<String, Vec<u8>>> {
        let ciphertext = STANDARD.decode(envelope).ok()?;
        let keyring = Keyring::new([key.private()]).ok()?;
        let plaintext = keyring.decrypt(ciphertext.as_slice()).ok()?;
        let keys: Vec<ByteString> = serde_json::from_reader(plaintext).ok()?;
        Some(
            keys.into_iter()
                .map(|key| (key_fingerprint(&key.0), key.0))
                .collect(),
        )
    }

    fn public_key(&self, key: &[u8]) -> Option<String> {
        derive_public_key(std::str::from_utf8(key).ok()?).ok()
    }
}
