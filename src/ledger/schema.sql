-- The current tables and types of the ledger. Generated from migrations/; see docs/dev/ledger.md.

CREATE TABLE ledger.acceptance (
    target text NOT NULL,
    -- The name or text of the accepted omission.
    omission text NOT NULL,
    justification jsonb NOT NULL,
    PRIMARY KEY (target, omission),
    CHECK (jsonb_typeof(justification) = 'object'::text)
);

CREATE TABLE ledger.access_key (
    -- One of request.subject_keys of an open access request.
    subject_key bytea NOT NULL,
    request uuid NOT NULL,
    PRIMARY KEY (subject_key, request)
);
CREATE INDEX access_key_by_request ON ledger.access_key USING btree (request);

CREATE TABLE ledger.appeal (
    request uuid NOT NULL,
    original uuid NOT NULL,
    -- The users who decided the original request, and so may not decide the appeal.
    original_deciders text[] NOT NULL,
    PRIMARY KEY (request)
);
CREATE INDEX appeal_by_original ON ledger.appeal USING btree (original);

CREATE TABLE ledger.audit_entry (
    id bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
    -- The writing transaction. If it is not the current one, the entry is committed.
    transaction xid8 NOT NULL DEFAULT pg_current_xact_id(),
    at timestamp with time zone NOT NULL DEFAULT clock_timestamp(),
    -- Null if the entry is not about one request, or was purged.
    request uuid,
    -- JSON with act (the action), by (the user), at, request, cluster and details. Null once purged.
    entry text,
    -- The position in the hash chain. Null, like digest and hash, until the entry is chained.
    number bigint,
    digest bytea,
    -- SHA-256 of the previous hash, the time and digest, which is the SHA-256 of entry.
    hash bytea,
    signature jsonb,
    -- Operator signatures by cluster name. A single-cluster store uses signature instead.
    signatures jsonb,
    PRIMARY KEY (id),
    CHECK (entry <> ''::text),
    CHECK (num_nonnulls(number, digest, hash) = ANY (ARRAY[0, 3])),
    CHECK (entry IS NOT NULL OR digest IS NOT NULL)
);
CREATE INDEX record_of_request ON ledger.audit_entry USING btree (request, id);
CREATE INDEX record_looks ON ledger.audit_entry USING btree ((entry::jsonb ->> 'by'::text), at) WHERE (entry::jsonb ->> 'act'::text) = 'look'::text;
CREATE UNIQUE INDEX record_chain ON ledger.audit_entry USING btree (number) WHERE number IS NOT NULL;
CREATE INDEX record_new ON ledger.audit_entry USING btree (id) WHERE number IS NULL;
CREATE INDEX record_texts ON ledger.audit_entry USING btree (at) WHERE entry IS NOT NULL;
CREATE INDEX record_permits ON ledger.audit_entry USING btree (((entry::jsonb -> 'details'::text) ->> 'user'::text), at) WHERE (entry::jsonb ->> 'act'::text) = 'permit'::text;
CREATE INDEX record_cluster_signatures ON ledger.audit_entry USING btree (number) WHERE signatures IS NOT NULL;

CREATE TABLE ledger.closed (
    -- The ID that the request had in ledger.request, which explains the columns of the same name.
    id uuid NOT NULL,
    kind text NOT NULL,
    regimes text[] NOT NULL,
    channel text NOT NULL,
    state text NOT NULL,
    received_at timestamp with time zone NOT NULL,
    submitted_at timestamp with time zone NOT NULL,
    acknowledge_by timestamp with time zone,
    answer_by timestamp with time zone NOT NULL,
    extended_to timestamp with time zone,
    extension_reason text,
    subject bytea NOT NULL,
    idempotency bytea,
    content bytea NOT NULL,
    closed_at timestamp with time zone NOT NULL DEFAULT now(),
    -- An array of the final steps, as formatted by ledger.format_step, with their omissions.
    steps jsonb NOT NULL,
    -- Null unless a user closed or refused the request. Keys: by, at, outcome, reason, section, manual_work.
    decision jsonb,
    -- Whether a final response is owed. If false, closing counts as the response.
    response_required boolean NOT NULL DEFAULT false,
    responded_at timestamp with time zone,
    purposes text[],
    source text,
    -- A digest of the reduced steps, by which reports group requests. Null until backfilled.
    outcome_key bytea,
    -- True for a deletion that retained all data that it found, or was superseded before it erased any. Otherwise null.
    kept_everything boolean,
    submitter text,
    PRIMARY KEY (id),
    CHECK (state <> 'closed'::text OR NOT jsonb_path_exists(steps, '$[*]?(!(exists (@."outcome"."outcome")) || !(exists (@."evidence".*)))'::jsonpath)),
    CHECK (state <> 'withdrawn'::text OR NOT jsonb_path_exists(steps, '$[*]?(exists (@."outcome"."outcome") || exists (@."evidence"))'::jsonpath)),
    CHECK (state <> 'nobody-found'::text OR NOT jsonb_path_exists(steps, '$[*]?(!(exists (@."outcome"."outcome")) || !(exists (@."evidence".*)))'::jsonpath)) NOT VALID,
    CHECK (jsonb_typeof(decision) = 'object'::text) NOT VALID,
    CHECK (state = ANY (ARRAY['closed'::text, 'nobody-found'::text, 'withdrawn'::text, 'unreadable'::text, 'expired'::text])) NOT VALID,
    CHECK (jsonb_typeof(steps) = 'array'::text AND (jsonb_array_length(steps) >= 1 OR (kind = ANY (ARRAY['correction'::text, 'opt-out'::text])))) NOT VALID,
    CHECK (state <> 'expired'::text OR kind = 'access'::text) NOT VALID
);
CREATE UNIQUE INDEX closed_idempotency ON ledger.closed USING btree (idempotency) WHERE idempotency IS NOT NULL;
CREATE INDEX closed_by_time ON ledger.closed USING btree (state, closed_at, id);
CREATE INDEX closed_other ON ledger.closed USING btree (kind, state, closed_at, id) WHERE kind <> 'deletion'::text;
CREATE INDEX closed_without_outcome_key ON ledger.closed USING btree (closed_at) WHERE outcome_key IS NULL;

CREATE TABLE ledger.closed_case (
    -- The ID of a released legal hold or a refused request.
    id uuid NOT NULL,
    expires_at timestamp with time zone NOT NULL DEFAULT (now() + '4320:00:00'::interval),
    epoch date NOT NULL,
    wrapped_key bytea NOT NULL,
    wrapped_at timestamp with time zone NOT NULL,
    -- The encrypted identifiers of a hold. Null if the row is for a request.
    spellings bytea,
    notes bytea[],
    -- The encrypted reason that the refusal letter states.
    explanation bytea,
    PRIMARY KEY (id)
);
CREATE INDEX closed_case_by_epoch ON ledger.closed_case USING btree (epoch);
CREATE INDEX closed_case_by_expiry ON ledger.closed_case USING btree (expires_at);

CREATE TABLE ledger.contact (
    request uuid NOT NULL,
    -- The deadline of the final response, or expires_at if that is earlier.
    due_at timestamp with time zone NOT NULL,
    expires_at timestamp with time zone NOT NULL,
    -- The date of the daily key. Null, like wrapped_key and ciphertext, if that key was lost.
    epoch date,
    wrapped_key bytea,
    ciphertext bytea,
    encrypted_at timestamp with time zone NOT NULL,
    -- When a worker next re-encrypts or deletes the row.
    rotate_at timestamp with time zone NOT NULL DEFAULT now(),
    -- Whether the final response is in the outbox. If false, staff send it.
    mailed boolean NOT NULL DEFAULT false,
    PRIMARY KEY (request),
    CHECK (octet_length(wrapped_key) > 32),
    CHECK (octet_length(ciphertext) > 28),
    CHECK (num_nulls(epoch, wrapped_key, ciphertext) = ANY (ARRAY[0, 3]))
);
CREATE INDEX contact_by_due ON ledger.contact USING btree (due_at, request);
CREATE INDEX contact_by_rotation ON ledger.contact USING btree (rotate_at);
CREATE INDEX contact_by_epoch ON ledger.contact USING btree (epoch, expires_at);

CREATE TABLE ledger.content_scan (
    target text NOT NULL,
    -- Whether a user has asked for a scan that has not started.
    requested boolean NOT NULL DEFAULT false,
    -- The start of the current scan, or else of the last one.
    started_at timestamp with time zone,
    -- The rules digest of that scan.
    rules text,
    lease uuid,
    lease_until timestamp with time zone,
    -- Null unless a scan has started and not finished.
    progress jsonb,
    -- Encrypted, because it holds row keys.
    checkpoint bytea,
    error text,
    finished_at timestamp with time zone,
    -- The final progress of the last finished scan.
    result jsonb,
    PRIMARY KEY (target)
);

CREATE TABLE ledger.data_map (
    target text NOT NULL,
    tables jsonb NOT NULL,
    PRIMARY KEY (target),
    FOREIGN KEY (target) REFERENCES ledger.target(name) ON DELETE CASCADE
);

CREATE TABLE ledger.erased (
    name text NOT NULL,
    -- The exact hash of a value of the identifier in name.
    hash bytea NOT NULL,
    request uuid NOT NULL,
    erased_at timestamp with time zone NOT NULL DEFAULT now(),
    PRIMARY KEY (hash, name, request),
    CHECK (octet_length(hash) = 32)
);
CREATE INDEX erased_by_time ON ledger.erased USING brin (erased_at);

CREATE TABLE ledger.export_chunk (
    request uuid NOT NULL,
    queue integer NOT NULL,
    number integer NOT NULL,
    ciphertext bytea NOT NULL,
    -- In chunk 0 of a file that staff uploaded: a keyed hash that identifies a repeated upload.
    file_hash bytea,
    PRIMARY KEY (request, queue, number),
    CHECK (queue < 0),
    CHECK (number >= 0),
    CHECK (octet_length(ciphertext) >= 29 AND octet_length(ciphertext) <= 300000)
);

CREATE TABLE ledger.export_wait (
    deletion uuid NOT NULL,
    -- The access request whose exports the deletion waits for. Null if the deletion must be checked again.
    access uuid
);
CREATE INDEX export_wait_by_deletion ON ledger.export_wait USING btree (deletion);
CREATE INDEX export_wait_by_access ON ledger.export_wait USING btree (access);

CREATE TABLE ledger.finding (
    target text NOT NULL,
    region text NOT NULL,
    findings jsonb NOT NULL,
    -- The latest scan. Also the heartbeat of the workers of this target and region.
    scanned_at timestamp with time zone NOT NULL DEFAULT now(),
    PRIMARY KEY (target, region),
    CHECK (jsonb_typeof(findings) = 'array'::text)
);
CREATE TRIGGER changed AFTER INSERT OR DELETE OR UPDATE OF findings ON ledger.finding FOR EACH STATEMENT EXECUTE FUNCTION ledger.findings_changed();

CREATE TABLE ledger.identifier_name (
    name text NOT NULL,
    -- No request from before this time has the name. Null if no hash was stored until then.
    added_at timestamp with time zone,
    -- The current name of a former identifier. Null if it is current or has no successor.
    renamed_to text,
    PRIMARY KEY (name)
);

CREATE TABLE ledger.key_pin (
    name text NOT NULL,
    fingerprint bytea NOT NULL,
    PRIMARY KEY (name)
);
CREATE INDEX key_pin_by_fingerprint ON ledger.key_pin USING btree (fingerprint);

CREATE TABLE ledger.legal_hold (
    id uuid NOT NULL,
    basis text NOT NULL,
    -- The targets that the hold does not cover. Empty if it covers all.
    excluded_targets text[] NOT NULL,
    review_by date NOT NULL,
    placed_at timestamp with time zone NOT NULL DEFAULT now(),
    placed_by text NOT NULL,
    -- Null while the hold is active.
    released_at timestamp with time zone,
    -- The search hashes of spellings. The hold matches each request that has one of them.
    hashes bytea[] NOT NULL,
    -- Identifies the latest hash key used for hashes. Requests under a newer key cannot match.
    key_fingerprint bytea NOT NULL,
    -- A keyed hash that identifies a repeated call to place the hold.
    content bytea NOT NULL,
    epoch date,
    wrapped_key bytea,
    wrapped_at timestamp with time zone NOT NULL DEFAULT now(),
    -- The encrypted identifiers with their variants. Null after a release or a key loss.
    spellings bytea,
    -- The encrypted case reference. Null after a release or a key loss, like epoch and wrapped_key.
    reference bytea,
    -- When a worker last looked up the accounts of the data subject. Null before the first lookup.
    resolved_at timestamp with time zone,
    -- True from the release until staff decide on retained data. Null if active or none was retained.
    awaits_decision boolean,
    -- The identifiers that its targets used when the hold was placed as incomplete. The hold may lack only these.
    waived_names text[],
    -- The names of the identifiers in spellings. Null in holds of earlier releases.
    names text[],
    -- For each set of identifiers that selects a data subject, the hashes of each part. Null if no such set is composite.
    key_parts jsonb,
    PRIMARY KEY (id),
    CHECK (basis = ANY (ARRAY['litigation'::text, 'law-enforcement'::text, 'regulatory'::text, 'other'::text])),
    CHECK (hashes <> '{}'::bytea[])
);
CREATE INDEX legal_hold_by_hash ON ledger.legal_hold USING gin (hashes) WITH (fastupdate=off);
CREATE INDEX legal_hold_by_key ON ledger.legal_hold USING btree (key_fingerprint) WHERE released_at IS NULL;
CREATE INDEX legal_hold_released ON ledger.legal_hold USING btree (released_at) WHERE released_at IS NOT NULL;
CREATE INDEX legal_hold_by_lookup ON ledger.legal_hold USING btree (resolved_at) WHERE spellings IS NOT NULL;
CREATE INDEX legal_hold_undecided ON ledger.legal_hold USING btree (released_at) WHERE awaits_decision;
CREATE INDEX legal_hold_unreadable ON ledger.legal_hold USING btree (id) WHERE released_at IS NULL AND spellings IS NULL;

CREATE TABLE ledger.message (
    request uuid NOT NULL,
    ciphertext bytea NOT NULL,
    PRIMARY KEY (request),
    CHECK (octet_length(ciphertext) >= 29 AND octet_length(ciphertext) <= 20000)
);

CREATE TABLE ledger.notice (
    request uuid NOT NULL,
    letter text NOT NULL,
    state text NOT NULL DEFAULT 'queued'::text,
    queued_at timestamp with time zone NOT NULL DEFAULT now(),
    -- When the data subject must have the letter.
    deadline timestamp with time zone NOT NULL,
    -- When a worker can next claim the letter: the end of a lease or a delay.
    due_at timestamp with time zone NOT NULL DEFAULT now(),
    attempts integer NOT NULL DEFAULT 0,
    failure text,
    reply_code smallint,
    -- When the SMTP relay accepted the letter. Stays set after a bounce.
    accepted_at timestamp with time zone,
    -- The deadline that takes effect if the relay accepts this extension notice in time.
    extended_to timestamp with time zone,
    extension_reason text,
    -- In an acknowledgment: the language that the data subject chose for all letters, if any.
    language text,
    -- In a release that the relay has accepted: the URL of the portal to which it links.
    portal_url text,
    PRIMARY KEY (request, letter),
    CHECK (state = ANY (ARRAY['queued'::text, 'accepted'::text, 'failed'::text, 'canceled'::text])),
    CHECK (failure ~ '^[a-z-]{1,32}$'::text),
    CHECK (reply_code >= 200 AND reply_code <= 599),
    CHECK (extension_reason ~ '^[a-z][a-z0-9-]{0,63}$'::text),
    CHECK (num_nonnulls(extended_to, extension_reason) = CASE letter WHEN 'extension'::text THEN 2 ELSE 0 END),
    CHECK (letter = ANY (ARRAY['receipt'::text, 'extension'::text, 'release'::text, 'answer'::text])) NOT VALID
);
CREATE INDEX notice_by_due ON ledger.notice USING btree (due_at) WHERE state = 'queued'::text;
CREATE INDEX notice_unsent ON ledger.notice USING btree ((letter = 'answer'::text), deadline, request) WHERE state = ANY (ARRAY['queued'::text, 'failed'::text]);

CREATE TABLE ledger.omission (
    target text NOT NULL,
    name text NOT NULL,
    detail text NOT NULL,
    -- The justification: a reason code, and free text in because. Null if not accepted.
    accepted jsonb,
    PRIMARY KEY (target, name)
);
CREATE INDEX omission_open ON ledger.omission USING btree (target) WHERE accepted IS NULL;

CREATE TABLE ledger.partial_erasure (
    request uuid NOT NULL,
    name text NOT NULL,
    hash bytea NOT NULL,
    closed_at timestamp with time zone NOT NULL DEFAULT now()
);
CREATE INDEX partial_erasure_by_request ON ledger.partial_erasure USING btree (request);

CREATE TABLE ledger.purged_count (
    -- The hour in which the requests were received.
    received timestamp with time zone NOT NULL,
    kind text NOT NULL,
    regimes text[] NOT NULL,
    -- With reason and grounds, the outcome as earlier releases stored it. Null if outcome_inputs is set.
    answer text,
    reason text,
    grounds text[],
    -- Days from receipt to the final response. Null if no response was recorded.
    days integer,
    late boolean NOT NULL,
    -- The number of requests with these attributes.
    n integer NOT NULL,
    -- The hour of the response, or of the purge without one. Only for late requests under several laws.
    answered timestamp with time zone,
    extended boolean,
    outcome_inputs jsonb,
    CHECK (n > 0)
);
CREATE INDEX tally_by_time ON ledger.purged_count USING brin (received);

CREATE TABLE ledger.queue (
    -- Positive for erasure queues, and negative for all others.
    id integer NOT NULL GENERATED ALWAYS AS IDENTITY,
    target text NOT NULL,
    -- The regions of the target when the queue was created. A target that moves gets new queues.
    regions text[] NOT NULL,
    -- Why the whole target fails, with a message in detail. Valid only until failure_expires_at.
    failure text,
    detail text,
    failure_expires_at timestamp with time zone,
    operation text NOT NULL DEFAULT 'erase'::text,
    -- Whether staff complete the steps, instead of workers. Follows the current type of the target.
    manual boolean NOT NULL DEFAULT false,
    PRIMARY KEY (id),
    CHECK (target <> ''::text),
    CHECK (failure ~ '^[a-z][a-z0-9-]{0,63}$'::text),
    CHECK (char_length(detail) <= 500),
    CHECK ((failure IS NULL) = (failure_expires_at IS NULL)),
    CHECK (operation = ANY (ARRAY['erase'::text, 'export'::text, 'resolve'::text, 'opt-out'::text, 'correct'::text])),
    CHECK ((id > 0) = (operation = 'erase'::text))
);
CREATE UNIQUE INDEX lane_by_target ON ledger.queue USING btree (target, regions, operation);

CREATE TABLE ledger.repetition (
    -- The hash of the idempotency key of a submission that request answers, or else its ID.
    idempotency bytea NOT NULL,
    content bytea NOT NULL,
    request uuid NOT NULL,
    PRIMARY KEY (idempotency)
);
CREATE INDEX repetition_by_request ON ledger.repetition USING btree (request);

CREATE TABLE ledger.request (
    -- A UUIDv7, so IDs sort by the time of submission.
    id uuid NOT NULL,
    kind text NOT NULL,
    -- The privacy laws that apply.
    regimes text[] NOT NULL,
    -- Who submitted: an application (api), staff (operator), an authorized agent or a government registry.
    channel text NOT NULL,
    state text NOT NULL,
    -- When the organization received the request, which can be before submitted_at.
    received_at timestamp with time zone NOT NULL,
    submitted_at timestamp with time zone NOT NULL DEFAULT now(),
    -- The legal deadline of the acknowledgment. Null if no law requires one.
    acknowledge_by timestamp with time zone,
    -- The original legal deadline of the response. extended_to is null unless it was extended.
    answer_by timestamp with time zone NOT NULL,
    extended_to timestamp with time zone,
    extension_reason text,
    deadline timestamp with time zone NOT NULL GENERATED ALWAYS AS (COALESCE(extended_to, answer_by)) STORED,
    -- A keyed hash of all submitted identifiers in canonical form, and of any other contact address.
    subject bytea NOT NULL,
    -- A keyed hash of the idempotency key, if the submission had one.
    idempotency bytea,
    -- A keyed hash of the submission, which tells a repeat from a conflict.
    content bytea NOT NULL,
    -- The date of the daily key that encrypts wrapped_key, the key of all ciphertexts of the request.
    epoch date NOT NULL,
    wrapped_key bytea NOT NULL,
    -- The encrypted identifiers: the submitted ones, or after a lookup the resolved ones.
    ciphertext bytea NOT NULL,
    -- The name of each identifier value. The suffix " (shared)" hides a shared identifier from the rules.
    names text[] NOT NULL,
    -- The 32-byte exact hash of each value, concatenated in the order of names.
    hashes bytea NOT NULL,
    -- Null if an earlier release submitted the request: true unless the channel is registry.
    review_if_no_match boolean,
    ready_at timestamp with time zone,
    -- Whether all steps are done, but an unaccepted omission keeps the request in review.
    blocked_by_omission boolean NOT NULL DEFAULT false,
    acknowledged_at timestamp with time zone,
    -- What an opt-out covers. Null for other kinds, and for older opt-outs (sale and advertising).
    purposes text[],
    -- The ciphertext as submitted. Null until the first lookup has finished.
    submitted_identifiers bytea,
    -- The encrypted list, possibly empty, of the accounts that lookups found. Null before the first lookup.
    candidates bytea,
    -- The 1-based positions of the candidates that belong to the data subject. Null if undecided.
    selected_accounts integer[],
    -- Search hashes without separators and leading zeros, for matching holds. Null if none differs.
    folded_hashes bytea[],
    -- When wrapped_key was last encrypted with a newer daily key. Null if never.
    rewrapped_at timestamp with time zone,
    -- The preference signal that caused an opt-out: gpc (Global Privacy Control) or portal. Otherwise null.
    source text,
    assignee text,
    notes bytea[],
    -- A keyed hash of the latest of the encrypted notes, which identifies a repeated call.
    last_note_hash bytea,
    -- The encrypted corrected values. Null until staff enter them. correction_hash identifies a repeat.
    correction bytea,
    correction_hash bytea,
    -- The encrypted address to which workers email the letters. Null if staff send them.
    recipient bytea,
    -- Null unless the request has an exception. Steps then start only at these targets.
    confirmed_targets text[],
    -- Whether the identifiers led to different accounts. Null until a worker of version 39+ looks them up.
    contradicted boolean,
    -- Whether the candidates come from another system than the one that resolves identities now.
    resolver_changed boolean NOT NULL DEFAULT false,
    -- For each set of identifiers that selects a data subject, their search hashes, concatenated. Can be null.
    subject_keys bytea[],
    -- When the request was last approved or repeated by a verified submission, or its awaited access was superseded. Null if never.
    confirmed_at timestamp with time zone,
    -- The caller or user who submitted, or portal. Null if an earlier release stored the request.
    submitter text,
    PRIMARY KEY (id),
    CHECK (kind = ANY (ARRAY['deletion'::text, 'access'::text, 'correction'::text, 'opt-out'::text])),
    CHECK (cardinality(regimes) >= 1),
    CHECK (channel = ANY (ARRAY['api'::text, 'operator'::text, 'agent'::text, 'registry'::text])),
    CHECK (extended_to > answer_by),
    CHECK (extension_reason ~ '^[a-z][a-z0-9-]{0,63}$'::text),
    CHECK (octet_length(subject) = 32),
    CHECK (octet_length(idempotency) = 32),
    CHECK (octet_length(content) = 32),
    CHECK (octet_length(wrapped_key) > 32),
    CHECK (octet_length(ciphertext) > 28),
    CHECK (cardinality(names) >= 1),
    CHECK ((extended_to IS NULL) = (extension_reason IS NULL)),
    CHECK (octet_length(hashes) = (32 * cardinality(names))),
    CHECK (state = ANY (ARRAY['awaiting-approval'::text, 'open'::text, 'in-review'::text, 'ready'::text])) NOT VALID,
    CHECK ((state = 'ready'::text) = (ready_at IS NOT NULL)) NOT VALID,
    CHECK (state <> 'ready'::text OR kind = 'access'::text) NOT VALID,
    CHECK (NOT blocked_by_omission OR state = 'in-review'::text) NOT VALID
);
CREATE UNIQUE INDEX request_idempotency ON ledger.request USING btree (idempotency) WHERE idempotency IS NOT NULL;
CREATE INDEX request_by_epoch ON ledger.request USING btree (epoch);
CREATE INDEX request_other ON ledger.request USING btree (kind, state, deadline) WHERE kind <> 'deletion'::text;
CREATE INDEX request_held ON ledger.request USING btree (id) WHERE blocked_by_omission;
CREATE INDEX request_in_review ON ledger.request USING btree (kind, deadline, id) WHERE state = 'in-review'::text AND NOT blocked_by_omission;
CREATE INDEX request_unacknowledged ON ledger.request USING btree (acknowledge_by, id) WHERE acknowledge_by IS NOT NULL AND acknowledged_at IS NULL;
CREATE INDEX request_by_deadline ON ledger.request USING btree (state, deadline, id) WHERE state IS NOT NULL;
CREATE INDEX request_by_assignee ON ledger.request USING btree (assignee, deadline, id) WHERE assignee IS NOT NULL;
CREATE INDEX request_with_exception ON ledger.request USING btree (id) WHERE confirmed_targets IS NOT NULL;
CREATE INDEX request_by_subject ON ledger.request USING btree (subject);

CREATE TABLE ledger.residue_check (
    target text NOT NULL,
    first_checked_at timestamp with time zone NOT NULL DEFAULT now(),
    -- The times, from gone_before on, before which the store has confirmed the cleanup of its files.
    cleanups timestamp with time zone[] NOT NULL DEFAULT '{}'::timestamp with time zone[],
    -- A whole hour. The place has no copy of data that was erased before it. Null until that is known.
    gone_before timestamp with time zone,
    cause text NOT NULL DEFAULT ''::text,
    -- With last_request, the last closed request whose dates were collected.
    last_closed_at timestamp with time zone NOT NULL DEFAULT '-infinity'::timestamp with time zone,
    last_request uuid NOT NULL DEFAULT '00000000-0000-0000-0000-000000000000'::uuid,
    place text NOT NULL DEFAULT 'store'::text,
    -- How long the place keeps erased data, as of read_at. Null for a store, or if no limit is known.
    period interval,
    read_at timestamp with time zone,
    -- When a worker found that the target no longer has this place.
    ended_at timestamp with time zone,
    PRIMARY KEY (target, place)
);

CREATE TABLE ledger.residue_date (
    target text NOT NULL,
    -- An hour with erasures that gone_before has not passed. until is the earliest of their dates.
    erased_in timestamp with time zone NOT NULL,
    until timestamp with time zone NOT NULL,
    place text NOT NULL DEFAULT 'store'::text,
    PRIMARY KEY (target, place, erased_in),
    FOREIGN KEY (target, place) REFERENCES ledger.residue_check(target, place)
);

CREATE TABLE ledger.response_tracking (
    enabled boolean NOT NULL DEFAULT true,
    PRIMARY KEY (enabled),
    CHECK (enabled)
);

CREATE TABLE ledger.revision (
    singleton boolean NOT NULL DEFAULT true,
    revision bigint NOT NULL,
    reported_at timestamp with time zone NOT NULL DEFAULT now(),
    -- Whether operators published the revision, instead of workers. Their numbers are not comparable.
    coordinated boolean NOT NULL DEFAULT false,
    PRIMARY KEY (singleton),
    CHECK (singleton)
);

CREATE TABLE ledger.rule_set (
    target text NOT NULL,
    -- The SHA-256 of digests, which can be too long for an index.
    hash bytea NOT NULL,
    -- The ruleDigests that the evidence of an erasure under these rules has.
    digests text NOT NULL,
    -- No erasure was claimed under these rules after this time.
    used_until timestamp with time zone NOT NULL,
    PRIMARY KEY (target, hash)
);

CREATE TABLE ledger.scan_finding (
    target text NOT NULL,
    kind text NOT NULL,
    table_name text NOT NULL,
    column_name text NOT NULL,
    row_count bigint NOT NULL,
    requests uuid[] NOT NULL,
    -- A keyed hash of the set of rows.
    fingerprint bigint NOT NULL,
    -- Encrypted with a key that is derived from the hash key.
    row_keys bytea NOT NULL,
    dismissed_by text,
    PRIMARY KEY (target, kind, table_name, column_name),
    FOREIGN KEY (target) REFERENCES ledger.content_scan(target) ON DELETE CASCADE
);

CREATE TABLE ledger.schema_version (
    version integer NOT NULL,
    name text NOT NULL,
    compatible_since integer NOT NULL,
    applied_at timestamp with time zone NOT NULL DEFAULT now(),
    PRIMARY KEY (version),
    CHECK (compatible_since <= version)
);

CREATE TABLE ledger.sent_letter (
    request uuid NOT NULL,
    audit_entry bigint NOT NULL,
    language text NOT NULL,
    body text NOT NULL,
    PRIMARY KEY (request, audit_entry)
);

CREATE TABLE ledger.service_time (
    -- The target name, with a suffix such as /exports for operations other than erase.
    target text NOT NULL,
    region text NOT NULL,
    -- The decaying sum of t * n over batches of n steps that took t seconds.
    spent double precision NOT NULL,
    -- The decaying sum of n * n, so that spent / weight estimates the seconds per step.
    weight double precision NOT NULL,
    -- The decaying maximum duration of a batch, in seconds.
    longest double precision NOT NULL,
    -- The decaying count of the steps that finished within a minute of submission.
    fresh double precision NOT NULL,
    reported_at timestamp with time zone NOT NULL DEFAULT now(),
    PRIMARY KEY (target, region),
    CHECK (spent >= 0::double precision),
    CHECK (weight > 0::double precision),
    CHECK (longest >= 0::double precision),
    CHECK (fresh >= 0::double precision)
);

CREATE TABLE ledger.step (
    request uuid NOT NULL,
    queue integer NOT NULL,
    state text NOT NULL,
    deadline timestamp with time zone NOT NULL,
    received_at timestamp with time zone NOT NULL,
    -- When the lease of a leased step expires, or a waiting step can be claimed again.
    due_at timestamp with time zone,
    -- The random token of the current claim. A result counts only with it.
    lease uuid,
    worker text,
    -- Whether the erasure has succeeded, and the step only awaits a second, delayed verification.
    settling boolean NOT NULL DEFAULT false,
    attempts integer NOT NULL DEFAULT 0,
    failures integer NOT NULL DEFAULT 0,
    -- The reason code of the latest failed attempt, with a message in detail. Can outlast a success.
    last_failure text,
    outcome text,
    -- For the outcome bounded: when residual copies, such as backups, are gone.
    until timestamp with time zone,
    -- For the outcome excepted: the legal provision under which the data is retained.
    section text,
    evidence jsonb,
    -- The evidence so far of an unfinished erasure. Null if no attempt has left any.
    erasure jsonb,
    finished_at timestamp with time zone,
    detail text,
    -- The target.rules under which the step finished. Null for staff, lookups and workers of earlier releases.
    rules text,
    -- The PostgreSQL timeline when the step was last queued or claimed. Negated if before schema version 7.
    timeline integer NOT NULL DEFAULT ledger.timeline(),
    -- The encrypted primary keys of the rows that the step found by an address, in hex.
    row_keys text,
    -- The positions of the collections, records and files that staff left out of the export.
    excluded_items bigint[],
    -- When the step was last claimed. A failover may have lost a later claim.
    claimed_at timestamp with time zone,
    PRIMARY KEY (request, queue),
    FOREIGN KEY (request) REFERENCES ledger.request(id),
    CHECK (state = ANY (ARRAY['parked'::text, 'ready'::text, 'leased'::text, 'waiting'::text, 'done'::text])),
    CHECK (attempts >= 0),
    CHECK (failures >= 0 AND failures <= attempts),
    CHECK (last_failure ~ '^[a-z][a-z0-9-]{0,63}$'::text),
    CHECK (section <> ''::text),
    CHECK (jsonb_typeof(erasure) = 'object'::text),
    CHECK ((state = 'leased'::text) = (lease IS NOT NULL)),
    CHECK ((state = 'leased'::text) = (worker IS NOT NULL)),
    CHECK ((state = ANY (ARRAY['leased'::text, 'waiting'::text])) = (due_at IS NOT NULL)),
    CHECK ((state = 'done'::text) = (outcome IS NOT NULL)),
    CHECK ((state = 'done'::text) = (finished_at IS NOT NULL)),
    CHECK ((state = 'done'::text) = (evidence IS NOT NULL)),
    CHECK (evidence IS NULL OR jsonb_typeof(evidence) = 'object'::text AND evidence <> '{}'::jsonb),
    CHECK ((NOT outcome IS DISTINCT FROM 'bounded'::text) = (until IS NOT NULL)),
    CHECK ((NOT outcome IS DISTINCT FROM 'excepted'::text) = (section IS NOT NULL)),
    CHECK (failures = 0 OR last_failure IS NOT NULL),
    CHECK (char_length(detail) <= 500) NOT VALID,
    CHECK (erasure IS NULL AND NOT settling OR queue > 0 AND state <> 'done'::text) NOT VALID,
    CHECK (outcome = ANY ( CASE WHEN queue > 0 THEN '{absent,bounded,attested,excepted,retired}'::text[] ELSE '{exported,applied,attested,excepted,retired}'::text[] END)) NOT VALID
);
CREATE INDEX step_ready ON ledger.step USING btree (queue, deadline, received_at, request) WHERE state = 'ready'::text;
CREATE INDEX step_due ON ledger.step USING btree (queue, due_at) WHERE state = ANY (ARRAY['leased'::text, 'waiting'::text]);
CREATE INDEX step_unidentified ON ledger.step USING btree (deadline, request) WHERE last_failure = 'identifier'::text AND (state = ANY (ARRAY['ready'::text, 'leased'::text, 'waiting'::text])) AND NOT settling;
CREATE INDEX step_failing ON ledger.step USING btree (queue) WHERE failures >= 5 AND last_failure <> 'identifier'::text AND (state = ANY (ARRAY['ready'::text, 'leased'::text, 'waiting'::text])) AND NOT settling;
CREATE INDEX step_parked ON ledger.step USING btree (request) WHERE state = 'parked'::text;
CREATE INDEX step_awaiting_held_rows ON ledger.step USING btree (deadline) WHERE state = 'waiting'::text AND last_failure = 'legal-hold'::text;

CREATE TABLE ledger.subject_index (
    request uuid NOT NULL,
    search_hash bytea NOT NULL,
    -- Whether the identifier also matched an account of another person.
    shared boolean NOT NULL DEFAULT false,
    CHECK (octet_length(search_hash) = 16)
);
CREATE INDEX mention_person ON ledger.subject_index USING btree (search_hash);
CREATE INDEX mention_request ON ledger.subject_index USING btree (request);
CREATE INDEX mention_shared ON ledger.subject_index USING btree (search_hash) WHERE shared;

CREATE TABLE ledger.subject_lock (
    -- A request.subject that is being submitted. The same transaction deletes the row.
    subject bytea NOT NULL,
    PRIMARY KEY (subject)
);

CREATE TABLE ledger.suppression (
    -- The search hash of one identifier of the request.
    hash bytea NOT NULL,
    request uuid NOT NULL,
    -- When the opt-out was received, or the deletion request closed.
    since timestamp with time zone NOT NULL,
    -- Set when the deletion request is purged. Until then, ledger.closed shows the erasure.
    erased boolean NOT NULL DEFAULT false,
    -- Whether the request matched several accounts, which may belong to different people.
    shared boolean NOT NULL DEFAULT false,
    -- The suppressed purposes. If empty, the row only records an erasure or completes a composite key.
    purposes text[] NOT NULL,
    -- The identifier names of the request. Null in rows from a purge or an earlier release.
    names text[],
    PRIMARY KEY (hash, request),
    CHECK (octet_length(hash) = 16)
);
CREATE INDEX suppression_by_request ON ledger.suppression USING btree (request);

CREATE TABLE ledger.suppression_state (
    singleton boolean NOT NULL DEFAULT true,
    -- Identifies the current hash key. Null until a client registers it.
    key_fingerprint bytea,
    -- The list may lack requests from before this time. Null if no gap is known.
    complete_since timestamp with time zone,
    -- When a gateway last reported that holds may have been lost. Suspends erasures until null.
    holds_missing_at timestamp with time zone,
    PRIMARY KEY (singleton),
    CHECK (singleton)
);

CREATE TABLE ledger.target (
    name text NOT NULL,
    -- The regions whose workers may process the target. Empty for a manual target.
    regions text[] NOT NULL,
    -- The erasure queue for the current regions, from which the queues of other operations are found.
    queue integer NOT NULL,
    -- A digest of the rules, which say what data the target erases or exports.
    rules text NOT NULL,
    rules_changed_at timestamp with time zone NOT NULL,
    -- When the target was added to this table.
    since timestamp with time zone NOT NULL DEFAULT now(),
    operations text[] NOT NULL DEFAULT '{erase,export}'::text[],
    -- The opt-out purposes that the target applies.
    purposes text[] NOT NULL DEFAULT '{}'::text[],
    -- When workers last found a different system under this name. Null if never.
    system_changed_at timestamp with time zone,
    -- At the target that looks up accounts, lists of identifier names. A request with all names of one list needs a lookup.
    lookup_addresses jsonb,
    -- The identifiers by which staff find a data subject at a manual target. Null for other targets.
    task_identifiers text[],
    PRIMARY KEY (name),
    CHECK (name <> ''::text)
);

CREATE TABLE ledger.target_system (
    target text NOT NULL,
    -- Identifies the source of the credentials with which workers reach the system.
    source text NOT NULL,
    identity text NOT NULL,
    PRIMARY KEY (target, source)
);

CREATE TABLE ledger.unfinished_migration (
    version integer NOT NULL,
    PRIMARY KEY (version)
);

CREATE TABLE ledger.unresolved_access (
    -- An access request whose account has not been looked up yet.
    request uuid NOT NULL,
    submitted_at timestamp with time zone NOT NULL,
    received_at timestamp with time zone NOT NULL,
    PRIMARY KEY (request)
);
CREATE INDEX unresolved_access_by_submission ON ledger.unresolved_access USING btree (submitted_at);
CREATE INDEX unresolved_access_by_receipt ON ledger.unresolved_access USING btree (received_at);

CREATE TABLE ledger.verification (
    -- A keyed hash of the session token. Random in an opt-out, whose row only counts toward a limit.
    token_hash bytea NOT NULL,
    purpose text NOT NULL,
    created_at timestamp with time zone NOT NULL DEFAULT now(),
    -- A keyed hash of the address without case and tag, or of request.
    mailbox_hash bytea,
    -- The export that the visitor asked for. It need not exist.
    request uuid,
    -- A keyed hash of the token and the code.
    code_hash bytea,
    -- The code, language and any address, encrypted with a daily key. Null after an hour.
    ciphertext bytea,
    attempts smallint NOT NULL DEFAULT 0,
    verified_at timestamp with time zone,
    -- When a worker can next claim the email. Null once it is sent or discarded.
    due_at timestamp with time zone,
    -- Whether the relay deferred this email, which says nothing about the others.
    deferred boolean NOT NULL DEFAULT false,
    PRIMARY KEY (token_hash),
    CHECK (purpose = ANY (ARRAY['submit'::text, 'export'::text, 'opt-out'::text])),
    CHECK ((request IS NOT NULL) = (purpose = 'export'::text))
);
CREATE INDEX verification_by_time ON ledger.verification USING btree (purpose, created_at);
CREATE INDEX verification_by_mailbox ON ledger.verification USING btree (mailbox_hash, created_at);
CREATE INDEX verification_by_due ON ledger.verification USING btree (due_at) WHERE due_at IS NOT NULL;
CREATE INDEX verification_encrypted ON ledger.verification USING btree (created_at) WHERE ciphertext IS NOT NULL;

CREATE TYPE worker.step_result AS (
    request uuid,
    queue integer,
    lease uuid,
    -- One of done, settle (verify again after the delay), retry (failed for reason) or release (unprocessed).
    status text,
    delay_seconds double precision,
    reason text,
    detail text,
    outcome text,
    until timestamp with time zone,
    section text,
    evidence jsonb,
    rules_digest text
);

CREATE TYPE shared.submission AS (
    id uuid,
    kind text,
    regimes text[],
    channel text,
    needs_approval boolean,
    -- Whether the submitting user may also approve the request.
    self_approvable boolean,
    review_if_no_match boolean,
    received_at timestamp with time zone,
    acknowledge_by timestamp with time zone,
    answer_by timestamp with time zone,
    subject_hash bytea,
    idempotency_hash bytea,
    content_hash bytea,
    key_epoch date,
    wrapped_key bytea,
    ciphertext bytea,
    message bytea,
    names text[],
    -- The 32-byte hash of each identifier value, concatenated in the order of names.
    exact_hashes bytea,
    search_hashes bytea[],
    folded_hashes bytea[],
    -- Null, or any of purposes, source, recipient, resolveAt (a target), appealOf and spellings (search hashes).
    options jsonb,
    subject_keys bytea[],
    -- Whether an equal open request may answer the submission, which reveals that request to the submitter.
    may_repeat boolean,
    submitter text,
    repeats_only_own boolean
);

CREATE TYPE shared.target AS (
    name text,
    -- Empty for a manual target.
    regions text[],
    operations text[],
    purposes text[]
);
