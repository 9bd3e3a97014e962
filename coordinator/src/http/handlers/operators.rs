//! Parses operator actions and diagnostic queries into state machine requests.
//!
//! An action applies to a transaction, to a *client* (a named producer of transactions, like a Kafka transactional id),
//! or to a *participant* (a service that applies transactions' outcomes and acknowledges them). It carries a reason and
//! the caller's identity (`ActorRecord`), which the audit log records.
//!
//! A query returns only the names that the caller may read, which are in `params.visible`.

use ratified_core::{ActorRecord, AuditFrom, OperatorAction, OperatorRequest, Request, StuckFilter};
use ratified_protocol::{
    AcceptRequest, Code, ForgetRequest, Problem, ReinstateRequest, ResolveRequest, RetireRequest, ShortText, StoreId,
    decode_body,
};

use crate::http::request::RequestParams;

/// `POST .../txns/{txnId}/resolve`: decides a transaction in place of its client.
pub(crate) fn resolve(mut params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let ResolveRequest { outcome, reason, actor, if_state } = decode_body(body)?;
    let client = params.take_client()?;
    let txn_id = params.txn_id()?;
    let action = OperatorAction::Resolve { client, txn_id, outcome: outcome.outcome(), if_state };
    Ok(operator_request(&params, action, Some(reason), actor))
}

/// `POST /v1/clients/{clientName}/forget`: permanently deletes the outcomes of a client that is no longer used.
pub(crate) fn forget(mut params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let ForgetRequest { reason, actor } = decode_body(body)?;
    let action = OperatorAction::Forget(params.take_client()?);
    Ok(operator_request(&params, action, Some(reason), actor))
}

/// `POST /v1/clients/{clientName}/accept`: lets a client write again after the store was restored from a backup.
pub(crate) fn accept(mut params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let AcceptRequest { reason, actor } = decode_body(body)?;
    let action = OperatorAction::Accept(params.take_client()?);
    Ok(operator_request(&params, action, Some(reason), actor))
}

/// `POST /v1/participants/{participant}/retire`: stops waiting for acknowledgements from a participant.
pub(crate) fn retire(mut params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let RetireRequest { reason, actor } = decode_body(body)?;
    let action = OperatorAction::Retire(params.take_participant()?);
    Ok(operator_request(&params, action, Some(reason), actor))
}

/// `POST /v1/participants/{participant}/reinstate`: undoes `retire`.
pub(crate) fn reinstate(mut params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let ReinstateRequest { reason, actor } = decode_body(body)?;
    let action = OperatorAction::Reinstate(params.take_participant()?);
    Ok(operator_request(&params, action, reason, actor))
}

/// Builds the request that records a backup in the audit log.
pub(crate) fn backup(params: &RequestParams, store: StoreId) -> Request {
    operator_request(params, OperatorAction::Backup(store), /* reason */ None, /* actor */ None)
}

/// Wraps an action for the state machine. `actor` is the unverified name that the caller gave in the body.
fn operator_request(
    params: &RequestParams,
    action: OperatorAction,
    reason: Option<ShortText>,
    actor: Option<ShortText>,
) -> Request {
    let by = ActorRecord { actor, ..caller_record(params) };
    Request::Operator(Box::new(OperatorRequest { action, reason, by, is_dry_run: params.is_dry_run }))
}

/// Describes the caller for the audit log: its name in `token_file`, its address and its trace id.
fn caller_record(params: &RequestParams) -> ActorRecord {
    let address = params.remote.and_then(|remote| remote.address().to_string().try_into().ok());
    let name = params.caller.as_ref().and_then(|name| name.to_string().try_into().ok());
    let trace = params.trace.and_then(|trace| trace.to_string().try_into().ok());
    ActorRecord { name, address, trace, actor: None }
}

/// `GET /v1/stuck`: lists unfinished transactions, longest in their current state first.
pub(crate) fn stuck(params: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    let older_than_ms = params.filter.older_than_ms.unwrap_or_default();
    let client_prefix = params.filter.client_prefix.unwrap_or_default();
    Ok(Request::Stuck {
        filter: StuckFilter { older_than_ms, client_prefix },
        visible: params.visible,
        page: params.page,
    })
}

/// `GET /v1/participants`
pub(crate) fn participants(params: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    Ok(Request::Participants { prefix: params.prefix.unwrap_or_default(), visible: params.visible, page: params.page })
}

/// `GET /v1/audit`: reads the log of operator actions, forward with `after` or backward with `newest`.
pub(crate) fn audit(params: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    let invalid = |detail: &str| Err(Problem::new(Code::InvalidArgument, detail));
    let from = match (params.after, params.is_newest, params.page.token) {
        (Some(_), true, _) => return invalid("newest: cannot be combined with after"),
        (_, false, Some(_)) => return invalid("pageToken: requires newest=true"),
        (Some(after), false, None) => AuditFrom::After(after),
        (None, true, Some(token)) => AuditFrom::Before(token),
        (None, true, None) => AuditFrom::Newest,
        (None, false, None) => AuditFrom::Oldest,
    };
    Ok(Request::Audit { from, visible: params.visible, size: params.page.size })
}
