-- Migration 36 found partial erasures through the suppression list, and so missed the deletions that were superseded, or whose purposes
-- were all lifted. This applies the condition of ledger.close_requests to the closed requests.
WITH added AS (
    INSERT INTO ledger.partial_erasure (request, name, hash, closed_at)
    SELECT e.request, e.name, e.hash, e.erased_at
    FROM ledger.closed c JOIN ledger.erased e ON e.request = c.id
    WHERE c.steps @? '$[*].evidence ? (exists(@.exception) || exists(@.retained) || @.reason == "filed-anew")'
        AND NOT EXISTS (SELECT FROM ledger.partial_erasure p WHERE p.request = c.id)
    RETURNING request, hash)
-- Requests that closed before migration 21 have no search hashes. As there, only those of the exact spellings are known.
INSERT INTO ledger.subject_index (request, search_hash)
SELECT DISTINCT a.request, substring(a.hash FOR 16) FROM added a
WHERE NOT EXISTS (SELECT FROM ledger.subject_index m WHERE m.request = a.request);
