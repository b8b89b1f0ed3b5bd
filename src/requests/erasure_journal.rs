//! Defines the entries of the erasure journal: the list of erased data subjects that a PostgreSQL
//! cluster keeps with its backups. A restore replays the journal, so that data that was erased
//! after the backup does not come back.
//!
//! An entry is JSON, encrypted with `age`. Only the backup keys decrypt it. Those keys also decrypt
//! the same data subjects' rows in the backups, and are destroyed with the backups. Identifiers
//! (such as email addresses) are therefore stored unhashed, so that a restore can match every
//! spelling as the original erasure did. Errors and `Debug` output never contain an identifier.

use crate::model::Identifiers;
use anyhow::anyhow;
use domicile_api::rights_targets::{OptOutPurpose, Resolution, TableErasure};
use domicile_shared::encryption::{self, Keyring};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Read as _;

/// Inserts an entry. The journal's trigger accepts only this exact text as the client's statement,
/// and the workers of all releases send it, so it must not change.
pub const INSERT_ENTRY_SQL: &str = "INSERT INTO domicile.erased (id, sealed) VALUES ($1, $2)";

/// The identifier that holds an opt-out's request ID, by which a restore learns of a later opt-in.
pub const REQUEST_ID_NAME: &str = "(request)";

/// The data subjects that one transaction erased, and the rules that it applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ErasureJournalEntry {
    /// Includes data subjects without a match, because an older backup may contain their data.
    #[serde(rename = "people")]
    pub subjects: Vec<Identifiers>,
    /// The rules that select the data subjects' rows.
    #[serde(alias = "rulesV3")]
    pub rules: Vec<TableErasure>,
    /// For the rules that search by an address, by their index: a rule that selects the same rows by
    /// the primary keys that `subjects` have.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub key_rules: BTreeMap<usize, TableErasure>,
    /// The workflow's account lookup, if it runs in this database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolution: Option<Resolution>,
    /// For an opt-out, the purposes of each rule.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub purposes: Vec<Vec<OptOutPurpose>>,
    /// Whether the rules record an opt-out, so that the data subjects were not erased.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub opt_out: bool,
}

impl ErasureJournalEntry {
    /// Encrypts the entry for an age recipient. Fails if `recipient` is not a valid public key.
    pub fn encrypt(&self, recipient: &str) -> anyhow::Result<Vec<u8>> {
        let entry = serde_json::to_vec(self)
            .map_err(|_| anyhow!("failed to serialize the entry as JSON"))?;
        Ok(encryption::encrypt(recipient, &entry)?)
    }

    /// Decrypts and parses an entry. Fails if no key matches or the content is invalid.
    pub fn decrypt(keys: &Keyring, ciphertext: &[u8]) -> anyhow::Result<Self> {
        let mut plaintext = Vec::new();
        keys.decrypt(ciphertext)?
            .read_to_end(&mut plaintext)
            .map_err(|e| anyhow!("is corrupt: {e}"))?;
        // Discard the parser's error, which could quote an identifier.
        serde_json::from_slice(&plaintext)
            .map_err(|_| anyhow!("does not contain a valid list of data subjects and rules"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_shared::encryption::KeyPair;

    #[test]
    fn only_backup_keys_decrypt_entry() {
        let (key, other) = (KeyPair::new(), KeyPair::new());
        let subjects = vec![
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
        let entry = ErasureJournalEntry {
            subjects,
            rules,
            ..ErasureJournalEntry::default()
        };
        let ciphertext = entry.encrypt(&key.public).unwrap();
        let decrypt = |key: &KeyPair| {
            ErasureJournalEntry::decrypt(&Keyring::new([key.private()]).unwrap(), &ciphertext)
        };
        assert_eq!(decrypt(&key).unwrap(), entry);
        assert!(decrypt(&other).is_err());
    }

    #[test]
    fn stored_entry_with_the_key_rules_v3_loads() {
        let stored = r#"{"people": [], "rulesV3": [{"table": "customer", "where": {"id": "id"}}]}"#;
        let entry: ErasureJournalEntry = serde_json::from_str(stored).unwrap();
        assert_eq!(entry.rules[0].table, "customer");
    }
}
