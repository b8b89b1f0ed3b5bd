-- Yearly statistics and the request register, for statutory reports and auditors. The results contain no personal data
-- of data subjects.

-- Returns the kind under which yearly reports count an opt-out. A request to limit the use of sensitive data
-- (California, 11 CCR 7027) has the suffix `/only`, or `/combined` if it also has other purposes.
CREATE OR REPLACE FUNCTION ledger.opt_out_category(purposes text[]) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN purposes = '{sensitive}' THEN 'opt-out/only' WHEN 'sensitive' = ANY (purposes) THEN 'opt-out/combined' ELSE 'opt-out' END;
END
$$;

-- Reduces a closed request's steps to a JSON array of distinct steps with only what decides the request's outcome.
-- Without names, times and counts, requests fall into few groups. In a step's evidence, `erased` lists the erasure
-- attempts, and `probed` is the check that followed them.
CREATE OR REPLACE FUNCTION ledger.reduce_steps(all_steps jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- Without the casts, each call would parse the literals again.
    ignored_keys CONSTANT text[] := '{readAt,readFrom,coverage,ruleDigests,erasedAt,answeredAt,position,transactionId,system,server,notedForRestores,standbys,replicas,
        secondaries,shards,counted,after,keys,messages,documents,records,files,versions,unfinishedUploads,tombstones,bytes,lockedVersions,
        lockedUntil,softDeletedUntil,oplogDays,residue,disk,binaryLogs,mayStayInFreeSpaceOf,earlierDeletion,attestedBy,exceptedBy,by,at}'::text[];
    -- The evidence keys that can make an outcome less than complete. A test in src/requests/evidence checks the list.
    limiting CONSTANT text[] := '{retained,attestation,notSearchedBy,notRead,leftToRetention,sharedIdentifiers,sharedRowsKeptIn,withheld,unreadableTables,partlyExportedTables,excludedInReview}'::text[];
    -- This expression decompresses the value once.
    steps jsonb := all_steps #> '{}';
    has_retired boolean := steps @> '[{"outcome": {"outcome": "retired"}}]';
    reduced jsonb[] := '{}'::jsonb[];
    step jsonb;
    facts jsonb;
BEGIN
    FOR i IN 0 .. jsonb_array_length(steps) - 1 LOOP
        step := steps -> i;
        facts := step -> 'evidence';
        -- Most steps are plain erasures, for which a constant saves building several JSON values.
        IF facts ? 'probed' AND NOT (has_retired OR step ? 'omissions' OR facts ?| limiting OR facts -> 'probed' ?| limiting
                                     OR step -> 'outcome' ? 'section' OR facts @? '$.erased[*].sharedRowsKeptIn') THEN
            step := CASE facts -> 'found' WHEN 'false' THEN '{"state": "done", "outcome": {"outcome": "absent"}, "evidence": {"found": false}}'::jsonb
                    ELSE '{"state": "done", "outcome": {"outcome": "absent"}}' END;
        ELSE
            -- Flatten the first attempt, one that kept shared rows, and the probe. `rows` matters only with omissions.
            -- `erased` becomes [] if data was retained and no row was erased, and otherwise [{}].
            facts := (coalesce(facts #> '{erased,0}', '{}') || coalesce(jsonb_path_query_first(facts, '$.erased[*] ? (exists(@.sharedRowsKeptIn))'), facts #> '{erased,-1}', '{}')
                      || coalesce(facts -> 'probed', '{}')) - ignored_keys
                - '{found,rows}'::text[] || facts - '{erased,probed}'::text[] - ignored_keys - CASE WHEN step ? 'omissions' THEN '' ELSE 'rows' END
                || CASE WHEN NOT facts ? 'erased' THEN '{}'::jsonb
                        WHEN (facts ? 'retained' OR facts @? '$.erased[*].sharedRowsKeptIn')
                            AND NOT facts @? '$.erased[*] ? (!exists(@.rows) || @.rows.* > 0)' THEN '{"erased": []}'
                        ELSE '{"erased": [{}]}' END;
            IF facts ?| '{retained,withheld,rows}' THEN
                -- Replace every count with 1.
                facts := regexp_replace(facts::text, '([^\\]": )\d+', '\1 1', 'g');
            END IF;
            -- Target names matter only if a step was retired. Data that expires by itself (`until`) counts as absent.
            -- Omissions that were accepted as free of data subjects' data (`NobodyInIt`) do not count.
            step := jsonb_build_object(
                'state', 'done', 'target', CASE WHEN has_retired THEN step -> 'target' ELSE '""' END, 'operation', step -> 'operation',
                'outcome', CASE WHEN step -> 'outcome' ? 'until' THEN '{"outcome": "absent"}' ELSE step -> 'outcome' END, 'evidence', facts,
                'omissions', jsonb_path_query_array(step, '$.omissions[*] ? (!(@.accepted.reason == "NobodyInIt"))'));
        END IF;
        IF step <> ALL (reduced) THEN
            reduced := reduced || step;
        END IF;
    END LOOP;
    RETURN to_jsonb(reduced);
END
$$;

-- Returns the value for closed.outcome_key: a 16-byte digest of those parts of a closed request's steps that decide its
-- outcome. Reports group by it, instead of reading every request's steps.
CREATE OR REPLACE FUNCTION ledger.outcome_key(steps jsonb) RETURNS bytea STABLE RETURN substring(sha256(jsonb_send(ledger.reduce_steps(steps))) FOR 16);

-- Fills closed.outcome_key for up to `max_rows` requests that earlier releases closed, and returns their number.
CREATE OR REPLACE FUNCTION worker.backfill_outcome_keys(max_rows integer) RETURNS integer
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    WITH filled AS (
        UPDATE ledger.closed c SET outcome_key = ledger.outcome_key(c.steps)
        WHERE c.id = ANY (ARRAY(SELECT unfilled.id FROM ledger.closed unfilled WHERE unfilled.outcome_key IS NULL LIMIT max_rows FOR UPDATE SKIP LOCKED)) RETURNING 1)
    SELECT count(*) FROM filled
$$;

-- Returns the facts from which clients compute a closed request's outcome (OutcomeInputs in Rust). Omits who decided
-- and when, and the steps' details, so that similar requests have equal results.
CREATE OR REPLACE FUNCTION ledger.outcome_inputs(c ledger.closed) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN jsonb_build_object('kind', c.kind, 'regimes', c.regimes, 'state', c.state, 'decision', c.decision - 'by' - 'at',
                               'steps', ledger.reduce_steps(c.steps));
END
$$;

-- Returns the attributes by which reports group closed requests: for `request_ids` or, if that is null, for all
-- received in [`begins`, `ends`). Appeals have the pseudo-law `appeals`. `days` is the response time, rounded up.
-- Requests of one kind and `outcome_group` have the same outcome. The group is null while the final response is
-- pending. Once the contact address has expired, the outcome counts, with null `days`.
--
-- `late` refers to the earliest deadline of the request's laws. For a late request under several laws, `answered` (the
-- hour of the response, or the current hour without one) and `extended` let the caller decide under which it is late.
CREATE OR REPLACE FUNCTION ledger.report_attributes(request_ids uuid[], begins timestamptz, ends timestamptz)
RETURNS TABLE (id uuid, received timestamptz, kind text, regimes text[], outcome_group bytea, days integer, late boolean,
               answered timestamptz, extended boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT c.id, date_trunc('hour', c.received_at, 'UTC'), CASE c.kind WHEN 'opt-out' THEN ledger.opt_out_category(c.purposes) ELSE c.kind END,
           CASE WHEN c.id IN (SELECT a.request FROM ledger.appeal a) THEN '{appeals}' ELSE c.regimes END,
           CASE WHEN response.answered_at IS NOT NULL OR c.closed_at <= now() - ledger.contact_retention()
                THEN coalesce(c.outcome_key, ledger.outcome_key(c.steps)) || textsend(concat(c.state, c.regimes, c.decision - 'by' - 'at')) END,
           CASE WHEN response.answered_at IS NOT NULL THEN greatest(ceil(extract(epoch FROM response.answered_at - c.received_at) / 86400), 1)::integer END,
           lateness.late,
           CASE WHEN lateness.late AND cardinality(c.regimes) > 1 THEN date_trunc('hour', coalesce(response.answered_at, now()), 'UTC') END,
           CASE WHEN lateness.late THEN c.extended_to IS NOT NULL END
    FROM (SELECT * FROM ledger.closed src WHERE src.id = ANY (request_ids)
          UNION ALL
          SELECT * FROM ledger.closed src WHERE request_ids IS NULL AND src.received_at >= begins AND src.received_at < ends) c
    CROSS JOIN LATERAL (SELECT CASE WHEN c.response_required THEN c.responded_at ELSE c.closed_at END) response (answered_at)
    CROSS JOIN LATERAL (SELECT coalesce(response.answered_at, now()) > coalesce(c.extended_to, c.answer_by)) lateness (late)
$$;

-- Counts a year's closed, purged and open requests. The parallel arrays give each law its date range. The law '' stands
-- for all requests except appeals, which count only under `appeals`. Returns a JSON array of groups, each with its size
-- `n`, law, kind, response time in `days`, `late`, and:
--   outcome_inputs           the facts that decide the outcome, read from one example request; absent while pending
--   answer, reason, grounds  the outcome that an earlier release stored at a purge; otherwise `answer` is open
--   timing                   for late requests under several laws, the times that decide under which they are late
--   limit_scope              `only` or `combined`, for opt-outs that limit the use of sensitive data
CREATE OR REPLACE FUNCTION desk.compliance_metrics(laws text[], begins timestamptz[], ends timestamptz[]) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH
    years AS MATERIALIZED (SELECT * FROM unnest(laws, begins, ends) AS y (law, begins, ends)),
    span AS MATERIALIZED (SELECT min(y.begins) AS begins, max(y.ends) AS ends FROM years y),
    counted AS (
        SELECT src.received, src.kind, src.regimes, src.outcome_group, CASE WHEN src.outcome_group IS NOT NULL THEN src.id END AS example,
               NULL::jsonb AS outcome_inputs, NULL AS answer, NULL AS reason, NULL::text[] AS grounds,
               src.days, src.late, 1 AS n, src.answered, src.extended
        FROM span s CROSS JOIN LATERAL ledger.report_attributes(request_ids => NULL, begins => s.begins, ends => s.ends) src
        UNION ALL
        SELECT src.received, src.kind, src.regimes, NULL, NULL, src.outcome_inputs, src.answer, src.reason, src.grounds, src.days, src.late, src.n,
               -- Rows from earlier releases have only `days`, which gives the latest possible hour.
               coalesce(src.answered, src.received + make_interval(hours => 24 * src.days)), coalesce(src.extended, false)
        FROM ledger.purged_count src
        WHERE src.received >= (SELECT s.begins FROM span s) AND src.received < (SELECT s.ends FROM span s)
        UNION ALL
        SELECT date_trunc('hour', r.received_at, 'UTC'), CASE r.kind WHEN 'opt-out' THEN ledger.opt_out_category(r.purposes) ELSE r.kind END,
               CASE WHEN r.id IN (SELECT a.request FROM ledger.appeal a) THEN '{appeals}' ELSE r.regimes END,
               NULL, NULL, NULL, NULL, NULL, NULL, NULL, ledger.is_late(r.id, r.state, r.deadline), 1,
               date_trunc('hour', now(), 'UTC'), r.extended_to IS NOT NULL
        FROM ledger.request r
        WHERE r.received_at >= (SELECT s.begins FROM span s) AND r.received_at < (SELECT s.ends FROM span s))
    SELECT coalesce(jsonb_agg('{"answer": "open"}' || jsonb_strip_nulls(to_jsonb(grouped))), '[]')
    FROM (
        SELECT y.law, split_part(c.kind, '/', 1) AS kind, c.answer, c.reason, c.grounds, c.days, c.late,
               CASE WHEN c.late AND cardinality(c.regimes) > 1 AND y.law <> '' THEN
                   jsonb_build_object('received', c.received, 'answered', c.answered, 'extended', c.extended) END AS timing,
               sum(c.n) AS n, nullif(split_part(c.kind, '/', 2), '') AS limit_scope,
               -- There is no min(uuid), hence the array.
               coalesce(c.outcome_inputs, (SELECT ledger.outcome_inputs(example_row) FROM ledger.closed example_row WHERE example_row.id = (min(ARRAY[c.example]))[1])) AS outcome_inputs
        FROM counted c CROSS JOIN LATERAL unnest(CASE c.regimes WHEN '{appeals}' THEN c.regimes ELSE array_append(c.regimes, '') END) AS l (law)
        JOIN years y ON y.law = l.law AND c.received >= y.begins AND c.received < y.ends
        GROUP BY 1, c.kind, 3, 4, 5, 6, 7, 8, c.outcome_group, c.outcome_inputs) grouped
$$;

-- Returns the register entries of open and closed requests, as a JSON array in ID order. `systems` lists the targets
-- that were searched, so it omits retired, excepted and resolution steps. `outcome_inputs` is absent while the final
-- response is pending. Clients compute the outcome from it, and replace `answer`.
CREATE OR REPLACE FUNCTION ledger.format_register_entries(request_ids uuid[]) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(formatted.entry || jsonb_build_object(
        'appeal_of', (SELECT a.original FROM ledger.appeal a WHERE a.request = formatted.id))) ORDER BY formatted.id), '[]') FROM (
        SELECT r.id, jsonb_build_object(
            'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'received_at', r.received_at,
            'deadline', r.deadline, 'extension_reason', r.extension_reason, 'answer', 'open', 'late', ledger.is_late(r.id, r.state, r.deadline),
            'systems', (SELECT coalesce(jsonb_agg(q.target ORDER BY q.target), '[]')
                        FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
                        WHERE s.request = r.id AND s.outcome NOT IN ('retired', 'excepted') AND q.operation <> 'resolve')) AS entry
        FROM ledger.request r WHERE r.id = ANY (request_ids)
        UNION ALL
        SELECT c.id, jsonb_build_object(
            'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'received_at', c.received_at,
            'deadline', coalesce(c.extended_to, c.answer_by), 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
            'responded_at', c.responded_at, 'answer', 'open', 'outcome_inputs', inputs, 'days', attrs.days, 'late', attrs.late,
            'systems', jsonb_path_query_array(c.steps, '$[*] ? (@.outcome.outcome != "retired" && !exists(@.evidence.exception) && !(@.operation == "resolve")).target'))
        FROM ledger.report_attributes(request_ids, begins => NULL, ends => NULL) attrs JOIN ledger.closed c ON c.id = attrs.id
        LEFT JOIN ledger.outcome_inputs(c) inputs ON attrs.outcome_group IS NOT NULL) formatted
$$;

-- Scans up to `max_rows` requests after the ID `after_id`, and returns as `entries` the register entries of those
-- received in [`begins`, `ends`). `next` is the cursor for the next page, and is absent on the last. A request keeps
-- its ID when it closes, so it appears exactly once however slowly the pages are read.
CREATE OR REPLACE FUNCTION desk.register(begins timestamptz, ends timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH scanned AS MATERIALIZED (
        SELECT merged.* FROM (
            (SELECT r.id, r.received_at FROM ledger.request r WHERE r.id > after_id ORDER BY r.id LIMIT max_rows)
            UNION ALL
            (SELECT c.id, c.received_at FROM ledger.closed c WHERE c.id > after_id ORDER BY c.id LIMIT max_rows)) merged
        ORDER BY merged.id LIMIT max_rows)
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'next', (SELECT s.id FROM scanned s ORDER BY s.id OFFSET max_rows - 1 LIMIT 1),
        'entries', ledger.format_register_entries(ARRAY(SELECT s.id FROM scanned s WHERE s.received_at >= begins AND s.received_at < ends))))
$$;

-- Returns the register entries of a pseudorandom sample of up to `max_rows` requests received in [`begins`, `ends`).
-- The same seed selects the same requests.
CREATE OR REPLACE FUNCTION desk.sample(begins timestamptz, ends timestamptz, seed bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT ledger.format_register_entries(ARRAY(
        SELECT candidate.id FROM (
            SELECT r.id, r.received_at FROM ledger.request r UNION ALL SELECT c.id, c.received_at FROM ledger.closed c) candidate
        WHERE candidate.received_at >= begins AND candidate.received_at < ends
        ORDER BY uuid_hash_extended(candidate.id, seed), candidate.id LIMIT max_rows))
$$;
