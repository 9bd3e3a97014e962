//! Errors of transforms: retries, rejections and positions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use ratified::{
    Cause,
    job::{JobError, Pipeline, Summary, channel},
    prelude::*,
};

use crate::support::{
    World,
    numbers::{Kind, Numbers},
    sink::TestSink,
};

const KINDS: [Kind; 3] = [Kind::Rewinds, Kind::Seeks, Kind::Copies];

/// Counts the calls for each number. The first calls for every seventh fail.
#[derive(Clone, Default)]
struct Flaky(Arc<Mutex<BTreeMap<u64, u64>>>);

impl Flaky {
    fn failures(number: u64) -> u64 {
        if number % 7 == 3 { 1 + number % 3 } else { 0 }
    }

    fn call(&self, number: u64) -> Result<u64, Cause> {
        let mut calls = self.0.lock().unwrap();
        let count = calls.entry(number).or_default();
        *count += 1;
        if *count <= Self::failures(number) { Err(Cause::temporary("503")) } else { Ok(number) }
    }

    fn assert_only_failed_calls_were_repeated(&self) {
        self.0
            .lock()
            .unwrap()
            .iter()
            .for_each(|(number, calls)| assert_eq!(*calls, Self::failures(*number) + 1, "{number}"));
    }
}

fn numbers(end: u64, kind: Kind) -> Pipeline<CustomSource<Numbers>, u64, true> {
    Job::named("steps").source(CustomSource::new(Numbers::below(end, kind)))
}

/// Returns the outputs and the dead letters.
async fn run<
    J: ratified::job::JobSource,
    V: ToString + Send + 'static,
    const IS_SOURCE: bool,
    E: Into<BoxError> + 'static,
>(
    steps: Pipeline<J, V, IS_SOURCE, E>,
) -> Result<(Summary, Vec<String>, Vec<String>), RunError> {
    let world = World::start().await;
    let letters = TestSink::default();
    let job = steps.map(|value| value.to_string()).sink(world.sink.clone()).coordinator_api(world.api());
    let job = job.dead_letters_with(letters.clone(), |letter| format!("{}: {}", letter.content, letter.cause()));
    let summary = job.retry_policy(RetryPolicy::default().max_restarts_without_progress(1)).run().await?;
    Ok((summary, world.sink.visible(), letters.visible()))
}

fn texts(numbers: impl Iterator<Item = u64>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_call_that_failed_temporarily_is_retried_in_every_stateless_step() {
    for kind in KINDS {
        let [parse, map, call] = [(); 3].map(|()| Flaky::default());
        let in_parse = parse.clone();
        let in_map = map.clone();
        let in_call = call.clone();
        for steps in [
            numbers(100, kind).parse(move |number| Ok(in_parse.call(*number)?)),
            numbers(100, kind).try_map(move |number| Ok(in_map.call(number)?)),
            numbers(100, kind)
                .map(|number| number)
                .map_async(8, move |number| std::future::ready(in_call.call(number).map_err(Into::into))),
        ] {
            let (summary, outputs, letters) = run(steps).await.unwrap();
            assert_eq!((summary.restarts, outputs, letters), (0, texts(0..100), vec![]), "{kind:?}");
        }
        [parse, map, call].iter().for_each(Flaky::assert_only_failed_calls_were_repeated);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_before_and_after_a_stateful_step_keep_its_order_and_state() {
    for kind in KINDS {
        let before = Flaky::default();
        let after = Flaky::default();
        let steps = numbers(60, kind)
            .parse(|number| if *number == 5 { Err("five".into()) } else { Ok(*number) })
            .map_async(4, move |number| std::future::ready(before.call(number).map_err(Into::into)))
            .stateful(State::version(1), |seen: &mut std::collections::HashSet<u64>, number, emit| {
                seen.insert(number);
                emit.push(seen.len() as u64);
                Ok(())
            })
            .map_async(4, move |count| std::future::ready(after.call(count).map_err(Into::into)));
        let (summary, outputs, letters) = run(steps).await.unwrap();
        assert_eq!((outputs, letters), (texts(1..60), vec!["5: five".to_owned()]), "{kind:?}");
        assert_eq!(summary.restarts, 1, "only the first retry lacks a snapshot");
    }
}

#[tokio::test]
async fn a_stateful_step_that_often_fails_temporarily_still_makes_progress() {
    let world = World::start().await;
    let calls = AtomicU64::new(0);
    let steps = numbers(100, Kind::Rewinds).stateful(State::version(1), move |seen: &mut u64, _, emit| {
        *seen += 1;
        emit.push(seen.to_string());
        if calls.fetch_add(1, SeqCst) % 30 == 29 { Err(Cause::temporary("503").into()) } else { Ok(()) }
    });
    let job = steps.sink(world.sink.clone()).coordinator_api(world.api());
    job.retry_policy(RetryPolicy::default().max_restarts_without_progress(2)).run().await.unwrap();
    assert_eq!(world.sink.visible(), texts(1..101));
}

#[tokio::test]
async fn the_outputs_of_one_input_come_from_one_run_of_the_earlier_steps() {
    let runs = AtomicU64::new(0);
    let flaky = Flaky::default();
    let steps = numbers(20, Kind::Seeks)
        .flat_map(move |number| [0, 1].map(|part| (2 * number + part, runs.fetch_add(1, SeqCst) / 2)))
        .try_map(move |(part, run)| Ok(flaky.call(part).map(|_| run)?));
    let (_, runs, _) = run(steps).await.unwrap();
    assert!(runs.len() == 40 && runs.chunks(2).all(|pair| pair[0] == pair[1]), "{runs:?}");
}

#[tokio::test]
async fn a_retry_stops_the_job_if_an_earlier_step_hides_state() {
    let seen = Mutex::new(BTreeSet::new());
    let flaky = Flaky::default();
    let distinct = numbers(20, Kind::Seeks).filter(move |number| seen.lock().unwrap().insert(*number));
    let error = run(distinct.try_map(move |number| Ok(flaky.call(number)?))).await.unwrap_err();
    assert!(error.to_string().contains("`stateful` step"), "{error}");
}

#[tokio::test]
async fn a_lasting_outage_costs_few_calls_and_ends_at_the_restart_limit() {
    let calls = Arc::new(AtomicU64::new(0));
    let counter = calls.clone();
    let steps = numbers(2000, Kind::Seeks).try_map(move |number| match number {
        0..1100 => Ok(number),
        _ => {
            counter.fetch_add(1, SeqCst);
            Err(Cause::temporary("503").into())
        }
    });
    let error = run(steps).await.unwrap_err();
    assert!(matches!(error.job_error(), Some(JobError::RestartsExhausted { restarts: 1, .. })), "{error}");
    assert!(
        error.to_string().contains("503 (input: the record that ends at 1101)\n") && calls.load(SeqCst) < 300,
        "{error} after {calls:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_step_can_reject_its_input_with_all_outputs_that_have_not_reached_the_state() {
    fn check(part: u64, bad: u64) -> Result<u64, Cause> {
        if part == bad { Err(Cause::invalid_record(format!("part {part}"))) } else { Ok(part) }
    }
    for kind in KINDS {
        let steps = numbers(10, kind)
            .flat_map(|number| [2 * number, 2 * number + 1])
            .try_filter(|part| Ok(check(*part, 3).map(|_| true)?))
            .map_async(2, |part| async move { Ok(check(part, 8)?) })
            .stateful(State::version(1), |(): &mut (), part, emit| {
                emit.push(part);
                check(part, 19).map(drop).map_err(Into::into)
            });
        let (summary, outputs, letters) = run(steps).await.unwrap();
        // Part 18 has reached the state, so its output stays.
        assert_eq!(outputs, texts((0..19).filter(|part| ![1, 4].contains(&(part / 2)))), "{kind:?}");
        assert_eq!((letters.join(", ").as_str(), summary.dead_letters), ("1: part 3, 4: part 8, 9: part 19", 3));
    }
}

#[tokio::test]
async fn steps_accept_anyhow_errors_and_keep_their_kind() {
    let flaky = Flaky::default();
    let validate = |number: u64| -> anyhow::Result<u64> {
        anyhow::ensure!(number < 99, Cause::invalid_record("too large"));
        Ok(number)
    };
    let steps = numbers(100, Kind::Rewinds)
        .errors::<anyhow::Error>()
        .try_map(validate)
        .try_map(move |number| Ok(flaky.call(number)?));
    let (summary, outputs, letters) = run(steps).await.unwrap();
    assert_eq!(
        (summary.restarts, outputs, letters),
        (0, texts(0..99), vec!["99: invalid record: too large".to_owned()])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_names_its_input() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in.txt");
    std::fs::write(&path, texts(1..4000).join("\n") + "\n").unwrap();
    let lines = Job::named("lines")
        .source(LineSource::new(&path))
        .filter(|line| line.len() > 2)
        .flat_map(|line| [line.clone(), line]);
    let fail = |line: String| async move { if line == "2500" { Err("404".into()) } else { Ok(line) } };
    let error = run(lines.map_async(32, fail)).await.unwrap_err().to_string();
    assert!(
        error.starts_with("the transform failed: 404 (input: ") && error.contains("in.txt line 2500); "),
        "{error}"
    );

    let (mut sender, source) = channel::<u64, u64>(10);
    let job = run(Job::named("channel").source(source).try_map(|number| Ok(u8::try_from(number)?)));
    let (result, _) = tokio::join!(job, sender.send(41, 300));
    let error = result.unwrap_err().to_string();
    assert!(error.contains("(input: position 41)"), "{error}");
}

#[tokio::test]
async fn a_rejection_without_a_dead_letter_sink_names_the_input_and_the_remedy() {
    let world = World::start().await;
    let reject = |number| if number == 4 { Err(Cause::invalid_record("four").into()) } else { Ok(String::new()) };
    for steps in [numbers(9, Kind::Seeks).try_map(reject), numbers(9, Kind::Seeks).parse(move |number| reject(*number))]
    {
        let job = steps.sink(world.sink.clone()).coordinator_api(world.api()).checkpoint_interval(Duration::MAX);
        let error = job.run().await.unwrap_err().to_string();
        assert!(error.contains("four") && error.contains("at 5)") && error.contains(".dead_letters(sink)"), "{error}");
    }
}
