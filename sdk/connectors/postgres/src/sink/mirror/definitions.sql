-- The definitions of tables $1 and the other objects of schemas $2, in the order in which they can be created. A key is the
-- same in two databases if the definitions have the same effect. Columns $3 are left out.
WITH tables AS (
  SELECT c.*, c.oid::regclass::text AS name FROM pg_class AS c WHERE oid IN (SELECT to_regclass(name) FROM unnest($1::text[]) AS name)
), schemas AS (
  SELECT oid FROM pg_namespace WHERE nspname = ANY ($2::text[])
), of_extensions AS (
  SELECT objid FROM pg_depend WHERE deptype = 'e'
), views AS (
  SELECT oid, relkind = 'm' AND relispopulated AS has_rows FROM pg_class
  WHERE relkind IN ('v', 'm') AND relnamespace IN (TABLE schemas) AND oid NOT IN (TABLE of_extensions)
), columns AS (
  SELECT a.*, format('%s.%I', name, attname) AS name, format('ALTER TABLE %s ALTER COLUMN %I', name, attname) AS alter
  FROM tables JOIN pg_attribute AS a ON attrelid = tables.oid WHERE attnum > 0 AND NOT attisdropped AND attgenerated = ''
    AND attname <> ALL ($3::text[])
), sequences AS (
  SELECT seqrelid::regclass::text AS name, deptype, refobjid, refobjsubid, format_type(seqtypid, NULL) AS type,
    format('INCREMENT BY %s MINVALUE %s MAXVALUE %s START %s %sCYCLE', seqincrement, seqmin, seqmax, seqstart,
      CASE WHEN NOT seqcycle THEN 'NO ' END) AS options
  FROM pg_sequence JOIN pg_class AS c ON c.oid = seqrelid
  LEFT JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = seqrelid AND refclassid = classid AND deptype IN ('a', 'i')
  WHERE coalesce(refobjid IN (SELECT oid FROM tables), relnamespace IN (TABLE schemas) AND relname <> 'staged_id')
    AND seqrelid NOT IN (TABLE of_extensions)
), definitions (rank, name, key, statement, removal, affects_writes) AS (
  SELECT 0, format('extension %I', extname), NULL, format('CREATE EXTENSION %I SCHEMA %s CASCADE', extname, extnamespace::regnamespace),
    NULL, false
  FROM pg_extension
  UNION ALL
  SELECT 1, 'function ' || oid::regprocedure, NULL, NULL, NULL, false FROM pg_proc
  WHERE pronamespace IN (TABLE schemas) AND oid NOT IN (TABLE of_extensions)
  UNION ALL
  SELECT 2, 'sequence ' || s.name, concat(s.name, type, options),
    format('CREATE SEQUENCE IF NOT EXISTS %s; ALTER SEQUENCE %1$s AS %s %s%s', s.name, type, options,
      coalesce(' OWNED BY ' || c.name, '')) || CASE WHEN options LIKE 'INCREMENT BY 1 MINVALUE 1 %' THEN '' ELSE ' RESTART' END,
    NULL, false
  FROM sequences AS s LEFT JOIN columns AS c ON (attrelid, attnum) = (refobjid, refobjsubid) WHERE deptype IS DISTINCT FROM 'i'
  UNION ALL
  SELECT 3, 'default of ' || name, name || pg_get_expr(adbin, adrelid), format('%s SET DEFAULT %s', alter, pg_get_expr(adbin, adrelid)),
    alter || ' DROP DEFAULT', true
  FROM columns JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
  UNION ALL
  SELECT 4, 'NOT NULL of ' || name, NULL, alter || ' SET NOT NULL', alter || ' DROP NOT NULL', true FROM columns WHERE attnotnull
  UNION ALL
  SELECT 5, 'identity of ' || c.name, concat(c.name, attidentity, options),
    format('%s ADD GENERATED %s AS IDENTITY (%s)', alter, CASE attidentity WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, options),
    alter || ' DROP IDENTITY', true
  FROM columns AS c JOIN sequences ON (attrelid, attnum) = (refobjid, refobjsubid) AND deptype = 'i'
  UNION ALL
  SELECT CASE contype WHEN 'f' THEN 8 ELSE 6 END, format('constraint %I of %s', conname, name), name || pg_get_constraintdef(k.oid),
    format('ALTER TABLE %s ADD CONSTRAINT %I %s', name, conname, pg_get_constraintdef(k.oid)),
    format('ALTER TABLE %s DROP CONSTRAINT %I', name, conname), true
  FROM tables JOIN pg_constraint AS k ON conrelid = tables.oid WHERE contype IN ('c', 'f', 'p', 'u', 'x') AND conislocal AND conparentid = 0
  UNION ALL
  SELECT 6, format('constraint %I of domain %s', conname, contypid::regtype), contypid::regtype || pg_get_constraintdef(oid),
    format('ALTER DOMAIN %s ADD CONSTRAINT %I %s', contypid::regtype, conname, pg_get_constraintdef(oid)),
    format('ALTER DOMAIN %s DROP CONSTRAINT %I', contypid::regtype, conname), true
  FROM pg_constraint WHERE contype = 'c' AND contypid IN (SELECT atttypid FROM columns)
  UNION ALL
  SELECT 7, 'index ' || indexrelid::regclass, concat(name, indisunique, substring(pg_get_indexdef(indexrelid) FROM ' USING .*')),
    regexp_replace(pg_get_indexdef(indexrelid), ' ON ONLY ', ' ON '), 'DROP INDEX ' || indexrelid::regclass, indisunique
  FROM tables JOIN pg_index ON indrelid = tables.oid JOIN pg_class AS index ON index.oid = indexrelid
  WHERE indisvalid AND NOT index.relispartition
    AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = tables.oid AND conindid = indexrelid AND contype <> 'f')
  UNION ALL
  SELECT 9, format('trigger %I of %s', tgname, name), concat(pg_get_triggerdef(t.oid), tgenabled = 'D'),
    concat(pg_get_triggerdef(t.oid), CASE tgenabled WHEN 'D' THEN format('; ALTER TABLE %s DISABLE TRIGGER %I', name, tgname) END),
    format('DROP TRIGGER %I ON %s', tgname, name), true
  FROM tables JOIN pg_trigger AS t ON tgrelid = tables.oid WHERE NOT tgisinternal AND tgparentid = 0
  UNION ALL
  SELECT 10, format('policy %I of %s', polname, name), NULL, NULL, NULL, false FROM tables JOIN pg_policy ON polrelid = tables.oid
  UNION ALL
  SELECT 11, 'row security of ' || name, NULL, format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY', name), NULL, false
  FROM tables WHERE relrowsecurity
  UNION ALL
  SELECT 12, 'view ' || oid::regclass, NULL, NULL, NULL, false FROM views
  UNION ALL
  SELECT 13, 'rows of view ' || oid::regclass, NULL, 'REFRESH MATERIALIZED VIEW ' || oid::regclass, NULL, false FROM views WHERE has_rows
)
-- A restored expression can have its casts and parentheses in other places.
SELECT coalesce(regexp_replace(key, '::[a-z ]+(\[\])?|[() ]', '', 'g'), name), name, statement, removal, affects_writes
FROM definitions ORDER BY rank, name COLLATE "C"
