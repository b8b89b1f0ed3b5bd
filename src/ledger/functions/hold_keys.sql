-- Keeps the ciphertexts and hashes of legal holds usable as keys change.

-- Returns the keys of active holds, their open deletion requests and closed cases that an earlier day's key
-- wraps, in ID order. A hold is also returned, with its spellings, if it needs hashes under the key
-- `fingerprint`.
CREATE OR REPLACE FUNCTION worker.outdated_hold_keys(fingerprint bytea, today date, after_id uuid, max_rows integer)
RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT * FROM (
        SELECT h.id, h.epoch, h.wrapped_key, CASE WHEN h.key_fingerprint <> fingerprint
            AND fingerprint = (SELECT s.key_fingerprint FROM ledger.suppression_state s) THEN h.spellings END AS spellings
        FROM ledger.legal_hold h WHERE h.released_at IS NULL
        UNION ALL
        SELECT k.id, k.epoch, k.wrapped_key, NULL FROM ledger.closed_case k WHERE k.epoch < today AND k.expires_at > now()
        UNION ALL
        SELECT r.id, r.epoch, r.wrapped_key, NULL
        FROM unnest(ledger.matching_requests(ARRAY(SELECT unnest(h.hashes) FROM ledger.legal_hold h WHERE h.released_at IS NULL))) m (id)
        CROSS JOIN LATERAL (SELECT * FROM ledger.request q WHERE q.id = m.id OFFSET 0) r WHERE r.kind = 'deletion') x
    WHERE x.id > after_id AND (x.epoch < today OR x.spellings IS NOT NULL) ORDER BY x.id LIMIT max_rows
$$;

-- Stores the rewrapped key of a hold or a request, and any new hashes of a hold. The old hashes
-- stay, because earlier requests have them. Waits for the quorum, because the operator destroys a
-- day's key once no row refers to it.
CREATE OR REPLACE FUNCTION worker.replace_hold_key(
    owner_id uuid, old_key bytea, new_epoch date, new_key bytea, new_hashes bytea[], fingerprint bytea) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.legal_hold h
    SET epoch = new_epoch, wrapped_key = new_key, wrapped_at = now(), hashes = h.hashes || new_hashes,
        key_fingerprint = CASE WHEN new_hashes IS NULL THEN h.key_fingerprint ELSE fingerprint END
    WHERE h.id = owner_id AND h.wrapped_key = old_key;
    UPDATE ledger.request r SET epoch = new_epoch, wrapped_key = new_key, rewrapped_at = now()
    WHERE r.id = owner_id AND r.wrapped_key = old_key;
    UPDATE ledger.closed_case k SET epoch = new_epoch, wrapped_key = new_key, wrapped_at = now()
    WHERE k.id = owner_id AND k.wrapped_key = old_key;
END
$$;
