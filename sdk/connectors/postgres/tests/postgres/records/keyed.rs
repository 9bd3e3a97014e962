//! Upserts, deletes and inserts that ignore existing keys.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use ratified::{SinkWriter, sinks::composite::Composite, spi::WriterRecordHooks as _};
use ratified_postgres::spi::PostgresTuning as _;
use serde_json::{Value, json};

use super::*;
use crate::site::txn;

fn upserts(shop: &Shop) -> PostgresSinkBuilder<Value> {
    shop.table().upsert(["id"]).delete_when(|record: &Value| record["gone"] == true)
}

fn versioned(shop: &Shop) -> PostgresSinkBuilder<Value> {
    upserts(shop).version_column("v").remember_deletes(true)
}

/// Random changes, and the SQL that applies them one by one and notes each failure.
fn changes(seed: u64, action: &str, lowest: i32) -> (Vec<Value>, String) {
    let mut random = StdRng::seed_from_u64(seed);
    let change = |_| {
        // Several spellings of each key.
        let id = format!("{}{}", ["", "0", " +"][random.random_range(0..3)], random.random_range(0..6));
        let (record, statement) = match random.random_range(lowest..8) {
            6.. => (json!({"id": id, "gone": true}), format!("DELETE FROM t WHERE id = '{id}'")),
            v => {
                (json!({"id": id, "v": v}), format!("INSERT INTO t VALUES ('{id}', {v}) ON CONFLICT (id) DO {action}"))
            }
        };
        (
            record,
            format!("DO $$ BEGIN {statement}; EXCEPTION WHEN OTHERS THEN INSERT INTO letters DEFAULT VALUES; END $$;"),
        )
    };
    (0..60).map(change).unzip()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_result_equals_one_statement_per_record_at_any_checkpoint_size() {
    let update = "UPDATE SET v = excluded.v";
    let counter = trigger("t", "NEW.kept := OLD.kept + 1").replace("INSERT", "UPDATE");
    let partitioned = "ALTER TABLE t RENAME TO rest; CREATE TABLE t (LIKE rest INCLUDING ALL) PARTITION BY LIST (id); \
         ALTER TABLE t ATTACH PARTITION rest DEFAULT; CREATE TABLE one PARTITION OF t FOR VALUES IN (1)";
    let cases = [
        ("", update, 0),
        ("", "NOTHING", -1),
        ("ALTER TABLE t ALTER id TYPE numeric", update, -1),
        ("ALTER TABLE t ADD UNIQUE (v)", update, 0),
        ("ALTER TABLE t ADD UNIQUE (v) DEFERRABLE", update, 0),
        ("ALTER TABLE t ADD FOREIGN KEY (v) REFERENCES t", update, 0),
        ("CREATE TABLE child (id int REFERENCES t); INSERT INTO child VALUES (0), (2)", update, 0),
        (&counter, update, 0),
        (partitioned, update, -1),
    ];
    let mut shop = Shop::start().await;
    for (seed, (change, action, lowest)) in (0..).zip(cases) {
        let schema = format!(
            "CREATE TABLE t (id int PRIMARY KEY, v int CHECK (v >= 0), kept int DEFAULT 0); \
             INSERT INTO t VALUES (0, 0, 7), (2, 2, 7); {change};"
        );
        let (records, script) = changes(seed, action, lowest);
        shop.create(&format!("{schema} {script}"));
        let expected = (Ok(shop.server.sql("SELECT count(*) FROM letters").parse().unwrap()), shop.rows());
        for size in [9, 100] {
            shop.create(&schema);
            let sink = if action == update { upserts(&shop) } else { upserts(&shop).insert_or_ignore(["id"]) };
            assert_eq!((shop.load(sink, &records, size).await, shop.rows()), expected, "{size}, {action}, {change}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_statements_keep_their_order_and_their_last_rows() {
    let mut shop = Shop::start().await;
    for (bad, letters) in [(-1, 0), (2500, 1)] {
        shop.create("CREATE TABLE t (id int PRIMARY KEY, v int CHECK (v >= 0), padding text)");
        let record = |n| json!({"id": n % 2000, "v": if n == bad { -1 } else { n }, "padding": "x".repeat(100)});
        let records: Vec<_> = (0..3000).map(record).collect();
        assert_eq!(shop.load(upserts(&shop).buffer_bytes(20_000), &records, 3000).await, Ok(letters));
        let is_last = format!("v = CASE WHEN id < 1000 AND id + 2000 <> {bad} THEN id + 2000 ELSE id END");
        assert_eq!(shop.server.sql(&format!("SELECT count(*) FROM t WHERE {is_last}")), "2000");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_column_skips_older_upserts_and_deletes() {
    let mut random = StdRng::seed_from_u64(38);
    let mut shop = Shop::start().await;
    let mut deleted = [-1; 8];
    let change = |n: u32| {
        let id = random.random_range(0..8);
        let v = random.random_range(0..12);
        let is_gone = random.random_ratio(1, 6);
        if is_gone {
            deleted[id] = deleted[id].max(v);
        }
        let upsert = format!(
            "INSERT INTO t VALUES ({id}, {v}, {n}) ON CONFLICT (id) DO UPDATE SET v = {v}, n = {n} WHERE t.v <= {v};"
        );
        match is_gone {
            true => (json!({"id": id, "v": v, "gone": true}), format!("DELETE FROM t WHERE id = {id} AND v <= {v};")),
            false => (json!({"id": id, "v": v, "n": n}), if deleted[id] > v { String::new() } else { upsert }),
        }
    };
    let (records, script): (Vec<_>, String) = (0..120).map(change).unzip();
    for constraint in ["", "UNIQUE"] {
        let schema = format!("CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL, n int {constraint});");
        shop.create(&format!("{schema} {script}"));
        let expected = (Ok(0), shop.rows());
        for size in [9, 200] {
            shop.create(&schema);
            assert_eq!((shop.load(versioned(&shop), &records, size).await, shop.rows()), expected);
        }
    }
    for (column, why) in [("n", "allows NULL"), ("typo", "has no column")] {
        let error = shop.load(upserts(&shop).version_column(column), &records, 9).await.unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    assert!(
        shop.table::<Value>().version_column("v").build().is_err()
            && upserts(&shop).version_column("id").build().is_err()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_row_stays_deleted_after_a_migration_and_for_a_writer_without_deletes() {
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (a int, b int, v int NOT NULL, PRIMARY KEY (a, b))");
    let first =
        shop.table().upsert(["a", "b"]).version_column("v").delete_when(|_: &Value| true).remember_deletes(true);
    assert_eq!(shop.load(first, &[json!({"a": 1, "b": 2, "v": 5})], 9).await, Ok(0));
    shop.server.sql("ALTER TABLE t ALTER a TYPE bigint, ALTER v TYPE bigint; ALTER TABLE t RENAME b TO c");
    let late = [json!({"a": 1, "c": 2, "v": 3}), json!({"a": 1_i64 << 40, "c": 1, "v": 3})];
    assert_eq!(shop.load(shop.table().upsert(["c", "a"]).version_column("v"), &late, 9).await, Ok(0));
    assert_eq!(shop.rows(), "(1099511627776,1,3)");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_upsert_waits_for_the_delete_of_a_missing_row_and_stays_out_until_that_expires() {
    use ratified::{Epoch, TwoPhaseSink as _, TxnContext, TxnId};

    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL)");
    let write = async |client: &str, record: Value| {
        let sink = versioned(&shop).build().unwrap();
        let id = TxnId::from_bytes(*uuid::Uuid::now_v7().as_bytes()).unwrap();
        let txn = TxnContext::new(client.parse().unwrap(), id, Epoch::FIRST);
        let mut writer = sink.direct_writer().await.unwrap().unwrap().writer;
        let mut handle = writer.begin(&txn).await.unwrap();
        writer.try_write(&txn, &mut handle, &mut vec![record]).await.unwrap().unwrap();
        writer.pre_commit(&txn, &mut handle).await.unwrap();
        Some(async move { writer.decide(&txn, &handle).await.unwrap() })
    };
    let delete = write("first", json!({"id": 1, "v": 2, "gone": true})).await;
    tokio::join!(async { write("second", json!({"id": 1, "v": 1})).await.unwrap().await }, async {
        while shop.server.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") == "0" {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        delete.unwrap().await;
    });
    assert_eq!(shop.rows(), "");
    let keys = shop.server.sql("SELECT oid::regclass FROM pg_class WHERE relname LIKE 'deleted%' AND relkind = 'r'");
    shop.server.sql(&format!("UPDATE {keys} SET ratified_expires_at = now()"));
    for id in [2, 1] {
        write("second", json!({"id": id, "v": 1})).await.unwrap().await;
    }
    assert_eq!(shop.rows(), "(1,1) (2,1)");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_delete_of_a_table_waits_for_an_uncommitted_older_upsert() {
    use ratified::{Epoch, TwoPhaseSink as _, TxnContext, TxnId};

    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL)");
    let plain = shop.table::<Value>().upsert(["id"]).version_column("v").build().unwrap();
    let deleting = versioned(&shop).build().unwrap();
    let write = async |sink: &PostgresSink<Value>, client: &str, record: Value| {
        let id = TxnId::from_bytes(*uuid::Uuid::now_v7().as_bytes()).unwrap();
        let txn = TxnContext::new(client.parse().unwrap(), id, Epoch::FIRST);
        let mut writer = sink.direct_writer().await.unwrap().unwrap().writer;
        let mut handle = writer.begin(&txn).await.unwrap();
        writer.write(&txn, &mut handle, vec![record]).await.unwrap();
        writer.pre_commit(&txn, &mut handle).await.unwrap();
        Some(async move { writer.decide(&txn, &handle).await.unwrap() })
    };
    let upsert = write(&plain, "plain", json!({"id": 1, "v": 1})).await;
    let is_deleted = std::sync::atomic::AtomicBool::new(false);
    let delete = async {
        write(&deleting, "deleting", json!({"id": 1, "v": 2, "gone": true})).await.unwrap().await;
        is_deleted.store(true, std::sync::atomic::Ordering::Relaxed);
    };
    tokio::join!(delete, async {
        while !is_deleted.load(std::sync::atomic::Ordering::Relaxed)
            && shop.server.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") == "0"
        {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        upsert.unwrap().await;
    });
    assert_eq!(shop.rows(), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_row_in_the_first_checkpoint_of_a_versioned_table_is_a_dead_letter() {
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL CHECK (v > 0))");
    let records = [json!({"id": 1, "v": 0}), json!({"id": 2, "v": 1})];
    assert_eq!(shop.load(shop.table().upsert(["id"]).version_column("v"), &records, 9).await, Ok(1));
    assert_eq!(shop.rows(), "(2,1)");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_that_may_not_create_tables_notices_the_first_delete_of_another() {
    use ratified::{Epoch, TwoPhaseSink as _, TxnContext, TxnId};

    let mut shop = Shop::start().await;
    shop.create(&format!(
        "CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL); CREATE ROLE job LOGIN; {} \
         GRANT USAGE ON SCHEMA public, ratified TO job; GRANT ALL ON ALL TABLES IN SCHEMA public, ratified TO job; \
         GRANT ALL ON ALL SEQUENCES IN SCHEMA ratified TO job; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO job",
        ratified_postgres::control_tables("ratified")
    ));
    let database = Database::new(&shop.server.url().replace("tester@", "job@")).unwrap();
    let sink = PostgresSink::<Value>::table(&database, "public.t").upsert(["id"]).version_column("v").build().unwrap();
    let mut writer = sink.direct_writer().await.unwrap().unwrap().writer;
    for is_first in [true, false] {
        let id = TxnId::from_bytes(*uuid::Uuid::now_v7().as_bytes()).unwrap();
        let txn = TxnContext::new("plain".parse().unwrap(), id, Epoch::FIRST);
        let mut handle = writer.begin(&txn).await.unwrap();
        let mut records = vec![json!({"id": 1, "v": 1}), json!({"id": 2, "v": 1})];
        writer.write_borrowed(&txn, &mut handle, &mut records).await.unwrap();
        if is_first {
            let delete = [json!({"id": 1, "v": 2, "gone": true})];
            assert_eq!(shop.load(versioned(&shop), &delete, 9).await, Ok(0));
            assert_fails(writer.pre_commit(&txn, &mut handle).await, "has begun to delete");
        } else {
            writer.pre_commit(&txn, &mut handle).await.unwrap();
            writer.decide(&txn, &handle).await.unwrap();
        }
    }
    assert_eq!(shop.rows(), "(2,1)");
}

/// The function's text has no `RETURN NULL`, so the startup check accepts it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_a_trigger_skips_is_a_dead_letter_and_a_change_without_effect_is_not() {
    let schema = "CREATE TABLE t (note text, v int NOT NULL, id int PRIMARY KEY); \
         INSERT INTO t VALUES ('old', 5, 1), ('old', 5, 2), ('locked', 5, 3), ('old', 5, 4); \
         CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             IF OLD.note = 'locked' OR NEW.note = 'spam' THEN NEW := NULL; OLD := NULL; END IF; \
             IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; RETURN NEW; END $$; \
         CREATE TRIGGER t BEFORE INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION f();";
    let suppress =
        "CREATE TRIGGER z BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()";
    let row = |id: i32, v: i32, note: &str| json!({"note": note, "v": v, "id": id, "gone": note == "gone"});
    let records = [
        row(1, 4, "stale"),
        row(2, 5, "old"),
        row(4, 4, "gone"),
        row(3, 6, "new"),
        row(3, 7, "gone"),
        row(5, 1, "spam"),
        row(6, 1, "new"),
        row(7, 1, "gone"),
        row(8, 2, "gone"),
        row(8, 1, "late"),
    ];
    let by_arrival = "(late,1,8) (locked,5,3) (new,1,6) (old,5,2) (stale,4,1)";
    let by_version = "(locked,5,3) (new,1,6) (old,5,1) (old,5,2) (old,5,4)";
    let ignored = "(late,1,8) (locked,5,3) (new,1,6) (old,5,1) (old,5,2)";
    let mut shop = Shop::start().await;
    let sink = |shop: &Shop| upserts(shop).unknown_fields(ratified::author::UnknownFields::Ignore);
    for (change, sink, letters, rows) in [
        ("", sink(&shop), 3, by_arrival),
        ("", sink(&shop).allow_skipped_rows(true), 0, by_arrival),
        ("", sink(&shop).version_column("v").remember_deletes(true), 3, by_version),
        (suppress, sink(&shop), 3, by_arrival),
        (suppress, sink(&shop).version_column("v").remember_deletes(true), 3, by_version),
        ("", sink(&shop).insert_or_ignore(["id"]), 2, ignored),
    ] {
        shop.create(&format!("{schema} {change}"));
        assert_eq!((shop.load(sink, &records, 8).await, shop.rows().as_str()), (Ok(letters), rows), "{change}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redundant_update_is_no_skipped_row_beside_a_trigger_that_edits_rows() {
    let mut shop = Shop::start().await;
    shop.create(
        "CREATE TABLE t (id int PRIMARY KEY, note text, doc json, edits int DEFAULT 0); \
         INSERT INTO t VALUES (1, 'a', '[]'), (2, 'b', '[]'), (3, NULL, '[]'); \
         CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             NEW.note := lower(NEW.note); NEW.edits := OLD.edits + 1; RETURN NEW; END $$; \
         CREATE TRIGGER a BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger(); \
         CREATE TRIGGER b BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f()",
    );
    let records = [
        json!({"id": 1, "note": "a", "doc": []}),
        json!({"id": 2, "note": "C", "doc": []}),
        json!({"id": 3, "note": null, "doc": []}),
    ];
    assert_eq!(shop.load(upserts(&shop), &records, 3).await, Ok(0));
    assert_eq!(
        shop.server.sql("SELECT string_agg(t::text, ' ' ORDER BY id) FROM t"),
        "(1,a,[],0) (2,c,[],1) (3,,[],0)"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_compare_as_their_type_and_values_are_never_truncated() {
    let mut shop = Shop::start().await;
    shop.create(
        "CREATE SCHEMA hidden; CREATE EXTENSION citext SCHEMA hidden; CREATE DOMAIN short AS varchar(2); \
         CREATE TABLE t (id hidden.citext, at timestamptz(0), v short, w int, PRIMARY KEY (at, id))",
    );
    let utc = "2024-01-01T00:00:00Z";
    let berlin = "2024-01-01T01:00:00.2+01:00";
    let records = [
        json!({"id": "a", "at": utc, "v": "1", "w": 1}),
        json!({"id": "A", "at": berlin, "v": "2", "w": 2}),
        json!({"id": "a", "at": utc, "v": "long", "w": 3}),
        json!({"id": "a", "at": utc, "w": 4}),
        json!({"id": "b", "at": utc}),
        json!({"id": "B", "at": berlin, "gone": true}),
        json!({"id": null, "at": utc, "gone": true}),
    ];
    assert_eq!(shop.load(upserts(&shop).upsert(["id", "at"]), &records, 100).await, Ok(2));
    assert_eq!(shop.server.sql("SELECT id, v, w FROM t"), "a|2|4");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deferred_violation_rejects_only_its_record() {
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (id int PRIMARY KEY, v int UNIQUE INITIALLY DEFERRED)");
    let records = [json!({"id": 1, "v": 1}), json!({"id": 9, "gone": true}), json!({"id": 2, "v": 1})];
    assert_eq!((shop.load(upserts(&shop), &records, 100).await, shop.rows().as_str()), (Ok(1), "(1,1)"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn related_tables_change_in_order_under_slow_commits_in_a_composite() {
    let delete = |row: Row| Row { amount: 0.0, ..row };
    let inputs = singly([
        order(1),
        item(1, 1),
        item(2, 2),
        order(2),
        item(2, 1),
        delete(order(1)),
        item(1, 2),
        delete(item(2, 0)),
        delete(order(1)),
    ]);
    let mut shop = Shop::start().await;
    for size in [1, 2, 100] {
        shop.reset(FOREIGN_KEY);
        let sink =
            shop.sink(Staging::Prepared, 30).upsert(["id"]).delete_when(|row| row.amount == 0.0).build().unwrap();
        let sink = Composite::builder().member("db", sink, |row: &Row, rows| rows.push(row.clone())).build().unwrap();
        assert!(sink.capabilities().is_ordered);
        shop.job_on(sink, &inputs).batch_records(size).checkpoint_records(1).run().await.unwrap();
        assert_eq!(shop.ids(), "1|2|2 5", "{size}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_need_each_others_rows_are_rejected() {
    let mut shop = Shop::start().await;
    shop.create(
        "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE free (id int PRIMARY KEY); CREATE TABLE child (id int \
         PRIMARY KEY REFERENCES t)",
    );
    for (n, (tables, is_valid)) in
        (1..).zip([(["t", "child"], false), (["child", "t"], false), (["free", "free"], false), (["t", "free"], true)])
    {
        let both = tables.into_iter().zip(["a", "b"]).fold(Composite::builder(), |both, (table, name)| {
            let sink = PostgresSink::table(&shop.database(), table).upsert(["id"]).name(name).build().unwrap();
            both.member(name, sink, |record: &Value, records| records.push(record.clone()))
        });
        let begun = both.build().unwrap().writer().await.unwrap().begin(&txn(n)).await.map(drop);
        if is_valid { begun.unwrap() } else { assert_fails(begun, "one PostgresSink::builder") }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_tables_are_rejected_at_open_by_name() {
    let mut shop = Shop::start().await;
    shop.server.sql("CREATE ROLE job LOGIN; GRANT CREATE ON DATABASE postgres TO job");
    let database = Database::new(&shop.server.url().replace("tester@", "job@")).unwrap();
    let loose = "CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false)";
    for (change, cause) in [
        ("DROP INDEX i", "no unique index on exactly (\"id\")"),
        ("DROP INDEX i; CREATE UNIQUE INDEX i ON t (id, v)", "\"i\" has other columns"),
        ("DROP INDEX i; CREATE UNIQUE INDEX i ON t (id) WHERE v > 0", "\"i\" is partial"),
        ("DROP INDEX i; CREATE UNIQUE INDEX i ON t (lower(id))", "\"i\" is on an expression"),
        ("DROP INDEX i; ALTER TABLE t ADD CONSTRAINT i EXCLUDE (id WITH =)", "\"i\" is an exclusion"),
        (
            &format!("DROP INDEX i; {loose}; CREATE UNIQUE INDEX i ON t (id COLLATE loose)"),
            "\"i\" has another collation",
        ),
        ("ALTER TABLE t ADD CONSTRAINT late UNIQUE (id) DEFERRABLE", "\"late\" is deferrable"),
        ("ALTER TABLE t ALTER id DROP NOT NULL", "\"id\" allows NULL"),
        ("ALTER TABLE t DROP id", "no column \"id\""),
        ("ALTER TABLE t DROP id, ADD id int PRIMARY KEY GENERATED ALWAYS AS (v) STORED", "\"id\" is generated"),
        ("CREATE TABLE heir () INHERITS (t)", "table heir inherits"),
        ("CREATE RULE keep AS ON DELETE TO t DO INSTEAD NOTHING", "rule keep"),
        ("ALTER TABLE t ENABLE ROW LEVEL SECURITY", "row security"),
        ("ALTER TABLE t SET UNLOGGED", "unlogged"),
        ("CREATE PUBLICATION feed FOR TABLE t", "publication feed"),
        (&trigger("t", "NEW.id := lower(NEW.id)"), "trigger t assigns key column id"),
        (&trigger("t", "IF NEW.v = 0 THEN RETURN NULL; END IF"), "trigger t can skip"),
        (&trigger("t", "NULL").replace("INSERT", "DELETE"), "trigger t can skip"),
        ("REVOKE SELECT ON t FROM job", "GRANT SELECT ON t TO job"),
        ("REVOKE UPDATE ON t FROM job", "GRANT UPDATE ON t TO job"),
        ("REVOKE DELETE ON t FROM job", "GRANT DELETE ON t TO job"),
    ] {
        shop.create(&format!(
            "CREATE TABLE t (id text NOT NULL, v int); CREATE UNIQUE INDEX i ON t (id) INCLUDE (v); \
             GRANT USAGE ON SCHEMA public TO job; GRANT ALL ON t TO job; {change}"
        ));
        let sink = PostgresSink::table(&database, "t").upsert(["id"]).delete_when(Value::is_null);
        assert_fails(sink.build().unwrap().writer().await, cause);
    }
    assert_fails(upserts(&shop).staging(Staging::Ledger).build(), "must be Staging::Prepared");
    assert_fails(shop.table().delete_when(Value::is_null).build(), "combined with upsert");
    assert_fails(shop.sink(Staging::Prepared, 0).upsert(["other"]).build(), "listed in Table::new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_timeout_names_the_blocking_transaction() {
    let mut shop = Shop::start().await;
    let impatient = trigger("t", "SET LOCAL lock_timeout = 10");
    shop.create(&format!(
        "CREATE TABLE t (id int PRIMARY KEY); {impatient}; BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION \
         'forgotten'"
    ));
    let mut writer = upserts(&shop).build().unwrap().writer().await.unwrap();
    let mut handle = writer.begin(&txn(1)).await.unwrap();
    assert_fails(writer.write(&txn(1), &mut handle, vec![json!({"id": 1})]).await, "prepared transaction 'forgotten'");
}
