//! Custom connectors. The runtime must keep obeying the flags that they override.

mod sink;
mod source;

use std::{env, sync::atomic::Ordering::SeqCst, time::Duration};

use ratified::{
    Cause, CoordinatorApi, EngineSinkBuilder, JobSinkBuilder, SinkWriter, TwoPhaseSink,
    job::{IntoSink, JobBuilder, JobError, SinkContext},
    prelude::*,
    sinks::composite::Composite,
    testkit::{self, BEHAVIOURS, Report},
};

use crate::{
    sink::{Harness, TextSink},
    source::{Counter, Ranges},
};

/// A sink's builder, which places the sink by its role in the job.
struct ByRole;

impl IntoSink for ByRole {
    type Sink = TextSink;

    fn into_sink(self, context: &SinkContext) -> Result<TextSink, Cause> {
        let role = if context.is_dead_letters { "rejects" } else { "out" };
        TextSink::new(format!("{}-{role}", context.job)).map_err(Cause::new)
    }
}

fn api() -> CoordinatorApi {
    CoordinatorApi::new(&env::var("RATIFYD_URL").unwrap()).unwrap()
}

fn job<S: TwoPhaseSink<Record = String>>(name: &str, source: Counter, sink: S) -> JobBuilder<CustomSource<Counter>, S> {
    let lines = Job::named(name).source(CustomSource::new(source)).map(|number| number.to_string());
    lines.sink(sink).coordinator_api(api()).first_start(true)
}

fn both(first: &TextSink, second: &TextSink) -> Result<Composite<String>, BoxError> {
    let each = |line: &String, lines: &mut Vec<String>| lines.push(line.clone());
    Ok(Composite::builder().member("first", first.clone(), each).member("second", second.clone(), each).build()?)
}

async fn the_hint_sets_the_checkpoint_size() -> Result<(), BoxError> {
    let sink = TextSink::new("hint")?;
    let summary = job("hint", Counter::new(0..12), sink.clone()).run().await?;
    assert_eq!((summary.commits, sink.numbers()?), (3, (0..12).collect()));
    assert_eq!(summary.last_attempt::<u64>().map(|report| report.position), Some(12));
    Ok(())
}

async fn two_sinks_cannot_share_a_place() -> Result<(), BoxError> {
    let sink = TextSink::new("place")?;
    assert!(both(&sink, &sink).is_err());
    let job = job("place", Counter::new(0..1), sink.clone());
    assert!(job.dead_letters_with(sink.clone(), |letter| letter.content.clone()).run().await.is_err());
    assert_eq!(sink.numbers()?, [0; 0]);
    Ok(())
}

async fn dependent_transactions_do_not_overlap() -> Result<(), BoxError> {
    for (name, is_ordered) in [("ordered", true), ("reading", false)] {
        let commit_delay = Duration::from_millis(100);
        let sink = TextSink { is_ordered, reads_earlier_commits: !is_ordered, commit_delay, ..TextSink::new(name)? };
        job(name, Counter::new(0..12), sink.clone()).dead_letters(FileSink::json("rejects")).run().await?;
        assert_eq!((sink.calls.overlapping.load(SeqCst), sink.numbers()?), (0, (0..12).collect()), "{name}");

        let composite = both(&TextSink::new("plain")?, &sink)?;
        assert_eq!(composite.is_ordered(), is_ordered);
        assert_eq!(composite.writer().await?.reads_earlier_commits(), !is_ordered);
        assert_eq!(composite.checkpoint_hint(), sink.checkpoint_hint());

        let engine = EngineSinkBuilder::new(sink, api()).first_start(true);
        assert_eq!(engine.open(format!("{name}-engine").parse()?, None, []).await.is_err(), is_ordered, "{name}");
    }
    Ok(())
}

async fn a_member_undoes_what_another_rejects() -> Result<(), BoxError> {
    let (first, second) = (TextSink::new("first")?, TextSink { forbidden: Some("2"), ..TextSink::new("second")? });
    let composite = both(&first, &second)?;
    assert!(composite.writer().await?.can_undo());
    let job = job("undo", Counter::new(0..4), composite);
    job.dead_letters_with(ByRole, |letter| letter.content.clone()).run().await?;
    assert_eq!((first.numbers()?, second.numbers()?), (vec![0, 1, 3], vec![0, 1, 3]));
    assert_eq!(TextSink::new("undo-rejects")?.numbers()?, [2]);
    assert!(first.calls.undone.load(SeqCst) > 0);
    Ok(())
}

async fn source_transactions_stay_whole() -> Result<(), BoxError> {
    let (source, sink) = (|| Counter { transaction: Some(6), ..Counter::new(0..12) }, TextSink::new("whole")?);
    assert_eq!(job("whole", source(), sink.clone()).run().await?.commits, 2);

    let copy = |number: u64, lines: &mut Vec<String>| {
        lines.push(number.to_string());
        Ok(())
    };
    let job = Job::new("split".parse()?, source(), copy, JobSinkBuilder::new(sink, api()).first_start(true));
    assert!(matches!(job.on_rejected(|_, _, _| Ok(())).run().await, Err(JobError::HandlerWithBoundaries)));
    Ok(())
}

async fn a_chosen_start_is_committed_before_the_first_read() -> Result<(), BoxError> {
    let sink = TextSink::new("start")?;
    let broken = Counter { commits_start: true, is_broken: true, ..Counter::new(5..8) };
    let error = job("start", broken, sink.clone()).run().await.unwrap_err();
    assert!(matches!(error.job_error(), Some(JobError::Source(_))), "{error}");
    job("start", Counter::new(7..8), sink.clone()).first_start(false).run().await?;
    assert_eq!(sink.numbers()?, [5, 6, 7]);
    Ok(())
}

async fn each_split_has_its_own_position_and_state() -> Result<(), BoxError> {
    let sums = Job::named("splits").source(Ranges(vec![1..4, 12..15])).stateful(
        State::version(1),
        |sum: &mut u64, number, emit| {
            *sum += number;
            emit.push(sum.to_string());
            Ok(())
        },
    );
    let job = sums.sink(ByRole).dead_letters_with(ByRole, |letter| letter.content.clone());
    let summary = job.coordinator_api(api()).run().await?;
    let mut sums = TextSink::new("splits-out")?.numbers()?;
    sums.sort();
    assert_eq!((summary.records_in, summary.dead_letters, sums), (6, 1, vec![1, 3, 6, 12, 26]));
    assert_eq!(TextSink::new("splits-rejects")?.numbers()?, [13]);
    Ok(())
}

async fn the_sink_passes_the_testkit() {
    let report: Report = testkit::run_all(&Harness).await;
    report.assert();
    assert!(report.is_ok() && !report.failed(BEHAVIOURS[0]), "{report}");
    testkit::commit_twice_is_already::<Harness>(&Harness).await.unwrap();
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    the_hint_sets_the_checkpoint_size().await?;
    two_sinks_cannot_share_a_place().await?;
    dependent_transactions_do_not_overlap().await?;
    a_member_undoes_what_another_rejects().await?;
    source_transactions_stay_whole().await?;
    a_chosen_start_is_committed_before_the_first_read().await?;
    each_split_has_its_own_position_and_state().await?;
    the_sink_passes_the_testkit().await;
    Ok(())
}
