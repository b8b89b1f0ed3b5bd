-- Workers now report more kinds of omissions. So that the upgrade does not stall a running workflow, these hold no request while
-- the target's rules have the digest that they had at the upgrade.
ALTER TABLE ledger.target ADD COLUMN rules_before_upgrade text;
UPDATE ledger.target SET rules_before_upgrade = rules;
