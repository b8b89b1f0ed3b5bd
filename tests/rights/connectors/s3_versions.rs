//! Tests S3-specific behavior against MinIO: versioning, Object Lock, pagination, and checks of the
//! bucket's configuration.

use std::time::Duration;

use domicile::connectors::{Connector, FailureReason, Presence, TargetError};
use domicile::requests::model::{Identifiers, Severity};
use domicile::requests::workflow_file::{System, Target};
use jiff::{SignedDuration, Timestamp};
use rusty_s3::Method;

use super::s3::{BUCKET, S3Fixture, first_value, target};
use super::suite::{
    ExportItem, TargetFixture, assert_absent, erase, erase_ok, export_ok, is_absent, probe,
    residue_hours, test_subject,
};
use crate::servers::wait_until;

const OBJECT_LOCK_HEADERS: [(&str, &str); 1] = [("x-amz-bucket-object-lock-enabled", "true")];

fn target_with_residue(bucket: &S3Fixture, days: i32) -> Target {
    Target {
        residue_days: Some(days),
        ..target(&bucket.endpoint())
    }
}

/// Seeds a subject and locks one of its objects for `seconds`. Returns the subject, the object's
/// key and the end of the retention period.
async fn seed_locked_object(bucket: &S3Fixture, seconds: i64) -> (Identifiers, String, Timestamp) {
    let subject = test_subject(1);
    bucket.seed(&subject).await;
    let object = format!("uploads/{}/d/e", first_value(&subject, "customerId"));
    let retain_until = Timestamp::now() + SignedDuration::from_secs(seconds);
    let retain_until = Timestamp::from_second(retain_until.as_second()).unwrap();
    let id = bucket.version_ids(&object).await.remove(0);
    let retention = format!(
        "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{retain_until}</RetainUntilDate></Retention>"
    );
    let query = [("retention", ""), ("versionId", id.as_str())];
    bucket.put_subresource(&object, &query, &retention).await;
    (subject, object, retain_until)
}

async fn is_readable(bucket: &S3Fixture, object: &str) -> bool {
    let response = bucket
        .try_request(Method::Get, object, &[], &[], "")
        .await
        .unwrap();
    assert!(matches!(response.status, 200 | 404), "{response:?}");
    response.status == 200
}

async fn first_result(
    result: Result<Vec<Result<Presence, TargetError>>, TargetError>,
) -> Result<Presence, TargetError> {
    result.unwrap().remove(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: uploads 1,380 object versions"]
async fn erases_all_pages_of_versions() {
    let bucket = S3Fixture::new().await;
    let (subject, other) = (test_subject(1), test_subject(2));
    bucket.seed(&other).await;
    let id = first_value(&subject, "customerId");
    let versions = std::iter::repeat_n(format!("avatars/{id}.png"), 230);
    let objects = (0..1150).map(|n| format!("uploads/{id}/{n}"));
    let keys: Vec<String> = versions.chain(objects).collect();
    for chunk in keys.chunks(20) {
        futures::future::join_all(chunk.iter().map(|object| bucket.put(object))).await;
    }
    let before = bucket.count_remaining(&other).await;
    let connector = bucket.connector();
    let evidence = erase_ok(&*connector, std::slice::from_ref(&subject)).await;
    assert_eq!(S3Fixture::removed_count(&evidence[0]), 1380);
    assert_eq!(bucket.count_remaining(&subject).await, 0);
    assert_eq!(bucket.count_remaining(&other).await, before);
    assert_absent(&*connector, &[subject], &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_with_versioning_off_enabled_and_suspended() {
    let bucket = S3Fixture::with_bucket_headers(&[]).await;
    let connector = bucket.connector();
    let subjects = [test_subject(1)];
    for status in ["", "Enabled", "Suspended"] {
        if !status.is_empty() {
            // Objects that were written under the previous versioning state remain.
            bucket.seed(&subjects[0]).await;
            let body = format!(
                "<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
            );
            bucket
                .put_subresource("", &[("versioning", "")], &body)
                .await;
        }
        bucket.seed(&subjects[0]).await;
        bucket.seed(&test_subject(2)).await;
        let evidence = erase_ok(&*connector, &subjects).await;
        assert!(S3Fixture::removed_count(&evidence[0]) > 0);
        assert_eq!(bucket.count_remaining(&subjects[0]).await, 0, "{status}");
        assert_absent(&*connector, &subjects, &evidence).await;
        assert!(bucket.count_remaining(&test_subject(2)).await > 0);
    }
}

/// Erases a subject with an object that is locked for `seconds`, and asserts that the probe waits
/// for the end of the retention period. Returns the subject.
async fn erase_during_retention(
    bucket: &S3Fixture,
    connector: &dyn Connector,
    seconds: u32,
) -> [Identifiers; 1] {
    let (subject, object, _) = seed_locked_object(bucket, seconds.into()).await;
    let subjects = [subject];
    for _ in 0..2 {
        let evidence = erase_ok(connector, &subjects).await;
        // Readers cannot see the object, however often the erasure is repeated.
        assert!(!is_readable(bucket, &object).await);
        match first_result(probe(connector, &subjects, &evidence).await)
            .await
            .unwrap()
        {
            Presence::NotDurable {
                retry_after,
                evidence,
            } => {
                let limit = Duration::from_secs(u64::from(seconds) + 2);
                assert!(retry_after < limit, "{retry_after:?}");
                assert_eq!(evidence["lockedVersions"], 1);
            }
            other => panic!("{other:?}"),
        }
    }
    // The locked version and the delete marker that hides it remain.
    assert_eq!(bucket.count_remaining(&subjects[0]).await, 2);
    subjects
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waits_for_short_retention_period() {
    let bucket = S3Fixture::with_bucket_headers(&OBJECT_LOCK_HEADERS).await;
    erase_during_retention(&bucket, &*bucket.connector(), 3_600).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for a retention period of 30 seconds to end"]
async fn erases_locked_version_after_retention_period() {
    let bucket = S3Fixture::with_bucket_headers(&OBJECT_LOCK_HEADERS).await;
    let connector = bucket.connector();
    let subjects = erase_during_retention(&bucket, &*connector, 30).await;
    wait_until("the lock expires", async || {
        first_result(probe(&*connector, &subjects, &[]).await).await == Ok(Presence::Present)
    })
    .await;
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(bucket.count_remaining(&subjects[0]).await, 0);
    assert_absent(&*connector, &subjects, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_retention_requires_lifecycle_rule_or_residue_days() {
    let bucket = S3Fixture::with_bucket_headers(&OBJECT_LOCK_HEADERS).await;
    let (subject, object, retain_until) = seed_locked_object(&bucket, 90 * 86_400).await;
    let subjects = [subject];
    let connector = bucket.connector();
    erase_ok(&*connector, &subjects).await;
    assert!(!is_readable(&bucket, &object).await);
    let failure = first_result(probe(&*connector, &subjects, &[]).await)
        .await
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    let day = retain_until.strftime("%Y-%m-%d").to_string();
    assert!(failure.detail.contains(&day), "{failure}");
    let findings = connector.check().await.unwrap();
    assert!(
        findings
            .iter()
            .any(|f| f.detail.contains("NoncurrentVersionExpiration")),
        "{findings:?}"
    );
    // By setting `residueDays`, the administrator takes responsibility for removing the locked
    // version.
    let with_residue_days = bucket.connector_to(&target_with_residue(&bucket, 365));
    assert!(is_absent(
        &first_result(probe(&*with_residue_days, &subjects, &[]).await).await
    ));

    assert_eq!(residue_hours(&*connector).await, [None, None]);
    assert!(residue_hours(&*with_residue_days).await.is_empty());

    let rule = "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status><Filter><Prefix></Prefix></Filter>\
        <Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>\
        <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>";
    bucket.put_subresource("", &[("lifecycle", "")], rule).await;
    assert_eq!(residue_hours(&*connector).await, [Some(72), Some(48)]);
    match first_result(probe(&*connector, &subjects, &[]).await)
        .await
        .unwrap()
    {
        Presence::Absent {
            residue_until,
            evidence,
        } => {
            assert_eq!(
                residue_until,
                Some(retain_until + SignedDuration::from_hours(48))
            );
            assert_eq!(evidence["lockedUntil"], retain_until.to_string());
        }
        other => panic!("{other:?}"),
    }
    let findings = connector.check().await.unwrap();
    assert!(
        !findings.iter().any(|f| f.detail.contains("Object Lock")),
        "{findings:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_legal_hold_and_erases_other_objects() {
    let bucket = S3Fixture::new().await;
    let subjects = [test_subject(1)];
    bucket.seed(&subjects[0]).await;
    bucket.block_erasure(&subjects[0]).await;
    let connector = bucket.connector();
    for _ in 0..2 {
        let failure = erase(&*connector, &subjects)
            .await
            .unwrap()
            .remove(0)
            .unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains("legal hold"), "{failure}");
        assert_eq!(bucket.count_remaining(&subjects[0]).await, 1);
    }
    // The probe also reports the subject as present.
    let presence = first_result(probe(&*connector, &subjects, &[]).await).await;
    assert_eq!(presence, Ok(Presence::Present));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_reports_unset_residue_days_and_missing_bucket() {
    let bucket = S3Fixture::with_bucket_headers(&[]).await;
    let findings = bucket.connector().check().await.unwrap();
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert!(findings[0].detail.contains("residueDays"));
    assert_eq!(findings[0].severity, Severity::Advice);
    let with_residue_days = bucket.connector_to(&target_with_residue(&bucket, 7));
    assert_eq!(with_residue_days.check().await.unwrap(), []);
    assert!(bucket.dump_contents().await.is_empty());

    let mut missing_bucket = target(&bucket.endpoint());
    if let System::S3(object_store) = &mut missing_bucket.system {
        object_store.bucket = "nowhere".into();
    }
    let findings = bucket.connector_to(&missing_bucket).check().await.unwrap();
    assert!(
        findings.iter().all(|f| f.severity == Severity::Blocking),
        "{findings:?}"
    );
    assert!(findings[0].detail.contains("nowhere") && !findings[0].detail.contains(BUCKET));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_all_versions_of_subjects_objects() {
    let bucket = S3Fixture::with_bucket_headers(&OBJECT_LOCK_HEADERS).await;
    let (subject, id) = (test_subject(1), first_value(&test_subject(1), "customerId"));
    bucket.seed(&subject).await;
    bucket.seed(&test_subject(2)).await;
    // Larger than any response that the connector buffers in memory.
    let large_body = "0123456789abcdef".repeat(20 << 16);
    for (object, body) in [
        (format!("uploads/{id}/film.mkv"), large_body.as_str()),
        (format!("avatars/{id}.png"), "newer"),
    ] {
        bucket
            .request_ok(Method::Put, &object, &[], &[], body)
            .await;
    }

    let (evidence, items) = export_ok(&*bucket.connector(), &subject).await;
    let files = items.into_iter().map(|item| match item {
        ExportItem::File(name, bytes) => (name, bytes),
        ExportItem::Record(..) => panic!("objects are files"),
    });
    let mut files: Vec<(String, Vec<u8>)> = files.collect();
    files.sort();
    let expected = [
        (format!("avatars/{id} (older version 1).png"), "x"),
        (format!("avatars/{id}.png"), "newer"),
        (format!("mail/{}", first_value(&subject, "email")), "x"),
        // The object was deleted, but its versions still exist.
        (format!("uploads/{id}/a (older version 1)"), "x"),
        (format!("uploads/{id}/a (older version 2)"), "x"),
        (format!("uploads/{id}/b c+%2F&<é"), "x"),
        (format!("uploads/{id}/d/e"), "x"),
        (format!("uploads/{id}/film.mkv"), &large_body),
    ];
    let names = |files: &[(String, Vec<u8>)]| files.iter().map(|f| f.0.clone()).collect::<Vec<_>>();
    let expected = expected.map(|(name, body)| (name, body.as_bytes().to_vec()));
    assert_eq!(names(&files), names(&expected));
    assert!(files == expected, "the file contents differ");
    assert_eq!(S3Fixture::removed_count(&evidence), 8);
    assert_eq!(evidence["bytes"], large_body.len() + 11);
    assert_eq!(evidence.found(), Some(true));
}
