//! Chooses the order in which a request tries the coordinator's URLs, which are called *endpoints*.
//!
//! In a cluster, each client belongs to a partition, and one node owns each partition. The SDK learns the partition
//! from the first response. Any node forwards a request to the owner, and reports the owner's URL in the
//! `Ratified-Owner` header. A request therefore tries:
//!
//! 1. the owner of its client's partition, if an earlier response has identified it;
//! 2. the configured URLs, starting after the one that failed last;
//! 3. the configured URLs that are being avoided because they were recently unreachable.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use http::Method;
use ratified_protocol::ClientName;
use tokio::time::{Instant, sleep, timeout};

use super::{
    BATCH_PATH,
    batching::Batcher,
    connection::{credential::is_https_or_loopback, response::RawResponse, tls::Tls, transport::HttpTransport},
};
use crate::{
    error::{ApiError, Cause},
    store_identity::StoreIdentity,
};

/// How long an unreachable endpoint is avoided at first. The period doubles each time it is still unreachable.
const FIRST_AVOID_PERIOD: Duration = Duration::from_secs(60);
const MAX_AVOID_PERIOD: Duration = Duration::from_secs(3600);
/// The maximum number of clients whose partition is cached, and of avoided URLs. Evicting a client only costs one
/// forwarded request.
const MAX_CACHE_ENTRIES: usize = 10_000;

pub(super) struct Endpoint {
    base: reqwest::Url,
    /// `None` if batching is disabled.
    pub(super) batcher: Option<Batcher>,
    /// The latest health probe. The lock is held during a probe, so that concurrent calls share one.
    last_probe: tokio::sync::Mutex<Option<HealthProbe>>,
}

#[derive(Clone, Copy)]
struct HealthProbe {
    finished_at: Instant,
    has_responded: bool,
}

impl Endpoint {
    pub(super) fn origin(&self) -> String {
        self.base.origin().ascii_serialization()
    }

    pub(super) fn url(&self, path: &str, query: &[(&'static str, String)]) -> reqwest::Url {
        let mut url = append_path(&self.base, path);
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        url
    }

    /// Probes `/healthz` periodically, and returns once a probe gets no response.
    ///
    /// The caller races this against its request. A request that is merely slow is not sent to another node, because
    /// that would add load to a cluster that may already be overloaded.
    pub(super) async fn wait_until_unresponsive(&self, transport: &dyn HttpTransport, request_timeout: Duration) {
        loop {
            sleep(request_timeout / 10).await;
            if !self.is_responsive(transport, request_timeout).await {
                return;
            }
        }
    }

    /// Returns whether `/healthz` responds, with any status. A recent result is reused, so the rate of probes does not
    /// grow with the number of waiting calls.
    async fn is_responsive(&self, transport: &dyn HttpTransport, request_timeout: Duration) -> bool {
        let called_at = Instant::now();
        let mut last_probe = self.last_probe.lock().await;
        if let Some(probe) = *last_probe
            && called_at.duration_since(probe.finished_at) <= request_timeout / 10
        {
            return probe.has_responded;
        }
        let request = reqwest::Request::new(Method::GET, self.url("/healthz", &[]));
        // With the tenth above, this gives the failover time that `ApiOptions::request_timeout` documents.
        let has_responded =
            timeout(request_timeout / 5, transport.execute(request)).await.is_ok_and(|sent| sent.is_ok());
        *last_probe = Some(HealthProbe { finished_at: Instant::now(), has_responded });
        has_responded
    }

    /// Returns whether an owner URL that this endpoint has reported is safe to follow. It must not contain a user or a
    /// password, and must not downgrade `https` to `http`.
    fn may_redirect_to(&self, owner: &reqwest::Url) -> bool {
        let has_no_user_info = owner.username().is_empty() && owner.password().is_none();
        let keeps_encryption = owner.scheme() == "https" || self.base.scheme() == "http";
        has_no_user_info && is_http_url(owner) && keeps_encryption
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum BatchScope {
    Disabled,
    /// The calls of every `CoordinatorApi` in this process.
    Process,
    /// The calls of one `CoordinatorApi` and its clones. A simulation runs many hosts in one process.
    #[cfg(any(test, feature = "simulation"))]
    Clones,
}

pub(super) struct ConnectionSettings {
    pub(super) transport: Arc<dyn HttpTransport>,
    pub(super) batch_scope: BatchScope,
    /// Only calls with equal TLS settings may be batched together.
    pub(super) tls: Tls,
    pub(super) has_credential: bool,
}

impl ConnectionSettings {
    fn new_endpoint(&self, base: reqwest::Url) -> Arc<Endpoint> {
        let batch_url = append_path(&base, BATCH_PATH);
        let transport = self.transport.clone();
        let batcher = match self.batch_scope {
            BatchScope::Disabled => None,
            BatchScope::Process => {
                let key = format!("{base} {:?}", self.tls);
                Some(Batcher::shared_by_process(&key, batch_url, transport))
            }
            #[cfg(any(test, feature = "simulation"))]
            BatchScope::Clones => Some(Batcher::shared_by_clones(batch_url, transport)),
        };
        Arc::new(Endpoint { base, batcher, last_probe: tokio::sync::Mutex::default() })
    }
}

pub(super) struct Endpoints {
    settings: ConnectionSettings,
    configured: Vec<Arc<Endpoint>>,
    routing: Mutex<RoutingState>,
}

#[derive(Default)]
struct RoutingState {
    /// The index of the configured endpoint that is tried first. It advances when that endpoint fails.
    first_index: usize,
    partitions: BTreeMap<ClientName, u16>,
    /// The owner of each partition. An owner need not be one of the configured endpoints.
    owners: BTreeMap<u16, Arc<Endpoint>>,
    /// The endpoints that were unreachable, by URL. An entry outlives its period, so that the next period can be twice
    /// as long. A response from the endpoint removes it.
    unreachable: BTreeMap<String, AvoidPeriod>,
}

/// A period during which an endpoint is tried last, and is not recorded as an owner when other nodes report it.
#[derive(Clone, Copy)]
struct AvoidPeriod {
    until: Instant,
    length: Duration,
}

/// The endpoints for one round of attempts.
pub(super) struct Candidates {
    /// The partition of the request's client, if an earlier response has revealed it.
    pub(super) partition: Option<u16>,
    pub(super) endpoints: Vec<Arc<Endpoint>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EndpointFailure {
    /// The connection failed, the request timed out, or the server is not a coordinator. The endpoint is then avoided.
    Unreachable,
    /// The endpoint returned a retryable status or an invalid response, or the connection broke.
    Unavailable,
}

impl Endpoints {
    pub(super) fn parse(urls: &str, settings: ConnectionSettings) -> Result<Self, ApiError> {
        let mut configured: Vec<Arc<Endpoint>> = Vec::new();
        for url in urls.split(',').map(str::trim) {
            let base = reqwest::Url::parse(url).map_err(|e| ApiError::Setup(Cause::new(format!("{url:?}: {e}"))))?;
            if !is_http_url(&base) {
                return Err(ApiError::Setup(Cause::new(format!("{url} is not an http or https URL"))));
            }
            if configured.iter().all(|other| other.base != base) {
                configured.push(settings.new_endpoint(base));
            }
        }
        Ok(Self { settings, configured, routing: Mutex::default() })
    }

    pub(super) fn empty(settings: ConnectionSettings) -> Self {
        Self { settings, configured: Vec::new(), routing: Mutex::default() }
    }

    pub(super) fn candidates(&self, client: Option<&ClientName>) -> Candidates {
        let routing = self.lock();
        let partition = client.and_then(|client| routing.partitions.get(client).copied());
        let owner = partition.and_then(|partition| routing.owners.get(&partition));
        let is_owner = |endpoint: &Endpoint| owner.is_some_and(|owner| owner.base == endpoint.base);
        let others = self.configured_in_order(&routing).filter(|endpoint| !is_owner(endpoint));
        let endpoints = owner.into_iter().chain(others).cloned().collect();
        Candidates { partition, endpoints }
    }

    fn configured_in_order<'a>(&'a self, routing: &'a RoutingState) -> impl Iterator<Item = &'a Arc<Endpoint>> {
        let (before_first, from_first) = self.configured.split_at(routing.first_index.min(self.configured.len()));
        let rotated = from_first.iter().chain(before_first);
        let now = Instant::now();
        let preferred = rotated.clone().filter(move |endpoint| !routing.is_avoided(&endpoint.base, now));
        let avoided = rotated.filter(move |endpoint| routing.is_avoided(&endpoint.base, now));
        preferred.chain(avoided)
    }

    pub(super) fn record_response(
        &self,
        responder: &Arc<Endpoint>,
        client: Option<&ClientName>,
        response: &RawResponse,
    ) {
        let mut routing = self.lock();
        routing.unreachable.remove(responder.base.as_str());
        // The `Ratified-Store` header identifies the coordinator's database, and names the partitions that have
        // responded.
        let Some(partition) = response.store.as_deref().and_then(StoreIdentity::single_partition) else { return };
        if let Some(client) = client
            && routing.partitions.get(client) != Some(&partition)
        {
            evict_if_full(&mut routing.partitions);
            routing.partitions.insert(client.clone(), partition);
        }

        if let Some(owner_url) = response.owner.as_deref() {
            // The responder has forwarded the request.
            self.record_reported_owner(&mut routing, partition, owner_url, responder);
        } else if client.is_some() && self.configured.len() > 1 {
            // The responder is the owner itself. Remember it, since other nodes may be unable to reach it.
            let is_recorded = routing.owners.get(&partition).is_some_and(|known| Arc::ptr_eq(known, responder));
            if !is_recorded {
                routing.owners.insert(partition, responder.clone());
            }
        }
    }

    fn record_reported_owner(
        &self,
        routing: &mut RoutingState,
        partition: u16,
        owner_url: &reqwest::Url,
        responder: &Endpoint,
    ) {
        let would_expose_token = self.settings.has_credential && !is_https_or_loopback(owner_url);
        if would_expose_token || !responder.may_redirect_to(owner_url) {
            return;
        }
        let is_recorded = routing.owners.get(&partition).is_some_and(|known| known.base == *owner_url);
        if is_recorded || routing.is_avoided(owner_url, Instant::now()) {
            return;
        }
        // Partitions with the same owner share one `Endpoint`, and thereby its batches and health probes.
        let existing = routing.owners.values().chain(&self.configured).find(|known| known.base == *owner_url).cloned();
        let owner = existing.unwrap_or_else(|| self.settings.new_endpoint(owner_url.clone()));
        routing.owners.insert(partition, owner);
    }

    /// Records a failed attempt at `endpoint`, which stops being the recorded owner of the request's `partition`.
    ///
    /// An unreachable endpoint loses all its partitions, or a request for each of them would wait for the same timeout.
    /// It is also avoided for a while: other nodes may reach it, and report it as the owner, when this host cannot.
    pub(super) fn record_failure(&self, endpoint: &Endpoint, partition: Option<u16>, failure: EndpointFailure) {
        let mut routing = self.lock();
        if self.configured_in_order(&routing).next().is_some_and(|first| first.base == endpoint.base) {
            let index = self.configured.iter().position(|other| other.base == endpoint.base).unwrap_or_default();
            routing.first_index = (index + 1) % self.configured.len().max(1);
        }
        let is_unreachable = failure == EndpointFailure::Unreachable;
        routing.owners.retain(|owned_partition, owner| {
            let has_failed = owner.base == endpoint.base && (is_unreachable || partition == Some(*owned_partition));
            !has_failed
        });
        if is_unreachable {
            routing.avoid(&endpoint.base);
        }
    }

    pub(super) fn transport(&self) -> &dyn HttpTransport {
        &*self.settings.transport
    }

    pub(super) fn base_urls(&self) -> Vec<&reqwest::Url> {
        self.configured.iter().map(|endpoint| &endpoint.base).collect()
    }

    pub(super) fn urls(&self) -> Vec<&str> {
        self.configured.iter().map(|endpoint| endpoint.base.as_str()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, RoutingState> {
        self.routing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RoutingState {
    fn is_avoided(&self, base: &reqwest::Url, now: Instant) -> bool {
        self.unreachable.get(base.as_str()).is_some_and(|period| now < period.until)
    }

    fn avoid(&mut self, base: &reqwest::Url) {
        let now = Instant::now();
        let previous = self.unreachable.get(base.as_str()).copied();
        // Concurrent calls fail together, and must not each double the period.
        if previous.is_some_and(|period| now < period.until) {
            return;
        }
        let length = previous.map_or(FIRST_AVOID_PERIOD, |period| (period.length * 2).min(MAX_AVOID_PERIOD));
        evict_if_full(&mut self.unreachable);
        self.unreachable.insert(base.to_string(), AvoidPeriod { until: now + length, length });
    }
}

fn evict_if_full<K: Ord, V>(cache: &mut BTreeMap<K, V>) {
    if cache.len() >= MAX_CACHE_ENTRIES {
        cache.pop_first();
    }
}

fn is_http_url(url: &reqwest::Url) -> bool {
    // A list with the wrong separator, `http://a;http://b`, parses as one URL with a semicolon in its host.
    matches!(url.scheme(), "http" | "https") && url.host_str().is_some_and(|host| !host.contains(';'))
}

/// Appends `path` to the path of `base`, because a proxy may serve the coordinator under a prefix.
fn append_path(base: &reqwest::Url, path: &str) -> reqwest::Url {
    let mut url = base.clone();
    let full_path = format!("{}{path}", url.path().trim_end_matches('/'));
    url.set_path(&full_path);
    url
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::connection::{response::Body, transport};

    const A: &str = "http://a:1/";
    const B: &str = "http://b:1/";
    const C: &str = "http://c:1/";

    fn endpoints(urls: &str) -> Endpoints {
        let tls = Tls::default();
        let transport = transport::default_transport(&tls).unwrap();
        let settings = ConnectionSettings { transport, batch_scope: BatchScope::Disabled, tls, has_credential: false };
        Endpoints::parse(urls, settings).unwrap()
    }

    fn job(n: u32) -> ClientName {
        format!("job.{n}").parse().unwrap()
    }

    impl Endpoints {
        /// Returns the URLs in the order in which a request of `client` would try them.
        fn order(&self, client: &ClientName) -> Vec<String> {
            self.candidates(Some(client)).endpoints.iter().map(|endpoint| endpoint.base.to_string()).collect()
        }

        /// Records a response from the client's first candidate, which reports that the client is in `partition` and
        /// that `owner` owns it. An empty `owner` omits the `Ratified-Owner` header.
        fn first_responds(&self, client: &ClientName, partition: u16, owner: &str) {
            let store: StoreIdentity = format!("0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f.{partition}:5").parse().unwrap();
            let owner = Some(owner).filter(|owner| !owner.is_empty()).map(|owner| Arc::new(owner.parse().unwrap()));
            let response = RawResponse {
                status: 200,
                store: Some(Arc::new(store)),
                owner,
                retry_after: None,
                body: Body::Bytes(Vec::new()),
            };
            let responder = self.candidates(Some(client)).endpoints[0].clone();
            self.record_response(&responder, Some(client), &response);
        }

        /// Records a failed attempt at the client's first candidate.
        fn first_fails(&self, client: &ClientName, failure: EndpointFailure) {
            let candidates = self.candidates(Some(client));
            self.record_failure(&candidates.endpoints[0], candidates.partition, failure);
        }
    }

    #[test]
    fn configured_urls_rotate_after_a_failure() {
        // The third URL is a duplicate of the first.
        let all = endpoints("http://a:1, http://b:1,http://a:1/,http://c:1");
        assert_eq!(all.order(&job(1)), [A, B, C]);
        all.first_fails(&job(1), EndpointFailure::Unavailable);
        assert_eq!(all.order(&job(2)), [B, C, A]);
        all.first_fails(&job(1), EndpointFailure::Unreachable);
        assert_eq!(all.order(&job(2)), [C, A, B]);
        all.first_fails(&job(1), EndpointFailure::Unavailable);
        assert_eq!(all.order(&job(2)), [A, C, B], "the unreachable URL is tried last");
        all.first_fails(&job(1), EndpointFailure::Unreachable);
        all.first_fails(&job(1), EndpointFailure::Unreachable);
        // All three are now avoided, so only the rotation determines their order.
        assert_eq!(all.order(&job(2)), [A, B, C]);
    }

    #[test]
    fn partition_owner_is_tried_first_until_it_fails() {
        let all = endpoints("http://a:1,http://b:1");
        all.first_responds(&job(1), 3, C);
        assert_eq!(all.order(&job(1)), [C, A, B]);
        assert_eq!(all.order(&job(2)), [A, B], "this client's partition is not known yet");
        all.first_responds(&job(2), 3, B);
        assert_eq!((all.order(&job(1)), all.order(&job(2))), (vec![B.into(), A.into()], vec![B.into(), A.into()]));
        all.first_fails(&job(1), EndpointFailure::Unavailable);
        assert_eq!(all.order(&job(1)), [A, B]);
        all.first_responds(&job(1), 3, B);
        assert_eq!(all.order(&job(1)), [B, A], "an owner that was only unavailable is followed again");
    }

    /// Requests must keep going to that node directly, because the other nodes may be unable to forward to it.
    #[test]
    fn responder_that_reports_no_owner_is_recorded_as_the_owner() {
        let all = endpoints("http://a:1,http://b:1");
        // A responds for job 1, and then fails for job 2. The rotation moves on to B, but job 1 stays with its owner A.
        all.first_responds(&job(1), 3, "");
        all.first_fails(&job(2), EndpointFailure::Unavailable);
        assert_eq!((all.order(&job(1)), all.order(&job(2))), (vec![A.into(), B.into()], vec![B.into(), A.into()]));
    }

    #[test]
    fn unreachable_owner_is_dropped_for_all_its_partitions() {
        let all = endpoints("http://a:1,http://b:1");
        for partition in [3, 4, 5] {
            all.first_responds(&job(partition.into()), partition, C);
        }
        all.first_fails(&job(3), EndpointFailure::Unavailable);
        assert_eq!(
            (all.order(&job(3)), all.order(&job(4))),
            (vec![A.into(), B.into()], vec![C.into(), A.into(), B.into()])
        );
        all.first_fails(&job(4), EndpointFailure::Unreachable);
        assert_eq!(all.order(&job(5)), [A, B]);
    }

    #[tokio::test(start_paused = true)]
    async fn unreachable_owner_is_avoided_for_a_minute_and_then_for_longer() {
        let all = endpoints("http://a:1");
        for partition in [3, 4] {
            all.first_responds(&job(partition.into()), partition, C);
        }
        all.first_fails(&job(3), EndpointFailure::Unreachable);
        assert_eq!(all.order(&job(4)), [A], "the unreachable owner has lost all its partitions");
        // A reports C as the owner again. The report is ignored after 59 s, and followed after 61 s.
        tokio::time::advance(Duration::from_secs(59)).await;
        all.first_responds(&job(3), 3, C);
        assert_eq!(all.order(&job(3)), [A]);
        tokio::time::advance(Duration::from_secs(2)).await;
        all.first_responds(&job(3), 3, C);
        assert_eq!(all.order(&job(3)), [C, A]);

        all.first_fails(&job(3), EndpointFailure::Unreachable);
        // After this second failure, C is still avoided at 61 s, and is followed again at 121 s.
        for (seconds, order) in [(61, vec![A]), (60, vec![C, A])] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            all.first_responds(&job(3), 3, C);
            assert_eq!(all.order(&job(3)), order, "the second period lasts two minutes");
        }
        // The owner itself responds, which resets the period to one minute.
        all.first_responds(&job(3), 3, C);
        all.first_fails(&job(3), EndpointFailure::Unreachable);
        tokio::time::advance(Duration::from_secs(61)).await;
        all.first_responds(&job(3), 3, C);
        assert_eq!(all.order(&job(3)), [C, A]);
    }

    #[test]
    fn unsafe_owner_urls_are_not_followed() {
        for (configured, owner, follows) in [
            ("https://a", "https://b", true),
            ("https://a", "http://b", false),
            ("http://a", "https://b", true),
            ("http://a", "http://user@b", false),
            ("http://a", "http://user:secret@b", false),
            ("http://a", "ftp://b", false),
            ("http://a", "data:text/plain,b", false),
        ] {
            let all = endpoints(configured);
            all.first_responds(&job(1), 3, owner);
            assert_eq!(all.order(&job(1)).len() == 2, follows, "{configured} {owner}");
        }
    }

    #[test]
    fn partition_cache_is_bounded() {
        let all = endpoints("http://a:1");
        for n in 0..10_001 {
            all.first_responds(&job(n), 3, C);
        }
        assert_eq!(all.lock().partitions.len(), 10_000);
    }
}
