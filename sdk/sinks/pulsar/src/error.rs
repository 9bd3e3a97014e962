//! Why a request failed, and whether a retry can help.

use magnetar_proto::pb::ServerError;
use ratified_runtime::{Cause, SinkError};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Unavailable(String),
    #[error("{message} ({}){}", code.as_str_name(), remedy(*code))]
    Broker { code: ServerError, message: String },
    #[error("{0}")]
    Permanent(String),
    /// Messages that the job has not read are gone.
    #[error("{0}")]
    Lost(String),
    /// A consumer has dropped entries that exceeded its buffer, and must be replaced.
    #[error("{0}")]
    Overflow(String),
}

const fn remedy(code: ServerError) -> &'static str {
    match code {
        ServerError::AuthenticationError => "; check the credential",
        ServerError::AuthorizationError => {
            "; grant the permissions that docs/connectors/pulsar.md lists. If the namespace \
             requires the role as a prefix of subscriptions, set Pulsar::subscription_prefix"
        }
        ServerError::IncompatibleSchema => {
            "; use a schema that is compatible with the topic's, and that its namespace allows the job to add"
        }
        _ => "",
    }
}

impl Error {
    pub(crate) fn broker(code: i32, message: &str) -> Self {
        Self::Broker {
            code: ServerError::try_from(code).unwrap_or(ServerError::UnknownError),
            message: message.to_owned(),
        }
    }

    /// The error that a response's optional fields describe, if any.
    pub(crate) fn check(code: Option<i32>, message: Option<&str>) -> Result<()> {
        code.map_or(Ok(()), |code| Err(Self::broker(code, message.unwrap_or_default())))
    }

    pub(crate) fn protocol(why: impl std::fmt::Display) -> Self {
        Self::Unavailable(format!("unexpected response from Pulsar: {why}"))
    }

    pub(crate) fn is(&self, wanted: ServerError) -> bool {
        matches!(self, Self::Broker { code, .. } if *code == wanted)
    }

    /// Prefixes the operation, such as "cannot read topic orders".
    pub(crate) fn during(mut self, doing: impl std::fmt::Display) -> Self {
        let (Self::Unavailable(text)
        | Self::Broker { message: text, .. }
        | Self::Permanent(text)
        | Self::Lost(text)
        | Self::Overflow(text)) = &mut self;
        *text = format!("{doing}: {text}");
        self
    }

    /// The Java client retries the same codes, except `ConsumerBusy`, which a replaced copy of a job causes.
    pub(crate) const fn is_temporary(&self) -> bool {
        use ServerError as E;

        match self {
            Self::Unavailable(_) | Self::Overflow(_) => true,
            Self::Broker { code, .. } => !matches!(
                code,
                E::AuthenticationError
                    | E::AuthorizationError
                    | E::IncompatibleSchema
                    | E::InvalidTopicName
                    | E::NotAllowedError
                    | E::SubscriptionNotFound
                    | E::TopicNotFound
                    | E::TopicTerminatedError
                    | E::UnsupportedVersionError
            ),
            Self::Permanent(_) | Self::Lost(_) => false,
        }
    }
}

impl From<Error> for SinkError {
    fn from(error: Error) -> Self {
        if error.is_temporary() { Self::indeterminate(error) } else { Self::unusable(error) }
    }
}

impl From<Error> for Cause {
    fn from(error: Error) -> Self {
        match error {
            Error::Lost(_) => Self::lost(error).after_commit(),
            _ if error.is_temporary() => Self::temporary(error),
            _ => Self::new(error),
        }
    }
}
