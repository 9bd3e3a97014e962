//! The response headers that identify a store and its load.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use ratified_core::LoadHistory;
use ratified_protocol::{LOAD_HEADER, STORE_HEADER};

// Names that are looked for in each call, or put on each answer, are not parsed for it.
static STORE: HeaderName = HeaderName::from_static(STORE_HEADER);
static LOAD: HeaderName = HeaderName::from_static(LOAD_HEADER);

/// What every answer of a loaded store says about it, as headers.
#[derive(Debug)]
pub(crate) struct StoreHeaders {
    store: HeaderValue,
    load: HeaderValue,
}

impl StoreHeaders {
    pub(crate) fn new(history: &LoadHistory) -> Option<Self> {
        let value = |text: String| HeaderValue::try_from(text).ok();
        Some(Self { store: value(history.store_id().to_string())?, load: value(history.nonce().to_string())? })
    }

    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        headers.insert(&STORE, self.store.clone());
        headers.insert(&LOAD, self.load.clone());
    }
}
