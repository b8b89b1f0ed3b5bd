-- Handles a target whose name now stands for other rules or for another system.

-- Withdraws the decisions that refer to a target by its name, which may now mean other data: holds no
-- longer exclude it, and requests with an exception wait until staff confirm it.
CREATE OR REPLACE FUNCTION ledger.reconsider_target(target_name text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    hold_id uuid;
    request_ids uuid[] := ARRAY(SELECT r.id FROM ledger.request r WHERE target_name = ANY (r.confirmed_targets) ORDER BY r.id FOR UPDATE);
BEGIN
    FOR hold_id IN
        UPDATE ledger.legal_hold h SET excluded_targets = array_remove(h.excluded_targets, target_name)
        WHERE h.released_at IS NULL AND target_name = ANY (h.excluded_targets) RETURNING h.id
    LOOP
        PERFORM ledger.write_down(NULL, NULL, jsonb_build_object(
            'act', 'extend-hold', 'details', jsonb_build_object('hold', hold_id, 'target', target_name)));
    END LOOP;
    UPDATE ledger.request r SET confirmed_targets = array_remove(r.confirmed_targets, target_name) WHERE r.id = ANY (request_ids);
    PERFORM ledger.park_steps(request_ids, ARRAY(SELECT l.id FROM ledger.lane l WHERE l.target = target_name AND l.id > 0));
END
$$;

-- Parks the unfinished steps of locked requests in these queues, and takes away their leases.
CREATE OR REPLACE FUNCTION ledger.park_steps(request_ids uuid[], lanes integer[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    UPDATE ledger.step s
    SET state = 'parked', lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = ledger.erasure_evidence(s)
    WHERE s.request = ANY (request_ids) AND s.lane = ANY (lanes) AND s.state NOT IN ('done', 'parked')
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
        UPDATE ledger.request r SET resolver_changed = true, held = false, state = CASE WHEN r.held THEN 'open' ELSE r.state END
        WHERE r.id = ANY (request_ids);
        request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (request_ids) AND r.state = 'open');
        PERFORM ledger.park_steps(request_ids, ARRAY(SELECT l.id FROM ledger.lane l WHERE l.operation <> 'resolve'));
        PERFORM ledger.repeat_lookup(id) FROM unnest(request_ids) id;
    END IF;
    IF ledger.store_system(target_name, source_name, current_identity) THEN
        UPDATE ledger.target t SET system_changed_at = clock_timestamp() WHERE t.name = target_name;
        PERFORM ledger.reconsider_target(target_name);
        UPDATE ledger.step s SET row_keys = NULL FROM ledger.lane l WHERE l.id = s.lane AND l.target = target_name AND s.row_keys IS NOT NULL;
    END IF;
END
$$;
