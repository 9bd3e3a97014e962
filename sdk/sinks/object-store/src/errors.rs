//! Separates permanent store errors from temporary ones.

use std::{error::Error, io, iter};

use object_store::Error as StoreError;
use ratified_runtime::{Cause, ErrorScope, SinkError};

const PERMISSIONS: &str =
    "check the credentials, and grant read, write, list, delete and abort permissions on the prefix";
const REGION: &str = "correct the region or the endpoint; AWS_REGION must be the bucket's own region";
const KMS: &str =
    "check that the object's KMS key is enabled, and grant kms:Decrypt on it, and kms:GenerateDataKey to write";
const ARCHIVED: &str = "it is archived, as in Glacier; restore it, or leave it out of the glob. Once it is set aside, only a copy under another key is read";
const READ_PERMISSIONS: &str = "check the credentials, and grant s3:ListBucket and s3:GetObject, and kms:Decrypt for objects with a \
    KMS key. A requester-pays bucket needs AWS_REQUEST_PAYER=true, and a public one may need AWS_SKIP_SIGNATURE=true. AWS_PROFILE \
    is not read";
const BULK_DELETE: &str =
    "if the store has no DeleteObjects, set aws_disable_bulk_delete or with_disable_bulk_delete(true)";
const LOST_PARTS: &str =
    "the store has lost staged parts, unless the checksum settings have changed since they were staged";

/// S3 error codes that no retry fixes, with their remedies.
const PERMANENT_CODES: [(&[&str], &str); 8] = [
    (&["NoSuchBucket", "InvalidBucketName"], "create the bucket or correct its name"),
    (
        &["InvalidAccessKeyId", "SignatureDoesNotMatch", "InvalidToken", "ExpiredToken"],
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

/// Whether the store no longer has an upload. The GCS client returns `NoSuchUpload` as a generic error, and Azure responds
/// with `InvalidBlockList` once uncommitted blocks have expired.
pub(super) fn is_upload_gone(error: &StoreError) -> bool {
    let text = full_text(error);
    matches!(error, StoreError::NotFound { .. })
        || ["NoSuchUpload", "InvalidBlockList"].iter().any(|code| names_code(&text, code))
}

/// The remedy for a permanent error; `None` if a retry may succeed.
pub(super) fn remedy(error: &StoreError) -> Option<&'static str> {
    let text = full_text(error);
    let has_code = |code: &&str| names_code(&text, code);
    // A process that was paused after signing a request gets this 403 once.
    if has_code(&"RequestTimeTooSkewed") {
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
    move |source| match remedy(&source) {
        Some(remedy) => {
            let error = Failed { context: format!("cannot {action} {path} ({remedy})"), source };
            let error = if remedy == LOST_PARTS { SinkError::lost(error) } else { SinkError::rejected(error) };
            error.with_scope(ErrorScope::Sink)
        }
        None => SinkError::indeterminate(Failed { context: format!("cannot {action} {path}"), source }),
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
    use super::*;

    #[test]
    fn a_store_without_bulk_delete_gets_the_name_of_the_option() {
        let source = "POST http://store/bucket?delete: status code: 400: <Error><Code>NotImplemented</Code></Error>";
        assert_eq!(remedy(&StoreError::Generic { store: "S3", source: source.into() }), Some(BULK_DELETE));
    }

    #[test]
    fn a_source_names_the_true_cause() {
        for (code, message, remedy) in [
            ("InvalidObjectState", "", "it is archived"),
            ("AccessDenied", "not authorized to perform: kms:Decrypt", "KMS key is enabled, and grant kms:Decrypt"),
            ("AccessDenied", "", "AWS_REQUEST_PAYER=true"),
            ("AuthorizationHeaderMalformed", "", "AWS_REGION"),
        ] {
            let source = format!("status code: 403: <Code>{code}</Code><Message>{message}</Message>").into();
            let error = read_error("read")(StoreError::Generic { store: "S3", source });
            assert!(error.to_string().contains(remedy) && !error.is_temporary(), "{error}");
        }
    }

    #[test]
    fn throttling_and_timeouts_are_retried_and_other_client_errors_are_not() {
        for (status, code, is_permanent) in [
            (503, "SlowDown", false),
            (500, "InternalError", false),
            (400, "RequestTimeout", false),
            (403, "RequestTimeTooSkewed", false),
            (400, "ExpiredToken", true),
            (403, "UnheardOf", true),
        ] {
            let source = format!("status code: {status}: <Error><Code>{code}</Code></Error>").into();
            assert_eq!(remedy(&StoreError::Generic { store: "S3", source }).is_some(), is_permanent, "{code}");
        }
    }
}
