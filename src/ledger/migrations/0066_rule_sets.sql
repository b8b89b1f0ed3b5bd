-- The rules under which an erasure whose result was lost may have run.

CREATE TABLE ledger.rule_set (
    target text,
    hash bytea,
    digests text NOT NULL,
    used_until timestamptz NOT NULL,
    PRIMARY KEY (target, hash)
);

ALTER TABLE ledger.step ADD claimed_at timestamptz;

-- A target has one watermark for each place in which it keeps residual copies. Until now, that was only a store.
ALTER TABLE ledger.residue_date DROP CONSTRAINT residue_date_target_fkey;
ALTER TABLE ledger.residue_check
    ADD COLUMN place text NOT NULL DEFAULT 'store',
    ADD COLUMN period interval,
    ADD COLUMN read_at timestamptz,
    ADD COLUMN ended_at timestamptz,
    DROP CONSTRAINT residue_check_pkey,
    ADD PRIMARY KEY (target, place);
ALTER TABLE ledger.residue_date
    ADD COLUMN place text NOT NULL DEFAULT 'store',
    DROP CONSTRAINT residue_date_pkey,
    ADD PRIMARY KEY (target, place, erased_in),
    ADD FOREIGN KEY (target, place) REFERENCES ledger.residue_check;

-- Tells the requests of a held data subject from those that share a part of a composite key.
ALTER TABLE ledger.legal_hold ADD key_parts jsonb;
