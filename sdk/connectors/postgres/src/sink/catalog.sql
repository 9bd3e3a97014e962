-- What happens when the columns $2 of table $1 are written by statements of the kinds $3.
-- The result columns are those of `Behaviour`.
WITH family AS (
    SELECT $1::text::regclass::oid AS oid UNION SELECT relid::oid FROM pg_partition_tree($1::text::regclass)
), unfilled AS (
    SELECT attrelid, attnum, attname, attgenerated <> '' AS is_generated FROM pg_attribute
    WHERE attrelid IN (TABLE family) AND attnum > 0 AND NOT attisdropped AND attname::text <> ALL ($2::text[])
), rules AS (
    SELECT conrelid AS relid, conname AS name, contype::text AS kind, conkey AS keys FROM pg_constraint
    WHERE conrelid IN (TABLE family) AND contype IN ('c', 'f', 'x')
    UNION ALL
    SELECT indrelid, relname, 'u', indkey::int2[] FROM pg_index JOIN pg_class ON oid = indexrelid
    WHERE indrelid IN (TABLE family) AND indisunique
), constraints AS (
    SELECT name, kind,
        coalesce(keys <@ ARRAY(SELECT attnum FROM unfilled WHERE attrelid = relid AND NOT is_generated), true) AS ignores_record,
        coalesce(keys && ARRAY(SELECT attnum FROM unfilled WHERE attrelid = relid), true) AS reads_unfilled
    FROM rules
), functions AS (
    SELECT DISTINCT lanname, tgtype & 3 = 3 AS edits_rows,
        lower(prosrc) AS source, regexp_split_to_array(lower(prosrc), '\W+') AS words
    FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid JOIN pg_language l ON l.oid = prolang
    WHERE tgrelid IN (TABLE family) AND NOT tgisinternal AND tgenabled <> 'D'
        -- TimescaleDB's own triggers neither change nor skip a row.
        AND NOT (lanname = 'c' AND tgname IN ('ts_insert_blocker', 'ts_cagg_invalidation_trigger'))
        AND (tgtype & 4 > 0 AND 'INSERT' = ANY ($3::text[]) OR tgtype & 8 > 0 AND 'DELETE' = ANY ($3)
             OR tgtype & 16 > 0 AND 'UPDATE' = ANY ($3))
), deferrables AS (
    SELECT connamespace, conname, condeferred FROM pg_constraint
    WHERE condeferrable AND (conrelid IN (TABLE family) OR confrelid IN (TABLE family) AND $3 <> '{INSERT}')
), opaque AS (
    SELECT edits_rows FROM functions
    WHERE lanname <> 'plpgsql' AND source <> 'suppress_redundant_updates_trigger' OR 'execute' = ANY (words)
        OR EXISTS (SELECT FROM pg_proc WHERE pronamespace <> 'pg_catalog'::regnamespace
                   AND prorettype <> 'trigger'::regtype AND provolatile <> 'i' AND lower(proname) = ANY (words))
), mentioned AS (
    SELECT c.oid, relkind FROM functions, pg_class c
    WHERE relkind IN ('r', 'p', 'v') AND (lower(relname) = ANY (words) OR strpos(source, '"' || lower(relname) || '"') > 0)
)
SELECT
    ARRAY(SELECT oid FROM family ORDER BY oid <> $1::text::regclass::oid) AS family,
    ARRAY(SELECT confrelid FROM pg_constraint WHERE conrelid IN (TABLE family) AND contype = 'f'
          UNION SELECT conrelid FROM pg_constraint WHERE confrelid IN (TABLE family)) AS related,
    ARRAY(SELECT relname::text FROM pg_class WHERE oid IN (TABLE family)) AS names,
    ARRAY(SELECT confrelid FROM pg_constraint WHERE conrelid IN (TABLE family) AND contype = 'f' AND NOT condeferred) AS parents,
    ARRAY(SELECT oid FROM mentioned UNION SELECT relid::oid FROM mentioned, pg_partition_tree(oid)) AS touched,
    EXISTS (TABLE opaque) OR EXISTS (
        SELECT FROM mentioned m WHERE relkind = 'v'
            OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = m.oid AND tgrelid NOT IN (TABLE family) AND NOT tgisinternal)
            OR EXISTS (SELECT FROM pg_constraint WHERE conrelid = m.oid AND contype = 'f' AND confrelid NOT IN (TABLE family))
    ) AS touches_anything,
    ARRAY(SELECT name::text FROM constraints WHERE ignores_record) AS unrelated_constraints,
    EXISTS (TABLE functions) AS has_triggers,
    EXISTS (SELECT FROM functions WHERE edits_rows AND source <> 'suppress_redundant_updates_trigger') AS may_skip,
    EXISTS (SELECT FROM functions WHERE source = 'suppress_redundant_updates_trigger') AS skips_redundant_updates,
    coalesce((SELECT bool_and(regexp_replace(source, '\m(els)?if\M[^;]*\mnew\.[^;]*\mthen\s+raise\M', '', 'g') !~ '\mraise\M')
              FROM functions WHERE 'raise' = ANY (words)), false) AS raises_on_content,
    EXISTS (SELECT FROM opaque WHERE edits_rows) OR EXISTS (
        SELECT FROM functions WHERE edits_rows AND source ~ '\m(insert\s+into|merge\s+into|delete\s+from|update\s[^;]*\mset)\M'
    ) AS may_route,
    coalesce((SELECT bool_and(regexp_replace(source, '\m(els)?if\M[^;]*\mnew\.[^;]*\mthen\s+return\M', '', 'g') !~ '\mreturn\s+null\M')
              FROM functions WHERE edits_rows AND source ~ '\mreturn\s+null\M'), false) AS skips_on_content,
    EXISTS (SELECT FROM unfilled WHERE attrelid = $1::text::regclass AND pg_get_serial_sequence($1, attname) IS NOT NULL) AS numbers_rows,
    EXISTS (SELECT FROM constraints WHERE kind = 'f') AS has_foreign_keys,
    EXISTS (SELECT FROM constraints WHERE kind IN ('u', 'x') AND NOT ignores_record) AS has_unique_keys,
    ARRAY(SELECT format('%s.%I', connamespace::regnamespace, conname) FROM deferrables
          WHERE NOT condeferred AND has_schema_privilege(connamespace, 'USAGE')) AS initially_immediate,
    EXISTS (TABLE deferrables) AS has_deferrable,
    EXISTS (SELECT FROM pg_attrdef JOIN unfilled ON (adrelid, adnum) = (attrelid, attnum) WHERE NOT is_generated) AS has_defaults,
    -- A row of a wider table may not fit in a page. COPY's WHERE clause needs SELECT, and has no system columns.
    (SELECT array_to_string('{false}'::text[]
         || ARRAY(SELECT format('%I IS NULL', attname) FROM pg_attribute WHERE attrelid = t.oid AND attnum > 0 AND attnotnull)
         || ARRAY(SELECT format('(%s) IS FALSE', pg_get_expr(conbin, conrelid)) FROM pg_constraint
                  WHERE conrelid = t.oid AND contype = 'c' ORDER BY conname), ' OR ')
     FROM pg_class t
     WHERE oid = $1::text::regclass AND relkind = 'r' AND relnatts <= 100 AND has_table_privilege(oid, 'SELECT')
         AND NOT EXISTS (SELECT FROM rules WHERE kind <> 'c' OR 0 >= ANY (keys))
         -- COPY fails with an internal error on a comparison that is negated, by NOT or by = or <> on booleans.
         AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = t.oid AND conbin::text ~ ':boolop not |:opno (85|91) ')
         AND NOT EXISTS (SELECT FROM pg_depend JOIN pg_constraint c ON (classid, objid) = ('pg_constraint'::regclass, c.oid)
                         WHERE conrelid = t.oid AND refclassid = 'pg_proc'::regclass)
    ) AS violation,
    ARRAY(SELECT relname::text FROM pg_inherits JOIN pg_class ON oid = inhrelid
          WHERE inhparent IN (TABLE family) AND inhrelid NOT IN (TABLE family) LIMIT 100) AS children,
    EXISTS (SELECT FROM pg_rewrite WHERE ev_class = $1::text::regclass AND ev_type = '3') AS has_insert_rules,
    row_security_active($1::text::regclass) AS has_row_security,
    EXISTS (SELECT FROM constraints WHERE kind = 'c' AND reads_unfilled)
        OR EXISTS (SELECT FROM unfilled WHERE is_generated)
        OR EXISTS (SELECT FROM pg_class WHERE oid IN (TABLE family) AND (relkind = 'p' OR relispartition))
        OR EXISTS (SELECT FROM pg_index JOIN pg_attribute ON attrelid = indexrelid
                   WHERE indrelid IN (TABLE family) AND (indexprs IS NOT NULL OR attlen < 0)) AS has_other_checks
