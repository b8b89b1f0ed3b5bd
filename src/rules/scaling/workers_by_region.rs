//! Distributes the workers that each target needs over the regions that may serve it.

use std::collections::{BTreeMap, BTreeSet};

use crate::scaling::decide::Pool;

/// Returns the number of workers per region, given each target's permitted regions and need.
///
/// A worker serves all targets of its region concurrently, so a region needs as many workers as its
/// largest target. Work that several regions may do is shared evenly, using existing workers first,
/// so that no worker is started in one region only to stop one in another.
#[must_use]
pub fn workers_by_region(
    needs: &[(&BTreeSet<String>, u32)],
    pools: &[Pool],
) -> BTreeMap<String, u32> {
    let mut all: BTreeMap<String, u32> = pools.iter().map(|p| (p.region.clone(), 0)).collect();
    // Handle the most constrained needs first, because their workers also serve the other targets.
    let mut needs = needs.to_vec();
    needs.sort_by_key(|(regions, _)| regions.len());
    for (regions, workers) in needs {
        let here: Vec<&Pool> = pools
            .iter()
            .filter(|p| regions.contains(&p.region))
            .collect();
        let has =
            |all: &BTreeMap<String, u32>, pool: &Pool| all.get(&pool.region).copied().unwrap_or(0);
        let there: u32 = here.iter().map(|p| has(&all, p)).sum();
        for missing in (1..=workers.saturating_sub(there)).rev() {
            let smallest = |room: fn(&Pool) -> u32| {
                let free = here.iter().filter(|p| has(&all, p) < room(p));
                free.min_by_key(|p| has(&all, p)).copied()
            };
            let found = smallest(|p| p.workers.min(p.max)).or_else(|| smallest(|p| p.max));
            // If all pools are full, attribute the whole shortfall to the first one.
            let (pool, more) = match (found, here.first()) {
                (Some(pool), _) => (pool, 1),
                (None, Some(first)) => (*first, missing),
                (None, None) => break,
            };
            if let Some(has) = all.get_mut(&pool.region) {
                *has = has.saturating_add(more);
            }
            if found.is_none() {
                break;
            }
        }
    }
    all
}
