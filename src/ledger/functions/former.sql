-- Compatibility functions for clients of earlier releases, which keep running against this schema
-- and reject values that they do not know. Each comment names the schema versions of those clients.
-- A function can be removed once `compatible_since` exceeds them.

-- The next three are for versions 15 to 28. Replaced by gateway.submit and desk.submit.
CREATE OR REPLACE FUNCTION gateway.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions, NULL, NULL, NULL, NULL)
$$;
CREATE OR REPLACE FUNCTION gateway.take_in_audited(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], who text, self_approvable uuid[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions, NULL, NULL, who, self_approvable)
$$;
CREATE OR REPLACE FUNCTION desk.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], who text)
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions, NULL, NULL, who, '{}')
$$;

-- For versions up to 28, which reject the outcomes `applied` and `attested`: moves these to the key
-- `result`, which only later versions read.
CREATE OR REPLACE FUNCTION ledger.rename_new_outcomes(steps jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR i IN 0 .. jsonb_array_length(steps) - 1 LOOP
        IF steps -> i -> 'outcome' ->> 'outcome' IN ('applied', 'attested') THEN
            steps := jsonb_set(steps, ARRAY[i::text, 'result'], steps -> i -> 'outcome') #- ARRAY[i::text, 'outcome'];
        END IF;
    END LOOP;
    RETURN steps;
END
$$;

-- For versions 13 to 22, which reject counts of unknown task kinds. Replaced by desk.tasks.
CREATE OR REPLACE FUNCTION desk.to_do(wanted text[], after_time timestamptz, after_id uuid, most integer, enough integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.tasks(wanted, after_time, after_id, most, enough) #- '{counts,acknowledge}' #- '{counts,respond}'
$$;

-- For versions 7 to 14: submits requests without messages. Replaced by gateway.take_in.
CREATE OR REPLACE FUNCTION gateway.accept(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.take_in(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects,
        idempotencies, contents, epochs, wrapped_keys, sealeds, names, hashes, reviews, NULL, targets, target_regions)
$$;

-- For versions up to 6: submits requests without the review flag. Replaced by gateway.take_in.
CREATE OR REPLACE FUNCTION gateway.file(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[],
    targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.take_in(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects,
        idempotencies, contents, epochs, wrapped_keys, sealeds, names, hashes,
        array_fill(NULL::boolean, ARRAY[cardinality(ids)]), NULL, targets, target_regions)
$$;

-- For versions up to 6: returns a request. They do not know the outcome `retired`, and get only the
-- evidence of such steps. Replaced by gateway.view.
CREATE OR REPLACE FUNCTION gateway.read(wanted uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT v || jsonb_build_object('state', ledger.former_state(v ->> 'state'),
                                   'steps', ledger.without_outcome(v -> 'steps', 'retired'))
    FROM gateway.show(wanted) v WHERE v IS NOT NULL
$$;

-- For versions 7 and 8: returns a request without the outcome `exported`, which they do not know.
-- Replaced by gateway.view.
CREATE OR REPLACE FUNCTION gateway.show(wanted uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT v || jsonb_build_object('state', ledger.state_before(v ->> 'state'),
                                   'steps', ledger.without_outcome(v -> 'steps', 'exported'))
    FROM gateway.view(wanted) v WHERE v IS NOT NULL
$$;

-- For versions 7 and 8: closes a reviewed request without a match. Replaced by gateway.act.
CREATE OR REPLACE FUNCTION gateway.close(wanted uuid, who text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, who, '{"act": "close"}')
$$;

-- For versions 9 to 14: closes a request with an outcome. Replaced by gateway.act.
CREATE OR REPLACE FUNCTION gateway.conclude(wanted uuid, who text, outcome text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, who, jsonb_build_object('act', 'close', 'details', jsonb_build_object('outcome', outcome)))
$$;

-- For versions 7 to 14: retires steps after a resubmission. Replaced by gateway.act.
CREATE OR REPLACE FUNCTION gateway.supersede(wanted uuid, who text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, who, '{"act": "supersede"}')
$$;

-- The next four are for versions up to 14, which do not send the user. Replaced by gateway.act.
CREATE OR REPLACE FUNCTION gateway.approve(wanted uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, NULL, '{"act": "approve"}')
$$;
CREATE OR REPLACE FUNCTION gateway.withdraw(wanted uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, NULL, '{"act": "withdraw"}')
$$;
CREATE OR REPLACE FUNCTION gateway.retry(wanted uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, NULL, '{"act": "retry"}')
$$;
CREATE OR REPLACE FUNCTION gateway.extend(wanted uuid, extended timestamptz, reason text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, NULL, jsonb_build_object('act', 'extend', 'details', jsonb_build_object('to', extended, 'reason', reason)))
$$;

-- For versions up to 6: records step results. Replaced by worker.conclude.
--
-- These workers run no coverage scans, so their results serve as their heartbeat. A failure without
-- erasure evidence is treated as a possibly lost response.
CREATE OR REPLACE FUNCTION worker.finish(
    requests uuid[], lanes integer[], leases uuid[], hows text[], seconds double precision[], reasons text[],
    outcomes text[], untils timestamptz[], sections text[], evidences jsonb[])
RETURNS boolean[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    UPDATE ledger.finding f SET looked_at = now() FROM ledger.lane l
    WHERE l.id = ANY (lanes) AND l.target = f.target AND f.looked_at < now() - interval '1 minute';
    SELECT worker.conclude(requests, lanes, leases, hows, seconds, reasons,
        array_fill(NULL::text, ARRAY[cardinality(requests)]), outcomes, untils, sections,
        ARRAY(SELECT CASE WHEN g.how = 'retry' AND g.evidence IS NULL THEN ledger.doubted(s.erasure) ELSE g.evidence END
              FROM unnest(requests, lanes, hows, evidences) WITH ORDINALITY AS g (request, lane, how, evidence, n)
              LEFT JOIN ledger.step s ON s.request = g.request AND s.lane = g.lane
              ORDER BY g.n),
        array_fill(NULL::text, ARRAY[cardinality(requests)]))
$$;

-- For versions 7 to 11: stores a worker's findings without a rules digest. Replaced by
-- worker.survey.
CREATE OR REPLACE FUNCTION worker.report(wanted text, region text, seen jsonb) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT worker.survey(wanted, region, NULL, seen)
$$;

-- For versions up to 6: counts requests and steps, with requests in review counted as open.
-- Replaced by observer.census.
CREATE OR REPLACE FUNCTION observer.counts() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (t - 'ended' - 'findings') || jsonb_build_object('requests', (
        SELECT coalesce(jsonb_agg(jsonb_strip_nulls(to_jsonb(q))), '[]') FROM (
            SELECT ledger.former_state(r.state) AS state, sum(r.count) AS count, min(r.nearest_deadline) AS nearest_deadline,
                   sum(r.overdue) AS overdue, sum(r.within_day) AS within_day, sum(r.within_week) AS within_week,
                   sum(r.within_month) AS within_month
            FROM jsonb_to_recordset(t -> 'requests') AS r (state text, count bigint, nearest_deadline timestamptz,
                overdue bigint, within_day bigint, within_week bigint, within_month bigint)
            GROUP BY 1) q))
    FROM observer.tally() t
$$;

-- For versions 7 and 8: counts requests and steps, and lists findings. Replaced by observer.census.
CREATE OR REPLACE FUNCTION observer.tally() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (c - 'others') || jsonb_build_object(
        'requests', (SELECT coalesce(jsonb_agg(jsonb_strip_nulls(to_jsonb(q))), '[]') FROM (
            SELECT ledger.state_before(r.state) AS state, sum(r.count) AS count, min(r.nearest_deadline) AS nearest_deadline,
                   sum(r.overdue) AS overdue, sum(r.within_day) AS within_day, sum(r.within_week) AS within_week,
                   sum(r.within_month) AS within_month
            FROM jsonb_to_recordset(c -> 'requests') AS r (state text, count bigint, nearest_deadline timestamptz,
                overdue bigint, within_day bigint, within_week bigint, within_month bigint)
            GROUP BY 1) q),
        'ended', (SELECT coalesce(jsonb_agg(to_jsonb(q)), '[]') FROM (
            SELECT ledger.state_before(e.state) AS state, sum(e.count) AS count
            FROM jsonb_to_recordset(c -> 'ended') AS e (state text, count bigint) GROUP BY 1) q))
    FROM observer.census() c
$$;

-- Maps a result of ledger.state_before to a state that versions up to 6 know.
CREATE OR REPLACE FUNCTION ledger.former_state(state text) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE state WHEN 'in-review' THEN 'open' WHEN 'nobody-found' THEN 'closed' WHEN 'unreadable' THEN 'withdrawn'
                      ELSE state END
$$;

-- Maps a state to one that versions up to 8 know.
CREATE OR REPLACE FUNCTION ledger.state_before(state text) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE state WHEN 'ready' THEN 'open' WHEN 'expired' THEN 'unreadable' ELSE state END
$$;

-- Removes outcomes of this name from a list of steps, for clients that do not know it. The evidence
-- is kept.
CREATE OR REPLACE FUNCTION ledger.without_outcome(steps jsonb, name text) RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(CASE WHEN s.one -> 'outcome' ->> 'outcome' = name THEN s.one - 'outcome' ELSE s.one END
                              ORDER BY s.n), '[]')
    FROM jsonb_array_elements(steps) WITH ORDINALITY AS s (one, n)
$$;

-- Replaced by gateway.audit_page and desk.audit_page. The callers reject unknown fields.
CREATE OR REPLACE FUNCTION gateway.record(after bigint, most integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(e.entry - 'signatures' ORDER BY e.n), '[]')
    FROM jsonb_array_elements(ledger.told(after, most)) WITH ORDINALITY AS e (entry, n)
$$;
CREATE OR REPLACE FUNCTION desk.record(after bigint, most integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.record(after, most)
$$;

-- For gateways of schema version 38 and earlier.
CREATE OR REPLACE FUNCTION gateway.look_up(hashes bytea[], fingerprint bytea) RETURNS jsonb
LANGUAGE sql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.look_up_keys(hashes, NULL, fingerprint, NULL)
$$;
CREATE OR REPLACE FUNCTION gateway.opt_in(lookup_keys bytea[], lifted text[], consented_at timestamptz, actor text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.record_consent(lookup_keys, NULL, NULL, lifted, consented_at, actor)
$$;

-- For workers of schema version 38 and earlier. They would misread the candidates that later workers
-- store, so they get no request that has any, and its step waits for another worker.
CREATE OR REPLACE FUNCTION worker.resolution_history(request_ids uuid[])
RETURNS TABLE (id uuid, submitted bytea, candidates bytea, selected_accounts integer[], shared_hashes bytea[], age_seconds bigint,
               restricts_processing boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.id, s.submitted, s.candidates, s.selected_accounts, s.shared_hashes, s.age_seconds, s.restricts_processing
    FROM worker.resolution_state(request_ids) s JOIN ledger.request r ON r.id = s.id
    WHERE r.id = ANY (request_ids) AND r.contradicted IS NULL AND NOT r.resolver_changed
$$;

-- For workers of schema version 38 and earlier.
CREATE OR REPLACE FUNCTION worker.claim(wanted text, region text, who text, most integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT * FROM ledger.claim(wanted, region, 'erase', who, most, seconds);
END
$$;
