//! The response headers that identify a store and its current *load*, which is one start of a coordinator on it.
//! Clients use them to notice that a store was replaced or restored from an older copy.
//!
//! `STORE` carries the store's UUID and the number of the load. `LOAD` carries the load's random *nonce*. A restored
//! store uses load numbers again, and the nonce distinguishes those loads from the lost ones.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use ratified_core::LoadHistory;
use ratified_protocol::{LOAD_HEADER, STORE_HEADER};

// Static, so that the names are not parsed again for each response.
static STORE: HeaderName = HeaderName::from_static(STORE_HEADER);
static LOAD: HeaderName = HeaderName::from_static(LOAD_HEADER);

/// The header values, which are formatted once per load.
#[derive(Debug)]
pub(crate) struct StoreHeaders {
    store: HeaderValue,
    load: HeaderValue,
}

impl StoreHeaders {
    /// Returns `None` if an id is not a valid header value.
    pub(crate) fn new(history: &LoadHistory) -> Option<Self> {
        let value = |text: String| HeaderValue::try_from(text).ok();
        Some(Self { store: value(history.store_id().to_string())?, load: value(history.nonce().to_string())? })
    }

    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        headers.insert(&STORE, self.store.clone());
        headers.insert(&LOAD, self.load.clone());
    }
}
