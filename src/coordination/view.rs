//! The coordination document, as one cluster reads and changes it.
//!
//! The document holds named JSON records of two kinds. A *declaration* belongs to one cluster, and
//! only that cluster's operator writes it. A *shared record* is a decision that any operator can
//! write. A release keeps the records that it does not know.
//!
//! An unreachable cluster's declarations count for as long as the cluster is a member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use domicile_api::PrivacyDataStore;

/// The contents of the coordination database. It never holds personal data or a usable secret,
/// because every version remains in the WAL archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Document {
    clusters: BTreeMap<String, ClusterSection>,
    shared: BTreeMap<String, Value>,
}

impl Document {
    /// Copies from `previous` the clusters that have yet to declare `record` again after a reset.
    /// Does nothing once every listed cluster has declared it. The result is only for reading.
    pub fn fill_undeclared(&mut self, previous: &Self, record: &str) {
        let has_declared = |name: &String| {
            let section = self.clusters.get(name);
            section.is_some_and(|section| section.declarations.contains_key(record))
        };
        let mut listed = self.clusters.values().flat_map(|section| &section.listed);
        if self.clusters.is_empty() || !listed.all(has_declared) {
            let mut undeclared = previous.clusters.clone();
            undeclared.retain(|name, _| !has_declared(name));
            self.clusters.extend(undeclared);
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct ClusterSection {
    /// The names in the cluster's `spec.clusters`.
    listed: BTreeSet<String>,
    declarations: BTreeMap<String, Value>,
}

/// A record that cannot be converted from or to JSON. Callers must not treat it as absent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "failed to convert the coordination record {record}: {cause}; run the same Domicile release in \
     every cluster"
)]
pub struct RecordError {
    record: String,
    cause: String,
}

fn record_error(record: &str) -> impl Fn(serde_json::Error) -> RecordError {
    move |error| RecordError {
        record: record.to_owned(),
        cause: error.to_string(),
    }
}

/// One cluster's view of the document and of the connected operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    local: String,
    /// The names in the local `spec.clusters`.
    listed: BTreeSet<String>,
    document: Arc<Document>,
    connected: BTreeSet<String>,
}

impl ClusterView {
    /// Creates the view of the cluster that is first in the store's `spec.clusters`. A store
    /// without that field has one cluster, whose name is empty.
    #[must_use]
    pub fn new(
        store: &PrivacyDataStore,
        document: Arc<Document>,
        connected: BTreeSet<String>,
    ) -> Self {
        let local = store.spec.cluster().map(|cluster| cluster.name.clone());
        let local = local.unwrap_or_default();
        let others = store.spec.other_clusters().iter().map(|c| c.name.clone());
        Self {
            listed: others.chain([local.clone()]).collect(),
            local,
            document,
            connected,
        }
    }

    /// Creates a view without records in which only the local cluster has joined and is connected.
    /// Every reconciliation of a single-cluster store starts from this view.
    #[must_use]
    pub fn local_only(store: &PrivacyDataStore) -> Self {
        let mut view = Self::new(store, Arc::default(), BTreeSet::new());
        view.connected.insert(view.local.clone());
        view.join();
        view
    }

    #[must_use]
    pub fn local(&self) -> &str {
        &self.local
    }

    #[must_use]
    pub fn document(&self) -> &Arc<Document> {
        &self.document
    }

    #[must_use]
    pub fn is_multi_cluster(&self) -> bool {
        self.listed.len() > 1
    }

    /// Returns the clusters that the local manifest lists, and those that they list. A cluster
    /// therefore stops being a member only when the last manifest has dropped it.
    #[must_use]
    pub fn members(&self) -> BTreeSet<&str> {
        let listed_remotely = self.remote_sections().flat_map(|section| &section.listed);
        let members = self.listed.iter().chain(listed_remotely);
        members.map(String::as_str).collect()
    }

    fn remote_sections(&self) -> impl Iterator<Item = &ClusterSection> {
        let remote = self.listed.iter().filter(|name| **name != self.local);
        remote.filter_map(|name| self.document.clusters.get(name))
    }

    /// Returns whether the other clusters have removed the local one, or have yet to add it. Its
    /// operator must then not write the document.
    #[must_use]
    pub fn is_excluded(&self) -> bool {
        let mut sections = self.remote_sections().peekable();
        sections.peek().is_some() && sections.all(|section| !section.listed.contains(&self.local))
    }

    /// Returns the members whose operators have never written the document, so that their
    /// declarations are unknown.
    #[must_use]
    pub fn members_not_joined(&self) -> BTreeSet<&str> {
        let mut members = self.members();
        members.retain(|name| !self.document.clusters.contains_key(*name));
        members
    }

    /// Returns whether the cluster is a member whose operator is connected to the primary. While
    /// the local operator is disconnected, this is false for every cluster.
    #[must_use]
    pub fn is_connected(&self, cluster: &str) -> bool {
        self.connected.contains(cluster) && self.members().contains(cluster)
    }

    /// Returns the first by name of the `candidates` that are connected.
    ///
    /// Leadership only avoids duplicate work. Two operators can briefly both lead, so a decision
    /// that must be unique belongs in a shared record.
    pub fn leader_among<'a>(
        &self,
        candidates: impl IntoIterator<Item = &'a str>,
    ) -> Option<&'a str> {
        let candidates = candidates.into_iter();
        candidates.filter(|name| self.is_connected(name)).min()
    }

    /// Returns whether the local cluster leads the clusters that have the declaration `record`.
    #[must_use]
    pub fn leads(&self, record: &str) -> bool {
        let declaring = self.raw_declarations(record).map(|(cluster, _)| cluster);
        !self.is_excluded() && self.leader_among(declaring) == Some(self.local())
    }

    /// Records the local cluster list, and deletes the declarations of the clusters that no other
    /// cluster lists.
    pub fn join(&mut self) {
        if self.local_section().map(|section| &section.listed) == Some(&self.listed) {
            return;
        }
        self.local_section_mut().listed = self.listed.clone();
        let clusters = &mut Arc::make_mut(&mut self.document).clusters;
        let listed_by_another: BTreeSet<String> = clusters
            .iter()
            .flat_map(|(name, section)| section.listed.iter().filter(move |other| *other != name))
            .cloned()
            .collect();
        clusters.retain(|name, _| *name == self.local || listed_by_another.contains(name));
    }

    fn local_section(&self) -> Option<&ClusterSection> {
        self.document.clusters.get(&self.local)
    }

    fn local_section_mut(&mut self) -> &mut ClusterSection {
        let clusters = &mut Arc::make_mut(&mut self.document).clusters;
        clusters.entry(self.local.clone()).or_default()
    }

    fn raw_declarations(&self, record: &str) -> impl Iterator<Item = (&str, &Value)> {
        self.members().into_iter().filter_map(move |cluster| {
            let section = self.document.clusters.get(cluster)?;
            Some((cluster, section.declarations.get(record)?))
        })
    }

    /// Returns each member's declaration `record`, by cluster name.
    pub fn declarations<T: DeserializeOwned>(
        &self,
        record: &str,
    ) -> Result<BTreeMap<String, T>, RecordError> {
        let parse = |(cluster, value): (&str, &Value)| {
            let parsed = T::deserialize(value);
            let parsed = parsed.map_err(record_error(&format!("{record} of cluster {cluster}")))?;
            Ok((cluster.to_owned(), parsed))
        };
        self.raw_declarations(record).map(parse).collect()
    }

    /// Returns the names of the shared records and members' declarations that start with `prefix`.
    #[must_use]
    pub fn record_names(&self, prefix: &str) -> BTreeSet<String> {
        let members = self.members().into_iter();
        let sections = members.filter_map(|cluster| self.document.clusters.get(cluster));
        let declared = sections.flat_map(|section| section.declarations.keys());
        let names = declared.chain(self.document.shared.keys());
        names.filter(|n| n.starts_with(prefix)).cloned().collect()
    }

    /// Sets the local cluster's declaration `record`.
    pub fn declare(&mut self, record: &str, value: &impl Serialize) -> Result<(), RecordError> {
        let value = serde_json::to_value(value).map_err(record_error(record))?;
        // Comparing first avoids a copy of the document in every poll.
        if self
            .local_section()
            .and_then(|s| s.declarations.get(record))
            != Some(&value)
        {
            let declarations = &mut self.local_section_mut().declarations;
            declarations.insert(record.to_owned(), value);
        }
        Ok(())
    }

    /// Deletes the local cluster's declaration `record`.
    pub fn withdraw(&mut self, record: &str) {
        let section = self.local_section();
        if section.is_some_and(|section| section.declarations.contains_key(record)) {
            self.local_section_mut().declarations.remove(record);
        }
    }

    pub fn shared<T: DeserializeOwned>(&self, record: &str) -> Result<Option<T>, RecordError> {
        let parsed = self.document.shared.get(record).map(T::deserialize);
        parsed.transpose().map_err(record_error(record))
    }

    pub fn set_shared(&mut self, record: &str, value: &impl Serialize) -> Result<(), RecordError> {
        let value = serde_json::to_value(value).map_err(record_error(record))?;
        if self.document.shared.get(record) != Some(&value) {
            let shared = &mut Arc::make_mut(&mut self.document).shared;
            shared.insert(record.to_owned(), value);
        }
        Ok(())
    }

    pub fn remove_shared(&mut self, record: &str) {
        if self.document.shared.contains_key(record) {
            Arc::make_mut(&mut self.document).shared.remove(record);
        }
    }
}

/// Returns the value that more than half of `values` have.
pub fn majority<T: PartialEq>(values: impl IntoIterator<Item = T>) -> Option<T> {
    let values: Vec<T> = values.into_iter().collect();
    let has_majority = |a: &T| values.iter().filter(|b| a == *b).count() * 2 > values.len();
    let position = values.iter().position(has_majority)?;
    values.into_iter().nth(position)
}

#[cfg(test)]
pub(crate) mod tests;
