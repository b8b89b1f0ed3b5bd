-- Keeps the identity of a data subject, and of a target's system, across changes of either.

ALTER TABLE ledger.request
    -- Whether the submitted identifiers led to different accounts, so that only the selection of staff counts.
    -- Null until a worker of this schema version or a later one has done a lookup.
    ADD COLUMN contradicted boolean,
    -- Whether the candidates come from another server than the one that resolves identities now.
    ADD COLUMN resolver_changed boolean NOT NULL DEFAULT false;

-- The primary keys of the rows that the step found by an address, encrypted under the request's key, in hex.
ALTER TABLE ledger.step ADD COLUMN row_keys text;

-- The system that workers reach under a target's name, for each source of their credentials.
-- The empty name stands for the target of spec.resolve.
CREATE TABLE ledger.target_system (
    target text NOT NULL,
    source text NOT NULL,
    identity text NOT NULL,
    PRIMARY KEY (target, source)
);
ALTER TABLE ledger.target ADD COLUMN system_changed_at timestamptz;

-- The names of the identifiers that the entry's request had. Null in entries of earlier releases.
ALTER TABLE ledger.suppression ADD COLUMN names text[];

-- The names under which identifiers may have been hashed.
CREATE TABLE ledger.identifier_name (name text PRIMARY KEY);
