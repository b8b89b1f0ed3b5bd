//! Recognizes by name the objects that the operator creates for a store and deletes with it.

use kube::ResourceExt;

use super::connection_variants::ConnectionVariant;
use crate::common::proxy_secret;
use domicile_api::{PrivacyDataStore, names};

/// Returns whether the store may adopt the object of this kind and name. The backup keys and the
/// attestations outlive the store, and a Secret that the spec references is the user's.
#[must_use]
pub fn is_child(store: &PrivacyDataStore, kind: &str, name: &str) -> bool {
    let store_name = &store.name_any();
    let is_instance = |name: &str| names::slot(store_name, name).is_some();
    let is_one_of = |names: &[fn(&str) -> String]| names.iter().any(|f| f(store_name) == name);
    match kind {
        "Pod" => is_instance(name),
        "Secret" => {
            let (mut roles, mut variants) =
                (store.spec.roles.iter(), ConnectionVariant::ALL.iter());
            let is_generated = is_one_of(&[
                names::app_secret,
                names::ca_secret,
                names::roles_secret,
                names::witness,
                names::backup_secret,
                names::restore_secret,
                names::import_secret,
                restore_test_name,
                proxy_secret::name_for_store,
                |store| names::tls_secret(&names::pooler(store)),
                |store| names::staged_keys(&names::backup_keys(store)),
            ]) || name.strip_suffix("-tls").is_some_and(is_instance)
                || variants.any(|variant| variant.secret_name(store_name) == name)
                || roles.any(|role| names::role_secret(store_name, &role.name) == name);
            is_generated && !is_referenced(store, name)
        }
        _ => {
            is_one_of(&[
                str::to_owned,
                names::instance_account,
                names::rw,
                names::ro,
                names::witness,
                names::drill_policy,
                names::pooler,
                names::pooler_peers,
            ]) || is_instance(name.strip_suffix(names::EXTERNAL).unwrap_or(name))
        }
    }
}

fn is_referenced(store: &PrivacyDataStore, secret: &str) -> bool {
    let spec = &store.spec;
    let roles = spec.roles.iter().flat_map(|role| &role.password_secret_ref);
    let mut passwords = roles.chain(&spec.database.password_secret_ref);
    passwords.any(|reference| reference.name == secret)
        || spec.shared_secret_ref.iter().any(|r| r.name == secret)
}

/// Returns the name of the restore test's pod and Secret.
pub(crate) fn restore_test_name(store: &str) -> String {
    format!("{store}-drill")
}
