-- The current tables and types of the ledger. Generated from migrations/; see docs/dev/ledger.md.

CREATE TABLE ledger.acceptance (
    target text NOT NULL,
    omission text NOT NULL,
    justification jsonb NOT NULL,
    PRIMARY KEY (target, omission),
    CHECK (jsonb_typeof(justification) = 'object'::text)
);

CREATE TABLE ledger.appeal (
    request uuid NOT NULL,
    original uuid NOT NULL,
    original_deciders text[] NOT NULL,
    PRIMARY KEY (request)
);
CREATE INDEX appeal_by_original ON ledger.appeal USING btree (original);

CREATE TABLE ledger.audit_entry (
    id bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
    transaction xid8 NOT NULL DEFAULT pg_current_xact_id(),
    at timestamp with time zone NOT NULL DEFAULT clock_timestamp(),
    request uuid,
    entry text,
    number bigint,
    digest bytea,
    hash bytea,
    signature jsonb,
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
    steps jsonb NOT NULL,
    decision jsonb,
    response_required boolean NOT NULL DEFAULT false,
    responded_at timestamp with time zone,
    purposes text[],
    source text,
    outcome_key bytea,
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
    id uuid NOT NULL,
    expires_at timestamp with time zone NOT NULL DEFAULT (now() + '4320:00:00'::interval),
    epoch date NOT NULL,
    wrapped_key bytea NOT NULL,
    wrapped_at timestamp with time zone NOT NULL,
    spellings bytea,
    notes bytea[],
    explanation bytea,
    PRIMARY KEY (id)
);
CREATE INDEX closed_case_by_epoch ON ledger.closed_case USING btree (epoch);
CREATE INDEX closed_case_by_expiry ON ledger.closed_case USING btree (expires_at);

CREATE TABLE ledger.contact (
    request uuid NOT NULL,
    due_at timestamp with time zone NOT NULL,
    expires_at timestamp with time zone NOT NULL,
    epoch date,
    wrapped_key bytea,
    ciphertext bytea,
    encrypted_at timestamp with time zone NOT NULL,
    rotate_at timestamp with time zone NOT NULL DEFAULT now(),
    mailed boolean NOT NULL DEFAULT false,
    PRIMARY KEY (request),
    CHECK (octet_length(wrapped_key) > 32),
    CHECK (octet_length(ciphertext) > 28),
    CHECK (num_nulls(epoch, wrapped_key, ciphertext) = ANY (ARRAY[0, 3]))
);
CREATE INDEX contact_by_due ON ledger.contact USING btree (due_at, request);
CREATE INDEX contact_by_rotation ON ledger.contact USING btree (rotate_at);
CREATE INDEX contact_by_epoch ON ledger.contact USING btree (epoch, expires_at);

CREATE TABLE ledger.erased (
    name text NOT NULL,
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
    file_hash bytea,
    PRIMARY KEY (request, queue, number),
    CHECK (queue < 0),
    CHECK (number >= 0),
    CHECK (octet_length(ciphertext) >= 29 AND octet_length(ciphertext) <= 300000)
);

CREATE TABLE ledger.finding (
    target text NOT NULL,
    region text NOT NULL,
    findings jsonb NOT NULL,
    scanned_at timestamp with time zone NOT NULL DEFAULT now(),
    PRIMARY KEY (target, region),
    CHECK (jsonb_typeof(findings) = 'array'::text)
);
CREATE TRIGGER changed AFTER INSERT OR DELETE OR UPDATE OF findings ON ledger.finding FOR EACH STATEMENT EXECUTE FUNCTION ledger.findings_changed();

CREATE TABLE ledger.identifier_name (
    name text NOT NULL,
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
    excluded_targets text[] NOT NULL,
    review_by date NOT NULL,
    placed_at timestamp with time zone NOT NULL DEFAULT now(),
    placed_by text NOT NULL,
    released_at timestamp with time zone,
    hashes bytea[] NOT NULL,
    key_fingerprint bytea NOT NULL,
    content bytea NOT NULL,
    epoch date,
    wrapped_key bytea,
    wrapped_at timestamp with time zone NOT NULL DEFAULT now(),
    spellings bytea,
    reference bytea,
    resolved_at timestamp with time zone,
    awaits_decision boolean,
    PRIMARY KEY (id),
    CHECK (basis = ANY (ARRAY['litigation'::text, 'law-enforcement'::text, 'regulatory'::text, 'other'::text])),
    CHECK (hashes <> '{}'::bytea[])
);
CREATE INDEX legal_hold_by_hash ON ledger.legal_hold USING gin (hashes) WITH (fastupdate=off);
CREATE INDEX legal_hold_by_key ON ledger.legal_hold USING btree (key_fingerprint) WHERE released_at IS NULL;
CREATE INDEX legal_hold_released ON ledger.legal_hold USING btree (released_at) WHERE released_at IS NOT NULL;
CREATE INDEX legal_hold_by_lookup ON ledger.legal_hold USING btree (resolved_at) WHERE spellings IS NOT NULL;
CREATE INDEX legal_hold_undecided ON ledger.legal_hold USING btree (released_at) WHERE awaits_decision;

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
    deadline timestamp with time zone NOT NULL,
    due_at timestamp with time zone NOT NULL DEFAULT now(),
    attempts integer NOT NULL DEFAULT 0,
    failure text,
    reply_code smallint,
    accepted_at timestamp with time zone,
    extended_to timestamp with time zone,
    extension_reason text,
    PRIMARY KEY (request, letter),
    CHECK (letter = ANY (ARRAY['receipt'::text, 'extension'::text, 'answer'::text])),
    CHECK (state = ANY (ARRAY['queued'::text, 'accepted'::text, 'failed'::text, 'canceled'::text])),
    CHECK (failure ~ '^[a-z-]{1,32}$'::text),
    CHECK (reply_code >= 200 AND reply_code <= 599),
    CHECK (extension_reason ~ '^[a-z][a-z0-9-]{0,63}$'::text),
    CHECK (num_nonnulls(extended_to, extension_reason) = CASE letter WHEN 'extension'::text THEN 2 ELSE 0 END)
);
CREATE INDEX notice_by_due ON ledger.notice USING btree (due_at) WHERE state = 'queued'::text;
CREATE INDEX notice_unsent ON ledger.notice USING btree ((letter = 'answer'::text), deadline, request) WHERE state = ANY (ARRAY['queued'::text, 'failed'::text]);

CREATE TABLE ledger.omission (
    target text NOT NULL,
    name text NOT NULL,
    detail text NOT NULL,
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
    received timestamp with time zone NOT NULL,
    kind text NOT NULL,
    regimes text[] NOT NULL,
    answer text,
    reason text,
    grounds text[],
    days integer,
    late boolean NOT NULL,
    n integer NOT NULL,
    answered timestamp with time zone,
    extended boolean,
    outcome_inputs jsonb,
    CHECK (n > 0)
);
CREATE INDEX tally_by_time ON ledger.purged_count USING brin (received);

CREATE TABLE ledger.queue (
    id integer NOT NULL GENERATED ALWAYS AS IDENTITY,
    target text NOT NULL,
    regions text[] NOT NULL,
    failure text,
    detail text,
    failure_expires_at timestamp with time zone,
    operation text NOT NULL DEFAULT 'erase'::text,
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

CREATE TABLE ledger.request (
    id uuid NOT NULL,
    kind text NOT NULL,
    regimes text[] NOT NULL,
    channel text NOT NULL,
    state text NOT NULL,
    received_at timestamp with time zone NOT NULL,
    submitted_at timestamp with time zone NOT NULL DEFAULT now(),
    acknowledge_by timestamp with time zone,
    answer_by timestamp with time zone NOT NULL,
    extended_to timestamp with time zone,
    extension_reason text,
    deadline timestamp with time zone NOT NULL GENERATED ALWAYS AS (COALESCE(extended_to, answer_by)) STORED,
    subject bytea NOT NULL,
    idempotency bytea,
    content bytea NOT NULL,
    epoch date NOT NULL,
    wrapped_key bytea NOT NULL,
    ciphertext bytea NOT NULL,
    names text[] NOT NULL,
    hashes bytea NOT NULL,
    review_if_no_match boolean,
    ready_at timestamp with time zone,
    blocked_by_omission boolean NOT NULL DEFAULT false,
    acknowledged_at timestamp with time zone,
    purposes text[],
    submitted_identifiers bytea,
    candidates bytea,
    selected_accounts integer[],
    folded_hashes bytea[],
    rewrapped_at timestamp with time zone,
    source text,
    assignee text,
    notes bytea[],
    last_note_hash bytea,
    correction bytea,
    correction_hash bytea,
    recipient bytea,
    confirmed_targets text[],
    contradicted boolean,
    resolver_changed boolean NOT NULL DEFAULT false,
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

CREATE TABLE ledger.response_tracking (
    enabled boolean NOT NULL DEFAULT true,
    PRIMARY KEY (enabled),
    CHECK (enabled)
);

CREATE TABLE ledger.revision (
    singleton boolean NOT NULL DEFAULT true,
    revision bigint NOT NULL,
    reported_at timestamp with time zone NOT NULL DEFAULT now(),
    coordinated boolean NOT NULL DEFAULT false,
    PRIMARY KEY (singleton),
    CHECK (singleton)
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
    target text NOT NULL,
    region text NOT NULL,
    spent double precision NOT NULL,
    weight double precision NOT NULL,
    longest double precision NOT NULL,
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
    due_at timestamp with time zone,
    lease uuid,
    worker text,
    settling boolean NOT NULL DEFAULT false,
    attempts integer NOT NULL DEFAULT 0,
    failures integer NOT NULL DEFAULT 0,
    last_failure text,
    outcome text,
    until timestamp with time zone,
    section text,
    evidence jsonb,
    erasure jsonb,
    finished_at timestamp with time zone,
    detail text,
    rules text,
    timeline integer NOT NULL DEFAULT ledger.timeline(),
    row_keys text,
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
    shared boolean NOT NULL DEFAULT false,
    CHECK (octet_length(search_hash) = 16)
);
CREATE INDEX mention_person ON ledger.subject_index USING btree (search_hash);
CREATE INDEX mention_request ON ledger.subject_index USING btree (request);
CREATE INDEX mention_shared ON ledger.subject_index USING btree (search_hash) WHERE shared;

CREATE TABLE ledger.suppression (
    hash bytea NOT NULL,
    request uuid NOT NULL,
    since timestamp with time zone NOT NULL,
    erased boolean NOT NULL DEFAULT false,
    shared boolean NOT NULL DEFAULT false,
    purposes text[] NOT NULL,
    names text[],
    PRIMARY KEY (hash, request),
    CHECK (octet_length(hash) = 16)
);
CREATE INDEX suppression_by_request ON ledger.suppression USING btree (request);

CREATE TABLE ledger.suppression_state (
    singleton boolean NOT NULL DEFAULT true,
    key_fingerprint bytea,
    complete_since timestamp with time zone,
    holds_missing_at timestamp with time zone,
    PRIMARY KEY (singleton),
    CHECK (singleton)
);

CREATE TABLE ledger.target (
    name text NOT NULL,
    regions text[] NOT NULL,
    queue integer NOT NULL,
    rules text NOT NULL,
    rules_changed_at timestamp with time zone NOT NULL,
    since timestamp with time zone NOT NULL DEFAULT now(),
    rules_before_upgrade text,
    operations text[] NOT NULL DEFAULT '{erase,export}'::text[],
    purposes text[] NOT NULL DEFAULT '{}'::text[],
    system_changed_at timestamp with time zone,
    PRIMARY KEY (name),
    CHECK (name <> ''::text)
);

CREATE TABLE ledger.target_system (
    target text NOT NULL,
    source text NOT NULL,
    identity text NOT NULL,
    PRIMARY KEY (target, source)
);

CREATE TABLE ledger.unfinished_migration (
    version integer NOT NULL,
    PRIMARY KEY (version)
);

CREATE TYPE worker.step_result AS (
    request uuid,
    queue integer,
    lease uuid,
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
    exact_hashes bytea,
    search_hashes bytea[],
    folded_hashes bytea[],
    options jsonb
);

CREATE TYPE shared.target AS (
    name text,
    regions text[],
    operations text[],
    purposes text[]
);
