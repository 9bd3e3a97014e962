//! The description of a job with dead letters, which a test varies and runs.

use std::{sync::Arc, time::Duration};

use ratified::{
    BoxError, TwoPhaseSink,
    job::{CustomSource, DeadLetterBudget, Job, JobError, Source},
};

use super::{World, sink::TestSink};

type Outputs = Arc<dyn Fn(u32) -> Result<Vec<String>, BoxError> + Send + Sync>;

/// Writes numbers as text. The dead letter of 7 is "dead 7".
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) transform: Outputs,
    pub(crate) batch_records: usize,
    pub(crate) checkpoint_records: u64,
    pub(crate) replay_buffer_bytes: usize,
    pub(crate) budget: DeadLetterBudget,
    letters: TestSink,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) read: u64,
    pub(crate) rejected: u64,
    pub(crate) commits: u64,
}

impl Plan {
    pub(crate) fn new() -> Self {
        Self {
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
        let job = Job::named("numbers").source(CustomSource::new(source)).try_flat_map(move |number| transform(number));
        let job = job.sink(sink).dead_letters_with(self.letters.clone(), |letter| format!("dead {}", letter.content));
        let job = job.coordinator_api(world.api()).sink_options(|options| options.batch_records(16));
        let job = job.batch_records(self.batch_records).checkpoint_records(self.checkpoint_records);
        let job = job.replay_buffer_bytes(self.replay_buffer_bytes).dead_letter_budget(self.budget);
        let summary = job.checkpoint_interval(Duration::MAX).run().await;
        let summary = summary.map_err(|error| error.job_error().unwrap().clone())?;
        Ok(Counts { read: summary.records_in, rejected: summary.dead_letters, commits: summary.commits })
    }

    /// Asserts that exactly the inputs below `end` are visible, once and in order, as outputs or as dead letters.
    #[track_caller]
    pub(crate) fn assert_visible(&self, world: &World, end: u32, is_bad: impl Fn(u32) -> bool) {
        let (bad, good): (Vec<_>, Vec<_>) = (0..end).partition(|number| is_bad(*number));
        assert_eq!(world.sink.visible(), good.iter().map(u32::to_string).collect::<Vec<_>>());
        assert_eq!(self.letters.visible(), bad.iter().map(|number| format!("dead {number}")).collect::<Vec<_>>());
        assert_eq!(world.sink.staged() + self.letters.staged(), 0);
    }
}

/// Lets the world's sink reject a batch or a transaction that holds a bad number.
pub(crate) fn reject(world: &World, call: &'static str, error: ratified::SinkError, is_bad: fn(u32) -> bool) {
    world.sink.validate(call, move |records| {
        records.iter().any(|record| record.parse().is_ok_and(is_bad)).then(|| error.clone())
    });
}
