-- Checks the dates by which the residual copies of erased data are gone. A target has one watermark, `gone_before`, for
-- each place that keeps copies, and no request is updated. A step is overdue if its date has passed and a watermark has
-- not. The operator reports the place `store`, and workers report the others (ResiduePlace in Rust).

-- Returns the places that can have copies after a formatted step, each with the time that its watermark must pass.
CREATE OR REPLACE FUNCTION ledger.residue_places(step jsonb) RETURNS TABLE (place text, erased_at timestamptz)
LANGUAGE sql STABLE BEGIN ATOMIC
    -- Only a store's evidence counts standbys (`showIt`). Large tables hold the data until their scheduled rewrite, whose
    -- period ends with the day that every cleanup gets.
    SELECT 'store', (step ->> 'finished_at')::timestamptz
        + interval '24 hours' * coalesce((step #>> '{evidence,probed,tablesRewrittenWithinDays}')::integer - 1, 0)
    WHERE step -> 'outcome' ? 'until' AND step #> '{evidence,probed,standbys,showIt}' IS NOT NULL
    UNION ALL
    -- The date was computed shortly before the step finished, so an unchanged period needs the hour of tolerance.
    SELECT p.place, date_trunc('hour', p.since::timestamptz, 'UTC') - interval '1 hour'
    FROM (VALUES ('declared', step ->> 'finished_at'), ('logs', step ->> 'finished_at'),
                 ('noncurrent-versions', CASE WHEN step #> '{evidence,probed}' ? 'lockedUntil' THEN step ->> 'finished_at' END),
                 ('unlocked-versions', step #>> '{evidence,probed,lockedUntil}')) p (place, since)
    -- With the note `residue`, the date is a placeholder that no outcome shows.
    WHERE p.since IS NOT NULL AND step -> 'outcome' ? 'until' AND NOT step @? '$.evidence.probed.**.residue ? (@.type() == "string")';
END;

-- Returns the time before which erased data has left a place. A period is assumed to hold for two days after a worker
-- read it, so that a date does not lapse between two readings. Only a reading advances `gone_before` for good.
CREATE OR REPLACE FUNCTION ledger.residue_watermark(checked ledger.residue_check) RETURNS timestamptz
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT greatest(checked.gone_before, least(now(), checked.read_at + interval '48 hours') - checked.period, '-infinity')
$$;

-- Adds the flag `residue_overdue` to those of these formatted steps that are overdue. That includes the steps of a
-- store that has never been checked, and of a place that was removed too early.
CREATE OR REPLACE FUNCTION ledger.with_overdue_residue(steps jsonb) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE step jsonb;
BEGIN
    FOR i IN 0 .. jsonb_array_length(steps) - 1 LOOP
        step := steps -> i;
        CONTINUE WHEN ((step #>> '{outcome,until}')::timestamptz <= now()) IS NOT TRUE;
        IF EXISTS (SELECT FROM ledger.residue_places(step) p LEFT JOIN ledger.residue_check c ON c.target = step ->> 'target' AND c.place = p.place
                   WHERE (c.place IS NOT NULL OR p.place = 'store') AND ledger.residue_watermark(c) <= p.erased_at
                       AND (p.place = 'store' OR c.ended_at IS NULL OR (step ->> 'finished_at')::timestamptz < c.ended_at)) THEN
            steps := jsonb_set(steps, ARRAY[i::text, 'residue_overdue'], 'true');
        END IF;
    END LOOP;
    RETURN steps;
END
$$;

-- Returns {target name: causes and remedies} for the targets at which a closed request is overdue. A place that can no
-- longer be checked has no task, because nothing could clear it. After an upgrade, a store needs some hours to confirm
-- its first cleanup, which is no task for staff either.
CREATE OR REPLACE FUNCTION ledger.list_overdue_residue() RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(o.target, o.causes), '{}') FROM (
        SELECT c.target, string_agg(DISTINCT CASE WHEN c.read_at < now() - interval '48 hours'
            THEN 'no worker has read the target''s retention settings for two days; keep a worker running, and fix the target''s other errors'
            ELSE c.cause END, '. Also, ') AS causes
        FROM ledger.residue_check c
        WHERE (c.place <> 'store' OR c.gone_before IS NOT NULL OR c.first_checked_at < now() - interval '1 day')
            AND c.ended_at IS NULL AND NOT ledger.is_retired_target(c.target)
            AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = c.target AND t.task_identifiers IS NOT NULL)
            AND EXISTS (SELECT FROM ledger.residue_date d
                        WHERE d.target = c.target AND d.place = c.place AND d.erased_in >= ledger.residue_watermark(c) AND d.until <= now())
        GROUP BY 1) o
$$;

-- Returns the targets with unconfirmed dates whose reading is about to expire, so that an empty pool starts a worker.
CREATE OR REPLACE FUNCTION ledger.targets_to_read_again() RETURNS SETOF text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.target FROM ledger.residue_check c
    WHERE c.ended_at IS NULL AND c.read_at BETWEEN now() - interval '48 hours' AND now() - interval '24 hours'
        AND EXISTS (SELECT FROM ledger.residue_date d WHERE d.target = c.target AND d.place = c.place)
$$;

-- Copies the dates of the next closed requests to ledger.residue_date. Closing therefore costs nothing extra, each
-- request is read once for all targets, and a task outlasts the purge of its requests. A new place starts from the
-- first request.
CREATE OR REPLACE FUNCTION ledger.collect_residue_dates() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE slowest ledger.residue_check;
BEGIN
    SELECT * INTO slowest FROM ledger.residue_check c ORDER BY c.last_closed_at, c.last_request LIMIT 1;
    WITH
    batch AS MATERIALIZED (
        SELECT c.closed_at, c.id, c.steps FROM ledger.closed c
        -- closed_at is the start of a transaction, so the cursor stays behind those that may not have committed.
        WHERE c.state = 'closed' AND (c.closed_at, c.id) > (slowest.last_closed_at, slowest.last_request) AND c.closed_at < now() - interval '1 hour'
        ORDER BY c.closed_at, c.id LIMIT 2000),
    dates AS MATERIALIZED (
        SELECT s.step ->> 'target' AS target, p.place, date_trunc('hour', p.erased_at, 'UTC') AS erased_in,
               min((s.step #>> '{outcome,until}')::timestamptz) AS until
        FROM batch CROSS JOIN LATERAL jsonb_array_elements(batch.steps) AS s (step) CROSS JOIN LATERAL ledger.residue_places(s.step) p
        GROUP BY 1, 2, 3),
    collected AS (
        INSERT INTO ledger.residue_date AS d (target, place, erased_in, until)
        SELECT target, place, dates.erased_in, dates.until FROM dates JOIN ledger.residue_check c USING (target, place)
        WHERE (dates.erased_in < c.gone_before) IS NOT TRUE
        ON CONFLICT (target, place, erased_in) DO UPDATE SET until = least(d.until, excluded.until))
    UPDATE ledger.residue_check c SET last_closed_at = newest.closed_at, last_request = newest.id
    FROM (SELECT b.closed_at, b.id FROM batch b ORDER BY b.closed_at DESC, b.id DESC LIMIT 1) newest
    WHERE (c.last_closed_at, c.last_request) < (newest.closed_at, newest.id);
END
$$;

-- Serializes the reports of workers and of the operators of a multi-cluster store.
CREATE OR REPLACE FUNCTION ledger.begin_residue_report() RETURNS void
LANGUAGE sql BEGIN ATOMIC
    -- A report that a failover loses is repeated, so the commit need not wait for the quorum.
    SELECT set_config('synchronous_commit', 'local', true);
    SELECT pg_advisory_xact_lock(hashtext('observer.report_residue'));
END;

-- Records the periods that a worker has read at a target, and ends the checks of the target's other places. `bounds` is
-- an array of {place, seconds, cause}. Returns false, and stores nothing, if the target's rules have another `digest`.
CREATE OR REPLACE FUNCTION worker.report_residue(target_name text, digest text, has_store boolean, bounds jsonb) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.rules = digest) THEN
        RETURN false;
    END IF;
    PERFORM ledger.begin_residue_report();
    INSERT INTO ledger.residue_check AS c (target, place, period, read_at, gone_before, cause)
    SELECT target_name, b.place, make_interval(secs => b.seconds), now(), date_trunc('hour', now() - make_interval(secs => b.seconds), 'UTC'), b.cause
    FROM jsonb_to_recordset(bounds) AS b (place text, seconds bigint, cause text) WHERE b.place <> 'store'
    ON CONFLICT (target, place) DO UPDATE SET period = excluded.period, read_at = excluded.read_at, ended_at = NULL,
        gone_before = greatest(c.gone_before, excluded.gone_before), cause = excluded.cause;
    UPDATE ledger.residue_check c SET ended_at = now(), period = NULL
    WHERE c.target = target_name AND c.ended_at IS NULL
        AND CASE c.place WHEN 'store' THEN NOT has_store ELSE NOT bounds @> jsonb_build_array(jsonb_build_object('place', c.place)) END;
    RETURN true;
END
$$;

-- Advances the stores' watermarks, and updates the dates of all places. `reports` is an array of ResidueReport (Rust). A
-- call that changes nothing writes no WAL.
--
-- A backup contains erased rows until the store has cleaned its files, so the watermark is the last cleanup before the
-- oldest other copy, and not the time of that copy. Cleanups before the first check are assumed to have been on time.
CREATE OR REPLACE FUNCTION observer.report_residue(reports jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    report record;
    checked ledger.residue_check;
BEGIN
    PERFORM ledger.require_operator();
    PERFORM ledger.begin_residue_report();
    FOR report IN SELECT * FROM jsonb_to_recordset(reports) AS r (target text, cleaned_before timestamptz, copies_since timestamptz, cause text) LOOP
        INSERT INTO ledger.residue_check (target) VALUES (report.target) ON CONFLICT DO NOTHING;
        SELECT * INTO checked FROM ledger.residue_check c WHERE c.target = report.target AND c.place = 'store';
        IF report.cleaned_before > ALL (checked.cleanups) AND report.cleaned_before IS NOT NULL THEN
            checked.cleanups := checked.cleanups || report.cleaned_before;
        END IF;
        SELECT greatest(checked.gone_before, date_trunc('hour', least(
                   max(cleanup), report.copies_since,
                   greatest(checked.first_checked_at, max(cleanup) FILTER (WHERE (cleanup > report.copies_since) IS NOT TRUE))), 'UTC'))
        -- The last cleanup is never discarded, so there is no row only while there is no watermark.
        INTO checked.gone_before FROM unnest(checked.cleanups) cleanup HAVING count(*) > 0;
        checked.cleanups := ARRAY(SELECT cleanup FROM unnest(checked.cleanups) cleanup WHERE cleanup >= checked.gone_before);
        UPDATE ledger.residue_check c SET cleanups = checked.cleanups, gone_before = checked.gone_before, cause = report.cause, ended_at = NULL
        WHERE c.target = report.target AND c.place = 'store'
            AND (c.cleanups, c.gone_before, c.cause, c.ended_at) IS DISTINCT FROM (checked.cleanups, checked.gone_before, report.cause, NULL);
    END LOOP;
    PERFORM ledger.collect_residue_dates();
    FOR checked IN SELECT * FROM ledger.residue_check LOOP
        DELETE FROM ledger.residue_date d WHERE d.target = checked.target AND d.place = checked.place AND d.erased_in < checked.gone_before;
    END LOOP;
END
$$;
