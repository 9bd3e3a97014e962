//! Measures the lag of a topic reader: the number of committed messages after its job's last commit.
//!
//! The log does not count messages. `TopicLag` therefore reads the frames (the log's atomic batches) after the job's
//! position, and passes them to a `Backlog`, which counts their messages. If the reading stops at `SAMPLE_BYTES`, the
//! `Backlog` extrapolates to the end of the log.

use std::time::Duration;

use async_trait::async_trait;
use ratified_runtime::{Cause, SinkError, job::SourceProgress, spi::LagProbe};
use ratified_topic_core::{Backlog, Cursor, Order};

use super::{READ_BYTES, TopicPosition, into_source_cause, read_past_gaps};
use crate::{
    Topic,
    damage::{damage_error, decode_frame},
};

/// A longer backlog is estimated from this many bytes, so that the probe does not read the whole topic a second time.
const SAMPLE_BYTES: usize = 4 * READ_BYTES;

pub(super) struct TopicLag {
    pub(super) topic: Topic,
    pub(super) order: Order,
}

impl TopicLag {
    /// Counts the committed messages after `committed`, the position that the job stored with its last commit.
    async fn count(&self, committed: Option<&TopicPosition>) -> Result<u64, SinkError> {
        let log = self.topic.log().as_ref();
        let bounds = log.bounds().await?;
        let gaps = committed.map(|position| position.gaps.clone()).unwrap_or_default();
        let cursor = committed.map(TopicPosition::cursor).unwrap_or(Cursor::before(bounds.first));
        let mut backlog = Backlog::new(self.order, cursor);
        let mut sampled_bytes = 0;
        while backlog.next() < bounds.next && sampled_bytes < SAMPLE_BYTES {
            let frames = read_past_gaps(log, &gaps, backlog.next(), Duration::ZERO).await?;
            if frames.is_empty() {
                break;
            }
            for (at, _, bytes) in frames {
                sampled_bytes += bytes.len();
                // In commit order, a transaction whose marker is in this frame is unread, even if its messages lie
                // before the scan's start. `count_frame` then returns its prepare record, which has their number.
                for (txn_id, prepare_record) in backlog.count_frame(at, &decode_frame(&bytes, at)?) {
                    // If that record is in a gap, the reader will skip the transaction, so it does not count.
                    if gaps.end_of(prepare_record.at).is_none()
                        && let Some(bytes) = log.get(prepare_record.at).await?
                    {
                        sampled_bytes += bytes.len();
                        backlog
                            .count_prepared(txn_id, prepare_record, &decode_frame(&bytes, prepare_record.at)?)
                            .map_err(damage_error)?;
                    }
                }
            }
        }
        Ok(backlog.messages_before(bounds.next))
    }
}

#[async_trait]
impl LagProbe<TopicPosition> for TopicLag {
    async fn lag(&self, committed: Option<&TopicPosition>) -> Result<SourceProgress, Cause> {
        Ok(SourceProgress::default().lag_records(self.count(committed).await.map_err(into_source_cause)?))
    }
}
