-- What people do with requests, at a gateway or a desk. What was done stands in the record, by the same transaction.

-- Does it, for somebody who may, and says what came of it: changed, already, too-late, unknown, or own (who asks has filed it). `deed` has a word for it in `act`, and
-- what belongs to that in `details`.
CREATE OR REPLACE FUNCTION ledger.act(wanted uuid, who text, deed jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    more jsonb := deed -> 'details';
    answer text;
BEGIN
    PERFORM ledger.durably();
    answer := CASE deed ->> 'act'
        WHEN 'approve' THEN CASE WHEN ledger.takes_another(wanted, who) THEN 'own' ELSE ledger.approve(wanted) END
        WHEN 'refuse' THEN ledger.refuse(wanted, who, more ->> 'reason', more ->> 'section')
        WHEN 'withdraw' THEN ledger.withdraw(wanted, NULL)
        WHEN 'extend' THEN ledger.extend(wanted, (more ->> 'to')::timestamptz, more ->> 'reason')
        WHEN 'retry' THEN ledger.retry(wanted)
        WHEN 'close' THEN ledger.conclude(wanted, who, more ->> 'outcome')
        WHEN 'supersede' THEN ledger.supersede(wanted, who)
        WHEN 'fetch' THEN ledger.fetch(wanted)
        WHEN 'letter' THEN ledger.record_letter(wanted, more ->> 'letter')
    END;
    IF answer IS NULL THEN
        RAISE EXCEPTION 'unknown action for a request' USING ERRCODE = 'DR007';
    ELSIF answer = 'changed' THEN
        PERFORM ledger.write_down(wanted, who, deed);
    END IF;
    RETURN answer;
END
$$;

-- Whether another user must approve a request, because `who` submitted it under the two-person rule.
CREATE OR REPLACE FUNCTION ledger.takes_another(wanted uuid, who text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.request WHERE id = wanted AND state = 'awaiting-approval')
        AND EXISTS (SELECT FROM ledger.record r
                    WHERE r.request = wanted AND r.entry::jsonb @> jsonb_build_object('act', 'file', 'by', who)
                        AND NOT r.entry::jsonb @> '{"details": {"selfApproval": true}}')
$$;

-- Another entry in the record. Programs of earlier releases don't say who it was.
CREATE OR REPLACE FUNCTION ledger.write_down(about uuid, who text, deed jsonb) RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
    INSERT INTO ledger.record (request, entry)
    VALUES (about, jsonb_strip_nulls(deed || jsonb_build_object('at', clock_timestamp(), 'by', who, 'request', about))::text)
    RETURNING id
$$;

-- What changed a request after this entry. To have looked at something changes nothing.
CREATE OR REPLACE FUNCTION ledger.changes(wanted uuid, since bigint) RETURNS TABLE (id bigint, entry jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.id, r.entry::jsonb FROM ledger.record r
    WHERE r.request = wanted AND r.id > since AND r.entry::jsonb ->> 'act' NOT IN ('fetch', 'look')
$$;

-- A person has made sure that the subject is who they say they are. Targets that came since get their steps.
CREATE OR REPLACE FUNCTION ledger.approve(wanted uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now_is text;
    asked text;
BEGIN
    PERFORM ledger.durably();
    SELECT state, kind INTO now_is, asked FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT state INTO now_is FROM ledger.closed WHERE id = wanted;
        RETURN CASE WHEN now_is IN ('closed', 'nobody-found') THEN 'already' WHEN now_is IS NULL THEN 'unknown'
                    ELSE 'too-late' END;
    ELSIF now_is <> 'awaiting-approval' THEN
        RETURN 'already';
    ELSIF asked NOT IN ('deletion', 'access') THEN
        UPDATE ledger.request SET state = 'in-review' WHERE id = wanted;
        RETURN 'changed';
    END IF;
    PERFORM ledger.catch_up(ARRAY[wanted]);
    UPDATE ledger.request SET state = 'open' WHERE id = wanted;
    -- Nobody can have claimed them so far.
    UPDATE ledger.step SET state = 'ready', timeline = ledger.timeline()
    WHERE request = wanted AND state = 'parked';
    RETURN 'changed';
END
$$;

-- The subject takes the request back, or somebody refuses it, who is named in `refusal`. Possible as long as nothing of theirs can have been
-- erased: no step has erased anything, settles, or is in a worker's hands. What was looked for and found nowhere can be withdrawn, and a
-- copy until it was fetched. What was tried and failed stays in the record of the withdrawn request.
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
    -- A claim doesn't lock the request, but it locks its step: after this, none is under way unseen.
    PERFORM FROM ledger.step WHERE request = wanted ORDER BY lane FOR UPDATE;
    IF EXISTS (SELECT FROM ledger.step s
               WHERE s.request = wanted AND s.lane > 0
                 AND (s.state = 'leased'
                      OR CASE WHEN s.outcome = 'retired' THEN s.evidence ? 'erased'
                              ELSE s.state = 'done' OR s.settling OR ledger.known(s, here, false) IS NOT NULL END
                         AND coalesce(s.evidence, ledger.known(s, here, false)) -> 'found' IS DISTINCT FROM 'false')) THEN
        RETURN 'too-late';
    END IF;
    -- A withdrawn request has no outcomes.
    UPDATE ledger.step
    SET state = 'ready', outcome = NULL, until = NULL, section = NULL, evidence = NULL, finished_at = NULL,
        lease = NULL, worker = NULL, due_at = NULL
    WHERE request = wanted AND state IN ('done', 'leased');
    -- What only a person carries out was always closed if it was refused.
    PERFORM ledger.end_requests(ARRAY[wanted], CASE WHEN refusal IS NULL THEN 'withdrawn'
                                                    WHEN asked IN ('correction', 'opt-out') THEN 'closed' ELSE 'refused' END);
    UPDATE ledger.closed SET decision = refusal WHERE id = wanted AND refusal IS NOT NULL;
    RETURN 'changed';
END
$$;

-- The request isn't carried out, for a reason that is counted: `not-verifiable` (nobody can make sure who asks), `not-the-person`,
-- `exempt` (a section of the law permits it), `other`.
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

-- The law's extension, once.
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

-- Tries now what would be tried later; and from the beginning what is in review, since a rule was corrected, say. What was erased of
-- somebody whose request was held stays in its proof. Not what only a person carries out.
CREATE OR REPLACE FUNCTION ledger.retry(wanted uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now_is text;
    asked text;
    was_held boolean;
BEGIN
    PERFORM ledger.durably();
    SELECT state, kind, held INTO now_is, asked, was_held FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.closed WHERE id = wanted) THEN 'too-late' ELSE 'unknown' END;
    ELSIF now_is = 'awaiting-approval' OR asked NOT IN ('deletion', 'access') THEN
        RETURN 'too-late';
    ELSIF now_is = 'in-review' THEN
        UPDATE ledger.request SET state = 'open', held = false WHERE id = wanted;
        -- Its deadline may have been extended since. What ended since the person was filed anew is tried, too: the workflow has
        -- that target, and its rules may need no more than is known.
        UPDATE ledger.step s
        SET erasure = CASE WHEN s.lane > 0 AND (s.outcome = 'retired' OR was_held) AND s.evidence ? 'erased'
                           THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at'] END,
            state = 'ready', deadline = r.deadline, failures = 0, last_failure = NULL, detail = NULL, outcome = NULL,
            until = NULL, section = NULL, evidence = NULL, finished_at = NULL, rules = NULL, timeline = ledger.timeline()
        FROM ledger.request r WHERE r.id = wanted AND s.request = wanted
            AND (s.outcome <> 'retired' OR s.evidence ->> 'reason' = 'filed-anew');
        PERFORM ledger.catch_up(ARRAY[wanted]);
        RETURN 'changed';
    END IF;
    UPDATE ledger.step SET state = 'ready', due_at = NULL WHERE request = wanted AND state = 'waiting' AND NOT settling;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'already' END;
END
$$;

-- A person has done what there was to do: looked, and there is nobody to be found; carried out a correction or an opt-out, or
-- refused it, which is what `outcome` says; or handed an archive over. But nobody is found nowhere where no worker has looked yet: if
-- a target came to the workflow since, or got other rules, it is open again for that. Nor does anybody close a request by hand over what
-- the rules leave out: that is accepted for the whole workflow, with a reason.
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
        IF outcome IS NULL THEN
            RETURN 'too-late';
        END IF;
        how := CASE outcome WHEN 'nobody-found' THEN 'nobody-found' ELSE 'closed' END;
    ELSIF EXISTS (SELECT FROM ledger.target t WHERE ledger.lacks(wanted, t)) THEN
        UPDATE ledger.request SET state = 'open', held = false WHERE id = wanted;
        PERFORM ledger.catch_up(ARRAY[wanted]);
        RETURN 'too-late';
    ELSIF EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        RETURN 'too-late';
    ELSIF was_held THEN
        -- It ends by itself in a moment, as what it comes to: somebody may have been erased.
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
    UPDATE ledger.closed
    SET decision = jsonb_strip_nulls(jsonb_build_object('by', who, 'at', now(), 'outcome', outcome)),
        -- Delivering the export meets the deadline, even if the closing letter follows later.
        responded_at = CASE WHEN now_is = 'ready' AND EXISTS (
            SELECT FROM ledger.record e WHERE e.request = wanted AND e.entry::jsonb ->> 'act' = 'fetch') THEN now() END
    WHERE id = wanted;
    RETURN 'changed';
END
$$;

-- A request lacks an identifier that a target needs, and the person was filed anew with it: ends the steps that fail for that.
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
    PERFORM ledger.end_whole(ARRAY[wanted]);
    RETURN 'changed';
END
$$;

-- Somebody is about to have the copy of a person's data.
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
