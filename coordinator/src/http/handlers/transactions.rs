//! Calls about a transaction.

use ratified_core::{Request, TxnCall};
use ratified_protocol::{Problem, decode_body};

use crate::http::request::RequestParams;

pub(crate) fn txn_request(mut target: RequestParams, call: TxnCall) -> Result<Request, Problem> {
    let txn_id = target.txn_id()?;
    Ok(Request::Txn { client: target.take_client()?, txn_id, call, wait_ms: target.wait_ms })
}

/// `PUT /v1/clients/{clientName}/txns/{txnId}`
pub(crate) fn begin(target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(target, TxnCall::Begin(decode_body(body)?))
}

/// `GET /v1/clients/{clientName}/txns/{txnId}`
pub(crate) fn get(target: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    txn_request(target, TxnCall::Get)
}

/// `POST .../prepare`
pub(crate) fn prepare(target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(target, TxnCall::Prepare(decode_body(body)?))
}

/// `POST .../commit`
pub(crate) fn commit(target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(target, TxnCall::Commit(decode_body(body)?))
}

/// `POST .../abort`
pub(crate) fn abort(target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(target, TxnCall::Abort(decode_body(body)?))
}

/// `POST .../keep-alive`
pub(crate) fn keep_alive(target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(target, TxnCall::KeepAlive(decode_body(body)?))
}

/// `PUT .../participants/{participant}`
pub(crate) fn register(mut target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let participant = target.take_participant()?;
    txn_request(target, TxnCall::Register(participant, decode_body(body)?))
}

/// `POST .../participants/{participant}/ack`
pub(crate) fn ack(mut target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let participant = target.take_participant()?;
    txn_request(target, TxnCall::Ack(participant, decode_body(body)?))
}

/// `GET /v1/txns`
pub(crate) fn list(target: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    let page = match target.txn_id().ok() {
        Some(id) => target.page.only_txn(id),
        None => target.page,
    };
    Ok(Request::Txns { filter: target.filter, visible: target.visible, page })
}
