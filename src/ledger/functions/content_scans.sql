-- Schedules content scans, and keeps their findings. One worker at a time scans a target, under a lease of one minute.

-- Returns whether two targets, current or removed, lead to the same system.
CREATE OR REPLACE FUNCTION ledger.is_same_system(one text, other text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Claims call this function, and only PL/pgSQL keeps the plan.
    RETURN one = other OR EXISTS (SELECT FROM ledger.target_system a JOIN ledger.target_system b USING (identity) WHERE (a.target, b.target) = (one, other));
END
$$;

-- Moves the findings of removed targets to a target for the same system, so that a rename resolves none. Until there is
-- one, they stay without their row keys.
CREATE OR REPLACE FUNCTION ledger.inherit_scan_findings() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    removed text;
    heir text;
BEGIN
    FOR removed IN SELECT s.target FROM ledger.content_scan s WHERE ledger.is_retired_target(s.target) ORDER BY 1 LOOP
        UPDATE ledger.content_scan s SET checkpoint = NULL, lease = NULL WHERE s.target = removed AND s.lease IS NOT NULL;
        UPDATE ledger.scan_finding f SET row_keys = '' WHERE f.target = removed AND f.row_keys <> '';
        SELECT t.name INTO heir FROM ledger.target t WHERE ledger.is_same_system(t.name, removed) ORDER BY t.rules_changed_at DESC LIMIT 1;
        CONTINUE WHEN heir IS NULL;
        INSERT INTO ledger.content_scan (target, requested) VALUES (heir, true) ON CONFLICT (target) DO UPDATE SET requested = true;
        INSERT INTO ledger.scan_finding SELECT heir, kind, table_name, column_name, row_count, requests, fingerprint, row_keys, dismissed_by
        FROM ledger.scan_finding f WHERE f.target = removed ON CONFLICT DO NOTHING;
        DELETE FROM ledger.content_scan s WHERE s.target = removed;
        PERFORM ledger.rebuild_omissions();
    END LOOP;
END
$$;

-- Asks for a scan of each of these targets. One that has already started begins again, so that the result includes
-- every change before this call.
CREATE OR REPLACE FUNCTION staff.request_scans(targets text[], actor text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    INSERT INTO ledger.content_scan (target, requested) SELECT t.name, true FROM ledger.target t WHERE t.name = ANY (targets) ORDER BY 1
    ON CONFLICT (target) DO UPDATE SET requested = true, lease = NULL, lease_until = NULL, progress = NULL, checkpoint = NULL, error = NULL;
    PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', 'scan', 'details', jsonb_build_object('targets', targets)));
END
$$;

-- Leases a target's scan if one is unfinished, requested or scheduled, or if it has new rules and a schedule or findings.
-- Returns no row otherwise. `digest` identifies the caller's rules, and `scheduled_at` is the schedule's last occurrence.
CREATE OR REPLACE FUNCTION worker.claim_scan(target_name text, digest text, scheduled_at timestamptz, new_lease uuid)
RETURNS TABLE (started_at timestamptz, checkpoint bytea, complete_since timestamptz, key_fingerprint bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.rules = digest) THEN
        RETURN;
    END IF;
    PERFORM set_config('synchronous_commit', 'local', true);
    INSERT INTO ledger.content_scan (target) VALUES (target_name) ON CONFLICT DO NOTHING;
    RETURN QUERY
    UPDATE ledger.content_scan s
    SET lease = new_lease, lease_until = now() + interval '1 minute', requested = false, rules = digest, progress = coalesce(s.progress, '{}'),
        checkpoint = CASE WHEN s.rules = digest THEN s.checkpoint END,
        started_at = CASE WHEN s.rules = digest AND s.checkpoint IS NOT NULL THEN s.started_at ELSE now() END
    FROM ledger.suppression_state list
    WHERE s.target = target_name AND (s.lease_until > now()) IS NOT TRUE
      AND (s.progress IS NOT NULL OR s.requested OR scheduled_at BETWEEN coalesce(s.started_at, '-infinity') AND now()
           OR s.rules <> digest AND (scheduled_at IS NOT NULL OR EXISTS (SELECT FROM ledger.scan_finding f WHERE f.target = target_name)))
    RETURNING s.started_at, s.checkpoint, list.complete_since, list.key_fingerprint;
END
$$;

-- Renews a lease, stores any new checkpoint, and records or clears the `failure`. Returns false if the lease is lost.
CREATE OR REPLACE FUNCTION worker.save_scan(held_lease uuid, new_progress jsonb, new_checkpoint bytea, failure text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    UPDATE ledger.content_scan s
    SET lease_until = now() + interval '1 minute', progress = coalesce(new_progress, s.progress), checkpoint = coalesce(new_checkpoint, s.checkpoint),
        -- An error stands until the scan gets past it.
        error = coalesce(left(failure, 500), CASE WHEN (new_progress -> 'rows' > coalesce(s.progress -> 'rows', '0')) IS NOT TRUE THEN s.error END)
    WHERE s.lease = held_lease;
    RETURN FOUND;
END
$$;

-- Ends a scan, and replaces the target's findings, except in the `unread` tables. `row_keys` has an element for each
-- finding. A dismissal lasts as long as the finding has the same rows.
CREATE OR REPLACE FUNCTION worker.finish_scan(held_lease uuid, final_progress jsonb, findings jsonb, row_keys bytea[], unread text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE target_name text;
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.content_scan s
    SET result = final_progress || jsonb_build_object('rules', s.rules),
        finished_at = now(), lease = NULL, lease_until = NULL, progress = NULL, checkpoint = NULL, error = NULL
    WHERE s.lease = held_lease RETURNING s.target INTO target_name;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    WITH reported AS (
        INSERT INTO ledger.scan_finding AS f
        SELECT target_name, new.*, finish_scan.row_keys[j.n]
        FROM jsonb_array_elements(findings) WITH ORDINALITY AS j (item, n),
             jsonb_to_record(j.item) AS new (kind text, "table" text, "column" text, rows bigint, requests uuid[], fingerprint bigint)
        ON CONFLICT (target, kind, table_name, column_name) DO UPDATE
        SET row_count = excluded.row_count, requests = excluded.requests, fingerprint = excluded.fingerprint, row_keys = excluded.row_keys,
            dismissed_by = CASE WHEN f.fingerprint = excluded.fingerprint THEN f.dismissed_by END
        RETURNING f.kind, f.table_name, f.column_name)
    DELETE FROM ledger.scan_finding f
    WHERE f.target = target_name AND f.table_name <> ALL (unread) AND (f.kind, f.table_name, f.column_name) NOT IN (SELECT * FROM reported);
    PERFORM ledger.rebuild_omissions();
END
$$;

-- Returns one page of the first 8 bytes of every hash that may belong to an erased data subject, concatenated, and the
-- value of `after` for the next page. `source` is `closed`, `purged` or `exact`, as in gateway.look_up_keys, or `open`.
CREATE OR REPLACE FUNCTION worker.list_erased(source text, after text, OUT prefixes bytea, OUT next text)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    page_size CONSTANT integer := 50000;
    first_id uuid := CASE WHEN source <> 'exact' THEN coalesce(after, repeat('0', 32)) END;
    last_id uuid;
    last_hash bytea;
BEGIN
    IF source = 'closed' THEN
        SELECT c.id INTO next FROM ledger.closed c WHERE c.id > first_id ORDER BY c.id OFFSET page_size LIMIT 1;
        last_id := coalesce(next, repeat('f', 32));
        SELECT string_agg(substring(i.search_hash FOR 8), '') INTO prefixes FROM ledger.closed c JOIN ledger.subject_index i ON i.request = c.id
        WHERE c.id BETWEEN first_id AND last_id AND i.request BETWEEN first_id AND last_id AND c.kind = 'deletion';
    ELSIF source = 'open' THEN
        SELECT r.id INTO next FROM ledger.request r WHERE r.id > first_id ORDER BY r.id OFFSET page_size LIMIT 1;
        last_id := coalesce(next, repeat('f', 32));
        SELECT string_agg(substring(i.search_hash FOR 8), '') INTO prefixes FROM ledger.request r JOIN ledger.subject_index i ON i.request = r.id
        WHERE r.id BETWEEN first_id AND last_id AND i.request BETWEEN first_id AND last_id
          AND r.kind = 'deletion' AND r.state <> 'awaiting-approval' AND NOT i.shared;
    ELSIF source = 'purged' THEN
        SELECT s.request INTO next FROM ledger.suppression s WHERE s.request > first_id ORDER BY s.request OFFSET page_size LIMIT 1;
        last_id := coalesce(next, repeat('f', 32));
        SELECT string_agg(substring(s.hash FOR 8), '') INTO prefixes FROM ledger.suppression s WHERE s.request BETWEEN first_id AND last_id AND s.erased;
    ELSE
        SELECT string_agg(substring(page.hash FOR 8), ''), (array_agg(page.hash))[page_size] INTO prefixes, last_hash
        FROM (SELECT e.hash FROM ledger.erased e WHERE e.hash > decode(coalesce(after, ''), 'hex') ORDER BY e.hash LIMIT page_size) page;
        next := encode(last_hash, 'hex');
    END IF;
END
$$;

-- Returns the latest erasure of each of these hashes, unless an exception has kept its data in the target's system.
CREATE OR REPLACE FUNCTION worker.confirm_erasures(target_name text, hashes bytea[]) RETURNS TABLE (hash bytea, request uuid, erased_at timestamptz)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT given.hash, latest.request, latest.at FROM unnest(hashes) AS given (hash) CROSS JOIN LATERAL (
        SELECT s.request, s.since AS at FROM ledger.suppression s WHERE s.hash = substring(given.hash FOR 16) AND s.erased
        UNION ALL
        SELECT c.id, c.closed_at FROM ledger.subject_index i JOIN ledger.closed c ON c.id = i.request
        WHERE i.search_hash = substring(given.hash FOR 16) AND NOT i.shared AND c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found')
        UNION ALL
        SELECT e.request, e.erased_at FROM ledger.erased e WHERE e.hash = given.hash
        ORDER BY at DESC LIMIT 1) latest
    WHERE NOT EXISTS (SELECT FROM ledger.closed c, jsonb_array_elements(c.steps) AS j (step)
                      WHERE c.id = latest.request AND j.step @> '{"outcome": {"outcome": "excepted"}}'
                        AND ledger.is_same_system(j.step ->> 'target', target_name) OFFSET 0)
$$;

-- Returns the state, the last result and the findings of each target's scans.
CREATE OR REPLACE FUNCTION shared.content_scans() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object(
        'target', s.target, 'error', s.error, 'current', s.progress, 'finishedAt', s.finished_at,
        'last', CASE s.result ->> 'rules' WHEN t.rules THEN s.result
                ELSE jsonb_insert(s.result, '{limitations,0}', '"the target''s rules or store have changed since: scan again"') END,
        'state', CASE WHEN s.error IS NOT NULL THEN 'failed' WHEN s.lease_until > now() THEN 'running'
                      WHEN s.requested OR s.progress IS NOT NULL THEN 'pending' ELSE 'idle' END,
        'findings', ARRAY(SELECT jsonb_build_object('kind', f.kind, 'table', f.table_name, 'column', f.column_name, 'rows', f.row_count,
                                                    'requests', f.requests, 'fingerprint', f.fingerprint, 'dismissedBy', f.dismissed_by)
                          FROM ledger.scan_finding f WHERE f.target = s.target ORDER BY f.kind, f.table_name, f.column_name)) ORDER BY s.target), '[]')
    FROM ledger.content_scan s JOIN ledger.target t ON t.name = s.target
$$;

-- Records that `actor` has viewed (`scan-rows`) or dismissed (`scan-dismiss`) a finding about erased data subjects, and
-- returns its encrypted row keys. Returns null if a later scan has changed or removed the finding.
CREATE OR REPLACE FUNCTION desk.act_on_finding(target_name text, finding_table text, finding_column text, seen bigint, act text, actor text) RETURNS bytea
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE encrypted bytea;
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.scan_finding f SET dismissed_by = CASE act WHEN 'scan-dismiss' THEN actor ELSE f.dismissed_by END
    WHERE (f.target, f.kind, f.table_name, f.column_name, f.fingerprint) = (target_name, 'erased-subjects', finding_table, finding_column, seen)
      AND act IN ('scan-rows', 'scan-dismiss')
    RETURNING f.row_keys INTO encrypted;
    IF FOUND THEN
        PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', act, 'details',
            jsonb_build_object('target', target_name, 'column', finding_table || '.' || finding_column)));
    END IF;
    RETURN encrypted;
END
$$;
