-- The audit log's hash chain.
--
-- Entries get their sequence numbers and hashes after they are written. If each action had to wait
-- for the previous hash, all actions would be serialized, each including its wait for the quorum.
-- The delay is harmless, because a hash protects nothing until it is signed.

-- Appends `action` ({"act": name, "details": parameters}) to the audit log and returns the entry's ID. `request_id` is
-- null if no single request is concerned. `actor` is null if no user acted.
CREATE OR REPLACE FUNCTION ledger.append_audit_entry(request_id uuid, actor text, action jsonb) RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
    INSERT INTO ledger.audit_entry (request, entry)
    VALUES (request_id, jsonb_strip_nulls(action || jsonb_build_object(
        'at', clock_timestamp(), 'by', actor, 'request', request_id, 'cluster', ledger.client_cluster()))::text)
    RETURNING id
$$;

-- Returns the audit entries with an ID above `after_entry` (0 for all) in which a user changed a request. Assignments,
-- notes, reviews, downloads and data accesses (`look`) are not changes.
CREATE OR REPLACE FUNCTION ledger.request_changes(request_id uuid, after_entry bigint) RETURNS TABLE (id bigint, entry jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT e.id, e.entry::jsonb FROM ledger.audit_entry e
    WHERE e.request = request_id AND e.id > after_entry
        AND e.entry::jsonb ->> 'act' NOT IN ('assign', 'note', 'review', 'fetch', 'download', 'finish-download', 'look')
        -- Workers log the emails that they send under this name.
        AND e.entry::jsonb ->> 'by' IS DISTINCT FROM 'Domicile'
$$;

-- Formats a timestamp in the canonical form that is hashed.
CREATE OR REPLACE FUNCTION ledger.canonical_time(instant timestamptz) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_char(instant AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')
$$;

-- Appends up to 10,000 new entries to the chain. Visible entries are committed, and the entries of one request become
-- visible in order. There is therefore no need to wait for open transactions, which an application may hold for hours.
CREATE OR REPLACE FUNCTION ledger.extend_audit_chain() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    head ledger.audit_entry;
    next_entry ledger.audit_entry;
BEGIN
    IF NOT EXISTS (SELECT FROM ledger.audit_entry e WHERE e.number IS NULL) THEN
        RETURN;
    END IF;
    -- Only one transaction extends the chain at a time. Actions do not take this lock.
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

-- Extends the chain. Returns its head for the operator to sign (`newest`), and the hash and signatures of the entry
-- `signed_number`, which the operator signed last (`signed`). Either key is absent if there is no such entry.
CREATE OR REPLACE FUNCTION observer.head(signed_number bigint) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE newest jsonb;
BEGIN
    PERFORM ledger.extend_audit_chain();
    SELECT jsonb_build_object('number', e.number, 'hash', encode(e.hash, 'hex')) INTO newest
    FROM ledger.audit_entry e WHERE e.number IS NOT NULL ORDER BY e.number DESC LIMIT 1;
    IF (newest ->> 'number')::bigint <> signed_number THEN
        -- A failover must not lose what the operator signs, even if another transaction chained it.
        PERFORM ledger.require_quorum_commit();
    END IF;
    RETURN jsonb_strip_nulls(jsonb_build_object('newest', newest, 'signed', (
        SELECT jsonb_build_object('hash', encode(e.hash, 'hex'), 'signature', e.signature, 'signatures', e.signatures)
        FROM ledger.audit_entry e WHERE e.number = head.signed_number)));
END
$$;

-- Stores a signature with the entry that was the head when it was signed. Does nothing unless the caller is the
-- operator (the role `rights-WORKFLOW-observer`), because gateways can also call the observer's functions.
CREATE OR REPLACE FUNCTION observer.sign(entry_number bigint, new_signature jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.audit_entry e SET signature = new_signature WHERE e.number = entry_number AND session_user LIKE '%-observer';
END
$$;

-- Stores the signature of one cluster's operator with the entry that was the head when it was signed, beside those of
-- the other clusters of a multi-cluster store. Fails unless the caller is an operator.
CREATE OR REPLACE FUNCTION observer.sign_for_cluster(entry_number bigint, new_signature jsonb, cluster_name text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM ledger.require_operator();
    PERFORM ledger.require_quorum_commit();
    UPDATE ledger.audit_entry e SET signatures = coalesce(e.signatures, '{}') || jsonb_build_object(cluster_name, new_signature)
    WHERE e.number = entry_number;
END
$$;

-- Extends the chain, and returns up to `max_rows` entries after the sequence number `after_number`, as a JSON array for
-- auditors. An entry past its retention period has no `text`.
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

-- Returns up to `max_rows` chained `entries` after the sequence number `after_number`, and whether any entry of the log
-- has a cluster's signature, which decides the format of an export. max() reads that from a partial index.
CREATE OR REPLACE FUNCTION gateway.audit_page(after_number bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'entries', ledger.audit_entries(after_number, max_rows),
        'has_cluster_signatures', (SELECT max(e.number) FROM ledger.audit_entry e WHERE e.signatures IS NOT NULL) IS NOT NULL)
$$;

-- Gives the desk's role a page of the audit log: up to `max_rows` chained `entries` after the sequence number
-- `after_number`, and `has_cluster_signatures`, which decides the format of an export.
CREATE OR REPLACE FUNCTION desk.audit_page(after_number bigint, max_rows integer) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT gateway.audit_page(after_number, max_rows)
$$;
