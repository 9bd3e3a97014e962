//! Computes a topic reader's new position for two operator commands of a job.
//!
//! - `seek` moves the cursor to the start, the end or a given frame.
//! - `accept` continues after data loss. It stores the ranges of missing frames in the position as *gaps*, which the
//!   reader then skips without an error.

use std::time::Duration;

use ratified_protocol::Outcome;
use ratified_runtime::{
    SinkError,
    job::{Relocate, Relocation},
    spi::Replay,
};
use ratified_topic_core::{Cursor, Gaps, Item, Order, Position};

use super::{TopicPosition, read_past_gaps};
use crate::{
    damage::decode_frame,
    log::{Bounds, Log, PurgedRange},
};

/// Limits the size of a position. The job stores its gaps with every commit, at up to 25 bytes each.
const MAX_GAPS: usize = 1000;
const READ_WAIT: Duration = Duration::from_secs(1);

/// The new position and a description of its effect, or `None` if the reader stays where it is.
type RelocateResult = Result<Option<Relocation<TopicPosition>>, SinkError>;

/// Computes the position for `request`. `committed` is the position of the job's last commit, if it has one.
pub(super) async fn relocate(
    log: &dyn Log,
    order: Order,
    request: &Relocate,
    committed: Option<&TopicPosition>,
) -> RelocateResult {
    let bounds = log.bounds().await?;
    let at = match request {
        Relocate::Start => bounds.first,
        Relocate::End => bounds.next,
        Relocate::At(text) => parse_position(text, bounds)?,
        // This is the request that `accept` sends. Without a stored position in this reader's order (commit order or
        // log order), there is nothing to continue from.
        Relocate::PastLoss => {
            let Some(committed) = committed.filter(|committed| committed.order == order) else { return Ok(None) };
            return past_loss(log, bounds, committed).await;
        }
        Relocate::Time(_) | Relocate::Next => {
            return Err(SinkError::rejected("topic messages have no timestamp; seek to start, end or a frame number"));
        }
        // `PastFailure` skips an unreadable file or message. A topic has nothing to skip in that way.
        _ => return Ok(None),
    };
    // Build the new position. Within the same log, it inherits the gaps that were accepted earlier.
    let mut position = TopicPosition::at_log_start(log.id(), order, bounds.first).moved_to(at);
    let old_cursor = match committed.filter(|committed| committed.log_id == log.id()) {
        Some(committed) => {
            for (from, next) in committed.gaps.ranges() {
                position.gaps.add(*from, *next);
            }
            committed.cursor()
        }
        None => Cursor::before(bounds.first),
    };
    if committed == Some(&position) {
        return Ok(None);
    }
    // A position in one order does not show what the other has delivered, so after a change any message may repeat.
    let changes_order = committed.is_some_and(|committed| committed.order != order);
    let relocation = if position.cursor() < old_cursor || changes_order {
        Relocation::back(position, format!("repeats the messages from frame {at} to frame {}", old_cursor.at))
    } else if position.cursor() == old_cursor {
        Relocation::forward(position, format!("starts at frame {at} of topic {}", log.id()))
    } else {
        Relocation::forward(position, format!("skips the messages from frame {} to frame {at}", old_cursor.at))
    };
    Ok(Some(relocation))
}

/// Checks whether the log still covers the range between two positions. `from: None` means the log's original start.
pub(super) async fn can_replay(
    log: &dyn Log,
    from: Option<&TopicPosition>,
    to: &TopicPosition,
) -> Result<Replay, SinkError> {
    let Bounds { first, next } = log.bounds().await?;
    let start = from.map_or(Position::new(1), TopicPosition::at);
    Ok(if to.log_id != log.id() {
        Replay::Gone(format!("the messages of topic {}", to.log_id))
    } else if next < to.at() {
        Replay::Gone(format!("frames {next} to {} of topic {}", to.at(), to.log_id))
    } else if start < first {
        Replay::Gone(format!("the frames before {first} of topic {}", to.log_id))
    } else {
        Replay::Complete
    })
}

fn parse_position(text: &str, Bounds { first, next }: Bounds) -> Result<Position, SinkError> {
    let at = text.trim().parse().ok().map(Position::new).filter(|at| (first..=next).contains(at));
    at.ok_or_else(|| {
        SinkError::rejected(format!("invalid position {text:?}; use a frame number from {first} to {next}"))
    })
}

/// Computes the position for `accept`. It checks for these kinds of loss, in order:
///
/// 1. The log was deleted and recreated.
/// 2. The log was restored from a backup.
/// 3. Unread frames were removed from the log's start (*trimmed*), or from its middle (*purged*).
async fn past_loss(log: &dyn Log, bounds: Bounds, committed: &TopicPosition) -> RelocateResult {
    let start = TopicPosition::at_log_start(log.id(), committed.order, bounds.first);
    if committed.log_id != log.id() {
        let old_id = &committed.log_id;
        let new_id = log.id();
        let effect = format!("skips the unread messages of topic {old_id}, and reads topic {new_id} from its start");
        return Ok(Some(Relocation::forward(start, effect)));
    }
    let mut position = committed.clone();
    let mut is_restored = committed.at() > bounds.next;
    // A log that ends before the stored position was restored. But a restored log may have grown again, so also check
    // the position's *anchor*: the position and checksum of a frame that the reader has read. If the log ends before
    // that frame, or has another frame there, it was restored. If the frame was purged, that is only a gap.
    if let Some(anchor) = committed.anchor {
        let mut result = anchor.check_within_bounds(log, bounds).await;
        if result.is_ok() {
            result = anchor.check_checksum(log, bounds).await;
        }
        if let Err(error) = result {
            if add_gap_if_purged(&mut position.gaps, &error) {
                position.anchor = None;
            } else if error.is_lost() {
                is_restored = true;
            } else {
                return Err(error);
            }
        }
    }
    if is_restored {
        let at = committed.at().min(bounds.next).max(bounds.first);
        let effect = format!(
            "continues the restored topic at frame {at}, and skips any message that was published between the restore \
             and that frame"
        );
        return Ok(Some(Relocation::forward(start.moved_to(at), effect)));
    }
    if position.at() < bounds.first {
        position = position.moved_to(bounds.first);
        position.gaps.add(Position::new(1), bounds.first);
    }
    find_gaps(log, bounds, &mut position).await?;
    // If the cursor's frame is gone, the offset within it and the anchor do not apply. Moving to it clears both.
    if position.gaps.end_of(position.at()).is_some() {
        let at = position.at();
        position = position.moved_to(at);
    }
    // Describe the gaps that this `accept` adds. Without any, nothing was lost and the reader stays where it is.
    let is_new = |gap: &&(Position, Position)| !committed.gaps.ranges().contains(gap);
    let new_gaps: Vec<_> = position.gaps.ranges().iter().filter(is_new).collect();
    let (Some((from, _)), Some((_, next))) = (new_gaps.first(), new_gaps.last()) else { return Ok(None) };
    let effect = format!(
        "skips the unread messages and transactions in {} missing ranges between frame {from} and frame {next}",
        new_gaps.len()
    );
    Ok(Some(Relocation::forward(position, effect)))
}

/// Adds every gap that the reader would meet before the end, so that one `accept` covers them all.
async fn find_gaps(log: &dyn Log, bounds: Bounds, position: &mut TopicPosition) -> Result<(), SinkError> {
    let cursor = position.cursor();
    let gaps = &mut position.gaps;
    let mut from = cursor.at;
    while from < bounds.next {
        if gaps.ranges().len() > MAX_GAPS {
            return Err(SinkError::rejected(format!(
                "the topic has more than {MAX_GAPS} gaps before frame {from}; run `seek --to {from}` and then \
                 `accept`. That also skips the intact messages before that frame"
            )));
        }
        // Read to the end of the log. A read fails at each purged range: add that range, and retry to pass it.
        let frames = match read_past_gaps(log, gaps, from, READ_WAIT).await {
            Err(error) if add_gap_if_purged(gaps, &error) => continue,
            frames => frames?,
        };
        let Some((last, ..)) = frames.last() else {
            return Err(SinkError::determinate(format!("the frame at {from} is not readable yet")));
        };
        from = last.next();
        if position.order != Order::Commit {
            continue;
        }
        // A reader in commit order fetches a transaction's messages when it reaches the commit marker. They may lie
        // before the cursor, where the scan above does not look. So for each unread commit marker whose transaction
        // began before the cursor, check that the transaction's first frame still exists.
        for (at, _, bytes) in &frames {
            let frame = decode_frame(bytes, *at)?;
            let delivered_items = if *at == cursor.at { cursor.item as usize } else { 0 };
            for item in frame.items.iter().skip(delivered_items) {
                let Item::End(marker) = item else { continue };
                let Some(first_frame) = marker.first else { continue };
                let needs_earlier_frames = marker.outcome == Outcome::Committed && first_frame < cursor.at;
                // If a known gap already affects the transaction, the reader will skip it anyway.
                if !needs_earlier_frames || gaps.has_lost_frames_of(marker) {
                    continue;
                }
                // A frame before the log's start was trimmed. For any other, a fetch fails if it was purged.
                if first_frame < bounds.first {
                    gaps.add(Position::new(1), bounds.first);
                } else if let Err(error) = log.get(first_frame).await
                    && !add_gap_if_purged(gaps, &error)
                {
                    return Err(error);
                }
            }
        }
    }
    Ok(())
}

fn add_gap_if_purged(gaps: &mut Gaps, error: &SinkError) -> bool {
    let SinkError::Rejected(cause) = error else { return false };
    let Some(PurgedRange { first, last, .. }) = cause.as_error().downcast_ref::<PurgedRange>() else { return false };
    gaps.add(*first, (*last).max(*first).next());
    true
}
