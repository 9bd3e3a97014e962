//! Network faults between the runtime and the coordinator: lost, truncated, garbled and duplicated messages.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use crate::support;

use ratified::{CheckpointId, SinkName, Snapshot, TxnState, spi::Slot, testkit::CoordinatorProxy};
use support::{QUICK_FAULTS, World, api_at, checkpoint, client, completed, log_of, name, sink::TestSink};

/// The requests that a job makes, each identified by a part of its request line.
const CALLS: [&str; 8] =
    ["/v1/clients?", "/open ", "PUT ", "/prepare ", "/commit ", "/ack ", "/abort ", "GET /v1/clients/"];

#[tokio::test]
async fn records_are_visible_once_after_any_fault_on_any_call() {
    for fault in QUICK_FAULTS {
        let mut world = World::start().await;
        let proxy = CoordinatorProxy::start(world.addr());
        for (number, target) in CALLS.into_iter().enumerate() {
            world.sink = TestSink::default();
            let name: SinkName = format!("job.{number}").parse().unwrap();
            proxy.inject(target, fault);
            run_with_a_failed_checkpoint(&world, &proxy, &name).await;
            assert_eq!(world.sink.visible(), ["1", "2"], "{fault:?} {target}");
            assert_eq!((world.sink.staged(), world.unfinished().await), (0, vec![]), "{fault:?} {target}");
            assert!(proxy.all_faults_fired(), "{fault:?} {target} was never reached");
        }
    }
}

async fn run_with_a_failed_checkpoint(world: &World, proxy: &CoordinatorProxy, name: &SinkName) {
    let through = || world.builder_at(api_at(proxy.address()));
    let mut runtime = through().first_start(true).open(name.clone(), None, []).await.unwrap();
    runtime.write("1".into()).await.unwrap();
    runtime.pre_commit(checkpoint(1)).await.unwrap();
    runtime.checkpoint_completed(completed(1)).unwrap();
    runtime.write("2".into()).await.unwrap();
    runtime.flush_commits().await.unwrap();
    // Checkpoint 2 does not complete, so the next owner aborts it and the input is read again. That owner also finds a
    // pending id whose transaction never began.
    runtime.pre_commit(checkpoint(2)).await.unwrap();
    drop(runtime);
    let client = name.client(Slot::new(0)).unwrap();
    let never_began = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
    log_of(&world.pending, &client).await.begin(never_began).await.unwrap();
    let mut runtime = through().open(name.clone(), Some(CheckpointId::new(1)), []).await.unwrap();
    assert_eq!(world.sink.visible(), ["1"]);
    assert_eq!(runtime.report().dropped, [(client, never_began)]);
    runtime.write("2".into()).await.unwrap();
    let snapshot = runtime.pre_commit(checkpoint(3)).await.unwrap();
    drop(runtime);
    let runtime = through().open(name.clone(), Some(CheckpointId::new(3)), [snapshot]).await.unwrap();
    runtime.close().await.unwrap();
}

#[tokio::test]
async fn open_resolves_unfinished_transactions_through_a_bad_network() {
    let world = World::start().await;
    let mut runtime = world.first().await;
    for id in 1..=5 {
        runtime.write(format!("{id}")).await.unwrap();
        runtime.pre_commit(checkpoint(id)).await.unwrap();
    }
    drop(runtime);
    let proxy = CoordinatorProxy::start(world.addr());
    for fault in QUICK_FAULTS {
        proxy.inject("/abort ", fault);
        proxy.inject("/ack ", fault);
    }
    let through = world.builder_at(api_at(proxy.address()));
    let runtime = through.open(name(), Some(CheckpointId::new(0)), [Snapshot::default()]).await.unwrap();
    assert_eq!((runtime.report().aborted, world.sink.staged()), (5, 0));
    assert_eq!(world.states(&client(0)).await, [TxnState::Aborted; 5]);
    assert!(proxy.all_faults_fired());
}
