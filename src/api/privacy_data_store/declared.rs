//! The additional databases, roles and extensions that the spec of a store (PostgreSQL cluster)
//! declares.
//!
//! Also defines the memberships that a declared role may have, and the fingerprint by which the
//! operator checks that the primary has applied the current declarations.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::PrivacyDataStoreSpec;
use crate::secrets::PasswordRef;

/// CEL rule for names of databases and owners. A schema pattern cannot carry a message. The excluded prefixes belong to Domicile's own
/// databases and roles.
pub(super) const SQL_NAME_RULE: &str =
    "self.matches('^[a-z_][-a-z0-9_]*$') && !self.matches('^(rights|drill|domicile)-')";
pub(super) const SQL_NAME_MESSAGE: &str = "the name must contain only lowercase letters, digits, '_' and '-', and must not start with a digit, \
    '-', rights-, drill- or domicile-";

/// Locale of a database.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[x_kube(validation = Rule::new("!has(self.icu) || !has(self.builtin)").message("a database has one locale provider: set either icu or builtin"))]
pub struct DatabaseLocale {
    /// `LC_COLLATE`, such as `en_US.UTF-8`. The image must have this locale. Unless `icu` or `builtin` is set, it determines the sort order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 128))]
    pub collate: Option<String>,

    /// `LC_CTYPE`, which classifies characters. Defaults to `collate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 128))]
    pub ctype: Option<String>,

    /// ICU locale that determines the sort order, such as `en-US`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 128))]
    #[x_kube(validation = Rule::new("self.matches('^([a-zA-Z]{2,3}([-_@].*)?|@.*)$')").message("invalid ICU locale: start with a language code, as in de-DE or und-u-kn"))]
    pub icu: Option<String>,

    /// Locale of PostgreSQL's builtin provider (version 17 and later), such as `C.UTF-8`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 128))]
    pub builtin: Option<String>,
}

/// An additional database to create in the store.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!(self.name in ['postgres', 'template0', 'template1']) && !self.name.startsWith('domicile')").message("the database name is reserved by PostgreSQL or Domicile: choose a different name").field_path(".name"))]
pub struct DeclaredDatabase {
    /// Name of the database. It can contain lowercase letters, digits, underscores and hyphens, and cannot start with a digit or hyphen.
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new(SQL_NAME_RULE).message(SQL_NAME_MESSAGE))]
    pub name: String,

    /// Role that owns the database. It must be listed in `spec.roles` or be the application role (`spec.database.owner`). If unset, a new
    /// database is owned by `spec.database.owner`, and an existing database keeps its owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z_][-a-z0-9_]*$"))]
    pub owner: Option<String>,

    /// Extensions to create in this database, such as `pg_trgm`. Removing an entry does not drop the extension.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        inner(
            length(min = 1, max = 63),
            regex(pattern = r"^[A-Za-z0-9_][-A-Za-z0-9_]*$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub extensions: Vec<String>,

    /// Locale of the database, which determines its sort order. It applies only when the database is created. Defaults to `C.UTF-8`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<DatabaseLocale>,
}

/// Predefined PostgreSQL roles that a declared role may be a member of. The others would let it
/// read or write server files, run commands on the server, replicate, or use the connections
/// reserved for privacy requests. They would also let it delete entries from the erasure journal,
/// the list of erasures that a restore re-applies.
pub const PERMITTED_GROUPS: [&str; 8] = [
    "pg_checkpoint",
    "pg_maintain",
    "pg_monitor",
    "pg_read_all_data",
    "pg_read_all_settings",
    "pg_read_all_stats",
    "pg_signal_backend",
    "pg_stat_scan_tables",
];

/// Returns the CEL rule that rejects membership in built-in roles other than [`PERMITTED_GROUPS`].
fn member_of_rule() -> String {
    let quoted_names = PERMITTED_GROUPS.map(|name| format!("'{name}'"));
    format!(
        "self.all(r, r != 'postgres' && !r.matches('^(domicile|rights-|drill-)') && (!r.startsWith('pg_') || r in [{}]))",
        quoted_names.join(", ")
    )
}

fn member_of_message() -> String {
    format!(
        "memberOf cannot include PostgreSQL's or Domicile's built-in roles, except for {}: grant privileges on individual tables instead",
        PERMITTED_GROUPS.join(", ")
    )
}

/// An additional PostgreSQL role to create in the store.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.name != 'postgres' && !self.name.matches('^(pg_|domicile|rights-|drill-)')").message("the role name is reserved by PostgreSQL or Domicile: choose a different name").field_path(".name"))]
pub struct DeclaredRole {
    /// Name of the role. Its credentials are in the Secret `STORE-role-NAME`, where NAME is the role name with underscores replaced by
    /// hyphens.
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z]([-a-z0-9_]*[a-z0-9])?$')").message("the name must contain only lowercase letters, digits, '_' and '-', must start with a letter, and must end with a letter or digit"))]
    pub name: String,

    /// Reference to a Secret with the role's password. If unset, the operator generates a password. The Secret `STORE-role-NAME` is updated
    /// within a minute of a password change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_secret_ref: Option<PasswordRef>,

    /// Roles that this role is a member of. The list is authoritative: removing an entry revokes the membership. `postgres`, Domicile's own
    /// roles, and predefined roles that could bypass Domicile's guarantees (such as `pg_read_server_files` or `pg_write_all_data`) are
    /// rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 16),
        inner(length(min = 1, max = 63), regex(pattern = r"^[a-z_][-a-z0-9_]*$"))
    )]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(member_of_rule()).message(Message::Message(member_of_message()))
    )]
    pub member_of: Vec<String>,

    /// Maximum number of concurrent connections for this role. If unset, the role has no limit of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 100_000))]
    pub connection_limit: Option<i32>,

    /// With `Administrator`, the role is a member of every application role, and of `pg_monitor`, `pg_signal_backend` and `pg_checkpoint`.
    /// It is not a superuser, and has no access to ledgers or to the erasure journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub privileges: Option<RolePrivileges>,
}

/// A predefined set of privileges.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolePrivileges {
    /// The role can administer the applications' data and sessions.
    Administrator,
}

/// Returns a fingerprint of the declared databases, roles and extensions, or `None` if none are
/// declared. List order is ignored, because it only reflects the order in which field managers
/// applied their entries.
#[must_use]
pub fn fingerprint(spec: &PrivacyDataStoreSpec) -> Option<String> {
    if spec.databases.is_empty()
        && spec.roles.is_empty()
        && spec.database.extensions.is_empty()
        && spec.database.locale.is_none()
    {
        return None;
    }
    let mut extensions = spec.database.extensions.clone();
    extensions.sort();
    let mut databases = spec.databases.clone();
    for database in &mut databases {
        database.extensions.sort();
    }
    databases.sort_by(|a, b| a.name.cmp(&b.name));
    let mut roles = spec.roles.clone();
    for role in &mut roles {
        role.member_of.sort();
    }
    roles.sort_by(|a, b| a.name.cmp(&b.name));
    let declarations = match &spec.database.locale {
        None => json!([extensions, databases, roles]),
        Some(locale) => json!([extensions, databases, roles, locale]),
    };
    let digest = Sha256::digest(declarations.to_string().as_bytes());
    Some(hex::encode(&digest[..8]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(overrides: serde_json::Value) -> PrivacyDataStoreSpec {
        let mut spec = json!({ "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } });
        let serde_json::Value::Object(overrides) = overrides else {
            panic!("overrides must be a JSON object");
        };
        spec.as_object_mut().unwrap().extend(overrides);
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn fingerprint_depends_only_on_declarations_in_any_order() {
        let fingerprint_of = |overrides| fingerprint(&spec(overrides));
        assert_eq!(fingerprint_of(json!({})), None);
        assert_eq!(fingerprint_of(json!({ "database": { "name": "x" } })), None);
        let original = fingerprint_of(
            json!({ "databases": [{ "name": "a", "extensions": ["x", "y"] }, { "name": "b" }] }),
        );
        let reordered = fingerprint_of(
            json!({ "databases": [{ "name": "b" }, { "name": "a", "extensions": ["y", "x"] }] }),
        );
        assert!(original.is_some() && original == reordered);
        assert_ne!(
            original,
            fingerprint_of(json!({ "databases": [{ "name": "a" }, { "name": "b" }] }))
        );
        assert_ne!(
            original,
            fingerprint_of(json!({ "database": { "extensions": ["x"] } }))
        );
        assert!(fingerprint_of(json!({ "roles": [{ "name": "a" }] })).is_some());
    }
}
