-- What a gateway may do.

-- Takes requests in, each with a step for every target, unless a person carries it out. All or none. For each of the arrays' entries, by
-- number from 1:
--   new       it is in the ledger
--   same      it was there already: the same id or idempotency key, with the same content
--   conflict  the same id or idempotency key, with another content: nothing was done
-- and the id that it has. Regimes, names and regions are lists with commas; `hashes` has 32 bytes for each name, and behind them 16 for each, by
-- which the person is found (gateways of earlier releases don't send these); `reviews` says whether a person looks at a request under
-- which nobody is found; `messages` are what some of them wrote.
CREATE OR REPLACE FUNCTION gateway.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
#variable_conflict use_column
DECLARE
    lanes integer[];
    fresh uuid[];
    again uuid[];
BEGIN
    PERFORM ledger.durably();
    IF coalesce(cardinality(targets), 0) = 0 OR cardinality(targets) <> cardinality(target_regions) THEN
        RAISE EXCEPTION 'a request requires at least one target, and a list of regions for each target' USING ERRCODE = 'DR001';
    END IF;
    lanes := ledger.lanes(targets, target_regions);

    -- In one order, so that two that file the same don't wait for each other in a circle.
    WITH inserted AS (
        INSERT INTO ledger.request (id, kind, regimes, channel, state, received_at, acknowledge_by, answer_by, subject,
                                    idempotency, content, epoch, wrapped_key, sealed, names, hashes, reviewed)
        SELECT g.id, g.kind, string_to_array(g.regimes, ','), g.channel,
               CASE WHEN g.approval THEN 'awaiting-approval' WHEN g.kind IN ('deletion', 'access') THEN 'open' ELSE 'in-review' END,
               g.received, g.acknowledge, g.answer,
               g.subject, g.idempotency, g.content, g.epoch, g.wrapped_key, g.sealed,
               string_to_array(g.names, ','), substring(g.hashes FOR 32 * cardinality(string_to_array(g.names, ','))), g.review
        FROM unnest(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies,
                    contents, epochs, wrapped_keys, sealeds, names, hashes, reviews)
             AS g (id, kind, regimes, channel, approval, received, acknowledge, answer, subject, idempotency,
                   content, epoch, wrapped_key, sealed, names, hashes, review)
        ORDER BY g.idempotency, g.id
        ON CONFLICT DO NOTHING
        RETURNING id)
    SELECT coalesce(array_agg(id), '{}') INTO fresh FROM inserted;

    -- Those that are ended lie in another table. To be looked for only now, with a new view of the data: whoever
    -- was moving one there had committed before the insert above could succeed.
    SELECT array_agg(r.id) INTO again FROM ledger.request r
    WHERE r.id = ANY (fresh)
      AND (EXISTS (SELECT FROM ledger.closed c WHERE c.id = r.id)
           OR r.idempotency IS NOT NULL
              AND EXISTS (SELECT FROM ledger.closed c WHERE c.idempotency = r.idempotency));
    IF again IS NOT NULL THEN
        DELETE FROM ledger.request WHERE id = ANY (again);
        fresh := ARRAY(SELECT f FROM unnest(fresh) f WHERE f <> ALL (again));
    END IF;

    INSERT INTO ledger.step (request, lane, state, deadline, received_at)
    SELECT r.id, CASE r.kind WHEN 'access' THEN -l ELSE l END, CASE r.state WHEN 'open' THEN 'ready' ELSE 'parked' END, r.deadline,
           r.received_at
    FROM ledger.request r CROSS JOIN unnest(lanes) l WHERE r.id = ANY (fresh) AND r.kind IN ('deletion', 'access');

    INSERT INTO ledger.mention (request, person)
    SELECT DISTINCT g.id, CASE WHEN octet_length(g.hashes) > 32 * n.n THEN substring(g.hashes FROM 32 * n.n + 16 * i - 15 FOR 16)
                               ELSE substring(g.hashes FROM 32 * i - 31 FOR 16) END
    FROM unnest(ids, names, hashes) AS g (id, names, hashes)
    CROSS JOIN LATERAL (SELECT cardinality(string_to_array(g.names, ','))) n (n) CROSS JOIN LATERAL generate_series(1, n.n) i
    WHERE g.id = ANY (fresh);

    IF cardinality(array_remove(messages, NULL)) > 0 THEN
        INSERT INTO ledger.message (request, sealed)
        SELECT g.id, g.message FROM unnest(ids, messages) AS g (id, message)
        WHERE g.message IS NOT NULL AND g.id = ANY (fresh)
        ON CONFLICT DO NOTHING;
    END IF;

    IF cardinality(fresh) = cardinality(ids) THEN
        RETURN QUERY SELECT g.n::integer, 'new', g.id FROM unnest(ids) WITH ORDINALITY AS g (id, n);
        RETURN;
    END IF;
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

-- Somebody does something with a request: see ledger.act.
CREATE OR REPLACE FUNCTION gateway.act(wanted uuid, who text, deed jsonb) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, who, deed)
$$;

-- Ends what waits for a target that the workflow doesn't have any more, by a person's word; so many requests at a time. How
-- many; -1: the workflow has the target, or nobody has said yet which it has.
CREATE OR REPLACE FUNCTION gateway.retire(wanted text, reason text, who text, most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    lanes integer[] := ARRAY(SELECT l.id FROM ledger.lane l WHERE l.target = wanted);
    left_over uuid[];
BEGIN
    PERFORM ledger.durably();
    IF NOT EXISTS (SELECT FROM ledger.target) OR EXISTS (SELECT FROM ledger.target t WHERE t.name = wanted) THEN
        RETURN -1;
    END IF;
    SELECT array_agg(x.request) INTO left_over FROM (
        SELECT s.request FROM ledger.step s WHERE s.lane = ANY (lanes) AND s.state = 'ready'
        UNION SELECT s.request FROM ledger.step s WHERE s.lane = ANY (lanes) AND s.state IN ('leased', 'waiting')
        UNION SELECT s.request FROM ledger.request r JOIN ledger.step s ON s.request = r.id
              WHERE r.state = 'awaiting-approval' AND s.lane = ANY (lanes) AND s.state = 'parked'
        LIMIT most) x;
    IF left_over IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM FROM ledger.request WHERE id = ANY (left_over) ORDER BY id FOR UPDATE;
    PERFORM ledger.retire(left_over, lanes, reason, who);
    PERFORM ledger.end_whole(left_over);
    PERFORM ledger.write_down(NULL, who, jsonb_build_object('act', 'retire', 'details', jsonb_build_object(
        'target', wanted, 'reason', reason, 'requests', cardinality(left_over))));
    RETURN cardinality(left_over);
END
$$;

-- A request as others see it, with its proof once it has ended; NULL: there is none. Nothing in it identifies the person.
CREATE OR REPLACE FUNCTION gateway.view(wanted uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state,
        'received_at', r.received_at, 'acknowledge_by', r.acknowledge_by, 'answer_by', r.answer_by,
        'extended_to', r.extended_to, 'extension_reason', r.extension_reason, 'fetch_by', ledger.fetch_by(r),
        'held', CASE WHEN r.held THEN true END))
        || jsonb_build_object('steps', ledger.with_omissions(
            (SELECT jsonb_agg(ledger.step_view(s) ORDER BY abs(s.lane)) FROM ledger.step s WHERE s.request = r.id)))
    FROM ledger.request r WHERE r.id = wanted
    UNION ALL
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'acknowledge_by', c.acknowledge_by, 'answer_by', c.answer_by,
        'extended_to', c.extended_to, 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
        'decision', c.decision))
        || jsonb_build_object('steps', c.steps)
    FROM ledger.closed c WHERE c.id = wanted
$$;

-- Requests that are not ended, by deadline, after the given one; of the states given, due before the given time. A step which was erased
-- and settles isn't one that fails.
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

-- Ended requests, in the order in which they ended, after the given one.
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

-- What is needed to open an archive that is ready: the request's key, and for each target how many pieces there are. None that has waited
-- too long, whenever a worker comes by to delete it.
CREATE OR REPLACE FUNCTION gateway.archive(wanted uuid) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.ready_at,
           (SELECT jsonb_agg(jsonb_build_object(
                'target', l.target, 'lane', s.lane, 'evidence', s.evidence, 'exported_at', s.finished_at,
                'pieces', (SELECT count(*) FROM ledger.piece p WHERE p.request = s.request AND p.lane = s.lane))
                ORDER BY l.target, s.lane)
            FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = r.id AND s.outcome = 'exported')
    FROM ledger.request r WHERE r.id = wanted AND r.state = 'ready' AND ledger.fetch_by(r) >= now()
$$;

-- Pieces of an archive that is ready, from this one on.
CREATE OR REPLACE FUNCTION gateway.pieces(wanted uuid, part integer, first integer, most integer) RETURNS TABLE (number integer, sealed bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.number, p.sealed FROM ledger.piece p
    WHERE p.request = wanted AND p.lane = part AND p.number >= first AND p.number < first + most
        AND EXISTS (SELECT FROM ledger.request r WHERE r.id = wanted AND r.state = 'ready')
    ORDER BY p.number
$$;
