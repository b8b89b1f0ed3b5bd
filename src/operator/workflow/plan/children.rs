//! Plans the creation, update and deletion of the Deployments, Services and supporting objects of a
//! `RightsWorkflow`.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::json;

use super::certificates::desired_certificates;
use crate::common::manifests;
use crate::common::metadata::{DESK, GATEWAY, PORTAL, WORKER};
use crate::common::proxy_secret::{self, SecretChange};
use crate::common::settings::Settings;
use crate::workflow::build::{self, deployments};
use crate::workflow::child_kinds::ChildKind;
use crate::workflow::observe::ObservedState;
use crate::workflow::rule_checks::has_empty_field;
use crate::workflow::step::{ObjectKind, Step};
use crate::workflow::validate::ValidatedSpec;
use crate::workflow::{desk, ledger_identity, overlap, portal};
use domicile_api::labels;
use domicile_api::names::rights as names;

/// Options for reconciling the child objects.
#[derive(Clone, Copy)]
pub(super) struct ChildOptions<'a> {
    /// Whether missing objects are created.
    pub(super) may_create: bool,
    /// Whether gateways and desks are scaled to zero.
    pub(super) frontends_stopped: bool,
    /// Whether gateways and desks reject new requests. They still accept the calls that complete
    /// open ones.
    pub(super) draining: bool,
    /// The pods that must keep running for now, by name: those in a forbidden location during the
    /// grace period, and those whose location is unverified.
    pub(super) spared_pods: &'a BTreeSet<String>,
}

/// Appends the steps that bring the child objects to their desired state.
pub(super) fn ensure_children(
    observed: &ObservedState,
    validated: &ValidatedSpec<'_>,
    settings: &Settings,
    options: ChildOptions<'_>,
    steps: &mut Vec<Step>,
) {
    let ChildOptions {
        may_create,
        frontends_stopped,
        draining,
        spared_pods,
    } = options;
    let workflow = &observed.workflow;
    let name = workflow.name_any();
    let store_ca = observed.store_cas.get(&workflow.spec.ledger_ref.name);
    let get_child = |kind: ChildKind, name: String| observed.children.get(&(kind, name));
    let ca = store_ca.map(|s| s.bundle.clone()).or_else(|| {
        let existing = get_child(ChildKind::ConfigMap, names::gateway_ca(&name))?;
        Some(existing.data["data"]["ca.crt"].as_str()?.to_owned())
    });
    let Some(ca_bundle) = ca else {
        return;
    };
    let config = match &validated.config {
        Some(config) => config.to_json().ok(),
        None => update_running_config(observed)
            .or_else(|| observed.running_config_text().map(str::to_owned)),
    };
    let (ledger, mut local) = (observed.ledger_store(), observed.locality().local_part());
    if desk::issuer_problem(workflow, settings).is_some()
        && let Some(desk) = &mut local.to_mut().spec.desk
    {
        (desk.sign_in, desk.url) = (None, None);
    }
    let own_pull_secrets = &workflow.spec.image_pull_secrets;
    let input = build::BuildInput {
        workflow: &local,
        validated,
        regions: &observed.regions,
        settings,
        config,
        ca_bundle: &ca_bundle,
        pull_secrets: settings.pull_secrets(match ledger {
            // The store runs the same image.
            Some(store) if own_pull_secrets.is_empty() => &store.spec.postgres.image_pull_secrets,
            _ => own_pull_secrets,
        }),
        frontends_stopped,
        draining,
    };
    let is_deployment = |(kind, _): &(ChildKind, String)| *kind == ChildKind::Deployment;
    if may_create || observed.children.keys().any(is_deployment) {
        steps.extend(plan_proxy_secret(observed, settings));
    }
    let desired = build::children(&input);
    for (kind, desired) in &desired {
        match observed.children.get(&(*kind, desired.name_any())) {
            None if may_create => steps.push(create_step(
                deployments::initial_replicas(workflow, desired),
                *kind,
                desired,
            )),
            None => {}
            Some(existing) if existing.metadata.deletion_timestamp.is_some() => {}
            Some(existing)
                if manifests::needs_update(desired, existing)
                    || is_stuck_at_zero(desired, existing) =>
            {
                let mut desired = desired.clone();
                if is_stuck_at_zero(&desired, existing) {
                    desired.data["spec"]["replicas"] = json!(workflow.spec.gateway.replicas.min);
                }
                desired.metadata.uid.clone_from(&existing.metadata.uid);
                steps.push(Step::Update(*kind, Box::new(desired)));
            }
            Some(_) => {}
        }
    }
    if input.config.is_some() {
        delete_obsolete(observed, validated, &desired, spared_pods, steps);
    }
}

/// Returns the existing configuration with the current reasons to suspend its erasures, if these have changed.
fn update_running_config(observed: &ObservedState) -> Option<String> {
    let running = observed.running_config()?;
    let mut config = running.clone();
    // `compared_urls` stay, because the operator compares only the spec's rules at a new location.
    let sharing = overlap::deployed_sharing(observed);
    config.sharing.overlap = sharing.overlap;
    config.sharing.has_duplicate = sharing.has_duplicate;
    config.sharing.neighbor_tables = sharing.neighbor_tables;
    config.sharing.verified_namespaces = sharing.verified_namespaces;
    // These are unknown while the ledger's store is missing.
    config.sharing.duplicate_until =
        ledger_identity::duplicate_until(observed).or(running.sharing.duplicate_until);
    config.ledger_replacement =
        ledger_identity::replacement(observed).or(running.ledger_replacement);
    config.has_invalid_rule |=
        observed.rules_files.has_invalid_rule || has_empty_field(&observed.workflow);
    (config != running).then(|| config.to_json().ok())?
}

/// Returns the step that suspends or resumes the erasures of a workflow whose objects are otherwise left
/// alone. Its pods reload the file without a rollout.
pub(super) fn plan_suspension(observed: &ObservedState) -> Option<Step> {
    let kind = ChildKind::ConfigMap;
    let config_map = build::config_map(&observed.workflow, &update_running_config(observed)?);
    let mut desired = manifests::to_hashed_object(&kind.resource(), config_map);
    desired.metadata.uid = observed.children.get(&(kind, desired.name_any()))?.uid();
    Some(Step::Update(kind, Box::new(desired)))
}

fn plan_proxy_secret(observed: &ObservedState, settings: &Settings) -> Option<Step> {
    let name = proxy_secret::name_for_workflow(&observed.workflow.name_any());
    let desired = &settings.network_env.proxy_secret;
    Some(
        match desired.plan(&name, observed.proxy_secret, &observed.pods)? {
            SecretChange::Write => Step::WriteProxySecret,
            SecretChange::Delete => Step::Delete {
                object: ObjectKind::Secret,
                uid: observed.secrets.get(&name)?.clone(),
                name,
            },
        },
    )
}

/// Returns whether an autoscaled gateway Deployment has zero replicas. The HPA treats zero as a
/// manual override and would never scale it up again.
fn is_stuck_at_zero(desired: &DynamicObject, existing: &DynamicObject) -> bool {
    let component = desired.labels().get(labels::COMPONENT);
    component.is_some_and(|c| c == GATEWAY)
        && desired.data["spec"]["template"].is_object()
        && desired.data["spec"]["replicas"].is_null()
        && existing.data["spec"]["replicas"] == 0
}

fn create_step(replicas: i32, kind: ChildKind, desired: &DynamicObject) -> Step {
    let mut value = manifests::with_type_meta(&kind.resource(), desired);
    if kind == ChildKind::Deployment {
        value = deployments::with_default_replicas(value, replicas);
    }
    Step::Create(kind, Box::new(value))
}

/// Deletes objects that are no longer desired: a region's worker pool, the HPA, the desk, and
/// certificates for stores that are no longer targets.
fn delete_obsolete(
    observed: &ObservedState,
    validated: &ValidatedSpec<'_>,
    desired: &[(ChildKind, DynamicObject)],
    spared_pods: &BTreeSet<String>,
    steps: &mut Vec<Step>,
) {
    let desired: BTreeSet<(ChildKind, String)> = desired
        .iter()
        .map(|(kind, object)| (*kind, object.name_any()))
        .collect();
    let spared_deployments = deployments_of_spared_pods(observed, spared_pods);
    let is_tolerated =
        |name: &String| !validated.problems.is_empty() && spared_deployments.contains(name);
    for ((kind, name), existing) in &observed.children {
        let removable = matches!(
            kind,
            ChildKind::Deployment
                | ChildKind::PodDisruptionBudget
                | ChildKind::HorizontalPodAutoscaler
                // These become obsolete when the desk or the portal is removed.
                | ChildKind::Service
                | ChildKind::NetworkPolicy
        );
        let is_managed = existing
            .labels()
            .get(labels::MANAGED_BY)
            .is_some_and(|v| v == labels::MANAGED_BY_VALUE);
        if removable
            && is_managed
            && existing.metadata.deletion_timestamp.is_none()
            && !desired.contains(&(*kind, name.clone()))
            && !is_tolerated(name)
        {
            steps.push(Step::Delete {
                object: ObjectKind::Child(*kind),
                name: name.clone(),
                uid: existing.metadata.uid.clone().unwrap_or_default(),
            });
        }
    }
    if !validated.problems.is_empty() {
        return;
    }
    let needed: BTreeSet<String> = desired_certificates(observed)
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
            object: ObjectKind::Secret,
            name: name.clone(),
            uid: uid.clone(),
        });
    }
}

/// Returns the Deployments that own `spared_pods` and are still in the workflow's spec. They keep
/// running while a deleted Region or a changed policy leaves them no permitted location.
fn deployments_of_spared_pods(
    observed: &ObservedState,
    spared_pods: &BTreeSet<String>,
) -> BTreeSet<String> {
    let workflow = observed.workflow.name_any();
    let pools = &observed.workflow.spec.workers.pools;
    let pods = observed
        .pods
        .iter()
        .filter(|p| spared_pods.contains(&p.name_any()));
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
            PORTAL => portal::served(&observed.workflow.spec).map(|_| names::portal(&workflow)),
            WORKER => pools
                .iter()
                .find(|p| Some(p.region.as_str()) == region)
                .map(|p| names::worker(&workflow, &p.region)),
            _ => None,
        }
    };
    pods.filter_map(owner).collect()
}
