//! Creates the declared PostgreSQL roles on the primary: those in `spec.roles` of the
//! `PrivacyDataStore`, with their memberships, connection limits and passwords.
//!
//! A role that is removed from the list can no longer log in. All declared roles are members of one
//! group role, so that a later primary or a restored backup recognizes them.
//!
//! Roles and their objects are never dropped. A role whose privileges could bypass Domicile's
//! guarantees (such as `SUPERUSER`, `REPLICATION` or `CREATEROLE`) never gets a password. Only
//! memberships that the superuser granted are revoked.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_identifier;
use tracing::info;

use super::DeclaredObjects;
use crate::postgres::roles::ensure_role_password;
use crate::postgres::session::Session;
use domicile_api::names::{DECLARED_ROLE, SUPERUSER};
use domicile_api::privacy_data_store::{DeclaredRole, PERMITTED_GROUPS};

/// The result of reconciling the roles.
#[derive(Default)]
pub(super) struct RoleReport {
    pub(super) errors: Vec<String>,
    /// Whether a role's password has not been mounted yet.
    pub(super) awaiting_password: bool,
}

struct ObservedRole {
    can_log_in: bool,
    connection_limit: i32,
    /// The memberships that the superuser has granted to the role.
    groups: BTreeSet<String>,
    /// Whether the role could bypass Domicile's guarantees, directly or through a membership.
    privileged: bool,
    /// Whether the role has open sessions.
    connected: bool,
}

/// Selects the roles in `$1` (comma-separated) and all members of the group `$2`. `$3` lists the
/// predefined roles that are harmless.
const LIST_ROLES_SQL: &str = "SELECT r.rolname::text, r.rolcanlogin, r.rolconnlimit, \
      ARRAY(SELECT g.rolname::text FROM pg_auth_members m JOIN pg_roles g ON g.oid = m.roleid \
        WHERE m.member = r.oid AND m.grantor = (SELECT oid FROM pg_roles WHERE rolname = current_user)), \
      EXISTS (SELECT FROM pg_roles g WHERE pg_has_role(r.oid, g.oid, 'MEMBER') \
        AND (g.rolsuper OR g.rolreplication OR g.rolcreaterole OR g.rolname ~ '^(rights|drill)-' \
          OR (g.rolname ~ '^domicile' AND g.rolname <> $2::text::name) \
          OR (g.rolname ~ '^pg_' AND g.rolname <> ALL (string_to_array($3, ',')::name[])))), \
      EXISTS (SELECT FROM pg_stat_activity a WHERE a.usesysid = r.oid) \
    FROM pg_roles r WHERE r.rolname = ANY (string_to_array($1, ',')::name[]) \
      OR EXISTS (SELECT FROM pg_auth_members m JOIN pg_roles g ON g.oid = m.roleid \
        WHERE m.member = r.oid AND g.rolname = $2::text::name)";

async fn query_roles(
    session: &Session,
    desired: &[DeclaredRole],
) -> anyhow::Result<BTreeMap<String, ObservedRole>> {
    let named = desired
        .iter()
        .flat_map(|r| r.member_of.iter().chain([&r.name]));
    let named: Vec<&str> = named.map(String::as_str).collect();
    let params = [
        &*named.join(","),
        DECLARED_ROLE,
        &*PERMITTED_GROUPS.join(","),
    ];
    let rows = session.query(LIST_ROLES_SQL, &params).await?;
    let parse_row = |row: &tokio_postgres::Row| {
        let groups: Vec<String> = row.try_get(3)?;
        let role = ObservedRole {
            can_log_in: row.try_get(1)?,
            connection_limit: row.try_get(2)?,
            groups: groups.into_iter().collect(),
            privileged: row.try_get(4)?,
            connected: row.try_get(5)?,
        };
        Ok((row.try_get(0)?, role))
    };
    let roles: Result<_, tokio_postgres::Error> = rows.iter().map(parse_row).collect();
    Ok(roles?)
}

/// Creates and updates the declared roles, and locks out roles that are no longer declared. Errors
/// for a single declared role go into the report.
pub(super) async fn reconcile(
    session: &Session,
    DeclaredObjects {
        roles: desired,
        passwords,
        owner,
        is_importing,
        ..
    }: &DeclaredObjects,
) -> anyhow::Result<RoleReport> {
    // Every error message must start with "role ": support reports omit such log lines, because a
    // role name can identify a person.
    let mut report = RoleReport::default();
    let mut observed = query_roles(session, desired).await?;
    for role in desired.iter().filter(|r| !observed.contains_key(&r.name)) {
        info!(role = role.name, "creating a declared role");
        if let Err(e) = create(session, &role.name).await {
            report
                .errors
                .push(format!("role {} could not be created: {e:#}", role.name));
        }
    }
    // Query again, because new roles may be members of each other.
    if desired.iter().any(|r| !observed.contains_key(&r.name)) {
        observed = query_roles(session, desired).await?;
    }
    let mut desired = desired.clone();
    if desired.iter().any(|role| role.privileges.is_some()) {
        observed = add_administrator_groups(session, &mut desired).await?;
    }
    for role in &desired {
        let Some(existing) = observed.get(&role.name) else {
            continue;
        };
        let name = &role.name;
        if existing.privileged {
            report.errors.push(format!(
                "role {name} already exists with privileges that a declared role must not have (SUPERUSER, REPLICATION, CREATEROLE, or \
                 membership in a privileged role); revoke them with SQL, or choose another name"
            ));
            continue;
        }
        let mut role = role.clone();
        role.member_of
            .retain(|group| !is_importing || observed.contains_key(group));
        let errors = update_role(session, &role, existing, &observed).await;
        report.errors.extend(errors);
        match passwords.0.get(name) {
            None => report.awaiting_password = true,
            Some(password) => {
                match ensure_role_password(session, name, password.as_bytes()).await {
                    Ok((_, true)) => info!(
                        role = name,
                        "set the password of a declared role from its Secret"
                    ),
                    Ok(_) => {}
                    Err(e) => report.errors.push(format!(
                        "role {name} could not be given its password: {e:#}"
                    )),
                }
            }
        }
    }
    for (name, existing) in &observed {
        // In a restored backup, the application's role may be marked as a declared role.
        let retained =
            name == owner || name == SUPERUSER || desired.iter().any(|r| r.name == *name);
        if existing.groups.contains(DECLARED_ROLE) && !retained {
            lock_out(session, name, existing).await?;
        }
    }
    Ok(report)
}

/// Adds all application roles and the predefined roles for operations to each administrator's
/// memberships, and returns the state of all roles involved.
async fn add_administrator_groups(
    session: &Session,
    roles: &mut [DeclaredRole],
) -> anyhow::Result<BTreeMap<String, ObservedRole>> {
    // Present and future members of an administrator are left out, because memberships cannot form a cycle.
    const GROUPS_SQL: &str = "SELECT g.rolname::text FROM pg_roles g \
        WHERE (g.rolname !~ '^(pg_|domicile)|,' OR g.rolname IN ('pg_monitor', 'pg_signal_backend', 'pg_checkpoint')) AND NOT EXISTS \
          (SELECT FROM pg_roles a WHERE a.rolname = ANY (string_to_array($1, ',')::name[]) AND pg_has_role(g.oid, a.oid, 'MEMBER'))";
    let mut names = Vec::new();
    while let Some(role) = roles.iter().find(|role| {
        !names.contains(&role.name)
            && (role.privileges.is_some()
                || role.member_of.iter().any(|group| names.contains(group)))
    }) {
        names.push(role.name.clone());
    }
    let rows = session.query(GROUPS_SQL, &[&names.join(",")]).await?;
    let mut groups: Vec<String> = rows
        .iter()
        .map(|row| row.try_get(0))
        .collect::<Result<_, _>>()?;
    let candidates = DeclaredRole {
        member_of: groups.clone(),
        ..DeclaredRole::default()
    };
    let observed = query_roles(session, &[roles, &[candidates][..]].concat()).await?;
    groups.retain(|name| observed.get(name).is_some_and(|group| !group.privileged));
    for role in roles.iter_mut().filter(|role| role.privileges.is_some()) {
        role.member_of.extend(groups.clone());
    }
    Ok(observed)
}

/// Creates a role, which cannot log in until it has a password.
async fn create(session: &Session, name: &str) -> anyhow::Result<()> {
    let name = escape_identifier(name);
    ensure_group_role(session).await?;
    let sql = format!("CREATE ROLE {name} NOLOGIN IN ROLE {DECLARED_ROLE}");
    session.execute(&sql).await
}

async fn ensure_group_role(session: &Session) -> anyhow::Result<()> {
    const ROLE_EXISTS_SQL: &str = "SELECT 1 FROM pg_roles WHERE rolname = $1";
    if session
        .query_exists(ROLE_EXISTS_SQL, &[DECLARED_ROLE])
        .await?
    {
        return Ok(());
    }
    let sql = format!("CREATE ROLE {DECLARED_ROLE} NOLOGIN");
    session.execute(&sql).await
}

/// Updates a role's memberships and connection limit. Returns a message for each change that
/// failed.
async fn update_role(
    session: &Session,
    role: &DeclaredRole,
    existing: &ObservedRole,
    observed: &BTreeMap<String, ObservedRole>,
) -> Vec<String> {
    let (name, mut errors) = (&role.name, Vec::new());
    let quoted = escape_identifier(name);
    let mut statements = Vec::new();
    if !existing.groups.contains(DECLARED_ROLE) {
        if let Err(e) = ensure_group_role(session).await {
            errors.push(format!("role {name}: {e:#}"));
        }
        let grant = format!("GRANT {DECLARED_ROLE} TO {quoted}");
        statements.push((
            grant,
            "could not be added to Domicile's group role for declared roles".to_owned(),
        ));
    }
    let limit = role.connection_limit.unwrap_or(-1);
    if existing.connection_limit != limit {
        let alter = format!("ALTER ROLE {quoted} CONNECTION LIMIT {limit}");
        statements.push((alter, "could not be given its connectionLimit".to_owned()));
    }
    for group in &role.member_of {
        let message = format!("cannot be made a member of {group}");
        match observed.get(group) {
            None => errors.push(format!(
                "role {name} {message}, which does not exist; correct spec.roles, or create the missing role"
            )),
            Some(group) if group.privileged => errors.push(format!(
                "role {name} {message}, which has privileges that a declared role must not have"
            )),
            Some(_) if existing.groups.contains(group) => {}
            Some(_) => {
                let grant = format!("GRANT {} TO {quoted}", escape_identifier(group));
                statements.push((grant, message));
            }
        }
    }
    let granted = existing.groups.iter();
    for group in granted.filter(|g| *g != DECLARED_ROLE && !role.member_of.contains(g)) {
        let revoke = format!("REVOKE {} FROM {quoted}", escape_identifier(group));
        statements.push((revoke, format!("could not be removed from {group}")));
    }
    for (sql, message) in statements {
        if let Err(e) = session.execute(&sql).await {
            errors.push(format!("role {name} {message}: {e:#}"));
        }
    }
    errors
}

/// Disables login for a role, and only then terminates its sessions, so that no new session can
/// slip in.
async fn lock_out(session: &Session, name: &str, existing: &ObservedRole) -> anyhow::Result<()> {
    const TERMINATE_SESSIONS_SQL: &str =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1::text::name";
    if existing.can_log_in {
        info!(
            role = name,
            "disabling login for a role that is no longer declared"
        );
        let sql = format!("ALTER ROLE {} NOLOGIN", escape_identifier(name));
        session.execute(&sql).await?;
    }
    if existing.can_log_in || existing.connected {
        session.query(TERMINATE_SESSIONS_SQL, &[name]).await?;
    }
    Ok(())
}
