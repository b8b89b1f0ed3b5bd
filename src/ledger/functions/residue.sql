-- Checks the dates by which the residual copies of erased data in stores are gone. Each store target has one watermark,
-- `gone_before`, and no request is updated. A step is overdue if its date has passed and the watermark has not.

-- Returns the time that the watermark must pass for a formatted step, or null unless the step has a date in a store.
-- Only a store's evidence counts standbys (`showIt`). Large tables hold the data until their scheduled rewrite, whose
-- period ends with the day that every cleanup gets.
CREATE OR REPLACE FUNCTION ledger.store_erasure_time(step jsonb) RETURNS timestamptz STABLE
    RETURN CASE WHEN step -> 'outcome' ? 'until' AND step #> '{evidence,probed,standbys,showIt}' IS NOT NULL THEN
        (step ->> 'finished_at')::timestamptz
        + interval '24 hours' * coalesce((step #>> '{evidence,probed,tablesRewrittenWithinDays}')::integer - 1, 0) END;

-- Adds the flag `residue_overdue` to those of these formatted steps that are overdue. That includes the steps of a
-- target that has never been checked, or was removed too early.
CREATE OR REPLACE FUNCTION ledger.with_overdue_residue(steps jsonb) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE step jsonb;
BEGIN
    FOR i IN 0 .. jsonb_array_length(steps) - 1 LOOP
        step := steps -> i;
        CONTINUE WHEN ledger.store_erasure_time(step) IS NULL OR (step #>> '{outcome,until}')::timestamptz > now();
        IF NOT EXISTS (SELECT FROM ledger.residue_check c WHERE c.target = step ->> 'target' AND c.gone_before > ledger.store_erasure_time(step)) THEN
            steps := jsonb_set(steps, ARRAY[i::text, 'residue_overdue'], 'true');
        END IF;
    END LOOP;
    RETURN steps;
END
$$;

-- Returns {target name: cause and remedy} for the targets at which a closed request is overdue. After an upgrade, a
-- store needs some hours to confirm its first cleanup, which is no task for staff.
CREATE OR REPLACE FUNCTION ledger.list_overdue_residue() RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(c.target, c.cause), '{}') FROM ledger.residue_check c
    WHERE (c.gone_before IS NOT NULL OR c.first_checked_at < now() - interval '1 day') AND NOT ledger.is_retired_target(c.target)
        AND EXISTS (SELECT FROM ledger.residue_date d WHERE d.target = c.target AND d.until <= now())
$$;

-- Copies the dates of the next closed requests to ledger.residue_date. Closing therefore costs nothing extra, each
-- request is read once, and a task outlasts the purge of its requests.
CREATE OR REPLACE FUNCTION ledger.collect_residue_dates(checked ledger.residue_check) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    WITH
    batch AS MATERIALIZED (
        SELECT c.closed_at, c.id, c.steps FROM ledger.closed c
        -- closed_at is the start of a transaction, so the cursor stays behind those that may not have committed.
        WHERE c.state = 'closed' AND (c.closed_at, c.id) > (checked.last_closed_at, checked.last_request) AND c.closed_at < now() - interval '1 hour'
        ORDER BY c.closed_at, c.id LIMIT 2000),
    collected AS (
        INSERT INTO ledger.residue_date AS d (target, erased_in, until)
        SELECT checked.target, date_trunc('hour', ledger.store_erasure_time(s.step), 'UTC'), min((s.step #>> '{outcome,until}')::timestamptz)
        FROM batch CROSS JOIN LATERAL jsonb_array_elements(batch.steps) AS s (step)
        WHERE s.step ->> 'target' = checked.target AND ledger.store_erasure_time(s.step) IS NOT NULL GROUP BY 2
        ON CONFLICT (target, erased_in) DO UPDATE SET until = least(d.until, excluded.until))
    UPDATE ledger.residue_check c SET last_closed_at = newest.closed_at, last_request = newest.id
    FROM (SELECT b.closed_at, b.id FROM batch b ORDER BY b.closed_at DESC, b.id DESC LIMIT 1) newest WHERE c.target = checked.target
$$;

-- Advances the watermarks. `reports` is an array of ResidueReport (Rust). A call that changes nothing writes no WAL.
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
    -- A report that a failover loses is repeated, so the commit need not wait for the quorum.
    PERFORM set_config('synchronous_commit', 'local', true);
    -- Serializes the operators of a multi-cluster store.
    PERFORM pg_advisory_xact_lock(hashtext('observer.report_residue'));
    FOR report IN SELECT * FROM jsonb_to_recordset(reports) AS r (target text, cleaned_before timestamptz, copies_since timestamptz, cause text) LOOP
        INSERT INTO ledger.residue_check (target) VALUES (report.target) ON CONFLICT DO NOTHING;
        SELECT * INTO checked FROM ledger.residue_check c WHERE c.target = report.target;
        IF report.cleaned_before > ALL (checked.cleanups) AND report.cleaned_before IS NOT NULL THEN
            checked.cleanups := checked.cleanups || report.cleaned_before;
        END IF;
        SELECT greatest(checked.gone_before, date_trunc('hour', least(
                   max(cleanup), report.copies_since,
                   greatest(checked.first_checked_at, max(cleanup) FILTER (WHERE (cleanup > report.copies_since) IS NOT TRUE))), 'UTC'))
        -- The last cleanup is never discarded, so there is no row only while there is no watermark.
        INTO checked.gone_before FROM unnest(checked.cleanups) cleanup HAVING count(*) > 0;
        checked.cleanups := ARRAY(SELECT cleanup FROM unnest(checked.cleanups) cleanup WHERE cleanup >= checked.gone_before);
        UPDATE ledger.residue_check c SET cleanups = checked.cleanups, gone_before = checked.gone_before, cause = report.cause
        WHERE c.target = report.target AND (c.cleanups, c.gone_before, c.cause) IS DISTINCT FROM (checked.cleanups, checked.gone_before, report.cause);
        PERFORM ledger.collect_residue_dates(checked);
        DELETE FROM ledger.residue_date d WHERE d.target = report.target AND d.erased_in < checked.gone_before;
    END LOOP;
END
$$;
