//! Sends keep-alives for a [`Client`](super::Client)'s open transactions, so that the coordinator does not time them
//! out. A dedicated thread sends them, because a program may block its own runtime while it stages its work.
//!
//! The tasks hold the client as a `Weak`, so a failed `upgrade` means that the program has dropped the client.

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

/// Returns the runtime of the keep-alive thread, which is started on first use. All clients of a process share it.
pub(super) fn background_runtime() -> io::Result<Handle> {
    static STARTED: Mutex<Option<Handle>> = Mutex::new(None);
    let mut started = STARTED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = &*started {
        return Ok(handle.clone());
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    // The thread waits for a future that never completes, and meanwhile runs the tasks that are spawned on `handle`.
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

/// Sends a keep-alive for each open transaction three times per `timeout`, until the client is dropped.
///
/// No strong reference to the client is held during a request or a sleep. Dropping the client therefore unlocks its
/// local file of unfinished ids at once.
pub(super) async fn send_keep_alives(client: Weak<Shared>, api: CoordinatorApi, timeout: Duration) {
    // This runtime needs its own connections, but only once a transaction is open at the start of a round.
    let api = LazyLock::new(move || api.with_own_connections());
    let mut next_round_at = Instant::now() + timeout / 3;
    loop {
        sleep_until(next_round_at).await;
        next_round_at = Instant::now() + timeout / 3;
        let Some(ids) = client.upgrade().map(|client| client.open_ids().clone()) else { return };
        stream::iter(ids)
            .for_each_concurrent(MAX_CONCURRENT_REQUESTS, |id| {
                send_keep_alive(&client, api.with_deadline(next_round_at), id)
            })
            .await;
    }
}

async fn send_keep_alive(client: &Weak<Shared>, api: CoordinatorApi, id: TxnId) {
    let Some((name, epoch)) = client.upgrade().map(|client| (client.name.clone(), client.epoch)) else { return };
    // An outage is retried in the next round. Any more specific error means that the transaction has ended or that the
    // client is unusable, so the keep-alives stop. The program's next call reports the reason.
    if let Err(error) = api.keep_alive(&name, id, epoch).await
        && let Some(client) = client.upgrade()
        && !matches!(client.map_api_error(id, error), TxnError::Coordinator(_))
    {
        client.open_ids().remove(&id);
    }
}
