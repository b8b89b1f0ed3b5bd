-- The review of a finished export, its release to the data subject, and its download through the portal.
--
-- The letter `release` in ledger.notice is the only record of a release. The export can be downloaded while that letter
-- is queued or accepted, and the request counts as answered from its acceptance. A bounce therefore undoes both.

-- Returns whether the data subject may download a request's export.
CREATE OR REPLACE FUNCTION ledger.is_released(request_id uuid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT EXISTS (SELECT FROM ledger.notice n WHERE n.request = request_id AND n.letter = 'release' AND n.state NOT IN ('failed', 'canceled'))
        AND EXISTS (SELECT FROM ledger.request r WHERE r.id = request_id AND ledger.export_expiry(r) >= now())
$$;

-- Returns when the relay accepted the letter that released an export, or null.
CREATE OR REPLACE FUNCTION ledger.release_time(request_id uuid) RETURNS timestamptz
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT n.accepted_at FROM ledger.notice n WHERE n.request = request_id AND n.letter = 'release' AND n.state = 'accepted'
$$;

-- Returns whether an open request has missed its deadline. Has no SET clause, so that it can be inlined.
CREATE OR REPLACE FUNCTION ledger.is_late(request_id uuid, state text, deadline timestamptz) RETURNS boolean STABLE
    RETURN deadline < CASE state WHEN 'ready' THEN coalesce(ledger.release_time(request_id), now()) ELSE now() END;

-- Returns whether a filter for the deadlines before `due_before` includes a request. A released export is no longer
-- due, so only an infinite bound does. Has no SET clause, so that it can be inlined.
CREATE OR REPLACE FUNCTION ledger.is_still_due(request_id uuid, state text, due_before timestamptz) RETURNS boolean STABLE
    RETURN state <> 'ready' OR due_before = 'infinity' OR ledger.release_time(request_id) IS NULL;

-- Returns whether the data subject was sent the whole export since staff last released the export.
CREATE OR REPLACE FUNCTION ledger.is_downloaded(request_id uuid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT coalesce((SELECT e.entry::jsonb ->> 'act' = 'finish-download' FROM ledger.audit_entry e
                     WHERE e.request = request_id AND e.entry::jsonb ->> 'act' IN ('finish-download', 'release', 'revoke-release')
                     ORDER BY e.id DESC LIMIT 1), false)
$$;

-- Logs the review of an export. Returns a ticket for desk.read_export, or null if no export is available.
CREATE OR REPLACE FUNCTION desk.log_review(request_id uuid, actor text) RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN ledger.check_download(request_id) = 'changed' THEN ledger.append_audit_entry(request_id, actor, '{"act": "review"}') END
$$;

-- Leaves items out of one part of an export, and restores others. `details` has the part's `queue`, and the positions
-- of the items as `excluded` and `restored`. Returns a result code: `too-late` unless the export is ready and unreleased.
CREATE OR REPLACE FUNCTION ledger.exclude_items(request_id uuid, details jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    result text := ledger.check_download(request_id);
    items bigint[];
BEGIN
    IF result <> 'changed' THEN
        RETURN result;
    END IF;
    SELECT ARRAY(SELECT unnest(s.excluded_items) UNION SELECT jsonb_array_elements(details -> 'excluded')::bigint
                 EXCEPT SELECT jsonb_array_elements(details -> 'restored')::bigint ORDER BY 1)
    INTO items FROM ledger.step s WHERE s.request = request_id AND s.queue = (details -> 'queue')::integer AND s.outcome IN ('exported', 'attested');
    IF NOT FOUND OR ledger.is_released(request_id) THEN
        RETURN 'too-late';
    END IF;
    -- The evidence outlasts the export, and tells letters and reports that the response is partial.
    UPDATE ledger.step s
    SET excluded_items = nullif(items, '{}'),
        evidence = CASE WHEN items = '{}' THEN s.evidence - 'excludedInReview' ELSE s.evidence || '{"excludedInReview": true}' END
    WHERE s.request = request_id AND s.queue = (details -> 'queue')::integer AND coalesce(s.excluded_items, '{}') <> items;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'already' END;
END
$$;

-- Queues the letter that links to the export. Returns a result code: `too-late` unless the export is ready and the
-- request has a recipient.
CREATE OR REPLACE FUNCTION ledger.release_export(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE result text := ledger.check_download(request_id);
BEGIN
    IF result <> 'changed' THEN
        RETURN result;
    ELSIF ledger.is_released(request_id) THEN
        RETURN 'already';
    END IF;
    DELETE FROM ledger.notice n WHERE n.request = request_id AND n.letter = 'release';
    INSERT INTO ledger.notice (request, letter, deadline)
    SELECT r.id, 'release', r.deadline FROM ledger.request r WHERE r.id = request_id AND r.recipient IS NOT NULL;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'too-late' END;
END
$$;

-- Ends the data subject's access to an export, including any running download. Returns a result code.
CREATE OR REPLACE FUNCTION ledger.revoke_release(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE result text := ledger.check_download(request_id);
BEGIN
    IF result <> 'changed' THEN
        RETURN result;
    END IF;
    UPDATE ledger.notice n SET state = 'canceled' WHERE n.request = request_id AND n.letter = 'release' AND n.state IN ('queued', 'accepted');
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'already' END;
END
$$;

-- Revokes up to `max_rows` releases that were not downloaded and whose link no longer works, and returns their number.
-- `current_url` is the portal that serves exports, or null if none does. The caller has known that for `known_for`, and
-- later releases stay, because its configuration may be outdated. Workers can learn of a change some minutes later.
CREATE OR REPLACE FUNCTION gateway.revoke_dead_links(current_url text, known_for interval, max_rows integer) RETURNS integer
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT count(ledger.apply_action(released.id, 'Domicile', '{"act": "revoke-release"}')) FROM (
        SELECT r.id FROM ledger.request r
        WHERE r.state = 'ready' AND (
            SELECT ledger.is_released(r.id) AND NOT ledger.is_downloaded(r.id) FROM ledger.notice n
            WHERE n.request = r.id AND n.letter = 'release' AND (current_url IS NULL OR n.portal_url <> current_url)
                AND n.queued_at < now() - known_for + interval '5 minutes')
        LIMIT max_rows FOR UPDATE SKIP LOCKED) released
$$;

-- Logs a download by the holder of a session. Returns the `request`, which is null if the token has no session for an
-- export, and a `ticket` for reading it, which is null unless it is released.
CREATE OR REPLACE FUNCTION gateway.log_portal_download(token bytea, OUT request uuid, OUT ticket bigint)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    request := (ledger.portal_session(token)).request;
    IF request IS NOT NULL THEN
        PERFORM ledger.lock_open_request(request);
        SELECT ledger.append_audit_entry(request, 'The data subject', '{"act": "download"}') INTO ticket WHERE ledger.is_released(request);
    END IF;
END
$$;

-- Returns the request of a download's ticket for as long as the same release stands. A later one may leave out more.
CREATE OR REPLACE FUNCTION ledger.request_of_download(ticket bigint) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT e.request FROM ledger.audit_entry e
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = 'download' AND ledger.is_released(e.request) AND NOT EXISTS (
        SELECT FROM ledger.audit_entry later WHERE later.request = e.request AND later.id > ticket AND later.entry::jsonb ->> 'act' = 'release')
$$;

-- Returns up to `max_rows` chunks of a released export, starting at `first_number`.
CREATE OR REPLACE FUNCTION gateway.released_chunks(ticket bigint, queue_id integer, first_number integer, max_rows integer) RETURNS TABLE (number integer, ciphertext bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.export_chunks((SELECT ledger.request_of_download(ticket)), queue_id, first_number, max_rows)
$$;

-- Logs that a gateway has sent the whole export. Returns false if the release has ended meanwhile.
CREATE OR REPLACE FUNCTION gateway.finish_portal_download(ticket bigint) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE request_id uuid := ledger.request_of_download(ticket);
BEGIN
    PERFORM ledger.lock_open_request(request_id);
    PERFORM ledger.append_audit_entry(request_id, 'The data subject', '{"act": "finish-download"}')
    WHERE ledger.request_of_download(ticket) IS NOT NULL;
    RETURN FOUND;
END
$$;

-- Closes the request of a session whose holder has saved the export. Returns a result code: `too-late` if the export was
-- not downloaded, and `unknown` if the token has no session for an export.
CREATE OR REPLACE FUNCTION gateway.confirm_portal_download(token bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE request_id uuid := (ledger.portal_session(token)).request;
BEGIN
    IF request_id IS NULL THEN
        RETURN 'unknown';
    END IF;
    PERFORM ledger.lock_open_request(request_id);
    IF NOT ledger.is_downloaded(request_id) THEN
        RETURN 'too-late';
    END IF;
    -- Staff, or the expiry, may have closed the request since the download.
    RETURN replace(ledger.apply_action(request_id, 'The data subject', '{"act": "close"}'), 'too-late', 'already');
END
$$;
