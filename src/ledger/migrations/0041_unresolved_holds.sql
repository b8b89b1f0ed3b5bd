-- Each claim of erasures checks for holds that await their first lookup.
CREATE INDEX legal_hold_by_lookup ON ledger.legal_hold (resolved_at) WHERE spellings IS NOT NULL;

-- When a gateway last reported that this ledger may lack legal holds. Null once that is resolved.
ALTER TABLE ledger.suppression_state ADD COLUMN holds_missing_at timestamptz;
