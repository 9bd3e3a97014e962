//! Invariants of every log, for tests and for diagnosing a damaged log.

use std::collections::BTreeMap;

use ratified_protocol::{Outcome, TxnId};

use crate::{
    frame::{Data, Frame, Item, Position, Prepared, TxnMarker},
    lane_name::LaneName,
    lane_state::LaneState,
};

/// Validates an untrimmed log from its first frame. Keeps every transaction in memory.
#[derive(Debug, Default)]
pub struct Invariants {
    last: Position,
    lanes: BTreeMap<LaneName, Lane>,
}

#[derive(Debug, Default)]
struct Lane {
    state: LaneState,
    last: Option<Position>,
    checkpoint: Option<Position>,
    parts: BTreeMap<TxnId, Parts>,
    ends: BTreeMap<TxnId, Outcome>,
}

#[derive(Debug, Default)]
struct Parts {
    frames: Vec<Position>,
    chunks: u32,
    messages: u64,
    is_prepared: bool,
}

impl Invariants {
    /// What is known of a lane so far.
    pub fn state(&self, lane: &LaneName) -> Option<&LaneState> {
        self.lanes.get(lane).map(|lane| &lane.state)
    }

    /// Validates the next frame.
    ///
    /// # Errors
    /// The violated invariant.
    pub fn check_frame(&mut self, at: Position, name: &LaneName, frame: &Frame) -> Result<(), String> {
        let told = |why: String| format!("{why}, at {at} in {name}");
        if at <= self.last {
            return Err(told(format!("positions do not ascend: {} was before", self.last)));
        }
        self.last = at;
        let lane = self.lanes.entry(name.clone()).or_default();
        if frame.after != lane.last.replace(at) {
            return Err(told(format!("it does not follow what it says: {:?}", frame.after)));
        }
        if frame.checkpoint != lane.checkpoint {
            return Err(told(format!("the newest checkpoint is {:?}, not {:?}", lane.checkpoint, frame.checkpoint)));
        }
        for (item, number) in frame.items.iter().zip(0_u32..) {
            lane.check(at, number, item).map_err(told)?;
        }
        lane.state.apply_frame(at, frame);
        Ok(())
    }
}

impl Lane {
    fn check(&mut self, at: Position, number: u32, item: &Item) -> Result<(), String> {
        match item {
            Item::Checkpoint(state) => self.check_checkpoint(at, number, state),
            Item::Data(data) => self.check_data(at, data),
            Item::Prepared(prepared) => self.check_prepared(at, prepared),
            Item::End(end) => self.check_end(end),
            Item::Plain(_) | Item::Fence(_) | Item::Seen(_) | Item::Gone => Ok(()),
        }
    }

    /// A checkpoint is the first item of its frame, and says what the frames before it say.
    fn check_checkpoint(&mut self, at: Position, number: u32, state: &LaneState) -> Result<(), String> {
        self.checkpoint = Some(at);
        if number != 0 {
            return Err("a checkpoint is not the first item".to_owned());
        }
        if *state != self.state.with_trimmed_below(state.trimmed_below()) || state.trimmed_below() > at {
            return Err(format!("a checkpoint says {state:?}, and the lane {:?}", self.state));
        }
        Ok(())
    }

    /// No part of a transaction follows its list or its outcome, and none is left out or repeated.
    fn check_data(&mut self, at: Position, data: &Data) -> Result<(), String> {
        let txn_id = data.txn_id;
        if self.ends.contains_key(&txn_id) {
            return Err(format!("{txn_id} has messages behind its outcome"));
        }
        let parts = self.parts.entry(txn_id).or_default();
        if parts.is_prepared || data.index != parts.chunks {
            return Err(format!("{txn_id} has part {} where {} is due", data.index, parts.chunks));
        }
        parts.chunks = data.index + 1;
        parts.messages += data.messages.len() as u64;
        if parts.frames.last() != Some(&at) {
            parts.frames.push(at);
        }
        Ok(())
    }

    /// The list of a transaction names each of its parts.
    fn check_prepared(&mut self, at: Position, prepared: &Prepared) -> Result<(), String> {
        let txn_id = prepared.txn_id;
        if self.ends.contains_key(&txn_id) {
            return Err(format!("{txn_id} is prepared behind its outcome"));
        }
        let parts = self.parts.entry(txn_id).or_default();
        if std::mem::replace(&mut parts.is_prepared, true) {
            return Err(format!("{txn_id} is prepared twice"));
        }
        if parts.frames.last() != Some(&at) {
            parts.frames.push(at);
        }
        let is_whole = prepared.frames(at).as_ref() == Some(&parts.frames)
            && (prepared.chunks, prepared.messages) == (parts.chunks, parts.messages);
        if is_whole { Ok(()) } else { Err(format!("the list of {txn_id} is not what stands in the lane")) }
    }

    /// A commit ends a prepared transaction, once.
    fn check_end(&mut self, end: &TxnMarker) -> Result<(), String> {
        let txn_id = end.txn_id;
        let ongoing = self.state.ongoing().get(&txn_id);
        if end.outcome == Outcome::Committed && ongoing.is_none_or(|txn| txn.prepared != end.prepared) {
            return Err(format!("{txn_id} is committed, and was not prepared there, or has an outcome"));
        }
        self.ends.entry(txn_id).or_insert(end.outcome);
        self.parts.remove(&txn_id);
        Ok(())
    }
}
