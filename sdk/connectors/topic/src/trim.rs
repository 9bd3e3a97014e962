//! Trims a topic's log: removes the frames (atomic batches) before a position, the *cut*.
//!
//! The frames of one writer form its *lane*. A *named consumer* is a reader that appends its progress to a lane of its
//! own, which limits how far a trim may go. [`Trim`] chooses the cut, in these steps:
//!
//! 1. Propose a cut to each lane. A lane rejects it if an ongoing transaction or its consumer needs earlier frames, and
//!    the cut moves back. Otherwise the lane appends a snapshot of its state, so that it can recover without the
//!    removed frames.
//! 2. Read the commit markers that a consumer has not reached yet, and move the cut before their transactions.
//! 3. Let the log remove the frames before the cut.

use std::time::Duration;

use ratified_protocol::{ClientName, TxnId};
use ratified_runtime::{SinkError, spi::Certainty};
use ratified_topic_core::{Consumed, LaneName, LaneRequest, LaneResponse, Position, Rejection, Trim, TrimStep};

use super::Topic;
use crate::damage::{damage_error, decode_frame};

const READ_BYTES: usize = 1024 * 1024;
/// The number of retries for a trim of a full log. A NATS cluster takes a moment to account for freed space.
const FULL_LOG_RETRIES: usize = 5;
/// How long a read waits for a frame, and also the delay between the retries.
const READ_WAIT: Duration = Duration::from_secs(1);

pub(super) fn no_retention_limit_error() -> SinkError {
    SinkError::rejected("cannot trim a topic without named consumers; pass keep_from, the first position to keep")
}

impl Topic {
    /// Removes data that every named consumer has acknowledged and that lies before `keep_from`
    /// ([`TopicPosition::at`](super::TopicPosition::at) of the slowest unnamed reader). Ongoing transactions and unread
    /// commits are kept. Returns the first position that is certainly kept.
    ///
    /// Any process may trim at any time, also when the storage is full.
    ///
    /// A local log deletes whole segments of 64 MiB. It reserves 4 MiB, so that readers can acknowledge and trim when
    /// the disk is full.
    ///
    /// A writer that was suspended during a trim may have its transaction rejected; restart its job. If a trim of a
    /// full NATS stream is interrupted, run it again before you start new readers.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] if there is neither a named consumer nor `keep_from`.
    pub async fn trim(&self, keep_from: Option<Position>) -> Result<Position, SinkError> {
        let mut result = self.try_trim(keep_from).await;
        for retry in 0..FULL_LOG_RETRIES {
            // A determinate error is a temporary failure that changed nothing. Here it usually means that the log has
            // no space for the snapshots, so `reclaim` frees some before the first retry.
            let Err(SinkError::Retry { certainty: Certainty::Determinate, .. }) = result else { break };
            if retry == 0 {
                self.log().reclaim(keep_from).await?;
            } else {
                tokio::time::sleep(READ_WAIT).await;
            }
            result = self.try_trim(keep_from).await;
        }
        result
    }

    /// Records a consumer's progress, even in a full log: only that progress lets a trim free space.
    pub(super) async fn record_progress(&self, consumer: &ClientName, consumed: Consumed) -> Result<(), SinkError> {
        let request = match consumed {
            Consumed::UpTo(position) => LaneRequest::RecordProgress(position),
            Consumed::Nothing | Consumed::Unregistered => LaneRequest::Unregister,
        };
        match self.buffer(LaneName::Consumer(consumer.clone())).request(request).await {
            // The append changed nothing, usually because the log is full. The log may store the progress elsewhere.
            Err(full @ SinkError::Retry { certainty: Certainty::Determinate, .. }) => {
                match self.log().defer_progress(consumer, consumed).await {
                    Ok(true) => Ok(()),
                    Ok(false) => Err(full),
                    Err(error) => {
                        Err(SinkError::determinate(format!("{full}; storing the progress elsewhere failed: {error}")))
                    }
                }
            }
            result => result.map(drop),
        }
    }

    async fn try_trim(&self, keep_from: Option<Position>) -> Result<Position, SinkError> {
        self.log().flush_progress().await?; // Appends the progress that `record_progress` has stored elsewhere.
        let bounds = self.log().bounds().await?;
        let lanes = self.log().lanes().await?;
        if keep_from.is_none() && !self.has_named_consumer(&lanes).await? {
            return Err(no_retention_limit_error());
        }
        let mut trim = Trim::new(lanes, keep_from.unwrap_or(bounds.next).min(bounds.next));
        loop {
            match trim.step() {
                // Step 1. The lane agrees to the cut (`Trimmable`), or names the earlier position that it needs.
                TrimStep::Send(lane, request) => {
                    let response = self.buffer(lane).submit(request).await.wait_allowing_rejection().await?;
                    match response {
                        LaneResponse::Trimmable(_) | LaneResponse::Rejected(Rejection::NeededFrom(_)) => {
                            trim.handle_response(&response)
                        }
                        other => {
                            return Err(SinkError::indeterminate(format!("the trim failed with {other:?}; retry it")));
                        }
                    }
                }
                TrimStep::Read(from) => {
                    let frames = self.log().read(from, None, READ_BYTES, READ_WAIT).await?;
                    if frames.is_empty() {
                        return Err(SinkError::indeterminate("the trim cannot read the end of the log; retry it"));
                    }
                    trim.read(&frames).map_err(damage_error)?;
                }
                TrimStep::Done(below) => {
                    self.log().trim(below).await?;
                    return Ok(below);
                }
            }
        }
    }

    /// Returns whether any named consumer is still registered. An unregistered one keeps its lane.
    async fn has_named_consumer(&self, lanes: &[LaneName]) -> Result<bool, SinkError> {
        for lane in lanes.iter().filter(|lane| matches!(lane, LaneName::Consumer(_))) {
            let Some((at, bytes)) = self.log().last(lane).await? else { continue };
            let frame = decode_frame(&bytes, at)?;
            if matches!(frame.consumed(), Consumed::UpTo(_)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Unregisters a named consumer, so that trims no longer keep data for it.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is safe to retry.
    pub async fn forget(&self, consumer: &ClientName) -> Result<(), SinkError> {
        self.record_progress(consumer, Consumed::Unregistered).await
    }

    /// Aborts an orphaned transaction that the coordinator no longer knows and that blocks trims. First make sure that
    /// it was not committed.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is safe to retry.
    pub async fn end_hanging(&self, client: &ClientName, txn_id: TxnId) -> Result<(), SinkError> {
        self.buffer(LaneName::Client(client.clone())).request(LaneRequest::Abort(txn_id)).await.map(drop)
    }
}
