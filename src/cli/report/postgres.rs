//! The query that collects the settings, sizes and session activity of one PostgreSQL instance for
//! the support report of `kubectl domicile report`.
//!
//! It selects no statement text, client details, user-defined string settings or
//! application-defined names. Tables appear by OID, which the database's owner can resolve with
//! `select 16391::regclass`.

/// Runs in the application database. Only two string settings are included, because only those are
/// certain to be set by Domicile. Settings of the querying session are excluded.
pub const DIAGNOSTICS_SQL: &str = "SELECT json_build_object( \
    'version', current_setting('server_version'), \
    'started', pg_postmaster_start_time()::timestamp(0), \
    'settingsOtherThanDefault', (SELECT coalesce(json_object_agg(name, \
        current_setting(name) ORDER BY name), '{}') FROM pg_settings \
        WHERE source IN ('configuration file', 'command line') AND setting IS DISTINCT FROM boot_val \
            AND (vartype <> 'string' OR name IN ('shared_preload_libraries', 'synchronous_standby_names'))), \
    'settingsOfRolesAndDatabases', (SELECT count(*) FROM pg_db_role_setting \
        WHERE pg_get_userbyid(setrole) <> 'domicile-cleanup'), \
    'pendingRestart', (SELECT coalesce(json_agg(name ORDER BY name), '[]') FROM pg_settings \
        WHERE pending_restart AND (vartype <> 'string' OR name NOT LIKE '%.%')), \
    'walSize', (SELECT pg_size_pretty(sum(size)) FROM pg_ls_waldir()), \
    'databases', (SELECT json_object_agg(name, format('%s in %s', size, number) ORDER BY name) FROM ( \
        SELECT name, count(*) AS number, pg_size_pretty(sum(pg_database_size(oid))) AS size FROM ( \
            SELECT oid, CASE WHEN datname IN (current_database(), 'postgres', 'template0', 'template1') \
                OR datname ~ '^(rights|drill)-' THEN datname ELSE 'others' END AS name FROM pg_database) named GROUP BY name) sized), \
    'largestTables', (SELECT coalesce(json_agg(words ORDER BY size DESC), '[]') FROM ( \
        SELECT pg_total_relation_size(c.oid) AS size, \
            format('%s: %s, of which indexes %s; about %s rows, %s dead; last vacuumed %s', c.oid, \
                pg_size_pretty(pg_total_relation_size(c.oid)), pg_size_pretty(pg_indexes_size(c.oid)), greatest(c.reltuples, 0)::bigint, \
                coalesce(s.n_dead_tup, 0), coalesce(greatest(s.last_vacuum, s.last_autovacuum)::timestamp(0)::text, 'never')) AS words \
        FROM pg_class c LEFT JOIN pg_stat_user_tables s ON s.relid = c.oid \
        WHERE c.relkind IN ('r', 'm') AND c.oid >= 16384 ORDER BY 1 DESC LIMIT 10) largest), \
    'sessions', (SELECT coalesce(json_object_agg(doing, number ORDER BY number DESC), '{}') FROM ( \
        SELECT concat_ws(', ', backend_type, state, nullif(concat_ws(' ', wait_event_type, wait_event), '')) AS doing, count(*) AS number \
        FROM pg_stat_activity WHERE pid <> pg_backend_pid() GROUP BY 1) busy))";
