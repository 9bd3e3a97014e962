//! The steps that wrap other steps. When a later step retries an input, they produce that input again (`retry.rs`). The
//! later step requests it through `Refetch`, whose `None` means that it cannot be produced. `counts` has the number of
//! outputs of each input, and `failures` the inputs that were rejected.

use std::time::SystemTime;

use async_trait::async_trait;

use super::{Apply, Counts, Emitted, Failure, NoRefetch, Period, Refetch, Refetched, Step, Tick};
use crate::{
    error::Cause,
    job::state::{self, Checkpointed},
};

const DIVERGED: &str = "an earlier step emitted other records when an input was repeated for a retry; move its state \
                        into a `stateful` step";

pub(super) struct Then<I, M, O> {
    first: Step<I, M>,
    second: Step<M, O>,
    /// Set once a retry has needed the state from before its batch. Until then, no batch pays for a snapshot.
    takes_snapshots: bool,
}

impl<I, M, O> Then<I, M, O> {
    pub(super) fn new(first: Step<I, M>, second: Step<M, O>) -> Self {
        Self { first, second, takes_snapshots: false }
    }
}

#[async_trait]
impl<I: Send + 'static, M: Send + 'static, O: Send + 'static> Apply<I, O> for Then<I, M, O> {
    async fn apply(&mut self, inputs: Vec<I>, source: &mut dyn Refetch<I>) -> Result<Emitted<O>, Failure> {
        // A state that cannot be saved is reported by the next checkpoint.
        let before = if self.takes_snapshots && !inputs.is_empty() {
            state::snapshot(self.first.inner.states()).await.ok()
        } else {
            None
        };
        let Emitted { records, counts, mut failures } = self.first.inner.apply(inputs, source).await?;
        let mut upstream = Upstream {
            step: &mut self.first,
            source,
            counts: &counts,
            before,
            takes_snapshots: &mut self.takes_snapshots,
        };
        let second = self.second.inner.apply(records, &mut upstream).await;
        let second = second.map_err(|failure| Failure { input: owner(&counts.ends(), failure.input), ..failure })?;
        if second.failures.is_empty() {
            return Ok(Emitted { records: second.records, counts: counts.then(second.counts), failures });
        }
        let ends = counts.ends();
        for (index, cause) in second.failures {
            failures.entry(owner(&ends, index)).or_insert(cause);
        }
        // A rejected input loses all its outputs, unless they may stem from other inputs too.
        let is_stateful = self.first.properties.is_stateful || self.second.properties.is_stateful;
        let rejected: Vec<_> = failures.keys().copied().filter(|_| !is_stateful).collect();
        let mut nothing = Emitted::with_capacity(0);
        nothing.counts.push(0, rejected.len());
        let emitted =
            Emitted { records: second.records, counts: counts.then(second.counts), failures: Default::default() };
        Ok(Emitted { failures, ..emitted.replace(&rejected, nothing) })
    }

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        self.first.inner.states().into_iter().chain(self.second.inner.states()).collect()
    }

    fn timers(&self) -> Vec<Period> {
        [self.first.inner.timers(), self.second.inner.timers()].concat()
    }

    async fn tick(&mut self, last: SystemTime, tick: Tick, rejected: &mut Vec<Cause>) -> Result<Vec<O>, Cause> {
        let fired = self.first.inner.tick(last, tick, rejected).await?;
        let applied = self.second.inner.apply(fired, &mut NoRefetch).await.map_err(|failure| failure.cause)?;
        let Emitted { mut records, failures, .. } = applied;
        rejected.extend(failures.into_values());
        records.extend(self.second.inner.tick(last, tick, rejected).await?);
        Ok(records)
    }
}

/// The input that emitted this output.
fn owner(ends: &[usize], output: usize) -> usize {
    ends.partition_point(|end| *end <= output)
}

/// Obtains a step's outputs again by repeating it.
struct Upstream<'a, I, M> {
    step: &'a mut Step<I, M>,
    source: &'a mut dyn Refetch<I>,
    counts: &'a Counts,
    /// The step's state before the batch.
    before: Option<Vec<u8>>,
    takes_snapshots: &'a mut bool,
}

impl<I: Send + 'static, M: Send + 'static> Upstream<'_, I, M> {
    async fn repeat(&mut self, wanted: Vec<usize>) -> Result<Option<(Vec<usize>, Emitted<M>)>, Cause> {
        let Some((indexes, inputs)) = self.source.fetch(wanted).await? else { return Ok(None) };
        let mut subset = Subset { source: &mut *self.source, indexes: &indexes, extract: Some };
        let emitted = self.step.inner.apply(inputs, &mut subset).await.map_err(|failure| failure.cause)?;
        Ok(Some((indexes, emitted)))
    }

    /// Repeats the whole batch from the state before it. The outputs are valid only if that leads to the same state.
    async fn repeat_with_state(&mut self) -> Result<Option<(Vec<usize>, Emitted<M>)>, Cause> {
        *self.takes_snapshots = true;
        let Some(before) = &self.before else { return Ok(None) };
        let after = state::snapshot(self.step.inner.states()).await.map_err(Cause::new)?;
        state::restore(self.step.inner.states(), before).map_err(Cause::new)?;
        let repeated = self.repeat((0..self.counts.inputs()).collect()).await?;
        let again = state::snapshot(self.step.inner.states()).await.map_err(Cause::new)?;
        Ok(repeated.filter(|_| state::is_same(&after, &again)))
    }
}

#[async_trait]
impl<I: Send + 'static, M: Send + 'static> Refetch<M> for Upstream<'_, I, M> {
    async fn fetch(&mut self, wanted: Vec<usize>) -> Result<Refetched<M>, Cause> {
        let ends = self.counts.ends();
        let properties = self.step.properties;
        let mut owners: Vec<_> = wanted.into_iter().map(|output| owner(&ends, output)).collect();
        owners.dedup();
        let repeated =
            if properties.is_stateful { self.repeat_with_state().await } else { self.repeat(owners.clone()).await };
        let Some((inputs, emitted)) = repeated? else { return Ok(None) };
        let mut indexes = Vec::new();
        let mut outputs = Vec::new();
        let mut records = emitted.records.into_iter();
        for (input, count) in inputs.into_iter().zip(emitted.counts.iter()) {
            let end_of = |input: Option<usize>| input.and_then(|input| ends.get(input)).copied().unwrap_or(0);
            let first_run = end_of(input.checked_sub(1))..end_of(Some(input));
            let own = records.by_ref().take(count);
            if first_run.len() != count {
                // An async call may get another response the second time.
                return if properties.concurrency.is_some() { Ok(None) } else { Err(Cause::new(DIVERGED)) };
            } else if !properties.is_stateful || owners.binary_search(&input).is_ok() {
                indexes.extend(first_run);
                outputs.extend(own);
            } else {
                own.for_each(drop);
            }
        }
        Ok(Some((indexes, outputs)))
    }
}

/// The inputs of a batch that are at these ascending indexes of a larger one.
struct Subset<'a, J, I> {
    source: &'a mut dyn Refetch<J>,
    indexes: &'a [usize],
    extract: fn(J) -> Option<I>,
}

#[async_trait]
impl<J: Send, I: Send> Refetch<I> for Subset<'_, J, I> {
    async fn fetch(&mut self, wanted: Vec<usize>) -> Result<Refetched<I>, Cause> {
        let outer = wanted.iter().filter_map(|index| self.indexes.get(*index).copied()).collect();
        let Some((outer, values)) = self.source.fetch(outer).await? else { return Ok(None) };
        let own = outer
            .iter()
            .zip(values)
            .filter_map(|(outer, value)| Some((self.indexes.binary_search(outer).ok()?, value)));
        Ok(own.map(|(index, value)| Some((index, (self.extract)(value)?))).collect())
    }
}

/// Applies a step to the `Ok` inputs, and passes each `Err` through in its place.
pub(super) struct PassErrors<I, O>(pub(super) Step<I, O>);

#[async_trait]
impl<I: Send + 'static, O: Send + 'static, E: Send + 'static> Apply<Result<I, E>, Result<O, E>> for PassErrors<I, O> {
    async fn apply(
        &mut self,
        inputs: Vec<Result<I, E>>,
        source: &mut dyn Refetch<Result<I, E>>,
    ) -> Result<Emitted<Result<O, E>>, Failure> {
        let mut errors = Vec::new();
        let value = |(index, input): (usize, Result<I, E>)| {
            input.map(|value| (index, value)).map_err(|error| errors.push((index, error))).ok()
        };
        let (indexes, values): (Vec<_>, Vec<_>) = inputs.into_iter().enumerate().filter_map(value).unzip();
        let applied = self.0.inner.apply(values, &mut Subset { source, indexes: &indexes, extract: Result::ok }).await;
        let outer = |index: usize| indexes.get(index).copied().unwrap_or(index);
        let mut emitted = applied.map_err(|failure| Failure { input: outer(failure.input), ..failure })?;
        emitted.failures = emitted.failures.into_iter().map(|(index, cause)| (outer(index), cause)).collect();
        Ok(merge(emitted, errors))
    }

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        self.0.inner.states()
    }

    fn timers(&self) -> Vec<Period> {
        self.0.inner.timers()
    }

    async fn tick(
        &mut self,
        last: SystemTime,
        tick: Tick,
        rejected: &mut Vec<Cause>,
    ) -> Result<Vec<Result<O, E>>, Cause> {
        Ok(self.0.inner.tick(last, tick, rejected).await?.into_iter().map(Ok).collect())
    }
}

/// Inserts each error at its input's index.
fn merge<O, E>(emitted: Emitted<O>, errors: Vec<(usize, E)>) -> Emitted<Result<O, E>> {
    let mut values = emitted.records.into_iter().map(Ok);
    if errors.is_empty() {
        return Emitted { records: values.collect(), counts: emitted.counts, failures: emitted.failures };
    }
    let mut records = Vec::with_capacity(values.len() + errors.len());
    let mut counts = Counts::default();
    let mut value_counts = emitted.counts.iter();
    let mut errors = errors.into_iter().peekable();
    for input in 0..emitted.counts.inputs() + errors.len() {
        let before = records.len();
        match errors.next_if(|(index, _)| *index == input) {
            Some((_, error)) => records.push(Err(error)),
            None => records.extend(values.by_ref().take(value_counts.next().unwrap_or(0))),
        }
        counts.push(records.len() - before, 1);
    }
    Emitted { records, counts, failures: emitted.failures }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_chain_attributes_every_output_to_its_input() {
        let below = || {
            Step::new(|number: u8, emit| {
                emit.extend(0..number);
                Ok(())
            })
        };
        let mut chain = below().then(below()).pass_errors().then(Step::pure(|item| item));
        let inputs = vec![Err('a'), Ok(3), Ok(0), Err('b'), Ok(1), Ok(2), Err('c')];
        let emitted = chain.inner.apply(inputs, &mut NoRefetch).await.unwrap();
        assert_eq!(emitted.records, [Err('a'), Ok(0), Ok(0), Ok(1), Err('b'), Ok(0), Err('c')]);
        assert_eq!(emitted.counts.iter().collect::<Vec<_>>(), [1, 3, 0, 1, 0, 1, 1]);
    }
}
