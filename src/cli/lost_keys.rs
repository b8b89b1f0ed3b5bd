//! `kubectl domicile accept-lost-keys WORKFLOW`: lets a workflow continue after its encryption keys
//! are permanently lost. A workflow is a `RightsWorkflow`, which processes privacy requests and
//! stores them encrypted.
//!
//! The command shows what would be lost. With `--yes`, it also sets an annotation that accepts this
//! one key loss, and waits. The operator then generates new keys, and the workflow's worker pods
//! close the requests that can no longer be decrypted.

use std::time::Duration;

use anyhow::{Context as _, bail};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{Api, Client, ResourceExt};

use super::ClusterArgs;
use super::annotations::set_annotation;
use super::errors;
use super::output::print_text;
use super::watch::await_condition;
use domicile_api::conditions;
use domicile_api::{RightsWorkflow, labels};
use domicile_operator::workflow::lost_keys::confirmation_code;

/// Time allowed for the gateways to drain and for the operator to generate new keys.
const KEY_REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(120);

/// The command line of `accept-lost-keys`.
#[derive(Debug, clap::Args)]
pub struct AcceptLostKeysCommand {
    /// Name of the RightsWorkflow.
    workflow: String,
    #[command(flatten)]
    args: AcceptLostKeysArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl AcceptLostKeysCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        print_text(&run(client, &namespace, &self.workflow, self.args).await?)
    }
}

/// Options of `accept-lost-keys`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct AcceptLostKeysArgs {
    /// Confirm the loss and generate new keys. Without this flag, the command only shows what would be lost.
    #[arg(long)]
    pub yes: bool,
}

/// Describes the key loss. With `--yes`, also requests new keys and waits for the operator.
pub async fn run(
    client: Client,
    namespace: &str,
    name: &str,
    args: AcceptLostKeysArgs,
) -> anyhow::Result<String> {
    let api: Api<RightsWorkflow> = Api::namespaced(client, namespace);
    let Some(workflow) = errors::get_optional(&api, name).await? else {
        bail!(
            "RightsWorkflow {name} not found in namespace {namespace}; run `kubectl get rwf -A` to list all workflows"
        );
    };
    let (token, description) = describe_key_loss(&workflow)?;
    if !args.yes {
        print!("{description}");
        bail!(
            "no changes were made; if the keys cannot be recovered, run the command again with --yes"
        );
    }
    set_annotation(&api, workflow, labels::ACCEPT_LOST_KEYS, |_| {
        Some(token.clone())
    })
    .await?;
    let is_processed = |workflow: Option<&RightsWorkflow>| {
        workflow.is_none_or(|w| !w.annotations().contains_key(labels::ACCEPT_LOST_KEYS))
    };
    let Ok(result) = tokio::time::timeout(
        KEY_REPLACEMENT_TIMEOUT,
        await_condition(api, name, is_processed),
    )
    .await
    else {
        print!("{description}");
        bail!(
            "timed out after {}s waiting for the operator to generate new keys; see `kubectl describe rwf {name}` for the cause. Key \
             replacement is still pending; cancel it with `kubectl annotate rwf {name} {}-`",
            KEY_REPLACEMENT_TIMEOUT.as_secs(),
            labels::ACCEPT_LOST_KEYS
        );
    };
    result
        .context("new keys were requested, but watching the workflow for the result failed")?
        .context("the workflow was deleted while waiting for new keys")?;
    Ok(format!(
        "{description}\nThe operator has processed your confirmation. See the events in `kubectl describe rwf {name}` for the result, and \
         `kubectl domicile requests {name}` for the open privacy requests.\n"
    ))
}

/// Returns (confirmation code, description): the annotation value that accepts the current key
/// loss, and a description of the consequences. Fails if the workflow reports no key loss.
fn describe_key_loss(workflow: &RightsWorkflow) -> anyhow::Result<(String, String)> {
    let status = workflow.status.clone().unwrap_or_default();
    let condition = keys_present_condition(&status.conditions);
    let Some((condition, token)) = condition.and_then(|c| Some((c, confirmation_code(c)?))) else {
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
    let open_requests = status.backlog.map_or_else(
        || "The number of open requests is unknown.".to_owned(),
        |backlog| match backlog.open {
            0 => "There are no open requests.".to_owned(),
            open_requests => format!(
                "{open_requests} requests are open. Those that cannot be decrypted end in the state `unreadable`, and their data subjects must \
                 submit them again."
            ),
        },
    );
    let out = format!(
        "{}\n{open_requests}\nWorkers that started before the keys were lost still have them in memory, and keep completing requests until new keys \
         are generated.\nThe gateways are unavailable for up to a minute while the keys are replaced.\n",
        condition.message
    );
    Ok((token, out))
}

fn keys_present_condition(workflow_conditions: &[Condition]) -> Option<&Condition> {
    workflow_conditions
        .iter()
        .find(|c| c.type_ == conditions::KEYS_PRESENT)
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
    fn describes_loss_and_binds_token_to_it() {
        let (token, description) = describe_key_loss(&workflow("False", "KeysLost", 7)).unwrap();
        assert_eq!(token, "KeysLost@2027-01-01T00:00:07Z");
        assert!(
            description.starts_with("Secret x is gone\n"),
            "{description}"
        );
        assert!(description.contains("7 requests are open"), "{description}");
        let (_, description) = describe_key_loss(&workflow("False", "KeysLost", 0)).unwrap();
        assert!(
            description.contains("There are no open requests"),
            "{description}"
        );
        let (token, _) = describe_key_loss(&workflow("False", "KeysDamaged", 7)).unwrap();
        assert_eq!(token, "KeysDamaged@2027-01-01T00:00:07Z");
    }

    #[test]
    fn fails_unless_keys_are_reported_lost() {
        let error = describe_key_loss(&workflow("True", "AsSpecified", 7)).unwrap_err();
        assert!(
            error.to_string().contains("consumers has no key loss"),
            "{error}"
        );
        let mut without_status = workflow("True", "AsSpecified", 7);
        without_status.status = None;
        let error = describe_key_loss(&without_status).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("has not reported the KeysPresent"),
            "{error}"
        );
    }
}
