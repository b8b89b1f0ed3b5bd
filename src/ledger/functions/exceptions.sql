-- Exceptions, which waive one request's erasure at a target.

-- Ends a deletion request's steps at these targets without erasing, all or none, under the legal `provision`. Returns
-- changed, already, closed, unknown, own-decision (the request is an appeal against the actor's decision) or
-- no-pending-erasure (a target's step is missing, done or leased, or has already erased data).
CREATE OR REPLACE FUNCTION staff.record_exception(request_id uuid, actor text, target_names text[], provision text, reason text, has_desk boolean)
RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    rejection text := ledger.lock_open_request(request_id);
    queues integer[] := ARRAY(SELECT q.id FROM ledger.queue q WHERE q.target = ANY (target_names) AND q.operation = 'erase');
    action jsonb := jsonb_build_object('act', 'except', 'details', jsonb_build_object(
        'targets', array_to_string(target_names, ', '), 'section', provision, 'reason', reason));
BEGIN
    IF EXISTS (SELECT FROM ledger.request_changes(request_id, after_entry => 0) c WHERE c.entry @> action) THEN
        RETURN 'already';
    ELSIF rejection IS NOT NULL OR ledger.reviews_own_decision(request_id, actor, action) THEN
        RETURN coalesce(rejection, 'own-decision');
    END IF;
    PERFORM ledger.add_missing_steps(ARRAY[r.id]) FROM ledger.request r WHERE r.id = request_id AND r.state IN ('awaiting-approval', 'open');
    -- Locking the steps rules out a concurrent claim.
    PERFORM FROM ledger.step s WHERE s.request = request_id ORDER BY s.queue FOR UPDATE;
    IF NOT target_names <@ ARRAY(
        SELECT q.target FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
        WHERE s.request = request_id AND s.queue = ANY (queues) AND s.state NOT IN ('done', 'leased')
            AND s.erasure -> 'found' IS DISTINCT FROM 'true') THEN
        RETURN 'no-pending-erasure';
    END IF;
    -- The evidence of an attempt with an unknown result stays.
    UPDATE ledger.step s
    SET state = 'done', outcome = 'excepted', section = provision, due_at = NULL, settling = false, erasure = NULL, finished_at = now(),
        evidence = (coalesce(ledger.erasure_evidence(s), '{}') - 'found')
                   || jsonb_build_object('exception', reason, 'exceptedBy', actor)
    WHERE s.request = request_id AND s.queue = ANY (queues) AND s.state NOT IN ('done', 'leased');
    -- A target that appears later may be an excepted one under a new name, so it waits for staff.confirm_targets.
    UPDATE ledger.request r
    SET confirmed_targets = ARRAY(SELECT q.target FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue WHERE s.request = request_id)
    WHERE r.id = request_id AND r.confirmed_targets IS NULL;
    PERFORM ledger.append_audit_entry(request_id, actor, action);
    -- With a desk, final responses are tracked. Turn that on now, because the request may close below.
    INSERT INTO ledger.response_tracking SELECT WHERE has_desk ON CONFLICT DO NOTHING;
    PERFORM ledger.complete_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;

-- Confirms that a request's exceptions do not extend to the targets added since, and resumes its steps there. Returns
-- changed, already, no-new-targets, closed, unknown or own-decision (an appeal against the actor's decision).
CREATE OR REPLACE FUNCTION staff.confirm_targets(request_id uuid, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    rejection text := ledger.lock_open_request(request_id);
    target_names text[] := ARRAY(
        SELECT q.target FROM ledger.request r JOIN ledger.step s ON s.request = r.id JOIN ledger.queue q ON q.id = s.queue
        WHERE r.id = request_id AND s.state = 'parked' AND q.target <> ALL (r.confirmed_targets) ORDER BY 1);
BEGIN
    IF target_names = '{}' THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.request_changes(request_id, after_entry => 0) c WHERE c.entry ->> 'act' = 'confirm-targets') THEN 'already'
                    ELSE coalesce(rejection, 'no-new-targets') END;
    ELSIF ledger.reviews_own_decision(request_id, actor, '{"act": "except"}') THEN
        RETURN 'own-decision';
    END IF;
    UPDATE ledger.request r SET confirmed_targets = r.confirmed_targets || target_names WHERE r.id = request_id;
    PERFORM ledger.append_audit_entry(request_id, actor, jsonb_build_object(
        'act', 'confirm-targets', 'details', jsonb_build_object('targets', array_to_string(target_names, ', '))));
    PERFORM ledger.repeat_lookups_after_wait(ARRAY[request_id]);
    PERFORM ledger.advance_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
