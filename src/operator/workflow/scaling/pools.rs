//! Derives, for the autoscaler, the state of the worker pools of a `RightsWorkflow` from their
//! Deployments: the desired and ready replicas, and the field manager of the replica count. A pool
//! is the set of pods that execute privacy requests in one region.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::ResourceExt;

use domicile_api::RightsWorkflow;
use domicile_api::names::OPERATOR_FIELD_MANAGER;
use domicile_api::names::rights as names;
use domicile_rules::scaling::PoolState;

/// The placeholder for a field manager that Kubernetes did not record.
const UNKNOWN_MANAGER: &str = "unnamed";

/// The observed state of one region's workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedPool {
    /// The input for the scaling decision.
    pub pool: PoolState,
    /// The name of the Deployment.
    pub deployment: String,
    /// The field manager of the replica count, if it is not the operator.
    pub external_manager: Option<String>,
}

/// Returns the workflow's pools whose Deployments exist. `busy` holds the names of the workers that
/// have claimed steps (a step is the work for one request at one system).
#[must_use]
pub fn observe_pools(
    workflow: &RightsWorkflow,
    deployments: &[Arc<Deployment>],
    busy: &BTreeSet<String>,
) -> Vec<ObservedPool> {
    let (name, namespace) = (workflow.name_any(), workflow.namespace());
    let pools = workflow.spec.workers.pools.iter();
    let observed = pools.filter_map(|pool| {
        let deployment = names::worker(&name, &pool.region);
        let cached = deployments
            .iter()
            .find(|d| d.name_any() == deployment && d.namespace() == namespace)?;
        let status = cached.status.as_ref();
        let busy = busy.iter().filter(|pod| may_belong_to(pod, &deployment));
        Some(ObservedPool {
            pool: PoolState {
                region: pool.region.clone(),
                min: to_u32(Some(pool.min)),
                max: to_u32(Some(pool.max)),
                workers: replicas(cached),
                ready: to_u32(status.and_then(|s| s.ready_replicas)),
                busy: u32::try_from(busy.count()).unwrap_or(u32::MAX),
            },
            external_manager: external_manager(cached),
            deployment,
        })
    });
    observed.collect()
}

/// Keeps a worker running while requests are blocked by an *omission*: personal data that no
/// erasure rule covers. Only a worker can detect that an omission was covered or accepted.
///
/// Returns the pools, with a minimum of at least one worker in each of `omission_regions`. If none
/// of these regions has a pool, the first pool gets that minimum. `None` means that no request is
/// blocked, and leaves the pools unchanged.
#[must_use]
pub fn keep_workers_for_omissions(
    observed: &[ObservedPool],
    omission_regions: Option<&BTreeSet<String>>,
) -> Vec<PoolState> {
    let mut pools: Vec<PoolState> = observed
        .iter()
        .map(|observed| observed.pool.clone())
        .collect();
    let Some(omission_regions) = omission_regions else {
        return pools;
    };
    let no_matching_pool = pools
        .iter()
        .all(|pool| !omission_regions.contains(&pool.region));
    for (index, pool) in pools.iter_mut().enumerate() {
        if omission_regions.contains(&pool.region) || no_matching_pool && index == 0 {
            pool.min = pool.min.max(1);
        }
    }
    pools
}

/// Returns the replica count in a Deployment's spec.
#[must_use]
pub fn replicas(deployment: &Deployment) -> u32 {
    let specified = deployment.spec.replicas;
    // The API server defaults an unset count to 1.
    to_u32(Some(specified.unwrap_or(1)))
}

fn to_u32(n: Option<i32>) -> u32 {
    n.and_then(|n| u32::try_from(n).ok()).unwrap_or(0)
}

/// Returns whether a pod may belong to a Deployment, judging by its name.
///
/// Kubernetes appends a hash and five characters to the Deployment's name, and truncates long
/// names. A truncated name is ambiguous, and counts as a match if its prefix does.
fn may_belong_to(pod: &str, deployment: &str) -> bool {
    let prefix = pod
        .rsplit_once('-')
        .and_then(|(rest, _)| rest.rsplit_once('-'));
    match prefix {
        Some((prefix, _)) if prefix == deployment => true,
        _ => pod.len() >= 63 && pod.get(..40) == deployment.get(..40),
    }
}

/// Returns the field manager that last set the replica count, unless that was the operator. This is
/// typically an autoscaler or `kubectl scale`.
#[must_use]
pub fn external_manager(deployment: &Deployment) -> Option<String> {
    let manages_replicas = |entry: &&ManagedFieldsEntry| {
        let fields = entry.fields_v1.as_ref().map(|f| &f.0);
        fields.is_some_and(|f| f["f:spec"].get("f:replicas").is_some())
    };
    let managers = deployment.metadata.managed_fields.iter().flatten();
    let setters: BTreeSet<String> = managers
        .filter(manages_replicas)
        .filter_map(|e| e.manager.clone())
        .collect();
    if setters.contains(OPERATOR_FIELD_MANAGER) {
        return None;
    }
    // Kubernetes 1.37 records no manager when replicas are set to 0 through `/scale`. The operator
    // is always recorded, because it uses server-side apply.
    Some(
        setters
            .into_iter()
            .next()
            .unwrap_or(UNKNOWN_MANAGER.to_owned()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_rules::scaling::{Autoscaler, BacklogSample, ScalingSettings};

    #[test]
    fn keeps_one_worker_while_omissions_block_requests() {
        let observed = ["east", "west"].map(|region| ObservedPool {
            pool: PoolState {
                region: region.to_owned(),
                max: 4,
                ..PoolState::default()
            },
            deployment: region.to_owned(),
            external_manager: None,
        });
        let settings = ScalingSettings {
            startup_time: 5.0,
            promptness: 60.0,
            connections_per_worker: 1,
        };
        let workers = |omission_regions: Option<&[&str]>| -> Vec<u32> {
            let omission_regions =
                omission_regions.map(|regions| regions.iter().map(|r| (*r).to_owned()).collect());
            let pools = keep_workers_for_omissions(&observed, omission_regions.as_ref());
            let decision =
                Autoscaler::default().decide(1.0, Ok(BacklogSample::default()), &pools, settings);
            decision
                .desired
                .iter()
                .map(|desired| desired.workers)
                .collect()
        };
        assert_eq!(workers(None), [0, 0]);
        assert_eq!(workers(Some(&["west"])), [0, 1]);
        assert_eq!(workers(Some(&["north"])), [1, 0]);
        assert_eq!(workers(Some(&[])), [1, 0]);
    }
}
