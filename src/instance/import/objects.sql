-- Common table expressions for the objects that an import copies. They follow `schemas` in OBJECTS_SQL, and PostgreSQL evaluates only
-- those that a query uses.
members AS (
    SELECT classid, objid FROM pg_depend WHERE deptype = 'e'
), relations AS (
    SELECT c.*, c.oid::regclass::text AS name FROM pg_class c
    WHERE c.relkind IN ('r', 'p', 'v', 'm', 'S', 'f', 'c') AND c.relnamespace IN (SELECT oid FROM schemas)
      AND NOT EXISTS (SELECT FROM members WHERE (classid, objid) = (c.tableoid, c.oid))
), catalogs(class, oid, namespace, kind, owner, acl) AS (
    -- Before PostgreSQL 15, the superuser owns the schema public.
    SELECT tableoid, oid, oid, 'SCHEMA', CASE WHEN (nspname, nspowner) <> ('public', 10) THEN nspowner END, coalesce(nspacl, acldefault('n', nspowner))
    FROM schemas
    UNION ALL SELECT tableoid, oid, relnamespace, CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, relowner, relacl
    FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'S', 'f')
    UNION ALL SELECT tableoid, oid, typnamespace, 'TYPE', typowner, typacl FROM pg_type
    UNION ALL SELECT tableoid, oid, pronamespace, 'ROUTINE', proowner, proacl FROM pg_proc
    UNION ALL SELECT tableoid, oid, oprnamespace, 'OPERATOR', oprowner, NULL FROM pg_operator WHERE oprcode <> 0
    UNION ALL SELECT tableoid, oid, collnamespace, 'COLLATION', collowner, NULL FROM pg_collation
    UNION ALL SELECT tableoid, oid, connamespace, 'CONVERSION', conowner, NULL FROM pg_conversion
    UNION ALL SELECT tableoid, oid, cfgnamespace, 'TEXT SEARCH CONFIGURATION', cfgowner, NULL FROM pg_ts_config
    UNION ALL SELECT tableoid, oid, dictnamespace, 'TEXT SEARCH DICTIONARY', dictowner, NULL FROM pg_ts_dict
    UNION ALL SELECT tableoid, oid, stxnamespace, 'STATISTICS', stxowner, NULL FROM pg_statistic_ext
    UNION ALL SELECT 'pg_largeobject'::regclass, oid, NULL, 'LARGE OBJECT', lomowner, lomacl FROM pg_largeobject_metadata
), objects AS (
    SELECT * FROM catalogs o WHERE (namespace IS NULL OR namespace IN (SELECT oid FROM schemas))
      AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.objsubid) = (o.class, o.oid, 0)
                      AND (d.deptype = 'e' OR d.deptype = 'i' AND o.kind <> 'SEQUENCE'))
), named AS (
    SELECT *, kind || ' ' || (pg_identify_object(class, oid, 0)).identity AS name FROM objects
), defaults AS (
    SELECT *, CASE WHEN defaclnamespace = 0 THEN '' ELSE ' IN SCHEMA ' || defaclnamespace::regnamespace END AS scope,
        CASE defaclobjtype WHEN 'r' THEN 'TABLES' WHEN 'S' THEN 'SEQUENCES' WHEN 'f' THEN 'FUNCTIONS' WHEN 'T' THEN 'TYPES'
                           WHEN 'n' THEN 'SCHEMAS' ELSE 'LARGE OBJECTS' END AS kind
    FROM pg_default_acl WHERE defaclnamespace = 0 OR defaclnamespace IN (SELECT oid FROM schemas)
), statements(step, creator, prefix, role, is_grantable) AS (
    -- Each statement ends with a role, which the import may rename. Role 0 is PUBLIC. A sequence follows the owner of its table.
    SELECT 1, NULL::oid, format('ALTER %s OWNER TO', name), owner, false FROM named o WHERE owner IS NOT NULL AND NOT EXISTS (
        SELECT FROM pg_depend d WHERE o.kind = 'SEQUENCE' AND (d.classid, d.objid) = (o.class, o.oid) AND d.deptype IN ('a', 'i'))
    UNION ALL SELECT 2, NULL, format('REVOKE ALL ON %s FROM', name), role, false
    FROM named, unnest(ARRAY[0, owner]::oid[]) role WHERE acl IS NOT NULL AND role IS NOT NULL
    UNION ALL SELECT 3, NULL, format('GRANT %s ON %s TO', string_agg(privilege_type, ', '), name), grantee, is_grantable
    FROM named, aclexplode(nullif(acl, '{}')) GROUP BY name, grantee, is_grantable
    -- PostgreSQL 17 added the privilege MAINTAIN, which the owners at an older source have implicitly.
    UNION ALL SELECT 5, NULL, format('GRANT MAINTAIN ON %s TO', name), owner, false FROM named
    WHERE kind = 'TABLE' AND acl IS NOT NULL AND current_setting('server_version_num')::int < 170000
    UNION ALL SELECT 3, NULL, format('GRANT %s (%I) ON %s TO', privilege_type, attname, name), grantee, is_grantable
    FROM relations r JOIN pg_attribute ON attrelid = r.oid AND NOT attisdropped, aclexplode(nullif(attacl, '{}'))
    UNION ALL SELECT 2, defaclrole, format('REVOKE ALL ON %s FROM', kind), 0, false FROM defaults WHERE defaclnamespace = 0
    UNION ALL SELECT 4, defaclrole, format('%s GRANT %s ON %s TO', scope, privilege_type, kind), grantee, is_grantable
    FROM defaults, aclexplode(nullif(defaclacl, '{}'))
)
