-- Legal holds, which suspend the erasure of a data subject, and exceptions, which waive one
-- request's erasure at a target.
--
-- worker.claim_steps enforces holds, however a step became ready. It shares an advisory lock that placing
-- and releasing take exclusively, so a claim either precedes a hold, which then reports it, or sees
-- the hold. Parking a step earlier only keeps it out of the queue and shows why it waits.
--
-- Workers also keep other requests from erasing a held data subject's rows.

CREATE OR REPLACE FUNCTION ledger.has_legal_holds() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.legal_hold h WHERE h.released_at IS NULL);
END
$$;

CREATE OR REPLACE FUNCTION ledger.is_on_hold(r ledger.request) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN r.kind = 'deletion' AND ledger.has_legal_holds() AND ledger.waiting_for(r) IS NOT DISTINCT FROM 'hold';
END
$$;

-- Returns the active holds that share an identifier with a request, and cover a target.
CREATE OR REPLACE FUNCTION ledger.covering_holds(request_id uuid, target_name text) RETURNS uuid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = on AS $$
BEGIN
    RETURN ARRAY(
        SELECT x.id FROM (
            SELECT h.id, h.released_at, h.excluded_targets FROM ledger.legal_hold h
            WHERE h.hashes && (ARRAY(SELECT m.search_hash FROM ledger.subject_index m WHERE m.request = request_id)
                               || (SELECT r.folded_hashes FROM ledger.request r WHERE r.id = request_id))
            -- OFFSET 0 leaves the planner only the index on the hashes.
            OFFSET 0) x
        WHERE x.released_at IS NULL AND target_name <> ALL (x.excluded_targets));
END
$$;

-- Returns whether a target is covered by a hold whose hash key was replaced. Such a hold could
-- apply to any request. Unlike `<>`, the two ranges use the index.
CREATE OR REPLACE FUNCTION ledger.has_unmatchable_hold(target_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE current_key bytea := (SELECT s.key_fingerprint FROM ledger.suppression_state s WHERE s.singleton);
BEGIN
    RETURN EXISTS (
        SELECT FROM (SELECT h.excluded_targets FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.key_fingerprint < current_key
                     UNION ALL
                     SELECT h.excluded_targets FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.key_fingerprint > current_key) x
        WHERE target_name <> ALL (x.excluded_targets));
END
$$;

-- Returns the `reason` and `detail` of why no request may erase data at a target, or null. Until its
-- first lookup, a hold may lack the ID of its account. It counts once it is `min_age` old.
CREATE OR REPLACE FUNCTION ledger.hold_suspension(target_name text, min_age interval DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF ledger.lacks_holds() THEN
        RETURN jsonb_build_object('reason', 'holds-missing', 'detail',
            'erasures are suspended because the ledger lacks legal holds that may apply; see the workflow''s Ready condition in each cluster');
    ELSIF ledger.has_unmatchable_hold(target_name) THEN
        RETURN jsonb_build_object('reason', 'hold-key-lost', 'detail',
            'erasures are suspended because the hash key of a legal hold was lost; if this lasts for more than five minutes, '
            || 'place each unmatchable hold again, and then release the original');
    ELSIF EXISTS (SELECT FROM ledger.unresolved_holds() h
                  WHERE target_name <> ALL (h.excluded_targets) AND (min_age IS NULL OR h.placed_at < now() - min_age)) THEN
        RETURN jsonb_build_object('reason', 'hold-unresolved', 'detail',
            'erasures are suspended because no worker has looked up the account of a new legal hold; check the target of spec.resolve, '
            || 'any restored copy of its store, and the logs of its workers');
    END IF;
    RETURN NULL;
END
$$;

-- Returns whether a gateway has reported that the workflow has the reason LedgerReplaced.
CREATE OR REPLACE FUNCTION ledger.lacks_holds() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.suppression_state s WHERE s.singleton AND s.holds_missing_at IS NOT NULL);
END
$$;

-- Gateways repeat this call at least once a minute. Each cluster's operator decides by itself, so a recent
-- report of another cluster stands.
CREATE OR REPLACE FUNCTION gateway.report_missing_holds(are_missing boolean) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    UPDATE ledger.suppression_state SET holds_missing_at = CASE WHEN are_missing THEN now() END
    WHERE are_missing OR holds_missing_at < now() - CASE WHEN ledger.is_multi_cluster() THEN interval '2 minutes' ELSE '0' END
$$;

-- Indexes the folded hashes by which a request matches a hold, for ledger.matching_requests.
CREATE OR REPLACE FUNCTION ledger.index_folded_hashes(request_id uuid, hold_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    INSERT INTO ledger.subject_index (request, search_hash)
    SELECT r.id, unnest(r.folded_hashes) FROM ledger.request r WHERE r.id = request_id
    INTERSECT SELECT request_id, unnest(h.hashes) FROM ledger.legal_hold h WHERE h.id = ANY (hold_ids)
    EXCEPT SELECT m.request, m.search_hash FROM ledger.subject_index m WHERE m.request = request_id;
END
$$;

-- Returns the open and closed requests of any kind that have one of these search hashes.
CREATE OR REPLACE FUNCTION ledger.matching_requests(hashes bytea[]) RETURNS uuid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN ARRAY(SELECT DISTINCT x.request FROM (SELECT m.request FROM ledger.subject_index m WHERE m.search_hash = ANY (hashes) OFFSET 0) x);
END
$$;

-- Returns whether the caller must park an erasure step. If so, the hold cannot be released before
-- the caller commits, so the release finds the step. Waiting for a release that has already begun
-- could deadlock: the step becomes ready instead, and the claim decides.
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

-- Parks those of the locked erasure steps that a hold covers, and returns the others.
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
            erasure = ledger.pending_evidence(s, ledger.timeline(), NOT step.manual)
        WHERE s.ctid = step.ctid;
        steps := array_remove(steps, step.ctid);
    END LOOP;
    RETURN steps;
END
$$;

-- Returns those of a claim's erasure steps that may be leased.
CREATE OR REPLACE FUNCTION ledger.enforce_holds(steps tid[], target_name text) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF ledger.hold_suspension(target_name) IS NULL THEN
        RETURN ledger.park_held_steps(steps);
    END IF;
    -- A short wait for a lookup is no failure of the target.
    UPDATE ledger.queue q SET failure = cause ->> 'reason', detail = cause ->> 'detail', failure_expires_at = now() + interval '20 seconds'
    FROM ledger.hold_suspension(target_name, '1 minute') cause
    WHERE cause IS NOT NULL AND q.target = target_name AND q.operation = 'erase' AND coalesce(q.failure_expires_at < now() + interval '10 seconds', true);
    RETURN '{}';
END
$$;

-- Lists the erasure steps that a hold covers, of the latest 100 matching requests, with a status:
--   pending   no worker has erased data
--   started   a worker is erasing data or may have done so, or the task was offered to staff
--   finished  the erasure is complete
--   retained  the request was denied or has an exception, or the target was skipped
CREATE OR REPLACE FUNCTION ledger.covered_erasures(h ledger.legal_hold) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN (
        SELECT coalesce(jsonb_agg(to_jsonb(x) ORDER BY x.request DESC, x.target), '[]')
        FROM (SELECT id FROM unnest(ledger.matching_requests(h.hashes)) id ORDER BY id DESC LIMIT 100) m CROSS JOIN LATERAL (
            SELECT s.request, q.target, CASE
                WHEN s.outcome IN ('excepted', 'retired') THEN CASE WHEN s.evidence ? 'erased' THEN 'started' ELSE 'retained' END
                WHEN s.state = 'done' THEN 'finished'
                WHEN s.state = 'leased' OR s.settling OR s.erasure IS NOT NULL OR q.manual AND (
                    SELECT r.state = 'open' AND r.submitted_at < h.placed_at FROM ledger.request r WHERE r.id = m.id) THEN 'started'
                ELSE 'pending' END AS status
            FROM ledger.step s JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue]) WHERE s.request = m.id AND q.operation = 'erase'
            UNION ALL
            SELECT c.id, s ->> 'target', CASE
                WHEN c.state = 'withdrawn' OR s #>> '{outcome,outcome}' IN ('excepted', 'retired')
                    THEN CASE WHEN s -> 'evidence' ? 'erased' THEN 'started' ELSE 'retained' END
                WHEN s ? 'outcome' THEN 'finished' WHEN s -> 'attempts' <> '0' THEN 'started' ELSE 'retained' END
            FROM ledger.closed c CROSS JOIN jsonb_array_elements(c.steps) s
            WHERE c.id = m.id AND c.kind = 'deletion' AND NOT s ? 'operation' AND (c.state <> 'withdrawn' OR c.decision IS NOT NULL)
            OFFSET 0) x
        WHERE x.target <> ALL (h.excluded_targets));
END
$$;

-- Returns the hold `hold_id` with its erasures or, if that is null, the active holds that follow
-- `after_id` in the order of their review dates.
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
        SELECT a.id FROM ledger.legal_hold a
        WHERE hold_id IS NULL AND a.released_at IS NULL
            AND ((a.review_by, a.id) > (SELECT p.review_by, p.id FROM ledger.legal_hold p WHERE p.id = after_id)) IS NOT FALSE
        ORDER BY a.review_by, a.id LIMIT max_rows))
    ORDER BY h.review_by, h.id
$$;

-- Counts the active holds whose review date has come.
CREATE OR REPLACE FUNCTION ledger.count_due_holds() RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT count(*) FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.review_by <= (now() AT TIME ZONE 'UTC')::date
$$;

-- Parks the erasure steps and manual tasks that a new or extended hold covers. The caller has the
-- advisory lock.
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

-- Places a hold, whose columns are in `fields`. Returns changed, already or hold-id-reused.
CREATE OR REPLACE FUNCTION staff.place_hold(fields jsonb, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE h ledger.legal_hold := jsonb_populate_record(NULL::ledger.legal_hold, fields);
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold'));
    SELECT clock_timestamp(), now(), actor, NULL INTO h.placed_at, h.wrapped_at, h.placed_by, h.released_at;
    INSERT INTO ledger.legal_hold SELECT h.* ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN (SELECT CASE WHEN o.content = h.content AND o.released_at IS NULL THEN 'already' ELSE 'hold-id-reused' END
                FROM ledger.legal_hold o WHERE o.id = h.id);
    END IF;
    PERFORM ledger.park_matching_requests(h);
    PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', 'place-hold', 'details', jsonb_build_object(
        'hold', h.id, 'basis', h.basis, 'reviewBy', h.review_by, 'excludedTargets', nullif(array_to_string(h.excluded_targets, ', '), ''))));
    RETURN 'changed';
END
$$;

-- Records that a hold is still needed, with the date of its next review.
CREATE OR REPLACE FUNCTION staff.review_hold(hold_id uuid, actor text, next_review date) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.legal_hold h SET review_by = next_review WHERE h.id = hold_id AND h.released_at IS NULL AND h.review_by <> next_review;
    IF NOT FOUND THEN
        RETURN coalesce((SELECT CASE WHEN h.released_at IS NULL THEN 'already' ELSE 'hold-released' END
                         FROM ledger.legal_hold h WHERE h.id = hold_id), 'unknown');
    END IF;
    PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object(
        'act', 'review-hold', 'details', jsonb_build_object('hold', hold_id, 'reviewBy', next_review)));
    RETURN 'changed';
END
$$;

-- Releases a hold, and resumes the erasures that no other hold covers.
CREATE OR REPLACE FUNCTION staff.release_hold(hold_id uuid, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    h ledger.legal_hold;
    request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold'));
    -- Waits for the callers of ledger.lock_covering_holds.
    SELECT * INTO h FROM ledger.legal_hold o WHERE o.id = hold_id FOR UPDATE;
    IF NOT FOUND OR h.released_at IS NOT NULL THEN
        RETURN CASE WHEN FOUND THEN 'already' ELSE 'unknown' END;
    END IF;
    UPDATE ledger.legal_hold o SET released_at = now(), epoch = NULL, wrapped_key = NULL, spellings = NULL, reference = NULL WHERE o.id = hold_id;
    request_ids := ledger.matching_requests(h.hashes);
    PERFORM FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.id FOR UPDATE;
    IF ledger.has_excepted_erasure(h) THEN
        UPDATE ledger.legal_hold o SET awaits_decision = true WHERE o.id = hold_id;
        INSERT INTO ledger.closed_case (id, epoch, wrapped_key, wrapped_at, spellings)
        SELECT h.id, h.epoch, h.wrapped_key, h.wrapped_at, h.spellings WHERE h.spellings IS NOT NULL;
    END IF;
    request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (request_ids) AND ledger.waiting_for(r) = 'hold');
    PERFORM ledger.recheck_resolutions(request_ids);
    PERFORM ledger.advance_requests(request_ids);
    UPDATE ledger.step s SET due_at = now() WHERE s.ctid = ANY (ARRAY(
        SELECT w.ctid FROM ledger.queue q JOIN ledger.step w ON w.queue = q.id
        WHERE q.operation = 'erase' AND w.state = 'waiting' AND ledger.awaits_held_rows(w) FOR UPDATE OF w SKIP LOCKED));
    PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', 'release-hold', 'details', jsonb_build_object('hold', hold_id)));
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

-- Returns the encrypted identifiers of the holds that cover a target.
CREATE OR REPLACE FUNCTION worker.held_subjects(target_name text) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings FROM ledger.legal_hold h
    WHERE h.released_at IS NULL AND h.spellings IS NOT NULL AND target_name <> ALL (h.excluded_targets)
$$;

-- Returns the active holds whose accounts no worker has looked up, if the workflow resolves identities.
CREATE OR REPLACE FUNCTION ledger.unresolved_holds() RETURNS SETOF ledger.legal_hold
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF EXISTS (SELECT FROM ledger.target t WHERE 'resolve' = ANY (t.operations)) THEN
        RETURN QUERY SELECT * FROM ledger.legal_hold h WHERE h.resolved_at IS NULL AND h.spellings IS NOT NULL;
    END IF;
END
$$;

-- Returns the encrypted identifiers of a page of the holds that are due for a lookup, new ones first.
CREATE OR REPLACE FUNCTION worker.unresolved_holds() RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea, is_new boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings, h.resolved_at IS NULL FROM ledger.legal_hold h
    WHERE h.spellings IS NOT NULL AND (h.resolved_at IS NULL OR h.resolved_at < now() - interval '5 minutes')
    ORDER BY h.resolved_at NULLS FIRST LIMIT 200
$$;

-- Returns the encrypted identifiers of the open deletions that match a hold, and have found an account.
CREATE OR REPLACE FUNCTION worker.held_deletions(hold_id uuid) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, identifiers bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT r.id, r.epoch, r.wrapped_key, r.ciphertext
    FROM ledger.legal_hold h CROSS JOIN unnest(ledger.matching_requests(h.hashes)) m (id)
    CROSS JOIN LATERAL (SELECT * FROM ledger.request q WHERE q.id = m.id OFFSET 0) r
    WHERE h.id = hold_id AND r.kind = 'deletion' AND r.selected_accounts <> '{}' LIMIT 50
$$;

-- Records the lookups of holds. Only a hold that gets further identifiers has `spellings` and `hashes`.
-- A result counts only if the hold still has the `old_spellings` that the worker read.
CREATE OR REPLACE FUNCTION worker.resolve_holds(results jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE result record;
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold')) WHERE results @? '$[*].hashes[*]';
    FOR result IN
        SELECT * FROM jsonb_to_recordset(results) AS g (id uuid, old_spellings bytea, spellings bytea, hashes bytea[], key_fingerprint bytea) ORDER BY id
    LOOP
        UPDATE ledger.legal_hold h SET resolved_at = now(), spellings = coalesce(result.spellings, h.spellings), hashes = h.hashes || result.hashes
        WHERE h.id = result.id AND h.spellings = result.old_spellings AND h.key_fingerprint = result.key_fingerprint;
        IF FOUND AND result.spellings IS NOT NULL THEN
            PERFORM ledger.park_matching_requests(h) FROM ledger.legal_hold h WHERE h.id = result.id;
            PERFORM ledger.append_audit_entry(NULL, NULL, jsonb_build_object('act', 'extend-hold', 'details', jsonb_build_object('hold', result.id)));
        END IF;
    END LOOP;
END
$$;

-- Returns a digest of the holds that cover a target, or null. It is volatile so that it sees each hold that
-- precedes a claim in the same statement. A ciphertext's authentication tag changes if the hold is extended.
CREATE OR REPLACE FUNCTION worker.held_subjects_digest(target_name text) RETURNS text
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF NOT ledger.has_legal_holds() THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT encode(sha256(string_agg(uuid_send(h.id) || substring(h.spellings FROM length(h.spellings) - 15), '' ORDER BY h.id)), 'hex') FROM worker.held_subjects(target_name) h);
END
$$;

-- Logs a user's access to a hold's identifiers. Returns a ticket for staff.hold_identifiers, -1 if the
-- user is rate-limited, or null if they no longer exist. See desk.log_identifier_access.
CREATE OR REPLACE FUNCTION staff.log_hold_access(hold_id uuid, actor text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF NOT EXISTS (SELECT FROM ledger.hold_spellings(hold_id)) THEN
        RETURN NULL;
    ELSIF ledger.is_rate_limited(actor) THEN
        RETURN -1;
    END IF;
    RETURN ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', 'look', 'details', jsonb_build_object('hold', hold_id)));
END
$$;

-- Exchanges a ticket under the conditions of ledger.ticket_request.
CREATE OR REPLACE FUNCTION staff.hold_identifiers(ticket bigint) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings
    FROM ledger.audit_entry e CROSS JOIN ledger.hold_spellings((e.entry::jsonb #>> '{details,hold}')::uuid) h
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = 'look' AND e.at > clock_timestamp() - interval '1 minute'
        AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned()
$$;
