//! Defines the entries of the erasure journal, from which a restore replays erasures.
//!
//! An entry is JSON, encrypted with age. Only the backup keys decrypt it. Those keys also decrypt
//! the same data subjects' rows in the backups, and are destroyed with the backups. Identifiers are
//! therefore stored unhashed, so that a restore can match every spelling as the original erasure
//! did. Errors and `Debug` output never contain an identifier.

use crate::model::Identifiers;
use domicile_api::rights_targets::TableErasure;
use domicile_shared::sealing::{self, Keys};
use serde::{Deserialize, Serialize};
use std::io::Read as _;

/// The data subjects that one transaction erased, and the rules that it applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Erased {
    /// Includes data subjects without a match, because an older backup may contain their data.
    pub people: Vec<Identifiers>,
    /// The rules that select the data subjects' rows.
    pub rules: Vec<TableErasure>,
}

impl Erased {
    /// Encrypts the entry for an age recipient. Fails if `recipient` is not a valid public key.
    pub fn seal(&self, recipient: &str) -> Result<Vec<u8>, String> {
        let plain = serde_json::to_vec(self)
            .map_err(|_| "failed to serialize the entry as JSON".to_owned())?;
        sealing::seal(recipient, &plain)
    }

    /// Decrypts and parses an entry. Fails if no key matches or the content is invalid.
    pub fn open(keys: &Keys, sealed: &[u8]) -> Result<Self, String> {
        let mut plain = Vec::new();
        let read = keys.open(sealed)?.read_to_end(&mut plain);
        read.map_err(|e| format!("is corrupt: {e}"))?;
        // Discard the parser's error, which could quote an identifier.
        serde_json::from_slice(&plain)
            .map_err(|_| "does not contain a valid list of data subjects and rules".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_shared::sealing::KeyPair;

    #[test]
    fn only_the_keys_of_the_backups_open_it() {
        let (key, other) = (KeyPair::new(), KeyPair::new());
        let people = vec![
            [("mail", "a@example.org"), ("mail", "b@example.org")]
                .into_iter()
                .collect(),
        ];
        let table = "customer".to_owned();
        let columns = [("email".to_owned(), "mail".to_owned())].into();
        let rules = vec![TableErasure {
            table,
            columns,
            ..TableErasure::default()
        }];
        let erased = Erased { people, rules };
        let sealed = erased.seal(&key.public).unwrap();
        let open = |key: &KeyPair| Erased::open(&Keys::new([key.private()]).unwrap(), &sealed);
        assert_eq!(open(&key), Ok(erased));
        assert!(open(&other).is_err());
    }
}
