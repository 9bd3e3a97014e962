//! `JobSink` in a program's own loop.

use std::{ops::Range, path::Path, time::Duration};

use ratified::{
    JobSinkBuilder, RuntimeError, SinkError,
    job::NamedSink,
    prelude::*,
    testkit::{MemorySink, SinkMethod},
};

use crate::support::{World, checkpoint, completed, name, suggested_id};

type Numbers = MemorySink<u64>;

fn named(output: &Numbers, state: &Path) -> NamedSink<Numbers> {
    JobSink::named("numbers", output.clone()).state_dir(state)
}

/// Writes the numbers below `end`, ten per commit.
async fn copy(sink: &mut JobSink<Numbers>, end: u64) -> Result<(), RuntimeError> {
    for number in sink.committed_position()?.unwrap_or(0)..end {
        sink.write(number).await?;
        if number % 10 == 9 {
            sink.commit_position(&(number + 1)).await?;
        }
    }
    sink.flush_commits().await
}

async fn load(sink: Result<JobSink<Numbers>, RuntimeError>, end: u64) -> Result<(), RuntimeError> {
    let mut sink = sink?;
    copy(&mut sink, end).await?;
    sink.close().await
}

fn numbers(range: Range<u64>) -> Vec<u64> {
    range.collect()
}

#[tokio::test]
async fn a_named_sink_registers_itself_and_resumes_from_a_typed_position() {
    let state = tempfile::tempdir().unwrap();
    let output = Numbers::new().direct_commit(true);
    for end in [20, 20, 50] {
        load(named(&output, state.path()).open().await, end).await.unwrap();
    }
    assert_eq!(output.visible(), numbers(0..50));
    let sink = named(&output, state.path()).open().await.unwrap();
    assert!(matches!(sink.committed_position::<String>(), Err(RuntimeError::Undecodable { .. })));

    let unconfigured = JobSink::named("numbers", output).open().await.err().unwrap();
    assert!(unconfigured.to_string().contains("state_dir") && !unconfigured.is_temporary(), "{unconfigured}");
}

#[tokio::test]
async fn reopening_after_a_temporary_error_continues_from_the_last_commit() {
    for method in [SinkMethod::Write, SinkMethod::PreCommit, SinkMethod::Decide] {
        let state = tempfile::tempdir().unwrap();
        let output = Numbers::new().direct_commit(true);
        let mut sink = named(&output, state.path()).open().await.unwrap();
        copy(&mut sink, 10).await.unwrap();
        output.fail_next(method, SinkError::indeterminate("connection reset"));
        let error = copy(&mut sink, 30).await.unwrap_err();
        assert!(error.is_temporary(), "{error}");
        sink.reopen().await.unwrap();
        load(Ok(sink), 30).await.unwrap();
        assert_eq!(output.visible(), numbers(0..30), "{method}");
    }
}

#[tokio::test]
async fn a_fenced_sink_cannot_take_its_client_back_by_reopening() {
    let world = World::start().await;
    let output = Numbers::new();
    let open = || JobSink::named("numbers", output.clone()).coordinator_api(world.api()).open();
    let mut first = open().await.unwrap();
    let second = open().await;
    let error = first.reopen().await.unwrap_err();
    assert!(matches!(error, RuntimeError::Fenced { .. }) && !error.is_temporary(), "{error}");
    assert!(first.write(0).await.is_err());
    load(second, 10).await.unwrap();
    assert_eq!(output.visible(), numbers(0..10));
}

#[tokio::test]
async fn a_lost_coordinator_continues_from_the_destination() {
    for is_direct in [false, true] {
        let output = Numbers::new().direct_commit(is_direct);
        let builder = |world: &World| JobSinkBuilder::new(output.clone(), world.api()).direct_commit(is_direct);
        let client = || "numbers".parse().unwrap();
        let lost = World::start().await;
        load(builder(&lost).first_start(true).open(client()).await, 30).await.unwrap();

        let world = World::start().await;
        let error = builder(&world).first_start(true).open(client()).await.err().unwrap();
        assert!(error.to_string().contains("open_from_destination"), "{error}");
        load(builder(&world).open_from_destination(client()).await, 50).await.unwrap();
        load(builder(&world).open(client()).await, 60).await.unwrap();
        assert_eq!(output.visible(), numbers(0..60));
    }
}

#[tokio::test]
async fn a_sink_that_reopens_after_a_takeover_with_a_copied_state_directory_is_fenced() {
    let state = tempfile::tempdir().unwrap();
    let copied = tempfile::tempdir().unwrap();
    let output = Numbers::new().direct_commit(true);
    let open = |owner: &str, state: &Path| {
        let owner = owner.to_owned().try_into().unwrap();
        named(&output, state).sink_options(move |sink| sink.owner(owner)).open()
    };
    load(open("first", state.path()).await, 10).await.unwrap();
    crate::support::copy_dir(state.path(), copied.path());
    let mut first = open("first", state.path()).await.unwrap();
    load(open("second", copied.path()).await, 30).await.unwrap();
    let error = first.reopen().await.unwrap_err();
    assert!(matches!(&error, RuntimeError::Fenced { owner: Some(owner), .. } if owner == "second"), "{error}");
    assert_eq!(output.visible(), numbers(0..30));
}

#[tokio::test]
async fn a_running_copy_is_not_taken_over_from_the_destination() {
    let dir = tempfile::tempdir().unwrap();
    let output = Numbers::new();
    let mut first = named(&output, &dir.path().join("first")).open().await.unwrap();
    copy(&mut first, 10).await.unwrap();
    let second = named(&output, &dir.path().join("second")).open_from_destination().await;
    assert!(second.err().unwrap().to_string().contains("is running and writes there"));
    load(Ok(first), 20).await.unwrap();
    assert_eq!(output.visible(), numbers(0..20));
}

#[tokio::test]
async fn a_restored_destination_is_filled_again_or_its_loss_is_accepted() {
    for accepts_loss in [false, true] {
        let state = tempfile::tempdir().unwrap();
        let output = Numbers::new();
        load(named(&output, state.path()).open().await, 10).await.unwrap();
        let backup = output.with_contents(|contents| contents.clone());
        load(named(&output, state.path()).open().await, 30).await.unwrap();
        let lost = output.with_contents(|contents| std::mem::replace(contents, backup).committed.pop().unwrap().0.1);

        let error = named(&output, state.path()).open().await.err().unwrap().to_string();
        assert!([&lost.to_string(), "open_from_destination"].iter().all(|part| error.contains(part)), "{error}");
        let sink = named(&output, state.path());
        let sink = match accepts_loss {
            true => sink.sink_options(move |options| options.accept_loss_through(suggested_id(&error))).open().await,
            false => sink.open_from_destination().await,
        };
        load(sink, 40).await.unwrap();
        load(named(&output, state.path()).open().await, 50).await.unwrap();
        assert_eq!(output.visible(), [numbers(0..10), numbers(if accepts_loss { 30 } else { 10 }..50)].concat());
    }
}

#[tokio::test]
async fn close_returns_the_failure_of_a_commit() {
    let world = World::start().await;
    let mut job = world.job_builder().first_start(true).open("job".parse().unwrap()).await.unwrap();
    world.sink.fail("commit", SinkError::unusable("duplicate key"));
    job.write("a".to_owned()).await.unwrap();
    job.commit(b"1").await.unwrap();
    assert!(job.close().await.unwrap_err().to_string().contains("duplicate key"));

    let mut engine = world.first().await;
    world.sink.fail("commit", SinkError::unusable("duplicate key"));
    engine.write("b".to_owned()).await.unwrap();
    engine.pre_commit(checkpoint(1)).await.unwrap();
    engine.checkpoint_completed(completed(1)).unwrap();
    assert!(engine.close().await.unwrap_err().to_string().contains("duplicate key"));
}

#[tokio::test]
async fn close_reports_a_commit_that_outlasts_its_deadline() {
    let world = World::start().await;
    let builder = || world.job_builder().first_start(true).close_deadline(Duration::from_millis(50));
    let mut sink = builder().open("job".parse().unwrap()).await.unwrap();
    world.sink.close_gate();
    sink.write("a".to_owned()).await.unwrap();
    sink.commit(b"1").await.unwrap();
    let error = sink.close().await.unwrap_err();
    assert!(matches!(error, RuntimeError::CloseIncomplete { unfinished: 1, .. }) && error.is_temporary(), "{error}");
    world.sink.open_gate();
    builder().open("job".parse().unwrap()).await.unwrap();
    assert_eq!(world.sink.visible(), ["a"]);
}

#[tokio::test]
async fn an_engines_client_has_no_position_for_a_loop() {
    let world = World::start().await;
    let mut engine = world.first().await;
    engine.write("a".to_owned()).await.unwrap();
    engine.pre_commit(checkpoint(1)).await.unwrap();
    engine.checkpoint_completed(completed(1)).unwrap();
    engine.close().await.unwrap();
    let error = world.job_builder().open(format!("{}.0", name()).parse().unwrap()).await.err().unwrap();
    assert!(error.to_string().contains("carries no source position"), "{error}");
}
