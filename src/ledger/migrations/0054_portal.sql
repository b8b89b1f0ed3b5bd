-- The release of exports to data subjects, and the verification of their mailboxes.

ALTER TABLE ledger.step ADD excluded_items bigint[];

ALTER TABLE ledger.notice ADD language text, DROP CONSTRAINT notice_letter_check,
    ADD CONSTRAINT notice_letter_check CHECK (letter IN ('receipt', 'extension', 'release', 'answer')) NOT VALID;

CREATE TABLE ledger.verification (
    token_hash bytea PRIMARY KEY,
    purpose text NOT NULL CHECK (purpose IN ('submit', 'export', 'opt-out')),
    created_at timestamptz NOT NULL DEFAULT now(),
    mailbox_hash bytea,
    request uuid,
    code_hash bytea,
    ciphertext bytea,
    attempts smallint NOT NULL DEFAULT 0,
    verified_at timestamptz,
    due_at timestamptz,
    deferred boolean NOT NULL DEFAULT false,
    CHECK ((request IS NOT NULL) = (purpose = 'export'))
);
CREATE INDEX verification_by_time ON ledger.verification (purpose, created_at);
CREATE INDEX verification_by_mailbox ON ledger.verification (mailbox_hash, created_at);
CREATE INDEX verification_by_due ON ledger.verification (due_at) WHERE due_at IS NOT NULL;
CREATE INDEX verification_encrypted ON ledger.verification (created_at) WHERE ciphertext IS NOT NULL;
