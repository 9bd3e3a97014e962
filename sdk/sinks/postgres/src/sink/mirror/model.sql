-- Describes as JSON the tables with schemas $1 and names $2, their relatives, and the types named $3. See `Model`.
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
     ) AS rule) AS rules
  FROM family JOIN pg_class AS c USING (oid) JOIN pg_namespace AS s ON s.oid = relnamespace
), types AS (
  SELECT format_type(t.oid, NULL) AS name,
    ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder) AS labels,
    (SELECT coalesce(json_agg(ARRAY[attname::text, format_type(atttypid, atttypmod)] ORDER BY attnum), '[]')
     FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped) AS fields
  FROM pg_type AS t WHERE cardinality($3::text[]) > 0 AND t.oid >= 16384 AND format_type(t.oid, NULL) = ANY ($3)
)
SELECT json_build_object(
  'tables', (SELECT coalesce(json_object_agg(oid, tables), '{}') FROM tables),
  'types', (SELECT coalesce(json_object_agg(name, types), '{}') FROM types),
  'schemas', ARRAY(SELECT nspname FROM pg_namespace WHERE NOT starts_with(nspname, 'pg_'))
)::text
