//! Error responses: `application/problem+json` (RFC 9457). Match on `code`, never on the text.
//!
//! A *client* is a named writer. The process that opened it last is its *owner*, and holds its current *epoch*. A
//! *participant* is a party, such as a sink, that must acknowledge outcomes. The *store* is the coordinator's database.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Txn;
use crate::{
    escaped::{Escaped, shortened},
    ids::Epoch,
    json::{MaybeKnown, impl_wire_enum},
};

/// The media type of a [`Problem`].
pub const PROBLEM_MEDIA_TYPE: &str = "application/problem+json";

/// Defines [`Code`] from rows of the form `Variant = wire name, HTTP status, is retryable, is final, title;`.
macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $status:literal, $retryable:literal,
       $is_final:literal, $title:literal;)*) => {
        /// The error codes that this release knows. A response may carry a newer one; see [`MaybeKnown`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Code {
            $($(#[$doc])* #[serde(rename = $name)] $variant,)*
        }

        impl Code {
            /// Every code.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Returns the code's name on the wire.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name),* }
            }

            /// Returns the HTTP status of a response with this code.
            pub const fn status(self) -> u16 {
                match self { $(Self::$variant => $status),* }
            }

            /// Returns whether the same request may succeed later.
            pub const fn is_retryable(self) -> bool {
                match self { $(Self::$variant => $retryable),* }
            }

            /// Returns whether the result is final for the transaction: no retry can change it.
            pub const fn is_final(self) -> bool {
                match self { $(Self::$variant => $is_final),* }
            }

            /// Returns a human-readable summary.
            pub const fn title(self) -> &'static str {
                match self { $(Self::$variant => $title),* }
            }
        }
    };
}

// Columns: wire name, HTTP status, is retryable, is final, title.
codes! {
    /// The body is malformed, or has an unknown field or an invalid name or id. The detail names the field.
    InvalidArgument = "INVALID_ARGUMENT", 400, false, false, "The request is malformed";
    /// The credential is missing, unknown or expired.
    Unauthenticated = "UNAUTHENTICATED", 401, false, false, "Authentication failed";
    /// The caller lacks a required permission.
    Forbidden = "FORBIDDEN", 403, false, false, "Permission denied";
    /// The request is cross-origin, or `Host` is not one of this coordinator's names.
    CrossOrigin = "CROSS_ORIGIN", 403, false, false, "Cross-origin request rejected";
    /// No transaction with this id was begun in this store.
    TxnNotFound = "TXN_NOT_FOUND", 404, false, false, "Transaction not found";
    /// The client was never opened in this store, or was forgotten.
    ClientNotFound = "CLIENT_NOT_FOUND", 404, false, false, "Client not found";
    /// No route has this path.
    RouteNotFound = "ROUTE_NOT_FOUND", 404, false, false, "Route not found";
    /// The path exists, but not with this method.
    MethodNotAllowed = "METHOD_NOT_ALLOWED", 405, false, false, "Method not allowed";
    /// The body's content type is not JSON.
    UnsupportedMediaType = "UNSUPPORTED_MEDIA_TYPE", 415, false, false, "The body must be application/json";
    /// A commit was requested, but the transaction was aborted.
    OutcomeAborted = "OUTCOME_ABORTED", 409, false, true, "The transaction was aborted";
    /// An abort was requested, but the transaction was committed.
    OutcomeCommitted = "OUTCOME_COMMITTED", 409, false, true, "The transaction was committed";
    /// The transaction must be prepared first.
    TxnNotPrepared = "TXN_NOT_PREPARED", 409, false, false, "The transaction is not prepared";
    /// The transaction's state does not allow the request.
    InvalidTxnState = "INVALID_TXN_STATE", 409, false, false, "The transaction's state does not allow this";
    /// The client has unfinished transactions.
    ClientBusy = "CLIENT_BUSY", 409, false, false, "The client has unfinished transactions";
    /// An operator has retired the participant.
    ParticipantRetired = "PARTICIPANT_RETIRED", 409, false, false, "The participant is retired";
    /// A newer owner has opened the client. The caller must stop.
    Fenced = "FENCED", 409, false, false, "A newer owner has opened the client";
    /// The epoch was never issued, so the store may have lost data. The job must stop.
    EpochUnknown = "EPOCH_UNKNOWN", 409, false, false, "The epoch was never issued by this store";
    /// The store was replaced or rolled back since the caller last used it. The job must stop.
    StoreChanged = "STORE_CHANGED", 409, false, false, "The store is not the expected one";
    /// The client was restored from a backup and is blocked until an operator accepts it.
    StoreRestored = "STORE_RESTORED", 409, false, false, "The client was restored from a backup";
    /// The outcome is past its retention. An operator must check the sink.
    OutcomeExpired = "OUTCOME_EXPIRED", 410, false, true, "The outcome has expired";
    /// The id is not above `evictedThrough`, the client's greatest id with an evicted outcome. Generate a newer one.
    TxnIdTooOld = "TXN_ID_TOO_OLD", 410, false, true, "The transaction id is too old to begin";
    /// The body, payload or batch exceeds its limit.
    TooLarge = "TOO_LARGE", 413, false, false, "The request is too large";
    /// The id was already used with different parameters.
    TxnIdReused = "TXN_ID_REUSED", 422, false, false, "The transaction id was reused with different parameters";
    /// The client has too many OPEN transactions.
    TooManyOpen = "TOO_MANY_OPEN", 429, true, false, "The client has too many open transactions";
    /// The coordinator holds too many clients.
    TooManyClients = "TOO_MANY_CLIENTS", 429, true, false, "The client limit is reached";
    /// A queue is full.
    Overloaded = "OVERLOADED", 429, true, false, "The coordinator is overloaded";
    /// The store is still loading.
    CoordinatorLoading = "COORDINATOR_LOADING", 503, true, false, "The coordinator is loading";
    /// The store failed. The decision may already be durable.
    StorageUnavailable = "STORAGE_UNAVAILABLE", 503, true, false, "The store is unavailable";
    /// The decision is durable, but the store failed before the preserver, which retains outcomes, recorded it.
    TransactionPreserverClosed = "TRANSACTION_PRESERVER_CLOSED", 503, true, false, "The preserver is closed";
    /// The coordinator is stopping.
    ShuttingDown = "SHUTTING_DOWN", 503, true, false, "The coordinator is shutting down";
}

impl_wire_enum!(Code, Code::ALL);

/// An error response, including the case that a transaction has the opposite outcome.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Problem {
    /// Always `about:blank`; use `code`.
    #[serde(rename = "type", default = "about_blank")]
    pub kind: String,
    /// A human-readable summary.
    #[serde(default)]
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// The human-readable cause and remedy.
    #[serde(default)]
    pub detail: String,
    /// The machine-readable error code.
    pub code: MaybeKnown<Code>,
    /// Whether the same request may succeed later.
    #[serde(default)]
    pub retryable: bool,
    /// Whether no retry can ever change the response.
    #[serde(rename = "final", default)]
    pub is_final: bool,
    /// The transaction that the error is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txn: Option<Box<Txn>>,
    /// The client's current epoch. Present with [`Code::Fenced`], and with [`Code::OutcomeAborted`] if a newer owner
    /// fenced the transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_epoch: Option<Epoch>,
    /// The owner of `current_epoch`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
}

fn about_blank() -> String {
    "about:blank".to_owned()
}

impl Problem {
    /// Creates a problem with this code. `detail` should state what failed, and what the caller must do.
    ///
    /// A detail of more than 2 KiB loses its middle, because it may quote the request.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        const MAX_DETAIL_BYTES: usize = 2048;
        let detail: String = detail.into();
        Self {
            kind: about_blank(),
            title: code.title().to_owned(),
            status: code.status(),
            detail: shortened(&detail, MAX_DETAIL_BYTES).into_owned(),
            code: code.into(),
            retryable: code.is_retryable(),
            is_final: code.is_final(),
            txn: None,
            current_epoch: None,
            owner: None,
        }
    }

    /// Returns whether a retry may succeed. An unknown code is retryable if its status is 429 or 5xx.
    pub fn is_retryable(&self) -> bool {
        match self.code.known() {
            Some(code) => code.is_retryable(),
            None => self.status == 429 || self.status >= 500,
        }
    }

    /// Attaches the transaction that the problem is about.
    #[must_use]
    pub fn with_txn(mut self, txn: Txn) -> Self {
        self.txn = Some(Box::new(txn));
        self
    }

    /// Attaches the client's current epoch and owner.
    #[must_use]
    pub fn with_owner(mut self, current_epoch: Epoch, owner: Option<String>) -> Self {
        self.current_epoch = Some(current_epoch);
        self.owner = owner;
        self
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, Escaped(&self.detail))
    }
}

impl std::error::Error for Problem {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_has_its_documented_status_and_flags() {
        let rows: Vec<(&str, u16, bool, bool)> =
            Code::ALL.iter().map(|c| (c.as_str(), c.status(), c.is_retryable(), c.is_final())).collect();
        assert_eq!(
            rows,
            [
                ("INVALID_ARGUMENT", 400, false, false),
                ("UNAUTHENTICATED", 401, false, false),
                ("FORBIDDEN", 403, false, false),
                ("CROSS_ORIGIN", 403, false, false),
                ("TXN_NOT_FOUND", 404, false, false),
                ("CLIENT_NOT_FOUND", 404, false, false),
                ("ROUTE_NOT_FOUND", 404, false, false),
                ("METHOD_NOT_ALLOWED", 405, false, false),
                ("UNSUPPORTED_MEDIA_TYPE", 415, false, false),
                ("OUTCOME_ABORTED", 409, false, true),
                ("OUTCOME_COMMITTED", 409, false, true),
                ("TXN_NOT_PREPARED", 409, false, false),
                ("INVALID_TXN_STATE", 409, false, false),
                ("CLIENT_BUSY", 409, false, false),
                ("PARTICIPANT_RETIRED", 409, false, false),
                ("FENCED", 409, false, false),
                ("EPOCH_UNKNOWN", 409, false, false),
                ("STORE_CHANGED", 409, false, false),
                ("STORE_RESTORED", 409, false, false),
                ("OUTCOME_EXPIRED", 410, false, true),
                ("TXN_ID_TOO_OLD", 410, false, true),
                ("TOO_LARGE", 413, false, false),
                ("TXN_ID_REUSED", 422, false, false),
                ("TOO_MANY_OPEN", 429, true, false),
                ("TOO_MANY_CLIENTS", 429, true, false),
                ("OVERLOADED", 429, true, false),
                ("COORDINATOR_LOADING", 503, true, false),
                ("STORAGE_UNAVAILABLE", 503, true, false),
                ("TRANSACTION_PRESERVER_CLOSED", 503, true, false),
                ("SHUTTING_DOWN", 503, true, false),
            ]
        );
    }

    #[test]
    fn problem_is_serialized_with_its_flags() {
        let problem = Problem::new(Code::OutcomeAborted, "aborted by its deadline");
        assert_eq!(
            serde_json::to_value(&problem).ok(),
            Some(serde_json::json!({
                "type": "about:blank", "title": "The transaction was aborted", "status": 409,
                "detail": "aborted by its deadline", "code": "OUTCOME_ABORTED", "retryable": false, "final": true
            }))
        );
    }
}
