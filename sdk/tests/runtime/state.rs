//! Stateful transforms: the state always belongs to the committed position.

use std::{
    collections::{HashMap, HashSet},
    fs,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use proptest::{prelude::*, strategy::ValueTree, test_runner::TestRunner};
use ratified::{
    BoxError, SinkError, TwoPhaseSink,
    job::{CustomSource, DeadLetter, Job, JobBuilder, JobError, Pipeline, State, StateDirectory},
    sinks::composite::Composite,
};
use serde::{Deserialize, Serialize};

use crate::support::{
    World, last_error, no_restarts,
    numbers::{Kind, Numbers},
    report_of,
    sink::TestSink,
};

type Counts = HashMap<u64, u64>;
type Steps = Pipeline<CustomSource<Numbers>, String>;
type NumberJob<S> = JobBuilder<CustomSource<Numbers>, S>;

/// Emits the running count of the number's key zero to two times.
fn count(counts: &mut Counts, number: u64, emit: &mut Vec<String>) -> Result<(), BoxError> {
    let count = counts.entry(number % 7).or_default();
    *count += 1;
    emit.extend((0..number % 3).map(|_| format!("{number}:{count}")));
    Ok(())
}

fn inputs(source: Numbers) -> Pipeline<CustomSource<Numbers>, u64, true> {
    Job::named("counts").source(CustomSource::new(source))
}

fn below(end: u64) -> Pipeline<CustomSource<Numbers>, u64, true> {
    inputs(Numbers::below(end, Kind::Rewinds))
}

/// The input of a letter, whose content is that input or one of its outputs.
fn input_of(letter: &DeadLetter) -> String {
    letter.content.trim_start_matches('"').chars().take_while(char::is_ascii_digit).collect()
}

fn outputs_of(number: u64) -> Vec<String> {
    vec![format!("{number}:{}", number / 7 + 1); number as usize % 3]
}

fn expected(end: u64) -> Vec<String> {
    (0..end).flat_map(outputs_of).collect()
}

fn job_into<S: TwoPhaseSink<Record = String>>(world: &World, steps: Steps, sink: S) -> NumberJob<S> {
    let job = steps.sink(sink).coordinator_api(world.api()).sink_options(|options| options.batch_records(8));
    job.retry_policy(no_restarts()).stop_on_signals(false).checkpoint_interval(Duration::MAX)
}

fn job(world: &World, steps: Steps) -> NumberJob<TestSink> {
    job_into(world, steps, world.sink.clone())
}

async fn assert_state_error(job: NumberJob<TestSink>, remedy: &str) {
    let error = last_error(job.run().await.unwrap_err());
    assert!(matches!(&error, JobError::State(cause) if !cause.is_temporary()), "{error}");
    assert!(error.to_string().contains(remedy), "{error}");
}

#[derive(Debug, Clone)]
struct Case {
    kind: Kind,
    bad: Vec<u64>,
    batch: usize,
    checkpoint: u64,
    capacity: usize,
    outage_at: u64,
    is_async: bool,
    is_stateful: bool,
    is_borrowing: bool,
    has_letters: bool,
}

prop_compose! {
    fn cases()(
        kind in prop::sample::select(vec![Kind::Rewinds, Kind::Seeks, Kind::Copies]),
        bad in prop::collection::vec(0..60_u64, 0..4),
        (batch, checkpoint, capacity, outage_at) in (1..20_usize, 8..60_u64, 8..40_usize, 0..60_u64),
        [is_async, is_borrowing, has_letters] in any::<[bool; 3]>(),
        is_stateful in prop::bool::weighted(0.7),
    ) -> Case {
        // If the sink consumes its records, a stateful job stops at a rejected output that has siblings.
        let bad = bad.into_iter().filter(|number| is_borrowing || !is_stateful || number % 3 < 2).collect();
        Case { kind, bad, batch, checkpoint, capacity, outage_at, is_async, is_stateful, is_borrowing, has_letters }
    }
}

/// Restarts the job after its outage, and with a dead-letter sink after a rejection.
async fn run_case(world: &World, mut case: Case, sink: impl TwoPhaseSink<Record = String> + Clone, letters: &TestSink) {
    let mut outage_at = Some(case.outage_at);
    loop {
        let numbers = inputs(Numbers { outage_at, ..Numbers::below(60, case.kind) });
        let numbers = match case.is_async {
            true => numbers.map_async(2, async |number| Ok(number)),
            false => numbers.map(|number| number),
        };
        let steps = match case.is_stateful {
            true => numbers.stateful(State::version(1), count),
            false => numbers.map_async(1, async |number| Ok(outputs_of(number))).flat_map(|outputs| outputs),
        };
        let mut job = job_into(world, steps, sink.clone());
        if case.has_letters {
            job = job.dead_letters_with(letters.clone(), input_of);
        }
        let job = job.batch_records(case.batch).checkpoint_records(case.checkpoint);
        match tokio::spawn(job.run()).await.unwrap().map_err(last_error) {
            Ok(_) => return,
            Err(JobError::Source(cause)) if cause.is_temporary() => outage_at = None,
            Err(JobError::Rejected(rejection)) if !case.has_letters => {
                assert_eq!(world.sink.visible(), expected(rejection.position.parse::<u64>().unwrap() - 1), "{case:?}");
                case.has_letters = true;
            }
            Err(error) => panic!("{error}: {case:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_does_not_depend_on_rejections_partial_commits_or_restarts() {
    let mut runner = TestRunner::deterministic();
    for _ in 0..std::env::var("TEST_SEEDS").map_or(40, |count| count.parse().unwrap()) {
        let world = World::start().await;
        let case = cases().new_tree(&mut runner).unwrap().current();
        let bad = case.bad.iter().copied().flat_map(outputs_of).collect::<Vec<_>>();
        let capacity = case.capacity;
        world.sink.validate(if case.batch.is_multiple_of(3) { "write" } else { "pre_commit" }, move |records| {
            let invalid = records.iter().any(|record| bad.contains(record)).then(|| SinkError::invalid_record("bad"));
            invalid.or_else(|| (records.len() > capacity).then(|| SinkError::capacity("full")))
        });
        let letters = TestSink::default();
        if case.is_borrowing {
            let sink =
                Composite::builder().member("only", world.sink.clone(), |text: &String, to| to.push(text.clone()));
            run_case(&world, case.clone(), sink.build().unwrap(), &letters).await;
        } else {
            run_case(&world, case.clone(), world.sink.clone(), &letters).await;
        }
        let (rejected, accepted): (Vec<u64>, Vec<u64>) = (0..60).partition(|n| case.bad.contains(n) && n % 3 > 0);
        assert_eq!(world.sink.visible(), accepted.into_iter().flat_map(outputs_of).collect::<Vec<_>>(), "{case:?}");
        // A stateful job has a letter for each output, and any other job for each input.
        let letters_of = |n: u64| vec![n.to_string(); if case.is_stateful { outputs_of(n).len() } else { 1 }];
        assert_eq!(letters.visible(), rejected.into_iter().flat_map(letters_of).collect::<Vec<_>>(), "{case:?}");
        assert_eq!(world.sink.staged() + letters.staged(), 0);
    }
}

#[tokio::test]
async fn state_changes_after_the_last_boundary_are_discarded() {
    let world = World::start().await;
    let run = |end| {
        let steps = inputs(Numbers::below(end, Kind::Transactions)).stateful(State::version(1), count);
        job(&world, steps).checkpoint_records(3).run()
    };
    run(27).await.unwrap_err();
    assert_eq!(report_of(run(40).await.unwrap()).resumed_from, Some(20));
    assert_eq!(world.sink.visible(), expected(40));
}

#[tokio::test]
async fn state_is_never_dropped_invented_or_misread_silently() {
    let world = World::start().await;
    let stateless = |end| below(end).flat_map(|_| None);
    let counting = |end, state| below(end).stateful(state, count);
    let total = |end, state: State<u64>| {
        below(end).stateful(state, |total, _, emit| {
            *total += 1;
            emit.push(total.to_string());
            Ok(())
        })
    };
    job(&world, stateless(3)).run().await.unwrap();
    assert_state_error(job(&world, counting(4, State::version(1))), "allow_missing").await;
    // Input 3 has no output, so this commit holds only a position and the state.
    job(&world, counting(4, State::version(1).allow_missing())).run().await.unwrap();
    assert_state_error(job(&world, stateless(6)), "keep the stateful transform").await;
    assert_state_error(job(&world, total(6, State::version(1))), "has another type").await;
    assert_state_error(job(&world, total(6, State::version(2))), "State::migrate(1").await;
    let migrated = State::version(2).migrate(1, |counts: Counts| counts.values().sum());
    job(&world, total(5, migrated)).run().await.unwrap();
    job(&world, total(6, State::version(2))).run().await.unwrap();
    assert_eq!(world.sink.visible(), ["2", "3"]);
}

#[tokio::test]
async fn a_stored_field_that_the_type_lacks_stops_the_job() {
    macro_rules! summing {
        ($end:literal, $(#[$attribute:meta])* $field:ident) => {{
            #[derive(Default, Serialize, Deserialize)]
            struct Totals {
                $(#[$attribute])*
                $field: Option<u64>,
            }
            #[derive(Default, Serialize, Deserialize)]
            struct Outer {
                #[serde(flatten)]
                totals: Totals,
                seen: HashSet<u64>,
            }
            below($end).stateful(State::version(1), |state: &mut Outer, number, emit| {
                state.seen.insert(number);
                *state.totals.$field.get_or_insert(0) += number;
                emit.extend(state.totals.$field.map(|sum| sum.to_string()));
                Ok(())
            })
        }};
    }
    let world = World::start().await;
    job(&world, summing!(3, total)).run().await.unwrap();
    job(&world, summing!(4, total)).run().await.unwrap();
    assert_state_error(job(&world, summing!(5, sum)), "has no field \"total\"").await;
    job(
        &world,
        summing!(
            5,
            #[serde(alias = "total")]
            sum
        ),
    )
    .run()
    .await
    .unwrap();
    assert_eq!(world.sink.visible(), ["0", "1", "3", "6", "10"]);
}

#[tokio::test]
async fn a_migration_may_leave_out_a_stored_field_but_not_misname_one() {
    #[derive(Default, Serialize, Deserialize)]
    struct Stored {
        seen: u64,
        total: u64,
    }
    #[derive(Deserialize)]
    struct Misnamed {
        sum: Option<u64>,
    }
    #[derive(Deserialize)]
    struct Part {
        total: u64,
    }
    let world = World::start().await;
    let new = State::<u64>::version(2);
    let old = below(5).stateful(State::version(1), |state: &mut Stored, number, _| {
        state.seen += 1;
        state.total += number;
        Ok(())
    });
    let printing = |end, state| {
        below(end).stateful(state, |total: &mut u64, _, emit| {
            emit.push(total.to_string());
            Ok(())
        })
    };
    job(&world, old).run().await.unwrap();
    let misnamed = new.clone().migrate(1, |old: Misnamed| old.sum.unwrap_or(0));
    assert_state_error(job(&world, printing(6, misnamed)), "no field \"sum\"").await;
    job(&world, printing(6, new.migrate(1, |old: Part| old.total))).run().await.unwrap();
    assert_eq!(world.sink.visible(), ["10"]);
}

#[tokio::test]
async fn other_tasks_run_while_a_state_is_encoded() {
    static TICKS: AtomicU64 = AtomicU64::new(0);
    #[derive(Default, Deserialize)]
    struct Slow;
    impl Serialize for Slow {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let before = TICKS.load(SeqCst);
            let has_ticked = (0..6000).any(|_| {
                std::thread::sleep(Duration::from_millis(5));
                TICKS.load(SeqCst) > before
            });
            if has_ticked {
                serializer.serialize_unit()
            } else {
                Err(serde::ser::Error::custom("the runtime is blocked"))
            }
        }
    }
    // Stands for the keep-alive task, on this runtime's only thread.
    tokio::spawn(async {
        loop {
            TICKS.fetch_add(1, SeqCst);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let steps = below(3).stateful(State::version(1), |_: &mut Slow, _, _| Ok(()));
    assert_eq!(report_of(job(&World::start().await, steps).run().await.unwrap()).position, 3);
}

#[tokio::test]
async fn large_state_is_limited_verified_and_cleaned_up() {
    let world = World::start().await;
    let dir = world.dir.path().join("new/state");
    let growing = |end, max_bytes| {
        let steps = below(end).stateful(State::version(1).max_bytes(max_bytes), |text: &mut String, _, emit| {
            text.push_str(&"x".repeat(10_000));
            emit.push((text.len() / 10_000).to_string());
            Ok(())
        });
        job(&world, steps).batch_records(1).checkpoint_records(1)
    };
    let stored = |max_bytes| growing(6, max_bytes).state_store(StateDirectory::new(&dir));
    assert_state_error(growing(6, 99_000), "set state_store").await;
    assert_state_error(stored(45_000), "State::max_bytes").await;
    assert_eq!(world.sink.visible().concat(), "1234");

    let files = || fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
    let file = files().into_iter().max().unwrap();
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, [&bytes[..bytes.len() - 1], b"y"].concat()).unwrap();
    assert_state_error(stored(99_000), "checksum").await;
    fs::remove_file(&file).unwrap();
    assert_state_error(stored(99_000), "is not in the state store").await;
    fs::write(&file, bytes).unwrap();
    stored(99_000).run().await.unwrap();
    assert_eq!(world.sink.visible().concat(), "123456");
    growing(40, 999_000).state_store(StateDirectory::new(&dir)).run().await.unwrap();
    assert_eq!(files().len(), 1 + 32, "the current snapshot and its spares");
}

#[tokio::test]
async fn a_state_that_only_the_store_holds_is_restored_for_a_partial_commit() {
    let world = World::start().await;
    let large = || {
        let steps =
            below(30).stateful(State::version(1), |(ballast, counts): &mut (Vec<String>, Counts), number, emit| {
                ballast.resize(50, "x".repeat(100_000));
                count(counts, number, emit)
            });
        job(&world, steps)
            .checkpoint_records(10)
            .batch_records(5)
            .state_store(StateDirectory::new(world.dir.path().join("state")))
    };
    world.sink.reject("pre_commit", "16:3");
    assert!(matches!(large().run().await.map_err(last_error), Err(JobError::Rejected(_))));
    assert_eq!(world.sink.visible(), expected(16));
    large().dead_letters_with(TestSink::default(), input_of).run().await.unwrap();
    let accepted: Vec<_> = expected(30).into_iter().filter(|output| output != "16:3").collect();
    assert_eq!(world.sink.visible(), accepted);
}

fn supervised(kind: Kind) -> Pipeline<CustomSource<Numbers>, u64, true> {
    inputs(Numbers { outage_at: Some(25), max_read: 1, ..Numbers::below(60, kind) })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_reopens_after_an_outage_restores_its_state() {
    for (kind, checkpoint) in [(Kind::Rewinds, 20), (Kind::Copies, 10), (Kind::Transactions, 10)] {
        let world = World::start().await;
        world.sink.fail("pre_commit", SinkError::indeterminate("outage"));
        let job = supervised(kind).map(|number| number).stateful(State::version(1), count).sink(world.sink.clone());
        let summary = job.coordinator_api(world.api()).checkpoint_records(checkpoint).run().await.unwrap();
        assert_eq!((world.sink.visible(), summary.restarts, summary.records_in), (expected(60), 2, 60));
    }
}

#[tokio::test]
async fn a_filter_with_hidden_state_stops_the_job_instead_of_dropping_records_after_an_outage() {
    let world = World::start().await;
    let seen = Mutex::new(HashSet::new());
    let distinct = supervised(Kind::Seeks).filter(move |number| seen.lock().unwrap().insert(*number));
    let job = distinct.flat_map(outputs_of).sink(world.sink.clone()).coordinator_api(world.api());
    let outage = Mutex::new(Some(SinkError::indeterminate("outage")));
    let is_second = |records: &[String]| records.contains(&"11:2".to_owned());
    world.sink.validate("pre_commit", move |records| outage.lock().unwrap().take_if(|_| is_second(records)));
    let error = job.checkpoint_records(10).run().await.unwrap_err();
    assert!(error.to_string().contains("`stateful` step"), "{error}");
    assert_eq!(world.sink.visible(), expected(10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_larger_than_the_buffer_is_committed_in_parts_up_to_a_rejected_record() {
    let world = World::start().await;
    world.sink.reject("write", "50:8");
    let job =
        supervised(Kind::Rewinds).map(|number| number).stateful(State::version(1), count).sink(world.sink.clone());
    let job = job.coordinator_api(world.api()).checkpoint_interval(Duration::MAX);
    let error = job.replay_buffer_bytes(1000).run().await.unwrap_err();
    assert!(error.to_string().contains("too long"), "{error}");
    assert_eq!(world.sink.visible(), expected(50));
    assert!(world.sink.calls().iter().filter(|call| call.starts_with("commit")).count() > 2);
}

#[cfg(feature = "embedded")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_directory_stays_small_after_many_commits_of_a_small_state() {
    use ratified::prelude::*;

    let dir = tempfile::tempdir().unwrap();
    let remember = |last: &mut String, n: u64, emit: &mut Vec<u64>| {
        *last = format!("{n:15000}");
        emit.push(n);
        Ok(())
    };
    let job = Job::named("slow").source(MemorySource::new(0..1200)).stateful(State::version(1), remember);
    let job = job.sink(FileSink::json(dir.path().join("out"))).checkpoint_records(1);
    assert_eq!(job.state_dir(dir.path().join("state")).run().await.unwrap().commits, 1200);
    let usage = std::process::Command::new("du").arg("-sbm").arg(dir.path().join("state")).output().unwrap().stdout;
    let mib: u64 = String::from_utf8(usage).unwrap().split('\t').next().unwrap().parse().unwrap();
    assert!(mib < 16, "{mib} MiB");
}
