use serde_json::{from_value, json};

use super::*;
use crate::backup::store::inventory::{BackupInventory, UndecryptableBackups};
use crate::common::bucket_credentials::{ResolvedCredentials, bucket_folder};
use domicile_api::privacy_data_store::Witness;
use domicile_shared::target_error::FailureReason;

/// A departure from a leader that holds all keys and has just listed an empty bucket.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Given {
    Follower,
    Annotated(&'static str),
    ListingFails,
    ListingCached,
    UndeclaredCluster,
    KeysIncomplete,
    KeysJustCreated,
    Undecryptable,
    EscrowFails,
    PruningFailed,
    BucketChangedMeanwhile,
    SpecChangedMeanwhile,
    CatalogChangedMeanwhile,
}
use Given::*;

struct Decisions {
    agreed: BackupAgreement,
    prune_window_start: Option<Timestamp>,
    may_test: bool,
    problem: Option<Problem>,
    removes_annotation: bool,
}

fn decide(given: &[Given]) -> Decisions {
    let has = |case| given.contains(&case);
    let now: Timestamp = "2026-11-30T12:00:00Z".parse().unwrap();
    let mut store: PrivacyDataStore = from_value(json!({
        "metadata": { "name": "s" },
        "spec": {
            "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "placement": [],
            "backup": { "locationRef": { "name": "l" }, "keepDays": 7, "schedule": "0 2 * * *" },
        },
        "status": { "instances": [{ "name": "s-1", "role": "Primary", "ready": true }] },
    }))
    .unwrap();
    for case in given {
        if let Annotated(value) = *case {
            store
                .annotations_mut()
                .insert(labels::BACKUP.into(), value.into());
        }
    }
    let mut view = ClusterView::local_only(&store);
    if !has(Follower) {
        view.declare(backup::CANDIDATE_RECORD, &true).unwrap();
    }
    let shared = SharedBackups {
        local: Default::default(),
        agreement: BackupAgreement::default(),
        clusters: [(
            "east".into(),
            (!has(UndeclaredCluster)).then(Default::default),
        )]
        .into(),
        view,
    };
    let bucket: Witness = from_value(json!({ "s3": { "bucket": "b" } })).unwrap();
    let target = BackupTarget {
        folder: bucket_folder(&bucket.bucket(), "s/"),
        credentials: ResolvedCredentials {
            access: Default::default(),
            versions: Vec::new(),
        },
        region: "r".into(),
        problem: None,
        observed: Default::default(),
    };
    let mut catalog = BackupCatalog::default();
    catalog.prune_error = has(PruningFailed).then(|| "pruning".into());
    catalog.inventory = Some(BackupInventory {
        undecryptable: has(Undecryptable).then_some(UndecryptableBackups {
            count: 1,
            from: now,
            to: now,
        }),
        oldest_backup: Some(now),
        ..BackupInventory::default()
    });
    let observed = ObservedBackups {
        store: &store,
        spec: store.spec.backup.as_ref().unwrap(),
        target: &target,
        shared: &shared,
        clusters: ClusterHealth {
            store: &store,
            shared: &shared,
        },
        catalog: &catalog,
        refreshed: match has(ListingFails) {
            true => Err(TargetError::new(FailureReason::Timeout, "listing")),
            false => Ok(RefreshResult {
                progress: BaseBackupProgress::default(),
                fully_listed: !has(ListingCached),
            }),
        },
        escrow_error: has(EscrowFails).then(|| "escrow".into()),
        has_all_keys: !has(KeysIncomplete),
        keys_created_at: if has(KeysJustCreated) {
            now
        } else {
            Timestamp::UNIX_EPOCH
        },
        recipients: [("2026-11-30".into(), "key".into())].into(),
        now,
    };
    let mut agreed = BackupAgreement {
        bucket: has(BucketChangedMeanwhile).then(|| "other".into()),
        spec: has(SpecChangedMeanwhile).then(|| observed.spec.clone()),
        catalog_revision: has(CatalogChangedMeanwhile).into(),
        ..BackupAgreement::default()
    };
    let mut status = BackupStatus::default();
    let leads = observed.merge_proposal(&observed.propose(&status), &shared.view, &mut agreed);
    let plan = observed.plan(&status, leads.unwrap(), &agreed);
    status.wanted.clone_from(&agreed.wanted);
    let may_test = plan.restore_test.is_some();
    Decisions {
        agreed,
        prune_window_start: plan.prune_window_start,
        may_test,
        problem: plan.bucket_problem,
        removes_annotation: observed.handled_annotation(&status, may_test).is_some(),
    }
}

fn prunes(given: &[Given]) -> bool {
    decide(given).prune_window_start.is_some()
}

#[test]
fn keys_outlive_keep_days_by_one_backup_interval() {
    let start = decide(&[]).prune_window_start.unwrap();
    assert_eq!(retention::format_day(start), "2026-11-22");
}

#[test]
fn pruning_needs_a_full_listing_and_the_current_retention_of_all_clusters() {
    for case in [
        ListingFails,
        ListingCached,
        UndeclaredCluster,
        BucketChangedMeanwhile,
        SpecChangedMeanwhile,
    ] {
        assert!(!prunes(&[case]), "{case:?}");
        assert!(!prunes(&[case, Follower, Annotated("forget")]), "{case:?}");
    }
}

#[test]
fn other_failures_do_not_keep_expired_backups() {
    assert!(prunes(&[EscrowFails, PruningFailed, KeysIncomplete]));
}

#[test]
fn follower_prunes_only_to_forget_and_with_all_keys() {
    assert!(prunes(&[Follower, Annotated("forget")]));
    assert!(!prunes(&[Follower]));
    assert!(!prunes(&[Follower, Annotated("forget"), KeysIncomplete]));
}

#[test]
fn base_backup_needs_a_current_listing_and_settled_keys() {
    let requests = |given: &[Given]| decide(given).agreed.wanted.is_some();
    assert!(requests(&[KeysJustCreated, KeysIncomplete]));
    assert!(requests(&[Undecryptable]));
    assert!(!requests(&[Undecryptable, KeysJustCreated]));
    assert!(!requests(&[Undecryptable, KeysIncomplete]));
    assert!(!requests(&[Follower]));
    assert!(requests(&[Follower, Annotated("now")]));
    for case in [
        ListingFails,
        BucketChangedMeanwhile,
        CatalogChangedMeanwhile,
    ] {
        assert!(!requests(&[case, Annotated("now")]), "{case:?}");
    }
}

#[test]
fn only_the_leader_publishes_the_oldest_day_and_only_if_retention_is_known() {
    let oldest_day = |given: &[Given]| decide(given).agreed.instances.map(|i| i.oldest_day);
    assert_eq!(oldest_day(&[]), Some(Some("2026-11-30".into())));
    assert_eq!(oldest_day(&[UndeclaredCluster]), Some(None));
    assert_eq!(oldest_day(&[Follower]), None);
}

#[test]
fn restore_test_runs_in_the_leader_or_on_request() {
    assert!(decide(&[]).may_test);
    assert!(decide(&[Follower, Annotated("drill")]).may_test);
    for case in [Follower, ListingFails, KeysIncomplete] {
        assert!(!decide(&[case]).may_test, "{case:?}");
    }
}

#[test]
fn reports_the_failure_of_the_earliest_step() {
    let message = |given: &[Given]| decide(given).problem.unwrap().message;
    assert_eq!(
        message(&[ListingFails, PruningFailed]),
        "BackupLocation l: listing"
    );
    assert_eq!(message(&[EscrowFails, PruningFailed]), "escrow");
    assert_eq!(message(&[PruningFailed]), "pruning");
    assert_eq!(decide(&[PruningFailed, Follower]).problem, None);
}

#[test]
fn annotation_stays_until_its_request_is_complete() {
    for (value, obstacle) in [
        ("now", ListingFails),
        ("drill", KeysIncomplete),
        ("forget", Undecryptable),
    ] {
        assert!(decide(&[Annotated(value)]).removes_annotation, "{value}");
        assert!(
            !decide(&[Annotated(value), obstacle]).removes_annotation,
            "{value}"
        );
    }
}
