//! Connects the agent to the store's instances in other Kubernetes clusters.
//!
//! The agent sends the local cluster's report when the report changes, when a remote instance
//! becomes reachable, and periodically. It forwards incoming reports to [`crate::multi_cluster`]
//! without interpreting them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};

use super::{Agent, voter_names};
use crate::clusters::Joined;
use crate::clusters::word::ClusterWord;
use domicile_api::names;
use domicile_api::privacy_data_store::ExternalServiceKind;
use domicile_failover::{Configuration, Message};

/// Interval at which an unchanged report is sent again.
const AGAIN: Duration = Duration::from_secs(15);

/// The agent's channels to and from [`crate::multi_cluster`].
pub struct ClusterLink {
    word: watch::Receiver<Option<Arc<Vec<u8>>>>,
    heard: mpsc::Sender<(String, ClusterWord)>,
    detections: watch::Receiver<Vec<u32>>,
    said_at: Option<Instant>,
    /// The newest configuration seen in a primary's heartbeat.
    told: Option<Configuration<String>>,
    /// The (term, version) of the configuration from which the desired configuration was last
    /// computed.
    pub(super) wished_for: Option<(u64, u64)>,
}

impl ClusterLink {
    #[must_use]
    pub fn to(clusters: &Joined) -> Self {
        let mut detections = clusters.detections.clone();
        // Apply the values cached on the volume from the start.
        detections.mark_changed();
        Self {
            word: clusters.word.clone(),
            heard: clusters.heard.clone(),
            detections,
            said_at: None,
            told: None,
            wished_for: None,
        }
    }

    /// Forwards a remote instance's report. The report is dropped if the channel is full, because
    /// reports are resent periodically.
    pub(super) fn hear(&self, from: &str, word: ClusterWord) {
        let _ = self.heard.try_send((from.to_owned(), word));
    }

    /// Records the configuration from a heartbeat. A majority has accepted any configuration that a
    /// primary sends in one.
    pub(super) fn note_primary(&mut self, message: &Message<String>) {
        if let Message::Heartbeat { configuration, .. } = message
            && self
                .told
                .as_ref()
                .is_none_or(|told| told.at() < configuration.at())
        {
            self.told = Some(configuration.clone());
        }
    }

    /// Returns the recorded configuration, if it names `primary` as the primary.
    pub(super) fn told(&self, primary: Option<&str>) -> Option<Configuration<String>> {
        let told = self.told.as_ref()?;
        (Some(voter_names::instance_of(&told.primary)) == primary).then(|| told.clone())
    }
}

impl Agent {
    pub(super) fn is_here(&self, instance: &str) -> bool {
        let cluster = |name: &str| names::cluster_of(&self.config.store, name);
        cluster(instance) == cluster(&self.config.instance)
    }

    /// Returns whether connections reach `instance` without an intermediary, such as a load
    /// balancer, that could refuse them on its behalf.
    pub(super) fn is_reached_itself(&self, instance: &str) -> bool {
        let number = names::cluster_of(&self.config.store, instance);
        let store = self.directory.store();
        let mut clusters = store.iter().flat_map(|s| &s.spec.clusters);
        let its = clusters.find(|cluster| Some(cluster.first() / 100) == number);
        let service = its.and_then(|cluster| cluster.service.as_ref());
        self.is_here(instance)
            || service.is_some_and(|service| service.kind == ExternalServiceKind::Headless)
    }

    /// Updates the protocol's timing when a remote cluster's detection time changes. The manifests
    /// of the clusters can differ, either permanently or during a rollout.
    pub(super) fn keep_time(&mut self) {
        if self.clusters.detections.has_changed().unwrap_or(false) {
            let elsewhere = self.clusters.detections.borrow_and_update().clone();
            self.directory.note_detections(elsewhere);
            self.set_timing();
        }
    }

    /// Sends the local report to all remote instances, if it has changed or is due to be resent.
    pub(super) fn tell_clusters(&mut self) {
        let changed = self.clusters.word.has_changed().unwrap_or(false);
        let due = self.clusters.said_at.is_none_or(|at| at.elapsed() >= AGAIN);
        if !changed && !due {
            return;
        }
        self.clusters.said_at = Some(Instant::now());
        let Some(word) = self.clusters.word.borrow_and_update().clone() else {
            return;
        };
        let known = self.directory.addresses().keys();
        for instance in known.filter(|name| !self.is_here(name)) {
            self.peers.send(instance, &word);
        }
    }

    /// Sends the local report to a remote instance that has become reachable.
    pub(super) fn tell_cluster_of(&self, instance: &str) {
        if let Some(word) = self.clusters.word.borrow().clone()
            && !self.is_here(instance)
        {
            self.peers.send(instance, &word);
        }
    }
}
