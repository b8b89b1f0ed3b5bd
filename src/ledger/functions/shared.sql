-- What all programs call, and what functions of every kind rest on.

-- Which schema this is, and the oldest one that a program may know and still work with it.
CREATE OR REPLACE FUNCTION shared.version(OUT version integer, OUT compatible_since integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.version, v.compatible_since FROM ledger.schema_version v ORDER BY v.version DESC LIMIT 1
$$;

-- What the caller is about to be told must be on the quorum when it is: also if the caller's connection says
-- otherwise, and also if this transaction only found what another one wrote, perhaps without getting there.
CREATE OR REPLACE FUNCTION ledger.durably() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    -- A commit that wrote nothing waits for nobody.
    PERFORM pg_logical_emit_message(true, 'domicile', '');
END
$$;

-- Until when an archive waits to be fetched: for a week after it was due, or after it was ready if that was later. Who is late is
-- told by then.
CREATE OR REPLACE FUNCTION ledger.fetch_by(r ledger.request) RETURNS timestamptz
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN r.state = 'ready' THEN greatest(r.ready_at, r.deadline) + interval '7 days' END
$$;
