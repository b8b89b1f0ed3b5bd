-- Returns personal data to staff, only after the access has been written to the audit log. The ID of
-- that audit entry is the ticket for the data.

-- Returns whether a user has made 500 data accesses (`look`) within the last hour and since the last reset (`permit`).
-- All accesses to one request count once, and each access without a request, such as a search, counts separately. The
-- limit bounds what a stolen session can read.
CREATE OR REPLACE FUNCTION ledger.is_rate_limited(actor text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(DISTINCT coalesce(look.request::text, look.id::text)) >= 500 FROM ledger.audit_entry look
    WHERE look.entry::jsonb ->> 'act' = 'look' AND look.entry::jsonb ->> 'by' = actor
      AND look.at > greatest(now() - interval '1 hour', (
        SELECT max(permit.at) FROM ledger.audit_entry permit
        WHERE permit.entry::jsonb ->> 'act' = 'permit' AND permit.entry::jsonb -> 'details' ->> 'user' = actor))
$$;

-- Returns the users who have reached the limit of 500 data accesses (`look`) per hour. The plain count only finds
-- candidates: the exact check discounts repeated accesses and those before a reset.
CREATE OR REPLACE FUNCTION desk.rate_limited_users() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(candidate.actor ORDER BY candidate.actor), '{}') FROM (
        SELECT e.entry::jsonb ->> 'by' AS actor FROM ledger.audit_entry e
        WHERE e.entry::jsonb ->> 'act' = 'look' AND e.at > now() - interval '1 hour' GROUP BY 1 HAVING count(*) >= 500
        -- OFFSET 0 makes the check below run once per user, not once per access.
        OFFSET 0) candidate
    WHERE ledger.is_rate_limited(candidate.actor)
$$;

-- Resets the hourly data access limit of `user_name` on behalf of `actor`. The audit entry `permit` is the reset: only
-- later accesses count. Returns false, and does nothing, if that user is not rate-limited or is `actor`.
CREATE OR REPLACE FUNCTION desk.reset_rate_limit(user_name text, actor text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF user_name = actor OR NOT ledger.is_rate_limited(user_name) THEN
        RETURN false;
    END IF;
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor,
        action => jsonb_build_object('act', 'permit', 'details', jsonb_build_object('user', user_name)));
    RETURN true;
END
$$;

-- Returns the request of a ticket that was issued within the last minute for `action` (`look` to view data, `fetch` to
-- download an export), or else null. A ticket is not valid in the transaction that wrote it, because the caller could
-- roll back the audit entry after reading the data.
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
DECLARE request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF ledger.is_rate_limited(actor) THEN
        RETURN NULL;
    END IF;
    -- A search hash is the first 16 bytes of a keyed hash. Request IDs sort by time of submission.
    request_ids := ARRAY(
        SELECT i.request FROM ledger.subject_index i
        WHERE i.search_hash = ANY (ARRAY(SELECT substring(h FOR 16) FROM unnest(search.hashes) h))
        -- Erasures that closed before ledger.subject_index existed.
        UNION SELECT e.request FROM ledger.erased e WHERE e.hash = ANY (search.hashes)
        ORDER BY 1 DESC LIMIT 100);
    RETURN ledger.append_audit_entry(request_id => NULL, actor => actor,
        action => jsonb_build_object('act', 'look', 'details', jsonb_build_object('found', to_jsonb(request_ids))));
END
$$;

-- Returns a JSON array with the current summary of each request that desk.search listed in the audit entry `ticket`,
-- latest first. Returns null unless the ticket is for a search by `actor` within the last hour.
CREATE OR REPLACE FUNCTION desk.search_results(ticket bigint, actor text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (
        SELECT coalesce(jsonb_agg(listed.summary ORDER BY listed.received_at DESC), '[]')
        FROM jsonb_array_elements_text(e.entry::jsonb -> 'details' -> 'found') hit (id) CROSS JOIN LATERAL (
            SELECT ledger.format_open_row(r) AS summary, r.received_at FROM ledger.request r WHERE r.id = hit.id::uuid
            UNION ALL SELECT ledger.format_closed_row(c), c.received_at FROM ledger.closed c WHERE c.id = hit.id::uuid) listed)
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

-- Exchanges a ticket from desk.log_identifier_access for the encrypted identifiers (`ciphertext`) and message of an
-- open request, or the contact address of a closed one. Returns no row if the ticket is invalid, or if the address has
-- expired or lost its key.
CREATE OR REPLACE FUNCTION desk.read_identifiers(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, ciphertext bytea, message bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.ciphertext, m.ciphertext
    FROM ledger.request r LEFT JOIN ledger.message m ON m.request = r.id WHERE r.id = ledger.ticket_request(ticket, 'look')
    UNION ALL
    SELECT c.epoch, c.wrapped_key, c.ciphertext, NULL
    FROM ledger.contact c WHERE c.request = ledger.ticket_request(ticket, 'look') AND c.expires_at > now() AND c.epoch IS NOT NULL
$$;

-- Logs a user's access to the open requests among `request_ids`, most urgent first, and to the kept notes of at most
-- one refused request, since that branch does not recheck the hourly limit. Returns the tickets for staff.case_files,
-- with -1 for each open request beyond the limit, or null if the user had already reached it.
CREATE OR REPLACE FUNCTION staff.log_access(request_ids uuid[], actor text) RETURNS bigint[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.require_quorum_commit();
    SELECT CASE WHEN NOT ledger.is_rate_limited(actor) THEN array_remove(ARRAY(
        SELECT desk.log_identifier_access(r.id, actor) FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.deadline, r.id), NULL)
        || ARRAY(SELECT ledger.append_audit_entry(given.id, actor, '{"act": "look", "details": {"notes": true}}')
                 FROM unnest(request_ids) given (id) WHERE ledger.has_kept_notes(given.id) LIMIT 1) END
$$;

-- Exchanges the valid tickets from staff.log_access for encrypted data. `identifiers` is empty unless the request has a
-- task at a manual target, so that a gateway cannot read those of any other request. `candidates` (the matching
-- accounts) is null unless staff must select among them.
CREATE OR REPLACE FUNCTION staff.case_files(tickets bigint[])
RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, identifiers bytea, correction bytea, notes bytea[], candidates bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.id, r.epoch, r.wrapped_key,
           CASE WHEN EXISTS (SELECT FROM ledger.step s JOIN ledger.task_queues() q ON q.id = s.queue
                             WHERE s.request = r.id AND s.state = 'ready') THEN r.ciphertext ELSE '' END,
           r.correction, coalesce(r.notes, '{}'), CASE WHEN ledger.pending_selection(r.id) IS NOT NULL THEN r.candidates END
    FROM ledger.request r WHERE r.id = ANY (ARRAY(SELECT ledger.ticket_request(ticket, 'look') FROM unnest(tickets) ticket))
    UNION ALL
    -- A refused request has only its notes and explanation. These need a ticket that is marked `notes`: with the ticket
    -- for the contact address, the desk would try to decrypt them with that address's key.
    SELECT kept.id, kept.epoch, kept.wrapped_key, '', NULL, array_remove(kept.notes || kept.explanation, NULL), NULL FROM ledger.closed_case kept
    WHERE kept.id = ANY (ARRAY(SELECT ledger.ticket_request(ticket, 'look') FROM unnest(tickets) ticket
                            WHERE (SELECT e.entry::jsonb #> '{details,notes}' FROM ledger.audit_entry e WHERE e.id = ticket) = 'true'))
        AND kept.expires_at > now()
$$;
