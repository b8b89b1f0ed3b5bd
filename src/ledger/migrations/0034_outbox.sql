-- The outbox of the letters that workers send to data subjects by email.

-- The address to which the request's letters are sent, in the format of `sealed` and under the same key. Null if staff send them.
ALTER TABLE ledger.request ADD COLUMN recipient bytea;
-- Whether the final response is in the outbox, which then decides whether staff have a task.
ALTER TABLE ledger.contact ADD COLUMN mailed boolean NOT NULL DEFAULT false;

-- One row per letter, without its address or text. Rows are kept as long as their request.
CREATE TABLE ledger.notice (
    request uuid NOT NULL,
    -- `answer` also stands for a denial notice.
    letter text NOT NULL CHECK (letter IN ('receipt', 'extension', 'answer')),
    state text NOT NULL DEFAULT 'queued' CHECK (state IN ('queued', 'accepted', 'failed', 'canceled')),
    queued_at timestamptz NOT NULL DEFAULT now(),
    -- When the data subject must have the letter.
    deadline timestamptz NOT NULL,
    -- When a worker can next claim the letter.
    due_at timestamptz NOT NULL DEFAULT now(),
    attempts integer NOT NULL DEFAULT 0,
    -- A reason code and an SMTP reply code. The text of a reply is not stored, because it quotes the recipient.
    failure text CHECK (failure ~ '^[a-z-]{1,32}$'),
    reply_code smallint CHECK (reply_code BETWEEN 200 AND 599),
    accepted_at timestamptz,
    -- The extension that takes effect when the relay accepts its notice.
    extended_to timestamptz,
    extension_reason text CHECK (extension_reason ~ '^[a-z][a-z0-9-]{0,63}$'),
    PRIMARY KEY (request, letter),
    CHECK (num_nonnulls(extended_to, extension_reason) = CASE letter WHEN 'extension' THEN 2 ELSE 0 END)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000,
    autovacuum_vacuum_cost_delay = 10, autovacuum_vacuum_cost_limit = 200
);
CREATE INDEX notice_by_due ON ledger.notice (due_at) WHERE state = 'queued';
CREATE INDEX notice_unsent ON ledger.notice ((letter = 'answer'), deadline, request) WHERE state IN ('queued', 'failed');
