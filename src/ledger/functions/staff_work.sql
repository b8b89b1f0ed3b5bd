-- The work of staff on open requests, from the gateway or the desk: assignees, notes, corrected
-- values and the tasks of manual targets. A task is a step that is ready in a manual queue.

-- Locks an open request for a durable change and returns null, or else returns closed or unknown.
CREATE OR REPLACE FUNCTION ledger.lock_open_request(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    PERFORM FROM ledger.request WHERE id = request_id FOR UPDATE;
    RETURN CASE WHEN FOUND THEN NULL WHEN EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'closed' ELSE 'unknown' END;
END
$$;

-- Sets or removes the assignee.
CREATE OR REPLACE FUNCTION staff.assign(request_id uuid, actor text, new_assignee text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE rejection text := ledger.lock_open_request(request_id);
BEGIN
    UPDATE ledger.request SET assignee = new_assignee WHERE id = request_id AND assignee IS DISTINCT FROM new_assignee;
    IF NOT FOUND THEN
        RETURN coalesce(rejection, 'already');
    END IF;
    PERFORM ledger.write_down(request_id, actor,
        jsonb_build_object('act', 'assign', 'details', jsonb_build_object('assignee', new_assignee)));
    RETURN 'changed';
END
$$;

-- Lists the open requests of an assignee in deadline order after the cursor. A null filter matches
-- every request. The columns are those of gateway.list_open and desk.open together.
CREATE OR REPLACE FUNCTION staff.assigned_requests(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer, user_name text)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, held boolean, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean,
               steps integer, steps_done integer, steps_failing integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    SELECT r.id, r.kind, r.regimes, r.channel, r.state, r.held, r.received_at, r.acknowledge_by, r.deadline,
           r.extended_to IS NOT NULL, s.total::integer, s.done::integer, s.failing::integer
    FROM ledger.request r CROSS JOIN LATERAL (
        SELECT count(*) AS total, count(*) FILTER (WHERE p.state = 'done') AS done,
               count(*) FILTER (WHERE p.state <> 'done' AND p.failures > 0 AND NOT p.settling) AS failing
        FROM ledger.step p WHERE p.request = r.id) s
    WHERE r.assignee = user_name AND (r.deadline, r.id) > (coalesce(after_time, '-infinity'), after_id)
        AND (r.state = ANY (states) AND r.kind = request_kind AND r.deadline < due_before) IS NOT FALSE
    ORDER BY r.deadline, r.id LIMIT max_rows
$$;

-- Returns the key with which a client encrypts data for a request, or nulls if the request is
-- closed. This needs no audit entry, because reading any ciphertext at the desk does.
CREATE OR REPLACE FUNCTION staff.request_key(request_id uuid) RETURNS TABLE (epoch date, wrapped_key bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key FROM ledger.request r WHERE r.id = request_id
    UNION ALL
    SELECT NULL, NULL FROM ledger.closed c WHERE c.id = request_id
$$;

-- Appends a note, unless it repeats the latest one.
CREATE OR REPLACE FUNCTION staff.add_note(request_id uuid, actor text, ciphertext bytea, note_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE rejection text := ledger.lock_open_request(request_id);
BEGIN
    rejection := coalesce(rejection, (
        SELECT CASE WHEN r.last_note_hash = note_hash OR ciphertext = ANY (r.notes) THEN 'already'
                    WHEN cardinality(r.notes) >= 100 THEN 'too-many-notes' END
        FROM ledger.request r WHERE r.id = request_id));
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;
    UPDATE ledger.request SET notes = array_append(notes, ciphertext), last_note_hash = note_hash WHERE id = request_id;
    PERFORM ledger.write_down(request_id, actor, '{"act": "note"}');
    RETURN 'changed';
END
$$;

-- Logs a user's access to open requests, up to the hourly limit. Returns the tickets for
-- staff.case_files, or null if the user had already reached the limit.
CREATE OR REPLACE FUNCTION staff.log_access(request_ids uuid[], actor text) RETURNS bigint[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN NOT ledger.has_seen_many(actor) THEN array_remove(ARRAY(
        SELECT desk.look(r.id, actor) FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.deadline, r.id), NULL) END
$$;

-- Exchanges tickets for encrypted data. The identifiers are empty unless the request has an open
-- task, so that a gateway cannot read those of any other request.
CREATE OR REPLACE FUNCTION staff.case_files(tickets bigint[])
RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, identifiers bytea, correction bytea, notes bytea[], candidates bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.id, r.epoch, r.wrapped_key,
           CASE WHEN EXISTS (SELECT FROM ledger.step s JOIN ledger.task_queues() l ON l.id = s.lane
                             WHERE s.request = r.id AND s.state = 'ready') THEN r.sealed ELSE '' END,
           r.correction, coalesce(r.notes, '{}'), CASE WHEN ledger.pending_selection(r.id) IS NOT NULL THEN r.candidates END
    FROM ledger.request r WHERE r.id = ANY (ARRAY(SELECT ledger.admitted(t, 'look') FROM unnest(tickets) t))
$$;

-- Returns why staff cannot enter corrected values for a request, or null if they can.
CREATE OR REPLACE FUNCTION ledger.correction_blocker(r ledger.request) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN r.kind <> 'correction' THEN 'not-a-correction'
                WHEN r.state = 'awaiting-approval' THEN 'not-approved'
                WHEN NOT ledger.has_pending_step(r.id, 'correct') AND ledger.required_targets(r.id) = '{}' THEN 'no-targets' END;
END
$$;

-- Stores the accepted values of a correction and starts its steps. Different values repeat the
-- steps that have already finished.
CREATE OR REPLACE FUNCTION staff.enter_correction(request_id uuid, actor text, ciphertext bytea, values_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rejection text := ledger.lock_open_request(request_id);
    queues integer[] := ARRAY(SELECT l.id FROM ledger.lane l WHERE l.operation = 'correct');
BEGIN
    -- Locking the steps rules out a concurrent claim, whose values could arrive after the new ones.
    PERFORM FROM ledger.step s WHERE s.request = request_id ORDER BY s.lane FOR UPDATE;
    rejection := coalesce(rejection, (
        SELECT CASE WHEN r.correction_hash = values_hash THEN 'already'
                    WHEN EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.lane = ANY (queues)
                                     AND s.lease IS NOT NULL AND s.due_at > now()) THEN 'in-progress'
                    ELSE ledger.correction_blocker(r) END
        FROM ledger.request r WHERE r.id = request_id));
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;
    UPDATE ledger.request SET correction = ciphertext, correction_hash = values_hash, state = 'open' WHERE id = request_id;
    UPDATE ledger.step s
    SET state = 'parked', deadline = r.deadline, due_at = NULL, lease = NULL, worker = NULL, failures = 0, last_failure = NULL,
        detail = NULL, outcome = NULL, evidence = NULL, finished_at = NULL, rules = NULL
    FROM ledger.request r
    WHERE r.id = request_id AND s.request = request_id AND s.lane = ANY (queues)
        AND (s.outcome IS NULL OR s.outcome IN ('applied', 'attested'));
    PERFORM ledger.write_down(request_id, actor, '{"act": "correct"}');
    PERFORM ledger.advance_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;

-- Returns whether a legal hold covers a task. A hold parks the steps that exist when it is placed.
-- This check covers any other step, as ledger.claim does for workers.
CREATE OR REPLACE FUNCTION ledger.is_task_on_hold(s ledger.step, target_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN s.lane > 0 AND ledger.has_legal_holds() AND ledger.covering_holds(s.request, target_name) <> '{}';
END
$$;

-- Returns the queues of the workflow's manual targets, except those of suspended erasures.
CREATE OR REPLACE FUNCTION ledger.task_queues() RETURNS SETOF ledger.lane
LANGUAGE sql STABLE ROWS 4 SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.* FROM ledger.lane l WHERE l.manual AND NOT ledger.is_retired_lane(l) AND (l.id < 0 OR ledger.hold_suspension(l.target) IS NULL)
$$;

-- Counts the open tasks of each manual target that has any, up to `max_count`.
CREATE OR REPLACE FUNCTION ledger.count_tasks(max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(x.target, least(x.tasks, max_count)), '{}') FROM (
        SELECT l.target, count(*) AS tasks FROM ledger.task_queues() l CROSS JOIN LATERAL (
            SELECT FROM ledger.step s WHERE s.lane = l.id AND s.state = 'ready' ORDER BY s.deadline LIMIT max_count) s
        GROUP BY 1) x
$$;

-- Lists the requests with an open task at a target, in deadline order after the cursor.
CREATE OR REPLACE FUNCTION staff.tasks(target_name text, after_time timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
    SELECT coalesce(jsonb_agg(ledger.desk_entry(r) || jsonb_build_object('purposes', coalesce(ledger.purposes_of(r.kind, r.purposes), '{}'))
                              ORDER BY r.deadline, r.id), '[]')
    FROM ledger.request r WHERE r.id = ANY (ARRAY(
        SELECT x.request FROM ledger.task_queues() l CROSS JOIN LATERAL (
            SELECT s.deadline, s.request FROM ledger.step s
            WHERE s.lane = l.id AND s.state = 'ready' AND (s.deadline, s.request) > (coalesce(after_time, '-infinity'), after_id)
                AND NOT ledger.is_task_on_hold(s, target_name)
            ORDER BY s.deadline, s.request LIMIT max_rows) x
        WHERE l.target = target_name ORDER BY x.deadline, x.request LIMIT max_rows))
$$;

-- Completes the open tasks of these requests at a target. `chunks` is the export of an access
-- request, whose task can otherwise only end without data.
--
-- Returns the requests whose task it did not complete. A task that the same user has already
-- completed in the same way is not among them, because the earlier response may have been lost.
CREATE OR REPLACE FUNCTION ledger.attest(request_ids uuid[], actor text, target_name text, result text, chunks bytea[]) RETURNS uuid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    queues integer[] := ARRAY(
        SELECT l.id FROM ledger.task_queues() l
        WHERE l.target = target_name AND (l.operation <> 'export' OR result = 'nothing-held' OR chunks IS NOT NULL));
    attestation jsonb := jsonb_strip_nulls(jsonb_build_object(
        'attestation', result, 'attestedBy', actor, 'found', nullif(result, 'notified') = 'done',
        'bytes', (SELECT sum(octet_length(c)) FROM unnest(chunks) c)));
    completed uuid[];
BEGIN
    PERFORM ledger.durably();
    IF result IS NULL OR result NOT IN ('done', 'nothing-held', 'notified') THEN
        RAISE EXCEPTION 'invalid result for a manual task' USING ERRCODE = 'DR006';
    END IF;
    -- Serialize per request, as in worker.conclude.
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    WITH attested AS (
        UPDATE ledger.step s
        SET state = 'done', outcome = 'attested', erasure = NULL, settling = false, finished_at = now(),
            -- Staff find nothing if the data was already erased, for example before the target became manual.
            evidence = coalesce((SELECT e || CASE result WHEN 'done' THEN attestation ELSE attestation - 'found' END
                                 FROM ledger.erasure_evidence(s) e WHERE NOT e @> '{"found": false}'), attestation)
        WHERE s.request = ANY (request_ids) AND s.lane = ANY (queues) AND s.state = 'ready' AND NOT ledger.is_task_on_hold(s, target_name)
            -- A user who last saw corrected values that another user has replaced applied the wrong ones.
            AND (SELECT max(e.id) FILTER (WHERE e.entry::jsonb ->> 'act' = 'correct')
                        > max(e.id) FILTER (WHERE e.entry::jsonb ->> 'act' IN ('look', 'correct') AND e.entry::jsonb ->> 'by' = actor)
                 FROM ledger.record e WHERE e.request = s.request) IS NOT TRUE
        RETURNING s.request)
    SELECT coalesce(array_agg(a.request), '{}') INTO completed FROM attested a;
    -- A worker may have stored chunks before the target became manual.
    DELETE FROM ledger.piece p WHERE p.request = ANY (completed) AND p.lane = ANY (queues)
        AND (SELECT s.outcome FROM ledger.step s WHERE s.request = p.request AND s.lane = p.lane) = 'attested';
    INSERT INTO ledger.piece (request, lane, number, sealed)
    SELECT s.request, s.lane, c.n - 1, c.chunk FROM unnest(chunks) WITH ORDINALITY AS c (chunk, n), ledger.step s
    WHERE s.request = ANY (completed) AND s.lane = ANY (queues) AND s.outcome = 'attested';
    PERFORM ledger.write_down(c, actor, jsonb_build_object(
        'act', 'attest', 'details', jsonb_build_object('target', target_name, 'result', result)))
    FROM unnest(completed) c;
    PERFORM ledger.end_whole(completed);
    RETURN ARRAY(
        SELECT r FROM unnest(request_ids) r
        WHERE r <> ALL (completed) AND (gateway.view(r) -> 'steps' @> jsonb_build_array(
            jsonb_build_object('target', target_name, 'evidence', attestation - 'found'))) IS NOT TRUE);
END
$$;

-- Completes tasks without a file. See ledger.attest.
CREATE OR REPLACE FUNCTION staff.complete_tasks(request_ids uuid[], actor text, target_name text, result text) RETURNS uuid[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.attest(request_ids, actor, target_name, result, NULL)
$$;

-- Returns the queue of an access request's step at a manual target. Chunks are bound to it.
CREATE OR REPLACE FUNCTION staff.export_queue(request_id uuid, target_name text) RETURNS integer
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.lane FROM ledger.step s JOIN ledger.task_queues() l ON l.id = s.lane
    WHERE s.request = request_id AND l.target = target_name AND l.operation = 'export' ORDER BY s.state = 'done' LIMIT 1
$$;

-- Completes the task of an access request with the encrypted chunks of a file. A repeated call
-- succeeds only for the same file.
CREATE OR REPLACE FUNCTION staff.upload_export(request_id uuid, actor text, queue integer, chunks bytea[], upload_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE skipped uuid[] := ledger.attest(ARRAY[request_id], actor, (SELECT l.target FROM ledger.lane l WHERE l.id = queue), 'done', chunks);
BEGIN
    UPDATE ledger.piece p SET file_hash = upload_hash
    WHERE skipped = '{}' AND p.request = request_id AND p.lane = queue AND p.number = 0 AND (p.file_hash = upload_hash) IS NOT FALSE;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'no-task' END;
END
$$;
