-- Yearly statistics and the request register, for statutory reports and auditors. The results
-- contain no personal data of data subjects.

-- Returns the kind under which yearly reports count an opt-out. A request to limit (11 CCR 7027) has
-- the suffix `/only`, or `/combined` if it also has other purposes.
CREATE OR REPLACE FUNCTION ledger.opt_out_category(purposes text[]) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN purposes = '{sensitive}' THEN 'opt-out/only' WHEN 'sensitive' = ANY (purposes) THEN 'opt-out/combined' ELSE 'opt-out' END;
END
$$;

-- Classifies closed requests as yearly reports count them: the `request_ids` requests or, if that is
-- null, all that were received in the given range. `answer` is one of:
--   whole      complied with in full
--   part       a law or an accepted omission retains some data; `grounds` has the reasons
--   nothing    no target had a match
--   refused    refused for `reason`; `grounds` has the section of the law, if one was cited
--   withdrawn  withdrawn by the data subject
--   lapsed     closed without a response: the key was lost, or the export was not downloaded
--   again      resubmitted; the new request has the outcome
--   open       the final response is pending. Once the contact address has expired, the
--              outcome counts instead, with null `days`
--
-- `late` refers to the earliest deadline of the request's laws. For a late request under several
-- laws, `answered` (the hour of the response, or the current hour without one) and `extended` let
-- the caller decide under which of them it is late.
CREATE OR REPLACE FUNCTION ledger.classify_closed(request_ids uuid[], begins timestamptz, ends timestamptz)
RETURNS TABLE (id uuid, received timestamptz, kind text, regimes text[], answer text, reason text, grounds text[], days integer, late boolean,
               answered timestamptz, extended boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT c.id, date_trunc('hour', c.received_at, 'UTC'), CASE c.kind WHEN 'opt-out' THEN ledger.opt_out_category(c.purposes) ELSE c.kind END,
           CASE WHEN c.id IN (SELECT p.request FROM ledger.appeal p) THEN '{appeals}' ELSE c.regimes END, c.answer,
           CASE c.answer WHEN 'refused' THEN coalesce(c.decision ->> 'reason', 'other') END,
           CASE c.answer
               WHEN 'refused' THEN array_remove(ARRAY[c.decision ->> 'section'], NULL)
               WHEN 'part' THEN ARRAY(
                   SELECT g #>> '{}' FROM jsonb_path_query(c.steps, '$[*].outcome.section') g
                   UNION
                   SELECT g #>> '{}' FROM jsonb_path_query(c.steps, '$[*].evidence.retained[*].basis') g
                   UNION
                   SELECT g #>> '{}'
                   FROM jsonb_path_query(c.steps, '$[*].omissions[*].accepted ? (@.reason == "KeptKnowingly").because') g
                   ORDER BY 1)
               ELSE '{}' END,
           CASE WHEN c.answered_at IS NOT NULL THEN greatest(ceil(extract(epoch FROM c.answered_at - c.received_at) / 86400), 1)::integer END,
           c.late,
           CASE WHEN c.late AND cardinality(c.regimes) > 1 THEN date_trunc('hour', coalesce(c.answered_at, now()), 'UTC') END,
           CASE WHEN c.late THEN c.extended_to IS NOT NULL END
    FROM (
        SELECT x.*, a.answered_at, coalesce(a.answered_at, now()) > coalesce(x.extended_to, x.answer_by) AS late, CASE
            WHEN a.answered_at IS NULL AND x.closed_at > now() - ledger.contact_retention() THEN 'open'
            WHEN x.decision ->> 'outcome' = 'refused' THEN 'refused'
            WHEN x.state = 'withdrawn' THEN 'withdrawn'
            WHEN x.state IN ('unreadable', 'expired') THEN 'lapsed'
            WHEN x.steps @> '[{"evidence": {"reason": "filed-anew"}}]' THEN 'again'
            WHEN x.state = 'nobody-found' THEN 'nothing'
            WHEN x.steps @? '$[*] ? (exists(@.outcome.section) || exists(@.evidence.retained)
                                     || @.omissions[*].accepted.reason == "KeptKnowingly")' THEN 'part'
            ELSE 'whole' END AS answer
        FROM (
            SELECT * FROM ledger.closed q WHERE q.id = ANY (request_ids)
            UNION ALL
            SELECT * FROM ledger.closed q WHERE request_ids IS NULL AND q.received_at >= begins AND q.received_at < ends) x
        CROSS JOIN LATERAL (SELECT CASE WHEN x.response_required THEN x.responded_at ELSE x.closed_at END) a (answered_at)
        -- OFFSET 0 makes `answer` be computed once per row, however often it is referenced.
        OFFSET 0) c
$$;

-- Counts a year's requests by law and by the attributes of ledger.classify_closed. `open` means that there
-- is no response yet. Each law has its own date range, and the empty law stands for all requests.
-- Purged requests are counted from ledger.purged_count. Appeals count only under the pseudo-law `appeals`.
CREATE OR REPLACE FUNCTION desk.compliance_metrics(laws text[], begins timestamptz[], ends timestamptz[]) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH
    years AS MATERIALIZED (SELECT * FROM unnest(laws, begins, ends) AS y (law, begins, ends)),
    span AS MATERIALIZED (SELECT min(y.begins) AS begins, max(y.ends) AS ends FROM years y),
    counted AS (
        SELECT t.received, t.kind, t.regimes, t.answer, t.reason, t.grounds, t.days, t.late, 1 AS n, t.answered, t.extended
        FROM span s CROSS JOIN LATERAL ledger.classify_closed(NULL, s.begins, s.ends) t
        UNION ALL
        SELECT t.received, t.kind, t.regimes, t.answer, t.reason, t.grounds, t.days, t.late, t.n,
               -- Rows from earlier releases have only `days`, which gives the latest possible hour.
               coalesce(t.answered, t.received + make_interval(hours => 24 * t.days)), coalesce(t.extended, false)
        FROM ledger.purged_count t
        WHERE t.received >= (SELECT s.begins FROM span s) AND t.received < (SELECT s.ends FROM span s)
        UNION ALL
        SELECT date_trunc('hour', r.received_at, 'UTC'), CASE r.kind WHEN 'opt-out' THEN ledger.opt_out_category(r.purposes) ELSE r.kind END,
               CASE WHEN r.id IN (SELECT p.request FROM ledger.appeal p) THEN '{appeals}' ELSE r.regimes END, 'open', NULL, '{}', NULL, r.deadline < now(), 1,
               date_trunc('hour', now(), 'UTC'), r.extended_to IS NOT NULL
        FROM ledger.request r
        WHERE r.received_at >= (SELECT s.begins FROM span s) AND r.received_at < (SELECT s.ends FROM span s))
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(to_jsonb(x))), '[]')
    FROM (
        SELECT y.law, split_part(c.kind, '/', 1) AS kind, c.answer, c.reason, c.grounds, c.days, c.late,
               CASE WHEN c.late AND cardinality(c.regimes) > 1 AND y.law <> '' THEN
                   jsonb_build_object('received', c.received, 'answered', c.answered, 'extended', c.extended) END AS timing,
               sum(c.n) AS n, nullif(split_part(c.kind, '/', 2), '') AS limit_scope
        FROM counted c CROSS JOIN LATERAL unnest(CASE c.regimes WHEN '{appeals}' THEN c.regimes ELSE array_append(c.regimes, '') END) AS l (law)
        JOIN years y ON y.law = l.law AND c.received >= y.begins AND c.received < y.ends
        GROUP BY 1, c.kind, 3, 4, 5, 6, 7, 8) x
$$;

-- Formats requests as register entries, in ID order.
CREATE OR REPLACE FUNCTION ledger.register_entries(request_ids uuid[]) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(x.entry || jsonb_build_object(
        'appeal_of', (SELECT p.original FROM ledger.appeal p WHERE p.request = x.id))) ORDER BY x.id), '[]') FROM (
        SELECT r.id, jsonb_build_object(
            'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'received_at', r.received_at,
            'deadline', r.deadline, 'extension_reason', r.extension_reason, 'answer', 'open', 'late', r.deadline < now(),
            'systems', (SELECT coalesce(jsonb_agg(q.target ORDER BY q.target), '[]')
                        FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
                        WHERE s.request = r.id AND s.outcome <> 'retired' AND q.operation <> 'resolve')) AS entry
        FROM ledger.request r WHERE r.id = ANY (request_ids)
        UNION ALL
        SELECT c.id, jsonb_build_object(
            'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'received_at', c.received_at,
            'deadline', coalesce(c.extended_to, c.answer_by), 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
            'responded_at', c.responded_at,
            'answer', t.answer, 'reason', t.reason, 'grounds', to_jsonb(t.grounds), 'days', t.days, 'late', t.late,
            'systems', jsonb_path_query_array(c.steps, '$[*] ? (@.outcome.outcome != "retired" && !(@.operation == "resolve")).target'))
        FROM ledger.classify_closed(request_ids, NULL, NULL) t JOIN ledger.closed c ON c.id = t.id) x
$$;

-- Scans up to `max_rows` requests after the ID `after_id`, and returns the register entries of those
-- received in the range. `next` is the cursor for the next page. A request keeps its ID when it
-- closes, so it appears exactly once however slowly the pages are read.
CREATE OR REPLACE FUNCTION desk.register(begins timestamptz, ends timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH scanned AS MATERIALIZED (
        SELECT x.* FROM (
            (SELECT r.id, r.received_at FROM ledger.request r WHERE r.id > after_id ORDER BY r.id LIMIT max_rows)
            UNION ALL
            (SELECT c.id, c.received_at FROM ledger.closed c WHERE c.id > after_id ORDER BY c.id LIMIT max_rows)) x
        ORDER BY x.id LIMIT max_rows)
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'next', (SELECT l.id FROM scanned l ORDER BY l.id OFFSET max_rows - 1 LIMIT 1),
        'entries', ledger.register_entries(ARRAY(SELECT l.id FROM scanned l WHERE l.received_at >= begins AND l.received_at < ends))))
$$;

-- Returns a pseudorandom sample of the requests received in the range. The same seed selects the
-- same requests.
CREATE OR REPLACE FUNCTION desk.sample(begins timestamptz, ends timestamptz, seed bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT ledger.register_entries(ARRAY(
        SELECT x.id FROM (
            SELECT r.id, r.received_at FROM ledger.request r UNION ALL SELECT c.id, c.received_at FROM ledger.closed c) x
        WHERE x.received_at >= begins AND x.received_at < ends
        ORDER BY uuid_hash_extended(x.id, seed), x.id LIMIT max_rows))
$$;
