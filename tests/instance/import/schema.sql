-- A source with the objects that a plain dump and restore gets wrong. Runs as the superuser.
CREATE ROLE migrator;
CREATE ROLE "Read Only";
GRANT migrator TO importer;
GRANT "Read Only" TO app;
REVOKE ALL ON DATABASE legacy FROM PUBLIC;
GRANT CONNECT ON DATABASE legacy TO eraser;
ALTER DATABASE legacy SET timezone = 'America/New_York';
ALTER DATABASE legacy SET synchronous_commit = off;
ALTER DATABASE legacy SET shop.edition = 'it''s new';
ALTER ROLE app CONNECTION LIMIT 70;
ALTER ROLE "Read Only" SET default_transaction_read_only = on;
ALTER ROLE app SET search_path = "$user", public, "Odd, Schema";
CREATE SCHEMA "Odd, Schema" AUTHORIZATION migrator;
GRANT USAGE ON SCHEMA "Odd, Schema" TO "Read Only";
CREATE EXTENSION citext SCHEMA "Odd, Schema";
GRANT CREATE ON SCHEMA public TO migrator;

SET ROLE migrator;
CREATE FUNCTION is_unprivileged() RETURNS bool LANGUAGE sql RETURN NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user);
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE DOMAIN amount AS money CHECK (VALUE >= 0::money);
CREATE TABLE customer (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, dropped int, tenant int, name text CHECK (is_unprivileged()),
    email "Odd, Schema".citext, mood mood, paid amount DEFAULT 1.5, at timestamptz DEFAULT now(), extra json DEFAULT '{"a": 0.1}',
    twice int GENERATED ALWAYS AS (tenant * 2) STORED);
ALTER TABLE customer DROP dropped;
INSERT INTO customer (tenant, name) VALUES (1, 'adams'), (1, 'Zeller'), (2, 'Baker');
ALTER TABLE customer ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON customer TO app USING (tenant = 1);
GRANT SELECT, INSERT, UPDATE (name) ON customer TO app;
CREATE TABLE "Odd, Schema"."Event Log" (id serial, day date, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
CREATE TABLE "Odd, Schema".rest PARTITION OF "Odd, Schema"."Event Log" DEFAULT;
INSERT INTO "Odd, Schema"."Event Log" (day) VALUES ('2026-01-01');
CREATE TABLE audit (line text);
ALTER TABLE audit REPLICA IDENTITY FULL;
REVOKE UPDATE, DELETE ON audit FROM migrator;
GRANT SELECT ON audit TO "Read Only" WITH GRANT OPTION;
CREATE MATERIALIZED VIEW days AS SELECT day FROM "Odd, Schema"."Event Log";
CREATE MATERIALIZED VIEW day_count AS SELECT count(*) FROM days;
GRANT SELECT ON day_count TO "Read Only";
CREATE SEQUENCE unused START 7;
CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int);
ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO "Read Only";
ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
CREATE FUNCTION secret() RETURNS int LANGUAGE sql SECURITY DEFINER RETURN 1;
COMMENT ON TABLE customer IS 'People';
RESET ROLE;

REVOKE CREATE ON SCHEMA public FROM migrator;
CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
ALTER FUNCTION on_ddl OWNER TO migrator;
CREATE EVENT TRIGGER watcher ON ddl_command_end EXECUTE FUNCTION on_ddl();
