//! The envelopes of paged results: a listing with page tokens, and a feed with a cursor.

use serde::{Deserialize, Serialize};

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct List<T> {
    /// The items, in order of (clientName, txnId). The listing of stuck transactions has the longest waiting first.
    pub items: Vec<T>,
    /// Pass this as `pageToken` for the next page. Only its absence marks the end: a page may be empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
    /// Present when permissions may have filtered the listing: the [`crate::NamePattern`]s the caller may read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub visible: Option<Vec<String>>,
}

impl<T> List<T> {
    /// Creates an unfiltered page.
    pub const fn new(items: Vec<T>, next_page_token: Option<String>) -> Self {
        Self { items, next_page_token, visible: None }
    }
}

/// The items after a cursor, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Feed<T> {
    /// The items, oldest first.
    pub items: Vec<T>,
    /// Pass this as `after` to continue.
    pub cursor: String,
    /// Whether items between the requested cursor and the first item are no longer retained.
    #[serde(default)]
    pub gap: bool,
    /// The name patterns that the caller may read, if permissions may have hidden items. See [`crate::NamePattern`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub visible: Option<Vec<String>>,
    /// With `newest=true` on the audit log: the token for older actions. Only its absence marks the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
}

impl<T> Feed<T> {
    /// Creates a feed with no hidden items.
    pub const fn new(items: Vec<T>, cursor: String, gap: bool) -> Self {
        Self { items, cursor, gap, visible: None, next_page_token: None }
    }
}
