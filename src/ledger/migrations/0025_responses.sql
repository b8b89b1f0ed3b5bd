-- Tracks the acknowledgment and the final response that a data subject is owed.

-- Has a row while the workflow has a desk. Without a desk, staff cannot record a response, so no contact address is kept.
CREATE TABLE ledger.response_tracking (enabled boolean PRIMARY KEY DEFAULT true CHECK (enabled));

-- One row per closed request whose final response is pending, with the encrypted contact address.
--
-- SQL cannot re-encrypt, so a row starts with the request's ciphertext and key. A worker then replaces them with the contact address
-- alone under a new key, and repeats that daily so that the row keeps no old day's key alive.
CREATE TABLE ledger.contact (
    request uuid PRIMARY KEY,
    -- The response deadline, or expires_at if that is earlier.
    due_at timestamptz NOT NULL,
    expires_at timestamptz NOT NULL,
    -- As in ledger.request. Null if the day's key was lost.
    epoch date,
    wrapped_key bytea CHECK (octet_length(wrapped_key) > 32),
    sealed bytea CHECK (octet_length(sealed) > 28),
    encrypted_at timestamptz NOT NULL,
    -- When a worker next re-encrypts or deletes the row.
    rotate_at timestamptz NOT NULL DEFAULT now(),
    CHECK (num_nulls(epoch, wrapped_key, sealed) IN (0, 3))
) WITH (
    -- Dead rows hold ciphertext, so vacuum by their number, at the same rate as ledger.request.
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000,
    autovacuum_vacuum_cost_delay = 10, autovacuum_vacuum_cost_limit = 200
);
ALTER TABLE ledger.contact ALTER COLUMN sealed SET STORAGE EXTERNAL;
CREATE INDEX contact_by_due ON ledger.contact (due_at, request);
CREATE INDEX contact_by_rotation ON ledger.contact (rotate_at);
CREATE INDEX contact_by_epoch ON ledger.contact (epoch, expires_at);

ALTER TABLE ledger.request ADD COLUMN acknowledged_at timestamptz;
UPDATE ledger.request r SET acknowledged_at = a.at
FROM (SELECT e.request, min(e.at) AS at FROM ledger.record e
      WHERE e.entry LIKE '%receipt%' AND e.entry::jsonb @> '{"act": "letter", "details": {"letter": "receipt"}}' GROUP BY 1) a
WHERE a.request = r.id;

ALTER TABLE ledger.closed
    -- False: closing counts as the response. That includes all requests closed before this migration.
    ADD COLUMN response_required boolean NOT NULL DEFAULT false,
    ADD COLUMN responded_at timestamptz;

ALTER TABLE ledger.tally
    -- Null: no response was recorded.
    ALTER COLUMN days DROP NOT NULL,
    -- As returned by ledger.tallied.
    ADD COLUMN answered timestamptz,
    ADD COLUMN extended boolean;
