-- Stores new requests, from the gateway or the desk.

-- Submits a batch of requests atomically. Each gets a step for every target that can carry it
-- out. Returns for each array element its 1-based position, the request's ID and one of:
--   new       the request was stored
--   same      a request with the same ID or idempotency key and the same content exists
--   conflict  the ID or idempotency key exists with different content; nothing was stored
--
-- Unless `actor` is null, each new request gets an audit entry in that user's name.
--
-- Replanning the statements would almost double the cost of a small batch, so they use generic
-- plans. Each plan must remain efficient even if it was made while the tables were empty.
CREATE OR REPLACE FUNCTION gateway.submit_requests(submissions shared.submission[], targets shared.target[], actor text)
RETURNS TABLE (number integer, result text, request uuid)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
    ids uuid[];
    queues integer[];
    new_ids uuid[];
    closed_ids uuid[];
    new_options jsonb[];
    has_messages boolean;
    is_plain_erasure boolean;
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF coalesce(cardinality(targets), 0) = 0 THEN
        RAISE EXCEPTION 'a request requires at least one target' USING ERRCODE = 'DR001';
    END IF;
    queues := ledger.ensure_queues(targets);
    SELECT array_agg(g.id), count(g.message) > 0, bool_and(g.kind = 'deletion' AND g.options IS NULL)
        AND NOT EXISTS (SELECT FROM unnest(targets) t WHERE 'erase' <> ALL (t.operations))
    INTO ids, has_messages, is_plain_erasure FROM unnest(submissions) g;

    -- Insert in a fixed order to avoid deadlocks between concurrent duplicate submissions.
    WITH inserted AS (
        INSERT INTO ledger.request (id, kind, regimes, channel, state, received_at, acknowledge_by, answer_by, subject,
                                    idempotency, content, epoch, wrapped_key, ciphertext, names, hashes, review_if_no_match, folded_hashes)
        SELECT g.id, g.kind, g.regimes, g.channel,
               CASE WHEN g.needs_approval THEN 'awaiting-approval' WHEN ledger.is_manual_kind(g.kind) THEN 'in-review' ELSE 'open' END,
               g.received_at, g.acknowledge_by, g.answer_by, g.subject_hash, g.idempotency_hash, g.content_hash, g.key_epoch,
               g.wrapped_key, g.ciphertext, g.names, g.exact_hashes, g.review_if_no_match, nullif(g.folded_hashes, '{}')
        FROM unnest(submissions) g ORDER BY g.idempotency_hash, g.id
        ON CONFLICT DO NOTHING
        RETURNING id)
    SELECT coalesce(array_agg(id), '{}') INTO new_ids FROM inserted;

    -- Closed requests are in another table. Check it only now, with a new snapshot: a transaction
    -- that was moving a duplicate there must have committed before the insert above could succeed.
    -- Unlike EXISTS, these subqueries cannot be planned as a scan of all closed requests.
    SELECT array_agg(r.id) INTO closed_ids FROM ledger.request r
    WHERE r.id = ANY (new_ids)
      AND (r.id = (SELECT c.id FROM ledger.closed c WHERE c.id >= r.id ORDER BY c.id LIMIT 1)
           OR r.idempotency = (SELECT c.idempotency FROM ledger.closed c WHERE c.idempotency >= r.idempotency
                               ORDER BY c.idempotency LIMIT 1));
    IF closed_ids IS NOT NULL THEN
        DELETE FROM ledger.request WHERE id = ANY (closed_ids);
        new_ids := ARRAY(SELECT f FROM unnest(new_ids) f WHERE f <> ALL (closed_ids));
    END IF;

    INSERT INTO ledger.subject_index (request, search_hash)
    SELECT DISTINCT g.id, unnest(g.search_hashes) FROM unnest(submissions) g
    WHERE cardinality(new_ids) = cardinality(ids) OR g.id = ANY (new_ids);

    IF has_messages THEN
        INSERT INTO ledger.message (request, ciphertext)
        SELECT g.id, g.message FROM unnest(submissions) g
        WHERE g.message IS NOT NULL AND g.id = ANY (new_ids)
        ON CONFLICT DO NOTHING;
    END IF;

    IF actor IS NOT NULL THEN
        PERFORM ledger.append_audit_entry(f.id, actor, CASE WHEN submissions[array_position(ids, f.id)].self_approvable
            THEN '{"act": "file", "details": {"selfApproval": true}}'::jsonb ELSE '{"act": "file"}' END)
        FROM unnest(new_ids) f (id) ORDER BY array_position(ids, f.id);
    END IF;

    IF is_plain_erasure AND NOT ledger.has_legal_holds() THEN
        -- Equivalent to ledger.create_steps, without its function calls for each step.
        INSERT INTO ledger.step (request, queue, state, deadline, received_at)
        SELECT r.id, q.id, CASE r.state WHEN 'open' THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
        FROM ledger.request r CROSS JOIN unnest(queues) q (id) WHERE r.id = ANY (new_ids);
    ELSE
        new_options := ARRAY(SELECT submissions[array_position(ids, f.id)].options FROM unnest(new_ids) f (id));
        PERFORM ledger.create_steps(new_ids, new_options, targets, queues);
        PERFORM ledger.apply_options(new_ids, new_options);
    END IF;

    IF cardinality(new_ids) = cardinality(ids) THEN
        RETURN QUERY SELECT g.n::integer, 'new', g.id FROM unnest(ids) WITH ORDINALITY AS g (id, n);
        RETURN;
    END IF;
    -- Duplicates are rare, so plan this lookup for the current table sizes.
    SET LOCAL plan_cache_mode = force_custom_plan;
    RETURN QUERY
    SELECT g.n::integer,
           CASE WHEN g.id = ANY (new_ids) AND g.n = array_position(ids, g.id) THEN 'new'
                WHEN f.content = g.content THEN 'same'
                WHEN f.content IS NOT NULL THEN 'conflict'
                ELSE 'unknown' END,
           coalesce(f.id, g.id)
    FROM (SELECT s.id, s.idempotency_hash, s.content_hash, s.ordinality FROM unnest(submissions) WITH ORDINALITY s) g (id, idempotency, content, n)
    LEFT JOIN LATERAL (
        SELECT x.id, x.content FROM (
            SELECT 1 AS rank, r.id, r.content FROM ledger.request r WHERE r.idempotency = g.idempotency
            UNION ALL SELECT 2, c.id, c.content FROM ledger.closed c WHERE c.idempotency = g.idempotency
            UNION ALL SELECT 3, r.id, r.content FROM ledger.request r WHERE r.id = g.id
            UNION ALL SELECT 4, c.id, c.content FROM ledger.closed c WHERE c.id = g.id) x
        ORDER BY x.rank LIMIT 1) f ON true;
END
$$;

-- Like gateway.submit_requests. STRICT rules out a submission without an audit entry.
CREATE OR REPLACE FUNCTION desk.submit_requests(submissions shared.submission[], targets shared.target[], actor text)
RETURNS TABLE (number integer, result text, request uuid)
LANGUAGE sql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit_requests(submissions, targets, actor)
$$;

-- Creates the steps of new requests at the submitter's targets, whose erasure queues are `queues`.
-- The published targets may be outdated while a worker pool is scaled to zero.
CREATE OR REPLACE FUNCTION ledger.create_steps(request_ids uuid[], options jsonb[], targets shared.target[], queues integer[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE target_names text[] := ARRAY(SELECT t.name FROM unnest(targets) t);
BEGIN
    UPDATE ledger.request r
    SET purposes = p.purposes, source = g.option ->> 'source',
        state = CASE WHEN r.state = 'in-review' AND p.purposes && ANY (SELECT t.purposes FROM unnest(targets) t)
                     THEN 'open' ELSE r.state END
    FROM unnest(request_ids, options) AS g (id, option) CROSS JOIN LATERAL ledger.purposes_of(
        'opt-out', nullif(ARRAY(SELECT jsonb_array_elements_text(g.option -> 'purposes')), '{}')) p (purposes)
    -- The function hides the condition on the kind from the planner, which could choose its index.
    WHERE r.id = ANY (ARRAY[g.id]) AND ledger.operation_of(r.kind) = 'opt-out';

    -- If the configuration was reloaded after validation, the resolving target may be gone. Any
    -- queue serves until ledger.publish_operations moves the step.
    INSERT INTO ledger.step (request, queue, state, deadline, received_at)
    SELECT r.id, ledger.operation_queue(queues[coalesce(array_position(target_names, g.option ->> 'resolveAt'), 1)], 'resolve'), 'ready',
           r.deadline, r.received_at
    FROM unnest(request_ids, options) AS g (id, option) JOIN ledger.request r ON r.id = ANY (ARRAY[g.id])
    WHERE g.option ? 'resolveAt';

    INSERT INTO ledger.step (request, queue, state, deadline, received_at)
    SELECT r.id, ledger.operation_queue(t.queue, ledger.operation_of(r.kind)),
           CASE WHEN ledger.may_start(r, t.name) THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
    FROM unnest(targets, queues) AS t (name, regions, operations, purposes, queue)
    JOIN ledger.request r ON r.id = ANY (request_ids) AND ledger.needs_step(r, t.operations, t.purposes);
END
$$;

-- Passes the options of new requests to the features that use them. An element of `options` is null
-- if the request has none.
CREATE OR REPLACE FUNCTION ledger.apply_options(request_ids uuid[], options jsonb[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.record_appeal(g.id, (g.option ->> 'appealOf')::uuid)
    FROM unnest(request_ids, options) AS g (id, option) WHERE g.option ? 'appealOf';
    -- The canonical forms of identifiers, by which lookups match the spellings that the rules match.
    INSERT INTO ledger.subject_index (request, search_hash)
    SELECT DISTINCT g.id, decode(hash, 'hex')
    FROM unnest(request_ids, options) AS g (id, option), jsonb_array_elements_text(g.option -> 'spellings') AS hash
    WHERE decode(hash, 'hex') <> ALL (ARRAY(SELECT m.search_hash FROM ledger.subject_index m WHERE m.request = g.id));
    PERFORM ledger.suppress(request_ids);
    PERFORM ledger.queue_acknowledgments(request_ids, options);
END
$$;
