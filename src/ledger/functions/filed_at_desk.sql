-- Submission of requests by staff at the desk.

-- Like gateway.submit, but always audited. `actor` may approve only the requests with the option
-- `selfApproval`: the others await approval under the two-person rule.
CREATE OR REPLACE FUNCTION desk.submit(
    ids uuid[], kinds text[], regimes text[], channels text[], approvals boolean[], received timestamptz[],
    acknowledge timestamptz[], answer timestamptz[], subjects bytea[], idempotencies bytea[], contents bytea[],
    epochs date[], wrapped_keys bytea[], sealeds bytea[], names text[], hashes bytea[], reviews boolean[],
    messages bytea[], targets text[], target_regions text[], capabilities jsonb, options jsonb[], actor text)
RETURNS TABLE (number integer, how text, request uuid)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM gateway.submit(
        ids, kinds, regimes, channels, approvals, received, acknowledge, answer, subjects, idempotencies, contents, epochs,
        wrapped_keys, sealeds, names, hashes, reviews, messages, targets, target_regions, capabilities, options, actor,
        ARRAY(SELECT g.id FROM unnest(ids, options) AS g (id, option) WHERE g.option ? 'selfApproval'))
$$;
