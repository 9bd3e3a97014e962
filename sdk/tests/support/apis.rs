//! One description of a job with dead letters, which runs through either API.

use std::{sync::Arc, time::Duration};

use ratified::{
    BoxError, JobSinkBuilder, TwoPhaseSink,
    job::{CustomSource, DeadLetterBudget, Job, JobError, Source, Step},
};

use super::{World, sink::TestSink};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Api {
    New,
    Named,
}

pub(crate) const APIS: [Api; 2] = [Api::New, Api::Named];

type Transform = Arc<dyn Fn(u32) -> Result<Vec<String>, BoxError> + Send + Sync>;

/// Writes numbers as text. The dead letter of 7 is "dead 7".
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) api: Api,
    pub(crate) transform: Transform,
    pub(crate) batch_records: usize,
    pub(crate) checkpoint_records: u64,
    pub(crate) replay_buffer_bytes: usize,
    pub(crate) budget: DeadLetterBudget,
    /// `Job::named` writes its dead letters here. Those of `Job::new` go to the output sink.
    letters: TestSink,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) read: u64,
    pub(crate) rejected: u64,
    pub(crate) commits: u64,
}

impl Plan {
    pub(crate) fn new(api: Api) -> Self {
        Self {
            api,
            transform: Arc::new(|number| Ok(vec![number.to_string()])),
            batch_records: 25,
            checkpoint_records: 10_000,
            replay_buffer_bytes: 64 << 20,
            budget: DeadLetterBudget::default(),
            letters: TestSink::default(),
        }
    }

    pub(crate) fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut plan = self.clone();
        change(&mut plan);
        plan
    }

    pub(crate) fn transform(
        &self,
        transform: impl Fn(u32) -> Result<Vec<String>, BoxError> + Send + Sync + 'static,
    ) -> Self {
        Self { transform: Arc::new(transform), ..self.clone() }
    }

    pub(crate) async fn run<Src, S>(&self, world: &World, source: Src, sink: S) -> Result<Counts, JobError>
    where
        Src: Source<Record = u32>,
        S: TwoPhaseSink<Record = String>,
    {
        let transform = self.transform.clone();
        if self.api == Api::Named {
            let job =
                Job::named("numbers").source(CustomSource::new(source)).try_flat_map(move |number| transform(number));
            let job =
                job.sink(sink).dead_letters_with(self.letters.clone(), |letter| format!("dead {}", letter.content));
            let job = job.coordinator_api(world.api()).sink_options(|options| options.batch_records(16));
            let job = job.batch_records(self.batch_records).checkpoint_records(self.checkpoint_records);
            let job = job.replay_buffer_bytes(self.replay_buffer_bytes).dead_letter_budget(self.budget);
            let summary = job.checkpoint_interval(Duration::MAX).run().await;
            let summary = summary.map_err(|error| error.job_error().unwrap().clone())?;
            return Ok(Counts { read: summary.records_in, rejected: summary.dead_letters, commits: summary.commits });
        }
        let step =
            Step::new(move |number, emit: &mut Vec<String>| transform(number).map(|outputs| emit.extend(outputs)));
        let sink = JobSinkBuilder::new(sink, world.api()).first_start(true).batch_records(16);
        let job = Job::from_step("numbers".parse().unwrap(), source, step, sink).on_rejected(|number, _, emit| {
            emit.push(format!("dead {number}"));
            Ok(())
        });
        let job = job.batch_records(self.batch_records).checkpoint_records(self.checkpoint_records);
        let job = job.replay_buffer_bytes(self.replay_buffer_bytes).dead_letter_budget(self.budget);
        let report = job.checkpoint_interval(Duration::MAX).run().await?;
        Ok(Counts { read: report.records_in, rejected: report.rejected, commits: report.commits })
    }

    /// Asserts that the inputs below `end` are visible once and in order, as outputs or as dead letters, and nothing else is.
    #[track_caller]
    pub(crate) fn assert_visible(&self, world: &World, end: u32, is_bad: impl Fn(u32) -> bool) {
        let (mut dead, outputs): (Vec<_>, Vec<_>) =
            world.sink.visible().into_iter().partition(|text| text.starts_with("dead"));
        dead.extend(self.letters.visible());
        let (bad, good): (Vec<_>, Vec<_>) = (0..end).partition(|number| is_bad(*number));
        assert_eq!(outputs, good.iter().map(u32::to_string).collect::<Vec<_>>(), "{:?}", self.api);
        assert_eq!(dead, bad.iter().map(|number| format!("dead {number}")).collect::<Vec<_>>(), "{:?}", self.api);
        assert_eq!(world.sink.staged() + self.letters.staged(), 0, "{:?}", self.api);
    }
}

/// Lets the world's sink reject a batch or a transaction that holds a bad number.
pub(crate) fn reject(world: &World, call: &'static str, error: ratified::SinkError, is_bad: fn(u32) -> bool) {
    world.sink.validate(call, move |records| {
        records.iter().any(|record| record.parse().is_ok_and(is_bad)).then(|| error.clone())
    });
}
