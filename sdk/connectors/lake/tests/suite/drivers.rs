//! The sink in a job, in a `Composite`, and under an engine that rescales.

use std::io::Write as _;

use ratified_coordinator::{Config, Coordinator};
use ratified_files::JsonLinesSource;
use ratified_lake::LakeSink;
use ratified_runtime::{
    Barrier, CheckpointId, CoordinatorApi, EngineSinkBuilder, FileStore, Snapshot, SnapshotElement, Worker,
    composite::Composite,
    job::{Job, MemorySource},
};

use super::{Fixture, Lake, Row, row};

/// Two members and the dead letters share the table. The second member rejects two inputs, which must then reach
/// neither member.
pub(crate) async fn composite_job_with_dead_letters(lake: &Lake<impl Fixture>) {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = Coordinator::start(Config::local(dir.path().join("coordinator"))).await.unwrap();
    for end in [10, 20] {
        let copy = |id| row(if id % 10 == 3 { u64::MAX } else { 100 + id });
        let sink = Composite::builder()
            .member("rows", lake.sink().partition_by(["label"]), |id: &u64, rows: &mut Vec<Row>| rows.push(row(*id)))
            .member("copies", lake.sink().name("copies"), move |id: &u64, rows: &mut Vec<Row>| rows.push(copy(*id)));
        let pending = FileStore::new(dir.path().join("pending"));
        let job = Job::named("job")
            .source(MemorySource::new(0..end))
            .sink(sink.build().unwrap())
            // The content of a sample letter is no number.
            .dead_letters_with(lake.sink().name("letters"), |letter| row(200 + letter.content.parse().unwrap_or(0)))
            .coordinator_api(CoordinatorApi::new(&coordinator.base_url()).unwrap())
            .sink_options(|options| options.pending(pending))
            .stop_on_signals(false);
        job.batch_records(5).checkpoint_records(5).run().await.unwrap();
    }
    let expected: Vec<_> = (0..20).chain(100..120).filter(|id| id % 10 != 3).chain([203, 213]).collect();
    assert_eq!(lake.ids(), expected);
    assert!(lake.files("/staged/").await.is_empty());
    coordinator.shutdown().await.unwrap();
}

/// Each run stores a checkpoint, prepares another that never completes, and crashes before committing either.
pub(crate) async fn rescaled_engine(lake: &Lake<impl Fixture>) {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = Coordinator::start(Config::local(dir.path())).await.unwrap();
    let mut restored = None;
    let mut state = Vec::<SnapshotElement>::new();
    let mut written = 0;
    for (run, parallelism) in [(1, 2), (2, 3), (3, 1), (4, 2)] {
        let mut workers = Vec::new();
        for index in 0..parallelism {
            let share = state.iter().skip(index as usize).step_by(parallelism as usize).cloned();
            let worker = EngineSinkBuilder::new(lake.sink(), CoordinatorApi::new(&coordinator.base_url()).unwrap())
                .worker(Worker::new(index, parallelism).unwrap())
                .first_start(restored.is_none())
                .open("engine".parse().unwrap(), restored, vec![Snapshot::from_elements(share)]);
            workers.push(worker.await.unwrap());
        }
        assert_eq!(lake.ids(), (0..written).collect::<Vec<_>>());
        let stored = CheckpointId::new(2 * run);
        let abandoned = CheckpointId::new(2 * run + 1);
        restored = Some(stored);
        state = Vec::new();
        for worker in &mut workers {
            worker.write(row(written)).await.unwrap();
            written += 1;
            state.extend(worker.pre_commit(Barrier::checkpoint(stored)).await.unwrap().into_elements());
            worker.write(row(999)).await.unwrap();
            let _ = worker.pre_commit(Barrier::checkpoint(abandoned)).await.unwrap();
        }
        if run == 4 {
            workers.iter_mut().for_each(|worker| worker.checkpoint_completed(stored).unwrap());
            for worker in &mut workers {
                worker.flush_commits().await.unwrap();
            }
        }
    }
    assert_eq!(lake.ids(), (0..8).collect::<Vec<_>>());
    coordinator.shutdown().await.unwrap();
}

/// The new copy must fail before it takes over.
pub(crate) async fn copy_with_another_record_type<X: Fixture>(lake: &Lake<X>) {
    #[derive(serde::Serialize)]
    struct Wider {
        id: u64,
        region: &'static str,
    }
    let mut input = tempfile::NamedTempFile::new().unwrap();
    let path = input.path().to_owned();
    let directory = std::env::temp_dir();
    let ids = |follows| Job::named("job").source(JsonLinesSource::<u64>::new(&path).follow(follows));
    let (sender, mut commits) = tokio::sync::watch::channel(0);
    let healthy =
        ids(true).map(row).sink(lake.sink()).checkpoint_records(1).state_in_destination().durable_dir(&directory);
    let healthy = healthy.on_progress(move |progress| sender.send_modify(|commits| *commits = progress.commits));
    let deploy = async {
        input.write_all(b"1\n").unwrap();
        commits.wait_for(|count| *count == 1).await.unwrap();
        let wider = ids(false)
            .map(|id| Wider { id, region: "north" })
            .pure()
            .sink(LakeSink::<X::Format, _>::records(lake.table()));
        let error = Box::pin(wider.state_in_destination().durable_dir(&directory).run()).await.unwrap_err().to_string();
        assert!(error.contains("region"), "{error}");
        input.write_all(b"2\n").unwrap();
        commits.wait_for(|count| *count == 2).await.unwrap();
    };
    let stop = healthy.stop_handle();
    let (ended, ()) = tokio::join!(Box::pin(healthy.run()), async {
        deploy.await;
        stop.stop();
    });
    assert_eq!((ended.unwrap().records_out, lake.ids()), (2, vec![1, 2]));
}
