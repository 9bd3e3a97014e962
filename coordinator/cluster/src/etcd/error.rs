//! Classifies etcd's errors: whether the request may have been applied, and whether a retry can succeed.

use thiserror::Error;

/// A failed etcd request.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EtcdError {
    /// No complete response arrived: the connection failed or broke, or `etcd_request_timeout_ms` passed.
    #[error("{0}")]
    NoResponse(String),
    /// etcd returned an error.
    #[error("error {code}: {message}")]
    Error {
        /// The gRPC status code.
        code: u32,
        /// etcd's error message.
        message: String,
    },
}

/// How to handle an [`EtcdError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorClass {
    /// The outcome is unknown, or the error is transient. Retry the same request.
    Retry,
    /// The request had no valid auth token and was not applied. Authenticate, then retry it.
    Login,
    /// The request was not applied, because etcd has compacted the revision that it reads.
    Compacted,
    /// The request was not applied, because it reads a future revision. That revision existed earlier, so etcd appears
    /// to have been restored from a snapshot.
    Restored,
    /// etcd rejected the request without applying it, and a retry cannot succeed.
    Rejected,
}

// gRPC status codes.
const UNKNOWN: u32 = 2;
const INVALID_ARGUMENT: u32 = 3;
const NOT_FOUND: u32 = 5;
const PERMISSION_DENIED: u32 = 7;
const RESOURCE_EXHAUSTED: u32 = 8;
const FAILED_PRECONDITION: u32 = 9;
const OUT_OF_RANGE: u32 = 11;
const UNAUTHENTICATED: u32 = 16;

/// The messages for a missing or outdated auth token. Some etcd versions and calls report them with the code `UNKNOWN`.
const TOKEN_ERRORS: [&str; 4] =
    ["revision of auth store is old", "revision in header is old", "user name is empty", "invalid auth token"];

/// The messages of a member that cannot serve the request now, although another member can. etcd reports them with the
/// code `FAILED_PRECONDITION`. Before 3.6, the first two had the code `UNAVAILABLE`.
const MEMBER_ERRORS: [&str; 3] = ["rpc not supported for learner", "not capable", "not leader"];

impl EtcdError {
    /// Returns whether a message exceeded a gRPC size limit. Up to etcd 3.4.16, the JSON gateway limits responses to
    /// 4 MiB.
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, Self::Error { code: RESOURCE_EXHAUSTED, message } if message.contains("message larger than max"))
    }

    /// Returns whether the etcd user lacks a permission.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Error { code, message }
            if *code == PERMISSION_DENIED || message.contains("permission denied"))
    }

    /// Returns how the caller must handle this error.
    ///
    /// An error counts as a rejection (`Rejected`) only if etcd returns its code before it proposes the request to
    /// Raft, so that the request was certainly not applied. `RESOURCE_EXHAUSTED` gives no such guarantee: etcd applies
    /// the first write that exceeds its quota, and still returns that code. It therefore means a retry (`Retry`).
    pub fn classify(&self) -> ErrorClass {
        let Self::Error { code, message } = self else { return ErrorClass::Retry };
        let mentions = |text: &str| message.contains(text);
        match *code {
            UNAUTHENTICATED => ErrorClass::Login,
            // The token became outdated while the request was in flight, or the request had none.
            UNKNOWN | INVALID_ARGUMENT if TOKEN_ERRORS.into_iter().any(mentions) => ErrorClass::Login,
            OUT_OF_RANGE if mentions("compacted") => ErrorClass::Compacted,
            OUT_OF_RANGE if mentions("future revision") => ErrorClass::Restored,
            FAILED_PRECONDITION if MEMBER_ERRORS.into_iter().any(mentions) => ErrorClass::Retry,
            INVALID_ARGUMENT | NOT_FOUND | PERMISSION_DENIED | FAILED_PRECONDITION | OUT_OF_RANGE => {
                ErrorClass::Rejected
            }
            _ => ErrorClass::Retry,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_response_has_its_class() {
        use ErrorClass::{Compacted, Login, Rejected, Restored, Retry};
        // The numbers are gRPC status codes. The constants at the top of this file name them.
        let cases = [
            // A missing or outdated auth token needs a new login, whichever code etcd uses for it.
            ("etcd", 16, "etcdserver: invalid auth token", Login),
            ("etcd", 3, "etcdserver: revision of auth store is old", Login),
            ("etcd", 3, "etcdserver: user name is empty", Login),
            ("etcd 3.4", 2, "auth: revision in header is old", Login),
            ("etcd 3.4", 2, "auth: invalid auth token", Login),
            // These requests had no effect, and every member would reject them.
            ("etcd", 3, "etcdserver: authentication failed, invalid user ID or password", Rejected),
            ("etcd", 3, "etcdserver: request is too large", Rejected),
            ("etcd", 3, "etcdserver: too many operations in txn request", Rejected),
            ("etcd", 5, "etcdserver: requested lease not found", Rejected),
            ("etcd", 7, "etcdserver: permission denied", Rejected),
            ("etcd", 9, "etcdserver: authentication is not enabled", Rejected),
            ("etcd", 9, "etcdserver: lease already exists", Rejected),
            ("etcd", 11, "etcdserver: too large lease TTL", Rejected),
            // One code covers a revision that is too old and one that is too new, so the message distinguishes them.
            ("etcd", 11, "etcdserver: mvcc: required revision has been compacted", Compacted),
            ("etcd", 11, "etcdserver: mvcc: required revision is a future revision", Restored),
            // Another member can serve these requests.
            ("etcd 3.5", 14, "etcdserver: rpc not supported for learner", Retry),
            ("etcd 3.6", 9, "etcdserver: rpc not supported for learner", Retry),
            ("etcd 3.5", 14, "etcdserver: not capable", Retry),
            ("etcd 3.6", 9, "etcdserver: not capable", Retry),
            ("etcd", 9, "etcdserver: not leader", Retry),
            ("etcd", 8, "etcdserver: too many requests", Retry),
            ("etcd", 14, "etcdserver: no leader", Retry),
            // These requests may have been applied.
            ("etcd", 8, "etcdserver: mvcc: database space exceeded", Retry),
            ("etcd", 14, "etcdserver: leader changed", Retry),
            ("etcd", 14, "etcdserver: request timed out", Retry),
            ("etcd", 14, "etcdserver: server stopped", Retry),
            ("etcd", 4, "context deadline exceeded", Retry),
        ];
        let unlisted = [1, 2, 6, 10, 12, 13, 15, 17].map(|code| ("any", code, "", Retry));
        for (server, code, message, class) in cases.into_iter().chain(unlisted) {
            let error = EtcdError::Error { code, message: message.to_owned() };
            assert_eq!(error.classify(), class, "{server}: {error}");
        }
        assert_eq!(EtcdError::NoResponse("connection reset".to_owned()).classify(), Retry);
    }
}
