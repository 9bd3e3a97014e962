//! Recognizes TLS misconfigurations in the errors of outgoing requests, so that a message can name the remedy.

use std::error::Error;

/// A TLS misconfiguration, as a client sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TlsFailure {
    /// The client does not accept the server's certificate.
    Untrusted,
    /// The server does not accept the client's certificate, or requires one.
    Rejected,
    /// Only one side uses TLS.
    WrongScheme,
}

impl TlsFailure {
    /// Classifies the text from [`error_chain`]. The HTTP client does not expose the underlying error types.
    pub(crate) fn classify(cause: &str) -> Option<Self> {
        let alert = cause.split_once("received fatal alert").map_or("", |(_, alert)| alert);
        if cause.contains("invalid peer certificate") {
            Some(Self::Untrusted)
        } else if ["Certificate", "UnknownCA", "DecryptError"].iter().any(|name| alert.contains(name)) {
            Some(Self::Rejected)
        } else if cause.contains("InvalidContentType") || cause.contains("invalid HTTP version") {
            Some(Self::WrongScheme)
        } else {
            None
        }
    }
}

/// Formats an error and its sources, separated by colons.
pub(crate) fn error_chain(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&error| error.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
