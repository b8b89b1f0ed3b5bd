//! Describes what has happened to the source store of a restore since its backups: which IDs it has
//! issued, which stores descend from it, and which erasures its journal may lack.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The file next to `restore.json` that holds the [`SourceHistory`].
pub const SOURCE_HISTORY_FILE: &str = "history.json";
/// The file next to `restore.json` that holds the descendants' backup keys, one on each line.
pub const DESCENDANT_KEYS_FILE: &str = "descendant-keys";

/// What the operator knows about the source store. Stores are named `NAMESPACE/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SourceHistory {
    /// Whether the restore has all journal entries that the source store has not uploaded.
    pub has_read_source: bool,
    /// The stores that were restored from the source, directly or indirectly, and whose journals the
    /// restore needs.
    pub descendants: Vec<String>,
    /// The descendants whose erasures have all reached the source store too.
    pub covered: Vec<String>,
    pub gaps: Vec<JournalGap>,
}

/// A reason why some erasures of a store may be unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalGap {
    pub store: String,
    /// Continues a sentence that starts with the store's name.
    pub cause: String,
}

impl JournalGap {
    #[must_use]
    pub fn new(store: &str, cause: impl Into<String>) -> Self {
        Self {
            store: store.to_owned(),
            cause: cause.into(),
        }
    }
}

/// Returns the message with which a restore stops, unless the stores of all `gaps` are `accepted`.
#[must_use]
pub fn describe_unaccepted(gaps: &[JournalGap], accepted: &[String]) -> Option<String> {
    let open = gaps
        .iter()
        .rev()
        .filter(|gap| !accepted.contains(&gap.store));
    let open = BTreeMap::from_iter(open.map(|gap| (gap.store.as_str(), &gap.cause)));
    let causes = Vec::from_iter(
        open.iter()
            .map(|(store, cause)| format!("Store {store} {cause}")),
    );
    (!open.is_empty()).then(|| {
        format!(
            "the restore may bring erased data subjects back. To continue and repeat the missing erasures yourself, add [{}] to \
             spec.restore.acceptMissingErasures. {}",
            Vec::from_iter(open.keys().copied()).join(", "),
            causes.join(". ")
        )
    })
}

/// The content of `interrupted.json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interruption {
    /// When the store stopped uploading its journal here. Unset once the upload has caught up.
    #[serde(default)]
    pub since: Option<Timestamp>,
}

/// The content of `workflows.json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LedgerUse {
    /// When a workflow was last seen connected to a ledger. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_at: Option<Timestamp>,
}

/// The content of `sequences.age`: the sequences of each database that has an erasure journal.
pub type IssuedValues = BTreeMap<String, Vec<IssuedValue>>;

/// The last value of a sequence. The OID survives a rename, and the name a re-creation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedValue {
    pub oid: u32,
    pub name: String,
    pub value: i64,
}
