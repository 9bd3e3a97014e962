-- The statements that create a control table like $1, and the types of its columns.
SELECT concat_ws('; ',
         format('CREATE TABLE %s (%s)', $1::text, concat_ws(', ', columns, constraints)),
         indexes,
         format('COMMENT ON TABLE %s IS %L', $1::text, obj_description(t, 'pg_class'))),
       types
FROM to_regclass($1::text) AS t,
  LATERAL (
    SELECT string_agg(concat_ws(' ',
             quote_ident(attname),
             format_type(atttypid, atttypmod),
             'COLLATE ' || nullif(attcollation, 0)::regcollation::text,
             'DEFAULT ' || pg_get_expr(adbin, adrelid),
             CASE WHEN attnotnull THEN 'NOT NULL' END), ', ' ORDER BY attnum),
           array_agg(format_type(atttypid, NULL))
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attrelid = t AND attnum > 0 AND NOT attisdropped
  ) AS a (columns, types),
  LATERAL (
    SELECT string_agg(pg_get_constraintdef(oid), ', ') FROM pg_constraint WHERE conrelid = t AND contype IN ('p', 'c')
  ) AS c (constraints),
  LATERAL (
    SELECT string_agg(pg_get_indexdef(indexrelid), '; ') FROM pg_index WHERE indrelid = t AND NOT indisprimary
  ) AS i (indexes)
