//! Makes the expiry of a catalog's credentials a temporary error, because the next load of the table returns new ones.
//!
//! The expiry of the user's own credentials is permanent. Only the client knows which it has, so this is one of its
//! layers.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use async_trait::async_trait;
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};

use crate::copies::ConfirmingConnector;

const EXPIRED_CODES: [&str; 2] = ["ExpiredToken", "TokenRefreshRequired"];
/// A store may forget expired credentials, and then takes them for wrong ones.
const UNKNOWN_CODES: [&str; 3] = ["InvalidAccessKeyId", "InvalidToken", "InvalidTokenId"];

#[derive(Debug)]
pub(crate) struct VendedConnector;

impl HttpConnector for VendedConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ConfirmingConnector.connect(options)?;
        Ok(HttpClient::new(VendedClient { client, was_accepted: AtomicBool::new(false) }))
    }
}

#[derive(Debug)]
struct VendedClient {
    client: HttpClient,
    /// A client keeps its credentials, so one success shows that they were valid.
    was_accepted: AtomicBool,
}

#[async_trait]
impl HttpService for VendedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.client.execute(request).await?;
        if response.status().is_success() {
            self.was_accepted.store(true, Relaxed);
        }
        if !matches!(response.status().as_u16(), 400 | 403) {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        if is_expiry(&String::from_utf8_lossy(&body), self.was_accepted.load(Relaxed)) {
            let why = "the storage credentials from the catalog have expired";
            return Err(HttpError::new_boxed(HttpErrorKind::Decode, why.into()));
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

fn is_expiry(body: &str, was_accepted: bool) -> bool {
    let has_code = |code: &&str| body.contains(&format!("<Code>{code}</Code>"));
    EXPIRED_CODES.iter().any(has_code) || (was_accepted && UNKNOWN_CODES.iter().any(has_code))
}
