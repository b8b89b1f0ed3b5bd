-- Recognizes a submission that repeats an open request under another idempotency key. A closed request has no
-- repetitions, because its data subject may have signed up or opted in since.

-- Returns the key under which ledger.repetition has a submission. Without an idempotency key, only the gateway retries.
CREATE OR REPLACE FUNCTION ledger.repetition_key(submission shared.submission) RETURNS bytea IMMUTABLE
    RETURN coalesce(submission.idempotency_hash, uuid_send(submission.id));

-- Returns whether an open request with the same `subject` does everything that a submission asks for.
CREATE OR REPLACE FUNCTION ledger.covers_submission(r ledger.request, submission shared.submission) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN r.kind = submission.kind AND r.regimes @> submission.regimes AND r.answer_by <= submission.answer_by
        AND (r.kind <> 'opt-out' OR r.source IS NULL AND to_jsonb(ledger.purposes_of(r.kind, r.purposes))
                                    @> coalesce(submission.options -> 'purposes', to_jsonb(ledger.purposes_of(r.kind, NULL))))
        -- Agents and registries are answered in their own way.
        AND (r.channel = submission.channel OR ARRAY[r.channel, submission.channel] <@ '{api,operator}')
        -- Only its message tells what a correction asks for.
        AND CASE WHEN submission.message IS NULL THEN r.kind <> 'correction' ELSE r.content = submission.content_hash END
        AND NOT EXISTS (SELECT FROM ledger.appeal a WHERE a.request = r.id) AND NOT ledger.is_released(r.id)
        -- A visitor of the portal learns only of the requests that were made with the same mailbox.
        AND ((submission.options ? 'mailboxVerified') IS NOT TRUE OR EXISTS (
            SELECT FROM ledger.audit_entry e WHERE e.request = r.id AND e.entry::jsonb ->> 'act' = 'verify-mailbox'));
END
$$;

-- Makes an open request answer a submission that it covers, and returns whether it can. A verified submission approves
-- the request. Work that was done before the submission was received is repeated, because there may be new data.
CREATE OR REPLACE FUNCTION ledger.absorb_submission(request_id uuid, submission shared.submission, actor text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    r ledger.request;
    is_verified boolean := submission.needs_approval IS NOT TRUE;
    is_approved boolean;
    must_repeat boolean;
    has_attestation boolean;
BEGIN
    SELECT * INTO r FROM ledger.request stored WHERE stored.id = request_id FOR UPDATE;
    IF NOT FOUND OR NOT ledger.covers_submission(r, submission) THEN
        RETURN false;
    END IF;
    -- An export that has data stays, because the data may have been erased since.
    SELECT count(*) > 0, bool_or(s.outcome = 'attested') INTO must_repeat, has_attestation
    FROM ledger.step s JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue])
    WHERE s.request = request_id AND q.operation <> 'resolve' AND s.outcome <> 'excepted' AND s.finished_at < submission.received_at
        AND r.state <> 'awaiting-approval' AND (r.kind <> 'access' OR r.state = 'in-review' AND NOT r.blocked_by_omission);
    -- A request cannot repeat a manual task, or move on from the account that its lookup has selected.
    IF must_repeat AND (NOT is_verified OR has_attestation OR r.selected_accounts <> '{}' OR NOT ledger.is_executable(r)) THEN
        RETURN false;
    END IF;
    UPDATE ledger.request stored SET confirmed_at = now() WHERE stored.id = request_id AND is_verified;
    IF must_repeat THEN
        PERFORM ledger.repeat_steps(request_id, may_have_erased => true);
    ELSIF is_verified AND r.state = 'awaiting-approval' THEN
        is_approved := ledger.approve(request_id) = 'changed';
    END IF;
    -- A consent from before this submission must not lift the opt-out.
    UPDATE ledger.suppression s SET since = submission.received_at WHERE s.request = request_id AND s.since < submission.received_at;
    PERFORM ledger.append_audit_entry(request_id, coalesce(actor, 'Domicile'), CASE WHEN is_approved
        THEN '{"act": "repeat", "details": {"approved": true}}'::jsonb ELSE '{"act": "repeat"}' END);
    RETURN true;
END
$$;

-- Returns those of the just inserted `new_ids` that repeat an earlier request, which then answers them. Records their
-- idempotency keys, so that a retry finds that request even after it has closed.
CREATE OR REPLACE FUNCTION ledger.absorb_repetitions(submissions shared.submission[], new_ids uuid[], actor text) RETURNS uuid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    candidate record;
    repeated_ids uuid[] := ARRAY(
        SELECT s.id FROM unnest(submissions) s
        WHERE EXISTS (SELECT FROM ledger.repetition)
            AND (SELECT count(*) > 0 FROM ledger.repetition known WHERE known.idempotency = ledger.repetition_key(s)) AND s.id = ANY (new_ids));
BEGIN
    FOR candidate IN
        SELECT r.id, s AS submission FROM unnest(submissions) s CROSS JOIN LATERAL (
            SELECT stored.id, stored.submitted_at FROM ledger.request stored WHERE stored.subject = s.subject_hash OFFSET 0) r
        -- The requests of this batch have no steps yet. The key of a signal must be forgotten after an opt-in.
        WHERE s.may_repeat AND r.submitted_at <> now() AND s.options -> 'source' IS NULL ORDER BY r.id
    LOOP
        CONTINUE WHEN (candidate.submission).id = ANY (repeated_ids) OR (candidate.submission).id <> ALL (new_ids);
        IF ledger.absorb_submission(candidate.id, candidate.submission, actor) THEN
            INSERT INTO ledger.repetition (idempotency, content, request)
            VALUES (ledger.repetition_key(candidate.submission), (candidate.submission).content_hash, candidate.id) ON CONFLICT DO NOTHING;
            repeated_ids := repeated_ids || (candidate.submission).id;
        END IF;
    END LOOP;
    RETURN repeated_ids;
END
$$;
