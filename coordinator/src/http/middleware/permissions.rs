//! What a caller must be allowed to do for a call: first as far as its path and query say it, then what its body names.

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

/// The right that a call needs. Each route names its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequiredPermission {
    /// None, and no credential either.
    Public,
    /// A credential; the items of the body are judged one by one, or nothing is told that is not the caller's.
    Authenticated,
    /// To read anything at all: what is listed is cut to what the caller may be shown.
    List,
    /// The same, of what operators look at: they find out what is amiss also when the queue is full.
    OperatorList,
    /// To read the client.
    Read,
    /// To do what a job does with its client.
    Write,
    /// The same, and to make the participant take part.
    Enlist,
    /// To apply as the participant.
    Apply,
    /// To apply as whom the body names: judged with the body.
    ApplyAsNamedInBody,
    /// To be told what the participant has to apply.
    Decisions,
    /// To do what an operator does with the client.
    OperateClient,
    /// To do what an operator does with the participant.
    OperateParticipant,
    /// To read the numbers.
    Metrics,
    /// To read the configuration.
    Admin,
}

impl RequiredPermission {
    /// Who sends such a call, as far as its place in the queue goes. What comes to `operator_listen` is an operator's.
    pub(crate) fn sender(self, caller: &Caller, parts: &Parts, trace: Option<TraceId>) -> Sender {
        let acts = matches!(self, Self::OperateClient | Self::OperateParticipant);
        let oversees = self == Self::OperatorList && !caller.permissions().granted().operate.is_empty();
        let is_operator = acts || oversees || ConnectionInfo::of(parts).is_some_and(|end| end.is_operator_listener);
        Sender { name: caller.name().cloned(), is_operator, trace }
    }
}

/// Why a call is not carried out.
#[derive(Debug)]
pub(crate) enum Rejection {
    /// For whatever else.
    Problem(Problem),
    /// Nobody knows who calls.
    Unauthenticated(AuthError),
    /// The caller lacks a right.
    Forbidden(MissingPermission),
}

impl From<Problem> for Rejection {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

impl From<AuthError> for Rejection {
    fn from(stranger: AuthError) -> Self {
        Self::Unauthenticated(stranger)
    }
}

impl From<MissingPermission> for Rejection {
    fn from(missing: MissingPermission) -> Self {
        Self::Forbidden(missing)
    }
}

impl Rejection {
    /// As it is answered: with what the caller could do about it (RFC 6750).
    pub(crate) fn into_response(self) -> Response {
        const CHALLENGE: &str = "Bearer realm=\"ratifyd\"";
        let (problem, challenge) = match self {
            Self::Problem(problem) => return error_response(&problem),
            Self::Unauthenticated(AuthError::MissingCredential) => {
                let detail = "Authorization: missing; send `Bearer` and a token created with `ratifyd token`";
                (Problem::new(Code::Unauthenticated, detail), CHALLENGE.to_owned())
            }
            Self::Unauthenticated(AuthError::InvalidCredential(why)) => {
                (Problem::new(Code::Unauthenticated, why), format!("{CHALLENGE}, error=\"invalid_token\""))
            }
            Self::Forbidden(missing) => {
                let challenge = format!("{CHALLENGE}, error=\"insufficient_scope\", scope=\"{missing}\"");
                (missing.into(), challenge)
            }
        };
        let mut response = error_response(&problem);
        // Names have no character that a header could not hold.
        if let Ok(challenge) = HeaderValue::try_from(challenge) {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

/// Who calls.
///
/// # Errors
/// It needs a credential, and has none that counts.
pub(crate) fn authenticate(
    frontend: &Frontend,
    needs: RequiredPermission,
    parts: &Parts,
) -> Result<Arc<Caller>, AuthError> {
    let access = frontend.authenticator();
    if needs == RequiredPermission::Public {
        return Ok(access.unrestricted_caller());
    }
    let authorization = parts.headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes);
    let caller = match (authorization, forwarded::caller_certificate_names(frontend, parts)) {
        // Whoever sends a token is judged by it alone: a certificate may be that of something in between.
        (None, Some(shown)) => access.authenticate_certificate(&shown, now),
        (authorization, _) => access.authenticate_token(authorization, now),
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
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallTime::from_unix_millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Judges what path and query name, and says what of a list may be shown.
///
/// # Errors
/// The right that is missing. It follows from the caller and the names, never from what exists.
pub(crate) fn check_params(
    needs: RequiredPermission,
    caller: &Caller,
    target: &mut RequestParams,
) -> Result<(), MissingPermission> {
    let rights = caller.permissions();
    let (client, participant) = target.path_names();
    let act = match (needs, client, participant) {
        (
            RequiredPermission::Public | RequiredPermission::Authenticated | RequiredPermission::ApplyAsNamedInBody,
            ..,
        ) => return Ok(()),
        (RequiredPermission::List | RequiredPermission::OperatorList, ..) => {
            if let Some(client) = &target.filter.client {
                rights.check(RequestedAccess::Read(client))?;
            }
            target.visible = rights.readable().clone();
            return if target.visible.is_empty() { Err(MissingPermission::any(Permission::Read)) } else { Ok(()) };
        }
        (RequiredPermission::Metrics, ..) => RequestedAccess::Metrics,
        (RequiredPermission::Admin, ..) => RequestedAccess::Admin,
        (RequiredPermission::Read, Some(client), _) => RequestedAccess::Read(client),
        (RequiredPermission::Write, Some(client), _) => RequestedAccess::Write(client),
        (RequiredPermission::Enlist, Some(client), Some(participant)) => {
            rights.check(RequestedAccess::Write(client))?;
            RequestedAccess::Enlist(client, participant)
        }
        (RequiredPermission::Apply, _, Some(participant)) => RequestedAccess::Apply(participant),
        (RequiredPermission::Decisions, _, Some(participant)) => RequestedAccess::Decisions(participant),
        (RequiredPermission::OperateClient, Some(client), _) => RequestedAccess::OperateClient(client),
        (RequiredPermission::OperateParticipant, _, Some(participant)) => {
            RequestedAccess::OperateParticipant(participant)
        }
        // A route that needs a right over a name has the name in its path; whoever forgets that allows nothing.
        (RequiredPermission::Read, ..) => return Err(MissingPermission::any(Permission::Read)),
        (RequiredPermission::Write, ..) => return Err(MissingPermission::any(Permission::Write)),
        (RequiredPermission::Enlist, ..) => return Err(MissingPermission::any(Permission::Enlist)),
        (RequiredPermission::Apply | RequiredPermission::Decisions, ..) => {
            return Err(MissingPermission::any(Permission::Apply));
        }
        (RequiredPermission::OperateClient | RequiredPermission::OperateParticipant, ..) => {
            return Err(MissingPermission::any(Permission::Operate));
        }
    };
    rights.check(act)
}

/// Judges what the body names. An item of a batch that the caller has no right to fails alone.
///
/// # Errors
/// The right that is missing.
pub(crate) fn check_body(caller: &Caller, request: &mut Request) -> Result<(), MissingPermission> {
    let rights = caller.permissions();
    match request {
        Request::Txn { client, call, .. } => match call {
            TxnCall::Begin(begin) => rights.check_begin(client, begin),
            TxnCall::Prepare(prepare) => rights.check_prepare(client, prepare),
            TxnCall::Check(check) => rights.check(RequestedAccess::Apply(&check.group)),
            TxnCall::Commit(_)
            | TxnCall::Abort(_)
            | TxnCall::KeepAlive(_)
            | TxnCall::Get
            | TxnCall::Register(..)
            | TxnCall::Ack(..) => Ok(()),
        },
        Request::Batch { client, items, .. } => {
            for item in items {
                let missing = item.as_ref().ok().and_then(|item| rights.check_item(client, item).err());
                missing.into_iter().for_each(|missing| *item = Err(missing.into()));
            }
            Ok(())
        }
        Request::Many { items } => {
            for item in items {
                let judge = |one: &ratified_protocol::ManyItem| rights.check_item(&one.client_name, &one.item).err();
                let missing = item.as_ref().ok().and_then(judge);
                missing.into_iter().for_each(|missing| *item = Err(missing.into()));
            }
            Ok(())
        }
        // Their bodies name nobody: all is said by the path.
        Request::Open { .. }
        | Request::OpenRestored { .. }
        | Request::Decisions { .. }
        | Request::Checks { .. }
        | Request::Operate(_)
        | Request::Stuck { .. }
        | Request::Participants { .. }
        | Request::Audit { .. }
        | Request::Preserver { .. }
        | Request::PreserverLookup { .. }
        | Request::Clients { .. }
        | Request::Txns { .. } => Ok(()),
    }
}
