-- Lists the work that waits for staff. These functions also run on standbys.

-- Returns one page of manual tasks of the `task_kinds` kinds, after the cursor. Also returns the number
-- of tasks of each kind, and the blockers that only an administrator can fix. Counts stop at
-- `max_count`.
CREATE OR REPLACE FUNCTION desk.task_page(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT jsonb_build_object(
        'entries', coalesce((
            SELECT jsonb_agg(r.entry || jsonb_strip_nulls(jsonb_build_object(
                'unsent_email', CASE WHEN d.task IN ('acknowledge', 'respond') AND ledger.format_notices(d.id) IS NOT NULL THEN true END,
                'work', d.task, 'work_due', d.deadline, 'fetch_by', r.fetch_by,
                'targets', CASE d.task WHEN 'file-again' THEN (
                    SELECT jsonb_agg(DISTINCT l.target) FROM ledger.step s JOIN ledger.queue l ON l.id = s.queue
                    WHERE s.request = d.id AND s.last_failure = 'identifier' AND s.state <> 'done' AND NOT s.settling)
                    WHEN 'manual' THEN (
                    SELECT jsonb_agg(DISTINCT l.target) FROM ledger.step s JOIN ledger.task_queues() l ON l.id = s.queue
                    WHERE s.request = d.id AND s.state = 'ready') END))
                ORDER BY d.deadline, d.id)
            FROM (SELECT x.* FROM ledger.list_tasks(task_kinds, after_time, after_id, max_rows) x ORDER BY x.deadline, x.id LIMIT max_rows) d
            CROSS JOIN LATERAL (
                SELECT ledger.format_open_row(q), ledger.export_expiry(q) FROM ledger.request q WHERE d.task <> 'respond' AND q.id = d.id
                UNION ALL
                SELECT ledger.format_closed_row(c), NULL FROM ledger.closed c WHERE d.task = 'respond' AND c.id = d.id) r (entry, fetch_by)), '[]'),
        'counts', (
            SELECT jsonb_object_agg(w.task, (
                SELECT least(count(*), max_count) FROM ledger.list_tasks(ARRAY[w.task], '-infinity', '00000000-0000-0000-0000-000000000000', max_count)))
            FROM unnest(ARRAY['approve', 'nobody-found', 'carry-out', 'hand-over', 'file-again', 'acknowledge', 'respond', 'on-hold', 'manual']) w (task)),
        'due_holds', ledger.count_due_holds(),
        'undecided_holds', ARRAY(SELECT h.id FROM ledger.legal_hold h WHERE h.awaits_decision ORDER BY h.released_at LIMIT max_rows),
        'manual_tasks', ledger.count_tasks(max_count),
        'troubles', ledger.list_blockers(max_count))
$$;

-- Returns the manual tasks of each kind with the earliest deadlines after the cursor:
--   `approve`       verify the data subject's identity, or review an exception
--   `nobody-found`  review a request for which no target had a match
--   `carry-out`     execute a correction or an opt-out
--   `hand-over`     deliver a finished export
--   `file-again`    resubmit the request with an identifier that a target needs
--   `acknowledge`   send the acknowledgment that a law requires; `deadline` is the acknowledgment's
--   `respond`       send the final response to a closed request
--   `on-hold`       record an exception or extend the deadline, unless the legal hold ends in time
--   `manual`        carry out the request at manual targets
CREATE OR REPLACE FUNCTION ledger.list_tasks(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer)
RETURNS TABLE (task text, id uuid, deadline timestamptz)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT w.task, x.id, x.deadline
    FROM (VALUES ('approve', 'awaiting-approval'), ('hand-over', 'ready')) w (task, state)
    CROSS JOIN LATERAL (
        SELECT r.id, r.deadline FROM ledger.request r
        WHERE r.state = w.state AND (r.deadline, r.id) > (after_time, after_id) ORDER BY r.deadline, r.id LIMIT max_rows) x
    WHERE w.task = ANY (task_kinds)
    UNION ALL
    SELECT w.task, x.id, x.deadline
    FROM (SELECT CASE WHEN ledger.is_manual_kind(k) THEN 'carry-out' ELSE 'nobody-found' END, k FROM jsonb_object_keys(ledger.request_kinds()) k) w (task, kind)
    CROSS JOIN LATERAL (
        SELECT r.id, r.deadline FROM ledger.request r
        WHERE r.state = 'in-review' AND NOT r.blocked_by_omission AND r.kind = w.kind AND (r.deadline, r.id) > (after_time, after_id)
        ORDER BY r.deadline, r.id LIMIT max_rows) x
    WHERE w.task = ANY (task_kinds)
    UNION ALL
    -- OFFSET 0 leaves the planner only the index of the few requests with an exception.
    (SELECT 'approve', x.id, x.deadline
     FROM (SELECT r.id, r.deadline, ledger.waiting_for(r) AS cause FROM ledger.request r WHERE r.confirmed_targets IS NOT NULL OFFSET 0) x
     WHERE 'approve' = ANY (task_kinds) AND x.cause = 'exception' AND (x.deadline, x.id) > (after_time, after_id)
     ORDER BY x.deadline, x.id LIMIT max_rows)
    UNION ALL
    SELECT 'file-again', x.request, x.deadline
    FROM (
        SELECT DISTINCT s.deadline, s.request FROM ledger.step s
        WHERE s.last_failure = 'identifier' AND s.state IN ('ready', 'leased', 'waiting') AND NOT s.settling
            AND (s.deadline, s.request) > (after_time, after_id)
        ORDER BY s.deadline, s.request LIMIT max_rows) x
    WHERE 'file-again' = ANY (task_kinds)
    UNION ALL
    (SELECT 'acknowledge', r.id, r.acknowledge_by FROM ledger.request r
     WHERE 'acknowledge' = ANY (task_kinds) AND r.acknowledge_by IS NOT NULL AND r.acknowledged_at IS NULL AND r.recipient IS NULL
         AND (r.acknowledge_by, r.id) > (after_time, after_id)
     ORDER BY r.acknowledge_by, r.id LIMIT max_rows)
    UNION ALL
    (SELECT 'respond', c.request, c.due_at FROM ledger.contact c
     WHERE 'respond' = ANY (task_kinds) AND NOT c.mailed AND c.expires_at > now() AND (c.due_at, c.request) > (after_time, after_id)
     ORDER BY c.due_at, c.request LIMIT max_rows)
    UNION ALL
    -- Starts from the holds, because the steps of all unapproved requests are parked too.
    (SELECT 'on-hold', x.id, x.deadline
     FROM (SELECT unnest(ledger.matching_requests(ARRAY(SELECT unnest(h.hashes) FROM ledger.legal_hold h WHERE h.released_at IS NULL)))
           UNION
           SELECT s.request FROM ledger.step s WHERE s.state = 'waiting' AND s.last_failure = 'legal-hold') m (id)
     CROSS JOIN LATERAL (SELECT r.id, r.deadline, ledger.is_on_hold(r) AS is_held FROM ledger.request r WHERE r.id = m.id OFFSET 0) x
     WHERE 'on-hold' = ANY (task_kinds) AND ledger.has_legal_holds() AND x.is_held AND (x.deadline, x.id) > (after_time, after_id)
     ORDER BY x.deadline, x.id LIMIT max_rows)
    UNION ALL
    (SELECT DISTINCT 'manual', x.request, x.deadline FROM ledger.task_queues() q CROSS JOIN LATERAL (
         SELECT s.deadline, s.request FROM ledger.step s
         WHERE s.queue = q.id AND s.state = 'ready' AND (s.deadline, s.request) > (after_time, after_id)
         ORDER BY s.deadline, s.request LIMIT max_rows) x
     WHERE 'manual' = ANY (task_kinds) ORDER BY x.deadline, x.request LIMIT max_rows)
    UNION ALL
    SELECT * FROM ledger.unsent_letters(task_kinds, after_time, after_id, max_rows)
$$;

-- Returns the blockers that only an administrator can fix, one per target and reason. Each has the
-- number of blocked requests and, unless that reaches `max_count`, their earliest deadline.
CREATE OR REPLACE FUNCTION ledger.list_blockers(max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH
    queues AS MATERIALIZED (
        SELECT q.id, q.target, ledger.is_retired_queue(q) AS retired, ledger.queue_blocker(q) AS blocker FROM ledger.queue q),
    found AS (
        -- The whole target fails, or was removed.
        SELECT q.target, CASE WHEN q.retired THEN 'retired' ELSE q.blocker ->> 'reason' END AS reason,
               CASE WHEN q.retired THEN NULL ELSE q.blocker ->> 'detail' END AS detail, x.deadline
        FROM queues q CROSS JOIN LATERAL (
            (SELECT s.deadline FROM ledger.step s WHERE s.queue = q.id AND s.state = 'ready' ORDER BY s.deadline LIMIT max_count)
            UNION ALL
            (SELECT s.deadline FROM ledger.step s
             WHERE s.queue = q.id AND s.state IN ('leased', 'waiting') AND NOT s.settling LIMIT max_count)) x
        WHERE q.retired OR q.blocker IS NOT NULL
        UNION ALL
        -- Individual steps fail repeatedly.
        SELECT q.target, x.last_failure, x.detail, x.deadline
        FROM queues q CROSS JOIN LATERAL (
            SELECT s.last_failure, s.detail, s.deadline FROM ledger.step s
            WHERE s.queue = q.id AND s.failures >= 5 AND s.last_failure <> 'identifier' AND s.state IN ('ready', 'leased', 'waiting')
                AND NOT s.settling
            LIMIT max_count) x
        WHERE NOT q.retired AND q.blocker IS NULL
        UNION ALL
        -- Requests are done at every target, but blocked by an unaccepted omission.
        SELECT NULL, 'rules-leave-out',
               (SELECT string_agg(format('%s at target %s', o.name, o.target), ', ' ORDER BY o.target, o.name)
                FROM ledger.omission o WHERE o.accepted IS NULL), x.deadline
        FROM (SELECT r.deadline FROM ledger.request r WHERE r.blocked_by_omission LIMIT max_count) x),
    counted AS (
        SELECT f.target, f.reason, max(f.detail) AS detail, count(*) AS n, min(f.deadline) AS nearest FROM found f GROUP BY 1, 2)
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
        'target', c.target, 'reason', c.reason, 'detail', c.detail, 'waiting', least(c.n, max_count),
        'nearest', CASE WHEN c.n < max_count THEN c.nearest END)) ORDER BY c.n DESC, c.target, c.reason), '[]')
    FROM counted c
$$;
