//! Jobs and handlers that call no safety option. Each test follows the advice of a stop, and compares the output.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use ratified::{
    TwoPhaseSink,
    job::{Command, CommandOptions, JobBuilder, JobSource, Page, SeekTarget},
    prelude::*,
    testkit::check_handler,
};
use ratified_sqlx::{Driver as _, Isolation};

use crate::{
    bank::{Bank, Db, Payment, Sink, book, booking, payments},
    drivers::Pool,
};

on_every_driver!(no_option:
    a_job_without_a_disk_needs_a_position_on_a_table_with_rows,
    a_job_with_a_disk_needs_a_position_on_a_table_with_rows,
    an_own_loop_needs_a_declared_first_start_on_a_table_with_rows,
    another_table_stops_a_job_with_a_disk,
    a_recreated_table_stops_the_job,
    no_record_inherits_the_state_of_another,
    skip_and_redrive_work_for_a_handler_that_leaves_state,
    a_page_whose_records_affect_each_other_stops_until_it_is_split,
    a_source_that_ignores_the_size_of_a_read_stops_until_pages_commit_whole,
    a_write_through_the_pool_stops_the_job_but_a_read_does_not,
    a_serialization_failure_without_its_error_is_no_dead_letter,
    check_handler_runs_after_commit_and_names_a_kept_statement,
);

const OLD_ROW: &str = "INSERT INTO ledger (id, cents) VALUES (-1, 1); UPDATE balances SET cents = 1 WHERE id = 1";

async fn expect_stop<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>, advice: &str) {
    let error = job.with_commands().run().await.unwrap_err().to_string();
    assert!(error.contains(advice), "{error}");
}

async fn seek<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>, target: SeekTarget) {
    job.execute(Command::Seek(target), CommandOptions::default()).await.unwrap();
}

/// Pages of five payments.
fn pages(end: i64) -> PagedSource<Payment, i64> {
    PagedSource::new(move |cursor: Option<i64>| async move {
        let first = cursor.unwrap_or(0);
        let next = end.min(first + 5);
        Ok(Page::new(payments(first..next), next))
    })
}

async fn a_job_without_a_disk_needs_a_position_on_a_table_with_rows<DB: Db>(bank: Bank<DB>) {
    start_three_times(bank, false).await;
}

async fn a_job_with_a_disk_needs_a_position_on_a_table_with_rows<DB: Db>(bank: Bank<DB>) {
    start_three_times(bank, true).await;
}

/// A first deploy, a rename, and the loss of all state.
async fn start_three_times<DB: Db>(bank: Bank<DB>, has_disk: bool) {
    let job = |name: &str, end: i64| {
        let job = Job::named(name).source(pages(end)).sink(booking(&bank.pool));
        if has_disk { job.state_dir(bank.dir.path().join(name)) } else { job.state_in_destination() }
    };
    bank.sql(OLD_ROW);
    expect_stop(job("payments", 10), "first deploy, use `seek --to initial`").await;
    assert_eq!(bank.totals(), [1; 3]);
    seek(job("payments", 10), SeekTarget::Initial).await;
    job("payments", 10).run().await.unwrap();

    expect_stop(job("renamed", 20), "restore its name").await;
    job("payments", 20).run().await.unwrap();
    assert_eq!(bank.totals(), [21; 3]);

    bank.sql("DROP TABLE ratified_sqlx_markers, ratified_sqlx_state");
    if has_disk {
        std::fs::remove_dir_all(bank.dir.path().join("payments")).unwrap();
    }
    expect_stop(job("payments", 30), "seek to the position of the first missing record").await;
    seek(job("payments", 30), SeekTarget::At("cursor:20".to_owned())).await;
    job("payments", 30).run().await.unwrap();
    assert_eq!(bank.totals(), [31; 3]);

    job("waived", 5).require_position(false).run().await.unwrap();
    assert_eq!(bank.totals(), [36, 36, 31]);
}

async fn an_own_loop_needs_a_declared_first_start_on_a_table_with_rows<DB: Db>(bank: Bank<DB>) {
    bank.sql(OLD_ROW);
    let sink = || JobSink::named("loop", booking(&bank.pool)).state_in_destination();
    let error = sink().open().await.err().unwrap().to_string();
    assert!(error.contains("first_start(true) for one run"), "{error}");
    for (id, is_first) in [(0_i64, true), (1, false)] {
        let mut own = sink().sink_options(move |options| options.first_start(is_first)).open().await.unwrap();
        own.write(Payment { id, cents: 1 }).await.unwrap();
        own.commit_position(&id).await.unwrap();
        own.close().await.unwrap();
    }
    assert_eq!(bank.totals(), [3; 3]);
}

async fn another_table_stops_a_job_with_a_disk<DB: Db>(bank: Bank<DB>) {
    bank.sql("CREATE TABLE day1 (id bigint); CREATE TABLE day2 (id bigint); CREATE TABLE day3 (id bigint)");
    let job = |day: i64| {
        let sink = SqlSink::each(&bank.pool, &format!("day{day}"), move |db, payment: &Payment| {
            DB::exec(db, format!("INSERT INTO day{day} VALUES ({})", payment.id))
        });
        Job::named("days").source(MemorySource::new(payments(0..day))).sink(sink).state_dir(bank.dir.path())
    };
    job(1).run().await.unwrap();
    expect_stop(job(2), "`accept --force`").await;
    job(2).execute(Command::Accept, CommandOptions::default().force(true)).await.unwrap();
    job(2).run().await.unwrap();
    expect_stop(job(3), "allow_new_targets(true)").await;
    job(3).allow_new_targets(true).run().await.unwrap();
    assert_eq!(bank.sql("SELECT * FROM day1, day2, day3"), "0|1|2");
}

async fn a_recreated_table_stops_the_job<DB: Db>(bank: Bank<DB>) {
    let job = || Job::named("payments").source(pages(20)).sink(booking(&bank.pool)).state_dir(bank.dir.path());
    Job::named("payments").source(pages(10)).sink(booking(&bank.pool)).state_dir(bank.dir.path()).run().await.unwrap();
    // MySQL's `CREATE_TIME` has whole seconds.
    let next_second = || tokio::time::sleep(std::time::Duration::from_millis(1100));
    next_second().await;
    bank.sql("ALTER TABLE ledger ADD note int");
    job().run().await.unwrap();
    assert_eq!(bank.totals(), [20; 3]);

    next_second().await;
    bank.sql("DROP TABLE ledger; CREATE TABLE ledger (id bigint, cents int); UPDATE balances SET cents = 0");
    expect_stop(job(), "`seek --to start`").await;
    seek(job(), SeekTarget::Start).await;
    job().run().await.unwrap();
    assert_eq!(bank.totals(), [20; 3]);
}

/// Runs `first` for the first payment, and stores the value of `seen` for each.
fn observing<DB: Db>(pool: &Pool<DB>, first: &'static str, seen: &'static str) -> Sink<DB> {
    SqlSink::each(pool, "observed", move |db, payment: &Payment| {
        Box::pin(async move {
            if payment.id == 0 {
                DB::exec(db, first.to_owned()).await?;
            }
            let value = DB::number(db, format!("SELECT CASE WHEN {seen} THEN 1 ELSE 0 END")).await?;
            DB::exec(db, format!("INSERT INTO observed VALUES ({}, {value})", payment.id)).await
        })
    })
}

const OBSERVED: &str = "CREATE TABLE observed (id bigint, has_state int)";
const ONLY_THE_FIRST: &str = "SELECT count(*), count(DISTINCT id), sum(has_state), sum(id * has_state) FROM observed";

async fn no_record_inherits_the_state_of_another<DB: Db>(bank: Bank<DB>) {
    if !DB::IS_POSTGRES {
        return;
    }
    let schema = &bank.schema;
    bank.sql(&format!(
        "{OBSERVED}; CREATE ROLE auditor; GRANT USAGE ON SCHEMA {schema} TO auditor; GRANT ALL ON observed TO auditor; \
         CREATE FUNCTION tenant() RETURNS text LANGUAGE sql AS $$ SELECT current_setting('app.tenant', true) $$"
    ));
    let cases = [
        ("SET LOCAL app.tenant = '7'", "tenant() = '7'"),
        ("SET LOCAL ROLE auditor", "current_user = 'auditor'"),
        ("SET LOCAL timezone = 'Asia/Tokyo'", "current_setting('timezone') = 'Asia/Tokyo'"),
        ("CREATE TEMP TABLE scratch ON COMMIT DROP AS SELECT 1", "to_regclass('scratch') IS NOT NULL"),
    ];
    for (number, (first, seen)) in cases.into_iter().enumerate() {
        bank.sql("TRUNCATE observed");
        let job = Job::named(format!("case{number}")).source(MemorySource::new(payments(0..8)));
        job.sink(observing(&bank.pool, first, seen)).state_in_destination().run().await.unwrap();
        assert_eq!(bank.sql(ONLY_THE_FIRST), "8|8|1|0", "{first}");
    }
}

async fn skip_and_redrive_work_for_a_handler_that_leaves_state<DB: Db>(bank: Bank<DB>) {
    let job = |is_fixed: bool| {
        let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
            Box::pin(async move {
                if DB::IS_POSTGRES {
                    DB::exec(db, "SET LOCAL timezone = 'Asia/Tokyo'".to_owned()).await?;
                }
                match payment.id {
                    2 if !is_fixed => Err("no such account".into()),
                    4 if !is_fixed => Err(Cause::invalid_record("closed").into()),
                    _ => book::<DB>(db, payment).await,
                }
            })
        });
        bank.job_from(six_lines(&bank), sink.overwrites(false))
    };
    expect_stop(job(false), "line 3").await;
    job(false).execute(Command::Skip, CommandOptions::default()).await.unwrap();
    job(false).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([4; 3], 2));

    let letter = |id| serde_json::json!({"position": format!("line {id}"), "content": line(id), "reason": ""});
    let letters = bank.dir.path().join("letters.jsonl");
    std::fs::write(&letters, format!("{}\n{}\n", letter(2), letter(4))).unwrap();
    job(true).execute(Command::Redrive(letters), CommandOptions::default()).await.unwrap();
    assert_eq!(bank.totals(), [6; 3]);
}

fn line(id: i64) -> String {
    serde_json::to_string(&Payment { id, cents: 1 }).unwrap()
}

fn six_lines<DB: Db>(bank: &Bank<DB>) -> JsonLinesSource<Payment> {
    let path = bank.dir.path().join("in.jsonl");
    std::fs::write(&path, Vec::from_iter((0..6).map(line)).join("\n") + "\n").unwrap();
    JsonLinesSource::new(path)
}

async fn a_page_whose_records_affect_each_other_stops_until_it_is_split<DB: Db>(bank: Bank<DB>) {
    bank.sql(&format!("{OBSERVED}; ALTER TABLE observed ADD CONSTRAINT early CHECK (id < 7)"));
    let (first, seen) = if DB::IS_POSTGRES {
        ("SET LOCAL timezone = 'Asia/Tokyo'", "current_setting('timezone') = 'Asia/Tokyo'")
    } else {
        ("DO 0", "NOT EXISTS (SELECT 1 FROM observed)")
    };
    let job = |sink| Job::named("pages").source(pages(10)).sink(sink).state_in_destination();
    let sink = || observing(&bank.pool, first, seen);
    expect_stop(job(sink()), "Call transaction_per_input(true)").await;
    assert_eq!(bank.sql("SELECT count(*) FROM observed"), "0");

    // The restart continues inside the second page.
    expect_stop(job(sink().transaction_per_input(true)), "early").await;
    assert_eq!(bank.sql(ONLY_THE_FIRST), "7|7|1|0");
    bank.sql("ALTER TABLE observed DROP CONSTRAINT early");
    job(sink().transaction_per_page(true)).run().await.unwrap();
    assert_eq!(bank.sql(ONLY_THE_FIRST), "10|10|1|0");
}

/// Returns four payments at once, however few the job asks for.
struct Greedy(i64);

#[async_trait::async_trait]
impl ratified::job::Source for Greedy {
    type Record = Payment;
    type Position = i64;

    async fn seek(&mut self, position: Option<&i64>) -> Result<(), Cause> {
        self.0 = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, _: usize) -> Result<ratified::job::Read<Payment>, Cause> {
        let records = payments(self.0..4);
        self.0 = 4;
        Ok(if records.is_empty() { ratified::job::Read::End } else { ratified::job::Read::Records(records) })
    }

    fn position(&self) -> i64 {
        self.0
    }
}

async fn a_source_that_ignores_the_size_of_a_read_stops_until_pages_commit_whole<DB: Db>(bank: Bank<DB>) {
    let source = || ratified::job::CustomSource::new(Greedy(0));
    let job = |sink| Job::named("greedy").source(source()).sink(sink).state_in_destination();
    expect_stop(job(booking(&bank.pool).transaction_per_input(true)), "call transaction_per_page(true)").await;
    assert_eq!(bank.totals(), [0; 3]);
    job(booking(&bank.pool).transaction_per_page(true)).run().await.unwrap();
    assert_eq!(bank.totals(), [4; 3]);
}

async fn a_write_through_the_pool_stops_the_job_but_a_read_does_not<DB: Db>(bank: Bank<DB>) {
    let sink = |writes: bool| {
        let pool = bank.pool.clone();
        SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
            let pool = pool.clone();
            Box::pin(async move {
                let mut own = pool.connection().await;
                DB::number(&mut own, "SELECT count(*) FROM rejects".to_owned()).await?;
                if payment.cents < 0 {
                    return Err(Cause::invalid_record("a refund").into());
                }
                book::<DB>(if writes { &mut own } else { db }, payment).await
            })
        })
        .transaction_per_input(false)
    };
    let input = || [payments(0..30), vec![Payment { id: -1, cents: -1 }], payments(30..39)].concat();
    expect_stop(bank.job(input(), sink(true)), "Pass `db` to every function").await;
    let [_, rows, distinct] = bank.totals();
    assert_eq!(rows, distinct);

    bank.sql("DELETE FROM ledger; UPDATE balances SET cents = 0");
    bank.job(input(), sink(false)).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([39; 3], 1));
}

async fn a_serialization_failure_without_its_error_is_no_dead_letter<DB: Db>(bank: Bank<DB>) {
    if !DB::IS_POSTGRES {
        return;
    }
    let pool = bank.pool.clone();
    let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        let pool = pool.clone();
        Box::pin(async move {
            let touch = || "UPDATE balances SET cents = cents + 1 WHERE id = 2".to_owned();
            // Each transaction that has the fifth payment meets a request's update before the sixth.
            match payment.id {
                4 => DB::exec(&mut pool.connection().await, touch()).await?,
                5 => DB::exec(db, touch()).await.map_err(|_| Cause::invalid_record("cannot book"))?,
                _ => {}
            }
            book::<DB>(db, payment).await
        })
    });
    bank.job(payments(0..10), sink.isolation(Isolation::RepeatableRead)).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([10; 3], 0));
}

async fn check_handler_runs_after_commit_and_names_a_kept_statement<DB: Db>(bank: Bank<DB>) {
    let commits = Arc::new(AtomicUsize::new(0));
    let keeps = AtomicBool::new(false);
    let sink = || {
        let commits = commits.clone();
        let sink = if keeps.load(Relaxed) {
            SqlSink::each(&bank.pool, "ledger", |db, _: &Payment| DB::exec(db, "EXECUTE elsewhere".to_owned()))
        } else {
            booking(&bank.pool)
        };
        sink.after_commit(move |_: &u64| {
            commits.fetch_add(1, Relaxed);
        })
    };
    let check = || {
        check_handler(payments(0..2), sink)
            .reset(|| async { Pool::<DB>::execute(&mut bank.pool.connection().await, "DELETE FROM ledger").await })
            .read(|| async {
                DB::number(&mut bank.pool.connection().await, "SELECT count(*) FROM ledger".into()).await
            })
    };
    check().await.unwrap();
    assert!(commits.load(Relaxed) > 0);
    if DB::IS_POSTGRES {
        keeps.store(true, Relaxed);
        let mistake = format!("{:?}", check().await.unwrap_err());
        assert!(mistake.contains("keeps a prepared Statement"), "{mistake}");
    }
}
