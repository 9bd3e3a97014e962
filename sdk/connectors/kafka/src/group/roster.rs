//! The clients that a job name has at the coordinator, as a `KafkaSource` and as a `KafkaGroup`.
//!
//! Each kind has its own positions. A job may run only if the other kind has not committed since. A prepared
//! transaction counts as a commit, because its destination may have committed it.

use std::{collections::BTreeMap, sync::Arc};

use ratified_protocol::WallTime;
use ratified_runtime::{ApiError, ClientName, ClientQuery, CoordinatorApi, TxnId, TxnState};

use super::names::{PLAN_SUFFIX, client_name, group_of};
use crate::source::{Partition, Settings, topics::MOVED};

/// By the coordinator's clock. The id breaks ties.
pub(crate) type CommitTime = (WallTime, TxnId);

/// Descriptions of positions are truncated, so only this much of a topic's name is looked for.
const TOPIC_CHARS: usize = 40;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LastCommit {
    at: Option<CommitTime>,
    /// Whether the client has a prepared transaction. Only opening the client with its sink finds the outcome.
    is_unsettled: bool,
    /// The position as text.
    description: Option<String>,
}

impl LastCommit {
    /// A reset leaves a commit without a position.
    pub(crate) fn has_position(&self) -> bool {
        self.description.is_some() || self.is_unsettled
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
                    let description = item.last_committed.and_then(|last| last.position);
                    clients.insert(item.client_name, LastCommit { at, is_unsettled, description });
                }
            }
            query.page_token = page.next_page_token;
            if query.page_token.is_none() {
                return Ok(Self { group: group.to_owned(), clients });
            }
        }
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
    pub(crate) fn sources<'a>(
        &'a self,
        topics: &'a [Arc<str>],
    ) -> impl Iterator<Item = (&'a ClientName, &'a LastCommit)> {
        let has_plan = self.newest_plan().is_some();
        self.clients.iter().filter(move |(client, last)| {
            let text = last.description.as_deref().unwrap_or_default();
            // A job without the builder has no description, and the fields of its position are shown instead.
            let is_kafka = topics.iter().any(|topic| text.contains(&format!("{topic:.TOPIC_CHARS$}")))
                || text.contains(MOVED)
                || !has_plan && text.contains("origin");
            client.as_str() == self.group || group_of(client) == self.group && is_kafka
        })
    }

    /// The [`sources`](Self::sources) that have committed after the group, or whose takeover was interrupted. A
    /// takeover marks them as moved, then commits the partitions, and then the plans.
    pub(crate) fn newer_sources(&self, topics: &[Arc<str>]) -> Vec<ClientName> {
        let plan = self.newest_plan();
        let partitions = self.partitions(topics).filter_map(|(_, _, last)| last.at).max();
        let is_newer = |last: &LastCommit| {
            let Some(text) = &last.description else { return last.is_unsettled };
            last.may_follow(plan) && (text.contains(MOVED) || last.may_follow(partitions))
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
