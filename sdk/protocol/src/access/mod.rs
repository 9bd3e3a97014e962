//! Authorization: which clients and participants a caller may access, and how.
//!
//! A *client* is the name under which a job runs transactions, like Kafka's `transactional.id`. A *participant* is a
//! resource, such as a sink, that applies the outcome of a transaction. A *caller* is an authenticated identity.
//!
//! The coordinator's token file lists each caller with its [`Grants`]. The coordinator authenticates a request, and
//! then calls [`Permissions::check`]. The result depends only on the grants and the names, never on whether a name
//! exists.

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
    /// On participants: add them to a transaction, or name them as its [check-back](crate::CheckBack) group, from which
    /// the coordinator requests the outcome of an undecided transaction.
    Enlist,
    /// On participants: fetch and acknowledge their commits and aborts, and respond to their check-backs. This covers
    /// the transactions of all clients.
    Apply,
    /// On clients and participants: perform operator actions. Includes `Read`.
    Operate,
    /// Read the coordinator's metrics.
    Metrics,
    /// Read the coordinator's configuration and take backups.
    Admin,
}

impl Permission {
    /// Returns the permission's name in the token file.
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
    permission: Permission,
    /// The client or participant for which the permission is missing. `None` if it is not tied to a name.
    name: Option<String>,
}

impl MissingPermission {
    /// Creates a missing permission that is not tied to any client or participant name, such as `metrics`.
    pub const fn any(permission: Permission) -> Self {
        Self { permission, name: None }
    }

    fn for_name(permission: Permission, name: &str) -> Self {
        Self { permission, name: Some(name.to_owned()) }
    }
}

impl fmt::Display for MissingPermission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.permission.as_str())?;
        if let Some(name) = &self.name {
            write!(f, " {name}")?;
        }
        Ok(())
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
    /// Returns all permissions. Every caller has these when authentication is disabled.
    pub fn all() -> Self {
        let all = || vec![NamePattern::all()];
        Self { read: all(), write: all(), enlist: all(), apply: all(), operate: all(), metrics: true, admin: true }
    }
}

/// The access that a request needs.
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
    // Each set also has the names of the grants that imply it. For example, `write` implies `read`.
    read: NameSet,
    write: NameSet,
    enlist: NameSet,
    apply: NameSet,
    operate: NameSet,
}

impl From<Grants> for Permissions {
    fn from(granted: Grants) -> Self {
        let union = |lists: &[&Vec<NamePattern>]| lists.iter().copied().flatten().cloned().collect();
        Self {
            read: union(&[&granted.read, &granted.write, &granted.operate]),
            write: union(&[&granted.write]),
            enlist: union(&[&granted.enlist]),
            apply: union(&[&granted.apply, &granted.write]),
            operate: union(&[&granted.operate]),
            granted,
        }
    }
}

impl Permissions {
    /// Returns the grants as configured, without implied permissions.
    pub const fn granted(&self) -> &Grants {
        &self.granted
    }

    /// Returns the client and participant names that the caller may read. Listings are filtered to these.
    pub const fn readable(&self) -> &NameSet {
        &self.read
    }

    /// Checks that the caller is allowed this access.
    ///
    /// # Errors
    /// The missing permission.
    pub fn check(&self, access: RequestedAccess<'_>) -> Result<(), MissingPermission> {
        let (permission, is_granted, name) = match access {
            RequestedAccess::Read(client) => (Permission::Read, self.read.covers(client.as_str()), client.as_str()),
            RequestedAccess::Write(client) => (Permission::Write, self.write.covers(client.as_str()), client.as_str()),
            RequestedAccess::Enlist(client, participant) => {
                // A client needs no grant to enlist its own sink, which has the client's name.
                let name = participant.as_str();
                (Permission::Enlist, name == client.as_str() || self.enlist.covers(name), name)
            }
            RequestedAccess::Apply(participant) => {
                (Permission::Apply, self.apply.covers(participant.as_str()), participant.as_str())
            }
            RequestedAccess::Decisions(participant) => {
                // An operator may read the decisions too, but may not acknowledge them.
                let name = participant.as_str();
                (Permission::Apply, self.apply.covers(name) || self.operate.covers(name), name)
            }
            RequestedAccess::OperateClient(client) => {
                (Permission::Operate, self.operate.covers(client.as_str()), client.as_str())
            }
            RequestedAccess::OperateParticipant(participant) => {
                (Permission::Operate, self.operate.covers(participant.as_str()), participant.as_str())
            }
            RequestedAccess::Metrics => return check_flag(Permission::Metrics, self.granted.metrics),
            RequestedAccess::Admin => return check_flag(Permission::Admin, self.granted.admin),
        };
        if is_granted { Ok(()) } else { Err(MissingPermission::for_name(permission, name)) }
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
        match &request.check_back {
            Some(check_back) => self.check(RequestedAccess::Enlist(client, &check_back.group)),
            None => Ok(()),
        }
    }

    /// Checks that the caller may run one operation of a batch.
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

const fn check_flag(permission: Permission, is_granted: bool) -> Result<(), MissingPermission> {
    if is_granted { Ok(()) } else { Err(MissingPermission::any(permission)) }
}

/// The response to `GET /v1/whoami`: the caller's identity and permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WhoAmIResponse {
    /// The caller's name in the token file; `null` when authentication is disabled.
    pub name: Option<CallerName>,
    /// When the credential expires; `null` if never.
    pub expires: Option<WallTime>,
    /// The caller's permissions.
    #[serde(flatten)]
    pub grants: Grants,
}

impl WhoAmIResponse {
    /// Creates the response.
    pub const fn new(name: Option<CallerName>, expires: Option<WallTime>, grants: Grants) -> Self {
        Self { name, expires, grants }
    }
}

#[cfg(test)]
mod tests;
