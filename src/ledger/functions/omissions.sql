-- Tracks omissions (data that a workflow's rules do not cover) and their acceptance.

-- Returns the name by which an omission is accepted. Workers of earlier releases report no name, so
-- the finding's text is used instead.
CREATE OR REPLACE FUNCTION ledger.name_of(finding jsonb) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT left(coalesce(finding ->> 'about', finding ->> 'detail'), 500)
$$;

-- Rebuilds ledger.omission from the workers' findings and the acceptances.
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

-- Returns whether erasures at a target must wait, because they would remove the only link to rows
-- that the rules omit. If so, reports that as the reason why the target's steps are held up. The
-- wait extends to two minutes after a change of the rules, since a worker may use the former rules
-- for that long, unless the caller's `digest` is that of the new ones.
CREATE OR REPLACE FUNCTION ledger.block_erasures(wanted text, digest text) RETURNS boolean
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
        WHERE t.name = wanted AND (t.rules = digest) IS NOT TRUE AND t.ruled_at > now() - interval '2 minutes'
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

-- Takes steps as formatted by ledger.format_step, and adds the target's omissions and their
-- acceptances to each finished erasure or export.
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
