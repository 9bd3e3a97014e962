//! A client for one etcd cluster, over its JSON gateway: retries, failover between members and rollback detection.

mod admin;
mod blockers;
mod discovery;

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use ratified_cluster::{
    etcd::{EtcdError, Revision, Txn, TxnResponse},
    machine::{Driver, Machine, MachineError, NextAction},
};
use thiserror::Error;
use tokio::time::Instant;

pub use self::admin::DbSize;
pub(crate) use self::admin::MemberStatus;
use self::{blockers::Blockers, discovery::ClusterPin};
use super::{member::Member, request_error::RequestError, transport::Transport, wire};
use crate::{
    config::{Endpoint, EtcdConfig},
    store::etcd::EtcdVersion,
    tls::{TlsError, TlsFiles},
};

/// A request that has failed for this long is logged and makes the coordinator unready.
const STALLED_AFTER: Duration = Duration::from_secs(5);
const CONFIRMING: &str =
    "etcd returned an old revision; requests are paused while the coordinator checks for data loss";

/// Connection settings for etcd.
#[derive(Debug, Clone)]
pub struct GatewayOptions {
    /// The members' client URLs; at least one.
    pub endpoints: Vec<Endpoint>,
    /// The connect and read timeout for one member.
    pub request_timeout: Duration,
    /// The credentials, if etcd requires authentication.
    pub login: Option<Login>,
    /// The CA and client certificate.
    pub tls: TlsFiles,
}

impl GatewayOptions {
    /// Takes the connection settings from the configuration.
    pub(crate) fn from_config(config: &EtcdConfig) -> Self {
        let login = |password_file| Login { user: config.user.clone(), password_file };
        Self {
            endpoints: config.endpoints.clone(),
            request_timeout: Duration::from_millis(config.request_timeout_ms),
            login: config.password_file.clone().filter(|_| !config.user.is_empty()).map(login),
            tls: TlsFiles {
                ca: config.ca_file.clone(),
                identity: config.cert_file.clone().zip(config.key_file.clone()),
            },
        }
    }
}

/// An etcd user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// The user name.
    pub user: String,
    /// The password file, read at each login. A trailing newline is ignored.
    pub password_file: PathBuf,
}

/// etcd cannot be used until its configuration or the coordinator's is corrected.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum GatewayError {
    /// A key or certificate is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The HTTP client cannot be created.
    #[error("cannot create the HTTP client: {0}")]
    Client(#[source] reqwest::Error),
    /// This version of etcd loses data, or has no JSON gateway.
    #[error("{endpoint} runs etcd {version}; use 3.4 or later, except 3.5.0 to 3.5.2, which can lose data")]
    Version {
        /// The member.
        endpoint: Endpoint,
        /// Its version.
        version: EtcdVersion,
    },
    /// The endpoints reject this coordinator or belong to different clusters. The text gives the cause and the remedy.
    #[error("cannot use etcd: {0}")]
    Setup(String),
}

/// The etcd client. All partitions of a process share one, and with it the highest revision seen.
#[derive(Debug)]
pub struct Gateway {
    transport: Arc<Transport>,
    members: Vec<Arc<Member>>,
    pin: Arc<ClusterPin>,
    /// Counts the changes of member; modulo their number, it is the one to try first.
    member_cursor: AtomicUsize,
    highest_revision: AtomicU64,
    /// Set once a rollback is confirmed, so that later writes cannot hide it.
    is_rolled_back: AtomicBool,
    confirmations: Blockers,
    stalls: Blockers,
    stale_read_count: AtomicU64,
}

impl Gateway {
    /// Creates a client without connecting. It keeps to the etcd cluster that responds first.
    ///
    /// # Errors
    /// [`GatewayError::Tls`], [`GatewayError::Client`].
    pub fn new(options: GatewayOptions) -> Result<Self, GatewayError> {
        let transport = Arc::new(Transport::new(options)?);
        let member = |endpoint: &Endpoint| Arc::new(Member::new(endpoint.clone(), transport.clone()));
        let members = transport.options.endpoints.iter().map(member).collect();
        Ok(Self::with(transport, members, Arc::default(), 0))
    }

    fn with(transport: Arc<Transport>, members: Vec<Arc<Member>>, pin: Arc<ClusterPin>, turn: usize) -> Self {
        Self {
            transport,
            members,
            pin,
            member_cursor: AtomicUsize::new(turn),
            highest_revision: AtomicU64::new(0),
            is_rolled_back: AtomicBool::new(false),
            confirmations: Blockers::default(),
            stalls: Blockers::default(),
            stale_read_count: AtomicU64::new(0),
        }
    }

    /// Runs a machine to completion, retrying each command on one member after another for up to `patience`.
    ///
    /// # Errors
    /// See [`MachineError`]. After [`MachineError::REVISION_DECREASED`], every call fails until [`forget_known`](Self::forget_known).
    pub async fn drive<M: Machine>(&self, machine: M, patience: Duration) -> Result<M::Done, MachineError> {
        let began = Instant::now();
        let mut exchange = Driver::new(machine, patience);
        let (mut confirmation, mut stall, mut progressed) = (None, None, began);
        loop {
            let may_send = confirmation.is_some()
                || self.confirmations.wait_until_clear(self.transport.options.request_timeout).await;
            if self.is_rolled_back.load(Ordering::SeqCst) {
                return Err(MachineError::REVISION_DECREASED);
            }
            let txn = exchange.command(began.elapsed(), self.highest_revision());
            let turn = self.current_cursor();
            let heard = if may_send {
                self.txn_at(turn, &txn).await
            } else {
                Err(EtcdError::Unanswered(CONFIRMING.to_owned()))
            };
            match &heard {
                Ok(_) => (stall, progressed) = (None, Instant::now()),
                Err(fault) if stall.is_none() && progressed.elapsed() >= STALLED_AFTER => {
                    tracing::warn!(error = %fault, ?patience, "an etcd request keeps failing; retrying");
                    stall = Some(self.stalls.add(fault.to_string()));
                }
                Err(_) => {}
            }
            let next = exchange.handle_response(began.elapsed(), heard).inspect_err(|stop| self.stopped(turn, stop))?;
            if exchange.is_confirming() {
                confirmation.get_or_insert_with(|| self.confirmations.add(CONFIRMING.to_owned()));
            } else if confirmation.take().is_some() {
                self.stale_read_count.fetch_add(1, Ordering::Relaxed);
                tracing::warn!("discarded a stale read from etcd; no data was lost");
            }
            match next {
                NextAction::Done(done) => return Ok(done),
                NextAction::Ask => {}
                // The member has already tried to log in again.
                NextAction::AskAnother(pause) | NextAction::Login(pause) => {
                    self.fail_over_from(turn);
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }

    fn stopped(&self, turn: usize, stop: &MachineError) {
        if *stop == MachineError::REVISION_DECREASED {
            self.is_rolled_back.store(true, Ordering::SeqCst);
        } else if matches!(stop, MachineError::TimedOut { .. }) {
            self.fail_over_from(turn);
        }
    }

    /// Executes a transaction at most once, logging in if necessary.
    ///
    /// # Errors
    /// [`EtcdError::verdict`] says whether it may have been applied.
    pub async fn txn(&self, txn: &Txn) -> Result<TxnResponse, EtcdError> {
        self.txn_at(self.current_cursor(), txn).await
    }

    async fn txn_at(&self, turn: usize, txn: &Txn) -> Result<TxnResponse, EtcdError> {
        let member = self.member(turn)?;
        let body = wire::encode(txn).map_err(|e| EtcdError::Unanswered(e.to_string()))?;
        let body = self.pin.request(member, "kv/txn", body.into()).await?;
        let answer = wire::decode(txn, &body).map_err(|error| RequestError::malformed(&member.endpoint, error))?;
        self.highest_revision.fetch_max(answer.revision.0, Ordering::SeqCst);
        Ok(answer)
    }

    /// The highest revision in any response so far.
    pub fn highest_revision(&self) -> Revision {
        Revision(self.highest_revision.load(Ordering::SeqCst))
    }

    /// Accepts an etcd that the caller knows to have been restored.
    pub fn reset_highest_revision(&self) {
        self.highest_revision.store(0, Ordering::SeqCst);
        self.is_rolled_back.store(false, Ordering::SeqCst);
    }

    /// Blocks this client after a rollback, and returns one that can still write the halt to the same etcd.
    pub(crate) fn quarantine(&self) -> Self {
        self.is_rolled_back.store(true, Ordering::SeqCst);
        Self::with(self.transport.clone(), self.members.clone(), self.pin.clone(), self.current_cursor())
    }

    /// Reloads the CA, certificate and key files if they have changed. Blocks while it reads them.
    ///
    /// # Errors
    /// A file is unusable. The previous certificates stay in use.
    pub(crate) fn reload_tls(&self) -> Result<(), String> {
        self.transport.reload().map_err(|error| format!("TLS files for etcd: {error}"))
    }

    /// The reason requests are currently held up, if they are.
    pub(crate) fn blocked_reason(&self) -> Option<String> {
        self.confirmations.first().or_else(|| self.stalls.first())
    }

    pub(crate) fn login_count(&self) -> u64 {
        self.members.iter().map(|member| member.login_count()).sum()
    }

    pub(crate) fn stale_read_count(&self) -> u64 {
        self.stale_read_count.load(Ordering::Relaxed)
    }

    /// The turn of the member to use now, skipping members of other clusters.
    fn current_cursor(&self) -> usize {
        let turn = self.member_cursor.load(Ordering::Relaxed);
        let is_usable = |turn: &usize| self.member(*turn).is_ok_and(|member| !self.pin.is_foreign(member));
        (turn..turn + self.members.len()).find(is_usable).unwrap_or(turn)
    }

    fn member(&self, turn: usize) -> Result<&Arc<Member>, EtcdError> {
        let member = self.members.get(turn % self.members.len().max(1));
        member.ok_or_else(|| EtcdError::Unanswered("no etcd endpoint is configured; set etcd_endpoints".to_owned()))
    }

    /// Moves on to the next member, unless another request has already done so.
    fn fail_over_from(&self, turn: usize) {
        self.member_cursor.fetch_max(turn + 1, Ordering::Relaxed);
    }
}
