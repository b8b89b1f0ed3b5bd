-- Decides which steps a request gets, and when they may start.
--
-- A `capabilities` parameter maps target names to objects with the arrays `operations` and
-- `purposes`. The lock order is requests by ID, then their steps.

-- Returns the operation that carries out a request of this kind.
CREATE OR REPLACE FUNCTION ledger.operation_of(kind text) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE kind WHEN 'deletion' THEN 'erase' WHEN 'access' THEN 'export' WHEN 'correction' THEN 'correct' ELSE kind END;
END
$$;

-- Returns the purposes of an opt-out, or null for other requests. Earlier releases stored none.
CREATE OR REPLACE FUNCTION ledger.purposes_of(kind text, stored text[]) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE kind WHEN 'opt-out' THEN coalesce(stored, '{sale,advertising}') END;
END
$$;

-- Returns whether a request needs a step at a target with these operations and purposes.
CREATE OR REPLACE FUNCTION ledger.needs_step(r ledger.request, operations text[], purposes text[]) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ledger.operation_of(r.kind) = ANY (operations)
        AND (r.kind <> 'opt-out' OR purposes && ledger.purposes_of(r.kind, r.purposes));
END
$$;

-- Returns the names of the published targets at which a request needs a step.
CREATE OR REPLACE FUNCTION ledger.required_targets(request_id uuid) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE r ledger.request := (SELECT q FROM ledger.request q WHERE q.id = request_id);
BEGIN
    RETURN ARRAY(SELECT t.name FROM ledger.target t WHERE ledger.needs_step(r, t.operations, t.purposes) ORDER BY t.name);
END
$$;

-- Returns the queue for an operation at the target and regions of an erasure queue, and creates it
-- if necessary.
CREATE OR REPLACE FUNCTION ledger.operation_lane(erasure_lane integer, lane_operation text) RETURNS integer
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    erasures ledger.lane;
    lane_id integer := CASE lane_operation WHEN 'erase' THEN erasure_lane WHEN 'export' THEN -erasure_lane END;
BEGIN
    WHILE lane_id IS NULL LOOP
        SELECT * INTO STRICT erasures FROM ledger.lane l WHERE l.id = erasure_lane;
        SELECT l.id INTO lane_id FROM ledger.lane l
        WHERE l.target = erasures.target AND l.regions = erasures.regions AND l.operation = lane_operation;
        IF NOT FOUND THEN
            INSERT INTO ledger.lane (id, target, regions, operation, manual) OVERRIDING SYSTEM VALUE
            VALUES (-nextval('ledger.lane_id_seq'), erasures.target, erasures.regions, lane_operation, erasures.manual)
            ON CONFLICT DO NOTHING;
        END IF;
    END LOOP;
    RETURN lane_id;
END
$$;

-- Returns whether a queue's target was removed from the workflow, or no longer has the queue's
-- operation. Always false until the target list has been published.
CREATE OR REPLACE FUNCTION ledger.is_retired_lane(l ledger.lane) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.target)
        AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = l.target AND l.operation = ANY (t.operations))
$$;

-- Returns whether a request has an unfinished step of this operation. The subquery keeps the
-- planner from starting at the queue, which may be long.
CREATE OR REPLACE FUNCTION ledger.has_pending_step(request_id uuid, step_operation text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.state <> 'done'
                       AND step_operation = (SELECT l.operation FROM ledger.lane l WHERE l.id = s.lane));
END
$$;

-- Returns whether a request's step at a target may start. A request is 'open' only once it is
-- approved and, for a correction, has its values. A resolution step starts without any condition.
CREATE OR REPLACE FUNCTION ledger.may_start(r ledger.request, target_name text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN r.state = 'open' AND NOT ledger.has_pending_step(r.id, 'resolve') AND coalesce(target_name = ANY (r.confirmed_targets), true)
        AND NOT (r.kind = 'deletion' AND ledger.lock_covering_holds(r.id, target_name));
END
$$;

-- Makes the parked steps of these requests ready if they may start. The caller must have locked the
-- requests.
CREATE OR REPLACE FUNCTION ledger.release_steps(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    -- The steps were parked, so no worker can have claimed them on an earlier timeline.
    UPDATE ledger.step s SET state = 'ready', timeline = ledger.timeline()
    WHERE s.request = ANY (request_ids) AND s.state = 'parked' AND ledger.may_start(
        (SELECT r FROM ledger.request r WHERE r.id = s.request), (SELECT l.target FROM ledger.lane l WHERE l.id = s.lane));
END
$$;

-- Continues requests after a condition that they waited for has changed: adds missing steps, starts
-- parked ones, and closes the requests that have none left. The caller must have locked them.
CREATE OR REPLACE FUNCTION ledger.advance_requests(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    -- A request in review, or with a finished export, gets new steps only when it is reopened.
    -- OFFSET 0 keeps the planner from choosing the index on the state.
    PERFORM ledger.catch_up(ARRAY(
        SELECT r.id FROM (SELECT q.id, q.state FROM ledger.request q WHERE q.id = ANY (request_ids) OFFSET 0) r
        WHERE r.state NOT IN ('in-review', 'ready')));
    PERFORM ledger.release_steps(request_ids);
    PERFORM ledger.end_whole(request_ids);
END
$$;

-- Returns whether steps can carry out a request now. Otherwise staff carry it out, or must first
-- enter the values of a correction.
CREATE OR REPLACE FUNCTION ledger.is_executable(r ledger.request) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN r.kind IN ('deletion', 'access') OR (r.kind = 'opt-out' OR r.correction IS NOT NULL)
        AND (ledger.has_pending_step(r.id, ledger.operation_of(r.kind)) OR ledger.required_targets(r.id) <> '{}');
END
$$;

-- Returns why a request's steps do not start, or null.
CREATE OR REPLACE FUNCTION ledger.waiting_for(r ledger.request) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN CASE WHEN ledger.has_pending_step(r.id, 'resolve') THEN 'resolution'
                WHEN r.state = 'awaiting-approval' THEN 'approval'
                WHEN r.state = 'open' THEN coalesce((
                    SELECT CASE bool_and(coalesce(l.target <> ALL (r.confirmed_targets), false)) WHEN true THEN 'exception' WHEN false THEN 'hold' END
                    FROM ledger.step s JOIN ledger.lane l ON l.id = ANY (ARRAY[s.lane]) WHERE s.request = r.id AND s.state = 'parked'),
                    (SELECT 'hold' FROM ledger.step s WHERE ledger.has_legal_holds() AND s.request = r.id AND ledger.awaits_held_rows(s) LIMIT 1)) END;
END
$$;

-- Creates the steps of new requests at the submitter's targets, whose erasure queues are `lanes`.
-- The published targets may be outdated while a worker pool is scaled to zero.
CREATE OR REPLACE FUNCTION ledger.create_steps(request_ids uuid[], options jsonb[], targets text[], lanes integer[], capabilities jsonb)
RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE ledger.request r
    SET purposes = p.purposes, source = g.option ->> 'source',
        state = CASE WHEN r.state = 'in-review' AND jsonb_path_query_array(capabilities, '$.*.purposes[*]') ?| p.purposes
                     THEN 'open' ELSE r.state END
    FROM unnest(request_ids, options) AS g (id, option) CROSS JOIN LATERAL ledger.purposes_of(
        'opt-out', nullif(ARRAY(SELECT jsonb_array_elements_text(g.option -> 'purposes')), '{}')) p (purposes)
    -- The function hides the condition on the kind from the planner, which could choose its index.
    WHERE r.id = ANY (ARRAY[g.id]) AND ledger.operation_of(r.kind) = 'opt-out';

    -- If the configuration was reloaded after validation, the resolving target may be gone. Any
    -- queue serves until ledger.adopt_operations moves the step.
    INSERT INTO ledger.step (request, lane, state, deadline, received_at)
    SELECT r.id, ledger.operation_lane(lanes[coalesce(array_position(targets, g.option ->> 'resolveAt'), 1)], 'resolve'), 'ready',
           r.deadline, r.received_at
    FROM unnest(request_ids, options) AS g (id, option) JOIN ledger.request r ON r.id = ANY (ARRAY[g.id])
    WHERE g.option ? 'resolveAt';

    INSERT INTO ledger.step (request, lane, state, deadline, received_at)
    SELECT r.id, ledger.operation_lane(t.lane, ledger.operation_of(r.kind)),
           CASE WHEN ledger.may_start(r, t.name) THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
    FROM unnest(targets, lanes) AS t (name, lane)
    CROSS JOIN LATERAL jsonb_to_record(coalesce(capabilities -> t.name, '{"operations": ["erase", "export"]}'))
        AS c (operations text[], purposes text[])
    JOIN ledger.request r ON r.id = ANY (request_ids) AND ledger.needs_step(r, c.operations, c.purposes);
END
$$;

-- Passes the options of new requests to the features that use them. An element of `options` is null
-- if the request has none.
CREATE OR REPLACE FUNCTION ledger.apply_options(request_ids uuid[], options jsonb[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.record_appeal(g.id, (g.option ->> 'appealOf')::uuid)
    FROM unnest(request_ids, options) AS g (id, option) WHERE g.option ? 'appealOf';
    -- The canonical forms of identifiers, by which lookups match the spellings that the rules match.
    INSERT INTO ledger.mention (request, person)
    SELECT DISTINCT g.id, decode(hash, 'hex')
    FROM unnest(request_ids, options) AS g (id, option), jsonb_array_elements_text(g.option -> 'spellings') AS hash
    WHERE decode(hash, 'hex') <> ALL (ARRAY(SELECT m.person FROM ledger.mention m WHERE m.request = g.id));
    PERFORM ledger.suppress(request_ids);
    PERFORM ledger.queue_acknowledgments(request_ids, options);
END
$$;

-- Stores the operations of the published targets, and makes pending steps follow a target that has
-- become manual or automated, or has taken over identity resolution.
CREATE OR REPLACE FUNCTION ledger.adopt_operations(capabilities jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE resolver ledger.target;
BEGIN
    UPDATE ledger.target t SET operations = c.operations, purposes = c.purposes
    FROM jsonb_each(capabilities) e CROSS JOIN LATERAL jsonb_to_record(e.value) AS c (operations text[], purposes text[])
    WHERE t.name = e.key AND (t.operations, t.purposes) <> (c.operations, c.purposes);
    UPDATE ledger.lane l SET manual = NOT l.manual FROM ledger.target t WHERE t.name = l.target AND l.manual <> (t.regions = '{}');

    -- No claim makes these steps ready again. Locked steps are left for the next call.
    UPDATE ledger.step s
    SET state = 'ready', due_at = NULL, lease = NULL, worker = NULL, settling = false, failures = 0, last_failure = NULL, detail = NULL,
        erasure = CASE WHEN s.state = 'leased' AND s.lane > 0 THEN ledger.doubted(s.erasure) ELSE s.erasure END
    WHERE s.ctid = ANY (ARRAY(
        SELECT x.ctid FROM ledger.lane l CROSS JOIN LATERAL (
            SELECT p.ctid FROM ledger.step p WHERE p.lane = l.id AND p.state IN ('leased', 'waiting')
            ORDER BY p.due_at LIMIT 5000 FOR UPDATE SKIP LOCKED) x
        WHERE l.manual));

    SELECT * INTO resolver FROM ledger.target t WHERE 'resolve' = ANY (t.operations);
    IF FOUND THEN
        UPDATE ledger.step s
        SET lane = ledger.operation_lane(resolver.lane, 'resolve'), state = 'ready', due_at = NULL, lease = NULL, worker = NULL
        WHERE s.ctid = ANY (ARRAY(
            SELECT x.ctid FROM ledger.lane l CROSS JOIN LATERAL (
                SELECT p.ctid FROM ledger.step p WHERE p.lane = l.id AND (p.state = 'ready' OR p.state IN ('leased', 'waiting'))
                LIMIT 5000 FOR UPDATE SKIP LOCKED) x
            WHERE l.operation = 'resolve' AND l.target <> resolver.name));
    END IF;
END
$$;

-- Follows worker.adopt in the same transaction. Ignored unless that call's revision is in effect.
CREATE OR REPLACE FUNCTION worker.adopt_operations(workflow_revision bigint, capabilities jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM FROM ledger.revision r WHERE r.revision = workflow_revision AND NOT r.coordinated FOR UPDATE;
    IF FOUND THEN
        PERFORM ledger.adopt_operations(capabilities);
    END IF;
END
$$;

-- Follows observer.adopt in the same transaction. It also completes a revision that an operator of
-- an earlier release has published.
CREATE OR REPLACE FUNCTION observer.adopt_operations(workflow_revision bigint, capabilities jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    -- Unlike a row lock, this writes no WAL, so a poll that changes nothing needs no quorum.
    PERFORM pg_advisory_xact_lock(hashtext('observer.adopt_operations'));
    IF EXISTS (SELECT FROM ledger.revision r WHERE r.revision = workflow_revision AND r.coordinated) THEN
        PERFORM ledger.adopt_operations(capabilities);
    END IF;
END
$$;

-- Claims steps of any operation. See ledger.claim.
CREATE OR REPLACE FUNCTION worker.claim_operation(
    target_name text, region text, operation text, worker_name text, max_rows integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea, purposes text[], correction bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    -- A join would use a snapshot from before the claim, which may lack the request.
    FOR request, lane, lease, until, kind, received_at, filed_at, deadline, attempts, failures, settling, erasure, epoch, wrapped_key, sealed
    IN SELECT * FROM ledger.claim(target_name, region, operation, worker_name, max_rows, seconds) LOOP
        SELECT ledger.purposes_of(r.kind, r.purposes), r.correction INTO purposes, correction FROM ledger.request r WHERE r.id = request;
        RETURN NEXT;
    END LOOP;
END
$$;
