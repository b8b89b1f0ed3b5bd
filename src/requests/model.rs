//! Submissions, request states, step outcomes and findings.
//!
//! To keep identifiers out of logs, [`Identifiers`] has a redacting
//! `Debug` and no `Display`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use uuid::Uuid;

use crate::identifier_variants::is_email_address;
use domicile_api::rights_targets::OptOutPurpose;
use domicile_api::rights_workflow::Regime;
pub use domicile_rules::deadlines::PrivacyRequestKind;

/// The identifiers of a data subject, as a map from name to values. Each name has at least one
/// value, unless it is [waived](Self::is_waived), and no duplicates. For example, a data subject can have one customer number and two email
/// addresses.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Identifiers(BTreeMap<String, IdentifierValues>);

/// A single value is serialized as a string, as in earlier releases, and several values as a list.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
enum IdentifierValues {
    One(String),
    Many(Vec<String>),
}

impl IdentifierValues {
    fn as_slice(&self) -> &[String] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Many(values) => values,
        }
    }
}

/// Appended to the name of a shared identifier. No rule can refer to the resulting name.
pub const SHARED_SUFFIX: &str = " (shared)";

impl Identifiers {
    /// Adds a value to an identifier, unless it is already present.
    pub fn add(&mut self, name: impl Into<String>, value: impl Into<String>) {
        let value = value.into();
        match self.0.entry(name.into()) {
            Entry::Vacant(entry) => {
                entry.insert(IdentifierValues::One(value));
            }
            Entry::Occupied(mut entry) => {
                let mut values = entry.get().as_slice().to_vec();
                if values.is_empty() {
                    entry.insert(IdentifierValues::One(value));
                } else if !values.contains(&value) {
                    values.push(value);
                    entry.insert(IdentifierValues::Many(values));
                }
            }
        }
    }

    /// Returns the values of an identifier, or an empty slice if the request lacks it.
    #[must_use]
    pub fn values(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], IdentifierValues::as_slice)
    }

    /// Returns the values that are needed to send a response: the email addresses, or all values if
    /// there is no email address.
    #[must_use]
    pub fn contact(&self) -> Self {
        let addresses: Self = self
            .iter()
            .filter(|(_, value)| is_email_address(value))
            .collect();
        if addresses.0.is_empty() {
            self.clone()
        } else {
            addresses
        }
    }

    /// Returns whether the request has this identifier.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        !self.values(name).is_empty()
    }

    /// Returns whether identity resolution has established that there is no value to search by.
    #[must_use]
    pub fn is_waived(&self, name: &str) -> bool {
        self.0.contains_key(name) && !self.has(name)
    }

    /// Returns the waived identifiers, which [`Self::iter`] omits.
    #[must_use]
    pub fn only_waived(&self) -> Self {
        let mut waived = self.clone();
        waived.0.retain(|name, _| self.is_waived(name));
        waived
    }

    /// Adds all values of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (name, value) in other.iter() {
            self.add(name, value);
        }
    }

    /// Returns the values of the identifiers whose names satisfy `keep`.
    #[must_use]
    pub fn only(&self, keep: impl Fn(&str) -> bool) -> Self {
        self.iter().filter(|(name, _)| keep(name)).collect()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// Moves the values of each former name in `renames` to its current name.
    pub fn rename(&mut self, renames: &BTreeMap<String, String>) {
        for (former, current) in renames {
            for suffix in ["", SHARED_SUFFIX] {
                let Some(values) = self.0.remove(&format!("{former}{suffix}")) else {
                    continue;
                };
                let name = format!("{current}{suffix}");
                self.0.entry(name.clone()).or_insert_with(|| values.clone());
                for value in values.as_slice() {
                    self.add(&name, value);
                }
            }
        }
    }

    pub(crate) fn waive(&mut self, name: &str) {
        self.0
            .insert(name.to_owned(), IdentifierValues::Many(Vec::new()));
    }

    /// Hides an identifier from the rules, because it also belongs to another person. It remains a
    /// contact address.
    pub(crate) fn mark_shared(&mut self, name: &str) {
        if let Some(values) = self.0.remove(name) {
            self.0.insert(format!("{name}{SHARED_SUFFIX}"), values);
        }
    }

    /// Iterates over all name-value pairs, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let entries = self.0.iter();
        entries.flat_map(|(name, values)| {
            let values = values.as_slice().iter();
            values.map(|value| (name.as_str(), value.as_str()))
        })
    }
}

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for Identifiers {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut identifiers = Self::default();
        for (name, value) in pairs {
            identifiers.add(name, value);
        }
        identifiers
    }
}

impl fmt::Debug for Identifiers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&String> = self.0.keys().collect();
        write!(f, "Identifiers({names:?}, values hidden)")
    }
}

/// The channel through which a request was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Channel {
    /// One of the data controller's own applications, such as a web form or an app.
    Api,
    /// A staff member on behalf of the data subject, for example after a letter, a call or a visit.
    Operator,
    /// An authorized agent.
    Agent,
    /// A government registry, such as California's DROP.
    Registry,
}

/// The lifecycle state of a request. Deadlines run in every state that is not terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RequestState {
    /// Waiting for a user to verify the data subject's identity.
    AwaitingApproval,
    /// Workers are executing the steps.
    Open,
    /// Waiting for a user, because no target had a match (the identifiers may be wrong or
    /// misspelled), or because the request must be executed manually, like a correction. Requests
    /// that are held by an omission are also in this state.
    InReview,
    /// The export is waiting to be delivered.
    Ready,
    /// Completed: all steps finished with evidence and data was erased, or the export was
    /// delivered, or a user executed the request manually.
    Closed,
    /// Every target was searched, and none had data for the data subject.
    NobodyFound,
    /// Withdrawn by the data subject, or refused, before it was executed.
    Withdrawn,
    /// The request's encryption key was lost, so its data subject is unknown and must submit a new
    /// request.
    Unreadable,
    /// The export was not downloaded in time, so the data subject must submit a new request.
    Expired,
}

impl RequestState {
    /// Returns whether the state is final.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        match self {
            Self::AwaitingApproval | Self::Open | Self::InReview | Self::Ready => false,
            Self::Closed
            | Self::NobodyFound
            | Self::Withdrawn
            | Self::Unreadable
            | Self::Expired => true,
        }
    }
}

/// A submitted request, before encryption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission {
    /// A UUIDv7, assigned by the gateway.
    pub id: Uuid,
    pub kind: PrivacyRequestKind,
    /// The applicable laws. Must not be empty.
    pub regimes: Vec<Regime>,
    pub identifiers: Identifiers,
    pub channel: Channel,
    /// The time of receipt, from which the deadlines are computed.
    pub received_at: Timestamp,
    /// Whether a user must approve the request before it is executed.
    pub needs_approval: bool,
    /// A submission with the same key and content is a duplicate. One with the same key and
    /// different content is rejected.
    pub idempotency_key: Option<String>,
    /// Whether the request goes to review if no target has a match. Otherwise it closes as
    /// [`RequestState::NobodyFound`].
    pub review_if_no_match: bool,
    /// The data subject's message to the user who executes the request.
    pub message: Option<SubjectMessage>,
    pub options: SubmissionOptions,
}

/// The parts of a submission that only some requests have. The ledger receives the serialized form
/// in plaintext, so it must contain no personal data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SubmissionOptions {
    /// The purposes of an opt-out. Empty means [`OptOutPurpose::DEFAULT`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub purposes: Vec<OptOutPurpose>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<OptOutSource>,
    /// The target that resolves the data subject's identity before the other steps start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resolve_at: Option<String>,
    /// The request whose decision this request appeals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub appeal_of: Option<Uuid>,
    /// The address to which workers email the letters. The ledger receives it encrypted.
    #[serde(skip)]
    pub recipient: Option<crate::notices::Recipient>,
    /// The language of the letters, if the data subject chose one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub language: Option<String>,
    /// Whether the requester entered a code that was emailed to the data subject's address.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub mailbox_verified: bool,
}

/// The origin of an opt-out that is not verified, and gets no letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OptOutSource {
    /// Global Privacy Control.
    Gpc,
    /// The portal's form. API clients cannot claim this.
    #[serde(skip_deserializing)]
    Portal,
}

impl SubmissionOptions {
    #[must_use]
    pub fn to_json(&self) -> serde_json::Map<String, serde_json::Value> {
        match serde_json::json!(self) {
            serde_json::Value::Object(options) => options,
            _ => serde_json::Map::new(),
        }
    }
}

/// Free text from the data subject. May contain any personal data, so `Debug` redacts it.
#[derive(Clone, PartialEq, Eq)]
pub struct SubjectMessage(pub String);

impl fmt::Debug for SubjectMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Message(..)")
    }
}

/// The new value of each field. An empty value clears the field.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CorrectionValues(pub BTreeMap<String, String>);

/// Omits the names too, because users type them.
impl fmt::Debug for CorrectionValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CorrectionValues(..)")
    }
}

/// The outcome that the ledger records for a finished step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
pub enum FinalOutcome {
    /// A read on a separate connection confirmed that the data is gone.
    Absent,
    /// The data is logically deleted, but residue (copies in data files, logs or backups) remains
    /// for a bounded time.
    Bounded {
        /// The time by which the residue is gone.
        until: Timestamp,
    },
    /// A legal exception requires the data to be retained.
    Excepted {
        /// The law and section that apply.
        section: String,
    },
    /// The step was not executed: its target or rule was removed, the request was resubmitted, or
    /// identity resolution found no identifier for the target. The evidence records the reason.
    Retired,
    /// The target's data on the data subject was exported. Nothing was erased.
    Exported,
    /// The target carried out an opt-out, a correction or an identity resolution.
    Applied,
    /// A staff member reported the step at a manual target as complete. Nothing was verified.
    Attested,
}

/// Takes the place of the remedy in a finding or failure that is due to a privilege which the
/// target's store grants by itself.
pub const PENDING_GRANT: &str = "the store's grant is pending, and takes up to a minute";

/// The name of the only omission that cannot be accepted. Must match `ledger.rebuild_omissions`.
pub const CASCADE_BETWEEN_WORKFLOWS: &str = "cascade between workflows";

/// The name of the omission that a worker reports until it has read a SQL target's schema.
pub const UNCHECKED_DATA_MAP: &str = "unchecked data map";

/// Returns whether the finding or failure with this `detail` resolves without a user's action.
#[must_use]
pub fn is_pending_grant(detail: &str) -> bool {
    detail.contains(PENDING_GRANT)
}

/// A problem with a target's rules, found by inspecting the target.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    #[serde(rename = "weight")]
    pub severity: Severity,
    /// The name of the object that the rules omit. Users accept the omission by this name, which
    /// stays the same when `detail` is reworded. Earlier releases did not set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub about: Option<String>,
    /// The problem, its location and its remedy. May name objects, but never contains data values.
    pub detail: String,
    /// Whether the ledger starts no erasure at the target until the omission is resolved or
    /// accepted. Set if an erasure would remove the only link from the data subject to the omitted
    /// rows, so that a later rule could not find them, or if it could erase other people's data.
    #[serde(
        default,
        rename = "blocksErasure",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub blocks_erasure: bool,
    /// Whether it starts no export either, because that could disclose other people's data.
    #[serde(
        default,
        rename = "blocksExport",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub blocks_export: bool,
    /// The data map's statement about the omission, which accepts it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared: Option<Acceptance>,
    /// Whether this advice guesses an omission from a name. It fails a drift check, but must not stall
    /// requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspected: bool,
}

impl Finding {
    /// Creates a finding that does not refer to a named object.
    #[must_use]
    pub fn new(severity: Severity, detail: impl Into<String>) -> Self {
        Self {
            severity,
            about: None,
            detail: detail.into(),
            blocks_erasure: false,
            blocks_export: false,
            declared: None,
            suspected: false,
        }
    }

    /// Creates the omission for a rule that can select other people's data.
    #[must_use]
    pub fn overreach(object: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            blocks_erasure: true,
            blocks_export: true,
            ..Self::new(Severity::Omission, detail).with_object(object)
        }
    }

    /// Makes this finding block whatever `other` does, which it stands for.
    pub fn absorb(&mut self, other: &Self) {
        self.blocks_erasure |= other.blocks_erasure;
        self.blocks_export |= other.blocks_export;
    }

    /// Returns the name by which the omission is accepted: the object's name, or else `detail`,
    /// truncated to 500 characters.
    #[must_use]
    pub fn name(&self) -> &str {
        match &self.about {
            Some(object) => truncate_name(object),
            None => truncate_name(&self.detail),
        }
    }

    /// Returns whether an entry of `spec.acceptedOmissions` refers to this finding, by its name
    /// or its text.
    #[must_use]
    pub fn matches_acceptance(&self, omission: &str) -> bool {
        self.name() != CASCADE_BETWEEN_WORKFLOWS
            && (omission == self.name() || omission == truncate_name(&self.detail))
    }

    /// Sets the object that the finding refers to.
    #[must_use]
    pub fn with_object(mut self, object: impl Into<String>) -> Self {
        self.about = Some(object.into());
        self
    }
}

/// The length to which omission names are truncated. Must match `ledger.omission_name`.
const MAX_OMISSION_NAME_CHARS: usize = 500;

fn truncate_name(text: &str) -> &str {
    let end = text.char_indices().nth(MAX_OMISSION_NAME_CHARS);
    end.map_or(text, |(end, _)| text.split_at(end).0)
}

/// Data that a target's rules do not cover, as listed in a request's evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Omission {
    /// The name by which the omission is accepted.
    pub about: String,
    /// The problem and its remedy. Set only while the omission is not accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// Set if the omission is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted: Option<Acceptance>,
}

impl Omission {
    /// Returns the remedy if this is an unaccepted omission of `ledger.late_rule_omissions`. Its rule
    /// exists, and it belongs to one request, so no condition of the workflow shows it.
    #[must_use]
    pub fn late_rule_remedy(&self) -> Option<&str> {
        let is_late_rule = self.about.starts_with("unlinked rows of ");
        self.detail.as_deref().filter(|_| is_late_rule)
    }
}

/// The justification for accepting an omission.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Acceptance {
    /// A reason code. Kept as a string, because a newer release may use a code that this one does
    /// not know.
    pub reason: String,
    /// A free-text explanation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub because: Option<String>,
    /// Whether only erasures omit the data, and exports include it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exported: bool,
}

impl Acceptance {
    /// The reason for a place that the data map declares as `Possible`.
    pub const POSSIBLE_DATA: &'static str = "PossibleData";
}

/// The severity of a finding, from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Some or all requests cannot complete at the target.
    #[serde(rename = "fails")]
    Blocking,
    /// The target may hold personal data that no rule covers.
    #[serde(rename = "leaves-out")]
    Omission,
    /// The rules work, but could be improved, for example with an index.
    Advice,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contact_is_email_addresses_or_all_identifiers() {
        let addresses = [("login", "ada@example.org"), ("login", "ada@work.example")];
        let others = [
            ("customerId", "4711"),
            ("handle", "@ada.l"),
            ("profile", "https://example.org/@ada.l"),
            ("upn", "ada@corp"),
        ];
        let identifiers: Identifiers = addresses.into_iter().chain(others).collect();
        assert_eq!(identifiers.contact(), Identifiers::from_iter(addresses));
        let without_address = Identifiers::from_iter(others);
        assert_eq!(without_address.contact(), without_address);
    }

    #[test]
    fn serializes_one_value_as_string_and_several_as_list() {
        let mut identifiers: Identifiers = serde_json::from_str(r#"{"a":"1"}"#).unwrap();
        assert_eq!(identifiers.values("a"), ["1"]);
        assert_eq!(serde_json::to_string(&identifiers).unwrap(), r#"{"a":"1"}"#);
        identifiers.add("a", "1");
        identifiers.add("a", "2");
        identifiers.add("b", "3");
        let text = serde_json::to_string(&identifiers).unwrap();
        assert_eq!(text, r#"{"a":["1","2"],"b":"3"}"#);
        assert_eq!(
            serde_json::from_str::<Identifiers>(&text).unwrap(),
            identifiers
        );
        let pairs: Vec<_> = identifiers.iter().collect();
        assert_eq!(pairs, [("a", "1"), ("a", "2"), ("b", "3")]);
        assert_eq!(identifiers.values("c"), [] as [&str; 0]);
        assert!(!format!("{identifiers:?}").contains('2'));
    }
}
