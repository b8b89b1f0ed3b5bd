-- What the ledger needs in order to tell that a hold or a lookup lacks an identifier.

ALTER TABLE ledger.identifier_name ADD added_at timestamptz, ADD renamed_to text;
ALTER TABLE ledger.legal_hold ADD names text[];
ALTER TABLE ledger.target ADD task_identifiers text[];

CREATE INDEX legal_hold_unreadable ON ledger.legal_hold (id) WHERE released_at IS NULL AND spellings IS NULL;
