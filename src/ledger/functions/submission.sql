-- Stores new requests, from the gateway or the desk.

-- Stores a batch of requests atomically, each with a step at those of `targets` that can carry it out. Returns for each
-- submission its 1-based position (`number`), the request's ID, and the `result`:
--   new       the request was stored
--   same      a request with the same ID or idempotency key and the same content exists, or the submission repeats
--             an open request (repetitions.sql)
--   conflict  the ID or idempotency key exists with different content; nothing was stored
--   unknown   the duplicate that prevented the insert is gone; nothing was stored
-- Unless `actor` is null, each new request gets an audit entry (`file`) in that user's name.
--
-- Replanning the statements would almost double the cost of a small batch, so they use generic plans. Each plan must
-- remain efficient even if it was made while the tables were empty.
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
    duplicate_ids uuid[];
    has_exports boolean;
    has_repeatable boolean;
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF coalesce(cardinality(targets), 0) = 0 THEN
        RAISE EXCEPTION 'a request requires at least one target' USING ERRCODE = 'DR001';
    END IF;
    queues := ledger.ensure_queues(targets);
    SELECT array_agg(submission.id), bool_or(submission.kind = 'access'), bool_or(submission.may_repeat)
    INTO ids, has_exports, has_repeatable FROM unnest(submissions) submission;
    IF has_repeatable THEN
        PERFORM ledger.lock_subjects(submissions);
    END IF;

    -- Insert in a fixed order to avoid deadlocks between concurrent duplicate submissions.
    WITH inserted AS (
        INSERT INTO ledger.request (id, kind, regimes, channel, state, received_at, acknowledge_by, answer_by, subject,
                                    idempotency, content, epoch, wrapped_key, ciphertext, names, hashes, review_if_no_match, folded_hashes, subject_keys, submitter)
        SELECT submission.id, submission.kind, submission.regimes, submission.channel,
               CASE WHEN submission.needs_approval THEN 'awaiting-approval' WHEN ledger.is_manual_kind(submission.kind) THEN 'in-review' ELSE 'open' END,
               submission.received_at, submission.acknowledge_by, submission.answer_by, submission.subject_hash, submission.idempotency_hash, submission.content_hash, submission.key_epoch,
               submission.wrapped_key, submission.ciphertext, submission.names, submission.exact_hashes, submission.review_if_no_match, nullif(submission.folded_hashes, '{}'),
               submission.subject_keys, coalesce(submission.submitter, actor)
        FROM unnest(submissions) submission ORDER BY submission.idempotency_hash, submission.id
        ON CONFLICT DO NOTHING
        RETURNING id)
    SELECT coalesce(array_agg(id), '{}') INTO new_ids FROM inserted;

    -- Closed requests are in another table. Check it only now, with a new snapshot: a transaction
    -- that was moving a duplicate there must have committed before the insert above could succeed.
    -- Unlike EXISTS, these subqueries cannot be planned as a scan of all closed requests.
    SELECT array_agg(r.id) INTO duplicate_ids FROM ledger.request r
    WHERE r.id = ANY (new_ids)
      AND (r.id = (SELECT c.id FROM ledger.closed c WHERE c.id >= r.id ORDER BY c.id LIMIT 1)
           OR r.idempotency = (SELECT c.idempotency FROM ledger.closed c WHERE c.idempotency >= r.idempotency
                               ORDER BY c.idempotency LIMIT 1));
    IF has_repeatable THEN
        duplicate_ids := duplicate_ids || ledger.find_absorbed(submissions);
    END IF;
    IF duplicate_ids <> '{}' THEN
        DELETE FROM ledger.request WHERE id = ANY (ARRAY(SELECT unnest(duplicate_ids) INTERSECT SELECT unnest(new_ids)));
        new_ids := ARRAY(SELECT new_id FROM unnest(new_ids) new_id WHERE new_id <> ALL (duplicate_ids));
    END IF;

    IF has_repeatable THEN
        new_ids := ledger.start_or_absorb(submissions, new_ids, targets, queues, actor);
    ELSE
        PERFORM ledger.start_requests(submissions, new_ids, targets, queues, actor);
    END IF;
    IF has_exports THEN
        PERFORM ledger.index_access_requests(new_ids);
    END IF;
    -- The first condition spares most batches the search, and the second the call.
    PERFORM ledger.await_exports(new_ids) WHERE EXISTS (SELECT FROM ledger.access_key) AND EXISTS (
        SELECT FROM ledger.access_key k WHERE k.subject_key = ANY (ARRAY(SELECT unnest(s.subject_keys || s.search_hashes) FROM unnest(submissions) s)));

    IF cardinality(new_ids) = cardinality(ids) THEN
        RETURN QUERY SELECT submission.n::integer, 'new', submission.id FROM unnest(ids) WITH ORDINALITY AS submission (id, n);
        RETURN;
    END IF;
    -- Duplicates are rare, so plan this lookup for the current table sizes.
    SET LOCAL plan_cache_mode = force_custom_plan;
    RETURN QUERY
    SELECT submission.n::integer,
           CASE WHEN submission.id = ANY (new_ids) AND submission.n = array_position(ids, submission.id) THEN 'new'
                WHEN stored.content = submission.content THEN 'same'
                WHEN stored.content IS NOT NULL THEN 'conflict'
                ELSE 'unknown' END,
           coalesce(stored.id, submission.id)
    FROM (SELECT s.id, s.idempotency_hash, s.content_hash, s.ordinality, ledger.repetition_key(submissions[s.ordinality])
          FROM unnest(submissions) WITH ORDINALITY s) submission (id, idempotency, content, n, repetition_key)
    LEFT JOIN LATERAL (
        SELECT candidate.id, candidate.content FROM (
            SELECT 1 AS rank, r.id, r.content FROM ledger.request r WHERE r.idempotency = submission.idempotency
            UNION ALL SELECT 2, c.id, c.content FROM ledger.closed c WHERE c.idempotency = submission.idempotency
            UNION ALL SELECT 3, r.id, r.content FROM ledger.request r WHERE r.id = submission.id
            UNION ALL SELECT 4, c.id, c.content FROM ledger.closed c WHERE c.id = submission.id
            UNION ALL SELECT 5, known.request, known.content FROM ledger.repetition known WHERE known.idempotency = submission.repetition_key) candidate
        ORDER BY candidate.rank LIMIT 1) stored ON true;
END
$$;

-- Stores requests that the user `actor` entered at the desk. Returns for each its 1-based position, its ID, and whether
-- it is `new`, the `same` as a stored one, or in `conflict` with one that has its ID or idempotency key. STRICT makes a
-- call with a null `actor` do nothing, so the desk cannot submit without an audit entry.
CREATE OR REPLACE FUNCTION desk.submit_requests(submissions shared.submission[], targets shared.target[], actor text)
RETURNS TABLE (number integer, result text, request uuid)
LANGUAGE sql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit_requests(submissions, targets, actor)
$$;

-- Completes the just inserted rows of `new_ids`, which are among `submissions`: stores their search hashes, messages,
-- audit entries and steps. `queues` has the erasure queue of each of `targets`.
CREATE OR REPLACE FUNCTION ledger.start_requests(
    submissions shared.submission[], new_ids uuid[], targets shared.target[], queues integer[], actor text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    ids uuid[];
    new_options jsonb[];
    has_messages boolean;
    is_plain_erasure boolean;
    current_timeline integer;
BEGIN
    SELECT array_agg(submission.id), count(submission.message) > 0,
           bool_and(submission.kind = 'deletion' AND submission.options IS NULL)
               AND NOT EXISTS (SELECT FROM unnest(targets) t WHERE 'erase' <> ALL (t.operations))
    INTO ids, has_messages, is_plain_erasure FROM unnest(submissions) submission;

    INSERT INTO ledger.subject_index (request, search_hash)
    SELECT DISTINCT submission.id, unnest(submission.search_hashes) FROM unnest(submissions) submission
    -- The first condition skips the array search if all requests are new.
    WHERE cardinality(new_ids) = cardinality(ids) OR submission.id = ANY (new_ids);

    IF has_messages THEN
        INSERT INTO ledger.message (request, ciphertext)
        SELECT submission.id, submission.message FROM unnest(submissions) submission
        WHERE submission.message IS NOT NULL AND submission.id = ANY (new_ids)
        ON CONFLICT DO NOTHING;
    END IF;

    IF actor IS NOT NULL THEN
        PERFORM ledger.append_audit_entry(stored.id, actor, CASE WHEN submissions[array_position(ids, stored.id)].self_approvable
            THEN '{"act": "file", "details": {"selfApproval": true}}'::jsonb ELSE '{"act": "file"}' END)
        FROM unnest(new_ids) stored (id) ORDER BY array_position(ids, stored.id);
    END IF;

    IF is_plain_erasure AND NOT ledger.has_legal_holds() THEN
        -- Equivalent to ledger.create_steps, without its function calls for each step.
        current_timeline := ledger.timeline();
        INSERT INTO ledger.step (request, queue, state, deadline, received_at, timeline)
        SELECT r.id, q.id, CASE r.state WHEN 'open' THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at, current_timeline
        FROM ledger.request r CROSS JOIN unnest(queues) q (id) WHERE r.id = ANY (new_ids);
    ELSE
        new_options := ARRAY(SELECT submissions[array_position(ids, stored.id)].options FROM unnest(new_ids) stored (id));
        PERFORM ledger.create_steps(new_ids, new_options, targets, queues);
        PERFORM ledger.apply_options(new_ids, new_options);
    END IF;
END
$$;

-- Creates the steps of new requests. `options` is parallel to `request_ids`, and `queues` has the erasure queue of each
-- of `targets`. These come from the submitter, because ledger.target may be outdated while no worker runs.
CREATE OR REPLACE FUNCTION ledger.create_steps(request_ids uuid[], options jsonb[], targets shared.target[], queues integer[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE target_names text[] := ARRAY(SELECT t.name FROM unnest(targets) t);
BEGIN
    -- An opt-out's steps depend on its purposes, so store those first. It needs no review if a target handles one.
    UPDATE ledger.request r
    SET purposes = requested.purposes, source = submission.option ->> 'source',
        state = CASE WHEN r.state = 'in-review' AND requested.purposes && ANY (SELECT t.purposes FROM unnest(targets) t)
                     THEN 'open' ELSE r.state END
    FROM unnest(request_ids, options) AS submission (id, option) CROSS JOIN LATERAL ledger.purposes_of(
        'opt-out', nullif(ARRAY(SELECT jsonb_array_elements_text(submission.option -> 'purposes')), '{}')) requested (purposes)
    -- The function hides the condition on the kind from the planner, which could choose its index.
    WHERE r.id = ANY (ARRAY[submission.id]) AND ledger.operation_of(r.kind) = 'opt-out';

    -- `resolveAt` names the target that looks up the accounts. It may be gone if the configuration was reloaded after
    -- validation. Then any queue serves until ledger.publish_operations moves the step.
    INSERT INTO ledger.step (request, queue, state, deadline, received_at)
    SELECT r.id, ledger.ensure_operation_queue(queues[coalesce(array_position(target_names, submission.option ->> 'resolveAt'), 1)], 'resolve'), 'ready',
           r.deadline, r.received_at
    FROM unnest(request_ids, options) AS submission (id, option) JOIN ledger.request r ON r.id = ANY (ARRAY[submission.id])
    WHERE submission.option ? 'resolveAt';

    INSERT INTO ledger.step (request, queue, state, deadline, received_at)
    SELECT r.id, ledger.ensure_operation_queue(t.queue, ledger.operation_of(r.kind)),
           CASE WHEN ledger.may_start(r, t.name) THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
    FROM unnest(targets, queues) AS t (name, regions, operations, purposes, queue)
    JOIN ledger.request r ON r.id = ANY (request_ids) AND ledger.needs_step(r, t.operations, t.purposes);
END
$$;

-- Completes the submission of new requests: links appeals to their originals, indexes further spellings, adds opt-outs
-- to the suppression list, logs verified mailboxes and queues acknowledgments. `options` has an object or null for each
-- of `request_ids`.
CREATE OR REPLACE FUNCTION ledger.apply_options(request_ids uuid[], options jsonb[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.record_appeal(submission.id, (submission.option ->> 'appealOf')::uuid)
    FROM unnest(request_ids, options) AS submission (id, option) WHERE submission.option ? 'appealOf';
    -- `spellings` has the search hashes of the identifiers' canonical forms, so that searches match as the rules do.
    INSERT INTO ledger.subject_index (request, search_hash)
    SELECT DISTINCT submission.id, decode(hash, 'hex')
    FROM unnest(request_ids, options) AS submission (id, option), jsonb_array_elements_text(submission.option -> 'spellings') AS hash
    WHERE decode(hash, 'hex') <> ALL (ARRAY(SELECT indexed.search_hash FROM ledger.subject_index indexed WHERE indexed.request = submission.id));
    PERFORM ledger.suppress_opt_outs(request_ids);
    PERFORM ledger.append_audit_entry(submission.id, 'Domicile', '{"act": "verify-mailbox"}')
    FROM unnest(request_ids, options) AS submission (id, option) WHERE submission.option ? 'mailboxVerified';
    PERFORM ledger.queue_acknowledgments(request_ids, options);
END
$$;
