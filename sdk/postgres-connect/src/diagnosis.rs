//! The text of the driver's errors, and the remedies for failed connections.

use std::fmt::Write as _;

use tokio_postgres::{Error, error::SqlState};

const CREDENTIALS: &str = "check the user and the password in the URL, in PGPASSWORD or in the password file";
/// Permanent connection errors and their remedies. They are matched by text because the driver hides its error kinds, and
/// poolers report a failed login with the SQLSTATE of a temporary error.
const SETUP_ERRORS: [(&str, &str); 13] = [
    ("password missing", CREDENTIALS),
    ("authentication failed", CREDENTIALS),
    ("no such user", CREDENTIALS),
    ("user not found", CREDENTIALS),
    ("no such database", "check the database name in the URL"),
    ("unsupported startup parameter", "remove it from the URL and PGOPTIONS, and use ALTER ROLE ... SET"),
    ("SSL required", "set sslmode=verify-full"),
    ("server does not support TLS", "enable TLS on the server, or set sslmode=disable on a trusted network"),
    ("not valid for name", "connect by a name in the certificate, or use sslmode=verify-ca with sslrootcert"),
    (
        "invalid peer certificate",
        "set sslrootcert to the PEM file of the authority that signed the server's certificate",
    ),
    ("no hostname provided", "set host in the URL"),
    ("authentication error", "check channel_binding; supported methods are SCRAM, MD5, password and certificate"),
    ("invalid configuration", "correct the database URL"),
];

/// A connection error that recurs until the settings or the server's configuration change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetupError {
    remedy: &'static str,
}

impl SetupError {
    /// Recognizes one by its SQLSTATE if that is specific, because the server may translate its messages.
    pub fn of(error: &Error) -> Option<Self> {
        if error.code() == Some(&SqlState::INVALID_PASSWORD) {
            return Some(Self { remedy: CREDENTIALS });
        }
        Self::find(&describe(error))
    }

    /// Recognizes one in the text from [`describe`].
    pub fn find(text: &str) -> Option<Self> {
        SETUP_ERRORS.iter().find(|(symptom, _)| text.contains(symptom)).map(|(_, remedy)| Self { remedy })
    }

    /// What the user must change.
    pub fn remedy(self) -> &'static str {
        self.remedy
    }

    /// Whether the server rejected the user or the password.
    pub fn is_of_credentials(self) -> bool {
        self.remedy == CREDENTIALS
    }
}

/// The error with its causes, or with the server's SQLSTATE, detail and hint.
pub fn describe(error: &Error) -> String {
    let Some(db_error) = error.as_db_error() else { return with_causes(error) };
    let mut text = format!("{}: {} (SQLSTATE {})", db_error.severity(), db_error.message(), db_error.code().code());
    for (what, more) in [("detail", db_error.detail()), ("hint", db_error.hint()), ("where", db_error.where_())] {
        if let Some(more) = more {
            // Writing to a string cannot fail.
            let _ = write!(text, "; {what}: {more}");
        }
    }
    text
}

/// The text of an error, followed by those of its sources.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let _ = write!(text, ": {error}");
        source = error.source();
    }
    text
}
