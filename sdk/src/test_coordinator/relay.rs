//! Forwards HTTP requests, and carries out the plan's faults. An *interceptor* takes all requests in place of the plan.

use std::{
    future::pending,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use http_body_util::{BodyExt as _, Full};
use hyper::{
    Request, Response,
    body::{Bytes, Incoming},
    client, header, server,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use ratified_runtime::BoxError;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::oneshot,
};

use super::{
    NetworkFault, Operation,
    operation::operations_of,
    plan::{Action, Plan, Release},
};

/// An error closes the caller's connection.
type Reply = Result<Response<Bytes>, BoxError>;

pub(super) type Message = Request<Full<Bytes>>;

/// A request that is not yet delivered. Dropping it closes the caller's connection.
pub(super) struct Intercepted {
    pub(super) operation: Operation,
    pub(super) request: Message,
    pub(super) reply: oneshot::Sender<Reply>,
}

#[derive(Clone, Default)]
pub(super) struct Relay(Arc<Mutex<Plan>>);

impl Relay {
    pub(super) fn plan(&self) -> MutexGuard<'_, Plan> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn serve(self, listener: TcpListener) {
        loop {
            let Ok((stream, _)) = listener.accept().await else { continue };
            let _ = stream.set_nodelay(true);
            let relay = self.clone();
            let service = service_fn(move |request| relay.clone().respond(request));
            tokio::spawn(server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn respond(self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, BoxError> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let operations = operations_of(head.method.as_str(), head.uri.path(), &body);
        let operation = operations.first().map_or(Operation::Other, |seen| seen.operation);
        let interceptor = self.plan().interceptor.clone();
        if let Some(interceptor) = interceptor {
            let (reply, replied) = oneshot::channel();
            let request = Request::from_parts(head, Full::new(body));
            interceptor.send(Intercepted { operation, request, reply }).map_err(|_| "the process has ended")?;
            return Ok(replied.await??.map(Full::new));
        }
        let action = self.plan().receive(&format!("{} {} HTTP/1.1", head.method, head.uri), operations);
        let request = Request::from_parts(head, Full::new(body));
        // A task of its own delivers the request even if the caller hangs up.
        let response = match action {
            None => self.forward(request).await?,
            Some(Action::Inject(fault)) => tokio::spawn(self.inject(fault, request)).await??,
            Some(Action::Hold(arrived)) => tokio::spawn(self.hold(arrived, request)).await??,
        };
        Ok(response.map(Full::new))
    }

    async fn inject(self, fault: NetworkFault, request: Request<Full<Bytes>>) -> Reply {
        match fault {
            NetworkFault::LoseRequest => Err("the request is lost".into()),
            NetworkFault::LoseResponse => self.forward(request).await.and(Err("the response is lost".into())),
            NetworkFault::DeliverTwice => {
                self.forward(request.clone()).await?;
                self.forward(request).await
            }
            NetworkFault::Silence => pending().await,
            NetworkFault::TruncateResponse => {
                let mut response = self.forward(request).await?.map(|body| body.slice(..body.len() / 2));
                response.headers_mut().remove(header::CONTENT_LENGTH);
                response.headers_mut().insert(header::CONNECTION, header::HeaderValue::from_static("close"));
                Ok(response)
            }
            NetworkFault::ReplaceResponse(body) => self.forward(request).await.map(|_| Response::new(body.into())),
            NetworkFault::GatewayError(status) => {
                Ok(Response::builder().status(status).body("gateway error".into())?)
            }
        }
    }

    /// Gives the test a `Release` through `arrived`, and forwards the request once the test uses it.
    async fn hold(self, arrived: Option<oneshot::Sender<Release>>, request: Request<Full<Bytes>>) -> Reply {
        let (release, released) = oneshot::channel();
        arrived.and_then(|arrived| arrived.send(release).ok()).ok_or("the request is lost")?;
        let delivered = released.await?;
        let response = self.forward(request).await;
        let _ = delivered.send(());
        response
    }

    pub(super) async fn forward(&self, request: Request<Full<Bytes>>) -> Reply {
        let upstream = self.plan().upstream.ok_or("the coordinator is stopped")?;
        let stream = TcpStream::connect(upstream).await?;
        stream.set_nodelay(true)?;
        let (mut sender, connection) = client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
    }
}
