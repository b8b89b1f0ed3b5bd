-- Stores, serves and expires the encrypted exports of access requests.

-- Stores the next chunk of an export for the holder of the step's lease. Chunk 0 replaces all chunks from earlier
-- claims. Returns one of:
--   kept  the chunk is stored, possibly by an earlier call whose response was lost
--   lost  the lease was lost, or there was a failover; the export must restart
--   full  the request's export has reached 1 GiB (4096 chunks of 256 KiB)
--
-- Chunks do not wait for the quorum, so a failover may lose this attempt's chunks and bring back those of an earlier
-- attempt.
CREATE OR REPLACE FUNCTION worker.store_export_chunk(request_id uuid, queue_id integer, lease_token uuid, chunk_number integer, chunk bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE last_number integer;
BEGIN
    -- The step's completion follows in the same WAL and waits for the quorum, which covers the chunks.
    PERFORM set_config('synchronous_commit', 'off', true);
    PERFORM FROM ledger.step s WHERE s.request = request_id AND s.queue = queue_id AND s.lease = lease_token
        AND s.timeline = ledger.timeline() FOR UPDATE;
    IF NOT FOUND THEN
        RETURN 'lost';
    END IF;
    IF chunk_number = 0 THEN
        DELETE FROM ledger.export_chunk c WHERE c.request = request_id AND c.queue = queue_id;
    END IF;
    SELECT coalesce(max(c.number), -1) INTO last_number FROM ledger.export_chunk c WHERE c.request = request_id AND c.queue = queue_id;
    IF last_number = chunk_number THEN
        RETURN 'kept';
    ELSIF last_number <> chunk_number - 1 THEN
        RETURN 'lost';
    ELSIF (SELECT count(*) FROM ledger.export_chunk c WHERE c.request = request_id) >= 4096 THEN
        RETURN 'full';
    END IF;
    INSERT INTO ledger.export_chunk (request, queue, number, ciphertext) VALUES (request_id, queue_id, chunk_number, chunk);
    RETURN 'kept';
END
$$;

-- Marks an export step as done, and advances a request with no step left. `digest` identifies the worker's rules.
-- Returns false if the lease was lost, there was a failover since the claim, or the step lacks `chunk_count` chunks.
CREATE OR REPLACE FUNCTION worker.complete_export(request_id uuid, queue_id integer, lease_token uuid, chunk_count integer, evidence jsonb, digest text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    -- Serialize per request, so that the worker of its last step sees all other steps as done.
    PERFORM FROM ledger.request WHERE id = request_id FOR UPDATE;
    UPDATE ledger.step s
    SET state = 'done', outcome = 'exported', lease = NULL, worker = NULL, due_at = NULL, evidence = complete_export.evidence,
        rules = digest, finished_at = now()
    WHERE s.request = request_id AND s.queue = queue_id AND s.lease = lease_token AND s.timeline = ledger.timeline()
        AND chunk_count = (SELECT count(*) FROM ledger.export_chunk c WHERE c.request = request_id AND c.queue = queue_id);
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM ledger.complete_requests(ARRAY[request_id]);
    RETURN true;
END
$$;

-- Closes up to `max_rows` requests whose export has expired, and returns their number. Those that the data subject has
-- downloaded are fulfilled.
CREATE OR REPLACE FUNCTION worker.expire_exports(max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE due uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    due := ARRAY(SELECT r.id FROM ledger.request r WHERE r.state = 'ready' AND ledger.export_expiry(r) < now() LIMIT max_rows FOR UPDATE SKIP LOCKED);
    PERFORM ledger.close_requests(grouped.ids, grouped.final_state) FROM (
        SELECT CASE WHEN ledger.is_downloaded(id) THEN 'closed' ELSE 'expired' END, array_agg(id) FROM unnest(due) id GROUP BY 1) grouped (final_state, ids);
    RETURN cardinality(due);
END
$$;

-- Returns when a request's export expires, or null if none is ready: a week after the deadline, or a week after it
-- became ready if that was later. By then, staff have been alerted that the request is overdue. A release leaves the
-- data subject at least 14 days.
CREATE OR REPLACE FUNCTION ledger.export_expiry(r ledger.request) RETURNS timestamptz
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT CASE WHEN r.state = 'ready' THEN greatest(greatest(r.ready_at, r.deadline) + interval '7 days', (
        SELECT greatest(n.queued_at, n.accepted_at) + interval '14 days' FROM ledger.notice n WHERE n.request = r.id AND n.letter = 'release')) END
$$;

-- Locks a request and checks that its export can be downloaded. Returns an action's result: changed (allowed; the
-- caller writes the audit entry, which needs the quorum), too-late (not ready, expired or closed) or unknown.
CREATE OR REPLACE FUNCTION ledger.check_download(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE is_available boolean;
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT r.state = 'ready' AND ledger.export_expiry(r) >= now() INTO is_available FROM ledger.request r WHERE r.id = request_id FOR UPDATE;
    RETURN CASE WHEN is_available THEN 'changed' WHEN FOUND OR EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'too-late'
                ELSE 'unknown' END;
END
$$;

-- Logs the download of an export. Returns a ticket for desk.read_export, or null if no export is available.
CREATE OR REPLACE FUNCTION desk.log_download(request_id uuid, actor text) RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN ledger.check_download(request_id) = 'changed' THEN ledger.append_audit_entry(request_id, actor, '{"act": "fetch"}') END
$$;

-- Returns what is needed to read a finished export: the wrapped request key and, in `parts`, each target's queue ID
-- (`lane`), chunk count (`pieces`) and `excluded` items, except for skipped targets. Returns no row unless it is ready
-- and unexpired.
CREATE OR REPLACE FUNCTION gateway.read_export(request_id uuid) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.ready_at,
           (SELECT jsonb_agg(jsonb_build_object(
                'target', q.target, 'lane', s.queue, 'evidence', s.evidence, 'exported_at', s.finished_at, 'excluded', coalesce(s.excluded_items, '{}'),
                'pieces', (SELECT count(*) FROM ledger.export_chunk c WHERE c.request = s.request AND c.queue = s.queue))
                ORDER BY q.target, s.queue)
            FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue WHERE s.request = r.id AND s.outcome IN ('exported', 'attested'))
    FROM ledger.request r WHERE r.id = request_id AND r.state = 'ready' AND ledger.export_expiry(r) >= now()
$$;

-- Exchanges a ticket of desk.log_download or desk.log_review for the result of gateway.read_export, and the encrypted
-- `recipient`. Returns no row if the ticket is uncommitted or over a minute old, or the export is gone.
CREATE OR REPLACE FUNCTION desk.read_export(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb, recipient bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT stored.*, r.recipient FROM ledger.request r CROSS JOIN LATERAL gateway.read_export(r.id) stored
    WHERE r.id = coalesce(ledger.ticket_request(ticket, 'fetch'), ledger.ticket_request(ticket, 'review'))
$$;

-- Returns up to `max_rows` chunks of a finished export, starting at `first_number`.
CREATE OR REPLACE FUNCTION gateway.export_chunks(request_id uuid, queue_id integer, first_number integer, max_rows integer) RETURNS TABLE (number integer, ciphertext bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.number, c.ciphertext FROM ledger.export_chunk c
    WHERE c.request = request_id AND c.queue = queue_id AND c.number >= first_number AND c.number < first_number + max_rows
        AND EXISTS (SELECT FROM ledger.request r WHERE r.id = request_id AND r.state = 'ready')
    ORDER BY c.number
$$;

-- Returns up to `max_rows` chunks of a finished export, starting at `first_number`. A download can outlast its ticket,
-- so this requires only that the request has a committed audit entry for a download (`fetch`) or a review.
CREATE OR REPLACE FUNCTION desk.export_chunks(request_id uuid, queue_id integer, first_number integer, max_rows integer) RETURNS TABLE (number integer, ciphertext bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.export_chunks(request_id, queue_id, first_number, max_rows)
    WHERE EXISTS (SELECT FROM ledger.audit_entry e WHERE e.request = request_id AND e.entry::jsonb ->> 'act' IN ('fetch', 'review')
                      AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned())
$$;
