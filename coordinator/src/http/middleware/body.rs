//! Reading a request's body within its bounds, and what is left of it when the request is refused.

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

/// A body in memory; it counts against its budget until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct BufferedBody {
    pub(crate) bytes: Bytes,
    _reservation: Option<Reservation>,
}

/// The body of a request as it arrives.
#[derive(Debug)]
pub(crate) struct IncomingBody {
    body: Body,
    has_ended: bool,
    /// Whether the sender waits for leave to send it, and has none yet.
    is_held_back: bool,
    is_given_up: bool,
}

impl IncomingBody {
    pub(crate) fn new(headers: &HeaderMap, body: Body) -> Self {
        let has_ended = body.is_end_stream();
        Self { body, has_ended, is_held_back: headers.contains_key(header::EXPECT), is_given_up: false }
    }

    async fn next(&mut self) -> Option<Result<Bytes, Problem>> {
        self.is_held_back = false;
        loop {
            let Some(frame) = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await else {
                self.has_ended = true;
                return None;
            };
            match frame.map(http_body_data) {
                Ok(Some(data)) => {
                    self.has_ended = self.body.is_end_stream();
                    return Some(Ok(data));
                }
                Ok(None) => {}
                Err(e) => {
                    self.is_given_up = true;
                    return Some(Err(Problem::new(Code::InvalidArgument, format!("body: {e}"))));
                }
            }
        }
    }

    /// Reads the whole body.
    ///
    /// # Errors
    /// `TOO_LARGE`, then `UNSUPPORTED_MEDIA_TYPE`; `OVERLOADED` when there is no memory left for it, or when it does not
    /// arrive in time; what requests are answered with when nothing is served any more. Nothing was done.
    pub(crate) async fn read(
        &mut self,
        frontend: &Frontend,
        parts: &Parts,
        max_bytes: usize,
    ) -> Result<BufferedBody, Problem> {
        if self.announced() > max_bytes as u64 {
            return Err(too_large(max_bytes));
        }
        let mut reservation = frontend.body_budget().reserve(ConnectionInfo::of(parts).map(|end| end.remote));
        let bytes = {
            let mut collected = pin!(self.collect(max_bytes, &mut reservation));
            // Most bodies came with their head: nothing has to be ready for the case that they do not.
            match poll_fn(|cx| Poll::Ready(collected.as_mut().poll(cx))).await {
                Poll::Ready(read) => Ok(read),
                Poll::Pending => tokio::select! {
                    biased;
                    read = tokio::time::timeout(frontend.limits().read_timeout(), collected) => {
                        read.map_err(|_| overloaded("timed out reading the request body (read_timeout_ms)"))
                    }
                    closed = frontend.wait_closed() => Err(closed),
                },
            }
        };
        // Whoever did not send it in time, or has no time left, is not waited for again.
        self.is_given_up |= bytes.is_err();
        let bytes = bytes??;
        check_media_type(&parts.headers)?;
        Ok(BufferedBody { bytes, _reservation: Some(reservation) })
    }

    async fn collect(&mut self, max_bytes: usize, reservation: &mut Reservation) -> Result<Bytes, Problem> {
        let mut kept = BytesMut::new();
        while let Some(data) = self.next().await {
            let data = data?;
            let total = kept.len().saturating_add(data.len());
            if total > max_bytes {
                return Err(too_large(max_bytes));
            }
            reservation.grow_to(total)?;
            // Most bodies come in one piece.
            if self.has_ended && kept.is_empty() {
                return Ok(data);
            }
            kept.extend_from_slice(&data);
        }
        Ok(kept.freeze())
    }

    /// Reads on what nobody needs, so that the next request of the connection finds its beginning.
    ///
    /// Whether it came to the end; if not, the connection has to be closed.
    pub(crate) async fn drain(&mut self, frontend: &Frontend) -> bool {
        if self.has_ended {
            return true;
        }
        let limits = frontend.limits();
        let mut left = limits.max_discard_bytes;
        if self.is_held_back || self.is_given_up || self.announced() > left as u64 {
            return false;
        }
        let discard = async {
            while let Some(Ok(data)) = self.next().await {
                left = left.checked_sub(data.len())?;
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

    /// What is certainly still to come, in bytes.
    fn announced(&self) -> u64 {
        self.body.size_hint().lower()
    }
}

fn http_body_data(frame: hyper::body::Frame<Bytes>) -> Option<Bytes> {
    frame.into_data().ok()
}

fn too_large(max_bytes: usize) -> Problem {
    Problem::new(Code::TooLarge, format!("body: exceeds the limit of {max_bytes} bytes"))
}

fn check_media_type(headers: &HeaderMap) -> Result<(), Problem> {
    if let Some(coding) = headers.get(header::CONTENT_ENCODING).filter(|coding| *coding != "identity") {
        let detail = format!("Content-Encoding: {coding:?} is not supported; send the body uncompressed");
        return Err(Problem::new(Code::UnsupportedMediaType, detail));
    }
    let Some(value) = headers.get(header::CONTENT_TYPE).filter(|value| *value != "application/json") else {
        return Ok(());
    };
    let essence = value.to_str().ok().and_then(|v| v.split(';').next()).map(str::trim);
    if essence.is_some_and(|e| e.eq_ignore_ascii_case("application/json")) {
        return Ok(());
    }
    Err(Problem::new(
        Code::UnsupportedMediaType,
        format!("Content-Type: must be application/json or absent, not {value:?}"),
    ))
}
