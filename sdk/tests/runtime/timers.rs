//! The timer of a stateful step, and the test kit for jobs.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use ratified::{
    SinkError,
    job::{JobBuilder, JobSource, Tick, channel},
    prelude::*,
    testkit::{MemorySink, SinkMethod, check_job},
};

use crate::support::World;

type Counts = BTreeMap<u64, u64>;
type Totals = MemorySink<(u64, u64)>;

/// Counts each remainder of 3. Every tick emits the counts, and a periodic one also clears them.
fn counting<J: JobSource<Value = u64>>(source: J, period: Duration, sink: Totals) -> JobBuilder<J, Totals> {
    let count = |counts: &mut Counts, number: u64, _: &mut Vec<(u64, u64)>| {
        *counts.entry(number % 3).or_default() += 1;
        Ok(())
    };
    let flush = |counts: &mut Counts, tick: Tick, emit: &mut Vec<(u64, u64)>| {
        emit.extend(if tick.is_final { counts.clone() } else { std::mem::take(counts) });
        Ok(())
    };
    let counted = Job::named("counts").source(source).stateful_with_timer(State::version(1), count, period, flush);
    counted.filter(|(key, _)| *key != 2).sink(sink).stop_on_signals(false)
}

#[tokio::test]
async fn the_final_tick_commits_once_whatever_step_crashes() {
    let output = check_job(|sink| counting(MemorySource::new(0..7), Duration::from_millis(1), sink)).await.unwrap();
    assert_eq!(output.records, [(0, 3), (1, 2)]);
}

#[tokio::test]
async fn the_final_tick_repeats_only_after_new_input() {
    let world = World::start().await;
    let output = Totals::new();
    for end in [2, 2, 4, 4] {
        let job = counting(MemorySource::new(0..end), Duration::MAX, output.clone());
        job.coordinator_api(world.api()).run().await.unwrap();
    }
    assert_eq!(output.visible(), [(0, 1), (1, 1), (0, 2), (1, 1)]);
}

#[tokio::test]
async fn a_timer_fires_while_the_source_is_idle_and_again_after_a_failed_commit() {
    let world = World::start().await;
    let output = Totals::new().direct_commit(true);
    output.fail_next(SinkMethod::Decide, SinkError::indeterminate("connection reset"));
    let (mut sender, source) = channel::<u64, u64>(10);
    let job =
        counting(source, Duration::from_millis(20), output.clone()).checkpoint_interval(Duration::from_secs(3600));
    let stop = job.stop_handle();
    let running = tokio::spawn(job.coordinator_api(world.api()).run());
    for (offset, number) in [(0, 0), (1, 1)] {
        sender.send(offset, number).await.unwrap();
        while output.visible().len() as u64 <= offset {
            assert!(!running.is_finished());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    stop.stop();
    assert_eq!(running.await.unwrap().unwrap().restarts, 1);
    assert_eq!(output.visible(), [(0, 1), (1, 1)]);
}

#[tokio::test]
async fn rejected_output_of_a_timer_stops_the_job_and_is_not_lost() {
    let world = World::start().await;
    let output = Totals::new();
    let run = || counting(MemorySource::new(0..1), Duration::MAX, output.clone()).coordinator_api(world.api()).run();
    (0..20).for_each(|_| output.fail_next(SinkMethod::Write, SinkError::invalid_record("too large")));
    let error = run().await.unwrap_err().to_string();
    assert!(error.contains("a timer") && error.contains("too large"), "{error}");
    output.clear_failures();
    run().await.unwrap();
    assert_eq!(output.visible(), [(0, 1)]);
}

#[tokio::test]
async fn the_job_test_catches_a_counter_outside_the_state() {
    let error = check_job(|sink| {
        let seen = AtomicU64::new(0);
        Job::named("numbered").source(MemorySource::new(0..3)).map(move |_| seen.fetch_add(1, SeqCst)).sink(sink)
    });
    let error = error.await.unwrap_err().to_string();
    assert!(error.contains("Missing: 2 [1, 2]") && error.contains("stateful"), "{error}");
}

#[tokio::test]
async fn the_job_test_catches_hidden_state_that_only_two_neighbouring_inputs_reveal() {
    let error = check_job(|sink| {
        let seen = std::sync::Mutex::new(std::collections::HashSet::new());
        let input = [0].into_iter().chain(0..40);
        let source = Job::named("distinct").source(MemorySource::new(input));
        source.filter(move |number| seen.lock().unwrap().insert(*number)).sink(sink)
    });
    let error = error.await.unwrap_err().to_string();
    assert!(error.contains("Unexpected: 1 [0]"), "{error}");
}

#[tokio::test]
async fn the_job_test_returns_the_dead_letters() {
    let source = || MemorySource::new(["1", "x", "3"]);
    let output =
        check_job(|sink| Job::named("parsed").source(source()).parse(|text| Ok(text.parse::<u8>()?)).sink(sink));
    let output = output.await.unwrap();
    assert_eq!(output.records, [1, 3]);
    assert_eq!(output.dead_letters.iter().map(|letter| letter.content.as_str()).collect::<Vec<_>>(), ["\"x\""]);
}
