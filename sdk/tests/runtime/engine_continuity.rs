//! Guarantees 9 and 10 for an engine whose workers finish each other's transactions.

use std::{fs, path::Path};

use ratified::{
    EngineSink, EngineSinkBuilder, RuntimeError, SinkCommitter, Snapshot, TwoPhaseSink, TxnId, sinks::file::FileSink,
    spi::MemoryContents, testkit::MemorySink,
};

use crate::support::{World, checkpoint, client, completed, name, suggested_id, worker};

type Numbers = MemorySink<u64>;

fn builder<S: TwoPhaseSink>(world: &World, sink: S) -> EngineSinkBuilder<S> {
    EngineSinkBuilder::new(sink, world.api()).first_start(true)
}

/// Writes the checkpoint's number, and prepares it.
async fn prepare<S: TwoPhaseSink<Record = u64>>(sink: &mut EngineSink<S>, id: u64) -> Result<Snapshot, RuntimeError> {
    sink.write(id).await?;
    sink.pre_commit(checkpoint(id)).await
}

async fn commit<S: TwoPhaseSink<Record = u64>>(sink: &mut EngineSink<S>, id: u64) -> Result<Snapshot, RuntimeError> {
    let snapshot = prepare(sink, id).await?;
    sink.checkpoint_completed(completed(id))?;
    sink.flush_commits().await.map(|()| snapshot)
}

fn back_up(output: &Numbers) -> MemoryContents<u64> {
    output.with_contents(|contents| contents.clone())
}

/// Returns the last commit that is lost.
fn restore(output: &Numbers, backup: MemoryContents<u64>) -> TxnId {
    output.with_contents(|contents| std::mem::replace(contents, backup).committed.pop().unwrap().0.1)
}

#[tokio::test]
async fn a_restored_destination_stops_a_running_engine_and_its_restarts_until_the_loss_is_accepted() {
    let world = World::start().await;
    let output = Numbers::new();
    let mut sink = builder(&world, output.clone()).open(name(), None, []).await.unwrap();
    commit(&mut sink, 1).await.unwrap();
    let backup = back_up(&output);
    let snapshot = commit(&mut sink, 2).await.unwrap();
    let lost = restore(&output, backup);
    let error = commit(&mut sink, 3).await.unwrap_err().to_string();
    assert!(error.contains(&lost.to_string()) && error.contains("accept_loss_through"), "{error}");
    drop(sink);

    let reopen = |builder: EngineSinkBuilder<Numbers>| builder.open(name(), Some(completed(2)), [snapshot.clone()]);
    let error = reopen(builder(&world, output.clone())).await.err().unwrap().to_string();
    assert!(error.contains(&lost.to_string()), "{error}");
    let mut sink = reopen(builder(&world, output.clone()).accept_loss_of(lost)).await.unwrap();
    let snapshot = commit(&mut sink, 3).await.unwrap();
    sink.close().await.unwrap();
    builder(&world, output.clone()).open(name(), Some(completed(3)), [snapshot]).await.unwrap();
    assert_eq!(output.visible(), [1, 3]);
}

#[tokio::test]
async fn another_worker_does_not_publish_a_transaction_onto_a_gap() {
    let world = World::start().await;
    let output = Numbers::new();
    let mut sink = builder(&world, output.clone()).open(name(), None, []).await.unwrap();
    prepare(&mut sink, 1).await.unwrap();
    prepare(&mut sink, 2).await.unwrap();
    let backup = back_up(&output);
    sink.checkpoint_completed(completed(1)).unwrap();
    sink.flush_commits().await.unwrap();
    let snapshot = sink.pre_commit(checkpoint(3)).await.unwrap();
    drop(sink);
    restore(&output, backup);

    let other = builder(&world, output.clone()).worker(worker(1, 2)).open(name(), Some(completed(3)), [snapshot]).await;
    assert!(other.err().unwrap().to_string().contains("is missing from"));
    assert!(output.visible().is_empty());
}

#[tokio::test]
async fn workers_finish_a_client_in_any_order_and_its_owner_notices_their_loss() {
    for is_restored in [false, true] {
        let world = World::start().await;
        let output = Numbers::new();
        let mut sink = builder(&world, output.clone()).open(name(), None, []).await.unwrap();
        commit(&mut sink, 1).await.unwrap();
        prepare(&mut sink, 2).await.unwrap();
        let elements = prepare(&mut sink, 3).await.unwrap().into_elements();
        drop(sink);

        let open = |index, share: Option<usize>| {
            let share = share.map(|at| Snapshot::from_elements([elements[at].clone()]));
            builder(&world, output.clone()).worker(worker(index, 3)).open(name(), Some(completed(3)), share)
        };
        let mut owner = open(0, None).await.unwrap();
        let backup = back_up(&output);
        open(1, Some(1)).await.unwrap();
        open(2, Some(0)).await.unwrap();
        if is_restored {
            restore(&output, backup);
        }
        assert_eq!(commit(&mut owner, 4).await.is_err(), is_restored);
        assert_eq!(output.visible(), if is_restored { vec![1] } else { vec![1, 3, 2, 4] });
    }
}

#[tokio::test]
async fn one_suggested_id_accepts_the_losses_of_all_workers_but_no_later_one() {
    let world = World::start().await;
    let output = Numbers::new();
    let empty = back_up(&output);
    let mut sinks = Vec::new();
    for index in 0..2 {
        let open = builder(&world, output.clone()).worker(worker(index, 2));
        sinks.push(open.open(name(), Some(completed(0)), []).await.unwrap());
    }
    let mut stored = Vec::new();
    for mut sink in sinks {
        commit(&mut sink, 1).await.unwrap();
        prepare(&mut sink, 2).await.unwrap();
        stored.push(prepare(&mut sink, 3).await.unwrap());
    }
    restore(&output, empty.clone());

    let error = builder(&world, output.clone()).open(name(), Some(completed(3)), stored.clone()).await.err().unwrap();
    let accepting = builder(&world, output.clone()).accept_loss_through(suggested_id(&error.to_string()));
    let mut sink = accepting.clone().open(name(), Some(completed(3)), stored).await.unwrap();
    let snapshot = commit(&mut sink, 4).await.unwrap();
    assert_eq!(output.visible(), [4]);
    restore(&output, empty);
    let error = accepting.open(name(), Some(completed(4)), [snapshot]).await.err().unwrap();
    assert!(error.to_string().contains("is missing from"), "{error}");
}

#[tokio::test]
async fn a_rewind_needs_the_output_up_to_its_checkpoint_and_ends_the_earlier_history() {
    let world = World::start().await;
    let output = Numbers::new();
    let mut sink = builder(&world, output.clone()).open(name(), None, []).await.unwrap();
    let mut snapshots = vec![Snapshot::default()];
    let mut backups = vec![back_up(&output)];
    for id in 1..=5 {
        snapshots.push(commit(&mut sink, id).await.unwrap());
        backups.push(back_up(&output));
    }
    sink.close().await.unwrap();
    let open = |builder: EngineSinkBuilder<Numbers>, id: u64| {
        builder.open(name(), Some(completed(id)), [snapshots[id as usize].clone()])
    };
    let rewind = |id| open(builder(&world, output.clone()).accept_rewind_to(completed(id)), id);
    for (kept, restored) in [(0, 2), (1, 2), (0, 5), (4, 5)] {
        output.with_contents(|contents| *contents = backups[kept].clone());
        let error = rewind(restored).await.err().unwrap().to_string();
        assert!(error.contains("is missing from"), "{kept} {restored}: {error}");
    }

    output.with_contents(|contents| *contents = backups[2].clone());
    let mut sink = rewind(2).await.unwrap();
    let snapshot = commit(&mut sink, 3).await.unwrap();
    sink.close().await.unwrap();
    assert!(matches!(open(builder(&world, output.clone()), 5).await, Err(RuntimeError::OtherHistory { .. })));
    builder(&world, output.clone()).open(name(), Some(completed(3)), [snapshot]).await.unwrap();
    assert_eq!(output.visible(), [1, 2, 3]);
}

#[tokio::test]
async fn a_rewind_accepts_a_destination_that_was_saved_before_its_last_commit_was_marked_done() {
    let world = World::start().await;
    let output = Numbers::new();
    let mut sink = builder(&world, output.clone()).open(name(), None, []).await.unwrap();
    let snapshot = commit(&mut sink, 1).await.unwrap();
    let backup = back_up(&output);
    commit(&mut sink, 2).await.unwrap();
    sink.close().await.unwrap();
    restore(&output, backup);
    let claims = output.committer().await.unwrap().claims(&client(0)).remove(0);
    claims.store().delete(&format!("done_{}", snapshot.elements()[0].txn_id())).await.unwrap();

    let rewinding = builder(&world, output.clone()).accept_rewind_to(completed(1));
    let mut sink = rewinding.open(name(), Some(completed(1)), [snapshot]).await.unwrap();
    commit(&mut sink, 2).await.unwrap();
    assert_eq!(output.visible(), [1, 2]);
}

#[tokio::test]
async fn the_checkpoint_of_another_sink_name_is_rejected() {
    let world = World::start().await;
    let mut sink = builder(&world, Numbers::new()).open(name(), None, []).await.unwrap();
    let snapshot = commit(&mut sink, 1).await.unwrap();
    let renamed =
        builder(&world, Numbers::new()).open("renamed".parse().unwrap(), Some(completed(1)), [snapshot]).await;
    assert!(matches!(renamed, Err(RuntimeError::OtherHistory { .. })));
}

fn published_files(dir: &Path) -> Vec<std::path::PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "jsonl")).collect()
}

#[tokio::test]
async fn consumed_files_neither_stop_a_restart_nor_hide_the_engine_from_a_second_copy() {
    let world = World::start().await;
    let dir = world.dir.path().join("out");
    let files = || FileSink::<u64>::json_lines(&dir, "numbers".parse().unwrap()).build().unwrap();
    let mut sink = builder(&world, files()).open(name(), None, []).await.unwrap();
    let snapshot = commit(&mut sink, 1).await.unwrap();
    sink.close().await.unwrap();
    published_files(&dir).iter().for_each(|file| fs::remove_file(file).unwrap());

    let elsewhere = World::start().await;
    assert!(matches!(builder(&elsewhere, files()).open(name(), None, []).await, Err(RuntimeError::SinkAhead { .. })));
    let mut sink = builder(&world, files()).open(name(), Some(completed(1)), [snapshot]).await.unwrap();
    commit(&mut sink, 2).await.unwrap();
    let texts: Vec<_> = published_files(&dir).iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    assert_eq!(texts, ["2\n"]);
}
