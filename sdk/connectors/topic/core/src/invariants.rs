//! Checks that a whole log is well-formed, for tests and for diagnosing a damaged log.
//!
//! 1. Positions ascend. Each frame points to its lane's previous frame and to its lane's newest snapshot.
//! 2. A snapshot is the first item of its frame, and equals the state that results from the lane's earlier frames.
//! 3. A transaction's chunks are numbered consecutively, and precede its prepare record and its marker.
//! 4. A transaction has at most one prepare record, which lists exactly the frames with its chunks.
//! 5. A commit marker ends an ongoing transaction, and points to its prepare record.
//!
//! A transaction is *ongoing* from its first chunk until its marker.
//! The error messages call a snapshot a checkpoint, a chunk a part, a prepare record a list, and a marker an outcome.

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
    last_position: Position,
    lanes: BTreeMap<LaneName, LaneChecker>,
}

#[derive(Debug, Default)]
struct LaneChecker {
    state: LaneState,
    last_frame: Option<Position>,
    last_snapshot: Option<Position>,
    ongoing: BTreeMap<TxnId, TxnContents>,
    /// The first marker of each transaction that has ended.
    outcomes: BTreeMap<TxnId, Outcome>,
}

/// The frames and counts seen so far for an ongoing transaction. Its prepare record must match them.
#[derive(Debug, Default)]
struct TxnContents {
    frames: Vec<Position>,
    chunks: u32,
    messages: u64,
    is_prepared: bool,
}

impl Invariants {
    /// Returns a lane's state after the frames checked so far, or `None` if the lane has had no frame.
    pub fn state(&self, lane: &LaneName) -> Option<&LaneState> {
        self.lanes.get(lane).map(|lane| &lane.state)
    }

    /// Validates the log's next frame, which is at `at` in the lane `name`.
    ///
    /// # Errors
    /// A description of the violated invariant.
    pub fn check_frame(&mut self, at: Position, name: &LaneName, frame: &Frame) -> Result<(), String> {
        let with_location = |why: String| format!("{why}, at {at} in {name}");
        if at <= self.last_position {
            return Err(with_location(format!("positions do not ascend: {} was before", self.last_position)));
        }
        self.last_position = at;

        let lane = self.lanes.entry(name.clone()).or_default();
        let previous_frame = lane.last_frame.replace(at);
        if frame.after != previous_frame {
            return Err(with_location(format!("it does not follow what it says: {:?}", frame.after)));
        }
        if frame.previous_snapshot != lane.last_snapshot {
            let why = format!("the newest checkpoint is {:?}, not {:?}", lane.last_snapshot, frame.previous_snapshot);
            return Err(with_location(why));
        }
        for (item, index) in frame.items.iter().zip(0_u32..) {
            lane.check_item(at, index, item).map_err(with_location)?;
        }
        lane.state.apply_frame(at, frame);
        Ok(())
    }
}

impl LaneChecker {
    fn check_item(&mut self, at: Position, index: u32, item: &Item) -> Result<(), String> {
        match item {
            Item::Snapshot(state) => self.check_snapshot(at, index, state),
            Item::Data(data) => self.check_chunk(at, data),
            Item::Prepared(prepared) => self.check_prepare_record(at, prepared),
            Item::End(marker) => self.check_marker(marker),
            Item::Plain(_) | Item::Fence(_) | Item::Progress(_) | Item::Unregister => Ok(()),
        }
    }

    fn check_snapshot(&mut self, at: Position, index: u32, state: &LaneState) -> Result<(), String> {
        self.last_snapshot = Some(at);
        if index != 0 {
            return Err("a checkpoint is not the first item".to_owned());
        }
        // Before old frames are removed, a snapshot raises `trimmed_below`, but never beyond its own position. The
        // earlier frames cannot predict that value, so the expected state takes it from the snapshot.
        let expected = self.state.with_trimmed_below(state.trimmed_below());
        if *state != expected || state.trimmed_below() > at {
            return Err(format!("a checkpoint says {state:?}, and the lane {:?}", self.state));
        }
        Ok(())
    }

    fn check_chunk(&mut self, at: Position, data: &Data) -> Result<(), String> {
        let txn_id = data.txn_id;
        if self.outcomes.contains_key(&txn_id) {
            return Err(format!("{txn_id} has messages behind its outcome"));
        }
        let txn = self.ongoing.entry(txn_id).or_default();
        if txn.is_prepared || data.index != txn.chunks {
            return Err(format!("{txn_id} has part {} where {} is due", data.index, txn.chunks));
        }
        txn.chunks = data.index + 1;
        txn.messages += data.messages.len() as u64;
        if txn.frames.last() != Some(&at) {
            txn.frames.push(at);
        }
        Ok(())
    }

    fn check_prepare_record(&mut self, at: Position, prepared: &Prepared) -> Result<(), String> {
        let txn_id = prepared.txn_id;
        if self.outcomes.contains_key(&txn_id) {
            return Err(format!("{txn_id} is prepared behind its outcome"));
        }
        let txn = self.ongoing.entry(txn_id).or_default();
        if txn.is_prepared {
            return Err(format!("{txn_id} is prepared twice"));
        }
        txn.is_prepared = true;
        // A prepare record always lists its own frame, even if that holds no chunk.
        if txn.frames.last() != Some(&at) {
            txn.frames.push(at);
        }
        let matches_lane = prepared.frames(at).as_ref() == Some(&txn.frames)
            && prepared.chunks == txn.chunks
            && prepared.messages == txn.messages;
        if matches_lane { Ok(()) } else { Err(format!("the list of {txn_id} is not what stands in the lane")) }
    }

    fn check_marker(&mut self, marker: &TxnMarker) -> Result<(), String> {
        let txn_id = marker.txn_id;
        let matches_ongoing_txn = self.state.ongoing().get(&txn_id).is_some_and(|txn| txn.prepared == marker.prepared);
        if marker.outcome == Outcome::Committed && !matches_ongoing_txn {
            return Err(format!("{txn_id} is committed, and was not prepared there, or has an outcome"));
        }
        self.outcomes.entry(txn_id).or_insert(marker.outcome);
        self.ongoing.remove(&txn_id);
        Ok(())
    }
}
