//! Plans the objects that a store needs in addition to its pods and PVCs: RBAC objects, Services,
//! poolers, the CA and the connection Secrets.

use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::DynamicObject;

use crate::common::object_parts;
use crate::common::settings::Settings;
use crate::store::app_secret::AppSecret;
use crate::store::build;
use crate::store::child_kinds::ChildKind;
use crate::store::elsewhere;
use crate::store::external;
use crate::store::lifecycle::certify;
use crate::store::observe::Observed;
use crate::store::other_ways::{Way, WaySecret};
use crate::store::pooler;
use crate::store::role_secrets;
use crate::store::step::{Object, Step};
use crate::store::validate::Lawful;
use domicile_api::residency_policy::Data;
use domicile_api::{labels, names};
use domicile_rules::placement::Placed;

/// Plans the steps that create missing child objects, update outdated ones and delete obsolete
/// ones.
pub(super) fn furnish(
    observed: &Observed,
    lawful: &Lawful,
    placed: &[Placed],
    settings: &Settings,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    let poolers = pooler::objects(observed, lawful, settings);
    let external = external::objects(&observed.store, placed);
    external::remove(observed, &external, steps);
    let all = build::children(
        &observed.store,
        placed,
        settings,
        elsewhere::lets_one_be_evicted(observed, now),
    );
    for (kind, wanted) in all.into_iter().chain(poolers).chain(external) {
        match observed.children.get(&(kind, wanted.name_any())) {
            None => steps.push(Step::Create(
                Object::Child(kind),
                Box::new(object_parts::complete(&kind.resource(), &wanted)),
            )),
            Some(found) if found.metadata.deletion_timestamp.is_some() => {}
            Some(found) if external::is_of_another_kind(&wanted, found) => {
                steps.push(Step::delete_child(kind, found));
            }
            Some(found) if differs(kind, &wanted, found) => {
                let mut wanted = wanted;
                external::open_again(&mut wanted, found);
                wanted.metadata.uid.clone_from(&found.metadata.uid);
                steps.push(Step::Update(kind, Box::new(wanted)));
            }
            Some(_) => {}
        }
    }
    if !settings.open_network {
        steps.extend(closed_again(observed));
    }
    let authorities = observed.authorities.as_ref();
    if authorities.is_none_or(|a| a.active.not_after <= now) {
        steps.push(Step::CreateAuthority);
    }
    match &observed.witness {
        Some(Ok(false)) => steps.push(Step::WriteWitnessSecret),
        None if build::asks_bucket(&observed.store) => {}
        None => {
            let name = names::witness(&observed.store.name_any());
            let left = observed.secrets.get(&name);
            steps.extend(left.map(|uid| Step::delete_secret(&name, uid)));
        }
        Some(_) => {}
    }
    let secret = AppSecret::new(&observed.store, placed, |r| {
        lawful.permissions.permits(Data::Primary, r)
    });
    let bundle = authorities.map(|a| a.bundle.as_str()).unwrap_or_default();
    let unusable = observed.unusable_password.as_ref();
    if observed.app_secret.as_deref() != Some(secret.hash(bundle).as_str())
        && unusable.is_none_or(|u| u.goes_on)
    {
        steps.push(Step::WriteAppSecret(Box::new(secret.clone())));
    }
    if observed.store.spec.pooler.is_some() {
        certify(
            observed,
            &names::pooler(&observed.store.name_any()),
            now,
            steps,
        );
    }
    pooler::remove(observed, steps);
    tend_other_ways(observed, &secret, bundle, steps);
    role_secrets::furnish(observed, &secret, bundle, steps);
}

/// Plans the Secrets for the alternative ways to connect, such as through the pooler or from
/// outside the cluster.
fn tend_other_ways(observed: &Observed, app: &AppSecret, bundle: &str, steps: &mut Vec<Step>) {
    for way in Way::ALL {
        let name = way.secret(&observed.store.name_any());
        match WaySecret::new(way, &observed.store, app) {
            Some(secret) if observed.other_ways.get(&way) != Some(&secret.hash(bundle)) => {
                steps.push(Step::WriteWaySecret(Box::new(secret)));
            }
            Some(_) => {}
            None => {
                let left = observed.secrets.get(&name);
                steps.extend(left.map(|uid| Step::delete_secret(&name, uid)));
            }
        }
    }
}

/// Deletes the operator's NetworkPolicies once they are no longer requested, because they would
/// block all traffic that they do not list.
fn closed_again(observed: &Observed) -> impl Iterator<Item = Step> {
    let policies = observed.children.iter().filter(|((kind, _), found)| {
        let managed = found.labels().get(labels::MANAGED_BY);
        *kind == ChildKind::NetworkPolicy
            && managed.is_some_and(|v| v == labels::MANAGED_BY_VALUE)
            && found.metadata.deletion_timestamp.is_none()
    });
    policies.map(|((kind, _), found)| Step::delete_child(*kind, found))
}

/// Returns whether a child object must be updated.
fn differs(kind: ChildKind, wanted: &DynamicObject, found: &DynamicObject) -> bool {
    if kind == ChildKind::EndpointSlice {
        // Once the EndpointSlice exists, the primary maintains its endpoints.
        object_parts::outdated(wanted, found)
    } else {
        object_parts::differs(wanted, found)
    }
}
