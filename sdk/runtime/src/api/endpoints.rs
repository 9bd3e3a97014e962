//! Which of a coordinator's URLs is asked next: the owner's of a client's partition while it answers, else those that were
//! given, one after the other.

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
use crate::error::{ApiError, Cause};

/// How long an owner that does not answer is not followed; twice as long each time that it still does not.
const NOT_FOLLOWED: Duration = Duration::from_secs(60);
/// The longest.
const LONG_NOT_FOLLOWED: Duration = Duration::from_secs(3600);
/// Most clients whose partition is remembered, and most URLs that have not answered. Forgetting one costs a forward.
const MAX_REMEMBERED: usize = 10_000;

/// One URL of a coordinator, and the calls that share requests to it.
pub(super) struct Endpoint {
    base: reqwest::Url,
    pub(super) batcher: Option<Batcher>,
    /// Whether it lives, and when that was known, if it was doubted.
    doubted: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

impl Endpoint {
    pub(super) fn origin(&self) -> String {
        self.base.origin().ascii_serialization()
    }

    /// The URL of a call.
    pub(super) fn url(&self, path: &str, query: &[(&'static str, String)]) -> reqwest::Url {
        let mut url = below(&self.base, path);
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        url
    }

    /// Returns when a call that may take `longest` waits in vain, since nobody there even says that he lives. An answer may take
    /// long, and is not asked for a second time for that alone: where there is too much to do, it would be more.
    pub(super) async fn wait_until_unresponsive(&self, transport: &dyn HttpTransport, longest: Duration) {
        loop {
            sleep(longest / 10).await;
            if !self.lives(transport, longest).await {
                return;
            }
        }
    }

    /// Asked once for all who wait, and not all the time because somebody always does.
    async fn lives(&self, transport: &dyn HttpTransport, longest: Duration) -> bool {
        let since = Instant::now();
        let mut doubted = self.doubted.lock().await;
        if let Some((_, lives)) = doubted.filter(|(at, _)| since.duration_since(*at) <= longest / 10) {
            return lives;
        }
        let request = reqwest::Request::new(Method::GET, self.url("/healthz", &[]));
        let lives = timeout(longest / 5, transport.execute(request)).await.is_ok_and(|heard| heard.is_ok());
        *doubted = Some((Instant::now(), lives));
        lives
    }

    /// Whether a client that asks here may go where it is sent: nothing that was to be read by nobody else goes over a
    /// connection that anybody reads.
    fn may_send_to(&self, owner: &reqwest::Url) -> bool {
        let is_plain = owner.username().is_empty() && owner.password().is_none();
        is_plain && is_http(owner) && (owner.scheme() == "https" || self.base.scheme() == "http")
    }
}

/// Which calls share requests.
#[derive(Debug, Clone, Copy)]
pub(super) enum BatchScope {
    /// None.
    Disabled,
    /// Those of all clients in this process.
    Process,
    /// Those of the clones of one client.
    #[cfg(any(test, feature = "simulation"))]
    Clones,
}

/// How endpoints are reached.
pub(super) struct ConnectionSettings {
    pub(super) transport: Arc<dyn HttpTransport>,
    pub(super) batch_scope: BatchScope,
    /// Whom is trusted: only calls that trust the same may share requests.
    pub(super) tls: Tls,
    /// Whether requests say who calls.
    pub(super) has_credential: bool,
}

impl ConnectionSettings {
    fn new_endpoint(&self, base: reqwest::Url) -> Arc<Endpoint> {
        let (many, transport) = (below(&base, BATCH_PATH), self.transport.clone());
        let gathering = match self.batch_scope {
            BatchScope::Disabled => None,
            BatchScope::Process => Some(Batcher::shared_by_process(&format!("{base} {:?}", self.tls), many, transport)),
            #[cfg(any(test, feature = "simulation"))]
            BatchScope::Clones => Some(Batcher::shared_by_clones(many, transport)),
        };
        Arc::new(Endpoint { base, batcher: gathering, doubted: tokio::sync::Mutex::default() })
    }
}

/// All URLs of a coordinator.
pub(super) struct Endpoints {
    settings: ConnectionSettings,
    configured: Vec<Arc<Endpoint>>,
    learnt: Mutex<Learnt>,
}

#[derive(Default)]
struct Learnt {
    /// Which of the given ones is asked first, if it has answered: it moves on when that one fails.
    first: usize,
    partitions: BTreeMap<ClientName, u16>,
    owners: BTreeMap<u16, Arc<Endpoint>>,
    /// Those that have not answered, until they do.
    silent: BTreeMap<String, Silence>,
}

/// For how long an endpoint is asked last, and not followed.
#[derive(Clone, Copy)]
struct Silence {
    until: Instant,
    length: Duration,
}

/// Whom to ask, in this order, before anything is waited for.
pub(super) struct Candidates {
    /// The partition that the call is about, if it was told.
    pub(super) partition: Option<u16>,
    pub(super) endpoints: Vec<Arc<Endpoint>>,
}

/// How an endpoint has failed a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EndpointFailure {
    /// It could not be connected, said nothing in time, or is somebody else's.
    Unreachable,
    /// It said that it cannot answer now, or was cut short.
    Unavailable,
}

impl Endpoints {
    /// These URLs, joined by commas.
    ///
    /// # Errors
    /// [`ApiError::Setup`]; the caller must mend the URLs.
    pub(super) fn parse(urls: &str, way: ConnectionSettings) -> Result<Self, ApiError> {
        let mut given: Vec<Arc<Endpoint>> = Vec::new();
        for url in urls.split(',').map(str::trim) {
            let base = reqwest::Url::parse(url).map_err(|e| ApiError::Setup(Cause::new(format!("{url:?}: {e}"))))?;
            if !is_http(&base) {
                return Err(ApiError::Setup(Cause::new(format!("{url} is not an http or https URL"))));
            }
            if given.iter().all(|other| other.base != base) {
                given.push(way.new_endpoint(base));
            }
        }
        Ok(Self { settings: way, configured: given, learnt: Mutex::default() })
    }

    pub(super) fn empty(way: ConnectionSettings) -> Self {
        Self { settings: way, configured: Vec::new(), learnt: Mutex::default() }
    }

    /// Whom a call about this client asks.
    pub(super) fn candidates(&self, client: Option<&ClientName>) -> Candidates {
        let learnt = self.lock();
        let partition = client.and_then(|client| learnt.partitions.get(client).copied());
        let owner = partition.and_then(|partition| learnt.owners.get(&partition));
        let others = self.in_order(&learnt).filter(|given| owner.is_none_or(|owner| owner.base != given.base));
        let endpoints = owner.into_iter().chain(others).cloned().collect();
        Candidates { partition, endpoints }
    }

    /// The given ones as they are asked: last those that have not answered.
    fn in_order<'a>(&'a self, learnt: &'a Learnt) -> impl Iterator<Item = &'a Arc<Endpoint>> {
        let (before, from) = self.configured.split_at(learnt.first.min(self.configured.len()));
        let now = Instant::now();
        let those = move |are_avoided| {
            from.iter().chain(before).filter(move |given| learnt.avoids(&given.base, now) == are_avoided)
        };
        those(false).chain(those(true))
    }

    /// Learns from an answer to a call about this client who owns its partition.
    pub(super) fn record_response(&self, by: &Arc<Endpoint>, client: Option<&ClientName>, reply: &RawResponse) {
        let mut learnt = self.lock();
        learnt.silent.remove(by.base.as_str());
        let Some(partition) = reply.store.as_deref().and_then(crate::store_identity::StoreIdentity::single_partition)
        else {
            return;
        };
        if let Some(client) = client.filter(|client| learnt.partitions.get(*client) != Some(&partition)) {
            make_room(&mut learnt.partitions);
            learnt.partitions.insert(client.clone(), partition);
        }
        // Whoever names nobody else has it. Others may have no way to him.
        let is_owner = client.is_some() && reply.owner.is_none() && self.configured.len() > 1;
        if is_owner && learnt.owners.get(&partition).is_none_or(|known| !Arc::ptr_eq(known, by)) {
            learnt.owners.insert(partition, by.clone());
        }
        let Some(owner) = reply.owner.as_ref().filter(|owner| by.may_send_to(owner)) else { return };
        // Who calls is told only where nobody overhears it.
        if self.settings.has_credential && !is_https_or_loopback(owner) {
            return;
        }
        if learnt.owners.get(&partition).is_some_and(|known| known.base == **owner)
            || learnt.avoids(owner, Instant::now())
        {
            return;
        }
        let known = learnt.owners.values().chain(&self.configured).find(|known| known.base == **owner).cloned();
        let owner = known.unwrap_or_else(|| self.settings.new_endpoint(reqwest::Url::clone(owner)));
        learnt.owners.insert(partition, owner);
    }

    /// Takes note of an endpoint that has not answered a call about this partition. Of one that says nothing no partition is
    /// asked for a while: each would wait for it as long. That others reach it does not mean that it can be reached from here.
    pub(super) fn record_failure(&self, endpoint: &Endpoint, partition: Option<u16>, failure: EndpointFailure) {
        let mut learnt = self.lock();
        if self.in_order(&learnt).next().is_some_and(|first| first.base == endpoint.base) {
            let at = self.configured.iter().position(|given| given.base == endpoint.base).unwrap_or_default();
            learnt.first = (at + 1) % self.configured.len().max(1);
        }
        let is_silent = failure == EndpointFailure::Unreachable;
        learnt.owners.retain(|owned, owner| owner.base != endpoint.base || !(is_silent || partition == Some(*owned)));
        if is_silent {
            learnt.avoid(&endpoint.base);
        }
    }

    /// How all of them are reached.
    pub(super) fn transport(&self) -> &dyn HttpTransport {
        &*self.settings.transport
    }

    /// The same, as they are.
    pub(super) fn base_urls(&self) -> Vec<&reqwest::Url> {
        self.configured.iter().map(|endpoint| &endpoint.base).collect()
    }

    /// The URLs that were given.
    pub(super) fn urls(&self) -> Vec<&str> {
        self.configured.iter().map(|endpoint| endpoint.base.as_str()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Learnt> {
        self.learnt.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Learnt {
    fn avoids(&self, base: &reqwest::Url, now: Instant) -> bool {
        self.silent.get(base.as_str()).is_some_and(|silence| now < silence.until)
    }

    fn avoid(&mut self, base: &reqwest::Url) {
        let (now, before) = (Instant::now(), self.silent.get(base.as_str()).copied());
        // Calls that were sent together fail together.
        if before.is_some_and(|before| now < before.until) {
            return;
        }
        let length = before.map_or(NOT_FOLLOWED, |before| (before.length * 2).min(LONG_NOT_FOLLOWED));
        make_room(&mut self.silent);
        self.silent.insert(base.to_string(), Silence { until: now + length, length });
    }
}

fn make_room<K: Ord, V>(remembered: &mut BTreeMap<K, V>) {
    if remembered.len() >= MAX_REMEMBERED {
        remembered.pop_first();
    }
}

fn is_http(url: &reqwest::Url) -> bool {
    // Two URLs with a semicolon between them are one, too, of a host that nobody means.
    matches!(url.scheme(), "http" | "https") && url.host_str().is_some_and(|host| !host.contains(';'))
}

/// A coordinator may live below a path of a proxy: what is there is kept.
fn below(base: &reqwest::Url, path: &str) -> reqwest::Url {
    let mut url = base.clone();
    let full = format!("{}{path}", url.path().trim_end_matches('/'));
    url.set_path(&full);
    url
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        api::connection::{response::Body, transport},
        store_identity::StoreIdentity,
    };

    const A: &str = "http://a:1/";
    const B: &str = "http://b:1/";
    const C: &str = "http://c:1/";

    fn endpoints(urls: &str) -> Endpoints {
        let (transport, tls) = (transport::default_transport(&Tls::default()).unwrap(), Tls::default());
        Endpoints::parse(
            urls,
            ConnectionSettings { transport, batch_scope: BatchScope::Disabled, tls, has_credential: false },
        )
        .unwrap()
    }

    fn job(n: u32) -> ClientName {
        format!("job.{n}").parse().unwrap()
    }

    impl Endpoints {
        fn order(&self, client: &ClientName) -> Vec<String> {
            self.candidates(Some(client)).endpoints.iter().map(|endpoint| endpoint.base.to_string()).collect()
        }

        /// The first that is asked about a client answers, and names this owner of this partition, if it is another.
        fn answers(&self, client: &ClientName, partition: u16, owner: &str) {
            let store: StoreIdentity = format!("0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f.{partition}:5").parse().unwrap();
            let owner = Some(owner).filter(|owner| !owner.is_empty()).map(|owner| Arc::new(owner.parse().unwrap()));
            let reply = RawResponse {
                status: 200,
                store: Some(Arc::new(store)),
                owner,
                retry_after: None,
                body: Body::Bytes(Vec::new()),
            };
            let by = self.candidates(Some(client)).endpoints[0].clone();
            self.record_response(&by, Some(client), &reply);
        }

        fn fails(&self, client: &ClientName, failure: EndpointFailure) {
            let round = self.candidates(Some(client));
            self.record_failure(&round.endpoints[0], round.partition, failure);
        }
    }

    #[test]
    fn the_given_ones_are_asked_in_order_from_the_first_that_has_not_failed() {
        let all = endpoints("http://a:1, http://b:1,http://a:1/,http://c:1");
        assert_eq!(all.order(&job(1)), [A, B, C]);
        all.fails(&job(1), EndpointFailure::Unavailable);
        assert_eq!(all.order(&job(2)), [B, C, A]);
        all.fails(&job(1), EndpointFailure::Unreachable);
        assert_eq!(all.order(&job(2)), [C, A, B]);
        all.fails(&job(1), EndpointFailure::Unavailable);
        assert_eq!(all.order(&job(2)), [A, C, B], "who says nothing is asked last");
        all.fails(&job(1), EndpointFailure::Unreachable);
        all.fails(&job(1), EndpointFailure::Unreachable);
        assert_eq!(all.order(&job(2)), [A, B, C]);
    }

    #[test]
    fn the_owner_of_a_partition_is_asked_first_until_it_fails() {
        let all = endpoints("http://a:1,http://b:1");
        all.answers(&job(1), 3, C);
        assert_eq!(all.order(&job(1)), [C, A, B]);
        assert_eq!(all.order(&job(2)), [A, B], "which partition it is in was not told");
        all.answers(&job(2), 3, B);
        assert_eq!((all.order(&job(1)), all.order(&job(2))), (vec![B.into(), A.into()], vec![B.into(), A.into()]));
        all.fails(&job(1), EndpointFailure::Unavailable);
        assert_eq!(all.order(&job(1)), [A, B]);
        all.answers(&job(1), 3, B);
        assert_eq!(all.order(&job(1)), [B, A], "it was only late");
    }

    /// Others may have no way to it.
    #[test]
    fn who_answers_and_names_nobody_else_is_the_owner() {
        let all = endpoints("http://a:1,http://b:1");
        all.answers(&job(1), 3, "");
        all.fails(&job(2), EndpointFailure::Unavailable);
        assert_eq!((all.order(&job(1)), all.order(&job(2))), (vec![A.into(), B.into()], vec![B.into(), A.into()]));
    }

    #[test]
    fn an_owner_that_is_silent_about_one_partition_is_not_waited_for_about_another() {
        let all = endpoints("http://a:1,http://b:1");
        for partition in [3, 4, 5] {
            all.answers(&job(partition.into()), partition, C);
        }
        all.fails(&job(3), EndpointFailure::Unavailable);
        assert_eq!(
            (all.order(&job(3)), all.order(&job(4))),
            (vec![A.into(), B.into()], vec![C.into(), A.into(), B.into()])
        );
        all.fails(&job(4), EndpointFailure::Unreachable);
        assert_eq!(all.order(&job(5)), [A, B]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_owner_that_does_not_answer_is_not_followed_for_a_minute_and_then_for_longer() {
        let all = endpoints("http://a:1");
        for partition in [3, 4] {
            all.answers(&job(partition.into()), partition, C);
        }
        all.fails(&job(3), EndpointFailure::Unreachable);
        assert_eq!(all.order(&job(4)), [A], "it owns nothing");
        tokio::time::advance(Duration::from_secs(59)).await;
        all.answers(&job(3), 3, C);
        assert_eq!(all.order(&job(3)), [A]);
        tokio::time::advance(Duration::from_secs(2)).await;
        all.answers(&job(3), 3, C);
        assert_eq!(all.order(&job(3)), [C, A]);

        all.fails(&job(3), EndpointFailure::Unreachable);
        for (seconds, order) in [(61, vec![A]), (60, vec![C, A])] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            all.answers(&job(3), 3, C);
            assert_eq!(all.order(&job(3)), order, "others reach it, and it still cannot be reached from here");
        }
        // This time it answers itself.
        all.answers(&job(3), 3, C);
        all.fails(&job(3), EndpointFailure::Unreachable);
        tokio::time::advance(Duration::from_secs(61)).await;
        all.answers(&job(3), 3, C);
        assert_eq!(all.order(&job(3)), [C, A]);
    }

    #[test]
    fn nobody_is_sent_where_others_read_along() {
        for (asked, owner, follows) in [
            ("https://a", "https://b", true),
            ("https://a", "http://b", false),
            ("http://a", "https://b", true),
            ("http://a", "http://user@b", false),
            ("http://a", "http://user:secret@b", false),
            ("http://a", "ftp://b", false),
            ("http://a", "data:text/plain,b", false),
        ] {
            let all = endpoints(asked);
            all.answers(&job(1), 3, owner);
            assert_eq!(all.order(&job(1)).len() == 2, follows, "{asked} {owner}");
        }
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let all = endpoints("http://a:1");
        for n in 0..10_001 {
            all.answers(&job(n), 3, C);
        }
        assert_eq!(all.lock().partitions.len(), 10_000);
    }
}
