//! An answer of the coordinator, read within bounds, before anything is made of it.

use std::{any::Any, sync::Arc, time::Duration};

use http::{HeaderMap, header::RETRY_AFTER};
use ratified_protocol::{LOAD_HEADER, LoadNonce, OWNER_HEADER, Problem, STORE_HEADER, StoreId, Txn};
use serde::de::DeserializeOwned;

use crate::{error::Cause, store_identity::StoreIdentity};

/// Largest answer that is read, in bytes. The longest legitimate one is a listing of preserved outcomes.
pub(in crate::api) const MAX_RESPONSE_BYTES: usize = 32 * 1024 * 1024;
/// Most bytes of a stranger's body that an error shows.
const SHOWN_BYTES: usize = 100;

/// See the module.
#[derive(Clone)]
pub(in crate::api) struct RawResponse {
    pub(in crate::api) status: u16,
    pub(in crate::api) store: Option<Arc<StoreIdentity>>,
    /// Who owns the partition of the client that it is about.
    pub(in crate::api) owner: Option<Arc<reqwest::Url>>,
    pub(in crate::api) retry_after: Option<Duration>,
    pub(in crate::api) body: Body,
}

/// What an answer says.
#[derive(Clone)]
pub(in crate::api) enum Body {
    /// As it came.
    Bytes(Vec<u8>),
    /// To one call of many, which were read together.
    Txn(Box<Txn>),
    /// The same, of one that was refused.
    Problem(Box<Problem>),
}

impl Body {
    /// What a 2xx says. One that was read before is given out once.
    pub(in crate::api) fn decode<T: DeserializeOwned + 'static>(&mut self) -> Result<T, Cause> {
        match std::mem::replace(self, Self::Bytes(Vec::new())) {
            Self::Bytes(text) => {
                let read = serde_json::from_slice(&text).map_err(Cause::new);
                *self = Self::Bytes(text);
                read
            }
            Self::Txn(txn) => (txn as Box<dyn Any>)
                .downcast()
                .map(|txn| *txn)
                .map_err(|_| Cause::new("unexpected transaction object")),
            Self::Problem(problem) => Err(Cause::new(*problem)),
        }
    }

    /// What anything else says, if it says it as the protocol has it.
    pub(in crate::api) fn problem(&self) -> Option<Problem> {
        match self {
            Self::Bytes(text) => serde_json::from_slice(text).ok(),
            Self::Txn(_) => None,
            Self::Problem(problem) => Some(Problem::clone(problem)),
        }
    }

    /// The body as it came; nothing if it was read with others.
    pub(in crate::api) fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(text) => text,
            Self::Txn(_) | Self::Problem(_) => &[],
        }
    }

    /// How it begins, for people.
    pub(in crate::api) fn excerpt(&self) -> String {
        match self {
            Self::Bytes(text) => text.get(..SHOWN_BYTES).unwrap_or(text).escape_ascii().to_string(),
            Self::Txn(txn) => txn.state.to_string(),
            Self::Problem(problem) => problem.to_string(),
        }
    }
}

/// Reads an answer, within bounds.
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
