-- The tasks of manual targets. Such a task is a step that is ready in a manual queue.

-- Returns whether a legal hold covers a task. A hold parks the steps that exist when it is placed. This check covers
-- any other step, as worker.claim_steps does for workers.
CREATE OR REPLACE FUNCTION ledger.is_task_on_hold(s ledger.step, target_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ledger.is_erasure_queue(s.queue) AND ledger.has_legal_holds() AND ledger.covering_holds(s.request, target_name) <> '{}';
END
$$;

-- Returns the queues of the workflow's manual targets, except those of suspended erasures.
CREATE OR REPLACE FUNCTION ledger.task_queues() RETURNS SETOF ledger.queue
LANGUAGE sql STABLE ROWS 4 SET search_path = pg_catalog, pg_temp AS $$
    SELECT q.* FROM ledger.queue q WHERE q.manual AND NOT ledger.is_retired_queue(q) AND (q.operation <> 'erase' OR ledger.hold_suspension(q.target) IS NULL)
$$;

-- Returns {target: number of open tasks} for the manual targets that have any. Each count is capped at `max_count`.
CREATE OR REPLACE FUNCTION ledger.count_tasks(max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(counted.target, least(counted.tasks, max_count)), '{}') FROM (
        SELECT q.target, count(*) AS tasks FROM ledger.task_queues() q CROSS JOIN LATERAL (
            SELECT FROM ledger.step s WHERE s.queue = q.id AND s.state = 'ready' ORDER BY s.deadline LIMIT max_count) s
        GROUP BY 1) counted
$$;

-- Returns a JSON array of the requests with an open task at a manual target, each as a list row with its opt-out
-- purposes. Omits tasks under a hold. Pages by (deadline, ID) after (`after_time`, `after_id`); the first page has a
-- null time.
CREATE OR REPLACE FUNCTION staff.tasks(target_name text, after_time timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
    SELECT coalesce(jsonb_agg(ledger.format_open_row(r) || jsonb_build_object('purposes', coalesce(ledger.purposes_of(r.kind, r.purposes), '{}'))
                              ORDER BY r.deadline, r.id), '[]')
    FROM ledger.request r WHERE r.id = ANY (ARRAY(
        SELECT task.request FROM ledger.task_queues() q CROSS JOIN LATERAL (
            SELECT s.deadline, s.request FROM ledger.step s
            WHERE s.queue = q.id AND s.state = 'ready' AND (s.deadline, s.request) > (coalesce(after_time, '-infinity'), after_id)
                AND NOT ledger.is_task_on_hold(s, target_name)
            ORDER BY s.deadline, s.request LIMIT max_rows) task
        WHERE q.target = target_name ORDER BY task.deadline, task.request LIMIT max_rows))
$$;

-- Completes the open tasks of these requests at a target. `result` is done, nothing-held (no data) or notified (the
-- system's owner was instructed, so `found` is unknown). An export task needs a file in `chunks`, or nothing-held.
--
-- Returns the requests whose task it did not complete. A task that the same user has already completed in the same way
-- is not among them, because the earlier response may have been lost.
CREATE OR REPLACE FUNCTION ledger.attest_tasks(request_ids uuid[], actor text, target_name text, result text, chunks bytea[]) RETURNS uuid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    queues integer[] := ARRAY(
        SELECT q.id FROM ledger.task_queues() q
        WHERE q.target = target_name AND (q.operation <> 'export' OR result = 'nothing-held' OR chunks IS NOT NULL));
    attestation jsonb := jsonb_strip_nulls(jsonb_build_object(
        'attestation', result, 'attestedBy', actor, 'found', nullif(result, 'notified') = 'done',
        'bytes', (SELECT sum(octet_length(c)) FROM unnest(chunks) c)));
    completed uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF result IS NULL OR result NOT IN ('done', 'nothing-held', 'notified') THEN
        RAISE EXCEPTION 'invalid result for a manual task' USING ERRCODE = 'DR006';
    END IF;
    -- Serialize per request, so that the transaction of its last step sees all other steps as done.
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    WITH attested AS (
        UPDATE ledger.step s
        SET state = 'done', outcome = 'attested', erasure = NULL, settling = false, finished_at = now(),
            -- Keep the evidence of an earlier erasure, after which staff find nothing although there was data.
            evidence = coalesce((SELECT e || CASE result WHEN 'done' THEN attestation ELSE attestation - 'found' END
                                 FROM ledger.erasure_evidence(s) e WHERE NOT e @> '{"found": false}'), attestation)
        WHERE s.request = ANY (request_ids) AND s.queue = ANY (queues) AND s.state = 'ready' AND NOT ledger.is_task_on_hold(s, target_name)
            -- Skip a correction whose values changed after the actor last saw or set them: outdated ones were applied.
            AND (SELECT max(e.id) FILTER (WHERE e.entry::jsonb ->> 'act' = 'correct')
                        > max(e.id) FILTER (WHERE e.entry::jsonb ->> 'act' IN ('look', 'correct') AND e.entry::jsonb ->> 'by' = actor)
                 FROM ledger.audit_entry e WHERE e.request = s.request) IS NOT TRUE
        RETURNING s.request)
    SELECT coalesce(array_agg(a.request), '{}') INTO completed FROM attested a;
    -- A worker may have stored chunks before the target became manual.
    DELETE FROM ledger.export_chunk stored WHERE stored.request = ANY (completed) AND stored.queue = ANY (queues)
        AND (SELECT s.outcome FROM ledger.step s WHERE s.request = stored.request AND s.queue = stored.queue) = 'attested';
    INSERT INTO ledger.export_chunk (request, queue, number, ciphertext)
    SELECT s.request, s.queue, c.n - 1, c.chunk FROM unnest(chunks) WITH ORDINALITY AS c (chunk, n), ledger.step s
    WHERE s.request = ANY (completed) AND s.queue = ANY (queues) AND s.outcome = 'attested';
    PERFORM ledger.append_audit_entry(completed_id, actor, jsonb_build_object(
        'act', 'attest', 'details', jsonb_build_object('target', target_name, 'result', result)))
    FROM unnest(completed) completed_id;
    PERFORM ledger.complete_requests(completed);
    RETURN ARRAY(
        SELECT given_id FROM unnest(request_ids) given_id
        WHERE given_id <> ALL (completed) AND (gateway.view(given_id) -> 'steps' @> jsonb_build_array(
            jsonb_build_object('target', target_name, 'evidence', attestation - 'found'))) IS NOT TRUE);
END
$$;

-- Completes these requests' tasks at a manual target without a file. `result` is done, nothing-held or notified.
-- Returns the requests whose task it could not complete, such as those under a hold. Repeating a call is harmless.
CREATE OR REPLACE FUNCTION staff.complete_tasks(request_ids uuid[], actor text, target_name text, result text) RETURNS uuid[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.attest_tasks(request_ids, actor, target_name, result, chunks => NULL)
$$;

-- Returns the queue ID of an access request's step at a manual target, or null. Prefers an unfinished step. The caller
-- needs the ID to encrypt an upload, because each chunk's ciphertext is bound to its queue.
CREATE OR REPLACE FUNCTION staff.export_queue(request_id uuid, target_name text) RETURNS integer
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.queue FROM ledger.step s JOIN ledger.task_queues() q ON q.id = s.queue
    WHERE s.request = request_id AND q.target = target_name AND q.operation = 'export' ORDER BY s.state = 'done' LIMIT 1
$$;

-- Completes the task of an access request with the encrypted chunks of a file. Returns changed, or no-task if none is
-- open. Chunk 0 keeps the file's `upload_hash`, so that a repeated call returns changed only for the same file.
CREATE OR REPLACE FUNCTION staff.upload_export(request_id uuid, actor text, queue_id integer, chunks bytea[], upload_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE skipped uuid[] := ledger.attest_tasks(
    ARRAY[request_id], actor, (SELECT q.target FROM ledger.queue q WHERE q.id = queue_id), 'done', chunks);
BEGIN
    UPDATE ledger.export_chunk c SET file_hash = upload_hash
    WHERE skipped = '{}' AND c.request = request_id AND c.queue = queue_id AND c.number = 0 AND (c.file_hash = upload_hash) IS NOT FALSE;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'no-task' END;
END
$$;
