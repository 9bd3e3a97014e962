//! A step without its record types, as the driver runs it.

use std::{ops::Range, time::SystemTime};

use async_trait::async_trait;

use super::{Checkpointed, EmittedBatch, Failure, NoRefetch, Period, Properties, Refetch, Refetched, Step, Tick};
use crate::{connector::erased::Batch, error::Cause};

pub(in crate::job) struct DynStep {
    pub(in crate::job) chain: Box<dyn ApplyBatch>,
    pub(in crate::job) properties: Properties,
}

#[async_trait]
pub(in crate::job) trait ApplyBatch: Send {
    async fn apply(&mut self, inputs: Batch, source: &mut dyn RefetchBatch) -> Result<EmittedBatch, Failure>;

    /// The states of the chain, in order.
    fn states(&mut self) -> Vec<&mut dyn Checkpointed>;

    fn timers(&self) -> Vec<Period>;

    /// Fires the timers that have become due since `last`, and returns their outputs.
    async fn tick(&mut self, last: SystemTime, tick: Tick, rejected: &mut Vec<Cause>) -> Result<Batch, Cause>;
}

/// The source's side of a retry.
#[async_trait]
pub(in crate::job) trait RefetchBatch: Send {
    /// Obtains these inputs of the batch again; `None` if that is impossible.
    async fn fetch_range(&mut self, inputs: Range<usize>) -> Option<Batch>;
}

#[async_trait]
impl RefetchBatch for NoRefetch {
    async fn fetch_range(&mut self, _: Range<usize>) -> Option<Batch> {
        None
    }
}

impl DynStep {
    pub(in crate::job) fn new<I: Send + 'static, O: Send + 'static>(step: Step<I, O>) -> Self {
        Self { properties: step.properties, chain: Box::new(step) }
    }
}

#[async_trait]
impl<I: Send + 'static, O: Send + 'static> ApplyBatch for Step<I, O> {
    async fn apply(&mut self, inputs: Batch, source: &mut dyn RefetchBatch) -> Result<EmittedBatch, Failure> {
        Ok(self.inner.apply(inputs.into_vec(), &mut SourceInputs(source)).await?.erase())
    }

    fn states(&mut self) -> Vec<&mut dyn Checkpointed> {
        self.inner.states()
    }

    fn timers(&self) -> Vec<Period> {
        self.inner.timers()
    }

    async fn tick(&mut self, last: SystemTime, tick: Tick, rejected: &mut Vec<Cause>) -> Result<Batch, Cause> {
        self.inner.tick(last, tick, rejected).await.map(Batch::new)
    }
}

/// Supplies the inputs of a chain's first step.
struct SourceInputs<'a>(&'a mut dyn RefetchBatch);

#[async_trait]
impl<I: Send + 'static> Refetch<I> for SourceInputs<'_> {
    async fn fetch(&mut self, wanted: Vec<usize>) -> Result<Refetched<I>, Cause> {
        let (Some(&start), Some(&last)) = (wanted.first(), wanted.last()) else { return Ok(None) };
        let Some(records) = self.0.fetch_range(start..last + 1).await else { return Ok(None) };
        let records = (start..).zip(records.into_vec::<I>());
        Ok(Some(records.filter(|(index, _)| wanted.binary_search(index).is_ok()).unzip()))
    }
}
