-- Closes requests once they are done at every target that the workflow has at that time.

-- Returns whether a step covers its target's current configuration: the step is still pending, or
-- was done under the current rules.
--
-- A step that was retired because its target was removed does not, since the target is back. One
-- that was retired by a resubmission does, because the new request covers the target. Workers of
-- earlier releases do not report their rules digest, and load new rules up to two minutes late.
CREATE OR REPLACE FUNCTION ledger.stands(s ledger.step, t ledger.target) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN s.state <> 'done' THEN true
                WHEN s.outcome = 'retired' THEN s.evidence ->> 'reason' = 'filed-anew'
                WHEN s.rules IS NULL THEN s.finished_at >= t.ruled_at + interval '2 minutes'
                ELSE s.rules = t.rules END;
END
$$;

-- Returns whether a request lacks a step that covers the target's current configuration.
CREATE OR REPLACE FUNCTION ledger.lacks(wanted uuid, t ledger.target) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT EXISTS (SELECT FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
                       WHERE s.request = wanted AND l.target = t.name AND ledger.stands(s, t))
$$;

-- Adds or resets steps for targets that are new, or whose rules changed after the step was done.
-- Keeps the evidence of erasures under the former rules. The requests must not be in review.
-- Manually executed requests get no steps.
CREATE OR REPLACE FUNCTION ledger.catch_up(ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.step AS s (request, lane, state, deadline, received_at)
    SELECT r.id, CASE r.kind WHEN 'access' THEN -t.lane ELSE t.lane END,
           CASE r.state WHEN 'open' THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
    FROM ledger.request r CROSS JOIN ledger.target t
    WHERE r.id = ANY (ids) AND r.kind IN ('deletion', 'access') AND ledger.lacks(r.id, t)
    ON CONFLICT (request, lane) DO UPDATE
    SET (state, due_at) = (
            -- A step that finished under old rules after the change came from a worker that has not
            -- reloaded yet, so delay it. A worker of an earlier release would otherwise repeat the
            -- step until its result counts.
            SELECT CASE WHEN late THEN 'waiting' ELSE excluded.state END,
                   CASE WHEN late AND s.rules IS NULL THEN t.ruled_at + interval '2 minutes'
                        WHEN late THEN now() + interval '10 seconds' END
            FROM ledger.target t
            CROSS JOIN LATERAL (SELECT excluded.state = 'ready' AND s.outcome <> 'retired' AND s.finished_at >= t.ruled_at) x (late)
            WHERE t.lane = abs(s.lane)),
        deadline = excluded.deadline, outcome = NULL, until = NULL, section = NULL, evidence = NULL, finished_at = NULL,
        rules = NULL, timeline = excluded.timeline,
        erasure = CASE WHEN s.lane > 0 AND excluded.state = 'ready' AND s.evidence ? 'erased'
                       THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at'] END
$$;

-- Advances those of the given requests that are done at every target. The caller must have locked
-- them.
--
-- If no target had a match, the request goes to review or closes as nobody-found. That does not
-- apply if no target was searched. An access request becomes ready, and stays open until its export
-- is delivered. While an unaccepted omission exists, all of these requests are held instead.
CREATE OR REPLACE FUNCTION ledger.end_whole(touched uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    current text[] := ARRAY(SELECT t.name FROM ledger.target t);
    late uuid[];
    somebody uuid[];
    exported uuid[];
    nobody uuid[];
    reviewed uuid[];
BEGIN
    SELECT array_agg(x.request) FILTER (WHERE NOT current <@ x.targets),
           array_agg(x.request) FILTER (WHERE current <@ x.targets AND x.found AND NOT x.exported),
           array_agg(x.request) FILTER (WHERE current <@ x.targets AND x.found AND x.exported),
           array_agg(x.request) FILTER (WHERE current <@ x.targets AND NOT x.found)
    INTO late, somebody, exported, nobody
    FROM (SELECT s.request, coalesce(array_agg(l.target) FILTER (WHERE ledger.stands(s, t)), '{}') AS targets,
                 -- Evidence without `found` is from an earlier release or follows a lost response,
                 -- so there may have been data. A retired step counts only if an erasure at its
                 -- target was confirmed. Otherwise the other steps decide.
                 bool_or(CASE WHEN s.outcome <> 'retired' THEN s.evidence -> 'found' IS DISTINCT FROM 'false'
                              ELSE s.evidence @> '{"found": true}' OR NOT s.evidence @> '{"found": false}'
                                   AND jsonb_path_exists(s.evidence, '$.erased[*] ? (!exists(@.unanswered))') END)
                 OR bool_and(s.outcome = 'retired') AS found,
                 bool_or(s.outcome = 'exported') AS exported
          FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane LEFT JOIN ledger.target t ON t.name = l.target
          WHERE s.request = ANY (touched)
          GROUP BY s.request HAVING bool_and(s.state = 'done')) x;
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
    incomplete boolean := EXISTS (SELECT FROM ledger.omission);
    tracked boolean := how NOT IN ('withdrawn', 'unreadable') AND EXISTS (SELECT FROM ledger.response_tracking t WHERE t.enabled);
BEGIN
    INSERT INTO ledger.closed (id, kind, regimes, channel, state, received_at, filed_at, acknowledge_by, answer_by,
                               extended_to, extension_reason, subject, idempotency, content, steps, response_required)
    SELECT r.id, r.kind, r.regimes, r.channel, CASE how WHEN 'refused' THEN 'withdrawn' ELSE how END, r.received_at, r.filed_at,
           r.acknowledge_by, r.answer_by, r.extended_to, r.extension_reason, r.subject, r.idempotency, r.content,
           CASE WHEN incomplete THEN ledger.with_omissions(v.steps) ELSE v.steps END,
           tracked AND r.channel <> 'registry' AND NOT v.steps @> '[{"evidence": {"reason": "filed-anew"}}]'
    FROM ledger.request r CROSS JOIN LATERAL (
        SELECT coalesce(jsonb_agg(ledger.format_step(s, l) ORDER BY abs(s.lane)), '[]')
        FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = r.id) v (steps)
    WHERE r.id = ANY (ids);
    IF tracked THEN
        INSERT INTO ledger.contact (request, due_at, expires_at, epoch, wrapped_key, sealed, encrypted_at)
        SELECT r.id, least(r.deadline, now() + ledger.contact_retention()), now() + ledger.contact_retention(),
               r.epoch, r.wrapped_key, r.sealed, r.filed_at
        FROM ledger.request r JOIN ledger.closed c ON c.id = ANY (ARRAY[r.id]) WHERE r.id = ANY (ids) AND c.response_required;
    END IF;
    IF how IN ('closed', 'nobody-found') THEN
        INSERT INTO ledger.erased (name, hash, request)
        SELECT r.names[i], substring(r.hashes FROM 32 * i - 31 FOR 32), r.id
        FROM ledger.request r CROSS JOIN LATERAL generate_series(1, cardinality(r.names)) i
        WHERE r.id = ANY (ids) AND r.kind = 'deletion'
          -- Skip duplicates: two values of one identifier, which are adjacent, may have the same
          -- hash.
          AND (i = 1 OR r.names[i] <> r.names[i - 1]
               OR position(substring(r.hashes FROM 32 * i - 31 FOR 32) IN substring(r.hashes FOR 32 * i - 32)) = 0);
    END IF;
    -- Delete the steps first, because a worker that is storing a chunk holds a lock on its step.
    DELETE FROM ledger.step WHERE request = ANY (ids);
    DELETE FROM ledger.piece WHERE request = ANY (ids);
    DELETE FROM ledger.message WHERE request = ANY (ids);
    DELETE FROM ledger.request WHERE id = ANY (ids);
END
$$;
