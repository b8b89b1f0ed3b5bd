-- What the rules leave out stands in each proof, and nobody's request ends over it unless somebody has accepted it.

-- What somebody has accepted that the rules leave out, and why: from the workflow's spec, said by workers.
CREATE TABLE ledger.acceptance (
    target text NOT NULL,
    omission text NOT NULL,
    why jsonb NOT NULL CHECK (jsonb_typeof(why) = 'object'),
    PRIMARY KEY (target, omission)
);
-- What the rules leave out now, as workers find it. Made from ledger.finding and ledger.acceptance whenever one of these changes, so
-- that the end of a request needs no more than a look at a table that is mostly empty.
CREATE TABLE ledger.omission (
    target text NOT NULL,
    name text NOT NULL,
    detail text NOT NULL,
    -- Null: nobody has accepted it.
    accepted jsonb,
    PRIMARY KEY (target, name)
);
-- Whoever ends requests may only look along indexes.
CREATE INDEX omission_open ON ledger.omission (target) WHERE accepted IS NULL;

ALTER TABLE ledger.request
    -- It is done at every target, and doesn't end since the rules leave something out.
    ADD COLUMN held boolean NOT NULL DEFAULT false,
    ADD CHECK (NOT held OR state = 'in-review') NOT VALID;

CREATE TRIGGER changed AFTER INSERT OR DELETE OR UPDATE OF findings ON ledger.finding
    FOR EACH STATEMENT EXECUTE FUNCTION ledger.findings_changed();
-- Workers have found some already, without names then. Of a target that the workflow doesn't have any more, nothing is left out.
INSERT INTO ledger.omission (target, name, detail)
SELECT DISTINCT ON (1, 2) f.target, left(x.one ->> 'detail', 500), x.one ->> 'detail'
FROM ledger.finding f CROSS JOIN LATERAL jsonb_array_elements(f.findings) AS x (one)
WHERE x.one ->> 'weight' = 'leaves-out'
    AND (f.target IN (SELECT t.name FROM ledger.target t) OR NOT EXISTS (SELECT FROM ledger.target))
ORDER BY 1, 2, 3;
