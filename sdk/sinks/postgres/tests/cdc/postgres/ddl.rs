//! Changes of columns, tables and the publication.

use ratified_postgres::cdc::Operation;
use ratified_servers::Postgres;

use super::reader::*;

const PARTITIONS: &str = "CREATE TABLE t (id int PRIMARY KEY, v text) PARTITION BY LIST (id); \
     CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1); INSERT INTO t VALUES (1); \
     CREATE PUBLICATION p FOR TABLE t WITH (publish_via_partition_root)";

/// Each change must stop the job, even with all earlier tokens, and its own token must resume it.
async fn assert_stops(server: &Postgres, reader: &mut Reader, cases: &[(&str, &str)]) {
    let mut tokens = Vec::new();
    let accepting = |tokens: &[String]| tokens.iter().fold(source(server), |source, token| source.accept(token));
    for (sql, expected) in cases {
        server.sql(sql);
        tokens.push(token(&reader.fails(accepting(&tokens), expected).await).to_owned());
        reader.run(accepting(&tokens)).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
    reader.run(source(server)).await.unwrap();
}

#[tokio::test]
async fn column_changes_stop_the_job_by_name_even_without_later_rows() {
    let server = server(&format!("{TABLE} INSERT INTO t VALUES (1, 'a')"));
    let mut reader = Reader::after_snapshot(&server).await;
    let cases = [
        ("ALTER TABLE t ADD c int DEFAULT 7", "table public.t changed: column \"c\" was added"),
        ("ALTER TABLE t ALTER c TYPE bigint; INSERT INTO t VALUES (2)", "column \"c\" has a new type"),
        ("ALTER TABLE t DROP c, ADD c bigint", "column \"c\" of table public.t was replaced"),
        ("ALTER TABLE t DROP c", "column \"c\" was dropped"),
        ("ALTER TABLE t ADD c int DEFAULT 7", "column \"c\" was added"),
        ("ALTER TABLE t ALTER v TYPE text USING upper(v)", "public.t was rewritten"),
        ("ALTER TABLE t RENAME TO u", "renamed from public.t"),
    ];
    assert_stops(&server, &mut reader, &cases).await;
    assert_eq!(reader.ids(), [1, 2]);
}

#[tokio::test]
async fn a_running_job_stops_for_ddl_on_a_quiet_table() {
    let server = server(TABLE);
    let (mut reader, mut running) = (Reader::after_snapshot(&server).await, source(&server));
    reader.resume(&mut running).await.unwrap();
    server.sql("INSERT INTO t VALUES (1); SET synchronous_commit = off; ALTER TABLE t ADD c int DEFAULT 7");
    assert!(reader.finish(&mut running).await.unwrap_err().to_string().contains("column \"c\" was added"));
    assert_eq!(reader.ids(), [1]);
}

#[tokio::test]
async fn rows_before_a_schema_change_commit_and_each_row_has_the_columns_of_its_time() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    server.sql("INSERT INTO t VALUES (1); BEGIN; INSERT INTO t VALUES (2); ALTER TABLE t DROP v; INSERT INTO t VALUES (3); COMMIT");
    reader.fails(source(&server), "column \"v\"").await;
    assert_eq!(reader.ids(), [1]);
    reader.run(source(&server).allow_schema_changes(true)).await.unwrap();
    assert_eq!(reader.committed.iter().map(|change| change.table().columns.len()).collect::<Vec<_>>(), [2, 2, 1]);
}

#[tokio::test]
async fn publication_changes_stop_the_job_before_it_advances() {
    let server = server(&format!("{TABLE} CREATE TABLE u AS SELECT 1 AS id"));
    let (mut reader, mut running) = (Reader::after_snapshot(&server).await, source(&server));
    reader.resume(&mut running).await.unwrap();
    server.sql("ALTER PUBLICATION p ADD TABLE u; INSERT INTO t VALUES (1)");
    assert!(reader.finish(&mut running).await.unwrap_err().to_string().contains("public.u joined"));
    assert!(reader.committed.is_empty());
    let cases = [
        ("", "public.u joined"),
        (
            "ALTER PUBLICATION p DROP TABLE u; ALTER PUBLICATION p ADD TABLE u",
            "public.u left the publication and returned",
        ),
        ("DROP TABLE u", "table public.u (OID"),
        ("ALTER PUBLICATION p SET (publish = 'insert')", "was altered or replaced"),
    ];
    assert_stops(&server, &mut reader, &cases).await;
}

#[tokio::test]
async fn partition_operations_that_the_stream_omits_stop_the_job() {
    let server = server(PARTITIONS);
    let mut reader = Reader::after_snapshot(&server).await;
    let attach =
        "BEGIN; CREATE TABLE t2 (LIKE t); INSERT INTO t2 VALUES (2); ALTER TABLE t ATTACH PARTITION t2 DEFAULT; COMMIT";
    let cases = [
        ("TRUNCATE t1; INSERT INTO t VALUES (1)", "public.t1 was truncated"),
        (attach, "public.t2 joined"),
        ("ALTER TABLE t DETACH PARTITION t2", "public.t2"),
    ];
    assert_stops(&server, &mut reader, &cases).await;
    server.sql("DROP TABLE t1");
    reader.run(source(&server).allow_removed_tables(true)).await.unwrap();
}

#[tokio::test]
async fn tables_that_enter_a_published_schema_with_rows_stop_the_job() {
    let server = server(
        "CREATE SCHEMA other; CREATE TABLE t AS SELECT 1 AS id; CREATE PUBLICATION p FOR TABLES IN SCHEMA public",
    );
    let mut reader = Reader::after_snapshot(&server).await;
    let cases = [
        ("CREATE TABLE other.u AS SELECT 2; ALTER TABLE other.u SET SCHEMA public", "public.u joined"),
        ("CREATE UNLOGGED TABLE w AS SELECT 3; ALTER TABLE w SET LOGGED", "public.w joined"),
        ("ALTER TABLE t SET SCHEMA other; ALTER TABLE other.t SET SCHEMA public", "public.t left"),
        ("ALTER TABLE t SET UNLOGGED; INSERT INTO t VALUES (4); ALTER TABLE t SET LOGGED", "public.t was rewritten"),
    ];
    assert_stops(&server, &mut reader, &cases).await;
    server.sql("CREATE TABLE new AS SELECT 5 AS id");
    reader.run(source(&server)).await.unwrap();
    assert_eq!(reader.ids(), [1, 5]);
}

#[tokio::test]
async fn routine_maintenance_does_not_stop_the_job() {
    let server = server(&format!("{PARTITIONS}; CREATE TABLE u (id int PRIMARY KEY); ALTER PUBLICATION p ADD TABLE u"));
    let mut reader = Reader::after_snapshot(&server).await;
    for sql in [
        "VACUUM (FULL, FREEZE, ANALYZE) t, u, pg_publication, pg_inherits, pg_attribute",
        "CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2); INSERT INTO t VALUES (2)",
        "CREATE TABLE t3 (LIKE t); ALTER TABLE t ATTACH PARTITION t3 DEFAULT",
        "TRUNCATE t, u; INSERT INTO u VALUES (3); CLUSTER u USING u_pkey",
        "CREATE INDEX ON t (v); ALTER TABLE u REPLICA IDENTITY FULL, ALTER id SET DEFAULT 4; INSERT INTO u DEFAULT VALUES",
    ] {
        server.sql(sql);
        reader.run(source(&server)).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
    assert_eq!(reader.ids(), [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_joining_schema_a_partition_tree_and_a_renamed_enum_value_stop_the_job() {
    let server = server(&format!(
        "{PARTITIONS}; CREATE TYPE mood AS ENUM ('calm'); ALTER TABLE t ADD m mood; CREATE SCHEMA s; CREATE TABLE s.u AS SELECT 2 AS id"
    ));
    let mut reader = Reader::after_snapshot(&server).await;
    let tree = "CREATE TABLE t2 (LIKE t) PARTITION BY HASH (id); CREATE TABLE t20 PARTITION OF t2 FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        INSERT INTO t2 VALUES (3); ALTER TABLE t ATTACH PARTITION t2 DEFAULT";
    let cases = [
        ("ALTER PUBLICATION p ADD TABLES IN SCHEMA s", "s.u joined"),
        (tree, "public.t20 joined"),
        ("ALTER TYPE mood RENAME VALUE 'calm' TO 'glad'", "a value of enum public.mood"),
    ];
    assert_stops(&server, &mut reader, &cases).await;
    server.sql("ALTER TYPE mood ADD VALUE 'sad'");
    reader.run(source(&server)).await.unwrap();
}

#[tokio::test]
async fn with_the_option_a_table_is_sent_again_after_a_truncation() {
    let server = server(&format!("{PARTITIONS}; CREATE TABLE u AS SELECT 10 AS id"));
    let mut reader = Reader::after_snapshot(&server).await;
    let cases = [
        ("INSERT INTO u VALUES (11); ALTER PUBLICATION p ADD TABLE u; INSERT INTO u VALUES (12)", vec![10, 11, 12]),
        ("TRUNCATE t1", vec![]),
        ("DROP PUBLICATION p; DELETE FROM u WHERE id > 10; CREATE PUBLICATION p FOR TABLE u", vec![10]),
    ];
    for (sql, ids) in cases {
        server.sql(sql);
        reader.committed.clear();
        reader.run(source(&server).copy_tables(true).allow_removed_tables(true)).await.unwrap();
        assert_eq!((reader.committed[0].operation(), reader.ids()), (Operation::Truncate, ids), "{sql}");
        assert!(reader.committed.is_sorted_by(|a, b| (a.commit_lsn(), a.index()) < (b.commit_lsn(), b.index())));
    }
}

#[tokio::test]
async fn a_backlog_names_a_type_that_was_dropped_since() {
    let server = server(&format!("{TABLE} CREATE TYPE mood AS ENUM ('calm'); ALTER TABLE t ADD m mood"));
    let mut reader = Reader::after_snapshot(&server).await;
    server.sql("INSERT INTO t VALUES (1, '', 'calm'); DROP TYPE mood CASCADE");
    reader.run(source(&server).allow_schema_changes(true)).await.unwrap();
    assert_eq!(reader.committed[0].table().columns[2].type_name, "public.mood");
}
