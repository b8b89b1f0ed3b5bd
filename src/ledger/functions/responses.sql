-- Letters to the data subject, and the contact address that is kept for the final response.

-- Returns how long a contact address is kept after closing: 30 days, in hours so that time zones have no effect.
CREATE OR REPLACE FUNCTION ledger.contact_retention() RETURNS interval
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT interval '720 hours'
$$;

-- Records that a letter was sent. A `receipt` acknowledges an open request. A `refusal` or an `answer` is the final
-- response to a closed request, and deletes its contact address. Returns `unknown` if there is no such request, and
-- otherwise `changed`, even if no row changed, so that the caller writes an audit entry for every letter.
CREATE OR REPLACE FUNCTION ledger.record_letter(request_id uuid, letter text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM FROM ledger.request WHERE id = request_id FOR UPDATE;
    IF FOUND THEN
        UPDATE ledger.request SET acknowledged_at = now() WHERE id = request_id AND letter = 'receipt' AND acknowledged_at IS NULL;
    ELSIF NOT EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN
        RETURN 'unknown';
    ELSIF letter IN ('refusal', 'answer') THEN
        UPDATE ledger.closed SET responded_at = now() WHERE id = request_id AND responded_at IS NULL;
        DELETE FROM ledger.contact WHERE request = request_id;
    END IF;
    RETURN 'changed';
END
$$;

-- Stores the `language` and `body` in `content` under the request's latest audit entry for sending `letter_name`. Does
-- nothing if there is no body or no such entry, or if the entry already has its letter.
CREATE OR REPLACE FUNCTION ledger.store_letter(request_id uuid, letter_name text, content jsonb) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.sent_letter (request, audit_entry, language, body)
    SELECT request_id, max(e.id), content ->> 'language', content ->> 'body' FROM ledger.audit_entry e
    WHERE content ? 'body' AND e.request = request_id AND e.entry::jsonb ->> 'act' = 'letter' AND e.entry::jsonb #>> '{details,letter}' = letter_name
    HAVING count(*) > 0
    ON CONFLICT DO NOTHING
$$;

-- Returns when the first letter about a deadline extension was sent, or null. One that bounced later does not count.
CREATE OR REPLACE FUNCTION ledger.extension_notice_time(request_id uuid) RETURNS timestamptz
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN (
        WITH event AS (
            SELECT a.id, a.at, a.entry::jsonb ->> 'act' AS act FROM ledger.audit_entry a
            WHERE a.request = request_id AND a.entry::jsonb #>> '{details,letter}' = 'extension')
        SELECT min(sent.at) FROM event sent
        WHERE sent.act = 'letter' AND NOT EXISTS (SELECT FROM event bounce WHERE bounce.act = 'bounce' AND bounce.id > sent.id));
END
$$;

-- Turns the tracking of final responses on if the workflow has a desk, where staff record them, and otherwise off.
-- Ignored if the ledger knows a later `revision` of the workflow, or a multi-cluster store's operators publish it.
CREATE OR REPLACE FUNCTION worker.track_responses(revision bigint, has_desk boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM ledger.revision r
               WHERE CASE WHEN r.coordinated THEN ledger.is_multi_cluster() ELSE r.revision > track_responses.revision END) THEN
        RETURN;
    ELSIF has_desk THEN
        INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
    ELSE
        DELETE FROM ledger.response_tracking;
    END IF;
END
$$;

-- Takes up to `max_rows` contacts that are due for re-encryption under the current day's key, deletes the expired ones,
-- and returns the rest. `sealed` is the ciphertext, and `today` the ledger's UTC date. A returned contact is not due
-- again for ten minutes, so workers do not duplicate work and an unreadable contact does not block the others.
CREATE OR REPLACE FUNCTION worker.claim_contacts(max_rows integer)
RETURNS TABLE (request uuid, epoch date, wrapped_key bytea, sealed bytea, today date)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off AS $$
#variable_conflict use_column
DECLARE due_ids uuid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    due_ids := ARRAY(SELECT c.request FROM ledger.contact c WHERE c.rotate_at <= now() ORDER BY c.rotate_at LIMIT max_rows FOR UPDATE SKIP LOCKED);
    DELETE FROM ledger.contact c WHERE c.request = ANY (due_ids) AND c.expires_at <= now();
    RETURN QUERY
    UPDATE ledger.contact c SET rotate_at = now() + interval '10 minutes' WHERE c.request = ANY (due_ids)
    RETURNING c.request, c.epoch, c.wrapped_key, c.ciphertext, (now() AT TIME ZONE 'UTC')::date;
END
$$;

-- Stores the contacts from worker.claim_contacts after their re-encryption. The arrays are parallel. Waits for the
-- quorum, because the operator destroys the previous day's key once no row refers to it.
CREATE OR REPLACE FUNCTION worker.replace_contacts(requests uuid[], epochs date[], wrapped_keys bytea[], ciphertexts bytea[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.contact c
    SET epoch = replacement.epoch, wrapped_key = replacement.wrapped_key, ciphertext = replacement.ciphertext, encrypted_at = now(),
        -- Due again when the key's day ends, or on expiry. A worker that lacks today's key uses yesterday's, so keep
        -- the claim's ten-minute delay to prevent a busy loop.
        rotate_at = least(greatest((replacement.epoch + 1)::timestamp AT TIME ZONE 'UTC', c.rotate_at), c.expires_at)
    FROM unnest(requests, epochs, wrapped_keys, ciphertexts) AS replacement (request, epoch, wrapped_key, ciphertext)
    WHERE c.request = replacement.request;
END
$$;
