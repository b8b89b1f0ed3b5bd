-- Builds an `Inventory`. Follows objects.sql. $1 lists the roles that the store's spec names, and $2 those of workers.
, this AS (
    SELECT * FROM pg_database WHERE datname = current_database()
), database_grants AS (
    SELECT a.* FROM this, aclexplode(nullif(coalesce(datacl, acldefault('d', datdba)), '{}')) a
), used(oid) AS (
    SELECT oid FROM pg_roles WHERE rolname <> current_user AND (rolname = ANY ($1::text[]::name[]) OR oid IN (
        SELECT unnest(ARRAY[role, creator]) FROM statements UNION SELECT grantee FROM database_grants UNION SELECT unnest(polroles) FROM pg_policy))
    UNION SELECT m.roleid FROM pg_auth_members m JOIN used ON used.oid = m.member
)
SELECT jsonb_build_object(
    'major', current_setting('server_version_num')::int / 10000,
    'login', current_user,
    'bytes', pg_database_size(d.oid),
    'encoding', pg_encoding_to_char(d.encoding),
    'locale', :locale,
    'icuRules', to_jsonb(d) -> 'daticurules',
    'owner', pg_get_userbyid(d.datdba),
    'owners', ARRAY(SELECT DISTINCT pg_get_userbyid(owner) FROM objects WHERE owner IS NOT NULL),
    'secureOwners', ARRAY(SELECT DISTINCT pg_get_userbyid(relowner) FROM relations WHERE relrowsecurity),
    'grants', ARRAY(SELECT jsonb_build_array(privilege_type, pg_get_userbyid(nullif(grantee, 0)), is_grantable) FROM database_grants),
    'roles', ARRAY(SELECT jsonb_build_object('name', rolname, 'inherits', rolinherit, 'bypassesRls', rolbypassrls AND NOT rolsuper,
            'hasConnectionLimit', rolconnlimit >= 0, 'isPrivileged', rolsuper OR rolcreatedb OR rolcreaterole OR rolreplication OR r.oid IN (SELECT member FROM pg_auth_members WHERE admin_option),
            'groups', ARRAY(SELECT jsonb_build_array(pg_get_userbyid(roleid),
                                jsonb_build_array(bool_or((to_jsonb(m) ->> 'inherit_option')::bool), bool_or((to_jsonb(m) ->> 'set_option')::bool)))
                            FROM pg_auth_members m WHERE member = r.oid AND NOT to_jsonb(m) @> '{"inherit_option": false, "set_option": false}'
                            GROUP BY roleid))
        FROM pg_roles r WHERE oid IN (SELECT oid FROM used) AND rolname !~ '^pg_' ORDER BY rolname),
    'logins', ARRAY(SELECT rolname FROM pg_roles r WHERE rolcanlogin AND has_database_privilege(r.oid, d.oid, 'CONNECT')),
    'applicationLogins', ARRAY(SELECT DISTINCT usename FROM pg_stat_activity
        WHERE datid = d.oid AND usename IS NOT NULL AND application_name !~ '^domicile-'),
    'insertingLogins', ARRAY(SELECT rolname FROM pg_roles r WHERE rolname = ANY ($2::text[]::name[])
        AND EXISTS (SELECT FROM relations t WHERE relkind IN ('r', 'p') AND has_any_column_privilege(r.oid, t.oid, 'INSERT'))),
    'policies', ARRAY(SELECT jsonb_build_array(format('%I ON %s', polname, r.name), ARRAY(SELECT pg_get_userbyid(unnest(polroles))))
        FROM pg_policy JOIN relations r ON r.oid = polrelid WHERE polroles <> '{0}'),
    'settings', ARRAY(SELECT jsonb_build_object('role', pg_get_userbyid(nullif(setrole, 0)), 'name', lower(split_part(entry, '=', 1)),
            'value', substr(entry, strpos(entry, '=') + 1))
        FROM pg_db_role_setting, unnest(setconfig) entry
        WHERE setdatabase IN (0, d.oid) AND (setrole = 0 OR setrole IN (SELECT oid FROM used)) ORDER BY setdatabase),
    'extensions', ARRAY(SELECT jsonb_build_object('name', extname, 'schema', nspname, 'tables', coalesce(extconfig::regclass[]::text[], '{}'))
        FROM pg_extension e JOIN pg_namespace n ON n.oid = extnamespace WHERE extname <> 'plpgsql' ORDER BY e.oid),
    'tables', ARRAY(SELECT jsonb_build_object('name', name, 'isLogged', relpersistence = 'p', 'hasFullIdentity', relreplident = 'f',
            'columns', (SELECT coalesce(string_agg(quote_ident(attname), ', ' ORDER BY attnum), '') FROM pg_attribute
                        WHERE attrelid = r.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''))
        FROM relations r WHERE relkind = 'r' ORDER BY name),
    'sequences', ARRAY(SELECT name FROM relations WHERE relkind = 'S'),
    'views', ARRAY(SELECT name FROM relations WHERE relkind = 'm' AND relispopulated ORDER BY oid),
    'findings', (SELECT coalesce(jsonb_object_agg(finding, names), '{}') FROM (SELECT finding, array_agg(DISTINCT name) AS names FROM (
        SELECT 'MissingMembership', oid::regrole::text FROM pg_roles WHERE NOT pg_has_role(oid, 'USAGE') AND rolname <> 'pg_database_owner'
            AND (oid = d.datdba OR rolname = 'pg_signal_backend' OR oid IN (SELECT lomowner FROM pg_largeobject_metadata))
        UNION ALL SELECT 'NotTableOwner', relowner::regrole::text FROM relations WHERE relkind = 'r' AND NOT pg_has_role(relowner, 'USAGE')
        UNION ALL SELECT 'Unreadable', name FROM relations
            WHERE relkind IN ('r', 'p', 'S') AND NOT (has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE'))
        UNION ALL SELECT 'HiddenRows', name FROM relations WHERE row_security_active(oid)
        UNION ALL SELECT 'SharedLogin', quote_ident(current_user) WHERE current_user IN (SELECT pg_get_userbyid(owner) FROM objects)
            OR EXISTS (SELECT FROM pg_roles WHERE rolcanlogin AND NOT rolsuper AND rolname <> current_user AND pg_has_role(oid, current_user, 'USAGE'))
        UNION ALL SELECT 'WalLevel', current_setting('wal_level') WHERE current_setting('wal_level') <> 'logical'
        UNION ALL SELECT 'UnboundedSlot', '-1' WHERE current_setting('max_slot_wal_keep_size') = '-1'
        UNION ALL SELECT 'NoFreeSlot', count(*)::text FROM pg_replication_slots HAVING count(*) >= current_setting('max_replication_slots')::int
        UNION ALL SELECT 'LargeObjects', count(*)::text FROM pg_largeobject_metadata HAVING count(*) > 0
        UNION ALL SELECT 'NoIdentity', name FROM relations r
            LEFT JOIN pg_index i ON indrelid = r.oid AND indimmediate AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END
            WHERE (relkind, relpersistence) = ('r', 'p') AND (relreplident <> 'f' AND indrelid IS NULL OR EXISTS (SELECT FROM pg_attribute
                WHERE attrelid = r.oid AND attgenerated <> '' AND NOT attisdropped AND (relreplident = 'f' OR attnum = ANY (indkey))))
        UNION ALL SELECT 'ReplicaTriggers', name FROM relations r JOIN pg_trigger ON tgrelid = r.oid WHERE tgenabled IN ('A', 'R')
        UNION ALL SELECT 'EventTriggers', evtname::text FROM pg_event_trigger e WHERE (e.tableoid, e.oid) NOT IN (SELECT * FROM members)
        UNION ALL SELECT CASE WHEN puballtables THEN 'PublishesAll' ELSE 'Replication' END, pubname::text FROM pg_publication WHERE pubname <> 'domicile_import'
        UNION ALL SELECT 'Replication', slot_name::text FROM pg_replication_slots WHERE datoid = d.oid AND slot_name !~ '^domicile_import'
        UNION ALL SELECT 'Subscriptions', subname::text FROM pg_subscription WHERE subdbid = d.oid AND subenabled
        UNION ALL SELECT 'Replication', subname::text FROM pg_subscription WHERE subdbid = d.oid AND NOT subenabled
        UNION ALL SELECT 'EnumHash', partrelid::regclass::text FROM pg_partitioned_table
            WHERE partstrat = 'h' AND partclass::oid[] && ARRAY(SELECT oid FROM pg_opclass WHERE opcname = 'enum_ops')
        UNION ALL SELECT 'ReservedSchema', oid::regclass::text FROM pg_class
            WHERE relnamespace = to_regnamespace('domicile') AND relkind IN ('r', 'p', 'v', 'm') AND relname <> 'erased'
        UNION ALL SELECT 'ExtensionGrants', (pg_identify_object(class, oid, 0)).identity FROM catalogs o
            JOIN members ON (classid, objid) = (class, oid) LEFT JOIN pg_init_privs ON (classoid, objoid, objsubid) = (class, oid, 0)
            WHERE kind <> 'SCHEMA' AND acl IS DISTINCT FROM initprivs
    ) f(finding, name) GROUP BY finding) grouped)
) FROM this d
