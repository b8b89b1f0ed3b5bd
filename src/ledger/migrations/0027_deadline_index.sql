-- While the table had a single row, the planner chose this index for lookups by ID, including the
-- steps' foreign key check. Sessions cached that plan, and scanned the whole index for each step of
-- the next spike. The predicate is always true, but admits only queries that compare the state.
DROP INDEX ledger.request_by_deadline;
CREATE INDEX request_by_deadline ON ledger.request (state, deadline, id) WHERE state IS NOT NULL;
