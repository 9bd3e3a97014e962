//! Separates permanent store errors from temporary ones.

use std::{error::Error, io, iter};

use object_store::Error as StoreError;
use ratified_runtime::{Cause, ErrorScope, SinkError};

use crate::shown::excerpt;

const PERMISSIONS: &str =
    "check the credentials, and grant read, write, list, delete and abort permissions on the prefix";
const REGION: &str = "correct the region or the endpoint; AWS_REGION must be the bucket's own region";
const KMS: &str =
    "check that the object's KMS key is enabled, and grant kms:Decrypt on it, and kms:GenerateDataKey to write";
const ARCHIVED: &str = "it is archived, as in Glacier; restore it, or leave it out of the glob. Once it is set aside, \
    only a copy under another key is read";
const READ_PERMISSIONS: &str = "check the credentials, and grant s3:ListBucket and s3:GetObject, and kms:Decrypt for \
    objects with a KMS key. A requester-pays bucket needs AWS_REQUEST_PAYER=true, and a public one may need \
    AWS_SKIP_SIGNATURE=true. AWS_PROFILE is not read";
const BULK_DELETE: &str =
    "if the store has no DeleteObjects, set aws_disable_bulk_delete or with_disable_bulk_delete(true)";
const LOST_PARTS: &str =
    "the store has lost staged parts, unless the checksum settings have changed since they were staged";

/// Codes of temporary failures, which are retried even with status 401 or 403.
const TEMPORARY_CODES: [&str; 8] = [
    // A process that was paused after signing a request gets one of these once.
    "RequestTimeTooSkewed",
    "RequestExpired",
    "ExpiredRequest",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
    "KMS.ThrottlingException",
    "RequestLimitExceeded",
];

/// Statuses of temporary failures, which are retried with any code.
const TEMPORARY_STATUSES: [u16; 6] = [408, 429, 500, 502, 503, 504];

/// S3 error codes that no retry fixes, with their remedies. A client renews a role's token before it expires, so an
/// expired token is a fixed one.
const PERMANENT_CODES: [(&[&str], &str); 8] = [
    (&["NoSuchBucket", "InvalidBucketName"], "create the bucket or correct its name"),
    (
        &["InvalidAccessKeyId", "SignatureDoesNotMatch", "InvalidToken", "ExpiredToken", "TokenRefreshRequired"],
        "correct or renew the credentials",
    ),
    (&["InvalidObjectState", "BlobArchived"], ARCHIVED),
    (
        &[
            "KMS.NotFoundException",
            "KMS.DisabledException",
            "KMS.AccessDeniedException",
            "KMS.KMSInvalidStateException",
        ],
        KMS,
    ),
    (&["AccessDenied", "AllAccessDisabled", "AccountProblem"], PERMISSIONS),
    (&["AuthorizationHeaderMalformed", "PermanentRedirect", "IllegalLocationConstraintException"], REGION),
    (&["InvalidPart", "InvalidPartOrder", "EntityTooSmall"], LOST_PARTS),
    (
        &["InvalidArgument", "InvalidRequest", "EntityTooLarge", "MethodNotAllowed", "NotImplemented"],
        "check part_bytes and the client's encryption and checksum settings",
    ),
];

/// Permanent failures that come without an S3 error code.
const PERMANENT_TEXTS: [(&str, &str); 5] = [
    ("status code: 401", PERMISSIONS),
    ("status code: 403", PERMISSIONS),
    ("redirect without LOCATION", REGION),
    ("invalid peer certificate", "correct the endpoint, or add its CA to the client's root certificates"),
    ("URL scheme is not allowed", "use an https endpoint, or set AWS_ALLOW_HTTP=true or with_allow_http(true)"),
];

#[derive(Debug, thiserror::Error)]
#[error("{context}")]
struct Failed {
    context: String,
    source: StoreError,
}

fn chain(error: &StoreError) -> impl Iterator<Item = &(dyn Error + 'static)> {
    iter::successors(Some(error as &(dyn Error + 'static)), |error| (*error).source())
}

/// `object_store` exposes the status and body of most responses only as text.
fn full_text(error: &StoreError) -> String {
    chain(error).map(ToString::to_string).collect()
}

fn names_code(text: &str, code: &str) -> bool {
    text.contains(&format!("<Code>{code}</Code>")) || text.contains(&format!("(code: {code})"))
}

/// Whether the store no longer has an upload. The GCS client returns `NoSuchUpload` as a generic error, and Azure
/// responds with `InvalidBlockList` once uncommitted blocks have expired.
pub(super) fn is_upload_gone(error: &StoreError) -> bool {
    let text = full_text(error);
    matches!(error, StoreError::NotFound { .. })
        || ["NoSuchUpload", "InvalidBlockList"].iter().any(|code| names_code(&text, code))
}

/// The remedy for a permanent error; `None` if a retry may succeed.
pub(super) fn remedy(error: &StoreError) -> Option<&'static str> {
    let text = full_text(error);
    let has_code = |code: &&str| names_code(&text, code);
    let has_status = |status: &u16| text.contains(&format!("status code: {status}"));
    if TEMPORARY_CODES.iter().any(has_code) || TEMPORARY_STATUSES.iter().any(has_status) {
        return None;
    }
    if text.contains("?delete") && ["NotImplemented", "MethodNotAllowed", "InvalidArgument"].iter().any(has_code) {
        return Some(BULK_DELETE);
    }
    if has_code(&"AccessDenied") && text.contains("kms:") {
        return Some(KMS);
    }
    let by_code = PERMANENT_CODES.iter().find(|(codes, _)| codes.iter().any(has_code)).map(|(_, remedy)| *remedy);
    let by_text = PERMANENT_TEXTS.iter().find(|(part, _)| text.contains(part)).map(|(_, remedy)| *remedy);
    by_code.or(by_text).or_else(|| match error {
        StoreError::PermissionDenied { .. } | StoreError::Unauthenticated { .. } => Some(PERMISSIONS),
        StoreError::NotImplemented { .. } | StoreError::NotSupported { .. } => Some("use an S3-compatible store"),
        StoreError::InvalidPath { .. } => Some("rename or remove that key"),
        StoreError::Generic { store: "LocalFileSystem", .. } => {
            let kind = chain(error).find_map(|error| error.downcast_ref::<io::Error>())?.kind();
            matches!(kind, io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
                .then_some("make the directory writable")
        }
        _ => None,
    })
}

/// Unless an error is known to be permanent, it is retried and the operation may have happened.
pub fn failed(action: &'static str, path: &impl ToString) -> impl FnOnce(StoreError) -> SinkError {
    let path = Some(path.to_string()).filter(|path| !path.is_empty()).unwrap_or_else(|| "the bucket".to_owned());
    move |source| {
        let context = format!("cannot {action} {}", excerpt(path));
        let Some(remedy) = remedy(&source) else { return SinkError::indeterminate(Failed { context, source }) };
        let error = Failed { context: format!("{context} ({remedy})"), source };
        let error = if remedy == LOST_PARTS { SinkError::lost(error) } else { SinkError::rejected(error) };
        error.with_scope(ErrorScope::Sink)
    }
}

/// The error of a source, which needs fewer permissions than a sink.
pub(super) fn read_error(action: &'static str) -> impl FnOnce(StoreError) -> Cause {
    move |error| match remedy(&error) {
        Some(PERMISSIONS) => denied(format!("cannot {action}; {READ_PERMISSIONS}: {error}")),
        Some(KMS) => denied(format!("cannot {action}; {KMS}: {error}")),
        Some(ARCHIVED) => Cause::invalid_record(format!("cannot {action}; {ARCHIVED}: {error}")),
        Some(remedy) => Cause::new(format!("cannot {action}; {remedy}: {error}")),
        None if error.to_string().contains("status code: 404") => {
            Cause::new(format!("cannot {action}; check the bucket's name: {error}"))
        }
        None => Cause::temporary(format!("cannot {action}: {error}")),
    }
}

fn denied(why: String) -> Cause {
    Cause::new(io::Error::new(io::ErrorKind::PermissionDenied, why))
}

#[cfg(test)]
mod tests {
    use ratified_runtime::spi::Certainty;

    use super::*;

    const CREDENTIALS: &str = "correct or renew the credentials";

    /// The provider, the status, the error code and the remedy. `None` is retried.
    const CASES: &[(&str, u16, &str, Option<&str>)] = &[
        ("S3", 503, "SlowDown", None),
        ("S3", 500, "InternalError", None),
        ("S3", 400, "RequestTimeout", None),
        ("S3", 400, "IncompleteBody", None),
        ("S3", 400, "BadDigest", None),
        ("S3", 409, "OperationAborted", None),
        ("S3", 409, "ConditionalRequestConflict", None),
        ("S3", 403, "RequestTimeTooSkewed", None),
        ("S3", 400, "KMS.ThrottlingException", None),
        ("S3", 400, "ThrottlingException", None),
        ("S3", 400, "KMS.DisabledException", Some(KMS)),
        ("S3", 400, "ExpiredToken", Some(CREDENTIALS)),
        ("S3", 400, "TokenRefreshRequired", Some(CREDENTIALS)),
        ("S3", 403, "SignatureDoesNotMatch", Some(CREDENTIALS)),
        ("S3", 403, "AccessDenied", Some(PERMISSIONS)),
        ("S3", 403, "InvalidObjectState", Some(ARCHIVED)),
        ("S3", 400, "AuthorizationHeaderMalformed", Some(REGION)),
        ("S3", 400, "InvalidPart", Some(LOST_PARTS)),
        ("STS", 400, "Throttling", None),
        ("STS", 400, "IDPCommunicationError", None),
        ("STS", 403, "AccessDenied", Some(PERMISSIONS)),
        ("R2", 429, "TooManyRequests", None),
        ("R2", 400, "ExpiredRequest", None),
        ("R2", 401, "Unauthorized", Some(PERMISSIONS)),
        ("MinIO", 503, "XMinioServerNotInitialized", None),
        ("MinIO", 503, "RequestTimeout", None),
        ("MinIO", 507, "XMinioStorageFull", None),
        ("MinIO", 403, "InvalidTokenId", Some(PERMISSIONS)),
        ("GCS", 429, "SlowDown", None),
        ("GCS", 408, "", None),
        ("Azure", 503, "ServerBusy", None),
        ("Azure", 500, "OperationTimedOut", None),
        ("Azure", 403, "AuthenticationFailed", Some(PERMISSIONS)),
        ("Azure", 409, "BlobArchived", Some(ARCHIVED)),
        ("a gateway", 403, "SlowDown", None),
        ("a gateway", 503, "AccessDenied", None),
        ("a gateway", 429, "InvalidRequest", None),
        ("a gateway", 403, "UnheardOf", Some(PERMISSIONS)),
    ];

    /// The error that the client makes of a response.
    fn response(status: u16, code: &str, message: &str) -> StoreError {
        let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
        let source = format!("Server returned non-2xx status code: {status}: {body}").into();
        let path = "key".to_owned();
        match status {
            401 => StoreError::Unauthenticated { path, source },
            403 => StoreError::PermissionDenied { path, source },
            409 => StoreError::AlreadyExists { path, source },
            _ => StoreError::Generic { store: "S3", source },
        }
    }

    #[test]
    fn passing_trouble_is_retried_and_other_errors_have_a_remedy() {
        for &(provider, status, code, expected) in CASES {
            let error = || response(status, code, "");
            assert_eq!(remedy(&error()), expected, "{provider} {status} {code}");
            let of_sink = failed("write", &"key")(error());
            let may_have_happened = matches!(of_sink, SinkError::Retry { certainty: Certainty::Indeterminate, .. });
            assert_eq!(may_have_happened, expected.is_none(), "{of_sink}");
            assert_eq!(read_error("read")(error()).is_temporary(), expected.is_none(), "{provider} {code}");
        }
    }

    #[test]
    fn the_remedy_fits_the_request() {
        let source = "POST http://store/bucket?delete: status code: 400: <Error><Code>NotImplemented</Code></Error>";
        assert_eq!(remedy(&StoreError::Generic { store: "S3", source: source.into() }), Some(BULK_DELETE));
        for (message, remedy) in [("not authorized to perform: kms:Decrypt", KMS), ("", "AWS_REQUEST_PAYER=true")] {
            let error = read_error("read")(response(403, "AccessDenied", message));
            assert!(error.to_string().contains(remedy), "{error}");
        }
    }
}
