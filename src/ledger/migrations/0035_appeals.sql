-- Marks a request as the appeal against the decision on another request. The row is kept as long as
-- the appeal's record, which can outlive that of the original.
CREATE TABLE ledger.appeal (
    request uuid PRIMARY KEY,
    original uuid NOT NULL,
    -- The users who decided the original, and therefore may not decide the appeal.
    original_deciders text[] NOT NULL
);
CREATE INDEX appeal_by_original ON ledger.appeal (original);
