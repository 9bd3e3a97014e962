//! A client for one etcd cluster, over etcd's JSON gateway.
//!
//! Each operation of the coordinators' protocol, such as an append to a log, is a *machine*: a state machine that
//! produces etcd transactions and consumes their responses. [`Gateway::drive`] sends those transactions, and adds:
//!
//! - Retries, with failover to the next *member* (one etcd server).
//! - A check of etcd's cluster ID. The client *pins* one ID, and skips members of any other cluster.
//! - Detection of a *rollback*, in which etcd has lost writes, as after a restore from a snapshot. Its sign is a
//!   revision that is lower than one seen before. A stale read has the same sign, so the client checks which it was.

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
const ROLLBACK_CHECK_MESSAGE: &str =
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
    pub(crate) fn from_config(config: &EtcdConfig) -> Self {
        let password_file = config.password_file.clone().filter(|_| !config.user.is_empty());
        Self {
            endpoints: config.endpoints.clone(),
            request_timeout: Duration::from_millis(config.request_timeout_ms),
            login: password_file.map(|password_file| Login { user: config.user.clone(), password_file }),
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

/// A configuration error, in etcd or in the coordinator. Retrying does not help.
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
    /// The endpoints reject this coordinator, or belong to different clusters. The text gives the cause and the remedy.
    #[error("cannot use etcd: {0}")]
    Setup(String),
}

/// The etcd client. All partitions of a process share one, and with it the highest revision seen.
#[derive(Debug)]
pub struct Gateway {
    transport: Arc<Transport>,
    members: Vec<Arc<Member>>,
    pin: Arc<ClusterPin>,
    /// Increases with each failover. Modulo the number of members, it is the index of the member to try first.
    member_cursor: AtomicUsize,
    highest_revision: AtomicU64,
    /// Set once a rollback is confirmed, so that later writes cannot hide it.
    is_rolled_back: AtomicBool,
    /// The running checks for a rollback. Other requests wait, because a write would raise the revision and hide it.
    rollback_checks: Blockers,
    /// The errors of the requests that have been failing for [`STALLED_AFTER`].
    stalls: Blockers,
    stale_read_count: AtomicU64,
}

impl Gateway {
    /// Creates a client without connecting. It will use only the etcd cluster that responds first.
    ///
    /// # Errors
    /// [`GatewayError::Tls`] or [`GatewayError::Client`].
    pub fn new(options: GatewayOptions) -> Result<Self, GatewayError> {
        let transport = Arc::new(Transport::new(options)?);
        let member = |endpoint: &Endpoint| Arc::new(Member::new(endpoint.clone(), transport.clone()));
        let members = transport.options.endpoints.iter().map(member).collect();
        let first_cursor = 0;
        Ok(Self::from_parts(transport, members, Arc::default(), first_cursor))
    }

    fn from_parts(transport: Arc<Transport>, members: Vec<Arc<Member>>, pin: Arc<ClusterPin>, cursor: usize) -> Self {
        Self {
            transport,
            members,
            pin,
            member_cursor: AtomicUsize::new(cursor),
            highest_revision: AtomicU64::new(0),
            is_rolled_back: AtomicBool::new(false),
            rollback_checks: Blockers::default(),
            stalls: Blockers::default(),
            stale_read_count: AtomicU64::new(0),
        }
    }

    /// Runs a machine to completion. Retries each of its transactions on one member after another, for up to `timeout`.
    ///
    /// # Errors
    /// See [`MachineError`]. After [`MachineError::REVISION_DECREASED`], every call fails.
    pub async fn drive<M: Machine>(&self, machine: M, timeout: Duration) -> Result<M::Done, MachineError> {
        let started = Instant::now();
        // The driver wraps the machine. It decides when to retry, when to give up, and when to check for a rollback.
        let mut driver = Driver::new(machine, timeout);
        // This call's entries in `rollback_checks` and `stalls`. Dropping a guard removes its entry.
        let mut rollback_check: Option<blockers::BlockerGuard<'_>> = None;
        let mut stall = None;
        let mut last_progress = started;
        loop {
            // Wait while another call checks for a rollback. The call that checks must not wait for itself.
            let may_send = rollback_check.is_some()
                || self.rollback_checks.wait_until_clear(self.transport.options.request_timeout).await;
            if self.is_rolled_back.load(Ordering::SeqCst) {
                return Err(MachineError::REVISION_DECREASED);
            }
            let txn = driver.command(started.elapsed(), self.highest_revision());
            let cursor = self.current_cursor();
            let response = if may_send {
                self.txn_at(cursor, &txn).await
            } else {
                Err(EtcdError::NoResponse(ROLLBACK_CHECK_MESSAGE.to_owned()))
            };

            match &response {
                Ok(_) => {
                    last_progress = Instant::now();
                    stall = None;
                }
                Err(error) if stall.is_none() && last_progress.elapsed() >= STALLED_AFTER => {
                    tracing::warn!(%error, patience = ?timeout, "an etcd request keeps failing; retrying");
                    stall = Some(self.stalls.add(error.to_string()));
                }
                Err(_) => {}
            }

            let next = driver
                .handle_response(started.elapsed(), response)
                .inspect_err(|error| self.record_error(cursor, error))?;
            self.track_rollback_check(driver.is_confirming(), &mut rollback_check);

            match next {
                NextAction::Done(done) => return Ok(done),
                // Send the machine's next transaction at once.
                NextAction::Send => {}
                // `Member::request` has already tried a new login, so a login failure also moves to the next member.
                NextAction::SendToNextEndpoint(pause) | NextAction::Login(pause) => {
                    self.fail_over_from(cursor);
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }

    /// Adds or removes one `drive` call's `entry` in `rollback_checks`. `is_checking` says whether that call is
    /// currently finding out if an old revision means a rollback or only a stale read.
    fn track_rollback_check<'a>(&'a self, is_checking: bool, entry: &mut Option<blockers::BlockerGuard<'a>>) {
        let was_checking = entry.is_some();
        if is_checking && !was_checking {
            *entry = Some(self.rollback_checks.add(ROLLBACK_CHECK_MESSAGE.to_owned()));
        } else if was_checking && !is_checking {
            // A rollback would have ended the call with an error, so the old revision came from a stale read.
            *entry = None;
            self.stale_read_count.fetch_add(1, Ordering::Relaxed);
            tracing::warn!("discarded a stale read from etcd; no data was lost");
        }
    }

    /// Applies a machine's final error to later requests: a rollback blocks them, and a timeout moves them to the next
    /// member.
    fn record_error(&self, cursor: usize, error: &MachineError) {
        if *error == MachineError::REVISION_DECREASED {
            self.is_rolled_back.store(true, Ordering::SeqCst);
        } else if matches!(error, MachineError::TimedOut { .. }) {
            self.fail_over_from(cursor);
        }
    }

    /// Executes a transaction at most once, logging in if necessary.
    ///
    /// # Errors
    /// [`EtcdError::classify`] shows whether the transaction may have been applied.
    pub async fn txn(&self, txn: &Txn) -> Result<TxnResponse, EtcdError> {
        self.txn_at(self.current_cursor(), txn).await
    }

    async fn txn_at(&self, cursor: usize, txn: &Txn) -> Result<TxnResponse, EtcdError> {
        let member = self.member(cursor)?;
        let body = wire::encode(txn).map_err(|error| EtcdError::NoResponse(error.to_string()))?;
        let body = self.pin.request(member, "kv/txn", body.into()).await?;
        let response = wire::decode(txn, &body).map_err(|error| RequestError::malformed(&member.endpoint, error))?;
        self.highest_revision.fetch_max(response.revision.0, Ordering::SeqCst);
        Ok(response)
    }

    /// Returns the highest revision in any response so far.
    pub fn highest_revision(&self) -> Revision {
        Revision(self.highest_revision.load(Ordering::SeqCst))
    }

    /// Blocks this client after a rollback. Returns a new client for the same etcd, with which the caller can still
    /// mark the cluster as halted.
    pub(crate) fn quarantine(&self) -> Self {
        self.is_rolled_back.store(true, Ordering::SeqCst);
        Self::from_parts(self.transport.clone(), self.members.clone(), self.pin.clone(), self.current_cursor())
    }

    /// Reloads the TLS files if they have changed, with blocking reads. After an error, the old ones stay in use.
    pub(crate) fn reload_tls(&self) -> Result<(), String> {
        self.transport.reload().map_err(|error| format!("TLS files for etcd: {error}"))
    }

    /// Returns why requests are held up, or `None` if they are not.
    pub(crate) fn blocked_reason(&self) -> Option<String> {
        self.rollback_checks.first().or_else(|| self.stalls.first())
    }

    pub(crate) fn login_count(&self) -> u64 {
        self.members.iter().map(|member| member.login_count()).sum()
    }

    pub(crate) fn stale_read_count(&self) -> u64 {
        self.stale_read_count.load(Ordering::Relaxed)
    }

    /// Returns the cursor of the member to use now. Skips members of other clusters, unless there are only those.
    fn current_cursor(&self) -> usize {
        let cursor = self.member_cursor.load(Ordering::Relaxed);
        let is_usable = |cursor: &usize| self.member(*cursor).is_ok_and(|member| !self.pin.is_foreign(member));
        (cursor..cursor + self.members.len()).find(is_usable).unwrap_or(cursor)
    }

    fn member(&self, cursor: usize) -> Result<&Arc<Member>, EtcdError> {
        let member = self.members.get(cursor % self.members.len().max(1));
        member.ok_or_else(|| EtcdError::NoResponse("no etcd endpoint is configured; set etcd_endpoints".to_owned()))
    }

    /// Moves to the member after `cursor`, unless another request has already done so.
    fn fail_over_from(&self, cursor: usize) {
        self.member_cursor.fetch_max(cursor + 1, Ordering::Relaxed);
    }
}
