-- Functions for a ledger in a multi-cluster store.

-- Returns the Kubernetes cluster that the client named when it connected, or null for a client of a
-- single-cluster store.
CREATE OR REPLACE FUNCTION ledger.client_cluster() RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT nullif(current_setting('domicile.cluster', true), '')
$$;

-- Fails unless the client is an operator. Gateways can also call the observer's functions.
CREATE OR REPLACE FUNCTION ledger.require_operator() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_user NOT LIKE '%-observer' THEN
        RAISE EXCEPTION 'only the operator may call this function' USING ERRCODE = 'insufficient_privilege';
    END IF;
END
$$;

-- Pins keys, given as hexadecimal fingerprints by key name. Other names keep their pins.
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

-- Returns whether observer.pin_keys would change nothing.
CREATE OR REPLACE FUNCTION observer.are_keys_pinned(fingerprints jsonb) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT EXISTS (SELECT FROM jsonb_each_text(fingerprints) f LEFT JOIN ledger.key_pin p ON p.name = f.key
                       WHERE p.fingerprint IS DISTINCT FROM decode(f.value, 'hex'))
$$;

-- Returns true, or fails if one of the keys is not pinned. Clients call it in the statement that
-- stores data under these keys.
--
-- Nothing is checked before the first pin, so that submissions continue while a store gains
-- clusters. Clients of a single-cluster store are not checked, because their operator pins no keys.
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

-- Returns whether the store spans several clusters, in which case it has a coordination database.
CREATE OR REPLACE FUNCTION ledger.is_multi_cluster() RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_database d WHERE d.datname = 'domicile-coordination')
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

-- Returns the rules digest of each target, by name. It identifies the version in effect when the
-- coordination database has no record of the target.
CREATE OR REPLACE FUNCTION observer.rules_digests() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(t.name, t.rules), '{}') FROM ledger.target t WHERE t.rules IS NOT NULL
$$;
