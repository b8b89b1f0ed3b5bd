//! Plans the objects that a store needs in addition to its pods and PVCs: RBAC objects, Services,
//! PgBouncer poolers, the CA and the connection Secrets.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::DynamicObject;

use crate::common::manifests;
use crate::common::proxy_secret::{self, SecretChange};
use crate::common::settings::Settings;
use crate::store::app_secret::AppSecret;
use crate::store::build;
use crate::store::child_kinds::ChildKind;
use crate::store::connection_variants::{ConnectionVariant, VariantSecret};
use crate::store::external;
use crate::store::lifecycle::ensure_certificate;
use crate::store::observed_state::{ChildObjects, NodeTopology, ObservedSecrets};
use crate::store::pooler;
use crate::store::remote_clusters;
use crate::store::role_secrets;
use crate::store::step::{ObjectKind, Step};
use crate::store::validate::ValidatedSpec;
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_rules::placement::SlotAssignment;

/// The inputs for planning a store's child objects and Secrets.
#[derive(Clone, Copy)]
pub(super) struct ChildrenInput<'a> {
    pub(super) store: &'a PrivacyDataStore,
    pub(super) pods: &'a [Pod],
    pub(super) children: &'a ChildObjects,
    pub(super) secrets: &'a ObservedSecrets,
    pub(super) topology: &'a NodeTopology,
    pub(super) validated: &'a ValidatedSpec,
    pub(super) placed: &'a [SlotAssignment],
    pub(super) settings: &'a Settings,
    pub(super) drill_running: bool,
}

/// Plans the steps that create missing child objects, update outdated ones and delete obsolete
/// ones.
pub(super) fn ensure_children(input: &ChildrenInput<'_>, now: Timestamp, steps: &mut Vec<Step>) {
    ensure_objects(input, now, steps);
    ensure_secrets_and_poolers(input, now, steps);
    steps.extend(plan_proxy_secret(input));
    if input.store.spec.import.is_none() {
        let name = names::import_secret(&input.store.name_any());
        steps.extend(
            input
                .secrets
                .uids
                .get(&name)
                .map(|uid| Step::delete_secret(&name, uid)),
        );
    }
}

fn plan_proxy_secret(input: &ChildrenInput<'_>) -> Option<Step> {
    let name = proxy_secret::name_for_store(&input.store.name_any());
    let desired = &input.settings.network_env.proxy_secret;
    Some(
        match desired.plan(&name, input.secrets.proxy, input.pods)? {
            SecretChange::Write => Step::WriteProxySecret,
            SecretChange::Delete => Step::delete_secret(&name, input.secrets.uids.get(&name)?),
        },
    )
}

/// Plans the child objects other than Secrets.
fn ensure_objects(input: &ChildrenInput<'_>, now: Timestamp, steps: &mut Vec<Step>) {
    let ChildrenInput {
        store,
        pods,
        children,
        topology,
        validated,
        placed,
        settings,
        ..
    } = *input;
    let poolers = pooler::build_objects(store, topology, validated, settings);
    let external = external::services(store, placed);
    external::delete_obsolete_services(children, &external, steps);
    let store_objects = build::children(
        store,
        placed,
        settings,
        !input.drill_running
            && remote_clusters::allows_eviction(store, topology.is_draining(pods), now),
    );
    for (kind, desired) in store_objects.into_iter().chain(poolers).chain(external) {
        match children.get(&(kind, desired.name_any())) {
            None => {
                let desired = external::with_creation_defaults(desired);
                steps.push(Step::Create(
                    ObjectKind::Child(kind),
                    Box::new(manifests::with_type_meta(&kind.resource(), &desired)),
                ));
            }
            Some(existing) if existing.metadata.deletion_timestamp.is_some() => {}
            Some(existing) if external::needs_recreation(&desired, existing) => {
                steps.push(Step::delete_child(kind, existing));
            }
            Some(existing) if needs_update(kind, &desired, existing) => {
                let mut desired = desired;
                external::clear_removed_source_ranges(&mut desired, existing);
                desired.metadata.uid.clone_from(&existing.metadata.uid);
                steps.push(Step::Update(kind, Box::new(desired)));
            }
            Some(_) => {}
        }
    }
    if !settings.create_network_policies {
        steps.extend(delete_network_policies(children));
    }
}

/// Plans the CA, the connection Secrets, the Secret for the bucket of the witness (a tie-breaking
/// voter in primary elections), and the poolers' certificate or their removal.
fn ensure_secrets_and_poolers(input: &ChildrenInput<'_>, now: Timestamp, steps: &mut Vec<Step>) {
    let ChildrenInput {
        store,
        pods,
        children,
        secrets,
        validated,
        placed,
        ..
    } = *input;
    let cas = secrets.cas.as_ref();
    if cas.is_none_or(|a| a.active.not_after <= now) {
        steps.push(Step::CreateCa);
    }
    match &secrets.witness {
        Some(Ok(false)) => steps.push(Step::WriteWitnessSecret),
        None if build::needs_witness_bucket(store) => {}
        None => {
            let name = names::witness(&store.name_any());
            let obsolete = secrets.uids.get(&name);
            steps.extend(obsolete.map(|uid| Step::delete_secret(&name, uid)));
        }
        Some(_) => {}
    }
    let secret = AppSecret::new(store, placed, |r| {
        validated.permissions.permits(Data::Primary, r)
    });
    let ca_fingerprint = cas
        .map(|a| a.bundle_fingerprint.as_str())
        .unwrap_or_default();
    let unusable = secrets.unusable_password.as_ref();
    if secrets.app_secret_hash.as_deref() != Some(secret.hash(ca_fingerprint).as_str())
        && unusable.is_none_or(|u| u.has_fallback)
    {
        steps.push(Step::WriteAppSecret(Box::new(secret.clone())));
    }
    if store.spec.pooler.is_some() {
        ensure_certificate(
            store,
            pods,
            secrets,
            &names::pooler(&store.name_any()),
            now,
            steps,
        );
    }
    pooler::delete_obsolete(store, children, secrets, steps);
    ensure_variant_secrets(store, secrets, &secret, ca_fingerprint, steps);
    role_secrets::ensure_secrets(store, &secrets.roles, &secret, ca_fingerprint, steps);
}

/// Plans the Secrets for the alternative ways to connect, such as through the pooler or from
/// outside the cluster.
fn ensure_variant_secrets(
    store: &PrivacyDataStore,
    secrets: &ObservedSecrets,
    app: &AppSecret,
    ca_fingerprint: &str,
    steps: &mut Vec<Step>,
) {
    for variant in ConnectionVariant::ALL {
        let name = variant.secret_name(&store.name_any());
        match VariantSecret::new(variant, store, app) {
            Some(secret)
                if secrets.variant_secret_hashes.get(&variant)
                    != Some(&secret.hash(ca_fingerprint)) =>
            {
                steps.push(Step::WriteVariantSecret(Box::new(secret)));
            }
            Some(_) => {}
            None => {
                let obsolete = secrets.uids.get(&name);
                steps.extend(obsolete.map(|uid| Step::delete_secret(&name, uid)));
            }
        }
    }
}

/// Deletes the operator's NetworkPolicies once they are no longer requested, because they would
/// block all traffic that they do not list.
fn delete_network_policies(children: &ChildObjects) -> impl Iterator<Item = Step> {
    let policies = children.iter().filter(|((kind, _), existing)| {
        let managed = existing.labels().get(labels::MANAGED_BY);
        *kind == ChildKind::NetworkPolicy
            && managed.is_some_and(|v| v == labels::MANAGED_BY_VALUE)
            && existing.metadata.deletion_timestamp.is_none()
    });
    policies.map(|((kind, _), existing)| Step::delete_child(*kind, existing))
}

/// Returns whether a child object must be updated.
fn needs_update(kind: ChildKind, desired: &DynamicObject, existing: &DynamicObject) -> bool {
    if kind == ChildKind::EndpointSlice {
        // Once the EndpointSlice exists, the primary maintains its endpoints.
        manifests::is_outdated(desired, existing)
    } else {
        manifests::needs_update(desired, existing)
    }
}
