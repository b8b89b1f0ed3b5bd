//! Observes and plans the connection Secrets of declared roles, and the Secret that passes their
//! passwords to the instances.
//!
//! Passwords are only compared here and never become part of the observed state or the plan. A role
//! with an unusable password blocks neither the store nor other roles.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;

use super::app_secret::{self, AppSecret, PASSWORD, Unusable};
use super::build::HASH;
use super::observe::Observed;
use super::step::Step;
use domicile_api::{PrivacyDataStore, names};

/// The observed state of a declared role's Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleSeen {
    /// The hash annotation of the Secret, if the Secret exists and is consistent.
    pub secret: Option<String>,
    /// The problem with a user-supplied password, if any.
    pub unusable: Option<Unusable>,
}

/// The observed Secrets of all declared roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleSecrets {
    /// The state of each Secret, by role name.
    pub seen: BTreeMap<String, RoleSeen>,
    /// Whether the Secret that the instances mount holds exactly the passwords of the declared
    /// roles.
    pub handed_over: bool,
}

impl RoleSecrets {
    /// Derives the state from the store's Secrets. For each role that references a password Secret,
    /// `referenced` holds the password or the reason why it is unusable.
    #[must_use]
    pub fn of(
        store: &PrivacyDataStore,
        secrets: &[Secret],
        named: &BTreeMap<String, Result<String, String>>,
    ) -> Self {
        let name = store.name_any();
        let find = |name: &str| secrets.iter().find(|s| s.name_any() == name);
        let mut seen = BTreeMap::new();
        for role in &store.spec.roles {
            let (found, named) = (
                find(&names::role_secret(&name, &role.name)),
                named.get(&role.name),
            );
            let usable = named.and_then(|n| n.as_deref().ok());
            let whole = found.filter(|s| app_secret::coherent(s, usable));
            let of_role = RoleSeen {
                secret: whole.and_then(|s| s.annotations().get(HASH).cloned()),
                unusable: Unusable::of(named, found),
            };
            seen.insert(role.name.clone(), of_role);
        }
        let handed = find(&names::roles_secret(&name)).and_then(|s| s.data.clone());
        Self {
            handed_over: handed.unwrap_or_default() == passwords(store, secrets),
            seen,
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
        let text = app_secret::password(secret, PASSWORD).ok()??;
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
fn database<'a>(store: &'a PrivacyDataStore, role: &str) -> &'a str {
    let databases = store.spec.databases.iter();
    let own = databases.filter(|d| d.owner.as_deref() == Some(role));
    let first = own.min_by_key(|d| (d.name != role, &d.name));
    first.map_or(&store.spec.database.name, |d| &d.name)
}

/// Plans the writes of missing or outdated role Secrets, using the application Secret as a
/// template. `ca_bundle` is the content of `ca.crt`.
pub fn furnish(
    observed: &Observed,
    application: &AppSecret,
    authority: &str,
    steps: &mut Vec<Step>,
) {
    let store = &observed.store;
    let mut written = false;
    for role in &store.spec.roles {
        let wanted = AppSecret {
            username: role.name.clone(),
            database: database(store, &role.name).to_owned(),
            ..application.clone()
        };
        let seen = observed.roles.seen.get(&role.name);
        let usable = seen.is_none_or(|s| s.unusable.as_ref().is_none_or(|u| u.goes_on));
        let there = seen.and_then(|s| s.secret.as_deref());
        if usable && there != Some(wanted.hash(authority).as_str()) {
            written = true;
            steps.push(Step::WriteRoleSecret(Box::new(wanted)));
        }
    }
    if written || !observed.roles.handed_over {
        steps.push(Step::HandOverPasswords);
    }
}

/// Returns a message for each role whose password is unusable.
#[must_use]
pub fn troubles(observed: &Observed) -> Vec<String> {
    let seen = observed.roles.seen.iter();
    let unusable = seen.filter_map(|(role, s)| Some((role, s.unusable.as_ref()?)));
    let all = unusable.map(|(role, unusable)| {
        let then = match unusable.goes_on {
            true => "the role keeps its current password",
            false => "the role cannot log in until this is fixed",
        };
        format!("role {role}: {}; {then}", unusable.words)
    });
    all.collect()
}
