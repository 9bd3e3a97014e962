//! An S3 server whose contents, including unfinished uploads, can be saved and recreated.
//!
//! A proxy records every write, and loading replays them. The server then assigns new upload ids, so the proxy
//! translates the old ids that handles and markers hold.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
};

use ratified_servers::{
    Moto,
    proxy::{self, HttpProxy, Response},
};
use serde::{Deserialize, Serialize};

use crate::job::files;

/// A request as fixtures store it.
#[derive(Serialize, Deserialize)]
struct Request {
    method: String,
    uri: String,
    headers: BTreeMap<String, String>,
    body: String,
}

struct Recorder {
    upstream: SocketAddr,
    /// Each successful write, with the upload id that it created.
    writes: Mutex<Vec<(Request, Option<String>)>>,
    upload_ids: Mutex<BTreeMap<String, String>>,
}

pub(crate) struct S3 {
    pub(crate) url: String,
    recorder: Arc<Recorder>,
    _proxy: HttpProxy,
    _server: Moto,
}

impl S3 {
    pub(crate) async fn start() -> Self {
        let server = Moto::start();
        server.make_bucket("lake");
        let recorder =
            Arc::new(Recorder { upstream: server.address(), writes: Mutex::default(), upload_ids: Mutex::default() });
        let recording = recorder.clone();
        let proxy = HttpProxy::start(move |request| Ok(recording.record(request)));
        Self { url: proxy.url(), recorder, _proxy: proxy, _server: server }
    }

    pub(crate) fn save(&self) -> String {
        serde_json::to_string_pretty(&*self.recorder.writes.lock().unwrap()).unwrap()
    }

    pub(crate) async fn load(&self, saved: &str) {
        for (request, old_id) in serde_json::from_str::<Vec<(Request, Option<String>)>>(saved).unwrap() {
            let body = self.recorder.succeed(&request);
            self.recorder.upload_ids.lock().unwrap().extend(old_id.zip(elements(&body, "UploadId").pop()));
        }
    }

    /// Moves a folder of `dir` into the bucket.
    pub(crate) fn move_in(&self, dir: &Path, folder: &str) {
        for file in files(&dir.join(folder)) {
            let uri = format!("/lake/{}", file.strip_prefix(dir).unwrap().display());
            let request = proxy::Request::new("PUT", &uri, fs::read_to_string(file).unwrap().as_str());
            assert_eq!(self.recorder.record(request).status, 200, "{uri}");
        }
        fs::remove_dir_all(dir.join(folder)).unwrap();
    }

    /// Returns the keys under a prefix, in order.
    pub(crate) async fn keys(&self, prefix: &str) -> Vec<String> {
        elements(&self.get(&format!("?list-type=2&prefix={prefix}")).await, "Key")
    }

    pub(crate) async fn get(&self, key_or_query: &str) -> String {
        let uri = format!("/lake/{key_or_query}");
        let request = Request { method: "GET".to_owned(), uri, headers: BTreeMap::new(), body: String::new() };
        self.recorder.succeed(&request)
    }
}

impl Recorder {
    fn forward(&self, request: &Request) -> Response {
        let uri =
            self.upload_ids.lock().unwrap().iter().fold(request.uri.clone(), |uri, (old, new)| uri.replace(old, new));
        let mut outgoing = proxy::Request::new(&request.method, &uri, request.body.as_str());
        outgoing.headers.clone_from(&request.headers);
        // moto routes by this header and does not verify the signature.
        let credential = "AWS4-HMAC-SHA256 Credential=tester/20260101/us-east-1/s3/aws4_request";
        outgoing.headers.insert("authorization".to_owned(), credential.to_owned());
        outgoing.send(self.upstream).unwrap()
    }

    /// Forwards a request that must succeed, and returns the body of the response.
    fn succeed(&self, request: &Request) -> String {
        let response = self.forward(request);
        assert!(response.status < 300, "{}: {}", request.uri, response.text());
        response.text()
    }

    fn record(&self, incoming: proxy::Request) -> Response {
        let proxy::Request { method, path, mut headers, body } = incoming;
        headers.retain(|name, _| !["host", "authorization", "x-amz-date"].contains(&name.as_str()));
        let request = Request { method, uri: path, headers, body: String::from_utf8(body).unwrap() };
        let response = self.forward(&request);
        if !["GET", "HEAD"].contains(&request.method.as_str()) && response.status < 300 {
            self.writes.lock().unwrap().push((request, elements(&response.text(), "UploadId").pop()));
        }
        response
    }
}

fn elements(xml: &str, name: &str) -> Vec<String> {
    xml.split(&format!("<{name}>")).skip(1).map(|rest| rest.split_once('<').unwrap().0.to_owned()).collect()
}
