//! The error type of every command, and the mapping from API errors to exit codes.

use std::process::ExitCode;

use ratified_runtime::{ApiError, spi::BackupError};

/// The exit codes. Scripts rely on them, and `ratify --help` lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Ends a command early without an error, because the reader of stdout closed the pipe.
    Success = 0,
    /// An error without a code of its own, or `ratify status` found the coordinator not ready.
    Failed = 1,
    /// The arguments are invalid, or the command needs a terminal.
    Usage = 2,
    /// The coordinator did not respond, so a requested change may or may not have taken effect.
    NoResponse = 3,
    /// The current state does not allow the request.
    Rejected = 4,
    /// The client, transaction or participant does not exist, or the outcome has expired.
    NotFound = 5,
    /// Authentication failed, or the credential lacks a permission.
    Forbidden = 6,
    /// `ratify stuck --check` found stuck transactions.
    StuckFound = 7,
    /// The operator did not confirm at the prompt.
    Cancelled = 8,
}

/// Ends a command with an exit code and a message for stderr.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    /// Creates a failure without a message, for a command whose output already explains the exit code.
    pub(crate) fn silent(exit: Exit) -> Self {
        Self::new(exit, "")
    }

    pub(crate) fn report(&self) -> ExitCode {
        if !self.message.is_empty() {
            eprintln!("ratify: {}", self.message);
        }
        ExitCode::from(self.exit as u8)
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        let exit = match &error {
            // The coordinator itself rejected the request. `problem` is its error response.
            ApiError::Rejected(problem) => exit_for_http_status(problem.status).unwrap_or(Exit::Rejected),
            // Another server responded, such as a proxy. It can deny access, but its other statuses prove nothing
            // about the coordinator's state: its 404 does not mean that a transaction is unknown.
            ApiError::NotTheCoordinator { status, .. } => match exit_for_http_status(*status) {
                Some(Exit::Forbidden) => Exit::Forbidden,
                _ => Exit::NoResponse,
            },
            ApiError::Unavailable { .. } => Exit::NoResponse,
            // The URL or the TLS settings are invalid.
            ApiError::Setup(_) => Exit::Usage,
            _ => Exit::Failed,
        };
        let hint = match exit {
            Exit::NoResponse => {
                "\nCheck that ratifyd is running at --url (RATIFY_URL). With TLS, also check --ca, --cert and --key"
            }
            _ => "",
        };
        Self::new(exit, format!("{error}{hint}"))
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Api(error) => error.into(),
            error => Self::new(Exit::Failed, error.to_string()),
        }
    }
}

const fn exit_for_http_status(status: u16) -> Option<Exit> {
    match status {
        401 | 403 => Some(Exit::Forbidden),
        404 | 410 => Some(Exit::NotFound),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{Code, Problem};

    use super::*;

    #[test]
    fn exit_code_depends_on_the_kind_of_rejection() {
        let exit = |code| Failure::from(ApiError::Rejected(Box::new(Problem::new(code, "x")))).exit;
        assert_eq!(exit(Code::TxnNotFound), Exit::NotFound);
        assert_eq!(exit(Code::OutcomeExpired), Exit::NotFound);
        assert_eq!(exit(Code::InvalidTxnState), Exit::Rejected);
        assert_eq!(exit(Code::OutcomeAborted), Exit::Rejected);
        // An error from a proxy counts only if it denies access. `begins` is the start of the response's body.
        let proxy_error = |status| ApiError::NotTheCoordinator { call: "stuck", status, begins: String::new() };
        assert_eq!(Failure::from(proxy_error(401)).exit, Exit::Forbidden);
        assert_eq!(
            Failure::from(proxy_error(404)).exit,
            Exit::NoResponse,
            "a proxy's 404 is not the coordinator's response"
        );
    }
}
