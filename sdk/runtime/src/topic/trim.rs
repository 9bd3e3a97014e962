//! Removes what nobody needs any more.

use std::time::Duration;

use ratified_protocol::{ClientName, TxnId};
use ratified_topic::{Consumed, Frame, LaneName, LaneRequest, LaneResponse, Position, Rejection, Trim, TrimStep};

use super::Topic;
use crate::error::{Certainty, SinkError};

const READ_BYTES: usize = 1024 * 1024;
/// A cluster takes a moment to account for freed space.
const FULL_ATTEMPTS: usize = 5;
const READ_WAIT: Duration = Duration::from_secs(1);

pub(super) fn no_retention_limit_error() -> SinkError {
    SinkError::rejected("cannot trim a topic without named consumers; pass keep_from, the first position to keep")
}

impl Topic {
    /// Removes data that every named consumer has acknowledged and that lies before `keep_from`
    /// ([`TopicPosition::at`](super::TopicPosition::at) of the slowest unnamed reader). Undecided transactions and unread commits are kept.
    /// Any process may trim at any time, also when the storage is full. Returns the first position that is certainly kept.
    ///
    /// A local log deletes whole segments of 64 MiB. It reserves 4 MiB, so that readers can acknowledge and trim when the
    /// disk is full.
    ///
    /// A writer that was suspended during a trim may have its transaction rejected; restart its job. If a trim of a full
    /// NATS stream is interrupted, run it again before you start new readers.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] if there is neither a named consumer nor `keep_from`.
    pub async fn trim(&self, keep_from: Option<Position>) -> Result<Position, SinkError> {
        let mut trimmed = self.try_trim(keep_from).await;
        for attempt in 0..FULL_ATTEMPTS {
            let Err(SinkError::Retry { certainty: Certainty::Determinate, .. }) = trimmed else { break };
            if attempt == 0 {
                self.log().reclaim(keep_from).await?;
            } else {
                tokio::time::sleep(READ_WAIT).await;
            }
            trimmed = self.try_trim(keep_from).await;
        }
        trimmed
    }

    /// Records a consumer's progress, even in a full log: only that progress lets a trim free space.
    pub(super) async fn record_progress(&self, consumer: &ClientName, consumed: Consumed) -> Result<(), SinkError> {
        let intent =
            if let Consumed::UpTo(position) = consumed { LaneRequest::Seen(position) } else { LaneRequest::Gone };
        match self.buffer(LaneName::Consumer(consumer.clone())).request(intent).await {
            Err(full @ SinkError::Retry { certainty: Certainty::Determinate, .. }) => {
                match self.log().defer_progress(consumer, consumed).await {
                    Ok(true) => Ok(()),
                    Ok(false) => Err(full),
                    Err(error) => {
                        Err(SinkError::determinate(format!("{full}; storing the progress elsewhere failed: {error}")))
                    }
                }
            }
            settled => settled.map(drop),
        }
    }

    async fn try_trim(&self, keep_from: Option<Position>) -> Result<Position, SinkError> {
        self.log().flush_progress().await?;
        let bounds = self.log().bounds().await?;
        let lanes = self.log().lanes().await?;
        if keep_from.is_none() && !self.is_consumed(&lanes).await? {
            return Err(no_retention_limit_error());
        }
        let mut trim = Trim::new(lanes, keep_from.unwrap_or(bounds.next).min(bounds.next));
        loop {
            match trim.step() {
                TrimStep::Ask(lane, intent) => {
                    let settled = self.buffer(lane).submit(intent).await.wait_allowing_rejection().await?;
                    match settled {
                        LaneResponse::Trimmable(_) | LaneResponse::Refused(Rejection::NeededFrom(_)) => {
                            trim.handle_response(&settled)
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
                    trim.read(&frames)?;
                }
                TrimStep::Cut(below) => {
                    self.log().trim(below).await?;
                    return Ok(below);
                }
            }
        }
    }

    /// Whether anybody reads in a name.
    async fn is_consumed(&self, lanes: &[LaneName]) -> Result<bool, SinkError> {
        for lane in lanes.iter().filter(|lane| matches!(lane, LaneName::Consumer(_))) {
            if let Some((at, frame)) = self.log().last(lane).await?
                && matches!(Frame::decode(&frame).map_err(|damaged| damaged.at(at))?.consumed(), Consumed::UpTo(_))
            {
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
        self.record_progress(consumer, Consumed::Gone).await
    }

    /// Aborts an orphaned transaction that the coordinator no longer knows and that blocks trims. First make sure that it was not committed.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is safe to retry.
    pub async fn end_hanging(&self, client: &ClientName, txn_id: TxnId) -> Result<(), SinkError> {
        self.buffer(LaneName::Client(client.clone())).request(LaneRequest::Abort(txn_id)).await.map(drop)
    }
}
