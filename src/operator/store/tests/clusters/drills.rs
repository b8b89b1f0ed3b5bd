//! Tests that a failover drill in another cluster holds back local disruptions.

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
