-- The start of a query about publication $1. Unlike pg_publication_tables, it takes no table locks and sees one snapshot.
-- Columns that only newer servers have are read through to_jsonb.
WITH RECURSIVE publication AS (
  SELECT p.*, p.xmin AS version, to_jsonb(p) ->> 'pubgencols' = 's' AS has_generated,
    p.puballtables OR EXISTS (SELECT FROM pg_publication_namespace AS n WHERE n.pnpubid = p.oid) AS takes_new_tables
  FROM pg_publication AS p WHERE pubname = $1
), control AS (
  -- See control_tables.rs.
  SELECT c.oid FROM pg_class AS c JOIN (VALUES $signatures) AS own (prefix, names)
    ON starts_with(relname, prefix) AND (prefix <> '' OR relnatts = cardinality(names))
  WHERE relkind = 'r' AND c.oid >= 16384
    AND cardinality(names) = (SELECT count(*) FROM pg_attribute WHERE attrelid = c.oid AND attname = ANY (names))
), listed AS (
  SELECT c.oid, r.oid AS by_name, n.oid AS by_schema, coalesce(n.xmin, r.xmin) AS since
  FROM publication AS p CROSS JOIN pg_class AS c
  LEFT JOIN pg_publication_rel AS r ON r.prpubid = p.oid AND r.prrelid = c.oid
  LEFT JOIN pg_publication_namespace AS n ON n.pnpubid = p.oid AND n.pnnspid = c.relnamespace
  WHERE c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND c.oid >= 16384 AND c.oid NOT IN (TABLE control)
    AND (p.puballtables OR r.oid IS NOT NULL OR n.oid IS NOT NULL)
), tree AS (
  SELECT oid, oid AS root, 0 AS depth, by_name, by_schema, since FROM listed
  UNION ALL
  SELECT c.oid, root, depth + 1, NULL, NULL, NULL FROM tree JOIN pg_inherits ON inhparent = tree.oid AND NOT inhdetachpending
  JOIN pg_class AS c ON c.oid = inhrelid AND c.relispartition
), members AS (
  SELECT DISTINCT ON (oid) oid, first_value(root) OVER (PARTITION BY oid ORDER BY depth DESC) AS root, depth, by_name, by_schema, since
  FROM tree ORDER BY oid, depth
), versions (item) AS (
  -- Every catalog row that defines the published data, with the transaction that wrote it.
  SELECT concat('publication', oid, ' ', version) FROM publication
  UNION ALL
  SELECT concat('table', c.oid, ' ', c.xmin, ' ', c.relfilenode, ' ', root, ' ', by_name, ' ', by_schema, ' ', nspname)
  FROM members JOIN pg_class AS c USING (oid) JOIN pg_namespace AS s ON s.oid = c.relnamespace
  UNION ALL
  SELECT concat('column', attrelid, ' ', attnum, ' ', xmin) FROM pg_attribute
  WHERE attnum > 0 AND attrelid = ANY (ARRAY(SELECT oid FROM members UNION ALL SELECT oid FROM pg_class WHERE relkind = 'c'))
  UNION ALL
  SELECT concat('parent', inhrelid, ' ', xmin) FROM pg_inherits WHERE inhrelid IN (SELECT oid FROM members)
  UNION ALL
  SELECT concat('index', indexrelid, ' ', xmin) FROM pg_index WHERE indisunique AND indrelid IN (SELECT oid FROM members)
  UNION ALL
  SELECT concat('constraint', oid, ' ', xmin) FROM pg_constraint WHERE conrelid IN (SELECT oid FROM members)
  UNION ALL
  SELECT concat('type', oid, ' ', xmin, ' ', typnamespace::regnamespace) FROM pg_type WHERE typtype IN ('d', 'e', 'r') AND oid >= 16384
  UNION ALL
  SELECT concat('label', oid, ' ', xmin) FROM pg_enum
), reading AS (
  SELECT json_build_object(
    'fingerprint', (SELECT md5(sum(hashtextextended(item COLLATE "C", 0))::text) FROM versions),
    'inserted', CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_insert_lsn() ELSE pg_last_wal_replay_lsn() END - '0/0',
    'oldest', pg_snapshot_xmin(now)::text::int8 % 4294967296, 'next', pg_snapshot_xmax(now)::text::int8 % 4294967296,
    'running', ARRAY(SELECT id::text::int8 % 4294967296 FROM pg_snapshot_xip(now) AS id)
  ) AS reading FROM pg_current_snapshot() AS now
)
