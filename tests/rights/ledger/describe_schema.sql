-- Prints src/ledger/schema.sql. Unlike pg_dump, it keeps each table with its constraints and indexes.
SELECT E'-- The current tables and types of the ledger. Generated from migrations/; see docs/dev/ledger.md.\n' || string_agg(concat(
    format(CASE c.relkind WHEN 'r' THEN E'\nCREATE TABLE %s (\n    ' ELSE E'\nCREATE TYPE %s AS (\n    ' END, c.oid::regclass),
    array_to_string(
        ARRAY(SELECT concat_ws(' ', concat('-- ' || col_description(c.oid, a.attnum) || E'\n    ', a.attname),
                  format_type(a.atttypid, a.atttypmod), CASE WHEN a.attnotnull THEN 'NOT NULL' END,
                  CASE WHEN a.attidentity <> '' THEN 'GENERATED ALWAYS AS IDENTITY'
                       WHEN a.attgenerated <> '' THEN format('GENERATED ALWAYS AS (%s) STORED', pg_get_expr(d.adbin, d.adrelid))
                       ELSE 'DEFAULT ' || pg_get_expr(d.adbin, d.adrelid) END)
              FROM pg_attribute a LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
              WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum)
        || ARRAY(SELECT regexp_replace(pg_get_constraintdef(k.oid, true), '\s+', ' ', 'g') FROM pg_constraint k
                 WHERE k.conrelid = c.oid AND k.contype <> 'n' ORDER BY k.contype DESC, k.oid), E',\n    '),
    E'\n);\n',
    (SELECT string_agg(pg_get_indexdef(i.indexrelid, 0, true) || E';\n', '' ORDER BY i.indexrelid)
     FROM pg_index i WHERE i.indrelid = c.oid AND NOT i.indisprimary),
    (SELECT string_agg(pg_get_triggerdef(t.oid) || E';\n', '') FROM pg_trigger t WHERE t.tgrelid = c.oid AND NOT t.tgisinternal)),
    '' ORDER BY c.relkind DESC, c.relname)
FROM pg_class c WHERE c.relkind IN ('r', 'c') AND pg_get_userbyid(c.relowner) LIKE 'rights-%'
