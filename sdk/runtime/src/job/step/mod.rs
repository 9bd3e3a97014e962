//! Transforms as the driver runs them: one whole batch per call.

mod chain;
mod counts;
mod emitted;
mod erased;
mod kinds;
mod panics;
mod retry;
mod timer;

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};

pub use self::timer::Tick;
use self::{
    chain::{PassErrors, Then},
    emitted::Emitted,
    kinds::{Borrowing, Concurrent, Each, OnTimer, Pure, Stateful},
    retry::{Refetch, Refetched, Retried},
};
pub(super) use self::{
    counts::Counts,
    emitted::EmittedBatch,
    erased::{DynStep, RefetchBatch},
    retry::NoRefetch,
    timer::Period,
};
use super::{
    State,
    state::{Checkpointed, StateCell},
};
use crate::error::{BoxError, Cause};

/// An error that ends the attempt, and the index of its input in the batch.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) input: usize,
    pub(super) cause: Cause,
}

#[async_trait]
trait Apply<I, O>: Send {
    /// `source` supplies inputs a second time, for retries.
    async fn apply(&mut self, inputs: Vec<I>, source: &mut dyn Refetch<I>) -> Result<Emitted<O>, Failure>;

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        Vec::new()
    }

    fn timers(&self) -> Vec<Period> {
        Vec::new()
    }

    /// Fires the timers that have become due since `last`, and returns their outputs. Adds to `rejected` why later
    /// steps have rejected any.
    async fn tick(&mut self, _last: SystemTime, _tick: Tick, _rejected: &mut Vec<Cause>) -> Result<Vec<O>, Cause> {
        Ok(Vec::new())
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Properties {
    /// A second run from the same checkpointed state has the same result and no side effects.
    pub(super) is_repeatable: bool,
    pub(super) is_stateful: bool,
    /// It can fail on an input that it has consumed, so the job may need that input again.
    pub(super) is_fallible: bool,
    /// `None` for a synchronous step.
    pub(super) concurrency: Option<usize>,
    /// It consists of several steps. The first only decodes the source's records.
    pub(super) is_chain: bool,
}

impl Properties {
    const STATEFUL: Self =
        Self { is_repeatable: true, is_stateful: true, is_fallible: true, concurrency: None, is_chain: false };

    /// A stateful step counts as repeatable without any declaration.
    pub(super) const fn is_pure(self) -> bool {
        self.is_repeatable && !self.is_stateful
    }

    /// Whether a second run must emit as many records as the first, and nothing guarantees it. An async call may get
    /// another response.
    pub(super) fn may_hide_state(self) -> bool {
        !self.is_repeatable && self.concurrency.is_none()
    }
}

/// A transform that may be asynchronous, stateful, or a chain of other steps. A function that returns
/// [`Cause::invalid_record`] makes its input a dead letter.
pub(super) struct Step<I, O> {
    inner: Box<dyn Apply<I, O>>,
    pub(super) properties: Properties,
}

impl<I, O> fmt::Debug for Step<I, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Step").field(&self.properties).finish()
    }
}

impl<I: Send + 'static, O: Send + 'static> Step<I, O> {
    /// Calls `transform` for each input. Variables that it captures are not checkpointed.
    pub(super) fn new(mut transform: impl FnMut(I, &mut Vec<O>) -> Result<(), BoxError> + Send + 'static) -> Self {
        let transform = move |input, emit: &mut Vec<O>| transform(input, emit).map_err(Cause::new);
        let properties = Properties { is_fallible: true, ..Properties::default() };
        Self { inner: Box::new(Each { transform, is_retried: false }), properties }
    }

    /// Runs up to `limit` calls at once, and emits their outputs in input order. Temporary failures are retried.
    pub(super) fn concurrent<F, Fut, Outputs>(limit: usize, call: F) -> Self
    where
        F: Fn(I) -> Fut + Send + 'static,
        Fut: Future<Output = Result<Outputs, BoxError>> + Send + 'static,
        Outputs: IntoIterator<Item = O> + Send + 'static,
    {
        let limit = limit.max(1);
        let properties = Properties { is_fallible: true, concurrency: Some(limit), ..Properties::default() };
        Self { inner: Box::new(Retried::new(Concurrent { limit, call })), properties }
    }

    /// Calls `transform` with a state that commits with the output. `Pipeline::stateful` has the rules.
    pub(super) fn stateful<St, F>(state: State<St>, transform: F) -> Self
    where
        St: Serialize + DeserializeOwned + Default + Send + 'static,
        F: Fn(&mut St, I, &mut Vec<O>) -> Result<(), BoxError> + Send + 'static,
    {
        let step = Stateful::<St, F, O> { cell: StateCell::new(state), transform, timer: None };
        Self { inner: Box::new(step), properties: Properties::STATEFUL }
    }

    pub(super) fn stateful_with_timer<St, F, T>(state: State<St>, transform: F, period: Duration, on_timer: T) -> Self
    where
        St: Serialize + DeserializeOwned + Default + Send + 'static,
        F: Fn(&mut St, I, &mut Vec<O>) -> Result<(), BoxError> + Send + 'static,
        T: Fn(&mut St, Tick, &mut Vec<O>) -> Result<(), BoxError> + Send + 'static,
    {
        let on_timer: OnTimer<St, O> = Box::new(on_timer);
        let step = Stateful { cell: StateCell::new(state), transform, timer: Some((Period::new(period), on_timer)) };
        Self { inner: Box::new(step), properties: Properties::STATEFUL }
    }

    pub(super) fn then<P: Send + 'static>(self, next: Step<O, P>) -> Step<I, P> {
        let first = self.properties;
        let second = next.properties;
        let properties = Properties {
            is_chain: true,
            is_repeatable: first.is_repeatable && second.is_repeatable,
            is_stateful: first.is_stateful || second.is_stateful,
            is_fallible: first.is_fallible || second.is_fallible,
            concurrency: first.concurrency.max(second.concurrency),
        };
        Step { inner: Box::new(Then::new(self, next)), properties }
    }

    /// Applies this step to the `Ok` inputs, and emits each `Err` unchanged in its place.
    pub(super) fn pass_errors<E: Send + 'static>(self) -> Step<Result<I, E>, Result<O, E>> {
        Step { properties: self.properties, inner: Box::new(PassErrors(self)) }
    }

    /// Maps each input with a function that has no state and no side effects. The job may call it again instead of
    /// keeping its outputs in memory.
    pub(super) fn pure(map: impl Fn(I) -> O + Send + 'static) -> Self {
        Self { inner: Box::new(Pure(map)), properties: Properties { is_repeatable: true, ..Properties::default() } }
    }

    /// Like `new`, for a function that may be called again after a temporary error.
    pub(super) fn retried(call: impl Fn(I, &mut Vec<O>) -> Result<(), BoxError> + Send + 'static) -> Self {
        let transform = move |input, emit: &mut Vec<O>| call(input, emit).map_err(Cause::new);
        let properties = Properties { is_fallible: true, ..Properties::default() };
        Self { inner: Box::new(Retried::new(Each { transform, is_retried: true })), properties }
    }

    /// Like `pure`, for a function that returns its input with each temporary error.
    pub(super) fn borrowing(map: impl Fn(I) -> Result<O, (I, Cause)> + Send + 'static) -> Self {
        let properties = Properties { is_repeatable: true, ..Properties::default() };
        Self { inner: Box::new(Borrowing { map, backoff: Default::default() }), properties }
    }

    pub(super) fn repeatable(mut self) -> Self {
        self.properties.is_repeatable = true;
        self
    }

    pub(super) fn infallible(mut self) -> Self {
        self.properties.is_fallible = false;
        self
    }
}
