-- Closes requests once they are done at every target that the workflow has at that time.

-- Returns whether a step covers its target's current configuration: the step is still pending, or
-- was done under the current rules, at the current system.
--
-- A step that was retired because its target was removed does not, since the target is back. One
-- that was retired by a resubmission does, because the new request covers the target. Workers of
-- earlier releases do not report their rules digest, and load new rules up to two minutes late.
-- A decision by staff does not depend on the rules.
CREATE OR REPLACE FUNCTION ledger.stands(s ledger.step, t ledger.target) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN s.state <> 'done' OR s.outcome IN ('excepted', 'attested') THEN true
                WHEN s.outcome = 'retired' THEN s.evidence ->> 'reason' = 'filed-anew'
                    OR s.evidence ->> 'reason' = 'unresolved' AND coalesce(s.rules = t.rules, true)
                WHEN s.finished_at <= t.system_changed_at THEN false
                WHEN s.rules IS NULL THEN s.finished_at >= t.ruled_at + interval '2 minutes'
                ELSE s.rules = t.rules END;
END
$$;

-- Returns whether a request needs a step at a target, and has none that covers its configuration.
CREATE OR REPLACE FUNCTION ledger.lacks(wanted uuid, t ledger.target) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.needs_step(r, t.operations, t.purposes) AND NOT EXISTS (
        SELECT FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
        WHERE s.request = wanted AND l.target = t.name AND l.operation <> 'resolve' AND ledger.stands(s, t))
    FROM ledger.request r WHERE r.id = wanted
$$;

-- Adds or resets steps for targets that are new, or whose rules changed after the step was done.
-- Keeps the evidence of erasures under the former rules.
CREATE OR REPLACE FUNCTION ledger.catch_up(ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT ledger.recheck_skipped_targets(ids);
    INSERT INTO ledger.step AS s (request, lane, state, deadline, received_at)
    SELECT r.id, ledger.operation_lane(t.lane, ledger.operation_of(r.kind)),
           CASE WHEN ledger.may_start(r, t.name) THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
    FROM ledger.request r CROSS JOIN ledger.target t
    WHERE r.id = ANY (ids) AND ledger.lacks(r.id, t)
    ON CONFLICT (request, lane) DO UPDATE
    SET (state, due_at) = (
            -- A step that finished under old rules after the change came from a worker that has not
            -- reloaded yet, so delay it. A worker of an earlier release would otherwise repeat the
            -- step until its result counts.
            SELECT CASE WHEN late THEN 'waiting' ELSE excluded.state END,
                   CASE WHEN late AND s.rules IS NULL THEN t.ruled_at + interval '2 minutes'
                        WHEN late THEN now() + interval '10 seconds' END
            FROM ledger.lane l JOIN ledger.target t ON t.name = l.target
            CROSS JOIN LATERAL (SELECT excluded.state = 'ready' AND NOT l.manual AND s.finished_at >= greatest(t.ruled_at, t.system_changed_at)
                                       AND (s.outcome <> 'retired' OR s.rules IS NOT NULL)) x (late)
            WHERE l.id = s.lane),
        deadline = excluded.deadline, outcome = NULL, until = NULL, section = NULL, evidence = NULL, finished_at = NULL,
        rules = NULL, timeline = excluded.timeline,
        erasure = CASE WHEN s.lane > 0 AND s.evidence ? 'erased'
                       THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at'] END
$$;

-- Advances those of the given requests that are done at every target. The caller must have locked
-- them.
--
-- If no target had a match, the request goes to review or closes as nobody-found. That does not
-- apply if no target was searched. An access request becomes ready, and stays open until its export
-- is delivered. While an unaccepted omission exists, all of these requests are held instead.
--
-- Omissions do not concern opt-outs and corrections. An opt-out also closes without a match, because
-- its suppression is in effect. Staff take over an unmatched correction, and either kind if all of
-- its targets were removed.
CREATE OR REPLACE FUNCTION ledger.end_whole(touched uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    erasing text[] := ARRAY(SELECT t.name FROM ledger.target t WHERE 'erase' = ANY (t.operations) ORDER BY t.name);
    applied uuid[];
    unapplied uuid[];
    late uuid[];
    somebody uuid[];
    exported uuid[];
    nobody uuid[];
    reviewed uuid[];
BEGIN
    SELECT array_agg(x.request) FILTER (WHERE v.verdict = 'late'), array_agg(x.request) FILTER (WHERE v.verdict = 'matched'),
           array_agg(x.request) FILTER (WHERE v.verdict = 'exported'), array_agg(x.request) FILTER (WHERE v.verdict = 'unmatched'),
           array_agg(x.request) FILTER (WHERE v.verdict = 'applied'), array_agg(x.request) FILTER (WHERE v.verdict = 'unapplied')
    INTO late, somebody, exported, nobody, applied, unapplied
    FROM (SELECT s.request, coalesce(array_agg(l.target) FILTER (WHERE ledger.stands(s, t)), '{}') AS targets,
                 -- Evidence without `found` is from an earlier release or follows a lost response,
                 -- so there may have been data. A retired step counts only if an erasure at its
                 -- target was confirmed. Otherwise the other steps decide.
                 bool_or(CASE WHEN s.outcome = 'attested' THEN s.evidence @> '{"found": true}' OR s.evidence ? 'erased'
                              WHEN s.outcome <> 'retired' THEN s.evidence -> 'found' IS DISTINCT FROM 'false'
                              ELSE s.evidence @> '{"found": true}' OR NOT s.evidence @> '{"found": false}'
                                   AND jsonb_path_exists(s.evidence, '$.erased[*] ? (!exists(@.unanswered))') END) AS found,
                 -- Null unless every step was retired.
                 CASE WHEN bool_and(s.outcome = 'retired')
                      THEN array_agg(s.evidence ->> 'reason') FILTER (WHERE s.outcome = 'retired') END AS retired_for,
                 bool_or(s.outcome IN ('exported', 'attested')) AS exported
          FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane LEFT JOIN ledger.target t ON t.name = l.target
          WHERE s.request = ANY (touched) AND (l.operation <> 'resolve' OR s.state <> 'done')
          GROUP BY s.request HAVING bool_and(s.state = 'done')) x
    CROSS JOIN LATERAL (
        SELECT CASE
            WHEN r.state IN ('in-review', 'ready') AND NOT r.held THEN NULL
            WHEN NOT x.targets @> CASE r.kind WHEN 'deletion' THEN erasing ELSE ledger.required_targets(r.id) END THEN 'late'
            WHEN r.state = 'awaiting-approval' THEN NULL
            WHEN r.kind IN ('opt-out', 'correction') THEN CASE
                WHEN x.found OR 'filed-anew' = ANY (x.retired_for)
                    OR r.kind = 'opt-out' AND coalesce('unresolved' = ANY (x.retired_for), true) THEN 'applied' ELSE 'unapplied' END
            WHEN x.found AND x.exported AND r.kind = 'access' THEN 'exported'
            WHEN x.found OR 'filed-anew' = ANY (x.retired_for) OR 'unresolved' <> ALL (x.retired_for) THEN 'matched'
            ELSE 'unmatched' END
        -- OFFSET 0 forces one lookup and one evaluation for each request.
        FROM ledger.request r WHERE r.id = x.request OFFSET 0) v (verdict);
    IF applied IS NOT NULL THEN
        PERFORM ledger.end_requests(applied, 'closed');
    END IF;
    IF unapplied IS NOT NULL THEN
        UPDATE ledger.request SET state = 'in-review' WHERE id = ANY (unapplied);
    END IF;
    IF late IS NOT NULL THEN
        -- A target was added, or its rules changed.
        UPDATE ledger.request SET state = 'open', held = false WHERE id = ANY (late) AND held;
        PERFORM ledger.catch_up(late);
    END IF;
    IF EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        UPDATE ledger.request SET state = 'in-review', held = true WHERE id = ANY (somebody || exported || nobody) AND NOT held;
        RETURN;
    END IF;
    IF somebody IS NOT NULL THEN
        PERFORM ledger.end_requests(somebody, 'closed');
    END IF;
    IF exported IS NOT NULL THEN
        UPDATE ledger.request SET state = 'ready', ready_at = now(), held = false WHERE id = ANY (exported);
    END IF;
    IF nobody IS NOT NULL THEN
        WITH waits AS (
            UPDATE ledger.request r SET state = 'in-review', held = false
            WHERE r.id = ANY (nobody) AND coalesce(r.reviewed, r.channel <> 'registry') RETURNING r.id)
        SELECT coalesce(array_agg(w.id), '{}') INTO reviewed FROM waits w;
        nobody := ARRAY(SELECT n FROM unnest(nobody) n WHERE n <> ALL (reviewed));
        IF nobody <> '{}' THEN
            PERFORM ledger.end_requests(nobody, 'nobody-found');
        END IF;
    END IF;
END
$$;

-- Moves requests to ledger.closed, and deletes their encrypted identifiers, exports and messages.
-- Erasure requests without a match are also added to ledger.erased, because a backup may contain
-- the data subject.
--
-- In a workflow with a desk, the identifiers move to ledger.contact if a final response is owed.
-- None is owed for a withdrawn or unreadable request, one that another request replaces, or one
-- from a government registry. `how` is the final state, or 'refused', which is stored as
-- 'withdrawn'.
CREATE OR REPLACE FUNCTION ledger.end_requests(ids uuid[], how text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    partial uuid[];
    incomplete boolean := EXISTS (SELECT FROM ledger.omission);
    tracked boolean := how NOT IN ('withdrawn', 'unreadable') AND EXISTS (SELECT FROM ledger.response_tracking t WHERE t.enabled);
BEGIN
    WITH ended AS (
        INSERT INTO ledger.closed (id, kind, regimes, channel, state, received_at, filed_at, acknowledge_by, answer_by,
                                   extended_to, extension_reason, subject, idempotency, content, purposes, source, steps, response_required)
        SELECT r.id, r.kind, r.regimes, r.channel, CASE how WHEN 'refused' THEN 'withdrawn' ELSE how END, r.received_at, r.filed_at,
               r.acknowledge_by, r.answer_by, r.extended_to, r.extension_reason, r.subject, r.idempotency, r.content, r.purposes, r.source,
               CASE WHEN incomplete THEN ledger.with_omissions(v.steps) ELSE v.steps END,
               tracked AND r.channel <> 'registry' AND NOT v.steps @> '[{"evidence": {"reason": "filed-anew"}}]'
                   -- Otherwise each preference signal that the targets processed would become a task.
                   AND (r.source IS NULL OR v.steps = '[]')
        FROM ledger.request r CROSS JOIN LATERAL (
            SELECT coalesce(jsonb_agg(ledger.format_step(s, l) ORDER BY l.operation <> 'resolve', abs(s.lane)), '[]')
            FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = r.id) v (steps)
        WHERE r.id = ANY (ids)
        RETURNING id, kind = 'deletion' AND (how = 'unreadable' OR steps @?
            '$[*].evidence ? (exists(@.exception) || exists(@.retained) || @.reason == "filed-anew")') AS is_partial)
    SELECT array_agg(e.id) INTO partial FROM ended e WHERE e.is_partial;
    IF partial IS NOT NULL THEN
        INSERT INTO ledger.partial_erasure (request, name, hash)
        SELECT r.id, r.names[i], substring(r.hashes FROM 32 * i - 31 FOR 32)
        FROM ledger.request r CROSS JOIN LATERAL generate_series(1, cardinality(r.names)) i WHERE r.id = ANY (partial);
    END IF;
    IF tracked THEN
        INSERT INTO ledger.contact (request, due_at, expires_at, epoch, wrapped_key, sealed, encrypted_at)
        SELECT r.id, least(r.deadline, now() + ledger.contact_retention()), now() + ledger.contact_retention(),
               r.epoch, r.wrapped_key, r.sealed, coalesce(r.rewrapped_at, r.filed_at)
        FROM ledger.request r JOIN ledger.closed c ON c.id = ANY (ARRAY[r.id]) WHERE r.id = ANY (ids) AND c.response_required;
    END IF;
    IF how IN ('closed', 'nobody-found') THEN
        PERFORM ledger.suppress_retained(ids);
        INSERT INTO ledger.erased (name, hash, request)
        SELECT r.names[i], substring(r.hashes FROM 32 * i - 31 FOR 32), r.id
        FROM ledger.request r CROSS JOIN LATERAL generate_series(1, cardinality(r.names)) i
        WHERE r.id = ANY (ids) AND r.kind = 'deletion'
          -- Skip duplicates: two values of one identifier, which are adjacent, may have the same
          -- hash.
          AND (i = 1 OR r.names[i] <> r.names[i - 1]
               OR position(substring(r.hashes FROM 32 * i - 31 FOR 32) IN substring(r.hashes FOR 32 * i - 32)) = 0);
    END IF;
    IF EXISTS (SELECT FROM ledger.notice n WHERE n.request = ANY (ids)) THEN
        PERFORM ledger.queue_responses(ids, how);
    END IF;
    -- Delete the steps first, because a worker that is storing a chunk holds a lock on its step.
    DELETE FROM ledger.step WHERE request = ANY (ids);
    DELETE FROM ledger.piece WHERE request = ANY (ids);
    DELETE FROM ledger.message WHERE request = ANY (ids);
    DELETE FROM ledger.request WHERE id = ANY (ids);
END
$$;
