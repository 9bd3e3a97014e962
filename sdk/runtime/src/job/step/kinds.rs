//! The steps that call a user's function.

use std::{panic::AssertUnwindSafe, time::SystemTime};

use async_trait::async_trait;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Apply, Emitted, Failure, Period, Refetch, Tick,
    panics::{catch, cause_of},
    retry::{Backoff, Breaker},
};
use crate::{
    error::{BoxError, Cause},
    job::state::{Checkpointed, StateCell},
};

/// Each call gets an empty vector, so that it cannot change another input's outputs. A rejection, or a temporary error
/// that will be retried, affects only its own input.
fn for_each<I, O>(
    inputs: impl ExactSizeIterator<Item = I>,
    is_retried: bool,
    mut call: impl FnMut(I, &mut Vec<O>) -> Result<(), Cause>,
) -> Result<Emitted<O>, Failure> {
    let mut emitted = Emitted::with_capacity(inputs.len());
    let mut emit = Vec::new();
    for (index, input) in inputs.enumerate() {
        if let Err(cause) = catch(|| call(input, &mut emit)).flatten() {
            if !(cause.is_invalid_record() || (is_retried && cause.is_temporary())) {
                return Err(Failure { input: index, cause });
            }
            emitted.failures.insert(index, cause);
            emit.clear();
        }
        emitted.push(&mut emit);
    }
    Ok(emitted)
}

pub(super) struct Each<T> {
    pub(super) transform: T,
    pub(super) is_retried: bool,
}

#[async_trait]
impl<I: Send + 'static, O, T: FnMut(I, &mut Vec<O>) -> Result<(), Cause> + Send> Apply<I, O> for Each<T> {
    async fn apply(&mut self, inputs: Vec<I>, _: &mut dyn Refetch<I>) -> Result<Emitted<O>, Failure> {
        let mut breaker = Breaker::default(); // During an outage, it fails the remaining calls without making them.
        for_each(inputs.into_iter(), self.is_retried, |input, emit| {
            breaker.check()?;
            breaker.note((self.transform)(input, emit))
        })
    }
}

pub(super) struct Pure<F>(pub(super) F);

#[async_trait]
impl<I: Send + 'static, O, F: Fn(I) -> O + Send> Apply<I, O> for Pure<F> {
    async fn apply(&mut self, inputs: Vec<I>, _: &mut dyn Refetch<I>) -> Result<Emitted<O>, Failure> {
        let mut emitted = Emitted::with_capacity(0);
        emitted.counts.push(1, inputs.len()); // Each input has exactly one output.
        let mut done = 0;
        let mapped = catch(|| inputs.into_iter().map(&self.0).inspect(|_| done += 1).collect());
        emitted.records = mapped.map_err(|cause| Failure { input: done, cause })?;
        Ok(emitted)
    }
}

/// A map whose function returns its input with each temporary error, so that a retry needs no second read.
pub(super) struct Borrowing<F> {
    pub(super) map: F,
    pub(super) backoff: Backoff,
}

#[async_trait]
impl<I: Send + 'static, O: Send, F: Fn(I) -> Result<O, (I, Cause)> + Send> Apply<I, O> for Borrowing<F> {
    async fn apply(&mut self, inputs: Vec<I>, _: &mut dyn Refetch<I>) -> Result<Emitted<O>, Failure> {
        let mut emitted = Emitted::with_capacity(inputs.len());
        emitted.counts.push(1, inputs.len());
        for (index, mut input) in inputs.into_iter().enumerate() {
            for retries in 0.. {
                let cause;
                (input, cause) = match catch(|| (self.map)(input)).map_err(|cause| Failure { input: index, cause })? {
                    Ok(output) => {
                        emitted.records.push(output);
                        break;
                    }
                    Err(failed) => failed,
                };
                self.backoff.wait(retries, Failure { input: index, cause }).await?;
            }
        }
        Ok(emitted)
    }
}

pub(super) type OnTimer<St, O> = Box<dyn Fn(&mut St, Tick, &mut Vec<O>) -> Result<(), BoxError> + Send>;

pub(super) struct Stateful<St: Default + Send + 'static, F, O> {
    pub(super) cell: StateCell<St>,
    pub(super) transform: F,
    pub(super) timer: Option<(Period, OnTimer<St, O>)>,
}

#[async_trait]
impl<I: Send + 'static, O, St, F> Apply<I, O> for Stateful<St, F, O>
where
    St: Serialize + DeserializeOwned + Default + Send + 'static,
    F: Fn(&mut St, I, &mut Vec<O>) -> Result<(), BoxError> + Send,
{
    async fn apply(&mut self, inputs: Vec<I>, _: &mut dyn Refetch<I>) -> Result<Emitted<O>, Failure> {
        for_each(inputs.into_iter(), false, |input, emit| {
            (self.transform)(&mut self.cell.value, input, emit).map_err(Cause::new)
        })
    }

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        vec![&mut self.cell]
    }

    fn timers(&self) -> Vec<Period> {
        self.timer.iter().map(|(period, _)| *period).collect()
    }

    async fn tick(&mut self, last: SystemTime, tick: Tick, _: &mut Vec<Cause>) -> Result<Vec<O>, Cause> {
        let mut emit = Vec::new();
        if let Some((period, on_timer)) = &self.timer
            && period.fires(last, tick)
        {
            on_timer(&mut self.cell.value, tick, &mut emit).map_err(Cause::new)?;
        }
        Ok(emit)
    }
}

pub(super) struct Concurrent<F> {
    pub(super) limit: usize,
    pub(super) call: F,
}

#[async_trait]
impl<I: Send + 'static, O, F, Fut, Outputs> Apply<I, O> for Concurrent<F>
where
    F: Fn(I) -> Fut + Send,
    Fut: Future<Output = Result<Outputs, BoxError>> + Send + 'static,
    Outputs: IntoIterator<Item = O> + Send + 'static,
{
    /// Sorts the results afterwards, so that one slow call does not keep later ones from starting.
    async fn apply(&mut self, inputs: Vec<I>, _: &mut dyn Refetch<I>) -> Result<Emitted<O>, Failure> {
        let mut running = FuturesUnordered::new();
        let mut finished = Vec::with_capacity(inputs.len());
        let mut inputs = inputs.into_iter().enumerate();
        let mut breaker = Breaker::default();
        loop {
            while running.len() < self.limit
                && let Some((index, input)) = inputs.next()
            {
                match breaker.check().and_then(|()| catch(|| (self.call)(input))) {
                    Ok(call) => running.push(numbered(index, call)),
                    Err(cause) => finished.push((index, Err(cause))),
                }
            }
            let Some((index, result)) = running.next().await else { break };
            match breaker.note(result) {
                Err(cause) if !cause.is_temporary() && !cause.is_invalid_record() => {
                    return Err(Failure { input: index, cause });
                }
                result => finished.push((index, result)),
            }
        }
        finished.sort_unstable_by_key(|(index, _)| *index);
        for_each(finished.into_iter(), true, |(_, result), emit| result.map(|outputs| emit.extend(outputs)))
    }
}

fn numbered<T>(
    index: usize,
    call: impl Future<Output = Result<T, BoxError>> + Send,
) -> impl Future<Output = (usize, Result<T, Cause>)> + Send {
    let call = AssertUnwindSafe(call).catch_unwind();
    call.map(move |result| (index, result.map_err(cause_of).and_then(|result| result.map_err(Cause::new))))
}
