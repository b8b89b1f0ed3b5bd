//! Derives the conditions of a `BackupLocation` from a probe result.
//!
//! An unreachable bucket keeps its last observed location. Otherwise an outage would make every
//! instance give up its position in the WAL archive. Performs no I/O.

use domicile_api::backup_location::BucketSeen;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::{BackupLocation, Region};
use domicile_backup::whereabouts::{Doubt, Told, judge};
use domicile_ledger::failure::Reason;

use super::look::BucketLook;
use crate::common::progress::Progress;

/// A location's status without transition times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    /// The conditions, in the order in which they appear in the status.
    pub verdicts: Vec<ConditionDraft>,
    /// The observed bucket configuration.
    pub seen: Option<BucketSeen>,
}

impl Draft {
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let ready = |v: &ConditionDraft| v.kind == conditions::READY && v.status == Some(true);
        self.verdicts.iter().any(ready)
    }
}

/// Computes the location's status. The location is ready only if its bucket is usable and in the
/// declared Region.
#[must_use]
pub fn draft(location: &BackupLocation, region: Option<&Region>, found: BucketLook) -> Draft {
    let (told, trouble) = match found {
        BucketLook::Answered(told, None) => (Some(told), None),
        BucketLook::Answered(told, Some(failure)) => {
            (Some(told), Some(of_bucket(location, &failure)))
        }
        BucketLook::Failed(failure) => (remembered(location), Some(of_bucket(location, &failure))),
        BucketLook::NotAsked(problem) => {
            let progress = Progress::Stalled;
            let known =
                (problem.reason == reasons::CREDENTIALS_MISSING).then(|| remembered(location));
            (
                known.flatten(),
                Some((progress, problem.reason, problem.message)),
            )
        }
    };
    let resident = resident(location, region, told.as_ref(), trouble.as_ref());
    let trouble = match (&resident.status, trouble) {
        (Some(true), trouble) => trouble,
        (None, Some(trouble)) if told.is_none() => Some(trouble),
        _ => Some((Progress::Stalled, resident.reason, resident.message.clone())),
    };
    let (progress, reason, message) = trouble.unwrap_or_else(|| {
        let words =
            "the bucket is usable for backups: writing, listing and deleting objects succeeded"
                .to_owned();
        (Progress::Ready, reasons::AS_SPECIFIED, words)
    });
    let mut verdicts = progress.conditions(reason, &message).to_vec();
    verdicts.push(resident);
    Draft {
        verdicts,
        seen: told.map(|told| told.seen),
    }
}

/// The progress, reason and message of a location that is not ready.
type Trouble = (Progress, &'static str, String);

fn of_bucket(location: &BackupLocation, failure: &domicile_ledger::failure::Failure) -> Trouble {
    let passes = matches!(failure.reason, Reason::Unreachable | Reason::Timeout);
    let progress = if passes {
        Progress::Reconciling
    } else {
        Progress::Stalled
    };
    let words = format!("{}{}", failure.detail, look_at(location, failure.reason));
    (progress, reasons::BUCKET_FAILS, words)
}

/// Returns a message suffix that points to the setting most likely to have caused the failure.
fn look_at(location: &BackupLocation, reason: Reason) -> String {
    let Some(s3) = &location.spec.s3 else {
        return String::new();
    };
    match reason {
        Reason::Credentials => {
            let id = &s3.access_key_id_from.secret_key_ref;
            format!(" (the access key is read from Secret {})", id.name)
        }
        Reason::Unreachable | Reason::Timeout => match &s3.endpoint {
            Some(endpoint) => format!(" (spec.s3.endpoint is {endpoint})"),
            None => String::new(),
        },
        _ => String::new(),
    }
}

/// Returns the last observed bucket configuration, if the bucket was resident then and the spec has
/// not changed since.
fn remembered(location: &BackupLocation) -> Option<Told> {
    let status = location.status.as_ref()?;
    let same = status.observed_generation == location.metadata.generation;
    let inside = conditions::is_true(&status.conditions, conditions::RESIDENT);
    let seen = status.seen.clone().filter(|_| same && inside)?;
    Some(Told {
        seen,
        denied: Vec::new(),
    })
}

fn resident(
    location: &BackupLocation,
    region: Option<&Region>,
    told: Option<&Told>,
    trouble: Option<&Trouble>,
) -> ConditionDraft {
    let kind = conditions::RESIDENT;
    let Some(told) = told else {
        let why = trouble.map_or("the object store was not queried", |(_, _, words)| words);
        let words = format!("the bucket's location is unknown: {why}");
        return ConditionDraft::unknown(kind, reasons::WHEREABOUTS_UNKNOWN, words);
    };
    let name = &location.spec.region;
    let endpoint = location
        .spec
        .s3
        .as_ref()
        .and_then(|s3| s3.endpoint.as_deref());
    match judge(
        told,
        endpoint,
        name,
        region.and_then(|r| r.spec.buckets.as_ref()),
    ) {
        Ok(()) => {
            let words = format!("the bucket is in Region {name} and is not replicated");
            ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, words)
        }
        Err(Doubt::Outside(words)) => ConditionDraft::new(kind, false, reasons::OUTSIDE, words),
        Err(Doubt::Unknown(words)) => {
            ConditionDraft::unknown(kind, reasons::WHEREABOUTS_UNKNOWN, words)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::policy_use::Problem;
    use domicile_api::backup_location::BackupLocationStatus;
    use domicile_ledger::failure::Failure;
    use serde_json::json;

    fn location() -> BackupLocation {
        let key = json!({ "secretKeyRef": { "name": "s3", "key": "k" } });
        let location = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "BackupLocation", "metadata": { "name": "west", "generation": 1 },
            "spec": { "region": "us-west", "type": "S3", "s3": { "bucket": "records", "accessKeyIdFrom": key, "secretAccessKeyFrom": key } },
        });
        serde_json::from_value(location).unwrap()
    }

    fn region() -> Region {
        let spec =
            json!({ "nodes": { "labels": { "a": "b" } }, "buckets": { "regions": ["us-west-2"] } });
        Region::new("us-west", serde_json::from_value(spec).unwrap())
    }

    fn told(region: &str) -> Told {
        Told {
            seen: BucketSeen {
                region: Some(region.into()),
                ..BucketSeen::default()
            },
            denied: Vec::new(),
        }
    }

    /// Formats the status and reason of the Ready and Resident conditions.
    fn said(location: &BackupLocation, found: BucketLook) -> String {
        let draft = draft(location, Some(&region()), found);
        let of = |kind| draft.verdicts.iter().find(|v| v.kind == kind).unwrap();
        let show = |v: &ConditionDraft| {
            let status = v.status.map_or("Unknown".to_owned(), |s| s.to_string());
            format!("{status} {}", v.reason)
        };
        format!(
            "{}, {}",
            show(of(conditions::READY)),
            show(of(conditions::RESIDENT))
        )
    }

    #[test]
    fn what_may_be_wrong_with_the_location_itself_is_named() {
        let mut of = location();
        of.spec.s3.as_mut().unwrap().endpoint = Some("https://o.example".into());
        for (reason, part) in [
            (Reason::Credentials, "Secret s3"),
            (Reason::Unreachable, "https://o.example"),
        ] {
            let draft = draft(&of, None, BucketLook::Failed(Failure::new(reason, "why")));
            let ready = draft.verdicts.iter().find(|v| v.kind == conditions::READY);
            let message = &ready.unwrap().message;
            assert!(
                message.contains("why") && message.contains(part),
                "{message}"
            );
        }
    }

    #[test]
    fn a_bucket_is_ready_only_where_it_should_be() {
        let new = location();
        let away = || BucketLook::Failed(Failure::new(Reason::Unreachable, "away"));
        let missing = |reason| {
            BucketLook::NotAsked(Problem {
                reason,
                message: "m".into(),
            })
        };
        let denied = Failure::new(Reason::Refused, "no");
        for (found, expected) in [
            (
                BucketLook::Answered(told("us-west-2"), None),
                "true AsSpecified, true AsSpecified",
            ),
            (
                BucketLook::Answered(told("us-west-2"), Some(denied)),
                "false BucketFails, true AsSpecified",
            ),
            (
                BucketLook::Answered(told("eu-central-1"), None),
                "false Outside, false Outside",
            ),
            (away(), "false BucketFails, Unknown WhereaboutsUnknown"),
            (
                missing(reasons::REGION_NOT_FOUND),
                "false RegionNotFound, Unknown WhereaboutsUnknown",
            ),
        ] {
            assert_eq!(said(&new, found), expected);
        }
        let mut known = location();
        let draft = draft(
            &known,
            Some(&region()),
            BucketLook::Answered(told("us-west-2"), None),
        );
        known.status = Some(BackupLocationStatus {
            conditions: conditions::merge(
                &[],
                &draft.verdicts,
                Some(1),
                jiff::Timestamp::UNIX_EPOCH,
            ),
            observed_generation: Some(1),
            seen: draft.seen,
        });
        // The bucket stays resident during an outage or a key rotation.
        assert_eq!(said(&known, away()), "false BucketFails, true AsSpecified");
        let keys = missing(reasons::CREDENTIALS_MISSING);
        assert_eq!(
            said(&known, keys),
            "false CredentialsMissing, true AsSpecified"
        );
        // A changed spec may name a different bucket, whose location is unknown.
        known.metadata.generation = Some(2);
        assert_eq!(
            said(&known, away()),
            "false BucketFails, Unknown WhereaboutsUnknown"
        );
    }
}
