-- Staff assign requests, keep notes on them, and enter the accepted values of corrections.

-- The functions that both the gateway and the desk may call.
CREATE SCHEMA staff;

-- These are columns and not tables, so that they are deleted with the request at no cost to the requests that have none. The ciphertext is
-- encrypted with the request's own key. The keyed hashes identify a repeated call.
ALTER TABLE ledger.request
    ADD COLUMN assignee text,
    ADD COLUMN notes bytea[],
    ADD COLUMN last_note_hash bytea,
    ADD COLUMN correction bytea,
    ADD COLUMN correction_hash bytea;
ALTER TABLE ledger.request ALTER COLUMN notes SET STORAGE EXTERNAL, ALTER COLUMN correction SET STORAGE EXTERNAL;
