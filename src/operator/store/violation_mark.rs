//! Reads and builds the PVC annotations that track a residency violation: a PostgreSQL instance in
//! a region that the `ResidencyPolicy` forbids. They record when the operator started to tolerate
//! or to evict the instance.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use domicile_api::labels;

/// How far the clock of an earlier leader may have been ahead.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);

/// The state of a residency violation, stored as an annotation on the instance's PVC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ViolationMark {
    /// The instance has violated the policy since this time, but keeps running.
    Tolerated(Timestamp),
    /// The eviction of the instance started at this time.
    Evicting(Timestamp),
}

impl ViolationMark {
    /// Reads the mark from the annotations of a PVC. The namespace's users can edit them, so a time
    /// in the future counts as no mark.
    #[must_use]
    pub fn from_pvc(pvc: &PersistentVolumeClaim, now: Timestamp) -> Option<Self> {
        let parse_timestamp = |annotation: &str| {
            let time: Timestamp = pvc.annotations().get(annotation)?.parse().ok()?;
            (time.duration_since(now) <= MAX_CLOCK_SKEW).then_some(time)
        };
        parse_timestamp(labels::LEAVES_SINCE)
            .map(Self::Evicting)
            .or_else(|| parse_timestamp(labels::TOLERATED_SINCE).map(Self::Tolerated))
    }

    /// Returns the annotations that represent `mark`. A value of `None` means that the annotation
    /// must be removed.
    #[must_use]
    pub fn annotations(mark: Option<Self>) -> [(&'static str, Option<String>); 2] {
        let (evicting, tolerated) = match mark {
            Some(Self::Evicting(at)) => (Some(at), None),
            Some(Self::Tolerated(at)) => (None, Some(at)),
            None => (None, None),
        };
        let to_text = |at: Option<Timestamp>| at.map(|t| t.to_string());
        [
            (labels::LEAVES_SINCE, to_text(evicting)),
            (labels::TOLERATED_SINCE, to_text(tolerated)),
        ]
    }

    /// Returns whether the grace period has expired or the eviction has already started.
    #[must_use]
    pub fn is_grace_expired(self, grace: SignedDuration, now: Timestamp) -> bool {
        match self {
            Self::Evicting(_) => true,
            Self::Tolerated(since) => now.duration_since(since) >= grace,
        }
    }
}
