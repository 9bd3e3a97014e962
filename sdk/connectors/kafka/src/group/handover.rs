//! Carries a job's position between a `KafkaSource` and a `KafkaGroup` of the same name.
//!
//! A `seek` covers the clients of both kinds. The earlier kind goes first, and hands its positions to the later one.

use std::sync::Arc;

use ratified_runtime::{Cause, ClientName, CoordinatorApi, job::Relocation};

use super::{errors::TAKE_OVER, plan::Plans, store};
use crate::{
    mutex::Mutex,
    source::{KafkaPosition, TopicInfo},
};

/// A source's part in a command.
#[derive(Clone, Default)]
pub(crate) struct Handover {
    pub(super) role: Role,
    pub(super) takeover: Arc<Takeover>,
    /// The plan that this source clears in a `reset`.
    pub(super) plan: Option<(CoordinatorApi, ClientName)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Role {
    /// The source that continues the job.
    #[default]
    Successor,
    /// A partition of the group that a `KafkaSource` continues.
    PredecessorPartition,
    /// A `KafkaSource` that the group continues.
    PredecessorSource,
}

/// What all sources of one command know of the other kind.
#[derive(Default)]
pub(super) struct Takeover {
    /// The group whose clients were examined.
    pub(super) group: String,
    /// Whether the newest position is with the other kind of source.
    pub(super) is_pending: bool,
    /// The start of partitions that the group has not read yet.
    pub(super) plans: Plans,
    /// The positions that the earlier kind has handed over so far.
    pub(super) positions: Mutex<Vec<KafkaPosition>>,
}

impl Takeover {
    pub(super) fn none(group: &str) -> Self {
        Self { group: group.to_owned(), ..Self::default() }
    }
}

impl Handover {
    pub(crate) fn is_pending(&self) -> bool {
        self.takeover.is_pending
    }

    pub(crate) fn is_predecessor(&self) -> bool {
        self.role != Role::Successor
    }

    /// A predecessor's move. Its commit fences the client, and finishes its pending transactions. A `KafkaSource`
    /// commits a `moved` position, from which no source resumes. A partition commits its position unchanged.
    pub(crate) fn hand_over(&self, committed: Option<&KafkaPosition>) -> Option<Relocation<KafkaPosition>> {
        self.takeover.positions.lock().extend(committed.iter().flat_map(|position| position.by_topic()).cloned());
        let group = &self.takeover.group;
        Some(match self.role {
            Role::PredecessorSource => Relocation::forward(
                KafkaPosition::moved(committed, group),
                format!("hands its position to the consumer group {group}"),
            ),
            _ => Relocation::forward(committed?.clone(), "hands its position to the KafkaSource"),
        })
    }

    /// Fails if the position has moved to another group than this command covers, whose progress it would lack.
    pub(crate) fn check_return(&self, moved: &KafkaPosition) -> Result<(), Cause> {
        match &moved.moved_to {
            Some(group) if *group != self.takeover.group => Err(Cause::new(format!(
                "this job has moved to the consumer group {group}; to continue after it, name this job {group}, or \
                 {group}.N for split N, and use {TAKE_OVER}"
            ))),
            _ => Ok(()),
        }
    }

    /// The position `own` in one topic, with the predecessors' offsets in place of its own.
    pub(crate) fn inherit(&self, own: Option<&KafkaPosition>, info: &TopicInfo) -> Option<KafkaPosition> {
        let topic = info.origin.topic.as_str();
        let positions = self.takeover.positions.lock();
        let mut merged = own.cloned();
        for partition in info.ends.keys().copied() {
            let covers = |found: &&KafkaPosition| found.origin.topic == topic && found.origin.split.contains(partition);
            let planned = || self.takeover.plans.get(topic)?.start_of(partition);
            if let Some(found) = positions.iter().find(covers).map(|found| found.only(partition)).or_else(planned) {
                merged.get_or_insert_with(|| info.empty_position()).adopt(&found, &info.origin);
            }
        }
        merged
    }

    /// Returns whether this source is the one that clears its topic's plan.
    pub(crate) async fn clear_plan(&self) -> Result<bool, Cause> {
        let Some((api, client)) = &self.plan else { return Ok(false) };
        store::replace(api, client.clone(), None).await.map(|()| true).map_err(Cause::new)
    }
}
