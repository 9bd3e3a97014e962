//! A mirror equals its source, or is rejected at open.

use std::time::Duration;

use ratified::job::{Command, CommandOptions, Job, JobBuilder};
use ratified_coordinator::{Config, Coordinator, Handle};
use ratified_postgres::{Database, MirrorSink, cdc::CdcSource};
use ratified_servers::{Postgres, postgres::JOB_ROLE};
use tempfile::TempDir;

use super::reader::*;

const ALL: &str = "CREATE PUBLICATION p FOR ALL TABLES";
const IN_TARGET: &str = "\\connect target\n";
/// Prints every row with the name of the table that stores it.
const ROWS: &str = "SELECT format('SELECT %L, left(r::text, 900), md5(r::text) FROM ONLY %s AS r ORDER BY 2, 3', \
    relname, oid::regclass) FROM pg_class WHERE relkind = 'r' AND relnamespace::regnamespace::text !~ \
    '^(pg_|information_schema|ratified)' ORDER BY relname \\gexec";

/// Source and target are databases of one cluster.
pub(super) struct Mirror {
    pub(super) server: Postgres,
    pub(super) coordinator: Handle,
    pub(super) add_columns: bool,
    /// `follow_schema` and `follow_drops`.
    pub(super) follows: (bool, bool),
    pub(super) timeout: Duration,
    pub(super) _dir: TempDir,
}

impl Mirror {
    pub(super) async fn new(schema: &str) -> Self {
        let server = server(schema);
        let dir = tempfile::tempdir().unwrap();
        server.sql(&format!("CREATE DATABASE target;\n{IN_TARGET}{}", server.schema()));
        Self {
            server,
            coordinator: Coordinator::start(Config::local(dir.path())).await.unwrap(),
            add_columns: false,
            follows: (false, false),
            timeout: Duration::from_secs(60),
            _dir: dir,
        }
    }

    pub(super) fn target(&self, sql: &str) -> String {
        self.server.sql(&format!("{IN_TARGET}SET quote_all_identifiers = off; {sql}"))
    }

    pub(super) fn connectors(&self) -> (CdcSource, MirrorSink) {
        let source = source(&self.server).until_caught_up(true);
        let target = Database::new(&self.server.url().replace("/postgres?", "/target?")).unwrap();
        let sink = MirrorSink::new(&target.timeout(self.timeout).unwrap(), &source).add_columns(self.add_columns);
        (source, sink.follow_schema(self.follows.0).follow_drops(self.follows.1))
    }

    fn job(&self) -> JobBuilder<CdcSource, MirrorSink> {
        let (source, sink) = self.connectors();
        let job = Job::named("mirror").source(source).sink(sink).coordinator(self.coordinator.base_url());
        job.checkpoint_interval(Duration::from_millis(200)).stop_on_signals(false).with_commands()
    }

    pub(super) async fn run(&self) -> Result<(), String> {
        self.job().run().await.map(drop).map_err(|error| error.to_string())
    }

    async fn execute(&self, command: Command) {
        assert!(self.job().execute(command, CommandOptions::default()).await.unwrap().is_applied);
    }

    pub(super) async fn assert_equal_after(&self, sql: &str) {
        self.server.sql(sql);
        self.run().await.unwrap_or_else(|error| panic!("{sql}: {error}"));
        let rows = self.server.sql(ROWS);
        assert!(!rows.is_empty());
        assert_eq!(self.target(ROWS), rows, "{sql}");
    }

    async fn assert_stops(&self, texts: &[&str]) {
        let error = self.run().await.err().unwrap_or_else(|| panic!("no error with {texts:?}"));
        assert!(texts.iter().all(|text| error.contains(text)), "expected {texts:?}: {error}");
    }
}

async fn assert_mirrors(schema: &str, publication: &str, changes: &[&str]) {
    let mirror = Mirror::new(schema).await;
    for sql in [publication].iter().chain(changes) {
        mirror.assert_equal_after(sql).await;
    }
}

#[tokio::test]
async fn an_ordinary_role_mirrors_through_a_transaction_pooler_and_a_job_can_also_prepare() {
    let source = server(&format!("{TABLE} INSERT INTO t VALUES (1, 'a'), (2, 'b')"));
    let dir = tempfile::tempdir().unwrap();
    let mut target = Postgres::start_with(&[("fsync", "off"), ("max_prepared_transactions", "0")]);
    target.sql(&format!(
        "CREATE TABLE t (id int PRIMARY KEY, v text); CREATE ROLE {JOB_ROLE} LOGIN; \
         CREATE SCHEMA ratified AUTHORIZATION {JOB_ROLE}; GRANT SELECT, INSERT, UPDATE, DELETE ON t TO {JOB_ROLE}"
    ));
    let coordinator = Coordinator::start(Config::local(dir.path())).await.unwrap();
    let run = async |url: String, is_direct: bool| {
        let changes = super::reader::source(&source).until_caught_up(true);
        let sink = MirrorSink::new(&Database::new(&url).unwrap(), &changes);
        let job = Job::named("mirror").source(changes).sink(sink).coordinator(coordinator.base_url());
        let job = job.sink_options(move |options| options.direct_commit(is_direct)).stop_on_signals(false);
        Box::pin(job.run()).await.unwrap();
    };
    let pooler = target.pooler("pool_mode = transaction");
    for change in ["", "UPDATE t SET v = 'c' WHERE id = 1; DELETE FROM t WHERE id = 2; INSERT INTO t VALUES (3, 'd')"] {
        source.sql(change);
        run(pooler.url_as(JOB_ROLE), true).await;
        assert_eq!(target.checksum("t"), source.checksum("t"));
    }
    target.set("max_prepared_transactions", "4");
    target.crash();
    source.sql("UPDATE t SET id = -id");
    run(target.url(), false).await;
    assert_eq!(target.checksum("t"), source.checksum("t"));
}

#[tokio::test]
async fn built_in_and_user_defined_types() {
    let changes = [
        "UPDATE types SET id = id + 10; INSERT INTO types SELECT DISTINCT ON (id) * FROM keyless; UPDATE types SET \
         int2 = 1",
        "UPDATE keyless SET id = id + 5 WHERE ctid IN ('(0,1)', '(0,2)'); DELETE FROM keyless WHERE id < 5; UPDATE \
         types SET int8 = 1",
    ];
    let publication = format!("{ALL}; ALTER DATABASE target SET quote_all_identifiers = on");
    assert_mirrors(include_str!("types.sql"), &publication, &changes).await;
}

#[tokio::test]
async fn large_values_and_key_changes() {
    let schema = format!(
        "CREATE TABLE t (id int PRIMARY KEY, n int, v text NOT NULL); CREATE TABLE f (LIKE t); ALTER TABLE f REPLICA \
         IDENTITY FULL;
        INSERT INTO t VALUES (1, 0, {LARGE}), (2, 0, repeat({LARGE}, 600)); INSERT INTO f VALUES (1, 0, {LARGE});
        CREATE TABLE k (id text PRIMARY KEY, n int); INSERT INTO k VALUES (left({LARGE}, 2400), 0);
        CREATE TABLE d (id numeric PRIMARY KEY, n int); INSERT INTO d VALUES (1.0, 0)"
    );
    let changes = [
        "UPDATE t SET n = 1; UPDATE f SET n = 1; UPDATE k SET n = 1; UPDATE d SET id = 1.00; UPDATE d SET n = 1",
        "BEGIN; UPDATE t SET id = -id; UPDATE t SET id = 3 + id; INSERT INTO t SELECT id + 2, n, v FROM t; UPDATE t \
         SET n = 2; COMMIT",
        "DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (1, 3, ''); DELETE FROM k; DELETE FROM d; INSERT INTO d \
         VALUES (1, 2)",
    ];
    assert_mirrors(&schema, ALL, &changes).await;
}

#[tokio::test]
async fn column_and_table_clauses() {
    let schema = r#"CREATE SCHEMA "a.b";
        CREATE TABLE "a.b"."x"";--" ("select" int PRIMARY KEY, "it's $1 \" text COLLATE "POSIX");
        CREATE TABLE g (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, gone int,
        twice int GENERATED ALWAYS AS (n * 2) STORED,
          n serial CHECK (n > 0), at timestamptz DEFAULT clock_timestamp()) WITH (fillfactor = 50);
          ALTER TABLE g DROP gone;
        CREATE TABLE link (a int, b char(3), PRIMARY KEY (b, a)); CREATE TABLE nothing (); CREATE TABLE log (line text);
        CREATE TABLE i (id int PRIMARY KEY, code text NOT NULL, n int);
        CREATE UNIQUE INDEX code ON i (code) INCLUDE (n);
        ALTER TABLE i REPLICA IDENTITY USING INDEX code; CREATE TYPE shape AS (id int);
        CREATE TABLE typed OF shape (PRIMARY KEY (id));
        CREATE TABLE parent (id int PRIMARY KEY, n int);
        CREATE TABLE child (more int, PRIMARY KEY (id)) INHERITS (parent);"#;
    let insert = |n: u8| {
        format!(
            r#"INSERT INTO "a.b"."x"";--" VALUES ({n}); INSERT INTO g DEFAULT VALUES;
                INSERT INTO link VALUES ({n}, 'a');
            INSERT INTO nothing DEFAULT VALUES; INSERT INTO log VALUES (''), ('\.'), (NULL);
            INSERT INTO i VALUES ({n}, '{n}');
            INSERT INTO typed VALUES ({n}); INSERT INTO parent VALUES ({n}); INSERT INTO child VALUES ({n});"#
        )
    };
    let changes = [
        &insert(2),
        r#"UPDATE "a.b"."x"";--" SET "it's $1 \" = 'a'; UPDATE g SET n = 9; UPDATE link SET a = a;
            UPDATE link SET b = 'b' WHERE a = 1;
        UPDATE i SET id = -id, n = 1; UPDATE i SET code = code || 'x'; UPDATE ONLY parent SET n = 1;
        DELETE FROM ONLY parent WHERE id = 1"#,
        "UPDATE g SET id = DEFAULT; TRUNCATE ONLY parent, log; INSERT INTO log VALUES ('a'); DELETE FROM link",
    ];
    assert_mirrors(&format!("{schema} {}", insert(1)), ALL, &changes).await;
}

#[tokio::test]
async fn constraints_and_triggers() {
    let schema = "CREATE TABLE item (id int PRIMARY KEY, owner int, next int REFERENCES item ON DELETE SET NULL);
        CREATE TABLE owner (id int PRIMARY KEY, name text UNIQUE, span int4range, EXCLUDE USING gist (span WITH &&));
        ALTER TABLE item ADD FOREIGN KEY (owner) REFERENCES owner ON UPDATE CASCADE ON DELETE CASCADE;
        CREATE TABLE audit (id int); CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
          'BEGIN INSERT INTO public.audit VALUES (NEW.id); RETURN NEW; END';
        CREATE TRIGGER note BEFORE INSERT OR UPDATE ON owner FOR EACH ROW EXECUTE FUNCTION note();
        CREATE TABLE seat (id int PRIMARY KEY, place int UNIQUE DEFERRABLE); INSERT INTO seat VALUES (1, 1), (2, 2);
        CREATE TABLE late (id int PRIMARY KEY DEFERRABLE, n int); ALTER TABLE late REPLICA IDENTITY FULL; INSERT INTO \
          late TABLE seat;
        INSERT INTO owner VALUES (1, 'a', '[1,2)'), (2, 'b', '[2,3)'); INSERT INTO item VALUES (1, 1, 2), (2, 2, 1)";
    let changes = [
        "UPDATE owner SET name = 'c', span = NULL WHERE id = 2; UPDATE owner SET name = 'b', span = '[2,3)' WHERE id = \
         1;
         UPDATE owner SET name = 'a', span = '[1,2)' WHERE id = 2; UPDATE seat SET place = 3 - place; UPDATE late SET \
           id = 3 - id",
        "UPDATE owner SET id = id + 10; DELETE FROM owner WHERE id = 11",
        "TRUNCATE owner CASCADE; INSERT INTO owner VALUES (1) ON CONFLICT DO NOTHING",
    ];
    assert_mirrors(schema, ALL, &changes).await;
}

#[tokio::test]
async fn partitioned_tables_by_root_and_by_leaf() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, v text) PARTITION BY RANGE (id);
        CREATE TABLE low (v text, id int NOT NULL); ALTER TABLE t ATTACH PARTITION low FOR VALUES FROM (0) TO (10);
        CREATE TABLE rest PARTITION OF t DEFAULT PARTITION BY HASH (id);
        CREATE TABLE h0 PARTITION OF rest FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE h1 PARTITION OF rest FOR VALUES WITH (MODULUS 2, REMAINDER 1);
        INSERT INTO t SELECT n, n FROM generate_series(5, 15) AS n";
    let changes = [
        &format!("UPDATE t SET v = {LARGE}; UPDATE t SET id = id * 100 WHERE id % 2 = 0; DELETE FROM t WHERE id = 5"),
        "TRUNCATE t; INSERT INTO t VALUES (1), (11)",
    ];
    assert_mirrors(schema, "CREATE PUBLICATION p FOR TABLE t", &changes).await;
    assert_mirrors(schema, &format!("{ALL} WITH (publish_via_partition_root)"), &changes).await;
}

#[tokio::test]
async fn column_lists_and_row_filters() {
    let mirror = Mirror::new("CREATE TABLE t (id int PRIMARY KEY, secret text, v text)").await;
    mirror.target("ALTER TABLE t DROP secret");
    for sql in [
        "INSERT INTO t SELECT n, n, n FROM generate_series(1, 6) AS n; CREATE PUBLICATION p FOR TABLE t (v, id) WHERE \
         (id % 2 = 0)",
        "UPDATE t SET id = id + 11 WHERE id < 4; ALTER TABLE t ADD unlisted int; UPDATE t SET v = v || 'x'",
    ] {
        mirror.server.sql(sql);
        mirror.run().await.unwrap();
        assert_eq!(
            mirror.target("TABLE t ORDER BY id"),
            mirror.server.sql("SELECT id, v FROM t WHERE id % 2 = 0 ORDER BY id")
        );
    }
}

#[tokio::test]
async fn publications_that_cannot_be_mirrored_are_rejected_before_a_slot_exists() {
    let mirror = Mirror::new(&format!(
        "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, {LARGE});
        CREATE TABLE g (n int, id int GENERATED ALWAYS AS (n) STORED PRIMARY KEY);
        CREATE TABLE u (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE UNLOGGED TABLE u1 PARTITION OF u DEFAULT;
        CREATE TABLE m (id int) PARTITION BY LIST (id); CREATE TABLE m1 PARTITION OF m (PRIMARY KEY (id)) DEFAULT"
    ))
    .await;
    mirror.server.sql("CREATE TABLE absent (id int)");
    for (clauses, expected) in [
        ("", "no tables"),
        ("FOR TABLE absent", "absent"),
        ("FOR TABLE t WITH (publish = 'insert, update')", "needs every operation"),
        ("FOR TABLE t WHERE (id > 1)", "public.t has large values"),
        ("FOR TABLE g", "key column \"id\" of table public.g"),
        ("FOR TABLE u WITH (publish_via_partition_root)", "unlogged"),
        ("FOR TABLE m WITH (publish_via_partition_root)", "different replica identities"),
    ] {
        mirror.server.sql(&format!("DROP PUBLICATION IF EXISTS p; CREATE PUBLICATION p {clauses}"));
        mirror.assert_stops(&[expected]).await;
    }
    assert_eq!(mirror.server.sql("SELECT count(*) FROM pg_replication_slots"), "0");
}

#[tokio::test]
async fn a_schema_change_stops_the_mirror_until_the_target_is_altered() {
    let mirror = Mirror::new("CREATE TABLE orders (id serial PRIMARY KEY, cents int DEFAULT 250)").await;
    let row = "INSERT INTO orders DEFAULT VALUES";
    mirror.assert_equal_after(&format!("{ALL}; {row}")).await;
    for (ddl, after, name) in [
        ("ALTER TABLE orders ADD tax int DEFAULT 7", "", "tax"),
        ("ALTER TABLE orders RENAME cents TO price", row, "price"),
        ("ALTER TABLE orders ALTER price TYPE numeric USING price / 100.0", row, "price"),
        ("ALTER TABLE orders DROP tax", row, "tax"),
        ("ALTER TABLE orders DROP CONSTRAINT orders_pkey, ADD PRIMARY KEY (id, price)", row, "price"),
        ("CREATE TABLE orders_new (id int)", "INSERT INTO orders_new VALUES (1)", "orders_new"),
        ("ALTER TABLE orders_new RENAME TO other", "INSERT INTO other VALUES (2)", "renamed to public.other"),
    ] {
        mirror.server.sql(&format!("{row}; {ddl}; {after}"));
        mirror.assert_stops(&["orders", name]).await;
        mirror.target(ddl);
        mirror.assert_equal_after("").await;
    }
}

#[tokio::test]
async fn a_backlog_applies_to_a_target_that_was_altered_first() {
    let mirror = Mirror::new("CREATE TABLE t (id int PRIMARY KEY, a text, b text); INSERT INTO t VALUES (1)").await;
    mirror.assert_equal_after(ALL).await;
    let ddl = "ALTER TABLE t RENAME a TO c; ALTER TABLE t DROP b, ADD d int DEFAULT 4, ALTER id TYPE bigint";
    mirror.target(ddl);
    mirror
        .assert_equal_after(&format!(
            "BEGIN; INSERT INTO t VALUES (2, 'a', 'b'); {ddl}; INSERT INTO t VALUES (3, 'c', 5); COMMIT"
        ))
        .await;
}

#[tokio::test]
async fn only_nullable_columns_without_a_default_are_carried_over() {
    let mirror = Mirror { add_columns: true, ..Mirror::new(TABLE).await };
    mirror.assert_equal_after("INSERT INTO t VALUES (1)").await;
    mirror
        .assert_equal_after(
            "INSERT INTO t VALUES (2); ALTER TABLE t ADD a varchar(5)[]; UPDATE t SET a = '{x}' WHERE id = 2",
        )
        .await;
    mirror.assert_equal_after("ALTER TABLE t ADD b int").await;
    let ddl = "ALTER TABLE t ADD fixed int DEFAULT 7; ALTER TABLE t ALTER fixed DROP DEFAULT";
    mirror.server.sql(ddl);
    mirror.assert_stops(&["fixed"]).await;
    mirror.target(ddl);
    mirror.assert_equal_after("").await;
}

#[tokio::test]
async fn existing_rows_get_the_sources_value_in_an_added_column() {
    let schema =
        "CREATE TABLE t (id serial PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE t1 PARTITION OF t DEFAULT";
    let mirror = Mirror::new(schema).await;
    let row = "INSERT INTO t DEFAULT VALUES";
    mirror.assert_equal_after(&format!("{ALL} WITH (publish_via_partition_root); {row}")).await;
    for (ddl, after) in [
        ("ADD a int DEFAULT 5; ALTER TABLE t ALTER a DROP DEFAULT", row),
        ("ADD b int; ALTER TABLE t ALTER b SET DEFAULT 5", row),
        ("ADD c timestamptz NOT NULL DEFAULT now()", ""),
        (
            "DROP a, ADD d text[] DEFAULT '{it''s,NULL}'; ALTER TABLE t ALTER d DROP DEFAULT",
            "UPDATE t SET d = '{}' WHERE id = 1",
        ),
        ("RENAME d TO e", row),
    ] {
        mirror.target(&format!("ALTER TABLE t {ddl}"));
        mirror.assert_equal_after(&format!("{row}; ALTER TABLE t {ddl}; {after}")).await;
    }
}

#[tokio::test]
async fn tables_that_exchange_names_are_copied() {
    let mirror = Mirror::new("CREATE TABLE t AS SELECT 1 AS id; CREATE TABLE u AS SELECT 2 AS id").await;
    mirror.assert_equal_after(ALL).await;
    let swap = "ALTER TABLE t RENAME TO x; ALTER TABLE u RENAME TO t; ALTER TABLE x RENAME TO u";
    mirror.assert_equal_after(&format!("INSERT INTO t VALUES (3); {swap}; INSERT INTO t VALUES (4)")).await;
    let ddl = "ALTER TABLE t RENAME TO old; CREATE TABLE t (id int)";
    mirror.server.sql(&format!("INSERT INTO t VALUES (3); {ddl}; INSERT INTO t VALUES (4)"));
    mirror.assert_stops(&["public.old does not exist"]).await;
    mirror.target(ddl);
    mirror.assert_equal_after("").await;
}

#[tokio::test]
async fn a_transform_gets_no_record_for_ddl_that_keeps_the_columns() {
    let mirror = Mirror::new(TABLE).await;
    for sql in ["", "CREATE UNIQUE INDEX ON t (v); VACUUM FULL t; INSERT INTO t VALUES (1)"] {
        mirror.server.sql(sql);
        let changes = source(&mirror.server).until_caught_up(true);
        let target = Database::new(&mirror.server.url().replace("/postgres?", "/target?")).unwrap();
        let sink = MirrorSink::new(&target, &changes);
        let job = Job::named("mirror").source(changes).filter(|change| change.after().unwrap().get("id").is_some());
        Box::pin(job.sink(sink).coordinator(mirror.coordinator.base_url()).stop_on_signals(false).run()).await.unwrap();
    }
    assert_eq!(mirror.target("SELECT id FROM t"), "1");
}

#[tokio::test]
async fn a_statement_that_is_working_outlasts_the_timeout() {
    let mirror = Mirror { timeout: Duration::from_secs(3), ..Mirror::new(TABLE).await };
    mirror.assert_equal_after("INSERT INTO t SELECT generate_series(1, 8)").await;
    let ddl = "ALTER TABLE t ADD at timestamptz DEFAULT now()";
    mirror.target(&format!("{ddl}; ALTER TABLE t ADD CHECK (pg_sleep(0.5)::text = '') NOT VALID"));
    mirror.assert_equal_after(ddl).await;
}

#[tokio::test]
async fn a_new_job_leaves_a_foreign_slot_alone_and_reuses_its_own() {
    let mirror = Mirror::new(TABLE).await;
    mirror.server.sql("SELECT pg_create_logical_replication_slot('s', 'pgoutput'); INSERT INTO t VALUES (1)");
    mirror.assert_stops(&["did not create it", "pg_drop_replication_slot('s')"]).await;
    mirror.server.sql("SELECT pg_drop_replication_slot('s')");
    mirror.target("INSERT INTO t VALUES (2)");
    mirror.assert_stops(&["not empty"]).await;
    assert_eq!(mirror.server.sql("SELECT slot_name FROM pg_replication_slots"), "s");
    mirror.target("TRUNCATE t");
    mirror.assert_equal_after("").await;
}

#[tokio::test]
async fn a_column_that_is_no_longer_generated_keeps_its_values() {
    let mirror = Mirror::new("CREATE TABLE t (id int PRIMARY KEY, g int GENERATED ALWAYS AS (id * 2) STORED)").await;
    mirror.assert_equal_after(&format!("{ALL}; INSERT INTO t VALUES (1)")).await;
    let ddl = "ALTER TABLE t ALTER g DROP EXPRESSION; ALTER TABLE t ALTER g SET DEFAULT 0";
    mirror.target(ddl);
    mirror.assert_equal_after(ddl).await;
}

#[tokio::test]
async fn a_recreated_table_stops_the_mirror_although_the_last_commit_did_not_write_to_it() {
    let mirror =
        Mirror::new("CREATE TABLE t AS SELECT 1 AS id; CREATE TABLE u (id int); CREATE TABLE w (id int)").await;
    mirror.assert_equal_after(ALL).await;
    mirror.assert_equal_after("INSERT INTO u VALUES (2)").await;
    mirror.target("DROP TABLE w; CREATE TABLE w (id int)");
    mirror.assert_equal_after("INSERT INTO u VALUES (3)").await;
    mirror.target("ALTER TABLE t RENAME TO old; CREATE TABLE t (id int)");
    mirror.assert_stops(&["table public.t was renamed to public.old", "`accept`"]).await;
    mirror.target("INSERT INTO t TABLE old; DROP TABLE old");
    mirror.execute(Command::Accept).await;
    mirror.assert_equal_after("INSERT INTO t VALUES (4)").await;
}

#[tokio::test]
async fn the_commands_resolve_a_foreign_slot_a_removed_table_and_a_dropped_slot() {
    let mirror = Mirror::new(&format!("{TABLE} CREATE TABLE u (id int)")).await;
    let slots = || mirror.server.sql("SELECT slot_name FROM pg_replication_slots");
    mirror.server.sql("SELECT pg_create_logical_replication_slot('s', 'pgoutput'); INSERT INTO t VALUES (1)");
    mirror.execute(Command::Reset).await;
    assert_eq!(slots(), "s");
    mirror.assert_stops(&["did not create it", "`accept`"]).await;
    mirror.execute(Command::Accept).await;
    mirror.assert_equal_after("").await;

    mirror.assert_equal_after("INSERT INTO u VALUES (2); ALTER PUBLICATION p ADD TABLE u").await;
    mirror.server.sql("ALTER PUBLICATION p DROP TABLE u");
    mirror.assert_stops(&["public.u was removed", "`accept`"]).await;
    mirror.execute(Command::Accept).await;
    mirror.assert_equal_after("").await;

    released(&mirror.server).await;
    mirror.server.sql("SELECT pg_drop_replication_slot('s'); INSERT INTO t VALUES (3)");
    mirror.assert_stops(&["does not exist", "`reset`, and run the job with empty target tables"]).await;
    mirror.execute(Command::Reset).await;
    mirror.target("TRUNCATE t");
    mirror.assert_equal_after("").await;
    mirror.execute(Command::Reset).await;
    assert_eq!(slots(), "");
}

#[tokio::test]
async fn a_parking_copy_becomes_ready_beside_the_owner_while_the_source_is_down() {
    let origin = server(&format!("{TABLE} INSERT INTO t VALUES (1, 'a')"));
    let target = Postgres::start();
    target.sql("CREATE TABLE t (id int PRIMARY KEY, v text)");
    let start = |url: &str, open_deadline| {
        let changes = source_at(url);
        let sink = MirrorSink::new(&Database::new(&target.url()).unwrap(), &changes);
        let job = Job::named("mirror").source(changes).sink(sink).state_in_destination().stop_on_signals(false);
        let job =
            job.standby(true).park_on_error(true).sink_options(move |options| options.open_deadline(open_deadline));
        (job.readiness(), tokio::spawn(job.run()))
    };
    let _owner = start(&origin.url(), Duration::from_secs(60));
    until(async || target.sql("SELECT count(*) FROM t") == "1").await;

    // Only the new copy loses its source, so that the owner keeps its claim.
    let mut stopped = Postgres::start();
    stopped.kill();
    let (readiness, copy) = start(&stopped.url(), Duration::from_secs(3600));
    until(async || readiness.is_ready() || copy.is_finished()).await;
    assert!(readiness.is_ready(), "{:?}", copy.await);
    origin.sql("INSERT INTO t VALUES (2, 'b')");
    until(async || target.sql("SELECT count(*) FROM t") == "2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_waits_while_its_target_is_read_only() {
    let mirror = Mirror::new(&format!("CREATE TABLE t (id int PRIMARY KEY); {ALL}")).await;
    mirror.assert_equal_after("INSERT INTO t VALUES (1)").await;
    mirror.server.sql("INSERT INTO t VALUES (2); ALTER DATABASE target SET default_transaction_read_only = on");
    let provider = async {
        until(async || {
            assert_eq!(mirror.target("TABLE t"), "1");
            mirror.server.log().matches("in a read-only transaction").count() > 1
        })
        .await;
        mirror.server.sql("ALTER DATABASE target RESET default_transaction_read_only");
    };
    tokio::join!(mirror.run(), provider).0.unwrap();
    assert_eq!(mirror.target("TABLE t ORDER BY id"), "1\n2");
}
