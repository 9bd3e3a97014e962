//! An HTTP proxy in front of a real etcd, for responses that only other etcd versions give.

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

pub(super) type Response = (StatusCode, String);

pub(super) struct Proxy {
    pub(super) url: String,
    target: Arc<Mutex<SocketAddr>>,
    _http: HttpProxy,
}

impl Proxy {
    /// `edit` receives the path, the request body and the response of etcd's first member.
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

    pub(super) fn setting(&self) -> String {
        format!("etcd_endpoints={}", self.url)
    }

    /// Puts another etcd at the same address, without closing a connection.
    pub(super) fn redirect(&self, etcd: &Etcd) {
        *self.target.lock().unwrap() = etcd.address(0);
    }
}

pub(super) fn error(status: StatusCode, code: u32, message: &str) -> Response {
    (status, json!({"error": message, "message": message, "code": code}).to_string())
}
