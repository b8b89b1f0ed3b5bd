-- The audit log's hash chain.
--
-- Entries get their sequence numbers and hashes after they are written. If each action had to wait
-- for the previous hash, all actions would be serialized, each including its wait for the quorum.
-- The delay is harmless, because a hash protects nothing until it is signed.

-- Formats a timestamp in the canonical form that is hashed.
CREATE OR REPLACE FUNCTION ledger.exactly(moment timestamptz) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_char(moment AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')
$$;

-- Appends up to 10,000 new entries to the chain. Visible entries are committed, and the entries of
-- one request become visible in order. There is therefore no need to wait for open transactions,
-- which an application may hold for hours.
CREATE OR REPLACE FUNCTION ledger.link() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    head ledger.record;
    fresh ledger.record;
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.record r WHERE r.number IS NULL) THEN
        RETURN;
    END IF;
    -- Only one transaction extends the chain at a time. Actions do not take this lock.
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

-- Returns the head of the chain for the operator to sign, and the hash and signatures of the entry
-- that it signed last. Never returns an entry's content.
CREATE OR REPLACE FUNCTION observer.head(signed bigint) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE newest jsonb;
BEGIN
    PERFORM ledger.link();
    SELECT jsonb_build_object('number', r.number, 'hash', encode(r.hash, 'hex')) INTO newest
    FROM ledger.record r WHERE r.number IS NOT NULL ORDER BY r.number DESC LIMIT 1;
    IF (newest ->> 'number')::bigint <> signed THEN
        -- A failover must not lose what the operator signs, even if another transaction chained it.
        PERFORM ledger.durably();
    END IF;
    RETURN jsonb_strip_nulls(jsonb_build_object('newest', newest, 'signed', (
        SELECT jsonb_build_object('hash', encode(r.hash, 'hex'), 'signature', r.signature, 'signatures', r.signatures)
        FROM ledger.record r WHERE r.number = head.signed)));
END
$$;

-- Stores a signature with the entry that was the head when it was signed. Only the operator's role
-- may do so, although gateways can also call the observer's functions.
CREATE OR REPLACE FUNCTION observer.sign(signed bigint, made jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    UPDATE ledger.record r SET signature = made WHERE r.number = signed AND session_user LIKE '%-observer';
END
$$;

-- Like observer.sign, for the operator in one cluster of a multi-cluster store.
CREATE OR REPLACE FUNCTION observer.sign_for_cluster(signed bigint, made jsonb, cluster_name text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    PERFORM ledger.durably();
    UPDATE ledger.record r SET signatures = coalesce(r.signatures, '{}') || jsonb_build_object(cluster_name, made) WHERE r.number = signed;
END
$$;

-- Returns up to `most` chained entries after the sequence number `after`, in the format for
-- auditors.
CREATE OR REPLACE FUNCTION ledger.told(after bigint, most integer) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.link();
    RETURN (
        SELECT coalesce(jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'number', x.number, 'at', ledger.exactly(x.at), 'digest', encode(x.digest, 'hex'), 'hash', encode(x.hash, 'hex'),
            'text', x.entry, 'signature', x.signature, 'signatures', x.signatures)) ORDER BY x.number), '[]')
        FROM (SELECT * FROM ledger.record r WHERE r.number > after ORDER BY r.number LIMIT most) x);
END
$$;

-- Returns the entries of ledger.told, and whether any entry of the log has a cluster's signature,
-- which decides the format of an export.
CREATE OR REPLACE FUNCTION gateway.audit_page(after bigint, most integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'entries', ledger.told(after, most),
        'has_cluster_signatures', (SELECT max(r.number) FROM ledger.record r WHERE r.signatures IS NOT NULL) IS NOT NULL)
$$;
CREATE OR REPLACE FUNCTION desk.audit_page(after bigint, most integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.audit_page(after, most)
$$;
