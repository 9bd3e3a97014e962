//! Rejected records, with sinks and sources that offer a job more or less help.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use async_trait::async_trait;
use ratified::{
    Cause, RuntimeError, SinkError,
    job::{Job, JobError, MemorySource, Read, Source},
    sinks::composite::Composite,
};

use crate::support::{
    World,
    plan::{Counts, Plan, reject},
    sink::TestSink,
};

fn hundred() -> MemorySource<u32> {
    MemorySource::new(0..100)
}

/// The world's sink behind one that implements `write_borrowed`.
fn borrowing(world: &World) -> Composite<String> {
    let copy = |record: &String, records: &mut Vec<String>| records.push(record.clone());
    Composite::builder().member("only", world.sink.clone(), copy).build().unwrap()
}

async fn rejecting(call: &'static str, is_bad: fn(u32) -> bool) -> World {
    let world = World::start().await;
    reject(&world, call, SinkError::rejected("unlucky"), is_bad);
    world
}

#[tokio::test]
async fn bisection_finds_every_bad_record_in_few_commits() {
    let edges: fn(u32) -> bool = |number| [0, 1, 24, 25, 99].contains(&number);
    for (call, is_bad, rejected, commits) in
        [("write", edges, 5, 1), ("pre_commit", edges, 5, 1), ("write", |n| n % 5 == 1, 20, 2)]
    {
        let world = rejecting(call, is_bad).await;
        let plan = Plan::new();
        let counts = plan.run(&world, hundred(), world.sink.clone()).await.unwrap();
        plan.assert_visible(&world, 100, is_bad);
        assert_eq!((counts, world.unfinished().await), (Counts { read: 100, rejected, commits }, vec![]), "{call}");
    }
}

#[tokio::test]
async fn each_rejected_input_has_one_letter_with_its_position_and_reason() {
    let world = rejecting("write", |number| number % 20 == 1).await;
    let letters = TestSink::default();
    let texts = Job::named("numbers").source(hundred()).try_map(|number| match number {
        50 => Err(Cause::invalid_record("fifty").into()),
        _ => Ok(number.to_string()),
    });
    let job = world.single_run(texts).dead_letters_with(letters.clone(), |letter| {
        format!("{} before {}: {}", letter.content, letter.position, letter.reason)
    });
    assert_eq!((job.run().await.unwrap().dead_letters, world.sink.visible().len()), (6, 94));
    let letter = |number| format!("{number} before {}: {}", number + 1, if number == 50 { "fifty" } else { "unlucky" });
    assert_eq!(letters.visible(), [1, 21, 41, 50, 61, 81].map(letter));
}

#[tokio::test]
async fn a_sink_with_only_the_required_methods_receives_each_record_at_most_30_times() {
    let regular: fn(u32) -> bool = |number| number % 100 == 50;
    let scattered: fn(u32) -> bool = |number| crc32fast::hash(&number.to_le_bytes()).is_multiple_of(100);
    let late: fn(u32) -> bool = |number| number >= 3500 && number % 12 == 0;
    for (call, is_bad) in [("write", regular), ("pre_commit", scattered), ("write", late)] {
        let world = World::start().await;
        let sent = Arc::new(AtomicUsize::new(0));
        let counter = sent.clone();
        world.sink.validate(call, move |records| {
            counter.fetch_add(records.len(), SeqCst);
            records.iter().any(|record| record.parse().is_ok_and(is_bad)).then(|| SinkError::rejected("unlucky"))
        });
        let plan = Plan::new().with(|plan| plan.batch_records = 512);
        plan.run(&world, MemorySource::new(0..4000), world.sink.clone()).await.unwrap();
        plan.assert_visible(&world, 4000, is_bad);
        assert!(sent.load(SeqCst) <= 30 * 4000, "{call}: {sent:?}");
    }
}

#[tokio::test]
async fn a_record_is_checked_after_all_records_before_it() {
    let world = World::start().await;
    let plan = Plan::new();
    // 60 conflicts with 10, and 70 refers to 20.
    world.sink.validate("pre_commit", |records| {
        let has = |number: &str| records.iter().any(|record| record == number);
        (has("5") || (has("10") && has("60")) || (has("70") && !has("20")))
            .then(|| SinkError::invalid_record("conflict"))
    });
    plan.run(&world, hundred(), world.sink.clone()).await.unwrap();
    plan.assert_visible(&world, 100, |number| [5, 60].contains(&number));
}

#[tokio::test]
async fn a_transform_with_hidden_state_runs_once_per_input_or_the_job_stops() {
    let world = rejecting("write", |number| number == 50).await;
    let distinct = |plan: &Plan| {
        let seen = Mutex::new(BTreeSet::new());
        plan.transform(move |number| {
            Ok(seen.lock().unwrap().insert(number).then(|| number.to_string()).into_iter().collect())
        })
    };
    let plan = Plan::new();
    let error = distinct(&plan).run(&world, hundred(), world.sink.clone()).await.unwrap_err();
    assert!(matches!(error, JobError::ReplayDiverged { first: 1, second: 0, .. }), "{error}");
    assert!(world.sink.visible().is_empty());
    // A full buffer ends the checkpoint instead of dropping outputs.
    let small = distinct(&plan).with(|plan| plan.replay_buffer_bytes = 1);
    assert!(small.run(&world, hundred(), borrowing(&world)).await.unwrap().commits >= 4);
    plan.assert_visible(&world, 100, |number| number == 50);
}

#[tokio::test]
async fn a_full_transaction_is_split_and_no_record_is_blamed() {
    for error in [SinkError::capacity("full"), SinkError::rejected("full")] {
        let world = World::start().await;
        let plan = Plan::new();
        world.sink.validate("pre_commit", move |records| (records.len() > 30).then(|| error.clone()));
        let counts = plan.run(&world, hundred(), world.sink.clone()).await.unwrap();
        plan.assert_visible(&world, 100, |_| false);
        assert!(counts.commits <= 5, "{counts:?}");
    }
}

#[tokio::test]
async fn a_wrong_index_or_a_failure_that_does_not_recur_blames_no_record() {
    let world = World::start().await;
    let plan = Plan::new();
    let error = SinkError::invalid_record("unlucky").at_record(0);
    (0..2).for_each(|_| world.sink.fail("write", error.clone()));
    reject(&world, "write", error, |number| number == 40);
    plan.run(&world, hundred(), world.sink.clone()).await.unwrap();
    plan.assert_visible(&world, 100, |number| number == 40);
}

#[tokio::test]
async fn a_broken_sink_stops_the_job_however_small_the_input() {
    let world = World::start().await;
    let plan = Plan::new();
    for (error, inputs) in [
        (SinkError::unusable("broken"), 3),
        (SinkError::rejected(SinkError::unusable("broken")), 3),
        (SinkError::capacity("broken"), 3),
        (SinkError::rejected("broken"), 1),
        (SinkError::rejected("broken"), 60),
        (SinkError::invalid_record("broken"), 3),
        (std::io::Error::new(std::io::ErrorKind::PermissionDenied, "broken").into(), 3),
        (ratified::spi::at("write", "broken".as_ref())(std::io::ErrorKind::PermissionDenied.into()).into(), 3),
    ] {
        reject(&world, "write", error, |_| true);
        let error = plan.run(&world, MemorySource::new(0..inputs), borrowing(&world)).await.unwrap_err();
        assert!(error.to_string().contains("broken"), "{error}");
    }
    world.sink.validate("write", |_| None);
    plan.run(&world, hundred(), borrowing(&world)).await.unwrap();
    // After the first load, a sink that also rejects an empty batch is still recognized.
    world.sink.validate("write", |_| Some(SinkError::rejected("broken")));
    plan.run(&world, MemorySource::new(0..103), borrowing(&world)).await.unwrap_err();
    plan.assert_visible(&world, 100, |_| false);
}

/// Ignores `seek`, like a source that reads a pipe.
struct Pipe {
    numbers: MemorySource<u32>,
    copies: bool,
}

#[async_trait]
impl Source for Pipe {
    type Record = u32;
    type Position = u64;

    async fn seek(&mut self, _: Option<&u64>) -> Result<(), Cause> {
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u32>, Cause> {
        self.numbers.read(max_records).await
    }

    fn position(&self) -> u64 {
        self.numbers.position()
    }

    fn copy_record(&self, record: &u32) -> Option<u32> {
        self.copies.then_some(*record)
    }
}

#[tokio::test]
async fn a_source_that_cannot_rewind_must_copy_its_records_or_the_job_stops() {
    for by_sink in [true, false] {
        let world = rejecting("write", |number| number == 7).await;
        let plan = Plan::new().with(|plan| plan.checkpoint_records = 25).transform(move |number| match number {
            7 if !by_sink => Err(Cause::invalid_record("unlucky").into()),
            _ => Ok(vec![number.to_string()]),
        });
        let run = |copies| plan.run(&world, Pipe { numbers: hundred(), copies }, borrowing(&world));
        let error = run(false).await.unwrap_err().to_string();
        assert!(error.contains("unlucky") && error.contains("different records"), "{error}");
        run(true).await.unwrap();
        plan.assert_visible(&world, 100, |number| number == 7);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_is_fenced_during_a_search_does_not_take_its_client_back() {
    let world = rejecting("write", |number| number == 7).await;
    let calls = AtomicUsize::new(0);
    let rival = world.job_builder();
    let (opened, successor) = std::sync::mpsc::channel();
    let plan = Plan::new().transform(move |number| {
        if calls.fetch_add(1, SeqCst) == 100 {
            let open = rival.clone().open("numbers".parse().unwrap());
            opened.send(tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(open))).unwrap();
        }
        Ok(vec![number.to_string()])
    });
    let error = plan.run(&world, hundred(), world.sink.clone()).await.unwrap_err();
    assert!(matches!(error, JobError::Runtime(RuntimeError::Fenced { .. })), "{error}");
    assert!(successor.recv().unwrap().unwrap().commit(b"position").await.unwrap().is_some());
}
