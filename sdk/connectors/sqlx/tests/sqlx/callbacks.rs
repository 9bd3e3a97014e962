//! `on_invalidate`, `after_commit` and `on_begin`, with the recipes of their documentation.

use std::{
    collections::BTreeMap,
    fs,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use ratified::{
    direct::{DirectSink as _, Marker},
    job::{Command, CommandOptions, Page, PagedPosition, SeekTarget},
    prelude::*,
};
use tokio::sync::watch;

use crate::{
    bank::{Bank, Db, Payment, Sink, book, booking, payments},
    drivers::{MySql, Postgres},
};

/// The callbacks use nothing that differs between the drivers of one database.
async fn caches<DB: Db>() {
    let server = DB::start();
    cached_ids_survive_a_letter_and_a_split_batch(Bank::<DB>::new(&server, "ids")).await;
    only_a_disturbance_invalidates(Bank::<DB>::new(&server, "disturbances")).await;
    a_redrive_beside_the_job_invalidates(Bank::<DB>::new(&server, "redrive")).await;
}

async fn positions<DB: Db>() {
    let server = DB::start();
    a_second_switch_stops(Bank::<DB>::new(&server, "diskless"), false).await;
    a_second_switch_stops(Bank::<DB>::new(&server, "disk"), true).await;
    the_lock_of_on_begin_precedes_the_handler(Bank::<DB>::new(&server, "lock_order")).await;
    a_loop_gets_each_position(Bank::<DB>::new(&server, "own_loop")).await;
    a_request_waits_for_its_write(Bank::<DB>::new(&server, "request")).await;
}

driver_tests!(caches: caches_on_postgresql Postgres, caches_on_mariadb MySql);
driver_tests!(positions: positions_on_postgresql Postgres, positions_on_mariadb MySql);

type Ids = Arc<Mutex<BTreeMap<i64, i64>>>;

async fn add_posts<DB: Db>(db: &mut DB::Connection, ids: Ids, batch: &[Payment]) -> Result<(), BoxError> {
    for payment in batch {
        book::<DB>(db, payment).await?;
        let name = payment.id % 20;
        if !ids.lock().unwrap().contains_key(&name) {
            DB::exec(db, format!("INSERT INTO names (name) VALUES ({name})")).await?;
            let id = DB::number(db, format!("SELECT max(n) FROM names WHERE name = {name}")).await?;
            ids.lock().unwrap().insert(name, id);
        }
        let id = ids.lock().unwrap()[&name];
        DB::exec(db, format!("INSERT INTO posts VALUES ({id})")).await?;
    }
    if batch.len() > 1 && batch.iter().any(|payment| payment.cents == 2) {
        // Too many parameters.
        DB::insert(db, "INSERT INTO posts".to_owned(), vec![vec![0]; 70_000]).await?;
    }
    Ok(())
}

async fn cached_ids_survive_a_letter_and_a_split_batch<DB: Db>(bank: Bank<DB>) {
    bank.sql("CREATE TABLE names (n serial, name bigint); CREATE TABLE posts (author bigint)");
    let mut input = payments(0..62);
    input[30].cents = 0;
    input[61].cents = 2;
    for (end, expected) in [(60, "59|59"), (62, "61|61")] {
        let ids = Ids::default();
        let cache = ids.clone();
        let sink = SqlSink::batch(&bank.pool, "posts", move |db, all| Box::pin(add_posts::<DB>(db, ids.clone(), all)));
        let sink = sink.on_invalidate(move || cache.lock().unwrap().clear());
        bank.job(input[..end].to_vec(), sink).run().await.unwrap();
        assert_eq!(bank.sql("SELECT count(*), count(n) FROM posts LEFT JOIN names ON n = author"), expected);
    }
}

/// Also returns a function for the number of invalidations since its last call.
fn counting<DB: Db>(bank: &Bank<DB>) -> (Sink<DB>, impl Fn() -> usize + use<DB>) {
    let count = Arc::new(AtomicUsize::new(0));
    let shared = count.clone();
    let sink = booking(&bank.pool).on_invalidate(move || {
        shared.fetch_add(1, SeqCst);
    });
    (sink, move || count.swap(0, SeqCst))
}

/// Commits as a new client, with the calls that apply a spool. A `previous` marker makes the commit fail.
async fn commit<DB: Db>(sink: &Sink<DB>, previous: Option<&str>) {
    let client = uuid::Uuid::new_v4().to_string();
    let mut transaction = sink.begin(&client).await.unwrap();
    sink.write(&mut transaction, &payments(0..2)).await.unwrap();
    assert_eq!(sink.commit(transaction, Marker::new(&client, previous, "new")).await.is_ok(), previous.is_none());
}

async fn only_a_disturbance_invalidates<DB: Db>(bank: Bank<DB>) {
    let (sink, invalidations) = counting(&bank);
    let expect_one = async |event: &str| {
        for expected in [1, 0] {
            commit(&sink, None).await;
            assert_eq!(invalidations(), expected, "{event}");
        }
    };
    expect_one("the start").await;
    commit(&sink, Some("other")).await;
    expect_one("a failed commit").await;
    sink.write(&mut sink.begin("trial").await.unwrap(), &payments(0..1)).await.unwrap();
    expect_one("a dropped transaction").await;
    commit(&counting(&bank).0, None).await;
    expect_one("another worker").await;
    sink.evict("partition").await.unwrap();
    expect_one("a takeover").await;
    bank.sql("DELETE FROM ratified_sqlx_markers");
    expect_one("a restore").await;
}

async fn a_redrive_beside_the_job_invalidates<DB: Db>(bank: Bank<DB>) {
    let [input, letters] = ["in.jsonl", "letters.jsonl"].map(|name| bank.dir.path().join(name));
    fs::write(&input, "").unwrap();
    let (sink, invalidations) = counting(&bank);
    let job = bank.job_from(JsonLinesSource::<Payment>::new(&input).follow(true), sink).standby(true);
    let stop = job.stop_handle();
    let running = tokio::spawn(job.run());
    let append = async |lines: &str, rows: i64| {
        let mut file = fs::File::options().append(true).open(&input).unwrap();
        std::io::Write::write_all(&mut file, lines.as_bytes()).unwrap();
        crate::bank::until(|| running.is_finished() || bank.totals()[1] == rows).await;
        invalidations()
    };
    let valid = "{\"id\":1,\"cents\":1}\n";
    assert_eq!(append(valid, 1).await, 1);
    // The source rejects this line, so nothing is rolled back.
    assert_eq!(append(&format!("{{}}\n{valid}"), 2).await, 0);
    assert_eq!(append(valid, 3).await, 0);

    let position = bank.sql("SELECT position FROM rejects");
    let corrected = serde_json::json!({"position": position, "content": valid.trim(), "reason": ""});
    fs::write(&letters, format!("{corrected}\n")).unwrap();
    // Either callback would stop the command if it were called.
    let sink = counting(&bank).0.on_begin(|_, _: Option<&bool>| Box::pin(async { Ok(false) }));
    let command = bank.job_from(JsonLinesSource::<Payment>::new(&input), sink.after_commit(|_: &bool| {}));
    command.standby(true).execute(Command::Redrive(letters), CommandOptions::default().overwrite(true)).await.unwrap();
    assert_eq!(append(valid, 5).await, 1);
    stop.stop();
    running.await.unwrap().unwrap();
}

const LAST: &str = "SELECT coalesce(max(id), 0) FROM ledger";

/// The second balance stands for the cursor row of the old program.
async fn the_lock_of_on_begin_precedes_the_handler<DB: Db>(bank: Bank<DB>) {
    const LOCK: &str = "SELECT cents FROM balances WHERE id = 2 FOR UPDATE";
    let pool = bank.pool.clone();
    let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        let pool = pool.clone();
        Box::pin(async move {
            let attempt = DB::number(&mut pool.connection().await, format!("{LOCK} NOWAIT")).await;
            assert!(attempt.is_err(), "the row is not locked at payment {}", payment.id);
            book::<DB>(db, payment).await
        })
    });
    let sink = sink.on_begin(|db, _: Option<&serde::de::IgnoredAny>| {
        Box::pin(async move { Ok(DB::number(db, LOCK.to_owned()).await? == 0) })
    });
    let mut input = payments(0..6);
    input[2].cents = 0;
    bank.job(input, sink).checkpoint_records(3).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([5; 3], 1));
}

/// The old program resumes after the last id in its output.
async fn a_second_switch_stops<DB: Db>(bank: Bank<DB>, has_disk: bool) {
    let job = |last: i64| {
        let source = PagedSource::new(move |after: Option<i64>| async move {
            Ok(Page::new(payments(after.unwrap_or(0) + 1..last + 1), last))
        });
        let sink = booking(&bank.pool).on_begin(|db, position: Option<&PagedPosition<i64>>| {
            let cursor = position.and_then(PagedPosition::cursor).copied().unwrap_or(0);
            Box::pin(async move { Ok(DB::number(db, LAST.to_owned()).await? <= cursor) })
        });
        let job = Job::named("payments").source(source.start_at(bank.sql(LAST).parse().unwrap())).sink(sink);
        let job = job.dead_letters(SqlSink::dead_letters(&bank.pool, "rejects"));
        if has_disk { job.state_dir(bank.dir.path()) } else { job.state_in_destination() }
    };
    bank.sql("INSERT INTO ledger (id) VALUES (1), (2)");
    job(5).execute(Command::Seek(SeekTarget::Initial), CommandOptions::default()).await.unwrap();
    job(5).run().await.unwrap();
    bank.sql("INSERT INTO ledger (id) VALUES (6), (7)");
    let error = job(10).run().await.unwrap_err().to_string();
    assert!(error.contains("on_begin found") && error.contains("seek --to"), "{error}");
    assert_eq!((bank.totals(), bank.letters()), ([3, 7, 7], 0));

    job(10).execute(Command::Seek(SeekTarget::At("cursor:7".to_owned())), CommandOptions::default()).await.unwrap();
    job(10).run().await.unwrap();
    assert_eq!(bank.totals(), [6, 10, 10]);
}

async fn a_loop_gets_each_position<DB: Db>(bank: Bank<DB>) {
    let events = Arc::new(Mutex::new(Vec::new()));
    let [begun, committed] = [(); 2].map(|()| events.clone());
    let sink = booking(&bank.pool).on_begin(move |_, position: Option<&i64>| {
        begun.lock().unwrap().push(format!("from {position:?}"));
        Box::pin(async { Ok(true) })
    });
    let sink = sink.after_commit(|position: &i64| assert_ne!(*position, 1, "a panic does not stop the loop"));
    let sink = sink.after_commit(move |position: &i64| committed.lock().unwrap().push(format!("to {position}")));
    let mut own = JobSink::named("loop", sink).state_in_destination().open().await.unwrap();
    for (position, ids) in [(1_i64, 0..2), (2, 2..2), (3, 2..4)] {
        for payment in payments(ids) {
            own.write(payment).await.unwrap();
        }
        own.commit_position(&position).await.unwrap();
    }
    own.write(Payment { id: 4, cents: 1 }).await.unwrap();
    let error = own.commit_position(&"text".to_owned()).await.unwrap_err().to_string();
    assert!(error.contains("after_commit needs the type"), "{error}");
    assert_eq!(*events.lock().unwrap(), ["from None", "to 1", "to 2", "from Some(2)", "to 3", "from Some(3)"]);
    assert_eq!(bank.totals(), [4; 3]);
}

async fn a_request_waits_for_its_write<DB: Db>(bank: Bank<DB>) {
    let (progress, mut reached) = watch::channel(0);
    let sink = booking(&bank.pool).after_commit(move |position: &PagedPosition<i64>| {
        progress.send_replace(position.cursor().copied().unwrap_or(0));
    });
    let source = PagedSource::new(|from: Option<i64>| async move { Ok(Page::new(payments(from.unwrap_or(0)..5), 5)) });
    let running = tokio::spawn(bank.job_from(source, sink).run());
    reached.wait_for(|reached| *reached >= 5).await.unwrap();
    assert_eq!(bank.totals(), [5; 3]);
    running.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_only_seems_to_fail_is_reported_once() {
    let bank = Bank::<MySql>::new(&MySql::start(), "in_doubt");
    let positions = Arc::new(Mutex::new(Vec::new()));
    let shared = positions.clone();
    // The sink restores this setting right after its COMMIT, in the same request.
    let sink = SqlSink::each(&bank.pool, "ledger", |db, _: &Payment| {
        MySql::exec(db, "INSERT INTO ledger (id) VALUES (1); SET @ratified_timeout = 'invalid'".to_owned())
    });
    let sink = sink.after_commit(move |position: &i64| shared.lock().unwrap().push(*position));
    let mut own = JobSink::named("loop", sink).state_in_destination().open().await.unwrap();
    own.write(Payment { id: 1, cents: 1 }).await.unwrap();
    own.commit_position(&1_i64).await.unwrap();
    own.close().await.unwrap();
    assert_eq!(*positions.lock().unwrap(), [1]);
    assert_eq!(bank.totals(), [0, 1, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_of_on_begin_is_retried_or_stops_but_makes_no_letter() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "errors");
    let has_failed = AtomicBool::new(false);
    let sink = booking(&bank.pool).on_begin(move |_, _: Option<&serde::de::IgnoredAny>| {
        let is_retry = has_failed.swap(true, SeqCst);
        let cause = if is_retry { Cause::invalid_record("the second error") } else { Cause::temporary("an outage") };
        Box::pin(async { Err(cause.into()) })
    });
    let error = bank.job(payments(0..3), sink).run().await.unwrap_err().to_string();
    assert!(error.contains("the second error"), "{error}");
    assert_eq!((bank.totals(), bank.letters()), ([0; 3], 0));
}
