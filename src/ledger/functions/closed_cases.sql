-- Keeps ciphertexts for a limited time after their case has ended. Workers rewrap the keys together with
-- those of legal holds. An expired row is neither returned nor counted as a use of its daily key, even if
-- no worker has deleted it.

-- Returns whether an exception may have retained data that a hold covers. A hold can outlast the record of
-- a closed request, which then leaves only the fact that its erasure was partial.
CREATE OR REPLACE FUNCTION ledger.has_excepted_erasure(h ledger.legal_hold) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT EXISTS (
        SELECT FROM unnest(ledger.matching_requests(h.hashes)) m (id) CROSS JOIN gateway.view(m.id) v
        WHERE CASE WHEN v IS NULL THEN (SELECT true FROM ledger.partial_erasure e WHERE e.request = m.id LIMIT 1)
                   ELSE EXISTS (SELECT FROM jsonb_array_elements(v -> 'steps') s
                                WHERE s -> 'evidence' ? 'exception' AND s ->> 'target' <> ALL (h.excluded_targets)) END)
$$;

-- Records the decision (`keep` or `resubmitted`) on the data that was retained for a released hold, and deletes
-- the hold's identifiers. These may cover other people too, so staff submit the deletion request themselves.
CREATE OR REPLACE FUNCTION staff.decide_retention(hold_id uuid, actor text, decision text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    h ledger.legal_hold;
    request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT * INTO h FROM ledger.legal_hold o WHERE o.id = hold_id FOR UPDATE;
    IF h.awaits_decision IS NOT TRUE THEN
        RETURN CASE WHEN NOT FOUND THEN 'unknown' WHEN h.awaits_decision IS NULL THEN 'nothing-retained' ELSE 'already' END;
    END IF;
    request_ids := ledger.matching_requests(h.hashes);
    IF decision <> 'keep' AND NOT EXISTS (
        SELECT FROM (SELECT r.kind, r.state, r.submitted_at FROM ledger.request r WHERE r.id = ANY (request_ids)
                     UNION ALL
                     SELECT c.kind, c.state, c.submitted_at FROM ledger.closed c WHERE c.id = ANY (request_ids) OFFSET 0) x
        WHERE x.kind = 'deletion' AND x.state NOT IN ('withdrawn', 'unreadable') AND x.submitted_at > h.released_at) THEN
        RETURN 'not-resubmitted';
    END IF;
    UPDATE ledger.legal_hold o SET awaits_decision = false WHERE o.id = hold_id;
    DELETE FROM ledger.closed_case k WHERE k.id = hold_id;
    PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object(
        'act', 'decide-retention', 'details', jsonb_build_object('hold', hold_id, 'decision', decision)));
    RETURN 'changed';
END
$$;

-- Returns the encrypted identifiers of an active or released hold, if they still exist.
CREATE OR REPLACE FUNCTION ledger.hold_spellings(hold_id uuid) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings FROM ledger.legal_hold h WHERE h.id = hold_id AND h.spellings IS NOT NULL
    UNION ALL
    SELECT k.id, k.epoch, k.wrapped_key, k.spellings FROM ledger.closed_case k WHERE k.id = hold_id AND k.spellings IS NOT NULL AND k.expires_at > now()
$$;

-- Keeps the notes of a request that the caller is about to close as denied, for the reviewer of an appeal.
CREATE OR REPLACE FUNCTION ledger.keep_notes(request_id uuid, encrypted_explanation bytea) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.closed_case (id, epoch, wrapped_key, wrapped_at, notes, explanation)
    SELECT r.id, r.epoch, r.wrapped_key, coalesce(r.rewrapped_at, r.submitted_at), r.notes, encrypted_explanation
    FROM ledger.request r WHERE r.id = request_id AND (r.notes <> '{}' OR encrypted_explanation IS NOT NULL)
$$;

CREATE OR REPLACE FUNCTION ledger.has_kept_notes(request_id uuid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.closed_case k WHERE k.id = request_id AND k.spellings IS NULL AND k.expires_at > now())
$$;
