CREATE TABLE ledger.content_scan (
    target text PRIMARY KEY,
    requested boolean NOT NULL DEFAULT false,
    started_at timestamptz,
    rules text,
    lease uuid,
    lease_until timestamptz,
    progress jsonb,
    checkpoint bytea,
    error text,
    finished_at timestamptz,
    result jsonb
);

CREATE TABLE ledger.scan_finding (
    target text NOT NULL REFERENCES ledger.content_scan ON DELETE CASCADE,
    kind text NOT NULL,
    table_name text NOT NULL,
    column_name text NOT NULL,
    row_count bigint NOT NULL,
    requests uuid[] NOT NULL,
    fingerprint bigint NOT NULL,
    row_keys bytea NOT NULL,
    dismissed_by text,
    PRIMARY KEY (target, kind, table_name, column_name)
);

CREATE TABLE ledger.data_map (
    target text PRIMARY KEY REFERENCES ledger.target ON DELETE CASCADE,
    tables jsonb NOT NULL
);
