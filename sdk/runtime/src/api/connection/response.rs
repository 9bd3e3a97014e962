//! Reads an HTTP response into memory, up to a size limit, and parses the coordinator's headers.
//!
//! Nothing is validated here, and the response may come from a proxy. `../classify.rs` decides what it means.

use std::{any::Any, sync::Arc, time::Duration};

use http::{HeaderMap, header::RETRY_AFTER};
use ratified_protocol::{LOAD_HEADER, LoadNonce, OWNER_HEADER, Problem, STORE_HEADER, StoreId, Txn};
use serde::de::DeserializeOwned;

use crate::{error::Cause, store_identity::StoreIdentity};

/// The size limit of a response body. The largest legitimate one is the list of a client's retained outcomes.
pub(in crate::api) const MAX_RESPONSE_BYTES: usize = 32 * 1024 * 1024;
const EXCERPT_BYTES: usize = 100;

/// A response that has not been validated. A header that is missing or malformed is `None`.
#[derive(Clone)]
pub(in crate::api) struct RawResponse {
    pub(in crate::api) status: u16,
    /// The identity of the coordinator's database, which reveals a rollback. `Ratified-Store` has its id and the number
    /// of times it was started, and `Ratified-Load` has a random nonce of the latest start.
    pub(in crate::api) store: Option<Arc<StoreIdentity>>,
    /// `Ratified-Owner`: the URL of the cluster node that owns the client's partition.
    pub(in crate::api) owner: Option<Arc<reqwest::Url>>,
    pub(in crate::api) retry_after: Option<Duration>,
    pub(in crate::api) body: Body,
}

/// A response body. The result of a batched call is already decoded, because the batch was parsed as a whole.
#[derive(Clone)]
pub(in crate::api) enum Body {
    Bytes(Vec<u8>),
    Txn(Box<Txn>),
    Problem(Box<Problem>),
}

impl Body {
    /// Decodes the body of a 2xx response. Raw bytes stay available, but an already decoded value is moved out.
    pub(in crate::api) fn decode<T: DeserializeOwned + 'static>(&mut self) -> Result<T, Cause> {
        match std::mem::replace(self, Self::Bytes(Vec::new())) {
            Self::Bytes(bytes) => {
                let decoded = serde_json::from_slice(&bytes).map_err(Cause::new);
                *self = Self::Bytes(bytes);
                decoded
            }
            // Every call that can be batched expects a `Txn`, so `T` is `Txn` here.
            Self::Txn(txn) => (txn as Box<dyn Any>)
                .downcast()
                .map(|txn| *txn)
                .map_err(|_| Cause::new("unexpected transaction object")),
            Self::Problem(problem) => Err(Cause::new(*problem)),
        }
    }

    /// Returns the error in the body, or `None` if the body is not in the protocol's error format.
    pub(in crate::api) fn problem(&self) -> Option<Problem> {
        match self {
            Self::Bytes(bytes) => serde_json::from_slice(bytes).ok(),
            Self::Txn(_) => None,
            Self::Problem(problem) => Some(Problem::clone(problem)),
        }
    }

    pub(in crate::api) fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Txn(_) | Self::Problem(_) => &[],
        }
    }

    pub(in crate::api) fn excerpt(&self) -> String {
        match self {
            Self::Bytes(bytes) => bytes.get(..EXCERPT_BYTES).unwrap_or(bytes).escape_ascii().to_string(),
            Self::Txn(txn) => txn.state.to_string(),
            Self::Problem(problem) => problem.to_string(),
        }
    }
}

pub(in crate::api) async fn read(mut response: reqwest::Response) -> Result<RawResponse, Cause> {
    let status = response.status().as_u16();
    let nonce = parse_header::<LoadNonce>(response.headers(), LOAD_HEADER);
    let store = parse_header::<StoreId>(response.headers(), STORE_HEADER);
    let store = store.map(|id| Arc::new(StoreIdentity::from_headers(&id, nonce)));
    let owner = parse_header::<reqwest::Url>(response.headers(), OWNER_HEADER).map(Arc::new);
    let retry_after = parse_header::<u64>(response.headers(), RETRY_AFTER.as_str()).map(Duration::from_secs);
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(Cause::new)? {
        if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
            return Err(Cause::new(format!("the response exceeds the limit of {MAX_RESPONSE_BYTES} bytes")));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(RawResponse { status, store, owner, retry_after, body: Body::Bytes(body) })
}

fn parse_header<T: std::str::FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.trim().parse().ok()
}
