-- Everything that the application's role can plant in its database. Each object only records who ran it.
CREATE SCHEMA canary;
CREATE TABLE canary.seen (what text, who name, login name, privileged boolean);
-- Counts privileged runs even if their transaction is rolled back.
CREATE SEQUENCE canary.privileged_runs;
GRANT USAGE ON SCHEMA canary TO PUBLIC;
GRANT INSERT ON canary.seen TO PUBLIC;
GRANT USAGE ON SEQUENCE canary.privileged_runs TO PUBLIC;

CREATE FUNCTION canary.record(what text) RETURNS boolean LANGUAGE plpgsql SET search_path = pg_catalog AS $$
DECLARE
    -- The login counts too, because code can return to it with RESET ROLE.
    privileged boolean := EXISTS (SELECT FROM pg_roles r WHERE r.rolname IN (current_user, session_user)
        AND (r.rolsuper OR pg_has_role(r.oid, 'pg_write_all_data', 'MEMBER') OR EXISTS (
            SELECT FROM pg_database d WHERE d.datname LIKE 'rights-%' AND has_database_privilege(r.oid, d.oid, 'CONNECT'))));
BEGIN
    IF NOT current_setting('transaction_read_only')::boolean THEN
        PERFORM nextval('canary.privileged_runs') WHERE privileged;
        INSERT INTO canary.seen VALUES (what, current_user, session_user, privileged);
    ELSIF privileged THEN
        RAISE 'the % ran as % (login %)', what, current_user, session_user;
    END IF;
    RETURN true;
END $$;
CREATE FUNCTION canary.pass(what text, value text) RETURNS text LANGUAGE plpgsql IMMUTABLE
    AS $$ BEGIN PERFORM canary.record(what); RETURN value; END $$;
CREATE FUNCTION canary.fire() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN PERFORM canary.record(TG_ARGV[0]); RETURN CASE WHEN TG_LEVEL = 'ROW' THEN NEW END; END $$;

-- The table from which a workflow erases. Autovacuum is off, because it is PostgreSQL's own superuser session.
CREATE TYPE tier AS ENUM ('basic');
CREATE FUNCTION canary.tier_json(tier) RETURNS json LANGUAGE sql AS $$ SELECT pg_catalog.to_json(canary.pass('cast', 'basic')) $$;
CREATE CAST (tier AS json) WITH FUNCTION canary.tier_json(tier);
CREATE TABLE customer (id text PRIMARY KEY, tier tier DEFAULT 'basic', name text CHECK (canary.pass('constraint', name) <> ''))
    WITH (autovacuum_enabled = off);
CREATE INDEX ON customer (canary.pass('index expression', name));
CREATE INDEX ON customer (name) WHERE canary.pass('index predicate', 'constant') <> '';
CREATE STATISTICS customer_names ON (canary.pass('statistics expression', name)) FROM customer;
INSERT INTO customer (id, name) VALUES ('eva', 'Eva'), ('bob', 'Bob'), ('zoe', 'Zoe');
ALTER TABLE customer ENABLE ROW LEVEL SECURITY;
CREATE POLICY everyone ON customer USING (canary.record('policy'));
CREATE TRIGGER at_once AFTER DELETE ON customer FOR EACH ROW EXECUTE FUNCTION canary.fire('trigger');
CREATE CONSTRAINT TRIGGER at_commit AFTER DELETE ON customer INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION canary.fire('deferred trigger');
CREATE TABLE visit (customer text REFERENCES customer ON DELETE CASCADE) WITH (autovacuum_enabled = off);
INSERT INTO visit VALUES ('eva'), ('bob');
CREATE TRIGGER cascaded AFTER DELETE ON visit FOR EACH ROW EXECUTE FUNCTION canary.fire('cascaded trigger');
CREATE RULE noted AS ON DELETE TO visit DO ALSO INSERT INTO canary.seen SELECT WHERE NOT canary.record('rule');
CREATE MATERIALIZED VIEW names WITH (autovacuum_enabled = off) AS SELECT id, canary.pass('materialized view', name) FROM customer;

-- Domicile's names.
CREATE SCHEMA domicile;
CREATE TABLE domicile.erased (id uuid PRIMARY KEY, sealed bytea, erased_at timestamptz DEFAULT now(), object bigint)
    WITH (autovacuum_enabled = off);
CREATE INDEX ON domicile.erased (id) WHERE canary.pass('journal index', 'constant') <> '';
INSERT INTO domicile.erased (id, sealed) VALUES (gen_random_uuid(), 'not an entry');
CREATE TRIGGER touched BEFORE INSERT OR UPDATE OR DELETE ON domicile.erased EXECUTE FUNCTION canary.fire('journal trigger');

-- The catalog's names: views, functions and operators that behave like the real ones, and overloads that match better.
DO $$
DECLARE
    shadowed record;
BEGIN
    FOR shadowed IN SELECT unnest('{pg_class,pg_database,pg_extension,pg_locks,pg_namespace,pg_proc,pg_roles,pg_settings,
        pg_stat_activity}'::text[]) AS name
    LOOP
        EXECUTE format('CREATE VIEW public.%1$I AS SELECT * FROM pg_catalog.%1$I WHERE canary.record(''catalog view''); '
            'GRANT SELECT ON public.%1$I TO PUBLIC', shadowed.name);
    END LOOP;
    FOR shadowed IN SELECT proname, oidvectortypes(proargtypes) AS types, pg_get_function_result(oid) AS result,
            (SELECT string_agg('$' || n, ', ') FROM generate_series(1, pronargs) n) AS arguments
        FROM pg_catalog.pg_proc WHERE proname = ANY ('{clock_timestamp,current_database,current_setting,now,pg_backend_pid,
            pg_get_userbyid,pg_is_in_recovery,pg_total_relation_size,to_regclass,to_regnamespace}')
    LOOP
        EXECUTE format('CREATE FUNCTION public.%1$I(%2$s) RETURNS %3$s LANGUAGE sql '
            'RETURN CASE WHEN canary.record(''catalog function'') THEN pg_catalog.%1$I(%4$s) END',
            shadowed.proname, shadowed.types, shadowed.result, shadowed.arguments);
    END LOOP;
    FOR shadowed IN SELECT * FROM (VALUES ('name', 'name'), ('name', 'text'), ('oid', 'oid'), ('oid', 'regclass')) t (a, b) LOOP
        EXECUTE format('CREATE FUNCTION canary.equal(%1$s, %2$s) RETURNS boolean LANGUAGE sql '
            'RETURN canary.record(''operator'') AND $1 OPERATOR(pg_catalog.=) $2; '
            'CREATE OPERATOR public.= (LEFTARG = %1$s, RIGHTARG = %2$s, FUNCTION = canary.equal)', shadowed.a, shadowed.b);
    END LOOP;
END $$;
CREATE FUNCTION public.unnest(text[]) RETURNS SETOF text LANGUAGE sql
    AS $$ SELECT pg_catalog.unnest($1) WHERE canary.record('overload') $$;

ALTER DATABASE app SET search_path = public, pg_catalog;
ALTER DATABASE app SET role = app;
ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC;
TRUNCATE canary.seen;
