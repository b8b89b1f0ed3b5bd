-- Steps also resolve identities and carry out opt-outs and corrections, and staff complete the steps of manual targets.

-- Only erasure queues have positive IDs, so a step's own row tells whether it can have erased data.
ALTER TABLE ledger.lane
    ADD COLUMN operation text NOT NULL DEFAULT 'erase' CHECK (operation IN ('erase', 'export', 'resolve', 'opt-out', 'correct')),
    -- Whether staff complete the steps. Follows the target's current type.
    ADD COLUMN manual boolean NOT NULL DEFAULT false,
    -- A manual target has no regions.
    DROP CONSTRAINT lane_regions_check;
UPDATE ledger.lane SET operation = 'export' WHERE id < 0;
ALTER TABLE ledger.lane ADD CONSTRAINT lane_sign_check CHECK ((id > 0) = (operation = 'erase'));
DROP INDEX ledger.lane_by_target;
CREATE UNIQUE INDEX lane_by_target ON ledger.lane (target, regions, operation);

ALTER TABLE ledger.target
    ADD COLUMN operations text[] NOT NULL DEFAULT '{erase,export}',
    -- The opt-out purposes for which the target has a rule.
    ADD COLUMN purposes text[] NOT NULL DEFAULT '{}',
    DROP CONSTRAINT target_regions_check;

ALTER TABLE ledger.request
    -- The purposes of an opt-out. See ledger.purposes_of for requests from earlier releases.
    ADD COLUMN purposes text[],
    -- Allowed only deletion and access requests in the state 'open'.
    DROP CONSTRAINT request_check5;
ALTER TABLE ledger.closed ADD COLUMN purposes text[];

-- The new constraints are looser than those that they replace, so existing rows need no validation.
ALTER TABLE ledger.step
    -- A legal hold can park a step that has already erased data.
    DROP CONSTRAINT step_check10,
    DROP CONSTRAINT step_check11,
    ADD CONSTRAINT step_progress_check CHECK (erasure IS NULL AND NOT settling OR lane > 0 AND state <> 'done') NOT VALID,
    DROP CONSTRAINT step_check12,
    DROP CONSTRAINT step_outcome_check,
    ADD CONSTRAINT step_outcome_check CHECK (outcome = ANY (CASE WHEN lane > 0
        THEN '{absent,bounded,attested,excepted,retired}'::text[] ELSE '{exported,applied,attested,excepted,retired}' END)) NOT VALID;
