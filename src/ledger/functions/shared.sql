-- Functions that all clients call, and helpers for the other functions.

-- Returns the schema version, and the oldest client version that is compatible with it.
CREATE OR REPLACE FUNCTION shared.version(OUT version integer, OUT compatible_since integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.version, v.compatible_since FROM ledger.schema_version v ORDER BY v.version DESC LIMIT 1
$$;

-- Makes the current transaction's commit wait for the quorum, so that its result is durable when
-- the caller receives it. This overrides the session's synchronous_commit, and also covers a
-- transaction that only read another's possibly unreplicated write.
CREATE OR REPLACE FUNCTION ledger.require_quorum_commit() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    -- A commit that wrote no WAL does not wait for standbys, so write a record.
    PERFORM pg_logical_emit_message(true, 'domicile', '');
END
$$;

-- Locks an open request, and makes the commit wait for the quorum. Returns null on success, or else the result code for
-- the caller to return: `closed`, or `unknown` if there is no such request.
CREATE OR REPLACE FUNCTION ledger.lock_open_request(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request WHERE id = request_id FOR UPDATE;
    RETURN CASE WHEN FOUND THEN NULL WHEN EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'closed' ELSE 'unknown' END;
END
$$;
