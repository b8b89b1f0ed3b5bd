-- The access requests that await their first account lookup.

CREATE TABLE ledger.unresolved_access (
    request uuid PRIMARY KEY,
    submitted_at timestamptz NOT NULL,
    received_at timestamptz NOT NULL
);
CREATE INDEX unresolved_access_by_submission ON ledger.unresolved_access (submitted_at);
CREATE INDEX unresolved_access_by_receipt ON ledger.unresolved_access (received_at);

INSERT INTO ledger.unresolved_access
SELECT r.id, r.submitted_at, r.received_at FROM ledger.request r
WHERE r.kind = 'access' AND r.candidates IS NULL AND EXISTS (
    SELECT FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue WHERE s.request = r.id AND s.state <> 'done' AND q.operation = 'resolve');

DELETE FROM ledger.access_key WHERE subject_key = '';
