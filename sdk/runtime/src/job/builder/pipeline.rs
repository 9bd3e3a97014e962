//! The builder's first half: the source and the transforms.

use std::sync::Arc;

use serde::{Serialize, de::DeserializeOwned};

use super::{
    connectors::{IntoSink, JobSource, RecordOf},
    dead_letter::Item,
    options::JobBuilder,
};
use crate::{
    connector::TwoPhaseSink,
    error::{BoxError, Cause},
    job::{State, Step},
};

/// Creates the transform, once per split.
pub(super) type Steps<J, V> = Box<dyn Fn() -> Step<RecordOf<J>, Item<V>> + Send + Sync>;

/// A job without a source yet.
#[derive(Debug, Clone)]
#[must_use]
pub struct NamedJob(pub(super) String);

impl NamedJob {
    /// Sets the source.
    pub fn source<J: JobSource>(self, source: J) -> Pipeline<J, J::Value, true> {
        let steps = Box::new(|| Step::pure(|record| J::value(record).map_err(Box::new)));
        Pipeline { name: self.0, source, steps }
    }
}

/// A source and its transforms, which yield values of type `V`. `IS_SOURCE` holds until the first transform.
///
/// A transform runs again for uncommitted inputs after an outage or a restart. Its errors stop the job.
#[must_use]
pub struct Pipeline<J: JobSource, V, const IS_SOURCE: bool = false> {
    name: String,
    source: J,
    steps: Steps<J, V>,
}

impl<J: JobSource> Pipeline<J, J::Value, true> {
    /// Decodes or validates each input. An error makes the input a dead letter, so the result must depend on the input
    /// alone.
    pub fn parse<U: Send + 'static>(
        self,
        parse: impl Fn(&J::Value) -> Result<U, BoxError> + Send + Sync + 'static,
    ) -> Pipeline<J, U> {
        let parse = Arc::new(parse);
        let step = move |record: RecordOf<J>| match J::value_ref(&record).map(&*parse) {
            Some(parsed) => parsed.map_err(|error| Box::new(J::dead_letter(&record, Cause::new(error).to_string()))),
            None => {
                let fallback = J::dead_letter(&record, "the record is unreadable".to_owned());
                Err(Box::new(J::value(record).err().unwrap_or(fallback)))
            }
        };
        Pipeline { name: self.name, source: self.source, steps: Box::new(move || Step::pure(step.clone())) }
    }
}

impl<J: JobSource, V: Send + 'static, const IS_SOURCE: bool> Pipeline<J, V, IS_SOURCE> {
    /// Replaces each value.
    pub fn map<U: Send + 'static>(self, map: impl Fn(V) -> U + Send + Sync + 'static) -> Pipeline<J, U> {
        self.try_map(move |value| Ok(map(value)))
    }

    /// Like [`map`](Self::map), with `?` for any error.
    pub fn try_map<U: Send + 'static>(
        self,
        map: impl Fn(V) -> Result<U, BoxError> + Send + Sync + 'static,
    ) -> Pipeline<J, U> {
        self.try_flat_map(move |value| map(value).map(Some))
    }

    /// Keeps the values for which `keep` returns `true`.
    pub fn filter(self, keep: impl Fn(&V) -> bool + Send + Sync + 'static) -> Pipeline<J, V> {
        self.try_filter(move |value| Ok(keep(value)))
    }

    /// Like [`filter`](Self::filter), with `?` for any error.
    pub fn try_filter(self, keep: impl Fn(&V) -> Result<bool, BoxError> + Send + Sync + 'static) -> Pipeline<J, V> {
        self.try_flat_map(move |value| Ok(keep(&value)?.then_some(value)))
    }

    /// Replaces each value with any number of values. If the sink rejects one of them, none is written.
    pub fn flat_map<I>(self, map: impl Fn(V) -> I + Send + Sync + 'static) -> Pipeline<J, I::Item>
    where
        I: IntoIterator<Item: Send + 'static>,
    {
        self.try_flat_map(move |value| Ok(map(value)))
    }

    /// Like [`flat_map`](Self::flat_map), with `?` for any error.
    pub fn try_flat_map<I>(self, map: impl Fn(V) -> Result<I, BoxError> + Send + Sync + 'static) -> Pipeline<J, I::Item>
    where
        I: IntoIterator<Item: Send + 'static>,
    {
        let map = Arc::new(map);
        let step = move |item: Item<V>, emit: &mut Vec<Item<I::Item>>| {
            match item {
                Ok(value) => emit.extend(map(value)?.into_iter().map(Ok)),
                Err(letter) => emit.push(Err(letter)),
            }
            Ok(())
        };
        self.then(move || Step::new(step.clone()))
    }

    /// Replaces each value asynchronously, with up to `concurrency` calls in flight. The order is preserved. Return
    /// [`Cause::temporary`] for an outage that the job should wait out.
    pub fn map_async<U, F>(self, concurrency: usize, map: impl Fn(V) -> F + Send + Sync + 'static) -> Pipeline<J, U>
    where
        U: Send + 'static,
        F: Future<Output = Result<U, BoxError>> + Send + 'static,
    {
        let map = Arc::new(map);
        let step = move |value| futures_util::TryFutureExt::map_ok(map(value), Some);
        self.then(move || Step::concurrent(concurrency, step.clone()).pass_errors())
    }

    /// Transforms each value with a state that commits atomically with the output and the source position.
    pub fn stateful<St, U>(
        self,
        state: State<St>,
        apply: impl Fn(&mut St, V, &mut Vec<U>) -> Result<(), BoxError> + Send + Sync + 'static,
    ) -> Pipeline<J, U>
    where
        St: Serialize + DeserializeOwned + Default + Send + 'static,
        U: Send + 'static,
    {
        let apply = Arc::new(apply);
        let step = move |state: &mut St, value, emit: &mut Vec<U>| apply(state, value, emit);
        self.then(move || Step::stateful(state.clone(), step.clone()).pass_errors())
    }

    /// Sets the sink. [`JobBuilder::run`] reports an invalid configuration.
    pub fn sink<K>(self, sink: K) -> JobBuilder<J, K::Sink>
    where
        K: IntoSink<Sink: TwoPhaseSink<Record = V>>,
    {
        JobBuilder::new(&self.name, self.source, self.steps, sink)
    }

    fn then<U: Send + 'static>(
        self,
        next: impl Fn() -> Step<Item<V>, Item<U>> + Send + Sync + 'static,
    ) -> Pipeline<J, U> {
        let Self { name, source, steps } = self;
        Pipeline { name, source, steps: Box::new(move || steps().then(next())) }
    }
}
