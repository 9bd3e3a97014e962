//! Waits for a new client's first response from the cluster, and detects a rejected login.
//!
//! librdkafka retries a rejected login forever, and the call that waits for a response sees only a timeout. The reason
//! reaches only the client's error callback. This module records it there, so that a wrong password is reported as an
//! authentication error after 15 seconds.

use std::time::{Duration, Instant};

use rdkafka::error::{KafkaError as DriverError, KafkaResult, RDKafkaErrorCode as Code};
use thiserror::Error;

use crate::{
    connection::Brokers,
    failure::{code_of, error_text},
    mutex::Mutex,
};

/// The timeout of the first attempt. It doubles with each attempt, so that slow brokers can respond.
const FIRST_ATTEMPT: Duration = Duration::from_secs(1);

/// A rejection is final if it outlasts the attempt of this length. A broker that is starting rejects valid logins too.
const LAST_REJECTED_ATTEMPT: Duration = Duration::from_secs(8);

/// librdkafka reports a lasting rejection again every 30 seconds. An older one is not the cause of a timeout.
const REJECTION_LIFETIME: Duration = Duration::from_secs(60);

/// Failed logins that say nothing about the credentials: MSK's limit on new connections, and a connection that the
/// client has closed.
const NO_REJECTIONS: [&str; 2] = ["Too many connects", "Broker handle destroyed"];

/// When and why the brokers last rejected a client's login, if they did.
#[derive(Debug, Default)]
pub(crate) struct LoginRejection(Mutex<Option<(Instant, String)>>);

impl LoginRejection {
    fn reason_at(&self, now: Instant) -> Option<String> {
        let (at, reason) = self.0.lock().clone()?;
        (now.duration_since(at) < REJECTION_LIFETIME).then_some(reason)
    }

    pub(crate) fn record(&self, error: &DriverError, reason: &str) {
        let has_failed = code_of(error) == Some(Code::Authentication) || reason.contains("certificate verify failed");
        if has_failed && !NO_REJECTIONS.iter().any(|text| reason.contains(text)) {
            *self.0.lock() = Some((Instant::now(), reason.to_owned()));
        }
    }
}

#[derive(Debug, Error)]
pub(crate) enum ConnectError {
    /// The brokers rejected the login. Retrying cannot help until the credentials are fixed.
    #[error("Kafka authentication failed: {0}. Check the sasl.* and ssl.* properties, or the OAuth token")]
    Refused(String),
    /// No broker responded within the timeout. A retry may succeed.
    #[error("no Kafka broker responded: {}; check the addresses {servers} and security.protocol", error_text(.error))]
    Failed { servers: String, error: DriverError },
    /// The OAuth token callback failed. The identity provider may recover.
    #[error("cannot log in to Kafka: the OAuth token callback failed: {0}")]
    NoToken(String),
}

/// Repeats `request` with growing timeouts until it succeeds, the login is rejected or the call times out. Blocks.
pub(crate) fn first_response<T>(
    brokers: &Brokers,
    rejection: &LoginRejection,
    request: impl Fn(Duration) -> KafkaResult<T>,
) -> Result<T, ConnectError> {
    let began = Instant::now();
    let mut attempt = FIRST_ATTEMPT;
    loop {
        let remaining = brokers.call_timeout().saturating_sub(began.elapsed());
        let error = match request(attempt.min(remaining)) {
            Ok(response) => {
                // An earlier rejection is obsolete, and would be mistaken for the cause of a later timeout.
                *rejection.0.lock() = None;
                return Ok(response);
            }
            Err(error) => error,
        };
        if let Some(reason) = rejection.reason_at(began) {
            if attempt >= LAST_REJECTED_ATTEMPT || remaining <= attempt {
                return Err(ConnectError::Refused(reason));
            }
            tracing::warn!(reason, "Kafka refused the login; retrying");
        }
        if let Some(reason) = brokers.token_failure() {
            return Err(ConnectError::NoToken(reason));
        }
        if remaining <= attempt {
            return Err(ConnectError::Failed { servers: brokers.sorted_servers(), error });
        }
        attempt = attempt.saturating_mul(2);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    const NO_RESPONSE: DriverError = DriverError::MetadataFetch(Code::BrokerTransportFailure);

    fn brokers(timeout_s: u64) -> Brokers {
        Brokers::new("127.0.0.1:1").unwrap().timeout(Duration::from_secs(timeout_s)).unwrap()
    }

    #[test]
    fn a_login_that_stays_rejected_is_an_error() {
        let rejection = LoginRejection::default();
        let attempts = RefCell::new(Vec::new());
        let response = first_response::<()>(&brokers(3600), &rejection, |timeout| {
            attempts.borrow_mut().push(timeout.as_secs());
            if attempts.borrow().len() == 2 {
                rejection.record(&DriverError::Global(Code::BrokerTransportFailure), "disconnected");
                rejection.record(&DriverError::Global(Code::Authentication), "Invalid username or password");
            }
            Err(NO_RESPONSE)
        });
        let expected = "Kafka authentication failed: Invalid username or password. Check the sasl.* and ssl.* \
                        properties, or the OAuth token";
        assert_eq!(response.unwrap_err().to_string(), expected);
        assert_eq!(*attempts.borrow(), [1, 2, 4, 8]);
    }

    #[test]
    fn a_response_clears_an_earlier_rejection() {
        let rejection = LoginRejection::default();
        rejection.record(&DriverError::Global(Code::Authentication), "not yet");
        let third_attempt = |timeout: Duration| if timeout.as_secs() < 4 { Err(NO_RESPONSE) } else { Ok(7) };
        assert_eq!(first_response(&brokers(60), &rejection, third_attempt).unwrap(), 7);
        let timed_out = first_response::<()>(&brokers(1), &rejection, |_| Err(NO_RESPONSE));
        assert!(timed_out.unwrap_err().to_string().starts_with("no Kafka broker responded: "));
    }

    #[test]
    fn no_response_is_reported_when_the_timeout_expires() {
        let attempts = RefCell::new(0);
        let response = first_response::<()>(&brokers(6), &LoginRejection::default(), |_| {
            *attempts.borrow_mut() += 1;
            Err(NO_RESPONSE)
        });
        assert!(matches!(response, Err(ConnectError::Failed { .. })));
        // The attempts have timeouts of 1 s, 2 s, 4 s, and 8 s limited to the remaining time.
        assert_eq!(*attempts.borrow(), 4);
    }

    #[test]
    fn a_throttled_login_or_an_old_rejection_does_not_blame_the_credentials() {
        let rejection = LoginRejection::default();
        let record = |reason| rejection.record(&DriverError::Global(Code::Authentication), reason);
        record("SASL authentication error: [7d0ab893]: Too many connects (after 9ms in state AUTH_REQ)");
        let throttled = first_response::<()>(&brokers(20), &rejection, |_| Err(NO_RESPONSE));
        assert!(matches!(throttled, Err(ConnectError::Failed { .. })), "{throttled:?}");
        let before = Instant::now();
        record("Access denied");
        assert_eq!(rejection.reason_at(before).as_deref(), Some("Access denied"));
        assert_eq!(rejection.reason_at(Instant::now() + REJECTION_LIFETIME), None);
    }
}
