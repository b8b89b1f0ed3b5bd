//! Records the status of stores and workflows, and the nodes of pods, from three watches.
//!
//! Every status is kept with the time at which it was observed, so that callers can also query the
//! past.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use domicile_test_support::harness::{TestNamespace, condition};
use futures::TryStreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::api::DynamicObject;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, ResourceExt};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::rights::workflow::workflows;

/// The status of a store or workflow at one time.
#[derive(Clone, Debug)]
pub struct StatusSnapshot {
    pub observed_at: Instant,
    /// The name of the store or workflow.
    pub store: String,
    pub primary: String,
    /// The primary's election term.
    pub term: i64,
    /// The status, reason and message of the `Resident` condition.
    pub resident: (String, String, String),
    /// Whether the `Available` condition is true.
    pub available: bool,
    /// Whether the operator permits each instance to be the primary, by instance name.
    pub may_be_primary: BTreeMap<String, bool>,
}

impl StatusSnapshot {
    fn from_object(store: &DynamicObject) -> Self {
        let status = &store.data["status"];
        let entries = status["instances"].as_array().into_iter().flatten();
        let may_be_primary = entries.filter_map(|e| {
            let name = e["name"].as_str()?.to_owned();
            Some((name, e["mayBePrimary"].as_bool()?))
        });
        Self {
            observed_at: Instant::now(),
            store: store.name_any(),
            primary: status["primary"].as_str().unwrap_or_default().to_owned(),
            term: status["term"].as_i64().unwrap_or_default(),
            resident: condition(store, "Resident").unwrap_or_default(),
            available: condition(store, "Available").is_some_and(|c| c.0 == "True"),
            may_be_primary: may_be_primary.collect(),
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Observations {
    snapshots: Vec<StatusSnapshot>,
    /// Pod name and node, in the order observed.
    nodes: Vec<(String, String)>,
}

/// All observations since [`Self::start`]. Dropping it stops the watches.
#[derive(Debug)]
pub struct StatusHistory {
    log: watch::Receiver<Observations>,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for StatusHistory {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl StatusHistory {
    /// Starts watching a namespace.
    #[must_use]
    pub fn start(scope: &TestNamespace) -> Self {
        let (log, receiver) = watch::channel(Observations::default());
        let pods: Api<Pod> = scope.api();
        let status_tasks = [scope.stores(), workflows(scope)].map(|api| {
            let sender = log.clone();
            tokio::spawn(async move {
                let events = watcher(api, watcher::Config::default()).default_backoff();
                let mut events = std::pin::pin!(events.applied_objects());
                loop {
                    match events.try_next().await {
                        Ok(Some(object)) => sender.send_modify(|l| {
                            l.snapshots.push(StatusSnapshot::from_object(&object));
                        }),
                        Ok(None) => return,
                        Err(_) => {}
                    }
                }
            })
        });
        let pods = tokio::spawn(async move {
            let events = watcher(pods, watcher::Config::default()).default_backoff();
            let mut events = std::pin::pin!(events.applied_objects());
            loop {
                match events.try_next().await {
                    Ok(Some(pod)) => {
                        let node = pod.spec.as_ref().and_then(|s| s.node_name.clone());
                        let Some(node) = node else { continue };
                        log.send_modify(|l| l.nodes.push((pod.name_any(), node)));
                    }
                    Ok(None) => return,
                    Err(_) => {}
                }
            }
        });
        Self {
            log: receiver,
            tasks: status_tasks.into_iter().chain([pods]).collect(),
        }
    }

    /// Returns the snapshots of a store from `since` onward.
    #[must_use]
    pub fn since(&self, store: &str, since: Instant) -> Vec<StatusSnapshot> {
        let log = self.log.borrow();
        let snapshots = log.snapshots.iter();
        snapshots
            .filter(|s| s.store == store && s.observed_at >= since)
            .cloned()
            .collect()
    }

    /// Returns the node on which an instance was last observed.
    #[must_use]
    pub fn last_node(&self, instance: &str) -> Option<String> {
        let log = self.log.borrow();
        let entry = log.nodes.iter().rev().find(|(i, _)| i == instance);
        entry.map(|(_, node)| node.clone())
    }

    /// Waits for the first snapshot from `since` onward that satisfies `predicate`, and returns the
    /// time at which it was observed.
    pub async fn wait_for_snapshot(
        &self,
        store: &str,
        since: Instant,
        timeout: Duration,
        predicate: impl Fn(&StatusSnapshot) -> bool,
    ) -> Result<Instant> {
        let mut log = self.log.clone();
        let deadline = tokio::time::Instant::now() + timeout;
        loop {
            let found = self.since(store, since).into_iter().find(|s| predicate(s));
            if let Some(snapshot) = found {
                return Ok(snapshot.observed_at);
            }
            match tokio::time::timeout_at(deadline, log.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => bail!("the watches have ended"),
                Err(_) => {
                    let last = self.since(store, since).pop();
                    bail!("{store} did not reach the expected state within {timeout:?}: {last:?}")
                }
            }
        }
    }
}
