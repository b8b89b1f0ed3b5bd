//! Lets only one workflow erase the same data, because a legal hold stops only the erasures of its own
//! workflow. Does no I/O.
//!
//! The workflow that adds an overlap receives its new rules and its suspension in the same file. It
//! therefore never erases that data, and never acknowledges a hold that the other workflow would ignore.

use std::collections::{BTreeMap, BTreeSet};

use kube::ResourceExt;

use super::claims::{Claim, Claims, Dataset};
use super::observe::ObservedState;
use crate::common::effective_policy::Problem;
use crate::common::work_queue::ObjectKey;
use domicile_api::conditions::reasons;
use domicile_requests::workflow_file::{DataSharing, Overlap};

/// An overlap with another workflow, and an example of the data.
struct Conflict<'a> {
    overlap: Overlap,
    workflow: &'a ObjectKey,
    target: &'a str,
    dataset: &'a str,
}

/// Returns the datasets in `own` that `others` erase too.
fn shared<'a>(
    own: impl IntoIterator<Item = &'a Claim>,
    others: &[&Claim],
) -> impl Iterator<Item = (&'a Claim, &'a Dataset)> {
    own.into_iter()
        .flat_map(|claim| claim.datasets.iter().map(move |dataset| (claim, dataset)))
        .filter(move |(claim, dataset)| others.iter().any(|other| other.erases(claim, dataset)))
}

fn find_conflict<'a>(observed: &'a ObservedState, own: &'a Claims) -> Option<Conflict<'a>> {
    let is_new = |(claim, dataset): &(&Claim, &Dataset)| {
        let mut established = own.established().iter();
        !established.any(|earlier| earlier.erases(claim, dataset))
    };
    let conflicts = observed.neighbors.iter().filter_map(|(workflow, other)| {
        let (established, all) = (
            Vec::from_iter(other.established()),
            Vec::from_iter(other.all()),
        );
        let contested = shared(own.established(), &established).next();
        let (overlap, (claim, dataset)) = match contested {
            Some(example) if other.overlap.is_some() => (Overlap::Mutual, example),
            Some(example) => (Overlap::OneSided, example),
            None => (Overlap::Added, shared(own.all(), &all).find(is_new)?),
        };
        Some(Conflict {
            overlap,
            workflow,
            target: &claim.target,
            dataset: &dataset.name,
        })
    });
    // A workflow that may have holds on contested data must not count as the one that added it.
    conflicts.min_by_key(|conflict| match conflict.overlap {
        Overlap::OneSided => 0,
        Overlap::Mutual => 1,
        Overlap::Added => 2,
    })
}

/// A URL proves no access to a database, so the table names of other namespaces are not disclosed.
fn neighbor_tables(observed: &ObservedState, own: &Claims) -> BTreeMap<String, BTreeSet<String>> {
    let namespace = observed.workflow.namespace().unwrap_or_default();
    let mut tables = BTreeMap::<String, BTreeSet<String>>::new();
    let neighbors = observed.neighbors.iter();
    for (_, neighbor) in neighbors.filter(|(key, _)| key.0 == namespace) {
        for other in neighbor.established().iter().filter(|claim| claim.is_sql) {
            for claim in own.desired.iter().filter(|c| c.has_same_system(other)) {
                let names = other.datasets.iter().map(|dataset| dataset.name.clone());
                tables
                    .entry(claim.target.clone())
                    .or_default()
                    .extend(names);
            }
        }
    }
    tables
}

/// Returns what gateways and workers must know.
#[must_use]
pub fn sharing(observed: &ObservedState) -> DataSharing {
    let own = observed.claims();
    DataSharing {
        overlap: find_conflict(observed, &own).map(|conflict| conflict.overlap),
        locations: observed.locations(observed.running_config().as_ref()),
        neighbor_tables: neighbor_tables(observed, &own),
        duplicate_until: None,
    }
}

#[must_use]
pub fn problem(observed: &ObservedState) -> Option<Problem> {
    let own = observed.claims();
    let Conflict {
        overlap,
        workflow: (namespace, name),
        target,
        dataset,
    } = find_conflict(observed, &own)?;
    let remedy = match overlap {
        Overlap::Added => {
            "New holds are refused too. Remove the shared data from one of the workflows, or delete one of them"
        }
        Overlap::OneSided | Overlap::Mutual => {
            "Choose the workflow to keep, and place the other one's holds in it. Then remove the shared data from the other \
             workflow, or delete that workflow"
        }
    };
    let message = format!(
        "erasures are suspended, because workflow {namespace}/{name} also erases {dataset} of target {target}, and a legal hold \
         stops only its own workflow. {remedy}"
    );
    Some(Problem::new(reasons::WORKFLOWS_OVERLAP, message))
}
