//! Rights: which names a caller may touch, and how. Who calls is found out elsewhere; what follows is judged here, from the
//! caller's rights and the names alone, never from what exists.

mod name_pattern;
mod token;

use std::fmt;

pub use name_pattern::{NamePattern, NameSet};
use serde::{Deserialize, Serialize};
pub use token::{TOKEN_PREFIX, check_token, encode_token, hide_tokens};

use crate::{
    ids::{CallerName, ClientName, ParticipantName},
    request::{BatchItem, BatchOp, BeginRequest, PrepareRequest},
    response::{Code, Problem},
    value::WallTime,
};

/// A kind of permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Permission {
    /// On clients: read their transactions and outcomes.
    Read,
    /// On clients: run transactions. Includes `Read`, and `Apply` for the participant named after the client.
    Write,
    /// On participants: add them to a transaction, or name them as its check-back group.
    Enlist,
    /// On participants: fetch and respond to their decisions and checks, for all clients.
    Apply,
    /// On clients and participants: perform operator actions. Includes `Read`.
    Operate,
    /// Read the coordinator's metrics.
    Metrics,
    /// Read the coordinator's configuration and take backups.
    Admin,
}

impl Permission {
    /// The permission's name in the token file.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Enlist => "enlist",
            Self::Apply => "apply",
            Self::Operate => "operate",
            Self::Metrics => "metrics",
            Self::Admin => "admin",
        }
    }
}

/// A permission that the caller lacks, displayed as `write orders.7` or `metrics`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingPermission {
    right: Permission,
    name: Option<String>,
}

impl MissingPermission {
    /// A missing permission that is not tied to a name.
    pub const fn any(right: Permission) -> Self {
        Self { right, name: None }
    }

    fn over(right: Permission, name: &str) -> Self {
        Self { right, name: Some(name.to_owned()) }
    }
}

impl fmt::Display for MissingPermission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.right.as_str())?;
        self.name.as_ref().map_or(Ok(()), |name| write!(f, " {name}"))
    }
}

impl From<MissingPermission> for Problem {
    fn from(missing: MissingPermission) -> Self {
        Self::new(Code::Forbidden, format!("missing permission `{missing}`; grant it in the coordinator's token_file"))
    }
}

/// The permissions that the token file grants to one caller.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Grants {
    /// See [`Permission::Read`].
    pub read: Vec<NamePattern>,
    /// See [`Permission::Write`].
    pub write: Vec<NamePattern>,
    /// See [`Permission::Enlist`].
    pub enlist: Vec<NamePattern>,
    /// See [`Permission::Apply`].
    pub apply: Vec<NamePattern>,
    /// See [`Permission::Operate`].
    pub operate: Vec<NamePattern>,
    /// See [`Permission::Metrics`].
    pub metrics: bool,
    /// See [`Permission::Admin`].
    pub admin: bool,
}

impl Grants {
    /// All permissions. Every caller has these when authentication is disabled.
    pub fn all() -> Self {
        let all = || vec![NamePattern::all()];
        Self { read: all(), write: all(), enlist: all(), apply: all(), operate: all(), metrics: true, admin: true }
    }
}

/// An action to authorize.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedAccess<'a> {
    /// Read a client's transactions or outcomes.
    Read(&'a ClientName),
    /// Open a client or run its transactions.
    Write(&'a ClientName),
    /// Add a participant to a transaction of the client.
    Enlist(&'a ClientName, &'a ParticipantName),
    /// Acknowledge an outcome as this participant.
    Apply(&'a ParticipantName),
    /// Fetch the decisions that this participant must apply.
    Decisions(&'a ParticipantName),
    /// Perform an operator action on a client.
    OperateClient(&'a ClientName),
    /// Perform an operator action on a participant.
    OperateParticipant(&'a ParticipantName),
    /// Read the coordinator's metrics.
    Metrics,
    /// Read the configuration or take a backup.
    Admin,
}

/// One caller's permissions, indexed for authorization checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permissions {
    granted: Grants,
    /// Each with the rights that include it.
    read: NameSet,
    write: NameSet,
    enlist: NameSet,
    apply: NameSet,
    operate: NameSet,
}

impl From<Grants> for Permissions {
    fn from(granted: Grants) -> Self {
        let set = |lists: &[&Vec<NamePattern>]| lists.iter().copied().flatten().cloned().collect();
        Self {
            read: set(&[&granted.read, &granted.write, &granted.operate]),
            write: set(&[&granted.write]),
            enlist: set(&[&granted.enlist]),
            apply: set(&[&granted.apply, &granted.write]),
            operate: set(&[&granted.operate]),
            granted,
        }
    }
}

impl Permissions {
    /// The grants as configured, without implied permissions.
    pub const fn granted(&self) -> &Grants {
        &self.granted
    }

    /// The client and participant names that the caller may read. Listings are filtered to these.
    pub const fn readable(&self) -> &NameSet {
        &self.read
    }

    /// Authorizes an action.
    ///
    /// # Errors
    /// The missing permission.
    pub fn check(&self, act: RequestedAccess<'_>) -> Result<(), MissingPermission> {
        let (right, is_given, name) = match act {
            RequestedAccess::Read(client) => (Permission::Read, self.read.covers(client.as_str()), client.as_str()),
            RequestedAccess::Write(client) => (Permission::Write, self.write.covers(client.as_str()), client.as_str()),
            RequestedAccess::Enlist(client, participant) => {
                let name = participant.as_str();
                (Permission::Enlist, name == client.as_str() || self.enlist.covers(name), name)
            }
            RequestedAccess::Apply(participant) => {
                (Permission::Apply, self.apply.covers(participant.as_str()), participant.as_str())
            }
            RequestedAccess::Decisions(participant) => {
                let name = participant.as_str();
                (Permission::Apply, self.apply.covers(name) || self.operate.covers(name), name)
            }
            RequestedAccess::OperateClient(client) => {
                (Permission::Operate, self.operate.covers(client.as_str()), client.as_str())
            }
            RequestedAccess::OperateParticipant(participant) => {
                (Permission::Operate, self.operate.covers(participant.as_str()), participant.as_str())
            }
            RequestedAccess::Metrics => return flag(Permission::Metrics, self.granted.metrics),
            RequestedAccess::Admin => return flag(Permission::Admin, self.granted.admin),
        };
        if is_given { Ok(()) } else { Err(MissingPermission::over(right, name)) }
    }

    /// Checks that the caller may enlist every participant in a `begin` request.
    ///
    /// # Errors
    /// The missing permission.
    pub fn check_begin(&self, client: &ClientName, request: &BeginRequest) -> Result<(), MissingPermission> {
        request.participants.as_set().iter().try_for_each(|name| self.check(RequestedAccess::Enlist(client, name)))
    }

    /// Checks that the caller may enlist the check-back group in a `prepare` request.
    ///
    /// # Errors
    /// The missing permission.
    pub fn check_prepare(&self, client: &ClientName, request: &PrepareRequest) -> Result<(), MissingPermission> {
        request.check_back.as_ref().map_or(Ok(()), |asked| self.check(RequestedAccess::Enlist(client, &asked.group)))
    }

    /// Authorizes one batch item.
    ///
    /// # Errors
    /// The missing permission.
    pub fn check_item(&self, client: &ClientName, item: &BatchItem) -> Result<(), MissingPermission> {
        match &item.op {
            BatchOp::Begin(request) => {
                self.check(RequestedAccess::Write(client))?;
                self.check_begin(client, request)
            }
            BatchOp::Prepare(request) => {
                self.check(RequestedAccess::Write(client))?;
                self.check_prepare(client, request)
            }
            BatchOp::Commit(_) | BatchOp::Abort(_) => self.check(RequestedAccess::Write(client)),
            BatchOp::Ack(participant, _) => self.check(RequestedAccess::Apply(participant)),
            BatchOp::Get => self.check(RequestedAccess::Read(client)),
        }
    }
}

const fn flag(right: Permission, is_given: bool) -> Result<(), MissingPermission> {
    if is_given { Ok(()) } else { Err(MissingPermission::any(right)) }
}

/// The caller's identity and permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WhoAmIAnswer {
    /// The caller's name in the token file; `null` when authentication is disabled.
    pub name: Option<CallerName>,
    /// When the credential expires; `null` if never.
    pub expires: Option<WallTime>,
    /// The caller's permissions.
    #[serde(flatten)]
    pub grants: Grants,
}

impl WhoAmIAnswer {
    /// Creates the response.
    pub const fn new(name: Option<CallerName>, expires: Option<WallTime>, grants: Grants) -> Self {
        Self { name, expires, grants }
    }
}

#[cfg(test)]
mod tests;
