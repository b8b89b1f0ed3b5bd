-- Identity resolution: records the accounts that workers find, and the selection of staff among
-- them. Only workers change a request's identifiers.

-- Returns the evidence of a request's lookup if staff must select among its accounts, or else null.
CREATE OR REPLACE FUNCTION ledger.pending_selection(request_id uuid) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN (SELECT s.evidence FROM ledger.request r JOIN ledger.step s ON s.request = r.id
            WHERE r.id = request_id AND r.selected_accounts IS NULL AND s.evidence @> '{"awaitsSelection": true}' LIMIT 1);
END
$$;

-- Queues a request's finished lookup again, at the target that resolves identities now, and returns
-- whether it did. If no target does, the earlier result stands, unless a selection has yet to be
-- applied. The caller must have locked the request.
CREATE OR REPLACE FUNCTION ledger.repeat_lookup(request_id uuid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE resolver_queue integer := (SELECT min(t.queue) FROM ledger.target t WHERE 'resolve' = ANY (t.operations));
BEGIN
    UPDATE ledger.step s
    SET queue = CASE WHEN resolver_queue IS NULL THEN s.queue ELSE ledger.operation_queue(resolver_queue, 'resolve') END,
        state = 'ready', outcome = NULL, evidence = NULL, finished_at = NULL, rules = NULL, deadline = r.deadline
    FROM ledger.request r, ledger.queue q
    WHERE r.id = request_id AND s.request = request_id AND q.id = s.queue AND q.operation = 'resolve' AND s.outcome = 'applied'
        AND (resolver_queue IS NOT NULL OR NOT ledger.is_retired_queue(q) OR s.evidence ? 'awaitsSelection');
    RETURN FOUND;
END
$$;

-- Repeats the lookup of requests that skipped a target whose rules have changed since, because the
-- new rules may use the address.
CREATE OR REPLACE FUNCTION ledger.recheck_skipped_targets(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    PERFORM ledger.repeat_lookup(s.request) FROM ledger.step s
    WHERE s.request = ANY (request_ids) AND s.evidence ->> 'reason' = 'unresolved'
        AND s.rules <> (SELECT t.rules FROM ledger.queue q JOIN ledger.target t ON t.name = q.target WHERE q.id = s.queue);
END
$$;

-- Repeats the lookup of requests that have waited, because another account may have taken the
-- address meanwhile. The caller must have locked the requests.
CREATE OR REPLACE FUNCTION ledger.recheck_resolutions(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    PERFORM ledger.repeat_lookup(r.id) FROM ledger.request r
    WHERE r.id = ANY (request_ids) AND r.submitted_identifiers IS NOT NULL AND ledger.pending_selection(r.id) IS NULL
        AND EXISTS (SELECT FROM ledger.step p WHERE p.request = r.id AND p.state = 'parked'
                    UNION ALL SELECT WHERE r.state = 'awaiting-approval');
END
$$;

-- Returns those of a claim's steps whose lookup is recent. The others wait for a new lookup, because
-- the address may have changed owners while they were blocked. An opt-out waits only if it can lock an account.
CREATE OR REPLACE FUNCTION ledger.repeat_stale_lookups(steps tid[], target_name text) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    oldest timestamptz := greatest(now() - interval '1 hour', (SELECT t.rules_changed_at FROM ledger.target t WHERE t.name = target_name));
    stale record;
BEGIN
    FOR stale IN
        SELECT s.ctid, s.request FROM ledger.step s
        WHERE s.ctid = ANY (steps) AND NOT s.settling AND EXISTS (
            SELECT FROM ledger.step p WHERE p.request = s.request AND p.outcome = 'applied' AND p.finished_at < greatest(oldest,
                CASE s.last_failure WHEN 'legal-hold' THEN (SELECT max(h.released_at) FROM ledger.legal_hold h) END)
                AND (SELECT q.operation FROM ledger.queue q WHERE q.id = p.queue) = 'resolve' OFFSET 0)
    LOOP
        CONTINUE WHEN (SELECT 'processing' <> ALL (coalesce(r.purposes, '{}')) AND r.kind = 'opt-out' FROM ledger.request r WHERE r.id = stale.request);
        steps := array_remove(steps, stale.ctid);
        -- Others lock the request first, so waiting for it could deadlock. The next claim tries again.
        PERFORM FROM ledger.request r WHERE r.id = stale.request FOR UPDATE SKIP LOCKED;
        IF FOUND AND ledger.repeat_lookup(stale.request) THEN
            -- The other targets' claims no longer see a lookup that they could find stale.
            UPDATE ledger.step s SET state = 'parked', due_at = NULL, erasure = ledger.pending_evidence(s, ledger.timeline(), true)
            WHERE s.request = stale.request AND (s.ctid = stale.ctid OR s.state IN ('ready', 'waiting') AND NOT s.settling)
                AND (SELECT q.operation FROM ledger.queue q WHERE q.id = s.queue) <> 'resolve';
        END IF;
    END LOOP;
    RETURN steps;
END
$$;

-- Returns what earlier lookups recorded for these requests. `shared_hashes` are the search hashes of
-- a request's identifiers that any request has found to be shared.
CREATE OR REPLACE FUNCTION worker.resolution_state(request_ids uuid[])
RETURNS TABLE (id uuid, submitted bytea, candidates bytea, selected_accounts integer[], shared_hashes bytea[], age_seconds bigint,
               restricts_processing boolean, contradicted boolean, resolver_changed boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT r.id, coalesce(r.submitted_identifiers, r.ciphertext), r.candidates, r.selected_accounts,
           ARRAY(SELECT m.search_hash FROM ledger.subject_index m
                 WHERE m.request = r.id AND EXISTS (SELECT FROM ledger.subject_index o WHERE o.search_hash = m.search_hash AND o.shared)),
           extract(epoch FROM now() - r.submitted_at)::bigint, coalesce('processing' = ANY (r.purposes), false),
           coalesce(r.contradicted, false), r.resolver_changed
    FROM ledger.request r WHERE r.id = ANY (request_ids)
$$;

-- Returns another deletion request with the same address that may have left data under the ID of an
-- account that the lookup no longer finds, or null.
--
-- `address` has the search hashes of each identifier that the lookup uses. `account_hashes` are the
-- hashes of the known accounts' identifiers, whose names are `yielded_names`.
CREATE OR REPLACE FUNCTION worker.find_partial_erasure(request_id uuid, address jsonb, yielded_names text[], account_hashes bytea[])
RETURNS uuid
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
BEGIN
    RETURN (
        WITH parts AS (SELECT p.hashes FROM jsonb_to_recordset(address) AS p (hashes bytea[]))
        SELECT o.id
        -- Start with the rarest identifier, because a tenant ID can match most requests.
        FROM unnest(array_remove(ledger.matching_requests((
            SELECT p.hashes FROM parts p
            ORDER BY cardinality(ARRAY(SELECT 1 FROM ledger.subject_index m WHERE m.search_hash = ANY (p.hashes) LIMIT 100)) LIMIT 1)), request_id)) o (id)
        CROSS JOIN LATERAL (
            SELECT e.name, e.hash, e.closed_at FROM ledger.partial_erasure e WHERE e.request = o.id
            UNION ALL
            SELECT n.name, substring(r.hashes FROM 32 * n.i::integer - 31 FOR 32), NULL
            FROM (SELECT * FROM ledger.request q WHERE q.id = o.id OFFSET 0) r, unnest(r.names) WITH ORDINALITY AS n (name, i)
            WHERE r.kind = 'deletion' AND r.state <> 'awaiting-approval'
            OFFSET 0) x
        WHERE x.name = ANY (yielded_names) AND x.hash <> ALL (account_hashes)
            AND ARRAY(SELECT m.search_hash FROM ledger.subject_index m WHERE m.request = o.id) && ALL (SELECT p.hashes FROM parts p)
            -- A later deletion may have erased the rest.
            AND NOT EXISTS (SELECT FROM ledger.erased e WHERE e.hash = x.hash AND e.erased_at > x.closed_at
                                AND NOT EXISTS (SELECT FROM ledger.partial_erasure l WHERE l.request = e.request))
        ORDER BY o.id DESC LIMIT 1);
END
$$;

-- Completes the resolve steps whose lease is still held, and ignores the others. Each element of
-- `results` has the fields of the record below, in which `lane` is the queue.
--
-- The other steps become visible as ready only once the quorum has this commit. That order matters,
-- because an erasure destroys the mapping from the address to the account.
CREATE OR REPLACE FUNCTION worker.finish_resolutions(results jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    result record;
    resolved_ids uuid[] := '{}';
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request r WHERE r.id = ANY (ARRAY(SELECT (e ->> 'request')::uuid FROM jsonb_array_elements(results) e))
    ORDER BY r.id FOR UPDATE;
    FOR result IN
        SELECT * FROM jsonb_to_recordset(results) AS g (
            request uuid, lane integer, lease uuid, evidence jsonb, identifiers bytea, names text[], hashes bytea,
            search_hashes bytea[], folded_hashes bytea[], shared_hashes bytea[], candidates bytea, selected_accounts integer[],
            contradicted boolean, replaced_hashes bytea[])
    LOOP
        UPDATE ledger.step s
        SET state = 'done', outcome = 'applied', lease = NULL, worker = NULL, due_at = NULL, finished_at = now(),
            evidence = result.evidence || CASE WHEN result.evidence ? 'awaitsSelection' AND r.state <> 'awaiting-approval'
                                               THEN '{"approved": true}'::jsonb ELSE '{}' END
        FROM ledger.request r
        WHERE r.id = result.request AND s.request = result.request AND s.queue = result.lane AND s.lease = result.lease;
        CONTINUE WHEN NOT FOUND;
        resolved_ids := resolved_ids || result.request;
        -- `subject` and `content` stay, so that a repeated submission is still recognized.
        UPDATE ledger.request r
        SET submitted_identifiers = coalesce(r.submitted_identifiers, r.ciphertext), ciphertext = result.identifiers, names = result.names,
            folded_hashes = nullif(ARRAY(SELECT unnest(r.folded_hashes || result.folded_hashes) EXCEPT SELECT unnest(result.replaced_hashes)), '{}'),
            hashes = result.hashes, candidates = result.candidates, selected_accounts = result.selected_accounts,
            contradicted = result.contradicted, resolver_changed = false,
            state = CASE WHEN result.evidence ? 'awaitsSelection' THEN 'awaiting-approval' ELSE r.state END
        WHERE r.id = result.request;
        INSERT INTO ledger.subject_index (request, search_hash)
        SELECT result.request, unnest(result.search_hashes)
        EXCEPT SELECT m.request, m.search_hash FROM ledger.subject_index m WHERE m.request = result.request;
        UPDATE ledger.subject_index m SET shared = true WHERE m.request = result.request AND m.search_hash = ANY (result.shared_hashes);
        IF result.replaced_hashes <> '{}' THEN
            -- An opt-out keeps them, because they are in the suppression list already.
            DELETE FROM ledger.subject_index m USING ledger.request r
            WHERE r.id = result.request AND r.kind <> 'opt-out' AND m.request = result.request AND m.search_hash = ANY (result.replaced_hashes);
        END IF;
        -- If an account has appeared since a lookup without a match, the earlier results are void.
        UPDATE ledger.step s
        SET state = 'parked', outcome = NULL, until = NULL, evidence = NULL, finished_at = NULL, rules = NULL,
            lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = ledger.erasure_evidence(s)
        WHERE s.request = result.request AND s.queue <> result.lane AND s.state <> 'parked'
            AND (s.evidence ->> 'reason' = 'unresolved'
                 OR result.evidence ? 'awaitsSelection' AND coalesce(s.outcome, '') NOT IN ('retired', 'excepted'));
    END LOOP;

    PERFORM ledger.add_missing_steps(resolved_ids);
    UPDATE ledger.step s
    SET state = 'done', outcome = 'retired', due_at = NULL, settling = false, erasure = NULL, finished_at = now(),
        rules = (SELECT t.rules FROM ledger.target t WHERE t.name = q.target),
        evidence = coalesce(ledger.erasure_evidence(s), '{}') || '{"reason": "unresolved"}'
    FROM jsonb_to_recordset(results) AS g (request uuid, unresolved_targets text[]), ledger.queue q
    WHERE g.request = ANY (resolved_ids) AND s.request = g.request AND s.state IN ('parked', 'ready', 'waiting')
        AND q.id = s.queue AND q.target = ANY (g.unresolved_targets);
    PERFORM ledger.suppress(resolved_ids);
    PERFORM ledger.advance_requests(resolved_ids);
END
$$;

-- Records which of the candidates belong to the data subject, and approves the request if that is
-- still needed. `positions` is sorted and has no duplicates. Returns one of the results of ledger.apply_action,
-- or `out-of-range` or `only-one`.
CREATE OR REPLACE FUNCTION staff.select_accounts(request_id uuid, actor text, positions integer[]) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    action jsonb := jsonb_build_object('act', 'select-accounts', 'details', jsonb_build_object('accounts', positions));
    lookup jsonb;
    outcome text;
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request r WHERE r.id = request_id FOR UPDATE;
    IF NOT FOUND AND NOT EXISTS (SELECT FROM ledger.closed c WHERE c.id = request_id) THEN
        RETURN 'unknown';
    END IF;
    lookup := ledger.pending_selection(request_id);
    IF lookup IS NULL THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.request_changes(request_id, 0) c WHERE c.entry -> 'details' = action -> 'details')
                    THEN 'already' ELSE 'too-late' END;
    ELSIF (1 <= ALL (positions) AND (lookup ->> 'accounts')::integer >= ALL (positions)) IS NOT TRUE THEN
        RETURN 'out-of-range';
    ELSIF cardinality(positions) > 1 AND lookup ? 'selectOnlyOne' THEN
        RETURN 'only-one';
    END IF;
    UPDATE ledger.request r SET selected_accounts = positions WHERE r.id = request_id;
    -- The approval queues the resolve step again, which applies the selection.
    outcome := CASE WHEN lookup ? 'approved' THEN ledger.approve(request_id) ELSE ledger.apply_action(request_id, actor, '{"act": "approve"}') END;
    IF outcome = 'changed' THEN
        PERFORM ledger.append_audit_entry(request_id, actor, action);
    ELSE
        UPDATE ledger.request r SET selected_accounts = NULL WHERE r.id = request_id;
    END IF;
    RETURN outcome;
END
$$;
