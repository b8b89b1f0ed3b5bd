//! Tests S3-specific behavior against MinIO: versioning, Object Lock, pagination, and checks of the
//! bucket's configuration.

use std::time::Duration;

use domicile::connectors::{TargetError, ConnectorLimits, Presence, FailureReason};
use domicile::ledger::model::{Identifiers, Severity};
use domicile::ledger::workflow_file::{System, Target};
use jiff::{SignedDuration, Timestamp};
use rusty_s3::Method;

use super::s3::{BUCKET, Bucket, of, target};
use super::suite::{Piece, World, erase, erased, exported, is_absent, person, probe, proven};
use crate::servers::until;

const LOCKS: [(&str, &str); 1] = [("x-amz-bucket-object-lock-enabled", "true")];

fn with_residue(bucket: &Bucket, days: i32) -> Target {
    Target {
        residue_days: Some(days),
        ..target(&bucket.endpoint())
    }
}

/// Seeds a subject and locks one of its objects for `seconds`. Returns the subject, the object's
/// key and the end of the retention period.
async fn locked(bucket: &Bucket, seconds: i64) -> (Identifiers, String, Timestamp) {
    let one = person(1);
    bucket.plant(&one).await;
    let object = format!("uploads/{}/d/e", of(&one, "customerId"));
    let until = Timestamp::now() + SignedDuration::from_secs(seconds);
    let until = Timestamp::from_second(until.as_second()).unwrap();
    let id = bucket.ids(&object).await.remove(0);
    let retention = format!(
        "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>"
    );
    let query = [("retention", ""), ("versionId", id.as_str())];
    bucket.set(&object, &query, &retention).await;
    (one, object, until)
}

async fn is_readable(bucket: &Bucket, object: &str) -> bool {
    let read = bucket.ask(Method::Get, object, &[], &[], "").await.unwrap();
    assert!(matches!(read.status, 200 | 404), "{read:?}");
    read.status == 200
}

async fn one(answer: Result<Vec<Result<Presence, TargetError>>, TargetError>) -> Result<Presence, TargetError> {
    answer.unwrap().remove(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_of_versions_are_all_erased() {
    let bucket = Bucket::new().await;
    let (one, other) = (person(1), person(2));
    bucket.plant(&other).await;
    let id = of(&one, "customerId");
    let versions = std::iter::repeat_n(format!("avatars/{id}.png"), 230);
    let objects = (0..1150).map(|n| format!("uploads/{id}/{n}"));
    let all: Vec<String> = versions.chain(objects).collect();
    for some in all.chunks(20) {
        futures::future::join_all(some.iter().map(|object| bucket.put(object))).await;
    }
    let before = bucket.left(&other).await;
    // On a busy machine, a thousand versions take longer than the suite's timeouts.
    let c = bucket.connector_within(&target(&bucket.endpoint()), ConnectorLimits::default());
    let evidence = erased(&*c, std::slice::from_ref(&one)).await;
    assert_eq!(Bucket::removed(&evidence[0]), 1380);
    assert_eq!(bucket.left(&one).await, 0);
    assert_eq!(bucket.left(&other).await, before);
    proven(&*c, &[one], &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_may_have_no_versions_or_have_them_no_more() {
    let bucket = Bucket::with(&[]).await;
    let c = bucket.connector();
    let people = [person(1)];
    for status in ["", "Enabled", "Suspended"] {
        if !status.is_empty() {
            // Objects that were written under the previous versioning state remain.
            bucket.plant(&people[0]).await;
            let body = format!(
                "<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
            );
            bucket.set("", &[("versioning", "")], &body).await;
        }
        bucket.plant(&people[0]).await;
        bucket.plant(&person(2)).await;
        let evidence = erased(&*c, &people).await;
        assert!(Bucket::removed(&evidence[0]) > 0);
        assert_eq!(bucket.left(&people[0]).await, 0, "{status}");
        proven(&*c, &people, &evidence).await;
        assert!(bucket.left(&person(2)).await > 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_lock_is_waited_for() {
    let bucket = Bucket::with(&LOCKS).await;
    let (one_, object, _) = locked(&bucket, 8).await;
    let people = [one_];
    let c = bucket.connector();
    for _ in 0..2 {
        let evidence = erased(&*c, &people).await;
        // Readers cannot see the object, however often the erasure is repeated.
        assert!(!is_readable(&bucket, &object).await);
        match one(probe(&*c, &people, &evidence).await).await.unwrap() {
            Presence::NotDurable { retry_after: again, evidence } => {
                assert!(again < Duration::from_secs(10), "{again:?}");
                assert_eq!(evidence.0["lockedVersions"], 1);
            }
            other => panic!("{other:?}"),
        }
    }
    // The locked version and the delete marker that hides it remain.
    assert_eq!(bucket.left(&people[0]).await, 2);
    until("the lock expires", async || {
        one(probe(&*c, &people, &[]).await).await == Ok(Presence::Present)
    })
    .await;
    let evidence = erased(&*c, &people).await;
    assert_eq!(bucket.left(&people[0]).await, 0);
    proven(&*c, &people, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_lock_bounds_the_end_if_something_removes_what_it_held() {
    let bucket = Bucket::with(&LOCKS).await;
    let (one_, object, until) = locked(&bucket, 90 * 86_400).await;
    let people = [one_];
    let c = bucket.connector();
    erased(&*c, &people).await;
    assert!(!is_readable(&bucket, &object).await);
    let failure = one(probe(&*c, &people, &[]).await).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    let day = until.strftime("%Y-%m-%d").to_string();
    assert!(failure.detail.contains(&day), "{failure}");
    let found = c.check().await.unwrap();
    assert!(
        found
            .iter()
            .any(|f| f.detail.contains("NoncurrentVersionExpiration")),
        "{found:?}"
    );
    // By setting `residueDays`, the administrator takes responsibility for removing the locked
    // version.
    let stated = bucket.connector_to(&with_residue(&bucket, 365));
    assert!(is_absent(&one(probe(&*stated, &people, &[]).await).await));

    let rule = "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status><Filter><Prefix></Prefix></Filter>\
        <Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>\
        <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>";
    bucket.set("", &[("lifecycle", "")], rule).await;
    match one(probe(&*c, &people, &[]).await).await.unwrap() {
        Presence::Absent { residue_until: bounded, evidence } => {
            assert_eq!(bounded, Some(until + SignedDuration::from_hours(48)));
            assert_eq!(evidence.0["lockedUntil"], until.to_string());
        }
        other => panic!("{other:?}"),
    }
    let found = c.check().await.unwrap();
    assert!(
        !found.iter().any(|f| f.detail.contains("Object Lock")),
        "{found:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_legal_hold_is_said_and_the_rest_is_erased() {
    let bucket = Bucket::new().await;
    let people = [person(1)];
    bucket.plant(&people[0]).await;
    bucket.poison(&people[0]).await;
    let c = bucket.connector();
    for _ in 0..2 {
        let failure = erase(&*c, &people).await.unwrap().remove(0).unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains("legal hold"), "{failure}");
        assert_eq!(bucket.left(&people[0]).await, 1);
    }
    // The probe also reports the subject as present.
    let seen = one(probe(&*c, &people, &[]).await).await;
    assert_eq!(seen, Ok(Presence::Present));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_says_what_may_go_wrong() {
    let bucket = Bucket::with(&[]).await;
    let found = bucket.connector().check().await.unwrap();
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].detail.contains("residueDays"));
    assert_eq!(found[0].severity, Severity::Advice);
    let said = bucket.connector_to(&with_residue(&bucket, 7));
    assert_eq!(said.check().await.unwrap(), []);
    assert!(bucket.everything().await.is_empty());

    let mut elsewhere = target(&bucket.endpoint());
    if let System::S3(place) = &mut elsewhere.system {
        place.bucket = "nowhere".into();
    }
    let found = bucket.connector_to(&elsewhere).check().await.unwrap();
    assert!(found.iter().all(|f| f.severity == Severity::Blocking), "{found:?}");
    assert!(found[0].detail.contains("nowhere") && !found[0].detail.contains(BUCKET));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_versions_of_a_persons_objects_are_handed_on() {
    let bucket = Bucket::with(&LOCKS).await;
    let (one, id) = (person(1), of(&person(1), "customerId"));
    bucket.plant(&one).await;
    bucket.plant(&person(2)).await;
    // Larger than any response that the connector buffers in memory.
    let film = "0123456789abcdef".repeat(20 << 16);
    for (object, body) in [
        (format!("uploads/{id}/film.mkv"), film.as_str()),
        (format!("avatars/{id}.png"), "newer"),
    ] {
        bucket.done(Method::Put, &object, &[], &[], body).await;
    }

    let (evidence, pieces) = exported(&*bucket.connector(), &one).await;
    let files = pieces.into_iter().map(|piece| match piece {
        Piece::File(name, bytes) => (name, bytes),
        Piece::Record(..) => panic!("objects are files"),
    });
    let mut files: Vec<(String, Vec<u8>)> = files.collect();
    files.sort();
    let expected = [
        (format!("avatars/{id} (older version 1).png"), "x"),
        (format!("avatars/{id}.png"), "newer"),
        (format!("mail/{}", of(&one, "email")), "x"),
        // The object was deleted, but its versions still exist.
        (format!("uploads/{id}/a (older version 1)"), "x"),
        (format!("uploads/{id}/a (older version 2)"), "x"),
        (format!("uploads/{id}/b c+%2F&<é"), "x"),
        (format!("uploads/{id}/d/e"), "x"),
        (format!("uploads/{id}/film.mkv"), &film),
    ];
    let names = |files: &[(String, Vec<u8>)]| files.iter().map(|f| f.0.clone()).collect::<Vec<_>>();
    let expected = expected.map(|(name, body)| (name, body.as_bytes().to_vec()));
    assert_eq!(names(&files), names(&expected));
    assert!(files == expected, "the file contents differ");
    assert_eq!(Bucket::removed(&evidence), 8);
    assert_eq!(evidence.0["bytes"], film.len() + 11);
    assert_eq!(evidence.found(), Some(true));
}
