-- The observer's functions: counts of open requests and steps, without any personal data.
--
-- Counts are computed on demand from indexes that cover only open requests. Maintained counters
-- would be hot rows that every submission and step result locks until the quorum acknowledges its
-- commit. The counts use no parallel workers, which would take several cores from the application.

-- Returns the ledger's status for the operator. The less obvious keys are:
--   requests  open requests of all kinds, by state; `others` counts those that are not deletions, by kind and state
--   ended     requests that closed within a day, by state
--   steps     counts for each queue. `raised` counts failing steps in the last fifth of the time to their deadline.
--             `held_up` is an error of the whole target, which makes all of its active steps count as failing.
--   epochs    the days whose keys still protect data, and must not be destroyed
CREATE OR REPLACE FUNCTION observer.census() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET max_parallel_workers_per_gather = 0 AS $$
    WITH RECURSIVE
    -- Both recursive queries list distinct epochs with one index probe for each (a loose index scan).
    request_epochs AS (
        (SELECT epoch FROM ledger.request ORDER BY epoch LIMIT 1)
        UNION ALL
        SELECT (SELECT r.epoch FROM ledger.request r WHERE r.epoch > e.epoch ORDER BY r.epoch LIMIT 1)
        FROM request_epochs e WHERE e.epoch IS NOT NULL),
    contact_epochs AS (
        (SELECT epoch FROM ledger.contact ORDER BY epoch LIMIT 1)
        UNION ALL
        SELECT (SELECT c.epoch FROM ledger.contact c WHERE c.epoch > e.epoch ORDER BY c.epoch LIMIT 1)
        FROM contact_epochs e WHERE e.epoch IS NOT NULL),
    -- A released export is no longer due.
    released AS MATERIALIZED (SELECT r.id FROM ledger.request r WHERE r.state = 'ready' AND ledger.release_time(r.id) IS NOT NULL),
    -- The subqueries compute each time once, instead of for each row.
    requests AS (
        SELECT r.state, count(*) AS n, min(r.deadline) AS nearest,
               count(*) FILTER (WHERE r.deadline < now()) AS overdue,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '1 day')) AS day,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '7 days')) AS week,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '30 days')) AS month
        -- The conditions let the query use the index request_by_deadline.
        FROM (SELECT state, deadline FROM ledger.request WHERE state <> 'ready'
              UNION ALL
              SELECT state, CASE WHEN id NOT IN (SELECT id FROM released) THEN deadline END FROM ledger.request WHERE state = 'ready') r
        GROUP BY r.state),
    steps AS (
        SELECT s.queue,
               count(*) FILTER (WHERE s.state = 'parked') AS parked,
               count(*) FILTER (WHERE s.state = 'ready') AS ready,
               count(*) FILTER (WHERE s.state = 'leased') AS leased,
               count(*) FILTER (WHERE s.state = 'waiting' AND NOT s.settling) AS waiting,
               count(*) FILTER (WHERE s.state = 'waiting' AND s.settling) AS settling,
               count(*) FILTER (WHERE s.state = 'done') AS done,
               count(*) FILTER (WHERE s.state NOT IN ('done', 'parked')) AS active,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling
                                AND s.last_failure <> 'in-progress') AS failing,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling
                                AND now() > s.deadline - 0.2 * (s.deadline - s.received_at)) AS at_risk,
               count(*) FILTER (WHERE s.state <> 'done' AND s.deadline < now()) AS overdue,
               min(s.deadline) FILTER (WHERE s.state <> 'done') AS nearest,
               min(s.received_at) FILTER (WHERE s.state <> 'done') AS oldest,
               -- One failure, as an example.
               max(ARRAY[s.last_failure, s.detail])
                   FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling AND s.detail IS NOT NULL) AS example
        FROM ledger.step s GROUP BY s.queue)
    SELECT jsonb_build_object(
        'at', now(),
        'last_hold_at', (SELECT max(h.placed_at) FROM ledger.legal_hold h),
        'last_active_hold_at', (SELECT max(h.placed_at) FROM ledger.legal_hold h WHERE h.released_at IS NULL),
        'suppresses_nobody', NOT EXISTS (SELECT FROM ledger.suppression) AND NOT EXISTS (SELECT FROM ledger.erased),
        -- True if no stored data depends on the workflow's keys.
        'empty', NOT EXISTS (SELECT FROM ledger.request) AND NOT EXISTS (SELECT FROM ledger.closed)
            AND NOT EXISTS (SELECT FROM ledger.erased) AND NOT EXISTS (SELECT FROM ledger.suppression) AND NOT ledger.has_legal_holds(),
        'requests', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'state', r.state, 'count', r.n, 'nearest_deadline', r.nearest, 'overdue', r.overdue,
            'within_day', r.day, 'within_week', r.week, 'within_month', r.month))) FROM requests r), '[]'),
        'others', coalesce((SELECT jsonb_agg(jsonb_build_object(
            'kind', o.kind, 'state', o.state, 'count', o.n, 'overdue', o.overdue) ORDER BY o.kind, o.state)
            FROM (SELECT r.kind, r.state, count(*) AS n, count(*) FILTER (WHERE r.deadline < now() AND r.id NOT IN (SELECT id FROM released)) AS overdue
                  FROM ledger.request r WHERE r.kind <> 'deletion' GROUP BY 1, 2) o), '[]'),
        'ended', ledger.count_recently_closed(),
        'overdue_residue', ledger.list_overdue_residue(),
        'steps', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'target', q.target, 'regions', to_jsonb(q.regions), 'exports', CASE q.operation WHEN 'export' THEN true END,
            'operation', CASE WHEN q.operation NOT IN ('erase', 'export') THEN q.operation END, 'manual', nullif(q.manual, false),
            'parked', s.parked, 'ready', s.ready, 'leased', s.leased,
            'waiting', s.waiting, 'settling', s.settling, 'done', s.done,
            'failing', CASE WHEN b.blocker IS NOT NULL THEN s.active ELSE s.failing END,
            'raised', s.at_risk, 'overdue', s.overdue, 'nearest_deadline', s.nearest, 'oldest_received', s.oldest,
            'retired', CASE WHEN s.parked + s.active > 0 AND ledger.is_retired_queue(q) THEN true END,
            'last_failure', CASE WHEN s.example IS NOT NULL THEN
                jsonb_build_object('reason', s.example[1], 'detail', s.example[2]) END,
            'held_up', CASE WHEN s.active > 0 THEN b.blocker END)) ORDER BY q.target, q.operation <> 'erase', q.id)
            FROM steps s JOIN ledger.queue q ON q.id = s.queue CROSS JOIN LATERAL ledger.queue_blocker(q) AS b (blocker)), '[]'),
        'findings', coalesce((SELECT jsonb_agg(jsonb_build_object('target', f.target, 'region', f.region) || finding.item
                                               ORDER BY f.target, f.region)
            FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS finding (item)
            WHERE NOT ledger.is_retired_target(f.target)), '[]'),
        -- An expired contact does not count, so its key is destroyed even if no worker runs to delete the row.
        'epochs', coalesce((SELECT jsonb_agg(e.epoch ORDER BY e.epoch)
            FROM (SELECT epoch FROM request_epochs UNION SELECT epoch FROM ledger.legal_hold UNION SELECT epoch FROM ledger.closed_case WHERE expires_at > now()
                  UNION SELECT ce.epoch FROM contact_epochs ce
                  WHERE (SELECT c.expires_at FROM ledger.contact c WHERE c.epoch = ce.epoch ORDER BY c.expires_at DESC LIMIT 1) > now()) e
            WHERE e.epoch IS NOT NULL), '[]'))
$$;

-- Counts the requests that closed within the last day, as [{state, count}]. Listing every state lets the query use the
-- index closed_by_time, so the cost does not depend on the number of older requests.
CREATE OR REPLACE FUNCTION ledger.count_recently_closed() RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object('state', counted.state, 'count', counted.n)), '[]')
    FROM (SELECT c.state, count(*) AS n FROM ledger.closed c
          WHERE c.state IN ('closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired') AND c.closed_at > now() - interval '1 day'
          GROUP BY c.state) counted
$$;

-- Counts the open requests in these states whose deadline is in [due_from, due_before), up to `max_count`. The ORDER BY
-- makes each state one bounded scan of the index request_by_deadline.
CREATE OR REPLACE FUNCTION ledger.count_open(states text[], due_from timestamptz, due_before timestamptz, max_count integer) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
    SELECT count(*) FROM (
        SELECT FROM unnest(states) AS s (state) CROSS JOIN LATERAL (
            SELECT FROM ledger.request r WHERE r.state = s.state AND r.deadline >= due_from AND r.deadline < due_before
                AND ledger.is_still_due(r.id, s.state, due_before)
            ORDER BY r.deadline, r.id LIMIT max_count) per_state
        LIMIT max_count) capped
$$;

-- Returns a lower bound for the UUIDv7s generated from `instant` on: 48 bits of Unix milliseconds, then zeros.
CREATE OR REPLACE FUNCTION ledger.first_id_at(instant timestamptz) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT rpad(lpad(to_hex((extract(epoch FROM instant) * 1000)::bigint), 12, '0'), 32, '0')::uuid
$$;

-- Counts the open requests, and the requests received and closed in each of the last `weeks` weeks (from Monday, in
-- UTC). Every count stops at `max_count`, which bounds the cost. `truncated` is true if a weekly count did.
--
-- No index covers received_at. But a request is submitted after it is received, and its ID starts with the time of
-- submission, so the primary keys find all requests that were received in these weeks.
CREATE OR REPLACE FUNCTION desk.overview(weeks integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC'
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
    WITH
    active (states) AS (VALUES (ARRAY['awaiting-approval', 'open', 'in-review', 'ready'])),
    calendar AS MATERIALIZED (
        SELECT s.start, ledger.first_id_at(s.start) AS first_id, ledger.first_id_at(s.start + interval '1 week') AS next_id
        FROM generate_series(0, weeks - 1) n CROSS JOIN LATERAL (SELECT date_trunc('week', now()) - n * interval '1 week') s (start)),
    submitted AS MATERIALIZED (
        SELECT w.start AS submitted_in, counted.received_in, counted.n FROM calendar w CROSS JOIN LATERAL (
            SELECT date_trunc('week', capped.received_at), count(*) FROM (
                (SELECT r.received_at FROM ledger.request r WHERE r.id >= w.first_id AND r.id < w.next_id ORDER BY r.id LIMIT max_count)
                UNION ALL
                (SELECT c.received_at FROM ledger.closed c WHERE c.id >= w.first_id AND c.id < w.next_id ORDER BY c.id LIMIT max_count)
                LIMIT max_count) capped
            GROUP BY 1) counted (received_in, n)),
    trend AS MATERIALIZED (
        SELECT w.start, (SELECT least(coalesce(sum(s.n), 0), max_count) FROM submitted s WHERE s.received_in = w.start) AS received, (
            SELECT count(*) FROM (
                SELECT FROM unnest(ARRAY['closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired']) AS s (state) CROSS JOIN LATERAL (
                    SELECT FROM ledger.closed c
                    WHERE c.state = s.state AND c.closed_at >= w.start AND c.closed_at < w.start + interval '1 week'
                    ORDER BY c.closed_at, c.id LIMIT max_count) scanned
                LIMIT max_count) capped) AS closed
        FROM calendar w)
    SELECT jsonb_build_object(
        'open', ledger.count_open(a.states, '-infinity', 'infinity', max_count),
        'overdue', ledger.count_open(a.states, '-infinity', now(), max_count),
        'due_soon', ledger.count_open(a.states, now(), now() + interval '7 days', max_count),
        'awaiting_approval', ledger.count_open('{awaiting-approval}', '-infinity', 'infinity', max_count),
        -- Most requests are deletions, so they are counted from the index request_by_deadline, and other kinds from
        -- request_other. The redundant conditions (`<>`) let the planner use these partial indexes.
        'open_by_kind', jsonb_build_object('deletion', (
            SELECT count(*) FROM (
                SELECT FROM ledger.request r WHERE r.kind = 'deletion' AND r.state <> '' ORDER BY r.state, r.deadline LIMIT max_count) scanned)) || (
            SELECT jsonb_object_agg(k.kind, (
                SELECT count(*) FROM (
                    SELECT FROM ledger.request r WHERE r.kind <> 'deletion' AND r.kind = k.kind ORDER BY r.state, r.deadline LIMIT max_count) scanned))
            FROM jsonb_object_keys(ledger.request_kinds() - 'deletion') AS k (kind)),
        'weeks', (SELECT coalesce(jsonb_agg(to_jsonb(t) ORDER BY t.start), '[]') FROM trend t),
        'truncated', EXISTS (SELECT FROM trend t WHERE greatest(t.received, t.closed) >= max_count)
            OR EXISTS (SELECT FROM submitted s GROUP BY s.submitted_in HAVING sum(s.n) >= max_count))
    FROM active a
$$;
