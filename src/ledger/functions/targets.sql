-- Publishes the workflow's targets, and handles those that were removed, or whose name now stands for
-- other rules or another system. `capabilities` maps target names to objects with the arrays
-- `operations` and `purposes`.

-- Combines the names of targets with their comma-separated regions and their capabilities.
CREATE OR REPLACE FUNCTION ledger.parse_targets(names text[], target_regions text[], capabilities jsonb DEFAULT NULL) RETURNS shared.target[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT jsonb_populate_record(ROW(t.name, string_to_array(t.regions, ','), '{erase,export}', '{}')::shared.target, capabilities -> t.name)
                 FROM unnest(names, target_regions) AS t (name, regions))
$$;

-- Publishes the workflow's targets with their regions and rules digests.
--
-- A revision older than the stored one is ignored, unless the stored one has not been published for
-- five minutes. That happens when the API server is restored from a backup and revisions continue
-- from there. Regions can change within one revision, because they follow the store that a target
-- refers to. In a multi-cluster store, observer.adopt takes precedence.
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
    -- No step is updated here, because there may be many. Each request is checked when it is about
    -- to close.
    INSERT INTO ledger.target AS o (name, regions, queue, rules, rules_changed_at)
    SELECT t.name, string_to_array(t.regions, ','), t.queue, t.rules, now()
    FROM unnest(names, target_regions, ledger.ensure_queues(ledger.parse_targets(names, target_regions)), digests)
        AS t (name, regions, queue, rules)
    ON CONFLICT (name) DO UPDATE
    SET regions = excluded.regions, queue = excluded.queue, rules = excluded.rules,
        rules_changed_at = CASE WHEN o.rules = excluded.rules THEN o.rules_changed_at ELSE now() END
    WHERE (o.regions, o.queue, o.rules) IS DISTINCT FROM (excluded.regions, excluded.queue, excluded.rules);
    DELETE FROM ledger.finding f
    WHERE NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = f.target AND t.regions @> ARRAY[f.region]);
END
$$;

-- Publishes the configuration that the operators have merged from all clusters' manifests, and
-- returns the stored revision. Workers then cannot publish theirs until the store has one cluster
-- again. Unless `revision` is newer than the last merged one, nothing is written. With
-- `keep_others`, no target is removed.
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

-- Stores the operations of the published targets, and makes pending steps follow a target that has
-- become manual or automated, or has taken over identity resolution.
CREATE OR REPLACE FUNCTION ledger.publish_operations(capabilities jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE resolver ledger.target;
BEGIN
    UPDATE ledger.target t SET operations = c.operations, purposes = c.purposes
    FROM jsonb_each(capabilities) e CROSS JOIN LATERAL jsonb_to_record(e.value) AS c (operations text[], purposes text[])
    WHERE t.name = e.key AND (t.operations, t.purposes) <> (c.operations, c.purposes);
    UPDATE ledger.queue q SET manual = NOT q.manual FROM ledger.target t WHERE t.name = q.target AND q.manual <> (t.regions = '{}');

    -- No claim makes these steps ready again. Locked steps are left for the next call.
    UPDATE ledger.step s
    SET state = 'ready', due_at = NULL, lease = NULL, worker = NULL, settling = false, failures = 0, last_failure = NULL, detail = NULL,
        erasure = CASE WHEN s.state = 'leased' AND ledger.is_erasure_queue(s.queue) THEN ledger.add_unconfirmed_attempt(s.erasure) ELSE s.erasure END
    WHERE s.ctid = ANY (ARRAY(
        SELECT x.ctid FROM ledger.queue q CROSS JOIN LATERAL (
            SELECT p.ctid FROM ledger.step p WHERE p.queue = q.id AND p.state IN ('leased', 'waiting')
            ORDER BY p.due_at LIMIT 5000 FOR UPDATE SKIP LOCKED) x
        WHERE q.manual));

    SELECT * INTO resolver FROM ledger.target t WHERE 'resolve' = ANY (t.operations);
    IF FOUND THEN
        UPDATE ledger.step s
        SET queue = ledger.operation_queue(resolver.queue, 'resolve'), state = 'ready', due_at = NULL, lease = NULL, worker = NULL
        WHERE s.ctid = ANY (ARRAY(
            SELECT x.ctid FROM ledger.queue q CROSS JOIN LATERAL (
                SELECT p.ctid FROM ledger.step p WHERE p.queue = q.id AND (p.state = 'ready' OR p.state IN ('leased', 'waiting'))
                LIMIT 5000 FOR UPDATE SKIP LOCKED) x
            WHERE q.operation = 'resolve' AND q.target <> resolver.name));
    END IF;
END
$$;

-- Follows worker.publish_targets in the same transaction. Ignored unless that call's revision is in effect.
CREATE OR REPLACE FUNCTION worker.publish_operations(workflow_revision bigint, capabilities jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM FROM ledger.revision r WHERE r.revision = workflow_revision AND NOT r.coordinated FOR UPDATE;
    IF FOUND THEN
        PERFORM ledger.publish_operations(capabilities);
    END IF;
END
$$;

-- Follows observer.adopt in the same transaction. It also completes a revision that an operator of
-- an earlier release has published.
CREATE OR REPLACE FUNCTION observer.adopt_operations(workflow_revision bigint, capabilities jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    -- Unlike a row lock, this writes no WAL, so a poll that changes nothing needs no quorum.
    PERFORM pg_advisory_xact_lock(hashtext('observer.adopt_operations'));
    IF EXISTS (SELECT FROM ledger.revision r WHERE r.revision = workflow_revision AND r.coordinated) THEN
        PERFORM ledger.publish_operations(capabilities);
    END IF;
END
$$;

-- Returns the targets at which a request must be done before it closes, so that a caller can tell
-- when a new target has taken effect.
CREATE OR REPLACE FUNCTION observer.targets() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(t.name ORDER BY t.name), '{}') FROM ledger.target t
$$;

-- Returns the rules digest of each target, by name. It identifies the version in effect when the
-- coordination database has no record of the target.
CREATE OR REPLACE FUNCTION observer.rules_digests() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(t.name, t.rules), '{}') FROM ledger.target t WHERE t.rules IS NOT NULL
$$;

-- Returns whether a target was removed from the workflow. Always false until a worker has published
-- the target list.
CREATE OR REPLACE FUNCTION ledger.is_retired_target(target_name text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.target) AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name)
$$;

-- Retires the steps of up to `max_rows` requests that wait for a removed target or operation, on
-- behalf of `actor`. Returns the number of requests, or -1 if the workflow still has the target with
-- all of its operations, or no worker has published the target list yet.
CREATE OR REPLACE FUNCTION gateway.retire(target_name text, reason text, actor text, max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    queues integer[] := ARRAY(SELECT q.id FROM ledger.queue q WHERE q.target = target_name AND ledger.is_retired_queue(q));
    request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF queues = '{}' AND NOT ledger.is_retired_target(target_name) THEN
        RETURN -1;
    END IF;
    SELECT array_agg(x.request) INTO request_ids FROM (
        SELECT s.request FROM ledger.step s WHERE s.queue = ANY (queues) AND s.state = 'ready'
        UNION SELECT s.request FROM ledger.step s WHERE s.queue = ANY (queues) AND s.state IN ('leased', 'waiting')
        UNION SELECT s.request FROM ledger.step s WHERE s.queue = ANY (queues) AND s.state = 'parked'
        LIMIT max_rows) x;
    IF request_ids IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    PERFORM ledger.retire_steps(request_ids, queues, reason, actor);
    PERFORM ledger.suppress(request_ids);
    PERFORM ledger.unpark_steps(request_ids);
    PERFORM ledger.complete_requests(request_ids);
    PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', 'retire', 'details', jsonb_build_object(
        'target', target_name, 'reason', reason, 'requests', cardinality(request_ids))));
    RETURN cardinality(request_ids);
END
$$;

-- Retires steps on behalf of a user, keeping the evidence of actual or possible earlier erasures.
-- The caller must have locked the requests.
CREATE OR REPLACE FUNCTION ledger.retire_steps(request_ids uuid[], queues integer[], reason text, actor text) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    UPDATE ledger.step s
    SET state = 'done', outcome = 'retired', lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = NULL,
        evidence = CASE WHEN s.state = 'leased' AND ledger.is_erasure_queue(s.queue) THEN ledger.add_unconfirmed_attempt(s.erasure)
                        ELSE coalesce(ledger.pending_evidence(s, ledger.timeline(), false), '{}') END
                   || jsonb_build_object('reason', reason, 'by', actor, 'at', now()),
        finished_at = now()
    WHERE s.request = ANY (request_ids) AND s.queue = ANY (queues) AND s.state <> 'done'
$$;

-- Withdraws the decisions that refer to a target by its name, which may now mean other data: holds no
-- longer exclude it, and requests with an exception wait until staff confirm it.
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
        PERFORM ledger.append_audit_entry(NULL, NULL, jsonb_build_object(
            'act', 'extend-hold', 'details', jsonb_build_object('hold', hold_id, 'target', target_name)));
    END LOOP;
    UPDATE ledger.request r SET confirmed_targets = array_remove(r.confirmed_targets, target_name) WHERE r.id = ANY (request_ids);
    PERFORM ledger.park_steps(request_ids, ARRAY(SELECT q.id FROM ledger.queue q WHERE q.target = target_name AND q.operation = 'erase'));
END
$$;

-- Stores the identity of a system, and returns whether it replaces another.
CREATE OR REPLACE FUNCTION ledger.store_system(target_name text, source_name text, current_identity text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO ledger.target_system VALUES (target_name, source_name, current_identity) ON CONFLICT DO NOTHING;
    UPDATE ledger.target_system s SET identity = current_identity
    WHERE s.target = target_name AND s.source = source_name AND s.identity <> current_identity;
    RETURN FOUND;
END
$$;

-- Records which system the workers with one source of credentials reach under a target's name.
-- If that has changed, the target's finished steps are repeated before their requests close. Keys and
-- IDs are valid only in the system that issued them, so if the target `resolves` identities, the lookups
-- are repeated too.
CREATE OR REPLACE FUNCTION worker.report_system(target_name text, source_name text, current_identity text, resolves boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE request_ids uuid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    IF resolves AND ledger.store_system('', source_name, current_identity) THEN
        request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.candidates IS NOT NULL AND r.kind <> 'opt-out' ORDER BY r.id FOR UPDATE);
        UPDATE ledger.request r SET resolver_changed = true, blocked_by_omission = false, state = CASE WHEN r.blocked_by_omission THEN 'open' ELSE r.state END
        WHERE r.id = ANY (request_ids);
        request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (request_ids) AND r.state = 'open');
        PERFORM ledger.park_steps(request_ids, ARRAY(SELECT q.id FROM ledger.queue q WHERE q.operation <> 'resolve'));
        PERFORM ledger.repeat_lookup(id) FROM unnest(request_ids) id;
    END IF;
    IF ledger.store_system(target_name, source_name, current_identity) THEN
        UPDATE ledger.target t SET system_changed_at = clock_timestamp() WHERE t.name = target_name;
        PERFORM ledger.revoke_target_decisions(target_name);
        UPDATE ledger.step s SET row_keys = NULL FROM ledger.queue q WHERE q.id = s.queue AND q.target = target_name AND s.row_keys IS NOT NULL;
    END IF;
END
$$;
