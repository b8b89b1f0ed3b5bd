//! Simulates a day of routine cluster churn in a few minutes, and checks that the operator reports
//! no residency violation.
//!
//! A seed determines the sequence of node upgrades, scaling, pod evictions, nodes joining and
//! leaving, and edits to labels and to the policy's citation. None of these can violate the policy.
//! The run fails if the Resident condition is ever False, or if a `Fenced` or `Erased` event is
//! recorded.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use domicile_testbed::run::wait_until;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::events::v1::Event;
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::fixture::{DriftFixture, STORE, WAIT_TIMEOUT, api_resource};
use crate::harness::{condition, wait_for};

/// Upper bound of the random pause between two events.
const MAX_PAUSE_MS: u64 = 1200;
/// How long a node's pods may take to disappear during a drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// The parameters of a churn run on one store.
#[derive(Clone, Copy, Debug)]
pub struct ChurnOptions<'a> {
    /// The name prefix of the fixture's objects.
    pub name: &'a str,
    /// Seed of the random event sequence.
    pub seed: u64,
    /// Number of events.
    pub events: u32,
    /// Notified when half of the events have happened.
    pub halfway: &'a Notify,
}

/// Creates a store, applies and prints the random events, and waits until the store is healthy
/// again. If a violation is reported, the error names the preceding event.
pub async fn run(client: &Client, world: &str, options: ChurnOptions<'_>) -> Result<()> {
    let fixture = DriftFixture {
        client,
        prefix: options.name.to_owned(),
    };
    fixture
        .create(world)
        .await
        .context("failed to create the fixture")?;
    let outcome = {
        let simulation = fixture.simulate_instances();
        tokio::pin!(simulation);
        tokio::select! {
            outcome = fixture.run_churn(options) => outcome,
            result = &mut simulation => result.and_then(|()| bail!("the instance simulation stopped")),
        }
    };
    fixture
        .delete()
        .await
        .context("failed to delete the fixture")?;
    outcome.with_context(|| format!("{}, seed {}", options.name, options.seed))
}

impl DriftFixture<'_> {
    async fn wait_for_healthy(&self) -> Result<()> {
        let is_true =
            |s: &DynamicObject, kind: &str| condition(s, kind).is_some_and(|c| c.0 == "True");
        self.wait_for_store(|s| is_true(s, "Ready") && is_true(s, "Resident"))
            .await
            .map(drop)
    }

    async fn run_churn(&self, options: ChurnOptions<'_>) -> Result<()> {
        self.wait_for_healthy()
            .await
            .context("the store never became ready")?;
        let mut rng = StdRng::seed_from_u64(options.seed);
        let mut last_event = String::new();
        let violation = wait_for(self.stores(), STORE, |s: &DynamicObject| {
            condition(s, "Resident").is_some_and(|c| c.0 == "False")
        });
        tokio::pin!(violation);
        for number in 1..=options.events {
            if number == options.events.div_ceil(2) {
                options.halfway.notify_one();
            }
            let pause = Duration::from_millis(rng.random_range(0..MAX_PAUSE_MS));
            tokio::select! {
                violation = &mut violation => bail!("after {last_event}: {:?}", condition(&violation?, "Resident")),
                result = self.apply_random_event(&mut rng) => {
                    last_event = result.with_context(|| format!("event {number}"))?;
                    println!("{} {number}: {last_event}", self.prefix);
                }
            }
            tokio::select! {
                violation = &mut violation => bail!("after {last_event}: {:?}", condition(&violation?, "Resident")),
                () = sleep(pause) => {}
            }
        }
        self.scale(2, 1).await?;
        tokio::select! {
            violation = &mut violation => bail!("after the last event: {:?}", condition(&violation?, "Resident")),
            healthy = self.wait_for_healthy() => healthy.context("the store did not become healthy again")?,
        }
        let events: Api<Event> = Api::namespaced(self.client.clone(), &self.prefix);
        for event in events.list(&ListParams::default()).await? {
            let reason = event.reason.unwrap_or_default();
            ensure!(
                !["Fenced", "Erased"].contains(&reason.as_str()),
                "{reason}: {:?}",
                event.note
            );
        }
        Ok(())
    }

    /// Applies one random event and returns its description.
    async fn apply_random_event(&self, rng: &mut StdRng) -> Result<String> {
        let nodes = self.nodes();
        let index = rng.random_range(0..nodes.len());
        let (node, region, zone) = &nodes[index];
        Ok(match rng.random_range(0..10) {
            0..=3 => {
                self.upgrade_node(node, region, zone).await?;
                format!("{node} upgraded")
            }
            4 | 5 => {
                let (west, east) = (rng.random_range(2..=3), rng.random_range(1..=2));
                self.scale(west, east).await?;
                format!("scaled to {west} and {east}")
            }
            6 => {
                let pods = self.pods().list(&ListParams::default()).await?;
                let names: Vec<String> = pods.iter().map(ResourceExt::name_any).collect();
                let Some(name) = names.get(rng.random_range(0..names.len().max(1))) else {
                    return Ok("nothing to evict".to_owned());
                };
                drop(self.pods().delete(name, &DeleteParams::default()).await);
                format!("{name} evicted")
            }
            7 => {
                let extra = format!("{}-extra-{index}", self.prefix);
                let nodes: Api<Node> = Api::all(self.client.clone());
                if nodes.get_opt(&extra).await?.is_some() {
                    self.remove_node(&extra).await?;
                    format!("{extra} left")
                } else {
                    self.create_node(&extra, region, zone).await?;
                    format!("{extra} joined in the {region}")
                }
            }
            8 => {
                let labels = json!({ "team": format!("t{index}"), "image-generation": rng.random_range(0..1000).to_string() });
                let nodes: Api<Node> = Api::all(self.client.clone());
                let patch = Patch::Merge(json!({ "metadata": { "labels": labels } }));
                nodes.patch(node, &PatchParams::default(), &patch).await?;
                format!("{node} labeled")
            }
            _ => {
                let citation = format!("Annex {}", rng.random_range(3..1000));
                let policies: Api<DynamicObject> =
                    Api::all_with(self.client.clone(), &api_resource("ResidencyPolicy"));
                let patch = Patch::Merge(json!({ "spec": { "citation": citation } }));
                policies
                    .patch(&self.prefix, &PatchParams::default(), &patch)
                    .await?;
                format!("the policy cites {citation}")
            }
        })
    }

    async fn scale(&self, west: u32, east: u32) -> Result<()> {
        let prefix = &self.prefix;
        let patch = Patch::Merge(json!({ "spec": { "placement": [
            { "region": format!("{prefix}-west"), "instances": west }, { "region": format!("{prefix}-east"), "instances": east },
        ] } }));
        self.stores()
            .patch(STORE, &PatchParams::default(), &patch)
            .await?;
        Ok(())
    }

    /// Drains and deletes a node, then recreates it with the same name.
    async fn upgrade_node(&self, name: &str, region: &str, zone: &str) -> Result<()> {
        self.remove_node(name).await?;
        self.create_node(name, region, zone).await
    }

    /// Cordons, drains and deletes a node, as `kubectl drain` and a cluster autoscaler would.
    async fn remove_node(&self, name: &str) -> Result<()> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let cordon = Patch::Merge(json!({ "spec": { "unschedulable": true } }));
        nodes.patch(name, &PatchParams::default(), &cordon).await?;
        let on_node = ListParams::default().fields(&format!("spec.nodeName={name}"));
        wait_until(
            "waiting for the pods to be deleted",
            DRAIN_TIMEOUT,
            Duration::from_millis(200),
            || async {
                let pods: Vec<Pod> = self.pods().list(&on_node).await?.items;
                let (api, delete_params) = (self.pods(), DeleteParams::default());
                for pod in &pods {
                    drop(api.delete(&pod.name_any(), &delete_params).await);
                }
                ensure!(pods.is_empty(), "{name} has pods");
                Ok(())
            },
        )
        .await?;
        nodes.delete(name, &DeleteParams::default()).await?;
        let deleted = timeout(
            WAIT_TIMEOUT,
            wait_until(
                "waiting for the node to be deleted",
                WAIT_TIMEOUT,
                Duration::from_millis(50),
                || async {
                    ensure!(nodes.get_opt(name).await?.is_none(), "{name} still exists");
                    Ok(())
                },
            ),
        );
        deleted
            .await
            .context("timed out waiting for the node to be deleted")?
    }
}
