-- Legal holds. They are unrelated to request.held, which means that a request waits for an omission to be resolved.
CREATE TABLE ledger.legal_hold (
    id uuid PRIMARY KEY,
    basis text NOT NULL CHECK (basis IN ('litigation', 'law-enforcement', 'regulatory', 'other')),
    -- The targets that the hold leaves out. A target that is added or renamed later is therefore covered.
    excluded_targets text[] NOT NULL,
    review_by date NOT NULL,
    placed_at timestamptz NOT NULL DEFAULT now(),
    placed_by text NOT NULL,
    released_at timestamptz,
    -- The search hashes of the identifiers' spellings, and the fingerprint of the latest hash key among them.
    hashes bytea[] NOT NULL CHECK (hashes <> '{}'),
    key_fingerprint bytea NOT NULL,
    -- A keyed hash that identifies a repeated call.
    content bytea NOT NULL,
    -- The hold's own key, which is wrapped like a request's, and the ciphertexts under it. Null after a release or a key loss.
    epoch date,
    wrapped_key bytea,
    wrapped_at timestamptz NOT NULL DEFAULT now(),
    spellings bytea,
    reference bytea
);
CREATE INDEX legal_hold_by_hash ON ledger.legal_hold USING gin (hashes) WITH (fastupdate = off);
CREATE INDEX legal_hold_by_key ON ledger.legal_hold (key_fingerprint) WHERE released_at IS NULL;
CREATE INDEX legal_hold_released ON ledger.legal_hold (released_at) WHERE released_at IS NOT NULL;

ALTER TABLE ledger.request
    -- The search hashes of the identifiers without separators and leading zeros, if they have any. Unlike rows in ledger.mention, an
    -- unindexed column adds almost nothing to the cost of a submission.
    ADD COLUMN folded_hashes bytea[],
    -- When the request's key was last wrapped with a newer daily key.
    ADD COLUMN rewrapped_at timestamptz;
