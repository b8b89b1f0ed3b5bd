-- Changes with every definition, owner and privilege that a dump contains. Follows objects.sql.
SELECT coalesce(sum(hashtextextended(entry, 0)), 0)::text FROM (
    SELECT o::text FROM objects o WHERE kind <> 'LARGE OBJECT'
    UNION ALL SELECT nspname::text FROM schemas
    UNION ALL SELECT (name, relpersistence, relrowsecurity, relforcerowsecurity, relreplident, reloptions, relpartbound)::text FROM relations
    UNION ALL SELECT (attrelid, attname, atttypid, atttypmod, attnotnull, attidentity, attgenerated, attcollation, attacl)::text
    FROM pg_attribute WHERE attnum > 0 AND attrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT (indrelid, indexrelid::regclass, indkey, indclass, indisunique, indisreplident, indpred IS NULL)::text
    FROM pg_index WHERE indisvalid AND indrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT (oid, conname, convalidated, condeferrable, condeferred)::text FROM pg_constraint WHERE connamespace IN (SELECT oid FROM schemas)
    UNION ALL SELECT (oid, typname, typnotnull, typdefault)::text FROM pg_type WHERE typnamespace IN (SELECT oid FROM schemas)
    UNION ALL SELECT x::text FROM pg_proc x WHERE oid IN (SELECT oid FROM objects WHERE kind = 'ROUTINE')
    UNION ALL SELECT x::text FROM pg_attrdef x WHERE adrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT x::text FROM pg_inherits x WHERE inhrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT x::text FROM pg_policy x WHERE polrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT x::text FROM pg_rewrite x WHERE ev_class IN (SELECT oid FROM relations)
    UNION ALL SELECT x::text FROM pg_sequence x WHERE seqrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT x::text FROM pg_trigger x WHERE NOT tgisinternal AND tgrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT x::text FROM pg_enum x
    UNION ALL SELECT x::text FROM pg_extension x
    UNION ALL SELECT x::text FROM defaults x
) entries(entry)
