//! A source that a producer in the same process feeds. The producer learns which records are durable.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    time::Duration,
};

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};

use super::wait::ReadWait;
use crate::{
    connector::{Polling, Read, Source, SourceCapabilities, SourceHooks, Wakeup},
    error::Cause,
};

/// Creates a channel that feeds a job from the same process. It buffers up to `capacity` records (at least 1).
///
/// The producer gives each record an increasing position, and retains the record until that position is durable, which
/// means visible in the sink. After a restart, resend everything after [`ChannelSender::resume_after`]. A record
/// that has become a dead letter is durable too; [`send_tracked`](ChannelSender::send_tracked) tells the two apart.
///
/// During an outage of the sink, a job keeps its open checkpoint in memory, up to
/// [`replay_buffer_bytes`](crate::job::JobBuilder::replay_buffer_bytes). It reads no more, so `send` waits. That needs
/// a built-in sink or a `DirectSink`. With any other, the job ends.
///
/// If the job ends, run it again with a new channel.
///
/// If a step can fail temporarily, call [`ChannelSource::keep_copies`].
///
/// ```
/// # use ratified::{job::channel, prelude::*};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let out = dir.path().to_owned();
/// let log = ["order 1", "order 2", "order 3"]; // what the producer can read again
/// let (mut sender, source) = channel::<String, usize>(100);
/// let job = Job::named("orders").source(source).sink(FileSink::json(&out)).state_in_destination().durable_dir(&out);
/// let job = tokio::spawn(job.run());
///
/// let next = sender.resume_after().await?.map_or(0, |last| last + 1);
/// for (position, order) in log.iter().enumerate().skip(next) {
///     sender.send(position, (*order).to_owned()).await?;
/// }
/// let mut durable = sender.durable();
/// drop(sender); // the end of the input: the job commits what it has, and ends
/// let report = job.await??;
/// assert_eq!((report.records_out, *durable.borrow_and_update()), (3, Some(2)));
/// # Ok(()) }
/// ```
pub fn channel<R, P>(capacity: usize) -> (ChannelSender<R, P>, ChannelSource<R, P>)
where
    R: Send + 'static,
    P: Serialize + DeserializeOwned + Ord + fmt::Debug + Clone + Send + Sync + 'static,
{
    let (records, waiting) = mpsc::channel(capacity.max(1));
    let (started, start) = watch::channel(None);
    let (acknowledged, durable) = watch::channel(None);
    let sender = ChannelSender { records, start, durable, last: None };
    let (position, read, tracked, copy, kept, repeated, wait) = Default::default();
    (sender, ChannelSource { waiting, started, acknowledged, position, read, tracked, copy, kept, repeated, wait })
}

/// An error returned by a [`ChannelSender`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ChannelError {
    /// The job has ended. Check its result, restart it with a new channel, and resend the records that are not durable.
    #[error("the job has ended; check its result, then restart it with a new channel")]
    Ended,
    /// The position is not greater than the previous one, or than [`ChannelSender::resume_after`].
    #[error("the position is not greater than the last one; send increasing positions, starting after resume_after()")]
    OutOfOrder,
}

/// What has become of a record that was sent to a [`channel`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delivery {
    /// Its output, if it has any, is visible in the sink.
    Written,
    /// It, or one of its outputs, was rejected for this reason.
    DeadLetter(String),
}

/// Returned by [`ChannelSender::send_tracked`].
#[derive(Debug)]
pub struct Receipt(oneshot::Receiver<Delivery>);

impl Receipt {
    /// Waits until the record is durable.
    ///
    /// # Errors
    /// [`ChannelError::Ended`] if the job ends before it knows. The record may be durable all the same.
    pub async fn delivery(self) -> Result<Delivery, ChannelError> {
        self.0.await.map_err(|_| ChannelError::Ended)
    }
}

type Sent<P, R> = (P, R, Option<oneshot::Sender<Delivery>>);

struct Tracked<P> {
    position: P,
    delivery: Delivery,
    receipt: oneshot::Sender<Delivery>,
}

/// The producer's end of a [`channel`]. Dropping it ends the input.
#[derive(Debug)]
pub struct ChannelSender<R, P> {
    records: mpsc::Sender<Sent<P, R>>,
    /// Where the job resumed, once it has: `Some(None)` is the beginning.
    start: watch::Receiver<Option<Option<P>>>,
    durable: watch::Receiver<Option<P>>,
    last: Option<P>,
}

impl<R, P: Ord + Clone> ChannelSender<R, P> {
    /// Waits until the job has opened and returns the last durable position. Resume after it, or from the start if it
    /// is `None`.
    ///
    /// # Errors
    /// [`ChannelError::Ended`]: the job could not be opened.
    pub async fn resume_after(&mut self) -> Result<Option<P>, ChannelError> {
        let started = self.start.wait_for(Option::is_some).await.map_err(|_| ChannelError::Ended)?;
        Ok(started.clone().flatten())
    }

    /// Sends a record; waits while the channel is full, and before the job is open.
    ///
    /// # Errors
    /// See [`ChannelError`]. The record was not accepted.
    pub async fn send(&mut self, position: P, record: R) -> Result<(), ChannelError> {
        self.enqueue(position, record, None).await
    }

    /// Like [`send`](Self::send). The receipt tells whether the record was written or has become a dead letter.
    ///
    /// # Errors
    /// As for `send`.
    pub async fn send_tracked(&mut self, position: P, record: R) -> Result<Receipt, ChannelError> {
        let (sender, receiver) = oneshot::channel();
        self.enqueue(position, record, Some(sender)).await.map(|()| Receipt(receiver))
    }

    async fn enqueue(
        &mut self,
        position: P,
        record: R,
        receipt: Option<oneshot::Sender<Delivery>>,
    ) -> Result<(), ChannelError> {
        let last = self.last.clone().max(self.resume_after().await?);
        if last.is_some_and(|last| position <= last) {
            return Err(ChannelError::OutOfOrder);
        }
        self.records.send((position.clone(), record, receipt)).await.map_err(|_| ChannelError::Ended)?;
        self.last = Some(position);
        Ok(())
    }

    /// Waits until a position is durable: it and everything before is visible in the sink and need not be sent again.
    ///
    /// # Errors
    /// [`ChannelError::Ended`] if the job ends first.
    pub async fn until_durable(&mut self, position: &P) -> Result<(), ChannelError> {
        let is_durable = |durable: &Option<P>| durable.as_ref().is_some_and(|durable| durable >= position);
        self.durable.wait_for(is_durable).await.map(drop).map_err(|_| ChannelError::Ended)
    }

    /// Watches the greatest durable position. The receiver outlives the sender.
    pub fn durable(&self) -> watch::Receiver<Option<P>> {
        self.durable.clone()
    }
}

/// The job's end of a [`channel`].
pub struct ChannelSource<R, P> {
    waiting: mpsc::Receiver<Sent<P, R>>,
    started: watch::Sender<Option<Option<P>>>,
    acknowledged: watch::Sender<Option<P>>,
    position: Option<P>,
    /// The records read since the last `seek`.
    read: u64,
    /// The records with a receipt, by their index since the last `seek`.
    tracked: BTreeMap<u64, Tracked<P>>,
    copy: Option<fn(&R) -> R>,
    /// Copies of the records that were read and are not durable.
    kept: VecDeque<(P, R)>,
    /// The records to read before those in the channel.
    repeated: VecDeque<Sent<P, R>>,
    wait: ReadWait,
}

impl<R: Clone, P> ChannelSource<R, P> {
    /// Keeps a clone of each record until it is durable, so that the job can retry a step that fails
    /// [temporarily](Cause::temporary). A step consumes its record, so without a clone such a failure ends the job.
    #[must_use]
    pub fn keep_copies(mut self) -> Self {
        self.copy = Some(R::clone);
        self
    }
}

impl<R, P: Ord + Clone> ChannelSource<R, P> {
    /// Returns to a position that the job has committed.
    fn rewind(&mut self, to: Option<P>) -> Result<(), Cause> {
        let has_copies = self.copy.is_some() && *self.acknowledged.borrow() <= to && to <= self.position;
        if to != self.position && !has_copies {
            return Err(Cause::new(
                "a channel source cannot rewind; restart the job and resend the records after resume_after(). To retry \
                 a step that fails temporarily, call keep_copies() on the source",
            ));
        }
        // The attempt that knew the dead letters of the committed records has ended, so their receipts are dropped.
        let tracked = std::mem::take(&mut self.tracked).into_values();
        let mut receipts = BTreeMap::from_iter(tracked.map(|tracked| (tracked.position, tracked.receipt)));
        let committed = self.kept.partition_point(|(position, _)| Some(position) <= to.as_ref());
        for (position, record) in self.kept.drain(committed..).rev() {
            let receipt = receipts.remove(&position);
            self.repeated.push_front((position, record, receipt));
        }
        self.position = to;
        self.read = 0;
        Ok(())
    }
}

impl<R, P: fmt::Debug> fmt::Debug for ChannelSource<R, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChannelSource").field("position", &self.position).finish_non_exhaustive()
    }
}

#[async_trait]
impl<R, P> Source for ChannelSource<R, P>
where
    R: Send + 'static,
    P: Serialize + DeserializeOwned + Ord + fmt::Debug + Clone + Send + Sync + 'static,
{
    type Record = R;
    type Position = Option<P>;

    async fn seek(&mut self, position: Option<&Option<P>>) -> Result<(), Cause> {
        if self.started.borrow().is_some() {
            return self.rewind(position.cloned().flatten());
        }
        self.position = position.cloned().flatten();
        self.acknowledged.send_replace(self.position.clone());
        self.started.send_replace(Some(self.position.clone()));
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<R>, Cause> {
        let mut taken = Vec::from_iter(self.repeated.drain(..max_records.min(self.repeated.len())));
        if taken.is_empty() {
            match self.wait.until(self.waiting.recv_many(&mut taken, max_records)).await {
                None => return Ok(Read::Idle),
                Some(0) => return Ok(Read::End),
                Some(_) => {}
            }
        }
        self.position = taken.last().map(|(position, ..)| position.clone());
        let mut records = Vec::with_capacity(taken.len());
        for (position, record, receipt) in taken {
            self.kept.extend(self.copy.map(|copy| (position.clone(), copy(&record))));
            let tracked = receipt.map(|receipt| Tracked { position, delivery: Delivery::Written, receipt });
            self.tracked.extend(tracked.map(|tracked| (self.read, tracked)));
            self.read += 1;
            records.push(record);
        }
        Ok(Read::Records(records))
    }

    fn position(&self) -> Option<P> {
        self.position.clone()
    }

    fn copy_record(&self, record: &R) -> Option<R> {
        self.copy.map(|copy| copy(record))
    }

    fn capabilities(&self) -> SourceCapabilities {
        // A read waits for records, so the job needs no pause.
        SourceCapabilities { is_read_once: true, ..SourceCapabilities::default() }.poll_interval(Duration::ZERO)
    }

    fn describe(&self, position: &Option<P>) -> String {
        position.as_ref().map_or_else(|| "the start".to_owned(), |position| format!("position {position:?}"))
    }

    async fn acknowledge(&mut self, position: &Option<P>) -> Result<(), Cause> {
        self.acknowledged.send_replace(position.clone());
        self.kept.drain(..self.kept.partition_point(|(kept, _)| Some(kept) <= position.as_ref()));
        while let Some(first) =
            self.tracked.first_entry().filter(|first| Some(&first.get().position) <= position.as_ref())
        {
            let Tracked { delivery, receipt, .. } = first.remove();
            // The sender need not keep its receipt.
            let _ = receipt.send(delivery);
        }
        Ok(())
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

impl<R, P> SourceHooks<Option<P>> for ChannelSource<R, P>
where
    R: Send + 'static,
    P: Serialize + DeserializeOwned + Ord + fmt::Debug + Clone + Send + Sync + 'static,
{
    fn polling(&mut self, wakeup: &Wakeup) -> Polling {
        self.wait.wakeup = wakeup.clone();
        Polling::Woken
    }

    fn note_dead_letter(&mut self, index: u64, reason: String) {
        if let Some(tracked) = self.tracked.get_mut(&index) {
            tracked.delivery = Delivery::DeadLetter(reason);
        }
    }
}
