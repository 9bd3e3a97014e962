//! The steps that call a user's function.

use async_trait::async_trait;
use futures_util::{TryFutureExt, TryStreamExt, stream::FuturesUnordered};
use serde::{Serialize, de::DeserializeOwned};

use super::{Apply, Counts, Emitted};
use crate::{
    error::{BoxError, Cause},
    job::{
        Transform,
        state::{Checkpointed, StateCell},
    },
};

/// Each call gets an empty vector, so that it cannot change another input's outputs.
fn for_each<I, O>(
    inputs: Vec<I>,
    mut call: impl FnMut(I, &mut Vec<O>) -> Result<(), Cause>,
) -> Result<Emitted<O>, Cause> {
    let (mut records, mut counts, mut emit) = (Vec::with_capacity(inputs.len()), Counts::default(), Vec::new());
    for input in inputs {
        call(input, &mut emit)?;
        counts.push(emit.len(), 1);
        if emit.len() == 1 { records.extend(emit.pop()) } else { records.append(&mut emit) }
    }
    Ok(Emitted { records, counts })
}

pub(super) struct Each<T>(pub(super) T);

#[async_trait]
impl<I: Send + 'static, O, T: Transform<I, O>> Apply<I, O> for Each<T> {
    async fn apply(&mut self, inputs: Vec<I>) -> Result<Emitted<O>, Cause> {
        for_each(inputs, |input, emit| self.0.apply(input, emit))
    }
}

pub(super) struct Pure<F>(pub(super) F);

#[async_trait]
impl<I: Send + 'static, O, F: Fn(I) -> O + Send> Apply<I, O> for Pure<F> {
    async fn apply(&mut self, inputs: Vec<I>) -> Result<Emitted<O>, Cause> {
        let mut counts = Counts::default();
        counts.push(1, inputs.len());
        Ok(Emitted { records: inputs.into_iter().map(&self.0).collect(), counts })
    }
}

pub(super) struct Stateful<St, F> {
    pub(super) cell: StateCell<St>,
    pub(super) transform: F,
}

#[async_trait]
impl<I: Send + 'static, O, St, F> Apply<I, O> for Stateful<St, F>
where
    St: Serialize + DeserializeOwned + Default + Send + 'static,
    F: Fn(&mut St, I, &mut Vec<O>) -> Result<(), BoxError> + Send,
{
    async fn apply(&mut self, inputs: Vec<I>) -> Result<Emitted<O>, Cause> {
        for_each(inputs, |input, emit| (self.transform)(&mut self.cell.value, input, emit).map_err(Cause::new))
    }

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        vec![&mut self.cell]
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
    async fn apply(&mut self, inputs: Vec<I>) -> Result<Emitted<O>, Cause> {
        let (mut running, mut finished) = (FuturesUnordered::new(), Vec::with_capacity(inputs.len()));
        for (index, input) in inputs.into_iter().enumerate() {
            if running.len() == self.limit {
                finished.extend(running.try_next().await?);
            }
            running.push(numbered(index, (self.call)(input)));
        }
        while let Some(result) = running.try_next().await? {
            finished.push(result);
        }
        finished.sort_unstable_by_key(|(index, _)| *index);
        for_each(finished, |(_, outputs), emit| {
            emit.extend(outputs);
            Ok(())
        })
    }
}

fn numbered<T>(
    index: usize,
    call: impl Future<Output = Result<T, BoxError>> + Send,
) -> impl Future<Output = Result<(usize, T), Cause>> + Send {
    call.map_ok(move |outputs| (index, outputs)).map_err(Cause::new)
}
