//! Two owners of one client: the newer one wins, and the older one gets a `Fenced` error that names both.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use crate::support;

use ratified::{
    CheckpointId, EngineSink, Epoch, RuntimeError, SinkError, Snapshot, TxnState,
    pending::FileStore,
    protocol::{Generation, ShortText, TimeoutMs},
    testkit::{CoordinatorProxy, NetworkFault},
};
use ratified_protocol::{Incarnation, OpenRequest};
use support::{World, api_at, checkpoint, client, completed, name, sink::TestSink};

fn text(text: &str) -> ShortText {
    ShortText::try_from(text.to_owned()).unwrap()
}

async fn old_and_new(world: &World) -> (EngineSink<TestSink>, EngineSink<TestSink>) {
    let old = world.builder().first_start(true).owner(text("old:1")).open(name(), None, []).await.unwrap();
    let new = world.builder().owner(text("new:2")).open(name(), Some(CheckpointId::new(0)), []).await.unwrap();
    (old, new)
}

async fn write_and_commit(runtime: &mut EngineSink<TestSink>, record: &str, id: u64) {
    runtime.write(record.into()).await.unwrap();
    runtime.pre_commit(checkpoint(id)).await.unwrap();
    runtime.checkpoint_completed(completed(id)).unwrap();
    runtime.flush_commits().await.unwrap();
}

fn assert_names_both_owners(error: &RuntimeError) {
    assert!(matches!(error, RuntimeError::Fenced { .. }), "{error}");
    assert_eq!(
        error.to_string(),
        "job.sink.0 was opened by a newer owner (new:2, epoch 2); stop this instance (old:1)"
    );
}

#[tokio::test]
async fn an_old_owner_that_begins_gets_an_error_naming_both_owners() {
    let world = World::start().await;
    let (mut old, mut new) = old_and_new(&world).await;
    assert_names_both_owners(&old.write("stale".into()).await.unwrap_err());
    assert_names_both_owners(&old.pre_commit(checkpoint(1)).await.unwrap_err());
    write_and_commit(&mut new, "1", 1).await;
    assert_eq!(world.sink.visible(), ["1"]);
}

/// The staged data is missing because the newer owner removed it. The error must name the fencing, not blame the sink.
#[tokio::test]
async fn an_old_owner_whose_staged_data_is_gone_gets_an_error_naming_both_owners() {
    let world = World::start().await;
    let mut old = world.builder().first_start(true).owner(text("old:1")).open(name(), None, []).await.unwrap();
    old.write("stale".into()).await.unwrap();
    let _new = world.builder().owner(text("new:2")).open(name(), Some(CheckpointId::new(0)), []).await.unwrap();
    world.sink.fail("pre_commit", SinkError::rejected("no such file"));
    assert_names_both_owners(&old.pre_commit(checkpoint(1)).await.unwrap_err());
}

#[tokio::test]
async fn an_old_owner_that_prepares_gets_an_error_naming_both_owners() {
    let world = World::start().await;
    let mut old = world.builder().first_start(true).owner(text("old:1")).open(name(), None, []).await.unwrap();
    old.write("stale".into()).await.unwrap();
    let mut new = world.builder().owner(text("new:2")).open(name(), Some(CheckpointId::new(0)), []).await.unwrap();
    assert_names_both_owners(&old.pre_commit(checkpoint(1)).await.unwrap_err());
    assert!(matches!(old.close().await, Err(RuntimeError::Unflushed { records: 1 })));
    write_and_commit(&mut new, "1", 1).await;
    assert_eq!(world.sink.visible(), ["1"]);
    assert_eq!(world.states(&client(0)).await, [TxnState::Aborted, TxnState::Committed]);
}

/// The first request prepares the transaction, so the new owner aborts it with an ordinary request.
#[tokio::test]
async fn an_old_owner_that_retries_a_prepare_gets_an_error_naming_both_owners() {
    let world = World::start().await;
    let proxy = CoordinatorProxy::start(world.addr());
    proxy.inject("/prepare ", NetworkFault::LoseResponse);
    let mut retry = proxy.hold("/prepare ");
    let builder = world.builder_at(api_at(proxy.address())).first_start(true).owner(text("old:1"));
    let mut old = builder.open(name(), None, []).await.unwrap();
    old.write("stale".into()).await.unwrap();
    let (prepared, mut new) = tokio::join!(old.pre_commit(checkpoint(1)), async {
        retry.arrived().await;
        assert_eq!(world.states(&client(0)).await, [TxnState::Prepared]);
        let new = world.builder().owner(text("new:2")).open(name(), Some(CheckpointId::new(0)), []).await.unwrap();
        retry.release().await;
        new
    });
    assert_names_both_owners(&prepared.unwrap_err());
    write_and_commit(&mut new, "1", 1).await;
    assert_eq!(world.sink.visible(), ["1"]);
}

#[tokio::test]
async fn the_new_owner_is_named_among_more_clients_than_a_page_lists() {
    let world = World::start().await;
    for number in 0..50 {
        let open = OpenRequest {
            incarnation: Incarnation::new(uuid::Uuid::new_v4()),
            owner: None,
            create: true,
            generation: None,
            if_epoch: None,
        };
        world.api().open(&format!("a.{number}").parse().unwrap(), &open).await.unwrap();
    }
    let mut old = world.builder().first_start(true).owner(text("old:1")).open(name(), None, []).await.unwrap();
    old.write("stale".into()).await.unwrap();
    let new = world.builder().owner(text("new:2")).open(name(), Some(CheckpointId::new(0)), []).await;
    assert_names_both_owners(&old.pre_commit(checkpoint(1)).await.unwrap_err());
    drop(new.unwrap());
}

#[tokio::test]
async fn an_old_owner_that_closes_leaves_the_new_ones_transactions_alone() {
    let world = World::start().await;
    let (old, mut new) = old_and_new(&world).await;
    new.write("1".into()).await.unwrap();
    old.close().await.unwrap();
    new.pre_commit(checkpoint(1)).await.unwrap();
    new.checkpoint_completed(completed(1)).unwrap();
    new.flush_commits().await.unwrap();
    assert_eq!(world.sink.visible(), ["1"]);
}

#[tokio::test]
async fn a_completed_checkpoint_of_an_old_owner_is_still_committed() {
    let world = World::start().await;
    let mut old = world.first().await;
    old.write("1".into()).await.unwrap();
    let snapshot = old.pre_commit(checkpoint(1)).await.unwrap();
    // Another worker of the new attempt has the transaction in its snapshots. The notification reaches the old owner
    // late.
    let new = world.builder().worker(support::worker(0, 2)).open(name(), Some(CheckpointId::new(1)), []).await.unwrap();
    assert_eq!(new.report().left_alone, [(client(0), snapshot.elements()[0].txn_id())]);
    old.checkpoint_completed(completed(1)).unwrap();
    old.flush_commits().await.unwrap();
    assert_eq!(world.sink.visible(), ["1"]);
}

#[tokio::test]
async fn exactly_one_of_two_concurrent_opens_can_commit() {
    let world = World::start().await;
    drop(world.first().await);
    let restore = || world.builder().open(name(), Some(CheckpointId::new(0)), []);
    let (a, b) = tokio::join!(restore(), restore());
    let mut winners = 0;
    for opened in [a, b] {
        // The fenced owner gets its error either from `open` or from its first write.
        let written = async {
            let mut runtime = opened?;
            runtime.write("1".into()).await?;
            Ok::<_, RuntimeError>(runtime)
        };
        match written.await {
            Ok(mut runtime) => {
                runtime.pre_commit(checkpoint(1)).await.unwrap();
                runtime.checkpoint_completed(completed(1)).unwrap();
                runtime.flush_commits().await.unwrap();
                winners += 1;
            }
            Err(error) => assert!(matches!(error, RuntimeError::Fenced { .. }), "{error}"),
        }
    }
    assert_eq!((winners, world.sink.visible()), (1, vec!["1".to_owned()]));
}

#[tokio::test]
async fn an_old_attempt_in_the_same_process_is_fenced_too() {
    let world = World::start().await;
    let files = FileStore::new(world.dir.path().join("pending"));
    let opened = world.builder().pending(files.clone()).first_start(true).open(name(), None, []).await;
    let mut old = opened.unwrap();
    old.write("stale".into()).await.unwrap();
    let new = world.builder().pending(files).open(name(), Some(CheckpointId::new(0)), []).await;
    let mut new = new.unwrap();
    let fenced = old.pre_commit(checkpoint(1)).await.unwrap_err();
    assert!(matches!(fenced, RuntimeError::Fenced { .. }), "{fenced}");
    write_and_commit(&mut new, "1", 1).await;
    assert_eq!(world.sink.visible(), ["1"]);
}

#[tokio::test]
async fn a_late_duplicate_of_an_old_open_does_not_disturb_the_new_owner() {
    let world = World::start().await;
    let late = OpenRequest {
        incarnation: Incarnation::new(uuid::Uuid::new_v4()),
        owner: None,
        create: true,
        generation: None,
        if_epoch: None,
    };
    world.api().open(&client(0), &late).await.unwrap();
    let mut new = world.restore(0, Snapshot::default()).await.unwrap();
    new.write("1".into()).await.unwrap();
    let rejected = world.api().open(&client(0), &late).await.unwrap_err();
    assert_eq!(rejected.code(), Some(ratified::protocol::Code::Fenced));
    new.pre_commit(checkpoint(1)).await.unwrap();
    new.checkpoint_completed(completed(1)).unwrap();
    new.flush_commits().await.unwrap();
    assert_eq!(world.sink.visible(), ["1"]);
}

#[tokio::test]
async fn a_keep_alive_finds_out_that_the_owner_changed() {
    let world = World::start().await;
    let timeout = TimeoutMs::try_from(1500).unwrap();
    let builder = world.builder().first_start(true).owner(text("old:1")).transaction_timeout(timeout);
    let mut old = builder.batch_records(usize::MAX).open(name(), None, []).await.unwrap();
    old.write("stale".into()).await.unwrap();
    let new = world.builder().owner(text("new:2")).open(name(), Some(CheckpointId::new(0)), []).await.unwrap();
    // Buffered records cause no request, so only the keep-alive can detect the new owner.
    let mut fenced = None;
    for _ in 0..20_000 {
        fenced = old.write("stale".into()).await.err();
        if fenced.is_some() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    assert_names_both_owners(&fenced.unwrap());
    drop(new);
}

#[tokio::test]
async fn keep_alives_hold_a_transaction_open_far_beyond_its_timeout() {
    let world = World::start().await;
    let timeout = TimeoutMs::try_from(1500).unwrap();
    let builder = world.builder().first_start(true).transaction_timeout(timeout);
    let mut runtime = builder.open(name(), None, []).await.unwrap();
    runtime.write("1".into()).await.unwrap();
    let id = world.sink.ids(&client(0))[0];
    // Each renewal moves the deadline further away.
    let mut renewals = 0;
    let mut last = u64::MAX;
    while renewals < 5 {
        let left = world.api().get(&client(0), id, None).await.unwrap().deadline_in_ms.unwrap();
        renewals += u32::from(left > last);
        last = left;
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    runtime.pre_commit(checkpoint(1)).await.unwrap();
    runtime.checkpoint_completed(completed(1)).unwrap();
    runtime.flush_commits().await.unwrap();
    assert_eq!(world.sink.visible(), ["1"]);
}

/// A lost keep-alive is retried immediately. The timeout is only three periods, so waiting a period each time would
/// exceed it.
#[tokio::test]
async fn a_transaction_stays_open_after_three_lost_keep_alives_in_a_row() {
    let world = World::start().await;
    let proxy = CoordinatorProxy::start(world.addr());
    proxy.inject_times("/keep-alive ", NetworkFault::LoseRequest, 3);
    let builder = world.builder_at(api_at(proxy.address())).first_start(true);
    let builder = builder.transaction_timeout(TimeoutMs::try_from(3000).unwrap());
    let mut runtime = builder.open(name(), None, []).await.unwrap();
    runtime.write("1".into()).await.unwrap();
    until_renewed(&world).await;
    assert!(proxy.all_faults_fired());
}

/// Waits until a keep-alive has extended the deadline of the open transaction.
async fn until_renewed(world: &World) {
    let id = world.sink.ids(&client(0))[0];
    let mut last = u64::MAX;
    loop {
        let txn = world.api().get(&client(0), id, None).await.unwrap();
        assert_eq!(txn.state, TxnState::Open);
        let left = txn.deadline_in_ms.unwrap();
        if left > last {
            break;
        }
        last = left;
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

/// A request that hangs uses one of the timeout's three periods. Waiting another period would use up the rest.
#[tokio::test]
async fn a_keep_alive_without_a_response_for_one_period_is_retried_immediately() {
    let world = World::start().await;
    let proxy = CoordinatorProxy::start(world.addr());
    proxy.inject("/keep-alive ", NetworkFault::Silence);
    let builder = world.builder_at(api_at(proxy.address())).first_start(true);
    let mut runtime =
        builder.transaction_timeout(TimeoutMs::try_from(3000).unwrap()).open(name(), None, []).await.unwrap();
    runtime.write("1".into()).await.unwrap();
    until_renewed(&world).await;
    assert!(proxy.all_faults_fired());
}

#[tokio::test]
async fn a_superseded_attempt_that_opens_late_is_rejected_and_changes_nothing() {
    let world = World::start().await;
    let open = |attempt| {
        let builder = world.builder().first_start(true).generation(Generation::new(attempt));
        builder.open(name(), Some(CheckpointId::new(0)), [])
    };
    let mut new = open(2).await.unwrap();
    new.write("1".into()).await.unwrap();
    new.pre_commit(checkpoint(1)).await.unwrap();
    let late = open(1).await.map(|_| ()).unwrap_err();
    assert!(matches!(late, RuntimeError::Fenced { .. }), "{late}");
    new.checkpoint_completed(completed(1)).unwrap();
    new.flush_commits().await.unwrap();
    assert_eq!(world.sink.visible(), ["1"]);
}

#[tokio::test]
async fn epochs_of_one_client_only_grow() {
    let world = World::start().await;
    drop(world.first().await);
    for expected in 2..5 {
        drop(world.restore(0, Snapshot::default()).await.unwrap());
        let items = world.api().clients(&Default::default()).await.unwrap().items;
        assert_eq!(items[0].epoch, Epoch::new(expected));
    }
}
