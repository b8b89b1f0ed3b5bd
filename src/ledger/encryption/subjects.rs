//! The hashes by which the ledger tells that two requests concern the same data subject.

use std::collections::BTreeSet;

use super::{KeySet, Keyring, RELOAD_INTERVAL, truncate_hash};
use crate::types::KeyedHash;
use domicile_requests::identifier_variants::normalize;
use domicile_requests::model::Identifiers;
use domicile_requests::notices::Recipient;

impl Keyring {
    /// Returns a key for each combination of values by which a rule selects one data subject: their
    /// search hashes, concatenated. A tenant ID by itself would match all of the tenant's requests.
    /// If no rule can use the identifiers, each value is a key.
    pub(crate) fn subject_keys(&self, identifiers: &Identifiers) -> BTreeSet<Vec<u8>> {
        let (keys, scheme) = (self.keys(RELOAD_INTERVAL), self.scheme());
        let search_hashes = |name: &str| {
            let values = identifiers.values(name).iter();
            let forms = values.flat_map(|value| scheme.search_forms(name, value));
            let mut hashes = Vec::new();
            for form in forms {
                // The other request may predate a rename.
                let names = scheme.names(name);
                hashes.extend(names.map(|name| truncate_hash(keys.hash(name, &form))));
            }
            hashes
        };
        let mut subject_keys = BTreeSet::new();
        for set in &scheme.unique_sets {
            let mut combinations = vec![Vec::new()];
            for hashes in set.iter().map(|name| search_hashes(name)) {
                for prefix in std::mem::take(&mut combinations) {
                    combinations.extend(hashes.iter().map(|hash| [&prefix, &[*hash][..]].concat()));
                }
            }
            for mut parts in combinations {
                // A rename can change the order of the names.
                parts.sort_unstable();
                subject_keys.insert(parts.concat());
            }
        }
        if subject_keys.is_empty() {
            let hashes = identifiers.iter().flat_map(|(name, _)| search_hashes(name));
            subject_keys.extend(hashes.map(Vec::from));
        }
        subject_keys
    }
}

impl KeySet {
    /// Hashes all of a data subject's `canonical` identifiers together. A recipient that is not among
    /// them counts too, because a request that is answered elsewhere is another request.
    pub(super) fn subject_hash(
        &self,
        canonical: &Identifiers,
        recipient: Option<&Recipient>,
    ) -> KeyedHash {
        let contact = recipient.map(|address| normalize(address.as_str()));
        let contact =
            contact.filter(|address| canonical.iter().all(|(_, v)| normalize(v) != *address));
        let parts = canonical.iter().flat_map(|(name, value)| [name, value]);
        self.digest("subject", parts.chain(contact.as_deref()))
    }
}
