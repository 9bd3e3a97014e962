//! Reloads the files that operators change while the coordinator runs.
//!
//! Token and TLS files, including the client certificate for etcd, are reread every five seconds and on SIGHUP. After a
//! server certificate changes, each existing connection closes once its request completes.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::sync::{Notify, watch};

use crate::{
    access::Authenticator, secure_file::Reloaded, store::etcd::Gateway, telemetry::metrics::Metrics, tls::ServerTls,
};

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The components whose tokens and certificates can be reloaded.
#[derive(Debug, Clone)]
pub(crate) struct Credentials {
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) tls: Option<Arc<ServerTls>>,
    /// Set once the etcd client exists.
    pub(crate) etcd: Arc<OnceLock<Arc<Gateway>>>,
}

impl Credentials {
    /// Reloads every file, even if another one fails. Returns one of the errors, if there are any.
    fn reload(&self) -> Result<Reloaded, String> {
        let tls_result = self.tls.as_ref().map_or(Ok(Reloaded::Unchanged), |tls| tls.reload());
        let tokens_result = self.authenticator.reload();
        let etcd_result = self.etcd.get().map_or(Ok(()), |gateway| gateway.reload_tls());
        tls_result.and(etcd_result).and(tokens_result)
    }
}

/// Triggers a reload of a coordinator's token and certificate files. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Reloader(Arc<Notify>);

impl Reloader {
    /// Reloads now, in addition to the poll every five seconds. An invalid file changes nothing and is reported in the
    /// log and by `ratified_reload_success`.
    pub fn reload(&self) {
        self.0.notify_one();
    }

    /// Polls the files until `stop` is set. A persistent error is logged once, and again after each explicit reload.
    pub(crate) async fn run(self, credentials: Credentials, metrics: Arc<Metrics>, mut stop: watch::Receiver<bool>) {
        let mut last_problem = None;
        loop {
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = self.0.notified() => last_problem = None,
                _ = stop.wait_for(|stop| *stop) => return,
            }
            let credentials = credentials.clone();
            let joined = tokio::task::spawn_blocking(move || credentials.reload()).await;
            let problem = joined.unwrap_or_else(|e| Err(e.to_string())).err();
            metrics.record_reload(problem.is_none());
            if problem != last_problem
                && let Some(problem) = &problem
            {
                tracing::error!(problem, "reload failed; the previous version of the file stays in effect");
            }
            last_problem = problem;
        }
    }
}
