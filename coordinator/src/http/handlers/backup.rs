//! `POST /v1/backup`: the store as it is now, sent while it goes on.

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
use ratified_cluster::Partition;
use ratified_core::Answer;
use ratified_protocol::{BACKUP_MEDIA_TYPE, BackupHeader, Code, KnownStore, Problem};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::{operators, submit::submit};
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

/// Pieces that wait to be taken.
const PIECES_AHEAD: usize = 4;

/// Begins a backup. There is one at a time: each reads the whole store.
pub(crate) async fn start(
    frontend: &Frontend,
    known: Option<&KnownStore>,
    parts: &Parts,
    (sender, target): (Sender, &RequestParams),
) -> Result<Response, Problem> {
    if frontend.peer_client().is_some() {
        let detail = "backup is not supported with store = \"etcd\"; run `etcdctl snapshot save FILE` instead, and \
                      `ratifyd accept-restore` after restoring such a snapshot";
        return Err(Problem::new(Code::InvalidArgument, detail));
    }
    let open = frontend.serving_partition(Partition::FIRST)?;
    known.map_or(Ok(()), |known| open.history.check(known))?;
    let permit = frontend
        .try_acquire_backup_permit()
        .ok_or_else(|| Problem::new(Code::Overloaded, "another backup is in progress; retry when it has finished"))?;
    let frozen = open.inbox.freeze().await.map_err(|_| closed_problem(Code::StorageUnavailable))?;
    let frozen = frozen.map_err(|e| Problem::new(Code::StorageUnavailable, e.to_string()))?;
    // Nothing of it leaves before it is on record who takes it.
    let act = operators::backup(target, open.history.store_id());
    if let Answer::Problem(refused) = submit(&open, sender, act, 0).await? {
        return Err(*refused);
    }
    let header =
        BackupHeader { store: open.history.store_id(), batch: frozen.batch(), time: SystemClock::new().now().wall };
    let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
    let of_backup = frontend.clone();
    tokio::task::spawn_blocking(move || send(&of_backup, frozen, &header, &sender, permit));
    let conversation = ConnectionInfo::of(parts).map(|end| end.state.clone());
    let mut response = typed_response(StatusCode::OK, BACKUP_MEDIA_TYPE, Body::new(Pieces { pieces, conversation }));
    response.extensions_mut().insert(StreamedBody);
    Ok(response)
}

/// Sends it, and says in the log how that went.
fn send(
    frontend: &Frontend,
    frozen: Box<dyn Snapshot>,
    header: &BackupHeader,
    pieces: &mpsc::Sender<io::Result<Bytes>>,
    permit: OwnedSemaphorePermit,
) {
    let (began, batch) = (Instant::now(), header.batch);
    tracing::info!(batch, "backup started");
    let progress = StreamControl {
        bytes_per_second: frontend.limits().backup_bytes_per_second,
        is_cancelled: &|| frontend.is_closed(),
    };
    let sent = backup::stream_snapshot(frozen, header, &progress, pieces);
    let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    frontend.metrics().record_backup(sent.is_ok().then_some(header.time));
    // Whoever sees the end of this one may begin the next.
    drop(permit);
    match sent {
        Ok(bytes) => tracing::info!(batch, bytes, took_ms, "backup sent"),
        Err(e) => {
            tracing::warn!(batch, took_ms, error = %e, "backup interrupted");
            // The connection ends without the end of the answer. Whoever does not take it is not waited for.
            let _ = pieces.try_send(Err(io::Error::other(e)));
        }
    }
}

/// The body.
struct Pieces {
    pieces: mpsc::Receiver<io::Result<Bytes>>,
    conversation: Option<Arc<ConnectionState>>,
}

impl hyper::body::Body for Pieces {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let piece = ready!(self.pieces.poll_recv(cx));
        if !matches!(piece, Some(Ok(_)))
            && let Some(conversation) = &self.conversation
        {
            conversation.mark_responded();
        }
        Poll::Ready(piece.map(|piece| piece.map(Frame::data)))
    }
}
