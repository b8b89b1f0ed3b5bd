-- The outbox. A letter is queued in the transaction of the change that it reports, and stays queued until a worker
-- records that the SMTP relay accepted it, or that it cannot be sent.
--
-- To avoid deadlocks, functions lock a request, open or closed, before they wait for its notices.

-- Stores the recipients of new requests, and queues their acknowledgments (`receipt`). `options` parallels
-- `request_ids`; only requests with an encrypted `recipient` there get email. The delay spares the data subject a
-- second email if the request closes at once.
CREATE OR REPLACE FUNCTION ledger.queue_acknowledgments(request_ids uuid[], options jsonb[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    WITH mailed AS (
        UPDATE ledger.request r SET recipient = decode(given.option ->> 'recipient', 'hex')
        FROM unnest(request_ids, options) AS given (id, option) WHERE r.id = ANY (ARRAY[given.id]) AND given.option ? 'recipient'
        RETURNING r.id, coalesce(r.acknowledge_by, r.answer_by) AS deadline, given.option ->> 'language' AS language)
    INSERT INTO ledger.notice (request, letter, deadline, due_at, language)
    SELECT m.id, 'receipt', m.deadline, now() + interval '30 seconds', m.language FROM mailed m;
END
$$;

-- Queues an extension notice, or queues a failed one again. The deadline moves only once the relay accepts the email.
-- Returns changed, already, unknown or too-late (the request is closed, extended or overdue, or has no recipient).
CREATE OR REPLACE FUNCTION ledger.queue_extension_notice(request_id uuid, new_deadline timestamptz, reason text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE r ledger.request;
BEGIN
    SELECT * INTO r FROM ledger.request WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'too-late' ELSE 'unknown' END;
    ELSIF EXISTS (SELECT FROM ledger.notice n WHERE n.request = request_id AND n.letter = 'extension' AND n.state IN ('queued', 'accepted')) THEN
        RETURN 'already';
    ELSIF r.recipient IS NULL OR r.extended_to IS NOT NULL OR r.answer_by < now() THEN
        RETURN 'too-late';
    ELSIF new_deadline <= r.answer_by THEN
        RAISE EXCEPTION 'the extended deadline must be later than the original deadline' USING ERRCODE = 'DR002';
    END IF;
    DELETE FROM ledger.notice n WHERE n.request = request_id AND n.letter = 'extension';
    INSERT INTO ledger.notice (request, letter, deadline, extended_to, extension_reason)
    VALUES (request_id, 'extension', r.answer_by, new_deadline, reason);
    RETURN 'changed';
END
$$;

-- Replaces the unsent letters of closing requests with their final responses, and keeps the recipients as contact
-- addresses. No response is queued for a request that has no recipient, or is withdrawn, unreadable or superseded
-- (`filed-anew`). Call this while the requests are in both ledger.request and ledger.closed.
CREATE OR REPLACE FUNCTION ledger.queue_responses(request_ids uuid[], final_state text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE response_ids uuid[] := ARRAY(
    SELECT r.id FROM ledger.request r JOIN ledger.closed c ON c.id = ANY (ARRAY[r.id])
    WHERE r.id = ANY (request_ids) AND r.recipient IS NOT NULL AND final_state NOT IN ('withdrawn', 'unreadable')
        AND NOT c.steps @> '[{"evidence": {"reason": "filed-anew"}}]');
BEGIN
    -- Unlike a list of the unsent states, this condition leaves the planner only the primary key.
    UPDATE ledger.notice n SET state = 'canceled' WHERE n.request = ANY (request_ids) AND n.state <> 'accepted';
    UPDATE ledger.closed c SET response_required = true WHERE c.id = ANY (response_ids) AND NOT c.response_required;
    DELETE FROM ledger.contact c WHERE c.request = ANY (response_ids);
    -- The ciphertext holds only the address and is normally deleted within seconds, so re-encryption can wait.
    WITH kept AS (
        INSERT INTO ledger.contact (request, due_at, expires_at, epoch, wrapped_key, ciphertext, encrypted_at, rotate_at, mailed)
        SELECT r.id, least(r.deadline, now() + ledger.contact_retention()), now() + ledger.contact_retention(),
               r.epoch, r.wrapped_key, r.recipient, coalesce(r.rewrapped_at, r.submitted_at), now() + interval '1 hour', true
        FROM ledger.request r WHERE r.id = ANY (response_ids) RETURNING request, due_at)
    INSERT INTO ledger.notice (request, letter, deadline) SELECT k.request, 'answer', k.due_at FROM kept k;
END
$$;

-- Cancels the unsent email of a letter that staff have sent by other means. The action `letter` names that letter (a
-- refusal is queued as `answer`), and `extend` implies the extension notice. Other actions cancel nothing.
CREATE OR REPLACE FUNCTION ledger.cancel_notice(request_id uuid, action jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF action ->> 'act' IN ('letter', 'extend') THEN
        UPDATE ledger.notice n SET state = 'canceled'
        WHERE n.request = request_id AND n.state <> 'accepted'
            AND n.letter = coalesce(replace(action #>> '{details,letter}', 'refusal', 'answer'), 'extension');
    END IF;
END
$$;

-- Leases up to `max_rows` due letters for two minutes. Returns each with its encrypted recipient, which is null if it
-- has expired or its key is lost. `request_view` is the request, with the extension that the letter announces, or the
-- encrypted explanation of a denial, and any `language`. `with_releases` is ignored: only workers of version 56 pass it.
--
-- A claim waits for the quorum, so that no email reports a change that a failover can undo.
CREATE OR REPLACE FUNCTION worker.claim_letters(max_rows integer, with_releases boolean DEFAULT NULL)
RETURNS TABLE (letter text, request_view jsonb, claimed_at timestamptz, epoch date, wrapped_key bytea, recipient bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH
    due AS MATERIALIZED (
        SELECT n.request, n.letter FROM ledger.notice n WHERE n.state = 'queued' AND n.due_at <= now()
        ORDER BY n.due_at LIMIT max_rows FOR UPDATE SKIP LOCKED),
    claimed AS (
        UPDATE ledger.notice n SET due_at = now() + interval '2 minutes', attempts = n.attempts + 1
        FROM due d WHERE n.request = ANY (ARRAY[d.request]) AND n.letter = d.letter RETURNING n.*)
    SELECT n.letter,
           gateway.view(n.request) || jsonb_strip_nulls(jsonb_build_object('extended_to', n.extended_to, 'extension_reason', n.extension_reason,
               'language', (SELECT receipt.language FROM ledger.notice receipt WHERE receipt.request = n.request AND receipt.letter = 'receipt'),
               'explanation', (SELECT jsonb_build_array(denial.epoch, encode(denial.wrapped_key, 'hex'), encode(denial.explanation, 'hex')) FROM ledger.closed_case denial
                               WHERE denial.id = n.request AND denial.explanation IS NOT NULL AND denial.expires_at > now()))),
           now(), address.epoch, address.wrapped_key, address.recipient
    FROM claimed n LEFT JOIN LATERAL (
        SELECT r.epoch, r.wrapped_key, r.recipient FROM ledger.request r WHERE r.id = n.request
        UNION ALL
        SELECT c.epoch, c.wrapped_key, c.ciphertext FROM ledger.contact c WHERE c.request = n.request AND c.expires_at > now()
        LIMIT 1) address ON true;
    IF FOUND THEN
        PERFORM ledger.require_quorum_commit();
    END IF;
END
$$;

-- Records the new `state` of claimed letters: accepted (by the relay, with the sent `content`), failed, or queued
-- (retry with backoff). The first two are audited, and repeating them changes nothing. An acceptance counts even if the
-- lease has expired or the letter was canceled meanwhile, because the email has left. Only a canceled `release` stays
-- canceled, because its acceptance would undo the revocation.
CREATE OR REPLACE FUNCTION worker.finish_notices(results jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC'
SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    request_ids uuid[] := ARRAY(SELECT (item ->> 'request')::uuid FROM jsonb_array_elements(results) item);
    result record;
    updated ledger.notice;
    letter_name text;
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    PERFORM FROM ledger.closed WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    FOR result IN SELECT * FROM jsonb_to_recordset(results)
        AS given (request uuid, letter text, state text, failure text, reply_code smallint, content jsonb, portal_url text)
    LOOP
        UPDATE ledger.notice n
        SET state = result.state, failure = result.failure, reply_code = result.reply_code,
            accepted_at = CASE result.state WHEN 'accepted' THEN now() END,
            portal_url = CASE WHEN result.state = 'accepted' AND n.letter = 'release' THEN result.portal_url END,
            due_at = now() + least(interval '5 seconds' * 2 ^ least(n.attempts, 10), interval '15 minutes')
        WHERE n.request = result.request AND n.letter = result.letter
            AND CASE WHEN result.state = 'accepted' AND n.letter <> 'release' THEN n.accepted_at IS NULL ELSE n.state = 'queued' END
        RETURNING n.* INTO updated;
        CONTINUE WHEN NOT FOUND OR updated.state = 'queued';
        letter_name := coalesce((SELECT 'refusal' FROM ledger.closed c
                                 WHERE c.id = updated.request AND updated.letter = 'answer' AND c.decision ->> 'outcome' = 'refused'),
                                updated.letter);
        IF updated.state <> 'accepted' THEN
            PERFORM ledger.append_audit_entry(updated.request, 'Domicile', jsonb_build_object('act', 'email-failed', 'details', jsonb_build_object(
                'letter', letter_name, 'reason', updated.failure, 'replyCode', updated.reply_code)));
            CONTINUE;
        END IF;
        PERFORM ledger.record_letter(updated.request, letter_name);
        PERFORM ledger.append_audit_entry(updated.request, 'Domicile', jsonb_build_object('act', 'letter', 'details', jsonb_build_object(
            'letter', letter_name, 'email', 'accepted by relay')));
        PERFORM ledger.store_letter(updated.request, letter_name, result.content);
        -- An extension takes effect only if its notice left by the original deadline.
        IF updated.letter = 'extension' AND now() <= updated.deadline THEN
            PERFORM ledger.apply_action(updated.request, 'Domicile', jsonb_build_object('act', 'extend', 'details', jsonb_build_object(
                'to', updated.extended_to, 'reason', updated.extension_reason)));
        END IF;
    END LOOP;
END
$$;

-- Fails a letter that the relay has accepted but not delivered. Returns changed, already, unknown (no such request) or
-- too-late (no attempt was made to send it). The report can arrive before the worker has recorded its batch, so this
-- sets `accepted_at`, which makes worker.finish_notices skip the letter.
CREATE OR REPLACE FUNCTION ledger.record_bounce(request_id uuid, letter_name text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    is_open boolean;
    sent ledger.notice;
BEGIN
    PERFORM FROM ledger.request WHERE id = request_id FOR UPDATE;
    is_open := FOUND;
    PERFORM FROM ledger.closed WHERE id = request_id FOR UPDATE;
    IF NOT (is_open OR FOUND) THEN
        RETURN 'unknown';
    END IF;
    SELECT * INTO sent FROM ledger.notice n WHERE n.request = request_id AND n.letter = letter_name AND n.attempts > 0 FOR UPDATE;
    IF NOT FOUND THEN
        RETURN 'too-late';
    ELSIF sent.state = 'failed' OR sent.failure = 'bounced' THEN
        RETURN 'already';
    END IF;
    UPDATE ledger.notice n
    -- A failed letter becomes a task for staff, which for a final response expires relative to `queued_at`. Once the
    -- request has closed, its other letters are obsolete.
    SET state = CASE WHEN n.state <> 'canceled' AND (is_open OR n.letter = 'answer') THEN 'failed' ELSE 'canceled' END,
        failure = 'bounced', reply_code = NULL, accepted_at = coalesce(n.accepted_at, now()), queued_at = now()
    WHERE n.request = request_id AND n.letter = letter_name;
    -- Undo what this email recorded. A different time stems from a letter or an export that staff have delivered.
    UPDATE ledger.request SET acknowledged_at = NULL WHERE id = request_id AND letter_name = 'receipt' AND acknowledged_at = sent.accepted_at;
    UPDATE ledger.closed SET responded_at = NULL WHERE id = request_id AND letter_name IN ('release', 'answer') AND responded_at = sent.accepted_at;
    RETURN 'changed';
END
$$;

-- Returns the time before which a letter that is still queued counts as delayed, and becomes a task. That needs no
-- worker, so it also covers a workflow that no longer sends email.
CREATE OR REPLACE FUNCTION ledger.notice_delay_cutoff() RETURNS timestamptz
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT now() - interval '4 hours'
$$;

-- Returns the delivery states of a request's emails as a JSON array in sending order, or null if it has none.
CREATE OR REPLACE FUNCTION ledger.format_notices(request_id uuid) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN (SELECT jsonb_agg(jsonb_build_object(
                'letter', n.letter, 'failure', n.failure, 'reply_code', n.reply_code, 'accepted_at', n.accepted_at,
                'state', CASE WHEN n.state = 'queued' AND n.queued_at < ledger.notice_delay_cutoff() THEN 'delayed' ELSE n.state END)
                ORDER BY array_position('{receipt,extension,release,answer}', n.letter))
            FROM ledger.notice n WHERE n.request = request_id);
END
$$;

-- Returns failed and delayed letters as tasks for staff: up to `max_rows` for each of `kinds`, after the cursor
-- (deadline, request). A final response has the kind `respond`, until its contact address expires. Other letters share
-- `acknowledge`.
CREATE OR REPLACE FUNCTION ledger.unsent_letters(kinds text[], after_time timestamptz, after_id uuid, max_rows integer)
RETURNS TABLE (kind text, request uuid, deadline timestamptz)
LANGUAGE plpgsql STABLE ROWS 10 SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    delayed_before timestamptz := ledger.notice_delay_cutoff();
    expired_before timestamptz := now() - ledger.contact_retention();
BEGIN
    RETURN QUERY
    SELECT task_kind.name, unsent.request, unsent.deadline FROM unnest(kinds) task_kind (name) CROSS JOIN LATERAL (
        SELECT n.request, n.deadline FROM ledger.notice n
        WHERE n.state IN ('queued', 'failed') AND (n.letter = 'answer') = (task_kind.name = 'respond')
            AND (n.deadline, n.request) > (after_time, after_id) AND (n.state = 'failed' OR n.queued_at < delayed_before)
            AND CASE n.letter
                WHEN 'answer' THEN n.queued_at > expired_before
                -- Its task is the delivery of the export.
                WHEN 'release' THEN false
                -- A request has only one task, so an unsent receipt hides the extension notice.
                WHEN 'extension' THEN (SELECT receipt.state FROM ledger.notice receipt WHERE receipt.request = n.request AND receipt.letter = 'receipt')
                    IN ('accepted', 'canceled')
                ELSE true END
        ORDER BY n.deadline, n.request LIMIT max_rows) unsent
    WHERE task_kind.name IN ('acknowledge', 'respond');
END
$$;
