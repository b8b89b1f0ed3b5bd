//! Computes which target loops to start and stop, so that the worker processes exactly the
//! configured targets of its region.

use std::collections::BTreeMap;

use domicile_ledger::workflow_file::Target;

/// The difference between the running and the desired targets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Targets that were removed, changed or moved to another region.
    pub end: Vec<String>,
    /// Targets that are new or changed.
    pub begin: Vec<Target>,
}

/// Compares the running targets with the desired targets of `region`. An unchanged target keeps its
/// loops, connections and circuit breaker state.
#[must_use]
pub fn changes(running: &BTreeMap<String, Target>, wanted: &[Target], region: &str) -> Changes {
    let ours: BTreeMap<&str, &Target> = wanted
        .iter()
        .filter(|target| target.regions.iter().any(|r| r == region))
        .map(|target| (target.name.as_str(), target))
        .collect();
    let end = running
        .iter()
        .filter(|(name, target)| ours.get(name.as_str()) != Some(target))
        .map(|(name, _)| name.clone())
        .collect();
    let begin = ours
        .values()
        .filter(|target| running.get(&target.name) != Some(**target))
        .map(|target| (*target).clone())
        .collect();
    Changes { end, begin }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_ledger::workflow_file::System;
    use proptest::prelude::*;

    fn target() -> impl Strategy<Value = Target> {
        (
            0u8..6,
            prop::collection::btree_set(0u8..3, 0..3),
            0i32..2,
            any::<bool>(),
        )
            .prop_map(|(name, regions, settle_seconds, more)| Target {
                name: format!("t{name}"),
                regions: regions.into_iter().map(|r| format!("r{r}")).collect(),
                settle_seconds,
                residue_days: None,
                withhold: Vec::new(),
                system: System::Redis {
                    keys: if more {
                        vec!["a:{id}".to_owned(), "b:{id}".to_owned()]
                    } else {
                        vec!["a:{id}".to_owned()]
                    },
                },
            })
    }

    fn targets() -> impl Strategy<Value = Vec<Target>> {
        prop::collection::vec(target(), 0..8).prop_map(|all| {
            let named: BTreeMap<_, _> = all.into_iter().map(|t| (t.name.clone(), t)).collect();
            named.into_values().collect()
        })
    }

    fn apply(running: &mut BTreeMap<String, Target>, changes: Changes) {
        for name in changes.end {
            assert!(running.remove(&name).is_some(), "stopped a target that was not running");
        }
        for target in changes.begin {
            assert!(
                running.insert(target.name.clone(), target).is_none(),
                "two loops of one target"
            );
        }
    }

    proptest! {
        #[test]
        fn after_the_changes_there_is_one_loop_for_each_target_of_the_region(before in targets(), after in targets()) {
            let mut running = BTreeMap::new();
            apply(&mut running, changes(&BTreeMap::new(), &before, "r0"));
            let kept = running.clone();
            let next = changes(&running, &after, "r0");
            for target in &after {
                if kept.get(&target.name) == Some(target) && target.regions.contains(&"r0".to_owned()) {
                    prop_assert!(!next.end.contains(&target.name), "an unchanged target was restarted");
                }
            }
            apply(&mut running, next);
            let expected: BTreeMap<_, _> = after
                .iter()
                .filter(|t| t.regions.contains(&"r0".to_owned()))
                .map(|t| (t.name.clone(), t.clone()))
                .collect();
            prop_assert_eq!(&running, &expected);
            prop_assert_eq!(changes(&running, &after, "r0"), Changes::default());
        }
    }
}
