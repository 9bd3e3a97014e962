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
    BoxError, JobSinkBuilder, SinkError, TwoPhaseSink,
    job::{CustomSource, Job, JobError, Pipeline, State, StateDirectory, Step},
    sinks::composite::Composite,
};
use serde::{Deserialize, Serialize};

use crate::support::{
    World,
    numbers::{Kind, Numbers},
    sink::TestSink,
};

type Counts = HashMap<u64, u64>;
type NumberJob<S> = Job<Numbers, Step<u64, String>, S>;

/// Emits the running count of the number's key zero to two times.
fn count(counts: &mut Counts, number: u64, emit: &mut Vec<String>) -> Result<(), BoxError> {
    let count = counts.entry(number % 7).or_default();
    *count += 1;
    emit.extend((0..number % 3).map(|_| format!("{number}:{count}")));
    Ok(())
}

fn counting(state: State<Counts>) -> Step<u64, String> {
    Step::stateful(state, count)
}

fn outputs_of(number: u64) -> Vec<String> {
    vec![format!("{number}:{}", number / 7 + 1); number as usize % 3]
}

fn expected(end: u64) -> Vec<String> {
    (0..end).flat_map(outputs_of).collect()
}

fn job_into<S: TwoPhaseSink<Record = String>>(
    world: &World,
    source: Numbers,
    step: Step<u64, String>,
    sink: S,
) -> NumberJob<S> {
    let sink = JobSinkBuilder::new(sink, world.api()).first_start(true).batch_records(8);
    Job::from_step("counts".parse().unwrap(), source, step, sink).checkpoint_interval(Duration::MAX)
}

fn job(world: &World, end: u64, step: Step<u64, String>) -> NumberJob<TestSink> {
    job_into(world, Numbers::below(end, Kind::Rewinds), step, world.sink.clone())
}

async fn assert_state_error(job: NumberJob<TestSink>, remedy: &str) {
    let error = job.run().await.unwrap_err();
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
    is_pipelined: bool,
    is_async: bool,
    is_stateful: bool,
    is_borrowing: bool,
    has_handler: bool,
}

prop_compose! {
    fn cases()(
        kind in prop::sample::select(vec![Kind::Rewinds, Kind::Seeks, Kind::Copies]),
        bad in prop::collection::vec(0..60_u64, 0..4),
        (batch, checkpoint, capacity, outage_at) in (1..20_usize, 8..60_u64, 8..40_usize, 0..60_u64),
        [is_pipelined, is_async, is_borrowing, has_handler] in any::<[bool; 4]>(),
        is_stateful in prop::bool::weighted(0.7),
    ) -> Case {
        let is_pipelined = is_pipelined || !is_stateful;
        Case { kind, bad, batch, checkpoint, capacity, outage_at, is_pipelined, is_async, is_stateful, is_borrowing, has_handler }
    }
}

/// Restarts the job after its outage, and with a handler after a rejection.
async fn run_case(world: &World, mut case: Case, sink: impl TwoPhaseSink<Record = String> + Clone) {
    let mut outage_at = Some(case.outage_at);
    loop {
        let step = match case.is_stateful {
            true => counting(State::version(1)),
            false => Step::concurrent(1, async |number| Ok(outputs_of(number))),
        };
        let step = if case.is_async { Step::concurrent(2, async |number| Ok([number])).then(step) } else { step };
        let mut job = job_into(world, Numbers { outage_at, ..Numbers::below(60, case.kind) }, step, sink.clone());
        if case.has_handler {
            job = job.on_rejected(|number, _, emit| {
                emit.push(format!("dead {number}"));
                Ok(())
            });
        }
        let job = job.batch_records(case.batch).checkpoint_records(case.checkpoint).pipelined(case.is_pipelined);
        match tokio::spawn(job.run()).await.unwrap() {
            Ok(_) => return,
            Err(JobError::Source(cause)) if cause.is_temporary() => outage_at = None,
            Err(JobError::Rejected(rejection)) if !case.has_handler => {
                assert_eq!(world.sink.visible(), expected(rejection.position.parse::<u64>().unwrap() - 1), "{case:?}");
                case.has_handler = true;
            }
            Err(error) => panic!("{error}: {case:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_does_not_depend_on_rejections_partial_commits_or_restarts() {
    let mut runner = TestRunner::deterministic();
    for _ in 0..std::env::var("TEST_SEEDS").map_or(40, |count| count.parse().unwrap()) {
        let (world, case) = (World::start().await, cases().new_tree(&mut runner).unwrap().current());
        let (bad, capacity) = (case.bad.iter().copied().flat_map(outputs_of).collect::<Vec<_>>(), case.capacity);
        world.sink.validate(if case.batch % 3 == 0 { "write" } else { "pre_commit" }, move |records| {
            let invalid = records.iter().any(|record| bad.contains(record)).then(|| SinkError::invalid_record("bad"));
            invalid.or_else(|| (records.len() > capacity).then(|| SinkError::capacity("full")))
        });
        if case.is_borrowing {
            let sink =
                Composite::builder().member("only", world.sink.clone(), |text: &String, to| to.push(text.clone()));
            run_case(&world, case.clone(), sink.build().unwrap()).await;
        } else {
            run_case(&world, case.clone(), world.sink.clone()).await;
        }
        let model = |n| if case.bad.contains(&n) && n % 3 > 0 { vec![format!("dead {n}")] } else { outputs_of(n) };
        assert_eq!(world.sink.visible(), (0..60).flat_map(model).collect::<Vec<_>>(), "{case:?}");
        assert_eq!(world.sink.staged(), 0);
    }
}

#[tokio::test]
async fn state_changes_after_the_last_boundary_are_discarded() {
    let world = World::start().await;
    let run = |end| {
        let job =
            job_into(&world, Numbers::below(end, Kind::Transactions), counting(State::version(1)), world.sink.clone());
        job.checkpoint_records(3).pipelined(true).run()
    };
    run(27).await.unwrap_err();
    assert_eq!(run(40).await.unwrap().resumed_from, Some(20));
    assert_eq!(world.sink.visible(), expected(40));
}

#[tokio::test]
async fn state_is_never_dropped_invented_or_misread_silently() {
    let world = World::start().await;
    let stateless = || Step::new(|_, _| Ok(()));
    let total = |state: State<u64>| {
        Step::stateful(state, |total, _, emit| {
            *total += 1;
            emit.push(total.to_string());
            Ok(())
        })
    };
    job(&world, 3, stateless()).run().await.unwrap();
    assert_state_error(job(&world, 4, counting(State::version(1))), "allow_missing").await;
    // Input 3 has no output, so this commit holds only a position and the state.
    job(&world, 4, counting(State::version(1).allow_missing())).run().await.unwrap();
    assert_state_error(job(&world, 6, stateless()), "keep the stateful transform").await;
    assert_state_error(job(&world, 6, total(State::version(1))), "has another type").await;
    assert_state_error(job(&world, 6, total(State::version(2))), "State::migrate(1").await;
    let migrated = State::version(2).migrate(1, |counts: Counts| counts.values().sum());
    job(&world, 5, total(migrated)).run().await.unwrap();
    job(&world, 6, total(State::version(2))).run().await.unwrap();
    assert_eq!(world.sink.visible(), ["2", "3"]);
}

#[tokio::test]
async fn a_stored_field_that_the_type_lacks_stops_the_job() {
    macro_rules! summing {
        ($(#[$attribute:meta])* $field:ident) => {{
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
            Step::stateful(State::version(1), |state: &mut Outer, number, emit| {
                state.seen.insert(number);
                *state.totals.$field.get_or_insert(0) += number;
                emit.extend(state.totals.$field.map(|sum| sum.to_string()));
                Ok(())
            })
        }};
    }
    let world = World::start().await;
    job(&world, 3, summing!(total)).run().await.unwrap();
    job(&world, 4, summing!(total)).run().await.unwrap();
    assert_state_error(job(&world, 5, summing!(sum)), "has no field \"total\"").await;
    job(
        &world,
        5,
        summing!(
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
    let (world, new) = (World::start().await, State::<u64>::version(2));
    let old = Step::stateful(State::version(1), |state: &mut Stored, number, _| {
        (state.seen, state.total) = (state.seen + 1, state.total + number);
        Ok(())
    });
    let printing = |state| {
        Step::stateful(state, |total: &mut u64, _, emit| {
            emit.push(total.to_string());
            Ok(())
        })
    };
    job(&world, 5, old).run().await.unwrap();
    let misnamed = new.clone().migrate(1, |old: Misnamed| old.sum.unwrap_or(0));
    assert_state_error(job(&world, 6, printing(misnamed)), "no field \"sum\"").await;
    job(&world, 6, printing(new.migrate(1, |old: Part| old.total))).run().await.unwrap();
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
    let step = Step::stateful(State::version(1), |_: &mut Slow, _, _| Ok(()));
    assert_eq!(job(&World::start().await, 3, step).run().await.unwrap().position, 3);
}

#[tokio::test]
async fn large_state_is_limited_verified_and_cleaned_up() {
    let world = World::start().await;
    let dir = world.dir.path().join("new/state");
    let growing = |end, max_bytes| {
        let step = Step::stateful(State::version(1).max_bytes(max_bytes), |text: &mut String, _, emit| {
            text.push_str(&"x".repeat(10_000));
            emit.push((text.len() / 10_000).to_string());
            Ok(())
        });
        job(&world, end, step).batch_records(1).checkpoint_records(1)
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
    assert_eq!((world.sink.visible().concat().as_str(), files().len()), ("123456", 1));
}

#[tokio::test]
async fn a_state_that_only_the_store_holds_is_restored_for_a_partial_commit() {
    let world = World::start().await;
    let large = || {
        let step = Step::stateful(State::version(1), |(ballast, counts): &mut (Vec<String>, Counts), number, emit| {
            ballast.resize(50, "x".repeat(100_000));
            count(counts, number, emit)
        });
        job(&world, 30, step)
            .checkpoint_records(10)
            .batch_records(5)
            .state_store(StateDirectory::new(world.dir.path().join("state")))
    };
    world.sink.reject("pre_commit", "17:3");
    assert!(matches!(large().run().await, Err(JobError::Rejected(_))));
    assert_eq!(world.sink.visible(), expected(17));
    large().on_rejected(|_, _, _| Ok(())).run().await.unwrap();
    let accepted: Vec<_> = expected(30).into_iter().filter(|output| output != "17:3").collect();
    assert_eq!(world.sink.visible(), accepted);
}

fn supervised(kind: Kind) -> Pipeline<CustomSource<Numbers>, u64, true> {
    Job::named("counts").source(CustomSource::new(Numbers {
        outage_at: Some(25),
        max_read: 1,
        ..Numbers::below(60, kind)
    }))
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
    let (world, seen) = (World::start().await, Mutex::new(HashSet::new()));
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
