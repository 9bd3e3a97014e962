//! A batch handler names the records that it leaves out.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use ratified::{prelude::*, sinks::sql::Rejects, testkit::check_handler};
use ratified_sqlx::Driver as _;

use crate::{
    bank::{Bank, Db, Payment, Sink},
    drivers::{Pool, Postgres, REQUESTS},
    letters::{input, line},
};

on_every_driver!(rejects: named_records_become_letters_in_order_without_a_search,
    a_named_output_takes_its_siblings_along,
    a_named_record_stops_a_job_without_letters, check_handler_tests_the_rejects);

/// A payment of this amount passes the table's CHECK, so only the handler rejects it.
const UNKNOWN: i64 = 7;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Style {
    Right,
    WritesRejects,
    NamesTheFirst,
    CountsFromOne,
    CountsAccepted,
}

async fn book_all<DB: Db>(
    db: &mut DB::Connection,
    payments: &[Payment],
    rejects: &mut Rejects,
    style: Style,
) -> Result<(), BoxError> {
    let mut rows = Vec::new();
    for (index, Payment { id, cents }) in payments.iter().enumerate().rev() {
        if *cents == UNKNOWN {
            let index = match style {
                Style::NamesTheFirst => 0,
                Style::CountsFromOne => index + 1,
                Style::CountsAccepted => payments[..index].iter().filter(|earlier| earlier.cents != UNKNOWN).count(),
                Style::Right | Style::WritesRejects => index,
            };
            rejects.add(index, format!("unknown tenant {id}"));
            rejects.add(index, "a second reason");
        }
        if *cents != UNKNOWN || style == Style::WritesRejects {
            rows.push(format!("({id}, {cents})"));
        }
    }
    rows.reverse();
    if rows.is_empty() {
        return Ok(());
    }
    DB::exec(db, format!("INSERT INTO ledger (id, cents) VALUES {}", rows.join(", "))).await
}

/// Also returns the size of each call.
fn sink<DB: Db>(pool: &Pool<DB>, style: Style) -> (Sink<DB>, Arc<Mutex<Vec<usize>>>) {
    let sizes = Arc::new(Mutex::new(Vec::new()));
    let noted = sizes.clone();
    let sink = SqlSink::batch_with_rejects(pool, "ledger", move |db, payments: &[Payment], rejects| {
        noted.lock().unwrap().push(payments.len());
        Box::pin(book_all::<DB>(db, payments, rejects, style))
    });
    (sink, sizes)
}

async fn named_records_become_letters_in_order_without_a_search<DB: Db>(bank: Bank<DB>) {
    bank.sql("ALTER TABLE rejects ADD seq serial");
    let is_malformed = |id: &i64| id % 97 == 5;
    let is_unknown = |id: &i64| id % 89 == 3 && !is_malformed(id);
    let lines = (0..5000).map(|id| match id {
        _ if is_malformed(&id) => "bad".to_owned(),
        _ => line(id, if is_unknown(&id) { UNKNOWN } else { 1 }),
    });
    let source = JsonLinesSource::new(input(bank.dir.path(), &Vec::from_iter(lines)));
    let (sink, sizes) = sink(&bank.pool, Style::Right);
    let summary = bank.job_from(source, sink).checkpoint_records(2500).batch_records(1000).run().await.unwrap();

    let (bad, good): (Vec<_>, Vec<_>) = (0..5000).partition(|id| is_malformed(id) || is_unknown(id));
    let listed = |ids: &[i64], show: fn(&i64) -> String| Vec::from_iter(ids.iter().map(show)).join("\n");
    assert_eq!(bank.sql("SELECT id FROM ledger ORDER BY seq"), listed(&good, i64::to_string));
    let lines = bank.sql("SELECT r.position FROM rejects r ORDER BY seq");
    let numbers = Vec::from_iter(lines.lines().map(|position| position.rsplit(' ').next().unwrap())).join("\n");
    assert_eq!(numbers, listed(&bad, |id| (id + 1).to_string()));
    assert_eq!(bank.sql("SELECT content FROM rejects WHERE reason LIKE '%unknown tenant 92 %'"), line(92, UNKNOWN));
    assert_eq!((summary.dead_letters, summary.records_out), (bad.len() as u64, good.len() as u64));
    let sizes = sizes.lock().unwrap();
    assert!(sizes.len() < 20 && sizes.iter().all(|size| *size <= 1000), "{sizes:?}");
}

async fn a_named_output_takes_its_siblings_along<DB: Db>(bank: Bank<DB>) {
    let twice = |id: i64| [Payment { id, cents: 1 }, Payment { id, cents: if id == 2 { UNKNOWN } else { 1 } }];
    let job = Job::named("payments").source(MemorySource::new(0..4)).flat_map(twice);
    let job = job.sink(sink(&bank.pool, Style::Right).0).dead_letters(SqlSink::dead_letters(&bank.pool, "rejects"));
    job.stop_on_signals(false).run().await.unwrap();
    assert_eq!(bank.sql("SELECT id FROM ledger ORDER BY seq"), "0\n0\n1\n1\n3\n3");
    assert_eq!(bank.sql("SELECT content FROM rejects"), "2");
}

fn samples() -> Vec<Payment> {
    Vec::from_iter((0..5).map(|id| Payment { id, cents: if id == 3 { UNKNOWN } else { 1 } }))
}

async fn a_named_record_stops_a_job_without_letters<DB: Db>(bank: Bank<DB>) {
    let job = Job::named("payments").source(MemorySource::new(samples())).sink(sink(&bank.pool, Style::Right).0);
    let error = job.stop_on_signals(false).run().await.unwrap_err().to_string();
    assert!(error.contains("unknown tenant 3"), "{error}");
    assert_eq!(bank.sql("SELECT count(*) FROM ledger WHERE id >= 3"), "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deadlock_that_is_named_as_a_reason_is_retried() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "deadlock");
    let calls = AtomicUsize::new(0);
    let sink = SqlSink::batch_with_rejects(&bank.pool, "ledger", move |db, payments: &[Payment], rejects| {
        let is_second = calls.fetch_add(1, Relaxed) == 1;
        Box::pin(async move {
            // The first call finds a true reject, so the second is that of a search.
            if is_second {
                let deadlock = "SAVEPOINT own; DO $$ BEGIN RAISE deadlock_detected; END $$".to_owned();
                rejects.add(4, Postgres::exec(db, deadlock).await.unwrap_err());
                return Postgres::exec(db, "ROLLBACK TO own".to_owned()).await;
            }
            book_all::<Postgres>(db, payments, rejects, Style::Right).await
        })
    });
    let summary = bank.job(samples(), sink).run().await.unwrap();
    assert_eq!((bank.totals()[1], bank.letters(), summary.restarts), (4, 1, 1));
}

async fn check_handler_tests_the_rejects<DB: Db>(bank: Bank<DB>) {
    let pool = &bank.pool;
    // The table rejects the last payment. Halving the batch would separate the two that the handler names.
    let samples = || (0..).zip([1, 1, UNKNOWN, UNKNOWN, 1, 0]).map(|(id, cents)| Payment { id, cents });
    for (style, is_per_input, expected) in [
        (Style::Right, false, ""),
        (Style::WritesRejects, false, "writes something for a record that it names"),
        (Style::WritesRejects, true, "writes something for a record that it names"),
        (Style::NamesTheFirst, false, "names a wrong index"),
        (Style::CountsAccepted, false, "names a wrong index"),
        (Style::CountsFromOne, false, "rejected index 1 of a slice of 1 records"),
    ] {
        let checked = check_handler(samples(), || sink(pool, style).0.transaction_per_input(is_per_input))
            .reset(|| async { Pool::<DB>::execute(&mut pool.connection().await, "DELETE FROM ledger").await })
            .read(|| async {
                Pool::<DB>::query(&mut pool.connection().await, "SELECT concat(id, '') FROM ledger ORDER BY seq").await
            });
        let mistake = checked.await.err().map(|mistake| mistake.to_string()).unwrap_or_default();
        assert!(mistake.contains(expected) && mistake.is_empty() == expected.is_empty(), "{style:?}: {mistake}");
    }
}

/// The handler replaces the file once the job has read all of it, so a second read would stop the job.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn letters_of_a_file_need_no_second_read() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "kept");
    let lines = Vec::from_iter((0..5000).map(|id| line(id, if id % 100 == 50 { UNKNOWN } else { 1 })));
    let path = input(bank.dir.path(), &lines);
    let file = path.clone();
    let sink = SqlSink::batch_with_rejects(&bank.pool, "ledger", move |db, payments: &[Payment], rejects| {
        if payments.iter().any(|payment| payment.id == 4999) {
            std::fs::write(&file, "").unwrap();
        }
        Box::pin(book_all::<Postgres>(db, payments, rejects, Style::Right))
    });
    let job = bank.job_from(JsonLinesSource::new(&path), sink).checkpoint_records(3000).batch_records(200);
    job.run().await.unwrap();
    assert_eq!(bank.sql("SELECT content FROM rejects WHERE position LIKE '% line 4951'"), line(4950, UNKNOWN));
    assert_eq!(bank.letters(), 50);
}

#[tokio::test]
async fn a_batch_with_rejects_costs_one_further_request() {
    let server = Postgres::start();
    let requests = async |batch_records: usize| {
        let bank = Bank::<Postgres>::new(&server, &format!("batches_of_{batch_records}"));
        let sink = SqlSink::batch_with_rejects(&bank.pool, "ledger", |_, payments: &[Payment], rejects| {
            payments.iter().position(|payment| payment.id == 0).inspect(|index| rejects.add(*index, "the first"));
            Box::pin(async { Ok(()) })
        });
        let source = MemorySource::new((0..500).map(|id| Payment { id, cents: 1 }));
        REQUESTS.set(0);
        bank.job_from(source, sink).checkpoint_records(500).batch_records(batch_records).run().await.unwrap();
        REQUESTS.get()
    };
    let (few, many) = (requests(100).await, requests(5).await);
    assert!(many < few + 140, "{many} requests for 100 batches, and {few} for 5");
}
