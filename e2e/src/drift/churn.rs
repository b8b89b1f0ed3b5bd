//! Simulates a day of routine cluster churn in a few minutes, and checks that the operator reports
//! no residency violation.
//!
//! A seed determines the sequence of node upgrades, scaling, pod evictions, nodes joining and
//! leaving, and edits to labels and to the policy's citation. None of these can violate the policy.
//! The run fails if the Resident condition is ever False, or if a `Fenced` or `Erased` event is
//! recorded.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::events::v1::Event;
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::scene::{PATIENCE, STORE, Scene, kind};
use crate::harness::{condition, wait_for};
use crate::run::until;

/// Upper bound of the random pause between two events.
const SPACING: u64 = 1200;
/// How long a node's pods may take to disappear during a drain.
const DRAINED: Duration = Duration::from_secs(20);

/// The parameters of a churn run on one store.
#[derive(Clone, Copy, Debug)]
pub struct Day<'a> {
    /// The name prefix of the fixture's objects.
    pub name: &'a str,
    /// Seed of the random event sequence.
    pub seed: u64,
    /// Number of events.
    pub events: u32,
    /// Notified when half of the events have happened.
    pub noon: &'a Notify,
}

/// Creates a store, applies and prints the random events, and waits until the store is healthy
/// again. If a violation is reported, the error names the preceding event.
pub async fn live(client: &Client, world: &str, day: Day<'_>) -> Result<()> {
    let scene = Scene {
        client,
        prefix: day.name.to_owned(),
    };
    scene.make(world).await.context("failed to create the fixture")?;
    let outcome = {
        let played = scene.play();
        tokio::pin!(played);
        tokio::select! {
            outcome = scene.live(day) => outcome,
            broken = &mut played => broken.and_then(|()| bail!("the instance simulation stopped")),
        }
    };
    scene.clear().await.context("failed to delete the fixture")?;
    outcome.with_context(|| format!("{}, seed {}", day.name, day.seed))
}

impl Scene<'_> {
    async fn whole(&self) -> Result<()> {
        let is = |s: &DynamicObject, kind: &str| condition(s, kind).is_some_and(|c| c.0 == "True");
        self.until(|s| is(s, "Ready") && is(s, "Resident"))
            .await
            .map(drop)
    }

    async fn live(&self, day: Day<'_>) -> Result<()> {
        self.whole().await.context("the store never became ready")?;
        let mut rng = StdRng::seed_from_u64(day.seed);
        let mut last = String::new();
        let alarm = wait_for(self.stores(), STORE, |s: &DynamicObject| {
            condition(s, "Resident").is_some_and(|c| c.0 == "False")
        });
        tokio::pin!(alarm);
        for number in 1..=day.events {
            if number == day.events.div_ceil(2) {
                day.noon.notify_one();
            }
            let pause = Duration::from_millis(rng.random_range(0..SPACING));
            tokio::select! {
                alarm = &mut alarm => bail!("after {last}: {:?}", condition(&alarm?, "Resident")),
                done = self.happen(&mut rng) => {
                    last = done.with_context(|| format!("event {number}"))?;
                    println!("{} {number}: {last}", self.prefix);
                }
            }
            tokio::select! {
                alarm = &mut alarm => bail!("after {last}: {:?}", condition(&alarm?, "Resident")),
                () = sleep(pause) => {}
            }
        }
        self.scale(2, 1).await?;
        tokio::select! {
            alarm = &mut alarm => bail!("after the last event: {:?}", condition(&alarm?, "Resident")),
            whole = self.whole() => whole.context("the store did not become healthy again")?,
        }
        let all: Api<Event> = Api::namespaced(self.client.clone(), &self.prefix);
        for event in all.list(&ListParams::default()).await? {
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
    async fn happen(&self, rng: &mut StdRng) -> Result<String> {
        let nodes = self.nodes();
        let at = rng.random_range(0..nodes.len());
        let (node, region, zone) = &nodes[at];
        Ok(match rng.random_range(0..10) {
            0..=3 => {
                self.upgrade(node, region, zone).await?;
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
                let extra = format!("{}-extra-{at}", self.prefix);
                let nodes: Api<Node> = Api::all(self.client.clone());
                if nodes.get_opt(&extra).await?.is_some() {
                    self.leave(&extra).await?;
                    format!("{extra} left")
                } else {
                    self.node(&extra, region, zone).await?;
                    format!("{extra} joined in the {region}")
                }
            }
            8 => {
                let labels = json!({ "team": format!("t{at}"), "image-generation": rng.random_range(0..1000).to_string() });
                let nodes: Api<Node> = Api::all(self.client.clone());
                let patch = Patch::Merge(json!({ "metadata": { "labels": labels } }));
                nodes.patch(node, &PatchParams::default(), &patch).await?;
                format!("{node} labeled")
            }
            _ => {
                let text = format!("Annex {}", rng.random_range(3..1000));
                let policies: Api<DynamicObject> =
                    Api::all_with(self.client.clone(), &kind("ResidencyPolicy"));
                let patch = Patch::Merge(json!({ "spec": { "citation": text } }));
                policies
                    .patch(&self.prefix, &PatchParams::default(), &patch)
                    .await?;
                format!("the policy cites {text}")
            }
        })
    }

    async fn scale(&self, west: u32, east: u32) -> Result<()> {
        let n = &self.prefix;
        let patch = Patch::Merge(json!({ "spec": { "placement": [
            { "region": format!("{n}-west"), "instances": west }, { "region": format!("{n}-east"), "instances": east },
        ] } }));
        self.stores()
            .patch(STORE, &PatchParams::default(), &patch)
            .await?;
        Ok(())
    }

    /// Drains and deletes a node, then recreates it with the same name.
    async fn upgrade(&self, name: &str, region: &str, zone: &str) -> Result<()> {
        self.leave(name).await?;
        self.node(name, region, zone).await
    }

    /// Cordons, drains and deletes a node, as `kubectl drain` and a cluster autoscaler would.
    async fn leave(&self, name: &str) -> Result<()> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let cordon = Patch::Merge(json!({ "spec": { "unschedulable": true } }));
        nodes.patch(name, &PatchParams::default(), &cordon).await?;
        let here = ListParams::default().fields(&format!("spec.nodeName={name}"));
        until(
            "waiting for the pods to be deleted",
            DRAINED,
            Duration::from_millis(200),
            || async {
                let pods: Vec<Pod> = self.pods().list(&here).await?.items;
                let (api, now) = (self.pods(), DeleteParams::default());
                for pod in &pods {
                    drop(api.delete(&pod.name_any(), &now).await);
                }
                ensure!(pods.is_empty(), "{name} has pods");
                Ok(())
            },
        )
        .await?;
        nodes.delete(name, &DeleteParams::default()).await?;
        let gone = timeout(
            PATIENCE,
            until(
                "waiting for the node to be deleted",
                PATIENCE,
                Duration::from_millis(50),
                || async {
                    ensure!(nodes.get_opt(name).await?.is_none(), "{name} still exists");
                    Ok(())
                },
            ),
        );
        gone.await.context("timed out waiting for the node to be deleted")?
    }
}
