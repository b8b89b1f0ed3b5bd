-- People also ask for a copy of their data, for a correction, or to opt out. A copy is exported by workers into this database, and
-- waits here for whoever hands it over; the other two are carried out by a person.

-- The lane of exports from a target has the negative number of the lane of erasures there. Whoever claims erasures, of whatever
-- release, asks for positive ones: no worker can come by somebody who only wants a copy.
ALTER TABLE ledger.lane DROP CONSTRAINT lane_target_regions_key;
CREATE UNIQUE INDEX lane_by_target ON ledger.lane (target, regions, (id > 0));
INSERT INTO ledger.lane (id, target, regions) OVERRIDING SYSTEM VALUE SELECT -l.id, l.target, l.regions FROM ledger.lane l;

-- Looser than before, or of what isn't there yet, so that no row needs to be looked at.
ALTER TABLE ledger.request
    DROP CONSTRAINT request_state_check,
    ADD CONSTRAINT request_state_check CHECK (state IN ('awaiting-approval', 'open', 'in-review', 'ready')) NOT VALID,
    -- Since when its archive can be fetched.
    ADD COLUMN ready_at timestamptz,
    ADD CHECK ((state = 'ready') = (ready_at IS NOT NULL)) NOT VALID,
    ADD CHECK (state <> 'ready' OR kind = 'access') NOT VALID,
    -- No worker does anything for the others.
    ADD CHECK (state <> 'open' OR kind IN ('deletion', 'access')) NOT VALID;
ALTER TABLE ledger.step
    DROP CONSTRAINT step_outcome_check,
    ADD CONSTRAINT step_outcome_check CHECK (outcome IN ('absent', 'bounded', 'excepted', 'retired', 'exported')) NOT VALID,
    -- An erasure never ends as exported, nor an export as an erasure.
    ADD CHECK (CASE WHEN lane > 0 THEN outcome IS DISTINCT FROM 'exported'
                    ELSE coalesce(outcome, 'exported') IN ('exported', 'retired') AND erasure IS NULL AND NOT settling END) NOT VALID;
ALTER TABLE ledger.closed
    DROP CONSTRAINT closed_state_check,
    ADD CONSTRAINT closed_state_check
        CHECK (state IN ('closed', 'nobody-found', 'withdrawn', 'unreadable', 'expired')) NOT VALID,
    DROP CONSTRAINT closed_steps_check,
    ADD CONSTRAINT closed_steps_check CHECK (jsonb_typeof(steps) = 'array'
        AND (jsonb_array_length(steps) >= 1 OR kind IN ('correction', 'opt-out'))) NOT VALID,
    -- What no worker did, a person did, and says so.
    ADD CHECK (state <> 'expired' OR kind = 'access') NOT VALID;

-- What targets have of people who want a copy, in pieces, each encrypted with its request's own key. They go with the request; a
-- foreign key would be checked for every step of a deletion, too.
CREATE TABLE ledger.piece (
    request uuid NOT NULL,
    lane integer NOT NULL CHECK (lane < 0),
    number integer NOT NULL CHECK (number >= 0),
    sealed bytea NOT NULL CHECK (octet_length(sealed) BETWEEN 29 AND 300000),
    PRIMARY KEY (request, lane, number)
) WITH (
    -- As that of requests: after a closing, what is dead is somebody's ciphertext.
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    autovacuum_vacuum_cost_delay = 10, autovacuum_vacuum_cost_limit = 200,
    toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 100000,
    toast.autovacuum_vacuum_cost_delay = 10, toast.autovacuum_vacuum_cost_limit = 200
);
-- Ciphertext can't be compressed.
ALTER TABLE ledger.piece ALTER COLUMN sealed SET STORAGE EXTERNAL;
