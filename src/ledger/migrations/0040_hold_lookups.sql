-- When a worker last looked up the accounts of a hold. Existing holds do not count as new, because
-- their addresses may have changed owners.
ALTER TABLE ledger.legal_hold ADD COLUMN resolved_at timestamptz;
UPDATE ledger.legal_hold SET resolved_at = placed_at;
