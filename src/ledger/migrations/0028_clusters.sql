-- The operators of a multi-cluster store sign the audit log independently.
ALTER TABLE ledger.record
    -- What each operator signed when this was the newest entry, by cluster name.
    ADD signatures jsonb;
CREATE INDEX record_cluster_signatures ON ledger.record (number) WHERE signatures IS NOT NULL;

-- The keys that the clusters have agreed on. A fingerprint reveals nothing about its key, so the
-- rows of destroyed keys are kept.
CREATE TABLE ledger.key_pin (
    -- The name of the key in the workflow's Secret.
    name text PRIMARY KEY,
    fingerprint bytea NOT NULL
);
CREATE INDEX key_pin_by_fingerprint ON ledger.key_pin (fingerprint);

-- Whether the operators published the revision. Their revisions and the workers' are not comparable.
ALTER TABLE ledger.revision ADD coordinated boolean NOT NULL DEFAULT false;
