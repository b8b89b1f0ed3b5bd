-- The desk's functions: listing requests for staff and applying their actions. Personal data is
-- returned only after the access has been written to the audit log.
--
-- The list and detail queries use indexes, read one snapshot, and also run on standbys. They must
-- therefore not call ledger.timeline().

-- Returns one page of manual tasks of the `wanted` kinds, after the cursor. Also returns the number
-- of tasks of each kind, and the blockers that only an administrator can fix. Counts stop at
-- `enough`.
CREATE OR REPLACE FUNCTION desk.tasks(wanted text[], after_time timestamptz, after_id uuid, most integer, enough integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT jsonb_build_object(
        'entries', coalesce((
            SELECT jsonb_agg(r.entry || jsonb_strip_nulls(jsonb_build_object(
                'unsent_email', CASE WHEN d.work IN ('acknowledge', 'respond') AND ledger.format_notices(d.id) IS NOT NULL THEN true END,
                'work', d.work, 'work_due', d.deadline, 'fetch_by', r.fetch_by,
                'targets', CASE d.work WHEN 'file-again' THEN (
                    SELECT jsonb_agg(DISTINCT l.target) FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
                    WHERE s.request = d.id AND s.last_failure = 'identifier' AND s.state <> 'done' AND NOT s.settling) END))
                ORDER BY d.deadline, d.id)
            FROM (SELECT x.* FROM ledger.work(wanted, after_time, after_id, most) x ORDER BY x.deadline, x.id LIMIT most) d
            CROSS JOIN LATERAL (
                SELECT ledger.desk_entry(q), ledger.fetch_by(q) FROM ledger.request q WHERE d.work <> 'respond' AND q.id = d.id
                UNION ALL
                SELECT ledger.ended_entry(c), NULL FROM ledger.closed c WHERE d.work = 'respond' AND c.id = d.id) r (entry, fetch_by)), '[]'),
        'counts', (
            SELECT jsonb_object_agg(w.work, (
                SELECT least(count(*), enough) FROM ledger.work(ARRAY[w.work], '-infinity', '00000000-0000-0000-0000-000000000000', enough)))
            FROM unnest(ARRAY['approve', 'nobody-found', 'carry-out', 'hand-over', 'file-again', 'acknowledge', 'respond']) w (work)),
        'due_holds', ledger.count_due_holds(),
        'manual_tasks', ledger.count_tasks(enough),
        'troubles', ledger.troubles(enough))
$$;

-- Returns the manual tasks of each kind with the earliest deadlines after the cursor:
--   `approve`       verify the data subject's identity, or review an exception
--   `nobody-found`  review a request for which no target had a match
--   `carry-out`     execute a correction or an opt-out
--   `hand-over`     deliver a finished export
--   `file-again`    resubmit the request with an identifier that a target needs
--   `acknowledge`   send the acknowledgment that a law requires; `deadline` is the acknowledgment's
--   `respond`       send the final response to a closed request
CREATE OR REPLACE FUNCTION ledger.work(wanted text[], after_time timestamptz, after_id uuid, most integer)
RETURNS TABLE (work text, id uuid, deadline timestamptz)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT w.work, x.id, x.deadline
    FROM (VALUES ('approve', 'awaiting-approval'), ('hand-over', 'ready')) w (work, state)
    CROSS JOIN LATERAL (
        SELECT r.id, r.deadline FROM ledger.request r
        WHERE r.state = w.state AND (r.deadline, r.id) > (after_time, after_id) ORDER BY r.deadline, r.id LIMIT most) x
    WHERE w.work = ANY (wanted)
    UNION ALL
    SELECT w.work, x.id, x.deadline
    FROM (VALUES ('nobody-found', 'deletion'), ('nobody-found', 'access'), ('carry-out', 'correction'), ('carry-out', 'opt-out')) w (work, kind)
    CROSS JOIN LATERAL (
        SELECT r.id, r.deadline FROM ledger.request r
        WHERE r.state = 'in-review' AND NOT r.held AND r.kind = w.kind AND (r.deadline, r.id) > (after_time, after_id)
        ORDER BY r.deadline, r.id LIMIT most) x
    WHERE w.work = ANY (wanted)
    UNION ALL
    -- OFFSET 0 leaves the planner only the index of the few requests with an exception.
    (SELECT 'approve', x.id, x.deadline
     FROM (SELECT r.id, r.deadline, ledger.waiting_for(r) AS cause FROM ledger.request r WHERE r.confirmed_targets IS NOT NULL OFFSET 0) x
     WHERE 'approve' = ANY (wanted) AND x.cause = 'exception' AND (x.deadline, x.id) > (after_time, after_id)
     ORDER BY x.deadline, x.id LIMIT most)
    UNION ALL
    SELECT 'file-again', x.request, x.deadline
    FROM (
        SELECT DISTINCT s.deadline, s.request FROM ledger.step s
        WHERE s.last_failure = 'identifier' AND s.state IN ('ready', 'leased', 'waiting') AND NOT s.settling
            AND (s.deadline, s.request) > (after_time, after_id)
        ORDER BY s.deadline, s.request LIMIT most) x
    WHERE 'file-again' = ANY (wanted)
    UNION ALL
    (SELECT 'acknowledge', r.id, r.acknowledge_by FROM ledger.request r
     WHERE 'acknowledge' = ANY (wanted) AND r.acknowledge_by IS NOT NULL AND r.acknowledged_at IS NULL AND r.recipient IS NULL
         AND (r.acknowledge_by, r.id) > (after_time, after_id)
     ORDER BY r.acknowledge_by, r.id LIMIT most)
    UNION ALL
    (SELECT 'respond', c.request, c.due_at FROM ledger.contact c
     WHERE 'respond' = ANY (wanted) AND NOT c.mailed AND c.expires_at > now() AND (c.due_at, c.request) > (after_time, after_id)
     ORDER BY c.due_at, c.request LIMIT most)
    UNION ALL
    SELECT * FROM ledger.unsent_letters(wanted, after_time, after_id, most)
$$;

-- Returns the blockers that only an administrator can fix, one per target and reason. Each has the
-- number of blocked requests and, unless that reaches `enough`, their earliest deadline.
CREATE OR REPLACE FUNCTION ledger.troubles(enough integer) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH
    lanes AS MATERIALIZED (
        SELECT l.id, l.target, ledger.is_retired_lane(l) AS retired, ledger.held_up(l) AS held_up FROM ledger.lane l),
    found AS (
        -- The whole target fails, or was removed.
        SELECT l.target, CASE WHEN l.retired THEN 'retired' ELSE l.held_up ->> 'reason' END AS reason,
               CASE WHEN l.retired THEN NULL ELSE l.held_up ->> 'detail' END AS detail, x.deadline
        FROM lanes l CROSS JOIN LATERAL (
            (SELECT s.deadline FROM ledger.step s WHERE s.lane = l.id AND s.state = 'ready' ORDER BY s.deadline LIMIT enough)
            UNION ALL
            (SELECT s.deadline FROM ledger.step s
             WHERE s.lane = l.id AND s.state IN ('leased', 'waiting') AND NOT s.settling LIMIT enough)) x
        WHERE l.retired OR l.held_up IS NOT NULL
        UNION ALL
        -- Individual steps fail repeatedly.
        SELECT l.target, x.last_failure, x.detail, x.deadline
        FROM lanes l CROSS JOIN LATERAL (
            SELECT s.last_failure, s.detail, s.deadline FROM ledger.step s
            WHERE s.lane = l.id AND s.failures >= 5 AND s.last_failure <> 'identifier' AND s.state IN ('ready', 'leased', 'waiting')
                AND NOT s.settling
            LIMIT enough) x
        WHERE NOT l.retired AND l.held_up IS NULL
        UNION ALL
        -- Requests are done at every target, but held by an unaccepted omission.
        SELECT NULL, 'rules-leave-out',
               (SELECT string_agg(format('%s at target %s', o.name, o.target), ', ' ORDER BY o.target, o.name)
                FROM ledger.omission o WHERE o.accepted IS NULL), x.deadline
        FROM (SELECT r.deadline FROM ledger.request r WHERE r.held LIMIT enough) x),
    counted AS (
        SELECT f.target, f.reason, max(f.detail) AS detail, count(*) AS n, min(f.deadline) AS nearest FROM found f GROUP BY 1, 2)
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
        'target', c.target, 'reason', c.reason, 'detail', c.detail, 'waiting', least(c.n, enough),
        'nearest', CASE WHEN c.n < enough THEN c.nearest END)) ORDER BY c.n DESC, c.target, c.reason), '[]')
    FROM counted c
$$;

-- Formats an open request as a list row.
CREATE OR REPLACE FUNCTION ledger.desk_entry(r ledger.request) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state, 'held', r.held,
        'received_at', r.received_at, 'assignee', r.assignee, 'deadline', r.deadline, 'extended', r.extended_to IS NOT NULL)
$$;

-- Formats a closed request as a list row.
CREATE OR REPLACE FUNCTION ledger.ended_entry(c ledger.closed) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'deadline', coalesce(c.extended_to, c.answer_by), 'extended', c.extended_to IS NOT NULL,
        'closed_at', c.closed_at, 'outcome', c.decision ->> 'outcome'))
$$;

-- Lists open requests in deadline order after the cursor. `wanted` is a request kind, or null for
-- all kinds.
CREATE OR REPLACE FUNCTION desk.open(
    states text[], wanted text, due_before timestamptz, after_time timestamptz, after_id uuid, most integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(ledger.desk_entry(r) || s.steps ORDER BY r.deadline, r.id), '[]')
    FROM (
        SELECT x.id FROM unnest(states) AS t (state) CROSS JOIN LATERAL (
            -- Most requests are erasures, so the general index finds them quickly. The other kinds
            -- have their own index.
            (SELECT q.id, q.deadline FROM ledger.request q
             WHERE coalesce(wanted, 'deletion') = 'deletion' AND q.state = t.state AND q.kind = coalesce(wanted, q.kind)
                 AND (q.deadline, q.id) > (after_time, after_id) AND q.deadline < due_before
             ORDER BY q.deadline, q.id LIMIT most)
            UNION ALL
            (SELECT q.id, q.deadline FROM ledger.request q
             WHERE wanted <> 'deletion' AND q.kind <> 'deletion' AND q.kind = wanted AND q.state = t.state
                 AND q.deadline >= after_time AND (q.deadline, q.id) > (after_time, after_id) AND q.deadline < due_before
             ORDER BY q.deadline, q.id LIMIT most)) x
        ORDER BY x.deadline, x.id LIMIT most) l
    JOIN ledger.request r ON r.id = l.id
    CROSS JOIN LATERAL (
        SELECT jsonb_build_object('steps', count(*), 'steps_done', count(*) FILTER (WHERE p.state = 'done'),
            'steps_failing', count(*) FILTER (WHERE p.state <> 'done' AND p.failures > 0 AND NOT p.settling))
        FROM ledger.step p WHERE p.request = r.id) s (steps)
$$;

-- Lists closed requests, most recently closed first, before the cursor. `wanted` is a request kind,
-- or null for all kinds.
CREATE OR REPLACE FUNCTION desk.ended(states text[], wanted text, before_time timestamptz, before_id uuid, most integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(ledger.ended_entry(c) ORDER BY c.closed_at DESC, c.id DESC), '[]')
    FROM (
        SELECT x.id FROM unnest(states) AS t (state) CROSS JOIN LATERAL (
            (SELECT q.id, q.closed_at FROM ledger.closed q
             WHERE coalesce(wanted, 'deletion') = 'deletion' AND q.state = t.state AND q.kind = coalesce(wanted, q.kind)
                 AND (q.closed_at, q.id) < (before_time, before_id)
             ORDER BY q.closed_at DESC, q.id DESC LIMIT most)
            UNION ALL
            (SELECT q.id, q.closed_at FROM ledger.closed q
             WHERE wanted <> 'deletion' AND q.kind <> 'deletion' AND q.kind = wanted AND q.state = t.state
                 AND (q.closed_at, q.id) < (before_time, before_id)
             ORDER BY q.closed_at DESC, q.id DESC LIMIT most)) x
        ORDER BY x.closed_at DESC, x.id DESC LIMIT most) l
    JOIN ledger.closed c ON c.id = l.id
$$;

-- Counts the open requests in these states whose deadline is in a range, up to `enough`.
CREATE OR REPLACE FUNCTION ledger.count_open(states text[], due_from timestamptz, due_before timestamptz, enough integer) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
    SELECT count(*) FROM (
        SELECT FROM unnest(states) AS t (state) CROSS JOIN LATERAL (
            SELECT FROM ledger.request r WHERE r.state = t.state AND r.deadline >= due_from AND r.deadline < due_before
            ORDER BY r.deadline, r.id LIMIT enough) x
        LIMIT enough) y
$$;

-- Returns the lowest UUIDv7 that can be generated at this time.
CREATE OR REPLACE FUNCTION ledger.first_id_at(moment timestamptz) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT rpad(lpad(to_hex((extract(epoch FROM moment) * 1000)::bigint), 12, '0'), 32, '0')::uuid
$$;

-- Counts the open requests, and the requests received and closed in each of the last `weeks` weeks
-- (from Monday, in UTC). Every count stops at `enough`, which bounds the cost. `truncated` is true
-- if a weekly count did.
--
-- No index covers received_at. But a request is submitted after it is received, and its ID starts
-- with the time of submission, so the primary keys find all requests that were received in these
-- weeks.
CREATE OR REPLACE FUNCTION desk.overview(weeks integer, enough integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC'
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
    WITH
    active (states) AS (VALUES (ARRAY['awaiting-approval', 'open', 'in-review', 'ready'])),
    calendar AS MATERIALIZED (
        SELECT s.start, ledger.first_id_at(s.start) AS first_id, ledger.first_id_at(s.start + interval '1 week') AS next_id
        FROM generate_series(0, weeks - 1) n CROSS JOIN LATERAL (SELECT date_trunc('week', now()) - n * interval '1 week') s (start)),
    submitted AS MATERIALIZED (
        SELECT w.start AS submitted_in, x.received_in, x.n FROM calendar w CROSS JOIN LATERAL (
            SELECT date_trunc('week', y.received_at), count(*) FROM (
                (SELECT r.received_at FROM ledger.request r WHERE r.id >= w.first_id AND r.id < w.next_id ORDER BY r.id LIMIT enough)
                UNION ALL
                (SELECT c.received_at FROM ledger.closed c WHERE c.id >= w.first_id AND c.id < w.next_id ORDER BY c.id LIMIT enough)
                LIMIT enough) y
            GROUP BY 1) x (received_in, n)),
    trend AS MATERIALIZED (
        SELECT w.start, (SELECT least(coalesce(sum(s.n), 0), enough) FROM submitted s WHERE s.received_in = w.start) AS received, (
            SELECT count(*) FROM (
                SELECT FROM unnest(ARRAY['closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired']) AS t (state) CROSS JOIN LATERAL (
                    SELECT FROM ledger.closed c
                    WHERE c.state = t.state AND c.closed_at >= w.start AND c.closed_at < w.start + interval '1 week'
                    ORDER BY c.closed_at, c.id LIMIT enough) x
                LIMIT enough) y) AS closed
        FROM calendar w)
    SELECT jsonb_build_object(
        'open', ledger.count_open(a.states, '-infinity', 'infinity', enough),
        'overdue', ledger.count_open(a.states, '-infinity', now(), enough),
        'due_soon', ledger.count_open(a.states, now(), now() + interval '7 days', enough),
        'awaiting_approval', ledger.count_open('{awaiting-approval}', '-infinity', 'infinity', enough),
        -- As in desk.open, most requests are assumed to be deletions, and the other types have
        -- their own index. The index request_by_deadline requires a condition on the state.
        'open_by_kind', jsonb_build_object('deletion', (
            SELECT count(*) FROM (
                SELECT FROM ledger.request r WHERE r.kind = 'deletion' AND r.state <> '' ORDER BY r.state, r.deadline LIMIT enough) x)) || (
            SELECT jsonb_object_agg(k.kind, (
                SELECT count(*) FROM (
                    SELECT FROM ledger.request r WHERE r.kind <> 'deletion' AND r.kind = k.kind ORDER BY r.state, r.deadline LIMIT enough) x))
            FROM unnest(ARRAY['access', 'correction', 'opt-out']) AS k (kind)),
        'weeks', (SELECT coalesce(jsonb_agg(to_jsonb(t) ORDER BY t.start), '[]') FROM trend t),
        'truncated', EXISTS (SELECT FROM trend t WHERE greatest(t.received, t.closed) >= enough)
            OR EXISTS (SELECT FROM submitted s GROUP BY s.submitted_in HAVING sum(s.n) >= enough))
    FROM active a
$$;

-- Returns the requests whose ID ends in these 12 hexadecimal digits, newest first. Lists show this
-- random part of the ID as the short reference.
--
-- The query scans the primary key indexes, and reads only the matching rows of the tables. An index
-- on the suffix would slow down every submission and closing for the sake of an occasional search.
-- The limit on closed requests keeps the scan within the query timeout.
CREATE OR REPLACE FUNCTION desk.find_by_id_suffix(suffix text, most integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
    WITH matching AS MATERIALIZED (
        SELECT r.id FROM ledger.request r WHERE substring(uuid_send(r.id) FROM 11) = (SELECT decode(suffix, 'hex'))
        UNION ALL
        SELECT c.id FROM (SELECT id FROM ledger.closed ORDER BY id DESC LIMIT 5000000) c
        WHERE substring(uuid_send(c.id) FROM 11) = (SELECT decode(suffix, 'hex')))
    SELECT coalesce(jsonb_agg(x.entry ORDER BY m.id DESC), '[]')
    FROM (SELECT i.id FROM matching i ORDER BY i.id DESC LIMIT most) m CROSS JOIN LATERAL (
        SELECT ledger.desk_entry(r) FROM ledger.request r WHERE r.id = m.id
        UNION ALL
        SELECT ledger.ended_entry(c) FROM ledger.closed c WHERE c.id = m.id) x (entry)
$$;

-- Returns gateway.view of a request, plus its user actions (newest first) and the ID of the last
-- audit entry that changed it (0 if none).
CREATE OR REPLACE FUNCTION desk.view(wanted uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.view(wanted) || jsonb_build_object(
        'deeds', coalesce((SELECT jsonb_agg(x.entry::jsonb ORDER BY x.id DESC) FROM (
            SELECT r.id, r.entry FROM ledger.record r
            WHERE r.request = wanted AND r.entry::jsonb ->> 'act' NOT IN ('look', 'note') ORDER BY r.id DESC LIMIT 50) x), '[]'),
        'accepts_correction', EXISTS (SELECT FROM ledger.request r WHERE r.id = wanted AND ledger.correction_blocker(r) IS NULL),
        'last_entry', coalesce((SELECT max(c.id) FROM ledger.changes(wanted, 0) c), 0),
        'response', (
            SELECT jsonb_build_object('sent_at', c.responded_at, 'contact_expires_at', k.expires_at)
            FROM ledger.closed c LEFT JOIN ledger.contact k ON k.request = c.id AND k.expires_at > now()
            WHERE c.id = wanted AND c.response_required))
$$;

-- Applies an action only if the request is still in `seen_state` and no audit entry after
-- `seen_entry` (0 if none) has changed it. Otherwise returns `moved` with the latest change. A
-- repeated call, after a lost response or a double click, applies the action only once.
CREATE OR REPLACE FUNCTION desk.act(wanted uuid, who text, deed jsonb, seen_state text, seen_entry bigint) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now_is text;
    since jsonb;
BEGIN
    PERFORM ledger.durably();
    -- Workers normally enable this, but a workflow that scales to zero may not have run one since
    -- it got its desk.
    INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
    SELECT state INTO now_is FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT state INTO now_is FROM ledger.closed WHERE id = wanted;
    END IF;
    SELECT jsonb_agg(c.entry ORDER BY c.id) INTO since FROM ledger.changes(wanted, seen_entry) c;
    IF since -> 0 @> (deed || jsonb_build_object('by', who)) THEN
        RETURN '{"answer": "changed"}';
    ELSIF since IS NOT NULL OR now_is <> seen_state THEN
        RETURN jsonb_strip_nulls(jsonb_build_object('answer', 'moved', 'deed', since -> -1));
    END IF;
    RETURN jsonb_build_object('answer', ledger.act(wanted, who, deed));
END
$$;

-- Applies an action to the requests that are still in `seen_state`, in one transaction. A request
-- whose last change was the same action by the same user also counts as changed, because the
-- earlier response may have been lost.
--
-- Returns the number of changed requests, of those that another user must approve because `who`
-- submitted them, and of all others.
CREATE OR REPLACE FUNCTION desk.act_on_several(wanted uuid[], who text, deed jsonb, seen_state text) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    one uuid;
    answer text;
    done integer := 0;
    own integer := 0;
BEGIN
    PERFORM ledger.durably();
    -- As in desk.act.
    INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
    -- Lock in ID order to avoid deadlocks between concurrent bulk actions.
    PERFORM FROM ledger.request WHERE id = ANY (wanted) ORDER BY id FOR UPDATE;
    FOR one IN SELECT DISTINCT w FROM unnest(wanted) w ORDER BY w LOOP
        IF EXISTS (SELECT FROM ledger.request WHERE id = one AND state = seen_state) THEN
            answer := ledger.act(one, who, deed);
            done := done + (answer = 'changed')::integer;
            own := own + (answer = 'own')::integer;
        ELSE
            done := done + coalesce((
                SELECT c.entry @> (deed || jsonb_build_object('by', who)) FROM ledger.changes(one, 0) c ORDER BY c.id DESC LIMIT 1),
                false)::integer;
        END IF;
    END LOOP;
    RETURN jsonb_build_object('changed', done, 'own', own, 'others', cardinality(wanted) - done - own);
END
$$;

-- Returns whether a user has reached the limit of 500 viewed data subjects or searches per hour,
-- counted since the last reset. The limit bounds what a stolen session can read.
CREATE OR REPLACE FUNCTION ledger.has_seen_many(who text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(DISTINCT coalesce(r.request::text, r.id::text)) >= 500 FROM ledger.record r
    WHERE r.entry::jsonb ->> 'act' = 'look' AND r.entry::jsonb ->> 'by' = who AND r.at > greatest(now() - interval '1 hour', (
        SELECT max(p.at) FROM ledger.record p
        WHERE p.entry::jsonb ->> 'act' = 'permit' AND p.entry::jsonb -> 'details' ->> 'user' = who))
$$;

-- Returns the users who have reached that limit.
CREATE OR REPLACE FUNCTION desk.stopped() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(x.who ORDER BY x.who), '{}') FROM (
        SELECT r.entry::jsonb ->> 'by' AS who FROM ledger.record r
        WHERE r.entry::jsonb ->> 'act' = 'look' AND r.at > now() - interval '1 hour' GROUP BY 1 HAVING count(*) >= 500
        -- OFFSET 0 makes the check below run once per user, not once per access.
        OFFSET 0) x
    WHERE ledger.has_seen_many(x.who)
$$;

-- Resets the limit of the user `wanted` on behalf of `who`. Returns false if that user is not
-- rate-limited or is `who`.
CREATE OR REPLACE FUNCTION desk.permit(wanted text, who text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    IF wanted = who OR NOT ledger.has_seen_many(wanted) THEN
        RETURN false;
    END IF;
    PERFORM ledger.write_down(NULL, who, jsonb_build_object('act', 'permit', 'details', jsonb_build_object('user', wanted)));
    RETURN true;
END
$$;

-- Searches for a data subject by the keyed hashes of an identifier's variants. The search is logged
-- as a data access, and the audit entry lists the latest 100 matching requests. Returns the entry's
-- ID as a ticket for desk.found, or null if the user is rate-limited.
CREATE OR REPLACE FUNCTION desk.search(hashes bytea[], who text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE found uuid[];
BEGIN
    PERFORM ledger.durably();
    IF ledger.has_seen_many(who) THEN
        RETURN NULL;
    END IF;
    found := ARRAY(
        SELECT m.request FROM ledger.mention m
        WHERE m.person = ANY (ARRAY(SELECT substring(h FOR 16) FROM unnest(search.hashes) h))
        -- Erasures that closed before ledger.mention existed.
        UNION SELECT e.request FROM ledger.erased e WHERE e.hash = ANY (search.hashes)
        ORDER BY 1 DESC LIMIT 100);
    RETURN ledger.write_down(NULL, who, jsonb_build_object('act', 'look', 'details', jsonb_build_object('found', to_jsonb(found))));
END
$$;

-- Returns the current state of the requests that a search found. Returns null if the ticket is more
-- than an hour old or belongs to another user.
CREATE OR REPLACE FUNCTION desk.found(ticket bigint, who text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (
        SELECT coalesce(jsonb_agg(x.entry ORDER BY x.at DESC), '[]')
        FROM jsonb_array_elements_text(e.entry::jsonb -> 'details' -> 'found') f (id) CROSS JOIN LATERAL (
            SELECT ledger.desk_entry(r) AS entry, r.received_at AS at FROM ledger.request r WHERE r.id = f.id::uuid
            UNION ALL SELECT ledger.ended_entry(c), c.received_at FROM ledger.closed c WHERE c.id = f.id::uuid) x)
    FROM ledger.record e
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = 'look' AND e.entry::jsonb ->> 'by' = who AND e.entry::jsonb -> 'details' ? 'found'
        AND e.at > now() - interval '1 hour'
$$;

-- Logs a user's access to the identifiers of an open request, or to the contact address of a closed
-- one. Returns the audit entry's ID as a ticket for desk.person, -1 if the user is rate-limited, or
-- null if the data no longer exists.
CREATE OR REPLACE FUNCTION desk.look(wanted uuid, who text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    IF NOT EXISTS (SELECT FROM ledger.request WHERE id = wanted)
        AND NOT EXISTS (SELECT FROM ledger.contact WHERE request = wanted AND expires_at > now() AND epoch IS NOT NULL) THEN
        RETURN NULL;
    ELSIF ledger.has_seen_many(who) THEN
        RETURN -1;
    END IF;
    RETURN ledger.write_down(wanted, who, '{"act": "look"}');
END
$$;

-- Returns the request of a ticket that was issued for this action within the last minute. A ticket
-- is not valid in the transaction that wrote it, because the caller could roll back the audit entry
-- after reading the data.
CREATE OR REPLACE FUNCTION ledger.admitted(ticket bigint, deed text) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT e.request FROM ledger.record e
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = deed AND e.at > clock_timestamp() - interval '1 minute'
        AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned()
$$;

-- Returns a request's encrypted identifiers and message, given a ticket from desk.look.
CREATE OR REPLACE FUNCTION desk.person(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, sealed bytea, message bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.sealed, m.sealed
    FROM ledger.request r LEFT JOIN ledger.message m ON m.request = r.id WHERE r.id = ledger.admitted(ticket, 'look')
    UNION ALL
    SELECT c.epoch, c.wrapped_key, c.sealed, NULL
    FROM ledger.contact c WHERE c.request = ledger.admitted(ticket, 'look') AND c.expires_at > now() AND c.epoch IS NOT NULL
$$;

-- Logs the download of an export. Returns a ticket for desk.archive, or null if no export is
-- available.
CREATE OR REPLACE FUNCTION desk.fetch(wanted uuid, who text) RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN ledger.fetch(wanted) = 'changed' THEN ledger.write_down(wanted, who, '{"act": "fetch"}') END
$$;

-- Like gateway.archive and gateway.pieces. A download can outlast its ticket, so chunks require
-- only that the request has a committed audit entry for a download.
CREATE OR REPLACE FUNCTION desk.archive(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.archive(ledger.admitted(ticket, 'fetch'))
$$;
CREATE OR REPLACE FUNCTION desk.pieces(wanted uuid, part integer, first integer, most integer) RETURNS TABLE (number integer, sealed bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.pieces(wanted, part, first, most)
    WHERE EXISTS (SELECT FROM ledger.record e WHERE e.request = wanted AND e.entry::jsonb ->> 'act' = 'fetch'
                      AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned())
$$;
