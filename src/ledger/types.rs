//! Defines the types that the queries of several modules share.

use jiff::Timestamp;
use uuid::Uuid;

/// An HMAC-SHA256 under the workflow's hash key.
pub type KeyedHash = [u8; 32];

/// The outcome of an action on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActionOutcome {
    Applied,
    AlreadyApplied,
    /// The request's current state does not allow the action.
    TooLate,
    NotFound,
    /// The acting user submitted the request, so another user must approve it.
    SelfApprovalDenied,
    /// The request cannot be superseded, because no valid replacement was named or found.
    NoReplacement,
}

/// A keyset pagination cursor: the sort key of the last row of the previous page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
pub struct Cursor {
    /// The row's deadline, or its closing time in a list of closed requests.
    pub at: Timestamp,
    pub id: Uuid,
}
