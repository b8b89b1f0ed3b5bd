-- Closes requests once they are done at every target that the workflow has at that time.

-- Moves each of these requests whose steps are all done to its next state. The caller must have locked them. Verdicts:
--   late       outdated, because a target was added or its rules changed: gets the missing steps
--   applied    a superseded request, or an opt-out or correction that needs no more work: closes (an opt-out even
--              without a match)
--   unapplied  an opt-out or correction that staff must finish: goes to review
--   unlinked   a rule came too late to find its rows: is blocked in review, unless `despite_omissions`
--   exported   an access request with data: becomes ready for delivery
--   matched    a target had data, or none was searched because users retired all steps: closes
--   unmatched  no target had data: goes to review or closes as nobody-found (the default for a government registry)
--   null       stays as it is, because it waits for staff
-- While an unaccepted omission exists, exported, matched and unmatched requests are blocked in review instead,
-- unless staff have reviewed them and decided to proceed `despite_omissions`.
CREATE OR REPLACE FUNCTION ledger.complete_requests(request_ids uuid[], despite_omissions boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    erasure_targets text[] := ARRAY(SELECT t.name FROM ledger.target t WHERE 'erase' = ANY (t.operations) ORDER BY t.name);
    applied uuid[];
    unapplied uuid[];
    outdated uuid[];
    matched uuid[];
    exported uuid[];
    unlinked uuid[];
    unmatched uuid[];
    in_review uuid[];
BEGIN
    SELECT array_agg(steps.request) FILTER (WHERE v.verdict = 'late'), array_agg(steps.request) FILTER (WHERE v.verdict = 'matched'),
           array_agg(steps.request) FILTER (WHERE v.verdict = 'exported'), array_agg(steps.request) FILTER (WHERE v.verdict = 'unmatched'),
           array_agg(steps.request) FILTER (WHERE v.verdict = 'applied'), array_agg(steps.request) FILTER (WHERE v.verdict = 'unapplied'),
           array_agg(steps.request) FILTER (WHERE v.verdict = 'unlinked')
    INTO outdated, matched, exported, unmatched, applied, unapplied, unlinked
    FROM (SELECT s.request, coalesce(array_agg(q.target) FILTER (WHERE ledger.is_step_current(s, t)), '{}') AS covered_targets,
                 -- Evidence without `found` is from an earlier release or follows a lost response, so there may have
                 -- been data. A retired step counts only if an erasure at its target was confirmed (not `unanswered`).
                 bool_or(CASE WHEN s.outcome = 'attested' THEN s.evidence @> '{"found": true}' OR s.evidence ? 'erased'
                              WHEN s.outcome <> 'retired' THEN s.evidence -> 'found' IS DISTINCT FROM 'false'
                              ELSE s.evidence @> '{"found": true}' OR NOT s.evidence @> '{"found": false}'
                                   AND jsonb_path_exists(s.evidence, '$.erased[*] ? (!exists(@.unanswered))') END) AS found,
                 -- Null unless every step was retired. `unresolved` (the lookup gave no identifier) means no match.
                 CASE WHEN bool_and(s.outcome = 'retired')
                      THEN array_agg(s.evidence ->> 'reason') FILTER (WHERE s.outcome = 'retired') END AS retirement_reasons,
                 bool_or(s.outcome = 'retired' AND s.evidence ->> 'reason' = 'filed-anew') AS is_resubmitted,
                 bool_or(s.evidence ? 'lateRules') AS has_late_rule,
                 bool_or(s.outcome IN ('exported', 'attested')) AS has_export
          FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue LEFT JOIN ledger.target t ON t.name = q.target
          -- A pending lookup delays the request, but a finished one says nothing about the target's data.
          WHERE s.request = ANY (request_ids) AND (q.operation <> 'resolve' OR s.state <> 'done')
          GROUP BY s.request HAVING bool_and(s.state = 'done')) steps
    CROSS JOIN LATERAL (
        SELECT CASE
            WHEN r.state IN ('in-review', 'ready') AND NOT r.blocked_by_omission THEN NULL
            WHEN steps.is_resubmitted THEN 'applied'
            WHEN NOT steps.covered_targets @> CASE r.kind WHEN 'deletion' THEN erasure_targets ELSE ledger.required_targets(r.id) END THEN 'late'
            WHEN r.state = 'awaiting-approval' THEN NULL
            WHEN ledger.is_manual_kind(r.kind) THEN CASE
                WHEN ledger.manual_work(r) IS NOT NULL THEN 'unapplied'
                WHEN steps.found OR r.kind = 'opt-out' AND coalesce('unresolved' = ANY (steps.retirement_reasons), true) THEN 'applied' ELSE 'unapplied' END
            WHEN steps.has_late_rule IS TRUE AND NOT despite_omissions AND ledger.is_blocked_by_late_rule(r.id) THEN 'unlinked'
            WHEN steps.found AND steps.has_export AND r.kind = 'access' THEN 'exported'
            WHEN steps.found OR 'unresolved' <> ALL (steps.retirement_reasons) THEN 'matched'
            ELSE 'unmatched' END
        -- OFFSET 0 forces one lookup and one evaluation for each request.
        FROM ledger.request r WHERE r.id = steps.request OFFSET 0) v (verdict);
    IF applied IS NOT NULL THEN
        PERFORM ledger.close_requests(applied, 'closed');
    END IF;
    IF unapplied IS NOT NULL THEN
        UPDATE ledger.request SET state = 'in-review' WHERE id = ANY (unapplied);
    END IF;
    IF unlinked IS NOT NULL THEN
        UPDATE ledger.request SET state = 'in-review', blocked_by_omission = true WHERE id = ANY (unlinked) AND NOT blocked_by_omission;
    END IF;
    IF outdated IS NOT NULL THEN
        -- A target was added, or its rules changed.
        UPDATE ledger.request SET state = 'open', blocked_by_omission = false WHERE id = ANY (outdated) AND blocked_by_omission;
        PERFORM ledger.add_missing_steps(outdated);
    END IF;
    IF EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) AND NOT despite_omissions THEN
        UPDATE ledger.request SET state = 'in-review', blocked_by_omission = true WHERE id = ANY (matched || exported || unmatched) AND NOT blocked_by_omission;
        RETURN;
    END IF;
    IF matched IS NOT NULL THEN
        PERFORM ledger.close_requests(matched, 'closed');
    END IF;
    IF exported IS NOT NULL THEN
        UPDATE ledger.request SET state = 'ready', ready_at = now(), blocked_by_omission = false WHERE id = ANY (exported);
    END IF;
    IF unmatched IS NOT NULL THEN
        WITH sent_to_review AS (
            UPDATE ledger.request r SET state = 'in-review', blocked_by_omission = false
            WHERE r.id = ANY (unmatched) AND coalesce(r.review_if_no_match, r.channel <> 'registry') AND NOT despite_omissions RETURNING r.id)
        SELECT coalesce(array_agg(r.id), '{}') INTO in_review FROM sent_to_review r;
        unmatched := ARRAY(SELECT request_id FROM unnest(unmatched) request_id WHERE request_id <> ALL (in_review));
        IF unmatched <> '{}' THEN
            PERFORM ledger.close_requests(unmatched, 'nobody-found');
        END IF;
    END IF;
    PERFORM ledger.resume_deletions(exported || in_review);
END
$$;

-- Moves requests to ledger.closed in `final_state`, and deletes their encrypted identifiers, exports and messages. The
-- state 'refused' is stored as 'withdrawn'. Completed deletions enter ledger.erased even without a match, because a
-- backup may contain the data subject, but not if they kept everything. Deletions that may have left data behind enter
-- ledger.partial_erasure.
--
-- In a workflow with a desk, the identifiers move to ledger.contact if a final response is owed. None is owed for a
-- withdrawn or unreadable request, one that was resubmitted (`filed-anew`), or one from a government registry.
CREATE OR REPLACE FUNCTION ledger.close_requests(request_ids uuid[], final_state text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    partial_ids uuid[];
    kept_ids uuid[] := '{}';
    has_omissions boolean := EXISTS (SELECT FROM ledger.omission);
    tracks_response boolean := final_state NOT IN ('withdrawn', 'unreadable') AND EXISTS (SELECT FROM ledger.response_tracking t WHERE t.enabled);
BEGIN
    -- The data subject is still owed an export that an erasure overtakes, so that copy stays, and the evidence says so.
    IF final_state = 'closed' AND EXISTS (SELECT FROM ledger.request r WHERE r.kind = 'access') THEN
        UPDATE ledger.step s SET evidence = s.evidence || '{"staysInExport": true}'
        WHERE s.request = ANY (ARRAY(
            SELECT own.request FROM ledger.subject_index own
            WHERE own.request = ANY (ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (request_ids) AND r.kind = 'deletion')) AND EXISTS (
                SELECT FROM ledger.subject_index other
                CROSS JOIN LATERAL (SELECT r.kind, r.state, r.subject_keys FROM ledger.request r WHERE r.id = other.request OFFSET 0) r
                WHERE other.search_hash = own.search_hash AND other.request <> own.request AND r.kind = 'access' AND r.state <> 'awaiting-approval'
                    -- One part of a composite key does not make the data subject the same.
                    AND (SELECT d.subject_keys && r.subject_keys OR own.search_hash = ANY (d.subject_keys || r.subject_keys)
                         FROM ledger.request d WHERE d.id = own.request) IS NOT FALSE
                OFFSET 0)))
            AND s.queue > 0 AND s.outcome <> 'retired';
    END IF;
    WITH inserted AS (
        INSERT INTO ledger.closed (id, kind, regimes, channel, state, received_at, submitted_at, acknowledge_by, answer_by,
                                   extended_to, extension_reason, subject, idempotency, content, submitter, purposes, source, steps,
                                   outcome_key, responded_at, response_required)
        SELECT r.id, r.kind, r.regimes, r.channel, CASE final_state WHEN 'refused' THEN 'withdrawn' ELSE final_state END, r.received_at, r.submitted_at,
               r.acknowledge_by, r.answer_by, r.extended_to, r.extension_reason, r.subject, r.idempotency, r.content, r.submitter, r.purposes, r.source,
               formatted.steps, ledger.outcome_key(formatted.steps),
               CASE WHEN r.state = 'ready' AND final_state IN ('closed', 'expired') THEN ledger.release_time(r.id) END,
               tracks_response AND r.channel <> 'registry' AND NOT formatted.steps @> '[{"evidence": {"reason": "filed-anew"}}]'
                   -- A preference signal (it has a `source`) that targets processed must not become a task for staff.
                   AND (r.source IS NULL OR formatted.steps = '[]')
        FROM ledger.request r CROSS JOIN LATERAL (
            SELECT CASE WHEN has_omissions OR listed.steps @> '[{"evidence": {"lateRules": []}}]' THEN ledger.with_omissions(listed.steps) ELSE listed.steps END
            -- The lookup comes first. The IDs of queues other than erasure queues are negative.
            FROM (SELECT coalesce(jsonb_agg(coalesce(ledger.format_plain_erasure(s, q), ledger.format_step(s, q))
                                            ORDER BY q.operation <> 'resolve', abs(s.queue)), '[]')
                  FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue WHERE s.request = r.id) listed (steps)
            OFFSET 0) formatted (steps)
        WHERE r.id = ANY (request_ids)
        RETURNING id, kind = 'deletion' AND (final_state = 'unreadable' OR steps @?
            '$[*].evidence ? (exists(@.exception) || exists(@.retained) || @.reason == "filed-anew")') AS is_partial)
    SELECT array_agg(c.id) INTO partial_ids FROM inserted c WHERE c.is_partial;
    IF partial_ids IS NOT NULL THEN
        INSERT INTO ledger.partial_erasure (request, name, hash)
        SELECT r.id, r.names[i], substring(r.hashes FROM 32 * i - 31 FOR 32)
        FROM ledger.request r CROSS JOIN LATERAL generate_series(1, cardinality(r.names)) i WHERE r.id = ANY (partial_ids);
        kept_ids := ledger.mark_fully_retained(partial_ids);
    END IF;
    IF tracks_response THEN
        INSERT INTO ledger.contact (request, due_at, expires_at, epoch, wrapped_key, ciphertext, encrypted_at)
        SELECT r.id, least(r.deadline, now() + ledger.contact_retention()), now() + ledger.contact_retention(),
               r.epoch, r.wrapped_key, r.ciphertext, coalesce(r.rewrapped_at, r.submitted_at)
        FROM ledger.request r JOIN ledger.closed c ON c.id = ANY (ARRAY[r.id]) WHERE r.id = ANY (request_ids) AND c.response_required;
    END IF;
    IF final_state IN ('closed', 'nobody-found') THEN
        PERFORM ledger.suppress_retained(request_ids);
        INSERT INTO ledger.erased (name, hash, request)
        SELECT r.names[i], substring(r.hashes FROM 32 * i - 31 FOR 32), r.id
        FROM ledger.request r CROSS JOIN LATERAL generate_series(1, cardinality(r.names)) i
        WHERE r.id = ANY (request_ids) AND r.kind = 'deletion' AND r.id <> ALL (kept_ids)
          -- Skip duplicates: two values of one identifier, which are adjacent, may have the same 32-byte hash.
          AND (i = 1 OR r.names[i] <> r.names[i - 1]
               OR position(substring(r.hashes FROM 32 * i - 31 FOR 32) IN substring(r.hashes FOR 32 * i - 32)) = 0);
    END IF;
    IF EXISTS (SELECT FROM ledger.notice n WHERE n.request = ANY (request_ids)) THEN
        PERFORM ledger.queue_responses(request_ids, final_state);
    END IF;
    -- Delete the steps first, because a worker that is storing a chunk holds a lock on its step.
    DELETE FROM ledger.step WHERE request = ANY (request_ids);
    DELETE FROM ledger.export_chunk WHERE request = ANY (request_ids);
    DELETE FROM ledger.message WHERE request = ANY (request_ids);
    DELETE FROM ledger.request WHERE id = ANY (request_ids);
    IF EXISTS (SELECT FROM ledger.access_key UNION ALL SELECT FROM ledger.export_wait) THEN
        DELETE FROM ledger.access_key WHERE request = ANY (request_ids);
        DELETE FROM ledger.unresolved_access WHERE request = ANY (request_ids);
        DELETE FROM ledger.export_wait WHERE deletion = ANY (request_ids);
        PERFORM ledger.resume_deletions(request_ids);
    END IF;
END
$$;

-- Closes up to `max_rows` requests whose key was lost, and returns their number. Also discards other ciphertexts under
-- that key. This affects what was encrypted before the loss was accepted (`lost_before`) under the daily key of
-- `key_day`, or under any key if that is null. Deletions that an omission blocks need no key to close, and are skipped.
CREATE OR REPLACE FUNCTION worker.close_unreadable_requests(key_day date, lost_before timestamptz, max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE unreadable uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    -- The response stays pending without its contact address.
    UPDATE ledger.contact c SET epoch = NULL, wrapped_key = NULL, ciphertext = NULL, rotate_at = c.expires_at
    WHERE c.epoch = coalesce(key_day, c.epoch) AND c.encrypted_at < lost_before;
    -- A legal hold stays in effect without its case reference.
    UPDATE ledger.legal_hold h SET epoch = NULL, wrapped_key = NULL, spellings = NULL, reference = NULL
    WHERE h.epoch = coalesce(key_day, h.epoch) AND h.wrapped_at < lost_before;
    DELETE FROM ledger.closed_case kept WHERE kept.epoch = coalesce(key_day, kept.epoch) AND kept.wrapped_at < lost_before;
    -- Filter by the indexed epoch, because many requests may have been submitted since. A gateway's
    -- clock may be off by a day.
    SELECT array_agg(batch.id) INTO unreadable FROM (
        SELECT r.id FROM ledger.request r
        WHERE r.epoch BETWEEN coalesce(key_day, '-infinity') AND coalesce(key_day, (lost_before AT TIME ZONE 'UTC')::date + 1)
            AND coalesce(r.rewrapped_at, r.submitted_at) < lost_before AND NOT (r.blocked_by_omission AND r.kind = 'deletion')
        LIMIT max_rows FOR UPDATE SKIP LOCKED) batch;
    IF unreadable IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM ledger.close_requests(unreadable, 'unreadable');
    RETURN cardinality(unreadable);
END
$$;

-- Deletes the requests that closed more than `months` months ago, up to `max_rows` for each state, and returns their
-- number. Their counts for reports and the hashes of erased data subjects are kept. Also deletes expired closed cases,
-- and holds that were released that long ago and await no decision. Audit entries of that age lose their content unless
-- their request is still open, but keep their place in the chain.
CREATE OR REPLACE FUNCTION worker.purge_closed_requests(months integer, max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    purged_ids uuid[];
BEGIN
    -- A purge that a failover loses is repeated, so the commit need not wait for the quorum.
    PERFORM set_config('synchronous_commit', 'local', true);
    IF months < 1 THEN
        RAISE EXCEPTION 'the retention period must be at least one month' USING ERRCODE = 'DR003';
    END IF;
    PERFORM ledger.extend_audit_chain();
    SELECT array_agg(batch.id) INTO purged_ids
    FROM unnest(ARRAY['closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired']) AS s (state) CROSS JOIN LATERAL (
        SELECT c.id FROM ledger.closed c
        WHERE c.state = s.state AND c.closed_at < now() - make_interval(months => months)
            -- A month can be shorter than the retention of a contact address.
            AND NOT EXISTS (SELECT FROM ledger.contact WHERE contact.request = c.id AND contact.expires_at > now())
        ORDER BY c.closed_at, c.id LIMIT max_rows
        FOR UPDATE SKIP LOCKED) batch;
    IF purged_ids IS NOT NULL THEN
        -- Requests of one `outcome_group` share their outcome, so any one supplies its inputs (uuid has no min(), but
        -- arrays do). A request without a group is counted on its own.
        INSERT INTO ledger.purged_count (received, kind, regimes, outcome_inputs, days, late, answered, extended, n)
        SELECT a.received, a.kind, a.regimes, (SELECT ledger.outcome_inputs(c) FROM ledger.closed c WHERE c.id = (min(ARRAY[a.id]))[1]),
               a.days, a.late, a.answered, a.extended, count(*)
        FROM ledger.report_attributes(purged_ids, begins => NULL, ends => NULL) a
        GROUP BY 1, 2, 3, coalesce(a.outcome_group, uuid_send(a.id)), 5, 6, 7, 8;
        PERFORM ledger.preserve_erasures(purged_ids);
        DELETE FROM ledger.closed WHERE id = ANY (purged_ids);
        DELETE FROM ledger.closed_case WHERE id = ANY (purged_ids);
        DELETE FROM ledger.sent_letter WHERE request = ANY (purged_ids);
        DELETE FROM ledger.notice WHERE request = ANY (purged_ids);
        DELETE FROM ledger.subject_index i WHERE i.request = ANY (purged_ids) AND NOT EXISTS (SELECT FROM ledger.partial_erasure e WHERE e.request = i.request);
        DELETE FROM ledger.appeal WHERE request = ANY (purged_ids);
        DELETE FROM ledger.repetition WHERE request = ANY (purged_ids);
    END IF;
    DELETE FROM ledger.legal_hold h WHERE h.released_at < now() - make_interval(months => months) AND h.awaits_decision IS NOT TRUE;
    DELETE FROM ledger.closed_case kept WHERE kept.expires_at <= now();
    UPDATE ledger.audit_entry e SET entry = NULL, request = NULL, signature = NULL, signatures = NULL WHERE e.id IN (
        SELECT aged.id FROM ledger.audit_entry aged
        WHERE aged.entry IS NOT NULL AND aged.number IS NOT NULL AND aged.at < now() - make_interval(months => months)
            AND NOT EXISTS (SELECT FROM ledger.request r WHERE r.id = aged.request)
        ORDER BY aged.at LIMIT max_rows);
    RETURN coalesce(cardinality(purged_ids), 0);
END
$$;
