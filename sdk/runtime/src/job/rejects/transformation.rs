//! A job's transform together with its dead-letter handler.

use std::{any::Any, ops::Range};

use async_trait::async_trait;

use super::{DeadLetter, Inputs, items::FindLetters};
use crate::{
    connector::erased::Batch,
    error::Cause,
    job::{
        JobError,
        step::{DynStep, EmittedBatch, Failure, Properties, RefetchBatch},
    },
    runtime::RuntimeError,
};

/// Maps a batch of one rejected input to the outputs that replace it.
type Handler = Box<dyn FnMut(Batch, &Rejection) -> Result<Batch, Cause> + Send>;

/// Why the sink or the transform rejected an input, and where that input is.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Rejection {
    /// The source position after the input, in `Debug` format.
    pub behind: String,
    /// The same position, as the source [describes](crate::job::Source::describe) it.
    pub position: String,
    /// The sink's error, or [`RuntimeError::InvalidRecord`] for a rejection by the transform.
    pub error: RuntimeError,
}

pub(in crate::job) struct Transformation {
    pub(in crate::job) step: DynStep,
    pub(in crate::job) handler: Option<Handler>,
    pub(in crate::job) find_letters: FindLetters,
    /// Creates the dead letter of a record, for the position that it carries.
    pub(in crate::job) dead_letter: Option<fn(&dyn Any, String) -> DeadLetter>,
}

/// The facts about a [`Transformation`] that the writer needs while another thread runs it.
#[derive(Clone, Copy)]
pub(in crate::job) struct Traits {
    pub(in crate::job) step: Properties,
    pub(in crate::job) has_handler: bool,
    pub(in crate::job) find_letters: FindLetters,
}

impl Transformation {
    pub(in crate::job) fn new(step: DynStep) -> Self {
        Self { step, handler: None, find_letters: |_| Vec::new(), dead_letter: None }
    }

    pub(in crate::job) fn traits(&self) -> Traits {
        Traits { step: self.step.properties, has_handler: self.handler.is_some(), find_letters: self.find_letters }
    }

    /// Transforms the inputs from `first` on. The handler's outputs stand in for those that a step rejects.
    pub(in crate::job) async fn apply(
        &mut self,
        records: Batch,
        inputs: &mut Inputs,
        first: usize,
    ) -> Result<EmittedBatch, JobError> {
        let mut emitted = match self.step.apply(records, &mut Refetcher { inputs, first }).await {
            Ok(emitted) if emitted.failures.is_empty() => return Ok(emitted),
            Ok(emitted) => emitted,
            Err(Failure { input, cause }) => return Err(self.failed(inputs, first + input, cause).await),
        };
        let (rejected, mut letters) = (std::mem::take(&mut emitted.failures), EmittedBatch::default());
        for (input, cause) in rejected.iter().map(|(input, cause)| (first + input, cause.clone())) {
            if self.handler.is_none() {
                return Err(self.failed(inputs, input, cause).await);
            }
            let (record, rejection) = match inputs.rejection(input, RuntimeError::InvalidRecord(cause.clone())).await {
                Ok(fetched) => fetched,
                Err(why) if why.is_temporary() => return Err(JobError::Source(why)),
                Err(why) => {
                    let text = format!(
                        "{cause}; the source cannot repeat the input for a dead letter ({why}), so reject it in `parse`"
                    );
                    return Err(JobError::Transform(
                        Cause::new(text).or_position(inputs.approximate_position(input).await),
                    ));
                }
            };
            letters.push(self.handle(record, &rejection)?);
        }
        let indexes: Vec<_> = rejected.keys().copied().collect();
        Ok(EmittedBatch { failures: rejected, ..emitted.replace(&indexes, letters) })
    }

    /// The outputs that replace a rejected input.
    pub(super) fn handle(&mut self, record: Batch, rejection: &Rejection) -> Result<Batch, JobError> {
        let handler = self.handler.as_mut().ok_or_else(|| JobError::Rejected(rejection.clone()))?;
        handler(record, rejection)
            .map_err(|cause| JobError::Transform(cause.or_position(ending_at(&rejection.position))))
    }

    async fn failed(&mut self, inputs: &mut Inputs, input: usize, cause: Cause) -> JobError {
        if cause.position().is_some() {
            return JobError::Transform(cause);
        }
        JobError::Transform(match inputs.fetch_one(input).await {
            Ok((record, after)) => {
                let letter = self.dead_letter.zip(record.get(0)).map(|(create, record)| create(record, String::new()));
                let cause = cause.or_position(letter.map(|letter| letter.position).unwrap_or_default());
                cause.or_position(ending_at(&inputs.describe(&after).await))
            }
            Err(_) => cause.or_position(inputs.approximate_position(input).await),
        })
    }
}

fn ending_at(position: &str) -> String {
    format!("the record that ends at {position}")
}

/// Supplies the inputs of the batch that starts at input `first`.
struct Refetcher<'a> {
    inputs: &'a mut Inputs,
    first: usize,
}

#[async_trait]
impl RefetchBatch for Refetcher<'_> {
    async fn fetch_range(&mut self, inputs: Range<usize>) -> Option<Batch> {
        match self.inputs.fetch(self.first + inputs.start..self.first + inputs.end).await {
            Ok((records, _)) => Some(records),
            Err(why) => {
                tracing::warn!(%why, "cannot retry a failed call by itself, because the source cannot repeat its input");
                None
            }
        }
    }
}
