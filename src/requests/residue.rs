//! The settings of a target on which the date of an erasure's residual copies rests. Workers read
//! them again until that date, because a user can extend them.

use std::time::Duration;

use serde::Serialize;

/// A kind of residual copy. `ledger.residue_places` assigns steps to these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResiduePlace {
    /// The copies that `residueDays` describes.
    Declared,
    /// Kafka's topics, MySQL's binary logs or MongoDB's oplog.
    Logs,
    /// Locked object versions, from the erasure on.
    NoncurrentVersions,
    /// The same versions, from the end of their lock on.
    UnlockedVersions,
}

/// How long one place keeps erased data under the target's current settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResidueBound {
    pub place: ResiduePlace,
    /// `None` if there is no limit.
    pub period: Option<Duration>,
    /// Why copies would outlast their date, with the remedy. Shown only if they do.
    pub cause: String,
}

impl ResidueBound {
    #[must_use]
    pub fn in_days(place: ResiduePlace, days: Option<u32>, cause: String) -> Self {
        Self {
            place,
            period: days.map(|days| Duration::from_secs(u64::from(days) * 86_400)),
            cause,
        }
    }
}
