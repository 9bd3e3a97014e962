//! What an error of etcd says about the request that it answers.

use thiserror::Error;

/// Why a request was not answered as it was meant to be.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EtcdError {
    /// No whole answer came: it could not be connected, was cut, or took longer than `etcd_request_timeout_ms`.
    #[error("{0}")]
    Unanswered(String),
    /// etcd answered with an error.
    #[error("error {code}: {message}")]
    Error {
        /// Its gRPC code.
        code: u32,
        /// Its text.
        message: String,
    },
}

/// What is to be done about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorClass {
    /// Whether it was carried out is unknown, or it may be next time: the same again.
    Again,
    /// It was not carried out, for want of a valid token: authenticate, then the same again.
    Login,
    /// It was not carried out: the revision it asks for is compacted.
    Compacted,
    /// It was not carried out: the revision it asks for, which was there, is still to come. etcd was restored.
    Restored,
    /// It was not carried out, and never will be.
    Refused,
}

const UNKNOWN: u32 = 2;
const INVALID_ARGUMENT: u32 = 3;
const NOT_FOUND: u32 = 5;
const PERMISSION_DENIED: u32 = 7;
const RESOURCE_EXHAUSTED: u32 = 8;
const FAILED_PRECONDITION: u32 = 9;
const OUT_OF_RANGE: u32 = 11;
const UNAUTHENTICATED: u32 = 16;

/// Some etcd versions and calls report these with the code `UNKNOWN`.
const TOKEN_ERRORS: [&str; 4] =
    ["revision of auth store is old", "revision in header is old", "user name is empty", "invalid auth token"];

impl EtcdError {
    /// Whether a message exceeded a gRPC size limit. Up to etcd 3.4.16, the JSON gateway limits responses to 4 MiB.
    pub fn is_too_large(&self) -> bool {
        matches!(self, Self::Error { code: RESOURCE_EXHAUSTED, message } if message.contains("message larger than max"))
    }

    /// Whether the etcd user lacks a permission.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Error { code, message } if *code == PERMISSION_DENIED || message.contains("permission denied"))
    }

    /// What is known. Only codes that etcd gives before it proposes a request are taken for a refusal. `RESOURCE_EXHAUSTED`
    /// is none of them: the first write beyond the quota is applied *and* answered so.
    pub fn classify(&self) -> ErrorClass {
        let Self::Error { code, message } = self else { return ErrorClass::Again };
        let says = |words: &str| message.contains(words);
        match *code {
            UNAUTHENTICATED => ErrorClass::Login,
            // What a token is worth changed while the request was under way, or none came with it.
            UNKNOWN | INVALID_ARGUMENT if TOKEN_ERRORS.into_iter().any(says) => ErrorClass::Login,
            OUT_OF_RANGE if says("compacted") => ErrorClass::Compacted,
            OUT_OF_RANGE if says("future revision") => ErrorClass::Restored,
            INVALID_ARGUMENT | NOT_FOUND | PERMISSION_DENIED | FAILED_PRECONDITION | OUT_OF_RANGE => {
                ErrorClass::Refused
            }
            _ => ErrorClass::Again,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_etcd_refuses_beforehand_is_determinate() {
        let verdict = |code, message: &str| EtcdError::Error { code, message: message.to_owned() }.classify();
        assert_eq!(verdict(16, "etcdserver: invalid auth token"), ErrorClass::Login);
        assert_eq!(verdict(3, "etcdserver: revision of auth store is old"), ErrorClass::Login);
        assert_eq!(verdict(3, "etcdserver: user name is empty"), ErrorClass::Login);
        assert_eq!(verdict(2, "auth: revision in header is old"), ErrorClass::Login);
        assert_eq!(verdict(2, "auth: invalid auth token"), ErrorClass::Login);
        assert_eq!(verdict(3, "etcdserver: request is too large"), ErrorClass::Refused);
        assert_eq!(verdict(5, "etcdserver: requested lease not found"), ErrorClass::Refused);
        assert_eq!(verdict(7, "etcdserver: permission denied"), ErrorClass::Refused);
        assert_eq!(verdict(9, "etcdserver: not leader"), ErrorClass::Refused);
        assert_eq!(verdict(11, "etcdserver: mvcc: required revision has been compacted"), ErrorClass::Compacted);
        assert_eq!(verdict(11, "etcdserver: mvcc: required revision is a future revision"), ErrorClass::Restored);
        assert_eq!(
            verdict(8, "etcdserver: mvcc: database space exceeded"),
            ErrorClass::Again,
            "it may have been applied"
        );
        for code in [1, 2, 4, 6, 10, 12, 13, 14, 15, 17] {
            assert_eq!(verdict(code, ""), ErrorClass::Again, "{code}");
        }
        assert_eq!(EtcdError::Unanswered("connection reset".to_owned()).classify(), ErrorClass::Again);
    }
}
