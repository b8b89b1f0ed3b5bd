-- Keeps the encrypted notes of refused requests and identifiers of released legal holds for a limited time, in
-- ledger.closed_case. Workers rewrap the keys together with those of legal holds. An expired row is neither returned
-- nor counted as a use of its daily key, even if no worker has deleted it.

-- Returns whether a legal exception may have retained data of a hold's data subjects at a target that the hold covers.
-- A purged request has no view of its steps, so it counts if its erasure was partial for any reason.
CREATE OR REPLACE FUNCTION ledger.has_excepted_erasure(h ledger.legal_hold) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT EXISTS (
        SELECT FROM unnest(ledger.held_subject_requests(h)) matching (id) CROSS JOIN gateway.view(matching.id) request_view
        WHERE CASE WHEN request_view IS NULL THEN (SELECT true FROM ledger.partial_erasure e WHERE e.request = matching.id LIMIT 1)
                   ELSE EXISTS (SELECT FROM jsonb_array_elements(request_view -> 'steps') step
                                WHERE step -> 'evidence' ? 'exception' AND step ->> 'target' <> ALL (h.excluded_targets)) END)
$$;

-- Records the `decision` on the data that was retained for a released hold, and deletes the hold's identifiers. It is
-- `keep`, or `resubmitted` if staff have submitted a new deletion request, which is not automatic because a hold may
-- cover other people too. Returns changed, already, unknown, nothing-retained (no decision is due), or not-resubmitted
-- (no matching deletion request since the release, other than withdrawn or unreadable ones).
CREATE OR REPLACE FUNCTION staff.decide_retention(hold_id uuid, actor text, decision text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    locked_hold ledger.legal_hold;
    request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT * INTO locked_hold FROM ledger.legal_hold h WHERE h.id = hold_id FOR UPDATE;
    IF locked_hold.awaits_decision IS NOT TRUE THEN
        RETURN CASE WHEN NOT FOUND THEN 'unknown' WHEN locked_hold.awaits_decision IS NULL THEN 'nothing-retained' ELSE 'already' END;
    END IF;
    request_ids := ledger.held_subject_requests(locked_hold);
    IF decision <> 'keep' AND NOT EXISTS (
        SELECT FROM (SELECT r.kind, r.state, r.submitted_at FROM ledger.request r WHERE r.id = ANY (request_ids)
                     UNION ALL
                     SELECT c.kind, c.state, c.submitted_at FROM ledger.closed c WHERE c.id = ANY (request_ids) OFFSET 0) matching
        WHERE matching.kind = 'deletion' AND matching.state NOT IN ('withdrawn', 'unreadable') AND matching.submitted_at > locked_hold.released_at) THEN
        RETURN 'not-resubmitted';
    END IF;
    UPDATE ledger.legal_hold h SET awaits_decision = false WHERE h.id = hold_id;
    DELETE FROM ledger.closed_case kept WHERE kept.id = hold_id;
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object(
        'act', 'decide-retention', 'details', jsonb_build_object('hold', hold_id, 'decision', decision)));
    RETURN 'changed';
END
$$;

-- Returns the encrypted identifiers (`spellings`) of an active or released hold with their key, if they still exist.
CREATE OR REPLACE FUNCTION ledger.identifiers_of_hold(hold_id uuid) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings FROM ledger.legal_hold h WHERE h.id = hold_id AND h.spellings IS NOT NULL
    UNION ALL
    SELECT kept.id, kept.epoch, kept.wrapped_key, kept.spellings FROM ledger.closed_case kept WHERE kept.id = hold_id AND kept.spellings IS NOT NULL AND kept.expires_at > now()
$$;

-- Keeps the notes of a request that the caller is about to close as refused, and the refusal's explanation, for the
-- reviewer of an appeal. Stores nothing if there is neither.
CREATE OR REPLACE FUNCTION ledger.keep_notes(request_id uuid, encrypted_explanation bytea) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.closed_case (id, epoch, wrapped_key, wrapped_at, notes, explanation)
    SELECT r.id, r.epoch, r.wrapped_key, coalesce(r.rewrapped_at, r.submitted_at), r.notes, encrypted_explanation
    FROM ledger.request r WHERE r.id = request_id AND (r.notes <> '{}' OR encrypted_explanation IS NOT NULL)
$$;

-- Returns whether the notes or explanation of a refused request are still kept. Rows with `spellings` belong to holds.
CREATE OR REPLACE FUNCTION ledger.has_kept_notes(request_id uuid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.closed_case kept WHERE kept.id = request_id AND kept.spellings IS NULL AND kept.expires_at > now())
$$;
