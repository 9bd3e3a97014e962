//! Small checkpoints: what they cost, and that they store what COPY stores.

use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use rand::{SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use ratified::job::DeadLetterBudget;
use ratified_postgres::{PostgresSource, spi::PostgresTuning as _};
use ratified_servers::proxy::{Meter, Piece, Relay, Side};
use serde_json::{Value, json};

use super::*;
use crate::site::until;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, amount int)";

fn sales(count: i32) -> Vec<Value> {
    (0..count).map(|id| json!({"id": id, "amount": 1})).collect()
}

/// The round trips, transactions and connections of each commit after the first.
fn costs(pieces: &[Piece]) -> Vec<[usize; 3]> {
    let cost = |pieces: &[Piece]| {
        let turns = pieces.windows(2).filter(|pair| (pair[0].side, pair[1].side) == (Side::Server, Side::Caller));
        let transactions = pieces.iter().map(|piece| piece.count("BEGIN ISOLATION"));
        [turns.count(), transactions.sum(), BTreeSet::from_iter(pieces.iter().map(|piece| piece.connection)).len()]
    };
    let ends: Vec<_> = (0..pieces.len()).filter(|at| pieces[*at].count("'decide'; COMMIT") > 0).collect();
    ends.windows(2).map(|ends| cost(&pieces[ends[0]..=ends[1]])).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_commit_takes_two_round_trips_and_one_transaction_on_one_connection() {
    let mut shop = Shop::start().await;
    let meter = Meter::start(shop.server.address(), Duration::from_millis(10));
    let database = Database::new(&shop.server.url_at(meter.address())).unwrap();
    for is_keyed in [false, true] {
        let sink = || {
            let sink = PostgresSink::<Value>::table(&database, "t");
            if is_keyed { sink.upsert(["id"]) } else { sink }
        };
        shop.create(TABLE);
        let job = Job::named(format!("job-{is_keyed}")).source(MemorySource::new(sales(24))).sink(sink());
        let job = job.dead_letters(PostgresSink::table(&database, "letters")).coordinator(shop.coordinator.base_url());
        Box::pin(job.stop_on_signals(false).batch_records(2).checkpoint_records(2).run()).await.unwrap();
        let of_job = costs(&meter.take());

        shop.create(TABLE);
        let builder = shop.runtime(sink().build().unwrap()).direct_commit(true);
        let mut own_loop = builder.open(format!("loop-{is_keyed}").parse().unwrap()).await.unwrap();
        for (position, sale) in sales(12).into_iter().enumerate() {
            own_loop.write(sale).await.unwrap();
            own_loop.commit(&position.to_be_bytes()).await.unwrap();
        }
        own_loop.close().await.unwrap();
        assert_eq!(shop.server.sql("SELECT count(*) FROM t"), "12");

        for costs in [of_job, costs(&meter.take())] {
            // A busy machine can split a pipeline, which looks like another round trip.
            assert_eq!(costs.iter().min(), Some(&[2, 1, 1]), "{costs:?}");
            assert!(costs[1..].iter().all(|cost| cost[1..] == [1, 1]), "{costs:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_commits_check_their_table_only_once_unless_it_is_replaced() {
    let mut shop = Shop::start().await;
    let meter = Meter::start(shop.server.address(), Duration::ZERO);
    let database = Database::new(&shop.server.url_at(meter.address())).unwrap();
    for (name, removal) in [("dropped", "DROP TABLE t"), ("renamed", "ALTER TABLE t RENAME TO old")] {
        shop.create("CREATE TABLE t (id int, amount int)");
        let builder = shop.runtime(PostgresSink::<Value>::table(&database, "t").build().unwrap()).direct_commit(true);
        let mut own_loop = builder.open(name.parse().unwrap()).await.unwrap();
        let mut commit = async |position: u8| {
            own_loop.write(json!({"id": position, "amount": 1})).await?;
            own_loop.commit(&[position]).await?;
            own_loop.flush_commits().await
        };
        for position in 0..5 {
            meter.take();
            commit(position).await.unwrap();
        }
        assert_eq!(meter.take().iter().map(|piece| piece.count("jsonb_")).sum::<usize>(), 0);
        shop.server.sql(&format!("{removal}; CREATE TABLE t (id int, amount int)"));
        assert_fails(commit(5).await, &format!("table public.t was {name}"));
        assert_eq!(shop.server.sql("SELECT count(*) FROM t"), "0");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_wait_for_their_checkpoint_hold_no_transaction_and_no_lock() {
    let mut shop = Shop::start().await;
    shop.create(&format!("{TABLE}; INSERT INTO t VALUES (1, 0); CREATE TABLE input AS SELECT 1 AS id"));
    let source = PostgresSource::new(shop.database(), "TABLE input", "id", |row| Ok(row.get::<_, i32>(0))).unwrap();
    let read = Arc::new(AtomicUsize::new(0));
    let counted = read.clone();
    let to_sale = move |id: i32| {
        counted.fetch_add(1, Ordering::SeqCst);
        json!({"id": id, "amount": 7})
    };
    let job = Job::named("slow").source(source.follow(true)).map(to_sale).sink(shop.table().upsert(["id"]));
    let job = job.coordinator(shop.coordinator.base_url()).stop_on_signals(false);
    let stop = job.stop_handle();
    let running = tokio::spawn(Box::pin(job.checkpoint_interval(Duration::from_secs(3600)).run()));
    // The reader is at most a few batches ahead of the sink.
    for id in 2..8 {
        shop.server.sql(&format!("INSERT INTO input VALUES ({id})"));
        while read.load(Ordering::SeqCst) < id {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    until(&shop.server, "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'ratified:%'", "0").await;
    assert_eq!(shop.server.sql("SELECT amount FROM t FOR UPDATE NOWAIT"), "0");
    stop.stop();
    running.await.unwrap().unwrap();
    assert_eq!(shop.server.sql("SELECT amount FROM t WHERE id = 1"), "7");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_are_pipelined_behind_a_failed_begin_are_not_stored() {
    let mut shop = Shop::start().await;
    // Only a writer's transactions have no idle timeout.
    let relay = Relay::start(shop.server.address(), |mut from, mut to| {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let find = |text: &[u8]| buffer[..length].windows(text.len()).position(|window| window == text);
            if let (Some(begin), Some(_)) = (find(b"BEGIN"), find(b"idle_in_transaction_session_timeout = 0")) {
                buffer[begin] = b'X';
            }
            if to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
    });
    let database = Database::new(&shop.server.url_at(relay.address())).unwrap();
    for sink in [PostgresSink::table(&database, "t"), PostgresSink::table(&database, "t").upsert(["id"])] {
        shop.create(TABLE);
        assert_fails(shop.load(sink, &sales(2), 2).await, "XEGIN");
        assert_eq!(shop.server.sql("SELECT (SELECT count(*) FROM t), count(*) FROM ratified.marker"), "0|0");
    }
}

/// Each type, with texts that it accepts, changes or rejects.
const VALUES: [(&str, &[&str]); 16] = [
    ("int2", &["1", " 7 ", "-0", "32768", "1.0", ""]),
    ("numeric(4,1)", &["1.25", "NaN", "1e2", "999.99"]),
    ("float4", &["0.1", "-Infinity", "1e39", "1e-50"]),
    ("money", &["1.005", "$3", "x"]),
    ("bool", &["t", "YES", "0", "2"]),
    ("varchar(3)", &["abc", "abc  ", "\\N", "a\tb", "abcd"]),
    ("char(2)", &["a", "ab ", "abc"]),
    ("bit(2)", &["10", "b01", "1", "101"]),
    ("bytea", &["\\x00ff", "a\\\\b", "\\xf"]),
    ("timestamptz(0)", &["2024-01-01T00:00:00.5+01:00", "epoch", "2024-02-30"]),
    ("jsonb", &["{\"b\": 1, \"a\": 2}", "null", "\"\\u0000\"", "{"]),
    ("varchar(1)[]", &["{a,NULL}", "[0:0]={b}", "{ab}"]),
    ("mood", &["calm", "Calm"]),
    ("positive", &["3", "-3"]),
    ("interval year", &["5", "1 year 2 months"]),
    ("\"char\"", &["a", "\\101", "ab"]),
];

#[derive(Debug, Clone)]
struct Texts(Vec<Option<&'static str>>);

impl PgRecord for Texts {
    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        for text in &self.0 {
            row.optional(*text);
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_checkpoint_stores_and_rejects_the_same_rows_as_copy() {
    let mut shop = Shop::start().await;
    let mut random = StdRng::seed_from_u64(1);
    // The last two types, and a table with a rule, are always written by COPY.
    let rule = "CREATE RULE r AS ON INSERT TO t DO INSTEAD NOTHING";
    let cases = VALUES[..14].chunks(2).map(|types| (types, "", true));
    let cases = cases.chain([(&VALUES[14..15], "", false), (&VALUES[15..], "", false), (&VALUES[..1], rule, false)]);
    for (types, change, can_insert) in cases {
        let mut pick = |texts: &[&'static str]| {
            [texts.choose(&mut random), texts.first(), None].choose(&mut random).unwrap().copied()
        };
        let mut records: Vec<Vec<_>> = vec![types.iter().map(|(_, texts)| Some(texts[0])).collect()];
        for (at, (_, texts)) in types.iter().enumerate() {
            for text in *texts {
                let mut row: Vec<_> = types.iter().map(|(_, texts)| pick(texts)).collect();
                row[at] = Some(text);
                records.push(row);
            }
        }
        let records: Vec<_> = records.into_iter().map(|row| Texts([vec![Some("42")], row].concat())).collect();
        let names: Vec<_> =
            ["given".to_owned()].into_iter().chain((0..types.len()).map(|at| format!("c{at}"))).collect();
        let columns: String =
            names[1..].iter().zip(types).map(|(name, (kind, _))| format!("{name} {kind}, ")).collect();
        let mut results = Vec::new();
        // No checkpoint is small for a buffer of one byte.
        for buffer_bytes in [1 << 16, 1] {
            shop.create(&format!(
                "CREATE TYPE mood AS ENUM ('calm'); CREATE DOMAIN positive AS int NOT NULL CHECK (VALUE > 0); CREATE \
                 TABLE t (n serial, given int GENERATED ALWAYS AS IDENTITY, {columns} fixed text DEFAULT 'x', twice \
                 int GENERATED ALWAYS AS (given * 2) STORED, earlier int, verb text); {}; {change}",
                trigger("t", "NEW.earlier := (SELECT count(*) FROM t); NEW.verb := left(current_query(), 4)")
            ));
            let sink = PostgresSink::builder(shop.database(), [Table::new("t", &names).unwrap()]);
            let job = Job::named(format!("shop-{}", shop.round)).source(MemorySource::new(records.clone()));
            let job = job.sink(sink.buffer_bytes(buffer_bytes).trust_column_types(true));
            let job = job.dead_letters(PostgresSink::table(&shop.database(), "letters"));
            let job = job.dead_letter_budget(DeadLetterBudget::unlimited()).coordinator(shop.coordinator.base_url());
            Box::pin(job.stop_on_signals(false).batch_records(1).checkpoint_records(1).run()).await.unwrap();
            let has_inserted = shop.server.sql("SELECT bool_or(verb = 'INSE') FROM t") == "t";
            assert_eq!(has_inserted, can_insert && buffer_bytes > 1, "{columns}");
            results.push(shop.server.sql(
                "ALTER TABLE t DROP n, DROP verb; SELECT t::text FROM t ORDER BY earlier; \
                 SELECT position, split_part(reason, ' | letter: ', 1) FROM letters ORDER BY n",
            ));
        }
        assert_eq!(results[0], results[1], "{columns}");
    }
}
