-- Identity resolution. Both ciphertexts are under the request's own key.
ALTER TABLE ledger.request
    -- The identifiers as submitted, once `sealed` holds the resolved ones.
    ADD COLUMN submitted_identifiers bytea,
    -- The accounts of the first lookup that found any.
    ADD COLUMN candidates bytea,
    -- The 1-based positions of the data subject's accounts among them. Null until that is decided.
    ADD COLUMN selected_accounts integer[];

-- Whether the identifier also matched an account that is not the data subject's.
ALTER TABLE ledger.mention ADD COLUMN shared boolean NOT NULL DEFAULT false;
