//! The catalog queries of the PostgreSQL coverage scan (a periodic check of a database for personal
//! data that the configured erasure rules miss). A "listed" table is one that an erasure rule
//! names. A "workflow" is the `RightsWorkflow` resource in which users write the rules.
//!
//! The scan converts each result row to JSON and deserializes it, mostly into a type of
//! [`super::snapshot`]. The queries rely on the scan setting the search path to `pg_catalog`. `$1`
//! is an array of table OIDs unless stated otherwise. Columns that some PostgreSQL versions lack
//! are read through `to_jsonb`, so that one query works on all versions.

use crate::postgresql::keys::is_enforced;

/// Expands to SQL that formats a name as a workflow writes it: quoted if it contains a dot or a
/// double quote.
macro_rules! quoted_name {
    ($name:literal) => {
        concat!(
            "CASE WHEN ",
            $name,
            " ~ '[.\"]' THEN '\"' || replace(",
            $name,
            ", '\"', '\"\"') || '\"' ELSE ",
            $name,
            "::text END"
        )
    };
}

/// Expands to SQL that formats a table's name as a workflow writes it: without the schema if that
/// is `public`.
macro_rules! workflow_table_name {
    ($table:literal) => {
        concat!(
            "(SELECT CASE of_name.nspname WHEN 'public' THEN '' ELSE ",
            quoted_name!("of_name.nspname"),
            " || '.' END || ",
            quoted_name!("named.relname"),
            " FROM pg_class AS named JOIN pg_namespace AS of_name ON of_name.oid = named.relnamespace WHERE named.oid = ",
            $table,
            ")"
        )
    };
}

/// Expands to the condition that the `pg_class` row `c` is a user table: not a system, extension or
/// temporary table.
macro_rules! is_user_table {
    () => {
        is_user_table!("'r', 'p'")
    };
    ($kinds:literal) => {
        concat!(
            "c.oid >= 16384 AND c.relkind IN (",
            $kinds,
            ") \
         AND c.relnamespace IN (SELECT n.oid FROM pg_namespace AS n WHERE ",
            domicile_api::is_user_schema_sql!(),
            ") \
         AND NOT EXISTS (SELECT FROM pg_depend AS e \
           WHERE e.classid = 'pg_class'::regclass AND e.objid = c.oid AND e.deptype = 'e')"
        )
    };
}

/// Selects the rules' tables, with their partitions and inheritance children. `$1`, `$2`: schemas
/// and table names.
pub const LISTED_TABLES_SQL: &str = concat!(
    "WITH RECURSIVE own(rule, oid, root) AS ( \
       SELECT w.n, c.oid, true FROM ROWS FROM (unnest($1::text[], $2::text[])) WITH ORDINALITY AS w(s, t, n) \
       JOIN pg_namespace AS s ON s.nspname = w.s::name \
       JOIN pg_class AS c ON c.relnamespace = s.oid AND c.relname = w.t::name \
       UNION SELECT o.rule, i.inhrelid, false FROM own AS o JOIN pg_inherits AS i ON i.inhparent = o.oid) \
     SELECT o.rule - 1 AS rule, o.oid::int8 AS oid, ",
    workflow_table_name!("o.oid"),
    " AS name, c.relkind::text AS kind, o.root, c.relispartition AS partition, pg_total_relation_size(o.oid) AS bytes \
     FROM own AS o JOIN pg_class AS c ON c.oid = o.oid"
);

/// Selects the unlisted partition and inheritance parents of the tables.
pub const UNLISTED_PARENTS_SQL: &str = concat!(
    "SELECT ",
    workflow_table_name!("i.inhrelid"),
    " AS child, ",
    workflow_table_name!("i.inhparent"),
    " AS parent, c.relispartition AS partition \
     FROM pg_inherits AS i JOIN pg_class AS c ON c.oid = i.inhrelid \
     WHERE i.inhrelid = ANY ($1) AND i.inhparent <> ALL ($1)"
);

/// Selects the foreign keys that refer to the tables, or to tables that a deletion cascades to.
pub const FOREIGN_KEYS_SQL: &str = concat!(
    "WITH RECURSIVE gone(oid) AS ( \
       SELECT unnest($1) \
       UNION SELECT k.conrelid FROM gone AS g JOIN pg_constraint AS k ON k.confrelid = g.oid \
       WHERE k.contype = 'f' AND k.confdeltype = 'c' AND ",
    is_enforced!(),
    ") \
     SELECT k.conname AS name, k.conrelid::int8 AS child, ",
    workflow_table_name!("k.conrelid"),
    " AS child_name, ",
    workflow_table_name!("k.confrelid"),
    " AS parent_name, k.confrelid::int8 AS parent, k.confdeltype::text AS action, \
       ARRAY(SELECT a.attname FROM unnest(k.confkey) WITH ORDINALITY AS u(n, at) \
         JOIN pg_attribute AS a ON a.attrelid = k.confrelid AND a.attnum = u.n ORDER BY u.at) AS referenced, \
       ARRAY(SELECT a.attname FROM unnest(k.conkey) WITH ORDINALITY AS u(n, at) \
         JOIN pg_attribute AS a ON a.attrelid = k.conrelid AND a.attnum = u.n ORDER BY u.at) AS columns, \
       c.reltuples AS rows, \
       EXISTS (SELECT FROM pg_index AS i WHERE i.indrelid = k.conrelid AND i.indisvalid AND i.indpred IS NULL \
         AND i.indkey[0] = ANY (k.conkey)) AS indexed \
     FROM gone AS g JOIN pg_constraint AS k ON k.confrelid = g.oid JOIN pg_class AS c ON c.oid = k.conrelid \
     WHERE k.contype = 'f' AND k.conparentid = 0 AND ",
    is_enforced!(),
    " ORDER BY k.conrelid, k.conname"
);

/// Selects the materialized views that depend on the tables, directly or through views, other
/// materialized views, and functions whose dependencies PostgreSQL tracks.
pub const MATERIALIZED_VIEWS_SQL: &str = concat!(
    "WITH RECURSIVE above(class, oid, base) AS ( \
       SELECT 'pg_class'::regclass::oid, o, o FROM unnest($1) AS o \
       UNION SELECT CASE WHEN r.oid IS NULL THEN d.classid ELSE 'pg_class'::regclass END, \
         coalesce(r.ev_class, d.objid), a.base \
       FROM above AS a JOIN pg_depend AS d ON d.refclassid = a.class AND d.refobjid = a.oid \
         AND d.classid IN ('pg_rewrite'::regclass, 'pg_proc'::regclass) \
       LEFT JOIN pg_rewrite AS r ON d.classid = 'pg_rewrite'::regclass AND r.oid = d.objid \
       WHERE r.oid IS NULL OR (r.ev_type = '1' AND r.ev_class <> a.oid)) \
     SELECT v.oid::int8 AS oid, ",
    workflow_table_name!("v.oid"),
    " AS name, min(",
    workflow_table_name!("a.base"),
    ") AS base FROM above AS a JOIN pg_class AS v ON v.oid = a.oid \
     WHERE a.class = 'pg_class'::regclass AND v.relkind = 'm' GROUP BY v.oid ORDER BY 2"
);

/// Selects the triggers that fire in ordinary sessions.
pub const TRIGGERS_SQL: &str = concat!(
    "SELECT t.tgname AS name, t.tgrelid::int8 AS table, ",
    workflow_table_name!("t.tgrelid"),
    " AS table_name, t.tgtype AS type, t.tgfoid::int8 AS function, encode(t.tgargs, 'escape') AS arguments \
     FROM pg_trigger AS t \
     WHERE t.tgrelid = ANY ($1) AND NOT t.tgisinternal AND t.tgenabled IN ('O', 'A') ORDER BY t.tgrelid, t.tgname"
);

/// Selects functions by OID (`$1`) or by name (`$2`).
pub const FUNCTIONS_SQL: &str = "SELECT p.oid::int8 AS oid, n.nspname AS schema, p.proname AS name, p.prosecdef AS definer, \
       CASE WHEN l.lanname IN ('c', 'internal') THEN '' WHEN p.prosrc = '' THEN pg_get_functiondef(p.oid) \
         ELSE p.prosrc END AS source, \
       coalesce(p.proconfig, '{}') AS settings \
     FROM pg_proc AS p JOIN pg_namespace AS n ON n.oid = p.pronamespace JOIN pg_language AS l ON l.oid = p.prolang \
     WHERE (p.oid = ANY ($1) OR p.proname = ANY ($2::text[]::name[])) AND p.prokind IN ('f', 'p') \
       AND n.nspname NOT IN ('pg_catalog', 'information_schema') ORDER BY p.oid LIMIT 500";

/// Selects tables by name (`$1`), with the worker's privileges on them.
pub const TABLES_BY_NAME_SQL: &str = concat!(
    "SELECT c.oid::int8 AS oid, s.nspname AS schema, c.relname AS name, ",
    workflow_table_name!("c.oid"),
    " AS full_name, has_schema_privilege(s.oid, 'USAGE') AS usable, \
       has_any_column_privilege(c.oid, 'SELECT') AS may_select, has_any_column_privilege(c.oid, 'INSERT') AS may_insert, \
       has_any_column_privilege(c.oid, 'UPDATE') AS may_update, has_table_privilege(c.oid, 'DELETE') AS may_delete \
     FROM pg_class AS c JOIN pg_namespace AS s ON s.oid = c.relnamespace \
     WHERE c.relname = ANY ($1::text[]::name[]) AND c.relkind IN ('r', 'p') \
       AND s.nspname NOT IN ('pg_catalog', 'information_schema') ORDER BY c.oid LIMIT 500"
);

/// Selects the rewrite rules on `INSERT`, `UPDATE` and `DELETE`.
pub const REWRITE_RULES_SQL: &str = concat!(
    "SELECT r.rulename AS name, r.ev_class::int8 AS table, ",
    workflow_table_name!("r.ev_class"),
    " AS table_name, r.ev_type::text AS event, \
       ARRAY(SELECT DISTINCT ",
    workflow_table_name!("d.refobjid"),
    " FROM pg_depend AS d WHERE d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid \
         AND d.refclassid = 'pg_class'::regclass AND d.refobjid <> ALL ($1)) AS others \
     FROM pg_rewrite AS r WHERE r.ev_class = ANY ($1) AND r.ev_type <> '1' ORDER BY r.ev_class, r.rulename"
);

/// Selects the publications of the tables, and whether each table has a replica identity.
pub const PUBLICATIONS_SQL: &str = concat!(
    "SELECT p.pubname AS publication, l.oid::int8 AS table, ",
    workflow_table_name!("l.oid"),
    " AS table_name, p.pubdelete AS deletes, p.pubupdate AS updates, \
       CASE l.relreplident WHEN 'f' THEN true WHEN 'n' THEN false ELSE EXISTS (SELECT FROM pg_index AS i \
         WHERE i.indrelid = l.oid AND CASE l.relreplident WHEN 'd' THEN i.indisprimary ELSE i.indisreplident END) \
       END AS identity \
     FROM pg_class AS l \
     CROSS JOIN LATERAL (SELECT l.oid AS oid UNION SELECT relid::oid FROM pg_partition_ancestors(l.oid)) AS a \
     JOIN pg_class AS c ON c.oid = a.oid JOIN pg_namespace AS n ON n.oid = c.relnamespace \
     JOIN pg_publication_tables AS t ON t.schemaname = n.nspname AND t.tablename = c.relname \
     JOIN pg_publication AS p ON p.pubname = t.pubname \
     WHERE l.oid = ANY ($1) AND l.relkind = 'r' ORDER BY l.oid, p.pubname"
);

/// Selects the subscriptions that replicate into the tables.
pub const SUBSCRIPTIONS_SQL: &str = concat!(
    "SELECT s.subname AS subscription, ",
    workflow_table_name!("r.srrelid"),
    " AS table_name FROM pg_subscription_rel AS r JOIN pg_subscription AS s ON s.oid = r.srsubid \
     WHERE r.srrelid = ANY ($1) ORDER BY 1, 2"
);

/// Selects the unique indexes and their columns.
pub const UNIQUE_INDEXES_SQL: &str = "SELECT i.indrelid::int8 AS table, x.relname AS index, \
       ARRAY(SELECT a.attname FROM pg_attribute AS a WHERE a.attrelid = i.indrelid AND a.attnum > 0 \
         AND (a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1]) OR (i.indexprs IS NOT NULL \
           AND EXISTS (SELECT FROM pg_depend AS d WHERE d.classid = 'pg_class'::regclass AND d.objid = i.indexrelid \
             AND d.refclassid = 'pg_class'::regclass AND d.refobjid = i.indrelid \
             AND d.refobjsubid = a.attnum)))) AS columns, \
       coalesce((to_jsonb(i) ->> 'indnullsnotdistinct')::bool, false) AS nulls_too \
     FROM pg_index AS i JOIN pg_class AS x ON x.oid = i.indexrelid \
     WHERE i.indisunique AND i.indrelid = ANY ($1) ORDER BY i.indrelid, x.relname";

/// Selects all columns, each with whether a domain or a check constraint forbids NULL, whether it
/// may refer to a large object, and whether it is part of a foreign key.
pub const COLUMNS_SQL: &str = concat!(
    "WITH RECURSIVE own AS (SELECT a.attrelid, a.attnum, a.attname, a.atttypid FROM pg_attribute AS a \
       WHERE a.attrelid = ANY ($1) AND a.attnum > 0 AND NOT a.attisdropped), \
     base(domain, oid, must) AS ( \
       SELECT DISTINCT t.oid, t.oid, t.typnotnull FROM own JOIN pg_type AS t ON t.oid = own.atttypid \
       UNION ALL SELECT b.domain, u.oid, u.typnotnull FROM base AS b JOIN pg_type AS t ON t.oid = b.oid \
       JOIN pg_type AS u ON t.typtype = 'd' AND u.oid = t.typbasetype) \
     SELECT own.attrelid::int8 AS table, ",
    workflow_table_name!("own.attrelid"),
    " AS table_name, own.attname AS name, bool_or(b.must) OR EXISTS (SELECT FROM pg_constraint AS k \
         WHERE k.conrelid = own.attrelid AND k.contype = 'c' AND k.conkey = ARRAY[own.attnum] \
         AND pg_get_constraintdef(k.oid) = format('CHECK ((%I IS NOT NULL))', own.attname)) AS never_null, \
       bool_or(b.oid = 'oid'::regtype) AND EXISTS (SELECT FROM pg_largeobject_metadata) AS large_object, \
       EXISTS (SELECT FROM pg_constraint AS k \
         WHERE k.conrelid = own.attrelid AND k.contype = 'f' AND own.attnum = ANY (k.conkey)) AS refers \
     FROM own JOIN base AS b ON b.domain = own.atttypid GROUP BY own.attrelid, own.attnum, own.attname \
     ORDER BY own.attrelid, own.attnum"
);

/// Selects the column names of each table.
pub const COLUMN_NAMES_SQL: &str = "SELECT a.attrelid::int8 AS table, array_agg(a.attname ORDER BY a.attnum) AS names \
     FROM pg_attribute AS a WHERE a.attrelid = ANY ($1) AND a.attnum > 0 AND NOT a.attisdropped GROUP BY a.attrelid";

/// Selects the `only` filters whose value is missing from the planner statistics, if those list all
/// distinct values of the column. `$1` to `$4`: schemas, tables, columns and values.
pub const UNMATCHED_FILTERS_SQL: &str = "SELECT DISTINCT w.t AS table, w.c AS column \
     FROM unnest($1::text[], $2::text[], $3::text[], $4::text[]) AS w(s, t, c, v) \
     JOIN pg_stats AS p ON p.schemaname = w.s::name AND p.tablename = w.t::name AND p.attname = w.c::name \
     CROSS JOIN LATERAL (SELECT p.most_common_vals::text::text[]) AS k(known) \
     WHERE p.n_distinct = cardinality(k.known) AND w.v <> ALL (k.known) ORDER BY 1, 2";

/// Selects the tables that have exactly the same columns as a table in `$1`, excluding the covered
/// tables in `$2`.
pub const LOOK_ALIKE_TABLES_SQL: &str = concat!(
    "WITH shape AS (SELECT c.oid, count(*) AS n, sum(hashtextextended(a.attname::text, a.atttypid::int8)) AS hash \
       FROM pg_class AS c JOIN pg_attribute AS a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
       WHERE ",
    is_user_table!(),
    " GROUP BY c.oid) \
     SELECT o.oid::int8 AS oid, ",
    workflow_table_name!("o.oid"),
    " AS name, min(",
    workflow_table_name!("l.oid"),
    ") AS of, max(o.n) AS columns FROM shape AS l JOIN shape AS o ON o.hash = l.hash AND o.n = l.n \
     WHERE l.oid = ANY ($1) AND o.oid <> ALL ($2) GROUP BY o.oid ORDER BY 2"
);

/// Selects the tables outside `$1` that have a column whose normalized name is in `$2`.
pub const IDENTIFIER_COLUMNS_SQL: &str = concat!(
    "SELECT c.oid::int8 AS oid, ",
    workflow_table_name!("c.oid"),
    " AS name, array_agg(a.attname ORDER BY a.attnum) AS alike, \
       ARRAY(SELECT o.attname FROM pg_attribute AS o \
         WHERE o.attrelid = c.oid AND o.attnum > 0 AND NOT o.attisdropped) AS columns \
     FROM pg_class AS c JOIN pg_attribute AS a ON a.attrelid = c.oid \
     WHERE a.attnum > 0 AND NOT a.attisdropped AND lower(translate(a.attname, '_- ', '')) = ANY ($2::text[]) \
       AND c.oid <> ALL ($1) AND NOT c.relispartition AND ",
    is_user_table!(),
    " GROUP BY c.oid ORDER BY 2"
);

/// Selects the installed extensions.
pub const EXTENSIONS_SQL: &str = "SELECT extname AS name FROM pg_extension ORDER BY 1";

/// Selects the additional databases that the spec of a store (a cluster that Domicile runs)
/// declares or used to declare. `$1` is the setting that marks them. Selects nothing when it runs
/// in one of those databases, or in that of a failover drill (a chaos test of the store).
pub const DECLARED_DATABASES_SQL: &str = "WITH marked AS (SELECT d.datname FROM pg_database AS d JOIN pg_db_role_setting AS s \
       ON s.setdatabase = d.oid AND s.setrole = 0 AND $1 = ANY (s.setconfig)) \
     SELECT datname AS name FROM marked WHERE current_database() !~ '^drill-' \
       AND current_database() NOT IN (SELECT datname FROM marked) ORDER BY 1";

/// Selects the inactive logical replication slots, for which the server retains WAL.
pub const INACTIVE_SLOTS_SQL: &str = "SELECT slot_name AS name FROM pg_replication_slots \
     WHERE NOT active AND NOT temporary AND slot_type = 'logical' AND restart_lsn IS NOT NULL ORDER BY 1";

/// Counts the prepared transactions that have been open for over an hour. Their names are not read,
/// because they can contain arbitrary text.
pub const OLD_PREPARED_TRANSACTIONS_SQL: &str = "SELECT count(*) AS count FROM pg_prepared_xacts \
     WHERE database = current_database() AND prepared < now() - interval '1 hour'";

/// Selects every user table and materialized view except partitions, as a [`crate::schema::Table`]. The
/// constraints and triggers of a table's descendants count as its own.
///
/// A check constraint is assumed to accept NULL if it has one column and does not test for NULL.
/// Bit 8 of `tgtype` and event 4 of a rewrite rule stand for `DELETE`. A column of a partition key
/// has an internal dependency on its table.
pub const ALL_TABLES_SQL: &str = concat!(
    "SELECT c.oid::int8 AS oid, s.nspname AS schema, c.relname AS bare_name, c.relkind AS kind, \
       array_remove(f.oids, c.oid)::int8[] AS descendants, \
       ARRAY(SELECT a.attname FROM pg_constraint AS k JOIN pg_attribute AS a ON a.attrelid = c.oid AND a.attnum = ANY (k.conkey) \
         WHERE k.conrelid = c.oid AND k.contype = 'p' ORDER BY a.attnum) AS primary_key, \
       ARRAY(SELECT (SELECT json_agg(attname ORDER BY attnum) FROM pg_attribute \
           WHERE attrelid = c.oid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])) FROM pg_index \
         WHERE indrelid = c.oid AND indisunique AND indisvalid AND indnkeyatts > 1 AND indpred IS NULL AND indexprs IS NULL \
         ORDER BY indexrelid) AS composite_keys, \
       ARRAY(SELECT DISTINCT a.attname FROM pg_constraint AS k, \
         LATERAL (SELECT attname FROM pg_attribute WHERE attrelid = k.conrelid AND attnum = ANY (k.conkey) OFFSET 0) AS a \
         WHERE k.conrelid = ANY (array_remove(f.oids, c.oid)) AND k.contype = 'f' AND k.conparentid = 0) AS descendant_key_columns, \
       EXISTS (SELECT FROM pg_trigger WHERE tgrelid = ANY (f.oids) AND NOT tgisinternal AND tgenabled IN ('O', 'A') AND tgtype & 8 <> 0) \
         OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = c.oid AND ev_type = '4') AS has_delete_trigger, \
       ARRAY(SELECT json_build_object('name', a.attname, 'type_name', t.typname, 'generated', a.attgenerated <> '', \
           'max_length', CASE WHEN t.typname IN ('varchar', 'bpchar') AND t.modifier > 4 THEN t.modifier - 4 END, \
           'not_null', a.attnotnull OR t.required, \
           'restricts_values', t.checks <> '' OR a.attname = ANY (r.checked), \
           'restricts_null', t.checks ~ 'NULL|COALESCE' OR a.attname = ANY (r.required), \
           'in_unique_index', a.attname = ANY (r.indexed), 'unique', a.attname = ANY (r.sole)) \
         FROM pg_attribute AS a, LATERAL ( \
           WITH RECURSIVE base AS ( \
             SELECT NULL::name AS typname, a.atttypid AS next, a.atttypmod AS modifier, false AS required, '' AS checks \
             UNION ALL SELECT u.typname, u.typbasetype, greatest(b.modifier, u.typtypmod), b.required OR u.typnotnull, \
               concat(b.checks, (SELECT string_agg(pg_get_constraintdef(k.oid), '') FROM pg_constraint AS k \
                 WHERE u.typtype = 'd' AND k.contypid = u.oid AND k.contype = 'c')) \
             FROM base AS b, LATERAL (SELECT * FROM pg_type WHERE oid = b.next OFFSET 0) AS u) \
           SELECT * FROM base WHERE next = 0) AS t \
         WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum) AS columns \
     FROM pg_class AS c JOIN pg_namespace AS s ON s.oid = c.relnamespace, \
     LATERAL (WITH RECURSIVE family(oid) AS ( \
         SELECT c.oid UNION SELECT i.inhrelid FROM family JOIN pg_inherits AS i ON i.inhparent = family.oid) \
       SELECT array_agg(oid) AS oids FROM family) AS f, \
     LATERAL (SELECT coalesce(array_agg(a.attname) FILTER (WHERE k.checked), '{}') AS checked, \
         coalesce(array_agg(a.attname) FILTER (WHERE k.required), '{}') AS required, \
         coalesce(array_agg(a.attname) FILTER (WHERE NOT k.checked), '{}') AS indexed, \
         coalesce(array_agg(a.attname) FILTER (WHERE k.sole), '{}') AS sole \
       FROM (SELECT conrelid, conkey, true, cardinality(conkey) > 1 OR conbin::text ~ 'NULLTEST|COALESCE', false \
           FROM pg_constraint WHERE conrelid = ANY (f.oids) AND contype IN ('c', 'x') \
         UNION ALL SELECT objid, ARRAY[objsubid::int2], true, true, false FROM pg_depend \
           WHERE classid = 'pg_class'::regclass AND objid = ANY (f.oids) AND objsubid > 0 AND deptype = 'i' \
         UNION ALL SELECT indrelid, (indkey::int2[])[0:indnkeyatts - 1] || ARRAY(SELECT refobjsubid::int2 FROM pg_depend \
             WHERE indexprs IS NOT NULL AND classid = 'pg_class'::regclass AND objid = indexrelid), \
           false, (to_jsonb(i) ->> 'indnullsnotdistinct')::bool, \
           indrelid = c.oid AND indisvalid AND indnkeyatts = 1 AND indpred IS NULL AND indexprs IS NULL \
           FROM pg_index AS i WHERE indrelid = ANY (f.oids) AND indisunique) AS k(owner, numbers, checked, required, sole), \
       LATERAL (SELECT attname FROM pg_attribute WHERE attrelid = k.owner AND attnum = ANY (k.numbers) OFFSET 0) AS a) AS r \
     WHERE NOT c.relispartition AND ",
    is_user_table!("'r', 'p', 'm', 'f'"),
    " ORDER BY 2, 3"
);
