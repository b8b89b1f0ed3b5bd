-- Identity resolution. A lookup is a request's `resolve` step: a worker searches one target for the accounts
-- (candidates) that have the submitted address, such as an email address, and adds their IDs to the request. If the
-- result is ambiguous, staff select among the accounts. Only workers change a request's identifiers.

-- Returns the evidence of a request's lookup if staff have yet to select among the accounts found, or else null.
CREATE OR REPLACE FUNCTION ledger.pending_selection(request_id uuid) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN (SELECT s.evidence FROM ledger.request r JOIN ledger.step s ON s.request = r.id
            WHERE r.id = request_id AND r.selected_accounts IS NULL AND s.evidence @> '{"awaitsSelection": true}' LIMIT 1);
END
$$;

-- Queues a request's finished lookup again, at the target that resolves identities now, and returns whether it did. If
-- the published workflow has no such target, the earlier result stands, unless it awaits a selection, which only a new
-- lookup can apply. The caller must have locked the request.
CREATE OR REPLACE FUNCTION ledger.repeat_lookup(request_id uuid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE resolver_queue integer := (SELECT min(t.queue) FROM ledger.target t WHERE 'resolve' = ANY (t.operations));
BEGIN
    UPDATE ledger.step s
    SET queue = CASE WHEN resolver_queue IS NULL THEN s.queue ELSE ledger.ensure_operation_queue(resolver_queue, 'resolve') END,
        state = 'ready', outcome = NULL, evidence = NULL, finished_at = NULL, rules = NULL, deadline = r.deadline
    FROM ledger.request r, ledger.queue q
    WHERE r.id = request_id AND s.request = request_id AND q.id = s.queue AND q.operation = 'resolve' AND s.outcome = 'applied'
        AND (resolver_queue IS NOT NULL OR NOT ledger.is_retired_queue(q) OR s.evidence ? 'awaitsSelection');
    RETURN FOUND;
END
$$;

-- Repeats the lookup of those requests that skipped a target for lack of an account (reason `unresolved`), if the
-- target's rules have changed since. The new rules may be able to use the address.
CREATE OR REPLACE FUNCTION ledger.recheck_skipped_targets(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    PERFORM ledger.repeat_lookup(s.request) FROM ledger.step s
    WHERE s.request = ANY (request_ids) AND s.evidence ->> 'reason' = 'unresolved'
        AND s.rules <> (SELECT t.rules FROM ledger.queue q JOIN ledger.target t ON t.name = q.target WHERE q.id = s.queue);
END
$$;

-- Repeats the lookup of those requests that have been waiting, with a parked step or for approval, because another
-- account may have taken the address meanwhile. Skips requests that were never resolved (`submitted_identifiers` is
-- null), and those whose accounts staff have yet to select. The caller must have locked the requests.
CREATE OR REPLACE FUNCTION ledger.repeat_lookups_after_wait(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    PERFORM ledger.repeat_lookup(r.id) FROM ledger.request r
    WHERE r.id = ANY (request_ids) AND r.submitted_identifiers IS NOT NULL AND ledger.pending_selection(r.id) IS NULL
        AND EXISTS (SELECT FROM ledger.step s WHERE s.request = r.id AND s.state = 'parked'
                    UNION ALL SELECT WHERE r.state = 'awaiting-approval');
END
$$;

-- Takes the ctids of the locked steps that a claim has picked, and returns those that it may lease. A step with a stale
-- lookup is parked and the lookup repeated, because the address may have changed owners. A lookup is stale if it is
-- older than an hour, than the target's rules or, if a hold blocked the step, than the last release of a hold. A
-- request that was submitted before the workflow had a lookup for its identifiers gets its first one. Exempt are
-- settling steps, which have already erased, and opt-outs that cannot lock an account (no purpose `processing`).
CREATE OR REPLACE FUNCTION ledger.repeat_stale_lookups(steps tid[], target_name text) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    stale_before timestamptz := greatest(now() - interval '1 hour', (SELECT t.rules_changed_at FROM ledger.target t WHERE t.name = target_name));
    resolver ledger.target := (SELECT t FROM ledger.target t WHERE 'resolve' = ANY (t.operations) LIMIT 1);
    stale record;
BEGIN
    FOR stale IN
        SELECT s.ctid, s.request, true AS has_lookup FROM ledger.step s
        WHERE s.ctid = ANY (steps) AND NOT s.settling AND EXISTS (
            SELECT FROM ledger.step lookup WHERE lookup.request = s.request AND lookup.outcome = 'applied' AND lookup.finished_at < greatest(stale_before,
                CASE s.last_failure WHEN 'legal-hold' THEN (SELECT max(h.released_at) FROM ledger.legal_hold h) END)
                AND (SELECT q.operation FROM ledger.queue q WHERE q.id = lookup.queue) = 'resolve' OFFSET 0)
        UNION ALL
        SELECT s.ctid, s.request, false FROM ledger.step s
        WHERE s.ctid = ANY (steps) AND NOT s.settling AND EXISTS (
            SELECT FROM ledger.request r
            WHERE r.id = ANY (ARRAY[s.request]) AND r.submitted_identifiers IS NULL
                AND to_jsonb(r.names) @> ANY (ARRAY(SELECT jsonb_array_elements(resolver.lookup_addresses)))
                AND NOT EXISTS (SELECT FROM ledger.step lookup WHERE lookup.request = r.id
                                    AND (SELECT q.operation FROM ledger.queue q WHERE q.id = lookup.queue) = 'resolve' OFFSET 0) OFFSET 0)
    LOOP
        CONTINUE WHEN (SELECT 'processing' <> ALL (coalesce(r.purposes, '{}')) AND r.kind = 'opt-out' FROM ledger.request r WHERE r.id = stale.request);
        steps := array_remove(steps, stale.ctid);
        -- Others lock the request first, so waiting for it could deadlock. The next claim tries again.
        PERFORM FROM ledger.request r WHERE r.id = stale.request FOR UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        IF stale.has_lookup THEN
            CONTINUE WHEN NOT ledger.repeat_lookup(stale.request);
        ELSE
            INSERT INTO ledger.step (request, queue, state, deadline, received_at)
            SELECT r.id, ledger.ensure_operation_queue(resolver.queue, 'resolve'), 'ready', r.deadline, r.received_at
            FROM ledger.request r WHERE r.id = stale.request ON CONFLICT DO NOTHING;
            CONTINUE WHEN NOT FOUND;
            PERFORM ledger.index_access_requests(ARRAY[stale.request]);
        END IF;
        -- Park the other targets' steps too: the lookup is now unfinished, so their claims would not find it stale.
        UPDATE ledger.step s SET state = 'parked', due_at = NULL, erasure = ledger.pending_evidence(s, ledger.timeline(), assume_lost_claim => true)
        WHERE s.request = stale.request AND (s.ctid = stale.ctid OR s.state IN ('ready', 'waiting') AND NOT s.settling)
            AND (SELECT q.operation FROM ledger.queue q WHERE q.id = s.queue) <> 'resolve';
    END LOOP;
    RETURN steps;
END
$$;

-- Returns what a worker needs to run the lookups of these open requests. Besides columns of ledger.request, these are:
--   submitted             the encrypted identifiers as submitted, before a lookup changed them
--   shared_hashes         the request's search hashes that any request has found to be shared with another account
--   restricts_processing  whether it is an opt-out that can lock an account
CREATE OR REPLACE FUNCTION worker.resolution_state(request_ids uuid[])
RETURNS TABLE (id uuid, submitted bytea, candidates bytea, selected_accounts integer[], shared_hashes bytea[], age_seconds bigint,
               restricts_processing boolean, contradicted boolean, resolver_changed boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT r.id, coalesce(r.submitted_identifiers, r.ciphertext), r.candidates, r.selected_accounts,
           ARRAY(SELECT own.search_hash FROM ledger.subject_index own
                 WHERE own.request = r.id AND EXISTS (SELECT FROM ledger.subject_index any_request WHERE any_request.search_hash = own.search_hash AND any_request.shared)),
           extract(epoch FROM now() - r.submitted_at)::bigint, coalesce('processing' = ANY (r.purposes), false),
           coalesce(r.contradicted, false), r.resolver_changed
    FROM ledger.request r WHERE r.id = ANY (request_ids)
$$;

-- Returns the newest other deletion request with the same address that may have left data under the ID of an account
-- that the lookup no longer finds, or null.
--   address         [{"hashes": [...]}], the search hashes of each identifier of the address; all must match
--   yielded_names   the names of the identifiers that a lookup yields, such as a user ID
--   account_hashes  the exact hashes of the identifiers of the accounts that this request's lookups have found
CREATE OR REPLACE FUNCTION worker.find_partial_erasure(request_id uuid, address jsonb, yielded_names text[], account_hashes bytea[])
RETURNS uuid
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
BEGIN
    RETURN (
        WITH address_parts AS (SELECT part.hashes FROM jsonb_to_recordset(address) AS part (hashes bytea[]))
        SELECT other.id
        -- Start with the rarest identifier, because a tenant ID can match most requests.
        FROM unnest(array_remove(ledger.matching_requests((
            SELECT part.hashes FROM address_parts part
            ORDER BY cardinality(ARRAY(SELECT 1 FROM ledger.subject_index indexed WHERE indexed.search_hash = ANY (part.hashes) LIMIT 100)) LIMIT 1)), request_id)) other (id)
        -- The other request's identifiers, if it closed as a partial erasure, or is an approved deletion in progress.
        CROSS JOIN LATERAL (
            SELECT e.name, e.hash, e.closed_at FROM ledger.partial_erasure e WHERE e.request = other.id
            UNION ALL
            SELECT n.name, substring(r.hashes FROM 32 * n.i::integer - 31 FOR 32), NULL
            FROM (SELECT * FROM ledger.request open_request WHERE open_request.id = other.id OFFSET 0) r, unnest(r.names) WITH ORDINALITY AS n (name, i)
            WHERE r.kind = 'deletion' AND r.state <> 'awaiting-approval'
            OFFSET 0) identifier
        WHERE identifier.name = ANY (yielded_names) AND identifier.hash <> ALL (account_hashes)
            AND ARRAY(SELECT indexed.search_hash FROM ledger.subject_index indexed WHERE indexed.request = other.id) && ALL (SELECT part.hashes FROM address_parts part)
            -- A later deletion may have erased the rest.
            AND NOT EXISTS (SELECT FROM ledger.erased e WHERE e.hash = identifier.hash AND e.erased_at > identifier.closed_at
                                AND NOT EXISTS (SELECT FROM ledger.partial_erasure also_partial WHERE also_partial.request = e.request))
        ORDER BY other.id DESC LIMIT 1);
END
$$;

-- Stores the results of lookups, and advances their requests. Ignores a result whose lease was lost. Each element of
-- `results` names a step (`lane` is its queue), and has its evidence, new values for the request's columns, and:
--   search_hashes       the hashes to add to ledger.subject_index
--   shared_hashes       those of identifiers that another account has
--   replaced_hashes     those of a submitted ID that turned out not to be the data subject's
--   unresolved_targets  the targets to skip, because they need an identifier that the lookup did not find
-- The other steps become visible as ready only once the quorum has this commit. That order matters, because an erasure
-- destroys the mapping from the address to the account.
CREATE OR REPLACE FUNCTION worker.finish_resolutions(results jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    result record;
    resolved_ids uuid[] := '{}';
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request r WHERE r.id = ANY (ARRAY(SELECT (element ->> 'request')::uuid FROM jsonb_array_elements(results) element))
    ORDER BY r.id FOR UPDATE;
    FOR result IN
        SELECT * FROM jsonb_to_recordset(results) AS reported (
            request uuid, lane integer, lease uuid, evidence jsonb, identifiers bytea, names text[], hashes bytea,
            search_hashes bytea[], folded_hashes bytea[], shared_hashes bytea[], candidates bytea, selected_accounts integer[],
            contradicted boolean, resolver_changed boolean, replaced_hashes bytea[], subject_keys bytea[])
    LOOP
        UPDATE ledger.step s
        SET state = 'done', outcome = 'applied', lease = NULL, worker = NULL, due_at = NULL, finished_at = now(),
            -- A selection puts the request back into `awaiting-approval`, so remember an earlier approval.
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
            hashes = result.hashes, subject_keys = result.subject_keys, candidates = result.candidates, selected_accounts = result.selected_accounts,
            contradicted = result.contradicted, resolver_changed = coalesce(result.resolver_changed, false),
            state = CASE WHEN result.evidence ? 'awaitsSelection' THEN 'awaiting-approval' ELSE r.state END
        WHERE r.id = result.request;
        INSERT INTO ledger.subject_index (request, search_hash)
        SELECT result.request, unnest(result.search_hashes)
        EXCEPT SELECT indexed.request, indexed.search_hash FROM ledger.subject_index indexed WHERE indexed.request = result.request;
        UPDATE ledger.subject_index indexed SET shared = true WHERE indexed.request = result.request AND indexed.search_hash = ANY (result.shared_hashes);
        IF result.replaced_hashes <> '{}' THEN
            -- An opt-out keeps them, because they are in the suppression list already.
            DELETE FROM ledger.subject_index indexed USING ledger.request r
            WHERE r.id = result.request AND r.kind <> 'opt-out' AND indexed.request = result.request AND indexed.search_hash = ANY (result.replaced_hashes);
        END IF;
        -- Reset the steps that an earlier lookup skipped. A pending selection also voids the other steps' results.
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
    FROM jsonb_to_recordset(results) AS reported (request uuid, unresolved_targets text[]), ledger.queue q
    WHERE reported.request = ANY (resolved_ids) AND s.request = reported.request AND s.state IN ('parked', 'ready', 'waiting')
        AND q.id = s.queue AND q.target = ANY (reported.unresolved_targets);
    PERFORM ledger.suppress_opt_outs(resolved_ids);
    PERFORM ledger.index_access_requests(resolved_ids);
    PERFORM ledger.advance_requests(resolved_ids);
    -- A selection can show that an access request is another data subject's.
    PERFORM ledger.resume_deletions(resolved_ids);
END
$$;

-- Records which candidate accounts belong to the data subject, and approves the request if that is still needed.
-- `positions` are 1-based indexes into the candidates, sorted and distinct. Returns `changed`, or else:
--   unknown       the request does not exist
--   already       the same selection was recorded before
--   too-late      no selection is pending
--   out-of-range  a position is not that of a candidate
--   only-one      the candidates cannot be processed in one request
--   own           `actor` may not approve this request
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
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.request_changes(request_id, after_entry => 0) c WHERE c.entry -> 'details' = action -> 'details')
                    THEN 'already' ELSE 'too-late' END;
    ELSIF (1 <= ALL (positions) AND (lookup ->> 'accounts')::integer >= ALL (positions)) IS NOT TRUE THEN
        RETURN 'out-of-range';
    ELSIF cardinality(positions) > 1 AND lookup ? 'selectOnlyOne' THEN
        RETURN 'only-one';
    END IF;
    UPDATE ledger.request r SET selected_accounts = positions WHERE r.id = request_id;
    -- Approving repeats the lookup, which applies the selection. An earlier approval is not checked or audited again.
    outcome := CASE WHEN lookup ? 'approved' THEN ledger.approve(request_id) ELSE ledger.apply_action(request_id, actor, '{"act": "approve"}') END;
    IF outcome = 'changed' THEN
        PERFORM ledger.append_audit_entry(request_id, actor, action);
    ELSE
        UPDATE ledger.request r SET selected_accounts = NULL WHERE r.id = request_id;
    END IF;
    RETURN outcome;
END
$$;
