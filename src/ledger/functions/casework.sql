-- The assignee, notes and corrected values of an open request. ledger.lock_open_request returns null once it has locked
-- the request, or else the rejection `closed` or `unknown`.

-- Sets the assignee, or removes it if `new_assignee` is null. Returns changed, already, closed or unknown.
CREATE OR REPLACE FUNCTION staff.assign(request_id uuid, actor text, new_assignee text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE rejection text := ledger.lock_open_request(request_id);
BEGIN
    UPDATE ledger.request SET assignee = new_assignee WHERE id = request_id AND assignee IS DISTINCT FROM new_assignee;
    IF NOT FOUND THEN
        RETURN coalesce(rejection, 'already');
    END IF;
    PERFORM ledger.append_audit_entry(request_id, actor,
        jsonb_build_object('act', 'assign', 'details', jsonb_build_object('assignee', new_assignee)));
    RETURN 'changed';
END
$$;

-- Returns the wrapped key with which a client encrypts data for a request: a row of nulls if the request is closed, and
-- no row if it is unknown. This is not audited, because every read of a ciphertext at the desk is.
CREATE OR REPLACE FUNCTION staff.request_key(request_id uuid) RETURNS TABLE (epoch date, wrapped_key bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key FROM ledger.request r WHERE r.id = request_id
    UNION ALL
    SELECT NULL, NULL FROM ledger.closed c WHERE c.id = request_id
$$;

-- Appends a note. `note_hash` is a keyed hash of its author and text. Returns changed, closed, unknown, too-many-notes,
-- or already if the note repeats the latest one, or if a retried call sends a ciphertext that is stored.
CREATE OR REPLACE FUNCTION staff.add_note(request_id uuid, actor text, encrypted_note bytea, note_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE rejection text := ledger.lock_open_request(request_id);
BEGIN
    rejection := coalesce(rejection, (
        SELECT CASE WHEN r.last_note_hash = note_hash OR encrypted_note = ANY (r.notes) THEN 'already'
                    WHEN cardinality(r.notes) >= 100 THEN 'too-many-notes' END
        FROM ledger.request r WHERE r.id = request_id));
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;
    UPDATE ledger.request SET notes = array_append(notes, encrypted_note), last_note_hash = note_hash WHERE id = request_id;
    PERFORM ledger.append_audit_entry(request_id, actor, '{"act": "note"}');
    RETURN 'changed';
END
$$;

-- Returns why staff cannot enter corrected values for a request, or null if they can. `no-targets` means that no
-- pending step and no current target would receive the values.
CREATE OR REPLACE FUNCTION ledger.correction_blocker(r ledger.request) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN r.kind <> 'correction' THEN 'not-a-correction'
                WHEN r.state = 'awaiting-approval' THEN 'not-approved'
                WHEN NOT ledger.has_pending_step(r.id, 'correct') AND ledger.required_targets(r.id) = '{}' THEN 'no-targets' END;
END
$$;

-- Stores the accepted values of a correction and starts its steps. Different values repeat the finished steps, except
-- retired and excepted ones. Returns changed, already (same `values_hash`), in-progress (a worker is sending earlier
-- values), closed, unknown, not-a-correction, not-approved or no-targets (no target takes corrections).
CREATE OR REPLACE FUNCTION staff.enter_correction(request_id uuid, actor text, encrypted_values bytea, values_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rejection text := ledger.lock_open_request(request_id);
    correction_queues integer[] := ARRAY(SELECT q.id FROM ledger.queue q WHERE q.operation = 'correct');
BEGIN
    -- Locking the steps rules out a concurrent claim, whose values could arrive after the new ones.
    PERFORM FROM ledger.step s WHERE s.request = request_id ORDER BY s.queue FOR UPDATE;
    rejection := coalesce(rejection, (
        SELECT CASE WHEN r.correction_hash = values_hash THEN 'already'
                    WHEN EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.queue = ANY (correction_queues)
                                     AND s.lease IS NOT NULL AND s.due_at > now()) THEN 'in-progress'
                    ELSE ledger.correction_blocker(r) END
        FROM ledger.request r WHERE r.id = request_id));
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;
    UPDATE ledger.request SET correction = encrypted_values, correction_hash = values_hash, state = 'open' WHERE id = request_id;
    UPDATE ledger.step s
    SET state = 'parked', deadline = r.deadline, due_at = NULL, lease = NULL, worker = NULL, failures = 0, last_failure = NULL,
        detail = NULL, outcome = NULL, evidence = NULL, finished_at = NULL, rules = NULL
    FROM ledger.request r
    WHERE r.id = request_id AND s.request = request_id AND s.queue = ANY (correction_queues)
        AND (s.outcome IS NULL OR s.outcome IN ('applied', 'attested'));
    PERFORM ledger.append_audit_entry(request_id, actor, '{"act": "correct"}');
    PERFORM ledger.advance_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
