-- Keeps the ciphertexts and hashes of legal holds usable as keys change.

-- Returns a page, in ID order, of the keys to rewrap because an earlier day's key wraps them: those of active holds,
-- their open deletion requests, closed cases and released exports. `fingerprint` identifies the worker's hash key. If
-- that is the current one, holds that were hashed under another are also returned, and only they have `spellings`, to
-- be hashed again.
CREATE OR REPLACE FUNCTION worker.outdated_hold_keys(fingerprint bytea, today date, after_id uuid, max_rows integer)
RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT * FROM (
        SELECT h.id, h.epoch, h.wrapped_key, CASE WHEN h.key_fingerprint <> fingerprint
            AND fingerprint = (SELECT s.key_fingerprint FROM ledger.suppression_state s) THEN h.spellings END AS spellings
        FROM ledger.legal_hold h WHERE h.released_at IS NULL
        UNION ALL
        SELECT c.id, c.epoch, c.wrapped_key, NULL FROM ledger.closed_case c WHERE c.epoch < today AND c.expires_at > now()
        UNION ALL
        SELECT r.id, r.epoch, r.wrapped_key, NULL FROM ledger.request r WHERE r.state = 'ready' AND ledger.is_released(r.id)
        UNION ALL
        SELECT r.id, r.epoch, r.wrapped_key, NULL
        FROM unnest(ledger.matching_requests(ARRAY(SELECT unnest(h.hashes) FROM ledger.legal_hold h WHERE h.released_at IS NULL))) matched (id)
        CROSS JOIN LATERAL (SELECT * FROM ledger.request req WHERE req.id = matched.id OFFSET 0) r WHERE r.kind = 'deletion') candidate
    WHERE candidate.id > after_id AND (candidate.epoch < today OR candidate.spellings IS NOT NULL) ORDER BY candidate.id LIMIT max_rows
$$;

-- Stores the rewrapped key of the hold, request or closed case `owner_id`, unless its key is no longer `old_key`. A
-- hold also gains any `new_hashes`, made with the hash key `fingerprint`. Its old hashes stay, because earlier requests
-- have them. Waits for the quorum, because the operator destroys a day's key once no row refers to it.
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
    UPDATE ledger.closed_case c SET epoch = new_epoch, wrapped_key = new_key, wrapped_at = now()
    WHERE c.id = owner_id AND c.wrapped_key = old_key;
END
$$;
