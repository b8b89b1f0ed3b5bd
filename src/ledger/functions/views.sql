-- Reads and lists requests, without personal data. These functions also run on standbys, so they must
-- not call ledger.timeline().

-- Returns a request with its steps and evidence, or null if it does not exist. The result does not
-- identify the data subject.
CREATE OR REPLACE FUNCTION gateway.view(request_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state,
        'received_at', r.received_at, 'acknowledge_by', r.acknowledge_by, 'answer_by', r.answer_by,
        'extended_to', r.extended_to, 'extension_reason', r.extension_reason, 'fetch_by', ledger.export_expiry(r),
        'extension_notice_at', ledger.extension_notice_time(r.id),
        'assignee', r.assignee, 'note_count', cardinality(r.notes),
        'waiting_for', ledger.waiting_for(r), 'purposes', ledger.purposes_of(r.kind, r.purposes), 'source', r.source,
        'appeal', ledger.appeal_view(r.id), 'manual_work', CASE r.state WHEN 'in-review' THEN ledger.manual_work(r) END,
        'notices', CASE WHEN r.recipient IS NOT NULL THEN ledger.format_notices(r.id) END,
        'held', CASE WHEN r.blocked_by_omission THEN true END))
        || jsonb_build_object('steps', ledger.rename_new_outcomes(ledger.with_omissions(
            (SELECT jsonb_agg(ledger.format_step(s, q) ORDER BY q.operation <> 'resolve', abs(s.queue))
             FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue WHERE s.request = r.id))))
    FROM ledger.request r WHERE r.id = request_id
    UNION ALL
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'acknowledge_by', c.acknowledge_by, 'answer_by', c.answer_by,
        'extended_to', c.extended_to, 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
        'notices', ledger.format_notices(c.id),
        'appeal', ledger.appeal_view(c.id), 'manual_work', c.decision -> 'manual_work',
        'purposes', ledger.purposes_of(c.kind, c.purposes), 'source', c.source, 'decision', c.decision))
        || jsonb_build_object('steps', ledger.rename_new_outcomes(c.steps))
    FROM ledger.closed c WHERE c.id = request_id
$$;

-- Returns gateway.view of a request, plus its user actions (newest first) and the ID of the last
-- audit entry that changed it (0 if none).
CREATE OR REPLACE FUNCTION desk.view(request_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.view(request_id) || jsonb_build_object(
        'deeds', coalesce((SELECT jsonb_agg(x.entry::jsonb || jsonb_build_object('content', x.content) ORDER BY x.id DESC) FROM (
            SELECT r.id, r.entry, (SELECT to_jsonb(l) FROM ledger.sent_letter l WHERE l.request = r.request AND l.audit_entry = r.id) AS content
            FROM ledger.audit_entry r
            WHERE r.request = request_id AND r.entry::jsonb ->> 'act' NOT IN ('look', 'note') ORDER BY r.id DESC LIMIT 50) x), '[]'),
        'accepts_correction', EXISTS (SELECT FROM ledger.request r WHERE r.id = request_id AND ledger.correction_blocker(r) IS NULL),
        'has_denial_notes', ledger.has_kept_notes(request_id),
        'original_has_notes', ledger.has_kept_notes((SELECT a.original FROM ledger.appeal a WHERE a.request = request_id)),
        'last_entry', coalesce((SELECT max(c.id) FROM ledger.request_changes(request_id, 0) c), 0),
        'response', (
            SELECT jsonb_build_object('sent_at', c.responded_at, 'contact_expires_at', k.expires_at)
            FROM ledger.closed c LEFT JOIN ledger.contact k ON k.request = c.id AND k.expires_at > now()
            WHERE c.id = request_id AND c.response_required))
$$;

-- Formats a step for clients, including its last failure and any failure of its whole target.
CREATE OR REPLACE FUNCTION ledger.format_step(s ledger.step, q ledger.queue) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN jsonb_strip_nulls(jsonb_build_object(
        'target', q.target,
        'regions', to_jsonb(q.regions),
        'operation', CASE WHEN q.operation NOT IN ('erase', 'export') THEN q.operation END,
        'manual', CASE WHEN s.outcome = 'attested' OR q.manual AND s.state <> 'done' THEN true END,
        'state', s.state,
        'settling', CASE WHEN s.settling THEN true END,
        'attempts', s.attempts,
        'failures', s.failures,
        'last_failure', s.last_failure,
        'detail', s.detail,
        'due_at', s.due_at,
        'retired', CASE WHEN s.state <> 'done' AND ledger.is_retired_queue(q) THEN true END,
        'held_up', CASE WHEN s.state IN ('done', 'parked') THEN NULL
                        WHEN q.manual AND q.operation = 'erase' THEN ledger.hold_suspension(q.target) ELSE ledger.queue_blocker(q) END,
        'outcome', CASE WHEN s.outcome IS NOT NULL THEN
            jsonb_build_object('outcome', s.outcome, 'until', s.until, 'section', s.section) END,
        'finished_at', s.finished_at))
        -- Add the evidence unchanged, including any nulls in it.
        || CASE WHEN s.evidence IS NULL THEN '{}' ELSE jsonb_build_object('evidence', s.evidence) END;
END
$$;

-- Formats an open request as a list row.
CREATE OR REPLACE FUNCTION ledger.format_open_row(r ledger.request) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state, 'held', r.blocked_by_omission,
        'received_at', r.received_at, 'assignee', r.assignee, 'deadline', r.deadline, 'extended', r.extended_to IS NOT NULL,
        'on_legal_hold', ledger.is_on_hold(r), 'is_appeal', EXISTS (SELECT FROM ledger.appeal a WHERE a.request = r.id))
$$;

-- Formats a closed request as a list row.
CREATE OR REPLACE FUNCTION ledger.format_closed_row(c ledger.closed) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'deadline', coalesce(c.extended_to, c.answer_by), 'extended', c.extended_to IS NOT NULL,
        'is_appeal', EXISTS (SELECT FROM ledger.appeal a WHERE a.request = c.id),
        'closed_at', c.closed_at, 'outcome', c.decision ->> 'outcome', 'outcome_inputs', ledger.outcome_inputs(c)))
$$;

-- Lists open requests in the given states that are due before `due_before`, in deadline order after
-- the cursor. A settling step does not count as failing.
CREATE OR REPLACE FUNCTION gateway.list_open(
    states text[], due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer)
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
              ORDER BY q.deadline, q.id LIMIT max_rows) x
          ORDER BY x.deadline, x.id LIMIT max_rows) r
    CROSS JOIN LATERAL (
        SELECT count(*) AS n, count(*) FILTER (WHERE p.state = 'done') AS done,
               count(*) FILTER (WHERE p.state <> 'done' AND p.failures > 0 AND NOT p.settling) AS failing
        FROM ledger.step p WHERE p.request = r.id) s
    ORDER BY r.deadline, r.id
$$;

-- Lists closed requests in one state, in closing order after the cursor.
CREATE OR REPLACE FUNCTION gateway.list_closed(final_state text, after_time timestamptz, after_id uuid, max_rows integer)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean, closed_at timestamptz,
               steps integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off AS $$
    SELECT c.id, c.kind, c.regimes, c.channel, c.state, c.received_at, c.acknowledge_by,
           coalesce(c.extended_to, c.answer_by), c.extended_to IS NOT NULL, c.closed_at, jsonb_array_length(c.steps)
    FROM ledger.closed c
    WHERE c.state = final_state AND (c.closed_at, c.id) > (after_time, after_id)
    ORDER BY c.closed_at, c.id LIMIT max_rows
$$;

-- Lists open requests in deadline order after the cursor. `request_kind` is a request kind, or null for
-- all kinds.
CREATE OR REPLACE FUNCTION desk.list_open(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(ledger.format_open_row(r) || s.steps ORDER BY r.deadline, r.id), '[]')
    FROM (
        SELECT x.id FROM unnest(states) AS t (state) CROSS JOIN LATERAL (
            -- Most requests are erasures, so the general index finds them quickly. The other kinds
            -- have their own index.
            (SELECT q.id, q.deadline FROM ledger.request q
             WHERE coalesce(request_kind, 'deletion') = 'deletion' AND q.state = t.state AND q.kind = coalesce(request_kind, q.kind)
                 AND (q.deadline, q.id) > (after_time, after_id) AND q.deadline < due_before
             ORDER BY q.deadline, q.id LIMIT max_rows)
            UNION ALL
            (SELECT q.id, q.deadline FROM ledger.request q
             WHERE request_kind <> 'deletion' AND q.kind <> 'deletion' AND q.kind = request_kind AND q.state = t.state
                 AND q.deadline >= after_time AND (q.deadline, q.id) > (after_time, after_id) AND q.deadline < due_before
             ORDER BY q.deadline, q.id LIMIT max_rows)) x
        ORDER BY x.deadline, x.id LIMIT max_rows) l
    JOIN ledger.request r ON r.id = l.id
    CROSS JOIN LATERAL (
        SELECT jsonb_build_object('steps', count(*), 'steps_done', count(*) FILTER (WHERE p.state = 'done'),
            'steps_failing', count(*) FILTER (WHERE p.state <> 'done' AND p.failures > 0 AND NOT p.settling))
        FROM ledger.step p WHERE p.request = r.id) s (steps)
$$;

-- Lists closed requests, most recently closed first, before the cursor. `request_kind` is a request kind,
-- or null for all kinds.
CREATE OR REPLACE FUNCTION desk.list_closed(states text[], request_kind text, before_time timestamptz, before_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(ledger.format_closed_row(c) ORDER BY c.closed_at DESC, c.id DESC), '[]')
    FROM (
        SELECT x.id FROM unnest(states) AS t (state) CROSS JOIN LATERAL (
            (SELECT q.id, q.closed_at FROM ledger.closed q
             WHERE coalesce(request_kind, 'deletion') = 'deletion' AND q.state = t.state AND q.kind = coalesce(request_kind, q.kind)
                 AND (q.closed_at, q.id) < (before_time, before_id)
             ORDER BY q.closed_at DESC, q.id DESC LIMIT max_rows)
            UNION ALL
            (SELECT q.id, q.closed_at FROM ledger.closed q
             WHERE request_kind <> 'deletion' AND q.kind <> 'deletion' AND q.kind = request_kind AND q.state = t.state
                 AND (q.closed_at, q.id) < (before_time, before_id)
             ORDER BY q.closed_at DESC, q.id DESC LIMIT max_rows)) x
        ORDER BY x.closed_at DESC, x.id DESC LIMIT max_rows) l
    JOIN ledger.closed c ON c.id = l.id
$$;

-- Lists the open requests of an assignee in deadline order after the cursor. A null filter matches
-- every request. The columns are those of gateway.list_open and desk.list_open together.
CREATE OR REPLACE FUNCTION staff.assigned_requests(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer, user_name text)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, held boolean, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean,
               steps integer, steps_done integer, steps_failing integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    SELECT r.id, r.kind, r.regimes, r.channel, r.state, r.blocked_by_omission, r.received_at, r.acknowledge_by, r.deadline,
           r.extended_to IS NOT NULL, s.total::integer, s.done::integer, s.failing::integer
    FROM ledger.request r CROSS JOIN LATERAL (
        SELECT count(*) AS total, count(*) FILTER (WHERE p.state = 'done') AS done,
               count(*) FILTER (WHERE p.state <> 'done' AND p.failures > 0 AND NOT p.settling) AS failing
        FROM ledger.step p WHERE p.request = r.id) s
    WHERE r.assignee = user_name AND (r.deadline, r.id) > (coalesce(after_time, '-infinity'), after_id)
        AND (r.state = ANY (states) AND r.kind = request_kind AND r.deadline < due_before) IS NOT FALSE
    ORDER BY r.deadline, r.id LIMIT max_rows
$$;

-- Formats staff.assigned_requests as list rows.
CREATE OR REPLACE FUNCTION desk.list_assigned(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer, user_name text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT coalesce(jsonb_agg(to_jsonb(a) || (SELECT ledger.format_open_row(r) - 'assignee' FROM ledger.request r WHERE r.id = a.id)
                              ORDER BY a.deadline, a.id), '[]')
    FROM staff.assigned_requests(states, request_kind, due_before, after_time, after_id, max_rows, user_name) a
$$;

-- Returns the requests whose ID ends in these 12 hexadecimal digits, newest first. Lists show this
-- random part of the ID as the short reference.
--
-- The query scans the primary key indexes, and reads only the matching rows of the tables. An index
-- on the suffix would slow down every submission and closing for the sake of an occasional search.
-- The limit on closed requests keeps the scan within the query timeout.
CREATE OR REPLACE FUNCTION desk.find_by_id_suffix(suffix text, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
    WITH matching AS MATERIALIZED (
        SELECT r.id FROM ledger.request r WHERE substring(uuid_send(r.id) FROM 11) = (SELECT decode(suffix, 'hex'))
        UNION ALL
        SELECT c.id FROM (SELECT id FROM ledger.closed ORDER BY id DESC LIMIT 5000000) c
        WHERE substring(uuid_send(c.id) FROM 11) = (SELECT decode(suffix, 'hex')))
    SELECT coalesce(jsonb_agg(x.entry ORDER BY m.id DESC), '[]')
    FROM (SELECT i.id FROM matching i ORDER BY i.id DESC LIMIT max_rows) m CROSS JOIN LATERAL (
        SELECT ledger.format_open_row(r) FROM ledger.request r WHERE r.id = m.id
        UNION ALL
        SELECT ledger.format_closed_row(c) FROM ledger.closed c WHERE c.id = m.id) x (entry)
$$;
