//! A replica's turn at a [`JobSink`](super::JobSink). `commit/standby` has the protocol.

use std::sync::Arc;

use ratified_protocol::{ClientName, Escaped};
use tokio::time::sleep;

use super::own_loop::{Start, check_beside_owner, open_first};
use crate::{
    backoff::jittered,
    boxed::boxed,
    commit::{DynJobSink, DynSinkBuilder, Heartbeat, Ownership, Replicas, RuntimeError, Timing},
};

pub(super) struct Standby {
    builder: DynSinkBuilder,
    client: ClientName,
    start: Start,
    timing: Timing,
    /// Shared by all turns, so that only the first one can create the client.
    ownership: Arc<Ownership>,
    replicas: Replicas, // Watches the other copies' heartbeats. The sink `is_free` if none is active.
    heartbeat: Option<Heartbeat>, // Set while this copy has the turn.
}

pub(super) const fn is_taken(error: &RuntimeError) -> bool {
    matches!(error, RuntimeError::Fenced { .. } | RuntimeError::Contended { .. })
}

impl Standby {
    /// Runs the start checks at once, so that a copy which could not take over fails while the others still run.
    pub(super) async fn connect(
        mut builder: DynSinkBuilder,
        client: ClientName,
        start: Start,
        timing: Timing,
    ) -> Result<Self, RuntimeError> {
        let ownership = Arc::new(Ownership::new(Arc::default(), None));
        builder.settings.opener = Some(ownership.clone());
        let mut replicas = boxed(Replicas::connect(builder.clone(), &client, timing)).await?;
        boxed(replicas.read_first()).await?;
        if !replicas.is_free() {
            boxed(check_beside_owner(&builder, &client, start)).await?;
        }
        Ok(Self { builder, client, start, timing, ownership, replicas, heartbeat: None })
    }

    /// Waits through any outage until the sink is free, and opens it.
    pub(super) async fn take(&mut self) -> Result<DynJobSink, RuntimeError> {
        self.release().await;
        let mut logged = None;
        loop {
            let taken = boxed(self.try_take()).await;
            if !matches!(taken, Ok(Some(_))) {
                self.release().await;
            }
            let outage = match taken {
                Ok(Some(sink)) => {
                    if logged.is_some() {
                        tracing::warn!(client = %self.client, "this copy takes the sink over");
                    }
                    return Ok(sink);
                }
                Ok(None) => None,
                Err(error) if is_taken(&error) => None,
                Err(error) if error.is_temporary() => Some(error),
                Err(error) => return Err(error),
            };
            let situation = Some((outage.is_some(), self.replicas.active()));
            if situation != logged {
                self.log(outage);
            }
            logged = situation;
            // Jitter adds up to half, so a wait never exceeds the polling interval.
            sleep(jittered(self.timing.poll() * 2 / 3)).await;
        }
    }

    fn log(&self, outage: Option<RuntimeError>) {
        let owners = self.replicas.active();
        let active = if owners.is_empty() { "another copy".to_owned() } else { owners.join(", ") };
        match outage {
            Some(error) => {
                tracing::warn!(client = %self.client, %error, "this standby cannot check the sink; retrying")
            }
            None => tracing::warn!(client = %self.client, active = %Escaped(&active), "this copy waits as a standby"),
        }
    }

    async fn try_take(&mut self) -> Result<Option<DynJobSink>, RuntimeError> {
        self.replicas.read().await?;
        if self.replicas.is_free() {
            self.replicas.try_take(&mut self.heartbeat).await?;
        }
        if self.heartbeat.is_none() {
            return Ok(None);
        }
        self.ownership.release(); // The next `open` need not hold the epoch of this copy's earlier turn.
        boxed(open_first(self.builder.clone(), self.client.clone(), self.start)).await.map(Some)
    }

    pub(super) async fn release(&mut self) {
        if let Some(heartbeat) = self.heartbeat.take() {
            heartbeat.release().await;
        }
    }
}
