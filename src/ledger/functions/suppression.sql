-- Maintains and reads the suppression list.

-- Lists the known identifiers of those requests that are opt-outs. Called again when a request is
-- approved or gains identifiers. An appeal, and the purpose `processing`, take effect only on
-- approval.
CREATE OR REPLACE FUNCTION ledger.suppress(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off AS $$
BEGIN
    INSERT INTO ledger.suppression AS s (hash, request, since, shared, purposes)
    SELECT m.person, r.id, r.received_at,
           (SELECT count(*) > 0 FROM ledger.step p WHERE p.request = r.id AND p.evidence @@ '$.accounts > 1'), r.purposes
    -- OFFSET 0 keeps the planner from choosing an index on the kind or the state.
    FROM (SELECT q.id, q.state, q.received_at, ledger.purposes_of(q.kind, q.purposes) AS purposes
          FROM ledger.request q WHERE q.id = ANY (request_ids) OFFSET 0) r
    CROSS JOIN LATERAL (SELECT DISTINCT n.person FROM ledger.mention n WHERE n.request = r.id) m
    WHERE r.purposes IS NOT NULL AND (r.state <> 'awaiting-approval'
        OR 'processing' <> ALL (r.purposes) AND (SELECT count(*) = 0 FROM ledger.appeal a WHERE a.request = r.id))
    ON CONFLICT (hash, request) DO UPDATE SET shared = true WHERE excluded.shared AND NOT s.shared;
END
$$;

-- Suppresses all purposes for those closing deletion requests that retain data, because that data
-- may be used only for the reason that it was retained for.
CREATE OR REPLACE FUNCTION ledger.suppress_retained(request_ids uuid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    retaining uuid[] := ARRAY(SELECT s.request FROM ledger.step s
                              WHERE s.request = ANY (request_ids) AND sign(s.lane) = 1 AND (s.outcome = 'excepted' OR s.evidence ? 'retained'));
BEGIN
    IF retaining <> '{}' THEN
        INSERT INTO ledger.suppression (hash, request, since, purposes)
        SELECT m.person, m.request, now(), '{sale,advertising,profiling,sensitive,marketing,processing}'
        FROM ledger.mention m WHERE m.request = ANY (retaining) AND NOT m.shared
        ON CONFLICT DO NOTHING;
    END IF;
END
$$;

-- Keeps the search hashes of erased data subjects whose closed requests are about to be purged.
-- ledger.erased has only the exact spellings.
CREATE OR REPLACE FUNCTION ledger.preserve_erasures(request_ids uuid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO ledger.suppression (hash, request, since, erased, purposes)
    SELECT DISTINCT m.person, c.id, c.closed_at, true, '{}'::text[]
    FROM ledger.closed c JOIN ledger.mention m ON m.request = c.id
    WHERE c.id = ANY (request_ids) AND c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found') AND NOT m.shared
    ON CONFLICT (hash, request) DO UPDATE SET erased = true
$$;

-- Removes purposes (all, if null) from the entries of a closed request. If the request matched
-- several accounts, only the entries with `search_hashes` change (all, if null). Returns whether
-- any entry changed.
CREATE OR REPLACE FUNCTION ledger.lift_suppression(request_id uuid, lifted text[], search_hashes bytea[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    UPDATE ledger.suppression s SET purposes = ARRAY(SELECT p FROM unnest(s.purposes) p WHERE p <> ALL (coalesce(lifted, s.purposes)))
    WHERE s.request = request_id AND s.purposes && coalesce(lifted, s.purposes)
        AND (NOT s.shared OR search_hashes IS NULL OR s.hash = ANY (search_hashes));
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    DELETE FROM ledger.suppression s WHERE s.request = request_id AND s.purposes = '{}' AND NOT s.erased;
    -- Repeats of a signal share an idempotency key. The next one must opt the data subject out again.
    UPDATE ledger.closed c SET idempotency = NULL WHERE c.id = request_id AND c.source IS NOT NULL;
    RETURN true;
END
$$;

-- Records a data subject's consent. Each request that it overrides gets an audit entry. Returns:
--   lifted   none of the purposes is suppressed for these hashes any more
--   newer    nothing changed, because an opt-out was received after the consent
--   pending  nothing changed, because an opt-out is open, and its steps could undo the consent
CREATE OR REPLACE FUNCTION gateway.opt_in(search_hashes bytea[], lifted text[], consented_at timestamptz, actor text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
    request_ids uuid[];
    request_id uuid;
    latest timestamptz;
BEGIN
    PERFORM ledger.durably();
    SELECT coalesce(array_agg(DISTINCT s.request ORDER BY s.request), '{}'), max(s.since) INTO request_ids, latest
    FROM ledger.suppression s WHERE s.hash = ANY (search_hashes) AND s.purposes && lifted;
    IF latest > consented_at THEN
        RETURN 'newer';
    ELSIF EXISTS (SELECT FROM ledger.request r WHERE r.id = ANY (request_ids)) THEN
        RETURN 'pending';
    END IF;
    -- The same lock order as in worker.forget.
    PERFORM FROM ledger.closed c WHERE c.id = ANY (request_ids) ORDER BY c.id FOR UPDATE;
    FOREACH request_id IN ARRAY request_ids LOOP
        IF ledger.lift_suppression(request_id, lifted, search_hashes) THEN
            PERFORM ledger.write_down(request_id, actor, jsonb_build_object(
                'act', 'opt-in', 'details', jsonb_build_object('purposes', lifted, 'consentedAt', consented_at)));
        END IF;
    END LOOP;
    RETURN 'lifted';
END
$$;

-- Records which hash key is in use. A new key matches none of the earlier entries. Gateways repeat
-- the call, so it need not wait for the quorum.
CREATE OR REPLACE FUNCTION gateway.register_hash_key(fingerprint bytea) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true);
    UPDATE ledger.suppression_state s
    SET key_fingerprint = fingerprint, complete_since = CASE WHEN s.key_fingerprint IS NULL THEN s.complete_since ELSE now() END
    WHERE s.key_fingerprint IS DISTINCT FROM fingerprint;
END
$$;

-- Returns the entries for the 32-byte `hashes`, each as [0-based position, purposes, time of
-- erasure], or null if the hashes are not under the registered key. Also runs on standbys.
--
-- The function is volatile so that it takes its snapshot after the caller has read the replay
-- position. Its generic plan must remain efficient even if it was made while the tables were empty.
CREATE OR REPLACE FUNCTION gateway.look_up(hashes bytea[], fingerprint bytea) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN (
        SELECT jsonb_build_object('complete_since', t.complete_since, 'entries', ARRAY(
            SELECT jsonb_build_array(h.number - 1, x.purposes, x.erased_at)
            FROM unnest(hashes) WITH ORDINALITY AS h (hash, number) CROSS JOIN LATERAL (
                SELECT s.purposes, CASE WHEN s.erased THEN s.since END AS erased_at
                FROM ledger.suppression s WHERE s.hash = substring(h.hash FOR 16)
                UNION ALL
                SELECT '{}', (SELECT CASE WHEN c.kind = 'deletion' AND c.state IN ('closed', 'nobody-found') THEN c.closed_at END
                              FROM ledger.closed c WHERE c.id = ANY (ARRAY[m.request]))
                FROM ledger.mention m WHERE m.person = substring(h.hash FOR 16) AND NOT m.shared
                UNION ALL
                -- Erasures whose records an earlier release has purged.
                SELECT '{}', e.erased_at FROM ledger.erased e WHERE e.hash = h.hash
                OFFSET 0) x
            WHERE x.purposes <> '{}' OR x.erased_at IS NOT NULL))
        FROM ledger.suppression_state t WHERE t.singleton AND t.key_fingerprint = fingerprint);
END
$$;

-- Returns the kind under which yearly reports count an opt-out. A request to limit (11 CCR 7027) has
-- the suffix `/only`, or `/combined` if it also has other purposes.
CREATE OR REPLACE FUNCTION ledger.opt_out_category(purposes text[]) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN purposes = '{sensitive}' THEN 'opt-out/only' WHEN 'sensitive' = ANY (purposes) THEN 'opt-out/combined' ELSE 'opt-out' END;
END
$$;
