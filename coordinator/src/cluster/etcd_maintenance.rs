//! etcd maintenance: history compaction and the quota guard. It runs beside the lease loop, which a slow member must not delay.

use std::{sync::Arc, time::Duration};

use ratified_cluster::{
    Partition,
    etcd::{ErrorClass, EtcdError},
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

/// Compacts periodically while this coordinator serves the first partition.
pub(super) async fn compact_history(site: Arc<NodeContext>) {
    let interval = Duration::from_secs(site.config.etcd.compact_interval_seconds);
    if interval.is_zero() {
        return;
    }
    loop {
        // One interval of history stays, for loads that read at a recent revision.
        let before = site.gateway.highest_revision();
        sleep(interval).await;
        let is_responsible = matches!(site.partition_table.route(Partition::FIRST), PartitionRoute::Serving(_));
        let fault = if is_responsible { site.gateway.compact(before).await.err() } else { None };
        site.health.set_condition(Condition::Compaction, fault.as_ref().and_then(compaction_problem));
    }
}

fn compaction_problem(fault: &EtcdError) -> Option<String> {
    let remedy = if fault.is_denied() {
        "enable etcd's auto-compaction and set etcd_compact_interval_seconds = 0, or grant etcd_user the root role"
    } else {
        "it is retried after etcd_compact_interval_seconds"
    };
    let is_done = fault.classify() == ErrorClass::Compacted;
    (!is_done).then(|| format!("etcd compaction failed, so its history keeps growing: {fault}; {remedy}"))
}

/// Checks every member's database size, alarms and identity periodically.
pub(super) async fn monitor_members(site: Arc<NodeContext>) {
    let (health, quota) = (&site.health, site.config.etcd.quota_bytes);
    loop {
        let statuses = Statuses(site.gateway.member_statuses().await);
        health.set_condition(Condition::Endpoint, statuses.unusable());
        // During an outage the last findings stand.
        if statuses.largest().is_some() || statuses.denied().is_some() {
            health.set_condition(Condition::SizeUnknown, statuses.denied());
            health.set_condition(Condition::Quota, statuses.nearly_full(quota));
            health.set_condition(Condition::Alarm, statuses.alarm());
            let size = statuses.largest().map(|(_, size)| size).unwrap_or_default();
            site.metrics.cluster().iter().for_each(|metrics| metrics.set_etcd_size(&size, quota));
        }
        if let Ok(members) = site.gateway.member_count().await {
            health.set_condition(Condition::UnlistedMembers, statuses.unlisted(members));
        }
        sleep(MAX_STATUS_INTERVAL.min(site.lease_ttl() * 2)).await;
    }
}

struct Statuses(Vec<(Endpoint, Result<MemberStatus, EtcdError>)>);

impl Statuses {
    fn known(&self) -> impl Iterator<Item = (&Endpoint, &MemberStatus)> {
        self.0.iter().filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().ok()?)))
    }

    fn faults(&self) -> impl Iterator<Item = (&Endpoint, &EtcdError)> {
        self.0.iter().filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().err()?)))
    }

    /// etcd stops all writes when the file of any one member reaches the quota, however little of it is in use.
    fn largest(&self) -> Option<(&Endpoint, DbSize)> {
        self.known().map(|(endpoint, status)| (endpoint, status.size())).max_by_key(|(_, size)| size.total)
    }

    fn nearly_full(&self, quota: u64) -> Option<String> {
        let (endpoint, _) = self.largest().filter(|(_, size)| size.total / 9 >= quota / 10)?;
        Some(format!(
            "the database file of etcd member {endpoint} has reached 90% of etcd_quota_bytes ({quota}), so new \
             transactions are rejected; compact and defragment etcd, or raise its quota and etcd_quota_bytes"
        ))
    }

    fn alarm(&self) -> Option<String> {
        let alarm = self.known().find_map(|(_, status)| status.alarm())?;
        Some(format!(
            "etcd has raised the alarm {alarm} and rejects writes; fix the cause, then run `etcdctl alarm disarm`"
        ))
    }

    fn denied(&self) -> Option<String> {
        let (endpoint, fault) = self.faults().find(|(_, fault)| fault.is_denied())?;
        Some(format!(
            "the quota guard cannot read the database size of etcd member {endpoint}: {fault}; grant etcd_user the root \
             role, or alert on etcd's own etcd_mvcc_db_total_size_in_bytes"
        ))
    }

    fn unusable(&self) -> Option<String> {
        let describe = |(endpoint, fault): (_, &EtcdError)| match fault {
            EtcdError::Unanswered(problem) => problem.clone(),
            EtcdError::Error { .. } => format!("{endpoint}: {fault}"),
        };
        let problems: Vec<_> = self.faults().filter(|(_, fault)| !fault.is_denied()).map(describe).collect();
        (!problems.is_empty()).then(|| format!("unusable etcd endpoint: {}", problems.join(" | ")))
    }

    fn unlisted(&self, members: usize) -> Option<String> {
        let listed = self.0.len();
        (listed < members).then(|| {
            format!("etcd has {members} members but etcd_endpoints lists {listed}; list all so that the quota guard covers them")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_files(bytes: [u64; 3]) -> Statuses {
        let member = |(port, bytes)| {
            let status = serde_json::from_str(&format!(r#"{{"dbSize":"{bytes}","dbSizeInUse":"1"}}"#)).unwrap();
            (format!("http://127.0.0.1:{port}").parse().unwrap(), Ok(status))
        };
        Statuses((1..).zip(bytes).map(member).collect())
    }

    #[test]
    fn one_file_at_nine_tenths_of_the_quota_trips_the_guard() {
        assert_eq!(with_files([899; 3]).nearly_full(1000), None);
        assert!(with_files([10, 900, 10]).nearly_full(1000).unwrap().contains("http://127.0.0.1:2 "));
    }

    #[test]
    fn members_that_are_not_measured_are_reported() {
        assert_eq!(with_files([1; 3]).unlisted(3), None);
        assert!(with_files([1; 3]).unlisted(5).unwrap().starts_with("etcd has 5 members but etcd_endpoints lists 3"));
    }

    #[test]
    fn history_that_is_already_compacted_is_no_problem() {
        let message = "etcdserver: mvcc: required revision has been compacted".to_owned();
        assert_eq!(compaction_problem(&EtcdError::Error { code: 11, message }), None);
    }
}
