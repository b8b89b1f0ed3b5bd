//! Tests the status of a store that has shrunk to one cluster.

use jiff::SignedDuration;
use kube::ResourceExt;

use super::world::{World, sample_world};
use crate::store::report::build_status;
use crate::store::status_after_apply;
use domicile_api::conditions::{ConditionDraft, KEYS_DESTROYED, merge, reasons};
use domicile_api::labels;

#[test]
fn keys_destroyed_remains_until_all_removed_clusters_are_confirmed() {
    let report = |world: &mut World, confirmed: &str| {
        world.now += SignedDuration::from_secs(1);
        world.update_store(|s| {
            s.annotations_mut()
                .insert(labels::CLUSTER_DESTROYED.into(), confirmed.into());
        });
        let draft = status_after_apply(&world.plan(), &world.observed, &Ok(()), None);
        let conditions = build_status(&world.observed.store, &draft, world.now).conditions;
        world.update_store(|s| {
            s.status
                .as_mut()
                .unwrap()
                .conditions
                .clone_from(&conditions);
        });
        let condition = conditions.into_iter().find(|c| c.type_ == KEYS_DESTROYED);
        condition.map(|c| (c.status, c.last_transition_time))
    };
    for (before, expected) in [(true, "Unknown"), (false, "False")] {
        let mut world = sample_world();
        world.settle();
        let draft = ConditionDraft::new(KEYS_DESTROYED, before, reasons::AS_SPECIFIED, "");
        let previous = merge(&[], &[draft], None, world.now);
        world.update_store(|s| s.status.as_mut().unwrap().conditions.extend(previous));
        let first = report(&mut world, "").unwrap();
        assert_eq!(first.0, expected);
        assert_eq!(report(&mut world, "west"), Some(first));
        assert_eq!(report(&mut world, "*"), None);
        assert_eq!(report(&mut world, ""), None);
    }
}
