//! Which errors make a dead letter and which stop the job, in both stagings.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use ratified::{SinkError, SinkWriter, TxnContext, sinks::composite::Composite};
use ratified_postgres::spi::{PostgresCommitter, PostgresHandle, PostgresTuning as _, PostgresWriter};

use super::*;
use crate::site::STAGINGS;

fn child(id: i64, parent: i64) -> Row {
    Row { parent: Some(parent), ..order(id) }
}

const PARTITIONED: &str = "ALTER TABLE orders RENAME TO low; \
     CREATE TABLE orders (LIKE low INCLUDING ALL) PARTITION BY RANGE (id); \
     ALTER TABLE orders ATTACH PARTITION low FOR VALUES FROM (0) TO (10)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_invalid_inputs_become_dead_letters_whatever_the_checkpoint_size() {
    let cyclic = format!("{FOREIGN_KEY}; ALTER TABLE orders ADD FOREIGN KEY (parent) REFERENCES items");
    let lookup = "IF NOT EXISTS (SELECT FROM orders WHERE id = NEW.parent) THEN RAISE check_violation; END IF";
    let cases = [
        (String::new(), singly([1, 2, 2, 3].map(order)), "|1 2 3|2"),
        ("ALTER TABLE orders ALTER id TYPE smallint".into(), singly([1, 99_999, 3].map(order)), "|1 3|1"),
        (PARTITIONED.into(), singly([order(1), order(1), negative(order(2)), order(3)]), "|1 3|1 2"),
        (cyclic.clone(), singly([order(1), item(2, 1), child(3, 2), item(4, 3)]), "2 4|1 3|"),
        (cyclic, singly([order(1), item(2, 1), child(9, 8), child(3, 2), item(4, 3)]), "2 4|1 3|2"),
        (
            format!("{FOREIGN_KEY} INITIALLY DEFERRED"),
            vec![vec![item(2, 1), order(1)], vec![item(3, 9), order(4)]],
            "2|1|1",
        ),
        (trigger("items", lookup), singly([order(1), item(2, 1), item(3, 4), order(4), item(5, 4)]), "2 5|1 4|2"),
        (trigger("orders", "IF NEW.id = 2 THEN RAISE 'not two'; END IF"), singly([1, 2].map(order)), "|1|1"),
        (trigger("orders", "IF NEW.id = 2 THEN RETURN NULL; END IF"), singly([1, 2, 3].map(order)), "|1 3|1"),
        ("ALTER TABLE orders ALTER id TYPE smallint".into(), singly([88_888, 1, 99_999].map(order)), "|1|0 2"),
        // The key of a rejected input stays free.
        (FOREIGN_KEY.into(), vec![vec![order(1), negative(item(2, 1))], vec![order(1)]], "|1|0"),
    ];
    let mut shop = Shop::start().await;
    for (schema, inputs, expected) in cases {
        for (staging, size) in STAGINGS.into_iter().flat_map(|staging| [(staging, 1), (staging, 100)]) {
            shop.reset(&schema);
            let ended = shop.job(staging, &inputs).batch_records(size).checkpoint_records(1).run().await;
            assert_eq!(shop.ids(), expected, "{staging:?}, {size}, {schema}: {ended:?}");
            ended.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trigger_may_filter_or_route_rows_only_if_the_program_allows_it() {
    let filter = "PERFORM FROM orders WHERE id = NEW.id; IF FOUND THEN RETURN NULL; END IF";
    let route = "INSERT INTO items VALUES (NEW.*); RETURN NULL";
    let mut shop = Shop::start().await;
    for staging in STAGINGS {
        for (body, ids, expected) in [(filter, [1, 1, 3], "|1 3|"), (route, [1, 2, 3], "1 2 3||")] {
            shop.reset(&trigger("orders", body));
            let inputs = singly(ids.map(order));
            if body == route {
                let error = shop.job(staging, &inputs).run().await.unwrap_err().to_string();
                assert!(error.contains("allow_skipped_rows(true)"), "{staging:?}: {error}");
            }
            let sink = shop.sink(staging, 0).allow_skipped_rows(true).build().unwrap();
            shop.job_on(sink, &inputs).run().await.unwrap();
            assert_eq!(shop.ids(), expected, "{staging:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn valid_parents_and_children_never_meet_a_foreign_key_error() {
    let mut shop = Shop::start().await;
    let inputs = singly((0..100).flat_map(|id| [order(id), item(id, id)]));
    for staging in STAGINGS {
        shop.reset(FOREIGN_KEY);
        let sink = shop.sink(staging, 20).buffer_bytes(50).build().unwrap();
        let summary = shop.job_on(sink, &inputs).batch_records(25).checkpoint_records(25).run().await.unwrap();
        assert_eq!((shop.each_table("count(*)").as_str(), summary.commits), ("100|100|0", 8));
    }
    assert!(!shop.server.log().contains("violates foreign key"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_rows_of_the_checkpoint_resolve_forward_references_and_vouch_for_a_trigger() {
    let mut shop = Shop::start().await;
    let inputs = singly([child(1, 3), negative(order(2)), child(3, 6), child(4, 99), order(5), order(6)]);
    let validation = trigger("orders", "PERFORM 1 / (NEW.id - 5)");
    for staging in STAGINGS {
        shop.reset(&format!("ALTER TABLE orders ADD FOREIGN KEY (parent) REFERENCES orders; {validation}"));
        shop.job(staging, &inputs).run().await.unwrap();
        assert_eq!(shop.ids(), "|1 3 6|1 3 4", "{staging:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_table_stops_the_job_and_every_row_arrives_after_the_repair() {
    let drop_trigger = "DROP TRIGGER t ON orders";
    let drop_column = "ALTER TABLE orders DROP extra";
    let cases = [
        (trigger("orders", "NOTIFY orders"), "NOTIFY", drop_trigger),
        (trigger("orders", "RAISE 'closed'"), "closed", drop_trigger),
        (trigger("orders", "PERFORM 1 / 0"), "division by zero", drop_trigger),
        (trigger("orders", "INSERT INTO gone VALUES (1)"), "does not exist", drop_trigger),
        (trigger("orders", "INSERT INTO items VALUES (NULL)"), "not-null", drop_trigger),
        (trigger("orders", "INSERT INTO items VALUES (NEW.id % 15)"), "items_pkey", drop_trigger),
        ("ALTER TABLE orders ADD extra int DEFAULT 0 CHECK (extra > 0)".into(), "extra_check", drop_column),
        ("ALTER TABLE orders ADD extra int GENERATED ALWAYS AS IDENTITY (MAXVALUE 5)".into(), "maximum", drop_column),
        (trigger("orders", "RETURN NULL"), "returning NULL", drop_trigger),
        (
            "ALTER TABLE orders ALTER id TYPE uuid USING NULL".into(),
            "accepted no value",
            "ALTER TABLE orders ALTER id TYPE int USING 0",
        ),
        (PARTITIONED.into(), "no partition", "CREATE TABLE rest PARTITION OF orders DEFAULT"),
    ];
    let mut shop = Shop::start().await;
    let inputs = singly((0..20).map(order));
    for (schema, cause, repair) in cases {
        for staging in STAGINGS.into_iter().filter(|staging| cause != "NOTIFY" || *staging == Staging::Prepared) {
            shop.reset(&schema);
            let error = shop.job(staging, &inputs).run().await.unwrap_err().to_string();
            assert!(error.contains(cause), "{staging:?}: {error}");
            shop.server.sql(repair);
            shop.job(staging, &inputs).run().await.unwrap();
            assert_eq!(shop.each_table("count(*)"), "0|20|0", "{staging:?}, {cause}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sparse_rejections_cost_one_extra_transaction_and_a_few_statements_each() {
    let mut shop = Shop::start().await;
    shop.reset("");
    let inputs = singly((0..20_000).map(|id| if id % 1000 == 500 { negative(order(id)) } else { order(id) }));
    let steps = Arc::new(Mutex::new(Vec::new()));
    let noted = steps.clone();
    let sink = shop.sink(Staging::Prepared, 0).on_step(move |step| noted.lock().unwrap().push(step));
    let job = shop.job_on(sink.build().unwrap(), &inputs).checkpoint_interval(Duration::MAX);
    let summary = job.run().await.unwrap();
    assert_eq!((shop.each_table("count(*)").as_str(), summary.commits, summary.dead_letters), ("0|19980|20", 2, 20));
    let count = |wanted| steps.lock().unwrap().iter().filter(|step| **step == wanted).count();
    assert_eq!(count(PostgresStep::Begin), 3);
    assert!(count(PostgresStep::Copy) <= 20 * 6, "{}", count(PostgresStep::Copy));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_without_keys_gets_its_valid_rows_in_order_whatever_its_checks() {
    let mut shop = Shop::start().await;
    let inputs = singly([child(5, 1), order(2), child(4, 1), negative(child(3, 1)), child(1, 1)]);
    for (change, expected) in [
        ("ALTER parent SET NOT NULL", "5 4 1"),
        ("ADD CHECK (parent > 0)", "5 2 4 1"),
        ("ADD CHECK (NOT id = 2)", "5 4 1"),
        ("ADD CHECK ((id = 2) = false)", "5 4 1"),
        ("ADD CHECK (id NOT BETWEEN 2 AND 2 AND id::text NOT LIKE '2%' COLLATE \"C\")", "5 4 1"),
        ("ADD CHECK (1 / (id - 2) < 9)", "5 4 1"),
        ("ADD CHECK (orders IS NOT NULL)", "5 4 1"),
        ("ADD CHECK (id::text NOT IN ('2', 'it''s; %s'))", "5 4 1"),
    ] {
        shop.reset(&format!("{NO_KEYS}; ALTER TABLE orders {change}"));
        shop.job(Staging::Prepared, &inputs).run().await.unwrap();
        assert_eq!(shop.server.sql("SELECT string_agg(id::text, ' ') FROM orders"), expected, "{change}");
    }
    assert_eq!(shop.server.sql("SELECT count(DISTINCT xmin::text) FROM orders"), "1", "no subtransactions");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_undoes_its_part_of_an_input_that_a_later_member_rejects() {
    let mut shop = Shop::start().await;
    for staging in STAGINGS {
        shop.reset("");
        let sink = |name| shop.sink(staging, 0).name(name).build().unwrap();
        let route = |items: bool| {
            move |row: &Row, rows: &mut Vec<Row>| rows.extend(((row.table == 0) == items).then(|| row.clone()))
        };
        let both = Composite::builder().member("a", sink("a"), route(false)).member("b", sink("b"), route(true));
        let inputs = [
            vec![order(1)],
            vec![negative(item(1, 1))],
            vec![order(2), negative(item(2, 2))],
            vec![order(3), item(3, 3)],
        ];
        shop.job_on(both.build().unwrap(), &inputs).run().await.unwrap();
        assert_eq!(shop.ids(), "3|1 3|1 2", "{staging:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ledger_finds_bad_rows_under_row_security() {
    let mut shop = Shop::start().await;
    shop.reset(
        "CREATE ROLE job LOGIN; GRANT CREATE ON DATABASE postgres TO job; GRANT USAGE ON SCHEMA public TO job; \
         GRANT SELECT, INSERT ON items, orders, rejects TO job; \
         ALTER TABLE orders ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON orders USING (true)",
    );
    let database = Database::new(&shop.server.url().replace("tester@", "job@")).unwrap();
    let tables = TABLES.map(|table| Table::new(table, ["id", "parent", "amount"]).unwrap());
    let sink = PostgresSink::builder(database.clone(), tables).staging(Staging::Ledger).build().unwrap();
    shop.job_with_letters_in(&database, sink, &singly([order(1), order(1), negative(order(2)), order(3)]))
        .run()
        .await
        .unwrap();
    assert_eq!(shop.ids(), "|1 3|1 2");
}

/// Forwards only the required methods, and hides the scope of errors.
struct Wrapper<T>(T);

#[async_trait]
impl TwoPhaseSink for Wrapper<PostgresSink<Row>> {
    type Record = Row;
    type Handle = PostgresHandle;
    type Writer = Wrapper<PostgresWriter<Row>>;
    type Committer = PostgresCommitter;

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        self.0.writer().await.map(Wrapper)
    }

    async fn committer(&self) -> Result<PostgresCommitter, SinkError> {
        self.0.committer().await
    }
}

#[async_trait]
impl SinkWriter for Wrapper<PostgresWriter<Row>> {
    type Record = Row;
    type Handle = PostgresHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<PostgresHandle, SinkError> {
        self.0.begin(txn).await
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut PostgresHandle, rows: Vec<Row>) -> Result<(), SinkError> {
        self.0.write(txn, handle, rows).await.map_err(|error| SinkError::rejected(error.to_string()))
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut PostgresHandle) -> Result<(), SinkError> {
        self.0.pre_commit(txn, handle).await.map_err(|error| SinkError::rejected(error.to_string()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrapping_sink_gets_the_same_result() {
    let mut shop = Shop::start().await;
    let inputs = singly([order(1), order(1), item(2, 1), negative(order(3)), item(4, 3), item(5, 1)]);
    for (staging, size) in [(Staging::Prepared, 100), (Staging::Ledger, 1)] {
        shop.reset(FOREIGN_KEY);
        let sink = Wrapper(shop.sink(staging, 100).build().unwrap());
        shop.job_on(sink, &inputs).batch_records(size).checkpoint_records(1).run().await.unwrap();
        assert_eq!(shop.ids(), "2 5|1|1 3 4", "{staging:?}");
    }
}
