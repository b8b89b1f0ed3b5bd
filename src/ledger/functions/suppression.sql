-- Maintains and reads the suppression list.
--
-- A lookup key is the 32-byte hash of one identifier, or the concatenated hashes of a composite
-- identifier, such as a tenant and an ID. A composite key matches the requests that have an entry
-- for each part, and has the status of any of these entries. An entry without a status is therefore
-- kept as long as another entry of its request has one.
--
-- An auxiliary identifier is one by which no rule selects a data subject, so it may be a tenant ID.
-- For such a key, `overridden_by` lists the caller's other identifier names, separated by commas.
-- Those decide about every request that has one of them.

-- Lists the known identifiers of those requests that are opt-outs. Called again when a request is
-- approved or gains identifiers. An appeal, and the purpose `processing`, take effect only on
-- approval. `processing` can lock an account, so it also waits for the lookup, and is never listed
-- for an address that another account has.
CREATE OR REPLACE FUNCTION ledger.suppress(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    INSERT INTO ledger.suppression AS s (hash, request, since, names, shared, purposes)
    SELECT m.search_hash, r.id, r.received_at, ARRAY(SELECT DISTINCT replace(n, ' (shared)', '') FROM unnest(r.names) n ORDER BY 1),
           (SELECT count(*) > 0 FROM ledger.step p WHERE p.request = r.id AND p.evidence @@ '$.accounts > 1'),
           CASE WHEN 'processing' = ANY (r.purposes) AND (m.shared OR ledger.has_pending_step(r.id, 'resolve'))
                THEN array_remove(r.purposes, 'processing') ELSE r.purposes END
    -- OFFSET 0 keeps the planner from choosing an index on the kind or the state.
    FROM (SELECT q.id, q.state, q.received_at, q.names, ledger.purposes_of(q.kind, q.purposes) AS purposes
          FROM ledger.request q WHERE q.id = ANY (request_ids) OFFSET 0) r
    CROSS JOIN LATERAL (SELECT n.search_hash, bool_or(n.shared) AS shared FROM ledger.subject_index n WHERE n.request = r.id GROUP BY 1) m
    WHERE r.purposes IS NOT NULL AND (r.state <> 'awaiting-approval'
        OR 'processing' <> ALL (r.purposes) AND (SELECT count(*) = 0 FROM ledger.appeal a WHERE a.request = r.id))
    ON CONFLICT (hash, request) DO UPDATE SET shared = s.shared OR excluded.shared, purposes = excluded.purposes, names = excluded.names
    WHERE excluded.shared AND NOT s.shared OR (s.purposes, s.names) IS DISTINCT FROM (excluded.purposes, excluded.names);
END
$$;

-- Suppresses all purposes for those closing deletion requests that retain data, because that data
-- may be used only for the reason that it was retained for.
CREATE OR REPLACE FUNCTION ledger.suppress_retained(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    retaining uuid[] := ARRAY(SELECT s.request FROM ledger.step s
                              WHERE s.request = ANY (request_ids) AND ledger.is_erasure_queue(s.queue) IS TRUE AND (s.outcome = 'excepted' OR s.evidence ? 'retained'));
BEGIN
    IF retaining <> '{}' THEN
        INSERT INTO ledger.suppression (hash, request, since, names, purposes)
        SELECT m.search_hash, m.request, now(), (SELECT r.names FROM ledger.request r WHERE r.id = m.request),
               CASE WHEN m.shared THEN '{}' ELSE '{sale,advertising,profiling,sensitive,marketing,processing}'::text[] END
        FROM ledger.subject_index m WHERE m.request = ANY (retaining)
        ON CONFLICT DO NOTHING;
    END IF;
END
$$;

-- Keeps the search hashes of erased data subjects whose closed requests are about to be purged.
-- ledger.erased has only the exact spellings.
CREATE OR REPLACE FUNCTION ledger.preserve_erasures(request_ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.suppression (hash, request, since, erased, purposes)
    SELECT m.search_hash, c.id, c.closed_at, NOT bool_or(m.shared), '{}'::text[]
    FROM ledger.closed c JOIN ledger.subject_index m ON m.request = c.id
    WHERE c.id = ANY (request_ids) AND c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found')
    GROUP BY 1, 2, 3
    ON CONFLICT (hash, request) DO UPDATE SET erased = excluded.erased
$$;

-- Returns whether the identifiers of a consent show that a request is the same data subject's: one of
-- them selects the subject or the request had no other, and none has another value than it had.
CREATE OR REPLACE FUNCTION ledger.is_same_subject(request_id uuid, given jsonb) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
    listed_hashes bytea[] := ARRAY(SELECT s.hash FROM ledger.suppression s WHERE s.request = request_id);
    listed_names text[] := (SELECT max(s.names) FROM ledger.suppression s WHERE s.request = request_id);
BEGIN
    RETURN (SELECT NOT bool_or(coalesce(g.names && listed_names, false) AND NOT g.hashes && listed_hashes)
                   AND (bool_or(NOT g.auxiliary AND g.hashes && listed_hashes)
                        OR coalesce(jsonb_path_query_array(given, '$[*].names[*]') ?& listed_names, false))
            FROM jsonb_to_recordset(given) AS g (names text[], hashes bytea[], auxiliary boolean));
END
$$;

-- Removes purposes (all, if null) from the entries of a closed request. If the request matched
-- several accounts, or `is_same_subject` is false, only the entries with `search_hashes` change (all,
-- if null). Returns whether any entry changed.
CREATE OR REPLACE FUNCTION ledger.lift_suppression(request_id uuid, lifted text[], search_hashes bytea[], is_same_subject boolean DEFAULT true)
RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE changed boolean;
BEGIN
    UPDATE ledger.suppression s SET purposes = ARRAY(SELECT p FROM unnest(s.purposes) p WHERE p <> ALL (coalesce(lifted, s.purposes)))
    WHERE s.request = request_id AND s.purposes && coalesce(lifted, s.purposes)
        AND (is_same_subject AND NOT s.shared OR search_hashes IS NULL OR s.hash = ANY (search_hashes));
    changed := FOUND;
    DELETE FROM ledger.suppression s WHERE s.request = request_id
        AND NOT EXISTS (SELECT FROM ledger.suppression o WHERE o.request = request_id AND (o.purposes <> '{}' OR o.erased));
    -- Repeats of a signal share an idempotency key. The next one must opt the data subject out again.
    UPDATE ledger.closed c SET idempotency = NULL WHERE changed AND c.id = request_id AND c.source IS NOT NULL;
    RETURN changed;
END
$$;

-- Returns the entries of the requests that match a composite key. Matching when reading, instead of
-- storing a combined hash, also finds the requests from before the rules combined the identifiers.
CREATE OR REPLACE FUNCTION ledger.match_composite_key(lookup_key bytea)
RETURNS TABLE (request uuid, since timestamptz, purposes text[], erased_at timestamptz)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    parts bytea[] := ARRAY(SELECT substring(lookup_key FROM i FOR 32) FROM generate_series(1, length(lookup_key), 32) i);
    rarest bytea;
    part bytea;
    max_rows bigint := 4;
    listed uuid[];
    mentioned uuid[];
    erased_ids uuid[];
BEGIN
    -- A tenant can have millions of entries, so start from a part that has few.
    WHILE rarest IS NULL LOOP
        SELECT p INTO rarest FROM unnest(parts) p
        WHERE NOT EXISTS (SELECT FROM ledger.suppression s WHERE s.hash = substring(p FOR 16)
                          UNION ALL SELECT FROM ledger.subject_index m WHERE m.search_hash = substring(p FOR 16)
                          UNION ALL SELECT FROM ledger.erased e WHERE e.hash = p OFFSET max_rows);
        max_rows := max_rows * 4;
    END LOOP;
    SELECT ARRAY(SELECT s.request FROM ledger.suppression s WHERE s.hash = substring(rarest FOR 16)),
           ARRAY(SELECT m.request FROM ledger.subject_index m WHERE m.search_hash = substring(rarest FOR 16)),
           ARRAY(SELECT e.request FROM ledger.erased e WHERE e.hash = rarest) INTO listed, mentioned, erased_ids;
    -- OFFSET 0 keeps the planner from reading all entries of the other parts.
    FOREACH part IN ARRAY array_remove(parts, rarest) LOOP
        SELECT ARRAY(SELECT r FROM unnest(listed) r WHERE EXISTS (
                   SELECT FROM ledger.suppression s WHERE s.hash = substring(part FOR 16) AND s.request = r OFFSET 0)),
               ARRAY(SELECT m.request FROM (SELECT n.request, n.search_hash FROM ledger.subject_index n WHERE n.request = ANY (mentioned) OFFSET 0) m
                     WHERE m.search_hash = substring(part FOR 16)),
               ARRAY(SELECT r FROM unnest(erased_ids) r WHERE EXISTS (
                   SELECT FROM ledger.erased e
                   WHERE e.hash = part AND e.name = (SELECT n.name FROM ledger.erased n WHERE n.hash = part LIMIT 1) AND e.request = r OFFSET 0))
        INTO listed, mentioned, erased_ids;
    END LOOP;
    IF listed || mentioned || erased_ids = '{}' THEN
        RETURN;
    END IF;
    parts := ARRAY(SELECT substring(p FOR 16) FROM unnest(parts) p);
    RETURN QUERY
        SELECT s.request, s.since, s.purposes, CASE WHEN s.erased THEN s.since END
        FROM (SELECT * FROM ledger.suppression n WHERE n.request = ANY (listed) OFFSET 0) s WHERE s.hash = ANY (parts)
        UNION ALL
        SELECT m.request, NULL, '{}', (SELECT CASE WHEN c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found') THEN c.closed_at END
                                       FROM ledger.closed c WHERE c.id = ANY (ARRAY[m.request]))
        FROM (SELECT * FROM ledger.subject_index n WHERE n.request = ANY (mentioned) OFFSET 0) m WHERE m.search_hash = ANY (parts) AND NOT m.shared
        UNION ALL
        SELECT e.request, NULL, '{}', e.erased_at FROM ledger.erased e WHERE e.hash = rarest AND e.request = ANY (erased_ids);
END
$$;

-- Records a data subject's consent. Each request that it overrides gets an audit entry. Returns:
--   lifted   none of the purposes is suppressed for these keys any more
--   newer    nothing changed, because an opt-out was received after the consent
--   pending  nothing changed, because an opt-out is open, and its steps could undo the consent
--
-- `given` has an object for each of the caller's identifiers, with its `names`, the search `hashes` of
-- its values, and whether it is `auxiliary`.
CREATE OR REPLACE FUNCTION staff.record_consent(
    lookup_keys bytea[], overridden_by text[], given jsonb, lifted text[], consented_at timestamptz, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    search_hashes bytea[] := ARRAY(SELECT substring(k FROM i FOR 16) FROM unnest(lookup_keys) k, generate_series(1, length(k), 32) i);
    request_ids uuid[];
    request_id uuid;
    latest timestamptz;
    refusal text;
BEGIN
    PERFORM ledger.require_quorum_commit();
    SELECT coalesce(array_agg(DISTINCT s.request ORDER BY s.request), '{}'), max(s.since) INTO request_ids, latest
    FROM (SELECT n.request, n.since, n.purposes FROM unnest(lookup_keys, overridden_by) AS k (hash, overriding)
          JOIN ledger.suppression n ON n.hash = ANY (ARRAY[substring(k.hash FOR 16)])
          WHERE length(k.hash) <= 32 AND (n.names && string_to_array(k.overriding, ',')) IS NOT TRUE
          UNION ALL
          SELECT c.request, c.since, c.purposes FROM unnest(lookup_keys) k, ledger.match_composite_key(k) c WHERE length(k) > 32) s
    -- An open request lists `processing` only after its lookup.
    WHERE s.purposes && lifted OR (SELECT r.purposes FROM ledger.request r WHERE r.id = s.request) && lifted;
    IF latest > consented_at THEN
        refusal := 'newer';
    ELSIF EXISTS (SELECT FROM ledger.request r WHERE r.id = ANY (request_ids)) THEN
        refusal := 'pending';
    END IF;
    -- A refusal reveals that the data subject has opted out. The entry changes no request.
    IF refusal IS NOT NULL THEN
        PERFORM ledger.append_audit_entry(NULL, actor, jsonb_build_object('act', 'opt-in-refused', 'details',
            jsonb_build_object('purposes', lifted, 'consentedAt', consented_at, 'found', request_ids)));
        RETURN refusal;
    END IF;
    -- The same lock order as in worker.purge_closed_requests.
    PERFORM FROM ledger.closed c WHERE c.id = ANY (request_ids) ORDER BY c.id FOR UPDATE;
    FOREACH request_id IN ARRAY request_ids LOOP
        IF ledger.lift_suppression(request_id, lifted, search_hashes, ledger.is_same_subject(request_id, given) IS NOT FALSE) THEN
            PERFORM ledger.append_audit_entry(request_id, actor, jsonb_build_object(
                'act', 'opt-in', 'details', jsonb_build_object('purposes', lifted, 'consentedAt', consented_at)));
        END IF;
    END LOOP;
    RETURN 'lifted';
END
$$;

-- Records which hash key is in use, and returns true. A new key matches none of the earlier entries and
-- holds, so each submission calls this first.
CREATE OR REPLACE FUNCTION staff.use_hash_key(fingerprint bytea) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE ledger.suppression_state s
    SET key_fingerprint = fingerprint, complete_since = CASE WHEN s.key_fingerprint IS NULL THEN s.complete_since ELSE now() END
    WHERE s.key_fingerprint IS DISTINCT FROM fingerprint;
    RETURN true;
END
$$;

-- Gateways repeat this call, so it need not wait for the quorum.
CREATE OR REPLACE FUNCTION gateway.register_hash_key(fingerprint bytea) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    PERFORM staff.use_hash_key(fingerprint);
END
$$;

-- Records the current and former names of the workflow's identifiers. A name is forgotten only while
-- nothing has been hashed.
CREATE OR REPLACE FUNCTION gateway.register_identifiers(known_names text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO ledger.identifier_name SELECT unnest(known_names) ORDER BY 1 ON CONFLICT DO NOTHING;
    DELETE FROM ledger.identifier_name n WHERE n.name <> ALL (known_names)
        AND NOT EXISTS (SELECT FROM ledger.subject_index) AND NOT EXISTS (SELECT FROM ledger.suppression) AND NOT EXISTS (SELECT FROM ledger.erased);
END
$$;

-- Returns the entries for the lookup keys in `hashes`, each as [0-based position, purposes, time of
-- erasure], or null if the hashes are not under the registered key. The result is incomplete if
-- `known_names` lacks a name that the workflow has used. Also runs on standbys.
--
-- The function is volatile so that it takes its snapshot after the caller has read the replay
-- position. Its generic plan must remain efficient even if it was made while the tables were empty.
CREATE OR REPLACE FUNCTION gateway.look_up_keys(hashes bytea[], overridden_by text[], fingerprint bytea, known_names text[]) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN (
        SELECT jsonb_build_object('complete_since', CASE WHEN EXISTS (SELECT FROM ledger.identifier_name n WHERE n.name <> ALL (known_names))
                                                         THEN now() ELSE t.complete_since END, 'entries', ARRAY(
            SELECT jsonb_build_array(h.number - 1, x.purposes, x.erased_at)
            FROM unnest(hashes, overridden_by) WITH ORDINALITY AS h (hash, overriding, number) CROSS JOIN LATERAL (
                SELECT s.purposes, CASE WHEN s.erased AND h.overriding IS NULL THEN s.since END AS erased_at
                FROM ledger.suppression s
                WHERE s.hash = substring(h.hash FOR 16) AND (s.names && string_to_array(h.overriding, ',')) IS NOT TRUE
                UNION ALL
                SELECT '{}', (SELECT CASE WHEN c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found') THEN c.closed_at END
                              FROM ledger.closed c WHERE c.id = ANY (ARRAY[m.request]))
                FROM ledger.subject_index m WHERE m.search_hash = substring(h.hash FOR 16) AND NOT m.shared AND h.overriding IS NULL
                UNION ALL
                -- Erasures whose records an earlier release has purged.
                SELECT '{}', e.erased_at FROM ledger.erased e WHERE e.hash = h.hash AND h.overriding IS NULL
                OFFSET 0) x
            WHERE length(h.hash) = 32 AND (x.purposes <> '{}' OR x.erased_at IS NOT NULL)
            UNION ALL
            SELECT jsonb_build_array(h.number - 1, x.purposes, x.erased_at)
            FROM unnest(hashes) WITH ORDINALITY AS h (hash, number), ledger.match_composite_key(h.hash) x
            WHERE length(h.hash) > 32 AND (x.purposes <> '{}' OR x.erased_at IS NOT NULL)))
        FROM ledger.suppression_state t WHERE t.singleton AND t.key_fingerprint = fingerprint);
END
$$;
