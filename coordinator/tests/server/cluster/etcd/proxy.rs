//! An HTTP proxy in front of a real etcd. It edits responses to imitate faults and other etcd versions.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use axum::http::StatusCode;
use ratified_servers::{
    Etcd,
    proxy::{self, HttpProxy},
};
use serde_json::json;

/// A status and a JSON body.
pub(super) type Response = (StatusCode, String);

pub(super) struct Proxy {
    pub(super) url: String,
    target: Arc<Mutex<SocketAddr>>,
    _http: HttpProxy,
}

impl Proxy {
    /// Starts a proxy to etcd's first member. `edit` receives the path, the request's body and etcd's response, and
    /// returns the response to send.
    pub(super) fn start(etcd: &Etcd, edit: impl FnMut(&str, &str, Response) -> Response + Send + 'static) -> Self {
        let target = Arc::new(Mutex::new(etcd.address(0)));
        let upstream = target.clone();
        let edit = Mutex::new(edit);
        let http = HttpProxy::start(move |request| {
            let address = *upstream.lock().unwrap();
            let Ok(response) = request.send(address) else { return Ok(proxy::Response::new(502, "text/plain", "")) };
            let response = (StatusCode::from_u16(response.status).unwrap(), response.text());
            let (status, body) = edit.lock().unwrap()(&request.path, &request.text(), response);
            Ok(proxy::Response::new(status.as_u16(), "application/json", body))
        });
        Self { url: http.url(), target, _http: http }
    }

    /// Returns the `etcd_endpoints` setting that points to this proxy.
    pub(super) fn setting(&self) -> String {
        format!("etcd_endpoints={}", self.url)
    }

    /// Forwards later requests to another etcd, without closing any connection.
    pub(super) fn redirect(&self, etcd: &Etcd) {
        *self.target.lock().unwrap() = etcd.address(0);
    }
}

/// Returns an error in the format of etcd's JSON gateway. `code` is a gRPC status code.
pub(super) fn error(status: StatusCode, code: u32, message: &str) -> Response {
    (status, json!({"error": message, "message": message, "code": code}).to_string())
}
