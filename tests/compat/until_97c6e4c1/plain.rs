//! The cases without dead letters, as releases up to 97c6e4c1 run them. It replaces `job/plain.rs` in their builds.

use std::{env, fs, thread, time::Duration};

use ratified::{
    Cause, Point, TwoPhaseSink,
    job::{Job, Source},
    pending::FileStore,
};

use crate::{JobSinkBuilder, batch, coordinator, is_first_start, kill_hook, name};

pub(crate) async fn copy<In: Source, S: TwoPhaseSink>(source: In, convert: fn(In::Record) -> S::Record, sink: S) {
    let sink = JobSinkBuilder::new(sink, coordinator())
        .pending(FileStore::new("pending"))
        .owner(name().try_into().unwrap())
        .first_start(is_first_start())
        .on_point(kill_hook(1, [Point::PreCommitted, Point::Decided, Point::Applied]));
    let mut row = 0;
    let transform = move |record: In::Record, out: &mut Vec<S::Record>| {
        wait_for_row_limit(row);
        row += 1;
        out.push(convert(record));
        Ok::<_, Cause>(())
    };
    let job = Job::new(name().parse().unwrap(), source, transform, sink).checkpoint_interval(Duration::from_secs(600));
    job.checkpoint_records(batch() as u64).batch_records(batch()).run().await.unwrap();
}

fn wait_for_row_limit(row: usize) {
    let Some(path) = env::var_os("ROW_LIMIT") else { return };
    loop {
        thread::sleep(Duration::from_millis(20));
        if fs::read_to_string(&path).unwrap().parse().is_ok_and(|limit: usize| row < limit) {
            return;
        }
    }
}
