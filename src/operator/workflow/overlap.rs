//! Lets only one workflow erase the same data, because a legal hold stops only the erasures of its own
//! workflow. Does no I/O.
//!
//! The workflow that adds an overlap receives its new rules and its suspension in the same file. It
//! therefore never erases that data, and never acknowledges a hold that the other workflow would ignore.
//! Only workers see foreign keys, so the same applies to new tables in a shared database until they are checked.

use std::collections::{BTreeMap, BTreeSet};

use super::claims::{Claim, Claims, Dataset};
use super::observe::ObservedState;
use super::referenced_secrets::compared_urls;
use crate::common::effective_policy::Problem;
use crate::common::work_queue::ObjectKey;
use domicile_api::conditions::reasons;
use domicile_requests::model::UNCHECKED_DATA_MAP;
use domicile_requests::workflow_file::{DataSharing, Overlap, Target};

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
        let established = Vec::from_iter(other.established());
        let reserved = Vec::from_iter(other.reserved());
        let contested = shared(own.established(), &established).next();
        let (overlap, (claim, dataset)) = match contested {
            Some(example) if other.overlap.is_some() => (Overlap::Mutual, example),
            Some(example) => (Overlap::OneSided, example),
            None => (Overlap::Added, shared(own.all(), &reserved).find(is_new)?),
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
        Overlap::Added | Overlap::Unchecked => 2,
    })
}

/// Returns whether the spec has a new rule for a database that another workflow uses.
fn adds_tables(observed: &ObservedState, own: &Claims) -> bool {
    own.desired.iter().any(|claim| {
        let mut others = observed.neighbors.values().flat_map(|other| other.all());
        let established = own
            .established()
            .iter()
            .filter(|c| c.has_same_system(claim));
        let earlier = Vec::from_iter(established.flat_map(|c| &c.datasets));
        claim.is_sql
            && others.any(|other| other.has_same_system(claim))
            && claim.datasets.iter().any(|table| !earlier.contains(&table))
    })
}

/// Returns what the deployed rules wait for, if they are [`Overlap::Unchecked`].
#[must_use]
pub fn pending_check(observed: &ObservedState) -> Option<&'static str> {
    let running = observed.running_config()?;
    if running.sharing.overlap != Some(Overlap::Unchecked) {
        return None;
    }
    let is_unchecked = |target: &Target| {
        observed.ledger.summary().is_none_or(|summary| {
            let mut findings = summary.findings.iter();
            summary.checked_rules.get(&target.name) != Some(&target.rules_digest())
                || findings.any(|(name, f)| *name == target.name && f.name() == UNCHECKED_DATA_MAP)
        })
    };
    let is_shared = |target: &&Target| running.sharing.neighbor_tables.contains_key(&target.name);
    if running.targets.iter().filter(is_shared).any(is_unchecked) {
        return Some(
            "erasures and new legal holds wait until a worker has checked the new rules for foreign keys to the tables of other \
             workflows. If this persists, see the TargetsReady condition",
        );
    }
    // The workflow of another namespace may never stop for this one.
    let neighbors = &observed.neighbors;
    let is_mutual = neighbors.keys().all(|key| observed.is_in_namespace(&key.0))
        && neighbors.values().any(|other| other.has_cascade);
    (observed.claims().has_cascade && !is_mutual).then_some(
        "erasures and new legal holds wait, because a foreign key links the tables of this workflow to those of another one that \
         may keep erasing. The TargetsReady condition has the remedy",
    )
}

type NamesByTarget = BTreeMap<String, BTreeSet<String>>;

/// Returns the other namespaces whose workers have reported the same server as the workflow's own. A namespace
/// stays verified, because a ledger can be unreachable, and a failover changes the identifier of a MySQL server.
fn verified_namespaces(observed: &ObservedState, own: &Claims) -> NamesByTarget {
    let running = observed.running_config();
    let mut verified = running
        .map(|running| running.sharing.verified_namespaces)
        .unwrap_or_default();
    verified.retain(|target, _| own.all().any(|claim| claim.target == *target));
    for ((namespace, _), neighbor) in &observed.neighbors {
        for (target, server) in &own.servers {
            let has_access = |other: &Claim| neighbor.servers.get(&other.target) == Some(server);
            if !observed.is_in_namespace(namespace) && neighbor.deployed.iter().any(has_access) {
                let namespaces = verified.entry(target.clone()).or_default();
                namespaces.insert(namespace.clone());
            }
        }
    }
    verified
}

/// A URL proves no access to a database, so the claims of an unverified namespace can stop only new rules.
fn neighbor_tables(
    observed: &ObservedState,
    own: &Claims,
    verified: &NamesByTarget,
    has_new_rules: bool,
) -> NamesByTarget {
    let mut tables = NamesByTarget::new();
    for ((namespace, _), neighbor) in &observed.neighbors {
        for claim in &own.desired {
            let is_trusted = observed.is_in_namespace(namespace)
                || verified
                    .get(&claim.target)
                    .is_some_and(|namespaces| namespaces.contains(namespace));
            let others = match has_new_rules {
                true => Vec::from_iter(neighbor.all()),
                false if is_trusted => Vec::from_iter(neighbor.established()),
                false => continue,
            };
            let others = others.into_iter();
            for other in others.filter(|other| other.is_sql && claim.has_same_system(other)) {
                let names = other.datasets.iter().map(Dataset::conceal);
                tables
                    .entry(claim.target.clone())
                    .or_default()
                    .extend(names);
            }
        }
    }
    tables
}

/// Returns whether a workflow of the namespace accepts requests for the same data, even a suspended one.
fn has_duplicate_in_namespace(observed: &ObservedState, own: &Claims) -> bool {
    let neighbors = observed.neighbors.iter();
    let local = neighbors.filter(|(key, _)| observed.is_in_namespace(&key.0));
    let others = Vec::from_iter(local.flat_map(|(_, other)| other.all()));
    shared(own.all(), &others).next().is_some()
}

fn describe(observed: &ObservedState, own: &Claims, adds_tables: bool) -> DataSharing {
    let has_new_rules = adds_tables || pending_check(observed).is_some();
    let verified_namespaces = verified_namespaces(observed, own);
    let neighbor_tables = neighbor_tables(observed, own, &verified_namespaces, has_new_rules);
    let unchecked = (has_new_rules && !neighbor_tables.is_empty()).then_some(Overlap::Unchecked);
    let overlap = find_conflict(observed, own).map(|conflict| conflict.overlap);
    DataSharing {
        overlap: overlap.or(unchecked),
        has_duplicate: overlap.is_some() || has_duplicate_in_namespace(observed, own),
        locations: observed.locations(observed.running_config().as_ref()),
        compared_urls: compared_urls(
            &observed.locality().local_part(),
            &observed.referenced_secrets,
            &observed.url_locations,
        ),
        neighbor_tables,
        verified_namespaces,
        duplicate_until: None,
    }
}

/// Returns what gateways and workers must know when they receive the rules of the spec.
#[must_use]
pub fn sharing(observed: &ObservedState) -> DataSharing {
    let own = observed.claims();
    describe(observed, &own, adds_tables(observed, &own))
}

/// Like [`sharing`], if they keep the deployed rules.
#[must_use]
pub fn deployed_sharing(observed: &ObservedState) -> DataSharing {
    describe(observed, &observed.claims(), false)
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
        Overlap::Added | Overlap::Unchecked => {
            "Place new holds in that workflow. Remove the shared data from one of the workflows, or delete one of them"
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
