//! Maps the source's roles to the store's, and builds the SQL for their attributes, memberships, grants
//! and settings. Does no I/O.

use std::collections::BTreeSet;

use postgres_protocol::escape::{escape_identifier as ident, escape_literal};

use super::ImportRequest;
use super::inventory::{Inventory, Setting, SourceRole};
use domicile_api::privacy_data_store::PERMITTED_GROUPS;
use domicile_api::{names, parameters};
use domicile_shared::postgres::local::IMPORT_ROLE;

/// The prefixes of the administrative roles of managed services.
const PROVIDER_ROLES: [&str; 6] = [
    "rds_",
    "rdsadmin",
    "rdsrepladmin",
    "cloudsql",
    "azure_pg_admin",
    "azuresu",
];

/// An import with the source as it was last read.
#[derive(Clone, Copy)]
pub struct ImportPlan<'a> {
    pub request: &'a ImportRequest,
    pub source: &'a Inventory,
}

fn is_reserved(role: &str) -> bool {
    role == names::SUPERUSER || role.starts_with("domicile") || names::is_internal(role)
}

impl<'a> ImportPlan<'a> {
    /// Returns the store's name for a role of the source, or `None` if the role is not imported.
    pub fn map_role<'n>(self, name: &'n str) -> Option<&'n str>
    where
        'a: 'n,
    {
        let role = self
            .request
            .import
            .rename_roles
            .get(name)
            .map_or(name, String::as_str);
        let is_left_out = name == self.source.login
            || is_reserved(role)
            || self.source.store.privileged_roles.contains(role)
            || PROVIDER_ROLES.iter().any(|prefix| role.starts_with(prefix));
        (!is_left_out).then_some(role)
    }

    pub fn map_group(self, name: &'a str) -> Option<&'a str> {
        self.map_role(name)
            .filter(|group| !group.starts_with("pg_") || PERMITTED_GROUPS.contains(group))
    }

    /// Returns the imported roles with their names in the store.
    pub fn roles(self) -> impl Iterator<Item = (&'a str, &'a SourceRole)> {
        self.source
            .roles
            .iter()
            .filter_map(move |role| Some((self.map_role(&role.name)?, role)))
    }

    /// Creates the missing roles without a login, and makes the import role a member of all.
    pub fn create_roles_sql(self) -> String {
        let imported = BTreeSet::from_iter(
            self.roles()
                .map(|(name, _)| name)
                .chain([self.request.spec.database.owner.as_str()]),
        );
        // The dump creates policies under the former names of their roles.
        let in_policies = self
            .source
            .policies
            .iter()
            .flat_map(|(_, roles)| roles)
            .map(String::as_str);
        let needed = imported
            .iter()
            .copied()
            .chain(in_policies.filter(|name| !is_reserved(name)))
            .filter(|name| !self.source.store.roles.contains(*name));
        let creations = needed.map(|name| {
            format!(
                "DO {};",
                escape_literal(&format!(
                    "BEGIN CREATE ROLE {}; EXCEPTION WHEN duplicate_object THEN NULL; END",
                    ident(name)
                ))
            )
        });
        creations
            .chain(
                imported
                    .iter()
                    .map(|name| format!("GRANT {} TO {};", ident(name), ident(IMPORT_ROLE))),
            )
            .collect()
    }

    /// Returns the statements that give roles their attributes and memberships, and those that revoke the memberships.
    pub fn memberships_sql(self) -> (String, String) {
        let mut revoke = String::new();
        let (mut sql, negation) = (String::new(), |is_set| if is_set { "" } else { "NO" });
        for (name, role) in self.roles() {
            sql += &format!(
                "ALTER ROLE {} {}INHERIT {}BYPASSRLS;",
                ident(name),
                negation(role.inherits),
                negation(
                    self.roles()
                        .all(|(merged, role)| merged != name || role.bypasses_rls)
                )
            );
            for (group, [inherits, may_set]) in &role.groups {
                if let Some(group) = self.map_group(group).filter(|group| *group != name) {
                    let option = inherits
                        .zip(*may_set)
                        .map(|(inherits, may_set)| {
                            format!("WITH INHERIT {inherits}, SET {may_set}")
                        })
                        .unwrap_or_default();
                    sql += &format!("GRANT {} TO {} {option};", ident(group), ident(name));
                    revoke += &format!("REVOKE {} FROM {};", ident(group), ident(name));
                }
            }
        }
        (sql, revoke)
    }

    pub fn rename_policy_roles_sql(self) -> String {
        let renames = &self.request.import.rename_roles;
        let renamed = self
            .source
            .policies
            .iter()
            .filter(|(_, roles)| roles.iter().any(|role| renames.contains_key(role)));
        let statements = renamed.map(|(policy, roles)| {
            let roles = Vec::from_iter(
                roles
                    .iter()
                    .map(|role| ident(renames.get(role).unwrap_or(role))),
            );
            format!("ALTER POLICY {policy} TO {};", roles.join(", "))
        });
        statements.collect()
    }

    /// Completes a statement that ends with a role, where `None` is `PUBLIC`.
    pub fn with_role(self, prefix: &str, role: Option<&str>, is_grantable: bool) -> Option<String> {
        let role = role.map_or(Some("PUBLIC".to_owned()), |role| {
            self.map_role(role).map(ident)
        })?;
        Some(format!(
            "{prefix} {role}{};",
            if is_grantable {
                " WITH GRANT OPTION"
            } else {
                ""
            }
        ))
    }

    /// Returns whether the application could have made a setting itself, and it weakens no guarantee.
    pub fn keeps_setting(self, Setting { role, name, value }: &Setting) -> bool {
        // A read-only role must not become writable, nor make the application read-only.
        if name == "default_transaction_read_only" {
            let name = role.as_ref().and_then(|role| self.map_role(role));
            return name != Some(&self.request.spec.database.owner)
                && self
                    .roles()
                    .filter(|(other, _)| Some(*other) == name)
                    .count()
                    == 1
                && ["on", "true", "yes", "1"].contains(&&*value.to_lowercase());
        }
        let is_custom = name
            .split_once('.')
            .is_some_and(|(prefix, _)| !["domicile", "pgaudit", "rds"].contains(&prefix));
        let is_unprivileged = self
            .source
            .store
            .parameters
            .get(name)
            .copied()
            .unwrap_or(is_custom || name == "role");
        is_unprivileged && !parameters::is_reserved(name) && !name.contains("tablespace")
    }

    fn setting_sql(self, setting: &Setting) -> Option<String> {
        let Setting { role, name, value } = setting;
        let scope = match role {
            Some(role) => format!("ROLE {} IN DATABASE", ident(self.map_role(role)?)),
            None => "DATABASE".to_owned(),
        };
        let value = match name.as_str() {
            "search_path" => list_literals(value),
            "role" => escape_literal(self.map_role(value)?),
            _ => escape_literal(value),
        };
        self.keeps_setting(setting).then(|| {
            format!(
                "ALTER {scope} {} SET {} TO {value};",
                ident(&self.request.spec.database.name),
                ident(name)
            )
        })
    }

    /// Gives a session the database's settings that affect the results of queries.
    pub fn session_settings_sql(self) -> String {
        let affects_results = |name: &str| {
            ["style", "timezone", "search_", "lc_", "bytea_", "."]
                .iter()
                .any(|part| name.contains(part))
        };
        let settings = self
            .source
            .settings
            .iter()
            .filter(|s| s.role.is_none() && self.keeps_setting(s) && affects_results(&s.name));
        let calls = settings.map(|s| {
            format!(
                "SELECT pg_catalog.set_config({}, {}, false);",
                escape_literal(&s.name),
                escape_literal(&s.value)
            )
        });
        format!("SET search_path = public; {}", String::from_iter(calls))
    }

    /// Gives the database its owner, grants and settings, which opens it to clients.
    pub fn open_database_sql(self) -> String {
        let (database, owner) = (
            ident(&self.request.spec.database.name),
            ident(&self.request.spec.database.owner),
        );
        let mut sql = format!("ALTER DATABASE {database} OWNER TO {owner};");
        for (privilege, role, is_grantable) in &self.source.grants {
            sql.extend(self.with_role(
                &format!("GRANT {privilege} ON DATABASE {database} TO"),
                role.as_deref(),
                *is_grantable,
            ));
        }
        sql.extend(
            self.source
                .settings
                .iter()
                .filter_map(|setting| self.setting_sql(setting)),
        );
        sql
    }
}

/// Converts a stored list of identifiers, whose text an application controls, to a list of literals.
fn list_literals(list: &str) -> String {
    let mut is_quoted = false;
    let items = list.split(|c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    });
    let literals = items.map(str::trim).map(|item| {
        let quoted = item
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        escape_literal(&quoted.map_or_else(
            || item.to_ascii_lowercase(),
            |name| name.replace("\"\"", "\""),
        ))
    });
    Vec::from_iter(literals).join(", ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn search_path_stays_a_list_of_names() {
        assert_eq!(
            super::list_literals(r#""$user", Shop,"a, ""B", x';y"#),
            r#"'$user', 'shop', 'a, "B', 'x'';y'"#
        );
    }
}
