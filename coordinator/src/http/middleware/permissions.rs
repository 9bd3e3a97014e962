//! What a caller must be allowed to do for a call: first as far as its path and query say it, then what its body names.

use std::{sync::Arc, time::SystemTime};

use axum::{
    http::{HeaderValue, header, request::Parts},
    response::Response,
};
use ratified_core::{Request, TxnCall};
use ratified_protocol::{Act, Code, Missing, Problem, Right, TraceId, WallTime};

use super::forwarded;
use crate::{
    access::{Caller, Stranger},
    http::{connection::OtherEnd, frontend::Frontend, request::Target, response::refuse},
    writer::Sender,
};

/// The right that a call needs. Each route names its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// None, and no credential either.
    Nothing,
    /// A credential; the items of the body are judged one by one, or nothing is told that is not the caller's.
    Credential,
    /// To read anything at all: what is listed is cut to what the caller may be shown.
    Listing,
    /// The same, of what operators look at: they find out what is amiss also when the queue is full.
    Overseeing,
    /// To read the client.
    Read,
    /// To do what a job does with its client.
    Write,
    /// The same, and to make the participant take part.
    Enlist,
    /// To apply as the participant.
    Apply,
    /// To apply as whom the body names: judged with the body.
    ApplyNamed,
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

impl Needs {
    /// Who sends such a call, as far as its place in the queue goes. What comes to `operator_listen` is an operator's.
    pub(crate) fn sender(self, caller: &Caller, parts: &Parts, trace: Option<TraceId>) -> Sender {
        let acts = matches!(self, Self::OperateClient | Self::OperateParticipant);
        let oversees = self == Self::Overseeing && !caller.rights().granted().operate.is_empty();
        let is_operator = acts || oversees || OtherEnd::of(parts).is_some_and(|end| end.is_for_operators);
        Sender { name: caller.name().cloned(), is_operator, trace }
    }
}

/// Why a call is not carried out.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// For whatever else.
    Problem(Problem),
    /// Nobody knows who calls.
    Stranger(Stranger),
    /// The caller lacks a right.
    Missing(Missing),
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

impl From<Stranger> for Refusal {
    fn from(stranger: Stranger) -> Self {
        Self::Stranger(stranger)
    }
}

impl From<Missing> for Refusal {
    fn from(missing: Missing) -> Self {
        Self::Missing(missing)
    }
}

impl Refusal {
    /// As it is answered: with what the caller could do about it (RFC 6750).
    pub(crate) fn respond(self) -> Response {
        const CHALLENGE: &str = "Bearer realm=\"ratifyd\"";
        let (problem, challenge) = match self {
            Self::Problem(problem) => return refuse(&problem),
            Self::Stranger(Stranger::Silent) => {
                let detail = "Authorization: missing; send `Bearer` and a token created with `ratifyd token`";
                (Problem::new(Code::Unauthenticated, detail), CHALLENGE.to_owned())
            }
            Self::Stranger(Stranger::Unknown(why)) => {
                (Problem::new(Code::Unauthenticated, why), format!("{CHALLENGE}, error=\"invalid_token\""))
            }
            Self::Missing(missing) => {
                let challenge = format!("{CHALLENGE}, error=\"insufficient_scope\", scope=\"{missing}\"");
                (missing.into(), challenge)
            }
        };
        let mut response = refuse(&problem);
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
pub(crate) fn identify(frontend: &Frontend, needs: Needs, parts: &Parts) -> Result<Arc<Caller>, Stranger> {
    let access = frontend.access();
    if needs == Needs::Nothing {
        return Ok(access.anybody());
    }
    let authorization = parts.headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes);
    let caller = match (authorization, forwarded::shown_by_caller(frontend, parts)) {
        // Whoever sends a token is judged by it alone: a certificate may be that of something in between.
        (None, Some(shown)) => access.identify_certificate(&shown, now),
        (authorization, _) => access.identify(authorization, now),
    };
    if caller.is_err() && authorization.is_none() && forwarded::is_from_unlisted_peer(frontend, parts) {
        return Err(Stranger::Unknown(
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
pub(crate) fn check_target(needs: Needs, caller: &Caller, target: &mut Target) -> Result<(), Missing> {
    let rights = caller.rights();
    let (client, participant) = target.names();
    let act = match (needs, client, participant) {
        (Needs::Nothing | Needs::Credential | Needs::ApplyNamed, ..) => return Ok(()),
        (Needs::Listing | Needs::Overseeing, ..) => {
            if let Some(client) = &target.filter.client {
                rights.check(Act::Read(client))?;
            }
            target.visible = rights.readable().clone();
            return if target.visible.is_empty() { Err(Missing::any(Right::Read)) } else { Ok(()) };
        }
        (Needs::Metrics, ..) => Act::Metrics,
        (Needs::Admin, ..) => Act::Admin,
        (Needs::Read, Some(client), _) => Act::Read(client),
        (Needs::Write, Some(client), _) => Act::Write(client),
        (Needs::Enlist, Some(client), Some(participant)) => {
            rights.check(Act::Write(client))?;
            Act::Enlist(client, participant)
        }
        (Needs::Apply, _, Some(participant)) => Act::Apply(participant),
        (Needs::Decisions, _, Some(participant)) => Act::Decisions(participant),
        (Needs::OperateClient, Some(client), _) => Act::OperateClient(client),
        (Needs::OperateParticipant, _, Some(participant)) => Act::OperateParticipant(participant),
        // A route that needs a right over a name has the name in its path; whoever forgets that allows nothing.
        (Needs::Read, ..) => return Err(Missing::any(Right::Read)),
        (Needs::Write, ..) => return Err(Missing::any(Right::Write)),
        (Needs::Enlist, ..) => return Err(Missing::any(Right::Enlist)),
        (Needs::Apply | Needs::Decisions, ..) => return Err(Missing::any(Right::Apply)),
        (Needs::OperateClient | Needs::OperateParticipant, ..) => return Err(Missing::any(Right::Operate)),
    };
    rights.check(act)
}

/// Judges what the body names. An item of a batch that the caller has no right to fails alone.
///
/// # Errors
/// The right that is missing.
pub(crate) fn check_body(caller: &Caller, request: &mut Request) -> Result<(), Missing> {
    let rights = caller.rights();
    match request {
        Request::Txn { client, call, .. } => match call {
            TxnCall::Begin(begin) => rights.check_begin(client, begin),
            TxnCall::Prepare(prepare) => rights.check_prepare(client, prepare),
            TxnCall::Check(check) => rights.check(Act::Apply(&check.group)),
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
