//! Every kind of transform, written in each style that type inference allows.

use std::{
    collections::HashMap,
    env, fs,
    future::ready,
    num::ParseIntError,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ratified::{
    Cause, CoordinatorApi, JobSinkBuilder,
    job::{
        Ended, JobBuilder, JobError, JobReport, NamedJob, Pipeline, Progress, Rejection, StateDirectory, Step,
        StopHandle, Summary, Transform,
    },
    prelude::*,
};

const INPUT: &str = "1\n2\nthree\n4\n-5\n6\n";
/// The running totals of the even numbers, each followed by its negative.
const TOTALS: &str = "2\n-2\n6\n-6\n12\n-12\n";

type Numbers = Pipeline<LineSource, i64>;

fn lines(name: &str) -> Pipeline<LineSource, String, true> {
    let job: NamedJob = Job::named(name);
    job.source(LineSource::new("numbers.txt"))
}

fn inferred() -> Numbers {
    lines("inferred")
        .parse(|line| Ok(line.parse::<u32>()?))
        .map(|number| number.to_string())
        .try_map(|text| Ok(text.parse::<i64>()?))
        .filter(|number| *number > 0)
        .try_filter(|number| Ok(u8::try_from(*number)? % 2 == 0))
        .map_async(4, |number| async move { Ok(i64::from(i32::try_from(number)?)) })
        .stateful(State::version(1), |total: &mut i64, number, emit| {
            *total += i64::from(u8::try_from(number)?);
            emit.push(*total);
            Ok(())
        })
        .flat_map(|total| [total, -total])
        .try_flat_map(|total| Ok(vec![total.to_string().parse::<i64>()?]))
}

/// Nothing in these closures names the error type.
fn text_errors() -> Numbers {
    lines("text-errors")
        .parse(|line| match line.parse::<i64>() {
            Ok(number) if number > 0 => Ok(number),
            Ok(_) => Err("negative".into()),
            Err(error) => Err(error.into()),
        })
        .try_map(|number| if number < 100 { Ok(number) } else { Err(format!("{number} is too large").into()) })
        .try_map(|number| Ok(number + 100))
        .try_map(|number| Ok(number.checked_sub(100).ok_or("overflow")?))
        .try_filter(|number| if *number == 0 { Err("zero".into()) } else { Ok(number % 2 == 0) })
        .map_async(1, |number| async move {
            if number == 0 {
                return Err("zero".into());
            }
            Ok(number)
        })
        .map_async(2, |number| ready(Ok(number)))
        .stateful(State::<i64>::version(1), |total, number, emit| {
            *total += number;
            emit.push(*total);
            if *total < 0 { Err("overflow".into()) } else { Ok(()) }
        })
        .try_flat_map(|total| if total == 0 { Err(Box::from("zero")) } else { Ok([total, -total]) })
}

#[allow(clippy::ptr_arg)]
fn parse(line: &String) -> Result<i64, BoxError> {
    Ok(line.parse::<u32>()?.into())
}

fn check(number: i64) -> Result<i64, BoxError> {
    Ok(i32::try_from(number).map_err(Cause::new)?.into())
}

fn is_positive(number: &i64) -> bool {
    *number > 0
}

fn is_even(number: &i64) -> Result<bool, BoxError> {
    Ok(number % 2 == 0)
}

async fn look_up(number: i64) -> Result<i64, BoxError> {
    Ok(tokio::spawn(async move { number }).await.map_err(Cause::temporary)?)
}

fn add(total: &mut i64, number: i64, emit: &mut Vec<i64>) -> Result<(), BoxError> {
    *total += number;
    emit.push(*total);
    Ok(())
}

fn both_signs(total: i64) -> Result<Vec<i64>, BoxError> {
    Ok(vec![total, -total])
}

fn functions() -> Numbers {
    lines("functions")
        .parse(parse)
        .map(i64::abs)
        .try_map(check)
        .try_map(Ok)
        .filter(is_positive)
        .try_filter(is_even)
        .map_async(8, look_up)
        .stateful(State::version(1), add)
        .flat_map(Some)
        .try_flat_map(both_signs)
}

fn turbofish() -> Numbers {
    Job::named("turbofish")
        .source::<LineSource>(LineSource::new("numbers.txt"))
        .parse::<u32>(|line| Ok(line.parse()?))
        .map::<u64>(|number| number.into())
        .try_map::<i64>(|number| Ok(number.try_into()?))
        .try_filter(|number| Ok::<_, BoxError>(number % 2 == 0))
        .map_async::<i64, _>(2, |number| async move { Ok::<_, BoxError>(number) })
        .stateful::<i64, i64>(State::version(1), add)
        .flat_map::<Vec<i64>>(|total| [total, -total].into_iter().collect())
        .try_flat_map::<Option<i64>>(|total| -> Result<_, Box<dyn std::error::Error + Send + Sync>> { Ok(Some(total)) })
}

/// A library's own step, and errors of other types.
fn wrapped() -> Numbers {
    fn apply(numbers: Numbers, step: impl Fn(i64) -> Result<i64, BoxError> + Send + Sync + 'static) -> Numbers {
        numbers.try_map(step)
    }
    fn with_anyhow(number: i64) -> anyhow::Result<i64> {
        anyhow::ensure!(number > 0, "negative");
        Ok(number)
    }
    let boxed: Box<dyn Fn(i64) -> Result<i64, BoxError> + Send + Sync> = Box::new(|number| Ok(with_anyhow(number)?));
    let numbers = lines("wrapped").parse(|line| line.parse::<u32>().map(i64::from).map_err(Into::into));
    apply(numbers, boxed)
        .try_map(|number| with_anyhow(number).map_err(|error| error.into()))
        .try_filter(is_even)
        .stateful(State::version(2).migrate(1, |old: i32| old.into()).max_bytes(1 << 10).allow_missing(), add)
        .try_flat_map(both_signs)
}

fn published(dir: &str) -> Result<String, BoxError> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, BoxError>>()?;
    paths.sort();
    paths.iter().filter(|path| path.is_file()).map(|path| Ok(fs::read_to_string(path)?)).collect()
}

async fn run_named(name: &str, numbers: Numbers, url: &str) -> Result<(), BoxError> {
    let is_final = Arc::new(AtomicBool::new(false));
    let (observed, rejects) = (is_final.clone(), format!("{name}-rejects"));
    let job: JobBuilder<LineSource, FileSink<i64>> = numbers
        .sink(FileSink::json(name))
        .dead_letters_with(FileSink::json(&rejects), |letter: &DeadLetter| (letter.line, letter.content.clone()))
        .dead_letter_budget(DeadLetterBudget::default().max_percent(50).min_records(5))
        .coordinator(url)
        .state_store(StateDirectory::new("snapshots"))
        .checkpoint_records(1000)
        .checkpoint_bytes(1 << 20)
        .checkpoint_interval(Duration::from_secs(600))
        .batch_records(4)
        .replay_buffer_bytes(1 << 20)
        .sink_options(|options| options.max_pending(4).close_deadline(Duration::from_secs(60)))
        .on_progress(move |progress: &Progress| observed.store(progress.is_final, Ordering::Relaxed))
        .stop_on_signals(false)
        .idle_when_fenced(false);
    let stop: StopHandle = job.stop_handle();
    let result: Result<Summary, RunError> = tokio::spawn(job.run()).await?;
    let summary = result?;
    assert_eq!((summary.name.as_str(), summary.records_in, summary.records_out), (name, 6, 6));
    assert_eq!((summary.dead_letters, summary.resumed, summary.ended), (2, false, Ended::EndOfInput));
    assert!(is_final.load(Ordering::Relaxed) && !stop.is_stopped());
    assert_eq!(published(name)?, TOTALS);
    assert_eq!(published(&rejects)?, "[3,\"three\"]\n[5,\"-5\"]\n");
    Ok(())
}

async fn an_error_in_a_step_stops_the_job(url: &str) {
    let failing = Job::named("failing").source(MemorySource::new([1, 2])).try_map::<u8>(|_| Err("no good".into()));
    let job = failing.sink(FileSink::json("failing")).dead_letters(FileSink::json("failing-rejects"));
    let error = job.coordinator(url).run().await.unwrap_err();
    assert!(matches!(error.job_error(), Some(JobError::Transform(cause)) if !cause.is_temporary()), "{error}");
    assert!(error.to_string().contains("no good") && !error.is_fenced(), "{error}");
}

fn steps() -> Step<&'static str, i64> {
    let parsed = Step::pure(|line: &str| line.parse::<u32>());
    let even = Step::new(|number: u32, emit| {
        emit.extend(Some(i64::from(u8::try_from(number)?)).filter(|number| number % 2 == 0));
        Ok(())
    });
    let skip_errors = Step::<Result<i64, ParseIntError>, i64>::new(|result, emit| {
        emit.extend(result);
        if emit.len() > 1000 { Err("too many".into()) } else { Ok(()) }
    });
    let count = |seen: &mut HashMap<i64, u32>, number, emit: &mut Vec<i64>| {
        *seen.entry(number).or_default() += 1;
        emit.push(number);
        Ok(())
    };
    parsed
        .then(even.pass_errors::<ParseIntError>())
        .then::<i64>(skip_errors)
        .then(Step::stateful(State::version(1), count))
        .then(Step::stateful::<i64, _>(State::version(1), add))
        .then(Step::concurrent(2, |total| async move { Ok([look_up(total).await?]) }))
        .then(Step::concurrent::<_, _, Vec<i64>>(2, |total| ready(both_signs(total))))
}

struct Inverse;

impl Transform<f64, f64> for Inverse {
    fn apply(&mut self, number: f64, emit: &mut Vec<f64>) -> Result<(), Cause> {
        emit.push(1.0 / number);
        Ok(())
    }
}

async fn run_unsupervised(url: &str) -> Result<(), BoxError> {
    let api = CoordinatorApi::new(url)?;
    let sink = JobSinkBuilder::new(FileSink::json("steps").build()?, api.clone()).first_start(true);
    let job: Job<MemorySource<&str>, Step<&str, i64>, FileSink<i64>> =
        Job::from_step("steps".parse()?, MemorySource::new(INPUT.lines()), steps(), sink);
    let job = job.pipelined(true).state_store(StateDirectory::new("snapshots")).checkpoint_bytes(1 << 20);
    let report: JobReport<u64> = job.on_progress(|_| {}).idle_pause(Duration::from_millis(1)).run().await?;
    assert_eq!((report.resumed_from, report.position, report.records_out), (None, 6, 6));
    assert_eq!(published("steps")?, TOTALS);

    let sink = JobSinkBuilder::new(FileSink::json("inverses").build()?, api).first_start(true);
    let job: Job<_, Inverse, _> = Job::new("inverses".parse()?, MemorySource::new([2.0, 0.0, 4.0]), Inverse, sink);
    let job = job.dead_letter_budget(DeadLetterBudget::default()).on_rejected(|number, _: &Rejection, emit| {
        emit.push(number);
        Ok(())
    });
    let result: Result<_, JobError> = job.run().await;
    assert_eq!(result?.rejected, 1);
    assert_eq!(published("inverses")?, "0.5\n0.0\n0.25\n");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let url = env::var("RATIFYD_URL")?;
    fs::write("numbers.txt", INPUT)?;
    run_named("inferred", inferred(), &url).await?;
    run_named("text-errors", text_errors(), &url).await?;
    run_named("functions", functions(), &url).await?;
    run_named("turbofish", turbofish(), &url).await?;
    run_named("wrapped", wrapped(), &url).await?;
    an_error_in_a_step_stops_the_job(&url).await;
    run_unsupervised(&url).await
}
