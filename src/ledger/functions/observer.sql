-- The observer's functions: counts of open requests and steps, without any personal data.
--
-- Counts are computed on demand from indexes that cover only open requests. Maintained counters
-- would be hot rows that every submission and step result locks until the quorum acknowledges its
-- commit. The counts use no parallel workers, which would take several cores from the application.

-- Counts requests and steps by state and target, and the requests that closed within a day. Also
-- returns failure reasons and the workers' findings. If a whole target fails, all of its pending
-- steps count as failing. Requests other than erasures, and other operations, are counted separately.
CREATE OR REPLACE FUNCTION observer.census() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET max_parallel_workers_per_gather = 0 AS $$
    WITH RECURSIVE
    epochs AS (
        (SELECT epoch FROM ledger.request ORDER BY epoch LIMIT 1)
        UNION ALL
        SELECT (SELECT r.epoch FROM ledger.request r WHERE r.epoch > e.epoch ORDER BY r.epoch LIMIT 1)
        FROM epochs e WHERE e.epoch IS NOT NULL),
    contact_epochs AS (
        (SELECT epoch FROM ledger.contact ORDER BY epoch LIMIT 1)
        UNION ALL
        SELECT (SELECT c.epoch FROM ledger.contact c WHERE c.epoch > e.epoch ORDER BY c.epoch LIMIT 1)
        FROM contact_epochs e WHERE e.epoch IS NOT NULL),
    -- The subqueries compute each time once, instead of for each row.
    requests AS (
        SELECT r.state, count(*) AS n, min(r.deadline) AS nearest,
               count(*) FILTER (WHERE r.deadline < now()) AS overdue,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '1 day')) AS day,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '7 days')) AS week,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '30 days')) AS month
        -- The condition is always true, and lets the query use the index request_by_deadline.
        FROM ledger.request r WHERE r.state <> '' GROUP BY r.state),
    steps AS (
        SELECT s.lane,
               count(*) FILTER (WHERE s.state = 'parked') AS parked,
               count(*) FILTER (WHERE s.state = 'ready') AS ready,
               count(*) FILTER (WHERE s.state = 'leased') AS leased,
               count(*) FILTER (WHERE s.state = 'waiting' AND NOT s.settling) AS waiting,
               count(*) FILTER (WHERE s.state = 'waiting' AND s.settling) AS settling,
               count(*) FILTER (WHERE s.state = 'done') AS done,
               count(*) FILTER (WHERE s.state NOT IN ('done', 'parked')) AS begun,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling) AS failing,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling
                                AND now() > s.deadline - 0.2 * (s.deadline - s.received_at)) AS raised,
               count(*) FILTER (WHERE s.state <> 'done' AND s.deadline < now()) AS overdue,
               min(s.deadline) FILTER (WHERE s.state <> 'done') AS nearest,
               min(s.received_at) FILTER (WHERE s.state <> 'done') AS oldest,
               -- One failure, as an example.
               max(ARRAY[s.last_failure, s.detail])
                   FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling AND s.detail IS NOT NULL) AS example
        FROM ledger.step s GROUP BY s.lane)
    SELECT jsonb_build_object(
        'at', now(),
        'last_hold_at', (SELECT max(h.placed_at) FROM ledger.legal_hold h),
        'last_active_hold_at', (SELECT max(h.placed_at) FROM ledger.legal_hold h WHERE h.released_at IS NULL),
        -- True if no stored data depends on the workflow's keys.
        'empty', NOT EXISTS (SELECT FROM ledger.request) AND NOT EXISTS (SELECT FROM ledger.closed)
            AND NOT EXISTS (SELECT FROM ledger.erased) AND NOT EXISTS (SELECT FROM ledger.suppression) AND NOT ledger.has_legal_holds(),
        'requests', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'state', q.state, 'count', q.n, 'nearest_deadline', q.nearest, 'overdue', q.overdue,
            'within_day', q.day, 'within_week', q.week, 'within_month', q.month))) FROM requests q), '[]'),
        'others', coalesce((SELECT jsonb_agg(jsonb_build_object(
            'kind', o.kind, 'state', o.state, 'count', o.n, 'overdue', o.overdue) ORDER BY o.kind, o.state)
            FROM (SELECT r.kind, r.state, count(*) AS n, count(*) FILTER (WHERE r.deadline < now()) AS overdue
                  FROM ledger.request r WHERE r.kind <> 'deletion' GROUP BY 1, 2) o), '[]'),
        'ended', ledger.ended_today(),
        'steps', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'target', l.target, 'regions', to_jsonb(l.regions), 'exports', CASE l.operation WHEN 'export' THEN true END,
            'operation', CASE WHEN l.operation NOT IN ('erase', 'export') THEN l.operation END, 'manual', nullif(l.manual, false),
            'parked', t.parked, 'ready', t.ready, 'leased', t.leased,
            'waiting', t.waiting, 'settling', t.settling, 'done', t.done,
            'failing', CASE WHEN h.held_up IS NOT NULL THEN t.begun ELSE t.failing END,
            'raised', t.raised, 'overdue', t.overdue, 'nearest_deadline', t.nearest, 'oldest_received', t.oldest,
            'retired', CASE WHEN t.parked + t.begun > 0 AND ledger.is_retired_lane(l) THEN true END,
            'last_failure', CASE WHEN t.example IS NOT NULL THEN
                jsonb_build_object('reason', t.example[1], 'detail', t.example[2]) END,
            'held_up', CASE WHEN t.begun > 0 THEN h.held_up END)) ORDER BY l.target, l.id < 0, l.id)
            FROM steps t JOIN ledger.lane l ON l.id = t.lane CROSS JOIN LATERAL ledger.held_up(l) AS h (held_up)), '[]'),
        'findings', coalesce((SELECT jsonb_agg(jsonb_build_object('target', f.target, 'region', f.region) || x.one
                                               ORDER BY f.target, f.region)
            FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS x (one)
            WHERE NOT ledger.is_retired(f.target)), '[]'),
        -- An expired contact does not count, so its key is destroyed even if no worker runs to
        -- delete the row.
        'epochs', coalesce((SELECT jsonb_agg(e.epoch ORDER BY e.epoch)
            FROM (SELECT epoch FROM epochs UNION SELECT epoch FROM ledger.legal_hold UNION SELECT k.epoch FROM contact_epochs k
                  WHERE (SELECT c.expires_at FROM ledger.contact c WHERE c.epoch = k.epoch ORDER BY c.expires_at DESC LIMIT 1) > now()) e
            WHERE e.epoch IS NOT NULL), '[]'))
$$;

-- Counts the requests that closed within a day, by state. Uses the index, so the cost does not
-- depend on the number of older requests.
CREATE OR REPLACE FUNCTION ledger.ended_today() RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object('state', e.state, 'count', e.n)), '[]')
    FROM (SELECT c.state, count(*) AS n FROM ledger.closed c
          WHERE c.state IN ('closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired') AND c.closed_at > now() - interval '1 day'
          GROUP BY c.state) e
$$;

-- Supplements observer.census. Its findings, which include acceptances, replace those of the
-- census. Also counts the requests that are held by unaccepted omissions.
CREATE OR REPLACE FUNCTION observer.omissions() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'held', (SELECT count(*) FROM ledger.request r WHERE r.held),
        'findings', coalesce((SELECT jsonb_agg(jsonb_build_object('target', f.target, 'region', f.region) || x.one
                                               || CASE WHEN o.accepted IS NULL THEN '{}'
                                                       ELSE jsonb_build_object('accepted', o.accepted) END
                                               ORDER BY f.target, f.region)
            FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS x (one)
            LEFT JOIN ledger.omission o
                ON x.one ->> 'weight' = 'leaves-out' AND o.target = f.target AND o.name = ledger.name_of(x.one)
            WHERE NOT ledger.is_retired(f.target)), '[]'))
$$;

-- Returns the targets at which a request must be done before it closes, so that a caller can tell
-- when a new target has taken effect.
CREATE OR REPLACE FUNCTION observer.targets() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(t.name ORDER BY t.name), '{}') FROM ledger.target t
$$;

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
    borders AS MATERIALIZED (
        SELECT now() || array_agg(now() + make_interval(secs => 60 * power(1.05::double precision, n)) ORDER BY n) AS at
        FROM generate_series(0, 280) n),
    -- Workers publish the target list. Requests submitted since the last publication count for
    -- any target, because the target may be new and would otherwise never get a worker. A request
    -- ID starts with its submission time in milliseconds, by a gateway's clock.
    retired AS MATERIALIZED (
        SELECT coalesce(array_agg(l.id), '{}') AS lanes,
               (SELECT rpad(lpad(to_hex((extract(epoch FROM r.at - interval '1 minute') * 1000)::bigint), 12, '0'), 32, '0')::uuid
                -- The list that operators publish is always current.
                FROM (SELECT CASE WHEN coordinated AND ledger.is_multi_cluster() THEN now() ELSE said_at END FROM ledger.revision) r (at)) AS since
        FROM ledger.lane l WHERE ledger.is_retired_lane(l)),
    counted AS MATERIALIZED (
        SELECT s.lane, width_bucket(s.deadline, (SELECT b.at FROM borders b)) AS together, min(s.deadline) AS by, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting')
            AND (s.lane <> ALL ((SELECT r.lanes FROM retired r)::integer[]) OR s.request >= (SELECT r.since FROM retired r))
        GROUP BY 1, 2
        -- The lookups of new holds count as one step that is not urgent, so that an empty pool starts a worker.
        UNION ALL
        SELECT t.lane, width_bucket(d.at, (SELECT b.at FROM borders b)), d.at, 1
        FROM ledger.target t, (SELECT now() + interval '30 days') d (at)
        WHERE 'resolve' = ANY (t.operations) AND EXISTS (SELECT FROM ledger.unresolved_holds())),
    held AS MATERIALIZED (
        SELECT s.lane, s.worker, count(*) AS steps
        FROM ledger.step s WHERE s.state = 'leased' AND s.due_at > now() GROUP BY 1, 2),
    fresh AS (
        SELECT s.lane, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting') AND s.request >= (
            SELECT rpad(lpad(to_hex((extract(epoch FROM now() - interval '1 minute') * 1000)::bigint), 12, '0'), 32, '0')::uuid)
        GROUP BY 1),
    -- A target that has moved still has steps under its former regions, which the workers in its
    -- current regions process. More workers do not help a failing target, but they do help one that
    -- no worker has checked, so only the former counts as held up.
    lanes AS MATERIALIZED (
        SELECT l.id, l.target || CASE l.operation WHEN 'erase' THEN '' WHEN 'export' THEN '/exports' ELSE '/' || l.operation END AS target,
               coalesce(nullif(t.regions, '{}'), l.regions) AS regions, coalesce(l.troubled_until > now(), false) AS held_up
        FROM ledger.lane l LEFT JOIN ledger.target t ON t.name = l.target WHERE NOT l.manual),
    due AS (
        SELECT x.target, x.regions, sum(x.steps) AS steps,
               jsonb_agg(jsonb_build_array(extract(epoch FROM x.by), x.steps) ORDER BY x.by) AS list
        FROM (SELECT l.target, l.regions, min(c.by) AS by, sum(c.steps) AS steps
              FROM lanes l JOIN counted c ON c.lane = l.id GROUP BY l.target, l.regions, c.together) x
        GROUP BY 1, 2),
    paces AS (
        SELECT p.target, sum(p.spent * f.kept) / sum(p.weight * f.kept) AS step, max(p.longest) AS longest,
               round(sum(p.fresh * ledger.faded(p.said_at, 42)))::bigint AS fresh
        FROM ledger.pace p CROSS JOIN LATERAL (SELECT ledger.faded(p.said_at, 600)) f (kept) GROUP BY 1),
    work AS (
        SELECT l.target, l.regions, bool_or(l.held_up) AS held_up, coalesce(sum(h.steps), 0) AS leased,
               coalesce(sum(f.steps), 0) AS fresh
        FROM lanes l
        LEFT JOIN (SELECT lane, sum(steps) AS steps FROM held GROUP BY 1) h ON h.lane = l.id
        LEFT JOIN fresh f ON f.lane = l.id
        GROUP BY 1, 2)
    SELECT jsonb_build_object(
        'at', extract(epoch FROM now()),
        -- Identifies the ledger. A recreated ledger gets a different value.
        'ledger', (SELECT d.oid::text FROM pg_database d WHERE d.datname = current_database())
            || '-' || (SELECT extract(epoch FROM min(v.applied_at))::bigint FROM ledger.schema_version v),
        'timeline', ledger.timeline(),
        -- Counted independently of the list, so that the caller can detect an incomplete list.
        'steps', (SELECT coalesce(sum(c.steps), 0) FROM counted c JOIN lanes l ON l.id = c.lane),
        'lanes', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'target', w.target, 'regions', to_jsonb(w.regions), 'due', coalesce(d.list, '[]'), 'leased', w.leased,
            'fresh', w.fresh + coalesce(p.fresh, 0), 'held_up', w.held_up,
            'pace', CASE WHEN p.step IS NOT NULL THEN jsonb_build_object('step', p.step, 'longest', p.longest) END))
            ORDER BY w.target, w.regions)
            FROM work w LEFT JOIN due d USING (target, regions) LEFT JOIN paces p USING (target)
            WHERE d.steps > 0 OR p.fresh > 0
                AND EXISTS (SELECT FROM ledger.target t WHERE t.name = split_part(w.target, '/', 1))), '[]'),
        'busy', coalesce((SELECT jsonb_agg(DISTINCT h.worker) FROM held h), '[]'),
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
-- `half` seconds.
CREATE OR REPLACE FUNCTION ledger.faded(since timestamptz, half double precision) RETURNS double precision
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT exp(-ln(2) * least(greatest(extract(epoch FROM now() - since), 0) / half, 60))
$$;
