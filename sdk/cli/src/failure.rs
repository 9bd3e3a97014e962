//! How a command ends when it does not end well.

use std::process::ExitCode;

use ratified_runtime::{ApiError, BackupError};

/// The exit codes, as `ratify --help` tells them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Whoever read the output has enough.
    Done = 0,
    Failed = 1,
    Usage = 2,
    Unanswered = 3,
    Refused = 4,
    NotFound = 5,
    Forbidden = 6,
    Found = 7,
    Declined = 8,
}

/// Why a command ends, and what is said of it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    exit: Exit,
    message: String,
}

impl Failure {
    /// Ends with this message on stderr; an empty one is not printed.
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    /// Ends without a word: the output has said it.
    pub(crate) fn silent(exit: Exit) -> Self {
        Self::new(exit, "")
    }

    pub(crate) const fn exit(&self) -> Exit {
        self.exit
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// Says it.
    pub(crate) fn end(&self) -> ExitCode {
        if !self.message.is_empty() {
            eprintln!("ratify: {}", self.message);
        }
        ExitCode::from(self.exit as u8)
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        let exit = match &error {
            ApiError::Refused(problem) => exit_of(problem.status).unwrap_or(Exit::Refused),
            ApiError::NotTheCoordinator { status, .. } => match exit_of(*status) {
                Some(Exit::Forbidden) => Exit::Forbidden,
                _ => Exit::Unanswered,
            },
            ApiError::Unanswered { .. } => Exit::Unanswered,
            ApiError::Setup(_) => Exit::Usage,
            _ => Exit::Failed,
        };
        let hint = match exit {
            Exit::Unanswered => {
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

const fn exit_of(status: u16) -> Option<Exit> {
    match status {
        401 | 403 => Some(Exit::Forbidden),
        404 | 410 => Some(Exit::NotFound),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ratified_runtime::{Code, Problem};

    use super::*;

    #[test]
    fn a_script_can_tell_refusals_apart() {
        let exit = |code| Failure::from(ApiError::Refused(Box::new(Problem::new(code, "x")))).exit;
        assert_eq!(exit(Code::TxnNotFound), Exit::NotFound);
        assert_eq!(exit(Code::OutcomeExpired), Exit::NotFound);
        assert_eq!(exit(Code::InvalidTxnState), Exit::Refused);
        assert_eq!(exit(Code::OutcomeAborted), Exit::Refused);
        let proxy = |status| ApiError::NotTheCoordinator { call: "stuck", status, begins: String::new() };
        assert_eq!(Failure::from(proxy(401)).exit, Exit::Forbidden);
        assert_eq!(Failure::from(proxy(404)).exit, Exit::Unanswered, "nothing follows from a stranger's 404");
    }
}
