//! The steps that wrap other steps.

use async_trait::async_trait;

use super::{Apply, Counts, Emitted, Step};
use crate::{error::Cause, job::state::Checkpointed};

pub(super) struct Then<I, M, O>(pub(super) Step<I, M>, pub(super) Step<M, O>);

#[async_trait]
impl<I: Send + 'static, M: Send + 'static, O: Send + 'static> Apply<I, O> for Then<I, M, O> {
    async fn apply(&mut self, inputs: Vec<I>) -> Result<Emitted<O>, Cause> {
        let first = self.0.apply(inputs).await?;
        let second = self.1.apply(first.records).await?;
        Ok(Emitted { records: second.records, counts: first.counts.then(second.counts) })
    }

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        self.0.states().into_iter().chain(self.1.states()).collect()
    }
}

pub(super) struct PassErrors<I, O>(pub(super) Step<I, O>);

#[async_trait]
impl<I: Send + 'static, O: Send + 'static, E: Send + 'static> Apply<Result<I, E>, Result<O, E>> for PassErrors<I, O> {
    async fn apply(&mut self, inputs: Vec<Result<I, E>>) -> Result<Emitted<Result<O, E>>, Cause> {
        let mut errors = Vec::new();
        let value = |(index, input): (usize, Result<I, E>)| input.map_err(|error| errors.push((index, error))).ok();
        let values = inputs.into_iter().enumerate().filter_map(value).collect();
        Ok(merge(self.0.apply(values).await?, errors))
    }

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        self.0.states()
    }
}

/// Inserts each error at its input's index.
fn merge<O, E>(emitted: Emitted<O>, errors: Vec<(usize, E)>) -> Emitted<Result<O, E>> {
    let mut values = emitted.records.into_iter().map(Ok);
    if errors.is_empty() {
        return Emitted { records: values.collect(), counts: emitted.counts };
    }
    let (mut records, mut counts) = (Vec::with_capacity(values.len() + errors.len()), Counts::default());
    let (mut value_counts, mut errors) = (emitted.counts.iter(), errors.into_iter().peekable());
    for input in 0..emitted.counts.inputs() + errors.len() {
        let before = records.len();
        match errors.next_if(|(index, _)| *index == input) {
            Some((_, error)) => records.push(Err(error)),
            None => records.extend(values.by_ref().take(value_counts.next().unwrap_or(0))),
        }
        counts.push(records.len() - before, 1);
    }
    Emitted { records, counts }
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
        let emitted = chain.apply(vec![Err('a'), Ok(3), Ok(0), Err('b'), Ok(1), Ok(2), Err('c')]).await.unwrap();
        assert_eq!(emitted.records, [Err('a'), Ok(0), Ok(0), Ok(1), Err('b'), Ok(0), Err('c')]);
        assert_eq!(emitted.counts.iter().collect::<Vec<_>>(), [1, 3, 0, 1, 0, 1, 1]);
    }
}
