//! Takes one input past a step, for the `skip` command.

use std::{any::Any, time::SystemTime};

use async_trait::async_trait;

use super::{Checkpointed, DynStep, EmittedBatch, Failure, NoRefetch, Period, RefetchBatch, Tick, erased::ApplyBatch};
use crate::{connector::erased::Batch, error::Cause};

struct Diverting<F> {
    inner: DynStep,
    divert: F,
}

impl DynStep {
    /// Emits what `divert` returns for an input, instead of transforming that input.
    pub(in crate::job) fn diverting(self, divert: impl FnMut(&dyn Any) -> Option<Batch> + Send + 'static) -> Self {
        Self { properties: self.properties, inner: Box::new(Diverting { inner: self, divert }) }
    }
}

#[async_trait]
impl<F: FnMut(&dyn Any) -> Option<Batch> + Send> ApplyBatch for Diverting<F> {
    async fn apply(&mut self, mut inputs: Batch, source: &mut dyn RefetchBatch) -> Result<EmittedBatch, Failure> {
        let diverted = inputs.iter().enumerate().find_map(|(index, input)| Some((index + 1, (self.divert)(input)?)));
        let Some((end, outputs)) = diverted else { return self.inner.apply(inputs, source).await };
        let rest = inputs.split_off(end);
        inputs.truncate(end - 1);
        let mut emitted = self.inner.apply(inputs, source).await?;
        emitted.push(outputs);
        let later = self.inner.apply(rest, &mut NoRefetch).await;
        let later = later.map_err(|Failure { input, cause }| Failure { input: end + input, cause })?;
        emitted.records.append(later.records);
        emitted.counts.append(&later.counts);
        emitted.failures.extend(later.failures.into_iter().map(|(input, cause)| (end + input, cause)));
        Ok(emitted)
    }

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        self.inner.states()
    }

    /// A command leaves the timers to the job's next run.
    fn timers(&self) -> Vec<Period> {
        Vec::new()
    }

    async fn tick(&mut self, _: SystemTime, _: Tick) -> Result<Batch, Cause> {
        Ok(Batch::default())
    }
}
