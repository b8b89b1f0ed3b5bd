-- The oracle for erasure on real schemas. It fills a schema from an answer key (see tests/corpus/discovery/README.md), and later finds the
-- markers that remain or are gone. Row n of an owned table belongs to subject n, whose marker is zqNNq.

CREATE TEMPORARY TABLE oracle_columns AS
SELECT relname::text AS tab, attname::text AS col, relname || '.' || attname AS path, attrelid, attnum, typname, typcategory,
  CASE WHEN typcategory = 'S' AND atttypmod > 0 THEN atttypmod - 4 ELSE 10000 END AS width,
  (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE (adrelid, adnum) = (attrelid, attnum)) AS default_value,
  (SELECT enumlabel FROM pg_enum WHERE enumtypid = atttypid ORDER BY enumsortorder LIMIT 1) AS first_label,
  EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND indisunique AND attnum = ANY (indkey)) AS in_key,
  EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND indisprimary AND indkey::text = attnum::text) AS is_key,
  -- From the answer key: a column has a template, or refers to the target column of row n + shift, or has neither.
  false AS owned, false AS is_subject, NULL::jsonb AS template, NULL::text AS target, 0 AS shift
FROM pg_class c JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND attgenerated = '' JOIN pg_type t ON t.oid = atttypid
WHERE relnamespace = 'public'::regnamespace AND relkind = 'r';
CREATE INDEX ON oracle_columns (path);

CREATE TEMPORARY TABLE oracle_foreign_keys AS
SELECT conname, s.tab, s.col, s.path, t.tab AS target_tab, t.col AS target_col, t.path AS target
FROM pg_constraint, unnest(conkey, confkey) k (source, target), oracle_columns s, oracle_columns t
WHERE contype = 'f' AND (s.attrelid, s.attnum, t.attrelid, t.attnum) = (conrelid, k.source, confrelid, k.target);

-- The rows as filled, with the subjects who own or share each, and the subjects to whose accounts it refers.
CREATE TEMPORARY TABLE oracle_rows (tab text, number int, content jsonb, holders int[], referents int[], PRIMARY KEY (tab, number));

-- JSON renders bytea in hexadecimal, hence the second pattern.
CREATE FUNCTION pg_temp.find_markers(content text) RETURNS SETOF int LANGUAGE sql AS $$
  SELECT DISTINCT array_to_string(m, '')::int FROM regexp_matches(lower(content), 'zq(\d\d)q|7a713(\d)3(\d)71', 'g') m
$$;

-- Only references within a table have a negative shift. They do not wrap around, so that no row is its own ancestor.
CREATE FUNCTION pg_temp.shift_row(n int, shift int) RETURNS int LANGUAGE sql AS $$ SELECT nullif((n + shift - 1) % 20 + 1, 0) $$;

-- A permutation of 1..20 without a fixed point. Subject n has the ID n, so a wrong join with that ID always hits another subject.
CREATE FUNCTION pg_temp.permute(seed text, n int) RETURNS int LANGUAGE sql AS $$
  SELECT i FROM generate_series(1, 20) i ORDER BY md5(seed || i) COLLATE "C" <= md5(seed || n), md5(seed || i) COLLATE "C" LIMIT 1
$$;

CREATE FUNCTION pg_temp.generate_cell(column_path text, n int) RETURNS text LANGUAGE plpgsql STRICT AS $$
DECLARE
  c oracle_columns := (SELECT o FROM oracle_columns o WHERE path = column_path);
  hash text := md5(column_path || ':' || n);
  marker text := 'zq' || to_char(n, 'FM00') || 'q';
  word text := CASE WHEN c.owned AND c.width >= 5 THEN marker ELSE chr(96 + n) END || left(hash, 6);
  template jsonb := CASE jsonb_typeof(c.template) WHEN 'array' THEN c.template -> (n - 1) ELSE c.template END;
  result text := template #>> '{}';
  m text[];
BEGIN
  IF c.path IS NULL THEN RAISE 'failed to fill: the key refers to the unknown column %', column_path; END IF;
  IF c.target IS NOT NULL THEN RETURN pg_temp.generate_cell(c.target, pg_temp.shift_row(n, c.shift)); END IF;
  IF template IS NOT NULL THEN
    FOR m IN SELECT regexp_matches(result, '(<([\w.]+)(?::(\d+))?>)', 'g') LOOP
      result := replace(result, m[1], CASE m[2]
        WHEN 'marker' THEN marker
        WHEN 'text' THEN word
        WHEN 'hex' THEN left(hash, coalesce(m[3]::int, 32))
        WHEN 'uuid' THEN hash::uuid::text
        ELSE pg_temp.generate_cell(m[2], coalesce(m[3]::int, n)) END);
    END LOOP;
    RETURN result;
  END IF;
  RETURN CASE
    WHEN c.typcategory = 'N' AND c.is_subject AND c.is_key THEN n::text
    WHEN c.typcategory = 'N' AND NOT c.in_key AND c.default_value ~ '^\d+$' THEN c.default_value
    WHEN c.typcategory = 'N' THEN pg_temp.permute(c.path, n)::text
    WHEN c.typcategory = 'B' THEN coalesce(c.default_value, 'false')
    WHEN c.typcategory = 'D' THEN format('2024-01-%s 12:00+00', pg_temp.permute(c.path, n))
    WHEN c.typcategory = 'E' THEN c.first_label::text
    WHEN c.typcategory = 'A' THEN format('{%s}', word)
    WHEN c.typname IN ('json', 'jsonb') THEN format('{"value": "%s"}', word)
    WHEN c.typname = 'uuid' THEN hash
    WHEN c.is_key THEN left(chr(96 + n) || hash, least(c.width, 32))
    ELSE left(word, c.width) END;
END $$;

CREATE FUNCTION pg_temp.load_key(key jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  links text[] := ARRAY(SELECT CASE WHEN link LIKE '%.%' THEN link ELSE tab || '.' || link END
    FROM jsonb_each_text(key -> 'owned') o (tab, link));
  targets jsonb := (SELECT jsonb_object_agg(source, target) FROM jsonb_each(key -> 'references') r (target, sources),
    jsonb_array_elements_text(sources) source);
  same text[] := links || ARRAY(SELECT jsonb_array_elements_text(key -> 'sameOwner'));
  wrong text;
BEGIN
  SELECT string_agg(name, ', ') INTO wrong FROM (
    SELECT unnest(same) UNION SELECT jsonb_object_keys(targets) UNION SELECT jsonb_object_keys(key -> 'values')
    UNION SELECT jsonb_array_elements_text(key -> 'shared') UNION SELECT jsonb_object_keys(key -> 'owned') UNION SELECT key ->> 'subject'
    EXCEPT SELECT unnest(ARRAY[tab, col, path]) FROM oracle_columns) unknown (name);
  IF wrong IS NOT NULL THEN RAISE 'failed to fill: the schema lacks %', wrong; END IF;

  UPDATE oracle_columns c SET is_subject = (tab = key ->> 'subject'), owned = (tab = key ->> 'subject' OR key -> 'owned' ? tab),
    template = key -> 'values' -> path;
  UPDATE oracle_columns c SET target = coalesce(
    targets ->> path, (SELECT min(f.target) FROM oracle_foreign_keys f WHERE f.path = c.path), nullif(targets ->> col, path))
  WHERE template IS NULL;
  UPDATE oracle_columns SET template = key -> 'values' -> col WHERE template IS NULL AND target IS NULL;
  -- One shift per table keeps the columns of a composite reference consistent.
  UPDATE oracle_columns c SET shift = CASE WHEN t.tab = c.tab THEN -1 WHEN c.owned OR t.owned THEN pg_temp.permute(c.tab, 20) ELSE 0 END
  FROM oracle_columns t WHERE t.path = c.target AND NOT same && ARRAY[c.path, c.col];

  SELECT string_agg(c.path, ', ') INTO wrong FROM oracle_columns c
  WHERE (c.path = ANY (links) OR key -> 'shared' ? c.path)
    AND NOT EXISTS (SELECT FROM oracle_columns t WHERE t.owned
      AND (t.path = c.target OR strpos(c.template::text, '<' || t.path || '>') > 0));
  IF wrong IS NOT NULL THEN RAISE 'failed to fill: % must refer to an owned table', wrong; END IF;
END $$;

CREATE FUNCTION pg_temp.check_foreign_keys() RETURNS void LANGUAGE plpgsql AS $$
DECLARE r record; violated boolean;
BEGIN
  FOR r IN SELECT conname, tab, target_tab, string_agg(format('s.%I', col), ', ') AS sources,
      string_agg(format('t.%I', target_col), ', ') AS targets
    FROM oracle_foreign_keys GROUP BY 1, 2, 3
  LOOP
    EXECUTE format('SELECT EXISTS (SELECT FROM public.%I s WHERE (%s) IS NOT NULL
      AND NOT EXISTS (SELECT FROM public.%I t WHERE (%s) = (%2$s)))',
      r.tab, r.sources, r.target_tab, r.targets) INTO violated;
    IF violated THEN RAISE 'failed to fill %: a row violates %', r.tab, r.conname; END IF;
  END LOOP;
END $$;

-- The replica role suspends foreign keys and triggers, so tables can be filled in any order.
CREATE FUNCTION pg_temp.fill(key jsonb) RETURNS void LANGUAGE plpgsql SET session_replication_role = replica SET jit = off AS $$
DECLARE r record; content jsonb;
BEGIN
  PERFORM pg_temp.load_key(key);
  FOR r IN SELECT tab, n, owned, string_agg(quote_ident(col), ', ') AS names,
      string_agg(quote_nullable(pg_temp.generate_cell(path, n)), ', ') AS literals,
      array_agg(pg_temp.shift_row(n, shift)) FILTER (WHERE key -> 'shared' ? path) AS sharers,
      array_agg(pg_temp.shift_row(n, shift)) FILTER (WHERE split_part(target, '.', 1) = key ->> 'subject') AS referents
    FROM oracle_columns, generate_series(1, 20) n GROUP BY tab, n, owned ORDER BY tab, n
  LOOP
    BEGIN
      EXECUTE format('INSERT INTO public.%I AS t (%s) OVERRIDING SYSTEM VALUE VALUES (%s) RETURNING to_jsonb(t.*)', r.tab, r.names, r.literals)
        INTO STRICT content;
      INSERT INTO oracle_rows VALUES (r.tab, r.n, content, CASE WHEN r.owned THEN r.n || r.sharers ELSE '{}' END,
        r.referents || ARRAY(SELECT pg_temp.find_markers(content::text)));
    EXCEPTION WHEN OTHERS THEN
      -- Some ownerless tables hold a single row. Any other failure is a mistake in the key.
      IF r.owned OR SQLSTATE <> '23505' THEN RAISE 'failed to fill row % of %: %', r.n, r.tab, SQLERRM; END IF;
    END;
  END LOOP;
  PERFORM pg_temp.check_foreign_keys();
  PERFORM setval(seqrelid, 20) FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid
  WHERE relnamespace = 'public'::regnamespace AND seqmin <= 20;
END $$;

CREATE FUNCTION pg_temp.subject_row(n int) RETURNS jsonb LANGUAGE sql AS $$
  SELECT content FROM oracle_rows WHERE number = n AND tab IN (SELECT tab FROM oracle_columns WHERE is_subject)
$$;

-- Includes tables that were created after the fill. Names outside the schema public are qualified.
CREATE FUNCTION pg_temp.read_rows() RETURNS TABLE (tab text, content jsonb) LANGUAGE plpgsql AS $$
DECLARE r record;
BEGIN
  FOR r IN SELECT * FROM pg_tables WHERE schemaname !~ '^(pg_|information_schema$)' LOOP
    RETURN QUERY EXECUTE format('SELECT $1, to_jsonb(t.*) FROM ONLY %I.%I t', r.schemaname, r.tablename)
      USING concat_ws('.', nullif(r.schemaname, 'public'), r.tablename);
  END LOOP;
END $$;

CREATE FUNCTION pg_temp.markers(n int) RETURNS TABLE (table_name text, column_name text, cells bigint) LANGUAGE sql SET jit = off AS $$
  SELECT tab, key, count(*) FROM pg_temp.read_rows(), jsonb_each_text(content), pg_temp.find_markers(value) subject
  WHERE subject = n GROUP BY 1, 2 ORDER BY 1, 2
$$;

CREATE FUNCTION pg_temp.harmed(n int) RETURNS TABLE (table_name text, column_name text, cells bigint) LANGUAGE sql SET jit = off AS $$
  WITH present AS (SELECT * FROM pg_temp.read_rows() WITH ORDINALITY),
  -- The fill writes a marker at most once per column, so markers can be compared without identifying rows.
  lost AS (
    SELECT tab, key, subject FROM oracle_rows, jsonb_each_text(content), pg_temp.find_markers(value) subject
    WHERE subject <> n AND NOT holders @> ARRAY[n]
    EXCEPT ALL SELECT tab, key, subject FROM present, jsonb_each_text(content), pg_temp.find_markers(value) subject),
  shrunk AS (SELECT tab, count(*) AS deleted FROM (SELECT tab FROM oracle_rows EXCEPT ALL SELECT tab FROM present) t GROUP BY tab),
  -- Keys may be missing or overwritten, so a row is identified by the majority of the values that were unique in their columns.
  unique_cells AS MATERIALIZED (
    SELECT tab, key, value, min(number) AS number FROM oracle_rows JOIN shrunk USING (tab), jsonb_each_text(content)
    GROUP BY 1, 2, 3 HAVING count(*) = 1),
  present_cells AS MATERIALIZED (SELECT ordinality, tab, key, value FROM present, jsonb_each_text(content)),
  survivors AS (
    SELECT tab, mode() WITHIN GROUP (ORDER BY number) FROM present_cells JOIN unique_cells USING (tab, key, value) GROUP BY tab, ordinality),
  missing AS (SELECT tab, number FROM oracle_rows WHERE NOT (holders || referents) @> ARRAY[n] EXCEPT TABLE survivors)
  SELECT tab, key, count(*) FROM lost GROUP BY 1, 2
  UNION ALL SELECT tab, '(row)', least(count(*), deleted) FROM missing JOIN shrunk USING (tab) GROUP BY tab, deleted
  ORDER BY 1, 2
$$;

CREATE FUNCTION pg_temp.foreign_markers(n int, table_name text, record text) RETURNS bigint LANGUAGE sql SET jit = off AS $$
  SELECT count(*) FROM pg_temp.find_markers(record) subject
  WHERE subject <> n
    AND subject NOT IN (SELECT pg_temp.find_markers(content::text) FROM oracle_rows WHERE tab = table_name AND n = ANY (holders))
$$;
