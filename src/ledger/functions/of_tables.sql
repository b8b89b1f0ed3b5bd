-- What the definitions of tables name: a column's default, and a trigger. These are made before the migrations, so they may use a table
-- only in a body of plpgsql, which PostgreSQL reads when it runs.

-- The timeline that this server writes: each failover begins another. Claims don't wait for the quorum, so the new primary may
-- not know of them.
CREATE OR REPLACE FUNCTION ledger.timeline() RETURNS integer
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ('x' || substring(pg_walfile_name(pg_current_wal_insert_lsn()) FOR 8))::bit(32)::integer
$$;

-- What the rules leave out is listed anew whenever workers find something else.
CREATE OR REPLACE FUNCTION ledger.findings_changed() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.list_omissions();
    RETURN NULL;
END
$$;
