//! Dead letters are part of the output's transaction if both sinks have one pool.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use ratified::{
    job::{DeadLetter, JobBuilder},
    prelude::*,
};

use crate::{
    bank::{Bank, Db, Payment, Sink, book, booking},
    drivers::{Pool, Postgres, REQUESTS},
};

on_every_driver!(joined: letters_commit_with_the_output, a_failed_letter_keeps_the_output_back,
    many_and_large_letters_keep_their_order, a_handler_of_letters_joins_too, spooled_letters_are_still_written_once,
    letters_keep_any_text, a_trigger_may_route_letters_but_not_drop_them);

pub(crate) fn line(id: i64, cents: i64) -> String {
    format!(r#"{{"id":{id},"cents":{cents}}}"#)
}

pub(crate) fn input(dir: &Path, lines: &[String]) -> PathBuf {
    let path = dir.join("payments.jsonl");
    std::fs::write(&path, lines.join("\n") + "\n").unwrap();
    path
}

fn mixed() -> [String; 4] {
    [line(0, 1), "bad".to_owned(), line(2, -1), line(3, 1)]
}

/// It names no place for its state.
fn job<DB: Db>(path: &Path, sink: Sink<DB>) -> JobBuilder<JsonLinesSource<Payment>, Direct<Sink<DB>>> {
    Job::named("payments").source(JsonLinesSource::new(path)).sink(sink).stop_on_signals(false)
}

/// The commits that the dead-letter sink has made itself.
fn spooled_commits<DB: Db>(bank: &Bank<DB>) -> usize {
    let value = if DB::IS_POSTGRES { "convert_from(value, 'UTF8')" } else { "value" };
    let marker = bank.sql(&format!("SELECT {value} FROM ratified_sqlx_markers WHERE name = 'letters/payments'"));
    ratified::author::direct::Marker::summary_of(&marker).unwrap_or_default().commits.len()
}

async fn letters_commit_with_the_output<DB: Db>(bank: Bank<DB>) {
    let run = async |lines: &[String]| {
        let job = job::<DB>(&input(bank.dir.path(), lines), booking(&bank.pool));
        job.dead_letters(SqlSink::dead_letters(&bank.pool, "rejects")).run().await.unwrap();
    };
    run(&mixed()).await;
    assert_eq!((bank.totals(), bank.letters(), spooled_commits(&bank)), ([2; 3], 2, 0));
    // A checkpoint without any output has not taken a connection yet.
    run(&[&mixed()[..], &["bad".to_owned()]].concat()).await;
    assert_eq!((bank.totals(), bank.letters(), spooled_commits(&bank)), ([2; 3], 3, 0));
}

async fn a_failed_letter_keeps_the_output_back<DB: Db>(bank: Bank<DB>) {
    let path = input(bank.dir.path(), &mixed());
    let run = || job::<DB>(&path, booking(&bank.pool)).dead_letters(SqlSink::dead_letters(&bank.pool, "rejects")).run();
    bank.sql("ALTER TABLE rejects ADD CONSTRAINT no_letters CHECK (content = '')");
    let error = run().await.unwrap_err().to_string();
    assert!(error.contains("no_letters"), "{error}");
    assert_eq!((bank.totals(), bank.letters()), ([0; 3], 0));
    bank.sql("ALTER TABLE rejects DROP CONSTRAINT no_letters");
    run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([2; 3], 2));
}

async fn many_and_large_letters_keep_their_order<DB: Db>(bank: Bank<DB>) {
    bank.sql("ALTER TABLE rejects ADD seq serial");
    let sizes = [10, 600_000, 600_000, 20, 1_500_000, 30];
    let mut lines = Vec::from_iter((0..100).map(|id| line(id, 1)));
    lines.extend(sizes.map(|size| "'".repeat(size)));
    let source = JsonLinesSource::new(input(bank.dir.path(), &lines)).max_line_bytes(2_000_000);
    bank.job_from(source, booking(&bank.pool)).run().await.unwrap();
    let stored = bank.sql("SELECT length(content) FROM rejects ORDER BY seq");
    assert_eq!(stored, sizes.map(|size| size.to_string()).join("\n"));
    assert_eq!(spooled_commits(&bank), 0);
}

async fn letters_keep_any_text<DB: Db>(bank: Bank<DB>) {
    bank.sql("ALTER TABLE rejects ADD seq serial");
    let lines = [r"it's \' \\ \n \044 $1 $$ $letters$; -- /* ? %", "tab\tand é $letters$ \\", "1$2"].map(str::to_owned);
    let path = input(bank.dir.path(), &[&[line(0, 1)], &lines[..]].concat());
    bank.job_from(JsonLinesSource::new(path), booking(&bank.pool)).run().await.unwrap();
    let in_hex = if DB::IS_POSTGRES { "upper(encode(convert_to(content, 'UTF8'), 'hex'))" } else { "hex(content)" };
    let expected = lines.map(|line| String::from_iter(line.bytes().map(|byte| format!("{byte:02X}"))));
    assert_eq!(bank.sql(&format!("SELECT {in_hex} FROM rejects ORDER BY seq")), expected.join("\n"));
}

async fn a_trigger_may_route_letters_but_not_drop_them<DB: Db>(bank: Bank<DB>) {
    if !DB::IS_POSTGRES {
        return;
    }
    let set_trigger = |body: &str| {
        bank.sql(&format!(
            "CREATE OR REPLACE FUNCTION route() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; END $$; \
             CREATE OR REPLACE TRIGGER route BEFORE INSERT ON rejects FOR EACH ROW EXECUTE FUNCTION route()"
        ))
    };
    let route = "CREATE TABLE IF NOT EXISTS child () INHERITS (rejects); INSERT INTO child SELECT NEW.*; RETURN NULL";
    let mut lines = Vec::new();
    // The second pool spools its letters.
    for pool in [bank.pool.clone(), Pool::<DB>::new(&bank.url())] {
        for others in ["RETURN NEW", route] {
            let before = bank.letters();
            let id = lines.len() as i64;
            lines.extend([line(id, 1), line(id + 1, 1), "bad".to_owned(), "worse".to_owned()]);
            let path = input(bank.dir.path(), &lines);
            let run = || {
                let job = job::<DB>(&path, booking(&bank.pool)).checkpoint_records(4);
                job.dead_letters(SqlSink::dead_letters(&pool, "rejects")).with_commands().run()
            };
            set_trigger(&format!("IF NEW.content = 'worse' THEN RETURN NULL; END IF; {others}"));
            let error = run().await.unwrap_err().to_string();
            assert!(error.contains("has skipped a dead letter") && !error.contains("`skip`"), "{error}");
            set_trigger(others);
            run().await.unwrap();
            assert_eq!((bank.totals(), bank.letters()), ([id / 2 + 2; 3], before + 2));
        }
    }
    assert_eq!(bank.sql("SELECT count(*) FROM child"), "4");
}

fn own_letters<DB: Db>(pool: &Pool<DB>) -> SqlSink<Pool<DB>, DeadLetter> {
    SqlSink::each(pool, "rejects", |db, letter: &DeadLetter| {
        let has_details = letter.reason.contains(r#""job":"payments""#);
        DB::exec(db, format!("INSERT INTO rejects (reason) VALUES ('{} {has_details}')", letter.content.len()))
    })
}

async fn a_handler_of_letters_joins_too<DB: Db>(bank: Bank<DB>) {
    let job = job::<DB>(&input(bank.dir.path(), &mixed()), booking(&bank.pool));
    job.dead_letters(own_letters(&bank.pool).for_dead_letters()).run().await.unwrap();
    assert_eq!(bank.sql("SELECT reason FROM rejects ORDER BY 1"), "19 true\n3 true");
    assert_eq!((bank.totals(), spooled_commits(&bank)), ([2; 3], 0));
}

/// Another pool spools its letters in the format of 0.8.0.
async fn spooled_letters_are_still_written_once<DB: Db>(bank: Bank<DB>) {
    let run = async |lines: &[String], pool: &Pool<DB>| {
        let job = job::<DB>(&input(bank.dir.path(), lines), booking(&bank.pool));
        job.dead_letters(SqlSink::dead_letters(pool, "rejects")).run().await
    };
    bank.sql("ALTER TABLE rejects ADD CONSTRAINT no_letters CHECK (content = '')");
    run(&mixed(), &Pool::new(&bank.url())).await.unwrap_err();
    assert_eq!((bank.totals(), bank.letters()), ([2; 3], 0));
    bank.sql("ALTER TABLE rejects DROP CONSTRAINT no_letters");
    for _ in 0..2 {
        run(&[&mixed()[..], &["worse".to_owned()]].concat(), &bank.pool).await.unwrap();
        assert_eq!((bank.totals(), bank.letters(), spooled_commits(&bank)), ([2; 3], 3, 1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn letters_do_not_get_the_role_or_the_search_path_of_the_output() {
    let server = Postgres::start();
    server.lock().unwrap().sql(
        "public",
        "CREATE ROLE tenant; CREATE SCHEMA tenant; CREATE TABLE tenant.rejects (position text, content text, reason \
         text)",
    );
    for is_built_in in [true, false] {
        let bank = Bank::<Postgres>::new(&server, &format!("tenants_{is_built_in}"));
        let sink = SqlSink::batch(&bank.pool, "ledger", |db, payments: &[Payment]| {
            Box::pin(async move {
                for payment in payments {
                    book::<Postgres>(db, payment).await?;
                }
                Postgres::exec(db, "SET LOCAL search_path = tenant; SET LOCAL ROLE tenant".to_owned()).await
            })
        });
        // Later checkpoints leave their flush to the commit.
        let lines = Vec::from_iter((0..3).flat_map(|id| [line(id, 1), "bad".to_owned()]));
        let job = job::<Postgres>(&input(bank.dir.path(), &lines), sink).checkpoint_records(2);
        let letters = match is_built_in {
            true => SqlSink::dead_letters(&bank.pool, "rejects"),
            false => own_letters(&bank.pool).for_dead_letters(),
        };
        job.dead_letters(letters).run().await.unwrap();
        assert_eq!((bank.totals(), bank.letters()), ([3; 3], 3));
        assert_eq!(spooled_commits(&bank), 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_of_letters_keeps_its_deferred_constraints() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "deferred");
    bank.sql(
        "CREATE TABLE kinds (name text PRIMARY KEY); ALTER TABLE rejects ADD FOREIGN KEY (reason) REFERENCES kinds \
         INITIALLY DEFERRED",
    );
    let letters = SqlSink::each(&bank.pool, "rejects", |db, _: &DeadLetter| {
        let inserts =
            "INSERT INTO rejects (reason) VALUES ('bad'); INSERT INTO kinds VALUES ('bad') ON CONFLICT DO NOTHING";
        Postgres::exec(db, inserts.to_owned())
    });
    let job = job::<Postgres>(&input(bank.dir.path(), &mixed()), booking(&bank.pool));
    job.dead_letters(letters.for_dead_letters()).run().await.unwrap();
    assert_eq!((bank.letters(), spooled_commits(&bank)), (2, 0));
}

/// The marker's compare-and-set fails with the same error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_division_by_zero_in_the_table_of_letters_is_no_conflict() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "division");
    bank.sql("ALTER TABLE rejects ADD CHECK (1 / (length(content) - 3) <> 9)");
    let source = JsonLinesSource::new(input(bank.dir.path(), &[line(0, 1), line(1, 1), "bad".to_owned()]));
    let job = bank.job_from(source, booking(&bank.pool)).checkpoint_records(1);
    let error = job.run().await.unwrap_err().to_string();
    assert!(error.contains("division by zero"), "{error}");
}

#[tokio::test]
async fn letters_cost_a_commit_no_request() {
    let server = Postgres::start();
    let requests = async |name: &str, second: &str| {
        let bank = Bank::<Postgres>::new(&server, name);
        let lines = Vec::from_iter((0..40).flat_map(|id| [line(id, 1), second.to_owned()]));
        let source = JsonLinesSource::new(input(bank.dir.path(), &lines));
        let sink = SqlSink::batch(&bank.pool, "ledger", |_, _: &[Payment]| Box::pin(async { Ok(()) }));
        REQUESTS.set(0);
        bank.job_from(source, sink).checkpoint_records(2).run().await.unwrap();
        REQUESTS.get()
    };
    let clean = requests("clean", &line(0, 1)).await;
    let lettered = requests("lettered", "bad").await;
    // A slow machine makes the job return its connection between commits, which takes a request.
    assert!(clean > 80 && lettered < clean + 60, "{lettered} requests instead of {clean}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_letters_do_not_shrink_checkpoints() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "slow");
    let lines = (0..6000).map(|id| if id % 100 == 0 { "bad".to_owned() } else { line(id, 1) });
    let path = input(bank.dir.path(), &Vec::from_iter(lines));
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let letters = SqlSink::batch(&Pool::<Postgres>::new(&bank.url()), "rejects", move |_, _: &[DeadLetter]| {
        counted.fetch_add(1, Relaxed);
        Box::pin(async {
            tokio::time::sleep(Duration::from_millis(800)).await;
            Ok(())
        })
    });
    let sink = SqlSink::batch(&bank.pool, "ledger", |_, _: &[Payment]| Box::pin(async { Ok(()) }));
    job::<Postgres>(&path, sink).dead_letters(letters.for_dead_letters()).run().await.unwrap();
    // Checkpoints that counted the wait for the previous one's letters would stay below 100 records.
    assert!(calls.load(Relaxed) <= 12, "{calls:?} commits had letters");
}
