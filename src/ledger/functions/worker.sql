-- The worker's functions: claiming and finishing steps, publishing the workflow's configuration,
-- and maintenance. ledger.claim explains the joins with `= ANY (ARRAY[…])`.

-- Claims erasure steps only. `digest` identifies the caller's rules. See ledger.claim.
CREATE OR REPLACE FUNCTION worker.claim_erasures(wanted text, region text, who text, most integer, seconds double precision, digest text)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT * FROM ledger.claim(wanted, region, 'erase', who, most, seconds, digest);
END
$$;

-- Claims one export step.
CREATE OR REPLACE FUNCTION worker.claim_export(wanted text, region text, who text, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT * FROM ledger.claim(wanted, region, 'export', who, 1, seconds);
END
$$;

-- Extends leases to `seconds` from now. Returns for each lease whether it is still held.
CREATE OR REPLACE FUNCTION worker.renew(requests uuid[], lanes integer[], leases uuid[], seconds double precision)
RETURNS boolean[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE held bigint[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    WITH renewed AS (
        UPDATE ledger.step s SET due_at = now() + make_interval(secs => seconds)
        FROM unnest(requests, lanes, leases) WITH ORDINALITY AS g (request, lane, lease, n)
        WHERE s.request = ANY (ARRAY[g.request]) AND s.lane = g.lane AND s.lease = g.lease
        RETURNING g.n)
    SELECT array_agg(n) INTO held FROM renewed;
    RETURN ARRAY(SELECT n = ANY (coalesce(held, '{}')) FROM generate_series(1, cardinality(requests)) n ORDER BY n);
END
$$;

-- Records the results of claimed steps. Each element of `hows` is one of:
--   done     finished, with an outcome, evidence and the rules digest
--   settle   erased and verified; probe again after `seconds`, with the evidence so far
--   retry    failed, with a reason and detail; restart after `seconds`
--   release  returned unprocessed
--
-- The reason `legal-hold` is no failure: the erasure would change held rows, and is tried again until
-- it does not. The evidence's field `keys` is stored apart from it, and returned with the next claim.
--
-- Returns for each result whether it was accepted. False means that the lease was lost and nothing
-- changed. The evidence of an unfinished step is always kept for the next claim. A request whose
-- last step is done closes in the same transaction.
CREATE OR REPLACE FUNCTION worker.conclude(
    requests uuid[], lanes integer[], leases uuid[], hows text[], seconds double precision[], reasons text[],
    details text[], outcomes text[], untils timestamptz[], sections text[], evidences jsonb[], digests text[])
RETURNS boolean[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    counted bigint[];
    touched uuid[];
BEGIN
    PERFORM ledger.durably();
    -- Serialize per request. Otherwise two workers that finish its last two steps would each see
    -- the other step as unfinished, and neither would close it. Lock in ID order to avoid
    -- deadlocks.
    PERFORM FROM ledger.request WHERE id = ANY (requests) ORDER BY id FOR UPDATE;

    WITH ended AS (
        UPDATE ledger.step s SET
            state = CASE g.how WHEN 'done' THEN 'done' WHEN 'release' THEN 'ready' ELSE 'waiting' END,
            lease = NULL,
            worker = NULL,
            due_at = CASE WHEN g.reason = 'legal-hold' THEN now() + make_interval(secs => least(2 ^ least(s.attempts, 10), 600))
                          WHEN g.how IN ('retry', 'settle') THEN now() + make_interval(secs => g.seconds) END,
            settling = CASE g.how WHEN 'settle' THEN true WHEN 'release' THEN s.settling ELSE false END,
            attempts = s.attempts - CASE g.how WHEN 'release' THEN 1 ELSE 0 END,
            failures = s.failures + CASE WHEN g.how = 'retry' AND g.reason IS DISTINCT FROM 'legal-hold' THEN 1 ELSE 0 END,
            last_failure = CASE g.how WHEN 'retry' THEN g.reason WHEN 'done' THEN nullif(s.last_failure, 'legal-hold') ELSE s.last_failure END,
            detail = CASE WHEN g.how = 'retry' THEN left(g.detail, 500) WHEN g.how = 'done' AND s.last_failure = 'legal-hold' THEN NULL ELSE s.detail END,
            outcome = CASE g.how WHEN 'done' THEN g.outcome END,
            until = CASE g.how WHEN 'done' THEN g.until END,
            section = CASE g.how WHEN 'done' THEN g.section END,
            evidence = CASE g.how WHEN 'done' THEN g.evidence - 'keys' END,
            erasure = CASE g.how WHEN 'done' THEN NULL ELSE coalesce(g.evidence - 'keys', s.erasure) END,
            row_keys = coalesce(g.evidence ->> 'keys', s.row_keys),
            rules = CASE g.how WHEN 'done' THEN g.rules END,
            finished_at = CASE g.how WHEN 'done' THEN now() END
        FROM unnest(requests, lanes, leases, hows, seconds, reasons, details, outcomes, untils, sections, evidences, digests)
             WITH ORDINALITY
             AS g (request, lane, lease, how, seconds, reason, detail, outcome, until, section, evidence, rules, n)
        -- A matching lease implies state = 'leased'. Adding that condition would let the planner
        -- choose the index of leased steps.
        WHERE s.request = ANY (ARRAY[g.request]) AND s.lane = g.lane AND s.lease = g.lease
        RETURNING g.n, s.request, g.how)
    SELECT array_agg(n), array_agg(DISTINCT request) FILTER (WHERE how = 'done') INTO counted, touched FROM ended;

    IF touched IS NOT NULL THEN
        PERFORM ledger.end_whole(touched);
    END IF;
    RETURN ARRAY(SELECT n = ANY (coalesce(counted, '{}')) FROM generate_series(1, cardinality(requests)) n ORDER BY n);
END
$$;

-- Stores the next chunk of an export for the holder of the step's lease. Chunk 0 replaces all
-- chunks from earlier claims. Returns one of:
--   kept  the chunk is stored, possibly by an earlier call whose response was lost
--   lost  the lease was lost, or there was a failover; the export must restart
--   full  the request's export has reached 1 GiB
--
-- Chunks do not wait for the quorum, so a failover may lose this attempt's chunks and bring back
-- those of an earlier attempt.
CREATE OR REPLACE FUNCTION worker.keep(wanted uuid, part integer, held uuid, nth integer, piece bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE last integer;
BEGIN
    -- The step's completion follows in the same WAL and waits for the quorum, which covers the
    -- chunks.
    PERFORM set_config('synchronous_commit', 'off', true);
    PERFORM FROM ledger.step s WHERE s.request = wanted AND s.lane = part AND s.lease = held
        AND s.timeline = ledger.timeline() FOR UPDATE;
    IF NOT FOUND THEN
        RETURN 'lost';
    END IF;
    IF nth = 0 THEN
        DELETE FROM ledger.piece p WHERE p.request = wanted AND p.lane = part;
    END IF;
    SELECT coalesce(max(p.number), -1) INTO last FROM ledger.piece p WHERE p.request = wanted AND p.lane = part;
    IF last = nth THEN
        RETURN 'kept';
    ELSIF last <> nth - 1 THEN
        RETURN 'lost';
    ELSIF (SELECT count(*) FROM ledger.piece p WHERE p.request = wanted) >= 4096 THEN
        RETURN 'full';
    END IF;
    INSERT INTO ledger.piece (request, lane, number, sealed) VALUES (wanted, part, nth, piece);
    RETURN 'kept';
END
$$;

-- Marks an export step with `pieces` chunks as done. Returns false if the lease was lost or chunks
-- are missing.
CREATE OR REPLACE FUNCTION worker.deliver(wanted uuid, part integer, held uuid, pieces integer, evidence jsonb, digest text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    -- Serialize per request, as in worker.conclude.
    PERFORM FROM ledger.request WHERE id = wanted FOR UPDATE;
    UPDATE ledger.step s
    SET state = 'done', outcome = 'exported', lease = NULL, worker = NULL, due_at = NULL, evidence = deliver.evidence,
        rules = digest, finished_at = now()
    WHERE s.request = wanted AND s.lane = part AND s.lease = held AND s.timeline = ledger.timeline()
        AND pieces = (SELECT count(*) FROM ledger.piece p WHERE p.request = wanted AND p.lane = part);
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM ledger.end_whole(ARRAY[wanted]);
    RETURN true;
END
$$;

-- Publishes the workflow's targets with their regions and rules digests.
--
-- A revision older than the stored one is ignored, unless the stored one has not been published for
-- five minutes. That happens when the API server is restored from a backup and revisions continue
-- from there. Regions can change within one revision, because they follow the store that a target
-- refers to. In a multi-cluster store, observer.adopt takes precedence.
CREATE OR REPLACE FUNCTION worker.adopt(revision bigint, names text[], target_regions text[], digests text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM ledger.durably();
    INSERT INTO ledger.revision AS r (revision) VALUES (adopt.revision)
    ON CONFLICT (one) DO UPDATE SET revision = excluded.revision, said_at = now(), coordinated = false
    WHERE CASE WHEN r.coordinated THEN NOT ledger.is_multi_cluster()
               ELSE r.revision <= excluded.revision OR r.said_at < now() - interval '5 minutes' END;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    PERFORM ledger.reconsider_target(t.name) FROM ledger.target t WHERE (t.name, t.rules) NOT IN (SELECT * FROM unnest(names, digests));
    DELETE FROM ledger.target WHERE name <> ALL (names);
    -- No step is updated here, because there may be many. Each request is checked when it is about
    -- to close.
    INSERT INTO ledger.target AS o (name, regions, lane, rules, ruled_at)
    SELECT t.name, string_to_array(t.regions, ','), t.lane, t.rules, now()
    FROM unnest(names, target_regions, ledger.lanes(names, target_regions), digests) AS t (name, regions, lane, rules)
    ON CONFLICT (name) DO UPDATE
    SET regions = excluded.regions, lane = excluded.lane, rules = excluded.rules,
        ruled_at = CASE WHEN o.rules = excluded.rules THEN o.ruled_at ELSE now() END
    WHERE (o.regions, o.lane, o.rules) IS DISTINCT FROM (excluded.regions, excluded.lane, excluded.rules);
    DELETE FROM ledger.finding f
    WHERE NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = f.target AND t.regions @> ARRAY[f.region]);
END
$$;

-- Publishes the workflow's accepted omissions. Ignored unless `revision` is the stored revision.
-- Each element has a `target`, an `omission` and the justification.
CREATE OR REPLACE FUNCTION worker.accept(revision bigint, accepted jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE changed boolean;
BEGIN
    PERFORM FROM ledger.revision r WHERE r.revision = accept.revision AND NOT r.coordinated FOR SHARE;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    WITH said AS (
        SELECT DISTINCT ON (1, 2) one ->> 'target' AS target, left(one ->> 'omission', 500) AS omission,
               one - ARRAY['target', 'omission'] AS why
        FROM jsonb_array_elements(accept.accepted) WITH ORDINALITY AS j (one, n) ORDER BY 1, 2, n),
    gone AS (
        DELETE FROM ledger.acceptance a
        WHERE NOT EXISTS (SELECT FROM said s WHERE s.target = a.target AND s.omission = a.omission) RETURNING 1),
    come AS (
        INSERT INTO ledger.acceptance AS a (target, omission, why) SELECT * FROM said
        ON CONFLICT (target, omission) DO UPDATE SET why = excluded.why WHERE a.why <> excluded.why RETURNING 1)
    SELECT EXISTS (SELECT FROM gone) OR EXISTS (SELECT FROM come) INTO changed;
    IF changed THEN
        PERFORM ledger.list_omissions();
    END IF;
END
$$;

-- Stores the findings of a worker's coverage scan of a target. `digest` identifies the scanned
-- rules, and is null if the worker knows no revision of the workflow. Returns false if the workflow
-- has different rules.
--
-- A scan with a blocking finding may be incomplete, so the omissions from earlier scans are kept.
CREATE OR REPLACE FUNCTION worker.survey(wanted text, region text, digest text, seen jsonb) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    IF digest IS NOT NULL AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = wanted AND t.rules = digest) THEN
        RETURN false;
    END IF;
    INSERT INTO ledger.finding AS f (target, region, findings) VALUES (wanted, survey.region, seen)
    ON CONFLICT (target, region) DO UPDATE
    SET looked_at = now(),
        findings = excluded.findings || CASE WHEN excluded.findings @> '[{"weight": "fails"}]' THEN (
            SELECT coalesce(jsonb_agg(old.one ORDER BY old.n), '[]')
            FROM jsonb_array_elements(f.findings) WITH ORDINALITY AS old (one, n)
            WHERE old.one ->> 'weight' = 'leaves-out'
              AND NOT EXISTS (SELECT FROM jsonb_array_elements(excluded.findings) AS new (one)
                              WHERE ledger.name_of(new.one) = ledger.name_of(old.one)))
            ELSE '[]' END;
    RETURN true;
END
$$;

-- Reports a failure of a whole target, as observed from a region, for the next `seconds`. A null
-- `reason` clears it. Also applies to steps that were created before the target moved to other
-- regions.
CREATE OR REPLACE FUNCTION worker.tell(wanted text, region text, reason text, words text, seconds double precision) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    UPDATE ledger.lane l
    SET trouble = reason, detail = CASE WHEN reason IS NOT NULL THEN left(words, 500) END,
        troubled_until = CASE WHEN reason IS NOT NULL THEN now() + make_interval(secs => seconds) END
    WHERE l.target = wanted AND (reason IS NOT NULL OR l.trouble IS NOT NULL)
        AND (l.regions @> ARRAY[region]
             OR EXISTS (SELECT FROM ledger.target t WHERE t.name = wanted AND t.regions @> ARRAY[region]));
END
$$;

-- Makes up to `most` failed steps of a target due immediately, because the cause may have been
-- fixed. Returns their number. Call it again until that is 0.
CREATE OR REPLACE FUNCTION worker.hurry(wanted text, most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE picked tid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    SELECT array_agg(x.ctid) INTO picked FROM (
        SELECT s.ctid FROM ledger.lane l JOIN ledger.step s ON s.lane = l.id
        WHERE l.target = wanted AND s.state = 'waiting' AND NOT s.settling LIMIT most FOR UPDATE OF s SKIP LOCKED) x;
    UPDATE ledger.step s SET state = 'ready', due_at = NULL WHERE s.ctid = ANY (picked);
    RETURN coalesce(cardinality(picked), 0);
END
$$;

-- Resumes up to `most` held requests once no unaccepted omission remains. They close, or are
-- executed again at targets whose rules have changed. Returns their number. Call it again until
-- that is 0.
CREATE OR REPLACE FUNCTION worker.resume(most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE freed uuid[];
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.request r WHERE r.held)
        OR EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        RETURN 0;
    END IF;
    PERFORM ledger.durably();
    SELECT array_agg(x.id) INTO freed
    FROM (SELECT r.id FROM ledger.request r WHERE r.held LIMIT most FOR UPDATE SKIP LOCKED) x;
    IF freed IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM ledger.end_whole(freed);
    RETURN cardinality(freed);
END
$$;

-- Closes up to `most` requests that are unreadable because their key was lost: those submitted
-- before the loss was accepted (`before`) under the key of `day`, or under any key if `day` is
-- null. Held erasures are skipped, because they need no key to close.
CREATE OR REPLACE FUNCTION worker.give_up(day date, before timestamptz, most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE unreadable uuid[];
BEGIN
    PERFORM ledger.durably();
    -- The response stays pending without its contact address.
    UPDATE ledger.contact c SET epoch = NULL, wrapped_key = NULL, sealed = NULL, rotate_at = c.expires_at
    WHERE c.epoch = coalesce(day, c.epoch) AND c.encrypted_at < before;
    -- A legal hold stays in effect without its case reference.
    UPDATE ledger.legal_hold h SET epoch = NULL, wrapped_key = NULL, spellings = NULL, reference = NULL
    WHERE h.epoch = coalesce(day, h.epoch) AND h.wrapped_at < before;
    -- Filter by the indexed epoch, because many requests may have been submitted since. A gateway's
    -- clock may be off by a day.
    SELECT array_agg(x.id) INTO unreadable FROM (
        SELECT r.id FROM ledger.request r
        WHERE r.epoch BETWEEN coalesce(day, '-infinity') AND coalesce(day, (before AT TIME ZONE 'UTC')::date + 1)
            AND coalesce(r.rewrapped_at, r.filed_at) < before AND NOT (r.held AND r.kind = 'deletion')
        LIMIT most FOR UPDATE SKIP LOCKED) x;
    IF unreadable IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM ledger.end_requests(unreadable, 'unreadable');
    RETURN cardinality(unreadable);
END
$$;

-- Closes up to `most` requests whose export was not downloaded in time.
CREATE OR REPLACE FUNCTION worker.expire(most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE expired uuid[];
BEGIN
    PERFORM ledger.durably();
    SELECT array_agg(x.id) INTO expired FROM (
        SELECT r.id FROM ledger.request r WHERE r.state = 'ready' AND ledger.fetch_by(r) < now()
        LIMIT most FOR UPDATE SKIP LOCKED) x;
    IF expired IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM ledger.end_requests(expired, 'expired');
    RETURN cardinality(expired);
END
$$;

-- Deletes a batch of requests that closed more than `months` months ago, and returns their number.
-- Audit entries of the same age lose their content unless their request is still open, but keep
-- their place in the chain. ledger.erased and the counts for yearly reports are kept.
CREATE OR REPLACE FUNCTION worker.forget(months integer, most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    old uuid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    IF months < 1 THEN
        RAISE EXCEPTION 'the retention period must be at least one month' USING ERRCODE = 'DR003';
    END IF;
    PERFORM ledger.link();
    SELECT array_agg(o.id) INTO old
    FROM unnest(ARRAY['closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired']) AS t (state) CROSS JOIN LATERAL (
        SELECT c.id FROM ledger.closed c
        WHERE c.state = t.state AND c.closed_at < now() - make_interval(months => months)
            -- A month can be shorter than the retention of a contact address.
            AND NOT EXISTS (SELECT FROM ledger.contact k WHERE k.request = c.id AND k.expires_at > now())
        ORDER BY c.closed_at, c.id LIMIT most
        FOR UPDATE SKIP LOCKED) o;
    IF old IS NOT NULL THEN
        INSERT INTO ledger.tally
        SELECT t.received, t.kind, t.regimes, t.answer, t.reason, t.grounds, t.days, t.late, count(*), t.answered, t.extended
        FROM ledger.tallied(old, NULL, NULL) t GROUP BY 1, 2, 3, 4, 5, 6, 7, 8, 10, 11;
        PERFORM ledger.preserve_erasures(old);
        DELETE FROM ledger.closed WHERE id = ANY (old);
        DELETE FROM ledger.notice WHERE request = ANY (old);
        DELETE FROM ledger.mention m WHERE m.request = ANY (old) AND NOT EXISTS (SELECT FROM ledger.partial_erasure e WHERE e.request = m.request);
        DELETE FROM ledger.appeal WHERE request = ANY (old);
    END IF;
    DELETE FROM ledger.legal_hold h WHERE h.released_at < now() - make_interval(months => months);
    UPDATE ledger.record e SET entry = NULL, request = NULL, signature = NULL, signatures = NULL WHERE e.id IN (
        SELECT o.id FROM ledger.record o
        WHERE o.entry IS NOT NULL AND o.number IS NOT NULL AND o.at < now() - make_interval(months => months)
            AND NOT EXISTS (SELECT FROM ledger.request r WHERE r.id = o.request)
        ORDER BY o.at LIMIT most);
    RETURN coalesce(cardinality(old), 0);
END
$$;

-- Adds a worker's batch timings since its last report. Earlier timings decay with a half-life of
-- ten minutes. `fresh` decays with a half-life of 42 seconds, so that a steady stream sums to one
-- minute's worth.
CREATE OR REPLACE FUNCTION worker.pace(wanted text, region text, spent double precision, weight double precision, longest double precision,
                            fresh double precision) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    INSERT INTO ledger.pace AS p (target, region, spent, weight, longest, fresh)
    VALUES (pace.wanted, pace.region, pace.spent, pace.weight, pace.longest, pace.fresh)
    ON CONFLICT ON CONSTRAINT pace_pkey DO UPDATE SET
        spent = p.spent * ledger.faded(p.said_at, 600) + excluded.spent,
        weight = p.weight * ledger.faded(p.said_at, 600) + excluded.weight,
        longest = greatest(p.longest * ledger.faded(p.said_at, 600), excluded.longest),
        fresh = p.fresh * ledger.faded(p.said_at, 42) + excluded.fresh,
        said_at = now();
END
$$;

-- Makes a minimal replicated commit, which the caller times, and returns the other inputs of a
-- worker's throttle:
--   writers    the sum of the IDs of the open write transactions in all databases, except those of
--              workers, the operator and superusers; null if there are none. Unlike a session's
--              state, its transaction ID is visible without privileges.
--   max_steps  an upper bound of the number of steps that needs neither a scan nor statistics,
--              which a failover resets. A row takes more than 80 bytes.
CREATE OR REPLACE FUNCTION worker.sample_load(OUT writers bigint, OUT max_steps bigint)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    SELECT sum(a.backend_xid::text::bigint) INTO writers
    FROM pg_stat_get_activity(NULL) a JOIN pg_roles r ON r.oid = a.usesysid
    WHERE a.backend_xid IS NOT NULL AND NOT r.rolsuper AND r.rolname !~ '^rights-.*-(worker|ledger|observer)$';
    max_steps := pg_relation_size('ledger.step') / 80;
END
$$;
