-- Clients use only functions, so these renames do not affect them.
ALTER TABLE ledger.lane RENAME TO queue;
ALTER TABLE ledger.piece RENAME TO export_chunk;
ALTER TABLE ledger.mention RENAME TO subject_index;
ALTER TABLE ledger.record RENAME TO audit_entry;
ALTER TABLE ledger.tally RENAME TO purged_count;
ALTER TABLE ledger.pace RENAME TO service_time;
ALTER TABLE ledger.lane_id_seq RENAME TO queue_id_seq;
ALTER INDEX ledger.pace_pkey RENAME TO service_time_pkey;
ALTER TABLE ledger.queue RENAME trouble TO failure;
ALTER TABLE ledger.queue RENAME troubled_until TO failure_expires_at;
ALTER TABLE ledger.step RENAME lane TO queue;
ALTER TABLE ledger.export_chunk RENAME lane TO queue;
ALTER TABLE ledger.export_chunk RENAME sealed TO ciphertext;
ALTER TABLE ledger.request RENAME sealed TO ciphertext;
ALTER TABLE ledger.request RENAME filed_at TO submitted_at;
ALTER TABLE ledger.request RENAME held TO blocked_by_omission;
ALTER TABLE ledger.request RENAME reviewed TO review_if_no_match;
ALTER TABLE ledger.closed RENAME filed_at TO submitted_at;
ALTER TABLE ledger.message RENAME sealed TO ciphertext;
ALTER TABLE ledger.contact RENAME sealed TO ciphertext;
ALTER TABLE ledger.subject_index RENAME person TO search_hash;
ALTER TABLE ledger.target RENAME lane TO queue;
ALTER TABLE ledger.target RENAME ruled_at TO rules_changed_at;
ALTER TABLE ledger.revision RENAME one TO singleton;
ALTER TABLE ledger.revision RENAME said_at TO reported_at;
ALTER TABLE ledger.service_time RENAME said_at TO reported_at;
ALTER TABLE ledger.finding RENAME looked_at TO scanned_at;
ALTER TABLE ledger.acceptance RENAME why TO justification;

-- The inputs of the batch functions. Clients fill them by name from JSON, so a field can be added.
CREATE TYPE shared.target AS (name text, regions text[], operations text[], purposes text[]);
CREATE TYPE shared.submission AS (
    id uuid, kind text, regimes text[], channel text, needs_approval boolean, self_approvable boolean, review_if_no_match boolean,
    received_at timestamptz, acknowledge_by timestamptz, answer_by timestamptz, subject_hash bytea, idempotency_hash bytea, content_hash bytea,
    key_epoch date, wrapped_key bytea, ciphertext bytea, message bytea,
    -- The name of each identifier value, and their 32-byte hashes, concatenated.
    names text[], exact_hashes bytea,
    search_hashes bytea[], folded_hashes bytea[], options jsonb);
CREATE TYPE worker.step_result AS (
    request uuid, queue integer, lease uuid, status text, delay_seconds double precision, reason text, detail text,
    outcome text, until timestamptz, section text, evidence jsonb, rules_digest text);
