//! The actions that users perform on requests, and their audit events.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;

/// An action that a user performs on a request. "Too late" below means that the request's state
/// does not allow the action, which then returns `ActionOutcome::TooLate`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "act", content = "details", rename_all = "kebab-case")]
pub enum RequestAction {
    /// Confirms the data subject's identity, so that the request is executed. Too late once the
    /// request is withdrawn, refused, unreadable or expired.
    Approve,
    /// Refuses the request. Allowed for as long as [`RequestAction::Withdraw`] is.
    Refuse(Refusal),
    /// Withdraws the request on behalf of the data subject. Too late once a step may have erased
    /// data, awaits the second verification of its erasure, or is claimed by a worker: an erasure
    /// cannot be undone, and the audit log must not suggest otherwise.
    Withdraw,
    /// Extends the legal deadline. Allowed once. The ledger rejects a new deadline that is not
    /// later than the original (SQLSTATE `DR002`), and a malformed reason (`23514`, a check
    /// violation).
    Extend {
        /// The new deadline.
        to: Timestamp,
        /// A reason code of at most 64 lowercase letters, digits and `-`. Free text is not
        /// accepted, because it could contain personal data.
        reason: String,
    },
    /// Emails the extension notice, and applies [`RequestAction::Extend`] once the relay has
    /// accepted it. Too late after the deadline, or if the request's letters are not emailed.
    AnnounceExtension { to: Timestamp, reason: String },
    /// Retries failed steps immediately, or re-executes a request that is in review. Returns
    /// `ActionOutcome::AlreadyApplied` if no step is waiting for a retry. Not allowed before
    /// approval or after the request has closed.
    Retry,
    /// Closes a request after its manual task is done: a request without a match was reviewed, an
    /// export was delivered, or a correction or opt-out was executed. Too late if no manual task is
    /// pending, or if a required outcome is missing.
    Close {
        /// The outcome of a correction or opt-out: `done`, `refused` or `nobody-found`. The ledger
        /// rejects any other value as an invalid outcome (SQLSTATE `DR006`).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        outcome: Option<String>,
    },
    /// Cancels all unfinished steps and closes the request, after it was resubmitted with corrected
    /// identifiers. Too late unless a step fails because of an identifier.
    Supersede {
        /// The request that replaces it. By default, the ledger looks for a later one of the same data subject.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replacement: Option<Uuid>,
    },
    /// Records a download of the export. Must be applied before any export data is sent.
    Fetch,
    /// Leaves items out of one part of an export, and restores others. Too late once it is released.
    Exclude {
        queue: i32,
        excluded: Vec<i64>,
        restored: Vec<i64>,
    },
    /// Emails the data subject a link to the export. Too late if the request has no recipient.
    Release,
    /// Ends the data subject's access to a released export.
    RevokeRelease,
    /// Records that a letter was sent to the data subject. Also allowed on closed requests.
    Letter { letter: Letter },
    /// Records that an emailed letter was not delivered. Too late if no worker has tried to send it.
    Bounce { letter: Letter },
}

/// The type of a letter to the data subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Letter {
    /// Acknowledges receipt of the request.
    Receipt,
    /// Announces a deadline extension.
    Extension,
    /// Links to the export in the portal. Only workers send it.
    Release,
    /// Announces that the request is refused.
    Refusal,
    /// Reports the outcome of the request.
    Answer,
}

impl Letter {
    pub const ALL: [Self; 5] = [
        Self::Receipt,
        Self::Extension,
        Self::Release,
        Self::Refusal,
        Self::Answer,
    ];

    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::Receipt => "Acknowledgment",
            Self::Extension => "Extension notice",
            Self::Release => "Download link",
            Self::Refusal => "Denial notice",
            Self::Answer => "Final response",
        }
    }

    /// Returns the letter's name in the outbox, where a request has one closing letter.
    #[must_use]
    pub fn notice_name(self) -> &'static str {
        match self {
            Self::Receipt => "receipt",
            Self::Extension => "extension",
            Self::Release => "release",
            Self::Refusal | Self::Answer => "answer",
        }
    }
}

/// The grounds for refusing a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub reason: RefusalReason,
    /// The section of the law that permits the refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub section: Option<String>,
    /// The ciphertext of the reason that the denial notice states. The ledger keeps it out of the audit log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explanation: Option<String>,
}

/// The category under which yearly reports count a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RefusalReason {
    /// The requester's identity cannot be verified.
    NotVerifiable,
    /// The requester is not the data subject.
    NotThePerson,
    /// A legal exemption applies.
    Exempt,
    Other,
}

/// Returns whether `text` looks like a legal citation, such as `Civ. Code 1798.105(d)(8)`. Rejects
/// sentences, which could contain personal data.
#[must_use]
pub fn is_legal_citation(text: &str) -> bool {
    let is_allowed = |c: char| c.is_alphanumeric() || " .,()§-:/".contains(c);
    (1..=40).contains(&text.chars().count())
        && text.chars().all(is_allowed)
        && text.chars().any(|c| c.is_ascii_digit())
}

/// The fields of an audit log entry that are displayed to users.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct AuditEvent {
    /// The time of the action, by the ledger's clock.
    pub at: Timestamp,
    /// The acting user. `None` if the client did not record one, as in earlier releases.
    #[serde(default)]
    pub by: Option<String>,
    /// The Kubernetes cluster that authenticated the user, in a multi-cluster store.
    #[serde(default)]
    pub cluster: Option<String>,
    /// The serialized name of a [`RequestAction`], or of an action that this release does not know.
    #[serde(rename = "act")]
    pub action: String,
    /// The action's parameters.
    #[serde(default)]
    pub details: Value,
    /// The letter that the event reports as sent. It is not part of the audit log.
    #[serde(default)]
    pub content: Option<SentLetter>,
}

/// A letter as it was sent. It contains no identifiers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentLetter {
    pub language: String,
    pub body: String,
}
