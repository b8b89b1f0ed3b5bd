-- A keyed hash in the first chunk of an uploaded file distinguishes a repeated upload from another file. It is deleted with the file.
ALTER TABLE ledger.piece ADD COLUMN file_hash bytea;

-- The identifiers of closed deletion requests that may have left data behind, as in ledger.erased.
-- These rows, and the requests' rows in ledger.mention, are permanent.
CREATE TABLE ledger.partial_erasure (
    request uuid NOT NULL,
    name text NOT NULL,
    hash bytea NOT NULL,
    closed_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX partial_erasure_by_request ON ledger.partial_erasure (request);
INSERT INTO ledger.partial_erasure
SELECT e.request, e.name, e.hash, e.erased_at FROM ledger.erased e
WHERE e.request IN (SELECT s.request FROM ledger.suppression s WHERE s.purposes <> '{}');

-- The targets at which a request with an exception may erase. Null if it has no exception.
ALTER TABLE ledger.request ADD COLUMN confirmed_targets text[];
UPDATE ledger.request r
SET confirmed_targets = ARRAY(SELECT l.target FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE s.request = r.id)
WHERE r.id IN (SELECT s.request FROM ledger.step s WHERE s.outcome = 'excepted');
