-- Steps and their lanes: which worker gets one, what is known of its erasures, and how others see it.

-- The lanes of erasures at targets with their regions (lists with commas), made if they aren't there, with a lane for exports beside each.
-- In their order.
CREATE OR REPLACE FUNCTION ledger.lanes(targets text[], target_regions text[]) RETURNS integer[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE lanes integer[];
BEGIN
    SELECT array_agg(l.id ORDER BY t.n) INTO lanes
    FROM unnest(targets, target_regions) WITH ORDINALITY AS t (target, regions, n)
    LEFT JOIN ledger.lane l ON l.target = t.target AND l.regions = string_to_array(t.regions, ',') AND l.id > 0;
    IF array_position(lanes, NULL) IS NOT NULL THEN
        INSERT INTO ledger.lane (target, regions)
        SELECT t.target, string_to_array(t.regions, ',') FROM unnest(targets, target_regions) AS t (target, regions)
        ORDER BY 1, 2
        ON CONFLICT DO NOTHING;
        SELECT array_agg(l.id ORDER BY t.n) INTO lanes
        FROM unnest(targets, target_regions) WITH ORDINALITY AS t (target, regions, n)
        JOIN ledger.lane l ON l.target = t.target AND l.regions = string_to_array(t.regions, ',') AND l.id > 0;
        INSERT INTO ledger.lane (id, target, regions) OVERRIDING SYSTEM VALUE
        SELECT -l.id, l.target, l.regions FROM ledger.lane l WHERE l.id = ANY (lanes) ORDER BY 2, 3
        ON CONFLICT DO NOTHING;
    END IF;
    RETURN lanes;
END
$$;

-- Claims steps for worker.claim and worker.claim_export: up to so many of a target for a worker in a region, the earliest deadline first.
-- Each call draws a new lease, and only with it does a result count. A target that moved to other regions takes its steps along.
--
-- The commit doesn't wait for the quorum. So a failover may forget a claim, and the new primary may give the same step to another worker;
-- but under another lease, drawn at random, so the first one's result isn't taken. A number that counts up would be the same for both.
-- Whoever claims a step at which a worker died, or of which a claim may be forgotten, is told that something may have been erased already.
CREATE OR REPLACE FUNCTION ledger.claim(wanted text, region text, exports boolean, who text, most integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
#variable_conflict use_column
DECLARE
    lanes integer[];
    picked tid[];
    token uuid := gen_random_uuid();
    here integer := ledger.timeline();
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    SELECT array_agg(l.id) INTO lanes FROM ledger.lane l
    WHERE l.target = wanted AND (l.id < 0) = exports AND (l.regions @> ARRAY[region]
        OR EXISTS (SELECT FROM ledger.target t WHERE t.name = wanted AND t.regions @> ARRAY[region]));
    IF lanes IS NULL THEN
        RETURN;
    ELSIF NOT exports THEN
        IF ledger.block_erasures(wanted) THEN
            RETURN;
        END IF;
    END IF;

    -- What is due again goes back among the ready ones first, so that it takes its place by deadline. A lease that
    -- ran out counts as a failure: a step at which workers die must become visible. No more at once than takes a moment.
    SELECT array_agg(d.ctid) INTO picked
    FROM unnest(lanes) AS l (id) CROSS JOIN LATERAL (
        SELECT s.ctid FROM ledger.step s
        WHERE s.lane = l.id AND s.state IN ('leased', 'waiting') AND s.due_at <= now()
        ORDER BY s.due_at LIMIT 1000
        FOR UPDATE SKIP LOCKED) d;
    IF picked IS NOT NULL THEN
        UPDATE ledger.step s
        SET state = 'ready', due_at = NULL, lease = NULL, worker = NULL,
            failures = s.failures + CASE s.state WHEN 'leased' THEN 1 ELSE 0 END,
            last_failure = CASE s.state WHEN 'leased' THEN 'lease-expired' ELSE s.last_failure END,
            detail = CASE s.state WHEN 'leased' THEN 'the lease expired because the worker exited or hung; the step will be retried'
                     ELSE s.detail END,
            erasure = CASE WHEN s.state = 'leased' AND s.lane > 0 THEN ledger.doubted(s.erasure) ELSE s.erasure END
        WHERE s.ctid = ANY (picked);
    END IF;

    -- Locked first and changed by a second statement, which goes straight to the rows.
    SELECT array_agg(p.ctid) INTO picked
    FROM (SELECT x.ctid FROM unnest(lanes) AS l (id) CROSS JOIN LATERAL (
              SELECT s.ctid, s.deadline, s.received_at, s.request FROM ledger.step s
              WHERE s.lane = l.id AND s.state = 'ready'
              ORDER BY s.deadline, s.received_at, s.request LIMIT most
              FOR UPDATE SKIP LOCKED) x
          ORDER BY x.deadline, x.received_at, x.request LIMIT most) p;
    IF picked IS NULL THEN
        RETURN;
    END IF;
    RETURN QUERY
    WITH claimed AS (
        UPDATE ledger.step s
        SET state = 'leased', lease = token, worker = who, attempts = s.attempts + 1,
            due_at = now() + make_interval(secs => seconds), timeline = here,
            erasure = ledger.known(s, here, true)
        WHERE s.ctid = ANY (picked)
        RETURNING s.*)
    SELECT c.request, c.lane, c.lease, c.due_at, r.kind, c.received_at, r.filed_at, c.deadline, c.attempts, c.failures,
           c.settling, c.erasure, r.epoch, r.wrapped_key, r.sealed
    -- Should a request ever have a step in a lane of another kind, nobody gets it.
    FROM claimed c JOIN ledger.request r ON r.id = c.request AND r.kind = CASE WHEN exports THEN 'access' ELSE 'deletion' END
    ORDER BY c.deadline, c.received_at, c.request;
END
$$;

-- What is known of a step's erasures after somebody may have erased more, unheard.
CREATE OR REPLACE FUNCTION ledger.doubted(erasure jsonb) RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN erasure IS NULL THEN '{"erased": [{"unanswered": true}]}'
                -- Nothing had been found so far; now nobody knows.
                WHEN erasure -> 'found' = 'false' THEN erasure - 'found'
                ELSE erasure END
$$;

-- What is known of a step's erasures that isn't in a worker's hands: schemas before version 7 kept no lost answers, and a failover may
-- have forgotten a claim. `fearful`: also that of a step which nobody is known to have claimed; `here`: the timeline. Of an export
-- nothing is in doubt: who does it again exports everything again.
CREATE OR REPLACE FUNCTION ledger.known(s ledger.step, here integer, fearful boolean) RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN s.lane < 0 THEN NULL
                WHEN s.timeline = here OR s.attempts = 0 AND (s.timeline = -here OR NOT fearful) THEN s.erasure
                ELSE ledger.doubted(s.erasure) END
$$;

-- Ends steps by a person's word, with what was erased there before, or may have been. All of their requests are locked.
CREATE OR REPLACE FUNCTION ledger.retire(wanted uuid[], lanes integer[], reason text, who text) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    UPDATE ledger.step s
    SET state = 'done', outcome = 'retired', lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = NULL,
        evidence = CASE WHEN s.state = 'leased' AND s.lane > 0 THEN ledger.doubted(s.erasure)
                        ELSE coalesce(ledger.known(s, ledger.timeline(), false), '{}') END
                   || jsonb_build_object('reason', reason, 'by', who, 'at', now()),
        finished_at = now()
    WHERE s.request = ANY (wanted) AND s.lane = ANY (lanes) AND s.state <> 'done'
$$;

-- Whether the workflow doesn't have a target any more. As long as nobody has said which it has, none is.
CREATE OR REPLACE FUNCTION ledger.is_retired(wanted text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.target) AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = wanted)
$$;

-- What holds up every step of a target: it fails for everybody, or no worker has looked at it for minutes. They do so every
-- minute. NULL: nothing.
CREATE OR REPLACE FUNCTION ledger.held_up(l ledger.lane) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE
        WHEN l.troubled_until > now() THEN jsonb_build_object('reason', l.trouble, 'detail', l.detail)
        WHEN EXISTS (SELECT FROM ledger.target t WHERE t.name = l.target AND t.since < now() - interval '5 minutes')
            AND NOT EXISTS (SELECT FROM ledger.finding f
                            WHERE f.target = l.target AND f.looked_at > now() - interval '5 minutes')
        THEN jsonb_build_object('reason', 'no-worker', 'detail',
            'no worker has checked this target for five minutes; verify that the workflow''s workers are running in the target''s regions')
        END
$$;

-- A step as others see it: with what holds it up if that is its target, and why it failed, in words.
CREATE OR REPLACE FUNCTION ledger.step_view(s ledger.step) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'target', l.target,
        'regions', to_jsonb(l.regions),
        'state', s.state,
        'settling', CASE WHEN s.settling THEN true END,
        'attempts', s.attempts,
        'failures', s.failures,
        'last_failure', s.last_failure,
        'detail', s.detail,
        'due_at', s.due_at,
        'retired', CASE WHEN s.state <> 'done' AND ledger.is_retired(l.target) THEN true END,
        'held_up', CASE WHEN s.state NOT IN ('done', 'parked') THEN ledger.held_up(l) END,
        'outcome', CASE WHEN s.outcome IS NOT NULL THEN
            jsonb_build_object('outcome', s.outcome, 'until', s.until, 'section', s.section) END,
        'finished_at', s.finished_at))
        -- As it was given, with whatever is null in it.
        || CASE WHEN s.evidence IS NULL THEN '{}' ELSE jsonb_build_object('evidence', s.evidence) END
    FROM ledger.lane l WHERE l.id = s.lane
$$;
