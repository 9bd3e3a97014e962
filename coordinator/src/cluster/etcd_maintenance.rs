//! Two background tasks that keep etcd within its storage quota, at which it would stop all writes.
//!
//! One compacts etcd's revision history. The other is the *quota guard*: it reads each etcd member's database size, so
//! that new transactions are rejected shortly before the quota. Both report a problem by setting a `Condition`, which
//! is a named warning in this node's health status.
//!
//! The tasks run apart from the loop that renews this node's lease, so that a slow etcd member cannot delay a renewal.

use std::{sync::Arc, time::Duration};

use ratified_cluster::{
    etcd::{ErrorClass, EtcdError},
    partition::Partition,
};
use tokio::time::sleep;

use super::context::NodeContext;
use crate::{
    config::Endpoint,
    partitions::PartitionRoute,
    store::etcd::{Condition, DbSize, MemberStatus},
};

/// The longest time between two checks of the members' status.
const MAX_STATUS_INTERVAL: Duration = Duration::from_secs(10);

/// Compacts etcd's history periodically. Only the node that serves the first partition does it, as one is enough.
pub(super) async fn compact_history(context: Arc<NodeContext>) {
    let interval = Duration::from_secs(context.config.etcd.compact_interval_seconds);
    if interval.is_zero() {
        return;
    }
    loop {
        // Take the revision before the sleep, so that the last interval of history survives the compaction. A
        // partition that is loading reads at a recent revision, and needs that history.
        let revision = context.gateway.highest_revision();
        sleep(interval).await;
        let is_responsible = matches!(context.partition_table.route(Partition::FIRST), PartitionRoute::Serving(_));
        let error = if is_responsible { context.gateway.compact(revision).await.err() } else { None };
        context.health.set_condition(Condition::Compaction, error.as_ref().and_then(compaction_problem));
    }
}

/// Describes a failed compaction and its remedy. Returns `None` if the history was already compacted.
fn compaction_problem(error: &EtcdError) -> Option<String> {
    let remedy = if error.is_denied() {
        "enable etcd's auto-compaction and set etcd_compact_interval_seconds = 0, or grant etcd_user the root role"
    } else {
        "it is retried after etcd_compact_interval_seconds"
    };
    let was_already_compacted = error.classify() == ErrorClass::Compacted;
    (!was_already_compacted).then(|| format!("etcd compaction failed, so its history keeps growing: {error}; {remedy}"))
}

/// Checks every member's database size, alarms and identity periodically.
pub(super) async fn monitor_members(context: Arc<NodeContext>) {
    let health = &context.health;
    let quota = context.config.etcd.quota_bytes;
    loop {
        let statuses = MemberStatuses(context.gateway.member_statuses().await);
        health.set_condition(Condition::Endpoint, statuses.endpoint_problem());
        // If no member responds, keep the conditions of the last check.
        let any_responded = statuses.largest().is_some() || statuses.permission_problem().is_some();
        if any_responded {
            health.set_condition(Condition::SizeUnknown, statuses.permission_problem());
            health.set_condition(Condition::Quota, statuses.quota_problem(quota));
            health.set_condition(Condition::Alarm, statuses.alarm_problem());
            let size = statuses.largest().map(|(_, size)| size).unwrap_or_default();
            if let Some(cluster_metrics) = context.metrics.cluster() {
                cluster_metrics.set_etcd_size(&size, quota);
            }
        }
        if let Ok(members) = context.gateway.member_count().await {
            health.set_condition(Condition::UnlistedMembers, statuses.unlisted_members_problem(members));
        }
        sleep(MAX_STATUS_INTERVAL.min(context.lease_ttl() * 2)).await;
    }
}

/// The result of a status request to each configured etcd endpoint. Each `*_problem` method returns a message for the
/// operator, or `None` if that problem is absent.
struct MemberStatuses(Vec<(Endpoint, Result<MemberStatus, EtcdError>)>);

impl MemberStatuses {
    fn responses(&self) -> impl Iterator<Item = (&Endpoint, &MemberStatus)> {
        self.0.iter().filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().ok()?)))
    }

    fn errors(&self) -> impl Iterator<Item = (&Endpoint, &EtcdError)> {
        self.0.iter().filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().err()?)))
    }

    /// Returns the member with the largest database file. etcd stops all writes when any one file reaches the quota,
    /// however little of it is in use.
    fn largest(&self) -> Option<(&Endpoint, DbSize)> {
        self.responses().map(|(endpoint, status)| (endpoint, status.size())).max_by_key(|(_, size)| size.total)
    }

    fn quota_problem(&self, quota: u64) -> Option<String> {
        // The test is `total >= quota * 9 / 10` with both sides divided by 9, so that it cannot overflow.
        let (endpoint, _) = self.largest().filter(|(_, size)| size.total / 9 >= quota / 10)?;
        Some(format!(
            "the database file of etcd member {endpoint} has reached 90% of etcd_quota_bytes ({quota}), so new \
             transactions are rejected; compact and defragment etcd, or raise its quota and etcd_quota_bytes"
        ))
    }

    fn alarm_problem(&self) -> Option<String> {
        let alarm = self.responses().find_map(|(_, status)| status.alarm())?;
        Some(format!(
            "etcd has raised the alarm {alarm} and rejects writes; fix the cause, then run `etcdctl alarm disarm`"
        ))
    }

    fn permission_problem(&self) -> Option<String> {
        let (endpoint, error) = self.errors().find(|(_, error)| error.is_denied())?;
        Some(format!(
            "the quota guard cannot read the database size of etcd member {endpoint}: {error}; grant etcd_user the \
             root role, or alert on etcd's own etcd_mvcc_db_total_size_in_bytes"
        ))
    }

    fn endpoint_problem(&self) -> Option<String> {
        let describe = |(endpoint, error): (_, &EtcdError)| match error {
            EtcdError::NoResponse(problem) => problem.clone(),
            EtcdError::Error { .. } => format!("{endpoint}: {error}"),
        };
        let problems: Vec<_> = self.errors().filter(|(_, error)| !error.is_denied()).map(describe).collect();
        (!problems.is_empty()).then(|| format!("unusable etcd endpoint: {}", problems.join(" | ")))
    }

    fn unlisted_members_problem(&self, members: usize) -> Option<String> {
        let listed = self.0.len();
        (listed < members).then(|| {
            format!(
                "etcd has {members} members but etcd_endpoints lists {listed}; list all so that the quota guard covers \
                 them"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the statuses of three members, on ports 1 to 3, whose database files have these sizes.
    fn with_file_sizes(bytes: [u64; 3]) -> MemberStatuses {
        let member = |(port, bytes)| {
            let status = serde_json::from_str(&format!(r#"{{"dbSize":"{bytes}","dbSizeInUse":"1"}}"#)).unwrap();
            (format!("http://127.0.0.1:{port}").parse().unwrap(), Ok(status))
        };
        MemberStatuses((1..).zip(bytes).map(member).collect())
    }

    #[test]
    fn one_file_at_nine_tenths_of_the_quota_trips_the_guard() {
        assert_eq!(with_file_sizes([899; 3]).quota_problem(1000), None);
        assert!(with_file_sizes([10, 900, 10]).quota_problem(1000).unwrap().contains("http://127.0.0.1:2 "));
    }

    #[test]
    fn members_that_are_not_measured_are_reported() {
        assert_eq!(with_file_sizes([1; 3]).unlisted_members_problem(3), None);
        assert!(
            with_file_sizes([1; 3])
                .unlisted_members_problem(5)
                .unwrap()
                .starts_with("etcd has 5 members but etcd_endpoints lists 3")
        );
    }

    #[test]
    fn history_that_is_already_compacted_is_no_problem() {
        let message = "etcdserver: mvcc: required revision has been compacted".to_owned();
        assert_eq!(compaction_problem(&EtcdError::Error { code: 11, message }), None);
    }
}
