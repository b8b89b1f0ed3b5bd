-- Reads and lists requests, without personal data. These functions also run on standbys, so they must not call
-- ledger.timeline(). A page has up to `max_rows` rows. Its cursor (`after_*` or `before_*`) is the deadline or closing
-- time, and the ID, of the previous page's last row.

-- Returns an open or closed request with its steps and evidence, or null if it does not exist. `held` means blocked by
-- an omission, not by a legal hold. `fetch_by` is when the export expires, and `notices` are the emails. Clients
-- cannot deserialize the source `portal`, which is therefore `portal_opt_out`.
CREATE OR REPLACE FUNCTION gateway.view(request_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state,
        'received_at', r.received_at, 'acknowledge_by', r.acknowledge_by, 'answer_by', r.answer_by,
        'extended_to', r.extended_to, 'extension_reason', r.extension_reason, 'fetch_by', ledger.export_expiry(r),
        'extension_notice_at', ledger.extension_notice_time(r.id),
        'assignee', r.assignee, 'note_count', cardinality(r.notes),
        'awaited_access', ledger.awaited_access(r), 'submitter', coalesce(r.submitter, ledger.logged_submitter(r.id)),
        'waiting_for', ledger.waiting_for(r), 'purposes', ledger.purposes_of(r.kind, r.purposes), 'source', nullif(r.source, 'portal'),
        'portal_opt_out', nullif(r.source = 'portal', false),
        'appeal', ledger.appeal_view(r.id), 'manual_work', CASE r.state WHEN 'in-review' THEN ledger.manual_work(r) END,
        'notices', CASE WHEN r.recipient IS NOT NULL THEN ledger.format_notices(r.id) END,
        'held', CASE WHEN r.blocked_by_omission THEN true END))
        || jsonb_build_object('steps', ledger.with_overdue_residue(ledger.with_omissions(
            -- The resolve step first, then in the order in which the queues were created. Their IDs can be negative.
            (SELECT jsonb_agg(ledger.format_step(s, q) ORDER BY q.operation <> 'resolve', abs(s.queue))
             FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue WHERE s.request = r.id))))
    FROM ledger.request r WHERE r.id = request_id
    UNION ALL
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'acknowledge_by', c.acknowledge_by, 'answer_by', c.answer_by,
        'extended_to', c.extended_to, 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
        'notices', ledger.format_notices(c.id), 'submitter', coalesce(c.submitter, ledger.logged_submitter(c.id)),
        'already_erased_at', CASE WHEN c.kind = 'deletion' AND c.state = 'nobody-found' THEN ledger.earlier_erasure_time(c) END,
        'appeal', ledger.appeal_view(c.id), 'manual_work', c.decision -> 'manual_work',
        'purposes', ledger.purposes_of(c.kind, c.purposes), 'source', nullif(c.source, 'portal'),
        'portal_opt_out', nullif(c.source = 'portal', false), 'decision', c.decision))
        || jsonb_build_object('steps', ledger.with_overdue_residue(c.steps))
    FROM ledger.closed c WHERE c.id = request_id
$$;

-- Returns who submitted a request that has no `submitter`, if the audit log shows it: for staff and for the portal.
CREATE OR REPLACE FUNCTION ledger.logged_submitter(request_id uuid) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN (SELECT max(CASE e.entry::jsonb ->> 'act' WHEN 'file' THEN e.entry::jsonb ->> 'by' WHEN 'verify-mailbox' THEN 'portal' END)
            FROM ledger.audit_entry e WHERE e.request = request_id);
END
$$;

-- Returns gateway.view of a request (null if it does not exist), plus what the desk's request page needs:
--   deeds       the last 50 audit entries, except data accesses (`look`, `review`) and notes, with the `content` of sent letters
--   last_entry  the ID of the last audit entry that changed the request, or 0, for optimistic concurrency control
--   response    the status of the final response, if the request is closed and requires one
-- `has_denial_notes` and `original_has_notes` tell whether notes remain from its denial, or from the appealed one.
CREATE OR REPLACE FUNCTION desk.view(request_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.view(request_id) || jsonb_build_object(
        'deeds', coalesce((SELECT jsonb_agg(recent.entry::jsonb || jsonb_build_object('content', recent.content) ORDER BY recent.id DESC) FROM (
            SELECT r.id, r.entry, (SELECT to_jsonb(letter) FROM ledger.sent_letter letter WHERE letter.request = r.request AND letter.audit_entry = r.id) AS content
            FROM ledger.audit_entry r
            WHERE r.request = request_id AND r.entry::jsonb ->> 'act' NOT IN ('look', 'review', 'note') ORDER BY r.id DESC LIMIT 50) recent), '[]'),
        'accepts_correction', EXISTS (SELECT FROM ledger.request r WHERE r.id = request_id AND ledger.correction_blocker(r) IS NULL),
        'has_denial_notes', ledger.has_kept_notes(request_id),
        'original_has_notes', ledger.has_kept_notes((SELECT a.original FROM ledger.appeal a WHERE a.request = request_id)),
        'last_entry', coalesce((SELECT max(c.id) FROM ledger.request_changes(request_id, after_entry => 0) c), 0),
        'response', (
            SELECT jsonb_build_object('sent_at', c.responded_at, 'contact_expires_at', contact.expires_at)
            FROM ledger.closed c LEFT JOIN ledger.contact contact ON contact.request = c.id AND contact.expires_at > now()
            WHERE c.id = request_id AND c.response_required))
$$;

-- Formats a step in its queue `q` for clients. False flags and nulls are omitted, as are the operations `erase` and
-- `export`, which the request's kind implies. `retired` means that the workflow has lost the pending step's target or
-- operation. `held_up` has the `reason` and `detail` of whatever blocks the whole queue.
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

-- Returns the same as format_step for an erasure that a worker finished without a failure, and otherwise null. Nearly
-- all steps of a backlog are such. This function is inlined, and copies the evidence only once.
CREATE OR REPLACE FUNCTION ledger.format_plain_erasure(s ledger.step, q ledger.queue) RETURNS jsonb STABLE
    RETURN CASE WHEN s.outcome IN ('absent', 'bounded') AND s.last_failure IS NULL AND s.detail IS NULL THEN jsonb_build_object(
        'target', q.target, 'regions', q.regions, 'state', s.state, 'attempts', s.attempts, 'failures', s.failures,
        'outcome', CASE s.outcome WHEN 'absent' THEN '{"outcome": "absent"}' ELSE jsonb_build_object('outcome', s.outcome, 'until', s.until) END,
        'finished_at', s.finished_at, 'evidence', s.evidence) END;

-- Formats an open request as a row of the desk's lists. `held` means blocked by an omission, unlike `on_legal_hold`.
CREATE OR REPLACE FUNCTION ledger.format_open_row(r ledger.request) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state, 'held', r.blocked_by_omission,
        'received_at', r.received_at, 'assignee', r.assignee, 'deadline', r.deadline, 'extended', r.extended_to IS NOT NULL,
        'released_at', CASE r.state WHEN 'ready' THEN ledger.release_time(r.id) END,
        'on_legal_hold', ledger.is_on_hold(r), 'is_appeal', EXISTS (SELECT FROM ledger.appeal a WHERE a.request = r.id))
$$;

-- Formats a closed request as a row of the desk's lists. `outcome` is the decision of staff, if any. `outcome_inputs`
-- are the facts from which the desk computes the outcome that it shows.
CREATE OR REPLACE FUNCTION ledger.format_closed_row(c ledger.closed) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'deadline', coalesce(c.extended_to, c.answer_by), 'extended', c.extended_to IS NOT NULL,
        'is_appeal', EXISTS (SELECT FROM ledger.appeal a WHERE a.request = c.id),
        'released_at', CASE c.kind WHEN 'access' THEN ledger.release_time(c.id) END,
        'closed_at', c.closed_at, 'outcome', c.decision ->> 'outcome', 'outcome_inputs', ledger.outcome_inputs(c)))
$$;

-- Lists a page of the open requests in `states` that are due before `due_before`, in deadline order, with counts of
-- their steps. A settling step has succeeded since its failures, so it does not count as failing.
CREATE OR REPLACE FUNCTION gateway.list_open(
    states text[], due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean,
               steps integer, steps_done integer, steps_failing integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT r.id, r.kind, r.regimes, r.channel, r.state, r.received_at, r.acknowledge_by, r.deadline,
           r.extended_to IS NOT NULL, step_counts.total::integer, step_counts.done::integer, step_counts.failing::integer
    FROM (SELECT per_state.* FROM unnest(states) AS listed (state)
          CROSS JOIN LATERAL (
              SELECT candidate.* FROM ledger.request candidate
              WHERE candidate.state = listed.state AND (candidate.deadline, candidate.id) > (after_time, after_id) AND candidate.deadline < due_before
              ORDER BY candidate.deadline, candidate.id LIMIT max_rows) per_state
          ORDER BY per_state.deadline, per_state.id LIMIT max_rows) r
    CROSS JOIN LATERAL (
        SELECT count(*) AS total, count(*) FILTER (WHERE s.state = 'done') AS done,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling) AS failing
        FROM ledger.step s WHERE s.request = r.id) step_counts
    ORDER BY r.deadline, r.id
$$;

-- Lists a page of the closed requests in one state, oldest closing first. `steps` is the number of a request's steps.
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

-- Returns a page of the open requests in `states` that are due before `due_before`, in deadline order, as an array of
-- list rows with counts of their steps. A null `request_kind` or `user_name` (the assignee) matches every request.
CREATE OR REPLACE FUNCTION desk.open_page(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer,
    user_name text DEFAULT NULL, only_unassigned boolean DEFAULT false, only_on_hold boolean DEFAULT false, only_appeals boolean DEFAULT false)
RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(ledger.format_open_row(r) || step_counts.steps ORDER BY r.deadline, r.id), '[]')
    FROM (
        -- Only one branch runs: the one that starts from the most selective filter.
        (SELECT per_state.id FROM unnest(states) AS listed (state) CROSS JOIN LATERAL (
             (SELECT candidate.id, candidate.deadline FROM ledger.request candidate
              WHERE coalesce(request_kind, 'deletion') = 'deletion' AND candidate.state = listed.state AND candidate.kind = coalesce(request_kind, candidate.kind)
                  AND (candidate.deadline, candidate.id) > (after_time, after_id) AND candidate.deadline < due_before
                  AND ledger.is_still_due(candidate.id, candidate.state, due_before)
                  AND (NOT only_unassigned OR candidate.assignee IS NULL)
              ORDER BY candidate.deadline, candidate.id LIMIT max_rows)
             UNION ALL
             -- The redundant conditions select the partial index of the rarer kinds.
             (SELECT candidate.id, candidate.deadline FROM ledger.request candidate
              WHERE request_kind <> 'deletion' AND candidate.kind <> 'deletion' AND candidate.kind = request_kind AND candidate.state = listed.state
                  AND candidate.deadline >= after_time AND (candidate.deadline, candidate.id) > (after_time, after_id) AND candidate.deadline < due_before
                  AND ledger.is_still_due(candidate.id, candidate.state, due_before)
                  AND (NOT only_unassigned OR candidate.assignee IS NULL)
              ORDER BY candidate.deadline, candidate.id LIMIT max_rows)) per_state
         WHERE user_name IS NULL AND NOT (only_on_hold OR only_appeals)
         ORDER BY per_state.deadline, per_state.id LIMIT max_rows)
        UNION ALL
        (SELECT candidate.id FROM ledger.request candidate
         WHERE user_name IS NOT NULL AND NOT (only_on_hold OR only_appeals) AND candidate.assignee = user_name
             AND (candidate.deadline, candidate.id) > (after_time, after_id) AND candidate.deadline < due_before
             AND ledger.is_still_due(candidate.id, candidate.state, due_before)
             AND (candidate.state = ANY (states) AND candidate.kind = request_kind) IS NOT FALSE
         ORDER BY candidate.deadline, candidate.id LIMIT max_rows)
        UNION ALL
        -- Sorts first, so that the costly check for a hold stops when the page is full.
        (SELECT sorted.id FROM (
             SELECT candidate.id, candidate.deadline
             FROM (SELECT a.request FROM ledger.appeal a WHERE only_appeals
                   UNION ALL
                   SELECT * FROM ledger.hold_candidates() WHERE only_on_hold AND NOT only_appeals) listed (id)
             CROSS JOIN LATERAL (SELECT r.id, r.deadline, r.state, r.kind, r.assignee FROM ledger.request r WHERE r.id = listed.id OFFSET 0) candidate
             WHERE candidate.state = ANY (states) AND candidate.kind = coalesce(request_kind, candidate.kind)
                 AND (candidate.deadline, candidate.id) > (after_time, after_id) AND candidate.deadline < due_before
                 AND ledger.is_still_due(candidate.id, candidate.state, due_before)
                 AND (user_name IS NULL OR candidate.assignee = user_name) AND (NOT only_unassigned OR candidate.assignee IS NULL)
             ORDER BY candidate.deadline, candidate.id OFFSET 0) sorted
         WHERE NOT only_on_hold OR (SELECT ledger.is_on_hold(r) FROM ledger.request r WHERE r.id = sorted.id)
         ORDER BY sorted.deadline, sorted.id LIMIT max_rows)) page
    JOIN ledger.request r ON r.id = page.id
    CROSS JOIN LATERAL (
        SELECT jsonb_build_object('steps', count(*), 'steps_done', count(*) FILTER (WHERE s.state = 'done'),
            'steps_failing', count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling))
        FROM ledger.step s WHERE s.request = r.id) step_counts (steps)
$$;

-- Reads the `max_rows` most recently closed requests in `states` and of `request_kind` (any, if null). Returns:
--   entries  their list rows, at most 1,000. The desk filters these by outcome, which only it can compute. So that common
--            outcomes do not crowd out rare ones, at most `max_alike` rows have the same outcome inputs.
--   next     the cursor of the last request that was considered, or null at the end of the list
CREATE OR REPLACE FUNCTION desk.closed_page(
    states text[], request_kind text, before_time timestamptz, before_id uuid, max_rows integer, max_alike integer,
    only_appeals boolean DEFAULT false) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH
    newest AS (
        SELECT matching.*, row_number() OVER (ORDER BY matching.closed_at DESC, matching.id DESC) AS position
        FROM (
            -- Only one branch runs: kinds other than deletion have their own partial index, and appeals are few.
            SELECT per_state.* FROM unnest(states) AS listed (state) CROSS JOIN LATERAL (
                (SELECT c.id, c.closed_at, c.kind, c.state, c.decision ->> 'outcome' AS decision, c.outcome_key FROM ledger.closed c
                 WHERE coalesce(request_kind, 'deletion') = 'deletion' AND c.state = listed.state AND c.kind = coalesce(request_kind, c.kind)
                     AND (c.closed_at, c.id) < (before_time, before_id)
                 ORDER BY c.closed_at DESC, c.id DESC LIMIT max_rows)
                UNION ALL
                (SELECT c.id, c.closed_at, c.kind, c.state, c.decision ->> 'outcome' AS decision, c.outcome_key FROM ledger.closed c
                 WHERE request_kind <> 'deletion' AND c.kind <> 'deletion' AND c.kind = request_kind AND c.state = listed.state
                     AND (c.closed_at, c.id) < (before_time, before_id)
                 ORDER BY c.closed_at DESC, c.id DESC LIMIT max_rows)) per_state
            WHERE NOT only_appeals
            UNION ALL
            SELECT appealed.* FROM ledger.appeal a CROSS JOIN LATERAL (
                SELECT c.id, c.closed_at, c.kind, c.state, c.decision ->> 'outcome', c.outcome_key FROM ledger.closed c
                WHERE c.id = a.request OFFSET 0) appealed
            WHERE only_appeals AND appealed.state = ANY (states) AND appealed.kind = coalesce(request_kind, appealed.kind)
                AND (appealed.closed_at, appealed.id) < (before_time, before_id)) matching
        ORDER BY matching.closed_at DESC, matching.id DESC LIMIT max_rows),
    scanned AS MATERIALIZED (
        SELECT c.closed_at AS at, c.id, c.position, row_number() OVER (
            PARTITION BY coalesce(c.outcome_key, uuid_send(c.id)), c.kind, c.state, c.decision ORDER BY c.position) AS rank_among_alike
        FROM newest c),
    kept AS MATERIALIZED (SELECT * FROM scanned WHERE rank_among_alike <= max_alike ORDER BY position LIMIT 1000)
    SELECT jsonb_build_object(
        'entries', ARRAY(SELECT ledger.format_closed_row(c) FROM kept JOIN ledger.closed c ON c.id = kept.id ORDER BY kept.position),
        'next', (SELECT jsonb_build_object('at', at, 'id', id) FROM scanned
                 WHERE position = coalesce((SELECT position FROM kept ORDER BY position OFFSET 999), max_rows)))
$$;

-- Lists a page of the open requests assigned to `user_name`, in deadline order, with counts of their steps. A null
-- `states`, `request_kind`, `due_before` or cursor matches every request (hence IS NOT FALSE). `held` means blocked by
-- an omission. A settling step has succeeded since its failures, so it does not count as failing.
CREATE OR REPLACE FUNCTION staff.assigned_requests(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer, user_name text)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, held boolean, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean,
               steps integer, steps_done integer, steps_failing integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    SELECT r.id, r.kind, r.regimes, r.channel, r.state, r.blocked_by_omission, r.received_at, r.acknowledge_by, r.deadline,
           r.extended_to IS NOT NULL, step_counts.total::integer, step_counts.done::integer, step_counts.failing::integer
    FROM ledger.request r CROSS JOIN LATERAL (
        SELECT count(*) AS total, count(*) FILTER (WHERE s.state = 'done') AS done,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling) AS failing
        FROM ledger.step s WHERE s.request = r.id) step_counts
    WHERE r.assignee = user_name AND (r.deadline, r.id) > (coalesce(after_time, '-infinity'), after_id)
        AND (r.state = ANY (states) AND r.kind = request_kind AND r.deadline < due_before) IS NOT FALSE
    ORDER BY r.deadline, r.id LIMIT max_rows
$$;

-- Returns an array of the first `max_rows` users to whom open requests are assigned, in alphabetical order. The
-- recursion reads one index entry per user, however many requests they have.
CREATE OR REPLACE FUNCTION desk.list_assignees(max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    WITH RECURSIVE users (name) AS (
        SELECT ''::text
        UNION ALL
        SELECT following.assignee FROM users CROSS JOIN LATERAL (
            SELECT r.assignee FROM ledger.request r WHERE r.assignee > users.name ORDER BY r.assignee LIMIT 1) following)
    SELECT to_jsonb(ARRAY(SELECT name FROM users OFFSET 1 LIMIT max_rows))
$$;

-- Returns an array of list rows for the requests whose ID ends in the 12 hexadecimal digits `suffix` (bytes 11 to 16),
-- newest first. Lists show this random part of the ID as the short reference.
--
-- The query scans the primary key indexes, because an index on the suffix would slow down every submission and closing.
-- To stay within the query timeout, it searches only the newest five million closed requests.
CREATE OR REPLACE FUNCTION desk.find_by_id_suffix(suffix text, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
    WITH matching AS MATERIALIZED (
        SELECT r.id FROM ledger.request r WHERE substring(uuid_send(r.id) FROM 11) = (SELECT decode(suffix, 'hex'))
        UNION ALL
        SELECT c.id FROM (SELECT id FROM ledger.closed ORDER BY id DESC LIMIT 5000000) c
        WHERE substring(uuid_send(c.id) FROM 11) = (SELECT decode(suffix, 'hex')))
    SELECT coalesce(jsonb_agg(formatted.entry ORDER BY newest.id DESC), '[]')
    FROM (SELECT m.id FROM matching m ORDER BY m.id DESC LIMIT max_rows) newest CROSS JOIN LATERAL (
        SELECT ledger.format_open_row(r) FROM ledger.request r WHERE r.id = newest.id
        UNION ALL
        SELECT ledger.format_closed_row(c) FROM ledger.closed c WHERE c.id = newest.id) formatted (entry)
$$;
