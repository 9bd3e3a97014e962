//! Watches the slot in the background, also while the job is blocked or between attempts.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ratified_runtime::Cause;
use tokio::{sync::Notify, task::JoinHandle, time::sleep};
use tokio_postgres::error::SqlState;

use super::{APPLICATION, Lsn, slot::Slot, source::Settings};
use crate::database::Session;

const PERIOD: Duration = Duration::from_secs(1);
const RETAINED: &str = "ratified_sdk_cdc_retained_wal_bytes";

pub(super) struct Monitor {
    /// Notified repeatedly while the server shuts down.
    pub(super) shutdown: Arc<Notify>,
    wal_end: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl Monitor {
    pub(super) fn start(settings: Settings) -> Self {
        metrics::describe_gauge!(RETAINED, "Bytes of WAL that the replication slot keeps on the source.");
        let (shutdown, wal_end) = (Arc::new(Notify::new()), Arc::new(AtomicU64::new(0)));
        let task = tokio::spawn(run(settings, shutdown.clone(), wal_end.clone()));
        Self { shutdown, wal_end, task }
    }

    pub(super) fn wal_end(&self) -> Lsn {
        Lsn(self.wal_end.load(Ordering::Relaxed))
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run(settings: Settings, shutdown: Arc<Notify>, wal_end: Arc<AtomicU64>) {
    loop {
        match Session::connect(&settings.publication.database, APPLICATION).await {
            Ok(session) => {
                let Err(error) = watch(&session, &settings.slot, &wal_end).await;
                tracing::debug!(%error, "cannot read the replication slot");
            }
            Err(error) if error.is(&SqlState::CANNOT_CONNECT_NOW) => shutdown.notify_waiters(),
            Err(error) => tracing::debug!(%error, "cannot read the replication slot"),
        }
        sleep(PERIOD).await;
    }
}

async fn watch(session: &Session, name: &str, wal_end: &AtomicU64) -> Result<Infallible, Cause> {
    loop {
        if let Some(slot) = Slot::read(session, name).await? {
            metrics::gauge!(RETAINED, "slot" => name.to_owned()).set(slot.retained_bytes);
            wal_end.store(slot.wal_end.0, Ordering::Relaxed);
        }
        sleep(PERIOD).await;
    }
}
