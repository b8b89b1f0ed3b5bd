//! Keeps a workflow's claims in the record of its ledger, which outlives the workflow. A successor may spell
//! an address differently, so within a namespace the same store or target name counts as the same system too.
//! Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Claim, Dataset};
use domicile_api::rights_targets::Target;

/// The size to which the datasets of all targets are cut, so that they fit in an annotation.
pub const MAX_DATASET_BYTES: usize = 48 * 1024;

/// Claims in which the name of a store replaces that of its target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<StoredClaim>")]
pub struct RecordedClaims(Vec<Claim>);

#[derive(Deserialize)]
#[serde(untagged)]
enum StoredClaim {
    Claim(Claim),
    /// `SYSTEM/TABLE` or `TARGET`, as earlier releases wrote it.
    Name(String),
}

impl From<Vec<StoredClaim>> for RecordedClaims {
    fn from(stored: Vec<StoredClaim>) -> Self {
        let claims = stored.into_iter().map(|claim| match claim {
            StoredClaim::Claim(claim) => claim,
            StoredClaim::Name(name) => claim_by_name(&name),
        });
        Self(claims.collect())
    }
}

/// Claims `SYSTEM/TABLE`, or all data of `TARGET`.
fn claim_by_name(name: &str) -> Claim {
    let (system, dataset) = name.split_once('/').unwrap_or((name, "*"));
    Claim {
        target: system.to_owned(),
        addresses: BTreeSet::new(),
        is_sql: name.contains('/'),
        datasets: vec![Dataset::new(dataset, &BTreeMap::new())],
    }
}

impl RecordedClaims {
    /// `claims` are those of `targets`. Unrelated workflows often have manual targets of the same name,
    /// so these count only if there is no other.
    #[must_use]
    pub fn new(claims: Vec<Claim>, targets: &[Target]) -> Self {
        match claims.is_empty() {
            true => Self::by_name(targets),
            false => Self::by_address(claims, targets),
        }
    }

    #[must_use]
    pub fn by_name(targets: &[Target]) -> Self {
        Self(targets.iter().map(|t| claim_by_name(&t.name)).collect())
    }

    #[must_use]
    pub fn by_address(mut claims: Vec<Claim>, targets: &[Target]) -> Self {
        for claim in &mut claims {
            let target = targets.iter().find(|t| t.name == claim.target);
            if let Some(store) = target.and_then(|t| t.postgresql.as_ref()?.store_ref.as_ref()) {
                claim.target.clone_from(&store.name);
            }
        }
        Self(claims)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Keeps the first datasets of each target.
    #[must_use]
    pub fn truncate(mut self) -> Self {
        let budget = MAX_DATASET_BYTES / self.0.len().max(1);
        for claim in &mut self.0 {
            let mut size = 0;
            claim.datasets.retain(|dataset| {
                let fits = size < budget;
                size += json!(dataset).to_string().len();
                fits
            });
        }
        self
    }

    #[must_use]
    pub fn overlaps(&self, other: &Self, is_same_namespace: bool) -> bool {
        self.0.iter().any(|own| {
            let systems = other.0.iter().filter(|other| {
                own.has_same_system(other) || is_same_namespace && own.target == other.target
            });
            let mut datasets = systems.flat_map(|other| &other.datasets);
            datasets.any(|dataset| own.selects(dataset))
        })
    }

    /// Returns the claims without the datasets that `current` erases in full.
    #[must_use]
    pub fn without(mut self, current: &Self) -> Self {
        self.0.retain_mut(|claim| {
            let is_named = claim.addresses.is_empty();
            let systems = Vec::from_iter(current.0.iter().filter(|other| {
                other.has_same_system(claim)
                    || other.target == claim.target && (is_named || other.addresses.is_empty())
            }));
            // The target has another server now, so its name no longer stands for this one.
            if systems.is_empty() && current.0.iter().any(|other| other.target == claim.target) {
                claim.target.clear();
            }
            claim.datasets.retain(|dataset| match is_named {
                // A claim by name does not say which part of the data it means.
                true => !systems.iter().any(|other| other.selects(dataset)),
                false => !systems.iter().flat_map(|s| &s.datasets).any(|other| {
                    let mut constants = other.only.iter();
                    other.name == dataset.name
                        && constants.all(|(field, value)| dataset.only.get(field) == Some(value))
                }),
            });
            !claim.datasets.is_empty()
        });
        self
    }

    /// Returns the claims without the datasets of which `others` erase any part.
    #[must_use]
    pub fn apart_from(mut self, others: &[&Claim]) -> Self {
        self.0.retain_mut(|claim| {
            let mut datasets = std::mem::take(&mut claim.datasets);
            datasets.retain(|dataset| !others.iter().any(|other| other.erases(claim, dataset)));
            claim.datasets = datasets;
            !claim.datasets.is_empty()
        });
        self
    }

    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    #[must_use]
    pub fn as_slice(&self) -> &[Claim] {
        &self.0
    }
}
