-- What makes statements of the kinds $4 (INSERT, UPDATE, DELETE) unsafe on table $1 with key $2 and written columns $3.
-- Triggers and rules count only if they fire in this session. $5: the table is a mirror. $6: triggers may skip rows.
WITH target AS (
    SELECT oid, relkind FROM pg_class WHERE oid = to_regclass($1)
), family AS (
    SELECT oid FROM target UNION SELECT relid::oid FROM target, pg_partition_tree(oid)
), events AS (
    SELECT * FROM (VALUES ('INSERT', 4, '3'), ('UPDATE', 16, '2'), ('DELETE', 8, '4')) e (event, trigger_bit, rule_type)
    WHERE event = ANY ($4::text[])
), firing AS (
    VALUES ('A'), (CASE current_setting('session_replication_role') WHEN 'replica' THEN 'R' ELSE 'O' END)
), triggers AS (
    SELECT tgname, tgenabled, tgconstraint, event, tgtype & 3 = 3 AND lanname = 'plpgsql' AS edits_rows,
        regexp_replace(lower(prosrc), '--[^\n]*', '', 'g') AS source
    FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid JOIN pg_language l ON l.oid = prolang
    JOIN events ON tgtype & trigger_bit <> 0
    WHERE tgrelid IN (TABLE family) AND tgenabled::text IN (TABLE firing)
), privileges AS (
    SELECT attname, attnum, 'SELECT' AS privilege FROM pg_attribute, target
    WHERE attrelid = oid AND (attname = ANY ($2::text[]) OR attname = ANY ($3::text[]) AND 'UPDATE' = ANY ($4))
    UNION ALL
    SELECT attname, attnum, 'UPDATE' FROM pg_attribute, target
    WHERE attrelid = oid AND attname <> ALL ($2) AND attname = ANY ($3) AND 'UPDATE' = ANY ($4)
)
SELECT 'row security can hide rows from this role; run ALTER ROLE ... BYPASSRLS' FROM target WHERE row_security_active(oid)
UNION ALL
SELECT format('rule %I would rewrite the statements; drop or disable it', rulename)
FROM pg_rewrite JOIN target ON ev_class = target.oid
WHERE ev_enabled::text IN (TABLE firing)
    AND (ev_type::text IN (SELECT rule_type FROM events) OR ev_type = '2' AND 'INSERT' = ANY ($4))
UNION ALL
SELECT format('table %s inherits from it, and its unique index does not cover those rows; use declarative partitioning',
    inhrelid::regclass)
FROM pg_inherits JOIN target ON inhparent = target.oid JOIN pg_class child ON child.oid = inhrelid
-- A hypertable's unique index does cover its chunks.
WHERE target.relkind = 'r' AND NOT $5
    AND relnamespace::regnamespace::text <> '_timescaledb_internal' AND relname !~ '^_hyper_[0-9]+_[0-9]+_chunk$'
UNION ALL
SELECT format('publication %I publishes %s, which has no replica identity; run ALTER TABLE ... REPLICA IDENTITY',
    pubname, c.oid::regclass)
FROM pg_class c, pg_publication JOIN pg_publication_tables USING (pubname)
WHERE c.oid IN (TABLE family) AND relkind = 'r' AND relreplident <> 'f' AND pg_get_replica_identity_index(c.oid) IS NULL
    AND (pubupdate AND 'UPDATE' = ANY ($4) OR pubdelete AND 'DELETE' = ANY ($4))
    AND (schemaname, tablename) IN (SELECT nspname, relname FROM pg_class p JOIN pg_namespace n ON n.oid = relnamespace
                                    WHERE p.oid = c.oid OR p.oid IN (SELECT pg_partition_ancestors(c.oid)))
UNION ALL
SELECT format('%s would fire again for changes that the source has already applied; %s',
    coalesce((SELECT format('constraint %I', conname) FROM pg_constraint WHERE oid = tgconstraint), format('trigger %I', tgname)),
    CASE tgenabled WHEN 'O' THEN format('drop it, or run GRANT SET ON PARAMETER session_replication_role TO %I', current_user)
        ELSE 'disable it, or enable it without ALWAYS or REPLICA' END)
FROM triggers WHERE $5
UNION ALL
SELECT format('trigger %I can skip a row by returning NULL; change it, or set allow_skipped_rows(true)', tgname)
FROM triggers WHERE edits_rows AND NOT $6
    AND (source ~ '\mreturn\s+null\M' OR event = 'DELETE' AND source !~ '\mreturn\M[^;]*\mold\M')
UNION ALL
SELECT format('trigger %I assigns key column %I, so later changes would miss the row; compute the key in the job', tgname, name)
FROM triggers, regexp_matches(source, '(?:;|\m(?:begin|then|else|loop))\s*new\."?(\w+)"?\s*:?=', 'g') assigned, unnest($2) name
WHERE edits_rows AND assigned[1] = lower(name)
UNION ALL
SELECT format('the role lacks a privilege; run GRANT %s ON %s TO %I', privilege, oid::regclass, current_user)
FROM target, LATERAL (
    SELECT privilege FROM privileges WHERE NOT has_column_privilege(oid, attnum, privilege)
    UNION SELECT 'UPDATE' WHERE 'UPDATE' = ANY ($4) AND NOT has_any_column_privilege(oid, 'UPDATE')
    UNION SELECT 'DELETE' WHERE 'DELETE' = ANY ($4) AND NOT has_table_privilege(oid, 'DELETE')
) missing
LIMIT 1
