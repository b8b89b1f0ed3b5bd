-- The coverage scan has new checks. Their findings block no request until a target's rules change.
ALTER TABLE ledger.target ADD COLUMN rules_before_49 text;
UPDATE ledger.target SET rules_before_49 = rules;
