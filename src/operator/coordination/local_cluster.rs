//! Finds the operator's own Kubernetes cluster in a store's `spec.clusters`.

use domicile_api::privacy_data_store::PrivacyDataStoreSpec;

/// Why the operator cannot find its own cluster among those that `spec.clusters` lists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterMismatchError {
    #[error(
        "the store spans several Kubernetes clusters ({listed}), but the operator has no cluster \
         name configured: set the Helm value cluster"
    )]
    Unnamed { listed: String },
    #[error(
        "spec.clusters lists {listed} but not this cluster ({local}), so the operator creates \
         nothing here: add this cluster to spec.clusters, or delete the store from this cluster"
    )]
    NotListed { listed: String, local: String },
}

/// Moves the local cluster to the front of `spec.clusters`.
pub fn select_local_cluster(
    spec: &mut PrivacyDataStoreSpec,
    local: &str,
) -> Result<(), ClusterMismatchError> {
    let listed: Vec<String> = spec.clusters.iter().map(|c| c.name.clone()).collect();
    match (listed.len(), local) {
        (0, _) => Ok(()),
        // A single entry only configures external access, so its name is irrelevant unless more
        // clusters are planned.
        (1, local) if local.is_empty() || spec.shared_secret_ref.is_none() => Ok(()),
        (_, "") => Err(ClusterMismatchError::Unnamed {
            listed: listed.join(", "),
        }),
        (_, local) if spec.set_local_cluster(|cluster| cluster.name == local) => Ok(()),
        (_, local) => Err(ClusterMismatchError::NotListed {
            listed: listed.join(", "),
            local: local.to_owned(),
        }),
    }
}
