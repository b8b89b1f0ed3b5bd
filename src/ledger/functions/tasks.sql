-- Lists the work that waits for staff. These functions also run on standbys. The cursor (`after_time`, `after_id`) is
-- the deadline and request ID of the previous page's last task. The kinds of task are:
--   `approve`       verify the data subject's identity, or review an exception
--   `nobody-found`  review a request for which no target had a match
--   `carry-out`     execute a correction or an opt-out
--   `hand-over`     deliver or release a finished export
--   `file-again`    resubmit the request with an identifier that a target needs
--   `acknowledge`   send the acknowledgment that a law requires; `deadline` is the acknowledgment's
--   `respond`       send the final response to a closed request
--   `on-hold`       record an exception or extend the deadline, unless the legal hold ends in time
--   `manual`        carry out the request at manual targets

-- Returns the desk's task list. Counts of tasks and blocked requests stop at `max_count`.
--   entries          up to `max_rows` tasks of `task_kinds`: the request's list row, the kind (`work`), the deadline
--                    (`work_due`), and any failed or delayed email, export expiry (`fetch_by`) and `targets` concerned
--   counts           the number of tasks of every kind; `manual_tasks` has that of each manual target
--   due_holds        the number of legal holds that are due for review
--   scan_findings    the targets in which a content scan has found erased data subjects
--   overdue_residue  the targets whose residual copies are past their date, each with the cause
--   undecided_holds  the released holds whose retained data awaits a decision
--   troubles         the blockers that only an administrator can fix
CREATE OR REPLACE FUNCTION desk.task_page(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT jsonb_build_object(
        'entries', coalesce((
            SELECT jsonb_agg(formatted.entry || jsonb_strip_nulls(jsonb_build_object(
                -- If a request's letters are emailed, one becomes a task only when its email fails or is delayed.
                'unsent_email', CASE WHEN page.task IN ('acknowledge', 'respond') AND ledger.format_notices(page.id) IS NOT NULL THEN true END,
                'work', page.task, 'work_due', page.deadline, 'fetch_by', formatted.fetch_by,
                'targets', CASE page.task WHEN 'file-again' THEN (
                    SELECT jsonb_agg(DISTINCT q.target) FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
                    WHERE s.request = page.id AND s.last_failure = 'identifier' AND s.state <> 'done' AND NOT s.settling)
                    WHEN 'manual' THEN (
                    SELECT jsonb_agg(DISTINCT q.target) FROM ledger.step s JOIN ledger.task_queues() q ON q.id = s.queue
                    WHERE s.request = page.id AND s.state = 'ready') END))
                ORDER BY page.deadline, page.id)
            FROM (SELECT listed.* FROM ledger.list_tasks(task_kinds, after_time, after_id, max_rows) listed ORDER BY listed.deadline, listed.id LIMIT max_rows) page
            CROSS JOIN LATERAL (
                SELECT ledger.format_open_row(open_request), ledger.export_expiry(open_request) FROM ledger.request open_request WHERE page.task <> 'respond' AND open_request.id = page.id
                UNION ALL
                SELECT ledger.format_closed_row(c), NULL FROM ledger.closed c WHERE page.task = 'respond' AND c.id = page.id) formatted (entry, fetch_by)), '[]'),
        'counts', (
            SELECT jsonb_object_agg(kinds.task, (
                SELECT least(count(*), max_count) FROM ledger.list_tasks(ARRAY[kinds.task], '-infinity', '00000000-0000-0000-0000-000000000000', max_count)))
            FROM unnest(ARRAY['approve', 'nobody-found', 'carry-out', 'hand-over', 'file-again', 'acknowledge', 'respond', 'on-hold', 'manual']) kinds (task)),
        'due_holds', ledger.count_due_holds(),
        'scan_findings', ARRAY(SELECT DISTINCT f.target FROM ledger.scan_finding f JOIN ledger.target t ON t.name = f.target
                               WHERE f.kind = 'erased-subjects' AND f.dismissed_by IS NULL ORDER BY 1),
        'overdue_residue', ledger.list_overdue_residue(),
        'undecided_holds', ARRAY(SELECT h.id FROM ledger.legal_hold h WHERE h.awaits_decision ORDER BY h.released_at LIMIT max_rows),
        'manual_tasks', ledger.count_tasks(max_count),
        'troubles', ledger.list_blockers(max_count))
$$;

-- Returns the tasks of `task_kinds` with the earliest deadlines after the cursor. `id` is the request's. Each branch
-- returns up to `max_rows`, so the caller must sort and limit the result. Requests that an omission blocks are left to
-- an administrator. A letter that workers email (`recipient`, `mailed`) is a task only once it fails or is delayed.
CREATE OR REPLACE FUNCTION ledger.list_tasks(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer)
RETURNS TABLE (task text, id uuid, deadline timestamptz)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT mapping.task, due.id, due.deadline
    FROM (VALUES ('approve', 'awaiting-approval'), ('hand-over', 'ready')) mapping (task, state)
    CROSS JOIN LATERAL (
        SELECT r.id, r.deadline FROM ledger.request r
        WHERE r.state = mapping.state AND (r.deadline, r.id) > (after_time, after_id)
            AND (mapping.state <> 'ready' OR NOT EXISTS (
                SELECT FROM ledger.notice n WHERE n.request = r.id AND n.letter = 'release'
                    AND (n.state = 'accepted' OR n.state = 'queued' AND n.queued_at >= ledger.notice_delay_cutoff()) OFFSET 0))
        ORDER BY r.deadline, r.id LIMIT max_rows) due
    WHERE mapping.task = ANY (task_kinds)
    UNION ALL
    SELECT mapping.task, due.id, due.deadline
    FROM (SELECT CASE WHEN ledger.is_manual_kind(k) THEN 'carry-out' ELSE 'nobody-found' END, k FROM jsonb_object_keys(ledger.request_kinds()) k) mapping (task, kind)
    CROSS JOIN LATERAL (
        SELECT r.id, r.deadline FROM ledger.request r
        WHERE r.state = 'in-review' AND NOT r.blocked_by_omission AND r.kind = mapping.kind AND (r.deadline, r.id) > (after_time, after_id)
        ORDER BY r.deadline, r.id LIMIT max_rows) due
    WHERE mapping.task = ANY (task_kinds)
    UNION ALL
    -- OFFSET 0 leaves the planner only the index of the few requests with an exception.
    (SELECT 'approve', due.id, due.deadline
     FROM (SELECT r.id, r.deadline, ledger.waiting_for(r) AS cause FROM ledger.request r WHERE r.confirmed_targets IS NOT NULL OFFSET 0) due
     WHERE 'approve' = ANY (task_kinds) AND due.cause = 'exception' AND (due.deadline, due.id) > (after_time, after_id)
     ORDER BY due.deadline, due.id LIMIT max_rows)
    UNION ALL
    SELECT 'file-again', due.request, due.deadline
    FROM (
        SELECT DISTINCT s.deadline, s.request FROM ledger.step s
        WHERE s.last_failure = 'identifier' AND s.state IN ('ready', 'leased', 'waiting') AND NOT s.settling
            AND (s.deadline, s.request) > (after_time, after_id)
        ORDER BY s.deadline, s.request LIMIT max_rows) due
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
    (SELECT 'on-hold', due.id, due.deadline
     FROM (SELECT unnest(ledger.matching_requests(ARRAY(SELECT unnest(h.hashes) FROM ledger.legal_hold h WHERE h.released_at IS NULL)))
           UNION
           SELECT s.request FROM ledger.step s WHERE s.state = 'waiting' AND s.last_failure = 'legal-hold') candidate (id)
     CROSS JOIN LATERAL (SELECT r.id, r.deadline, ledger.is_on_hold(r) AS is_held FROM ledger.request r WHERE r.id = candidate.id OFFSET 0) due
     WHERE 'on-hold' = ANY (task_kinds) AND ledger.has_legal_holds() AND due.is_held AND (due.deadline, due.id) > (after_time, after_id)
     ORDER BY due.deadline, due.id LIMIT max_rows)
    UNION ALL
    (SELECT DISTINCT 'manual', due.request, due.deadline FROM ledger.task_queues() q CROSS JOIN LATERAL (
         SELECT s.deadline, s.request FROM ledger.step s
         WHERE s.queue = q.id AND s.state = 'ready' AND (s.deadline, s.request) > (after_time, after_id)
         ORDER BY s.deadline, s.request LIMIT max_rows) due
     WHERE 'manual' = ANY (task_kinds) ORDER BY due.deadline, due.request LIMIT max_rows)
    UNION ALL
    SELECT * FROM ledger.unsent_letters(task_kinds, after_time, after_id, max_rows)
$$;

-- Returns the blockers that only an administrator can fix, as an array with an object per `target` and `reason`.
-- `waiting` counts the blocked requests up to `max_count`. Below that limit, `nearest` is their earliest deadline.
-- Settling steps have already erased, and do not count.
CREATE OR REPLACE FUNCTION ledger.list_blockers(max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH
    queues AS MATERIALIZED (
        SELECT q.id, q.target, ledger.is_retired_queue(q) AS retired, ledger.queue_blocker(q) AS blocker FROM ledger.queue q),
    blocked_work AS (
        -- The whole target fails, or was removed.
        SELECT q.target, CASE WHEN q.retired THEN 'retired' ELSE q.blocker ->> 'reason' END AS reason,
               CASE WHEN q.retired THEN NULL ELSE q.blocker ->> 'detail' END AS detail, blocked.deadline
        FROM queues q CROSS JOIN LATERAL (
            (SELECT s.deadline FROM ledger.step s WHERE s.queue = q.id AND s.state = 'ready' ORDER BY s.deadline LIMIT max_count)
            UNION ALL
            (SELECT s.deadline FROM ledger.step s
             WHERE s.queue = q.id AND s.state IN ('leased', 'waiting') AND NOT s.settling LIMIT max_count)) blocked
        WHERE q.retired OR q.blocker IS NOT NULL
        UNION ALL
        -- Individual steps fail repeatedly. A missing identifier is instead a task for staff (`file-again`).
        SELECT q.target, blocked.last_failure, blocked.detail, blocked.deadline
        FROM queues q CROSS JOIN LATERAL (
            SELECT s.last_failure, s.detail, s.deadline FROM ledger.step s
            WHERE s.queue = q.id AND s.failures >= 5 AND s.last_failure <> 'identifier' AND s.state IN ('ready', 'leased', 'waiting')
                AND NOT s.settling
            LIMIT max_count) blocked
        WHERE NOT q.retired AND q.blocker IS NULL
        UNION ALL
        -- Requests are done at every target, but blocked by an unaccepted omission.
        SELECT NULL, 'rules-leave-out',
               (SELECT string_agg(format('%s at target %s', o.name, o.target), ', ' ORDER BY o.target, o.name)
                FROM ledger.omission o WHERE o.accepted IS NULL), blocked.deadline
        FROM (SELECT r.deadline FROM ledger.request r WHERE r.blocked_by_omission LIMIT max_count) blocked),
    counted AS (
        SELECT b.target, b.reason, max(b.detail) AS detail, count(*) AS n, min(b.deadline) AS nearest FROM blocked_work b GROUP BY 1, 2)
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
        'target', c.target, 'reason', c.reason, 'detail', c.detail, 'waiting', least(c.n, max_count),
        'nearest', CASE WHEN c.n < max_count THEN c.nearest END)) ORDER BY c.n DESC, c.target, c.reason), '[]')
    FROM counted c
$$;
