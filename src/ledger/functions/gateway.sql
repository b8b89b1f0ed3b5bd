-- The gateway's functions: submitting, reading and acting on requests, and reading exports.

-- Submits a batch of requests atomically. Each gets a step for every target that can carry it
-- out. Returns for each array element its 1-based position, the request's ID and one of:
--   new       the request was stored
--   same      a request with the same ID or idempotency key and the same content exists
--   conflict  the ID or idempotency key exists with different content; nothing was stored
--
-- Regimes, names and regions are comma-separated lists. `hashes` has a 32-byte hash for each name,
-- followed by a 16-byte search hash for each (which gateways of earlier releases omit), and by
-- any folded hashes. `reviews` tells whether a request without a match goes to review. `messages`
-- holds the data subjects' encrypted messages, if any.
-- `options` is null if no request has any, and `capabilities` (see
-- operations.sql) is null if all targets only erase and export.
--
-- Unless `self_approvable` is null, each new request gets an audit entry in the name of `actor`, who
-- may approve only the listed requests: those await approval at the submitter's choice, not under
-- the two-person rule.
--
-- Replanning the statements would almost double the cost of a small batch, so they use generic
-- plans. Each plan must remain efficient even if it was made while the tables were empty.
CREATE OR REPLACE FUNCTION gateway.submit(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], capabilities jsonb, options jsonb[], actor text, self_approvable uuid[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
    lanes integer[];
    fresh uuid[];
    again uuid[];
    fresh_options jsonb[];
BEGIN
    PERFORM ledger.durably();
    IF coalesce(cardinality(targets), 0) = 0 OR cardinality(targets) <> cardinality(target_regions) THEN
        RAISE EXCEPTION 'a request requires at least one target, and a list of regions for each target' USING ERRCODE = 'DR001';
    END IF;
    lanes := ledger.lanes(targets, target_regions);

    -- Insert in a fixed order to avoid deadlocks between concurrent duplicate submissions.
    WITH inserted AS (
        INSERT INTO ledger.request (id, kind, regimes, channel, state, received_at, acknowledge_by, answer_by, subject,
                                    idempotency, content, epoch, wrapped_key, sealed, names, hashes, reviewed, folded_hashes)
        SELECT g.id, g.kind, string_to_array(g.regimes, ','), g.channel,
               CASE WHEN g.approval THEN 'awaiting-approval' WHEN g.kind IN ('deletion', 'access') THEN 'open' ELSE 'in-review' END,
               g.received, g.acknowledge, g.answer,
               g.subject, g.idempotency, g.content, g.epoch, g.wrapped_key, g.sealed,
               string_to_array(g.names, ','), substring(g.hashes FOR 32 * cardinality(string_to_array(g.names, ','))), g.review,
               CASE WHEN octet_length(g.hashes) > 48 * cardinality(string_to_array(g.names, ',')) THEN ARRAY(
                   SELECT substring(g.hashes FROM generate_series(48 * cardinality(string_to_array(g.names, ',')) + 1,
                                                                  octet_length(g.hashes), 16) FOR 16)) END
        FROM unnest(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies,
                    contents, epochs, wrapped_keys, sealeds, names, hashes, reviews)
             AS g (id, kind, regimes, channel, approval, received, acknowledge, answer, subject, idempotency,
                   content, epoch, wrapped_key, sealed, names, hashes, review)
        ORDER BY g.idempotency, g.id
        ON CONFLICT DO NOTHING
        RETURNING id)
    SELECT coalesce(array_agg(id), '{}') INTO fresh FROM inserted;

    -- Closed requests are in another table. Check it only now, with a new snapshot: a transaction
    -- that was moving a duplicate there must have committed before the insert above could succeed.
    -- Unlike EXISTS, these subqueries cannot be planned as a scan of all closed requests.
    SELECT array_agg(r.id) INTO again FROM ledger.request r
    WHERE r.id = ANY (fresh)
      AND (r.id = (SELECT c.id FROM ledger.closed c WHERE c.id >= r.id ORDER BY c.id LIMIT 1)
           OR r.idempotency = (SELECT c.idempotency FROM ledger.closed c WHERE c.idempotency >= r.idempotency
                               ORDER BY c.idempotency LIMIT 1));
    IF again IS NOT NULL THEN
        DELETE FROM ledger.request WHERE id = ANY (again);
        fresh := ARRAY(SELECT f FROM unnest(fresh) f WHERE f <> ALL (again));
    END IF;

    INSERT INTO ledger.mention (request, person)
    SELECT DISTINCT g.id, CASE WHEN octet_length(g.hashes) > 32 * n.n THEN substring(g.hashes FROM 32 * n.n + 16 * i - 15 FOR 16)
                               ELSE substring(g.hashes FROM 32 * i - 31 FOR 16) END
    FROM unnest(ids, names, hashes) AS g (id, names, hashes)
    CROSS JOIN LATERAL (SELECT cardinality(string_to_array(g.names, ','))) n (n) CROSS JOIN LATERAL generate_series(1, n.n) i
    WHERE cardinality(fresh) = cardinality(ids) OR g.id = ANY (fresh);

    IF cardinality(array_remove(messages, NULL)) > 0 THEN
        INSERT INTO ledger.message (request, sealed)
        SELECT g.id, g.message FROM unnest(ids, messages) AS g (id, message)
        WHERE g.message IS NOT NULL AND g.id = ANY (fresh)
        ON CONFLICT DO NOTHING;
    END IF;

    IF self_approvable IS NOT NULL THEN
        PERFORM ledger.write_down(f.id, actor, CASE WHEN f.id = ANY (self_approvable)
            THEN '{"act": "file", "details": {"selfApproval": true}}'::jsonb ELSE '{"act": "file"}' END)
        FROM unnest(fresh) f (id) ORDER BY array_position(ids, f.id);
    END IF;

    IF capabilities IS NULL AND options IS NULL AND 'opt-out' <> ALL (kinds) AND NOT ledger.has_legal_holds() THEN
        -- Equivalent to ledger.create_steps, without its function calls for each step.
        INSERT INTO ledger.step (request, lane, state, deadline, received_at)
        SELECT r.id, CASE r.kind WHEN 'access' THEN -l ELSE l END, CASE r.state WHEN 'open' THEN 'ready' ELSE 'parked' END, r.deadline,
               r.received_at
        FROM ledger.request r CROSS JOIN unnest(lanes) l WHERE r.id = ANY (fresh) AND r.kind IN ('deletion', 'access');
    ELSE
        fresh_options := ARRAY(SELECT options[array_position(ids, f.id)] FROM unnest(fresh) f (id));
        PERFORM ledger.create_steps(fresh, fresh_options, targets, lanes, capabilities);
        PERFORM ledger.apply_options(fresh, fresh_options);
    END IF;

    IF cardinality(fresh) = cardinality(ids) THEN
        RETURN QUERY SELECT g.n::integer, 'new', g.id FROM unnest(ids) WITH ORDINALITY AS g (id, n);
        RETURN;
    END IF;
    -- Duplicates are rare, so plan this lookup for the current table sizes.
    SET LOCAL plan_cache_mode = force_custom_plan;
    RETURN QUERY
    SELECT g.n::integer,
           CASE WHEN g.id = ANY (fresh) AND g.n = array_position(ids, g.id) THEN 'new'
                WHEN f.content = g.content THEN 'same'
                WHEN f.content IS NOT NULL THEN 'conflict'
                ELSE 'unknown' END,
           coalesce(f.id, g.id)
    FROM unnest(ids, idempotencies, contents) WITH ORDINALITY AS g (id, idempotency, content, n)
    LEFT JOIN LATERAL (
        SELECT x.id, x.content FROM (
            SELECT 1 AS rank, r.id, r.content FROM ledger.request r WHERE r.idempotency = g.idempotency
            UNION ALL SELECT 2, c.id, c.content FROM ledger.closed c WHERE c.idempotency = g.idempotency
            UNION ALL SELECT 3, r.id, r.content FROM ledger.request r WHERE r.id = g.id
            UNION ALL SELECT 4, c.id, c.content FROM ledger.closed c WHERE c.id = g.id) x
        ORDER BY x.rank LIMIT 1) f ON true;
END
$$;

-- Applies a user action to a request. See ledger.act.
CREATE OR REPLACE FUNCTION gateway.act(wanted uuid, who text, deed jsonb) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, who, deed)
$$;

-- Retires the steps of up to `most` requests that wait for a removed target or operation, on
-- behalf of `who`. Returns the number of requests, or -1 if the workflow still has the target with
-- all of its operations, or no worker has published the target list yet.
CREATE OR REPLACE FUNCTION gateway.retire(wanted text, reason text, who text, most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    lanes integer[] := ARRAY(SELECT l.id FROM ledger.lane l WHERE l.target = wanted AND ledger.is_retired_lane(l));
    left_over uuid[];
BEGIN
    PERFORM ledger.durably();
    IF lanes = '{}' AND NOT ledger.is_retired(wanted) THEN
        RETURN -1;
    END IF;
    SELECT array_agg(x.request) INTO left_over FROM (
        SELECT s.request FROM ledger.step s WHERE s.lane = ANY (lanes) AND s.state = 'ready'
        UNION SELECT s.request FROM ledger.step s WHERE s.lane = ANY (lanes) AND s.state IN ('leased', 'waiting')
        UNION SELECT s.request FROM ledger.step s WHERE s.lane = ANY (lanes) AND s.state = 'parked'
        LIMIT most) x;
    IF left_over IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM FROM ledger.request WHERE id = ANY (left_over) ORDER BY id FOR UPDATE;
    PERFORM ledger.retire(left_over, lanes, reason, who);
    PERFORM ledger.suppress(left_over);
    PERFORM ledger.release_steps(left_over);
    PERFORM ledger.end_whole(left_over);
    PERFORM ledger.write_down(NULL, who, jsonb_build_object('act', 'retire', 'details', jsonb_build_object(
        'target', wanted, 'reason', reason, 'requests', cardinality(left_over))));
    RETURN cardinality(left_over);
END
$$;

-- Returns a request with its steps and evidence, or null if it does not exist. The result does not
-- identify the data subject.
CREATE OR REPLACE FUNCTION gateway.view(wanted uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state,
        'received_at', r.received_at, 'acknowledge_by', r.acknowledge_by, 'answer_by', r.answer_by,
        'extended_to', r.extended_to, 'extension_reason', r.extension_reason, 'fetch_by', ledger.fetch_by(r),
        'extension_notice_at', ledger.extension_notice_time(r.id),
        'assignee', r.assignee, 'note_count', cardinality(r.notes),
        'waiting_for', ledger.waiting_for(r), 'purposes', ledger.purposes_of(r.kind, r.purposes), 'source', r.source,
        'appeal', ledger.appeal_view(r.id),
        'notices', CASE WHEN r.recipient IS NOT NULL THEN ledger.format_notices(r.id) END,
        'held', CASE WHEN r.held THEN true END))
        || jsonb_build_object('steps', ledger.rename_new_outcomes(ledger.with_omissions(
            (SELECT jsonb_agg(ledger.format_step(s, l) ORDER BY l.operation <> 'resolve', abs(s.lane))
             FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = r.id))))
    FROM ledger.request r WHERE r.id = wanted
    UNION ALL
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'acknowledge_by', c.acknowledge_by, 'answer_by', c.answer_by,
        'extended_to', c.extended_to, 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
        'notices', ledger.format_notices(c.id),
        'appeal', ledger.appeal_view(c.id),
        'purposes', ledger.purposes_of(c.kind, c.purposes), 'source', c.source, 'decision', c.decision))
        || jsonb_build_object('steps', ledger.rename_new_outcomes(c.steps))
    FROM ledger.closed c WHERE c.id = wanted
$$;

-- Lists open requests in the given states that are due before `due_before`, in deadline order after
-- the cursor. A settling step does not count as failing.
CREATE OR REPLACE FUNCTION gateway.list_open(
    states text[], due_before timestamptz, after_time timestamptz, after_id uuid, most integer)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean,
               steps integer, steps_done integer, steps_failing integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT r.id, r.kind, r.regimes, r.channel, r.state, r.received_at, r.acknowledge_by, r.deadline,
           r.extended_to IS NOT NULL, s.n::integer, s.done::integer, s.failing::integer
    FROM (SELECT x.* FROM unnest(states) AS t (state)
          CROSS JOIN LATERAL (
              SELECT q.* FROM ledger.request q
              WHERE q.state = t.state AND (q.deadline, q.id) > (after_time, after_id) AND q.deadline < due_before
              ORDER BY q.deadline, q.id LIMIT most) x
          ORDER BY x.deadline, x.id LIMIT most) r
    CROSS JOIN LATERAL (
        SELECT count(*) AS n, count(*) FILTER (WHERE p.state = 'done') AS done,
               count(*) FILTER (WHERE p.state <> 'done' AND p.failures > 0 AND NOT p.settling) AS failing
        FROM ledger.step p WHERE p.request = r.id) s
    ORDER BY r.deadline, r.id
$$;

-- Lists closed requests in one state, in closing order after the cursor.
CREATE OR REPLACE FUNCTION gateway.list_ended(wanted text, after_time timestamptz, after_id uuid, most integer)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean, closed_at timestamptz,
               steps integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off AS $$
    SELECT c.id, c.kind, c.regimes, c.channel, c.state, c.received_at, c.acknowledge_by,
           coalesce(c.extended_to, c.answer_by), c.extended_to IS NOT NULL, c.closed_at, jsonb_array_length(c.steps)
    FROM ledger.closed c
    WHERE c.state = wanted AND (c.closed_at, c.id) > (after_time, after_id)
    ORDER BY c.closed_at, c.id LIMIT most
$$;

-- Returns what is needed to read a finished export: the wrapped request key, and each target's
-- chunk count. Returns nothing for an expired export, even if no worker has deleted it yet.
CREATE OR REPLACE FUNCTION gateway.archive(wanted uuid) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.ready_at,
           (SELECT jsonb_agg(jsonb_build_object(
                'target', l.target, 'lane', s.lane, 'evidence', s.evidence, 'exported_at', s.finished_at,
                'pieces', (SELECT count(*) FROM ledger.piece p WHERE p.request = s.request AND p.lane = s.lane))
                ORDER BY l.target, s.lane)
            FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = r.id AND s.outcome IN ('exported', 'attested'))
    FROM ledger.request r WHERE r.id = wanted AND r.state = 'ready' AND ledger.fetch_by(r) >= now()
$$;

-- Returns up to `most` chunks of a finished export, starting at `first`.
CREATE OR REPLACE FUNCTION gateway.pieces(wanted uuid, part integer, first integer, most integer) RETURNS TABLE (number integer, sealed bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.number, p.sealed FROM ledger.piece p
    WHERE p.request = wanted AND p.lane = part AND p.number >= first AND p.number < first + most
        AND EXISTS (SELECT FROM ledger.request r WHERE r.id = wanted AND r.state = 'ready')
    ORDER BY p.number
$$;
