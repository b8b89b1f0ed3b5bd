-- Appeals. An appeal is a request of the original's kind that awaits approval. Approving it carries
-- out the request, and refusing it upholds the original decision.

-- Returns whether an open or closed request has an identifier with one of these search hashes. Clients use it to check
-- that an appeal concerns the same data subject as the original.
CREATE OR REPLACE FUNCTION staff.has_any_identifier(request_id uuid, search_hashes bytea[]) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.subject_index i WHERE i.request = request_id AND i.search_hash = ANY (search_hashes))
$$;

-- Marks a new request as an appeal against `original_id`, and stores who decided the original: the users who closed it
-- or recorded a legal exception (`except`). Logs the appeal on the original, as the user who submitted it (`file`).
CREATE OR REPLACE FUNCTION ledger.record_appeal(request_id uuid, original_id uuid) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.appeal (request, original, original_deciders)
    VALUES (request_id, original_id, array_remove(ARRAY(
        SELECT c.decision ->> 'by' FROM ledger.closed c WHERE c.id = original_id
        UNION
        SELECT e.entry ->> 'by' FROM ledger.request_changes(original_id, after_entry => 0) e WHERE e.entry ->> 'act' = 'except'), NULL));
    SELECT ledger.append_audit_entry(original_id, e.entry ->> 'by',
        jsonb_build_object('act', 'appeal', 'details', jsonb_build_object('appeal', request_id)))
    FROM ledger.request_changes(request_id, after_entry => 0) e WHERE e.entry ->> 'act' = 'file'
$$;

-- Returns whether an action would let `actor` decide an appeal against their own decision: by approving or refusing it,
-- recording a legal exception, or closing it as refused. They may still carry out an appeal that another user granted.
CREATE OR REPLACE FUNCTION ledger.reviews_own_decision(request_id uuid, actor text, action jsonb) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM ledger.appeal a WHERE a.request = request_id AND actor = ANY (a.original_deciders)
            AND (action ->> 'act' IN ('approve', 'refuse', 'except')
                 OR action #>> '{details,outcome}' = 'refused'))
$$;

-- Returns {original, original_deciders} for an appeal, {appealed_in, abandoned} for an appealed request, or else null.
-- `abandoned` counts the appeals that ended undecided, because they were withdrawn or their key was lost. `appealed_in`
-- is the latest other appeal: IDs sort by time, and are cast because uuid has no max().
CREATE OR REPLACE FUNCTION ledger.appeal_view(request_id uuid) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN coalesce(
        (SELECT to_jsonb(a) - 'request' FROM ledger.appeal a WHERE a.request = request_id),
        (SELECT jsonb_build_object('appealed_in', max(a.request::text) FILTER (WHERE abandoned.id IS NULL), 'abandoned', count(abandoned.id))
         FROM ledger.appeal a
         LEFT JOIN ledger.closed abandoned ON abandoned.id = ANY (ARRAY[a.request])
             AND abandoned.state IN ('withdrawn', 'unreadable') AND abandoned.decision IS NULL
         WHERE a.original = request_id HAVING count(*) > 0));
END
$$;
