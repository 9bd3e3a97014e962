//! Tells an outage of a broker's identity provider or metadata store from a wrong credential or name. Both give the
//! same errors, but only an outage can follow a success.

use std::{
    collections::HashMap,
    sync::Mutex,
    time::{Duration, Instant},
};

use crate::{
    error::{Error, Result},
    lock::lock,
};

/// An error that lasts longer is taken for a revoked credential.
const MAX_OUTAGE: Duration = Duration::from_secs(5 * 60);

/// The scopes of logins. Any other is a namespace. A proxy may accept a credential that its brokers reject.
pub(super) const LOGIN: &str = "login";
pub(super) const PROXIED_LOGIN: &str = "proxied login";

/// The scopes in which a request has succeeded, each with the start of its present outage.
#[derive(Default)]
pub(super) struct Access(Mutex<HashMap<String, Option<Instant>>>);

impl Access {
    /// Records a result, and makes an [ambiguous](Error::is_ambiguous) error temporary during an outage.
    pub(super) fn check<T>(&self, scope: &str, result: Result<T>, now: Instant) -> Result<T> {
        let mut scopes = lock(&self.0);
        match &result {
            Ok(_) => {
                scopes.insert(scope.to_owned(), None);
            }
            Err(error) if error.is_ambiguous() => {
                let since = scopes.get_mut(scope).map(|since| *since.get_or_insert(now));
                if since.is_some_and(|since| now.duration_since(since) < MAX_OUTAGE) {
                    return Err(Error::Unavailable(error.to_string()));
                }
            }
            Err(_) => {}
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use magnetar_proto::pb::ServerError;

    use super::*;

    #[test]
    fn a_rejection_is_retried_for_a_while_only_after_a_success() {
        let access = Access::default();
        let start = Instant::now();
        let is_retried = |scope: &str, after: Duration| {
            let rejected = Err(Error::broker(ServerError::AuthenticationError.into(), ""));
            access.check::<()>(scope, rejected, start + after).unwrap_err().is_temporary()
        };
        assert!(!is_retried(LOGIN, Duration::ZERO));
        access.check(LOGIN, Ok(()), start).unwrap();
        assert!(is_retried(LOGIN, MAX_OUTAGE) && !is_retried("t/n", MAX_OUTAGE));
        assert!(!is_retried(LOGIN, MAX_OUTAGE * 2));
        access.check(LOGIN, Ok(()), start).unwrap();
        assert!(is_retried(LOGIN, MAX_OUTAGE * 2));
    }
}
