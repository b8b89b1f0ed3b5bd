-- The work queues: one for each target, set of regions and operation.

-- Tells from a step's row alone whether it erases. A constraint gives only erasure queues positive IDs.
CREATE OR REPLACE FUNCTION ledger.is_erasure_queue(queue_id integer) RETURNS boolean IMMUTABLE RETURN queue_id > 0;

-- Returns the erasure queue ID of each target, in order, and creates the missing queues. A target without regions is
-- manual. The loop reads again after inserting, because a concurrent call may have created a queue first.
CREATE OR REPLACE FUNCTION ledger.ensure_queues(targets shared.target[]) RETURNS integer[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE queues integer[];
BEGIN
    LOOP
        SELECT array_agg(q.id ORDER BY t.ordinality) INTO queues FROM unnest(targets) WITH ORDINALITY t
        LEFT JOIN ledger.queue q ON q.target = t.name AND q.regions = t.regions AND q.operation = 'erase';
        EXIT WHEN array_position(queues, NULL) IS NULL;
        INSERT INTO ledger.queue (target, regions, manual) SELECT t.name, t.regions, t.regions = '{}' FROM unnest(targets) t ORDER BY 1, 2
        ON CONFLICT DO NOTHING;
        -- Create the export queues now: steps are listed by queue ID, which must not depend on the first export.
        PERFORM ledger.ensure_operation_queue(q.id, 'export') FROM ledger.queue q WHERE q.operation = 'erase' ORDER BY q.id;
    END LOOP;
    RETURN queues;
END
$$;

-- Returns the ID of the queue for an operation at the target and regions of an erasure queue, and creates it if
-- necessary. Only erasure queues have positive IDs. The loop also covers a concurrent creation.
CREATE OR REPLACE FUNCTION ledger.ensure_operation_queue(erasure_queue integer, queue_operation text) RETURNS integer
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    sibling ledger.queue;
    queue_id integer := CASE queue_operation WHEN 'erase' THEN erasure_queue END;
BEGIN
    WHILE queue_id IS NULL LOOP
        SELECT * INTO STRICT sibling FROM ledger.queue q WHERE q.id = erasure_queue;
        SELECT q.id INTO queue_id FROM ledger.queue q
        WHERE q.target = sibling.target AND q.regions = sibling.regions AND q.operation = queue_operation;
        IF NOT FOUND THEN
            INSERT INTO ledger.queue (id, target, regions, operation, manual) OVERRIDING SYSTEM VALUE
            VALUES (-nextval('ledger.queue_id_seq'), sibling.target, sibling.regions, queue_operation, sibling.manual)
            ON CONFLICT DO NOTHING;
        END IF;
    END LOOP;
    RETURN queue_id;
END
$$;

-- Returns whether a queue's target was removed from the workflow, or no longer has the queue's operation. Always false
-- until the target list has been published.
CREATE OR REPLACE FUNCTION ledger.is_retired_queue(q ledger.queue) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.target)
        AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = q.target AND q.operation = ANY (t.operations))
$$;

-- Returns the `reason` and `detail` of what blocks all steps of a queue, or null: the whole target fails, no worker has
-- checked it for five minutes (they do so every minute), or new erasures wait for an access request's lookup. Only a
-- suspension of erasures blocks a manual queue.
CREATE OR REPLACE FUNCTION ledger.queue_blocker(q ledger.queue) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE
        WHEN q.manual THEN CASE WHEN q.operation = 'erase' THEN ledger.hold_suspension(q.target, min_age => '1 minute') END
        WHEN q.failure_expires_at > now() THEN jsonb_build_object('reason', q.failure, 'detail', q.detail)
        WHEN EXISTS (SELECT FROM ledger.target t WHERE t.name = q.target AND t.since < now() - interval '5 minutes')
            AND NOT EXISTS (SELECT FROM ledger.finding f
                            WHERE f.target = q.target AND f.scanned_at > now() - interval '5 minutes')
        THEN jsonb_build_object('reason', 'no-worker', 'detail',
            'no worker has checked this target for five minutes; verify that the workflow''s workers are running in the target''s regions')
        WHEN q.operation = 'erase' THEN ledger.access_lookup_blocker()
        END
$$;

-- Reports a failure of a whole target, as observed from a region, for the next `seconds`. A null `reason` clears it.
-- Also applies to steps that were created before the target moved to other regions.
CREATE OR REPLACE FUNCTION worker.report_target_health(target_name text, region text, reason text, message text, seconds double precision) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    UPDATE ledger.queue q
    SET failure = reason, detail = CASE WHEN reason IS NOT NULL THEN left(message, 500) END,
        failure_expires_at = CASE WHEN reason IS NOT NULL THEN now() + make_interval(secs => seconds) END
    WHERE q.target = target_name AND (reason IS NOT NULL OR q.failure IS NOT NULL)
        AND (q.regions @> ARRAY[region]
             OR EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.regions @> ARRAY[region]));
END
$$;

-- Makes up to `max_rows` failed steps of a target ready at once, because the cause may have been fixed. A settling step
-- also waits, but has not failed. Returns their number. Call it again until that is 0.
CREATE OR REPLACE FUNCTION worker.retry_failed_steps(target_name text, max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE picked tid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    SELECT array_agg(failed.ctid) INTO picked FROM (
        SELECT s.ctid FROM ledger.queue q JOIN ledger.step s ON s.queue = q.id
        WHERE q.target = target_name AND s.state = 'waiting' AND NOT s.settling LIMIT max_rows FOR UPDATE OF s SKIP LOCKED) failed;
    UPDATE ledger.step s SET state = 'ready', due_at = NULL WHERE s.ctid = ANY (picked);
    RETURN coalesce(cardinality(picked), 0);
END
$$;
