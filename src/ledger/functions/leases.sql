-- Leases steps to workers, and records their results.

-- Leases up to `max_rows` steps of one operation at a target to a worker in a region, earliest
-- deadline first. `digest` identifies the worker's rules. Each call generates a new lease token, and a result
-- counts only with that token. If a target moves to other regions, its steps move with it.
--
-- The commit does not wait for the quorum. A failover may therefore lose a claim, and the new
-- primary may give the step to another worker. That worker gets a different random token, so the
-- first worker's result is ignored. A counter would give both the same value.
--
-- If a worker died on a step, or a claim may have been lost, the next claim reports that data may
-- already have been erased.
CREATE OR REPLACE FUNCTION worker.claim_steps(
    target_name text, region text, claimed_operation text, worker_name text, max_rows integer, seconds double precision, digest text)
RETURNS TABLE (request uuid, queue integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               submitted_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, ciphertext bytea, purposes text[], correction bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
#variable_conflict use_column
DECLARE
    queues integer[];
    picked tid[];
    token uuid := gen_random_uuid();
    current_timeline integer := ledger.timeline();
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    SELECT array_agg(q.id) INTO queues FROM ledger.queue q
    WHERE q.target = target_name AND q.operation = claimed_operation AND NOT q.manual AND (q.regions @> ARRAY[region]
        OR EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.regions @> ARRAY[region]));
    IF queues IS NULL THEN
        RETURN;
    ELSIF claimed_operation = 'erase' THEN
        -- See legal_holds.sql.
        PERFORM pg_advisory_xact_lock_shared(hashtext('ledger.legal_hold'));
        IF ledger.block_erasures(target_name, digest) THEN
            RETURN;
        END IF;
    END IF;

    -- First make due steps ready again, so that they are claimed in deadline order. An expired
    -- lease counts as a failure, so that a step that crashes workers becomes visible. The limit
    -- keeps the statement short.
    SELECT array_agg(d.ctid) INTO picked
    FROM unnest(queues) AS q (id) CROSS JOIN LATERAL (
        SELECT s.ctid FROM ledger.step s
        WHERE s.queue = q.id AND s.state IN ('leased', 'waiting') AND s.due_at <= now()
        ORDER BY s.due_at LIMIT 1000
        FOR UPDATE SKIP LOCKED) d;
    IF picked IS NOT NULL THEN
        UPDATE ledger.step s
        SET state = 'ready', due_at = NULL, lease = NULL, worker = NULL,
            failures = s.failures + CASE s.state WHEN 'leased' THEN 1 ELSE 0 END,
            last_failure = CASE s.state WHEN 'leased' THEN 'lease-expired' ELSE s.last_failure END,
            detail = CASE s.state WHEN 'leased' THEN 'the lease expired because the worker exited or hung; the step will be retried'
                     ELSE s.detail END,
            erasure = CASE WHEN s.state = 'leased' AND ledger.is_erasure_queue(s.queue) THEN ledger.add_unconfirmed_attempt(s.erasure) ELSE s.erasure END
        WHERE s.ctid = ANY (picked);
    END IF;

    -- Lock the rows first. A second statement then updates them directly by ctid.
    SELECT array_agg(p.ctid) INTO picked
    FROM (SELECT x.ctid FROM unnest(queues) AS q (id) CROSS JOIN LATERAL (
              SELECT s.ctid, s.deadline, s.received_at, s.request FROM ledger.step s
              WHERE s.queue = q.id AND s.state = 'ready'
              ORDER BY s.deadline, s.received_at, s.request LIMIT max_rows
              FOR UPDATE SKIP LOCKED) x
          ORDER BY x.deadline, x.received_at, x.request LIMIT max_rows) p;
    IF picked IS NULL THEN
        RETURN;
    ELSIF claimed_operation = 'erase' AND (ledger.has_legal_holds() OR ledger.lacks_holds()) THEN
        picked := ledger.enforce_holds(picked, target_name);
    END IF;
    IF claimed_operation <> 'resolve' AND EXISTS (SELECT FROM ledger.target t WHERE 'resolve' = ANY (t.operations)) THEN
        picked := ledger.repeat_stale_lookups(picked, target_name);
    END IF;
    RETURN QUERY
    WITH claimed AS (
        UPDATE ledger.step s
        SET state = 'leased', lease = token, worker = worker_name, attempts = s.attempts + 1,
            due_at = now() + make_interval(secs => seconds), timeline = current_timeline,
            erasure = ledger.pending_evidence(s, current_timeline, true)
        WHERE s.ctid = ANY (picked)
        RETURNING s.*)
    SELECT c.request, c.queue, c.lease, c.due_at, r.kind, c.received_at, r.submitted_at, c.deadline, c.attempts, c.failures,
           c.settling, CASE WHEN c.row_keys IS NULL THEN c.erasure ELSE coalesce(c.erasure, '{}') || jsonb_build_object('keys', c.row_keys) END,
           r.epoch, r.wrapped_key, r.ciphertext, CASE WHEN claimed_operation <> 'erase' THEN ledger.purposes_of(r.kind, r.purposes) END, r.correction
    -- As a safeguard, never return a step whose queue does not match its request's kind.
    -- `= ANY` leaves the planner only a lookup for each row. With `=`, a plan that was cached while
    -- the table was almost empty scans its whole primary key, also once there is a backlog.
    FROM claimed c JOIN ledger.request r
        ON r.id = ANY (ARRAY[c.request]) AND claimed_operation IN (ledger.operation_of(r.kind), 'resolve')
    ORDER BY c.deadline, c.received_at, c.request;
END
$$;

-- Extends leases to `seconds` from now. Returns for each lease whether it is still held.
CREATE OR REPLACE FUNCTION worker.renew(requests uuid[], queues integer[], leases uuid[], seconds double precision)
RETURNS boolean[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE renewed_positions bigint[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    WITH renewed AS (
        UPDATE ledger.step s SET due_at = now() + make_interval(secs => seconds)
        FROM unnest(requests, queues, leases) WITH ORDINALITY AS g (request, queue, lease, n)
        WHERE s.request = ANY (ARRAY[g.request]) AND s.queue = g.queue AND s.lease = g.lease
        RETURNING g.n)
    SELECT array_agg(n) INTO renewed_positions FROM renewed;
    RETURN ARRAY(SELECT n = ANY (coalesce(renewed_positions, '{}')) FROM generate_series(1, cardinality(requests)) n ORDER BY n);
END
$$;

-- Records the results of claimed steps. Each `status` is one of:
--   done     finished, with an outcome, evidence and the rules digest
--   settle   erased and verified; probe again after `seconds`, with the evidence so far
--   retry    failed, with a reason and detail; restart after `seconds`
--   release  returned unprocessed
--
-- The reason `legal-hold` is no failure: the erasure would change held rows, and is tried again until
-- it does not. The evidence's field `keys` is stored apart from it, and returned with the next claim.
--
-- Returns for each result whether it was accepted. False means that the lease was lost and nothing
-- changed. The evidence of an unfinished step is always kept for the next claim. A request whose
-- last step is done closes in the same transaction.
CREATE OR REPLACE FUNCTION worker.finish_steps(results worker.step_result[]) RETURNS boolean[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    accepted_positions bigint[];
    finished_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    -- Serialize per request. Otherwise two workers that finish its last two steps would each see
    -- the other step as unfinished, and neither would close it. Lock in ID order to avoid
    -- deadlocks.
    PERFORM FROM ledger.request WHERE id = ANY (ARRAY(SELECT g.request FROM unnest(results) g)) ORDER BY id FOR UPDATE;

    WITH updated AS (
        UPDATE ledger.step s SET
            state = CASE g.status WHEN 'done' THEN 'done' WHEN 'release' THEN 'ready' ELSE 'waiting' END,
            lease = NULL,
            worker = NULL,
            due_at = CASE WHEN g.reason = 'legal-hold' THEN now() + make_interval(secs => least(2 ^ least(s.attempts, 10), 600))
                          WHEN g.status IN ('retry', 'settle') THEN now() + make_interval(secs => g.delay_seconds) END,
            settling = CASE g.status WHEN 'settle' THEN true WHEN 'release' THEN s.settling ELSE false END,
            attempts = s.attempts - CASE g.status WHEN 'release' THEN 1 ELSE 0 END,
            failures = s.failures + CASE WHEN g.status = 'retry' AND g.reason IS DISTINCT FROM 'legal-hold' THEN 1 ELSE 0 END,
            last_failure = CASE g.status WHEN 'retry' THEN g.reason WHEN 'done' THEN nullif(s.last_failure, 'legal-hold') ELSE s.last_failure END,
            detail = CASE WHEN g.status = 'retry' THEN left(g.detail, 500) WHEN g.status = 'done' AND s.last_failure = 'legal-hold' THEN NULL ELSE s.detail END,
            outcome = CASE g.status WHEN 'done' THEN g.outcome END,
            until = CASE g.status WHEN 'done' THEN g.until END,
            section = CASE g.status WHEN 'done' THEN g.section END,
            evidence = CASE g.status WHEN 'done' THEN g.evidence - 'keys' END,
            erasure = CASE g.status WHEN 'done' THEN NULL ELSE coalesce(g.evidence - 'keys', s.erasure) END,
            row_keys = coalesce(g.evidence ->> 'keys', s.row_keys),
            rules = CASE g.status WHEN 'done' THEN g.rules_digest END,
            finished_at = CASE g.status WHEN 'done' THEN now() END
        FROM unnest(results) WITH ORDINALITY g
        -- A matching lease implies state = 'leased'. Adding that condition would let the planner
        -- choose the index of leased steps.
        WHERE s.request = ANY (ARRAY[g.request]) AND s.queue = g.queue AND s.lease = g.lease
        RETURNING g.ordinality AS n, s.request, g.status)
    SELECT array_agg(n), array_agg(DISTINCT request) FILTER (WHERE status = 'done') INTO accepted_positions, finished_ids FROM updated;

    IF finished_ids IS NOT NULL THEN
        PERFORM ledger.complete_requests(finished_ids);
    END IF;
    RETURN ARRAY(SELECT n = ANY (coalesce(accepted_positions, '{}')) FROM generate_series(1, cardinality(results)) n ORDER BY n);
END
$$;

-- Updates a step's erasure evidence after an attempt that may have erased data without reporting
-- it.
CREATE OR REPLACE FUNCTION ledger.add_unconfirmed_attempt(erasure jsonb) RETURNS jsonb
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
-- `current_timeline` is the current timeline. With `assume_lost_claim`, this also applies to a step without any recorded
-- claim. Other operations have no such evidence, because a retry finds the same data again.
CREATE OR REPLACE FUNCTION ledger.pending_evidence(s ledger.step, current_timeline integer, assume_lost_claim boolean) RETURNS jsonb IMMUTABLE
    RETURN CASE WHEN NOT ledger.is_erasure_queue(s.queue) THEN NULL
                WHEN s.timeline = current_timeline OR s.attempts = 0 AND (s.timeline = -current_timeline OR NOT assume_lost_claim) THEN s.erasure
                ELSE ledger.add_unconfirmed_attempt(s.erasure) END;

-- Returns the evidence of what a step in any state has erased or may have erased, or null. It must
-- survive when the step is reset, or ends without a worker.
CREATE OR REPLACE FUNCTION ledger.erasure_evidence(s ledger.step) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN NOT ledger.is_erasure_queue(s.queue) OR s.state = 'parked' THEN s.erasure
                WHEN s.state = 'leased' THEN ledger.add_unconfirmed_attempt(s.erasure)
                WHEN s.state <> 'done' THEN ledger.pending_evidence(s, ledger.timeline(), (SELECT NOT q.manual FROM ledger.queue q WHERE q.id = s.queue))
                WHEN s.evidence ? 'erased' THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at', 'attestation', 'attestedBy']
                WHEN s.evidence @> '{"attestation": "done"}'
                    THEN jsonb_build_object('found', true, 'erased', jsonb_build_array(s.evidence - 'found')) END;
END
$$;
