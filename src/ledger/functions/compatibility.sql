-- Functions for clients of schema versions 5, 11, 22, 36 and 52, which keep running against this schema and reject
-- values that they do not know. A function can be removed once `compatible_since` exceeds the versions that its comment
-- names.
--
-- Submissions are parallel arrays of the fields of shared.submission: `approvals` is needs_approval, `reviews` is
-- review_if_no_match, and `sealeds` is ciphertext. `target_regions` parallels `targets`, and `capabilities` maps a
-- target to its operations and purposes. Elements of `regimes`, `names` and `target_regions` are comma-separated. Each
-- result row has a 1-based position (`number`) and `how`: new, same (a repetition) or conflict (same ID or idempotency
-- key, other content). In claims, `lane` is the queue, `filed_at` is submitted_at, and `sealed` is the ciphertext.

-- For version 36: submits a batch of requests. Each element of `hashes` has a 32-byte hash for each name, then a
-- 16-byte search hash for each, and then any 16-byte folded hashes. Versions 5 and 11 send only the first part, whose
-- first halves then serve as search hashes. `self_approvable` lists the requests that `actor` may also approve. If it
-- is null, no audit entries are written.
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
            messages[i], name_list, substring(hashes[i] FOR 32 * name_count),
            ARRAY(SELECT substring(hashes[i] FROM CASE WHEN length(hashes[i]) > 32 * name_count THEN 32 * name_count + 16 * k ELSE 32 * k END + 1 FOR 16)
                  FROM generate_series(0, name_count - 1) k),
            ARRAY(SELECT substring(hashes[i] FROM generate_series(48 * name_count + 1, length(hashes[i]), 16) FOR 16)), options[i])::shared.submission
        FROM generate_subscripts(ids, 1) i, string_to_array(names[i], ',') name_list, cardinality(name_list) name_count ORDER BY i),
        ledger.parse_targets(targets, target_regions, capabilities), CASE WHEN self_approvable IS NOT NULL THEN coalesce(actor, '') END)
$$;

-- For version 36: submits a batch of requests as `actor`, who may also approve those with the option `selfApproval`.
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
        ARRAY(SELECT given.id FROM unnest(ids, options) AS given (id, option) WHERE given.option ? 'selfApproval'))
$$;

-- For version 22: submits a batch of requests without audit entries, to targets that only erase and export.
CREATE OR REPLACE FUNCTION gateway.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions,
        /* capabilities */ NULL, /* options */ NULL, /* actor */ NULL, /* self_approvable */ NULL)
$$;

-- For version 22: submits a batch of requests as `actor`, who may not approve them. Targets only erase and export.
CREATE OR REPLACE FUNCTION desk.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], actor text)
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions,
        /* capabilities */ NULL, /* options */ NULL, actor, /* self_approvable */ '{}')
$$;

-- For versions up to 22, which reject the outcomes `applied` and `attested`. Returns the JSON array `steps` with each
-- such outcome object moved from the step's key `outcome` to `result`, which only later versions read.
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

-- For desks up to version 36: classifies a request from `inputs`, its {state, decision, steps} or null while pending.
-- `answer` is open, refused, withdrawn, lapsed, again (resubmitted), nothing (no match), part (data was retained) or
-- whole (fulfilled). `grounds` lists the legal grounds for refusing or retaining: cited sections, the bases of
-- retention, and the justifications of omissions that are kept on purpose (`KeptKnowingly`).
CREATE OR REPLACE FUNCTION ledger.legacy_outcome(inputs jsonb) RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('answer', answer,
        'reason', CASE answer WHEN 'refused' THEN coalesce(inputs #>> '{decision,reason}', 'other') END,
        'grounds', ARRAY(SELECT DISTINCT jsonb_path_query(inputs, ground_path::jsonpath) FROM unnest(ARRAY[
            'strict $.**.section', 'strict $.**.basis', 'strict $.** ? (@.reason == "KeptKnowingly").because']) ground_path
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
        ELSE 'whole' END) classified (answer)
$$;

-- For version 36: returns a page of staff tasks after the cursor (`after_time`, `after_id`), and their counts by kind
-- up to `max_count`, without the two counts that this version rejects. Replaced by desk.task_page.
CREATE OR REPLACE FUNCTION desk.tasks(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.task_page(task_kinds, after_time, after_id, max_rows, max_count) #- '{counts,on-hold}' #- '{counts,manual}'
$$;

-- For version 22: returns a page of staff tasks after the cursor (`after_time`, `after_id`), and their counts by kind
-- up to `max_count`, without the counts that this version rejects. Replaced by desk.task_page.
CREATE OR REPLACE FUNCTION desk.to_do(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.tasks(task_kinds, after_time, after_id, max_rows, max_count) #- '{counts,acknowledge}' #- '{counts,respond}'
$$;

-- For version 11: submits a batch of requests without messages from the data subjects.
CREATE OR REPLACE FUNCTION gateway.accept(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.take_in(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects,
        idempotencies, contents, epochs, wrapped_keys, sealeds, names, hashes, reviews, /* messages */ NULL, targets, target_regions)
$$;

-- For version 5: submits a batch of requests without messages, and with the default for review_if_no_match.
CREATE OR REPLACE FUNCTION gateway.file(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[],
    targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.take_in(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects,
        idempotencies, contents, epochs, wrapped_keys, sealeds, names, hashes,
        /* reviews */ array_fill(NULL::boolean, ARRAY[cardinality(ids)]), /* messages */ NULL, targets, target_regions)
$$;

-- For version 5: returns a request with its steps, or null if it is unknown. Maps the state to one that this version
-- knows, and removes the step outcomes that it would reject. Replaced by gateway.view.
CREATE OR REPLACE FUNCTION gateway.read(request_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT v || jsonb_build_object('state', ledger.legacy_state(v ->> 'state'), 'steps', ARRAY(
        SELECT CASE WHEN s #>> '{outcome,outcome}' IN ('retired', 'exported') THEN s - 'outcome' ELSE s END FROM jsonb_array_elements(v -> 'steps') s))
    FROM gateway.view(request_id) v WHERE v IS NOT NULL
$$;

-- For version 11: closes a request manually as done, refused or nobody-found. Returns an action's result code.
CREATE OR REPLACE FUNCTION gateway.conclude(request_id uuid, actor text, outcome text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor, jsonb_build_object('act', 'close', 'details', jsonb_build_object('outcome', outcome)))
$$;

-- For version 11: retires the steps that lack an identifier, after a resubmission. Returns an action's result code.
CREATE OR REPLACE FUNCTION gateway.supersede(request_id uuid, actor text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor, '{"act": "supersede"}')
$$;

-- For versions 5 and 11, which send no user: approves a request. Returns an action's result code.
CREATE OR REPLACE FUNCTION gateway.approve(request_id uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor => NULL, action => '{"act": "approve"}')
$$;

-- For versions 5 and 11, which send no user: withdraws a request. Returns an action's result code.
CREATE OR REPLACE FUNCTION gateway.withdraw(request_id uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor => NULL, action => '{"act": "withdraw"}')
$$;

-- For versions 5 and 11, which send no user: retries a request's steps. Returns an action's result code.
CREATE OR REPLACE FUNCTION gateway.retry(request_id uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor => NULL, action => '{"act": "retry"}')
$$;

-- For versions 5 and 11, which send no user: moves the deadline to `extended`. Returns an action's result code.
CREATE OR REPLACE FUNCTION gateway.extend(request_id uuid, extended timestamptz, reason text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor => NULL,
        action => jsonb_build_object('act', 'extend', 'details', jsonb_build_object('to', extended, 'reason', reason)))
$$;

-- For version 5: records step results, given as parallel arrays of the fields of worker.step_result (`hows` is status).
-- Returns for each whether its lease was still valid. These workers run no coverage scans, so their results refresh
-- `scanned_at` as a heartbeat. A failure (`retry`) without evidence may have erased data, and is recorded as such.
CREATE OR REPLACE FUNCTION worker.finish(
    requests uuid[], queues integer[], leases uuid[], hows text[], seconds double precision[], reasons text[],
    outcomes text[], untils timestamptz[], sections text[], evidences jsonb[])
RETURNS boolean[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    -- The call names no region, so it counts for all. One write per minute keeps the heartbeat fresh.
    UPDATE ledger.finding f SET scanned_at = now() FROM ledger.queue q
    WHERE q.id = ANY (queues) AND q.target = f.target AND f.scanned_at < now() - interval '1 minute';
    SELECT worker.conclude(requests, queues, leases, hows, seconds, reasons,
        /* details */ array_fill(NULL::text, ARRAY[cardinality(requests)]), outcomes, untils, sections,
        ARRAY(SELECT CASE WHEN given.how = 'retry' AND given.evidence IS NULL THEN ledger.add_unconfirmed_attempt(s.erasure) ELSE given.evidence END
              FROM unnest(requests, queues, hows, evidences) WITH ORDINALITY AS given (request, queue, how, evidence, n)
              LEFT JOIN ledger.step s ON s.request = given.request AND s.queue = given.queue
              ORDER BY given.n),
        /* digests */ array_fill(NULL::text, ARRAY[cardinality(requests)]))
$$;

-- For version 11: stores the findings of a worker's coverage scan of a target, without a digest of the scanned rules.
CREATE OR REPLACE FUNCTION worker.report(target_name text, region text, new_findings jsonb) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT worker.report_findings(target_name, region, /* digest */ NULL, new_findings)
$$;

-- For version 5: returns the counts of observer.census without the keys that this version rejects. Requests that are in
-- review or ready count as open.
CREATE OR REPLACE FUNCTION observer.counts() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (census - 'ended' - 'findings' - 'others') || jsonb_build_object('requests', (
        SELECT coalesce(jsonb_agg(jsonb_strip_nulls(to_jsonb(merged))), '[]') FROM (
            SELECT ledger.legacy_state(r.state) AS state, sum(r.count) AS count, min(r.nearest_deadline) AS nearest_deadline,
                   sum(r.overdue) AS overdue, sum(r.within_day) AS within_day, sum(r.within_week) AS within_week,
                   sum(r.within_month) AS within_month
            FROM jsonb_to_recordset(census -> 'requests') AS r (state text, count bigint, nearest_deadline timestamptz,
                overdue bigint, within_day bigint, within_week bigint, within_month bigint)
            GROUP BY 1) merged))
    FROM observer.census() census
$$;

-- Maps a request state to one that version 5 knows.
CREATE OR REPLACE FUNCTION ledger.legacy_state(state text) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN state IN ('in-review', 'ready') THEN 'open' WHEN state = 'nobody-found' THEN 'closed'
                WHEN state IN ('unreadable', 'expired') THEN 'withdrawn' ELSE state END
$$;

-- For version 22: returns a JSON array of up to `max_rows` audit entries after the sequence number `after`, without the
-- clusters' `signatures`, which this version rejects. Replaced by gateway.audit_page.
CREATE OR REPLACE FUNCTION gateway.record(after bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(e.entry - 'signatures' ORDER BY e.n), '[]')
    FROM jsonb_array_elements(ledger.audit_entries(after, max_rows)) WITH ORDINALITY AS e (entry, n)
$$;

-- For desks of version 22: returns a JSON array of up to `max_rows` audit entries after the sequence number `after`.
CREATE OR REPLACE FUNCTION desk.record(after bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.record(after, max_rows)
$$;

-- For version 36: looks up `hashes` in the suppression list. Returns `complete_since` and `entries`, each as [0-based
-- position, purposes, time of erasure], or null if `fingerprint` is not that of the registered hash key.
CREATE OR REPLACE FUNCTION gateway.look_up(hashes bytea[], fingerprint bytea) RETURNS jsonb
LANGUAGE sql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.look_up_keys(hashes, /* overridden_by */ NULL, fingerprint, /* known_names */ NULL)
$$;

-- For version 52, and for earlier ones as desk.open: desk.open_page without the later filters.
CREATE OR REPLACE FUNCTION desk.list_open(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.open_page(states, request_kind, due_before, after_time, after_id, max_rows)
$$;

-- For version 52: desk.open_page for one assignee. A null `due_before` or cursor matches every request.
CREATE OR REPLACE FUNCTION desk.list_assigned(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer, user_name text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.open_page(states, request_kind, coalesce(due_before, 'infinity'), coalesce(after_time, '-infinity'), after_id, max_rows, user_name)
$$;

-- For version 52: desk.closed_page without the filter for appeals.
CREATE OR REPLACE FUNCTION desk.list_closed(
    states text[], request_kind text, before_time timestamptz, before_id uuid, max_rows integer, max_alike integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.closed_page(states, request_kind, before_time, before_id, max_rows, max_alike)
$$;

-- For desks up to version 36: returns a page of closed requests as an array of list rows.
CREATE OR REPLACE FUNCTION desk.ended(states text[], request_kind text, before_time timestamptz, before_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.closed_page(states, request_kind, before_time, before_id, max_rows, max_alike => max_rows) -> 'entries'
$$;

-- For version 36: records a consent to the purposes `lifted` for the hashed identifiers `lookup_keys`. Returns
-- `lifted`, or changes nothing and returns `newer` (an opt-out followed the consent) or `pending` (one is still open).
CREATE OR REPLACE FUNCTION gateway.opt_in(lookup_keys bytea[], lifted text[], consented_at timestamptz, actor text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT replace(staff.record_consent(lookup_keys, /* overridden_by */ NULL, /* given */ NULL, lifted, consented_at, actor), 'unlisted', 'lifted')
$$;

-- For version 36: returns the `submitted` identifiers of requests and what earlier identity lookups recorded. These
-- workers would misread the candidates of later workers (which always set `contradicted`) or of another resolving
-- target, so such requests are left out, and their steps wait for a newer worker.
CREATE OR REPLACE FUNCTION worker.resolution_history(request_ids uuid[])
RETURNS TABLE (id uuid, submitted bytea, candidates bytea, selected_accounts integer[], shared_hashes bytea[], age_seconds bigint,
               restricts_processing boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.id, s.submitted, s.candidates, s.selected_accounts, s.shared_hashes, s.age_seconds, s.restricts_processing
    FROM worker.resolution_state(request_ids) s JOIN ledger.request r ON r.id = s.id
    WHERE r.id = ANY (request_ids) AND r.contradicted IS NULL AND NOT r.resolver_changed
$$;

-- For versions up to 36: leases up to `max_rows` erasure steps at a target for `seconds`, earliest deadline first.
CREATE OR REPLACE FUNCTION worker.claim(target_name text, region text, worker_name text, max_rows integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT request, queue, lease, until, kind, received_at, submitted_at, deadline, attempts, failures, settling, erasure, epoch, wrapped_key, ciphertext
    FROM worker.claim_steps(target_name, region, 'erase', worker_name, max_rows, seconds, /* digest */ NULL)
$$;

-- For versions up to 36: leases the export step with the earliest deadline at a target, if any, for `seconds`.
CREATE OR REPLACE FUNCTION worker.claim_export(target_name text, region text, worker_name text, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT request, queue, lease, until, kind, received_at, submitted_at, deadline, attempts, failures, settling, erasure, epoch, wrapped_key, ciphertext
    FROM worker.claim_steps(target_name, region, 'export', worker_name, /* max_rows */ 1, seconds, /* digest */ NULL)
$$;

-- For version 36, whose workers cannot write the letter `release`.
CREATE OR REPLACE FUNCTION worker.claim_notices(max_rows integer)
RETURNS TABLE (letter text, request_view jsonb, claimed_at timestamptz, epoch date, wrapped_key bytea, recipient bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM worker.claim_letters(max_rows, with_releases => false)
$$;

-- For versions 11, 22 and 36, which would serve the items that staff left out, and therefore get no such export.
CREATE OR REPLACE FUNCTION gateway.archive(request_id uuid) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.read_export(request_id) stored WHERE NOT stored.parts @? '$[*].excluded[*]'
$$;

-- For versions 22 and 36: gateway.archive in exchange for a ticket.
CREATE OR REPLACE FUNCTION desk.archive(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.archive(ledger.ticket_request(ticket, 'fetch'))
$$;

-- For version 36: leases up to `max_rows` steps of an operation at a target for `seconds`, earliest deadline first.
CREATE OR REPLACE FUNCTION worker.claim_operation(
    target_name text, region text, operation text, worker_name text, max_rows integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea, purposes text[], correction bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM worker.claim_steps(target_name, region, operation, worker_name, max_rows, seconds, /* digest */ NULL)
$$;

-- For versions up to 36: records step results, given as parallel arrays of the fields of worker.step_result, in order.
-- Returns for each whether it was accepted: false if its lease was lost. Replaced by worker.finish_steps.
CREATE OR REPLACE FUNCTION worker.conclude(
    requests uuid[], queues integer[], leases uuid[], hows text[], seconds double precision[], reasons text[],
    details text[], outcomes text[], untils timestamptz[], sections text[], evidences jsonb[], digests text[])
RETURNS boolean[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT worker.finish_steps(ARRAY(
        SELECT ROW(given.*)::worker.step_result FROM unnest(requests, queues, leases, hows, seconds, reasons, details, outcomes, untils, sections, evidences, digests) given))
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
