//! A stream's login expires and parks its job. An operator pauses the job, renews the login and resumes it.

use std::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use futures_util::stream;
use ratified::{
    job::{Command, CommandOptions, JobState, Page},
    prelude::*,
};
use tokio::sync::Notify;

const LAST: u64 = 6;
static IS_RENEWED: AtomicBool = AtomicBool::new(false);
static HAS_READ_LAST: Notify = Notify::const_new();

/// Each connection ends after two numbers.
fn feed() -> StreamSource<u64, u64> {
    let source = StreamSource::new(|cursor: Option<u64>| async move {
        if cursor.is_some() && !IS_RENEWED.load(SeqCst) {
            return Err(Cause::new("the login has expired"));
        }
        let numbers = (cursor.unwrap_or(0) + 1..=LAST).take(2);
        Ok(stream::iter(numbers.map(|number| Ok::<_, std::io::Error>(Page::new(vec![number], number)))))
    });
    source.timeout(Duration::from_secs(30)).max_page_bytes(1024).never_reject(|number| *number == LAST)
}

pub async fn run() -> Result<(), BoxError> {
    let job = || {
        Job::named("numbers")
            .source(feed())
            .map(|number| {
                if number == LAST {
                    HAS_READ_LAST.notify_one();
                }
                number
            })
            .sink(FileSink::json("out"))
            .state_in_destination()
            .durable_dir(".")
            .park_on_error(true)
            .standby_timeout(Duration::from_secs(3))
    };
    let running = job();
    let health = running.health();
    let stop = running.stop_handle();
    let operate = async {
        let state = health.wait_for(|state| matches!(state, JobState::Parked(_))).await;
        assert!(matches!(&state, JobState::Parked(error) if error.cause.contains("has expired")), "{state}");
        while !job().execute(Command::Status, CommandOptions::default()).await?.clients[0].is_parked {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        println!("parked");
        job().execute(Command::Pause, CommandOptions::default().reason("new login")).await?;
        println!("{}", health.wait_for(|state| matches!(state, JobState::Paused(_))).await);
        IS_RENEWED.store(true, SeqCst);
        job().execute(Command::Resume, CommandOptions::default()).await?;
        HAS_READ_LAST.notified().await;
        stop.stop();
        Ok(())
    };
    tokio::try_join!(running.run(), operate)?;
    println!("{}", health.state());
    Ok(())
}
