-- The order of one data subject's requests, repeated submissions, and deletions that erased nothing.

ALTER TYPE shared.submission ADD ATTRIBUTE subject_keys bytea[], ADD ATTRIBUTE may_repeat boolean;

ALTER TABLE ledger.request ADD subject_keys bytea[], ADD confirmed_at timestamptz;

ALTER TABLE ledger.closed ADD kept_everything boolean;

CREATE TABLE ledger.access_key (
    subject_key bytea,
    request uuid,
    PRIMARY KEY (subject_key, request)
);
CREATE INDEX access_key_by_request ON ledger.access_key (request);

INSERT INTO ledger.access_key
SELECT DISTINCT i.search_hash, i.request FROM ledger.request r JOIN ledger.subject_index i ON i.request = r.id WHERE r.kind = 'access';

CREATE TABLE ledger.export_wait (
    deletion uuid NOT NULL,
    access uuid
);
CREATE INDEX export_wait_by_deletion ON ledger.export_wait (deletion);
CREATE INDEX export_wait_by_access ON ledger.export_wait (access);

CREATE TABLE ledger.repetition (
    idempotency bytea PRIMARY KEY,
    content bytea NOT NULL,
    request uuid NOT NULL
);
CREATE INDEX repetition_by_request ON ledger.repetition (request);
