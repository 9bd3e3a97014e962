//! Carries the SDK's HTTP requests to the coordinator, with a hyper client on simulated sockets.
//!
//! It injects two faults: late duplicates of requests, and lost or replaced responses. It also passes each complete
//! response of the coordinator, byte for byte, to the consistency checks in `invariants/responses.rs`.

use std::{
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use http::Uri;
use http_body::{Body, Frame};
use hyper::{
    body::Incoming,
    rt::{Read, ReadBufCursor, Write},
};
use hyper_util::{
    client::legacy::{
        Client,
        connect::{Connected, Connection},
    },
    rt::{TokioExecutor, TokioIo},
};
use ratified_runtime::{Cause, spi::transport::HttpTransport};
use turmoil::net::TcpStream;

use super::world::{Host, World};
use crate::invariants::responses::SentRequest;

/// A connection over simulated sockets.
pub struct Socket(TokioIo<TcpStream>);

impl Connection for Socket {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl Write for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Opens simulated connections by host name.
#[derive(Clone)]
pub struct Connector;

impl tower_service::Service<Uri> for Connector {
    type Response = Socket;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Socket>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(async move {
            let target = uri.authority().ok_or(io::ErrorKind::InvalidInput)?.as_str().to_owned();
            Ok(Socket(TokioIo::new(TcpStream::connect(target).await?)))
        })
    }
}

/// The transport of one host.
pub struct SimTransport {
    world: World,
    host: Host,
    client: Client<Connector, reqwest::Body>,
}

impl SimTransport {
    /// Creates a transport with an empty connection pool.
    pub fn new(world: World, host: Host) -> Self {
        Self { world, host, client: Client::builder(TokioExecutor::new()).build(Connector) }
    }

    /// Sends a copy of the request after a delay, as a network may. The SDK never sees the response, but the task reads
    /// it to its end so that it is checked.
    fn send_late_duplicate(&self, request: &reqwest::Request) {
        let Some(copy) = request.try_clone() else { return };
        self.world.count("requests duplicated");
        let world = self.world.clone();
        let host = self.host;
        let client = self.client.clone();
        tokio::spawn(async move {
            world.sleep_up_to(2500).await;
            let transport = Self { world, host, client };
            if let Ok(Ok(mut response)) = tokio::time::timeout(Duration::from_secs(5), transport.send(copy)).await {
                while let Ok(Some(_)) = response.chunk().await {}
            }
        });
    }

    async fn send(&self, request: reqwest::Request) -> Result<reqwest::Response, Cause> {
        let sent_request = SentRequest::new(&self.world, self.host, &request);
        let request: http::Request<reqwest::Body> = request.try_into().map_err(|e: reqwest::Error| Cause::new(e))?;
        let response = self.client.request(request).await.map_err(Cause::new)?;
        let (parts, body) = response.into_parts();
        let checked_body = CheckedBody {
            body,
            received: Vec::new(),
            status: parts.status.as_u16(),
            sent_request: Some(sent_request),
            world: self.world.clone(),
        };
        let response = http::Response::from_parts(parts, reqwest::Body::wrap(checked_body));
        Ok(reqwest::Response::from(response))
    }
}

#[async_trait]
impl HttpTransport for SimTransport {
    async fn execute(&self, request: reqwest::Request) -> Result<reqwest::Response, Cause> {
        if self.world.draw_fault_one_in(15) {
            self.send_late_duplicate(&request);
        }
        let mut response = self.send(request).await?;
        if self.world.draw_fault_one_in(40) {
            // The coordinator has handled the request, but the SDK gets an error, or an HTML page from a gateway or a
            // captive portal. The real response is read to its end first, so that it is checked.
            while let Ok(Some(_)) = response.chunk().await {}
            self.world.count("answers replaced");
            return match self.world.random_below(3) {
                0 => Err(Cause::new("connection reset")),
                1 => Ok(foreign_response(502, "<html>bad gateway</html>")),
                _ => Ok(foreign_response(200, "<html>welcome to the hotel</html>")),
            };
        }
        Ok(response)
    }
}

/// Returns a response that does not come from the coordinator.
fn foreign_response(status: u16, body: &'static str) -> reqwest::Response {
    http::Response::builder().status(status).body(body).expect("a response").into()
}

/// A response body that keeps a copy of its bytes, and checks the response once the body is complete.
struct CheckedBody {
    body: Incoming,
    received: Vec<u8>,
    status: u16,
    /// `None` once the response has been checked.
    sent_request: Option<SentRequest>,
    world: World,
}

impl Body for CheckedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(data) = frame.data_ref() {
                    self.received.extend_from_slice(data);
                }
            }
            Poll::Ready(None) => {
                if let Some(sent_request) = self.sent_request.take() {
                    sent_request.check_response(&self.world, self.status, &self.received);
                }
            }
            _ => {}
        }
        polled
    }
}
