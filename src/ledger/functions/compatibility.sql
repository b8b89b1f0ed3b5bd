-- Compatibility functions for clients of schema versions 5, 11, 22 and 36, which keep running against
-- this schema and reject values that they do not know.
-- A function can be removed once `compatible_since` exceeds the versions that its comment names.

-- The next two are for version 36. `hashes` has a 32-byte hash for each name, then a 16-byte search
-- hash for each (which versions 5 and 11 omit), and then any folded hashes.
CREATE OR REPLACE FUNCTION gateway.submit(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], capabilities jsonb, options jsonb[], actor text, self_approvable uuid[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit_requests(ARRAY(
        SELECT ROW(ids[i], kinds[i], string_to_array(regimes[i], ','), channels[i], approvals[i], ids[i] = ANY (self_approvable), reviews[i],
            received[i], acknowledge[i], answer[i], subjects[i], idempotencies[i], contents[i], epochs[i], wrapped_keys[i], sealeds[i],
            messages[i], name_list, substring(hashes[i] FOR 32 * n),
            ARRAY(SELECT substring(hashes[i] FROM CASE WHEN length(hashes[i]) > 32 * n THEN 32 * n + 16 * k ELSE 32 * k END + 1 FOR 16)
                  FROM generate_series(0, n - 1) k),
            ARRAY(SELECT substring(hashes[i] FROM generate_series(48 * n + 1, length(hashes[i]), 16) FOR 16)), options[i])::shared.submission
        FROM generate_subscripts(ids, 1) i, string_to_array(names[i], ',') name_list, cardinality(name_list) n ORDER BY i),
        ledger.parse_targets(targets, target_regions, capabilities), CASE WHEN self_approvable IS NOT NULL THEN coalesce(actor, '') END)
$$;
CREATE OR REPLACE FUNCTION desk.submit(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], capabilities jsonb, options jsonb[], actor text)
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions, capabilities, options, actor,
        ARRAY(SELECT g.id FROM unnest(ids, options) AS g (id, option) WHERE g.option ? 'selfApproval'))
$$;

-- The next two are for version 22.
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

CREATE OR REPLACE FUNCTION desk.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], actor text)
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions, NULL, NULL, actor, '{}')
$$;

-- For versions up to 22, which reject the outcomes `applied` and `attested`: moves these to the key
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

-- For desks up to version 36, which expect the ledger to classify the result of ledger.outcome_inputs.
CREATE OR REPLACE FUNCTION ledger.former_outcome(inputs jsonb) RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('answer', answer,
        'reason', CASE answer WHEN 'refused' THEN coalesce(inputs #>> '{decision,reason}', 'other') END,
        'grounds', ARRAY(SELECT DISTINCT jsonb_path_query(inputs, p::jsonpath) FROM unnest(ARRAY[
            'strict $.**.section', 'strict $.**.basis', 'strict $.** ? (@.reason == "KeptKnowingly").because']) p
            WHERE answer IN ('refused', 'part') ORDER BY 1))
    FROM (SELECT CASE
        WHEN inputs IS NULL THEN 'open'
        WHEN inputs #>> '{decision,outcome}' = 'refused' THEN 'refused'
        WHEN inputs ->> 'state' = 'withdrawn' THEN 'withdrawn'
        WHEN inputs ->> 'state' IN ('unreadable', 'expired') THEN 'lapsed'
        WHEN inputs @? '$.steps[*] ? (@.evidence.reason == "filed-anew")' THEN 'again'
        WHEN inputs ->> 'state' = 'nobody-found' THEN 'nothing'
        WHEN inputs @? '$.steps[*] ? (exists(@.outcome.section) || exists(@.evidence.retained)
                                      || @.omissions[*].accepted.reason == "KeptKnowingly")' THEN 'part'
        ELSE 'whole' END) x (answer)
$$;

-- For version 36, which rejects counts of unknown task kinds. Replaced by desk.task_page.
CREATE OR REPLACE FUNCTION desk.tasks(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.task_page(task_kinds, after_time, after_id, max_rows, max_count) #- '{counts,on-hold}' #- '{counts,manual}'
$$;

-- The same for version 22.
CREATE OR REPLACE FUNCTION desk.to_do(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.tasks(task_kinds, after_time, after_id, max_rows, max_count) #- '{counts,acknowledge}' #- '{counts,respond}'
$$;

-- For version 11: submits requests without messages.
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

-- For version 5: submits requests without the review flag.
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

-- For version 5, which gets only the evidence of steps whose outcome it does not know. Replaced by gateway.view.
CREATE OR REPLACE FUNCTION gateway.read(request_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT v || jsonb_build_object('state', ledger.former_state(v ->> 'state'), 'steps', ARRAY(
        SELECT CASE WHEN s #>> '{outcome,outcome}' IN ('retired', 'exported') THEN s - 'outcome' ELSE s END FROM jsonb_array_elements(v -> 'steps') s))
    FROM gateway.view(request_id) v WHERE v IS NOT NULL
$$;

-- For version 11: closes a request with an outcome. Replaced by gateway.act.
CREATE OR REPLACE FUNCTION gateway.conclude(request_id uuid, actor text, outcome text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor, jsonb_build_object('act', 'close', 'details', jsonb_build_object('outcome', outcome)))
$$;

-- For version 11: retires steps after a resubmission. Replaced by gateway.act.
CREATE OR REPLACE FUNCTION gateway.supersede(request_id uuid, actor text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor, '{"act": "supersede"}')
$$;

-- The next four are for versions 5 and 11, which do not send the user. Replaced by gateway.act.
CREATE OR REPLACE FUNCTION gateway.approve(request_id uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, NULL, '{"act": "approve"}')
$$;

CREATE OR REPLACE FUNCTION gateway.withdraw(request_id uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, NULL, '{"act": "withdraw"}')
$$;

CREATE OR REPLACE FUNCTION gateway.retry(request_id uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, NULL, '{"act": "retry"}')
$$;

CREATE OR REPLACE FUNCTION gateway.extend(request_id uuid, extended timestamptz, reason text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, NULL, jsonb_build_object('act', 'extend', 'details', jsonb_build_object('to', extended, 'reason', reason)))
$$;

-- For version 5: records step results.
--
-- These workers run no coverage scans, so their results serve as their heartbeat. A failure without
-- erasure evidence is treated as a possibly lost response.
CREATE OR REPLACE FUNCTION worker.finish(
    requests uuid[], queues integer[], leases uuid[], hows text[], seconds double precision[], reasons text[],
    outcomes text[], untils timestamptz[], sections text[], evidences jsonb[])
RETURNS boolean[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    UPDATE ledger.finding f SET scanned_at = now() FROM ledger.queue q
    WHERE q.id = ANY (queues) AND q.target = f.target AND f.scanned_at < now() - interval '1 minute';
    SELECT worker.conclude(requests, queues, leases, hows, seconds, reasons,
        array_fill(NULL::text, ARRAY[cardinality(requests)]), outcomes, untils, sections,
        ARRAY(SELECT CASE WHEN g.how = 'retry' AND g.evidence IS NULL THEN ledger.add_unconfirmed_attempt(s.erasure) ELSE g.evidence END
              FROM unnest(requests, queues, hows, evidences) WITH ORDINALITY AS g (request, queue, how, evidence, n)
              LEFT JOIN ledger.step s ON s.request = g.request AND s.queue = g.queue
              ORDER BY g.n),
        array_fill(NULL::text, ARRAY[cardinality(requests)]))
$$;

-- For version 11: stores a worker's findings without a rules digest. Replaced by
-- worker.report_findings.
CREATE OR REPLACE FUNCTION worker.report(target_name text, region text, new_findings jsonb) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT worker.report_findings(target_name, region, NULL, new_findings)
$$;

-- For version 5: counts requests and steps, with requests in review counted as open.
-- Replaced by observer.census.
CREATE OR REPLACE FUNCTION observer.counts() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (t - 'ended' - 'findings' - 'others') || jsonb_build_object('requests', (
        SELECT coalesce(jsonb_agg(jsonb_strip_nulls(to_jsonb(q))), '[]') FROM (
            SELECT ledger.former_state(r.state) AS state, sum(r.count) AS count, min(r.nearest_deadline) AS nearest_deadline,
                   sum(r.overdue) AS overdue, sum(r.within_day) AS within_day, sum(r.within_week) AS within_week,
                   sum(r.within_month) AS within_month
            FROM jsonb_to_recordset(t -> 'requests') AS r (state text, count bigint, nearest_deadline timestamptz,
                overdue bigint, within_day bigint, within_week bigint, within_month bigint)
            GROUP BY 1) q))
    FROM observer.census() t
$$;

-- Maps a request state to one that version 5 knows.
CREATE OR REPLACE FUNCTION ledger.former_state(state text) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN state IN ('in-review', 'ready') THEN 'open' WHEN state = 'nobody-found' THEN 'closed'
                WHEN state IN ('unreadable', 'expired') THEN 'withdrawn' ELSE state END
$$;

-- The next two are for version 22, which rejects unknown fields. Replaced by gateway.audit_page and desk.audit_page.
CREATE OR REPLACE FUNCTION gateway.record(after bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(e.entry - 'signatures' ORDER BY e.n), '[]')
    FROM jsonb_array_elements(ledger.audit_entries(after, max_rows)) WITH ORDINALITY AS e (entry, n)
$$;

CREATE OR REPLACE FUNCTION desk.record(after bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.record(after, max_rows)
$$;

-- For gateways of version 36.
CREATE OR REPLACE FUNCTION gateway.look_up(hashes bytea[], fingerprint bytea) RETURNS jsonb
LANGUAGE sql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.look_up_keys(hashes, NULL, fingerprint, NULL)
$$;

CREATE OR REPLACE FUNCTION gateway.opt_in(lookup_keys bytea[], lifted text[], consented_at timestamptz, actor text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT staff.record_consent(lookup_keys, NULL, NULL, lifted, consented_at, actor)
$$;

-- For workers of version 36. They would misread the candidates that later workers
-- store, so they get no request that has any, and its step waits for another worker.
CREATE OR REPLACE FUNCTION worker.resolution_history(request_ids uuid[])
RETURNS TABLE (id uuid, submitted bytea, candidates bytea, selected_accounts integer[], shared_hashes bytea[], age_seconds bigint,
               restricts_processing boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.id, s.submitted, s.candidates, s.selected_accounts, s.shared_hashes, s.age_seconds, s.restricts_processing
    FROM worker.resolution_state(request_ids) s JOIN ledger.request r ON r.id = s.id
    WHERE r.id = ANY (request_ids) AND r.contradicted IS NULL AND NOT r.resolver_changed
$$;

-- The next four are for workers up to version 36. Replaced by worker.claim_steps and worker.finish_steps.
CREATE OR REPLACE FUNCTION worker.claim(target_name text, region text, worker_name text, max_rows integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT request, queue, lease, until, kind, received_at, submitted_at, deadline, attempts, failures, settling, erasure, epoch, wrapped_key, ciphertext
    FROM worker.claim_steps(target_name, region, 'erase', worker_name, max_rows, seconds, NULL)
$$;
CREATE OR REPLACE FUNCTION worker.claim_export(target_name text, region text, worker_name text, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT request, queue, lease, until, kind, received_at, submitted_at, deadline, attempts, failures, settling, erasure, epoch, wrapped_key, ciphertext
    FROM worker.claim_steps(target_name, region, 'export', worker_name, 1, seconds, NULL)
$$;
CREATE OR REPLACE FUNCTION worker.claim_operation(
    target_name text, region text, operation text, worker_name text, max_rows integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea, purposes text[], correction bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM worker.claim_steps(target_name, region, operation, worker_name, max_rows, seconds, NULL)
$$;
CREATE OR REPLACE FUNCTION worker.conclude(
    requests uuid[], queues integer[], leases uuid[], hows text[], seconds double precision[], reasons text[],
    details text[], outcomes text[], untils timestamptz[], sections text[], evidences jsonb[], digests text[])
RETURNS boolean[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT worker.finish_steps(ARRAY(
        SELECT ROW(g.*)::worker.step_result FROM unnest(requests, queues, leases, hows, seconds, reasons, details, outcomes, untils, sections, evidences, digests) g))
$$;

-- Creates a wrapper under the former name of each renamed function. The third value is the former
-- result, if its columns were renamed too.
DO $$
DECLARE f record;
BEGIN
    FOR f IN
        SELECT r.former, r.successor, p.provolatile, pg_get_function_arguments(p.oid) AS parameters,
               coalesce(r.result, pg_get_function_result(p.oid)) AS result,
               (SELECT string_agg('$' || i, ', ') FROM generate_series(1, p.pronargs) i) AS arguments
        FROM (VALUES
            ('desk.act_on_several', 'desk.act_in_bulk', NULL),
            ('desk.ended', 'desk.list_closed', NULL),
            ('desk.fetch', 'desk.log_download', NULL),
            ('desk.figures', 'desk.compliance_metrics', NULL),
            ('desk.found', 'desk.search_results', NULL),
            ('desk.look', 'desk.log_identifier_access', NULL),
            ('desk.open', 'desk.list_open', NULL),
            ('desk.permit', 'desk.reset_rate_limit', NULL),
            ('desk.person', 'desk.read_identifiers', 'TABLE (epoch date, wrapped_key bytea, sealed bytea, message bytea)'),
            ('desk.pieces', 'desk.export_chunks', 'TABLE (number integer, sealed bytea)'),
            ('desk.stopped', 'desk.rate_limited_users', NULL),
            ('gateway.list_ended', 'gateway.list_closed', NULL),
            ('gateway.pieces', 'gateway.export_chunks', 'TABLE (number integer, sealed bytea)'),
            ('worker.accept', 'worker.publish_acceptances', NULL),
            ('worker.adopt', 'worker.publish_targets', NULL),
            ('worker.adopt_operations', 'worker.publish_operations', NULL),
            ('worker.deliver', 'worker.complete_export', NULL),
            ('worker.expire', 'worker.expire_exports', NULL),
            ('worker.forget', 'worker.purge_closed_requests', NULL),
            ('worker.give_up', 'worker.close_unreadable_requests', NULL),
            ('worker.hurry', 'worker.retry_failed_steps', NULL),
            ('worker.keep', 'worker.store_export_chunk', NULL),
            ('worker.pace', 'worker.report_batch_stats', NULL),
            ('worker.resume', 'worker.resume_blocked_requests', NULL),
            ('worker.survey', 'worker.report_findings', NULL),
            ('worker.tell', 'worker.report_target_health', NULL)) r (former, successor, result)
        JOIN pg_proc p ON p.oid = r.successor::regproc
    LOOP
        EXECUTE format('CREATE FUNCTION %s(%s) RETURNS %s LANGUAGE sql %s SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L',
                       f.former, f.parameters, f.result, CASE f.provolatile WHEN 'v' THEN 'VOLATILE' ELSE 'STABLE' END,
                       format('SELECT * FROM %s(%s)', f.successor, f.arguments));
    END LOOP;
END
$$;
