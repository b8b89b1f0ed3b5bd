-- Steps and their work queues (ledger.lane): claiming steps, tracking unverified erasures, and
-- formatting steps for clients.

-- Returns the erasure queue IDs for these targets and their comma-separated regions, in order.
-- Creates missing queues, each together with its export queue.
CREATE OR REPLACE FUNCTION ledger.lanes(targets text[], target_regions text[]) RETURNS integer[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE lanes integer[];
BEGIN
    SELECT array_agg(l.id ORDER BY t.n) INTO lanes
    FROM unnest(targets, target_regions) WITH ORDINALITY AS t (target, regions, n)
    LEFT JOIN ledger.lane l ON l.target = t.target AND l.regions = string_to_array(t.regions, ',') AND l.id > 0;
    IF array_position(lanes, NULL) IS NOT NULL THEN
        INSERT INTO ledger.lane (target, regions, manual)
        SELECT t.target, string_to_array(t.regions, ','), t.regions = '' FROM unnest(targets, target_regions) AS t (target, regions)
        ORDER BY 1, 2
        ON CONFLICT DO NOTHING;
        SELECT array_agg(l.id ORDER BY t.n) INTO lanes
        FROM unnest(targets, target_regions) WITH ORDINALITY AS t (target, regions, n)
        JOIN ledger.lane l ON l.target = t.target AND l.regions = string_to_array(t.regions, ',') AND l.id > 0;
        INSERT INTO ledger.lane (id, target, regions, operation, manual) OVERRIDING SYSTEM VALUE
        SELECT -l.id, l.target, l.regions, 'export', l.manual FROM ledger.lane l WHERE l.id = ANY (lanes) ORDER BY 2, 3
        ON CONFLICT DO NOTHING;
    END IF;
    RETURN lanes;
END
$$;

-- Implements the workers' claims: leases up to `most` steps of one operation at a target to a
-- worker in a region, earliest deadline first. Each call generates a new lease token, and a result
-- counts only with that token. If a target moves to other regions, its steps move with it.
--
-- The commit does not wait for the quorum. A failover may therefore lose a claim, and the new
-- primary may give the step to another worker. That worker gets a different random token, so the
-- first worker's result is ignored. A counter would give both the same value.
--
-- If a worker died on a step, or a claim may have been lost, the next claim reports that data may
-- already have been erased.
CREATE OR REPLACE FUNCTION ledger.claim(wanted text, region text, claimed_operation text, who text, most integer, seconds double precision,
                                        digest text DEFAULT NULL)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
#variable_conflict use_column
DECLARE
    lanes integer[];
    picked tid[];
    token uuid := gen_random_uuid();
    here integer := ledger.timeline();
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    SELECT array_agg(l.id) INTO lanes FROM ledger.lane l
    WHERE l.target = wanted AND l.operation = claimed_operation AND NOT l.manual AND (l.regions @> ARRAY[region]
        OR EXISTS (SELECT FROM ledger.target t WHERE t.name = wanted AND t.regions @> ARRAY[region]));
    IF lanes IS NULL THEN
        RETURN;
    ELSIF claimed_operation = 'erase' THEN
        -- See legal_holds.sql.
        PERFORM pg_advisory_xact_lock_shared(hashtext('ledger.legal_hold'));
        IF ledger.block_erasures(wanted, digest) THEN
            RETURN;
        END IF;
    END IF;

    -- First make due steps ready again, so that they are claimed in deadline order. An expired
    -- lease counts as a failure, so that a step that crashes workers becomes visible. The limit
    -- keeps the statement short.
    SELECT array_agg(d.ctid) INTO picked
    FROM unnest(lanes) AS l (id) CROSS JOIN LATERAL (
        SELECT s.ctid FROM ledger.step s
        WHERE s.lane = l.id AND s.state IN ('leased', 'waiting') AND s.due_at <= now()
        ORDER BY s.due_at LIMIT 1000
        FOR UPDATE SKIP LOCKED) d;
    IF picked IS NOT NULL THEN
        UPDATE ledger.step s
        SET state = 'ready', due_at = NULL, lease = NULL, worker = NULL,
            failures = s.failures + CASE s.state WHEN 'leased' THEN 1 ELSE 0 END,
            last_failure = CASE s.state WHEN 'leased' THEN 'lease-expired' ELSE s.last_failure END,
            detail = CASE s.state WHEN 'leased' THEN 'the lease expired because the worker exited or hung; the step will be retried'
                     ELSE s.detail END,
            erasure = CASE WHEN s.state = 'leased' AND s.lane > 0 THEN ledger.doubted(s.erasure) ELSE s.erasure END
        WHERE s.ctid = ANY (picked);
    END IF;

    -- Lock the rows first. A second statement then updates them directly by ctid.
    SELECT array_agg(p.ctid) INTO picked
    FROM (SELECT x.ctid FROM unnest(lanes) AS l (id) CROSS JOIN LATERAL (
              SELECT s.ctid, s.deadline, s.received_at, s.request FROM ledger.step s
              WHERE s.lane = l.id AND s.state = 'ready'
              ORDER BY s.deadline, s.received_at, s.request LIMIT most
              FOR UPDATE SKIP LOCKED) x
          ORDER BY x.deadline, x.received_at, x.request LIMIT most) p;
    IF picked IS NULL THEN
        RETURN;
    ELSIF claimed_operation = 'erase' AND (ledger.has_legal_holds() OR ledger.lacks_holds()) THEN
        picked := ledger.enforce_holds(picked, wanted);
    END IF;
    IF claimed_operation <> 'resolve' AND EXISTS (SELECT FROM ledger.target t WHERE 'resolve' = ANY (t.operations)) THEN
        picked := ledger.repeat_stale_lookups(picked, wanted);
    END IF;
    RETURN QUERY
    WITH claimed AS (
        UPDATE ledger.step s
        SET state = 'leased', lease = token, worker = who, attempts = s.attempts + 1,
            due_at = now() + make_interval(secs => seconds), timeline = here,
            erasure = ledger.known(s, here, true)
        WHERE s.ctid = ANY (picked)
        RETURNING s.*)
    SELECT c.request, c.lane, c.lease, c.due_at, r.kind, c.received_at, r.filed_at, c.deadline, c.attempts, c.failures,
           c.settling, CASE WHEN c.row_keys IS NULL THEN c.erasure ELSE coalesce(c.erasure, '{}') || jsonb_build_object('keys', c.row_keys) END,
           r.epoch, r.wrapped_key, r.sealed
    -- As a safeguard, never return a step whose queue does not match its request's kind.
    -- `= ANY` leaves the planner only a lookup for each row. With `=`, a plan that was cached while
    -- the table was almost empty scans its whole primary key, also once there is a backlog.
    FROM claimed c JOIN ledger.request r
        ON r.id = ANY (ARRAY[c.request]) AND r.kind = CASE claimed_operation WHEN 'erase' THEN 'deletion' WHEN 'export' THEN 'access'
            WHEN 'correct' THEN 'correction' WHEN 'opt-out' THEN 'opt-out' ELSE r.kind END
    ORDER BY c.deadline, c.received_at, c.request;
END
$$;

-- Updates a step's erasure evidence after an attempt that may have erased data without reporting
-- it.
CREATE OR REPLACE FUNCTION ledger.doubted(erasure jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN erasure IS NULL THEN '{"erased": [{"unanswered": true}]}'
                -- No data had been found so far, but now that is unknown.
                WHEN erasure -> 'found' = 'false' THEN erasure - 'found'
                ELSE erasure END;
END
$$;

-- Returns the erasure evidence of a step that is not leased, marked as uncertain if an attempt may
-- be unrecorded: schemas before version 7 did not record lost responses, and a failover may have
-- lost a claim.
--
-- `here` is the current timeline. With `fearful`, this also applies to a step without any recorded
-- claim. Other operations have no such evidence, because a retry finds the same data again.
CREATE OR REPLACE FUNCTION ledger.known(s ledger.step, here integer, fearful boolean) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN s.lane < 0 THEN NULL
                WHEN s.timeline = here OR s.attempts = 0 AND (s.timeline = -here OR NOT fearful) THEN s.erasure
                ELSE ledger.doubted(s.erasure) END;
END
$$;

-- Returns the evidence of what a step in any state has erased or may have erased, or null. It must
-- survive when the step is reset, or ends without a worker.
CREATE OR REPLACE FUNCTION ledger.erasure_evidence(s ledger.step) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN s.lane < 0 OR s.state = 'parked' THEN s.erasure
                WHEN s.state = 'leased' THEN ledger.doubted(s.erasure)
                WHEN s.state <> 'done' THEN ledger.known(s, ledger.timeline(), (SELECT NOT l.manual FROM ledger.lane l WHERE l.id = s.lane))
                WHEN s.evidence ? 'erased' THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at', 'attestation', 'attestedBy']
                WHEN s.evidence @> '{"attestation": "done"}'
                    THEN jsonb_build_object('found', true, 'erased', jsonb_build_array(s.evidence - 'found')) END;
END
$$;

-- Retires steps on behalf of a user, keeping the evidence of actual or possible earlier erasures.
-- The caller must have locked the requests.
CREATE OR REPLACE FUNCTION ledger.retire(wanted uuid[], lanes integer[], reason text, who text) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    UPDATE ledger.step s
    SET state = 'done', outcome = 'retired', lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = NULL,
        evidence = CASE WHEN s.state = 'leased' AND s.lane > 0 THEN ledger.doubted(s.erasure)
                        ELSE coalesce(ledger.known(s, ledger.timeline(), false), '{}') END
                   || jsonb_build_object('reason', reason, 'by', who, 'at', now()),
        finished_at = now()
    WHERE s.request = ANY (wanted) AND s.lane = ANY (lanes) AND s.state <> 'done'
$$;

-- Returns whether a target was removed from the workflow. Always false until a worker has published
-- the target list.
CREATE OR REPLACE FUNCTION ledger.is_retired(wanted text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.target) AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = wanted)
$$;

-- Returns what blocks all steps of a target, or null: either the whole target fails, or no worker
-- has checked it for five minutes. Workers check every minute.
CREATE OR REPLACE FUNCTION ledger.held_up(l ledger.lane) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE
        WHEN l.manual THEN CASE WHEN l.id > 0 THEN ledger.hold_suspension(l.target, '1 minute') END
        WHEN l.troubled_until > now() THEN jsonb_build_object('reason', l.trouble, 'detail', l.detail)
        WHEN EXISTS (SELECT FROM ledger.target t WHERE t.name = l.target AND t.since < now() - interval '5 minutes')
            AND NOT EXISTS (SELECT FROM ledger.finding f
                            WHERE f.target = l.target AND f.looked_at > now() - interval '5 minutes')
        THEN jsonb_build_object('reason', 'no-worker', 'detail',
            'no worker has checked this target for five minutes; verify that the workflow''s workers are running in the target''s regions')
        END
$$;

-- Formats a step for clients, including its last failure and any failure of its whole target.
CREATE OR REPLACE FUNCTION ledger.format_step(s ledger.step, l ledger.lane) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN jsonb_strip_nulls(jsonb_build_object(
        'target', l.target,
        'regions', to_jsonb(l.regions),
        'operation', CASE WHEN l.operation NOT IN ('erase', 'export') THEN l.operation END,
        'manual', CASE WHEN s.outcome = 'attested' OR l.manual AND s.state <> 'done' THEN true END,
        'state', s.state,
        'settling', CASE WHEN s.settling THEN true END,
        'attempts', s.attempts,
        'failures', s.failures,
        'last_failure', s.last_failure,
        'detail', s.detail,
        'due_at', s.due_at,
        'retired', CASE WHEN s.state <> 'done' AND ledger.is_retired_lane(l) THEN true END,
        'held_up', CASE WHEN s.state IN ('done', 'parked') THEN NULL
                        WHEN l.manual AND l.id > 0 THEN ledger.hold_suspension(l.target) ELSE ledger.held_up(l) END,
        'outcome', CASE WHEN s.outcome IS NOT NULL THEN
            jsonb_build_object('outcome', s.outcome, 'until', s.until, 'section', s.section) END,
        'finished_at', s.finished_at))
        -- Add the evidence unchanged, including any nulls in it.
        || CASE WHEN s.evidence IS NULL THEN '{}' ELSE jsonb_build_object('evidence', s.evidence) END;
END
$$;
