-- The kinds of request, and what each needs. No other file lists kinds.

-- Returns the properties of each kind. A test compares them with PrivacyRequestKind.
--   operation  what a step does for such a request
--   manual     whether staff carry out the request if no target can
CREATE OR REPLACE FUNCTION ledger.request_kinds() RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT '{"deletion":   {"operation": "erase",   "manual": false},
             "access":     {"operation": "export",  "manual": false},
             "correction": {"operation": "correct", "manual": true},
             "opt-out":    {"operation": "opt-out", "manual": true}}'::jsonb
$$;

-- Returns the operation of the steps that carry out a kind of request. Has no SET clause, so that it can be inlined.
CREATE OR REPLACE FUNCTION ledger.operation_of(kind text) RETURNS text IMMUTABLE RETURN ledger.request_kinds() -> kind ->> 'operation';

-- Returns whether staff carry out this kind of request if no target can. Has no SET clause, so that it can be inlined.
CREATE OR REPLACE FUNCTION ledger.is_manual_kind(kind text) RETURNS boolean IMMUTABLE RETURN (ledger.request_kinds() -> kind -> 'manual')::boolean;

-- Returns the purposes of an opt-out, or null for other kinds. `stored` is the request's column `purposes`. It is null
-- in opt-outs from earlier releases, which cover sale and advertising.
CREATE OR REPLACE FUNCTION ledger.purposes_of(kind text, stored text[]) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE kind WHEN 'opt-out' THEN coalesce(stored, '{sale,advertising}') END;
END
$$;

-- Returns whether a request needs a step at a target with these operations and purposes.
CREATE OR REPLACE FUNCTION ledger.needs_step(r ledger.request, operations text[], purposes text[]) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ledger.operation_of(r.kind) = ANY (operations)
        AND (r.kind <> 'opt-out' OR purposes && ledger.purposes_of(r.kind, r.purposes));
END
$$;

-- Returns whether steps can carry out a request; if not, it needs review by staff. Always true for deletion and access.
-- An opt-out or correction needs a pending step or a target that handles it, and a correction also needs its values.
CREATE OR REPLACE FUNCTION ledger.is_executable(r ledger.request) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT ledger.is_manual_kind(r.kind) OR (r.kind = 'opt-out' OR r.correction IS NOT NULL)
        AND (ledger.has_pending_step(r.id, ledger.operation_of(r.kind)) OR ledger.required_targets(r.id) <> '{}');
END
$$;

-- Returns the part of a request that is left to staff, or null if there is none:
--   {"targets": [...]}   for a correction, the automated targets (those with regions) that take no corrections
--   {"purposes": [...]}  for an opt-out, the purposes that none of its steps applies
CREATE OR REPLACE FUNCTION ledger.manual_work(r ledger.request) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    IF r.kind = 'correction' THEN
        RETURN (SELECT jsonb_build_object('targets', array_agg(t.name ORDER BY t.name)) FROM ledger.target t
                WHERE t.regions <> '{}' AND 'correct' <> ALL (t.operations) HAVING count(*) > 0);
    END IF;
    RETURN (
        SELECT jsonb_build_object('purposes', array_agg(purpose)) FROM unnest(ledger.purposes_of(r.kind, r.purposes)) purpose
        WHERE purpose <> ALL (ARRAY(
            -- Until the targets are published, assume that a step applies all of the request's purposes.
            SELECT unnest(CASE WHEN EXISTS (SELECT FROM ledger.target)
                               THEN (SELECT t.purposes FROM ledger.target t WHERE t.name = q.target AND ledger.is_step_current(s, t))
                               ELSE r.purposes END)
            FROM ledger.step s JOIN ledger.queue q ON q.id = ANY (ARRAY[s.queue])
            -- Only retired steps have a `reason`. They count only if it is `unresolved`: no account was found.
            WHERE s.request = r.id AND q.operation = 'opt-out' AND coalesce(s.evidence ->> 'reason', 'unresolved') = 'unresolved'))
        HAVING count(*) > 0);
END
$$;
