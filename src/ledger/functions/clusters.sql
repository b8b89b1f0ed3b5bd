-- Functions for a ledger in a multi-cluster store.

-- Returns the Kubernetes cluster that the client named when it connected, or null for a client of a
-- single-cluster store.
CREATE OR REPLACE FUNCTION ledger.client_cluster() RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT nullif(current_setting('domicile.cluster', true), '')
$$;

-- Fails unless the client is an operator, whose role is `rights-WORKFLOW-observer`. Grants do not ensure this, because
-- gateways can also call the observer's functions.
CREATE OR REPLACE FUNCTION ledger.require_operator() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_user NOT LIKE '%-observer' THEN
        RAISE EXCEPTION 'only the operator may call this function' USING ERRCODE = 'insufficient_privilege';
    END IF;
END
$$;

-- Records (pins) the encryption keys that all clusters have agreed on, so that clients cannot store data under others.
-- `fingerprints` maps key names to hexadecimal fingerprints. Other names keep their pins. Sorting avoids deadlocks.
CREATE OR REPLACE FUNCTION observer.pin_keys(fingerprints jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    PERFORM ledger.require_quorum_commit();
    INSERT INTO ledger.key_pin (name, fingerprint)
    SELECT f.key, decode(f.value, 'hex') FROM jsonb_each_text(fingerprints) f ORDER BY 1
    ON CONFLICT (name) DO UPDATE SET fingerprint = excluded.fingerprint;
END
$$;

-- Returns whether each key in `fingerprints` ({key name: hexadecimal fingerprint}) is pinned with that fingerprint.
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
