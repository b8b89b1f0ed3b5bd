//! `kubectl domicile accept-lost-keys WORKFLOW`: lets a workflow continue after its encryption keys
//! are permanently lost.
//!
//! The command only sets an annotation and waits. The operator generates new keys, and workers
//! close the requests that can no longer be decrypted. The command requires `--yes`, and the
//! annotation applies only to the key loss that the command has shown.

use std::time::Duration;

use anyhow::{Context as _, bail};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{Api, Client, ResourceExt};

use super::errors;
use super::promote_and_fence::set;
use super::watch::await_condition;
use domicile_api::conditions;
use domicile_api::{RightsWorkflow, labels};
use domicile_operator::workflow::lost_keys::confirmation_code;

/// Time allowed for the gateways to drain and for the operator to generate new keys.
const PATIENCE: Duration = Duration::from_secs(120);

/// What `accept-lost-keys` is told.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Accept {
    /// Confirm the loss and generate new keys. Without this flag, the command only shows what would be lost.
    #[arg(long)]
    pub yes: bool,
}

/// Describes the key loss. With `--yes`, also requests new keys and waits for the operator.
pub async fn accept(
    client: Client,
    namespace: &str,
    name: &str,
    args: Accept,
) -> anyhow::Result<String> {
    let api: Api<RightsWorkflow> = Api::namespaced(client, namespace);
    let Some(workflow) = errors::find(&api, name).await? else {
        bail!(
            "RightsWorkflow {name} not found in namespace {namespace}; run `kubectl get rwf -A` to list all workflows"
        );
    };
    let (word, losses) = losses(&workflow)?;
    if !args.yes {
        print!("{losses}");
        bail!(
            "no changes were made; if the keys cannot be recovered, run the command again with --yes"
        );
    }
    set(&api, workflow, labels::ACCEPT_LOST_KEYS, |_| {
        Some(word.clone())
    })
    .await?;
    let answered = |workflow: Option<&RightsWorkflow>| {
        workflow.is_none_or(|w| !w.annotations().contains_key(labels::ACCEPT_LOST_KEYS))
    };
    let Ok(seen) = tokio::time::timeout(PATIENCE, await_condition(api, name, answered)).await
    else {
        print!("{losses}");
        bail!(
            "timed out after {}s waiting for the operator to generate new keys; see `kubectl describe rwf {name}` for the cause. Key \
             replacement is still pending; cancel it with `kubectl annotate rwf {name} {}-`",
            PATIENCE.as_secs(),
            labels::ACCEPT_LOST_KEYS
        );
    };
    seen.context("new keys were requested, but watching the workflow for the result failed")?
        .context("the workflow was deleted while waiting for new keys")?;
    Ok(format!(
        "{losses}\nThe operator has processed your confirmation. See the events in `kubectl describe rwf {name}` for the result, and \
         `kubectl domicile requests {name}` for the open privacy requests.\n"
    ))
}

/// Returns the annotation value that accepts the current key loss, and a description of the
/// consequences.
fn losses(workflow: &RightsWorkflow) -> anyhow::Result<(String, String)> {
    let status = workflow.status.clone().unwrap_or_default();
    let condition = of_keys(&status.conditions);
    let Some((condition, word)) = condition.and_then(|c| Some((c, confirmation_code(c)?))) else {
        let name = workflow.name_any();
        let Some(condition) = condition else {
            bail!(
                "cannot determine whether workflow {name} has lost keys: the operator has not reported the KeysPresent condition yet. \
                 Check that the operator is running, and try again"
            );
        };
        bail!(
            "workflow {name} has no key loss to accept; its KeysPresent condition is {}: {}",
            condition.status,
            condition.message
        );
    };
    let open = status.backlog.map_or_else(
        || "The number of open requests is unknown.".to_owned(),
        |backlog| match backlog.open {
            0 => "There are no open requests.".to_owned(),
            open => format!(
                "{open} requests are open. Those that cannot be decrypted end in the state `unreadable`, and their data subjects must \
                 submit them again."
            ),
        },
    );
    let out = format!(
        "{}\n{open}\nWorkers that started before the keys were lost still have them in memory, and keep completing requests until new keys \
         are generated.\nThe gateways are unavailable for up to a minute while the keys are replaced.\n",
        condition.message
    );
    Ok((word, out))
}

fn of_keys(all: &[Condition]) -> Option<&Condition> {
    all.iter().find(|c| c.type_ == conditions::KEYS_PRESENT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn workflow(status: &str, reason: &str, open: u32) -> RightsWorkflow {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": { "name": "consumers", "namespace": "records" },
            "spec": {
                "ledgerRef": { "name": "consumers" }, "residencyPolicyRef": { "name": "p" },
                "regimes": ["eu-gdpr"], "identifiers": ["customerId"], "targets": [], "workers": { "pools": [] },
            },
            "status": {
                "backlog": { "open": open, "projectedLate": 0 },
                "conditions": [{
                    "type": "KeysPresent", "status": status, "reason": reason, "message": "Secret x is gone",
                    "lastTransitionTime": "2027-01-01T00:00:07Z",
                }],
            },
        }))
        .unwrap()
    }

    #[test]
    fn what_is_lost_is_said_and_the_word_fits_this_loss_alone() {
        let (word, said) = losses(&workflow("False", "KeysLost", 7)).unwrap();
        assert_eq!(word, "KeysLost@2027-01-01T00:00:07Z");
        assert!(said.starts_with("Secret x is gone\n"), "{said}");
        assert!(said.contains("7 requests are open"), "{said}");
        let (_, said) = losses(&workflow("False", "KeysLost", 0)).unwrap();
        assert!(said.contains("There are no open requests"), "{said}");
        let (word, _) = losses(&workflow("False", "KeysDamaged", 7)).unwrap();
        assert_eq!(word, "KeysDamaged@2027-01-01T00:00:07Z");
    }

    #[test]
    fn keys_that_are_there_cannot_be_given_up() {
        let error = losses(&workflow("True", "AsSpecified", 7)).unwrap_err();
        assert!(
            error.to_string().contains("consumers has no key loss"),
            "{error}"
        );
        let mut fresh = workflow("True", "AsSpecified", 7);
        fresh.status = None;
        let error = losses(&fresh).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("has not reported the KeysPresent"),
            "{error}"
        );
    }
}
