//! Tests which plans may be executed without reading the store's objects again.

use super::world::{NOW, World, node, sample_world};
use crate::store::cached_check::{PendingWork, pending_work};
use domicile_api::conditions::{self, ConditionDraft, reasons};

fn work_after(change: impl FnOnce(&mut World)) -> PendingWork {
    let mut world = sample_world();
    world.settle();
    let mut plan = world.plan();
    plan.draft.conditions.push(ConditionDraft::new(
        conditions::ATTESTED,
        true,
        reasons::AS_SPECIFIED,
        "",
    ));
    world.write_status(&plan);
    change(&mut world);
    let plan = world.plan();
    pending_work(&world.observed.store, &plan, &plan.draft, NOW)
}

#[test]
fn caches_suffice_for_failed_pods() {
    assert_eq!(work_after(|_| {}), PendingWork::Nothing);
    assert_eq!(
        work_after(|w| drop(w.observed.workload.pods.remove(0))),
        PendingWork::MissingPods
    );
    assert_eq!(
        work_after(|w| w.observed.workload.pods[0].status = None),
        PendingWork::Health
    );
}

#[test]
fn volumes_residency_and_spec_changes_need_live_reads() {
    let changes: [fn(&mut World); 4] = [
        |w| {
            drop((
                w.observed.workload.pods.pop(),
                w.observed.workload.pvcs.pop(),
            ));
        },
        |w| w.observed.topology.nodes[1] = node("w2", "eu-central", "b"),
        |w| w.observed.residency.policy = None,
        |w| w.update_store(|store| store.metadata.generation = Some(99)),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        assert_eq!(work_after(change), PendingWork::Other, "change {number}");
    }
}
