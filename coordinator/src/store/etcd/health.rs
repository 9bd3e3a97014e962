//! This coordinator's view of etcd's health: the single source for readiness, status warnings, metrics and the log.
//!
//! The cluster's polling and maintenance tasks record their results here.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use crate::store::etcd::Gateway;

/// The `tracing` target. It is fixed instead of following the module path, because operators filter the log by it.
const LOG_TARGET: &str = "ratified_coordinator::cluster::health";

/// A problem that needs an operator but does not by itself make the coordinator unready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    /// A member has raised an alarm, such as `NOSPACE`.
    Alarm,
    /// The database is close to its size quota.
    Quota,
    /// The compaction of etcd's history fails.
    Compaction,
    /// The etcd user lacks the permission to read the database's size.
    SizeUnknown,
    /// A configured endpoint is unusable.
    Endpoint,
    /// etcd has members that are not among the configured endpoints.
    UnlistedMembers,
}

impl Condition {
    pub(crate) const ALL: [Self; 6] =
        [Self::Alarm, Self::Quota, Self::Compaction, Self::SizeUnknown, Self::Endpoint, Self::UnlistedMembers];

    /// Returns the `kind` label of the metric `ratified_etcd_problem`.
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
    /// This coordinator's URL. Warnings name it, because those of all coordinators are shown together.
    url: String,
    lease_ttl: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The time of the last successful poll.
    last_contact: Option<Instant>,
    /// The latest error since the last contact.
    error: Option<String>,
    /// The active conditions, each with its warning.
    conditions: BTreeMap<Condition, String>,
}

impl EtcdHealth {
    pub(crate) fn new(gateway: Arc<Gateway>, url: String, lease_ttl: Duration) -> Self {
        Self { gateway, url, lease_ttl, state: Mutex::default() }
    }

    pub(crate) fn record_success(&self) {
        let mut state = self.lock();
        state.last_contact = Some(Instant::now());
        if state.error.take().is_some() {
            tracing::info!(target: LOG_TARGET, "etcd is available again");
        }
    }

    /// Records a failed poll. Returns whether it is the first since the last success.
    pub(crate) fn record_failure(&self, error: &impl ToString) -> bool {
        self.lock().error.replace(error.to_string()).is_none()
    }

    /// Raises a condition with the warning `problem`, or clears it with `None`. Logs only changes.
    pub(crate) fn set_condition(&self, condition: Condition, problem: Option<String>) {
        let kind = condition.label();
        let mut state = self.lock();
        match problem {
            Some(problem) if state.conditions.get(&condition) == Some(&problem) => {}
            Some(problem) => {
                tracing::warn!(target: LOG_TARGET, kind, problem, "etcd needs attention");
                state.conditions.insert(condition, problem);
            }
            None => {
                if state.conditions.remove(&condition).is_some() {
                    tracing::info!(target: LOG_TARGET, kind, "etcd problem cleared");
                }
            }
        }
    }

    pub(crate) fn has_condition(&self, condition: Condition) -> bool {
        self.lock().conditions.contains_key(&condition)
    }

    /// Returns whether etcd has responded at least once, and there is no outage.
    pub(crate) fn is_up(&self) -> bool {
        let has_connected = self.lock().last_contact.is_some();
        has_connected && self.outage().is_none()
    }

    /// Returns why this coordinator cannot use etcd, or `None` if it can. A failure that is shorter than a lease, such
    /// as a leader election, does not count.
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

    /// Returns the outage, if there is one, and the warning of each active condition.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let unavailable = self.outage();
        unavailable.into_iter().chain(self.lock().conditions.values().cloned()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
