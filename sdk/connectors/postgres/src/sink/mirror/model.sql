-- Describes as JSON the tables with schemas $1 and names $2, their relatives, the types named $3, and which of the
-- prerequisites $4 exist. See `Model`.
WITH RECURSIVE above AS (
  SELECT c.oid FROM unnest($1::text[], $2::text[]) AS named (schema, name)
  JOIN pg_namespace AS s ON nspname = schema::name JOIN pg_class AS c ON relnamespace = s.oid AND relname = named.name::name
  UNION SELECT inhparent FROM above JOIN pg_inherits ON inhrelid = above.oid
), family AS (
  SELECT oid FROM above UNION SELECT inhrelid FROM family JOIN pg_inherits ON inhparent = family.oid
), tables AS (
  SELECT c.oid::int8, nspname AS schema, relname AS name, relispartition AS is_partition,
    ARRAY(SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno) AS parents,
    CASE relkind WHEN 'p' THEN pg_get_partkeydef(c.oid) ELSE '' END AS partition_key,
    coalesce(pg_get_expr(relpartbound, 0), '') AS bound,
    (SELECT coalesce(json_agg(json_build_object(
       'name', attname, 'type_name', format_type(atttypid, atttypmod), 'is_not_null', attnotnull AND attidentity = '',
       'is_identity', attidentity <> '',
       'default', (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum AND attgenerated = ''),
       'generated', CASE WHEN attgenerated <> '' THEN format('GENERATED ALWAYS AS (%s) %s',
         (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum),
         CASE attgenerated WHEN 's' THEN 'STORED' ELSE 'VIRTUAL' END) END
     ) ORDER BY attnum), '[]') FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) AS columns,
    (SELECT coalesce(json_agg(rule), '[]') FROM (
       SELECT conname AS name, true AS is_constraint, contype = 'p' AS is_primary, contype IN ('p', 'u') AS is_key,
         ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (conkey)) AS columns
       FROM pg_constraint WHERE conrelid = c.oid AND contype IN ('c', 'f', 'p', 'u', 'x')
       UNION ALL
       SELECT index.relname, false, false, indpred IS NULL AND indexprs IS NULL AND indisvalid,
         ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]))
       FROM pg_index JOIN pg_class AS index ON index.oid = indexrelid
       WHERE indrelid = c.oid AND indisunique
         AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND conindid = indexrelid AND contype <> 'f')
     ) AS rule) AS rules,
    -- The objects that keep the table, a column or a constraint from being dropped or retyped.
    (SELECT coalesce(json_agg(dependent), '[]') FROM (
       SELECT DISTINCT attname AS "column", own.conname AS rule, object.kind, object.sql, index.relname AS index,
         pg_get_indexdef(index.oid) AS definition
       FROM pg_depend AS d
       LEFT JOIN pg_attribute ON d.refclassid = 'pg_class'::regclass AND attrelid = c.oid AND attnum = refobjsubid AND attnum > 0
       LEFT JOIN pg_constraint AS own ON d.refclassid = 'pg_constraint'::regclass AND own.oid = refobjid
       CROSS JOIN LATERAL (
         SELECT 'view', format('DROP %sVIEW IF EXISTS %s CASCADE', CASE v.relkind WHEN 'm' THEN 'MATERIALIZED ' END, v.oid::regclass)
         FROM pg_rewrite AS r JOIN pg_class AS v ON v.oid = ev_class AND v.relkind IN ('v', 'm')
         WHERE classid = 'pg_rewrite'::regclass AND r.oid = objid
         UNION ALL
         SELECT 'clause', format('DROP TRIGGER IF EXISTS %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger AS t
         WHERE classid = 'pg_trigger'::regclass AND t.oid = objid AND refobjsubid > 0 AND tgparentid = 0
         UNION ALL
         SELECT 'clause', format('DROP POLICY IF EXISTS %I ON %s', polname, polrelid::regclass) FROM pg_policy AS p
         WHERE classid = 'pg_policy'::regclass AND p.oid = objid AND refobjsubid > 0
         UNION ALL
         SELECT 'index', format('DROP INDEX IF EXISTS %s', indexrelid::regclass) FROM pg_index JOIN pg_class AS i ON i.oid = indexrelid
         WHERE classid = 'pg_class'::regclass AND indexrelid = objid AND NOT i.relispartition AND (indpred IS NOT NULL OR indexprs IS NOT NULL
           OR EXISTS (SELECT FROM pg_opclass JOIN pg_am ON pg_am.oid = opcmethod
                      WHERE pg_opclass.oid = ANY (indclass::oid[]) AND (NOT opcdefault OR amname <> 'btree')))
         UNION ALL
         SELECT 'reference', format('ALTER TABLE IF EXISTS %s DROP CONSTRAINT IF EXISTS %I', conrelid::regclass, f.conname)
         FROM pg_constraint AS f WHERE classid = 'pg_constraint'::regclass AND f.oid = objid AND confrelid = c.oid AND conparentid = 0
       ) AS object (kind, sql)
       LEFT JOIN pg_class AS index ON object.kind = 'index' AND index.oid = objid
       WHERE (refclassid, refobjid) IN (SELECT 'pg_class'::regclass::oid, c.oid
                                        UNION ALL SELECT 'pg_constraint'::regclass::oid, oid FROM pg_constraint WHERE conrelid = c.oid)
     ) AS dependent) AS dependents
  FROM family JOIN pg_class AS c USING (oid) JOIN pg_namespace AS s ON s.oid = relnamespace
), types AS (
  SELECT format_type(t.oid, NULL) AS name,
    concat_ws(' ', typtype, format_type(nullif(typbasetype, 0), typtypmod),
      (SELECT format_type(rngsubtype, NULL) FROM pg_range WHERE rngtypid = t.oid)) AS basis,
    ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder) AS labels,
    (SELECT coalesce(json_agg(ARRAY[attname::text, format_type(atttypid, atttypmod)] ORDER BY attnum), '[]')
     FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped) AS fields
  FROM pg_type AS t WHERE cardinality($3::text[]) > 0 AND t.oid >= 16384 AND format_type(t.oid, NULL) = ANY ($3)
)
SELECT json_build_object(
  'tables', (SELECT coalesce(json_object_agg(oid, tables), '{}') FROM tables),
  'types', (SELECT coalesce(json_object_agg(name, types), '{}') FROM types),
  'prerequisites', ARRAY(SELECT name FROM (
    SELECT 'extension ' || extname FROM pg_extension UNION ALL SELECT 'collation ' || oid::regcollation FROM pg_collation
    UNION ALL SELECT 'function ' || oid::regprocedure FROM pg_proc WHERE oid >= 16384
  ) AS found (name) WHERE cardinality($4::text[]) > 0 AND name = ANY ($4)),
  'schemas', ARRAY(SELECT nspname FROM pg_namespace WHERE NOT starts_with(nspname, 'pg_'))
)::text
