-- The changes from schema version 36 to version 56, as of commit ed2431e3: table changes, then all functions.
-- Never edit this file: deployed ledgers have this schema.
CREATE TABLE IF NOT EXISTS ledger.unfinished_migration (version integer PRIMARY KEY);
CREATE OR REPLACE FUNCTION ledger.timeline() RETURNS integer
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ('x' || substring(pg_walfile_name(pg_current_wal_insert_lsn()) FOR 8))::bit(32)::integer;
END
$$;
CREATE OR REPLACE FUNCTION ledger.findings_changed() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.rebuild_omissions();
    RETURN NULL;
END
$$;
ALTER TABLE ledger.request
    ADD COLUMN contradicted boolean,
    ADD COLUMN resolver_changed boolean NOT NULL DEFAULT false;
ALTER TABLE ledger.step ADD COLUMN row_keys text;
CREATE TABLE ledger.target_system (
    target text NOT NULL,
    source text NOT NULL,
    identity text NOT NULL,
    PRIMARY KEY (target, source)
);
ALTER TABLE ledger.target ADD COLUMN system_changed_at timestamptz;
ALTER TABLE ledger.suppression ADD COLUMN names text[];
CREATE TABLE ledger.identifier_name (name text PRIMARY KEY);
ALTER TABLE ledger.legal_hold ADD COLUMN resolved_at timestamptz;
UPDATE ledger.legal_hold SET resolved_at = placed_at;
CREATE INDEX legal_hold_by_lookup ON ledger.legal_hold (resolved_at) WHERE spellings IS NOT NULL;
ALTER TABLE ledger.suppression_state ADD COLUMN holds_missing_at timestamptz;
ALTER TABLE ledger.lane RENAME TO queue;
ALTER TABLE ledger.piece RENAME TO export_chunk;
ALTER TABLE ledger.mention RENAME TO subject_index;
ALTER TABLE ledger.record RENAME TO audit_entry;
ALTER TABLE ledger.tally RENAME TO purged_count;
ALTER TABLE ledger.pace RENAME TO service_time;
ALTER TABLE ledger.lane_id_seq RENAME TO queue_id_seq;
ALTER INDEX ledger.pace_pkey RENAME TO service_time_pkey;
ALTER TABLE ledger.queue RENAME trouble TO failure;
ALTER TABLE ledger.queue RENAME troubled_until TO failure_expires_at;
ALTER TABLE ledger.step RENAME lane TO queue;
ALTER TABLE ledger.export_chunk RENAME lane TO queue;
ALTER TABLE ledger.export_chunk RENAME sealed TO ciphertext;
ALTER TABLE ledger.request RENAME sealed TO ciphertext;
ALTER TABLE ledger.request RENAME filed_at TO submitted_at;
ALTER TABLE ledger.request RENAME held TO blocked_by_omission;
ALTER TABLE ledger.request RENAME reviewed TO review_if_no_match;
ALTER TABLE ledger.closed RENAME filed_at TO submitted_at;
ALTER TABLE ledger.message RENAME sealed TO ciphertext;
ALTER TABLE ledger.contact RENAME sealed TO ciphertext;
ALTER TABLE ledger.subject_index RENAME person TO search_hash;
ALTER TABLE ledger.target RENAME lane TO queue;
ALTER TABLE ledger.target RENAME ruled_at TO rules_changed_at;
ALTER TABLE ledger.revision RENAME one TO singleton;
ALTER TABLE ledger.revision RENAME said_at TO reported_at;
ALTER TABLE ledger.service_time RENAME said_at TO reported_at;
ALTER TABLE ledger.finding RENAME looked_at TO scanned_at;
ALTER TABLE ledger.acceptance RENAME why TO justification;
CREATE TYPE shared.target AS (name text, regions text[], operations text[], purposes text[]);
CREATE TYPE shared.submission AS (
    id uuid, kind text, regimes text[], channel text, needs_approval boolean, self_approvable boolean, review_if_no_match boolean,
    received_at timestamptz, acknowledge_by timestamptz, answer_by timestamptz, subject_hash bytea, idempotency_hash bytea, content_hash bytea,
    key_epoch date, wrapped_key bytea, ciphertext bytea, message bytea,
    names text[], exact_hashes bytea,
    search_hashes bytea[], folded_hashes bytea[], options jsonb);
CREATE TYPE worker.step_result AS (
    request uuid, queue integer, lease uuid, status text, delay_seconds double precision, reason text, detail text,
    outcome text, until timestamptz, section text, evidence jsonb, rules_digest text);
CREATE TABLE ledger.sent_letter (
    request uuid NOT NULL,
    audit_entry bigint NOT NULL,
    language text NOT NULL,
    body text NOT NULL,
    PRIMARY KEY (request, audit_entry)
);
ALTER TABLE ledger.closed ADD outcome_key bytea;
ALTER TABLE ledger.purged_count ADD outcome_inputs jsonb, ALTER answer DROP NOT NULL, ALTER grounds DROP NOT NULL;
CREATE TABLE ledger.closed_case (
    id uuid PRIMARY KEY,
    expires_at timestamptz NOT NULL DEFAULT now() + interval '4320 hours',
    epoch date NOT NULL,
    wrapped_key bytea NOT NULL,
    wrapped_at timestamptz NOT NULL,
    spellings bytea,
    notes bytea[],
    explanation bytea
);
CREATE INDEX closed_case_by_epoch ON ledger.closed_case (epoch);
CREATE INDEX closed_case_by_expiry ON ledger.closed_case (expires_at);
ALTER TABLE ledger.legal_hold ADD awaits_decision boolean;
CREATE INDEX legal_hold_undecided ON ledger.legal_hold (released_at) WHERE awaits_decision;
ALTER TABLE ledger.target ADD COLUMN rules_before_49 text;
UPDATE ledger.target SET rules_before_49 = rules;
CREATE TABLE ledger.content_scan (
    target text PRIMARY KEY,
    requested boolean NOT NULL DEFAULT false,
    started_at timestamptz,
    rules text,
    lease uuid,
    lease_until timestamptz,
    progress jsonb,
    checkpoint bytea,
    error text,
    finished_at timestamptz,
    result jsonb
);
CREATE TABLE ledger.scan_finding (
    target text NOT NULL REFERENCES ledger.content_scan ON DELETE CASCADE,
    kind text NOT NULL,
    table_name text NOT NULL,
    column_name text NOT NULL,
    row_count bigint NOT NULL,
    requests uuid[] NOT NULL,
    fingerprint bigint NOT NULL,
    row_keys bytea NOT NULL,
    dismissed_by text,
    PRIMARY KEY (target, kind, table_name, column_name)
);
CREATE TABLE ledger.data_map (
    target text PRIMARY KEY REFERENCES ledger.target ON DELETE CASCADE,
    tables jsonb NOT NULL
);
ALTER TABLE ledger.step ADD excluded_items bigint[];
ALTER TABLE ledger.notice ADD language text, DROP CONSTRAINT notice_letter_check,
    ADD CONSTRAINT notice_letter_check CHECK (letter IN ('receipt', 'extension', 'release', 'answer')) NOT VALID;
CREATE TABLE ledger.verification (
    token_hash bytea PRIMARY KEY,
    purpose text NOT NULL CHECK (purpose IN ('submit', 'export', 'opt-out')),
    created_at timestamptz NOT NULL DEFAULT now(),
    mailbox_hash bytea,
    request uuid,
    code_hash bytea,
    ciphertext bytea,
    attempts smallint NOT NULL DEFAULT 0,
    verified_at timestamptz,
    due_at timestamptz,
    deferred boolean NOT NULL DEFAULT false,
    CHECK ((request IS NOT NULL) = (purpose = 'export'))
);
CREATE INDEX verification_by_time ON ledger.verification (purpose, created_at);
CREATE INDEX verification_by_mailbox ON ledger.verification (mailbox_hash, created_at);
CREATE INDEX verification_by_due ON ledger.verification (due_at) WHERE due_at IS NOT NULL;
CREATE INDEX verification_encrypted ON ledger.verification (created_at) WHERE ciphertext IS NOT NULL;
ALTER TABLE ledger.notice ADD portal_url text;
CREATE INDEX closed_without_outcome_key ON ledger.closed (closed_at) WHERE outcome_key IS NULL;
CREATE INDEX step_awaiting_held_rows ON ledger.step (deadline) WHERE state = 'waiting' AND last_failure = 'legal-hold';
DO $$
BEGIN
    EXECUTE (SELECT coalesce('DROP FUNCTION ' || string_agg(p.oid::regprocedure::text, ', '), '')
        FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
        WHERE n.nspname IN ('ledger', 'gateway', 'worker', 'observer', 'desk', 'staff', 'shared')
            AND (n.nspname, p.proname) <> ('shared', 'version') AND NOT EXISTS (
                SELECT FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = p.oid AND d.deptype = 'n'
                    AND d.classid <> d.refclassid));
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_erasure_queue(queue_id integer) RETURNS boolean IMMUTABLE RETURN queue_id > 0;
CREATE OR REPLACE FUNCTION ledger.ensure_queues(targets shared.target[]) RETURNS integer[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE queues integer[];
BEGIN
    LOOP
        SELECT array_agg(q.id ORDER BY t.ordinality) INTO queues FROM unnest(targets) WITH ORDINALITY t
        LEFT JOIN ledger.queue q ON q.target = t.name AND q.regions = t.regions AND q.operation = 'erase';
        EXIT WHEN array_position(queues, NULL) IS NULL;
        INSERT INTO ledger.queue (target, regions, manual) SELECT t.name, t.regions, t.regions = '{}' FROM unnest(targets) t ORDER BY 1, 2
        ON CONFLICT DO NOTHING;
        PERFORM ledger.ensure_operation_queue(q.id, 'export') FROM ledger.queue q WHERE q.operation = 'erase' ORDER BY q.id;
    END LOOP;
    RETURN queues;
END
$$;
CREATE OR REPLACE FUNCTION ledger.ensure_operation_queue(erasure_queue integer, queue_operation text) RETURNS integer
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    sibling ledger.queue;
    queue_id integer := CASE queue_operation WHEN 'erase' THEN erasure_queue END;
BEGIN
    WHILE queue_id IS NULL LOOP
        SELECT * INTO STRICT sibling FROM ledger.queue q WHERE q.id = erasure_queue;
        SELECT q.id INTO queue_id FROM ledger.queue q
        WHERE q.target = sibling.target AND q.regions = sibling.regions AND q.operation = queue_operation;
        IF NOT FOUND THEN
            INSERT INTO ledger.queue (id, target, regions, operation, manual) OVERRIDING SYSTEM VALUE
            VALUES (-nextval('ledger.queue_id_seq'), sibling.target, sibling.regions, queue_operation, sibling.manual)
            ON CONFLICT DO NOTHING;
        END IF;
    END LOOP;
    RETURN queue_id;
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_retired_queue(q ledger.queue) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.target)
        AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = q.target AND q.operation = ANY (t.operations))
$$;
CREATE OR REPLACE FUNCTION ledger.queue_blocker(q ledger.queue) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE
        WHEN q.manual THEN CASE WHEN q.operation = 'erase' THEN ledger.hold_suspension(q.target, min_age => '1 minute') END
        WHEN q.failure_expires_at > now() THEN jsonb_build_object('reason', q.failure, 'detail', q.detail)
        WHEN EXISTS (SELECT FROM ledger.target t WHERE t.name = q.target AND t.since < now() - interval '5 minutes')
            AND NOT EXISTS (SELECT FROM ledger.finding f
                            WHERE f.target = q.target AND f.scanned_at > now() - interval '5 minutes')
        THEN jsonb_build_object('reason', 'no-worker', 'detail',
            'no worker has checked this target for five minutes; verify that the workflow''s workers are running in the target''s regions')
        END
$$;
CREATE OR REPLACE FUNCTION worker.report_target_health(target_name text, region text, reason text, message text, seconds double precision) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    UPDATE ledger.queue q
    SET failure = reason, detail = CASE WHEN reason IS NOT NULL THEN left(message, 500) END,
        failure_expires_at = CASE WHEN reason IS NOT NULL THEN now() + make_interval(secs => seconds) END
    WHERE q.target = target_name AND (reason IS NOT NULL OR q.failure IS NOT NULL)
        AND (q.regions @> ARRAY[region]
             OR EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.regions @> ARRAY[region]));
END
$$;
CREATE OR REPLACE FUNCTION worker.retry_failed_steps(target_name text, max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE picked tid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    SELECT array_agg(failed.ctid) INTO picked FROM (
        SELECT s.ctid FROM ledger.queue q JOIN ledger.step s ON s.queue = q.id
        WHERE q.target = target_name AND s.state = 'waiting' AND NOT s.settling LIMIT max_rows FOR UPDATE OF s SKIP LOCKED) failed;
    UPDATE ledger.step s SET state = 'ready', due_at = NULL WHERE s.ctid = ANY (picked);
    RETURN coalesce(cardinality(picked), 0);
END
$$;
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
    result := CASE action ->> 'act'
        WHEN 'approve' THEN CASE WHEN ledger.needs_second_approver(request_id, actor) THEN 'own' ELSE ledger.approve(request_id) END
        WHEN 'refuse' THEN ledger.refuse(request_id, actor, details ->> 'reason', details ->> 'section', (details ->> 'explanation')::bytea)
        WHEN 'withdraw' THEN ledger.withdraw(request_id, refusal => NULL)
        WHEN 'extend' THEN ledger.extend_deadline(request_id, (details ->> 'to')::timestamptz, details ->> 'reason')
        WHEN 'announce-extension' THEN ledger.queue_extension_notice(request_id, (details ->> 'to')::timestamptz, details ->> 'reason')
        WHEN 'retry' THEN ledger.retry(request_id)
        WHEN 'close' THEN ledger.close_manually(request_id, actor, details ->> 'outcome')
        WHEN 'supersede' THEN ledger.supersede(request_id, actor)
        WHEN 'fetch' THEN ledger.check_download(request_id)
        WHEN 'exclude' THEN ledger.exclude_items(request_id, details)
        WHEN 'release' THEN ledger.release_export(request_id)
        WHEN 'revoke-release' THEN ledger.revoke_release(request_id)
        WHEN 'bounce' THEN ledger.record_bounce(request_id, details ->> 'letter')
        WHEN 'letter' THEN CASE details ->> 'letter' WHEN 'release' THEN 'too-late' ELSE ledger.record_letter(request_id, details ->> 'letter') END
    END;
    IF result IS NULL THEN
        RAISE EXCEPTION 'unknown action for a request' USING ERRCODE = 'DR007';
    ELSIF result = 'changed' THEN
        PERFORM ledger.append_audit_entry(request_id, actor, action #- '{details,explanation}');
        PERFORM ledger.cancel_notice(request_id, action);
    END IF;
    RETURN result;
END
$$;
CREATE OR REPLACE FUNCTION gateway.act(request_id uuid, actor text, action jsonb) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor, action)
$$;
CREATE OR REPLACE FUNCTION gateway.act_tracked(request_id uuid, actor text, action jsonb) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
    SELECT ledger.apply_action(request_id, actor, action)
$$;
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
    INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
    SELECT state INTO current_state FROM ledger.request WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        SELECT state INTO current_state FROM ledger.closed WHERE id = request_id;
    END IF;
    SELECT jsonb_agg(c.entry ORDER BY c.id) INTO later_changes FROM ledger.request_changes(request_id, seen_entry) c;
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
CREATE OR REPLACE FUNCTION desk.act_in_bulk(request_ids uuid[], actor text, action jsonb, seen_state text) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    request_id uuid;
    result text;
    changed_count integer := 0;
    own_count integer := 0;
BEGIN
    PERFORM ledger.require_quorum_commit();
    INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING;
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
CREATE OR REPLACE FUNCTION ledger.needs_second_approver(request_id uuid, actor text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.request WHERE id = request_id AND state = 'awaiting-approval')
        AND EXISTS (SELECT FROM ledger.audit_entry e
                    WHERE e.request = request_id AND e.entry::jsonb @> jsonb_build_object('act', 'file', 'by', actor)
                        AND NOT e.entry::jsonb @> '{"details": {"selfApproval": true}}')
$$;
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
    UPDATE ledger.request r SET state = CASE WHEN ledger.is_executable(r) THEN 'open' ELSE 'in-review' END WHERE r.id = request_id;
    PERFORM ledger.suppress_opt_outs(ARRAY[request_id]);
    PERFORM ledger.advance_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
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
    PERFORM FROM ledger.step WHERE request = request_id ORDER BY queue FOR UPDATE;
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
    UPDATE ledger.step s
    SET last_failure = 'failover', detail = 'a worker may have erased data just before the ledger failed over: check the target'
    WHERE s.request = request_id AND s.state = 'ready' AND s.attempts = 0 AND ledger.erasure_evidence(s) IS NOT NULL;
    UPDATE ledger.step
    SET state = 'ready', outcome = NULL, until = NULL, section = NULL, evidence = NULL, finished_at = NULL,
        lease = NULL, worker = NULL, due_at = NULL
    WHERE request = request_id AND state IN ('done', 'leased');
    DELETE FROM ledger.step WHERE request = request_id AND refusal IS NOT NULL AND ledger.is_manual_kind(request_kind);
    PERFORM ledger.close_requests(ARRAY[request_id], CASE WHEN refusal IS NULL THEN 'withdrawn'
                                                    WHEN ledger.is_manual_kind(request_kind) THEN 'closed' ELSE 'refused' END);
    UPDATE ledger.closed SET decision = refusal WHERE id = request_id AND refusal IS NOT NULL;
    PERFORM ledger.lift_suppression(request_id, lifted => NULL, search_hashes => NULL);  -- Null means all.
    RETURN 'changed';
END
$$;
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
CREATE OR REPLACE FUNCTION ledger.retry(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    current_state text;
    executable boolean;
    was_blocked boolean;
    resolves_again boolean;
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT r.state, ledger.is_executable(r), r.blocked_by_omission INTO current_state, executable, was_blocked
    FROM ledger.request r WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'too-late' ELSE 'unknown' END;
    ELSIF ledger.has_pending_step(request_id, 'resolve') THEN
        NULL;
    ELSIF current_state = 'awaiting-approval' OR NOT executable THEN
        RETURN 'too-late';
    ELSIF current_state = 'in-review' THEN
        UPDATE ledger.request SET state = 'open', blocked_by_omission = false WHERE id = request_id;
        resolves_again := ledger.repeat_lookup(request_id);
        UPDATE ledger.step s
        SET erasure = CASE WHEN ledger.is_erasure_queue(s.queue) AND (s.outcome = 'retired' OR was_blocked) AND s.evidence ? 'erased'
                           THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at'] END,
            state = CASE q.operation WHEN 'resolve' THEN 'ready' ELSE 'parked' END,
            deadline = r.deadline, failures = 0, last_failure = NULL, detail = NULL, outcome = NULL,
            until = NULL, section = NULL, evidence = NULL, finished_at = NULL, rules = NULL, timeline = ledger.timeline()
        FROM ledger.request r, ledger.queue q WHERE r.id = request_id AND s.request = request_id AND q.id = s.queue
            AND CASE WHEN q.operation = 'resolve' OR s.evidence ->> 'reason' = 'unresolved' THEN resolves_again
                     ELSE s.outcome NOT IN ('retired', 'excepted', 'attested') OR s.evidence ->> 'reason' = 'filed-anew' END;
        PERFORM ledger.advance_requests(ARRAY[request_id]);
        RETURN 'changed';
    END IF;
    UPDATE ledger.step SET state = 'ready', due_at = NULL WHERE request = request_id AND state = 'waiting' AND NOT settling;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'already' END;
END
$$;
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
        IF outcome IS NULL OR outcome <> 'done' AND is_partly_applied OR outcome = 'nobody-found' AND has_account
            OR outcome <> 'refused' AND ledger.has_pending_step(request_id, 'resolve') THEN
            RETURN 'too-late';
        ELSIF (outcome = 'done' OR outcome = 'nobody-found' AND request_kind = 'opt-out') AND (
            ledger.has_pending_step(request_id, ledger.operation_of(request_kind))
            OR EXISTS (SELECT FROM ledger.target t WHERE ledger.is_step_missing(request_id, t)))
        THEN
            UPDATE ledger.request r SET state = 'open' WHERE r.id = request_id AND ledger.is_executable(r);
            PERFORM ledger.advance_requests(ARRAY[request_id]);
            RETURN 'too-late';
        END IF;
        SELECT ledger.manual_work(r) INTO manual_work FROM ledger.request r WHERE r.id = request_id AND outcome <> 'refused';
        DELETE FROM ledger.step s WHERE s.request = request_id AND s.state <> 'done';
        PERFORM ledger.suppress_opt_outs(ARRAY[request_id]);
        final_state := CASE WHEN outcome = 'nobody-found' THEN 'nobody-found' ELSE 'closed' END;
    ELSIF EXISTS (SELECT FROM ledger.target t WHERE ledger.is_step_missing(request_id, t)) THEN
        UPDATE ledger.request SET state = 'open', blocked_by_omission = false WHERE id = request_id;
        PERFORM ledger.add_missing_steps(ARRAY[request_id]);
        RETURN 'too-late';
    ELSIF EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        RETURN 'too-late';
    ELSIF was_blocked THEN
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
        responded_at = coalesce(responded_at, CASE WHEN current_state = 'ready' AND EXISTS (
            SELECT FROM ledger.audit_entry e WHERE e.request = request_id AND e.entry::jsonb ->> 'act' IN ('fetch', 'download')) THEN now() END)
    WHERE id = request_id;
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.supersede(request_id uuid, actor text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    failing_queues integer[];
    closed_steps jsonb;
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request WHERE id = request_id FOR UPDATE;
    IF NOT FOUND THEN
        SELECT steps INTO closed_steps FROM ledger.closed WHERE id = request_id;
        RETURN CASE WHEN closed_steps IS NULL THEN 'unknown' WHEN closed_steps @> '[{"evidence": {"reason": "filed-anew"}}]' THEN 'already'
                    ELSE 'too-late' END;
    END IF;
    SELECT array_agg(s.queue) INTO failing_queues FROM ledger.step s
    WHERE s.request = request_id AND s.state IN ('ready', 'leased', 'waiting') AND s.last_failure = 'identifier' AND NOT s.settling;
    IF failing_queues IS NULL THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.evidence ->> 'reason' = 'filed-anew')
                    THEN 'already' ELSE 'too-late' END;
    END IF;
    PERFORM ledger.retire_steps(ARRAY[request_id], failing_queues, reason => 'filed-anew', actor => actor);
    PERFORM ledger.unpark_steps(ARRAY[request_id]);
    PERFORM ledger.complete_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION staff.has_any_identifier(request_id uuid, search_hashes bytea[]) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.subject_index i WHERE i.request = request_id AND i.search_hash = ANY (search_hashes))
$$;
CREATE OR REPLACE FUNCTION ledger.record_appeal(request_id uuid, original_id uuid) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.appeal (request, original, original_deciders)
    VALUES (request_id, original_id, array_remove(ARRAY(
        SELECT c.decision ->> 'by' FROM ledger.closed c WHERE c.id = original_id
        UNION
        SELECT e.entry ->> 'by' FROM ledger.request_changes(original_id, after_entry => 0) e WHERE e.entry ->> 'act' = 'except'), NULL));
    SELECT ledger.append_audit_entry(original_id, e.entry ->> 'by',
        jsonb_build_object('act', 'appeal', 'details', jsonb_build_object('appeal', request_id)))
    FROM ledger.request_changes(request_id, after_entry => 0) e WHERE e.entry ->> 'act' = 'file'
$$;
CREATE OR REPLACE FUNCTION ledger.reviews_own_decision(request_id uuid, actor text, action jsonb) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM ledger.appeal a WHERE a.request = request_id AND actor = ANY (a.original_deciders)
            AND (action ->> 'act' IN ('approve', 'refuse', 'except')
                 OR action #>> '{details,outcome}' = 'refused'))
$$;
CREATE OR REPLACE FUNCTION ledger.appeal_view(request_id uuid) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN coalesce(
        (SELECT to_jsonb(a) - 'request' FROM ledger.appeal a WHERE a.request = request_id),
        (SELECT jsonb_build_object('appealed_in', max(a.request::text) FILTER (WHERE abandoned.id IS NULL), 'abandoned', count(abandoned.id))
         FROM ledger.appeal a
         LEFT JOIN ledger.closed abandoned ON abandoned.id = ANY (ARRAY[a.request])
             AND abandoned.state IN ('withdrawn', 'unreadable') AND abandoned.decision IS NULL
         WHERE a.original = request_id HAVING count(*) > 0));
END
$$;
CREATE OR REPLACE FUNCTION ledger.append_audit_entry(request_id uuid, actor text, action jsonb) RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
    INSERT INTO ledger.audit_entry (request, entry)
    VALUES (request_id, jsonb_strip_nulls(action || jsonb_build_object(
        'at', clock_timestamp(), 'by', actor, 'request', request_id, 'cluster', ledger.client_cluster()))::text)
    RETURNING id
$$;
CREATE OR REPLACE FUNCTION ledger.request_changes(request_id uuid, after_entry bigint) RETURNS TABLE (id bigint, entry jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT e.id, e.entry::jsonb FROM ledger.audit_entry e
    WHERE e.request = request_id AND e.id > after_entry
        AND e.entry::jsonb ->> 'act' NOT IN ('assign', 'note', 'review', 'fetch', 'download', 'finish-download', 'look')
        AND e.entry::jsonb ->> 'by' IS DISTINCT FROM 'Domicile'
$$;
CREATE OR REPLACE FUNCTION ledger.canonical_time(instant timestamptz) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_char(instant AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')
$$;
CREATE OR REPLACE FUNCTION ledger.extend_audit_chain() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    head ledger.audit_entry;
    next_entry ledger.audit_entry;
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.audit_entry e WHERE e.number IS NULL) THEN
        RETURN;
    END IF;
    PERFORM pg_advisory_xact_lock(hashtext('ledger.extend_audit_chain'));
    SELECT e.* INTO head FROM ledger.audit_entry e WHERE e.number IS NOT NULL ORDER BY e.number DESC LIMIT 1;
    head.number := coalesce(head.number, 0);
    head.hash := coalesce(head.hash, decode(repeat('00', 32), 'hex'));
    FOR next_entry IN SELECT e.* FROM ledger.audit_entry e WHERE e.number IS NULL ORDER BY e.id LIMIT 10000 LOOP
        next_entry.number := head.number + 1;
        next_entry.digest := sha256(convert_to(next_entry.entry, 'UTF8'));
        next_entry.hash := sha256(convert_to(concat_ws(' ', encode(head.hash, 'hex'), ledger.canonical_time(next_entry.at), encode(next_entry.digest, 'hex')),
                                        'UTF8'));
        UPDATE ledger.audit_entry e SET number = next_entry.number, digest = next_entry.digest, hash = next_entry.hash WHERE e.id = next_entry.id;
        head := next_entry;
    END LOOP;
END
$$;
CREATE OR REPLACE FUNCTION observer.head(signed_number bigint) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE newest jsonb;
BEGIN
    PERFORM ledger.extend_audit_chain();
    SELECT jsonb_build_object('number', e.number, 'hash', encode(e.hash, 'hex')) INTO newest
    FROM ledger.audit_entry e WHERE e.number IS NOT NULL ORDER BY e.number DESC LIMIT 1;
    IF (newest ->> 'number')::bigint <> signed_number THEN
        PERFORM ledger.require_quorum_commit();
    END IF;
    RETURN jsonb_strip_nulls(jsonb_build_object('newest', newest, 'signed', (
        SELECT jsonb_build_object('hash', encode(e.hash, 'hex'), 'signature', e.signature, 'signatures', e.signatures)
        FROM ledger.audit_entry e WHERE e.number = head.signed_number)));
END
$$;
CREATE OR REPLACE FUNCTION observer.sign(entry_number bigint, new_signature jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.audit_entry e SET signature = new_signature WHERE e.number = entry_number AND session_user LIKE '%-observer';
END
$$;
CREATE OR REPLACE FUNCTION observer.sign_for_cluster(entry_number bigint, new_signature jsonb, cluster_name text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.audit_entry e SET signatures = coalesce(e.signatures, '{}') || jsonb_build_object(cluster_name, new_signature)
    WHERE e.number = entry_number;
END
$$;
CREATE OR REPLACE FUNCTION ledger.audit_entries(after_number bigint, max_rows integer) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.extend_audit_chain();
    RETURN (
        SELECT coalesce(jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'number', page.number, 'at', ledger.canonical_time(page.at), 'digest', encode(page.digest, 'hex'), 'hash', encode(page.hash, 'hex'),
            'text', page.entry, 'signature', page.signature, 'signatures', page.signatures)) ORDER BY page.number), '[]')
        FROM (SELECT * FROM ledger.audit_entry e WHERE e.number > after_number ORDER BY e.number LIMIT max_rows) page);
END
$$;
CREATE OR REPLACE FUNCTION gateway.audit_page(after_number bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'entries', ledger.audit_entries(after_number, max_rows),
        'has_cluster_signatures', (SELECT max(e.number) FROM ledger.audit_entry e WHERE e.signatures IS NOT NULL) IS NOT NULL)
$$;
CREATE OR REPLACE FUNCTION desk.audit_page(after_number bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.audit_page(after_number, max_rows)
$$;
CREATE OR REPLACE FUNCTION staff.assign(request_id uuid, actor text, new_assignee text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE rejection text := ledger.lock_open_request(request_id);
BEGIN
    UPDATE ledger.request SET assignee = new_assignee WHERE id = request_id AND assignee IS DISTINCT FROM new_assignee;
    IF NOT FOUND THEN
        RETURN coalesce(rejection, 'already');
    END IF;
    PERFORM ledger.append_audit_entry(request_id, actor,
        jsonb_build_object('act', 'assign', 'details', jsonb_build_object('assignee', new_assignee)));
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION staff.request_key(request_id uuid) RETURNS TABLE (epoch date, wrapped_key bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key FROM ledger.request r WHERE r.id = request_id
    UNION ALL
    SELECT NULL, NULL FROM ledger.closed c WHERE c.id = request_id
$$;
CREATE OR REPLACE FUNCTION staff.add_note(request_id uuid, actor text, encrypted_note bytea, note_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE rejection text := ledger.lock_open_request(request_id);
BEGIN
    rejection := coalesce(rejection, (
        SELECT CASE WHEN r.last_note_hash = note_hash OR encrypted_note = ANY (r.notes) THEN 'already'
                    WHEN cardinality(r.notes) >= 100 THEN 'too-many-notes' END
        FROM ledger.request r WHERE r.id = request_id));
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;
    UPDATE ledger.request SET notes = array_append(notes, encrypted_note), last_note_hash = note_hash WHERE id = request_id;
    PERFORM ledger.append_audit_entry(request_id, actor, '{"act": "note"}');
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.correction_blocker(r ledger.request) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN r.kind <> 'correction' THEN 'not-a-correction'
                WHEN r.state = 'awaiting-approval' THEN 'not-approved'
                WHEN NOT ledger.has_pending_step(r.id, 'correct') AND ledger.required_targets(r.id) = '{}' THEN 'no-targets' END;
END
$$;
CREATE OR REPLACE FUNCTION staff.enter_correction(request_id uuid, actor text, encrypted_values bytea, values_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rejection text := ledger.lock_open_request(request_id);
    correction_queues integer[] := ARRAY(SELECT q.id FROM ledger.queue q WHERE q.operation = 'correct');
BEGIN
    PERFORM FROM ledger.step s WHERE s.request = request_id ORDER BY s.queue FOR UPDATE;
    rejection := coalesce(rejection, (
        SELECT CASE WHEN r.correction_hash = values_hash THEN 'already'
                    WHEN EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.queue = ANY (correction_queues)
                                     AND s.lease IS NOT NULL AND s.due_at > now()) THEN 'in-progress'
                    ELSE ledger.correction_blocker(r) END
        FROM ledger.request r WHERE r.id = request_id));
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;
    UPDATE ledger.request SET correction = encrypted_values, correction_hash = values_hash, state = 'open' WHERE id = request_id;
    UPDATE ledger.step s
    SET state = 'parked', deadline = r.deadline, due_at = NULL, lease = NULL, worker = NULL, failures = 0, last_failure = NULL,
        detail = NULL, outcome = NULL, evidence = NULL, finished_at = NULL, rules = NULL
    FROM ledger.request r
    WHERE r.id = request_id AND s.request = request_id AND s.queue = ANY (correction_queues)
        AND (s.outcome IS NULL OR s.outcome IN ('applied', 'attested'));
    PERFORM ledger.append_audit_entry(request_id, actor, '{"act": "correct"}');
    PERFORM ledger.advance_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.has_excepted_erasure(h ledger.legal_hold) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT EXISTS (
        SELECT FROM unnest(ledger.matching_requests(h.hashes)) matching (id) CROSS JOIN gateway.view(matching.id) request_view
        WHERE CASE WHEN request_view IS NULL THEN (SELECT true FROM ledger.partial_erasure e WHERE e.request = matching.id LIMIT 1)
                   ELSE EXISTS (SELECT FROM jsonb_array_elements(request_view -> 'steps') step
                                WHERE step -> 'evidence' ? 'exception' AND step ->> 'target' <> ALL (h.excluded_targets)) END)
$$;
CREATE OR REPLACE FUNCTION staff.decide_retention(hold_id uuid, actor text, decision text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    locked_hold ledger.legal_hold;
    request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT * INTO locked_hold FROM ledger.legal_hold h WHERE h.id = hold_id FOR UPDATE;
    IF locked_hold.awaits_decision IS NOT TRUE THEN
        RETURN CASE WHEN NOT FOUND THEN 'unknown' WHEN locked_hold.awaits_decision IS NULL THEN 'nothing-retained' ELSE 'already' END;
    END IF;
    request_ids := ledger.matching_requests(locked_hold.hashes);
    IF decision <> 'keep' AND NOT EXISTS (
        SELECT FROM (SELECT r.kind, r.state, r.submitted_at FROM ledger.request r WHERE r.id = ANY (request_ids)
                     UNION ALL
                     SELECT c.kind, c.state, c.submitted_at FROM ledger.closed c WHERE c.id = ANY (request_ids) OFFSET 0) matching
        WHERE matching.kind = 'deletion' AND matching.state NOT IN ('withdrawn', 'unreadable') AND matching.submitted_at > locked_hold.released_at) THEN
        RETURN 'not-resubmitted';
    END IF;
    UPDATE ledger.legal_hold h SET awaits_decision = false WHERE h.id = hold_id;
    DELETE FROM ledger.closed_case kept WHERE kept.id = hold_id;
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object(
        'act', 'decide-retention', 'details', jsonb_build_object('hold', hold_id, 'decision', decision)));
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.identifiers_of_hold(hold_id uuid) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings FROM ledger.legal_hold h WHERE h.id = hold_id AND h.spellings IS NOT NULL
    UNION ALL
    SELECT kept.id, kept.epoch, kept.wrapped_key, kept.spellings FROM ledger.closed_case kept WHERE kept.id = hold_id AND kept.spellings IS NOT NULL AND kept.expires_at > now()
$$;
CREATE OR REPLACE FUNCTION ledger.keep_notes(request_id uuid, encrypted_explanation bytea) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.closed_case (id, epoch, wrapped_key, wrapped_at, notes, explanation)
    SELECT r.id, r.epoch, r.wrapped_key, coalesce(r.rewrapped_at, r.submitted_at), r.notes, encrypted_explanation
    FROM ledger.request r WHERE r.id = request_id AND (r.notes <> '{}' OR encrypted_explanation IS NOT NULL)
$$;
CREATE OR REPLACE FUNCTION ledger.has_kept_notes(request_id uuid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.closed_case kept WHERE kept.id = request_id AND kept.spellings IS NULL AND kept.expires_at > now())
$$;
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
    unmatched uuid[];
    in_review uuid[];
BEGIN
    SELECT array_agg(steps.request) FILTER (WHERE v.verdict = 'late'), array_agg(steps.request) FILTER (WHERE v.verdict = 'matched'),
           array_agg(steps.request) FILTER (WHERE v.verdict = 'exported'), array_agg(steps.request) FILTER (WHERE v.verdict = 'unmatched'),
           array_agg(steps.request) FILTER (WHERE v.verdict = 'applied'), array_agg(steps.request) FILTER (WHERE v.verdict = 'unapplied')
    INTO outdated, matched, exported, unmatched, applied, unapplied
    FROM (SELECT s.request, coalesce(array_agg(q.target) FILTER (WHERE ledger.is_step_current(s, t)), '{}') AS covered_targets,
                 bool_or(CASE WHEN s.outcome = 'attested' THEN s.evidence @> '{"found": true}' OR s.evidence ? 'erased'
                              WHEN s.outcome <> 'retired' THEN s.evidence -> 'found' IS DISTINCT FROM 'false'
                              ELSE s.evidence @> '{"found": true}' OR NOT s.evidence @> '{"found": false}'
                                   AND jsonb_path_exists(s.evidence, '$.erased[*] ? (!exists(@.unanswered))') END) AS found,
                 CASE WHEN bool_and(s.outcome = 'retired')
                      THEN array_agg(s.evidence ->> 'reason') FILTER (WHERE s.outcome = 'retired') END AS retirement_reasons,
                 bool_or(s.outcome = 'retired' AND s.evidence ->> 'reason' = 'filed-anew') AS is_resubmitted,
                 bool_or(s.outcome IN ('exported', 'attested')) AS has_export
          FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue LEFT JOIN ledger.target t ON t.name = q.target
          WHERE s.request = ANY (request_ids) AND (q.operation <> 'resolve' OR s.state <> 'done')
          GROUP BY s.request HAVING bool_and(s.state = 'done')) steps
    CROSS JOIN LATERAL (
        SELECT CASE
            WHEN r.state IN ('in-review', 'ready') AND NOT r.blocked_by_omission THEN NULL
            WHEN NOT steps.covered_targets @> CASE r.kind WHEN 'deletion' THEN erasure_targets ELSE ledger.required_targets(r.id) END THEN 'late'
            WHEN r.state = 'awaiting-approval' THEN NULL
            WHEN ledger.is_manual_kind(r.kind) THEN CASE
                WHEN steps.is_resubmitted THEN 'applied'
                WHEN ledger.manual_work(r) IS NOT NULL THEN 'unapplied'
                WHEN steps.found OR r.kind = 'opt-out' AND coalesce('unresolved' = ANY (steps.retirement_reasons), true) THEN 'applied' ELSE 'unapplied' END
            WHEN steps.found AND steps.has_export AND r.kind = 'access' THEN 'exported'
            WHEN steps.found OR 'filed-anew' = ANY (steps.retirement_reasons) OR 'unresolved' <> ALL (steps.retirement_reasons) THEN 'matched'
            ELSE 'unmatched' END
        FROM ledger.request r WHERE r.id = steps.request OFFSET 0) v (verdict);
    IF applied IS NOT NULL THEN
        PERFORM ledger.close_requests(applied, 'closed');
    END IF;
    IF unapplied IS NOT NULL THEN
        UPDATE ledger.request SET state = 'in-review' WHERE id = ANY (unapplied);
    END IF;
    IF outdated IS NOT NULL THEN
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
END
$$;
CREATE OR REPLACE FUNCTION ledger.close_requests(request_ids uuid[], final_state text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    partial_ids uuid[];
    has_omissions boolean := EXISTS (SELECT FROM ledger.omission);
    tracks_response boolean := final_state NOT IN ('withdrawn', 'unreadable') AND EXISTS (SELECT FROM ledger.response_tracking t WHERE t.enabled);
BEGIN
    IF final_state = 'closed' AND EXISTS (SELECT FROM ledger.request r WHERE r.kind = 'access') THEN
        UPDATE ledger.step s SET evidence = s.evidence || '{"staysInExport": true}'
        WHERE s.request = ANY (ARRAY(
            SELECT own.request FROM ledger.subject_index own
            WHERE own.request = ANY (ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (request_ids) AND r.kind = 'deletion')) AND EXISTS (
                SELECT FROM ledger.subject_index other
                CROSS JOIN LATERAL (SELECT r.kind, r.state FROM ledger.request r WHERE r.id = other.request OFFSET 0) r
                WHERE other.search_hash = own.search_hash AND other.request <> own.request AND r.kind = 'access' AND r.state <> 'awaiting-approval'
                OFFSET 0)))
            AND s.queue > 0 AND s.outcome <> 'retired';
    END IF;
    WITH inserted AS (
        INSERT INTO ledger.closed (id, kind, regimes, channel, state, received_at, submitted_at, acknowledge_by, answer_by,
                                   extended_to, extension_reason, subject, idempotency, content, purposes, source, steps,
                                   outcome_key, responded_at, response_required)
        SELECT r.id, r.kind, r.regimes, r.channel, CASE final_state WHEN 'refused' THEN 'withdrawn' ELSE final_state END, r.received_at, r.submitted_at,
               r.acknowledge_by, r.answer_by, r.extended_to, r.extension_reason, r.subject, r.idempotency, r.content, r.purposes, r.source,
               formatted.steps, ledger.outcome_key(formatted.steps),
               CASE WHEN r.state = 'ready' AND final_state IN ('closed', 'expired') THEN ledger.release_time(r.id) END,
               tracks_response AND r.channel <> 'registry' AND NOT formatted.steps @> '[{"evidence": {"reason": "filed-anew"}}]'
                   AND (r.source IS NULL OR formatted.steps = '[]')
        FROM ledger.request r CROSS JOIN LATERAL (
            SELECT CASE WHEN has_omissions THEN ledger.with_omissions(listed.steps) ELSE listed.steps END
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
        WHERE r.id = ANY (request_ids) AND r.kind = 'deletion'
          AND (i = 1 OR r.names[i] <> r.names[i - 1]
               OR position(substring(r.hashes FROM 32 * i - 31 FOR 32) IN substring(r.hashes FOR 32 * i - 32)) = 0);
    END IF;
    IF EXISTS (SELECT FROM ledger.notice n WHERE n.request = ANY (request_ids)) THEN
        PERFORM ledger.queue_responses(request_ids, final_state);
    END IF;
    DELETE FROM ledger.step WHERE request = ANY (request_ids);
    DELETE FROM ledger.export_chunk WHERE request = ANY (request_ids);
    DELETE FROM ledger.message WHERE request = ANY (request_ids);
    DELETE FROM ledger.request WHERE id = ANY (request_ids);
END
$$;
CREATE OR REPLACE FUNCTION worker.close_unreadable_requests(key_day date, lost_before timestamptz, max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE unreadable uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.contact c SET epoch = NULL, wrapped_key = NULL, ciphertext = NULL, rotate_at = c.expires_at
    WHERE c.epoch = coalesce(key_day, c.epoch) AND c.encrypted_at < lost_before;
    UPDATE ledger.legal_hold h SET epoch = NULL, wrapped_key = NULL, spellings = NULL, reference = NULL
    WHERE h.epoch = coalesce(key_day, h.epoch) AND h.wrapped_at < lost_before;
    DELETE FROM ledger.closed_case kept WHERE kept.epoch = coalesce(key_day, kept.epoch) AND kept.wrapped_at < lost_before;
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
CREATE OR REPLACE FUNCTION worker.purge_closed_requests(months integer, max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    purged_ids uuid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    IF months < 1 THEN
        RAISE EXCEPTION 'the retention period must be at least one month' USING ERRCODE = 'DR003';
    END IF;
    PERFORM ledger.extend_audit_chain();
    SELECT array_agg(batch.id) INTO purged_ids
    FROM unnest(ARRAY['closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired']) AS s (state) CROSS JOIN LATERAL (
        SELECT c.id FROM ledger.closed c
        WHERE c.state = s.state AND c.closed_at < now() - make_interval(months => months)
            AND NOT EXISTS (SELECT FROM ledger.contact WHERE contact.request = c.id AND contact.expires_at > now())
        ORDER BY c.closed_at, c.id LIMIT max_rows
        FOR UPDATE SKIP LOCKED) batch;
    IF purged_ids IS NOT NULL THEN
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
CREATE OR REPLACE FUNCTION ledger.client_cluster() RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT nullif(current_setting('domicile.cluster', true), '')
$$;
CREATE OR REPLACE FUNCTION ledger.require_operator() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_user NOT LIKE '%-observer' THEN
        RAISE EXCEPTION 'only the operator may call this function' USING ERRCODE = 'insufficient_privilege';
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION observer.pin_keys(fingerprints jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    PERFORM ledger.require_quorum_commit();
    INSERT INTO ledger.key_pin (name, fingerprint)
    SELECT f.key, decode(f.value, 'hex') FROM jsonb_each_text(fingerprints) f ORDER BY 1
    ON CONFLICT (name) DO UPDATE SET fingerprint = excluded.fingerprint;
END
$$;
CREATE OR REPLACE FUNCTION observer.are_keys_pinned(fingerprints jsonb) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT EXISTS (SELECT FROM jsonb_each_text(fingerprints) f LEFT JOIN ledger.key_pin p ON p.name = f.key
                       WHERE p.fingerprint IS DISTINCT FROM decode(f.value, 'hex'))
$$;
CREATE OR REPLACE FUNCTION shared.require_pinned_keys(fingerprints bytea[]) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.key_pin) THEN
        RETURN true;
    ELSIF ledger.client_cluster() IS NOT NULL
        AND NOT fingerprints <@ ARRAY(SELECT p.fingerprint FROM ledger.key_pin p WHERE p.fingerprint = ANY (fingerprints)) THEN
        RAISE EXCEPTION 'an encryption key is not pinned' USING ERRCODE = 'DR009';
    END IF;
    RETURN true;
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_multi_cluster() RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_database d WHERE d.datname = 'domicile-coordination')
$$;
CREATE OR REPLACE FUNCTION ledger.is_same_system(one text, other text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT one = other OR EXISTS (SELECT FROM ledger.target_system a JOIN ledger.target_system b USING (identity) WHERE (a.target, b.target) = (one, other))
$$;
CREATE OR REPLACE FUNCTION ledger.inherit_scan_findings() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    removed text;
    heir text;
BEGIN
    FOR removed IN SELECT s.target FROM ledger.content_scan s WHERE ledger.is_retired_target(s.target) ORDER BY 1 LOOP
        UPDATE ledger.content_scan s SET checkpoint = NULL, lease = NULL WHERE s.target = removed AND s.lease IS NOT NULL;
        UPDATE ledger.scan_finding f SET row_keys = '' WHERE f.target = removed AND f.row_keys <> '';
        SELECT t.name INTO heir FROM ledger.target t WHERE ledger.is_same_system(t.name, removed) ORDER BY t.rules_changed_at DESC LIMIT 1;
        CONTINUE WHEN heir IS NULL;
        INSERT INTO ledger.content_scan (target, requested) VALUES (heir, true) ON CONFLICT (target) DO UPDATE SET requested = true;
        INSERT INTO ledger.scan_finding SELECT heir, kind, table_name, column_name, row_count, requests, fingerprint, row_keys, dismissed_by
        FROM ledger.scan_finding f WHERE f.target = removed ON CONFLICT DO NOTHING;
        DELETE FROM ledger.content_scan s WHERE s.target = removed;
        PERFORM ledger.rebuild_omissions();
    END LOOP;
END
$$;
CREATE OR REPLACE FUNCTION staff.request_scans(targets text[], actor text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    INSERT INTO ledger.content_scan (target, requested) SELECT t.name, true FROM ledger.target t WHERE t.name = ANY (targets) ORDER BY 1
    ON CONFLICT (target) DO UPDATE SET requested = true, lease = NULL, lease_until = NULL, progress = NULL, checkpoint = NULL, error = NULL;
    PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', 'scan', 'details', jsonb_build_object('targets', targets)));
END
$$;
CREATE OR REPLACE FUNCTION worker.claim_scan(target_name text, digest text, scheduled_at timestamptz, new_lease uuid)
RETURNS TABLE (started_at timestamptz, checkpoint bytea, complete_since timestamptz, key_fingerprint bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.rules = digest) THEN
        RETURN;
    END IF;
    PERFORM set_config('synchronous_commit', 'local', true);
    INSERT INTO ledger.content_scan (target) VALUES (target_name) ON CONFLICT DO NOTHING;
    RETURN QUERY
    UPDATE ledger.content_scan s
    SET lease = new_lease, lease_until = now() + interval '1 minute', requested = false, rules = digest, progress = coalesce(s.progress, '{}'),
        checkpoint = CASE WHEN s.rules = digest THEN s.checkpoint END,
        started_at = CASE WHEN s.rules = digest AND s.checkpoint IS NOT NULL THEN s.started_at ELSE now() END
    FROM ledger.suppression_state list
    WHERE s.target = target_name AND (s.lease_until > now()) IS NOT TRUE
      AND (s.progress IS NOT NULL OR s.requested OR scheduled_at BETWEEN coalesce(s.started_at, '-infinity') AND now()
           OR s.rules <> digest AND (scheduled_at IS NOT NULL OR EXISTS (SELECT FROM ledger.scan_finding f WHERE f.target = target_name)))
    RETURNING s.started_at, s.checkpoint, list.complete_since, list.key_fingerprint;
END
$$;
CREATE OR REPLACE FUNCTION worker.save_scan(held_lease uuid, new_progress jsonb, new_checkpoint bytea, failure text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    UPDATE ledger.content_scan s
    SET lease_until = now() + interval '1 minute', progress = coalesce(new_progress, s.progress), checkpoint = coalesce(new_checkpoint, s.checkpoint),
        error = coalesce(left(failure, 500), CASE WHEN (new_progress -> 'rows' > coalesce(s.progress -> 'rows', '0')) IS NOT TRUE THEN s.error END)
    WHERE s.lease = held_lease;
    RETURN FOUND;
END
$$;
CREATE OR REPLACE FUNCTION worker.finish_scan(held_lease uuid, final_progress jsonb, findings jsonb, row_keys bytea[], unread text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE target_name text;
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.content_scan s
    SET result = final_progress || jsonb_build_object('rules', s.rules),
        finished_at = now(), lease = NULL, lease_until = NULL, progress = NULL, checkpoint = NULL, error = NULL
    WHERE s.lease = held_lease RETURNING s.target INTO target_name;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    WITH reported AS (
        INSERT INTO ledger.scan_finding AS f
        SELECT target_name, new.*, finish_scan.row_keys[j.n]
        FROM jsonb_array_elements(findings) WITH ORDINALITY AS j (item, n),
             jsonb_to_record(j.item) AS new (kind text, "table" text, "column" text, rows bigint, requests uuid[], fingerprint bigint)
        ON CONFLICT (target, kind, table_name, column_name) DO UPDATE
        SET row_count = excluded.row_count, requests = excluded.requests, fingerprint = excluded.fingerprint, row_keys = excluded.row_keys,
            dismissed_by = CASE WHEN f.fingerprint = excluded.fingerprint THEN f.dismissed_by END
        RETURNING f.kind, f.table_name, f.column_name)
    DELETE FROM ledger.scan_finding f
    WHERE f.target = target_name AND f.table_name <> ALL (unread) AND (f.kind, f.table_name, f.column_name) NOT IN (SELECT * FROM reported);
    PERFORM ledger.rebuild_omissions();
END
$$;
CREATE OR REPLACE FUNCTION worker.list_erased(source text, after text, OUT prefixes bytea, OUT next text)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    page_size CONSTANT integer := 50000;
    first_id uuid := CASE WHEN source <> 'exact' THEN coalesce(after, repeat('0', 32)) END;
    last_id uuid;
    last_hash bytea;
BEGIN
    IF source = 'closed' THEN
        SELECT c.id INTO next FROM ledger.closed c WHERE c.id > first_id ORDER BY c.id OFFSET page_size LIMIT 1;
        last_id := coalesce(next, repeat('f', 32));
        SELECT string_agg(substring(i.search_hash FOR 8), '') INTO prefixes FROM ledger.closed c JOIN ledger.subject_index i ON i.request = c.id
        WHERE c.id BETWEEN first_id AND last_id AND i.request BETWEEN first_id AND last_id AND c.kind = 'deletion';
    ELSIF source = 'open' THEN
        SELECT r.id INTO next FROM ledger.request r WHERE r.id > first_id ORDER BY r.id OFFSET page_size LIMIT 1;
        last_id := coalesce(next, repeat('f', 32));
        SELECT string_agg(substring(i.search_hash FOR 8), '') INTO prefixes FROM ledger.request r JOIN ledger.subject_index i ON i.request = r.id
        WHERE r.id BETWEEN first_id AND last_id AND i.request BETWEEN first_id AND last_id
          AND r.kind = 'deletion' AND r.state <> 'awaiting-approval' AND NOT i.shared;
    ELSIF source = 'purged' THEN
        SELECT s.request INTO next FROM ledger.suppression s WHERE s.request > first_id ORDER BY s.request OFFSET page_size LIMIT 1;
        last_id := coalesce(next, repeat('f', 32));
        SELECT string_agg(substring(s.hash FOR 8), '') INTO prefixes FROM ledger.suppression s WHERE s.request BETWEEN first_id AND last_id AND s.erased;
    ELSE
        SELECT string_agg(substring(page.hash FOR 8), ''), (array_agg(page.hash))[page_size] INTO prefixes, last_hash
        FROM (SELECT e.hash FROM ledger.erased e WHERE e.hash > decode(coalesce(after, ''), 'hex') ORDER BY e.hash LIMIT page_size) page;
        next := encode(last_hash, 'hex');
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION worker.confirm_erasures(target_name text, hashes bytea[]) RETURNS TABLE (hash bytea, request uuid, erased_at timestamptz)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT given.hash, latest.request, latest.at FROM unnest(hashes) AS given (hash) CROSS JOIN LATERAL (
        SELECT s.request, s.since AS at FROM ledger.suppression s WHERE s.hash = substring(given.hash FOR 16) AND s.erased
        UNION ALL
        SELECT c.id, c.closed_at FROM ledger.subject_index i JOIN ledger.closed c ON c.id = i.request
        WHERE i.search_hash = substring(given.hash FOR 16) AND NOT i.shared AND c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found')
        UNION ALL
        SELECT e.request, e.erased_at FROM ledger.erased e WHERE e.hash = given.hash
        ORDER BY at DESC LIMIT 1) latest
    WHERE NOT EXISTS (SELECT FROM ledger.closed c, jsonb_array_elements(c.steps) AS j (step)
                      WHERE c.id = latest.request AND j.step @> '{"outcome": {"outcome": "excepted"}}'
                        AND ledger.is_same_system(j.step ->> 'target', target_name) OFFSET 0)
$$;
CREATE OR REPLACE FUNCTION shared.content_scans() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object(
        'target', s.target, 'error', s.error, 'current', s.progress, 'finishedAt', s.finished_at,
        'last', CASE s.result ->> 'rules' WHEN t.rules THEN s.result
                ELSE jsonb_insert(s.result, '{limitations,0}', '"the target''s rules or store have changed since: scan again"') END,
        'state', CASE WHEN s.error IS NOT NULL THEN 'failed' WHEN s.lease_until > now() THEN 'running'
                      WHEN s.requested OR s.progress IS NOT NULL THEN 'pending' ELSE 'idle' END,
        'findings', ARRAY(SELECT jsonb_build_object('kind', f.kind, 'table', f.table_name, 'column', f.column_name, 'rows', f.row_count,
                                                    'requests', f.requests, 'fingerprint', f.fingerprint, 'dismissedBy', f.dismissed_by)
                          FROM ledger.scan_finding f WHERE f.target = s.target ORDER BY f.kind, f.table_name, f.column_name)) ORDER BY s.target), '[]')
    FROM ledger.content_scan s JOIN ledger.target t ON t.name = s.target
$$;
CREATE OR REPLACE FUNCTION desk.act_on_finding(target_name text, finding_table text, finding_column text, seen bigint, act text, actor text) RETURNS bytea
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE encrypted bytea;
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.scan_finding f SET dismissed_by = CASE act WHEN 'scan-dismiss' THEN actor ELSE f.dismissed_by END
    WHERE (f.target, f.kind, f.table_name, f.column_name, f.fingerprint) = (target_name, 'erased-subjects', finding_table, finding_column, seen)
      AND act IN ('scan-rows', 'scan-dismiss')
    RETURNING f.row_keys INTO encrypted;
    IF FOUND THEN
        PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', act, 'details',
            jsonb_build_object('target', target_name, 'column', finding_table || '.' || finding_column)));
    END IF;
    RETURN encrypted;
END
$$;
CREATE OR REPLACE FUNCTION observer.census() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET max_parallel_workers_per_gather = 0 AS $$
    WITH RECURSIVE
    request_epochs AS (
        (SELECT epoch FROM ledger.request ORDER BY epoch LIMIT 1)
        UNION ALL
        SELECT (SELECT r.epoch FROM ledger.request r WHERE r.epoch > e.epoch ORDER BY r.epoch LIMIT 1)
        FROM request_epochs e WHERE e.epoch IS NOT NULL),
    contact_epochs AS (
        (SELECT epoch FROM ledger.contact ORDER BY epoch LIMIT 1)
        UNION ALL
        SELECT (SELECT c.epoch FROM ledger.contact c WHERE c.epoch > e.epoch ORDER BY c.epoch LIMIT 1)
        FROM contact_epochs e WHERE e.epoch IS NOT NULL),
    released AS MATERIALIZED (SELECT r.id FROM ledger.request r WHERE r.state = 'ready' AND ledger.release_time(r.id) IS NOT NULL),
    requests AS (
        SELECT r.state, count(*) AS n, min(r.deadline) AS nearest,
               count(*) FILTER (WHERE r.deadline < now()) AS overdue,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '1 day')) AS day,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '7 days')) AS week,
               count(*) FILTER (WHERE r.deadline < (SELECT now() + interval '30 days')) AS month
        FROM (SELECT state, deadline FROM ledger.request WHERE state <> 'ready'
              UNION ALL
              SELECT state, CASE WHEN id NOT IN (SELECT id FROM released) THEN deadline END FROM ledger.request WHERE state = 'ready') r
        GROUP BY r.state),
    steps AS (
        SELECT s.queue,
               count(*) FILTER (WHERE s.state = 'parked') AS parked,
               count(*) FILTER (WHERE s.state = 'ready') AS ready,
               count(*) FILTER (WHERE s.state = 'leased') AS leased,
               count(*) FILTER (WHERE s.state = 'waiting' AND NOT s.settling) AS waiting,
               count(*) FILTER (WHERE s.state = 'waiting' AND s.settling) AS settling,
               count(*) FILTER (WHERE s.state = 'done') AS done,
               count(*) FILTER (WHERE s.state NOT IN ('done', 'parked')) AS active,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling
                                AND s.last_failure <> 'in-progress') AS failing,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling
                                AND now() > s.deadline - 0.2 * (s.deadline - s.received_at)) AS at_risk,
               count(*) FILTER (WHERE s.state <> 'done' AND s.deadline < now()) AS overdue,
               min(s.deadline) FILTER (WHERE s.state <> 'done') AS nearest,
               min(s.received_at) FILTER (WHERE s.state <> 'done') AS oldest,
               max(ARRAY[s.last_failure, s.detail])
                   FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling AND s.detail IS NOT NULL) AS example
        FROM ledger.step s GROUP BY s.queue)
    SELECT jsonb_build_object(
        'at', now(),
        'last_hold_at', (SELECT max(h.placed_at) FROM ledger.legal_hold h),
        'last_active_hold_at', (SELECT max(h.placed_at) FROM ledger.legal_hold h WHERE h.released_at IS NULL),
        'empty', NOT EXISTS (SELECT FROM ledger.request) AND NOT EXISTS (SELECT FROM ledger.closed)
            AND NOT EXISTS (SELECT FROM ledger.erased) AND NOT EXISTS (SELECT FROM ledger.suppression) AND NOT ledger.has_legal_holds(),
        'requests', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'state', r.state, 'count', r.n, 'nearest_deadline', r.nearest, 'overdue', r.overdue,
            'within_day', r.day, 'within_week', r.week, 'within_month', r.month))) FROM requests r), '[]'),
        'others', coalesce((SELECT jsonb_agg(jsonb_build_object(
            'kind', o.kind, 'state', o.state, 'count', o.n, 'overdue', o.overdue) ORDER BY o.kind, o.state)
            FROM (SELECT r.kind, r.state, count(*) AS n, count(*) FILTER (WHERE r.deadline < now() AND r.id NOT IN (SELECT id FROM released)) AS overdue
                  FROM ledger.request r WHERE r.kind <> 'deletion' GROUP BY 1, 2) o), '[]'),
        'ended', ledger.count_recently_closed(),
        'steps', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'target', q.target, 'regions', to_jsonb(q.regions), 'exports', CASE q.operation WHEN 'export' THEN true END,
            'operation', CASE WHEN q.operation NOT IN ('erase', 'export') THEN q.operation END, 'manual', nullif(q.manual, false),
            'parked', s.parked, 'ready', s.ready, 'leased', s.leased,
            'waiting', s.waiting, 'settling', s.settling, 'done', s.done,
            'failing', CASE WHEN b.blocker IS NOT NULL THEN s.active ELSE s.failing END,
            'raised', s.at_risk, 'overdue', s.overdue, 'nearest_deadline', s.nearest, 'oldest_received', s.oldest,
            'retired', CASE WHEN s.parked + s.active > 0 AND ledger.is_retired_queue(q) THEN true END,
            'last_failure', CASE WHEN s.example IS NOT NULL THEN
                jsonb_build_object('reason', s.example[1], 'detail', s.example[2]) END,
            'held_up', CASE WHEN s.active > 0 THEN b.blocker END)) ORDER BY q.target, q.operation <> 'erase', q.id)
            FROM steps s JOIN ledger.queue q ON q.id = s.queue CROSS JOIN LATERAL ledger.queue_blocker(q) AS b (blocker)), '[]'),
        'findings', coalesce((SELECT jsonb_agg(jsonb_build_object('target', f.target, 'region', f.region) || finding.item
                                               ORDER BY f.target, f.region)
            FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS finding (item)
            WHERE NOT ledger.is_retired_target(f.target)), '[]'),
        'epochs', coalesce((SELECT jsonb_agg(e.epoch ORDER BY e.epoch)
            FROM (SELECT epoch FROM request_epochs UNION SELECT epoch FROM ledger.legal_hold UNION SELECT epoch FROM ledger.closed_case WHERE expires_at > now()
                  UNION SELECT ce.epoch FROM contact_epochs ce
                  WHERE (SELECT c.expires_at FROM ledger.contact c WHERE c.epoch = ce.epoch ORDER BY c.expires_at DESC LIMIT 1) > now()) e
            WHERE e.epoch IS NOT NULL), '[]'))
$$;
CREATE OR REPLACE FUNCTION ledger.count_recently_closed() RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object('state', counted.state, 'count', counted.n)), '[]')
    FROM (SELECT c.state, count(*) AS n FROM ledger.closed c
          WHERE c.state IN ('closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired') AND c.closed_at > now() - interval '1 day'
          GROUP BY c.state) counted
$$;
CREATE OR REPLACE FUNCTION ledger.count_open(states text[], due_from timestamptz, due_before timestamptz, max_count integer) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
    SELECT count(*) FROM (
        SELECT FROM unnest(states) AS s (state) CROSS JOIN LATERAL (
            SELECT FROM ledger.request r WHERE r.state = s.state AND r.deadline >= due_from AND r.deadline < due_before
                AND ledger.is_still_due(r.id, s.state, due_before)
            ORDER BY r.deadline, r.id LIMIT max_count) per_state
        LIMIT max_count) capped
$$;
CREATE OR REPLACE FUNCTION ledger.first_id_at(instant timestamptz) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT rpad(lpad(to_hex((extract(epoch FROM instant) * 1000)::bigint), 12, '0'), 32, '0')::uuid
$$;
CREATE OR REPLACE FUNCTION desk.overview(weeks integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC'
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
    WITH
    active (states) AS (VALUES (ARRAY['awaiting-approval', 'open', 'in-review', 'ready'])),
    calendar AS MATERIALIZED (
        SELECT s.start, ledger.first_id_at(s.start) AS first_id, ledger.first_id_at(s.start + interval '1 week') AS next_id
        FROM generate_series(0, weeks - 1) n CROSS JOIN LATERAL (SELECT date_trunc('week', now()) - n * interval '1 week') s (start)),
    submitted AS MATERIALIZED (
        SELECT w.start AS submitted_in, counted.received_in, counted.n FROM calendar w CROSS JOIN LATERAL (
            SELECT date_trunc('week', capped.received_at), count(*) FROM (
                (SELECT r.received_at FROM ledger.request r WHERE r.id >= w.first_id AND r.id < w.next_id ORDER BY r.id LIMIT max_count)
                UNION ALL
                (SELECT c.received_at FROM ledger.closed c WHERE c.id >= w.first_id AND c.id < w.next_id ORDER BY c.id LIMIT max_count)
                LIMIT max_count) capped
            GROUP BY 1) counted (received_in, n)),
    trend AS MATERIALIZED (
        SELECT w.start, (SELECT least(coalesce(sum(s.n), 0), max_count) FROM submitted s WHERE s.received_in = w.start) AS received, (
            SELECT count(*) FROM (
                SELECT FROM unnest(ARRAY['closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired']) AS s (state) CROSS JOIN LATERAL (
                    SELECT FROM ledger.closed c
                    WHERE c.state = s.state AND c.closed_at >= w.start AND c.closed_at < w.start + interval '1 week'
                    ORDER BY c.closed_at, c.id LIMIT max_count) scanned
                LIMIT max_count) capped) AS closed
        FROM calendar w)
    SELECT jsonb_build_object(
        'open', ledger.count_open(a.states, '-infinity', 'infinity', max_count),
        'overdue', ledger.count_open(a.states, '-infinity', now(), max_count),
        'due_soon', ledger.count_open(a.states, now(), now() + interval '7 days', max_count),
        'awaiting_approval', ledger.count_open('{awaiting-approval}', '-infinity', 'infinity', max_count),
        'open_by_kind', jsonb_build_object('deletion', (
            SELECT count(*) FROM (
                SELECT FROM ledger.request r WHERE r.kind = 'deletion' AND r.state <> '' ORDER BY r.state, r.deadline LIMIT max_count) scanned)) || (
            SELECT jsonb_object_agg(k.kind, (
                SELECT count(*) FROM (
                    SELECT FROM ledger.request r WHERE r.kind <> 'deletion' AND r.kind = k.kind ORDER BY r.state, r.deadline LIMIT max_count) scanned))
            FROM jsonb_object_keys(ledger.request_kinds() - 'deletion') AS k (kind)),
        'weeks', (SELECT coalesce(jsonb_agg(to_jsonb(t) ORDER BY t.start), '[]') FROM trend t),
        'truncated', EXISTS (SELECT FROM trend t WHERE greatest(t.received, t.closed) >= max_count)
            OR EXISTS (SELECT FROM submitted s GROUP BY s.submitted_in HAVING sum(s.n) >= max_count))
    FROM active a
$$;
CREATE OR REPLACE FUNCTION ledger.is_rate_limited(actor text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(DISTINCT coalesce(look.request::text, look.id::text)) >= 500 FROM ledger.audit_entry look
    WHERE look.entry::jsonb ->> 'act' = 'look' AND look.entry::jsonb ->> 'by' = actor
      AND look.at > greatest(now() - interval '1 hour', (
        SELECT max(permit.at) FROM ledger.audit_entry permit
        WHERE permit.entry::jsonb ->> 'act' = 'permit' AND permit.entry::jsonb -> 'details' ->> 'user' = actor))
$$;
CREATE OR REPLACE FUNCTION desk.rate_limited_users() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(candidate.actor ORDER BY candidate.actor), '{}') FROM (
        SELECT e.entry::jsonb ->> 'by' AS actor FROM ledger.audit_entry e
        WHERE e.entry::jsonb ->> 'act' = 'look' AND e.at > now() - interval '1 hour' GROUP BY 1 HAVING count(*) >= 500
        OFFSET 0) candidate
    WHERE ledger.is_rate_limited(candidate.actor)
$$;
CREATE OR REPLACE FUNCTION desk.reset_rate_limit(user_name text, actor text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF user_name = actor OR NOT ledger.is_rate_limited(user_name) THEN
        RETURN false;
    END IF;
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor,
        action => jsonb_build_object('act', 'permit', 'details', jsonb_build_object('user', user_name)));
    RETURN true;
END
$$;
CREATE OR REPLACE FUNCTION ledger.ticket_request(ticket bigint, action text) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT e.request FROM ledger.audit_entry e
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = action AND e.at > clock_timestamp() - interval '1 minute'
        AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned()
$$;
CREATE OR REPLACE FUNCTION desk.search(hashes bytea[], actor text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF ledger.is_rate_limited(actor) THEN
        RETURN NULL;
    END IF;
    request_ids := ARRAY(
        SELECT i.request FROM ledger.subject_index i
        WHERE i.search_hash = ANY (ARRAY(SELECT substring(h FOR 16) FROM unnest(search.hashes) h))
        UNION SELECT e.request FROM ledger.erased e WHERE e.hash = ANY (search.hashes)
        ORDER BY 1 DESC LIMIT 100);
    RETURN ledger.append_audit_entry(request_id => NULL, actor => actor,
        action => jsonb_build_object('act', 'look', 'details', jsonb_build_object('found', to_jsonb(request_ids))));
END
$$;
CREATE OR REPLACE FUNCTION desk.search_results(ticket bigint, actor text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (
        SELECT coalesce(jsonb_agg(listed.summary ORDER BY listed.received_at DESC), '[]')
        FROM jsonb_array_elements_text(e.entry::jsonb -> 'details' -> 'found') hit (id) CROSS JOIN LATERAL (
            SELECT ledger.format_open_row(r) AS summary, r.received_at FROM ledger.request r WHERE r.id = hit.id::uuid
            UNION ALL SELECT ledger.format_closed_row(c), c.received_at FROM ledger.closed c WHERE c.id = hit.id::uuid) listed)
    FROM ledger.audit_entry e
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = 'look' AND e.entry::jsonb ->> 'by' = actor AND e.entry::jsonb -> 'details' ? 'found'
        AND e.at > now() - interval '1 hour'
$$;
CREATE OR REPLACE FUNCTION desk.log_identifier_access(request_id uuid, actor text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF NOT EXISTS (SELECT FROM ledger.request WHERE id = request_id)
        AND NOT EXISTS (SELECT FROM ledger.contact WHERE request = request_id AND expires_at > now() AND epoch IS NOT NULL) THEN
        RETURN NULL;
    ELSIF ledger.is_rate_limited(actor) THEN
        RETURN -1;
    END IF;
    RETURN ledger.append_audit_entry(request_id, actor, '{"act": "look"}');
END
$$;
CREATE OR REPLACE FUNCTION desk.read_identifiers(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, ciphertext bytea, message bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.ciphertext, m.ciphertext
    FROM ledger.request r LEFT JOIN ledger.message m ON m.request = r.id WHERE r.id = ledger.ticket_request(ticket, 'look')
    UNION ALL
    SELECT c.epoch, c.wrapped_key, c.ciphertext, NULL
    FROM ledger.contact c WHERE c.request = ledger.ticket_request(ticket, 'look') AND c.expires_at > now() AND c.epoch IS NOT NULL
$$;
CREATE OR REPLACE FUNCTION staff.log_access(request_ids uuid[], actor text) RETURNS bigint[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.require_quorum_commit();
    SELECT CASE WHEN NOT ledger.is_rate_limited(actor) THEN array_remove(ARRAY(
        SELECT desk.log_identifier_access(r.id, actor) FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.deadline, r.id), NULL)
        || ARRAY(SELECT ledger.append_audit_entry(given.id, actor, '{"act": "look", "details": {"notes": true}}')
                 FROM unnest(request_ids) given (id) WHERE ledger.has_kept_notes(given.id) LIMIT 1) END
$$;
CREATE OR REPLACE FUNCTION staff.case_files(tickets bigint[])
RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, identifiers bytea, correction bytea, notes bytea[], candidates bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.id, r.epoch, r.wrapped_key,
           CASE WHEN EXISTS (SELECT FROM ledger.step s JOIN ledger.task_queues() q ON q.id = s.queue
                             WHERE s.request = r.id AND s.state = 'ready') THEN r.ciphertext ELSE '' END,
           r.correction, coalesce(r.notes, '{}'), CASE WHEN ledger.pending_selection(r.id) IS NOT NULL THEN r.candidates END
    FROM ledger.request r WHERE r.id = ANY (ARRAY(SELECT ledger.ticket_request(ticket, 'look') FROM unnest(tickets) ticket))
    UNION ALL
    SELECT kept.id, kept.epoch, kept.wrapped_key, '', NULL, array_remove(kept.notes || kept.explanation, NULL), NULL FROM ledger.closed_case kept
    WHERE kept.id = ANY (ARRAY(SELECT ledger.ticket_request(ticket, 'look') FROM unnest(tickets) ticket
                            WHERE (SELECT e.entry::jsonb #> '{details,notes}' FROM ledger.audit_entry e WHERE e.id = ticket) = 'true'))
        AND kept.expires_at > now()
$$;
CREATE OR REPLACE FUNCTION staff.record_exception(request_id uuid, actor text, target_names text[], provision text, reason text, has_desk boolean)
RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    rejection text := ledger.lock_open_request(request_id);
    queues integer[] := ARRAY(SELECT q.id FROM ledger.queue q WHERE q.target = ANY (target_names) AND q.operation = 'erase');
    action jsonb := jsonb_build_object('act', 'except', 'details', jsonb_build_object(
        'targets', array_to_string(target_names, ', '), 'section', provision, 'reason', reason));
BEGIN
    IF EXISTS (SELECT FROM ledger.request_changes(request_id, after_entry => 0) c WHERE c.entry @> action) THEN
        RETURN 'already';
    ELSIF rejection IS NOT NULL OR ledger.reviews_own_decision(request_id, actor, action) THEN
        RETURN coalesce(rejection, 'own-decision');
    END IF;
    PERFORM ledger.add_missing_steps(ARRAY[r.id]) FROM ledger.request r WHERE r.id = request_id AND r.state IN ('awaiting-approval', 'open');
    PERFORM FROM ledger.step s WHERE s.request = request_id ORDER BY s.queue FOR UPDATE;
    IF NOT target_names <@ ARRAY(
        SELECT q.target FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
        WHERE s.request = request_id AND s.queue = ANY (queues) AND s.state NOT IN ('done', 'leased')
            AND s.erasure -> 'found' IS DISTINCT FROM 'true') THEN
        RETURN 'no-pending-erasure';
    END IF;
    UPDATE ledger.step s
    SET state = 'done', outcome = 'excepted', section = provision, due_at = NULL, settling = false, erasure = NULL, finished_at = now(),
        evidence = (coalesce(ledger.erasure_evidence(s), '{}') - 'found')
                   || jsonb_build_object('exception', reason, 'exceptedBy', actor)
    WHERE s.request = request_id AND s.queue = ANY (queues) AND s.state NOT IN ('done', 'leased');
    UPDATE ledger.request r
    SET confirmed_targets = ARRAY(SELECT q.target FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue WHERE s.request = request_id)
    WHERE r.id = request_id AND r.confirmed_targets IS NULL;
    PERFORM ledger.append_audit_entry(request_id, actor, action);
    INSERT INTO ledger.response_tracking SELECT WHERE has_desk ON CONFLICT DO NOTHING;
    PERFORM ledger.complete_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION staff.confirm_targets(request_id uuid, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    rejection text := ledger.lock_open_request(request_id);
    target_names text[] := ARRAY(
        SELECT q.target FROM ledger.request r JOIN ledger.step s ON s.request = r.id JOIN ledger.queue q ON q.id = s.queue
        WHERE r.id = request_id AND s.state = 'parked' AND q.target <> ALL (r.confirmed_targets) ORDER BY 1);
BEGIN
    IF target_names = '{}' THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.request_changes(request_id, after_entry => 0) c WHERE c.entry ->> 'act' = 'confirm-targets') THEN 'already'
                    ELSE coalesce(rejection, 'no-new-targets') END;
    ELSIF ledger.reviews_own_decision(request_id, actor, '{"act": "except"}') THEN
        RETURN 'own-decision';
    END IF;
    UPDATE ledger.request r SET confirmed_targets = r.confirmed_targets || target_names WHERE r.id = request_id;
    PERFORM ledger.append_audit_entry(request_id, actor, jsonb_build_object(
        'act', 'confirm-targets', 'details', jsonb_build_object('targets', array_to_string(target_names, ', '))));
    PERFORM ledger.repeat_lookups_after_wait(ARRAY[request_id]);
    PERFORM ledger.advance_requests(ARRAY[request_id]);
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION worker.store_export_chunk(request_id uuid, queue_id integer, lease_token uuid, chunk_number integer, chunk bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE last_number integer;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    PERFORM FROM ledger.step s WHERE s.request = request_id AND s.queue = queue_id AND s.lease = lease_token
        AND s.timeline = ledger.timeline() FOR UPDATE;
    IF NOT FOUND THEN
        RETURN 'lost';
    END IF;
    IF chunk_number = 0 THEN
        DELETE FROM ledger.export_chunk c WHERE c.request = request_id AND c.queue = queue_id;
    END IF;
    SELECT coalesce(max(c.number), -1) INTO last_number FROM ledger.export_chunk c WHERE c.request = request_id AND c.queue = queue_id;
    IF last_number = chunk_number THEN
        RETURN 'kept';
    ELSIF last_number <> chunk_number - 1 THEN
        RETURN 'lost';
    ELSIF (SELECT count(*) FROM ledger.export_chunk c WHERE c.request = request_id) >= 4096 THEN
        RETURN 'full';
    END IF;
    INSERT INTO ledger.export_chunk (request, queue, number, ciphertext) VALUES (request_id, queue_id, chunk_number, chunk);
    RETURN 'kept';
END
$$;
CREATE OR REPLACE FUNCTION worker.complete_export(request_id uuid, queue_id integer, lease_token uuid, chunk_count integer, evidence jsonb, digest text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request WHERE id = request_id FOR UPDATE;
    UPDATE ledger.step s
    SET state = 'done', outcome = 'exported', lease = NULL, worker = NULL, due_at = NULL, evidence = complete_export.evidence,
        rules = digest, finished_at = now()
    WHERE s.request = request_id AND s.queue = queue_id AND s.lease = lease_token AND s.timeline = ledger.timeline()
        AND chunk_count = (SELECT count(*) FROM ledger.export_chunk c WHERE c.request = request_id AND c.queue = queue_id);
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM ledger.complete_requests(ARRAY[request_id]);
    RETURN true;
END
$$;
CREATE OR REPLACE FUNCTION worker.expire_exports(max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE due uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    due := ARRAY(SELECT r.id FROM ledger.request r WHERE r.state = 'ready' AND ledger.export_expiry(r) < now() LIMIT max_rows FOR UPDATE SKIP LOCKED);
    PERFORM ledger.close_requests(grouped.ids, grouped.final_state) FROM (
        SELECT CASE WHEN ledger.is_downloaded(id) THEN 'closed' ELSE 'expired' END, array_agg(id) FROM unnest(due) id GROUP BY 1) grouped (final_state, ids);
    RETURN cardinality(due);
END
$$;
CREATE OR REPLACE FUNCTION ledger.export_expiry(r ledger.request) RETURNS timestamptz
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT CASE WHEN r.state = 'ready' THEN greatest(greatest(r.ready_at, r.deadline) + interval '7 days', (
        SELECT greatest(n.queued_at, n.accepted_at) + interval '14 days' FROM ledger.notice n WHERE n.request = r.id AND n.letter = 'release')) END
$$;
CREATE OR REPLACE FUNCTION ledger.check_download(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE is_available boolean;
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT r.state = 'ready' AND ledger.export_expiry(r) >= now() INTO is_available FROM ledger.request r WHERE r.id = request_id FOR UPDATE;
    RETURN CASE WHEN is_available THEN 'changed' WHEN FOUND OR EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'too-late'
                ELSE 'unknown' END;
END
$$;
CREATE OR REPLACE FUNCTION desk.log_download(request_id uuid, actor text) RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN ledger.check_download(request_id) = 'changed' THEN ledger.append_audit_entry(request_id, actor, '{"act": "fetch"}') END
$$;
CREATE OR REPLACE FUNCTION gateway.read_export(request_id uuid) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.epoch, r.wrapped_key, r.ready_at,
           (SELECT jsonb_agg(jsonb_build_object(
                'target', q.target, 'lane', s.queue, 'evidence', s.evidence, 'exported_at', s.finished_at, 'excluded', coalesce(s.excluded_items, '{}'),
                'pieces', (SELECT count(*) FROM ledger.export_chunk c WHERE c.request = s.request AND c.queue = s.queue))
                ORDER BY q.target, s.queue)
            FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue WHERE s.request = r.id AND s.outcome IN ('exported', 'attested'))
    FROM ledger.request r WHERE r.id = request_id AND r.state = 'ready' AND ledger.export_expiry(r) >= now()
$$;
CREATE OR REPLACE FUNCTION desk.read_export(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb, recipient bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT stored.*, r.recipient FROM ledger.request r CROSS JOIN LATERAL gateway.read_export(r.id) stored
    WHERE r.id = coalesce(ledger.ticket_request(ticket, 'fetch'), ledger.ticket_request(ticket, 'review'))
$$;
CREATE OR REPLACE FUNCTION gateway.export_chunks(request_id uuid, queue_id integer, first_number integer, max_rows integer) RETURNS TABLE (number integer, ciphertext bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.number, c.ciphertext FROM ledger.export_chunk c
    WHERE c.request = request_id AND c.queue = queue_id AND c.number >= first_number AND c.number < first_number + max_rows
        AND EXISTS (SELECT FROM ledger.request r WHERE r.id = request_id AND r.state = 'ready')
    ORDER BY c.number
$$;
CREATE OR REPLACE FUNCTION desk.export_chunks(request_id uuid, queue_id integer, first_number integer, max_rows integer) RETURNS TABLE (number integer, ciphertext bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.export_chunks(request_id, queue_id, first_number, max_rows)
    WHERE EXISTS (SELECT FROM ledger.audit_entry e WHERE e.request = request_id AND e.entry::jsonb ->> 'act' IN ('fetch', 'review')
                      AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned())
$$;
CREATE OR REPLACE FUNCTION worker.outdated_hold_keys(fingerprint bytea, today date, after_id uuid, max_rows integer)
RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT * FROM (
        SELECT h.id, h.epoch, h.wrapped_key, CASE WHEN h.key_fingerprint <> fingerprint
            AND fingerprint = (SELECT s.key_fingerprint FROM ledger.suppression_state s) THEN h.spellings END AS spellings
        FROM ledger.legal_hold h WHERE h.released_at IS NULL
        UNION ALL
        SELECT c.id, c.epoch, c.wrapped_key, NULL FROM ledger.closed_case c WHERE c.epoch < today AND c.expires_at > now()
        UNION ALL
        SELECT r.id, r.epoch, r.wrapped_key, NULL FROM ledger.request r WHERE r.state = 'ready' AND ledger.is_released(r.id)
        UNION ALL
        SELECT r.id, r.epoch, r.wrapped_key, NULL
        FROM unnest(ledger.matching_requests(ARRAY(SELECT unnest(h.hashes) FROM ledger.legal_hold h WHERE h.released_at IS NULL))) matched (id)
        CROSS JOIN LATERAL (SELECT * FROM ledger.request req WHERE req.id = matched.id OFFSET 0) r WHERE r.kind = 'deletion') candidate
    WHERE candidate.id > after_id AND (candidate.epoch < today OR candidate.spellings IS NOT NULL) ORDER BY candidate.id LIMIT max_rows
$$;
CREATE OR REPLACE FUNCTION worker.replace_hold_key(
    owner_id uuid, old_key bytea, new_epoch date, new_key bytea, new_hashes bytea[], fingerprint bytea) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.legal_hold h
    SET epoch = new_epoch, wrapped_key = new_key, wrapped_at = now(), hashes = h.hashes || new_hashes,
        key_fingerprint = CASE WHEN new_hashes IS NULL THEN h.key_fingerprint ELSE fingerprint END
    WHERE h.id = owner_id AND h.wrapped_key = old_key;
    UPDATE ledger.request r SET epoch = new_epoch, wrapped_key = new_key, rewrapped_at = now()
    WHERE r.id = owner_id AND r.wrapped_key = old_key;
    UPDATE ledger.closed_case c SET epoch = new_epoch, wrapped_key = new_key, wrapped_at = now()
    WHERE c.id = owner_id AND c.wrapped_key = old_key;
END
$$;
CREATE OR REPLACE FUNCTION worker.claim_steps(
    target_name text, region text, claimed_operation text, worker_name text, max_rows integer, seconds double precision, digest text)
RETURNS TABLE (request uuid, queue integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               submitted_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, ciphertext bytea, purposes text[], correction bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
#variable_conflict use_column
DECLARE
    queues integer[];
    picked tid[];
    token uuid := gen_random_uuid();
    current_timeline integer := ledger.timeline();
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    SELECT array_agg(q.id) INTO queues FROM ledger.queue q
    WHERE q.target = target_name AND q.operation = claimed_operation AND NOT q.manual AND (q.regions @> ARRAY[region]
        OR EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.regions @> ARRAY[region]));
    IF queues IS NULL THEN
        RETURN;
    ELSIF claimed_operation = 'erase' THEN
        PERFORM pg_advisory_xact_lock_shared(hashtext('ledger.legal_hold'));
        IF ledger.block_erasures(target_name, digest) THEN
            RETURN;
        END IF;
    END IF;
    SELECT array_agg(due.ctid) INTO picked
    FROM unnest(queues) AS q (id) CROSS JOIN LATERAL (
        SELECT s.ctid FROM ledger.step s
        WHERE s.queue = q.id AND s.state IN ('leased', 'waiting') AND s.due_at <= now()
        ORDER BY s.due_at LIMIT 1000
        FOR UPDATE SKIP LOCKED) due;
    IF picked IS NOT NULL THEN
        UPDATE ledger.step s
        SET state = 'ready', due_at = NULL, lease = NULL, worker = NULL,
            failures = s.failures + CASE s.state WHEN 'leased' THEN 1 ELSE 0 END,
            last_failure = CASE s.state WHEN 'leased' THEN 'lease-expired' ELSE s.last_failure END,
            detail = CASE s.state WHEN 'leased' THEN 'the lease expired because the worker exited or hung; the step will be retried'
                     ELSE s.detail END,
            erasure = CASE WHEN s.state = 'leased' AND ledger.is_erasure_queue(s.queue) THEN ledger.add_unconfirmed_attempt(s.erasure) ELSE s.erasure END
        WHERE s.ctid = ANY (picked);
    END IF;
    SELECT array_agg(earliest.ctid) INTO picked
    FROM (SELECT candidate.ctid FROM unnest(queues) AS q (id) CROSS JOIN LATERAL (
              SELECT s.ctid, s.deadline, s.received_at, s.request FROM ledger.step s
              WHERE s.queue = q.id AND s.state = 'ready'
              ORDER BY s.deadline, s.received_at, s.request LIMIT max_rows
              FOR UPDATE SKIP LOCKED) candidate
          ORDER BY candidate.deadline, candidate.received_at, candidate.request LIMIT max_rows) earliest;
    IF picked IS NULL THEN
        RETURN;
    ELSIF claimed_operation = 'erase' AND (ledger.has_legal_holds() OR ledger.are_holds_missing()) THEN
        picked := ledger.enforce_holds(picked, target_name);
    END IF;
    IF claimed_operation <> 'resolve' AND EXISTS (SELECT FROM ledger.target t WHERE 'resolve' = ANY (t.operations)) THEN
        picked := ledger.repeat_stale_lookups(picked, target_name);
    END IF;
    RETURN QUERY
    WITH claimed AS (
        UPDATE ledger.step s
        SET state = 'leased', lease = token, worker = worker_name, attempts = s.attempts + 1,
            due_at = now() + make_interval(secs => seconds), timeline = current_timeline,
            erasure = ledger.pending_evidence(s, current_timeline, assume_lost_claim => true)
        WHERE s.ctid = ANY (picked)
        RETURNING s.*)
    SELECT c.request, c.queue, c.lease, c.due_at, r.kind, c.received_at, r.submitted_at, c.deadline, c.attempts, c.failures,
           c.settling, CASE WHEN c.row_keys IS NULL THEN c.erasure ELSE coalesce(c.erasure, '{}') || jsonb_build_object('keys', c.row_keys) END,
           r.epoch, r.wrapped_key, r.ciphertext, CASE WHEN claimed_operation <> 'erase' THEN ledger.purposes_of(r.kind, r.purposes) END, r.correction
    FROM claimed c JOIN ledger.request r
        ON r.id = ANY (ARRAY[c.request]) AND claimed_operation IN (ledger.operation_of(r.kind), 'resolve')
    ORDER BY c.deadline, c.received_at, c.request;
END
$$;
CREATE OR REPLACE FUNCTION worker.renew(requests uuid[], queues integer[], leases uuid[], seconds double precision)
RETURNS boolean[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE renewed_positions bigint[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    WITH renewed AS (
        UPDATE ledger.step s SET due_at = now() + make_interval(secs => seconds)
        FROM unnest(requests, queues, leases) WITH ORDINALITY AS given (request, queue, lease, n)
        WHERE s.request = ANY (ARRAY[given.request]) AND s.queue = given.queue AND s.lease = given.lease
        RETURNING given.n)
    SELECT array_agg(n) INTO renewed_positions FROM renewed;
    RETURN ARRAY(SELECT n IN (SELECT unnest(renewed_positions)) FROM generate_series(1, cardinality(requests)) n ORDER BY n);
END
$$;
CREATE OR REPLACE FUNCTION worker.finish_steps(results worker.step_result[]) RETURNS boolean[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    accepted_positions bigint[];
    finished_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request WHERE id = ANY (ARRAY(SELECT res.request FROM unnest(results) res)) ORDER BY id FOR UPDATE;
    WITH updated AS (
        UPDATE ledger.step s SET
            state = CASE res.status WHEN 'done' THEN 'done' WHEN 'release' THEN 'ready' ELSE 'waiting' END,
            lease = NULL,
            worker = NULL,
            due_at = CASE WHEN res.reason = 'legal-hold' THEN now() + make_interval(secs => least(2 ^ least(s.attempts, 10), 600))
                          WHEN res.status IN ('retry', 'settle') THEN now() + make_interval(secs => res.delay_seconds) END,
            settling = CASE res.status WHEN 'settle' THEN true WHEN 'release' THEN s.settling ELSE false END,
            attempts = s.attempts - CASE res.status WHEN 'release' THEN 1 ELSE 0 END,
            failures = s.failures + CASE WHEN res.status = 'retry' AND res.reason IS DISTINCT FROM 'legal-hold' THEN 1 ELSE 0 END,
            last_failure = CASE res.status WHEN 'retry' THEN res.reason WHEN 'done' THEN nullif(s.last_failure, 'legal-hold') ELSE s.last_failure END,
            detail = CASE WHEN res.status = 'retry' THEN left(res.detail, 500) WHEN res.status = 'done' AND s.last_failure = 'legal-hold' THEN NULL ELSE s.detail END,
            outcome = CASE res.status WHEN 'done' THEN res.outcome END,
            until = CASE res.status WHEN 'done' THEN res.until END,
            section = CASE res.status WHEN 'done' THEN res.section END,
            evidence = CASE WHEN res.status <> 'done' THEN NULL WHEN res.evidence ? 'keys' THEN res.evidence - 'keys' ELSE res.evidence END,
            erasure = CASE res.status WHEN 'done' THEN NULL ELSE coalesce(res.evidence - 'keys', s.erasure) END,
            row_keys = coalesce(res.evidence ->> 'keys', s.row_keys),
            rules = CASE res.status WHEN 'done' THEN res.rules_digest END,
            finished_at = CASE res.status WHEN 'done' THEN now() END
        FROM unnest(results) WITH ORDINALITY res
        WHERE s.request = ANY (ARRAY[res.request]) AND s.queue = res.queue AND s.lease = res.lease
        RETURNING res.ordinality AS n, s.request, res.status)
    SELECT array_agg(n), array_agg(DISTINCT request) FILTER (WHERE status = 'done') INTO accepted_positions, finished_ids FROM updated;
    IF finished_ids IS NOT NULL THEN
        PERFORM ledger.complete_requests(finished_ids);
    END IF;
    RETURN ARRAY(SELECT n IN (SELECT unnest(accepted_positions)) FROM generate_series(1, cardinality(results)) n ORDER BY n);
END
$$;
CREATE OR REPLACE FUNCTION ledger.add_unconfirmed_attempt(erasure jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN erasure IS NULL THEN '{"erased": [{"unanswered": true}]}'
                WHEN erasure -> 'found' = 'false' THEN erasure - 'found'
                ELSE erasure END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.pending_evidence(s ledger.step, current_timeline integer, assume_lost_claim boolean) RETURNS jsonb IMMUTABLE
    RETURN CASE WHEN NOT ledger.is_erasure_queue(s.queue) THEN NULL
                WHEN s.timeline = current_timeline OR s.attempts = 0 AND (s.timeline = -current_timeline OR NOT assume_lost_claim) THEN s.erasure
                ELSE ledger.add_unconfirmed_attempt(s.erasure) END;
CREATE OR REPLACE FUNCTION ledger.erasure_evidence(s ledger.step) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN NOT ledger.is_erasure_queue(s.queue) OR s.state = 'parked' THEN s.erasure
                WHEN s.state = 'leased' THEN ledger.add_unconfirmed_attempt(s.erasure)
                WHEN s.state <> 'done' THEN ledger.pending_evidence(s, ledger.timeline(),
                    assume_lost_claim => (SELECT NOT q.manual FROM ledger.queue q WHERE q.id = s.queue))
                WHEN s.evidence ? 'erased' THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at', 'attestation', 'attestedBy']
                WHEN s.evidence @> '{"attestation": "done"}'
                    THEN jsonb_build_object('found', true, 'erased', jsonb_build_array(s.evidence - 'found')) END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.has_legal_holds() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.legal_hold h WHERE h.released_at IS NULL);
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_on_hold(r ledger.request) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN r.kind = 'deletion' AND ledger.has_legal_holds() AND ledger.waiting_for(r) IS NOT DISTINCT FROM 'hold';
END
$$;
CREATE OR REPLACE FUNCTION ledger.covering_holds(request_id uuid, target_name text) RETURNS uuid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = on AS $$
BEGIN
    RETURN ARRAY(
        SELECT matched.id FROM (
            SELECT h.id, h.released_at, h.excluded_targets FROM ledger.legal_hold h
            WHERE h.hashes && (ARRAY(SELECT i.search_hash FROM ledger.subject_index i WHERE i.request = request_id)
                               || (SELECT r.folded_hashes FROM ledger.request r WHERE r.id = request_id))
            OFFSET 0) matched
        WHERE matched.released_at IS NULL AND target_name <> ALL (matched.excluded_targets));
END
$$;
CREATE OR REPLACE FUNCTION ledger.has_unmatchable_hold(target_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE current_key bytea := (SELECT s.key_fingerprint FROM ledger.suppression_state s WHERE s.singleton);
BEGIN
    RETURN EXISTS (
        SELECT FROM (SELECT h.excluded_targets FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.key_fingerprint < current_key
                     UNION ALL
                     SELECT h.excluded_targets FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.key_fingerprint > current_key) unmatchable
        WHERE target_name <> ALL (unmatchable.excluded_targets));
END
$$;
CREATE OR REPLACE FUNCTION ledger.hold_suspension(target_name text, min_age interval DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF ledger.are_holds_missing() THEN
        RETURN jsonb_build_object('reason', 'holds-missing', 'detail',
            'erasures are suspended because the ledger lacks legal holds that may apply; see the workflow''s Ready condition in each cluster');
    ELSIF ledger.has_unmatchable_hold(target_name) THEN
        RETURN jsonb_build_object('reason', 'hold-key-lost', 'detail',
            'erasures are suspended because the hash key of a legal hold was lost; if this lasts for more than five minutes, '
            || 'place each unmatchable hold again, and then release the original');
    ELSIF EXISTS (SELECT FROM ledger.unresolved_holds() h
                  WHERE target_name <> ALL (h.excluded_targets) AND (min_age IS NULL OR h.placed_at < now() - min_age)) THEN
        RETURN jsonb_build_object('reason', 'hold-unresolved', 'detail',
            'erasures are suspended because no worker has looked up the account of a new legal hold; check the target of spec.resolve, '
            || 'any restored copy of its store, and the logs of its workers');
    END IF;
    RETURN NULL;
END
$$;
CREATE OR REPLACE FUNCTION ledger.are_holds_missing() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.suppression_state s WHERE s.singleton AND s.holds_missing_at IS NOT NULL);
END
$$;
CREATE OR REPLACE FUNCTION gateway.report_missing_holds(are_missing boolean) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    UPDATE ledger.suppression_state SET holds_missing_at = CASE WHEN are_missing THEN now() END
    WHERE are_missing OR holds_missing_at < now() - CASE WHEN ledger.is_multi_cluster() THEN interval '2 minutes' ELSE '0' END
$$;
CREATE OR REPLACE FUNCTION ledger.index_folded_hashes(request_id uuid, hold_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    INSERT INTO ledger.subject_index (request, search_hash)
    SELECT r.id, unnest(r.folded_hashes) FROM ledger.request r WHERE r.id = request_id
    INTERSECT SELECT request_id, unnest(h.hashes) FROM ledger.legal_hold h WHERE h.id = ANY (hold_ids)
    EXCEPT SELECT i.request, i.search_hash FROM ledger.subject_index i WHERE i.request = request_id;
END
$$;
CREATE OR REPLACE FUNCTION ledger.matching_requests(hashes bytea[]) RETURNS uuid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN ARRAY(SELECT DISTINCT matched.request FROM (SELECT i.request FROM ledger.subject_index i WHERE i.search_hash = ANY (hashes) OFFSET 0) matched);
END
$$;
CREATE OR REPLACE FUNCTION ledger.hold_candidates() RETURNS SETOF uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT unnest(ledger.matching_requests(ARRAY(SELECT unnest(h.hashes) FROM ledger.legal_hold h WHERE h.released_at IS NULL)))
    UNION
    SELECT s.request FROM ledger.step s WHERE s.state = 'waiting' AND s.last_failure = 'legal-hold'
$$;
CREATE OR REPLACE FUNCTION ledger.lock_covering_holds(request_id uuid, target_name text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE hold_ids uuid[] := CASE WHEN ledger.has_legal_holds() THEN ledger.covering_holds(request_id, target_name) ELSE '{}' END;
BEGIN
    IF hold_ids = '{}' THEN
        RETURN false;
    END IF;
    PERFORM ledger.index_folded_hashes(request_id, hold_ids);
    RETURN true IN (SELECT h.released_at IS NULL FROM ledger.legal_hold h WHERE h.id = ANY (hold_ids) FOR KEY SHARE SKIP LOCKED);
END
$$;
CREATE OR REPLACE FUNCTION ledger.park_held_steps(steps tid[]) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE step record;
BEGIN
    FOR step IN
        SELECT s.ctid, s.request, q.manual, ledger.covering_holds(s.request, q.target) AS hold_ids
        FROM ledger.step s JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue]) WHERE s.ctid = ANY (steps)
    LOOP
        CONTINUE WHEN step.hold_ids = '{}';
        PERFORM ledger.index_folded_hashes(step.request, step.hold_ids);
        UPDATE ledger.step s
        SET state = 'parked', due_at = NULL, failures = 0, last_failure = NULL, detail = NULL,
            erasure = ledger.pending_evidence(s, ledger.timeline(), assume_lost_claim => NOT step.manual)
        WHERE s.ctid = step.ctid;
        steps := array_remove(steps, step.ctid);
    END LOOP;
    RETURN steps;
END
$$;
CREATE OR REPLACE FUNCTION ledger.enforce_holds(steps tid[], target_name text) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF ledger.hold_suspension(target_name) IS NULL THEN
        RETURN ledger.park_held_steps(steps);
    END IF;
    UPDATE ledger.queue q SET failure = cause ->> 'reason', detail = cause ->> 'detail', failure_expires_at = now() + interval '20 seconds'
    FROM ledger.hold_suspension(target_name, min_age => '1 minute') cause
    WHERE cause IS NOT NULL AND q.target = target_name AND q.operation = 'erase' AND coalesce(q.failure_expires_at < now() + interval '10 seconds', true);
    RETURN '{}';
END
$$;
CREATE OR REPLACE FUNCTION ledger.covered_erasures(h ledger.legal_hold) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN (
        SELECT coalesce(jsonb_agg(to_jsonb(covered) ORDER BY covered.request DESC, covered.target), '[]')
        FROM (SELECT id FROM unnest(ledger.matching_requests(h.hashes)) candidate (id)
              WHERE 'deletion' IN ((SELECT r.kind FROM ledger.request r WHERE r.id = candidate.id), (SELECT c.kind FROM ledger.closed c WHERE c.id = candidate.id))
              ORDER BY id DESC LIMIT 100) matched CROSS JOIN LATERAL (
            SELECT s.request, q.target, CASE
                WHEN s.outcome IN ('excepted', 'retired') THEN CASE WHEN s.evidence ? 'erased' THEN 'started' ELSE 'retained' END
                WHEN s.state = 'done' THEN 'finished'
                WHEN s.state = 'leased' OR s.settling OR s.erasure IS NOT NULL OR q.manual AND (
                    SELECT r.state = 'open' AND r.submitted_at < h.placed_at FROM ledger.request r WHERE r.id = matched.id) THEN 'started'
                ELSE 'pending' END AS status
            FROM ledger.step s JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue]) WHERE s.request = matched.id AND q.operation = 'erase'
            UNION ALL
            SELECT c.id, s ->> 'target', CASE
                WHEN s ->> 'last_failure' = 'failover' THEN 'started'
                WHEN c.state = 'withdrawn' OR s #>> '{outcome,outcome}' IN ('excepted', 'retired')
                    THEN CASE WHEN s -> 'evidence' ? 'erased' THEN 'started' ELSE 'retained' END
                WHEN s ? 'outcome' THEN 'finished' WHEN s -> 'attempts' <> '0' THEN 'started' ELSE 'retained' END
            FROM ledger.closed c CROSS JOIN jsonb_array_elements(c.steps) s
            WHERE c.id = matched.id AND NOT s ? 'operation' AND (c.state <> 'withdrawn' OR c.decision IS NOT NULL OR s ->> 'last_failure' = 'failover')
            OFFSET 0) covered
        WHERE covered.target <> ALL (h.excluded_targets));
END
$$;
CREATE OR REPLACE FUNCTION staff.legal_holds(hold_id uuid, after_id uuid, max_rows integer)
RETURNS TABLE (epoch date, wrapped_key bytea, reference bytea, hold_view jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT h.epoch, h.wrapped_key, h.reference, jsonb_build_object(
        'id', h.id, 'basis', h.basis, 'excluded_targets', h.excluded_targets, 'review_by', h.review_by, 'placed_at', h.placed_at,
        'placed_by', h.placed_by, 'released_at', h.released_at, 'awaits_decision', h.awaits_decision IS TRUE,
        'unmatchable', h.released_at IS NULL AND EXISTS (SELECT FROM ledger.suppression_state s WHERE s.key_fingerprint <> h.key_fingerprint),
        'protects_rows', h.spellings IS NOT NULL, 'erasures', CASE h.id WHEN hold_id THEN ledger.covered_erasures(h) END)
    FROM ledger.legal_hold h
    WHERE h.id = ANY (hold_id || ARRAY(
        SELECT active.id FROM ledger.legal_hold active
        WHERE hold_id IS NULL AND active.released_at IS NULL
            AND ((active.review_by, active.id) > (SELECT previous.review_by, previous.id FROM ledger.legal_hold previous WHERE previous.id = after_id)) IS NOT FALSE
        ORDER BY active.review_by, active.id LIMIT max_rows))
    ORDER BY h.review_by, h.id
$$;
CREATE OR REPLACE FUNCTION ledger.count_due_holds() RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT count(*) FROM ledger.legal_hold h WHERE h.released_at IS NULL AND h.review_by <= (now() AT TIME ZONE 'UTC')::date
$$;
CREATE OR REPLACE FUNCTION ledger.park_matching_requests(h ledger.legal_hold) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE request_ids uuid[];
BEGIN
    PERFORM ledger.index_folded_hashes(r.id, ARRAY[h.id]) FROM ledger.request r WHERE r.folded_hashes && h.hashes AND r.kind = 'deletion';
    request_ids := ledger.matching_requests(h.hashes);
    PERFORM FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.id FOR UPDATE;
    PERFORM FROM ledger.step s WHERE s.request = ANY (request_ids) AND s.lease IS NULL FOR UPDATE;
    PERFORM ledger.park_held_steps(ARRAY(
        SELECT s.ctid FROM ledger.step s
        WHERE s.request = ANY (request_ids) AND ledger.is_erasure_queue(s.queue) AND s.state IN ('ready', 'waiting') AND NOT s.settling));
END
$$;
CREATE OR REPLACE FUNCTION staff.place_hold(fields jsonb, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE h ledger.legal_hold := jsonb_populate_record(NULL::ledger.legal_hold, fields);
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold'));
    SELECT clock_timestamp(), now(), actor, NULL INTO h.placed_at, h.wrapped_at, h.placed_by, h.released_at;
    INSERT INTO ledger.legal_hold SELECT h.* ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN (SELECT CASE WHEN existing.content = h.content AND existing.released_at IS NULL THEN 'already' ELSE 'hold-id-reused' END
                FROM ledger.legal_hold existing WHERE existing.id = h.id);
    END IF;
    PERFORM ledger.park_matching_requests(h);
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object(
        'act', 'place-hold', 'details', jsonb_build_object(
        'hold', h.id, 'basis', h.basis, 'reviewBy', h.review_by, 'excludedTargets', nullif(array_to_string(h.excluded_targets, ', '), ''))));
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION staff.review_hold(hold_id uuid, actor text, next_review date) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.legal_hold h SET review_by = next_review WHERE h.id = hold_id AND h.released_at IS NULL AND h.review_by <> next_review;
    IF NOT FOUND THEN
        RETURN coalesce((SELECT CASE WHEN h.released_at IS NULL THEN 'already' ELSE 'hold-released' END
                         FROM ledger.legal_hold h WHERE h.id = hold_id), 'unknown');
    END IF;
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object(
        'act', 'review-hold', 'details', jsonb_build_object('hold', hold_id, 'reviewBy', next_review)));
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION staff.release_hold(hold_id uuid, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    h ledger.legal_hold;
    request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold'));
    SELECT * INTO h FROM ledger.legal_hold stored WHERE stored.id = hold_id FOR UPDATE;
    IF NOT FOUND OR h.released_at IS NOT NULL THEN
        RETURN CASE WHEN FOUND THEN 'already' ELSE 'unknown' END;
    END IF;
    UPDATE ledger.legal_hold stored SET released_at = now(), epoch = NULL, wrapped_key = NULL, spellings = NULL, reference = NULL WHERE stored.id = hold_id;
    request_ids := ledger.matching_requests(h.hashes);
    PERFORM FROM ledger.request r WHERE r.id = ANY (request_ids) ORDER BY r.id FOR UPDATE;
    IF ledger.has_excepted_erasure(h) THEN
        UPDATE ledger.legal_hold stored SET awaits_decision = true WHERE stored.id = hold_id;
        INSERT INTO ledger.closed_case (id, epoch, wrapped_key, wrapped_at, spellings)
        SELECT h.id, h.epoch, h.wrapped_key, h.wrapped_at, h.spellings WHERE h.spellings IS NOT NULL;
    END IF;
    request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (request_ids) AND ledger.waiting_for(r) = 'hold');
    PERFORM ledger.repeat_lookups_after_wait(request_ids);
    PERFORM ledger.advance_requests(request_ids);
    UPDATE ledger.step s SET due_at = now() WHERE s.ctid = ANY (ARRAY(
        SELECT waiting.ctid FROM ledger.queue q JOIN ledger.step waiting ON waiting.queue = q.id
        WHERE q.operation = 'erase' AND waiting.state = 'waiting' AND ledger.awaits_held_rows(waiting) FOR UPDATE OF waiting SKIP LOCKED));
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object(
        'act', 'release-hold', 'details', jsonb_build_object('hold', hold_id)));
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.awaits_held_rows(s ledger.step) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN s.state = 'waiting' AND NOT s.settling AND s.last_failure IS NOT DISTINCT FROM 'legal-hold';
END
$$;
CREATE OR REPLACE FUNCTION worker.held_subjects(target_name text) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings FROM ledger.legal_hold h
    WHERE h.released_at IS NULL AND h.spellings IS NOT NULL AND target_name <> ALL (h.excluded_targets)
$$;
CREATE OR REPLACE FUNCTION ledger.unresolved_holds() RETURNS SETOF ledger.legal_hold
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF EXISTS (SELECT FROM ledger.target t WHERE 'resolve' = ANY (t.operations)) THEN
        RETURN QUERY SELECT * FROM ledger.legal_hold h WHERE h.resolved_at IS NULL AND h.spellings IS NOT NULL;
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION worker.unresolved_holds() RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea, is_new boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings, h.resolved_at IS NULL FROM ledger.legal_hold h
    WHERE h.spellings IS NOT NULL AND (h.resolved_at IS NULL OR h.resolved_at < now() - interval '5 minutes')
    ORDER BY h.resolved_at NULLS FIRST LIMIT 200
$$;
CREATE OR REPLACE FUNCTION worker.held_deletions(hold_id uuid) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, identifiers bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT r.id, r.epoch, r.wrapped_key, r.ciphertext
    FROM ledger.legal_hold h CROSS JOIN unnest(ledger.matching_requests(h.hashes)) matched (id)
    CROSS JOIN LATERAL (SELECT * FROM ledger.request req WHERE req.id = matched.id OFFSET 0) r
    WHERE h.id = hold_id AND r.kind = 'deletion' AND r.selected_accounts <> '{}' LIMIT 50
$$;
CREATE OR REPLACE FUNCTION worker.resolve_holds(results jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE result record;
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM pg_advisory_xact_lock(hashtext('ledger.legal_hold')) WHERE results @? '$[*].hashes[*]';
    FOR result IN
        SELECT * FROM jsonb_to_recordset(results) AS given (id uuid, old_spellings bytea, spellings bytea, hashes bytea[], key_fingerprint bytea) ORDER BY id
    LOOP
        UPDATE ledger.legal_hold h SET resolved_at = now(), spellings = coalesce(result.spellings, h.spellings), hashes = h.hashes || result.hashes
        WHERE h.id = result.id AND h.spellings = result.old_spellings AND h.key_fingerprint = result.key_fingerprint;
        IF FOUND AND result.spellings IS NOT NULL THEN
            PERFORM ledger.park_matching_requests(h) FROM ledger.legal_hold h WHERE h.id = result.id;
            PERFORM ledger.append_audit_entry(request_id => NULL, actor => NULL, action => jsonb_build_object(
                'act', 'extend-hold', 'details', jsonb_build_object('hold', result.id)));
        END IF;
    END LOOP;
END
$$;
CREATE OR REPLACE FUNCTION worker.held_subjects_digest(target_name text) RETURNS text
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF NOT ledger.has_legal_holds() THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT encode(sha256(string_agg(uuid_send(h.id) || substring(h.spellings FROM length(h.spellings) - 15), '' ORDER BY h.id)), 'hex')
            FROM worker.held_subjects(target_name) h);
END
$$;
CREATE OR REPLACE FUNCTION staff.log_hold_access(hold_id uuid, actor text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF NOT EXISTS (SELECT FROM ledger.identifiers_of_hold(hold_id)) THEN
        RETURN NULL;
    ELSIF ledger.is_rate_limited(actor) THEN
        RETURN -1;
    END IF;
    RETURN ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object(
        'act', 'look', 'details', jsonb_build_object('hold', hold_id)));
END
$$;
CREATE OR REPLACE FUNCTION staff.hold_identifiers(ticket bigint) RETURNS TABLE (id uuid, epoch date, wrapped_key bytea, spellings bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT h.id, h.epoch, h.wrapped_key, h.spellings
    FROM ledger.audit_entry e CROSS JOIN ledger.identifiers_of_hold((e.entry::jsonb #>> '{details,hold}')::uuid) h
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = 'look' AND e.at > clock_timestamp() - interval '1 minute'
        AND e.transaction IS DISTINCT FROM pg_current_xact_id_if_assigned()
$$;
CREATE OR REPLACE FUNCTION ledger.is_task_on_hold(s ledger.step, target_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ledger.is_erasure_queue(s.queue) AND ledger.has_legal_holds() AND ledger.covering_holds(s.request, target_name) <> '{}';
END
$$;
CREATE OR REPLACE FUNCTION ledger.task_queues() RETURNS SETOF ledger.queue
LANGUAGE sql STABLE ROWS 4 SET search_path = pg_catalog, pg_temp AS $$
    SELECT q.* FROM ledger.queue q WHERE q.manual AND NOT ledger.is_retired_queue(q) AND (q.operation <> 'erase' OR ledger.hold_suspension(q.target) IS NULL)
$$;
CREATE OR REPLACE FUNCTION ledger.count_tasks(max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(counted.target, least(counted.tasks, max_count)), '{}') FROM (
        SELECT q.target, count(*) AS tasks FROM ledger.task_queues() q CROSS JOIN LATERAL (
            SELECT FROM ledger.step s WHERE s.queue = q.id AND s.state = 'ready' ORDER BY s.deadline LIMIT max_count) s
        GROUP BY 1) counted
$$;
CREATE OR REPLACE FUNCTION staff.tasks(target_name text, after_time timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
    SELECT coalesce(jsonb_agg(ledger.format_open_row(r) || jsonb_build_object('purposes', coalesce(ledger.purposes_of(r.kind, r.purposes), '{}'))
                              ORDER BY r.deadline, r.id), '[]')
    FROM ledger.request r WHERE r.id = ANY (ARRAY(
        SELECT task.request FROM ledger.task_queues() q CROSS JOIN LATERAL (
            SELECT s.deadline, s.request FROM ledger.step s
            WHERE s.queue = q.id AND s.state = 'ready' AND (s.deadline, s.request) > (coalesce(after_time, '-infinity'), after_id)
                AND NOT ledger.is_task_on_hold(s, target_name)
            ORDER BY s.deadline, s.request LIMIT max_rows) task
        WHERE q.target = target_name ORDER BY task.deadline, task.request LIMIT max_rows))
$$;
CREATE OR REPLACE FUNCTION ledger.attest_tasks(request_ids uuid[], actor text, target_name text, result text, chunks bytea[]) RETURNS uuid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    queues integer[] := ARRAY(
        SELECT q.id FROM ledger.task_queues() q
        WHERE q.target = target_name AND (q.operation <> 'export' OR result = 'nothing-held' OR chunks IS NOT NULL));
    attestation jsonb := jsonb_strip_nulls(jsonb_build_object(
        'attestation', result, 'attestedBy', actor, 'found', nullif(result, 'notified') = 'done',
        'bytes', (SELECT sum(octet_length(c)) FROM unnest(chunks) c)));
    completed uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF result IS NULL OR result NOT IN ('done', 'nothing-held', 'notified') THEN
        RAISE EXCEPTION 'invalid result for a manual task' USING ERRCODE = 'DR006';
    END IF;
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    WITH attested AS (
        UPDATE ledger.step s
        SET state = 'done', outcome = 'attested', erasure = NULL, settling = false, finished_at = now(),
            evidence = coalesce((SELECT e || CASE result WHEN 'done' THEN attestation ELSE attestation - 'found' END
                                 FROM ledger.erasure_evidence(s) e WHERE NOT e @> '{"found": false}'), attestation)
        WHERE s.request = ANY (request_ids) AND s.queue = ANY (queues) AND s.state = 'ready' AND NOT ledger.is_task_on_hold(s, target_name)
            AND (SELECT max(e.id) FILTER (WHERE e.entry::jsonb ->> 'act' = 'correct')
                        > max(e.id) FILTER (WHERE e.entry::jsonb ->> 'act' IN ('look', 'correct') AND e.entry::jsonb ->> 'by' = actor)
                 FROM ledger.audit_entry e WHERE e.request = s.request) IS NOT TRUE
        RETURNING s.request)
    SELECT coalesce(array_agg(a.request), '{}') INTO completed FROM attested a;
    DELETE FROM ledger.export_chunk stored WHERE stored.request = ANY (completed) AND stored.queue = ANY (queues)
        AND (SELECT s.outcome FROM ledger.step s WHERE s.request = stored.request AND s.queue = stored.queue) = 'attested';
    INSERT INTO ledger.export_chunk (request, queue, number, ciphertext)
    SELECT s.request, s.queue, c.n - 1, c.chunk FROM unnest(chunks) WITH ORDINALITY AS c (chunk, n), ledger.step s
    WHERE s.request = ANY (completed) AND s.queue = ANY (queues) AND s.outcome = 'attested';
    PERFORM ledger.append_audit_entry(completed_id, actor, jsonb_build_object(
        'act', 'attest', 'details', jsonb_build_object('target', target_name, 'result', result)))
    FROM unnest(completed) completed_id;
    PERFORM ledger.complete_requests(completed);
    RETURN ARRAY(
        SELECT given_id FROM unnest(request_ids) given_id
        WHERE given_id <> ALL (completed) AND (gateway.view(given_id) -> 'steps' @> jsonb_build_array(
            jsonb_build_object('target', target_name, 'evidence', attestation - 'found'))) IS NOT TRUE);
END
$$;
CREATE OR REPLACE FUNCTION staff.complete_tasks(request_ids uuid[], actor text, target_name text, result text) RETURNS uuid[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.attest_tasks(request_ids, actor, target_name, result, chunks => NULL)
$$;
CREATE OR REPLACE FUNCTION staff.export_queue(request_id uuid, target_name text) RETURNS integer
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.queue FROM ledger.step s JOIN ledger.task_queues() q ON q.id = s.queue
    WHERE s.request = request_id AND q.target = target_name AND q.operation = 'export' ORDER BY s.state = 'done' LIMIT 1
$$;
CREATE OR REPLACE FUNCTION staff.upload_export(request_id uuid, actor text, queue_id integer, chunks bytea[], upload_hash bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE skipped uuid[] := ledger.attest_tasks(
    ARRAY[request_id], actor, (SELECT q.target FROM ledger.queue q WHERE q.id = queue_id), 'done', chunks);
BEGIN
    UPDATE ledger.export_chunk c SET file_hash = upload_hash
    WHERE skipped = '{}' AND c.request = request_id AND c.queue = queue_id AND c.number = 0 AND (c.file_hash = upload_hash) IS NOT FALSE;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'no-task' END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.omission_name(finding jsonb) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT left(coalesce(finding ->> 'about', finding ->> 'detail'), 500)
$$;
CREATE OR REPLACE FUNCTION ledger.all_findings() RETURNS TABLE (target text, region text, findings jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT f.target, f.region, f.findings FROM ledger.finding f
    UNION ALL
    SELECT f.target, t.regions[1], jsonb_agg(jsonb_build_object('weight', 'leaves-out', 'about', f.table_name || '.' || f.column_name, 'detail', format(
        'the content scan found identifiers of current data subjects in %s.%s that their erasure would not reach (rows: %s): add a rule, '
        'declare in dataMap that the column holds their data, or remove the data and scan again', f.table_name, f.column_name, f.row_count)))
    FROM ledger.scan_finding f JOIN ledger.target t ON t.name = f.target
    WHERE f.kind = 'uncovered-identifiers' AND t.regions <> '{}' GROUP BY 1, 2
$$;
CREATE OR REPLACE FUNCTION ledger.rebuild_omissions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE changed boolean;
BEGIN
    LOCK TABLE ledger.omission IN SHARE ROW EXCLUSIVE MODE;
    WITH reported AS (
        SELECT DISTINCT ON (f.target, entry.name) f.target, entry.name, entry.item ->> 'detail' AS detail,
               coalesce(entry.item -> 'declared', a.justification, CASE WHEN entry.item @> '{"deferrable": true}'
                   AND t.rules = CASE entry.item ->> 'since' WHEN '49' THEN t.rules_before_49 ELSE t.rules_before_upgrade END THEN
                   '{"reason": "PendingReview", "because": "found by an upgrade of Domicile, and not reviewed yet"}'::jsonb END) AS accepted
        FROM ledger.all_findings() f
        LEFT JOIN ledger.target t ON t.name = f.target
        CROSS JOIN LATERAL (SELECT item, ledger.omission_name(item) AS name FROM jsonb_array_elements(f.findings) AS j (item)) entry
        LEFT JOIN ledger.acceptance a ON a.target = f.target
            AND a.omission IN (entry.name, left(entry.item ->> 'detail', 500), entry.item ->> 'legacyDetail')
        WHERE entry.item ->> 'weight' = 'leaves-out' AND NOT ledger.is_retired_target(f.target)
        ORDER BY f.target, entry.name, a.justification IS NULL AND NOT entry.item ? 'declared', entry.item ? 'deferrable', entry.item ->> 'detail', a.omission),
    deleted AS (
        DELETE FROM ledger.omission o
        WHERE NOT EXISTS (SELECT FROM reported r WHERE r.target = o.target AND r.name = o.name) RETURNING 1),
    upserted AS (
        INSERT INTO ledger.omission AS o (target, name, detail, accepted) SELECT * FROM reported
        ON CONFLICT (target, name) DO UPDATE SET detail = excluded.detail, accepted = excluded.accepted
        WHERE (o.detail, o.accepted) IS DISTINCT FROM (excluded.detail, excluded.accepted) RETURNING 1)
    SELECT EXISTS (SELECT FROM deleted) OR EXISTS (SELECT FROM upserted) INTO changed;
    IF changed THEN
        PERFORM ledger.require_quorum_commit();
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION ledger.block_erasures(target_name text, digest text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE explanation text;
BEGIN
    SELECT 'erasures are on hold until the rules cover ' || o.name || ' or the omission is accepted, because an erasure would remove '
           || 'the only link to those rows; see the workflow''s RulesComplete condition'
    INTO explanation FROM ledger.omission o
    WHERE o.target = target_name AND o.accepted IS NULL AND EXISTS (
        SELECT FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS j (item)
        WHERE f.target = target_name AND j.item ? 'blocksErasure' AND ledger.omission_name(j.item) = o.name)
    ORDER BY o.name LIMIT 1;
    IF explanation IS NULL THEN
        SELECT 'erasures resume within two minutes, once all workers use the changed rules'
        INTO explanation FROM ledger.target t JOIN ledger.queue q ON q.target = t.name
        WHERE t.name = target_name AND (t.rules = digest) IS NOT TRUE AND t.rules_changed_at > now() - interval '2 minutes'
          AND q.failure = 'rules-leave-out' AND q.failure_expires_at > t.rules_changed_at
        LIMIT 1;
    END IF;
    IF explanation IS NULL THEN
        RETURN false;
    END IF;
    UPDATE ledger.queue q SET failure = 'rules-leave-out', detail = left(explanation, 500), failure_expires_at = now() + interval '20 seconds'
    WHERE q.target = target_name AND q.operation = 'erase' AND coalesce(q.failure_expires_at < now() + interval '10 seconds', true);
    RETURN true;
END
$$;
CREATE OR REPLACE FUNCTION ledger.with_omissions(steps jsonb) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(s.item || CASE WHEN s.item ->> 'state' = 'done' AND NOT s.item ? 'operation' AND o.listed IS NOT NULL
                                            THEN jsonb_build_object('omissions', o.listed) ELSE '{}' END ORDER BY s.n), '[]')
    FROM jsonb_array_elements(steps) WITH ORDINALITY AS s (item, n)
    CROSS JOIN LATERAL (
        SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'about', o.name, 'accepted', o.accepted, 'detail', CASE WHEN o.accepted IS NULL THEN o.detail END)) ORDER BY o.name)
        FROM ledger.omission o WHERE o.target = s.item ->> 'target') AS o (listed)
$$;
CREATE OR REPLACE FUNCTION worker.report_findings(target_name text, region text, digest text, new_findings jsonb) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    IF digest IS NOT NULL AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name AND t.rules = digest) THEN
        RETURN false;
    END IF;
    PERFORM ledger.inherit_scan_findings();
    INSERT INTO ledger.finding AS f (target, region, findings) VALUES (target_name, report_findings.region, new_findings)
    ON CONFLICT (target, region) DO UPDATE
    SET scanned_at = now(),
        findings = excluded.findings || CASE WHEN excluded.findings @> '[{"weight": "fails"}]' THEN (
            SELECT coalesce(jsonb_agg(old.item ORDER BY old.n), '[]')
            FROM jsonb_array_elements(f.findings) WITH ORDINALITY AS old (item, n)
            WHERE old.item ->> 'weight' = 'leaves-out' AND ledger.omission_name(old.item) <> 'unchecked data map'
              AND NOT EXISTS (SELECT FROM jsonb_array_elements(excluded.findings) AS new (item)
                              WHERE ledger.omission_name(new.item) = ledger.omission_name(old.item)))
            ELSE '[]' END;
    RETURN true;
END
$$;
CREATE OR REPLACE FUNCTION worker.publish_acceptances(revision bigint, accepted jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE changed boolean;
BEGIN
    PERFORM FROM ledger.revision r WHERE r.revision = publish_acceptances.revision AND NOT r.coordinated FOR SHARE;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    WITH published AS (
        SELECT DISTINCT ON (1, 2) item ->> 'target' AS target, left(item ->> 'omission', 500) AS omission,
               item - ARRAY['target', 'omission'] AS justification
        FROM jsonb_array_elements(publish_acceptances.accepted) WITH ORDINALITY AS j (item, n) ORDER BY 1, 2, n),
    deleted AS (
        DELETE FROM ledger.acceptance a
        WHERE NOT EXISTS (SELECT FROM published p WHERE p.target = a.target AND p.omission = a.omission) RETURNING 1),
    upserted AS (
        INSERT INTO ledger.acceptance AS a (target, omission, justification) SELECT * FROM published
        ON CONFLICT (target, omission) DO UPDATE SET justification = excluded.justification WHERE a.justification <> excluded.justification RETURNING 1)
    SELECT EXISTS (SELECT FROM deleted) OR EXISTS (SELECT FROM upserted) INTO changed;
    IF changed THEN
        PERFORM ledger.rebuild_omissions();
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION worker.resume_blocked_requests(max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE request_ids uuid[];
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.request r WHERE r.blocked_by_omission)
        OR EXISTS (SELECT FROM ledger.omission o WHERE o.accepted IS NULL) THEN
        RETURN 0;
    END IF;
    PERFORM ledger.require_quorum_commit();
    SELECT array_agg(x.id) INTO request_ids
    FROM (SELECT r.id FROM ledger.request r WHERE r.blocked_by_omission LIMIT max_rows FOR UPDATE SKIP LOCKED) x;
    IF request_ids IS NULL THEN
        RETURN 0;
    END IF;
    PERFORM ledger.complete_requests(request_ids);
    RETURN cardinality(request_ids);
END
$$;
CREATE OR REPLACE FUNCTION observer.omissions() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'held', (SELECT count(*) FROM ledger.request r WHERE r.blocked_by_omission),
        'scans', shared.content_scans(),
        'findings', coalesce((SELECT jsonb_agg(jsonb_build_object('target', f.target, 'region', f.region) || entry.item
                                               || CASE WHEN o.accepted IS NULL THEN '{}'
                                                       ELSE jsonb_build_object('accepted', o.accepted) END
                                               ORDER BY f.target, f.region)
            FROM ledger.all_findings() f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS entry (item)
            LEFT JOIN ledger.omission o
                ON entry.item ->> 'weight' = 'leaves-out' AND o.target = f.target AND o.name = ledger.omission_name(entry.item)
            WHERE NOT ledger.is_retired_target(f.target)), '[]'))
$$;
CREATE OR REPLACE FUNCTION worker.publish_data_map(target_name text, new_tables jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    INSERT INTO ledger.data_map AS m SELECT t.name, new_tables FROM ledger.target t WHERE t.name = target_name
    ON CONFLICT (target) DO UPDATE SET tables = excluded.tables WHERE m.tables <> excluded.tables;
END
$$;
CREATE OR REPLACE FUNCTION desk.data_map(target_name text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'tables', coalesce((SELECT m.tables FROM ledger.data_map m WHERE m.target = target_name), '[]'),
        'omissions', ARRAY(SELECT jsonb_build_object('about', o.name, 'accepted', o.accepted)
                           FROM ledger.omission o WHERE o.target = target_name ORDER BY o.accepted IS NOT NULL, o.name),
        'scans', shared.content_scans())
$$;
CREATE OR REPLACE FUNCTION desk.finish_with_omissions(request_id uuid, actor text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request r WHERE r.id = request_id AND r.blocked_by_omission FOR UPDATE;
    IF FOUND THEN
        PERFORM ledger.complete_requests(ARRAY[request_id], despite_omissions => true);
        UPDATE ledger.closed c SET decision = jsonb_build_object('by', actor, 'at', now()) WHERE c.id = request_id AND c.state = 'nobody-found';
        PERFORM ledger.append_audit_entry(request_id, actor, '{"act": "finish-with-omissions"}');
    END IF;
END
$$;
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
CREATE OR REPLACE FUNCTION ledger.queue_responses(request_ids uuid[], final_state text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE response_ids uuid[] := ARRAY(
    SELECT r.id FROM ledger.request r JOIN ledger.closed c ON c.id = ANY (ARRAY[r.id])
    WHERE r.id = ANY (request_ids) AND r.recipient IS NOT NULL AND final_state NOT IN ('withdrawn', 'unreadable')
        AND NOT c.steps @> '[{"evidence": {"reason": "filed-anew"}}]');
BEGIN
    UPDATE ledger.notice n SET state = 'canceled' WHERE n.request = ANY (request_ids) AND n.state <> 'accepted';
    UPDATE ledger.closed c SET response_required = true WHERE c.id = ANY (response_ids) AND NOT c.response_required;
    DELETE FROM ledger.contact c WHERE c.request = ANY (response_ids);
    WITH kept AS (
        INSERT INTO ledger.contact (request, due_at, expires_at, epoch, wrapped_key, ciphertext, encrypted_at, rotate_at, mailed)
        SELECT r.id, least(r.deadline, now() + ledger.contact_retention()), now() + ledger.contact_retention(),
               r.epoch, r.wrapped_key, r.recipient, coalesce(r.rewrapped_at, r.submitted_at), now() + interval '1 hour', true
        FROM ledger.request r WHERE r.id = ANY (response_ids) RETURNING request, due_at)
    INSERT INTO ledger.notice (request, letter, deadline) SELECT k.request, 'answer', k.due_at FROM kept k;
END
$$;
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
CREATE OR REPLACE FUNCTION worker.claim_letters(max_rows integer, with_releases boolean)
RETURNS TABLE (letter text, request_view jsonb, claimed_at timestamptz, epoch date, wrapped_key bytea, recipient bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH
    due AS MATERIALIZED (
        SELECT n.request, n.letter FROM ledger.notice n WHERE n.state = 'queued' AND n.due_at <= now() AND (with_releases OR n.letter <> 'release')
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
        IF updated.letter = 'extension' AND now() <= updated.deadline THEN
            PERFORM ledger.apply_action(updated.request, 'Domicile', jsonb_build_object('act', 'extend', 'details', jsonb_build_object(
                'to', updated.extended_to, 'reason', updated.extension_reason)));
        END IF;
    END LOOP;
END
$$;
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
    SET state = CASE WHEN n.state <> 'canceled' AND (is_open OR n.letter = 'answer') THEN 'failed' ELSE 'canceled' END,
        failure = 'bounced', reply_code = NULL, accepted_at = coalesce(n.accepted_at, now()), queued_at = now()
    WHERE n.request = request_id AND n.letter = letter_name;
    UPDATE ledger.request SET acknowledged_at = NULL WHERE id = request_id AND letter_name = 'receipt' AND acknowledged_at = sent.accepted_at;
    UPDATE ledger.closed SET responded_at = NULL WHERE id = request_id AND letter_name IN ('release', 'answer') AND responded_at = sent.accepted_at;
    RETURN 'changed';
END
$$;
CREATE OR REPLACE FUNCTION ledger.notice_delay_cutoff() RETURNS timestamptz
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT now() - interval '4 hours'
$$;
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
                WHEN 'release' THEN false
                WHEN 'extension' THEN (SELECT receipt.state FROM ledger.notice receipt WHERE receipt.request = n.request AND receipt.letter = 'receipt')
                    IN ('accepted', 'canceled')
                ELSE true END
        ORDER BY n.deadline, n.request LIMIT max_rows) unsent
    WHERE task_kind.name IN ('acknowledge', 'respond');
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_released(request_id uuid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT EXISTS (SELECT FROM ledger.notice n WHERE n.request = request_id AND n.letter = 'release' AND n.state NOT IN ('failed', 'canceled'))
        AND EXISTS (SELECT FROM ledger.request r WHERE r.id = request_id AND ledger.export_expiry(r) >= now())
$$;
CREATE OR REPLACE FUNCTION ledger.release_time(request_id uuid) RETURNS timestamptz
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT n.accepted_at FROM ledger.notice n WHERE n.request = request_id AND n.letter = 'release' AND n.state = 'accepted'
$$;
CREATE OR REPLACE FUNCTION ledger.is_late(request_id uuid, state text, deadline timestamptz) RETURNS boolean STABLE
    RETURN deadline < CASE state WHEN 'ready' THEN coalesce(ledger.release_time(request_id), now()) ELSE now() END;
CREATE OR REPLACE FUNCTION ledger.is_still_due(request_id uuid, state text, due_before timestamptz) RETURNS boolean STABLE
    RETURN state <> 'ready' OR due_before = 'infinity' OR ledger.release_time(request_id) IS NULL;
CREATE OR REPLACE FUNCTION ledger.is_downloaded(request_id uuid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT coalesce((SELECT e.entry::jsonb ->> 'act' = 'finish-download' FROM ledger.audit_entry e
                     WHERE e.request = request_id AND e.entry::jsonb ->> 'act' IN ('finish-download', 'release', 'revoke-release')
                     ORDER BY e.id DESC LIMIT 1), false)
$$;
CREATE OR REPLACE FUNCTION desk.log_review(request_id uuid, actor text) RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN ledger.check_download(request_id) = 'changed' THEN ledger.append_audit_entry(request_id, actor, '{"act": "review"}') END
$$;
CREATE OR REPLACE FUNCTION ledger.exclude_items(request_id uuid, details jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    result text := ledger.check_download(request_id);
    items bigint[];
BEGIN
    IF result <> 'changed' THEN
        RETURN result;
    END IF;
    SELECT ARRAY(SELECT unnest(s.excluded_items) UNION SELECT jsonb_array_elements(details -> 'excluded')::bigint
                 EXCEPT SELECT jsonb_array_elements(details -> 'restored')::bigint ORDER BY 1)
    INTO items FROM ledger.step s WHERE s.request = request_id AND s.queue = (details -> 'queue')::integer AND s.outcome IN ('exported', 'attested');
    IF NOT FOUND OR ledger.is_released(request_id) THEN
        RETURN 'too-late';
    END IF;
    UPDATE ledger.step s
    SET excluded_items = nullif(items, '{}'),
        evidence = CASE WHEN items = '{}' THEN s.evidence - 'excludedInReview' ELSE s.evidence || '{"excludedInReview": true}' END
    WHERE s.request = request_id AND s.queue = (details -> 'queue')::integer AND coalesce(s.excluded_items, '{}') <> items;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'already' END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.release_export(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE result text := ledger.check_download(request_id);
BEGIN
    IF result <> 'changed' THEN
        RETURN result;
    ELSIF ledger.is_released(request_id) THEN
        RETURN 'already';
    END IF;
    DELETE FROM ledger.notice n WHERE n.request = request_id AND n.letter = 'release';
    INSERT INTO ledger.notice (request, letter, deadline)
    SELECT r.id, 'release', r.deadline FROM ledger.request r WHERE r.id = request_id AND r.recipient IS NOT NULL;
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'too-late' END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.revoke_release(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE result text := ledger.check_download(request_id);
BEGIN
    IF result <> 'changed' THEN
        RETURN result;
    END IF;
    UPDATE ledger.notice n SET state = 'canceled' WHERE n.request = request_id AND n.letter = 'release' AND n.state IN ('queued', 'accepted');
    RETURN CASE WHEN FOUND THEN 'changed' ELSE 'already' END;
END
$$;
CREATE OR REPLACE FUNCTION gateway.revoke_dead_links(current_url text, known_for interval, max_rows integer) RETURNS integer
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT count(ledger.apply_action(released.id, 'Domicile', '{"act": "revoke-release"}')) FROM (
        SELECT r.id FROM ledger.request r
        WHERE r.state = 'ready' AND (
            SELECT ledger.is_released(r.id) AND NOT ledger.is_downloaded(r.id) FROM ledger.notice n
            WHERE n.request = r.id AND n.letter = 'release' AND (current_url IS NULL OR n.portal_url <> current_url)
                AND n.queued_at < now() - known_for + interval '5 minutes')
        LIMIT max_rows FOR UPDATE SKIP LOCKED) released
$$;
CREATE OR REPLACE FUNCTION gateway.log_portal_download(token bytea, OUT request uuid, OUT ticket bigint)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    request := (ledger.portal_session(token)).request;
    IF request IS NOT NULL THEN
        PERFORM ledger.lock_open_request(request);
        SELECT ledger.append_audit_entry(request, 'The data subject', '{"act": "download"}') INTO ticket WHERE ledger.is_released(request);
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION ledger.request_of_download(ticket bigint) RETURNS uuid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT e.request FROM ledger.audit_entry e
    WHERE e.id = ticket AND e.entry::jsonb ->> 'act' = 'download' AND ledger.is_released(e.request) AND NOT EXISTS (
        SELECT FROM ledger.audit_entry later WHERE later.request = e.request AND later.id > ticket AND later.entry::jsonb ->> 'act' = 'release')
$$;
CREATE OR REPLACE FUNCTION gateway.released_chunks(ticket bigint, queue_id integer, first_number integer, max_rows integer) RETURNS TABLE (number integer, ciphertext bytea)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.export_chunks((SELECT ledger.request_of_download(ticket)), queue_id, first_number, max_rows)
$$;
CREATE OR REPLACE FUNCTION gateway.finish_portal_download(ticket bigint) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE request_id uuid := ledger.request_of_download(ticket);
BEGIN
    PERFORM ledger.lock_open_request(request_id);
    PERFORM ledger.append_audit_entry(request_id, 'The data subject', '{"act": "finish-download"}')
    WHERE ledger.request_of_download(ticket) IS NOT NULL;
    RETURN FOUND;
END
$$;
CREATE OR REPLACE FUNCTION gateway.confirm_portal_download(token bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE request_id uuid := (ledger.portal_session(token)).request;
BEGIN
    IF request_id IS NULL THEN
        RETURN 'unknown';
    END IF;
    PERFORM ledger.lock_open_request(request_id);
    IF NOT ledger.is_downloaded(request_id) THEN
        RETURN 'too-late';
    END IF;
    RETURN replace(ledger.apply_action(request_id, 'The data subject', '{"act": "close"}'), 'too-late', 'already');
END
$$;
CREATE OR REPLACE FUNCTION ledger.opt_out_category(purposes text[]) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN purposes = '{sensitive}' THEN 'opt-out/only' WHEN 'sensitive' = ANY (purposes) THEN 'opt-out/combined' ELSE 'opt-out' END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.reduce_steps(all_steps jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    ignored_keys CONSTANT text[] := '{readAt,readFrom,coverage,erasedAt,answeredAt,position,transactionId,system,server,notedForRestores,standbys,replicas,
        secondaries,shards,counted,after,keys,messages,documents,records,files,versions,unfinishedUploads,tombstones,bytes,lockedVersions,
        lockedUntil,softDeletedUntil,oplogDays,residue,disk,binaryLogs,mayStayInFreeSpaceOf,earlierDeletion,attestedBy,exceptedBy,by,at}'::text[];
    limiting CONSTANT text[] := '{retained,attestation,notSearchedBy,notRead,leftToRetention,sharedIdentifiers,sharedRowsKeptIn,withheld,unreadableTables,partlyExportedTables,excludedInReview}'::text[];
    steps jsonb := all_steps #> '{}';
    has_retired boolean := steps @> '[{"outcome": {"outcome": "retired"}}]';
    reduced jsonb[] := '{}'::jsonb[];
    step jsonb;
    facts jsonb;
BEGIN
    FOR i IN 0 .. jsonb_array_length(steps) - 1 LOOP
        step := steps -> i;
        facts := step -> 'evidence';
        IF facts ? 'probed' AND NOT (has_retired OR step ? 'omissions' OR facts ?| limiting OR facts -> 'probed' ?| limiting
                                     OR step -> 'outcome' ? 'section' OR facts @? '$.erased[*].sharedRowsKeptIn') THEN
            step := CASE facts -> 'found' WHEN 'false' THEN '{"state": "done", "outcome": {"outcome": "absent"}, "evidence": {"found": false}}'::jsonb
                    ELSE '{"state": "done", "outcome": {"outcome": "absent"}}' END;
        ELSE
            facts := (coalesce(facts #> '{erased,0}', '{}') || coalesce(jsonb_path_query_first(facts, '$.erased[*] ? (exists(@.sharedRowsKeptIn))'), facts #> '{erased,1}', '{}')
                      || coalesce(facts -> 'probed', '{}')) - ignored_keys
                - '{found,rows}'::text[] || facts - '{erased,probed}'::text[] - ignored_keys - CASE WHEN step ? 'omissions' THEN '' ELSE 'rows' END
                || CASE WHEN NOT facts ? 'erased' THEN '{}'::jsonb
                        WHEN (facts ? 'retained' OR facts @? '$.erased[*].sharedRowsKeptIn')
                            AND NOT facts @? '$.erased[*] ? (!exists(@.rows) || @.rows.* > 0)' THEN '{"erased": []}'
                        ELSE '{"erased": [{}]}' END;
            IF facts ?| '{retained,withheld,rows}' THEN
                facts := regexp_replace(facts::text, '([^\\]": )\d+', '\1 1', 'g');
            END IF;
            step := jsonb_build_object(
                'state', 'done', 'target', CASE WHEN has_retired THEN step -> 'target' ELSE '""' END, 'operation', step -> 'operation',
                'outcome', CASE WHEN step -> 'outcome' ? 'until' THEN '{"outcome": "absent"}' ELSE step -> 'outcome' END, 'evidence', facts,
                'omissions', jsonb_path_query_array(step, '$.omissions[*] ? (!(@.accepted.reason == "NobodyInIt"))'));
        END IF;
        IF step <> ALL (reduced) THEN
            reduced := reduced || step;
        END IF;
    END LOOP;
    RETURN to_jsonb(reduced);
END
$$;
CREATE OR REPLACE FUNCTION ledger.outcome_key(steps jsonb) RETURNS bytea STABLE RETURN substring(sha256(jsonb_send(ledger.reduce_steps(steps))) FOR 16);
CREATE OR REPLACE FUNCTION worker.backfill_outcome_keys(max_rows integer) RETURNS integer
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    WITH filled AS (
        UPDATE ledger.closed c SET outcome_key = ledger.outcome_key(c.steps)
        WHERE c.id = ANY (ARRAY(SELECT unfilled.id FROM ledger.closed unfilled WHERE unfilled.outcome_key IS NULL LIMIT max_rows FOR UPDATE SKIP LOCKED)) RETURNING 1)
    SELECT count(*) FROM filled
$$;
CREATE OR REPLACE FUNCTION ledger.outcome_inputs(c ledger.closed) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN jsonb_build_object('kind', c.kind, 'regimes', c.regimes, 'state', c.state, 'decision', c.decision - 'by' - 'at',
                               'steps', ledger.reduce_steps(c.steps));
END
$$;
CREATE OR REPLACE FUNCTION ledger.report_attributes(request_ids uuid[], begins timestamptz, ends timestamptz)
RETURNS TABLE (id uuid, received timestamptz, kind text, regimes text[], outcome_group bytea, days integer, late boolean,
               answered timestamptz, extended boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT c.id, date_trunc('hour', c.received_at, 'UTC'), CASE c.kind WHEN 'opt-out' THEN ledger.opt_out_category(c.purposes) ELSE c.kind END,
           CASE WHEN c.id IN (SELECT a.request FROM ledger.appeal a) THEN '{appeals}' ELSE c.regimes END,
           CASE WHEN response.answered_at IS NOT NULL OR c.closed_at <= now() - ledger.contact_retention()
                THEN coalesce(c.outcome_key, ledger.outcome_key(c.steps)) || textsend(concat(c.state, c.regimes, c.decision - 'by' - 'at')) END,
           CASE WHEN response.answered_at IS NOT NULL THEN greatest(ceil(extract(epoch FROM response.answered_at - c.received_at) / 86400), 1)::integer END,
           lateness.late,
           CASE WHEN lateness.late AND cardinality(c.regimes) > 1 THEN date_trunc('hour', coalesce(response.answered_at, now()), 'UTC') END,
           CASE WHEN lateness.late THEN c.extended_to IS NOT NULL END
    FROM (SELECT * FROM ledger.closed src WHERE src.id = ANY (request_ids)
          UNION ALL
          SELECT * FROM ledger.closed src WHERE request_ids IS NULL AND src.received_at >= begins AND src.received_at < ends) c
    CROSS JOIN LATERAL (SELECT CASE WHEN c.response_required THEN c.responded_at ELSE c.closed_at END) response (answered_at)
    CROSS JOIN LATERAL (SELECT coalesce(response.answered_at, now()) > coalesce(c.extended_to, c.answer_by)) lateness (late)
$$;
CREATE OR REPLACE FUNCTION desk.compliance_metrics(laws text[], begins timestamptz[], ends timestamptz[]) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH
    years AS MATERIALIZED (SELECT * FROM unnest(laws, begins, ends) AS y (law, begins, ends)),
    span AS MATERIALIZED (SELECT min(y.begins) AS begins, max(y.ends) AS ends FROM years y),
    counted AS (
        SELECT src.received, src.kind, src.regimes, src.outcome_group, CASE WHEN src.outcome_group IS NOT NULL THEN src.id END AS example,
               NULL::jsonb AS outcome_inputs, NULL AS answer, NULL AS reason, NULL::text[] AS grounds,
               src.days, src.late, 1 AS n, src.answered, src.extended
        FROM span s CROSS JOIN LATERAL ledger.report_attributes(request_ids => NULL, begins => s.begins, ends => s.ends) src
        UNION ALL
        SELECT src.received, src.kind, src.regimes, NULL, NULL, src.outcome_inputs, src.answer, src.reason, src.grounds, src.days, src.late, src.n,
               coalesce(src.answered, src.received + make_interval(hours => 24 * src.days)), coalesce(src.extended, false)
        FROM ledger.purged_count src
        WHERE src.received >= (SELECT s.begins FROM span s) AND src.received < (SELECT s.ends FROM span s)
        UNION ALL
        SELECT date_trunc('hour', r.received_at, 'UTC'), CASE r.kind WHEN 'opt-out' THEN ledger.opt_out_category(r.purposes) ELSE r.kind END,
               CASE WHEN r.id IN (SELECT a.request FROM ledger.appeal a) THEN '{appeals}' ELSE r.regimes END,
               NULL, NULL, NULL, NULL, NULL, NULL, NULL, ledger.is_late(r.id, r.state, r.deadline), 1,
               date_trunc('hour', now(), 'UTC'), r.extended_to IS NOT NULL
        FROM ledger.request r
        WHERE r.received_at >= (SELECT s.begins FROM span s) AND r.received_at < (SELECT s.ends FROM span s))
    SELECT coalesce(jsonb_agg(ledger.legacy_outcome(grouped.outcome_inputs) || jsonb_strip_nulls(to_jsonb(grouped))), '[]')
    FROM (
        SELECT y.law, split_part(c.kind, '/', 1) AS kind, c.answer, c.reason, c.grounds, c.days, c.late,
               CASE WHEN c.late AND cardinality(c.regimes) > 1 AND y.law <> '' THEN
                   jsonb_build_object('received', c.received, 'answered', c.answered, 'extended', c.extended) END AS timing,
               sum(c.n) AS n, nullif(split_part(c.kind, '/', 2), '') AS limit_scope,
               coalesce(c.outcome_inputs, (SELECT ledger.outcome_inputs(example_row) FROM ledger.closed example_row WHERE example_row.id = (min(ARRAY[c.example]))[1])) AS outcome_inputs
        FROM counted c CROSS JOIN LATERAL unnest(CASE c.regimes WHEN '{appeals}' THEN c.regimes ELSE array_append(c.regimes, '') END) AS l (law)
        JOIN years y ON y.law = l.law AND c.received >= y.begins AND c.received < y.ends
        GROUP BY 1, c.kind, 3, 4, 5, 6, 7, 8, c.outcome_group, c.outcome_inputs) grouped
$$;
CREATE OR REPLACE FUNCTION ledger.format_register_entries(request_ids uuid[]) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(formatted.entry || jsonb_build_object(
        'appeal_of', (SELECT a.original FROM ledger.appeal a WHERE a.request = formatted.id))) ORDER BY formatted.id), '[]') FROM (
        SELECT r.id, jsonb_build_object(
            'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'received_at', r.received_at,
            'deadline', r.deadline, 'extension_reason', r.extension_reason, 'answer', 'open', 'late', ledger.is_late(r.id, r.state, r.deadline),
            'systems', (SELECT coalesce(jsonb_agg(q.target ORDER BY q.target), '[]')
                        FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
                        WHERE s.request = r.id AND s.outcome NOT IN ('retired', 'excepted') AND q.operation <> 'resolve')) AS entry
        FROM ledger.request r WHERE r.id = ANY (request_ids)
        UNION ALL
        SELECT c.id, ledger.legacy_outcome(inputs) || jsonb_build_object(
            'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'received_at', c.received_at,
            'deadline', coalesce(c.extended_to, c.answer_by), 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
            'responded_at', c.responded_at, 'outcome_inputs', inputs, 'days', attrs.days, 'late', attrs.late,
            'systems', jsonb_path_query_array(c.steps, '$[*] ? (@.outcome.outcome != "retired" && !exists(@.evidence.exception) && !(@.operation == "resolve")).target'))
        FROM ledger.report_attributes(request_ids, begins => NULL, ends => NULL) attrs JOIN ledger.closed c ON c.id = attrs.id
        LEFT JOIN ledger.outcome_inputs(c) inputs ON attrs.outcome_group IS NOT NULL) formatted
$$;
CREATE OR REPLACE FUNCTION desk.register(begins timestamptz, ends timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH scanned AS MATERIALIZED (
        SELECT merged.* FROM (
            (SELECT r.id, r.received_at FROM ledger.request r WHERE r.id > after_id ORDER BY r.id LIMIT max_rows)
            UNION ALL
            (SELECT c.id, c.received_at FROM ledger.closed c WHERE c.id > after_id ORDER BY c.id LIMIT max_rows)) merged
        ORDER BY merged.id LIMIT max_rows)
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'next', (SELECT s.id FROM scanned s ORDER BY s.id OFFSET max_rows - 1 LIMIT 1),
        'entries', ledger.format_register_entries(ARRAY(SELECT s.id FROM scanned s WHERE s.received_at >= begins AND s.received_at < ends))))
$$;
CREATE OR REPLACE FUNCTION desk.sample(begins timestamptz, ends timestamptz, seed bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT ledger.format_register_entries(ARRAY(
        SELECT candidate.id FROM (
            SELECT r.id, r.received_at FROM ledger.request r UNION ALL SELECT c.id, c.received_at FROM ledger.closed c) candidate
        WHERE candidate.received_at >= begins AND candidate.received_at < ends
        ORDER BY uuid_hash_extended(candidate.id, seed), candidate.id LIMIT max_rows))
$$;
CREATE OR REPLACE FUNCTION ledger.request_kinds() RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT '{"deletion":   {"operation": "erase",   "manual": false},
             "access":     {"operation": "export",  "manual": false},
             "correction": {"operation": "correct", "manual": true},
             "opt-out":    {"operation": "opt-out", "manual": true}}'::jsonb
$$;
CREATE OR REPLACE FUNCTION ledger.operation_of(kind text) RETURNS text IMMUTABLE RETURN ledger.request_kinds() -> kind ->> 'operation';
CREATE OR REPLACE FUNCTION ledger.is_manual_kind(kind text) RETURNS boolean IMMUTABLE RETURN (ledger.request_kinds() -> kind -> 'manual')::boolean;
CREATE OR REPLACE FUNCTION ledger.purposes_of(kind text, stored text[]) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE kind WHEN 'opt-out' THEN coalesce(stored, '{sale,advertising}') END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.needs_step(r ledger.request, operations text[], purposes text[]) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ledger.operation_of(r.kind) = ANY (operations)
        AND (r.kind <> 'opt-out' OR purposes && ledger.purposes_of(r.kind, r.purposes));
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_executable(r ledger.request) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT ledger.is_manual_kind(r.kind) OR (r.kind = 'opt-out' OR r.correction IS NOT NULL)
        AND (ledger.has_pending_step(r.id, ledger.operation_of(r.kind)) OR ledger.required_targets(r.id) <> '{}');
END
$$;
CREATE OR REPLACE FUNCTION ledger.manual_work(r ledger.request) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    IF r.kind = 'correction' THEN
        RETURN (SELECT jsonb_build_object('targets', array_agg(t.name ORDER BY t.name)) FROM ledger.target t
                WHERE t.regions <> '{}' AND 'correct' <> ALL (t.operations) HAVING count(*) > 0);
    END IF;
    RETURN (
        SELECT jsonb_build_object('purposes', array_agg(purpose)) FROM unnest(ledger.purposes_of(r.kind, r.purposes)) purpose
        WHERE purpose <> ALL (ARRAY(
            SELECT unnest(CASE WHEN EXISTS (SELECT FROM ledger.target)
                               THEN (SELECT t.purposes FROM ledger.target t WHERE t.name = q.target AND ledger.is_step_current(s, t))
                               ELSE r.purposes END)
            FROM ledger.step s JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue])
            WHERE s.request = r.id AND q.operation = 'opt-out' AND coalesce(s.evidence ->> 'reason', 'unresolved') = 'unresolved'))
        HAVING count(*) > 0);
END
$$;
CREATE OR REPLACE FUNCTION ledger.pending_selection(request_id uuid) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN (SELECT s.evidence FROM ledger.request r JOIN ledger.step s ON s.request = r.id
            WHERE r.id = request_id AND r.selected_accounts IS NULL AND s.evidence @> '{"awaitsSelection": true}' LIMIT 1);
END
$$;
CREATE OR REPLACE FUNCTION ledger.repeat_lookup(request_id uuid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE resolver_queue integer := (SELECT min(t.queue) FROM ledger.target t WHERE 'resolve' = ANY (t.operations));
BEGIN
    UPDATE ledger.step s
    SET queue = CASE WHEN resolver_queue IS NULL THEN s.queue ELSE ledger.ensure_operation_queue(resolver_queue, 'resolve') END,
        state = 'ready', outcome = NULL, evidence = NULL, finished_at = NULL, rules = NULL, deadline = r.deadline
    FROM ledger.request r, ledger.queue q
    WHERE r.id = request_id AND s.request = request_id AND q.id = s.queue AND q.operation = 'resolve' AND s.outcome = 'applied'
        AND (resolver_queue IS NOT NULL OR NOT ledger.is_retired_queue(q) OR s.evidence ? 'awaitsSelection');
    RETURN FOUND;
END
$$;
CREATE OR REPLACE FUNCTION ledger.recheck_skipped_targets(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    PERFORM ledger.repeat_lookup(s.request) FROM ledger.step s
    WHERE s.request = ANY (request_ids) AND s.evidence ->> 'reason' = 'unresolved'
        AND s.rules <> (SELECT t.rules FROM ledger.queue q JOIN ledger.target t ON t.name = q.target WHERE q.id = s.queue);
END
$$;
CREATE OR REPLACE FUNCTION ledger.repeat_lookups_after_wait(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    PERFORM ledger.repeat_lookup(r.id) FROM ledger.request r
    WHERE r.id = ANY (request_ids) AND r.submitted_identifiers IS NOT NULL AND ledger.pending_selection(r.id) IS NULL
        AND EXISTS (SELECT FROM ledger.step s WHERE s.request = r.id AND s.state = 'parked'
                    UNION ALL SELECT WHERE r.state = 'awaiting-approval');
END
$$;
CREATE OR REPLACE FUNCTION ledger.repeat_stale_lookups(steps tid[], target_name text) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    stale_before timestamptz := greatest(now() - interval '1 hour', (SELECT t.rules_changed_at FROM ledger.target t WHERE t.name = target_name));
    stale record;
BEGIN
    FOR stale IN
        SELECT s.ctid, s.request FROM ledger.step s
        WHERE s.ctid = ANY (steps) AND NOT s.settling AND EXISTS (
            SELECT FROM ledger.step lookup WHERE lookup.request = s.request AND lookup.outcome = 'applied' AND lookup.finished_at < greatest(stale_before,
                CASE s.last_failure WHEN 'legal-hold' THEN (SELECT max(h.released_at) FROM ledger.legal_hold h) END)
                AND (SELECT q.operation FROM ledger.queue q WHERE q.id = lookup.queue) = 'resolve' OFFSET 0)
    LOOP
        CONTINUE WHEN (SELECT 'processing' <> ALL (coalesce(r.purposes, '{}')) AND r.kind = 'opt-out' FROM ledger.request r WHERE r.id = stale.request);
        steps := array_remove(steps, stale.ctid);
        PERFORM FROM ledger.request r WHERE r.id = stale.request FOR UPDATE SKIP LOCKED;
        IF FOUND AND ledger.repeat_lookup(stale.request) THEN
            UPDATE ledger.step s SET state = 'parked', due_at = NULL, erasure = ledger.pending_evidence(s, ledger.timeline(), assume_lost_claim => true)
            WHERE s.request = stale.request AND (s.ctid = stale.ctid OR s.state IN ('ready', 'waiting') AND NOT s.settling)
                AND (SELECT q.operation FROM ledger.queue q WHERE q.id = s.queue) <> 'resolve';
        END IF;
    END LOOP;
    RETURN steps;
END
$$;
CREATE OR REPLACE FUNCTION worker.resolution_state(request_ids uuid[])
RETURNS TABLE (id uuid, submitted bytea, candidates bytea, selected_accounts integer[], shared_hashes bytea[], age_seconds bigint,
               restricts_processing boolean, contradicted boolean, resolver_changed boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT r.id, coalesce(r.submitted_identifiers, r.ciphertext), r.candidates, r.selected_accounts,
           ARRAY(SELECT own.search_hash FROM ledger.subject_index own
                 WHERE own.request = r.id AND EXISTS (SELECT FROM ledger.subject_index any_request WHERE any_request.search_hash = own.search_hash AND any_request.shared)),
           extract(epoch FROM now() - r.submitted_at)::bigint, coalesce('processing' = ANY (r.purposes), false),
           coalesce(r.contradicted, false), r.resolver_changed
    FROM ledger.request r WHERE r.id = ANY (request_ids)
$$;
CREATE OR REPLACE FUNCTION worker.find_partial_erasure(request_id uuid, address jsonb, yielded_names text[], account_hashes bytea[])
RETURNS uuid
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
BEGIN
    RETURN (
        WITH address_parts AS (SELECT part.hashes FROM jsonb_to_recordset(address) AS part (hashes bytea[]))
        SELECT other.id
        FROM unnest(array_remove(ledger.matching_requests((
            SELECT part.hashes FROM address_parts part
            ORDER BY cardinality(ARRAY(SELECT 1 FROM ledger.subject_index indexed WHERE indexed.search_hash = ANY (part.hashes) LIMIT 100)) LIMIT 1)), request_id)) other (id)
        CROSS JOIN LATERAL (
            SELECT e.name, e.hash, e.closed_at FROM ledger.partial_erasure e WHERE e.request = other.id
            UNION ALL
            SELECT n.name, substring(r.hashes FROM 32 * n.i::integer - 31 FOR 32), NULL
            FROM (SELECT * FROM ledger.request open_request WHERE open_request.id = other.id OFFSET 0) r, unnest(r.names) WITH ORDINALITY AS n (name, i)
            WHERE r.kind = 'deletion' AND r.state <> 'awaiting-approval'
            OFFSET 0) identifier
        WHERE identifier.name = ANY (yielded_names) AND identifier.hash <> ALL (account_hashes)
            AND ARRAY(SELECT indexed.search_hash FROM ledger.subject_index indexed WHERE indexed.request = other.id) && ALL (SELECT part.hashes FROM address_parts part)
            AND NOT EXISTS (SELECT FROM ledger.erased e WHERE e.hash = identifier.hash AND e.erased_at > identifier.closed_at
                                AND NOT EXISTS (SELECT FROM ledger.partial_erasure also_partial WHERE also_partial.request = e.request))
        ORDER BY other.id DESC LIMIT 1);
END
$$;
CREATE OR REPLACE FUNCTION worker.finish_resolutions(results jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    result record;
    resolved_ids uuid[] := '{}';
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request r WHERE r.id = ANY (ARRAY(SELECT (element ->> 'request')::uuid FROM jsonb_array_elements(results) element))
    ORDER BY r.id FOR UPDATE;
    FOR result IN
        SELECT * FROM jsonb_to_recordset(results) AS reported (
            request uuid, lane integer, lease uuid, evidence jsonb, identifiers bytea, names text[], hashes bytea,
            search_hashes bytea[], folded_hashes bytea[], shared_hashes bytea[], candidates bytea, selected_accounts integer[],
            contradicted boolean, resolver_changed boolean, replaced_hashes bytea[])
    LOOP
        UPDATE ledger.step s
        SET state = 'done', outcome = 'applied', lease = NULL, worker = NULL, due_at = NULL, finished_at = now(),
            evidence = result.evidence || CASE WHEN result.evidence ? 'awaitsSelection' AND r.state <> 'awaiting-approval'
                                               THEN '{"approved": true}'::jsonb ELSE '{}' END
        FROM ledger.request r
        WHERE r.id = result.request AND s.request = result.request AND s.queue = result.lane AND s.lease = result.lease;
        CONTINUE WHEN NOT FOUND;
        resolved_ids := resolved_ids || result.request;
        UPDATE ledger.request r
        SET submitted_identifiers = coalesce(r.submitted_identifiers, r.ciphertext), ciphertext = result.identifiers, names = result.names,
            folded_hashes = nullif(ARRAY(SELECT unnest(r.folded_hashes || result.folded_hashes) EXCEPT SELECT unnest(result.replaced_hashes)), '{}'),
            hashes = result.hashes, candidates = result.candidates, selected_accounts = result.selected_accounts,
            contradicted = result.contradicted, resolver_changed = coalesce(result.resolver_changed, false),
            state = CASE WHEN result.evidence ? 'awaitsSelection' THEN 'awaiting-approval' ELSE r.state END
        WHERE r.id = result.request;
        INSERT INTO ledger.subject_index (request, search_hash)
        SELECT result.request, unnest(result.search_hashes)
        EXCEPT SELECT indexed.request, indexed.search_hash FROM ledger.subject_index indexed WHERE indexed.request = result.request;
        UPDATE ledger.subject_index indexed SET shared = true WHERE indexed.request = result.request AND indexed.search_hash = ANY (result.shared_hashes);
        IF result.replaced_hashes <> '{}' THEN
            DELETE FROM ledger.subject_index indexed USING ledger.request r
            WHERE r.id = result.request AND r.kind <> 'opt-out' AND indexed.request = result.request AND indexed.search_hash = ANY (result.replaced_hashes);
        END IF;
        UPDATE ledger.step s
        SET state = 'parked', outcome = NULL, until = NULL, evidence = NULL, finished_at = NULL, rules = NULL,
            lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = ledger.erasure_evidence(s)
        WHERE s.request = result.request AND s.queue <> result.lane AND s.state <> 'parked'
            AND (s.evidence ->> 'reason' = 'unresolved'
                 OR result.evidence ? 'awaitsSelection' AND coalesce(s.outcome, '') NOT IN ('retired', 'excepted'));
    END LOOP;
    PERFORM ledger.add_missing_steps(resolved_ids);
    UPDATE ledger.step s
    SET state = 'done', outcome = 'retired', due_at = NULL, settling = false, erasure = NULL, finished_at = now(),
        rules = (SELECT t.rules FROM ledger.target t WHERE t.name = q.target),
        evidence = coalesce(ledger.erasure_evidence(s), '{}') || '{"reason": "unresolved"}'
    FROM jsonb_to_recordset(results) AS reported (request uuid, unresolved_targets text[]), ledger.queue q
    WHERE reported.request = ANY (resolved_ids) AND s.request = reported.request AND s.state IN ('parked', 'ready', 'waiting')
        AND q.id = s.queue AND q.target = ANY (reported.unresolved_targets);
    PERFORM ledger.suppress_opt_outs(resolved_ids);
    PERFORM ledger.advance_requests(resolved_ids);
END
$$;
CREATE OR REPLACE FUNCTION staff.select_accounts(request_id uuid, actor text, positions integer[]) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    action jsonb := jsonb_build_object('act', 'select-accounts', 'details', jsonb_build_object('accounts', positions));
    lookup jsonb;
    outcome text;
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request r WHERE r.id = request_id FOR UPDATE;
    IF NOT FOUND AND NOT EXISTS (SELECT FROM ledger.closed c WHERE c.id = request_id) THEN
        RETURN 'unknown';
    END IF;
    lookup := ledger.pending_selection(request_id);
    IF lookup IS NULL THEN
        RETURN CASE WHEN EXISTS (SELECT FROM ledger.request_changes(request_id, after_entry => 0) c WHERE c.entry -> 'details' = action -> 'details')
                    THEN 'already' ELSE 'too-late' END;
    ELSIF (1 <= ALL (positions) AND (lookup ->> 'accounts')::integer >= ALL (positions)) IS NOT TRUE THEN
        RETURN 'out-of-range';
    ELSIF cardinality(positions) > 1 AND lookup ? 'selectOnlyOne' THEN
        RETURN 'only-one';
    END IF;
    UPDATE ledger.request r SET selected_accounts = positions WHERE r.id = request_id;
    outcome := CASE WHEN lookup ? 'approved' THEN ledger.approve(request_id) ELSE ledger.apply_action(request_id, actor, '{"act": "approve"}') END;
    IF outcome = 'changed' THEN
        PERFORM ledger.append_audit_entry(request_id, actor, action);
    ELSE
        UPDATE ledger.request r SET selected_accounts = NULL WHERE r.id = request_id;
    END IF;
    RETURN outcome;
END
$$;
CREATE OR REPLACE FUNCTION ledger.contact_retention() RETURNS interval
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT interval '720 hours'
$$;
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
CREATE OR REPLACE FUNCTION ledger.store_letter(request_id uuid, letter_name text, content jsonb) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.sent_letter (request, audit_entry, language, body)
    SELECT request_id, max(e.id), content ->> 'language', content ->> 'body' FROM ledger.audit_entry e
    WHERE content ? 'body' AND e.request = request_id AND e.entry::jsonb ->> 'act' = 'letter' AND e.entry::jsonb #>> '{details,letter}' = letter_name
    HAVING count(*) > 0
    ON CONFLICT DO NOTHING
$$;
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
CREATE OR REPLACE FUNCTION worker.replace_contacts(requests uuid[], epochs date[], wrapped_keys bytea[], ciphertexts bytea[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.contact c
    SET epoch = replacement.epoch, wrapped_key = replacement.wrapped_key, ciphertext = replacement.ciphertext, encrypted_at = now(),
        rotate_at = least(greatest((replacement.epoch + 1)::timestamp AT TIME ZONE 'UTC', c.rotate_at), c.expires_at)
    FROM unnest(requests, epochs, wrapped_keys, ciphertexts) AS replacement (request, epoch, wrapped_key, ciphertext)
    WHERE c.request = replacement.request;
END
$$;
CREATE OR REPLACE FUNCTION observer.demand() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off SET max_parallel_workers_per_gather = 0 AS $$
    WITH
    bucket_bounds AS MATERIALIZED (
        SELECT now() || array_agg(now() + make_interval(secs => 60 * power(1.05::double precision, n)) ORDER BY n) AS at
        FROM generate_series(0, 280) n),
    retired AS MATERIALIZED (
        SELECT coalesce(array_agg(q.id), '{}') AS queues,
               (SELECT rpad(lpad(to_hex((extract(epoch FROM r.at - interval '1 minute') * 1000)::bigint), 12, '0'), 32, '0')::uuid
                FROM (SELECT CASE WHEN coordinated AND ledger.is_multi_cluster() THEN now() ELSE reported_at END FROM ledger.revision) r (at)) AS since
        FROM ledger.queue q WHERE ledger.is_retired_queue(q)),
    backlog AS MATERIALIZED (
        SELECT s.queue, width_bucket(s.deadline, (SELECT b.at FROM bucket_bounds b)) AS bucket, min(s.deadline) AS by, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting')
            AND (s.queue <> ALL ((SELECT r.queues FROM retired r)::integer[]) OR s.request >= (SELECT r.since FROM retired r))
        GROUP BY 1, 2
        UNION ALL
        SELECT t.queue, width_bucket(d.at, (SELECT b.at FROM bucket_bounds b)), d.at, 1
        FROM ledger.target t, (SELECT now() + interval '30 days') d (at)
        WHERE 'resolve' = ANY (t.operations) AND EXISTS (SELECT FROM ledger.unresolved_holds())),
    leases AS MATERIALIZED (
        SELECT s.queue, s.worker, count(*) AS steps
        FROM ledger.step s WHERE s.state = 'leased' AND s.due_at > now() GROUP BY 1, 2),
    fresh AS (
        SELECT s.queue, count(*) AS steps
        FROM ledger.step s
        WHERE s.state IN ('ready', 'leased', 'waiting') AND s.request >= (
            SELECT rpad(lpad(to_hex((extract(epoch FROM now() - interval '1 minute') * 1000)::bigint), 12, '0'), 32, '0')::uuid)
        GROUP BY 1),
    queues AS MATERIALIZED (
        SELECT q.id, q.target || CASE q.operation WHEN 'erase' THEN '' WHEN 'export' THEN '/exports' ELSE '/' || q.operation END AS target,
               coalesce(nullif(t.regions, '{}'), q.regions) AS regions, coalesce(q.failure_expires_at > now(), false) AS is_blocked
        FROM ledger.queue q LEFT JOIN ledger.target t ON t.name = q.target WHERE NOT q.manual),
    due AS (
        SELECT per_bucket.target, per_bucket.regions, sum(per_bucket.steps) AS steps,
               jsonb_agg(jsonb_build_array(extract(epoch FROM per_bucket.by), per_bucket.steps) ORDER BY per_bucket.by) AS list
        FROM (SELECT q.target, q.regions, min(c.by) AS by, sum(c.steps) AS steps
              FROM queues q JOIN backlog c ON c.queue = q.id GROUP BY q.target, q.regions, c.bucket) per_bucket
        GROUP BY 1, 2),
    service_times AS (
        SELECT timing.target, sum(timing.spent * f.decay) / sum(timing.weight * f.decay) AS step, max(timing.longest) AS longest,
               round(sum(timing.fresh * ledger.decay_factor(timing.reported_at, half_life => 42)))::bigint AS fresh
        FROM ledger.service_time timing CROSS JOIN LATERAL (SELECT ledger.decay_factor(timing.reported_at, half_life => 600)) f (decay) GROUP BY 1),
    work AS (
        SELECT q.target, q.regions, bool_or(q.is_blocked) AS is_blocked, coalesce(sum(lease.steps), 0) AS leased,
               coalesce(sum(f.steps), 0) AS fresh
        FROM queues q
        LEFT JOIN (SELECT queue, sum(steps) AS steps FROM leases GROUP BY 1) lease ON lease.queue = q.id
        LEFT JOIN fresh f ON f.queue = q.id
        GROUP BY 1, 2)
    SELECT jsonb_build_object(
        'at', extract(epoch FROM now()),
        'ledger', (SELECT d.oid::text FROM pg_database d WHERE d.datname = current_database())
            || '-' || (SELECT extract(epoch FROM min(v.applied_at))::bigint FROM ledger.schema_version v),
        'timeline', ledger.timeline(),
        'steps', (SELECT coalesce(sum(c.steps), 0) FROM backlog c JOIN queues q ON q.id = c.queue),
        'lanes', coalesce((SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'target', w.target, 'regions', to_jsonb(w.regions), 'due', coalesce(d.list, '[]'), 'leased', w.leased,
            'fresh', w.fresh + coalesce(timing.fresh, 0), 'held_up', w.is_blocked,
            'pace', CASE WHEN timing.step IS NOT NULL THEN jsonb_build_object('step', timing.step, 'longest', timing.longest) END))
            ORDER BY w.target, w.regions)
            FROM work w LEFT JOIN due d USING (target, regions) LEFT JOIN service_times timing USING (target)
            WHERE d.steps > 0 OR timing.fresh > 0
                AND EXISTS (SELECT FROM ledger.target t WHERE t.name = split_part(w.target, '/', 1))), '[]'),
        'busy', coalesce((SELECT jsonb_agg(DISTINCT lease.worker) FROM leases lease), '[]'),
        'room', (SELECT greatest(0, least(
                current_setting('max_connections')::integer
                    - current_setting('superuser_reserved_connections')::integer - count(*),
                (SELECT d.datconnlimit FROM pg_database d WHERE d.datname = current_database() AND d.datconnlimit >= 0)
                    - count(*) FILTER (WHERE a.datname = current_database())))
            FROM pg_stat_activity a WHERE a.datid IS NOT NULL AND a.usesysid IS NOT NULL
                AND coalesce(a.usename, '') !~ regexp_replace('^' || session_user, '-(observer|gateway)$', '-(worker|ledger)$')))
$$;
CREATE OR REPLACE FUNCTION ledger.decay_factor(since timestamptz, half_life double precision) RETURNS double precision
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT exp(-ln(2) * least(greatest(extract(epoch FROM now() - since), 0) / half_life, 60))
$$;
CREATE OR REPLACE FUNCTION worker.report_batch_stats(target_name text, region text, spent double precision, weight double precision, longest double precision,
                            fresh double precision) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    INSERT INTO ledger.service_time AS stored (target, region, spent, weight, longest, fresh)
    VALUES (report_batch_stats.target_name, report_batch_stats.region, report_batch_stats.spent, report_batch_stats.weight, report_batch_stats.longest, report_batch_stats.fresh)
    ON CONFLICT ON CONSTRAINT service_time_pkey DO UPDATE SET
        spent = stored.spent * ledger.decay_factor(stored.reported_at, half_life => 600) + excluded.spent,
        weight = stored.weight * ledger.decay_factor(stored.reported_at, half_life => 600) + excluded.weight,
        longest = greatest(stored.longest * ledger.decay_factor(stored.reported_at, half_life => 600), excluded.longest),
        fresh = stored.fresh * ledger.decay_factor(stored.reported_at, half_life => 42) + excluded.fresh,
        reported_at = now();
END
$$;
CREATE OR REPLACE FUNCTION worker.sample_load(OUT writers bigint, OUT max_steps bigint)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT sum(a.backend_xid::text::bigint) INTO writers
    FROM pg_stat_get_activity(NULL) a JOIN pg_roles r ON r.oid = a.usesysid
    WHERE a.backend_xid IS NOT NULL AND NOT r.rolsuper
      AND r.rolname !~ '^(rights-.*-(worker|ledger|observer)|domicile-cleanup)$';
    max_steps := pg_relation_size('ledger.step') / 80;
END
$$;
CREATE OR REPLACE FUNCTION ledger.required_targets(request_id uuid) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE r ledger.request := (SELECT stored FROM ledger.request stored WHERE stored.id = request_id);
BEGIN
    RETURN ARRAY(SELECT t.name FROM ledger.target t WHERE ledger.needs_step(r, t.operations, t.purposes) ORDER BY t.name);
END
$$;
CREATE OR REPLACE FUNCTION ledger.is_step_current(s ledger.step, t ledger.target) RETURNS boolean STABLE
    RETURN CASE WHEN s.state <> 'done' OR s.outcome IN ('excepted', 'attested') THEN true
                WHEN s.outcome = 'retired' THEN s.evidence ->> 'reason' = 'filed-anew'
                    OR s.evidence ->> 'reason' = 'unresolved' AND coalesce(s.rules = t.rules, true)
                WHEN s.finished_at <= t.system_changed_at THEN false
                WHEN s.rules IS NULL THEN s.finished_at >= t.rules_changed_at + interval '2 minutes'
                ELSE s.rules = t.rules END;
CREATE OR REPLACE FUNCTION ledger.is_step_missing(request_id uuid, t ledger.target) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.needs_step(r, t.operations, t.purposes) AND NOT EXISTS (
        SELECT FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
        WHERE s.request = request_id AND q.target = t.name AND q.operation <> 'resolve' AND ledger.is_step_current(s, t))
    FROM ledger.request r WHERE r.id = request_id
$$;
CREATE OR REPLACE FUNCTION ledger.add_missing_steps(request_ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT ledger.recheck_skipped_targets(request_ids);
    INSERT INTO ledger.step AS s (request, queue, state, deadline, received_at)
    SELECT r.id, ledger.ensure_operation_queue(t.queue, ledger.operation_of(r.kind)),
           CASE WHEN ledger.may_start(r, t.name) THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
    FROM ledger.request r CROSS JOIN ledger.target t
    WHERE r.id = ANY (request_ids) AND ledger.is_step_missing(r.id, t)
    ON CONFLICT (request, queue) DO UPDATE
    SET (state, due_at) = (
            SELECT CASE WHEN has_stale_worker THEN 'waiting' ELSE excluded.state END,
                   CASE WHEN has_stale_worker AND s.rules IS NULL THEN t.rules_changed_at + interval '2 minutes'
                        WHEN has_stale_worker THEN now() + interval '10 seconds' END
            FROM ledger.queue q JOIN ledger.target t ON t.name = q.target
            CROSS JOIN LATERAL (SELECT excluded.state = 'ready' AND NOT q.manual AND s.finished_at >= greatest(t.rules_changed_at, t.system_changed_at)
                                       AND (s.outcome <> 'retired' OR s.rules IS NOT NULL)) staleness (has_stale_worker)
            WHERE q.id = s.queue),
        deadline = excluded.deadline, outcome = NULL, until = NULL, section = NULL, evidence = NULL, finished_at = NULL,
        rules = NULL, timeline = excluded.timeline,
        erasure = CASE WHEN ledger.is_erasure_queue(s.queue) AND s.evidence ? 'erased'
                       THEN s.evidence - ARRAY['probed', 'reason', 'by', 'at'] END
$$;
CREATE OR REPLACE FUNCTION ledger.has_pending_step(request_id uuid, step_operation text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.step s WHERE s.request = request_id AND s.state <> 'done'
                       AND step_operation = (SELECT q.operation FROM ledger.queue q WHERE q.id = s.queue));
END
$$;
CREATE OR REPLACE FUNCTION ledger.may_start(r ledger.request, target_name text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN r.state = 'open' AND NOT ledger.has_pending_step(r.id, 'resolve') AND coalesce(target_name = ANY (r.confirmed_targets), true)
        AND NOT (r.kind = 'deletion' AND ledger.lock_covering_holds(r.id, target_name));
END
$$;
CREATE OR REPLACE FUNCTION ledger.waiting_for(r ledger.request) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN CASE WHEN ledger.has_pending_step(r.id, 'resolve') THEN 'resolution'
                WHEN r.state = 'awaiting-approval' THEN 'approval'
                WHEN r.state = 'open' THEN coalesce((
                    SELECT CASE bool_and(coalesce(q.target <> ALL (r.confirmed_targets), false)) WHEN true THEN 'exception' WHEN false THEN 'hold' END
                    FROM ledger.step s JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue]) WHERE s.request = r.id AND s.state = 'parked'),
                    (SELECT 'hold' FROM ledger.step s WHERE ledger.has_legal_holds() AND s.request = r.id AND ledger.awaits_held_rows(s) LIMIT 1)) END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.unpark_steps(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    UPDATE ledger.step s SET state = 'ready', timeline = ledger.timeline()
    WHERE s.request = ANY (request_ids) AND s.state = 'parked' AND ledger.may_start(
        (SELECT r FROM ledger.request r WHERE r.id = s.request), (SELECT q.target FROM ledger.queue q WHERE q.id = s.queue));
END
$$;
CREATE OR REPLACE FUNCTION ledger.park_steps(request_ids uuid[], queues integer[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    UPDATE ledger.step s
    SET state = 'parked', lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = ledger.erasure_evidence(s)
    WHERE s.request = ANY (request_ids) AND s.queue = ANY (queues) AND s.state NOT IN ('done', 'parked')
$$;
CREATE OR REPLACE FUNCTION ledger.advance_requests(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    PERFORM ledger.add_missing_steps(ARRAY(
        SELECT r.id FROM (SELECT stored.id, stored.state FROM ledger.request stored WHERE stored.id = ANY (request_ids) OFFSET 0) r
        WHERE r.state NOT IN ('in-review', 'ready')));
    PERFORM ledger.unpark_steps(request_ids);
    PERFORM ledger.complete_requests(request_ids);
END
$$;
CREATE OR REPLACE FUNCTION shared.version(OUT version integer, OUT compatible_since integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.version, v.compatible_since FROM ledger.schema_version v ORDER BY v.version DESC LIMIT 1
$$;
CREATE OR REPLACE FUNCTION ledger.require_quorum_commit() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    PERFORM pg_logical_emit_message(true, 'domicile', '');
END
$$;
CREATE OR REPLACE FUNCTION ledger.lock_open_request(request_id uuid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    PERFORM FROM ledger.request WHERE id = request_id FOR UPDATE;
    RETURN CASE WHEN FOUND THEN NULL WHEN EXISTS (SELECT FROM ledger.closed WHERE id = request_id) THEN 'closed' ELSE 'unknown' END;
END
$$;
CREATE OR REPLACE FUNCTION gateway.submit_requests(submissions shared.submission[], targets shared.target[], actor text)
RETURNS TABLE (number integer, result text, request uuid)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
    ids uuid[];
    queues integer[];
    new_ids uuid[];
    closed_ids uuid[];
    new_options jsonb[];
    has_messages boolean;
    is_plain_erasure boolean;
    current_timeline integer;
BEGIN
    PERFORM ledger.require_quorum_commit();
    IF coalesce(cardinality(targets), 0) = 0 THEN
        RAISE EXCEPTION 'a request requires at least one target' USING ERRCODE = 'DR001';
    END IF;
    queues := ledger.ensure_queues(targets);
    SELECT array_agg(submission.id), count(submission.message) > 0, bool_and(submission.kind = 'deletion' AND submission.options IS NULL)
        AND NOT EXISTS (SELECT FROM unnest(targets) t WHERE 'erase' <> ALL (t.operations))
    INTO ids, has_messages, is_plain_erasure FROM unnest(submissions) submission;
    WITH inserted AS (
        INSERT INTO ledger.request (id, kind, regimes, channel, state, received_at, acknowledge_by, answer_by, subject,
                                    idempotency, content, epoch, wrapped_key, ciphertext, names, hashes, review_if_no_match, folded_hashes)
        SELECT submission.id, submission.kind, submission.regimes, submission.channel,
               CASE WHEN submission.needs_approval THEN 'awaiting-approval' WHEN ledger.is_manual_kind(submission.kind) THEN 'in-review' ELSE 'open' END,
               submission.received_at, submission.acknowledge_by, submission.answer_by, submission.subject_hash, submission.idempotency_hash, submission.content_hash, submission.key_epoch,
               submission.wrapped_key, submission.ciphertext, submission.names, submission.exact_hashes, submission.review_if_no_match, nullif(submission.folded_hashes, '{}')
        FROM unnest(submissions) submission ORDER BY submission.idempotency_hash, submission.id
        ON CONFLICT DO NOTHING
        RETURNING id)
    SELECT coalesce(array_agg(id), '{}') INTO new_ids FROM inserted;
    SELECT array_agg(r.id) INTO closed_ids FROM ledger.request r
    WHERE r.id = ANY (new_ids)
      AND (r.id = (SELECT c.id FROM ledger.closed c WHERE c.id >= r.id ORDER BY c.id LIMIT 1)
           OR r.idempotency = (SELECT c.idempotency FROM ledger.closed c WHERE c.idempotency >= r.idempotency
                               ORDER BY c.idempotency LIMIT 1));
    IF closed_ids IS NOT NULL THEN
        DELETE FROM ledger.request WHERE id = ANY (closed_ids);
        new_ids := ARRAY(SELECT new_id FROM unnest(new_ids) new_id WHERE new_id <> ALL (closed_ids));
    END IF;
    INSERT INTO ledger.subject_index (request, search_hash)
    SELECT DISTINCT submission.id, unnest(submission.search_hashes) FROM unnest(submissions) submission
    WHERE cardinality(new_ids) = cardinality(ids) OR submission.id = ANY (new_ids);
    IF has_messages THEN
        INSERT INTO ledger.message (request, ciphertext)
        SELECT submission.id, submission.message FROM unnest(submissions) submission
        WHERE submission.message IS NOT NULL AND submission.id = ANY (new_ids)
        ON CONFLICT DO NOTHING;
    END IF;
    IF actor IS NOT NULL THEN
        PERFORM ledger.append_audit_entry(stored.id, actor, CASE WHEN submissions[array_position(ids, stored.id)].self_approvable
            THEN '{"act": "file", "details": {"selfApproval": true}}'::jsonb ELSE '{"act": "file"}' END)
        FROM unnest(new_ids) stored (id) ORDER BY array_position(ids, stored.id);
    END IF;
    IF is_plain_erasure AND NOT ledger.has_legal_holds() THEN
        current_timeline := ledger.timeline();
        INSERT INTO ledger.step (request, queue, state, deadline, received_at, timeline)
        SELECT r.id, q.id, CASE r.state WHEN 'open' THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at, current_timeline
        FROM ledger.request r CROSS JOIN unnest(queues) q (id) WHERE r.id = ANY (new_ids);
    ELSE
        new_options := ARRAY(SELECT submissions[array_position(ids, stored.id)].options FROM unnest(new_ids) stored (id));
        PERFORM ledger.create_steps(new_ids, new_options, targets, queues);
        PERFORM ledger.apply_options(new_ids, new_options);
    END IF;
    IF cardinality(new_ids) = cardinality(ids) THEN
        RETURN QUERY SELECT submission.n::integer, 'new', submission.id FROM unnest(ids) WITH ORDINALITY AS submission (id, n);
        RETURN;
    END IF;
    SET LOCAL plan_cache_mode = force_custom_plan;
    RETURN QUERY
    SELECT submission.n::integer,
           CASE WHEN submission.id = ANY (new_ids) AND submission.n = array_position(ids, submission.id) THEN 'new'
                WHEN stored.content = submission.content THEN 'same'
                WHEN stored.content IS NOT NULL THEN 'conflict'
                ELSE 'unknown' END,
           coalesce(stored.id, submission.id)
    FROM (SELECT s.id, s.idempotency_hash, s.content_hash, s.ordinality FROM unnest(submissions) WITH ORDINALITY s) submission (id, idempotency, content, n)
    LEFT JOIN LATERAL (
        SELECT candidate.id, candidate.content FROM (
            SELECT 1 AS rank, r.id, r.content FROM ledger.request r WHERE r.idempotency = submission.idempotency
            UNION ALL SELECT 2, c.id, c.content FROM ledger.closed c WHERE c.idempotency = submission.idempotency
            UNION ALL SELECT 3, r.id, r.content FROM ledger.request r WHERE r.id = submission.id
            UNION ALL SELECT 4, c.id, c.content FROM ledger.closed c WHERE c.id = submission.id) candidate
        ORDER BY candidate.rank LIMIT 1) stored ON true;
END
$$;
CREATE OR REPLACE FUNCTION desk.submit_requests(submissions shared.submission[], targets shared.target[], actor text)
RETURNS TABLE (number integer, result text, request uuid)
LANGUAGE sql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit_requests(submissions, targets, actor)
$$;
CREATE OR REPLACE FUNCTION ledger.create_steps(request_ids uuid[], options jsonb[], targets shared.target[], queues integer[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE target_names text[] := ARRAY(SELECT t.name FROM unnest(targets) t);
BEGIN
    UPDATE ledger.request r
    SET purposes = requested.purposes, source = submission.option ->> 'source',
        state = CASE WHEN r.state = 'in-review' AND requested.purposes && ANY (SELECT t.purposes FROM unnest(targets) t)
                     THEN 'open' ELSE r.state END
    FROM unnest(request_ids, options) AS submission (id, option) CROSS JOIN LATERAL ledger.purposes_of(
        'opt-out', nullif(ARRAY(SELECT jsonb_array_elements_text(submission.option -> 'purposes')), '{}')) requested (purposes)
    WHERE r.id = ANY (ARRAY[submission.id]) AND ledger.operation_of(r.kind) = 'opt-out';
    INSERT INTO ledger.step (request, queue, state, deadline, received_at)
    SELECT r.id, ledger.ensure_operation_queue(queues[coalesce(array_position(target_names, submission.option ->> 'resolveAt'), 1)], 'resolve'), 'ready',
           r.deadline, r.received_at
    FROM unnest(request_ids, options) AS submission (id, option) JOIN ledger.request r ON r.id = ANY (ARRAY[submission.id])
    WHERE submission.option ? 'resolveAt';
    INSERT INTO ledger.step (request, queue, state, deadline, received_at)
    SELECT r.id, ledger.ensure_operation_queue(t.queue, ledger.operation_of(r.kind)),
           CASE WHEN ledger.may_start(r, t.name) THEN 'ready' ELSE 'parked' END, r.deadline, r.received_at
    FROM unnest(targets, queues) AS t (name, regions, operations, purposes, queue)
    JOIN ledger.request r ON r.id = ANY (request_ids) AND ledger.needs_step(r, t.operations, t.purposes);
END
$$;
CREATE OR REPLACE FUNCTION ledger.apply_options(request_ids uuid[], options jsonb[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.record_appeal(submission.id, (submission.option ->> 'appealOf')::uuid)
    FROM unnest(request_ids, options) AS submission (id, option) WHERE submission.option ? 'appealOf';
    INSERT INTO ledger.subject_index (request, search_hash)
    SELECT DISTINCT submission.id, decode(hash, 'hex')
    FROM unnest(request_ids, options) AS submission (id, option), jsonb_array_elements_text(submission.option -> 'spellings') AS hash
    WHERE decode(hash, 'hex') <> ALL (ARRAY(SELECT indexed.search_hash FROM ledger.subject_index indexed WHERE indexed.request = submission.id));
    PERFORM ledger.suppress_opt_outs(request_ids);
    PERFORM ledger.append_audit_entry(submission.id, 'Domicile', '{"act": "verify-mailbox"}')
    FROM unnest(request_ids, options) AS submission (id, option) WHERE submission.option ? 'mailboxVerified';
    PERFORM ledger.queue_acknowledgments(request_ids, options);
END
$$;
CREATE OR REPLACE FUNCTION ledger.suppress_opt_outs(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    INSERT INTO ledger.suppression AS s (hash, request, since, names, shared, purposes)
    SELECT identifier.search_hash, r.id, r.received_at, ARRAY(SELECT DISTINCT replace(name, ' (shared)', '') FROM unnest(r.names) name ORDER BY 1),
           (SELECT count(*) > 0 FROM ledger.step lookup WHERE lookup.request = r.id AND lookup.evidence @@ '$.accounts > 1'),
           CASE WHEN 'processing' = ANY (r.purposes) AND (identifier.shared OR ledger.has_pending_step(r.id, 'resolve'))
                THEN array_remove(r.purposes, 'processing') ELSE r.purposes END
    FROM (SELECT stored.id, stored.state, stored.received_at, stored.names, ledger.purposes_of(stored.kind, stored.purposes) AS purposes
          FROM ledger.request stored WHERE stored.id = ANY (request_ids) OFFSET 0) r
    CROSS JOIN LATERAL (SELECT indexed.search_hash, bool_or(indexed.shared) AS shared FROM ledger.subject_index indexed WHERE indexed.request = r.id GROUP BY 1) identifier
    WHERE r.purposes IS NOT NULL AND (r.state <> 'awaiting-approval'
        OR 'processing' <> ALL (r.purposes) AND (SELECT count(*) = 0 FROM ledger.appeal a WHERE a.request = r.id))
    ON CONFLICT (hash, request) DO UPDATE SET shared = s.shared OR excluded.shared, purposes = excluded.purposes, names = excluded.names
    WHERE excluded.shared AND NOT s.shared OR (s.purposes, s.names) IS DISTINCT FROM (excluded.purposes, excluded.names);
END
$$;
CREATE OR REPLACE FUNCTION ledger.suppress_retained(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    retaining_ids uuid[] := ARRAY(SELECT s.request FROM ledger.step s
                              WHERE s.request = ANY (request_ids) AND ledger.is_erasure_queue(s.queue) IS TRUE AND (s.outcome = 'excepted' OR s.evidence ? 'retained'));
BEGIN
    IF retaining_ids <> '{}' THEN
        INSERT INTO ledger.suppression (hash, request, since, names, purposes)
        SELECT indexed.search_hash, indexed.request, now(),
               ARRAY(SELECT replace(unnest(r.names), ' (shared)', '') FROM ledger.request r WHERE r.id = indexed.request),
               CASE WHEN indexed.shared THEN '{}' ELSE '{sale,advertising,profiling,sensitive,marketing,processing}'::text[] END
        FROM ledger.subject_index indexed WHERE indexed.request = ANY (retaining_ids)
        ON CONFLICT DO NOTHING;
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION ledger.preserve_erasures(request_ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.suppression (hash, request, since, erased, purposes)
    SELECT indexed.search_hash, c.id, c.closed_at, NOT bool_or(indexed.shared), '{}'::text[]
    FROM ledger.closed c JOIN ledger.subject_index indexed ON indexed.request = c.id
    WHERE c.id = ANY (request_ids) AND c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found')
    GROUP BY 1, 2, 3
    ON CONFLICT (hash, request) DO UPDATE SET erased = excluded.erased
$$;
CREATE OR REPLACE FUNCTION ledger.is_same_subject(request_id uuid, given jsonb) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
    listed_hashes bytea[] := ARRAY(SELECT s.hash FROM ledger.suppression s WHERE s.request = request_id);
    listed_names text[] := (SELECT max(s.names) FROM ledger.suppression s WHERE s.request = request_id);
BEGIN
    RETURN (SELECT NOT bool_or(coalesce(identifier.names && listed_names, false) AND NOT identifier.hashes && listed_hashes)
                   AND (bool_or(NOT identifier.auxiliary AND identifier.hashes && listed_hashes)
                        OR coalesce(jsonb_path_query_array(given, '$[*].names[*]') ?& listed_names, false))
            FROM jsonb_to_recordset(given) AS identifier (names text[], hashes bytea[], auxiliary boolean));
END
$$;
CREATE OR REPLACE FUNCTION ledger.lift_suppression(request_id uuid, lifted text[], search_hashes bytea[], is_same_subject boolean DEFAULT true)
RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE changed boolean;
BEGIN
    UPDATE ledger.suppression s SET purposes = ARRAY(SELECT purpose FROM unnest(s.purposes) purpose WHERE purpose <> ALL (coalesce(lifted, s.purposes)))
    WHERE s.request = request_id AND s.purposes && coalesce(lifted, s.purposes)
        AND (is_same_subject AND NOT s.shared OR search_hashes IS NULL OR s.hash = ANY (search_hashes));
    changed := FOUND;
    DELETE FROM ledger.suppression s WHERE s.request = request_id
        AND NOT EXISTS (SELECT FROM ledger.suppression sibling WHERE sibling.request = request_id AND (sibling.purposes <> '{}' OR sibling.erased));
    UPDATE ledger.closed c SET idempotency = NULL WHERE changed AND c.id = request_id AND c.source IS NOT NULL;
    RETURN changed;
END
$$;
CREATE OR REPLACE FUNCTION ledger.match_composite_key(lookup_key bytea)
RETURNS TABLE (request uuid, since timestamptz, purposes text[], erased_at timestamptz)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    parts bytea[] := ARRAY(SELECT substring(lookup_key FROM i FOR 32) FROM generate_series(1, length(lookup_key), 32) i);
    rarest bytea;
    part bytea;
    max_rows bigint := 4;
    suppressed_ids uuid[];
    indexed_ids uuid[];
    erased_ids uuid[];
BEGIN
    WHILE rarest IS NULL LOOP
        SELECT p INTO rarest FROM unnest(parts) p
        WHERE NOT EXISTS (SELECT FROM ledger.suppression s WHERE s.hash = substring(p FOR 16)
                          UNION ALL SELECT FROM ledger.subject_index indexed WHERE indexed.search_hash = substring(p FOR 16)
                          UNION ALL SELECT FROM ledger.erased e WHERE e.hash = p OFFSET max_rows);
        max_rows := max_rows * 4;
    END LOOP;
    SELECT ARRAY(SELECT s.request FROM ledger.suppression s WHERE s.hash = substring(rarest FOR 16)),
           ARRAY(SELECT indexed.request FROM ledger.subject_index indexed WHERE indexed.search_hash = substring(rarest FOR 16)),
           ARRAY(SELECT e.request FROM ledger.erased e WHERE e.hash = rarest) INTO suppressed_ids, indexed_ids, erased_ids;
    FOREACH part IN ARRAY array_remove(parts, rarest) LOOP
        SELECT ARRAY(SELECT request_id FROM unnest(suppressed_ids) request_id WHERE EXISTS (
                   SELECT FROM ledger.suppression s WHERE s.hash = substring(part FOR 16) AND s.request = request_id OFFSET 0)),
               ARRAY(SELECT indexed.request FROM (SELECT stored.request, stored.search_hash FROM ledger.subject_index stored WHERE stored.request = ANY (indexed_ids) OFFSET 0) indexed
                     WHERE indexed.search_hash = substring(part FOR 16)),
               ARRAY(SELECT request_id FROM unnest(erased_ids) request_id WHERE EXISTS (
                   SELECT FROM ledger.erased e
                   WHERE e.hash = part AND e.name = (SELECT stored.name FROM ledger.erased stored WHERE stored.hash = part LIMIT 1) AND e.request = request_id OFFSET 0))
        INTO suppressed_ids, indexed_ids, erased_ids;
    END LOOP;
    IF suppressed_ids || indexed_ids || erased_ids = '{}' THEN
        RETURN;
    END IF;
    parts := ARRAY(SELECT substring(p FOR 16) FROM unnest(parts) p);
    RETURN QUERY
        SELECT s.request, s.since, s.purposes, CASE WHEN s.erased THEN s.since END
        FROM (SELECT * FROM ledger.suppression stored WHERE stored.request = ANY (suppressed_ids) OFFSET 0) s WHERE s.hash = ANY (parts)
        UNION ALL
        SELECT indexed.request, NULL, '{}', (SELECT CASE WHEN c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found') THEN c.closed_at END
                                       FROM ledger.closed c WHERE c.id = ANY (ARRAY[indexed.request]))
        FROM (SELECT * FROM ledger.subject_index stored WHERE stored.request = ANY (indexed_ids) OFFSET 0) indexed WHERE indexed.search_hash = ANY (parts) AND NOT indexed.shared
        UNION ALL
        SELECT e.request, NULL, '{}', e.erased_at FROM ledger.erased e WHERE e.hash = rarest AND e.request = ANY (erased_ids);
END
$$;
CREATE OR REPLACE FUNCTION staff.record_consent(
    lookup_keys bytea[], overridden_by text[], given jsonb, lifted text[], consented_at timestamptz, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    search_hashes bytea[] := ARRAY(SELECT substring(k FROM i FOR 16) FROM unnest(lookup_keys) k, generate_series(1, length(k), 32) i);
    request_ids uuid[];
    request_id uuid;
    latest_opt_out timestamptz;
    refusal text;
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT coalesce(array_agg(DISTINCT matched.request ORDER BY matched.request), '{}'), max(matched.since) INTO request_ids, latest_opt_out
    FROM (SELECT entry.request, entry.since, entry.purposes FROM unnest(lookup_keys, overridden_by) AS k (hash, overriding)
          JOIN ledger.suppression entry ON entry.hash = ANY (ARRAY[substring(k.hash FOR 16)])
          WHERE length(k.hash) <= 32 AND (entry.names && string_to_array(k.overriding, ',')) IS NOT TRUE
          UNION ALL
          SELECT c.request, c.since, c.purposes FROM unnest(lookup_keys) k, ledger.match_composite_key(k) c WHERE length(k) > 32) matched
    WHERE matched.purposes && lifted OR (SELECT r.purposes FROM ledger.request r WHERE r.id = matched.request) && lifted;
    IF latest_opt_out > consented_at THEN
        refusal := 'newer';
    ELSIF EXISTS (SELECT FROM ledger.request r WHERE r.id = ANY (request_ids)) THEN
        refusal := 'pending';
    END IF;
    IF refusal IS NOT NULL THEN
        PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object('act', 'opt-in-refused', 'details',
            jsonb_build_object('purposes', lifted, 'consentedAt', consented_at, 'found', request_ids)));
        RETURN refusal;
    END IF;
    PERFORM FROM ledger.closed c WHERE c.id = ANY (request_ids) ORDER BY c.id FOR UPDATE;
    FOREACH request_id IN ARRAY request_ids LOOP
        IF ledger.lift_suppression(request_id, lifted, search_hashes, ledger.is_same_subject(request_id, given) IS NOT FALSE) THEN
            PERFORM ledger.append_audit_entry(request_id, actor, jsonb_build_object(
                'act', 'opt-in', 'details', jsonb_build_object('purposes', lifted, 'consentedAt', consented_at)));
        END IF;
    END LOOP;
    RETURN CASE request_ids WHEN '{}' THEN 'unlisted' ELSE 'lifted' END;
END
$$;
CREATE OR REPLACE FUNCTION staff.use_hash_key(fingerprint bytea) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE ledger.suppression_state s
    SET key_fingerprint = fingerprint, complete_since = CASE WHEN s.key_fingerprint IS NULL THEN s.complete_since ELSE now() END
    WHERE s.key_fingerprint IS DISTINCT FROM fingerprint;
    RETURN true;
END
$$;
CREATE OR REPLACE FUNCTION gateway.register_hash_key(fingerprint bytea) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    PERFORM staff.use_hash_key(fingerprint);
END
$$;
CREATE OR REPLACE FUNCTION gateway.register_identifiers(known_names text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO ledger.identifier_name SELECT unnest(known_names) ORDER BY 1 ON CONFLICT DO NOTHING;
    DELETE FROM ledger.identifier_name n WHERE n.name <> ALL (known_names)
        AND NOT EXISTS (SELECT FROM ledger.subject_index) AND NOT EXISTS (SELECT FROM ledger.suppression) AND NOT EXISTS (SELECT FROM ledger.erased);
END
$$;
CREATE OR REPLACE FUNCTION gateway.look_up_keys(hashes bytea[], overridden_by text[], fingerprint bytea, known_names text[]) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN (
        SELECT jsonb_build_object('complete_since', CASE WHEN EXISTS (SELECT FROM ledger.identifier_name n WHERE n.name <> ALL (known_names))
                                                         THEN now() ELSE list_state.complete_since END, 'entries', ARRAY(
            SELECT jsonb_build_array(lookup.number - 1, status.purposes, status.erased_at)
            FROM unnest(hashes, overridden_by) WITH ORDINALITY AS lookup (hash, overriding, number) CROSS JOIN LATERAL (
                SELECT s.purposes, CASE WHEN s.erased AND lookup.overriding IS NULL THEN s.since END AS erased_at
                FROM ledger.suppression s
                WHERE s.hash = substring(lookup.hash FOR 16) AND (s.names && string_to_array(lookup.overriding, ',')) IS NOT TRUE
                UNION ALL
                SELECT '{}', (SELECT CASE WHEN c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found') THEN c.closed_at END
                              FROM ledger.closed c WHERE c.id = ANY (ARRAY[indexed.request]))
                FROM ledger.subject_index indexed WHERE indexed.search_hash = substring(lookup.hash FOR 16) AND NOT indexed.shared AND lookup.overriding IS NULL
                UNION ALL
                SELECT '{}', e.erased_at FROM ledger.erased e WHERE e.hash = lookup.hash AND lookup.overriding IS NULL
                OFFSET 0) status
            WHERE length(lookup.hash) = 32 AND (status.purposes <> '{}' OR status.erased_at IS NOT NULL)
            UNION ALL
            SELECT jsonb_build_array(lookup.number - 1, status.purposes, status.erased_at)
            FROM unnest(hashes) WITH ORDINALITY AS lookup (hash, number), ledger.match_composite_key(lookup.hash) status
            WHERE length(lookup.hash) > 32 AND (status.purposes <> '{}' OR status.erased_at IS NOT NULL)))
        FROM ledger.suppression_state list_state WHERE list_state.singleton AND list_state.key_fingerprint = fingerprint);
END
$$;
CREATE OR REPLACE FUNCTION ledger.parse_targets(names text[], target_regions text[], capabilities jsonb DEFAULT NULL) RETURNS shared.target[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT jsonb_populate_record(ROW(t.name, string_to_array(t.regions, ','), '{erase,export}', '{}')::shared.target, capabilities -> t.name)
                 FROM unnest(names, target_regions) AS t (name, regions))
$$;
CREATE OR REPLACE FUNCTION worker.publish_targets(revision bigint, names text[], target_regions text[], digests text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    PERFORM ledger.require_quorum_commit();
    INSERT INTO ledger.revision AS r (revision) VALUES (publish_targets.revision)
    ON CONFLICT (singleton) DO UPDATE SET revision = excluded.revision, reported_at = now(), coordinated = false
    WHERE CASE WHEN r.coordinated THEN NOT ledger.is_multi_cluster()
               ELSE r.revision <= excluded.revision OR r.reported_at < now() - interval '5 minutes' END;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    PERFORM ledger.revoke_target_decisions(t.name) FROM ledger.target t WHERE (t.name, t.rules) NOT IN (SELECT * FROM unnest(names, digests));
    DELETE FROM ledger.target WHERE name <> ALL (names);
    INSERT INTO ledger.target AS stored (name, regions, queue, rules, rules_changed_at)
    SELECT t.name, string_to_array(t.regions, ','), t.queue, t.rules, now()
    FROM unnest(names, target_regions, ledger.ensure_queues(ledger.parse_targets(names, target_regions)), digests)
        AS t (name, regions, queue, rules)
    ON CONFLICT (name) DO UPDATE
    SET regions = excluded.regions, queue = excluded.queue, rules = excluded.rules,
        rules_changed_at = CASE WHEN stored.rules = excluded.rules THEN stored.rules_changed_at ELSE now() END
    WHERE (stored.regions, stored.queue, stored.rules) IS DISTINCT FROM (excluded.regions, excluded.queue, excluded.rules);
    DELETE FROM ledger.finding f
    WHERE NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = f.target AND t.regions @> ARRAY[f.region]);
    PERFORM ledger.inherit_scan_findings();
END
$$;
CREATE OR REPLACE FUNCTION observer.adopt(
    revision bigint, names text[], target_regions text[], digests text[], accepted jsonb, has_desk boolean, keep_others boolean)
RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE stored_revision bigint := (SELECT r.revision FROM ledger.revision r WHERE r.coordinated);
BEGIN
    PERFORM ledger.require_operator();
    IF NOT ledger.is_multi_cluster() THEN
        RAISE EXCEPTION 'the store has only one cluster' USING ERRCODE = 'DR010';
    ELSIF stored_revision >= adopt.revision THEN
        RETURN stored_revision;
    END IF;
    INSERT INTO ledger.revision AS r (revision) VALUES (adopt.revision)
    ON CONFLICT (singleton) DO UPDATE SET revision = excluded.revision, coordinated = false
    WHERE NOT r.coordinated OR r.revision < excluded.revision;
    IF FOUND THEN
        SELECT names || array_agg(t.name), target_regions || array_agg(array_to_string(t.regions, ',')), digests || array_agg(t.rules)
        INTO names, target_regions, digests FROM ledger.target t WHERE keep_others AND t.name <> ALL (names);
        IF has_desk OR NOT keep_others THEN
            PERFORM worker.track_responses(adopt.revision, has_desk);
        END IF;
        PERFORM worker.publish_targets(adopt.revision, names, target_regions, digests);
        IF NOT keep_others THEN
            PERFORM worker.publish_acceptances(adopt.revision, accepted);
        END IF;
        UPDATE ledger.revision SET coordinated = true;
    END IF;
    RETURN (SELECT r.revision FROM ledger.revision r);
END
$$;
CREATE OR REPLACE FUNCTION ledger.reopen_partial_opt_outs() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    request_ids uuid[] := ARRAY(
        SELECT waiting.id FROM (
            SELECT r.id FROM ledger.request r WHERE r.kind = 'opt-out' AND r.state = 'in-review'
            ORDER BY r.deadline LIMIT 1000 FOR UPDATE SKIP LOCKED) waiting
        WHERE (SELECT count(*) > 0 FROM ledger.step s WHERE s.request = waiting.id AND s.outcome = 'applied')
            AND EXISTS (SELECT FROM ledger.target t WHERE ledger.is_step_missing(waiting.id, t)));
BEGIN
    IF request_ids <> '{}' THEN
        UPDATE ledger.request SET state = 'open' WHERE id = ANY (request_ids);
        PERFORM ledger.advance_requests(request_ids);
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION ledger.publish_operations(capabilities jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE resolver ledger.target;
BEGIN
    UPDATE ledger.target t SET operations = c.operations, purposes = c.purposes
    FROM jsonb_each(capabilities) e CROSS JOIN LATERAL jsonb_to_record(e.value) AS c (operations text[], purposes text[])
    WHERE t.name = e.key AND (t.operations, t.purposes) <> (c.operations, c.purposes);
    IF FOUND THEN
        PERFORM ledger.reopen_partial_opt_outs();
    END IF;
    UPDATE ledger.queue q SET manual = NOT q.manual FROM ledger.target t WHERE t.name = q.target AND q.manual <> (t.regions = '{}');
    UPDATE ledger.step s
    SET state = 'ready', due_at = NULL, lease = NULL, worker = NULL, settling = false, failures = 0, last_failure = NULL, detail = NULL,
        erasure = CASE WHEN s.state = 'leased' AND ledger.is_erasure_queue(s.queue) THEN ledger.add_unconfirmed_attempt(s.erasure) ELSE s.erasure END
    WHERE s.ctid = ANY (ARRAY(
        SELECT batch.ctid FROM ledger.queue q CROSS JOIN LATERAL (
            SELECT pending.ctid FROM ledger.step pending WHERE pending.queue = q.id AND pending.state IN ('leased', 'waiting')
            ORDER BY pending.due_at LIMIT 5000 FOR UPDATE SKIP LOCKED) batch
        WHERE q.manual));
    SELECT * INTO resolver FROM ledger.target t WHERE 'resolve' = ANY (t.operations);
    IF FOUND THEN
        UPDATE ledger.step s
        SET queue = ledger.ensure_operation_queue(resolver.queue, 'resolve'), state = 'ready', due_at = NULL, lease = NULL, worker = NULL
        WHERE s.ctid = ANY (ARRAY(
            SELECT batch.ctid FROM ledger.queue q CROSS JOIN LATERAL (
                SELECT pending.ctid FROM ledger.step pending WHERE pending.queue = q.id AND (pending.state = 'ready' OR pending.state IN ('leased', 'waiting'))
                LIMIT 5000 FOR UPDATE SKIP LOCKED) batch
            WHERE q.operation = 'resolve' AND q.target <> resolver.name));
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION worker.publish_operations(workflow_revision bigint, capabilities jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM FROM ledger.revision r WHERE r.revision = workflow_revision AND NOT r.coordinated FOR UPDATE;
    IF FOUND THEN
        PERFORM ledger.publish_operations(capabilities);
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION observer.adopt_operations(workflow_revision bigint, capabilities jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    PERFORM pg_advisory_xact_lock(hashtext('observer.adopt_operations'));
    IF EXISTS (SELECT FROM ledger.revision r WHERE r.revision = workflow_revision AND r.coordinated) THEN
        PERFORM ledger.publish_operations(capabilities);
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION observer.targets() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(t.name ORDER BY t.name), '{}') FROM ledger.target t
$$;
CREATE OR REPLACE FUNCTION observer.rules_digests() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(t.name, t.rules), '{}') FROM ledger.target t WHERE t.rules IS NOT NULL
$$;
CREATE OR REPLACE FUNCTION ledger.is_retired_target(target_name text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM ledger.target) AND NOT EXISTS (SELECT FROM ledger.target t WHERE t.name = target_name)
$$;
CREATE OR REPLACE FUNCTION gateway.retire(target_name text, reason text, actor text, max_rows integer) RETURNS integer
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    is_removed boolean := ledger.is_retired_target(target_name);
    retired_queues integer[] := ARRAY(SELECT q.id FROM ledger.queue q WHERE q.target = target_name AND ledger.is_retired_queue(q));
    request_ids uuid[];
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT array_agg(pending.request) INTO request_ids FROM (
        SELECT s.request FROM ledger.step s WHERE s.queue = ANY (retired_queues) AND s.state = 'ready'
        UNION SELECT s.request FROM ledger.step s WHERE s.queue = ANY (retired_queues) AND s.state IN ('leased', 'waiting')
        UNION SELECT s.request FROM ledger.step s WHERE s.queue = ANY (retired_queues) AND s.state = 'parked'
        LIMIT max_rows) pending;
    IF request_ids IS NULL THEN
        RETURN CASE WHEN is_removed THEN 0 ELSE -1 END;
    END IF;
    PERFORM FROM ledger.request WHERE id = ANY (request_ids) ORDER BY id FOR UPDATE;
    PERFORM ledger.retire_steps(request_ids, retired_queues, reason, actor);
    PERFORM ledger.suppress_opt_outs(request_ids);
    PERFORM ledger.unpark_steps(request_ids);
    PERFORM ledger.complete_requests(request_ids);
    PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object('act', 'retire', 'details', jsonb_build_object(
        'target', target_name, 'reason', reason, 'requests', cardinality(request_ids))));
    RETURN cardinality(request_ids);
END
$$;
CREATE OR REPLACE FUNCTION ledger.retire_steps(request_ids uuid[], queues integer[], reason text, actor text) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    UPDATE ledger.step s
    SET state = 'done', outcome = 'retired', lease = NULL, worker = NULL, due_at = NULL, settling = false, erasure = NULL,
        evidence = CASE WHEN s.state = 'leased' AND ledger.is_erasure_queue(s.queue) THEN ledger.add_unconfirmed_attempt(s.erasure)
                        ELSE coalesce(ledger.pending_evidence(s, ledger.timeline(), assume_lost_claim => false), '{}') END
                   || jsonb_build_object('reason', reason, 'by', actor, 'at', now()),
        finished_at = now()
    WHERE s.request = ANY (request_ids) AND s.queue = ANY (queues) AND s.state <> 'done'
$$;
CREATE OR REPLACE FUNCTION ledger.revoke_target_decisions(target_name text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    hold_id uuid;
    request_ids uuid[] := ARRAY(SELECT r.id FROM ledger.request r WHERE target_name = ANY (r.confirmed_targets) ORDER BY r.id FOR UPDATE);
BEGIN
    FOR hold_id IN
        UPDATE ledger.legal_hold h SET excluded_targets = array_remove(h.excluded_targets, target_name)
        WHERE h.released_at IS NULL AND target_name = ANY (h.excluded_targets) RETURNING h.id
    LOOP
        PERFORM ledger.append_audit_entry(request_id => NULL, actor => NULL, action => jsonb_build_object(
            'act', 'extend-hold', 'details', jsonb_build_object('hold', hold_id, 'target', target_name)));
    END LOOP;
    UPDATE ledger.request r SET confirmed_targets = array_remove(r.confirmed_targets, target_name) WHERE r.id = ANY (request_ids);
    PERFORM ledger.park_steps(request_ids, ARRAY(SELECT q.id FROM ledger.queue q WHERE q.target = target_name AND q.operation = 'erase'));
END
$$;
CREATE OR REPLACE FUNCTION ledger.record_system_identity(target_name text, source_name text, current_identity text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO ledger.target_system VALUES (target_name, source_name, current_identity) ON CONFLICT DO NOTHING;
    UPDATE ledger.target_system s SET identity = current_identity
    WHERE s.target = target_name AND s.source = source_name AND s.identity <> current_identity;
    RETURN FOUND;
END
$$;
CREATE OR REPLACE FUNCTION worker.report_system(target_name text, source_name text, current_identity text, resolves boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE request_ids uuid[];
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    IF resolves AND ledger.record_system_identity('', source_name, current_identity) THEN
        request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.candidates IS NOT NULL AND r.kind <> 'opt-out' ORDER BY r.id FOR UPDATE);
        UPDATE ledger.request r SET resolver_changed = true, blocked_by_omission = false, state = CASE WHEN r.blocked_by_omission THEN 'open' ELSE r.state END
        WHERE r.id = ANY (request_ids);
        request_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (request_ids) AND r.state = 'open');
        PERFORM ledger.park_steps(request_ids, ARRAY(SELECT q.id FROM ledger.queue q WHERE q.operation <> 'resolve'));
        PERFORM ledger.repeat_lookup(id) FROM unnest(request_ids) id;
    END IF;
    IF ledger.record_system_identity(target_name, source_name, current_identity) THEN
        UPDATE ledger.target t SET system_changed_at = clock_timestamp() WHERE t.name = target_name;
        UPDATE ledger.content_scan s SET requested = true, result = NULL, finished_at = NULL, checkpoint = NULL, lease = NULL, lease_until = NULL
        WHERE s.target = target_name AND s.started_at IS NOT NULL;
        PERFORM ledger.revoke_target_decisions(target_name);
        UPDATE ledger.step s SET row_keys = NULL FROM ledger.queue q WHERE q.id = s.queue AND q.target = target_name AND s.row_keys IS NOT NULL;
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION desk.task_page(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT jsonb_build_object(
        'entries', coalesce((
            SELECT jsonb_agg(formatted.entry || jsonb_strip_nulls(jsonb_build_object(
                'unsent_email', CASE WHEN page.task IN ('acknowledge', 'respond') AND ledger.format_notices(page.id) IS NOT NULL THEN true END,
                'work', page.task, 'work_due', page.deadline, 'fetch_by', formatted.fetch_by,
                'targets', CASE page.task WHEN 'file-again' THEN (
                    SELECT jsonb_agg(DISTINCT q.target) FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue
                    WHERE s.request = page.id AND s.last_failure = 'identifier' AND s.state <> 'done' AND NOT s.settling)
                    WHEN 'manual' THEN (
                    SELECT jsonb_agg(DISTINCT q.target) FROM ledger.step s JOIN ledger.task_queues() q ON q.id = s.queue
                    WHERE s.request = page.id AND s.state = 'ready') END))
                ORDER BY page.deadline, page.id)
            FROM (SELECT listed.* FROM ledger.list_tasks(task_kinds, after_time, after_id, max_rows) listed ORDER BY listed.deadline, listed.id LIMIT max_rows) page
            CROSS JOIN LATERAL (
                SELECT ledger.format_open_row(open_request), ledger.export_expiry(open_request) FROM ledger.request open_request WHERE page.task <> 'respond' AND open_request.id = page.id
                UNION ALL
                SELECT ledger.format_closed_row(c), NULL FROM ledger.closed c WHERE page.task = 'respond' AND c.id = page.id) formatted (entry, fetch_by)), '[]'),
        'counts', (
            SELECT jsonb_object_agg(kinds.task, (
                SELECT least(count(*), max_count) FROM ledger.list_tasks(ARRAY[kinds.task], '-infinity', '00000000-0000-0000-0000-000000000000', max_count)))
            FROM unnest(ARRAY['approve', 'nobody-found', 'carry-out', 'hand-over', 'file-again', 'acknowledge', 'respond', 'on-hold', 'manual']) kinds (task)),
        'due_holds', ledger.count_due_holds(),
        'scan_findings', ARRAY(SELECT DISTINCT f.target FROM ledger.scan_finding f JOIN ledger.target t ON t.name = f.target
                               WHERE f.kind = 'erased-subjects' AND f.dismissed_by IS NULL ORDER BY 1),
        'undecided_holds', ARRAY(SELECT h.id FROM ledger.legal_hold h WHERE h.awaits_decision ORDER BY h.released_at LIMIT max_rows),
        'manual_tasks', ledger.count_tasks(max_count),
        'troubles', ledger.list_blockers(max_count))
$$;
CREATE OR REPLACE FUNCTION ledger.list_tasks(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer)
RETURNS TABLE (task text, id uuid, deadline timestamptz)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT mapping.task, due.id, due.deadline
    FROM (VALUES ('approve', 'awaiting-approval'), ('hand-over', 'ready')) mapping (task, state)
    CROSS JOIN LATERAL (
        SELECT r.id, r.deadline FROM ledger.request r
        WHERE r.state = mapping.state AND (r.deadline, r.id) > (after_time, after_id)
            AND (mapping.state <> 'ready' OR NOT EXISTS (
                SELECT FROM ledger.notice n WHERE n.request = r.id AND n.letter = 'release'
                    AND (n.state = 'accepted' OR n.state = 'queued' AND n.queued_at >= ledger.notice_delay_cutoff()) OFFSET 0))
        ORDER BY r.deadline, r.id LIMIT max_rows) due
    WHERE mapping.task = ANY (task_kinds)
    UNION ALL
    SELECT mapping.task, due.id, due.deadline
    FROM (SELECT CASE WHEN ledger.is_manual_kind(k) THEN 'carry-out' ELSE 'nobody-found' END, k FROM jsonb_object_keys(ledger.request_kinds()) k) mapping (task, kind)
    CROSS JOIN LATERAL (
        SELECT r.id, r.deadline FROM ledger.request r
        WHERE r.state = 'in-review' AND NOT r.blocked_by_omission AND r.kind = mapping.kind AND (r.deadline, r.id) > (after_time, after_id)
        ORDER BY r.deadline, r.id LIMIT max_rows) due
    WHERE mapping.task = ANY (task_kinds)
    UNION ALL
    (SELECT 'approve', due.id, due.deadline
     FROM (SELECT r.id, r.deadline, ledger.waiting_for(r) AS cause FROM ledger.request r WHERE r.confirmed_targets IS NOT NULL OFFSET 0) due
     WHERE 'approve' = ANY (task_kinds) AND due.cause = 'exception' AND (due.deadline, due.id) > (after_time, after_id)
     ORDER BY due.deadline, due.id LIMIT max_rows)
    UNION ALL
    SELECT 'file-again', due.request, due.deadline
    FROM (
        SELECT DISTINCT s.deadline, s.request FROM ledger.step s
        WHERE s.last_failure = 'identifier' AND s.state IN ('ready', 'leased', 'waiting') AND NOT s.settling
            AND (s.deadline, s.request) > (after_time, after_id)
        ORDER BY s.deadline, s.request LIMIT max_rows) due
    WHERE 'file-again' = ANY (task_kinds)
    UNION ALL
    (SELECT 'acknowledge', r.id, r.acknowledge_by FROM ledger.request r
     WHERE 'acknowledge' = ANY (task_kinds) AND r.acknowledge_by IS NOT NULL AND r.acknowledged_at IS NULL AND r.recipient IS NULL
         AND (r.acknowledge_by, r.id) > (after_time, after_id)
     ORDER BY r.acknowledge_by, r.id LIMIT max_rows)
    UNION ALL
    (SELECT 'respond', c.request, c.due_at FROM ledger.contact c
     WHERE 'respond' = ANY (task_kinds) AND NOT c.mailed AND c.expires_at > now() AND (c.due_at, c.request) > (after_time, after_id)
     ORDER BY c.due_at, c.request LIMIT max_rows)
    UNION ALL
    (SELECT 'on-hold', due.id, due.deadline
     FROM (SELECT unnest(ledger.matching_requests(ARRAY(SELECT unnest(h.hashes) FROM ledger.legal_hold h WHERE h.released_at IS NULL)))
           UNION
           SELECT s.request FROM ledger.step s WHERE s.state = 'waiting' AND s.last_failure = 'legal-hold') candidate (id)
     CROSS JOIN LATERAL (SELECT r.id, r.deadline, ledger.is_on_hold(r) AS is_held FROM ledger.request r WHERE r.id = candidate.id OFFSET 0) due
     WHERE 'on-hold' = ANY (task_kinds) AND ledger.has_legal_holds() AND due.is_held AND (due.deadline, due.id) > (after_time, after_id)
     ORDER BY due.deadline, due.id LIMIT max_rows)
    UNION ALL
    (SELECT DISTINCT 'manual', due.request, due.deadline FROM ledger.task_queues() q CROSS JOIN LATERAL (
         SELECT s.deadline, s.request FROM ledger.step s
         WHERE s.queue = q.id AND s.state = 'ready' AND (s.deadline, s.request) > (after_time, after_id)
         ORDER BY s.deadline, s.request LIMIT max_rows) due
     WHERE 'manual' = ANY (task_kinds) ORDER BY due.deadline, due.request LIMIT max_rows)
    UNION ALL
    SELECT * FROM ledger.unsent_letters(task_kinds, after_time, after_id, max_rows)
$$;
CREATE OR REPLACE FUNCTION ledger.list_blockers(max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH
    queues AS MATERIALIZED (
        SELECT q.id, q.target, ledger.is_retired_queue(q) AS retired, ledger.queue_blocker(q) AS blocker FROM ledger.queue q),
    blocked_work AS (
        SELECT q.target, CASE WHEN q.retired THEN 'retired' ELSE q.blocker ->> 'reason' END AS reason,
               CASE WHEN q.retired THEN NULL ELSE q.blocker ->> 'detail' END AS detail, blocked.deadline
        FROM queues q CROSS JOIN LATERAL (
            (SELECT s.deadline FROM ledger.step s WHERE s.queue = q.id AND s.state = 'ready' ORDER BY s.deadline LIMIT max_count)
            UNION ALL
            (SELECT s.deadline FROM ledger.step s
             WHERE s.queue = q.id AND s.state IN ('leased', 'waiting') AND NOT s.settling LIMIT max_count)) blocked
        WHERE q.retired OR q.blocker IS NOT NULL
        UNION ALL
        SELECT q.target, blocked.last_failure, blocked.detail, blocked.deadline
        FROM queues q CROSS JOIN LATERAL (
            SELECT s.last_failure, s.detail, s.deadline FROM ledger.step s
            WHERE s.queue = q.id AND s.failures >= 5 AND s.last_failure <> 'identifier' AND s.state IN ('ready', 'leased', 'waiting')
                AND NOT s.settling
            LIMIT max_count) blocked
        WHERE NOT q.retired AND q.blocker IS NULL
        UNION ALL
        SELECT NULL, 'rules-leave-out',
               (SELECT string_agg(format('%s at target %s', o.name, o.target), ', ' ORDER BY o.target, o.name)
                FROM ledger.omission o WHERE o.accepted IS NULL), blocked.deadline
        FROM (SELECT r.deadline FROM ledger.request r WHERE r.blocked_by_omission LIMIT max_count) blocked),
    counted AS (
        SELECT b.target, b.reason, max(b.detail) AS detail, count(*) AS n, min(b.deadline) AS nearest FROM blocked_work b GROUP BY 1, 2)
    SELECT coalesce(jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
        'target', c.target, 'reason', c.reason, 'detail', c.detail, 'waiting', least(c.n, max_count),
        'nearest', CASE WHEN c.n < max_count THEN c.nearest END)) ORDER BY c.n DESC, c.target, c.reason), '[]')
    FROM counted c
$$;
CREATE OR REPLACE FUNCTION ledger.code_cutoff() RETURNS timestamptz STABLE RETURN now() - interval '15 minutes';
CREATE OR REPLACE FUNCTION ledger.is_portal_limit_reached(counted_purpose text, max_per_hour integer) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    SELECT EXISTS (SELECT FROM ledger.verification v
                   WHERE v.purpose = counted_purpose AND v.created_at > now() - interval '1 hour' OFFSET max_per_hour - 1)
$$;
CREATE OR REPLACE FUNCTION gateway.code_delay(purposes text[]) RETURNS double precision
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    WITH unsent AS MATERIALIZED (SELECT * FROM ledger.verification v WHERE v.due_at IS NOT NULL)
    SELECT coalesce(extract(epoch FROM now() - min(u.created_at)), 0) FROM unsent u
    WHERE u.purpose = ANY (purposes) AND NOT u.deferred AND u.created_at > ledger.code_cutoff()
$$;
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
    RETURN CASE WHEN gateway.code_delay('{submit}') > 60 THEN 'delayed' ELSE 'queued' END;
END
$$;
CREATE OR REPLACE FUNCTION gateway.count_portal_opt_out(max_per_hour integer) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    INSERT INTO ledger.verification (token_hash, purpose)
    SELECT uuid_send(gen_random_uuid()), 'opt-out' WHERE NOT ledger.is_portal_limit_reached('opt-out', max_per_hour);
    RETURN FOUND;
END
$$;
CREATE OR REPLACE FUNCTION gateway.check_code(token bytea, code bytea) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE result text;
BEGIN
    UPDATE ledger.verification v SET attempts = v.attempts + 1, verified_at = CASE WHEN v.code_hash = code THEN now() END
    WHERE v.token_hash = token AND v.verified_at IS NULL AND v.attempts < 5 AND v.created_at > ledger.code_cutoff()
    RETURNING CASE WHEN v.verified_at IS NOT NULL THEN v.purpose WHEN v.attempts < 5 THEN 'wrong' ELSE 'expired' END INTO result;
    result := coalesce(result, (ledger.portal_session(token)).purpose);
    PERFORM ledger.require_quorum_commit() WHERE result IS NOT NULL;
    RETURN coalesce(result, 'expired');
END
$$;
CREATE OR REPLACE FUNCTION ledger.portal_session(token bytea) RETURNS ledger.verification
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN (SELECT v FROM ledger.verification v WHERE v.token_hash = token AND v.verified_at > now() - interval '30 minutes');
END
$$;
CREATE OR REPLACE FUNCTION gateway.verified_address(token bytea) RETURNS bytea
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.ciphertext FROM ledger.portal_session(token) s WHERE s.purpose = 'submit'
$$;
CREATE OR REPLACE FUNCTION worker.claim_codes(max_rows integer)
RETURNS TABLE (token_hash bytea, ciphertext bytea, request uuid, epoch date, wrapped_key bytea, recipient bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
#variable_conflict use_column
BEGIN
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
CREATE OR REPLACE FUNCTION worker.finish_codes(done bytea[], deferrals bytea[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    UPDATE ledger.verification v SET due_at = CASE WHEN v.token_hash = ANY (deferrals) THEN v.due_at END, deferred = v.token_hash = ANY (deferrals)
    WHERE v.token_hash = ANY (done || deferrals);
END
$$;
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
CREATE OR REPLACE FUNCTION gateway.view(request_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state,
        'received_at', r.received_at, 'acknowledge_by', r.acknowledge_by, 'answer_by', r.answer_by,
        'extended_to', r.extended_to, 'extension_reason', r.extension_reason, 'fetch_by', ledger.export_expiry(r),
        'extension_notice_at', ledger.extension_notice_time(r.id),
        'assignee', r.assignee, 'note_count', cardinality(r.notes),
        'waiting_for', ledger.waiting_for(r), 'purposes', ledger.purposes_of(r.kind, r.purposes), 'source', nullif(r.source, 'portal'),
        'portal_opt_out', nullif(r.source = 'portal', false),
        'appeal', ledger.appeal_view(r.id), 'manual_work', CASE r.state WHEN 'in-review' THEN ledger.manual_work(r) END,
        'notices', CASE WHEN r.recipient IS NOT NULL THEN ledger.format_notices(r.id) END,
        'held', CASE WHEN r.blocked_by_omission THEN true END))
        || jsonb_build_object('steps', ledger.rename_new_outcomes(ledger.with_omissions(
            (SELECT jsonb_agg(ledger.format_step(s, q) ORDER BY q.operation <> 'resolve', abs(s.queue))
             FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue WHERE s.request = r.id))))
    FROM ledger.request r WHERE r.id = request_id
    UNION ALL
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'acknowledge_by', c.acknowledge_by, 'answer_by', c.answer_by,
        'extended_to', c.extended_to, 'extension_reason', c.extension_reason, 'closed_at', c.closed_at,
        'notices', ledger.format_notices(c.id),
        'appeal', ledger.appeal_view(c.id), 'manual_work', c.decision -> 'manual_work',
        'purposes', ledger.purposes_of(c.kind, c.purposes), 'source', nullif(c.source, 'portal'),
        'portal_opt_out', nullif(c.source = 'portal', false), 'decision', c.decision))
        || jsonb_build_object('steps', ledger.rename_new_outcomes(c.steps))
    FROM ledger.closed c WHERE c.id = request_id
$$;
CREATE OR REPLACE FUNCTION desk.view(request_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.view(request_id) || jsonb_build_object(
        'deeds', coalesce((SELECT jsonb_agg(recent.entry::jsonb || jsonb_build_object('content', recent.content) ORDER BY recent.id DESC) FROM (
            SELECT r.id, r.entry, (SELECT to_jsonb(letter) FROM ledger.sent_letter letter WHERE letter.request = r.request AND letter.audit_entry = r.id) AS content
            FROM ledger.audit_entry r
            WHERE r.request = request_id AND r.entry::jsonb ->> 'act' NOT IN ('look', 'review', 'note') ORDER BY r.id DESC LIMIT 50) recent), '[]'),
        'accepts_correction', EXISTS (SELECT FROM ledger.request r WHERE r.id = request_id AND ledger.correction_blocker(r) IS NULL),
        'has_denial_notes', ledger.has_kept_notes(request_id),
        'original_has_notes', ledger.has_kept_notes((SELECT a.original FROM ledger.appeal a WHERE a.request = request_id)),
        'last_entry', coalesce((SELECT max(c.id) FROM ledger.request_changes(request_id, after_entry => 0) c), 0),
        'response', (
            SELECT jsonb_build_object('sent_at', c.responded_at, 'contact_expires_at', contact.expires_at)
            FROM ledger.closed c LEFT JOIN ledger.contact contact ON contact.request = c.id AND contact.expires_at > now()
            WHERE c.id = request_id AND c.response_required))
$$;
CREATE OR REPLACE FUNCTION ledger.format_step(s ledger.step, q ledger.queue) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN jsonb_strip_nulls(jsonb_build_object(
        'target', q.target,
        'regions', to_jsonb(q.regions),
        'operation', CASE WHEN q.operation NOT IN ('erase', 'export') THEN q.operation END,
        'manual', CASE WHEN s.outcome = 'attested' OR q.manual AND s.state <> 'done' THEN true END,
        'state', s.state,
        'settling', CASE WHEN s.settling THEN true END,
        'attempts', s.attempts,
        'failures', s.failures,
        'last_failure', s.last_failure,
        'detail', s.detail,
        'due_at', s.due_at,
        'retired', CASE WHEN s.state <> 'done' AND ledger.is_retired_queue(q) THEN true END,
        'held_up', CASE WHEN s.state IN ('done', 'parked') THEN NULL
                        WHEN q.manual AND q.operation = 'erase' THEN ledger.hold_suspension(q.target) ELSE ledger.queue_blocker(q) END,
        'outcome', CASE WHEN s.outcome IS NOT NULL THEN
            jsonb_build_object('outcome', s.outcome, 'until', s.until, 'section', s.section) END,
        'finished_at', s.finished_at))
        || CASE WHEN s.evidence IS NULL THEN '{}' ELSE jsonb_build_object('evidence', s.evidence) END;
END
$$;
CREATE OR REPLACE FUNCTION ledger.format_plain_erasure(s ledger.step, q ledger.queue) RETURNS jsonb STABLE
    RETURN CASE WHEN s.outcome IN ('absent', 'bounded') AND s.last_failure IS NULL AND s.detail IS NULL THEN jsonb_build_object(
        'target', q.target, 'regions', q.regions, 'state', s.state, 'attempts', s.attempts, 'failures', s.failures,
        'outcome', CASE s.outcome WHEN 'absent' THEN '{"outcome": "absent"}' ELSE jsonb_build_object('outcome', s.outcome, 'until', s.until) END,
        'finished_at', s.finished_at, 'evidence', s.evidence) END;
CREATE OR REPLACE FUNCTION ledger.format_open_row(r ledger.request) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'id', r.id, 'kind', r.kind, 'regimes', to_jsonb(r.regimes), 'channel', r.channel, 'state', r.state, 'held', r.blocked_by_omission,
        'received_at', r.received_at, 'assignee', r.assignee, 'deadline', r.deadline, 'extended', r.extended_to IS NOT NULL,
        'released_at', CASE r.state WHEN 'ready' THEN ledger.release_time(r.id) END,
        'on_legal_hold', ledger.is_on_hold(r), 'is_appeal', EXISTS (SELECT FROM ledger.appeal a WHERE a.request = r.id))
$$;
CREATE OR REPLACE FUNCTION ledger.format_closed_row(c ledger.closed) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'id', c.id, 'kind', c.kind, 'regimes', to_jsonb(c.regimes), 'channel', c.channel, 'state', c.state,
        'received_at', c.received_at, 'deadline', coalesce(c.extended_to, c.answer_by), 'extended', c.extended_to IS NOT NULL,
        'is_appeal', EXISTS (SELECT FROM ledger.appeal a WHERE a.request = c.id),
        'released_at', CASE c.kind WHEN 'access' THEN ledger.release_time(c.id) END,
        'closed_at', c.closed_at, 'outcome', c.decision ->> 'outcome', 'outcome_inputs', ledger.outcome_inputs(c)))
$$;
CREATE OR REPLACE FUNCTION gateway.list_open(
    states text[], due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean,
               steps integer, steps_done integer, steps_failing integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT r.id, r.kind, r.regimes, r.channel, r.state, r.received_at, r.acknowledge_by, r.deadline,
           r.extended_to IS NOT NULL, step_counts.total::integer, step_counts.done::integer, step_counts.failing::integer
    FROM (SELECT per_state.* FROM unnest(states) AS listed (state)
          CROSS JOIN LATERAL (
              SELECT candidate.* FROM ledger.request candidate
              WHERE candidate.state = listed.state AND (candidate.deadline, candidate.id) > (after_time, after_id) AND candidate.deadline < due_before
              ORDER BY candidate.deadline, candidate.id LIMIT max_rows) per_state
          ORDER BY per_state.deadline, per_state.id LIMIT max_rows) r
    CROSS JOIN LATERAL (
        SELECT count(*) AS total, count(*) FILTER (WHERE s.state = 'done') AS done,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling) AS failing
        FROM ledger.step s WHERE s.request = r.id) step_counts
    ORDER BY r.deadline, r.id
$$;
CREATE OR REPLACE FUNCTION gateway.list_closed(final_state text, after_time timestamptz, after_id uuid, max_rows integer)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean, closed_at timestamptz,
               steps integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off AS $$
    SELECT c.id, c.kind, c.regimes, c.channel, c.state, c.received_at, c.acknowledge_by,
           coalesce(c.extended_to, c.answer_by), c.extended_to IS NOT NULL, c.closed_at, jsonb_array_length(c.steps)
    FROM ledger.closed c
    WHERE c.state = final_state AND (c.closed_at, c.id) > (after_time, after_id)
    ORDER BY c.closed_at, c.id LIMIT max_rows
$$;
CREATE OR REPLACE FUNCTION desk.open_page(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer,
    user_name text DEFAULT NULL, only_unassigned boolean DEFAULT false, only_on_hold boolean DEFAULT false, only_appeals boolean DEFAULT false)
RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    SELECT coalesce(jsonb_agg(ledger.format_open_row(r) || step_counts.steps ORDER BY r.deadline, r.id), '[]')
    FROM (
        (SELECT per_state.id FROM unnest(states) AS listed (state) CROSS JOIN LATERAL (
             (SELECT candidate.id, candidate.deadline FROM ledger.request candidate
              WHERE coalesce(request_kind, 'deletion') = 'deletion' AND candidate.state = listed.state AND candidate.kind = coalesce(request_kind, candidate.kind)
                  AND (candidate.deadline, candidate.id) > (after_time, after_id) AND candidate.deadline < due_before
                  AND ledger.is_still_due(candidate.id, candidate.state, due_before)
                  AND (NOT only_unassigned OR candidate.assignee IS NULL)
              ORDER BY candidate.deadline, candidate.id LIMIT max_rows)
             UNION ALL
             (SELECT candidate.id, candidate.deadline FROM ledger.request candidate
              WHERE request_kind <> 'deletion' AND candidate.kind <> 'deletion' AND candidate.kind = request_kind AND candidate.state = listed.state
                  AND candidate.deadline >= after_time AND (candidate.deadline, candidate.id) > (after_time, after_id) AND candidate.deadline < due_before
                  AND ledger.is_still_due(candidate.id, candidate.state, due_before)
                  AND (NOT only_unassigned OR candidate.assignee IS NULL)
              ORDER BY candidate.deadline, candidate.id LIMIT max_rows)) per_state
         WHERE user_name IS NULL AND NOT (only_on_hold OR only_appeals)
         ORDER BY per_state.deadline, per_state.id LIMIT max_rows)
        UNION ALL
        (SELECT candidate.id FROM ledger.request candidate
         WHERE user_name IS NOT NULL AND NOT (only_on_hold OR only_appeals) AND candidate.assignee = user_name
             AND (candidate.deadline, candidate.id) > (after_time, after_id) AND candidate.deadline < due_before
             AND ledger.is_still_due(candidate.id, candidate.state, due_before)
             AND (candidate.state = ANY (states) AND candidate.kind = request_kind) IS NOT FALSE
         ORDER BY candidate.deadline, candidate.id LIMIT max_rows)
        UNION ALL
        (SELECT sorted.id FROM (
             SELECT candidate.id, candidate.deadline
             FROM (SELECT a.request FROM ledger.appeal a WHERE only_appeals
                   UNION ALL
                   SELECT * FROM ledger.hold_candidates() WHERE only_on_hold AND NOT only_appeals) listed (id)
             CROSS JOIN LATERAL (SELECT r.id, r.deadline, r.state, r.kind, r.assignee FROM ledger.request r WHERE r.id = listed.id OFFSET 0) candidate
             WHERE candidate.state = ANY (states) AND candidate.kind = coalesce(request_kind, candidate.kind)
                 AND (candidate.deadline, candidate.id) > (after_time, after_id) AND candidate.deadline < due_before
                 AND ledger.is_still_due(candidate.id, candidate.state, due_before)
                 AND (user_name IS NULL OR candidate.assignee = user_name) AND (NOT only_unassigned OR candidate.assignee IS NULL)
             ORDER BY candidate.deadline, candidate.id OFFSET 0) sorted
         WHERE NOT only_on_hold OR (SELECT ledger.is_on_hold(r) FROM ledger.request r WHERE r.id = sorted.id)
         ORDER BY sorted.deadline, sorted.id LIMIT max_rows)) page
    JOIN ledger.request r ON r.id = page.id
    CROSS JOIN LATERAL (
        SELECT jsonb_build_object('steps', count(*), 'steps_done', count(*) FILTER (WHERE s.state = 'done'),
            'steps_failing', count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling))
        FROM ledger.step s WHERE s.request = r.id) step_counts (steps)
$$;
CREATE OR REPLACE FUNCTION desk.closed_page(
    states text[], request_kind text, before_time timestamptz, before_id uuid, max_rows integer, max_alike integer,
    only_appeals boolean DEFAULT false) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    WITH
    newest AS (
        SELECT matching.*, row_number() OVER (ORDER BY matching.closed_at DESC, matching.id DESC) AS position
        FROM (
            SELECT per_state.* FROM unnest(states) AS listed (state) CROSS JOIN LATERAL (
                (SELECT c.id, c.closed_at, c.kind, c.state, c.decision ->> 'outcome' AS decision, c.outcome_key FROM ledger.closed c
                 WHERE coalesce(request_kind, 'deletion') = 'deletion' AND c.state = listed.state AND c.kind = coalesce(request_kind, c.kind)
                     AND (c.closed_at, c.id) < (before_time, before_id)
                 ORDER BY c.closed_at DESC, c.id DESC LIMIT max_rows)
                UNION ALL
                (SELECT c.id, c.closed_at, c.kind, c.state, c.decision ->> 'outcome' AS decision, c.outcome_key FROM ledger.closed c
                 WHERE request_kind <> 'deletion' AND c.kind <> 'deletion' AND c.kind = request_kind AND c.state = listed.state
                     AND (c.closed_at, c.id) < (before_time, before_id)
                 ORDER BY c.closed_at DESC, c.id DESC LIMIT max_rows)) per_state
            WHERE NOT only_appeals
            UNION ALL
            SELECT appealed.* FROM ledger.appeal a CROSS JOIN LATERAL (
                SELECT c.id, c.closed_at, c.kind, c.state, c.decision ->> 'outcome', c.outcome_key FROM ledger.closed c
                WHERE c.id = a.request OFFSET 0) appealed
            WHERE only_appeals AND appealed.state = ANY (states) AND appealed.kind = coalesce(request_kind, appealed.kind)
                AND (appealed.closed_at, appealed.id) < (before_time, before_id)) matching
        ORDER BY matching.closed_at DESC, matching.id DESC LIMIT max_rows),
    scanned AS MATERIALIZED (
        SELECT c.closed_at AS at, c.id, c.position, row_number() OVER (
            PARTITION BY coalesce(c.outcome_key, uuid_send(c.id)), c.kind, c.state, c.decision ORDER BY c.position) AS rank_among_alike
        FROM newest c),
    kept AS MATERIALIZED (SELECT * FROM scanned WHERE rank_among_alike <= max_alike ORDER BY position LIMIT 1000)
    SELECT jsonb_build_object(
        'entries', ARRAY(SELECT ledger.format_closed_row(c) FROM kept JOIN ledger.closed c ON c.id = kept.id ORDER BY kept.position),
        'next', (SELECT jsonb_build_object('at', at, 'id', id) FROM scanned
                 WHERE position = coalesce((SELECT position FROM kept ORDER BY position OFFSET 999), max_rows)))
$$;
CREATE OR REPLACE FUNCTION staff.assigned_requests(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer, user_name text)
RETURNS TABLE (id uuid, kind text, regimes text[], channel text, state text, held boolean, received_at timestamptz,
               acknowledge_by timestamptz, deadline timestamptz, extended boolean,
               steps integer, steps_done integer, steps_failing integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    SELECT r.id, r.kind, r.regimes, r.channel, r.state, r.blocked_by_omission, r.received_at, r.acknowledge_by, r.deadline,
           r.extended_to IS NOT NULL, step_counts.total::integer, step_counts.done::integer, step_counts.failing::integer
    FROM ledger.request r CROSS JOIN LATERAL (
        SELECT count(*) AS total, count(*) FILTER (WHERE s.state = 'done') AS done,
               count(*) FILTER (WHERE s.state <> 'done' AND s.failures > 0 AND NOT s.settling) AS failing
        FROM ledger.step s WHERE s.request = r.id) step_counts
    WHERE r.assignee = user_name AND (r.deadline, r.id) > (coalesce(after_time, '-infinity'), after_id)
        AND (r.state = ANY (states) AND r.kind = request_kind AND r.deadline < due_before) IS NOT FALSE
    ORDER BY r.deadline, r.id LIMIT max_rows
$$;
CREATE OR REPLACE FUNCTION desk.list_assignees(max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    WITH RECURSIVE users (name) AS (
        SELECT ''::text
        UNION ALL
        SELECT following.assignee FROM users CROSS JOIN LATERAL (
            SELECT r.assignee FROM ledger.request r WHERE r.assignee > users.name ORDER BY r.assignee LIMIT 1) following)
    SELECT to_jsonb(ARRAY(SELECT name FROM users OFFSET 1 LIMIT max_rows))
$$;
CREATE OR REPLACE FUNCTION desk.find_by_id_suffix(suffix text, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
    WITH matching AS MATERIALIZED (
        SELECT r.id FROM ledger.request r WHERE substring(uuid_send(r.id) FROM 11) = (SELECT decode(suffix, 'hex'))
        UNION ALL
        SELECT c.id FROM (SELECT id FROM ledger.closed ORDER BY id DESC LIMIT 5000000) c
        WHERE substring(uuid_send(c.id) FROM 11) = (SELECT decode(suffix, 'hex')))
    SELECT coalesce(jsonb_agg(formatted.entry ORDER BY newest.id DESC), '[]')
    FROM (SELECT m.id FROM matching m ORDER BY m.id DESC LIMIT max_rows) newest CROSS JOIN LATERAL (
        SELECT ledger.format_open_row(r) FROM ledger.request r WHERE r.id = newest.id
        UNION ALL
        SELECT ledger.format_closed_row(c) FROM ledger.closed c WHERE c.id = newest.id) formatted (entry)
$$;
CREATE OR REPLACE FUNCTION gateway.submit(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], capabilities jsonb, options jsonb[], actor text, self_approvable uuid[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit_requests(ARRAY(
        SELECT ROW(ids[i], kinds[i], string_to_array(regimes[i], ','), channels[i], approvals[i], ids[i] = ANY (self_approvable), reviews[i],
            received[i], acknowledge[i], answer[i], subjects[i], idempotencies[i], contents[i], epochs[i], wrapped_keys[i], sealeds[i],
            messages[i], name_list, substring(hashes[i] FOR 32 * name_count),
            ARRAY(SELECT substring(hashes[i] FROM CASE WHEN length(hashes[i]) > 32 * name_count THEN 32 * name_count + 16 * k ELSE 32 * k END + 1 FOR 16)
                  FROM generate_series(0, name_count - 1) k),
            ARRAY(SELECT substring(hashes[i] FROM generate_series(48 * name_count + 1, length(hashes[i]), 16) FOR 16)), options[i])::shared.submission
        FROM generate_subscripts(ids, 1) i, string_to_array(names[i], ',') name_list, cardinality(name_list) name_count ORDER BY i),
        ledger.parse_targets(targets, target_regions, capabilities), CASE WHEN self_approvable IS NOT NULL THEN coalesce(actor, '') END)
$$;
CREATE OR REPLACE FUNCTION desk.submit(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], capabilities jsonb, options jsonb[], actor text)
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions, capabilities, options, actor,
        ARRAY(SELECT given.id FROM unnest(ids, options) AS given (id, option) WHERE given.option ? 'selfApproval'))
$$;
CREATE OR REPLACE FUNCTION gateway.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions,
        /* capabilities */ NULL, /* options */ NULL, /* actor */ NULL, /* self_approvable */ NULL)
$$;
CREATE OR REPLACE FUNCTION desk.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], actor text)
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions,
        /* capabilities */ NULL, /* options */ NULL, actor, /* self_approvable */ '{}')
$$;
CREATE OR REPLACE FUNCTION ledger.rename_new_outcomes(steps jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR i IN 0 .. jsonb_array_length(steps) - 1 LOOP
        IF steps -> i -> 'outcome' ->> 'outcome' IN ('applied', 'attested') THEN
            steps := jsonb_set(steps, ARRAY[i::text, 'result'], steps -> i -> 'outcome') #- ARRAY[i::text, 'outcome'];
        END IF;
    END LOOP;
    RETURN steps;
END
$$;
CREATE OR REPLACE FUNCTION ledger.legacy_outcome(inputs jsonb) RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('answer', answer,
        'reason', CASE answer WHEN 'refused' THEN coalesce(inputs #>> '{decision,reason}', 'other') END,
        'grounds', ARRAY(SELECT DISTINCT jsonb_path_query(inputs, ground_path::jsonpath) FROM unnest(ARRAY[
            'strict $.**.section', 'strict $.**.basis', 'strict $.** ? (@.reason == "KeptKnowingly").because']) ground_path
            WHERE answer IN ('refused', 'part') ORDER BY 1))
    FROM (SELECT CASE
        WHEN inputs IS NULL THEN 'open'
        WHEN inputs #>> '{decision,outcome}' = 'refused' THEN 'refused'
        WHEN inputs ->> 'state' = 'withdrawn' THEN 'withdrawn'
        WHEN inputs ->> 'state' IN ('unreadable', 'expired') THEN 'lapsed'
        WHEN inputs @? '$.steps[*] ? (@.evidence.reason == "filed-anew")' THEN 'again'
        WHEN inputs ->> 'state' = 'nobody-found' THEN 'nothing'
        WHEN inputs @? '$.steps[*] ? (exists(@.outcome.section) || exists(@.evidence.retained)
                                      || @.omissions[*].accepted.reason == "KeptKnowingly")' THEN 'part'
        ELSE 'whole' END) classified (answer)
$$;
CREATE OR REPLACE FUNCTION desk.tasks(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.task_page(task_kinds, after_time, after_id, max_rows, max_count) #- '{counts,on-hold}' #- '{counts,manual}'
$$;
CREATE OR REPLACE FUNCTION desk.to_do(task_kinds text[], after_time timestamptz, after_id uuid, max_rows integer, max_count integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.tasks(task_kinds, after_time, after_id, max_rows, max_count) #- '{counts,acknowledge}' #- '{counts,respond}'
$$;
CREATE OR REPLACE FUNCTION gateway.accept(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    targets text[], target_regions text[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.take_in(ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects,
        idempotencies, contents, epochs, wrapped_keys, sealeds, names, hashes, reviews, /* messages */ NULL, targets, target_regions)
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
        /* reviews */ array_fill(NULL::boolean, ARRAY[cardinality(ids)]), /* messages */ NULL, targets, target_regions)
$$;
CREATE OR REPLACE FUNCTION gateway.read(request_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT v || jsonb_build_object('state', ledger.legacy_state(v ->> 'state'), 'steps', ARRAY(
        SELECT CASE WHEN s #>> '{outcome,outcome}' IN ('retired', 'exported') THEN s - 'outcome' ELSE s END FROM jsonb_array_elements(v -> 'steps') s))
    FROM gateway.view(request_id) v WHERE v IS NOT NULL
$$;
CREATE OR REPLACE FUNCTION gateway.conclude(request_id uuid, actor text, outcome text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor, jsonb_build_object('act', 'close', 'details', jsonb_build_object('outcome', outcome)))
$$;
CREATE OR REPLACE FUNCTION gateway.supersede(request_id uuid, actor text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor, '{"act": "supersede"}')
$$;
CREATE OR REPLACE FUNCTION gateway.approve(request_id uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor => NULL, action => '{"act": "approve"}')
$$;
CREATE OR REPLACE FUNCTION gateway.withdraw(request_id uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor => NULL, action => '{"act": "withdraw"}')
$$;
CREATE OR REPLACE FUNCTION gateway.retry(request_id uuid) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor => NULL, action => '{"act": "retry"}')
$$;
CREATE OR REPLACE FUNCTION gateway.extend(request_id uuid, extended timestamptz, reason text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ledger.apply_action(request_id, actor => NULL,
        action => jsonb_build_object('act', 'extend', 'details', jsonb_build_object('to', extended, 'reason', reason)))
$$;
CREATE OR REPLACE FUNCTION worker.finish(
    requests uuid[], queues integer[], leases uuid[], hows text[], seconds double precision[], reasons text[],
    outcomes text[], untils timestamptz[], sections text[], evidences jsonb[])
RETURNS boolean[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
    UPDATE ledger.finding f SET scanned_at = now() FROM ledger.queue q
    WHERE q.id = ANY (queues) AND q.target = f.target AND f.scanned_at < now() - interval '1 minute';
    SELECT worker.conclude(requests, queues, leases, hows, seconds, reasons,
        /* details */ array_fill(NULL::text, ARRAY[cardinality(requests)]), outcomes, untils, sections,
        ARRAY(SELECT CASE WHEN given.how = 'retry' AND given.evidence IS NULL THEN ledger.add_unconfirmed_attempt(s.erasure) ELSE given.evidence END
              FROM unnest(requests, queues, hows, evidences) WITH ORDINALITY AS given (request, queue, how, evidence, n)
              LEFT JOIN ledger.step s ON s.request = given.request AND s.queue = given.queue
              ORDER BY given.n),
        /* digests */ array_fill(NULL::text, ARRAY[cardinality(requests)]))
$$;
CREATE OR REPLACE FUNCTION worker.report(target_name text, region text, new_findings jsonb) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT worker.report_findings(target_name, region, /* digest */ NULL, new_findings)
$$;
CREATE OR REPLACE FUNCTION observer.counts() RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (census - 'ended' - 'findings' - 'others') || jsonb_build_object('requests', (
        SELECT coalesce(jsonb_agg(jsonb_strip_nulls(to_jsonb(merged))), '[]') FROM (
            SELECT ledger.legacy_state(r.state) AS state, sum(r.count) AS count, min(r.nearest_deadline) AS nearest_deadline,
                   sum(r.overdue) AS overdue, sum(r.within_day) AS within_day, sum(r.within_week) AS within_week,
                   sum(r.within_month) AS within_month
            FROM jsonb_to_recordset(census -> 'requests') AS r (state text, count bigint, nearest_deadline timestamptz,
                overdue bigint, within_day bigint, within_week bigint, within_month bigint)
            GROUP BY 1) merged))
    FROM observer.census() census
$$;
CREATE OR REPLACE FUNCTION ledger.legacy_state(state text) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN state IN ('in-review', 'ready') THEN 'open' WHEN state = 'nobody-found' THEN 'closed'
                WHEN state IN ('unreadable', 'expired') THEN 'withdrawn' ELSE state END
$$;
CREATE OR REPLACE FUNCTION gateway.record(after bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(e.entry - 'signatures' ORDER BY e.n), '[]')
    FROM jsonb_array_elements(ledger.audit_entries(after, max_rows)) WITH ORDINALITY AS e (entry, n)
$$;
CREATE OR REPLACE FUNCTION desk.record(after bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.record(after, max_rows)
$$;
CREATE OR REPLACE FUNCTION gateway.look_up(hashes bytea[], fingerprint bytea) RETURNS jsonb
LANGUAGE sql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.look_up_keys(hashes, /* overridden_by */ NULL, fingerprint, /* known_names */ NULL)
$$;
CREATE OR REPLACE FUNCTION desk.list_open(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.open_page(states, request_kind, due_before, after_time, after_id, max_rows)
$$;
CREATE OR REPLACE FUNCTION desk.list_assigned(
    states text[], request_kind text, due_before timestamptz, after_time timestamptz, after_id uuid, max_rows integer, user_name text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.open_page(states, request_kind, coalesce(due_before, 'infinity'), coalesce(after_time, '-infinity'), after_id, max_rows, user_name)
$$;
CREATE OR REPLACE FUNCTION desk.list_closed(
    states text[], request_kind text, before_time timestamptz, before_id uuid, max_rows integer, max_alike integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.closed_page(states, request_kind, before_time, before_id, max_rows, max_alike)
$$;
CREATE OR REPLACE FUNCTION desk.ended(states text[], request_kind text, before_time timestamptz, before_id uuid, max_rows integer) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT desk.closed_page(states, request_kind, before_time, before_id, max_rows, max_alike => max_rows) -> 'entries'
$$;
CREATE OR REPLACE FUNCTION gateway.opt_in(lookup_keys bytea[], lifted text[], consented_at timestamptz, actor text) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT replace(staff.record_consent(lookup_keys, /* overridden_by */ NULL, /* given */ NULL, lifted, consented_at, actor), 'unlisted', 'lifted')
$$;
CREATE OR REPLACE FUNCTION worker.resolution_history(request_ids uuid[])
RETURNS TABLE (id uuid, submitted bytea, candidates bytea, selected_accounts integer[], shared_hashes bytea[], age_seconds bigint,
               restricts_processing boolean)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.id, s.submitted, s.candidates, s.selected_accounts, s.shared_hashes, s.age_seconds, s.restricts_processing
    FROM worker.resolution_state(request_ids) s JOIN ledger.request r ON r.id = s.id
    WHERE r.id = ANY (request_ids) AND r.contradicted IS NULL AND NOT r.resolver_changed
$$;
CREATE OR REPLACE FUNCTION worker.claim(target_name text, region text, worker_name text, max_rows integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT request, queue, lease, until, kind, received_at, submitted_at, deadline, attempts, failures, settling, erasure, epoch, wrapped_key, ciphertext
    FROM worker.claim_steps(target_name, region, 'erase', worker_name, max_rows, seconds, /* digest */ NULL)
$$;
CREATE OR REPLACE FUNCTION worker.claim_export(target_name text, region text, worker_name text, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT request, queue, lease, until, kind, received_at, submitted_at, deadline, attempts, failures, settling, erasure, epoch, wrapped_key, ciphertext
    FROM worker.claim_steps(target_name, region, 'export', worker_name, /* max_rows */ 1, seconds, /* digest */ NULL)
$$;
CREATE OR REPLACE FUNCTION worker.claim_notices(max_rows integer)
RETURNS TABLE (letter text, request_view jsonb, claimed_at timestamptz, epoch date, wrapped_key bytea, recipient bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM worker.claim_letters(max_rows, with_releases => false)
$$;
CREATE OR REPLACE FUNCTION gateway.archive(request_id uuid) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.read_export(request_id) stored WHERE NOT stored.parts @? '$[*].excluded[*]'
$$;
CREATE OR REPLACE FUNCTION desk.archive(ticket bigint) RETURNS TABLE (epoch date, wrapped_key bytea, ready_at timestamptz, parts jsonb)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.archive(ledger.ticket_request(ticket, 'fetch'))
$$;
CREATE OR REPLACE FUNCTION worker.claim_operation(
    target_name text, region text, operation text, worker_name text, max_rows integer, seconds double precision)
RETURNS TABLE (request uuid, lane integer, lease uuid, until timestamptz, kind text, received_at timestamptz,
               filed_at timestamptz, deadline timestamptz, attempts integer, failures integer, settling boolean,
               erasure jsonb, epoch date, wrapped_key bytea, sealed bytea, purposes text[], correction bytea)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM worker.claim_steps(target_name, region, operation, worker_name, max_rows, seconds, /* digest */ NULL)
$$;
CREATE OR REPLACE FUNCTION worker.conclude(
    requests uuid[], queues integer[], leases uuid[], hows text[], seconds double precision[], reasons text[],
    details text[], outcomes text[], untils timestamptz[], sections text[], evidences jsonb[], digests text[])
RETURNS boolean[]
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT worker.finish_steps(ARRAY(
        SELECT ROW(given.*)::worker.step_result FROM unnest(requests, queues, leases, hows, seconds, reasons, details, outcomes, untils, sections, evidences, digests) given))
$$;
DO $$
DECLARE f record;
BEGIN
    FOR f IN
        SELECT r.former, r.successor, p.provolatile, pg_get_function_arguments(p.oid) AS parameters,
               coalesce(r.result, pg_get_function_result(p.oid)) AS result,
               (SELECT string_agg('$' || i, ', ') FROM generate_series(1, p.pronargs) i) AS arguments
        FROM (VALUES
            ('desk.act_on_several', 'desk.act_in_bulk', NULL),
            ('desk.fetch', 'desk.log_download', NULL),
            ('desk.figures', 'desk.compliance_metrics', NULL),
            ('desk.found', 'desk.search_results', NULL),
            ('desk.look', 'desk.log_identifier_access', NULL),
            ('desk.open', 'desk.list_open', NULL),
            ('desk.permit', 'desk.reset_rate_limit', NULL),
            ('desk.person', 'desk.read_identifiers', 'TABLE (epoch date, wrapped_key bytea, sealed bytea, message bytea)'),
            ('desk.pieces', 'desk.export_chunks', 'TABLE (number integer, sealed bytea)'),
            ('desk.stopped', 'desk.rate_limited_users', NULL),
            ('gateway.list_ended', 'gateway.list_closed', NULL),
            ('gateway.pieces', 'gateway.export_chunks', 'TABLE (number integer, sealed bytea)'),
            ('worker.accept', 'worker.publish_acceptances', NULL),
            ('worker.adopt', 'worker.publish_targets', NULL),
            ('worker.adopt_operations', 'worker.publish_operations', NULL),
            ('worker.deliver', 'worker.complete_export', NULL),
            ('worker.expire', 'worker.expire_exports', NULL),
            ('worker.forget', 'worker.purge_closed_requests', NULL),
            ('worker.give_up', 'worker.close_unreadable_requests', NULL),
            ('worker.hurry', 'worker.retry_failed_steps', NULL),
            ('worker.keep', 'worker.store_export_chunk', NULL),
            ('worker.pace', 'worker.report_batch_stats', NULL),
            ('worker.resume', 'worker.resume_blocked_requests', NULL),
            ('worker.survey', 'worker.report_findings', NULL),
            ('worker.tell', 'worker.report_target_health', NULL)) r (former, successor, result)
        JOIN pg_proc p ON p.oid = r.successor::regproc
    LOOP
        EXECUTE format('CREATE FUNCTION %s(%s) RETURNS %s LANGUAGE sql %s SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L',
                       f.former, f.parameters, f.result, CASE f.provolatile WHEN 'v' THEN 'VOLATILE' ELSE 'STABLE' END,
                       format('SELECT * FROM %s(%s)', f.successor, f.arguments));
    END LOOP;
END
$$;
COMMENT ON COLUMN ledger.acceptance.omission IS 'The name or text of the accepted omission.';
COMMENT ON COLUMN ledger.appeal.original_deciders IS 'The users who decided the original request, and so may not decide the appeal.';
COMMENT ON COLUMN ledger.audit_entry.transaction IS 'The writing transaction. If it is not the current one, the entry is committed.';
COMMENT ON COLUMN ledger.audit_entry.request IS 'Null if the entry is not about one request, or was purged.';
COMMENT ON COLUMN ledger.audit_entry.entry IS 'JSON with act (the action), by (the user), at, request, cluster and details. Null once purged.';
COMMENT ON COLUMN ledger.audit_entry.number IS 'The position in the hash chain. Null, like digest and hash, until the entry is chained.';
COMMENT ON COLUMN ledger.audit_entry.hash IS 'SHA-256 of the previous hash, the time and digest, which is the SHA-256 of entry.';
COMMENT ON COLUMN ledger.audit_entry.signatures IS 'Operator signatures by cluster name. A single-cluster store uses signature instead.';
COMMENT ON COLUMN ledger.closed.id IS 'The ID that the request had in ledger.request, which explains the columns of the same name.';
COMMENT ON COLUMN ledger.closed.steps IS 'An array of the final steps, as formatted by ledger.format_step, with their omissions.';
COMMENT ON COLUMN ledger.closed.decision IS 'Null unless a user closed or refused the request. Keys: by, at, outcome, reason, section, manual_work.';
COMMENT ON COLUMN ledger.closed.response_required IS 'Whether a final response is owed. If false, closing counts as the response.';
COMMENT ON COLUMN ledger.closed.outcome_key IS 'A digest of the reduced steps, by which reports group requests. Null until backfilled.';
COMMENT ON COLUMN ledger.closed_case.id IS 'The ID of a released legal hold or a refused request.';
COMMENT ON COLUMN ledger.closed_case.spellings IS 'The encrypted identifiers of a hold. Null if the row is for a request.';
COMMENT ON COLUMN ledger.closed_case.explanation IS 'The encrypted reason that the refusal letter states.';
COMMENT ON COLUMN ledger.contact.due_at IS 'The deadline of the final response, or expires_at if that is earlier.';
COMMENT ON COLUMN ledger.contact.epoch IS 'The date of the daily key. Null, like wrapped_key and ciphertext, if that key was lost.';
COMMENT ON COLUMN ledger.contact.rotate_at IS 'When a worker next re-encrypts or deletes the row.';
COMMENT ON COLUMN ledger.contact.mailed IS 'Whether the final response is in the outbox. If false, staff send it.';
COMMENT ON COLUMN ledger.erased.hash IS 'The exact hash of a value of the identifier in name.';
COMMENT ON COLUMN ledger.export_chunk.file_hash IS 'In chunk 0 of a file that staff uploaded: a keyed hash that identifies a repeated upload.';
COMMENT ON COLUMN ledger.finding.scanned_at IS 'The latest scan. Also the heartbeat of the workers of this target and region.';
COMMENT ON COLUMN ledger.legal_hold.excluded_targets IS 'The targets that the hold does not cover. Empty if it covers all.';
COMMENT ON COLUMN ledger.legal_hold.released_at IS 'Null while the hold is active.';
COMMENT ON COLUMN ledger.legal_hold.hashes IS 'The search hashes of spellings. The hold matches each request that has one of them.';
COMMENT ON COLUMN ledger.legal_hold.key_fingerprint IS 'Identifies the latest hash key used for hashes. Requests under a newer key cannot match.';
COMMENT ON COLUMN ledger.legal_hold.content IS 'A keyed hash that identifies a repeated call to place the hold.';
COMMENT ON COLUMN ledger.legal_hold.spellings IS 'The encrypted identifiers with their variants. Null after a release or a key loss.';
COMMENT ON COLUMN ledger.legal_hold.reference IS 'The encrypted case reference. Null after a release or a key loss, like epoch and wrapped_key.';
COMMENT ON COLUMN ledger.legal_hold.resolved_at IS 'When a worker last looked up the accounts of the data subject. Null before the first lookup.';
COMMENT ON COLUMN ledger.legal_hold.awaits_decision IS 'True from the release until staff decide on retained data. Null if active or none was retained.';
COMMENT ON COLUMN ledger.notice.deadline IS 'When the data subject must have the letter.';
COMMENT ON COLUMN ledger.notice.due_at IS 'When a worker can next claim the letter: the end of a lease or a delay.';
COMMENT ON COLUMN ledger.notice.accepted_at IS 'When the SMTP relay accepted the letter. Stays set after a bounce.';
COMMENT ON COLUMN ledger.notice.language IS 'In an acknowledgment: the language that the data subject chose for all letters, if any.';
COMMENT ON COLUMN ledger.notice.portal_url IS 'In a release that the relay has accepted: the URL of the portal to which it links.';
COMMENT ON COLUMN ledger.notice.extended_to IS 'The deadline that takes effect if the relay accepts this extension notice in time.';
COMMENT ON COLUMN ledger.omission.accepted IS 'The justification: a reason code, and free text in because. Null if not accepted.';
COMMENT ON COLUMN ledger.purged_count.received IS 'The hour in which the requests were received.';
COMMENT ON COLUMN ledger.purged_count.answer IS 'With reason and grounds, the outcome as earlier releases stored it. Null if outcome_inputs is set.';
COMMENT ON COLUMN ledger.purged_count.days IS 'Days from receipt to the final response. Null if no response was recorded.';
COMMENT ON COLUMN ledger.purged_count.n IS 'The number of requests with these attributes.';
COMMENT ON COLUMN ledger.purged_count.answered IS 'The hour of the response, or of the purge without one. Only for late requests under several laws.';
COMMENT ON COLUMN ledger.queue.id IS 'Positive for erasure queues, and negative for all others.';
COMMENT ON COLUMN ledger.queue.regions IS 'The regions of the target when the queue was created. A target that moves gets new queues.';
COMMENT ON COLUMN ledger.queue.failure IS 'Why the whole target fails, with a message in detail. Valid only until failure_expires_at.';
COMMENT ON COLUMN ledger.queue.manual IS 'Whether staff complete the steps, instead of workers. Follows the current type of the target.';
COMMENT ON COLUMN ledger.request.id IS 'A UUIDv7, so IDs sort by the time of submission.';
COMMENT ON COLUMN ledger.request.regimes IS 'The privacy laws that apply.';
COMMENT ON COLUMN ledger.request.channel IS 'Who submitted: an application (api), staff (operator), an authorized agent or a government registry.';
COMMENT ON COLUMN ledger.request.received_at IS 'When the organization received the request, which can be before submitted_at.';
COMMENT ON COLUMN ledger.request.acknowledge_by IS 'The legal deadline of the acknowledgment. Null if no law requires one.';
COMMENT ON COLUMN ledger.request.answer_by IS 'The original legal deadline of the response. extended_to is null unless it was extended.';
COMMENT ON COLUMN ledger.request.subject IS 'A keyed hash of all submitted identifiers together.';
COMMENT ON COLUMN ledger.request.idempotency IS 'A keyed hash of the idempotency key, if the submission had one.';
COMMENT ON COLUMN ledger.request.content IS 'A keyed hash of the submission, which tells a repeat from a conflict.';
COMMENT ON COLUMN ledger.request.epoch IS 'The date of the daily key that encrypts wrapped_key, the key of all ciphertexts of the request.';
COMMENT ON COLUMN ledger.request.ciphertext IS 'The encrypted identifiers: the submitted ones, or after a lookup the resolved ones.';
COMMENT ON COLUMN ledger.request.names IS 'The name of each identifier value. The suffix " (shared)" hides a shared identifier from the rules.';
COMMENT ON COLUMN ledger.request.hashes IS 'The 32-byte exact hash of each value, concatenated in the order of names.';
COMMENT ON COLUMN ledger.request.review_if_no_match IS 'Null if an earlier release submitted the request: true unless the channel is registry.';
COMMENT ON COLUMN ledger.request.blocked_by_omission IS 'Whether all steps are done, but an unaccepted omission keeps the request in review.';
COMMENT ON COLUMN ledger.request.purposes IS 'What an opt-out covers. Null for other kinds, and for older opt-outs (sale and advertising).';
COMMENT ON COLUMN ledger.request.submitted_identifiers IS 'The ciphertext as submitted. Null until the first lookup has finished.';
COMMENT ON COLUMN ledger.request.candidates IS 'The encrypted list, possibly empty, of the accounts that lookups found. Null before the first lookup.';
COMMENT ON COLUMN ledger.request.selected_accounts IS 'The 1-based positions of the candidates that belong to the data subject. Null if undecided.';
COMMENT ON COLUMN ledger.request.folded_hashes IS 'Search hashes without separators and leading zeros, for matching holds. Null if none differs.';
COMMENT ON COLUMN ledger.request.rewrapped_at IS 'When wrapped_key was last encrypted with a newer daily key. Null if never.';
COMMENT ON COLUMN ledger.request.source IS 'The preference signal that caused an opt-out: gpc (Global Privacy Control) or portal. Otherwise null.';
COMMENT ON COLUMN ledger.request.last_note_hash IS 'A keyed hash of the latest of the encrypted notes, which identifies a repeated call.';
COMMENT ON COLUMN ledger.request.correction IS 'The encrypted corrected values. Null until staff enter them. correction_hash identifies a repeat.';
COMMENT ON COLUMN ledger.request.recipient IS 'The encrypted address to which workers email the letters. Null if staff send them.';
COMMENT ON COLUMN ledger.request.confirmed_targets IS 'Null unless the request has an exception. Steps then start only at these targets.';
COMMENT ON COLUMN ledger.request.contradicted IS 'Whether the identifiers led to different accounts. Null until a worker of version 39+ looks them up.';
COMMENT ON COLUMN ledger.request.resolver_changed IS 'Whether the candidates come from another system than the one that resolves identities now.';
COMMENT ON COLUMN ledger.revision.coordinated IS 'Whether operators published the revision, instead of workers. Their numbers are not comparable.';
COMMENT ON COLUMN ledger.service_time.target IS 'The target name, with a suffix such as /exports for operations other than erase.';
COMMENT ON COLUMN ledger.service_time.spent IS 'The decaying sum of t * n over batches of n steps that took t seconds.';
COMMENT ON COLUMN ledger.service_time.weight IS 'The decaying sum of n * n, so that spent / weight estimates the seconds per step.';
COMMENT ON COLUMN ledger.service_time.longest IS 'The decaying maximum duration of a batch, in seconds.';
COMMENT ON COLUMN ledger.service_time.fresh IS 'The decaying count of the steps that finished within a minute of submission.';
COMMENT ON COLUMN ledger.step.due_at IS 'When the lease of a leased step expires, or a waiting step can be claimed again.';
COMMENT ON COLUMN ledger.step.lease IS 'The random token of the current claim. A result counts only with it.';
COMMENT ON COLUMN ledger.step.settling IS 'Whether the erasure has succeeded, and the step only awaits a second, delayed verification.';
COMMENT ON COLUMN ledger.step.last_failure IS 'The reason code of the latest failed attempt, with a message in detail. Can outlast a success.';
COMMENT ON COLUMN ledger.step.until IS 'For the outcome bounded: when residual copies, such as backups, are gone.';
COMMENT ON COLUMN ledger.step.section IS 'For the outcome excepted: the legal provision under which the data is retained.';
COMMENT ON COLUMN ledger.step.erasure IS 'The evidence so far of an unfinished erasure. Null if no attempt has left any.';
COMMENT ON COLUMN ledger.step.rules IS 'The target.rules under which the step finished. Null for staff, lookups and workers of earlier releases.';
COMMENT ON COLUMN ledger.step.timeline IS 'The PostgreSQL timeline when the step was last queued or claimed. Negated if before schema version 7.';
COMMENT ON COLUMN ledger.step.excluded_items IS 'The positions of the collections, records and files that staff left out of the export.';
COMMENT ON COLUMN ledger.step.row_keys IS 'The encrypted primary keys of the rows that the step found by an address, in hex.';
COMMENT ON COLUMN ledger.subject_index.shared IS 'Whether the identifier also matched an account of another person.';
COMMENT ON COLUMN ledger.suppression.hash IS 'The search hash of one identifier of the request.';
COMMENT ON COLUMN ledger.suppression.since IS 'When the opt-out was received, or the deletion request closed.';
COMMENT ON COLUMN ledger.suppression.erased IS 'Set when the deletion request is purged. Until then, ledger.closed shows the erasure.';
COMMENT ON COLUMN ledger.suppression.shared IS 'Whether the request matched several accounts, which may belong to different people.';
COMMENT ON COLUMN ledger.suppression.purposes IS 'The suppressed purposes. If empty, the row only records an erasure or completes a composite key.';
COMMENT ON COLUMN ledger.suppression.names IS 'The identifier names of the request. Null in rows from a purge or an earlier release.';
COMMENT ON COLUMN ledger.suppression_state.key_fingerprint IS 'Identifies the current hash key. Null until a client registers it.';
COMMENT ON COLUMN ledger.suppression_state.complete_since IS 'The list may lack requests from before this time. Null if no gap is known.';
COMMENT ON COLUMN ledger.suppression_state.holds_missing_at IS 'When a gateway last reported that holds may have been lost. Suspends erasures until null.';
COMMENT ON COLUMN ledger.target.regions IS 'The regions whose workers may process the target. Empty for a manual target.';
COMMENT ON COLUMN ledger.target.queue IS 'The erasure queue for the current regions, from which the queues of other operations are found.';
COMMENT ON COLUMN ledger.target.rules IS 'A digest of the rules, which say what data the target erases or exports.';
COMMENT ON COLUMN ledger.target.since IS 'When the target was added to this table.';
COMMENT ON COLUMN ledger.target.rules_before_49 IS 'Like rules_before_upgrade, for the findings that version 49 introduced.';
COMMENT ON COLUMN ledger.target.rules_before_upgrade IS 'The digest at the upgrade to version 23. While it is current, deferrable omissions block nothing.';
COMMENT ON COLUMN ledger.target.purposes IS 'The opt-out purposes that the target applies.';
COMMENT ON COLUMN ledger.target.system_changed_at IS 'When workers last found a different system under this name. Null if never.';
COMMENT ON COLUMN ledger.target_system.source IS 'Identifies the source of the credentials with which workers reach the system.';
COMMENT ON COLUMN worker.step_result.status IS 'One of done, settle (verify again after the delay), retry (failed for reason) or release (unprocessed).';
COMMENT ON COLUMN shared.submission.self_approvable IS 'Whether the submitting user may also approve the request.';
COMMENT ON COLUMN shared.submission.exact_hashes IS 'The 32-byte hash of each identifier value, concatenated in the order of names.';
COMMENT ON COLUMN shared.submission.options IS 'Null, or any of purposes, source, recipient, resolveAt (a target), appealOf and spellings (search hashes).';
COMMENT ON COLUMN shared.target.regions IS 'Empty for a manual target.';
COMMENT ON COLUMN ledger.content_scan.requested IS 'Whether a user has asked for a scan that has not started.';
COMMENT ON COLUMN ledger.content_scan.started_at IS 'The start of the current scan, or else of the last one.';
COMMENT ON COLUMN ledger.content_scan.rules IS 'The rules digest of that scan.';
COMMENT ON COLUMN ledger.content_scan.progress IS 'Null unless a scan has started and not finished.';
COMMENT ON COLUMN ledger.content_scan.checkpoint IS 'Encrypted, because it holds row keys.';
COMMENT ON COLUMN ledger.content_scan.result IS 'The final progress of the last finished scan.';
COMMENT ON COLUMN ledger.scan_finding.fingerprint IS 'A keyed hash of the set of rows.';
COMMENT ON COLUMN ledger.scan_finding.row_keys IS 'Encrypted with a key that is derived from the hash key.';
COMMENT ON COLUMN ledger.verification.token_hash IS 'A keyed hash of the session token. Random in an opt-out, whose row only counts toward a limit.';
COMMENT ON COLUMN ledger.verification.mailbox_hash IS 'A keyed hash of the address without case and tag, or of request.';
COMMENT ON COLUMN ledger.verification.request IS 'The export that the visitor asked for. It need not exist.';
COMMENT ON COLUMN ledger.verification.code_hash IS 'A keyed hash of the token and the code.';
COMMENT ON COLUMN ledger.verification.ciphertext IS 'The code, language and any address, encrypted with a daily key. Null after an hour.';
COMMENT ON COLUMN ledger.verification.due_at IS 'When a worker can next claim the email. Null once it is sent or discarded.';
COMMENT ON COLUMN ledger.verification.deferred IS 'Whether the relay deferred this email, which says nothing about the others.';
