-- The inputs of the autoscaler and of the workers' throttle.

-- Returns the autoscaler's input: the backlog by target and deadline. Excludes steps that wait for
-- a user, and those of removed targets. Each operation has its own queue: one export takes as
-- long as thousands of erasures.
--
-- The query may scan a million steps, so it reads each only once and calls no ledger function per
-- step. JIT is off because compiling takes three times as long as executing.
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
    counted AS MATERIALIZED (
        SELECT s.queue, width_bucket(s.deadline, (SELECT b.at FROM bucket_bounds b)) AS bucket, min(s.deadline) AS by, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting')
            AND (s.queue <> ALL ((SELECT r.queues FROM retired r)::integer[]) OR s.request >= (SELECT r.since FROM retired r))
        GROUP BY 1, 2
        -- The lookups of new holds count as one step that is not urgent, so that an empty pool starts a worker.
        UNION ALL
        SELECT t.queue, width_bucket(d.at, (SELECT b.at FROM bucket_bounds b)), d.at, 1
        FROM ledger.target t, (SELECT now() + interval '30 days') d (at)
        WHERE 'resolve' = ANY (t.operations) AND EXISTS (SELECT FROM ledger.unresolved_holds())),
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
        SELECT x.target, x.regions, sum(x.steps) AS steps,
               jsonb_agg(jsonb_build_array(extract(epoch FROM x.by), x.steps) ORDER BY x.by) AS list
        FROM (SELECT q.target, q.regions, min(c.by) AS by, sum(c.steps) AS steps
              FROM queues q JOIN counted c ON c.queue = q.id GROUP BY q.target, q.regions, c.bucket) x
        GROUP BY 1, 2),
    service_times AS (
        SELECT p.target, sum(p.spent * f.decay) / sum(p.weight * f.decay) AS step, max(p.longest) AS longest,
               round(sum(p.fresh * ledger.decay_factor(p.reported_at, 42)))::bigint AS fresh
        FROM ledger.service_time p CROSS JOIN LATERAL (SELECT ledger.decay_factor(p.reported_at, 600)) f (decay) GROUP BY 1),
    work AS (
        SELECT q.target, q.regions, bool_or(q.is_blocked) AS is_blocked, coalesce(sum(h.steps), 0) AS leased,
               coalesce(sum(f.steps), 0) AS fresh
        FROM queues q
        LEFT JOIN (SELECT queue, sum(steps) AS steps FROM leases GROUP BY 1) h ON h.queue = q.id
        LEFT JOIN fresh f ON f.queue = q.id
        GROUP BY 1, 2)
    SELECT jsonb_build_object(
        'at', extract(epoch FROM now()),
        -- Identifies the ledger. A recreated ledger gets a different value.
        'ledger', (SELECT d.oid::text FROM pg_database d WHERE d.datname = current_database())
            || '-' || (SELECT extract(epoch FROM min(v.applied_at))::bigint FROM ledger.schema_version v),
        'timeline', ledger.timeline(),
        -- Counted independently of the list, so that the caller can detect an incomplete list.
        'steps', (SELECT coalesce(sum(c.steps), 0) FROM counted c JOIN queues q ON q.id = c.queue),
        'lanes', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'target', w.target, 'regions', to_jsonb(w.regions), 'due', coalesce(d.list, '[]'), 'leased', w.leased,
            'fresh', w.fresh + coalesce(p.fresh, 0), 'held_up', w.is_blocked,
            'pace', CASE WHEN p.step IS NOT NULL THEN jsonb_build_object('step', p.step, 'longest', p.longest) END))
            ORDER BY w.target, w.regions)
            FROM work w LEFT JOIN due d USING (target, regions) LEFT JOIN service_times p USING (target)
            WHERE d.steps > 0 OR p.fresh > 0
                AND EXISTS (SELECT FROM ledger.target t WHERE t.name = split_part(w.target, '/', 1))), '[]'),
        'busy', coalesce((SELECT jsonb_agg(DISTINCT h.worker) FROM leases h), '[]'),
        -- The connection slots available to workers: all except those that other roles use and
        -- those reserved for superusers, subject to the database's own limit. For other roles'
        -- sessions, the owner can see only the role and the database.
        'room', (SELECT greatest(0, least(
                current_setting('max_connections')::integer
                    - current_setting('superuser_reserved_connections')::integer - count(*),
                (SELECT d.datconnlimit FROM pg_database d WHERE d.datname = current_database() AND d.datconnlimit >= 0)
                    - count(*) FILTER (WHERE a.datname = current_database())))
            FROM pg_stat_activity a WHERE a.datid IS NOT NULL AND a.usesysid IS NOT NULL
                AND coalesce(a.usename, '') !~ regexp_replace('^' || session_user, '-(observer|gateway)$', '-(worker|ledger)$')))
$$;

-- Returns the exponential decay factor for the time elapsed since `since`, with a half-life of
-- `half_life` seconds.
CREATE OR REPLACE FUNCTION ledger.decay_factor(since timestamptz, half_life double precision) RETURNS double precision
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT exp(-ln(2) * least(greatest(extract(epoch FROM now() - since), 0) / half_life, 60))
$$;

-- Adds a worker's batch timings since its last report. Earlier timings decay with a half-life of
-- ten minutes. `fresh` decays with a half-life of 42 seconds, so that a steady stream sums to one
-- minute's worth.
CREATE OR REPLACE FUNCTION worker.report_batch_stats(target_name text, region text, spent double precision, weight double precision, longest double precision,
                            fresh double precision) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    INSERT INTO ledger.service_time AS p (target, region, spent, weight, longest, fresh)
    VALUES (report_batch_stats.target_name, report_batch_stats.region, report_batch_stats.spent, report_batch_stats.weight, report_batch_stats.longest, report_batch_stats.fresh)
    ON CONFLICT ON CONSTRAINT service_time_pkey DO UPDATE SET
        spent = p.spent * ledger.decay_factor(p.reported_at, 600) + excluded.spent,
        weight = p.weight * ledger.decay_factor(p.reported_at, 600) + excluded.weight,
        longest = greatest(p.longest * ledger.decay_factor(p.reported_at, 600), excluded.longest),
        fresh = p.fresh * ledger.decay_factor(p.reported_at, 42) + excluded.fresh,
        reported_at = now();
END
$$;

-- Makes a minimal replicated commit, which the caller times, and returns the other inputs of a
-- worker's throttle:
--   writers    the sum of the IDs of the open write transactions in all databases, except those of
--              workers, the operator and superusers; null if there are none. Unlike a session's
--              state, its transaction ID is visible without privileges.
--   max_steps  an upper bound of the number of steps that needs neither a scan nor statistics,
--              which a failover resets. A row takes more than 80 bytes.
CREATE OR REPLACE FUNCTION worker.sample_load(OUT writers bigint, OUT max_steps bigint)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT sum(a.backend_xid::text::bigint) INTO writers
    FROM pg_stat_get_activity(NULL) a JOIN pg_roles r ON r.oid = a.usesysid
    WHERE a.backend_xid IS NOT NULL AND NOT r.rolsuper AND r.rolname !~ '^rights-.*-(worker|ledger|observer)$';
    max_steps := pg_relation_size('ledger.step') / 80;
END
$$;
