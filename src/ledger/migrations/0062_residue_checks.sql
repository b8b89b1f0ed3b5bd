-- The operator's checks of the residual copies in stores, and the dates that they have yet to confirm.

CREATE TABLE ledger.residue_check (
    target text PRIMARY KEY,
    first_checked_at timestamptz NOT NULL DEFAULT now(),
    cleanups timestamptz[] NOT NULL DEFAULT '{}',
    gone_before timestamptz,
    cause text NOT NULL DEFAULT '',
    last_closed_at timestamptz NOT NULL DEFAULT '-infinity',
    last_request uuid NOT NULL DEFAULT '00000000-0000-0000-0000-000000000000'
);

CREATE TABLE ledger.residue_date (
    target text NOT NULL REFERENCES ledger.residue_check,
    erased_in timestamptz NOT NULL,
    until timestamptz NOT NULL,
    PRIMARY KEY (target, erased_in)
);
