//! Computes the probe result for an erased data subject, including the time until which bytes may
//! remain.
//!
//! An object store reports its locks and its replication to other buckets. Only Amazon S3 is known
//! to retain nothing else of a deleted object.

use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Map, json};

use super::copies::Copied;
use super::reading::Locked;
use super::settings::Replicas;
use domicile_erasure::connector::{Presence, Residue, residue_or_default};
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Evidence;

/// A retention period that ends within this many days is waited out, so that the erasure completes
/// without intervention.
pub const PATIENCE_DAYS: u32 = 14;
/// Maximum delay between two probes of a locked object.
const DAY: Duration = Duration::from_secs(86_400);
/// Object stores apply lifecycle rules once a day, and not immediately.
const LIFECYCLE_DAYS: u32 = 2;

/// The bucket's properties at the time of a probe.
pub struct Known {
    pub at: Timestamp,
    pub amazon: bool,
    pub replicas: Replicas,
    /// Days after which a lifecycle rule deletes noncurrent versions.
    pub removes_old: Option<u32>,
    /// The target's `residueDays`.
    pub residue: Option<Residue>,
}

impl Known {
    /// Returns the probe result for a data subject of whom only `locked` remains. `status` is the
    /// replication status that the erasure recorded.
    pub fn ending(&self, locked: Locked, copied: Copied) -> Result<Presence, TargetError> {
        let mut said = Map::new();
        said.insert("readAt".into(), json!(self.at));
        match &self.replicas {
            Replicas::Nowhere if !self.amazon || copied == Copied::No => {}
            Replicas::Nowhere if copied == Copied::Yes => {
                let words = "another bucket, by a replication rule that has since been removed";
                said.insert("copiedTo".into(), json!(words));
            }
            Replicas::In(buckets) => {
                said.insert("copiedTo".into(), json!(buckets));
            }
            Replicas::Nowhere | Replicas::Untold => {
                said.insert(
                    "copiedTo".into(),
                    json!("unknown: the replication configuration or status could not be read"),
                );
            }
        }
        let copies = !self.amazon || self.replicas != Replicas::Nowhere || copied != Copied::No;
        let residue = (copies || self.residue.is_some())
            .then(|| residue_or_default(self.residue, &mut said).expires_at(self.at));
        let Some(until) = locked.until else {
            let evidence = Evidence(said);
            return Ok(Presence::Absent {
                evidence,
                residue_until: residue,
            });
        };
        said.insert("lockedVersions".into(), json!(locked.versions));
        said.insert("lockedUntil".into(), json!(until));
        let after = |days: u32, from: Timestamp| Residue { days }.expires_at(from);
        let removed = self
            .removes_old
            .map(|days| after(LIFECYCLE_DAYS, until.max(after(days, self.at))));
        // A target that sets residueDays takes responsibility for removing the data within that
        // period.
        let stated = self.residue.and(residue).filter(|stated| *stated >= until);
        if let Some(removed) = removed.or(stated) {
            let evidence = Evidence(said);
            let bounded = residue.max(Some(removed));
            return Ok(Presence::Absent { evidence, residue_until: bounded });
        }
        if until <= after(PATIENCE_DAYS, self.at) {
            let left = until.duration_since(self.at).unsigned_abs() + Duration::from_secs(1);
            return Ok(Presence::NotDurable {
                evidence: Evidence(said),
                retry_after: left.min(DAY),
            });
        }
        let day = until.strftime("%Y-%m-%d");
        Err(TargetError::new(
            FailureReason::Refused,
            format!(
                "the data subject's objects are retained by Object Lock until {day}, and no lifecycle rule deletes them afterward. To \
                 complete the request, add a lifecycle rule with NoncurrentVersionExpiration and ExpiredObjectDeleteMarker"
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(day: i64) -> Timestamp {
        Timestamp::from_second(day * 86_400).unwrap()
    }

    fn known(change: impl FnOnce(&mut Known)) -> Known {
        let mut known = Known {
            at: day(100),
            amazon: true,
            replicas: Replicas::Nowhere,
            removes_old: None,
            residue: None,
        };
        change(&mut known);
        known
    }

    fn bounded(known: &Known, locked: Option<i64>) -> Option<Option<Timestamp>> {
        let versions = u64::from(locked.is_some());
        let until = locked.map(day);
        match known.ending(Locked { versions, until }, Copied::No) {
            Ok(Presence::Absent { residue_until: bounded, .. }) => Some(bounded),
            _ => None,
        }
    }

    #[test]
    fn absent_is_who_left_no_copy() {
        assert_eq!(bounded(&known(|_| ()), None), Some(None));
        assert_eq!(
            bounded(&known(|k| k.amazon = false), None),
            Some(Some(day(130)))
        );
        assert_eq!(
            bounded(&known(|k| k.replicas = Replicas::Untold), None),
            Some(Some(day(130)))
        );
        let copied = known(|k| k.replicas = Replicas::In(vec!["b".into()]));
        assert_eq!(bounded(&copied, None), Some(Some(day(130))));
        let said = known(|k| (k.amazon, k.residue) = (false, Some(Residue { days: 7 })));
        assert_eq!(bounded(&said, None), Some(Some(day(107))));
    }

    #[test]
    fn what_a_former_rule_has_copied_is_no_absence() {
        for (copied, until, words) in [
            (Copied::No, None, None),
            (Copied::Yes, Some(day(130)), Some("has since been removed")),
            (Copied::Untold, Some(day(130)), Some("could not be read")),
        ] {
            match known(|_| ()).ending(Locked::default(), copied).unwrap() {
                Presence::Absent { residue_until: bounded, evidence } => {
                    assert_eq!(bounded, until);
                    let said = evidence.0.get("copiedTo").and_then(|said| said.as_str());
                    assert_eq!(said.is_some(), words.is_some(), "{said:?}");
                    assert!(words.is_none_or(|words| said.unwrap().contains(words)));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn a_lock_bounds_if_somebody_removes_what_it_held() {
        let rule = known(|k| k.removes_old = Some(3));
        assert_eq!(bounded(&rule, Some(900)), Some(Some(day(902))));
        assert_eq!(bounded(&rule, Some(101)), Some(Some(day(105))));
        let said = known(|k| k.residue = Some(Residue { days: 365 }));
        assert_eq!(bounded(&said, Some(300)), Some(Some(day(465))));
        assert_eq!(bounded(&said, Some(900)), None);
    }

    #[test]
    fn a_short_lock_is_waited_for_and_a_long_one_is_said() {
        let locked = |until| Locked {
            versions: 1,
            until: Some(until),
        };
        let soon = day(100) + jiff::SignedDuration::from_secs(60);
        match known(|_| ()).ending(locked(soon), Copied::No).unwrap() {
            Presence::NotDurable { retry_after: again, .. } => assert_eq!(again, Duration::from_secs(61)),
            other => panic!("{other:?}"),
        }
        match known(|_| ()).ending(locked(day(110)), Copied::No).unwrap() {
            Presence::NotDurable { retry_after: again, evidence } => {
                assert_eq!(again, DAY);
                assert_eq!(evidence.0["lockedVersions"], 1);
            }
            other => panic!("{other:?}"),
        }
        let ending = known(|_| ()).ending(locked(day(900)), Copied::No);
        let failure = ending.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains("until 1972-06-19"), "{failure}");
    }
}
