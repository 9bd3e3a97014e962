-- The schema that generated migrations start from, and the functions that write and read any table.
CREATE SCHEMA tools;
CREATE SCHEMA other;
CREATE TYPE mood AS ENUM ('calm', 'glad');
CREATE TYPE pair AS (f int);
CREATE TABLE clock (id int PRIMARY KEY, n int);
CREATE TABLE a (id int PRIMARY KEY, x int, y varchar(8) NOT NULL);
CREATE TABLE b (id int PRIMARY KEY, x mood, y text UNIQUE, z pair);
CREATE TABLE p (id int PRIMARY KEY, x int) PARTITION BY RANGE (id);
CREATE TABLE p0 PARTITION OF p FOR VALUES FROM (0) TO (10);
CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (10) TO (20);
INSERT INTO clock VALUES (1, 0);

CREATE FUNCTION tools.make_row(rel regclass, id int, n int) RETURNS jsonb LANGUAGE sql AS $$
  SELECT jsonb_object_agg(attname, CASE
    WHEN attname = 'id' THEN to_jsonb(id)
    WHEN n % 7 = attnum AND NOT attnotnull THEN 'null'
    WHEN typtype = 'e' THEN to_jsonb(label)
    WHEN typcategory = 'A' THEN jsonb_build_array(label)
    WHEN typtype = 'c' THEN jsonb_build_object('f', n, 'g', n + 1)
    ELSE to_jsonb(n * 10 + attnum) END)
  FROM pg_attribute JOIN pg_type AS t ON t.oid = atttypid
  LEFT JOIN LATERAL (SELECT enumlabel FROM pg_enum WHERE enumtypid IN (t.oid, typelem) ORDER BY md5(enumlabel || n) LIMIT 1) AS e (label) ON true
  WHERE attrelid = rel AND attnum > 0 AND NOT attisdropped
$$;

-- Inserts or updates some rows from `first` on, and deletes one.
CREATE FUNCTION tools.write(name text, first int, n int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  rel regclass := to_regclass(name);
  columns text := (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
                   WHERE attrelid = rel AND attnum > 0 AND NOT attisdropped AND attgenerated = '');
  input text := format('SELECT %s FROM jsonb_populate_record(NULL::%s, $1)', columns, rel);
  changed int;
BEGIN
  FOR id IN first .. first + 2 LOOP
    BEGIN
      EXECUTE format('SELECT count(*) FROM %s WHERE id = $1', rel) INTO changed USING id;
      EXECUTE CASE WHEN changed = 0 THEN format('INSERT INTO %s (%s) %s', rel, columns, input)
        ELSE format('UPDATE %s SET (%s) = (%s) WHERE id = $2', rel, columns, input) END USING tools.make_row(rel, id, n + id), id;
      IF id = first THEN EXECUTE format('DELETE FROM %s WHERE id = $1', rel) USING (n % 40); END IF;
    EXCEPTION WHEN OTHERS THEN NULL;
    END;
  END LOOP;
END $$;

-- Fails if a key is not published, which no change of the target can repair.
CREATE FUNCTION tools.check_keys() RETURNS bigint LANGUAGE sql AS $$
  SELECT 1 / (count(*) = 0)::int FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey)
  LEFT JOIN pg_publication_rel ON prrelid = indrelid WHERE indisprimary AND (attgenerated <> '' OR attnum <> ALL (prattrs))
$$;
