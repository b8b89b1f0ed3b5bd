-- The changes from schema version 22 to version 36, as of commit 62968f6f: table changes, then new and changed functions.
-- Never edit this file: deployed ledgers have this schema.
ALTER TABLE ledger.target ADD COLUMN rules_before_upgrade text;
UPDATE ledger.target SET rules_before_upgrade = rules;
CREATE TABLE ledger.response_tracking (enabled boolean PRIMARY KEY DEFAULT true CHECK (enabled));
CREATE TABLE ledger.contact (
    request uuid PRIMARY KEY,
    due_at timestamptz NOT NULL,
    expires_at timestamptz NOT NULL,
    epoch date,
    wrapped_key bytea CHECK (octet_length(wrapped_key) > 32),
    sealed bytea CHECK (octet_length(sealed) > 28),
    encrypted_at timestamptz NOT NULL,
    rotate_at timestamptz NOT NULL DEFAULT now(),
    CHECK (num_nulls(epoch, wrapped_key, sealed) IN (0, 3))
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000,
    autovacuum_vacuum_cost_delay = 10, autovacuum_vacuum_cost_limit = 200
);
ALTER TABLE ledger.contact ALTER COLUMN sealed SET STORAGE EXTERNAL;
CREATE INDEX contact_by_due ON ledger.contact (due_at, request);
CREATE INDEX contact_by_rotation ON ledger.contact (rotate_at);
CREATE INDEX contact_by_epoch ON ledger.contact (epoch, expires_at);
ALTER TABLE ledger.request ADD COLUMN acknowledged_at timestamptz;
UPDATE ledger.request r SET acknowledged_at = a.at
FROM (SELECT e.request, min(e.at) AS at FROM ledger.record e
      WHERE e.entry LIKE '%receipt%' AND e.entry::jsonb @> '{"act": "letter", "details": {"letter": "receipt"}}' GROUP BY 1) a
WHERE a.request = r.id;
CREATE INDEX request_unacknowledged ON ledger.request (acknowledge_by, id) WHERE acknowledge_by IS NOT NULL AND acknowledged_at IS NULL;
ALTER TABLE ledger.closed
    ADD COLUMN response_required boolean NOT NULL DEFAULT false,
    ADD COLUMN responded_at timestamptz;
ALTER TABLE ledger.tally
    ALTER COLUMN days DROP NOT NULL,
    ADD COLUMN answered timestamptz,
    ADD COLUMN extended boolean;
DROP INDEX ledger.request_by_deadline;
CREATE INDEX request_by_deadline ON ledger.request (state, deadline, id) WHERE state IS NOT NULL;
ALTER TABLE ledger.record
    ADD signatures jsonb;
CREATE INDEX record_cluster_signatures ON ledger.record (number) WHERE signatures IS NOT NULL;
CREATE TABLE ledger.key_pin (
    name text PRIMARY KEY,
    fingerprint bytea NOT NULL
);
CREATE INDEX key_pin_by_fingerprint ON ledger.key_pin (fingerprint);
ALTER TABLE ledger.revision ADD coordinated boolean NOT NULL DEFAULT false;
ALTER TABLE ledger.lane
    ADD COLUMN operation text NOT NULL DEFAULT 'erase' CHECK (operation IN ('erase', 'export', 'resolve', 'opt-out', 'correct')),
    ADD COLUMN manual boolean NOT NULL DEFAULT false,
    DROP CONSTRAINT lane_regions_check;
UPDATE ledger.lane SET operation = 'export' WHERE id < 0;
ALTER TABLE ledger.lane ADD CONSTRAINT lane_sign_check CHECK ((id > 0) = (operation = 'erase'));
DROP INDEX ledger.lane_by_target;
CREATE UNIQUE INDEX lane_by_target ON ledger.lane (target, regions, operation);
ALTER TABLE ledger.target
    ADD COLUMN operations text[] NOT NULL DEFAULT '{erase,export}',
    ADD COLUMN purposes text[] NOT NULL DEFAULT '{}',
    DROP CONSTRAINT target_regions_check;
ALTER TABLE ledger.request
    ADD COLUMN purposes text[],
    DROP CONSTRAINT request_check5;
ALTER TABLE ledger.closed ADD COLUMN purposes text[];
ALTER TABLE ledger.step
    DROP CONSTRAINT step_check10,
    DROP CONSTRAINT step_check11,
    ADD CONSTRAINT step_progress_check CHECK (erasure IS NULL AND NOT settling OR lane > 0 AND state <> 'done') NOT VALID,
    DROP CONSTRAINT step_check12,
    DROP CONSTRAINT step_outcome_check,
    ADD CONSTRAINT step_outcome_check CHECK (outcome = ANY (CASE WHEN lane > 0
        THEN '{absent,bounded,attested,excepted,retired}'::text[] ELSE '{exported,applied,attested,excepted,retired}' END)) NOT VALID;
CREATE INDEX step_parked ON ledger.step (request) WHERE state = 'parked';
ALTER TABLE ledger.request
    ADD COLUMN submitted_identifiers bytea,
    ADD COLUMN candidates bytea,
    ADD COLUMN selected_accounts integer[];
ALTER TABLE ledger.mention ADD COLUMN shared boolean NOT NULL DEFAULT false;
CREATE INDEX mention_shared ON ledger.mention (person) WHERE shared;
CREATE TABLE ledger.legal_hold (
    id uuid PRIMARY KEY,
    basis text NOT NULL CHECK (basis IN ('litigation', 'law-enforcement', 'regulatory', 'other')),
    excluded_targets text[] NOT NULL,
    review_by date NOT NULL,
    placed_at timestamptz NOT NULL DEFAULT now(),
    placed_by text NOT NULL,
    released_at timestamptz,
    hashes bytea[] NOT NULL CHECK (hashes <> '{}'),
    key_fingerprint bytea NOT NULL,
    content bytea NOT NULL,
    epoch date,
    wrapped_key bytea,
    wrapped_at timestamptz NOT NULL DEFAULT now(),
    spellings bytea,
    reference bytea
);
CREATE INDEX legal_hold_by_hash ON ledger.legal_hold USING gin (hashes) WITH (fastupdate = off);
CREATE INDEX legal_hold_by_key ON ledger.legal_hold (key_fingerprint) WHERE released_at IS NULL;
CREATE INDEX legal_hold_released ON ledger.legal_hold (released_at) WHERE released_at IS NOT NULL;
ALTER TABLE ledger.request
    ADD COLUMN folded_hashes bytea[],
    ADD COLUMN rewrapped_at timestamptz;
CREATE TABLE ledger.suppression (
    hash bytea NOT NULL CHECK (octet_length(hash) = 16),
    request uuid NOT NULL,
    since timestamptz NOT NULL,
    erased boolean NOT NULL DEFAULT false,
    shared boolean NOT NULL DEFAULT false,
    purposes text[] NOT NULL,
    PRIMARY KEY (hash, request)
);
CREATE INDEX suppression_by_request ON ledger.suppression (request);
CREATE TABLE ledger.suppression_state (
    singleton boolean PRIMARY KEY DEFAULT true CHECK (singleton),
    key_fingerprint bytea,
    complete_since timestamptz
);
ALTER TABLE ledger.request ADD COLUMN source text;
ALTER TABLE ledger.closed ADD COLUMN source text;
WITH opt_outs AS (
    SELECT o.id, o.received_at, m.person
    FROM (SELECT r.id, r.received_at FROM ledger.request r WHERE r.kind = 'opt-out'
          UNION ALL
          SELECT c.id, c.received_at FROM ledger.closed c
          WHERE c.kind = 'opt-out' AND c.state <> 'withdrawn' AND c.decision ->> 'outcome' IS DISTINCT FROM 'refused') o
    LEFT JOIN ledger.mention m ON m.request = o.id),
backfilled AS (
    INSERT INTO ledger.suppression (hash, request, since, purposes)
    SELECT o.person, o.id, o.received_at, '{sale,advertising}' FROM opt_outs o WHERE o.person IS NOT NULL
    ON CONFLICT DO NOTHING)
INSERT INTO ledger.suppression_state (complete_since)
SELECT greatest((SELECT max(o.received_at) FROM opt_outs o WHERE o.person IS NULL),
                (SELECT max(t.received) + interval '1 hour' FROM ledger.tally t WHERE t.kind = 'opt-out'));
CREATE SCHEMA staff;
ALTER TABLE ledger.request
    ADD COLUMN assignee text,
    ADD COLUMN notes bytea[],
    ADD COLUMN last_note_hash bytea,
    ADD COLUMN correction bytea,
    ADD COLUMN correction_hash bytea;
ALTER TABLE ledger.request ALTER COLUMN notes SET STORAGE EXTERNAL, ALTER COLUMN correction SET STORAGE EXTERNAL;
CREATE INDEX request_by_assignee ON ledger.request (assignee, deadline, id) WHERE assignee IS NOT NULL;
ALTER TABLE ledger.request ADD COLUMN recipient bytea;
ALTER TABLE ledger.contact ADD COLUMN mailed boolean NOT NULL DEFAULT false;
CREATE TABLE ledger.notice (
    request uuid NOT NULL,
    letter text NOT NULL CHECK (letter IN ('receipt', 'extension', 'answer')),
    state text NOT NULL DEFAULT 'queued' CHECK (state IN ('queued', 'accepted', 'failed', 'canceled')),
    queued_at timestamptz NOT NULL DEFAULT now(),
    deadline timestamptz NOT NULL,
    due_at timestamptz NOT NULL DEFAULT now(),
    attempts integer NOT NULL DEFAULT 0,
    failure text CHECK (failure ~ '^[a-z-]{1,32}$'),
    reply_code smallint CHECK (reply_code BETWEEN 200 AND 599),
    accepted_at timestamptz,
    extended_to timestamptz,
    extension_reason text CHECK (extension_reason ~ '^[a-z][a-z0-9-]{0,63}$'),
    PRIMARY KEY (request, letter),
    CHECK (num_nonnulls(extended_to, extension_reason) = CASE letter WHEN 'extension' THEN 2 ELSE 0 END)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000,
    autovacuum_vacuum_cost_delay = 10, autovacuum_vacuum_cost_limit = 200
);
CREATE INDEX notice_by_due ON ledger.notice (due_at) WHERE state = 'queued';
CREATE INDEX notice_unsent ON ledger.notice ((letter = 'answer'), deadline, request) WHERE state IN ('queued', 'failed');
CREATE TABLE ledger.appeal (
    request uuid PRIMARY KEY,
    original uuid NOT NULL,
    original_deciders text[] NOT NULL
);
CREATE INDEX appeal_by_original ON ledger.appeal (original);
ALTER TABLE ledger.piece ADD COLUMN file_hash bytea;
CREATE TABLE ledger.partial_erasure (
    request uuid NOT NULL,
    name text NOT NULL,
    hash bytea NOT NULL,
    closed_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX partial_erasure_by_request ON ledger.partial_erasure (request);
INSERT INTO ledger.partial_erasure
SELECT e.request, e.name, e.hash, e.erased_at FROM ledger.erased e
WHERE e.request IN (SELECT s.request FROM ledger.suppression s WHERE s.purposes <> '{}');
ALTER TABLE ledger.request ADD COLUMN confirmed_targets text[];
CREATE INDEX request_with_exception ON ledger.request (id) WHERE confirmed_targets IS NOT NULL;
UPDATE ledger.request r
SET confirmed_targets = ARRAY(SELECT l.target FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = r.id)
WHERE r.id IN (SELECT s.request FROM ledger.step s WHERE s.outcome = 'excepted');
DROP FUNCTION ledger.claim(text,text,boolean,text,integer,double precision);
DROP FUNCTION ledger.step_view(ledger.step);
DROP FUNCTION ledger.tallied(uuid[],timestamp with time zone,timestamp with time zone);
CREATE OR REPLACE FUNCTION ledger.timeline() RETURNS integer
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ('x' || substring(pg_walfile_name(pg_current_wal_insert_lsn()) FOR 8))::bit(32)::integer;
END
$$;
CREATE OR REPLACE FUNCTION ledger.durably() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    -- A commit that wrote no WAL does not wait for standbys, so write a record.
    PERFORM pg_logical_emit_message(true, 'domicile', '');
END
$$;
CREATE OR REPLACE FUNCTION ledger.lanes(targets text[], target_regions text[]) RETURNS integer[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE lanes integer[];
BEGIN
    SELECT array_agg(l.id ORDER BY t.n) INTO lanes
    FROM unnest(targets, target_regions) WITH ORDINALITY AS t (target, regions, n)
    LEFT JOIN ledger.lane l ON l.target = t.target AND l.regions = string_to_array(t.regions, ',') AND l.id > 0;
    IF array_position(lanes, NULL) IS NOT NULL THEN
        INSERT INTO ledger.lane (target, regions, manual)
        SELECT t.target, string_to_array(t.regions, ','), t.regions = '' FROM unnest(targets, target_regions) AS t (target, regions)
        ORDER BY 1, 2
        ON CONFLICT DO NOTHING;
        SELECT array_agg(l.id ORDER BY t.n) INTO lanes
        FROM unnest(targets, target_regions) WITH ORDINALITY AS t (target, regions, n)
        JOIN ledger.lane l ON l.target = t.target AND l.regions = string_to_array(t.regions, ',') AND l.id > 0;
        INSERT INTO ledger.lane (id, target, regions, operation, manual) OVERRIDING SYSTEM VALUE
        SELECT -l.id, l.target, l.regions, 'export', l.manual FROM ledger.lane l WHERE l.id = ANY (lanes) ORDER BY 2, 3
        ON CONFLICT DO NOTHING;
    END IF;
    RETURN lanes;
END
$$;
CREATE OR REPLACE FUNCTION ledger.claim(wanted text, region text, claimed_operation text, who text, most integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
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
    WHERE l.target = wanted AND l.operation = claimed_operation AND NOT l.manual AND (l.regions @> ARRAY[region]
        OR EXISTS (SELECT FROM ledger.target t WHERE t.name = wanted AND t.regions @> ARRAY[region]));
    IF lanes IS NULL THEN
        RETURN;
    ELSIF claimed_operation = 'erase' THEN
        -- See legal_holds.sql.
        PERFORM pg_advisory_xact_lock_shared(hashtext('ledger.legal_hold'));
        IF ledger.block_erasures(wanted) THEN
            RETURN;
        END IF;
    END IF;

    -- First make due steps ready again, so that they are claimed in deadline order. An expired
    -- lease counts as a failure, so that a step that crashes workers becomes visible. The limit
    -- keeps the statement short.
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

    -- Lock the rows first. A second statement then updates them directly by ctid.
    SELECT array_agg(p.ctid) INTO picked
    FROM (SELECT x.ctid FROM unnest(lanes) AS l (id) CROSS JOIN LATERAL (
              SELECT s.ctid, s.deadline, s.received_at, s.request FROM ledger.step s
              WHERE s.lane = l.id AND s.state = 'ready'
              ORDER BY s.deadline, s.received_at, s.request LIMIT most
              FOR UPDATE SKIP LOCKED) x
          ORDER BY x.deadline, x.received_at, x.request LIMIT most) p;
    IF picked IS NULL THEN
        RETURN;
    ELSIF claimed_operation = 'erase' AND ledger.has_legal_holds() THEN
        picked := ledger.enforce_holds(picked, wanted);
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
    -- As a safeguard, never return a step whose queue does not match its request's kind.
    -- `= ANY` leaves the planner only a lookup for each row. With `=`, a plan that was cached while
    -- the table was almost empty scans its whole primary key, also once there is a backlog.
    FROM claimed c JOIN ledger.request r
        ON r.id = ANY (ARRAY[c.request]) AND r.kind = CASE claimed_operation WHEN 'erase' THEN 'deletion' WHEN 'export' THEN 'access'
            WHEN 'correct' THEN 'correction' WHEN 'opt-out' THEN 'opt-out' ELSE r.kind END
    ORDER BY c.deadline, c.received_at, c.request;
END
$$;
CREATE OR REPLACE FUNCTION ledger.doubted(erasure jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN erasure IS NULL THEN '{"erased": [{"unanswered": true}]}'
                -- No data had been found so far, but now that is unknown.
                WHEN erasure -> 'found' = 'false' THEN erasure - 'found'
                ELSE erasure END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.known(s ledger.step, here integer, fearful boolean) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN s.lane < 0 THEN NULL
                WHEN s.timeline = here OR s.attempts = 0 AND (s.timeline = -here OR NOT fearful) THEN s.erasure
                ELSE ledger.doubted(s.erasure) END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.erasure_evidence(s ledger.step) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN s.lane < 0 OR s.state = 'parked' THEN s.erasure
                WHEN s.state = 'leased' THEN ledger.doubted(s.erasure)
                WHEN s.state <> 'done' THEN ledger.known(s, ledger.timeline(), (SELECT NOT l.manual FROM ledger.lane l WHERE l.id = s.lane))
                WHEN s.evidence ? 'erased' THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at', 'attestation', 'attestedBy']
                WHEN s.evidence @> '{"attestation": "done"}'
                    THEN jsonb_build_object('found', true, 'erased', jsonb_build_array(s.evidence - 'found')) END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.held_up(l ledger.lane) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE
        WHEN l.manual THEN NULL
        WHEN l.troubled_until > now() THEN jsonb_build_object('reason', l.trouble, 'detail', l.detail)
        WHEN EXISTS (SELECT FROM ledger.target t WHERE t.name = l.target AND t.since < now() - interval '5 minutes')
            AND NOT EXISTS (SELECT FROM ledger.finding f
                            WHERE f.target = l.target AND f.looked_at > now() - interval '5 minutes')
        THEN jsonb_build_object('reason', 'no-worker', 'detail',
            'no worker has checked this target for five minutes; verify that the workflow''s workers are running in the target''s regions')
        END
$$;
CREATE OR REPLACE FUNCTION ledger.format_step(s ledger.step, l ledger.lane) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN jsonb_strip_nulls(jsonb_build_object(
        'target', l.target,
        'regions', to_jsonb(l.regions),
        'operation', CASE WHEN l.operation NOT IN ('erase', 'export') THEN l.operation END,
        'manual', CASE WHEN s.outcome = 'attested' OR l.manual AND s.state <> 'done' THEN true END,
        'state', s.state,
        'settling', CASE WHEN s.settling THEN true END,
        'attempts', s.attempts,
        'failures', s.failures,
        'last_failure', s.last_failure,
        'detail', s.detail,
        'due_at', s.due_at,
        'retired', CASE WHEN s.state <> 'done' AND ledger.is_retired_lane(l) THEN true END,
        'held_up', CASE WHEN s.state NOT IN ('done', 'parked') THEN ledger.held_up(l) END,
        'outcome', CASE WHEN s.outcome IS NOT NULL THEN
            jsonb_build_object('outcome', s.outcome, 'until', s.until, 'section', s.section) END,
        'finished_at', s.finished_at))
        -- Add the evidence unchanged, including any nulls in it.
        || CASE WHEN s.evidence IS NULL THEN '{}' ELSE jsonb_build_object('evidence', s.evidence) END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.stands(s ledger.step, t ledger.target) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN s.state <> 'done' OR s.outcome IN ('excepted', 'attested') THEN true
                WHEN s.outcome = 'retired' THEN s.evidence ->> 'reason' = 'filed-anew'
                    OR s.evidence ->> 'reason' = 'unresolved' AND coalesce(s.rules = t.rules, true)
                WHEN s.rules IS NULL THEN s.finished_at >= t.ruled_at + interval '2 minutes'
                ELSE s.rules = t.rules END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.lacks(wanted uuid, t ledger.target) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.needs_step(r, t.operations, t.purposes) AND NOT EXISTS (
        SELECT FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
        WHERE s.request = wanted AND l.target = t.name AND l.operation <> 'resolve' AND ledger.stands(s, t))
    FROM ledger.request r WHERE r.id = wanted
$$;
CREATE OR REPLACE FUNCTION ledger.catch_up(ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT ledger.recheck_skipped_targets(ids);
    INSERT INTO ledger.step AS s (request, lane, state, deadline, received_at)
    SELECT r.id, ledger.operation_lane(t.lane, ledger.operation_of(r.kind)),
           CASE WHEN ledger.may_start(r, t.name) THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
    FROM ledger.request r CROSS JOIN ledger.target t
    WHERE r.id = ANY (ids) AND ledger.lacks(r.id, t)
    ON CONFLICT (request, lane) DO UPDATE
    SET (state, due_at) = (
            -- A step that finished under old rules after the change came from a worker that has not
            -- reloaded yet, so delay it. A worker of an earlier release would otherwise repeat the
            -- step until its result counts.
            SELECT CASE WHEN late THEN 'waiting' ELSE excluded.state END,
                   CASE WHEN late AND s.rules IS NULL THEN t.ruled_at + interval '2 minutes'
                        WHEN late THEN now() + interval '10 seconds' END
            FROM ledger.lane l JOIN ledger.target t ON t.name = l.target
            CROSS JOIN LATERAL (SELECT excluded.state = 'ready' AND NOT l.manual AND s.finished_at >= t.ruled_at
                                       AND (s.outcome <> 'retired' OR s.rules IS NOT NULL)) x (late)
            WHERE l.id = s.lane),
        deadline = excluded.deadline, outcome = NULL, until = NULL, section = NULL, evidence = NULL, finished_at = NULL,
        rules = NULL, timeline = excluded.timeline,
        erasure = CASE WHEN s.lane > 0 AND s.evidence ? 'erased'
                       THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at'] END
$$;
CREATE OR REPLACE FUNCTION ledger.end_whole(touched uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    erasing text[] := ARRAY(SELECT t.name FROM ledger.target t WHERE 'erase' = ANY (t.operations) ORDER BY t.name);
    applied uuid[];
    unapplied uuid[];
    late uuid[];
    somebody uuid[];
    exported uuid[];
    nobody uuid[];
    reviewed uuid[];
BEGIN
    SELECT array_agg(x.request) FILTER (WHERE v.verdict = 'late'), array_agg(x.request) FILTER (WHERE v.verdict = 'matched'),
           array_agg(x.request) FILTER (WHERE v.verdict = 'exported'), array_agg(x.request) FILTER (WHERE v.verdict = 'unmatched'),
           array_agg(x.request) FILTER (WHERE v.verdict = 'applied'), array_agg(x.request) FILTER (WHERE v.verdict = 'unapplied')
    INTO late, somebody, exported, nobody, applied, unapplied
    FROM (SELECT s.request, coalesce(array_agg(l.target) FILTER (WHERE ledger.stands(s, t)), '{}') AS targets,
                 -- Evidence without `found` is from an earlier release or follows a lost response,
                 -- so there may have been data. A retired step counts only if an erasure at its
                 -- target was confirmed. Otherwise the other steps decide.
                 bool_or(CASE WHEN s.outcome = 'attested' THEN s.evidence @> '{"found": true}' OR s.evidence ? 'erased'
                              WHEN s.outcome <> 'retired' THEN s.evidence -> 'found' IS DISTINCT FROM 'false'
                              ELSE s.evidence @> '{"found": true}' OR NOT s.evidence @> '{"found": false}'
                                   AND jsonb_path_exists(s.evidence, '$.erased[*] ? (!exists(@.unanswered))') END) AS found,
                 -- Null unless every step was retired.
                 CASE WHEN bool_and(s.outcome = 'retired')
                      THEN array_agg(s.evidence ->> 'reason') FILTER (WHERE s.outcome = 'retired') END AS retired_for,
                 bool_or(s.outcome IN ('exported', 'attested')) AS exported
          FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane LEFT JOIN ledger.target t ON t.name = l.target
          WHERE s.request = ANY (touched) AND (l.operation <> 'resolve' OR s.state <> 'done')
          GROUP BY s.request HAVING bool_and(s.state = 'done')) x
    CROSS JOIN LATERAL (
        SELECT CASE
            WHEN r.state IN ('in-review', 'ready') AND NOT r.held THEN NULL
            WHEN NOT x.targets @> CASE r.kind WHEN 'deletion' THEN erasing ELSE ledger.required_targets(r.id) END THEN 'late'
            WHEN r.state = 'awaiting-approval' THEN NULL
            WHEN r.kind IN ('opt-out', 'correction') THEN CASE
                WHEN x.found OR 'filed-anew' = ANY (x.retired_for)
                    OR r.kind = 'opt-out' AND coalesce('unresolved' = ANY (x.retired_for), true) THEN 'applied' ELSE 'unapplied' END
            WHEN x.found AND x.exported AND r.kind = 'access' THEN 'exported'
            WHEN x.found OR 'filed-anew' = ANY (x.retired_for) OR 'unresolved' <> ALL (x.retired_for) THEN 'matched'
            ELSE 'unmatched' END
        -- OFFSET 0 forces one lookup and one evaluation for each request.
        FROM ledger.request r WHERE r.id = x.request OFFSET 0) v (verdict);
    IF applied IS NOT NULL THEN
        PERFORM ledger.end_requests(applied, 'closed');
    END IF;
    IF unapplied IS NOT NULL THEN
        UPDATE ledger.request SET state = 'in-review' WHERE id = ANY (unapplied);
    END IF;
    IF late IS NOT NULL THEN
        -- A target was added, or its rules changed.
        UPDATE ledger.request SET state = 'open', held = false WHERE id = ANY (late) AND held;
        PERFORM ledger.catch_up(late);
    END IF;
    IF EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        UPDATE ledger.request SET state = 'in-review', held = true WHERE id = ANY (somebody || exported || nobody) AND NOT held;
        RETURN;
    END IF;
    IF somebody IS NOT NULL THEN
        PERFORM ledger.end_requests(somebody, 'closed');
    END IF;
    IF exported IS NOT NULL THEN
        UPDATE ledger.request SET state = 'ready', ready_at = now(), held = false WHERE id = ANY (exported);
    END IF;
    IF nobody IS NOT NULL THEN
        WITH waits AS (
            UPDATE ledger.request r SET state = 'in-review', held = false
            WHERE r.id = ANY (nobody) AND coalesce(r.reviewed, r.channel <> 'registry') RETURNING r.id)
        SELECT coalesce(array_agg(w.id), '{}') INTO reviewed FROM waits w;
        nobody := ARRAY(SELECT n FROM unnest(nobody) n WHERE n <> ALL (reviewed));
        IF nobody <> '{}' THEN
            PERFORM ledger.end_requests(nobody, 'nobody-found');
        END IF;
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION ledger.end_requests(ids uuid[], how text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    partial uuid[];
    incomplete boolean := EXISTS (SELECT FROM ledger.omission);
    tracked boolean := how NOT IN ('withdrawn', 'unreadable') AND EXISTS (SELECT FROM ledger.response_tracking t WHERE t.enabled);
BEGIN
    WITH ended AS (
        INSERT INTO ledger.closed (id, kind, regimes, channel, state, received_at, filed_at, acknowledge_by, answer_by,
                                   extended_to, extension_reason, subject, idempotency, content, purposes, source, steps, response_required)
        SELECT r.id, r.kind, r.regimes, r.channel, CASE how WHEN 'refused' THEN 'withdrawn' ELSE how END, r.received_at, r.filed_at,
               r.acknowledge_by, r.answer_by, r.extended_to, r.extension_reason, r.subject, r.idempotency, r.content, r.purposes, r.source,
               CASE WHEN incomplete THEN ledger.with_omissions(v.steps) ELSE v.steps END,
               tracked AND r.channel <> 'registry' AND NOT v.steps @> '[{"evidence": {"reason": "filed-anew"}}]'
                   -- Otherwise each preference signal that the targets processed would become a task.
                   AND (r.source IS NULL OR v.steps = '[]')
        FROM ledger.request r CROSS JOIN LATERAL (
            SELECT coalesce(jsonb_agg(ledger.format_step(s, l) ORDER BY l.operation <> 'resolve', abs(s.lane)), '[]')
            FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = r.id) v (steps)
        WHERE r.id = ANY (ids)
        RETURNING id, kind = 'deletion' AND (how = 'unreadable' OR steps @?
            '$[*].evidence ? (exists(@.exception) || exists(@.retained) || @.reason == "filed-anew")') AS is_partial)
    SELECT array_agg(e.id) INTO partial FROM ended e WHERE e.is_partial;
    IF partial IS NOT NULL THEN
        INSERT INTO ledger.partial_erasure (request, name, hash)
        SELECT r.id, r.names[i], substring(r.hashes FROM 32 * i - 31 FOR 32)
        FROM ledger.request r CROSS JOIN LATERAL generate_series(1, cardinality(r.names)) i WHERE r.id = ANY (partial);
    END IF;
    IF tracked THEN
        INSERT INTO ledger.contact (request, due_at, expires_at, epoch, wrapped_key, sealed, encrypted_at)
        SELECT r.id, least(r.deadline, now() + ledger.contact_retention()), now() + ledger.contact_retention(),
               r.epoch, r.wrapped_key, r.sealed, coalesce(r.rewrapped_at, r.filed_at)
        FROM ledger.request r JOIN ledger.closed c ON c.id = ANY (ARRAY[r.id]) WHERE r.id = ANY (ids) AND c.response_required;
    END IF;
    IF how IN ('closed', 'nobody-found') THEN
        PERFORM ledger.suppress_retained(ids);
        INSERT INTO ledger.erased (name, hash, request)
        SELECT r.names[i], substring(r.hashes FROM 32 * i - 31 FOR 32), r.id
        FROM ledger.request r CROSS JOIN LATERAL generate_series(1, cardinality(r.names)) i
        WHERE r.id = ANY (ids) AND r.kind = 'deletion'
          -- Skip duplicates: two values of one identifier, which are adjacent, may have the same
          -- hash.
          AND (i = 1 OR r.names[i] <> r.names[i - 1]
               OR position(substring(r.hashes FROM 32 * i - 31 FOR 32) IN substring(r.hashes FOR 32 * i - 32)) = 0);
    END IF;
    IF EXISTS (SELECT FROM ledger.notice n WHERE n.request = ANY (ids)) THEN
        PERFORM ledger.queue_responses(ids, how);
    END IF;
    -- Delete the steps first, because a worker that is storing a chunk holds a lock on its step.
    DELETE FROM ledger.step WHERE request = ANY (ids);
    DELETE FROM ledger.piece WHERE request = ANY (ids);
    DELETE FROM ledger.message WHERE request = ANY (ids);
    DELETE FROM ledger.request WHERE id = ANY (ids);
END
$$;
CREATE OR REPLACE FUNCTION ledger.list_omissions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE changed boolean;
BEGIN
    -- Serialize rebuilds, so that each sees the findings of the others.
    LOCK TABLE ledger.omission IN SHARE ROW EXCLUSIVE MODE;
    WITH left_out AS (
        SELECT DISTINCT ON (f.target, x.name) f.target, x.name, x.one ->> 'detail' AS detail,
               coalesce(a.why, CASE WHEN x.one @> '{"deferrable": true}' AND t.rules = t.rules_before_upgrade THEN
                   '{"reason": "PendingReview", "because": "found by an upgrade of Domicile, and not reviewed yet"}'::jsonb END) AS accepted
        FROM ledger.finding f
        LEFT JOIN ledger.target t ON t.name = f.target
        CROSS JOIN LATERAL (SELECT one, ledger.name_of(one) AS name FROM jsonb_array_elements(f.findings) AS j (one)) x
        -- An acceptance can quote the finding's name, its current text, or the text that earlier
        -- releases gave it.
        LEFT JOIN ledger.acceptance a ON a.target = f.target
            AND a.omission IN (x.name, left(x.one ->> 'detail', 500), x.one ->> 'legacyDetail')
        WHERE x.one ->> 'weight' = 'leaves-out' AND NOT ledger.is_retired(f.target)
        ORDER BY f.target, x.name, a.why IS NULL, x.one ? 'deferrable', x.one ->> 'detail', a.omission),
    gone AS (
        DELETE FROM ledger.omission o
        WHERE NOT EXISTS (SELECT FROM left_out l WHERE l.target = o.target AND l.name = o.name) RETURNING 1),
    come AS (
        INSERT INTO ledger.omission AS o (target, name, detail, accepted) SELECT * FROM left_out
        ON CONFLICT (target, name) DO UPDATE SET detail = excluded.detail, accepted = excluded.accepted
        WHERE (o.detail, o.accepted) IS DISTINCT FROM (excluded.detail, excluded.accepted) RETURNING 1)
    SELECT EXISTS (SELECT FROM gone) OR EXISTS (SELECT FROM come) INTO changed;
    IF changed THEN
        PERFORM ledger.durably();
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION ledger.block_erasures(wanted text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE why text;
BEGIN
    SELECT 'erasures are on hold until the rules cover ' || o.name || ' or the omission is accepted, because an erasure would remove '
           || 'the only link to those rows; see the workflow''s RulesComplete condition'
    INTO why FROM ledger.omission o
    WHERE o.target = wanted AND o.accepted IS NULL AND EXISTS (
        SELECT FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS j (one)
        WHERE f.target = wanted AND j.one ? 'blocksErasure' AND ledger.name_of(j.one) = o.name)
    ORDER BY o.name LIMIT 1;
    IF why IS NULL THEN
        SELECT 'erasures resume within two minutes, once all workers use the changed rules'
        INTO why FROM ledger.target t JOIN ledger.lane l ON l.target = t.name
        WHERE t.name = wanted AND t.ruled_at > now() - interval '2 minutes'
          AND l.trouble = 'rules-leave-out' AND l.troubled_until > t.ruled_at
        LIMIT 1;
    END IF;
    IF why IS NULL THEN
        RETURN false;
    END IF;
    -- Workers poll every second. Rewriting the row each time would be needless WAL.
    UPDATE ledger.lane l SET trouble = 'rules-leave-out', detail = left(why, 500), troubled_until = now() + interval '20 seconds'
    WHERE l.target = wanted AND l.id > 0 AND coalesce(l.troubled_until < now() + interval '10 seconds', true);
    RETURN true;
END
$$;
CREATE OR REPLACE FUNCTION ledger.with_omissions(steps jsonb) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(s.one || CASE WHEN s.one ->> 'state' = 'done' AND NOT s.one ? 'operation' AND o.listed IS NOT NULL
                                            THEN jsonb_build_object('omissions', o.listed) ELSE '{}' END ORDER BY s.n), '[]')
    FROM jsonb_array_elements(steps) WITH ORDINALITY AS s (one, n)
    CROSS JOIN LATERAL (
        -- An accepted omission is listed in every request, but without the advice on fixing it.
        SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'about', o.name, 'accepted', o.accepted, 'detail', CASE WHEN o.accepted IS NULL THEN o.detail END)) ORDER BY o.name)
        FROM ledger.omission o WHERE o.target = s.one ->> 'target') AS o (listed)
$$;
CREATE OR REPLACE FUNCTION ledger.act(wanted uuid, who text, deed jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    more jsonb := deed -> 'details';
    answer text;
BEGIN
    PERFORM ledger.durably();
    IF ledger.reviews_own_decision(wanted, who, deed) THEN
        RETURN 'own';
    END IF;
    answer := CASE deed ->> 'act'
        WHEN 'approve' THEN CASE WHEN ledger.takes_another(wanted, who) THEN 'own' ELSE ledger.approve(wanted) END
        WHEN 'refuse' THEN ledger.refuse(wanted, who, more ->> 'reason', more ->> 'section')
        WHEN 'withdraw' THEN ledger.withdraw(wanted, NULL)
        WHEN 'extend' THEN ledger.extend(wanted, (more ->> 'to')::timestamptz, more ->> 'reason')
        WHEN 'announce-extension' THEN ledger.announce_extension(wanted, (more ->> 'to')::timestamptz, more ->> 'reason')
        WHEN 'retry' THEN ledger.retry(wanted)
        WHEN 'close' THEN ledger.conclude(wanted, who, more ->> 'outcome')
        WHEN 'supersede' THEN ledger.supersede(wanted, who)
        WHEN 'fetch' THEN ledger.fetch(wanted)
        WHEN 'bounce' THEN ledger.record_bounce(wanted, more ->> 'letter')
        WHEN 'letter' THEN ledger.record_letter(wanted, more ->> 'letter')
    END;
    IF answer IS NULL THEN
        RAISE EXCEPTION 'unknown action for a request' USING ERRCODE = 'DR007';
    ELSIF answer = 'changed' THEN
        PERFORM ledger.write_down(wanted, who, deed);
        PERFORM ledger.cancel_notice(wanted, deed);
    END IF;
    RETURN answer;
END
$$;
CREATE OR REPLACE FUNCTION ledger.takes_another(wanted uuid, who text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.request WHERE id = wanted AND state = 'awaiting-approval')
        AND EXISTS (SELECT FROM ledger.record r
                    WHERE r.request = wanted AND r.entry::jsonb @> jsonb_build_object('act', 'file', 'by', who)
                        AND NOT r.entry::jsonb @> '{"details": {"selfApproval": true}}')
$$;
CREATE OR REPLACE FUNCTION ledger.write_down(about uuid, who text, deed jsonb) RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
    INSERT INTO ledger.record (request, entry)
    VALUES (about, jsonb_strip_nulls(deed || jsonb_build_object(
        'at', clock_timestamp(), 'by', who, 'request', about, 'cluster', ledger.client_cluster()))::text)
    RETURNING id
$$;
CREATE OR REPLACE FUNCTION ledger.changes(wanted uuid, since bigint) RETURNS TABLE (id bigint, entry jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.id, r.entry::jsonb FROM ledger.record r
    WHERE r.request = wanted AND r.id > since AND r.entry::jsonb ->> 'act' NOT IN ('assign', 'note', 'fetch', 'look')
        -- Nor are the emails that workers send.
        AND r.entry::jsonb ->> 'by' IS DISTINCT FROM 'Domicile'
$$;
CREATE OR REPLACE FUNCTION ledger.approve(wanted uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE now_is text;
BEGIN
    PERFORM ledger.durably();
    SELECT state INTO now_is FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT state INTO now_is FROM ledger.closed WHERE id = wanted;
        RETURN CASE WHEN now_is IN ('closed', 'nobody-found') THEN 'already' WHEN now_is IS NULL THEN 'unknown'
                    ELSE 'too-late' END;
    ELSIF now_is <> 'awaiting-approval' THEN
        RETURN 'already';
    ELSIF ledger.pending_selection(wanted) IS NOT NULL THEN
        RETURN 'too-late';
    END IF;
    PERFORM ledger.recheck_resolutions(ARRAY[wanted]);
    UPDATE ledger.request r SET state = CASE WHEN ledger.is_executable(r) THEN 'open' ELSE 'in-review' END WHERE r.id = wanted;
    PERFORM ledger.suppress(ARRAY[wanted]);
    PERFORM ledger.advance_requests(ARRAY[wanted]);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.withdraw(wanted uuid, refusal jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    asked text;
    ended text;
    here integer := ledger.timeline();
BEGIN
    PERFORM ledger.durably();
    SELECT kind INTO asked FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT CASE WHEN refusal IS NOT NULL AND decision ->> 'outcome' = 'refused' THEN 'already'
                    WHEN refusal IS NULL AND state = 'withdrawn' AND decision IS NULL THEN 'already'
                    ELSE 'too-late' END INTO ended
        FROM ledger.closed WHERE id = wanted;
        RETURN coalesce(ended, 'unknown');
    END IF;
    -- A claim locks its step but not the request. Locking the steps rules out a concurrent claim.
    PERFORM FROM ledger.step WHERE request = wanted ORDER BY lane FOR UPDATE;
    IF EXISTS (SELECT FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
               WHERE s.request = wanted AND l.operation NOT IN ('export', 'resolve')
                 AND (s.state = 'leased'
                      OR CASE WHEN s.outcome = 'retired' OR s.outcome = 'excepted' AND s.attempts = 0 THEN s.evidence ? 'erased'
                              ELSE s.state = 'done' OR s.settling OR ledger.known(s, here, false) IS NOT NULL END
                         AND coalesce(s.evidence, ledger.known(s, here, false)) -> 'found' IS DISTINCT FROM 'false')) THEN
        RETURN 'too-late';
    END IF;
    -- A withdrawn request has no step outcomes.
    UPDATE ledger.step
    SET state = 'ready', outcome = NULL, until = NULL, section = NULL, evidence = NULL, finished_at = NULL,
        lease = NULL, worker = NULL, due_at = NULL
    WHERE request = wanted AND state IN ('done', 'leased');
    -- A refused correction or opt-out is stored as 'closed', as in earlier releases. That state
    -- admits no unfinished steps.
    DELETE FROM ledger.step WHERE request = wanted AND refusal IS NOT NULL AND asked IN ('correction', 'opt-out');
    PERFORM ledger.end_requests(ARRAY[wanted], CASE WHEN refusal IS NULL THEN 'withdrawn'
                                                    WHEN asked IN ('correction', 'opt-out') THEN 'closed' ELSE 'refused' END);
    UPDATE ledger.closed SET decision = refusal WHERE id = wanted AND refusal IS NOT NULL;
    PERFORM ledger.lift_suppression(wanted, NULL, NULL);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.refuse(wanted uuid, who text, reason text, section text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF reason IS NULL OR reason NOT IN ('not-verifiable', 'not-the-person', 'exempt', 'other') THEN
        RAISE EXCEPTION 'invalid reason for refusing a request' USING ERRCODE = 'DR008';
    END IF;
    RETURN ledger.withdraw(wanted, jsonb_strip_nulls(jsonb_build_object(
        'by', who, 'at', now(), 'outcome', 'refused', 'reason', reason, 'section', section)));
END
$$;
CREATE OR REPLACE FUNCTION ledger.extend(wanted uuid, extended timestamptz, reason text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    former timestamptz;
    first timestamptz;
BEGIN
    PERFORM ledger.durably();
    SELECT extended_to, answer_by INTO former, first FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.closed WHERE id = wanted) THEN 'too-late' ELSE 'unknown' END;
    ELSIF former IS NOT NULL THEN
        RETURN CASE WHEN former = extended THEN 'already' ELSE 'too-late' END;
    ELSIF extended <= first THEN
        RAISE EXCEPTION 'the extended deadline must be later than the original deadline' USING ERRCODE = 'DR002';
    END IF;
    UPDATE ledger.request SET extended_to = extended, extension_reason = reason WHERE id = wanted;
    UPDATE ledger.step SET deadline = extended WHERE request = wanted AND state <> 'done';
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.retry(wanted uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now_is text;
    executable boolean;
    was_held boolean;
    resolves_again boolean;
BEGIN
    PERFORM ledger.durably();
    SELECT r.state, ledger.is_executable(r), r.held INTO now_is, executable, was_held FROM ledger.request r WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.closed WHERE id = wanted) THEN 'too-late' ELSE 'unknown' END;
    ELSIF ledger.has_pending_step(wanted, 'resolve') THEN
        -- A resolution runs in every state, and is retried below.
        NULL;
    ELSIF now_is = 'awaiting-approval' OR NOT executable THEN
        RETURN 'too-late';
    ELSIF now_is = 'in-review' THEN
        UPDATE ledger.request SET state = 'open', held = false WHERE id = wanted;
        -- A repeated lookup keeps the accounts that were found, and detects a recycled address.
        resolves_again := ledger.repeat_lookup(wanted);
        -- The deadline may have been extended in the meantime. Steps that were retired by a
        -- resubmission are retried too: their target still exists, and its rules may no longer need
        -- the missing identifier.
        UPDATE ledger.step s
        SET erasure = CASE WHEN s.lane > 0 AND (s.outcome = 'retired' OR was_held) AND s.evidence ? 'erased'
                           THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at'] END,
            state = CASE l.operation WHEN 'resolve' THEN 'ready' ELSE 'parked' END,
            deadline = r.deadline, failures = 0, last_failure = NULL, detail = NULL, outcome = NULL,
            until = NULL, section = NULL, evidence = NULL, finished_at = NULL, rules = NULL, timeline = ledger.timeline()
        FROM ledger.request r, ledger.lane l WHERE r.id = wanted AND s.request = wanted AND l.id = s.lane
            AND CASE WHEN l.operation = 'resolve' OR s.evidence ->> 'reason' = 'unresolved' THEN resolves_again
                     ELSE s.outcome NOT IN ('retired', 'excepted', 'attested') OR s.evidence ->> 'reason' = 'filed-anew' END;
        PERFORM ledger.advance_requests(ARRAY[wanted]);
        RETURN 'changed';
    END IF;
    UPDATE ledger.step SET state = 'ready', due_at = NULL WHERE request = wanted AND state = 'waiting' AND NOT settling;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'already' END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.conclude(wanted uuid, who text, outcome text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now_is text;
    asked text;
    was_held boolean;
    how text;
BEGIN
    PERFORM ledger.durably();
    IF outcome NOT IN ('done', 'refused', 'nobody-found') THEN
        RAISE EXCEPTION 'invalid outcome for closing a request manually' USING ERRCODE = 'DR006';
    END IF;
    SELECT state, kind, held INTO now_is, asked, was_held FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT CASE WHEN state = 'nobody-found' OR decision IS NOT NULL THEN 'already' ELSE 'too-late' END INTO how
        FROM ledger.closed WHERE id = wanted;
        RETURN coalesce(how, 'unknown');
    ELSIF now_is = 'ready' THEN
        how := 'closed';
    ELSIF now_is <> 'in-review' THEN
        RETURN 'too-late';
    ELSIF asked IN ('correction', 'opt-out') THEN
        IF outcome IS NULL OR outcome <> 'refused' AND ledger.has_pending_step(wanted, 'resolve') THEN
            RETURN 'too-late';
        ELSIF (outcome = 'done' OR outcome = 'nobody-found' AND asked = 'opt-out') AND (
            ledger.has_pending_step(wanted, ledger.operation_of(asked)) OR EXISTS (SELECT FROM ledger.target t WHERE ledger.lacks(wanted, t)))
        THEN
            -- A target has yet to receive the request.
            UPDATE ledger.request r SET state = 'open' WHERE r.id = wanted AND ledger.is_executable(r);
            PERFORM ledger.advance_requests(ARRAY[wanted]);
            RETURN 'too-late';
        END IF;
        DELETE FROM ledger.step s WHERE s.request = wanted AND s.state <> 'done';
        -- The backfill misses an opt-out whose submission was waiting for the migration's lock.
        PERFORM ledger.suppress(ARRAY[wanted]);
        how := CASE outcome WHEN 'nobody-found' THEN 'nobody-found' ELSE 'closed' END;
    ELSIF EXISTS (SELECT FROM ledger.target t WHERE ledger.lacks(wanted, t)) THEN
        UPDATE ledger.request SET state = 'open', held = false WHERE id = wanted;
        PERFORM ledger.catch_up(ARRAY[wanted]);
        RETURN 'too-late';
    ELSIF EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        RETURN 'too-late';
    ELSIF was_held THEN
        -- The request is about to be resumed anyway. Let its steps decide the final state, because
        -- data may have been erased.
        PERFORM ledger.end_whole(ARRAY[wanted]);
        IF NOT EXISTS (SELECT FROM ledger.request WHERE id = wanted) THEN
            RETURN 'already';
        ELSIF EXISTS (SELECT FROM ledger.request WHERE id = wanted AND state <> 'in-review') THEN
            RETURN 'too-late';
        END IF;
        how := 'nobody-found';
    ELSE
        how := 'nobody-found';
    END IF;
    PERFORM ledger.end_requests(ARRAY[wanted], how);
    PERFORM ledger.lift_suppression(wanted, NULL, NULL) WHERE asked = 'opt-out' AND outcome = 'refused';
    UPDATE ledger.closed
    SET decision = jsonb_strip_nulls(jsonb_build_object('by', who, 'at', now(), 'outcome', outcome)),
        -- Delivering the export meets the deadline, even if the closing letter follows later.
        responded_at = CASE WHEN now_is = 'ready' AND EXISTS (
            SELECT FROM ledger.record e WHERE e.request = wanted AND e.entry::jsonb ->> 'act' = 'fetch') THEN now() END
    WHERE id = wanted;
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.supersede(wanted uuid, who text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    failing integer[];
    ended jsonb;
BEGIN
    PERFORM ledger.durably();
    PERFORM FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT steps INTO ended FROM ledger.closed WHERE id = wanted;
        RETURN CASE WHEN ended IS NULL THEN 'unknown' WHEN ended @> '[{"evidence": {"reason": "filed-anew"}}]' THEN 'already'
                    ELSE 'too-late' END;
    END IF;
    SELECT array_agg(s.lane) INTO failing FROM ledger.step s
    WHERE s.request = wanted AND s.state IN ('ready', 'leased', 'waiting') AND s.last_failure = 'identifier' AND NOT s.settling;
    IF failing IS NULL THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.step s WHERE s.request = wanted AND s.evidence ->> 'reason' = 'filed-anew')
                    THEN 'already' ELSE 'too-late' END;
    END IF;
    PERFORM ledger.retire(ARRAY[wanted], failing, 'filed-anew', who);
    PERFORM ledger.release_steps(ARRAY[wanted]);
    PERFORM ledger.end_whole(ARRAY[wanted]);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.contact_retention() RETURNS interval
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT interval '720 hours'
$$;
CREATE OR REPLACE FUNCTION ledger.record_letter(wanted uuid, letter text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF FOUND THEN
        UPDATE ledger.request SET acknowledged_at = now() WHERE id = wanted AND letter = 'receipt' AND acknowledged_at IS NULL;
    ELSIF NOT EXISTS (SELECT FROM ledger.closed WHERE id = wanted) THEN
        RETURN 'unknown';
    ELSIF letter IN ('refusal', 'answer') THEN
        UPDATE ledger.closed SET responded_at = now() WHERE id = wanted AND responded_at IS NULL;
        DELETE FROM ledger.contact WHERE request = wanted;
    END IF;
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION gateway.act_tracked(wanted uuid, who text, deed jsonb) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
    SELECT ledger.act(wanted, who, deed)
$$;
CREATE OR REPLACE FUNCTION worker.track_responses(revision bigint, has_desk boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM ledger.revision r
               WHERE CASE WHEN r.coordinated THEN ledger.is_multi_cluster() ELSE r.revision > track_responses.revision END) THEN
        RETURN;
    ELSIF has_desk THEN
        INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
    ELSE
        DELETE FROM ledger.response_tracking;
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION worker.claim_contacts(most integer)
RETURNS TABLE (request uuid, epoch date, wrapped_key bytea, sealed bytea, today date)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off AS $$
#variable_conflict use_column
DECLARE due uuid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    due := ARRAY(SELECT c.request FROM ledger.contact c WHERE c.rotate_at <= now() ORDER BY c.rotate_at LIMIT most FOR UPDATE SKIP LOCKED);
    DELETE FROM ledger.contact c WHERE c.request = ANY (due) AND c.expires_at <= now();
    RETURN QUERY
    UPDATE ledger.contact c SET rotate_at = now() + interval '10 minutes' WHERE c.request = ANY (due)
    RETURNING c.request, c.epoch, c.wrapped_key, c.sealed, (now() AT TIME ZONE 'UTC')::date;
END
$$;
CREATE OR REPLACE FUNCTION worker.replace_contacts(requests uuid[], epochs date[], wrapped_keys bytea[], sealeds bytea[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    PERFORM ledger.durably();
    UPDATE ledger.contact c
    SET epoch = g.epoch, wrapped_key = g.wrapped_key, sealed = g.sealed, encrypted_at = now(),
        -- A worker that lacks today's key uses yesterday's. The claim's delay then prevents a busy
        -- loop.
        rotate_at = least(greatest((g.epoch + 1)::timestamp AT TIME ZONE 'UTC', c.rotate_at), c.expires_at)
    FROM unnest(requests, epochs, wrapped_keys, sealeds) AS g (request, epoch, wrapped_key, sealed)
    WHERE c.request = g.request;
END
$$;
CREATE OR REPLACE FUNCTION ledger.link() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    head ledger.record;
    fresh ledger.record;
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.record r WHERE r.number IS NULL) THEN
        RETURN;
    END IF;
    -- Only one transaction extends the chain at a time. Actions do not take this lock.
    PERFORM pg_advisory_xact_lock(hashtext('ledger.link'));
    SELECT r.* INTO head FROM ledger.record r WHERE r.number IS NOT NULL ORDER BY r.number DESC LIMIT 1;
    head.number := coalesce(head.number, 0);
    head.hash := coalesce(head.hash, decode(repeat('00', 32), 'hex'));
    FOR fresh IN SELECT r.* FROM ledger.record r WHERE r.number IS NULL ORDER BY r.id LIMIT 10000 LOOP
        fresh.number := head.number + 1;
        fresh.digest := sha256(convert_to(fresh.entry, 'UTF8'));
        fresh.hash := sha256(convert_to(concat_ws(' ', encode(head.hash, 'hex'), ledger.exactly(fresh.at), encode(fresh.digest, 'hex')),
                                        'UTF8'));
        UPDATE ledger.record r SET number = fresh.number, digest = fresh.digest, hash = fresh.hash WHERE r.id = fresh.id;
        head := fresh;
    END LOOP;
END
$$;
CREATE OR REPLACE FUNCTION observer.head(signed bigint) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE newest jsonb;
BEGIN
    PERFORM ledger.link();
    SELECT jsonb_build_object('number', r.number, 'hash', encode(r.hash, 'hex')) INTO newest
    FROM ledger.record r WHERE r.number IS NOT NULL ORDER BY r.number DESC LIMIT 1;
    IF (newest ->> 'number')::bigint <> signed THEN
        -- A failover must not lose what the operator signs, even if another transaction chained it.
        PERFORM ledger.durably();
    END IF;
    RETURN jsonb_strip_nulls(jsonb_build_object('newest', newest, 'signed', (
        SELECT jsonb_build_object('hash', encode(r.hash, 'hex'), 'signature', r.signature, 'signatures', r.signatures)
        FROM ledger.record r WHERE r.number = head.signed)));
END
$$;
CREATE OR REPLACE FUNCTION observer.sign_for_cluster(signed bigint, made jsonb, cluster_name text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    PERFORM ledger.durably();
    UPDATE ledger.record r SET signatures = coalesce(r.signatures, '{}') || jsonb_build_object(cluster_name, made) WHERE r.number = signed;
END
$$;
CREATE OR REPLACE FUNCTION ledger.told(after bigint, most integer) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.link();
    RETURN (
        SELECT coalesce(jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'number', x.number, 'at', ledger.exactly(x.at), 'digest', encode(x.digest, 'hex'), 'hash', encode(x.hash, 'hex'),
            'text', x.entry, 'signature', x.signature, 'signatures', x.signatures)) ORDER BY x.number), '[]')
        FROM (SELECT * FROM ledger.record r WHERE r.number > after ORDER BY r.number LIMIT most) x);
END
$$;
CREATE OR REPLACE FUNCTION gateway.audit_page(after bigint, most integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'entries', ledger.told(after, most),
        'has_cluster_signatures', (SELECT max(r.number) FROM ledger.record r WHERE r.signatures IS NOT NULL) IS NOT NULL)
$$;
CREATE OR REPLACE FUNCTION desk.audit_page(after bigint, most integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.audit_page(after, most)
$$;
CREATE OR REPLACE FUNCTION gateway.submit(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], capabilities jsonb, options jsonb[], actor text, self_approvable uuid[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
    lanes integer[];
    fresh uuid[];
    again uuid[];
    fresh_options jsonb[];
BEGIN
    PERFORM ledger.durably();
    IF coalesce(cardinality(targets), 0) = 0 OR cardinality(targets) <> cardinality(target_regions) THEN
        RAISE EXCEPTION 'a request requires at least one target, and a list of regions for each target' USING ERRCODE = 'DR001';
    END IF;
    lanes := ledger.lanes(targets, target_regions);

    -- Insert in a fixed order to avoid deadlocks between concurrent duplicate submissions.
    WITH inserted AS (
        INSERT INTO ledger.request (id, kind, regimes, channel, state, received_at, acknowledge_by, answer_by, subject,
                                    idempotency, content, epoch, wrapped_key, sealed, names, hashes, reviewed, folded_hashes)
        SELECT g.id, g.kind, string_to_array(g.regimes, ','), g.channel,
               CASE WHEN g.approval THEN 'awaiting-approval' WHEN g.kind IN ('deletion', 'access') THEN 'open' ELSE 'in-review' END,
               g.received, g.acknowledge, g.answer,
               g.subject, g.idempotency, g.content, g.epoch, g.wrapped_key, g.sealed,
               string_to_array(g.names, ','), substring(g.hashes FOR 32 * cardinality(string_to_array(g.names, ','))), g.review,
               CASE WHEN octet_length(g.hashes) > 48 * cardinality(string_to_array(g.names, ',')) THEN ARRAY(
                   SELECT substring(g.hashes FROM generate_series(48 * cardinality(string_to_array(g.names, ',')) + 1,
                                                                  octet_length(g.hashes), 16) FOR 16)) END
        FROM unnest(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies,
                    contents, epochs, wrapped_keys, sealeds, names, hashes, reviews)
             AS g (id, kind, regimes, channel, approval, received, acknowledge, answer, subject, idempotency,
                   content, epoch, wrapped_key, sealed, names, hashes, review)
        ORDER BY g.idempotency, g.id
        ON CONFLICT DO NOTHING
        RETURNING id)
    SELECT coalesce(array_agg(id), '{}') INTO fresh FROM inserted;

    -- Closed requests are in another table. Check it only now, with a new snapshot: a transaction
    -- that was moving a duplicate there must have committed before the insert above could succeed.
    -- Unlike EXISTS, these subqueries cannot be planned as a scan of all closed requests.
    SELECT array_agg(r.id) INTO again FROM ledger.request r
    WHERE r.id = ANY (fresh)
      AND (r.id = (SELECT c.id FROM ledger.closed c WHERE c.id >= r.id ORDER BY c.id LIMIT 1)
           OR r.idempotency = (SELECT c.idempotency FROM ledger.closed c WHERE c.idempotency >= r.idempotency
                               ORDER BY c.idempotency LIMIT 1));
    IF again IS NOT NULL THEN
        DELETE FROM ledger.request WHERE id = ANY (again);
        fresh := ARRAY(SELECT f FROM unnest(fresh) f WHERE f <> ALL (again));
    END IF;

    INSERT INTO ledger.mention (request, person)
    SELECT DISTINCT g.id, CASE WHEN octet_length(g.hashes) > 32 * n.n THEN substring(g.hashes FROM 32 * n.n + 16 * i - 15 FOR 16)
                               ELSE substring(g.hashes FROM 32 * i - 31 FOR 16) END
    FROM unnest(ids, names, hashes) AS g (id, names, hashes)
    CROSS JOIN LATERAL (SELECT cardinality(string_to_array(g.names, ','))) n (n) CROSS JOIN LATERAL generate_series(1, n.n) i
    WHERE cardinality(fresh) = cardinality(ids) OR g.id = ANY (fresh);

    IF cardinality(array_remove(messages, NULL)) > 0 THEN
        INSERT INTO ledger.message (request, sealed)
        SELECT g.id, g.message FROM unnest(ids, messages) AS g (id, message)
        WHERE g.message IS NOT NULL AND g.id = ANY (fresh)
        ON CONFLICT DO NOTHING;
    END IF;

    IF self_approvable IS NOT NULL THEN
        PERFORM ledger.write_down(f.id, actor, CASE WHEN f.id = ANY (self_approvable)
            THEN '{"act": "file", "details": {"selfApproval": true}}'::jsonb ELSE '{"act": "file"}' END)
        FROM unnest(fresh) f (id) ORDER BY array_position(ids, f.id);
    END IF;

    IF capabilities IS NULL AND options IS NULL AND 'opt-out' <> ALL (kinds) AND NOT ledger.has_legal_holds() THEN
        -- Equivalent to ledger.create_steps, without its function calls for each step.
        INSERT INTO ledger.step (request, lane, state, deadline, received_at)
        SELECT r.id, CASE r.kind WHEN 'access' THEN -l ELSE l END, CASE r.state WHEN 'open' THEN 'ready' ELSE 'parked' END, r.deadline,
               r.received_at
        FROM ledger.request r CROSS JOIN unnest(lanes) l WHERE r.id = ANY (fresh) AND r.kind IN ('deletion', 'access');
    ELSE
        fresh_options := ARRAY(SELECT options[array_position(ids, f.id)] FROM unnest(fresh) f (id));
        PERFORM ledger.create_steps(fresh, fresh_options, targets, lanes, capabilities);
        PERFORM ledger.apply_options(fresh, fresh_options);
    END IF;

    IF cardinality(fresh) = cardinality(ids) THEN
        RETURN QUERY SELECT g.n::integer, 'new', g.id FROM unnest(ids) WITH ORDINALITY AS g (id, n);
        RETURN;
    END IF;
    -- Duplicates are rare, so plan this lookup for the current table sizes.
    SET LOCAL plan_cache_mode = force_custom_plan;
    RETURN QUERY
    SELECT g.n::integer,
           CASE WHEN g.id = ANY (fresh) AND g.n = array_position(ids, g.id) THEN 'new'
                WHEN f.content = g.content THEN 'same'
                WHEN f.content IS NOT NULL THEN 'conflict'
                ELSE 'unknown' END,
           coalesce(f.id, g.id)
    FROM unnest(ids, idempotencies, contents) WITH ORDINALITY AS g (id, idempotency, content, n)
    LEFT JOIN LATERAL (
        SELECT x.id, x.content FROM (
            SELECT 1 AS rank, r.id, r.content FROM ledger.request r WHERE r.idempotency = g.idempotency
            UNION ALL SELECT 2, c.id, c.content FROM ledger.closed c WHERE c.idempotency = g.idempotency
            UNION ALL SELECT 3, r.id, r.content FROM ledger.request r WHERE r.id = g.id
            UNION ALL SELECT 4, c.id, c.content FROM ledger.closed c WHERE c.id = g.id) x
        ORDER BY x.rank LIMIT 1) f ON true;
END
$$;
CREATE OR REPLACE FUNCTION gateway.retire(wanted text, reason text, who text, most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    lanes integer[] := ARRAY(SELECT l.id FROM ledger.lane l WHERE l.target = wanted AND ledger.is_retired_lane(l));
    left_over uuid[];
BEGIN
    PERFORM ledger.durably();
    IF lanes = '{}' AND NOT ledger.is_retired(wanted) THEN
        RETURN -1;
    END IF;
    SELECT array_agg(x.request) INTO left_over FROM (
        SELECT s.request FROM ledger.step s WHERE s.lane = ANY (lanes) AND s.state = 'ready'
        UNION SELECT s.request FROM ledger.step s WHERE s.lane = ANY (lanes) AND s.state IN ('leased', 'waiting')
        UNION SELECT s.request FROM ledger.step s WHERE s.lane = ANY (lanes) AND s.state = 'parked'
        LIMIT most) x;
    IF left_over IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM FROM ledger.request WHERE id = ANY (left_over) ORDER BY id FOR UPDATE;
    PERFORM ledger.retire(left_over, lanes, reason, who);
    PERFORM ledger.suppress(left_over);
    PERFORM ledger.release_steps(left_over);
    PERFORM ledger.end_whole(left_over);
    PERFORM ledger.write_down(NULL, who, jsonb_build_object('act', 'retire', 'details', jsonb_build_object(
        'target', wanted, 'reason', reason, 'requests', cardinality(left_over))));
    RETURN cardinality(left_over);
END
$$;
CREATE OR REPLACE FUNCTION gateway.view(wanted uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state,
        'received_at', r.received_at, 'acknowledge_by', r.acknowledge_by, 'answer_by', r.answer_by,
        'extended_to', r.extended_to, 'extension_reason', r.extension_reason, 'fetch_by', ledger.fetch_by(r),
        'assignee', r.assignee, 'note_count', cardinality(r.notes),
        'waiting_for', ledger.waiting_for(r), 'purposes', ledger.purposes_of(r.kind, r.purposes), 'source', r.source,
        'appeal', ledger.appeal_view(r.id),
        'notices', CASE WHEN r.recipient IS NOT NULL THEN ledger.format_notices(r.id) END,
        'held', CASE WHEN r.held THEN true END))
        || jsonb_build_object('steps', ledger.rename_new_outcomes(ledger.with_omissions(
            (SELECT jsonb_agg(ledger.format_step(s, l) ORDER BY l.operation <> 'resolve', abs(s.lane))
             FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = r.id))))
    FROM ledger.request r WHERE r.id = wanted
    UNION ALL
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'acknowledge_by', c.acknowledge_by, 'answer_by', c.answer_by,
        'extended_to', c.extended_to, 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
        'notices', ledger.format_notices(c.id),
        'appeal', ledger.appeal_view(c.id),
        'purposes', ledger.purposes_of(c.kind, c.purposes), 'source', c.source, 'decision', c.decision))
        || jsonb_build_object('steps', ledger.rename_new_outcomes(c.steps))
    FROM ledger.closed c WHERE c.id = wanted
$$;
CREATE OR REPLACE FUNCTION gateway.archive(wanted uuid) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.ready_at,
           (SELECT jsonb_agg(jsonb_build_object(
                'target', l.target, 'lane', s.lane, 'evidence', s.evidence, 'exported_at', s.finished_at,
                'pieces', (SELECT count(*) FROM ledger.piece p WHERE p.request = s.request AND p.lane = s.lane))
                ORDER BY l.target, s.lane)
            FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = r.id AND s.outcome IN ('exported', 'attested'))
    FROM ledger.request r WHERE r.id = wanted AND r.state = 'ready' AND ledger.fetch_by(r) >= now()
$$;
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
CREATE OR REPLACE FUNCTION ledger.desk_entry(r ledger.request) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state, 'held', r.held,
        'received_at', r.received_at, 'assignee', r.assignee, 'deadline', r.deadline, 'extended', r.extended_to IS NOT NULL)
$$;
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
CREATE OR REPLACE FUNCTION ledger.count_open(states text[], due_from timestamptz, due_before timestamptz, enough integer) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
    SELECT count(*) FROM (
        SELECT FROM unnest(states) AS t (state) CROSS JOIN LATERAL (
            SELECT FROM ledger.request r WHERE r.state = t.state AND r.deadline >= due_from AND r.deadline < due_before
            ORDER BY r.deadline, r.id LIMIT enough) x
        LIMIT enough) y
$$;
CREATE OR REPLACE FUNCTION ledger.first_id_at(moment timestamptz) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT rpad(lpad(to_hex((extract(epoch FROM moment) * 1000)::bigint), 12, '0'), 32, '0')::uuid
$$;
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
CREATE OR REPLACE FUNCTION desk.stopped() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(x.who ORDER BY x.who), '{}') FROM (
        SELECT r.entry::jsonb ->> 'by' AS who FROM ledger.record r
        WHERE r.entry::jsonb ->> 'act' = 'look' AND r.at > now() - interval '1 hour' GROUP BY 1 HAVING count(*) >= 500
        -- OFFSET 0 makes the check below run once per user, not once per access.
        OFFSET 0) x
    WHERE ledger.has_seen_many(x.who)
$$;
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
CREATE OR REPLACE FUNCTION desk.person(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, sealed bytea, message bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.sealed, m.sealed
    FROM ledger.request r LEFT JOIN ledger.message m ON m.request = r.id WHERE r.id = ledger.admitted(ticket, 'look')
    UNION ALL
    SELECT c.epoch, c.wrapped_key, c.sealed, NULL
    FROM ledger.contact c WHERE c.request = ledger.admitted(ticket, 'look') AND c.expires_at > now() AND c.epoch IS NOT NULL
$$;
CREATE OR REPLACE FUNCTION desk.pieces(wanted uuid, part integer, first integer, most integer) RETURNS TABLE (number integer, sealed bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.pieces(wanted, part, first, most)
    WHERE EXISTS (SELECT FROM ledger.record e WHERE e.request = wanted AND e.entry::jsonb ->> 'act' = 'fetch'
                      AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned())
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
CREATE OR REPLACE FUNCTION ledger.tallied(wanted uuid[], begins timestamptz, ends timestamptz)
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
            SELECT * FROM ledger.closed q WHERE q.id = ANY (wanted)
            UNION ALL
            SELECT * FROM ledger.closed q WHERE wanted IS NULL AND q.received_at >= begins AND q.received_at < ends) x
        CROSS JOIN LATERAL (SELECT CASE WHEN x.response_required THEN x.responded_at ELSE x.closed_at END) a (answered_at)
        -- OFFSET 0 makes `answer` be computed once per row, however often it is referenced.
        OFFSET 0) c
$$;
CREATE OR REPLACE FUNCTION desk.figures(laws text[], begins timestamptz[], ends timestamptz[]) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH
    years AS MATERIALIZED (SELECT * FROM unnest(laws, begins, ends) AS y (law, begins, ends)),
    span AS MATERIALIZED (SELECT min(y.begins) AS begins, max(y.ends) AS ends FROM years y),
    counted AS (
        SELECT t.received, t.kind, t.regimes, t.answer, t.reason, t.grounds, t.days, t.late, 1 AS n, t.answered, t.extended
        FROM span s CROSS JOIN LATERAL ledger.tallied(NULL, s.begins, s.ends) t
        UNION ALL
        SELECT t.received, t.kind, t.regimes, t.answer, t.reason, t.grounds, t.days, t.late, t.n,
               -- Rows from earlier releases have only `days`, which gives the latest possible hour.
               coalesce(t.answered, t.received + make_interval(hours => 24 * t.days)), coalesce(t.extended, false)
        FROM ledger.tally t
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
CREATE OR REPLACE FUNCTION ledger.registered(wanted uuid[]) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(x.entry || jsonb_build_object(
        'appeal_of', (SELECT p.original FROM ledger.appeal p WHERE p.request = x.id))) ORDER BY x.id), '[]') FROM (
        SELECT r.id, jsonb_build_object(
            'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'received_at', r.received_at,
            'deadline', r.deadline, 'extension_reason', r.extension_reason, 'answer', 'open', 'late', r.deadline < now(),
            'systems', (SELECT coalesce(jsonb_agg(l.target ORDER BY l.target), '[]')
                        FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
                        WHERE s.request = r.id AND s.outcome <> 'retired' AND l.operation <> 'resolve')) AS entry
        FROM ledger.request r WHERE r.id = ANY (wanted)
        UNION ALL
        SELECT c.id, jsonb_build_object(
            'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'received_at', c.received_at,
            'deadline', coalesce(c.extended_to, c.answer_by), 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
            'responded_at', c.responded_at,
            'answer', t.answer, 'reason', t.reason, 'grounds', to_jsonb(t.grounds), 'days', t.days, 'late', t.late,
            'systems', jsonb_path_query_array(c.steps, '$[*] ? (@.outcome.outcome != "retired" && !(@.operation == "resolve")).target'))
        FROM ledger.tallied(wanted, NULL, NULL) t JOIN ledger.closed c ON c.id = t.id) x
$$;
CREATE OR REPLACE FUNCTION worker.claim(wanted text, region text, who text, most integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT * FROM ledger.claim(wanted, region, 'erase', who, most, seconds);
END
$$;
CREATE OR REPLACE FUNCTION worker.claim_export(wanted text, region text, who text, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT * FROM ledger.claim(wanted, region, 'export', who, 1, seconds);
END
$$;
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
            due_at = CASE WHEN g.how IN ('retry', 'settle') THEN now() + make_interval(secs => g.seconds) END,
            settling = CASE g.how WHEN 'settle' THEN true WHEN 'release' THEN s.settling ELSE false END,
            attempts = s.attempts - CASE g.how WHEN 'release' THEN 1 ELSE 0 END,
            failures = s.failures + CASE g.how WHEN 'retry' THEN 1 ELSE 0 END,
            last_failure = CASE g.how WHEN 'retry' THEN g.reason ELSE s.last_failure END,
            detail = CASE g.how WHEN 'retry' THEN left(g.detail, 500) ELSE s.detail END,
            outcome = CASE g.how WHEN 'done' THEN g.outcome END,
            until = CASE g.how WHEN 'done' THEN g.until END,
            section = CASE g.how WHEN 'done' THEN g.section END,
            evidence = CASE g.how WHEN 'done' THEN g.evidence END,
            erasure = CASE g.how WHEN 'done' THEN NULL ELSE coalesce(g.evidence, s.erasure) END,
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
CREATE OR REPLACE FUNCTION worker.sample_load(OUT writers bigint, OUT max_steps bigint)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    SELECT sum(a.backend_xid::text::bigint) INTO writers
    FROM pg_stat_get_activity(NULL) a JOIN pg_roles r ON r.oid = a.usesysid
    WHERE a.backend_xid IS NOT NULL AND NOT r.rolsuper AND r.rolname !~ '^rights-.*-(worker|observer)$';
    max_steps := pg_relation_size('ledger.step') / 80;
END
$$;
CREATE OR REPLACE FUNCTION observer.census() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET max_parallel_workers_per_gather = 0 AS $$
    WITH RECURSIVE
    epochs AS (
        (SELECT epoch FROM ledger.request ORDER BY epoch LIMIT 1)
        UNION ALL
        SELECT (SELECT r.epoch FROM ledger.request r WHERE r.epoch > e.epoch ORDER BY r.epoch LIMIT 1)
        FROM epochs e WHERE e.epoch IS NOT NULL),
    contact_epochs AS (
        (SELECT epoch FROM ledger.contact ORDER BY epoch LIMIT 1)
        UNION ALL
        SELECT (SELECT c.epoch FROM ledger.contact c WHERE c.epoch > e.epoch ORDER BY c.epoch LIMIT 1)
        FROM contact_epochs e WHERE e.epoch IS NOT NULL),
    -- The subqueries compute each time once, instead of for each row.
    requests AS (
        SELECT r.state, count(*) AS n, min(r.deadline) AS nearest,
               count(*) FILTER (WHERE r.deadline < now()) AS overdue,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '1 day')) AS day,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '7 days')) AS week,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '30 days')) AS month
        -- The condition is always true, and lets the query use the index request_by_deadline.
        FROM ledger.request r WHERE r.state <> '' GROUP BY r.state),
    steps AS (
        SELECT s.lane,
               count(*) FILTER (WHERE s.state = 'parked') AS parked,
               count(*) FILTER (WHERE s.state = 'ready') AS ready,
               count(*) FILTER (WHERE s.state = 'leased') AS leased,
               count(*) FILTER (WHERE s.state = 'waiting' AND NOT s.settling) AS waiting,
               count(*) FILTER (WHERE s.state = 'waiting' AND s.settling) AS settling,
               count(*) FILTER (WHERE s.state = 'done') AS done,
               count(*) FILTER (WHERE s.state NOT IN ('done', 'parked')) AS begun,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling) AS failing,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling
                                AND now() > s.deadline - 0.2 * (s.deadline - s.received_at)) AS raised,
               count(*) FILTER (WHERE s.state <> 'done' AND s.deadline < now()) AS overdue,
               min(s.deadline) FILTER (WHERE s.state <> 'done') AS nearest,
               min(s.received_at) FILTER (WHERE s.state <> 'done') AS oldest,
               -- One failure, as an example.
               max(ARRAY[s.last_failure, s.detail])
                   FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling AND s.detail IS NOT NULL) AS example
        FROM ledger.step s GROUP BY s.lane)
    SELECT jsonb_build_object(
        'at', now(),
        -- True if no stored data depends on the workflow's keys.
        'empty', NOT EXISTS (SELECT FROM ledger.request) AND NOT EXISTS (SELECT FROM ledger.closed)
            AND NOT EXISTS (SELECT FROM ledger.erased) AND NOT EXISTS (SELECT FROM ledger.suppression) AND NOT ledger.has_legal_holds(),
        'requests', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'state', q.state, 'count', q.n, 'nearest_deadline', q.nearest, 'overdue', q.overdue,
            'within_day', q.day, 'within_week', q.week, 'within_month', q.month))) FROM requests q), '[]'),
        'others', coalesce((SELECT jsonb_agg(jsonb_build_object(
            'kind', o.kind, 'state', o.state, 'count', o.n, 'overdue', o.overdue) ORDER BY o.kind, o.state)
            FROM (SELECT r.kind, r.state, count(*) AS n, count(*) FILTER (WHERE r.deadline < now()) AS overdue
                  FROM ledger.request r WHERE r.kind <> 'deletion' GROUP BY 1, 2) o), '[]'),
        'ended', ledger.ended_today(),
        'steps', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'target', l.target, 'regions', to_jsonb(l.regions), 'exports', CASE l.operation WHEN 'export' THEN true END,
            'operation', CASE WHEN l.operation NOT IN ('erase', 'export') THEN l.operation END, 'manual', nullif(l.manual, false),
            'parked', t.parked, 'ready', t.ready, 'leased', t.leased,
            'waiting', t.waiting, 'settling', t.settling, 'done', t.done,
            'failing', CASE WHEN h.held_up IS NOT NULL THEN t.begun ELSE t.failing END,
            'raised', t.raised, 'overdue', t.overdue, 'nearest_deadline', t.nearest, 'oldest_received', t.oldest,
            'retired', CASE WHEN t.parked + t.begun > 0 AND ledger.is_retired_lane(l) THEN true END,
            'last_failure', CASE WHEN t.example IS NOT NULL THEN
                jsonb_build_object('reason', t.example[1], 'detail', t.example[2]) END,
            'held_up', CASE WHEN t.begun > 0 THEN h.held_up END)) ORDER BY l.target, l.id < 0, l.id)
            FROM steps t JOIN ledger.lane l ON l.id = t.lane CROSS JOIN LATERAL ledger.held_up(l) AS h (held_up)), '[]'),
        'findings', coalesce((SELECT jsonb_agg(jsonb_build_object('target', f.target, 'region', f.region) || x.one
                                               ORDER BY f.target, f.region)
            FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS x (one)
            WHERE NOT ledger.is_retired(f.target)), '[]'),
        -- An expired contact does not count, so its key is destroyed even if no worker runs to
        -- delete the row.
        'epochs', coalesce((SELECT jsonb_agg(e.epoch ORDER BY e.epoch)
            FROM (SELECT epoch FROM epochs UNION SELECT epoch FROM ledger.legal_hold UNION SELECT k.epoch FROM contact_epochs k
                  WHERE (SELECT c.expires_at FROM ledger.contact c WHERE c.epoch = k.epoch ORDER BY c.expires_at DESC LIMIT 1) > now()) e
            WHERE e.epoch IS NOT NULL), '[]'))
$$;
CREATE OR REPLACE FUNCTION observer.demand() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off SET max_parallel_workers_per_gather = 0 AS $$
    WITH
    -- Deadline buckets: overdue, due within a minute, and then buckets that each grow by 5%.
    borders AS MATERIALIZED (
        SELECT now() || array_agg(now() + make_interval(secs => 60 * power(1.05::double precision, n)) ORDER BY n) AS at
        FROM generate_series(0, 280) n),
    -- Workers publish the target list. Requests submitted since the last publication count for
    -- any target, because the target may be new and would otherwise never get a worker. A request
    -- ID starts with its submission time in milliseconds, by a gateway's clock.
    retired AS MATERIALIZED (
        SELECT coalesce(array_agg(l.id), '{}') AS lanes,
               (SELECT rpad(lpad(to_hex((extract(epoch FROM r.at - interval '1 minute') * 1000)::bigint), 12, '0'), 32, '0')::uuid
                -- The list that operators publish is always current.
                FROM (SELECT CASE WHEN coordinated AND ledger.is_multi_cluster() THEN now() ELSE said_at END FROM ledger.revision) r (at)) AS since
        FROM ledger.lane l WHERE ledger.is_retired_lane(l)),
    counted AS MATERIALIZED (
        SELECT s.lane, width_bucket(s.deadline, (SELECT b.at FROM borders b)) AS together, min(s.deadline) AS by, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting')
            AND (s.lane <> ALL ((SELECT r.lanes FROM retired r)::integer[]) OR s.request >= (SELECT r.since FROM retired r))
        GROUP BY 1, 2),
    held AS MATERIALIZED (
        SELECT s.lane, s.worker, count(*) AS steps
        FROM ledger.step s WHERE s.state = 'leased' AND s.due_at > now() GROUP BY 1, 2),
    fresh AS (
        SELECT s.lane, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting') AND s.request >= (
            SELECT rpad(lpad(to_hex((extract(epoch FROM now() - interval '1 minute') * 1000)::bigint), 12, '0'), 32, '0')::uuid)
        GROUP BY 1),
    -- A target that has moved still has steps under its former regions, which the workers in its
    -- current regions process. More workers do not help a failing target, but they do help one that
    -- no worker has checked, so only the former counts as held up.
    lanes AS MATERIALIZED (
        SELECT l.id, l.target || CASE l.operation WHEN 'erase' THEN '' WHEN 'export' THEN '/exports' ELSE '/' || l.operation END AS target,
               coalesce(nullif(t.regions, '{}'), l.regions) AS regions, coalesce(l.troubled_until > now(), false) AS held_up
        FROM ledger.lane l LEFT JOIN ledger.target t ON t.name = l.target WHERE NOT l.manual),
    due AS (
        SELECT x.target, x.regions, sum(x.steps) AS steps,
               jsonb_agg(jsonb_build_array(extract(epoch FROM x.by), x.steps) ORDER BY x.by) AS list
        FROM (SELECT l.target, l.regions, min(c.by) AS by, sum(c.steps) AS steps
              FROM lanes l JOIN counted c ON c.lane = l.id GROUP BY l.target, l.regions, c.together) x
        GROUP BY 1, 2),
    paces AS (
        SELECT p.target, sum(p.spent * f.kept) / sum(p.weight * f.kept) AS step, max(p.longest) AS longest,
               round(sum(p.fresh * ledger.faded(p.said_at, 42)))::bigint AS fresh
        FROM ledger.pace p CROSS JOIN LATERAL (SELECT ledger.faded(p.said_at, 600)) f (kept) GROUP BY 1),
    work AS (
        SELECT l.target, l.regions, bool_or(l.held_up) AS held_up, coalesce(sum(h.steps), 0) AS leased,
               coalesce(sum(f.steps), 0) AS fresh
        FROM lanes l
        LEFT JOIN (SELECT lane, sum(steps) AS steps FROM held GROUP BY 1) h ON h.lane = l.id
        LEFT JOIN fresh f ON f.lane = l.id
        GROUP BY 1, 2)
    SELECT jsonb_build_object(
        'at', extract(epoch FROM now()),
        -- Identifies the ledger. A recreated ledger gets a different value.
        'ledger', (SELECT d.oid::text FROM pg_database d WHERE d.datname = current_database())
            || '-' || (SELECT extract(epoch FROM min(v.applied_at))::bigint FROM ledger.schema_version v),
        'timeline', ledger.timeline(),
        -- Counted independently of the list, so that the caller can detect an incomplete list.
        'steps', (SELECT coalesce(sum(c.steps), 0) FROM counted c JOIN lanes l ON l.id = c.lane),
        'lanes', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'target', w.target, 'regions', to_jsonb(w.regions), 'due', coalesce(d.list, '[]'), 'leased', w.leased,
            'fresh', w.fresh + coalesce(p.fresh, 0), 'held_up', w.held_up,
            'pace', CASE WHEN p.step IS NOT NULL THEN jsonb_build_object('step', p.step, 'longest', p.longest) END))
            ORDER BY w.target, w.regions)
            FROM work w LEFT JOIN due d USING (target, regions) LEFT JOIN paces p USING (target)
            WHERE d.steps > 0 OR p.fresh > 0
                AND EXISTS (SELECT FROM ledger.target t WHERE t.name = split_part(w.target, '/', 1))), '[]'),
        'busy', coalesce((SELECT jsonb_agg(DISTINCT h.worker) FROM held h), '[]'),
        -- The connection slots available to workers: all except those that other roles use and
        -- those reserved for superusers, subject to the database's own limit. For other roles'
        -- sessions, the owner can see only the role and the database.
        'room', (SELECT greatest(0, least(
                current_setting('max_connections')::integer
                    - current_setting('superuser_reserved_connections')::integer - count(*),
                (SELECT d.datconnlimit FROM pg_database d WHERE d.datname = current_database() AND d.datconnlimit >= 0)
                    - count(*) FILTER (WHERE a.datname = current_database())))
            FROM pg_stat_activity a WHERE a.datid IS NOT NULL AND a.usesysid IS NOT NULL
                AND a.usename IS DISTINCT FROM regexp_replace(session_user, '-(observer|gateway)$', '-worker')))
$$;
CREATE OR REPLACE FUNCTION ledger.client_cluster() RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT nullif(current_setting('domicile.cluster', true), '')
$$;
CREATE OR REPLACE FUNCTION ledger.require_operator() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_user NOT LIKE '%-observer' THEN
        RAISE EXCEPTION 'only the operator may call this function' USING ERRCODE = 'insufficient_privilege';
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION observer.pin_keys(fingerprints jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    PERFORM ledger.durably();
    INSERT INTO ledger.key_pin (name, fingerprint)
    SELECT f.key, decode(f.value, 'hex') FROM jsonb_each_text(fingerprints) f ORDER BY 1
    ON CONFLICT (name) DO UPDATE SET fingerprint = excluded.fingerprint;
END
$$;
CREATE OR REPLACE FUNCTION observer.are_keys_pinned(fingerprints jsonb) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT EXISTS (SELECT FROM jsonb_each_text(fingerprints) f LEFT JOIN ledger.key_pin p ON p.name = f.key
                       WHERE p.fingerprint IS DISTINCT FROM decode(f.value, 'hex'))
$$;
CREATE OR REPLACE FUNCTION shared.require_pinned_keys(fingerprints bytea[]) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.key_pin) THEN
        RETURN true;
    ELSIF ledger.client_cluster() IS NOT NULL
        AND NOT fingerprints <@ ARRAY(SELECT p.fingerprint FROM ledger.key_pin p WHERE p.fingerprint = ANY (fingerprints)) THEN
        RAISE EXCEPTION 'an encryption key is not pinned' USING ERRCODE = 'DR009';
    END IF;
    RETURN true;
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_multi_cluster() RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_database d WHERE d.datname = 'domicile-coordination')
$$;
CREATE OR REPLACE FUNCTION observer.adopt(
    revision bigint, names text[], target_regions text[], digests text[], accepted jsonb, has_desk boolean, keep_others boolean)
RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE stored bigint := (SELECT r.revision FROM ledger.revision r WHERE r.coordinated);
BEGIN
    PERFORM ledger.require_operator();
    IF NOT ledger.is_multi_cluster() THEN
        -- The caller's cluster was removed, so its targets are stale.
        RAISE EXCEPTION 'the store has only one cluster' USING ERRCODE = 'DR010';
    ELSIF stored >= adopt.revision THEN
        RETURN stored;
    END IF;
    -- The workers' functions act only while the flag is clear. The row stays locked meanwhile.
    INSERT INTO ledger.revision AS r (revision) VALUES (adopt.revision)
    ON CONFLICT (one) DO UPDATE SET revision = excluded.revision, coordinated = false
    WHERE NOT r.coordinated OR r.revision < excluded.revision;
    IF FOUND THEN
        SELECT names || array_agg(t.name), target_regions || array_agg(array_to_string(t.regions, ',')), digests || array_agg(t.rules)
        INTO names, target_regions, digests FROM ledger.target t WHERE keep_others AND t.name <> ALL (names);
        -- A cluster that has yet to declare the workflow may have a desk, or accept other omissions.
        IF has_desk OR NOT keep_others THEN
            PERFORM worker.track_responses(adopt.revision, has_desk);
        END IF;
        PERFORM worker.adopt(adopt.revision, names, target_regions, digests);
        IF NOT keep_others THEN
            PERFORM worker.accept(adopt.revision, accepted);
        END IF;
        UPDATE ledger.revision SET coordinated = true;
    END IF;
    RETURN (SELECT r.revision FROM ledger.revision r);
END
$$;
CREATE OR REPLACE FUNCTION observer.rules_digests() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(t.name, t.rules), '{}') FROM ledger.target t WHERE t.rules IS NOT NULL
$$;
CREATE OR REPLACE FUNCTION ledger.operation_of(kind text) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE kind WHEN 'deletion' THEN 'erase' WHEN 'access' THEN 'export' WHEN 'correction' THEN 'correct' ELSE kind END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.purposes_of(kind text, stored text[]) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE kind WHEN 'opt-out' THEN coalesce(stored, '{sale,advertising}') END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.needs_step(r ledger.request, operations text[], purposes text[]) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ledger.operation_of(r.kind) = ANY (operations)
        AND (r.kind <> 'opt-out' OR purposes && ledger.purposes_of(r.kind, r.purposes));
END
$$;
CREATE OR REPLACE FUNCTION ledger.required_targets(request_id uuid) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE r ledger.request := (SELECT q FROM ledger.request q WHERE q.id = request_id);
BEGIN
    RETURN ARRAY(SELECT t.name FROM ledger.target t WHERE ledger.needs_step(r, t.operations, t.purposes) ORDER BY t.name);
END
$$;
CREATE OR REPLACE FUNCTION ledger.operation_lane(erasure_lane integer, lane_operation text) RETURNS integer
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    erasures ledger.lane;
    lane_id integer := CASE lane_operation WHEN 'erase' THEN erasure_lane WHEN 'export' THEN -erasure_lane END;
BEGIN
    WHILE lane_id IS NULL LOOP
        SELECT * INTO STRICT erasures FROM ledger.lane l WHERE l.id = erasure_lane;
        SELECT l.id INTO lane_id FROM ledger.lane l
        WHERE l.target = erasures.target AND l.regions = erasures.regions AND l.operation = lane_operation;
        IF NOT FOUND THEN
            INSERT INTO ledger.lane (id, target, regions, operation, manual) OVERRIDING SYSTEM VALUE
            VALUES (-nextval('ledger.lane_id_seq'), erasures.target, erasures.regions, lane_operation, erasures.manual)
            ON CONFLICT DO NOTHING;
        END IF;
    END LOOP;
    RETURN lane_id;
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_retired_lane(l ledger.lane) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.target)
        AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = l.target AND l.operation = ANY (t.operations))
$$;
CREATE OR REPLACE FUNCTION ledger.has_pending_step(request_id uuid, step_operation text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.state <> 'done'
                       AND step_operation = (SELECT l.operation FROM ledger.lane l WHERE l.id = s.lane));
END
$$;
CREATE OR REPLACE FUNCTION ledger.may_start(r ledger.request, target_name text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN r.state = 'open' AND NOT ledger.has_pending_step(r.id, 'resolve') AND coalesce(target_name = ANY (r.confirmed_targets), true)
        AND NOT (r.kind = 'deletion' AND ledger.lock_covering_holds(r.id, target_name));
END
$$;
CREATE OR REPLACE FUNCTION ledger.release_steps(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    -- The steps were parked, so no worker can have claimed them on an earlier timeline.
    UPDATE ledger.step s SET state = 'ready', timeline = ledger.timeline()
    WHERE s.request = ANY (request_ids) AND s.state = 'parked' AND ledger.may_start(
        (SELECT r FROM ledger.request r WHERE r.id = s.request), (SELECT l.target FROM ledger.lane l WHERE l.id = s.lane));
END
$$;
CREATE OR REPLACE FUNCTION ledger.advance_requests(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    -- A request in review, or with a finished export, gets new steps only when it is reopened.
    -- OFFSET 0 keeps the planner from choosing the index on the state.
    PERFORM ledger.catch_up(ARRAY(
        SELECT r.id FROM (SELECT q.id, q.state FROM ledger.request q WHERE q.id = ANY (request_ids) OFFSET 0) r
        WHERE r.state NOT IN ('in-review', 'ready')));
    PERFORM ledger.release_steps(request_ids);
    PERFORM ledger.end_whole(request_ids);
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_executable(r ledger.request) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN r.kind IN ('deletion', 'access') OR (r.kind = 'opt-out' OR r.correction IS NOT NULL)
        AND (ledger.has_pending_step(r.id, ledger.operation_of(r.kind)) OR ledger.required_targets(r.id) <> '{}');
END
$$;
CREATE OR REPLACE FUNCTION ledger.waiting_for(r ledger.request) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN CASE WHEN ledger.has_pending_step(r.id, 'resolve') THEN 'resolution'
                WHEN r.state = 'awaiting-approval' THEN 'approval'
                WHEN r.state = 'open' THEN (
                    SELECT CASE bool_and(coalesce(l.target <> ALL (r.confirmed_targets), false)) WHEN true THEN 'exception' WHEN false THEN 'hold' END
                    FROM ledger.step s JOIN ledger.lane l ON l.id = ANY (ARRAY[s.lane]) WHERE s.request = r.id AND s.state = 'parked') END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.create_steps(request_ids uuid[], options jsonb[], targets text[], lanes integer[], capabilities jsonb)
RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE ledger.request r
    SET purposes = p.purposes, source = g.option ->> 'source',
        state = CASE WHEN r.state = 'in-review' AND jsonb_path_query_array(capabilities, '$.*.purposes[*]') ?| p.purposes
                     THEN 'open' ELSE r.state END
    FROM unnest(request_ids, options) AS g (id, option) CROSS JOIN LATERAL ledger.purposes_of(
        'opt-out', nullif(ARRAY(SELECT jsonb_array_elements_text(g.option -> 'purposes')), '{}')) p (purposes)
    -- The function hides the condition on the kind from the planner, which could choose its index.
    WHERE r.id = ANY (ARRAY[g.id]) AND ledger.operation_of(r.kind) = 'opt-out';

    -- If the configuration was reloaded after validation, the resolving target may be gone. Any
    -- queue serves until ledger.adopt_operations moves the step.
    INSERT INTO ledger.step (request, lane, state, deadline, received_at)
    SELECT r.id, ledger.operation_lane(lanes[coalesce(array_position(targets, g.option ->> 'resolveAt'), 1)], 'resolve'), 'ready',
           r.deadline, r.received_at
    FROM unnest(request_ids, options) AS g (id, option) JOIN ledger.request r ON r.id = ANY (ARRAY[g.id])
    WHERE g.option ? 'resolveAt';

    INSERT INTO ledger.step (request, lane, state, deadline, received_at)
    SELECT r.id, ledger.operation_lane(t.lane, ledger.operation_of(r.kind)),
           CASE WHEN ledger.may_start(r, t.name) THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
    FROM unnest(targets, lanes) AS t (name, lane)
    CROSS JOIN LATERAL jsonb_to_record(coalesce(capabilities -> t.name, '{"operations": ["erase", "export"]}'))
        AS c (operations text[], purposes text[])
    JOIN ledger.request r ON r.id = ANY (request_ids) AND ledger.needs_step(r, c.operations, c.purposes);
END
$$;
CREATE OR REPLACE FUNCTION ledger.apply_options(request_ids uuid[], options jsonb[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.record_appeal(g.id, (g.option ->> 'appealOf')::uuid)
    FROM unnest(request_ids, options) AS g (id, option) WHERE g.option ? 'appealOf';
    PERFORM ledger.suppress(request_ids);
    PERFORM ledger.queue_acknowledgments(request_ids, options);
END
$$;
CREATE OR REPLACE FUNCTION ledger.adopt_operations(capabilities jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE resolver ledger.target;
BEGIN
    UPDATE ledger.target t SET operations = c.operations, purposes = c.purposes
    FROM jsonb_each(capabilities) e CROSS JOIN LATERAL jsonb_to_record(e.value) AS c (operations text[], purposes text[])
    WHERE t.name = e.key AND (t.operations, t.purposes) <> (c.operations, c.purposes);
    UPDATE ledger.lane l SET manual = NOT l.manual FROM ledger.target t WHERE t.name = l.target AND l.manual <> (t.regions = '{}');

    -- No claim makes these steps ready again. Locked steps are left for the next call.
    UPDATE ledger.step s
    SET state = 'ready', due_at = NULL, lease = NULL, worker = NULL, settling = false, failures = 0, last_failure = NULL, detail = NULL,
        erasure = CASE WHEN s.state = 'leased' AND s.lane > 0 THEN ledger.doubted(s.erasure) ELSE s.erasure END
    WHERE s.ctid = ANY (ARRAY(
        SELECT x.ctid FROM ledger.lane l CROSS JOIN LATERAL (
            SELECT p.ctid FROM ledger.step p WHERE p.lane = l.id AND p.state IN ('leased', 'waiting')
            ORDER BY p.due_at LIMIT 5000 FOR UPDATE SKIP LOCKED) x
        WHERE l.manual));

    SELECT * INTO resolver FROM ledger.target t WHERE 'resolve' = ANY (t.operations);
    IF FOUND THEN
        UPDATE ledger.step s
        SET lane = ledger.operation_lane(resolver.lane, 'resolve'), state = 'ready', due_at = NULL, lease = NULL, worker = NULL
        WHERE s.ctid = ANY (ARRAY(
            SELECT x.ctid FROM ledger.lane l CROSS JOIN LATERAL (
                SELECT p.ctid FROM ledger.step p WHERE p.lane = l.id AND (p.state = 'ready' OR p.state IN ('leased', 'waiting'))
                LIMIT 5000 FOR UPDATE SKIP LOCKED) x
            WHERE l.operation = 'resolve' AND l.target <> resolver.name));
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION worker.adopt_operations(workflow_revision bigint, capabilities jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM FROM ledger.revision r WHERE r.revision = workflow_revision AND NOT r.coordinated FOR UPDATE;
    IF FOUND THEN
        PERFORM ledger.adopt_operations(capabilities);
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION observer.adopt_operations(workflow_revision bigint, capabilities jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    -- Unlike a row lock, this writes no WAL, so a poll that changes nothing needs no quorum.
    PERFORM pg_advisory_xact_lock(hashtext('observer.adopt_operations'));
    IF EXISTS (SELECT FROM ledger.revision r WHERE r.revision = workflow_revision AND r.coordinated) THEN
        PERFORM ledger.adopt_operations(capabilities);
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION worker.claim_operation(
    target_name text, region text, operation text, worker_name text, max_rows integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea, purposes text[], correction bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    -- A join would use a snapshot from before the claim, which may lack the request.
    FOR request, lane, lease, until, kind, received_at, filed_at, deadline, attempts, failures, settling, erasure, epoch, wrapped_key, sealed
    IN SELECT * FROM ledger.claim(target_name, region, operation, worker_name, max_rows, seconds) LOOP
        SELECT ledger.purposes_of(r.kind, r.purposes), r.correction INTO purposes, correction FROM ledger.request r WHERE r.id = request;
        RETURN NEXT;
    END LOOP;
END
$$;
CREATE OR REPLACE FUNCTION ledger.pending_selection(request_id uuid) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN (SELECT s.evidence FROM ledger.request r JOIN ledger.step s ON s.request = r.id
            WHERE r.id = request_id AND r.selected_accounts IS NULL AND s.evidence @> '{"awaitsSelection": true}' LIMIT 1);
END
$$;
CREATE OR REPLACE FUNCTION ledger.repeat_lookup(request_id uuid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE resolver_lane integer := (SELECT min(t.lane) FROM ledger.target t WHERE 'resolve' = ANY (t.operations));
BEGIN
    UPDATE ledger.step s
    SET lane = CASE WHEN resolver_lane IS NULL THEN s.lane ELSE ledger.operation_lane(resolver_lane, 'resolve') END,
        state = 'ready', outcome = NULL, evidence = NULL, finished_at = NULL, rules = NULL, deadline = r.deadline
    FROM ledger.request r, ledger.lane l
    WHERE r.id = request_id AND s.request = request_id AND l.id = s.lane AND l.operation = 'resolve' AND s.outcome = 'applied'
        AND (resolver_lane IS NOT NULL OR NOT ledger.is_retired_lane(l) OR s.evidence ? 'awaitsSelection');
    RETURN FOUND;
END
$$;
CREATE OR REPLACE FUNCTION ledger.recheck_skipped_targets(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    PERFORM ledger.repeat_lookup(s.request) FROM ledger.step s
    WHERE s.request = ANY (request_ids) AND s.evidence ->> 'reason' = 'unresolved'
        AND s.rules <> (SELECT t.rules FROM ledger.lane l JOIN ledger.target t ON t.name = l.target WHERE l.id = s.lane);
END
$$;
CREATE OR REPLACE FUNCTION ledger.recheck_resolutions(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    PERFORM ledger.repeat_lookup(r.id) FROM ledger.request r
    WHERE r.id = ANY (request_ids) AND r.submitted_identifiers IS NOT NULL AND ledger.pending_selection(r.id) IS NULL
        AND EXISTS (SELECT FROM ledger.step p WHERE p.request = r.id AND p.state = 'parked'
                    UNION ALL SELECT WHERE r.state = 'awaiting-approval');
END
$$;
CREATE OR REPLACE FUNCTION worker.resolution_history(request_ids uuid[])
RETURNS TABLE (id uuid, submitted bytea, candidates bytea, selected_accounts integer[], shared_hashes bytea[], age_seconds bigint,
               restricts_processing boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT r.id, coalesce(r.submitted_identifiers, r.sealed), r.candidates, r.selected_accounts,
           ARRAY(SELECT m.person FROM ledger.mention m
                 WHERE m.request = r.id AND EXISTS (SELECT FROM ledger.mention o WHERE o.person = m.person AND o.shared)),
           extract(epoch FROM now() - r.filed_at)::bigint, coalesce('processing' = ANY (r.purposes), false)
    FROM ledger.request r WHERE r.id = ANY (request_ids)
$$;
CREATE OR REPLACE FUNCTION worker.find_partial_erasure(request_id uuid, address jsonb, yielded_names text[], account_hashes bytea[])
RETURNS uuid
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
BEGIN
    RETURN (
        WITH parts AS (SELECT p.hashes FROM jsonb_to_recordset(address) AS p (hashes bytea[]))
        SELECT o.id
        -- Start with the rarest identifier, because a tenant ID can match most requests.
        FROM unnest(array_remove(ledger.matching_requests((
            SELECT p.hashes FROM parts p
            ORDER BY cardinality(ARRAY(SELECT 1 FROM ledger.mention m WHERE m.person = ANY (p.hashes) LIMIT 100)) LIMIT 1)), request_id)) o (id)
        CROSS JOIN LATERAL (
            SELECT e.name, e.hash, e.closed_at FROM ledger.partial_erasure e WHERE e.request = o.id
            UNION ALL
            SELECT n.name, substring(r.hashes FROM 32 * n.i::integer - 31 FOR 32), NULL
            FROM (SELECT * FROM ledger.request q WHERE q.id = o.id OFFSET 0) r, unnest(r.names) WITH ORDINALITY AS n (name, i)
            WHERE r.kind = 'deletion' AND r.state <> 'awaiting-approval'
            OFFSET 0) x
        WHERE x.name = ANY (yielded_names) AND x.hash <> ALL (account_hashes)
            AND ARRAY(SELECT m.person FROM ledger.mention m WHERE m.request = o.id) && ALL (SELECT p.hashes FROM parts p)
            -- A later deletion may have erased the rest.
            AND NOT EXISTS (SELECT FROM ledger.erased e WHERE e.hash = x.hash AND e.erased_at > x.closed_at
                                AND NOT EXISTS (SELECT FROM ledger.partial_erasure l WHERE l.request = e.request))
        ORDER BY o.id DESC LIMIT 1);
END
$$;
CREATE OR REPLACE FUNCTION worker.finish_resolutions(results jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    result record;
    resolved_ids uuid[] := '{}';
BEGIN
    PERFORM ledger.durably();
    PERFORM FROM ledger.request r WHERE r.id = ANY (ARRAY(SELECT (e ->> 'request')::uuid FROM jsonb_array_elements(results) e))
    ORDER BY r.id FOR UPDATE;
    FOR result IN
        SELECT * FROM jsonb_to_recordset(results) AS g (
            request uuid, lane integer, lease uuid, evidence jsonb, identifiers bytea, names text[], hashes bytea,
            search_hashes bytea[], folded_hashes bytea[], shared_hashes bytea[], candidates bytea, selected_accounts integer[])
    LOOP
        UPDATE ledger.step s
        SET state = 'done', outcome = 'applied', lease = NULL, worker = NULL, due_at = NULL, finished_at = now(),
            evidence = result.evidence || CASE WHEN result.evidence ? 'awaitsSelection' AND r.state <> 'awaiting-approval'
                                               THEN '{"approved": true}'::jsonb ELSE '{}' END
        FROM ledger.request r
        WHERE r.id = result.request AND s.request = result.request AND s.lane = result.lane AND s.lease = result.lease;
        CONTINUE WHEN NOT FOUND;
        resolved_ids := resolved_ids || result.request;
        -- `subject` and `content` stay, so that a repeated submission is still recognized.
        UPDATE ledger.request r
        SET submitted_identifiers = coalesce(r.submitted_identifiers, r.sealed), sealed = result.identifiers, names = result.names,
            folded_hashes = nullif(ARRAY(SELECT DISTINCT unnest(r.folded_hashes || result.folded_hashes)), '{}'),
            hashes = result.hashes, candidates = result.candidates, selected_accounts = result.selected_accounts,
            state = CASE WHEN result.evidence ? 'awaitsSelection' THEN 'awaiting-approval' ELSE r.state END
        WHERE r.id = result.request;
        INSERT INTO ledger.mention (request, person)
        SELECT result.request, unnest(result.search_hashes)
        EXCEPT SELECT m.request, m.person FROM ledger.mention m WHERE m.request = result.request;
        UPDATE ledger.mention m SET shared = true WHERE m.request = result.request AND m.person = ANY (result.shared_hashes);
        -- If an account has appeared since a lookup without a match, the earlier results are void.
        UPDATE ledger.step s
        SET state = 'parked', outcome = NULL, until = NULL, evidence = NULL, finished_at = NULL, rules = NULL,
            lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = ledger.erasure_evidence(s)
        WHERE s.request = result.request AND s.lane <> result.lane AND s.state <> 'parked'
            AND (s.evidence ->> 'reason' = 'unresolved'
                 OR result.evidence ? 'awaitsSelection' AND coalesce(s.outcome, '') NOT IN ('retired', 'excepted'));
    END LOOP;

    PERFORM ledger.catch_up(resolved_ids);
    UPDATE ledger.step s
    SET state = 'done', outcome = 'retired', due_at = NULL, settling = false, erasure = NULL, finished_at = now(),
        rules = (SELECT t.rules FROM ledger.target t WHERE t.name = l.target),
        evidence = coalesce(ledger.erasure_evidence(s), '{}') || '{"reason": "unresolved"}'
    FROM jsonb_to_recordset(results) AS g (request uuid, unresolved_targets text[]), ledger.lane l
    WHERE g.request = ANY (resolved_ids) AND s.request = g.request AND s.state IN ('parked', 'ready', 'waiting')
        AND l.id = s.lane AND l.target = ANY (g.unresolved_targets);
    PERFORM ledger.suppress(resolved_ids);
    PERFORM ledger.advance_requests(resolved_ids);
END
$$;
CREATE OR REPLACE FUNCTION staff.select_accounts(request_id uuid, actor text, positions integer[]) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    action jsonb := jsonb_build_object('act', 'select-accounts', 'details', jsonb_build_object('accounts', positions));
    lookup jsonb;
    outcome text;
BEGIN
    PERFORM ledger.durably();
    PERFORM FROM ledger.request r WHERE r.id = request_id FOR UPDATE;
    IF NOT FOUND AND NOT EXISTS (SELECT FROM ledger.closed c WHERE c.id = request_id) THEN
        RETURN 'unknown';
    END IF;
    lookup := ledger.pending_selection(request_id);
    IF lookup IS NULL THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.changes(request_id, 0) c WHERE c.entry -> 'details' = action -> 'details')
                    THEN 'already' ELSE 'too-late' END;
    ELSIF (1 <= ALL (positions) AND (lookup ->> 'accounts')::integer >= ALL (positions)) IS NOT TRUE THEN
        RETURN 'out-of-range';
    ELSIF cardinality(positions) > 1 AND lookup ? 'selectOnlyOne' THEN
        RETURN 'only-one';
    END IF;
    UPDATE ledger.request r SET selected_accounts = positions WHERE r.id = request_id;
    -- The approval queues the resolve step again, which applies the selection.
    outcome := CASE WHEN lookup ? 'approved' THEN ledger.approve(request_id) ELSE ledger.act(request_id, actor, '{"act": "approve"}') END;
    IF outcome = 'changed' THEN
        PERFORM ledger.write_down(request_id, actor, action);
    ELSE
        UPDATE ledger.request r SET selected_accounts = NULL WHERE r.id = request_id;
    END IF;
    RETURN outcome;
END
$$;
CREATE OR REPLACE FUNCTION ledger.has_legal_holds() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.legal_hold h WHERE h.released_at IS NULL);
END
$$;
CREATE OR REPLACE FUNCTION ledger.covering_holds(request_id uuid, target_name text) RETURNS uuid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = on AS $$
BEGIN
    RETURN ARRAY(
        SELECT x.id FROM (
            SELECT h.id, h.released_at, h.excluded_targets FROM ledger.legal_hold h
            WHERE h.hashes && (ARRAY(SELECT m.person FROM ledger.mention m WHERE m.request = request_id)
                               || (SELECT r.folded_hashes FROM ledger.request r WHERE r.id = request_id))
            -- OFFSET 0 leaves the planner only the index on the hashes.
            OFFSET 0) x
        WHERE x.released_at IS NULL AND target_name <> ALL (x.excluded_targets));
END
$$;
CREATE OR REPLACE FUNCTION ledger.has_unmatchable_hold(target_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE current_key bytea := (SELECT s.key_fingerprint FROM ledger.suppression_state s WHERE s.singleton);
BEGIN
    RETURN EXISTS (
        SELECT FROM (SELECT h.excluded_targets FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.key_fingerprint < current_key
                     UNION ALL
                     SELECT h.excluded_targets FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.key_fingerprint > current_key) x
        WHERE target_name <> ALL (x.excluded_targets));
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_on_hold(request_id uuid, target_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ledger.has_legal_holds() AND (ledger.covering_holds(request_id, target_name) <> '{}' OR ledger.has_unmatchable_hold(target_name));
END
$$;
CREATE OR REPLACE FUNCTION ledger.index_folded_hashes(request_id uuid, hold_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    INSERT INTO ledger.mention (request, person)
    SELECT r.id, unnest(r.folded_hashes) FROM ledger.request r WHERE r.id = request_id
    INTERSECT SELECT request_id, unnest(h.hashes) FROM ledger.legal_hold h WHERE h.id = ANY (hold_ids)
    EXCEPT SELECT m.request, m.person FROM ledger.mention m WHERE m.request = request_id;
END
$$;
CREATE OR REPLACE FUNCTION ledger.matching_requests(hashes bytea[]) RETURNS uuid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN ARRAY(SELECT DISTINCT x.request FROM (SELECT m.request FROM ledger.mention m WHERE m.person = ANY (hashes) OFFSET 0) x);
END
$$;
CREATE OR REPLACE FUNCTION ledger.lock_covering_holds(request_id uuid, target_name text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE hold_ids uuid[] := CASE WHEN ledger.has_legal_holds() THEN ledger.covering_holds(request_id, target_name) ELSE '{}' END;
BEGIN
    IF hold_ids = '{}' THEN
        RETURN false;
    END IF;
    PERFORM ledger.index_folded_hashes(request_id, hold_ids);
    RETURN true IN (SELECT h.released_at IS NULL FROM ledger.legal_hold h WHERE h.id = ANY (hold_ids) FOR KEY SHARE SKIP LOCKED);
END
$$;
CREATE OR REPLACE FUNCTION ledger.park_held_steps(steps tid[]) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE step record;
BEGIN
    FOR step IN
        SELECT s.ctid, s.request, l.manual, ledger.covering_holds(s.request, l.target) AS hold_ids
        FROM ledger.step s JOIN ledger.lane l ON l.id = ANY (ARRAY[s.lane]) WHERE s.ctid = ANY (steps)
    LOOP
        CONTINUE WHEN step.hold_ids = '{}';
        PERFORM ledger.index_folded_hashes(step.request, step.hold_ids);
        -- Record now that a failover may have lost a claim, because resuming resets the timeline.
        UPDATE ledger.step s
        SET state = 'parked', due_at = NULL, failures = 0, last_failure = NULL, detail = NULL,
            erasure = ledger.known(s, ledger.timeline(), NOT step.manual)
        WHERE s.ctid = step.ctid;
        steps := array_remove(steps, step.ctid);
    END LOOP;
    RETURN steps;
END
$$;
CREATE OR REPLACE FUNCTION ledger.enforce_holds(steps tid[], target_name text) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF NOT ledger.has_unmatchable_hold(target_name) THEN
        RETURN ledger.park_held_steps(steps);
    END IF;
    UPDATE ledger.lane l
    SET trouble = 'hold-key-lost', troubled_until = now() + interval '20 seconds',
        detail = 'erasures are suspended because the hash key of a legal hold was lost; if this lasts for more than five minutes, '
                 || 'place each unmatchable hold again, and then release the original'
    WHERE l.target = target_name AND l.id > 0 AND coalesce(l.troubled_until < now() + interval '10 seconds', true);
    RETURN '{}';
END
$$;
CREATE OR REPLACE FUNCTION ledger.covered_erasures(h ledger.legal_hold) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN (
        SELECT coalesce(jsonb_agg(to_jsonb(x) ORDER BY x.request DESC, x.target), '[]')
        FROM (SELECT id FROM unnest(ledger.matching_requests(h.hashes)) id ORDER BY id DESC LIMIT 100) m CROSS JOIN LATERAL (
            SELECT s.request, l.target, CASE
                WHEN s.outcome IN ('excepted', 'retired') THEN CASE WHEN s.evidence ? 'erased' THEN 'started' ELSE 'retained' END
                WHEN s.state = 'done' THEN 'finished'
                WHEN s.state = 'leased' OR s.settling OR s.erasure IS NOT NULL OR l.manual AND (
                    SELECT r.state = 'open' AND r.filed_at < h.placed_at FROM ledger.request r WHERE r.id = m.id) THEN 'started'
                ELSE 'pending' END AS status
            FROM ledger.step s JOIN ledger.lane l ON l.id = ANY (ARRAY[s.lane]) WHERE s.request = m.id AND l.operation = 'erase'
            UNION ALL
            SELECT c.id, s ->> 'target', CASE
                WHEN c.state = 'withdrawn' OR s #>> '{outcome,outcome}' IN ('excepted', 'retired')
                    THEN CASE WHEN s -> 'evidence' ? 'erased' THEN 'started' ELSE 'retained' END
                WHEN s ? 'outcome' THEN 'finished' WHEN s -> 'attempts' <> '0' THEN 'started' ELSE 'retained' END
            FROM ledger.closed c CROSS JOIN jsonb_array_elements(c.steps) s
            WHERE c.id = m.id AND c.kind = 'deletion' AND NOT s ? 'operation' AND (c.state <> 'withdrawn' OR c.decision IS NOT NULL)
            OFFSET 0) x
        WHERE x.target <> ALL (h.excluded_targets));
END
$$;
CREATE OR REPLACE FUNCTION staff.legal_holds(hold_id uuid, after_id uuid, max_rows integer)
RETURNS TABLE (epoch date, wrapped_key bytea, reference bytea, hold_view jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT h.epoch, h.wrapped_key, h.reference, jsonb_build_object(
        'id', h.id, 'basis', h.basis, 'excluded_targets', h.excluded_targets, 'review_by', h.review_by, 'placed_at', h.placed_at,
        'placed_by', h.placed_by, 'released_at', h.released_at,
        'unmatchable', h.released_at IS NULL AND EXISTS (SELECT FROM ledger.suppression_state s WHERE s.key_fingerprint <> h.key_fingerprint),
        'erasures', CASE h.id WHEN hold_id THEN ledger.covered_erasures(h) END)
    FROM ledger.legal_hold h
    WHERE h.id = ANY (hold_id || ARRAY(
        SELECT a.id FROM ledger.legal_hold a
        WHERE hold_id IS NULL AND a.released_at IS NULL
            AND ((a.review_by, a.id) > (SELECT p.review_by, p.id FROM ledger.legal_hold p WHERE p.id = after_id)) IS NOT FALSE
        ORDER BY a.review_by, a.id LIMIT max_rows))
    ORDER BY h.review_by, h.id
$$;
CREATE OR REPLACE FUNCTION ledger.count_due_holds() RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT count(*) FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.review_by <= (now() AT TIME ZONE 'UTC')::date
$$;
CREATE OR REPLACE FUNCTION staff.place_hold(fields jsonb, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    h ledger.legal_hold := jsonb_populate_record(NULL::ledger.legal_hold, fields);
    request_ids uuid[];
BEGIN
    PERFORM ledger.durably();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold'));
    SELECT clock_timestamp(), now(), actor, NULL INTO h.placed_at, h.wrapped_at, h.placed_by, h.released_at;
    INSERT INTO ledger.legal_hold SELECT h.* ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN (SELECT CASE WHEN o.content = h.content AND o.released_at IS NULL THEN 'already' ELSE 'hold-id-reused' END
                FROM ledger.legal_hold o WHERE o.id = h.id);
    END IF;
    PERFORM ledger.index_folded_hashes(r.id, ARRAY[h.id]) FROM ledger.request r WHERE r.folded_hashes && h.hashes AND r.kind = 'deletion';
    request_ids := ledger.matching_requests(h.hashes);
    PERFORM FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.id FOR UPDATE;
    -- Locking first gives the next statement the latest row versions.
    PERFORM FROM ledger.step s WHERE s.request = ANY (request_ids) AND s.lease IS NULL FOR UPDATE;
    -- A settling step keeps its delay. The claim parks it afterward.
    PERFORM ledger.park_held_steps(ARRAY(
        SELECT s.ctid FROM ledger.step s
        WHERE s.request = ANY (request_ids) AND s.lane > 0 AND s.state IN ('ready', 'waiting') AND NOT s.settling));
    PERFORM ledger.write_down(NULL, actor, jsonb_build_object('act', 'place-hold', 'details', jsonb_build_object(
        'hold', h.id, 'basis', h.basis, 'reviewBy', h.review_by, 'excludedTargets', nullif(array_to_string(h.excluded_targets, ', '), ''))));
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION staff.review_hold(hold_id uuid, actor text, next_review date) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    UPDATE ledger.legal_hold h SET review_by = next_review WHERE h.id = hold_id AND h.released_at IS NULL AND h.review_by <> next_review;
    IF NOT FOUND THEN
        RETURN coalesce((SELECT CASE WHEN h.released_at IS NULL THEN 'already' ELSE 'hold-released' END
                         FROM ledger.legal_hold h WHERE h.id = hold_id), 'unknown');
    END IF;
    PERFORM ledger.write_down(NULL, actor, jsonb_build_object(
        'act', 'review-hold', 'details', jsonb_build_object('hold', hold_id, 'reviewBy', next_review)));
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION staff.release_hold(hold_id uuid, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    h ledger.legal_hold;
    request_ids uuid[];
BEGIN
    PERFORM ledger.durably();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold'));
    -- Waits for the callers of ledger.lock_covering_holds.
    SELECT * INTO h FROM ledger.legal_hold o WHERE o.id = hold_id FOR UPDATE;
    IF NOT FOUND OR h.released_at IS NOT NULL THEN
        RETURN CASE WHEN FOUND THEN 'already' ELSE 'unknown' END;
    END IF;
    UPDATE ledger.legal_hold o SET released_at = now(), epoch = NULL, wrapped_key = NULL, spellings = NULL, reference = NULL WHERE o.id = hold_id;
    request_ids := ledger.matching_requests(h.hashes);
    PERFORM FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.id FOR UPDATE;
    request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (request_ids) AND ledger.waiting_for(r) = 'hold');
    PERFORM ledger.recheck_resolutions(request_ids);
    PERFORM ledger.advance_requests(request_ids);
    PERFORM ledger.write_down(NULL, actor, jsonb_build_object('act', 'release-hold', 'details', jsonb_build_object('hold', hold_id)));
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION worker.outdated_hold_keys(fingerprint bytea, today date, after_id uuid, max_rows integer)
RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT * FROM (
        SELECT h.id, h.epoch, h.wrapped_key, CASE WHEN h.key_fingerprint <> fingerprint
            AND fingerprint = (SELECT s.key_fingerprint FROM ledger.suppression_state s) THEN h.spellings END AS spellings
        FROM ledger.legal_hold h WHERE h.released_at IS NULL
        UNION ALL
        SELECT r.id, r.epoch, r.wrapped_key, NULL
        FROM unnest(ledger.matching_requests(ARRAY(SELECT unnest(h.hashes) FROM ledger.legal_hold h WHERE h.released_at IS NULL))) m (id)
        CROSS JOIN LATERAL (SELECT * FROM ledger.request q WHERE q.id = m.id OFFSET 0) r WHERE r.kind = 'deletion') x
    WHERE x.id > after_id AND (x.epoch < today OR x.spellings IS NOT NULL) ORDER BY x.id LIMIT max_rows
$$;
CREATE OR REPLACE FUNCTION worker.replace_hold_key(
    owner_id uuid, old_key bytea, new_epoch date, new_key bytea, new_hashes bytea[], fingerprint bytea) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    UPDATE ledger.legal_hold h
    SET epoch = new_epoch, wrapped_key = new_key, wrapped_at = now(), hashes = h.hashes || new_hashes,
        key_fingerprint = CASE WHEN new_hashes IS NULL THEN h.key_fingerprint ELSE fingerprint END
    WHERE h.id = owner_id AND h.wrapped_key = old_key;
    UPDATE ledger.request r SET epoch = new_epoch, wrapped_key = new_key, rewrapped_at = now()
    WHERE r.id = owner_id AND r.wrapped_key = old_key;
END
$$;
CREATE OR REPLACE FUNCTION staff.record_exception(request_id uuid, actor text, target_names text[], provision text, reason text, has_desk boolean)
RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    rejection text := ledger.lock_open_request(request_id);
    queues integer[] := ARRAY(SELECT l.id FROM ledger.lane l WHERE l.target = ANY (target_names) AND l.id > 0);
    action jsonb := jsonb_build_object('act', 'except', 'details', jsonb_build_object(
        'targets', array_to_string(target_names, ', '), 'section', provision, 'reason', reason));
BEGIN
    IF EXISTS (SELECT FROM ledger.changes(request_id, 0) c WHERE c.entry @> action) THEN
        RETURN 'already';
    ELSIF rejection IS NOT NULL OR ledger.reviews_own_decision(request_id, actor, action) THEN
        RETURN coalesce(rejection, 'own-decision');
    END IF;
    PERFORM ledger.catch_up(ARRAY[r.id]) FROM ledger.request r WHERE r.id = request_id AND r.state IN ('awaiting-approval', 'open');
    -- Locking the steps rules out a concurrent claim.
    PERFORM FROM ledger.step s WHERE s.request = request_id ORDER BY s.lane FOR UPDATE;
    IF NOT target_names <@ ARRAY(
        SELECT l.target FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
        WHERE s.request = request_id AND s.lane = ANY (queues) AND s.state NOT IN ('done', 'leased')
            AND s.erasure -> 'found' IS DISTINCT FROM 'true') THEN
        RETURN 'no-pending-erasure';
    END IF;
    -- The evidence of an attempt with an unknown result stays.
    UPDATE ledger.step s
    SET state = 'done', outcome = 'excepted', section = provision, due_at = NULL, settling = false, erasure = NULL, finished_at = now(),
        evidence = (coalesce(ledger.erasure_evidence(s), '{}') - 'found')
                   || jsonb_build_object('exception', reason, 'exceptedBy', actor)
    WHERE s.request = request_id AND s.lane = ANY (queues) AND s.state NOT IN ('done', 'leased');
    UPDATE ledger.request r
    SET confirmed_targets = ARRAY(SELECT l.target FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = request_id)
    WHERE r.id = request_id AND r.confirmed_targets IS NULL;
    PERFORM ledger.write_down(request_id, actor, action);
    -- As in desk.act.
    INSERT INTO ledger.response_tracking SELECT WHERE has_desk ON CONFLICT DO NOTHING;
    PERFORM ledger.end_whole(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION staff.confirm_targets(request_id uuid, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    rejection text := ledger.lock_open_request(request_id);
    target_names text[] := ARRAY(
        SELECT l.target FROM ledger.request r JOIN ledger.step s ON s.request = r.id JOIN ledger.lane l ON l.id = s.lane
        WHERE r.id = request_id AND s.state = 'parked' AND l.target <> ALL (r.confirmed_targets) ORDER BY 1);
BEGIN
    IF target_names = '{}' THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.changes(request_id, 0) c WHERE c.entry ->> 'act' = 'confirm-targets') THEN 'already'
                    ELSE coalesce(rejection, 'no-new-targets') END;
    ELSIF ledger.reviews_own_decision(request_id, actor, '{"act": "except"}') THEN
        RETURN 'own-decision';
    END IF;
    UPDATE ledger.request r SET confirmed_targets = r.confirmed_targets || target_names WHERE r.id = request_id;
    PERFORM ledger.write_down(request_id, actor, jsonb_build_object(
        'act', 'confirm-targets', 'details', jsonb_build_object('targets', array_to_string(target_names, ', '))));
    PERFORM ledger.recheck_resolutions(ARRAY[request_id]);
    PERFORM ledger.advance_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.suppress(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    INSERT INTO ledger.suppression AS s (hash, request, since, shared, purposes)
    SELECT m.person, r.id, r.received_at,
           (SELECT count(*) > 0 FROM ledger.step p WHERE p.request = r.id AND p.evidence @@ '$.accounts > 1'),
           CASE WHEN 'processing' = ANY (r.purposes) AND (m.shared OR ledger.has_pending_step(r.id, 'resolve'))
                THEN array_remove(r.purposes, 'processing') ELSE r.purposes END
    -- OFFSET 0 keeps the planner from choosing an index on the kind or the state.
    FROM (SELECT q.id, q.state, q.received_at, ledger.purposes_of(q.kind, q.purposes) AS purposes
          FROM ledger.request q WHERE q.id = ANY (request_ids) OFFSET 0) r
    CROSS JOIN LATERAL (SELECT n.person, bool_or(n.shared) AS shared FROM ledger.mention n WHERE n.request = r.id GROUP BY 1) m
    WHERE r.purposes IS NOT NULL AND (r.state <> 'awaiting-approval'
        OR 'processing' <> ALL (r.purposes) AND (SELECT count(*) = 0 FROM ledger.appeal a WHERE a.request = r.id))
    ON CONFLICT (hash, request) DO UPDATE SET shared = s.shared OR excluded.shared, purposes = excluded.purposes
    WHERE excluded.shared AND NOT s.shared OR s.purposes <> excluded.purposes;
END
$$;
CREATE OR REPLACE FUNCTION ledger.suppress_retained(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    retaining uuid[] := ARRAY(SELECT s.request FROM ledger.step s
                              WHERE s.request = ANY (request_ids) AND sign(s.lane) = 1 AND (s.outcome = 'excepted' OR s.evidence ? 'retained'));
BEGIN
    IF retaining <> '{}' THEN
        INSERT INTO ledger.suppression (hash, request, since, purposes)
        SELECT m.person, m.request, now(),
               CASE WHEN m.shared THEN '{}' ELSE '{sale,advertising,profiling,sensitive,marketing,processing}'::text[] END
        FROM ledger.mention m WHERE m.request = ANY (retaining)
        ON CONFLICT DO NOTHING;
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION ledger.preserve_erasures(request_ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.suppression (hash, request, since, erased, purposes)
    SELECT m.person, c.id, c.closed_at, NOT bool_or(m.shared), '{}'::text[]
    FROM ledger.closed c JOIN ledger.mention m ON m.request = c.id
    WHERE c.id = ANY (request_ids) AND c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found')
    GROUP BY 1, 2, 3
    ON CONFLICT (hash, request) DO UPDATE SET erased = excluded.erased
$$;
CREATE OR REPLACE FUNCTION ledger.lift_suppression(request_id uuid, lifted text[], search_hashes bytea[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE changed boolean;
BEGIN
    UPDATE ledger.suppression s SET purposes = ARRAY(SELECT p FROM unnest(s.purposes) p WHERE p <> ALL (coalesce(lifted, s.purposes)))
    WHERE s.request = request_id AND s.purposes && coalesce(lifted, s.purposes)
        AND (NOT s.shared OR search_hashes IS NULL OR s.hash = ANY (search_hashes));
    changed := FOUND;
    DELETE FROM ledger.suppression s WHERE s.request = request_id
        AND NOT EXISTS (SELECT FROM ledger.suppression o WHERE o.request = request_id AND (o.purposes <> '{}' OR o.erased));
    -- Repeats of a signal share an idempotency key. The next one must opt the data subject out again.
    UPDATE ledger.closed c SET idempotency = NULL WHERE changed AND c.id = request_id AND c.source IS NOT NULL;
    RETURN changed;
END
$$;
CREATE OR REPLACE FUNCTION ledger.match_composite_key(lookup_key bytea)
RETURNS TABLE (request uuid, since timestamptz, purposes text[], erased_at timestamptz)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    parts bytea[] := ARRAY(SELECT substring(lookup_key FROM i FOR 32) FROM generate_series(1, length(lookup_key), 32) i);
    rarest bytea;
    part bytea;
    max_rows bigint := 4;
    listed uuid[];
    mentioned uuid[];
    erased_ids uuid[];
BEGIN
    -- A tenant can have millions of entries, so start from a part that has few.
    WHILE rarest IS NULL LOOP
        SELECT p INTO rarest FROM unnest(parts) p
        WHERE NOT EXISTS (SELECT FROM ledger.suppression s WHERE s.hash = substring(p FOR 16)
                          UNION ALL SELECT FROM ledger.mention m WHERE m.person = substring(p FOR 16)
                          UNION ALL SELECT FROM ledger.erased e WHERE e.hash = p OFFSET max_rows);
        max_rows := max_rows * 4;
    END LOOP;
    SELECT ARRAY(SELECT s.request FROM ledger.suppression s WHERE s.hash = substring(rarest FOR 16)),
           ARRAY(SELECT m.request FROM ledger.mention m WHERE m.person = substring(rarest FOR 16)),
           ARRAY(SELECT e.request FROM ledger.erased e WHERE e.hash = rarest) INTO listed, mentioned, erased_ids;
    -- OFFSET 0 keeps the planner from reading all entries of the other parts.
    FOREACH part IN ARRAY array_remove(parts, rarest) LOOP
        SELECT ARRAY(SELECT r FROM unnest(listed) r WHERE EXISTS (
                   SELECT FROM ledger.suppression s WHERE s.hash = substring(part FOR 16) AND s.request = r OFFSET 0)),
               ARRAY(SELECT m.request FROM (SELECT n.request, n.person FROM ledger.mention n WHERE n.request = ANY (mentioned) OFFSET 0) m
                     WHERE m.person = substring(part FOR 16)),
               ARRAY(SELECT r FROM unnest(erased_ids) r WHERE EXISTS (
                   SELECT FROM ledger.erased e
                   WHERE e.hash = part AND e.name = (SELECT n.name FROM ledger.erased n WHERE n.hash = part LIMIT 1) AND e.request = r OFFSET 0))
        INTO listed, mentioned, erased_ids;
    END LOOP;
    IF listed || mentioned || erased_ids = '{}' THEN
        RETURN;
    END IF;
    parts := ARRAY(SELECT substring(p FOR 16) FROM unnest(parts) p);
    RETURN QUERY
        SELECT s.request, s.since, s.purposes, CASE WHEN s.erased THEN s.since END
        FROM (SELECT * FROM ledger.suppression n WHERE n.request = ANY (listed) OFFSET 0) s WHERE s.hash = ANY (parts)
        UNION ALL
        SELECT m.request, NULL, '{}', (SELECT CASE WHEN c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found') THEN c.closed_at END
                                       FROM ledger.closed c WHERE c.id = ANY (ARRAY[m.request]))
        FROM (SELECT * FROM ledger.mention n WHERE n.request = ANY (mentioned) OFFSET 0) m WHERE m.person = ANY (parts) AND NOT m.shared
        UNION ALL
        SELECT e.request, NULL, '{}', e.erased_at FROM ledger.erased e WHERE e.hash = rarest AND e.request = ANY (erased_ids);
END
$$;
CREATE OR REPLACE FUNCTION gateway.opt_in(lookup_keys bytea[], lifted text[], consented_at timestamptz, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    search_hashes bytea[] := ARRAY(SELECT substring(k FROM i FOR 16) FROM unnest(lookup_keys) k, generate_series(1, length(k), 32) i);
    request_ids uuid[];
    request_id uuid;
    latest timestamptz;
BEGIN
    PERFORM ledger.durably();
    SELECT coalesce(array_agg(DISTINCT s.request ORDER BY s.request), '{}'), max(s.since) INTO request_ids, latest
    FROM (SELECT n.request, n.since, n.purposes FROM ledger.suppression n
          WHERE n.hash = ANY (ARRAY(SELECT substring(k FOR 16) FROM unnest(lookup_keys) k WHERE length(k) <= 32))
          UNION ALL
          SELECT c.request, c.since, c.purposes FROM unnest(lookup_keys) k, ledger.match_composite_key(k) c WHERE length(k) > 32) s
    -- An open request lists `processing` only after its lookup.
    WHERE s.purposes && lifted OR (SELECT r.purposes FROM ledger.request r WHERE r.id = s.request) && lifted;
    IF latest > consented_at THEN
        RETURN 'newer';
    ELSIF EXISTS (SELECT FROM ledger.request r WHERE r.id = ANY (request_ids)) THEN
        RETURN 'pending';
    END IF;
    -- The same lock order as in worker.forget.
    PERFORM FROM ledger.closed c WHERE c.id = ANY (request_ids) ORDER BY c.id FOR UPDATE;
    FOREACH request_id IN ARRAY request_ids LOOP
        IF ledger.lift_suppression(request_id, lifted, search_hashes) THEN
            PERFORM ledger.write_down(request_id, actor, jsonb_build_object(
                'act', 'opt-in', 'details', jsonb_build_object('purposes', lifted, 'consentedAt', consented_at)));
        END IF;
    END LOOP;
    RETURN 'lifted';
END
$$;
CREATE OR REPLACE FUNCTION gateway.register_hash_key(fingerprint bytea) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    UPDATE ledger.suppression_state s
    SET key_fingerprint = fingerprint, complete_since = CASE WHEN s.key_fingerprint IS NULL THEN s.complete_since ELSE now() END
    WHERE s.key_fingerprint IS DISTINCT FROM fingerprint;
END
$$;
CREATE OR REPLACE FUNCTION gateway.look_up(hashes bytea[], fingerprint bytea) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN (
        SELECT jsonb_build_object('complete_since', t.complete_since, 'entries', ARRAY(
            SELECT jsonb_build_array(h.number - 1, x.purposes, x.erased_at)
            FROM unnest(hashes) WITH ORDINALITY AS h (hash, number) CROSS JOIN LATERAL (
                SELECT s.purposes, CASE WHEN s.erased THEN s.since END AS erased_at
                FROM ledger.suppression s WHERE s.hash = substring(h.hash FOR 16)
                UNION ALL
                SELECT '{}', (SELECT CASE WHEN c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found') THEN c.closed_at END
                              FROM ledger.closed c WHERE c.id = ANY (ARRAY[m.request]))
                FROM ledger.mention m WHERE m.person = substring(h.hash FOR 16) AND NOT m.shared
                UNION ALL
                -- Erasures whose records an earlier release has purged.
                SELECT '{}', e.erased_at FROM ledger.erased e WHERE e.hash = h.hash
                OFFSET 0) x
            WHERE length(h.hash) = 32 AND (x.purposes <> '{}' OR x.erased_at IS NOT NULL)
            UNION ALL
            SELECT jsonb_build_array(h.number - 1, x.purposes, x.erased_at)
            FROM unnest(hashes) WITH ORDINALITY AS h (hash, number), ledger.match_composite_key(h.hash) x
            WHERE length(h.hash) > 32 AND (x.purposes <> '{}' OR x.erased_at IS NOT NULL)))
        FROM ledger.suppression_state t WHERE t.singleton AND t.key_fingerprint = fingerprint);
END
$$;
CREATE OR REPLACE FUNCTION ledger.opt_out_category(purposes text[]) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN purposes = '{sensitive}' THEN 'opt-out/only' WHEN 'sensitive' = ANY (purposes) THEN 'opt-out/combined' ELSE 'opt-out' END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.lock_open_request(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    PERFORM FROM ledger.request WHERE id = request_id FOR UPDATE;
    RETURN CASE WHEN FOUND THEN NULL WHEN EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'closed' ELSE 'unknown' END;
END
$$;
CREATE OR REPLACE FUNCTION staff.assign(request_id uuid, actor text, new_assignee text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE rejection text := ledger.lock_open_request(request_id);
BEGIN
    UPDATE ledger.request SET assignee = new_assignee WHERE id = request_id AND assignee IS DISTINCT FROM new_assignee;
    IF NOT FOUND THEN
        RETURN coalesce(rejection, 'already');
    END IF;
    PERFORM ledger.write_down(request_id, actor,
        jsonb_build_object('act', 'assign', 'details', jsonb_build_object('assignee', new_assignee)));
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION staff.assigned_requests(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer, user_name text)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, held boolean, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean,
               steps integer, steps_done integer, steps_failing integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    SELECT r.id, r.kind, r.regimes, r.channel, r.state, r.held, r.received_at, r.acknowledge_by, r.deadline,
           r.extended_to IS NOT NULL, s.total::integer, s.done::integer, s.failing::integer
    FROM ledger.request r CROSS JOIN LATERAL (
        SELECT count(*) AS total, count(*) FILTER (WHERE p.state = 'done') AS done,
               count(*) FILTER (WHERE p.state <> 'done' AND p.failures > 0 AND NOT p.settling) AS failing
        FROM ledger.step p WHERE p.request = r.id) s
    WHERE r.assignee = user_name AND (r.deadline, r.id) > (coalesce(after_time, '-infinity'), after_id)
        AND (r.state = ANY (states) AND r.kind = request_kind AND r.deadline < due_before) IS NOT FALSE
    ORDER BY r.deadline, r.id LIMIT max_rows
$$;
CREATE OR REPLACE FUNCTION staff.request_key(request_id uuid) RETURNS TABLE (epoch date, wrapped_key bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key FROM ledger.request r WHERE r.id = request_id
    UNION ALL
    SELECT NULL, NULL FROM ledger.closed c WHERE c.id = request_id
$$;
CREATE OR REPLACE FUNCTION staff.add_note(request_id uuid, actor text, ciphertext bytea, note_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE rejection text := ledger.lock_open_request(request_id);
BEGIN
    rejection := coalesce(rejection, (
        SELECT CASE WHEN r.last_note_hash = note_hash OR ciphertext = ANY (r.notes) THEN 'already'
                    WHEN cardinality(r.notes) >= 100 THEN 'too-many-notes' END
        FROM ledger.request r WHERE r.id = request_id));
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;
    UPDATE ledger.request SET notes = array_append(notes, ciphertext), last_note_hash = note_hash WHERE id = request_id;
    PERFORM ledger.write_down(request_id, actor, '{"act": "note"}');
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION staff.log_access(request_ids uuid[], actor text) RETURNS bigint[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN NOT ledger.has_seen_many(actor) THEN array_remove(ARRAY(
        SELECT desk.look(r.id, actor) FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.deadline, r.id), NULL) END
$$;
CREATE OR REPLACE FUNCTION staff.case_files(tickets bigint[])
RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, identifiers bytea, correction bytea, notes bytea[], candidates bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.id, r.epoch, r.wrapped_key,
           CASE WHEN EXISTS (SELECT FROM ledger.step s JOIN ledger.task_queues() l ON l.id = s.lane
                             WHERE s.request = r.id AND s.state = 'ready') THEN r.sealed ELSE '' END,
           r.correction, coalesce(r.notes, '{}'), CASE WHEN ledger.pending_selection(r.id) IS NOT NULL THEN r.candidates END
    FROM ledger.request r WHERE r.id = ANY (ARRAY(SELECT ledger.admitted(t, 'look') FROM unnest(tickets) t))
$$;
CREATE OR REPLACE FUNCTION ledger.correction_blocker(r ledger.request) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN r.kind <> 'correction' THEN 'not-a-correction'
                WHEN r.state = 'awaiting-approval' THEN 'not-approved'
                WHEN NOT ledger.has_pending_step(r.id, 'correct') AND ledger.required_targets(r.id) = '{}' THEN 'no-targets' END;
END
$$;
CREATE OR REPLACE FUNCTION staff.enter_correction(request_id uuid, actor text, ciphertext bytea, values_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rejection text := ledger.lock_open_request(request_id);
    queues integer[] := ARRAY(SELECT l.id FROM ledger.lane l WHERE l.operation = 'correct');
BEGIN
    -- Locking the steps rules out a concurrent claim, whose values could arrive after the new ones.
    PERFORM FROM ledger.step s WHERE s.request = request_id ORDER BY s.lane FOR UPDATE;
    rejection := coalesce(rejection, (
        SELECT CASE WHEN r.correction_hash = values_hash THEN 'already'
                    WHEN EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.lane = ANY (queues)
                                     AND s.lease IS NOT NULL AND s.due_at > now()) THEN 'in-progress'
                    ELSE ledger.correction_blocker(r) END
        FROM ledger.request r WHERE r.id = request_id));
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;
    UPDATE ledger.request SET correction = ciphertext, correction_hash = values_hash, state = 'open' WHERE id = request_id;
    UPDATE ledger.step s
    SET state = 'parked', deadline = r.deadline, due_at = NULL, lease = NULL, worker = NULL, failures = 0, last_failure = NULL,
        detail = NULL, outcome = NULL, evidence = NULL, finished_at = NULL, rules = NULL
    FROM ledger.request r
    WHERE r.id = request_id AND s.request = request_id AND s.lane = ANY (queues)
        AND (s.outcome IS NULL OR s.outcome IN ('applied', 'attested'));
    PERFORM ledger.write_down(request_id, actor, '{"act": "correct"}');
    PERFORM ledger.advance_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_task_on_hold(s ledger.step, target_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN s.lane > 0 AND ledger.is_on_hold(s.request, target_name);
END
$$;
CREATE OR REPLACE FUNCTION ledger.task_queues() RETURNS SETOF ledger.lane
LANGUAGE sql STABLE ROWS 4 SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.* FROM ledger.lane l WHERE l.manual AND NOT ledger.is_retired_lane(l)
$$;
CREATE OR REPLACE FUNCTION ledger.count_tasks(max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(x.target, least(x.tasks, max_count)), '{}') FROM (
        SELECT l.target, count(*) AS tasks FROM ledger.task_queues() l CROSS JOIN LATERAL (
            SELECT FROM ledger.step s WHERE s.lane = l.id AND s.state = 'ready' ORDER BY s.deadline LIMIT max_count) s
        GROUP BY 1) x
$$;
CREATE OR REPLACE FUNCTION staff.tasks(target_name text, after_time timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
    SELECT coalesce(jsonb_agg(ledger.desk_entry(r) || jsonb_build_object('purposes', coalesce(ledger.purposes_of(r.kind, r.purposes), '{}'))
                              ORDER BY r.deadline, r.id), '[]')
    FROM ledger.request r WHERE r.id = ANY (ARRAY(
        SELECT x.request FROM ledger.task_queues() l CROSS JOIN LATERAL (
            SELECT s.deadline, s.request FROM ledger.step s
            WHERE s.lane = l.id AND s.state = 'ready' AND (s.deadline, s.request) > (coalesce(after_time, '-infinity'), after_id)
                AND NOT ledger.is_task_on_hold(s, target_name)
            ORDER BY s.deadline, s.request LIMIT max_rows) x
        WHERE l.target = target_name ORDER BY x.deadline, x.request LIMIT max_rows))
$$;
CREATE OR REPLACE FUNCTION ledger.attest(request_ids uuid[], actor text, target_name text, result text, chunks bytea[]) RETURNS uuid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    queues integer[] := ARRAY(
        SELECT l.id FROM ledger.task_queues() l
        WHERE l.target = target_name AND (l.operation <> 'export' OR result = 'nothing-held' OR chunks IS NOT NULL));
    attestation jsonb := jsonb_strip_nulls(jsonb_build_object(
        'attestation', result, 'attestedBy', actor, 'found', nullif(result, 'notified') = 'done',
        'bytes', (SELECT sum(octet_length(c)) FROM unnest(chunks) c)));
    completed uuid[];
BEGIN
    PERFORM ledger.durably();
    IF result IS NULL OR result NOT IN ('done', 'nothing-held', 'notified') THEN
        RAISE EXCEPTION 'invalid result for a manual task' USING ERRCODE = 'DR006';
    END IF;
    -- Serialize per request, as in worker.conclude.
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    WITH attested AS (
        UPDATE ledger.step s
        SET state = 'done', outcome = 'attested', erasure = NULL, settling = false, finished_at = now(),
            -- Staff find nothing if the data was already erased, for example before the target became manual.
            evidence = coalesce((SELECT e || CASE result WHEN 'done' THEN attestation ELSE attestation - 'found' END
                                 FROM ledger.erasure_evidence(s) e WHERE NOT e @> '{"found": false}'), attestation)
        WHERE s.request = ANY (request_ids) AND s.lane = ANY (queues) AND s.state = 'ready' AND NOT ledger.is_task_on_hold(s, target_name)
            -- A user who last saw corrected values that another user has replaced applied the wrong ones.
            AND (SELECT max(e.id) FILTER (WHERE e.entry::jsonb ->> 'act' = 'correct')
                        > max(e.id) FILTER (WHERE e.entry::jsonb ->> 'act' IN ('look', 'correct') AND e.entry::jsonb ->> 'by' = actor)
                 FROM ledger.record e WHERE e.request = s.request) IS NOT TRUE
        RETURNING s.request)
    SELECT coalesce(array_agg(a.request), '{}') INTO completed FROM attested a;
    -- A worker may have stored chunks before the target became manual.
    DELETE FROM ledger.piece p WHERE p.request = ANY (completed) AND p.lane = ANY (queues)
        AND (SELECT s.outcome FROM ledger.step s WHERE s.request = p.request AND s.lane = p.lane) = 'attested';
    INSERT INTO ledger.piece (request, lane, number, sealed)
    SELECT s.request, s.lane, c.n - 1, c.chunk FROM unnest(chunks) WITH ORDINALITY AS c (chunk, n), ledger.step s
    WHERE s.request = ANY (completed) AND s.lane = ANY (queues) AND s.outcome = 'attested';
    PERFORM ledger.write_down(c, actor, jsonb_build_object(
        'act', 'attest', 'details', jsonb_build_object('target', target_name, 'result', result)))
    FROM unnest(completed) c;
    PERFORM ledger.end_whole(completed);
    RETURN ARRAY(
        SELECT r FROM unnest(request_ids) r
        WHERE r <> ALL (completed) AND (gateway.view(r) -> 'steps' @> jsonb_build_array(
            jsonb_build_object('target', target_name, 'evidence', attestation - 'found'))) IS NOT TRUE);
END
$$;
CREATE OR REPLACE FUNCTION staff.complete_tasks(request_ids uuid[], actor text, target_name text, result text) RETURNS uuid[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.attest(request_ids, actor, target_name, result, NULL)
$$;
CREATE OR REPLACE FUNCTION staff.export_queue(request_id uuid, target_name text) RETURNS integer
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.lane FROM ledger.step s JOIN ledger.task_queues() l ON l.id = s.lane
    WHERE s.request = request_id AND l.target = target_name AND l.operation = 'export' ORDER BY s.state = 'done' LIMIT 1
$$;
CREATE OR REPLACE FUNCTION staff.upload_export(request_id uuid, actor text, queue integer, chunks bytea[], upload_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE skipped uuid[] := ledger.attest(ARRAY[request_id], actor, (SELECT l.target FROM ledger.lane l WHERE l.id = queue), 'done', chunks);
BEGIN
    UPDATE ledger.piece p SET file_hash = upload_hash
    WHERE skipped = '{}' AND p.request = request_id AND p.lane = queue AND p.number = 0 AND (p.file_hash = upload_hash) IS NOT FALSE;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'no-task' END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.queue_acknowledgments(request_ids uuid[], options jsonb[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    WITH mailed AS (
        UPDATE ledger.request r SET recipient = decode(g.option ->> 'recipient', 'hex')
        FROM unnest(request_ids, options) AS g (id, option) WHERE r.id = ANY (ARRAY[g.id]) AND g.option ? 'recipient'
        RETURNING r.id, coalesce(r.acknowledge_by, r.answer_by) AS deadline)
    INSERT INTO ledger.notice (request, letter, deadline, due_at)
    SELECT m.id, 'receipt', m.deadline, now() + interval '30 seconds' FROM mailed m;
END
$$;
CREATE OR REPLACE FUNCTION ledger.announce_extension(request_id uuid, new_deadline timestamptz, reason text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE r ledger.request;
BEGIN
    SELECT * INTO r FROM ledger.request WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'too-late' ELSE 'unknown' END;
    ELSIF EXISTS (SELECT FROM ledger.notice n WHERE n.request = request_id AND n.letter = 'extension' AND n.state IN ('queued', 'accepted')) THEN
        RETURN 'already';
    ELSIF r.recipient IS NULL OR r.extended_to IS NOT NULL OR r.answer_by < now() THEN
        RETURN 'too-late';
    ELSIF new_deadline <= r.answer_by THEN
        RAISE EXCEPTION 'the extended deadline must be later than the original deadline' USING ERRCODE = 'DR002';
    END IF;
    DELETE FROM ledger.notice n WHERE n.request = request_id AND n.letter = 'extension';
    INSERT INTO ledger.notice (request, letter, deadline, extended_to, extension_reason)
    VALUES (request_id, 'extension', r.answer_by, new_deadline, reason);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.queue_responses(request_ids uuid[], final_state text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE owed uuid[] := ARRAY(
    SELECT r.id FROM ledger.request r JOIN ledger.closed c ON c.id = ANY (ARRAY[r.id])
    WHERE r.id = ANY (request_ids) AND r.recipient IS NOT NULL AND final_state NOT IN ('withdrawn', 'unreadable')
        AND NOT c.steps @> '[{"evidence": {"reason": "filed-anew"}}]');
BEGIN
    -- Unlike a list of the unsent states, this condition leaves the planner only the primary key.
    UPDATE ledger.notice n SET state = 'canceled' WHERE n.request = ANY (request_ids) AND n.state <> 'accepted';
    UPDATE ledger.closed c SET response_required = true WHERE c.id = ANY (owed) AND NOT c.response_required;
    DELETE FROM ledger.contact c WHERE c.request = ANY (owed);
    -- The ciphertext holds only the address and is normally deleted within seconds, so re-encryption
    -- can wait.
    WITH kept AS (
        INSERT INTO ledger.contact (request, due_at, expires_at, epoch, wrapped_key, sealed, encrypted_at, rotate_at, mailed)
        SELECT r.id, least(r.deadline, now() + ledger.contact_retention()), now() + ledger.contact_retention(),
               r.epoch, r.wrapped_key, r.recipient, coalesce(r.rewrapped_at, r.filed_at), now() + interval '1 hour', true
        FROM ledger.request r WHERE r.id = ANY (owed) RETURNING request, due_at)
    INSERT INTO ledger.notice (request, letter, deadline) SELECT k.request, 'answer', k.due_at FROM kept k;
END
$$;
CREATE OR REPLACE FUNCTION ledger.cancel_notice(request_id uuid, action jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF action ->> 'act' IN ('letter', 'extend') THEN
        UPDATE ledger.notice n SET state = 'canceled'
        WHERE n.request = request_id AND n.state <> 'accepted'
            AND n.letter = coalesce(replace(action #>> '{details,letter}', 'refusal', 'answer'), 'extension');
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION worker.claim_notices(max_rows integer)
RETURNS TABLE (letter text, request_view jsonb, claimed_at timestamptz, epoch date, wrapped_key bytea, recipient bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH
    due AS MATERIALIZED (
        SELECT n.request, n.letter FROM ledger.notice n WHERE n.state = 'queued' AND n.due_at <= now()
        ORDER BY n.due_at LIMIT max_rows FOR UPDATE SKIP LOCKED),
    claimed AS (
        UPDATE ledger.notice n SET due_at = now() + interval '2 minutes', attempts = n.attempts + 1
        FROM due d WHERE n.request = ANY (ARRAY[d.request]) AND n.letter = d.letter RETURNING n.*)
    SELECT n.letter,
           gateway.view(n.request) || jsonb_strip_nulls(jsonb_build_object('extended_to', n.extended_to, 'extension_reason', n.extension_reason)),
           now(), a.epoch, a.wrapped_key, a.recipient
    FROM claimed n LEFT JOIN LATERAL (
        SELECT r.epoch, r.wrapped_key, r.recipient FROM ledger.request r WHERE r.id = n.request
        UNION ALL
        SELECT c.epoch, c.wrapped_key, c.sealed FROM ledger.contact c WHERE c.request = n.request AND c.expires_at > now()
        LIMIT 1) a ON true;
    IF FOUND THEN
        PERFORM ledger.durably();
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION worker.finish_notices(results jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC'
SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    request_ids uuid[] := ARRAY(SELECT (x ->> 'request')::uuid FROM jsonb_array_elements(results) x);
    result ledger.notice;
    updated ledger.notice;
    letter_name text;
BEGIN
    PERFORM ledger.durably();
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    PERFORM FROM ledger.closed WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    FOR result IN SELECT * FROM jsonb_populate_recordset(NULL::ledger.notice, results) LOOP
        UPDATE ledger.notice n
        SET state = result.state, failure = result.failure, reply_code = result.reply_code,
            accepted_at = CASE result.state WHEN 'accepted' THEN now() END,
            due_at = now() + least(interval '5 seconds' * 2 ^ least(n.attempts, 10), interval '15 minutes')
        WHERE n.request = result.request AND n.letter = result.letter
            AND CASE result.state WHEN 'accepted' THEN n.accepted_at IS NULL ELSE n.state = 'queued' END
        RETURNING n.* INTO updated;
        CONTINUE WHEN NOT FOUND OR updated.state = 'queued';
        letter_name := coalesce((SELECT 'refusal' FROM ledger.closed c
                                 WHERE c.id = updated.request AND updated.letter = 'answer' AND c.decision ->> 'outcome' = 'refused'),
                                updated.letter);
        IF updated.state <> 'accepted' THEN
            PERFORM ledger.write_down(updated.request, 'Domicile', jsonb_build_object('act', 'email-failed', 'details', jsonb_build_object(
                'letter', letter_name, 'reason', updated.failure, 'replyCode', updated.reply_code)));
            CONTINUE;
        END IF;
        PERFORM ledger.record_letter(updated.request, letter_name);
        PERFORM ledger.write_down(updated.request, 'Domicile', jsonb_build_object('act', 'letter', 'details', jsonb_build_object(
            'letter', letter_name, 'email', 'accepted by relay')));
        IF updated.letter = 'extension' AND now() <= updated.deadline THEN
            PERFORM ledger.act(updated.request, 'Domicile', jsonb_build_object('act', 'extend', 'details', jsonb_build_object(
                'to', updated.extended_to, 'reason', updated.extension_reason)));
        END IF;
    END LOOP;
END
$$;
CREATE OR REPLACE FUNCTION ledger.record_bounce(request_id uuid, letter_name text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    is_open boolean;
    sent ledger.notice;
BEGIN
    PERFORM FROM ledger.request WHERE id = request_id FOR UPDATE;
    is_open := FOUND;
    PERFORM FROM ledger.closed WHERE id = request_id FOR UPDATE;
    IF NOT (is_open OR FOUND) THEN
        RETURN 'unknown';
    END IF;
    SELECT * INTO sent FROM ledger.notice n WHERE n.request = request_id AND n.letter = letter_name AND n.attempts > 0 FOR UPDATE;
    IF NOT FOUND THEN
        RETURN 'too-late';
    ELSIF sent.state = 'failed' OR sent.failure = 'bounced' THEN
        RETURN 'already';
    END IF;
    UPDATE ledger.notice n
    -- The final response replaces the earlier letters. Its task expires relative to `queued_at`.
    SET state = CASE WHEN n.state <> 'canceled' AND (is_open OR n.letter = 'answer') THEN 'failed' ELSE 'canceled' END,
        failure = 'bounced', reply_code = NULL, accepted_at = coalesce(n.accepted_at, now()), queued_at = now()
    WHERE n.request = request_id AND n.letter = letter_name;
    -- A different time stems from a letter or an export that staff have delivered.
    UPDATE ledger.request SET acknowledged_at = NULL WHERE id = request_id AND letter_name = 'receipt' AND acknowledged_at = sent.accepted_at;
    UPDATE ledger.closed SET responded_at = NULL WHERE id = request_id AND letter_name = 'answer' AND responded_at = sent.accepted_at;
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.notice_delay_cutoff() RETURNS timestamptz
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT now() - interval '4 hours'
$$;
CREATE OR REPLACE FUNCTION ledger.format_notices(request_id uuid) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN (SELECT jsonb_agg(jsonb_build_object(
                'letter', n.letter, 'failure', n.failure, 'reply_code', n.reply_code, 'accepted_at', n.accepted_at,
                'state', CASE WHEN n.state = 'queued' AND n.queued_at < ledger.notice_delay_cutoff() THEN 'delayed' ELSE n.state END)
                ORDER BY array_position('{receipt,extension,answer}', n.letter))
            FROM ledger.notice n WHERE n.request = request_id);
END
$$;
CREATE OR REPLACE FUNCTION ledger.unsent_letters(kinds text[], after_time timestamptz, after_id uuid, max_rows integer)
RETURNS TABLE (kind text, request uuid, deadline timestamptz)
LANGUAGE plpgsql STABLE ROWS 10 SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    delayed_before timestamptz := ledger.notice_delay_cutoff();
    expired_before timestamptz := now() - ledger.contact_retention();
BEGIN
    RETURN QUERY
    SELECT k.name, x.request, x.deadline FROM unnest(kinds) k (name) CROSS JOIN LATERAL (
        SELECT n.request, n.deadline FROM ledger.notice n
        WHERE n.state IN ('queued', 'failed') AND (n.letter = 'answer') = (k.name = 'respond')
            AND (n.deadline, n.request) > (after_time, after_id) AND (n.state = 'failed' OR n.queued_at < delayed_before)
            AND CASE n.letter
                WHEN 'answer' THEN n.queued_at > expired_before
                WHEN 'extension' THEN (SELECT e.state FROM ledger.notice e WHERE e.request = n.request AND e.letter = 'receipt')
                    IN ('accepted', 'canceled')
                ELSE true END
        ORDER BY n.deadline, n.request LIMIT max_rows) x
    WHERE k.name IN ('acknowledge', 'respond');
END
$$;
CREATE OR REPLACE FUNCTION staff.has_any_identifier(request_id uuid, search_hashes bytea[]) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.mention m WHERE m.request = request_id AND m.person = ANY (search_hashes))
$$;
CREATE OR REPLACE FUNCTION ledger.record_appeal(request_id uuid, original_id uuid) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.appeal (request, original, original_deciders)
    VALUES (request_id, original_id, array_remove(ARRAY(
        SELECT c.decision ->> 'by' FROM ledger.closed c WHERE c.id = original_id
        UNION
        SELECT c.entry ->> 'by' FROM ledger.changes(original_id, 0) c WHERE c.entry ->> 'act' = 'except'), NULL));
    SELECT ledger.write_down(original_id, c.entry ->> 'by',
        jsonb_build_object('act', 'appeal', 'details', jsonb_build_object('appeal', request_id)))
    FROM ledger.changes(request_id, 0) c WHERE c.entry ->> 'act' = 'file'
$$;
CREATE OR REPLACE FUNCTION ledger.reviews_own_decision(request_id uuid, actor text, action jsonb) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM ledger.appeal a WHERE a.request = request_id AND actor = ANY (a.original_deciders)
            AND (action ->> 'act' IN ('approve', 'refuse', 'except')
                 OR action #>> '{details,outcome}' = 'refused'))
$$;
CREATE OR REPLACE FUNCTION ledger.appeal_view(request_id uuid) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN coalesce(
        (SELECT to_jsonb(a) - 'request' FROM ledger.appeal a WHERE a.request = request_id),
        (SELECT jsonb_build_object('appealed_in', max(a.request::text) FILTER (WHERE c.id IS NULL), 'abandoned', count(c.id))
         FROM ledger.appeal a
         LEFT JOIN ledger.closed c ON c.id = ANY (ARRAY[a.request]) AND c.state IN ('withdrawn', 'unreadable') AND c.decision IS NULL
         WHERE a.original = request_id HAVING count(*) > 0));
END
$$;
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
CREATE OR REPLACE FUNCTION desk.to_do(wanted text[], after_time timestamptz, after_id uuid, most integer, enough integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.tasks(wanted, after_time, after_id, most, enough) #- '{counts,acknowledge}' #- '{counts,respond}'
$$;
CREATE OR REPLACE FUNCTION gateway.record(after bigint, most integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(e.entry - 'signatures' ORDER BY e.n), '[]')
    FROM jsonb_array_elements(ledger.told(after, most)) WITH ORDINALITY AS e (entry, n)
$$;
CREATE OR REPLACE FUNCTION desk.record(after bigint, most integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.record(after, most)
$$;
