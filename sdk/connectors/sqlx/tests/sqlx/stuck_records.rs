//! A record that keeps failing temporarily is named, and only `skip` passes it.

use std::{io, time::Duration};

use ratified::{
    job::{Command, CommandOptions, RetryPolicy},
    prelude::*,
    spi::RetryDelays,
};

use crate::{
    bank::{Bank, Db, Payment, Sink, book, payments},
    drivers::Postgres,
};

/// The payments 7 and 8 wait for something that never comes.
fn waiting(bank: &Bank<Postgres>) -> Sink<Postgres> {
    SqlSink::batch(&bank.pool, "ledger", |db, batch: &[Payment]| {
        Box::pin(async move {
            for payment in batch {
                book::<Postgres>(db, payment).await?;
                match payment.id {
                    7 => return Err(Cause::temporary("no account yet").into()),
                    8 => return Err(io::Error::new(io::ErrorKind::TimedOut, "no account yet").into()),
                    _ => {}
                }
            }
            Ok(())
        })
    })
}

fn few_restarts() -> RetryPolicy {
    let delay = Duration::from_millis(1);
    RetryPolicy::default().delays(RetryDelays { first: delay, longest: delay }).max_restarts_without_progress(3)
}

async fn is_named_and_skipped(has_disk: bool) {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "stuck");
    let input = bank.dir.path().join("in.jsonl");
    std::fs::write(&input, String::from_iter((0..30).map(|id| format!("{{\"id\":{id},\"cents\":1}}\n")))).unwrap();
    let job = || {
        let job = Job::named("payments").source(JsonLinesSource::<Payment>::new(&input)).sink(waiting(&bank));
        let job = job.dead_letters(SqlSink::dead_letters(&bank.pool, "rejects")).retry_policy(few_restarts());
        if has_disk { job.state_dir(bank.dir.path().join("state")) } else { job.state_in_destination() }
    };
    let problem =
        async || job().execute(Command::Status, CommandOptions::default()).await.unwrap().clients.remove(0).problem;
    for (letters, line) in ["line 8", "line 9"].into_iter().enumerate() {
        let error = job().run().await.unwrap_err().to_string();
        assert!(error.contains(line) && error.contains("no account yet"), "{error}");
        assert_eq!((bank.totals(), bank.letters()), ([7; 3], letters));
        let problem = problem().await.unwrap();
        assert!(problem.contains(line) && problem.contains("`skip`") && !problem.contains("up to"), "{problem}");
        job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
    }
    job().run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters(), problem().await), ([28; 3], 2, None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_record_is_named_and_skipped_with_and_without_a_disk() {
    tokio::join!(Box::pin(is_named_and_skipped(true)), Box::pin(is_named_and_skipped(false)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_record_of_a_channel_is_named() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "stuck");
    let (mut sender, source) = ratified::job::channel::<Payment, i64>(100);
    let job = tokio::spawn(bank.job_from(source, waiting(&bank)).retry_policy(few_restarts()).run());
    sender.resume_after().await.unwrap();
    for payment in payments(0..10) {
        sender.send(900_000 + payment.id, payment).await.unwrap();
    }
    job.await.unwrap().unwrap_err();
    let job = bank.job_from(ratified::job::channel::<Payment, i64>(1).1, waiting(&bank));
    let problem =
        job.execute(Command::Status, CommandOptions::default()).await.unwrap().clients.remove(0).problem.unwrap();
    assert!(problem.contains("900007"), "{problem}");
    assert_eq!(bank.letters(), 0);
}
