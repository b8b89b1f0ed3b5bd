//! Tests that a workflow is deleted only when no request is open or an administrator abandons the
//! open ones.

use kube::ResourceExt;

use super::super::child_names::is_child;
use super::super::ledger_summary::{LedgerState, LedgerSummary};
use super::super::step::Step;
use super::fake_cluster::FakeCluster;
use super::{cluster_with_requests, sample_cluster};
use crate::common::metadata::GATEWAY;
use crate::common::ownership::OwnershipStep;
use crate::common::ownership::tests::after_foreground_propagation;
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;

/// Returns whether gateways are running and all of them reject new requests.
fn gateways_are_draining(cluster: &FakeCluster) -> bool {
    let gateways = cluster.observed.pods.iter().filter(|p| {
        let component = p.labels().get(labels::COMPONENT);
        component.is_some_and(|c| c == GATEWAY)
    });
    let commands = gateways.map(|p| p.spec.as_ref().unwrap().containers[0].command.clone());
    let commands: Vec<Vec<String>> = commands.map(Option::unwrap_or_default).collect();
    let is_draining = |c: &Vec<String>| c.iter().any(|arg| arg == "--no-new-requests");
    !commands.is_empty() && commands.iter().all(is_draining)
}

#[test]
fn blocked_deletion_changes_nothing() {
    for (open, is_reachable) in [(2, true), (2, false), (0, false)] {
        let mut cluster = cluster_with_requests(open);
        cluster.ledger_reachable = is_reachable;
        cluster.tick();
        cluster.settle();
        cluster.delete_workflow();
        assert_eq!(cluster.planned_steps(), [""; 0], "{open} {is_reachable}");
    }
}

#[test]
fn gateways_restart_if_the_deletion_is_blocked_after_they_stopped() {
    for (open, is_reachable) in [(1, true), (0, false)] {
        let mut cluster = cluster_with_requests(0);
        cluster.settle();
        cluster.delete_workflow();
        let reconcile = |cluster: &mut FakeCluster| {
            for step in cluster.plan().steps {
                cluster.apply_step(&step);
            }
        };
        reconcile(&mut cluster);
        (cluster.ledger.open, cluster.ledger_reachable) = (open, is_reachable);
        cluster.tick();
        assert!(!cluster.has_frontends());
        reconcile(&mut cluster);

        // The pods do not exist yet, but would accept requests after the finalizer is removed.
        let mut unblocked = cluster.clone();
        unblocked.observed.ledger = LedgerState::Known(LedgerSummary::default());
        reconcile(&mut unblocked);
        assert!(!unblocked.observed.workflow.finalizers().is_empty());

        cluster.settle();
        assert!(cluster.has_frontends() && !gateways_are_draining(&cluster));
        assert!(!cluster.observed.workflow.finalizers().is_empty());
    }
}

#[test]
fn evicted_gateway_does_not_block_the_deletion() {
    let mut cluster = cluster_with_requests(0);
    cluster.settle();
    let running = cluster.observed.frontend_pod_count();
    let mut pods = cluster.observed.pods.iter_mut();
    let gateway = pods.find(|pod| pod.labels()[labels::COMPONENT] == GATEWAY);
    gateway.unwrap().status.get_or_insert_default().phase = Some("Failed".into());
    assert_eq!(cluster.observed.frontend_pod_count(), running - 1);
}

#[test]
fn draining_deletion_waits_for_open_requests_and_rejects_new_ones() {
    let mut cluster = cluster_with_requests(2);
    cluster.settle();
    cluster.drain_requests();
    assert!(cluster.plan().steps.is_empty(), "only a deletion drains");
    cluster.delete_workflow();
    cluster.settle();
    // Simulate the Deployment's rollout.
    cluster.observed.pods.clear();
    cluster.tick();
    cluster.settle();
    assert!(
        gateways_are_draining(&cluster),
        "gateways reject new requests but accept manual decisions"
    );
    assert!(
        cluster
            .observed
            .pods
            .iter()
            .any(|p| p.name_any().contains("worker"))
    );
    assert!(!cluster.observed.workflow.finalizers().is_empty());
    let (status, reason, message) = cluster.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::REQUESTS_OPEN)
    );
    assert!(
        message.contains(labels::ABANDON_REQUESTS) && message.contains("apply the workflow again"),
        "{message}"
    );
    // An unreachable ledger must not be treated as empty.
    cluster.ledger.open = 0;
    cluster.ledger_reachable = false;
    cluster.tick();
    cluster.settle();
    assert!(!cluster.observed.workflow.finalizers().is_empty());
    cluster.ledger_reachable = true;
    cluster.tick();
    cluster.settle();
    assert!(
        !cluster.has_frontends(),
        "gateways stop before the finalizer is removed"
    );
    cluster.tick();
    cluster.settle();
    assert!(cluster.observed.workflow.finalizers().is_empty());
    assert!(cluster.observed.gateway_binding.is_none());
    assert!(
        cluster.observed.stores["main"]
            .status
            .as_ref()
            .unwrap()
            .rights
            .is_empty()
    );
    assert!(
        cluster.observed.keys.is_some(),
        "the keys stay with the ledger"
    );
}

#[test]
fn abandon_annotation_allows_deletion_with_open_requests() {
    let mut cluster = cluster_with_requests(2);
    cluster.delete_workflow();
    cluster.update_workflow(|w| {
        w.annotations_mut()
            .insert(labels::ABANDON_REQUESTS.into(), "true".into());
    });
    let steps = cluster.plan().steps;
    assert!(matches!(steps.last(), Some(Step::RemoveFinalizer)));
    assert!(
        steps
            .iter()
            .any(|s| matches!(s, Step::WithdrawAccess { .. }))
    );
}

#[test]
fn deletes_workflow_that_never_served_or_lost_its_store() {
    let mut cluster = sample_cluster();
    cluster.ledger_reachable = false;
    cluster.settle();
    cluster.delete_workflow();
    cluster.settle();
    assert!(cluster.observed.workflow.finalizers().is_empty());
    let mut cluster = cluster_with_requests(2);
    cluster.delete_workflow();
    cluster.observed.stores.clear();
    cluster.settle();
    assert!(cluster.observed.workflow.finalizers().is_empty());
}

#[test]
fn namespace_deletion_relies_on_last_known_backlog() {
    for (open, finalized) in [(0, true), (2, false)] {
        let mut cluster = cluster_with_requests(open);
        cluster.settle();
        cluster.delete_workflow();
        cluster.observed.namespace_terminating = true;
        cluster.ledger_reachable = false;
        cluster.tick();
        cluster.settle();
        assert_eq!(
            cluster.observed.workflow.finalizers().is_empty(),
            finalized,
            "{open}"
        );
        if !finalized {
            let (status, reason, _) = cluster.condition(conditions::STALLED);
            assert_eq!(
                (status.as_str(), reason.as_str()),
                ("True", reasons::REQUESTS_OPEN)
            );
        }
    }
}

#[test]
fn restarted_operator_keeps_open_requests_of_a_namespace_that_has_lost_its_keys() {
    let mut cluster = cluster_with_requests(2);
    cluster.settle();
    cluster.delete_workflow();
    cluster.observed.namespace_terminating = true;
    (cluster.observed.ledger, cluster.observed.keys) = (LedgerState::Unread, None);
    assert!(cluster.plan().steps.is_empty());
}

#[test]
fn keeps_its_objects_until_it_may_be_finalized() {
    let mut cluster = cluster_with_requests(2);
    cluster.delete_workflow();
    cluster.settle();
    cluster.observed.ownership = after_foreground_propagation();
    let steps = cluster.plan().steps;
    assert!(
        matches!(
            steps[..],
            [
                Step::Ownership(OwnershipStep::CreateMarker),
                Step::Ownership(OwnershipStep::Adopt { .. })
            ]
        ),
        "{steps:?}"
    );
    cluster.update_workflow(|w| {
        let annotations = w.annotations_mut();
        annotations.insert(labels::ABANDON_REQUESTS.into(), "true".into());
    });
    let steps = cluster.plan().steps;
    assert!(
        matches!(
            steps[..],
            [
                Step::Withdraw { .. } | Step::WithdrawAccess { .. },
                ..,
                Step::Ownership(OwnershipStep::DeleteAnchor { .. }),
                Step::RemoveFinalizer
            ]
        ),
        "{steps:?}"
    );
}

#[test]
fn may_adopt_all_of_its_objects_except_the_keys() {
    let mut cluster = sample_cluster();
    cluster.update_workflow(|w| w.spec.desk = serde_json::from_str("{}").unwrap());
    cluster.settle();
    let observed = &cluster.observed;
    let children = observed.children.keys();
    let children = children.map(|(kind, name)| (kind.resource().kind, name));
    let proxy = format!("{}-rights-proxy", observed.workflow.name_any());
    let secrets = observed.secrets.keys().chain([&proxy]);
    let secrets = secrets.map(|n| ("Secret".to_owned(), n));
    let retained: Vec<&String> = children
        .chain(secrets)
        .filter(|(kind, name)| !is_child(&observed.workflow, kind, name))
        .map(|(_, name)| name)
        .collect();
    assert_eq!(
        retained,
        [&format!("{}-rights-keys", observed.workflow.name_any())]
    );
}
