//! Tests the conditions of a workflow whose current rules no worker has checked.

use std::time::{Duration, Instant};

use super::super::scaling::rule_checks::RuleCheckSchedule;
use super::fake_cluster::FakeCluster;
use super::{sample_cluster, settled_cluster};
use domicile_api::conditions::{READY, RULES_COMPLETE, TARGETS_READY, reasons};
use domicile_requests::model::{Finding, PENDING_GRANT, Severity};
use domicile_rules::scaling::PoolState;
use serde_json::{from_value, json};

fn min_workers(cluster: &FakeCluster) -> u32 {
    let mut pools = [PoolState::default()];
    RuleCheckSchedule::default().keep_workers(
        &cluster.observed.workflow,
        &mut pools,
        Instant::now(),
    );
    pools[0].min
}

fn change_rules(cluster: &mut FakeCluster) {
    cluster.checks_rules = false;
    cluster.update_workflow(|workflow| {
        let target = workflow.spec.targets[0].postgresql.as_mut().unwrap();
        target.erase[0].table = "clients".into();
    });
}

#[test]
fn new_workflow_starts_a_worker_and_waits_for_its_check() {
    let mut cluster = sample_cluster();
    cluster.checks_rules = false;
    let vendor = json!({"name": "vendor", "type": "Manual", "manual": {
        "kinds": ["deletion"], "identifiers": [cluster.observed.workflow.spec.identifiers[0]],
        "owner": "support", "instructions": "Delete the user.",
    }});
    cluster.update_workflow(|workflow| workflow.spec.targets.push(from_value(vendor).unwrap()));
    cluster.settle();
    assert_eq!(cluster.condition(READY).0, "True");
    for kind in [TARGETS_READY, RULES_COMPLETE] {
        let (status, reason, message) = cluster.condition(kind);
        assert_eq!([&*status, &*reason], ["Unknown", reasons::RULES_UNCHECKED]);
        assert!(message.contains("accounts") && !message.contains("vendor"));
    }
    assert_eq!(min_workers(&cluster), 1);

    cluster.checks_rules = true;
    cluster.tick();
    cluster.settle();
    for kind in [TARGETS_READY, RULES_COMPLETE] {
        assert_eq!(cluster.condition(kind).0, "True");
    }
    assert_eq!(min_workers(&cluster), 0);
}

#[test]
fn check_of_earlier_rules_does_not_count_even_before_the_config_map_changes() {
    let mut cluster = settled_cluster();
    change_rules(&mut cluster);
    cluster.write_status(&cluster.plan());
    assert_eq!(cluster.condition(TARGETS_READY).0, "Unknown");
}

#[test]
fn failed_check_is_repeated_with_growing_pauses_until_it_passes() {
    const STARTUP_SECONDS: u64 = 200;
    let mut cluster = settled_cluster();
    let finding = Finding::new(Severity::Blocking, PENDING_GRANT);
    cluster.ledger.findings.insert(("accounts".into(), finding));
    cluster.settle();
    let (mut schedule, start) = (RuleCheckSchedule::default(), Instant::now());
    let mut changes = vec![0];
    for second in 0..1000 {
        let is_scaled_up = changes.len() % 2 == 1;
        let mut pools = [PoolState {
            ready: u32::from(
                is_scaled_up && second >= changes[changes.len() - 1] + STARTUP_SECONDS,
            ),
            ..PoolState::default()
        }];
        let now = start + Duration::from_secs(second);
        schedule.keep_workers(&cluster.observed.workflow, &mut pools, now);
        if (pools[0].min == 1) != is_scaled_up {
            changes.push(second);
        }
    }
    assert_eq!(changes, [0, 290, 410, 700, 940]);

    cluster.ledger.findings.clear();
    cluster.settle();
    assert_eq!(min_workers(&cluster), 0);
}

#[test]
fn corrected_rules_start_a_worker_despite_the_earlier_finding() {
    let mut cluster = settled_cluster();
    let finding = Finding::new(Severity::Blocking, "there is no table");
    cluster.ledger.findings.insert(("accounts".into(), finding));
    cluster.tick();
    change_rules(&mut cluster);
    cluster.settle();
    assert_eq!(cluster.condition(TARGETS_READY).0, "False");
    assert_eq!(min_workers(&cluster), 1);
}
