-- Describes publication $1 as JSON. Unlike pg_publication_tables, this takes no table locks and sees one snapshot.
-- Columns that only newer servers have are read through to_jsonb.
WITH RECURSIVE publication AS (
  SELECT p.*, p.xmin AS version, to_jsonb(p) ->> 'pubgencols' = 's' AS has_generated FROM pg_publication AS p WHERE pubname = $1
), listed AS (
  SELECT c.oid, r.oid AS by_name, n.oid AS by_schema, CASE WHEN n.oid IS NULL THEN to_jsonb(r) END AS options
  FROM publication AS p CROSS JOIN pg_class AS c
  LEFT JOIN pg_publication_rel AS r ON r.prpubid = p.oid AND r.prrelid = c.oid
  LEFT JOIN pg_publication_namespace AS n ON n.pnpubid = p.oid AND n.pnnspid = c.relnamespace
  WHERE c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND c.oid >= 16384
    AND (p.puballtables OR r.oid IS NOT NULL OR n.oid IS NOT NULL)
), tree AS (
  SELECT oid, oid AS root, 0 AS depth, by_name, by_schema, options FROM listed
  UNION ALL
  SELECT c.oid, root, depth + 1, NULL, NULL, NULL FROM tree JOIN pg_inherits ON inhparent = tree.oid
  JOIN pg_class AS c ON c.oid = inhrelid AND c.relispartition
), members AS (
  SELECT DISTINCT ON (oid) oid, first_value(root) OVER (PARTITION BY oid ORDER BY depth DESC) AS root, by_name, by_schema, options
  FROM tree ORDER BY oid, depth
), tables AS (
  SELECT c.oid::int8, s.nspname AS schema, c.relname AS name, c.relfilenode::int8 AS file, c.xmin::text::int8 AS version,
    CASE WHEN p.pubviaroot THEN m.root::int8 WHEN c.relkind <> 'p' THEN c.oid::int8 ELSE 0 END AS published_as,
    c.relkind = 'p' AS is_partitioned, c.relkind <> 'f' AND c.relpersistence = 'p' AS is_logged,
    c.relreplident = 'f' AS has_full_identity, m.options ->> 'prqual' IS NOT NULL AS has_filter,
    c.relrowsecurity AND row_security_active(c.oid) AS has_row_security,
    concat(m.by_name, ':', m.by_schema || '.' || d.xmin, ':', i.xmin) AS membership, m.by_name IS NOT NULL AS is_named,
    -- Catalog rows that CREATE TABLE wrote have the xmin and cmin of the table's system columns. SET LOGGED replaces the
    -- file, SET SCHEMA updates the dependency, and ATTACH PARTITION updates every column.
    c.relfilenode IN (0, c.oid) AND (m.by_schema IS NULL OR (d.xmin = born.xmin AND d.cmin = born.cmin) IS TRUE)
      AND (NOT c.relispartition OR a.has_original IS TRUE) AS is_created_in_place,
    coalesce(a.columns, '[]') AS columns
  FROM members AS m
  CROSS JOIN publication AS p
  JOIN pg_class AS c ON c.oid = m.oid
  JOIN pg_namespace AS s ON s.oid = c.relnamespace
  JOIN pg_attribute AS born ON born.attrelid = c.oid AND born.attnum = -1
  LEFT JOIN pg_inherits AS i ON i.inhrelid = c.oid AND c.relispartition
  LEFT JOIN pg_depend AS d ON d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.refclassid = 'pg_namespace'::regclass
  LEFT JOIN pg_index AS k ON k.indrelid = c.oid AND k.indimmediate AND k.indisvalid
    AND CASE c.relreplident WHEN 'i' THEN k.indisreplident WHEN 'n' THEN false ELSE k.indisprimary END
  CROSS JOIN LATERAL (
    SELECT bool_or(a.xmin = born.xmin AND a.cmin = born.cmin) AS has_original, json_agg(json_build_object(
      'number', attnum, 'name', attname, 'type_id', ARRAY[atttypid::int8, atttypmod], 'version', a.xmin::text::int8,
      'is_published', CASE WHEN m.options ->> 'prattrs' IS NOT NULL THEN m.options -> 'prattrs' @> to_jsonb(attnum)
        ELSE attgenerated = '' OR (attgenerated = 's' AND p.has_generated IS TRUE) END,
      'is_key', (attnum = ANY ((k.indkey::int2[])[0:k.indnkeyatts - 1])) IS TRUE,
      'starts_null', NOT (attnotnull OR atthasdef OR atthasmissing),
      'has_default', atthasdef AND attgenerated = '', 'initial', array_to_string(attmissingval, ''),
      'can_be_large', attlen = -1 AND c.reltoastrelid <> 0,
      'is_readable', (has_schema_privilege(s.oid, 'USAGE') AND has_column_privilege(c.oid, attnum, 'SELECT')) IS NOT FALSE
    ) ORDER BY attnum) AS columns
    FROM pg_attribute AS a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
  ) AS a
)
SELECT json_build_object(
  'flushed', pg_current_wal_flush_lsn() - '0/0', 'inserted', pg_current_wal_insert_lsn() - '0/0',
  'database', current_database(), 'version', concat(oid, ':', version),
  'publishes_all', pubinsert AND pubupdate AND pubdelete AND pubtruncate,
  'needs_identity', pubupdate OR pubdelete, 'publishes_truncate', pubtruncate,
  'tables', (SELECT coalesce(json_agg(tables ORDER BY oid), '[]') FROM tables)
)::text FROM publication
