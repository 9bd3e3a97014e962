//! A mirror that follows DDL.

use std::sync::{Arc, Once};

use ratified::job::Job;
use ratified_postgres::control_tables;

use super::{mirror::Mirror, reader::*};

const PARTITIONS: &str = "CREATE TABLE t (id int PRIMARY KEY, v text) PARTITION BY RANGE (id);
    CREATE TABLE t0 PARTITION OF t FOR VALUES FROM (0) TO (10); CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (10) TO \
      (20);
    INSERT INTO t SELECT generate_series(1, 15)";
const BY_ROOT: &str = "CREATE PUBLICATION p FOR TABLE t WITH (publish_via_partition_root)";
/// Changes when the row is copied again.
const FIRST_ROW: &str = "SELECT xmin FROM t WHERE id = 1";

impl Mirror {
    /// A mirror that follows everything, and whose target was empty.
    pub(super) async fn following(sql: &str) -> Self {
        let mirror = Self { follows: (true, true), ..Self::new("").await };
        mirror.assert_equal_after(sql).await;
        mirror
    }

    /// Expects a stop, and runs the statements from its error.
    pub(super) async fn follow_error(&self, sql: &str, expected: &str) {
        self.server.sql(sql);
        let error = self.run().await.err().unwrap_or_else(|| panic!("{sql}: no error"));
        assert!(error.contains(expected), "{sql}: {error}");
        self.target(error.split_once("restart the job:").unwrap_or_else(|| panic!("{error}")).1);
    }
}

#[tokio::test]
async fn an_empty_target_gets_the_tables_with_their_keys_and_types() {
    let mirror = Mirror::following(&format!(
        r#"{} CREATE SCHEMA "a""b"; CREATE TYPE "a""b".span AS RANGE (subtype = float8); CREATE EXTENSION citext;
        CREATE TABLE "a""b"."x; --" (b citext, "a b" text COLLATE "POSIX", s "a""b".span, m "a""b".span_multirange,
          twice int GENERATED ALWAYS AS (length("a b") * 2) STORED, PRIMARY KEY (b, "a b"));
        INSERT INTO "a""b"."x; --" VALUES ('B', 'it''s', '[1,2)', '{{[1,2)}}'); {PARTITIONS};
        CREATE PUBLICATION p FOR ALL TABLES"#,
        include_str!("types.sql")
    ))
    .await;
    let keys = "SELECT conrelid::regclass, pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'p' AND \
        connamespace::regnamespace::text !~ 'pg_catalog|ratified' ORDER BY conrelid::regclass::text";
    assert_eq!(mirror.target(keys), mirror.server.sql(keys));
    assert_eq!(mirror.target("SELECT count(*) FROM t"), "15");
}

#[tokio::test]
async fn changes_that_keep_the_values_copy_nothing() {
    let mirror = Mirror::following(
        "CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE t (id serial PRIMARY KEY, v varchar(5), gone int, m mood);
        INSERT INTO t DEFAULT VALUES; CREATE PUBLICATION p FOR ALL TABLES",
    )
    .await;
    let first = mirror.target(FIRST_ROW);
    let row = "INSERT INTO t DEFAULT VALUES";
    for ddl in [
        "ALTER TABLE t ADD at timestamptz NOT NULL DEFAULT now()",
        "ALTER TABLE t RENAME v TO w; INSERT INTO t (w) VALUES ('a'); ALTER TABLE t RENAME w TO x",
        "ALTER TABLE t ALTER x TYPE varchar(50), DROP gone",
        "ALTER TYPE mood ADD VALUE 'glad' BEFORE 'calm'; UPDATE t SET m = 'glad' WHERE id = 2",
        "VACUUM FULL t; CLUSTER t USING t_pkey",
        "ALTER TABLE t RENAME TO u; INSERT INTO u DEFAULT VALUES; ALTER TABLE u RENAME TO t",
        "CREATE INDEX ON t (x); ALTER TABLE t REPLICA IDENTITY FULL; DELETE FROM t WHERE id = 3",
        "CREATE TABLE other (id int PRIMARY KEY); INSERT INTO other VALUES (1)",
        "ALTER TABLE other RENAME TO another; TRUNCATE another; INSERT INTO another VALUES (2)",
    ] {
        mirror.assert_equal_after(&format!("{row}; {ddl}; {row}")).await;
        assert_eq!(mirror.target(FIRST_ROW), first, "{ddl}");
    }
    assert_eq!(mirror.target("SELECT enum_range(NULL::mood)"), "{glad,calm}");
}

#[tokio::test]
async fn changes_without_row_events_are_copied() {
    let mirror = Mirror::following(
        "CREATE TYPE mood AS ENUM ('calm', 'glad'); CREATE TABLE t (id int PRIMARY KEY, m mood); INSERT INTO t VALUES \
         (1, 'calm');
        CREATE PUBLICATION p FOR TABLES IN SCHEMA public",
    )
    .await;
    for sql in [
        "CREATE SCHEMA billing; CREATE TABLE billing.invoices AS SELECT 1 AS id; ALTER PUBLICATION p ADD TABLES IN \
         SCHEMA billing;
         INSERT INTO billing.invoices VALUES (2)",
        "ALTER TABLE t ADD u uuid DEFAULT gen_random_uuid(); INSERT INTO t VALUES (2, 'glad')",
        "ALTER TYPE mood RENAME VALUE 'calm' TO 'x'; ALTER TYPE mood RENAME VALUE 'glad' TO 'calm'; ALTER TYPE mood \
         RENAME VALUE 'x' TO 'glad'",
        "ALTER TYPE mood ADD VALUE 'a'; UPDATE t SET m = 'a'; ALTER TYPE mood RENAME VALUE 'a' TO 'b'; ALTER TYPE mood \
         ADD VALUE 'a'",
        "BEGIN; UPDATE t SET id = id + 5; ALTER TABLE t ALTER id TYPE text USING 'x' || id; COMMIT; VACUUM FULL t",
        "DROP PUBLICATION p; DELETE FROM t WHERE id = 'x6'; CREATE PUBLICATION p FOR ALL TABLES; INSERT INTO t VALUES \
         ('y')",
    ] {
        mirror.assert_equal_after(sql).await;
    }
}

#[tokio::test]
async fn partition_maintenance_copies_only_its_partitions() {
    let mirror = Mirror::following(&format!("{PARTITIONS}; {BY_ROOT}")).await;
    let first = mirror.target(FIRST_ROW);
    let rows = "TABLE t ORDER BY id";
    for sql in [
        "CREATE TABLE t2 PARTITION OF t FOR VALUES FROM (20) TO (30); INSERT INTO t VALUES (21)",
        "CREATE TABLE t3 (LIKE t); INSERT INTO t3 VALUES (31), (32); ALTER TABLE t ATTACH PARTITION t3 FOR VALUES FROM \
         (30) TO (40);
         UPDATE t SET v = 'a' WHERE id IN (31, 21); DELETE FROM t WHERE id = 32",
        "INSERT INTO t VALUES (16); TRUNCATE t1; INSERT INTO t VALUES (11, 'again')",
        "INSERT INTO t VALUES (22); ALTER TABLE t DETACH PARTITION t2 CONCURRENTLY; DROP TABLE t2",
        "CREATE TABLE rest PARTITION OF t DEFAULT; INSERT INTO t VALUES (45), (55)",
        "BEGIN; CREATE TABLE t4 (LIKE t) PARTITION BY HASH (id); CREATE TABLE t40 PARTITION OF t4 FOR VALUES WITH \
         (MODULUS 1, REMAINDER 0);
         INSERT INTO t4 VALUES (45), (46); DELETE FROM t WHERE id = 45; ALTER TABLE t ATTACH PARTITION t4 FOR VALUES \
           FROM (40) TO (50); COMMIT",
    ] {
        mirror.assert_equal_after(sql).await;
        assert_eq!((mirror.target(rows), mirror.target(FIRST_ROW)), (mirror.server.sql(rows), first.clone()), "{sql}");
    }
    let unseen =
        "CREATE TABLE t6 PARTITION OF t FOR VALUES FROM (60) TO (70); INSERT INTO t VALUES (61); DROP TABLE t6";
    mirror.assert_equal_after(unseen).await;
}

#[tokio::test]
async fn target_data_is_dropped_only_with_its_own_option() {
    let mut mirror = Mirror::following(&format!(
        "{PARTITIONS}; CREATE TABLE u AS SELECT 1 AS id; {BY_ROOT}; ALTER PUBLICATION p ADD TABLE u"
    ))
    .await;
    mirror.follows = (true, false);
    mirror.server.sql("DROP TABLE t1, u");
    mirror.run().await.unwrap();
    assert_eq!(mirror.target("SELECT count(*) FROM t; SELECT count(*) FROM t1; TABLE u"), "9\n6\n1");
    mirror.target("DROP TABLE t1");
    mirror
        .follow_error("CREATE TABLE u AS SELECT 2 AS id; ALTER PUBLICATION p ADD TABLE u", "follow_drops(true)")
        .await;
    mirror.follow_error("ALTER TABLE t DROP v", "no column \"v\" in the source").await;
    mirror.assert_equal_after("").await;
    mirror.follows = (true, true);
    mirror.target("ALTER TABLE t ADD own int");
    mirror.follow_error("INSERT INTO t VALUES (0)", "list it in extra_columns").await;
    mirror.assert_equal_after("").await;
}

#[tokio::test]
async fn the_statements_of_an_error_work_even_if_the_source_reverts_its_change() {
    let mirror = Mirror::new(&format!("{PARTITIONS}; UPDATE t SET v = id; ALTER TABLE t ADD CHECK (id <> 16)")).await;
    mirror.assert_equal_after(BY_ROOT).await;
    mirror.follow_error("ALTER TABLE t RENAME v TO w", "was renamed").await;
    mirror.follow_error("ALTER TABLE t RENAME w TO v", "no column \"v\" in the target").await;
    mirror.assert_equal_after("").await;
    for (sql, expected) in [
        ("ALTER TABLE t ALTER v TYPE uuid USING md5(v)::uuid", "has type uuid in the source"),
        ("CREATE TABLE u (id int PRIMARY KEY); ALTER PUBLICATION p ADD TABLE u", "public.u does not exist"),
        ("ALTER TABLE u DROP CONSTRAINT u_pkey, ALTER id DROP NOT NULL; INSERT INTO u VALUES (NULL)", "u_pkey"),
        ("ALTER TABLE t DROP CONSTRAINT t_id_check; INSERT INTO t VALUES (16)", "t_id_check"),
        (
            "CREATE TABLE t2 PARTITION OF t FOR VALUES FROM (20) TO (30); INSERT INTO t VALUES (21)",
            "no partition public.t2",
        ),
    ] {
        mirror.follow_error(sql, expected).await;
        mirror.assert_equal_after("").await;
    }
}

#[tokio::test]
async fn a_large_publication_keeps_its_history_and_a_lost_history_costs_a_copy() {
    let columns: String = (0..18).map(|n| format!(", attribute_{n:02} text")).collect();
    let tables: String = (0..100).map(|n| format!("CREATE TABLE model_{n} (id int PRIMARY KEY{columns});")).collect();
    let mirror = Mirror::following(&format!(
        "{tables} INSERT INTO model_1 VALUES (1); ALTER TABLE model_0 RENAME TO t; INSERT INTO t VALUES (1, 'a'); \
         CREATE PUBLICATION p FOR ALL TABLES"
    ))
    .await;
    let first = mirror.target(FIRST_ROW);
    let swap = "ALTER TABLE model_1 RENAME TO spare; ALTER TABLE model_2 RENAME TO model_1; ALTER TABLE spare RENAME \
        TO model_2";
    mirror
        .assert_equal_after(&format!(
            "ALTER TABLE t ADD at timestamptz DEFAULT now(); ALTER TABLE t RENAME attribute_00 TO x; {swap}"
        ))
        .await;
    assert_eq!(mirror.target(FIRST_ROW), first);
    mirror.target("DELETE FROM ratified.staged WHERE client = 'history 1'");
    mirror.assert_equal_after("ALTER TABLE t ADD n int DEFAULT 7").await;
    assert_ne!(mirror.target(FIRST_ROW), first);
}

#[tokio::test]
async fn a_target_with_rows_is_rejected_even_if_the_source_is_empty() {
    let mirror = Mirror { follows: (true, true), ..Mirror::new(TABLE).await };
    mirror.target("INSERT INTO t VALUES (9)");
    mirror.follow_error("", "not empty").await;
    mirror.assert_equal_after("INSERT INTO t VALUES (1)").await;
}

#[tokio::test]
async fn a_type_is_followed_when_it_is_renamed_and_when_another_takes_its_name() {
    let mirror = Mirror::following(
        "CREATE DOMAIN m AS numeric(8,2); CREATE DOMAIN ms AS m[]; CREATE TYPE st AS ENUM ('a', 'b');
        CREATE TABLE t (id int PRIMARY KEY, v m, s st, w ms); INSERT INTO t VALUES (1, 1.25, 'a'); CREATE PUBLICATION \
          p FOR ALL TABLES",
    )
    .await;
    let first = mirror.target(FIRST_ROW);
    let renames =
        "CREATE SCHEMA s; ALTER TYPE st RENAME TO status; ALTER TYPE status SET SCHEMA s; ALTER DOMAIN m RENAME TO n";
    mirror.assert_equal_after(renames).await;
    assert_eq!(mirror.target(FIRST_ROW), first);
    for sql in [
        "CREATE DOMAIN n2 AS numeric(12,4); ALTER TABLE t ALTER v TYPE n2, DROP w; DROP DOMAIN ms, n; ALTER DOMAIN n2 \
         RENAME TO n;
         CREATE DOMAIN ms AS n[]; ALTER TABLE t ADD w ms; INSERT INTO t VALUES (2, 1.2345, 'b', '{1.2345}')",
        "ALTER TYPE s.status RENAME TO old; CREATE TYPE s.status AS ENUM ('c', 'b', 'a');
         ALTER TABLE t ALTER s TYPE s.status USING s::text::s.status; DROP TYPE s.old",
    ] {
        mirror.assert_equal_after(sql).await;
    }
    assert_eq!(mirror.target("SELECT id FROM t ORDER BY s"), "2\n1");
}

#[tokio::test]
async fn a_row_filter_that_takes_effect_removes_rows() {
    let mirror = Mirror::following(
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2);
        CREATE PUBLICATION p FOR TABLES IN SCHEMA public, TABLE t WHERE (id > 1)",
    )
    .await;
    mirror.server.sql("ALTER PUBLICATION p DROP TABLES IN SCHEMA public");
    mirror.run().await.unwrap();
    assert_eq!(mirror.target("TABLE t"), "2");
}

#[tokio::test]
async fn a_table_that_returns_loses_the_partitions_that_were_dropped_meanwhile() {
    let mirror =
        Mirror::following(&format!("{PARTITIONS}; CREATE TABLE u (id int); CREATE PUBLICATION p FOR TABLE t, u")).await;
    mirror.assert_equal_after("ALTER PUBLICATION p DROP TABLE t").await;
    mirror.server.sql(
        "DROP TABLE t0; CREATE TABLE rest PARTITION OF t DEFAULT; INSERT INTO t VALUES (1); ALTER PUBLICATION p ADD \
         TABLE t",
    );
    mirror.run().await.unwrap();
    assert_eq!(mirror.target("TABLE t ORDER BY id"), mirror.server.sql("TABLE t ORDER BY id"));
}

#[tokio::test]
async fn a_table_that_returns_without_any_of_its_old_partitions_is_followed() {
    for new in ["DEFAULT", "FOR VALUES FROM (0) TO (100)"] {
        let tables = format!("{PARTITIONS}; CREATE TABLE u (id int); CREATE PUBLICATION p FOR TABLE t, u");
        let mirror = Mirror::following(&tables).await;
        mirror.assert_equal_after("ALTER PUBLICATION p DROP TABLE t").await;
        mirror.server.sql(&format!(
            "DROP TABLE t0, t1; CREATE TABLE rest PARTITION OF t {new}; INSERT INTO t VALUES (1); ALTER PUBLICATION p \
             ADD TABLE t"
        ));
        mirror.run().await.unwrap();
        assert_eq!(mirror.target("SELECT id FROM t"), "1", "{new}");
    }
}

#[tokio::test]
async fn a_plain_column_takes_the_name_of_a_generated_one_above_two_levels_of_partitions() {
    for publication in [BY_ROOT, "CREATE PUBLICATION p FOR TABLE t"] {
        let mirror = Mirror::following(&format!(
            "{PARTITIONS}; ALTER TABLE t ADD g int GENERATED ALWAYS AS (id + 1) STORED;
            CREATE TABLE t2 PARTITION OF t DEFAULT PARTITION BY HASH (id);
            CREATE TABLE t20 PARTITION OF t2 FOR VALUES WITH (MODULUS 1, REMAINDER 0);
            INSERT INTO t VALUES (25); UPDATE t SET v = 'v' || id; {publication}"
        ))
        .await;
        mirror.server.sql("ALTER TABLE t RENAME g TO h; ALTER TABLE t RENAME v TO g; ALTER TABLE t RENAME h TO v");
        mirror.run().await.unwrap();
        let rows = "SELECT id, g, v FROM t ORDER BY id";
        assert_eq!(mirror.target(rows), mirror.server.sql(rows), "{publication}");
    }
}

#[tokio::test]
async fn a_table_that_leaves_and_returns_behind_a_filter_is_no_loss() {
    let mirror = Mirror::following(
        "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY); INSERT INTO t VALUES (1); INSERT \
         INTO u VALUES (1);
        CREATE PUBLICATION p FOR TABLE t, u",
    )
    .await;
    // No record reaches the sink, so the job applies each migration outside a commit.
    for sql in ["DROP TABLE u", "CREATE TABLE u (id int PRIMARY KEY); ALTER PUBLICATION p ADD TABLE u"] {
        mirror.server.sql(sql);
        let (source, sink) = mirror.connectors();
        let job = Job::named("mirror").source(source).filter(|_| false).sink(sink);
        Box::pin(job.coordinator(mirror.coordinator.base_url()).stop_on_signals(false).run()).await.unwrap();
    }
    mirror.run().await.unwrap();

    mirror.target("DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY)");
    let error = mirror.run().await.unwrap_err();
    assert!(error.contains("table public.t was dropped or recreated") && !error.contains("public.u"), "{error}");
}

#[tokio::test]
async fn a_detached_partition_returns_to_a_parent_whose_key_has_grown() {
    let mirror = Mirror::following(&format!("{PARTITIONS}; CREATE PUBLICATION p FOR ALL TABLES")).await;
    mirror.assert_equal_after("ALTER TABLE t DETACH PARTITION t0").await;
    mirror
        .assert_equal_after(
            "UPDATE t SET v = 'a'; ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, v); DROP TABLE t0;
            CREATE TABLE t0 PARTITION OF t FOR VALUES FROM (0) TO (10); INSERT INTO t VALUES (1, 'b')",
        )
        .await;
}

#[tokio::test]
async fn the_remedy_for_a_null_in_a_partition_alters_the_parent_that_forbids_it() {
    let mirror =
        Mirror::following(&format!("{PARTITIONS}; UPDATE t SET v = 'a'; CREATE PUBLICATION p FOR ALL TABLES")).await;
    mirror.target("CREATE UNIQUE INDEX ON t (id); ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, v)");
    mirror.follow_error("INSERT INTO t VALUES (16, NULL)", "violates not-null constraint").await;
    mirror.assert_equal_after("INSERT INTO t VALUES (0, NULL)").await;
}

#[tokio::test]
async fn a_type_that_gains_a_field_during_a_copy_is_followed() {
    let mirror = Arc::new(Mirror { follows: (true, true), ..Mirror::new("").await });
    // The source cannot read all of `first` ahead, so it reads `second` after the change.
    mirror.server.sql(
        "CREATE TABLE first AS SELECT id, repeat('x', 10000) AS v FROM generate_series(1, 4000) AS id; ALTER TABLE \
         first ADD PRIMARY KEY (id);
        CREATE TYPE pair AS (f int); CREATE TABLE second (id int PRIMARY KEY, v pair); INSERT INTO second VALUES (1, \
          ROW(3));
        CREATE PUBLICATION p FOR TABLE first, second",
    );
    let shared = mirror.clone();
    let once = Once::new();
    let alter_once = move |_: &_| {
        once.call_once(|| drop(shared.server.sql("ALTER TYPE pair ADD ATTRIBUTE g int")));
        true
    };
    let (source, sink) = mirror.connectors();
    let job = Job::named("mirror").source(source).filter(alter_once).sink(sink);
    Box::pin(job.coordinator(mirror.coordinator.base_url()).stop_on_signals(false).run()).await.unwrap();
    assert_eq!(mirror.target("SELECT v FROM second"), mirror.server.sql("SELECT v FROM second"));
}

#[tokio::test]
async fn parents_show_the_same_rows_as_in_the_source() {
    let mirror = Mirror::following(
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); CREATE TABLE u (id int PRIMARY KEY, v text);
        CREATE TABLE c (PRIMARY KEY (id)) INHERITS (u); INSERT INTO c VALUES (2); CREATE PUBLICATION p FOR ALL TABLES",
    )
    .await;
    let parents = "TABLE t ORDER BY id; TABLE u ORDER BY id";
    for sql in [
        "",
        "ALTER TABLE t RENAME TO t0; CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id);
         ALTER TABLE t ATTACH PARTITION t0 FOR VALUES FROM (0) TO (10); CREATE TABLE t1 PARTITION OF t DEFAULT; INSERT \
           INTO t VALUES (11)",
        "ALTER TABLE c NO INHERIT u; CREATE TABLE c2 (PRIMARY KEY (id)) INHERITS (u); INSERT INTO c2 VALUES (3)",
        "ALTER TABLE t DETACH PARTITION t0; ALTER TABLE t0 ADD more int; ALTER TABLE c INHERIT u",
        "ALTER TABLE u DROP v; ALTER TABLE c DROP v",
        "DROP TABLE t; CREATE TABLE t (id text PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE t2 PARTITION OF t \
         DEFAULT; INSERT INTO t VALUES ('a')",
    ] {
        mirror.assert_equal_after(sql).await;
        assert_eq!(mirror.target(parents), mirror.server.sql(parents), "{sql}");
    }
}

#[tokio::test]
async fn objects_of_the_target_do_not_block_a_migration_for_good() {
    let schema = format!(
        "{PARTITIONS}; CREATE TABLE r (id int PRIMARY KEY, t int REFERENCES t, code varchar(9)); INSERT INTO r VALUES \
         (1, 11, '5');
        CREATE INDEX pattern ON r (code varchar_pattern_ops); CREATE VIEW ids AS SELECT id FROM r"
    );
    let mirror = Mirror { follows: (true, true), ..Mirror::new(&schema).await };
    mirror.assert_equal_after("CREATE PUBLICATION p FOR ALL TABLES").await;
    mirror.assert_equal_after("UPDATE r SET t = 1; ALTER TABLE t DETACH PARTITION t1; DROP TABLE t1").await;
    mirror.assert_equal_after("DROP INDEX pattern; ALTER TABLE r ALTER code TYPE int USING code::int").await;
    mirror.follow_error("DROP VIEW ids; ALTER TABLE r ALTER id TYPE bigint", "DROP VIEW IF EXISTS public.ids").await;
    mirror.assert_equal_after("").await;
    assert_eq!(mirror.target("SELECT count(*) FROM pg_constraint WHERE conname = 'r_t_fkey'"), "1");
}

#[tokio::test]
async fn the_first_start_follows_the_schema_of_a_source_without_rows_or_tables() {
    for tables in ["", "CREATE TABLE u (id int PRIMARY KEY);"] {
        let mirror = Mirror { follows: (true, false), ..Mirror::new("").await };
        mirror.server.sql(&format!("{tables} CREATE PUBLICATION p FOR ALL TABLES"));
        mirror.run().await.unwrap();
        mirror.assert_equal_after("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)").await;
    }
}

#[tokio::test]
async fn a_migration_is_followed_before_a_row_needs_it() {
    let full = "ALTER TABLE t REPLICA IDENTITY FULL";
    let mirror = Mirror::following(&format!("{PARTITIONS}; {full}; {BY_ROOT}")).await;
    let first = mirror.target(FIRST_ROW);
    mirror.assert_equal_after("CREATE TABLE t2 PARTITION OF t FOR VALUES FROM (20) TO (30)").await;
    mirror.assert_equal_after("INSERT INTO t VALUES (21, 'a'), (22, 'b')").await;
    mirror.assert_equal_after("UPDATE t SET v = 'c' WHERE id = 21; DELETE FROM t WHERE id = 22").await;
    assert_eq!(mirror.target(FIRST_ROW), first);
}

#[tokio::test]
async fn a_new_type_keeps_the_defaults_indexes_and_checks_of_the_target() {
    let schema =
        "CREATE TABLE t (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, email varchar(9), gone timestamp \
        DEFAULT now(),
          cents int CHECK (cents > 0), n int CONSTRAINT small CHECK (n < 5));
        CREATE UNIQUE INDEX one_email ON t (lower(email)) WHERE gone IS NULL; INSERT INTO t (email) VALUES ('a')";
    let mirror = Mirror { follows: (true, false), ..Mirror::new(schema).await };
    mirror.assert_equal_after("CREATE PUBLICATION p FOR ALL TABLES").await;
    for change in
        ["gone TYPE timestamptz", "email TYPE varchar(99)", "cents TYPE bigint", "cents TYPE real", "id TYPE int"]
    {
        mirror.assert_equal_after(&format!("ALTER TABLE t ALTER {change}")).await;
        assert_eq!(mirror.connectors().1.cutover(|_, _| ()).await.unwrap().missing, [], "{change}");
    }
    let redefined = "ALTER TABLE t DROP CONSTRAINT small, ALTER n TYPE bigint, ADD CONSTRAINT small CHECK (n <= 5)";
    mirror.assert_equal_after(&format!("{redefined}; UPDATE t SET n = 5")).await;
}

#[tokio::test]
async fn collations_and_extensions_are_created_and_a_function_is_left_to_the_operator() {
    let mirror = Mirror::following(
        "CREATE SCHEMA s; CREATE COLLATION s.any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = \
         false);
        CREATE EXTENSION pgcrypto; CREATE TABLE t (id int PRIMARY KEY, v text COLLATE s.any_case,
          hash bytea GENERATED ALWAYS AS (digest(v, 'sha1')) STORED); INSERT INTO t VALUES (1, 'a'); CREATE \
            PUBLICATION p FOR ALL TABLES",
    )
    .await;
    let function = r"CREATE FUNCTION s.mark(text) RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT -- it's marked
        $1 || '\' $$; ALTER TABLE t ADD marked text GENERATED ALWAYS AS (s.mark(v)) STORED";
    mirror.follow_error(function, "no function s.mark(text)").await;
    mirror.assert_equal_after("").await;
}

#[tokio::test]
async fn the_control_tables_of_other_jobs_are_left_alone() {
    let mirror = Mirror::following("CREATE TABLE t AS SELECT 1 AS id; CREATE PUBLICATION p FOR ALL TABLES").await;
    let other = "INSERT INTO ratified.owner VALUES ('other', 'job', 7)";
    mirror.target(other);
    mirror.assert_equal_after(&format!("{} {}", control_tables("ratified"), other.replace('7', "1"))).await;
    assert_eq!(mirror.target("SELECT epoch FROM ratified.owner WHERE sink = 'other'"), "7");
}
