-- Returns personal data to staff, only after the access has been written to the audit log. The ID of
-- that audit entry is the ticket for the data.

-- Returns whether a user has reached the limit of 500 viewed data subjects or searches per hour,
-- counted since the last reset. The limit bounds what a stolen session can read.
CREATE OR REPLACE FUNCTION ledger.is_rate_limited(actor text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(DISTINCT coalesce(r.request::text, r.id::text)) >= 500 FROM ledger.audit_entry r
    WHERE r.entry::jsonb ->> 'act' = 'look' AND r.entry::jsonb ->> 'by' = actor AND r.at > greatest(now() - interval '1 hour', (
        SELECT max(p.at) FROM ledger.audit_entry p
        WHERE p.entry::jsonb ->> 'act' = 'permit' AND p.entry::jsonb -> 'details' ->> 'user' = actor))
$$;

-- Returns the users who have reached that limit.
CREATE OR REPLACE FUNCTION desk.rate_limited_users() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(x.actor ORDER BY x.actor), '{}') FROM (
        SELECT r.entry::jsonb ->> 'by' AS actor FROM ledger.audit_entry r
        WHERE r.entry::jsonb ->> 'act' = 'look' AND r.at > now() - interval '1 hour' GROUP BY 1 HAVING count(*) >= 500
        -- OFFSET 0 makes the check below run once per user, not once per access.
        OFFSET 0) x
    WHERE ledger.is_rate_limited(x.actor)
$$;

-- Resets the limit of the user `user_name` on behalf of `actor`. Returns false if that user is not
-- rate-limited or is `actor`.
CREATE OR REPLACE FUNCTION desk.reset_rate_limit(user_name text, actor text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF user_name = actor OR NOT ledger.is_rate_limited(user_name) THEN
        RETURN false;
    END IF;
    PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', 'permit', 'details', jsonb_build_object('user', user_name)));
    RETURN true;
END
$$;

-- Returns the request of a ticket that was issued for this action within the last minute. A ticket
-- is not valid in the transaction that wrote it, because the caller could roll back the audit entry
-- after reading the data.
CREATE OR REPLACE FUNCTION ledger.ticket_request(ticket bigint, action text) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT e.request FROM ledger.audit_entry e
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = action AND e.at > clock_timestamp() - interval '1 minute'
        AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned()
$$;

-- Searches for a data subject by the keyed hashes of an identifier's variants. The search is logged
-- as a data access, and the audit entry lists the latest 100 matching requests. Returns the entry's
-- ID as a ticket for desk.search_results, or null if the user is rate-limited.
CREATE OR REPLACE FUNCTION desk.search(hashes bytea[], actor text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE found uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF ledger.is_rate_limited(actor) THEN
        RETURN NULL;
    END IF;
    found := ARRAY(
        SELECT m.request FROM ledger.subject_index m
        WHERE m.search_hash = ANY (ARRAY(SELECT substring(h FOR 16) FROM unnest(search.hashes) h))
        -- Erasures that closed before ledger.subject_index existed.
        UNION SELECT e.request FROM ledger.erased e WHERE e.hash = ANY (search.hashes)
        ORDER BY 1 DESC LIMIT 100);
    RETURN ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', 'look', 'details', jsonb_build_object('found', to_jsonb(found))));
END
$$;

-- Returns the current state of the requests that a search found. Returns null if the ticket is more
-- than an hour old or belongs to another user.
CREATE OR REPLACE FUNCTION desk.search_results(ticket bigint, actor text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (
        SELECT coalesce(jsonb_agg(x.entry ORDER BY x.at DESC), '[]')
        FROM jsonb_array_elements_text(e.entry::jsonb -> 'details' -> 'found') f (id) CROSS JOIN LATERAL (
            SELECT ledger.format_open_row(r) AS entry, r.received_at AS at FROM ledger.request r WHERE r.id = f.id::uuid
            UNION ALL SELECT ledger.format_closed_row(c), c.received_at FROM ledger.closed c WHERE c.id = f.id::uuid) x)
    FROM ledger.audit_entry e
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = 'look' AND e.entry::jsonb ->> 'by' = actor AND e.entry::jsonb -> 'details' ? 'found'
        AND e.at > now() - interval '1 hour'
$$;

-- Logs a user's access to the identifiers of an open request, or to the contact address of a closed
-- one. Returns the audit entry's ID as a ticket for desk.read_identifiers, -1 if the user is rate-limited, or
-- null if the data no longer exists.
CREATE OR REPLACE FUNCTION desk.log_identifier_access(request_id uuid, actor text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF NOT EXISTS (SELECT FROM ledger.request WHERE id = request_id)
        AND NOT EXISTS (SELECT FROM ledger.contact WHERE request = request_id AND expires_at > now() AND epoch IS NOT NULL) THEN
        RETURN NULL;
    ELSIF ledger.is_rate_limited(actor) THEN
        RETURN -1;
    END IF;
    RETURN ledger.append_audit_entry(request_id, actor, '{"act": "look"}');
END
$$;

-- Returns a request's encrypted identifiers and message, given a ticket from desk.log_identifier_access.
CREATE OR REPLACE FUNCTION desk.read_identifiers(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, ciphertext bytea, message bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.ciphertext, m.ciphertext
    FROM ledger.request r LEFT JOIN ledger.message m ON m.request = r.id WHERE r.id = ledger.ticket_request(ticket, 'look')
    UNION ALL
    SELECT c.epoch, c.wrapped_key, c.ciphertext, NULL
    FROM ledger.contact c WHERE c.request = ledger.ticket_request(ticket, 'look') AND c.expires_at > now() AND c.epoch IS NOT NULL
$$;

-- Logs a user's access to open requests, up to the hourly limit, and to the notes of at most one denied request.
-- Returns the tickets for staff.case_files, or null if the user had already reached the limit.
CREATE OR REPLACE FUNCTION staff.log_access(request_ids uuid[], actor text) RETURNS bigint[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN NOT ledger.is_rate_limited(actor) THEN array_remove(ARRAY(
        SELECT desk.log_identifier_access(r.id, actor) FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.deadline, r.id), NULL)
        || ARRAY(SELECT ledger.append_audit_entry(k.id, actor, '{"act": "look", "details": {"notes": true}}')
                 FROM unnest(request_ids) k (id) WHERE ledger.has_kept_notes(k.id) LIMIT 1) END
$$;

-- Exchanges tickets for encrypted data. The identifiers are empty unless the request has an open
-- task, so that a gateway cannot read those of any other request. Kept notes need a ticket of their own,
-- because the desk would decrypt them with the key of the contact address.
CREATE OR REPLACE FUNCTION staff.case_files(tickets bigint[])
RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, identifiers bytea, correction bytea, notes bytea[], candidates bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.id, r.epoch, r.wrapped_key,
           CASE WHEN EXISTS (SELECT FROM ledger.step s JOIN ledger.task_queues() q ON q.id = s.queue
                             WHERE s.request = r.id AND s.state = 'ready') THEN r.ciphertext ELSE '' END,
           r.correction, coalesce(r.notes, '{}'), CASE WHEN ledger.pending_selection(r.id) IS NOT NULL THEN r.candidates END
    FROM ledger.request r WHERE r.id = ANY (ARRAY(SELECT ledger.ticket_request(t, 'look') FROM unnest(tickets) t))
    UNION ALL
    SELECT k.id, k.epoch, k.wrapped_key, '', NULL, array_remove(k.notes || k.explanation, NULL), NULL FROM ledger.closed_case k
    WHERE k.id = ANY (ARRAY(SELECT ledger.ticket_request(t, 'look') FROM unnest(tickets) t
                            WHERE (SELECT e.entry::jsonb #> '{details,notes}' FROM ledger.audit_entry e WHERE e.id = t) = 'true'))
        AND k.expires_at > now()
$$;
