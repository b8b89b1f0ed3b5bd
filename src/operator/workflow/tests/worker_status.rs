//! Tests of the ownership of worker replica counts, and of how scaling appears in the status.

use std::collections::HashMap;
use std::time::Duration;

use super::*;
use crate::workflow::scaling::blockers::{Blocker, Blockers};
use crate::workflow::scaling::scale::ScaleOutcome;
use crate::workflow::scaling::state::{PoolScalingState, ScalingReport, WorkflowScalingState};
use domicile_rules::scaling::{
    BacklogError, DeadlineForecast, DesiredWorkers, LateSteps, PoolState, ScalingDriver,
    ScalingReason,
};

fn scaling_report(workers: u32, outcome: ScaleOutcome) -> ScalingReport {
    let pool = PoolScalingState {
        observed: PoolState {
            region: "us-west".into(),
            ..PoolState::default()
        },
        desired: DesiredWorkers {
            region: "us-west".into(),
            workers,
            needed: Some(workers),
            reason: ScalingReason::Backlog(ScalingDriver::Idle),
        },
        outcome,
    };
    ScalingReport {
        state: WorkflowScalingState {
            pools: vec![pool],
            forecast: Some(DeadlineForecast::default()),
            blockers: Some(Blockers::new()),
            backlog_error: None,
        },
        reasons: HashMap::from([("us-west".to_owned(), "since".to_owned())]),
    }
}

pub(super) fn set_scaling_report(
    cluster: &mut FakeCluster,
    change: impl FnOnce(&mut ScalingReport),
) {
    let mut report = scaling_report(5, ScaleOutcome::Applied);
    change(&mut report);
    cluster.observed.scaling = Some(report);
    cluster.settle();
}

/// Returns `spec.replicas` of the us-west worker Deployment.
fn west_replicas(cluster: &mut FakeCluster) -> &mut Value {
    let name = names::worker("consumers", "us-west");
    let deployment = cluster
        .observed
        .children
        .get_mut(&(ChildKind::Deployment, name));
    &mut deployment.unwrap().data["spec"]["replicas"]
}

#[test]
fn pool_starts_at_min_and_reconcile_keeps_its_replicas() {
    let mut cluster = settled_cluster();
    assert_eq!(*west_replicas(&mut cluster), 2);
    *west_replicas(&mut cluster) = json!(7);
    // Change another field of the Deployment.
    cluster.update_workflow(|w| w.spec.workers.priority_class_name = Some("high".into()));
    cluster.settle();
    assert_eq!(*west_replicas(&mut cluster), 7);
}

#[test]
fn status_reports_desired_workers_and_reason() {
    let mut cluster = settled_cluster();
    set_scaling_report(&mut cluster, |_| {});
    assert_eq!(cluster.condition(conditions::SCALED).0, "True");
    assert_eq!(cluster.condition(conditions::DEADLINES_FEASIBLE).0, "True");
    let status = cluster.observed.workflow.status.clone().unwrap();
    let west = status.pools.iter().find(|p| p.region == "us-west").unwrap();
    assert_eq!(
        (west.desired, west.reason.as_deref()),
        (Some(5), Some("since"))
    );
}

#[test]
fn reports_external_scaling_until_operator_takes_over() {
    let mut cluster = settled_cluster();
    let autoscaler = ScaleOutcome::ManagedBy("kube-controller-manager".into());
    set_scaling_report(&mut cluster, |t| *t = scaling_report(5, autoscaler.clone()));
    let (status, reason, message) = cluster.condition(conditions::SCALED);
    assert_eq!((&*status, &*reason), ("False", reasons::SET_ELSEWHERE));
    assert!(message.contains("an autoscaler controls") && message.contains(labels::TAKE_REPLICAS));
    cluster.update_workflow(|w| {
        w.annotations_mut()
            .insert(labels::TAKE_REPLICAS.into(), "us-west".into());
    });
    cluster.settle();
    let has_annotation = |w: &FakeCluster| {
        let annotations = w.observed.workflow.annotations();
        annotations.contains_key(labels::TAKE_REPLICAS)
    };
    assert!(has_annotation(&cluster), "the takeover is not complete yet");
    set_scaling_report(&mut cluster, |_| {});
    assert!(!has_annotation(&cluster));
}

#[test]
fn reports_projected_late_requests_with_remedy() {
    let mut cluster = settled_cluster();
    let late = |steps, more_until| DeadlineForecast {
        late: LateSteps {
            projected: steps,
            scale_up_by: more_until,
            ..LateSteps::default()
        },
        target: Some("accounts".into()),
        ..DeadlineForecast::default()
    };
    set_scaling_report(&mut cluster, |t| {
        t.state.forecast = Some(late(30, Some(1_800_000_000.0)));
    });
    let (status, reason, message) = cluster.condition(conditions::DEADLINES_FEASIBLE);
    assert_eq!((&*status, &*reason), ("False", reasons::TOO_FEW_WORKERS));
    assert!(
        message.contains("raise max") && message.contains("2027-01-15"),
        "{message}"
    );
    let backlog = cluster.observed.workflow.status.clone().unwrap().backlog;
    assert_eq!(backlog.unwrap().projected_late, 30);
    set_scaling_report(&mut cluster, |t| t.state.forecast = Some(late(3, None)));
    let (_, _, message) = cluster.condition(conditions::DEADLINES_FEASIBLE);
    assert!(message.contains("extend"), "{message}");
    // An overdue request does not hide the forecast.
    cluster.ledger.overdue = 1;
    set_scaling_report(&mut cluster, |t| t.state.forecast = Some(late(3, None)));
    let (_, reason, message) = cluster.condition(conditions::DEADLINES_FEASIBLE);
    assert_eq!(reason, reasons::TOO_FEW_WORKERS);
    assert!(
        message.contains("are past") && message.contains("others will miss"),
        "{message}"
    );
    let backlog = cluster.observed.workflow.status.clone().unwrap().backlog;
    assert_eq!(backlog.unwrap().projected_late, 4);
    // More workers do not help if the target is failing.
    set_scaling_report(&mut cluster, |t| {
        t.state.forecast = Some(DeadlineForecast {
            target_failing: true,
            ..late(3, None)
        });
    });
    let (_, reason, _) = cluster.condition(conditions::DEADLINES_FEASIBLE);
    assert_eq!(reason, reasons::TARGET_FAILS);
}

#[test]
fn deadlines_are_not_feasible_while_requests_are_blocked() {
    let mut cluster = cluster_with_requests(1000);
    let report = |cluster: &mut FakeCluster, blockers: &[Blocker]| {
        let blockers = blockers.iter().map(|b| (b.clone(), Duration::ZERO));
        set_scaling_report(cluster, |t| t.state.blockers = Some(blockers.collect()));
        cluster.condition(conditions::DEADLINES_FEASIBLE)
    };
    let blockers = [
        Blocker::RequestsFail("accounts".into()),
        Blocker::TargetFails("sessions".into()),
    ];
    let (status, reason, message) = report(&mut cluster, &blockers);
    assert_eq!((&*status, &*reason), ("False", reasons::TARGET_FAILS));
    assert_eq!(
        message,
        "open requests cannot complete, because target sessions is failing for all requests: fix the cause in the TargetsReady condition"
    );
    let (status, reason, message) = report(&mut cluster, &blockers[..1]);
    assert_eq!((&*status, &*reason), ("Unknown", reasons::REQUESTS_FAIL));
    assert!(message.contains("target accounts"), "{message}");
    assert_eq!(report(&mut cluster, &[]).0, "True");
    set_scaling_report(&mut cluster, |t| t.state.blockers = None);
    assert_eq!(
        cluster.condition(conditions::DEADLINES_FEASIBLE).0,
        "Unknown"
    );
    // An overdue request is certain, and does not hide a blocker that is certain too.
    cluster.ledger.overdue = 1;
    assert_eq!(report(&mut cluster, &blockers[..1]).1, reasons::OVERDUE);
    let (_, reason, message) = report(&mut cluster, &blockers);
    assert_eq!(reason, reasons::TARGET_FAILS);
    assert!(message.contains("are past"), "{message}");
}

#[test]
fn takes_over_one_region_while_another_stays_external() {
    let mut cluster = settled_cluster();
    let two_pools = |west: ScaleOutcome| {
        let mut report = scaling_report(5, west);
        let mut east = scaling_report(1, ScaleOutcome::ManagedBy("kubectl".into()));
        east.state.pools[0].desired.region = "us-east".into();
        report.state.pools.append(&mut east.state.pools);
        report
    };
    cluster.update_workflow(|w| {
        w.annotations_mut()
            .insert(labels::TAKE_REPLICAS.into(), "us-west".into());
    });
    let has_annotation = |w: &FakeCluster| {
        let annotations = w.observed.workflow.annotations();
        annotations.contains_key(labels::TAKE_REPLICAS)
    };
    set_scaling_report(&mut cluster, |t| {
        *t = two_pools(ScaleOutcome::RecommendOnly);
    });
    assert!(has_annotation(&cluster), "the takeover was not applied");
    set_scaling_report(&mut cluster, |t| *t = two_pools(ScaleOutcome::Applied));
    assert!(!has_annotation(&cluster));
}

#[test]
fn reports_connection_shortage_with_remedy() {
    let mut cluster = settled_cluster();
    set_scaling_report(&mut cluster, |t| {
        t.state.pools[0].desired.reason = ScalingReason::ConnectionLimit(ScalingDriver::Idle);
    });
    let (status, reason, message) = cluster.condition(conditions::SCALED);
    assert_eq!((&*status, &*reason), ("False", reasons::NO_CONNECTIONS));
    assert!(message.contains("max_connections") && message.contains("us-west"));
}

#[test]
fn keeps_desired_count_without_scaling_decision() {
    let mut cluster = settled_cluster();
    set_scaling_report(&mut cluster, |_| {});
    cluster.observed.scaling = None;
    cluster.settle();
    let status = cluster.observed.workflow.status.clone().unwrap();
    let west = status.pools.iter().find(|p| p.region == "us-west").unwrap();
    assert_eq!((west.desired, west.needed), (Some(5), None));
}

#[test]
fn reports_unknown_demand_although_ledger_is_reachable() {
    let mut cluster = settled_cluster();
    set_scaling_report(&mut cluster, |t| {
        t.state.backlog_error = Some(BacklogError::Stale);
        t.state.forecast = None;
    });
    let (status, reason, _) = cluster.condition(conditions::BACKLOG_KNOWN);
    assert_eq!((&*status, &*reason), ("False", reasons::DEMAND_UNKNOWN));
    assert_eq!(
        cluster.condition(conditions::DEADLINES_FEASIBLE).0,
        "Unknown"
    );
}

#[test]
fn workflow_is_not_ready_while_a_full_volume_stops_its_ledger() {
    let mut cluster = settled_cluster();
    let ledger = cluster.observed.workflow.spec.ledger_ref.name.clone();
    let mut ready = |available: &str| {
        cluster.update_store(&ledger, |store| {
            let status = store.status.as_mut().unwrap();
            status.instances[0].volume_full = Some(true);
            status.conditions = serde_json::from_value(json!([{
                "type": "Available", "status": available, "reason": "VolumeFull", "message": "m",
                "lastTransitionTime": "2026-11-22T12:00:00Z",
            }]))
            .unwrap();
        });
        cluster.settle();
        cluster.condition(conditions::READY)
    };
    let (status, reason, message) = ready("False");
    assert_eq!((&*status, &*reason), ("False", reasons::VOLUME_FULL));
    assert!(message.contains("spec.storage.size"), "{message}");
    // An instance with space has taken over.
    assert_eq!(ready("True").0, "True");
}
