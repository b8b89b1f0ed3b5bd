-- Publishes the workflow's targets, and handles those that were removed, or whose name now stands for other rules or
-- another system. `capabilities` maps target names to objects with the arrays `operations`, `purposes`,
-- `lookup_addresses` and `task_identifiers`.

-- Replaces ledger.target with the targets of a `revision` of the workflow, given as parallel arrays of names,
-- comma-separated regions and rules digests. Ignored while a multi-cluster store's operators publish the targets.
--
-- A revision older than the stored one is ignored too, unless the stored one has not been published for five minutes,
-- as after the API server is restored from a backup. The same revision is applied again, because a target's regions
-- follow the store that it refers to.
CREATE OR REPLACE FUNCTION worker.publish_targets(revision bigint, names text[], target_regions text[], digests text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM ledger.require_quorum_commit();
    INSERT INTO ledger.revision AS r (revision) VALUES (publish_targets.revision)
    ON CONFLICT (singleton) DO UPDATE SET revision = excluded.revision, reported_at = now(), coordinated = false
    WHERE CASE WHEN r.coordinated THEN NOT ledger.is_multi_cluster()
               ELSE r.revision <= excluded.revision OR r.reported_at < now() - interval '5 minutes' END;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    PERFORM ledger.revoke_target_decisions(t.name) FROM ledger.target t WHERE (t.name, t.rules) NOT IN (SELECT * FROM unnest(names, digests));
    DELETE FROM ledger.target WHERE name <> ALL (names);
    -- No step is updated here, because there may be many. Each request is checked when it is about to close.
    INSERT INTO ledger.target AS stored (name, regions, queue, rules, rules_changed_at)
    SELECT t.name, string_to_array(t.regions, ','), t.queue, t.rules, now()
    FROM unnest(names, target_regions, digests, ledger.ensure_queues(ARRAY(
        SELECT jsonb_populate_record(NULL::shared.target, jsonb_build_object('name', given.name, 'regions', string_to_array(given.regions, ',')))
        FROM unnest(names, target_regions) AS given (name, regions)))) AS t (name, regions, rules, queue)
    ON CONFLICT (name) DO UPDATE
    SET regions = excluded.regions, queue = excluded.queue, rules = excluded.rules,
        rules_changed_at = CASE WHEN stored.rules = excluded.rules THEN stored.rules_changed_at ELSE now() END
    WHERE (stored.regions, stored.queue, stored.rules) IS DISTINCT FROM (excluded.regions, excluded.queue, excluded.rules);
    DELETE FROM ledger.finding f
    WHERE NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = f.target AND t.regions @> ARRAY[f.region]);
    PERFORM ledger.inherit_scan_findings();
END
$$;

-- Publishes the workflow that the operators have merged from all clusters' manifests, if `revision` is newer than the
-- last merged one. Returns the revision in effect. Workers then cannot publish until the store has one cluster again.
--   names, target_regions, digests  each target's name, comma-separated regions and rules digest
--   accepted                        the accepted omissions
--   keep_others                     a cluster has yet to declare the workflow, so remove no target
CREATE OR REPLACE FUNCTION observer.adopt(
    revision bigint, names text[], target_regions text[], digests text[], accepted jsonb, has_desk boolean, keep_others boolean)
RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE stored_revision bigint := (SELECT r.revision FROM ledger.revision r WHERE r.coordinated);
BEGIN
    PERFORM ledger.require_operator();
    IF NOT ledger.is_multi_cluster() THEN
        -- The caller's cluster was removed, so its targets are stale.
        RAISE EXCEPTION 'the store has only one cluster' USING ERRCODE = 'DR010';
    ELSIF stored_revision >= adopt.revision THEN
        RETURN stored_revision;
    END IF;
    -- The workers' functions act only while `coordinated` is false. The row stays locked meanwhile.
    INSERT INTO ledger.revision AS r (revision) VALUES (adopt.revision)
    ON CONFLICT (singleton) DO UPDATE SET revision = excluded.revision, coordinated = false
    WHERE NOT r.coordinated OR r.revision < excluded.revision;
    IF FOUND THEN
        SELECT names || array_agg(t.name), target_regions || array_agg(array_to_string(t.regions, ',')), digests || array_agg(t.rules)
        INTO names, target_regions, digests FROM ledger.target t WHERE keep_others AND t.name <> ALL (names);
        -- A cluster that has yet to declare the workflow may have a desk, or accept other omissions.
        IF has_desk OR NOT keep_others THEN
            PERFORM worker.track_responses(adopt.revision, has_desk);
        END IF;
        PERFORM worker.publish_targets(adopt.revision, names, target_regions, digests);
        IF NOT keep_others THEN
            PERFORM worker.publish_acceptances(adopt.revision, accepted);
        END IF;
        UPDATE ledger.revision SET coordinated = true;
    END IF;
    RETURN (SELECT r.revision FROM ledger.revision r);
END
$$;

-- Reopens the partly applied opt-outs in review that a new target or rule can continue. Checks only the 1,000 most
-- urgent, so that publishing stays quick. The others reopen when staff retry or close them.
CREATE OR REPLACE FUNCTION ledger.reopen_partial_opt_outs() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    request_ids uuid[] := ARRAY(
        SELECT waiting.id FROM (
            SELECT r.id FROM ledger.request r WHERE r.kind = 'opt-out' AND r.state = 'in-review'
            ORDER BY r.deadline LIMIT 1000 FOR UPDATE SKIP LOCKED) waiting
        WHERE (SELECT count(*) > 0 FROM ledger.step s WHERE s.request = waiting.id AND s.outcome = 'applied')
            AND EXISTS (SELECT FROM ledger.target t WHERE ledger.is_step_missing(waiting.id, t)));
BEGIN
    IF request_ids <> '{}' THEN
        UPDATE ledger.request SET state = 'open' WHERE id = ANY (request_ids);
        PERFORM ledger.advance_requests(request_ids);
    END IF;
END
$$;

-- Stores the operations and purposes of the published targets, and makes pending steps follow a target that has become
-- manual (it has no regions) or automated, or has taken over identity resolution. Callers repeat the call, so it leaves
-- locked steps, and those beyond 5,000 per queue, for the next one.
CREATE OR REPLACE FUNCTION ledger.publish_operations(capabilities jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE resolver ledger.target;
BEGIN
    UPDATE ledger.target t SET operations = c.operations, purposes = c.purposes, lookup_addresses = c.lookup_addresses, task_identifiers = c.task_identifiers
    FROM jsonb_each(capabilities) e CROSS JOIN LATERAL jsonb_to_record(e.value)
        AS c (operations text[], purposes text[], lookup_addresses jsonb, task_identifiers text[])
    WHERE t.name = e.key AND (t.operations, t.purposes, t.lookup_addresses, t.task_identifiers)
        IS DISTINCT FROM (c.operations, c.purposes, c.lookup_addresses, c.task_identifiers);
    IF FOUND THEN
        PERFORM ledger.reopen_partial_opt_outs();
    END IF;
    -- A workflow with only manual targets has no claims that would do this.
    PERFORM ledger.recheck_export_waits();
    UPDATE ledger.queue q SET manual = NOT q.manual FROM ledger.target t WHERE t.name = q.target AND q.manual <> (t.regions = '{}');

    -- Workers ignore manual queues, so no claim would make their leased and waiting steps ready again.
    UPDATE ledger.step s
    SET state = 'ready', due_at = NULL, lease = NULL, worker = NULL, settling = false, failures = 0, last_failure = NULL, detail = NULL,
        erasure = CASE WHEN s.state = 'leased' AND ledger.is_erasure_queue(s.queue) THEN ledger.add_unconfirmed_attempt(s) ELSE s.erasure END
    WHERE s.ctid = ANY (ARRAY(
        SELECT batch.ctid FROM ledger.queue q CROSS JOIN LATERAL (
            SELECT pending.ctid FROM ledger.step pending WHERE pending.queue = q.id AND pending.state IN ('leased', 'waiting')
            ORDER BY pending.due_at LIMIT 5000 FOR UPDATE SKIP LOCKED) batch
        WHERE q.manual));

    SELECT * INTO resolver FROM ledger.target t WHERE 'resolve' = ANY (t.operations);
    IF FOUND THEN
        UPDATE ledger.step s
        SET queue = ledger.ensure_operation_queue(resolver.queue, 'resolve'), state = 'ready', due_at = NULL, lease = NULL, worker = NULL
        WHERE s.ctid = ANY (ARRAY(
            SELECT batch.ctid FROM ledger.queue q CROSS JOIN LATERAL (
                SELECT pending.ctid FROM ledger.step pending WHERE pending.queue = q.id AND (pending.state = 'ready' OR pending.state IN ('leased', 'waiting'))
                LIMIT 5000 FOR UPDATE SKIP LOCKED) batch
            WHERE q.operation = 'resolve' AND q.target <> resolver.name));
    END IF;
END
$$;

-- Stores the targets' operations and purposes. Workers call it after worker.publish_targets, in the same transaction.
-- Ignored unless `workflow_revision` is in effect and was published by a worker, not by the operators (`coordinated`).
CREATE OR REPLACE FUNCTION worker.publish_operations(workflow_revision bigint, capabilities jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM FROM ledger.revision r WHERE r.revision = workflow_revision AND NOT r.coordinated FOR UPDATE;
    IF FOUND THEN
        PERFORM ledger.publish_operations(capabilities);
    END IF;
END
$$;

-- Stores the targets' operations and purposes in a multi-cluster store. Ignored unless `workflow_revision` is the
-- merged revision in effect. Operators call it after every observer.adopt, in the same transaction.
CREATE OR REPLACE FUNCTION observer.adopt_operations(workflow_revision bigint, capabilities jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    -- Serializes the operators. Unlike a row lock, this writes no WAL, so a poll that changes nothing needs no quorum.
    PERFORM pg_advisory_xact_lock(hashtext('observer.adopt_operations'));
    IF EXISTS (SELECT FROM ledger.revision r WHERE r.revision = workflow_revision AND r.coordinated) THEN
        PERFORM ledger.publish_operations(capabilities);
    END IF;
END
$$;

-- Returns the names of the published targets, so that a caller can tell when a new target has taken effect.
CREATE OR REPLACE FUNCTION observer.targets() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(t.name ORDER BY t.name), '{}') FROM ledger.target t
$$;

-- Returns {target name: rules digest} for the published targets. From this, the operators of a multi-cluster store tell
-- which version of a target is in effect if their own coordination database has no record of it.
CREATE OR REPLACE FUNCTION observer.rules_digests() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(t.name, t.rules), '{}') FROM ledger.target t WHERE t.rules IS NOT NULL
$$;

-- Returns whether a target was removed from the workflow. Always false until the target list has been published.
CREATE OR REPLACE FUNCTION ledger.is_retired_target(target_name text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.target) AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name)
$$;

-- Ends as `retired` the unfinished steps of up to `max_rows` requests that wait for a removed target or operation, on
-- behalf of `actor`, and advances the requests. Returns their number. If there are none, returns -1 while the published
-- workflow has the target, whose other steps may be pending, or no target list has been published yet.
CREATE OR REPLACE FUNCTION gateway.retire(target_name text, reason text, actor text, max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    -- Read first, so that a removal in between cannot make an incomplete list of queues look complete.
    is_removed boolean := ledger.is_retired_target(target_name);
    retired_queues integer[] := ARRAY(SELECT q.id FROM ledger.queue q WHERE q.target = target_name AND ledger.is_retired_queue(q));
    request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    -- One branch for each partial index.
    SELECT array_agg(pending.request) INTO request_ids FROM (
        SELECT s.request FROM ledger.step s WHERE s.queue = ANY (retired_queues) AND s.state = 'ready'
        UNION SELECT s.request FROM ledger.step s WHERE s.queue = ANY (retired_queues) AND s.state IN ('leased', 'waiting')
        UNION SELECT s.request FROM ledger.step s WHERE s.queue = ANY (retired_queues) AND s.state = 'parked'
        LIMIT max_rows) pending;
    IF request_ids IS NULL THEN
        RETURN CASE WHEN is_removed THEN 0 ELSE -1 END;
    END IF;
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    PERFORM ledger.retire_steps(request_ids, retired_queues, reason, actor);
    -- An opt-out's suppression entries may have waited for a resolve step that is now retired.
    PERFORM ledger.suppress_opt_outs(request_ids);
    PERFORM ledger.unpark_steps(request_ids);
    PERFORM ledger.complete_requests(request_ids);
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object('act', 'retire', 'details', jsonb_build_object(
        'target', target_name, 'reason', reason, 'requests', cardinality(request_ids))));
    RETURN cardinality(request_ids);
END
$$;

-- Ends the unfinished steps of these requests in these queues as `retired`, without carrying them out. The evidence
-- records `actor`, `reason`, and what earlier attempts may have erased. The caller must have locked the requests.
CREATE OR REPLACE FUNCTION ledger.retire_steps(request_ids uuid[], queues integer[], reason text, actor text) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    UPDATE ledger.step s
    SET state = 'done', outcome = 'retired', lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = NULL,
        evidence = CASE WHEN s.state = 'leased' AND ledger.is_erasure_queue(s.queue) THEN ledger.add_unconfirmed_attempt(s)
                        ELSE coalesce(ledger.pending_evidence(s, ledger.timeline(), assume_lost_claim => false), '{}') END
                   || jsonb_build_object('reason', reason, 'by', actor, 'at', now()),
        finished_at = now()
    WHERE s.request = ANY (request_ids) AND s.queue = ANY (queues) AND s.state <> 'done'
$$;

-- Withdraws the decisions of staff about a target that was removed or has other rules or another system, because its
-- name may now mean other data. Holds no longer exclude it, and requests with an exception wait until staff confirm it.
CREATE OR REPLACE FUNCTION ledger.revoke_target_decisions(target_name text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    hold_id uuid;
    request_ids uuid[] := ARRAY(SELECT r.id FROM ledger.request r WHERE target_name = ANY (r.confirmed_targets) ORDER BY r.id FOR UPDATE);
BEGIN
    FOR hold_id IN
        UPDATE ledger.legal_hold h SET excluded_targets = array_remove(h.excluded_targets, target_name)
        WHERE h.released_at IS NULL AND target_name = ANY (h.excluded_targets) RETURNING h.id
    LOOP
        PERFORM ledger.append_audit_entry(request_id => NULL, actor => NULL, action => jsonb_build_object(
            'act', 'extend-hold', 'details', jsonb_build_object('hold', hold_id, 'target', target_name)));
    END LOOP;
    UPDATE ledger.request r SET confirmed_targets = array_remove(r.confirmed_targets, target_name) WHERE r.id = ANY (request_ids);
    PERFORM ledger.park_steps(request_ids, ARRAY(SELECT q.id FROM ledger.queue q WHERE q.target = target_name AND q.operation = 'erase'));
END
$$;

-- Records the identity of the system (such as a database) that the workers of one cluster and region, `source_name`,
-- reach under a target's name. Returns true if it replaces another, and false if it is the first or unchanged.
CREATE OR REPLACE FUNCTION ledger.record_system_identity(target_name text, source_name text, current_identity text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO ledger.target_system VALUES (target_name, source_name, current_identity) ON CONFLICT DO NOTHING;
    UPDATE ledger.target_system s SET identity = current_identity
    WHERE s.target = target_name AND s.source = source_name AND s.identity <> current_identity;
    RETURN FOUND;
END
$$;

-- Records which system (such as a database) the workers of one cluster and region, `source_name`, reach under a
-- target's name. If that has changed, the target's finished steps are repeated before their requests close. Row keys
-- and account IDs are valid only in the system that issued them, so the keys are dropped and, if the target `resolves`
-- identities, the finished lookups (those with `candidates`) are repeated, except for opt-outs.
CREATE OR REPLACE FUNCTION worker.report_system(target_name text, source_name text, current_identity text, resolves boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE request_ids uuid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    -- The empty name stands for whichever target resolves identities.
    IF resolves AND ledger.record_system_identity('', source_name, current_identity) THEN
        request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.candidates IS NOT NULL AND r.kind <> 'opt-out' ORDER BY r.id FOR UPDATE);
        UPDATE ledger.request r SET resolver_changed = true, blocked_by_omission = false, state = CASE WHEN r.blocked_by_omission THEN 'open' ELSE r.state END
        WHERE r.id = ANY (request_ids);
        -- Requests in other states wait for staff, and only get the flag for now.
        request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (request_ids) AND r.state = 'open');
        PERFORM ledger.park_steps(request_ids, ARRAY(SELECT q.id FROM ledger.queue q WHERE q.operation <> 'resolve'));
        PERFORM ledger.repeat_lookup(id) FROM unnest(request_ids) id;
    END IF;
    IF ledger.record_system_identity(target_name, source_name, current_identity) THEN
        UPDATE ledger.target t SET system_changed_at = clock_timestamp() WHERE t.name = target_name;
        -- A scan of the former database verifies nothing in this one.
        UPDATE ledger.content_scan s SET requested = true, result = NULL, finished_at = NULL, checkpoint = NULL, lease = NULL, lease_until = NULL
        WHERE s.target = target_name AND s.started_at IS NOT NULL;
        PERFORM ledger.revoke_target_decisions(target_name);
        UPDATE ledger.step s SET row_keys = NULL FROM ledger.queue q WHERE q.id = s.queue AND q.target = target_name AND s.row_keys IS NOT NULL;
    END IF;
END
$$;
