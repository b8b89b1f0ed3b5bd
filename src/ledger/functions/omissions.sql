-- Tracks omissions (data that a workflow's rules do not cover) and their acceptance.

-- Returns the name by which an omission is accepted: the finding's `about`. Workers of earlier releases report none, so
-- the finding's text (`detail`) is used instead.
CREATE OR REPLACE FUNCTION ledger.omission_name(finding jsonb) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT left(coalesce(finding ->> 'about', finding ->> 'detail'), 500)
$$;

-- Returns the findings of the coverage scans, and the omissions that content scans have found.
CREATE OR REPLACE FUNCTION ledger.all_findings() RETURNS TABLE (target text, region text, findings jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT f.target, f.region, f.findings FROM ledger.finding f
    UNION ALL
    SELECT f.target, t.regions[1], jsonb_agg(jsonb_build_object('weight', 'leaves-out', 'about', f.table_name || '.' || f.column_name, 'detail', format(
        'the content scan found identifiers of current data subjects in %s.%s that their erasure would not reach (rows: %s): add a rule, '
        'declare in dataMap that the column holds their data, or remove the data and scan again', f.table_name, f.column_name, f.row_count)))
    FROM ledger.scan_finding f JOIN ledger.target t ON t.name = f.target
    WHERE f.kind = 'uncovered-identifiers' AND t.regions <> '{}' GROUP BY 1, 2
$$;

-- Rebuilds ledger.omission from the acceptances and the current targets' findings of weight `leaves-out`. Of
-- duplicates, an accepted one wins.
-- A finding that the target's data map has `declared` carries its own justification.
CREATE OR REPLACE FUNCTION ledger.rebuild_omissions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE changed boolean;
BEGIN
    -- Serialize rebuilds, so that each sees the findings of the others.
    LOCK TABLE ledger.omission IN SHARE ROW EXCLUSIVE MODE;
    WITH reported AS (
        SELECT DISTINCT ON (f.target, entry.name) f.target, entry.name, entry.item ->> 'detail' AS detail,
               coalesce(entry.item -> 'declared', a.justification) AS accepted
        FROM ledger.all_findings() f
        CROSS JOIN LATERAL (SELECT item, ledger.omission_name(item) AS name FROM jsonb_array_elements(f.findings) AS j (item)) entry
        -- An acceptance can quote the finding's name or its text. None can waive another workflow's legal holds.
        LEFT JOIN ledger.acceptance a ON a.target = f.target AND entry.name <> 'cascade between workflows'
            AND a.omission IN (entry.name, left(entry.item ->> 'detail', 500))
        WHERE entry.item ->> 'weight' = 'leaves-out' AND NOT ledger.is_retired_target(f.target)
        ORDER BY f.target, entry.name, a.justification IS NULL AND NOT entry.item ? 'declared', entry.item ->> 'detail', a.omission),
    deleted AS (
        DELETE FROM ledger.omission o
        WHERE NOT EXISTS (SELECT FROM reported r WHERE r.target = o.target AND r.name = o.name) RETURNING 1),
    upserted AS (
        INSERT INTO ledger.omission AS o (target, name, detail, accepted) SELECT * FROM reported
        ON CONFLICT (target, name) DO UPDATE SET detail = excluded.detail, accepted = excluded.accepted
        WHERE (o.detail, o.accepted) IS DISTINCT FROM (excluded.detail, excluded.accepted) RETURNING 1)
    SELECT EXISTS (SELECT FROM deleted) OR EXISTS (SELECT FROM upserted) INTO changed;
    IF changed THEN
        PERFORM ledger.require_quorum_commit();
    END IF;
END
$$;

-- Returns whether the erasures or the exports at a target must wait, because they could reach other people's data, or
-- would remove the only link to rows that the rules omit.
-- If so, records that as the failure of the operation's queues. The wait lasts until two minutes after the rules change,
-- since a worker may use the former rules for that long, unless the caller's rules `digest` is the new one.
CREATE OR REPLACE FUNCTION ledger.block_steps(target_name text, blocked_operation text, digest text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    flag text := CASE blocked_operation WHEN 'erase' THEN 'blocksErasure' ELSE 'blocksExport' END;
    noun text := CASE blocked_operation WHEN 'erase' THEN 'erasures' ELSE 'exports' END;
    explanation text;
BEGIN
    SELECT noun || ' are on hold until the omission "' || o.name || '" is resolved; see the workflow''s RulesComplete condition '
           || 'for the cause and the remedy'
    INTO explanation FROM ledger.omission o
    WHERE o.target = target_name AND o.accepted IS NULL AND EXISTS (
        SELECT FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS j (item)
        WHERE f.target = target_name AND j.item ? flag AND ledger.omission_name(j.item) = o.name)
    ORDER BY o.name LIMIT 1;
    IF explanation IS NULL THEN
        SELECT noun || ' resume within two minutes, once all workers use the changed rules'
        INTO explanation FROM ledger.target t JOIN ledger.queue q ON q.target = t.name
        WHERE t.name = target_name AND (t.rules = digest) IS NOT TRUE AND t.rules_changed_at > now() - interval '2 minutes'
          AND q.operation = blocked_operation AND q.failure = 'rules-leave-out' AND q.failure_expires_at > t.rules_changed_at
        LIMIT 1;
    END IF;
    IF explanation IS NULL THEN
        RETURN false;
    END IF;
    -- Workers poll every second. Rewriting the row each time would be needless WAL.
    UPDATE ledger.queue q SET failure = 'rules-leave-out', detail = left(explanation, 500), failure_expires_at = now() + interval '20 seconds'
    WHERE q.target = target_name AND q.operation = blocked_operation AND coalesce(q.failure_expires_at < now() + interval '10 seconds', true);
    RETURN true;
END
$$;

-- Returns the omissions of one erasure step: the tables whose rule was added after the step had erased the link to their
-- rows. They block only that request, and are accepted like any other omission.
CREATE OR REPLACE FUNCTION ledger.late_rule_omissions(target_name text, evidence jsonb) RETURNS TABLE (name text, detail text, accepted jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT late.name, format(
        'the rule for %1$s was added or changed after this request may have erased the rows or columns by which it finds the data subject''s '
        'rows, so those may remain: select them with `where` instead, or erase the unlinked rows of %1$s yourself. Then add '
        '{target: %2$s, omission: "%3$s", reason: ErasedSeparately, because: REASON} to spec.acceptedOmissions, '
        'and remove it once the request has closed',
        t.table_name, target_name, late.name), a.justification
    FROM jsonb_array_elements_text(evidence -> 'lateRules') AS t (table_name)
    CROSS JOIN LATERAL (SELECT 'unlinked rows of ' || t.table_name) late (name)
    LEFT JOIN ledger.acceptance a ON a.target = target_name AND a.omission = late.name
$$;

-- Returns whether such an omission blocks a request. Under changed rules, the step has to be repeated first.
CREATE OR REPLACE FUNCTION ledger.is_blocked_by_late_rule(request_id uuid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue JOIN ledger.target t ON t.name = q.target
        CROSS JOIN LATERAL ledger.late_rule_omissions(q.target, s.evidence) o
        WHERE s.request = request_id AND s.evidence ? 'lateRules' AND o.accepted IS NULL AND ledger.is_step_current(s, t))
$$;

-- Takes a JSON array of formatted steps, and returns it with the target's and the step's `omissions`, if any, added to
-- each finished erasure or export. Those are the steps without the key `operation`.
CREATE OR REPLACE FUNCTION ledger.with_omissions(steps jsonb) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(s.item || CASE WHEN s.item ->> 'state' = 'done' AND NOT s.item ? 'operation' AND o.listed IS NOT NULL
                                            THEN jsonb_build_object('omissions', o.listed) ELSE '{}' END ORDER BY s.n), '[]')
    FROM jsonb_array_elements(steps) WITH ORDINALITY AS s (item, n)
    CROSS JOIN LATERAL (
        -- An accepted omission is listed in every request, but without the advice on fixing it.
        SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'about', o.name, 'accepted', o.accepted, 'detail', CASE WHEN o.accepted IS NULL THEN o.detail END)) ORDER BY o.name)
        FROM (SELECT known.name, known.detail, known.accepted FROM ledger.omission known WHERE known.target = s.item ->> 'target'
              UNION ALL
              SELECT * FROM ledger.late_rule_omissions(s.item ->> 'target', s.item -> 'evidence')
              -- After a rename, the step under the new name reports those that remain.
              WHERE s.item -> 'evidence' ? 'lateRules' AND NOT (ledger.is_retired_target(s.item ->> 'target') AND EXISTS (
                  SELECT FROM ledger.target heir
                  WHERE heir.since > (s.item ->> 'finished_at')::timestamptz AND ledger.is_same_system(heir.name, s.item ->> 'target')))) o) AS o (listed)
$$;

-- Stores the findings of a worker's coverage scan of a target. `digest` identifies the scanned rules. Returns false,
-- and stores nothing, if the target has different rules.
--
-- A scan with a blocking finding (`fails`) may be incomplete, so earlier omissions (`leaves-out`) are kept.
CREATE OR REPLACE FUNCTION worker.report_findings(target_name text, region text, digest text, new_findings jsonb) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    IF NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.rules = digest) THEN
        RETURN false;
    END IF;
    -- By now, the target is published and its system is known.
    PERFORM ledger.inherit_scan_findings();
    INSERT INTO ledger.finding AS f (target, region, findings) VALUES (target_name, report_findings.region, new_findings)
    ON CONFLICT (target, region) DO UPDATE
    SET scanned_at = now(),
        findings = excluded.findings || CASE WHEN excluded.findings @> '[{"weight": "fails"}]' THEN (
            SELECT coalesce(jsonb_agg(old.item ORDER BY old.n), '[]')
            FROM jsonb_array_elements(f.findings) WITH ORDINALITY AS old (item, n)
            WHERE old.item ->> 'weight' = 'leaves-out' AND ledger.omission_name(old.item) <> 'unchecked data map'
              AND NOT EXISTS (SELECT FROM jsonb_array_elements(excluded.findings) AS new (item)
                              WHERE ledger.omission_name(new.item) = ledger.omission_name(old.item)))
            ELSE '[]' END;
    RETURN true;
END
$$;

-- Replaces the workflow's accepted omissions. Each element of `accepted` has a `target` and an `omission`; its other
-- fields are the justification. Of duplicates, the first wins. Does nothing if `revision` is not the stored one, or if
-- the operators of a multi-cluster store publish the list instead (`coordinated`).
CREATE OR REPLACE FUNCTION worker.publish_acceptances(revision bigint, accepted jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE changed boolean;
BEGIN
    PERFORM FROM ledger.revision r WHERE r.revision = publish_acceptances.revision AND NOT r.coordinated FOR SHARE;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    WITH published AS (
        SELECT DISTINCT ON (1, 2) item ->> 'target' AS target, left(item ->> 'omission', 500) AS omission,
               item - ARRAY['target', 'omission'] AS justification
        FROM jsonb_array_elements(publish_acceptances.accepted) WITH ORDINALITY AS j (item, n) ORDER BY 1, 2, n),
    deleted AS (
        DELETE FROM ledger.acceptance a
        WHERE NOT EXISTS (SELECT FROM published p WHERE p.target = a.target AND p.omission = a.omission) RETURNING 1),
    upserted AS (
        INSERT INTO ledger.acceptance AS a (target, omission, justification) SELECT * FROM published
        ON CONFLICT (target, omission) DO UPDATE SET justification = excluded.justification WHERE a.justification <> excluded.justification RETURNING 1)
    SELECT EXISTS (SELECT FROM deleted) OR EXISTS (SELECT FROM upserted) INTO changed;
    IF changed THEN
        PERFORM ledger.rebuild_omissions();
    END IF;
END
$$;

-- Resumes up to `max_rows` blocked requests once no unaccepted omission remains. They close, or are executed again at
-- targets whose rules have changed. Returns their number. Call it again until that is 0.
CREATE OR REPLACE FUNCTION worker.resume_blocked_requests(max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE request_ids uuid[];
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.request r WHERE r.blocked_by_omission)
        OR EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        RETURN 0;
    END IF;
    PERFORM ledger.require_quorum_commit();
    SELECT array_agg(x.id) INTO request_ids
    FROM (SELECT r.id FROM ledger.request r WHERE r.blocked_by_omission AND NOT ledger.is_blocked_by_late_rule(r.id)
          LIMIT max_rows FOR UPDATE SKIP LOCKED) x;
    IF request_ids IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM ledger.complete_requests(request_ids);
    RETURN cardinality(request_ids);
END
$$;

-- Returns, for the workflow's status, the number of requests that unaccepted omissions block (`held`, unrelated to
-- legal holds), and all `findings` of current targets. An accepted omission has its justification in `accepted`.
-- `checked` has the rules digest of each target that a worker has checked since its rules last changed.
-- `servers` has the hash of the server's identifier for each SQL target to which a worker has logged in.
CREATE OR REPLACE FUNCTION observer.omissions() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'held', (SELECT count(*) FROM ledger.request r WHERE r.blocked_by_omission),
        'checked', (SELECT coalesce(jsonb_object_agg(t.name, t.rules), '{}') FROM ledger.target t
                    WHERE EXISTS (SELECT FROM ledger.finding f WHERE f.target = t.name AND f.scanned_at >= t.rules_changed_at)),
        'servers', (SELECT coalesce(jsonb_object_agg(t.name, s.identity), '{}')
                    FROM ledger.target t JOIN ledger.target_system s ON s.target = t.name || '/server'),
        'scans', shared.content_scans(),
        'findings', coalesce((SELECT jsonb_agg(jsonb_build_object('target', f.target, 'region', f.region) || entry.item
                                               || CASE WHEN o.accepted IS NULL THEN '{}'
                                                       ELSE jsonb_build_object('accepted', o.accepted) END
                                               ORDER BY f.target, f.region)
            FROM ledger.all_findings() f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS entry (item)
            LEFT JOIN ledger.omission o
                ON entry.item ->> 'weight' = 'leaves-out' AND o.target = f.target AND o.name = ledger.omission_name(entry.item)
            WHERE NOT ledger.is_retired_target(f.target)), '[]'))
$$;

-- Stores what an erasure does to each table of a SQL target. Workers repeat this call.
CREATE OR REPLACE FUNCTION worker.publish_data_map(target_name text, new_tables jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    INSERT INTO ledger.data_map AS m SELECT t.name, new_tables FROM ledger.target t WHERE t.name = target_name
    ON CONFLICT (target) DO UPDATE SET tables = excluded.tables WHERE m.tables <> excluded.tables;
END
$$;

-- Returns the tables and the omissions of one target, and the content scans of all.
CREATE OR REPLACE FUNCTION desk.data_map(target_name text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'tables', coalesce((SELECT m.tables FROM ledger.data_map m WHERE m.target = target_name), '[]'),
        'omissions', ARRAY(SELECT jsonb_build_object('about', o.name, 'accepted', o.accepted)
                           FROM ledger.omission o WHERE o.target = target_name ORDER BY o.accepted IS NOT NULL, o.name),
        'scans', shared.content_scans())
$$;

-- Lets a request finish that only omissions block. Its evidence and its outcome then state them. Does nothing to any
-- other request.
CREATE OR REPLACE FUNCTION desk.finish_with_omissions(request_id uuid, actor text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request r WHERE r.id = request_id AND r.blocked_by_omission FOR UPDATE;
    IF FOUND THEN
        PERFORM ledger.complete_requests(ARRAY[request_id], despite_omissions => true);
        UPDATE ledger.closed c SET decision = jsonb_build_object('by', actor, 'at', now()) WHERE c.id = request_id AND c.state = 'nobody-found';
        PERFORM ledger.append_audit_entry(request_id, actor, '{"act": "finish-with-omissions"}');
    END IF;
END
$$;
