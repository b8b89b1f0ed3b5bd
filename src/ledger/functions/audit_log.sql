-- The audit log's hash chain.
--
-- Entries get their sequence numbers and hashes after they are written. If each action had to wait
-- for the previous hash, all actions would be serialized, each including its wait for the quorum.
-- The delay is harmless, because a hash protects nothing until it is signed.

-- Appends an entry to the audit log and returns its ID. `actor` is null for clients of earlier
-- releases, which do not send the user.
CREATE OR REPLACE FUNCTION ledger.append_audit_entry(request_id uuid, actor text, action jsonb) RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
    INSERT INTO ledger.audit_entry (request, entry)
    VALUES (request_id, jsonb_strip_nulls(action || jsonb_build_object(
        'at', clock_timestamp(), 'by', actor, 'request', request_id, 'cluster', ledger.client_cluster()))::text)
    RETURNING id
$$;

-- Returns the audit entries after `after_entry` that changed a request. Assignments, notes, data accesses
-- and downloads are not changes.
CREATE OR REPLACE FUNCTION ledger.request_changes(request_id uuid, after_entry bigint) RETURNS TABLE (id bigint, entry jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.id, r.entry::jsonb FROM ledger.audit_entry r
    WHERE r.request = request_id AND r.id > after_entry AND r.entry::jsonb ->> 'act' NOT IN ('assign', 'note', 'fetch', 'look')
        -- Nor are the emails that workers send.
        AND r.entry::jsonb ->> 'by' IS DISTINCT FROM 'Domicile'
$$;

-- Formats a timestamp in the canonical form that is hashed.
CREATE OR REPLACE FUNCTION ledger.canonical_time(instant timestamptz) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_char(instant AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')
$$;

-- Appends up to 10,000 new entries to the chain. Visible entries are committed, and the entries of
-- one request become visible in order. There is therefore no need to wait for open transactions,
-- which an application may hold for hours.
CREATE OR REPLACE FUNCTION ledger.extend_audit_chain() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    head ledger.audit_entry;
    next_entry ledger.audit_entry;
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.audit_entry r WHERE r.number IS NULL) THEN
        RETURN;
    END IF;
    -- Only one transaction extends the chain at a time. Actions do not take this lock.
    PERFORM pg_advisory_xact_lock(hashtext('ledger.extend_audit_chain'));
    SELECT r.* INTO head FROM ledger.audit_entry r WHERE r.number IS NOT NULL ORDER BY r.number DESC LIMIT 1;
    head.number := coalesce(head.number, 0);
    head.hash := coalesce(head.hash, decode(repeat('00', 32), 'hex'));
    FOR next_entry IN SELECT r.* FROM ledger.audit_entry r WHERE r.number IS NULL ORDER BY r.id LIMIT 10000 LOOP
        next_entry.number := head.number + 1;
        next_entry.digest := sha256(convert_to(next_entry.entry, 'UTF8'));
        next_entry.hash := sha256(convert_to(concat_ws(' ', encode(head.hash, 'hex'), ledger.canonical_time(next_entry.at), encode(next_entry.digest, 'hex')),
                                        'UTF8'));
        UPDATE ledger.audit_entry r SET number = next_entry.number, digest = next_entry.digest, hash = next_entry.hash WHERE r.id = next_entry.id;
        head := next_entry;
    END LOOP;
END
$$;

-- Returns the head of the chain for the operator to sign, and the hash and signatures of the entry
-- that it signed last. Never returns an entry's content.
CREATE OR REPLACE FUNCTION observer.head(signed_number bigint) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE newest jsonb;
BEGIN
    PERFORM ledger.extend_audit_chain();
    SELECT jsonb_build_object('number', r.number, 'hash', encode(r.hash, 'hex')) INTO newest
    FROM ledger.audit_entry r WHERE r.number IS NOT NULL ORDER BY r.number DESC LIMIT 1;
    IF (newest ->> 'number')::bigint <> signed_number THEN
        -- A failover must not lose what the operator signs, even if another transaction chained it.
        PERFORM ledger.require_quorum_commit();
    END IF;
    RETURN jsonb_strip_nulls(jsonb_build_object('newest', newest, 'signed', (
        SELECT jsonb_build_object('hash', encode(r.hash, 'hex'), 'signature', r.signature, 'signatures', r.signatures)
        FROM ledger.audit_entry r WHERE r.number = head.signed_number)));
END
$$;

-- Stores a signature with the entry that was the head when it was signed. Only the operator's role
-- may do so, although gateways can also call the observer's functions.
CREATE OR REPLACE FUNCTION observer.sign(entry_number bigint, new_signature jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.audit_entry r SET signature = new_signature WHERE r.number = entry_number AND session_user LIKE '%-observer';
END
$$;

-- Like observer.sign, for the operator in one cluster of a multi-cluster store.
CREATE OR REPLACE FUNCTION observer.sign_for_cluster(entry_number bigint, new_signature jsonb, cluster_name text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.audit_entry r SET signatures = coalesce(r.signatures, '{}') || jsonb_build_object(cluster_name, new_signature) WHERE r.number = entry_number;
END
$$;

-- Returns up to `max_rows` chained entries after the sequence number `after_number`, in the format for
-- auditors.
CREATE OR REPLACE FUNCTION ledger.audit_entries(after_number bigint, max_rows integer) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.extend_audit_chain();
    RETURN (
        SELECT coalesce(jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
            'number', x.number, 'at', ledger.canonical_time(x.at), 'digest', encode(x.digest, 'hex'), 'hash', encode(x.hash, 'hex'),
            'text', x.entry, 'signature', x.signature, 'signatures', x.signatures)) ORDER BY x.number), '[]')
        FROM (SELECT * FROM ledger.audit_entry r WHERE r.number > after_number ORDER BY r.number LIMIT max_rows) x);
END
$$;

-- Returns the entries of ledger.audit_entries, and whether any entry of the log has a cluster's signature,
-- which decides the format of an export.
CREATE OR REPLACE FUNCTION gateway.audit_page(after_number bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'entries', ledger.audit_entries(after_number, max_rows),
        'has_cluster_signatures', (SELECT max(r.number) FROM ledger.audit_entry r WHERE r.signatures IS NOT NULL) IS NOT NULL)
$$;

CREATE OR REPLACE FUNCTION desk.audit_page(after_number bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.audit_page(after_number, max_rows)
$$;
