//! The error for a failed operation on a target: a system (such as a database, cache or bucket)
//! from which Domicile erases or exports personal data. The drivers for targets (connectors) and
//! the S3 client return it.
//!
//! Errors never contain a person's identifier (such as an email address) or a value from the
//! target. Database error messages quote keys and values, so only error codes and object names are
//! passed on.

use std::fmt;

/// The category of a [`TargetError`]. Also used as a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum FailureReason {
    /// The target does not respond, or is not ready to serve.
    Unreachable,
    /// The target rejected the credentials, or none are configured.
    Credentials,
    /// An object that the configuration names, such as a table or column, does not exist.
    Missing,
    /// The privacy request lacks an identifier that the target needs, or has an unusable one.
    Identifier,
    /// The target did not respond in time. The operation may have been applied.
    Timeout,
    /// The target rejected the operation, for example because of a privilege, a constraint or an
    /// object type. Needs an administrator.
    Refused,
    /// Another session holds a lock.
    Locked,
    /// The read-back after an erasure (the probe) found data that should have been erased.
    StillThere,
    /// The target sent an invalid response, such as a standby that claims to be the primary.
    Protocol,
    /// The erasure would change data that a legal hold protects.
    LegalHold,
    /// The target has accepted the erasure, and has not finished it yet.
    InProgress,
}

impl FailureReason {
    /// Returns the reason code that is used in metrics and stored in the ledger (the database of
    /// privacy requests).
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Credentials => "credentials",
            Self::Missing => "missing",
            Self::Identifier => "identifier",
            Self::Timeout => "timeout",
            Self::Refused => "refused",
            Self::Locked => "locked",
            Self::StillThere => "still-there",
            Self::Protocol => "protocol",
            Self::LegalHold => "legal-hold",
            Self::InProgress => "in-progress",
        }
    }

    /// Returns whether the failure affects the whole target rather than one request. Such failures
    /// count toward the circuit breaker that pauses work on the target.
    #[must_use]
    pub fn is_target_wide(self) -> bool {
        match self {
            Self::Unreachable
            | Self::Credentials
            | Self::Missing
            | Self::Timeout
            | Self::Protocol => true,
            Self::Identifier
            | Self::Refused
            | Self::Locked
            | Self::StillThere
            | Self::LegalHold
            | Self::InProgress => false,
        }
    }
}

/// A failed operation on a target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}: {detail}")]
pub struct TargetError {
    pub reason: FailureReason,
    /// The problem, its location and its remedy. Contains no identifiers or data values.
    pub detail: String,
    /// Whether data may have been erased despite the error, because only the response was lost. A
    /// retry may then find nothing, and must not report that there never was any data.
    pub maybe_applied: bool,
}

impl fmt::Display for FailureReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl TargetError {
    #[must_use]
    pub fn new(reason: FailureReason, detail: impl Into<String>) -> Self {
        Self {
            reason,
            detail: detail.into(),
            maybe_applied: false,
        }
    }

    /// Marks the error as one after which the erasure may have been applied.
    #[must_use]
    pub fn mark_maybe_applied(self) -> Self {
        Self {
            maybe_applied: true,
            ..self
        }
    }
}
