//! Finds the etcd cluster that holds the store (the coordinators' data), and keeps requests away from any other.
//!
//! The configured endpoints may belong to different clusters: a member that was reinstalled and did not rejoin is a
//! healthy, empty cluster. The client therefore *pins* one of etcd's cluster IDs, and checks every response against it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use ratified_cluster::{
    etcd::{
        ErrorClass, EtcdError, Op, Txn,
        discovery::{Choice, EndpointObservation, choose, successor},
    },
    machine::MachineError,
    schema::Keys,
};
use tokio::{task::JoinSet, time::Instant};

use super::{Gateway, GatewayError};
use crate::{
    config::Endpoint,
    store::etcd::{
        member::Member,
        request_error::{RequestError, RequestErrorKind},
        wire,
    },
};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The ID of the etcd cluster in use, or 0 until it is known.
#[derive(Debug, Default)]
pub(super) struct ClusterPin(AtomicU64);

impl ClusterPin {
    fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Returns whether the member's latest response came from another cluster.
    pub(super) fn is_foreign(&self, member: &Member) -> bool {
        member.cluster_id().is_some_and(|cluster| cluster != self.get())
    }

    /// Sends a request to a member of the pinned cluster. A response from another cluster counts as no response.
    pub(super) async fn request(&self, member: &Member, path: &str, body: Bytes) -> Result<Bytes, EtcdError> {
        if member.cluster_id() != Some(self.get()) {
            self.verify(member).await?;
        }
        match member.request(path, body).await {
            Ok(reply) => self.check(member, reply.cluster_id).map(|()| reply.body),
            Err(RequestError { cause, .. }) => {
                // An error carries no cluster ID, so it may come from another cluster. Rule that out before returning
                // an error that the caller will not retry.
                let is_retryable = matches!(cause.classify(), ErrorClass::Retry | ErrorClass::Login);
                if !is_retryable {
                    self.verify(member).await?;
                }
                Err(cause)
            }
        }
    }

    /// Checks the member's cluster ID with an empty transaction, which needs neither a permission nor a quorum.
    pub(super) async fn verify(&self, member: &Member) -> Result<(), EtcdError> {
        let reply = member.request("kv/txn", "{}".into()).await?;
        self.check(member, reply.cluster_id)
    }

    /// Compares the cluster ID that a response carried with the pinned one. Pins it if none is pinned yet.
    fn check(&self, member: &Member, found: Option<u64>) -> Result<(), EtcdError> {
        let Some(found) = found else { return Ok(()) };
        // The exchange pins `found` if nothing is pinned (0). Otherwise it fails, and returns the pinned ID.
        match self.0.compare_exchange(0, found, Ordering::SeqCst, Ordering::SeqCst) {
            Err(pinned) if pinned != found => Err(EtcdError::NoResponse(format!(
                "{} belongs to another etcd cluster (cluster_id {found:x}, expected {pinned:x}) and is skipped; rejoin \
                 that member or remove it from etcd_endpoints",
                member.endpoint
            ))),
            _ => Ok(()),
        }
    }
}

impl Gateway {
    /// Checks the version of every member that responds.
    ///
    /// # Errors
    /// [`GatewayError::Version`].
    pub async fn check_versions(&self) -> Result<(), GatewayError> {
        for (endpoint, version) in self.call_all_members(|member| async move { member.version().await }).await {
            if let Some(version) = version.filter(|version| !version.is_supported()) {
                return Err(GatewayError::Version { endpoint, version });
            }
        }
        Ok(())
    }

    /// Polls all endpoints until enough of them agree on a cluster for the store at `keys`, and pins that cluster.
    /// Writes nothing. A `GatewayError` is permanent. `MachineError::TimedOut` means that too few endpoints responded.
    pub(crate) async fn discover<E>(&self, keys: &Keys, timeout: Duration) -> Result<(), E>
    where
        E: From<GatewayError> + From<MachineError>,
    {
        let started = Instant::now();
        loop {
            let (versions, results) =
                tokio::join!(self.check_versions(), self.call_all_members(|member| observe(member, keys.clone())));
            versions?;
            let observations: Vec<_> = results.iter().filter_map(|(_, result)| result.as_ref().ok().copied()).collect();
            let report = results.iter().map(describe).collect::<Vec<_>>().join(" | ");
            // A cluster needs a majority of the endpoints, or half of them if it alone holds the store.
            match choose(&observations, self.members.len()) {
                Choice::Cluster(cluster) => {
                    self.pin.0.store(cluster, Ordering::SeqCst);
                    let first = self.members.iter().position(|member| member.cluster_id() == Some(cluster));
                    self.member_cursor.store(first.unwrap_or_default(), Ordering::Relaxed);
                    return Ok(());
                }
                Choice::Conflict => {
                    let problem =
                        format!("etcd_endpoints names different etcd clusters; list the members of one: {report}");
                    return Err(GatewayError::Setup(problem).into());
                }
                Choice::Undecided => {}
            }
            // Waiting cannot help if every failure is a configuration error.
            let has_only_setup_errors = results
                .iter()
                .filter_map(|(_, result)| result.as_ref().err())
                .all(|error| error.kind == RequestErrorKind::Setup);
            if has_only_setup_errors {
                return Err(GatewayError::Setup(report).into());
            }
            if started.elapsed() >= timeout {
                let problem = if observations.is_empty() {
                    report
                } else {
                    format!("too few of etcd_endpoints agree on one cluster; start or remove the others: {report}")
                };
                return Err(MachineError::TimedOut { timeout, last: EtcdError::NoResponse(problem) }.into());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Pins a cluster that has replaced the pinned one. Restoring etcd can change its cluster ID, and the coordinator
    /// must still detect that restore and halt. The caller must check that the new cluster holds the same store.
    pub(crate) fn follow_replacement_cluster(&self) {
        let seen: Vec<_> = self.members.iter().map(|member| member.cluster_id()).collect();
        if let Some(cluster) = successor(self.pin.get(), &seen) {
            tracing::warn!(cluster_id = format!("{cluster:x}"), "etcd has a new cluster ID; checking for data loss");
            self.pin.0.store(cluster, Ordering::SeqCst);
        }
    }

    /// Runs a call on all members concurrently. The results are in the configured order.
    pub(super) async fn call_all_members<T, F>(&self, call: impl Fn(Arc<Member>) -> F) -> Vec<(Endpoint, T)>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let mut tasks = JoinSet::new();
        for (index, member) in self.members.iter().enumerate() {
            let endpoint = member.endpoint.clone();
            let future = call(member.clone());
            tasks.spawn(async move { (index, (endpoint, future.await)) });
        }
        let mut results = std::collections::BTreeMap::new();
        while let Some(joined) = tasks.join_next().await {
            // A task that panicked or was cancelled has no result.
            if let Ok((index, result)) = joined {
                results.insert(index, result);
            }
        }
        results.into_values().collect()
    }
}

/// Learns one member's cluster, and whether that cluster has a store. It reads the key of the store's metadata, which
/// exists once the store has been created.
async fn observe(member: Arc<Member>, keys: Keys) -> Result<EndpointObservation, RequestError> {
    let endpoint = &member.endpoint;
    let read = Txn { then: vec![Op::get(keys.meta())], ..Txn::default() };
    let body =
        wire::encode(&read).map_err(|error| RequestError::no_response(RequestErrorKind::Other, error.to_string()))?;
    let reply = member.request("kv/txn", body.into()).await.map_err(|error| {
        if !error.cause.is_denied() {
            return error;
        }
        let remedy = format!("grant etcd_user readwrite permission on the prefix {}/", keys.prefix());
        RequestError::no_response(RequestErrorKind::Setup, format!("{endpoint}: {}; {remedy}", error.cause))
    })?;
    let response = wire::decode(&read, &reply.body).map_err(|error| RequestError::malformed(endpoint, error))?;
    Ok(EndpointObservation { cluster: reply.cluster_id.unwrap_or_default(), has_store: response.value(0).is_some() })
}

fn describe((endpoint, result): &(Endpoint, Result<EndpointObservation, RequestError>)) -> String {
    match result {
        Ok(EndpointObservation { cluster, has_store: true }) => {
            format!("{endpoint} has cluster_id {cluster:x} and a store")
        }
        Ok(EndpointObservation { cluster, has_store: false }) => {
            format!("{endpoint} has cluster_id {cluster:x} and no store")
        }
        Err(error) => error.cause.to_string(),
    }
}
