-- The ciphertexts that staff need after a case has ended. See closed_cases.sql.
CREATE TABLE ledger.closed_case (
    -- The legal hold or request to which the key is bound.
    id uuid PRIMARY KEY,
    -- 180 days, in hours so that the session's time zone has no effect.
    expires_at timestamptz NOT NULL DEFAULT now() + interval '4320 hours',
    epoch date NOT NULL,
    wrapped_key bytea NOT NULL,
    wrapped_at timestamptz NOT NULL,
    -- The identifiers of a released hold.
    spellings bytea,
    -- The notes of a denied request.
    notes bytea[],
    -- The reason that its denial notice states, encrypted as a note.
    explanation bytea
);
CREATE INDEX closed_case_by_epoch ON ledger.closed_case (epoch);
CREATE INDEX closed_case_by_expiry ON ledger.closed_case (expires_at);

-- True until staff decide on the data that was retained for a released hold, and then false. Null if there is no such data.
ALTER TABLE ledger.legal_hold ADD awaits_decision boolean;
CREATE INDEX legal_hold_undecided ON ledger.legal_hold (released_at) WHERE awaits_decision;
