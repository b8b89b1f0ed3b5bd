-- Each claim of erasures checks for holds that await their lookup.
CREATE INDEX legal_hold_unresolved ON ledger.legal_hold (id) WHERE resolved_at IS NULL AND spellings IS NOT NULL;
