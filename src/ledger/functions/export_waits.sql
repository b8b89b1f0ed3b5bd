-- Keeps a deletion from erasing the data that an access request of the same data subject has yet to export.
--
-- The deletion waits for all of that request's exports, because a change of the rules repeats a finished export for as
-- long as another is pending. An access request never waits for a deletion, so the two cannot wait for each other.
--
-- Until its first lookup, an access request can be any account's: a deletion by ID has no address to compare, and an
-- account can have more addresses than a deletion's lookup returns. All later deletions therefore wait for that lookup.
--
-- worker.claim_steps enforces the order, however a step became ready. Nothing here waits for a lock, because the two
-- requests cannot be locked in ID order. A transaction that misses a lock instead inserts a row without `access` into
-- ledger.export_wait, and a later claim checks that deletion again.

-- Records the data subjects of those requests that are access requests, and whether they await their first lookup.
CREATE OR REPLACE FUNCTION ledger.index_access_requests(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    DELETE FROM ledger.access_key k WHERE k.request = ANY (request_ids);
    INSERT INTO ledger.access_key (subject_key, request)
    SELECT DISTINCT unnest(coalesce(r.subject_keys, ARRAY(SELECT i.search_hash FROM ledger.subject_index i WHERE i.request = r.id))), r.id
    FROM (SELECT * FROM ledger.request stored WHERE stored.id = ANY (request_ids) OFFSET 0) r WHERE r.kind = 'access';
    DELETE FROM ledger.unresolved_access u WHERE u.request = ANY (request_ids);
    INSERT INTO ledger.unresolved_access (request, submitted_at, received_at)
    SELECT r.id, r.submitted_at, r.received_at FROM (SELECT * FROM ledger.request stored WHERE stored.id = ANY (request_ids) OFFSET 0) r
    WHERE r.kind = 'access' AND r.candidates IS NULL AND ledger.has_pending_step(r.id, 'resolve');
END
$$;

-- Returns whether an access request was made no later than a deletion, and may still run an export. A deletion counts
-- from its approval, so the order in which the data subject asked for both does not matter while it awaits that.
CREATE OR REPLACE FUNCTION ledger.has_prior_export(access ledger.request, deletion ledger.request) RETURNS boolean IMMUTABLE
    RETURN (access.state IN ('awaiting-approval', 'open') OR access.blocked_by_omission)
        AND (access.submitted_at <= coalesce(deletion.confirmed_at, deletion.submitted_at) OR access.received_at <= deletion.received_at);

-- Returns those of these requests that are approved deletions and must wait, each with an access request that it waits
-- for. The search hashes match the access requests that have no `subject_keys`, or lack a part of every composite key.
CREATE OR REPLACE FUNCTION ledger.find_prior_exports(request_ids uuid[]) RETURNS SETOF ledger.export_wait
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    IF EXISTS (SELECT FROM ledger.access_key) THEN
        RETURN QUERY
        SELECT d.id, prior.request FROM ledger.request d CROSS JOIN LATERAL (
            SELECT k.request FROM ledger.access_key k
            WHERE k.subject_key = ANY (d.subject_keys || ARRAY(SELECT i.search_hash FROM ledger.subject_index i WHERE i.request = d.id))
                AND (SELECT d.kind = 'deletion' AND d.state = 'open' AND ledger.has_prior_export(a, d) FROM ledger.request a WHERE a.id = k.request)
            LIMIT 1) prior
        WHERE d.id = ANY (request_ids);
    END IF;
END
$$;

-- Returns the first submitted and the first received of the access requests that await their first lookup. A deletion
-- that follows any of them follows one of these two.
CREATE OR REPLACE FUNCTION ledger.first_unresolved_accesses() RETURNS SETOF ledger.request
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    -- A lookup can also end without a result, when its target is retired.
    RETURN QUERY SELECT * FROM ledger.request r WHERE r.id = ANY (ARRAY[
        (SELECT u.request FROM ledger.unresolved_access u WHERE ledger.has_pending_step(u.request, 'resolve') ORDER BY u.submitted_at LIMIT 1),
        (SELECT u.request FROM ledger.unresolved_access u WHERE ledger.has_pending_step(u.request, 'resolve') ORDER BY u.received_at LIMIT 1)]);
END
$$;

-- Returns the `reason` and `detail` of a blocker if such a lookup has failed or been pending for a minute, or else null.
CREATE OR REPLACE FUNCTION ledger.access_lookup_blocker() RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off SET enable_seqscan = off AS $$
BEGIN
    RETURN (
        SELECT jsonb_build_object('reason', 'access-unresolved', 'detail', format(
            'later deletions wait for the account lookup of access request %s, because they could erase its data; '
            'fix the error that its lookup shows, or deny or withdraw that request', a.id))
        FROM ledger.first_unresolved_accesses() a
        WHERE a.submitted_at < now() - interval '1 minute' OR EXISTS (SELECT FROM ledger.step s WHERE s.request = a.id AND s.failures > 0)
        ORDER BY a.submitted_at LIMIT 1);
END
$$;

-- Takes the ctids of a claim's locked lookups, in order, and gives up to half of `max_rows` places to the first lookups
-- of access requests. With a later deadline, these would make deletions wait for a whole backlog of lookups.
CREATE OR REPLACE FUNCTION ledger.prefer_access_lookups(steps tid[], queues integer[], max_rows integer) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    -- IS TRUE leaves the planner only the primary key, instead of the index of all ready steps.
    preferred tid[] := ARRAY(
        SELECT lookup.ctid FROM (SELECT u.request FROM ledger.unresolved_access u ORDER BY u.submitted_at) access CROSS JOIN LATERAL (
            SELECT s.ctid FROM ledger.step s WHERE s.request = access.request AND (s.queue = ANY (queues) AND s.state = 'ready') IS TRUE
            FOR UPDATE SKIP LOCKED) lookup
        LIMIT (max_rows + 1) / 2);
BEGIN
    RETURN (preferred || ARRAY(SELECT step FROM unnest(steps) step WHERE step <> ALL (preferred)))[:max_rows];
END
$$;

-- Returns whether a deletion's steps were parked for an export.
CREATE OR REPLACE FUNCTION ledger.awaits_export(request_id uuid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ledger.export_wait w WHERE w.deletion = request_id AND w.access IS NOT NULL);
END
$$;

-- Returns the ID of an access request whose exports a request waits for, or null.
CREATE OR REPLACE FUNCTION ledger.awaited_access(r ledger.request) RETURNS uuid
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off SET enable_seqscan = off AS $$
BEGIN
    RETURN CASE WHEN r.kind = 'deletion' AND r.state = 'open' THEN coalesce(
        (SELECT w.access FROM ledger.export_wait w WHERE w.deletion = r.id ORDER BY w.access LIMIT 1),
        (SELECT a.id FROM ledger.first_unresolved_accesses() a WHERE ledger.has_prior_export(a, r) ORDER BY a.submitted_at LIMIT 1)) END;
END
$$;

-- Records which of these requests wait for an export, and parks their steps. The caller must have locked the requests.
CREATE OR REPLACE FUNCTION ledger.await_exports(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE waits ledger.export_wait[] := ARRAY(SELECT w FROM ledger.find_prior_exports(request_ids) w);
BEGIN
    DELETE FROM ledger.export_wait w WHERE w.deletion = ANY (request_ids) AND EXISTS (SELECT FROM ledger.export_wait);
    IF cardinality(waits) = 0 THEN
        RETURN;
    END IF;
    -- With this lock, the transaction that finishes the access request follows this one, and sees the row.
    INSERT INTO ledger.export_wait (deletion, access)
    SELECT w.deletion, w.access FROM unnest(waits) w
    UNION ALL
    SELECT w.deletion, NULL FROM unnest(waits) w
    WHERE (SELECT ledger.has_prior_export(a, d) FROM ledger.request a, ledger.request d
           WHERE a.id = w.access AND d.id = w.deletion FOR KEY SHARE OF a SKIP LOCKED) IS NOT TRUE;
    -- A step that is skipped here is parked by the claim that has locked it.
    UPDATE ledger.step s SET state = 'parked', due_at = NULL, erasure = ledger.erasure_evidence(s)
    WHERE s.ctid = ANY (ARRAY(
        SELECT pending.ctid FROM ledger.step pending
        WHERE pending.request = ANY (ARRAY(SELECT w.deletion FROM unnest(waits) w)) AND pending.state NOT IN ('done', 'parked', 'leased')
            AND NOT pending.settling AND ledger.is_erasure_queue(pending.queue) IS TRUE
        FOR UPDATE SKIP LOCKED));
END
$$;

-- Takes the ctids of a claim's locked erasure steps, and returns those that wait for no export. Those that wait only
-- for a lookup stay ready, because they may be all steps of a backlog, and the lookup normally takes a moment.
CREATE OR REPLACE FUNCTION ledger.enforce_export_order(steps tid[]) RETURNS tid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
DECLARE
    -- Read first, so that a lookup that finishes in between has its keys in the next statement's snapshot.
    unresolved ledger.request[] := ARRAY(SELECT a FROM ledger.first_unresolved_accesses() a);
    waiting_ids uuid[] := ARRAY(
        SELECT w.deletion FROM ledger.find_prior_exports(ARRAY(SELECT s.request FROM ledger.step s WHERE s.ctid = ANY (steps))) w);
BEGIN
    IF waiting_ids = '{}' AND cardinality(unresolved) = 0 THEN
        RETURN steps;
    END IF;
    steps := ARRAY(
        SELECT s.ctid FROM ledger.step s
        WHERE s.ctid = ANY (steps) AND (s.settling OR s.request <> ALL (waiting_ids)
            AND (SELECT bool_or(ledger.has_prior_export(a, d)) FROM ledger.request d, unnest(unresolved) a WHERE d.id = s.request) IS NOT TRUE));
    PERFORM ledger.unpark_steps(ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (waiting_ids) FOR UPDATE SKIP LOCKED));
    RETURN steps;
END
$$;

-- Checks again the deletions that wait for these requests, which the caller has locked and changed.
CREATE OR REPLACE FUNCTION ledger.resume_deletions(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    waiting_ids uuid[] := ARRAY(SELECT w.deletion FROM ledger.export_wait w WHERE w.access = ANY (request_ids) AND EXISTS (SELECT FROM ledger.export_wait));
    locked_ids uuid[];
BEGIN
    IF waiting_ids <> '{}' THEN
        locked_ids := ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (waiting_ids) FOR UPDATE SKIP LOCKED);
        INSERT INTO ledger.export_wait (deletion) SELECT unnest(waiting_ids) EXCEPT SELECT unnest(locked_ids);
        PERFORM ledger.unpark_steps(locked_ids);
    END IF;
END
$$;

-- Checks again up to 100 deletions for which another transaction has missed a lock.
CREATE OR REPLACE FUNCTION ledger.recheck_export_waits() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE due_ids uuid[] := ARRAY(SELECT w.deletion FROM ledger.export_wait w WHERE w.access IS NULL LIMIT 100);
BEGIN
    IF due_ids <> '{}' THEN
        PERFORM ledger.unpark_steps(ARRAY(SELECT r.id FROM ledger.request r WHERE r.id = ANY (due_ids) FOR UPDATE SKIP LOCKED));
        -- The deletion may have closed while the row was being inserted.
        DELETE FROM ledger.export_wait w WHERE w.ctid = ANY (ARRAY(
            SELECT orphan.ctid FROM ledger.export_wait orphan
            WHERE orphan.deletion = ANY (due_ids) AND (SELECT count(*) = 0 FROM ledger.request r WHERE r.id = orphan.deletion) FOR UPDATE SKIP LOCKED));
    END IF;
END
$$;
