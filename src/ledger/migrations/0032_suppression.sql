-- The suppression list, from which applications learn whether a data subject has opted out or was erased.

-- One row for each identifier of a request. Rows outlive the request's record.
CREATE TABLE ledger.suppression (
    -- The search hash, as in ledger.mention.
    hash bytea NOT NULL CHECK (octet_length(hash) = 16),
    request uuid NOT NULL,
    -- When the opt-out was received, or the deletion request was closed.
    since timestamptz NOT NULL,
    -- Set when the record of a deletion request is purged. Until then, lookups read that record.
    erased boolean NOT NULL DEFAULT false,
    -- Whether the request matched several accounts, which may belong to different data subjects.
    shared boolean NOT NULL DEFAULT false,
    purposes text[] NOT NULL,
    PRIMARY KEY (hash, request)
);
CREATE INDEX suppression_by_request ON ledger.suppression (request);

CREATE TABLE ledger.suppression_state (
    singleton boolean PRIMARY KEY DEFAULT true CHECK (singleton),
    -- The fingerprint of the hash key. Null until a gateway has registered it.
    key_fingerprint bytea,
    -- The list may lack requests from before this time. Null if no gap is known.
    complete_since timestamptz
);

-- The preference signal that caused an opt-out.
ALTER TABLE ledger.request ADD COLUMN source text;
ALTER TABLE ledger.closed ADD COLUMN source text;

WITH opt_outs AS (
    SELECT o.id, o.received_at, m.person
    FROM (SELECT r.id, r.received_at FROM ledger.request r WHERE r.kind = 'opt-out'
          UNION ALL
          SELECT c.id, c.received_at FROM ledger.closed c
          WHERE c.kind = 'opt-out' AND c.state <> 'withdrawn' AND c.decision ->> 'outcome' IS DISTINCT FROM 'refused') o
    LEFT JOIN ledger.mention m ON m.request = o.id),
backfilled AS (
    INSERT INTO ledger.suppression (hash, request, since, purposes)
    SELECT o.person, o.id, o.received_at, '{sale,advertising}' FROM opt_outs o WHERE o.person IS NOT NULL
    ON CONFLICT DO NOTHING)
-- No hashes remain of opt-outs that were purged, or that closed before ledger.mention existed.
INSERT INTO ledger.suppression_state (complete_since)
SELECT greatest((SELECT max(o.received_at) FROM opt_outs o WHERE o.person IS NULL),
                (SELECT max(t.received) + interval '1 hour' FROM ledger.tally t WHERE t.kind = 'opt-out'));
