//! Changes of columns, tables and the publication.

use ratified_postgres::{
    cdc::Value,
    control_tables,
    tokio_postgres::{NoTls, connect},
};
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
    let mut reader = Reader::after_snapshot(&server).await;
    let mut running = source(&server);
    reader.resume(&mut running).await.unwrap();
    server.sql("INSERT INTO t VALUES (1); SET synchronous_commit = off; ALTER TABLE t ADD c int DEFAULT 7");
    assert!(reader.finish(&mut running).await.unwrap_err().to_string().contains("column \"c\" was added"));
    assert_eq!(reader.ids(), [1]);
}

#[tokio::test]
async fn rows_before_a_schema_change_commit_and_each_row_has_the_columns_of_its_time() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    server.sql(
        "INSERT INTO t VALUES (1); BEGIN; INSERT INTO t VALUES (2); ALTER TABLE t DROP v; INSERT INTO t VALUES (3); \
         COMMIT",
    );
    reader.fails(source(&server), "column \"v\"").await;
    assert_eq!(reader.ids(), [1]);
    reader.run(source(&server).allow_schema_changes(true)).await.unwrap();
    assert_eq!(reader.committed.iter().map(|change| change.table().columns.len()).collect::<Vec<_>>(), [2, 2, 1]);
}

#[tokio::test]
async fn publication_changes_stop_the_job_before_it_advances() {
    let server = server(&format!("{TABLE} CREATE TABLE u AS SELECT 1 AS id"));
    let mut reader = Reader::after_snapshot(&server).await;
    let mut running = source(&server);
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
        "CREATE INDEX ON t (v); ALTER TABLE u REPLICA IDENTITY FULL, ALTER id SET DEFAULT 4; INSERT INTO u DEFAULT \
         VALUES",
    ] {
        server.sql(sql);
        reader.run(source(&server)).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
    assert_eq!(reader.ids(), [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_joining_schema_a_partition_tree_and_a_renamed_enum_value_stop_the_job() {
    let server = server(&format!(
        "{PARTITIONS}; CREATE TYPE mood AS ENUM ('calm'); ALTER TABLE t ADD m mood; CREATE SCHEMA s; CREATE TABLE s.u \
         AS SELECT 2 AS id"
    ));
    let mut reader = Reader::after_snapshot(&server).await;
    let tree = "CREATE TABLE t2 (LIKE t) PARTITION BY HASH (id); CREATE TABLE t20 PARTITION OF t2 FOR VALUES WITH \
        (MODULUS 1, REMAINDER 0);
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
async fn with_the_option_a_table_is_sent_again_after_all_its_changes() {
    let server = server(&format!("{PARTITIONS}; CREATE TABLE u AS SELECT 10 AS id"));
    let mut reader = Reader::after_snapshot(&server).await;
    let outbox = "INSERT INTO t VALUES (1); DELETE FROM t";
    let cases = [
        ("INSERT INTO u VALUES (11); ALTER PUBLICATION p ADD TABLE u; INSERT INTO u VALUES (12)", "ctrrr"),
        ("TRUNCATE t1", "t"),
        (&format!("{outbox}; ALTER TABLE t ALTER v TYPE int USING 0; {outbox}; INSERT INTO t VALUES (1)"), "cdcdctr"),
        ("DELETE FROM t; ALTER PUBLICATION p OWNER TO pg_monitor", "dttrrr"),
    ];
    for (sql, expected) in cases {
        server.sql(sql);
        reader.committed.clear();
        reader.run(source(&server).copy_tables(true).allow_schema_changes(true)).await.unwrap();
        assert_eq!(operations(&reader), expected, "{sql}");
        assert!(reader.committed.is_sorted_by(|a, b| (a.commit_lsn(), a.index()) < (b.commit_lsn(), b.index())));
    }
}

fn operations(reader: &Reader) -> String {
    let letter = |change| serde_json::to_value(change).unwrap()["op"].as_str().unwrap().to_owned();
    reader.committed.iter().map(letter).collect()
}

#[tokio::test]
async fn a_restart_between_the_changes_and_the_copy_repeats_no_change_and_still_copies() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    let mut running = source(&server).copy_tables(true);
    server.sql("INSERT INTO t VALUES (1); ALTER TABLE t ALTER id TYPE int USING id + 1");
    reader.resume(&mut running).await.unwrap();
    until(async || !reader.step(&mut running).await.unwrap() && !reader.committed.is_empty()).await;
    drop(running);
    assert_eq!(operations(&reader), "c");
    reader.run(source(&server).copy_tables(true)).await.unwrap();
    assert_eq!((operations(&reader).as_str(), reader.ids()), ("ctr", vec![1, 2]));
}

#[tokio::test]
async fn changes_that_cannot_be_decoded_stop_a_log_after_the_earlier_ones() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    server.sql(
        "INSERT INTO t VALUES (1); DROP PUBLICATION p; INSERT INTO t VALUES (2); CREATE PUBLICATION p FOR TABLE t",
    );
    reader.fails(source(&server).copy_tables(true), "the publication was missing").await;
    assert_eq!(reader.ids(), [1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_gives_way_to_a_migration_and_finishes_afterwards() {
    let server = server(&format!("{TABLE} INSERT INTO t SELECT generate_series(1, 1000)"));
    let mut reader = Reader::after_snapshot(&server).await;
    let copying = || source(&server).copy_tables(true);
    server.sql("ALTER TABLE t ALTER id TYPE int USING -id");
    let mut stalled = copying();
    reader.resume(&mut stalled).await.unwrap();
    until(async || !reader.step(&mut stalled).await.unwrap() && !reader.open.is_empty()).await;
    assert_eq!(server.sql("SELECT count(*) FROM pg_locks WHERE relation = 't'::regclass"), "1");
    server.sql("SET lock_timeout = '100s'; ALTER TABLE t ALTER id TYPE int USING -id");
    drop(stalled);
    reader.committed.clear();
    reader.run(copying()).await.unwrap();
    assert_eq!(reader.ids(), Vec::from_iter(1..=1000));
}

#[tokio::test]
async fn a_partition_that_was_attached_empty_is_captured_and_one_with_rows_is_not() {
    let server = server(&format!("{PARTITIONS}; CREATE ROLE app LOGIN REPLICATION; GRANT SELECT ON t TO app"));
    let mut reader = Reader::default();
    let app = || source_at(&server.url().replace("tester", "app"));
    reader.run(app()).await.unwrap();
    let cases = [
        ("$create; $attach; $insert", true),
        ("BEGIN; $create; $attach; COMMIT; $insert", true),
        ("BEGIN; $create; $attach; $insert; COMMIT", true),
        ("DO $$ BEGIN $create; $attach; EXCEPTION WHEN division_by_zero THEN NULL; END $$; $insert", true),
        ("$create; $insert; $attach", false),
        ("BEGIN; $create; SAVEPOINT s; $insert; RELEASE s; $attach; COMMIT", false),
        ("$create; BEGIN; SAVEPOINT s; $insert; RELEASE s; $attach; COMMIT", false),
    ];
    for ((steps, is_captured), id) in cases.into_iter().zip(2..) {
        let sql = steps
            .replace("$create", &format!("CREATE TABLE t{id} (LIKE t)"))
            .replace("$attach", &format!("ALTER TABLE t ATTACH PARTITION t{id} FOR VALUES IN ({id})"))
            .replace("$insert", &format!("INSERT INTO t{id} VALUES ({id})"));
        server.sql(&sql);
        let source = if is_captured { app() } else { app().accept(token(&reader.fails(app(), "joined").await)) };
        reader.run(source).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
    assert_eq!(reader.ids(), [1, 2, 3, 4, 5]);
}

#[tokio::test]
async fn a_row_that_was_written_while_attach_waited_for_its_lock_stops_the_job() {
    let server = server(&format!("{PARTITIONS}; CREATE TABLE t2 (LIKE t)"));
    let mut reader = Reader::after_snapshot(&server).await;
    let session = async || {
        let (client, connection) = connect(&server.url(), NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    };
    let writer = session().await;
    let admin = session().await;
    writer.batch_execute("BEGIN; SELECT FROM t2").await.unwrap();
    let (attached, ()) = tokio::join!(admin.batch_execute("ALTER TABLE t ATTACH PARTITION t2 DEFAULT"), async {
        until(async || server.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1").await;
        writer.batch_execute("INSERT INTO t2 VALUES (2); COMMIT").await.unwrap();
    });
    attached.unwrap();
    server.sql("INSERT INTO t VALUES (3)");
    let error = reader.fails(source(&server), "public.t2 joined").await;
    reader.run(source(&server).accept(token(&error))).await.unwrap();
    assert_eq!(reader.ids(), [1, 3]);
}

#[tokio::test]
async fn a_new_partition_lacks_the_full_identity_of_its_table_and_its_old_rows_have_only_the_key() {
    let full = "ALTER TABLE t REPLICA IDENTITY FULL; ALTER TABLE t1 REPLICA IDENTITY FULL";
    let server = server(&format!("{PARTITIONS}; {full}; UPDATE t SET v = 'a'"));
    let mut reader = Reader::after_snapshot(&server).await;
    server.sql("CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2); INSERT INTO t VALUES (2, 'b'); DELETE FROM t");
    reader.run(source(&server).whole_rows(true)).await.unwrap();
    let old = Vec::from_iter(reader.committed.iter().filter_map(|change| Some(change.before()?.get("v"))));
    assert_eq!(old, [Some(Value::Text("a".into())), None]);
}

#[tokio::test]
async fn control_tables_are_not_captured_under_any_schema_name() {
    let server =
        server(&format!("CREATE TABLE owner (id int); {} CREATE PUBLICATION p FOR ALL TABLES", control_tables("a")));
    let mut reader = Reader::after_snapshot(&server).await;
    let write = |schema| format!("INSERT INTO {schema}.owner VALUES ('sink', 'client', 1)");
    server.sql(&format!("{} {}; {}; DROP SCHEMA b CASCADE", control_tables("b"), write("a"), write("b")));
    server.sql("INSERT INTO owner VALUES (1)");
    reader.run(source(&server)).await.unwrap();
    assert_eq!((reader.committed.len(), reader.ids()), (1, vec![1]));
}

#[tokio::test]
async fn a_backlog_names_a_type_that_was_dropped_since() {
    let server = server(&format!("{TABLE} CREATE TYPE mood AS ENUM ('calm'); ALTER TABLE t ADD m mood"));
    let mut reader = Reader::after_snapshot(&server).await;
    server.sql("INSERT INTO t VALUES (1, '', 'calm'); DROP TYPE mood CASCADE");
    reader.run(source(&server).allow_schema_changes(true)).await.unwrap();
    assert_eq!(reader.committed[0].table().columns[2].type_name, "public.mood");
}
