//! The part of the autoscaler that distributes workers (the pods that execute privacy requests)
//! over regions. Each target (a system to erase or export data from) needs a number of workers, and
//! may be served only from certain regions.

use std::collections::{BTreeMap, BTreeSet};

use crate::scaling::pool_state::PoolState;

/// Returns the number of workers per region. `needs` holds, for each target, the regions that may
/// serve it and the number of workers that it needs.
///
/// A worker serves all targets of its region concurrently, so a region needs as many workers as its
/// largest target. Work that several regions may do is shared evenly, using existing workers first,
/// so that no worker is started in one region only to stop one in another.
#[must_use]
pub fn workers_by_region(
    needs: &[(&BTreeSet<String>, u32)],
    pools: &[PoolState],
) -> BTreeMap<String, u32> {
    let mut assigned: BTreeMap<String, u32> = pools.iter().map(|p| (p.region.clone(), 0)).collect();
    // Handle the most constrained needs first, because their workers also serve the other targets.
    let mut needs = needs.to_vec();
    needs.sort_by_key(|(regions, _)| regions.len());
    for (regions, workers) in needs {
        let eligible: Vec<&PoolState> = pools
            .iter()
            .filter(|p| regions.contains(&p.region))
            .collect();
        let count = |assigned: &BTreeMap<String, u32>, pool: &PoolState| {
            assigned.get(&pool.region).copied().unwrap_or(0)
        };
        let current: u32 = eligible.iter().map(|p| count(&assigned, p)).sum();
        for missing in (1..=workers.saturating_sub(current)).rev() {
            let smallest = |limit: fn(&PoolState) -> u32| {
                let free = eligible.iter().filter(|p| count(&assigned, p) < limit(p));
                free.min_by_key(|p| count(&assigned, p)).copied()
            };
            let candidate = smallest(|p| p.workers.min(p.max)).or_else(|| smallest(|p| p.max));
            // If all pools are full, attribute the whole shortfall to the first one.
            let (pool, more) = match (candidate, eligible.first()) {
                (Some(pool), _) => (pool, 1),
                (None, Some(first)) => (*first, missing),
                (None, None) => break,
            };
            if let Some(count) = assigned.get_mut(&pool.region) {
                *count = count.saturating_add(more);
            }
            if candidate.is_none() {
                break;
            }
        }
    }
    assigned
}
