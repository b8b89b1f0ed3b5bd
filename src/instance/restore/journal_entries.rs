//! Decrypts the erasure journal's entries for a restore, and decides which of them the user has
//! chosen to skip. This module does no I/O.
//!
//! An entry that cannot be read may name erased people, so only the user can decide to go on without
//! it.

use std::collections::BTreeMap;

use anyhow::bail;
use tracing::warn;
use uuid::Uuid;

use domicile_backup::erasure_journal::ErasureJournalEntry;
use domicile_shared::encryption::Keyring;

/// How many IDs an error names. It must fit into the container's termination message.
const MAX_NAMED_ENTRIES: usize = 8;

/// Returns the entries to replay. `skipped` is `spec.restore.skipJournalEntries`.
pub fn decrypt_entries(
    pending: &BTreeMap<Uuid, Vec<u8>>,
    keys: &Keyring,
    skipped: &[String],
) -> anyhow::Result<Vec<ErasureJournalEntry>> {
    let (mut entries, mut unreadable) = (Vec::new(), Vec::new());
    for (id, ciphertext) in pending {
        if skipped.contains(&id.to_string()) {
            warn!(%id, "skipping an erasure journal entry, as spec.restore.skipJournalEntries asks");
            continue;
        }
        match ErasureJournalEntry::decrypt(keys, ciphertext) {
            Ok(entry) => entries.push(entry),
            Err(reason) => {
                warn!(%id, reason = format!("{reason:#}"), "failed to read an erasure journal entry");
                unreadable.push((id, reason));
            }
        }
    }
    let all = format!("unreadable:{}", unreadable.len());
    let Some((first, reason)) = unreadable.first().filter(|_| !skipped.contains(&all)) else {
        return Ok(entries);
    };
    let values = match unreadable.len() {
        ..=MAX_NAMED_ENTRIES => {
            Vec::from_iter(unreadable.iter().map(|(id, _)| id.to_string())).join(", ")
        }
        _ => all,
    };
    bail!(
        "erasure journal entry {first} {reason:#} (unreadable entries: {}). If a key is missing, restore with all keys of the source \
         store's backup keys Secret. To restore without these entries, whose data subjects are then not erased again, add [{values}] \
         to spec.restore.skipJournalEntries",
        unreadable.len()
    )
}

#[cfg(test)]
mod tests {
    use domicile_shared::encryption::KeyPair;

    use super::*;

    #[test]
    fn skips_only_the_entries_that_the_user_has_confirmed() {
        let key = KeyPair::new();
        let keys = Keyring::new([key.private()]).unwrap();
        let entry = ErasureJournalEntry {
            subjects: Vec::new(),
            rules: Vec::new(),
            ..ErasureJournalEntry::default()
        };
        let decrypt = |junk: u128, skipped: &[&str]| {
            let mut pending = BTreeMap::from([(Uuid::nil(), entry.encrypt(&key.public).unwrap())]);
            pending.extend((1..=junk).map(|id| (Uuid::from_u128(id), b"junk".to_vec())));
            let skipped = Vec::from_iter(skipped.iter().map(|id| (*id).to_owned()));
            let entries = decrypt_entries(&pending, &keys, &skipped);
            entries
                .map(|entries| entries.len())
                .map_err(|e| e.to_string())
        };
        let (readable, junk) = (Uuid::nil().to_string(), Uuid::from_u128(1).to_string());
        assert!(
            decrypt(1, &[])
                .unwrap_err()
                .contains(&format!("add [{junk}]"))
        );
        assert_eq!(decrypt(1, &[&junk]), Ok(1));
        assert_eq!(decrypt(0, &[&readable]), Ok(0));
        assert!(decrypt(2, &[&junk]).is_err());
        assert!(
            decrypt(70, &["unreadable:69"])
                .unwrap_err()
                .contains("add [unreadable:70]")
        );
        assert_eq!(decrypt(70, &["unreadable:70"]), Ok(1));
    }
}
