//! Creates the shadow workflow that processes requests for synthetic data subjects during a drill.
//!
//! The shadow workflow has the same regimes, limits, gateways, workers, regions and ledger store as
//! the original. Its only target is the table of synthetic subjects in the drill database, and it
//! never references the original's targets or their Secrets. The drill does not start until the
//! shadow workflow accepts requests. Other code recognizes it with `RightsWorkflow::is_twin`.

use std::collections::BTreeSet;

use domicile_api::conditions::{READY, is_true};
use domicile_api::failover_drill::DrillPhase;
use domicile_api::names::drills::PEOPLE;
use domicile_api::names::rights::{GATEWAY_PORT, gateway_service};
use domicile_api::rights_workflow::RightsWorkflowSpec;
use domicile_api::{FailoverDrill, GROUP, RightsWorkflow, VERSION, labels};
use domicile_rules::drill::RunEnd;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{ApiResource, ListParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::client::LOOK;
use super::objects::metadata;
use super::run::{MEETS_WITHIN, Run};
use crate::common::context::bounded;
use crate::common::owned_objects::OwnedObjects;

/// The name of the shadow workflow's only target.
const TARGET: &str = "people";
/// The only identifier of synthetic data subjects.
const IDENTIFIER: &str = "number";

/// Builds the manifest of the shadow workflow for `workflow`, with the metadata of a drill run.
pub fn twin_of(workflow: &RightsWorkflow, metadata: &Value) -> serde_json::Result<Value> {
    // Synthetic requests need no web console.
    let spec = RightsWorkflowSpec {
        desk: None,
        ..workflow.spec.clone()
    };
    let mut spec = serde_json::to_value(spec)?;
    spec["identifiers"] = json!([IDENTIFIER]);
    spec["targets"] = json!([{
        "name": TARGET, "type": "PostgreSQL",
        "postgresql": {
            "storeRef": workflow.spec.ledger_ref,
            "erase": [{ "table": PEOPLE, "where": { IDENTIFIER: IDENTIFIER } }],
        },
    }]);
    // A missing row was erased earlier, and the client counts that case, so close the request
    // without review.
    spec["nobodyFound"] = json!({ "requests": "Close", "lists": "Close" });
    // Accepted omissions that concern the whole store, such as the server log, also apply to this
    // target.
    let mut seen = BTreeSet::new();
    let accepted = workflow.spec.accepted_omissions.iter();
    let accepted = accepted.filter(|a| seen.insert(&a.omission)).cloned();
    let accepted = accepted.map(|mut a| {
        TARGET.clone_into(&mut a.target);
        a
    });
    spec["acceptedOmissions"] = json!(accepted.collect::<Vec<_>>());
    Ok(json!({
        "apiVersion": format!("{GROUP}/{VERSION}"), "kind": "RightsWorkflow",
        "metadata": metadata, "spec": spec,
    }))
}

/// Returns the drill client's command-line arguments for the shadow workflow, if the drill has one.
#[must_use]
pub fn arguments(drill: &FailoverDrill, run: &str) -> Vec<String> {
    if drill.spec.workflow_ref.is_none() {
        return Vec::new();
    }
    let spike = drill.spec.spike.clone().unwrap_or_default();
    let namespace = drill.namespace().unwrap_or_default();
    let service = gateway_service(run);
    vec![
        "--gateway".to_owned(),
        format!("{service}.{namespace}.svc:{GATEWAY_PORT}"),
        "--requests".to_owned(),
        spike.requests.to_string(),
        "--within-seconds".to_owned(),
        spike.within_seconds.to_string(),
    ]
}

impl Run {
    fn workflows(&self) -> Api<RightsWorkflow> {
        let namespace = self.drill().namespace().unwrap_or_default();
        Api::namespaced(self.drills.ctx.client.clone(), &namespace)
    }

    /// Fetches the workflow to shadow, if the drill references one.
    ///
    /// Fails if the workflow does not exist or its ledger is in another store.
    pub(super) async fn original(&mut self) -> Result<Option<RightsWorkflow>, RunEnd> {
        let drill = self.drill().clone();
        let Some(reference) = &drill.spec.workflow_ref else {
            return Ok(None);
        };
        let (api, name) = (self.workflows(), &reference.name);
        let found = self
            .insist(|| bounded("get the workflow", api.get_opt(name)))
            .await?;
        let store = &drill.spec.store_ref.name;
        let Some(workflow) = found else {
            return Err(RunEnd::NotMeasured(format!(
                "RightsWorkflow {name} does not exist in this namespace: create it, or create a FailoverDrill with a different \
                 spec.workflowRef"
            )));
        };
        let ledger = &workflow.spec.ledger_ref.name;
        if ledger != store {
            return Err(RunEnd::NotMeasured(format!(
                "RightsWorkflow {name} has its ledger in store {ledger}, but the drill targets store {store}: create a FailoverDrill for \
                 store {ledger}"
            )));
        }
        Ok(Some(workflow))
    }

    /// Creates the shadow workflow and waits up to [`STARTUP_TIMEOUT`] until it accepts requests
    /// and has workers.
    pub(super) async fn make_twin(&mut self, original: &RightsWorkflow) -> Result<(), RunEnd> {
        let (ctx, drill) = (self.drills.ctx.clone(), self.drill().clone());
        let run = self.name.clone().unwrap_or_default();
        let wanted = twin_of(original, &metadata(&drill, &run)).map_err(|_| {
            RunEnd::NotMeasured("failed to serialize the shadow workflow".to_owned())
        })?;
        let resource = ApiResource::erase::<RightsWorkflow>(&());
        self.insist(|| async {
            let owned = OwnedObjects::of(&ctx, &*drill, "drill", labels::FAILOVER_DRILL);
            owned.create(&resource, &wanted).await
        })
        .await?;
        let until = Instant::now() + MEETS_WITHIN;
        let api = self.workflows();
        loop {
            let twin = self
                .insist(|| bounded("get the shadow workflow", api.get_opt(&run)))
                .await?;
            let Some(twin) = twin else {
                let words = format!("shadow workflow {run} was deleted");
                return Err(RunEnd::NotMeasured(words));
            };
            let conditions = twin.status.map(|s| s.conditions).unwrap_or_default();
            if is_true(&conditions, READY) {
                return Ok(());
            }
            let ready = conditions.iter().find(|c| c.type_ == READY);
            let why = ready.map_or("it has no Ready condition yet", |c| c.message.as_str());
            let words = format!("waiting for shadow workflow {run} to become ready: {why}");
            if Instant::now() >= until {
                let words = format!("timed out after {} s {words}", MEETS_WITHIN.as_secs());
                return Err(RunEnd::NotMeasured(words));
            }
            self.tell(DrillPhase::Preparing, words).await;
            sleep(LOOK).await;
        }
    }
}

/// Returns the remaining pods and Secrets of a run's shadow workflow, which are deleted along with
/// it. Force-deletes terminating pods, because their work is no longer needed.
pub async fn remains(owned: &OwnedObjects<'_>, run: &str) -> anyhow::Result<Vec<String>> {
    let ours = format!(
        "{}={},{}={run}",
        labels::MANAGED_BY,
        labels::MANAGED_BY_VALUE,
        labels::WORKFLOW
    );
    let ours = ListParams::default().labels(&ours);
    let mut left = Vec::new();
    for resource in [
        ApiResource::erase::<Pod>(&()),
        ApiResource::erase::<Secret>(&()),
    ] {
        let api = owned.api(&resource);
        let found = bounded(
            "list the resources of the shadow workflow",
            api.list_metadata(&ours),
        )
        .await?;
        for object in found {
            let (name, uid) = (object.name_any(), object.uid().unwrap_or_default());
            if resource.kind == "Pod" && object.metadata.deletion_timestamp.is_some() {
                owned.kill(&name, &uid).await?;
            }
            left.push(format!("{} {name}", resource.kind));
        }
    }
    Ok(left)
}
