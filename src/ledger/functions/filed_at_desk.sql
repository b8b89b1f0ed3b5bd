-- Submission of requests by staff, at the desk or through the gateway.

-- Like gateway.take_in, and writes an audit entry in the name of `who` for each new request. `who`
-- may approve only the requests in `self_approvable`: those await approval at the submitter's
-- choice, not under the two-person rule.
CREATE OR REPLACE FUNCTION gateway.take_in_audited(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], who text, self_approvable uuid[])
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- One statement plans ledger.write_down once, whereas a loop would plan it for each request.
    -- The function is volatile, so it runs although its result is unused.
    RETURN QUERY
    WITH audited AS MATERIALIZED (
        SELECT t.*, CASE WHEN t.how = 'new' THEN ledger.write_down(t.request, who, CASE WHEN t.request = ANY (self_approvable)
            THEN '{"act": "file", "details": {"selfApproval": true}}'::jsonb ELSE '{"act": "file"}' END) END
        FROM gateway.take_in(
            ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
            wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions) t)
    SELECT a.number, a.how, a.request FROM audited a;
END
$$;

-- Like gateway.take_in_audited, for the desk, where a request awaits approval only under the
-- two-person rule.
CREATE OR REPLACE FUNCTION desk.take_in(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], who text)
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT t.number, t.how, t.request FROM gateway.take_in_audited(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions, who, '{}') t
$$;
