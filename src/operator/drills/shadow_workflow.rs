//! Creates the *shadow workflow* of a failover drill: a temporary copy of a `RightsWorkflow`. The
//! copy executes erasure requests for synthetic data subjects, to test that requests survive the
//! fault.
//!
//! The copy has the same privacy laws, limits, gateways, workers and regions as the original. Its
//! ledger is in the tested store. The copy erases from one target only: the table of synthetic data
//! subjects in the drill's scratch database. It never references the original's targets or their
//! Secrets. The drill does not start until the copy accepts requests. Other code recognizes the
//! copy with `RightsWorkflow::is_shadow`.

use std::collections::BTreeSet;

use domicile_api::conditions::{READY, is_true};
use domicile_api::failover_drill::DrillPhase;
use domicile_api::names::drills::PEOPLE;
use domicile_api::rights_workflow::RightsWorkflowSpec;
use domicile_api::{GROUP, RightsWorkflow, VERSION, labels};
use domicile_rules::drill::RunEnd;
use kube::api::ApiResource;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::client::POLL_INTERVAL;
use super::objects::metadata;
use super::run::{DrillRun, STARTUP_TIMEOUT};
use crate::common::context::call_api;
use crate::common::owned_objects::OwnedObjects;
use crate::workflow::locality::Locality;

/// The name of the shadow workflow's only target.
const TARGET_NAME: &str = "people";
/// The only identifier of synthetic data subjects.
const IDENTIFIER_NAME: &str = "number";

/// Returns the data map of the drill's database, which also holds the client's commits and the ledger.
#[must_use]
pub fn data_map() -> Value {
    json!([{ "table": "*.*", "subjectData": "ErasedSeparately", "because": "the drill drops its database" }])
}

/// Builds the manifest of the shadow workflow for `workflow`, with the metadata of a drill run.
pub fn build_shadow_workflow(
    workflow: &RightsWorkflow,
    metadata: &Value,
) -> serde_json::Result<Value> {
    // Synthetic requests need no web console or identity resolution, and must never send mail.
    let mut spec = RightsWorkflowSpec {
        desk: None,
        portal: None,
        resolve: None,
        mail: None,
        ..workflow.spec.clone()
    };
    // The Service's annotations could claim the real gateway's DNS name or load balancer backend.
    spec.gateway.service = None;
    // The workers' cloud identity gives access to the real targets.
    spec.workers.service_account = None;
    let mut spec = serde_json::to_value(spec)?;
    spec["identifiers"] = json!([IDENTIFIER_NAME]);
    spec["targets"] = json!([{
        "name": TARGET_NAME, "type": "PostgreSQL",
        "postgresql": {
            "storeRef": workflow.spec.ledger_ref,
            "erase": [{ "table": PEOPLE, "where": { IDENTIFIER_NAME: IDENTIFIER_NAME } }],
            "dataMap": data_map(),
        },
    }]);
    // A missing row was erased earlier, and the client counts that case, so close the request
    // without review.
    spec["nobodyFound"] = json!({ "requests": "Close", "lists": "Close" });
    // Accepted omissions (data that no erasure rule covers) that concern the whole store, such as
    // the server log, also apply to this target.
    let mut seen = BTreeSet::new();
    let accepted = workflow.spec.accepted_omissions.iter();
    let accepted = accepted.filter(|a| seen.insert(&a.omission)).cloned();
    let accepted = accepted.map(|mut a| {
        TARGET_NAME.clone_into(&mut a.target);
        a
    });
    spec["acceptedOmissions"] = json!(accepted.collect::<Vec<_>>());
    Ok(json!({
        "apiVersion": format!("{GROUP}/{VERSION}"), "kind": "RightsWorkflow",
        "metadata": metadata, "spec": spec,
    }))
}

impl DrillRun {
    fn workflow_api(&self) -> Api<RightsWorkflow> {
        let namespace = self.drill().namespace().unwrap_or_default();
        Api::namespaced(self.drills.ctx.client.clone(), &namespace)
    }

    /// Fetches the workflow to shadow, if the drill references one.
    ///
    /// Fails if the workflow does not exist or its ledger is in another store.
    pub(super) async fn get_original_workflow(&mut self) -> Result<Option<RightsWorkflow>, RunEnd> {
        let drill = self.drill().clone();
        let Some(reference) = &drill.spec.workflow_ref else {
            return Ok(None);
        };
        let (api, name) = (self.workflow_api(), &reference.name);
        let found = self
            .retry(|| call_api("get the workflow", api.get_opt(name)))
            .await?;
        let store = &drill.spec.store_ref.name;
        let Some(workflow) = found else {
            return Err(RunEnd::MeasurementFailed(format!(
                "RightsWorkflow {name} does not exist in this namespace: create it, or create a FailoverDrill with a different \
                 spec.workflowRef"
            )));
        };
        let ledger = &workflow.spec.ledger_ref.name;
        if ledger != store {
            return Err(RunEnd::MeasurementFailed(format!(
                "RightsWorkflow {name} has its ledger in store {ledger}, but the drill targets store {store}: create a FailoverDrill for \
                 store {ledger}"
            )));
        }
        let locality = Locality::new(&workflow, self.store.as_deref());
        if !workflow
            .spec
            .workers
            .pools
            .iter()
            .any(|pool| locality.has_pool(pool))
        {
            return Err(RunEnd::MeasurementFailed(format!(
                "RightsWorkflow {name} has no worker pool in cluster {}, which coordinates the drill: add one to spec.workers.pools",
                self.drills.ctx.settings.cluster
            )));
        }
        Ok(Some(workflow))
    }

    /// Creates the shadow workflow and waits up to [`STARTUP_TIMEOUT`] until it accepts requests
    /// and has workers.
    pub(super) async fn create_shadow_workflow(
        &mut self,
        original: &RightsWorkflow,
    ) -> Result<(), RunEnd> {
        let (ctx, drill) = (self.drills.ctx.clone(), self.drill().clone());
        let run = self.name.clone().unwrap_or_default();
        let manifest = build_shadow_workflow(original, &metadata(&drill, &run)).map_err(|_| {
            RunEnd::MeasurementFailed("failed to serialize the shadow workflow".to_owned())
        })?;
        let resource = ApiResource::erase::<RightsWorkflow>(&());
        self.retry(|| async {
            let owned = OwnedObjects::new(&ctx, &*drill, "drill", labels::FAILOVER_DRILL);
            owned.create(&resource, &manifest).await
        })
        .await?;
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        let api = self.workflow_api();
        loop {
            let shadow = self
                .retry(|| call_api("get the shadow workflow", api.get_opt(&run)))
                .await?;
            let Some(shadow) = shadow else {
                let message = format!("shadow workflow {run} was deleted");
                return Err(RunEnd::MeasurementFailed(message));
            };
            let conditions = shadow.status.map(|s| s.conditions).unwrap_or_default();
            if is_true(&conditions, READY) {
                return Ok(());
            }
            let ready = conditions.iter().find(|c| c.type_ == READY);
            let cause = ready.map_or("it has no Ready condition yet", |c| c.message.as_str());
            let message = format!("waiting for shadow workflow {run} to become ready: {cause}");
            if Instant::now() >= deadline {
                let message = format!("timed out after {} s {message}", STARTUP_TIMEOUT.as_secs());
                return Err(RunEnd::MeasurementFailed(message));
            }
            self.report_progress(DrillPhase::Preparing, message).await;
            sleep(POLL_INTERVAL).await;
        }
    }
}
