-- The identifiers that a legal hold may lack. Earlier holds did not record whether they were placed as incomplete.

ALTER TABLE ledger.legal_hold ADD waived_names text[];

UPDATE ledger.legal_hold SET waived_names = ARRAY(SELECT name FROM ledger.identifier_name ORDER BY 1) WHERE released_at IS NULL;
