//! Tests of the key replication protocol, with symbolic cryptography.

mod model_checker;
mod scenarios;

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{Cipher, KeyId, Keys};

const CLUSTERS: [&str; 3] = ["a", "b", "c"];
const TODAY: &str = "epoch-2026-12-04";
const TOMORROW: &str = "epoch-2026-12-05";

fn start_time() -> Timestamp {
    "2026-12-04T12:00:00Z".parse().unwrap()
}

/// Returns one key, whose fingerprint is its value.
fn key(name: &str, value: &str) -> Keys {
    let id = KeyId {
        name: name.into(),
        fingerprint: value.into(),
    };
    Keys::from([(id, value.into())])
}

/// Writes an envelope as `RECIPIENT:KEY,KEY`.
struct SymbolicCipher {
    next_key: String,
}

impl Cipher for SymbolicCipher {
    type OneTimeKey = String;

    fn generate(&self) -> String {
        self.next_key.clone()
    }

    fn recipient<'a>(&self, key: &'a String) -> &'a str {
        key
    }

    fn encrypt(&self, recipient: &str, keys: &[&[u8]]) -> Option<String> {
        Some(format!(
            "{recipient}:{}",
            String::from_utf8(keys.join(&b',')).unwrap()
        ))
    }

    fn decrypt(&self, key: &String, envelope: &str) -> Option<BTreeMap<String, Vec<u8>>> {
        let keys = envelope.strip_prefix(key)?.strip_prefix(':')?.split(',');
        Some(keys.map(|key| (key.into(), key.into())).collect())
    }

    fn public_key(&self, key: &[u8]) -> Option<String> {
        Some(
            str::from_utf8(key)
                .unwrap()
                .strip_prefix("private ")?
                .to_owned(),
        )
    }
}
