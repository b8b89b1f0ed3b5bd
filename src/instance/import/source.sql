-- The objects that an import keeps at its source. With them, an administrator can revert the import even if the store is gone.
CREATE SCHEMA domicile_import;
CREATE TABLE domicile_import.marker (id boolean PRIMARY KEY, value bigint NOT NULL);
CREATE TABLE domicile_import.state (slot name PRIMARY KEY, attempt bigint NOT NULL, reopen_sql text, completed_at timestamptz);

CREATE PROCEDURE domicile_import.fence() LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    privilege CONSTANT text := format('CONNECT ON DATABASE %I', current_database());
    reopen text := format('REVOKE %s FROM %I;', privilege, current_user);
    entry record;
BEGIN
    FOR entry IN SELECT coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') AS role, is_grantable
                 FROM pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba)))
                 WHERE datname = current_database() AND privilege_type = 'CONNECT' LOOP
        reopen := reopen || format('GRANT %s TO %s %s;', privilege, entry.role, CASE WHEN entry.is_grantable THEN 'WITH GRANT OPTION' END);
        EXECUTE format('REVOKE %s FROM %s CASCADE', privilege, entry.role);
    END LOOP;
    EXECUTE format('GRANT %s TO %I', privilege, current_user);
    UPDATE domicile_import.state SET reopen_sql = coalesce(reopen_sql, reopen);
END $$;

CREATE PROCEDURE domicile_import.reopen() LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE (SELECT coalesce(reopen_sql, 'SELECT') FROM domicile_import.state);
    UPDATE domicile_import.state SET reopen_sql = NULL;
END $$;

CREATE PROCEDURE domicile_import.unpublish() LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    own CONSTANT name := (SELECT slot FROM domicile_import.state);
BEGIN
    LOOP
        PERFORM pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = own AND active_pid IS NOT NULL;
        EXIT WHEN NOT FOUND;
        PERFORM pg_sleep(0.01);
    END LOOP;
    PERFORM pg_drop_replication_slot(own) FROM pg_replication_slots WHERE slot_name = own;
    DROP PUBLICATION IF EXISTS domicile_import;
END $$;

-- Requests, legal holds and the suppression list may refer to IDs that the store has issued, so the source must not issue them again.
CREATE PROCEDURE domicile_import.skip_ids(count bigint) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    s pg_sequence;
    last numeric;
    remaining numeric;
    wanted CONSTANT bigint := coalesce(count, 10000000);
    skipped bigint;
BEGIN
    IF count < 0 THEN
        RAISE 'skipped_ids must not be negative';
    END IF;
    FOR s IN SELECT q.* FROM pg_sequence q JOIN pg_class c ON c.oid = seqrelid WHERE NOT seqcycle AND relpersistence <> 't' LOOP
        BEGIN
            last := nextval(s.seqrelid);
            remaining := div(CASE WHEN s.seqincrement > 0 THEN s.seqmax ELSE s.seqmin END - last, s.seqincrement);
            skipped := CASE WHEN count < remaining THEN count ELSE least(wanted, div(remaining, 10)) END;
            PERFORM setval(s.seqrelid, (last + s.seqincrement::numeric * skipped)::bigint);
            -- The exception does not roll back setval.
            IF skipped < wanted THEN
                RAISE sequence_generator_limit_exceeded USING MESSAGE = format('sequence %s skipped only %s values', s.seqrelid::regclass, skipped);
            END IF;
        EXCEPTION WHEN insufficient_privilege OR sequence_generator_limit_exceeded THEN
            RAISE WARNING '%: advance it beyond the store''s last value before applications reconnect', SQLERRM;
        END;
    END LOOP;
END $$;

CREATE PROCEDURE domicile_import.cancel(force boolean = false, skipped_ids bigint = NULL)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
BEGIN
    -- The lock makes this wait for a fence that is about to commit.
    IF (SELECT reopen_sql IS NOT NULL FROM domicile_import.state FOR UPDATE) THEN
        IF NOT force THEN
            RAISE 'the cutover has started, so the store may accept writes'
                USING HINT = 'Stop or delete the store, and run CALL domicile_import.cancel(force => true). The source lacks the store''s commits.';
        END IF;
        CALL domicile_import.skip_ids(skipped_ids);
    END IF;
    -- The sessions of a lost primary would keep their locks until TCP times out.
    PERFORM pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE datname = current_database() AND application_name = 'domicile-import' AND pid <> pg_backend_pid();
    CALL domicile_import.reopen();
    CALL domicile_import.unpublish();
    DROP SCHEMA domicile_import CASCADE;
END $$;
