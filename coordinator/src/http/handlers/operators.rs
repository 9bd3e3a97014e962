//! Operators' calls.

use ratified_core::{AuditFrom, ByRecord, OperatorAction, OperatorRequest, Request, StuckFilter};
use ratified_protocol::{
    AcceptRequest, Code, ForgetRequest, Problem, ReinstateRequest, ResolveRequest, RetireRequest, ShortText, StoreId,
    decode_body,
};

use crate::http::request::RequestParams;

/// `POST .../txns/{txnId}/resolve`
pub(crate) fn resolve(mut target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let ResolveRequest { outcome, reason, actor, if_state } = decode_body(body)?;
    let (client, txn_id) = (target.take_client()?, target.txn_id()?);
    let act = OperatorAction::Resolve { client, txn_id, outcome: outcome.outcome(), if_state };
    Ok(operate(&target, act, Some(reason), actor))
}

/// `POST /v1/clients/{clientName}/forget`
pub(crate) fn forget(mut target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let ForgetRequest { reason, actor } = decode_body(body)?;
    let act = OperatorAction::Forget(target.take_client()?);
    Ok(operate(&target, act, Some(reason), actor))
}

/// `POST /v1/clients/{clientName}/accept`
pub(crate) fn accept(mut target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let AcceptRequest { reason, actor } = decode_body(body)?;
    let act = OperatorAction::Accept(target.take_client()?);
    Ok(operate(&target, act, Some(reason), actor))
}

/// `POST /v1/participants/{participant}/retire`
pub(crate) fn retire(mut target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let RetireRequest { reason, actor } = decode_body(body)?;
    let act = OperatorAction::Retire(target.take_participant()?);
    Ok(operate(&target, act, Some(reason), actor))
}

/// `POST /v1/participants/{participant}/reinstate`
pub(crate) fn reinstate(mut target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let ReinstateRequest { reason, actor } = decode_body(body)?;
    let act = OperatorAction::Reinstate(target.take_participant()?);
    Ok(operate(&target, act, reason, actor))
}

/// What is recorded of `POST /v1/backup`.
pub(crate) fn backup(target: &RequestParams, store: StoreId) -> Request {
    operate(target, OperatorAction::Backup(store), None, None)
}

fn operate(
    target: &RequestParams,
    act: OperatorAction,
    reason: Option<ShortText>,
    actor: Option<ShortText>,
) -> Request {
    let by = ByRecord { actor, ..by(target) };
    Request::Operate(Box::new(OperatorRequest { act, reason, by, is_dry_run: target.is_dry_run }))
}

/// Who asks: its name in the table of rights, and what the connection tells.
fn by(target: &RequestParams) -> ByRecord {
    let address = target.remote.and_then(|peer| peer.address().to_string().try_into().ok());
    let name = target.caller.as_ref().and_then(|name| name.to_string().try_into().ok());
    let trace = target.trace.and_then(|trace| trace.to_string().try_into().ok());
    ByRecord { name, address, trace, actor: None }
}

/// `GET /v1/stuck`
pub(crate) fn stuck(target: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    let older_than_ms = target.filter.older_than_ms.unwrap_or_default();
    let client_prefix = target.filter.client_prefix.unwrap_or_default();
    Ok(Request::Stuck {
        filter: StuckFilter { older_than_ms, client_prefix },
        visible: target.visible,
        page: target.page,
    })
}

/// `GET /v1/participants`
pub(crate) fn participants(target: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    Ok(Request::Participants { prefix: target.prefix.unwrap_or_default(), visible: target.visible, page: target.page })
}

/// `GET /v1/audit`
pub(crate) fn audit(target: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    let invalid = |detail: &str| Err(Problem::new(Code::InvalidArgument, detail));
    let from = match (target.after, target.is_newest, target.page.token) {
        (Some(_), true, _) => return invalid("newest: cannot be combined with after"),
        (_, false, Some(_)) => return invalid("pageToken: requires newest=true"),
        (Some(after), false, None) => AuditFrom::After(after),
        (None, true, Some(token)) => AuditFrom::Before(token),
        (None, true, None) => AuditFrom::Newest,
        (None, false, None) => AuditFrom::Oldest,
    };
    Ok(Request::Audit { from, visible: target.visible, size: target.page.size })
}
