//! Runs a `Job`, a `JobSink` in the program's own loop and an `EngineSink` through the network faults of `network.rs`.

use ratified::{
    Barrier, CheckpointId, EngineSinkBuilder,
    prelude::*,
    testkit::{
        MemorySink,
        Operation::{Begin, Commit, Finish, Open, Prepare},
        check_job,
    },
};

use super::*;
use crate::network::inject_all;

async fn assert_all_finished(coordinator: &TestCoordinator) {
    assert_eq!(coordinator.api().txns(&Default::default()).await.unwrap().items, []);
}

#[tokio::test]
async fn a_job_writes_each_record_once() -> Test {
    for (is_direct, has_disk) in [(false, false), (false, true), (true, false), (true, true)] {
        let coordinator = TestCoordinator::start().await;
        let sink = MemorySink::new().direct_commit(is_direct);
        inject_all(&coordinator, &[Open, Begin, Commit, Finish]);
        let job = Job::named("orders").source(MemorySource::new(0..6)).sink(sink.clone()).checkpoint_records(2);
        let job = if has_disk { job.state_dir(coordinator.pending_dir()) } else { job };
        job.coordinator_api(coordinator.api()).run().await?;
        assert_eq!(sink.visible(), [0, 1, 2, 3, 4, 5]);
        assert_all_finished(&coordinator).await;
    }
    Ok(())
}

#[tokio::test]
async fn an_own_loop_writes_each_record_once() -> Test {
    let coordinator = TestCoordinator::start().await;
    let output = MemorySink::new();
    inject_all(&coordinator, &[Open, Begin, Commit, Finish]);
    let mut sink = JobSink::named("orders", output.clone()).coordinator_api(coordinator.api()).open().await?;
    sink.write("a").await?;
    sink.commit_position(&1).await?;
    sink.close().await?;
    assert_eq!(output.visible(), ["a"]);
    assert_all_finished(&coordinator).await;
    Ok(())
}

#[tokio::test]
async fn an_engine_writes_each_record_once_and_waits_for_a_stopped_coordinator() -> Test {
    let coordinator = TestCoordinator::start().await;
    let output = MemorySink::new();
    inject_all(&coordinator, &[Open, Begin, Prepare, Commit, Finish]);
    let builder = EngineSinkBuilder::new(output.clone(), coordinator.api()).first_start(true);
    let mut sink = builder.open("orders".parse()?, None, []).await?;
    for number in 1..=3 {
        sink.write(number).await?;
        sink.pre_commit(Barrier::checkpoint(CheckpointId::new(number))).await?;
        if number == 2 {
            coordinator.stop().await;
        }
        sink.checkpoint_completed(CheckpointId::new(number))?;
        if number == 2 {
            assert_eq!(output.visible(), [1]);
            coordinator.restart().await;
        }
        sink.flush_commits().await?;
    }
    assert_eq!(output.visible(), [1, 2, 3]);
    assert_all_finished(&coordinator).await;
    Ok(())
}

#[tokio::test]
async fn check_job_accepts_a_job_without_a_disk() -> Test {
    let job = |sink| Job::named("orders").source(MemorySource::new(0..3)).sink(sink).state_in_destination();
    assert_eq!(check_job(job).await?.records, [0, 1, 2]);
    Ok(())
}
