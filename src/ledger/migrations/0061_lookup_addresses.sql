-- Lets the ledger tell which requests need a lookup of their account.

ALTER TABLE ledger.target ADD lookup_addresses jsonb;
