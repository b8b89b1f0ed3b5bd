-- Verifies that a visitor of the portal controls a mailbox, with an emailed code that opens a session. The gateway's
-- functions here read no target and no request, so neither results nor timing depend on who is a customer.

-- Returns the time before which a code has expired.
CREATE OR REPLACE FUNCTION ledger.code_cutoff() RETURNS timestamptz STABLE RETURN now() - interval '15 minutes';

-- Returns whether the workflow has used up its `max_per_hour` for a purpose. Concurrent calls can overshoot slightly,
-- which spares all visitors a common lock.
CREATE OR REPLACE FUNCTION ledger.is_portal_limit_reached(counted_purpose text, max_per_hour integer) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    SELECT EXISTS (SELECT FROM ledger.verification v
                   WHERE v.purpose = counted_purpose AND v.created_at > now() - interval '1 hour' OFFSET max_per_hour - 1)
$$;

-- Returns the seconds for which the oldest unsent code of these purposes has waited for the relay.
CREATE OR REPLACE FUNCTION gateway.code_delay(purposes text[]) RETURNS double precision
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    WITH unsent AS MATERIALIZED (SELECT * FROM ledger.verification v WHERE v.due_at IS NOT NULL)
    SELECT coalesce(extract(epoch FROM now() - min(u.created_at)), 0) FROM unsent u
    WHERE u.purpose = ANY (purposes) AND NOT u.deferred AND u.created_at > ledger.code_cutoff()
$$;

-- Queues the email with a code: for a submission, or for the export of `request_id`. Returns one of:
--   queued          also for a repeated call, which sends no second email
--   delayed         queued, but earlier codes have waited for over a minute
--   conflict        the token belongs to another mailbox
--   mailbox-limit   the mailbox has had 3 codes within an hour, or 10 within a day
--   workflow-limit  the workflow has had `max_per_hour` codes for this purpose
CREATE OR REPLACE FUNCTION gateway.queue_code(token bytea, mailbox bytea, request_id uuid, code bytea, encrypted bytea, max_per_hour integer) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE new_purpose text := CASE WHEN request_id IS NULL THEN 'submit' ELSE 'export' END;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('gateway.queue_code'), hashtext(encode(mailbox, 'hex')));
    IF NOT EXISTS (SELECT FROM ledger.verification v WHERE v.token_hash = token) THEN
        IF ledger.is_portal_limit_reached(new_purpose, max_per_hour) THEN
            RETURN 'workflow-limit';
        ELSIF (SELECT count(*) >= 10 OR count(*) FILTER (WHERE v.created_at > now() - interval '1 hour') >= 3
               FROM ledger.verification v WHERE v.mailbox_hash = mailbox AND v.created_at > now() - interval '24 hours') THEN
            RETURN 'mailbox-limit';
        END IF;
        INSERT INTO ledger.verification (token_hash, purpose, mailbox_hash, request, code_hash, ciphertext, due_at)
        VALUES (token, new_purpose, mailbox, request_id, code, encrypted, now()) ON CONFLICT DO NOTHING;
    END IF;
    IF (SELECT v.mailbox_hash FROM ledger.verification v WHERE v.token_hash = token) IS DISTINCT FROM mailbox THEN
        RETURN 'conflict';
    END IF;
    PERFORM ledger.require_quorum_commit();
    -- Codes for exports do not count, because only those for existing exports can wait.
    RETURN CASE WHEN gateway.code_delay('{submit}') > 60 THEN 'delayed' ELSE 'queued' END;
END
$$;

-- Counts an opt-out from the portal. Returns false if the workflow has had `max_per_hour` of them.
CREATE OR REPLACE FUNCTION gateway.count_portal_opt_out(max_per_hour integer) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The opt-out's own commit follows, and waits for the quorum.
    PERFORM set_config('synchronous_commit', 'off', true);
    INSERT INTO ledger.verification (token_hash, purpose)
    SELECT uuid_send(gen_random_uuid()), 'opt-out' WHERE NOT ledger.is_portal_limit_reached('opt-out', max_per_hour);
    RETURN FOUND;
END
$$;

-- Checks a code. Returns the session's purpose (submit or export) if it is right, `wrong` if not, and `expired` if the
-- token is unknown, too old or has had five attempts. The attempt is durable before the caller learns its result, so a
-- failover grants no further guesses.
CREATE OR REPLACE FUNCTION gateway.check_code(token bytea, code bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE result text;
BEGIN
    UPDATE ledger.verification v SET attempts = v.attempts + 1, verified_at = CASE WHEN v.code_hash = code THEN now() END
    WHERE v.token_hash = token AND v.verified_at IS NULL AND v.attempts < 5 AND v.created_at > ledger.code_cutoff()
    RETURNING CASE WHEN v.verified_at IS NOT NULL THEN v.purpose WHEN v.attempts < 5 THEN 'wrong' ELSE 'expired' END INTO result;
    -- The response to an earlier, successful call may have been lost.
    result := coalesce(result, (ledger.portal_session(token)).purpose);
    PERFORM ledger.require_quorum_commit() WHERE result IS NOT NULL;
    RETURN coalesce(result, 'expired');
END
$$;

-- Returns the verification of a token whose code was confirmed within the last 30 minutes, or else null.
CREATE OR REPLACE FUNCTION ledger.portal_session(token bytea) RETURNS ledger.verification
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN (SELECT v FROM ledger.verification v WHERE v.token_hash = token AND v.verified_at > now() - interval '30 minutes');
END
$$;

-- Returns the ciphertext with the verified address, or null unless the token has a session for submitting requests.
CREATE OR REPLACE FUNCTION gateway.verified_address(token bytea) RETURNS bytea
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.ciphertext FROM ledger.portal_session(token) s WHERE s.purpose = 'submit'
$$;

-- Leases up to `max_rows` unsent codes for 30 seconds. A code for an export comes with the request's encrypted
-- recipient, which is null unless the export is released.
CREATE OR REPLACE FUNCTION worker.claim_codes(max_rows integer)
RETURNS TABLE (token_hash bytea, ciphertext bytea, request uuid, epoch date, wrapped_key bytea, recipient bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
#variable_conflict use_column
BEGIN
    -- A lost claim causes at most a second email with the same code.
    PERFORM set_config('synchronous_commit', 'off', true);
    RETURN QUERY
    WITH claimed AS (
        UPDATE ledger.verification v SET due_at = CASE WHEN v.created_at > ledger.code_cutoff() THEN now() + interval '30 seconds' END
        WHERE v.token_hash = ANY (ARRAY(
            SELECT due.token_hash FROM ledger.verification due WHERE due.due_at <= now() ORDER BY due.due_at LIMIT max_rows FOR UPDATE SKIP LOCKED))
        RETURNING v.*)
    SELECT c.token_hash, c.ciphertext, c.request, r.epoch, r.wrapped_key, r.recipient
    FROM claimed c LEFT JOIN LATERAL (SELECT * FROM ledger.request req WHERE req.id = c.request AND ledger.is_released(req.id) OFFSET 0) r ON true
    WHERE c.due_at IS NOT NULL ORDER BY c.created_at;
END
$$;

-- Records the codes that are `done` (sent, or impossible to send), and those that the relay has deferred. The others
-- are claimed again when their lease expires.
CREATE OR REPLACE FUNCTION worker.finish_codes(done bytea[], deferrals bytea[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    UPDATE ledger.verification v SET due_at = CASE WHEN v.token_hash = ANY (deferrals) THEN v.due_at END, deferred = v.token_hash = ANY (deferrals)
    WHERE v.token_hash = ANY (done || deferrals);
END
$$;

-- Deletes the addresses and codes after an hour, and their rows once no limit counts them.
CREATE OR REPLACE FUNCTION worker.purge_verifications() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    UPDATE ledger.verification v SET ciphertext = NULL, code_hash = NULL, due_at = NULL WHERE v.token_hash = ANY (ARRAY(
        SELECT aged.token_hash FROM ledger.verification aged
        WHERE aged.ciphertext IS NOT NULL AND aged.created_at < now() - interval '1 hour' LIMIT 10000 FOR UPDATE SKIP LOCKED));
    DELETE FROM ledger.verification v WHERE v.token_hash = ANY (ARRAY(
        SELECT aged.token_hash FROM ledger.verification aged
        WHERE aged.purpose IN ('submit', 'export', 'opt-out') AND aged.created_at < now() - interval '24 hours' LIMIT 10000 FOR UPDATE SKIP LOCKED));
END
$$;
