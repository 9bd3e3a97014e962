//! The transaction buffers of one simulated process.
//!
//! A *transaction buffer* is the code under test. It takes requests, such as a write or a commit, and returns commands
//! that read or append *frames* (batches of items) in the log. Each buffer serves one *lane*: the frames of one client
//! or consumer.
//!
//! Executing a command on the log and handling its response are separate steps, so other processes can run in between.

use std::collections::BTreeMap;

use ratified_topic_core::{Buffer, LaneName, LaneRequest, LaneResponse, Limits, LogResponse, RequestId};
use uuid::Uuid;

use super::log::Log;
use crate::{
    faults::{defects::Defect, unreliable_log::execute_with_faults},
    rng::Rng,
};

struct Lane {
    buffer: Buffer,
    /// The log's response to the last command, until the buffer handles it.
    pending_response: Option<LogResponse>,
}

pub(crate) struct Buffers {
    /// The planted defect of this run: a deliberate bug that the simulation must detect.
    defect: Option<Defect>,
    lanes: BTreeMap<LaneName, Lane>,
    last_request_id: RequestId,
}

/// Returns small limits, so that even a short run reaches the limit on ongoing transactions, and appends snapshots of a
/// lane's state (one after every 15 items).
pub(crate) fn limits() -> Limits {
    Limits { snapshot_items: 15, max_ongoing: 6, ..Limits::of_log(1 << 20) }
}

impl Buffers {
    pub(crate) fn new(defect: Option<Defect>) -> Self {
        Self { defect, lanes: BTreeMap::new(), last_request_id: 0 }
    }

    /// Returns the lane. Its first use creates its buffer, with a random writer id.
    fn lane(&mut self, name: &LaneName, rng: &mut Rng) -> &mut Lane {
        self.lanes.entry(name.clone()).or_insert_with(|| {
            let writer = Uuid::from_u128(u128::from(rng.next_u64()));
            Lane { buffer: Buffer::new(writer, limits()), pending_response: None }
        })
    }

    pub(crate) fn submit(&mut self, lane: &LaneName, request: LaneRequest, rng: &mut Rng) -> RequestId {
        self.last_request_id += 1;
        let request_id = self.last_request_id;
        self.lane(lane, rng).buffer.submit(request_id, request);
        request_id
    }

    pub(crate) fn buffer(&mut self, lane: &LaneName, rng: &mut Rng) -> &Buffer {
        &self.lane(lane, rng).buffer
    }

    /// Advances a random buffer: handles its pending log response, or else executes its next command. Returns the
    /// responses to the requests that this completes.
    pub(crate) fn step(
        &mut self,
        log: &mut Log,
        rng: &mut Rng,
        is_fault_free: bool,
    ) -> Result<Vec<(RequestId, LaneResponse)>, String> {
        let index = rng.below(self.lanes.len());
        let Some((name, lane)) = self.lanes.iter_mut().nth(index) else { return Ok(Vec::new()) };
        if let Some(response) = lane.pending_response.take() {
            lane.buffer.handle_log_response(response).map_err(|damaged| damaged.to_string())?;
        } else if let Some(command) = lane.buffer.command() {
            lane.pending_response = Some(execute_with_faults(self.defect, name, command, log, rng, is_fault_free));
        }
        Ok(lane.buffer.take_responses())
    }
}
