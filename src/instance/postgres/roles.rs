//! Creates the PostgreSQL replication role and the application's role and database on the primary,
//! and reverts changes that users make to them in SQL.
//!
//! No other privileges are granted, and PostgreSQL's built-in roles are never changed. Passwords
//! are not sent to PostgreSQL in clear text. Their SCRAM verifiers are computed here.

use anyhow::{Context as _, bail};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use postgres_protocol::password::scram_sha_256;
use tracing::info;

use super::logins::ensure_role_sql;
use super::scram;
use super::session::Session;
use domicile_api::names::{REPLICATION_ROLE, SUPERUSER};
use domicile_api::privacy_data_store::Database;
use domicile_shared::postgres::local::Login;
use domicile_shared::tls::Credentials;

/// The functions that `pg_rewind` calls. They expose only files of the data directory, which the
/// role can already read through replication.
const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// Ensures that the role that standbys use to stream and rewind exists and has its privileges. This
/// runs after every promotion and every few seconds, so it writes only what is missing.
pub async fn ensure_replication_role(session: &Session) -> anyhow::Result<()> {
    const CAN_REPLICATE_SQL: &str =
        "SELECT rolcanlogin AND rolreplication FROM pg_roles WHERE rolname = $1";
    let role = session
        .query(CAN_REPLICATE_SQL, &[REPLICATION_ROLE])
        .await?;
    let can_replicate: Option<bool> = role.first().map(|role| role.try_get(0)).transpose()?;
    if can_replicate != Some(true) {
        let verb = can_replicate.map_or("CREATE", |_| "ALTER");
        let sql = format!("{verb} ROLE {REPLICATION_ROLE} LOGIN REPLICATION");
        session.execute(&sql).await?;
    }
    for function in REWIND_FUNCTIONS {
        const LACKS_EXECUTE_SQL: &str =
            "SELECT 1 WHERE NOT has_function_privilege($1::text::name, $2::text, 'EXECUTE')";
        if session
            .query_exists(LACKS_EXECUTE_SQL, &[REPLICATION_ROLE, function])
            .await?
        {
            let grant = format!("GRANT EXECUTE ON FUNCTION {function} TO {REPLICATION_ROLE}");
            session.execute(&grant).await?;
        }
    }
    // A rewind may first have to request a checkpoint (see `rewind`), as every clone does.
    const LACKS_CHECKPOINT_SQL: &str =
        "SELECT 1 WHERE NOT pg_has_role($1::text::name, 'pg_checkpoint', 'MEMBER')";
    if session
        .query_exists(LACKS_CHECKPOINT_SQL, &[REPLICATION_ROLE])
        .await?
    {
        let grant = format!("GRANT pg_checkpoint TO {REPLICATION_ROLE}");
        session.execute(&grant).await?;
    }
    // Abandoned application sessions can occupy all other connection slots. This role exists from
    // PostgreSQL 16.
    const LACKS_RESERVED_CONNECTIONS_SQL: &str = "SELECT 1 FROM pg_roles WHERE rolname = 'pg_use_reserved_connections' \
        AND NOT pg_has_role($1::text::name, oid, 'MEMBER')";
    if session
        .query_exists(LACKS_RESERVED_CONNECTIONS_SQL, &[REPLICATION_ROLE])
        .await?
    {
        let grant = format!("GRANT pg_use_reserved_connections TO {REPLICATION_ROLE}");
        session.execute(&grant).await?;
    }
    Ok(())
}

/// The credentials last applied to the application's role. They are secret, so this type does not
/// implement `Debug`.
pub struct AppliedCredentials {
    credentials: Credentials,
    /// The SCRAM verifier stored in `pg_authid`.
    verifier: String,
}

/// Selects whether a role can log in, and its password verifier.
const ROLE_LOGIN_SQL: &str = "SELECT rolcanlogin AND coalesce(rolvaliduntil > now(), true), rolpassword FROM pg_authid WHERE rolname = $1";

impl AppliedCredentials {
    #[must_use]
    pub fn matches(&self, credentials: &Credentials) -> bool {
        self.credentials == *credentials
    }

    /// Returns whether the role can still log in with these credentials. This reads one catalog
    /// row.
    pub async fn is_current(&self, session: &Session) -> anyhow::Result<bool> {
        let rows = session
            .query(ROLE_LOGIN_SQL, &[&self.credentials.username])
            .await?;
        let Some(role) = rows.first() else {
            return Ok(false);
        };
        let verifier: Option<&str> = role.try_get(1)?;
        Ok(role.try_get(0)? && verifier == Some(&self.verifier))
    }
}

/// Ensures that the application's role exists and can log in with the Secret's password. Returns
/// the applied credentials, and whether the role was changed.
///
/// A valid password is left alone, which matters after a promotion. Setting it again would change
/// the salt, so every reconnecting client would have to derive its keys again. That write would
/// also wait for a standby, ahead of the clients' writes.
///
/// # Errors
/// Fails if the owner or database name is reserved, if the Secret's username is not the owner, or
/// if a statement fails.
pub async fn ensure_application_role(
    session: &Session,
    database: &Database,
    credentials: &Credentials,
) -> anyhow::Result<(AppliedCredentials, bool)> {
    validate_names(database)?;
    if credentials.username != database.owner {
        bail!(
            "the application password was not applied because the username in its Secret differs from database.owner; set the username \
             in the Secret to the value of spec.database.owner"
        );
    }
    let applied = |verifier| AppliedCredentials {
        credentials: credentials.clone(),
        verifier,
    };
    let password = credentials.password.as_bytes();
    let (verifier, changed) = ensure_role_password(session, &database.owner, password).await?;
    Ok((applied(verifier), changed))
}

/// Ensures that `role` exists and can log in with `password`. Returns the stored verifier and
/// whether the role was changed.
pub async fn ensure_role_password(
    session: &Session,
    role: &str,
    password: &[u8],
) -> anyhow::Result<(String, bool)> {
    let verb = match session.query(ROLE_LOGIN_SQL, &[role]).await?.first() {
        None => "CREATE",
        Some(role) => {
            let verifier: Option<String> = role.try_get(1)?;
            if role.try_get(0)?
                && let Some(verifier) = verifier.filter(|v| scram::verify_password(v, password))
            {
                return Ok((verifier, false));
            }
            "ALTER"
        }
    };
    // Pass the verifier through a session setting. Statement text is visible in `pg_stat_activity`,
    // and libraries can be configured to log it.
    let verifier = scram_sha_256(password);
    session.set_secret(VERIFIER_SETTING, &verifier).await?;
    let body = format!(
        "BEGIN EXECUTE format('{verb} ROLE %I LOGIN PASSWORD %L VALID UNTIL %L', {}, current_setting('{VERIFIER_SETTING}'), 'infinity'); END",
        escape_literal(role)
    );
    let result = session
        .execute(&format!("DO {}", escape_literal(&body)))
        .await;
    session.set_secret(VERIFIER_SETTING, "").await?;
    result.map(|()| (verifier, true))
}

/// The session setting that carries the verifier from a bind parameter into the `CREATE ROLE` or
/// `ALTER ROLE` statement.
const VERIFIER_SETTING: &str = "domicile.verifier";

/// Creates the application's database if it does not exist. Fails if its name or owner is reserved.
pub async fn ensure_database(session: &Session, database: &Database) -> anyhow::Result<()> {
    validate_names(database)?;
    if session
        .query_exists(
            "SELECT 1 FROM pg_database WHERE datname = $1",
            &[&database.name],
        )
        .await?
    {
        return Ok(());
    }
    // The role also shows that no earlier release has written this database's erasure journal.
    session.execute(&ensure_role_sql(Login::Cleanup)).await?;
    let locale = database.locale.as_ref().map(|locale| {
        format!(
            " TEMPLATE template0{}",
            super::locale::create_options(locale)
        )
    });
    // `CREATE DATABASE` copies files and can exceed the normal statement timeout.
    session
        .execute_with_timeout(
            &format!(
                "CREATE DATABASE {} OWNER {}{}", escape_identifier(&database.name), escape_identifier(&database.owner), locale.unwrap_or_default()
            ),
            std::time::Duration::from_secs(60),
        )
        .await.context("failed to create the application's database (if spec.database.locale is set, check that the image has that locale)")
}

/// Changes the owner of the application's database back to `spec.database.owner`. `REASSIGN OWNED`
/// moves every database of a role, in whichever database it is run, and the application then loses
/// its privileges on the schema `public`.
pub async fn restore_database_owner(session: &Session, database: &Database) -> anyhow::Result<()> {
    const OWNER_DIFFERS_SQL: &str = "SELECT 1 FROM pg_database d, pg_roles r \
        WHERE d.datname = $1 AND r.rolname = $2 AND d.datdba <> r.oid";
    let Database { name, owner, .. } = database;
    if !session
        .query_exists(OWNER_DIFFERS_SQL, &[name, owner])
        .await?
    {
        return Ok(());
    }
    validate_names(database)?;
    info!(
        database = name,
        owner, "changing the owner of the application's database back to spec.database.owner"
    );
    let (name, owner) = (escape_identifier(name), escape_identifier(owner));
    let sql = format!("ALTER DATABASE {name} OWNER TO {owner}");
    let altered = session.execute(&sql).await;
    altered.context("failed to restore the owner of the application's database")
}

/// Rejects reserved role and database names. The CRD schema does too, but an object can predate the
/// schema, and giving the superuser the application's password would expose the whole store.
fn validate_names(database: &Database) -> anyhow::Result<()> {
    let reserved = [SUPERUSER, REPLICATION_ROLE];
    if reserved.contains(&database.owner.as_str())
        || database.owner.starts_with("pg_")
        || ["postgres", "template0", "template1"].contains(&database.name.as_str())
    {
        bail!(
            "database.name or database.owner is a name reserved by PostgreSQL or Domicile; choose another name"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_reserved_names() {
        let validate = |name: &str, owner: &str| {
            validate_names(&Database {
                locale: None,
                name: name.into(),
                owner: owner.into(),
                password_secret_ref: None,
                extensions: vec![],
            })
        };
        assert!(validate("app", "app").is_ok());
        for (name, owner) in [
            ("app", "postgres"),
            ("app", "domicile_replication"),
            ("app", "pg_x"),
            ("postgres", "app"),
        ] {
            assert!(validate(name, owner).is_err(), "{name} {owner}");
        }
    }
}
