-- The changes from schema version 11 to version 22, as of commit 19dc5ed: table changes, then new and changed functions.
-- Never edit this file: deployed ledgers have this schema.
CREATE OR REPLACE FUNCTION ledger.findings_changed() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.list_omissions();
    RETURN NULL;
END
$$;
CREATE TABLE ledger.acceptance (
    target text NOT NULL,
    omission text NOT NULL,
    why jsonb NOT NULL CHECK (jsonb_typeof(why) = 'object'),
    PRIMARY KEY (target, omission)
);
CREATE TABLE ledger.omission (
    target text NOT NULL,
    name text NOT NULL,
    detail text NOT NULL,
    -- Null: nobody has accepted it.
    accepted jsonb,
    PRIMARY KEY (target, name)
);
CREATE INDEX omission_open ON ledger.omission (target) WHERE accepted IS NULL;

ALTER TABLE ledger.request
    -- It is done at every target, and doesn't end since the rules leave something out.
    ADD COLUMN held boolean NOT NULL DEFAULT false,
    ADD CHECK (NOT held OR state = 'in-review') NOT VALID;
CREATE INDEX request_held ON ledger.request (id) WHERE held;
CREATE TRIGGER changed AFTER INSERT OR DELETE OR UPDATE OF findings ON ledger.finding
    FOR EACH STATEMENT EXECUTE FUNCTION ledger.findings_changed();
INSERT INTO ledger.omission (target, name, detail)
SELECT DISTINCT ON (1, 2) f.target, left(x.one ->> 'detail', 500), x.one ->> 'detail'
FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS x (one)
WHERE x.one ->> 'weight' = 'leaves-out'
    AND (f.target IN (SELECT t.name FROM ledger.target t) OR NOT EXISTS (SELECT FROM ledger.target))
ORDER BY 1, 2, 3;
CREATE SCHEMA desk;
CREATE INDEX request_in_review ON ledger.request (kind, deadline, id) WHERE state = 'in-review' AND NOT held;
CREATE INDEX step_unidentified ON ledger.step (deadline, request)
    WHERE last_failure = 'identifier' AND state IN ('ready', 'leased', 'waiting') AND NOT settling;
CREATE INDEX step_failing ON ledger.step (lane)
    WHERE failures >= 5 AND last_failure <> 'identifier' AND state IN ('ready', 'leased', 'waiting') AND NOT settling;
CREATE INDEX closed_other ON ledger.closed (kind, state, closed_at, id) WHERE kind <> 'deletion';
CREATE TABLE ledger.record (
    -- In the order in which things were done to one request.
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    -- Whoever sees the entry in another transaction knows that it will stay.
    transaction xid8 NOT NULL DEFAULT pg_current_xact_id(),
    at timestamptz NOT NULL DEFAULT clock_timestamp(),
    -- Null: it wasn't about one.
    request uuid,
    -- The very text that was written: time, user, act, request and details, as JSON. Nothing in it identifies a person who asked.
    entry text NOT NULL CHECK (entry <> '')
);
CREATE INDEX record_of_request ON ledger.record (request, id);
CREATE INDEX record_by_time ON ledger.record (at);
CREATE INDEX record_looks ON ledger.record ((entry::jsonb ->> 'by'), at) WHERE entry::jsonb ->> 'act' = 'look';
CREATE TABLE ledger.message (
    request uuid PRIMARY KEY,
    sealed bytea NOT NULL CHECK (octet_length(sealed) BETWEEN 29 AND 20000)
) WITH (
    -- As that of requests: after a closing, what is dead is somebody's ciphertext.
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0
);
ALTER TABLE ledger.message ALTER COLUMN sealed SET STORAGE EXTERNAL;
CREATE TABLE ledger.tally (
    -- The hour in which they were received: a year begins at another one where another law holds.
    received timestamptz NOT NULL,
    kind text NOT NULL,
    regimes text[] NOT NULL,
    -- These three as ledger.tallied has them.
    answer text NOT NULL,
    reason text,
    grounds text[] NOT NULL,
    -- Within how many days they ended, and whether that was after the legal date.
    days integer NOT NULL,
    late boolean NOT NULL,
    n integer NOT NULL CHECK (n > 0)
);
CREATE INDEX tally_by_time ON ledger.tally USING brin (received);
ALTER TABLE ledger.record
    -- Its place in the chain, and with it what follows. An entry gets them a moment after it is written.
    ADD number bigint,
    -- SHA-256 of its text.
    ADD digest bytea,
    -- SHA-256 over the hash of the entry before, its time and its digest.
    ADD hash bytea,
    -- What the operator signed when this was the newest entry.
    ADD signature jsonb,
    -- A text goes once it has been kept for long enough, and the rest stays.
    ALTER entry DROP NOT NULL,
    ADD CONSTRAINT record_place CHECK (num_nonnulls(number, digest, hash) IN (0, 3)),
    ADD CONSTRAINT record_text CHECK (entry IS NOT NULL OR digest IS NOT NULL);
CREATE UNIQUE INDEX record_chain ON ledger.record (number) WHERE number IS NOT NULL;
CREATE INDEX record_new ON ledger.record (id) WHERE number IS NULL;
CREATE INDEX record_texts ON ledger.record (at) WHERE entry IS NOT NULL;
DROP INDEX ledger.record_by_time;
CREATE INDEX record_permits ON ledger.record ((entry::jsonb -> 'details' ->> 'user'), at) WHERE entry::jsonb ->> 'act' = 'permit';
CREATE TABLE ledger.mention (
    request uuid NOT NULL,
    person bytea NOT NULL CHECK (octet_length(person) = 16)
);
LOCK TABLE ledger.request IN SHARE MODE;
INSERT INTO ledger.mention (request, person)
SELECT DISTINCT r.id, substring(r.hashes FROM 32 * i - 31 FOR 16)
FROM ledger.request r CROSS JOIN LATERAL generate_series(1, cardinality(r.names)) i;
CREATE INDEX mention_person ON ledger.mention (person);
CREATE INDEX mention_request ON ledger.mention (request);
CREATE OR REPLACE FUNCTION ledger.end_whole(touched uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    current text[] := ARRAY(SELECT t.name FROM ledger.target t);
    late uuid[];
    somebody uuid[];
    exported uuid[];
    nobody uuid[];
    reviewed uuid[];
BEGIN
    SELECT array_agg(x.request) FILTER (WHERE NOT current <@ x.targets),
           array_agg(x.request) FILTER (WHERE current <@ x.targets AND x.found AND NOT x.exported),
           array_agg(x.request) FILTER (WHERE current <@ x.targets AND x.found AND x.exported),
           array_agg(x.request) FILTER (WHERE current <@ x.targets AND NOT x.found)
    INTO late, somebody, exported, nobody
    FROM (SELECT s.request, coalesce(array_agg(l.target) FILTER (WHERE ledger.stands(s, t)), '{}') AS targets,
                 -- Evidence that doesn't say it is of an earlier release, or an answer was lost: there may have been
                 -- something. Of a retired target nobody knows, unless an erasure there was answered: the others decide.
                 bool_or(CASE WHEN s.outcome <> 'retired' THEN s.evidence -> 'found' IS DISTINCT FROM 'false'
                              ELSE s.evidence @> '{"found": true}' OR NOT s.evidence @> '{"found": false}'
                                   AND jsonb_path_exists(s.evidence, '$.erased[*] ? (!exists(@.unanswered))') END)
                 OR bool_and(s.outcome = 'retired') AS found,
                 bool_or(s.outcome = 'exported') AS exported
          FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane LEFT JOIN ledger.target t ON t.name = l.target
          WHERE s.request = ANY (touched)
          GROUP BY s.request HAVING bool_and(s.state = 'done')) x;
    IF late IS NOT NULL THEN
        -- The rules reach further now, or reach elsewhere.
        UPDATE ledger.request SET state = 'open', held = false WHERE id = ANY (late) AND held;
        PERFORM ledger.catch_up(late);
    END IF;
    IF EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        UPDATE ledger.request SET state = 'in-review', held = true WHERE id = ANY (somebody || exported || nobody) AND NOT held;
        RETURN;
    END IF;
    IF somebody IS NOT NULL THEN
        PERFORM ledger.end_requests(somebody, 'closed');
    END IF;
    IF exported IS NOT NULL THEN
        UPDATE ledger.request SET state = 'ready', ready_at = now(), held = false WHERE id = ANY (exported);
    END IF;
    IF nobody IS NOT NULL THEN
        WITH waits AS (
            UPDATE ledger.request r SET state = 'in-review', held = false
            WHERE r.id = ANY (nobody) AND coalesce(r.reviewed, r.channel <> 'registry') RETURNING r.id)
        SELECT coalesce(array_agg(w.id), '{}') INTO reviewed FROM waits w;
        nobody := ARRAY(SELECT n FROM unnest(nobody) n WHERE n <> ALL (reviewed));
        IF nobody <> '{}' THEN
            PERFORM ledger.end_requests(nobody, 'nobody-found');
        END IF;
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION ledger.end_requests(ids uuid[], how text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE incomplete boolean := EXISTS (SELECT FROM ledger.omission);
BEGIN
    INSERT INTO ledger.closed (id, kind, regimes, channel, state, received_at, filed_at, acknowledge_by, answer_by,
                               extended_to, extension_reason, subject, idempotency, content, steps)
    SELECT r.id, r.kind, r.regimes, r.channel, how, r.received_at, r.filed_at, r.acknowledge_by, r.answer_by,
           r.extended_to, r.extension_reason, r.subject, r.idempotency, r.content,
           CASE WHEN incomplete THEN ledger.with_omissions(v.steps) ELSE v.steps END
    FROM ledger.request r CROSS JOIN LATERAL (
        SELECT coalesce(jsonb_agg(ledger.step_view(s) ORDER BY abs(s.lane)), '[]') FROM ledger.step s WHERE s.request = r.id) v (steps)
    WHERE r.id = ANY (ids);
    IF how IN ('closed', 'nobody-found') THEN
        INSERT INTO ledger.erased (name, hash, request)
        SELECT r.names[i], substring(r.hashes FROM 32 * i - 31 FOR 32), r.id
        FROM ledger.request r CROSS JOIN LATERAL generate_series(1, cardinality(r.names)) i
        WHERE r.id = ANY (ids) AND r.kind = 'deletion'
          -- Two values of one identifier, which stand together, may have the same hash.
          AND (i = 1 OR r.names[i] <> r.names[i - 1]
               OR position(substring(r.hashes FROM 32 * i - 31 FOR 32) IN substring(r.hashes FOR 32 * i - 32)) = 0);
    END IF;
    -- First the steps: who keeps a piece at this moment holds one.
    DELETE FROM ledger.step WHERE request = ANY (ids);
    DELETE FROM ledger.piece WHERE request = ANY (ids);
    DELETE FROM ledger.message WHERE request = ANY (ids);
    DELETE FROM ledger.request WHERE id = ANY (ids);
END
$$;
CREATE OR REPLACE FUNCTION ledger.name_of(finding jsonb) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT left(coalesce(finding ->> 'about', finding ->> 'detail'), 500)
$$;
CREATE OR REPLACE FUNCTION ledger.list_omissions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE changed boolean;
BEGIN
    -- One at a time: each must see what the others have found.
    LOCK TABLE ledger.omission IN SHARE ROW EXCLUSIVE MODE;
    WITH left_out AS (
        SELECT DISTINCT ON (f.target, x.name) f.target, x.name, x.one ->> 'detail' AS detail, a.why AS accepted
        FROM ledger.finding f
        CROSS JOIN LATERAL (SELECT one, ledger.name_of(one) AS name FROM jsonb_array_elements(f.findings) AS j (one)) x
        -- Who accepted it before it had a name has accepted its words.
        LEFT JOIN ledger.acceptance a ON a.target = f.target AND a.omission IN (x.name, left(x.one ->> 'detail', 500))
        WHERE x.one ->> 'weight' = 'leaves-out' AND NOT ledger.is_retired(f.target)
        ORDER BY f.target, x.name, a.why IS NULL, x.one ->> 'detail', a.omission),
    gone AS (
        DELETE FROM ledger.omission o
        WHERE NOT EXISTS (SELECT FROM left_out l WHERE l.target = o.target AND l.name = o.name) RETURNING 1),
    come AS (
        INSERT INTO ledger.omission AS o (target, name, detail, accepted) SELECT * FROM left_out
        ON CONFLICT (target, name) DO UPDATE SET detail = excluded.detail, accepted = excluded.accepted
        WHERE (o.detail, o.accepted) IS DISTINCT FROM (excluded.detail, excluded.accepted) RETURNING 1)
    SELECT EXISTS (SELECT FROM gone) OR EXISTS (SELECT FROM come) INTO changed;
    IF changed THEN
        PERFORM ledger.durably();
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION ledger.with_omissions(steps jsonb) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(s.one || CASE WHEN s.one ->> 'state' = 'done' AND o.listed IS NOT NULL
                                            THEN jsonb_build_object('omissions', o.listed) ELSE '{}' END ORDER BY s.n), '[]')
    FROM jsonb_array_elements(steps) WITH ORDINALITY AS s (one, n)
    CROSS JOIN LATERAL (
        -- What is accepted is named in every record, and needs no advice.
        SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'about', o.name, 'accepted', o.accepted, 'detail', CASE WHEN o.accepted IS NULL THEN o.detail END)) ORDER BY o.name)
        FROM ledger.omission o WHERE o.target = s.one ->> 'target') AS o (listed)
$$;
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
        -- Somebody has written to the person: that is all there is to it.
        WHEN 'letter' THEN CASE WHEN EXISTS (SELECT FROM ledger.request WHERE id = wanted)
                                  OR EXISTS (SELECT FROM ledger.closed WHERE id = wanted) THEN 'changed' ELSE 'unknown' END
    END;
    IF answer IS NULL THEN
        RAISE EXCEPTION 'nobody can do this with a request' USING ERRCODE = 'DR007';
    ELSIF answer = 'changed' THEN
        PERFORM ledger.write_down(wanted, who, deed);
    END IF;
    RETURN answer;
END
$$;
CREATE OR REPLACE FUNCTION ledger.takes_another(wanted uuid, who text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.request WHERE id = wanted AND state = 'awaiting-approval')
        AND EXISTS (SELECT FROM ledger.record r
                    WHERE r.request = wanted AND r.entry::jsonb @> jsonb_build_object('act', 'file', 'by', who))
$$;
CREATE OR REPLACE FUNCTION ledger.write_down(about uuid, who text, deed jsonb) RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
    INSERT INTO ledger.record (request, entry)
    VALUES (about, jsonb_strip_nulls(deed || jsonb_build_object('at', clock_timestamp(), 'by', who, 'request', about))::text)
    RETURNING id
$$;
CREATE OR REPLACE FUNCTION ledger.changes(wanted uuid, since bigint) RETURNS TABLE (id bigint, entry jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.id, r.entry::jsonb FROM ledger.record r
    WHERE r.request = wanted AND r.id > since AND r.entry::jsonb ->> 'act' NOT IN ('fetch', 'look')
$$;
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
    PERFORM ledger.end_requests(ARRAY[wanted], CASE WHEN refusal IS NOT NULL AND asked IN ('correction', 'opt-out') THEN 'closed'
                                                    ELSE 'withdrawn' END);
    UPDATE ledger.closed SET decision = refusal WHERE id = wanted AND refusal IS NOT NULL;
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.refuse(wanted uuid, who text, reason text, section text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF reason IS NULL OR reason NOT IN ('not-verifiable', 'not-the-person', 'exempt', 'other') THEN
        RAISE EXCEPTION 'nobody refuses a request for this reason' USING ERRCODE = 'DR008';
    END IF;
    RETURN ledger.withdraw(wanted, jsonb_strip_nulls(jsonb_build_object(
        'by', who, 'at', now(), 'outcome', 'refused', 'reason', reason, 'section', section)));
END
$$;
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
        RAISE EXCEPTION 'an extension is later than what it extends' USING ERRCODE = 'DR002';
    END IF;
    UPDATE ledger.request SET extended_to = extended, extension_reason = reason WHERE id = wanted;
    UPDATE ledger.step SET deadline = extended WHERE request = wanted AND state <> 'done';
    RETURN 'changed';
END
$$;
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
        RAISE EXCEPTION 'this is no way in which a person ends a request' USING ERRCODE = 'DR006';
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
    SET decision = jsonb_strip_nulls(jsonb_build_object('by', who, 'at', now(), 'outcome', outcome)) WHERE id = wanted;
    RETURN 'changed';
END
$$;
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
CREATE OR REPLACE FUNCTION ledger.exactly(moment timestamptz) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_char(moment AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')
$$;
CREATE OR REPLACE FUNCTION ledger.link() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    head ledger.record;
    fresh ledger.record;
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.record r WHERE r.number IS NULL) THEN
        RETURN;
    END IF;
    -- One at a time. Who acts doesn't wait for this.
    PERFORM pg_advisory_xact_lock(hashtext('ledger.link'));
    SELECT r.* INTO head FROM ledger.record r WHERE r.number IS NOT NULL ORDER BY r.number DESC LIMIT 1;
    head.number := coalesce(head.number, 0);
    head.hash := coalesce(head.hash, decode(repeat('00', 32), 'hex'));
    FOR fresh IN SELECT r.* FROM ledger.record r WHERE r.number IS NULL ORDER BY r.id LIMIT 10000 LOOP
        fresh.number := head.number + 1;
        fresh.digest := sha256(convert_to(fresh.entry, 'UTF8'));
        fresh.hash := sha256(convert_to(concat_ws(' ', encode(head.hash, 'hex'), ledger.exactly(fresh.at), encode(fresh.digest, 'hex')),
                                        'UTF8'));
        UPDATE ledger.record r SET number = fresh.number, digest = fresh.digest, hash = fresh.hash WHERE r.id = fresh.id;
        head := fresh;
    END LOOP;
END
$$;
CREATE OR REPLACE FUNCTION observer.head(signed bigint) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE newest jsonb;
BEGIN
    PERFORM ledger.link();
    SELECT jsonb_build_object('number', r.number, 'hash', encode(r.hash, 'hex')) INTO newest
    FROM ledger.record r WHERE r.number IS NOT NULL ORDER BY r.number DESC LIMIT 1;
    IF (newest ->> 'number')::bigint <> signed THEN
        -- No failover must undo what is signed, whoever put it into the chain.
        PERFORM ledger.durably();
    END IF;
    RETURN jsonb_strip_nulls(jsonb_build_object('newest', newest, 'signed', (
        SELECT jsonb_build_object('hash', encode(r.hash, 'hex'), 'signature', r.signature) FROM ledger.record r WHERE r.number = head.signed)));
END
$$;
CREATE OR REPLACE FUNCTION observer.sign(signed bigint, made jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    UPDATE ledger.record r SET signature = made WHERE r.number = signed AND session_user LIKE '%-observer';
END
$$;
CREATE OR REPLACE FUNCTION ledger.told(after bigint, most integer) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.link();
    RETURN (
        SELECT coalesce(jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'number', x.number, 'at', ledger.exactly(x.at), 'digest', encode(x.digest, 'hex'), 'hash', encode(x.hash, 'hex'),
            'text', x.entry, 'signature', x.signature)) ORDER BY x.number), '[]')
        FROM (SELECT * FROM ledger.record r WHERE r.number > after ORDER BY r.number LIMIT most) x);
END
$$;
CREATE OR REPLACE FUNCTION gateway.record(after bigint, most integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.told(after, most)
$$;
CREATE OR REPLACE FUNCTION desk.record(after bigint, most integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.told(after, most)
$$;
CREATE OR REPLACE FUNCTION gateway.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
#variable_conflict use_column
DECLARE
    lanes integer[];
    fresh uuid[];
    again uuid[];
BEGIN
    PERFORM ledger.durably();
    IF coalesce(cardinality(targets), 0) = 0 OR cardinality(targets) <> cardinality(target_regions) THEN
        RAISE EXCEPTION 'a request needs a target' USING ERRCODE = 'DR001';
    END IF;
    lanes := ledger.lanes(targets, target_regions);

    -- In one order, so that two that file the same don't wait for each other in a circle.
    WITH inserted AS (
        INSERT INTO ledger.request (id, kind, regimes, channel, state, received_at, acknowledge_by, answer_by, subject,
                                    idempotency, content, epoch, wrapped_key, sealed, names, hashes, reviewed)
        SELECT g.id, g.kind, string_to_array(g.regimes, ','), g.channel,
               CASE WHEN g.approval THEN 'awaiting-approval' WHEN g.kind IN ('deletion', 'access') THEN 'open' ELSE 'in-review' END,
               g.received, g.acknowledge, g.answer,
               g.subject, g.idempotency, g.content, g.epoch, g.wrapped_key, g.sealed,
               string_to_array(g.names, ','), substring(g.hashes FOR 32 * cardinality(string_to_array(g.names, ','))), g.review
        FROM unnest(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies,
                    contents, epochs, wrapped_keys, sealeds, names, hashes, reviews)
             AS g (id, kind, regimes, channel, approval, received, acknowledge, answer, subject, idempotency,
                   content, epoch, wrapped_key, sealed, names, hashes, review)
        ORDER BY g.idempotency, g.id
        ON CONFLICT DO NOTHING
        RETURNING id)
    SELECT coalesce(array_agg(id), '{}') INTO fresh FROM inserted;

    -- Those that are ended lie in another table. To be looked for only now, with a new view of the data: whoever
    -- was moving one there had committed before the insert above could succeed.
    SELECT array_agg(r.id) INTO again FROM ledger.request r
    WHERE r.id = ANY (fresh)
      AND (EXISTS (SELECT FROM ledger.closed c WHERE c.id = r.id)
           OR r.idempotency IS NOT NULL
              AND EXISTS (SELECT FROM ledger.closed c WHERE c.idempotency = r.idempotency));
    IF again IS NOT NULL THEN
        DELETE FROM ledger.request WHERE id = ANY (again);
        fresh := ARRAY(SELECT f FROM unnest(fresh) f WHERE f <> ALL (again));
    END IF;

    INSERT INTO ledger.step (request, lane, state, deadline, received_at)
    SELECT r.id, CASE r.kind WHEN 'access' THEN -l ELSE l END, CASE r.state WHEN 'open' THEN 'ready' ELSE 'parked' END, r.deadline,
           r.received_at
    FROM ledger.request r CROSS JOIN unnest(lanes) l WHERE r.id = ANY (fresh) AND r.kind IN ('deletion', 'access');

    INSERT INTO ledger.mention (request, person)
    SELECT DISTINCT g.id, CASE WHEN octet_length(g.hashes) > 32 * n.n THEN substring(g.hashes FROM 32 * n.n + 16 * i - 15 FOR 16)
                               ELSE substring(g.hashes FROM 32 * i - 31 FOR 16) END
    FROM unnest(ids, names, hashes) AS g (id, names, hashes)
    CROSS JOIN LATERAL (SELECT cardinality(string_to_array(g.names, ','))) n (n) CROSS JOIN LATERAL generate_series(1, n.n) i
    WHERE g.id = ANY (fresh);

    IF cardinality(array_remove(messages, NULL)) > 0 THEN
        INSERT INTO ledger.message (request, sealed)
        SELECT g.id, g.message FROM unnest(ids, messages) AS g (id, message)
        WHERE g.message IS NOT NULL AND g.id = ANY (fresh)
        ON CONFLICT DO NOTHING;
    END IF;

    IF cardinality(fresh) = cardinality(ids) THEN
        RETURN QUERY SELECT g.n::integer, 'new', g.id FROM unnest(ids) WITH ORDINALITY AS g (id, n);
        RETURN;
    END IF;
    RETURN QUERY
    SELECT g.n::integer,
           CASE WHEN g.id = ANY (fresh) AND g.n = array_position(ids, g.id) THEN 'new'
                WHEN f.content = g.content THEN 'same'
                WHEN f.content IS NOT NULL THEN 'conflict'
                ELSE 'unknown' END,
           coalesce(f.id, g.id)
    FROM unnest(ids, idempotencies, contents) WITH ORDINALITY AS g (id, idempotency, content, n)
    LEFT JOIN LATERAL (
        SELECT x.id, x.content FROM (
            SELECT 1 AS rank, r.id, r.content FROM ledger.request r WHERE r.idempotency = g.idempotency
            UNION ALL SELECT 2, c.id, c.content FROM ledger.closed c WHERE c.idempotency = g.idempotency
            UNION ALL SELECT 3, r.id, r.content FROM ledger.request r WHERE r.id = g.id
            UNION ALL SELECT 4, c.id, c.content FROM ledger.closed c WHERE c.id = g.id) x
        ORDER BY x.rank LIMIT 1) f ON true;
END
$$;
CREATE OR REPLACE FUNCTION gateway.act(wanted uuid, who text, deed jsonb) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, who, deed)
$$;
CREATE OR REPLACE FUNCTION gateway.retire(wanted text, reason text, who text, most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    lanes integer[] := ARRAY(SELECT l.id FROM ledger.lane l WHERE l.target = wanted);
    left_over uuid[];
BEGIN
    PERFORM ledger.durably();
    IF NOT EXISTS (SELECT FROM ledger.target) OR EXISTS (SELECT FROM ledger.target t WHERE t.name = wanted) THEN
        RETURN -1;
    END IF;
    SELECT array_agg(x.request) INTO left_over FROM (
        SELECT s.request FROM ledger.step s WHERE s.lane = ANY (lanes) AND s.state = 'ready'
        UNION SELECT s.request FROM ledger.step s WHERE s.lane = ANY (lanes) AND s.state IN ('leased', 'waiting')
        UNION SELECT s.request FROM ledger.request r JOIN ledger.step s ON s.request = r.id
              WHERE r.state = 'awaiting-approval' AND s.lane = ANY (lanes) AND s.state = 'parked'
        LIMIT most) x;
    IF left_over IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM FROM ledger.request WHERE id = ANY (left_over) ORDER BY id FOR UPDATE;
    PERFORM ledger.retire(left_over, lanes, reason, who);
    PERFORM ledger.end_whole(left_over);
    PERFORM ledger.write_down(NULL, who, jsonb_build_object('act', 'retire', 'details', jsonb_build_object(
        'target', wanted, 'reason', reason, 'requests', cardinality(left_over))));
    RETURN cardinality(left_over);
END
$$;
CREATE OR REPLACE FUNCTION gateway.view(wanted uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state,
        'received_at', r.received_at, 'acknowledge_by', r.acknowledge_by, 'answer_by', r.answer_by,
        'extended_to', r.extended_to, 'extension_reason', r.extension_reason, 'fetch_by', ledger.fetch_by(r),
        'held', CASE WHEN r.held THEN true END))
        || jsonb_build_object('steps', ledger.with_omissions(
            (SELECT jsonb_agg(ledger.step_view(s) ORDER BY abs(s.lane)) FROM ledger.step s WHERE s.request = r.id)))
    FROM ledger.request r WHERE r.id = wanted
    UNION ALL
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'acknowledge_by', c.acknowledge_by, 'answer_by', c.answer_by,
        'extended_to', c.extended_to, 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
        'decision', c.decision))
        || jsonb_build_object('steps', c.steps)
    FROM ledger.closed c WHERE c.id = wanted
$$;
CREATE OR REPLACE FUNCTION desk.to_do(wanted text[], after_time timestamptz, after_id uuid, most integer, enough integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT jsonb_build_object(
        'entries', coalesce((
            SELECT jsonb_agg(ledger.desk_entry(r) || jsonb_strip_nulls(jsonb_build_object(
                'work', d.work, 'fetch_by', ledger.fetch_by(r),
                'targets', CASE d.work WHEN 'file-again' THEN (
                    SELECT jsonb_agg(DISTINCT l.target) FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
                    WHERE s.request = r.id AND s.last_failure = 'identifier' AND s.state <> 'done' AND NOT s.settling) END))
                ORDER BY d.deadline, d.id)
            FROM (SELECT x.* FROM ledger.work(wanted, after_time, after_id, most) x ORDER BY x.deadline, x.id LIMIT most) d
            JOIN ledger.request r ON r.id = d.id), '[]'),
        'counts', (
            SELECT jsonb_object_agg(w.work, (
                SELECT least(count(*), enough) FROM ledger.work(ARRAY[w.work], '-infinity', '00000000-0000-0000-0000-000000000000', enough)))
            FROM unnest(ARRAY['approve', 'nobody-found', 'carry-out', 'hand-over', 'file-again']) w (work)),
        'troubles', ledger.troubles(enough))
$$;
CREATE OR REPLACE FUNCTION ledger.work(wanted text[], after_time timestamptz, after_id uuid, most integer)
RETURNS TABLE (work text, id uuid, deadline timestamptz)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT w.work, x.id, x.deadline
    FROM (VALUES ('approve', 'awaiting-approval'), ('hand-over', 'ready')) w (work, state)
    CROSS JOIN LATERAL (
        SELECT r.id, r.deadline FROM ledger.request r
        WHERE r.state = w.state AND (r.deadline, r.id) > (after_time, after_id) ORDER BY r.deadline, r.id LIMIT most) x
    WHERE w.work = ANY (wanted)
    UNION ALL
    SELECT w.work, x.id, x.deadline
    FROM (VALUES ('nobody-found', 'deletion'), ('nobody-found', 'access'), ('carry-out', 'correction'), ('carry-out', 'opt-out')) w (work, kind)
    CROSS JOIN LATERAL (
        SELECT r.id, r.deadline FROM ledger.request r
        WHERE r.state = 'in-review' AND NOT r.held AND r.kind = w.kind AND (r.deadline, r.id) > (after_time, after_id)
        ORDER BY r.deadline, r.id LIMIT most) x
    WHERE w.work = ANY (wanted)
    UNION ALL
    SELECT 'file-again', x.request, x.deadline
    FROM (
        SELECT DISTINCT s.deadline, s.request FROM ledger.step s
        WHERE s.last_failure = 'identifier' AND s.state IN ('ready', 'leased', 'waiting') AND NOT s.settling
            AND (s.deadline, s.request) > (after_time, after_id)
        ORDER BY s.deadline, s.request LIMIT most) x
    WHERE 'file-again' = ANY (wanted)
$$;
CREATE OR REPLACE FUNCTION ledger.troubles(enough integer) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH
    lanes AS MATERIALIZED (
        SELECT l.id, l.target, ledger.is_retired(l.target) AS retired, ledger.held_up(l) AS held_up FROM ledger.lane l),
    found AS (
        -- The target fails for everybody, or is gone.
        SELECT l.target, CASE WHEN l.retired THEN 'retired' ELSE l.held_up ->> 'reason' END AS reason,
               CASE WHEN l.retired THEN NULL ELSE l.held_up ->> 'detail' END AS detail, x.deadline
        FROM lanes l CROSS JOIN LATERAL (
            (SELECT s.deadline FROM ledger.step s WHERE s.lane = l.id AND s.state = 'ready' ORDER BY s.deadline LIMIT enough)
            UNION ALL
            (SELECT s.deadline FROM ledger.step s
             WHERE s.lane = l.id AND s.state IN ('leased', 'waiting') AND NOT s.settling LIMIT enough)) x
        WHERE l.retired OR l.held_up IS NOT NULL
        UNION ALL
        -- Some people's steps fail.
        SELECT l.target, x.last_failure, x.detail, x.deadline
        FROM lanes l CROSS JOIN LATERAL (
            SELECT s.last_failure, s.detail, s.deadline FROM ledger.step s
            WHERE s.lane = l.id AND s.failures >= 5 AND s.last_failure <> 'identifier' AND s.state IN ('ready', 'leased', 'waiting')
                AND NOT s.settling
            LIMIT enough) x
        WHERE NOT l.retired AND l.held_up IS NULL
        UNION ALL
        -- They are done everywhere, but the rules leave something out.
        SELECT NULL, 'rules-leave-out',
               (SELECT string_agg(format('%s at target %s', o.name, o.target), ', ' ORDER BY o.target, o.name)
                FROM ledger.omission o WHERE o.accepted IS NULL), x.deadline
        FROM (SELECT r.deadline FROM ledger.request r WHERE r.held LIMIT enough) x),
    counted AS (
        SELECT f.target, f.reason, max(f.detail) AS detail, count(*) AS n, min(f.deadline) AS nearest FROM found f GROUP BY 1, 2)
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
        'target', c.target, 'reason', c.reason, 'detail', c.detail, 'waiting', least(c.n, enough),
        'nearest', CASE WHEN c.n < enough THEN c.nearest END)) ORDER BY c.n DESC, c.target, c.reason), '[]')
    FROM counted c
$$;
CREATE OR REPLACE FUNCTION ledger.desk_entry(r ledger.request) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state, 'held', r.held,
        'received_at', r.received_at, 'deadline', r.deadline, 'extended', r.extended_to IS NOT NULL)
$$;
CREATE OR REPLACE FUNCTION ledger.ended_entry(c ledger.closed) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'deadline', coalesce(c.extended_to, c.answer_by), 'extended', c.extended_to IS NOT NULL,
        'closed_at', c.closed_at, 'outcome', c.decision ->> 'outcome'))
$$;
CREATE OR REPLACE FUNCTION desk.open(
    states text[], wanted text, due_before timestamptz, after_time timestamptz, after_id uuid, most integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(ledger.desk_entry(r) || s.steps ORDER BY r.deadline, r.id), '[]')
    FROM (
        SELECT x.id FROM unnest(states) AS t (state) CROSS JOIN LATERAL (
            -- Most are deletions: whoever looks for them finds one soon. The others have an index of their own.
            (SELECT q.id, q.deadline FROM ledger.request q
             WHERE coalesce(wanted, 'deletion') = 'deletion' AND q.state = t.state AND q.kind = coalesce(wanted, q.kind)
                 AND (q.deadline, q.id) > (after_time, after_id) AND q.deadline < due_before
             ORDER BY q.deadline, q.id LIMIT most)
            UNION ALL
            (SELECT q.id, q.deadline FROM ledger.request q
             WHERE wanted <> 'deletion' AND q.kind <> 'deletion' AND q.kind = wanted AND q.state = t.state
                 AND q.deadline >= after_time AND (q.deadline, q.id) > (after_time, after_id) AND q.deadline < due_before
             ORDER BY q.deadline, q.id LIMIT most)) x
        ORDER BY x.deadline, x.id LIMIT most) l
    JOIN ledger.request r ON r.id = l.id
    CROSS JOIN LATERAL (
        SELECT jsonb_build_object('steps', count(*), 'steps_done', count(*) FILTER (WHERE p.state = 'done'),
            'steps_failing', count(*) FILTER (WHERE p.state <> 'done' AND p.failures > 0 AND NOT p.settling))
        FROM ledger.step p WHERE p.request = r.id) s (steps)
$$;
CREATE OR REPLACE FUNCTION desk.ended(states text[], wanted text, before_time timestamptz, before_id uuid, most integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(ledger.ended_entry(c) ORDER BY c.closed_at DESC, c.id DESC), '[]')
    FROM (
        SELECT x.id FROM unnest(states) AS t (state) CROSS JOIN LATERAL (
            (SELECT q.id, q.closed_at FROM ledger.closed q
             WHERE coalesce(wanted, 'deletion') = 'deletion' AND q.state = t.state AND q.kind = coalesce(wanted, q.kind)
                 AND (q.closed_at, q.id) < (before_time, before_id)
             ORDER BY q.closed_at DESC, q.id DESC LIMIT most)
            UNION ALL
            (SELECT q.id, q.closed_at FROM ledger.closed q
             WHERE wanted <> 'deletion' AND q.kind <> 'deletion' AND q.kind = wanted AND q.state = t.state
                 AND (q.closed_at, q.id) < (before_time, before_id)
             ORDER BY q.closed_at DESC, q.id DESC LIMIT most)) x
        ORDER BY x.closed_at DESC, x.id DESC LIMIT most) l
    JOIN ledger.closed c ON c.id = l.id
$$;
CREATE OR REPLACE FUNCTION desk.view(wanted uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.view(wanted) || jsonb_build_object(
        'deeds', coalesce((SELECT jsonb_agg(x.entry::jsonb ORDER BY x.id DESC) FROM (
            SELECT r.id, r.entry FROM ledger.record r
            WHERE r.request = wanted AND r.entry::jsonb ->> 'act' <> 'look' ORDER BY r.id DESC LIMIT 50) x), '[]'),
        'last_entry', coalesce((SELECT max(c.id) FROM ledger.changes(wanted, 0) c), 0))
$$;
CREATE OR REPLACE FUNCTION desk.act(wanted uuid, who text, deed jsonb, seen_state text, seen_entry bigint) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now_is text;
    since jsonb;
BEGIN
    PERFORM ledger.durably();
    SELECT state INTO now_is FROM ledger.request WHERE id = wanted FOR UPDATE;
    IF NOT FOUND THEN
        SELECT state INTO now_is FROM ledger.closed WHERE id = wanted;
    END IF;
    SELECT jsonb_agg(c.entry ORDER BY c.id) INTO since FROM ledger.changes(wanted, seen_entry) c;
    IF since -> 0 @> (deed || jsonb_build_object('by', who)) THEN
        RETURN '{"answer": "changed"}';
    ELSIF since IS NOT NULL OR now_is <> seen_state THEN
        RETURN jsonb_strip_nulls(jsonb_build_object('answer', 'moved', 'deed', since -> -1));
    END IF;
    RETURN jsonb_build_object('answer', ledger.act(wanted, who, deed));
END
$$;
CREATE OR REPLACE FUNCTION desk.act_on_several(wanted uuid[], who text, deed jsonb, seen_state text) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    one uuid;
    answer text;
    done integer := 0;
    own integer := 0;
BEGIN
    PERFORM ledger.durably();
    -- In one order, so that two who do this don't wait for each other in a circle.
    PERFORM FROM ledger.request WHERE id = ANY (wanted) ORDER BY id FOR UPDATE;
    FOR one IN SELECT DISTINCT w FROM unnest(wanted) w ORDER BY w LOOP
        IF EXISTS (SELECT FROM ledger.request WHERE id = one AND state = seen_state) THEN
            answer := ledger.act(one, who, deed);
            done := done + (answer = 'changed')::integer;
            own := own + (answer = 'own')::integer;
        ELSE
            done := done + coalesce((
                SELECT c.entry @> (deed || jsonb_build_object('by', who)) FROM ledger.changes(one, 0) c ORDER BY c.id DESC LIMIT 1),
                false)::integer;
        END IF;
    END LOOP;
    RETURN jsonb_build_object('changed', done, 'own', own, 'others', cardinality(wanted) - done - own);
END
$$;
CREATE OR REPLACE FUNCTION ledger.has_seen_many(who text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(DISTINCT coalesce(r.request::text, r.id::text)) >= 500 FROM ledger.record r
    WHERE r.entry::jsonb ->> 'act' = 'look' AND r.entry::jsonb ->> 'by' = who AND r.at > greatest(now() - interval '1 hour', (
        SELECT max(p.at) FROM ledger.record p
        WHERE p.entry::jsonb ->> 'act' = 'permit' AND p.entry::jsonb -> 'details' ->> 'user' = who))
$$;
CREATE OR REPLACE FUNCTION desk.stopped() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(x.who ORDER BY x.who), '{}') FROM (
        SELECT r.entry::jsonb ->> 'by' AS who FROM ledger.record r
        WHERE r.entry::jsonb ->> 'act' = 'look' AND r.at > now() - interval '1 hour' GROUP BY 1 HAVING count(*) >= 500
        -- Asked once of each person, not of each of their looks.
        OFFSET 0) x
    WHERE ledger.has_seen_many(x.who)
$$;
CREATE OR REPLACE FUNCTION desk.permit(wanted text, who text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    IF wanted = who OR NOT ledger.has_seen_many(wanted) THEN
        RETURN false;
    END IF;
    PERFORM ledger.write_down(NULL, who, jsonb_build_object('act', 'permit', 'details', jsonb_build_object('user', wanted)));
    RETURN true;
END
$$;
CREATE OR REPLACE FUNCTION desk.search(hashes bytea[], who text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE found uuid[];
BEGIN
    PERFORM ledger.durably();
    IF ledger.has_seen_many(who) THEN
        RETURN NULL;
    END IF;
    found := ARRAY(
        SELECT m.request FROM ledger.mention m
        WHERE m.person = ANY (ARRAY(SELECT substring(h FOR 16) FROM unnest(search.hashes) h))
        -- Deletions that ended before there were mentions.
        UNION SELECT e.request FROM ledger.erased e WHERE e.hash = ANY (search.hashes)
        ORDER BY 1 DESC LIMIT 100);
    RETURN ledger.write_down(NULL, who, jsonb_build_object('act', 'look', 'details', jsonb_build_object('found', to_jsonb(found))));
END
$$;
CREATE OR REPLACE FUNCTION desk.found(ticket bigint, who text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (
        SELECT coalesce(jsonb_agg(x.entry ORDER BY x.at DESC), '[]')
        FROM jsonb_array_elements_text(e.entry::jsonb -> 'details' -> 'found') f (id) CROSS JOIN LATERAL (
            SELECT ledger.desk_entry(r) AS entry, r.received_at AS at FROM ledger.request r WHERE r.id = f.id::uuid
            UNION ALL SELECT ledger.ended_entry(c), c.received_at FROM ledger.closed c WHERE c.id = f.id::uuid) x)
    FROM ledger.record e
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = 'look' AND e.entry::jsonb ->> 'by' = who AND e.entry::jsonb -> 'details' ? 'found'
        AND e.at > now() - interval '1 hour'
$$;
CREATE OR REPLACE FUNCTION desk.look(wanted uuid, who text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    IF NOT EXISTS (SELECT FROM ledger.request WHERE id = wanted) THEN
        RETURN NULL;
    ELSIF ledger.has_seen_many(who) THEN
        RETURN -1;
    END IF;
    RETURN ledger.write_down(wanted, who, '{"act": "look"}');
END
$$;
CREATE OR REPLACE FUNCTION ledger.admitted(ticket bigint, deed text) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT e.request FROM ledger.record e
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = deed AND e.at > clock_timestamp() - interval '1 minute'
        AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned()
$$;
CREATE OR REPLACE FUNCTION desk.person(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, sealed bytea, message bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.sealed, m.sealed
    FROM ledger.request r LEFT JOIN ledger.message m ON m.request = r.id WHERE r.id = ledger.admitted(ticket, 'look')
$$;
CREATE OR REPLACE FUNCTION desk.fetch(wanted uuid, who text) RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN ledger.fetch(wanted) = 'changed' THEN ledger.write_down(wanted, who, '{"act": "fetch"}') END
$$;
CREATE OR REPLACE FUNCTION desk.archive(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.archive(ledger.admitted(ticket, 'fetch'))
$$;
CREATE OR REPLACE FUNCTION desk.pieces(wanted uuid, part integer, first integer, most integer) RETURNS TABLE (number integer, sealed bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.pieces(wanted, part, first, most)
$$;
CREATE OR REPLACE FUNCTION desk.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], who text)
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR number, how, request IN
        SELECT t.number, t.how, t.request FROM gateway.take_in(
            ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
            wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions) t
    LOOP
        IF how = 'new' THEN
            PERFORM ledger.write_down(request, who, '{"act": "file"}');
        END IF;
        RETURN NEXT;
    END LOOP;
END
$$;
CREATE OR REPLACE FUNCTION ledger.tallied(wanted uuid[], begins timestamptz, ends timestamptz)
RETURNS TABLE (id uuid, received timestamptz, kind text, regimes text[], answer text, reason text, grounds text[], days integer, late boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT c.id, date_trunc('hour', c.received_at, 'UTC'), c.kind, c.regimes, c.answer,
           CASE c.answer WHEN 'refused' THEN coalesce(c.decision ->> 'reason', 'other') END,
           CASE c.answer
               WHEN 'refused' THEN array_remove(ARRAY[c.decision ->> 'section'], NULL)
               WHEN 'part' THEN ARRAY(
                   SELECT g #>> '{}' FROM jsonb_path_query(c.steps, '$[*].outcome.section') g
                   UNION
                   SELECT g #>> '{}'
                   FROM jsonb_path_query(c.steps, '$[*].omissions[*].accepted ? (@.reason == "KeptKnowingly").because') g
                   ORDER BY 1)
               ELSE '{}' END,
           greatest(ceil(extract(epoch FROM c.closed_at - c.received_at) / 86400), 1)::integer,
           c.closed_at > coalesce(c.extended_to, c.answer_by)
    FROM (
        SELECT x.*, CASE
            WHEN x.decision ->> 'outcome' = 'refused' THEN 'refused'
            WHEN x.state = 'withdrawn' THEN 'withdrawn'
            WHEN x.state IN ('unreadable', 'expired') THEN 'lapsed'
            WHEN x.steps @> '[{"evidence": {"reason": "filed-anew"}}]' THEN 'again'
            WHEN x.state = 'nobody-found' THEN 'nothing'
            WHEN x.steps @? '$[*] ? (exists(@.outcome.section) || @.omissions[*].accepted.reason == "KeptKnowingly")' THEN 'part'
            ELSE 'whole' END AS answer
        FROM (
            SELECT * FROM ledger.closed q WHERE q.id = ANY (wanted)
            UNION ALL
            SELECT * FROM ledger.closed q WHERE wanted IS NULL AND q.received_at >= begins AND q.received_at < ends) x
        -- Each answer is found once, however often it is used.
        OFFSET 0) c
$$;
CREATE OR REPLACE FUNCTION desk.figures(laws text[], begins timestamptz[], ends timestamptz[]) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH
    years AS MATERIALIZED (SELECT * FROM unnest(laws, begins, ends) AS y (law, begins, ends)),
    span AS MATERIALIZED (SELECT min(y.begins) AS begins, max(y.ends) AS ends FROM years y),
    counted AS (
        SELECT t.received, t.kind, t.regimes, t.answer, t.reason, t.grounds, t.days, t.late, 1 AS n
        FROM span s CROSS JOIN LATERAL ledger.tallied(NULL, s.begins, s.ends) t
        UNION ALL
        SELECT t.* FROM ledger.tally t
        WHERE t.received >= (SELECT s.begins FROM span s) AND t.received < (SELECT s.ends FROM span s)
        UNION ALL
        SELECT date_trunc('hour', r.received_at, 'UTC'), r.kind, r.regimes, 'open', NULL, '{}', NULL, r.deadline < now(), 1
        FROM ledger.request r
        WHERE r.received_at >= (SELECT s.begins FROM span s) AND r.received_at < (SELECT s.ends FROM span s))
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(to_jsonb(x))), '[]')
    FROM (
        SELECT y.law, c.kind, c.answer, c.reason, c.grounds, c.days, c.late, sum(c.n) AS n
        FROM counted c CROSS JOIN LATERAL unnest(array_append(c.regimes, '')) AS l (law)
        JOIN years y ON y.law = l.law AND c.received >= y.begins AND c.received < y.ends
        GROUP BY 1, 2, 3, 4, 5, 6, 7) x
$$;
CREATE OR REPLACE FUNCTION ledger.registered(wanted uuid[]) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(x.entry) ORDER BY x.id), '[]') FROM (
        SELECT r.id, jsonb_build_object(
            'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'received_at', r.received_at,
            'deadline', r.deadline, 'extension_reason', r.extension_reason, 'answer', 'open', 'late', r.deadline < now(),
            'systems', (SELECT coalesce(jsonb_agg(l.target ORDER BY l.target), '[]')
                        FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
                        WHERE s.request = r.id AND s.outcome <> 'retired')) AS entry
        FROM ledger.request r WHERE r.id = ANY (wanted)
        UNION ALL
        SELECT c.id, jsonb_build_object(
            'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'received_at', c.received_at,
            'deadline', coalesce(c.extended_to, c.answer_by), 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
            'answer', t.answer, 'reason', t.reason, 'grounds', to_jsonb(t.grounds), 'days', t.days, 'late', t.late,
            'systems', jsonb_path_query_array(c.steps, '$[*] ? (@.outcome.outcome != "retired").target'))
        FROM ledger.tallied(wanted, NULL, NULL) t JOIN ledger.closed c ON c.id = t.id) x
$$;
CREATE OR REPLACE FUNCTION desk.register(begins timestamptz, ends timestamptz, after uuid, most integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH looked_at AS MATERIALIZED (
        SELECT x.* FROM (
            (SELECT r.id, r.received_at FROM ledger.request r WHERE r.id > after ORDER BY r.id LIMIT most)
            UNION ALL
            (SELECT c.id, c.received_at FROM ledger.closed c WHERE c.id > after ORDER BY c.id LIMIT most)) x
        ORDER BY x.id LIMIT most)
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'next', (SELECT l.id FROM looked_at l ORDER BY l.id OFFSET most - 1 LIMIT 1),
        'entries', ledger.registered(ARRAY(SELECT l.id FROM looked_at l WHERE l.received_at >= begins AND l.received_at < ends))))
$$;
CREATE OR REPLACE FUNCTION desk.sample(begins timestamptz, ends timestamptz, seed bigint, most integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT ledger.registered(ARRAY(
        SELECT x.id FROM (
            SELECT r.id, r.received_at FROM ledger.request r UNION ALL SELECT c.id, c.received_at FROM ledger.closed c) x
        WHERE x.received_at >= begins AND x.received_at < ends
        ORDER BY uuid_hash_extended(x.id, seed), x.id LIMIT most))
$$;
CREATE OR REPLACE FUNCTION worker.accept(revision bigint, accepted jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE changed boolean;
BEGIN
    PERFORM FROM ledger.revision r WHERE r.revision = accept.revision FOR SHARE;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    WITH said AS (
        SELECT DISTINCT ON (1, 2) one ->> 'target' AS target, left(one ->> 'omission', 500) AS omission,
               one - ARRAY['target', 'omission'] AS why
        FROM jsonb_array_elements(accept.accepted) WITH ORDINALITY AS j (one, n) ORDER BY 1, 2, n),
    gone AS (
        DELETE FROM ledger.acceptance a
        WHERE NOT EXISTS (SELECT FROM said s WHERE s.target = a.target AND s.omission = a.omission) RETURNING 1),
    come AS (
        INSERT INTO ledger.acceptance AS a (target, omission, why) SELECT * FROM said
        ON CONFLICT (target, omission) DO UPDATE SET why = excluded.why WHERE a.why <> excluded.why RETURNING 1)
    SELECT EXISTS (SELECT FROM gone) OR EXISTS (SELECT FROM come) INTO changed;
    IF changed THEN
        PERFORM ledger.list_omissions();
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION worker.survey(wanted text, region text, digest text, seen jsonb) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    IF digest IS NOT NULL AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = wanted AND t.rules = digest) THEN
        RETURN false;
    END IF;
    INSERT INTO ledger.finding AS f (target, region, findings) VALUES (wanted, survey.region, seen)
    ON CONFLICT (target, region) DO UPDATE
    SET looked_at = now(),
        findings = excluded.findings || CASE WHEN excluded.findings @> '[{"weight": "fails"}]' THEN (
            SELECT coalesce(jsonb_agg(old.one ORDER BY old.n), '[]')
            FROM jsonb_array_elements(f.findings) WITH ORDINALITY AS old (one, n)
            WHERE old.one ->> 'weight' = 'leaves-out'
              AND NOT EXISTS (SELECT FROM jsonb_array_elements(excluded.findings) AS new (one)
                              WHERE ledger.name_of(new.one) = ledger.name_of(old.one)))
            ELSE '[]' END;
    RETURN true;
END
$$;
CREATE OR REPLACE FUNCTION worker.resume(most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE freed uuid[];
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.request r WHERE r.held)
        OR EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        RETURN 0;
    END IF;
    PERFORM ledger.durably();
    SELECT array_agg(x.id) INTO freed
    FROM (SELECT r.id FROM ledger.request r WHERE r.held LIMIT most FOR UPDATE SKIP LOCKED) x;
    IF freed IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM ledger.end_whole(freed);
    RETURN cardinality(freed);
END
$$;
CREATE OR REPLACE FUNCTION worker.give_up(day date, before timestamptz, most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE unreadable uuid[];
BEGIN
    PERFORM ledger.durably();
    -- By the day of their key, which has an index: what was filed since may be much. A gateway's clock may be a day off.
    SELECT array_agg(x.id) INTO unreadable FROM (
        SELECT r.id FROM ledger.request r
        WHERE r.epoch BETWEEN coalesce(day, '-infinity') AND coalesce(day, (before AT TIME ZONE 'UTC')::date + 1)
            AND r.filed_at < before AND NOT (r.held AND r.kind = 'deletion')
        LIMIT most FOR UPDATE SKIP LOCKED) x;
    IF unreadable IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM ledger.end_requests(unreadable, 'unreadable');
    RETURN cardinality(unreadable);
END
$$;
CREATE OR REPLACE FUNCTION worker.forget(months integer, most integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    old uuid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    IF months < 1 THEN
        RAISE EXCEPTION 'records are kept for a month at least' USING ERRCODE = 'DR003';
    END IF;
    PERFORM ledger.link();
    SELECT array_agg(o.id) INTO old
    FROM unnest(ARRAY['closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired']) AS t (state) CROSS JOIN LATERAL (
        SELECT c.id FROM ledger.closed c
        WHERE c.state = t.state AND c.closed_at < now() - make_interval(months => months)
        ORDER BY c.closed_at, c.id LIMIT most
        FOR UPDATE SKIP LOCKED) o;
    IF old IS NOT NULL THEN
        INSERT INTO ledger.tally
        SELECT t.received, t.kind, t.regimes, t.answer, t.reason, t.grounds, t.days, t.late, count(*)
        FROM ledger.tallied(old, NULL, NULL) t GROUP BY 1, 2, 3, 4, 5, 6, 7, 8;
        DELETE FROM ledger.closed WHERE id = ANY (old);
        DELETE FROM ledger.mention WHERE request = ANY (old);
    END IF;
    UPDATE ledger.record e SET entry = NULL, request = NULL, signature = NULL WHERE e.id IN (
        SELECT o.id FROM ledger.record o
        WHERE o.entry IS NOT NULL AND o.number IS NOT NULL AND o.at < now() - make_interval(months => months)
            AND NOT EXISTS (SELECT FROM ledger.request r WHERE r.id = o.request)
        ORDER BY o.at LIMIT most);
    RETURN coalesce(cardinality(old), 0);
END
$$;
CREATE OR REPLACE FUNCTION observer.omissions() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'held', (SELECT count(*) FROM ledger.request r WHERE r.held),
        'findings', coalesce((SELECT jsonb_agg(jsonb_build_object('target', f.target, 'region', f.region) || x.one
                                               || CASE WHEN o.accepted IS NULL THEN '{}'
                                                       ELSE jsonb_build_object('accepted', o.accepted) END
                                               ORDER BY f.target, f.region)
            FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS x (one)
            LEFT JOIN ledger.omission o
                ON x.one ->> 'weight' = 'leaves-out' AND o.target = f.target AND o.name = ledger.name_of(x.one)
            WHERE NOT ledger.is_retired(f.target)), '[]'))
$$;
CREATE OR REPLACE FUNCTION observer.demand() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH
    -- Deadlines are counted together that are over, that come within a minute, and then those whose times left differ by a
    -- twentieth at most.
    borders AS MATERIALIZED (
        SELECT now() || array_agg(now() + make_interval(secs => 60 * power(1.05::double precision, n)) ORDER BY n) AS at
        FROM generate_series(0, 280) n),
    -- Which targets there are only workers say. What was filed since the last of them did so counts whatever the target: it may have
    -- come to the workflow since, and nobody else would tell. Numbers of requests begin with the time of their filing, in
    -- milliseconds, by the clock of a gateway.
    retired AS MATERIALIZED (
        SELECT coalesce(array_agg(l.id), '{}') AS lanes,
               (SELECT rpad(lpad(to_hex((extract(epoch FROM r.said_at - interval '1 minute') * 1000)::bigint), 12, '0'), 32, '0')::uuid
                FROM ledger.revision r) AS since
        FROM ledger.lane l WHERE ledger.is_retired(l.target)),
    counted AS MATERIALIZED (
        SELECT s.lane, width_bucket(s.deadline, (SELECT b.at FROM borders b)) AS together, min(s.deadline) AS by, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting')
            AND (s.lane <> ALL ((SELECT r.lanes FROM retired r)::integer[]) OR s.request >= (SELECT r.since FROM retired r))
        GROUP BY 1, 2),
    held AS MATERIALIZED (
        SELECT s.lane, s.worker, count(*) AS steps
        FROM ledger.step s WHERE s.state = 'leased' AND s.due_at > now() GROUP BY 1, 2),
    fresh AS (
        SELECT s.lane, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting') AND s.request >= (
            SELECT rpad(lpad(to_hex((extract(epoch FROM now() - interval '1 minute') * 1000)::bigint), 12, '0'), 32, '0')::uuid)
        GROUP BY 1),
    -- A target that moved has steps of its former regions, too; the workers of the present ones do them. More workers don't help
    -- a target that fails; they do help one that none has been at.
    lanes AS MATERIALIZED (
        SELECT l.id, l.target || CASE WHEN l.id < 0 THEN '/exports' ELSE '' END AS target, coalesce(t.regions, l.regions) AS regions,
               coalesce(l.troubled_until > now(), false) AS held_up
        FROM ledger.lane l LEFT JOIN ledger.target t ON t.name = l.target),
    due AS (
        SELECT x.target, x.regions, sum(x.steps) AS steps,
               jsonb_agg(jsonb_build_array(extract(epoch FROM x.by), x.steps) ORDER BY x.by) AS list
        FROM (SELECT l.target, l.regions, min(c.by) AS by, sum(c.steps) AS steps
              FROM lanes l JOIN counted c ON c.lane = l.id GROUP BY l.target, l.regions, c.together) x
        GROUP BY 1, 2),
    paces AS (
        SELECT p.target, sum(p.spent * f.kept) / sum(p.weight * f.kept) AS step, max(p.longest) AS longest,
               round(sum(p.fresh * ledger.faded(p.said_at, 42)))::bigint AS fresh
        FROM ledger.pace p CROSS JOIN LATERAL (SELECT ledger.faded(p.said_at, 600)) f (kept) GROUP BY 1),
    work AS (
        SELECT l.target, l.regions, bool_or(l.held_up) AS held_up, coalesce(sum(h.steps), 0) AS leased,
               coalesce(sum(f.steps), 0) AS fresh
        FROM lanes l
        LEFT JOIN (SELECT lane, sum(steps) AS steps FROM held GROUP BY 1) h ON h.lane = l.id
        LEFT JOIN fresh f ON f.lane = l.id
        GROUP BY 1, 2)
    SELECT jsonb_build_object(
        'at', extract(epoch FROM now()),
        -- A ledger that was made anew is another one.
        'ledger', (SELECT d.oid::text FROM pg_database d WHERE d.datname = current_database())
            || '-' || (SELECT extract(epoch FROM min(v.applied_at))::bigint FROM ledger.schema_version v),
        'timeline', ledger.timeline(),
        -- Counted apart from the list: an answer that lacks a part of it is known by that.
        'steps', (SELECT coalesce(sum(c.steps), 0) FROM counted c JOIN lanes l ON l.id = c.lane),
        'lanes', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'target', w.target, 'regions', to_jsonb(w.regions), 'due', coalesce(d.list, '[]'), 'leased', w.leased,
            'fresh', w.fresh + coalesce(p.fresh, 0), 'held_up', w.held_up,
            'pace', CASE WHEN p.step IS NOT NULL THEN jsonb_build_object('step', p.step, 'longest', p.longest) END))
            ORDER BY w.target, w.regions)
            FROM work w LEFT JOIN due d USING (target, regions) LEFT JOIN paces p USING (target)
            WHERE d.steps > 0 OR p.fresh > 0
                AND EXISTS (SELECT FROM ledger.target t WHERE t.name = split_part(w.target, '/', 1))), '[]'),
        'busy', coalesce((SELECT jsonb_agg(DISTINCT h.worker) FROM held h), '[]'),
        -- Places for the workers' sessions: all but those that others have and those kept for superusers. Of other roles'
        -- sessions the owner sees no more than whose they are and in which database. A database may have a limit of its own.
        'room', (SELECT greatest(0, least(
                current_setting('max_connections')::integer
                    - current_setting('superuser_reserved_connections')::integer - count(*),
                (SELECT d.datconnlimit FROM pg_database d WHERE d.datname = current_database() AND d.datconnlimit >= 0)
                    - count(*) FILTER (WHERE a.datname = current_database())))
            FROM pg_stat_activity a WHERE a.datid IS NOT NULL AND a.usesysid IS NOT NULL
                AND a.usename IS DISTINCT FROM regexp_replace(session_user, '-(observer|gateway)$', '-worker')))
$$;
CREATE OR REPLACE FUNCTION gateway.accept(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.take_in(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects,
        idempotencies, contents, epochs, wrapped_keys, sealeds, names, hashes, reviews, NULL, targets, target_regions)
$$;
CREATE OR REPLACE FUNCTION gateway.file(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[],
    targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.take_in(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects,
        idempotencies, contents, epochs, wrapped_keys, sealeds, names, hashes,
        array_fill(NULL::boolean, ARRAY[cardinality(ids)]), NULL, targets, target_regions)
$$;
CREATE OR REPLACE FUNCTION gateway.close(wanted uuid, who text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, who, '{"act": "close"}')
$$;
CREATE OR REPLACE FUNCTION gateway.conclude(wanted uuid, who text, outcome text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, who, jsonb_build_object('act', 'close', 'details', jsonb_build_object('outcome', outcome)))
$$;
CREATE OR REPLACE FUNCTION gateway.supersede(wanted uuid, who text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, who, '{"act": "supersede"}')
$$;
CREATE OR REPLACE FUNCTION gateway.approve(wanted uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, NULL, '{"act": "approve"}')
$$;
CREATE OR REPLACE FUNCTION gateway.withdraw(wanted uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, NULL, '{"act": "withdraw"}')
$$;
CREATE OR REPLACE FUNCTION gateway.retry(wanted uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, NULL, '{"act": "retry"}')
$$;
CREATE OR REPLACE FUNCTION gateway.extend(wanted uuid, extended timestamptz, reason text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.act(wanted, NULL, jsonb_build_object('act', 'extend', 'details', jsonb_build_object('to', extended, 'reason', reason)))
$$;
CREATE OR REPLACE FUNCTION worker.report(wanted text, region text, seen jsonb) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT worker.survey(wanted, region, NULL, seen)
$$;
