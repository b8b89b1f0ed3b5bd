//! Tests the prediction of a fault's outcome.

use domicile_api::failover_drill::DrillFault;
use domicile_api::failover_drill::FaultKind::{
    self, ClusterLost, Frozen, HandOver, PodKilled, RegionLost, ZoneLost,
};
use domicile_api::labels;
use kube::ResourceExt;

use super::*;
use crate::drill::{RunEnd, affected_instances, end_after_start_timeout};

fn forecast(store: &PrivacyDataStore, kind: FaultKind) -> Result<String, String> {
    let fault = DrillFault {
        kind,
        ..DrillFault::default()
    };
    crate::drill::forecast(store, &fault).map_err(|error| error.to_string())
}

#[test]
fn names_failover_candidates() {
    let expected = Ok("consumers-2 takes over from consumers-1".to_owned());
    assert_eq!(forecast(&store(), PodKilled), expected);
    assert_eq!(forecast(&store(), HandOver), expected);
    let all_eligible = json!(["consumers-1/v1", "consumers-2/v2", "consumers-3/v3"]);
    let all_eligible = store_with(&[("/status/configuration/mayBePrimary", all_eligible)]);
    assert_eq!(
        forecast(&all_eligible, PodKilled),
        Ok("consumers-2 or consumers-3 takes over from consumers-1".to_owned())
    );
}

#[test]
fn fails_without_eligible_ready_standby() {
    let none_eligible = store_with(&[(
        "/status/configuration/mayBePrimary",
        json!(["consumers-1/v1"]),
    )]);
    for fault in [PodKilled, HandOver] {
        assert_eq!(
            forecast(&none_eligible, fault),
            Err("residency policy california-records does not permit promoting any standby outside us-west. Place another instance in \
             us-west, or permit a primary in a region that has a standby".to_owned())
        );
    }
    let unready = store_with(&[("/status/instances/1/ready", json!(false))]);
    assert_eq!(
        forecast(&unready, PodKilled),
        Err("failover from consumers-1 would not be possible: consumers-2 is eligible for promotion but is not ready".to_owned())
    );
}

#[test]
fn two_instance_outcome_depends_on_durability() {
    let takes_over = Ok("consumers-2 takes over from consumers-1".to_owned());
    assert_eq!(
        forecast(&two_instance_store("Preferred"), PodKilled),
        takes_over
    );
    let waits = "writes would block until consumers-1 recovers, because too few synchronous standbys would remain: add an instance, or \
     set spec.durability to Preferred";
    assert_eq!(
        forecast(&two_instance_store("Required"), PodKilled),
        Err(waits.to_owned())
    );
    // After a switchover, the old primary remains as a standby.
    assert_eq!(
        forecast(&two_instance_store("Required"), HandOver),
        takes_over
    );
}

#[test]
fn fails_without_synchronous_standby() {
    // With `Preferred` and no synchronous standby, a new primary would lack commits.
    let mut behind = two_instance_store("Preferred");
    let config = behind.status.as_mut().unwrap();
    let config = config.configuration.as_mut().unwrap();
    config.sync_members.clear();
    config.acks = 0;
    assert_eq!(
        forecast(&behind, PodKilled),
        Err("failover from consumers-1 would not be possible: only the primary is guaranteed to have every acknowledged commit".to_owned())
    );
}

#[test]
fn start_timeout_fails_run_if_store_would_not_survive() {
    let end_for = |store: &PrivacyDataStore, zone: Option<&str>| {
        let fault = DrillFault {
            kind: ZoneLost,
            zone: zone.map(str::to_owned),
            ..DrillFault::default()
        };
        end_after_start_timeout(store, &fault, vec!["consumers-2 lags".to_owned()])
    };
    let not_started = RunEnd::NeverStarted(vec!["consumers-2 lags".to_owned()]);
    // A standby could take over.
    assert_eq!(end_for(&store(), None), not_started);
    let mut lagging = two_instance_store("Preferred");
    let config = lagging.status.as_mut().unwrap();
    let config = config.configuration.as_mut().unwrap();
    config.sync_members.clear();
    config.acks = 0;
    assert_eq!(
        end_for(&lagging, None),
        RunEnd::NotSurvived("failover from consumers-1 would not be possible: only the primary is guaranteed to have every \
             acknowledged commit; consumers-2 lags".to_owned())
    );
    // The fault targets a zone other than the primary's.
    assert_eq!(end_for(&lagging, Some("us-west-2")), not_started);
    lagging
        .annotations_mut()
        .insert(labels::PAUSE_RECONCILIATION.to_owned(), "true".to_owned());
    assert_eq!(end_for(&lagging, None), not_started);
}

#[test]
fn fails_for_single_instance_or_missing_primary() {
    let voters = json!(["consumers-1/v1"]);
    let single = store_with(&[("/status/configuration/voters", voters)]);
    assert_eq!(
        forecast(&single, PodKilled),
        Err(
            "failover is not possible because consumers-1 is the only instance: add an instance to spec.placement"
                .to_owned()
        )
    );
    let mut new_store = store();
    new_store.status.as_mut().unwrap().configuration = None;
    assert_eq!(
        forecast(&new_store, HandOver),
        Err("store consumers has no primary yet".to_owned())
    );
}

#[test]
fn zone_or_region_fault_affects_all_instances_there() {
    let takes_over = Ok("consumers-2 takes over from consumers-1".to_owned());
    assert_eq!(forecast(&store(), Frozen), takes_over);
    assert_eq!(forecast(&store(), ZoneLost), takes_over);
    assert_eq!(
        forecast(&store(), RegionLost),
        Err("residency policy california-records does not permit promoting any standby outside us-west. Permit a primary in a region that \
         has a standby".to_owned())
    );
    let fault = |kind, zone: Option<&str>| DrillFault {
        kind,
        zone: zone.map(str::to_owned),
        ..DrillFault::default()
    };
    let affected = |fault: &DrillFault| {
        affected_instances(&store(), fault, "consumers-1").map_err(|error| error.to_string())
    };
    let region = ["consumers-1", "consumers-2"].map(str::to_owned).to_vec();
    assert_eq!(affected(&fault(RegionLost, None)), Ok(region));
    assert_eq!(
        affected(&fault(ZoneLost, Some("us-west-1"))),
        Ok(vec!["consumers-1".to_owned()])
    );
    assert_eq!(
        affected(&fault(ZoneLost, Some("us-west-2"))),
        Err("spec.fault targets us-west-2, but primary consumers-1 is in us-west-1".to_owned())
    );
}

/// Returns the sample store in three Kubernetes clusters, with its second instance named `second`.
fn multi_cluster_store(second: &str) -> PrivacyDataStore {
    let mut store = store_json();
    store["spec"]["clusters"] = json!([1, 101, 201].map(
        |first| json!({ "name": format!("c{first}"), "firstInstance": first, "placement": [] })
    ));
    store["status"]["configuration"]["mayBePrimary"] =
        store["status"]["configuration"]["voters"].clone();
    let text = store.to_string().replace("consumers-2", second);
    serde_json::from_str(&text.replace("consumers-3", "consumers-201")).unwrap()
}

#[test]
fn losing_a_cluster_requires_a_majority_in_other_clusters() {
    let spread = multi_cluster_store("consumers-101");
    for kind in [ClusterLost, ZoneLost, PodKilled] {
        assert_eq!(
            forecast(&spread, kind).unwrap(),
            "consumers-101 or consumers-201 takes over from consumers-1"
        );
    }
    for (store, kind, cause) in [
        (
            multi_cluster_store("consumers-2"),
            ClusterLost,
            "would not be possible",
        ),
        (store(), ClusterLost, "requires a store that spans"),
        (spread, RegionLost, "consumers-101 is also in us-west"),
    ] {
        let error = forecast(&store, kind).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}
