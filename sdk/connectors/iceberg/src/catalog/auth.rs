//! Bearer tokens and the OAuth 2.0 client credentials flow.

use std::time::{Duration, Instant};

use ratified_runtime::{SinkError, spi::Certainty};
use reqwest::{Client, RequestBuilder, Url};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;

use super::{
    failure::Failure,
    http::{self, Response},
    sigv4::Signer,
};
use crate::properties::Properties;

pub(super) enum Auth {
    Anonymous,
    Token(String),
    Client(Box<OAuth>),
}

impl Auth {
    pub(super) fn new(catalog: &Url, properties: &Properties) -> Result<Self, SinkError> {
        let Some(credential) = properties.get("credential") else {
            return Ok(properties.get("token").map_or(Self::Anonymous, |token| Self::Token(token.trim().to_owned())));
        };
        let url = match properties.get("oauth2-server-uri") {
            Some(url) => http::parse_url(url)?,
            None => http::join(catalog, ["v1", "oauth", "tokens"]),
        };
        let get = |key: &str| properties.get(key).map(String::as_str);
        let (id, secret) = credential.split_once(':').unzip();
        let form = [
            ("grant_type", Some("client_credentials")),
            ("client_id", id),
            ("client_secret", secret.or(Some(credential))),
            ("scope", get("scope").or(Some("catalog"))),
            ("audience", get("audience")),
            ("resource", get("resource")),
        ];
        let form = form.into_iter().filter_map(|(key, value)| Some((key, value?.trim().to_owned()))).collect();
        // The catalog's headers may contain secrets, so another server does not receive them.
        let none = Properties::new();
        let client = http::client(&url, if url.origin() == catalog.origin() { properties } else { &none })?;
        Ok(Self::Client(Box::new(OAuth { client, url, form, token: Mutex::default() })))
    }

    /// Sends a request. It is repeated once, with a new token, if the catalog rejects an OAuth token.
    pub(super) async fn send(
        &self,
        request: impl Fn() -> RequestBuilder,
        signer: Option<&Signer>,
        certainty: Certainty,
    ) -> Result<Response, SinkError> {
        match self {
            Self::Anonymous => http::send(request(), signer, certainty).await,
            Self::Token(token) => http::send(request().bearer_auth(token), signer, certainty).await,
            Self::Client(oauth) => {
                let token = oauth.token(None).await?;
                let response = http::send(request().bearer_auth(&token), signer, certainty).await?;
                if !response.has_failed(Failure::is_unauthenticated) {
                    return Ok(response);
                }
                http::send(request().bearer_auth(oauth.token(Some(&token)).await?), signer, certainty).await
            }
        }
    }
}

pub(super) struct OAuth {
    client: Client,
    url: Url,
    form: Vec<(&'static str, String)>,
    token: Mutex<Option<Token>>,
}

struct Token {
    value: String,
    requested: Instant,
    renew_after: Duration,
}

#[derive(Deserialize)]
struct Grant {
    access_token: String,
    /// Seconds. Some servers send a string.
    #[serde(default)]
    expires_in: Value,
}

impl OAuth {
    async fn token(&self, rejected: Option<&str>) -> Result<String, SinkError> {
        let mut cached = self.token.lock().await;
        let usable = |token: &&Token| token.requested.elapsed() < token.renew_after && Some(&*token.value) != rejected;
        if let Some(token) = cached.as_ref().filter(usable) {
            return Ok(token.value.clone());
        }
        let requested = Instant::now();
        let request = self.client.post(self.url.clone()).form(&self.form);
        let grant: Grant = http::send(request, None, Certainty::Determinate).await?.json()?;
        let seconds = grant.expires_in.as_u64().or_else(|| grant.expires_in.as_str()?.parse().ok());
        // Renews after four fifths of the lifetime, before requests start to fail.
        let renew_after = Duration::from_secs(seconds.unwrap_or(3600)) / 5 * 4;
        Ok(cached.insert(Token { value: grant.access_token, requested, renew_after }).value.clone())
    }
}
