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
use ratified_protocol::{CallerName, Grants, Permissions, WallTime, WhoAmIAnswer, check_token};
use token_file::TokenFile;

use crate::{
    config::{Config, ConfigError},
    secure_file::{Reloaded, SETTLE_TIME},
    tls::{CertificateNames, ServerTls},
};

/// Somebody who calls.
#[derive(Debug)]
pub(crate) struct Caller {
    /// `None`: no rights are kept, and everybody may do everything.
    name: Option<CallerName>,
    /// From when on its credential counts no more.
    expires: Option<WallTime>,
    permissions: Permissions,
    rate_limit: Option<RateLimit>,
}

impl Caller {
    fn unrestricted() -> Self {
        Self { name: None, expires: None, permissions: Grants::all().into(), rate_limit: None }
    }

    /// Whether it may send another request now.
    pub(crate) fn try_admit_request(&self) -> bool {
        self.rate_limit.as_ref().is_none_or(|quota| quota.try_acquire(Instant::now()))
    }

    fn has_expired(&self, now: impl Fn() -> WallTime) -> bool {
        self.expires.is_some_and(|expires| expires <= now())
    }

    /// Its name in the table of rights.
    pub(crate) const fn name(&self) -> Option<&CallerName> {
        self.name.as_ref()
    }

    /// What it may do.
    pub(crate) const fn permissions(&self) -> &Permissions {
        &self.permissions
    }

    /// What it is told about itself.
    pub(crate) fn who_am_i(&self) -> WhoAmIAnswer {
        WhoAmIAnswer::new(self.name.clone(), self.expires, self.permissions.granted().clone())
    }
}

/// Why a caller is not known. What is said tells nobody more than it sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthError {
    /// It did not say who it is.
    MissingCredential,
    /// What it said is no credential, or none that counts.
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

/// Who may do what, as far as that is kept: what the file says, and always what is in force.
#[derive(Debug)]
pub(crate) struct Authenticator {
    kept: Option<Kept>,
    unrestricted_caller: Arc<Caller>,
}

#[derive(Debug)]
struct Kept {
    file: PathBuf,
    table: RwLock<Arc<TokenFile>>,
}

impl Kept {
    fn table(&self) -> Arc<TokenFile> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Authenticator {
    /// What `token_file` says; without one everybody may do everything.
    ///
    /// # Errors
    /// What is wrong with the file, with the line and the field; the operator must mend it.
    pub(crate) fn load(config: &Config) -> Result<Self, ConfigError> {
        let kept = |file: &PathBuf| {
            let table =
                TokenFile::load(file, None).map_err(|problem| ConfigError::unusable_value("token_file", problem))?;
            Ok(table.map(|table| Kept { file: file.clone(), table: RwLock::new(Arc::new(table)) }))
        };
        let kept = config.token_file.as_ref().map(kept).transpose()?.flatten();
        Ok(Self { kept, unrestricted_caller: Arc::new(Caller::unrestricted()) })
    }

    /// Whether callers must authenticate.
    pub(crate) const fn is_enforced(&self) -> bool {
        self.kept.is_some()
    }

    /// The caller of a call that needs no credential.
    pub(crate) fn unrestricted_caller(&self) -> Arc<Caller> {
        self.unrestricted_caller.clone()
    }

    /// Looks whether the file says something new, and puts that in force.
    ///
    /// # Errors
    /// What is wrong with the file; what was in force still is.
    pub(crate) fn reload(&self) -> Result<Reloaded, String> {
        let Some(kept) = &self.kept else { return Ok(Reloaded::Unchanged) };
        let look = |known: &TokenFile| TokenFile::load(&kept.file, Some(known));
        let in_force = kept.table();
        let first = look(&in_force);
        if matches!(first, Ok(None)) {
            return Ok(Reloaded::Unchanged);
        }
        std::thread::sleep(SETTLE_TIME);
        let Some(table) = (match first {
            // Still as it was a moment ago: it is written. Else the next look takes it.
            Ok(Some(table)) => look(&table)?.is_none().then_some(table),
            _ => look(&in_force)?,
        }) else {
            return Ok(Reloaded::Unchanged);
        };
        let callers = table.caller_count();
        *kept.table.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(table);
        tracing::info!(file = %kept.file.display(), callers, "reloaded token_file");
        Ok(Reloaded::Changed)
    }

    /// Who calls with this `Authorization`.
    ///
    /// # Errors
    /// It is not known, and must not be told anything.
    pub(crate) fn authenticate_token(
        &self,
        authorization: Option<&[u8]>,
        now: impl Fn() -> WallTime,
    ) -> Result<Arc<Caller>, AuthError> {
        let Some(kept) = &self.kept else { return Ok(self.unrestricted_caller.clone()) };
        let token = bearer(authorization.ok_or(AuthError::MissingCredential)?)?;
        let Some(caller) = kept.table().caller_by_token(token) else {
            return Err(AuthError::InvalidCredential(unknown(token)));
        };
        if caller.has_expired(now) {
            Err(AuthError::InvalidCredential("the token has expired; request a new one from the operator"))
        } else {
            Ok(caller)
        }
    }

    /// Who calls with this certificate, and without `Authorization`.
    ///
    /// # Errors
    /// It is not known, and must not be told anything.
    pub(crate) fn authenticate_certificate(
        &self,
        presented: &CertificateNames,
        now: impl Fn() -> WallTime,
    ) -> Result<Arc<Caller>, AuthError> {
        const UNKNOWN: &str =
            "no URI or DNS name of the client certificate is in token_file; add a [[certificate]] entry";
        let Some(kept) = &self.kept else { return Ok(self.unrestricted_caller.clone()) };
        let caller = kept.table().caller_by_certificate(presented).ok_or(AuthError::InvalidCredential(UNKNOWN))?;
        if caller.has_expired(now) {
            Err(AuthError::InvalidCredential(
                "the certificate's entry in token_file has expired; update its expires field",
            ))
        } else {
            Ok(caller)
        }
    }
}

fn bearer(authorization: &[u8]) -> Result<&[u8], AuthError> {
    let scheme_and_token = authorization.split_at_checked("Bearer ".len());
    let token = scheme_and_token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer ")).map(|(_, token)| token);
    token.ok_or(AuthError::InvalidCredential("Authorization: must be `Bearer` and a token"))
}

fn unknown(token: &[u8]) -> &'static str {
    let is_whole = std::str::from_utf8(token).is_ok_and(|token| check_token(token).is_ok());
    if is_whole {
        "unknown token; check that its hash is in this coordinator's token_file"
    } else {
        "malformed token; check that it was copied completely"
    }
}

#[cfg(test)]
mod tests;
