-- Who submitted a request, and the lock on a data subject's submissions.

ALTER TYPE shared.submission ADD ATTRIBUTE submitter text, ADD ATTRIBUTE repeats_only_own boolean;

ALTER TABLE ledger.request ADD submitter text;
ALTER TABLE ledger.closed ADD submitter text;

CREATE TABLE ledger.subject_lock (subject bytea PRIMARY KEY);
