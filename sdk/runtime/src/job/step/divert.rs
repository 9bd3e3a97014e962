//! Takes one input past a step, for the `skip` command.

use async_trait::async_trait;

use super::{Apply, Checkpointed, Emitted, Failure, NoRefetch, Refetch, Step};

struct Diverting<I, O, F> {
    inner: Step<I, O>,
    divert: F,
}

impl<I: Send + 'static, O: Send + 'static> Step<I, O> {
    /// Emits what `divert` returns for an input, instead of transforming that input.
    pub(in crate::job) fn diverting(self, divert: impl FnMut(&I) -> Option<Vec<O>> + Send + 'static) -> Self {
        Self { properties: self.properties, inner: Box::new(Diverting { inner: self, divert }) }
    }
}

#[async_trait]
impl<I: Send + 'static, O: Send + 'static, F: FnMut(&I) -> Option<Vec<O>> + Send> Apply<I, O> for Diverting<I, O, F> {
    async fn apply(&mut self, mut inputs: Vec<I>, source: &mut dyn Refetch<I>) -> Result<Emitted<O>, Failure> {
        let diverted = inputs.iter().enumerate().find_map(|(index, input)| Some((index + 1, (self.divert)(input)?)));
        let Some((end, mut outputs)) = diverted else { return self.inner.apply(inputs, source).await };
        let rest = inputs.split_off(end);
        inputs.pop();
        let mut emitted = self.inner.apply(inputs, source).await?;
        emitted.push(&mut outputs);
        let later = self.inner.apply(rest, &mut NoRefetch).await;
        let later = later.map_err(|Failure { input, cause }| Failure { input: end + input, cause })?;
        emitted.records.extend(later.records);
        emitted.counts.append(&later.counts);
        emitted.failures.extend(later.failures.into_iter().map(|(input, cause)| (end + input, cause)));
        Ok(emitted)
    }

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        self.inner.states()
    }
}
