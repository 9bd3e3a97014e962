//! Who calls, and what it may do: a table of rights, looked up for every request. What follows from the rights is judged
//! by `ratified-protocol`.

mod issue_token;
mod rate_limit;
mod token_file;

use std::{
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock},
    time::Instant,
};

pub use issue_token::issue_token;
use rate_limit::Quota;
use ratified_protocol::{CallerName, Grants, Rights, WallTime, WhoAmIAnswer, check_token};
use token_file::Table;

use crate::{
    config::{Config, ConfigError},
    secure_file::{Reloaded, WRITTEN_IN},
    tls::{Presented, Tls},
};

/// Somebody who calls.
#[derive(Debug)]
pub(crate) struct Caller {
    /// `None`: no rights are kept, and everybody may do everything.
    name: Option<CallerName>,
    /// From when on its credential counts no more.
    expires: Option<WallTime>,
    rights: Rights,
    quota: Option<Quota>,
}

impl Caller {
    fn anybody() -> Self {
        Self { name: None, expires: None, rights: Grants::all().into(), quota: None }
    }

    /// Whether it may send another request now.
    pub(crate) fn is_within_quota(&self) -> bool {
        self.quota.as_ref().is_none_or(|quota| quota.take(Instant::now()))
    }

    fn has_expired(&self, now: impl Fn() -> WallTime) -> bool {
        self.expires.is_some_and(|expires| expires <= now())
    }

    /// Its name in the table of rights.
    pub(crate) const fn name(&self) -> Option<&CallerName> {
        self.name.as_ref()
    }

    /// What it may do.
    pub(crate) const fn rights(&self) -> &Rights {
        &self.rights
    }

    /// What it is told about itself.
    pub(crate) fn describe(&self) -> WhoAmIAnswer {
        WhoAmIAnswer::new(self.name.clone(), self.expires, self.rights.granted().clone())
    }
}

/// Why a caller is not known. What is said tells nobody more than it sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stranger {
    /// It did not say who it is.
    Silent,
    /// What it said is no credential, or none that counts.
    Unknown(&'static str),
}

/// Validates the token and server TLS files, for example before a restart.
///
/// # Errors
/// A file is unreadable or invalid.
pub fn check_files(config: &Config) -> Result<(), ConfigError> {
    Tls::load(config)?;
    Access::load(config).map(drop)
}

/// Who may do what, as far as that is kept: what the file says, and always what is in force.
#[derive(Debug)]
pub(crate) struct Access {
    kept: Option<Kept>,
    anybody: Arc<Caller>,
}

#[derive(Debug)]
struct Kept {
    file: PathBuf,
    table: RwLock<Arc<Table>>,
}

impl Kept {
    fn table(&self) -> Arc<Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Access {
    /// What `token_file` says; without one everybody may do everything.
    ///
    /// # Errors
    /// What is wrong with the file, with the line and the field; the operator must mend it.
    pub(crate) fn load(config: &Config) -> Result<Self, ConfigError> {
        let kept = |file: &PathBuf| {
            let table = Table::load(file, None).map_err(|problem| ConfigError::of_file("token_file", problem))?;
            Ok(table.map(|table| Kept { file: file.clone(), table: RwLock::new(Arc::new(table)) }))
        };
        let kept = config.token_file.as_ref().map(kept).transpose()?.flatten();
        Ok(Self { kept, anybody: Arc::new(Caller::anybody()) })
    }

    /// Whether callers must authenticate.
    pub(crate) const fn is_enforced(&self) -> bool {
        self.kept.is_some()
    }

    /// The caller of a call that needs no credential.
    pub(crate) fn anybody(&self) -> Arc<Caller> {
        self.anybody.clone()
    }

    /// Looks whether the file says something new, and puts that in force.
    ///
    /// # Errors
    /// What is wrong with the file; what was in force still is.
    pub(crate) fn reload(&self) -> Result<Reloaded, String> {
        let Some(kept) = &self.kept else { return Ok(Reloaded::Same) };
        let look = |known: &Table| Table::load(&kept.file, Some(known));
        let in_force = kept.table();
        let first = look(&in_force);
        if matches!(first, Ok(None)) {
            return Ok(Reloaded::Same);
        }
        std::thread::sleep(WRITTEN_IN);
        let Some(table) = (match first {
            // Still as it was a moment ago: it is written. Else the next look takes it.
            Ok(Some(table)) => look(&table)?.is_none().then_some(table),
            _ => look(&in_force)?,
        }) else {
            return Ok(Reloaded::Same);
        };
        let callers = table.callers();
        *kept.table.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(table);
        tracing::info!(file = %kept.file.display(), callers, "reloaded token_file");
        Ok(Reloaded::New)
    }

    /// Who calls with this `Authorization`.
    ///
    /// # Errors
    /// It is not known, and must not be told anything.
    pub(crate) fn identify(
        &self,
        authorization: Option<&[u8]>,
        now: impl Fn() -> WallTime,
    ) -> Result<Arc<Caller>, Stranger> {
        let Some(kept) = &self.kept else { return Ok(self.anybody.clone()) };
        let token = bearer(authorization.ok_or(Stranger::Silent)?)?;
        let Some(caller) = kept.table().of_token(token) else { return Err(Stranger::Unknown(unknown(token))) };
        if caller.has_expired(now) {
            Err(Stranger::Unknown("the token has expired; request a new one from the operator"))
        } else {
            Ok(caller)
        }
    }

    /// Who calls with this certificate, and without `Authorization`.
    ///
    /// # Errors
    /// It is not known, and must not be told anything.
    pub(crate) fn identify_certificate(
        &self,
        presented: &Presented,
        now: impl Fn() -> WallTime,
    ) -> Result<Arc<Caller>, Stranger> {
        const UNKNOWN: &str =
            "no URI or DNS name of the client certificate is in token_file; add a [[certificate]] entry";
        let Some(kept) = &self.kept else { return Ok(self.anybody.clone()) };
        let caller = kept.table().of_certificate(presented).ok_or(Stranger::Unknown(UNKNOWN))?;
        if caller.has_expired(now) {
            Err(Stranger::Unknown("the certificate's entry in token_file has expired; update its expires field"))
        } else {
            Ok(caller)
        }
    }
}

fn bearer(authorization: &[u8]) -> Result<&[u8], Stranger> {
    let scheme_and_token = authorization.split_at_checked("Bearer ".len());
    let token = scheme_and_token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer ")).map(|(_, token)| token);
    token.ok_or(Stranger::Unknown("Authorization: must be `Bearer` and a token"))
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
