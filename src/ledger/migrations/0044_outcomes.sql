-- The text of each letter that the audit log reports as sent. It contains no identifiers.
CREATE TABLE ledger.sent_letter (
    request uuid NOT NULL,
    audit_entry bigint NOT NULL,
    language text NOT NULL,
    body text NOT NULL,
    PRIMARY KEY (request, audit_entry)
);

ALTER TABLE ledger.closed ADD outcome_key bytea;

-- New rows have the result of ledger.outcome_inputs instead of the three columns.
ALTER TABLE ledger.purged_count ADD outcome_inputs jsonb, ALTER answer DROP NOT NULL, ALTER grounds DROP NOT NULL;
