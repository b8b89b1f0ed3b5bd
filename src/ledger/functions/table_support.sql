-- Functions that table definitions reference, in a column default and a trigger. They are created before the migrations
-- run, so they may use tables only in PL/pgSQL bodies, which PostgreSQL resolves at run time.

-- Returns the server's current timeline ID, which changes with every failover. Claims do not wait
-- for the quorum, so a new primary may not know of claims from an earlier timeline.
CREATE OR REPLACE FUNCTION ledger.timeline() RETURNS integer
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The first eight hexadecimal digits of a WAL file's name are the timeline. These functions fail on a standby.
    RETURN ('x' || substring(pg_walfile_name(pg_current_wal_insert_lsn()) FOR 8))::bit(32)::integer;
END
$$;

-- Rebuilds ledger.omission, which is derived from ledger.finding. Runs as a statement trigger on the latter.
CREATE OR REPLACE FUNCTION ledger.findings_changed() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.rebuild_omissions();
    RETURN NULL;
END
$$;
