//! Plans the creation, update and deletion of a workflow's child objects.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::json;

use super::certificates::certificates;
use crate::common::object_parts;
use crate::common::settings::Settings;
use crate::workflow::build::{self, CONFIG_KEY, DESK, GATEWAY, WORKER};
use crate::workflow::child_kinds::ChildKind;
use crate::workflow::observe::Observed;
use crate::workflow::pods;
use crate::workflow::step::{Object, Step};
use crate::workflow::validate::Lawful;
use domicile_api::labels;
use domicile_api::names::rights as names;

/// Options for reconciling the child objects.
#[derive(Clone, Copy)]
pub(super) struct Extent<'a> {
    /// Whether missing objects are created.
    pub(super) grows: bool,
    /// Whether gateways and desks are scaled to zero.
    pub(super) closed: bool,
    /// Whether gateways and desks reject new requests. They still accept the calls that complete
    /// open ones.
    pub(super) ending: bool,
    /// The pods that keep running although their location is forbidden or unverified.
    pub(super) spared: &'a BTreeSet<String>,
}

/// Appends the steps that bring the child objects to their desired state.
pub(super) fn furnish(
    observed: &Observed,
    lawful: &Lawful<'_>,
    settings: &Settings,
    extent: Extent<'_>,
    steps: &mut Vec<Step>,
) {
    let Extent {
        grows,
        closed,
        ending,
        spared,
    } = extent;
    let workflow = &observed.workflow;
    let name = workflow.name_any();
    let signers = observed.authorities.get(&workflow.spec.ledger_ref.name);
    let there = |kind: ChildKind, name: String| observed.children.get(&(kind, name));
    let ca = signers.map(|s| s.bundle.clone()).or_else(|| {
        let found = there(ChildKind::ConfigMap, names::gateway_ca(&name))?;
        Some(found.data["data"]["ca.crt"].as_str()?.to_owned())
    });
    let Some(authorities) = ca else {
        return;
    };
    // Keep the existing configuration while the spec cannot be resolved.
    let config = match &lawful.config {
        Some(config) => config.to_json().ok(),
        None => there(ChildKind::ConfigMap, names::config(&name))
            .and_then(|found| found.data["data"][CONFIG_KEY].as_str().map(str::to_owned)),
    };
    let ledger = observed.stores.get(&workflow.spec.ledger_ref.name);
    let own = &workflow.spec.image_pull_secrets;
    let input = build::BuildInput {
        workflow,
        lawful,
        regions: &observed.regions,
        settings,
        config,
        authorities: &authorities,
        pull_secrets: settings.pull_secrets(match ledger {
            // The store runs the same image.
            Some(store) if own.is_empty() => &store.spec.postgres.image_pull_secrets,
            _ => own,
        }),
        closed,
        ending,
    };
    let wanted = build::children(&input);
    for (kind, wanted) in &wanted {
        match observed.children.get(&(*kind, wanted.name_any())) {
            None if grows => steps.push(create(
                pods::first_replicas(workflow, wanted),
                *kind,
                wanted,
            )),
            None => {}
            Some(found) if found.metadata.deletion_timestamp.is_some() => {}
            Some(found) if object_parts::differs(wanted, found) || sleeps(wanted, found) => {
                let mut wanted = wanted.clone();
                if sleeps(&wanted, found) {
                    wanted.data["spec"]["replicas"] = json!(workflow.spec.gateway.replicas.min);
                }
                wanted.metadata.uid.clone_from(&found.metadata.uid);
                steps.push(Step::Update(*kind, Box::new(wanted)));
            }
            Some(_) => {}
        }
    }
    if input.config.is_some() {
        remove(observed, lawful, &wanted, spared, steps);
    }
}

/// Returns whether an autoscaled gateway Deployment has zero replicas. The HPA treats zero as a
/// manual override and would never scale it up again.
fn sleeps(wanted: &DynamicObject, found: &DynamicObject) -> bool {
    let component = wanted.labels().get(labels::COMPONENT);
    component.is_some_and(|c| c == GATEWAY)
        && wanted.data["spec"]["template"].is_object()
        && wanted.data["spec"]["replicas"].is_null()
        && found.data["spec"]["replicas"] == 0
}

fn create(replicas: i32, kind: ChildKind, wanted: &DynamicObject) -> Step {
    let mut value = object_parts::complete(&kind.resource(), wanted);
    if kind == ChildKind::Deployment {
        value = pods::with_replicas(value, replicas);
    }
    Step::Create(kind, Box::new(value))
}

/// Deletes objects that are no longer desired: a region's worker pool, the HPA, the desk, and
/// certificates for stores that are no longer targets.
fn remove(
    observed: &Observed,
    lawful: &Lawful<'_>,
    wanted: &[(ChildKind, DynamicObject)],
    spared: &BTreeSet<String>,
    steps: &mut Vec<Step>,
) {
    let wanted: BTreeSet<(ChildKind, String)> = wanted
        .iter()
        .map(|(kind, object)| (*kind, object.name_any()))
        .collect();
    let living = owners(observed, spared);
    let tolerated = |name: &String| !lawful.problems.is_empty() && living.contains(name);
    for ((kind, name), found) in &observed.children {
        let removable = matches!(
            kind,
            ChildKind::Deployment
                | ChildKind::PodDisruptionBudget
                | ChildKind::HorizontalPodAutoscaler
                // These become obsolete when the desk is removed.
                | ChildKind::Service
                | ChildKind::NetworkPolicy
        );
        let ours = found
            .labels()
            .get(labels::MANAGED_BY)
            .is_some_and(|v| v == labels::MANAGED_BY_VALUE);
        if removable
            && ours
            && found.metadata.deletion_timestamp.is_none()
            && !wanted.contains(&(*kind, name.clone()))
            && !tolerated(name)
        {
            steps.push(Step::Delete {
                object: Object::Child(*kind),
                name: name.clone(),
                uid: found.metadata.uid.clone().unwrap_or_default(),
            });
        }
    }
    if !lawful.problems.is_empty() {
        return;
    }
    let needed: BTreeSet<String> = certificates(observed)
        .into_iter()
        .map(|c| c.secret)
        .collect();
    let workflow = &observed.workflow;
    let cookie_keys = names::desk_cookie_keys(&workflow.name_any());
    let unneeded: BTreeMap<&String, &String> = observed
        .secrets
        .iter()
        .filter(|(name, _)| {
            let certificate = observed.certificates.contains_key(*name);
            (certificate && !needed.contains(*name))
                || (**name == cookie_keys && workflow.spec.desk.is_none())
        })
        .collect();
    for (name, uid) in unneeded {
        steps.push(Step::Delete {
            object: Object::Secret,
            name: name.clone(),
            uid: uid.clone(),
        });
    }
}

/// Returns the Deployments that own `spared_pods` and are still in the workflow's spec. They keep
/// running while a deleted Region or a changed policy leaves them no permitted location.
fn owners(observed: &Observed, spared: &BTreeSet<String>) -> BTreeSet<String> {
    let workflow = observed.workflow.name_any();
    let pools = &observed.workflow.spec.workers.pools;
    let pods = observed
        .pods
        .iter()
        .filter(|p| spared.contains(&p.name_any()));
    let owner = |pod: &Pod| {
        let label = |key: &str| pod.labels().get(key).map(String::as_str);
        let region = label(labels::REGION);
        match label(labels::COMPONENT)? {
            GATEWAY => Some(names::gateway(&workflow)),
            DESK => observed
                .workflow
                .spec
                .desk
                .as_ref()
                .map(|_| names::desk(&workflow)),
            WORKER => pools
                .iter()
                .find(|p| Some(p.region.as_str()) == region)
                .map(|p| names::worker(&workflow, &p.region)),
            _ => None,
        }
    };
    pods.filter_map(owner).collect()
}
