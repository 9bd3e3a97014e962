//! The builder's first half: the source and the transforms.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use futures_util::TryFutureExt;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    connectors::{IntoSink, JobSource, RecordOf},
    inline::Inline,
    job_builder::JobBuilder,
};
use crate::{
    connector::{TwoPhaseSink, letter::Item},
    error::{BoxError, Cause},
    job::{State, Tick, step::Step},
    redact::{MAX_STORED_BYTES, redacted},
};

/// Creates the transform, once per split. An `Item` is a value, or the dead letter that replaces it.
pub(super) type Steps<J, V> = Box<dyn Fn() -> Step<RecordOf<J>, Item<V>> + Send + Sync>;

/// A source, its transforms and a sink. Start with [`Job::named`].
///
/// The transforms are methods of [`Pipeline`], and the options are methods of [`JobBuilder`].
#[derive(Debug, Clone)]
#[must_use]
pub struct Job(String);

impl Job {
    /// Starts building a job that registers itself, recovers from outages and stops gracefully on SIGTERM. The name
    /// identifies its position, and must belong to this job permanently.
    pub fn named(name: impl std::fmt::Display) -> Self {
        Self(name.to_string())
    }

    /// Sets the source.
    pub fn source<J: JobSource>(self, source: J) -> Pipeline<J, J::Value, true> {
        let steps = Box::new(|| Step::pure(value_of::<J>));
        let inline = Some(Inline::new(|record| J::value(record).ok()));
        Pipeline { name: self.0, source, steps, inline, is_pure: true, error: PhantomData }
    }
}

/// A record's value, or its dead letter with a masked reason.
#[inline]
fn value_of<J: JobSource>(record: RecordOf<J>) -> Item<J::Value> {
    // A source that adds parts of the record to each reason needs them unchanged for `redrive`.
    let may_mask = J::value_ref(&record).is_none() && J::dead_letter(&record, String::new()).reason.is_empty();
    J::value(record).map_err(|mut letter| {
        if may_mask {
            letter.reason = redacted(&letter.reason, MAX_STORED_BYTES);
        }
        Box::new(letter)
    })
}

/// A source and its transforms, which yield values of type `V`. `IS_SOURCE` holds until the first transform, and `E` is
/// the [error type](Self::errors) of the next.
///
/// A transform runs again for uncommitted inputs after an outage or a restart. The kind of its error decides what
/// happens:
///
/// | Error | The job |
/// |---|---|
/// | [`Cause::invalid_record`] | Makes the input a dead letter |
/// | [`Cause::temporary`] | Retries the call, and restarts from the last commit if it keeps failing |
/// | Any other | Stops and names the input. In [`parse`](Self::parse), it makes the input a dead letter |
///
/// # Retries
///
/// A failed call is retried after 10 ms to 1 s, and the other results of its batch are kept. If no retry succeeds for
/// about five seconds, the job restarts from its last commit.
///
/// For a retry, the job reads the input again and passes it through the earlier steps. It also repeats the call for the
/// input's other `flat_map` outputs. `parse` needs none of this, because it only borrows its input.
///
/// * After [`Cause::rate_limited`], the job starts no call until that time has passed.
/// * If a second read ends elsewhere or has other [ids](crate::job::Source::record_id), the job restarts from its last
///   commit.
/// * A `channel` must [keep copies](crate::job::ChannelSource::keep_copies). Otherwise the job stops.
/// * If a `stateful` step itself fails temporarily, the job restarts from its last commit. If that recurs, it starts
///   with small checkpoints, so that it still makes progress.
/// * If a `stateful` step precedes the failing one, the first failure restarts the job. From then on, the job copies
///   the state before each batch and retries calls.
///
/// # State outside `stateful`
///
/// Variables that a closure captures, such as a `Mutex`, are not checkpointed. The job repeats uncommitted inputs in
/// these cases:
///
/// * It reopens after an outage.
/// * It retries a later step.
/// * The sink rejects a record, and does not implement `write_borrowed`.
/// * The sink rejects a record in a checkpoint larger than `replay_buffer_bytes`, and the job has no dead-letter sink.
/// * The job splits a checkpoint, and also has a stateful transform.
///
/// If a repeated input produces a different number of outputs, the job stops with `ReplayDiverged`. **The job does not
/// detect changed values, such as a running total.**
///
/// After an outage, the job cannot compare even the number of outputs:
///
/// * if it has an async transform;
/// * if it reads from Kafka;
/// * around a migration or a table's copy in change capture;
/// * for a batch in which the transform itself failed;
/// * before the first commit, if the source cannot rewind.
///
/// # Threads and memory
///
/// On a multi-threaded runtime, reading, transforming and writing run on separate threads. If the chain has a stateful
/// transform, it runs on the writer's thread.
///
/// Each stage is at most three batches ahead of the next. The job sizes its reads so that a batch takes at most about 1
/// MiB of memory and one second of work. With `map_async`, a batch still has at least four inputs per concurrent call.
/// While a sink with a [write time](crate::CheckpointHint::write_time) writes a checkpoint, the job reads and
/// transforms the next one, up to about 8 MiB.
#[must_use]
pub struct Pipeline<J: JobSource, V, const IS_SOURCE: bool = false, E = BoxError> {
    name: String,
    source: J,
    steps: Steps<J, V>,
    /// The same transforms as one function, for the thread that parses. `None` if one is asynchronous or has state.
    inline: Option<Inline<RecordOf<J>, V>>,
    /// Whether `inline` may run in place of `steps`.
    is_pure: bool,
    error: PhantomData<fn() -> E>,
}

impl<J: JobSource, E: Into<BoxError> + 'static> Pipeline<J, J::Value, true, E> {
    /// Decodes or validates each input. It must be the first transform; later ones can return
    /// [`Cause::invalid_record`]. An error that is not [temporary](Cause::temporary) makes the input a dead letter, so
    /// the result must depend on the input alone.
    pub fn parse<U: Send + 'static>(
        self,
        parse: impl Fn(&J::Value) -> Result<U, E> + Send + Sync + 'static,
    ) -> Pipeline<J, U, false, E> {
        let parse = Arc::new(parse);
        let shared = parse.clone();
        let inline = Some(Inline::new(move |record: RecordOf<J>| shared(J::value_ref(&record)?).ok()));
        let step = move |record: RecordOf<J>| match J::value_ref(&record).map(|value| parse(value).map_err(Cause::new))
        {
            Some(Ok(value)) => Ok(Ok(value)),
            Some(Err(cause)) if cause.is_temporary() => {
                let position = J::dead_letter(&record, String::new()).position;
                Err((record, cause.or_position(position)))
            }
            Some(Err(cause)) => Ok(Err(Box::new(J::dead_letter(&record, redacted(cause, MAX_STORED_BYTES))))),
            None => {
                let fallback = Box::new(J::dead_letter(&record, "the record is unreadable".to_owned()));
                Ok(Err(value_of::<J>(record).err().unwrap_or(fallback)))
            }
        };
        let steps = Box::new(move || Step::borrowing(step.clone()));
        Pipeline { name: self.name, source: self.source, steps, inline, is_pure: false, error: PhantomData }
    }
}

impl<J: JobSource, V: Send + 'static, const IS_SOURCE: bool, E: Into<BoxError> + 'static> Pipeline<J, V, IS_SOURCE, E> {
    /// Sets the error type of the transforms that follow, such as `.errors::<anyhow::Error>()`. Default: [`BoxError`].
    pub fn errors<F: Into<BoxError> + 'static>(self) -> Pipeline<J, V, IS_SOURCE, F> {
        let Self { name, source, steps, inline, is_pure, .. } = self;
        Pipeline { name, source, steps, inline, is_pure, error: PhantomData }
    }

    /// Declares that the transforms so far depend only on their input and have no side effects. The job may then call
    /// them on several threads, in any order, and more than once for an input. The order of the output does not change.
    ///
    /// This speeds up a job from CSV or JSON Lines files to Parquet, if no transform follows. It has no effect after a
    /// transform that is asynchronous or has state.
    ///
    /// In a rolling deploy, a job whose transforms are all pure also calls them for up to 64 committed inputs, to check
    /// its record type before it takes over.
    ///
    /// A counter or a clock in such a transform gives wrong values.
    ///
    /// The job uses separate stages anyway for the input around a rejected record. It also does so if its sink chooses
    /// a partition or a target for each record, or has its own `to_batch` function.
    pub fn pure(self) -> Self {
        if self.inline.is_none() {
            return self;
        }
        let steps = self.steps;
        Self { steps: Box::new(move || steps().repeatable()), is_pure: true, ..self }
    }

    /// Replaces each value.
    pub fn map<U: Send + 'static>(self, map: impl Fn(V) -> U + Send + Sync + 'static) -> Pipeline<J, U, false, E> {
        self.flat_map(move |value| Some(map(value)))
    }

    /// Like [`map`](Self::map), with `?` for any error.
    pub fn try_map<U: Send + 'static>(
        self,
        map: impl Fn(V) -> Result<U, E> + Send + Sync + 'static,
    ) -> Pipeline<J, U, false, E> {
        self.try_flat_map(move |value| map(value).map(Some))
    }

    /// Keeps the values for which `keep` returns `true`.
    pub fn filter(self, keep: impl Fn(&V) -> bool + Send + Sync + 'static) -> Pipeline<J, V, false, E> {
        self.flat_map(move |value| keep(&value).then_some(value))
    }

    /// Like [`filter`](Self::filter), with `?` for any error.
    pub fn try_filter(self, keep: impl Fn(&V) -> Result<bool, E> + Send + Sync + 'static) -> Pipeline<J, V, false, E> {
        self.try_flat_map(move |value| Ok(keep(&value)?.then_some(value)))
    }

    /// Replaces each value with any number of values. If one of them is rejected, none is written, unless the job has a
    /// [`stateful`](Self::stateful) transform.
    pub fn flat_map<I>(self, map: impl Fn(V) -> I + Send + Sync + 'static) -> Pipeline<J, I::Item, false, E>
    where
        I: IntoIterator<Item: Send + 'static>,
    {
        let map = Arc::new(move |value| Ok::<_, BoxError>(map(value)));
        let inline = self.inline.as_ref().map(|first| first.then(map.clone()));
        let step = each(map);
        Pipeline { inline, ..self.then(move || Step::new(step.clone()).infallible()) }
    }

    /// Like [`flat_map`](Self::flat_map), with `?` for any error.
    pub fn try_flat_map<I>(
        self,
        map: impl Fn(V) -> Result<I, E> + Send + Sync + 'static,
    ) -> Pipeline<J, I::Item, false, E>
    where
        I: IntoIterator<Item: Send + 'static>,
    {
        let map = Arc::new(map);
        let inline = self.inline.as_ref().map(|first| first.then(map.clone()));
        let step = each(map);
        Pipeline { inline, ..self.then(move || Step::retried(step.clone())) }
    }

    /// Replaces each value asynchronously, with up to `concurrency` calls in flight. The order is preserved. A call
    /// that returns [`Cause::temporary`] is retried.
    pub fn map_async<U, F>(
        self,
        concurrency: usize,
        map: impl Fn(V) -> F + Send + Sync + 'static,
    ) -> Pipeline<J, U, false, E>
    where
        U: Send + 'static,
        F: Future<Output = Result<U, E>> + Send + 'static,
    {
        let map = Arc::new(map);
        let step = move |value| map(value).map_ok(Some).map_err(Into::into);
        self.then(move || Step::concurrent(concurrency, step.clone()).pass_errors())
    }

    /// Transforms each value with a state that commits atomically with the output and the source position. Changes to
    /// the state remain if the input is then rejected, and a temporary error restarts the job from its last commit.
    ///
    /// The state starts as `St::default()`. The result must depend only on the state and the input, because the job may
    /// restore the state and repeat calls.
    ///
    /// An output may stem from many inputs, so the job passes or rejects each output by itself:
    ///
    /// * If the sink rejects one, its dead letter holds that output,
    ///   [as the sink shows it](crate::author::Capabilities::record_content). A custom two-phase sink stops the job if
    ///   the call had other outputs.
    /// * If a later step rejects one, that step has consumed it. The letter holds the step's error and the input, if
    ///   any.
    pub fn stateful<St, U>(
        self,
        state: State<St>,
        apply: impl Fn(&mut St, V, &mut Vec<U>) -> Result<(), E> + Send + Sync + 'static,
    ) -> Pipeline<J, U, false, E>
    where
        St: Serialize + DeserializeOwned + Default + Send + 'static,
        U: Send + 'static,
    {
        let apply = Arc::new(apply);
        let step = move |state: &mut St, value, emit: &mut Vec<U>| apply(state, value, emit).map_err(Into::into);
        self.then(move || Step::stateful(state.clone(), step.clone()).pass_errors())
    }

    /// Like [`stateful`](Self::stateful), and calls `on_timer` once per `period` and at the end of the input, to emit
    /// or expire entries. Its outputs and its changes to the state commit together, exactly once. A rejected output
    /// becomes a dead letter. Pass [`Duration::MAX`] for the final call alone.
    ///
    /// The timer fires between inputs, in these cases:
    ///
    /// * The wall clock passes a multiple of the period, also while the source is idle.
    /// * The job restarts after it has missed one or more such times. The timer fires once.
    /// * The input ends. A later run repeats that final call only after new input.
    ///
    /// Stopping the job does not fire the timer, and the state is kept for the next run. Each partition has its own
    /// timers, which fire only while the job has that partition open.
    pub fn stateful_with_timer<St, U>(
        self,
        state: State<St>,
        apply: impl Fn(&mut St, V, &mut Vec<U>) -> Result<(), E> + Send + Sync + 'static,
        period: Duration,
        on_timer: impl Fn(&mut St, Tick, &mut Vec<U>) -> Result<(), E> + Send + Sync + 'static,
    ) -> Pipeline<J, U, false, E>
    where
        St: Serialize + DeserializeOwned + Default + Send + 'static,
        U: Send + 'static,
    {
        let apply = Arc::new(apply);
        let on_timer = Arc::new(on_timer);
        let step = move |state: &mut St, value, emit: &mut Vec<U>| apply(state, value, emit).map_err(Into::into);
        let timer = move |state: &mut St, tick, emit: &mut Vec<U>| on_timer(state, tick, emit).map_err(Into::into);
        self.then(move || Step::stateful_with_timer(state.clone(), step.clone(), period, timer.clone()).pass_errors())
    }

    /// Sets the sink. [`JobBuilder::run`] reports an invalid configuration.
    pub fn sink<K>(self, sink: K) -> JobBuilder<J, K::Sink>
    where
        K: IntoSink<Sink: TwoPhaseSink<Record = V>>,
    {
        JobBuilder::new(&self.name, self.source, self.steps, self.inline.filter(|_| self.is_pure), sink)
    }

    fn then<U: Send + 'static>(
        self,
        next: impl Fn() -> Step<Item<V>, Item<U>> + Send + Sync + 'static,
    ) -> Pipeline<J, U, false, E> {
        let Self { name, source, steps, error, .. } = self;
        Pipeline { name, source, steps: Box::new(move || steps().then(next())), inline: None, is_pure: false, error }
    }
}

#[allow(clippy::type_complexity, reason = "a closure type cannot have an alias")]
fn each<V, I: IntoIterator, E: Into<BoxError>>(
    map: Arc<impl Fn(V) -> Result<I, E> + Send + Sync + 'static>,
) -> impl Fn(Item<V>, &mut Vec<Item<I::Item>>) -> Result<(), BoxError> + Clone + Send + Sync + 'static {
    move |item, emit| {
        match item {
            Ok(value) => emit.extend(map(value).map_err(Into::into)?.into_iter().map(Ok)),
            Err(letter) => emit.push(Err(letter)),
        }
        Ok(())
    }
}
