//! Divides the backlog of a `RightsWorkflow` among the Kubernetes clusters that run it, in
//! proportion to the `max` of their worker pools.
//!
//! Shares are rounded up, so no cluster leaves a step to another cluster that may be unable to start
//! a worker. The operators need not exchange replica counts, which would write WAL.

use domicile_coordination::workflow::{self as records, MergedWorkflow, WorkflowDeclaration};
use domicile_coordination::{ClusterView, RecordError};
use domicile_rules::scaling::BacklogSample;

/// Reduces a valid `sample` to the local cluster's share. A queue that no other active cluster
/// serves stays whole, so that the deadline forecast includes it.
pub fn keep_local_share(
    sample: &mut BacklogSample,
    view: &ClusterView,
    workflow: &str,
) -> Result<(), RecordError> {
    let peers = records::active_peers(view, workflow)?;
    let local = records::declarations(view, workflow)?.remove(view.local());
    let (Some(local), Some(merged)) = (local, MergedWorkflow::read(view, workflow)?) else {
        return Ok(());
    };
    sample.queues.retain_mut(|queue| {
        let Some(target) = merged.targets.get(queue.target_name()) else {
            return true;
        };
        let capacity = |cluster: &str, declaration: &WorkflowDeclaration| -> u64 {
            let pools = queue
                .regions
                .iter()
                .filter_map(|r| declaration.pools.get(r));
            u64::from(pools.sum::<u32>()) * u64::from(target.clusters.contains(cluster))
        };
        let own = capacity(view.local(), &local);
        let remote: u64 = peers.iter().map(|(cluster, d)| capacity(cluster, d)).sum();
        if remote == 0 {
            return true;
        }
        let counts = queue.due.iter_mut().map(|due| &mut due.steps);
        for count in counts.chain([&mut queue.leased, &mut queue.recent_arrivals]) {
            *count = count.saturating_mul(own).div_ceil(own + remote);
        }
        own > 0
    });
    let due = sample.queues.iter().flat_map(|queue| &queue.due);
    sample.total_steps = due.map(|due| due.steps).sum();
    let own: u32 = local.pools.values().sum();
    let remote: u32 = peers.values().flat_map(|d| d.pools.values()).sum();
    if let Some(connections) = &mut sample.connection_capacity {
        *connections = connections.saturating_mul(own) / (own + remote).max(1);
    }
    Ok(())
}
