//! Reads a request's body within the limits on size, memory and time.
//!
//! If a request is rejected before its body is read, the rest is discarded so that the connection can be reused.

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    task::Poll,
};

use axum::{
    body::{Body, HttpBody},
    http::{HeaderMap, header, request::Parts},
};
use bytes::{Bytes, BytesMut};
use ratified_protocol::{Code, Problem};

use crate::http::{
    connection::ConnectionInfo,
    frontend::Frontend,
    request::{Reservation, overloaded},
};

/// A complete body. It counts against the body memory budget until it is dropped.
#[derive(Debug, Default)]
pub(crate) struct BufferedBody {
    pub(crate) bytes: Bytes,
    _reservation: Option<Reservation>,
}

/// A body that is still arriving.
#[derive(Debug)]
pub(crate) struct IncomingBody {
    body: Body,
    has_ended: bool,
    /// Whether the client sent `Expect` and is still waiting for `100 Continue`, which the first read sends.
    awaits_continue: bool,
    /// Whether reading failed, timed out or was interrupted by shutdown. The rest is then not drained.
    is_abandoned: bool,
}

impl IncomingBody {
    pub(crate) fn new(headers: &HeaderMap, body: Body) -> Self {
        let has_ended = body.is_end_stream();
        Self { body, has_ended, awaits_continue: headers.contains_key(header::EXPECT), is_abandoned: false }
    }

    /// Returns the next chunk of data; `None` at the end of the body.
    async fn next_chunk(&mut self) -> Option<Result<Bytes, Problem>> {
        self.awaits_continue = false;
        loop {
            let Some(frame) = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await else {
                self.has_ended = true;
                return None;
            };
            match frame.map(|frame| frame.into_data().ok()) {
                Ok(Some(data)) => {
                    self.has_ended = self.body.is_end_stream();
                    return Some(Ok(data));
                }
                // Trailers are ignored.
                Ok(None) => {}
                Err(e) => {
                    self.is_abandoned = true;
                    return Some(Err(Problem::new(Code::InvalidArgument, format!("body: {e}"))));
                }
            }
        }
    }

    /// Reads the whole body.
    ///
    /// # Errors
    /// - `TOO_LARGE` if it exceeds `max_bytes`. This takes precedence over `UNSUPPORTED_MEDIA_TYPE`.
    /// - `OVERLOADED` if the memory budget is exhausted or the body does not arrive in time.
    /// - The frontend's closing error if the coordinator stops first.
    pub(crate) async fn read(
        &mut self,
        frontend: &Frontend,
        parts: &Parts,
        max_bytes: usize,
    ) -> Result<BufferedBody, Problem> {
        if self.min_remaining_bytes() > max_bytes as u64 {
            return Err(too_large(max_bytes));
        }
        let mut reservation =
            frontend.body_budget().reserve(ConnectionInfo::of(parts).map(|connection| connection.remote));
        // The outer error is a timeout or shutdown. The inner one comes from the read itself.
        let result = {
            let mut reading = pin!(self.read_to_end(max_bytes, &mut reservation));
            // Most bodies arrive with the head. Polling once first avoids setting up the timer and the shutdown watch.
            match poll_fn(|cx| Poll::Ready(reading.as_mut().poll(cx))).await {
                Poll::Ready(read) => Ok(read),
                Poll::Pending => tokio::select! {
                    biased;
                    read = tokio::time::timeout(frontend.limits().read_timeout(), reading) => {
                        read.map_err(|_| overloaded("timed out reading the request body (read_timeout_ms)"))
                    }
                    closed = frontend.wait_closed() => Err(closed),
                },
            }
        };
        if result.is_err() {
            // After a timeout or at shutdown, `drain` must not wait for this body again.
            self.is_abandoned = true;
        }
        let bytes = result??;
        check_media_type(&parts.headers)?;
        Ok(BufferedBody { bytes, _reservation: Some(reservation) })
    }

    async fn read_to_end(&mut self, max_bytes: usize, reservation: &mut Reservation) -> Result<Bytes, Problem> {
        let mut buffer = BytesMut::new();
        while let Some(data) = self.next_chunk().await {
            let data = data?;
            let total = buffer.len().saturating_add(data.len());
            if total > max_bytes {
                return Err(too_large(max_bytes));
            }
            reservation.grow_to(total)?;
            // Most bodies are a single chunk, which needs no copy.
            if self.has_ended && buffer.is_empty() {
                return Ok(data);
            }
            buffer.extend_from_slice(&data);
        }
        Ok(buffer.freeze())
    }

    /// Discards the rest of the body, so that the next request on the connection can be parsed. Returns whether it
    /// reached the end. If not, the connection must be closed.
    pub(crate) async fn drain(&mut self, frontend: &Frontend) -> bool {
        if self.has_ended {
            return true;
        }
        let limits = frontend.limits();
        let mut remaining_bytes = limits.max_discard_bytes;
        if self.awaits_continue || self.is_abandoned || self.min_remaining_bytes() > remaining_bytes as u64 {
            return false;
        }
        let discard = async {
            while let Some(Ok(data)) = self.next_chunk().await {
                remaining_bytes = remaining_bytes.checked_sub(data.len())?;
            }
            Some(())
        };
        tokio::select! {
            biased;
            discarded = tokio::time::timeout(limits.discard_timeout(), discard) => drop(discarded),
            _ = frontend.wait_closed() => {}
        }
        self.has_ended
    }

    /// Returns the unread part of `Content-Length`, or 0 if the length is unknown.
    fn min_remaining_bytes(&self) -> u64 {
        self.body.size_hint().lower()
    }
}

fn too_large(max_bytes: usize) -> Problem {
    Problem::new(Code::TooLarge, format!("body: exceeds the limit of {max_bytes} bytes"))
}

/// Accepts uncompressed JSON. `Content-Type` may be absent, or have parameters such as a charset.
fn check_media_type(headers: &HeaderMap) -> Result<(), Problem> {
    if let Some(encoding) = headers.get(header::CONTENT_ENCODING).filter(|encoding| *encoding != "identity") {
        let detail = format!("Content-Encoding: {encoding:?} is not supported; send the body uncompressed");
        return Err(Problem::new(Code::UnsupportedMediaType, detail));
    }
    let Some(value) = headers.get(header::CONTENT_TYPE).filter(|value| *value != "application/json") else {
        return Ok(());
    };
    let media_type = value.to_str().ok().and_then(|v| v.split(';').next()).map(str::trim);
    if media_type.is_some_and(|e| e.eq_ignore_ascii_case("application/json")) {
        return Ok(());
    }
    Err(Problem::new(
        Code::UnsupportedMediaType,
        format!("Content-Type: must be application/json or absent, not {value:?}"),
    ))
}
