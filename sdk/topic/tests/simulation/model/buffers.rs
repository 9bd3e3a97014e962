//! The buffers of one process, carried out one command at a time on a log that is not always heard.

use std::collections::BTreeMap;

use ratified_topic::{Buffer, LaneName, LaneRequest, LaneResponse, Limits, LogResponse, RequestId};
use uuid::Uuid;

use super::log::Log;
use crate::{
    faults::{defects::Defect, unreliable_log::execute_with_faults},
    rng::Rng,
};

struct Lane {
    buffer: Buffer,
    /// What the log has answered and nobody has heard yet.
    heard: Option<LogResponse>,
}

/// See the module.
pub(crate) struct Buffers {
    defect: Option<Defect>,
    lanes: BTreeMap<LaneName, Lane>,
    tickets: RequestId,
}

pub(crate) fn limits() -> Limits {
    Limits { checkpoint_items: 15, max_ongoing: 6, ..Limits::of_log(1 << 20) }
}

impl Buffers {
    pub(crate) fn new(fault: Option<Defect>) -> Self {
        Self { defect: fault, lanes: BTreeMap::new(), tickets: 0 }
    }

    fn lane(&mut self, lane: &LaneName, rng: &mut Rng) -> &mut Lane {
        self.lanes.entry(lane.clone()).or_insert_with(|| {
            let writer = Uuid::from_u128(u128::from(rng.next_u64()));
            Lane { buffer: Buffer::new(writer, limits()), heard: None }
        })
    }

    pub(crate) fn submit(&mut self, lane: &LaneName, intent: LaneRequest, rng: &mut Rng) -> RequestId {
        self.tickets += 1;
        let ticket = self.tickets;
        self.lane(lane, rng).buffer.submit(ticket, intent);
        ticket
    }

    pub(crate) fn buffer(&mut self, lane: &LaneName, rng: &mut Rng) -> &Buffer {
        &self.lane(lane, rng).buffer
    }

    /// One step of one lane: a command is carried out, or its answer heard.
    pub(crate) fn step(
        &mut self,
        log: &mut Log,
        rng: &mut Rng,
        is_calm: bool,
    ) -> Result<Vec<(RequestId, LaneResponse)>, String> {
        let place = rng.below(self.lanes.len());
        let Some((name, lane)) = self.lanes.iter_mut().nth(place) else { return Ok(Vec::new()) };
        if let Some(heard) = lane.heard.take() {
            lane.buffer.handle_log_response(heard).map_err(|damaged| damaged.to_string())?;
        } else if let Some(command) = lane.buffer.command() {
            lane.heard = Some(execute_with_faults(self.defect, name, command, log, rng, is_calm));
        }
        Ok(lane.buffer.take_responses())
    }
}
