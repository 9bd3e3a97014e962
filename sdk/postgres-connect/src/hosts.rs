//! Connection timeouts, and the order in which the hosts of a URL are tried.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, RandomState},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use tokio_postgres::{
    Config,
    config::{Host, LoadBalanceHosts},
};

use crate::address::address;

/// The default of `connect_timeout`.
pub const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// With these three, an idle connection to a silent server fails after 30 seconds.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_RETRIES: u32 = 3;
/// How long a host that timed out is tried after the others. A job opens several connections after a failover, and each
/// would otherwise wait for that host again.
const DEMOTION: Duration = Duration::from_secs(30);

/// When each demoted host timed out, by address.
static TIMED_OUT: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// Sets `connect_timeout` and the TCP keepalive parameters, unless the configuration has them.
///
/// `total` is the caller's limit for the whole attempt. If it is short, the hosts get equal shares of it.
pub fn set_network_defaults(config: &mut Config, total: Duration) {
    if config.get_connect_timeout().is_none() {
        let hosts = u32::try_from(host_count(config)).unwrap_or(u32::MAX).max(1);
        config.connect_timeout(DEFAULT_CONNECT_TIMEOUT.min(total / hosts));
    }
    // The driver does not record whether this parameter was set.
    if config.get_keepalives_idle() == Config::new().get_keepalives_idle() {
        config.keepalives_idle(KEEPALIVE_IDLE);
    }
    if config.get_keepalives_interval().is_none() {
        config.keepalives_interval(KEEPALIVE_INTERVAL);
    }
    if config.get_keepalives_retries().is_none() {
        config.keepalives_retries(KEEPALIVE_RETRIES);
    }
}

/// One host to try.
#[derive(Debug)]
#[non_exhaustive]
pub struct Candidate {
    /// The configuration with only this host.
    pub config: Config,
    /// The time allowed for connecting and logging in. The last host has no such limit, so that a slow login succeeds.
    pub login_timeout: Option<Duration>,
}

impl Candidate {
    pub(crate) fn demote(&self) {
        TIMED_OUT.lock().unwrap_or_else(PoisonError::into_inner).insert(address(&self.config), Instant::now());
    }
}

/// The hosts in the order in which to try them. Exactly one has no [`login_timeout`](Candidate::login_timeout).
pub fn candidates(config: &Config) -> Vec<Candidate> {
    let count = host_count(config);
    let fits = |length: usize| length == 0 || length == count;
    let has_valid_lists = fits(config.get_hosts().len())
        && fits(config.get_hostaddrs().len())
        && (config.get_ports().len() == 1 || fits(config.get_ports().len()));
    // The driver reports lists of different lengths.
    if count < 2 || !has_valid_lists {
        return vec![Candidate { config: config.clone(), login_timeout: None }];
    }
    let mut order: Vec<usize> = (0..count).collect();
    if config.get_load_balance_hosts() == LoadBalanceHosts::Random {
        let random = RandomState::new();
        order.sort_by_key(|index| random.hash_one(index));
    }
    let limit = config.get_connect_timeout().copied().unwrap_or(DEFAULT_CONNECT_TIMEOUT);
    let candidate = |index: &usize| Candidate {
        config: with_one_host(config, *index),
        login_timeout: (order.last() != Some(index)).then_some(limit),
    };
    let mut candidates: Vec<_> = order.iter().map(candidate).collect();
    let mut timed_out = TIMED_OUT.lock().unwrap_or_else(PoisonError::into_inner);
    timed_out.retain(|_, since| since.elapsed() < DEMOTION);
    candidates.sort_by_key(|candidate| timed_out.contains_key(&address(&candidate.config)));
    candidates
}

fn host_count(config: &Config) -> usize {
    config.get_hosts().len().max(config.get_hostaddrs().len())
}

fn with_one_host(config: &Config, index: usize) -> Config {
    let mut single = without_hosts(config);
    match config.get_hosts().get(index) {
        Some(Host::Tcp(name)) => {
            single.host(name);
        }
        #[cfg(unix)]
        Some(Host::Unix(directory)) => {
            single.host_path(directory);
        }
        None => {}
    }
    if let Some(address) = config.get_hostaddrs().get(index) {
        single.hostaddr(*address);
    }
    if let Some(port) = config.get_ports().get(index).or(config.get_ports().first()) {
        single.port(*port);
    }
    single
}

/// The driver cannot remove a host, so this copies every other parameter.
fn without_hosts(config: &Config) -> Config {
    let mut copy = Config::new();
    copy.ssl_mode(config.get_ssl_mode())
        .ssl_negotiation(config.get_ssl_negotiation())
        .channel_binding(config.get_channel_binding())
        .target_session_attrs(config.get_target_session_attrs())
        .load_balance_hosts(config.get_load_balance_hosts())
        .keepalives(config.get_keepalives())
        .keepalives_idle(config.get_keepalives_idle());
    if let Some(user) = config.get_user() {
        copy.user(user);
    }
    if let Some(password) = config.get_password() {
        copy.password(password);
    }
    if let Some(name) = config.get_dbname() {
        copy.dbname(name);
    }
    if let Some(options) = config.get_options() {
        copy.options(options);
    }
    if let Some(name) = config.get_application_name() {
        copy.application_name(name);
    }
    if let Some(timeout) = config.get_connect_timeout() {
        copy.connect_timeout(*timeout);
    }
    if let Some(timeout) = config.get_tcp_user_timeout() {
        copy.tcp_user_timeout(*timeout);
    }
    if let Some(interval) = config.get_keepalives_interval() {
        copy.keepalives_interval(interval);
    }
    if let Some(retries) = config.get_keepalives_retries() {
        copy.keepalives_retries(retries);
    }
    copy
}
