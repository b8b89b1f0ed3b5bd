//! The poll that the PgBouncer poolers send to each PostgreSQL instance to find the primary.
//!
//! Its JSON response never contains secrets or personal data.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Path that returns the instance's [`PrimaryStatus`].
pub const PRIMARY: &str = "/primary";

/// ALPN identifier under which a pooler polls the peer port of an instance in another Kubernetes
/// cluster. Each poll and each response is JSON, preceded by its length as a big-endian `u32`.
pub const ALPN_PROTOCOL: &[u8] = b"domicile-pooler/1";

/// A pooler's poll. Over HTTP, the fields are query parameters.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolerPoll {
    /// The pooler's unique ID.
    pub pooler: u64,
    /// Whether its clients' transactions have finished and it starts no new ones.
    pub paused: bool,
    /// The version of its PgBouncer. Poolers of earlier releases do not send it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<PgBouncerVersion>,
}

/// A version of PgBouncer: major, minor and patch. It is serialized as text, such as `1.26.1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PgBouncerVersion(pub u32, pub u32, pub u32);

impl PgBouncerVersion {
    /// The first version without a known vulnerability.
    pub const PATCHED: Self = Self(1, 26, 1);

    /// Parses a version number. A suffix such as `rc1` is ignored.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(|part| {
            let digits = part.split(|c: char| !c.is_ascii_digit()).next()?;
            digits.parse().ok()
        });
        let (major, minor) = (numbers.next()??, numbers.next()??);
        Some(Self(major, minor, numbers.next().flatten().unwrap_or(0)))
    }

    /// Describes the known vulnerabilities of this version, if it has any.
    #[must_use]
    pub fn vulnerabilities(self) -> Option<&'static str> {
        (self < Self::PATCHED).then_some(
            "a client with the password of one pooled role can log in as any other (CVE-2026-107350), and an unauthenticated client \
             can crash or stall the pooler",
        )
    }
}

impl fmt::Display for PgBouncerVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

impl From<PgBouncerVersion> for String {
    fn from(version: PgBouncerVersion) -> Self {
        version.to_string()
    }
}

impl TryFrom<String> for PgBouncerVersion {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("expected a version such as 1.26.1")
    }
}

/// An instance's report on whether it is the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PrimaryStatus {
    /// Whether the instance accepts writes.
    pub serves: bool,
    /// Election term of the instance. If two instances claim to accept writes, the one with the
    /// higher term is the primary.
    pub term: u64,
    /// Whether a switchover is imminent, so that a transaction that starts now would be aborted.
    pub leaves: bool,
}
