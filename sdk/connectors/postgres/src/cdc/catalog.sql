-- Continues members.sql, and describes the publication as JSON. $2 asks for the expressions of generated columns, which
-- takes a lock on their tables.
, tables AS (
  SELECT c.oid::int8, s.nspname AS schema, c.relname AS name, c.relfilenode::int8 AS file, c.xmin::text::int8 AS version,
    CASE WHEN p.pubviaroot THEN m.root::int8 WHEN c.relkind <> 'p' THEN c.oid::int8 ELSE 0 END AS published_as,
    c.relkind = 'p' AS is_partitioned, c.relkind <> 'f' AND c.relpersistence = 'p' AS is_logged,
    c.relreplident = 'f' AS has_full_identity, o.options ->> 'prqual' IS NOT NULL AS has_filter,
    c.relrowsecurity AND row_security_active(c.oid) AS has_row_security,
    concat(m.by_name, ':', m.by_schema || '.' || d.xmin, ':', i.xmin) AS membership, m.by_name IS NOT NULL AS is_named,
    m.depth = 0 AS is_listed, m.since::text::int8 AS listed_version,
    CASE WHEN m.by_schema IS NOT NULL THEN d.xmin::text::int8 END AS schema_version,
    -- Catalog rows that CREATE TABLE wrote have the xmin and cmin of the table's system columns. SET LOGGED replaces the
    -- file, SET SCHEMA updates the dependency, and ATTACH PARTITION updates every column.
    c.relfilenode IN (0, c.oid) AND (m.by_schema IS NULL OR (d.xmin = born.xmin AND d.cmin = born.cmin) IS TRUE)
      AND (NOT c.relispartition OR a.has_original IS TRUE) AS is_created_in_place,
    born.xmin::text::int8 AS first_version, toast.xmin::text::int8 AS toast_version, c.relnatts AS last_number,
    CASE WHEN i.inhrelid IS NOT NULL THEN json_build_object('version', i.xmin::text::int8, 'command', i.cmin::text::int8,
      'created_by', CASE WHEN i.xmin = born.xmin THEN born.cmin::text::int8 END) END AS attachment,
    CASE WHEN m.root <> c.oid THEN i.inhparent::int8 ELSE 0 END AS parent,
    ARRAY(SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = c.oid AND NOT c.relispartition ORDER BY inhseqno) AS inherits,
    CASE WHEN m.root <> c.oid THEN pg_get_expr(c.relpartbound, 0) ELSE '' END AS bound,
    CASE WHEN c.relkind = 'p' AND $2 THEN pg_get_partkeydef(c.oid) ELSE '' END AS partition_key,
    -- The one key column, if a bound selects the same rows in any database.
    (SELECT partattrs[0] FROM pg_partitioned_table JOIN pg_opclass AS class ON class.oid = partclass[0]
     WHERE partrelid = c.oid AND partnatts = 1 AND partattrs[0] > 0 AND opcdefault AND class.oid < 16384
       AND (partstrat = 'r' AND partcollation[0] = 0 OR partstrat = 'l' AND partcollation[0] < 16384)) AS partition_column,
    k.indisprimary IS TRUE AS has_primary_key,
    EXISTS (SELECT FROM pg_publication_rel AS r JOIN pg_publication AS other ON other.oid = prpubid
            WHERE prrelid IN (c.oid, m.root) AND (other.pubupdate OR other.pubdelete)
              AND to_jsonb(r) ->> 'prattrs' IS NOT NULL) AS has_column_list,
    coalesce(a.columns, '[]') AS columns,
    (SELECT coalesce(json_agg(json_build_object('name', name, 'identity', identity, 'outline', CASE WHEN tree IS NOT NULL THEN (
       -- The operators, function calls, columns and constants of an expression, without its types and casts.
       SELECT md5(head || string_agg(coalesce(oprname, proname, token[3]), ' ' ORDER BY place))
       FROM regexp_matches(tree, ':opno ([0-9]+)|:funcid ([0-9]+)[^{]*:funcformat 0|(:varattno [0-9]+|:constvalue [^]}]*|:(?:boolop|useOr|[a-z]+testtype) [a-z0-9]+)', 'g')
         WITH ORDINALITY AS found (token, place)
       LEFT JOIN pg_operator ON pg_operator.oid = token[1]::oid LEFT JOIN pg_proc ON pg_proc.oid = token[2]::oid
     ) END) ORDER BY NOT is_foreign, name), '[]') FROM (
       SELECT conname AS name, contype = 'f' AS is_foreign, md5(concat(contype, conkey, confrelid, conbin, condeferrable,
         CASE WHEN contype = 'f' THEN ARRAY(SELECT typcategory FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
                                            WHERE attrelid = c.oid AND attnum = ANY (conkey) ORDER BY attnum) END)) AS identity,
         concat(contype, conkey, condeferrable) AS head, conbin::text AS tree
       FROM pg_constraint WHERE conrelid = c.oid AND contype IN ('c', 'f', 'p', 'u', 'x') AND conislocal AND conparentid = 0
       UNION ALL
       SELECT index.relname, false, md5(concat(indkey, indexprs, indpred)), concat(indkey), nullif(concat(indexprs, indpred), '')
       FROM pg_index JOIN pg_class AS index ON index.oid = indexrelid
       WHERE indrelid = c.oid AND indisunique AND NOT index.relispartition
         AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND conindid = indexrelid AND contype <> 'f')
     ) AS rule) AS constraints,
    -- The extensions, collations and functions that the table's columns and partition key use.
    (SELECT coalesce(json_agg(needed ORDER BY is_function, name, "column"), '[]') FROM (
       SELECT user_of.number AS "column", dep.deptype = 'e' AS has_table, e.oid IS NULL AND f.oid IS NOT NULL AS is_function,
         (SELECT nspname FROM pg_namespace WHERE oid = coalesce(extnamespace, collnamespace, pronamespace)) AS schema,
         coalesce('extension ' || extname, 'collation ' || l.oid::regcollation, 'function ' || f.oid::regprocedure) AS name,
         CASE WHEN e.oid IS NOT NULL THEN format('CREATE EXTENSION IF NOT EXISTS %I SCHEMA %s CASCADE', extname, extnamespace::regnamespace)
           WHEN l.oid IS NULL THEN pg_get_functiondef(f.oid)
           ELSE format('CREATE COLLATION IF NOT EXISTS %s (%s)', l.oid::regcollation, concat_ws(', ',
             CASE collprovider WHEN 'c' THEN format('lc_collate = %L, lc_ctype = %L', collcollate, collctype)
               ELSE format('provider = %s, locale = %L', CASE collprovider WHEN 'i' THEN 'icu' ELSE 'builtin' END,
                 coalesce(to_jsonb(l) ->> 'colllocale', to_jsonb(l) ->> 'colliculocale', collcollate)) END,
             'rules = ' || quote_literal(to_jsonb(l) ->> 'collicurules'), 'deterministic = ' || collisdeterministic)) END AS statement
       FROM (SELECT 'pg_class'::regclass::oid, c.oid, NULL::int
             UNION ALL SELECT 'pg_attrdef'::regclass::oid, pg_attrdef.oid, adnum FROM pg_attrdef
             JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum WHERE adrelid = c.oid AND attgenerated <> '') AS used (class, id, number)
       JOIN pg_depend AS dep ON dep.classid = used.class AND dep.objid = used.id
       CROSS JOIN LATERAL (SELECT coalesce(used.number, dep.objsubid)) AS user_of (number)
       LEFT JOIN pg_extension AS e ON e.oid = CASE WHEN dep.deptype = 'e' THEN dep.refobjid ELSE (
         SELECT refobjid FROM pg_depend WHERE classid = dep.refclassid AND objid = dep.refobjid AND deptype = 'e'
           AND classid NOT IN ('pg_class'::regclass, 'pg_type'::regclass, 'pg_namespace'::regclass)) END
       LEFT JOIN pg_collation AS l ON dep.refclassid = 'pg_collation'::regclass AND l.oid = dep.refobjid
       LEFT JOIN pg_proc AS f ON dep.refclassid = 'pg_proc'::regclass AND f.oid = dep.refobjid AND f.oid >= 16384
       WHERE $2 AND coalesce(e.oid, l.oid, f.oid) IS NOT NULL
     ) AS needed) AS prerequisites
  FROM members AS m
  CROSS JOIN publication AS p
  JOIN pg_class AS c ON c.oid = m.oid
  JOIN pg_namespace AS s ON s.oid = c.relnamespace
  JOIN pg_attribute AS born ON born.attrelid = c.oid AND born.attnum = -1
  LEFT JOIN pg_attribute AS toast ON toast.attrelid = c.reltoastrelid AND toast.attnum = -1
  LEFT JOIN (SELECT oid, to_jsonb(r) AS options FROM pg_publication_rel AS r) AS o ON o.oid = m.by_name AND m.by_schema IS NULL
  LEFT JOIN pg_inherits AS i ON i.inhrelid = c.oid AND c.relispartition
  LEFT JOIN pg_depend AS d ON d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.refclassid = 'pg_namespace'::regclass
  LEFT JOIN pg_index AS k ON k.indrelid = c.oid AND k.indimmediate AND k.indisvalid
    AND CASE c.relreplident WHEN 'i' THEN k.indisreplident WHEN 'n' THEN false ELSE k.indisprimary END
  CROSS JOIN LATERAL (
    SELECT bool_or(a.xmin = born.xmin AND a.cmin = born.cmin) AS has_original, json_agg(json_build_object(
      'number', attnum, 'name', attname, 'type_id', ARRAY[atttypid::int8, atttypmod], 'version', a.xmin::text::int8,
      'type_name', format_type(atttypid, atttypmod),
      'collation', CASE WHEN attcollation <> typcollation THEN attcollation::regcollation::text END,
      'is_published', CASE WHEN o.options ->> 'prattrs' IS NOT NULL THEN o.options -> 'prattrs' @> to_jsonb(attnum)
        ELSE attgenerated = '' OR (attgenerated = 's' AND p.has_generated IS TRUE) END,
      'key_index', array_position((k.indkey::int2[])[0:k.indnkeyatts - 1], attnum),
      'is_not_null', attnotnull, 'has_default', atthasdef AND attgenerated = '', 'initial', array_to_string(attmissingval, ''),
      'generated', CASE WHEN attgenerated <> '' THEN format('GENERATED ALWAYS AS (%s) %s',
        (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum AND $2),
        CASE attgenerated WHEN 's' THEN 'STORED' ELSE 'VIRTUAL' END) END,
      'can_be_large', attlen = -1 AND c.reltoastrelid <> 0,
      'is_readable', (has_schema_privilege(s.oid, 'USAGE') AND has_column_privilege(c.oid, attnum, 'SELECT')) IS NOT FALSE
    ) ORDER BY attnum) AS columns
    FROM pg_attribute AS a JOIN pg_type ON pg_type.oid = atttypid WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
  ) AS a
), parts (whole, part) AS (
  -- The user-defined types that the tables use, directly or within other types.
  SELECT 0::oid, atttypid FROM pg_attribute JOIN members ON attrelid = members.oid WHERE attnum > 0 AND atttypid >= 16384
  UNION
  SELECT t.oid, inside FROM parts JOIN pg_type AS t ON t.oid = part, LATERAL (
    VALUES (typbasetype), (typelem)
    UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
    UNION ALL SELECT CASE rngtypid WHEN t.oid THEN rngsubtype ELSE rngtypid END FROM pg_range WHERE t.oid IN (rngtypid, rngmultitypid)
  ) AS nested (inside) WHERE inside >= 16384
), types AS (
  SELECT t.oid::int8, nspname AS schema, format_type(t.oid, NULL) AS name, typname AS short_name,
    concat_ws(' ', typtype, format_type(nullif(typbasetype, 0), typtypmod),
      (SELECT format_type(rngsubtype, NULL) FROM pg_range WHERE rngtypid = t.oid)) AS basis,
    ARRAY(SELECT part::int8 FROM parts WHERE whole = t.oid ORDER BY 1) AS parts,
    ARRAY(SELECT xmin::text::int8 FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 ORDER BY attnum) AS field_versions,
    CASE WHEN typtype = 'e' THEN (
      SELECT coalesce(json_agg(json_build_object('oid', oid::int8, 'text', enumlabel, 'version', xmin::text::int8) ORDER BY enumsortorder), '[]')
      FROM pg_enum WHERE enumtypid = t.oid) END AS labels,
    CASE WHEN (SELECT relkind FROM pg_class WHERE oid = typrelid) = 'c' THEN (
      SELECT coalesce(json_agg(ARRAY[attname::text, format_type(atttypid, atttypmod)] ORDER BY attnum), '[]')
      FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped) END AS fields,
    coalesce(
      (SELECT format('CREATE EXTENSION IF NOT EXISTS %I SCHEMA %I', extname, nspname)
       FROM pg_depend JOIN pg_extension AS e ON e.oid = refobjid WHERE classid = 'pg_type'::regclass AND objid = t.oid AND deptype = 'e'),
      CASE WHEN typtype = 'd' THEN format('CREATE DOMAIN %s AS %s', format_type(t.oid, NULL), format_type(typbasetype, typtypmod)) END,
      (SELECT format('CREATE TYPE %s AS RANGE (subtype = %s, multirange_type_name = %s)',
         format_type(t.oid, NULL), format_type(rngsubtype, NULL), format_type(rngmultitypid, NULL))
       FROM pg_range WHERE rngtypid = t.oid)) AS statement
  FROM pg_type AS t JOIN pg_namespace AS s ON s.oid = typnamespace WHERE t.oid IN (SELECT part FROM parts)
)
SELECT json_build_object(
  'reading', (SELECT reading FROM reading), 'database', current_database(), 'version', concat(oid, ':', version),
  'publishes_all', pubinsert AND pubupdate AND pubdelete AND pubtruncate,
  'needs_identity', pubupdate OR pubdelete, 'publishes_truncate', pubtruncate,
  'takes_new_tables', takes_new_tables, 'control_tables', ARRAY(SELECT oid::int8 FROM control),
  'restricts_generated', has_generated IS NOT NULL, 'last_label', (SELECT coalesce(max(oid)::int8, 0) FROM pg_enum),
  'tables', (SELECT coalesce(json_agg(tables ORDER BY oid), '[]') FROM tables),
  'types', (SELECT coalesce(json_agg(types ORDER BY oid), '[]') FROM types)
)::text FROM publication
