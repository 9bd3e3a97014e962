//! Async transforms, read-ahead, byte limits, progress and job metrics.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use ratified::{
    Cause,
    job::{CustomSource, Ended, Job, JobBuilder, JobError, Pipeline},
};
use tokio::sync::{Barrier, watch};

use crate::support::{
    World, last_error,
    numbers::{Kind, Numbers},
    report_of,
    sink::TestSink,
};

fn inputs(source: Numbers) -> Pipeline<CustomSource<Numbers>, u64, true> {
    Job::named("numbers").source(CustomSource::new(source))
}

fn job<const IS_SOURCE: bool>(
    world: &World,
    steps: Pipeline<CustomSource<Numbers>, u64, IS_SOURCE>,
) -> JobBuilder<CustomSource<Numbers>, TestSink> {
    world.single_run(steps.map(|number| number.to_string())).checkpoint_interval(Duration::MAX)
}

fn texts(end: u64) -> Vec<String> {
    (0..end).map(|number| number.to_string()).collect()
}

#[tokio::test]
async fn async_calls_reach_their_limit_never_exceed_it_and_keep_their_order() {
    let world = World::start().await;
    let shared = Arc::new((AtomicU64::new(0), Barrier::new(8)));
    let lookup = inputs(Numbers { max_read: 9, ..Numbers::below(100, Kind::Seeks) }).map_async(8, move |number| {
        let shared = shared.clone();
        async move {
            assert!(shared.0.fetch_add(1, SeqCst) < 8);
            if number < 8 {
                shared.1.wait().await;
            }
            tokio::time::sleep(Duration::from_millis(7 - number % 8)).await;
            shared.0.fetch_sub(1, SeqCst);
            Ok([2 * number, 2 * number + 1])
        }
    });
    job(&world, lookup.flat_map(|pair| pair)).run().await.unwrap();
    assert_eq!(world.sink.visible(), texts(200));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_or_a_panic_in_a_worker_reaches_the_caller_after_the_batches_before_it() {
    let world = World::start().await;
    let run = |at_25: fn() -> Result<(), ratified::BoxError>| {
        let steps = inputs(Numbers::below(100, Kind::Seeks))
            .try_map(move |number| if number == 25 { at_25().map(|()| number) } else { Ok(number) });
        tokio::spawn(job(&world, steps).batch_records(1).checkpoint_records(10).run())
    };
    let error = last_error(run(|| Ok("x".parse::<u8>().map(drop)?)).await.unwrap().unwrap_err());
    assert_eq!(
        error.to_string(),
        "the transform failed: invalid digit found in string (input: the record that ends at 26)"
    );
    let error = last_error(run(|| Err(Cause::temporary("busy"))?).await.unwrap().unwrap_err());
    assert!(matches!(error, JobError::Transform(cause) if cause.is_temporary()));
    let error = last_error(run(|| panic!("a bug")).await.unwrap().unwrap_err());
    assert_eq!(error.to_string(), "the transform failed: a step panicked: a bug (input: the record that ends at 26)");
    assert_eq!(world.sink.visible(), texts(20));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stages_run_a_few_mebibytes_ahead_of_a_blocked_sink_and_a_stop_commits_a_prefix() {
    let mut world = World::start().await;
    world.sink.is_ordered = true;
    world.sink.close_gate();
    let source = Numbers { bytes_each: 1 << 20, ..Numbers::below(1000, Kind::Seeks) };
    let (seen, mut transformed) = watch::channel(0);
    let steps = inputs(source.clone()).map(move |number| {
        seen.send_replace(number);
        number
    });
    let job = job(&world, steps).checkpoint_bytes(10 << 20);
    let stop = job.stop_handle();
    let running = tokio::spawn(job.run());
    // The sink blocks at record 10, the first of the second checkpoint.
    transformed.wait_for(|number| *number > 11).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(source.next.load(SeqCst) < 20);
    stop.stop();
    world.sink.open_gate();
    let report = report_of(running.await.unwrap().unwrap());
    assert_eq!((report.ended, report.commits, report.position), (Ended::Stopped, 2, *transformed.borrow() + 1));
    assert_eq!(world.sink.visible(), texts(report.position));
    assert_eq!(Arc::strong_count(&source.next), 1, "the job has dropped its source");
}

#[tokio::test]
async fn metrics_and_progress_count_each_record_once_despite_a_rewind() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let world = World::start().await;
    let reports = Arc::new(Mutex::new(Vec::new()));
    let metrics = recorder.handle();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let seen = reports.clone();
    world.sink.reject("write", "7");
    job(&world, inputs(Numbers::below(100, Kind::Rewinds)))
        .dead_letters_with(TestSink::default(), |letter| letter.content.clone())
        .on_progress(move |progress| seen.lock().unwrap().push((progress.clone(), metrics.render())))
        .run()
        .await
        .unwrap();
    let reports = reports.lock().unwrap();
    let (first, early) = reports.first().unwrap();
    let (last, late) = reports.last().unwrap();
    assert_eq!((first.source.lag_records, first.is_final), (Some(99), false));
    assert!(early.contains("ratified_sdk_source_lag_records ") && !early.contains("lag_records 0\n"), "{early}");
    assert_eq!((last.rows_in, last.rows_out, last.dead_letters, last.fraction()), (100, 99, 1, Some(1.0)));
    for line in [
        "job_records_in_total 100",
        "job_records_out_total 99",
        "job_bytes_in_total 800",
        "rejected_total 1",
        "checkpoint_seconds_count 1",
    ] {
        assert!(last.is_final && late.contains(&format!("ratified_sdk_{line}\n")), "{line} in {late}");
    }
}
