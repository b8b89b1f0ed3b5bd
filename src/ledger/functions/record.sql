-- The record as a chain. Entries get their numbers and hashes afterwards: if whoever acts had to wait for the hash before, people could act only
-- one after another, each through the quorum's wait. A hash protects nothing before it is signed, so that is soon enough.

-- A time, as hashes have it.
CREATE OR REPLACE FUNCTION ledger.exactly(moment timestamptz) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_char(moment AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')
$$;

-- Puts what was written since at the end of the chain, up to ten thousand entries. Whatever can be seen is certain, and what was done to one
-- request is seen in its order. So nobody need wait for transactions that are still open, of which an application may have one for hours.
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

-- The chain's end, for the operator to sign; and what the ledger has where it signed last. Nothing of what an entry says.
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

-- Keeps a signature with the entry that was the newest when it was made. Only the operator's: gateways may count, too.
CREATE OR REPLACE FUNCTION observer.sign(signed bigint, made jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.durably();
    UPDATE ledger.record r SET signature = made WHERE r.number = signed AND session_user LIKE '%-observer';
END
$$;

-- Entries of the chain after this number, as an auditor gets them.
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
