-- User actions on requests, from the gateway or the desk, as {"act": name, "details": parameters}. ledger.apply_action
-- writes their audit entries. The result codes are `changed`, `already` (nothing to do), `too-late` (the request's
-- state does not allow the action), `unknown` (no such request), `own` (another user must decide) and
-- `no-replacement` (see ledger.supersede).

-- Applies and audits an action on behalf of `actor`, whom the caller has authorized. `action` holds its name in `act`
-- and its parameters in `details`. Returns a result code, or `own` if another user must decide, because `actor`
-- submitted the request or decided the original of an appeal. For a download (`fetch`), `changed` means permitted.
CREATE OR REPLACE FUNCTION ledger.apply_action(request_id uuid, actor text, action jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    details jsonb := action -> 'details';
    result text;
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF ledger.reviews_own_decision(request_id, actor, action) THEN
        RETURN 'own';
    END IF;
    IF action ->> 'act' = 'supersede' AND details ->> 'replacement' IS NULL THEN
        details := jsonb_build_object('replacement', ledger.find_replacement(request_id));
        action := action || jsonb_build_object('details', details);
    END IF;
    result := CASE action ->> 'act'
        WHEN 'approve' THEN CASE WHEN ledger.needs_second_approver(request_id, actor) THEN 'own' ELSE ledger.approve(request_id) END
        WHEN 'refuse' THEN ledger.refuse(request_id, actor, details ->> 'reason', details ->> 'section', (details ->> 'explanation')::bytea)
        WHEN 'withdraw' THEN ledger.withdraw(request_id, refusal => NULL)
        WHEN 'extend' THEN ledger.extend_deadline(request_id, (details ->> 'to')::timestamptz, details ->> 'reason')
        WHEN 'announce-extension' THEN ledger.queue_extension_notice(request_id, (details ->> 'to')::timestamptz, details ->> 'reason')
        WHEN 'retry' THEN ledger.retry(request_id)
        WHEN 'close' THEN ledger.close_manually(request_id, actor, details ->> 'outcome')
        WHEN 'supersede' THEN ledger.supersede(request_id, actor, (details ->> 'replacement')::uuid)
        WHEN 'fetch' THEN ledger.check_download(request_id)
        WHEN 'exclude' THEN ledger.exclude_items(request_id, details)
        WHEN 'release' THEN ledger.release_export(request_id)
        WHEN 'revoke-release' THEN ledger.revoke_release(request_id)
        WHEN 'bounce' THEN ledger.record_bounce(request_id, details ->> 'letter')
        -- Only a worker sends the letter that releases an export.
        WHEN 'letter' THEN CASE details ->> 'letter' WHEN 'release' THEN 'too-late' ELSE ledger.record_letter(request_id, details ->> 'letter') END
    END;
    IF result IS NULL THEN
        RAISE EXCEPTION 'unknown action for a request' USING ERRCODE = 'DR007';
    ELSIF result = 'changed' THEN
        -- A refusal's explanation may contain personal data, so it is not logged.
        PERFORM ledger.append_audit_entry(request_id, actor, action #- '{details,explanation}');
        PERFORM ledger.cancel_notice(request_id, action);
    END IF;
    RETURN result;
END
$$;

-- Applies and audits an action on behalf of `actor`, whom the gateway has authorized. Returns a result code.
CREATE OR REPLACE FUNCTION gateway.act(request_id uuid, actor text, action jsonb) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor, action)
$$;

-- Applies and audits an action in a workflow with a desk, and returns a result code. First enables response tracking,
-- because a workflow that scales to zero may not have run a worker to do so.
CREATE OR REPLACE FUNCTION gateway.act_tracked(request_id uuid, actor text, action jsonb) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
    SELECT ledger.apply_action(request_id, actor, action)
$$;

-- Applies an action if the request is as the user saw it: in `seen_state`, and unchanged since the audit entry
-- `seen_entry` (0 if none). Returns {"answer": result code}, or else {"answer": "moved", "deed": the audit entry of the
-- latest change, if any}. The `content` of the action `letter` is stored apart from the audit log.
CREATE OR REPLACE FUNCTION desk.act(request_id uuid, actor text, action jsonb, seen_state text, seen_entry bigint) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    current_state text;
    later_changes jsonb;
    content jsonb := action -> 'content';
    result text;
BEGIN
    action := action - 'content';
    PERFORM ledger.require_quorum_commit();
    -- Workers normally enable this, but a workflow that scales to zero may not have run one since it got its desk.
    INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
    SELECT state INTO current_state FROM ledger.request WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        SELECT state INTO current_state FROM ledger.closed WHERE id = request_id;
    END IF;
    SELECT jsonb_agg(c.entry ORDER BY c.id) INTO later_changes FROM ledger.request_changes(request_id, seen_entry) c;
    -- The user has already applied this action: the response was lost, or the form was sent twice.
    IF later_changes -> 0 @> ((action #- '{details,explanation}') || jsonb_build_object('by', actor)) THEN
        RETURN '{"answer": "changed"}';
    ELSIF later_changes IS NOT NULL OR current_state <> seen_state THEN
        RETURN jsonb_strip_nulls(jsonb_build_object('answer', 'moved', 'deed', later_changes -> -1));
    END IF;
    result := ledger.apply_action(request_id, actor, action);
    PERFORM ledger.store_letter(request_id, action #>> '{details,letter}', content) WHERE content IS NOT NULL AND result = 'changed';
    RETURN jsonb_build_object('answer', result);
END
$$;

-- Applies an action to the requests that are still in `seen_state`, in one transaction. Returns the number of `changed`
-- requests, of the actor's `own`, which another user must decide, and of all `others`. A request whose last change was
-- the same action by the same user counts as changed, because the earlier response may have been lost.
CREATE OR REPLACE FUNCTION desk.act_in_bulk(request_ids uuid[], actor text, action jsonb, seen_state text) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    request_id uuid;
    result text;
    changed_count integer := 0;
    own_count integer := 0;
BEGIN
    PERFORM ledger.require_quorum_commit();
    -- A workflow that scales to zero may not have run a worker to enable this.
    INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
    -- Lock in ID order to avoid deadlocks between concurrent bulk actions.
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    FOR request_id IN SELECT DISTINCT given_id FROM unnest(request_ids) given_id ORDER BY given_id LOOP
        IF EXISTS (SELECT FROM ledger.request WHERE id = request_id AND state = seen_state) THEN
            result := ledger.apply_action(request_id, actor, action);
            changed_count := changed_count + (result = 'changed')::integer;
            own_count := own_count + (result = 'own')::integer;
        ELSE
            changed_count := changed_count + coalesce((
                SELECT c.entry @> ((action #- '{details,explanation}') || jsonb_build_object('by', actor))
                FROM ledger.request_changes(request_id, after_entry => 0) c ORDER BY c.id DESC LIMIT 1),
                false)::integer;
        END IF;
    END LOOP;
    RETURN jsonb_build_object('changed', changed_count, 'own', own_count, 'others', cardinality(request_ids) - changed_count - own_count);
END
$$;

-- Returns whether a request awaits an approval that `actor` may not give under the two-person rule: the audit entry of
-- its submission (`file`) names `actor` and does not permit self-approval.
CREATE OR REPLACE FUNCTION ledger.needs_second_approver(request_id uuid, actor text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.request WHERE id = request_id AND state = 'awaiting-approval')
        AND EXISTS (SELECT FROM ledger.audit_entry e
                    WHERE e.request = request_id AND e.entry::jsonb @> jsonb_build_object('act', 'file', 'by', actor)
                        AND NOT e.entry::jsonb @> '{"details": {"selfApproval": true}}')
$$;

-- Approves a request after a user has verified the data subject's identity, and starts its steps, including those for
-- targets added since submission. A request that steps cannot carry out goes to review. Returns a result code:
-- `too-late` if the request ended unfulfilled, or if staff must first select among the matching accounts.
CREATE OR REPLACE FUNCTION ledger.approve(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE current_state text;
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT state INTO current_state FROM ledger.request WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        SELECT state INTO current_state FROM ledger.closed WHERE id = request_id;
        RETURN CASE WHEN current_state IN ('closed', 'nobody-found') THEN 'already' WHEN current_state IS NULL THEN 'unknown'
                    ELSE 'too-late' END;
    ELSIF current_state <> 'awaiting-approval' THEN
        RETURN 'already';
    ELSIF ledger.pending_selection(request_id) IS NOT NULL THEN
        RETURN 'too-late';
    END IF;
    PERFORM ledger.repeat_lookups_after_wait(ARRAY[request_id]);
    UPDATE ledger.request r SET state = CASE WHEN ledger.is_executable(r) THEN 'open' ELSE 'in-review' END, confirmed_at = now() WHERE r.id = request_id;
    -- An opt-out enters the suppression list once it is approved.
    PERFORM ledger.suppress_opt_outs(ARRAY[request_id]);
    PERFORM ledger.advance_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;

-- Withdraws a request, or refuses it if `refusal` (the value for closed.decision) is set. A refusal's encrypted
-- `explanation` is kept for an appeal, and failed attempts remain in the closed request's steps. Returns a result code:
-- `too-late` if the request closed in another way, or if a step may have changed data at a target.
CREATE OR REPLACE FUNCTION ledger.withdraw(request_id uuid, refusal jsonb, explanation bytea DEFAULT NULL) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    request_kind text;
    result text;
    current_timeline integer := ledger.timeline();
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT kind INTO request_kind FROM ledger.request WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        SELECT CASE WHEN refusal IS NOT NULL AND decision ->> 'outcome' = 'refused' THEN 'already'
                    WHEN refusal IS NULL AND state = 'withdrawn' AND decision IS NULL THEN 'already'
                    ELSE 'too-late' END INTO result
        FROM ledger.closed WHERE id = request_id;
        RETURN coalesce(result, 'unknown');
    END IF;
    -- A claim locks its step but not the request. Locking the steps rules out a concurrent claim.
    PERFORM FROM ledger.step WHERE request = request_id ORDER BY queue FOR UPDATE;
    -- Exports and lookups only read. Another step may have changed data if it is running, or if it ran and did not
    -- report `found: false`. A step that was retired, or excepted before any attempt, ran only if it lists erasures.
    IF EXISTS (SELECT FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
               WHERE s.request = request_id AND q.operation NOT IN ('export', 'resolve')
                 AND (s.state = 'leased'
                      OR CASE WHEN s.outcome = 'retired' OR s.outcome = 'excepted' AND s.attempts = 0 THEN s.evidence ? 'erased'
                              ELSE s.state = 'done' OR s.settling
                                   OR ledger.pending_evidence(s, current_timeline, assume_lost_claim => false) IS NOT NULL END
                         AND coalesce(s.evidence, ledger.pending_evidence(s, current_timeline, assume_lost_claim => false)) -> 'found' IS DISTINCT FROM 'false')) THEN
        RETURN 'too-late';
    END IF;
    PERFORM ledger.keep_notes(request_id, explanation) WHERE refusal IS NOT NULL;
    -- A failover can lose a step's first claim. Rejecting the withdrawal would erase the data for certain, so report it.
    UPDATE ledger.step s
    SET last_failure = 'failover', detail = 'a worker may have erased data just before the ledger failed over: check the target'
    WHERE s.request = request_id AND s.state = 'ready' AND s.attempts = 0 AND ledger.erasure_evidence(s) IS NOT NULL;
    -- A withdrawn request has no step outcomes.
    UPDATE ledger.step
    SET state = 'ready', outcome = NULL, until = NULL, section = NULL, evidence = NULL, finished_at = NULL,
        lease = NULL, worker = NULL, due_at = NULL
    WHERE request = request_id AND state IN ('done', 'leased');
    -- A refused correction or opt-out is stored as 'closed', as in earlier releases. That state
    -- admits no unfinished steps.
    DELETE FROM ledger.step WHERE request = request_id AND refusal IS NOT NULL AND ledger.is_manual_kind(request_kind);
    PERFORM ledger.close_requests(ARRAY[request_id], CASE WHEN refusal IS NULL THEN 'withdrawn'
                                                    WHEN ledger.is_manual_kind(request_kind) THEN 'closed' ELSE 'refused' END);
    UPDATE ledger.closed SET decision = refusal WHERE id = request_id AND refusal IS NOT NULL;
    PERFORM ledger.lift_suppression(request_id, lifted => NULL, search_hashes => NULL);  -- Null means all.
    RETURN 'changed';
END
$$;

-- Refuses a request under the optional legal provision `section`, with an optional encrypted `explanation`. `reason` is
-- `not-verifiable` (the requester's identity), `not-the-person` (the requester is not the data subject), `exempt` (by
-- law) or `other`. Returns a result code: `too-late` if it closed otherwise or a step may have changed data.
CREATE OR REPLACE FUNCTION ledger.refuse(request_id uuid, actor text, reason text, section text, explanation bytea) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF reason IS NULL OR reason NOT IN ('not-verifiable', 'not-the-person', 'exempt', 'other') THEN
        RAISE EXCEPTION 'invalid reason for refusing a request' USING ERRCODE = 'DR008';
    END IF;
    RETURN ledger.withdraw(request_id, jsonb_strip_nulls(jsonb_build_object(
        'by', actor, 'at', now(), 'outcome', 'refused', 'reason', reason, 'section', section)), explanation);
END
$$;

-- Extends the legal deadline of a request and its unfinished steps, at most once. Returns a result code: `too-late` if
-- the request is closed or was extended to another time.
CREATE OR REPLACE FUNCTION ledger.extend_deadline(request_id uuid, new_deadline timestamptz, reason text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    earlier_extension timestamptz;
    original_deadline timestamptz;
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT extended_to, answer_by INTO earlier_extension, original_deadline FROM ledger.request WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'too-late' ELSE 'unknown' END;
    ELSIF earlier_extension IS NOT NULL THEN
        RETURN CASE WHEN earlier_extension = new_deadline THEN 'already' ELSE 'too-late' END;
    ELSIF new_deadline <= original_deadline THEN
        RAISE EXCEPTION 'the extended deadline must be later than the original deadline' USING ERRCODE = 'DR002';
    END IF;
    UPDATE ledger.request SET extended_to = new_deadline, extension_reason = reason WHERE id = request_id;
    UPDATE ledger.step SET deadline = new_deadline WHERE request = request_id AND state <> 'done';
    RETURN 'changed';
END
$$;

-- Executes a request again. The caller must have locked it.
CREATE OR REPLACE FUNCTION ledger.repeat_steps(request_id uuid, may_have_erased boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE resolves_again boolean;
BEGIN
    UPDATE ledger.request SET state = 'open', blocked_by_omission = false WHERE id = request_id;
    -- A repeated lookup keeps the accounts that were found, and detects a recycled address.
    resolves_again := ledger.repeat_lookup(request_id);
    -- Reset the steps that workers finished, with the current deadline. If the lookup repeats, so do the steps that
    -- it left without an identifier (`unresolved`). Decisions by staff stand. Retired steps, and any step if
    -- `may_have_erased`, can have erased data, so that part of their evidence moves to `erasure` for the next attempt.
    UPDATE ledger.step s
    SET erasure = CASE WHEN ledger.is_erasure_queue(s.queue) AND (s.outcome = 'retired' OR may_have_erased) AND s.evidence ? 'erased'
                       THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at'] END,
        state = CASE q.operation WHEN 'resolve' THEN 'ready' ELSE 'parked' END,
        deadline = r.deadline, failures = 0, last_failure = NULL, detail = NULL, outcome = NULL,
        until = NULL, section = NULL, evidence = NULL, finished_at = NULL, rules = NULL, timeline = ledger.timeline()
    FROM ledger.request r, ledger.queue q WHERE r.id = request_id AND s.request = request_id AND q.id = s.queue
        AND CASE WHEN q.operation = 'resolve' OR s.evidence ->> 'reason' = 'unresolved' THEN resolves_again
                 ELSE s.outcome NOT IN ('retired', 'excepted', 'attested') END;
    PERFORM ledger.advance_requests(ARRAY[request_id]);
END
$$;

-- Retries failed steps immediately, or re-executes a request that is in review, for example after a rule was corrected.
-- Returns a result code: `already` if no step is waiting for a retry, and `too-late` if the request is closed,
-- unapproved or left to staff.
CREATE OR REPLACE FUNCTION ledger.retry(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    current_state text;
    executable boolean;
    was_blocked boolean;
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT r.state, ledger.is_executable(r), r.blocked_by_omission INTO current_state, executable, was_blocked
    FROM ledger.request r WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'too-late' ELSE 'unknown' END;
    ELSIF ledger.has_pending_step(request_id, 'resolve') THEN
        -- A resolution runs in every state, and is retried below.
        NULL;
    ELSIF current_state = 'awaiting-approval' OR NOT executable THEN
        RETURN 'too-late';
    ELSIF current_state = 'in-review' THEN
        PERFORM ledger.repeat_steps(request_id, may_have_erased => was_blocked);
        RETURN 'changed';
    END IF;
    UPDATE ledger.step SET state = 'ready', due_at = NULL WHERE request = request_id AND state = 'waiting' AND NOT settling;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'already' END;
END
$$;

-- Closes a request after a user has delivered its export, confirmed that it has no match, or handled a correction or
-- opt-out. Only the last needs an `outcome`: done, refused or nobody-found. Returns a result code. `too-late` also
-- means "not yet": a step is pending, an omission is unaccepted, or a target is new or has new rules, in which case the
-- request is reopened.
CREATE OR REPLACE FUNCTION ledger.close_manually(request_id uuid, actor text, outcome text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    current_state text;
    request_kind text;
    was_blocked boolean;
    final_state text;
    result text;
    manual_work jsonb;
    is_partly_applied boolean;
    has_account boolean;
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF outcome NOT IN ('done', 'refused', 'nobody-found') THEN
        RAISE EXCEPTION 'invalid outcome for closing a request manually' USING ERRCODE = 'DR006';
    END IF;
    SELECT state, kind, blocked_by_omission INTO current_state, request_kind, was_blocked
    FROM ledger.request WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        SELECT CASE WHEN state = 'nobody-found' OR decision IS NOT NULL THEN 'already' ELSE 'too-late' END INTO result
        FROM ledger.closed WHERE id = request_id;
        RETURN coalesce(result, 'unknown');
    ELSIF current_state = 'ready' THEN
        final_state := 'closed';
    ELSIF current_state <> 'in-review' THEN
        RETURN 'too-late';
    ELSIF ledger.is_manual_kind(request_kind) THEN
        is_partly_applied := EXISTS (SELECT FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
                                     WHERE s.request = request_id AND q.operation <> 'resolve' AND s.evidence @> '{"found": true}');
        has_account := EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.evidence @@ '$.selectedAccounts > 0');
        -- Once a target has changed data, the request has a match, and a refusal would lift the applied purposes.
        IF outcome IS NULL OR outcome <> 'done' AND is_partly_applied OR outcome = 'nobody-found' AND has_account
            OR outcome <> 'refused' AND ledger.has_pending_step(request_id, 'resolve') THEN
            RETURN 'too-late';
        ELSIF (outcome = 'done' OR outcome = 'nobody-found' AND request_kind = 'opt-out') AND (
            ledger.has_pending_step(request_id, ledger.operation_of(request_kind))
            OR EXISTS (SELECT FROM ledger.target t WHERE ledger.is_step_missing(request_id, t)))
        THEN
            -- A target has yet to receive the request.
            UPDATE ledger.request r SET state = 'open' WHERE r.id = request_id AND ledger.is_executable(r);
            PERFORM ledger.advance_requests(ARRAY[request_id]);
            RETURN 'too-late';
        END IF;
        SELECT ledger.manual_work(r) INTO manual_work FROM ledger.request r WHERE r.id = request_id AND outcome <> 'refused';
        DELETE FROM ledger.step s WHERE s.request = request_id AND s.state <> 'done';
        -- An opt-out that was submitted during the migration that added the suppression list may not be on it yet.
        PERFORM ledger.suppress_opt_outs(ARRAY[request_id]);
        final_state := CASE WHEN outcome = 'nobody-found' THEN 'nobody-found' ELSE 'closed' END;
    ELSIF EXISTS (SELECT FROM ledger.target t WHERE ledger.is_step_missing(request_id, t)) THEN
        UPDATE ledger.request SET state = 'open', blocked_by_omission = false WHERE id = request_id;
        PERFORM ledger.add_missing_steps(ARRAY[request_id]);
        RETURN 'too-late';
    ELSIF EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) OR ledger.is_blocked_by_late_rule(request_id) THEN
        RETURN 'too-late';
    ELSIF was_blocked THEN
        -- No omission blocks it any more. Its steps decide the final state, because data may have been erased.
        PERFORM ledger.complete_requests(ARRAY[request_id]);
        IF NOT EXISTS (SELECT FROM ledger.request WHERE id = request_id) THEN
            RETURN 'already';
        ELSIF EXISTS (SELECT FROM ledger.request WHERE id = request_id AND state <> 'in-review') THEN
            RETURN 'too-late';
        END IF;
        final_state := 'nobody-found';
    ELSE
        final_state := 'nobody-found';
    END IF;
    PERFORM ledger.keep_notes(request_id, encrypted_explanation => NULL) WHERE outcome = 'refused';
    PERFORM ledger.close_requests(ARRAY[request_id], final_state);
    PERFORM ledger.lift_suppression(request_id, lifted => NULL, search_hashes => NULL)  -- Null means all.
    WHERE request_kind = 'opt-out' AND outcome = 'refused';
    UPDATE ledger.closed
    SET decision = jsonb_strip_nulls(jsonb_build_object('by', actor, 'at', now(), 'outcome', outcome, 'manual_work', manual_work)),
        -- Delivering the export meets the deadline, even if the closing letter follows later.
        responded_at = coalesce(responded_at, CASE WHEN current_state = 'ready' AND EXISTS (
            SELECT FROM ledger.audit_entry e WHERE e.request = request_id AND e.entry::jsonb ->> 'act' IN ('fetch', 'download')) THEN now() END)
    WHERE id = request_id;
    RETURN 'changed';
END
$$;

-- Returns whether another request answers the requester in place of `original`. It can be an earlier one, which absorbed
-- the resubmission, unless it had already closed.
CREATE OR REPLACE FUNCTION ledger.can_replace(original ledger.request, replacement_id uuid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM ledger.request r WHERE r.id = replacement_id AND r.id <> original.id AND r.kind = original.kind
            AND NOT EXISTS (SELECT FROM ledger.step s WHERE s.request = r.id AND s.evidence ->> 'reason' = 'filed-anew')
        UNION ALL
        SELECT FROM ledger.closed c WHERE c.id = replacement_id AND c.kind = original.kind AND c.closed_at > original.submitted_at
            AND c.state IN ('closed', 'nobody-found') AND c.decision ->> 'outcome' IS DISTINCT FROM 'refused'
            AND NOT c.steps @> '[{"evidence": {"reason": "filed-anew"}}]')
$$;

-- Returns the latest later request that can replace this one and has the same data subject, or null. It must have all
-- parts of a subject key, because a tenant's ID or a shared address alone can be another person's.
CREATE OR REPLACE FUNCTION ledger.find_replacement(request_id uuid) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT later.request FROM ledger.request r
    CROSS JOIN LATERAL unnest(coalesce(r.subject_keys, ARRAY(SELECT i.search_hash FROM ledger.subject_index i WHERE i.request = r.id))) AS k (subject_key)
    CROSS JOIN LATERAL (
        SELECT other.request FROM ledger.subject_index own JOIN ledger.subject_index other USING (search_hash)
        WHERE own.request = r.id AND position(own.search_hash IN k.subject_key) > 0 AND other.request > r.id AND NOT (own.shared OR other.shared)
        GROUP BY 1 HAVING count(DISTINCT other.search_hash) * 16 = octet_length(k.subject_key)) later
    WHERE r.id = request_id AND ledger.can_replace(r, later.request) ORDER BY 1 DESC LIMIT 1
$$;

-- Closes a request that was resubmitted with corrected identifiers, and retires its unfinished steps (`filed-anew`). A
-- mistyped identifier may be another person's, so no target may use it again. Returns a result code: `too-late` unless
-- a step fails because of an identifier, and `no-replacement` unless `replacement_id` can replace the request.
CREATE OR REPLACE FUNCTION ledger.supersede(request_id uuid, actor text, replacement_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    original ledger.request;
    closed_steps jsonb;
    -- A deletion records only one of the access requests that it waits for.
    deletion_ids uuid[] := ARRAY(
        SELECT w.deletion FROM ledger.export_wait w WHERE w.access = request_id OR w.access IN (
            SELECT other.request FROM ledger.access_key own JOIN ledger.access_key other USING (subject_key) WHERE own.request = request_id));
BEGIN
    PERFORM ledger.require_quorum_commit();
    -- The lock on the replacement keeps two requests from replacing each other.
    PERFORM FROM ledger.request WHERE id = ANY (ARRAY[request_id, replacement_id] || deletion_ids) ORDER BY id FOR UPDATE;
    SELECT * INTO original FROM ledger.request WHERE id = request_id;
    IF NOT FOUND THEN
        SELECT steps INTO closed_steps FROM ledger.closed WHERE id = request_id;
        RETURN CASE WHEN closed_steps IS NULL THEN 'unknown' WHEN closed_steps @> '[{"evidence": {"reason": "filed-anew"}}]' THEN 'already'
                    ELSE 'too-late' END;
    END IF;
    PERFORM FROM ledger.step s
    WHERE s.request = request_id AND s.state IN ('ready', 'leased', 'waiting') AND s.last_failure = 'identifier' AND NOT s.settling;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.evidence ->> 'reason' = 'filed-anew')
                    THEN 'already' ELSE 'too-late' END;
    END IF;
    IF NOT ledger.can_replace(original, replacement_id) THEN
        RETURN 'no-replacement';
    END IF;
    -- The deletions then follow the replacement too (ledger.has_prior_export).
    UPDATE ledger.request SET confirmed_at = now() WHERE id = ANY (deletion_ids);
    PERFORM ledger.retire_steps(ARRAY[request_id], ARRAY(SELECT q.id FROM ledger.queue q), reason => 'filed-anew', actor => actor);
    PERFORM ledger.complete_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
