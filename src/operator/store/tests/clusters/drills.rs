//! Tests that a failover drill in another cluster holds back local disruptions.

use domicile_api::conditions::READY;
use domicile_coordination::ClusterView;
use jiff::Timestamp;
use kube::ResourceExt;
use serde_json::json;

use super::{report_remote_instances, world_in_cluster};
use crate::coordination::CoordinationError;

#[test]
fn an_open_run_blocks_rolling_updates_and_evictions_until_it_expires() {
    let mut east = world_in_cluster("us-east");
    report_remote_instances(&mut east, "consumers-1", true);
    east.settle();
    let before = east.observed.workload.pods[0].uid();
    let mut view = ClusterView::local_only(&east.observed.store);
    let run = json!({
        "name": "drill-0badf00d", "drill": "d", "specDigest": "", "coordinator": "us-west", "drillUids": {},
        "phase": "Loading", "endsAt": "1970-01-01T00:04:01Z",
    });
    view.set_shared("drill-run", &run).unwrap();
    east.update_store(|s| s.spec.postgres.image = "postgres:17.9".into());
    east.set_node_maintenance("true");
    // Both seconds are in the local time slot. `NotRead` follows a restart of the operator.
    for (clusters, second, is_blocked) in [
        (Err(CoordinationError::NotRead), 240, true),
        (Ok(view.clone()), 240, true),
        (Ok(view), 241, false),
    ] {
        east.observed.clusters = clusters;
        east.now = Timestamp::from_second(second).unwrap();
        east.settle();
        assert_eq!(east.observed.workload.pods[0].uid() == before, is_blocked);
        assert_eq!(east.min_available() == 1, is_blocked);
    }
}

#[test]
fn a_held_update_names_the_drill_and_requires_a_valid_lease() {
    let run = |phase: &str, ends_at: &str| {
        json!({
            "name": "drill-0badf00d", "drill": "d", "specDigest": "", "coordinator": "us-west", "drillUids": {},
            "phase": phase, "endsAt": ends_at,
        })
    };
    let (valid, expired) = ("1970-01-01T00:04:01Z", "1970-01-01T00:04:00Z");
    for (record, cause) in [
        (
            run("Loading", valid),
            Some("FailoverDrill d in cluster us-west"),
        ),
        (json!({ "endsAt": valid }), Some("a failover drill")),
        (run("FromNewerRelease", expired), None),
        (run("Loading", "never"), None),
    ] {
        let mut east = world_in_cluster("us-east");
        report_remote_instances(&mut east, "consumers-1", true);
        east.settle();
        let before = east.observed.workload.pods[0].uid();
        let mut view = ClusterView::local_only(&east.observed.store);
        view.set_shared("drill-run", &record).unwrap();
        east.observed.clusters = Ok(view);
        east.update_store(|s| s.spec.postgres.image = "postgres:17.9".into());
        east.now = Timestamp::from_second(240).unwrap();
        east.settle();
        let is_held = east.observed.workload.pods[0].uid() == before;
        assert_eq!(is_held, cause.is_some(), "{record}");
        let message = east.condition(READY).2;
        assert!(
            cause.is_none_or(|cause| message.contains(cause)),
            "{message}"
        );
    }
}
