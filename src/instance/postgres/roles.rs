//! Creates the replication role and the application's role and database, and reverts changes that
//! users make to them in SQL.
//!
//! No other privileges are granted, and PostgreSQL's built-in roles are never changed. Passwords
//! are not sent to PostgreSQL in clear text. Their SCRAM verifiers are computed here.

use anyhow::{Context as _, bail};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use postgres_protocol::password::scram_sha_256;
use tracing::info;

use super::scram;
use super::session::Session;
use domicile_api::names::{REPLICATION_ROLE, SUPERUSER};
use domicile_api::privacy_data_store::Database;
use domicile_shared::tls::Credentials;

/// The functions that `pg_rewind` calls. They expose only files of the data directory, which the
/// role can already read through replication.
const REWIND: [&str; 4] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// Ensures that the role that standbys use to stream and rewind exists and has its privileges. This
/// runs after every promotion and every few seconds, so it writes only what is missing.
pub async fn replication(session: &Session) -> anyhow::Result<()> {
    const ABLE: &str = "SELECT rolcanlogin AND rolreplication FROM pg_roles WHERE rolname = $1";
    let role = session.ask(ABLE, &[REPLICATION_ROLE]).await?;
    let able: Option<bool> = role.first().map(|role| role.try_get(0)).transpose()?;
    if able != Some(true) {
        let verb = able.map_or("CREATE", |_| "ALTER");
        let make = format!("{verb} ROLE {REPLICATION_ROLE} LOGIN REPLICATION");
        session.execute(&make).await?;
    }
    for function in REWIND {
        const LACKS: &str =
            "SELECT 1 WHERE NOT has_function_privilege($1::text::name, $2::text, 'EXECUTE')";
        if session.any(LACKS, &[REPLICATION_ROLE, function]).await? {
            let grant = format!("GRANT EXECUTE ON FUNCTION {function} TO {REPLICATION_ROLE}");
            session.execute(&grant).await?;
        }
    }
    // In PostgreSQL 15, a rewind must first request a checkpoint (see `rewind`).
    const LACKS: &str = "SELECT 1 WHERE current_setting('server_version_num')::int < 160000 \
        AND NOT pg_has_role($1::text::name, 'pg_checkpoint', 'MEMBER')";
    if session.any(LACKS, &[REPLICATION_ROLE]).await? {
        let grant = format!("GRANT pg_checkpoint TO {REPLICATION_ROLE}");
        session.execute(&grant).await?;
    }
    // Abandoned application sessions can occupy all other connection slots. This role exists from
    // PostgreSQL 16.
    const LACKS_PLACES: &str = "SELECT 1 FROM pg_roles WHERE rolname = 'pg_use_reserved_connections' \
        AND NOT pg_has_role($1::text::name, oid, 'MEMBER')";
    if session.any(LACKS_PLACES, &[REPLICATION_ROLE]).await? {
        let grant = format!("GRANT pg_use_reserved_connections TO {REPLICATION_ROLE}");
        session.execute(&grant).await?;
    }
    Ok(())
}

/// The credentials last applied to the application's role. They are secret, so this type does not
/// implement `Debug`.
pub struct Login {
    credentials: Credentials,
    /// The SCRAM verifier stored in `pg_authid`.
    verifier: String,
}

/// Selects whether a role can log in, and its password verifier.
const KNOWN: &str = "SELECT rolcanlogin AND coalesce(rolvaliduntil > now(), true), rolpassword FROM pg_authid WHERE rolname = $1";

impl Login {
    #[must_use]
    pub fn is_by(&self, credentials: &Credentials) -> bool {
        self.credentials == *credentials
    }

    /// Returns whether the role can still log in with these credentials. This reads one catalog
    /// row.
    pub async fn stands(&self, session: &Session) -> anyhow::Result<bool> {
        let found = session.ask(KNOWN, &[&self.credentials.username]).await?;
        let Some(role) = found.first() else {
            return Ok(false);
        };
        let verifier: Option<&str> = role.try_get(1)?;
        Ok(role.try_get(0)? && verifier == Some(&self.verifier))
    }
}

/// Ensures that the application's role exists and can log in with the Secret's password. Also
/// returns whether the role was changed.
///
/// A valid password is left alone, which matters after a promotion. Setting it again would change
/// the salt, so every reconnecting client would have to derive its keys again, and the write would
/// wait for a standby ahead of theirs.
///
/// # Errors
/// Fails if the owner or database name is reserved, if the Secret's username is not the owner, or
/// if a statement fails.
pub async fn application(
    session: &Session,
    database: &Database,
    credentials: &Credentials,
) -> anyhow::Result<(Login, bool)> {
    check(database)?;
    if credentials.username != database.owner {
        bail!(
            "the application password was not applied because the username in its Secret differs from database.owner; set the username \
             in the Secret to the value of spec.database.owner"
        );
    }
    let login = |verifier| Login {
        credentials: credentials.clone(),
        verifier,
    };
    let password = credentials.password.as_bytes();
    let (verifier, set) = set_password(session, &database.owner, password).await?;
    Ok((login(verifier), set))
}

/// Ensures that `role` exists and can log in with `password`. Returns the stored verifier and
/// whether the role was changed.
pub async fn set_password(
    session: &Session,
    role: &str,
    password: &[u8],
) -> anyhow::Result<(String, bool)> {
    let verb = match session.ask(KNOWN, &[role]).await?.first() {
        None => "CREATE",
        Some(role) => {
            let verifier: Option<String> = role.try_get(1)?;
            if role.try_get(0)?
                && let Some(verifier) = verifier.filter(|v| scram::fits(v, password))
            {
                return Ok((verifier, false));
            }
            "ALTER"
        }
    };
    // Pass the verifier through a session setting. Statement text is visible in `pg_stat_activity`,
    // and libraries can be configured to log it.
    let verifier = scram_sha_256(password);
    session.set(VERIFIER, &verifier).await?;
    let body = format!(
        "BEGIN EXECUTE format('{verb} ROLE %I LOGIN PASSWORD %L VALID UNTIL %L', {}, current_setting('{VERIFIER}'), 'infinity'); END",
        escape_literal(role)
    );
    let done = session
        .execute(&format!("DO {}", escape_literal(&body)))
        .await;
    session.set(VERIFIER, "").await?;
    done.map(|()| (verifier, true))
}

/// The session setting that carries the verifier from a bind parameter into the `CREATE ROLE` or
/// `ALTER ROLE` statement.
const VERIFIER: &str = "domicile.verifier";

/// Creates the application's database if it does not exist. Fails if its name or owner is reserved.
pub async fn database(session: &Session, database: &Database) -> anyhow::Result<()> {
    check(database)?;
    if session
        .any(
            "SELECT 1 FROM pg_database WHERE datname = $1",
            &[&database.name],
        )
        .await?
    {
        return Ok(());
    }
    // `CREATE DATABASE` copies files and can exceed the normal statement timeout.
    session
        .execute_within(
            &format!(
                "CREATE DATABASE {} OWNER {}",
                escape_identifier(&database.name),
                escape_identifier(&database.owner)
            ),
            std::time::Duration::from_secs(60),
        )
        .await
}

/// Changes the owner of the application's database back to `spec.database.owner`. `REASSIGN OWNED`
/// moves every database of a role, in whichever database it is run, and the application then loses
/// its privileges on the schema `public`.
pub async fn restore_database_owner(session: &Session, database: &Database) -> anyhow::Result<()> {
    const OWNER_DIFFERS: &str = "SELECT 1 FROM pg_database d, pg_roles r \
        WHERE d.datname = $1 AND r.rolname = $2 AND d.datdba <> r.oid";
    let Database { name, owner, .. } = database;
    if !session.any(OWNER_DIFFERS, &[name, owner]).await? {
        return Ok(());
    }
    check(database)?;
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
fn check(database: &Database) -> anyhow::Result<()> {
    let own = [SUPERUSER, REPLICATION_ROLE];
    if own.contains(&database.owner.as_str())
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
    fn own_names_are_refused() {
        let of = |name: &str, owner: &str| {
            check(&Database {
                name: name.into(),
                owner: owner.into(),
                password_secret_ref: None,
                extensions: vec![],
            })
        };
        assert!(of("app", "app").is_ok());
        for (name, owner) in [
            ("app", "postgres"),
            ("app", "domicile_replication"),
            ("app", "pg_x"),
            ("postgres", "app"),
        ] {
            assert!(of(name, owner).is_err(), "{name} {owner}");
        }
    }
}
