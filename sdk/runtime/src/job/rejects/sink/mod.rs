//! The output sink and the dead-letter sink under one commit decision.
//!
//! Unlike a [`Composite`] of the two, this never copies an output record, and a transaction without dead letters is
//! exactly the output sink's own. The dead-letter sink is the only member of a `Composite`, which erases its type.

mod committer;
mod handle;
mod writer;

use async_trait::async_trait;
use futures_util::future::OptionFuture;

pub(in crate::job) use self::writer::Unreadable;
use self::{committer::Committer, handle::Handle, writer::Writer};
use super::letter::{DeadLetter, Item};
use crate::{
    Capabilities, Cause, Decider, ErrorScope, RecordSize, SinkError, SinkWriter, TwoPhaseSink,
    sinks::composite::{Composite, CompositeWriter},
};

pub(in crate::job) struct JobSinks<S> {
    output: S,
    letters: Option<Composite<DeadLetter>>,
}

impl<S: TwoPhaseSink> JobSinks<S> {
    pub(in crate::job) fn new(output: S) -> Self {
        Self { output, letters: None }
    }

    pub(in crate::job) fn with_letters(self, letters: Composite<DeadLetter>) -> Result<Self, Cause> {
        let taken = self.output.capabilities().places;
        match letters.capabilities().places.iter().find(|place| taken.contains(place)) {
            Some(place) => {
                Err(Cause::new(format!("the output also uses {place}; choose another location or sink name")))
            }
            None => Ok(Self { letters: Some(letters), ..self }),
        }
    }

    pub(in crate::job) fn has_letters(&self) -> bool {
        self.letters.is_some()
    }

    async fn letter_writer(&self) -> Result<Option<CompositeWriter<DeadLetter>>, SinkError> {
        let mut letters = OptionFuture::from(self.letters.as_ref().map(|sink| sink.writer())).await.transpose()?;
        // A mismatched table must stop the job now, not at the first dead letter.
        let sample = DeadLetter::new("line 1", "sample", "sample").with_line(1);
        match letters.as_mut().map(|writer| writer.check_record(&sample)) {
            Some(Err(error)) if error.scope() == ErrorScope::Sink => Err(error),
            _ => Ok(letters),
        }
    }
}

#[async_trait]
impl<S: TwoPhaseSink> TwoPhaseSink for JobSinks<S> {
    type Record = Item<S::Record>;
    type Handle = Handle<S::Handle>;
    type Writer = Writer<S::Writer>;
    type Committer = Committer<S::Committer>;

    fn capabilities(&self) -> Capabilities {
        let output = self.output.capabilities();
        // Dead letters are rare, so their sink does not choose the checkpoint size.
        let (checkpoint_hint, destinations) = (output.checkpoint_hint, output.described());
        let both = self.letters.iter().map(Composite::capabilities).fold(output, Capabilities::merge);
        Capabilities { checkpoint_hint, destinations, ..both }
    }

    fn record_size(&self, record: &Self::Record) -> Option<RecordSize> {
        self.output.record_size(record.as_ref().ok()?)
    }

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        let letters = self.letter_writer().await?;
        Ok(Writer::new(self.output.writer().await?, letters))
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Self::Writer>>, SinkError> {
        let Some(output) = self.output.direct_writer().await? else { return Ok(None) };
        let letters = self.letter_writer().await?;
        Ok(Some(output.map(|output| Writer::new(output, letters))))
    }

    async fn committer(&self) -> Result<Self::Committer, SinkError> {
        let letters = OptionFuture::from(self.letters.as_ref().map(|sink| sink.committer()));
        Ok(Committer { output: self.output.committer().await?, letters: letters.await.transpose()? })
    }
}
