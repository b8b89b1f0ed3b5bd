-- Moves each function that clients can call to the schema SCHEMA__ungated, and puts a gate function
-- in its place. See gate.rs. Renaming would break the bodies that qualify a parameter with the
-- function's name.
--
-- A gate function first calls shared.version, which locks ledger.schema_version until the client's
-- transaction ends, and waits while a migration holds that lock. It then reads the version again,
-- with a snapshot from after the wait, and calls the function that belongs to that version. It runs
-- with the caller's privileges.
--
-- A submission has fixed the shape of shared.submission before it waits in its WHERE clause, and would be rejected if
-- the migration extends that type. Only its clause calls staff.use_hash_key, whose gate therefore raises an error that
-- clients retry.
DO $$
DECLARE
    installed integer := (shared.version()).version;
    f record;
    grantee regrole;
BEGIN
    -- An earlier attempt has installed the gate.
    IF EXISTS (SELECT FROM pg_proc WHERE prosrc ~ '__ungated' AND pg_get_userbyid(proowner) = current_user) THEN
        RETURN;
    END IF;
    -- After a rollback, an earlier release may have replaced the gate functions of a failed attempt.
    FOR f IN SELECT nspname FROM pg_namespace WHERE nspname ~ '__ungated$' AND pg_get_userbyid(nspowner) = current_user LOOP
        EXECUTE format('DROP SCHEMA %I CASCADE', f.nspname);
    END LOOP;
    FOR f IN
        SELECT p.oid::regprocedure::text AS signature, n.nspname AS schema, n.nspname || '__ungated' AS moved_to, p.proname AS name,
               p.proacl AS grants, pg_get_function_arguments(p.oid) AS parameters, pg_get_function_result(p.oid) AS result,
               coalesce((SELECT string_agg('$' || i, ', ') FROM generate_series(1, p.pronargs) i), '') AS arguments,
               CASE WHEN p.proretset THEN 'RETURN QUERY SELECT * FROM'
                    WHEN p.prorettype = 'void'::regtype THEN 'PERFORM'
                    WHEN 'o' = ANY (p.proargmodes) THEN format('SELECT * INTO %s FROM', (
                        SELECT string_agg(quote_ident(a.name), ', ') FROM unnest(p.proargnames, p.proargmodes) a (name, mode) WHERE a.mode = 'o'))
                    ELSE 'RETURN' END AS command
        FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
        WHERE pg_get_userbyid(p.proowner) = current_user AND n.nspname <> 'ledger' AND p.oid <> 'shared.version'::regproc
    LOOP
        EXECUTE format('CREATE SCHEMA IF NOT EXISTS %1$I; ALTER FUNCTION %2$s SET SCHEMA %1$I', f.moved_to, f.signature);
        EXECUTE format(
            'CREATE FUNCTION %I.%I(%s) RETURNS %s LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS %L',
            f.schema, f.name, f.parameters, f.result,
            format('BEGIN
                        PERFORM shared.version();
                        IF (shared.version()).version = %1$s THEN %2$s %3$I.%5$I(%6$s); ELSE %7$s %2$s %4$I.%5$I(%6$s); END IF;
                    END', installed, f.command, f.moved_to, f.schema, f.name, f.arguments,
                   CASE f.name WHEN 'use_hash_key' THEN 'RAISE serialization_failure;' END));
        FOR grantee IN SELECT a.grantee FROM aclexplode(f.grants) a WHERE a.grantee <> 0 LOOP
            EXECUTE format('GRANT USAGE ON SCHEMA %1$I TO %3$s; GRANT EXECUTE ON FUNCTION %2$s TO %3$s', f.moved_to, f.signature, grantee);
        END LOOP;
    END LOOP;
END
$$
