//! Plans the objects that a store needs in addition to its pods and PVCs: RBAC objects, Services,
//! poolers, the CA and the connection Secrets.

use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::DynamicObject;

use crate::common::manifests;
use crate::common::settings::Settings;
use crate::store::app_secret::AppSecret;
use crate::store::build;
use crate::store::child_kinds::ChildKind;
use crate::store::connection_variants::{ConnectionVariant, VariantSecret};
use crate::store::external;
use crate::store::lifecycle::ensure_certificate;
use crate::store::observe::ObservedState;
use crate::store::pooler;
use crate::store::remote_clusters;
use crate::store::role_secrets;
use crate::store::step::{ObjectKind, Step};
use crate::store::validate::ValidatedSpec;
use domicile_api::residency_policy::Data;
use domicile_api::{labels, names};
use domicile_rules::placement::SlotAssignment;

/// Plans the steps that create missing child objects, update outdated ones and delete obsolete
/// ones.
pub(super) fn ensure_children(
    observed: &ObservedState,
    validated: &ValidatedSpec,
    placed: &[SlotAssignment],
    settings: &Settings,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    let poolers = pooler::build_objects(observed, validated, settings);
    let external = external::services(&observed.store, placed);
    external::delete_obsolete_services(observed, &external, steps);
    let store_objects = build::children(
        &observed.store,
        placed,
        settings,
        remote_clusters::allows_eviction(observed, now),
    );
    for (kind, desired) in store_objects.into_iter().chain(poolers).chain(external) {
        match observed.children.get(&(kind, desired.name_any())) {
            None => steps.push(Step::Create(
                ObjectKind::Child(kind),
                Box::new(manifests::with_type_meta(&kind.resource(), &desired)),
            )),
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
        steps.extend(delete_network_policies(observed));
    }
    let cas = observed.cas.as_ref();
    if cas.is_none_or(|a| a.active.not_after <= now) {
        steps.push(Step::CreateCa);
    }
    match &observed.witness {
        Some(Ok(false)) => steps.push(Step::WriteWitnessSecret),
        None if build::needs_witness_bucket(&observed.store) => {}
        None => {
            let name = names::witness(&observed.store.name_any());
            let obsolete = observed.secret_uids.get(&name);
            steps.extend(obsolete.map(|uid| Step::delete_secret(&name, uid)));
        }
        Some(_) => {}
    }
    let secret = AppSecret::new(&observed.store, placed, |r| {
        validated.permissions.permits(Data::Primary, r)
    });
    let bundle = cas
        .map(|a| a.bundle_fingerprint.as_str())
        .unwrap_or_default();
    let unusable = observed.unusable_password.as_ref();
    if observed.app_secret_hash.as_deref() != Some(secret.hash(bundle).as_str())
        && unusable.is_none_or(|u| u.has_fallback)
    {
        steps.push(Step::WriteAppSecret(Box::new(secret.clone())));
    }
    if observed.store.spec.pooler.is_some() {
        ensure_certificate(
            observed,
            &names::pooler(&observed.store.name_any()),
            now,
            steps,
        );
    }
    pooler::delete_obsolete(observed, steps);
    ensure_variant_secrets(observed, &secret, bundle, steps);
    role_secrets::ensure_secrets(observed, &secret, bundle, steps);
}

/// Plans the Secrets for the alternative ways to connect, such as through the pooler or from
/// outside the cluster.
fn ensure_variant_secrets(
    observed: &ObservedState,
    app: &AppSecret,
    bundle: &str,
    steps: &mut Vec<Step>,
) {
    for variant in ConnectionVariant::ALL {
        let name = variant.secret_name(&observed.store.name_any());
        match VariantSecret::new(variant, &observed.store, app) {
            Some(secret)
                if observed.variant_secret_hashes.get(&variant) != Some(&secret.hash(bundle)) =>
            {
                steps.push(Step::WriteVariantSecret(Box::new(secret)));
            }
            Some(_) => {}
            None => {
                let obsolete = observed.secret_uids.get(&name);
                steps.extend(obsolete.map(|uid| Step::delete_secret(&name, uid)));
            }
        }
    }
}

/// Deletes the operator's NetworkPolicies once they are no longer requested, because they would
/// block all traffic that they do not list.
fn delete_network_policies(observed: &ObservedState) -> impl Iterator<Item = Step> {
    let policies = observed.children.iter().filter(|((kind, _), existing)| {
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
