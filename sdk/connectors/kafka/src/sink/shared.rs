//! The clients that all sinks on one [`Brokers`] share, such as a job's output and its dead letters. Each costs four
//! threads, and closes with its last user.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use ratified_runtime::SinkError;

use super::{admin::Admin, plain::SharedPlain, readers::Readers};
use crate::connection::Brokers;

const ADMIN_LINGER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct SharedClients {
    plain: Mutex<Weak<SharedPlain>>,
    readers: Mutex<Weak<Readers>>,
    admin: Mutex<Weak<Admin>>,
}

fn share<T, E>(slot: &Mutex<Weak<T>>, create: impl FnOnce() -> Result<T, E>) -> Result<Arc<T>, E> {
    let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
    let shared = slot.upgrade().map_or_else(|| create().map(Arc::new), Ok)?;
    *slot = Arc::downgrade(&shared);
    Ok(shared)
}

pub(super) fn plain(brokers: &Brokers) -> Arc<SharedPlain> {
    let Ok(plain) = share::<_, Infallible>(&brokers.sink_clients.plain, || Ok(SharedPlain::new(brokers.clone())));
    plain
}

pub(super) fn readers(brokers: &Brokers) -> Arc<Readers> {
    let Ok(readers) = share::<_, Infallible>(&brokers.sink_clients.readers, || Ok(Readers::new(brokers)));
    readers
}

/// The client stays open briefly, because a start uses it several times.
pub(super) fn admin(brokers: &Brokers) -> Result<Arc<Admin>, SinkError> {
    let admin = share(&brokers.sink_clients.admin, || Admin::connect(brokers))?;
    let lingering = admin.clone();
    tokio::spawn(async move {
        tokio::time::sleep(ADMIN_LINGER).await;
        drop(lingering);
    });
    Ok(admin)
}
