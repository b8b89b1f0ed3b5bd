//! Fetches the `PrivacyDataStore` or `RightsWorkflow` that a CLI command names, with a hint if it
//! does not exist.

use kube::{Api, Client, ResourceExt};

use super::errors;
use domicile_api::{PrivacyDataStore, RightsWorkflow};

/// Fetches a store. If it does not exist, the error suggests a similar name.
pub(super) async fn get_store(
    client: &Client,
    namespace: &str,
    name: &str,
) -> anyhow::Result<PrivacyDataStore> {
    let stores: Api<PrivacyDataStore> = Api::namespaced(client.clone(), namespace);
    if let Some(store) = errors::get_optional(&stores, name).await? {
        return Ok(store);
    }
    // A user who may not list stores gets no suggestion.
    let others = stores.list(&Default::default()).await;
    let others = others.map_or_else(|_| Vec::new(), |list| list.items);
    let others: Vec<String> = others.iter().map(ResourceExt::name_any).collect();
    let hint = match errors::closest_match(name, &others) {
        Some(suggestion) => format!("; did you mean {suggestion}?"),
        None => "; run `kubectl get pds -A` to list all stores".to_owned(),
    };
    anyhow::bail!("PrivacyDataStore {name} not found in namespace {namespace}{hint}")
}

/// Fetches a workflow. If it does not exist, the error explains how to list workflows.
pub(super) async fn get_workflow(
    client: &Client,
    namespace: &str,
    name: &str,
) -> anyhow::Result<RightsWorkflow> {
    let workflows: Api<RightsWorkflow> = Api::namespaced(client.clone(), namespace);
    let Some(workflow) = errors::get_optional(&workflows, name).await? else {
        anyhow::bail!(
            "RightsWorkflow {name} not found in namespace {namespace}; run `kubectl domicile requests -A` to list all workflows"
        );
    };
    Ok(workflow)
}
