//! Keeps the claims of all workflows in memory. A reconciliation records its workflow's claims and reads
//! the others under one lock, before it writes anything. Of two workflows that start to erase the same data,
//! at least one therefore sees the other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use kube::ResourceExt;

use super::Claims;
use crate::common::lock;
use crate::common::work_queue::{ObjectKey, object_key};
use domicile_api::RightsWorkflow;

/// The claims of the other workflows that use or have used one of a workflow's systems.
pub type Neighbors = BTreeMap<ObjectKey, Arc<Claims>>;

struct Entry {
    /// The creation time and the generation of the workflow.
    version: (Option<jiff::Timestamp>, Option<i64>),
    claims: Arc<Claims>,
}

#[derive(Default)]
struct State {
    entries: BTreeMap<ObjectKey, Entry>,
    /// The workflows whose neighbors have changed.
    affected: BTreeSet<ObjectKey>,
}

impl State {
    fn find_neighbors(&self, key: &ObjectKey, claims: &Claims) -> Neighbors {
        let is_neighbor = |other: &Claims| {
            claims.reserved().chain(&claims.former).any(|own| {
                let mut others = other.reserved().chain(&other.former);
                others.any(|other| own.has_same_system(other))
            })
        };
        let entries = self.entries.iter();
        entries
            .filter(|(other, entry)| *other != key && is_neighbor(&entry.claims))
            .map(|(other, entry)| (other.clone(), entry.claims.clone()))
            .collect()
    }

    fn remove(&mut self, key: &ObjectKey) {
        if let Some(entry) = self.entries.remove(key) {
            let neighbors = self.find_neighbors(key, &entry.claims);
            self.affected.extend(neighbors.into_keys());
        }
    }
}

#[derive(Default)]
pub struct ClaimRegistry(Mutex<State>);

impl ClaimRegistry {
    /// Records a workflow's claims, unless they come from an outdated cache, and returns its neighbors.
    pub fn update(&self, workflow: &RightsWorkflow, claims: Claims) -> Neighbors {
        let key = object_key(workflow);
        let created_at = workflow.creation_timestamp().map(|at| at.0);
        let version = (created_at, workflow.metadata.generation);
        let mut state = lock(&self.0);
        let neighbors = state.find_neighbors(&key, &claims);
        match state.entries.get_mut(&key) {
            Some(entry) if entry.version > version => {}
            Some(entry) if *entry.claims == claims => entry.version = version,
            _ => {
                state.remove(&key);
                state.affected.extend(neighbors.keys().cloned());
                let claims = Arc::new(claims);
                state.entries.insert(key, Entry { version, claims });
            }
        }
        neighbors
    }

    pub fn remove(&self, key: &ObjectKey) {
        lock(&self.0).remove(key);
    }

    /// Returns the workflows that must be reconciled because of the changes since the last call.
    pub fn take_affected(&self) -> BTreeSet<ObjectKey> {
        std::mem::take(&mut lock(&self.0).affected)
    }
}
