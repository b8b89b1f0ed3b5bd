-- Recognizes a submission that repeats an open request under another idempotency key. A closed request has no
-- repetitions, because its data subject may have signed up or opted in since.

-- Returns the key under which ledger.repetition has a submission. Without an idempotency key, only the gateway retries.
CREATE OR REPLACE FUNCTION ledger.repetition_key(submission shared.submission) RETURNS bytea IMMUTABLE
    RETURN coalesce(submission.idempotency_hash, uuid_send(submission.id));

-- Waits for the transactions that submit a possible repetition for the same data subjects, and makes later ones wait.
-- A conflicting insert waits for this commit even though the row is deleted. Advisory locks for a whole batch would
-- not fit in the lock table.
CREATE OR REPLACE FUNCTION ledger.lock_subjects(submissions shared.submission[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE locks tid[];
BEGIN
    WITH inserted AS (
        INSERT INTO ledger.subject_lock SELECT DISTINCT s.subject_hash FROM unnest(submissions) s WHERE s.may_repeat ORDER BY 1 RETURNING ctid)
    SELECT array_agg(ctid) INTO locks FROM inserted;
    DELETE FROM ledger.subject_lock l WHERE l.ctid = ANY (locks);
END
$$;

-- Returns the IDs of those submissions that are retries of a repetition.
CREATE OR REPLACE FUNCTION ledger.find_absorbed(submissions shared.submission[]) RETURNS uuid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    RETURN ARRAY(
        SELECT s.id FROM unnest(submissions) s
        WHERE EXISTS (SELECT FROM ledger.repetition) AND (SELECT count(*) > 0 FROM ledger.repetition known WHERE known.idempotency = ledger.repetition_key(s)));
END
$$;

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
        AND (submission.repeats_only_own IS NOT TRUE OR r.submitter = submission.submitter)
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
    IF NOT FOUND OR ledger.covers_submission(r, submission) IS NOT TRUE THEN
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

-- Like ledger.start_requests, but deletes the new rows that repeat an open request or an earlier row of the batch, and
-- returns the other IDs. Records their idempotency keys, so that a retry finds the request even after it has closed.
CREATE OR REPLACE FUNCTION ledger.start_or_absorb(
    submissions shared.submission[], new_ids uuid[], targets shared.target[], queues integer[], actor text) RETURNS uuid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    -- Keeps a batch of one data subject's different requests from comparing each with all others.
    max_candidates CONSTANT integer := 10;
    -- The key of a signal must be forgotten after an opt-in, so a signal is never absorbed.
    contested shared.submission[] := ARRAY(
        SELECT s FROM unnest(submissions) s
        WHERE s.may_repeat AND s.options -> 'source' IS NULL AND CASE WHEN EXISTS (
            SELECT FROM ledger.request r WHERE r.subject = s.subject_hash AND (r.kind = s.kind AND r.id <> s.id) IS TRUE OFFSET 0)
            THEN s.id = ANY (new_ids) END);
    contested_ids uuid[] := ARRAY(SELECT s.id FROM unnest(contested) s);
    started_ids uuid[] := ARRAY(SELECT new_id FROM unnest(new_ids) new_id WHERE new_id <> ALL (contested_ids));
    alike shared.submission[];
    submission shared.submission;
    candidate_ids uuid[];
    candidate_id uuid;
BEGIN
    -- Lock in ID order to avoid deadlocks.
    PERFORM FROM ledger.request r
    WHERE r.id = ANY (ARRAY(SELECT stored.id FROM ledger.request stored WHERE stored.subject = ANY (ARRAY(SELECT s.subject_hash FROM unnest(contested) s))))
    ORDER BY r.id FOR UPDATE;
    PERFORM ledger.start_requests(submissions, started_ids, targets, queues, actor);
    FOR alike IN SELECT array_agg(DISTINCT s) FROM unnest(contested) s GROUP BY s.subject_hash, s.kind LOOP
        candidate_ids := ARRAY(
            SELECT r.id FROM (SELECT stored.id, stored.kind FROM ledger.request stored WHERE stored.subject = alike[1].subject_hash OFFSET 0) r
            WHERE r.kind = alike[1].kind AND r.id <> ALL (contested_ids) ORDER BY r.id);
        -- The earliest deadline comes first, because it covers the later ones.
        <<submissions_loop>>
        FOR submission IN SELECT * FROM unnest(alike) s ORDER BY s.answer_by, s.id LOOP
            FOREACH candidate_id IN ARRAY candidate_ids[:max_candidates] LOOP
                IF ledger.absorb_submission(candidate_id, submission, actor) THEN
                    INSERT INTO ledger.repetition (idempotency, content, request)
                    VALUES (ledger.repetition_key(submission), submission.content_hash, candidate_id) ON CONFLICT DO NOTHING;
                    DELETE FROM ledger.request r WHERE r.id = submission.id;
                    CONTINUE submissions_loop;
                END IF;
            END LOOP;
            PERFORM ledger.start_requests(ARRAY[submission], ARRAY[submission.id], targets, queues, actor);
            started_ids := started_ids || submission.id;
            candidate_ids := candidate_ids || submission.id;
        END LOOP;
    END LOOP;
    RETURN started_ids;
END
$$;

-- Returns when a deletion with the same `subject` erased all data that it found, if that was at most 30 days before a
-- closed request was submitted. That explains why this one has found nothing.
CREATE OR REPLACE FUNCTION ledger.earlier_erasure_time(c ledger.closed) RETURNS timestamptz
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    RETURN (
        SELECT max(ledger.erasure_time(earlier)) FROM ledger.subject_index own
        -- The limit passes over a tenant ID. The same `subject` has all other hashes too.
        CROSS JOIN LATERAL (SELECT i.request FROM ledger.subject_index i WHERE i.search_hash = own.search_hash LIMIT 100) other
        CROSS JOIN LATERAL (SELECT stored FROM ledger.closed stored WHERE stored.id = other.request OFFSET 0) matched (earlier)
        WHERE own.request = c.id AND (earlier).subject = c.subject AND (earlier).closed_at BETWEEN c.submitted_at - interval '30 days' AND c.closed_at
            -- Only erasure steps lack `operation`.
            AND (earlier).steps @? '$[*] ? (!exists(@.operation) && @.evidence.found == true)'
            AND (SELECT count(*) = 0 FROM ledger.partial_erasure e WHERE e.request = other.request));
END
$$;
