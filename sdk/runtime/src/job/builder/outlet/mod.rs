//! The output sink and the dead-letter sink under one commit decision.
//!
//! Unlike a [`Composite`] of the two, this never copies an output record, and a transaction without dead letters is
//! exactly the output sink's own. The dead-letter sink is the only member of a `Composite`, which erases its type.

mod committer;
mod handle;
mod writer;

use async_trait::async_trait;
use futures_util::future::OptionFuture;

pub(super) use self::writer::Unreadable;
use self::{committer::Committer, handle::Handle, writer::Writer};
use super::dead_letter::{DeadLetter, Item};
use crate::{
    Cause, CheckpointHint, ErrorScope, Place, RecordSize, SinkError, SinkWriter, TwoPhaseSink,
    sinks::composite::Composite,
};

pub(super) struct Outlet<S> {
    output: S,
    letters: Option<Composite<DeadLetter>>,
}

impl<S: TwoPhaseSink> Outlet<S> {
    pub(super) fn new(output: S) -> Self {
        Self { output, letters: None }
    }

    pub(super) fn with_letters(self, letters: Composite<DeadLetter>) -> Result<Self, Cause> {
        let taken = self.output.places();
        match letters.places().iter().find(|place| taken.contains(place)) {
            Some(place) => {
                Err(Cause::new(format!("the output also uses {place}; choose another location or sink name")))
            }
            None => Ok(Self { letters: Some(letters), ..self }),
        }
    }

    pub(super) fn has_letters(&self) -> bool {
        self.letters.is_some()
    }
}

#[async_trait]
impl<S: TwoPhaseSink> TwoPhaseSink for Outlet<S> {
    type Record = Item<S::Record>;
    type Handle = Handle<S::Handle>;
    type Writer = Writer<S::Writer>;
    type Committer = Committer<S::Committer>;

    fn places(&self) -> Vec<Place> {
        self.output.places().into_iter().chain(self.letters.iter().flat_map(Composite::places)).collect()
    }

    fn is_ordered(&self) -> bool {
        self.output.is_ordered() || self.letters.as_ref().is_some_and(Composite::is_ordered)
    }

    fn checkpoint_hint(&self) -> CheckpointHint {
        self.output.checkpoint_hint()
    }

    fn record_size(&self, record: &Self::Record) -> Option<RecordSize> {
        self.output.record_size(record.as_ref().ok()?)
    }

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        let mut letters = OptionFuture::from(self.letters.as_ref().map(|sink| sink.writer())).await.transpose()?;
        // A mismatched table must stop the job now, not at the first dead letter.
        let sample = DeadLetter::new("line 1", "sample", "sample").with_line(1);
        match letters.as_mut().map(|writer| writer.check_record(&sample)) {
            Some(Err(error)) if error.scope() == ErrorScope::Sink => Err(error),
            _ => Ok(Writer::new(self.output.writer().await?, letters)),
        }
    }

    async fn committer(&self) -> Result<Self::Committer, SinkError> {
        let letters = OptionFuture::from(self.letters.as_ref().map(|sink| sink.committer()));
        Ok(Committer { output: self.output.committer().await?, letters: letters.await.transpose()? })
    }
}
