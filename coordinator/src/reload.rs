//! Reloads the files that operators change while the coordinator runs.
//!
//! Token and TLS files, including the client certificate for etcd, are reread every five seconds and on SIGHUP. After a server
//! certificate changes, each existing connection closes once its request completes.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::sync::{Notify, watch};

use crate::{
    access::Authenticator, secure_file::Reloaded, store::etcd::Gateway, telemetry::metrics::Metrics, tls::ServerTls,
};

/// How often the files are looked at.
const EVERY: Duration = Duration::from_secs(5);
/// What files say that may change.
#[derive(Debug, Clone)]
pub(crate) struct Credentials {
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) tls: Option<Arc<ServerTls>>,
    /// Set once the etcd client exists.
    pub(crate) etcd: Arc<OnceLock<Arc<Gateway>>>,
}

impl Credentials {
    /// Takes over what is new, of each file that can be taken.
    fn reload(&self) -> Result<Reloaded, String> {
        let tls = self.tls.as_ref().map_or(Ok(Reloaded::Unchanged), |tls| tls.reload());
        let access = self.authenticator.reload();
        let etcd = self.etcd.get().map_or(Ok(()), |gateway| gateway.reload_tls());
        tls.and(etcd).and(access)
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

    /// Looks at the files until told to stop. What cannot be taken is told once.
    pub(crate) async fn run(self, kept: Credentials, metrics: Arc<Metrics>, mut stop: watch::Receiver<bool>) {
        let mut told = None;
        loop {
            tokio::select! {
                () = tokio::time::sleep(EVERY) => {}
                () = self.0.notified() => told = None,
                _ = stop.wait_for(|stop| *stop) => return,
            }
            let kept = kept.clone();
            let looked = tokio::task::spawn_blocking(move || kept.reload()).await;
            let problem = looked.unwrap_or_else(|e| Err(e.to_string())).err();
            metrics.record_reload(problem.is_none());
            if let Some(problem) = problem.as_ref().filter(|_| problem != told) {
                tracing::error!(problem, "reload failed; the previous version of the file stays in effect");
            }
            told = problem;
        }
    }
}
