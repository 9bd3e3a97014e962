//! A job keeps the cursor row of the program that it replaces.

use ratified::{
    job::{Command, CommandOptions, Page, PagedPosition, SeekTarget},
    prelude::*,
};
use ratified_sqlx::{CursorMove, spi::CursorFuture};

use crate::bank::{Bank, Db, Payment, booking, payments};

on_every_driver!(cursor_row: a_job_without_a_disk, a_job_with_a_disk, an_own_loop,
    a_rollback_in_the_function_loses_nothing);

const ROW: &str = "CREATE TABLE progress (value bigint); INSERT INTO progress VALUES (0)";

fn compare_and_set<DB: Db>(db: &mut DB::Connection, previous: Option<i64>, next: i64) -> CursorFuture<'_> {
    Box::pin(async move {
        let is_same =
            DB::number(db, "SELECT value FROM progress FOR UPDATE".to_owned()).await? == previous.unwrap_or(0);
        if is_same {
            DB::exec(db, format!("UPDATE progress SET value = {next}")).await?;
        }
        Ok(is_same)
    })
}

async fn a_job_without_a_disk<DB: Db>(bank: Bank<DB>) {
    switch_back_and_forth(bank, false).await;
}

async fn a_job_with_a_disk<DB: Db>(bank: Bank<DB>) {
    switch_back_and_forth(bank, true).await;
}

/// The job filters out the payments from 10 to 19.
async fn switch_back_and_forth<DB: Db>(bank: Bank<DB>, has_disk: bool) {
    bank.sql(ROW);
    let job = |end: i64| {
        let source = PagedSource::new(move |cursor: Option<i64>| async move {
            Ok(Page::new(payments(cursor.unwrap_or(0)..end), end))
        });
        let sink = booking(&bank.pool).cursor_row(|db, moved: &CursorMove<PagedPosition<i64>>| {
            let previous = moved.previous.as_ref().and_then(PagedPosition::cursor);
            compare_and_set::<DB>(db, previous.copied(), *moved.next.cursor().unwrap())
        });
        let job = Job::named("payments").source(source).filter(|payment| !(10..20).contains(&payment.id)).sink(sink);
        let job = job.dead_letters(SqlSink::dead_letters(&bank.pool, "rejects"));
        if has_disk { job.state_dir(bank.dir.path()) } else { job.state_in_destination() }
    };
    for end in [10, 20] {
        job(end).run().await.unwrap();
        assert_eq!((bank.sql("SELECT value FROM progress"), bank.totals()), (end.to_string(), [10; 3]));
    }

    // After a rollback, the old program has handled five more.
    bank.sql("UPDATE progress SET value = 25");
    for end in [25, 30] {
        let error = job(end).run().await.unwrap_err().to_string();
        assert!(error.contains("give its value to `seek --to`"), "{error}");
        assert_eq!(bank.totals(), [10; 3]);
    }
    job(30).execute(Command::Seek(SeekTarget::At("cursor:25".to_owned())), CommandOptions::default()).await.unwrap();
    job(30).run().await.unwrap();
    assert_eq!((bank.sql("SELECT value FROM progress").as_str(), bank.totals()), ("30", [15; 3]));
}

async fn an_own_loop<DB: Db>(bank: Bank<DB>) {
    bank.sql(&format!("{ROW}; UPDATE progress SET value = 7"));
    let sink = || {
        booking(&bank.pool)
            .cursor_row(|db, moved: &CursorMove<i64>| compare_and_set::<DB>(db, moved.previous, moved.next))
    };
    let mut own = JobSink::named("loop", sink()).state_in_destination().open().await.unwrap();
    own.commit_position(&7_i64).await.unwrap();
    own.write(Payment { id: 7, cents: 1 }).await.unwrap();
    own.commit_position(&8_i64).await.unwrap();
    own.close().await.unwrap();
    assert_eq!((bank.sql("SELECT value FROM progress").as_str(), bank.totals()), ("8", [1; 3]));

    let staged = ratified::TwoPhaseSink::writer(&sink().write_ahead()).await;
    assert!(staged.err().unwrap().to_string().contains("must commit directly"));
}

async fn a_rollback_in_the_function_loses_nothing<DB: Db>(bank: Bank<DB>) {
    let sink = booking(&bank.pool).cursor_row(|db, _: &CursorMove<i64>| {
        Box::pin(async move { DB::exec(db, "ROLLBACK".to_owned()).await.map(|()| true) })
    });
    let mut own = JobSink::named("loop", sink).state_in_destination().open().await.unwrap();
    own.write(Payment { id: 0, cents: 1 }).await.unwrap();
    let error = own.commit_position(&1_i64).await.unwrap_err();
    assert!(error.to_string().contains("ended its transaction"), "{error}");
}
