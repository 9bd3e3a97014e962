CREATE TYPE mood AS ENUM ('glad', 'it''s, "ok"');
CREATE TYPE pair AS (a int, b text);
CREATE DOMAIN code AS varchar(3) NOT NULL CHECK (VALUE <> '');
CREATE TABLE types AS SELECT 1 AS id, (-32768)::int2, 9223372036854775807::int8, 1.10::numeric(9, 2), 'NaN'::numeric AS nan,
  '-0'::float4, 0.1::float8 + 0.2 AS sum, '-Infinity'::float8, '-1234.56'::money, true AS yes, 'a'::char(4), 'b '::varchar(4),
  E'\\.\n\\N\t\r\b\\U "ä😀" {,}'::text, '\N' AS null_mark, '\U' AS unchanged_mark, '' AS empty, 'NULL' AS word, 'x'::"char", 'n'::name,
  '\x005c0a'::bytea, '0044-03-15 BC'::date, '24:00'::time, '01:02:03.456+05:30'::timetz, 'infinity'::timestamp,
  '2024-02-03 04:05:06.789012+09'::timestamptz, '-1 year 2 days -00:00:00.5'::interval, gen_random_uuid() AS uuid,
  '{"a": 1,  "a": "\n"}'::json, '{"b": [1.0, null]}'::jsonb, '$.a[*]'::jsonpath, 'text <b>x</b>'::xml, '10.0.0.1'::inet,
  '::/0'::cidr, '08:00:2b:01:02:03'::macaddr, '08:00:2b:01:02:03:04:05'::macaddr8, B'101'::bit(3), B'10'::varbit,
  '(1,2)'::point, '{1,2,3}'::line, '[(0,0),(1,1)]'::lseg, '(1,1),(0,0)'::box, '[(0,0),(1,1)]'::path,
  '((0,0),(1,1),(1,0))'::polygon, '<(0,0),2>'::circle, 'a:1 b'::tsvector, 'a & !b'::tsquery, '[1,5)'::int4range,
  'empty'::numrange, '[2024-01-01,)'::tstzrange, '{[1,2),[4,9)}'::int8multirange, '1/2'::pg_lsn, '3:9:5'::pg_snapshot, 7::oid,
  'mood'::regtype, '(1,2)'::tid, '5'::xid8, 'it''s, "ok"'::mood, ROW(NULL, NULL)::pair, '[0:1][1:1]={{1},{NULL}}'::int[] AS grid,
  ARRAY['a"\', NULL, 'NULL', ''] AS texts, enum_range(NULL::mood) AS moods, ARRAY[ROW(1, 'a b')::pair] AS pairs,
  '{(1,1),(0,0);(2,2),(0,0)}'::box[] AS boxes, 'abc'::code;
INSERT INTO types (id, code) VALUES (2, 'n');
CREATE TABLE keyless AS SELECT * FROM types UNION ALL SELECT * FROM types;
ALTER TABLE types ADD PRIMARY KEY (id);
ALTER TABLE keyless REPLICA IDENTITY FULL;
