-- The inputs of the autoscaler and of the workers' throttle.

-- Returns the autoscaler's input. The backlog excludes parked steps, and those of manual or removed targets. Times are
-- in seconds. `busy` names the workers that hold a lease. `lanes` has an object per target, operation and regions:
--   target   the target's name, with a suffix for operations other than `erase`, whose steps take different times
--   due      [earliest deadline, number of steps] for each deadline bucket
--   leased   the number of steps being processed
--   fresh    the number of steps submitted in the last minute, pending or finished
--   held_up  whether the whole target is failing
--   pace     the mean time per `step`, and the `longest` recent batch
-- The query may scan a million steps, so it reads each once and calls no function per step. JIT would slow it down.
CREATE OR REPLACE FUNCTION observer.demand() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off SET max_parallel_workers_per_gather = 0 AS $$
    WITH
    -- Deadline buckets: overdue, due within a minute, and then buckets that each grow by 5%.
    bucket_bounds AS MATERIALIZED (
        SELECT now() || array_agg(now() + make_interval(secs => 60 * power(1.05::double precision, n)) ORDER BY n) AS at
        FROM generate_series(0, 280) n),
    -- Workers publish the target list. Requests submitted since the last publication count for
    -- any target, because the target may be new and would otherwise never get a worker. A request
    -- ID starts with its submission time in milliseconds, by a gateway's clock.
    retired AS MATERIALIZED (
        SELECT coalesce(array_agg(q.id), '{}') AS queues,
               (SELECT rpad(lpad(to_hex((extract(epoch FROM r.at - interval '1 minute') * 1000)::bigint), 12, '0'), 32, '0')::uuid
                -- The list that operators publish is always current.
                FROM (SELECT CASE WHEN coordinated AND ledger.is_multi_cluster() THEN now() ELSE reported_at END FROM ledger.revision) r (at)) AS since
        FROM ledger.queue q WHERE ledger.is_retired_queue(q)),
    backlog AS MATERIALIZED (
        SELECT s.queue, width_bucket(s.deadline, (SELECT b.at FROM bucket_bounds b)) AS bucket, min(s.deadline) AS by, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting')
            AND (s.queue <> ALL ((SELECT r.queues FROM retired r)::integer[]) OR s.request >= (SELECT r.since FROM retired r))
        GROUP BY 1, 2
        -- The lookups of new holds count as one step that is not urgent, so that an empty pool starts a worker. So does
        -- the next reading of a target's retention settings.
        UNION ALL
        SELECT t.queue, width_bucket(d.at, (SELECT b.at FROM bucket_bounds b)), d.at, 1
        FROM ledger.target t, (SELECT now() + interval '30 days') d (at)
        WHERE 'resolve' = ANY (t.operations) AND EXISTS (SELECT FROM ledger.unresolved_holds())
            OR t.name IN (SELECT ledger.targets_to_read_again())
        -- Only a claim resumes these deletions (export_waits.sql).
        UNION ALL
        SELECT s.queue, width_bucket(s.deadline, (SELECT b.at FROM bucket_bounds b)), s.deadline, 1
        FROM ledger.step s WHERE s.request = ANY (ARRAY(SELECT w.deletion FROM ledger.export_wait w WHERE w.access IS NULL))
            AND ledger.is_erasure_queue(s.queue) IS TRUE),
    leases AS MATERIALIZED (
        SELECT s.queue, s.worker, count(*) AS steps
        FROM ledger.step s WHERE s.state = 'leased' AND s.due_at > now() GROUP BY 1, 2),
    fresh AS (
        SELECT s.queue, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting') AND s.request >= (
            SELECT rpad(lpad(to_hex((extract(epoch FROM now() - interval '1 minute') * 1000)::bigint), 12, '0'), 32, '0')::uuid)
        GROUP BY 1),
    -- A target that has moved still has steps under its former regions, which the workers in its
    -- current regions process. More workers do not help a failing target, but they do help one that
    -- no worker has checked, so only the former counts as blocked.
    queues AS MATERIALIZED (
        SELECT q.id, q.target || CASE q.operation WHEN 'erase' THEN '' WHEN 'export' THEN '/exports' ELSE '/' || q.operation END AS target,
               coalesce(nullif(t.regions, '{}'), q.regions) AS regions, coalesce(q.failure_expires_at > now(), false) AS is_blocked
        FROM ledger.queue q LEFT JOIN ledger.target t ON t.name = q.target WHERE NOT q.manual),
    due AS (
        SELECT per_bucket.target, per_bucket.regions, sum(per_bucket.steps) AS steps,
               jsonb_agg(jsonb_build_array(extract(epoch FROM per_bucket.by), per_bucket.steps) ORDER BY per_bucket.by) AS list
        FROM (SELECT q.target, q.regions, min(c.by) AS by, sum(c.steps) AS steps
              FROM queues q JOIN backlog c ON c.queue = q.id GROUP BY q.target, q.regions, c.bucket) per_bucket
        GROUP BY 1, 2),
    service_times AS (
        SELECT timing.target, sum(timing.spent * f.decay) / sum(timing.weight * f.decay) AS step, max(timing.longest) AS longest,
               round(sum(timing.fresh * ledger.decay_factor(timing.reported_at, half_life => 42)))::bigint AS fresh
        FROM ledger.service_time timing CROSS JOIN LATERAL (SELECT ledger.decay_factor(timing.reported_at, half_life => 600)) f (decay) GROUP BY 1),
    work AS (
        SELECT q.target, q.regions, bool_or(q.is_blocked) AS is_blocked, coalesce(sum(lease.steps), 0) AS leased,
               coalesce(sum(f.steps), 0) AS fresh
        FROM queues q
        LEFT JOIN (SELECT queue, sum(steps) AS steps FROM leases GROUP BY 1) lease ON lease.queue = q.id
        LEFT JOIN fresh f ON f.queue = q.id
        GROUP BY 1, 2)
    SELECT jsonb_build_object(
        'at', extract(epoch FROM now()),
        -- Identifies the ledger. A recreated ledger gets a different value.
        'ledger', (SELECT d.oid::text FROM pg_database d WHERE d.datname = current_database())
            || '-' || (SELECT extract(epoch FROM min(v.applied_at))::bigint FROM ledger.schema_version v),
        'timeline', ledger.timeline(),
        -- Counted independently of the list, so that the caller can detect an incomplete list.
        'steps', (SELECT coalesce(sum(c.steps), 0) FROM backlog c JOIN queues q ON q.id = c.queue),
        'lanes', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'target', w.target, 'regions', to_jsonb(w.regions), 'due', coalesce(d.list, '[]'), 'leased', w.leased,
            'fresh', w.fresh + coalesce(timing.fresh, 0), 'held_up', w.is_blocked,
            'pace', CASE WHEN timing.step IS NOT NULL THEN jsonb_build_object('step', timing.step, 'longest', timing.longest) END))
            ORDER BY w.target, w.regions)
            FROM work w LEFT JOIN due d USING (target, regions) LEFT JOIN service_times timing USING (target)
            WHERE d.steps > 0 OR timing.fresh > 0
                AND EXISTS (SELECT FROM ledger.target t WHERE t.name = split_part(w.target, '/', 1))), '[]'),
        'busy', coalesce((SELECT jsonb_agg(DISTINCT lease.worker) FROM leases lease), '[]'),
        -- The connection slots available to workers: all except those that other roles use and
        -- those reserved for superusers, subject to the database's own limit. For other roles'
        -- sessions, the owner can see only the role and the database.
        'room', (SELECT greatest(0, least(
                current_setting('max_connections')::integer
                    - current_setting('superuser_reserved_connections')::integer - count(*),
                (SELECT d.datconnlimit FROM pg_database d WHERE d.datname = current_database() AND d.datconnlimit >= 0)
                    - count(*) FILTER (WHERE a.datname = current_database())))
            FROM pg_stat_activity a WHERE a.datid IS NOT NULL AND a.usesysid IS NOT NULL
                -- A workflow's roles differ only in their suffix. Leave out its workers and the ledger's owner.
                AND coalesce(a.usename, '') !~ regexp_replace('^' || session_user, '-(observer|gateway)$', '-(worker|ledger)$')))
$$;

-- Returns the weight, from 1 down to nearly 0, of a measurement taken at `since`. It halves every `half_life` seconds,
-- but at most 60 times, because exp() raises an error on underflow.
CREATE OR REPLACE FUNCTION ledger.decay_factor(since timestamptz, half_life double precision) RETURNS double precision
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT exp(-ln(2) * least(greatest(extract(epoch FROM now() - since), 0) / half_life, 60))
$$;

-- Adds a worker's batches since its last report to the autoscaler's moving sums. For batches of n steps in t seconds:
--   spent, weight  the sums of t * n and n * n, whose quotient is the least-squares estimate of the time per step
--   longest        the largest t
--   fresh          the number of steps that finished within a minute of their submission
-- The half-life of `fresh` is 60 * ln(2) = 42 seconds, so that a steady stream sums to one minute's worth.
CREATE OR REPLACE FUNCTION worker.report_batch_stats(target_name text, region text, spent double precision, weight double precision, longest double precision,
                            fresh double precision) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    INSERT INTO ledger.service_time AS stored (target, region, spent, weight, longest, fresh)
    VALUES (report_batch_stats.target_name, report_batch_stats.region, report_batch_stats.spent, report_batch_stats.weight, report_batch_stats.longest, report_batch_stats.fresh)
    ON CONFLICT ON CONSTRAINT service_time_pkey DO UPDATE SET
        spent = stored.spent * ledger.decay_factor(stored.reported_at, half_life => 600) + excluded.spent,
        weight = stored.weight * ledger.decay_factor(stored.reported_at, half_life => 600) + excluded.weight,
        longest = greatest(stored.longest * ledger.decay_factor(stored.reported_at, half_life => 600), excluded.longest),
        fresh = stored.fresh * ledger.decay_factor(stored.reported_at, half_life => 42) + excluded.fresh,
        reported_at = now();
END
$$;

-- Makes a minimal replicated commit, which the caller times, and returns the other inputs of a worker's throttle:
--   writers    a fingerprint (the sum of the IDs) of the open write transactions in all databases, or null if there are
--              none. Workers do not yield to workers, the cleanup after erasures, the operator or superusers. Unlike a
--              session's state, its transaction ID is visible without privileges.
--   max_steps  an upper bound of the number of steps that needs neither a scan nor statistics, which a failover resets.
--              A row takes more than 80 bytes.
CREATE OR REPLACE FUNCTION worker.sample_load(OUT writers bigint, OUT max_steps bigint)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT sum(a.backend_xid::text::bigint) INTO writers
    FROM pg_stat_get_activity(NULL) a JOIN pg_roles r ON r.oid = a.usesysid
    WHERE a.backend_xid IS NOT NULL AND NOT r.rolsuper
      AND r.rolname !~ '^(rights-.*-(worker|ledger|observer)|domicile-cleanup)$';
    max_steps := pg_relation_size('ledger.step') / 80;
END
$$;
