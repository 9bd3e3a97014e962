//! Records from a producer in the same process, which learns what is durable.

use std::{fmt, time::Duration};

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;
use tokio::sync::{mpsc, watch};

use crate::{
    connector::{Read, Source, SourceCapabilities},
    error::Cause,
};

/// How long a read waits for a record.
const READ_WAIT: Duration = Duration::from_millis(20);

/// Creates a channel that feeds a job from the same process. It buffers up to `capacity` records (at least 1).
///
/// The producer gives each record an increasing position, and retains the record until that position is durable, which
/// means visible in the sink. After a restart, resend everything after [`ChannelSender::resume_after`].
///
/// ```
/// # use ratified::{Cause, CoordinatorApi, JobSinkBuilder, job::{Job, channel}, sinks::file::FileSink};
/// # use ratified_coordinator::{Config, Coordinator};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let coordinator = Coordinator::start(Config::local(dir.path().join("data"))).await?;
/// # let sink = FileSink::json_lines(dir.path().join("out"), "orders".parse()?).build()?;
/// # let sink = JobSinkBuilder::new(sink, CoordinatorApi::new(&coordinator.base_url())?).first_start(true);
/// let log = ["order 1", "order 2", "order 3"]; // what the producer can read again
/// let (mut sender, source) = channel::<String, usize>(100);
/// let transform = |order: String, emit: &mut Vec<String>| Ok::<_, Cause>(emit.push(order));
/// let job = tokio::spawn(Job::new("orders".parse()?, source, transform, sink).run());
///
/// let next = sender.resume_after().await?.map_or(0, |last| last + 1);
/// for (position, order) in log.iter().enumerate().skip(next) {
///     sender.send(position, (*order).to_owned()).await?;
/// }
/// let mut durable = sender.durable();
/// drop(sender); // the end of the input: the job commits what it has, and ends
/// let report = job.await??;
/// assert_eq!((report.position, *durable.borrow_and_update()), (Some(2), Some(2)));
/// # coordinator.shutdown().await?;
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
    (sender, ChannelSource { waiting, started, acknowledged, position: None })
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

/// The producer's end of a [`channel`]. Dropping it ends the input.
#[derive(Debug)]
pub struct ChannelSender<R, P> {
    records: mpsc::Sender<(P, R)>,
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
        let last = self.last.clone().max(self.resume_after().await?);
        if last.is_some_and(|last| position <= last) {
            return Err(ChannelError::OutOfOrder);
        }
        self.records.send((position.clone(), record)).await.map_err(|_| ChannelError::Ended)?;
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
    waiting: mpsc::Receiver<(P, R)>,
    started: watch::Sender<Option<Option<P>>>,
    acknowledged: watch::Sender<Option<P>>,
    position: Option<P>,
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
            // After an outage, the job can continue if it has committed all that it has received.
            if position.and_then(Option::as_ref) == self.position.as_ref() {
                return Ok(());
            }
            return Err(Cause::new(
                "a channel source cannot rewind; restart the job and resend the records after resume_after()",
            ));
        }
        self.position = position.cloned().flatten();
        self.acknowledged.send_replace(self.position.clone());
        self.started.send_replace(Some(self.position.clone()));
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<R>, Cause> {
        let mut taken = Vec::new();
        match tokio::time::timeout(READ_WAIT, self.waiting.recv_many(&mut taken, max_records)).await {
            Err(_) => return Ok(Read::Idle),
            Ok(0) => return Ok(Read::End),
            Ok(_) => {}
        }
        if let Some((position, _)) = taken.last() {
            self.position = Some(position.clone());
        }
        Ok(Read::Records(taken.into_iter().map(|(_, record)| record).collect()))
    }

    fn position(&self) -> Option<P> {
        self.position.clone()
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities { is_read_once: true, ..SourceCapabilities::default() }
    }

    fn describe(&self, position: &Option<P>) -> String {
        position.as_ref().map_or_else(|| "the start".to_owned(), |position| format!("position {position:?}"))
    }

    async fn acknowledge(&mut self, position: &Option<P>) -> Result<(), Cause> {
        self.acknowledged.send_replace(position.clone());
        Ok(())
    }
}
