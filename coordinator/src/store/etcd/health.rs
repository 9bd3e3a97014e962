//! This coordinator's view of etcd's health: the one source for readiness, status warnings, metrics and the log.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use crate::store::etcd::Gateway;

/// A problem that needs an operator but does not by itself make the coordinator unready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    Alarm,
    Quota,
    Compaction,
    SizeUnknown,
    Endpoint,
    UnlistedMembers,
}

impl Condition {
    pub(crate) const ALL: [Self; 6] =
        [Self::Alarm, Self::Quota, Self::Compaction, Self::SizeUnknown, Self::Endpoint, Self::UnlistedMembers];

    /// The `kind` label of `ratified_etcd_problem`.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Alarm => "alarm",
            Self::Quota => "quota",
            Self::Compaction => "compaction",
            Self::SizeUnknown => "size_unknown",
            Self::Endpoint => "endpoint",
            Self::UnlistedMembers => "unlisted_members",
        }
    }
}

#[derive(Debug)]
pub(crate) struct EtcdHealth {
    pub(crate) gateway: Arc<Gateway>,
    /// This coordinator's URL: warnings of all coordinators are shown together.
    url: String,
    lease_ttl: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last_contact: Option<Instant>,
    /// The latest error since the last contact.
    error: Option<String>,
    conditions: BTreeMap<Condition, String>,
}

impl EtcdHealth {
    pub(crate) fn new(gateway: Arc<Gateway>, url: String, lease_ttl: Duration) -> Self {
        Self { gateway, url, lease_ttl, state: Mutex::default() }
    }

    /// Records a successful poll of the cluster.
    pub(crate) fn record_success(&self) {
        let mut state = self.lock();
        state.last_contact = Some(Instant::now());
        if state.error.take().is_some() {
            tracing::info!("etcd is available again");
        }
    }

    /// Records a failed poll. Returns whether it is the first since the last success.
    pub(crate) fn record_failure(&self, error: &impl ToString) -> bool {
        self.lock().error.replace(error.to_string()).is_none()
    }

    /// Raises or clears a condition, and logs the change.
    pub(crate) fn set_condition(&self, condition: Condition, problem: Option<String>) {
        let (kind, conditions) = (condition.label(), &mut self.lock().conditions);
        match problem {
            Some(problem) if conditions.get(&condition) == Some(&problem) => {}
            Some(problem) => {
                tracing::warn!(kind, problem, "etcd needs attention");
                conditions.insert(condition, problem);
            }
            None if conditions.remove(&condition).is_some() => tracing::info!(kind, "etcd problem cleared"),
            None => {}
        }
    }

    pub(crate) fn has_condition(&self, condition: Condition) -> bool {
        self.lock().conditions.contains_key(&condition)
    }

    pub(crate) fn is_up(&self) -> bool {
        let has_connected = self.lock().last_contact.is_some();
        has_connected && self.outage().is_none()
    }

    /// The reason this coordinator cannot serve. Errors shorter than a lease, such as a leader election, do not count.
    pub(crate) fn outage(&self) -> Option<String> {
        let state = self.lock();
        let outage = match state.last_contact {
            Some(contact) if contact.elapsed() < self.lease_ttl => None,
            Some(_) => state.error.clone().or_else(|| Some(format!("no response for {:?}", self.lease_ttl))),
            None => state.error.clone(),
        };
        drop(state);
        let cause = outage.or_else(|| self.gateway.blocked_reason())?;
        Some(format!("etcd is unavailable to the coordinator at {}: {cause}", self.url))
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let unavailable = self.outage();
        unavailable.into_iter().chain(self.lock().conditions.values().cloned()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
