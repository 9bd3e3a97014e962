//! The output sink and the dead-letter sink under one commit decision.
//!
//! Unlike a [`Composite`] of the two, this never copies an output record, and a transaction without dead letters is
//! exactly the output sink's own. The dead-letter sink is the only member of a `Composite`, which erases its type.
//!
//! In a direct commit, letters *join* the output's own transaction if both sinks have one database. The handle is then
//! that of a transaction without letters, and recovery has nothing to finish.

mod committer;
mod handle;
mod order;
mod writer;

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::OptionFuture;
use ratified_protocol::ClientName;

pub(in crate::job) use self::writer::Unreadable;
use self::{committer::Committer, writer::Writer};
use super::items::ItemType;
use crate::{
    connector::{
        Capabilities, CheckpointHint, Decider, TwoPhaseSink, WriterRecordHooks as _,
        composite::{Composite, CompositeWriter},
        erased::{AnyBlockFormat, Batch, BatchSize, DynCommitter, DynSink, DynWriter, erase_sink},
        letter::{DeadLetter, Item},
    },
    error::{Cause, ErrorScope, SinkError},
};

/// Its records are [`Item`]s of the output sink's records.
pub(in crate::job) struct JobSinks {
    output: Arc<dyn DynSink>,
    pub(in crate::job) items: ItemType,
    measure: Box<dyn Fn(&Batch) -> BatchSize + Send + Sync>,
    letters: Option<Arc<Composite<DeadLetter>>>,
    /// Set with `letters`.
    job: Option<ClientName>,
    block_format: Option<AnyBlockFormat>,
}

impl JobSinks {
    pub(in crate::job) fn new<S: TwoPhaseSink>(output: S, block_format: Option<AnyBlockFormat>) -> Self {
        let sink = Arc::new(output);
        let output = erase_sink(sink.clone());
        let measure = move |items: &Batch| {
            let hooks = sink.record_hooks();
            BatchSize::of(items.as_slice(), |item: &Item<S::Record>| hooks?.record_size(item.as_ref().ok()?))
        };
        Self {
            output,
            items: ItemType::of::<S::Record>(),
            measure: Box::new(measure),
            letters: None,
            job: None,
            block_format,
        }
    }

    pub(in crate::job) fn with_letters(self, letters: Composite<DeadLetter>, job: &ClientName) -> Result<Self, Cause> {
        let taken = self.output.capabilities().places;
        match letters.capabilities().places.iter().find(|place| taken.contains(place)) {
            Some(place) => {
                Err(Cause::new(format!("the output also uses {place}; choose another location or sink name")))
            }
            None => Ok(Self { letters: Some(Arc::new(letters)), job: Some(job.clone()), ..self }),
        }
    }

    /// Gives a job's previous sink the dead-letter sink of the present one.
    pub(in crate::job) fn with_letters_of(self, other: &Self) -> Self {
        Self { letters: other.letters.clone(), job: other.job.clone(), ..self }
    }

    pub(in crate::job) fn has_letters(&self) -> bool {
        self.letters.is_some()
    }

    pub(in crate::job) fn letter_destination(&self) -> Option<String> {
        self.letters.as_ref().map(|letters| letters.capabilities().described().join(", "))
    }

    pub(in crate::job) fn letter_hint(&self) -> Option<CheckpointHint> {
        self.letters.as_ref().map(|letters| letters.capabilities().checkpoint_hint)
    }

    async fn letter_writer(&self) -> Result<Option<CompositeWriter<DeadLetter>>, SinkError> {
        let mut letters = OptionFuture::from(self.letters.as_ref().map(|sink| sink.writer())).await.transpose()?;
        // A mismatched table must stop the job now, not at the first dead letter. An error of any other scope may
        // concern only this sample.
        let mut sample = DeadLetter::new("line 1", "sample", "sample").with_line(1);
        sample.details.job.clone_from(&self.job);
        match letters.as_mut().map(|writer| writer.check_record(&sample)) {
            Some(Err(error)) if error.scope() == ErrorScope::Sink => Err(error),
            _ => Ok(letters),
        }
    }
}

#[async_trait]
impl DynSink for JobSinks {
    fn capabilities(&self) -> Capabilities {
        let mut output = self.output.capabilities();
        // A *probe* asks a sink a question, such as whether it has output. Only the output sink's answers count, so its
        // defaults are filled in before the merge. Any commit may have to stage its letters, so their staging checks
        // always run.
        output.complete_probes();
        // Dead letters are rare, so their sink does not choose the checkpoint size.
        let mut letters = self.letters.as_deref().map(Composite::capabilities);
        letters.iter_mut().for_each(|letters| letters.services.always_stage());
        let mut both = letters.into_iter().fold(output.clone(), Capabilities::merge);
        both.checkpoint_hint = output.checkpoint_hint;
        both.destinations = output.described();
        both.targets = output.targets;
        both.services.take_probes(&output.services);
        both.services.system_ids = output.services.system_ids;
        // Users delete dead letters freely, so the job's state must not be stored beside them.
        both.services.state_store = output.services.state_store;
        both
    }

    fn measure(&self, records: &Batch) -> BatchSize {
        (self.measure)(records)
    }

    fn block_format(&self) -> Option<AnyBlockFormat> {
        self.block_format.clone()
    }

    async fn writer(&self) -> Result<Box<dyn DynWriter>, SinkError> {
        let letters = self.letter_writer().await?;
        Ok(Box::new(Writer::new(self, self.output.writer().await?, letters)))
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Box<dyn DynWriter>>>, SinkError> {
        let Some(output) = self.output.direct_writer().await? else { return Ok(None) };
        let letters = self.letter_writer().await?;
        Ok(Some(output.map(|output| Writer::new(self, output, letters).for_direct_commits())))
    }

    async fn committer(&self) -> Result<Arc<dyn DynCommitter>, SinkError> {
        let letters = OptionFuture::from(self.letters.as_ref().map(|sink| sink.committer()));
        Ok(Arc::new(Committer { output: self.output.committer().await?, letters: letters.await.transpose()? }))
    }
}
