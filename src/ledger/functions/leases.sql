-- Leases steps to workers, and records their results.

-- Leases up to `max_rows` steps of one operation at a target for `seconds`, earliest deadline first, and returns them
-- with their encrypted requests. `until` is the end of the lease, and `erasure` the evidence of earlier attempts.
-- `digest` identifies the worker's rules, and `rule_set` has the digests of each erasure rule and of what it changes.
-- With a `rule_set`, `erasure` also has the request's ledger.former_steps.
-- `region` must be one of the queue's or, after a move, one of the target's.
--
-- The commit does not wait for the quorum, so after a failover another worker may get the same step. Its random lease
-- token differs, unlike a counter, so the first worker's result is ignored. If a worker died on a step, or a claim may
-- have been lost, `erasure` reports that data may already have been erased.
CREATE OR REPLACE FUNCTION worker.claim_steps(
    target_name text, region text, claimed_operation text, worker_name text, max_rows integer, seconds double precision, digest text,
    rule_set text DEFAULT NULL)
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
    received_before timestamptz;
    id_before uuid;
    former jsonb;
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    SELECT array_agg(q.id) INTO queues FROM ledger.queue q
    WHERE q.target = target_name AND q.operation = claimed_operation AND NOT q.manual AND (q.regions @> ARRAY[region]
        OR EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.regions @> ARRAY[region]));
    IF queues IS NULL THEN
        RETURN;
    ELSIF claimed_operation = 'erase' THEN
        -- Placing a hold takes this lock exclusively, so a claim either precedes the hold or sees it.
        PERFORM pg_advisory_xact_lock_shared(hashtext('ledger.legal_hold'));
        IF ledger.block_steps(target_name, 'erase', digest) THEN
            RETURN;
        END IF;
        PERFORM ledger.recheck_export_waits();
        -- Look past the deletions that wait for a lookup, or they would keep the others from being picked.
        SELECT min(a.received_at), (min(ARRAY[a.id]))[1] INTO received_before, id_before
        FROM ledger.first_unresolved_accesses() a WHERE EXISTS (SELECT FROM ledger.unresolved_access);
    ELSIF claimed_operation = 'export' AND ledger.block_steps(target_name, 'export', digest) THEN
        RETURN;
    END IF;

    -- First make due steps ready again, so that they are claimed in deadline order. An expired lease counts as a
    -- failure, so that a step that crashes workers becomes visible. The limit keeps the statement short.
    SELECT array_agg(due.ctid) INTO picked
    FROM unnest(queues) AS q (id) CROSS JOIN LATERAL (
        SELECT s.ctid FROM ledger.step s
        WHERE s.queue = q.id AND s.state IN ('leased', 'waiting') AND s.due_at <= now()
        ORDER BY s.due_at LIMIT 1000
        FOR UPDATE SKIP LOCKED) due;
    IF picked IS NOT NULL THEN
        UPDATE ledger.step s
        SET state = 'ready', due_at = NULL, lease = NULL, worker = NULL,
            failures = s.failures + CASE s.state WHEN 'leased' THEN 1 ELSE 0 END,
            last_failure = CASE s.state WHEN 'leased' THEN 'lease-expired' ELSE s.last_failure END,
            detail = CASE s.state WHEN 'leased' THEN 'the lease expired because the worker exited or hung; the step will be retried'
                     ELSE s.detail END,
            erasure = CASE WHEN s.state = 'leased' AND ledger.is_erasure_queue(s.queue) THEN ledger.add_unconfirmed_attempt(s) ELSE s.erasure END
        WHERE s.ctid = ANY (picked);
    END IF;

    -- Lock the rows first. A second statement then updates them directly by ctid.
    SELECT array_agg(earliest.ctid) INTO picked
    FROM (SELECT candidate.ctid FROM unnest(queues) AS q (id) CROSS JOIN LATERAL (
              SELECT s.ctid, s.deadline, s.received_at, s.request FROM ledger.step s
              WHERE s.queue = q.id AND s.state = 'ready' AND s.received_at < coalesce(received_before, 'infinity')
                  AND s.request <= coalesce(id_before, 'ffffffff-ffff-ffff-ffff-ffffffffffff')
              ORDER BY s.deadline, s.received_at, s.request LIMIT max_rows
              FOR UPDATE SKIP LOCKED) candidate
          ORDER BY candidate.deadline, candidate.received_at, candidate.request LIMIT max_rows) earliest;
    IF picked IS NULL THEN
        RETURN;
    ELSIF claimed_operation = 'erase' AND (ledger.has_legal_holds() OR ledger.are_holds_missing()) THEN
        picked := ledger.enforce_holds(picked, target_name);
    ELSIF claimed_operation = 'resolve' THEN
        picked := ledger.prefer_access_lookups(picked, queues, max_rows);
    END IF;
    IF claimed_operation = 'erase' AND EXISTS (SELECT FROM ledger.access_key) THEN
        picked := ledger.enforce_export_order(picked);
    END IF;
    -- Leave out the steps whose identity resolution is outdated and must be repeated first.
    IF claimed_operation <> 'resolve' AND EXISTS (SELECT FROM ledger.target t WHERE 'resolve' = ANY (t.operations)) THEN
        picked := ledger.repeat_stale_lookups(picked, target_name);
    END IF;
    IF rule_set IS NOT NULL THEN
        former := ledger.former_steps(picked, target_name);
    END IF;
    RETURN QUERY
    WITH claimed AS (
        UPDATE ledger.step s
        SET state = 'leased', lease = token, worker = worker_name, attempts = s.attempts + 1,
            due_at = now() + make_interval(secs => seconds), timeline = current_timeline, claimed_at = now(),
            erasure = ledger.pending_evidence(s, current_timeline, assume_lost_claim => true)
        WHERE s.ctid = ANY (picked)
        RETURNING s.*)
    SELECT c.request, c.queue, c.lease, c.due_at, r.kind, c.received_at, r.submitted_at, c.deadline, c.attempts, c.failures,
           c.settling, CASE WHEN c.row_keys IS NULL AND former IS NULL THEN c.erasure ELSE coalesce(c.erasure, '{}')
               || jsonb_strip_nulls(jsonb_build_object('keys', c.row_keys, 'formerSteps', former -> c.request::text)) END,
           r.epoch, r.wrapped_key, r.ciphertext, CASE WHEN claimed_operation <> 'erase' THEN ledger.purposes_of(r.kind, r.purposes) END, r.correction
    -- As a safeguard, never return a step whose queue does not match its request's kind. `= ANY` leaves the planner
    -- only a lookup for each row. With `=`, a plan that was cached while the table was almost empty scans its whole
    -- primary key, also once there is a backlog.
    FROM claimed c JOIN ledger.request r
        ON r.id = ANY (ARRAY[c.request]) AND claimed_operation IN (ledger.operation_of(r.kind), 'resolve')
    ORDER BY c.deadline, c.received_at, c.request;
    IF FOUND AND rule_set IS NOT NULL THEN
        PERFORM ledger.record_rule_set(target_name, rule_set);
    END IF;
END
$$;

-- Returns {request: [evidence]} with the erasures that the requests of these steps may have made under another name of
-- the steps' target, or null. Nothing declares a rename, and the system's identity can change with it, so two of three
-- signs suffice: the other target was removed, it leads to the same system, or this one is newer than the request.
--
-- Row keys stay behind, because a rename is also how users switch to a clone, whose keys may be other people's.
CREATE OR REPLACE FUNCTION ledger.former_steps(steps tid[], target_name text) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    with_one_sign integer[];
    with_two_signs integer[];
BEGIN
    SELECT array_agg(q.id), array_agg(q.id) FILTER (WHERE sign.is_removed AND sign.is_same_system) INTO with_one_sign, with_two_signs
    FROM ledger.queue q CROSS JOIN LATERAL (
        SELECT NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = q.target), ledger.is_same_system(q.target, target_name)
        OFFSET 0) sign (is_removed, is_same_system)
    WHERE q.operation = 'erase' AND NOT q.manual AND q.target <> target_name AND (sign.is_removed OR sign.is_same_system);
    IF with_one_sign IS NULL THEN
        RETURN NULL;
    END IF;
    RETURN (
        SELECT jsonb_object_agg(own.request, former.evidence)
        FROM ledger.target t CROSS JOIN ledger.step own CROSS JOIN LATERAL (
            SELECT jsonb_agg(attempts.evidence) FROM ledger.step s CROSS JOIN LATERAL (
                -- Retiring a step assumes no lost claim.
                SELECT coalesce(ledger.erasure_evidence(s), CASE WHEN s.outcome = 'retired' THEN ledger.pending_evidence(s, ledger.timeline(), true) END)
                OFFSET 0) attempts (evidence)
            WHERE s.request = ANY (ARRAY[own.request]) AND attempts.evidence ? 'erased' AND s.queue = ANY (
                CASE WHEN t.since > (SELECT r.submitted_at FROM ledger.request r WHERE r.id = own.request) THEN with_one_sign ELSE with_two_signs END)
            ) former (evidence)
        WHERE t.name = target_name AND own.ctid = ANY (steps) AND former.evidence IS NOT NULL);
END
$$;

-- Extends leases, given as parallel arrays, to `seconds` from now. Returns for each whether it is still held.
CREATE OR REPLACE FUNCTION worker.renew(requests uuid[], queues integer[], leases uuid[], seconds double precision)
RETURNS boolean[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE renewed_positions bigint[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    WITH renewed AS (
        UPDATE ledger.step s SET due_at = now() + make_interval(secs => seconds)
        FROM unnest(requests, queues, leases) WITH ORDINALITY AS given (request, queue, lease, n)
        WHERE s.request = ANY (ARRAY[given.request]) AND s.queue = given.queue AND s.lease = given.lease
        RETURNING given.n)
    SELECT array_agg(n) INTO renewed_positions FROM renewed;
    RETURN ARRAY(SELECT n IN (SELECT unnest(renewed_positions)) FROM generate_series(1, cardinality(requests)) n ORDER BY n);
END
$$;

-- Records the results of claimed steps. Each `status` is one of:
--   done     finished, with an outcome, evidence and the rules digest
--   settle   erased and verified; probe again after `delay_seconds`, with the evidence so far
--   retry    failed, with a reason and detail; restart after `delay_seconds`
--   release  returned unprocessed
--
-- The reason `legal-hold` is no failure: the erasure would change held rows, and is tried again until it does not. The
-- evidence's field `keys` (the encrypted keys of erased rows) is stored apart from it, and returned with the next
-- claim.
--
-- Returns for each result whether it was accepted. False means that the lease was lost and nothing changed. The
-- evidence of an unfinished step is always kept for the next claim. A request whose last step is done closes in the
-- same transaction.
CREATE OR REPLACE FUNCTION worker.finish_steps(results worker.step_result[]) RETURNS boolean[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    accepted_positions bigint[];
    finished_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    -- Serialize per request. Otherwise two workers that finish its last two steps would each see the other step as
    -- unfinished, and neither would close it. Lock in ID order to avoid deadlocks.
    PERFORM FROM ledger.request WHERE id = ANY (ARRAY(SELECT res.request FROM unnest(results) res)) ORDER BY id FOR UPDATE;

    WITH updated AS (
        UPDATE ledger.step s SET
            state = CASE res.status WHEN 'done' THEN 'done' WHEN 'release' THEN 'ready' ELSE 'waiting' END,
            lease = NULL,
            worker = NULL,
            due_at = CASE WHEN res.reason = 'legal-hold' THEN now() + make_interval(secs => least(2 ^ least(s.attempts, 10), 600))
                          WHEN res.status IN ('retry', 'settle') THEN now() + make_interval(secs => res.delay_seconds) END,
            settling = CASE res.status WHEN 'settle' THEN true WHEN 'release' THEN s.settling ELSE false END,
            attempts = s.attempts - CASE res.status WHEN 'release' THEN 1 ELSE 0 END,
            failures = s.failures + CASE WHEN res.status = 'retry' AND res.reason IS DISTINCT FROM 'legal-hold' THEN 1 ELSE 0 END,
            last_failure = CASE res.status WHEN 'retry' THEN res.reason WHEN 'done' THEN nullif(s.last_failure, 'legal-hold') ELSE s.last_failure END,
            detail = CASE WHEN res.status = 'retry' THEN left(res.detail, 500) WHEN res.status = 'done' AND s.last_failure = 'legal-hold' THEN NULL ELSE s.detail END,
            outcome = CASE res.status WHEN 'done' THEN res.outcome END,
            until = CASE res.status WHEN 'done' THEN res.until END,
            section = CASE res.status WHEN 'done' THEN res.section END,
            -- Removing a key rebuilds the whole value, even if the key is absent.
            evidence = CASE WHEN res.status <> 'done' THEN NULL WHEN res.evidence ? 'keys' THEN res.evidence - 'keys' ELSE res.evidence END,
            erasure = CASE res.status WHEN 'done' THEN NULL ELSE coalesce(res.evidence - 'keys', s.erasure) END,
            row_keys = coalesce(res.evidence ->> 'keys', s.row_keys),
            rules = CASE res.status WHEN 'done' THEN res.rules_digest END,
            finished_at = CASE res.status WHEN 'done' THEN now() END
        FROM unnest(results) WITH ORDINALITY res
        -- A matching lease implies state = 'leased'. Adding that condition would let the planner choose the index of
        -- leased steps.
        WHERE s.request = ANY (ARRAY[res.request]) AND s.queue = res.queue AND s.lease = res.lease
        RETURNING res.ordinality AS n, s.request, res.status)
    SELECT array_agg(n), array_agg(DISTINCT request) FILTER (WHERE status = 'done') INTO accepted_positions, finished_ids FROM updated;

    IF finished_ids IS NOT NULL THEN
        PERFORM ledger.complete_requests(finished_ids);
    END IF;
    RETURN ARRAY(SELECT n IN (SELECT unnest(accepted_positions)) FROM generate_series(1, cardinality(results)) n ORDER BY n);
END
$$;

-- Returns a step's erasure evidence, amended for an attempt that may have erased data without reporting it. In the
-- evidence, `erased` lists the attempts, `unanswered` marks one without a result, and a missing `found` means unknown.
--
-- It lists one such attempt for each recorded rule set under which the step may have been claimed, unless the
-- evidence has that set already. These come first, because a second probe reads the last attempt.
CREATE OR REPLACE FUNCTION ledger.add_unconfirmed_attempt(s ledger.step) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    -- If no data had been found so far, that is now unknown.
    evidence jsonb := CASE WHEN s.erasure -> 'found' = 'false' THEN s.erasure - 'found' ELSE s.erasure END;
    recorded jsonb := coalesce(s.erasure -> 'erased', '[]');
    lost jsonb := (
        SELECT jsonb_agg(jsonb_build_object('unanswered', true, 'ruleDigests', used.digests) ORDER BY used.used_until)
        FROM ledger.rule_set used
        WHERE used.target = (SELECT q.target FROM ledger.queue q WHERE q.id = s.queue)
            AND used.used_until > coalesce(s.claimed_at, (SELECT r.submitted_at FROM ledger.request r WHERE r.id = s.request))
            AND NOT recorded @> jsonb_build_array(jsonb_build_object('ruleDigests', used.digests)));
BEGIN
    RETURN CASE WHEN lost IS NULL THEN coalesce(evidence, '{"erased": [{"unanswered": true}]}')
                ELSE coalesce(evidence, '{}') || jsonb_build_object('erased', lost || recorded) END;
END
$$;

-- Records that workers are erasing at a target under a rule set. The record must outlast a failover that loses the
-- claim, so it waits for the quorum, and covers the claims of the next ten seconds.
CREATE OR REPLACE FUNCTION ledger.record_rule_set(target_name text, rule_set text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE set_hash bytea := sha256(convert_to(rule_set, 'UTF8'));
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.rule_set used WHERE used.target = target_name AND used.hash = set_hash AND used.used_until > clock_timestamp()) THEN
        PERFORM ledger.require_quorum_commit();
        INSERT INTO ledger.rule_set (target, hash, digests, used_until) VALUES (target_name, set_hash, rule_set, clock_timestamp() + interval '10 seconds')
        ON CONFLICT (target, hash) DO UPDATE SET used_until = excluded.used_until;
    END IF;
END
$$;

-- Returns the erasure evidence of an unfinished step that is not leased, or null for other operations. If the step's
-- timeline is not the current one, a failover may have lost a claim, so the evidence is marked as uncertain. For a step
-- without recorded attempts, that happens only with `assume_lost_claim`.
--
-- A negated timeline marks a step from before schema version 7, which did not record lost responses. Any attempt makes
-- such a step uncertain, even without a failover.
CREATE OR REPLACE FUNCTION ledger.pending_evidence(s ledger.step, current_timeline integer, assume_lost_claim boolean) RETURNS jsonb STABLE
    RETURN CASE WHEN NOT ledger.is_erasure_queue(s.queue) THEN NULL
                WHEN s.timeline = current_timeline OR s.attempts = 0 AND (s.timeline = -current_timeline OR NOT assume_lost_claim) THEN s.erasure
                ELSE ledger.add_unconfirmed_attempt(s) END;

-- Returns the evidence of what a step in any state has erased or may have erased, or null. It must survive when the
-- step is reset, or ends without a worker.
CREATE OR REPLACE FUNCTION ledger.erasure_evidence(s ledger.step) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Parking has already recorded any lost claim. A manual queue has no claims to lose.
    RETURN CASE WHEN NOT ledger.is_erasure_queue(s.queue) OR s.state = 'parked' THEN s.erasure
                WHEN s.state = 'leased' THEN ledger.add_unconfirmed_attempt(s)
                WHEN s.state <> 'done' THEN ledger.pending_evidence(s, ledger.timeline(),
                    assume_lost_claim => (SELECT NOT q.manual FROM ledger.queue q WHERE q.id = s.queue))
                -- Of a finished step, keep the erasures, but not the fields that say how the step ended.
                WHEN s.evidence ? 'erased' THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at', 'attestation', 'attestedBy']
                WHEN s.evidence @> '{"attestation": "done"}'
                    THEN jsonb_build_object('found', true, 'erased', jsonb_build_array(s.evidence - 'found')) END;
END
$$;

-- Returns the requests whose erasures at the other targets did not finish `settle_seconds` ago or earlier, each with the
-- delay after which to verify `target_name` again. For an unfinished erasure, the delay grows with the request's age,
-- because an outage or a hold can last for months. A settling step has already erased, and must not count, or two
-- caches would wait for each other.
CREATE OR REPLACE FUNCTION worker.settle_delays(requests uuid[], target_name text, settle_seconds double precision)
RETURNS TABLE (request uuid, seconds double precision)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
    SELECT r.id, max(CASE WHEN s.state = 'done' THEN settle_seconds - extract(epoch FROM now() - s.finished_at)
                          ELSE greatest(settle_seconds, least(extract(epoch FROM now() - r.submitted_at) / 10, 600)) END)
    FROM ledger.request r
    JOIN ledger.step s ON s.request = ANY (ARRAY[r.id])
    JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue])
    WHERE r.id = ANY (requests) AND q.operation = 'erase' AND q.target <> target_name AND NOT q.manual AND NOT s.settling
      AND (s.state <> 'done' OR s.finished_at > now() - make_interval(secs => settle_seconds))
    GROUP BY r.id
$$;
