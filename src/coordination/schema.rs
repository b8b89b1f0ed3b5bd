//! The coordination database. Its one row holds the [`Document`](crate::Document).
//!
//! The names contain a hyphen, so they cannot collide with a database or role in a store's spec.

pub const DATABASE: &str = "domicile-coordination";
/// The role of the operators, which authenticate with a client certificate.
pub const ROLE: &str = "domicile-operator";

/// Runs as the superuser. Each cluster needs one connection, and another while it reconnects.
pub const CREATE_ROLE_SQL: &str = r#"DO $$ BEGIN
    IF to_regrole('"domicile-operator"') IS NULL THEN
        CREATE ROLE "domicile-operator" LOGIN CONNECTION LIMIT 15;
    END IF;
    IF NOT pg_has_role('domicile-operator', to_regrole('pg_use_reserved_connections'), 'MEMBER') THEN
        GRANT pg_use_reserved_connections TO "domicile-operator";
    END IF;
END $$"#;

pub const DATABASE_EXISTS_SQL: &str =
    "SELECT FROM pg_catalog.pg_database WHERE datname = 'domicile-coordination'";
pub const CREATE_DATABASE_SQL: &str =
    r#"CREATE DATABASE "domicile-coordination" TEMPLATE template0 ENCODING 'UTF8'"#;
pub const DROP_DATABASE_SQL: &str =
    r#"DROP DATABASE IF EXISTS "domicile-coordination" WITH (FORCE)"#;

/// Runs as the superuser in [`DATABASE`]. The revision is random, because a counter would repeat
/// its values after a forced promotion with data loss.
pub const CREATE_TABLE_SQL: &str = r#"DO $$ BEGIN
    IF to_regclass('public.state') IS NULL THEN
        REVOKE ALL ON DATABASE "domicile-coordination" FROM PUBLIC;
        REVOKE CREATE ON SCHEMA public FROM PUBLIC;
        GRANT CONNECT ON DATABASE "domicile-coordination" TO "domicile-operator";
        CREATE TABLE public.state (revision text NOT NULL, document text NOT NULL, macs text[] NOT NULL);
        INSERT INTO public.state VALUES (gen_random_uuid(), '{}', '{}');
        GRANT SELECT, UPDATE ON public.state TO "domicile-operator";
    END IF;
END $$"#;

/// The document of a new database, which is the only one that needs no MAC.
pub const INITIAL_DOCUMENT: &str = "{}";

/// Returns the revision, the document unless the revision is `$1`, its MACs, and the clusters whose
/// operators are connected. Presence is taken from the sessions, so that it writes no WAL.
pub const READ_SQL: &str = "SELECT revision, CASE WHEN revision <> $1 THEN document END, macs, \
    ARRAY(SELECT application_name FROM pg_catalog.pg_stat_activity \
          WHERE datname = current_database() AND usename = current_user) \
    FROM public.state";

/// Replaces the document and its MACs if the revision is still `$1`, and returns the new revision.
pub const SWAP_SQL: &str = "UPDATE public.state SET revision = gen_random_uuid(), document = $2, macs = $3 \
    WHERE revision = $1 RETURNING revision";
