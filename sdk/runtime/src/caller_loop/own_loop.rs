//! The implementation of [`JobSink`](super::JobSink) for a program's own loop: reopening, remedies and warnings.

use std::sync::Arc;

use futures_util::{
    FutureExt,
    future::{BoxFuture, OptionFuture, Shared},
};
use ratified_protocol::{ClientName, TxnId};

use super::standby::{Standby, is_taken};
use crate::{
    boxed::boxed,
    commit::{
        ClientOpener, DynJobSink, DynSinkBuilder, Ownership, RuntimeError, Timing, open_from_destination,
        rows_without_position,
    },
    connector::erased::Batch,
    error::Cause,
    warnings::reported,
};

const LOSS_REMEDY: &str = "Connect to a destination that has this output. If it was restored, and the source still has \
    the missing input, write that again with open_from_destination. If it was recreated, and only if the source still \
    has all input, empty it and start over under a new client name";

/// A coordinator in this process. It stops when this value is dropped.
pub(crate) struct EmbeddedCoordinator {
    ended: Shared<BoxFuture<'static, Result<(), Cause>>>,
    stop: Box<dyn Fn() + Send + Sync>,
}

impl EmbeddedCoordinator {
    pub(crate) fn new(service: BoxFuture<'static, Result<(), Cause>>, stop: impl Fn() + Send + Sync + 'static) -> Self {
        Self { ended: service.shared(), stop: Box::new(stop) }
    }

    /// Waits until the coordinator ends by itself.
    pub(crate) async fn failed(&self) -> Cause {
        self.ended.clone().await.err().unwrap_or_else(|| Cause::new("the embedded coordinator stopped"))
    }

    pub(crate) async fn shut_down(self) -> Result<(), Cause> {
        (self.stop)();
        self.ended.await
    }
}

/// Whose position counts if the coordinator and the destination disagree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// Neither: the disagreement is an error.
    Agreed,
    FromDestination,
}

pub(crate) struct OwnLoop {
    pub(crate) sink: DynJobSink,
    builder: DynSinkBuilder,
    embedded: Option<EmbeddedCoordinator>,
    standby: Option<Box<Standby>>, // Set for a replica. Its `take` waits for this replica's turn, and opens the sink.
}

type Call<'a, T> = BoxFuture<'a, Result<T, RuntimeError>>;

pub(crate) fn with_remedy(error: RuntimeError) -> RuntimeError {
    error.with_remedy_for_loss(LOSS_REMEDY)
}

/// Runs a call, unless the embedded coordinator fails first: its requests would be retried forever.
async fn supervised<T>(embedded: Option<&EmbeddedCoordinator>, call: Call<'_, T>) -> Result<T, RuntimeError> {
    tokio::select! {
        biased;
        result = reported(call) => result.map_err(with_remedy), // `reported` prints warnings without a logger.
        Some(cause) = OptionFuture::from(embedded.map(EmbeddedCoordinator::failed)) => Err(RuntimeError::Setup(cause)),
    }
}

async fn shut_down(embedded: Option<EmbeddedCoordinator>) -> Result<(), RuntimeError> {
    let Some(embedded) = embedded else { return Ok(()) };
    embedded.shut_down().await.map_err(RuntimeError::Setup)
}

impl OwnLoop {
    pub(crate) fn open(
        mut builder: DynSinkBuilder,
        client: ClientName,
        start: Start,
        embedded: Option<EmbeddedCoordinator>,
    ) -> Call<'static, Self> {
        builder.settings.keeps_records = true; // So that an error can name the record that the sink has rejected.
        boxed(async move {
            let opening = boxed(open_first(builder.clone(), client, start));
            match supervised(embedded.as_ref(), opening).await {
                Ok(sink) => Ok(Self { sink, builder, embedded, standby: None }),
                Err(error) => {
                    let _ = shut_down(embedded).await;
                    Err(error)
                }
            }
        })
    }

    pub(crate) fn open_in_turn(
        mut builder: DynSinkBuilder,
        client: ClientName,
        start: Start,
        timing: Timing,
    ) -> Call<'static, Self> {
        builder.settings.keeps_records = true;
        let opening = boxed(async move {
            let mut standby = Box::new(Standby::connect(builder.clone(), client, start, timing).await?);
            let sink = standby.take().await?;
            Ok(Self { sink, builder, embedded: None, standby: Some(standby) })
        });
        boxed(supervised(None, opening))
    }

    /// A client that starts over has an empty position, and no output.
    pub(crate) fn position(&self) -> Option<&[u8]> {
        self.sink.position().filter(|position| !position.is_empty() || self.sink.has_written())
    }

    pub(crate) fn write(&mut self, records: Batch) -> Call<'_, ()> {
        boxed(supervised(self.embedded.as_ref(), self.sink.transactions.write(records)))
    }

    pub(crate) fn commit<'a>(&'a mut self, position: &'a [u8]) -> Call<'a, Option<TxnId>> {
        boxed(supervised(self.embedded.as_ref(), self.sink.commit(position)))
    }

    pub(crate) fn flush_commits(&self) -> Call<'_, ()> {
        boxed(supervised(self.embedded.as_ref(), self.sink.flush_commits()))
    }

    pub(crate) fn reopen(&mut self) -> Call<'_, ()> {
        let Self { sink, builder, embedded, standby } = self;
        let reopening = boxed(async move {
            match (boxed(reopen(sink, builder.clone())).await, standby) {
                (Err(error), Some(standby)) if is_taken(&error) => {
                    *sink = standby.take().await?; // Another replica has fenced this one.
                    Ok(())
                }
                (result, _) => result,
            }
        });
        boxed(supervised(embedded.as_ref(), reopening))
    }

    pub(crate) fn close(self) -> Call<'static, ()> {
        boxed(async move {
            let closed = supervised(self.embedded.as_ref(), self.sink.close()).await;
            if let Some(mut standby) = self.standby {
                reported(standby.release()).await;
            }
            closed.and(shut_down(self.embedded).await)
        })
    }
}

/// Checks the setup without fencing a running owner. If the job is moving its state into the destination, and its
/// earlier coordinator or sink has the newer state, returns the builder for that earlier setup.
pub(super) async fn check_beside_owner(
    builder: &DynSinkBuilder,
    client: &ClientName,
    start: Start,
) -> Result<Option<DynSinkBuilder>, RuntimeError> {
    let earlier = builder.before_switch(client).await?;
    match earlier.as_ref().unwrap_or(builder).check_before_takeover(client).await {
        Err(error) if error.is_loss() && start == Start::FromDestination => {}
        // `open` first finishes the commits of the engine that has used this client.
        Err(RuntimeError::Undecodable { .. }) if builder.sink.capabilities().services.start_checks.is_empty() => {}
        checked => drop(checked?),
    }
    Ok(earlier)
}

pub(super) async fn open_first(
    builder: DynSinkBuilder,
    client: ClientName,
    start: Start,
) -> Result<DynJobSink, RuntimeError> {
    if let Some(earlier) = check_beside_owner(&builder, &client, start).await?
        && let Some(imported) = earlier.export(&client).await?
    {
        builder.clone().import(&client, imported).await?;
    }
    match start {
        Start::Agreed if builder.starts_on_rows(&client).await? => Err(rows_without_position(&client)),
        Start::Agreed => builder.open(client).await,
        Start::FromDestination => boxed(open_from_destination(builder, client)).await,
    }
}

/// Waits out an outage. Each attempt requires the sink's epoch, so a fenced process cannot take its client back.
async fn reopen(sink: &mut DynJobSink, mut builder: DynSinkBuilder) -> Result<(), RuntimeError> {
    let client = sink.transactions.owner.client.clone();
    let ownership = Ownership::new(Arc::default(), Some(sink.transactions.owner.epoch));
    // This process has written before, so the new `open` must not count as a first start.
    ownership.note_claim();
    builder.settings.opener = Some(Arc::new(ownership));
    builder.settings.first_start = false;
    let outage = sink.check().err().filter(RuntimeError::is_temporary);
    if let Some(cause) = &outage {
        tracing::warn!(%client, %cause, "reopening the sink at its last commit");
    }
    // The next open finishes or aborts whatever this leaves.
    let _ = sink.transactions.close().await;
    let mut retries = 0;
    loop {
        match builder.clone().open(client.clone()).await {
            Ok(opened) => {
                *sink = opened;
                if outage.is_some() || retries > 0 {
                    tracing::warn!(%client, "the sink is open again; the outage is over");
                }
                return Ok(());
            }
            Err(cause) if cause.is_temporary() => tracing::warn!(%client, %cause, "cannot reopen the sink; retrying"),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(builder.settings.delays.delay_after(retries)).await;
        retries = retries.saturating_add(1);
    }
}
