//! Keeps open transactions alive from a thread of its own, because a program may block its runtime while it stages.

use std::{
    future::pending,
    io,
    sync::{Arc, LazyLock, Mutex, PoisonError, Weak},
    thread,
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use ratified_protocol::TxnId;
use tokio::{
    runtime::{Builder, Handle},
    time::{Instant, sleep_until},
};

use super::{TxnError, shared::Shared};
use crate::api::CoordinatorApi;

const MAX_CONCURRENT_REQUESTS: usize = 64;

/// The runtime of that thread. All clients of a process share it.
pub(super) fn background_runtime() -> io::Result<Handle> {
    static STARTED: Mutex<Option<Handle>> = Mutex::new(None);
    let mut started = STARTED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = &*started {
        return Ok(handle.clone());
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    thread::Builder::new().name("ratified-alive".to_owned()).spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(started.insert(handle).clone())
}

/// The transaction gets keep-alives until this is dropped.
pub(super) struct KeepAliveGuard {
    client: Arc<Shared>,
    id: TxnId,
}

impl KeepAliveGuard {
    pub(super) fn new(client: Arc<Shared>, id: TxnId) -> Self {
        client.open_ids().insert(id);
        Self { client, id }
    }
}

impl Drop for KeepAliveGuard {
    fn drop(&mut self) {
        self.client.open_ids().remove(&self.id);
    }
}

/// Holds the client only between requests, so that dropping it unlocks the pending file at once.
pub(super) async fn send_keep_alives(client: Weak<Shared>, api: CoordinatorApi, timeout: Duration) {
    let api = LazyLock::new(move || api.with_own_connections());
    let mut next = Instant::now() + timeout / 3;
    loop {
        sleep_until(next).await;
        next = Instant::now() + timeout / 3;
        let Some(ids) = client.upgrade().map(|client| client.open_ids().clone()) else { return };
        stream::iter(ids)
            .for_each_concurrent(MAX_CONCURRENT_REQUESTS, |id| renew(&client, api.with_deadline(next), id))
            .await;
    }
}

async fn renew(client: &Weak<Shared>, api: CoordinatorApi, id: TxnId) {
    let Some((name, epoch)) = client.upgrade().map(|client| (client.name.clone(), client.epoch)) else { return };
    // The next call of the transaction reports why it has ended.
    if let Err(error) = api.keep_alive(&name, id, epoch).await
        && let Some(client) = client.upgrade()
        && !matches!(client.map_api_error(id, error), TxnError::Coordinator(_))
    {
        client.open_ids().remove(&id);
    }
}
