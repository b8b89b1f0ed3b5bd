-- Decides which steps a request needs, and when they may start. The lock order is requests by ID, then their steps.

-- Returns the names of the published targets at which a request needs a step.
CREATE OR REPLACE FUNCTION ledger.required_targets(request_id uuid) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE r ledger.request := (SELECT stored FROM ledger.request stored WHERE stored.id = request_id);
BEGIN
    RETURN ARRAY(SELECT t.name FROM ledger.target t WHERE ledger.needs_step(r, t.operations, t.purposes) ORDER BY t.name);
END
$$;

-- Returns whether a step covers its target's current configuration, and so need not be repeated. The cases, in order:
--   - A pending step does, and so does a decision by staff, which does not depend on the rules.
--   - A retired step does if a resubmitted request covers the target (`filed-anew`), or it was skipped for lack of an
--     account (`unresolved`) under the same rules. Otherwise its target had been removed, and is now back.
--   - Any other step must have finished at the current system, under the current rules. One that was stored without a
--     rules digest is repeated.
CREATE OR REPLACE FUNCTION ledger.is_step_current(s ledger.step, t ledger.target) RETURNS boolean STABLE
    RETURN CASE WHEN s.state <> 'done' OR s.outcome IN ('excepted', 'attested') THEN true
                WHEN s.outcome = 'retired' THEN s.evidence ->> 'reason' = 'filed-anew'
                    OR s.evidence ->> 'reason' = 'unresolved' AND coalesce(s.rules = t.rules, true)
                WHEN s.finished_at <= t.system_changed_at THEN false
                ELSE s.rules = t.rules END;

-- Returns whether an open request needs a step at a target, and has none that is pending or still valid under the
-- target's configuration. A resolve step does not count, because it only looks up accounts.
CREATE OR REPLACE FUNCTION ledger.is_step_missing(request_id uuid, t ledger.target) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.needs_step(r, t.operations, t.purposes) AND NOT EXISTS (
        SELECT FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
        WHERE s.request = request_id AND q.target = t.name AND q.operation <> 'resolve' AND ledger.is_step_current(s, t))
    FROM ledger.request r WHERE r.id = request_id
$$;

-- Gives these requests a step at each target that needs one, and resets the finished steps that no longer cover their
-- target's rules or system. The caller must have locked the requests.
CREATE OR REPLACE FUNCTION ledger.add_missing_steps(request_ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT ledger.recheck_skipped_targets(request_ids);
    INSERT INTO ledger.step AS s (request, queue, state, deadline, received_at, erasure)
    SELECT r.id, ledger.ensure_operation_queue(t.queue, ledger.operation_of(r.kind)),
           CASE WHEN ledger.may_start(r, t.name) THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at,
           -- A target that has moved to other regions has a new queue, but a late rule shows only in the earlier erasures.
           (SELECT ledger.erasure_evidence(former) FROM ledger.step former
            WHERE former.request = r.id AND former.evidence ? 'erased' AND (SELECT q.target FROM ledger.queue q WHERE q.id = former.queue) = t.name
            ORDER BY former.finished_at DESC LIMIT 1)
    FROM ledger.request r CROSS JOIN ledger.target t
    WHERE r.id = ANY (request_ids) AND ledger.is_step_missing(r.id, t)
    ON CONFLICT (request, queue) DO UPDATE
    SET (state, due_at) = (
            -- A step that finished under old rules after the change came from a worker that has not reloaded yet, so
            -- delay it.
            SELECT CASE WHEN has_stale_worker THEN 'waiting' ELSE excluded.state END,
                   CASE WHEN has_stale_worker THEN now() + interval '10 seconds' END
            FROM ledger.queue q JOIN ledger.target t ON t.name = q.target
            CROSS JOIN LATERAL (SELECT excluded.state = 'ready' AND NOT q.manual AND s.finished_at >= greatest(t.rules_changed_at, t.system_changed_at)
                                       AND s.rules IS NOT NULL) staleness (has_stale_worker)
            WHERE q.id = s.queue),
        deadline = excluded.deadline, outcome = NULL, until = NULL, section = NULL, evidence = NULL, finished_at = NULL,
        rules = NULL, timeline = excluded.timeline,
        -- Keep the evidence of what was erased, without that of the outdated verification or retirement.
        erasure = CASE WHEN ledger.is_erasure_queue(s.queue) AND s.evidence ? 'erased'
                       THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at'] END
$$;

-- Returns whether a request has an unfinished step of this operation. The subquery keeps the
-- planner from starting at the queue, which may be long.
CREATE OR REPLACE FUNCTION ledger.has_pending_step(request_id uuid, step_operation text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.state <> 'done'
                       AND step_operation = (SELECT q.operation FROM ledger.queue q WHERE q.id = s.queue));
END
$$;

-- Returns whether a request's step at a target may start: the request is `open` (approved and, for a correction, with
-- its values), its lookup has finished, staff have confirmed the target if the request has an exception, and the
-- erasure waits for no legal hold and no export. Locks any covering holds. Does not apply to resolve steps, which start
-- at once.
CREATE OR REPLACE FUNCTION ledger.may_start(r ledger.request, target_name text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN r.state = 'open' AND NOT ledger.has_pending_step(r.id, 'resolve') AND coalesce(target_name = ANY (r.confirmed_targets), true)
        AND NOT (r.kind = 'deletion' AND (ledger.lock_covering_holds(r.id, target_name) OR ledger.awaits_export(r.id)));
END
$$;

-- Returns what a request's steps wait for, or null if it is none of these:
--   resolution  the lookup of the data subject's accounts
--   approval    approval by staff
--   exception   confirmation by staff: the request has an exception, and all parked steps are at unconfirmed targets
--   hold        a legal hold: apart from an export (ledger.awaited_access), it is the only other cause of a parked
--               step, and can also protect a step's rows
CREATE OR REPLACE FUNCTION ledger.waiting_for(r ledger.request) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN CASE WHEN ledger.has_pending_step(r.id, 'resolve') THEN 'resolution'
                WHEN r.state = 'awaiting-approval' THEN 'approval'
                WHEN r.state = 'open' THEN coalesce((
                    -- bool_and is null if no step is parked.
                    SELECT CASE bool_and(coalesce(q.target <> ALL (r.confirmed_targets), false)) WHEN true THEN 'exception' WHEN false THEN 'hold' END
                    FROM ledger.step s JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue]) WHERE s.request = r.id AND s.state = 'parked'
                        AND (NOT ledger.awaits_export(r.id) OR q.target <> ALL (r.confirmed_targets) OR ledger.covering_holds(r.id, q.target) <> '{}')),
                    (SELECT 'hold' FROM ledger.step s WHERE ledger.has_legal_holds() AND s.request = r.id AND ledger.awaits_held_rows(s) LIMIT 1)) END;
END
$$;

-- Makes the parked steps of these requests ready if they may start, and parks those that wait for an export. The caller
-- must have locked the requests.
CREATE OR REPLACE FUNCTION ledger.unpark_steps(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    PERFORM ledger.await_exports(request_ids);
    -- The steps were parked, so no worker can have claimed them on an earlier timeline.
    UPDATE ledger.step s SET state = 'ready', timeline = ledger.timeline()
    WHERE s.request = ANY (request_ids) AND s.state = 'parked' AND ledger.may_start(
        (SELECT r FROM ledger.request r WHERE r.id = s.request), (SELECT q.target FROM ledger.queue q WHERE q.id = s.queue));
END
$$;

-- Parks the unfinished steps of these requests in these queues, and revokes their leases. Keeps the evidence of what
-- they may have erased. The caller must have locked the requests.
CREATE OR REPLACE FUNCTION ledger.park_steps(request_ids uuid[], queues integer[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    UPDATE ledger.step s
    SET state = 'parked', lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = ledger.erasure_evidence(s)
    WHERE s.request = ANY (request_ids) AND s.queue = ANY (queues) AND s.state NOT IN ('done', 'parked')
$$;

-- Continues requests after a condition that they waited for has changed: adds missing steps, starts
-- parked ones, and closes the requests that have none left. The caller must have locked them.
CREATE OR REPLACE FUNCTION ledger.advance_requests(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    -- A request in review, or with a finished export, gets new steps only when it is reopened.
    -- OFFSET 0 keeps the planner from choosing the index on the state.
    PERFORM ledger.add_missing_steps(ARRAY(
        SELECT r.id FROM (SELECT stored.id, stored.state FROM ledger.request stored WHERE stored.id = ANY (request_ids) OFFSET 0) r
        WHERE r.state NOT IN ('in-review', 'ready')));
    PERFORM ledger.unpark_steps(request_ids);
    PERFORM ledger.complete_requests(request_ids);
END
$$;
