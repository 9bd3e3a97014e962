//! The cases without dead letters. They continue what earlier releases wrote with `Job::new`.

use std::{fmt::Debug, time::Duration};

use ratified::{
    TwoPhaseSink,
    job::{CustomSource, Job, Source},
    pending::FileStore,
};

use crate::{JobSinkBuilder, batch, coordinator, is_first_start, kill_hook, name, paths::Point};

pub(crate) async fn copy<In: Source<Record: Debug>, S: TwoPhaseSink>(
    source: In,
    convert: fn(In::Record) -> S::Record,
    sink: S,
) {
    let job = Job::named(name()).source(CustomSource::new(source)).map(convert).sink(sink);
    let job = job.coordinator_api(coordinator()).sink_options(options).checkpoint_interval(Duration::from_secs(600));
    job.checkpoint_records(batch() as u64).batch_records(batch()).run().await.unwrap();
}

fn options(sink: JobSinkBuilder<()>) -> JobSinkBuilder<()> {
    sink.pending(FileStore::new("pending"))
        .owner(name().try_into().unwrap())
        .first_start(is_first_start())
        .on_point(kill_hook(1, [Point::PreCommitted, Point::Decided, Point::Applied]))
}
