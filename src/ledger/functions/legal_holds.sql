-- Legal holds, which suspend the erasure of a data subject.
--
-- worker.claim_steps enforces holds, however a step became ready. It shares an advisory lock that placing and releasing
-- take exclusively, so a claim either precedes a hold, which then reports it, or sees the hold. Parking a step earlier
-- only keeps it out of the queue and shows why it waits.
--
-- Workers also keep other requests from erasing a held data subject's rows.

-- Returns whether any legal hold is active.
CREATE OR REPLACE FUNCTION ledger.has_legal_holds() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.legal_hold h WHERE h.released_at IS NULL);
END
$$;

-- Returns whether a deletion request currently waits for a legal hold, rather than for approval or anything else.
CREATE OR REPLACE FUNCTION ledger.is_on_hold(r ledger.request) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN r.kind = 'deletion' AND ledger.has_legal_holds() AND ledger.waiting_for(r) IS NOT DISTINCT FROM 'hold';
END
$$;

-- Returns the IDs of the active holds that share an identifier with a request, and do not exclude the target.
CREATE OR REPLACE FUNCTION ledger.covering_holds(request_id uuid, target_name text) RETURNS uuid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = on AS $$
BEGIN
    RETURN ARRAY(
        SELECT matched.id FROM (
            SELECT h.id, h.released_at, h.excluded_targets FROM ledger.legal_hold h
            WHERE h.hashes && (ARRAY(SELECT i.search_hash FROM ledger.subject_index i WHERE i.request = request_id)
                               || (SELECT r.folded_hashes FROM ledger.request r WHERE r.id = request_id))
            -- OFFSET 0 leaves the planner only the index on the hashes.
            OFFSET 0) matched
        WHERE matched.released_at IS NULL AND target_name <> ALL (matched.excluded_targets));
END
$$;

-- Returns whether a target is covered by a hold that has lost a key. If its hash key was replaced, it could apply to any
-- request, and if workers cannot read its identifiers, to any row. Unlike `<>`, the two ranges use the index.
CREATE OR REPLACE FUNCTION ledger.has_unmatchable_hold(target_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE current_key bytea := (SELECT s.key_fingerprint FROM ledger.suppression_state s WHERE s.singleton);
BEGIN
    RETURN EXISTS (
        SELECT FROM (SELECT h.excluded_targets FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.key_fingerprint < current_key
                     UNION ALL
                     SELECT h.excluded_targets FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.key_fingerprint > current_key
                     UNION ALL
                     SELECT h.excluded_targets FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.spellings IS NULL) unmatchable
        WHERE target_name <> ALL (unmatchable.excluded_targets));
END
$$;

-- Returns the `reason` and `detail` of why no request may erase data at a target, or null. Each cause is a hold that
-- cannot be matched to requests: it is missing, a key is lost, its account has not been looked up yet, or it lacks an
-- identifier of a manual target. Status reports pass `min_age` to ignore a pending lookup for younger holds.
CREATE OR REPLACE FUNCTION ledger.hold_suspension(target_name text, min_age interval DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF ledger.are_holds_missing() THEN
        RETURN jsonb_build_object('reason', 'holds-missing', 'detail',
            'erasures are suspended because the ledger lacks legal holds that may apply, or a rule is invalid; see the workflow''s Ready condition in each cluster');
    ELSIF ledger.has_unmatchable_hold(target_name) THEN
        RETURN jsonb_build_object('reason', 'hold-key-lost', 'detail',
            'erasures are suspended because a key of a legal hold was lost; if this lasts for more than five minutes, '
            || 'place each hold again that is unmatchable or protects no rows, and then release the original');
    ELSIF EXISTS (SELECT FROM ledger.unresolved_holds() h
                  WHERE target_name <> ALL (h.excluded_targets) AND (min_age IS NULL OR h.placed_at < now() - min_age)) THEN
        RETURN jsonb_build_object('reason', 'hold-unresolved', 'detail',
            'erasures are suspended because no worker has looked up the account of a new legal hold; check the target of spec.resolve, '
            || 'any restored copy of its store, and the logs of its workers');
    ELSIF EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.task_identifiers IS NOT NULL) THEN
        -- Workers check this for all other targets, against the rules that they apply.
        RETURN (
            SELECT jsonb_build_object('reason', 'hold-incomplete', 'detail', format(
                'erasures are suspended because the legal hold %s lacks %s, by which staff erase; place the hold again with that '
                'identifier, or as incomplete if the data subject has none, and then release the original', h.id, needed.name))
            FROM ledger.target t CROSS JOIN unnest(t.task_identifiers) needed (name) JOIN ledger.legal_hold h
                ON NOT coalesce(h.names || h.waived_names, '{}')
                    && (needed.name || ARRAY(SELECT n.name FROM ledger.identifier_name n WHERE n.renamed_to = needed.name))
            WHERE t.name = target_name AND h.released_at IS NULL AND target_name <> ALL (h.excluded_targets) ORDER BY h.id, needed.name LIMIT 1);
    END IF;
    RETURN NULL;
END
$$;

-- Returns whether a gateway has reported that legal holds may be missing from this ledger, for example because it
-- replaced the ledger that stored them. All erasures are then suspended.
CREATE OR REPLACE FUNCTION ledger.are_holds_missing() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.suppression_state s WHERE s.singleton AND s.holds_missing_at IS NOT NULL);
END
$$;

-- Records whether legal holds may be missing from this ledger, which suspends all erasures. Gateways call this at least
-- once a minute. Each cluster decides by itself, so with several, a report is cleared only after two minutes.
CREATE OR REPLACE FUNCTION gateway.report_missing_holds(are_missing boolean) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    UPDATE ledger.suppression_state SET holds_missing_at = CASE WHEN are_missing THEN now() END
    WHERE are_missing OR holds_missing_at < now() - CASE WHEN ledger.is_multi_cluster() THEN interval '2 minutes' ELSE '0' END
$$;

-- Adds to ledger.subject_index those of a request's folded hashes (of normalized forms of its identifiers) that one of
-- these holds has, so that a search by the hold's hashes finds the request, for example on release.
CREATE OR REPLACE FUNCTION ledger.index_folded_hashes(request_id uuid, hold_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    INSERT INTO ledger.subject_index (request, search_hash)
    SELECT r.id, unnest(r.folded_hashes) FROM ledger.request r WHERE r.id = request_id
    INTERSECT SELECT request_id, unnest(h.hashes) FROM ledger.legal_hold h WHERE h.id = ANY (hold_ids)
    EXCEPT SELECT i.request, i.search_hash FROM ledger.subject_index i WHERE i.request = request_id;
END
$$;

-- Returns the open and closed requests of any kind that have one of these search hashes.
CREATE OR REPLACE FUNCTION ledger.matching_requests(hashes bytea[]) RETURNS uuid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN ARRAY(SELECT DISTINCT matched.request FROM (SELECT i.request FROM ledger.subject_index i WHERE i.search_hash = ANY (hashes) OFFSET 0) matched);
END
$$;

-- Returns those of the requests that a hold matches which can be its data subjects'. The others have only a part of a
-- composite key, such as the tenant, and further values. This is for reports: the hold delays them all.
CREATE OR REPLACE FUNCTION ledger.held_subject_requests(h ledger.legal_hold) RETURNS uuid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    part_hashes bytea[] := ARRAY(SELECT hash::bytea FROM jsonb_array_elements_text(jsonb_path_query_array(h.key_parts, '$[*][*][*]')) hash);
    other_hashes bytea[] := ARRAY(SELECT unnest(h.hashes) EXCEPT SELECT unnest(part_hashes));
BEGIN
    RETURN ARRAY(
        SELECT matched.id FROM unnest(ledger.matching_requests(h.hashes)) matched (id)
        CROSS JOIN LATERAL (SELECT array_agg(i.search_hash) FROM ledger.subject_index i WHERE i.request = matched.id) own (hashes)
        WHERE own.hashes && other_hashes OR own.hashes <@ h.hashes OR EXISTS (
            SELECT FROM jsonb_array_elements(h.key_parts) parts
            WHERE NOT EXISTS (SELECT FROM jsonb_array_elements(parts) part
                              WHERE NOT own.hashes && ARRAY(SELECT hash::bytea FROM jsonb_array_elements_text(part) hash))));
END
$$;

-- Returns a superset of the requests for which ledger.is_on_hold is true. Starts from the holds rather than from the
-- parked steps, because the steps of all unapproved requests are parked too.
CREATE OR REPLACE FUNCTION ledger.hold_candidates() RETURNS SETOF uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT unnest(ledger.matching_requests(ARRAY(SELECT unnest(h.hashes) FROM ledger.legal_hold h WHERE h.released_at IS NULL)))
    UNION
    SELECT s.request FROM ledger.step s WHERE s.state = 'waiting' AND s.last_failure = 'legal-hold'
$$;

-- Locks the active holds that cover a request at a target. Returns whether it locked any, in which case the caller must
-- park the erasure step. A release then waits for the caller's commit, and finds the step. Waiting for a release that
-- has already begun could deadlock, so that hold is skipped: the step becomes ready, and the claim decides.
CREATE OR REPLACE FUNCTION ledger.lock_covering_holds(request_id uuid, target_name text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE hold_ids uuid[] := CASE WHEN ledger.has_legal_holds() THEN ledger.covering_holds(request_id, target_name) ELSE '{}' END;
BEGIN
    IF hold_ids = '{}' THEN
        RETURN false;
    END IF;
    PERFORM ledger.index_folded_hashes(request_id, hold_ids);
    RETURN true IN (SELECT h.released_at IS NULL FROM ledger.legal_hold h WHERE h.id = ANY (hold_ids) FOR KEY SHARE SKIP LOCKED);
END
$$;

-- Takes the ctids of erasure steps that the caller has locked. Parks those that a hold covers, and returns the others.
CREATE OR REPLACE FUNCTION ledger.park_held_steps(steps tid[]) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE step record;
BEGIN
    FOR step IN
        SELECT s.ctid, s.request, q.manual, ledger.covering_holds(s.request, q.target) AS hold_ids
        FROM ledger.step s JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue]) WHERE s.ctid = ANY (steps)
    LOOP
        CONTINUE WHEN step.hold_ids = '{}';
        PERFORM ledger.index_folded_hashes(step.request, step.hold_ids);
        -- Record now that a failover may have lost a claim, because resuming resets the timeline.
        UPDATE ledger.step s
        SET state = 'parked', due_at = NULL, failures = 0, last_failure = NULL, detail = NULL,
            erasure = ledger.pending_evidence(s, ledger.timeline(), assume_lost_claim => NOT step.manual)
        WHERE s.ctid = step.ctid;
        steps := array_remove(steps, step.ctid);
    END LOOP;
    RETURN steps;
END
$$;

-- Takes the ctids of a claim's locked erasure steps, parks those under a hold, and returns the others. If all erasures
-- at the target are suspended, returns none, and records the cause as the failure of the target's queues.
CREATE OR REPLACE FUNCTION ledger.enforce_holds(steps tid[], target_name text) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF ledger.hold_suspension(target_name) IS NULL THEN
        RETURN ledger.park_held_steps(steps);
    END IF;
    -- A short wait for a hold's lookup is no failure. To save WAL, renew a failure only when it is about to expire.
    UPDATE ledger.queue q SET failure = cause ->> 'reason', detail = cause ->> 'detail', failure_expires_at = now() + interval '20 seconds'
    FROM ledger.hold_suspension(target_name, min_age => '1 minute') cause
    WHERE cause IS NOT NULL AND q.target = target_name AND q.operation = 'erase' AND coalesce(q.failure_expires_at < now() + interval '10 seconds', true);
    RETURN '{}';
END
$$;

-- Lists the erasure steps that a hold covers, of the latest 100 matching deletions, as {request, target, status}:
--   pending   no worker has erased data
--   started   a worker is erasing data or may have done so, or the task was offered to staff
--   finished  the erasure is complete
--   retained  the request was denied or has an exception, or the target was skipped
-- Of the requests of other data subjects, it lists only the pending steps, which the hold delays.
CREATE OR REPLACE FUNCTION ledger.covered_erasures(h ledger.legal_hold) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE own_ids uuid[] := ledger.held_subject_requests(h);
BEGIN
    RETURN (
        SELECT coalesce(jsonb_agg(to_jsonb(covered) ORDER BY covered.request DESC, covered.target), '[]')
        FROM (SELECT id FROM unnest(ledger.matching_requests(h.hashes)) candidate (id)
              WHERE 'deletion' IN ((SELECT r.kind FROM ledger.request r WHERE r.id = candidate.id), (SELECT c.kind FROM ledger.closed c WHERE c.id = candidate.id))
              ORDER BY id = ANY (own_ids) DESC, id DESC LIMIT 100) matched CROSS JOIN LATERAL (
            SELECT s.request, q.target, CASE
                WHEN s.outcome IN ('excepted', 'retired') THEN CASE WHEN s.evidence ? 'erased' THEN 'started' ELSE 'retained' END
                WHEN s.state = 'done' THEN 'finished'
                WHEN s.state = 'leased' OR s.settling OR s.erasure IS NOT NULL OR q.manual AND (
                    SELECT r.state = 'open' AND r.submitted_at < h.placed_at FROM ledger.request r WHERE r.id = matched.id) THEN 'started'
                ELSE 'pending' END AS status
            FROM ledger.step s JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue]) WHERE s.request = matched.id AND q.operation = 'erase'
            UNION ALL
            SELECT c.id, s ->> 'target', CASE
                WHEN s ->> 'last_failure' = 'failover' THEN 'started'
                WHEN c.state = 'withdrawn' OR s #>> '{outcome,outcome}' IN ('excepted', 'retired')
                    THEN CASE WHEN s -> 'evidence' ? 'erased' THEN 'started' ELSE 'retained' END
                WHEN s ? 'outcome' THEN 'finished' WHEN s -> 'attempts' <> '0' THEN 'started' ELSE 'retained' END
            -- Only erasure steps lack `operation`. A withdrawn request counts only if it was denied or may have erased data.
            FROM ledger.closed c CROSS JOIN jsonb_array_elements(c.steps) s
            WHERE c.id = matched.id AND NOT s ? 'operation' AND (c.state <> 'withdrawn' OR c.decision IS NOT NULL OR s ->> 'last_failure' = 'failover')
            OFFSET 0) covered
        WHERE covered.target <> ALL (h.excluded_targets) AND (covered.request = ANY (own_ids) OR covered.status = 'pending'));
END
$$;

-- Returns the hold `hold_id` with its erasures or, if that is null, a page of the active holds by review date, after
-- the hold `after_id` (null for the first page). `reference` is the encrypted case reference. In `hold_view`,
-- `unmatchable` means that the hash key has changed, and `protects_rows` that workers can read the identifiers.
CREATE OR REPLACE FUNCTION staff.legal_holds(hold_id uuid, after_id uuid, max_rows integer)
RETURNS TABLE (epoch date, wrapped_key bytea, reference bytea, hold_view jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT h.epoch, h.wrapped_key, h.reference, jsonb_build_object(
        'id', h.id, 'basis', h.basis, 'excluded_targets', h.excluded_targets, 'review_by', h.review_by, 'placed_at', h.placed_at,
        'placed_by', h.placed_by, 'released_at', h.released_at, 'awaits_decision', h.awaits_decision IS TRUE,
        'unmatchable', h.released_at IS NULL AND EXISTS (SELECT FROM ledger.suppression_state s WHERE s.key_fingerprint <> h.key_fingerprint),
        'protects_rows', h.spellings IS NOT NULL, 'erasures', CASE h.id WHEN hold_id THEN ledger.covered_erasures(h) END)
    FROM ledger.legal_hold h
    WHERE h.id = ANY (hold_id || ARRAY(
        SELECT active.id FROM ledger.legal_hold active
        WHERE hold_id IS NULL AND active.released_at IS NULL
            AND ((active.review_by, active.id) > (SELECT previous.review_by, previous.id FROM ledger.legal_hold previous WHERE previous.id = after_id)) IS NOT FALSE
        ORDER BY active.review_by, active.id LIMIT max_rows))
    ORDER BY h.review_by, h.id
$$;

-- Counts the active holds whose review date has come.
CREATE OR REPLACE FUNCTION ledger.count_due_holds() RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT count(*) FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.review_by <= (now() AT TIME ZONE 'UTC')::date
$$;

-- Parks the erasure steps and manual tasks that a new or extended hold covers. The caller has the advisory lock.
CREATE OR REPLACE FUNCTION ledger.park_matching_requests(h ledger.legal_hold) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE request_ids uuid[];
BEGIN
    PERFORM ledger.index_folded_hashes(r.id, ARRAY[h.id]) FROM ledger.request r WHERE r.folded_hashes && h.hashes AND r.kind = 'deletion';
    request_ids := ledger.matching_requests(h.hashes);
    PERFORM FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.id FOR UPDATE;
    -- Locking first gives the next statement the latest row versions.
    PERFORM FROM ledger.step s WHERE s.request = ANY (request_ids) AND s.lease IS NULL FOR UPDATE;
    -- A settling step keeps its delay. The claim parks it afterward.
    PERFORM ledger.park_held_steps(ARRAY(
        SELECT s.ctid FROM ledger.step s
        WHERE s.request = ANY (request_ids) AND ledger.is_erasure_queue(s.queue) AND s.state IN ('ready', 'waiting') AND NOT s.settling));
END
$$;

-- Places a hold, whose columns are in `fields`, and parks the erasures that it covers. Returns changed, already (the
-- same hold is active) or hold-id-reused (the ID belongs to a different or released hold).
CREATE OR REPLACE FUNCTION staff.place_hold(fields jsonb, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE h ledger.legal_hold := jsonb_populate_record(NULL::ledger.legal_hold, fields);
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold'));
    SELECT clock_timestamp(), now(), actor, NULL INTO h.placed_at, h.wrapped_at, h.placed_by, h.released_at;
    h.waived_names := coalesce(h.waived_names, ARRAY(SELECT n.name FROM ledger.identifier_name n ORDER BY 1));
    INSERT INTO ledger.legal_hold SELECT h.* ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN (SELECT CASE WHEN existing.content = h.content AND existing.released_at IS NULL THEN 'already' ELSE 'hold-id-reused' END
                FROM ledger.legal_hold existing WHERE existing.id = h.id);
    END IF;
    PERFORM ledger.park_matching_requests(h);
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object(
        'act', 'place-hold', 'details', jsonb_build_object(
        'hold', h.id, 'basis', h.basis, 'reviewBy', h.review_by, 'excludedTargets', nullif(array_to_string(h.excluded_targets, ', '), ''))));
    RETURN 'changed';
END
$$;

-- Records that a hold is still needed, with the date of its next review. Returns changed, already (it has that date),
-- hold-released or unknown.
CREATE OR REPLACE FUNCTION staff.review_hold(hold_id uuid, actor text, next_review date) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.legal_hold h SET review_by = next_review WHERE h.id = hold_id AND h.released_at IS NULL AND h.review_by <> next_review;
    IF NOT FOUND THEN
        RETURN coalesce((SELECT CASE WHEN h.released_at IS NULL THEN 'already' ELSE 'hold-released' END
                         FROM ledger.legal_hold h WHERE h.id = hold_id), 'unknown');
    END IF;
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object(
        'act', 'review-hold', 'details', jsonb_build_object('hold', hold_id, 'reviewBy', next_review)));
    RETURN 'changed';
END
$$;

-- Releases a hold, and resumes the erasures that no other hold covers. Returns changed, already or unknown.
CREATE OR REPLACE FUNCTION staff.release_hold(hold_id uuid, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    h ledger.legal_hold;
    request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold'));
    -- Waits for transactions that are parking a step under this hold (ledger.lock_covering_holds).
    SELECT * INTO h FROM ledger.legal_hold stored WHERE stored.id = hold_id FOR UPDATE;
    IF NOT FOUND OR h.released_at IS NOT NULL THEN
        RETURN CASE WHEN FOUND THEN 'already' ELSE 'unknown' END;
    END IF;
    UPDATE ledger.legal_hold stored SET released_at = now(), epoch = NULL, wrapped_key = NULL, spellings = NULL, reference = NULL WHERE stored.id = hold_id;
    request_ids := ledger.matching_requests(h.hashes);
    PERFORM FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.id FOR UPDATE;
    -- If an exception retained data, staff must now decide about that data, and need the identifiers to do so.
    IF ledger.has_excepted_erasure(h) THEN
        UPDATE ledger.legal_hold stored SET awaits_decision = true WHERE stored.id = hold_id;
        INSERT INTO ledger.closed_case (id, epoch, wrapped_key, wrapped_at, spellings)
        SELECT h.id, h.epoch, h.wrapped_key, h.wrapped_at, h.spellings WHERE h.spellings IS NOT NULL;
    END IF;
    request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (request_ids) AND ledger.waiting_for(r) = 'hold');
    PERFORM ledger.repeat_lookups_after_wait(request_ids);
    PERFORM ledger.advance_requests(request_ids);
    -- Retry every erasure that waits for held rows, because a step does not record which hold protects them.
    UPDATE ledger.step s SET due_at = now() WHERE s.ctid = ANY (ARRAY(
        SELECT waiting.ctid FROM ledger.queue q JOIN ledger.step waiting ON waiting.queue = q.id
        WHERE q.operation = 'erase' AND waiting.state = 'waiting' AND ledger.awaits_held_rows(waiting) FOR UPDATE OF waiting SKIP LOCKED));
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object(
        'act', 'release-hold', 'details', jsonb_build_object('hold', hold_id)));
    RETURN 'changed';
END
$$;

-- Returns whether a step waits because its erasure would change rows that a hold protects.
CREATE OR REPLACE FUNCTION ledger.awaits_held_rows(s ledger.step) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN s.state = 'waiting' AND NOT s.settling AND s.last_failure IS NOT DISTINCT FROM 'legal-hold';
END
$$;

-- Returns the encrypted identifiers of the active holds that cover a target, whose rows no erasure may change.
CREATE OR REPLACE FUNCTION worker.held_subjects(target_name text) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings FROM ledger.legal_hold h
    WHERE h.released_at IS NULL AND h.spellings IS NOT NULL AND target_name <> ALL (h.excluded_targets)
$$;

-- Returns the names of the identifiers that a hold may lack.
CREATE OR REPLACE FUNCTION worker.waived_names(hold_id uuid) RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT coalesce((SELECT h.waived_names FROM ledger.legal_hold h WHERE h.id = hold_id), '{}')
$$;

-- Returns the active holds whose accounts no worker has looked up, if the workflow resolves identities. A lookup needs
-- the encrypted identifiers (`spellings`), which only active holds have.
CREATE OR REPLACE FUNCTION ledger.unresolved_holds() RETURNS SETOF ledger.legal_hold
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF EXISTS (SELECT FROM ledger.target t WHERE 'resolve' = ANY (t.operations)) THEN
        RETURN QUERY SELECT * FROM ledger.legal_hold h WHERE h.resolved_at IS NULL AND h.spellings IS NOT NULL;
    END IF;
END
$$;

-- Returns the encrypted identifiers (`spellings`, which only active holds have) of up to 200 holds whose accounts are
-- due for a lookup: first those that never had one (`is_new`), then those whose last is over five minutes old.
CREATE OR REPLACE FUNCTION worker.unresolved_holds() RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea, is_new boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings, h.resolved_at IS NULL FROM ledger.legal_hold h
    WHERE h.spellings IS NOT NULL AND (h.resolved_at IS NULL OR h.resolved_at < now() - interval '5 minutes')
    ORDER BY h.resolved_at NULLS FIRST LIMIT 200
$$;

-- Returns the encrypted identifiers of up to 50 open deletions that match a hold and have resolved to an account. If
-- one has already erased that account, a new hold can learn the account's ID only from the request.
CREATE OR REPLACE FUNCTION worker.held_deletions(hold_id uuid) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, identifiers bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT r.id, r.epoch, r.wrapped_key, r.ciphertext
    FROM ledger.legal_hold h CROSS JOIN unnest(ledger.matching_requests(h.hashes)) matched (id)
    CROSS JOIN LATERAL (SELECT * FROM ledger.request req WHERE req.id = matched.id OFFSET 0) r
    WHERE h.id = hold_id AND r.kind = 'deletion' AND r.selected_accounts <> '{}' LIMIT 50
$$;

-- Records the account lookups of holds. A result that found further identifiers has the new `spellings` and the added
-- `hashes`: it extends the hold and parks the erasures now covered, which needs the advisory lock. A result is ignored
-- unless the hold still has the `old_spellings` that the worker read, and the worker's hash key.
CREATE OR REPLACE FUNCTION worker.resolve_holds(results jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE result record;
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold')) WHERE results @? '$[*].hashes[*]';
    FOR result IN
        SELECT * FROM jsonb_to_recordset(results) AS given (id uuid, old_spellings bytea, spellings bytea, hashes bytea[], key_fingerprint bytea, names text[],
                                                            key_parts jsonb)
        ORDER BY id
    LOOP
        UPDATE ledger.legal_hold h SET resolved_at = now(), spellings = coalesce(result.spellings, h.spellings), hashes = h.hashes || result.hashes,
                                       names = coalesce(result.names, h.names), key_parts = result.key_parts
        WHERE h.id = result.id AND h.spellings = result.old_spellings AND h.key_fingerprint = result.key_fingerprint;
        IF FOUND AND result.spellings IS NOT NULL THEN
            PERFORM ledger.park_matching_requests(h) FROM ledger.legal_hold h WHERE h.id = result.id;
            PERFORM ledger.append_audit_entry(request_id => NULL, actor => NULL, action => jsonb_build_object(
                'act', 'extend-hold', 'details', jsonb_build_object('hold', result.id)));
        END IF;
    END LOOP;
END
$$;

-- Returns a digest of the holds that cover a target, or null if none does. Workers reload the holds when it changes. It
-- includes each ciphertext's last 16 bytes, the authentication tag, which changes if the hold is extended. The function
-- is volatile so that it sees each hold that precedes a claim in the same statement.
CREATE OR REPLACE FUNCTION worker.held_subjects_digest(target_name text) RETURNS text
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF NOT ledger.has_legal_holds() THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT encode(sha256(string_agg(uuid_send(h.id) || substring(h.spellings FROM length(h.spellings) - 15), '' ORDER BY h.id)), 'hex')
            FROM worker.held_subjects(target_name) h);
END
$$;

-- Logs a user's access to a hold's identifiers. Returns the audit entry's ID as a ticket for staff.hold_identifiers, -1
-- if the user is rate-limited, or null if the identifiers no longer exist.
CREATE OR REPLACE FUNCTION staff.log_hold_access(hold_id uuid, actor text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF NOT EXISTS (SELECT FROM ledger.identifiers_of_hold(hold_id)) THEN
        RETURN NULL;
    ELSIF ledger.is_rate_limited(actor) THEN
        RETURN -1;
    END IF;
    RETURN ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object(
        'act', 'look', 'details', jsonb_build_object('hold', hold_id)));
END
$$;

-- Exchanges a ticket of staff.log_hold_access for the hold's encrypted identifiers. Returns no row if the ticket is
-- over a minute old, or from this transaction, which could roll back the audit entry after reading them.
CREATE OR REPLACE FUNCTION staff.hold_identifiers(ticket bigint) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings
    FROM ledger.audit_entry e CROSS JOIN ledger.identifiers_of_hold((e.entry::jsonb #>> '{details,hold}')::uuid) h
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = 'look' AND e.at > clock_timestamp() - interval '1 minute'
        AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned()
$$;
