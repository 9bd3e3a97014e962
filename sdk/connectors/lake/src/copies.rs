//! Confirms each copy in S3 by the body of its response.
//!
//! S3 sends status 200 before a copy has finished, and reports a later failure only in the body. `object_store`
//! searches that body for two error codes, and takes anything else for success, even an empty body. It returns no part
//! of the response, so the check is a layer of its HTTP client. A successful copy therefore needs no further request.

use async_trait::async_trait;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
    },
};

const QUOTED_CHARS: usize = 1024;

#[derive(Debug)]
pub(crate) struct ConfirmingConnector;

impl HttpConnector for ConfirmingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(ConfirmingClient(client)))
    }
}

#[derive(Debug)]
struct ConfirmingClient(HttpClient);

#[async_trait]
impl HttpService for ConfirmingClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_copy = request.headers().contains_key("x-amz-copy-source");
        let response = self.0.execute(request).await?;
        if !is_copy || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        let text = String::from_utf8_lossy(&body);
        if is_confirmation(&text) {
            return Ok(HttpResponse::from_parts(head, body.into()));
        }
        // The error's code in this text decides whether the copy is retried.
        let quoted: String = text.trim().chars().take(QUOTED_CHARS).collect();
        let why = format!("S3 sent status {}, but its response {quoted:?} does not confirm the copy", head.status);
        Err(HttpError::new_boxed(HttpErrorKind::Decode, why.into()))
    }
}

fn is_confirmation(body: &str) -> bool {
    body.contains("<ETag") && body.trim_end().ends_with("</CopyObjectResult>")
}
