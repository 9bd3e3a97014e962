//! Authenticates callers, and looks up their permissions. `ratified-protocol` decides what those permissions allow.
//!
//! 1. `ratifyd token` creates a token and prints its hash (`issue_token.rs`).
//! 2. An operator lists the hash, or a certificate's name, with its permissions in `token_file` (`token_file.rs`).
//! 3. For each request, [`Authenticator`] maps the bearer token or the client certificate to a [`Caller`].
//! 4. The request counts against that caller's rate limit (`rate_limit.rs`).
//!
//! Without `token_file`, every caller has all permissions.

mod issue_token;
mod rate_limit;
mod token_file;

use std::{
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock},
    time::Instant,
};

pub use issue_token::issue_token;
use rate_limit::RateLimit;
use ratified_protocol::{CallerName, Grants, Permissions, WallTime, WhoAmIResponse, check_token};
use token_file::TokenFile;

use crate::{
    config::{Config, ConfigError},
    secure_file::{Reloaded, SETTLE_TIME},
    tls::{CertificateNames, ServerTls},
};

/// An authenticated caller: one entry of `token_file`, or the unrestricted caller.
#[derive(Debug)]
pub(crate) struct Caller {
    /// `None` for the unrestricted caller.
    name: Option<CallerName>,
    /// The time from which the credential is rejected.
    expires: Option<WallTime>,
    permissions: Permissions,
    rate_limit: Option<RateLimit>,
}

impl Caller {
    /// Returns the caller with all permissions, which is used when no credential is required.
    fn unrestricted() -> Self {
        Self { name: None, expires: None, permissions: Grants::all().into(), rate_limit: None }
    }

    /// Counts a request against the rate limit. Returns `false` if the caller is over the limit.
    pub(crate) fn try_admit_request(&self) -> bool {
        self.rate_limit.as_ref().is_none_or(|limit| limit.try_acquire(Instant::now()))
    }

    /// Reads the clock only if the credential has an expiry time.
    fn has_expired(&self, now: impl Fn() -> WallTime) -> bool {
        self.expires.is_some_and(|expires| expires <= now())
    }

    /// Returns the caller's name in `token_file`.
    pub(crate) const fn name(&self) -> Option<&CallerName> {
        self.name.as_ref()
    }

    pub(crate) const fn permissions(&self) -> &Permissions {
        &self.permissions
    }

    pub(crate) fn who_am_i(&self) -> WhoAmIResponse {
        WhoAmIResponse::new(self.name.clone(), self.expires, self.permissions.granted().clone())
    }
}

/// The reason authentication failed. The messages concern only the credential that the caller sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthError {
    /// The request has no token and no client certificate.
    MissingCredential,
    /// The credential is malformed, unknown or expired. The text is the message for the caller.
    InvalidCredential(&'static str),
}

/// Validates the token and server TLS files, for example before a restart.
///
/// # Errors
/// A file is unreadable or invalid.
pub fn check_files(config: &Config) -> Result<(), ConfigError> {
    ServerTls::load(config)?;
    Authenticator::load(config).map(drop)
}

/// Maps credentials to callers, according to the last valid version of `token_file`.
#[derive(Debug)]
pub(crate) struct Authenticator {
    /// `None` if authentication is disabled.
    token_file: Option<ReloadableTokenFile>,
    unrestricted_caller: Arc<Caller>,
}

#[derive(Debug)]
struct ReloadableTokenFile {
    path: PathBuf,
    current: RwLock<Arc<TokenFile>>,
}

impl ReloadableTokenFile {
    fn current(&self) -> Arc<TokenFile> {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Authenticator {
    /// Loads `token_file`, if one is configured. An error names the line and the field.
    pub(crate) fn load(config: &Config) -> Result<Self, ConfigError> {
        let token_file = match &config.token_file {
            Some(path) => TokenFile::load(path, None)
                .map_err(|problem| ConfigError::unusable_value("token_file", problem))?
                .map(|loaded| ReloadableTokenFile { path: path.clone(), current: RwLock::new(Arc::new(loaded)) }),
            None => None,
        };
        Ok(Self { token_file, unrestricted_caller: Arc::new(Caller::unrestricted()) })
    }

    pub(crate) const fn is_enforced(&self) -> bool {
        self.token_file.is_some()
    }

    /// Returns the caller for a route that needs no credential.
    pub(crate) fn unrestricted_caller(&self) -> Arc<Caller> {
        self.unrestricted_caller.clone()
    }

    /// Rereads `token_file`, and applies it if it has changed, in which case it blocks for [`SETTLE_TIME`]. After an
    /// error, the previous version stays in effect.
    pub(crate) fn reload(&self) -> Result<Reloaded, String> {
        let Some(token_file) = &self.token_file else { return Ok(Reloaded::Unchanged) };
        let load_if_differs_from = |previous: &TokenFile| TokenFile::load(&token_file.path, Some(previous));
        let current = token_file.current();
        let first_read = load_if_differs_from(&current);
        if matches!(first_read, Ok(None)) {
            return Ok(Reloaded::Unchanged);
        }
        // The file may be half written, and half a file can be valid. So wait, and read it again.
        std::thread::sleep(SETTLE_TIME);
        let settled = match first_read {
            Ok(Some(candidate)) => {
                // If the file is still changing, leave it to the next reload.
                let is_stable = load_if_differs_from(&candidate)?.is_none();
                is_stable.then_some(candidate)
            }
            // The first read failed, perhaps only because the file was being written.
            _ => load_if_differs_from(&current)?,
        };
        let Some(updated) = settled else { return Ok(Reloaded::Unchanged) };
        let callers = updated.caller_count();
        *token_file.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(updated);
        tracing::info!(file = %token_file.path.display(), callers, "reloaded token_file");
        Ok(Reloaded::Changed)
    }

    /// Identifies a caller by the value of its `Authorization` header.
    pub(crate) fn authenticate_token(
        &self,
        authorization: Option<&[u8]>,
        now: impl Fn() -> WallTime,
    ) -> Result<Arc<Caller>, AuthError> {
        let Some(token_file) = &self.token_file else { return Ok(self.unrestricted_caller.clone()) };
        let token = bearer_token(authorization.ok_or(AuthError::MissingCredential)?)?;
        let Some(caller) = token_file.current().caller_by_token(token) else {
            return Err(AuthError::InvalidCredential(unknown_token_message(token)));
        };
        if caller.has_expired(now) {
            Err(AuthError::InvalidCredential("the token has expired; request a new one from the operator"))
        } else {
            Ok(caller)
        }
    }

    /// Identifies a caller that sent no token by the names in its client certificate.
    pub(crate) fn authenticate_certificate(
        &self,
        names: &CertificateNames,
        now: impl Fn() -> WallTime,
    ) -> Result<Arc<Caller>, AuthError> {
        const UNKNOWN: &str =
            "no URI or DNS name of the client certificate is in token_file; add a [[certificate]] entry";
        let Some(token_file) = &self.token_file else { return Ok(self.unrestricted_caller.clone()) };
        let caller = token_file.current().caller_by_certificate(names).ok_or(AuthError::InvalidCredential(UNKNOWN))?;
        if caller.has_expired(now) {
            Err(AuthError::InvalidCredential(
                "the certificate's entry in token_file has expired; update its expires field",
            ))
        } else {
            Ok(caller)
        }
    }
}

/// Strips the `Bearer` scheme, in any letter case, from an `Authorization` value.
fn bearer_token(authorization: &[u8]) -> Result<&[u8], AuthError> {
    let scheme_and_token = authorization.split_at_checked("Bearer ".len());
    let token = scheme_and_token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer ")).map(|(_, token)| token);
    token.ok_or(AuthError::InvalidCredential("Authorization: must be `Bearer` and a token"))
}

/// Chooses the message for a token that is not in the file. A malformed token was probably copied incompletely.
fn unknown_token_message(token: &[u8]) -> &'static str {
    let is_well_formed = std::str::from_utf8(token).is_ok_and(|token| check_token(token).is_ok());
    if is_well_formed {
        "unknown token; check that its hash is in this coordinator's token_file"
    } else {
        "malformed token; check that it was copied completely"
    }
}

#[cfg(test)]
mod tests;
