//! Tests GCS and Azure Blob targets against the providers' specifications: versions, soft delete,
//! holds, retention and denied permissions.

use std::path::Path;

use axum::http::Method;
use domicile::connectors::{Connector, FailureReason, Presence, TargetError, build_connector};
use domicile::requests::model::Severity;
use domicile::requests::workflow_file::Target;
use domicile_test_support::cloud_storage::{AZURE_CLIENT_ID, Cloud, SERVICE_ACCOUNT};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use super::object_layout::{BUCKET, PREFIXES, target_in};
use super::storage_model::{AZURE_CONTAINER_PATH, BucketModel, days_from_now, test_both_providers};
use super::suite::{
    ExportItem, TEST_LIMITS, erase, export, export_accepting, export_ok, identifiers, is_absent,
    probe, test_subject,
};

/// Objects of the first test subject.
const AVATAR: &str = "avatars/7301994001.png";
const UPLOAD: &str = "uploads/7301994001/a b+%2F";

test_both_providers!(
    exports_and_erases_all_pages_of_versions
    reports_soft_delete_as_residue
    reports_hold_and_erases_other_objects
    waits_for_short_retention_period
    long_retention_requires_residue_days
    denials_name_identity_and_permission
);

fn connect(model: &BucketModel, residue_days: Option<i32>) -> Box<dyn Connector> {
    let target = Target {
        residue_days,
        ..target_in(model.services.object_store(BUCKET))
    };
    let missing_dir = Path::new("/nonexistent");
    build_connector(&target, missing_dir, missing_dir, "x", TEST_LIMITS).unwrap()
}

async fn erase_and_probe(connector: &dyn Connector) -> Result<Presence, TargetError> {
    let subjects = [test_subject(1)];
    let evidence = erase(connector, &subjects).await?.remove(0)?;
    probe(connector, &subjects, &[evidence]).await?.remove(0)
}

async fn probe_only(connector: &dyn Connector) -> Result<Presence, TargetError> {
    probe(connector, &[test_subject(1)], &[]).await?.remove(0)
}

fn residue_end(presence: Result<Presence, TargetError>) -> Timestamp {
    match presence {
        Ok(Presence::Absent {
            residue_until: Some(until),
            ..
        }) => until,
        other => panic!("{other:?}"),
    }
}

async fn exports_and_erases_all_pages_of_versions(model: &BucketModel) {
    model.with_state(|bucket| {
        for name in [AVATAR, AVATAR, AVATAR, UPLOAD, UPLOAD] {
            bucket.put(name);
        }
        bucket.put(UPLOAD).is_current = false;
        bucket.put(&format!("{AVATAR}.other"));
        bucket.put("uploads/73019940010/a");
    });
    let connector = connect(model, Some(0));
    let findings = connector.check().await.unwrap();
    assert!(
        findings
            .iter()
            .all(|finding| finding.severity == Severity::Advice),
        "{findings:?}"
    );
    assert_eq!(probe_only(&*connector).await, Ok(Presence::Present));
    let (_, items) = export_ok(&*connector, &test_subject(1)).await;
    assert!(
        items.contains(&ExportItem::File(AVATAR.into(), b"3".into())),
        "{items:?}"
    );
    let contents = items.into_iter().flat_map(|item| match item {
        ExportItem::File(_, bytes) => bytes,
        ExportItem::Record(..) => panic!("objects are files"),
    });
    let mut contents: Vec<u8> = contents.collect();
    contents.sort_unstable();
    assert_eq!(contents, b"123456");

    let presence = erase_and_probe(&*connector).await;
    assert!(is_absent(&presence), "{presence:?}");
    assert_eq!(model.with_state(|bucket| bucket.readable()), [7, 8]);
}

async fn reports_soft_delete_as_residue(model: &BucketModel) {
    model.with_state(|bucket| {
        bucket.soft_delete_days = 60;
        bucket.put(AVATAR);
    });
    let connector = connect(model, Some(1));
    let reported = residue_end(erase_and_probe(&*connector).await);
    let actual = model.with_state(|bucket| bucket.versions[0].soft_deleted_until.unwrap());
    assert!(
        (actual..days_from_now(63)).contains(&reported),
        "{reported}"
    );
    assert_eq!(export_ok(&*connector, &test_subject(1)).await.1, []);

    // A shorter period does not apply to objects that are already deleted.
    model.with_state(|bucket| bucket.soft_delete_days = 7);
    let reported = residue_end(erase_and_probe(&*connect(model, Some(1))).await);
    assert!(reported >= actual, "{reported}");

    // Without the settings, the residue period is unknown.
    model.with_state(|bucket| {
        bucket.denied = Some(|request| {
            request.management_path().is_some() || request.uri.path().ends_with("/b/people")
        });
    });
    let presence = probe_only(&*connect(model, Some(1))).await;
    assert!(presence.is_err(), "{presence:?}");
}

async fn reports_hold_and_erases_other_objects(model: &BucketModel) {
    model.with_state(|bucket| {
        bucket.put(AVATAR).is_held = true;
        bucket.put(UPLOAD);
    });
    let connector = connect(model, Some(365));
    for _ in 0..2 {
        let failure = erase_and_probe(&*connector).await.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains("hold"), "{failure}");
        assert_eq!(model.with_state(|bucket| bucket.readable()), [1]);
        assert!(!is_absent(&probe_only(&*connector).await));
    }
    model.with_state(|bucket| bucket.versions[0].is_held = false);
    assert!(is_absent(&erase_and_probe(&*connector).await));
    assert!(model.with_state(|bucket| bucket.versions.is_empty()));
}

async fn waits_for_short_retention_period(model: &BucketModel) {
    let until = days_from_now(0) + SignedDuration::from_hours(1);
    model.with_state(|bucket| bucket.put(AVATAR).retained_until = Some(until));
    let connector = connect(model, None);
    let presence = erase_and_probe(&*connector).await;
    assert!(
        matches!(presence, Ok(Presence::NotDurable { .. })),
        "{presence:?}"
    );
    model.with_state(|bucket| bucket.versions[0].retained_until = None);
    assert_eq!(probe_only(&*connector).await, Ok(Presence::Present));
    assert!(is_absent(&erase_and_probe(&*connector).await));
    assert!(model.with_state(|bucket| bucket.versions.is_empty()));
}

async fn long_retention_requires_residue_days(model: &BucketModel) {
    // Azure's lifecycle rules are not certain to delete immutable versions.
    let actions = json!({"version": {"delete": {"daysAfterCreationGreaterThan": 1}}});
    let rule = json!({"enabled": true, "definition": {"filters": {"blobTypes": ["blockBlob"]}, "actions": actions}});
    let policy = json!({"properties": {"policy": {"rules": [rule]}}});
    model.with_state(|bucket| {
        bucket
            .settings
            .insert("/managementPolicies/default", policy)
    });
    let until = days_from_now(90);
    model.with_state(|bucket| bucket.put(AVATAR).retained_until = Some(until));
    let failure = erase_and_probe(&*connect(model, None)).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(
        failure.detail.contains(&until.strftime("%F").to_string()),
        "{failure}"
    );
    let reported = residue_end(erase_and_probe(&*connect(model, Some(365))).await);
    assert!(reported >= until, "{reported}");
    assert!(!model.with_state(|bucket| bucket.versions[0].is_current));
    for (residue_days, is_reported) in [(None, true), (Some(365), model.select(true, false))] {
        let findings = connect(model, residue_days).check().await.unwrap();
        let has_finding = findings
            .iter()
            .any(|f| f.detail.contains("no lifecycle rule"));
        assert_eq!(has_finding, is_reported, "{findings:?}");
    }
}

async fn denials_name_identity_and_permission(model: &BucketModel) {
    let identity = model.select(SERVICE_ACCOUNT, AZURE_CLIENT_ID);
    let assert_names = |detail: &str, gcs, azure| {
        assert!(
            detail.contains(identity) && detail.contains(model.select::<&str>(gcs, azure)),
            "{detail}"
        );
    };
    let connector = connect(model, Some(0));
    model.with_state(|bucket| {
        bucket.put(AVATAR);
        bucket.denied = Some(|request| request.method == Method::DELETE);
    });
    let failure = erase_and_probe(&*connector).await.unwrap_err();
    assert_names(&failure.detail, "storage.objects.delete", "blobs/delete");
    let finding = connector.check().await.unwrap().remove(0);
    assert_eq!(finding.severity, Severity::Blocking);
    assert_names(&finding.detail, "storage.objects.delete", "blobs/delete");

    model
        .with_state(|bucket| bucket.denied = Some(|request| request.parameter("prefix").is_some()));
    let failure = probe_only(&*connector).await.unwrap_err();
    assert_names(&failure.detail, "storage.objects.list", "blobs/read");

    model.with_state(|bucket| bucket.denied = Some(|request| request.uri.path().ends_with(".png")));
    let (result, _) = export(&*connector, &test_subject(1), usize::MAX).await;
    assert_names(
        &result.unwrap_err().detail,
        "storage.objects.get",
        "blobs/read",
    );

    model.services.set_trusted(false);
    let failure = probe_only(&*connector).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials);
    assert_names(
        &failure.detail,
        "roles/iam.workloadIdentityUser",
        "federated credential",
    );
}

/// Azure stores the blob `uploads/corp\ada/a` as `uploads/corp/ada/a`.
#[tokio::test]
async fn azure_rejects_identifier_with_backslash() {
    BucketModel::run(Cloud::Azure, async |model| {
        model.with_state(|bucket| {
            bucket.put("uploads/corp/ada/a");
        });
        let subjects = [identifiers(&[
            ("customerId", r"corp\ada"),
            ("email", "ada@example.org"),
        ])];
        let connector = connect(model, None);
        for failure in [
            erase(&*connector, &subjects)
                .await
                .unwrap()
                .remove(0)
                .unwrap_err(),
            probe(&*connector, &subjects, &[])
                .await
                .unwrap()
                .remove(0)
                .unwrap_err(),
            export_accepting(&*connector, &subjects[0], &PREFIXES)
                .await
                .unwrap_err(),
        ] {
            assert_eq!(failure.reason, FailureReason::Identifier, "{failure}");
        }
    })
    .await;
}

/// Listings do not show these locks, and the blobs stay readable.
#[tokio::test]
async fn azure_container_locks_block_the_erasure() {
    BucketModel::run(Cloud::Azure, async |model| {
        let policy =
            json!({"properties": {"immutabilityPeriodSinceCreationInDays": 90, "state": "Locked"}});
        for (properties, expected) in [
            (json!({"hasLegalHold": true}), "hold"),
            (
                json!({"hasImmutabilityPolicy": true, "immutabilityPolicy": policy}),
                "remain readable",
            ),
        ] {
            model.with_state(|bucket| {
                bucket.put(AVATAR);
                bucket
                    .settings
                    .insert(AZURE_CONTAINER_PATH, json!({"properties": properties}));
            });
            let failure = erase_and_probe(&*connect(model, Some(365)))
                .await
                .unwrap_err();
            assert_eq!(failure.reason, FailureReason::Refused);
            assert!(failure.detail.contains(expected), "{failure}");
        }
    })
    .await;
}
