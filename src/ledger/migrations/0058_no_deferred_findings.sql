-- Omissions that an upgrade found now block requests like any other.
UPDATE ledger.omission SET accepted = NULL WHERE accepted ->> 'reason' = 'PendingReview';
ALTER TABLE ledger.target DROP COLUMN rules_before_upgrade, DROP COLUMN rules_before_49;
