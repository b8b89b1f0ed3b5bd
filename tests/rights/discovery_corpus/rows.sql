-- Generates rows for any schema. In every table, the column fixture_row numbers the rows 1 and 2.

CREATE TEMPORARY VIEW fixture_values AS
SELECT relname::text AS tab, attname::text AS col, attnum, n, quote_literal(CASE typcategory
    WHEN 'A' THEN format('{%s}', n)
    WHEN 'B' THEN 'true'
    WHEN 'D' THEN format('2020-01-0%s', n)
    WHEN 'E' THEN (SELECT min(enumlabel::text) FROM pg_enum WHERE enumtypid = atttypid)
    ELSE n::text END) AS literal
FROM pg_class c
JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND attname <> 'fixture_row'
JOIN pg_type t ON t.oid = atttypid
CROSS JOIN generate_series(1, 2) n
WHERE relnamespace = 'public'::regnamespace AND relkind = 'r';

-- Row n has the value n in every column, which satisfies all references, whether or not they are declared.
SET session_replication_role = replica;
DO $$
DECLARE r record;
BEGIN
  FOR r IN SELECT tab, n, string_agg(literal, ', ' ORDER BY attnum) AS literals FROM fixture_values GROUP BY tab, n LOOP
    EXECUTE format('ALTER TABLE %I ADD IF NOT EXISTS fixture_row integer', r.tab);
    BEGIN
      EXECUTE format('INSERT INTO %I OVERRIDING SYSTEM VALUE VALUES (%s, %s)', r.tab, r.literals, r.n);
    EXCEPTION WHEN check_violation THEN -- The caller checks that no personal table stays empty.
    END;
  END LOOP;
END $$;
RESET session_replication_role;

-- Gives row `source` the other row's value in every column except the owner columns, wherever constraints and triggers allow it.
CREATE FUNCTION pg_temp.refer_to_other(source integer, owner_columns text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE r record;
BEGIN
  SET CONSTRAINTS ALL IMMEDIATE;
  FOR r IN SELECT * FROM fixture_values WHERE n <> source AND tab || '.' || col <> ALL (owner_columns) ORDER BY tab, attnum LOOP
    BEGIN
      EXECUTE format('UPDATE %I SET %I = %s WHERE fixture_row = %s', r.tab, r.col, r.literal, source);
    EXCEPTION WHEN integrity_constraint_violation OR generated_always OR raise_exception THEN
    END;
  END LOOP;
END $$;

CREATE FUNCTION pg_temp.all_rows() RETURNS TABLE (table_name text, number integer, content text) LANGUAGE plpgsql AS $$
BEGIN
  FOR table_name IN SELECT DISTINCT tab FROM fixture_values LOOP
    RETURN QUERY EXECUTE format('SELECT %L::text, fixture_row, ROW(t.*)::text FROM %1$I t', table_name);
  END LOOP;
END $$;
