//! Why a request failed, and whether a retry can help.

use magnetar_proto::pb::ServerError;
use ratified_protocol::Escaped;
use ratified_runtime::{Cause, SinkError, spi::CauseExt as _};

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

/// A broker reports any exception of a permission check as a denial, even if it could not read the permissions.
fn is_store_outage(code: ServerError, message: &str) -> bool {
    let outages = ["MetadataStoreException:", "KeeperErrorCode = ConnectionLoss", "KeeperErrorCode = Session expired"];
    code == ServerError::AuthorizationError && outages.iter().any(|text| message.contains(text))
}

impl Error {
    /// A broker's message can quote a schema or a record.
    pub(crate) fn broker(code: i32, message: &str) -> Self {
        let code = ServerError::try_from(code).unwrap_or(ServerError::UnknownError);
        let code = if is_store_outage(code, message) { ServerError::MetadataError } else { code };
        Self::Broker { code, message: Escaped(&format!("{message:.2000}")).to_string() }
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

    /// Whether this error can mean a wrong setting, or an outage of the broker's identity provider or metadata store.
    pub(crate) fn is_ambiguous(&self) -> bool {
        let has_check_failed = || self.to_string().contains("Exception occurred while trying to authorize");
        self.is(ServerError::AuthenticationError) || (self.is(ServerError::AuthorizationError) && has_check_failed())
    }

    /// Unlike the Java client, this retries `ConsumerBusy`, which a replaced copy of a job causes.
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

#[cfg(test)]
mod tests {
    use reqwest::{Method, StatusCode};

    use super::{ServerError as E, *};
    use crate::admin;

    #[derive(Debug, PartialEq)]
    enum Expected {
        Retry,
        /// Only if the same request has succeeded before.
        RetryAfterSuccess,
        Stop,
    }
    use Expected::{Retry, RetryAfterSuccess, Stop};

    fn broker(code: E, message: &str) -> Error {
        Error::broker(code.into(), message)
    }

    fn http(method: Method, status: u16, body: &str) -> Error {
        admin::failure(&method, "url", StatusCode::from_u16(status).unwrap(), body.as_bytes())
    }

    #[test]
    fn the_errors_of_each_server_are_retried_or_stop_the_job() {
        let store = "org.apache.pulsar.metadata.api.MetadataStoreException";
        let check = "Exception occurred while trying to authorize lookup";
        for (server, error, expected) in [
            ("broker", broker(E::ServiceNotReady, "Topic is temporarily unavailable"), Retry),
            ("broker", broker(E::TooManyRequests, ""), Retry),
            ("broker", broker(E::MetadataError, ""), Retry),
            ("broker", broker(E::PersistenceError, ""), Retry),
            ("broker", broker(E::ProducerBlockedQuotaExceededException, ""), Retry),
            ("broker", broker(E::ProducerBusy, "reached max producers limit"), Retry),
            ("broker", broker(E::ConsumerBusy, ""), Retry),
            ("broker", broker(E::TransactionCoordinatorNotFound, ""), Retry),
            ("a newer broker", Error::broker(999, ""), Retry),
            ("broker", broker(E::AuthorizationError, &format!("{store}: KeeperErrorCode = ConnectionLoss")), Retry),
            ("broker", broker(E::AuthorizationError, check), RetryAfterSuccess),
            ("broker with OIDC", broker(E::AuthenticationError, "Failed to authenticate"), RetryAfterSuccess),
            ("broker", broker(E::AuthorizationError, &format!("{store}$NotFoundException: /admin/policies")), Stop),
            ("broker", broker(E::AuthorizationError, "Client is not authorized to subscribe"), Stop),
            ("broker", broker(E::TopicNotFound, ""), Stop),
            ("broker", broker(E::TopicTerminatedError, ""), Stop),
            ("broker", broker(E::IncompatibleSchema, ""), Stop),
            ("broker", broker(E::NotAllowedError, ""), Stop),
            ("admin API", http(Method::GET, 412, ""), Retry),
            ("admin API", http(Method::GET, 500, ""), Retry),
            ("admin API", http(Method::POST, 409, r#"{"reason":"Concurrent modification"}"#), Retry),
            ("admin API", http(Method::DELETE, 412, r#"{"reason":"Can't find owner for topic t"}"#), Retry),
            ("admin API", http(Method::DELETE, 412, r#"{"reason":"Topic has active producers"}"#), Stop),
            ("admin API", http(Method::PUT, 409, r#"{"reason":"This topic already exists"}"#), Stop),
            ("admin API", http(Method::GET, 400, ""), Stop),
            ("admin API", http(Method::GET, 415, ""), Stop),
            ("proxy", http(Method::GET, 408, ""), Retry),
            ("proxy", http(Method::POST, 429, ""), Retry),
            ("proxy", http(Method::PUT, 503, ""), Retry),
        ] {
            let found = match (error.is_temporary(), error.is_ambiguous()) {
                (true, _) => Retry,
                (false, true) => RetryAfterSuccess,
                (false, false) => Stop,
            };
            assert_eq!(found, expected, "{server}: {error}");
        }
    }

    #[test]
    fn the_text_of_a_server_is_escaped_and_shortened() {
        let text = format!("\n\u{1b}{}", "x".repeat(100_000));
        for error in [broker(E::IncompatibleSchema, &text), http(Method::GET, 400, &text)] {
            let shown = error.to_string();
            assert!(shown.len() < 2500 && !shown.contains(['\n', '\u{1b}']), "{shown:.300}");
        }
    }
}
