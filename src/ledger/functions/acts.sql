-- User actions on requests, from the gateway or the desk. Each action writes its audit entry in the
-- same transaction.

-- Applies an action on behalf of `who`, whom the caller has authorized. `deed` holds the action's
-- name in `act` and its parameters in `details`. Returns changed, already, too-late, unknown, or
-- own (`who` submitted the request and may not approve it, or decided the original of an appeal).
CREATE OR REPLACE FUNCTION ledger.act(wanted uuid, who text, deed jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    more jsonb := deed -> 'details';
    answer text;
BEGIN
    PERFORM ledger.durably();
    IF ledger.reviews_own_decision(wanted, who, deed) THEN
        RETURN 'own';
    END IF;
    answer := CASE deed ->> 'act'
        WHEN 'approve' THEN CASE WHEN ledger.takes_another(wanted, who) THEN 'own' ELSE ledger.approve(wanted) END
        WHEN 'refuse' THEN ledger.refuse(wanted, who, more ->> 'reason', more ->> 'section')
        WHEN 'withdraw' THEN ledger.withdraw(wanted, NULL)
        WHEN 'extend' THEN ledger.extend(wanted, (more ->> 'to')::timestamptz, more ->> 'reason')
        WHEN 'announce-extension' THEN ledger.announce_extension(wanted, (more ->> 'to')::timestamptz, more ->> 'reason')
        WHEN 'retry' THEN ledger.retry(wanted)
        WHEN 'close' THEN ledger.conclude(wanted, who, more ->> 'outcome')
        WHEN 'supersede' THEN ledger.supersede(wanted, who)
        WHEN 'fetch' THEN ledger.fetch(wanted)
        WHEN 'bounce' THEN ledger.record_bounce(wanted, more ->> 'letter')
        WHEN 'letter' THEN ledger.record_letter(wanted, more ->> 'letter')
    END;
    IF answer IS NULL THEN
        RAISE EXCEPTION 'unknown action for a request' USING ERRCODE = 'DR007';
    ELSIF answer = 'changed' THEN
        PERFORM ledger.write_down(wanted, who, deed);
        PERFORM ledger.cancel_notice(wanted, deed);
    END IF;
    RETURN answer;
END
$$;

-- Returns whether another user must approve a request, because `who` submitted it under the
-- two-person rule.
CREATE OR REPLACE FUNCTION ledger.takes_another(wanted uuid, who text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.request WHERE id = wanted AND state = 'awaiting-approval')
        AND EXISTS (SELECT FROM ledger.record r
                    WHERE r.request = wanted AND r.entry::jsonb @> jsonb_build_object('act', 'file', 'by', who)
                        AND NOT r.entry::jsonb @> '{"details": {"selfApproval": true}}')
$$;

-- Appends an entry to the audit log and returns its ID. `who` is null for clients of earlier
-- releases, which do not send the user.
CREATE OR REPLACE FUNCTION ledger.write_down(about uuid, who text, deed jsonb) RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
    INSERT INTO ledger.record (request, entry)
    VALUES (about, jsonb_strip_nulls(deed || jsonb_build_object(
        'at', clock_timestamp(), 'by', who, 'request', about, 'cluster', ledger.client_cluster()))::text)
    RETURNING id
$$;

-- Returns the audit entries after `since` that changed a request. Assignments, notes, data accesses
-- and downloads are not changes.
CREATE OR REPLACE FUNCTION ledger.changes(wanted uuid, since bigint) RETURNS TABLE (id bigint, entry jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.id, r.entry::jsonb FROM ledger.record r
    WHERE r.request = wanted AND r.id > since AND r.entry::jsonb ->> 'act' NOT IN ('assign', 'note', 'fetch', 'look')
        -- Nor are the emails that workers send.
        AND r.entry::jsonb ->> 'by' IS DISTINCT FROM 'Domicile'
$$;

-- Approves a request after a user has verified the data subject's identity. Adds steps for targets
-- that were added since submission.
CREATE OR REPLACE FUNCTION ledger.approve(wanted uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE now_is text;
BEGIN
    PERFORM ledger.durably();
    SELECT state INTO now_is FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT state INTO now_is FROM ledger.closed WHERE id = wanted;
        RETURN CASE WHEN now_is IN ('closed', 'nobody-found') THEN 'already' WHEN now_is IS NULL THEN 'unknown'
                    ELSE 'too-late' END;
    ELSIF now_is <> 'awaiting-approval' THEN
        RETURN 'already';
    ELSIF ledger.pending_selection(wanted) IS NOT NULL THEN
        RETURN 'too-late';
    END IF;
    PERFORM ledger.recheck_resolutions(ARRAY[wanted]);
    UPDATE ledger.request r SET state = CASE WHEN ledger.is_executable(r) THEN 'open' ELSE 'in-review' END WHERE r.id = wanted;
    PERFORM ledger.suppress(ARRAY[wanted]);
    PERFORM ledger.advance_requests(ARRAY[wanted]);
    RETURN 'changed';
END
$$;

-- Withdraws a request, or refuses it if `refusal` (the decision, including the user) is set.
--
-- Allowed only while no data can have been erased: no step has erased data, is settling or is
-- leased. A request without a match can be withdrawn, and so can an access request until it closes.
-- An opt-out or a correction can be withdrawn unless a step is leased or was applied.
-- Failed attempts remain in the closed request's steps.
CREATE OR REPLACE FUNCTION ledger.withdraw(wanted uuid, refusal jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    asked text;
    ended text;
    here integer := ledger.timeline();
BEGIN
    PERFORM ledger.durably();
    SELECT kind INTO asked FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT CASE WHEN refusal IS NOT NULL AND decision ->> 'outcome' = 'refused' THEN 'already'
                    WHEN refusal IS NULL AND state = 'withdrawn' AND decision IS NULL THEN 'already'
                    ELSE 'too-late' END INTO ended
        FROM ledger.closed WHERE id = wanted;
        RETURN coalesce(ended, 'unknown');
    END IF;
    -- A claim locks its step but not the request. Locking the steps rules out a concurrent claim.
    PERFORM FROM ledger.step WHERE request = wanted ORDER BY lane FOR UPDATE;
    IF EXISTS (SELECT FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
               WHERE s.request = wanted AND l.operation NOT IN ('export', 'resolve')
                 AND (s.state = 'leased'
                      OR CASE WHEN s.outcome = 'retired' OR s.outcome = 'excepted' AND s.attempts = 0 THEN s.evidence ? 'erased'
                              ELSE s.state = 'done' OR s.settling OR ledger.known(s, here, false) IS NOT NULL END
                         AND coalesce(s.evidence, ledger.known(s, here, false)) -> 'found' IS DISTINCT FROM 'false')) THEN
        RETURN 'too-late';
    END IF;
    -- A withdrawn request has no step outcomes.
    UPDATE ledger.step
    SET state = 'ready', outcome = NULL, until = NULL, section = NULL, evidence = NULL, finished_at = NULL,
        lease = NULL, worker = NULL, due_at = NULL
    WHERE request = wanted AND state IN ('done', 'leased');
    -- A refused correction or opt-out is stored as 'closed', as in earlier releases. That state
    -- admits no unfinished steps.
    DELETE FROM ledger.step WHERE request = wanted AND refusal IS NOT NULL AND asked IN ('correction', 'opt-out');
    PERFORM ledger.end_requests(ARRAY[wanted], CASE WHEN refusal IS NULL THEN 'withdrawn'
                                                    WHEN asked IN ('correction', 'opt-out') THEN 'closed' ELSE 'refused' END);
    UPDATE ledger.closed SET decision = refusal WHERE id = wanted AND refusal IS NOT NULL;
    PERFORM ledger.lift_suppression(wanted, NULL, NULL);
    RETURN 'changed';
END
$$;

-- Refuses a request. Reports count the `reason`: `not-verifiable` (the requester's identity cannot
-- be verified), `not-the-person` (the requester is not the data subject), `exempt` (a legal
-- exemption applies) or `other`.
CREATE OR REPLACE FUNCTION ledger.refuse(wanted uuid, who text, reason text, section text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF reason IS NULL OR reason NOT IN ('not-verifiable', 'not-the-person', 'exempt', 'other') THEN
        RAISE EXCEPTION 'invalid reason for refusing a request' USING ERRCODE = 'DR008';
    END IF;
    RETURN ledger.withdraw(wanted, jsonb_strip_nulls(jsonb_build_object(
        'by', who, 'at', now(), 'outcome', 'refused', 'reason', reason, 'section', section)));
END
$$;

-- Extends the legal deadline. Allowed once per request.
CREATE OR REPLACE FUNCTION ledger.extend(wanted uuid, extended timestamptz, reason text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    former timestamptz;
    first timestamptz;
BEGIN
    PERFORM ledger.durably();
    SELECT extended_to, answer_by INTO former, first FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.closed WHERE id = wanted) THEN 'too-late' ELSE 'unknown' END;
    ELSIF former IS NOT NULL THEN
        RETURN CASE WHEN former = extended THEN 'already' ELSE 'too-late' END;
    ELSIF extended <= first THEN
        RAISE EXCEPTION 'the extended deadline must be later than the original deadline' USING ERRCODE = 'DR002';
    END IF;
    UPDATE ledger.request SET extended_to = extended, extension_reason = reason WHERE id = wanted;
    UPDATE ledger.step SET deadline = extended WHERE request = wanted AND state <> 'done';
    RETURN 'changed';
END
$$;

-- Retries failed steps immediately, or re-executes a request that is in review, for example after a
-- rule was corrected. A held request keeps the evidence of its earlier erasures. Does not apply to
-- requests that are executed manually.
CREATE OR REPLACE FUNCTION ledger.retry(wanted uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now_is text;
    executable boolean;
    was_held boolean;
    resolves_again boolean;
BEGIN
    PERFORM ledger.durably();
    SELECT r.state, ledger.is_executable(r), r.held INTO now_is, executable, was_held FROM ledger.request r WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.closed WHERE id = wanted) THEN 'too-late' ELSE 'unknown' END;
    ELSIF ledger.has_pending_step(wanted, 'resolve') THEN
        -- A resolution runs in every state, and is retried below.
        NULL;
    ELSIF now_is = 'awaiting-approval' OR NOT executable THEN
        RETURN 'too-late';
    ELSIF now_is = 'in-review' THEN
        UPDATE ledger.request SET state = 'open', held = false WHERE id = wanted;
        -- A repeated lookup keeps the accounts that were found, and detects a recycled address.
        resolves_again := ledger.repeat_lookup(wanted);
        -- The deadline may have been extended in the meantime. Steps that were retired by a
        -- resubmission are retried too: their target still exists, and its rules may no longer need
        -- the missing identifier.
        UPDATE ledger.step s
        SET erasure = CASE WHEN s.lane > 0 AND (s.outcome = 'retired' OR was_held) AND s.evidence ? 'erased'
                           THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at'] END,
            state = CASE l.operation WHEN 'resolve' THEN 'ready' ELSE 'parked' END,
            deadline = r.deadline, failures = 0, last_failure = NULL, detail = NULL, outcome = NULL,
            until = NULL, section = NULL, evidence = NULL, finished_at = NULL, rules = NULL, timeline = ledger.timeline()
        FROM ledger.request r, ledger.lane l WHERE r.id = wanted AND s.request = wanted AND l.id = s.lane
            AND CASE WHEN l.operation = 'resolve' OR s.evidence ->> 'reason' = 'unresolved' THEN resolves_again
                     ELSE s.outcome NOT IN ('retired', 'excepted', 'attested') OR s.evidence ->> 'reason' = 'filed-anew' END;
        PERFORM ledger.advance_requests(ARRAY[wanted]);
        RETURN 'changed';
    END IF;
    UPDATE ledger.step SET state = 'ready', due_at = NULL WHERE request = wanted AND state = 'waiting' AND NOT settling;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'already' END;
END
$$;

-- Closes a request after a user has completed its manual task: reviewed a request without a match,
-- executed or refused a correction or opt-out (see `outcome`), or delivered an export.
--
-- A request cannot close as "no match" before every target was searched. If a target was added or
-- its rules changed, the request is reopened instead. Nor can a user close a request despite an
-- unaccepted omission: omissions are accepted for the whole workflow, with a reason.
CREATE OR REPLACE FUNCTION ledger.conclude(wanted uuid, who text, outcome text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now_is text;
    asked text;
    was_held boolean;
    how text;
BEGIN
    PERFORM ledger.durably();
    IF outcome NOT IN ('done', 'refused', 'nobody-found') THEN
        RAISE EXCEPTION 'invalid outcome for closing a request manually' USING ERRCODE = 'DR006';
    END IF;
    SELECT state, kind, held INTO now_is, asked, was_held FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT CASE WHEN state = 'nobody-found' OR decision IS NOT NULL THEN 'already' ELSE 'too-late' END INTO how
        FROM ledger.closed WHERE id = wanted;
        RETURN coalesce(how, 'unknown');
    ELSIF now_is = 'ready' THEN
        how := 'closed';
    ELSIF now_is <> 'in-review' THEN
        RETURN 'too-late';
    ELSIF asked IN ('correction', 'opt-out') THEN
        IF outcome IS NULL OR outcome <> 'refused' AND ledger.has_pending_step(wanted, 'resolve') THEN
            RETURN 'too-late';
        ELSIF (outcome = 'done' OR outcome = 'nobody-found' AND asked = 'opt-out') AND (
            ledger.has_pending_step(wanted, ledger.operation_of(asked)) OR EXISTS (SELECT FROM ledger.target t WHERE ledger.lacks(wanted, t)))
        THEN
            -- A target has yet to receive the request.
            UPDATE ledger.request r SET state = 'open' WHERE r.id = wanted AND ledger.is_executable(r);
            PERFORM ledger.advance_requests(ARRAY[wanted]);
            RETURN 'too-late';
        END IF;
        DELETE FROM ledger.step s WHERE s.request = wanted AND s.state <> 'done';
        -- The backfill misses an opt-out whose submission was waiting for the migration's lock.
        PERFORM ledger.suppress(ARRAY[wanted]);
        how := CASE outcome WHEN 'nobody-found' THEN 'nobody-found' ELSE 'closed' END;
    ELSIF EXISTS (SELECT FROM ledger.target t WHERE ledger.lacks(wanted, t)) THEN
        UPDATE ledger.request SET state = 'open', held = false WHERE id = wanted;
        PERFORM ledger.catch_up(ARRAY[wanted]);
        RETURN 'too-late';
    ELSIF EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        RETURN 'too-late';
    ELSIF was_held THEN
        -- The request is about to be resumed anyway. Let its steps decide the final state, because
        -- data may have been erased.
        PERFORM ledger.end_whole(ARRAY[wanted]);
        IF NOT EXISTS (SELECT FROM ledger.request WHERE id = wanted) THEN
            RETURN 'already';
        ELSIF EXISTS (SELECT FROM ledger.request WHERE id = wanted AND state <> 'in-review') THEN
            RETURN 'too-late';
        END IF;
        how := 'nobody-found';
    ELSE
        how := 'nobody-found';
    END IF;
    PERFORM ledger.end_requests(ARRAY[wanted], how);
    PERFORM ledger.lift_suppression(wanted, NULL, NULL) WHERE asked = 'opt-out' AND outcome = 'refused';
    UPDATE ledger.closed
    SET decision = jsonb_strip_nulls(jsonb_build_object('by', who, 'at', now(), 'outcome', outcome)),
        -- Delivering the export meets the deadline, even if the closing letter follows later.
        responded_at = CASE WHEN now_is = 'ready' AND EXISTS (
            SELECT FROM ledger.record e WHERE e.request = wanted AND e.entry::jsonb ->> 'act' = 'fetch') THEN now() END
    WHERE id = wanted;
    RETURN 'changed';
END
$$;

-- Retires the steps that fail because an identifier is missing, after the request was resubmitted
-- with that identifier.
CREATE OR REPLACE FUNCTION ledger.supersede(wanted uuid, who text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    failing integer[];
    ended jsonb;
BEGIN
    PERFORM ledger.durably();
    PERFORM FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT steps INTO ended FROM ledger.closed WHERE id = wanted;
        RETURN CASE WHEN ended IS NULL THEN 'unknown' WHEN ended @> '[{"evidence": {"reason": "filed-anew"}}]' THEN 'already'
                    ELSE 'too-late' END;
    END IF;
    SELECT array_agg(s.lane) INTO failing FROM ledger.step s
    WHERE s.request = wanted AND s.state IN ('ready', 'leased', 'waiting') AND s.last_failure = 'identifier' AND NOT s.settling;
    IF failing IS NULL THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.step s WHERE s.request = wanted AND s.evidence ->> 'reason' = 'filed-anew')
                    THEN 'already' ELSE 'too-late' END;
    END IF;
    PERFORM ledger.retire(ARRAY[wanted], failing, 'filed-anew', who);
    PERFORM ledger.release_steps(ARRAY[wanted]);
    PERFORM ledger.end_whole(ARRAY[wanted]);
    RETURN 'changed';
END
$$;

-- Checks that a request's export can be downloaded. Returns 'changed' if so.
CREATE OR REPLACE FUNCTION ledger.fetch(wanted uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE is_there boolean;
BEGIN
    PERFORM ledger.durably();
    SELECT r.state = 'ready' AND ledger.fetch_by(r) >= now() INTO is_there FROM ledger.request r WHERE r.id = wanted FOR UPDATE;
    RETURN CASE WHEN is_there THEN 'changed' WHEN FOUND OR EXISTS (SELECT FROM ledger.closed WHERE id = wanted) THEN 'too-late'
                ELSE 'unknown' END;
END
$$;
