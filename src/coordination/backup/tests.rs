use std::sync::Arc;

use serde_json::{from_value, json};

use super::*;
use crate::Document;
use crate::view::tests::store_in;

#[derive(Default)]
struct Clusters(Arc<Document>);

impl Clusters {
    fn transact<R>(&mut self, local: &str, change: impl FnOnce(&mut ClusterView) -> R) -> R {
        let mut names = ["a", "b", "c"];
        names.sort_by_key(|name| *name != local);
        let connected = names.map(String::from).into();
        let mut view = ClusterView::new(&store_in(&names), self.0.clone(), connected);
        view.join();
        let result = change(&mut view);
        self.0 = view.document().clone();
        result
    }

    fn agree(&mut self, local: &str, state: &LocalBackupState) -> Option<BackupAgreement> {
        self.transact(local, |view| agree(view, state).unwrap())
    }
}

/// Returns a cluster whose bucket, schedule and recovery recipient are all `value`.
fn configured(value: &str, keep_days: i32) -> LocalBackupState {
    let spec = json!({ "locationRef": { "name": value }, "schedule": value, "recoveryRecipient": value, "keepDays": keep_days });
    LocalBackupState {
        declaration: from_value(json!({ "spec": spec, "bucket": value })).unwrap(),
        ..LocalBackupState::default()
    }
}

fn archiving() -> LocalBackupState {
    let mut state = configured("old", 14);
    state.declaration.uploads_to = Some("old".into());
    state.declaration.archive.id = "existing".into();
    state.declaration.archive_in_use = true;
    state.instances = Some(InstanceSettings::default());
    state
}

#[test]
fn existing_archive_continues_although_a_new_cluster_declares_first() {
    let mut clusters = Clusters::default();
    assert_eq!(clusters.agree("a", &configured("new", 14)), None);
    let agreement = clusters.agree("c", &archiving()).unwrap();
    assert_eq!(agreement.archive.id, "existing");
    assert_eq!(agreement.bucket.as_deref(), Some("old"));
    assert!(!agreement.suspended);
    assert_eq!(clusters.agree("a", &configured("new", 14)), Some(agreement));
}

#[test]
fn suspended_archive_continues_and_keeps_its_journal_key() {
    let (mut clusters, mut suspended) = (Clusters::default(), archiving());
    (suspended.declaration.spec, suspended.declaration.uploads_to) = (None, None);
    assert_eq!(clusters.agree("c", &suspended), None);
    for cluster in ["a", "b"] {
        clusters.agree(cluster, &LocalBackupState::default());
    }
    let agreement = clusters.agree("c", &suspended).unwrap();
    assert_eq!(agreement.archive.id, "existing");
    assert!(agreement.suspended && agreement.instances.is_some());
}

#[test]
fn settings_follow_the_majority_and_retention_the_maximum() {
    let mut clusters = Clusters::default();
    clusters.agree("a", &archiving());
    for (cluster, applied, expected) in [
        ("b", configured("new", 30), configured("old", 30)),
        ("c", configured("new", 1), configured("new", 30)),
        ("b", configured("third", 1), configured("new", 14)),
        ("a", configured("new", 1), configured("new", 1)),
    ] {
        let agreement = clusters.agree(cluster, &applied).unwrap();
        assert_eq!(agreement.spec, expected.declaration.spec);
        assert_eq!(agreement.bucket, expected.declaration.bucket);
    }
}

#[test]
fn only_a_majority_disables_backups_and_erasures_are_still_recorded() {
    let (mut clusters, disabled) = (Clusters::default(), LocalBackupState::default());
    clusters.agree("a", &archiving());
    assert!(!clusters.agree("b", &disabled).unwrap().suspended);
    clusters.agree("c", &disabled);
    let agreement = clusters.agree("a", &archiving()).unwrap();
    assert!(agreement.spec.is_none() && agreement.suspended && agreement.instances.is_some());
}

#[test]
fn latest_restore_test_of_any_cluster_counts() {
    let tested = |at: &str| LocalBackupState {
        last_test: from_value(json!({ "finishedAt": at, "passed": true })).unwrap(),
        ..archiving()
    };
    let (older, newer) = (
        tested("2026-11-21T00:00:00Z"),
        tested("2026-11-22T00:00:00Z"),
    );
    let mut clusters = Clusters::default();
    clusters.agree("a", &older);
    clusters.agree("b", &newer);
    assert_eq!(
        clusters.agree("a", &older).unwrap().last_test,
        newer.last_test
    );
}

#[test]
fn cluster_that_can_list_the_bucket_leads() {
    let mut clusters = Clusters::default();
    for (cluster, can_list, expected) in [
        ("a", false, true),
        ("b", false, false),
        ("b", true, true),
        ("a", false, false),
    ] {
        clusters.transact(cluster, |view| {
            view.declare(CANDIDATE_RECORD, &can_list).unwrap();
            assert_eq!(leads(view), Ok(expected), "{cluster} {can_list}");
        });
    }
}
