CREATE TYPE mood AS ENUM ('glad', 'sad');
CREATE TABLE kinds (
    id bigint PRIMARY KEY,
    a text, b varchar(20), c integer, d bigint, e boolean, f double precision, g real, h uuid, i mood, j text[], k integer[], l inet,
    m timestamptz, n timestamp, o timestamp(3), p date, q time, r interval, s numeric(12, 2), t numeric, u jsonb, v bytea,
    w numeric(30, 4)[], dropped text, defaulted text NOT NULL DEFAULT 'old', renamed text, widened integer
);
