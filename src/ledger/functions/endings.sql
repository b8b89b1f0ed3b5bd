-- How a request ends: when it is done at every target that the workflow has then.

-- Whether a step stands for its target as that is now: it has still to be done, or was done by the present rules. One that was
-- ended by a person's word, since the target was gone, doesn't: it is back. If the person was filed anew, that request does it.
-- Workers of earlier releases don't say by which rules they did it, and hear of new ones up to two minutes late.
CREATE OR REPLACE FUNCTION ledger.stands(s ledger.step, t ledger.target) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN s.state <> 'done' THEN true
                WHEN s.outcome = 'retired' THEN s.evidence ->> 'reason' = 'filed-anew'
                WHEN s.rules IS NULL THEN s.finished_at >= t.ruled_at + interval '2 minutes'
                ELSE s.rules = t.rules END
$$;

-- Whether a request lacks a step for one of the workflow's targets as that is now.
CREATE OR REPLACE FUNCTION ledger.lacks(wanted uuid, t ledger.target) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT EXISTS (SELECT FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
                       WHERE s.request = wanted AND l.target = t.name AND ledger.stands(s, t))
$$;

-- Gives requests, none of them in review, a step for each target that came to the workflow, or got other rules, since they were
-- done there. What was erased by the former rules is kept. A request that a person carries out has no steps.
CREATE OR REPLACE FUNCTION ledger.catch_up(ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.step AS s (request, lane, state, deadline, received_at)
    SELECT r.id, CASE r.kind WHEN 'access' THEN -t.lane ELSE t.lane END,
           CASE r.state WHEN 'open' THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
    FROM ledger.request r CROSS JOIN ledger.target t
    WHERE r.id = ANY (ids) AND r.kind IN ('deletion', 'access') AND ledger.lacks(r.id, t)
    ON CONFLICT (request, lane) DO UPDATE
    SET (state, due_at) = (
            -- Done by other rules after these were made known: by a worker that will hear of them in a moment. One of an earlier
            -- release would do it over and over until what it does counts.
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

-- Ends those of these requests, all of them locked, that are done at every target of the workflow. If none of the targets had anything of
-- the person, a person looks, or it ends as that. If none was read, nobody can say so. A copy isn't an answer before somebody has fetched
-- it. All are held if the rules leave something out that nobody has accepted.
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
                 -- Evidence that doesn't say it is of an earlier release, or an answer was lost: there may have been
                 -- something. Of a retired target nobody knows, unless an erasure there was answered: the others decide.
                 bool_or(CASE WHEN s.outcome <> 'retired' THEN s.evidence -> 'found' IS DISTINCT FROM 'false'
                              ELSE s.evidence @> '{"found": true}' OR NOT s.evidence @> '{"found": false}'
                                   AND jsonb_path_exists(s.evidence, '$.erased[*] ? (!exists(@.unanswered))') END)
                 OR bool_and(s.outcome = 'retired') AS found,
                 bool_or(s.outcome = 'exported') AS exported
          FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane LEFT JOIN ledger.target t ON t.name = l.target
          WHERE s.request = ANY (touched)
          GROUP BY s.request HAVING bool_and(s.state = 'done')) x;
    IF late IS NOT NULL THEN
        -- The rules reach further now, or reach elsewhere.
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

-- The end of requests, all of whose steps are done, or none. What identified the person goes with the row, and so does what was exported
-- for them, and what they wrote. Also somebody who was found nowhere is remembered as erased: a backup may have them.
--
-- In a workflow with a desk, the identifiers move to ledger.contact if a final response is owed. None is owed for a withdrawn or unreadable
-- request, one that another request replaces, or one from a government registry. `how` is the final state, or 'refused', which is stored
-- as 'withdrawn'.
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
        SELECT coalesce(jsonb_agg(ledger.step_view(s) ORDER BY abs(s.lane)), '[]') FROM ledger.step s WHERE s.request = r.id) v (steps)
    WHERE r.id = ANY (ids);
    IF tracked THEN
        INSERT INTO ledger.contact (request, due_at, expires_at, epoch, wrapped_key, sealed, encrypted_at)
        SELECT r.id, least(r.deadline, now() + ledger.contact_retention()), now() + ledger.contact_retention(),
               r.epoch, r.wrapped_key, r.sealed, r.filed_at
        FROM ledger.request r JOIN ledger.closed c ON c.id = r.id WHERE r.id = ANY (ids) AND c.response_required;
    END IF;
    IF how IN ('closed', 'nobody-found') THEN
        INSERT INTO ledger.erased (name, hash, request)
        SELECT r.names[i], substring(r.hashes FROM 32 * i - 31 FOR 32), r.id
        FROM ledger.request r CROSS JOIN LATERAL generate_series(1, cardinality(r.names)) i
        WHERE r.id = ANY (ids) AND r.kind = 'deletion'
          -- Two values of one identifier, which stand together, may have the same hash.
          AND (i = 1 OR r.names[i] <> r.names[i - 1]
               OR position(substring(r.hashes FROM 32 * i - 31 FOR 32) IN substring(r.hashes FOR 32 * i - 32)) = 0);
    END IF;
    -- First the steps: who keeps a piece at this moment holds one.
    DELETE FROM ledger.step WHERE request = ANY (ids);
    DELETE FROM ledger.piece WHERE request = ANY (ids);
    DELETE FROM ledger.message WHERE request = ANY (ids);
    DELETE FROM ledger.request WHERE id = ANY (ids);
END
$$;
