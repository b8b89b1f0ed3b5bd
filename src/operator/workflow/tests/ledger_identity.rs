//! Tests that legal holds are not lost together with a workflow or its ledger.

use kube::ResourceExt;

use super::fake_cluster::FakeCluster;
use super::{cluster_with_requests, workflow_config};
use domicile_api::conditions::{READY, reasons};
use domicile_api::labels;

fn initialize_ledger_store(cluster: &mut FakeCluster, system_identifier: &str) {
    let name = cluster.observed.workflow.spec.ledger_ref.name.clone();
    cluster.update_store(&name, |store| {
        store.status.get_or_insert_default().system_identifier = Some(system_identifier.into());
    });
    cluster.settle();
}

#[test]
fn another_ledger_suspends_erasures_until_the_loss_is_accepted() {
    let is_accepted = |cluster: &FakeCluster| {
        workflow_config(cluster)
            .ledger_replacement
            .map(|r| r.accepted)
    };
    let mut cluster = cluster_with_requests(1);
    initialize_ledger_store(&mut cluster, "1");
    assert_eq!(is_accepted(&cluster), None);

    initialize_ledger_store(&mut cluster, "2");
    for (confirmation, expected) in [("true", false), ("1", true)] {
        cluster.update_workflow(|w| {
            w.annotations_mut()
                .insert(labels::ACCEPT_LOST_LEDGER.into(), confirmation.into());
        });
        cluster.settle();
        assert_eq!(is_accepted(&cluster), Some(expected));
        assert_eq!(
            cluster.condition(READY).1 == reasons::LEDGER_REPLACED,
            !expected
        );
    }
}

#[test]
fn legal_hold_blocks_the_deletion_of_its_workflow() {
    let mut cluster = cluster_with_requests(0);
    cluster.ledger.has_holds = true;
    cluster.tick();
    cluster.settle();
    cluster.delete_workflow();
    assert_eq!(cluster.planned_steps(), [""; 0]);
}
