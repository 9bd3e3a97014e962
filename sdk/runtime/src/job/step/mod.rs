//! Transforms as the driver runs them: one whole batch per call.

mod chain;
mod counts;
mod kinds;

use std::fmt;

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};

pub(super) use self::counts::Counts;
use self::{
    chain::{PassErrors, Then},
    kinds::{Concurrent, Each, Pure, Stateful},
};
use super::{
    State, Transform,
    state::{Checkpointed, StateCell},
};
use crate::error::{BoxError, Cause};

/// The outputs of a batch, and how many of them belong to each input.
pub(super) struct Emitted<O> {
    pub(super) records: Vec<O>,
    pub(super) counts: Counts,
}

#[async_trait]
trait Apply<I, O>: Send {
    async fn apply(&mut self, inputs: Vec<I>) -> Result<Emitted<O>, Cause>;

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        Vec::new()
    }
}

/// The properties that determine how the driver schedules a step.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Properties {
    /// A second run from the same checkpointed state has the same result and no side effects.
    pub(super) is_repeatable: bool,
    pub(super) is_stateful: bool,
    /// `None` for a synchronous step.
    pub(super) concurrency: Option<usize>,
}

/// A transform that may be asynchronous, stateful, or a chain of other steps. Run it with
/// [`Job::from_step`](super::Job::from_step). An error from any of its functions ends the run.
pub struct Step<I, O> {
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
    pub fn new(mut transform: impl FnMut(I, &mut Vec<O>) -> Result<(), BoxError> + Send + 'static) -> Self {
        Self::from_transform(move |input, emit: &mut Vec<O>| transform(input, emit).map_err(Cause::new))
    }

    /// Runs up to `limit` calls at once (at least 1), and emits their outputs in input order. Calls for uncommitted inputs
    /// are repeated after a restart.
    pub fn concurrent<F, Fut, Outputs>(limit: usize, call: F) -> Self
    where
        F: Fn(I) -> Fut + Send + 'static,
        Fut: Future<Output = Result<Outputs, BoxError>> + Send + 'static,
        Outputs: IntoIterator<Item = O> + Send + 'static,
    {
        let limit = limit.max(1);
        let properties = Properties { concurrency: Some(limit), ..Properties::default() };
        Self { inner: Box::new(Concurrent { limit, call }), properties }
    }

    /// Calls `transform` with a state that commits atomically with the output and the source position. The state starts
    /// as `St::default()`.
    ///
    /// The result must depend only on the state and the input: the job may restore the state and repeat calls. An input
    /// changes the state even if the sink then rejects its outputs.
    pub fn stateful<St, F>(state: State<St>, transform: F) -> Self
    where
        St: Serialize + DeserializeOwned + Default + Send + 'static,
        F: Fn(&mut St, I, &mut Vec<O>) -> Result<(), BoxError> + Send + 'static,
    {
        let properties = Properties { is_repeatable: true, is_stateful: true, concurrency: None };
        Self { inner: Box::new(Stateful { cell: StateCell::new(state), transform }), properties }
    }

    /// Passes this step's outputs to `next`.
    #[must_use]
    pub fn then<P: Send + 'static>(self, next: Step<O, P>) -> Step<I, P> {
        let (first, second) = (self.properties, next.properties);
        let properties = Properties {
            is_repeatable: first.is_repeatable && second.is_repeatable,
            is_stateful: first.is_stateful || second.is_stateful,
            concurrency: first.concurrency.max(second.concurrency),
        };
        Step { inner: Box::new(Then(self, next)), properties }
    }

    /// Applies this step to the `Ok` inputs, and emits each `Err` unchanged in its place.
    #[must_use]
    pub fn pass_errors<E: Send + 'static>(self) -> Step<Result<I, E>, Result<O, E>> {
        Step { properties: self.properties, inner: Box::new(PassErrors(self)) }
    }

    /// Maps each input with a function that has no state and no side effects. The job may call it again instead of
    /// keeping its outputs in memory.
    pub fn pure(map: impl Fn(I) -> O + Send + 'static) -> Self {
        Self { inner: Box::new(Pure(map)), properties: Properties { is_repeatable: true, ..Properties::default() } }
    }

    pub(super) fn from_transform(transform: impl Transform<I, O>) -> Self {
        Self { inner: Box::new(Each(transform)), properties: Properties::default() }
    }

    pub(super) async fn apply(&mut self, inputs: Vec<I>) -> Result<Emitted<O>, Cause> {
        self.inner.apply(inputs).await
    }

    /// The states of the chain, in order.
    pub(super) fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        self.inner.states()
    }
}
