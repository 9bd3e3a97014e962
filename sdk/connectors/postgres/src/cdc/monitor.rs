//! Watches the slot in the background, also while the job is blocked or between attempts.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use ratified_runtime::{Cause, author::escaped};
use tokio::{sync::Notify, time::sleep};
use tokio_postgres::error::SqlState;

use super::{APPLICATION_NAME, Lsn, settings::Settings, slot::Slot, task::Task};
use crate::database::Session;

const PERIOD: Duration = Duration::from_secs(1);
const RETAINED: &str = "ratified_sdk_cdc_retained_wal_bytes";

#[derive(Default)]
pub(super) struct ServerSignals {
    /// Notified repeatedly while the server shuts down.
    pub(super) shutdown: Notify,
    /// The job must not report a flushed position, because commits would then wait for it.
    pub(super) abstains: AtomicBool,
    wal_end: AtomicU64,
}

impl ServerSignals {
    pub(super) fn observe(&self, slot: &Slot) {
        self.wal_end.store(slot.wal_end.0, Ordering::Relaxed);
        if !self.abstains.swap(slot.may_be_synchronous(), Ordering::Relaxed) && slot.may_be_synchronous() {
            tracing::info!(
                "synchronous_standby_names matches this job; it never acts as a synchronous standby, and reconnects to \
                 advance its slot"
            );
        }
    }
}

/// The `application_name` by which others can see that the slot's job is running. The server keeps 63 bytes of it.
pub(super) fn application(slot: &str) -> String {
    format!("{APPLICATION_NAME} {slot}").chars().take(63).collect()
}

pub(super) struct Monitor {
    pub(super) signals: Arc<ServerSignals>,
    _task: Task<Infallible>,
}

impl Monitor {
    pub(super) fn start(settings: Settings) -> Self {
        metrics::describe_gauge!(RETAINED, "Bytes of WAL that the replication slot keeps on the source.");
        let signals = Arc::new(ServerSignals::default());
        Self { _task: Task::spawn(run(settings, signals.clone())), signals }
    }

    pub(super) fn wal_end(&self) -> Lsn {
        Lsn(self.signals.wal_end.load(Ordering::Relaxed))
    }
}

async fn run(settings: Settings, signals: Arc<ServerSignals>) -> Result<Infallible, Cause> {
    loop {
        match Session::connect(&settings.publication.database, &application(&settings.slot)).await {
            Ok(session) => {
                let Err(error) = watch(&session, &settings.slot, &signals).await;
                tracing::debug!(error = %escaped(&error), "cannot read the replication slot");
            }
            Err(error) if error.is(&SqlState::CANNOT_CONNECT_NOW) => signals.shutdown.notify_waiters(),
            Err(error) => tracing::debug!(error = %escaped(&error), "cannot read the replication slot"),
        }
        sleep(PERIOD).await;
    }
}

pub(super) fn report_retained_wal(name: &str, slot: &Slot) {
    metrics::gauge!(RETAINED, "slot" => name.to_owned()).set(slot.retained_bytes);
}

async fn watch(session: &Session, name: &str, signals: &ServerSignals) -> Result<Infallible, Cause> {
    loop {
        if let Some(slot) = Slot::read(session, name).await? {
            report_retained_wal(name, &slot);
            signals.observe(&slot);
        }
        sleep(PERIOD).await;
    }
}
