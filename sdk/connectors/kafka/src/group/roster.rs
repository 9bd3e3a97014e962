//! The clients that a job name has at the coordinator, as a `KafkaSource` and as a `KafkaGroup`.
//!
//! Each kind has its own positions. A job may run only if the other kind has not committed since. A prepared
//! transaction counts as a commit, because its destination may have committed it.

use std::{collections::BTreeMap, sync::Arc};

use ratified_protocol::WallTime;
use ratified_runtime::{
    ApiError, ClientName, ClientQuery, CoordinatorApi, TxnId, TxnState, job::JobError, spi::SplitPositions,
};

use super::names::{PLAN_SUFFIX, client_name, group_of};
use crate::source::{KafkaPosition, Partition, Settings};

/// By the coordinator's clock. The id breaks ties.
pub(crate) type CommitTime = (WallTime, TxnId);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LastCommit {
    at: Option<CommitTime>,
    /// Whether the client has a prepared transaction. Only opening the client with its sink finds the outcome.
    is_unsettled: bool,
    /// `false` before the first commit, and after a reset.
    stores_position: bool,
    /// The position of a `KafkaSource`, once [`Roster::with_sources`] has read it.
    source: Option<KafkaPosition>,
}

impl LastCommit {
    pub(crate) fn has_position(&self) -> bool {
        self.stores_position || self.is_unsettled
    }

    /// Whether a group has started to take over from this `KafkaSource`.
    fn has_moved(&self) -> bool {
        self.source.as_ref().is_some_and(|position| position.moved_to.is_some())
    }

    fn has_read(&self, topic: &str) -> bool {
        self.source.as_ref().is_some_and(|position| position.topic(topic).is_some())
    }

    /// Whether the client may have committed after `time`. `None` is before any commit.
    pub(crate) fn may_follow(&self, time: Option<CommitTime>) -> bool {
        self.at > time || self.is_unsettled
    }
}

pub(crate) struct Roster {
    pub(super) group: String,
    clients: BTreeMap<ClientName, LastCommit>,
}

impl Roster {
    /// Lists the clients of the group that have committed. Fences nothing.
    pub(crate) async fn load(api: &CoordinatorApi, group: &str) -> Result<Self, ApiError> {
        let mut query = ClientQuery { prefix: Some(group.to_owned()), page_size: Some(1000), ..ClientQuery::default() };
        let mut clients = BTreeMap::new();
        loop {
            let page = api.clients(&query).await?;
            for item in page.items {
                let is_unsettled = item.count(TxnState::Prepared) > 0;
                let at = item.last_committed.as_ref().map(|last| (last.end_time, last.txn_id));
                if at.is_some() || is_unsettled {
                    let stores_position = item.last_committed.is_some_and(|last| last.position.is_some());
                    clients.insert(item.client_name, LastCommit { at, is_unsettled, stores_position, source: None });
                }
            }
            query.page_token = page.next_page_token;
            if query.page_token.is_none() {
                return Ok(Self { group: group.to_owned(), clients });
            }
        }
    }

    /// Reads the stored positions of `<group>` and `<group>.<number>`, which [`sources`](Self::sources) needs.
    pub(super) async fn with_sources(mut self, positions: &SplitPositions) -> Result<Self, JobError> {
        for (client, last) in &mut self.clients {
            if !last.stores_position || (client.as_str() != self.group && group_of(client) != self.group) {
                continue;
            }
            last.source = match positions.read(client).await {
                Ok(stored) => stored.position,
                // A job with another kind of source may have such a name too.
                Err(JobError::Position(_)) => None,
                Err(error) => return Err(error),
            };
        }
        Ok(self)
    }

    pub(crate) fn last_commit(&self, client: &str) -> Option<CommitTime> {
        self.clients.get(&client.parse::<ClientName>().ok()?)?.at
    }

    pub(crate) fn plan_commit(&self, topic: &str) -> Option<CommitTime> {
        self.last_commit(&client_name(&self.group, topic, PLAN_SUFFIX))
    }

    /// The group's partitions of these topics, with their clients.
    pub(crate) fn partitions<'a>(
        &'a self,
        topics: &'a [Arc<str>],
    ) -> impl Iterator<Item = (Partition, &'a ClientName, &'a LastCommit)> {
        topics.iter().flat_map(move |topic| {
            let prefix = client_name(&self.group, topic, "");
            self.clients.iter().filter_map(move |(client, last)| {
                let number = client.as_str().strip_prefix(&prefix)?.parse::<u32>().ok()?;
                Some(((topic.clone(), number.try_into().ok()?), client, last))
            })
        })
    }

    /// Whether the name has never committed here, as either kind.
    pub(super) fn is_new(&self, topics: &[Arc<str>]) -> bool {
        self.newest_plan().is_none()
            && self.sources(topics).next().is_none()
            && self.partitions(topics).next().is_none()
    }

    pub(crate) fn has_positions(&self, topics: &[Arc<str>]) -> bool {
        self.partitions(topics).any(|(_, _, last)| last.has_position())
    }

    /// The clients `<group>` and `<group>.<number>` that may have read these topics with a `KafkaSource`.
    pub(crate) fn sources(&self, topics: &[Arc<str>]) -> impl Iterator<Item = (&ClientName, &LastCommit)> {
        self.clients.iter().filter(move |(client, last)| {
            client.as_str() == self.group || last.has_moved() || topics.iter().any(|topic| last.has_read(topic))
        })
    }

    /// The [`sources`](Self::sources) that have committed after the group, or whose takeover was interrupted. A
    /// takeover marks them as moved, then commits the partitions, and then the plans.
    pub(crate) fn newer_sources(&self, topics: &[Arc<str>]) -> Vec<ClientName> {
        let plan = self.newest_plan();
        let partitions = self.partitions(topics).filter_map(|(_, _, last)| last.at).max();
        // After a reset, only a prepared transaction counts. A moved source counts until a plan is committed after it.
        let is_newer = |last: &LastCommit| {
            if !last.stores_position {
                return last.is_unsettled;
            }
            last.may_follow(plan) && (last.has_moved() || last.may_follow(partitions))
        };
        self.sources(topics).filter(|(_, last)| is_newer(last)).map(|(client, _)| client.clone()).collect()
    }

    fn newest_plan(&self) -> Option<CommitTime> {
        let prefix = format!("{}.", self.group);
        let suffix = format!("-{PLAN_SUFFIX}");
        let is_plan = |name: &str| name.starts_with(&prefix) && name.ends_with(&suffix);
        self.clients.iter().filter(|(client, _)| is_plan(client.as_str())).filter_map(|(_, last)| last.at).max()
    }
}

/// The partitions of a source's split that the group has committed after `since`.
pub(crate) fn group_partitions(
    roster: &Roster,
    settings: &Settings,
    since: Option<CommitTime>,
) -> Vec<(Partition, ClientName)> {
    let newer =
        roster.partitions(&settings.topics).filter(|(_, _, last)| last.has_position() && last.may_follow(since));
    let own = newer.filter(|((_, number), ..)| settings.split.contains(*number));
    own.map(|(partition, client, _)| (partition, client.clone())).collect()
}
