-- The columns of table $1, with domains resolved to their base types. The result columns are those of `Column`.
WITH RECURSIVE columns AS (
    SELECT * FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped
), types (attnum, oid, typmod, is_element) AS (
    SELECT attnum, atttypid, atttypmod, false FROM columns
    UNION ALL
    SELECT attnum, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, typtypmod, is_element OR typtype <> 'd'
    FROM types JOIN pg_type USING (oid)
    WHERE typtype = 'd' OR (typinput = 'pg_catalog.array_in'::regproc AND NOT is_element)
), bases AS (
    SELECT types.*, typname, typcategory, typdelim FROM types JOIN pg_type USING (oid) WHERE typtype <> 'd'
)
SELECT attname::text AS name,
    format_type(atttypid, atttypmod) AS type_name,
    format_type(base.oid, -1) AS base_type,
    format_type(base.oid, CASE WHEN base.typcategory IN ('N', 'D', 'T') THEN base.typmod ELSE -1 END) AS cast_type,
    coalesce(element.typname, base.typname)::text AS scalar,
    coalesce(element.typcategory, base.typcategory)::text AS category,
    element.typdelim AS delimiter,
    EXISTS (SELECT FROM pg_cast WHERE castsource = 'pg_catalog.text'::regtype AND casttarget = base.oid
            AND castmethod = 'f') AS has_cast_function,
    attnotnull OR own.typnotnull AS is_not_null,
    atthasdef OR attidentity <> '' OR own.typdefault IS NOT NULL AS has_default,
    attgenerated <> '' AS is_generated,
    attidentity = 'a' AS is_always_identity,
    EXISTS (SELECT FROM pg_collation WHERE oid = attcollation AND NOT collisdeterministic) AS has_loose_collation,
    EXISTS (SELECT FROM pg_trigger WHERE tgrelid = attrelid AND NOT tgisinternal AND tgtype & 7 = 7) AS trigger_may_fill
FROM columns JOIN pg_type own ON own.oid = atttypid
JOIN bases base ON base.attnum = columns.attnum AND NOT base.is_element
LEFT JOIN bases element ON element.attnum = columns.attnum AND element.is_element
ORDER BY columns.attnum
