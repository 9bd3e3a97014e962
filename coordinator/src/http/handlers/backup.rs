//! `POST /v1/backup`: streams a consistent snapshot of the store while the coordinator keeps serving.
//!
//! 1. Request a snapshot from the *writer*, the thread that writes to the store, through its queue (`inbox`).
//! 2. Record the backup in the audit log.
//! 3. Encode the snapshot on a blocking thread, which feeds the response body through a bounded channel.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Instant,
};

use axum::{
    body::Body,
    http::{StatusCode, request::Parts},
    response::Response,
};
use bytes::Bytes;
use hyper::body::Frame;
use ratified_cluster::partition::Partition;
use ratified_core::MachineResponse;
use ratified_protocol::{BACKUP_MEDIA_TYPE, BackupHeader, Code, KnownStore, Problem};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::{
    operators,
    submit::{confirm_mismatch, submit},
};
use crate::{
    backup,
    backup::StreamControl,
    clock::{Clock as _, SystemClock},
    http::{
        connection::{ConnectionInfo, ConnectionState, StreamedBody},
        frontend::Frontend,
        request::RequestParams,
        response::{closed_problem, typed_response},
    },
    store::Snapshot,
    writer::Sender,
};

/// How many chunks the encoding thread may be ahead of the client.
const MAX_BUFFERED_CHUNKS: usize = 4;

/// Starts a backup and returns its streaming response. Only one runs at a time, because each reads the whole store.
pub(crate) async fn start(
    frontend: &Frontend,
    known_store: Option<&KnownStore>,
    parts: &Parts,
    sender: Sender,
    params: &RequestParams,
) -> Result<Response, Problem> {
    // Only a member of a cluster has a client for peers.
    if frontend.peer_client().is_some() {
        let detail = "backup is not supported with store = \"etcd\"; run `etcdctl snapshot save FILE` instead, and \
                      `ratifyd accept-restore` after restoring such a snapshot";
        return Err(Problem::new(Code::InvalidArgument, detail));
    }
    let partition = frontend.serving_partition(Partition::FIRST)?;
    // `known_store` identifies the store that the caller last used. Reject the request if the store was replaced or
    // rolled back since then.
    if let Some(known_store) = known_store {
        confirm_mismatch(&partition, partition.history.check(known_store)).await?;
    }
    let permit = frontend
        .try_acquire_backup_permit()
        .ok_or_else(|| Problem::new(Code::Overloaded, "another backup is in progress; retry when it has finished"))?;
    // `freeze` takes a snapshot between two writes. The outer error means that the writer has stopped, and the inner
    // one comes from the store.
    let snapshot = partition.inbox.freeze().await.map_err(|_| closed_problem(Code::StorageUnavailable))?;
    let snapshot = snapshot.map_err(|e| Problem::new(Code::StorageUnavailable, e.to_string()))?;
    // No data is sent before the audit log has recorded who takes the backup.
    let audit_request = operators::backup(params, partition.history.store_id());
    if let MachineResponse::Problem(problem) = submit(&partition, sender, audit_request, /* queue_bytes */ 0).await? {
        return Err(*problem);
    }
    let header = BackupHeader {
        store: partition.history.store_id(),
        // The number of the last durable write that the snapshot includes.
        batch: snapshot.batch(),
        time: SystemClock::new().now().wall,
    };
    let (chunk_sender, chunks) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    let thread_frontend = frontend.clone();
    tokio::task::spawn_blocking(move || stream_backup(&thread_frontend, snapshot, &header, &chunk_sender, permit));
    let connection_state = ConnectionInfo::of(parts).map(|connection| connection.state.clone());
    let mut response =
        typed_response(StatusCode::OK, BACKUP_MEDIA_TYPE, Body::new(BackupBody { chunks, connection_state }));
    response.extensions_mut().insert(StreamedBody);
    Ok(response)
}

/// Encodes the snapshot into `chunks`, and records the result in the log and the metrics. Blocks until it is done.
fn stream_backup(
    frontend: &Frontend,
    snapshot: Box<dyn Snapshot>,
    header: &BackupHeader,
    chunks: &mpsc::Sender<io::Result<Bytes>>,
    permit: OwnedSemaphorePermit,
) {
    let started = Instant::now();
    let batch = header.batch;
    tracing::info!(batch, "backup started");
    let control = StreamControl {
        bytes_per_second: frontend.limits().backup_bytes_per_second,
        is_cancelled: &|| frontend.is_closed(),
    };
    let result = backup::stream_snapshot(snapshot, header, &control, chunks);
    let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    frontend.metrics().record_backup(result.is_ok().then_some(header.time));
    // Release the permit before the stream ends, so that the client can start the next backup immediately.
    drop(permit);
    match result {
        Ok(bytes) => tracing::info!(batch, bytes, took_ms, "backup sent"),
        Err(e) => {
            tracing::warn!(batch, took_ms, error = %e, "backup interrupted");
            // The error aborts the response mid-body. `try_send` avoids waiting for a client that has stopped reading.
            let _ = chunks.try_send(Err(io::Error::other(e)));
        }
    }
}

/// The response body. It updates the connection's phase when the stream ends or fails.
struct BackupBody {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    connection_state: Option<Arc<ConnectionState>>,
}

impl hyper::body::Body for BackupBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let chunk = ready!(self.chunks.poll_recv(cx));
        let has_ended = !matches!(chunk, Some(Ok(_)));
        if has_ended && let Some(connection_state) = &self.connection_state {
            connection_state.mark_responded();
        }
        Poll::Ready(chunk.map(|chunk| chunk.map(Frame::data)))
    }
}
