//! The positions for a job's `seek` and `accept` commands.

use std::time::Duration;

use ratified_protocol::Outcome;
use ratified_topic::{Cursor, Frame, Gaps, Order, Position, frame::Item};

use super::{TopicPosition, read_past_gaps};
use crate::{
    error::SinkError,
    job::{Relocate, Relocation, Replay},
    topic::log::{Bounds, Log, PurgedRange},
};

/// Every commit stores the accepted gaps, at up to 25 bytes each.
const MAX_GAPS: usize = 1000;
const READ_WAIT: Duration = Duration::from_secs(1);

type Moved = Result<Option<Relocation<TopicPosition>>, SinkError>;

pub(super) async fn relocate(
    log: &dyn Log,
    order: Order,
    request: &Relocate,
    committed: Option<&TopicPosition>,
) -> Moved {
    let bounds = log.bounds().await?;
    let at = match request {
        Relocate::Start => bounds.first,
        Relocate::End => bounds.next,
        Relocate::At(text) => parse(text, bounds)?,
        Relocate::PastLoss => {
            let Some(committed) = committed.filter(|committed| committed.order == order) else { return Ok(None) };
            return past_loss(log, bounds, committed).await;
        }
        Relocate::PastFailure => return Ok(None),
        Relocate::Time(_) | Relocate::Next => {
            return Err(SinkError::rejected("topic messages have no timestamp; seek to start, end or a frame number"));
        }
    };
    let mut position = TopicPosition::at_log_start(log.id(), order, bounds.first).moved_to(at);
    let from = match committed.filter(|committed| committed.log_id == log.id()) {
        Some(committed) => {
            committed.gaps.ranges().iter().for_each(|(from, next)| position.gaps.add(*from, *next));
            committed.cursor()
        }
        None => Cursor::before(bounds.first),
    };
    if committed == Some(&position) {
        return Ok(None);
    }
    // A position in the other order does not tell which transactions were delivered.
    Ok(Some(if position.cursor() < from || committed.is_some_and(|committed| committed.order != order) {
        Relocation::back(position, format!("repeats the messages from frame {at} to frame {}", from.at))
    } else if position.cursor() == from {
        Relocation::forward(position, format!("starts at frame {at} of topic {}", log.id()))
    } else {
        Relocation::forward(position, format!("skips the messages from frame {} to frame {at}", from.at))
    }))
}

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

fn parse(text: &str, Bounds { first, next }: Bounds) -> Result<Position, SinkError> {
    let at = text.trim().parse().ok().map(Position::new).filter(|at| (first..=next).contains(at));
    at.ok_or_else(|| {
        SinkError::rejected(format!("invalid position {text:?}; use a frame number from {first} to {next}"))
    })
}

async fn past_loss(log: &dyn Log, bounds: Bounds, committed: &TopicPosition) -> Moved {
    let start = TopicPosition::at_log_start(log.id(), committed.order, bounds.first);
    if committed.log_id != log.id() {
        let (was, is) = (&committed.log_id, log.id());
        let effect = format!("skips the unread messages of topic {was}, and reads topic {is} from its start");
        return Ok(Some(Relocation::forward(start, effect)));
    }
    let mut position = committed.clone();
    let mut is_restored = committed.at() > bounds.next;
    if let Some(anchor) = committed.anchor {
        let checked = match anchor.check_within_bounds(log, bounds).await {
            Ok(()) => anchor.check_checksum(log, bounds).await,
            failed => failed,
        };
        match checked {
            Err(error) if add_gap(&mut position.gaps, &error) => position.anchor = None,
            Err(error) if error.is_lost() => is_restored = true,
            checked => checked?,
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
    if position.gaps.end_of(position.at()).is_some() {
        let at = position.at();
        position = position.moved_to(at);
    }
    let is_new = |gap: &&(Position, Position)| !committed.gaps.ranges().contains(gap);
    let new: Vec<_> = position.gaps.ranges().iter().filter(is_new).collect();
    let (Some((from, _)), Some((_, next))) = (new.first(), new.last()) else { return Ok(None) };
    let effect = format!(
        "skips the unread messages and transactions in {} missing ranges between frame {from} and frame {next}",
        new.len()
    );
    Ok(Some(Relocation::forward(position, effect)))
}

/// Adds every gap that the reader would meet before the end, so that one `accept` covers them all.
async fn find_gaps(log: &dyn Log, bounds: Bounds, position: &mut TopicPosition) -> Result<(), SinkError> {
    let (cursor, gaps) = (position.cursor(), &mut position.gaps);
    let mut from = cursor.at;
    while from < bounds.next {
        if gaps.ranges().len() > MAX_GAPS {
            return Err(SinkError::rejected(format!(
                "the topic has more than {MAX_GAPS} gaps before frame {from}; run `seek --to {from}` and then `accept`. \
                 That also skips the intact messages before that frame"
            )));
        }
        let frames = match read_past_gaps(log, gaps, from, READ_WAIT).await {
            Err(error) if add_gap(gaps, &error) => continue,
            frames => frames?,
        };
        let Some((last, ..)) = frames.last() else {
            return Err(SinkError::determinate(format!("the frame at {from} is not readable yet")));
        };
        from = last.next();
        for (at, _, bytes) in frames.iter().filter(|_| position.order == Order::Commit) {
            let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?;
            // A commit after the cursor needs frames before it.
            for item in frame.items.iter().skip(if *at == cursor.at { cursor.item as usize } else { 0 }) {
                let Item::End(end) = item else { continue };
                let is_needed = |first: &Position| end.outcome == Outcome::Committed && *first < cursor.at;
                match end.first.filter(is_needed).filter(|_| !gaps.has_lost_frames_of(end)) {
                    Some(first) if first < bounds.first => gaps.add(Position::new(1), bounds.first),
                    Some(first) => match log.get(first).await {
                        Err(error) if !add_gap(gaps, &error) => return Err(error),
                        _ => {}
                    },
                    None => {}
                }
            }
        }
    }
    Ok(())
}

/// Returns whether the error reports a gap.
fn add_gap(gaps: &mut Gaps, error: &SinkError) -> bool {
    let SinkError::Rejected(cause) = error else { return false };
    let Some(PurgedRange { first, last, .. }) = cause.as_error().downcast_ref::<PurgedRange>() else { return false };
    gaps.add(*first, (*last).max(*first).next());
    true
}
