-- Appeals. An appeal is a request of the original's kind that awaits approval. Approving it carries
-- out the request, and refusing it upholds the original decision.

-- Returns whether a request had at least one of the identifiers with these search hashes.
CREATE OR REPLACE FUNCTION staff.has_any_identifier(request_id uuid, search_hashes bytea[]) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.subject_index m WHERE m.request = request_id AND m.search_hash = ANY (search_hashes))
$$;

-- Marks a new request as an appeal.
CREATE OR REPLACE FUNCTION ledger.record_appeal(request_id uuid, original_id uuid) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.appeal (request, original, original_deciders)
    VALUES (request_id, original_id, array_remove(ARRAY(
        SELECT c.decision ->> 'by' FROM ledger.closed c WHERE c.id = original_id
        UNION
        SELECT c.entry ->> 'by' FROM ledger.request_changes(original_id, 0) c WHERE c.entry ->> 'act' = 'except'), NULL));
    SELECT ledger.append_audit_entry(original_id, c.entry ->> 'by',
        jsonb_build_object('act', 'appeal', 'details', jsonb_build_object('appeal', request_id)))
    FROM ledger.request_changes(request_id, 0) c WHERE c.entry ->> 'act' = 'file'
$$;

-- Returns whether an action would let a user decide the appeal against their own decision. They may
-- still carry out an appeal that another user has granted.
CREATE OR REPLACE FUNCTION ledger.reviews_own_decision(request_id uuid, actor text, action jsonb) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM ledger.appeal a WHERE a.request = request_id AND actor = ANY (a.original_deciders)
            AND (action ->> 'act' IN ('approve', 'refuse', 'except')
                 OR action #>> '{details,outcome}' = 'refused'))
$$;

-- Returns the links between a request and its original or its appeals, or null if it has none. An
-- appeal is abandoned if it was withdrawn or its key was lost.
CREATE OR REPLACE FUNCTION ledger.appeal_view(request_id uuid) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN coalesce(
        (SELECT to_jsonb(a) - 'request' FROM ledger.appeal a WHERE a.request = request_id),
        (SELECT jsonb_build_object('appealed_in', max(a.request::text) FILTER (WHERE c.id IS NULL), 'abandoned', count(c.id))
         FROM ledger.appeal a
         LEFT JOIN ledger.closed c ON c.id = ANY (ARRAY[a.request]) AND c.state IN ('withdrawn', 'unreadable') AND c.decision IS NULL
         WHERE a.original = request_id HAVING count(*) > 0));
END
$$;
