-- Maintains and reads the suppression list. An entry's status is its suppressed purposes, and whether it is erased.
--
-- A lookup key is the 32-byte hash of one identifier, whose first 16 bytes are its search hash, or the concatenated
-- hashes of a composite identifier, such as a tenant and an ID. A composite key matches the requests that have an entry
-- for each part, and has the status of any of these entries. An entry without a status is therefore kept as long as
-- another entry of its request has one.
--
-- An auxiliary identifier is one by which no rule selects a data subject, so it may be a tenant ID. `overridden_by` has
-- an element for each key: null or, for an auxiliary key, the comma-separated names of the caller's other identifiers.
-- The key then matches no request that has an identifier with one of those names.

-- Adds or updates a suppression entry for each identifier of those requests that are opt-outs. Called on submission,
-- and when a request is approved or gains identifiers. An appeal, or a request with the purpose `processing`, is added
-- only on approval. `processing` can lock an account, so it also waits for the account lookup, and is never set for an
-- address that another account has. An entry is `shared` if the lookup found several accounts.
CREATE OR REPLACE FUNCTION ledger.suppress_opt_outs(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    INSERT INTO ledger.suppression AS s (hash, request, since, names, shared, purposes)
    -- The lookup appends " (shared)" to the name of such an address. Entries have the plain name.
    SELECT identifier.search_hash, r.id, r.received_at, ARRAY(SELECT DISTINCT replace(name, ' (shared)', '') FROM unnest(r.names) name ORDER BY 1),
           (SELECT count(*) > 0 FROM ledger.step lookup WHERE lookup.request = r.id AND lookup.evidence @@ '$.accounts > 1'),
           CASE WHEN 'processing' = ANY (r.purposes) AND (identifier.shared OR ledger.has_pending_step(r.id, 'resolve'))
                THEN array_remove(r.purposes, 'processing') ELSE r.purposes END
    -- OFFSET 0 keeps the planner from choosing an index on the kind or the state.
    FROM (SELECT stored.id, stored.state, stored.received_at, stored.names, ledger.purposes_of(stored.kind, stored.purposes) AS purposes
          FROM ledger.request stored WHERE stored.id = ANY (request_ids) OFFSET 0) r
    CROSS JOIN LATERAL (SELECT indexed.search_hash, bool_or(indexed.shared) AS shared FROM ledger.subject_index indexed WHERE indexed.request = r.id GROUP BY 1) identifier
    WHERE r.purposes IS NOT NULL AND (r.state <> 'awaiting-approval'
        OR 'processing' <> ALL (r.purposes) AND (SELECT count(*) = 0 FROM ledger.appeal a WHERE a.request = r.id))
    ON CONFLICT (hash, request) DO UPDATE SET shared = s.shared OR excluded.shared, purposes = excluded.purposes, names = excluded.names
    WHERE excluded.shared AND NOT s.shared OR (s.purposes, s.names) IS DISTINCT FROM (excluded.purposes, excluded.names);
END
$$;

-- Suppresses all purposes for those closing deletion requests that retain data, by an exception or a rule, because that
-- data may be used only for the reason that it was retained for. An identifier that another account shares gets an
-- entry without purposes, which serves only to match composite keys.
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

-- Marks those of these closed deletion requests whose exceptions and retention rules have kept all data that they found,
-- or that were superseded before they erased any, and returns their IDs. Lookups must not report an erasure for them.
CREATE OR REPLACE FUNCTION ledger.mark_fully_retained(request_ids uuid[]) RETURNS uuid[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    WITH marked AS (
        UPDATE ledger.closed c SET kept_everything = true
        WHERE c.id = ANY (request_ids) AND (
            SELECT bool_or(step.facts ?| '{exception,retained}' OR step.facts @> '{"reason": "filed-anew"}') AND NOT bool_or(CASE
                WHEN step.facts ?| '{exception,reason,attestation}' THEN step.facts ? 'erased' AND NOT step.facts @> '{"found": false}'
                    OR step.facts @> '{"attestation": "done"}' OR step.facts @> '{"reason": "erased-by-hand"}'
                WHEN step.facts ? 'retained' THEN NOT step.facts ? 'erased' OR step.facts @? '$.erased[*] ? (!exists(@.rows) || @.rows.* > 0)'
                ELSE NOT step.facts @> '{"found": false}' END)
            -- Only erasure steps lack `operation`.
            FROM jsonb_path_query(c.steps, '$[*] ? (!exists(@.operation)).evidence') step (facts))
        RETURNING c.id)
    SELECT ARRAY(SELECT id FROM marked)
$$;

-- Returns when a closed request erased its data subject, or null if it did not.
CREATE OR REPLACE FUNCTION ledger.erasure_time(c ledger.closed) RETURNS timestamptz IMMUTABLE
    RETURN CASE WHEN c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found') AND c.kept_everything IS NULL THEN c.closed_at END;

-- Copies the search hashes of completed deletion requests to the suppression list before the requests are purged, so
-- that lookups still report the erasure in any spelling; ledger.erased has only the exact ones. An identifier that
-- another account shares is not marked as erased.
CREATE OR REPLACE FUNCTION ledger.preserve_erasures(request_ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.suppression (hash, request, since, erased, purposes)
    SELECT indexed.search_hash, c.id, c.closed_at, NOT bool_or(indexed.shared), '{}'::text[]
    FROM ledger.closed c JOIN ledger.subject_index indexed ON indexed.request = c.id
    WHERE c.id = ANY (request_ids) AND ledger.erasure_time(c) IS NOT NULL
    GROUP BY 1, 2, 3
    ON CONFLICT (hash, request) DO UPDATE SET erased = excluded.erased
$$;

-- Returns whether a consent comes from the data subject of a request in the suppression list, or null if `given` is
-- empty. `given` has an object for each identifier of the consent: its current and former `names`, the search `hashes`
-- of its values, and whether it is `auxiliary`.
CREATE OR REPLACE FUNCTION ledger.is_same_subject(request_id uuid, given jsonb) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
    listed_hashes bytea[] := ARRAY(SELECT s.hash FROM ledger.suppression s WHERE s.request = request_id);
    -- Each entry repeats the names of its request's identifiers, so max() only picks one copy.
    listed_names text[] := (SELECT max(s.names) FROM ledger.suppression s WHERE s.request = request_id);
BEGIN
    -- No identifier may have another value than in the request.
    RETURN (SELECT NOT bool_or(coalesce(identifier.names && listed_names, false) AND NOT identifier.hashes && listed_hashes)
                   -- Also, a non-auxiliary one must match, or the consent must name all of the request's identifiers.
                   AND (bool_or(NOT identifier.auxiliary AND identifier.hashes && listed_hashes)
                        OR coalesce(jsonb_path_query_array(given, '$[*].names[*]') ?& listed_names, false))
            FROM jsonb_to_recordset(given) AS identifier (names text[], hashes bytea[], auxiliary boolean));
END
$$;

-- Removes the purposes `lifted` (all, if null) from a closed request's entries, and returns whether any changed. If the
-- entries may be another person's, because they are `shared` or `is_same_subject` is false, only those with
-- `search_hashes` change (all, if null). Deletes the request's entries once none has a status.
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
    -- Repeats of an opt-out signal (a request with a `source`) share an idempotency key. The next must count as new.
    UPDATE ledger.closed c SET idempotency = NULL WHERE changed AND c.id = request_id AND c.source IS NOT NULL;
    RETURN changed;
END
$$;

-- Returns the status of the requests that have every part of a composite key, in one or more rows each: the `purposes`
-- suppressed `since` a time, and the time of erasure or null. Searches ledger.suppression, and for erasures also
-- ledger.subject_index and ledger.erased. Matching when reading, instead of storing a combined hash, also finds the
-- requests from before the rules combined the identifiers.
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
    -- A tenant can have millions of entries, so start from a part with at most `max_rows`, raising that until one fits.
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
    -- Keep the requests that also have each other part. OFFSET 0 prevents reading all of a part's entries.
    FOREACH part IN ARRAY array_remove(parts, rarest) LOOP
        SELECT ARRAY(SELECT request_id FROM unnest(suppressed_ids) request_id WHERE EXISTS (
                   SELECT FROM ledger.suppression s WHERE s.hash = substring(part FOR 16) AND s.request = request_id OFFSET 0)),
               ARRAY(SELECT indexed.request FROM (SELECT stored.request, stored.search_hash FROM ledger.subject_index stored WHERE stored.request = ANY (indexed_ids) OFFSET 0) indexed
                     WHERE indexed.search_hash = substring(part FOR 16)),
               ARRAY(SELECT request_id FROM unnest(erased_ids) request_id WHERE EXISTS (
                   SELECT FROM ledger.erased e
                   -- The name only completes the primary key.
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
        SELECT indexed.request, NULL, '{}', (SELECT ledger.erasure_time(c) FROM ledger.closed c WHERE c.id = ANY (ARRAY[indexed.request]))
        FROM (SELECT * FROM ledger.subject_index stored WHERE stored.request = ANY (indexed_ids) OFFSET 0) indexed WHERE indexed.search_hash = ANY (parts) AND NOT indexed.shared
        UNION ALL
        SELECT e.request, NULL, '{}', e.erased_at FROM ledger.erased e WHERE e.hash = rarest AND e.request = ANY (erased_ids);
END
$$;

-- Records a data subject's consent to the purposes `lifted`, and removes them from the entries of the requests that
-- match `lookup_keys`. Each changed request gets an audit entry. Returns:
--   lifted   none of the purposes is suppressed for these keys any more
--   unlisted none of them was suppressed
--   newer    nothing changed, because an opt-out was received after the consent
--   pending  nothing changed, because an opt-out is open, and its steps could undo the consent
-- `given` describes the consent's identifiers as [{names, hashes, auxiliary}]. If they do not show that a request is
-- the same data subject's, only its entries for these keys change.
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
    -- An open request lists `processing` only after its lookup.
    WHERE matched.purposes && lifted OR (SELECT r.purposes FROM ledger.request r WHERE r.id = matched.request) && lifted;
    IF latest_opt_out > consented_at THEN
        refusal := 'newer';
    ELSIF EXISTS (SELECT FROM ledger.request r WHERE r.id = ANY (request_ids)) THEN
        refusal := 'pending';
    END IF;
    -- A refusal reveals that the data subject has opted out, so audit it, but not as a change of any request.
    IF refusal IS NOT NULL THEN
        PERFORM ledger.append_audit_entry(request_id => NULL, actor => actor, action => jsonb_build_object('act', 'opt-in-refused', 'details',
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
    RETURN CASE request_ids WHEN '{}' THEN 'unlisted' ELSE 'lifted' END;
END
$$;

-- Records the fingerprint of the key with which identifiers are hashed. Each submission calls this first. A new key
-- matches no earlier entry or hold, so after a change the list is complete only from now on. Always returns true, so
-- that the call fits in a WHERE clause.
CREATE OR REPLACE FUNCTION staff.use_hash_key(fingerprint bytea) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE ledger.suppression_state s
    SET key_fingerprint = fingerprint, complete_since = CASE WHEN s.key_fingerprint IS NULL THEN s.complete_since ELSE now() END
    WHERE s.key_fingerprint IS DISTINCT FROM fingerprint;
    RETURN true;
END
$$;

-- Records the fingerprint of the key with which a gateway hashes identifiers. If it replaces another, the list is
-- complete only from now on. Gateways repeat this call, so it need not wait for the quorum.
CREATE OR REPLACE FUNCTION gateway.register_hash_key(fingerprint bytea) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    PERFORM staff.use_hash_key(fingerprint);
END
$$;

-- Records the current and former names of the workflow's identifiers. A hash depends on the name, so a lookup that
-- lacks a recorded name is incomplete. Other names are therefore deleted only while no hash is stored.
-- `renames` maps former names to current ones.
CREATE OR REPLACE FUNCTION gateway.register_identifiers(known_names text[], renames jsonb DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE has_hashes boolean := EXISTS (SELECT FROM ledger.subject_index) OR EXISTS (SELECT FROM ledger.suppression) OR EXISTS (SELECT FROM ledger.erased);
BEGIN
    -- A request can precede the first call.
    INSERT INTO ledger.identifier_name (name, added_at)
    SELECT unnest(known_names), CASE WHEN has_hashes AND EXISTS (SELECT FROM ledger.identifier_name) THEN now() END ORDER BY 1 ON CONFLICT DO NOTHING;
    UPDATE ledger.identifier_name n SET renamed_to = renames ->> n.name
    WHERE renames IS NOT NULL AND n.name = ANY (known_names) AND n.renamed_to IS DISTINCT FROM renames ->> n.name;
    DELETE FROM ledger.identifier_name n WHERE n.name <> ALL (known_names) AND NOT has_hashes;
END
$$;

-- Looks up the keys in `hashes`, also on standbys. Returns null unless `fingerprint` is the registered hash key's, or:
--   entries         [0-based position of the key, suppressed purposes, time of erasure or null] for each match. An
--                   auxiliary key never reports an erasure, because it does not identify a data subject.
--   complete_since  since when the list is complete; now, if `known_names` lacks a name that identifiers have had
--   added           {name: time} for those of `known_names` that earlier requests cannot have, or null
-- The function is volatile so that it takes its snapshot after the caller has read the replay position. Its generic
-- plan must remain efficient even if it was made while the tables were empty.
CREATE OR REPLACE FUNCTION gateway.look_up_keys(hashes bytea[], overridden_by text[], fingerprint bytea, known_names text[]) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN (
        SELECT jsonb_build_object('complete_since', CASE WHEN EXISTS (SELECT FROM ledger.identifier_name n WHERE n.name <> ALL (known_names))
                                                         THEN now() ELSE list_state.complete_since END, 'added', (
            SELECT jsonb_object_agg(known.name, coalesce(n.added_at, now()))
            FROM unnest(known_names) known (name) LEFT JOIN ledger.identifier_name n ON n.name = known.name
            WHERE n.name IS NULL OR n.added_at IS NOT NULL), 'entries', ARRAY(
            SELECT jsonb_build_array(lookup.number - 1, status.purposes, status.erased_at)
            FROM unnest(hashes, overridden_by) WITH ORDINALITY AS lookup (hash, overriding, number) CROSS JOIN LATERAL (
                SELECT s.purposes, CASE WHEN s.erased AND lookup.overriding IS NULL THEN s.since END AS erased_at
                FROM ledger.suppression s
                WHERE s.hash = substring(lookup.hash FOR 16) AND (s.names && string_to_array(lookup.overriding, ',')) IS NOT TRUE
                UNION ALL
                -- Erasures whose closed requests have not been purged yet.
                SELECT '{}', (SELECT ledger.erasure_time(c) FROM ledger.closed c WHERE c.id = ANY (ARRAY[indexed.request]))
                FROM ledger.subject_index indexed WHERE indexed.search_hash = substring(lookup.hash FOR 16) AND NOT indexed.shared AND lookup.overriding IS NULL
                UNION ALL
                -- Erasures whose records an earlier release has purged.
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
