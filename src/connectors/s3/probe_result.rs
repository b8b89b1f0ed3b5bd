//! Computes how long erased data may remain in a bucket, for a data subject who has no objects
//! left, or only locked versions. This is the last step of a probe (the listing that verifies an
//! erasure).
//!
//! Erased bytes can remain in locked and soft-deleted versions, in replicas and in the provider's own
//! storage, which no object store reports. Only Amazon S3 is known to keep no other copy, so any
//! other provider is assumed to keep one for a time.

use std::time::Duration;

use jiff::Timestamp;

use super::bucket_config::BucketReplication;
use super::probe::RetainedVersions;
use super::replication::ReplicationStatus;
use domicile_buckets::ProviderTerms;
use domicile_erasure::connector::{Presence, Residue, residue_or_unbounded};
use domicile_requests::evidence::{Evidence, Fact};
use domicile_shared::target_error::{FailureReason, TargetError};

/// A retention period that ends within this many days is waited out, so that the erasure completes
/// without intervention.
pub const MAX_LOCK_WAIT_DAYS: u32 = 14;
/// Maximum delay between two probes of a locked object.
const LOCK_RECHECK_INTERVAL: Duration = Duration::from_secs(86_400);
/// Object stores apply lifecycle rules once a day, and not immediately.
pub const LIFECYCLE_DELAY_DAYS: u32 = 2;

/// The bucket's properties at the time of a probe.
pub struct BucketState {
    pub read_at: Timestamp,
    pub is_amazon: bool,
    pub terms: &'static ProviderTerms,
    pub soft_delete_days: Option<u32>,
    /// The time until which soft-deleted objects may exist that no listing shows.
    pub unlisted_soft_delete_until: Option<Timestamp>,
    pub replication: BucketReplication,
    /// Days after which a lifecycle rule deletes noncurrent versions.
    pub noncurrent_expiration_days: Option<u32>,
    /// The configured `residueDays`: how long erased data is declared to remain.
    pub residue: Option<Residue>,
}

impl BucketState {
    /// Returns the probe result for a data subject who has no objects left except the versions in
    /// `locked`. `status` is the replication status that the erasure recorded.
    pub fn presence(
        &self,
        locked: RetainedVersions,
        status: ReplicationStatus,
    ) -> Result<Presence, TargetError> {
        let mut evidence = Evidence::from([Fact::ReadAt(self.read_at)]);
        match &self.replication {
            BucketReplication::NotConfigured
                if !self.is_amazon || status == ReplicationStatus::NotReplicated => {}
            BucketReplication::NotConfigured if status == ReplicationStatus::Replicated => {
                let description =
                    "another bucket, by a replication rule that has since been removed";
                evidence.record(Fact::ReplicaBucketsUnknown(description.into()));
            }
            BucketReplication::Destinations(buckets) => {
                evidence.record(Fact::ReplicaBuckets(buckets.clone()));
            }
            BucketReplication::NotConfigured | BucketReplication::Unknown => {
                let note = "unknown: the replication configuration or status could not be read";
                evidence.record(Fact::ReplicaBucketsUnknown(note.into()));
            }
        }
        let may_have_copies = !self.is_amazon
            || self.replication != BucketReplication::NotConfigured
            || status != ReplicationStatus::NotReplicated;
        let residue = (may_have_copies || self.residue.is_some())
            .then(|| residue_or_unbounded(self.residue, &mut evidence).expires_at(self.read_at));
        let days_after = |days: u32, from: Timestamp| Residue { days }.expires_at(from);
        let soft_deleted_until = self
            .soft_delete_days
            .map(|days| days_after(days, self.read_at))
            .max(self.unlisted_soft_delete_until)
            .max(locked.soft_deleted_until)
            .filter(|until| *until > self.read_at);
        evidence.extend(soft_deleted_until.map(Fact::SoftDeletedUntil));
        let Some(until) = locked.retained_until else {
            return Ok(Presence::Absent {
                evidence,
                residue_until: residue.max(soft_deleted_until),
            });
        };
        evidence.record(Fact::LockedVersions(locked.versions));
        evidence.record(Fact::LockedUntil(until));
        let removed_by = self.noncurrent_expiration_days.map(|days| {
            days_after(
                LIFECYCLE_DELAY_DAYS,
                until.max(days_after(days, self.read_at)),
            )
        });
        // A target that sets residueDays takes responsibility for removing the data within that
        // period.
        let declared = self
            .residue
            .and(residue)
            .filter(|declared| *declared >= until);
        if let Some(removed_by) = removed_by.or(declared).filter(|_| !locked.is_readable) {
            // Soft delete starts only when the locked versions are deleted.
            let purged_by = days_after(self.soft_delete_days.unwrap_or(0), removed_by);
            let bounded = residue.max(soft_deleted_until).max(Some(purged_by));
            return Ok(Presence::Absent {
                evidence,
                residue_until: bounded,
            });
        }
        if until <= days_after(MAX_LOCK_WAIT_DAYS, self.read_at) {
            let remaining =
                until.duration_since(self.read_at).unsigned_abs() + Duration::from_secs(1);
            return Ok(Presence::NotDurable {
                evidence,
                retry_after: remaining.min(LOCK_RECHECK_INTERVAL),
            });
        }
        let day = until.strftime("%Y-%m-%d");
        let ProviderTerms {
            lock, cleanup_rule, ..
        } = self.terms;
        let consequence = if locked.is_readable {
            "they remain readable. The request cannot complete until the retention period ends or is removed".to_owned()
        } else {
            format!(
                "no lifecycle rule deletes them afterward. To complete the request, add {cleanup_rule}"
            )
        };
        let message = format!(
            "the data subject's objects are retained by {lock} until {day}, and {consequence}"
        );
        Err(TargetError::new(FailureReason::Refused, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(day: i64) -> Timestamp {
        Timestamp::from_second(day * 86_400).unwrap()
    }

    fn bucket_state(modify: impl FnOnce(&mut BucketState)) -> BucketState {
        let mut state = BucketState {
            read_at: day(100),
            is_amazon: true,
            terms: &domicile_buckets::terms::S3,
            soft_delete_days: None,
            unlisted_soft_delete_until: None,
            replication: BucketReplication::NotConfigured,
            noncurrent_expiration_days: None,
            residue: None,
        };
        modify(&mut state);
        state
    }

    fn residue_bound(state: &BucketState, locked: Option<i64>) -> Option<Option<Timestamp>> {
        let versions = u64::from(locked.is_some());
        let until = locked.map(day);
        match state.presence(
            RetainedVersions {
                versions,
                retained_until: until,
                ..RetainedVersions::default()
            },
            ReplicationStatus::NotReplicated,
        ) {
            Ok(Presence::Absent {
                residue_until: bounded,
                ..
            }) => Some(bounded),
            _ => None,
        }
    }

    #[test]
    fn residue_is_omitted_only_for_unreplicated_amazon_bucket() {
        assert_eq!(residue_bound(&bucket_state(|_| ()), None), Some(None));
        assert_eq!(
            residue_bound(&bucket_state(|k| k.is_amazon = false), None),
            Some(Some(day(130)))
        );
        assert_eq!(
            residue_bound(
                &bucket_state(|k| k.replication = BucketReplication::Unknown),
                None
            ),
            Some(Some(day(130)))
        );
        let replicated =
            bucket_state(|k| k.replication = BucketReplication::Destinations(vec!["b".into()]));
        assert_eq!(residue_bound(&replicated, None), Some(Some(day(130))));
        let with_residue_days =
            bucket_state(|k| (k.is_amazon, k.residue) = (false, Some(Residue { days: 7 })));
        assert_eq!(
            residue_bound(&with_residue_days, None),
            Some(Some(day(107)))
        );
    }

    #[test]
    fn replicas_from_removed_rule_add_residue_period() {
        for (status, until, expected) in [
            (ReplicationStatus::NotReplicated, None, None),
            (
                ReplicationStatus::Replicated,
                Some(day(130)),
                Some("has since been removed"),
            ),
            (
                ReplicationStatus::Unknown,
                Some(day(130)),
                Some("could not be read"),
            ),
        ] {
            match bucket_state(|_| ())
                .presence(RetainedVersions::default(), status)
                .unwrap()
            {
                Presence::Absent {
                    residue_until: bounded,
                    evidence,
                } => {
                    assert_eq!(bounded, until);
                    let copied_to = evidence
                        .get("copiedTo")
                        .and_then(|copied_to| copied_to.as_str());
                    assert_eq!(copied_to.is_some(), expected.is_some(), "{copied_to:?}");
                    assert!(expected.is_none_or(|expected| copied_to.unwrap().contains(expected)));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn lock_is_bounded_by_lifecycle_rule_or_residue_days() {
        let with_lifecycle_rule = bucket_state(|k| k.noncurrent_expiration_days = Some(3));
        assert_eq!(
            residue_bound(&with_lifecycle_rule, Some(900)),
            Some(Some(day(902)))
        );
        assert_eq!(
            residue_bound(&with_lifecycle_rule, Some(101)),
            Some(Some(day(105)))
        );
        let with_residue_days = bucket_state(|k| k.residue = Some(Residue { days: 365 }));
        assert_eq!(
            residue_bound(&with_residue_days, Some(300)),
            Some(Some(day(465)))
        );
        assert_eq!(residue_bound(&with_residue_days, Some(900)), None);
    }

    #[test]
    fn soft_delete_extends_the_bound() {
        let mut state = bucket_state(|k| {
            k.soft_delete_days = Some(7);
            k.residue = Some(Residue { days: 1 });
            k.noncurrent_expiration_days = Some(3);
        });
        assert_eq!(residue_bound(&state, None), Some(Some(day(107))));
        assert_eq!(residue_bound(&state, Some(900)), Some(Some(day(909))));
        let deleted_earlier = RetainedVersions {
            soft_deleted_until: Some(day(150)),
            ..RetainedVersions::default()
        };
        let presence = state.presence(deleted_earlier, ReplicationStatus::Unknown);
        let Ok(Presence::Absent { residue_until, .. }) = presence else {
            panic!("{presence:?}")
        };
        assert_eq!(residue_until, Some(day(150)));
        state.unlisted_soft_delete_until = Some(day(190));
        assert_eq!(residue_bound(&state, None), Some(Some(day(190))));
    }

    #[test]
    fn readable_locked_object_is_never_reported_as_erased() {
        let state = bucket_state(|k| {
            k.residue = Some(Residue { days: 365 });
            k.noncurrent_expiration_days = Some(3);
        });
        let presence = |until| {
            let locked = RetainedVersions {
                versions: 1,
                retained_until: Some(day(until)),
                is_readable: true,
                soft_deleted_until: None,
            };
            state.presence(locked, ReplicationStatus::Unknown)
        };
        assert!(matches!(presence(105), Ok(Presence::NotDurable { .. })));
        assert!(presence(200).unwrap_err().detail.contains("readable"));
    }

    #[test]
    fn waits_for_short_lock_and_fails_on_long_lock() {
        let locked = |until| RetainedVersions {
            versions: 1,
            retained_until: Some(until),
            ..RetainedVersions::default()
        };
        let soon = day(100) + jiff::SignedDuration::from_secs(60);
        match bucket_state(|_| ())
            .presence(locked(soon), ReplicationStatus::NotReplicated)
            .unwrap()
        {
            Presence::NotDurable {
                retry_after: again, ..
            } => assert_eq!(again, Duration::from_secs(61)),
            other => panic!("{other:?}"),
        }
        match bucket_state(|_| ())
            .presence(locked(day(110)), ReplicationStatus::NotReplicated)
            .unwrap()
        {
            Presence::NotDurable {
                retry_after: again,
                evidence,
            } => {
                assert_eq!(again, LOCK_RECHECK_INTERVAL);
                assert_eq!(evidence["lockedVersions"], 1);
            }
            other => panic!("{other:?}"),
        }
        let result =
            bucket_state(|_| ()).presence(locked(day(900)), ReplicationStatus::NotReplicated);
        let failure = result.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains("until 1972-06-19"), "{failure}");
    }
}
