//! Computes for which targets the worker must start or stop its erasure and export loops, so that
//! it processes exactly the configured targets of its region.

use std::collections::BTreeMap;

use domicile_requests::workflow_file::Target;

/// The difference between the running and the desired targets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetDiff {
    /// Targets that were removed, changed or moved to another region.
    pub to_stop: Vec<String>,
    /// Targets that are new or changed.
    pub to_start: Vec<Target>,
}

/// Compares the running targets with the desired targets of `region`. An unchanged target keeps its
/// loops, connections and circuit breaker state.
#[must_use]
pub fn diff_targets(
    running: &BTreeMap<String, Target>,
    desired: &[Target],
    region: &str,
) -> TargetDiff {
    let in_region: BTreeMap<&str, &Target> = desired
        .iter()
        .filter(|target| target.regions.iter().any(|r| r == region))
        .map(|target| (target.name.as_str(), target))
        .collect();
    let to_stop = running
        .iter()
        .filter(|(name, target)| in_region.get(name.as_str()) != Some(target))
        .map(|(name, _)| name.clone())
        .collect();
    let to_start = in_region
        .values()
        .filter(|target| running.get(&target.name) != Some(**target))
        .map(|target| (*target).clone())
        .collect();
    TargetDiff { to_stop, to_start }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_requests::workflow_file::System;
    use proptest::prelude::*;

    fn arbitrary_target() -> impl Strategy<Value = Target> {
        (
            0u8..6,
            prop::collection::btree_set(0u8..3, 0..3),
            0i32..2,
            any::<bool>(),
        )
            .prop_map(|(name, regions, settle_seconds, extra_key)| Target {
                name: format!("t{name}"),
                regions: regions.into_iter().map(|r| format!("r{r}")).collect(),
                settle_seconds,
                residue_days: None,
                withhold: Vec::new(),
                disclose: Vec::new(),
                login: Default::default(),
                system: System::Redis {
                    managed: false,
                    keys: if extra_key {
                        vec!["a:{id}".to_owned(), "b:{id}".to_owned()]
                    } else {
                        vec!["a:{id}".to_owned()]
                    },
                },
            })
    }

    fn arbitrary_targets() -> impl Strategy<Value = Vec<Target>> {
        prop::collection::vec(arbitrary_target(), 0..8).prop_map(|generated| {
            let by_name: BTreeMap<_, _> =
                generated.into_iter().map(|t| (t.name.clone(), t)).collect();
            by_name.into_values().collect()
        })
    }

    fn apply(running: &mut BTreeMap<String, Target>, diff: TargetDiff) {
        for name in diff.to_stop {
            assert!(
                running.remove(&name).is_some(),
                "stopped a target that was not running"
            );
        }
        for target in diff.to_start {
            assert!(
                running.insert(target.name.clone(), target).is_none(),
                "two loops of one target"
            );
        }
    }

    proptest! {
        #[test]
        fn applying_diff_leaves_one_loop_per_target_in_region(before in arbitrary_targets(), after in arbitrary_targets()) {
            let mut running = BTreeMap::new();
            apply(&mut running, diff_targets(&BTreeMap::new(), &before, "r0"));
            let previous = running.clone();
            let diff = diff_targets(&running, &after, "r0");
            for target in &after {
                if previous.get(&target.name) == Some(target) && target.regions.contains(&"r0".to_owned()) {
                    prop_assert!(!diff.to_stop.contains(&target.name), "an unchanged target was restarted");
                }
            }
            apply(&mut running, diff);
            let expected: BTreeMap<_, _> = after
                .iter()
                .filter(|t| t.regions.contains(&"r0".to_owned()))
                .map(|t| (t.name.clone(), t.clone()))
                .collect();
            prop_assert_eq!(&running, &expected);
            prop_assert_eq!(diff_targets(&running, &after, "r0"), TargetDiff::default());
        }
    }
}
