-- The tasks of manual targets. Such a task is a step that is ready in a manual queue.

-- Returns whether a legal hold covers a task. A hold parks the steps that exist when it is placed.
-- This check covers any other step, as worker.claim_steps does for workers.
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

-- Counts the open tasks of each manual target that has any, up to `max_count`.
CREATE OR REPLACE FUNCTION ledger.count_tasks(max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(x.target, least(x.tasks, max_count)), '{}') FROM (
        SELECT q.target, count(*) AS tasks FROM ledger.task_queues() q CROSS JOIN LATERAL (
            SELECT FROM ledger.step s WHERE s.queue = q.id AND s.state = 'ready' ORDER BY s.deadline LIMIT max_count) s
        GROUP BY 1) x
$$;

-- Lists the requests with an open task at a target, in deadline order after the cursor.
CREATE OR REPLACE FUNCTION staff.tasks(target_name text, after_time timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
    SELECT coalesce(jsonb_agg(ledger.format_open_row(r) || jsonb_build_object('purposes', coalesce(ledger.purposes_of(r.kind, r.purposes), '{}'))
                              ORDER BY r.deadline, r.id), '[]')
    FROM ledger.request r WHERE r.id = ANY (ARRAY(
        SELECT x.request FROM ledger.task_queues() q CROSS JOIN LATERAL (
            SELECT s.deadline, s.request FROM ledger.step s
            WHERE s.queue = q.id AND s.state = 'ready' AND (s.deadline, s.request) > (coalesce(after_time, '-infinity'), after_id)
                AND NOT ledger.is_task_on_hold(s, target_name)
            ORDER BY s.deadline, s.request LIMIT max_rows) x
        WHERE q.target = target_name ORDER BY x.deadline, x.request LIMIT max_rows))
$$;

-- Completes the open tasks of these requests at a target. `chunks` is the export of an access
-- request, whose task can otherwise only end without data.
--
-- Returns the requests whose task it did not complete. A task that the same user has already
-- completed in the same way is not among them, because the earlier response may have been lost.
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
    -- Serialize per request, as in worker.finish_steps.
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    WITH attested AS (
        UPDATE ledger.step s
        SET state = 'done', outcome = 'attested', erasure = NULL, settling = false, finished_at = now(),
            -- Staff find nothing if the data was already erased, for example before the target became manual.
            evidence = coalesce((SELECT e || CASE result WHEN 'done' THEN attestation ELSE attestation - 'found' END
                                 FROM ledger.erasure_evidence(s) e WHERE NOT e @> '{"found": false}'), attestation)
        WHERE s.request = ANY (request_ids) AND s.queue = ANY (queues) AND s.state = 'ready' AND NOT ledger.is_task_on_hold(s, target_name)
            -- A user who last saw corrected values that another user has replaced applied the wrong ones.
            AND (SELECT max(e.id) FILTER (WHERE e.entry::jsonb ->> 'act' = 'correct')
                        > max(e.id) FILTER (WHERE e.entry::jsonb ->> 'act' IN ('look', 'correct') AND e.entry::jsonb ->> 'by' = actor)
                 FROM ledger.audit_entry e WHERE e.request = s.request) IS NOT TRUE
        RETURNING s.request)
    SELECT coalesce(array_agg(a.request), '{}') INTO completed FROM attested a;
    -- A worker may have stored chunks before the target became manual.
    DELETE FROM ledger.export_chunk p WHERE p.request = ANY (completed) AND p.queue = ANY (queues)
        AND (SELECT s.outcome FROM ledger.step s WHERE s.request = p.request AND s.queue = p.queue) = 'attested';
    INSERT INTO ledger.export_chunk (request, queue, number, ciphertext)
    SELECT s.request, s.queue, c.n - 1, c.chunk FROM unnest(chunks) WITH ORDINALITY AS c (chunk, n), ledger.step s
    WHERE s.request = ANY (completed) AND s.queue = ANY (queues) AND s.outcome = 'attested';
    PERFORM ledger.append_audit_entry(c, actor, jsonb_build_object(
        'act', 'attest', 'details', jsonb_build_object('target', target_name, 'result', result)))
    FROM unnest(completed) c;
    PERFORM ledger.complete_requests(completed);
    RETURN ARRAY(
        SELECT r FROM unnest(request_ids) r
        WHERE r <> ALL (completed) AND (gateway.view(r) -> 'steps' @> jsonb_build_array(
            jsonb_build_object('target', target_name, 'evidence', attestation - 'found'))) IS NOT TRUE);
END
$$;

-- Completes tasks without a file. See ledger.attest_tasks.
CREATE OR REPLACE FUNCTION staff.complete_tasks(request_ids uuid[], actor text, target_name text, result text) RETURNS uuid[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.attest_tasks(request_ids, actor, target_name, result, NULL)
$$;

-- Returns the queue of an access request's step at a manual target. Chunks are bound to it.
CREATE OR REPLACE FUNCTION staff.export_queue(request_id uuid, target_name text) RETURNS integer
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.queue FROM ledger.step s JOIN ledger.task_queues() q ON q.id = s.queue
    WHERE s.request = request_id AND q.target = target_name AND q.operation = 'export' ORDER BY s.state = 'done' LIMIT 1
$$;

-- Completes the task of an access request with the encrypted chunks of a file. A repeated call
-- succeeds only for the same file.
CREATE OR REPLACE FUNCTION staff.upload_export(request_id uuid, actor text, queue_id integer, chunks bytea[], upload_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE skipped uuid[] := ledger.attest_tasks(ARRAY[request_id], actor, (SELECT q.target FROM ledger.queue q WHERE q.id = queue_id), 'done', chunks);
BEGIN
    UPDATE ledger.export_chunk p SET file_hash = upload_hash
    WHERE skipped = '{}' AND p.request = request_id AND p.queue = queue_id AND p.number = 0 AND (p.file_hash = upload_hash) IS NOT FALSE;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'no-task' END;
END
$$;
