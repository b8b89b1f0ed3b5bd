//! Observes and plans the connection Secrets of the roles in `spec.roles` of a store, and the
//! Secret that passes their passwords to the instances.
//!
//! Passwords are only compared here and never become part of the observed state or the plan. A role
//! with an unusable password blocks neither the store nor other roles.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;

use super::app_secret::{self, AppSecret, PASSWORD_KEY, PasswordError, UnusablePassword};
use super::build::HASH_ANNOTATION;
use super::step::Step;
use domicile_api::{PrivacyDataStore, names};

/// The observed state of a declared role's Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedRoleSecret {
    /// The hash annotation of the Secret, if the Secret exists and is consistent.
    pub secret_hash: Option<String>,
    /// The problem with a user-supplied password, if any.
    pub unusable: Option<UnusablePassword>,
}

/// The observed Secrets of all declared roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleSecrets {
    /// The state of each Secret, by role name.
    pub by_role: BTreeMap<String, ObservedRoleSecret>,
    /// Whether the Secret that the instances mount holds exactly the passwords of the declared
    /// roles.
    pub passwords_synced: bool,
}

impl RoleSecrets {
    /// Derives the state from the store's Secrets. For each role that references a password Secret,
    /// `referenced` holds the password or the reason why it is unusable.
    #[must_use]
    pub fn from_secrets(
        store: &PrivacyDataStore,
        secrets: &[Secret],
        referenced: &BTreeMap<String, Result<String, PasswordError>>,
    ) -> Self {
        let name = store.name_any();
        let find = |name: &str| secrets.iter().find(|s| s.name_any() == name);
        let mut by_role = BTreeMap::new();
        for role in &store.spec.roles {
            let (role_secret, referenced) = (
                find(&names::role_secret(&name, &role.name)),
                referenced.get(&role.name),
            );
            let usable = referenced.and_then(|n| n.as_deref().ok());
            let consistent = role_secret.filter(|s| app_secret::is_consistent(s, usable));
            let state = ObservedRoleSecret {
                secret_hash: consistent.and_then(|s| s.annotations().get(HASH_ANNOTATION).cloned()),
                unusable: UnusablePassword::detect(referenced, role_secret),
            };
            by_role.insert(role.name.clone(), state);
        }
        let synced = find(&names::roles_secret(&name)).and_then(|s| s.data.clone());
        Self {
            passwords_synced: synced.unwrap_or_default() == passwords(store, secrets),
            by_role,
        }
    }
}

/// Returns the password of each declared role, read from the role's Secret.
#[must_use]
pub fn passwords(
    store: &PrivacyDataStore,
    secrets: &[Secret],
) -> BTreeMap<String, k8s_openapi::ByteString> {
    let password = |role: &str| {
        let name = names::role_secret(&store.name_any(), role);
        let secret = secrets.iter().find(|s| s.name_any() == name)?;
        let text = app_secret::read_password(secret, PASSWORD_KEY).ok()??;
        Some((role.to_owned(), k8s_openapi::ByteString(text.into_bytes())))
    };
    let roles = store.spec.roles.iter();
    roles.filter_map(|role| password(&role.name)).collect()
}

/// Returns the database for a role's connection URIs.
///
/// Prefers a database that the role owns and that has the role's name, then the alphabetically
/// first one that it owns, then the application database. The order in the spec is ignored, because
/// it depends on the tool that last applied the spec.
fn default_database<'a>(store: &'a PrivacyDataStore, role: &str) -> &'a str {
    let databases = store.spec.databases.iter();
    let owned = databases.filter(|d| d.owner.as_deref() == Some(role));
    let first = owned.min_by_key(|d| (d.name != role, &d.name));
    first.map_or(&store.spec.database.name, |d| &d.name)
}

/// Plans the writes of missing or outdated role Secrets, using the application Secret as a
/// template. `ca_fingerprint` is the fingerprint of the CA bundle in `ca.crt`.
pub fn ensure_secrets(
    store: &PrivacyDataStore,
    roles: &RoleSecrets,
    application: &AppSecret,
    ca_fingerprint: &str,
    steps: &mut Vec<Step>,
) {
    let mut written = false;
    for role in &store.spec.roles {
        let desired = AppSecret {
            username: role.name.clone(),
            database: default_database(store, &role.name).to_owned(),
            ..application.clone()
        };
        let state = roles.by_role.get(&role.name);
        let usable = state.is_none_or(|s| s.unusable.as_ref().is_none_or(|u| u.has_fallback));
        let current_hash = state.and_then(|s| s.secret_hash.as_deref());
        if usable && current_hash != Some(desired.hash(ca_fingerprint).as_str()) {
            written = true;
            steps.push(Step::WriteRoleSecret(Box::new(desired)));
        }
    }
    if written || !roles.passwords_synced {
        steps.push(Step::SyncRolePasswords);
    }
}

/// Returns a message for each role whose password is unusable.
#[must_use]
pub fn password_errors(roles: &RoleSecrets) -> Vec<String> {
    let states = roles.by_role.iter();
    let unusable = states.filter_map(|(role, s)| Some((role, s.unusable.as_ref()?)));
    let messages = unusable.map(|(role, unusable)| {
        let consequence = match unusable.has_fallback {
            true => "the role keeps its current password",
            false => "the role cannot log in until this is fixed",
        };
        format!("role {role}: {}; {consequence}", unusable.message)
    });
    messages.collect()
}
