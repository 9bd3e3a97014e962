//! Authenticates a request's caller and checks its permissions.
//!
//! Permissions are granted on names:
//!
//! - `read` and `write` on a *client*, a named producer of transactions, like a Kafka transactional id.
//! - `apply` on a *participant*, a service that is enlisted in a transaction and applies its outcome.
//! - `apply` on a *group* of producers, which reports the outcomes of prepared transactions that were left undecided.
//! - `operate` on a client or a participant, for operator actions.
//!
//! The checks run in three steps:
//!
//! 1. [`authenticate`] maps the bearer token or client certificate to a [`Caller`].
//! 2. [`check_params`] checks the names in the path and query, before the body is read.
//! 3. [`check_body`] checks the names in the parsed body.

use std::{sync::Arc, time::SystemTime};

use axum::{
    http::{HeaderValue, header, request::Parts},
    response::Response,
};
use ratified_core::{Request, TxnCall};
use ratified_protocol::{Code, MissingPermission, Permission, Problem, RequestedAccess, TraceId, WallTime};

use super::forwarded;
use crate::{
    access::{AuthError, Caller},
    http::{connection::ConnectionInfo, frontend::Frontend, request::RequestParams, response::error_response},
    writer::Sender,
};

/// The permission that a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequiredPermission {
    /// No credential is needed.
    Public,
    /// Any valid credential. Such a route authorizes each item of its body, or reveals nothing about other callers.
    Authenticated,
    /// `read` on at least one name. The list is filtered to the names that the caller may read.
    List,
    /// Like `List`, for diagnostic lists. An operator's request is admitted even when the queue is full.
    OperatorList,
    /// `read` on the client.
    Read,
    /// `write` on the client: opening it and running its transactions.
    Write,
    /// `write` on the client, and permission to enlist the participant.
    Enlist,
    /// `apply` on the participant or group in the path. A participant needs it to acknowledge an outcome, and a group
    /// to fetch the transactions whose outcome it must report.
    Apply,
    /// `apply` on the group in the body, which [`check_body`] checks.
    ApplyAsNamedInBody,
    /// Either `apply` or `operate` on the participant: reading the commit and abort decisions that it must apply.
    /// This is wider than `Apply`, because an operator may read decisions but may not acknowledge them.
    Decisions,
    /// `operate` on the client.
    OperateClient,
    /// `operate` on the participant.
    OperateParticipant,
    /// `metrics`: reading the metrics and the overview.
    Metrics,
    /// `admin`: reading the configuration and taking backups.
    Admin,
}

impl RequiredPermission {
    /// Describes the caller to the writer's queue, which limits each caller and reserves capacity for operators.
    pub(crate) fn sender(self, caller: &Caller, parts: &Parts, trace: Option<TraceId>) -> Sender {
        let is_operator_action = matches!(self, Self::OperateClient | Self::OperateParticipant);
        let is_operator_query = self == Self::OperatorList && !caller.permissions().granted().operate.is_empty();
        let is_operator = is_operator_action
            || is_operator_query
            || ConnectionInfo::of(parts).is_some_and(|connection| connection.is_operator_listener);
        Sender { name: caller.name().cloned(), is_operator, trace }
    }
}

#[derive(Debug)]
pub(crate) enum Rejection {
    Problem(Problem),
    /// The credential is missing or invalid (401).
    Unauthenticated(AuthError),
    /// The caller lacks a permission (403).
    Forbidden(MissingPermission),
}

impl From<Problem> for Rejection {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

impl From<AuthError> for Rejection {
    fn from(error: AuthError) -> Self {
        Self::Unauthenticated(error)
    }
}

impl From<MissingPermission> for Rejection {
    fn from(missing: MissingPermission) -> Self {
        Self::Forbidden(missing)
    }
}

impl Rejection {
    /// Builds the error response. A 401 or 403 has a `WWW-Authenticate` challenge (RFC 6750).
    pub(crate) fn into_response(self) -> Response {
        const CHALLENGE: &str = "Bearer realm=\"ratifyd\"";
        let (problem, challenge) = match self {
            Self::Problem(problem) => return error_response(&problem),
            Self::Unauthenticated(AuthError::MissingCredential) => {
                let detail = "Authorization: missing; send `Bearer` and a token created with `ratifyd token`";
                (Problem::new(Code::Unauthenticated, detail), CHALLENGE.to_owned())
            }
            Self::Unauthenticated(AuthError::InvalidCredential(reason)) => {
                (Problem::new(Code::Unauthenticated, reason), format!("{CHALLENGE}, error=\"invalid_token\""))
            }
            Self::Forbidden(missing) => {
                let challenge = format!("{CHALLENGE}, error=\"insufficient_scope\", scope=\"{missing}\"");
                (missing.into(), challenge)
            }
        };
        let mut response = error_response(&problem);
        // This cannot fail: every character of a valid name is allowed in a header.
        if let Ok(challenge) = HeaderValue::try_from(challenge) {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

/// Identifies the caller. Fails if the route needs a credential, and the request has no valid one.
pub(crate) fn authenticate(
    frontend: &Frontend,
    required: RequiredPermission,
    parts: &Parts,
) -> Result<Arc<Caller>, AuthError> {
    let authenticator = frontend.authenticator();
    if required == RequiredPermission::Public {
        return Ok(authenticator.unrestricted_caller());
    }
    let authorization = parts.headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes);
    let caller = match (authorization, forwarded::caller_certificate_names(frontend, parts)) {
        // A token takes precedence over a certificate, which may belong to a proxy.
        (None, Some(names)) => authenticator.authenticate_certificate(&names, now),
        (authorization, _) => authenticator.authenticate_token(authorization, now),
    };
    if caller.is_err() && authorization.is_none() && forwarded::is_from_unlisted_peer(frontend, parts) {
        return Err(AuthError::InvalidCredential(
            "the request was forwarded by a coordinator whose certificate has no name listed in peers, so the caller's \
             certificate is unknown here; list every coordinator in peers, or use a token",
        ));
    }
    caller
}

fn now() -> WallTime {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallTime::from_unix_millis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// Checks the caller's permissions on the names in the path and query. For a list, also sets `params.visible`. The
/// error depends only on the caller and the names, so it does not reveal whether a name exists.
pub(crate) fn check_params(
    required: RequiredPermission,
    caller: &Caller,
    params: &mut RequestParams,
) -> Result<(), MissingPermission> {
    let permissions = caller.permissions();
    let (client, participant) = params.path_names();
    let requested = match (required, client, participant) {
        (
            RequiredPermission::Public | RequiredPermission::Authenticated | RequiredPermission::ApplyAsNamedInBody,
            ..,
        ) => return Ok(()),
        (RequiredPermission::List | RequiredPermission::OperatorList, ..) => {
            if let Some(client) = &params.filter.client {
                permissions.check(RequestedAccess::Read(client))?;
            }
            params.visible = permissions.readable().clone();
            return if params.visible.is_empty() { Err(MissingPermission::any(Permission::Read)) } else { Ok(()) };
        }
        (RequiredPermission::Metrics, ..) => RequestedAccess::Metrics,
        (RequiredPermission::Admin, ..) => RequestedAccess::Admin,
        (RequiredPermission::Read, Some(client), _) => RequestedAccess::Read(client),
        (RequiredPermission::Write, Some(client), _) => RequestedAccess::Write(client),
        (RequiredPermission::Enlist, Some(client), Some(participant)) => {
            permissions.check(RequestedAccess::Write(client))?;
            RequestedAccess::Enlist(client, participant)
        }
        (RequiredPermission::Apply, _, Some(participant)) => RequestedAccess::Apply(participant),
        (RequiredPermission::Decisions, _, Some(participant)) => RequestedAccess::Decisions(participant),
        (RequiredPermission::OperateClient, Some(client), _) => RequestedAccess::OperateClient(client),
        (RequiredPermission::OperateParticipant, _, Some(participant)) => {
            RequestedAccess::OperateParticipant(participant)
        }
        // The route requires a permission on a name that its path lacks. That is a bug in the route table, so deny.
        (RequiredPermission::Read, ..) => return Err(MissingPermission::any(Permission::Read)),
        (RequiredPermission::Write, ..) => return Err(MissingPermission::any(Permission::Write)),
        (RequiredPermission::Enlist, ..) => return Err(MissingPermission::any(Permission::Enlist)),
        // There is no `decisions` permission: a rejected `Decisions` request always reports `apply` as missing.
        (RequiredPermission::Apply | RequiredPermission::Decisions, ..) => {
            return Err(MissingPermission::any(Permission::Apply));
        }
        (RequiredPermission::OperateClient | RequiredPermission::OperateParticipant, ..) => {
            return Err(MissingPermission::any(Permission::Operate));
        }
    };
    permissions.check(requested)
}

/// Checks the caller's permissions on the names in the body. A forbidden batch item is replaced by its error, and the
/// other items still run.
pub(crate) fn check_body(caller: &Caller, request: &mut Request) -> Result<(), MissingPermission> {
    let permissions = caller.permissions();
    match request {
        Request::Txn { client, call, .. } => match call {
            TxnCall::Begin(begin) => permissions.check_begin(client, begin),
            TxnCall::Prepare(prepare) => permissions.check_prepare(client, prepare),
            TxnCall::Check(check) => permissions.check(RequestedAccess::Apply(&check.group)),
            TxnCall::Commit(_)
            | TxnCall::Abort(_)
            | TxnCall::KeepAlive(_)
            | TxnCall::Get
            | TxnCall::Register(..)
            | TxnCall::Ack(..) => Ok(()),
        },
        Request::Batch { client, items, .. } => {
            for item in items {
                if let Ok(parsed) = item
                    && let Err(missing) = permissions.check_item(client, parsed)
                {
                    *item = Err(missing.into());
                }
            }
            Ok(())
        }
        // Like `Batch`, but each item names its own client.
        Request::Many { items } => {
            for item in items {
                if let Ok(parsed) = item
                    && let Err(missing) = permissions.check_item(&parsed.client_name, &parsed.item)
                {
                    *item = Err(missing.into());
                }
            }
            Ok(())
        }
        // These bodies contain no names, so `check_params` has covered them.
        Request::Open { .. }
        | Request::OpenRestored { .. }
        | Request::Decisions { .. }
        | Request::Checks { .. }
        | Request::Operator(_)
        | Request::Stuck { .. }
        | Request::Participants { .. }
        | Request::Audit { .. }
        | Request::Preserver { .. }
        | Request::PreserverLookup { .. }
        | Request::Clients { .. }
        | Request::Txns { .. } => Ok(()),
    }
}
