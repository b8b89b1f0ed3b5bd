-- The rules under which an erasure whose result was lost may have run.

CREATE TABLE ledger.rule_set (
    target text,
    hash bytea,
    digests text NOT NULL,
    used_until timestamptz NOT NULL,
    PRIMARY KEY (target, hash)
);

ALTER TABLE ledger.step ADD claimed_at timestamptz;
